//! The inputs and outputs of a partition's copy.

use bytes::BytesMut;
use quire_protocol::batch::BatchHeader;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp};

use super::SourceBatches;
use crate::Time;
use crate::controller::image::mirrors::{MirrorEvent, PartitionMirror, TopicMirror};

/// The clocks, the metadata and the local log at the moment of a call.
#[derive(Debug, Clone, Copy)]
pub struct CopyContext<'a> {
    /// Monotonic time.
    pub now: Time,
    /// The wall clock.
    pub wall: Timestamp,
    /// Whether the cluster has confirmed the wall clock.
    pub is_wall_trusted: bool,
    /// The topic's name.
    pub topic: &'a str,
    pub partition: PartitionIndex,
    /// The topic's settings, which stand for those of the source.
    pub config: &'a TopicConfig,
    /// The topic's mirror.
    pub mirror: &'a TopicMirror,
    /// The partition's part of it.
    pub stored: &'a PartitionMirror,
    /// The local log start offset.
    pub log_start: Offset,
    /// The local high watermark.
    pub high_watermark: Offset,
    /// The first offset of the oldest transaction that is open at the high watermark, or else the high watermark.
    pub last_stable: Offset,
    /// The local last stable offset, which a restore point can hold before `last_stable`.
    pub stable_limit: Offset,
}

/// A leader's next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyStep {
    /// Read the log end and the header of the batch before it.
    ReadLogEnd,
    /// Find the first frame of a transaction from this offset on.
    FindTransaction(Offset),
    /// Send a request to the source's leader.
    Ask(SourceQuery),
    /// Append to the log.
    Write(CopyWrite),
    /// Have the controller store an event.
    Report(MirrorEvent),
}

/// A request to the source's leader, which carries its leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceQuery {
    /// ListOffsets, for the log start offset and the high watermark.
    Bounds,
    /// OffsetForLeaderEpoch, for one of the source's epochs.
    EpochEnd(LeaderEpoch),
    /// An uncommitted Fetch from this offset.
    Fetch(Offset),
}

/// The response to a [`SourceQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceAnswer {
    /// The response to [`SourceQuery::Bounds`].
    Bounds(SourceBounds),
    /// The end of the epoch, if the source knows it.
    EpochEnd(Option<Offset>),
    /// A successful fetch.
    Fetched {
        /// `None` if a fetch session omitted the partition as unchanged.
        bounds: Option<SourceBounds>,
        /// The partition's records.
        batches: SourceBatches,
        /// Whether a quota, a short wait, or the records of other partitions, can explain a lack of records.
        is_limited: bool,
    },
    /// The fetch offset is outside the source's log.
    OutOfRange,
    /// Any other error, as a sentence.
    Failed(String),
}

/// The readable range of the source's partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SourceBounds {
    /// The log start offset.
    pub start: Offset,
    /// The high watermark.
    pub end: Offset,
}

/// How the source keeps a partition, according to its topic's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceLog {
    /// Whether the source compacts it.
    pub is_compacted: bool,
    /// Whether all of it is known to be on the leader's disk. Tiered storage sends empty responses when it is slow.
    pub is_local: bool,
}

/// An append that holds only at one log end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyWrite {
    /// The log end that the decision was based on.
    pub expected_end: Offset,
    /// The frames to append.
    pub content: WriteContent,
}

/// The frames of a [`CopyWrite`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteContent {
    /// Batches of the source.
    Batches(Vec<(BatchHeader, BytesMut)>),
    /// A bridge over records that the source has deleted.
    SkipTo(Offset),
    /// A bridge to the source's end.
    Bridge(Offset),
    /// An abort marker for each open transaction.
    AbortOpenTransactions,
}
