//! Describes a share partition, and the record that holds its start offset back.

use std::time::Duration;

use quire_protocol::Offset;

use super::SharePartition;
use super::runs::Phase;
use crate::Time;

/// A share partition as its leader has it in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareStatus<M> {
    /// The offset of the oldest unfinished record.
    pub start: Offset,
    /// The state of that record.
    pub oldest: OldestRecord<M>,
    /// How often that record was delivered.
    pub deliveries: u16,
    /// How many records members hold.
    pub acquired: u64,
    /// How many records wait for the end of a pause.
    pub postponed: u64,
    /// How many records await their dead letters.
    pub rejected: u64,
    /// Whether no new record is delivered until an earlier one is finished.
    pub is_at_lock_limit: bool,
}

/// The state of the record at the start offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OldestRecord<M> {
    /// It awaits a fetch or the end of a pause, or has not been produced yet.
    Available,
    /// A member holds it.
    Acquired {
        /// The holder.
        member: M,
        /// The time since the member acquired it. A renewal does not reset it.
        held_for: Duration,
    },
    /// It awaits its dead letter.
    Rejected,
}

impl<M: Clone + PartialEq> SharePartition<M> {
    /// Describes the partition.
    pub fn status(&self, now: Time) -> ShareStatus<M> {
        let (oldest, deliveries) = match &self.runs.all()[0].phase {
            Phase::Available(deliveries) | Phase::Postponed { deliveries, .. } => {
                (OldestRecord::Available, deliveries.total)
            }
            Phase::Acquired { earlier, member, since, .. } => (
                OldestRecord::Acquired { member: member.id.clone(), held_for: now.since(*since) },
                earlier.next_number(),
            ),
            Phase::Rejected { deliveries, .. } => (OldestRecord::Rejected, *deliveries),
            Phase::Finished => unreachable!("the start offset passes finished records"),
        };
        ShareStatus {
            start: self.start(),
            oldest,
            deliveries,
            acquired: self.runs.count(|phase| matches!(phase, Phase::Acquired { .. })),
            postponed: self.runs.count(|phase| matches!(phase, Phase::Postponed { .. })),
            rejected: self.runs.count(|phase| matches!(phase, Phase::Rejected { .. })),
            is_at_lock_limit: self.locks_left() == 0,
        }
    }

    /// Counts the unfinished offsets of a log that ends at `end`.
    pub fn lag(&self, end: Offset) -> u64 {
        self.runs.unfinished() + end.since(self.runs.in_flight_end())
    }
}
