//! Requests from a partition's handle to its shard.

pub(crate) mod reply;

use std::fmt::Debug;
use std::sync::Arc;

use bytes::BytesMut;
use quire_base::budget::Reservation;
use quire_engine::producer::{ProducerDescription, ProducerOwner, UnknownProducerPolicy};
use quire_protocol::batch::{BatchHeader, Marker};
use quire_protocol::condition::ConditionalAttempt;
use quire_protocol::stream::Acks;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{LeaderEpoch, Offset, ProducerId, Timestamp, TopicPartition};
use quire_storage::{NewBatch, ReadError};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::error::RequestError;
use crate::request::reply::Reply;

/// A request in a shard's bounded queue. The shard applies it as the event of the same name.
#[derive(Debug)]
pub enum Request {
    Produce(TopicPartition, ProduceRequest),
    Copy(TopicPartition, CopyRequest, CopyReply),
    Trim {
        partition: TopicPartition,
        to: Offset,
    },
    DescribeProducers {
        partition: TopicPartition,
        only: Option<ProducerId>,
        reply: oneshot::Sender<Vec<ProducerDescription>>,
    },
    ReadFailed {
        partition: TopicPartition,
        error: ReadError,
    },
    Damaged {
        partition: TopicPartition,
        what: String,
    },
}

/// A request to append one batch.
#[derive(Debug)]
pub struct ProduceRequest {
    /// The batch's parsed and validated header.
    pub header: BatchHeader,
    /// The whole batch.
    pub batch: BytesMut,
    /// The leader epoch in which the batch's stream was opened.
    pub leader_epoch: LeaderEpoch,
    /// When it is acknowledged. The same for all requests of one stream.
    pub acks: Acks,
    /// How the batch is treated if the partition has no state for its producer.
    pub unknown_producer: UnknownProducerPolicy,
    /// The condition under which it is appended. Such a batch has a producer id and is alone on its stream.
    pub condition: Option<Box<ConditionalAttempt>>,
    /// The open transaction that the coordinator has confirmed for this partition. The first batch of a transaction needs it.
    pub enlisted: Option<TransactionNumber>,
    /// The batch's share of produce memory, released when it is on this broker's disk or rejected.
    pub permit: Permit,
    /// Where the reply goes. With `acks = none` only errors are sent.
    pub reply: Reply,
}

impl ProduceRequest {
    /// Returns the request that appends a marker. The acknowledgement of a repeated marker has no meaningful fields.
    pub fn of_marker(
        marker: Marker,
        now: Timestamp,
        leader_epoch: LeaderEpoch,
        reply: Reply,
    ) -> ProduceRequest {
        let batch = marker.encode(now);
        ProduceRequest {
            header: BatchHeader::parse(&batch).expect("the marker was just encoded"),
            batch,
            leader_epoch,
            acks: Acks::All,
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: None,
            enlisted: None,
            // Markers must not wait for produce memory. Each open transaction has few in flight.
            permit: Permit::default(),
            reply,
        }
    }
}

/// A mirror's request to extend a log. A partition takes one at a time.
#[derive(Debug)]
pub struct CopyRequest {
    /// The local leader epoch in which the request was planned.
    pub leader_epoch: LeaderEpoch,
    /// The log end for which the request was planned.
    pub expected_end: Offset,
    /// The change to the log.
    pub content: CopyContent,
    /// The memory of the batches, released when they are on this broker's disk or rejected.
    pub permit: Permit,
}

/// The change that a mirror makes to a log.
#[derive(Debug)]
pub enum CopyContent {
    /// Appends checked batches at their own offsets, which ascend and may have gaps. The mirror must be copying.
    Batches(Vec<NewBatch>),
    /// Moves the log end without records. The mirror must be promoting.
    Bridge {
        /// The new log end.
        to: Offset,
    },
    /// Passes records that the source has deleted, and aborts the open transactions, whose markers may be among them. The mirror
    /// must be copying.
    SkipTo {
        /// The new log end.
        to: Offset,
    },
    /// Appends an abort marker for each open transaction. The mirror must be promoting.
    AbortOpenTransactions,
}

/// Receives the log end once a [`CopyRequest`] is appended.
pub type CopyReply = oneshot::Sender<Result<Offset, RequestError>>;

/// Memory that is released with the last clone, because the batches of one Kafka request share a buffer.
#[derive(Debug, Clone, Default)]
pub struct Permit {
    _memory: Option<Arc<dyn Debug + Send + Sync>>,
    /// The user that the state of the batch's producer counts for.
    pub(crate) owner: ProducerOwner,
}

impl Permit {
    /// Counts the state of the batch's producer for this user.
    pub fn owned_by(self, owner: ProducerOwner) -> Permit {
        Permit { owner, ..self }
    }

    /// Keeps `token` for as long as the memory, so that its owner can wait for the batch's write.
    pub fn holding(self, token: Arc<()>) -> Permit {
        Permit { _memory: Some(Arc::new((self._memory, token))), ..self }
    }
}

impl From<Reservation> for Permit {
    fn from(memory: Reservation) -> Permit {
        Permit { _memory: Some(Arc::new(memory)), owner: ProducerOwner::default() }
    }
}

impl From<OwnedSemaphorePermit> for Permit {
    fn from(memory: OwnedSemaphorePermit) -> Permit {
        Permit { _memory: Some(Arc::new(memory)), owner: ProducerOwner::default() }
    }
}
