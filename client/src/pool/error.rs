//! Why a worker pool did not start, or ended.

use std::sync::Arc;

use quire_protocol::{Offset, PartitionIndex};

use crate::consumer::ConsumeError;
use crate::error::Error;
use crate::producer::SendError;

/// Why a worker pool did not start, or ended. A pool that was running has left its group, and none of its handlers runs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PoolError {
    /// The settings are invalid, a topic does not exist, or reading failed with a [fatal](ConsumeError::is_fatal) error.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The program has chosen a dead-letter topic that can take no letters, or to which its user may not produce.
    #[error("the dead-letter topic \"{topic}\" cannot be used: {cause}")]
    #[non_exhaustive]
    DeadLetterTopic {
        /// The dead-letter topic.
        topic: String,
        /// The reason.
        cause: Error,
    },
    /// The user lacks a permission for a dead letter. Its record is not committed, so the group receives it again.
    #[error(
        "offset {offset} of partition {partition} of \"{topic}\" cannot be written to \"{dead_letter_topic}\", and is not skipped: {cause}"
    )]
    #[non_exhaustive]
    DeadLetterRejected {
        /// The topic of the failed record.
        topic: Arc<str>,
        /// Its partition.
        partition: PartitionIndex,
        /// Its offset.
        offset: Offset,
        /// The dead-letter topic.
        dead_letter_topic: Arc<str>,
        /// The reason.
        cause: Box<SendError>,
    },
    /// The last offsets were not committed, or the coordinator did not confirm the leaving. Records may be processed again.
    #[error("the worker pool did not leave its group cleanly: {0}")]
    Leave(Error),
    /// The pool has run until it was stopped, but it has skipped deleted or unreadable records. This is the first such error.
    #[error("the worker pool has skipped records: {0}")]
    Skipped(ConsumeError),
}

impl PoolError {
    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            PoolError::Consume(error) | PoolError::Skipped(error) => error.advice(),
            PoolError::DeadLetterTopic { cause, .. } | PoolError::Leave(cause) => cause.advice(),
            PoolError::DeadLetterRejected { cause, .. } => cause.advice(),
        }
    }
}
