//! Soft deletion: a deleted topic keeps its logs, settings, archive and committed offsets for a while, so that it can be undeleted.
//!
//! Its name is free at once, and [`Image::topic`] no longer finds it. Its partitions are still replicated and get new leaders, because
//! their logs must be complete whenever the topic returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::controller::{self as sent, deletion_request::Body};
use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, Timestamp, TopicId, TopicPartition, limits};

use super::archive::ArchiveChange;
use super::image::{Image, Topic};
use super::records::{DecodeError, Record, decode_topic_id};
use super::refusal::Result;
use super::{Feature, Reassign, Refusal, features, protection, quotas, reassignment, topics};

/// When a topic was deleted, and until when it can be undeleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftDeletion {
    /// The deletion time.
    pub deleted_at: Timestamp,
    /// When the topic is removed, unless a limit or a full disk removes it earlier.
    pub expires_at: Timestamp,
}

/// A request about soft-deleted topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeletionRequest {
    /// Soft-deletes a topic.
    SoftDelete {
        /// The topic's name.
        name: String,
        /// How long the topic can be undeleted.
        keep_for: Duration,
    },
    /// Makes a soft-deleted topic available again.
    Undelete {
        /// The topic.
        id: TopicId,
        /// The topic's name from then on.
        name: String,
    },
    /// Removes those of these topics that are soft-deleted. Their objects stay in the bucket while a restore point needs them.
    Expire(Vec<TopicId>),
    /// Erases topics at once from the disks and the bucket, whether or not they were deleted before.
    Purge(Vec<TopicId>),
}

impl Image {
    /// The soft-deleted topics, the oldest deletion first.
    pub fn soft_deleted_by_age(&self) -> Vec<(&Arc<Topic>, SoftDeletion)> {
        let deletions = self.soft_deleted_topics().filter_map(|topic| Some((topic, topic.soft_deletion?)));
        let mut deletions = Vec::from_iter(deletions);
        deletions.sort_by_key(|(_, deletion)| deletion.deleted_at);
        deletions
    }
}

/// Soft-deletes a topic, and removes earlier ones beyond the limits. The new one stays, however large it is.
pub(super) fn soft_delete(
    image: &Image,
    now: Timestamp,
    name: &str,
    keep_for: Duration,
) -> Result<(TopicId, Vec<Record>)> {
    let topic = topics::find_topic(image, name)?;
    protection::check_deletion(topic)?;
    let mut records = features::raise_level(image, Feature::SoftDeletion.level())?;
    let keep_ms = i64::try_from(keep_for.as_millis()).unwrap_or(i64::MAX);
    let deletion = SoftDeletion { deleted_at: now, expires_at: Timestamp(now.0.saturating_add(keep_ms)) };
    records.push(Record::TopicSoftDeleted { id: topic.id, deletion });
    let mut count = image.soft_deleted_topics().len() + 1;
    let mut partitions: usize =
        image.soft_deleted_topics().chain([topic]).map(|it| it.partitions.len()).sum();
    let mut evictions = eviction_order(image);
    while (count > limits::SOFT_DELETED_TOPICS_MAX || partitions > limits::SOFT_DELETED_PARTITIONS_MAX)
        && let Some(evicted) = evictions.next()
    {
        count -= 1;
        partitions -= evicted.partitions.len();
        records.extend(expiry_record(evicted));
    }
    Ok((topic.id, records))
}

pub(super) fn undelete(image: &Image, id: TopicId, name: String) -> Result<Vec<Record>> {
    let topic = image.replicated_topic(id).ok_or(Refusal::UnknownTopicId(id))?;
    // A repeated request changes nothing.
    if topic.soft_deletion.is_none() && *topic.name == name {
        return Ok(Vec::new());
    }
    topics::check_name(&name)?;
    if topic.soft_deletion.is_none() {
        return Err(Refusal::TopicExists { name: topic.name.to_string() });
    }
    if image.topic_named(&name).is_some() {
        return Err(Refusal::TopicExists { name });
    }
    if topic.active_mirror().is_some() && *topic.name != name {
        let why = "is a mirror, and must keep the name of its source".to_owned();
        return Err(Refusal::Mirror { topic: topic.name.clone(), why });
    }
    quotas::check_partitions(image, topic.creator.as_deref(), topic.partitions.len() as u32)?;
    Ok(vec![Record::TopicUndeleted { id, name: name.into() }])
}

pub(super) fn expire(image: &Image, ids: Vec<TopicId>) -> Vec<Record> {
    distinct(ids).filter_map(|id| expiry_record(image.replicated_topic(id)?)).collect()
}

pub(super) fn purge(image: &Image, ids: Vec<TopicId>) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    let mut archived = Vec::new();
    for id in distinct(ids) {
        let topic = image.replicated_topic(id);
        if let Some(topic) = topic {
            protection::check_deletion(topic)?;
            // The brokers count their grace period from this time.
            records.push(Record::TopicDeleted { id, deleted_at: Timestamp(0) });
        }
        if image.awaits_archive_removal(id) || topic.is_some_and(|topic| image.is_archived(topic)) {
            archived.push(Record::Archive(ArchiveChange::Purged(id)));
        }
    }
    if !archived.is_empty() {
        records.extend(features::raise_level(image, Feature::SoftDeletion.level())?);
        records.extend(archived);
    }
    Ok(records)
}

/// Runs a decision that adds partitions. If a broker would have too many, soft-deleted topics are removed first.
pub(super) fn make_room_for<T>(
    image: &Image,
    mut decide: impl FnMut(&Image) -> Result<(T, Vec<Record>)>,
) -> Result<(T, Vec<Record>)> {
    let mut decision = decide(image);
    let mut removals = Vec::new();
    let mut evictions = None;
    while let Err(Refusal::BrokerPartitions { .. }) = decision {
        // The count doubles, so that a large topic takes few attempts.
        let count = removals.len();
        let next = evictions.get_or_insert_with(|| eviction_order(image)).take(count.max(1));
        removals.extend(next.filter_map(expiry_record));
        if removals.len() == count {
            break;
        }
        decision = decide(&image.with_records(&removals));
    }
    decision.map(|(result, records)| (result, removals.into_iter().chain(records).collect()))
}

/// Drops a leaving broker's replicas of soft-deleted topics. A topic that cannot do without one of them is removed.
pub(super) fn vacate_broker(image: &Image, broker: BrokerId) -> Vec<Record> {
    let vacate = |topic: &Topic| {
        let mut records = Vec::new();
        for held in topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker)) {
            let others = held.in_sync.iter().copied().filter(|id| *id != broker);
            let partition = TopicPartition { topic: topic.id, partition: held.index };
            let request = Reassign { partition, replicas: Some(others.collect()) };
            records.extend(reassignment::reassign(image, request).ok()?);
        }
        Some(records)
    };
    let records = image
        .soft_deleted_topics()
        .map(|topic| vacate(topic).unwrap_or_else(|| Vec::from_iter(expiry_record(topic))));
    records.flatten().collect()
}

/// Returns the soft-deleted topics in the order of their eviction. The oldest topic of the user with the most partitions goes first, so
/// that one user's deletions do not push out another's.
fn eviction_order(image: &Image) -> impl Iterator<Item = &Topic> {
    let mut newer_partitions = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for (topic, _) in image.soft_deleted_by_age().into_iter().rev() {
        let partitions = newer_partitions.entry(&topic.creator).or_default();
        *partitions += topic.partitions.len();
        ranked.push((*partitions, &**topic));
    }
    ranked.sort_by_key(|(partitions, _)| *partitions);
    ranked.into_iter().rev().map(|(_, topic)| topic)
}

fn expiry_record(topic: &Topic) -> Option<Record> {
    Some(Record::TopicDeleted { id: topic.id, deleted_at: topic.soft_deletion?.deleted_at })
}

fn distinct(mut ids: Vec<TopicId>) -> impl Iterator<Item = TopicId> {
    ids.sort_unstable();
    ids.dedup();
    ids.into_iter()
}

impl SoftDeletion {
    pub(super) fn to_stored(self) -> stored::SoftDeletion {
        stored::SoftDeletion { deleted_at: self.deleted_at.0, expires_at: self.expires_at.0 }
    }

    pub(super) fn from_stored(stored: stored::SoftDeletion) -> SoftDeletion {
        SoftDeletion { deleted_at: Timestamp(stored.deleted_at), expires_at: Timestamp(stored.expires_at) }
    }
}

impl DeletionRequest {
    pub(super) fn into_wire(self) -> sent::DeletionRequest {
        let encode = |ids: Vec<TopicId>| sent::TopicIds { ids: ids.iter().map(|id| id.0.to_vec()).collect() };
        let body = match self {
            DeletionRequest::SoftDelete { name, keep_for } => {
                Body::SoftDelete(sent::SoftDelete { name, keep_ms: keep_for.as_millis() as u64 })
            }
            DeletionRequest::Undelete { id, name } => {
                Body::Undelete(stored::TopicUndeleted { topic_id: id.0.to_vec(), name })
            }
            DeletionRequest::Expire(ids) => Body::Expire(encode(ids)),
            DeletionRequest::Purge(ids) => Body::Purge(encode(ids)),
        };
        sent::DeletionRequest { body: Some(body) }
    }

    pub(super) fn from_wire(sent: sent::DeletionRequest) -> Result<DeletionRequest, DecodeError> {
        let decode = |sent: sent::TopicIds| -> Result<Vec<_>, _> {
            sent.ids.iter().map(|id| decode_topic_id(id)).collect()
        };
        Ok(match sent.body.ok_or(DecodeError::Unknown)? {
            Body::SoftDelete(sent::SoftDelete { name, keep_ms }) => {
                DeletionRequest::SoftDelete { name, keep_for: Duration::from_millis(keep_ms) }
            }
            Body::Undelete(stored::TopicUndeleted { topic_id, name }) => {
                DeletionRequest::Undelete { id: decode_topic_id(&topic_id)?, name }
            }
            Body::Expire(ids) => DeletionRequest::Expire(decode(ids)?),
            Body::Purge(ids) => DeletionRequest::Purge(decode(ids)?),
        })
    }
}
