//! Reads a log from any thread, without involving the owner.
//!
//! Frames are served as zero-copy slices of the map: at once if they are in the page cache, otherwise on a
//! thread that may block. Only files that cannot be mapped are read into the heap. Every frame is fully
//! checked first, so damage is returned as an error and never as data.

mod ahead;
mod by_time;
mod committed;
mod failures;
mod frames;
mod scrub;
mod size;
mod source;
mod time_range;

use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::{Offset, Timestamp};

use crate::epochs::EpochCache;
use crate::error::ReadError;
use crate::segment::Segment;
use crate::shared::SharedLog;

pub use ahead::ReadAhead;
pub use frames::Frames;
pub use scrub::{Scrub, ScrubStepResult};
use source::SegmentView;
pub use time_range::{TimesEnd, each_timestamp};

type Result<T, E = ReadError> = std::result::Result<T, E>;

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Residency {
    /// Read only cached data of open files; anything else returns [`ReadError::NotResident`].
    Resident,
    /// Read any data; the calling thread may block on the disk.
    Any,
}

/// The frames that one read returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    /// Whole frames, in order, one after another; empty if there was nothing to read yet.
    pub frames: Vec<Bytes>,
    /// The total length of the frames.
    pub bytes: usize,
    /// The offset after the last of them; where the next read starts.
    pub next_offset: Offset,
}

impl Slice {
    /// Returns the header and the batch of each frame.
    pub fn batches(&self) -> impl Iterator<Item = (FrameHeader, &[u8])> {
        self.frames.iter().flat_map(|bytes| {
            let mut rest = &bytes[..];
            std::iter::from_fn(move || {
                let header = FrameHeader::parse(rest).ok()?;
                let (whole, later) = rest.split_at(header.frame_len());
                rest = later;
                Some((header, &whole[frame::HEADER_LEN..]))
            })
        })
    }
}

/// Reads one log. Cheap to clone; usable after the log was closed.
#[derive(Debug, Clone)]
pub struct LogReader {
    shared: Arc<SharedLog>,
}

impl LogReader {
    pub(crate) fn new(shared: Arc<SharedLog>) -> LogReader {
        LogReader { shared }
    }

    pub(crate) fn shared(&self) -> &SharedLog {
        &self.shared
    }

    /// Switches this reader's shared state to the contents of `other`, and returns it to replace `other`.
    pub(crate) fn switch_to(&self, other: &SharedLog) -> Arc<SharedLog> {
        self.shared.replace_with(other);
        Arc::clone(&self.shared)
    }

    /// The first offset in the log.
    pub fn log_start(&self) -> Offset {
        self.shared.log_start()
    }

    /// The first offset not yet committed.
    pub fn high_watermark(&self) -> Offset {
        self.shared.high_watermark()
    }

    /// The next offset to be written.
    pub fn end_offset(&self) -> Offset {
        self.shared.end()
    }

    /// No record from this offset on was synced. Earlier ones may be unsynced too, if a failed log was opened read-only.
    pub fn unsynced_from(&self) -> Offset {
        self.shared.unsynced_from()
    }

    /// The leader epochs in the log, each with its first offset.
    pub fn epochs(&self) -> Arc<EpochCache> {
        self.shared.epochs()
    }

    /// How many segments the log has.
    pub fn segment_count(&self) -> usize {
        self.shared.segments().len()
    }

    /// Bytes of frames in the log.
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }

    /// Bytes of frames that stay when retention deletes the oldest segment.
    pub fn bytes_after_first_segment(&self) -> u64 {
        self.shared.segments().iter().skip(1).map(|segment| segment.position()).sum()
    }

    /// Reads whole frames, starting with the one that holds `from`, or the next one if compaction removed it.
    /// Returns up to `max_bytes` but at least one frame, and only frames entirely below `below`. May stop
    /// early at the end of a segment. If no such frame exists yet, the slice is empty, and its next offset is
    /// `from` or the end of the compaction gap that `from` lies in.
    ///
    /// # Errors
    /// If `from` is outside the log, or the data is damaged, unreadable, or not in memory.
    pub fn read(&self, from: Offset, max_bytes: usize, below: Offset, residency: Residency) -> Result<Slice> {
        self.shared.on_read();
        self.read_frames(from, max_bytes, below, residency)
    }

    fn read_frames(
        &self,
        from: Offset,
        max_bytes: usize,
        below: Offset,
        residency: Residency,
    ) -> Result<Slice> {
        loop {
            let Some(segment) = self.find_segment(from, below)? else {
                return Ok(Slice { frames: Vec::new(), bytes: 0, next_offset: from });
            };
            let read = SegmentView::new(&self.shared, &segment, residency)
                .and_then(|source| source.read_from(from, max_bytes, below));
            // If compaction replaced the segment meanwhile, retry with the new one.
            if !self.was_replaced(&segment, &read) {
                return read.inspect_err(|error| self.note_failure(from, max_bytes, error));
            }
        }
    }

    /// Returns `end` and the chain of the frame that ends there; `None` if none does or it was compacted.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn chain_at(&self, end: Offset, residency: Residency) -> Result<Option<(Offset, Chain)>> {
        if end <= self.log_start() {
            return Ok(None);
        }
        let slice = self.read_frames(Offset(end.0 - 1), 1, end, residency)?;
        let frame = slice.frames.first().and_then(|frames| FrameHeader::parse(frames).ok());
        Ok(frame.map(|header| (header.next_offset(), header.chain)))
    }

    /// The latest timestamp of any record, committed or not; `None` if there is none. It may be too late where batches have no max
    /// timestamp.
    pub fn max_timestamp(&self) -> Option<Timestamp> {
        let segments = self.shared.segments();
        let filled = segments.iter().filter(|segment| segment.end() > segment.base_offset());
        filled.map(|segment| segment.timestamp_bound()).max()
    }

    /// Returns the offset and time of the first record below `below` stamped `timestamp` or later. Blocking.
    ///
    /// Malformed records in an intact frame are not damage. If their batch's max timestamp is late enough,
    /// the result is the first unreadable offset, with that timestamp.
    ///
    /// # Errors
    /// If the data is damaged or unreadable.
    pub fn offset_at_time(&self, timestamp: Timestamp, below: Offset) -> Result<Option<(Offset, Timestamp)>> {
        loop {
            let segments = self.shared.segments();
            let (place, found) = self.first_at_time(&segments, timestamp, below);
            match segments.get(place) {
                Some(segment) if self.was_replaced(segment, &found) => {}
                _ => return found,
            }
        }
    }

    /// Returns the first offset from `from` on whose segment may hold a record stamped `timestamp` or later.
    pub fn skip_older_segments(&self, from: Offset, timestamp: Timestamp) -> Option<Offset> {
        let segments = self.shared.segments();
        let later = &segments[segments.partition_point(|segment| segment.end() <= from)..];
        let found = later.iter().find(|segment| segment.timestamp_bound() >= timestamp)?;
        Some(found.base_offset().max(from))
    }

    /// Like [`LogReader::offset_at_time`], and also returns the index of the segment where the search ended.
    fn first_at_time(
        &self,
        segments: &[Arc<Segment>],
        timestamp: Timestamp,
        below: Offset,
    ) -> (usize, Result<Option<(Offset, Timestamp)>>) {
        let log_start = self.log_start();
        for (place, segment) in segments.iter().enumerate() {
            let may_hold = segment.timestamp_bound() >= timestamp && segment.end() > log_start;
            if !may_hold {
                continue;
            }
            if segment.base_offset() >= below {
                break;
            }
            let found = SegmentView::new(&self.shared, segment, Residency::Any)
                .and_then(|source| source.first_at_time(timestamp, log_start, below));
            match found {
                // The segment was deleted after the log start offset was read.
                Err(ReadError::OutOfRange { .. }) => {}
                Ok(None) => {}
                found => return (place, found),
            }
        }
        (segments.len(), Ok(None))
    }

    /// Whether a read failed because compaction replaced the segment and deleted its file.
    fn was_replaced<T>(&self, segment: &Arc<Segment>, read: &Result<T>) -> bool {
        let is_listed = || self.shared.segments().iter().any(|other| Arc::ptr_eq(other, segment));
        matches!(read, Err(ReadError::Corrupt { .. } | ReadError::Io { .. })) && !is_listed()
    }

    /// The segment that holds `from`; `None` if there is nothing below `below` yet.
    fn find_segment(&self, from: Offset, below: Offset) -> Result<Option<Arc<Segment>>> {
        // Load the end first, so that the segment list reaches at least that far.
        let end = self.shared.end();
        let segments = self.shared.segments();
        let log_start = self.shared.log_start();
        if from < log_start || from > end {
            return Err(ReadError::OutOfRange { log_start, end });
        }
        if from == end || from >= below {
            return Ok(None);
        }
        let after = segments.partition_point(|segment| segment.base_offset() <= from);
        match after.checked_sub(1) {
            Some(at) => Ok(Some(Arc::clone(&segments[at]))),
            // The segment was deleted after the log start offset was read.
            None => Err(ReadError::OutOfRange { log_start: self.shared.log_start(), end }),
        }
    }
}
