//! Why a partition cannot be consumed.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, Timestamp};

use crate::error::Error;
use crate::lookup::offsets::OffsetError;
use crate::metadata::TopicMetadata;
use crate::time::moment;

use super::RecordPosition;

/// Why a partition cannot be consumed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The log does not contain this offset: it was removed, or does not exist yet.
    #[error(
        "offset {offset} of partition {partition} of \"{topic}\" is out of range: \
         it holds {log_start} up to, but not including, {high_watermark}"
    )]
    OffsetOutOfRange {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionIndex,
        /// The requested offset.
        offset: Offset,
        /// The first offset in the log.
        log_start: Offset,
        /// The high watermark: the first uncommitted offset.
        high_watermark: Offset,
    },
    /// The read starts at a time, and retention or a trim has deleted records of that time or later.
    #[error(
        "records of partition {partition} of \"{topic}\" since {} were deleted: it begins at offset {log_start}",
        moment::show(*.from)
    )]
    TimeOutOfRange {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionIndex,
        /// The requested time.
        from: Timestamp,
        /// The first offset in the log.
        log_start: Offset,
        /// The first remaining record of that time or later, or else the end.
        next: Offset,
    },
    /// The log differs from what was read: it was truncated, or an unclean election took place.
    #[error(
        "partition {partition} of \"{topic}\" lost records that were already read: \
         it was read up to offset {offset}, and differs from offset {end} on"
    )]
    Truncated {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionIndex,
        /// The position up to which the partition was read.
        offset: Offset,
        /// From this offset on the log may differ. No record before it does.
        end: Offset,
        /// The leader epoch of the record before `end`, if it is known.
        leader_epoch: Option<LeaderEpoch>,
    },
    /// The topic has no such partition.
    #[error("\"{topic}\" has partitions 0 to {}, not {partition}", .partitions.saturating_sub(1))]
    UnknownPartition {
        /// The topic.
        topic: Arc<str>,
        /// The requested partition.
        partition: PartitionIndex,
        /// How many partitions the topic has.
        partitions: u32,
    },
    /// A frame is corrupt, or does not follow the previous record. None of its records were returned.
    #[error("partition {partition} of \"{topic}\" is damaged at offset {offset}: {why}")]
    CorruptFrame {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionIndex,
        /// The expected offset.
        offset: Offset,
        /// What is wrong.
        why: String,
    },
    /// A batch arrived intact, but its producer wrote malformed records. Only logs from before brokers checked records hold such
    /// batches. The partition is not ended: the next record comes from behind the batch.
    #[error(
        "partition {partition} of \"{topic}\" has an unreadable batch at offsets {base_offset} to {last_offset}: {why}"
    )]
    UnreadableBatch {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionIndex,
        /// The batch's first offset. Its records before the malformed one were returned.
        base_offset: Offset,
        /// The batch's last offset.
        last_offset: Offset,
        /// The reason why the batch cannot be read.
        why: String,
    },
    /// More partitions than one client can consume.
    #[error("one client consumes at most {limit} partitions, not {partitions}; use several clients")]
    TooManyPartitions {
        /// How many partitions were requested.
        partitions: usize,
        /// The limit.
        limit: usize,
    },
    /// The settings contradict each other, or exceed a limit.
    #[error("{0}")]
    InvalidSettings(String),
    /// A broker rejected, or could not be reached for the whole retry timeout.
    #[error(transparent)]
    Broker(#[from] Error),
    /// A topic of the group was deleted. The member continues with its other topics, and with this one if it is undeleted or
    /// created again.
    #[error(transparent)]
    TopicDeleted(Error),
    /// The group has processed and committed the member's [range](crate::ConsumerBuilder::group). This is no failure:
    /// [`GroupConsumer::try_next`](crate::GroupConsumer::try_next) and the `Stream` return `None` instead.
    #[error("the group has processed its range")]
    EndOfRange,
    /// The program has dropped a record from a group's `Stream`, but has kept its value, or a tombstone's key, for the whole poll
    /// interval. The partition is not committed beyond that record: see [Stream adapters](crate::GroupConsumer#stream-adapters).
    #[error(
        "commits have stopped, because the program has kept the value of the record at {record} for {kept_for:.0?}, as a cache does; \
         store a copy of the bytes instead"
    )]
    #[non_exhaustive]
    ValueKept {
        /// The record.
        record: RecordPosition,
        /// How long it has been the oldest record that the program still has.
        kept_for: Duration,
    },
}

impl ConsumeError {
    /// Returns the broker's error code, if a broker responded with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ConsumeError::OffsetOutOfRange { .. }
            | ConsumeError::TimeOutOfRange { .. }
            | ConsumeError::Truncated { .. } => Some(ErrorCode::OffsetOutOfRange),
            ConsumeError::UnknownPartition { .. } => Some(ErrorCode::UnknownPartition),
            ConsumeError::Broker(error) | ConsumeError::TopicDeleted(error) => error.code(),
            _ => None,
        }
    }

    /// Whether another attempt at the same position may succeed.
    pub fn is_retriable(&self) -> bool {
        matches!(self, ConsumeError::Broker(error) if error.is_retriable())
    }

    /// Whether reading cannot continue after this error, because it needs a change of settings, permissions or data.
    ///
    /// Other errors report records that retention has removed, a truncated log, an unreadable batch, or brokers that are unavailable.
    /// After those, a [`GroupConsumer`](crate::GroupConsumer) continues by itself, and a [`Consumer`](crate::Consumer) after
    /// [`Consumer::recover`](crate::Consumer::recover). A deleted topic is fatal only without a group.
    pub fn is_fatal(&self) -> bool {
        match self {
            ConsumeError::OffsetOutOfRange { .. }
            | ConsumeError::TimeOutOfRange { .. }
            | ConsumeError::Truncated { .. }
            | ConsumeError::UnreadableBatch { .. }
            | ConsumeError::TopicDeleted(_) => false,
            ConsumeError::UnknownPartition { .. }
            | ConsumeError::CorruptFrame { .. }
            | ConsumeError::TooManyPartitions { .. }
            | ConsumeError::InvalidSettings(_)
            | ConsumeError::EndOfRange
            | ConsumeError::ValueKept { .. } => true,
            ConsumeError::Broker(error) => !error.is_retriable(),
        }
    }

    /// Returns whether a reader that continues after this error never gets some records.
    pub(crate) fn skips_records(&self) -> bool {
        matches!(
            self,
            ConsumeError::OffsetOutOfRange { .. }
                | ConsumeError::TimeOutOfRange { .. }
                | ConsumeError::UnreadableBatch { .. }
        )
    }

    /// Returns the partition whose position this error moves.
    pub(crate) fn partition_to_reposition(&self) -> Option<(&str, PartitionIndex)> {
        match self {
            ConsumeError::OffsetOutOfRange { topic, partition, .. }
            | ConsumeError::UnreadableBatch { topic, partition, .. }
            | ConsumeError::Truncated { topic, partition, .. } => Some((topic, *partition)),
            _ => None,
        }
    }

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            ConsumeError::OffsetOutOfRange { offset, log_start, .. } if offset < log_start => {
                format!("Older records were deleted: start at offset {log_start}, or at the beginning.")
            }
            ConsumeError::OffsetOutOfRange { offset, high_watermark, .. } => match moment::meant_by(offset.0)
            {
                Some(time) => format!("If {offset} is a time, write it as one: {}.", moment::show(time)),
                None => {
                    format!("The next record will have offset {high_watermark}: start there, or at the end.")
                }
            },
            ConsumeError::TimeOutOfRange { .. } => "Start at a later time, or at the beginning.".into(),
            ConsumeError::Truncated { end, .. } => {
                format!("Consume again from offset {end} on: the records there are new.")
            }
            ConsumeError::UnknownPartition { .. } => ErrorCode::UnknownPartition.advice().into(),
            ConsumeError::CorruptFrame { .. } => crate::advice::of_code(ErrorCode::CorruptLog),
            ConsumeError::UnreadableBatch { last_offset, .. } => {
                format!(
                    "Its producer wrote malformed records. Keep reading: the partition continues at offset {}.",
                    last_offset.0 + 1
                )
            }
            ConsumeError::TooManyPartitions { .. } => {
                "Choose some of the partitions, and consume the others with other clients.".into()
            }
            ConsumeError::EndOfRange => "Read with try_next, which returns None at the end.".into(),
            ConsumeError::ValueKept { .. } => {
                "Store Bytes::copy_from_slice(&value). If a handler needs this long, let it keep the whole record.".into()
            }
            ConsumeError::InvalidSettings(_) => "Correct the consumer's settings.".into(),
            ConsumeError::Broker(error) | ConsumeError::TopicDeleted(error) => error.advice(),
        }
    }
}

impl ConsumeError {
    pub(super) fn of_position(refused: OffsetError, topic: &TopicMetadata) -> ConsumeError {
        let name = Arc::clone(&topic.name);
        match refused {
            OffsetError::UnknownPartition(partition) => {
                ConsumeError::UnknownPartition { topic: name, partition, partitions: topic.partitions() }
            }
            OffsetError::OutOfRange { partition, offset, log_start, high_watermark } => {
                ConsumeError::OffsetOutOfRange { topic: name, partition, offset, log_start, high_watermark }
            }
            OffsetError::Other(error) => ConsumeError::Broker(error),
        }
    }
}

impl From<ConsumeError> for Error {
    /// For callers with a single error type. Broker and connection errors are passed through.
    fn from(error: ConsumeError) -> Error {
        match error {
            ConsumeError::Broker(error) | ConsumeError::TopicDeleted(error) => error,
            other => match other.code() {
                Some(code) => Error::broker(code, other.to_string()),
                None => Error::InvalidRequest(other.to_string()),
            },
        }
    }
}
