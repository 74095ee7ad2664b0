//! Follower operations: appending the leader's frames unchanged, truncating, and resetting.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::batch;
use quire_protocol::frame::{Chain, FrameHeader};
use quire_protocol::ids::Offset;

use super::Log;
use super::removed::RemovalState;
use super::schedule::state::{DueJob, Maintenance};
use crate::checked_frame::CheckedFrame;
use crate::disk::DiskFile;
use crate::error::{AppendErrorKind, AppendFramesError, AppendFramesErrorKind};
use crate::jobs::{JobKind, TruncateDone, TruncateTarget, TruncateWork};
use crate::poison::Poison;
use crate::recovery::DirectoryState;
use crate::retention::RetentionReason;
use crate::suspicion::Suspicion;

impl Log {
    /// Appends a leader's frames byte for byte with one write, and returns their headers in order. Each must
    /// continue the previous frame's offset, leader epoch and chain. A compacted frame may follow a gap, and
    /// its chain is not checked. Either all are appended or none.
    ///
    /// # Errors
    /// Returns the frames with the reason.
    ///
    /// # Panics
    /// If the frames exceed the largest segment.
    pub fn append_frames(&mut self, frames: Vec<Bytes>) -> Result<Vec<FrameHeader>, AppendFramesError> {
        let checked: Result<Vec<CheckedFrame>, _> =
            frames.iter().map(|frame| self.check_frame(frame.clone())).collect();
        let appended = checked.and_then(|checked| self.append_checked_frames(&checked));
        appended.map_err(|kind| AppendFramesError { kind, frames })
    }

    /// Like [`Log::append_frames`], without verifying the checksums again.
    ///
    /// # Errors
    /// If the frames do not continue the log, or cannot be written now.
    ///
    /// # Panics
    /// If the frames exceed the largest segment, or were checked for another partition.
    pub fn append_checked_frames(
        &mut self,
        frames: &[CheckedFrame],
    ) -> Result<Vec<FrameHeader>, AppendFramesErrorKind> {
        let Some(last) = frames.last() else { return Ok(Vec::new()) };
        self.check_continuation(frames)?;

        let headers: Vec<FrameHeader> = frames.iter().map(|frame| *frame.header()).collect();
        let records = last.header().next_offset().since(self.tail.next_offset);
        let bytes: u64 = frames.iter().map(|frame| frame.len() as u64).sum();
        let file = self.prepare_append(bytes, records)?;
        self.gate_compacted_frames(&headers)?;
        if headers.iter().any(|header| header.is_copied) {
            self.gate_copied_frames()?;
        }
        let batches = frames.iter().map(CheckedFrame::batch);
        let is_transactional = batches.clone().any(batch::is_transactional);
        if is_transactional {
            self.gate_transactional_frames(batches.clone())?;
        }
        self.gate_catch_up_frames(&headers)?;

        if self.may_defer(&*file, bytes) {
            self.defer(frames);
        } else {
            self.write_frames(&*file, bytes as usize, frames)?;
        }
        if is_transactional {
            self.track_transactions(&headers, batches);
        }
        self.publish_appended(&headers, frames.iter().map(|frame| (frame.batch(), frame.lowest_timestamp())));
        self.is_chain_known = true;
        Ok(headers)
    }

    /// Holds back the first compacted frame until the manifest has the log version that allows gaps,
    /// and until the offset of the leader's removals is stored.
    fn gate_compacted_frames(&mut self, headers: &[FrameHeader]) -> Result<(), AppendErrorKind> {
        let is_noted = self.manifest.compacted.is_some() && self.removals.is_inheritance_stored();
        if is_noted || !headers.iter().any(|header| header.is_compacted) {
            return Ok(());
        }
        // The error is returned once; the next append triggers another attempt.
        if let Some(refusal) = self.maintenance.allocation.error.take() {
            return Err(refusal);
        }
        self.maintenance.due.insert(DueJob::MarkCompacted);
        Err(AppendErrorKind::NoSpaceYet)
    }

    /// Holds back frames whose durable floor is above this replica's durable end until the checkpoint has
    /// `is_behind` set. Otherwise recovery would treat the floor as proof that a torn frame was synced.
    fn gate_catch_up_frames(&mut self, headers: &[FrameHeader]) -> Result<(), AppendErrorKind> {
        let durable = self.durable.next_offset;
        let Some(last) = headers.iter().rfind(|header| header.durable_floor > durable) else {
            return Ok(());
        };
        if !self.maintenance.checkpoint.is_behind {
            // The error is returned once; the next append triggers another attempt.
            if let Some(refusal) = self.maintenance.allocation.error.take() {
                return Err(refusal);
            }
            self.maintenance.due.insert(DueJob::MarkBehind);
            return Err(AppendErrorKind::NoSpaceYet);
        }
        self.behind_to = last.next_offset();
        Ok(())
    }

    /// Schedules a checkpoint for a replica that has caught up. Until there is one, recovery cannot tell damage to the copied frames, or
    /// to any later ones, from an interrupted write, and cuts the log instead of repairing it.
    pub fn finish_catch_up(&mut self) {
        // Without syncs, a replica's disk is behind the high watermark most of the time.
        let is_needed =
            self.maintenance.checkpoint.is_behind && self.options.is_synced && self.options.repairs_holes;
        if is_needed && self.durable.next_offset >= self.behind_to {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    fn write_frames(
        &mut self,
        file: &dyn DiskFile,
        len: usize,
        frames: &[CheckedFrame],
    ) -> Result<(), AppendErrorKind> {
        let position = self.active.as_ref().expect("space was found in it").segment.position();
        let copy = |out: &mut Vec<u8>| frames.iter().for_each(|frame| out.extend_from_slice(frame));
        let written = match self.stage_for_journal(len, copy) {
            Some(staged) => file.write_at(position, &[IoSlice::new(staged)]),
            None => file.write_at(position, &Vec::from_iter(frames.iter().map(|frame| IoSlice::new(frame)))),
        };
        written.map_err(|error| self.on_write_error(file, position, len, &error))
    }

    fn check_frame(&self, mut bytes: Bytes) -> Result<CheckedFrame, AppendFramesErrorKind> {
        let frame = CheckedFrame::split_from(self.shared.seed, &mut bytes)?;
        if !bytes.is_empty() {
            let offset = frame.header().base_offset;
            return Err(AppendFramesErrorKind::Unfitting { offset, what: "more bytes than one frame" });
        }
        Ok(frame)
    }

    /// Checks that each frame continues the offset, the leader epoch and the chain of the frame before it.
    fn check_continuation(&self, frames: &[CheckedFrame]) -> Result<(), AppendFramesErrorKind> {
        let (mut next, mut epoch) = (self.tail.next_offset, self.tail.leader_epoch);
        let mut chain = self.is_chain_known.then_some(self.tail.chain);
        for frame in frames {
            assert_eq!(frame.seed(), self.shared.seed, "the frame was checked for this partition");
            let header = frame.header();
            let unfitting = |what| Err(AppendFramesErrorKind::Unfitting { offset: header.base_offset, what });
            if !header.follows(next) {
                return unfitting("another offset than the one that follows");
            }
            if header.leader_epoch < epoch {
                return unfitting("an older leader epoch than the frame before");
            }
            let is_linked =
                chain.is_none_or(|previous| header.chain_after(&previous, frame.batch()) == header.chain);
            if !is_linked && !header.is_compacted {
                return unfitting("a chain that does not continue that of the frame before");
            }
            (next, epoch) = (header.next_offset(), header.leader_epoch);
            chain = Some(header.chain);
        }
        Ok(())
    }

    /// Schedules truncation of the log and its derived files to the last frame boundary at or before `to`.
    /// Until a completion reports the cut, appends wait and readers see no change. If it reports
    /// [`super::JobEffects::is_cut_refused`], call [`Log::restart_at`] instead.
    ///
    /// # Panics
    /// If `to` is before the log start.
    pub fn truncate(&mut self, to: Offset) {
        assert!(to >= self.start_offset(), "a log is cut within itself");
        self.maintenance.due.cut = Some(TruncateTarget::End(to));
        self.maintenance.due.is_compaction_known = false;
    }

    /// Like [`Log::truncate`], for committed frames beyond [`Log::compacted_to`]. The owner must know that no replica whose frames this log
    /// has copied was compacted beyond `to`.
    ///
    /// # Panics
    /// If `to` is before the log start.
    pub fn truncate_committed(&mut self, to: Offset) {
        self.truncate(to);
        self.maintenance.due.is_compaction_known = true;
    }

    /// Returns the offset of a [`Log::truncate`] that has not completed.
    pub fn pending_truncation(&self) -> Option<Offset> {
        match self.maintenance.due.cut? {
            TruncateTarget::End(to) => Some(to),
            TruncateTarget::Reset(_) => None,
        }
    }

    /// Resets the log: it continues empty at `at`, in new files, without its damage or failed syncs. Its segments are set aside until it
    /// has passed them again, and the replica is suspect until [`Log::clear_suspicion`]. Takes effect as [`Log::truncate`] does.
    pub fn restart_at(&mut self, at: Offset) {
        self.maintenance.due.cut = Some(TruncateTarget::Reset(at));
        self.maintenance.due.first_frame = None;
        self.maintenance.due.is_for_archive = false;
    }

    /// Like [`Log::restart_at`] or [`Log::restart_with`], for an intact log whose records the archive has or overrules. The replica
    /// loses nothing that it vouched for, so it does not become suspect. No segment is set aside, because a salvage would bring it back.
    pub fn restart_for_archive(&mut self, at: Offset, first_frame: Option<Bytes>) {
        match first_frame {
            Some(frame) => self.restart_with(frame),
            None => self.restart_at(at),
        }
        self.maintenance.due.is_for_archive = true;
    }

    /// Sets the chain that the next frame continues, if the log is empty and has none.
    pub fn continue_chain(&mut self, chain: Chain) {
        if !self.is_chain_known && self.start_offset() == self.end_offset() {
            (self.tail.chain, self.durable.chain, self.is_chain_known) = (chain, chain, true);
        }
    }

    /// Whether this log is empty, and its start lies inside this intact frame. Only [`Log::restart_with`] can add such a frame.
    pub fn starts_inside(&self, frame: &[u8]) -> bool {
        let start = self.start_offset();
        let holds_start = |header: FrameHeader| {
            header.base_offset < start && start < header.next_offset() && header.frame_len() == frame.len()
        };
        start == self.end_offset() && FrameHeader::check(self.shared.seed, frame).is_ok_and(holds_start)
    }

    /// Like [`Log::restart_at`] the log start, but the log then ends after `frame`, which is synced.
    ///
    /// # Panics
    /// Unless the log [starts inside](Log::starts_inside) the frame.
    pub fn restart_with(&mut self, frame: Bytes) {
        assert!(self.starts_inside(&frame), "the frame holds the start of an empty log");
        self.restart_at(self.start_offset());
        self.maintenance.due.first_frame = Some(frame);
    }

    /// Adds the leader's bound on the timestamps of deleted records to this log's, which may lack the records from before it joined.
    pub fn inherit_deleted_times(&mut self, times: DeletedTimes) {
        let first = self.shared.segments().first().map_or(self.start_offset(), |first| first.base_offset());
        let own = self.shared.deleted_times();
        // A leader that is ahead includes records which this log still has. That is better only than no bound at all.
        if first == Offset::ZERO || times.end < first || (own.is_some() && times.end > self.start_offset()) {
            return;
        }

        if own.is_none_or(|own| own.highest < times.highest) {
            self.shared.set_deleted_times(Some(times));
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    /// Schedules moving the log start to `to`, and deleting the whole segments below it. The log start stops at the last stable offset.
    pub fn advance_log_start(&mut self, to: Offset) {
        let to = self.limit_log_start(to);
        if to > self.start_offset() {
            self.delete_segments_before(to, RetentionReason::LogStart);
        }
    }

    /// Like [`Log::advance_log_start`], for a request to delete records. If `to` is inside a frame, the frame
    /// stays whole, and readers skip its earlier records.
    pub fn delete_before(&mut self, to: Offset) {
        let to = self.limit_log_start(to);
        if to > self.start_offset() {
            // A merge may take longer than the request waits, and can start again later.
            if self.compacting.is_merge {
                self.cancel_compaction();
            }
            self.delete_segments_before(to, RetentionReason::Request);
        }
    }

    /// Whether a truncation or reset is pending.
    pub fn is_truncating(&self) -> bool {
        self.maintenance.due.cut.is_some()
    }

    /// Whether the job of a truncation or reset has been handed out.
    pub(super) fn is_truncation_running(&self) -> bool {
        self.maintenance.running == Some(JobKind::Cut)
    }

    pub(super) fn truncate_work(&self, to: TruncateTarget) -> TruncateWork {
        TruncateWork {
            shared: Arc::clone(&self.shared),
            manifest: self.manifest.clone(),
            epochs: self.epochs.clone(),
            unsynced: self.unsynced_files(),
            journal: self.journaling.lease.as_ref().map(|lease| lease.journal.clone()),
            durable_end: self.durable.next_offset,
            to,
            first_frame: self.maintenance.due.first_frame.clone(),
            is_for_archive: self.maintenance.due.is_for_archive,
            is_compaction_known: self.maintenance.due.is_compaction_known,
            index_interval: self.options.index_interval_bytes,
            is_synced: self.options.is_synced,
            may_have_key_index: self.key_indexing.may_have_files,
            is_new: self.maintenance.directory == DirectoryState::Unwritten,
            repairs_holes: self.options.repairs_holes,
            tail: self.is_chain_known.then(|| Box::new(self.tail)),
        }
    }

    /// Applies a completed truncation or reset, and returns the new log end.
    pub(super) fn apply_truncation(&mut self, done: TruncateDone) -> Offset {
        let TruncateDone { manifest, segments, epochs, point, is_chain_known, is_new, aside, transactions } =
            done;
        let end = point.next_offset;
        let is_reset = matches!(self.maintenance.due.cut, Some(TruncateTarget::Reset(_)));
        let damage = transactions.as_ref().and_then(|state| state.damage.clone());
        self.shared.publish_truncation(segments, manifest.log_start..end, transactions);
        self.manifest = manifest;
        self.active = None;
        self.tail = point;
        self.durable = point;
        self.shared.publish_unsynced_from(point.next_offset);
        self.is_chain_known = is_chain_known;
        self.epochs = epochs;
        self.shared.publish_epochs(&self.epochs);
        self.acked_unsynced_to = self.acked_unsynced_to.min(end);
        self.behind_to = self.behind_to.min(end);
        self.flush.unsynced_bytes = 0;
        self.flush.sealed.clear();
        self.flush.written_back = None;
        self.flush.deferred = None;
        self.journaling.on_cut(is_reset);
        self.producers = self.producers.take().filter(|known| known.covers <= end && !is_reset);
        self.producer_snapshot_offset =
            self.producers.as_ref().map_or(self.start_offset(), |known| known.covers);
        if let Some(aside) = aside {
            self.aside = aside;
            self.poison = Poison::default();
            self.corruption = None;
            self.is_marked_corrupt = false;
            let is_unwritten = is_new && self.aside.files().is_empty();
            self.suspicion = if is_unwritten { Suspicion::default() } else { Suspicion::UNCLEAN };
        }
        let is_replaced = is_reset && !self.maintenance.due.is_for_archive;
        let suspicion_update = self.maintenance.due.suspicion_update.take().filter(|_| !is_replaced);
        let directory = if is_new { DirectoryState::Unwritten } else { DirectoryState::InUse };
        self.maintenance = Maintenance::new(directory, end, self.high_watermark());
        self.maintenance.due.suspicion_update = suspicion_update;
        self.reset_compaction_state();
        if self.manifest.compacted.is_none() {
            self.removals = RemovalState::default();
        }
        self.store_rebuilt_transactions();
        self.forget_deleted_damage();
        if damage.is_some_and(|damage| !self.suspend(damage)) {
            self.mark_corrupt();
        }
        end
    }
}
