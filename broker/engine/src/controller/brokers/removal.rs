//! Removes a broker from the cluster permanently.
//!
//! Its replicas must move first, except that internal topics grow and shrink with the cluster: if every other
//! broker has an in-sync replica, the leaving broker's is dropped in the same decision.

use quire_protocol::{BrokerId, CollectBTree, TopicPartition, is_internal_topic};

use crate::Random;
use crate::controller::image::records::Record;
use crate::controller::image::settings::{MIN_ISR_KEY, REPLICAS_FOR_DEFAULT_MIN_ISR};
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::partitions::reassignment;
use crate::controller::refusal::Result;
use crate::controller::topics::{self, deleted_replicas};
use crate::controller::{AlterTopic, Reassign, Refusal};

/// Whether a broker can be removed.
///
/// # Errors
/// If it is unknown, or holds replicas that must move first.
pub fn check_removable(image: &Image, broker: BrokerId) -> Result<()> {
    image.broker(broker).ok_or(Refusal::UnknownBroker { broker })?;
    let needed = |topic: &Topic| {
        partitions_on_broker(topic, broker).filter(|it| !is_spare_replica(image, topic, it, broker)).count()
    };
    match image.topics().map(|topic| needed(topic) as u32).sum() {
        0 => Ok(()),
        replicas => Err(Refusal::BrokerInUse { broker, replicas }),
    }
}

/// Removes the broker, its spare replicas of internal topics, and its replicas of soft-deleted ones.
pub(crate) fn remove_broker(image: &Image, random: &mut dyn Random, broker: BrokerId) -> Result<Vec<Record>> {
    if image.is_broker_removed(broker) {
        return Ok(Vec::new());
    }
    check_removable(image, broker)?;
    let is_small = image.brokers().len() as u32 - 1 < REPLICAS_FOR_DEFAULT_MIN_ISR;
    let mut records = deleted_replicas::vacate_broker(image, broker)?;
    for topic in image.topics().filter(|topic| partitions_on_broker(topic, broker).next().is_some()) {
        let unchanged = AlterTopic { name: topic.name.to_string(), ..AlterTopic::default() };
        // `min.insync.replicas` must first fit the smaller set. It is then unset, so that it can grow again.
        if is_small {
            let lowered = AlterTopic {
                set_config: [(MIN_ISR_KEY.into(), "1".into())].collect_map(),
                ..unchanged.clone()
            };
            records.extend(topics::alter(&image.with_records(&records), random, lowered, None)?.1);
        }
        let lowered = image.with_records(&records);
        for partition in partitions_on_broker(topic, broker) {
            let replicas = Some(partition.replicas.iter().copied().filter(|id| *id != broker).collect());
            let partition = TopicPartition { topic: topic.id, partition: partition.index };
            records.extend(reassignment::reassign(&lowered, Reassign { partition, replicas })?);
        }
        if is_small {
            let reset = AlterTopic { unset_config: vec![MIN_ISR_KEY.into()], ..unchanged };
            records.extend(topics::alter(&image.with_records(&records), random, reset, None)?.1);
        }
    }
    records.push(Record::BrokerRemoved { broker });
    records.extend(deleted_replicas::replace_dropped(image, &image.with_records(&records)));
    Ok(records)
}

fn partitions_on_broker(topic: &Topic, broker: BrokerId) -> impl Iterator<Item = &Partition> {
    topic.partitions.iter().map(|partition| &**partition).filter(move |it| it.replicas.contains(&broker))
}

fn is_spare_replica(image: &Image, topic: &Topic, partition: &Partition, broker: BrokerId) -> bool {
    is_internal_topic(&topic.name)
        && image.brokers().len() > 1
        && image.brokers().all(|other| other.id == broker || partition.in_sync.contains(&other.id))
}
