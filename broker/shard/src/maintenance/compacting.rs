//! Schedules compaction, one log of a shard at a time, because each needs memory for its keys.
//!
//! A pass starts with the retention check and visits every log of the shard. Most need nothing. Merges are
//! slow and never urgent, so a pass has at most one, and logs take turns. Retention waits for a split, so that
//! comes before a log's compaction, and a pass has any number.

use std::collections::VecDeque;

use quire_host::clock::Now;
use quire_protocol::TopicPartition;

use crate::shard::Shard;
use crate::shard::slots::Slot;

/// A shard's progress through one compaction pass over its logs.
#[derive(Debug, Default)]
pub(crate) struct CompactionPass {
    /// The log that is being compacted.
    current: Option<TopicPartition>,
    /// The logs that this pass has yet to visit.
    waiting: VecDeque<TopicPartition>,
    /// The log that was merged in this pass.
    merged: Option<TopicPartition>,
}

impl CompactionPass {
    /// Starts a pass over `partitions`, unless the last one is unfinished.
    pub(crate) fn start_pass(&mut self, partitions: impl Iterator<Item = TopicPartition>) {
        if self.waiting.is_empty() {
            self.waiting.extend(partitions);
            let merged = self.merged.take();
            if let Some(at) = self.waiting.iter().position(|id| Some(*id) == merged) {
                self.waiting.rotate_left(at + 1);
            }
        }
    }
}

impl Shard {
    /// Starts the next compaction that is due, unless one is running.
    pub(crate) fn compact_next(&mut self, now: Now) {
        if let Some(current) = self.compacting.current {
            if let Some(Slot::Open { partition, end: None }) = self.slots.get(&current)
                && partition.is_compacting()
            {
                return;
            }
            self.compacting.current = None;
        }
        while let Some(id) = self.compacting.waiting.pop_front() {
            let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id) else { continue };
            let is_split = partition.split(now);
            let is_merge = !is_split && !partition.shared().config().cleanup.compacts();
            if is_split || !(is_merge && self.compacting.merged.is_some()) && partition.compact(now) {
                if is_merge {
                    self.compacting.merged = Some(id);
                }
                self.compacting.current = Some(id);
                self.mark_dirty(id);
                return;
            }
        }
    }
}
