//! Lets a leader wait until its followers have deleted the records that it has deleted.

use std::time::Duration;

use quire_base::tasks::join_all;
use quire_host::metadata_log::Metadata;
use quire_protocol::rpc::peer::{LogStartsRequest, LogStartsResponse, request, response};
use quire_protocol::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_shard::{LatePartitions, Partitions};
use tokio::time::{Instant, sleep, timeout_at};

use crate::peers::{Peers, request_kind};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the logs of all in-sync followers start at these offsets or later. Returns the partitions in which one does not
/// at the deadline.
pub async fn wait_for_log_starts(
    peers: &Peers,
    metadata: &dyn Metadata,
    topic: TopicId,
    starts: &[(PartitionIndex, Offset)],
    deadline: Instant,
) -> Vec<PartitionIndex> {
    let followers =
        Vec::from_iter(metadata.image().brokers().map(|it| it.id).filter(|id| *id != peers.own_id()));
    let waits = followers.into_iter().map(|follower| async move {
        let mut pending = starts.to_vec();
        let _ = timeout_at(deadline, wait_for_follower(peers, metadata, follower, topic, &mut pending)).await;
        pending
    });
    join_all(waits).await.into_iter().flatten().map(|(partition, _)| partition).collect()
}

/// Removes each partition from `pending` once this broker has reached its log start, or is not in sync.
async fn wait_for_follower(
    peers: &Peers,
    metadata: &dyn Metadata,
    follower: BrokerId,
    topic: TopicId,
    pending: &mut Vec<(PartitionIndex, Offset)>,
) {
    loop {
        let image = metadata.image();
        let is_in_sync = |partition| {
            image
                .partition(TopicPartition { topic, partition })
                .is_some_and(|it| it.in_sync.contains(&follower))
        };
        pending.retain(|(partition, _)| is_in_sync(*partition));
        if pending.is_empty() {
            return;
        }
        let partitions = pending.iter().map(|(partition, _)| partition.0).collect();
        let request = LogStartsRequest { topic_id: topic.0.to_vec().into(), partitions };
        let response = peers.call(follower, request::Body::LogStarts(request), RESPONSE_TIME_MAX).await;
        if let Ok(response::Body::LogStarts(response)) = response {
            let mut reported = response.offsets.into_iter();
            pending.retain(|(_, start)| reported.next().is_none_or(|offset| offset < start.0));
        }
        if !pending.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reports this broker's log starts, and 0 for a log that is not open.
pub fn serve(peers: &Peers, partitions: LatePartitions) {
    peers.register(request_kind!(LogStarts), partitions, |partitions, _, request| async move {
        respond(partitions.get(), &request)
    });
}

fn respond(partitions: Option<&Partitions>, request: &LogStartsRequest) -> response::Body {
    let log_start = |index: &u32| {
        let id = TopicPartition {
            topic: TopicId::from_slice(&request.topic_id)?,
            partition: PartitionIndex(*index),
        };
        let replica = partitions?.find_replica(id).ok()?;
        Some(replica.log_start().min(replica.reader().log_start()).0)
    };
    let offsets = request.partitions.iter().map(|index| log_start(index).unwrap_or(0)).collect();
    response::Body::LogStarts(LogStartsResponse { offsets })
}
