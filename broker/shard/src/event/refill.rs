//! A shard's request for archived frames, and its response.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::{OpenTransaction, TransactionOutcome};
use quire_protocol::{Offset, TopicPartition};

use crate::request::Permit;

/// A request for the next part of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefillRequest {
    pub partition: TopicPartition,
    /// The head whose objects are read.
    pub head: Arc<ArchiveHead>,
    /// The first offset that is wanted; the head's end if no frames are.
    pub from: Offset,
    /// The transactions whose outcomes are wanted.
    pub open: Vec<OpenTransaction>,
}

/// The response to a [`RefillRequest`].
#[derive(Debug, Default)]
pub struct RefillData {
    /// Single frames, in order, from the one that holds the first offset.
    pub frames: VecDeque<Bytes>,
    /// The outcomes of the transactions.
    pub outcomes: Vec<(ProducerIdentity, TransactionOutcome)>,
    /// The memory of the frames, released when they are on disk.
    pub permit: Permit,
}
