//! The task that keeps the member in its share group, and publishes its assignment.
//!
//! It uses the membership machine of consumer groups. Members of a share group can have the same partition, so the task confirms every
//! change at once. Locks do not depend on the membership, so a fenced member finishes its records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::OptionFuture;
use quire_protocol::rpc::control::{GroupHeartbeatResponse, request};
use quire_protocol::{CollectBTree, ErrorCode};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep_until, timeout};

use crate::client::Client;
use crate::error::Error;
use crate::group::LEAVE_TIMEOUT;
use crate::group::coordinator::Coordinator;
use crate::group::heartbeats::HeartbeatSender;
use crate::group::membership::{Action, Input, Membership, Partitions};
use crate::pool::PoolHandle;
use crate::telemetry::slow_warning::WARNING_INTERVAL;
use crate::telemetry::warning_limit::WarningLimit;

/// The handle of the task.
pub(super) struct Member {
    pub group: String,
    pub id: String,
    /// Each new assignment, or the error that has ended the membership.
    pub assignments: mpsc::UnboundedReceiver<Result<Partitions, Error>>,
    leave: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<(), Error>>,
}

/// The parts of the member's first join.
pub(super) struct FirstJoin {
    /// The settings that the group must have. Later joins omit them, so that an operator can change them while the member runs.
    pub stated: BTreeMap<String, String>,
    /// It is dropped if the member fails first.
    pub joined: oneshot::Sender<()>,
}

struct MemberTask {
    first_join: Option<FirstJoin>,
    coordinator: Arc<Coordinator>,
    membership: Membership,
    assigned: Partitions,
    assignments: mpsc::UnboundedSender<Result<Partitions, Error>>,
    heartbeats: HeartbeatSender,
    handle: PoolHandle,
    /// Since when the heartbeats have been failing.
    failing_since: Option<Instant>,
    warnings: WarningLimit,
}

impl Member {
    /// `in_group` is dropped when the member has left.
    pub(super) fn start(
        client: &Client,
        group: String,
        membership: Membership,
        first_join: FirstJoin,
        handle: PoolHandle,
        in_group: oneshot::Sender<()>,
    ) -> Member {
        let id = membership.member().to_owned();
        let (sender, assignments) = mpsc::unbounded_channel();
        let (leave, left) = oneshot::channel();
        let coordinator = Arc::new(Coordinator::new(client.clone(), group.clone()));
        let task = MemberTask {
            first_join: Some(first_join),
            heartbeats: HeartbeatSender::new(Arc::clone(&coordinator), request::Body::ShareHeartbeat),
            coordinator,
            membership,
            assigned: Partitions::new(),
            assignments: sender,
            handle,
            failing_since: None,
            warnings: WarningLimit::default(),
        };
        Member { group, id, assignments, leave: Some(leave), task: tokio::spawn(task.run(left, in_group)) }
    }

    /// Starts to leave the group, so that other members get the partitions while this one finishes its records.
    pub(super) fn start_leaving(&mut self) {
        self.leave = None;
    }

    pub(super) async fn wait_until_left(self) -> Result<(), Error> {
        drop(self.leave);
        self.task.await.expect("the member's task is never cancelled")
    }
}

impl MemberTask {
    async fn run(
        mut self,
        mut left: oneshot::Receiver<()>,
        _in_group: oneshot::Sender<()>,
    ) -> Result<(), Error> {
        self.handle_input(Input::TimePassed);
        loop {
            let deadline = OptionFuture::from(self.membership.deadline().map(|at| sleep_until(at.into())));
            tokio::select! {
                input = self.heartbeats.next_input() => match input {
                    Input::Response(response) => self.on_response(response),
                    input => self.handle_input(input),
                },
                Some(()) = deadline => self.handle_input(Input::TimePassed),
                _ = &mut left => break,
            }
        }

        let timed_out = Error::TimedOut {
            address: "the coordinator".into(),
            what: "leaving the group",
            after: LEAVE_TIMEOUT,
        };
        timeout(LEAVE_TIMEOUT, self.leave()).await.unwrap_or(Err(timed_out))
    }

    fn on_response(&mut self, response: Result<GroupHeartbeatResponse, Error>) {
        let now = Instant::now();
        match &response {
            Ok(_) => {
                self.failing_since = None;
                if let Some(first) = self.first_join.take() {
                    let _ = first.joined.send(());
                }
            }
            Err(error) => {
                let is_lasting = now >= *self.failing_since.get_or_insert(now) + WARNING_INTERVAL;
                if is_lasting && self.warnings.allow(now).is_some() {
                    tracing::warn!(group = self.coordinator.group(), %error, "the share group's coordinator is unavailable; retrying");
                }
            }
        }
        self.handle_input(Input::Response(response));
        self.handle.update_stats(|stats| stats.rebalances = self.membership.rebalances());
    }

    fn handle_input(&mut self, input: Input) {
        let mut inputs = vec![input];
        let before = self.assigned.clone();
        while let Some(input) = inputs.pop() {
            for action in self.membership.handle(Instant::now(), input) {
                inputs.extend(self.execute(action));
            }
        }
        if self.assigned != before {
            let _ = self.assignments.send(Ok(self.assigned.clone()));
        }
    }

    /// Returns the confirmation of a change of the assignment.
    fn execute(&mut self, action: Action) -> Option<Input> {
        match action {
            Action::Heartbeat(mut request) => {
                request.share_settings =
                    self.first_join.as_ref().map(|first| first.stated.clone()).unwrap_or_default();
                self.heartbeats.send(*request);
            }
            // The member needs no lease, because its locks protect its records.
            Action::Ping | Action::Reconnect | Action::Lapse => {}
            Action::Take(incarnation, partitions) => {
                let taken = partitions.keys().copied().collect_set();
                self.assigned.extend(partitions);
                return Some(Input::Taken(incarnation, taken));
            }
            Action::Release(incarnation, ids) => {
                self.assigned.retain(|id, _| !ids.contains(id));
                return Some(Input::Released(incarnation, ids));
            }
            Action::Lose(_) => self.assigned.clear(),
            Action::Fail(error) => {
                let _ = self.assignments.send(Err(error));
                self.first_join = None;
            }
        }
        None
    }

    async fn leave(&mut self) -> Result<(), Error> {
        // A join in flight must not arrive after the leaving.
        let _ = timeout(LEAVE_TIMEOUT / 2, self.heartbeats.next_response()).await;
        let Some(request) = self.membership.leave_request() else { return Ok(()) };

        let body = request::Body::ShareHeartbeat(request);
        match self.coordinator.send_with_retries(LEAVE_TIMEOUT, "leaving the group", body).await {
            Err(error) if error.code() != Some(ErrorCode::UnknownMember) => Err(error),
            _ => Ok(()),
        }
    }
}
