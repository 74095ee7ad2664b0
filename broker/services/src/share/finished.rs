//! Deletes finished dead letters and retries, which have no retention.
//!
//! A letter is finished once the group `TOPIC@sent` has passed it, and a retry once its own group has. Each leader asks all coordinators
//! for the groups that read its partitions, and trims each partition up to the slowest of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_base::threads::spawn_task;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::image::Topic;
use quire_engine::controller::{Feature, Image, Request};
use quire_engine::group::readers::{ReaderPosition, finished_end};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::dead_letter::TOPIC_SETTING;
use quire_protocol::rpc::peer::{self, LogPosition, request, response};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::{
    BrokerId, ErrorCode, OFFSETS_TOPIC, Offset, PartitionIndex, TopicId, TopicPartition, limits, sent_letters,
};
use quire_shard::{PartitionHandle, Partitions};
use tokio::time::{Instant, sleep, timeout};

/// A trim follows one check after the check that has allowed it, so that it does not rest on a commit that a failover takes back.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A standby halts if its source deletes records that it lacks, and a restore needs the letters that were outstanding at its point. So
/// the topics that have such copies keep their finished records as long as the default retention would.
const COPIED_TOPIC_DELAY: Duration = Duration::from_secs(7 * 24 * 3600);
const PARTITIONS_PER_REQUEST: usize = 512;

struct Cleaner {
    cluster: ClusterView,
    partitions: Partitions,
    /// The offset below which each partition's records were finished, and since when. A new leader starts its own wait.
    finished: BTreeMap<TopicPartition, (Offset, Instant)>,
}

pub(super) fn start(
    cluster: &ClusterView,
    partitions: Partitions,
    coordinators: Coordinators,
    stopping: &Stopping,
) {
    cluster.peers.register(
        request_kind!(ReaderPositions),
        coordinators,
        |coordinators, _, request| async move {
            let asked =
                request.partitions.iter().take(PARTITIONS_PER_REQUEST).filter_map(decode_partition).collect();
            let Some(readers) = coordinators.reader_positions(&request.coordinators, asked).await else {
                return failure(ErrorCode::Unavailable, "a coordinator is not ready");
            };
            let encode = |reader: &ReaderPosition| peer::ReaderPosition {
                group: reader.group.to_string(),
                position: Some(encode_position(reader.partition, reader.offset)),
            };
            response::Body::ReaderPositions(peer::ReaderPositionsResponse {
                readers: readers.iter().map(encode).collect(),
            })
        },
    );

    let mut cleaner = Cleaner { cluster: cluster.clone(), partitions, finished: BTreeMap::new() };
    let mut stopping = stopping.clone();
    spawn_task("finished letters", async move {
        let clean = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                cleaner.check().await;
            }
        };
        tokio::select! {
            () = clean => {}
            () = stopping.wait_for_stop() => {}
        }
    });
}

impl Cleaner {
    async fn check(&mut self) {
        let image = self.cluster.metadata.image();
        if !image.supports(Feature::RetryTopics) {
            return;
        }
        let mut logs = Vec::new();
        for (topic, owner) in image.topics().filter_map(|topic| Some((topic, owner_of(topic)?))) {
            let led = topic.partition_ids().filter_map(|id| self.partitions.leader_replica(id).ok());
            let with_records = led.filter(|log| log.log_start() < log.reader().high_watermark());
            logs.extend(with_records.map(|log| (log, topic, owner.clone())));
        }

        let earlier = std::mem::take(&mut self.finished);
        for logs in logs.chunks(PARTITIONS_PER_REQUEST) {
            let readers =
                self.fetch_readers(&image, &Vec::from_iter(logs.iter().map(|(log, ..)| log.id()))).await;
            for (log, topic, owner) in logs {
                let waiting = earlier.get(&log.id()).copied().filter(|(offset, _)| *offset > log.log_start());
                let Some(readers) = &readers else {
                    self.finished.extend(waiting.map(|waiting| (log.id(), waiting)));
                    continue;
                };

                // A reset can have moved a group back.
                let end = finished_end(readers, log.id(), owner);
                let (offset, since) =
                    waiting.map_or((end, Instant::now()), |(offset, since)| (offset.min(end), since));
                self.finished.insert(log.id(), (offset, since));
                let has_copies = image.is_archived(topic) || image.standbys_of(topic).next().is_some();
                if waiting.is_some() && (!has_copies || since.elapsed() >= COPIED_TOPIC_DELAY) {
                    // The next check repeats a trim that fails.
                    let _ =
                        timeout(limits::PEER_MESSAGE_TIME_MAX, self.trim(&image, topic, log, offset)).await;
                }
            }
        }
    }

    /// Returns `None` unless every coordinator has responded.
    async fn fetch_readers(
        &self,
        image: &Image,
        partitions: &[TopicPartition],
    ) -> Option<Vec<ReaderPosition>> {
        let mut by_leader = BTreeMap::<BrokerId, Vec<u32>>::new();
        for coordinator in &image.topic_named(OFFSETS_TOPIC)?.partitions {
            by_leader.entry(coordinator.leader?).or_default().push(coordinator.index.0);
        }

        let calls = by_leader.into_iter().map(|(leader, coordinators)| {
            let partitions = partitions.iter().map(|id| encode_position(*id, Offset::ZERO)).collect();
            let body =
                request::Body::ReaderPositions(peer::ReaderPositionsRequest { coordinators, partitions });
            self.cluster.peers.call_for_clients(leader, body, limits::PEER_MESSAGE_TIME_MAX)
        });
        let mut readers = Vec::new();
        for reply in join_all(calls).await {
            let Ok(response::Body::ReaderPositions(reply)) = reply else { return None };
            for peer::ReaderPosition { group, position } in reply.readers {
                let position = position?;
                let (partition, offset) = (decode_partition(&position)?, Offset(position.offset));
                readers.push(ReaderPosition { group: group.into(), partition, offset });
            }
        }
        Some(readers)
    }

    async fn trim(&self, image: &Image, topic: &Topic, log: &PartitionHandle, to: Offset) -> Option<Offset> {
        // An offset beyond the end belongs to records that the log has lost.
        if to > log.reader().high_watermark() {
            return None;
        }
        let to = to.min(log.reader().last_stable_offset());
        if image.is_archived(topic) {
            let request = Request::TrimArchive { partition: log.id(), leader_epoch: log.leader_epoch(), to };
            self.cluster.metadata.propose(request).await.ok()?;
        }
        log.trim(to).await.ok()
    }
}

/// Returns the group that finishes a topic's records, if the brokers may delete those.
fn owner_of(topic: &Topic) -> Option<Arc<str>> {
    let owner = match topic.retry_group() {
        Some(group) => group.into(),
        None if is_on(&topic.notes.inert, TOPIC_SETTING) => sent_letters::group_of(&topic.name).into(),
        None => return None,
    };
    let may_trim =
        topic.config.cleanup.deletes() && topic.check_trim().is_ok() && topic.active_mirror().is_none();
    may_trim.then_some(owner)
}

fn encode_position(id: TopicPartition, offset: Offset) -> LogPosition {
    LogPosition { topic_id: id.topic.0.to_vec().into(), partition: id.partition.0, offset: offset.0 }
}

fn decode_partition(position: &LogPosition) -> Option<TopicPartition> {
    Some(TopicPartition {
        topic: TopicId::from_slice(&position.topic_id)?,
        partition: PartitionIndex(position.partition),
    })
}
