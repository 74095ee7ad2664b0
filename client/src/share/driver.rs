//! The task of a share group's member. It passes the brokers' responses and the handlers' results to the scheduler, and executes the
//! scheduler's actions.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_protocol::rpc::control::{OpenShareSessionRequest, ShareAcknowledgeResponse, ShareFetchResponse};
use quire_protocol::{BrokerId, CollectBTree, ErrorCode, PartitionIndex, TopicId, TopicPartition};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{self, AbortHandle, JoinError, JoinSet};
use tokio::time::Sleep;

use crate::client::Client;
use crate::client::background::runtime_ended_error;
use crate::connection::broker_error;
use crate::consumer::ConsumeError;
use crate::error::Error;
use crate::group::membership::{Partitions, SESSION_DEFAULT};
use crate::pool::{JobEnd, JobFactory, JobRecords, NextStep, PoolError, PoolHandle, PoolStats};
use crate::telemetry::slow_warning::WARNING_INTERVAL;
use crate::telemetry::warning_limit::WarningLimit;

use super::decoder::Decoder;
use super::leaders::{Leaders, find_leaders, forgive_retry_topic};
use super::link::{Link, LinkEvent};
use super::member::Member;
use super::scheduler::{Action, JobId, Scheduler};

/// The pause before the leaders are looked up again after an error.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The program's side of the member.
pub(super) struct Workers {
    pub job_factory: JobFactory,
    pub runtime: Handle,
    pub runtime_ended: oneshot::Receiver<()>,
}

pub(super) struct Driver {
    client: Client,
    member: Member,
    scheduler: Scheduler,
    workers: Workers,
    handle: PoolHandle,
    assigned: Partitions,
    /// The name of every topic that was assigned. A fetch in flight can return records of an earlier assignment.
    names: BTreeMap<TopicId, Arc<str>>,
    lookup: Option<BoxFuture<'static, Leaders>>,
    links: BTreeMap<BrokerId, (Link, Decoder)>,
    tasks: JoinSet<JobEnd>,
    jobs: HashMap<task::Id, (JobId, JobRecords)>,
    /// Each job's task, and when the program's runtime began to run it.
    running: BTreeMap<JobId, (AbortHandle, Arc<OnceLock<Instant>>)>,
    timer: Pin<Box<Sleep>>,
    errors: Series,
    /// The fetches in which a broker has withheld records.
    withheld: Series,
    withheld_warnings: WarningLimit,
    error_warnings: WarningLimit,
    loss_warnings: WarningLimit,
    /// The count of lost records when the shutdown began.
    lost_before_shutdown: Option<u64>,
    /// The first error that ends the member.
    failure: Option<PoolError>,
    /// The error of the first malformed records that the member has rejected.
    skipped: Option<ConsumeError>,
}

/// The times of the first and the last of some events that follow each other closely.
#[derive(Default)]
struct Series(Option<(Instant, Instant)>);

impl Series {
    /// Adds an event, and returns the time since the series began and since its previous event.
    fn extend(&mut self, now: Instant) -> (Duration, Duration) {
        let (first, last) = self.0.filter(|(_, last)| now < *last + WARNING_INTERVAL).unwrap_or((now, now));
        self.0 = Some((first, now));
        (now - first, now - last)
    }
}

impl Driver {
    pub(super) fn new(
        client: Client,
        member: Member,
        scheduler: Scheduler,
        workers: Workers,
        handle: PoolHandle,
    ) -> Driver {
        Driver {
            client,
            member,
            scheduler,
            workers,
            handle,
            assigned: Partitions::new(),
            names: BTreeMap::new(),
            lookup: None,
            links: BTreeMap::new(),
            tasks: JoinSet::new(),
            jobs: HashMap::new(),
            running: BTreeMap::new(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            errors: Series::default(),
            withheld: Series::default(),
            withheld_warnings: WarningLimit::default(),
            error_warnings: WarningLimit::default(),
            loss_warnings: WarningLimit::default(),
            lost_before_shutdown: None,
            failure: None,
            skipped: None,
        }
    }

    /// Runs until the member is stopped or fails, and has finished its records.
    pub(super) async fn run(mut self) -> Result<PoolStats, PoolError> {
        let handle = self.handle.clone();
        let mut stop_requested = pin!(handle.wait_for_stop().fuse());
        std::future::poll_fn(|context| {
            if stop_requested.poll_unpin(context).is_ready() {
                self.start_shutdown(Instant::now());
            }
            self.poll_round(context)
        })
        .await;

        self.links.clear();
        let counts = self.scheduler.counts();
        if counts.cancelled_jobs > 0 {
            tracing::warn!(
                group = self.member.group,
                handlers = counts.cancelled_jobs,
                "the shutdown cancelled handlers that outlasted drain_timeout: the group delivers their records again"
            );
        }

        let unconfirmed = counts.lost - self.lost_before_shutdown.expect("the member has shut down");
        let left = self.member.wait_until_left().await;
        if let Some(failure) = self.failure.or(self.skipped.map(PoolError::Skipped)) {
            return Err(failure);
        }
        if unconfirmed > 0 {
            let message = format!(
                "the brokers did not confirm that the member finished or released its last records ({unconfirmed}), so the group may \
                 deliver them again"
            );
            return Err(PoolError::Leave(Error::broker(ErrorCode::Unavailable, message)));
        }
        left.map(|()| handle.stats()).map_err(PoolError::Leave)
    }

    /// Handles everything that is ready.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        self.scheduler.set_paused(self.handle.poll_paused(context));
        let runtime_ended = &mut self.workers.runtime_ended;
        if !runtime_ended.is_terminated() && runtime_ended.poll_unpin(context).is_ready() {
            self.stop_with_error(now, runtime_ended_error());
        }

        self.poll_assignment(context, now);
        // A handler's result is sent before a lost lock could cancel it.
        while let Poll::Ready(Some(ended)) = self.tasks.poll_join_next_with_id(context) {
            self.on_task_end(now, ended);
        }
        let had_lookup = self.lookup.is_some();
        for broker in self.links.keys().copied().collect::<Vec<_>>() {
            while let Some((link, _)) = self.links.get_mut(&broker)
                && let Poll::Ready(Some(event)) = link.events.poll_recv(context)
            {
                self.on_link_event(now, broker, event);
            }
        }

        let lost = self.scheduler.counts().lost;
        let (actions, deadline) = self.scheduler.take_actions(now);
        self.warn_of_losses(now, lost, &"no leader of their partition has responded in time");
        // New tasks, links and lookups register the waker in the next round.
        let has_more = !actions.is_empty() || self.lookup.is_some() != had_lookup;
        actions.into_iter().for_each(|action| self.execute(now, action));
        self.publish_counts();
        if self.scheduler.has_ended() {
            return Poll::Ready(());
        }
        if has_more || self.poll_timer(context, deadline) {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns whether the deadline has passed. The timer may fire early, because moving it back at each round would cost more.
    fn poll_timer(&mut self, context: &mut Context<'_>, deadline: Option<Instant>) -> bool {
        let Some(deadline) = deadline else { return false };
        if self.timer.is_elapsed() || self.timer.deadline() > deadline.into() {
            self.timer.as_mut().reset(deadline.into());
        }
        self.timer.as_mut().poll(context).is_ready()
    }

    fn poll_assignment(&mut self, context: &mut Context<'_>, now: Instant) {
        while let Poll::Ready(Some(assignment)) = self.member.assignments.poll_recv(context) {
            match assignment {
                Ok(assigned) => {
                    self.assigned = assigned;
                    self.lookup = Some(Box::pin(self.find_leaders(None)));
                }
                Err(error) => self.stop_with_error(now, error),
            }
        }

        while let Some(Poll::Ready(mut leaders)) =
            self.lookup.as_mut().map(|lookup| lookup.poll_unpin(context))
        {
            self.lookup = None;
            self.names.extend(leaders.names);
            self.scheduler.follow_leaders(now, &leaders.partitions);
            leaders.partitions.values_mut().for_each(|led| led.retain(|id| self.assigned.contains_key(id)));
            self.scheduler.set_partitions(now, leaders.partitions);
            if let Some(error) = leaders.error {
                self.on_error(now, None, error);
            }
        }
    }

    fn find_leaders(&self, suspect: Option<BrokerId>) -> impl Future<Output = Leaders> + use<> {
        find_leaders(self.client.clone(), self.member.group.clone(), self.wanted_partitions(), suspect)
    }

    /// Returns the partitions to fetch, and those whose acknowledgements wait for a leader.
    fn wanted_partitions(&self) -> Partitions {
        let mut wanted =
            if self.lost_before_shutdown.is_none() { self.assigned.clone() } else { Partitions::new() };
        wanted.extend(
            self.scheduler.failing_partitions().map(|id| (id, self.names[&id.topic].as_ref().into())),
        );
        wanted
    }

    fn on_link_event(&mut self, now: Instant, broker: BrokerId, event: LinkEvent) {
        match event {
            LinkEvent::Opened(settings) => self.scheduler.on_opened(now, broker, settings),
            LinkEvent::Fetched(response, batches) => {
                if let Err(why) = self.on_fetched(now, broker, response, batches) {
                    self.on_link_failed(
                        now,
                        broker,
                        Error::Protocol { address: format!("broker {broker}"), why },
                    );
                }
            }
            LinkEvent::Acknowledged(response) => self.on_acknowledged(now, broker, &response),
            LinkEvent::Failed(error) => self.on_link_failed(now, broker, error),
        }
    }

    fn on_fetched(
        &mut self,
        now: Instant,
        broker: BrokerId,
        response: ShareFetchResponse,
        mut batches: Bytes,
    ) -> Result<(), String> {
        let settings = response.settings.ok_or("its response to a fetch has no settings")?;
        let (_, decoder) = self.links.get_mut(&broker).expect("the link has sent the response");
        if response.drops_kept_batches {
            decoder.drop_kept_batches();
        }

        let (mut acquired, mut errors) = (Vec::new(), Vec::new());
        for fetched in &response.partitions {
            let topic = TopicId::from_slice(&fetched.topic_id).and_then(|id| self.names.get_key_value(&id));
            let (&topic, name) = topic.ok_or("it returned records of a topic that was not fetched")?;
            let id = TopicPartition { topic, partition: PartitionIndex(fetched.partition) };
            match &fetched.error {
                Some(error) => {
                    errors.push((id, forgive_retry_topic(&self.member.group, name, broker_error(error, ""))))
                }
                None => acquired.push(decoder.decode(id, name, fetched, &mut batches)?),
            }
        }

        for (_, error) in acquired.iter().flat_map(|partition| &partition.unreadable) {
            tracing::warn!(group = self.member.group, %error, "malformed records are rejected");
            self.count_read_error(error.clone());
            self.skipped.get_or_insert_with(|| error.clone());
        }
        self.scheduler.on_lag(broker, response.lag);
        if response.awaits_acknowledgement {
            self.report_withheld_records(now);
        }
        let expired = "the locks expired before they were renewed; check share.renew.acknowledge.enable";
        self.report_losses(now, &expired, |scheduler| {
            scheduler.on_fetched(now, broker, settings, acquired, !errors.is_empty())
        });
        for (id, error) in errors {
            if error.code() == Some(ErrorCode::NotLeader) {
                self.scheduler.on_partition_failed(now, broker, id);
            }
            self.on_error(now, Some(broker), error);
        }
        Ok(())
    }

    fn on_acknowledged(&mut self, now: Instant, broker: BrokerId, response: &ShareAcknowledgeResponse) {
        let failed =
            response.failed.iter().map(|failed| (failed.index as usize, failed.can_repeat)).collect_map();
        self.scheduler.on_lag(broker, response.lag);
        match response.errors.first() {
            Some(error) => self.report_losses(now, &broker_error(error, ""), |scheduler| {
                scheduler.on_acknowledged(now, broker, &failed)
            }),
            None => self.scheduler.on_acknowledged(now, broker, &failed),
        }

        let repeated = response.failed.iter().filter(|failed| failed.can_repeat);
        let errors = repeated.filter_map(|failed| response.errors.get(failed.error as usize));
        if let Some(error) = errors.map(|error| broker_error(error, "")).find(may_end_by_itself) {
            self.on_error(now, Some(broker), error);
        }
    }

    fn on_link_failed(&mut self, now: Instant, broker: BrokerId, error: Error) {
        self.links.remove(&broker);
        self.report_losses(now, &error, |scheduler| {
            scheduler.on_session_failed(now, broker);
            if !may_end_by_itself(&error) {
                scheduler.abandon_broker(broker);
            }
        });
        self.on_error(now, Some(broker), error);
    }

    /// Changes the scheduler, and warns if the member loses records by it.
    fn report_losses(&mut self, now: Instant, cause: &dyn Display, change: impl FnOnce(&mut Scheduler)) {
        let before = self.scheduler.counts().lost;
        change(&mut self.scheduler);
        self.warn_of_losses(now, before, cause);
    }

    fn warn_of_losses(&mut self, now: Instant, before: u64, cause: &dyn Display) {
        let records = self.scheduler.counts().lost - before;
        if records > 0
            && let Some(suppressed) = self.loss_warnings.allow(now)
        {
            tracing::warn!(
                group = self.member.group, records, suppressed, %cause,
                "the member lost the locks of records: their handlers are cancelled, and the group delivers them again"
            );
        }
    }

    /// Counts the time in which a broker withholds records from free workers, and warns if that lasts.
    fn report_withheld_records(&mut self, now: Instant) {
        let (lasted, since_last) = self.withheld.extend(now);
        self.handle.update_stats(|stats| stats.limited_time += since_last);
        if lasted >= WARNING_INTERVAL && self.withheld_warnings.allow(now).is_some() {
            tracing::warn!(
                group = self.member.group,
                "workers are idle because of records whose earlier workers have crashed or lost them: a member runs such records one \
                 at a time, and a record's last delivery waits for a member that has finished all its other records"
            );
        }
    }

    /// Ends the member, or looks for the leaders again. `suspect` is the broker that has failed.
    fn on_error(&mut self, now: Instant, suspect: Option<BrokerId>, error: Error) {
        if !may_end_by_itself(&error) {
            return self.stop_with_error(now, error);
        }

        // A change of leader causes a few errors, which need no warning.
        let (lasted, _) = self.errors.extend(now);
        let is_lasting =
            lasted >= WARNING_INTERVAL || matches!(error, Error::TimedOut { .. } | Error::Unreachable { .. });
        if is_lasting && self.error_warnings.allow(now).is_some() {
            tracing::warn!(group = self.member.group, %error, "partitions of the share group cannot be read; retrying");
            self.count_read_error(error.into());
        }

        if self.lookup.is_none() {
            let find = self.find_leaders(suspect);
            self.lookup = Some(Box::pin(tokio::time::sleep(LOOKUP_RETRY_INTERVAL).then(|()| find)));
        }
    }

    fn on_task_end(&mut self, now: Instant, ended: Result<(task::Id, JobEnd), JoinError>) {
        let (task, end) = match ended {
            Ok((task, end)) => (task, Some(end)),
            // Panics of attempts are caught, so this one is from a handler's `Clone` or `Drop`.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => (error.id(), None),
        };
        let (job, records) = self.jobs.remove(&task).expect("every task is listed");
        self.running.remove(&job);

        match end {
            Some(JobEnd::Ended(report)) => {
                if let Some(error) = report.error.as_ref().filter(|error| error.next_step != NextStep::Return)
                {
                    self.handle.report_failure(&self.member.group, &records[report.done], error);
                }
                self.scheduler.on_job_ended(now, job, report);
            }
            Some(JobEnd::Suspended { done, attempt }) => {
                match self.scheduler.on_job_suspended(now, job, done) {
                    Some(records) => self.spawn(job, records, attempt),
                    // The handler's destructors are the program's code, and may block.
                    None => _ = self.workers.runtime.spawn(async move { drop(attempt) }),
                }
            }
            None => self.scheduler.on_job_cancelled(job),
        }
    }

    fn execute(&mut self, now: Instant, action: Action) {
        match action {
            Action::Open(broker) => {
                let open = OpenShareSessionRequest {
                    group: self.member.group.clone(),
                    member: self.member.id.clone(),
                    session_timeout_ms: SESSION_DEFAULT.as_millis() as u32,
                };
                self.links
                    .insert(broker, (Link::open(self.client.clone(), broker, open), Decoder::default()));
            }
            Action::Send(broker, request) => self.links[&broker].0.send(request),
            Action::Close(broker) => _ = self.links.remove(&broker),
            Action::TimeOut(broker) => {
                let after = self.client.brokers().config().request_timeout;
                let error =
                    Error::TimedOut { address: format!("broker {broker}"), what: "a share session", after };
                self.on_link_failed(now, broker, error);
            }
            Action::Run(job, records) => {
                let future = (self.workers.job_factory)(Arc::clone(&records));
                self.spawn(job, records, future);
            }
            Action::Cancel(job) => self.running.get(&job).into_iter().for_each(|(task, _)| task.abort()),
            Action::CheckJob(job) => {
                let polled_at = self.running.get(&job).and_then(|(_, polled_at)| polled_at.get().copied());
                self.scheduler.on_job_overdue(now, job, polled_at);
            }
            Action::ReportDead { record, error, has_dead_letter } => {
                let outcome = match has_dead_letter {
                    true => "goes to the dead-letter topic",
                    false => "is skipped, because the group has no dead-letter topic",
                };
                tracing::warn!(
                    group = self.member.group,
                    error = error.message(),
                    "the record at {record} {outcome}"
                );
            }
        }
    }

    fn spawn(&mut self, job: JobId, records: JobRecords, future: BoxFuture<'static, JobEnd>) {
        let polled_at = Arc::new(OnceLock::new());
        let of_task = Arc::clone(&polled_at);
        let run = async move {
            of_task.get_or_init(Instant::now);
            future.await
        };
        let task = self.tasks.spawn_on(run, &self.workers.runtime);
        self.jobs.insert(task.id(), (job, records));
        self.running.insert(job, (task, polled_at));
    }

    fn stop_with_error(&mut self, now: Instant, error: Error) {
        if self.failure.is_none() {
            tracing::error!(group = self.member.group, %error, "the share group's member stops");
            self.failure = Some(ConsumeError::from(error).into());
        }
        self.start_shutdown(now);
    }

    fn start_shutdown(&mut self, now: Instant) {
        self.lost_before_shutdown.get_or_insert(self.scheduler.counts().lost);
        self.scheduler.start_shutdown(now);
        self.member.start_leaving();
    }

    fn count_read_error(&self, error: ConsumeError) {
        self.handle.update_stats(|stats| {
            stats.read_errors += 1;
            stats.last_read_error = Some(error);
        });
    }

    fn publish_counts(&self) {
        let counts = self.scheduler.counts();
        self.handle.update_stats(|stats| {
            (stats.processed, stats.retried, stats.dead) = (counts.processed, counts.retried, counts.dead);
            (stats.in_hand, stats.in_hand_bytes) = (counts.records, counts.bytes);
            (stats.running, stats.partitions, stats.lost_records) =
                (counts.jobs, counts.partitions, counts.lost);
            stats.incomplete_drains = counts.cancelled_jobs;
            stats.lag = counts.lag;
        });
    }
}

/// Besides retriable errors, these are a deleted topic, a changed group and a broker without memory for the group.
fn may_end_by_itself(error: &Error) -> bool {
    use ErrorCode::{
        FencedLeaderEpoch, LimitExceeded, NotPossible, UnknownBroker, UnknownGroup, UnknownPartition,
        UnknownTopic,
    };
    let codes = [
        UnknownTopic,
        UnknownPartition,
        UnknownBroker,
        UnknownGroup,
        FencedLeaderEpoch,
        NotPossible,
        LimitExceeded,
    ];
    error.is_retriable() || error.code().is_some_and(|code| codes.contains(&code))
}
