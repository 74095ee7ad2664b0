//! The leader epochs of which a replica may lack committed records, although the controller counts on that replica.
//!
//! A replica that leaves the ISR and stays eligible can return with an older copy of its data directory. If it then leads, its followers
//! drop the records that it lacks. They also drop uncommitted records after every crash, and their logs do not show the difference.
//! Two facts do:
//!
//! - A broker that has started after a power loss or from a copy may lack records of every earlier epoch.
//! - A process that was only killed keeps all its writes. If it lacks records of an epoch that it has led, its volume was rolled back.
//!
//! A follower stores an event before it drops a record of a doubtful epoch. The doubt changes no election.

use std::ops::Range;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, LeaderEpoch};

use super::Partition;

/// The doubtful epochs of one partition. An empty range means no doubt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DoubtfulEpochs {
    /// The epochs that the ISR may lack. They end when all replicas are in sync, and so have nothing left to drop.
    pub in_sync: Range<LeaderEpoch>,
    /// The epochs that each eligible replica may lack. A replica passes its doubt to the ISR when it is elected.
    pub eligible: Vec<(BrokerId, Range<LeaderEpoch>)>,
}

impl DoubtfulEpochs {
    /// Returns the doubts after a change of a partition. `copied` is a broker that has just started after a power loss or from a copy.
    pub(crate) fn after(before: &Partition, after: &Partition, copied: Option<BrokerId>) -> DoubtfulEpochs {
        if after.replicas.len() == 1 || after.in_sync.len() == after.replicas.len() {
            return DoubtfulEpochs::default();
        }

        let in_sync = match after.leader {
            Some(leader) if before.eligible.contains(&leader) => before.doubtful.of_eligible(leader),
            Some(_) => before.doubtful.in_sync.clone(),
            None => Range::default(),
        };

        let next_epoch = LeaderEpoch(before.leader_epoch.0.saturating_add(1));
        let mut eligible = Vec::new();
        for &broker in &after.eligible {
            let mut epochs = match before.in_sync.contains(&broker) {
                true => before.doubtful.in_sync.clone(),
                false => before.doubtful.of_eligible(broker),
            };
            if before.leader == Some(broker) {
                epochs = hull(epochs, before.leader_epoch..next_epoch);
            }
            if copied == Some(broker) {
                epochs = LeaderEpoch(0)..next_epoch;
            }
            if !epochs.is_empty() {
                eligible.push((broker, epochs));
            }
        }
        DoubtfulEpochs { in_sync, eligible }
    }

    fn of_eligible(&self, broker: BrokerId) -> Range<LeaderEpoch> {
        let found = self.eligible.iter().find(|(id, _)| *id == broker);
        found.map(|(_, epochs)| epochs.clone()).unwrap_or_default()
    }

    pub(super) fn to_stored(&self) -> Vec<stored::DoubtfulEpochs> {
        let eligible = self.eligible.iter().map(|(broker, epochs)| (Some(broker.0), epochs));
        let doubts =
            [(None, &self.in_sync)].into_iter().chain(eligible).filter(|(_, epochs)| !epochs.is_empty());
        let encode = |(eligible_replica, epochs): (_, &Range<LeaderEpoch>)| stored::DoubtfulEpochs {
            eligible_replica,
            first: epochs.start.0,
            end: epochs.end.0,
        };
        doubts.map(encode).collect()
    }

    pub(super) fn from_stored(stored: Vec<stored::DoubtfulEpochs>) -> DoubtfulEpochs {
        let mut doubtful = DoubtfulEpochs::default();
        for stored::DoubtfulEpochs { eligible_replica, first, end } in stored {
            let epochs = LeaderEpoch(first)..LeaderEpoch(end);
            match eligible_replica {
                Some(broker) => doubtful.eligible.push((BrokerId(broker), epochs)),
                None => doubtful.in_sync = epochs,
            }
        }
        doubtful
    }
}

/// Returns the smallest range that covers both. One range keeps the metadata bounded while a broker crashes again and again.
fn hull(earlier: Range<LeaderEpoch>, later: Range<LeaderEpoch>) -> Range<LeaderEpoch> {
    if earlier.is_empty() { later } else { earlier.start..later.end }
}
