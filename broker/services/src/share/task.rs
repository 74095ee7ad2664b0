//! The task of a share partition: it loads and stores the state, expires locks, and watches the log.

use std::convert::Infallible;
use std::time::Duration;

use quire_base::budget::Reservation;
use quire_engine::group::{ShareRequest, ShareResponse, ShareToken};
use quire_engine::share::{SharePartition, ShareState};
use quire_host::clock::Clock;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset};
use quire_shard::error::{RequestError, Result};
use quire_shard::not_leader_error;
use tokio::time::{Instant, sleep, timeout};

use super::partition::{LedShare, TokenStatus};
use super::{InitialOffset, LEADERS_ACCOUNT, is_temporary, lock};
use crate::archive::reader::ArchivedLog;

/// How often a partition stores native members' locks. Also how often one without traffic applies changed settings,
/// and is unloaded if it has no session.
const TICK: Duration = Duration::from_secs(1);
/// A session can outlive its member, and so a reset of the group. The token is therefore also checked this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delays the error of a load, because the next fetch repeats it at once.
const LOAD_FAILURE_PAUSE: Duration = Duration::from_millis(200);
/// How long a former leader waits for the commits of acknowledgements that it has applied.
const LAST_COMMIT_TIME_MAX: Duration = Duration::from_secs(1);
/// The estimated memory of a run (bytes). It is reserved for each full step of runs.
const RUN_BYTES: usize = 128;
const RUNS_PER_STEP: usize = 32;

impl LedShare {
    pub(super) async fn run(&self, initial: InitialOffset) {
        let mut stopping = self.shares.stopping.clone();
        let cause = tokio::select! {
            biased;
            Err(error) = self.keep_stored(initial) => error,
            error = self.watch_log() => error,
            () = self.expire_until_unused() => RequestError::unavailable("the share partition has no session"),
            never = self.write_dead_letters() => match never {},
            () = stopping.wait_for_stop() => RequestError::shutting_down(),
        };
        let group = &self.account.group;
        let partition = &self.log;
        if cause.code == ErrorCode::LimitExceeded && self.shares.warnings.try_log().is_some() {
            tracing::warn!(?group, %partition, %cause, "a share group cannot read a partition, because it is at a limit");
        } else {
            tracing::debug!(?group, %partition, %cause, "closed a share partition");
        }
        self.close(cause);
    }

    /// Has one request in flight. All changes that are made meanwhile share the next.
    async fn keep_stored(&self, initial: InitialOffset) -> Result<Infallible> {
        let mut memory = Vec::new();
        let loaded = Box::pin(self.load(initial, &mut memory)).await;
        if loaded.is_err() {
            sleep(LOAD_FAILURE_PAUSE).await;
        }
        let token = loaded?;
        let mut sequence = 0;
        loop {
            let Some(request) = self.next_request(token, sequence + 1) else {
                self.store_due.notified().await;
                continue;
            };
            let is_write = matches!(request, ShareRequest::Write { .. });
            if let ShareRequest::Write { state, .. } = &request {
                self.reserve_runs(state, &mut memory)?;
                sequence += 1;
            }
            match self.send(request).await {
                Ok(ShareResponse::Done) => self.on_response(),
                Ok(_) => return Err(fenced_error()),
                // No acknowledgement depends on a check, so the members keep their locks.
                Err(error) if !is_write && is_temporary(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn load(&self, initial: InitialOffset, memory: &mut Vec<Reservation>) -> Result<ShareToken> {
        let group = &self.account.group;
        let partition = self.log.id();
        let leader_epoch = self.leader_epoch;
        let tombstones_to = self.tombstones_to();
        let request = |initial| ShareRequest::Load {
            group: group.clone(),
            partition,
            leader_epoch,
            initial,
            tombstones_to,
        };
        lock(&self.state).token = TokenStatus::Checking;
        let mut response = self.send(request(None)).await?;
        if response == ShareResponse::NoState {
            response = self.send(request(Some(initial.await?))).await?;
        }
        let ShareResponse::Loaded { state, written_in, token } = response else { return Err(fenced_error()) };
        self.reserve_runs(&state, memory)?;
        let mut machine = SharePartition::new(self.shares.clock.now().time, &state, self.config());
        if let Some(epoch) = written_in {
            // After an unclean election, later epochs may already have reused the offsets of lost records.
            machine.truncate(self.start_after(epoch).await?);
        }
        machine.truncate(self.log.reader().end_offset());
        // Only the leader's log end shows which records are lost.
        self.check_leading()?;
        lock(&self.state).machine = Some(machine);
        self.on_response();
        Ok(token)
    }

    /// Returns the first offset of a later leader epoch. It uses the bucket only if the local log has no earlier offset.
    async fn start_after(&self, epoch: LeaderEpoch) -> Result<Offset> {
        let local = self.log.reader().epochs().start_after(epoch);
        let archive = &self.shares.archive;
        match ArchivedLog::new(archive, &archive.open_account(LEADERS_ACCOUNT), &self.log) {
            Some(log) if local <= log.end && epoch < log.head.leader_epoch => {
                Ok(log.manifest().await?.epochs.start_after(epoch).min(local))
            }
            _ => Ok(local),
        }
    }

    fn tombstones_to(&self) -> Offset {
        self.log.reader().compaction_bounds().removed_to
    }

    /// Boxed, to keep the task of an idle partition small.
    async fn send(&self, request: ShareRequest) -> Result<ShareResponse> {
        Box::pin(self.shares.store.send(request)).await
    }

    /// A write also checks the token.
    fn next_request(&self, token: ShareToken, sequence: u64) -> Option<ShareRequest> {
        let mut locked = lock(&self.state);
        if locked.token == TokenStatus::Unchecked {
            locked.token = TokenStatus::Checking;
        }
        let group = self.account.group.clone();
        let partition = self.log.id();
        let machine = locked.machine.as_mut()?;
        match machine.take_write(self.shares.clock.now().time) {
            Some(state) => {
                let given_up = machine.take_given_up();
                let deleted = machine.take_deleted();
                let tombstones_to = self.tombstones_to();
                Some(ShareRequest::Write {
                    group,
                    partition,
                    token,
                    sequence,
                    state,
                    given_up,
                    deleted,
                    tombstones_to,
                })
            }
            None => (locked.token == TokenStatus::Checking).then_some(ShareRequest::Check {
                group,
                partition,
                token,
            }),
        }
    }

    fn on_response(&self) {
        let mut state = lock(&self.state);
        if let Some(machine) = &mut state.machine {
            machine.on_committed();
            if machine.due_letters().next().is_some() {
                self.letters_due.notify_one();
            }
        }
        state.report_commits();
        if state.token == TokenStatus::Checking {
            state.token = TokenStatus::Valid;
            drop(state);
            self.offer();
        }
    }

    fn reserve_runs(&self, state: &ShareState, memory: &mut Vec<Reservation>) -> Result<()> {
        let error_bytes = lock(&self.state).machine.as_ref().map_or(0, SharePartition::error_bytes);
        let steps = (state.runs.len() + error_bytes / RUN_BYTES) / RUNS_PER_STEP;
        memory.truncate(steps);
        while memory.len() < steps {
            memory.push(self.account.reserve(RUNS_PER_STEP * RUN_BYTES)?);
        }
        Ok(())
    }

    /// Offers new records until the leadership ends.
    async fn watch_log(&self) -> RequestError {
        let mut changes = self.log.changes();
        while !changes.borrow_and_update().is_closed && self.check_leading().is_ok() {
            self.offer();
            changes.changed().await.expect("the handle keeps the sender");
        }
        // Writes succeed until the next leader has loaded the state, and each spares the group a second delivery.
        let last = self.change(|machine, _| machine.store_locks());
        if let Some(commit) = last.map(|revision| lock(&self.state).watch_commit(revision)) {
            let _ = timeout(LAST_COMMIT_TIME_MAX, commit).await;
        }
        not_leader_error(self.log.role().leader)
    }

    pub(super) fn check_leading(&self) -> Result<()> {
        let role = self.log.role();
        if role.is_leading && role.leader_epoch == self.leader_epoch {
            Ok(())
        } else {
            Err(not_leader_error(role.leader))
        }
    }

    /// No lock is shorter than a tick, so a fetch never has to set a timer.
    async fn expire_until_unused(&self) {
        let mut checked_at = Instant::now();
        let mut ticked_at = checked_at;
        loop {
            if ticked_at.elapsed() >= TICK {
                ticked_at = Instant::now();
                self.change(|machine, _| machine.store_locks());
            }
            let expires_in = self.change(|machine, now| Some(machine.deadline()?.since(now))).flatten();
            self.offer();
            if checked_at.elapsed() >= CHECK_INTERVAL {
                checked_at = Instant::now();
                self.check_token();
            }
            let _ = timeout(expires_in.unwrap_or(TICK).min(TICK), self.pause_begun.notified()).await;
            let state = lock(&self.state);
            let is_done =
                |machine: &SharePartition<_>| machine.is_stored() && machine.due_letters().next().is_none();
            if state.sessions == 0 && state.machine.as_ref().is_some_and(is_done) {
                return;
            }
        }
    }
}

fn fenced_error() -> RequestError {
    RequestError::new(
        ErrorCode::FencedLeaderEpoch,
        "the partition has another leader, or the share group was reset or deleted",
    )
}
