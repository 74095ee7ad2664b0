//! Keeps the replicas of soft-deleted topics while brokers leave.
//!
//! An operator's rebalance moves only live topics. So the removal of a broker replaces its replicas of deleted ones, and an undeletion
//! adds those for which no broker was free then.

use quire_protocol::{BrokerId, TopicId, TopicPartition};

use super::soft_deletion;
use crate::controller::image::records::Record;
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::partitions::balance::BrokerCounts;
use crate::controller::partitions::maintenance::pick_broker;
use crate::controller::partitions::reassignment;
use crate::controller::refusal::Result;
use crate::controller::{Reassign, Refusal};

/// Returns the moves that must finish before the broker is removed, because the partitions have too few other replicas.
pub fn plan_moves(image: &Image, broker: BrokerId) -> Vec<Reassign> {
    let mut moves = Vec::new();
    for topic in image.soft_deleted_topics().filter(|topic| !topic.was_deleted_empty()) {
        let mut counts = BrokerCounts::replicas_of(topic);
        for held in topic.partitions.iter().filter(|partition| partition.leader.is_some()) {
            let mut target = Vec::from_iter(held.target_replicas());
            if let Some(slot) = target.iter().position(|id| *id == broker)
                && drop_replica(image, topic, held, broker).is_err()
                && let Some(successor) = pick_broker(image, &counts, &target)
            {
                counts.increment(successor);
                target[slot] = successor;
                moves.push(reassign_to(topic, held, target));
            }
        }
    }
    moves
}

/// Returns the records that drop a leaving broker's replicas. An empty topic that cannot do without one of them is removed.
///
/// # Errors
/// If another topic cannot do without one.
pub fn vacate_broker(image: &Image, broker: BrokerId) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    for topic in image.soft_deleted_topics() {
        let held = topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
        match held.map(|partition| drop_replica(image, topic, partition, broker)).collect::<Result<Vec<_>>>()
        {
            Ok(dropped) => records.extend(dropped.into_iter().flatten()),
            Err(_) if topic.was_deleted_empty() => records.extend(soft_deletion::expiry_record(topic)),
            Err(_) => {
                return Err(Refusal::BrokerHasDeletedTopic {
                    broker,
                    topic: topic.name.clone(),
                    id: topic.id,
                });
            }
        }
    }
    Ok(records)
}

/// Starts the copies that replace the replicas which [`vacate_broker`] has dropped between the two images.
pub(crate) fn replace_dropped(before: &Image, after: &Image) -> Vec<Record> {
    let records = before.soft_deleted_topics().flat_map(|topic| {
        let replicas = topic.soft_deletion.and_then(|deletion| deletion.replicas);
        replenish(after, topic.id, replicas.unwrap_or(topic.replicas))
    });
    records.collect()
}

/// Adds replicas to the partitions that have fewer than `wanted`, as far as brokers can take them.
pub(crate) fn replenish(image: &Image, id: TopicId, wanted: u32) -> Vec<Record> {
    let Some(topic) = image.replicated_topic(id) else { return Vec::new() };
    let mut counts = BrokerCounts::replicas_of(topic);
    let mut records = Vec::new();
    for partition in &topic.partitions {
        let mut target = Vec::from_iter(partition.target_replicas());
        let had = target.len();
        while target.len() < wanted as usize
            && let Some(broker) = pick_broker(image, &counts, &target)
        {
            counts.increment(broker);
            target.push(broker);
        }
        if target.len() > had {
            records.extend(
                reassignment::reassign(image, reassign_to(topic, partition, target)).unwrap_or_default(),
            );
        }
    }
    records
}

/// Keeps only the other in-sync replicas, so that the reassignment ends at once.
fn drop_replica(
    image: &Image,
    topic: &Topic,
    partition: &Partition,
    broker: BrokerId,
) -> Result<Vec<Record>> {
    let others = partition.in_sync.iter().copied().filter(|id| *id != broker);
    reassignment::reassign(image, reassign_to(topic, partition, others.collect()))
}

fn reassign_to(topic: &Topic, partition: &Partition, replicas: Vec<BrokerId>) -> Reassign {
    Reassign {
        partition: TopicPartition { topic: topic.id, partition: partition.index },
        replicas: Some(replicas),
    }
}
