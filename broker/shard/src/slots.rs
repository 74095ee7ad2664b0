//! A shard's partitions by their ids.

use std::collections::BTreeSet;

use quire_protocol::TopicPartition;
use rustc_hash::FxHashMap;

use super::Slot;

/// Every event looks its partition up several times, so lookups use a hash table. Passes over all partitions follow the ids' order,
/// which keeps them fair and repeatable. Brokers choose the ids, so the hash needs no secret.
#[derive(Debug, Default)]
pub(super) struct Slots {
    by_id: FxHashMap<TopicPartition, Slot>,
    ids: BTreeSet<TopicPartition>,
}

impl Slots {
    pub(super) fn get(&self, id: &TopicPartition) -> Option<&Slot> {
        self.by_id.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &TopicPartition) -> Option<&mut Slot> {
        self.by_id.get_mut(id)
    }

    pub(super) fn insert(&mut self, id: TopicPartition, slot: Slot) -> Option<Slot> {
        self.ids.insert(id);
        self.by_id.insert(id, slot)
    }

    pub(super) fn remove(&mut self, id: &TopicPartition) -> Option<Slot> {
        self.ids.remove(id);
        self.by_id.remove(id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn keys(&self) -> impl DoubleEndedIterator<Item = &TopicPartition> {
        self.ids.iter()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &Slot)> {
        self.ids.iter().map(|id| (id, &self.by_id[id]))
    }

    pub(super) fn iter_from(&self, first: TopicPartition) -> impl Iterator<Item = (&TopicPartition, &Slot)> {
        self.ids.range(first..).map(|id| (id, &self.by_id[id]))
    }

    /// In no particular order.
    pub(super) fn values(&self) -> impl Iterator<Item = &Slot> {
        self.by_id.values()
    }

    /// In no particular order.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.by_id.values_mut()
    }
}
