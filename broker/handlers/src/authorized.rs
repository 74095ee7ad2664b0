//! Handles that prove a permission. Listeners reach partitions only through these.
//!
//! ```text
//! Caller ─► AuthorizedTopic<ToProduce> ─► WritablePartition ─► Appender     (produce.rs)
//!        ─► AuthorizedTopic<ToConsume> ─► ReadablePartition ─► FrameReader  (reading/, keys.rs)
//!        ─► AuthorizedTopic<ToDescribe> ─► offsets and epochs               (offsets.rs)
//!        ─► Group                                                           (groups.rs)
//! ```

use std::marker::PhantomData;
use std::sync::Arc;

use quire_engine::group::LogBounds;
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::topic_config::{LEADER_ACKS, TopicConfig};
use quire_protocol::{
    LeaderEpoch, OFFSETS_TOPIC, Offset, PartitionIndex, TopicId, TopicPartition, is_internal_topic,
};
use quire_shard::error::Result;
use quire_shard::{PartitionHandle, not_leader_error};

use super::access::{self, Operation, Resource};
use super::audit::record_refusal;
use super::caller::Caller;
use super::recent_grants::Grant;

pub trait AuthorizedOperation: Copy {
    const OPERATION: Operation;
}

#[derive(Clone, Copy)]
pub enum ToProduce {}

#[derive(Clone, Copy)]
pub enum ToConsume {}

#[derive(Clone, Copy)]
pub enum ToDescribe {}

impl AuthorizedOperation for ToDescribe {
    const OPERATION: Operation = Operation::Describe;
}

impl AuthorizedOperation for ToProduce {
    const OPERATION: Operation = Operation::Write;
}

impl AuthorizedOperation for ToConsume {
    const OPERATION: Operation = Operation::Read;
}

#[derive(Debug, Clone, Copy)]
pub enum TopicRef<'a> {
    Name(&'a str),
    Id(TopicId),
    /// An id in Kafka's protocol.
    PublicId(TopicId),
}

/// Why a caller gets no handle for a topic.
#[derive(Debug, Clone, Copy)]
pub enum TopicDenial {
    UnknownId,
    NotAuthorized,
    UnknownName,
    /// Only brokers write to internal topics.
    Internal,
}

/// A topic that the caller may use, for the duration of one request.
#[derive(Clone, Copy)]
pub struct AuthorizedTopic<'a, P> {
    caller: &'a Caller,
    id: TopicId,
    pub is_offsets_topic: bool,
    pub was_undeleted: bool,
    /// Whether the topic has [`LEADER_ACKS`].
    pub has_leader_acks: bool,
    purpose: PhantomData<P>,
}

/// This broker's replica of a partition that the caller may use.
pub struct AuthorizedPartition<'a, P> {
    pub(super) caller: &'a Caller,
    pub(super) handle: PartitionHandle,
    purpose: PhantomData<P>,
}

pub type WritablePartition<'a> = AuthorizedPartition<'a, ToProduce>;
pub type ReadablePartition<'a> = AuthorizedPartition<'a, ToConsume>;

impl<'a, P: AuthorizedOperation> AuthorizedTopic<'a, P> {
    /// Checks the permission before the name, so that unauthorized callers cannot learn which topics exist.
    pub fn authorize(caller: &'a Caller, topic: TopicRef<'_>) -> Result<Self, TopicDenial> {
        let image = caller.image();
        let (name, found) = match topic {
            TopicRef::Name(name) => (name, image.topic_named(name)),
            TopicRef::PublicId(id) => {
                let found = image.topic(image.translate_id(id)).ok_or(TopicDenial::UnknownId)?;
                (&*found.name, Some(found))
            }
            TopicRef::Id(id) => {
                let found = image.topic(id).ok_or(TopicDenial::UnknownId)?;
                (&*found.name, Some(found))
            }
        };
        let decide = || access::is_allowed(&image, caller.requester(), P::OPERATION, Resource::Topic(name));
        let is_allowed = match found {
            Some(topic) => caller.grants.check(&image, Grant::OnTopic(P::OPERATION, topic.id), decide),
            _ => decide(),
        };
        if !is_allowed {
            record_refusal(caller, P::OPERATION, Resource::Topic(name));
            return Err(TopicDenial::NotAuthorized);
        }
        let found = found.ok_or(TopicDenial::UnknownName)?;
        if P::OPERATION == Operation::Write && is_internal_topic(name) {
            record_refusal(caller, P::OPERATION, Resource::Topic(name));
            return Err(TopicDenial::Internal);
        }
        Ok(AuthorizedTopic {
            caller,
            id: found.id,
            was_undeleted: found.undeletion.is_some(),
            has_leader_acks: is_on(&found.notes.inert, LEADER_ACKS),
            is_offsets_topic: name == OFFSETS_TOPIC,
            purpose: PhantomData,
        })
    }

    pub fn id(self) -> TopicId {
        self.id
    }

    pub fn led_partition(self, partition: PartitionIndex) -> Result<AuthorizedPartition<'a, P>> {
        let handle =
            self.caller.context.partitions.leader_replica(TopicPartition { topic: self.id, partition })?;
        // The shard applies an image some time after it is published. Until then it would reject the sequence numbers
        // of returning producers.
        if self.was_undeleted
            && let Some(known) = self.caller.image().partition(handle.id())
            && known.leader_epoch > handle.leader_epoch()
        {
            return Err(not_leader_error(known.leader));
        }
        Ok(AuthorizedPartition::new(self.caller, handle))
    }
}

impl<'a> AuthorizedTopic<'a, ToConsume> {
    /// Returns a partition that this broker leads or follows.
    pub fn local_replica(self, partition: PartitionIndex) -> Result<ReadablePartition<'a>> {
        let id = TopicPartition { topic: self.id, partition };
        Ok(AuthorizedPartition::new(self.caller, self.caller.context.partitions.find_replica(id)?))
    }
}

impl<'a, P> AuthorizedPartition<'a, P> {
    /// The caller's permission must have been checked.
    pub(super) fn new(caller: &'a Caller, handle: PartitionHandle) -> Self {
        AuthorizedPartition { caller, handle, purpose: PhantomData }
    }

    pub fn id(&self) -> TopicPartition {
        self.handle.id()
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.handle.config()
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.handle.leader_epoch()
    }

    pub fn log_start(&self) -> Offset {
        self.handle.log_start()
    }

    /// Returns the offset below which compaction may have removed tombstones.
    pub fn tombstones_to(&self) -> Offset {
        self.handle.reader().compaction_bounds().removed_to
    }

    pub(crate) fn bounds(&self) -> LogBounds {
        let reader = self.handle.reader();
        LogBounds {
            start: self.log_start(),
            end: reader.high_watermark(),
            tombstones_to: self.tombstones_to(),
            has_transactions: reader.has_transactions(),
            first_record_age: None,
        }
    }

    /// Returns the first offset that can be read without the archive.
    pub fn local_log_start(&self) -> Offset {
        self.handle.reader().log_start().max(self.log_start())
    }

    pub fn last_archived_offset(&self) -> Option<Offset> {
        self.handle.archive_head().filter(|head| head.start < head.end).map(|head| Offset(head.end.0 - 1))
    }
}
