//! Watches this broker's copies, for its findings and metrics.
//!
//! Findings name no topic and no group, because principals that may not describe those can read them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::Topic;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_node::mirror_source::Hidden;
use quire_protocol::{BrokerId, CollectBTree, TopicPartition, command, sentence};
use tokio::time::{Instant, sleep};

use super::admin::{MirrorAdmin, active_sources, missing_section};
use super::status::partitions_of;

const INTERVAL: Duration = Duration::from_secs(1);
/// The lag, and the age of the group offsets, that is a finding.
const LATE_AFTER: Duration = Duration::from_secs(60);

/// This broker's part of one source.
#[derive(Debug, Clone, Default)]
pub struct SourceSummary {
    pub partitions: usize,
    pub halted: usize,
    pub lag_records: u64,
    /// The highest lag of the partitions that have not halted.
    pub lag: Duration,
    pub group_offsets_age: Duration,
    /// How much a forced promotion would lose: the highest lag, and on the controller the age of the oldest restore point.
    pub failover_loss: Duration,
    point_age: Duration,
    /// The partitions that may halt, or do not catch up.
    endangered: usize,
    /// The topics that lack partitions of the source.
    incomplete: usize,
    /// The topics that may keep fewer records than the source.
    misconfigured: usize,
    /// The selected topics of the source that are missing or stale here.
    unmirrored: usize,
    has_hidden_topics: bool,
    has_hidden_groups: bool,
    is_configured: bool,
}

impl MirrorAdmin {
    pub(super) async fn monitor(&self) {
        let cluster = &self.mirrors.cluster;
        let mut first_seen = BTreeMap::new();
        loop {
            sleep(INTERVAL).await;
            let sources = active_sources(&cluster.metadata.image());
            first_seen.retain(|source, _| sources.contains_key(source));
            let summaries = sources
                .iter()
                .map(|(source, topics)| {
                    if topics.is_empty() {
                        first_seen.remove(source);
                    }
                    let known_for = first_seen.entry(source.clone()).or_insert_with(Instant::now).elapsed();
                    (source.clone(), self.summarize(source, topics, known_for))
                })
                .collect_map();
            let findings =
                summaries.iter().flat_map(|(source, summary)| summary.findings(cluster.broker, source));
            cluster.findings.report(Reporter::Mirrors, findings.collect());
            self.summaries.send_replace(summaries);
        }
    }

    /// `known_for` stands in for the ages of a source from which nothing has arrived.
    fn summarize(&self, source: &str, topics: &[Arc<Topic>], known_for: Duration) -> SourceSummary {
        let is_configured = self.mirrors.sources.contains_key(source);
        let mut summary = SourceSummary {
            is_configured,
            lag: if is_configured { Duration::ZERO } else { known_for },
            group_offsets_age: self.groups.status(source).age.unwrap_or(known_for),
            incomplete: topics.iter().filter(|topic| self.warnings.borrow().contains_key(&topic.id)).count(),
            misconfigured: self.changes.borrow().get(source).map_or(0, |it| it.settings.len()),
            unmirrored: self.omitted_topics(source).len(),
            has_hidden_topics: self.hidden_topics(source) == Hidden::Certain,
            has_hidden_groups: self.has_hidden_groups(source),
            ..SourceSummary::default()
        };
        for (topic, led) in
            partitions_of(topics).filter(|(_, it)| it.leader == Some(self.mirrors.cluster.broker))
        {
            let Some(mirror) = &topic.mirror else { continue };
            let id = TopicPartition { topic: topic.id, partition: led.index };
            let stored = mirror.partition(led.index);
            summary.partitions += 1;
            summary.halted += usize::from(stored.halt.is_some());
            let Some(progress) = self.own_progress(id, led.leader_epoch) else { continue };
            let next = progress.copied_to.max(progress.source_start.unwrap_or_default());
            let lag = progress.source_end.or(stored.source_end).map_or(0, |end| end.since(next));
            summary.lag_records = summary.lag_records.saturating_add(lag);
            summary.failover_loss = summary.failover_loss.max(progress.lag);
            if stored.halt.is_none() {
                summary.lag = summary.lag.max(progress.lag);
                summary.endangered += usize::from(progress.warning.is_some());
            }
        }
        let now = self.mirrors.clock.now().time;
        let ages = topics.iter().filter(|_| self.mirrors.cluster.is_controller()).filter_map(|topic| {
            let asked_at = self.mirrors.points.status(source, topic.id).and_then(|it| it.asked_at);
            self.point_age(topic.mirror.as_ref()?, asked_at.map(|at| now.since(at)))
        });
        summary.point_age = ages.max().unwrap_or_default();
        summary.failover_loss = summary.failover_loss.max(summary.lag).max(summary.point_age);
        summary
    }
}

impl SourceSummary {
    /// Counts the topics that a failover would not serve as the source does. Hidden topics and hidden groups each count as one.
    pub fn omissions(&self) -> usize {
        let hidden = usize::from(self.has_hidden_topics) + usize::from(self.has_hidden_groups);
        self.incomplete + self.misconfigured + self.unmirrored + hidden
    }

    fn findings(&self, broker: BrokerId, source: &str) -> Vec<Finding> {
        let finding = |what: &str, detail: String, needs_action| Finding {
            summary: format!("the mirror of \"{source}\" on broker {broker} {what}"),
            detail: sentence!("{detail}; see '{}'", command!("mirror status")),
            check: if needs_action { Check::MirrorFailing } else { Check::MirrorLagging },
        };
        if !self.is_configured {
            return vec![finding("cannot run", missing_section(broker, source), true)];
        }
        let SourceSummary {
            partitions,
            halted,
            endangered,
            incomplete,
            misconfigured,
            unmirrored,
            lag_records,
            ..
        } = *self;
        let lag = RoundedDuration(self.lag);
        let age = RoundedDuration(self.group_offsets_age);
        let all = [
            (halted > 0).then(|| {
                finding(
                    "has halted",
                    format!("{halted} of its {partitions} partitions cannot be copied exactly"),
                    true,
                )
            }),
            (endangered > 0).then(|| {
                finding(
                    "is too slow",
                    format!("{endangered} of its {partitions} partitions may halt, or do not catch up"),
                    true,
                )
            }),
            (incomplete > 0).then(|| {
                finding(
                    "lacks partitions",
                    format!("the source has more of them in {incomplete} of the topics"),
                    true,
                )
            }),
            (misconfigured > 0).then(|| {
                let detail =
                    format!("{misconfigured} of the topics may keep fewer records than at the source");
                finding("has other settings", detail, true)
            }),
            (unmirrored > 0).then(|| {
                finding(
                    "lacks topics",
                    format!("{unmirrored} of the source's selected topics are not copied"),
                    true,
                )
            }),
            self.has_hidden_topics.then(|| {
                finding("lacks hidden topics", "the source's user may not describe them".to_owned(), true)
            }),
            self.has_hidden_groups.then(|| {
                finding("lacks groups", "the source hides some that read the topics".to_owned(), true)
            }),
            (lag.0 >= LATE_AFTER).then(|| {
                finding("lags", format!("it is {lag} and at least {lag_records} records behind"), false)
            }),
            (self.point_age >= LATE_AFTER).then(|| {
                let detail = format!("a failover would go back {}", RoundedDuration(self.point_age));
                finding("has an old restore point", detail, false)
            }),
            (age.0 >= LATE_AFTER).then(|| {
                finding("has stale group offsets", format!("they have not been copied for {age}"), false)
            }),
        ];
        all.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_of_a_mirror_is_one_finding() {
        let lag = LATE_AFTER - Duration::from_millis(1);
        let well =
            || SourceSummary { is_configured: true, lag, group_offsets_age: lag, ..Default::default() };
        assert_eq!(well().findings(BrokerId(1), "k"), []);
        for (summary, what, needs_action) in [
            (SourceSummary { is_configured: false, lag: LATE_AFTER, ..well() }, "cannot run", true),
            (SourceSummary { halted: 1, ..well() }, "has halted", true),
            (SourceSummary { endangered: 1, ..well() }, "is too slow", true),
            (SourceSummary { incomplete: 1, ..well() }, "lacks partitions", true),
            (SourceSummary { misconfigured: 1, ..well() }, "has other settings", true),
            (SourceSummary { unmirrored: 1, ..well() }, "lacks topics", true),
            (SourceSummary { has_hidden_groups: true, ..well() }, "lacks groups", true),
            (SourceSummary { lag: LATE_AFTER, ..well() }, "lags", false),
            (SourceSummary { point_age: LATE_AFTER, ..well() }, "has an old restore point", false),
            (SourceSummary { group_offsets_age: LATE_AFTER, ..well() }, "has stale group offsets", false),
        ] {
            let found = summary
                .findings(BrokerId(1), "k")
                .into_iter()
                .map(|it| (it.summary, it.check.severity().needs_action()));
            assert_eq!(
                Vec::from_iter(found),
                [(format!("the mirror of \"k\" on broker 1 {what}"), needs_action)]
            );
        }
    }
}
