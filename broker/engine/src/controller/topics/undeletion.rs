//! Brings a soft-deleted topic back.
//!
//! Running clients create a deleted name again within seconds. That *newcomer* gets another name in the same decision, so the name is
//! never free, and the newcomer's records stay.
//!
//! A renamed topic must not keep the clients of its old name. It gets a new public id for Kafka's clients, and new leader epochs, which
//! make native clients look the name up again.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::controller as sent;
use quire_protocol::{LeaderEpoch, Timestamp, TopicId, limits};

use super::deleted_replicas;
use crate::Random;
use crate::controller::access::quotas;
use crate::controller::image::acls::AclChange;
use crate::controller::image::codec::{Codec, Decoded};
use crate::controller::image::records::Record;
use crate::controller::image::soft_deletion::SoftDeletion;
use crate::controller::image::undeletion::{LogOffsets, Undeletion, elapsed};
use crate::controller::image::{Image, Partition, Topic};
use crate::controller::partitions::leadership;
use crate::controller::refusal::Result;
use crate::controller::{Refusal, access, topics};

/// A request to undelete a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undelete {
    pub id: TopicId,
    /// The topic's name from then on.
    pub name: String,
    /// Without it, a name that is taken is refused.
    pub set_aside: Option<SetAside>,
    /// The offsets of the topic's logs.
    pub offsets: LogOffsets,
}

/// How a newcomer gives up its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAside {
    /// The newcomer's name from then on.
    pub name: String,
    /// Whether a newcomer also gives way if it was created on purpose, or is protected.
    pub is_forced: bool,
}

pub(crate) fn undelete(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    request: Undelete,
) -> Result<Vec<Record>> {
    let Undelete { id, name, set_aside, offsets } = request;
    let topic = image.replicated_topic(id).ok_or(Refusal::UnknownTopicId(id))?;
    let keeps_name = *topic.name == name;
    let deletion = match topic.soft_deletion {
        Some(deletion) => deletion,
        // A repeated request changes nothing.
        None if keeps_name => return Ok(Vec::new()),
        None => return Err(Refusal::TopicExists { name: topic.name.to_string() }),
    };

    let newcomer = image.topic_named(&name);
    let mut records = match (newcomer, set_aside) {
        _ if !keeps_name => rename(image, random, topic, &name)?,
        (None, _) => Vec::new(),
        (Some(newcomer), Some(aside)) if aside.is_forced || gives_way(newcomer) => {
            set_newcomer_aside(image, random, newcomer, &aside.name)?
        }
        (Some(_), _) => return Err(Refusal::TopicExists { name }),
    };
    quotas::check_partitions(image, topic.creator.as_deref(), topic.partitions.len() as u32)?;

    // A free name proves nothing: a newcomer may have had the clients, and its name may have been forgotten since its purge.
    let mut first_epochs = Vec::new();
    if keeps_name {
        let namesakes = Vec::from_iter(
            image.soft_deleted_topics().filter(|other| other.name == topic.name).chain(newcomer),
        );
        let former = image.former_name(&name).map(|former| former.leader_epoch).unwrap_or_default();
        let raised = Vec::from_iter(
            topic.partitions.iter().map(|partition| in_first_epoch(partition, &namesakes, former)),
        );
        first_epochs.extend(raised.iter().map(|partition| partition.leader_epoch));
        records.extend(leadership::partitions_record(id, raised));
    }

    let replicas = deletion.replicas.unwrap_or(topic.replicas);
    records.extend(deleted_replicas::replenish(&image.with_records(&records), id, replicas));

    let undeletion = Undeletion {
        at: now,
        retention_delay: retention_delay(topic, deletion, now),
        first_epochs,
        set_aside: newcomer.map(|newcomer| newcomer.id),
        offsets,
        replicas,
    };
    records.push(Record::TopicUndeleted { id, name: name.into(), undeletion: Some(Arc::new(undeletion)) });
    Ok(records)
}

fn gives_way(newcomer: &Topic) -> bool {
    newcomer.notes.is_auto_created && !newcomer.is_protected()
}

/// Permissions go by name. So the denials come first, and no client gains access to the records.
fn set_newcomer_aside(
    image: &Image,
    random: &mut dyn Random,
    newcomer: &Topic,
    name: &str,
) -> Result<Vec<Record>> {
    let mut records = rename(image, random, newcomer, name)?;
    let add = image.acls().denials_for_new_name(&newcomer.name, name);
    if add.len() > limits::ACCESS_ITEMS_AT_ONCE {
        return Err(Refusal::TooMany {
            what: "denials for a topic that is set aside",
            max: limits::ACCESS_ITEMS_AT_ONCE,
        });
    }

    let renaming = records.iter().position(|record| matches!(record, Record::TopicRenamed { .. }));
    let renaming = records.split_off(renaming.expect("a renaming has this record"));
    let denials =
        access::change_acls(&image.with_records(&records), AclChange { add, ..AclChange::default() })?;
    Ok([records, denials, renaming].concat())
}

fn rename(image: &Image, random: &mut dyn Random, topic: &Topic, name: &str) -> Result<Vec<Record>> {
    topics::check_name(name)?;
    if image.topic_named(name).is_some() {
        return Err(Refusal::TopicExists { name: name.to_owned() });
    }
    if topic.active_mirror().is_some() {
        let why = "is a mirror, and must keep the name of its source".into();
        return Err(Refusal::Mirror { topic: topic.name.clone(), why });
    }

    let public_id = topics::random_topic_id(image, random);
    let mut records = vec![Record::TopicRenamed { id: topic.id, name: name.into(), public_id }];
    records.extend(leadership::raise_leader_epochs(
        topic,
        topic.partitions.iter().map(|partition| partition.index),
    ));
    Ok(records)
}

/// The epoch exceeds those of all topics with the name, because librdkafka ignores a lower epoch for a name, even under another id.
fn in_first_epoch(partition: &Partition, namesakes: &[&Arc<Topic>], former: LeaderEpoch) -> Partition {
    let others = namesakes.iter().filter_map(|topic| topic.partition(partition.index));
    let highest =
        others.map(|other| other.leader_epoch.0).fold(partition.leader_epoch.max(former).0, u32::max);
    Partition {
        leader_epoch: LeaderEpoch(highest + 1),
        partition_epoch: partition.partition_epoch + 1,
        ..partition.clone()
    }
}

fn retention_delay(topic: &Topic, deletion: SoftDeletion, now: Timestamp) -> Duration {
    let extended = topic.retention_at(deletion.deleted_at).unwrap_or_default();
    let earlier = extended - topic.config.retention.unwrap_or_default();
    earlier.saturating_add(elapsed(deletion.deleted_at, now))
}

impl Codec<sent::Undelete> for Undelete {
    fn to_proto(&self) -> sent::Undelete {
        sent::Undelete {
            topic_id: self.id.to_proto(),
            name: self.name.clone(),
            is_forced: self.set_aside.as_ref().is_some_and(|aside| aside.is_forced),
            set_aside_as: self.set_aside.as_ref().map(|aside| aside.name.clone()),
            offsets: self.offsets.to_proto(),
        }
    }

    fn from_proto(sent: sent::Undelete) -> Decoded<Undelete> {
        Ok(Undelete {
            id: Codec::from_proto(sent.topic_id)?,
            name: sent.name,
            set_aside: sent.set_aside_as.map(|name| SetAside { name, is_forced: sent.is_forced }),
            offsets: Codec::from_proto(sent.offsets)?,
        })
    }
}
