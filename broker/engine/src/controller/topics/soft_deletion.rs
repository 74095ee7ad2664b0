//! Decides soft deletions, their expiry, and purges.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::controller::deletion_request::Body;
use quire_protocol::{Timestamp, TopicId, limits};

use super::protection;
use super::undeletion::Undelete;
use crate::controller::image::archive::ArchiveChange;
use crate::controller::image::codec::{Codec, Decoded, oneof_codec};
use crate::controller::image::records::{DecodeError, Record};
use crate::controller::image::soft_deletion::{SoftDeletion, TopicSize};
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;
use crate::controller::{Refusal, topics};

/// A request about soft-deleted topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeletionRequest {
    /// Soft-deletes a topic.
    SoftDelete {
        /// The topic's name.
        name: String,
        /// If set, only the topic with this id is deleted. A request that arrives late then spares a new topic with the name.
        id: Option<TopicId>,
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

/// Soft-deletes a topic, and removes others beyond the limits. The new one stays however large it is, unless it is empty.
pub(crate) fn soft_delete(
    image: &Image,
    now: Timestamp,
    name: &str,
    id: Option<TopicId>,
    keep_for: Duration,
    size: Option<TopicSize>,
) -> Result<(TopicId, Vec<Record>)> {
    let topic = topics::find_topic(image, name)?;
    if let Some(id) = id.filter(|id| *id != topic.id) {
        return Err(Refusal::UnknownTopicId(id));
    }
    protection::check_deletion(topic)?;
    let keep_ms = i64::try_from(keep_for.as_millis()).unwrap_or(i64::MAX);
    let deletion = SoftDeletion {
        deleted_at: now,
        expires_at: Timestamp(now.0.saturating_add(keep_ms)),
        size,
        replicas: Some(topic.replicas),
    };
    let mut records = vec![Record::TopicSoftDeleted { id: topic.id, deletion }];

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

pub(crate) fn expire(image: &Image, ids: Vec<TopicId>) -> Vec<Record> {
    distinct(ids).filter_map(|id| expiry_record(image.replicated_topic(id)?)).collect()
}

pub(crate) fn purge(image: &Image, ids: Vec<TopicId>) -> Result<Vec<Record>> {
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
    records.extend(archived);
    Ok(records)
}

/// Runs a decision that adds partitions. If a broker would have too many, soft-deleted topics are removed first.
pub(crate) fn make_room_for<T>(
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

pub(crate) fn expiry_record(topic: &Topic) -> Option<Record> {
    Some(Record::TopicDeleted { id: topic.id, deleted_at: topic.soft_deletion?.deleted_at })
}

fn distinct(mut ids: Vec<TopicId>) -> impl Iterator<Item = TopicId> {
    ids.sort_unstable();
    ids.dedup();
    ids.into_iter()
}

oneof_codec! {
    DeletionRequest <=> Body {
        SoftDelete { name, id, keep_for, size }
            <=> SoftDelete(sent::SoftDelete { name, topic_id: id, keep_ms: keep_for, size }),
        Undelete(request) <=> Undelete(request),
        Expire(ids) <=> Expire(sent::TopicIds { ids }),
        Purge(ids) <=> Purge(sent::TopicIds { ids }),
    }
}
