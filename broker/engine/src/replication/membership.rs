//! The metadata that a leader needs about its partition.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::{BrokerId, CollectBTree};

/// A partition's committed replicas and ISR.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// Increases with every change of the leader or the ISR.
    pub partition_epoch: u32,
    /// The brokers that hold the partition, those being added included.
    pub replicas: BTreeMap<BrokerId, Replica>,
    /// The ISR, including the leader.
    pub in_sync: BTreeSet<BrokerId>,
}

/// The metadata of a replica's broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replica {
    /// Increases with every registration of the broker.
    pub broker_epoch: u64,
    /// Whether it may join the ISR: it is not fenced, and does not wait for a witness.
    pub is_eligible: bool,
    /// Whether it is in the ISR only as long as `min.insync.replicas` needs it.
    pub is_slow: bool,
}

impl Membership {
    /// Creates the membership of a partition with one replica.
    pub fn single_replica(broker: BrokerId, broker_epoch: u64) -> Membership {
        Membership {
            partition_epoch: 0,
            replicas: [(broker, Replica { broker_epoch, is_eligible: true, is_slow: false })].collect_map(),
            in_sync: [broker].collect_set(),
        }
    }

    /// Returns the minimum ISR size for committing, capped at the number of replicas.
    pub fn min_in_sync(&self, configured: u32) -> usize {
        (configured as usize).min(self.replicas.len())
    }
}
