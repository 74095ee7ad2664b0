//! Copies the tail of a log to new files, because a sync or a write of the old ones failed.
//!
//! The kernel marks pages clean even if it could not write them, and a file system without a journal may have lost their block
//! mapping. Later writes to such a file can be lost too, although every sync succeeds. So every frame after the recovery point moves:
//!
//! ```text
//!   old file      ├─ synced ─────────┼─ checked, copied ─┼─ not intact ─┤
//!                                recovery point
//!   new files                        ├─ synced ──────────┤ appends go on in the next
//! ```
//! Each source is copied to a segment of its own, so that its timestamps stay true. One manifest change replaces the old
//! segments with the new ones; until then the log is unchanged.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::Timestamp;
use quire_protocol::limits;

use super::OpenContext;
use super::scan::ScannedSegment;
use super::unclean::RecoveryStart;
use crate::index::SegmentIndex;
use crate::jobs::Failure;
use crate::manifest::{Manifest, SEGMENT_LEN_MAX, SealedBounds, SegmentEntry};
use crate::output::{OutputOptions, SegmentWriter};

pub(super) struct TailRewrite {
    outputs: SegmentWriter,
    /// The segments still to copy, starting with the one that holds the next frame.
    sources: VecDeque<SegmentEntry>,
    next_serial: u32,
    /// The part of the recovery point's segment that stays in place.
    front: Option<(SegmentEntry, SegmentIndex)>,
    /// The first failure, which stops the copy.
    failure: Option<Failure>,
}

impl TailRewrite {
    /// Prepares the copy. Call it before `pieces` are scanned.
    pub(super) fn new(
        opening: &OpenContext<'_>,
        manifest: &Manifest,
        start: &RecoveryStart,
        pieces: &[ScannedSegment<'_>],
    ) -> TailRewrite {
        let mut outputs = SegmentWriter::new(OutputOptions {
            disk: opening.disk.clone(),
            dir: opening.dir.clone(),
            segment_bytes: SEGMENT_LEN_MAX,
            span_ms_max: u64::MAX,
            index_interval: opening.options.index_interval_bytes,
        });
        outputs.start_at(start.point.next_offset);
        let front = pieces.first().filter(|piece| piece.position > 0).map(|piece| {
            let listed_time =
                piece.entry.sealed.map_or(Timestamp(i64::MIN), |listed| listed.last_append_time);
            let sealed = SealedBounds {
                end_offset: start.point.next_offset,
                len: piece.position,
                // Retention may have corrected the manifest's time to a later one.
                last_append_time: listed_time.max(start.point.last_append_time),
                max_timestamp: piece.index.max_timestamp().unwrap_or(Timestamp(i64::MIN)),
            };
            (SegmentEntry { sealed: Some(sealed), ..piece.entry }, piece.index.clone())
        });
        TailRewrite {
            outputs,
            sources: pieces.iter().map(|piece| piece.entry).collect(),
            next_serial: manifest.next_serial,
            front,
            failure: None,
        }
    }

    pub(super) fn push(&mut self, frame: &FrameHeader, batch: Bytes) {
        if self.failure.is_none() {
            self.failure = self.copy_frame(frame, batch).err();
        }
    }

    fn copy_frame(&mut self, frame: &FrameHeader, batch: Bytes) -> Result<(), Failure> {
        while self.sources.get(1).is_some_and(|next| next.name.base_offset <= frame.base_offset) {
            self.finish_source_segment()?;
        }
        if self.outputs.spare_serial.is_none() {
            self.outputs.spare_serial = Some(self.next_serial);
            self.next_serial += 1;
        }
        let is_compacted = self.sources.front().is_some_and(|source| source.is_compacted);
        let fits = self.outputs.ensure_segment(frame, is_compacted)?;
        assert!(fits, "a copy of a segment fits a segment");
        self.outputs.push(frame, [Bytes::copy_from_slice(&frame.encode()), batch])
    }

    fn finish_source_segment(&mut self) -> Result<(), Failure> {
        let before = self.outputs.done.len();
        self.outputs.finish_segment()?;
        let listed = self.sources.pop_front().and_then(|source| source.sealed);
        let copy = self.outputs.done.get_mut(before).and_then(|copy| copy.sealed.as_mut());
        // Prefer the manifest's time, which retention may have corrected.
        if let (Some(copy), Some(listed)) = (copy, listed)
            && copy.end_offset == listed.end_offset
        {
            copy.last_append_time = listed.last_append_time;
        }
        Ok(())
    }

    /// Syncs the copies and puts them in place of `manifest`'s entries from `start` on. The caller stores it.
    pub(super) fn swap_into_manifest(
        &mut self,
        opening: &OpenContext<'_>,
        manifest: &mut Manifest,
        start: usize,
    ) -> Result<(), Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        self.finish_source_segment()?;
        self.outputs.finish_all()?;
        manifest.segments.truncate(start);
        if let Some((entry, index)) = &self.front {
            let sealed = entry.sealed.expect("it ends at the recovery point");
            let stored = index.store(&*opening.disk, &opening.dir, entry.name, &sealed);
            stored.map_err(Failure::of("writing an index"))?;
            manifest.segments.push(*entry);
        }
        manifest.segments.extend(&self.outputs.done);
        if manifest.segments.len() > limits::SEGMENTS_MAX {
            let error =
                io::Error::new(io::ErrorKind::StorageFull, "the log has as many segments as it may have");
            return Err(Failure::of("adding a segment")(error));
        }
        manifest.next_serial = self.next_serial;
        Ok(())
    }

    pub(super) fn discard(mut self) {
        self.outputs.discard();
    }
}
