//! A topic's partitions, stored so that a change of one does not copy the others.

use std::fmt;
use std::iter::Map;
use std::ops::Index;
use std::sync::Arc;

use super::Partition;
use crate::shared_map::{self, Difference, SharedMap};

/// A topic's partitions; each one's index is its position.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PartitionList(SharedMap<usize, Arc<Partition>>);

type Entry<'a> = (&'a usize, &'a Arc<Partition>);

type Iter<'a> = Map<shared_map::Iter<'a, usize, Arc<Partition>>, fn(Entry<'a>) -> &'a Arc<Partition>>;

impl PartitionList {
    /// The number of partitions.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no partitions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The partition with this index.
    pub fn get(&self, index: usize) -> Option<&Arc<Partition>> {
        self.0.get(&index)
    }

    /// Partition 0.
    pub fn first(&self) -> Option<&Arc<Partition>> {
        self.get(0)
    }

    /// The partitions, in order.
    pub fn iter(&self) -> Iter<'_> {
        self.0.iter().map(|(_, partition)| partition)
    }

    /// The partitions that differ in `later`. Unchanged ones cost nothing.
    pub fn diff<'a>(
        &'a self,
        later: &'a PartitionList,
    ) -> impl Iterator<Item = Difference<'a, usize, Arc<Partition>>> {
        self.0.diff(&later.0)
    }

    /// Replaces a partition, or appends the next one.
    pub(in crate::controller) fn set(&mut self, partition: Partition) {
        let index = partition.index.0 as usize;
        assert!(index <= self.len(), "partitions are numbered without gaps");
        self.0.insert(index, Arc::new(partition));
    }
}

impl Index<usize> for PartitionList {
    type Output = Arc<Partition>;

    fn index(&self, index: usize) -> &Arc<Partition> {
        self.get(index).expect("the topic has this partition")
    }
}

impl<'a> IntoIterator for &'a PartitionList {
    type Item = &'a Arc<Partition>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl fmt::Debug for PartitionList {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self).finish()
    }
}
