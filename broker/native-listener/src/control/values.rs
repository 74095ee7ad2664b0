//! Conversions that several kinds of message share.

use quire_engine::controller::image;
use quire_protocol::rpc::control;
use quire_protocol::{BrokerId, TopicId};
use quire_shard::error::RequestError;

pub(crate) fn decode_topic_id(bytes: &[u8]) -> Result<TopicId, RequestError> {
    TopicId::from_slice(bytes).ok_or_else(|| RequestError::invalid("a topic id has 16 bytes"))
}

pub(super) fn broker_ids(brokers: &[BrokerId]) -> Vec<u32> {
    brokers.iter().map(|broker| broker.0).collect()
}

/// Encodes a partition, without the state of its log.
pub(super) fn encode_partition(partition: &image::Partition) -> control::Partition {
    control::Partition {
        index: partition.index.0,
        leader: partition.leader.map(|leader| leader.0),
        leader_epoch: partition.leader_epoch.0,
        replicas: broker_ids(&partition.replicas),
        in_sync_replicas: broker_ids(&partition.in_sync),
        eligible_leader_replicas: broker_ids(&partition.eligible),
        partition_epoch: partition.partition_epoch,
        adding_replicas: broker_ids(&partition.adding),
        removing_replicas: broker_ids(&partition.removing),
        is_recovering: partition.awaits_first_follower(),
        ..control::Partition::default()
    }
}
