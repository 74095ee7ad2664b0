//! Lower bounds on the timestamps in an object, with which a lookup finds the end of a time range without downloading later records.
//!
//! Manifests and footers have only the highest timestamps, and 0.2.0 rejects any further field in them. So an object's name carries the
//! bounds, in a form that 0.2.0 parses too. See `FORMAT.md`.
//!
//! The tests are those of the lookup, in `broker/services/src/archive/reader/tests.rs`.

use std::ops::Range;

use quire_protocol::{Offset, TimeRange, Timestamp};

use crate::names::{ObjectKind, ObjectName};
use crate::{Footer, ObjectEntry};

/// The class of a lateness without a bound.
const UNBOUNDED: u8 = 15;

/// Bounds the timestamps of an object's records from below, in 36 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeBounds {
    /// No record is earlier than this many seconds since 1970.
    pub(crate) lowest_s: u32,
    /// A record is less than 4 to this power (ms) earlier than any record in the blocks before its own.
    pub(crate) lateness_class: u8,
}

impl TimeBounds {
    /// Returns `None` if a record is earlier than 1970, or has no timestamp.
    pub(crate) fn new(lowest: Timestamp, lateness_ms: i64) -> Option<TimeBounds> {
        let lowest_s = u32::try_from(u64::try_from(lowest.0).ok()? / 1000).unwrap_or(u32::MAX);
        let lateness_class = (0..UNBOUNDED).find(|class| lateness_ms < 4_i64.pow((*class).into()));
        Some(TimeBounds { lowest_s, lateness_class: lateness_class.unwrap_or(UNBOUNDED) })
    }

    fn lowest(self) -> Timestamp {
        Timestamp(i64::from(self.lowest_s) * 1000)
    }

    /// Returns a lower bound for a block, from the highest timestamp in the blocks before it.
    fn lowest_after(self, highest: Timestamp) -> Timestamp {
        if self.lateness_class == UNBOUNDED {
            return self.lowest();
        }
        self.lowest().max(Timestamp(highest.0.saturating_sub(4_i64.pow(self.lateness_class.into()) - 1)))
    }
}

impl ObjectEntry {
    /// Returns `None` for an object that 0.2.0 or an earlier release wrote.
    pub fn time_bounds(&self) -> Option<TimeBounds> {
        match ObjectName::parse(&self.name)?.kind {
            ObjectKind::Frames(_, bounds) => bounds,
            ObjectKind::Manifest | ObjectKind::Page => None,
        }
    }

    /// Whether the object may have a record among `offsets` whose timestamp is in `times`.
    pub fn may_have(&self, times: TimeRange, offsets: &Range<Offset>) -> bool {
        overlaps(&self.offsets, offsets)
            && Some(self.max_timestamp) >= times.from
            && self.time_bounds().is_none_or(|bounds| !times.ends_before(bounds.lowest()))
    }
}

impl Footer {
    /// Returns the end of the last block that may have a record among `offsets` whose timestamp is in `times`.
    pub fn end_of_times(
        &self,
        bounds: TimeBounds,
        times: TimeRange,
        offsets: &Range<Offset>,
    ) -> Option<Offset> {
        let mut highest = Timestamp::NONE;
        let mut end = None;
        for block in &self.blocks {
            if overlaps(&block.offsets, offsets)
                && Some(block.max_timestamp) >= times.from
                && !times.ends_before(bounds.lowest_after(highest))
            {
                end = Some(block.offsets.end);
            }
            highest = highest.max(block.max_timestamp);
        }
        end
    }
}

fn overlaps(one: &Range<Offset>, other: &Range<Offset>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}
