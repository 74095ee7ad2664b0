//! Conditions under which a batch is appended, and the conflict that reports a failed one.

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;

use crate::Offset;

/// The header that carries a record's id. The key index holds it beside the key.
pub const ID_HEADER: &str = "quire.id";

/// The state that a partition must have for a batch to be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendCondition {
    /// The log ends at this offset, which the batch's first record gets.
    EndOffset(Offset),
    /// The last record of a key has this offset. The topic needs a key index.
    KeyOffset {
        /// The key.
        key: Bytes,
        /// The offset of the key's last record; `None` if the key must have no record.
        offset: Option<Offset>,
    },
    /// No record has the id of any record of the batch. Each of those has an [`ID_HEADER`] of its own. The topic needs a key index.
    ///
    /// If the condition does not hold, each record of the batch gets a [`Conflict`], with the offset of the first record that has its id.
    NewIds,
}

/// One attempt to append a batch under a condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionalAttempt {
    /// The condition.
    pub condition: AppendCondition,
    /// The high watermark when the batch was first sent; `None` unless an earlier attempt may have been appended.
    /// Such an attempt lies at or after this offset.
    pub first_attempt_at: Option<Offset>,
    /// The encoded [`Placement`](crate::key_layout::Placement) by which the client placed the key; `None` for a named partition.
    pub partition_count: Option<NonZeroU32>,
}

/// A condition does not hold, so the batch was not appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict {
    /// The log end, or the offset of the key's last record; `None` if the key has no record. The log is committed
    /// up to there.
    pub current: Option<Offset>,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.current {
            Some(current) => write!(f, "the condition does not hold: the current offset is {current}"),
            None => f.write_str("the condition does not hold: the key has no record"),
        }
    }
}
