//! Gives a native member the locks back that it had before the partition was loaded, so that its handlers need not start again.

use std::ops::Range;

use quire_protocol::{LeaderEpoch, Offset};

use super::runs::Phase;
use super::{ShareMember, SharePartition, UNFINISHED_MAX};
use crate::Time;

/// Records that a member says it has acquired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarlierLock {
    /// The caller has checked that the log still has the same records at these offsets.
    pub offsets: Range<Offset>,
    /// The number of the member's delivery.
    pub delivery: u16,
    /// The leader epoch of that delivery.
    pub leader_epoch: LeaderEpoch,
}

impl<M: Clone + PartialEq> SharePartition<M> {
    /// Locks those of the records that were not delivered again. The caller then applies the member's acknowledgements as usual.
    ///
    /// An earlier leader may not have stored the lock. Within the `current` leader epoch the lock must be stored, because a reset of the
    /// group also makes records available.
    pub fn reclaim(&mut self, now: Time, current: LeaderEpoch, member: &ShareMember<M>, lock: &EarlierLock) {
        let added = lock.offsets.end.since(self.runs.in_flight_end());
        if added > 0 && self.runs.unfinished() + added > UNFINISHED_MAX {
            return;
        }

        let until = now + self.config.lock_duration;
        let changes = self.runs.within(lock.offsets.clone()).filter_map(|(part, phase)| {
            let earlier = match *phase {
                Phase::Postponed { deliveries, .. } => deliveries,
                Phase::Available(deliveries) if lock.leader_epoch < current => deliveries,
                _ => return None,
            };
            let acquired = Phase::Acquired { earlier, member: member.clone(), since: now, until };
            (earlier.next_number() == lock.delivery).then_some((part, acquired))
        });
        self.apply(changes.collect());
    }
}
