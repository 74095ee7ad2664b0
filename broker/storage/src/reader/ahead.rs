//! Read-ahead for sequential readers.

use quire_protocol::ids::Offset;
use quire_protocol::limits;

use super::source::SegmentView;
use super::{LogReader, Residency, Result};

/// How far read-ahead was requested for one reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadAhead {
    /// Read-ahead was requested up to this offset.
    until: Offset,
    /// The next request is due at this offset, about halfway through.
    again_from: Offset,
}

impl ReadAhead {
    /// Creates the initial state, in which read-ahead is due at `next`.
    pub fn due_at(next: Offset) -> ReadAhead {
        ReadAhead { until: next, again_from: next }
    }

    /// Whether read-ahead is due for a reader at `next`.
    pub fn is_due(&self, next: Offset) -> bool {
        next >= self.again_from
    }
}

impl LogReader {
    /// Requests read-ahead of [`limits::READ_AHEAD_BYTES`] from `next` on, across segments, except for the
    /// range already `requested`. Blocks to open files, but does not wait for the data. Returns `None` if the
    /// next data is recent or unwritten, so that read-ahead can stop.
    ///
    /// # Errors
    /// If `next` is outside the log, or a segment cannot be opened. A read reports the same error.
    pub fn read_ahead(&self, next: Offset, requested: ReadAhead) -> Result<Option<ReadAhead>> {
        let half = limits::READ_AHEAD_BYTES / 2;
        let Some(again_from) = self.request_ahead(next, half, requested.until)? else {
            return Ok(None);
        };
        let until = self.request_ahead(again_from, half, requested.until)?.unwrap_or(again_from);
        Ok(Some(ReadAhead { until, again_from }))
    }

    /// Requests about `bytes` from `from` on, skipping offsets below `requested`. Returns where it got, or
    /// `None` if the data at `from` is recent or unwritten.
    fn request_ahead(&self, mut from: Offset, bytes: u64, requested: Offset) -> Result<Option<Offset>> {
        let mut reached = None;
        let mut left = bytes;
        // At most two segments: more files would be opened and closed again before they are read.
        for _ in 0..2 {
            let Some(segment) = self.find_segment(from, self.end_offset())?.filter(|_| left > 0) else {
                break;
            };
            let source = SegmentView::new(&self.shared, &segment, Residency::Any)?;
            let start = segment.find_offset(from).unwrap_or(0);
            if start >= source.recent_from {
                return Ok(reached);
            }
            let stop = (start + left).min(source.end);
            let first_new = segment.find_offset(requested.max(from)).unwrap_or(start);
            source.will_need(first_new.min(stop)..stop)?;
            left -= stop - start;
            from = if stop == source.end { segment.end() } else { segment.offset_near(stop).unwrap_or(from) };
            reached = Some(from);
        }
        Ok(reached)
    }
}
