//! Reports Kafka's consumers that may have carried a position from one topic to another of the same name.
//!
//! The coordinator moves most members when a name passes to another topic. It cannot move Kafka Streams, Faust, Connect's sinks, or
//! consumers that assign their own partitions. Their commits look like any other, except that no fetch of the offset precedes them.
//! They are stored, because the consumer may have found a valid position by itself.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::controller::image::events::Event;
use quire_engine::group::description::GroupDescription;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, OFFSETS_TOPIC, Offset, PartitionIndex, TopicId, TopicPartition, sentence};
use tokio::time::Instant;

use crate::coordinator::topic::partition_of;
use crate::findings::{Finding, Findings};
use crate::health_checks::Check;

/// The most partitions of all groups whose topic is remembered, in about 6 MiB. Beyond that, the table starts empty again.
const POSITIONS_MAX: usize = 200_000;
/// The most pairs of group and topic that get an event in [`REPORT_TIME`]. The log names the others too.
const REPORTS_MAX: usize = 100;
const NAMED_PARTITIONS_MAX: usize = 20;
/// For this long, further partitions are added to the same event.
const REPORT_TIME: Duration = Duration::from_secs(60 * 60);

/// The state is in memory, and does not follow a group to another coordinator.
pub(crate) struct KeptPositions {
    broker: BrokerId,
    findings: Findings,
    hasher: RandomState,
    /// The topic of the last fetch or commit, by a hash of [`CoordinatedGroup`], topic name and partition.
    topics: Mutex<HashMap<u64, TopicId>>,
    reports: Mutex<BTreeMap<(Arc<str>, TopicId), Report>>,
}

/// A group in one leader epoch of its coordinator. A broker that gets a group back has missed the fetches at the other coordinator.
#[derive(Clone, Copy, Hash)]
pub(super) struct CoordinatedGroup<'a> {
    group: &'a str,
    coordinator_epoch: u32,
}

struct Report {
    at: Instant,
    /// The offsets that the commits have replaced.
    replaced: BTreeMap<PartitionIndex, Offset>,
}

impl<'a> CoordinatedGroup<'a> {
    pub(super) fn of(image: &Image, group: &'a str) -> CoordinatedGroup<'a> {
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
    pub(crate) fn new(broker: BrokerId, findings: Findings) -> KeptPositions {
        KeptPositions {
            broker,
            findings,
            hasher: RandomState::new(),
            topics: Mutex::default(),
            reports: Mutex::default(),
        }
    }

    /// Records that a group has a position in this partition.
    pub(super) fn record_use(&self, image: &Image, coordinated: CoordinatedGroup<'_>, id: TopicPartition) {
        if let Some(key) = self.key(image, coordinated, id) {
            self.topics_with_room().insert(key, id.topic);
        }
    }

    /// Returns whether the partition's name stood for another topic at the group's last use. Records a first use.
    pub(super) fn has_other_topic(
        &self,
        image: &Image,
        coordinated: CoordinatedGroup<'_>,
        id: TopicPartition,
    ) -> bool {
        let Some(key) = self.key(image, coordinated, id) else { return false };
        *self.topics_with_room().entry(key).or_insert(id.topic) != id.topic
    }

    /// Reports a commit that has moved the group forwards, unless a live reset overrides it. `group` is from before the commit.
    pub(super) fn report(&self, image: &Image, group: &GroupDescription, id: TopicPartition, offset: Offset) {
        let Some(topic) = image.topic(id.topic) else { return };
        let reset = group.hold.as_ref().and_then(|hold| hold.reset.as_ref());
        let found = group.offsets.binary_search_by_key(&id, |(id, _)| *id);
        let replaced = found.map_or(Offset::ZERO, |index| group.offsets[index].1.offset);
        if offset <= replaced || reset.is_some_and(|reset| reset.positions.contains_key(&id)) {
            return;
        }

        let group = &group.summary.group;
        tracing::warn!(
            ?group, topic = %topic.name, partition = id.partition.0, from = replaced.0, to = offset.0,
            "a consumer may have committed its position in another topic of this name"
        );
        let key = (Arc::clone(group), id.topic);
        let mut reports = lock(&self.reports);
        reports.retain(|_, report| report.at.elapsed() < REPORT_TIME);
        if reports.len() < REPORTS_MAX || reports.contains_key(&key) {
            let report = reports
                .entry(key)
                .or_insert_with(|| Report { at: Instant::now(), replaced: BTreeMap::new() });
            report.replaced.entry(id.partition).or_insert(replaced);
            self.findings.raise(Event {
                topic: Some(topic.name.to_string()),
                group: Some(group.to_string()),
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
            [1, 3].map(|epoch| kept.has_other_topic(&after, coordinated(epoch), undeleted)),
            [true, false]
        );
    }
}
