//! Reports Kafka's consumers that may have carried a position from one topic to another of the same name.
//!
//! The coordinator moves most members when a name passes to another topic. It cannot move Kafka Streams, Faust, Connect's sinks, or
//! consumers that assign their own partitions. Their commits look like any other, except that no fetch of the offset precedes them.
//! They are stored, because the consumer may have found a valid position by itself. The event is stored first, so that no crash hides it.
//!
//! Fetches are not stored. A coordinator that has not seen a partition's last use judges by the group's offset in the earlier topic.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::controller::image::events::Event;
use quire_engine::controller::image::origin::Origin;
use quire_engine::group::CoordinatorError;
use quire_engine::group::description::GroupDescription;
use quire_engine::group::records::CommittedOffset;
use quire_engine::group::request::{OffsetChange, Request, Response, TransactionalCommit};
use quire_node::findings::{Finding, Findings};
use quire_node::health_checks::Check;
use quire_peers::coordinator::topic::partition_of;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, OFFSETS_TOPIC, Offset, PartitionIndex, TopicId, TopicPartition, sentence};
use tokio::time::{Instant, timeout};

use super::caller::Caller;

/// The most partitions of all groups whose topic is remembered, in about 6 MiB. Beyond that, the table starts empty again.
const POSITIONS_MAX: usize = 200_000;
/// The most pairs of group and topic that get an event in [`REPORT_TIME`]. The log names the others too.
const REPORTS_MAX: usize = 100;
const NAMED_PARTITIONS_MAX: usize = 20;
/// For this long, further partitions are added to the same event.
const REPORT_TIME: Duration = Duration::from_secs(60 * 60);

/// A commit that waits longer for its event fails, and the client repeats it.
const STORE_TIME_MAX: Duration = Duration::from_secs(5);

/// The state is in memory, and does not follow a group to another coordinator.
pub struct KeptPositions {
    broker: BrokerId,
    findings: Findings,
    hasher: RandomState,
    /// The topic of the last fetch or commit, by a hash of [`CoordinatedGroup`], topic name and partition.
    topics: Mutex<HashMap<u64, TopicId>>,
    reports: Mutex<BTreeMap<(Arc<str>, TopicId), Report>>,
}

/// A group in one leader epoch of its coordinator. A broker that gets a group back has missed the fetches at the other coordinator.
#[derive(Clone, Copy, Hash)]
struct CoordinatedGroup<'a> {
    group: &'a str,
    coordinator_epoch: u32,
}

struct Report {
    at: Instant,
    /// The offsets that the commits have replaced.
    replaced: BTreeMap<PartitionIndex, Offset>,
}

/// An offset of a commit that may be a position in another topic of the same name.
struct DoubtfulOffset {
    id: TopicPartition,
    offset: Offset,
    /// Whether this coordinator has seen that the group's last use was of another topic. Otherwise it has seen no use.
    has_other_topic: bool,
}

/// Sends a request to the group's coordinator. A commit that may skip records is reported first.
pub(super) async fn send_checked(
    caller: &Caller,
    group: &str,
    request: Request,
) -> Result<Response, CoordinatorError> {
    let features = &caller.context.features;
    let doubtful = features.kept_positions.observe(caller, group, &request);
    if doubtful.is_empty() {
        return features.coordinators.send_raw(&caller.principal, group, request).await;
    }
    Box::pin(send_doubtful_commit(caller, group, request, doubtful)).await
}

async fn send_doubtful_commit(
    caller: &Caller,
    group: &str,
    request: Request,
    doubtful: Vec<DoubtfulOffset>,
) -> Result<Response, CoordinatorError> {
    let features = &caller.context.features;
    let kept = &features.kept_positions;
    let send = |request| features.coordinators.send_raw(&caller.principal, group, request);

    let described = send(Request::Describe { group: group.into() }).await;
    let image = caller.image();
    let skips = match described {
        Ok(Response::Description(before)) => Vec::from_iter(
            doubtful.iter().filter_map(|commit| Some((commit, commit.skips_from(&image, &before)?))),
        ),
        Ok(_) | Err(CoordinatorError::UnknownGroup { .. }) => Vec::new(),
        Err(error) => return Err(error),
    };
    if !skips.is_empty() {
        // A member that has timed out cannot move the group, so the coordinator first checks the sender alone.
        send(without_offsets(request.clone())).await?;
        for (commit, replaced) in skips {
            kept.report(&image, group, commit, replaced);
        }
        timeout(STORE_TIME_MAX, kept.findings.wait_until_stored())
            .await
            .map_err(|_| CoordinatorError::Busy)?;
    }

    // After a failure, the member's next commit is checked again.
    let response = send(request).await?;
    let coordinated = CoordinatedGroup::of(&image, group);
    for commit in &doubtful {
        kept.record_use(&image, coordinated, commit.id);
    }
    Ok(response)
}

fn without_offsets(mut request: Request) -> Request {
    if let Request::Commit(commit) | Request::CommitInTransaction(TransactionalCommit { commit, .. }) =
        &mut request
    {
        commit.offsets.clear();
    }
    request
}

/// Returns the topics that may have had this topic's name before it, and in which groups can still have offsets.
fn earlier_topics(image: &Image, id: TopicId) -> Vec<TopicId> {
    let Some(topic) = image.topic(id) else { return Vec::new() };
    let undeletion = topic.undeletion.as_deref().filter(|undeletion| undeletion.may_have_had_newcomer());
    if topic.origin() != Origin::Successor && undeletion.is_none() {
        return Vec::new();
    }

    let deleted = image.soft_deleted_topics().filter(|deleted| deleted.name == topic.name);
    deleted.map(|deleted| deleted.id).chain(undeletion.and_then(|undeletion| undeletion.set_aside)).collect()
}

impl DoubtfulOffset {
    /// Returns the offset from which the commit skips records, unless a live reset overrides it. `group` is from before the commit.
    fn skips_from(&self, image: &Image, group: &GroupDescription) -> Option<Offset> {
        let own = committed(group, self.id);
        let replaced = own.map_or(Offset::ZERO, |own| own.offset);
        let reset = group.hold.as_ref().and_then(|hold| hold.reset.as_ref());
        if self.offset <= replaced || reset.is_some_and(|reset| reset.positions.contains_key(&self.id)) {
            return None;
        }
        if self.has_other_topic {
            return Some(replaced);
        }

        // The consumer's last commit was in an earlier topic, and this one continues from there.
        let own_commit_at = own.filter(|own| own.is_by_kafka_client).map(|own| own.committed_at);
        let is_continued = |earlier: &CommittedOffset| {
            earlier.is_by_kafka_client
                && own_commit_at < Some(earlier.committed_at)
                && replaced < earlier.offset
                && earlier.offset <= self.offset
        };
        let mut earlier = earlier_topics(image, self.id.topic)
            .into_iter()
            .filter_map(|topic| committed(group, TopicPartition { topic, ..self.id }));
        earlier.any(is_continued).then_some(replaced)
    }
}

fn committed(group: &GroupDescription, id: TopicPartition) -> Option<&CommittedOffset> {
    let index = group.offsets.binary_search_by_key(&id, |(id, _)| *id).ok()?;
    Some(&group.offsets[index].1)
}

impl<'a> CoordinatedGroup<'a> {
    fn of(image: &Image, group: &'a str) -> CoordinatedGroup<'a> {
        let offsets = image.topic_named(OFFSETS_TOPIC);
        let partition =
            offsets.and_then(|topic| topic.partition(partition_of(group, topic.partitions.len())));
        CoordinatedGroup {
            group,
            coordinator_epoch: partition.map_or(0, |partition| partition.leader_epoch.0),
        }
    }
}

impl KeptPositions {
    pub fn new(broker: BrokerId, findings: Findings) -> KeptPositions {
        KeptPositions {
            broker,
            findings,
            hasher: RandomState::new(),
            topics: Mutex::default(),
            reports: Mutex::default(),
        }
    }

    /// Records the fetches and commits of Kafka's clients. Returns the offsets that need a check, whose use is not recorded yet.
    fn observe(&self, caller: &Caller, group: &str, request: &Request) -> Vec<DoubtfulOffset> {
        let mut doubtful = Vec::new();
        match request {
            Request::FetchOffsets(fetch) | Request::FetchStableOffsets(fetch) => {
                let image = caller.image();
                let coordinated = CoordinatedGroup::of(&image, group);
                for id in fetch.partitions.iter().flatten() {
                    self.record_use(&image, coordinated, *id);
                }
            }
            Request::Commit(commit) | Request::CommitInTransaction(TransactionalCommit { commit, .. })
                if commit.may_rewind =>
            {
                let image = caller.image();
                let coordinated = CoordinatedGroup::of(&image, group);
                for offset in &commit.offsets {
                    let id = offset.partition;
                    let last = self.last_topic(&image, coordinated, id);
                    if last == Some(id.topic) {
                        continue;
                    }
                    let has_other_topic = last.is_some();
                    if offset.change == OffsetChange::Set
                        && (has_other_topic || !earlier_topics(&image, id.topic).is_empty())
                    {
                        doubtful.push(DoubtfulOffset { id, offset: offset.offset, has_other_topic });
                    } else {
                        self.record_use(&image, coordinated, id);
                    }
                }
            }
            _ => {}
        }
        doubtful
    }

    /// Records that a group has a position in this partition.
    fn record_use(&self, image: &Image, coordinated: CoordinatedGroup<'_>, id: TopicPartition) {
        if let Some(key) = self.key(image, coordinated, id) {
            self.topics_with_room().insert(key, id.topic);
        }
    }

    /// Returns the topic for which the partition's name stood at the group's last use.
    fn last_topic(
        &self,
        image: &Image,
        coordinated: CoordinatedGroup<'_>,
        id: TopicPartition,
    ) -> Option<TopicId> {
        let key = self.key(image, coordinated, id)?;
        lock(&self.topics).get(&key).copied()
    }

    /// Raises the event of a commit that moves the group forwards from `replaced`.
    fn report(&self, image: &Image, group: &str, commit: &DoubtfulOffset, replaced: Offset) {
        let id = commit.id;
        let Some(topic) = image.topic(id.topic) else { return };
        tracing::warn!(
            ?group, topic = %topic.name, partition = id.partition.0, from = replaced.0, to = commit.offset.0,
            "a consumer may have committed its position in another topic of this name"
        );

        let key = (Arc::from(group), id.topic);
        let mut reports = lock(&self.reports);
        reports.retain(|_, report| report.at.elapsed() < REPORT_TIME);
        if reports.len() < REPORTS_MAX || reports.contains_key(&key) {
            let report = reports
                .entry(key)
                .or_insert_with(|| Report { at: Instant::now(), replaced: BTreeMap::new() });
            report.replaced.entry(id.partition).or_insert(replaced);
            self.findings.raise(Event {
                topic: Some(topic.name.to_string()),
                group: Some(group.to_owned()),
                ..report.finding(group, &topic.name).into_event(self.broker)
            });
        }
    }

    fn key(&self, image: &Image, coordinated: CoordinatedGroup<'_>, id: TopicPartition) -> Option<u64> {
        let (topic, _) = image.topic(id.topic).zip(image.partition(id))?;
        Some(self.hasher.hash_one((coordinated, &topic.name, id.partition.0)))
    }

    fn topics_with_room(&self) -> MutexGuard<'_, HashMap<u64, TopicId>> {
        let mut topics = lock(&self.topics);
        if topics.len() >= POSITIONS_MAX {
            topics.clear();
        }
        topics
    }
}

impl Report {
    fn finding(&self, group: &str, topic: &str) -> Finding {
        let named = self.replaced.iter().take(NAMED_PARTITIONS_MAX);
        let mut offsets = Vec::from_iter(
            named.map(|(partition, offset)| format!("offset {offset} in partition {partition}")),
        );
        if self.replaced.len() > offsets.len() {
            offsets.push("and the others in the broker's log".to_owned());
        }
        Finding {
            summary: format!("group {group:?} may have skipped records of {topic}"),
            detail: sentence!(
                "a consumer kept running while the name passed to another topic; stop it, and reset the group to {}",
                offsets.join(", ")
            ),
            check: Check::RecordsSkipped,
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_host::metadata_log::Metadata;
    use quire_shard::testing::SharedMetadata;

    use super::*;

    #[test]
    fn a_use_counts_only_until_the_coordinator_changes() {
        // The name "orders" stands for another topic in each image.
        let [(before, newcomer), (after, undeleted)] =
            [["orders", "other"], ["other", "orders"]].map(|names| {
                let metadata = SharedMetadata::with_current_broker();
                for name in names {
                    metadata.start_mirror(name, 1);
                }
                let image = metadata.image();
                let topic = image.topic_named("orders").expect("it exists").id;
                (image, TopicPartition { topic, partition: PartitionIndex(0) })
            });
        let coordinated = |coordinator_epoch| CoordinatedGroup { group: "billing", coordinator_epoch };
        let kept = KeptPositions::new(BrokerId(0), Findings::default());
        kept.record_use(&before, coordinated(1), newcomer);
        assert_eq!(
            [1, 3].map(|epoch| kept.last_topic(&after, coordinated(epoch), undeleted)),
            [Some(newcomer.topic), None]
        );
    }
}
