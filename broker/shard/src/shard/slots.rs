//! A shard's partitions by their ids.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::TopicPartition;
use rustc_hash::FxHashMap;

use crate::handle::SharedPartition;
use crate::partition::Partition;
use crate::shard::closing::CloseReason;
use crate::shard::opening::OpenRecovery;

#[derive(Debug)]
pub(crate) enum Slot {
    Opening {
        shared: Arc<SharedPartition>,
        end: Option<CloseReason>,
    },
    Open {
        partition: Box<Partition>,
        end: Option<CloseReason>,
    },
    /// A disk I/O thread is closing the partition's log.
    Closing {
        shared: Arc<SharedPartition>,
    },
    /// The partition's log could not be opened.
    Failed {
        shared: Arc<SharedPartition>,
        recovery: OpenRecovery,
    },
}

/// Every event looks its partition up several times, so lookups use a hash table. Passes over all partitions follow the ids' order,
/// which keeps them fair and repeatable. Brokers choose the ids, so the hash needs no secret.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    by_id: FxHashMap<TopicPartition, Slot>,
    ids: BTreeSet<TopicPartition>,
}

impl Slots {
    pub(crate) fn get(&self, id: &TopicPartition) -> Option<&Slot> {
        self.by_id.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &TopicPartition) -> Option<&mut Slot> {
        self.by_id.get_mut(id)
    }

    /// Returns a partition that is open and not closing.
    pub(crate) fn open_mut(&mut self, id: TopicPartition) -> Option<&mut Partition> {
        match self.by_id.get_mut(&id) {
            Some(Slot::Open { partition, end: None }) => Some(partition),
            _ => None,
        }
    }

    pub(crate) fn insert(&mut self, id: TopicPartition, slot: Slot) -> Option<Slot> {
        self.ids.insert(id);
        self.by_id.insert(id, slot)
    }

    pub(crate) fn remove(&mut self, id: &TopicPartition) -> Option<Slot> {
        self.ids.remove(id);
        self.by_id.remove(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &TopicPartition> {
        self.ids.iter()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &Slot)> {
        self.ids.iter().map(|id| (id, &self.by_id[id]))
    }

    pub(crate) fn iter_from(&self, first: TopicPartition) -> impl Iterator<Item = (&TopicPartition, &Slot)> {
        self.ids.range(first..).map(|id| (id, &self.by_id[id]))
    }

    /// In no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Slot> {
        self.by_id.values()
    }

    /// In no particular order.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.by_id.values_mut()
    }
}
