//! Scrubbing: rereads committed frames in bounded steps, to find damage while a replica has a good copy.
//!
//! Every frame is fully checked, including its link to the previous one. The caller sets the pace. Bytes are
//! read from the file and not from a map, so that an unreadable page is an error.

use std::sync::Arc;

use quire_protocol::frame::{self, Chain};
use quire_protocol::ids::Offset;

use super::{LogReader, Residency, SegmentView};
use crate::disk::OpenMode;
use crate::error::ReadError;
use crate::frames::{FrameCursor, WalkError};
use crate::manifest::SegmentName;
use crate::recovery::FileBytes;
use crate::segment::Segment;

const READ_CHUNK_BYTES: u64 = 256 * 1024;

/// The progress of one background pass that checks a log for damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Scrub {
    /// The offset after the last frame checked.
    next: Offset,
    /// The segment and the byte position at which the last checked frame ends.
    place: Option<(SegmentName, u64)>,
    /// The hash of the log's history up to the last checked frame, if it is known.
    chain: Option<Chain>,
}

/// The result of a scrub step that found no damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubStepResult {
    /// Bytes of frames checked; at least one frame if there was any.
    pub bytes: u64,
    /// Where the next step starts; `None` once all committed frames are checked.
    pub rest: Option<Scrub>,
}

impl Scrub {
    /// Starts a pass at the first frame of the log.
    pub fn new() -> Scrub {
        Scrub::default()
    }
}

impl LogReader {
    /// Checks about `bytes_max` of committed frames from `scrub` on, within one segment. Blocks on the disk.
    /// Skips data that retention or a cut removes meanwhile.
    ///
    /// # Errors
    /// The first damage or I/O error.
    pub fn scrub(&self, scrub: Scrub, bytes_max: u64) -> Result<ScrubStepResult, ReadError> {
        let segments = self.shared.segments();
        let next = scrub.next.max(self.log_start());
        let found = segments.partition_point(|segment| segment.end() <= next);
        // The last segment may be appended to meanwhile, but its committed part never changes.
        let below = (found + 1 == segments.len()).then(|| {
            let high_watermark = self.high_watermark();
            segments[found].deferred().map_or(high_watermark, |deferred| deferred.offset.min(high_watermark))
        });
        let Some(segment) = segments.get(found).filter(|_| below.is_none_or(|below| next < below)) else {
            return Ok(ScrubStepResult { bytes: 0, rest: None });
        };
        let checked = self.scrub_segment(segment, scrub, below, bytes_max);
        match checked {
            // The segment left the log during the read.
            Err(_) if !self.shared.segments().iter().any(|other| Arc::ptr_eq(other, segment)) => {
                Ok(ScrubStepResult { bytes: 0, rest: Some(Scrub { next, place: None, chain: None }) })
            }
            // The step reads up to one chunk more than it checks.
            checked => checked.inspect_err(|error| {
                self.note_failure(next, bytes_max.saturating_add(READ_CHUNK_BYTES) as usize, error)
            }),
        }
    }

    /// Returns where a pass continues after the step from `scrub` has failed: at the next segment.
    pub fn scrub_after_damage(&self, scrub: Scrub) -> Option<Scrub> {
        let (segments, next) = (self.shared.segments(), scrub.next.max(self.log_start()));
        let damaged = segments.partition_point(|segment| segment.end() <= next);
        Some(Scrub { next: segments.get(damaged + 1)?.base_offset().max(next), place: None, chain: None })
    }

    fn scrub_segment(
        &self,
        segment: &Arc<Segment>,
        scrub: Scrub,
        below: Option<Offset>,
        bytes_max: u64,
    ) -> Result<ScrubStepResult, ReadError> {
        let (is_last, below) = (below.is_some(), below.unwrap_or(Offset(u64::MAX)));
        // Loaded after the high watermark, so it covers everything below that.
        let end = segment.position();
        let source = SegmentView::for_errors(&self.shared, segment, Residency::Any);
        let is_begun = scrub.place.filter(|(name, _)| *name == segment.name());
        let continues = is_begun.is_some() || scrub.next == segment.base_offset();
        let start = is_begun.map_or(0, |(_, position)| position);
        let mut next = if is_begun.is_some() { scrub.next } else { segment.base_offset() };
        let mut chain = scrub.chain.filter(|_| continues);
        let opened = self.shared.disk.open(&self.shared.dir.join(segment.file_name()), OpenMode::Read);
        let bytes = FileBytes(opened.map_err(|error| source.io_error(error))?);
        let mut walk = FrameCursor::new(&bytes, start..end, READ_CHUNK_BYTES);
        let mut position = start;
        // A batch that straddles the high watermark counts as committed.
        while position - start < bytes_max.max(1) && next < below {
            let (at, header, frame) = match walk.next_frame(self.shared.seed) {
                Ok(Some(found)) => found,
                Ok(None) => break,
                Err(WalkError::Read(error)) => return Err(source.io_error(error)),
                Err(WalkError::Frame { position, error }) => {
                    return Err(source.corruption_error(next, position, error));
                }
            };
            let batch = &frame[frame::HEADER_LEN..];
            let follows = header.follows(next);
            let links = chain.is_none_or(|before| header.chain_after(&before, batch) == header.chain);
            if !follows || !(links || header.is_compacted) {
                return Err(source.corruption_error(
                    next,
                    at,
                    "the frame there does not continue the one before",
                ));
            }
            (next, chain) = (header.next_offset(), Some(header.chain));
            position = at + header.frame_len() as u64;
        }
        let is_at_end = position >= end;
        let ends_early = if is_last { next < below } else { next != segment.end() };
        if is_at_end && ends_early {
            return Err(source.corruption_error(next, position, "the segment ends before its last record"));
        }
        let place = (!is_at_end).then_some((segment.name(), position));
        Ok(ScrubStepResult { bytes: position - start, rest: Some(Scrub { next, place, chain }) })
    }
}
