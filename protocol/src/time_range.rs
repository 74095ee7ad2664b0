//! A range of record timestamps.

use crate::ids::Timestamp;

/// The timestamps with `from <= timestamp < until`. Producers choose timestamps, so the records of a range can be anywhere in a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The first timestamp in the range; `None` has no lower limit.
    pub from: Option<Timestamp>,
    /// The first timestamp after the range; `None` has no upper limit.
    pub until: Option<Timestamp>,
}

impl TimeRange {
    /// Returns whether the range has this timestamp.
    #[inline(always)]
    pub fn contains(&self, timestamp: Timestamp) -> bool {
        self.from.is_none_or(|from| from <= timestamp) && !self.ends_before(timestamp)
    }

    /// Returns whether this timestamp, and so every later one, lies after the range.
    #[inline(always)]
    pub fn ends_before(&self, timestamp: Timestamp) -> bool {
        self.until.is_some_and(|until| until <= timestamp)
    }
}
