//! The ends of a lock: an acknowledgement, its expiry, and the end of its holder's session.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::Offset;

use super::runs::{Deliveries, Phase};
use super::{RejectCause, Revision, SharePartition};
use crate::Time;
use crate::mutant::{self, Mutant};

/// A member's decision about consecutive offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The decision.
    pub kind: AcknowledgeKind,
    /// How long released records are not delivered.
    pub pause: Duration,
    /// The text for the records' dead letters, if they get any.
    pub error: Option<Arc<str>>,
    /// Whether the member may have sent a part of it before, to an earlier leader. Finished records are then no error, and a record
    /// that the member does not hold fails the call without keeping the others from their results.
    pub may_be_repeated: bool,
}

impl Acknowledgement {
    /// Returns a decision without a pause and without an error, as Kafka's clients send it.
    pub fn new(offsets: Range<Offset>, kind: AcknowledgeKind) -> Acknowledgement {
        Acknowledgement {
            first: offsets.start,
            end: offsets.end,
            kind,
            pause: Duration::ZERO,
            error: None,
            may_be_repeated: false,
        }
    }
}

/// Kafka's acknowledge types, and two of the native protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgeKind {
    /// The offset has no record.
    Gap,
    /// The record was processed.
    Accept,
    /// The record should be delivered again.
    Release,
    /// The record cannot be processed.
    Reject,
    /// The member needs more time.
    Renew,
    /// The record should be delivered again, and this delivery does not count, because the member has not tried it to the end.
    Return,
    /// The record's last attempt has failed.
    GiveUp,
}

/// Why none of a request's acknowledgements for a partition were applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    /// Kafka's `INVALID_RECORD_STATE`.
    #[error(
        "the member does not hold offset {0}: its lock expired, it was acknowledged before, or the leader changed"
    )]
    NotHeld(Offset),
    /// Kafka's `INVALID_RECORD_STATE`.
    #[error("the group does not allow renewing locks: share.renew.acknowledge.enable is false")]
    RenewalDisabled,
    /// Kafka's `INVALID_REQUEST`.
    #[error("offset {0} is beyond the records in flight")]
    BeyondInFlight(Offset),
    /// Kafka's `INVALID_REQUEST`.
    #[error("acknowledged ranges must ascend, and must not be empty or overlap")]
    Unordered,
}

impl<M: Clone + PartialEq> SharePartition<M> {
    /// Applies all acknowledgements or none, unless they [may be repeated](Acknowledgement::may_be_repeated).
    /// They succeed once the returned revision [is committed](Self::is_committed),
    /// which it may be already. Offsets below the start offset or the log start are ignored.
    ///
    /// It first expires overdue locks, so the state can also change when it fails.
    pub fn acknowledge(
        &mut self,
        now: Time,
        member: &M,
        acknowledgements: &[Acknowledgement],
    ) -> Result<Revision, AcknowledgeError> {
        self.expire(now);
        let mut changes = Vec::with_capacity(acknowledgements.len());
        let mut previous_end = Offset::ZERO;
        let mut given_up = 0;
        let mut not_held = None;
        for &Acknowledgement { first, end, kind, pause, ref error, may_be_repeated } in acknowledgements {
            if first < previous_end || end <= first {
                return Err(AcknowledgeError::Unordered);
            }
            if end > self.runs.in_flight_end() && self.start() < self.runs.in_flight_end() {
                return Err(AcknowledgeError::BeyondInFlight(first.max(self.runs.in_flight_end())));
            }
            previous_end = end;
            for (part, phase) in self.runs.within(first.max(self.log_start)..end) {
                let (earlier, holder, since) = match phase {
                    Phase::Acquired { earlier, member: holder, since, .. }
                        if holder.id == *member || mutant::is_on(Mutant::OnlyHolderAcknowledges) =>
                    {
                        (*earlier, holder, *since)
                    }
                    Phase::Finished if kind == AcknowledgeKind::Gap => continue,
                    Phase::Finished | Phase::Rejected { .. } if may_be_repeated => continue,
                    _ if may_be_repeated => {
                        not_held.get_or_insert(part.start);
                        continue;
                    }
                    _ => return Err(AcknowledgeError::NotHeld(part.start)),
                };

                let deliveries = Deliveries { total: earlier.next_number(), ..earlier };
                let is_last = deliveries.failed() >= self.config.delivery_limit;
                let next = match kind {
                    AcknowledgeKind::Gap | AcknowledgeKind::Accept => Phase::Finished,
                    AcknowledgeKind::Release if !is_last && pause.is_zero() => Phase::Available(deliveries),
                    AcknowledgeKind::Release if !is_last => {
                        Phase::Postponed { deliveries, until: now + pause }
                    }
                    AcknowledgeKind::Release | AcknowledgeKind::GiveUp => {
                        given_up += part.end.since(part.start);
                        // A member gives up by its own copy of the delivery limit, which can be outdated.
                        let total = deliveries.total.max(self.config.delivery_limit);
                        self.rejected(total, RejectCause::DeliveryLimit, error.clone())
                    }
                    AcknowledgeKind::Return => Phase::Available(earlier),
                    AcknowledgeKind::Reject => {
                        self.rejected(deliveries.total, RejectCause::Member, error.clone())
                    }
                    AcknowledgeKind::Renew if !self.config.can_renew => {
                        return Err(AcknowledgeError::RenewalDisabled);
                    }
                    AcknowledgeKind::Renew => Phase::Acquired {
                        earlier,
                        member: holder.clone(),
                        since,
                        until: now + self.config.lock_duration,
                    },
                };
                changes.push((part, next));
            }
        }
        self.given_up += given_up;
        self.apply(changes);
        // An ignored offset also waits for this revision, because the start offset that passed it may not be committed.
        not_held.map_or(Ok(self.revision), |offset| Err(AcknowledgeError::NotHeld(offset)))
    }

    /// Releases the records of a member whose session has ended, and returns their number.
    pub fn release_member(&mut self, member: &M) -> u64 {
        self.release_locks(|holder, _| holder == member)
    }

    /// Ends the pauses that are over, and releases the records whose locks have expired. Returns the number of those records.
    pub fn expire(&mut self, now: Time) -> u64 {
        let due = self.runs.all().iter().filter_map(|run| match run.phase {
            Phase::Postponed { deliveries, until } if until <= now => {
                Some((run.first..run.end, Phase::Available(deliveries)))
            }
            _ => None,
        });
        // This needs no write, because the stored pause has ended too.
        self.runs.set(due.collect());
        self.release_locks(|_, until| until <= now)
    }

    /// When the next lock expires or the next pause ends, if there is one.
    pub fn deadline(&self) -> Option<Time> {
        let deadlines = self.runs.all().iter().filter_map(|run| match run.phase {
            Phase::Acquired { until, .. } | Phase::Postponed { until, .. } => Some(until),
            _ => None,
        });
        deadlines.min()
    }

    /// A lock that a Kafka client loses counts as a failed attempt, as in Kafka. A native member's lost locks are counted apart from
    /// the failures, and have the same limit. So a record that crashes the member uses up no attempt of its neighbours.
    fn release_locks(&mut self, selects: impl Fn(&M, Time) -> bool) -> u64 {
        let (mut changes, mut count) = (Vec::new(), 0);
        for run in self.runs.all() {
            let Phase::Acquired { earlier, member, until, .. } = &run.phase else { continue };
            if !selects(&member.id, *until) {
                continue;
            }

            let total = earlier.next_number();
            let lost = earlier.lost.saturating_add(member.is_native.into());
            let deliveries = Deliveries { total, lost, may_have_crashed: true };
            let charged = if member.is_native { deliveries.lost } else { deliveries.failed() };
            let next = if charged < self.config.delivery_limit {
                Phase::Available(deliveries)
            } else {
                self.given_up += run.end.since(run.first);
                let error = format!("the worker crashed or lost its lock in {charged} deliveries");
                self.rejected(total, RejectCause::DeliveryLimit, member.is_native.then(|| error.into()))
            };
            changes.push((run.first..run.end, next));
            count += run.end.since(run.first);
        }
        self.apply(changes);
        count
    }

    fn rejected(&self, deliveries: u16, cause: RejectCause, error: Option<Arc<str>>) -> Phase<M> {
        match self.config.dead_letter_topic {
            Some(_) => Phase::Rejected { deliveries, cause, error, stored_by: self.revision.next() },
            None => Phase::Finished,
        }
    }
}
