//! The state machine for a member's offset commits, without I/O. One request is in flight at a time, so that
//! no commit overtakes another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_protocol::{ErrorCode, TopicPartition};
use tokio::sync::oneshot;

use crate::consumer::{Addition, Reached};
use crate::error::Error;

use super::membership::{Incarnation, Membership};

/// The positions up to which partitions were processed.
pub(super) type Offsets = BTreeMap<TopicPartition, Reached>;

/// Offsets that were not committed, and why.
pub(super) type Refused = BTreeMap<TopicPartition, Error>;

/// An operation that waits for a commit.
#[derive(Debug)]
pub(super) enum Waiter {
    /// A caller that receives the result, which covers all earlier offsets too.
    Reply(oneshot::Sender<Result<(), Error>>),
    /// These partitions are released after the commit, or at `until` if it keeps failing.
    Release { incarnation: Incarnation, partitions: BTreeSet<TopicPartition>, until: Instant },
    /// These partitions are read after their start is committed. Otherwise the next member would start elsewhere.
    Take { incarnation: Incarnation, additions: Vec<Addition>, until: Instant },
}

/// An operation that can proceed because its commit has ended.
#[derive(Debug)]
pub(super) enum Completed {
    /// These partitions are released.
    Released(Incarnation, BTreeSet<TopicPartition>),
    /// These partitions can be read.
    Take(Incarnation, Vec<Addition>),
}

/// The pending offsets, and the commit in flight.
#[derive(Debug)]
pub(super) struct Commits {
    group: String,
    wanted: Offsets,
    /// Positions to which the member went back, because later records are no longer in the log.
    rewinds: Offsets,
    waiters: Vec<Waiter>,
    in_flight: Option<InFlight>,
    retry_at: Option<Instant>,
    failures: u32,
    /// The error of each failed partition. Kept until a caller has received it, or a later offset of the
    /// partition is committed.
    refused: Refused,
}

#[derive(Debug)]
struct InFlight {
    /// The member's incarnation when the commit was sent.
    incarnation: Incarnation,
    offsets: Offsets,
    rewinds: Offsets,
    waiters: Vec<Waiter>,
}

/// The result of starting a commit.
#[derive(Debug, Default)]
pub(super) struct Started {
    /// The member epoch and the offsets to send.
    pub request: Option<(i32, Offsets)>,
    /// Operations that need no request and can proceed at once.
    pub settled: Vec<Completed>,
}

impl Commits {
    pub(super) fn new(group: &str) -> Commits {
        Commits {
            group: group.to_owned(),
            wanted: Offsets::new(),
            rewinds: Offsets::new(),
            waiters: Vec::new(),
            in_flight: None,
            retry_at: None,
            failures: 0,
            refused: Refused::new(),
        }
    }

    /// Queues offsets, and optionally an operation that waits for their commit.
    pub(super) fn enqueue(&mut self, offsets: Offsets, waiter: Option<Waiter>) {
        self.wanted.extend(offsets);
        self.waiters.extend(waiter);
    }

    /// Queues a rewind: the records after `to` are no longer in the log, so `to` replaces a higher committed
    /// offset.
    pub(super) fn rewind(&mut self, id: TopicPartition, to: Reached) {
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

    fn add_rewind(&mut self, id: TopicPartition, to: Reached) {
        let rewind = self.rewinds.entry(id).or_insert(to);
        if to.offset < rewind.offset {
            *rewind = to;
        }
    }

    /// Returns the rewinds of the commit in flight. They are sent before its offsets.
    pub(super) fn rewinding(&self) -> Offsets {
        self.in_flight.as_ref().map(|in_flight| in_flight.rewinds.clone()).unwrap_or_default()
    }

    /// Returns when to call [`Commits::start`] for a retry.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts the next commit, unless one is in flight or a retry is not due yet.
    pub(super) fn start(&mut self, now: Instant, membership: &Membership) -> Started {
        if self.in_flight.is_some() || self.retry_at.is_some_and(|at| now < at) {
            return Started::default();
        }
        self.retry_at = None;
        let waiters = std::mem::take(&mut self.waiters);
        let offsets = std::mem::take(&mut self.wanted);
        let rewinds = std::mem::take(&mut self.rewinds);
        if offsets.is_empty() && rewinds.is_empty() {
            return Started { request: None, settled: self.finish(waiters) };
        }
        let Some(epoch) = membership.epoch() else {
            self.refuse(offsets);
            return Started { request: None, settled: self.finish(waiters) };
        };
        self.in_flight = Some(InFlight {
            incarnation: membership.incarnation(),
            offsets: offsets.clone(),
            rewinds,
            waiters,
        });
        Started { request: Some((epoch, offsets)), settled: Vec::new() }
    }

    /// Handles the response to the commit in flight. Offsets with a retriable error are queued again if the
    /// member still owns the partition.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        response: Result<Refused, Error>,
        membership: &Membership,
    ) -> Vec<Completed> {
        let Some(InFlight { incarnation, offsets, rewinds, waiters }) = self.in_flight.take() else {
            return Vec::new();
        };
        let mut refused = match response {
            Ok(refused) => refused,
            Err(error) => offsets.keys().chain(rewinds.keys()).map(|id| (*id, error.clone())).collect(),
        };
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
            return self.finish(waiters);
        }
        self.try_again(now, again, waiters)
    }

    fn try_again(&mut self, now: Instant, again: Offsets, waiters: Vec<Waiter>) -> Vec<Completed> {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now + Duration::from_millis(50) * (1 << self.failures.min(5)));
        for (id, offset) in again {
            self.wanted.entry(id).or_insert(offset);
        }
        let is_late = |waiter: &Waiter| match waiter {
            Waiter::Release { until, .. } | Waiter::Take { until, .. } => *until <= now,
            Waiter::Reply(_) => false,
        };
        let (late, patient): (Vec<_>, Vec<_>) = waiters.into_iter().partition(is_late);
        self.waiters.splice(0..0, patient);
        self.finish(late)
    }

    /// Fails the pending offsets of partitions that the member lost when it was fenced.
    pub(super) fn lose(&mut self, partitions: &BTreeSet<TopicPartition>) {
        let lost = self.wanted.extract_if(.., |id, _| partitions.contains(id)).collect();
        self.refuse(lost);
        self.rewinds.retain(|id, _| !partitions.contains(id));
        if self.wanted.is_empty() {
            self.retry_at = None;
            self.failures = 0;
        }
    }

    /// Returns whether any offset is still uncommitted.
    pub(super) fn has_more(&self) -> bool {
        self.in_flight.is_some() || !self.wanted.is_empty() || !self.rewinds.is_empty()
    }

    /// Returns a commit error that no caller has received yet.
    pub(super) fn refusal(&self) -> Result<(), Error> {
        self.refused.values().next().map_or(Ok(()), |error| Err(error.clone()))
    }

    fn refuse(&mut self, offsets: Offsets) {
        for id in offsets.into_keys() {
            self.refused.insert(id, not_a_member(&self.group));
        }
    }

    fn finish(&mut self, waiters: Vec<Waiter>) -> Vec<Completed> {
        let response = self.refusal();
        let mut settled = Vec::new();
        for waiter in waiters {
            match waiter {
                Waiter::Release { incarnation, partitions, .. } => {
                    settled.push(Completed::Released(incarnation, partitions))
                }
                Waiter::Take { incarnation, additions, .. } => {
                    settled.push(Completed::Take(incarnation, additions))
                }
                Waiter::Reply(reply) => {
                    if reply.send(response.clone()).is_ok() {
                        self.refused.clear();
                    }
                }
            }
        }
        settled
    }
}

fn not_a_member(group: &str) -> Error {
    let message = format!("this consumer is not a member of group \"{group}\" at the moment");
    Error::broker(ErrorCode::UnknownMember, message)
}

#[cfg(test)]
mod tests;
