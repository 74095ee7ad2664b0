//! Collects the frames of a hole, and proves that they are the ones that were lost.
//!
//! The sender is not trusted. The frames must fill the hole's bytes exactly, and one of two proofs must hold:
//!
//! - The chain leads through them to the frame behind the hole, whose chain covers the whole history.
//! - The damaged file still has each frame's CRC, or all the bytes that the CRC covers. This is the only proof for compacted frames,
//!   because their chain cannot be computed and other replicas may have removed other records.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::Offset;

use super::holes::{self, Hole, SegmentBytes};
use super::{Scratch, SegmentRepair};
use crate::disk::{DiskFile, create_fresh};
use crate::frames::{FrameCursor, FrameSource};
use crate::reader::Residency;

/// The position of the CRC in a frame's header.
const CRC_BYTES: Range<usize> = frame::HEADER_LEN - 4..frame::HEADER_LEN;
/// The bytes at the start of a frame that its CRC covers, with the CRC.
const SEALED_LEN: usize = frame::HEADER_LEN + frame::BATCH_PREFIX_LEN;

/// The frames that were fetched for a segment's holes.
#[derive(Debug, Default)]
pub(super) struct Fills {
    /// One entry for each hole that was handled; `None` if it is not filled.
    pub(super) done: Vec<Option<Fill>>,
    /// The frames so far of the next hole.
    partial: Option<Fill>,
    pub(super) file: Option<Arc<dyn DiskFile>>,
    /// The end of the fills that are done, in the file.
    file_len: u64,
}

/// Consecutive frames for one hole.
#[derive(Debug, Clone)]
pub(super) struct Fill {
    pub(super) offsets: Range<Offset>,
    /// Where the frames are in the file of fetched frames.
    pub(super) bytes: Range<u64>,
    chain: Option<Chain>,
    has_compacted: bool,
    /// The damaged file identifies each of the frames.
    is_recognized: bool,
}

impl Fill {
    pub(super) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

impl SegmentRepair {
    /// The offsets that the current hole still lacks; `None` once every hole was handled.
    pub(crate) fn wanted(&self) -> Option<Range<Offset>> {
        let hole = self.holes.get(self.fills.done.len())?;
        let first = hole.offsets.start.max(self.target.log_start);
        Some(self.fills.partial.as_ref().map_or(first, |fill| fill.offsets.end)..hole.offsets.end)
    }

    /// Leaves the current hole as it is, and goes on to the next.
    pub(crate) fn skip_hole(&mut self) {
        self.fills.partial = None;
        self.fills.done.push(None);
    }

    /// Passes the holes that lie before the log start. Other replicas may have deleted those frames.
    pub(super) fn skip_deleted_holes(&mut self) {
        let deleted = self.holes.partition_point(|hole| hole.offsets.end <= self.target.log_start);
        self.fills.done.resize(deleted, None);
    }

    /// Adds frames to the current hole. Returns whether they fit; if not, the hole's earlier frames are dropped too.
    pub(super) fn fill(&mut self, frames: &[Bytes]) -> io::Result<bool> {
        let hole = self.holes[self.fills.done.len()].clone();
        let damaged = self.target.open()?;
        let mut partial = self.fills.partial.take();
        for frame in frames {
            let Some(fill) = self.extend(partial, &hole, &damaged, frame)? else { return Ok(false) };
            self.store_frame(fill.bytes.end - frame.len() as u64, frame)?;
            if fill.offsets.end == hole.offsets.end || fill.len() == hole.bytes.end - hole.bytes.start {
                return self.prove(fill, &hole, &damaged);
            }
            partial = Some(fill);
        }
        self.fills.partial = partial;
        Ok(true)
    }

    /// Returns the fill with one more frame; `None` if that frame cannot be the next one of the hole.
    fn extend(
        &self,
        partial: Option<Fill>,
        hole: &Hole,
        damaged: &SegmentBytes,
        frame: &Bytes,
    ) -> io::Result<Option<Fill>> {
        let Ok(header) = FrameHeader::check(self.target.shared.seed, frame) else { return Ok(None) };
        let fill = partial.unwrap_or_else(|| {
            // Where the hole begins before the log start, the first frame is the one that holds the log start.
            let start =
                header.base_offset.clamp(hole.offsets.start, hole.offsets.start.max(self.target.log_start));
            Fill {
                offsets: start..start,
                bytes: self.fills.file_len..self.fills.file_len,
                chain: hole.chain_before.filter(|_| start == hole.offsets.start),
                has_compacted: false,
                is_recognized: start == hole.offsets.start,
            }
        });
        let position = hole.bytes.start + fill.len();
        let fits = header.frame_len() == frame.len()
            && holes::continues(&header, frame, fill.offsets.end, fill.chain)
            && header.next_offset() <= hole.offsets.end
            && position + frame.len() as u64 <= hole.bytes.end;
        if !fits {
            return Ok(None);
        }
        let is_recognized = fill.is_recognized
            && is_same_frame(&damaged.bytes(position..position + SEALED_LEN as u64)?, frame);
        let has_compacted = fill.has_compacted || header.is_compacted;
        Ok((is_recognized || !has_compacted).then(|| Fill {
            offsets: fill.offsets.start..header.next_offset(),
            bytes: fill.bytes.start..fill.bytes.end + frame.len() as u64,
            chain: Some(header.chain),
            has_compacted,
            is_recognized,
        }))
    }

    fn store_frame(&mut self, position: u64, frame: &[u8]) -> io::Result<()> {
        let file = match &self.fills.file {
            Some(file) => file,
            None => {
                let path = self.target.scratch_path(Scratch::Frames);
                self.fills.file.insert(create_fresh(&*self.target.shared.disk, &path)?)
            }
        };
        file.write_at(position, &[IoSlice::new(frame)])
    }

    /// Ends the hole if its frames are proven, or if no proof is possible yet. Returns `false` if they are not the lost ones.
    fn prove(&mut self, fill: Fill, hole: &Hole, damaged: &SegmentBytes) -> io::Result<bool> {
        let is_whole = fill.len() == hole.bytes.end - hole.bytes.start;
        let is_proven = if fill.is_recognized && is_whole {
            Some(true)
        } else if fill.offsets.end == hole.offsets.end
            && (is_whole || fill.offsets.start > hole.offsets.start)
        {
            self.leads_to_frame_behind(&fill, hole, damaged)
        } else {
            Some(false)
        };
        match is_proven {
            Some(true) => {
                self.fills.file_len = fill.bytes.end;
                self.fills.done.push(Some(fill));
            }
            Some(false) => return Ok(false),
            None => self.skip_hole(),
        }
        Ok(true)
    }

    /// Whether the frame behind the hole continues the fill's chain. `None` if that frame is damaged too, in the next segment.
    fn leads_to_frame_behind(&self, fill: &Fill, hole: &Hole, damaged: &SegmentBytes) -> Option<bool> {
        let target = &self.target;
        let frame = if hole.bytes.end < target.bounds.len {
            let mut walk = FrameCursor::new(damaged, hole.bytes.end..target.bounds.len, SEALED_LEN as u64);
            walk.next_frame(target.shared.seed).ok()??.2
        } else if target.end_chain.is_some() {
            return Some(target.end_chain == fill.chain);
        } else {
            let slice = target.reader().read(hole.offsets.end, 1, Offset::MAX, Residency::Any).ok()?;
            slice.frames.into_iter().next()?
        };
        let header = FrameHeader::parse(&frame).ok()?;
        Some(
            !header.is_compacted
                && holes::continues(&header, &frame[..header.frame_len()], fill.offsets.end, fill.chain),
        )
    }
}

/// Whether the start of a damaged frame still identifies it as `frame`. Damage in one place leaves the CRC or the bytes that it covers.
fn is_same_frame(damaged: &[u8], frame: &[u8]) -> bool {
    let is_equal = |range: Range<usize>| damaged[range.clone()] == frame[range];
    is_equal(CRC_BYTES) || (is_equal(0..CRC_BYTES.start) && is_equal(CRC_BYTES.end..SEALED_LEN))
}
