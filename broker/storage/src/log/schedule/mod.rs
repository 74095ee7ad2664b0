//! Schedules a log's jobs and applies their results.
//!
//! One sync and one maintenance job (allocation, rolling, retention, checkpoints) can run at the same time.
//! Appends continue during a sync, and the next sync covers all of them: group commit without a timer.

mod pieces;
pub(super) mod state;

use std::io;
use std::sync::Arc;

use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits;

use self::state::{AllocationStatus, Deletion, DueJob, SpaceJob};
use super::direct::Deferral;
use super::{ActiveSegment, Log};
use crate::checkpoint::Checkpoint;
use crate::disk::DiskFile;
use crate::error::AppendErrorKind;
use crate::floor::{Purpose, is_below_floor};
use crate::jobs::{
    CheckpointWork, Failure, FailureKind, IndexToStore, Job, JobContext, JobDone, JobKind, MaintenanceDone,
    MaintenanceWork, OpenSegmentWork, Outcome, PreallocateWork, RetentionWork, RollWork, SuspicionUpdate,
    SyncWork, TruncateTarget,
};
use crate::manifest::{CompactionProgress, Manifest, SealedBounds, SegmentEntry, SegmentName};
use crate::poison::PoisonReason;
use crate::recovery::DirectoryState;
use crate::retention::{DeletedRange, RetentionReason};
use crate::segment::Segment;
use crate::suspicion::Suspicion;

/// The first allocation for a segment, and so the disk usage of a log with a few records (bytes).
const FIRST_ALLOCATION_BYTES: u64 = 64 * 1024;
/// The largest preallocation step while the disk keeps up (bytes).
const ALLOCATION_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The largest preallocation step of a log with small syncs (bytes).
const SMALL_SYNC_ALLOCATION_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The most zeros in one job while the jobs keep up (bytes). The log's next sync waits for them, because they are in its file.
const ZERO_FILL_BYTES_MAX: u64 = 512 * 1024;
/// Below this average sync size (bytes), preallocated space is filled with zeros: syncing rewritten blocks
/// changes no metadata. Throughput relative to bare synced writes, with and without zeros: 1.1 and 0.8
/// for 64 KiB batches, equal for 256 KiB, 0.6 and 0.9 for 1 MiB, since all is written twice.
const SMALL_SYNC_BYTES: u64 = 128 * 1024;

/// The caller's options for [`Log::next_job`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobOptions {
    /// Whether to sync everything appended so far.
    pub sync: bool,
}

/// The effects of a completed job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobEffects {
    /// The new durable end, if the job moved it.
    pub durable_end: Option<Offset>,
    /// The new log start, if the job moved it.
    pub log_start: Option<Offset>,
    /// The records that were deleted, if any were.
    pub retained: Option<DeletedRange>,
    /// Why the log accepts no more records, if this job failed fatally.
    pub poisoned: Option<PoisonReason>,
    /// Whether an allocation has ended. Retry appends that got `NoSpaceYet`: they now succeed or fail.
    pub space: bool,
    /// The new log end, if the log was truncated or reset.
    pub cut: Option<Offset>,
    /// Whether the cut was a reset, which leaves the log empty or with the frame of [`Log::restart_with`].
    pub is_reset: bool,
    /// Whether truncation was impossible and the log is unchanged: compaction has removed records in favour
    /// of ones beyond the cut, or the log start is not a frame boundary. The log must be reset instead.
    pub is_cut_refused: bool,
}

#[derive(Debug, Default)]
pub(super) struct FlushState {
    pub(super) is_running: bool,
    pub(super) unsynced_bytes: u64,
    /// Moving average of the bytes that a sync covers; 0 before the first.
    average_bytes: u64,
    /// Sealed segments with unsynced frames, in order.
    pub(super) sealed: Vec<UnsyncedSegment>,
    /// During a sync in pieces, the bytes written back after the durable end.
    pub(super) written_back: Option<u64>,
    /// The log is idle, and closes its files once they are synced.
    pub(super) closes_files: bool,
    /// Set from an append that is left to a sync until that sync has ended.
    pub(super) deferred: Option<Deferral>,
}

/// The file of a sealed segment that still needs a sync.
#[derive(Debug)]
pub(super) struct UnsyncedSegment {
    pub(super) file: Arc<dyn DiskFile>,
    /// The point after the segment's last frame.
    end: Checkpoint,
}

impl Log {
    /// Returns the next due job. Run it on a thread that may block, and pass its result to [`Log::complete`].
    /// After appends and completions, call this until it returns `None`. At most one sync, one maintenance
    /// job, one step each of a compaction and a repair, and two steps of the key index are outstanding at a time.
    pub fn next_job(&mut self, want: JobOptions) -> Option<Job> {
        if self.is_poisoned() || self.is_corrupt() {
            self.journaling.discard_staged();
        }
        // A reset replaces damaged files and those whose I/O failed, so it runs on a poisoned log too.
        let is_reset = matches!(self.maintenance.due.cut, Some(TruncateTarget::Reset(_)));
        if self.is_poisoned() && !is_reset {
            // A compaction holds memory, and other logs wait for it to end.
            self.cancel_compaction();
            return self.next_compaction().or_else(|| self.next_repair_job());
        }
        if self.is_truncating() || self.is_corrupt() {
            self.cancel_compaction();
        }
        // Deferred frames come first, because appends wait for them, and a cut reads the file.
        if self.flush.deferred.is_some()
            && !self.is_poisoned()
            && let Some(sync) = self.next_sync()
        {
            return Some(Job::sync(sync));
        }
        // The owner waits for a requested cut, so it runs even on a corrupt log.
        if self.is_corrupt() && !self.is_truncating() {
            self.key_indexing.report_corrupt_log();
            let sync = self.is_segment_sync_due().then(|| self.next_sync()).flatten();
            return sync
                .map(Job::sync)
                .or_else(|| self.next_job_of_corrupt_log())
                .or_else(|| self.next_compaction())
                .or_else(|| self.next_repair_job());
        }
        // A sync in pieces, or one that the journal has refused, is finished without another request.
        let is_unfinished = self.flush.written_back.is_some() || self.journaling.was_refused;
        let is_sync_wanted = (want.sync || is_unfinished) && self.flush.unsynced_bytes > 0;
        if (is_sync_wanted || self.is_segment_sync_due())
            && !self.is_truncating()
            && let Some(job) = self
                .next_journal_work()
                .map(|work| Job::journal(work, self.tail))
                .or_else(|| self.next_partial_sync())
                .or_else(|| self.next_sync().map(Job::sync))
        {
            return Some(job);
        }
        // A cut waits for the running sync and a cancelled compaction. It syncs the other frames itself.
        let is_waiting = self.is_truncating() && (self.flush.is_running || self.compacting.is_busy());
        if self.maintenance.running.is_none()
            && !is_waiting
            && let Some(work) = self.next_maintenance()
        {
            return Some(self.maintenance_job(work));
        }
        self.next_compaction().or_else(|| self.next_repair_job()).or_else(|| self.next_key_index_job())
    }

    /// Returns the only maintenance jobs that a corrupt log runs: storing the suspicion for the next open,
    /// and replacing a repaired segment.
    fn next_job_of_corrupt_log(&mut self) -> Option<Job> {
        if self.maintenance.running.is_some() {
            return None;
        }
        let update = self.maintenance.due.suspicion_update.take().map(MaintenanceWork::UpdateSuspicion);
        let work = update.or_else(|| self.install_work().map(MaintenanceWork::InstallRepair))?;
        Some(self.maintenance_job(work))
    }

    pub(super) fn maintenance_job(&mut self, work: MaintenanceWork) -> Job {
        let job = Job::maintenance(self.job_context(), work);
        self.maintenance.running = Some(job.kind());
        if matches!(job.kind(), JobKind::Grow | JobKind::Roll) {
            self.maintenance.allocation.may_use_floor = false;
        }
        self.publish_compaction_bounds();
        job
    }

    pub(super) fn job_context(&self) -> JobContext {
        JobContext {
            disk: Arc::clone(&self.shared.disk),
            dir: self.shared.dir.clone(),
            floor: self.options.floor.clone(),
            append_purpose: if self.maintenance.allocation.may_use_floor {
                Purpose::InFlightRecords
            } else {
                Purpose::Append
            },
            is_marked_clean: self.maintenance.directory == DirectoryState::MarkedClean,
        }
    }

    /// Applies the result of a job.
    pub fn complete(&mut self, done: JobDone) -> JobEffects {
        match done.outcome {
            Outcome::Synced { point, bytes, result } => {
                let space = self.end_direct_write();
                JobEffects { space, ..self.on_sync_result(point, bytes, result) }
            }
            Outcome::Journaled { point, bytes, deadline } => self.on_journal_result(point, bytes, deadline),
            Outcome::WrittenBack { result } => self.end_sync(result).unwrap_or_default(),
            Outcome::Maintenance { result } => self.on_maintenance_result(result.map(|done| *done)),
            Outcome::Compacted { result } => self.on_compaction_step(*result),
            Outcome::KeysIndexed { step, result } => {
                self.on_key_index_step(&step, result);
                JobEffects::default()
            }
            Outcome::Repair { result } => {
                self.on_repair_step(result.map(|outcome| *outcome));
                JobEffects::default()
            }
            Outcome::KeyIndexDeleted { result } => {
                self.on_key_index_deleted(result);
                JobEffects::default()
            }
        }
    }

    /// Runs every due job on this thread, for owners that may block.
    pub fn run_jobs(&mut self, want: JobOptions) -> JobEffects {
        let mut all = JobEffects::default();
        while let Some(job) = self.next_job(want) {
            let completed = self.complete(job.run());
            all.durable_end = completed.durable_end.or(all.durable_end);
            all.log_start = completed.log_start.or(all.log_start);
            all.retained = completed.retained.or(all.retained);
            all.poisoned = all.poisoned.or(completed.poisoned);
            all.space |= completed.space;
            all.cut = completed.cut.or(all.cut);
            all.is_reset |= completed.is_reset;
            all.is_cut_refused |= completed.is_cut_refused;
        }
        all
    }

    pub(crate) fn segments(&self) -> Arc<Vec<Arc<Segment>>> {
        self.shared.segments()
    }

    pub(crate) fn segment_age_ms(&self) -> u64 {
        self.options.segment_age_ms
    }

    /// The append time of the active segment's first frame, if it has one.
    pub(crate) fn oldest_active_append_time(&self) -> Option<Timestamp> {
        self.active.as_ref()?.segment.first_append_time()
    }

    pub(crate) fn delete_segments_before(&mut self, offset: Offset, reason: RetentionReason) {
        // Recovery starts at the checkpoint, and needs its segment or the next one.
        if offset > self.maintenance.checkpoint.offset {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
        self.maintenance.due.deletion = Some(Deletion { before: offset, is_segment_end: false });
        self.maintenance.retention_reason = Some(reason);
    }

    /// Like [`Log::delete_segments_before`], for a segment boundary. Does nothing if compaction removes it first.
    pub(crate) fn delete_to_boundary(&mut self, offset: Offset, reason: RetentionReason) {
        // A requested log start that deletes more is not replaced, because the request may not come again.
        if self.maintenance.due.deletion.is_some_and(|due| !due.is_segment_end && due.before >= offset) {
            return;
        }
        self.delete_segments_before(offset, reason);
        self.maintenance.due.deletion = Some(Deletion { before: offset, is_segment_end: true });
    }

    /// Records a check of record ages, and returns the uptime (ms) of the previous check.
    pub(crate) fn record_age_check(&mut self, uptime_ms: u64) -> Option<u64> {
        self.maintenance.ages_checked_at_ms.replace(uptime_ms)
    }

    pub(crate) fn seal_active(&mut self) {
        self.maintenance.due.insert(DueJob::Seal);
    }

    pub(super) fn next_sync(&mut self) -> Option<SyncWork> {
        let journaled_bytes = self.journaling.journaled_bytes();
        if self.flush.is_running || self.flush.unsynced_bytes + journaled_bytes == 0 {
            return None;
        }
        self.flush.is_running = true;
        self.flush.written_back = None;
        self.journaling.on_sync_started(true);
        Some(SyncWork {
            shared: Arc::clone(&self.shared),
            direct: self.take_direct_write(),
            files: self.unsynced_files(),
            point: self.tail,
            bytes: self.flush.unsynced_bytes,
            journaled_bytes,
        })
    }

    /// The files with frames that no sync of their own has covered, in the order in which they were written.
    pub(super) fn unsynced_files(&self) -> Vec<Arc<dyn DiskFile>> {
        let sealed = self.flush.sealed.iter().map(|unsynced| Arc::clone(&unsynced.file));
        let active = self.active.as_ref().filter(|active| active.segment.end() > self.synced_end());
        sealed.chain(active.and_then(|active| active.file.clone())).collect()
    }

    fn next_maintenance(&mut self) -> Option<MaintenanceWork> {
        match self.maintenance.due.cut {
            Some(TruncateTarget::End(to)) if self.is_truncation_noop(to) => {
                return Some(MaintenanceWork::CutNothing);
            }
            Some(to) => {
                self.key_indexing.retire_index();
                return Some(MaintenanceWork::Cut(self.truncate_work(to)));
            }
            None => {}
        }
        if let Some(suspicion_update) = self.maintenance.due.suspicion_update.take() {
            return Some(MaintenanceWork::UpdateSuspicion(suspicion_update));
        }
        if let Some(files) = self.aside.take_replaced(self.durable.next_offset) {
            return Some(MaintenanceWork::DeleteAside(files));
        }
        // `request_allocation` can ask for a roll at any time, and a sync writes deferred frames only to the active segment.
        let has_deferred_frames = self.flush.deferred.is_some();
        let wanted = self.maintenance.due.space.take_if(|_| !has_deferred_frames);
        self.maintenance.allocation.is_for_append = wanted.is_some();
        if let Some(wanted) = wanted {
            return Some(match wanted {
                SpaceJob::Open => self.open_work()?,
                SpaceJob::Grow { end } => self.preallocate_work(end)?,
                SpaceJob::Roll { bytes } => self.roll_work(bytes),
            });
        }
        if self.maintenance.due.remove(DueJob::MarkCompacted) {
            self.maintenance.allocation.is_for_append = true;
            let compacted = self.manifest.compacted.or(Some(CompactionProgress::default()));
            let manifest = Manifest { compacted, ..self.manifest.clone() };
            let removals = self.removals.start_inheriting(&manifest, self.durable.next_offset);
            return Some(MaintenanceWork::MarkCompacted(manifest, removals));
        }
        if self.maintenance.due.remove(DueJob::MarkTransactional) && !self.manifest.is_transactional {
            self.maintenance.allocation.is_for_append = true;
            return Some(self.mark_transactional_work());
        }
        if self.maintenance.due.remove(DueJob::MarkCopied) && !self.manifest.has_copies {
            #[cfg(feature = "mutants")]
            if crate::mutant::flags_copies_as_compacted() {
                self.manifest.compacted.get_or_insert_default();
            }
            self.maintenance.allocation.is_for_append = true;
            return Some(MaintenanceWork::MarkCopied(Manifest { has_copies: true, ..self.manifest.clone() }));
        }
        // Tried once per waiting append, so that jobs that free space can run in between.
        let may_checkpoint = self.maintenance.directory != DirectoryState::Unwritten && self.may_checkpoint();
        if may_checkpoint && self.maintenance.due.remove(DueJob::MarkBehind) {
            self.maintenance.allocation.is_for_append = true;
            return Some(MaintenanceWork::Checkpoint(self.checkpoint_work(true)));
        }
        if self.flush.deferred.is_none()
            && self.maintenance.due.remove(DueJob::Seal)
            && self.has_frames_in_last_segment()
        {
            return Some(self.roll_work(0));
        }
        if self.is_growth_due() {
            return self.preallocate_work(0);
        }
        if let Some(work) = self.swap_work() {
            return Some(MaintenanceWork::Swap(work));
        }
        if let Some(work) = self.install_work() {
            return Some(MaintenanceWork::InstallRepair(work));
        }
        // Deletion frees space, so it does not wait for a checkpoint that failed; recovery then just reads
        // more. It does wait for a running compaction.
        if let Some(Deletion { before, .. }) = self.maintenance.due.deletion
            && (before <= self.maintenance.checkpoint.offset
                || self.maintenance.checkpoint.is_overdue && self.is_durable_to(before))
            && !self.compacting.is_busy()
        {
            self.maintenance.due.deletion = None;
            return self.retention_work(before);
        }
        if may_checkpoint && self.maintenance.due.remove(DueJob::Checkpoint) {
            self.maintenance.checkpoint.is_overdue = true;
            return Some(MaintenanceWork::Checkpoint(self.checkpoint_work(false)));
        }
        if self.maintenance.due.remove(DueJob::MarkSynced) && self.needs_synced_marker() {
            self.maintenance.marked_end = self.synced_end();
            return Some(MaintenanceWork::MarkSynced(self.maintenance.marked_end));
        }
        None
    }

    /// Whether recovery could mistake damage to synced frames for a torn tail: neither the checkpoint nor a marker covers them, and
    /// the journal has no copy.
    pub fn needs_synced_marker(&self) -> bool {
        let covered_end = self.maintenance.checkpoint.offset.max(self.maintenance.marked_end);
        let is_checkpoint_due = self.maintenance.due.contains(DueJob::Checkpoint);
        covered_end < self.synced_end() && !is_checkpoint_due && !self.is_poisoned() && !self.is_corrupt()
    }

    /// Schedules the marker that [`Log::needs_synced_marker`] asks for. It costs one sync.
    pub fn request_synced_marker(&mut self) {
        self.maintenance.due.insert(DueJob::MarkSynced);
    }

    /// Whether the log reaches this offset after a power loss, once the segments before it are deleted.
    fn is_durable_to(&self, offset: Offset) -> bool {
        let is_boundary = |entry: &SegmentEntry| {
            entry.name.base_offset == offset || entry.sealed.is_some_and(|sealed| sealed.end_offset == offset)
        };
        offset <= self.durable.next_offset || self.manifest.segments.iter().any(is_boundary)
    }

    /// Whether truncating at `to` would only seal a segment. Doing that at every leader change would give a
    /// quiet log many segments. An empty leader epoch at the log end does need truncating.
    fn is_truncation_noop(&self, to: Offset) -> bool {
        let end = self.tail.next_offset;
        to >= end && self.epochs.latest().is_none_or(|latest| latest.start_offset < end)
    }

    /// Whether a roll would let retention and compaction reach more frames. They leave the last segment alone, also one that a
    /// truncation has sealed.
    fn has_frames_in_last_segment(&self) -> bool {
        self.shared.segments().last().is_some_and(|last| !last.is_empty())
    }

    fn open_work(&self) -> Option<MaintenanceWork> {
        let active = self.active.as_ref().filter(|active| active.file.is_none())?;
        Some(MaintenanceWork::Open(OpenSegmentWork {
            shared: Arc::clone(&self.shared),
            segment: Arc::clone(&active.segment),
            repairs_holes: self.options.repairs_holes,
        }))
    }

    /// Returns how much allocated space should stay ahead of appends (bytes).
    fn allocation_margin(&self, active: &ActiveSegment) -> u64 {
        self.allocation_step(active.writable / 2) / 2
    }

    fn is_growth_due(&self) -> bool {
        let Some(active) = self.active.as_ref().filter(|active| active.file.is_some()) else {
            return false;
        };
        let left = active.writable.saturating_sub(active.segment.position());
        !self.has_allocation_failed()
            && active.writable < active.segment.size_limit()
            && left < self.allocation_margin(active)
    }

    /// Returns the job that extends the active segment by one step or one fill of zeros, and at least to `needed` (bytes).
    fn preallocate_work(&self, needed: u64) -> Option<MaintenanceWork> {
        let active = self.active.as_ref().filter(|active| active.writable < needed || needed == 0)?;
        let step = self.allocation_step(active.writable);
        // Small jobs that fall behind would always be due, and so postpone checkpoints and retention.
        let keeps_up = active.segment.position() + self.allocation_margin(active) / 2 <= active.writable;
        let step = if self.fills_with_zeros() && keeps_up { step.min(ZERO_FILL_BYTES_MAX) } else { step };
        let end = (active.writable + step).min(active.segment.size_limit()).max(needed);
        Some(MaintenanceWork::Grow(PreallocateWork {
            segment: active.segment.name(),
            is_repairable: self.options.repairs_holes && !active.segment.is_empty(),
            from: active.writable,
            needed,
            end,
            is_zeroed: self.fills_with_zeros() || self.maintenance.allocation.is_unreserved,
        }))
    }

    fn roll_work(&self, bytes: u64) -> MaintenanceWork {
        let size_limit = self.options.segment_bytes;
        // A log that filled a segment will fill the next; one that is sealed by age stays small.
        let filled = self.active.as_ref().map_or(0, |active| active.segment.position());
        let first = self.allocation_step(filled / 8).min(size_limit).max(bytes);
        // Appends wait for a roll. But after a full disk, only zeros prove that the large reserve in `bytes` is writable.
        let skips_zeros = first > ZERO_FILL_BYTES_MAX && bytes <= ZERO_FILL_BYTES_MAX;
        MaintenanceWork::Roll(RollWork {
            shared: Arc::clone(&self.shared),
            manifest: self.manifest.clone(),
            active: self.active.as_ref().map(|active| Arc::clone(&active.segment)),
            base_offset: self.tail.next_offset,
            needed: bytes,
            end: first,
            is_zeroed: self.fills_with_zeros() && !skips_zeros || self.maintenance.allocation.is_unreserved,
            is_first: self.maintenance.directory == DirectoryState::Unwritten,
            repairs_holes: self.options.repairs_holes,
        })
    }

    fn retention_work(&self, from: Offset) -> Option<MaintenanceWork> {
        let mut manifest = self.manifest.clone();
        let is_gone = |sealed: Option<SealedBounds>| sealed.is_some_and(|sealed| sealed.end_offset <= from);
        let gone = manifest.segments.iter().take_while(|entry| is_gone(entry.sealed)).count();
        let removed: Vec<SegmentName> = manifest.segments.drain(..gone).map(|entry| entry.name).collect();
        if removed.is_empty() && from <= manifest.log_start {
            return None;
        }
        manifest.log_start = manifest.log_start.max(from);
        Some(MaintenanceWork::Retain(RetentionWork { shared: Arc::clone(&self.shared), manifest, removed }))
    }

    pub(super) fn is_checkpoint_near(&self) -> bool {
        self.maintenance.due.contains(DueJob::Checkpoint)
            || self.maintenance.checkpoint.bytes_synced_since >= self.options.checkpoint_interval_bytes / 2
    }

    /// Builds a checkpoint job. `is_behind` forces that flag, for frames that wait to be appended.
    pub(super) fn checkpoint_work(&mut self, is_behind: bool) -> CheckpointWork {
        let checkpoint = Checkpoint {
            high_watermark: self.high_watermark(),
            is_synced: self.options.is_synced && self.durable.next_offset >= self.acked_unsynced_to,
            is_behind: is_behind || self.durable.next_offset < self.behind_to,
            ..self.durable
        };
        // Cleared now and not on completion: this checkpoint must not cover frames from behind that are
        // appended while it is written.
        self.maintenance.checkpoint.is_behind &= checkpoint.is_behind;
        // Bytes that are synced while this checkpoint is written count towards the next.
        self.maintenance.checkpoint.bytes_synced_since = 0;
        let durable = self.durable.next_offset;
        let producers = self.producers.take_if(|known| known.covers <= durable);
        let timestamps = self.encode_timestamps();
        let has_new_timestamps = !timestamps.is_empty() && timestamps != self.stored_timestamps;
        if has_new_timestamps {
            self.stored_timestamps.clone_from(&timestamps);
        }
        CheckpointWork {
            timestamps: has_new_timestamps.then_some(timestamps),
            checkpoint,
            epochs: self.epochs.clone(),
            indexes: self.unstored_indexes(),
            producers,
            transactions: self.transaction_snapshot().map(Box::new),
            removals: self.removals.start_store(&self.manifest, durable),
        }
    }

    /// Returns the indexes, up to the durable end, that are newer than their files.
    fn unstored_indexes(&self) -> Vec<IndexToStore> {
        let mut indexes = Vec::new();
        for segment in self.shared.segments().iter() {
            let is_active = self.active.as_ref().is_some_and(|active| Arc::ptr_eq(&active.segment, segment));
            let mut sealed = segment.sealed_bounds();
            if self.durable.segment_serial == segment.name().serial {
                (sealed.end_offset, sealed.len) = (self.durable.next_offset, self.durable.position);
            } else if segment.end() > self.durable.next_offset || segment.position() == 0 {
                continue;
            }
            if is_active && segment.recovered_index_len == Some(sealed.len) {
                continue;
            }
            if let Some(index) = segment.unstored_index(sealed.len) {
                let is_final = !is_active && sealed.len == segment.position();
                indexes.push(IndexToStore { segment: Arc::clone(segment), sealed, index, is_final });
            }
        }
        indexes
    }

    /// Ends a sync or a piece of one. On failure, poisons the log and returns that completion.
    fn end_sync(&mut self, result: io::Result<()>) -> Option<JobEffects> {
        self.flush.is_running = false;
        let reason = self.poison("sync", &result.err()?);
        Some(JobEffects { poisoned: Some((*reason).clone()), ..JobEffects::default() })
    }

    fn on_sync_result(&mut self, point: Checkpoint, bytes: u64, result: io::Result<()>) -> JobEffects {
        // The kernel's own error comes first, because a lack of space needs no restart.
        let result = match result {
            Ok(()) if self.journaling.has_lost_frames() => Err(io::Error::other("the disk has lost a write")),
            result => result,
        };
        if let Some(failed) = self.end_sync(result) {
            return failed;
        }
        self.journaling.on_segments_synced();
        self.flush.sealed.retain(|unsynced| unsynced.end.next_offset > point.next_offset);
        if std::mem::take(&mut self.flush.closes_files) {
            self.close_idle_files();
        }
        match bytes {
            0 => JobEffects::default(),
            _ => self.advance_durable_end(point, bytes),
        }
    }

    fn on_journal_result(&mut self, point: Checkpoint, bytes: u64, deadline: Option<u64>) -> JobEffects {
        self.flush.is_running = false;
        let Some(deadline) = deadline else {
            self.journaling.on_refused();
            return JobEffects::default();
        };
        self.journaling.on_journaled(self.durable.next_offset, bytes, deadline);
        self.advance_durable_end(point, bytes)
    }

    fn advance_durable_end(&mut self, point: Checkpoint, bytes: u64) -> JobEffects {
        assert!(point.next_offset > self.durable.next_offset, "a sync covers what was unsynced");
        if self.durable.next_offset < self.acked_unsynced_to && self.acked_unsynced_to <= point.next_offset {
            // Every acknowledged record is synced now, so the checkpoint can set `is_synced` again.
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
        self.durable = point;
        self.shared.publish_unsynced_from(point.next_offset);
        self.request_checkpoint_for_repair();
        self.flush.unsynced_bytes -= bytes;
        self.flush.average_bytes = match self.flush.average_bytes {
            0 => bytes,
            average => (average * 7 + bytes) / 8,
        };
        self.maintenance.checkpoint.bytes_synced_since += bytes;
        if self.maintenance.checkpoint.bytes_synced_since >= self.options.checkpoint_interval_bytes {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
        JobEffects { durable_end: Some(point.next_offset), ..JobEffects::default() }
    }

    fn on_maintenance_result(&mut self, result: Result<MaintenanceDone, Failure>) -> JobEffects {
        let is_fatal = result.as_ref().is_err_and(|failure| failure.kind == FailureKind::Fatal);
        self.maintenance.is_roll_abandoned = is_fatal && self.maintenance.is_rolling();
        self.maintenance.running = None;
        self.removals.on_job_done(result.is_ok());
        let effects = match result {
            Ok(done) => {
                if !matches!(done, MaintenanceDone::CutNothing) {
                    self.maintenance.directory.leave(DirectoryState::MarkedClean);
                }
                self.on_maintenance_done(done)
            }
            Err(failure) => self.on_maintenance_failed(failure),
        };
        self.publish_compaction_bounds();
        // A failed truncation leaves the files in an unknown state, so the index stays retired until a reset or a reopen.
        if self.key_indexing.is_retired() && !self.is_poisoned() {
            self.renew_key_index();
        }
        effects
    }

    fn on_maintenance_done(&mut self, done: MaintenanceDone) -> JobEffects {
        let mut completed = JobEffects::default();
        match done {
            MaintenanceDone::Opened { file, writable } => {
                let active = self.active.as_mut().expect("the job opened it");
                active.segment.set_file(&file);
                // The file's length proves nothing once a write within it has hit a full disk.
                active.writable = if self.maintenance.allocation.is_unreserved {
                    active.segment.position()
                } else {
                    writable
                };
                active.file = Some(file);
                self.maintenance.due.space = None;
                completed.space = true;
            }
            MaintenanceDone::ActiveDamaged(name) => {
                self.check_segment(name);
                self.maintenance.due.space = None;
                completed.space = true;
            }
            MaintenanceDone::Repaired { replacement, name, manifest } => {
                self.on_replaced(*replacement, name, manifest)
            }
            MaintenanceDone::Grown { end } => {
                self.active.as_mut().expect("the job grew the active segment").writable = end;
                self.on_space_allocated();
                completed.space = true;
            }
            MaintenanceDone::Rolled { manifest, name, file, writable } => {
                self.on_manifest_stored(manifest);
                // If a log acknowledges before it syncs, its checkpoint must say so from the first record on.
                if self.maintenance.directory.leave(DirectoryState::Unwritten) && !self.options.is_synced {
                    self.maintenance.due.insert(DueJob::Checkpoint);
                }
                self.maintenance.due.remove(DueJob::Seal);
                self.on_segment_rolled(name, file, writable);
                self.on_space_allocated();
                completed.space = true;
            }
            MaintenanceDone::Retained { manifest, removed } => {
                let (from, to) = (self.manifest.log_start, manifest.log_start);
                let reason = self.maintenance.retention_reason.unwrap_or(RetentionReason::LogStart);
                completed.retained = (from < to).then_some(DeletedRange { from, to, reason });
                self.shared.drop_segments(removed, manifest.log_start);
                // The checkpoint stores the highest timestamp of the deleted segments.
                if removed > 0 {
                    self.maintenance.due.insert(DueJob::Checkpoint);
                }
                self.forget_aborted_before(manifest.log_start);
                if self.epochs.forget_before(manifest.log_start) {
                    self.shared.publish_epochs(&self.epochs);
                }
                completed.log_start = Some(manifest.log_start);
                self.on_manifest_stored(manifest);
            }
            MaintenanceDone::Compacted { manifest, replaced } => {
                self.on_manifest_stored(manifest);
                self.on_segments_swapped(replaced);
                // If no segment ends there any more, retention chooses again.
                let is_boundary =
                    |offset| self.manifest.segments.iter().any(|entry| entry.name.base_offset == offset);
                self.maintenance.due.deletion.take_if(|due| due.is_segment_end && !is_boundary(due.before));
            }
            MaintenanceDone::Marked { manifest } => {
                self.on_manifest_stored(manifest);
                completed.space = true;
            }
            MaintenanceDone::Cut(done) => {
                completed.is_reset = matches!(self.maintenance.due.cut, Some(TruncateTarget::Reset(_)));
                completed.cut = Some(self.apply_truncation(*done));
                completed.space = true;
            }
            MaintenanceDone::AsideDeleted | MaintenanceDone::SyncedMarked => {}
            MaintenanceDone::CutNothing => {
                self.maintenance.due.cut = None;
                completed.cut = Some(self.tail.next_offset);
                completed.space = true;
            }
            MaintenanceDone::CutRefused => {
                self.maintenance.due.cut = None;
                // The job has removed the marker.
                self.maintenance.marked_end = Offset::ZERO;
                completed.is_cut_refused = true;
                completed.space = true;
            }
            MaintenanceDone::SuspicionUpdated(SuspicionUpdate::Suspect(why)) => {
                self.suspicion = self.suspicion.union(why)
            }
            MaintenanceDone::SuspicionUpdated(SuspicionUpdate::Trusted) => {
                self.suspicion = Suspicion::default()
            }
            MaintenanceDone::Checkpointed { checkpoint, stored, transactions } => {
                transactions.iter().for_each(|snapshot| self.on_transactions_stored(snapshot));
                stored.iter().for_each(|segment| segment.mark_index_stored());
                self.maintenance.checkpoint.offset = checkpoint.next_offset;
                self.maintenance.checkpoint.high_watermark = checkpoint.high_watermark;
                self.maintenance.checkpoint.is_overdue = false;
                self.maintenance.checkpoint.is_behind = checkpoint.is_behind;
                completed.space = checkpoint.is_behind;
            }
        }
        completed
    }

    pub(super) fn on_manifest_stored(&mut self, manifest: Manifest) {
        self.manifest = manifest;
        self.forget_deleted_damage();
        self.key_indexing.request_update();
        self.maintenance.directory.leave(DirectoryState::StaleManifest);
    }

    fn on_space_allocated(&mut self) {
        // Waiting appends request space again if the new space is not enough.
        self.maintenance.due.space = None;
        let allocation = &mut self.maintenance.allocation;
        allocation.error = None;
        allocation.is_unreserved = false;
        // One append may still fit on a nearly full disk, so only successful preallocation ends the shortage.
        let is_recovering = allocation.is_for_append && allocation.status != AllocationStatus::Healthy;
        allocation.status =
            if is_recovering { AllocationStatus::Recovering } else { AllocationStatus::Healthy };
    }

    fn on_segment_rolled(&mut self, name: SegmentName, file: Arc<dyn DiskFile>, writable: u64) {
        if self.active.take_if(|active| active.segment.is_empty()).is_some() {
            let count = self.segments().len();
            self.shared.swap_segments(count - 1..count, Vec::new());
        }
        if let Some(ActiveSegment { segment, file: Some(file), .. }) = self.active.take()
            && segment.end() > self.synced_end()
        {
            self.flush.sealed.push(UnsyncedSegment { file, end: self.tail });
        }
        let options = &self.options;
        let written = self.shared.bytes_written();
        let segment =
            Segment::new(name, options.segment_bytes.max(writable), options.index_interval_bytes, written);
        let segment = Arc::new(segment);
        segment.set_file(&file);
        self.shared.push_segment(Arc::clone(&segment));
        self.active = Some(ActiveSegment { segment, file: Some(file), writable });
    }

    fn on_maintenance_failed(&mut self, failure: Failure) -> JobEffects {
        let Failure { operation, error, kind } = failure;
        // Near the floor, each append is followed by a refused preallocation. Checkpoints and compaction must go on.
        let is_refused_preallocation = is_below_floor(&error) && !self.maintenance.allocation.is_for_append;
        let refusal = match kind {
            FailureKind::DiskFull if is_refused_preallocation => AppendErrorKind::DiskFull,
            FailureKind::DiskFull => {
                // Compaction needs space before it frees any.
                self.postpone_compaction();
                AppendErrorKind::DiskFull
            }
            FailureKind::TooManySegments => AppendErrorKind::TooManySegments,
            FailureKind::Exhausted => AppendErrorKind::Exhausted(format!("{operation}: {error}")),
            FailureKind::Fatal => {
                let reason = self.poison(operation, &error);
                // A failed cut leaves the files in an unknown state, so it is not retried.
                self.maintenance.due.cut = None;
                return JobEffects {
                    poisoned: Some((*reason).clone()),
                    space: true,
                    ..JobEffects::default()
                };
            }
        };
        // Logged once per shortage, however often jobs are retried.
        if self.maintenance.allocation.status == AllocationStatus::Healthy {
            tracing::warn!(log = %self.shared.dir.display(), operation, %error, "work on the log's files is postponed");
        }
        // An append receives the error only if the job ran for it. Otherwise it triggers its own attempt.
        self.maintenance.allocation.error = self.maintenance.allocation.is_for_append.then_some(refusal);
        self.maintenance.allocation.status = AllocationStatus::Failed;
        self.maintenance.allocation.was_below_floor = is_below_floor(&error);
        if !is_refused_preallocation {
            // Retry the checkpoint only after another interval.
            self.maintenance.checkpoint.bytes_synced_since = 0;
        }
        JobEffects { space: true, ..JobEffects::default() }
    }

    /// Whether preallocated space is filled with zeros. That gains nothing if small syncs go to the journal.
    fn fills_with_zeros(&self) -> bool {
        self.has_small_syncs() && !self.uses_journal()
    }

    fn has_small_syncs(&self) -> bool {
        // A log that is rarely synced gains nothing from zeros. In a log that syncs every write, a backlog only shows one slow sync.
        let ignores_backlog = self.options.is_synced && self.flush.average_bytes > 0;
        self.flush.average_bytes < SMALL_SYNC_BYTES
            && (ignores_backlog || self.flush.unsynced_bytes < SMALL_SYNC_BYTES)
    }

    /// Returns the size of the next preallocation step (bytes).
    fn allocation_step(&self, wanted: u64) -> u64 {
        // This log is written faster than the disk syncs, and its space must last through a checkpoint.
        if !self.options.is_synced && self.flush.unsynced_bytes > ALLOCATION_BYTES_MAX {
            return self.flush.unsynced_bytes.min(limits::SEGMENT_BYTES_DEFAULT);
        }
        let step_max =
            if self.has_small_syncs() { SMALL_SYNC_ALLOCATION_BYTES_MAX } else { ALLOCATION_BYTES_MAX };
        wanted.clamp(FIRST_ALLOCATION_BYTES, step_max)
    }
}
