//! The ends of a lock: an acknowledgement, its expiry, and the end of its holder's session.

use quire_protocol::Offset;

use super::runs::Phase;
use super::{RejectCause, Revision, SharePartition};
use crate::Time;
use crate::mutant::{self, Mutant};

/// A member's decision about consecutive offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The decision.
    pub kind: AcknowledgeKind,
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
    /// The member has made the record's remaining attempts under its lock, and they have failed.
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
    /// Applies all acknowledgements or none. They succeed once the returned revision [is committed](Self::is_committed),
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
        for &Acknowledgement { first, end, kind } in acknowledgements {
            if first < previous_end || end <= first {
                return Err(AcknowledgeError::Unordered);
            }
            if end > self.runs.in_flight_end() && self.start() < self.runs.in_flight_end() {
                return Err(AcknowledgeError::BeyondInFlight(first.max(self.runs.in_flight_end())));
            }
            previous_end = end;
            for (part, phase) in self.runs.within(first.max(self.log_start)..end) {
                let (deliveries, since) = match phase {
                    Phase::Acquired { deliveries, member: holder, since, .. }
                        if holder == member || mutant::is_on(Mutant::OnlyHolderAcknowledges) =>
                    {
                        (*deliveries, *since)
                    }
                    Phase::Finished if kind == AcknowledgeKind::Gap => continue,
                    _ => return Err(AcknowledgeError::NotHeld(part.start)),
                };
                let next = match kind {
                    AcknowledgeKind::Gap | AcknowledgeKind::Accept => Phase::Finished,
                    AcknowledgeKind::Release => self.released(deliveries),
                    AcknowledgeKind::Return => Phase::Available { deliveries: deliveries - 1 },
                    AcknowledgeKind::GiveUp => self.released(deliveries.max(self.config.delivery_limit)),
                    AcknowledgeKind::Reject => self.rejected(deliveries, RejectCause::Member),
                    AcknowledgeKind::Renew if !self.config.can_renew => {
                        return Err(AcknowledgeError::RenewalDisabled);
                    }
                    AcknowledgeKind::Renew => Phase::Acquired {
                        deliveries,
                        member: member.clone(),
                        since,
                        until: now + self.config.lock_duration,
                    },
                };
                if kind == AcknowledgeKind::GiveUp
                    || (kind == AcknowledgeKind::Release && self.is_at_delivery_limit(deliveries))
                {
                    given_up += part.end.since(part.start);
                }
                changes.push((part, next));
            }
        }
        self.given_up += given_up;
        self.apply(changes);
        // An ignored offset also waits for this revision, because the start offset that passed it may not be committed.
        Ok(self.revision)
    }

    /// Releases the records of a member whose session has ended, and returns their number. Their delivery counts,
    /// because one of them may have crashed the member.
    pub fn release_member(&mut self, member: &M) -> u64 {
        self.release_locks(|holder, _| holder == member)
    }

    /// Releases the records whose locks have expired, and returns their number.
    pub fn expire(&mut self, now: Time) -> u64 {
        self.release_locks(|_, until| until <= now)
    }

    /// When the next lock expires, if there is one.
    pub fn deadline(&self) -> Option<Time> {
        let deadlines = self.runs.all().iter().filter_map(|run| match run.phase {
            Phase::Acquired { until, .. } => Some(until),
            _ => None,
        });
        deadlines.min()
    }

    fn release_locks(&mut self, selects: impl Fn(&M, Time) -> bool) -> u64 {
        let (mut changes, mut count) = (Vec::new(), 0);
        for run in self.runs.all() {
            if let Phase::Acquired { deliveries, member, until, .. } = &run.phase
                && selects(member, *until)
            {
                changes.push((run.first..run.end, self.released(*deliveries)));
                count += run.end.since(run.first);
                if self.is_at_delivery_limit(*deliveries) {
                    self.given_up += run.end.since(run.first);
                }
            }
        }
        self.apply(changes);
        count
    }

    fn is_at_delivery_limit(&self, deliveries: u16) -> bool {
        deliveries >= self.config.delivery_limit
    }

    fn released(&self, deliveries: u16) -> Phase<M> {
        if !self.is_at_delivery_limit(deliveries) {
            return Phase::Available { deliveries };
        }
        self.rejected(deliveries, RejectCause::DeliveryLimit)
    }

    fn rejected(&self, deliveries: u16, cause: RejectCause) -> Phase<M> {
        match self.config.dead_letter_topic {
            Some(_) => Phase::Rejected { deliveries, cause, stored_by: self.revision.next() },
            None => Phase::Finished,
        }
    }
}
