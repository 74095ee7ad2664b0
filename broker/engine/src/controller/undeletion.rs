//! Brings a soft-deleted topic back.
//!
//! Running clients create a deleted name again within seconds. That *newcomer* gets another name in the same decision, so the name is
//! never free, and the newcomer's records stay.
//!
//! A renamed topic must not keep the clients of its old name. It gets a new public id for Kafka's clients, and new leader epochs, which
//! make native clients look the name up again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::{controller as sent, metadata as stored};
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::image::{Image, Partition, Topic};
use super::records::{DecodeError, Record, decode_topic_id};
use super::refusal::Result;
use super::soft_deletion::SoftDeletion;
use super::{Feature, Refusal, deleted_replicas, features, leadership, quotas, topics};
use crate::Random;

/// The offsets of those partitions whose leaders reported them.
pub type LogOffsets = BTreeMap<PartitionIndex, Range<Offset>>;

/// A request to undelete a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undelete {
    /// The topic.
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

/// A topic's last undeletion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Undeletion {
    /// The time of the undeletion.
    pub at: Timestamp,
    /// The time for which the topic was deleted, including earlier deletions that still delayed its retention.
    pub retention_delay: Duration,
    /// The first leader epoch of each partition after the undeletion. Empty if the topic was renamed.
    pub first_epochs: Vec<LeaderEpoch>,
    /// The newcomer that this undeletion renamed.
    pub set_aside: Option<TopicId>,
    /// The offsets of the logs at the undeletion.
    pub offsets: LogOffsets,
    /// The replica count at the deletion.
    pub replicas: u32,
}

impl Undeletion {
    /// Whether another topic may have had the name meanwhile. The clients' positions and sequence numbers then belong to that topic.
    pub fn may_have_had_newcomer(&self) -> bool {
        !self.first_epochs.is_empty()
    }

    /// Extends a retention by the time in which no group could read. That ends when the records from before the deletion are all due.
    pub fn extend_retention(&self, retention: Duration, now: Timestamp) -> Duration {
        if elapsed(self.at, now) < retention {
            retention.saturating_add(self.retention_delay)
        } else {
            retention
        }
    }
}

impl Topic {
    /// The age from which records expire at this time.
    pub fn retention_at(&self, now: Timestamp) -> Option<Duration> {
        let retention = self.config.retention?;
        Some(
            self.undeletion
                .as_ref()
                .map_or(retention, |undeletion| undeletion.extend_retention(retention, now)),
        )
    }
}

pub(super) fn undelete(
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
            rename(image, random, newcomer, &aside.name)?
        }
        (Some(_), _) => return Err(Refusal::TopicExists { name }),
    };
    quotas::check_partitions(image, topic.creator.as_deref(), topic.partitions.len() as u32)?;

    // A free name proves nothing: a newcomer may have had the clients, and have been purged since.
    let mut first_epochs = Vec::new();
    if keeps_name && image.supports(Feature::UndeletionNotes) {
        let namesakes = Vec::from_iter(
            image.soft_deleted_topics().filter(|other| other.name == topic.name).chain(newcomer),
        );
        let raised =
            Vec::from_iter(topic.partitions.iter().map(|partition| in_first_epoch(partition, &namesakes)));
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
    let undeletion = image.supports(Feature::UndeletionNotes).then(|| Arc::new(undeletion));
    records.push(Record::TopicUndeleted { id, name: name.into(), undeletion });
    Ok(records)
}

fn gives_way(newcomer: &Topic) -> bool {
    newcomer.notes.is_auto_created && !newcomer.is_protected()
}

fn rename(image: &Image, random: &mut dyn Random, topic: &Topic, name: &str) -> Result<Vec<Record>> {
    topics::check_name(name)?;
    if image.topic_named(name).is_some() {
        return Err(Refusal::TopicExists { name: name.to_owned() });
    }
    if topic.active_mirror().is_some() {
        let why = "is a mirror, and must keep the name of its source".to_owned();
        return Err(Refusal::Mirror { topic: topic.name.clone(), why });
    }

    let mut records = features::raise_level(image, Feature::TopicRenames.level())?;
    let public_id = topics::random_topic_id(image, random);
    records.push(Record::TopicRenamed { id: topic.id, name: name.into(), public_id });
    records.extend(leadership::raise_leader_epochs(
        topic,
        topic.partitions.iter().map(|partition| partition.index),
    ));
    Ok(records)
}

/// The epoch exceeds those of all topics with the name, because librdkafka ignores a lower epoch for a name, even under another id.
fn in_first_epoch(partition: &Partition, namesakes: &[&Arc<Topic>]) -> Partition {
    let others = namesakes.iter().filter_map(|topic| topic.partition(partition.index));
    let highest = others.map(|other| other.leader_epoch.0).fold(partition.leader_epoch.0, u32::max);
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

fn elapsed(since: Timestamp, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.saturating_sub(since.0).max(0) as u64)
}

impl Undelete {
    pub(super) fn into_wire(self) -> sent::Undelete {
        sent::Undelete {
            topic_id: self.id.0.to_vec(),
            name: self.name,
            is_forced: self.set_aside.as_ref().is_some_and(|aside| aside.is_forced),
            set_aside_as: self.set_aside.map(|aside| aside.name),
            offsets: encode_offsets(&self.offsets),
        }
    }

    pub(super) fn from_wire(sent: sent::Undelete) -> Result<Undelete, DecodeError> {
        Ok(Undelete {
            id: decode_topic_id(&sent.topic_id)?,
            name: sent.name,
            set_aside: sent.set_aside_as.map(|name| SetAside { name, is_forced: sent.is_forced }),
            offsets: decode_offsets(sent.offsets),
        })
    }
}

impl Undeletion {
    pub(super) fn to_stored(&self) -> stored::Undeletion {
        stored::Undeletion {
            at: self.at.0,
            retention_delay_ms: self.retention_delay.as_millis() as u64,
            first_epochs: self.first_epochs.iter().map(|epoch| epoch.0).collect(),
            set_aside: self.set_aside.map(|id| id.0.to_vec()),
            offsets: encode_offsets(&self.offsets),
            replicas: self.replicas,
        }
    }

    pub(super) fn from_stored(stored: stored::Undeletion) -> Result<Undeletion, DecodeError> {
        Ok(Undeletion {
            at: Timestamp(stored.at),
            retention_delay: Duration::from_millis(stored.retention_delay_ms),
            first_epochs: stored.first_epochs.into_iter().map(LeaderEpoch).collect(),
            set_aside: stored.set_aside.as_deref().map(decode_topic_id).transpose()?,
            offsets: decode_offsets(stored.offsets),
            replicas: stored.replicas,
        })
    }
}

fn encode_offsets(offsets: &LogOffsets) -> BTreeMap<u32, stored::LogOffsets> {
    offsets
        .iter()
        .map(|(index, log)| (index.0, stored::LogOffsets { start: log.start.0, end: log.end.0 }))
        .collect_map()
}

fn decode_offsets(offsets: BTreeMap<u32, stored::LogOffsets>) -> LogOffsets {
    offsets
        .into_iter()
        .map(|(index, log)| (PartitionIndex(index), Offset(log.start)..Offset(log.end)))
        .collect_map()
}
