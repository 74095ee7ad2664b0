//! Finds where the records of a time range end, and whether some of them were deleted.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::TimeRange;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::frame;
use quire_protocol::ids::{Offset, Timestamp};

use super::{LogReader, Residency, Result, SegmentView};
use crate::error::ReadError;
use crate::frames::{FrameCursor, WalkError};
use crate::segment::Segment;
use crate::shared::highest_plausible_timestamp;
use crate::timestamps::{self, Spans};

const READ_CHUNK_BYTES: u64 = 256 * 1024;
/// A lookup starts no further read after so many bytes, because other lookups wait for it.
const LOOKUP_BYTES_MAX: u64 = 64 << 20;

/// The result of a search for the last record of a time range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimesEnd {
    /// The offset after that record.
    At(Offset),
    /// No such record has this offset or a later one. The search was long, and another one must cover the earlier offsets.
    Before(Offset),
    /// The log has no such record.
    Absent,
}

impl LogReader {
    /// Searches for the last record among `offsets` whose timestamp is in `times`. Aborted records count. Blocks on the disk, and reads
    /// the records whose lowest timestamp is not known yet.
    ///
    /// # Errors
    /// If data that may hold such a record is damaged or unreadable.
    pub fn end_of_times(&self, times: TimeRange, offsets: Range<Offset>) -> Result<TimesEnd> {
        let segments = self.shared.segments();
        let mut budget = LOOKUP_BYTES_MAX;
        for segment in segments.iter().rev().take_while(|segment| segment.end() > offsets.start) {
            if segment.base_offset() >= offsets.end || Some(segment.timestamp_bound()) < times.from {
                continue;
            }
            let found = self.end_of_times_in(segment, times, offsets.clone(), &mut budget);
            if self.was_replaced(segment, &found) {
                return self.end_of_times(times, offsets);
            }
            match found {
                // Retention has deleted this segment meanwhile, and so all earlier ones.
                Err(ReadError::OutOfRange { .. }) => break,
                Ok(TimesEnd::Absent) => {}
                found => return found,
            }
        }
        Ok(TimesEnd::Absent)
    }

    /// Returns a lower bound on the timestamps of the records among `offsets`, if one is known. It does not block.
    pub fn lowest_timestamp(&self, offsets: Range<Offset>) -> Option<Timestamp> {
        let segments = self.shared.segments();
        if offsets.start < segments.first()?.base_offset() {
            return None;
        }
        let later = &segments[segments.partition_point(|segment| segment.end() <= offsets.start)..];
        let overlapping = later.iter().take_while(|segment| segment.base_offset() < offsets.end);
        let lowest = overlapping.map(|segment| segment.spans().lowest(&offsets)).min()?;
        (lowest != timestamps::UNKNOWN).then_some(lowest)
    }

    /// Returns whether a record before the log start had this timestamp or a later one. `None` if that is unknown, because a
    /// mirror's source or an earlier release has deleted the records. Blocks on the disk.
    ///
    /// # Errors
    /// If the first segment is damaged or unreadable.
    pub fn has_deleted_since(&self, time: Timestamp) -> Result<Option<bool>> {
        let segments = self.shared.segments();
        let log_start = self.log_start();
        let in_segments = self.shared.deleted_times().map(|deleted| deleted.highest >= time);
        let Some(first) = segments.first().filter(|first| first.base_offset() < log_start) else {
            return Ok(if log_start == Offset::ZERO { Some(false) } else { in_segments });
        };

        // A trim leaves its newest records in the first segment.
        let view = SegmentView::new(&self.shared, first, Residency::Any)?;
        let found = view.first_at_time(time, first.base_offset(), Offset::MAX)?;
        Ok(Some(in_segments == Some(true) || found.is_some_and(|(offset, _)| offset < log_start)))
    }

    /// Returns the log start, and the highest timestamp for which [`LogReader::has_deleted_since`] is true. `None` if that is unknown.
    /// Blocks on the disk.
    ///
    /// # Errors
    /// If the first segment is damaged or unreadable.
    pub fn deleted_times(&self) -> Result<Option<DeletedTimes>> {
        let end = self.log_start();
        // In this order, the bound covers every segment that retention drops in between.
        let segments = self.shared.segments();
        let in_segments = self.shared.deleted_times();
        let Some(first) = segments.first().filter(|first| first.base_offset() < end) else {
            return Ok(in_segments);
        };

        // A binary search, in which each step uses the time index. Reading all trimmed records could take a whole segment.
        let mut low = in_segments.map_or(Timestamp::NONE, |deleted| deleted.highest).0;
        let mut high = highest_plausible_timestamp(first).0;
        while low < high {
            let middle = low.midpoint(high).max(low + 1);
            if self.has_deleted_since(Timestamp(middle))? == Some(true) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        Ok(Some(DeletedTimes { end, highest: Timestamp(low) }))
    }

    fn end_of_times_in(
        &self,
        segment: &Arc<Segment>,
        times: TimeRange,
        mut offsets: Range<Offset>,
        budget: &mut u64,
    ) -> Result<TimesEnd> {
        let until = times.until.unwrap_or(Timestamp(i64::MAX));
        loop {
            let Some(span) = segment.spans().last_with_earlier(until, offsets.clone()) else {
                return Ok(TimesEnd::Absent);
            };
            let read = SegmentView::new(&self.shared, segment, Residency::Any)?.read_span(&span, times)?;
            segment.spans().overlay(&read.spans);
            if let Some(end) = read.end {
                return Ok(TimesEnd::At(end));
            }

            offsets.end = span.start;
            *budget = budget.saturating_sub(read.bytes);
            if *budget == 0 {
                return Ok(TimesEnd::Before(span.start));
            }
        }
    }
}

struct ReadSpan {
    spans: Spans,
    bytes: u64,
    /// The offset after the last wanted record.
    end: Option<Offset>,
}

impl SegmentView<'_> {
    fn read_span(&self, span: &Range<Offset>, times: TimeRange) -> Result<ReadSpan> {
        let mut read = ReadSpan { spans: Spans::starting_at(span.start), bytes: 0, end: None };
        // In the rare case that the index was released since it was loaded, search from the start.
        let start = self.segment.find_offset(span.start).unwrap_or(0);
        let mut walk = FrameCursor::new(self, start..self.end, READ_CHUNK_BYTES);
        let mut next = span.start;
        while next < span.end {
            let (_, frame, bytes) = match walk.next_frame(self.shared.seed) {
                Ok(Some(found)) => found,
                Ok(None) => break,
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { position, error }) => {
                    return Err(self.corruption_error(next, position, error));
                }
            };
            read.bytes += frame.frame_len() as u64;
            if frame.next_offset() <= span.start {
                continue;
            }
            next = frame.next_offset();

            let mut lowest = Timestamp(i64::MAX);
            each_timestamp(&bytes.slice(frame::HEADER_LEN..), |offset, timestamp| {
                lowest = lowest.min(timestamp);
                if span.contains(&offset) && times.contains(timestamp) {
                    read.end = Some(Offset(offset.0 + 1));
                }
            });
            read.spans.push(next, frame.frame_len() as u64, lowest);
        }
        Ok(read)
    }
}

/// Passes the offset and timestamp of each record of a checked batch to `each`. Markers have no records.
pub fn each_timestamp(batch: &Bytes, mut each: impl FnMut(Offset, Timestamp)) {
    let header = BatchHeader::parse(batch).expect("the frame's check parsed it");
    if header.is_control {
        return;
    }
    let read = Records::open(&header, batch).and_then(|mut records| {
        records.try_for_each(|record| record.map(|record| each(record.offset, record.timestamp)))
    });

    // Malformed records count with the header's two timestamps, so that a consumer of those times reaches them and reports them.
    if read.is_err() {
        each(header.last_offset(), header.base_timestamp);
        each(header.last_offset(), header.max_timestamp);
    }
}
