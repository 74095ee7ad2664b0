//! The journal of a drill, which numbers, writes, checks and counts every operation under one lock.

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quire_checker::checks::transfers::{TransferChecker, TransferReport};
use quire_checker::checks::{CheckReport, Checker};
use quire_checker::history::{Action, Kind, Outcome, Phase, Process, Recorder, TransferAction};
use quire_protocol::TopicPartition;
use quire_protocol::sync::lock;

use super::availability::Availability;

/// The process under which faults and notes appear in the history.
const CHAOS_PROCESS: Process = Process(1000);

/// The shared journal to which all clients report their operations.
#[derive(Debug)]
pub struct Journal {
    started: Instant,
    inner: Mutex<JournalState>,
}

#[derive(Debug)]
struct JournalState {
    recorder: Recorder<BufWriter<File>>,
    checker: Checker,
    transfers: TransferChecker,
    partitions: u32,
    availability: Availability,
    progress: Counts,
    /// The first write error. After it the history is incomplete.
    failure: Option<io::Error>,
}

/// The progress of the load. A transfer's records count as acknowledged when it commits, and not at all if it ends otherwise.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Values sent.
    pub sent: u64,
    /// Values acknowledged.
    pub acknowledged: u64,
    /// Records read during the load.
    pub read: u64,
    /// Records read in the final phase.
    pub read_finally: u64,
}

impl Journal {
    /// Creates a journal that writes its history to `path`.
    pub fn create(path: &Path, partitions: u32) -> io::Result<Journal> {
        let inner = JournalState {
            recorder: Recorder::new(BufWriter::new(quire_command::private::create_file(path)?)),
            checker: Checker::default(),
            transfers: TransferChecker::default(),
            partitions,
            availability: Availability::new(partitions),
            progress: Counts::default(),
            failure: None,
        };
        Ok(Journal { started: Instant::now(), inner: Mutex::new(inner) })
    }

    /// Returns the time since the journal was created.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Appends an operation with the current time.
    pub fn append(&self, process: Process, kind: Kind, action: Action) {
        let mut guard = self.lock();
        let inner = &mut *guard;
        // Read the clock under the lock, so that times and indexes have the same order.
        let now = self.started.elapsed();
        inner.count(kind, &action, now);
        match inner.recorder.record(now, process, kind, action) {
            Ok(operation) => {
                inner.checker.observe(&operation);
                inner.transfers.observe(&operation);
            }
            Err(error) => drop(inner.failure.get_or_insert(error)),
        }
    }

    /// Appends an operation of a drill with transactions.
    pub fn append_transfer(&self, process: Process, action: TransferAction) {
        self.append(process, action.kind(), Action::Transfer(action));
    }

    /// Records the start of a fault, to which later outages are attributed. Returns the current time.
    pub fn start_fault(&self, what: &str) -> Duration {
        self.append(CHAOS_PROCESS, Kind::Info, Action::Note(what.to_owned()));
        let now = self.elapsed();
        self.lock().availability.start_fault(now);
        now
    }

    /// Adds a comment to the history.
    pub fn note(&self, what: &str) {
        self.append(CHAOS_PROCESS, Kind::Info, Action::Note(what.to_owned()));
    }

    /// Ends the current fault, and returns how long writes were unavailable.
    pub fn end_fault(&self) -> Option<Duration> {
        let now = self.elapsed();
        self.lock().availability.end_fault(now)
    }

    /// Returns whether every partition has acknowledged a write since `time`.
    pub fn all_acked_since(&self, time: Duration) -> bool {
        self.lock().availability.all_acked_since(time)
    }

    /// Returns the progress of the load.
    pub fn counts(&self) -> Counts {
        self.lock().progress
    }

    /// Flushes the history, and returns its verdict and each fault's outage.
    ///
    /// # Errors
    /// If any part of the history could not be written.
    pub fn end(&self) -> io::Result<(CheckReport, Vec<Duration>)> {
        let mut inner = self.lock();
        let written = inner.recorder.flush();
        if let Some(failure) = inner.failure.take() {
            return Err(failure);
        }
        written?;
        let verdict = std::mem::take(&mut inner.checker).finish();
        Ok((verdict, inner.availability.outages().to_vec()))
    }

    /// Returns whether enough transfers have ended in each way for a verdict.
    pub fn has_enough_transfers(&self) -> bool {
        self.lock().transfers.load_shortfalls().is_empty()
    }

    /// Returns the verdict on the history's transfers.
    pub fn end_transfers(&self) -> TransferReport {
        std::mem::take(&mut self.lock().transfers).finish()
    }

    fn lock(&self) -> MutexGuard<'_, JournalState> {
        lock(&self.inner)
    }
}

impl JournalState {
    fn count(&mut self, kind: Kind, action: &Action, now: Duration) {
        match (kind, action) {
            (Kind::Invoke, Action::Send { .. }) => self.progress.sent += 1,
            (Kind::Ok, Action::Send { partition: TopicPartition { partition, .. }, .. }) => {
                self.progress.acknowledged += 1;
                self.availability.record_ack(partition.0, now);
            }
            (_, Action::Poll { phase: Phase::Live, records, .. }) => {
                self.progress.read += records.len() as u64;
            }
            (_, Action::Poll { records, .. }) => self.progress.read_finally += records.len() as u64,
            (_, Action::Transfer(action)) => self.count_transfer(action, now),
            _ => {}
        }
    }

    fn count_transfer(&mut self, action: &TransferAction, now: Duration) {
        match action {
            TransferAction::Begin(_, entries) => self.progress.sent += entries.len() as u64,
            TransferAction::End(id, Outcome::Committed) => {
                for entry in self.transfers.entries(*id) {
                    self.progress.acknowledged += 1;
                    self.availability.record_ack(entry.partition(self.partitions).0, now);
                }
            }
            TransferAction::End(id, _) => self.progress.sent -= self.transfers.entries(*id).len() as u64,
            TransferAction::Read(Phase::Live, _, reads) => self.progress.read += reads.len() as u64,
            TransferAction::Read(Phase::Final, _, reads) => self.progress.read_finally += reads.len() as u64,
            _ => {}
        }
    }
}
