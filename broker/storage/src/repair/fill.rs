//! Collects the frames of a hole, and proves that they belong to this log.
//!
//! One of three proofs must hold:
//!
//! - The damaged file still has each frame's CRC, or all the bytes that the CRC covers.
//! - The chain leads through the frames to the frame behind the hole, whose chain covers the whole history.
//! - The last frame is committed at its source, and has the leader epoch that this log has at its offset. Replication compares logs the
//!   same way. This proof serves where the chain cannot be computed: at compacted frames, and before a frame that is lost everywhere.
//!
//! Frames that are not the lost bytes are a *substitute*. If compaction has changed either log, they need a [`SourceState`].

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::Offset;

use super::holes::{self, Hole, SegmentBytes};
use super::source::{SourceState, needs_outcome};
use super::{Scratch, SegmentRepair};
use crate::disk::{DiskFile, create_fresh};
use crate::frames::{FrameCursor, FrameSource};
use crate::manifest::SEGMENT_LEN_MAX;
use crate::reader::Residency;
use crate::removals::CompactionBounds;

/// The position of the CRC in a frame's header.
const CRC_BYTES: Range<usize> = frame::HEADER_LEN - 4..frame::HEADER_LEN;
/// The bytes at the start of a frame that its CRC covers, with the CRC.
pub(super) const SEALED_LEN: usize = frame::HEADER_LEN + frame::BATCH_PREFIX_LEN;

/// The frames that were fetched for a segment's holes.
#[derive(Debug, Default)]
pub(super) struct Fills {
    /// The proven fills, in order. A hole has several if offsets between them are lost.
    pub(super) done: Vec<Fill>,
    /// The offsets before this one are filled or skipped.
    handled_to: Offset,
    /// The frames so far of the next fill.
    partial: Option<Fill>,
    pub(super) file: Option<Arc<dyn DiskFile>>,
}

/// Consecutive frames for one hole.
#[derive(Debug, Clone)]
pub(super) struct Fill {
    /// Includes the gaps that compaction has left around the frames.
    pub(super) offsets: Range<Offset>,
    /// Where the frames are in the file of fetched frames.
    pub(super) bytes: Range<u64>,
    /// The frames are the bytes that the hole had.
    pub(super) is_exact: bool,
    pub(super) ends_in_gap: bool,
    pub(super) has_compacted: bool,
    /// The base offsets of the aborted batches, if this log may have dropped their ranges.
    pub(super) aborted: Vec<Offset>,
    /// The effect of the sources on this log's bounds.
    compaction: CompactionBounds,
    chain: Option<Chain>,
    /// The damaged file identifies each of the frames.
    is_recognized: bool,
    /// The last frame is committed, and in this log's history.
    is_confirmed: bool,
    may_substitute: bool,
}

impl Fill {
    pub(super) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

impl SegmentRepair {
    /// The offsets that the current hole still lacks; `None` once every hole was handled.
    pub(crate) fn wanted(&self) -> Option<Range<Offset>> {
        let hole = self.current_hole()?;
        let first = hole.offsets.start.max(self.first_unhandled());
        Some(self.fills.partial.as_ref().map_or(first, |fill| fill.offsets.end)..hole.offsets.end)
    }

    /// Leaves the wanted offsets before `offset` as a hole. The frames so far are kept if they need no later one as proof.
    pub(crate) fn skip_to(&mut self, offset: Offset) {
        let Some(wanted) = self.wanted() else { return };
        let proven = self.fills.partial.take().filter(|fill| fill.is_confirmed && fill.may_substitute);
        self.fills.done.extend(proven);
        self.fills.handled_to = if offset > wanted.start { offset.min(wanted.end) } else { wanted.end };
    }

    /// The effect of the substitutes so far on the log's bounds.
    pub(crate) fn compaction(&self) -> CompactionBounds {
        let substitutes = self.fills.done.iter().chain(&self.fills.partial).filter(|fill| !fill.is_exact);
        substitutes.fold(CompactionBounds::NEUTRAL, |all, fill| all.combine(fill.compaction))
    }

    /// Adds frames to the current fill. Returns whether they fit; if not, its earlier frames are dropped too.
    pub(super) fn fill(&mut self, frames: &[Bytes], source: Option<&SourceState>) -> io::Result<bool> {
        let hole = self.current_hole().expect("frames were wanted").clone();
        let (damaged, source) = (self.target.open()?, source.filter(|it| self.shares_compacted_history(it)));
        let mut partial = self.fills.partial.take();
        for frame in frames {
            let checked = FrameHeader::check(self.target.shared.seed, frame).ok();
            let Some(header) = checked.filter(|it| it.frame_len() == frame.len()) else { return Ok(false) };
            let mut fill = partial.unwrap_or_else(|| self.start_fill(&hole, &header));
            if !holes::continues(&header, frame, fill.offsets.end, fill.chain) {
                return Ok(false);
            }
            self.apply_source(&mut fill, &header, source);
            if header.base_offset >= hole.offsets.end {
                return Ok(self.end_with_gap(fill, &hole));
            }
            self.apply_outcome(&mut fill, frame, source);
            if !self.extend(&mut fill, &hole, &damaged, (&header, frame))? {
                return Ok(false);
            }
            if fill.offsets.end == hole.offsets.end || (fill.is_recognized && fill.len() == hole.len()) {
                return Ok(self.prove(fill, &hole, &damaged));
            }
            partial = Some(fill);
        }
        self.fills.partial = partial;
        Ok(true)
    }

    /// Other replicas may have deleted the frames before the log start.
    fn first_unhandled(&self) -> Offset {
        self.fills.handled_to.max(self.target.log_start)
    }

    fn current_hole(&self) -> Option<&Hole> {
        self.holes.get(self.holes.partition_point(|hole| hole.offsets.end <= self.first_unhandled()))
    }

    /// After an unclean election, a source may have removed records in favour of ones that this log never gets.
    fn shares_compacted_history(&self, source: &SourceState) -> bool {
        let (log, end) = (self.target.reader(), source.compaction.compacted_to);
        let own = log.epoch_before(end).filter(|_| end <= log.high_watermark());
        own.zip(source.compacted_epoch).is_none_or(|(own, theirs)| own == theirs)
    }

    fn start_fill(&self, hole: &Hole, first: &FrameHeader) -> Fill {
        // Where the hole begins before the log start, the first frame is the one that holds the log start.
        let earliest = hole.offsets.start.max(self.fills.handled_to);
        let start = first.base_offset.clamp(earliest, earliest.max(self.target.log_start));
        let position = self.fills.done.last().map_or(0, |fill| fill.bytes.end);
        Fill {
            offsets: start..start,
            bytes: position..position,
            is_exact: false,
            ends_in_gap: false,
            has_compacted: false,
            aborted: Vec::new(),
            compaction: CompactionBounds::NEUTRAL,
            chain: hole.chain_before.filter(|_| start == hole.offsets.start),
            is_recognized: start == hole.offsets.start,
            is_confirmed: true,
            may_substitute: true,
        }
    }

    /// Records what the source's state proves about the next frame and the gap before it.
    fn apply_source(&self, fill: &mut Fill, header: &FrameHeader, source: Option<&SourceState>) {
        let (log, end) = (self.target.reader(), header.next_offset());
        let is_confirmed = source.is_some_and(|it| header.is_compacted || end <= it.high_watermark)
            && log.epoch_before(end) == Some(header.leader_epoch);
        // No chain connects a compacted frame with the frames before it.
        fill.may_substitute &= match header.is_compacted {
            true => fill.is_confirmed && is_confirmed,
            false => source.is_some() || !self.target.may_be_compacted,
        };
        fill.is_confirmed = is_confirmed;
        fill.has_compacted |= header.is_compacted;
        if let Some(source) = source {
            fill.compaction = fill.compaction.combine(source.compaction.of_part_from(fill.offsets.end));
        }
    }

    /// A compacted log drops the ranges of aborted records with those records, so a substitute must not bring one back.
    fn apply_outcome(&self, fill: &mut Fill, frame: &[u8], source: Option<&SourceState>) {
        let batch = BatchHeader::parse(&frame[frame::HEADER_LEN..]).expect("the frame was checked");
        let Some(source) = source.filter(|_| self.target.may_be_compacted && needs_outcome(&batch)) else {
            return;
        };
        let (log, offset) = (self.target.reader(), batch.base_offset);
        if offset < log.last_stable_offset().max(log.compaction_bounds().compacted_to) {
            fill.may_substitute &= offset < source.stable_offset;
            fill.aborted.extend(source.aborted.binary_search(&offset).is_ok().then_some(offset));
        }
    }

    /// Stores one more frame of the fill. Returns `false` if that frame cannot be the next one of the hole.
    fn extend(
        &mut self,
        fill: &mut Fill,
        hole: &Hole,
        damaged: &SegmentBytes,
        (header, frame): (&FrameHeader, &[u8]),
    ) -> io::Result<bool> {
        let (position, stored_at) = (hole.bytes.start + fill.len(), fill.bytes.end);
        fill.bytes.end += frame.len() as u64;
        (fill.offsets.end, fill.chain) = (header.next_offset(), Some(header.chain));
        let fits = fill.len() <= hole.len();
        fill.is_recognized = fill.is_recognized
            && fits
            && is_same_frame(&damaged.bytes(position..position + SEALED_LEN as u64)?, frame);
        let is_usable =
            fill.may_substitute || fill.is_recognized || (fits && self.is_length_conclusive(fill));
        if !is_usable || fill.offsets.end > hole.offsets.end || self.len_with(fill) > SEGMENT_LEN_MAX {
            return Ok(false);
        }
        self.store_frame(stored_at, frame).map(|()| true)
    }

    /// Whether frames of the hole's length count as the lost ones. Compaction keeps the chain, and a delete horizon lengthens a batch, so
    /// frames with other records can have the same length. A compacted log therefore prefers to take them as a substitute. Where it
    /// cannot, as with frames that a reset has set aside, the length counts only beyond the compacted offsets.
    fn is_length_conclusive(&self, fill: &Fill) -> bool {
        let own = self.target.shared.compaction_bounds();
        let is_beyond_compaction = fill.offsets.start >= own.compacted_to.max(own.removed_to);
        !fill.has_compacted
            && (!self.target.may_be_compacted || (!fill.may_substitute && is_beyond_compaction))
    }

    /// The bytes of the segment's intact frames and of all fills up to this one.
    fn len_with(&self, fill: &Fill) -> u64 {
        self.intact_len + fill.bytes.end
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

    /// Ends a hole whose last offsets the source has removed. Returns `false` if the fill cannot be used.
    fn end_with_gap(&mut self, fill: Fill, hole: &Hole) -> bool {
        if !fill.may_substitute {
            return false;
        }
        // No fill marks where the lost offsets before this gap end.
        let is_useless =
            fill.len() == 0 && fill.offsets.start > hole.offsets.start.max(self.target.log_start);
        let mut is_ready = !is_useless;
        // A segment ends with a frame, so the replacement must include the next segment. With a mirror's bridges, it may then span more
        // offsets than an index covers. Reads are slower there until the next compaction.
        if is_ready && hole.offsets.end == self.target.bounds.end_offset {
            match &self.next {
                Some(next) if self.len_with(&fill) + next.bounds.len > SEGMENT_LEN_MAX => return false,
                Some(_) => {}
                None => (self.needs_next_sealed, is_ready) = (true, false),
            }
        }
        self.end_hole(hole, is_ready.then_some(Fill { ends_in_gap: true, ..fill }));
        true
    }

    /// Ends the hole if its frames are proven, or if no proof is possible yet. Returns `false` if they cannot be used.
    fn prove(&mut self, mut fill: Fill, hole: &Hole, damaged: &SegmentBytes) -> bool {
        let is_whole = fill.len() == hole.len() && fill.offsets.start == hole.offsets.start;
        fill.is_exact = is_whole && (fill.is_recognized || self.is_length_conclusive(&fill));
        let is_linked = match fill.is_recognized && is_whole {
            true => Some(true),
            false => self.leads_to_frame_behind(&fill, hole, damaged),
        };
        let is_unprovable = is_linked.is_none() && !fill.may_substitute;
        if is_linked == Some(false) || is_unprovable || !(fill.is_exact || fill.may_substitute) {
            return false;
        }
        self.end_hole(hole, (is_linked.is_some() || fill.is_confirmed).then_some(fill));
        true
    }

    fn end_hole(&mut self, hole: &Hole, fill: Option<Fill>) {
        self.fills.handled_to = hole.offsets.end;
        self.fills
            .done
            .extend(fill.map(|fill| Fill { offsets: fill.offsets.start..hole.offsets.end, ..fill }));
    }

    /// Whether the frame behind the hole continues the fill's chain. `None` if that frame is compacted, or damaged too.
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
        let header = FrameHeader::parse(&frame).ok().filter(|header| !header.is_compacted)?;
        Some(holes::continues(&header, &frame[..header.frame_len()], fill.offsets.end, fill.chain))
    }
}

/// Whether the start of a damaged frame still identifies it as `frame`. Damage in one place leaves the CRC or the bytes that it covers.
fn is_same_frame(damaged: &[u8], frame: &[u8]) -> bool {
    let is_equal = |range: Range<usize>| damaged[range.clone()] == frame[range];
    is_equal(CRC_BYTES) || (is_equal(0..CRC_BYTES.start) && is_equal(CRC_BYTES.end..SEALED_LEN))
}
