//! Removes a broker from the cluster permanently.
//!
//! Its replicas must move first, except that internal topics grow and shrink with the cluster: if every other
//! broker has an in-sync replica, the leaving broker's is dropped in the same decision.

use quire_protocol::{BrokerId, TopicPartition, is_internal_topic};

use super::image::{Image, Partition, Topic};
use super::records::Record;
use super::topics::{MIN_IN_SYNC, MIN_IN_SYNC_FROM_REPLICAS};
use super::{AlterTopic, Reassign, Refusal, reassignment, topics};
use crate::Random;

/// Whether a broker can be removed.
///
/// # Errors
/// If it is unknown, or holds replicas that must move first.
pub fn check(image: &Image, broker: BrokerId) -> Result<(), Refusal> {
    image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
    let needed = |topic: &Topic| held(topic, broker).filter(|it| !is_spare(image, topic, it, broker)).count();
    match image.topics().map(|topic| needed(topic) as u32).sum() {
        0 => Ok(()),
        replicas => Err(Refusal::BrokerInUse { broker, replicas }),
    }
}

/// Removes the broker, and its spare replicas of internal topics.
pub(super) fn remove(
    image: &Image,
    random: &mut dyn Random,
    broker: BrokerId,
) -> Result<Vec<Record>, Refusal> {
    if image.is_removed(broker) {
        return Ok(Vec::new());
    }
    check(image, broker)?;
    let is_small = image.brokers().len() as u32 - 1 < MIN_IN_SYNC_FROM_REPLICAS;
    let mut records = Vec::new();
    for topic in image.topics().filter(|topic| held(topic, broker).next().is_some()) {
        let unchanged = AlterTopic { name: topic.name.to_string(), ..AlterTopic::default() };
        // `min.insync.replicas` must first fit the smaller set. It is then unset, so that it can grow again.
        if is_small {
            let lowered =
                AlterTopic { set_config: [(MIN_IN_SYNC.into(), "1".into())].into(), ..unchanged.clone() };
            records.extend(topics::alter(&image.after(&records), random, lowered, None)?.1);
        }
        let lowered = image.after(&records);
        for partition in held(topic, broker) {
            let replicas = Some(partition.replicas.iter().copied().filter(|id| *id != broker).collect());
            let partition = TopicPartition { topic: topic.id, partition: partition.index };
            records.extend(reassignment::reassign(&lowered, Reassign { partition, replicas })?);
        }
        if is_small {
            let reset = AlterTopic { unset_config: vec![MIN_IN_SYNC.into()], ..unchanged };
            records.extend(topics::alter(&image.after(&records), random, reset, None)?.1);
        }
    }
    records.push(Record::BrokerRemoved { broker });
    Ok(records)
}

fn held(topic: &Topic, broker: BrokerId) -> impl Iterator<Item = &Partition> {
    topic.partitions.iter().map(|partition| &**partition).filter(move |it| it.replicas.contains(&broker))
}

fn is_spare(image: &Image, topic: &Topic, partition: &Partition, broker: BrokerId) -> bool {
    is_internal_topic(&topic.name)
        && image.brokers().len() > 1
        && image.brokers().all(|other| other.id == broker || partition.in_sync.contains(&other.id))
}
