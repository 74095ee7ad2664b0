//! Blocking file work that runs off the owner's thread. A job carries its inputs and returns a result.

mod compact;
mod cut;
mod file_changes;
mod first_frame;
mod maintenance;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use quire_protocol::ids::Offset;
use rustix::io::Errno;

use crate::aside::SetAsideFile;
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, DiskFile, OpenMode, create_fresh};
use crate::epochs::EpochCache;
use crate::error::CloseError;
use crate::floor::{Purpose, SpaceFloor, is_below_floor};
use crate::index::SegmentIndex;
use crate::journal::JournalWork;
use crate::key_index::{self, Backlog, KeyIndexError, KeyIndexStep, StepKind};
use crate::manifest::{Manifest, SealedBounds, SegmentEntry, SegmentFile, SegmentName};
use crate::manifest_copy;
use crate::poison::ResourceShortage;
use crate::producers::ProducerSnapshot;
use crate::recovery;
use crate::removals::Removals;
use crate::repair::{InstallWork, RepairOutcome, RepairStep, Replacement};
use crate::room::write_zeros;
use crate::segment::Segment;
use crate::shared::SharedLog;
use crate::small_file::ReplaceError;
use crate::suspicion::Suspicion;
use crate::synced_end;
use crate::transactions::TransactionSnapshot;

pub(crate) use compact::{
    Compaction, CompactionOutput, HeldForRepairs, Plan, SourceSegment, StepError, StepOutcome, SwapWork,
};
pub(crate) use cut::{TruncateDone, TruncateTarget, TruncateWork};
pub(crate) use file_changes::{Change, FileChanges};
pub(crate) use maintenance::run_maintenance;

/// File work of one log. If it is dropped without running, the log waits for it forever.
#[derive(Debug)]
#[must_use]
pub struct Job {
    task: Task,
}

/// What a job does, for scheduling and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobKind {
    /// Syncs appended frames, in their segments or in the journal.
    Sync,
    /// Reopens the active segment's file.
    Open,
    /// Allocates space in the active segment.
    Grow,
    /// Seals the active segment and creates the next.
    Roll,
    /// Deletes segments.
    Retain,
    /// Writes a checkpoint and indexes.
    Checkpoint,
    /// Records how far the segments are synced, without a checkpoint.
    MarkSynced,
    /// Truncates or resets the log.
    Cut,
    /// Stores or clears the mark that the replica may lack committed records.
    UpdateSuspicion,
    /// Runs one step of a compaction. It may be slow, so the owner must not queue syncs behind it.
    Compact,
    /// Replaces segments in the manifest with their compacted copies.
    Swap,
    /// Records in the manifest that the log holds frames that its leader compacted, or frames of transactions.
    MarkCompacted,
    /// Runs one step that keeps the key index up to date, or deletes the index. The owner must not queue syncs behind it.
    IndexKeys,
    /// Indexes the keys of some old records. The owner paces these steps, and must queue no other kind behind them.
    BuildKeyIndex,
    /// Runs one step of a repair, which may read and write a whole segment. The owner must not queue syncs behind it.
    Repair,
    /// Replaces a damaged segment with its repaired copy.
    InstallRepair,
}

/// The result of a job, for [`crate::Log::complete`].
#[derive(Debug)]
#[must_use]
pub struct JobDone {
    pub(crate) outcome: Outcome,
}

#[derive(Debug)]
enum Task {
    Sync(SyncWork),
    /// Makes the log durable up to this point through the journal.
    Journal(JournalWork, Checkpoint),
    /// One piece of a large sync.
    WriteBack(JobContext, Arc<dyn DiskFile>, Range<u64>),
    /// Rare work is boxed, because every small sync moves a whole task and its outcome several times.
    Maintenance(JobContext, Box<MaintenanceWork>),
    Compact(Box<Compaction>),
    Cancel(Box<Compaction>),
    /// Deletes the segments that a compaction replaced, or the output of a cancelled one.
    Remove(JobContext, Vec<SegmentName>),
    IndexKeys(KeyIndexStep),
    DeleteKeyIndex(Arc<SharedLog>),
    Repair(Box<RepairStep>),
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Synced { point: Checkpoint, bytes: u64, result: io::Result<()> },
    Journaled { point: Checkpoint, bytes: u64, deadline: Option<u64> },
    WrittenBack { result: io::Result<()> },
    Maintenance { result: Result<Box<MaintenanceDone>, Failure> },
    Compacted { result: Box<Result<StepOutcome, StepError>> },
    KeysIndexed { step: KeyIndexStep, result: Result<Backlog, KeyIndexError> },
    KeyIndexDeleted { result: io::Result<()> },
    Repair { result: io::Result<Box<RepairOutcome>> },
}

#[derive(Debug)]
pub(crate) struct JobContext {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) is_marked_clean: bool,
    pub(crate) floor: Option<SpaceFloor>,
    pub(crate) append_purpose: Purpose,
}

#[derive(Debug)]
pub(crate) struct SyncWork {
    pub(crate) shared: Arc<SharedLog>,
    /// The write that precedes the syncs.
    pub(crate) direct: Option<DirectWrite>,
    /// The files to sync, in the order in which they were written.
    pub(crate) files: Vec<Arc<dyn DiskFile>>,
    /// The durable point once all files are synced.
    pub(crate) point: Checkpoint,
    /// The bytes that become durable.
    pub(crate) bytes: u64,
    /// The bytes that were durable only in the journal.
    pub(crate) journaled_bytes: u64,
}

/// Writes a segment's deferred frames to its file.
#[derive(Debug)]
pub(crate) struct DirectWrite {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: Arc<dyn DiskFile>,
}

#[derive(Debug)]
pub(crate) enum MaintenanceWork {
    Open(OpenSegmentWork),
    Grow(PreallocateWork),
    Roll(RollWork),
    Retain(RetentionWork),
    Checkpoint(CheckpointWork),
    /// Records that the segments are synced up to this offset.
    MarkSynced(Offset),
    Cut(TruncateWork),
    /// A truncation with nothing to remove.
    CutNothing,
    /// Deletes old segment files that a reset kept, once the log has their records again.
    DeleteAside(Vec<SetAsideFile>),
    UpdateSuspicion(SuspicionUpdate),
    Swap(SwapWork),
    InstallRepair(InstallWork),
    /// Stores the offset of the leader's removals, and then a manifest whose only change is to allow compacted frames.
    MarkCompacted(Manifest, Option<Removals>),
    /// Stores the first snapshot of the transactions, and then a manifest whose only change is to allow their frames.
    MarkTransactional(Manifest, TransactionSnapshot),
    /// Stores a manifest whose only change is to allow copied frames.
    MarkCopied(Manifest),
}

impl MaintenanceWork {
    fn kind(&self) -> JobKind {
        match self {
            MaintenanceWork::Open(_) => JobKind::Open,
            MaintenanceWork::Grow(_) => JobKind::Grow,
            MaintenanceWork::Roll(_) => JobKind::Roll,
            MaintenanceWork::Retain(_) | MaintenanceWork::DeleteAside(_) => JobKind::Retain,
            MaintenanceWork::Checkpoint(_) => JobKind::Checkpoint,
            MaintenanceWork::MarkSynced(_) => JobKind::MarkSynced,
            MaintenanceWork::Cut(_) | MaintenanceWork::CutNothing => JobKind::Cut,
            MaintenanceWork::UpdateSuspicion(_) => JobKind::UpdateSuspicion,
            MaintenanceWork::Swap(_) => JobKind::Swap,
            MaintenanceWork::InstallRepair(_) => JobKind::InstallRepair,
            MaintenanceWork::MarkCompacted(..)
            | MaintenanceWork::MarkTransactional(..)
            | MaintenanceWork::MarkCopied(_) => JobKind::MarkCompacted,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SuspicionUpdate {
    Suspect(Suspicion),
    Trusted,
}

#[derive(Debug)]
pub(crate) struct OpenSegmentWork {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) segment: Arc<Segment>,
    pub(crate) repairs_holes: bool,
}

#[derive(Debug)]
pub(crate) struct PreallocateWork {
    pub(crate) segment: SegmentName,
    /// Whether the segment has frames that a repair can fetch if its file is gone.
    pub(crate) is_repairable: bool,
    /// The end of the allocated space. Appends stay below it during the job.
    pub(crate) from: u64,
    /// The end that a waiting append needs.
    pub(crate) needed: u64,
    pub(crate) end: u64,
    pub(crate) is_zeroed: bool,
}

#[derive(Debug)]
pub(crate) struct RollWork {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) manifest: Manifest,
    /// The segment to seal at its current end. An empty one is removed.
    pub(crate) active: Option<Arc<Segment>>,
    pub(crate) base_offset: Offset,
    pub(crate) needed: u64,
    pub(crate) end: u64,
    pub(crate) is_zeroed: bool,
    /// This is the log's first segment, so the `unwritten` marker must be removed.
    pub(crate) is_first: bool,
    pub(crate) repairs_holes: bool,
}

#[derive(Debug)]
pub(crate) struct RetentionWork {
    pub(crate) shared: Arc<SharedLog>,
    /// The manifest without the removed segments.
    pub(crate) manifest: Manifest,
    pub(crate) removed: Vec<SegmentName>,
}

#[derive(Debug)]
pub(crate) struct CheckpointWork {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) epochs: EpochCache,
    pub(crate) indexes: Vec<IndexToStore>,
    /// The snapshot of the producer state to store; it covers only durable records.
    pub(crate) producers: Option<ProducerSnapshot>,
    pub(crate) transactions: Option<Box<TransactionSnapshot>>,
    pub(crate) removals: Option<Removals>,
    /// The body of the file `timestamps`, if it has changed.
    pub(crate) timestamps: Option<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct IndexToStore {
    pub(crate) segment: Arc<Segment>,
    /// How much of the segment the index covers.
    pub(crate) sealed: SealedBounds,
    pub(crate) index: SegmentIndex,
    /// Whether the segment gets no more frames.
    pub(crate) is_final: bool,
}

#[derive(Debug)]
pub(crate) enum MaintenanceDone {
    Opened {
        file: Arc<dyn DiskFile>,
        writable: u64,
    },
    /// The active segment's file is missing or too short.
    ActiveDamaged(SegmentName),
    Repaired {
        replacement: Box<Replacement>,
        name: SegmentName,
        manifest: Option<Manifest>,
    },
    Grown {
        end: u64,
    },
    Rolled {
        manifest: Manifest,
        name: SegmentName,
        file: Arc<dyn DiskFile>,
        writable: u64,
    },
    Retained {
        manifest: Manifest,
        removed: usize,
    },
    Checkpointed {
        checkpoint: Checkpoint,
        stored: Vec<Arc<Segment>>,
        transactions: Option<Box<TransactionSnapshot>>,
    },
    Cut(Box<TruncateDone>),
    CutNothing,
    CutRefused,
    AsideDeleted,
    SyncedMarked,
    SuspicionUpdated(SuspicionUpdate),
    Compacted {
        manifest: Manifest,
        replaced: Vec<SegmentName>,
    },
    Marked {
        manifest: Manifest,
    },
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) operation: &'static str,
    pub(crate) error: io::Error,
    pub(crate) kind: FailureKind,
}

/// The cause of a failure. All but `Fatal` leave the files unchanged, and the job may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    DiskFull,
    /// File descriptors or memory ran out.
    Exhausted,
    TooManySegments,
    /// The state on disk is unknown.
    Fatal,
}

impl Job {
    pub(crate) fn sync(work: SyncWork) -> Job {
        Job { task: Task::Sync(work) }
    }

    pub(crate) fn journal(work: JournalWork, point: Checkpoint) -> Job {
        Job { task: Task::Journal(work, point) }
    }

    pub(crate) fn write_back(context: JobContext, file: Arc<dyn DiskFile>, range: Range<u64>) -> Job {
        Job { task: Task::WriteBack(context, file, range) }
    }

    pub(crate) fn maintenance(context: JobContext, work: MaintenanceWork) -> Job {
        Job { task: Task::Maintenance(context, Box::new(work)) }
    }

    pub(crate) fn compact(compaction: Box<Compaction>) -> Job {
        Job { task: Task::Compact(compaction) }
    }

    pub(crate) fn cancel_compaction(compaction: Box<Compaction>) -> Job {
        Job { task: Task::Cancel(compaction) }
    }

    pub(crate) fn remove_segments(context: JobContext, names: Vec<SegmentName>) -> Job {
        Job { task: Task::Remove(context, names) }
    }

    pub(crate) fn index_keys(step: KeyIndexStep) -> Job {
        Job { task: Task::IndexKeys(step) }
    }

    pub(crate) fn delete_key_index(shared: Arc<SharedLog>) -> Job {
        Job { task: Task::DeleteKeyIndex(shared) }
    }

    pub(crate) fn repair(step: RepairStep) -> Job {
        Job { task: Task::Repair(Box::new(step)) }
    }

    /// Returns what the job does.
    pub fn kind(&self) -> JobKind {
        match &self.task {
            Task::Sync(_) | Task::Journal(..) | Task::WriteBack(..) => JobKind::Sync,
            Task::Maintenance(_, work) => work.kind(),
            Task::Repair(_) => JobKind::Repair,
            Task::Compact(_) | Task::Cancel(_) | Task::Remove(..) => JobKind::Compact,
            Task::IndexKeys(step) if step.kind == StepKind::Build => JobKind::BuildKeyIndex,
            Task::IndexKeys(_) | Task::DeleteKeyIndex(_) => JobKind::IndexKeys,
        }
    }

    /// Whether the job syncs through the journal. [`Job::run_together`] gives many such jobs one write and one sync.
    pub fn uses_journal(&self) -> bool {
        matches!(self.task, Task::Journal(..))
    }

    /// Whether the job resets the whole log.
    pub fn is_reset(&self) -> bool {
        matches!(
            &self.task,
            Task::Maintenance(_, work) if matches!(**work, MaintenanceWork::Cut(TruncateWork { to: TruncateTarget::Reset(_), .. }))
        )
    }

    /// The bytes of frames that the job syncs; 0 for other jobs.
    pub fn synced_bytes(&self) -> u64 {
        match &self.task {
            Task::Sync(work) => work.bytes + work.journaled_bytes,
            Task::Journal(work, _) => work.frames.len(),
            Task::WriteBack(..)
            | Task::Maintenance(..)
            | Task::Compact(_)
            | Task::Cancel(_)
            | Task::Remove(..)
            | Task::IndexKeys(_)
            | Task::Repair(_)
            | Task::DeleteKeyIndex(_) => 0,
        }
    }

    /// The approximate bytes that the job reads for compaction or to index old records; 0 for other jobs.
    pub fn paced_bytes(&self) -> u64 {
        match &self.task {
            Task::Compact(_) => Compaction::step_bytes(),
            Task::IndexKeys(step) => step.paced_bytes(),
            Task::Sync(_)
            | Task::Journal(..)
            | Task::WriteBack(..)
            | Task::Maintenance(..)
            | Task::Cancel(_)
            | Task::Remove(..)
            | Task::Repair(_)
            | Task::DeleteKeyIndex(_) => 0,
        }
    }

    /// Runs jobs of one journal as one commit, on the calling thread. Returns their results in order.
    ///
    /// # Panics
    /// If a job does not [use](Job::uses_journal) the journal of the first.
    pub fn run_together(jobs: Vec<Job>) -> Vec<JobDone> {
        let works: Vec<&JournalWork> = jobs.iter().map(|job| job.journal_work().0).collect();
        let Some(journal) = works.first().map(|work| &work.journal) else { return Vec::new() };
        assert!(works.iter().all(|work| work.journal == *journal), "a commit belongs to one journal");
        let results = jobs.iter().map(Job::journal_work).zip(journal.commit(&works));
        results
            .map(|((work, point), deadline)| JobDone {
                outcome: Outcome::Journaled { point: *point, bytes: work.frames.len(), deadline },
            })
            .collect()
    }

    fn journal_work(&self) -> (&JournalWork, &Checkpoint) {
        match &self.task {
            Task::Journal(work, point) => (work, point),
            _ => panic!("only jobs of the journal run together"),
        }
    }

    /// Runs the job on the calling thread, which blocks on disk I/O, and returns its result.
    pub fn run(self) -> JobDone {
        let outcome = match self.task {
            Task::Sync(work) => {
                let result = work
                    .direct
                    .map_or(Ok(()), |direct| direct.segment.write_deferred(&*direct.file))
                    .and_then(|()| work.files.iter().try_for_each(|file| file.sync_data()));
                if result.is_err() {
                    Suspicion::LOST_WRITES.add_if_possible(&*work.shared.disk, &work.shared.dir);
                }
                Outcome::Synced { point: work.point, bytes: work.bytes, result }
            }
            Task::Journal(work, point) => Outcome::Journaled {
                point,
                bytes: work.frames.len(),
                deadline: work.journal.commit(&[&work])[0],
            },
            Task::WriteBack(context, file, range) => {
                let result = file.write_back(range);
                if result.is_err() {
                    Suspicion::LOST_WRITES.add_if_possible(&*context.disk, &context.dir);
                }
                Outcome::WrittenBack { result }
            }
            Task::Maintenance(context, work) => {
                return run_maintenance([(context, *work)], None).pop().expect("each job has a result");
            }
            Task::Compact(compaction) => Outcome::Compacted { result: Box::new(compaction.step()) },
            Task::Cancel(compaction) => {
                compaction.discard();
                Outcome::Compacted { result: Box::new(Ok(StepOutcome::Finished)) }
            }
            Task::Remove(context, names) => {
                names.iter().for_each(|name| recovery::remove_segment(&*context.disk, &context.dir, *name));
                Outcome::Compacted { result: Box::new(Ok(StepOutcome::Finished)) }
            }
            Task::IndexKeys(step) => Outcome::KeysIndexed { result: step.run(), step },
            Task::Repair(step) => Outcome::Repair { result: step.run().map(Box::new) },
            Task::DeleteKeyIndex(shared) => {
                let _files = shared.lock_key_index_files();
                Outcome::KeyIndexDeleted {
                    result: key_index::remove_files_beyond(&*shared.disk, &shared.dir, Offset::ZERO),
                }
            }
        };
        JobDone { outcome }
    }
}

impl JobDone {
    /// Whether the job has made frames durable. [`crate::Log::complete`] writes no log message for such a job.
    pub fn is_successful_sync(&self) -> bool {
        matches!(
            self.outcome,
            Outcome::Synced { result: Ok(()), .. } | Outcome::Journaled { deadline: Some(_), .. }
        )
    }

    /// Converts the outcome into an error, for a log that is closing.
    pub(crate) fn into_result(self) -> Result<(), CloseError> {
        match self.outcome {
            Outcome::Synced { result, .. } | Outcome::WrittenBack { result } => {
                result.map_err(|source| CloseError::Io { operation: "syncing the log", source })
            }
            Outcome::Maintenance { result: Ok(_) }
            | Outcome::Journaled { .. }
            | Outcome::Compacted { .. }
            | Outcome::KeysIndexed { .. }
            | Outcome::Repair { .. }
            | Outcome::KeyIndexDeleted { .. } => Ok(()),
            Outcome::Maintenance { result: Err(Failure { operation, error: source, .. }) } => {
                Err(CloseError::Io { operation, source })
            }
        }
    }
}

impl JobContext {
    fn run(&self, work: MaintenanceWork, changes: &mut FileChanges) -> Result<MaintenanceDone, Failure> {
        match work {
            MaintenanceWork::Open(work) => match self.open_active_segment(&work) {
                Err(failure)
                    if work.repairs_holes && !work.segment.is_empty() && is_file_damaged(&failure.error) =>
                {
                    Ok(MaintenanceDone::ActiveDamaged(work.segment.name()))
                }
                opened => opened,
            },
            MaintenanceWork::InstallRepair(work) => self.install_replacement(work),
            MaintenanceWork::Grow(work) => match self.grow_segment(&work) {
                Err(failure) if work.is_repairable && is_file_damaged(&failure.error) => {
                    Ok(MaintenanceDone::ActiveDamaged(work.segment))
                }
                grown => grown,
            },
            MaintenanceWork::Roll(work) => self.roll_segment(work, changes),
            MaintenanceWork::Retain(work) => self.apply_retention(work),
            MaintenanceWork::Checkpoint(work) => Ok(work.into_changes(changes)),
            MaintenanceWork::MarkSynced(end) => {
                synced_end::advance_marker(&*self.disk, &self.dir, end);
                Ok(MaintenanceDone::SyncedMarked)
            }
            MaintenanceWork::Cut(work) => self.truncate_or_reset(work),
            MaintenanceWork::CutNothing => Ok(MaintenanceDone::CutNothing),
            MaintenanceWork::DeleteAside(files) => {
                for aside in files {
                    recovery::remove_garbage(&*self.disk, &self.dir, &aside.file.name);
                }
                Ok(MaintenanceDone::AsideDeleted)
            }
            MaintenanceWork::UpdateSuspicion(suspicion_update) => self.update_suspicion(suspicion_update),
            MaintenanceWork::Swap(work) => self.swap_segments(work),
            MaintenanceWork::MarkCompacted(manifest, removals) => {
                self.store_removals(removals)?;
                self.replace_manifest(&manifest)?;
                Ok(MaintenanceDone::Marked { manifest })
            }
            MaintenanceWork::MarkCopied(manifest) => {
                self.replace_manifest(&manifest)?;
                Ok(MaintenanceDone::Marked { manifest })
            }
            MaintenanceWork::MarkTransactional(manifest, snapshot) => {
                snapshot
                    .store(&*self.disk, &self.dir)
                    .map_err(Failure::of("writing the state of the transactions"))?;
                self.replace_manifest(&manifest)?;
                Ok(MaintenanceDone::Marked { manifest })
            }
        }
    }

    fn open_active_segment(&self, work: &OpenSegmentWork) -> Result<MaintenanceDone, Failure> {
        let failed = Failure::of("opening the active segment");
        recovery::load_active_index(&work.shared, &work.segment)
            .map_err(Failure::of("reading the active segment"))?;
        let opened = self.disk.open(&self.dir.join(work.segment.file_name()), OpenMode::ReadWrite);
        let (file, writable) = opened
            .and_then(|file| match file.len()? {
                len if len < work.segment.position() => {
                    let what = format!("{} is shorter than what was written to it", work.segment.file_name());
                    Err(io::Error::new(io::ErrorKind::UnexpectedEof, what))
                }
                len => Ok((file, len)),
            })
            .map_err(failed)?;
        Ok(MaintenanceDone::Opened { file, writable })
    }

    fn grow_segment(&self, work: &PreallocateWork) -> Result<MaintenanceDone, Failure> {
        let path = self.dir.join(work.segment.file(SegmentFile::Log));
        // Uses its own descriptor: a lost write is reported once per open descriptor, and this job must not
        // consume the report that the log's sync needs.
        let file =
            self.disk.open(&path, OpenMode::ReadWrite).map_err(Failure::of("opening the active segment"))?;
        self.preallocate(&*file, work.from, work.needed, work.end, work.is_zeroed)
            .map(|end| MaintenanceDone::Grown { end })
    }

    /// Allocates up to `end`, or only up to `needed` on a full disk. Returns the end of the allocated space.
    fn preallocate(
        &self,
        file: &dyn DiskFile,
        from: u64,
        needed: u64,
        end: u64,
        is_zeroed: bool,
    ) -> Result<u64, Failure> {
        let make = |end: u64| {
            let purpose = if end > needed { Purpose::Preallocation } else { self.append_purpose };
            let claim = self.floor.as_ref().map(|floor| floor.claim(end.saturating_sub(from), purpose));
            let _claim = claim.transpose().map_err(Failure::of("allocating space"))?;

            file.allocate(end).map_err(Failure::of("allocating space"))?;
            if is_zeroed {
                write_zeros(file, from, end).map_err(Failure::of("filling space with zeros"))?;
            }
            Ok::<_, Failure>(end)
        };
        let end = match make(end) {
            Err(failure) if is_disk_full(&failure.error) && from < needed && needed < end => make(needed),
            made => made,
        }?;
        if is_zeroed {
            file.sync_data().map_err(Failure::of_sync("syncing space filled with zeros"))?;
        }
        Ok(end)
    }

    fn roll_segment(&self, work: RollWork, changes: &mut FileChanges) -> Result<MaintenanceDone, Failure> {
        if work.manifest.is_full() {
            let error = io::Error::other("the log has as many segments as it may have");
            return Err(Failure { operation: "adding a segment", error, kind: FailureKind::TooManySegments });
        }
        let mut manifest = work.manifest.clone();
        let replaced = work.active.as_ref().filter(|active| active.is_empty());
        if replaced.is_some() {
            manifest.segments.pop();
        } else if let Some(active) = &work.active {
            load_index_for_seal(&work.shared, active, work.repairs_holes)
                .map_err(Failure::of("reading the active segment"))?;
            let last = manifest.segments.last_mut().expect("the active segment is listed");
            *last = active.sealed_entry();
        }
        let name = SegmentName { base_offset: work.base_offset, serial: manifest.next_serial };
        manifest.next_serial += 1;
        manifest.segments.push(SegmentEntry { name, sealed: None, is_compacted: false });
        let path = self.dir.join(name.file(SegmentFile::Log));
        let file = create_fresh(&*self.disk, &path).map_err(Failure::of("creating a segment"))?;
        let writable = match self.preallocate(&*file, 0, work.needed, work.end, work.is_zeroed) {
            Ok(writable) => writable,
            // Only a sealed segment can be deleted, so the seal goes on without space in the next one.
            Err(failure) if work.needed == 0 && is_below_floor(&failure.error) => 0,
            Err(failure) => {
                // No manifest lists the file yet, so recovery removes it if this fails.
                let _ = self.disk.remove(&path);
                return Err(failure);
            }
        };
        if work.is_first {
            *changes = maintenance::first_roll_changes(&manifest, work.repairs_holes);
            return Ok(MaintenanceDone::Rolled { manifest, name, file, writable });
        }
        // A manifest that lists a segment must not be durable before the segment's name is.
        self.disk.sync_dir(&self.dir).map_err(Failure::of_sync("syncing the log's directory"))?;
        self.replace_manifest(&manifest)?;
        if let Some(replaced) = replaced {
            recovery::remove_segment(&*self.disk, &self.dir, replaced.name());
        }
        if work.repairs_holes {
            manifest_copy::refresh(&*self.disk, &self.dir);
        }
        Ok(MaintenanceDone::Rolled { manifest, name, file, writable })
    }

    /// Replaces the manifest. A failure is retriable only if the old manifest is certainly still in place.
    pub(crate) fn replace_manifest(&self, new: &Manifest) -> Result<(), Failure> {
        new.try_store(&*self.disk, &self.dir).map_err(|ReplaceError { error, is_unchanged }| {
            let kind = if is_unchanged { FailureKind::of(&error) } else { FailureKind::Fatal };
            Failure { operation: "replacing the manifest", error, kind }
        })
    }

    pub(crate) fn store_removals(&self, removals: Option<Removals>) -> Result<(), Failure> {
        let Some(removals) = removals else { return Ok(()) };
        removals
            .store(&*self.disk, &self.dir)
            .map_err(Failure::of("writing the offset of removed tombstones"))
    }

    fn apply_retention(&self, work: RetentionWork) -> Result<MaintenanceDone, Failure> {
        let RetentionWork { shared, manifest, removed } = work;
        self.replace_manifest(&manifest).or_else(|failure| {
            if failure.kind != FailureKind::DiskFull {
                return Err(failure);
            }
            // The disk has no free block. Delete the indexes, which can be rebuilt, to fit the manifest.
            removed.iter().for_each(|name| recovery::remove_indexes(&*self.disk, &self.dir, *name));
            self.replace_manifest(&manifest)
        })?;
        // Before any file is deleted, so that a reader that misses one reports an offset out of range.
        shared.raise_log_start(manifest.log_start);
        for name in &removed {
            recovery::remove_segment(&*self.disk, &self.dir, *name);
        }
        // The log needs that time to decide on a split, and must not read it itself.
        if let Some(oldest) = shared.segments().get(removed.len()) {
            oldest.load_first_append_time(&*self.disk, &self.dir);
        }
        Ok(MaintenanceDone::Retained { manifest, removed: removed.len() })
    }

    fn update_suspicion(&self, suspicion_update: SuspicionUpdate) -> Result<MaintenanceDone, Failure> {
        let (disk, dir) = (&*self.disk, self.dir.as_path());
        let noted = match suspicion_update {
            SuspicionUpdate::Suspect(why) => why.add(disk, dir).map(drop),
            SuspicionUpdate::Trusted => Suspicion::remove(disk, dir),
        };
        noted.map_err(Failure::of("noting what is held against the replica"))?;
        Ok(MaintenanceDone::SuspicionUpdated(suspicion_update))
    }
}

impl Failure {
    /// Wraps the error of an operation that changed nothing important: resource exhaustion is retriable.
    pub(crate) fn of(operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
        move |error| Failure { operation, kind: FailureKind::of(&error), error }
    }

    /// Wraps a sync error. Data may be lost, so it is fatal, unless the sync lacked a descriptor to run.
    pub(crate) fn of_sync(operation: &'static str) -> impl FnOnce(io::Error) -> Failure {
        move |error| {
            let is_untried = matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE));
            let kind = if is_untried { FailureKind::Exhausted } else { FailureKind::Fatal };
            Failure { operation, kind, error }
        }
    }
}

impl FailureKind {
    fn of(error: &io::Error) -> FailureKind {
        match Errno::from_io_error(error) {
            _ if is_disk_full(error) => FailureKind::DiskFull,
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => FailureKind::Exhausted,
            _ => FailureKind::Fatal,
        }
    }
}

/// Returns the exhausted resource that caused `error`, if any.
pub fn shortage_of(error: &io::Error) -> Option<ResourceShortage> {
    match FailureKind::of(error) {
        FailureKind::DiskFull => Some(ResourceShortage::Space),
        FailureKind::Exhausted => Some(ResourceShortage::Resources),
        FailureKind::TooManySegments => None,
        FailureKind::Fatal => {
            (error.kind() == io::ErrorKind::QuotaExceeded).then_some(ResourceShortage::Space)
        }
    }
}

/// Loads the index of the active segment. If its file is missing or too short, the repair builds the index later.
fn load_index_for_seal(shared: &SharedLog, active: &Arc<Segment>, repairs_holes: bool) -> io::Result<()> {
    match recovery::load_active_index(shared, active) {
        Err(error) if repairs_holes && is_file_damaged(&error) => {
            let mut index = SegmentIndex::new(active.base_offset());
            index.add_damage();
            active.set_active_index(index);
            Ok(())
        }
        loaded => loaded,
    }
}

/// Whether a segment's file is missing, or shorter than what was written to it.
fn is_file_damaged(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
}

fn is_disk_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull
}
