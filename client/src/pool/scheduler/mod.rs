//! Decides which records run, wait, or become dead letters, and when a partition is drained. It has no clock and does no I/O.
//!
//! ```text
//!  Reading ── drain ──► Draining ── deadline ──► Cancelled
//!                           │                        │
//!                  nothing left to finish       no task left
//!                           └──────► Drained ◄───────┘
//! ```
//!
//! A group commits one offset per partition, so the next member repeats every finished record above an unfinished one. A drain
//! therefore finishes all records below the last one that has started, and starts none above it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::consumer::{ConsumedRecord, ReadPosition};
use crate::retry::{Backoff, Jitter};

use super::backlog::{Backlog, Sequence, Slot};
use super::handler::{HandlerError, JobRecords, NextStep};

/// A job takes several records if the handler finishes them all in this time, so that quick handlers share the cost of a task.
pub(super) const JOB_TIME_TARGET: Duration = Duration::from_micros(500);
const JOB_RECORDS_MAX: usize = 256;
/// The most unfinished records of a partition until the speed of the handler is known.
const READ_AHEAD_RECORDS_FIRST: usize = 1024;
/// A year. A longer pause makes no difference, and could overflow a clock.
const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub workers: usize,
    /// The most unfinished records. Every partition may have one record beyond this limit and the next.
    pub records: usize,
    pub bytes: usize,
    pub attempts: u32,
    pub backoff: Backoff,
    pub drain_timeout: Duration,
}

/// Identifies one assignment of one partition. A partition that is assigned again gets another lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease(u64);

/// Records of one partition that one worker processes in order.
#[derive(Debug)]
pub(super) struct Job {
    pub lease: Lease,
    pub records: JobRecords,
    slots: Vec<Slot>,
}

/// The result of a job. The records behind `done` and a failed one were not started.
#[derive(Debug)]
pub(super) struct JobReport {
    /// The number of records, from the first on, that the handler finished.
    pub done: usize,
    /// The error of the record after those.
    pub error: Option<HandlerError>,
    pub elapsed: Duration,
}

/// A record that stays unfinished until its dead letter is acknowledged.
#[derive(Debug)]
pub(super) struct DeadRecord {
    pub lease: Lease,
    pub record: ConsumedRecord,
    pub attempts: u32,
    pub error: String,
    slot: Slot,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Run the handler, and report the end of the job.
    Run(Job),
    /// Write the dead letter, and report the result.
    WriteDeadLetter(Box<DeadRecord>),
    /// Cancel the tasks of this partition, and report the end of each.
    Cancel(Lease),
    /// No task of the partition is left. Commit this position, and give the partition up. Without `is_complete`, the next member
    /// repeats records that have started.
    Drained { lease: Lease, position: ReadPosition, is_complete: bool },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub processed: u64,
    pub retried: u64,
    pub dead: u64,
    /// Unfinished records.
    pub records: usize,
    pub bytes: usize,
    /// Running jobs.
    pub jobs: usize,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    limits: Limits,
    jitter: Jitter,
    partitions: BTreeMap<Lease, Partition>,
    next_lease: u64,
    /// Partitions that may have ready records. They get free workers in turn.
    turns: VecDeque<Lease>,
    retries: BinaryHeap<Reverse<(Instant, Lease, Slot)>>,
    /// The deadlines of drains, oldest first.
    drains: VecDeque<(Instant, Lease)>,
    actions: VecDeque<Action>,
    counts: Counts,
}

#[derive(Debug)]
struct Partition {
    backlog: Backlog,
    state: State,
    has_turn: bool,
    jobs: usize,
    dead_letter_writes: usize,
    /// No record at or above this sequence has started.
    started_end: Sequence,
    /// The oldest record that this member cannot finish. Records above it would be repeated, so they do not start.
    abandoned: Sequence,
    /// The size of the next job.
    job_records: usize,
    /// The moving average of the handler's time per record.
    record_time: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    Draining { deadline: Instant },
    Cancelled,
}

impl Scheduler {
    pub(super) fn new(limits: Limits, jitter: Jitter) -> Scheduler {
        Scheduler {
            limits,
            jitter,
            partitions: BTreeMap::new(),
            next_lease: 0,
            turns: VecDeque::new(),
            retries: BinaryHeap::new(),
            drains: VecDeque::new(),
            actions: VecDeque::new(),
            counts: Counts::default(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns whether every partition is drained, and every action is taken.
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.actions.is_empty()
    }

    /// Returns the position below which every record of the partition is finished.
    pub(super) fn committable(&self, lease: Lease) -> Option<ReadPosition> {
        self.partitions.get(&lease).map(|partition| partition.backlog.committable())
    }

    pub(super) fn is_cancelled(&self, lease: Lease) -> bool {
        self.partitions.get(&lease).is_none_or(|partition| partition.state == State::Cancelled)
    }

    /// Returns when to call [`Scheduler::on_time`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        let retry = self.retries.peek().map(|Reverse((due, ..))| *due);
        retry.into_iter().chain(self.drains.front().map(|(deadline, _)| *deadline)).min()
    }

    pub(super) fn add_partition(&mut self, start: ReadPosition) -> Lease {
        let lease = Lease(self.next_lease);
        self.next_lease += 1;
        let partition = Partition {
            backlog: Backlog::new(start),
            state: State::Reading,
            has_turn: false,
            jobs: 0,
            dead_letter_writes: 0,
            started_end: 0,
            abandoned: Sequence::MAX,
            job_records: 1,
            record_time: None,
        };
        self.partitions.insert(lease, partition);
        lease
    }

    /// Takes records from `next_record` while the partition has room. Each partition has an equal share of the limits, so that a
    /// stuck one holds up no other.
    pub(super) fn fill_backlog(
        &mut self,
        lease: Lease,
        mut next_record: impl FnMut() -> Option<(ReadPosition, ConsumedRecord)>,
    ) {
        let (limits, shares) = (&self.limits, self.partitions.len());
        let Some(partition) = self.partitions.get_mut(&lease).filter(|it| it.state == State::Reading) else {
            return;
        };
        let read_ahead = partition.read_ahead_records(limits);
        let backlog = &mut partition.backlog;
        let other_records = self.counts.records - backlog.records();
        let other_bytes = self.counts.bytes - backlog.bytes();
        // Other partitions may still hold the larger shares of an earlier assignment.
        let records_max =
            (limits.records / shares).min(limits.records.saturating_sub(other_records)).min(read_ahead);
        let bytes_max = (limits.bytes / shares).min(limits.bytes.saturating_sub(other_bytes));
        while backlog.records() == 0 || backlog.records() < records_max && backlog.bytes() < bytes_max {
            let Some((reached, record)) = next_record() else { break };
            backlog.push(reached, record, bytes_max);
        }
        self.counts.records = other_records + backlog.records();
        self.counts.bytes = other_bytes + backlog.bytes();
        self.update_partition(lease);
    }

    /// Sets the position up to which the partition was read, which gaps and truncations change without a record.
    pub(super) fn set_read_position(&mut self, lease: Lease, position: ReadPosition) {
        if let Some(partition) = self.partitions.get_mut(&lease) {
            partition.backlog.set_end(position);
        }
    }

    /// Starts to drain the partition, unless it is draining already.
    pub(super) fn drain_partition(&mut self, now: Instant, lease: Lease) {
        let Some(partition) = self.partitions.get_mut(&lease).filter(|it| it.state == State::Reading) else {
            return;
        };
        let deadline = now + self.limits.drain_timeout;
        partition.state = State::Draining { deadline };
        for Reverse((due, _, slot)) in self.retries.iter().filter(|Reverse((_, of, _))| *of == lease) {
            partition.abandon_if_late(*slot, *due);
        }
        self.drains.push_back((deadline, lease));
        self.update_partition(lease);
    }

    /// Starts no further record of the partition, and cancels those that run.
    pub(super) fn cancel_partition(&mut self, lease: Lease) {
        if let Some(partition) = self.partitions.get_mut(&lease).filter(|it| it.state != State::Cancelled) {
            partition.state = State::Cancelled;
            self.actions.push_back(Action::Cancel(lease));
            self.update_partition(lease);
        }
    }

    pub(super) fn on_time(&mut self, now: Instant) {
        while let Some((_, lease)) = self.drains.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.cancel_partition(lease);
        }
        while let Some(&Reverse((due, lease, slot))) = self.retries.peek()
            && due <= now
        {
            self.retries.pop();
            self.partition(lease).backlog.mark_ready(slot);
            self.update_partition(lease);
        }
    }

    pub(super) fn on_job_ended(&mut self, now: Instant, job: &Job, report: JobReport) {
        let JobReport { done, error, elapsed } = report;
        let started = done + usize::from(error.is_some());
        self.apply_progress(job, done, started);
        self.partition(job.lease).measure_job(started, elapsed);
        if let Some(error) = error {
            self.apply_failure(now, job, done, error);
        }
        self.free_worker(job.lease);
    }

    /// Handles a job whose handler waits for something after `done` records. The records behind that one go to other workers.
    /// Returns the job that remains, with one record.
    pub(super) fn on_job_suspended(&mut self, job: &Job, done: usize) -> Job {
        self.apply_progress(job, done, done + 1);
        self.partition(job.lease).job_records = (done / 2).max(1);
        self.update_partition(job.lease);
        Job {
            lease: job.lease,
            records: Arc::new(vec![job.records[done].clone()]),
            slots: vec![job.slots[done]],
        }
    }

    /// Handles a job that ended after [`Action::Cancel`], without a report.
    pub(super) fn on_job_cancelled(&mut self, job: &Job) {
        self.free_worker(job.lease);
    }

    /// Handles the end of [`Action::WriteDeadLetter`]. A record without a dead letter stays unfinished.
    pub(super) fn on_dead_letter_ended(&mut self, dead: &DeadRecord, is_written: bool) {
        let partition = self.partition(dead.lease);
        partition.dead_letter_writes -= 1;
        if is_written {
            self.finish_records(dead.lease, &[dead.slot]);
            self.counts.dead += 1;
        } else {
            partition.abandon(dead.slot);
        }
        self.update_partition(dead.lease);
    }

    pub(super) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front().or_else(|| self.next_job().map(Action::Run))
    }

    fn next_job(&mut self) -> Option<Job> {
        let workers = self.limits.workers;
        // One partition leaves a quarter of the workers to the others, in case its handlers hang.
        let jobs_max =
            if self.partitions.len() > 1 { (workers - workers.div_ceil(4)).max(1) } else { workers };
        while self.counts.jobs < workers {
            let lease = self.turns.pop_front()?;
            let Some(partition) = self.partitions.get_mut(&lease) else { continue };
            partition.has_turn = false;
            let below = partition.start_limit();
            if partition.jobs >= jobs_max || !partition.backlog.has_ready(below) {
                continue;
            }
            let (slots, records) = partition.backlog.take_ready(partition.job_records, below);
            partition.mark_started(&slots[..1]);
            partition.jobs += 1;
            self.counts.jobs += 1;
            self.update_partition(lease);
            return Some(Job { lease, records: Arc::new(records), slots });
        }
        None
    }

    /// Finishes the job's first `done` records, and takes back those from `started` on.
    fn apply_progress(&mut self, job: &Job, done: usize, started: usize) {
        self.partition(job.lease).mark_started(&job.slots[..started]);
        self.finish_records(job.lease, &job.slots[..done]);
        self.counts.processed += done as u64;
        let backlog = &mut self.partition(job.lease).backlog;
        for (slot, (record, _)) in job.slots[started..].iter().zip(&job.records[started..]) {
            backlog.put_back(*slot, record.clone());
        }
    }

    fn finish_records(&mut self, lease: Lease, slots: &[Slot]) {
        let backlog = &mut self.partition(lease).backlog;
        let bytes_before = backlog.bytes();
        slots.iter().for_each(|slot| backlog.finish(*slot));
        self.counts.bytes -= bytes_before - backlog.bytes();
        self.counts.records -= slots.len();
    }

    fn apply_failure(&mut self, now: Instant, job: &Job, index: usize, error: HandlerError) {
        if self.is_cancelled(job.lease) {
            return;
        }
        let (lease, slot, (record, attempts)) = (job.lease, job.slots[index], job.records[index].clone());
        let pause = match error.next_step {
            NextStep::Retry if attempts < self.limits.attempts => {
                let Backoff { first, longest } = self.limits.backoff;
                Backoff { first, longest: longest.min(PAUSE_MAX) }.pause(attempts, &mut self.jitter)
            }
            NextStep::RetryAfter(pause) if attempts < self.limits.attempts => pause.min(PAUSE_MAX),
            _ => {
                self.partition(lease).dead_letter_writes += 1;
                let dead = DeadRecord { lease, record, attempts, error: error.message, slot };
                return self.actions.push_back(Action::WriteDeadLetter(Box::new(dead)));
            }
        };
        let partition = self.partition(lease);
        partition.backlog.put_back_failed(slot, record);
        partition.abandon_if_late(slot, now + pause);
        self.retries.push(Reverse((now + pause, lease, slot)));
        self.counts.retried += 1;
    }

    fn free_worker(&mut self, lease: Lease) {
        self.partition(lease).jobs -= 1;
        self.counts.jobs -= 1;
        self.update_partition(lease);
    }

    /// Gives the partition a turn if it has ready records, or removes it if it is drained.
    fn update_partition(&mut self, lease: Lease) {
        let partition = self.partition(lease);
        if partition.is_drained() {
            self.remove_partition(lease);
        } else if !partition.has_turn && partition.backlog.has_ready(partition.start_limit()) {
            partition.has_turn = true;
            self.turns.push_back(lease);
        }
    }

    fn remove_partition(&mut self, lease: Lease) {
        let Some(Partition { backlog, started_end, .. }) = self.partitions.remove(&lease) else { return };
        self.counts.records -= backlog.records();
        self.counts.bytes -= backlog.bytes();
        self.retries.retain(|Reverse((_, of, _))| *of != lease);
        self.drains.retain(|(_, of)| *of != lease);
        let is_complete = backlog.oldest_sequence().is_none_or(|oldest| oldest >= started_end);
        self.actions.push_back(Action::Drained { lease, position: backlog.committable(), is_complete });
        // The only partition may use every worker.
        if self.partitions.len() == 1
            && let Some(&last) = self.partitions.keys().next()
        {
            self.update_partition(last);
        }
    }

    fn partition(&mut self, lease: Lease) -> &mut Partition {
        self.partitions.get_mut(&lease).expect("a partition is kept while it has tasks or retries")
    }
}

impl Partition {
    /// Returns the sequence below which records may start.
    fn start_limit(&self) -> Sequence {
        match self.state {
            State::Reading => self.abandoned,
            State::Draining { .. } => self.started_end.min(self.abandoned),
            State::Cancelled => 0,
        }
    }

    fn is_drained(&self) -> bool {
        self.state != State::Reading
            && self.jobs + self.dead_letter_writes == 0
            && self.backlog.oldest_sequence().is_none_or(|oldest| oldest >= self.start_limit())
    }

    /// Returns how many records a drain can finish in half its time, even if all have the same key. Every worker can have a record.
    fn read_ahead_records(&self, limits: &Limits) -> usize {
        let fitting = |time: Duration| limits.drain_timeout.as_nanos() / 2 / time.as_nanos().max(1);
        let records = self.record_time.map(|time| usize::try_from(fitting(time)).unwrap_or(usize::MAX));
        records.unwrap_or(READ_AHEAD_RECORDS_FIRST).max(limits.workers)
    }

    fn mark_started(&mut self, slots: &[Slot]) {
        let ends = slots.iter().map(|slot| self.backlog.sequence(*slot) + 1);
        self.started_end = ends.fold(self.started_end, Sequence::max);
    }

    fn measure_job(&mut self, records: usize, elapsed: Duration) {
        let time = elapsed / records.max(1) as u32;
        self.record_time = Some(self.record_time.map_or(time, |average| (average * 7 + time) / 8));
        let fitting = JOB_TIME_TARGET.as_nanos() / time.as_nanos().max(1);
        self.job_records = (fitting as usize).clamp(1, (2 * self.job_records).min(JOB_RECORDS_MAX));
    }

    fn abandon(&mut self, slot: Slot) {
        self.abandoned = self.abandoned.min(self.backlog.sequence(slot));
    }

    /// A drain does not wait for a retry that is due after its deadline.
    fn abandon_if_late(&mut self, slot: Slot, due: Instant) {
        if matches!(self.state, State::Draining { deadline } if deadline <= due) {
            self.abandon(slot);
        }
    }
}

#[cfg(test)]
mod tests;
