//! Soft deletion: a deleted topic keeps its logs, settings, archive and committed offsets for a while, so that it can be undeleted.
//!
//! Its name is free at once, and [`Image::topic`] no longer finds it. Its partitions are still replicated and get new leaders, because
//! their logs must be complete whenever the topic returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::controller::{self as sent, deletion_request::Body};
use quire_protocol::rpc::metadata as stored;
use quire_protocol::{Timestamp, TopicId, limits};

use super::archive::ArchiveChange;
use super::image::{Image, Topic};
use super::records::{DecodeError, Record, decode_topic_id};
use super::refusal::Result;
use super::undeletion::Undelete;
use super::{Feature, Refusal, features, protection, topics};

/// A topic that is deleted within this time after its creation probably belongs to a test.
const SHORT_LIFE_MS: i64 = 60 * 60 * 1000;

/// When a topic was deleted, and until when it can be undeleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftDeletion {
    /// The deletion time.
    pub deleted_at: Timestamp,
    /// When the topic is removed, unless a limit or a full disk removes it earlier.
    pub expires_at: Timestamp,
    /// The size at the deletion; `None` if a leader did not report it.
    pub size: Option<TopicSize>,
    /// The replica count at the deletion.
    pub replicas: Option<u32>,
}

/// The size of a topic's logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TopicSize {
    /// The offsets of all partitions, with those in the archive.
    pub offsets: u64,
    /// The bytes on the disks of all replicas.
    pub bytes: u64,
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
        /// The size that its leaders have reported.
        size: Option<TopicSize>,
    },
    /// Makes a soft-deleted topic available again.
    Undelete(Undelete),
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

    /// The soft-deleted topics, the least valuable first: empty ones, then short-lived ones by the magnitude of their size, and then
    /// the others. Among equals, the oldest deletion is first.
    pub fn soft_deleted_by_worth(&self) -> Vec<&Arc<Topic>> {
        let mut deletions = self.soft_deleted_by_age();
        deletions.sort_by_key(|(topic, deletion)| {
            let is_short_lived = deletion.deleted_at.0.saturating_sub(topic.created_at.0) < SHORT_LIFE_MS;
            match deletion.size {
                Some(size) if size.offsets == 0 || is_short_lived => size.offsets.checked_ilog10(),
                _ => Some(u32::MAX),
            }
        });
        deletions.into_iter().map(|(topic, _)| topic).collect()
    }
}

impl Topic {
    pub(super) fn was_deleted_empty(&self) -> bool {
        self.soft_deletion.and_then(|deletion| deletion.size).is_some_and(|size| size.offsets == 0)
    }
}

/// Soft-deletes a topic, and removes others beyond the limits. The new one stays however large it is, unless it is empty.
pub(super) fn soft_delete(
    image: &Image,
    now: Timestamp,
    name: &str,
    keep_for: Duration,
    size: Option<TopicSize>,
) -> Result<(TopicId, Vec<Record>)> {
    let topic = topics::find_topic(image, name)?;
    protection::check_deletion(topic)?;
    let mut records = features::raise_level(image, Feature::SoftDeletion.level())?;
    let keep_ms = i64::try_from(keep_for.as_millis()).unwrap_or(i64::MAX);
    let has_notes = image.supports(Feature::UndeletionNotes);
    let (size, replicas) = if has_notes { (size, Some(topic.replicas)) } else { (None, None) };
    let deletion = SoftDeletion {
        deleted_at: now,
        expires_at: Timestamp(now.0.saturating_add(keep_ms)),
        size,
        replicas,
    };
    records.push(Record::TopicSoftDeleted { id: topic.id, deletion });

    let after = image.with_records(&records);
    let mut count = after.soft_deleted_topics().len();
    let mut partitions: usize = after.soft_deleted_topics().map(|it| it.partitions.len()).sum();
    let mut evictions =
        eviction_order(&after).filter(|other| other.id != topic.id || other.was_deleted_empty());
    while (count > limits::SOFT_DELETED_TOPICS_MAX || partitions > limits::SOFT_DELETED_PARTITIONS_MAX)
        && let Some(evicted) = evictions.next()
    {
        count -= 1;
        partitions -= evicted.partitions.len();
        records.extend(expiry_record(evicted));
    }
    Ok((topic.id, records))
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

/// Returns the soft-deleted topics in the order of their eviction. After the empty ones, the user with the most partitions loses its
/// least valuable topic, so that one user's deletions do not push out another's.
fn eviction_order(image: &Image) -> impl Iterator<Item = &Topic> {
    let mut kept_partitions = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for topic in image.soft_deleted_by_worth().into_iter().rev() {
        let partitions = kept_partitions.entry(&topic.creator).or_default();
        *partitions += topic.partitions.len();
        ranked.push((*partitions, &**topic));
    }
    ranked.sort_by_key(|(partitions, topic)| (topic.was_deleted_empty(), *partitions));
    ranked.into_iter().rev().map(|(_, topic)| topic)
}

pub(super) fn expiry_record(topic: &Topic) -> Option<Record> {
    Some(Record::TopicDeleted { id: topic.id, deleted_at: topic.soft_deletion?.deleted_at })
}

fn distinct(mut ids: Vec<TopicId>) -> impl Iterator<Item = TopicId> {
    ids.sort_unstable();
    ids.dedup();
    ids.into_iter()
}

impl SoftDeletion {
    pub(super) fn to_stored(self) -> stored::SoftDeletion {
        stored::SoftDeletion {
            deleted_at: self.deleted_at.0,
            expires_at: self.expires_at.0,
            size: self.size.map(TopicSize::to_stored),
            replicas: self.replicas,
        }
    }

    pub(super) fn from_stored(stored: stored::SoftDeletion) -> SoftDeletion {
        SoftDeletion {
            deleted_at: Timestamp(stored.deleted_at),
            expires_at: Timestamp(stored.expires_at),
            size: stored.size.map(TopicSize::from_stored),
            replicas: stored.replicas,
        }
    }
}

impl TopicSize {
    pub(super) fn to_stored(self) -> stored::TopicSize {
        stored::TopicSize { offsets: self.offsets, bytes: self.bytes }
    }

    pub(super) fn from_stored(stored: stored::TopicSize) -> TopicSize {
        TopicSize { offsets: stored.offsets, bytes: stored.bytes }
    }
}

impl DeletionRequest {
    pub(super) fn into_wire(self) -> sent::DeletionRequest {
        let encode = |ids: Vec<TopicId>| sent::TopicIds { ids: ids.iter().map(|id| id.0.to_vec()).collect() };
        let body = match self {
            DeletionRequest::SoftDelete { name, keep_for, size } => Body::SoftDelete(sent::SoftDelete {
                name,
                keep_ms: keep_for.as_millis() as u64,
                size: size.map(TopicSize::to_stored),
            }),
            DeletionRequest::Undelete(request) => Body::Undelete(request.into_wire()),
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
            Body::SoftDelete(sent::SoftDelete { name, keep_ms, size }) => DeletionRequest::SoftDelete {
                name,
                keep_for: Duration::from_millis(keep_ms),
                size: size.map(TopicSize::from_stored),
            },
            Body::Undelete(sent) => DeletionRequest::Undelete(Undelete::from_wire(sent)?),
            Body::Expire(ids) => DeletionRequest::Expire(decode(ids)?),
            Body::Purge(ids) => DeletionRequest::Purge(decode(ids)?),
        })
    }
}
