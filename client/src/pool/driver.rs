//! The task of a worker pool. It passes the group's events and records to the scheduler, and executes the scheduler's actions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::future::BoxFuture;
use quire_protocol::{CollectBTree, Offset, TopicPartition};
use tokio::task::{self, AbortHandle, JoinError, JoinSet};
use tokio::time::{Interval, MissedTickBehavior, Sleep};

use crate::consumer::{ConsumeError, ReadPosition};
use crate::error::Error;
use crate::group::{Member, MemberEvent};

use super::idle_workers::{CHECK_INTERVAL, IdleWorkers};
use super::letter_writer::DeadLetterWriter;
use super::scheduler::{Action, AssignmentId, Counts, DeadRecord, Job, Scheduler};
use super::worker::{JobEnd, JobFactory};
use super::{PoolError, PoolHandle, PoolStats};

pub(super) struct Driver {
    member: Member,
    scheduler: Scheduler,
    job_factory: JobFactory,
    dead_letters: DeadLetterWriter,
    handle: PoolHandle,
    partitions: BTreeMap<TopicPartition, OwnedPartition>,
    /// The partition of each assignment. A lost partition has no entry, although its tasks may not have ended yet.
    assignments: BTreeMap<AssignmentId, TopicPartition>,
    /// Partitions that have received records or have gained room since they were last read.
    readable: BTreeSet<TopicPartition>,
    jobs: Tasks<Job, JobEnd>,
    /// Whether the member's session has ended, and the member waits for its coordinator.
    has_lapsed: bool,
    dead_letter_writes: Tasks<Box<DeadRecord>, Result<(), Error>>,
    timer: Pin<Box<Sleep>>,
    idle_checks: Interval,
    idle_workers: IdleWorkers,
    is_stopping: bool,
    /// The first error that ends the pool.
    failure: Option<PoolError>,
    /// The first error after which the pool continued without some records.
    skipped: Option<ConsumeError>,
}

struct OwnedPartition {
    assignment: AssignmentId,
    /// The offset of the last commit that was requested.
    commit_requested: Offset,
}

impl Driver {
    pub(super) fn new(
        member: Member,
        scheduler: Scheduler,
        job_factory: JobFactory,
        dead_letters: DeadLetterWriter,
        handle: PoolHandle,
    ) -> Driver {
        let mut idle_checks = tokio::time::interval(CHECK_INTERVAL);
        idle_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        handle.update_stats(|stats| stats.lag = member.backlog());
        Driver {
            member,
            scheduler,
            job_factory,
            dead_letters,
            handle,
            partitions: BTreeMap::new(),
            assignments: BTreeMap::new(),
            readable: BTreeSet::new(),
            jobs: Tasks::new(),
            has_lapsed: false,
            dead_letter_writes: Tasks::new(),
            timer: Box::pin(tokio::time::sleep_until(tokio::time::Instant::now())),
            idle_checks,
            idle_workers: IdleWorkers::default(),
            is_stopping: false,
            failure: None,
            skipped: None,
        }
    }

    /// Runs until the pool is stopped or fails. Then drains all partitions, and leaves the group.
    pub(super) async fn run(mut self) -> Result<PoolStats, PoolError> {
        let handle = self.handle.clone();
        let mut stop_requested = pin!(handle.wait_for_stop());
        std::future::poll_fn(|context| {
            if !self.is_stopping && stop_requested.as_mut().poll(context).is_ready() {
                self.start_shutdown(Instant::now());
            }
            self.poll_round(context)
        })
        .await;
        self.publish_lag();
        let left = self.member.leave().await.map_err(PoolError::Leave);
        self.publish_group_counters();
        self.failure.or(self.skipped.map(PoolError::Skipped)).map_or(left, Err).map(|()| handle.stats())
    }

    /// Handles everything that is ready. A round reads at most the pool's limit of records, so other tasks get their turn.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut now = Instant::now();
        while let Poll::Ready(event) = self.member.poll_event(context, now) {
            self.on_member_event(now, event);
            // The application's listeners may have taken long.
            now = Instant::now();
        }
        if self.member.may_be_fenced(now) {
            self.interrupt_jobs(context, now);
            // A shutdown must not wait for the end of an outage.
            if self.has_lapsed && self.is_stopping {
                self.has_lapsed = false;
                self.member.give_up();
            }
            return Poll::Pending;
        }
        self.has_lapsed = false;

        while let Some((job, end)) = self.jobs.try_join_next() {
            self.on_job_end(now, job, end);
        }
        while let Some((dead, result)) = self.dead_letter_writes.try_join_next() {
            self.on_dead_letter_end(now, &dead, result);
        }
        self.scheduler.set_paused(self.handle.poll_paused(context));
        self.scheduler.on_time(now);
        if self.member.poll_commit_timer(context) {
            self.commit_positions();
            self.publish_lag();
            // A partition also gains room when others are removed, or finish records beyond their share.
            self.readable.extend(self.partitions.keys());
        }
        self.execute_actions();
        while let Poll::Ready(id) = self.member.poll_readable(context) {
            self.readable.insert(id);
        }
        for id in std::mem::take(&mut self.readable) {
            self.read_partition(now, id);
            self.execute_actions();
        }
        self.stop_at_end_of_range(context, now);
        self.publish_counts();
        while self.idle_checks.poll_tick(context).is_ready() {
            self.check_idle_workers(now);
            self.publish_group_counters();
        }
        if self.is_stopping && self.scheduler.is_empty() {
            return Poll::Ready(());
        }
        let has_ended_task = self.jobs.poll_ended(context) | self.dead_letter_writes.poll_ended(context);
        if has_ended_task || self.poll_timer(context) || !self.readable.is_empty() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Cancels the running handlers, because they must not run beside a partition's next owner. Their records run again if the member
    /// keeps its partitions. A handler that was only paused would keep its locks, and its timeouts would expire.
    fn interrupt_jobs(&mut self, context: &mut Context<'_>, now: Instant) {
        self.jobs.cancel_all();
        while let Some((job, end)) = self.jobs.try_join_next() {
            self.on_job_end(now, job, end);
        }
        self.publish_counts();
        if self.jobs.poll_ended(context) {
            context.waker().wake_by_ref();
        }
    }

    fn stop_at_end_of_range(&mut self, context: &mut Context<'_>, now: Instant) {
        if self.is_stopping || self.scheduler.counts().records > 0 || !self.member.has_read_range() {
            return;
        }

        self.commit_positions();
        match self.member.poll_range_committed(context) {
            Poll::Ready(ConsumeError::EndOfRange) => {
                self.handle.update_stats(|stats| stats.has_finished_range = true);
                self.start_shutdown(now);
            }
            Poll::Ready(error) => {
                self.on_read_error(now, error);
                context.waker().wake_by_ref();
            }
            Poll::Pending => {}
        }
        self.execute_actions();
    }

    /// Returns whether the scheduler's deadline or the end of the member's lease has passed.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        let deadlines = [self.scheduler.deadline(), self.member.lease_end()];
        let Some(deadline) = deadlines.into_iter().flatten().min() else { return false };
        if self.timer.deadline() != deadline.into() {
            self.timer.as_mut().reset(deadline.into());
        }
        self.timer.as_mut().poll(context).is_ready()
    }

    fn on_member_event(&mut self, now: Instant, event: MemberEvent) {
        match event {
            MemberEvent::Assigned(starts) => {
                for (id, start) in starts {
                    let assignment = self.scheduler.add_partition(start);
                    self.partitions.insert(id, OwnedPartition { assignment, commit_requested: start.offset });
                    self.assignments.insert(assignment, id);
                    if self.is_stopping {
                        self.scheduler.drain_partition(now, assignment);
                    }
                }
                self.publish_lag();
            }
            MemberEvent::Revoked(ids) => {
                for id in ids {
                    match self.partitions.get(&id) {
                        Some(owned) => self.scheduler.drain_partition(now, owned.assignment),
                        // The shutdown has drained it already.
                        None => self.member.give_up_partition(id, None),
                    }
                }
            }
            MemberEvent::Lost(ids) => {
                for owned in ids.iter().filter_map(|id| self.partitions.remove(id)) {
                    self.assignments.remove(&owned.assignment);
                    self.scheduler.cancel_partition(owned.assignment);
                    self.handle.update_stats(|stats| stats.lost_partitions += 1);
                }
                tracing::warn!(
                    group = self.member.group(),
                    "the worker pool lost its partitions: handlers are cancelled, and records since the last commit are repeated"
                );
            }
            MemberEvent::SessionChanged => {}
            MemberEvent::SessionLapsed => self.has_lapsed = true,
            MemberEvent::Failed(error) => self.stop_with_error(now, ConsumeError::from(error).into()),
        }
    }

    fn on_job_end(&mut self, now: Instant, job: Job, end: Option<JobEnd>) {
        self.readable.extend(self.assignments.get(&job.assignment));
        match end {
            Some(JobEnd::Ended(report)) => {
                if let Some(error) = &report.error {
                    self.handle.report_failure(self.member.group(), &job.records[report.done], error);
                }
                self.scheduler.on_job_ended(now, &job, report);
            }
            Some(JobEnd::Suspended { done, attempt }) => {
                let job = self.scheduler.on_job_suspended(&job, done);
                if self.scheduler.is_cancelled(job.assignment) || self.member.may_be_fenced(now) {
                    drop(attempt);
                    self.scheduler.on_job_cancelled(&job);
                } else {
                    self.jobs.spawn(job.assignment, job, attempt);
                }
            }
            None => self.scheduler.on_job_cancelled(&job),
        }
    }

    fn on_dead_letter_end(&mut self, now: Instant, dead: &DeadRecord, result: Option<Result<(), Error>>) {
        self.readable.extend(self.assignments.get(&dead.assignment));
        self.scheduler.on_dead_letter_ended(dead, result == Some(Ok(())));
        if let Some(Err(cause)) = result {
            let error = PoolError::DeadLetterRejected {
                topic: Arc::clone(&dead.record.topic),
                partition: dead.record.partition,
                offset: dead.record.offset,
                dead_letter_topic: Arc::clone(&self.dead_letters.topic),
                cause: Box::new(cause.into()),
            };
            self.stop_with_error(now, error);
        }
    }

    fn read_partition(&mut self, now: Instant, id: TopicPartition) {
        let Some(assignment) = self.partitions.get(&id).map(|owned| owned.assignment) else { return };
        let Some(mut reader) = self.member.reader(id) else { return };
        let mut error = None;
        self.scheduler.add_records(assignment, || {
            reader.next_record().map_err(|cause| error = Some(cause)).ok().flatten()
        });
        if let Some(error) = error {
            self.on_read_error(now, error);
            self.readable.insert(id);
        }
        if let Some(position) = self.member.reached(id) {
            self.scheduler.record_position_reached(assignment, position);
        }
        // A truncation has moved the committed offset back.
        if let Some((owned, position)) =
            self.partitions.get_mut(&id).zip(self.scheduler.committable(assignment))
        {
            owned.commit_requested = owned.commit_requested.min(position.offset);
        }
    }

    fn on_read_error(&mut self, now: Instant, error: ConsumeError) {
        if error.is_fatal() {
            return self.stop_with_error(now, error.into());
        }
        tracing::warn!(group = self.member.group(), %error, "the worker pool continues after a read error");
        self.member.recover(&error);
        if error.skips_records() {
            self.skipped.get_or_insert_with(|| error.clone());
        }
        self.handle.update_stats(|stats| {
            stats.read_errors += 1;
            stats.last_read_error = Some(error);
        });
    }

    fn execute_actions(&mut self) {
        while let Some(action) = self.scheduler.next_action() {
            match action {
                Action::Run(job) => {
                    let future = (self.job_factory)(Arc::clone(&job.records));
                    self.jobs.spawn(job.assignment, job, future);
                }
                Action::WriteDeadLetter(dead) => self.write_dead_letter(dead),
                Action::Cancel(assignment) => {
                    self.jobs.cancel(assignment);
                    self.dead_letter_writes.cancel(assignment);
                }
                Action::Drained { assignment, position, is_complete } => {
                    self.give_up_partition(assignment, position, is_complete)
                }
            }
        }
    }

    fn write_dead_letter(&mut self, dead: Box<DeadRecord>) {
        let DeadRecord { record, attempts, error, .. } = &*dead;
        let group = self.member.group();
        tracing::warn!(
            group, topic = %record.topic, partition = %record.partition, offset = %record.offset, attempts, error,
            "a record goes to the dead-letter topic"
        );
        let write =
            self.dead_letters.clone().write(record.clone(), (*attempts, error.clone()), self.handle.clone());
        self.dead_letter_writes.spawn(dead.assignment, dead, Box::pin(write));
    }

    fn give_up_partition(&mut self, assignment: AssignmentId, position: ReadPosition, is_complete: bool) {
        let Some(id) = self.assignments.remove(&assignment) else { return };
        if !is_complete {
            tracing::warn!(
                group = self.member.group(), partition = %id.partition,
                "a partition was not fully drained: its next member repeats the records from offset {} on", position.offset
            );
            self.handle.update_stats(|stats| stats.incomplete_drains += 1);
        }
        let has_advanced =
            self.partitions.remove(&id).is_some_and(|owned| owned.commit_requested != position.offset);
        self.member.give_up_partition(id, has_advanced.then_some(position));
    }

    fn commit_positions(&mut self) {
        let mut offsets = BTreeMap::new();
        for (id, owned) in &mut self.partitions {
            if let Some(position) = self.scheduler.committable(owned.assignment)
                && position.offset != owned.commit_requested
            {
                owned.commit_requested = position.offset;
                offsets.insert(*id, position);
            }
        }
        self.member.commit(offsets);
    }

    fn stop_with_error(&mut self, now: Instant, error: PoolError) {
        if self.failure.is_none() {
            tracing::error!(group = self.member.group(), %error, "the worker pool stops");
            self.failure = Some(error);
        }
        self.start_shutdown(now);
    }

    fn start_shutdown(&mut self, now: Instant) {
        self.is_stopping = true;
        self.assignments.keys().for_each(|assignment| self.scheduler.drain_partition(now, *assignment));
    }

    fn check_idle_workers(&mut self, now: Instant) {
        let is_behind = |(id, end): &(TopicPartition, Offset)| {
            self.member.reached(*id).is_some_and(|at| at.offset < *end)
        };
        let behind = self.member.readable_ends().filter(is_behind).map(|(id, _)| id).collect_set();
        let has_backlog =
            |assignment| self.assignments.get(&assignment).is_some_and(|id| behind.contains(id));
        let limit = self.scheduler.limit_behind_idle_workers(has_backlog);
        if limit.is_some() {
            self.handle.update_stats(|stats| stats.limited_time += CHECK_INTERVAL);
        }

        if let Some(limit) = self.idle_workers.on_check(now, limit) {
            let Counts { jobs: running, records: in_hand, .. } = self.scheduler.counts();
            tracing::warn!(
                group = self.member.group(),
                running,
                in_hand,
                "workers are idle beside a backlog: the records in hand wait for their keys or for retries, and the pool may \
                 read no more; raise {}",
                limit.setting_to_raise()
            );
        }
    }

    fn publish_group_counters(&self) {
        let member = self.member.stats();
        self.handle.update_stats(|stats| {
            (stats.rebalances, stats.failed_commits) = (member.rebalances, member.failed_commits)
        });
    }

    fn publish_counts(&self) {
        let counts = self.scheduler.counts();
        self.handle.update_stats(|stats| {
            (stats.processed, stats.retried, stats.dead) = (counts.processed, counts.retried, counts.dead);
            (stats.in_hand, stats.in_hand_bytes) = (counts.records, counts.bytes);
            (stats.running, stats.partitions) = (counts.jobs, self.partitions.len());
        });
    }

    fn publish_lag(&self) {
        let lag_of = |(id, end): (TopicPartition, Offset)| {
            let position = self.scheduler.committable(self.partitions.get(&id)?.assignment)?;
            Some(end.0.saturating_sub(position.offset.0))
        };
        let lag = self.member.readable_ends().filter_map(lag_of).sum::<u64>() + self.member.backlog();
        self.handle.update_stats(|stats| stats.lag = lag);
    }
}

/// Spawned tasks with an output `T`, each with the work `W` that it does. Dropping them cancels them.
struct Tasks<W, T> {
    running: JoinSet<T>,
    work: HashMap<task::Id, (AssignmentId, AbortHandle, W)>,
    /// A task that [`Tasks::poll_ended`] has taken from `running`.
    ended: Option<Result<(task::Id, T), JoinError>>,
}

impl<W, T: Send + 'static> Tasks<W, T> {
    fn new() -> Tasks<W, T> {
        Tasks { running: JoinSet::new(), work: HashMap::new(), ended: None }
    }

    fn spawn(&mut self, assignment: AssignmentId, work: W, future: BoxFuture<'static, T>) {
        let task = self.running.spawn(future);
        self.work.insert(task.id(), (assignment, task, work));
    }

    fn cancel_all(&mut self) {
        self.running.abort_all();
    }

    fn cancel(&self, assignment: AssignmentId) {
        self.work.values().filter(|(of, ..)| *of == assignment).for_each(|(_, task, _)| task.abort());
    }

    /// Returns whether a task has ended. Otherwise wakes the caller when one does.
    fn poll_ended(&mut self, context: &mut Context<'_>) -> bool {
        if self.ended.is_none()
            && let Poll::Ready(ended) = self.running.poll_join_next_with_id(context)
        {
            self.ended = ended;
        }
        self.ended.is_some()
    }

    /// Returns a task that has ended, with its output unless it was cancelled. Its future has been dropped.
    fn try_join_next(&mut self) -> Option<(W, Option<T>)> {
        let (id, output) = match self.ended.take().or_else(|| self.running.try_join_next_with_id())? {
            Ok((id, output)) => (id, Some(output)),
            // Panics of attempts are caught, so this one is from a handler's `Clone` or `Drop`.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => (error.id(), None),
        };
        let (_, _, work) = self.work.remove(&id).expect("every task is listed");
        Some((work, output))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::{mpsc, oneshot};
    use tokio::time::timeout;

    use super::*;
    use crate::client::Client;
    use crate::pool::letter_writer::LetterTarget;
    use crate::pool::scheduler::Limits;
    use crate::pool::{Attempt, job_factory};
    use crate::retry::{Backoff, Jitter};

    const HOUR: Duration = Duration::from_secs(3600);
    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn handler_is_cancelled_when_the_lease_ends_and_repeats_its_attempt_with_the_next_lease() {
        let (member, set_lease_end) = Member::with_records();
        let (started, mut starts) = mpsc::unbounded_channel();
        let handler = async move |attempt: Attempt| {
            let (_running, stopped) = oneshot::channel::<()>();
            started.send((attempt.offset, attempt.number(), stopped))?;
            std::future::pending().await
        };
        let backoff = Backoff { first: HOUR, longest: HOUR };
        let limits =
            Limits { workers: 1, records: 9, bytes: 1 << 20, attempts: 1, backoff, drain_timeout: HOUR };
        let scheduler = Scheduler::new(limits, Jitter::from_seed(1));
        let target = LetterTarget { client: Client::unconnected(), group: "g".into(), topic: None };
        let (dead_letters, handle) = (DeadLetterWriter::start(target), PoolHandle::new());
        tokio::spawn(
            Driver::new(member, scheduler, job_factory(handler, "g", HOUR), dead_letters, handle.clone())
                .run(),
        );

        for _ in 0..2 {
            set_lease_end(Instant::now() + HOUR);
            let (offset, number, stopped) =
                timeout(TIMEOUT, starts.recv()).await.expect("in time").expect("a start");
            assert_eq!((offset, number), (Offset(0), 1));

            set_lease_end(Instant::now() + Duration::from_millis(20));
            timeout(TIMEOUT, stopped).await.expect("in time").expect_err("the handler is dropped");
            assert!(
                timeout(Duration::from_millis(50), starts.recv()).await.is_err(),
                "no handler starts without a lease"
            );
        }
        let stats = handle.stats();
        assert_eq!((stats.retried, stats.dead, stats.lost_partitions, stats.partitions), (0, 0, 0, 1));
    }
}
