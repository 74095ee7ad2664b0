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

use super::handler::{HandlerError, JobRecords, NextStep};
use super::idle_workers::ReadLimit;
use super::read_ahead::ReadAhead;
use super::unfinished::{BytePosition, Slot, UnfinishedRecords};
use super::worker::{JOB_RECORDS_MAX, JOB_TIME_TARGET, JobReport};

/// Idle workers beside a quicker handler are no fault, because a few workers then keep up with the reading.
const SLOW_RECORD_TIME: Duration = Duration::from_millis(1);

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

/// Identifies one assignment of one partition. A partition that is assigned again gets another id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AssignmentId(u64);

/// Records of one partition that one worker processes in order.
#[derive(Debug)]
pub(super) struct Job {
    pub assignment: AssignmentId,
    pub records: JobRecords,
    slots: Vec<Slot>,
}

/// A record that stays unfinished until its dead letter is acknowledged.
#[derive(Debug)]
pub(super) struct DeadRecord {
    pub assignment: AssignmentId,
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
    Cancel(AssignmentId),
    /// No task of the partition is left. Commit this position, and give the partition up. Without `is_complete`, the next member
    /// repeats records that have started.
    Drained { assignment: AssignmentId, position: ReadPosition, is_complete: bool },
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
    partitions: BTreeMap<AssignmentId, Partition>,
    next_assignment: u64,
    /// Partitions that may have ready records. They get free workers in turn.
    turns: VecDeque<AssignmentId>,
    retries: BinaryHeap<Reverse<(Instant, AssignmentId, Slot)>>,
    /// The deadlines of drains, oldest first.
    drains: VecDeque<(Instant, AssignmentId)>,
    actions: VecDeque<Action>,
    counts: Counts,
    is_paused: bool,
}

#[derive(Debug)]
struct Partition {
    unfinished: UnfinishedRecords,
    state: State,
    has_turn: bool,
    jobs: usize,
    dead_letter_writes: usize,
    /// No record at or above this byte position has started.
    started_end: BytePosition,
    /// The oldest record that this member cannot finish. Records above it would be repeated, so they do not start.
    abandoned: BytePosition,
    /// The size of the next job.
    job_records: usize,
    /// The moving average of the handler's time per record.
    record_time: Option<Duration>,
    is_paused: bool,
    /// The limit that ended the last read, if one did.
    limited_by: Option<ReadLimit>,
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
            next_assignment: 0,
            turns: VecDeque::new(),
            retries: BinaryHeap::new(),
            drains: VecDeque::new(),
            actions: VecDeque::new(),
            counts: Counts::default(),
            is_paused: false,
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
    pub(super) fn committable(&self, assignment: AssignmentId) -> Option<ReadPosition> {
        self.partitions.get(&assignment).map(|partition| partition.unfinished.committable())
    }

    pub(super) fn is_cancelled(&self, assignment: AssignmentId) -> bool {
        self.partitions.get(&assignment).is_none_or(|partition| partition.state == State::Cancelled)
    }

    /// Returns when to call [`Scheduler::on_time`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        let retry = self.retries.peek().map(|Reverse((due, ..))| *due);
        retry.into_iter().chain(self.drains.front().map(|(deadline, _)| *deadline)).min()
    }

    /// While the pool is paused, no record starts, and a drain waits only for those that run.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) == is_paused {
            return;
        }
        self.partitions.values_mut().for_each(|partition| partition.is_paused = is_paused);
        for assignment in self.partitions.keys().copied().collect::<Vec<_>>() {
            if self.partitions.contains_key(&assignment) {
                self.update_partition(assignment);
            }
        }
    }

    /// Returns the limit that leaves workers idle, although a partition with slow records has a backlog.
    pub(super) fn limit_behind_idle_workers(
        &self,
        has_backlog: impl Fn(AssignmentId) -> bool,
    ) -> Option<ReadLimit> {
        if self.is_paused || self.counts.jobs >= self.partition_jobs_max() {
            return None;
        }
        let mut waiting = self.partitions.iter().filter(|(assignment, partition)| {
            // A record that waits for a retry is slow too, however quickly its attempts fail.
            let is_slow =
                partition.record_time.is_none_or(|time| time >= SLOW_RECORD_TIME) || !self.retries.is_empty();
            partition.state == State::Reading && is_slow && has_backlog(**assignment)
        });
        waiting.find_map(|(_, partition)| partition.limited_by)
    }

    pub(super) fn add_partition(&mut self, start: ReadPosition) -> AssignmentId {
        let assignment = AssignmentId(self.next_assignment);
        self.next_assignment += 1;
        let partition = Partition {
            unfinished: UnfinishedRecords::new(start),
            state: State::Reading,
            has_turn: false,
            jobs: 0,
            dead_letter_writes: 0,
            started_end: 0,
            abandoned: BytePosition::MAX,
            job_records: 1,
            record_time: None,
            is_paused: self.is_paused,
            limited_by: None,
        };
        self.partitions.insert(assignment, partition);
        assignment
    }

    /// Takes records from `next_record` while the partition has room. Each partition has an equal share of the limits, so that a
    /// stuck one holds up no other.
    pub(super) fn add_records(
        &mut self,
        assignment: AssignmentId,
        mut next_record: impl FnMut() -> Option<(ReadPosition, ConsumedRecord)>,
    ) {
        let (limits, shares) = (&self.limits, self.partitions.len());
        let Some(partition) = self.partitions.get_mut(&assignment).filter(|it| it.state == State::Reading)
        else {
            return;
        };
        let read_ahead = ReadAhead::new(limits.drain_timeout, partition.record_time);
        let unfinished = &mut partition.unfinished;
        let other_records = self.counts.records - unfinished.records();
        let other_bytes = self.counts.bytes - unfinished.bytes();
        // Other partitions may still hold the larger shares of an earlier assignment.
        let records_max = (limits.records / shares).min(limits.records.saturating_sub(other_records));
        let bytes_max = (limits.bytes / shares).min(limits.bytes.saturating_sub(other_bytes));
        let drained_max = read_ahead.records_max(limits.workers, shares);
        let reached_limit = |unfinished: &UnfinishedRecords| match unfinished.records() {
            0 => None,
            records if records >= records_max => Some(ReadLimit::RecordsInHand),
            _ if unfinished.bytes() >= bytes_max => Some(ReadLimit::BytesInHand),
            records if records >= drained_max => Some(ReadLimit::DrainTimeout),
            _ if unfinished.last_key_queue().is_some_and(|queue| read_ahead.is_key_full(queue)) => {
                Some(ReadLimit::DrainTimeout)
            }
            _ => None,
        };

        while reached_limit(unfinished).is_none() {
            let Some((reached, record)) = next_record() else { break };
            unfinished.push(reached, record, bytes_max);
        }
        partition.limited_by = reached_limit(unfinished);
        self.counts.records = other_records + unfinished.records();
        self.counts.bytes = other_bytes + unfinished.bytes();
        self.update_partition(assignment);
    }

    /// Sets the position up to which the partition was read, which gaps and truncations change without a record.
    pub(super) fn record_position_reached(&mut self, assignment: AssignmentId, position: ReadPosition) {
        if let Some(partition) = self.partitions.get_mut(&assignment) {
            partition.unfinished.set_end(position);
        }
    }

    /// Starts to drain the partition, unless it is draining already.
    pub(super) fn drain_partition(&mut self, now: Instant, assignment: AssignmentId) {
        let Some(partition) = self.partitions.get_mut(&assignment).filter(|it| it.state == State::Reading)
        else {
            return;
        };
        let deadline = now + self.limits.drain_timeout;
        partition.state = State::Draining { deadline };
        for Reverse((due, _, slot)) in self.retries.iter().filter(|Reverse((_, of, _))| *of == assignment) {
            partition.abandon_if_late(*slot, *due);
        }
        self.drains.push_back((deadline, assignment));
        self.update_partition(assignment);
    }

    /// Starts no further record of the partition, and cancels those that run.
    pub(super) fn cancel_partition(&mut self, assignment: AssignmentId) {
        if let Some(partition) =
            self.partitions.get_mut(&assignment).filter(|it| it.state != State::Cancelled)
        {
            partition.state = State::Cancelled;
            self.actions.push_back(Action::Cancel(assignment));
            self.update_partition(assignment);
        }
    }

    pub(super) fn on_time(&mut self, now: Instant) {
        while let Some((_, assignment)) = self.drains.pop_front_if(|(deadline, _)| *deadline <= now) {
            self.cancel_partition(assignment);
        }
        while let Some(&Reverse((due, assignment, slot))) = self.retries.peek()
            && due <= now
        {
            self.retries.pop();
            self.partition(assignment).unfinished.mark_ready(slot);
            self.update_partition(assignment);
        }
    }

    pub(super) fn on_job_ended(&mut self, now: Instant, job: &Job, report: JobReport) {
        let JobReport { done, error, elapsed } = report;
        let started = done + usize::from(error.is_some());
        self.partition(job.assignment).measure_job(&job.slots[..started], elapsed);
        self.apply_progress(job, done, started);
        if let Some(error) = error {
            self.apply_failure(now, job, done, error);
        }
        self.free_worker(job.assignment);
    }

    /// Handles a job whose handler waits for something after `done` records. The records behind that one go to other workers.
    /// Returns the job that remains, with one record.
    pub(super) fn on_job_suspended(&mut self, job: &Job, done: usize) -> Job {
        self.apply_progress(job, done, done + 1);
        self.partition(job.assignment).job_records = (done / 2).max(1);
        self.update_partition(job.assignment);
        Job {
            assignment: job.assignment,
            records: Arc::new(vec![job.records[done].clone()]),
            slots: vec![job.slots[done]],
        }
    }

    /// Handles a job that ended without a report. Unless [`Action::Cancel`] has ended it, its records run again as the same attempt.
    pub(super) fn on_job_cancelled(&mut self, job: &Job) {
        if !self.is_cancelled(job.assignment) {
            self.apply_progress(job, 0, 0);
        }
        self.free_worker(job.assignment);
    }

    /// Handles the end of [`Action::WriteDeadLetter`]. A record without a dead letter stays unfinished.
    pub(super) fn on_dead_letter_ended(&mut self, dead: &DeadRecord, is_written: bool) {
        let partition = self.partition(dead.assignment);
        partition.dead_letter_writes -= 1;
        if is_written {
            self.finish_records(dead.assignment, &[dead.slot]);
            self.counts.dead += 1;
        } else {
            partition.abandon(dead.slot);
        }
        self.update_partition(dead.assignment);
    }

    pub(super) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front().or_else(|| self.next_job().map(Action::Run))
    }

    /// One partition leaves a quarter of the workers to the others, in case its handlers hang.
    fn partition_jobs_max(&self) -> usize {
        let workers = self.limits.workers;
        if self.partitions.len() > 1 { (workers - workers.div_ceil(4)).max(1) } else { workers }
    }

    fn next_job(&mut self) -> Option<Job> {
        let jobs_max = self.partition_jobs_max();
        while self.counts.jobs < self.limits.workers {
            let assignment = self.turns.pop_front()?;
            let Some(partition) = self.partitions.get_mut(&assignment) else { continue };
            partition.has_turn = false;
            let below = partition.start_limit();
            if partition.jobs >= jobs_max || !partition.unfinished.has_ready(below) {
                continue;
            }
            let (slots, records) = partition.unfinished.take_ready(partition.job_records, below);
            partition.mark_started(&slots[..1]);
            partition.jobs += 1;
            self.counts.jobs += 1;
            self.update_partition(assignment);
            return Some(Job { assignment, records: Arc::new(records), slots });
        }
        None
    }

    /// Finishes the job's first `done` records, and takes back those from `started` on.
    fn apply_progress(&mut self, job: &Job, done: usize, started: usize) {
        self.partition(job.assignment).mark_started(&job.slots[..started]);
        self.finish_records(job.assignment, &job.slots[..done]);
        self.counts.processed += done as u64;
        let unfinished = &mut self.partition(job.assignment).unfinished;
        for (slot, (record, _)) in job.slots[started..].iter().zip(&job.records[started..]) {
            unfinished.put_back(*slot, record.clone());
        }
    }

    fn finish_records(&mut self, assignment: AssignmentId, slots: &[Slot]) {
        let unfinished = &mut self.partition(assignment).unfinished;
        let bytes_before = unfinished.bytes();
        slots.iter().for_each(|slot| unfinished.finish(*slot));
        self.counts.bytes -= bytes_before - unfinished.bytes();
        self.counts.records -= slots.len();
    }

    fn apply_failure(&mut self, now: Instant, job: &Job, index: usize, error: HandlerError) {
        if self.is_cancelled(job.assignment) {
            return;
        }
        let (assignment, slot, (record, attempts)) =
            (job.assignment, job.slots[index], job.records[index].clone());
        let pause = match error.next_step {
            NextStep::Retry | NextStep::Return if attempts < self.limits.attempts => {
                let Backoff { first, longest } = self.limits.backoff;
                Backoff { first, longest: longest.min(PAUSE_MAX) }.pause(attempts, &mut self.jitter)
            }
            NextStep::RetryAfter(pause) if attempts < self.limits.attempts => pause.min(PAUSE_MAX),
            _ => {
                self.partition(assignment).dead_letter_writes += 1;
                let dead = DeadRecord { assignment, record, attempts, error: error.message, slot };
                return self.actions.push_back(Action::WriteDeadLetter(Box::new(dead)));
            }
        };
        let partition = self.partition(assignment);
        partition.unfinished.put_back_failed(slot, record);
        partition.abandon_if_late(slot, now + pause);
        self.retries.push(Reverse((now + pause, assignment, slot)));
        self.counts.retried += 1;
    }

    fn free_worker(&mut self, assignment: AssignmentId) {
        self.partition(assignment).jobs -= 1;
        self.counts.jobs -= 1;
        self.update_partition(assignment);
    }

    /// Gives the partition a turn if it has ready records, or removes it if it is drained.
    fn update_partition(&mut self, assignment: AssignmentId) {
        let partition = self.partition(assignment);
        if partition.is_drained() {
            self.remove_partition(assignment);
        } else if !partition.has_turn && partition.unfinished.has_ready(partition.start_limit()) {
            partition.has_turn = true;
            // A drain has a deadline, so it gets workers before the partitions that the member keeps.
            match partition.state {
                State::Reading => self.turns.push_back(assignment),
                _ => self.turns.push_front(assignment),
            }
        }
    }

    fn remove_partition(&mut self, assignment: AssignmentId) {
        let Some(Partition { unfinished, started_end, .. }) = self.partitions.remove(&assignment) else {
            return;
        };
        self.counts.records -= unfinished.records();
        self.counts.bytes -= unfinished.bytes();
        self.retries.retain(|Reverse((_, of, _))| *of != assignment);
        self.drains.retain(|(_, of)| *of != assignment);
        let is_complete = unfinished.oldest_byte_position().is_none_or(|oldest| oldest >= started_end);
        self.actions.push_back(Action::Drained {
            assignment,
            position: unfinished.committable(),
            is_complete,
        });
        // The only partition may use every worker.
        if self.partitions.len() == 1
            && let Some(&last) = self.partitions.keys().next()
        {
            self.update_partition(last);
        }
    }

    fn partition(&mut self, assignment: AssignmentId) -> &mut Partition {
        self.partitions.get_mut(&assignment).expect("a partition is kept while it has tasks or retries")
    }
}

impl Partition {
    /// Returns the byte position below which records may start.
    fn start_limit(&self) -> BytePosition {
        match self.state {
            _ if self.is_paused => 0,
            State::Reading => self.abandoned,
            State::Draining { .. } => self.started_end.min(self.abandoned),
            State::Cancelled => 0,
        }
    }

    fn is_drained(&self) -> bool {
        self.state != State::Reading
            && self.jobs + self.dead_letter_writes == 0
            && self.unfinished.oldest_byte_position().is_none_or(|oldest| oldest >= self.start_limit())
    }

    fn mark_started(&mut self, slots: &[Slot]) {
        let ends = slots.iter().map(|slot| self.unfinished.byte_position(*slot) + 1);
        self.started_end = ends.fold(self.started_end, BytePosition::max);
    }

    fn measure_job(&mut self, started: &[Slot], elapsed: Duration) {
        let Some(last) = started.last() else { return };
        let time = elapsed / started.len() as u32;
        self.unfinished.set_key_time(*last, time);
        self.record_time = Some(self.record_time.map_or(time, |average| (average * 7 + time) / 8));
        let fitting = JOB_TIME_TARGET.as_nanos() / time.as_nanos().max(1);
        self.job_records = (fitting as usize).clamp(1, (2 * self.job_records).min(JOB_RECORDS_MAX));
    }

    fn abandon(&mut self, slot: Slot) {
        self.abandoned = self.abandoned.min(self.unfinished.byte_position(slot));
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
