//! Blocking disk work as values: a shard creates them, and another thread runs them.

pub(crate) mod key_lookup;
pub(crate) mod producers;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use quire_protocol::{Offset, TopicPartition};
use quire_storage::disk::Disk;
use quire_storage::{
    CloseError, Job, JobDone, JobKind, Log, LogOptions, LogReader, OpenError, ReadError, RecoveryReport,
    Scrub, ScrubStepResult, WriteBack, probe_disk_space, set_log_aside,
};

use crate::metrics::ShardMetrics;
use crate::task::key_lookup::{KeyLookup, KeyLookupDone};
use crate::task::producers::LoadedProducers;

/// Bytes read by one scrub step, which occupies the disk for a few milliseconds.
pub(crate) const SCRUB_STEP_BYTES: u64 = 1024 * 1024;

/// Blocking disk work for one partition.
#[derive(Debug)]
pub enum Task {
    /// Open a log, and recover it if needed. Creates it unless it is known to exist.
    Open {
        /// The file system.
        disk: Arc<dyn Disk>,
        /// The log's directory.
        dir: PathBuf,
        /// The log's partition.
        partition: TopicPartition,
        /// Whether the log is known to exist.
        is_held: bool,
        options: LogOptions,
        /// The reader from before a failed write or sync, which is switched to the reopened log.
        readers: Option<LogReader>,
    },
    /// Open a log again whose holes were filled, to derive the state that they hid.
    OpenRepaired {
        /// The file system.
        disk: Arc<dyn Disk>,
        /// The log's directory.
        dir: PathBuf,
        /// The log's partition.
        partition: TopicPartition,
        options: LogOptions,
        /// The reader from before the repair, which is switched to the reopened log.
        readers: Option<LogReader>,
    },
    /// Set aside the segments of a log that cannot be opened, and create a new log.
    Replace {
        /// The file system.
        disk: Arc<dyn Disk>,
        /// The log's directory.
        dir: PathBuf,
        /// The log's partition.
        partition: TopicPartition,
        options: LogOptions,
        /// The reader from before a failed write or sync, which is switched to the new log.
        readers: Option<LogReader>,
        /// Whether the new log is filled with the intact records of those segments.
        salvages: bool,
        /// The offsets that the archive can supply.
        archived: Range<Offset>,
    },
    /// Rebuild a log from its intact records.
    Salvage {
        /// The log's directory.
        dir: PathBuf,
        /// The log, which has no running job.
        log: Box<Log>,
        /// The offsets that the archive can supply.
        archived: Range<Offset>,
    },
    /// Run a file job of a log.
    Job(Job),
    /// Rebuild the producer state for the frames that a truncation leaves, and then run the truncation.
    RebuildAndTruncate {
        /// The truncation's job.
        job: Job,
        reader: LogReader,
        /// The offset of the truncation.
        to: Offset,
    },
    /// Look up the keys of conditional batches.
    LookUpKeys(Box<KeyLookup>),
    /// Sync the segments of a log that has frames in the journal and is not open.
    WriteBack(WriteBack),
    /// Sync a log and mark it clean.
    Close(Box<Log>),
}

/// An opened log.
#[derive(Debug)]
pub struct OpenedLog {
    pub log: Log,
    /// The findings and repairs of the log's recovery.
    pub report: RecoveryReport,
    /// The producer state, loaded from the log.
    pub producers: LoadedProducers,
    /// The outcome of the log's salvage, if it had one. Its records define the partition from now on.
    pub salvage: Option<SalvageEnd>,
}

/// How far a salvage has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SalvageEnd {
    /// The log has every intact record.
    Complete,
    /// The log ends before a gap that the archive can fill. Its later records are still set aside.
    AtArchivedGap,
}

/// A task's result.
#[derive(Debug)]
pub enum TaskDone {
    /// The result of opening a log.
    Opened(Box<Result<OpenedLog, OpenError>>),
    /// The result of a log's file job.
    Job(JobDone),
    /// The result of a truncation's job, and the producer state that applies if the log was truncated.
    Truncated(JobDone, Box<LoadedProducers>),
    /// The result of looking up keys.
    KeysLookedUp(Box<KeyLookupDone>),
    /// A write-back has ended. The journal has its result.
    WrittenBack,
    /// The result of syncing and closing a log.
    Closed(Result<(), CloseError>),
}

impl Task {
    /// Runs the task and records sync metrics. Blocks on the disk.
    pub(crate) fn perform(self, metrics: &ShardMetrics) -> TaskDone {
        let is_sync = matches!(&self, Task::Job(job) if job.kind() == JobKind::Sync);
        if let Task::Job(job) = &self
            && job.uses_journal()
        {
            metrics.journaled_bytes.increment(job.synced_bytes());
        }
        let began = Instant::now();
        let done = metrics.count_syncs(|| self.run());
        if is_sync {
            metrics.sync_seconds.record(began.elapsed());
        }
        done
    }

    /// Whether the task creates a log's first segment or closes a log, which many logs do at the same time.
    pub(crate) fn can_share_barrier(&self) -> bool {
        match self {
            Task::Job(job) => job.can_share_barrier(),
            task => matches!(task, Task::Close(_)),
        }
    }

    /// Runs tasks of one kind that [can share a barrier](Task::can_share_barrier), and returns their results in order. Returns the tasks
    /// if the disk has no barrier.
    pub(crate) fn run_with_barrier(tasks: Vec<Task>) -> Result<Vec<TaskDone>, Vec<Task>> {
        let (mut jobs, mut logs) = (Vec::new(), Vec::new());
        for task in tasks {
            match task {
                Task::Job(job) if logs.is_empty() => jobs.push(job),
                Task::Close(log) if jobs.is_empty() => logs.push(*log),
                _ => unreachable!("a group has only jobs or only closes"),
            }
        }
        if logs.is_empty() {
            return match Job::run_with_barrier(jobs) {
                Ok(results) => Ok(results.into_iter().map(TaskDone::Job).collect()),
                Err(jobs) => Err(jobs.into_iter().map(Task::Job).collect()),
            };
        }
        match Log::close_with_barrier(logs) {
            Ok(results) => Ok(results.into_iter().map(TaskDone::Closed).collect()),
            Err(logs) => Err(logs.into_iter().map(|log| Task::Close(Box::new(log))).collect()),
        }
    }

    /// Runs the task on the calling thread, which blocks on disk I/O, and returns its result.
    pub fn run(self) -> TaskDone {
        match self {
            Task::Open { disk, dir, partition, is_held, options, readers } => {
                let open = |()| match (&readers, is_held) {
                    (Some(failed), _) => Log::reopen_unsynced_from(
                        disk.clone(),
                        &dir,
                        partition,
                        options,
                        failed.unsynced_from(),
                    ),
                    (None, true) => Log::open_existing(disk.clone(), &dir, partition, options),
                    (None, false) => Log::open(disk.clone(), &dir, partition, options),
                };
                // Check for room first, or a log that failed for lack of space would fail again.
                let room = readers.as_ref().map_or(Ok(()), |_| probe_disk_space(&*disk, &dir));
                let opened = room
                    .map_err(|source| OpenError::Io {
                        operation: "looking for space",
                        path: dir.clone(),
                        source,
                    })
                    .and_then(open);
                opened_log(opened, readers.as_ref(), None)
            }
            Task::OpenRepaired { disk, dir, partition, options, readers } => {
                opened_log(Log::open_existing(disk, &dir, partition, options), readers.as_ref(), None)
            }
            Task::Replace { disk, dir, partition, options, readers, salvages, archived } => {
                if let Some(journal) = &options.journal {
                    journal.complete_segments(partition, &dir);
                }
                let created = set_log_aside(&*disk, &dir)
                    .map_err(|source| OpenError::Io { operation: "emptying", path: dir.clone(), source })
                    .and_then(|()| Log::open(disk, &dir, partition, options));
                match created {
                    Ok((log, _)) if salvages => salvage(log, dir, archived, readers.as_ref()),
                    created => opened_log(created, readers.as_ref(), None),
                }
            }
            Task::Salvage { dir, log, archived } => salvage(*log, dir, archived, None),
            Task::Job(job) => TaskDone::Job(job.run()),
            Task::RebuildAndTruncate { job, reader, to } => {
                let producers = producers::load_before(&reader, to);
                TaskDone::Truncated(job.run(), Box::new(producers))
            }
            Task::LookUpKeys(lookup) => TaskDone::KeysLookedUp(Box::new(lookup.run())),
            Task::WriteBack(write_back) => {
                write_back.run();
                TaskDone::WrittenBack
            }
            Task::Close(log) => TaskDone::Closed(log.close()),
        }
    }
}

fn salvage(mut log: Log, dir: PathBuf, archived: Range<Offset>, readers: Option<&LogReader>) -> TaskDone {
    let end = match log.salvage_unless_archived(archived) {
        Ok(Some(gaps)) => {
            let (start, end) = (log.start_offset(), log.end_offset());
            tracing::warn!(%start, %end, gaps = gaps.len(), "the log was rebuilt from its intact records");
            SalvageEnd::Complete
        }
        Ok(None) => {
            tracing::warn!(from = %log.end_offset(), "the log has lost records that the archive has; downloading them");
            SalvageEnd::AtArchivedGap
        }
        Err(source) => {
            return opened_log(Err(OpenError::Io { operation: "salvaging", path: dir, source }), None, None);
        }
    };
    opened_log(Ok((log, RecoveryReport { was_clean: true, ..RecoveryReport::default() })), readers, Some(end))
}

fn opened_log(
    opened: Result<(Log, RecoveryReport), OpenError>,
    readers: Option<&LogReader>,
    salvage: Option<SalvageEnd>,
) -> TaskDone {
    TaskDone::Opened(Box::new(opened.map(|(mut log, report)| {
        if let Some(readers) = readers {
            log.adopt_readers(readers);
        }
        let producers = producers::load(&log);
        OpenedLog { log, report, producers, salvage }
    })))
}

/// One piece of a log to check for damage in the background.
#[derive(Debug)]
pub struct ScrubStep {
    pub(crate) partition: TopicPartition,
    pub(crate) reader: LogReader,
    pub(crate) scrub: Scrub,
}

/// The result of checking one piece of a log for damage.
#[derive(Debug)]
pub struct ScrubDone {
    pub(crate) partition: TopicPartition,
    /// An error comes with the place at which the pass can go on.
    pub(crate) result: Result<ScrubStepResult, (ReadError, Option<Scrub>)>,
}

impl ScrubStep {
    /// Reads and checks the piece of the log, blocking on disk I/O, and returns the result.
    pub fn run(self) -> ScrubDone {
        let result = self.reader.scrub(self.scrub, SCRUB_STEP_BYTES);
        let result = result.map_err(|error| (error, self.reader.scrub_after_damage(self.scrub)));
        ScrubDone { partition: self.partition, result }
    }
}
