//! Writes a segment again with its holes filled, and puts the new file in its place.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::ids::Offset;

use super::holes::{self, Hole, SegmentBytes};
use super::{DamagedSegment, Scratch, SegmentRepair};
use crate::disk::{DiskFile, create_fresh};
use crate::frames::FrameSource;
use crate::index::SegmentIndex;
use crate::jobs::{Failure, FailureKind, JobContext, MaintenanceDone};
use crate::manifest::{Manifest, SealedBounds, SegmentFile, SegmentName};
use crate::recovery::{self, FileBytes};
use crate::segment::{Extent, Segment};

const COPY_CHUNK_BYTES: u64 = 1024 * 1024;
/// Bytes between two syncs, so that the disk never has to flush a whole segment at once.
const SYNC_INTERVAL_BYTES: u64 = 16 * 1024 * 1024;

/// A synced and checked file that can replace a damaged segment.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) target: DamagedSegment,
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
}

struct Output {
    file: Arc<dyn DiskFile>,
    len: u64,
}

impl SegmentRepair {
    /// Writes the replacement; `None` if it would be no better than the segment.
    pub(super) fn write_replacement(&self) -> io::Result<Option<Replacement>> {
        let target = &self.target;
        let (first_hole, mut position, base_offset) = self.start_of_replacement();
        let fills = || self.holes.iter().zip(&self.fills.done).skip(first_hole);
        let fetched_bytes = fills().filter_map(|(_, fill)| Some(fill.as_ref()?.len())).sum();
        let is_shortened = base_offset > target.segment.base_offset();
        if (fetched_bytes == 0 && !is_shortened) || (is_shortened && !target.is_sealed) {
            return Ok(None);
        }
        let (disk, path) = (&*target.shared.disk, target.scratch_path(Scratch::Replacement));
        let (damaged, mut output) = (target.open()?, Output { file: create_fresh(disk, &path)?, len: 0 });
        for (hole, fill) in fills() {
            let Some((fill, fetched)) = fill.as_ref().zip(self.fills.file.clone()) else { continue };
            output.copy(&damaged, position..hole.bytes.start)?;
            output.copy(&FileBytes(fetched), fill.bytes.clone())?;
            position = hole.bytes.end;
        }
        output.copy(&damaged, position..target.bounds.len)?;
        let len = output.len;
        if !target.is_sealed {
            // The next recovery judges what follows the last good frame.
            output.copy(&damaged, target.bounds.len..damaged.len)?;
        }
        output.file.sync_data()?;
        let (holes, index) = holes::find(&SegmentBytes::open(disk, &path)?, target, base_offset, len, None)?;
        let max_timestamp = index.max_timestamp().unwrap_or(target.bounds.max_timestamp);
        let bounds = SealedBounds { len, max_timestamp, ..target.bounds };
        Ok(Some(Replacement { target: target.clone(), base_offset, bounds, index, holes, fetched_bytes }))
    }

    /// Returns the first hole, the first byte and the first offset that the replacement has. It begins behind any damage before the log
    /// start, because no replica may have those frames any more.
    fn start_of_replacement(&self) -> (usize, u64, Offset) {
        let log_start = self.target.log_start;
        let mut start = (0, 0, self.target.segment.base_offset());
        for (at, (hole, fill)) in self.holes.iter().zip(&self.fills.done).enumerate() {
            match fill {
                None if hole.offsets.end <= log_start => start = (at + 1, hole.bytes.end, hole.offsets.end),
                Some(fill) if fill.offsets.start > hole.offsets.start => {
                    start = (at, hole.bytes.start, fill.offsets.start);
                }
                _ => break,
            }
        }
        start
    }
}

impl Output {
    fn copy(&mut self, source: &impl FrameSource<Error = io::Error>, range: Range<u64>) -> io::Result<()> {
        for start in range.clone().step_by(COPY_CHUNK_BYTES as usize) {
            let chunk = source.bytes(start..range.end.min(start + COPY_CHUNK_BYTES))?;
            self.file.write_at(self.len, &[IoSlice::new(&chunk)])?;
            let before = self.len;
            self.len += chunk.len() as u64;
            if before / SYNC_INTERVAL_BYTES < self.len / SYNC_INTERVAL_BYTES {
                self.file.sync_data()?;
            }
        }
        Ok(())
    }
}

impl JobContext {
    /// Renames the replacement, and then updates the indexes and the manifest. After a crash in between, the old ones still describe it:
    /// they may only overstate its timestamps. A replacement with a new name is garbage until the manifest lists it.
    pub(crate) fn install_replacement(&self, work: InstallWork) -> Result<MaintenanceDone, Failure> {
        let InstallWork { replacement, place, name, manifest } = work;
        let (target, old) = (&replacement.target, &replacement.target.segment);
        let installed = self.install_files(&replacement, name, manifest.as_ref());
        if let Err(failure) = installed {
            target.remove_scratch_files();
            if name != old.name() && failure.kind != FailureKind::Fatal {
                recovery::remove_segment(&*self.disk, &self.dir, name);
            }
            return Err(failure);
        }
        let extent = Extent::of(&replacement.bounds);
        let segment = Segment::for_existing_file(name, old.size_limit(), old.index_interval(), extent, None);
        segment.inherit_age(std::slice::from_ref(old));
        segment.set_last_append_time(old.last_append_time());
        target.shared.swap_segments(place..place + 1, vec![Arc::new(segment)]);
        if name != old.name() {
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
