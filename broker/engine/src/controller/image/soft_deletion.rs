//! Soft deletion: a deleted topic keeps its logs, settings, archive and committed offsets for a while, so that it can be undeleted.
//!
//! Its name is free at once, and [`Image::topic`] no longer finds it. Its partitions are still replicated and get new leaders, because
//! their logs must be complete whenever the topic returns.

use std::sync::Arc;

use quire_protocol::Timestamp;
use quire_protocol::rpc::metadata as stored;

use super::codec::{Codec, Decoded, message_codec, required_codec};
use super::records::DecodeError;
use super::{Image, Topic};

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
    pub(crate) fn was_deleted_empty(&self) -> bool {
        self.soft_deletion.and_then(|deletion| deletion.size).is_some_and(|size| size.offsets == 0)
    }
}

message_codec! {
    SoftDeletion { deleted_at, expires_at, size, replicas } <=> stored::SoftDeletion { deleted_at, expires_at, size, replicas },
    TopicSize { offsets, bytes } <=> stored::TopicSize { offsets, bytes },
}

required_codec!(SoftDeletion, stored::SoftDeletion, "deletion");
