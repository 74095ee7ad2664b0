//! The leader's end of the request with which the controller announces a planned change of leader.

use quire_protocol::rpc::peer::{HandoverResponse, response};
use quire_protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition, limits};
use quire_shard::LatePartitions;
use tokio::time::timeout;

use crate::peers::{Peers, failure, request_kind};

pub(crate) fn serve(peers: &Peers, partitions: LatePartitions) {
    peers.register(request_kind!(Handover), partitions, |partitions, _, request| async move {
        let only = TopicId::from_slice(&request.topic_id)
            .map(|topic| TopicPartition { topic, partition: PartitionIndex(request.partition) });
        if let Some(partitions) = partitions.get()
            && timeout(limits::HANDOVER_WAIT_MAX, partitions.router().announce_handover(only)).await.is_err()
        {
            return failure(ErrorCode::TimedOut, "its in-sync replicas have not caught up");
        }
        response::Body::Handover(HandoverResponse {})
    });
}
