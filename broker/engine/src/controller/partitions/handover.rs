//! Finds the leaders that a request replaces although they run.
//!
//! Such a leader may have acknowledged records with `acks=1` that its successor lacks. So the active controller announces the change to
//! the leader, and decides the request once the in-sync replicas have those records, or after a bounded wait.
//!
//! The announcement also names the partitions that will move. Their leader holds back the batches of producers without idempotence.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, TopicPartition, is_internal_topic};

use super::{in_sync, leadership, reassignment};
use crate::controller::image::Partition;
use crate::controller::image::records::Record;
use crate::controller::{Image, Request, brokers};

/// The partitions that one broker is about to lose, each with the leader epoch that ends.
pub type LeavingPartitions = BTreeMap<TopicPartition, LeaderEpoch>;

/// Returns the brokers that may lose a leadership by this request. A broker that is named needlessly costs only a round trip.
pub fn departing_leaders(image: &Image, request: &Request) -> BTreeSet<BrokerId> {
    let displaced =
        |partition: &Partition| leadership::preferred_leader(image, partition).and(partition.leader);
    match request {
        Request::DrainBroker { broker, .. } | Request::RelieveBroker { broker, .. } => {
            let has_successor = |partition: &Partition| {
                partition.leader == Some(*broker)
                    && partition.in_sync.iter().any(|id| id != broker && image.is_fully_active(*id))
            };
            let mut partitions = image.replicated_topics().flat_map(|topic| &topic.partitions);
            partitions.any(|partition| has_successor(partition)).then_some(*broker).into_iter().collect_set()
        }
        Request::ElectPreferred { partitions } if partitions.is_empty() => {
            let partitions = image.topics_with_displaced_leaders().flat_map(|topic| &topic.partitions);
            partitions.filter_map(|partition| displaced(partition)).collect_set()
        }
        Request::ElectPreferred { partitions } => {
            partitions.iter().filter_map(|id| displaced(image.partition(*id)?)).collect_set()
        }
        Request::Reassign(reassign) => {
            let Some(partition) = image.partition(reassign.partition) else { return BTreeSet::new() };
            let is_removed = |leader: &BrokerId| match &reassign.replicas {
                Some(target) => !target.contains(leader),
                None => partition.is_reassigning(),
            };
            partition.leader.into_iter().filter(is_removed).collect_set()
        }
        // The last replica that joins completes the reassignment.
        Request::ChangeInSync(change) => {
            let is_removed =
                image.partition(change.partition).is_some_and(|it| it.removing.contains(&change.leader));
            is_removed.then_some(change.leader).into_iter().collect_set()
        }
        _ => BTreeSet::new(),
    }
}

/// Returns the partitions that each broker would lose if the request were decided now. The result must be exact, because a partition that
/// is named needlessly pauses its producers. It omits internal topics, whose writers recognize their own batches after any failover.
pub fn leaving_partitions(image: &Image, request: &Request) -> BTreeMap<BrokerId, LeavingPartitions> {
    let decided = match request {
        Request::DrainBroker { broker, epoch } => {
            brokers::drain(image, *broker, *epoch).map(|(_, records)| records)
        }
        Request::RelieveBroker { broker, epoch } => brokers::demote_broker(image, *broker, *epoch),
        Request::FenceBroker { broker, epoch } => brokers::fence(image, *broker, *epoch),
        Request::ElectPreferred { partitions } => Ok(leadership::elect_preferred(image, partitions).1),
        Request::Reassign(reassign) => reassignment::reassign(image, reassign.clone()),
        Request::ChangeInSync(change) => in_sync::change_isr(image, change.clone()),
        _ => Ok(Vec::new()),
    };

    let mut leaving = BTreeMap::<BrokerId, LeavingPartitions>::new();
    for record in decided.unwrap_or_default() {
        let Record::PartitionsChanged { id, partitions } = record else { continue };
        let Some(topic) = image.topic(id).filter(|topic| !is_internal_topic(&topic.name)) else { continue };
        for after in partitions {
            if let Some(before) = topic.partition(after.index)
                && let Some(leader) = before.leader
                && after.leader != Some(leader)
            {
                let partition = TopicPartition { topic: id, partition: after.index };
                leaving.entry(leader).or_default().insert(partition, before.leader_epoch);
            }
        }
    }
    leaving
}

/// Returns the partition of a request that can change no other. An announcement slows `acks=1`, so it spares the broker's other partitions.
pub fn only_partition(request: &Request) -> Option<TopicPartition> {
    match request {
        Request::Reassign(reassign) => Some(reassign.partition),
        Request::ChangeInSync(change) => Some(change.partition),
        _ => None,
    }
}
