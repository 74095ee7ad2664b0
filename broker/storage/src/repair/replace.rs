//! Writes a segment again with its holes filled, and puts the new file in its place.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::batch::{self, BatchHeader};
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::ids::Offset;

use super::fill::{Fill, SEALED_LEN};
use super::holes::{self, Hole, SegmentBytes};
use super::{DamagedSegment, Scratch, SegmentRepair};
use crate::disk::{DiskFile, create_fresh};
use crate::frames::{FrameCursor, FrameSource, WalkError, flag_as_compacted};
use crate::index::SegmentIndex;
use crate::jobs::{Failure, FailureKind, JobContext, MaintenanceDone};
use crate::manifest::{Manifest, SEGMENT_LEN_MAX, SealedBounds, SegmentFile, SegmentName};
use crate::recovery::{self, FileBytes};
use crate::removals::{CompactionBounds, Removals};
use crate::segment::{Extent, Segment};
use crate::synced_end;

const COPY_CHUNK_BYTES: u64 = 1024 * 1024;
/// Bytes between two syncs, so that the disk never has to flush a whole segment at once.
const SYNC_INTERVAL_BYTES: u64 = 16 * 1024 * 1024;
/// Stands for the lost frames of a hole that is filled in part. It is shorter than any frame, so no later fill passes as the same bytes.
const LOST_FRAMES: [u8; frame::HEADER_LEN] = [0; frame::HEADER_LEN];

/// A synced and checked file that can replace a damaged segment.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) target: DamagedSegment,
    /// The segment behind the target, if the file replaces that too.
    pub(crate) absorbed: Option<DamagedSegment>,
    /// Whether the file has other bytes than the target had, and therefore needs another name.
    pub(crate) is_changed: bool,
    /// The effect on the log's bounds, if the file has substitutes and compaction has changed them or the log.
    pub(crate) compaction: Option<CompactionBounds>,
    /// Later than the target's if damage before the log start was left out.
    pub(crate) base_offset: Offset,
    pub(crate) bounds: SealedBounds,
    index: SegmentIndex,
    /// The holes that are left.
    pub(crate) holes: Vec<Hole>,
    /// The bytes that other replicas supplied.
    pub(crate) fetched_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct InstallWork {
    pub(crate) replacement: Box<Replacement>,
    /// The segment's place in the log.
    pub(crate) place: usize,
    pub(crate) name: SegmentName,
    /// The new manifest, if the segment's entry changes.
    pub(crate) manifest: Option<Manifest>,
    /// The new `removals` file, which is stored before the manifest.
    pub(crate) removals: Option<Removals>,
    /// The offset of the checkpoint, if that names a position in a replaced segment.
    pub(crate) synced_end: Option<Offset>,
}

struct Output {
    file: Arc<dyn DiskFile>,
    seed: FrameSeed,
    len: u64,
    /// The next frame follows offsets that compaction has removed.
    is_after_gap: bool,
}

impl Replacement {
    /// The segments that the file replaces.
    pub(crate) fn replaced(&self) -> impl Iterator<Item = &DamagedSegment> {
        [&self.target].into_iter().chain(&self.absorbed)
    }
}

impl SegmentRepair {
    /// Writes the replacement; `None` if it would be no better than the segment.
    pub(super) fn write_replacement(&self) -> io::Result<Option<Replacement>> {
        let (target, fills) = (&self.target, &self.fills.done);
        let (first_hole, mut position, base_offset) = self.start_of_replacement();
        let is_shortened = base_offset > target.segment.base_offset();
        if (fills.is_empty() && !is_shortened) || (is_shortened && !target.is_sealed) {
            return Ok(None);
        }
        let (disk, path) = (&*target.shared.disk, target.scratch_path(Scratch::Replacement));
        let file = create_fresh(disk, &path)?;
        let mut output = Output { file, seed: target.shared.seed, len: 0, is_after_gap: false };
        let mut damaged = target.open()?;
        for hole in self.holes[first_hole..].iter().filter(|hole| !self.fills_of(hole).is_empty()) {
            output.copy_own(&damaged, position..hole.bytes.start)?;
            self.write_fills(&mut output, hole, base_offset)?;
            position = hole.bytes.end;
        }
        output.copy_own(&damaged, position..target.bounds.len)?;
        let absorbed = self.next.clone().filter(|_| output.is_after_gap);
        if let Some(next) = &absorbed {
            damaged = next.open()?;
            output.copy_own(&damaged, 0..next.bounds.len)?;
        }
        let (last, len) = (absorbed.as_ref().unwrap_or(target), output.len);
        if len > SEGMENT_LEN_MAX {
            return Err(io::Error::other("the repaired segment would be too long"));
        }
        if !last.is_sealed {
            // The next recovery judges what follows the last good frame.
            output.copy(&damaged, last.bounds.len..damaged.len)?;
        }
        output.file.sync_data()?;
        let (holes, index) = holes::find(&SegmentBytes::open(disk, &path)?, last, base_offset, len, None)?;
        let max_timestamp = index.max_timestamp().unwrap_or(last.bounds.max_timestamp);
        let is_compacted = |fill: &Fill| !fill.is_exact && (fill.has_compacted || target.may_be_compacted);
        Ok(Some(Replacement {
            target: target.clone(),
            is_changed: is_shortened || fills.iter().any(|fill| !fill.is_exact),
            compaction: fills.iter().any(is_compacted).then(|| self.compaction()),
            base_offset,
            bounds: SealedBounds { len, max_timestamp, ..last.bounds },
            absorbed,
            index,
            holes,
            fetched_bytes: fills.iter().map(Fill::len).sum(),
        }))
    }

    fn fills_of(&self, hole: &Hole) -> &[Fill] {
        let count_to = |offset| self.fills.done.partition_point(|fill| fill.offsets.end <= offset);
        &self.fills.done[count_to(hole.offsets.start)..count_to(hole.offsets.end)]
    }

    fn write_fills(&self, output: &mut Output, hole: &Hole, base_offset: Offset) -> io::Result<()> {
        let mut next = hole.offsets.start.max(base_offset);
        for fill in self.fills_of(hole) {
            if next < fill.offsets.start {
                output.write(&LOST_FRAMES)?;
            }
            if let Some(fetched) = self.fills.file.clone() {
                output.copy_fill(&FileBytes(fetched), fill)?;
            }
            (next, output.is_after_gap) = (fill.offsets.end, fill.ends_in_gap);
        }
        if next < hole.offsets.end { output.write(&LOST_FRAMES) } else { Ok(()) }
    }

    /// Returns the first hole, the first byte and the first offset that the replacement has. It begins behind any damage before the log
    /// start, because no replica may have those frames any more.
    fn start_of_replacement(&self) -> (usize, u64, Offset) {
        let log_start = self.target.log_start;
        let mut start = (0, 0, self.target.segment.base_offset());
        for (at, hole) in self.holes.iter().enumerate() {
            match self.fills_of(hole).first().map(|fill| fill.offsets.start) {
                None if hole.offsets.end <= log_start => start = (at + 1, hole.bytes.end, hole.offsets.end),
                Some(first) if hole.offsets.start < first && first <= log_start => {
                    start = (at, hole.bytes.start, first);
                }
                _ => break,
            }
        }
        start
    }
}

impl Output {
    /// Copies a part of the log's own segment. A frame behind a new gap is marked as compacted.
    fn copy_own(&mut self, source: &SegmentBytes, mut range: Range<u64>) -> io::Result<()> {
        if !range.is_empty() && std::mem::take(&mut self.is_after_gap) {
            match FrameCursor::new(source, range.clone(), SEALED_LEN as u64).next_frame(self.seed) {
                Ok(Some((_, header, frame))) => {
                    self.write_compacted(&header, &frame[frame::HEADER_LEN..])?;
                    range.start += frame.len() as u64;
                }
                Err(WalkError::Read(error)) => return Err(error),
                // The gap becomes a part of the hole behind it.
                Ok(None) | Err(WalkError::Frame { .. }) => {}
            }
        }
        self.copy(source, range)
    }

    /// Copies fetched frames. The aborted batches of a substitute lose their records.
    fn copy_fill(&mut self, fetched: &FileBytes, fill: &Fill) -> io::Result<()> {
        let mut walk = FrameCursor::new(fetched, fill.bytes.clone(), COPY_CHUNK_BYTES);
        let mut aborted = fill.aborted.iter().filter(|_| !fill.is_exact).peekable();
        let mut copied = fill.bytes.start;
        while aborted.peek().is_some() {
            let (position, header, frame) = match walk.next_frame(self.seed) {
                Ok(Some(found)) => found,
                Err(WalkError::Read(error)) => return Err(error),
                _ => return Err(io::Error::other("the file of fetched frames is damaged")),
            };
            if aborted.next_if(|offset| **offset == header.base_offset).is_some() {
                self.copy(fetched, copied..position)?;
                let batch = &frame[frame::HEADER_LEN..];
                let parsed = BatchHeader::parse(batch).expect("the frame was checked");
                self.write_compacted(&header, &batch::without_records(&parsed, batch))?;
                copied = position + frame.len() as u64;
            }
        }
        self.copy(fetched, copied..fill.bytes.end)
    }

    fn write_compacted(&mut self, header: &FrameHeader, batch: &[u8]) -> io::Result<()> {
        self.write(&flag_as_compacted(self.seed, header, batch))
    }

    fn copy(&mut self, source: &impl FrameSource<Error = io::Error>, range: Range<u64>) -> io::Result<()> {
        for start in range.clone().step_by(COPY_CHUNK_BYTES as usize) {
            self.write(&source.bytes(start..range.end.min(start + COPY_CHUNK_BYTES))?)?;
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(self.len, &[IoSlice::new(bytes)])?;
        let before = self.len;
        self.len += bytes.len() as u64;
        if before / SYNC_INTERVAL_BYTES < self.len / SYNC_INTERVAL_BYTES {
            self.file.sync_data()?;
        }
        Ok(())
    }
}

impl JobContext {
    /// Renames the replacement, and then updates the indexes and the manifest. After a crash in between, the old ones still describe it:
    /// they may only overstate its timestamps. A replacement with a new name is garbage until the manifest lists it.
    pub(crate) fn install_replacement(&self, work: InstallWork) -> Result<MaintenanceDone, Failure> {
        let InstallWork { replacement, place, name, manifest, removals, synced_end } = work;
        let (target, old) = (&replacement.target, &replacement.target.segment);
        synced_end.into_iter().for_each(|end| synced_end::write_marker(&*self.disk, &self.dir, end));
        let installed = self
            .store_removals(removals)
            .and_then(|()| self.install_files(&replacement, name, manifest.as_ref()));
        if let Err(failure) = installed {
            target.remove_scratch_files();
            if name != old.name() && failure.kind != FailureKind::Fatal {
                recovery::remove_segment(&*self.disk, &self.dir, name);
            }
            return Err(failure);
        }
        let extent = Extent::of(&replacement.bounds);
        let size_limit = old.size_limit().max(extent.position);
        let segment = Segment::for_existing_file(name, size_limit, old.index_interval(), extent, None);
        let replaced = Vec::from_iter(replacement.replaced().map(|it| Arc::clone(&it.segment)));
        segment.inherit_age(&replaced);
        // Substitutes from another replica may have records that this log had compacted away.
        if !replacement.is_changed {
            segment.inherit_spans(&replaced);
        }
        segment.set_last_append_time(replaced[replaced.len() - 1].last_append_time());
        target.shared.swap_segments(place..place + replaced.len(), vec![Arc::new(segment)]);
        for old in replaced.iter().filter(|old| old.name() != name) {
            recovery::remove_segment(&*self.disk, &self.dir, old.name());
        }
        Ok(MaintenanceDone::Repaired { replacement, name, manifest })
    }

    fn install_files(
        &self,
        replacement: &Replacement,
        name: SegmentName,
        manifest: Option<&Manifest>,
    ) -> Result<(), Failure> {
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let written = replacement.target.scratch_path(Scratch::Replacement);
        disk.rename(&written, &dir.join(name.file(SegmentFile::Log)))
            .map_err(Failure::of("replacing a segment"))?;
        disk.sync_dir(dir).map_err(Failure::of_sync("syncing the log's directory"))?;
        replacement
            .index
            .store(disk, dir, name, &replacement.bounds)
            .map_err(Failure::of("writing an index"))?;
        manifest.map_or(Ok(()), |manifest| self.replace_manifest(manifest))
    }
}
