//! Merges partitions by timestamp, keeping each partition's own order.
//!
//! A record is released once every other partition has its next record ready, has ended, or is idle at its
//! high watermark. An idle partition blocks no other, so with `follow` its later records may be out of order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quire_protocol::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRecordState {
    /// The next record is not fetched yet, which blocks the merge by time.
    Awaited,
    /// The next record is ready, and has this timestamp.
    Record(Timestamp),
    /// The partition is idle or has ended.
    None,
}

#[derive(Debug)]
pub(super) struct TimestampMerge {
    fronts: Vec<NextRecordState>,
    awaited: usize,
    /// A min-heap of the ready records, by timestamp and partition index.
    records: BinaryHeap<Reverse<(Timestamp, usize)>>,
}

impl TimestampMerge {
    pub(super) fn new(partitions: usize) -> TimestampMerge {
        let fronts = vec![NextRecordState::Awaited; partitions];
        TimestampMerge { fronts, awaited: partitions, records: BinaryHeap::new() }
    }

    /// Adds a partition after the last one.
    pub(super) fn add(&mut self, front: NextRecordState) {
        self.fronts.push(NextRecordState::None);
        self.set(self.fronts.len() - 1, front);
    }

    pub(super) fn front(&self, slot: usize) -> NextRecordState {
        self.fronts[slot]
    }

    pub(super) fn set(&mut self, slot: usize, front: NextRecordState) {
        match std::mem::replace(&mut self.fronts[slot], front) {
            NextRecordState::Awaited => self.awaited -= 1,
            NextRecordState::Record(_) => self.records.retain(|Reverse((_, other))| *other != slot),
            NextRecordState::None => {}
        }
        match front {
            NextRecordState::Awaited => self.awaited += 1,
            NextRecordState::Record(timestamp) => self.records.push(Reverse((timestamp, slot))),
            NextRecordState::None => {}
        }
    }

    /// Returns the partition with the oldest record, and marks it as awaited.
    pub(super) fn pop_oldest(&mut self) -> Option<usize> {
        if self.awaited > 0 {
            return None;
        }
        let Reverse((_, slot)) = self.records.pop()?;
        self.fronts[slot] = NextRecordState::Awaited;
        self.awaited += 1;
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn awaited_partition_blocks_the_merge() {
        let mut merge = TimestampMerge::new(2);
        merge.set(0, NextRecordState::Record(Timestamp(5)));
        assert_eq!(merge.pop_oldest(), None);
        merge.set(1, NextRecordState::Record(Timestamp(3)));
        assert_eq!(merge.pop_oldest(), Some(1));
        assert_eq!(merge.front(1), NextRecordState::Awaited);
        assert_eq!(merge.pop_oldest(), None, "its next one may be older than 5");
        merge.set(1, NextRecordState::None);
        assert_eq!(merge.pop_oldest(), Some(0));
    }

    #[test]
    fn idle_partition_does_not_block_the_merge() {
        let mut merge = TimestampMerge::new(3);
        for slot in 0..3 {
            merge.set(slot, NextRecordState::None);
        }
        assert_eq!(merge.pop_oldest(), None);
        merge.set(1, NextRecordState::Record(Timestamp(9)));
        assert_eq!(merge.pop_oldest(), Some(1));
    }

    #[test]
    fn a_front_that_is_replaced_does_not_come_back() {
        let mut merge = TimestampMerge::new(2);
        merge.set(0, NextRecordState::Record(Timestamp(1)));
        merge.set(1, NextRecordState::Record(Timestamp(2)));
        merge.set(0, NextRecordState::Record(Timestamp(7)));
        assert_eq!(merge.pop_oldest(), Some(1));
    }

    proptest! {
        /// The model repeatedly takes the oldest head of all partitions, ties by index.
        #[test]
        fn the_order_is_that_of_the_oldest_front(
            partitions in proptest::collection::vec(proptest::collection::vec(0i64..50, 0..30), 1..8),
        ) {
            let mut merge = TimestampMerge::new(partitions.len());
            let mut next = vec![0; partitions.len()];
            let mut out = Vec::new();
            let front = |slot: usize, at: usize| {
                partitions[slot].get(at).map_or(NextRecordState::None, |time| NextRecordState::Record(Timestamp(*time)))
            };
            for slot in 0..partitions.len() {
                merge.set(slot, front(slot, 0));
            }
            while let Some(slot) = merge.pop_oldest() {
                out.push((slot, partitions[slot][next[slot]]));
                next[slot] += 1;
                merge.set(slot, front(slot, next[slot]));
            }
            let mut model_next = vec![0; partitions.len()];
            let mut model = Vec::new();
            while let Some((time, slot)) = (0..partitions.len())
                .filter_map(|slot| partitions[slot].get(model_next[slot]).map(|time| (*time, slot)))
                .min()
            {
                model.push((slot, time));
                model_next[slot] += 1;
            }
            prop_assert_eq!(out, model);
        }
    }
}
