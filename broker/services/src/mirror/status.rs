//! The status of mirrors, one page of partitions at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::mirrors::{MirrorState, PartitionMirror, TopicMirror};
use quire_engine::controller::image::{Partition, Topic};
use quire_engine::mirror::promotion::LocalCopy;
use quire_engine::mirror::settings::find_size_excess;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::advice::Sentence;
use quire_protocol::{BrokerId, Offset, PartitionIndex};

use super::admin::MirrorAdmin;
use super::groups::GroupCopyStatus;
use super::peer::{BrokerReports, ITEMS_AT_ONCE, first_sentences};

/// A copy that has been complete before counts as caught up with this lag, because a source with producers is always a little ahead.
const CAUGHT_UP_LAG_MAX: Duration = Duration::from_secs(1);
/// A restore point is usually at most two seconds old. The status says why one is older than this.
const POINT_LATE_AFTER: Duration = Duration::from_secs(5);
/// These aborted transactions take as much of a response as one partition's texts.
const ABORTED_PER_ITEM: usize = 100;

/// The topic and the partition with which a page begins.
type PageStart = (Arc<str>, PartitionIndex);

#[derive(Default)]
pub struct StatusPage {
    pub topics: Vec<TopicStatus>,
    /// By source.
    pub group_offsets: BTreeMap<Arc<str>, GroupCopyStatus>,
    /// By source.
    pub source_warnings: BTreeMap<Arc<str>, Vec<Sentence>>,
    pub next: Option<PageStart>,
}

pub struct TopicStatus {
    pub name: Arc<str>,
    pub mirror: Arc<TopicMirror>,
    pub warning: Option<Sentence>,
    pub partitions: Vec<PartitionStatus>,
    /// How much a forced promotion would lose of these partitions.
    pub failover_loss: Option<Duration>,
    /// Why the topic has no newer restore point, if the one that it has is old.
    pub point_delay: Option<String>,
    pub is_followed: bool,
}

/// The leader's report, with the metadata's values in place of those that it lacks.
pub struct PartitionStatus {
    pub index: PartitionIndex,
    pub leader: Option<BrokerId>,
    pub copy: Option<LocalCopy>,
    pub source_end: Option<Offset>,
    pub copied_to: Option<Offset>,
    pub is_caught_up: bool,
    pub error: Option<Sentence>,
}

impl MirrorAdmin {
    /// Describes the partitions of these mirrors from `first` on. The topics must be in the order of their names.
    pub async fn status(&self, topics: &[Arc<Topic>], first: (&str, PartitionIndex)) -> StatusPage {
        let (partitions, next) = select_page(topics, first);
        let mut page = StatusPage { next, ..StatusPage::default() };
        let mut copying = partitions.clone();
        copying.retain(|(topic, _)| topic.mirror_state() == MirrorState::Copying);
        let reports =
            if copying.is_empty() { BrokerReports::default() } else { self.collect_reports(&copying).await };
        for of_topic in partitions.chunk_by(|one, next| one.0.id == next.0.id) {
            let topic = of_topic[0].0;
            let Some(mirror) = topic.mirror.clone() else { continue };
            let is_copying = mirror.state == MirrorState::Copying;
            if is_copying {
                page.group_offsets
                    .entry(mirror.source.clone())
                    .or_insert_with(|| group_offsets(&reports, &mirror.source));
                page.source_warnings.entry(mirror.source.clone()).or_insert_with(|| {
                    let sources =
                        reports.sources.keys().flat_map(|broker| reports.source(*broker, &mirror.source));
                    let sentences = sources.flat_map(|it| {
                        it.unmirrored_topics
                            .iter()
                            .map(|text| Sentence::decode(text.clone(), it.advice.as_ref()))
                    });
                    sentences.collect()
                });
            }
            let partitions = of_topic.iter().map(|(_, it)| {
                PartitionStatus::new(
                    it,
                    mirror.partition(it.index),
                    is_copying.then(|| reports.copy(topic, it)),
                )
            });
            let partitions = Vec::from_iter(partitions);
            let of_size = || find_size_excess(topic, partitions.iter().filter_map(|it| it.copy.as_ref()));
            let warning = reports.warnings.get(&*topic.name).cloned().or_else(of_size);
            let reported = reports.points.get(&*topic.name);
            let point_age =
                self.point_age(&mirror, reported.and_then(|it| it.age_ms).map(Duration::from_millis));
            let is_late =
                point_age.is_some_and(|age| age >= POINT_LATE_AFTER) || mirror.copied_point().is_none();
            let point_delay = reported.and_then(|it| it.delay.clone()).filter(|_| is_late);
            let failover_loss = point_age.or_else(|| longest_lag(&partitions)).filter(|_| is_copying);
            let name = topic.name.clone();
            let is_followed = self.mirrors.cluster.metadata.image().followed_mirror(topic).is_some();
            page.topics.push(TopicStatus {
                name,
                mirror,
                warning,
                partitions,
                failover_loss,
                point_delay,
                is_followed,
            });
        }
        page
    }

    /// Returns the age of the restore point to which a forced promotion would go back; `None` if it would keep all records. `reported`
    /// is the controller's figure, which also counts the points that were not stored because nothing had changed.
    pub(super) fn point_age(&self, mirror: &TopicMirror, reported: Option<Duration>) -> Option<Duration> {
        let time = mirror.point.as_ref().filter(|point| point.has_transactions)?.time?;
        let stored = self.mirrors.clock.now().timestamp.0.saturating_sub(time.0).max(0);
        Some(reported.unwrap_or(Duration::from_millis(stored as u64)))
    }
}

/// A leader that has never caught up knows only a lower bound.
fn longest_lag(partitions: &[PartitionStatus]) -> Option<Duration> {
    let lags = partitions
        .iter()
        .map(|it| Some(it.copy.as_ref().filter(|it| it.progress.has_caught_up)?.progress.lag));
    lags.collect::<Option<Vec<_>>>()?.into_iter().max()
}

impl PartitionStatus {
    fn new(
        partition: &Partition,
        stored: &PartitionMirror,
        report: Option<Result<LocalCopy, String>>,
    ) -> PartitionStatus {
        let (copy, error) = match report {
            Some(Ok(copy)) => (Some(copy.clone()), copy.progress.error),
            Some(Err(error)) => (None, Some(error.into())),
            None => (None, None),
        };
        let progress = copy.as_ref().map(|copy| &copy.progress);
        let promoted_at = stored.copied_end();
        let is_close =
            progress.is_some_and(|it| it.is_verified && it.has_caught_up && it.lag <= CAUGHT_UP_LAG_MAX);
        PartitionStatus {
            index: partition.index,
            leader: partition.leader,
            source_end: progress.and_then(|it| it.source_end).or(stored.source_end),
            copied_to: promoted_at
                .or(progress.map(|it| it.copied_to))
                .or(stored.halt.as_ref().map(|it| it.offset)),
            is_caught_up: promoted_at.is_some() || (is_close && error.is_none() && stored.halt.is_none()),
            error: error.filter(|_| stored.halt.is_none()),
            copy,
        }
    }
}

pub(super) fn partitions_of(topics: &[Arc<Topic>]) -> impl Iterator<Item = (&Topic, &Partition)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (&**topic, &**partition)))
}

/// Returns as many partitions as one response holds, and the start of the next page.
fn select_page<'a>(
    topics: &'a [Arc<Topic>],
    first: (&str, PartitionIndex),
) -> (Vec<(&'a Topic, &'a Partition)>, Option<PageStart>) {
    let mut page = Vec::new();
    let mut items = 0;
    for (topic, partition) in partitions_of(topics).skip_while(|(topic, it)| (&*topic.name, it.index) < first)
    {
        if items >= ITEMS_AT_ONCE {
            return (page, Some((topic.name.clone(), partition.index)));
        }
        let aborted =
            topic.mirror.as_ref().map_or(0, |mirror| mirror.partition(partition.index).aborted.len());
        // The topic itself is an item too.
        items += 1 + aborted.div_ceil(ABORTED_PER_ITEM) + usize::from(partition.index.0 == 0);
        page.push((topic, partition));
    }
    (page, None)
}

/// Joins the brokers' reports: the oldest age counts, and it is unknown if any broker's is.
fn group_offsets(reports: &BrokerReports, source: &str) -> GroupCopyStatus {
    let mut ages = Vec::new();
    let mut error = None;
    let mut warnings = BTreeSet::new();
    for broker in reports.sources.keys() {
        let report = reports.source(*broker, source);
        ages.push(report.as_ref().ok().and_then(|it| it.group_offsets_age_ms));
        warnings.extend(report.iter().flat_map(|it| it.group_offsets_warnings.clone()));
        error = error.or(report.map_or_else(Some, |it| it.group_offsets_error.clone()));
    }
    let age = ages.into_iter().max_by_key(|age| age.unwrap_or(u64::MAX)).flatten().map(Duration::from_millis);
    GroupCopyStatus {
        age,
        error,
        warnings: first_sentences(warnings).into_iter().map(String::from).collect(),
    }
}

#[cfg(test)]
mod tests {
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[test]
    fn pages_list_each_partition_once() {
        let metadata = SharedMetadata::with_current_broker();
        let topics =
            [("a", 2047), ("b", 1), ("c", 1500)].map(|(name, count)| metadata.start_mirror(name, count));
        let mut pages = Vec::new();
        let mut next = Some(PageStart::default());
        while let Some((name, index)) = next {
            let (page, after) = select_page(&topics, (&name, index));
            pages.push(page);
            next = after;
        }
        assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [1023, 1024, 1022, 479]);
        let key = |(topic, it): (&Topic, &Partition)| (topic.id, it.index);
        assert!(pages.into_iter().flatten().map(key).eq(partitions_of(&topics).map(key)));
    }
}
