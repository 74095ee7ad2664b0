//! The brokers that an operator has taken out of service. Unlike a broker's state, a mark outlasts its restarts.

use std::collections::BTreeSet;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, CollectBTree};

use super::refusal::Result;
use super::{Feature, Image, Record, Refusal};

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

/// Clearing the mark returns the broker to service, so it also gets new replicas again.
pub(super) fn keep_drained(image: &Image, broker: BrokerId, is_kept: bool) -> Result<Vec<Record>> {
    let mut marks = image.marks.clone();
    if is_kept {
        marks.drained.insert(broker);
    } else {
        marks.remove(broker);
    }
    replace(image, marks)
}

pub(super) fn mark_emptied(image: &Image, emptied: BTreeSet<BrokerId>) -> Result<Vec<Record>> {
    replace(image, BrokerMarks { emptied, ..image.marks.clone() })
}

/// Repeats the marks when a broker registers, because it may have skipped their record during a rollback.
pub(super) fn rewrite_record(image: &Image) -> Option<Record> {
    if image.marks == BrokerMarks::default() {
        return None;
    }
    Some(Record::BrokersMarked { cluster_id: image.cluster_id.clone()?, marks: image.marks.clone() })
}

fn replace(image: &Image, marks: BrokerMarks) -> Result<Vec<Record>> {
    if marks == image.marks {
        return Ok(Vec::new());
    }
    // A mark can be cleared after an older broker has joined.
    if !marks.drained.is_subset(&image.marks.drained) || !marks.emptied.is_subset(&image.marks.emptied) {
        image.require_support(Feature::BrokerMarks)?;
    }
    if let Some(unknown) = marks.drained.union(&marks.emptied).find(|id| image.broker(**id).is_none()) {
        return Err(Refusal::UnknownBroker { broker: *unknown });
    }
    let record = |cluster_id| Record::BrokersMarked { cluster_id, marks };
    Ok(Vec::from_iter(image.cluster_id.clone().map(record)))
}

impl BrokerMarks {
    pub(super) fn remove(&mut self, broker: BrokerId) {
        self.drained.remove(&broker);
        self.emptied.remove(&broker);
    }

    pub(super) fn to_stored(&self) -> stored::BrokerMarks {
        let ids = |brokers: &BTreeSet<BrokerId>| brokers.iter().map(|id| id.0).collect();
        stored::BrokerMarks { drained: ids(&self.drained), emptied: ids(&self.emptied) }
    }

    pub(super) fn from_stored(marks: stored::BrokerMarks) -> BrokerMarks {
        let ids = |brokers: Vec<u32>| brokers.into_iter().map(BrokerId).collect_set();
        BrokerMarks { drained: ids(marks.drained), emptied: ids(marks.emptied) }
    }
}
