//! Decides which records are fetched, run, renewed and acknowledged. It has no clock and does no I/O.
//!
//! ```text
//!  fetched ─► queued ─► in a job
//!               │          │
//!            Return   Accept, Retry, Reject, GiveUp   ─► unconfirmed ─► counted
//! ```
//! The member holds the lock of a record in the upper row, and renews it. A failed record goes back to the broker with its back-off, so
//! the pause outlasts the member. The member loses a lock when the broker refuses an acknowledgement, or delivers the record again.

mod fetches;
mod routes;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::dead_letter::ERROR_BYTES_MAX;
use quire_protocol::rpc::control::{ShareSessionRequest, ShareSettings};
use quire_protocol::{BrokerId, Offset, TopicPartition};

use crate::consumer::{ConsumedRecord, RecordPosition};
use crate::group::LEAVE_TIMEOUT;
use crate::pool::{
    HandlerError, JOB_RECORDS_MAX, JOB_TIME_TARGET, JobRecords, JobReport, NextStep, record_bytes,
};
use crate::retry::{Backoff, Jitter};
use crate::time::clock::bounded;

use super::decoder::{AcquiredPartition, Delivery};
use fetches::{READ_AHEAD_RECORDS_MAX, RecentRecords};
use routes::Route;
use session::{Acknowledgement, Decision, Session, SessionState};

/// Records that have waited this long for a worker are returned, so that other members can have them.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);
/// A bulk job takes as many records as its handler finishes in this time, because each job costs a request and a sync.
const BULK_JOB_TIME_TARGET: Duration = Duration::from_millis(10);
/// The next job's records are fetched while one job runs.
const BULK_JOB_RECORDS_MAX: usize = READ_AHEAD_RECORDS_MAX / 2;
/// The pauses before a failed session is opened again, and before the next fetch after an error.
const RETRY_BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(1) };
/// A lock is renewed this many times within its duration, so that a late renewal does not lose it.
const RENEWALS_PER_LOCK: u32 = 3;
/// The default pauses after a record's failures. They grow steeply, so that five attempts outlast an outage of four minutes.
const DEFAULT_PAUSES: [Duration; 4] =
    [Duration::from_secs(2), Duration::from_secs(10), Duration::from_secs(50), Duration::from_secs(250)];
/// A default pause is shortened randomly by up to this part, so that the records of an outage do not return at once.
const DEFAULT_JITTER: f64 = 0.2;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub workers: usize,
    /// Whether the handler takes all records of a job at once. Each of those records then occupies a worker.
    pub is_bulk: bool,
    /// `None` for the default pauses.
    pub backoff: Option<Backoff>,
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
    pub lag: u64,
}

/// The member's lock on one record.
#[derive(Debug, Clone, Copy)]
struct Lock {
    partition: TopicPartition,
    offset: Offset,
    delivery: Delivery,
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
    /// Every partition in which the member has a lock has a route, and every route's broker has a session.
    routes: BTreeMap<TopicPartition, Route>,
    queue: VecDeque<QueuedRecord>,
    queued_bytes: usize,
    jobs: BTreeMap<JobId, Job>,
    records_in_jobs: usize,
    next_job: u64,
    /// The size of the next job.
    job_records: usize,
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
            routes: BTreeMap::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            jobs: BTreeMap::new(),
            records_in_jobs: 0,
            next_job: 0,
            job_records: 1,
            recent: RecentRecords::new(now),
            counts: Counts::default(),
            actions: Vec::new(),
        }
    }

    pub(super) fn counts(&self) -> Counts {
        let partitions = self.sessions.values().map(Session::partition_count).sum();
        let lag = self
            .sessions
            .values()
            .filter(|session| session.partition_count() > 0)
            .map(|session| session.lag)
            .sum();
        Counts { jobs: self.jobs.len(), partitions, lag, ..self.counts }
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
        partitions.retain(|_, led| !led.is_empty());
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
        // A renewal reclaims the locks of an earlier session.
        session.renew_at = Some(now);
    }

    pub(super) fn on_lag(&mut self, broker: BrokerId, lag: Option<u64>) {
        let session = self.session(broker);
        session.lag = lag.unwrap_or(session.lag);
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

    /// Handles the response to the session's oldest unconfirmed request. `failed` has positions in its acknowledgements, each with
    /// whether it can be repeated.
    pub(super) fn on_acknowledged(&mut self, now: Instant, broker: BrokerId, failed: &BTreeMap<usize, bool>) {
        let session = self.session(broker);
        session.active_at = now;
        for (index, sent) in session.unconfirmed.pop_front().unwrap_or_default().iter().enumerate() {
            let can_repeat = failed.get(&index).copied();
            if can_repeat == Some(true) && self.repeat_later(now, broker, sent) {
                continue;
            }
            if let Some(route) = self.routes.get_mut(&sent.partition).filter(|route| route.broker == broker) {
                route.failing_since = None;
            }

            match sent.decision {
                _ if can_repeat.is_some() => self.on_acknowledgement_failed(sent),
                Decision::Accept => self.counts.processed += sent.records(),
                Decision::Reject(_) | Decision::GiveUp(_) => self.counts.dead += sent.records(),
                Decision::Retry(_) | Decision::Return | Decision::Renew | Decision::Gap => {}
            }
        }
    }

    pub(super) fn on_session_failed(&mut self, now: Instant, broker: BrokerId) {
        // The broker may have released these records already, so they must not start.
        self.return_queued_records(now);
        for partition in self.partitions_routed_to(broker) {
            self.on_partition_failed(now, broker, partition);
        }

        let failures = self.session(broker).failures.saturating_add(1);
        let retry_at = now + RETRY_BACKOFF.pause(failures, &mut self.jitter);
        let session = self.session(broker);
        session.close(now);
        (session.failures, session.retry_at) = (failures, retry_at);

        // The routes of the acknowledgements that were in flight may have moved since.
        for pending in std::mem::take(&mut session.unsent) {
            match self.routes.get(&pending.partition) {
                Some(route) => self.session(route.broker).acknowledge(pending),
                None => self.on_acknowledgement_failed(&pending),
            }
        }
    }

    pub(super) fn on_job_ended(&mut self, now: Instant, id: JobId, report: JobReport) {
        let JobReport { done, error, elapsed } = report;
        let started = done + usize::from(error.is_some());
        let (time_target, records_max) = match self.limits.is_bulk {
            true => (BULK_JOB_TIME_TARGET, BULK_JOB_RECORDS_MAX),
            false => (JOB_TIME_TARGET, JOB_RECORDS_MAX),
        };
        let fitting = time_target.as_nanos() * started as u128 / elapsed.as_nanos().max(1);
        self.job_records = (fitting as usize).clamp(1, (2 * self.job_records).min(records_max));

        let job = self.finish_job(now, id, done, started);
        if let Some(error) = error
            && let Some(lock) = job.locks[done]
        {
            self.on_attempt_failed(lock, &job.records[done].0, error);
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
                self.on_attempt_failed(lock, &records[0].0, HandlerError::retry(why));
            } else {
                self.acknowledge(lock, Decision::Return);
            }
        }
    }

    /// Returns everything that is due, and when to call again although nothing has happened.
    pub(super) fn take_actions(&mut self, now: Instant) -> (Vec<Action>, Option<Instant>) {
        let is_stopping = self.phase != Phase::Running;
        self.expire_routes(now);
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
            let (renewal, repeat) = if session.state == SessionState::Open {
                (session.renew_at, session.repeat_at)
            } else {
                (None, None)
            };
            [response, opening, renewal, repeat]
        };
        let shutdown = match self.phase {
            Phase::Draining { deadline } | Phase::Confirming { deadline } => Some(deadline),
            Phase::Running | Phase::Cancelling | Phase::Ended => None,
        };
        let queue = self.queue.front().map(|first| first.fetched_at + QUEUE_TIME_MAX);
        let route = self.route_deadlines().map(|(_, deadline)| deadline).min();
        self.sessions.values().flat_map(of_session).chain([shutdown, queue, route]).flatten()
    }

    fn add_records(&mut self, now: Instant, broker: BrokerId, mut acquired: AcquiredPartition) {
        let partition = acquired.id;
        let records = std::mem::take(&mut acquired.records);
        self.confirm_route(now, partition, broker);
        let kept = self.offsets_from_earlier_leaders(&acquired);
        // If the member has one of the other records already, its earlier lock has ended.
        self.lose_locks(|lock| {
            lock.partition == partition
                && acquired.delivery_of(lock.offset).is_some()
                && !kept.contains(&lock.offset)
        });

        let delivery_of =
            |offset| acquired.delivery_of(offset).expect("the decoder lists only acquired offsets");
        let gaps = acquired.gaps.iter().map(|offsets| (offsets, Decision::Gap));
        let unreadable = acquired
            .unreadable
            .iter()
            .map(|(offsets, error)| (offsets, Decision::Reject(letter_text(&error.to_string()))));
        for (offsets, decision) in gaps.chain(unreadable) {
            let delivery = delivery_of(offsets.start);
            self.session(broker).acknowledge(Acknowledgement {
                partition,
                offsets: offsets.clone(),
                delivery,
                decision,
            });
        }

        for attempt in records.into_iter().filter(|(record, _)| !kept.contains(&record.offset)) {
            let offset = attempt.0.offset;
            let lock =
                Lock { partition, offset, delivery: delivery_of(offset), bytes: record_bytes(&attempt.0) };
            self.counts.records += 1;
            self.counts.bytes += lock.bytes;
            self.queued_bytes += lock.bytes;
            self.queue.push_back(QueuedRecord { lock, delivery: attempt, fetched_at: now });
        }
    }

    fn start_jobs(&mut self, now: Instant) {
        while self.phase == Phase::Running
            && !self.is_paused
            && self.free_workers() > 0
            && !self.queue.is_empty()
        {
            let count_min = if self.limits.is_bulk { self.free_workers() } else { 1 };
            let count = self.job_records.max(count_min).min(self.queue.len());
            self.queued_bytes -= self.queue.range(..count).map(|queued| queued.lock.bytes).sum::<usize>();
            let (locks, records): (Vec<_>, Vec<_>) =
                self.queue.drain(..count).map(|queued| (Some(queued.lock), queued.delivery)).unzip();
            self.records_in_jobs += locks.len();

            let (id, records) = (JobId(self.next_job), Arc::new(records));
            self.next_job += 1;
            self.actions.push(Action::Run(id, Arc::clone(&records)));
            self.jobs.insert(id, Job { records, locks, started_at: now });
        }
    }

    fn free_workers(&self) -> usize {
        let busy = if self.limits.is_bulk { self.records_in_jobs } else { self.jobs.len() };
        self.limits.workers.saturating_sub(busy)
    }

    fn return_queued_records(&mut self, now: Instant) {
        if self.queue.is_empty() {
            return;
        }
        for queued in std::mem::take(&mut self.queue) {
            self.acknowledge(queued.lock, Decision::Return);
        }
        (self.queued_bytes, self.recent, self.job_records) = (0, RecentRecords::new(now), 1);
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

    fn on_attempt_failed(&mut self, lock: Lock, record: &ConsumedRecord, error: HandlerError) {
        let attempt = lock.delivery.attempt();
        let decision = match error.next_step {
            NextStep::Return => Decision::Return,
            NextStep::DeadLetter => Decision::Reject(letter_text(error.message())),
            _ if attempt >= self.settings.delivery_limit => Decision::GiveUp(letter_text(error.message())),
            NextStep::RetryAfter(pause) => Decision::Retry(bounded(pause)),
            NextStep::Retry => Decision::Retry(self.pause_after(attempt)),
        };

        match decision {
            Decision::Retry(_) => self.counts.retried += 1,
            Decision::Reject(_) | Decision::GiveUp(_) => {
                let has_dead_letter = self.settings.has_dead_letter_topic;
                self.actions.push(Action::ReportDead { record: record.position(), error, has_dead_letter });
            }
            _ => {}
        }
        self.acknowledge(lock, decision);
    }

    fn pause_after(&mut self, failures: u32) -> Duration {
        if let Some(backoff) = self.limits.backoff {
            return backoff.pause(failures, &mut self.jitter);
        }
        let full = DEFAULT_PAUSES[(failures as usize).clamp(1, DEFAULT_PAUSES.len()) - 1];
        full.mul_f64(1.0 - DEFAULT_JITTER * self.jitter.fraction())
    }

    /// Ends the member's hold on a record.
    fn acknowledge(&mut self, lock: Lock, decision: Decision) {
        self.counts.records -= 1;
        self.counts.bytes -= lock.bytes;
        self.session(self.routes[&lock.partition].broker).acknowledge(lock.decide(decision));
    }

    fn on_acknowledgement_failed(&mut self, failed: &Acknowledgement) {
        match failed.decision {
            Decision::Renew => self.lose_locks(|lock| {
                (lock.partition, lock.delivery) == (failed.partition, failed.delivery)
                    && failed.offsets.contains(&lock.offset)
            }),
            Decision::Accept | Decision::Reject(_) | Decision::GiveUp(_) => {
                self.counts.lost += failed.records()
            }
            // These records are available again anyway.
            Decision::Retry(_) | Decision::Return | Decision::Gap => {}
        }
    }

    /// Forgets the selected records, and cancels the jobs that have no other.
    fn lose_locks(&mut self, is_lost: impl Fn(&Lock) -> bool) {
        let mut lost: Vec<_> = self.queue.iter().map(|queued| queued.lock).filter(&is_lost).collect();
        self.queue.retain(|queued| !is_lost(&queued.lock));
        self.queued_bytes -= lost.iter().map(|lock| lock.bytes).sum::<usize>();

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
        queued.chain(running).filter(move |lock| self.routes[&lock.partition].broker == broker)
    }

    /// Opens, renews or closes a session, and sends its requests. `fetch` has the records and the wait of a fetch to start.
    fn serve_session(&mut self, now: Instant, broker: BrokerId, fetch: Option<(usize, Duration)>) {
        let session = &self.sessions[&broker];
        let is_idle = session.partition_count() == 0 && session.pending().next().is_none();
        if is_idle
            && session.requested == 0
            && self.locks_at(broker).next().is_none()
            && !self.may_get_repeats(broker)
        {
            self.sessions.remove(&broker);
            self.routes.retain(|_, route| route.broker != broker);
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

        let is_renewing = session.state == SessionState::Open && session.renew_at.is_some_and(|at| at <= now);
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
            locks.into_iter().for_each(|lock| session.acknowledge(lock.decide(Decision::Renew)));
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
            for pending in Vec::from_iter(self.sessions.values().flat_map(Session::pending).cloned()) {
                self.on_acknowledgement_failed(&pending);
            }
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
    fn decide(&self, decision: Decision) -> Acknowledgement {
        let offsets = self.offset..Offset(self.offset.0 + 1);
        Acknowledgement { partition: self.partition, offsets, delivery: self.delivery, decision }
    }
}

/// Returns as much of an error as a dead letter has.
fn letter_text(error: &str) -> Arc<str> {
    error[..error.floor_char_boundary(ERROR_BYTES_MAX)].into()
}

#[cfg(test)]
mod tests;
