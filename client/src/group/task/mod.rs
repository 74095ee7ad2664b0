//! A group consumer's background task executes membership actions, looks up start offsets, and sends commits.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, SelectAll};
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{CollectBTree, ErrorCode, TopicPartition};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep_until, timeout_at};

use crate::client::background::runtime_ended_error;
use crate::connection::broker_error;
use crate::consumer::{ConsumerMonitor, PartitionToRead, ReadPosition};
use crate::error::Error;
use crate::lookup::position::Position;
use crate::telemetry::slow_warning::{self, LastError};
use crate::telemetry::warning_limit::RETRIES_TARGET;

use super::commits::{CommitQueue, CommitWaiter, CompletedWaiter, Offsets, Refused};
use super::coordinator::{Coordinator, wrong_response_error};
use super::heartbeats::HeartbeatSender;
use super::membership::{Action, Incarnation, Input, Membership, Partitions};
use super::polls::PollTracker;
use super::preparing::{LookupError, StartOffsetLookup, StartOffsets, fetch_committed};
use super::session::LatestSession;

pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a failed lookup of start offsets is retried.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A message from the consumer to the background task that keeps its group membership.
#[derive(Debug)]
pub(super) enum Command {
    /// These partitions are no longer read. Commit their offsets.
    Released(Incarnation, BTreeSet<TopicPartition>, Offsets),
    /// These partitions are read from now on.
    Taken(Incarnation, BTreeSet<TopicPartition>),
    /// These partitions are no longer read. Look up their start again, if they are still assigned.
    TakeAgain(Incarnation, BTreeSet<TopicPartition>),
    /// Commit these offsets, and send the result.
    Commit(Offsets, Option<oneshot::Sender<Result<(), Error>>>),
    /// The records after this position are no longer in the log: move a higher committed offset back to it.
    Rewind(TopicPartition, ReadPosition),
    /// Send the member epoch, or `None` if this incarnation has ended.
    Epoch(Incarnation, oneshot::Sender<Option<i32>>),
    /// The program cannot wait for the coordinator after [`Event::Lapse`].
    GiveUp,
    /// Commit these offsets and leave. Also sent when the consumer is dropped.
    Leave(Offsets, oneshot::Sender<Result<(), Error>>),
}

/// A message from the background task that keeps the group membership to the consumer.
#[derive(Debug)]
pub(super) enum Event {
    /// Stop reading these partitions, and confirm it.
    Release(Incarnation, BTreeSet<TopicPartition>),
    /// Start reading these partitions, and confirm it.
    Take(Incarnation, Vec<PartitionToRead>),
    /// These partitions belong to other members.
    Lose(BTreeSet<TopicPartition>),
    /// The member stops delivering at this time, unless a later event extends its lease. `None` if it has no session.
    SessionDeadline(Option<Instant>),
    /// The session has ended unconfirmed, and the member waits for the coordinator.
    Lapse,
    /// The consumer cannot be a member.
    Fail(Error),
}

#[derive(Debug, Clone)]
pub(super) struct Options {
    /// Where the group starts in partitions without a committed offset.
    pub from: Position,
    pub isolation: IsolationLevel,
    pub retry_timeout: Duration,
    /// The maximum time between two polls. A consumer that waits for a record polls regularly.
    pub poll_interval: Duration,
}

/// The task's connections to its consumer, on the program's runtime.
pub(super) struct ConsumerLink {
    pub events: mpsc::UnboundedSender<Event>,
    pub polls: Arc<PollTracker>,
    pub session: Arc<LatestSession>,
    pub monitor: ConsumerMonitor,
    pub lookup: StartOffsetLookup,
}

/// The topics of a subscription by pattern, whenever they were matched.
pub(super) type MatchedTopics = BoxStream<'static, Result<Vec<String>, Error>>;

pub(super) struct Task {
    /// Uses the connections of the heartbeat thread.
    coordinator: Arc<Coordinator>,
    membership: Membership,
    options: Options,
    consumer: ConsumerLink,
    heartbeats: HeartbeatSender,
    preparing: SelectAll<BoxStream<'static, StartOffsets>>,
    /// The pause before the next lookup of start offsets.
    prepare_after: Duration,
    commits: CommitQueue,
    /// The commit in flight.
    committing: Option<BoxFuture<'static, Result<Refused, Error>>>,
    /// The time of the last poll, while the member has left because the application stopped polling.
    away_since: Option<Instant>,
    /// The deadline of the last [`Event::SessionDeadline`].
    session_deadline: Option<Instant>,
    /// The last heartbeat error, for the warning about a slow join.
    last_error: Arc<LastError>,
    joining: Option<BoxFuture<'static, Infallible>>,
}

impl Task {
    pub(super) fn new(
        coordinator: Coordinator,
        membership: Membership,
        options: Options,
        consumer: ConsumerLink,
    ) -> Task {
        let commits = CommitQueue::new(coordinator.group());
        let coordinator = Arc::new(coordinator);
        let heartbeats = HeartbeatSender::new(Arc::clone(&coordinator), request::Body::GroupHeartbeat);
        Task {
            coordinator,
            membership,
            options,
            consumer,
            heartbeats,
            preparing: SelectAll::new(),
            prepare_after: Duration::ZERO,
            commits,
            committing: None,
            away_since: None,
            session_deadline: None,
            last_error: Arc::default(),
            joining: None,
        }
    }

    /// Runs until the consumer leaves or is dropped. `runtime_ended` completes when the consumer's runtime shuts down.
    pub(super) async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut matched: MatchedTopics,
        mut runtime_ended: oneshot::Receiver<()>,
    ) {
        self.handle(Input::TimePassed);
        loop {
            self.publish_session_deadline(self.membership.session_deadline());
            self.start_commit();
            self.publish_counters();
            self.warn_while_joining();
            let idle_at = match self.away_since {
                Some(_) => None,
                None => Some(self.consumer.polls.polled_at() + self.options.poll_interval),
            };
            let deadline = [self.membership.deadline(), self.commits.deadline(), idle_at];
            let deadline = deadline.into_iter().flatten().min();
            tokio::select! {
                input = self.heartbeats.next_input() => self.on_heartbeat_input(input),
                Some(prepared) = self.preparing.next() => self.on_start_offsets(prepared),
                response = await_if_some(&mut self.committing) => self.on_commit_response(response),
                command = commands.recv() => match command {
                    None => return self.leave(Offsets::new(), None).await,
                    Some(Command::Leave(offsets, reply)) => return self.leave(offsets, Some(reply)).await,
                    Some(command) => self.on_command(command),
                },
                Some(topics) = matched.next() => match topics {
                    Ok(topics) => self.handle(Input::Subscribed(topics)),
                    Err(error) => {
                        matched = stream::pending().boxed();
                        self.emit(Event::Fail(error));
                    }
                },
                _ = &mut runtime_ended, if !runtime_ended.is_terminated() => self.emit(Event::Fail(runtime_ended_error())),
                () = wait_for_poll(&self.consumer.polls, self.away_since) => {
                    self.away_since = None;
                    self.handle(Input::Polled);
                }
                () = sleep_until_some(deadline) => {
                    self.leave_if_idle().await;
                    self.handle(Input::TimePassed);
                    self.publish_assignment();
                }
                never = await_if_some(&mut self.joining) => match never {},
            }
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            // The member has lost these partitions since, so it must not commit their offsets under its next epoch.
            Command::Released(incarnation, ..) if incarnation != self.membership.incarnation() => {}
            Command::Released(incarnation, partitions, offsets) => {
                let until = Instant::now() + self.options.retry_timeout;
                self.commits.enqueue(offsets, Some(CommitWaiter::Release { incarnation, partitions, until }));
            }
            Command::Taken(incarnation, partitions) => self.handle(Input::Taken(incarnation, partitions)),
            Command::TakeAgain(incarnation, partitions) => {
                self.handle(Input::Released(incarnation, partitions.clone()));
                self.handle(Input::NotTaken(incarnation, partitions));
            }
            Command::Commit(offsets, reply) => self.commits.enqueue(offsets, reply.map(CommitWaiter::Reply)),
            Command::Rewind(id, to) => self.commits.rewind(id, to),
            Command::Epoch(incarnation, reply) => {
                let _ = reply
                    .send(self.membership.epoch().filter(|_| incarnation == self.membership.incarnation()));
            }
            Command::GiveUp => self.handle(Input::GiveUp),
            Command::Leave(..) => unreachable!("ends the task"),
        }
    }

    fn on_heartbeat_input(&mut self, input: Input) {
        if let Input::Response(Err(error)) = &input {
            self.last_error.set(error);
        }
        self.handle(input);
        self.publish_assignment();
    }

    fn handle(&mut self, input: Input) {
        for action in self.membership.handle(Instant::now(), input) {
            match action {
                Action::Heartbeat(request) => self.heartbeats.send(*request),
                Action::Ping => self.heartbeats.ping(),
                Action::Reconnect => self.heartbeats.close_connection(),
                Action::Lapse => {
                    tracing::warn!(
                        target: RETRIES_TARGET,
                        group = self.coordinator.group(),
                        "the coordinator has not responded for a whole session; the member delivers no records until it does"
                    );
                    self.emit(Event::Lapse);
                }
                Action::Release(incarnation, partitions) => {
                    self.emit(Event::Release(incarnation, partitions))
                }
                Action::Take(incarnation, partitions) => self.look_up_start_offsets(incarnation, partitions),
                Action::Lose(partitions) => {
                    tracing::warn!(
                        target: RETRIES_TARGET,
                        group = self.coordinator.group(),
                        partitions = partitions.len(),
                        "the member was fenced; others get its partitions"
                    );
                    self.commits.fail_lost_partitions(&partitions);
                    self.preparing.clear();
                    self.emit(Event::Lose(partitions));
                }
                Action::Fail(error) => self.emit(Event::Fail(error)),
            }
        }
    }

    /// Passes over the whole backlog, so it does not run after each topic's lookup.
    fn publish_assignment(&self) {
        if !self.membership.is_joining() {
            self.consumer.monitor.publish_assignment(Instant::now(), |id| self.membership.owns(id));
        }
    }

    fn publish_counters(&self) {
        self.consumer
            .monitor
            .publish_group_counters(self.membership.rebalances(), self.commits.failed_commits());
    }

    fn publish_session_deadline(&mut self, deadline: Option<Instant>) {
        self.consumer.session.publish(self.membership.incarnation(), deadline);
        if std::mem::replace(&mut self.session_deadline, deadline) != deadline {
            self.emit(Event::SessionDeadline(deadline));
        }
    }

    fn emit(&self, event: Event) {
        // A dropped consumer has closed the other channel as well.
        let _ = self.consumer.events.send(event);
    }

    fn look_up_start_offsets(&mut self, incarnation: Incarnation, partitions: Partitions) {
        self.preparing.push(self.consumer.lookup.clone().start(self.prepare_after, incarnation, partitions));
    }

    fn on_start_offsets(&mut self, prepared: StartOffsets) {
        let StartOffsets { incarnation, partitions, found } = prepared;
        // The member was fenced meanwhile, and others may read them.
        if incarnation != self.membership.incarnation() {
            return;
        }
        match found {
            Ok(additions) => {
                let mut missing = partitions.keys().copied().collect_set();
                for addition in &additions {
                    missing.remove(&addition.id());
                }
                self.start_reading(incarnation, additions);
                self.prepare_after = if missing.is_empty() { Duration::ZERO } else { LOOKUP_RETRY_INTERVAL };
                if !missing.is_empty() {
                    self.handle(Input::NotTaken(incarnation, missing));
                }
            }
            Err(LookupError::Fatal(error)) => self.emit(Event::Fail(error)),
            Err(LookupError::Retriable(error)) => {
                self.prepare_after = LOOKUP_RETRY_INTERVAL;
                tracing::warn!(
                    group = self.coordinator.group(), %error,
                    "the offsets to read the assigned partitions from are not known; trying again"
                );
                self.handle(Input::NotTaken(incarnation, partitions.keys().copied().collect_set()));
            }
        }
    }

    /// An uncommitted start offset is committed before reading. Otherwise the next member, or this one after
    /// a restart, would look it up again and find a later log end.
    fn start_reading(&mut self, incarnation: Incarnation, additions: Vec<PartitionToRead>) {
        let (new, known): (Vec<_>, Vec<_>) = additions.into_iter().partition(|addition| addition.is_new);
        if !known.is_empty() {
            self.emit(Event::Take(incarnation, known));
        }
        if !new.is_empty() {
            let begins = new.iter().map(|addition| (addition.id(), addition.reached)).collect_map();
            let until = Instant::now() + self.options.retry_timeout;
            self.commits.enqueue(begins, Some(CommitWaiter::Take { incarnation, additions: new, until }));
        }
    }

    fn on_commit_completed(&mut self, settled: CompletedWaiter) {
        match settled {
            CompletedWaiter::Released(incarnation, partitions) => {
                self.handle(Input::Released(incarnation, partitions))
            }
            // The member was fenced meanwhile, and others may read them.
            CompletedWaiter::Take(incarnation, _) if incarnation != self.membership.incarnation() => {}
            CompletedWaiter::Take(incarnation, additions) => self.emit(Event::Take(incarnation, additions)),
        }
    }

    /// Sends the pending offsets, unless a commit is in flight.
    fn start_commit(&mut self) {
        let started = self.commits.start(Instant::now(), &self.membership);
        if let Some((epoch, offsets)) = started.request {
            self.committing = Some(Box::pin(self.commit(epoch, offsets)));
        }
        started.settled.into_iter().for_each(|settled| self.on_commit_completed(settled));
    }

    fn on_commit_response(&mut self, response: Result<Refused, Error>) {
        self.committing = None;
        let settled = self.commits.on_response(Instant::now(), response, &self.membership);
        settled.into_iter().for_each(|settled| self.on_commit_completed(settled));
    }

    fn commit(
        &self,
        epoch: i32,
        offsets: Offsets,
    ) -> impl Future<Output = Result<Refused, Error>> + Send + 'static {
        let (coordinator, member) = (Arc::clone(&self.coordinator), self.membership.member().to_owned());
        let (rewinds, time_max) = (self.commits.rewinds_in_flight(), self.options.retry_timeout);
        async move {
            let mut commits = rewind_commits(&coordinator, time_max, rewinds).await?;
            commits.extend(offsets.into_iter().map(|(id, reached)| (id, encode_offset(id, reached))));
            send_commits(&coordinator, member, epoch, commits).await
        }
    }

    /// Starts or stops the periodic warning about a slow join.
    fn warn_while_joining(&mut self) {
        if !self.membership.is_joining() {
            self.joining = None;
        } else if self.joining.is_none() {
            self.last_error = Arc::default();
            let what = format!("joining group \"{}\"", self.coordinator.group());
            self.joining = Some(Box::pin(slow_warning::warn_forever(what, Arc::clone(&self.last_error))));
        }
    }

    /// Leaves the group if the application does not poll, so that others get the partitions until it does.
    async fn leave_if_idle(&mut self) {
        let polled_at = self.consumer.polls.polled_at();
        if self.away_since.is_some() || polled_at.elapsed() < self.options.poll_interval {
            return;
        }
        tracing::warn!(
            group = self.coordinator.group(), poll_interval = ?self.options.poll_interval,
            "the application asked for no record within the poll interval: the member leaves the group until it does"
        );
        // Other members get the partitions before the response arrives.
        self.publish_session_deadline(Some(polled_at));
        // If this fails, the coordinator waits for the end of the session.
        let _ = self.send_leave(Instant::now() + LEAVE_TIMEOUT).await;
        self.heartbeats.cancel();
        self.handle(Input::PollTimedOut);
        self.away_since = Some(polled_at);
    }

    async fn leave(mut self, offsets: Offsets, reply: Option<oneshot::Sender<Result<(), Error>>>) {
        let started = Instant::now();
        let committed = self.commit_before_leaving(started + LEAVE_TIMEOUT / 2, offsets).await;
        let left = self.send_leave(started + LEAVE_TIMEOUT).await;
        self.publish_assignment();
        self.publish_counters();
        if let Some(reply) = reply {
            let _ = reply.send(left.and(committed));
        }
    }

    /// Commits these offsets and all earlier ones, if there is enough time.
    async fn commit_before_leaving(&mut self, end: Instant, offsets: Offsets) -> Result<(), Error> {
        self.commits.enqueue(offsets, None);
        let commit = async {
            self.await_heartbeat().await;
            if let Some(committing) = self.committing.take() {
                let response = committing.await;
                let _ = self.commits.on_response(Instant::now(), response, &self.membership);
            }
            loop {
                let started = self.commits.start(Instant::now(), &self.membership);
                if let Some((epoch, offsets)) = started.request {
                    let response = self.commit(epoch, offsets).await;
                    let _ = self.commits.on_response(Instant::now(), response, &self.membership);
                } else if let Some(at) = self.commits.deadline() {
                    sleep_until(at.into()).await;
                } else {
                    return;
                }
            }
        };
        let committed = timeout_at(end.into(), commit).await;
        match committed {
            Err(_) if self.commits.has_uncommitted() => {
                Err(timeout_error("the last commit before leaving the group"))
            }
            _ => self.commits.unreported_error(),
        }
    }

    /// Waits for the heartbeat in flight, which may be a successful join.
    async fn await_heartbeat(&mut self) {
        while let Some(response) = self.heartbeats.next_response().await {
            for action in self.membership.handle(Instant::now(), Input::Response(response)) {
                match action {
                    Action::Lose(partitions) => {
                        self.commits.fail_lost_partitions(&partitions);
                        // An idle member rejoins later, and must not keep reading them.
                        self.emit(Event::Lose(partitions));
                    }
                    Action::Fail(error) => self.emit(Event::Fail(error)),
                    // The member is about to leave.
                    Action::Heartbeat(_)
                    | Action::Ping
                    | Action::Reconnect
                    | Action::Lapse
                    | Action::Release(..)
                    | Action::Take(..) => {}
                }
            }
        }
    }

    /// Sends the leave request, if the coordinator may have this consumer as a member.
    async fn send_leave(&mut self, end: Instant) -> Result<(), Error> {
        // The heartbeat in flight gets at most half of the time.
        let half = Instant::now() + end.saturating_duration_since(Instant::now()) / 2;
        let _ = timeout_at(half.into(), self.await_heartbeat()).await;
        let Some(request) = self.membership.leave_request() else { return Ok(()) };
        let time = end.saturating_duration_since(Instant::now());
        let body = request::Body::GroupHeartbeat(request);
        let sent = self.coordinator.send_with_retries(time, "leaving the group", body);
        match timeout_at(end.into(), sent).await.unwrap_or(Err(timeout_error("leaving the group"))) {
            // The coordinator had already removed the member.
            Err(error) if error.code() == Some(ErrorCode::UnknownMember) => Ok(()),
            sent => sent.map(drop),
        }
    }
}

/// Awaits the future; stays pending if there is none.
async fn await_if_some<T>(in_flight: &mut Option<BoxFuture<'static, T>>) -> T {
    match in_flight {
        Some(in_flight) => in_flight.await,
        None => std::future::pending().await,
    }
}

async fn wait_for_poll(polls: &PollTracker, last: Option<Instant>) {
    match last {
        Some(last) => polls.wait_for_poll_after(last).await,
        None => std::future::pending().await,
    }
}

async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

fn timeout_error(what: &'static str) -> Error {
    Error::TimedOut { address: "the coordinator".into(), what, after: LEAVE_TIMEOUT }
}

/// Builds commits that rewind to these positions. Each names the offset that it replaces, so a delayed one
/// has no effect. A committed offset below its position stays: the records between may be unprocessed.
async fn rewind_commits(
    coordinator: &Coordinator,
    time_max: Duration,
    rewinds: Offsets,
) -> Result<Vec<(TopicPartition, control::CommittedOffset)>, Error> {
    if rewinds.is_empty() {
        return Ok(Vec::new());
    }
    let committed = fetch_committed(coordinator, time_max, rewinds.keys().copied().collect()).await?;
    let replacement = |(id, to): (TopicPartition, ReadPosition)| {
        let stored = committed.get(&id).filter(|stored| stored.reached.offset > to.offset)?;
        let (replaces, committed_at) = (Some(stored.reached.offset.0), stored.committed_at.0);
        Some((id, control::CommittedOffset { replaces, committed_at, ..encode_offset(id, to) }))
    };
    Ok(rewinds.into_iter().filter_map(replacement).collect())
}

/// Commits offsets in this order. An offset below the committed one is ignored without an error.
async fn send_commits(
    coordinator: &Coordinator,
    member: String,
    member_epoch: i32,
    commits: Vec<(TopicPartition, control::CommittedOffset)>,
) -> Result<Refused, Error> {
    if commits.is_empty() {
        return Ok(Refused::new());
    }
    let group = coordinator.group().to_owned();
    let (ids, sent): (Vec<_>, Vec<_>) = commits.into_iter().unzip();
    let body = control::CommitOffsetsRequest { group, member, member_epoch, offsets: sent };
    let response = coordinator.send("commit offsets", request::Body::CommitOffsets(body)).await?;
    let response::Body::CommitOffsets(response) = response else {
        return Err(wrong_response_error("commit offsets"));
    };
    let is_refusal =
        |error: &control::Error| error.code != 0 && error.error_code() != ErrorCode::OffsetGoesBack;
    let errors = ids.into_iter().zip(&response.errors).filter(|(_, error)| is_refusal(error));
    Ok(errors.map(|(id, error)| (id, broker_error(error, ""))).collect_map())
}

pub(crate) fn encode_offset(id: TopicPartition, reached: ReadPosition) -> control::CommittedOffset {
    control::CommittedOffset {
        topic_id: id.topic.as_bytes().to_vec(),
        partition: id.partition.0,
        offset: reached.offset.0,
        leader_epoch: reached.last_epoch.map(|epoch| epoch.0),
        ..control::CommittedOffset::default()
    }
}

#[cfg(test)]
mod tests;
