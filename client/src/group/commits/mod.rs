//! A member's offset commits, without I/O. Only one request is in flight, so no commit overtakes another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::{CollectBTree, ErrorCode, TopicPartition};
use tokio::sync::oneshot;

use super::membership::{Incarnation, Membership};
use crate::consumer::{PartitionToRead, ReadPosition};
use crate::error::Error;
use crate::telemetry::warning_limit::{RETRIES_TARGET, WarningLimit};

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_millis(1600) };

/// With this backoff, the first failures take about two seconds.
const FAILURES_BEFORE_WARNING: u32 = 4;

pub(crate) type Offsets = BTreeMap<TopicPartition, ReadPosition>;

/// Offsets that were not committed, and why.
pub(super) type Refused = BTreeMap<TopicPartition, Error>;

#[derive(Debug)]
pub(super) enum CommitWaiter {
    /// A caller that receives the result, which covers all earlier offsets too.
    Reply(oneshot::Sender<Result<(), Error>>),
    /// These partitions are released after the commit, or at `until` if it keeps failing.
    Release { incarnation: Incarnation, partitions: BTreeSet<TopicPartition>, until: Instant },
    /// These partitions are read after their start is committed. Otherwise the next member would start elsewhere.
    Take { incarnation: Incarnation, additions: Vec<PartitionToRead>, until: Instant },
}

/// An operation that can proceed because its commit has ended.
#[derive(Debug)]
pub(super) enum CompletedWaiter {
    /// These partitions are released.
    Released(Incarnation, BTreeSet<TopicPartition>),
    /// These partitions can be read.
    Take(Incarnation, Vec<PartitionToRead>),
}

/// The pending offsets, and the commit in flight.
#[derive(Debug)]
pub(super) struct CommitQueue {
    group: String,
    wanted: Offsets,
    /// Positions to which the member went back, because later records are no longer in the log.
    rewinds: Offsets,
    waiters: Vec<CommitWaiter>,
    in_flight: Option<InFlightCommit>,
    retry_at: Option<Instant>,
    failures: u32,
    /// Each failed partition's error, kept until a caller gets it or the partition commits a later offset.
    refused: Refused,
    /// Counts the commits in which an offset has failed.
    failed_commits: u64,
    warnings: WarningLimit,
}

#[derive(Debug)]
struct InFlightCommit {
    /// Identifies the member's session in the group when the commit was sent.
    incarnation: Incarnation,
    offsets: Offsets,
    rewinds: Offsets,
    waiters: Vec<CommitWaiter>,
}

#[derive(Debug, Default)]
pub(super) struct StartedCommit {
    /// The member epoch and the offsets to send.
    pub request: Option<(i32, Offsets)>,
    /// Operations that need no request and can proceed at once.
    pub settled: Vec<CompletedWaiter>,
}

impl CommitQueue {
    pub(super) fn new(group: &str) -> CommitQueue {
        CommitQueue {
            group: group.to_owned(),
            wanted: Offsets::new(),
            rewinds: Offsets::new(),
            waiters: Vec::new(),
            in_flight: None,
            retry_at: None,
            failures: 0,
            refused: Refused::new(),
            failed_commits: 0,
            warnings: WarningLimit::default(),
        }
    }

    /// Queues offsets, and optionally an operation that waits for their commit.
    pub(super) fn enqueue(&mut self, offsets: Offsets, waiter: Option<CommitWaiter>) {
        self.wanted.extend(offsets);
        self.waiters.extend(waiter);
    }

    /// Queues a rewind: the records after `to` have left the log, so `to` replaces a higher committed offset.
    pub(super) fn rewind(&mut self, id: TopicPartition, to: ReadPosition) {
        if let Some(wanted) = self.wanted.get_mut(&id).filter(|wanted| wanted.offset > to.offset) {
            *wanted = to;
        }
        // The commit in flight may be retried after the rewind.
        let sent = self.in_flight.as_mut().and_then(|in_flight| in_flight.offsets.get_mut(&id));
        if let Some(sent) = sent.filter(|sent| sent.offset > to.offset) {
            *sent = to;
        }
        self.add_rewind(id, to);
    }

    fn add_rewind(&mut self, id: TopicPartition, to: ReadPosition) {
        let rewind = self.rewinds.entry(id).or_insert(to);
        if to.offset < rewind.offset {
            *rewind = to;
        }
    }

    /// Returns the rewinds of the commit in flight. They are sent before its offsets.
    pub(super) fn rewinds_in_flight(&self) -> Offsets {
        self.in_flight.as_ref().map(|in_flight| in_flight.rewinds.clone()).unwrap_or_default()
    }

    /// Returns when to call [`CommitQueue::start`] for a retry.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts the next commit, unless one is in flight or a retry is not due yet.
    pub(super) fn start(&mut self, now: Instant, membership: &Membership) -> StartedCommit {
        if self.in_flight.is_some() || self.retry_at.is_some_and(|at| now < at) {
            return StartedCommit::default();
        }
        self.retry_at = None;
        let waiters = std::mem::take(&mut self.waiters);
        let offsets = std::mem::take(&mut self.wanted);
        let rewinds = std::mem::take(&mut self.rewinds);
        if offsets.is_empty() && rewinds.is_empty() {
            return StartedCommit { request: None, settled: self.complete_waiters(waiters) };
        }
        let Some(epoch) = membership.epoch() else {
            self.reject_offsets(offsets);
            return StartedCommit { request: None, settled: self.complete_waiters(waiters) };
        };
        self.in_flight = Some(InFlightCommit {
            incarnation: membership.incarnation(),
            offsets: offsets.clone(),
            rewinds,
            waiters,
        });
        StartedCommit { request: Some((epoch, offsets)), settled: Vec::new() }
    }

    /// Handles the response to the commit in flight. Offsets with a retriable error are queued again if the
    /// member still owns the partition.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        response: Result<Refused, Error>,
        membership: &Membership,
    ) -> Vec<CompletedWaiter> {
        let Some(InFlightCommit { incarnation, offsets, rewinds, waiters }) = self.in_flight.take() else {
            return Vec::new();
        };
        let mut refused = match response {
            Ok(refused) => refused,
            Err(error) => offsets.keys().chain(rewinds.keys()).map(|id| (*id, error.clone())).collect_map(),
        };
        self.failed_commits += u64::from(!refused.is_empty());
        if let Some(error) = refused.values().find(|error| error.is_retriable())
            && self.failures >= FAILURES_BEFORE_WARNING
            && self.warnings.allow(now).is_some()
        {
            tracing::warn!(target: RETRIES_TARGET, group = self.group, %error, "offsets cannot be committed; retrying");
        }

        // Partitions that the member has lost are not retried.
        let is_own = |id| incarnation == membership.incarnation() && membership.owns(id);
        let mut is_rewind_left = false;
        for (id, to) in rewinds {
            if refused.get(&id).is_some_and(Error::is_retriable) && is_own(id) {
                self.add_rewind(id, to);
                is_rewind_left = true;
            }
        }
        let mut again = Offsets::new();
        let mut last = None;
        for (id, offset) in offsets {
            match refused.remove(&id) {
                None => {
                    self.refused.remove(&id);
                }
                Some(error) if error.is_retriable() && is_own(id) => {
                    again.insert(id, offset);
                }
                Some(error) => {
                    last = Some(error.clone());
                    self.refused.insert(id, error);
                }
            }
        }
        if let Some(error) = last {
            tracing::warn!(group = self.group, %error, "offsets were not committed");
        }
        if again.is_empty() && !is_rewind_left {
            self.failures = 0;
            return self.complete_waiters(waiters);
        }
        self.schedule_retry(now, again, waiters)
    }

    fn schedule_retry(
        &mut self,
        now: Instant,
        again: Offsets,
        waiters: Vec<CommitWaiter>,
    ) -> Vec<CompletedWaiter> {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now + BACKOFF.nth(self.failures));
        for (id, offset) in again {
            self.wanted.entry(id).or_insert(offset);
        }
        let is_late = |waiter: &CommitWaiter| match waiter {
            CommitWaiter::Release { until, .. } | CommitWaiter::Take { until, .. } => *until <= now,
            CommitWaiter::Reply(_) => false,
        };
        let (late, patient): (Vec<_>, Vec<_>) = waiters.into_iter().partition(is_late);
        self.waiters.splice(0..0, patient);
        self.complete_waiters(late)
    }

    /// Fails the pending offsets of partitions that the member lost when it was fenced.
    pub(super) fn fail_lost_partitions(&mut self, partitions: &BTreeSet<TopicPartition>) {
        let lost = self.wanted.extract_if(.., |id, _| partitions.contains(id)).collect_map();
        self.reject_offsets(lost);
        self.rewinds.retain(|id, _| !partitions.contains(id));
        if self.wanted.is_empty() {
            self.retry_at = None;
            self.failures = 0;
        }
    }

    pub(super) fn has_uncommitted(&self) -> bool {
        self.in_flight.is_some() || !self.wanted.is_empty() || !self.rewinds.is_empty()
    }

    /// Returns a commit error that no caller has received yet.
    pub(super) fn unreported_error(&self) -> Result<(), Error> {
        self.refused.values().next().map_or(Ok(()), |error| Err(error.clone()))
    }

    pub(super) fn failed_commits(&self) -> u64 {
        self.failed_commits
    }

    fn reject_offsets(&mut self, offsets: Offsets) {
        self.failed_commits += u64::from(!offsets.is_empty());
        for id in offsets.into_keys() {
            self.refused.insert(id, not_a_member_error(&self.group));
        }
    }

    fn complete_waiters(&mut self, waiters: Vec<CommitWaiter>) -> Vec<CompletedWaiter> {
        let response = self.unreported_error();
        let mut settled = Vec::new();
        for waiter in waiters {
            match waiter {
                CommitWaiter::Release { incarnation, partitions, .. } => {
                    settled.push(CompletedWaiter::Released(incarnation, partitions))
                }
                CommitWaiter::Take { incarnation, additions, .. } => {
                    settled.push(CompletedWaiter::Take(incarnation, additions))
                }
                CommitWaiter::Reply(reply) => {
                    if reply.send(response.clone()).is_ok() {
                        self.refused.clear();
                    }
                }
            }
        }
        settled
    }
}

fn not_a_member_error(group: &str) -> Error {
    let message = format!("this consumer is not a member of group \"{group}\" at the moment");
    Error::broker(ErrorCode::UnknownMember, message)
}

#[cfg(test)]
mod tests;
