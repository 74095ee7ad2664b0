//! The commits of a member, as plain code. Offsets, answers and the time go in; requests and their consequences come out. One
//! request is under way at a time, so that no commit overtakes another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_protocol::{ErrorCode, TopicPartition};
use tokio::sync::oneshot;

use crate::consumer::{Addition, Reached};
use crate::error::Error;

use super::membership::{Life, Membership};

/// The positions up to which partitions were processed.
pub(super) type Offsets = BTreeMap<TopicPartition, Reached>;

/// Offsets that were not committed, and why.
pub(super) type Refused = BTreeMap<TopicPartition, Error>;

/// What waits for a commit.
#[derive(Debug)]
pub(super) enum Waiter {
    /// Gets the result: whether all earlier offsets are committed as well.
    Reply(oneshot::Sender<Result<(), Error>>),
    /// These partitions are released after the commit, or at this time.
    Release { life: Life, partitions: BTreeSet<TopicPartition>, until: Instant },
    /// These partitions are read after their start is committed. Otherwise the next member would start elsewhere.
    Take { life: Life, additions: Vec<Addition>, until: Instant },
}

/// What follows after a commit has ended.
#[derive(Debug)]
pub(super) enum Settled {
    /// These partitions are released.
    Released(Life, BTreeSet<TopicPartition>),
    /// These partitions can be read.
    Take(Life, Vec<Addition>),
}

/// The offsets that are to be committed, and those of the commit under way.
#[derive(Debug)]
pub(super) struct Commits {
    group: String,
    wanted: Offsets,
    /// Positions to which the member went back, because the log lacks later ones.
    rewinds: Offsets,
    waiters: Vec<Waiter>,
    under_way: Option<UnderWay>,
    retry_at: Option<Instant>,
    failures: u32,
    /// Why these were not committed. Kept until a caller got the error, or a later offset of the partition is committed.
    refused: Refused,
}

#[derive(Debug)]
struct UnderWay {
    /// The life in which it was requested.
    life: Life,
    offsets: Offsets,
    rewinds: Offsets,
    waiters: Vec<Waiter>,
}

/// What is to be done.
#[derive(Debug, Default)]
pub(super) struct Begun {
    /// Offsets to commit in this epoch.
    pub request: Option<(i32, Offsets)>,
    /// What follows at once.
    pub settled: Vec<Settled>,
}

impl Commits {
    pub(super) fn new(group: &str) -> Commits {
        Commits {
            group: group.to_owned(),
            wanted: Offsets::new(),
            rewinds: Offsets::new(),
            waiters: Vec::new(),
            under_way: None,
            retry_at: None,
            failures: 0,
            refused: Refused::new(),
        }
    }

    /// Adds offsets, and perhaps something that waits for their commit.
    pub(super) fn want(&mut self, offsets: Offsets, waiter: Option<Waiter>) {
        self.wanted.extend(offsets);
        self.waiters.extend(waiter);
    }

    /// The log lacks what follows this position. If a later offset is committed, the position replaces it.
    pub(super) fn rewind(&mut self, id: TopicPartition, to: Reached) {
        if let Some(wanted) = self.wanted.get_mut(&id).filter(|wanted| wanted.offset > to.offset) {
            *wanted = to;
        }
        // It may be sent again, after the rewind.
        let sent = self.under_way.as_mut().and_then(|under_way| under_way.offsets.get_mut(&id));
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

    /// The rewinds of the commit under way. They come before its offsets.
    pub(super) fn rewinding(&self) -> Offsets {
        self.under_way.as_ref().map(|under_way| under_way.rewinds.clone()).unwrap_or_default()
    }

    /// When to call [`Commits::begin`] again, if nothing happens before.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts the next commit, unless one is under way or has just failed.
    pub(super) fn begin(&mut self, now: Instant, membership: &Membership) -> Begun {
        if self.under_way.is_some() || self.retry_at.is_some_and(|at| now < at) {
            return Begun::default();
        }
        self.retry_at = None;
        let waiters = std::mem::take(&mut self.waiters);
        let offsets = std::mem::take(&mut self.wanted);
        let rewinds = std::mem::take(&mut self.rewinds);
        if offsets.is_empty() && rewinds.is_empty() {
            return Begun { request: None, settled: self.finish(waiters) };
        }
        let Some(epoch) = membership.epoch() else {
            self.refuse(offsets);
            return Begun { request: None, settled: self.finish(waiters) };
        };
        self.under_way =
            Some(UnderWay { life: membership.life(), offsets: offsets.clone(), rewinds, waiters });
        Begun { request: Some((epoch, offsets)), settled: Vec::new() }
    }

    /// Takes the answer to the commit under way. Offsets with a retriable error are committed again, if the member still has the
    /// partition.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        answer: Result<Refused, Error>,
        membership: &Membership,
    ) -> Vec<Settled> {
        let Some(UnderWay { life, offsets, rewinds, waiters }) = self.under_way.take() else {
            return Vec::new();
        };
        let mut refused = match answer {
            Ok(refused) => refused,
            Err(error) => offsets.keys().chain(rewinds.keys()).map(|id| (*id, error.clone())).collect(),
        };
        // Partitions of other members are left alone.
        let is_own = |id| life == membership.life() && membership.owns(id);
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

    fn try_again(&mut self, now: Instant, again: Offsets, waiters: Vec<Waiter>) -> Vec<Settled> {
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

    /// The member was fenced: offsets of these partitions are not committed any more.
    pub(super) fn lose(&mut self, partitions: &BTreeSet<TopicPartition>) {
        let lost = self.wanted.extract_if(.., |id, _| partitions.contains(id)).collect();
        self.refuse(lost);
        self.rewinds.retain(|id, _| !partitions.contains(id));
        if self.wanted.is_empty() {
            self.retry_at = None;
            self.failures = 0;
        }
    }

    /// Whether any offset is still to be committed.
    pub(super) fn has_more(&self) -> bool {
        self.under_way.is_some() || !self.wanted.is_empty() || !self.rewinds.is_empty()
    }

    /// The error of an offset that was not committed, if no caller got it yet.
    pub(super) fn refusal(&self) -> Result<(), Error> {
        self.refused.values().next().map_or(Ok(()), |error| Err(error.clone()))
    }

    fn refuse(&mut self, offsets: Offsets) {
        for id in offsets.into_keys() {
            self.refused.insert(id, not_a_member(&self.group));
        }
    }

    fn finish(&mut self, waiters: Vec<Waiter>) -> Vec<Settled> {
        let answer = self.refusal();
        let mut settled = Vec::new();
        for waiter in waiters {
            match waiter {
                Waiter::Release { life, partitions, .. } => settled.push(Settled::Released(life, partitions)),
                Waiter::Take { life, additions, .. } => settled.push(Settled::Take(life, additions)),
                Waiter::Reply(reply) => {
                    if reply.send(answer.clone()).is_ok() {
                        self.refused.clear();
                    }
                }
            }
        }
        settled
    }
}

fn not_a_member(group: &str) -> Error {
    Error::Broker {
        code: ErrorCode::UnknownMember,
        message: format!("this consumer is not a member of group \"{group}\" at the moment"),
        suggestion: None,
    }
}

#[cfg(test)]
mod tests;
