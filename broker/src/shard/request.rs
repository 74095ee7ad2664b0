//! What the holder of a partition's handle can ask of its shard.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::BytesMut;
use quire_engine::producer::Unknown;
use quire_protocol::batch::BatchHeader;
use quire_protocol::stream::Acks;
use quire_protocol::{LeaderEpoch, Offset, TopicPartition};
use tokio::sync::OwnedSemaphorePermit;

use super::reply::Reply;
use crate::budget::Reservation;

/// A request in a shard's bounded queue. The shard applies it as the event of the same name.
#[derive(Debug)]
pub enum Request {
    Produce(TopicPartition, ProduceRequest),
    Trim { partition: TopicPartition, to: Offset },
    Damaged { partition: TopicPartition, what: String },
}

/// One batch to be appended.
#[derive(Debug)]
pub struct ProduceRequest {
    /// The batch's header, parsed from it and checked.
    pub header: BatchHeader,
    /// The whole batch.
    pub batch: BytesMut,
    /// The leadership that its stream was opened in.
    pub leader_epoch: LeaderEpoch,
    /// When it is answered. All requests of one stream have the same.
    pub acks: Acks,
    /// How the batch is treated if the partition has no state for its producer.
    pub unknown_producer: Unknown,
    /// The batch's share of the broker's produce memory, returned when it is on this broker's disk or refused.
    pub permit: Permit,
    /// Where it is answered. `acks = none` is answered only by a failure.
    pub reply: Reply,
}

/// Memory that is returned when the last clone is dropped: the batches of one Kafka request share a buffer.
#[derive(Debug, Clone, Default)]
pub struct Permit {
    _memory: Option<Arc<dyn Debug + Send + Sync>>,
}

impl From<Reservation> for Permit {
    fn from(memory: Reservation) -> Permit {
        Permit { _memory: Some(Arc::new(memory)) }
    }
}

impl From<OwnedSemaphorePermit> for Permit {
    fn from(memory: OwnedSemaphorePermit) -> Permit {
        Permit { _memory: Some(Arc::new(memory)) }
    }
}
