//! Rebuilds a log from the intact frames in its directory.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame;
use quire_protocol::ids::Offset;

use super::{JobOptions, Log};
use crate::aside;
use crate::error::{AppendErrorKind, AppendFramesErrorKind};
use crate::frames::flag_as_compacted;
use crate::salvage::{IntactFrame, IntactFrames};

/// Frames are appended and synced in groups of at most this size, or that of a segment (bytes).
const APPEND_GROUP_BYTES: u64 = 8 * 1024 * 1024;

impl Log {
    /// Whether segments that a reset has set aside may hold committed records beyond the log's end.
    pub fn has_records_aside(&self) -> bool {
        self.aside.reaches_beyond(self.end_offset())
    }

    /// Copies every intact frame, from the log and from the segments that were set aside, to new files, and
    /// drops the rest. Offsets do not change: lost records leave gaps, as after compaction. Returns the gaps.
    /// Blocks on the disk; no job may be running.
    ///
    /// # Errors
    /// On an I/O error. Neither that nor a crash loses an intact frame.
    pub fn salvage(&mut self) -> io::Result<Vec<Range<Offset>>> {
        Ok(self.salvage_unless_archived(Offset::ZERO..Offset::ZERO)?.expect("no offset is archived"))
    }

    /// Like [`Log::salvage`], but stops before the first gap in the `archived` offsets, and then returns `None`. The later frames stay set
    /// aside, so that another salvage can append them once the log has got the archive's frames.
    ///
    /// # Errors
    /// As [`Log::salvage`].
    pub fn salvage_unless_archived(
        &mut self,
        archived: Range<Offset>,
    ) -> io::Result<Option<Vec<Range<Offset>>>> {
        let shared = Arc::clone(&self.shared);
        let (disk, dir, seed) = (&*shared.disk, shared.dir.as_path(), shared.seed);
        let (mut committed, removed_to) = (self.high_watermark(), self.removed_to());
        let live = aside::listed_segments(&self.manifest, Offset::ZERO..self.end_offset());
        let start = IntactFrames::new(disk, dir, seed, self.start_offset(), live, &self.aside).start_offset();
        let is_archived = |gap: Range<Offset>| gap.start.max(archived.start) < gap.end.min(archived.end);
        let lacks_start = is_archived(Offset::ZERO..start);
        self.restart_at(if lacks_start { archived.start } else { start });
        self.run_jobs_and_sync()?;
        if lacks_start {
            return Ok(None);
        }

        let mut frames = IntactFrames::new(disk, dir, seed, start, Vec::new(), &self.aside);
        let (mut gaps, mut next) = (Vec::new(), start);
        let (mut group, mut group_bytes) = (Vec::new(), 0);
        while let Some(intact) = frames.next_frame()? {
            if is_archived(next..intact.covers_from) {
                self.append_synced(group)?;
                return Ok(None);
            }
            if group_bytes + intact.bytes.len() as u64 > APPEND_GROUP_BYTES.min(self.options.segment_bytes) {
                self.append_synced(std::mem::take(&mut group))?;
                group_bytes = 0;
            }
            gaps.extend(Some(next..intact.covers_from).filter(|gap| !gap.is_empty()));
            committed = committed.max(intact.header.durable_floor);
            group_bytes += intact.bytes.len() as u64;
            let end = intact.header.next_offset();
            if self.starts_inside(&intact.bytes) {
                self.restart_with(intact.bytes);
                self.run_jobs_and_sync()?;
            } else {
                if intact.header.is_compacted || !intact.header.follows(next) {
                    // The reset has dropped the record of removals, and a gap may have held tombstones or markers.
                    self.inherit_removals(removed_to.max(end));
                }
                group.push(self.frame_for_offset(next, intact));
            }
            next = end;
        }
        self.append_synced(group)?;
        self.set_high_watermark(committed.clamp(start, next));
        self.aside.mark_log_complete_at(next);
        self.request_checkpoint();
        self.run_jobs_and_sync()?;
        Ok(Some(gaps))
    }

    /// The frame to append at `next`. After a gap it is marked compacted: no other frame may follow one.
    fn frame_for_offset(&self, next: Offset, intact: IntactFrame) -> Bytes {
        if intact.header.follows(next) {
            return intact.bytes;
        }
        flag_as_compacted(self.shared.seed, &intact.header, &intact.bytes[frame::HEADER_LEN..]).into()
    }

    fn append_synced(&mut self, mut frames: Vec<Bytes>) -> io::Result<()> {
        loop {
            let appended = self.append_frames(frames);
            self.run_jobs_and_sync()?;
            match appended {
                Ok(_) => return Ok(()),
                Err(error)
                    if matches!(error.kind, AppendFramesErrorKind::Append(AppendErrorKind::NoSpaceYet)) =>
                {
                    frames = error.frames;
                }
                Err(error) => return Err(io::Error::other(error.kind.to_string())),
            }
        }
    }

    fn run_jobs_and_sync(&mut self) -> io::Result<()> {
        self.run_jobs(JobOptions { sync: true })
            .poisoned
            .map_or(Ok(()), |reason| Err(io::Error::other(reason.to_string())))
    }
}
