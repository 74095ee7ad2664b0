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
    /// The number of offsets from the start to the last delivered record. The lock limit applies to it.
    pub in_flight: u64,
    /// How many of them members hold.
    pub acquired: u64,
    /// How many of them await their dead letters.
    pub rejected: u64,
    /// How many of them are finished.
    pub finished: u64,
    /// Whether no new record is delivered until the oldest is finished.
    pub is_at_lock_limit: bool,
}

/// The state of the record at the start offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OldestRecord<M> {
    /// It awaits a fetch, or has not been produced yet.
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
            Phase::Available { deliveries } => (OldestRecord::Available, *deliveries),
            Phase::Acquired { deliveries, member, since, .. } => {
                (OldestRecord::Acquired { member: member.clone(), held_for: now.since(*since) }, *deliveries)
            }
            Phase::Rejected { deliveries, .. } => (OldestRecord::Rejected, *deliveries),
            Phase::Finished => unreachable!("the start offset passes finished records"),
        };
        let count = |selects: fn(&Phase<M>) -> bool| -> u64 {
            self.runs.all().iter().filter(|run| selects(&run.phase)).map(|run| run.end.since(run.first)).sum()
        };
        ShareStatus {
            start: self.start(),
            oldest,
            deliveries,
            in_flight: self.runs.in_flight_end().since(self.start()),
            acquired: count(|phase| matches!(phase, Phase::Acquired { .. })),
            rejected: count(|phase| matches!(phase, Phase::Rejected { .. })),
            finished: count(|phase| matches!(phase, Phase::Finished)),
            is_at_lock_limit: self.runs.in_flight_end() >= self.window_end(self.start()),
        }
    }
}
