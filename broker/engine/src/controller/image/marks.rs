//! The brokers that an operator has taken out of service. Unlike a broker's state, a mark outlasts its restarts.

use std::collections::BTreeSet;

use quire_protocol::BrokerId;
use quire_protocol::rpc::metadata as stored;

use super::Image;
use super::codec::{Codec, Decoded, message_codec};

/// The marked brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrokerMarks {
    /// Brokers that are drained again whenever they are unfenced.
    pub drained: BTreeSet<BrokerId>,
    /// Brokers that a rebalance empties. They get a new replica only if a topic needs more replicas than there are other brokers.
    pub emptied: BTreeSet<BrokerId>,
}

impl Image {
    /// The brokers that an operator has taken out of service.
    pub fn marks(&self) -> &BrokerMarks {
        &self.marks
    }

    /// Whether a broker serves, and is not being emptied.
    pub fn takes_replicas(&self, id: BrokerId) -> bool {
        self.is_fully_active(id) && !self.marks.emptied.contains(&id)
    }

    /// The number of brokers that limits the default replication factor. Brokers that are being emptied do not count.
    pub fn remaining_brokers(&self) -> usize {
        match self.brokers().filter(|broker| !self.marks.emptied.contains(&broker.id)).count() {
            0 => self.brokers().len(),
            remaining => remaining,
        }
    }
}

impl BrokerMarks {
    pub(crate) fn remove(&mut self, broker: BrokerId) {
        self.drained.remove(&broker);
        self.emptied.remove(&broker);
    }
}

message_codec! {
    BrokerMarks { drained, emptied } <=> stored::BrokerMarks { drained, emptied },
}
