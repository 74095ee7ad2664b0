//! The owner's side of a partition's log: appending, and tracking what is durable.
//!
//! ```text
//!   log start        high watermark      durable end        end
//!   ├──────────────────────┼──────────────────┼──────────────┤
//!   │ readable             │ synced here      │ written      │
//! ```
//! Always log start ≤ high watermark ≤ end and durable end ≤ end. Only a successful sync moves the durable end. An append only
//! writes: jobs open files and allocate space ahead of it.

mod closing;
mod compacting;
mod copied;
mod direct;
mod journaling;
mod key_indexing;
mod merging;
mod removed;
mod repairing;
mod replica;
mod salvaging;
mod schedule;
mod splitting;
mod timestamps;
mod transactions;

use std::borrow::{Borrow, BorrowMut};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quire_protocol::batch::{self, BatchHeader, TimestampType};
use quire_protocol::frame::{self, Chain, Digest, FrameHeader, Placement};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicPartition};
use quire_protocol::limits;

use crate::aside::SetAsideFiles;
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, DiskFile};
use crate::epochs::EpochCache;
use crate::error::{AppendError, AppendErrorKind, OpenError, ReadError};
use crate::floor::SpaceFloor;
use crate::jobs::{SuspicionUpdate, shortage_of};
use crate::journal::Journal;
use crate::manifest::{Manifest, SEGMENT_LEN_MAX};
use crate::open_segments::OpenSegments;
use crate::poison::{Poison, PoisonReason, ResourceShortage};
use crate::producers::ProducerSnapshot;
use crate::reader::LogReader;
use crate::recovery::{
    self, Corruption, DirectoryState, IfMissing, OtherFiles, RecoveredLog, RecoveryReport,
};
use crate::segment::Segment;
use crate::shared::SharedLog;
use crate::suspicion::Suspicion;

use compacting::CompactionState;
use journaling::Journaling;
use key_indexing::KeyIndexing;
use removed::RemovalState;
use repairing::RepairState;
use schedule::FlushState;
use schedule::state::{AllocationStatus, DueJob, Maintenance, SpaceJob};

pub use compacting::CompactionSettings;
pub use merging::MergeSettings;
pub use repairing::RepairEvent;
pub use schedule::{JobEffects, JobOptions};
pub(crate) use splitting::Split;
pub use splitting::{AgeLimit, SizeLimit, SplitSettings};

/// After a full disk, the log is writable again once this many bytes (at most a segment) are allocated.
const WRITABLE_BYTES_MIN: u64 = 1024 * 1024;

/// The settings of a log. Changes take effect from the next segment on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// A segment is sealed before an append would take it beyond this size (bytes).
    pub segment_bytes: u64,
    /// One index entry for about this many bytes of log.
    pub index_interval_bytes: u64,
    /// A checkpoint is written after about this many synced bytes, which bounds how much recovery reads.
    pub checkpoint_interval_bytes: u64,
    /// The digest of a batch that goes into the hash chain.
    pub digest: Digest,
    /// Retention seals an active segment whose first frame is older than this (ms).
    pub segment_age_ms: u64,
    /// Whether records are synced before the ack. If not, an unclean stop makes the replica suspect.
    pub is_synced: bool,
    /// A follower's appends of at least this size bypass the page cache (bytes).
    pub direct_bytes_min: u64,
    /// Whether the log keeps an index by key, for [`LogReader::last_record_of_key`]. A change takes effect at once.
    pub has_key_index: bool,
    /// The entries in a new file of the key index. All its sizes and steps scale with this, so tests use a small number.
    pub key_index_run_entries: usize,
    /// Whether the owner fills holes with frames of other replicas ([`Log::report_damage`]). The manifest then has a second copy.
    pub repairs_holes: bool,
    /// The free space that the log leaves on its disk. Only the value at the open counts.
    pub floor: Option<SpaceFloor>,
    /// The broker's journal, which takes the log's small syncs. Only the value at the open counts.
    pub journal: Option<Journal>,
    /// The broker's limit on the descriptors that readers use. Only the value at the open counts.
    pub open_segments: Option<OpenSegments>,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: limits::SEGMENT_BYTES_DEFAULT,
            index_interval_bytes: limits::INDEX_INTERVAL_BYTES,
            checkpoint_interval_bytes: limits::CHECKPOINT_INTERVAL_BYTES,
            digest: Digest::Crc32c,
            segment_age_ms: 7 * 24 * 3600 * 1000,
            is_synced: true,
            direct_bytes_min: limits::DIRECT_WRITE_BYTES_MIN,
            has_key_index: false,
            key_index_run_entries: limits::KEY_INDEX_RUN_ENTRIES,
            repairs_holes: false,
            floor: None,
            journal: None,
            open_segments: None,
        }
    }
}

/// A validated batch to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewBatch {
    /// The batch's header, parsed from `bytes`.
    pub header: BatchHeader,
    /// The whole batch.
    pub bytes: BytesMut,
}

/// The leader's state at the time of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendContext {
    /// The current leader epoch, at least that of the last frame.
    pub leader_epoch: LeaderEpoch,
    /// The leader's wall clock. Unless `may_set_back` allows less, the last append time is the minimum.
    pub now: Timestamp,
    /// Whether append times may go back to `now` when the last frame is far ahead of it, because a wrong
    /// clock stamped that frame. Set only if every replica accepts this.
    pub may_set_back: bool,
    /// The high watermark, which the frames carry as their durable floor.
    pub high_watermark: Offset,
    /// Whether records keep the producer's timestamps or get the append time.
    pub timestamp_type: TimestampType,
}

/// One partition's log, owned by one thread.
#[derive(Debug)]
pub struct Log {
    shared: Arc<SharedLog>,
    options: LogOptions,
    /// Equals the manifest on disk, unless the disk was too full for recovery to store it.
    manifest: Manifest,
    /// The last segment, if it is not sealed.
    active: Option<ActiveSegment>,
    /// The point after the last frame appended.
    tail: Checkpoint,
    /// Whether the chain at `tail` is known. It is not after a reset to the middle of the leader's log.
    is_chain_known: bool,
    /// The point after the last frame synced, in its segment or in the journal.
    durable: Checkpoint,
    /// Records below this offset may have been acknowledged before they were synced.
    acked_unsynced_to: Offset,
    /// Frames below this offset may carry a durable floor that was not yet synced here at their append.
    behind_to: Offset,
    epochs: EpochCache,
    flush: FlushState,
    journaling: Journaling,
    maintenance: Maintenance,
    compacting: CompactionState,
    removals: RemovalState,
    key_indexing: KeyIndexing,
    repairs: RepairState,
    poison: Poison,
    corruption: Option<Corruption>,
    /// The log has damage that no repair will remove, found now or in an earlier process.
    is_marked_corrupt: bool,
    suspicion: Suspicion,
    /// Segments of the log before it was reset, until this log has replaced them.
    aside: SetAsideFiles,
    /// The latest producer snapshot. It waits for a checkpoint that covers its offset.
    producers: Option<ProducerSnapshot>,
    /// The offset that the latest producer snapshot covers.
    producer_snapshot_offset: Offset,
    /// The body of the file `timestamps` at the last checkpoint.
    stored_timestamps: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) segment: Arc<Segment>,
    /// The active segment's open file; `None` while the log is idle.
    pub(crate) file: Option<Arc<dyn DiskFile>>,
    /// The end of the allocated space in the file (bytes).
    pub(crate) writable: u64,
}

impl Log {
    /// Opens the log in `dir`. After an unclean stop, recovery reads, rewrites and syncs up to one checkpoint
    /// interval. If there is no log, it durably creates one; from then on, use [`Log::open_existing`].
    ///
    /// # Errors
    /// If missing or damaged files leave the log's contents unknown, or on an I/O error. A damaged record is
    /// not an error: the log opens, and [`Log::corruption`] reports it.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        partition: TopicPartition,
        options: LogOptions,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        let recovered = recovery::recover(disk, dir, partition, &options, IfMissing::Create, None)?;
        Ok(Log::from_recovered(recovered, options))
    }

    /// Like [`Log::open`], for a log that must exist: a directory without one has lost its data.
    ///
    /// # Errors
    /// As [`Log::open`], and [`OpenError::Missing`].
    pub fn open_existing(
        disk: Arc<dyn Disk>,
        dir: &Path,
        partition: TopicPartition,
        options: LogOptions,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        let recovered = recovery::recover(disk, dir, partition, &options, IfMissing::Fail, None)?;
        Ok(Log::from_recovered(recovered, options))
    }

    /// Like [`Log::open_existing`], after a write or sync of the log failed in this process. Frames that are
    /// not known to be synced are copied to new files. If the disk is too full for that, the log opens
    /// read-only and [`Log::poisoning_shortage`] reports why.
    ///
    /// # Errors
    /// As [`Log::open_existing`].
    pub fn reopen_after_failure(
        disk: Arc<dyn Disk>,
        dir: &Path,
        partition: TopicPartition,
        options: LogOptions,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        Log::reopen_unsynced_from(disk, dir, partition, options, Offset::MAX)
    }

    /// Like [`Log::reopen_after_failure`], with the failed log's [`LogReader::unsynced_from`]. Records from that offset on are truncated
    /// if the disk cannot read them.
    ///
    /// # Errors
    /// As [`Log::open_existing`].
    pub fn reopen_unsynced_from(
        disk: Arc<dyn Disk>,
        dir: &Path,
        partition: TopicPartition,
        options: LogOptions,
        offset: Offset,
    ) -> Result<(Log, RecoveryReport), OpenError> {
        let recovered = recovery::recover(disk, dir, partition, &options, IfMissing::Fail, Some(offset))?;
        Ok(Log::from_recovered(recovered, options))
    }

    fn from_recovered(
        (recovered, OtherFiles { aside, has_key_index_files, damage, lease }): (RecoveredLog, OtherFiles),
        options: LogOptions,
    ) -> (Log, RecoveryReport) {
        let RecoveredLog {
            shared,
            manifest,
            active,
            tail,
            durable,
            failure,
            epochs,
            checkpoint,
            directory,
            report,
        } = recovered;
        // The latest leader epoch may have no frames yet.
        let latest = epochs.latest().map_or(tail.leader_epoch, |latest| latest.epoch);
        let tail = Checkpoint { leader_epoch: tail.leader_epoch.max(latest), ..tail };
        let durable = if failure.is_some() { durable } else { tail };
        let high_watermark = shared.high_watermark();
        shared.publish_epochs(&epochs);
        let mut log = Log {
            shared,
            options,
            manifest,
            active,
            tail,
            is_chain_known: tail.known_chain().is_some(),
            durable,
            acked_unsynced_to: Offset::ZERO,
            behind_to: Offset::ZERO,
            epochs,
            flush: FlushState::default(),
            journaling: Journaling::new(lease),
            maintenance: Maintenance::new(directory, checkpoint, high_watermark),
            compacting: CompactionState::default(),
            removals: RemovalState::default(),
            key_indexing: KeyIndexing::new(has_key_index_files),
            repairs: RepairState::default(),
            poison: failure.map(Poison::from).unwrap_or_default(),
            corruption: report.corruption.clone(),
            is_marked_corrupt: report.suspicion.is_damaged,
            suspicion: report.suspicion,
            aside,
            producers: None,
            producer_snapshot_offset: tail.next_offset,
            stored_timestamps: Vec::new(),
        };
        log.load_timestamps();
        if directory == DirectoryState::MarkedClean && tail.is_synced != log.options.is_synced {
            // The setting has changed since the close, and recovery reads from the checkpoint whether records can be missing.
            log.maintenance.due.insert(DueJob::Checkpoint);
        }
        log.load_removals();
        log.renew_key_index();
        log.store_rebuilt_transactions();
        log.resume_repairs(damage);
        (log, report)
    }

    /// Frames the batches, writes them with one call, and returns their headers in order. They become
    /// readable when the high watermark passes them. Either all are appended or none. They go into one
    /// segment, even if that exceeds its configured size.
    ///
    /// # Errors
    /// Returns the batches with the reason.
    ///
    /// # Panics
    /// If a header does not match its batch, the epoch is older than the last frame's, the high watermark is
    /// beyond the log end, or the batches exceed the largest segment.
    pub fn append(
        &mut self,
        mut batches: Vec<NewBatch>,
        at: AppendContext,
    ) -> Result<Vec<FrameHeader>, AppendError> {
        self.append_in_place(&mut batches, at).map_err(|kind| AppendError { kind, batches })
    }

    /// Like [`Log::append`], for batches that stay with the caller. The batches get their offsets, even if the write fails.
    ///
    /// # Errors
    /// If the batches cannot be written now.
    ///
    /// # Panics
    /// As [`Log::append`].
    pub fn append_in_place(
        &mut self,
        batches: &mut [impl BorrowMut<NewBatch>],
        at: AppendContext,
    ) -> Result<Vec<FrameHeader>, AppendErrorKind> {
        self.append_batches(batches, at, false)
    }

    fn append_batches(
        &mut self,
        batches: &mut [impl BorrowMut<NewBatch>],
        at: AppendContext,
        is_copied: bool,
    ) -> Result<Vec<FrameHeader>, AppendErrorKind> {
        assert!(at.leader_epoch >= self.tail.leader_epoch, "a leader appends in its own epoch");
        assert!(at.high_watermark <= self.tail.next_offset, "the high watermark is within the log");
        if batches.is_empty() {
            return Ok(Vec::new());
        }
        let records = borrow_all(batches).map(|batch| u64::from(batch.header.last_offset_delta) + 1).sum();
        let len: usize = borrow_all(batches).map(|batch| frame::HEADER_LEN + batch.bytes.len()).sum();
        let file = self.prepare_append(len as u64, records)?;
        if is_copied {
            self.gate_copied_frames()?;
        }
        let is_transactional = borrow_all(batches).any(|batch| batch.header.is_transactional);
        if is_transactional {
            self.gate_transactional_frames(borrow_all(batches).map(|batch| &batch.bytes[..]))?;
        }

        let mut frames = self.frame_batches(batches, &at);
        let batches = borrow_all(batches);
        let bytes = batches.clone().map(|batch| &batch.bytes[..]);
        if is_copied {
            self.flag_as_copied(&mut frames, bytes.clone());
        }
        self.write_new_frames(&*file, len, &frames, bytes.clone())?;
        if is_transactional {
            self.track_transactions(&frames, bytes);
        }
        self.publish_appended(&frames, batches.map(|batch| (&batch.bytes[..], batch.header.min_timestamp)));
        Ok(frames)
    }

    /// Records that `leader_epoch` starts at the log end, and schedules the checkpoint that makes this durable. A log that is new, or
    /// unchanged since a clean close, leaves that to a later checkpoint or its close, because thousands of those start at once.
    pub fn start_epoch(&mut self, leader_epoch: LeaderEpoch) {
        assert!(leader_epoch >= self.tail.leader_epoch, "leader epochs never decrease");
        self.limit_removals_to_end();
        if !self.enter_epoch(leader_epoch, self.tail.next_offset) {
            return;
        }
        match self.maintenance.directory {
            // Recovery finds an epoch in its frames. An epoch without frames may be lost, because no append waits for its checkpoint.
            DirectoryState::Unwritten | DirectoryState::MarkedClean => {
                self.maintenance.has_postponed_epoch = true
            }
            DirectoryState::StaleManifest | DirectoryState::InUse => {
                self.maintenance.due.insert(DueJob::Checkpoint)
            }
        }
    }

    /// Records the durable end with one sync, on this thread. Like a checkpoint, this keeps recovery from mistaking damage before it
    /// for a torn tail, but it does not shorten the recovery. A failure is only logged.
    pub fn mark_durable_end(&self) {
        if !self.is_checkpointed() {
            crate::synced_end::advance_marker(&*self.shared.disk, &self.shared.dir, self.durable.next_offset);
        }
    }

    /// Schedules a checkpoint, unless the last one covers everything that is synced. Recovery never mistakes
    /// damage below a checkpoint for a torn tail. A checkpoint costs the syncs of a few small files.
    pub fn request_checkpoint(&mut self) {
        if !self.is_checkpointed() {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    /// Whether the last checkpoint covers everything that is synced.
    pub fn is_checkpointed(&self) -> bool {
        self.durable.next_offset <= self.maintenance.checkpoint.offset
    }

    /// The synced bytes that a recovery would check, without those for which a checkpoint is due, runs or has failed.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        let is_covered = self.is_checkpointed() || self.maintenance.due.contains(DueJob::Checkpoint);
        if is_covered { 0 } else { self.maintenance.checkpoint.bytes_synced_since }
    }

    /// Makes everything below `high_watermark` readable; a lower one than before changes nothing.
    ///
    /// # Panics
    /// If it is outside the log.
    pub fn set_high_watermark(&mut self, high_watermark: Offset) {
        assert!(high_watermark >= self.shared.log_start(), "the high watermark is not below the log start");
        assert!(high_watermark <= self.tail.next_offset, "the high watermark is not beyond the log end");
        self.shared.raise_high_watermark(high_watermark);
        self.settle_transactions();
    }

    /// Returns a handle for reading from any thread.
    pub fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    /// Replaces the log's settings.
    pub fn set_options(&mut self, options: LogOptions) {
        if options.is_synced != self.options.is_synced {
            // Recovery reads from the checkpoint whether acknowledged records can be missing.
            self.maintenance.due.insert(DueJob::Checkpoint);
            self.acked_unsynced_to = self.tail.next_offset;
        }
        let is_index_switched = options.has_key_index != self.options.has_key_index;
        self.options = LogOptions { floor: self.options.floor.take(), ..options };
        if is_index_switched {
            self.renew_key_index();
        }
    }

    /// The first offset in the log.
    pub fn start_offset(&self) -> Offset {
        self.shared.log_start()
    }

    /// The next offset to be written.
    pub fn end_offset(&self) -> Offset {
        self.tail.next_offset
    }

    /// The offset after the last record that a successful sync covered.
    pub fn durable_end(&self) -> Offset {
        self.durable.next_offset
    }

    /// The first offset not yet committed, as last set.
    pub fn high_watermark(&self) -> Offset {
        self.shared.high_watermark()
    }

    /// The append time of the last frame ever appended.
    pub fn last_append_time(&self) -> Timestamp {
        self.tail.last_append_time
    }

    /// The latest leader epoch in the log.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.tail.leader_epoch
    }

    /// Returns the hash of the log's whole history up to the log end.
    pub fn chain(&self) -> Chain {
        self.tail.chain
    }

    /// Like [`Log::chain`], but `None` if the log was reset to the middle of its leader's and is empty.
    pub fn known_chain(&self) -> Option<Chain> {
        self.is_chain_known.then_some(self.tail.chain)
    }

    /// Bytes of frames in the log.
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes()
    }

    /// Bytes of frames that no successful sync covered yet.
    pub fn unsynced_bytes(&self) -> u64 {
        self.flush.unsynced_bytes
    }

    /// The start offset of each leader epoch.
    pub fn epochs(&self) -> &EpochCache {
        &self.epochs
    }

    /// Why the log rejects writes, if a write or a sync failed.
    pub fn poison_reason(&self) -> Option<&PoisonReason> {
        self.poison.reason().map(|reason| &**reason)
    }

    /// Whether a write or a sync failed, or a read that appends depend on.
    pub fn is_poisoned(&self) -> bool {
        self.poison_reason().is_some()
    }

    /// Poisons the log because the caller could not read state that appends depend on. No snapshot is stored afterwards.
    pub fn poison_after_read(&mut self, operation: &'static str, error: &ReadError) {
        let shortage = match error {
            ReadError::Io { source, .. } => shortage_of(source),
            _ => None,
        };
        self.poison.set(PoisonReason { operation, error: error.to_string(), shortage });
        self.detach_deferred_frames();
    }

    /// The exhausted resource that poisoned the log, if any. Once it is back, reopen as after a crash.
    pub fn poisoning_shortage(&self) -> Option<ResourceShortage> {
        self.poison_reason().and_then(|reason| reason.shortage)
    }

    /// Redirects the readers of the partition's previous `Log` here. That log must get no more writes.
    pub fn adopt_readers(&mut self, readers: &LogReader) {
        self.shared = readers.switch_to(&self.shared);
    }

    /// Whether [`Log::restart_at`] can clear a failed write or sync. It cannot before the first segment,
    /// because the failure leaves the directory in an unknown state.
    pub fn can_reset(&self) -> bool {
        self.maintenance.directory != DirectoryState::Unwritten
    }

    /// The damage to synced records that recovery found, if any.
    pub fn corruption(&self) -> Option<&Corruption> {
        self.corruption.as_ref()
    }

    /// Whether synced records are damaged, according to recovery or [`Log::mark_corrupt`].
    pub fn is_corrupt(&self) -> bool {
        self.corruption.is_some() || self.is_marked_corrupt
    }

    /// Records damage that a reader found. The log then rejects appends and is not closed as clean. The next
    /// job stores the mark, because recovery may not scan the damaged frame.
    pub fn mark_corrupt(&mut self) {
        self.is_marked_corrupt = true;
        self.maintenance.due.suspicion_update = Some(SuspicionUpdate::Suspect(Suspicion::DAMAGED));
    }

    /// Why this replica is suspect: reasons that recovery found, and stored ones that were not cleared yet.
    pub fn suspicion(&self) -> Suspicion {
        self.suspicion
    }

    /// Schedules a job that clears the suspicion. Call it once the controller has confirmed that the replica
    /// has every committed record. Only a reset clears damage.
    pub fn clear_suspicion(&mut self) {
        if self.suspicion.is_suspect() && !self.is_corrupt() {
            self.maintenance.due.suspicion_update = Some(SuspicionUpdate::Trusted);
            self.aside.mark_log_complete_at(self.tail.next_offset);
        }
    }

    /// Whether a checkpoint is near and the producer snapshot is stale. A pending snapshot is replaced only
    /// by one that the checkpoint can store: each costs time, and under load the newest is never durable.
    pub fn wants_producer_snapshot(&self) -> bool {
        let is_storable = self.maintenance.due.contains(DueJob::Checkpoint)
            && self.durable.next_offset == self.tail.next_offset;
        self.producer_snapshot_offset < self.tail.next_offset
            && self.is_checkpoint_near()
            && (self.producers.is_none() || is_storable)
    }

    /// Sets the producer snapshot for the current log end. The first checkpoint after that offset is durable
    /// stores it, or the close does.
    ///
    /// # Panics
    /// If it exceeds the size limit.
    pub fn set_producer_snapshot(&mut self, bytes: Bytes) {
        assert!(
            bytes.len() <= limits::PRODUCER_SNAPSHOT_BYTES_MAX,
            "the producer snapshot is within its limit"
        );
        self.producer_snapshot_offset = self.tail.next_offset;
        self.producers = Some(ProducerSnapshot { covers: self.tail.next_offset, bytes });
    }

    /// Closes the files and maps of an idle log, and schedules a checkpoint. The next append schedules a job
    /// that reopens it. Does nothing while data is unsynced or a job runs.
    pub fn close_idle_files(&mut self) {
        self.release_key_index_memory();
        if self.flush.unsynced_bytes > 0 || self.flush.is_running || self.maintenance.running.is_some() {
            return;
        }
        self.request_checkpoint();
        if self.journal_deadline().is_some() {
            // The checkpoint's sync needs the file that was written, because only that one is sure to report a lost write.
            self.flush.closes_files = true;
            return;
        }
        if let Some(active) = &mut self.active {
            active.file = None;
        }
        self.shared.release_files_except(None);
    }

    /// Frees the memory and the descriptors that only readers use. Unlike [`Log::close_idle_files`], this needs no checkpoint.
    pub fn release_caches(&mut self) {
        self.release_key_index_memory();
        let written = self.active.as_ref().filter(|active| active.file.is_some());
        self.shared.release_files_except(written.map(|active| &active.segment));
    }

    /// Whether the log holds a descriptor for appends.
    pub fn has_open_file(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.file.is_some())
    }

    /// Whether enough space is allocated for the last rejected append, and at least a minimum reserve. If only the
    /// floor limits the log, room above the floor counts too.
    pub fn has_allocated_space(&self) -> bool {
        let bytes = self.bytes_to_allocate();
        self.space_for(bytes, 1).is_ok()
            || self.limiting_floor().is_some_and(|floor| floor.has_room_for(bytes))
    }

    /// Schedules a job to allocate that space although no append waits. [`JobEffects::space`] signals its end.
    pub fn request_allocation(&mut self) {
        if let Err(wanted) = self.space_for(self.bytes_to_allocate(), 1)
            && !self.maintenance.is_rolling()
            && self.limiting_floor().is_none()
        {
            if self.has_allocation_failed() {
                self.maintenance.allocation.status = AllocationStatus::Recovering;
            }
            self.maintenance.due.space.get_or_insert(wanted);
        }
    }

    /// Whether the last attempt to allocate space failed.
    pub fn has_allocation_failed(&self) -> bool {
        self.maintenance.allocation.status == AllocationStatus::Failed
    }

    /// Whether the floor of free space limits this log's appends.
    pub fn is_limited_by_floor(&self) -> bool {
        self.is_floor_reached() || self.limiting_floor().is_some()
    }

    /// Lets the allocation for a waiting append use a part of the floor, because the partition's recovery needs those frames.
    pub fn allocate_from_floor(&mut self) {
        self.maintenance.allocation.may_use_floor = self.maintenance.due.space.is_some();
    }

    /// Returns the floor, if it has refused the last job that failed. The log then allocates nothing to prove that there is
    /// space again, because hundreds of such proofs would fill the disk.
    fn limiting_floor(&self) -> Option<&SpaceFloor> {
        if self.maintenance.allocation.was_below_floor { self.options.floor.as_ref() } else { None }
    }

    fn is_floor_reached(&self) -> bool {
        self.options.floor.as_ref().is_some_and(SpaceFloor::is_reached)
    }

    fn bytes_to_allocate(&self) -> u64 {
        self.maintenance.allocation.rejected_bytes.max(WRITABLE_BYTES_MIN.min(self.options.segment_bytes))
    }

    /// Returns the file to write to, if `bytes` and `records` can be appended now.
    fn prepare_append(&mut self, bytes: u64, records: u64) -> Result<Arc<dyn DiskFile>, AppendErrorKind> {
        if let Some(reason) = self.poison.reason() {
            return Err(AppendErrorKind::Poisoned(Arc::clone(reason)));
        }
        if self.is_corrupt() {
            return Err(AppendErrorKind::Corrupt);
        }
        if self.is_truncating() || self.flush.deferred.is_some() {
            return Err(AppendErrorKind::NoSpaceYet);
        }
        if self.tail.next_offset.checked_add(records).is_none() {
            return Err(AppendErrorKind::OffsetsExhausted);
        }
        assert!(bytes <= SEGMENT_LEN_MAX, "an append fits a segment");
        match self.space_for(bytes, records) {
            Ok(file) => Ok(file),
            Err(wanted) => match self.maintenance.allocation.error.take() {
                // The error is returned once; the next append triggers another attempt.
                Some(refusal) => {
                    self.maintenance.allocation.rejected_bytes = bytes;
                    Err(refusal)
                }
                None => {
                    // A running roll provides the space. A second one would leave an empty segment.
                    self.maintenance.due.space = (!self.maintenance.is_rolling()).then_some(wanted);
                    Err(AppendErrorKind::NoSpaceYet)
                }
            },
        }
    }

    /// Returns the active file if `bytes` and `records` fit, or else the job that makes them fit.
    fn space_for(&self, bytes: u64, records: u64) -> Result<Arc<dyn DiskFile>, SpaceJob> {
        let Some(active) = self.active.as_ref().filter(|_| !self.maintenance.is_rolling()) else {
            return Err(SpaceJob::Roll { bytes });
        };
        if self.repairs.is_damaged(active.segment.name()) && !active.segment.is_empty() {
            return Err(SpaceJob::Roll { bytes });
        }
        let Some(file) = &active.file else {
            return Err(SpaceJob::Open);
        };
        let position = active.segment.position();
        if position > 0 && !active.segment.fits(bytes, records, self.tail.next_offset) {
            return Err(SpaceJob::Roll { bytes });
        }
        if position + bytes > active.writable {
            return Err(SpaceJob::Grow { end: position + bytes });
        }
        Ok(Arc::clone(file))
    }

    /// Writes headers and batches, which have `len` bytes together, at the end of the active segment.
    fn write_new_frames<'a>(
        &mut self,
        file: &dyn DiskFile,
        len: usize,
        frames: &[FrameHeader],
        batches: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), AppendErrorKind> {
        let position = self.active.as_ref().expect("space was found in it").segment.position();
        let copy = |out: &mut Vec<u8>| {
            for (frame, batch) in frames.iter().zip(batches.clone()) {
                out.extend_from_slice(&frame.encode());
                out.extend_from_slice(batch);
            }
        };
        let written = match self.stage_for_journal(len, copy) {
            Some(staged) => file.write_at(position, &[IoSlice::new(staged)]),
            None => {
                let headers: Vec<_> = frames.iter().map(FrameHeader::encode).collect();
                let parts = headers.iter().zip(batches).flat_map(|(header, batch)| [&header[..], batch]);
                file.write_at(position, &Vec::from_iter(parts.map(IoSlice::new)))
            }
        };
        written.map_err(|error| self.on_write_error(file, position, len, &error))
    }

    /// Turns the batches into frames that continue the log: assigns offsets, append time and chain.
    fn frame_batches(
        &self,
        batches: &mut [impl BorrowMut<NewBatch>],
        at: &AppendContext,
    ) -> Vec<FrameHeader> {
        let last = self.tail.last_append_time;
        let lead_ms = last.0.saturating_sub(at.now.0);
        let is_set_back = at.may_set_back && lead_ms > limits::CLOCK_JUMP_MIN.as_millis() as i64;
        let append_time = if is_set_back { at.now } else { at.now.max(last) };
        // Records can be committed before they are synced here, and the floor must only cover synced ones.
        let durable_floor = at.high_watermark.min(self.durable.next_offset);
        let (mut base_offset, mut chain) = (self.tail.next_offset, self.tail.chain);
        let seal = |batch: &mut NewBatch| {
            if at.timestamp_type == TimestampType::LogAppendTime {
                batch::set_append_time(&mut batch.bytes, append_time);
                batch.header = BatchHeader::parse(&batch.bytes).expect("only its timestamp changed");
                batch.header.min_timestamp = Some(append_time);
            }
            let placement = Placement {
                base_offset,
                leader_epoch: at.leader_epoch,
                append_time,
                durable_floor,
                digest: self.options.digest,
            };
            let seed = self.shared.seed;
            let frame = FrameHeader::seal(seed, &chain, placement, &batch.header, &mut batch.bytes);
            (base_offset, chain) = (frame.next_offset(), frame.chain);
            frame
        };
        batches.iter_mut().map(BorrowMut::<NewBatch>::borrow_mut).map(seal).collect()
    }

    /// Handles a failed write. A full disk does not poison the log: bytes after the log end are ignored, and
    /// a later append overwrites them.
    fn on_write_error(
        &mut self,
        file: &dyn DiskFile,
        position: u64,
        len: usize,
        error: &io::Error,
    ) -> AppendErrorKind {
        self.journaling.unstage(len);
        if error.kind() == io::ErrorKind::StorageFull {
            // Zero the header, so that recovery does not resurrect the rejected frames. If this fails too,
            // the append may survive a crash, like one whose response was lost.
            let _ = file.write_at(position, &[IoSlice::new(&[0; frame::HEADER_LEN])]);
            // The file system allocates without reserving, so the next attempt writes zeros instead.
            self.active.as_mut().expect("it was written").writable = position;
            self.maintenance.allocation.is_unreserved = true;
            self.maintenance.allocation.was_below_floor = false;
            return AppendErrorKind::DiskFull;
        }
        AppendErrorKind::Poisoned(self.poison("write", error))
    }

    /// Advances the log end past written frames, and publishes them to readers. Each batch comes with its lowest timestamp, if
    /// that is known.
    fn publish_appended<'a>(
        &mut self,
        frames: &[FrameHeader],
        batches: impl Iterator<Item = (&'a [u8], Option<Timestamp>)> + Clone,
    ) {
        if frames[0].append_time < self.tail.last_append_time {
            // The clock was set back. Retention can then estimate this segment's age from the next one.
            self.seal_active();
        }
        self.active.as_ref().expect("it was written").segment.push(frames, batches);
        for epoch in frames.chunk_by(|frame, next| frame.leader_epoch == next.leader_epoch) {
            self.enter_epoch(epoch[0].leader_epoch, epoch[0].base_offset);
        }
        let bytes: u64 = frames.iter().map(|frame| frame.frame_len() as u64).sum();
        let last = &frames[frames.len() - 1];
        let active = self.active.as_ref().expect("it was written");
        self.tail = Checkpoint {
            segment_serial: active.segment.name().serial,
            position: active.segment.position(),
            next_offset: last.next_offset(),
            chain: last.chain,
            last_append_time: last.append_time,
            leader_epoch: last.leader_epoch,
            ..self.tail
        };
        self.flush.unsynced_bytes += bytes;
        self.flush.closes_files = false;
        self.journaling.on_appended(last);
        self.shared.publish_end(last.next_offset(), bytes);
    }

    /// Records the start of a leader epoch, and returns whether the epoch is new.
    fn enter_epoch(&mut self, leader_epoch: LeaderEpoch, start_offset: Offset) -> bool {
        let is_new = self.epochs.assign(leader_epoch, start_offset).expect("epochs and offsets increase");
        self.tail.leader_epoch = leader_epoch;
        if is_new {
            self.shared.publish_epochs(&self.epochs);
        }
        is_new
    }

    fn poison(&self, operation: &'static str, error: &io::Error) -> Arc<PoisonReason> {
        tracing::error!(log = %self.shared.dir.display(), operation, %error, "the log refuses writes from now on");
        self.poison.set(PoisonReason { operation, error: error.to_string(), shortage: shortage_of(error) });
        if let Some(lease) = &self.journaling.lease {
            lease.mark_failed();
        }
        self.detach_deferred_frames();
        Arc::clone(self.poison.reason().expect("just set"))
    }
}

fn borrow_all(batches: &[impl Borrow<NewBatch>]) -> impl Iterator<Item = &NewBatch> + Clone {
    batches.iter().map(Borrow::<NewBatch>::borrow)
}
