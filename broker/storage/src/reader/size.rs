//! Measures the part of a log from an offset on.

use quire_protocol::ids::Offset;

use super::{LogReader, Residency, Result, SegmentView};
use crate::segment::Segment;

impl LogReader {
    /// Returns at least the bytes of the frames from `from` on, without reading the disk. The excess is up to one index interval, or one
    /// segment if its index is not loaded.
    pub fn estimate_bytes_from(&self, from: Offset) -> u64 {
        let segments = self.shared.segments();
        let skipped = |segment: &Segment| match segment.base_offset() < from {
            true => segment.find_offset(from).unwrap_or(0),
            false => 0,
        };
        let later = segments.iter().rev().take_while(|segment| segment.end() > from);
        later.map(|segment| segment.position().saturating_sub(skipped(segment))).sum()
    }

    /// Returns the bytes of the frames from the one that holds `from` on. Blocking.
    ///
    /// # Errors
    /// If that frame is damaged or unreadable.
    pub fn bytes_from(&self, from: Offset) -> Result<u64> {
        let mut bytes = 0;
        for segment in self.shared.segments().iter().rev().take_while(|segment| segment.end() > from) {
            bytes += segment.position();
            if segment.base_offset() < from {
                let view = SegmentView::new(&self.shared, segment, Residency::Any)?;
                bytes -= view.find_frame_checked(segment.find_offset(from).unwrap_or(0), from)?;
            }
        }
        Ok(bytes)
    }

    /// Counts the compactions, merges and repairs that have replaced segments.
    pub fn rewrite_count(&self) -> u64 {
        self.shared.swap_count()
    }
}
