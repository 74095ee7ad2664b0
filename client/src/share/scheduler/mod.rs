//! Decides which records are fetched, run, renewed and acknowledged. It has no clock and does no I/O.
//!
//! ```text
//!  fetched ─► queued ─► in a job ── failed ──► backing off
//!               │          │                       │
//!            Return   Accept, Reject, GiveUp     Retry        ─► unconfirmed ─► counted
//! ```
//! The member holds the lock of a record in the upper row, and renews it. Only the broker decides that a lock is lost: it fails an
//! acknowledgement, delivers the record again, or ends the session.
//!
//! The member makes a failed record's last attempt itself, without releasing it first. A broker gives a last delivery only to a member
//! that holds no other record, in case that record crashes its worker. With long jobs, that would stop the partition for minutes.

mod fetches;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::rpc::control::{ShareSessionRequest, ShareSettings};
use quire_protocol::{BrokerId, Offset, TopicPartition};

use crate::clock::bounded;
use crate::consumer::{ConsumedRecord, RecordPosition};
use crate::group::LEAVE_TIMEOUT;
use crate::pool::{
    HandlerError, JOB_RECORDS_MAX, JOB_TIME_TARGET, JobRecords, JobReport, NextStep, record_bytes,
};
use crate::retry::{Backoff, Jitter};

use super::decoder::AcquiredPartition;
use fetches::RecentRecords;
use session::{Acknowledgement, Decision, Session, SessionState};

/// Records that have waited this long for a worker are returned, so that other members can have them.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);
/// The pauses before a failed session is opened again, and before the next fetch after an error.
const RETRY_BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(1) };
/// A lock is renewed this many times within its duration, so that a late renewal does not lose it.
const RENEWALS_PER_LOCK: u32 = 3;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub workers: usize,
    pub backoff: Backoff,
    pub attempt_timeout: Duration,
    pub drain_timeout: Duration,
    /// A session whose broker does not respond for this long has failed.
    pub request_timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobId(u64);

#[derive(Debug)]
pub(super) enum Action {
    /// Open a session, and report its events.
    Open(BrokerId),
    Send(BrokerId, ShareSessionRequest),
    /// End a session that is no longer needed.
    Close(BrokerId),
    /// The broker has not responded in time. Report the session as failed.
    TimeOut(BrokerId),
    /// Run the handler, and report the end of the job.
    Run(JobId, JobRecords),
    /// Cancel the job, and report its end.
    Cancel(JobId),
    /// The job has outlasted the attempt timeout. Call [`Scheduler::on_job_overdue`].
    CheckJob(JobId),
    /// Log that the record is not delivered again.
    ReportDead {
        record: RecordPosition,
        error: HandlerError,
        has_dead_letter: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// Counted when the broker has confirmed them.
    pub processed: u64,
    pub retried: u64,
    /// Counted when the broker has confirmed them.
    pub dead: u64,
    pub lost: u64,
    /// Jobs that were still running at the end of the drain timeout.
    pub cancelled_jobs: u64,
    pub records: usize,
    pub bytes: usize,
    pub jobs: usize,
    pub partitions: usize,
}

/// The member's lock on one record.
#[derive(Debug, Clone, Copy)]
struct Lock {
    broker: BrokerId,
    partition: TopicPartition,
    offset: Offset,
    bytes: usize,
}

#[derive(Debug)]
struct QueuedRecord {
    lock: Lock,
    /// The record, with its delivery count.
    delivery: (ConsumedRecord, u32),
    fetched_at: Instant,
}

#[derive(Debug)]
struct FailedRecord {
    lock: Lock,
    /// The record with the number of its next attempt, if that is the last one.
    last_attempt: Option<(ConsumedRecord, u32)>,
}

#[derive(Debug)]
struct Job {
    records: JobRecords,
    /// The lock of each record; `None` once it has ended.
    locks: Vec<Option<Lock>>,
    started_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The running handlers may finish until the deadline.
    Draining {
        deadline: Instant,
    },
    /// The remaining handlers are cancelled.
    Cancelling,
    /// No handler runs. The brokers may confirm the last acknowledgements until the deadline.
    Confirming {
        deadline: Instant,
    },
    Ended,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    limits: Limits,
    jitter: Jitter,
    settings: ShareSettings,
    phase: Phase,
    is_paused: bool,
    sessions: BTreeMap<BrokerId, Session>,
    queue: VecDeque<QueuedRecord>,
    queued_bytes: usize,
    jobs: BTreeMap<JobId, Job>,
    records_in_jobs: usize,
    next_job: u64,
    /// The size of the next job.
    job_records: usize,
    /// Failed records, by the end of their back-off and a number that makes the key unique.
    backing_off: BTreeMap<(Instant, u64), FailedRecord>,
    /// Records whose last attempt is due, and waits for a worker.
    last_attempts: VecDeque<(Lock, (ConsumedRecord, u32))>,
    recent: RecentRecords,
    counts: Counts,
    actions: Vec<Action>,
}

impl Scheduler {
    pub(super) fn new(now: Instant, limits: Limits, jitter: Jitter) -> Scheduler {
        Scheduler {
            limits,
            jitter,
            settings: ShareSettings::default(),
            phase: Phase::Running,
            is_paused: false,
            sessions: BTreeMap::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            jobs: BTreeMap::new(),
            records_in_jobs: 0,
            next_job: 0,
            job_records: 1,
            backing_off: BTreeMap::new(),
            last_attempts: VecDeque::new(),
            recent: RecentRecords::new(now),
            counts: Counts::default(),
            actions: Vec::new(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        let partitions = self.sessions.values().map(Session::partition_count).sum();
        Counts { jobs: self.jobs.len(), partitions, ..self.counts }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Sets the partitions to fetch from each broker. The member keeps its records of other partitions.
    pub(super) fn set_partitions(
        &mut self,
        now: Instant,
        mut partitions: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    ) {
        if self.phase != Phase::Running {
            partitions.clear();
        }
        for broker in partitions.keys() {
            self.sessions.entry(*broker).or_insert_with(|| Session::new(now));
        }
        for (broker, session) in &mut self.sessions {
            session.set_partitions(partitions.remove(broker).unwrap_or_default());
        }
    }

    pub(super) fn start_shutdown(&mut self, now: Instant) {
        if self.phase == Phase::Running {
            self.phase = Phase::Draining { deadline: now + self.limits.drain_timeout };
            self.set_partitions(now, BTreeMap::new());
        }
    }

    pub(super) fn on_opened(&mut self, now: Instant, broker: BrokerId, settings: ShareSettings) {
        self.settings = settings;
        let session = self.session(broker);
        (session.state, session.active_at) = (SessionState::Open, now);
    }

    /// Handles the response to a fetch. `has_error` says whether a partition has failed.
    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        broker: BrokerId,
        settings: ShareSettings,
        partitions: Vec<AcquiredPartition>,
        has_error: bool,
    ) {
        self.settings = settings;
        let renew_at = now + self.renewal_interval();
        let has_records = !partitions.is_empty();
        let failures = self.session(broker).failures.saturating_add(1);
        let pause = RETRY_BACKOFF.pause(failures, &mut self.jitter);

        let session = self.session(broker);
        (session.requested, session.has_backlog) = (0, has_records);
        (session.fetched_at, session.active_at) = (now, now);
        // A fetch returns some errors at once, and would spin without the pause.
        (session.failures, session.retry_at) =
            if has_error && !has_records { (failures, now + pause) } else { (0, now) };
        if has_records {
            session.renew_at = Some(session.renew_at.map_or(renew_at, |at| at.min(renew_at)));
        }

        for partition in partitions {
            self.add_records(now, broker, partition);
        }
    }

    /// Handles the response to the session's oldest unconfirmed request. `failed` has positions in its acknowledgements.
    pub(super) fn on_acknowledged(&mut self, now: Instant, broker: BrokerId, failed: &BTreeSet<usize>) {
        let session = self.session(broker);
        session.active_at = now;
        for (index, acknowledgement) in
            session.unconfirmed.pop_front().unwrap_or_default().into_iter().enumerate()
        {
            if failed.contains(&index) {
                self.on_acknowledgement_failed(broker, &acknowledgement);
                continue;
            }
            match acknowledgement.decision {
                Decision::Accept => self.counts.processed += acknowledgement.records(),
                Decision::Reject | Decision::GiveUp => self.counts.dead += acknowledgement.records(),
                Decision::Retry | Decision::Return | Decision::Renew | Decision::Gap => {}
            }
        }
    }

    /// Handles a broker that no longer leads the partition.
    pub(super) fn on_partition_moved(&mut self, broker: BrokerId, partition: TopicPartition) {
        self.lose_locks(|lock| (lock.broker, lock.partition) == (broker, partition));
    }

    pub(super) fn on_session_failed(&mut self, now: Instant, broker: BrokerId) {
        self.lose_locks(|lock| lock.broker == broker);
        for acknowledgement in self.session(broker).close(now) {
            self.on_acknowledgement_failed(broker, &acknowledgement);
        }

        let failures = self.session(broker).failures.saturating_add(1);
        let retry_at = now + RETRY_BACKOFF.pause(failures, &mut self.jitter);
        let session = self.session(broker);
        (session.failures, session.retry_at) = (failures, retry_at);
    }

    pub(super) fn on_job_ended(&mut self, now: Instant, id: JobId, report: JobReport) {
        let JobReport { done, error, elapsed } = report;
        let started = done + usize::from(error.is_some());
        let fitting = JOB_TIME_TARGET.as_nanos() * started as u128 / elapsed.as_nanos().max(1);
        self.job_records = (fitting as usize).clamp(1, (2 * self.job_records).min(JOB_RECORDS_MAX));

        let job = self.finish_job(now, id, done, started);
        if let Some(error) = error
            && let Some(lock) = job.locks[done]
        {
            self.on_attempt_failed(now, lock, &job.records[done], error);
        }
    }

    /// Handles a job whose handler waits for something after `done` records. The records behind that one go to other workers. Returns
    /// the job's remaining record, or `None` if its attempt must be dropped.
    pub(super) fn on_job_suspended(&mut self, now: Instant, id: JobId, done: usize) -> Option<JobRecords> {
        self.job_records = (done / 2).max(1);
        let job = self.finish_job(now, id, done, done + 1);
        let lock = job.locks[done]?;
        if self.phase == Phase::Cancelling {
            self.acknowledge(lock, Decision::Return);
            return None;
        }

        let records = Arc::new(vec![job.records[done].clone()]);
        self.records_in_jobs += 1;
        self.jobs.insert(id, Job { records: Arc::clone(&records), locks: vec![Some(lock)], started_at: now });
        Some(records)
    }

    /// Handles a job that ended after [`Action::Cancel`], without a report.
    pub(super) fn on_job_cancelled(&mut self, id: JobId) {
        for lock in self.remove_job(id).locks.into_iter().flatten() {
            self.acknowledge(lock, Decision::Return);
        }
    }

    /// Takes the records from a job that cannot time out by itself, because a handler blocks the thread. The job keeps its worker until
    /// it ends. `polled_at` is when the program's runtime began to run it.
    pub(super) fn on_job_overdue(&mut self, now: Instant, id: JobId, polled_at: Option<Instant>) {
        if polled_at.is_some_and(|at| now < at + self.job_time_max()) {
            return;
        }
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let locks: Vec<_> = job.locks.iter_mut().filter_map(Option::take).collect();
        let records = Arc::clone(&job.records);
        self.actions.push(Action::Cancel(id));

        // In a job of several records, the one that blocks is not known. It runs alone next time.
        self.job_records = 1;
        for lock in locks {
            if polled_at.is_some() && records.len() == 1 {
                let why = format!("the handler blocked its thread for {:?}", self.limits.attempt_timeout);
                self.on_attempt_failed(now, lock, &records[0], HandlerError::retry(why));
            } else {
                self.acknowledge(lock, Decision::Return);
            }
        }
    }

    /// Returns everything that is due, and when to call again although nothing has happened.
    pub(super) fn take_actions(&mut self, now: Instant) -> (Vec<Action>, Option<Instant>) {
        let is_stopping = self.phase != Phase::Running;
        self.end_back_offs(now, is_stopping);
        self.start_jobs(now);
        if is_stopping
            || self.is_paused
            || self.queue.front().is_some_and(|first| now >= first.fetched_at + QUEUE_TIME_MAX)
        {
            self.return_queued_records(now);
        }

        let (fetches, decide_at) = self.plan_fetches(now);
        for broker in self.sessions.keys().copied().collect::<Vec<_>>() {
            let fetch = fetches.iter().find(|fetch| fetch.broker == broker);
            self.serve_session(now, broker, fetch.map(|fetch| (fetch.records, fetch.wait)));
        }
        self.advance_shutdown(now);
        (std::mem::take(&mut self.actions), self.deadlines().chain(decide_at).min())
    }

    fn deadlines(&self) -> impl Iterator<Item = Instant> {
        let of_session = |session: &Session| {
            let response = session.awaits_response().then(|| session.active_at + self.limits.request_timeout);
            let opening = (session.state == SessionState::Closed).then_some(session.retry_at);
            [response, opening, session.renew_at]
        };
        let shutdown = match self.phase {
            Phase::Draining { deadline } | Phase::Confirming { deadline } => Some(deadline),
            Phase::Running | Phase::Cancelling | Phase::Ended => None,
        };
        let queue = self.queue.front().map(|first| first.fetched_at + QUEUE_TIME_MAX);
        let backoff = self.backing_off.first_key_value().map(|((due, _), _)| *due);
        self.sessions.values().flat_map(of_session).chain([shutdown, queue, backoff]).flatten()
    }

    fn add_records(&mut self, now: Instant, broker: BrokerId, acquired: AcquiredPartition) {
        let AcquiredPartition { id: partition, offsets, records, gaps, unreadable } = acquired;
        // If the member has one of these records already, its earlier lock has ended.
        self.lose_locks(|lock| lock.partition == partition && contains(&offsets, lock.offset));

        for offsets in gaps {
            self.session(broker).acknowledge(partition, offsets, Decision::Gap);
        }
        for (offsets, _) in unreadable {
            self.session(broker).acknowledge(partition, offsets, Decision::Reject);
        }
        for delivery in records {
            let lock =
                Lock { broker, partition, offset: delivery.0.offset, bytes: record_bytes(&delivery.0) };
            self.counts.records += 1;
            self.counts.bytes += lock.bytes;
            self.queued_bytes += lock.bytes;
            self.queue.push_back(QueuedRecord { lock, delivery, fetched_at: now });
        }
    }

    fn end_back_offs(&mut self, now: Instant, is_stopping: bool) {
        while let Some(first) = self.backing_off.first_entry()
            && (is_stopping || first.key().0 <= now)
        {
            match first.remove() {
                FailedRecord { lock, last_attempt: Some(delivery) } => {
                    self.last_attempts.push_back((lock, delivery))
                }
                FailedRecord { lock, last_attempt: None } => self.acknowledge(lock, Decision::Retry),
            }
        }
        if is_stopping || self.is_paused {
            for (lock, _) in std::mem::take(&mut self.last_attempts) {
                self.acknowledge(lock, Decision::Retry);
            }
        }
    }

    fn start_jobs(&mut self, now: Instant) {
        while self.phase == Phase::Running && !self.is_paused && self.jobs.len() < self.limits.workers {
            let (locks, records): (Vec<_>, Vec<_>) = match self.last_attempts.pop_front() {
                Some((lock, delivery)) => (vec![Some(lock)], vec![delivery]),
                None if self.queue.is_empty() => return,
                None => {
                    let count = self.job_records.min(self.queue.len());
                    self.queued_bytes -=
                        self.queue.range(..count).map(|queued| queued.lock.bytes).sum::<usize>();
                    self.queue.drain(..count).map(|queued| (Some(queued.lock), queued.delivery)).unzip()
                }
            };
            self.records_in_jobs += locks.len();

            let (id, records) = (JobId(self.next_job), Arc::new(records));
            self.next_job += 1;
            self.actions.push(Action::Run(id, Arc::clone(&records)));
            self.jobs.insert(id, Job { records, locks, started_at: now });
        }
    }

    fn return_queued_records(&mut self, now: Instant) {
        if self.queue.is_empty() {
            return;
        }
        for queued in std::mem::take(&mut self.queue) {
            self.acknowledge(queued.lock, Decision::Return);
        }
        (self.queued_bytes, self.recent) = (0, RecentRecords::new(now));
    }

    /// Removes the job, accepts its first `done` records, and queues those from `started` on again.
    fn finish_job(&mut self, now: Instant, id: JobId, done: usize, started: usize) -> Job {
        let job = self.remove_job(id);
        self.recent.add(now, done);
        for lock in job.locks[..done].iter().flatten() {
            self.acknowledge(*lock, Decision::Accept);
        }
        for (lock, delivery) in job.locks[started..].iter().zip(&job.records[started..]).rev() {
            let Some(lock) = *lock else { continue };
            self.queued_bytes += lock.bytes;
            self.queue.push_front(QueuedRecord {
                lock,
                delivery: delivery.clone(),
                fetched_at: job.started_at,
            });
        }
        job
    }

    fn remove_job(&mut self, id: JobId) -> Job {
        let job = self.jobs.remove(&id).expect("a job ends once");
        self.records_in_jobs -= job.locks.len();
        job
    }

    fn on_attempt_failed(
        &mut self,
        now: Instant,
        lock: Lock,
        (record, deliveries): &(ConsumedRecord, u32),
        error: HandlerError,
    ) {
        let decision = match error.next_step {
            NextStep::Return => return self.acknowledge(lock, Decision::Return),
            NextStep::DeadLetter => Decision::Reject,
            _ if *deliveries >= self.settings.delivery_limit => Decision::GiveUp,
            NextStep::RetryAfter(pause) => {
                return self.back_off(now + bounded(pause), lock, record, *deliveries);
            }
            NextStep::Retry => {
                let pause = self.limits.backoff.pause(*deliveries, &mut self.jitter);
                return self.back_off(now + pause, lock, record, *deliveries);
            }
        };
        let has_dead_letter = self.settings.has_dead_letter_topic;
        self.actions.push(Action::ReportDead { record: record.position(), error, has_dead_letter });
        self.acknowledge(lock, decision);
    }

    fn back_off(&mut self, until: Instant, lock: Lock, record: &ConsumedRecord, deliveries: u32) {
        // A second delivery is never withheld, so another member can have it.
        let is_next_last = deliveries > 1 && deliveries + 1 == self.settings.delivery_limit;
        let last_attempt = is_next_last.then(|| (record.clone(), deliveries + 1));
        self.counts.retried += 1;
        self.backing_off.insert((until, self.counts.retried), FailedRecord { lock, last_attempt });
    }

    /// Ends the member's hold on a record.
    fn acknowledge(&mut self, lock: Lock, decision: Decision) {
        self.counts.records -= 1;
        self.counts.bytes -= lock.bytes;
        self.session(lock.broker).acknowledge(lock.partition, lock.offsets(), decision);
    }

    fn on_acknowledgement_failed(&mut self, broker: BrokerId, failed: &Acknowledgement) {
        match failed.decision {
            Decision::Renew => self.lose_locks(|lock| {
                (lock.broker, lock.partition) == (broker, failed.partition)
                    && failed.offsets.contains(&lock.offset)
            }),
            Decision::Accept | Decision::Reject | Decision::GiveUp => self.counts.lost += failed.records(),
            // These records are available again anyway.
            Decision::Retry | Decision::Return | Decision::Gap => {}
        }
    }

    /// Forgets the selected records, and cancels the jobs that have no other.
    fn lose_locks(&mut self, is_lost: impl Fn(&Lock) -> bool) {
        let mut lost: Vec<_> = self.queue.iter().map(|queued| queued.lock).filter(&is_lost).collect();
        self.queue.retain(|queued| !is_lost(&queued.lock));
        self.queued_bytes -= lost.iter().map(|lock| lock.bytes).sum::<usize>();

        lost.extend(
            self.backing_off.extract_if(.., |_, failed| is_lost(&failed.lock)).map(|(_, failed)| failed.lock),
        );
        lost.extend(self.last_attempts.iter().map(|(lock, _)| *lock).filter(&is_lost));
        self.last_attempts.retain(|(lock, _)| !is_lost(lock));

        for (id, job) in &mut self.jobs {
            let before = lost.len();
            lost.extend(job.locks.iter_mut().filter_map(|lock| lock.take_if(|lock| is_lost(lock))));
            if lost.len() > before && job.locks.iter().all(Option::is_none) {
                self.actions.push(Action::Cancel(*id));
            }
        }

        self.counts.lost += lost.len() as u64;
        self.counts.records -= lost.len();
        self.counts.bytes -= lost.iter().map(|lock| lock.bytes).sum::<usize>();
    }

    fn locks_at(&self, broker: BrokerId) -> impl Iterator<Item = &Lock> {
        let queued = self.queue.iter().map(|queued| &queued.lock);
        let running = self.jobs.values().flat_map(|job| job.locks.iter().flatten());
        let failed = self
            .backing_off
            .values()
            .map(|failed| &failed.lock)
            .chain(self.last_attempts.iter().map(|(lock, _)| lock));
        queued.chain(running).chain(failed).filter(move |lock| lock.broker == broker)
    }

    /// Opens, renews or closes a session, and sends its requests. `fetch` has the records and the wait of a fetch to start.
    fn serve_session(&mut self, now: Instant, broker: BrokerId, fetch: Option<(usize, Duration)>) {
        let session = &self.sessions[&broker];
        let is_idle =
            session.partition_count() == 0 && session.unsent.is_empty() && session.unconfirmed.is_empty();
        if is_idle && session.requested == 0 && self.locks_at(broker).next().is_none() {
            self.sessions.remove(&broker);
            return self.actions.push(Action::Close(broker));
        }
        if session.awaits_response() && now >= session.active_at + self.limits.request_timeout {
            return self.actions.push(Action::TimeOut(broker));
        }
        if session.state == SessionState::Closed && now >= session.retry_at {
            let session = self.session(broker);
            (session.state, session.active_at) = (SessionState::Opening, now);
            return self.actions.push(Action::Open(broker));
        }

        let is_renewing = session.renew_at.is_some_and(|at| at <= now);
        if is_renewing {
            self.renew_locks(now, broker);
        }

        let session = self.session(broker);
        let mut requests: Vec<_> = std::iter::from_fn(|| session.take_request(now, is_renewing)).collect();
        if let Some((records, wait)) = fetch {
            session.on_request(now);
            session.requested = records;
            let last = requests.pop().unwrap_or_default();
            let records_max = u32::try_from(records).unwrap_or(u32::MAX);
            requests.push(ShareSessionRequest { records_max, wait_ms: wait.as_millis() as u32, ..last });
        }
        self.actions.extend(requests.into_iter().map(|request| Action::Send(broker, request)));
    }

    fn renew_locks(&mut self, now: Instant, broker: BrokerId) {
        let time_max = self.job_time_max();
        let overdue = self
            .jobs
            .iter()
            .filter(|(_, job)| now >= job.started_at + time_max && job.locks.iter().any(Option::is_some));
        self.actions.extend(overdue.map(|(id, _)| Action::CheckJob(*id)));

        let locks: Vec<_> = self.locks_at(broker).copied().collect();
        let renew_at = (!locks.is_empty()).then_some(now + self.renewal_interval());
        let can_renew = self.settings.can_renew;

        let session = self.session(broker);
        session.renew_at = renew_at;
        if can_renew {
            locks
                .into_iter()
                .for_each(|lock| session.acknowledge(lock.partition, lock.offsets(), Decision::Renew));
        }
    }

    fn advance_shutdown(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Draining { deadline } if deadline <= now) {
            self.phase = Phase::Cancelling;
            self.counts.cancelled_jobs = self.jobs.len() as u64;
            self.actions.extend(self.jobs.keys().map(|id| Action::Cancel(*id)));
        }
        if matches!(self.phase, Phase::Draining { .. } | Phase::Cancelling) && self.jobs.is_empty() {
            self.phase = Phase::Confirming { deadline: now + LEAVE_TIMEOUT };
        }
        if let Phase::Confirming { deadline } = self.phase
            && (self.sessions.is_empty() || deadline <= now)
        {
            self.sessions
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|broker| self.on_session_failed(now, broker));
            self.phase = Phase::Ended;
        }
    }

    /// The margin lets a handler that does not block time out by itself.
    fn job_time_max(&self) -> Duration {
        self.limits.attempt_timeout + self.renewal_interval()
    }

    fn renewal_interval(&self) -> Duration {
        Duration::from_millis(self.settings.lock_duration_ms.into()) / RENEWALS_PER_LOCK
    }

    fn session(&mut self, broker: BrokerId) -> &mut Session {
        self.sessions.get_mut(&broker).expect("a session is kept while it has locks or requests")
    }
}

impl Lock {
    fn offsets(&self) -> Range<Offset> {
        self.offset..Offset(self.offset.0 + 1)
    }
}

/// Returns whether one of these ascending ranges has the offset.
fn contains(ranges: &[Range<Offset>], offset: Offset) -> bool {
    ranges.get(ranges.partition_point(|range| range.end <= offset)).is_some_and(|range| range.start <= offset)
}

#[cfg(test)]
mod tests;
