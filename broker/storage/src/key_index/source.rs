//! Binds a run to the segments that it was read from, where their chain is not enough.
//!
//! Compaction and salvage remove records and keep the chain. Another copy of the log, such as a restored backup, can therefore have a
//! run's last frame, and also records that the run lacks.

use std::hash::Hasher;
use std::ops::Range;

use quire_protocol::ids::Offset;
use siphasher::sip::SipHasher13;

use crate::reader::LogReader;

/// Identifies the segments from a run's start to the last place where records were missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SourceSegments {
    /// From this offset on, the run was read from complete, consecutive frames.
    pub(crate) end: Offset,
    /// A hash of the segments' names and lengths.
    pub(crate) hash: u64,
}

impl SourceSegments {
    /// No record was missing, so the run is complete for every log with its chain.
    pub(crate) const NONE: SourceSegments = SourceSegments { end: Offset::ZERO, hash: 0 };

    /// Identifies the segments that hold `offsets` now. Call it after the reads: a later compaction only removes records.
    pub(super) fn of(log: &LogReader, offsets: Range<Offset>) -> SourceSegments {
        if offsets.is_empty() {
            return SourceSegments::NONE;
        }
        let (segments, mut hasher) = (log.shared().segments(), SipHasher13::new());
        for segment in segments.iter().filter(|it| it.base_offset() < offsets.end && it.end() > offsets.start)
        {
            for number in [segment.base_offset().0, segment.name().serial.into(), segment.position()] {
                hasher.write(&number.to_le_bytes());
            }
        }
        SourceSegments { end: offsets.end, hash: hasher.finish() }
    }
}
