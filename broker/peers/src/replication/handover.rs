//! Announces a planned change of leader to this broker's partitions: at the controller's request, or before the broker stops.

use std::time::Duration;

use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_protocol::rpc::peer::{HandoverResponse, response};
use quire_protocol::{CollectBTree, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, limits};
use quire_shard::{LatePartitions, Router};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::peers::{Peers, failure, request_kind};

pub fn serve(peers: &Peers, partitions: LatePartitions) {
    peers.register(request_kind!(Handover), partitions, |partitions, _, request| async move {
        let only = partition_id(&request.topic_id, request.partition);
        let leaving = request
            .leaving
            .iter()
            .filter_map(|it| Some((partition_id(&it.topic_id, it.partition)?, LeaderEpoch(it.leader_epoch))))
            .collect_map();
        if let Some(partitions) = partitions.get()
            && timeout(limits::HANDOVER_WAIT_MAX, partitions.router().announce_handover(only, leaving))
                .await
                .is_err()
        {
            return failure(ErrorCode::TimedOut, "its in-sync replicas have not caught up");
        }
        response::Body::Handover(HandoverResponse {})
    });
}

/// Announces this broker's stop, and waits up to `time` for the in-sync replicas to copy the acknowledged records. The announcement is
/// repeated until the result is dropped.
///
/// The controller announces only the leaderships that it moves during the drain. The others move when the broker is fenced, which may be
/// as late as the next start of the cluster.
pub async fn announce_stop(router: Router, time: Duration) -> JoinSet<()> {
    let announcement = router.announce_handover(None, LeavingPartitions::new());
    if timeout(time.min(limits::HANDOVER_WAIT_MAX), announcement).await.is_err() {
        tracing::warn!(
            "the in-sync replicas have not caught up in time: the last records with acks=leader may be lost"
        );
    }

    let mut repetition = JoinSet::new();
    repetition.spawn(async move {
        loop {
            // The announcement takes effect at once. Only the wait for the replicas ends here.
            let _ = timeout(Duration::ZERO, router.announce_handover(None, LeavingPartitions::new())).await;
            sleep(limits::HANDOVER_TIME_MAX / 2).await;
        }
    });
    repetition
}

fn partition_id(topic_id: &[u8], partition: u32) -> Option<TopicPartition> {
    Some(TopicPartition { topic: TopicId::from_slice(topic_id)?, partition: PartitionIndex(partition) })
}
