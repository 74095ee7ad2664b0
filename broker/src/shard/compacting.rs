//! Whose turn it is to be compacted: one log of a shard at a time, since the keys of each take memory.
//!
//! A round looks at every log of the shard once, and begins at the retention's pace. Most have nothing to be done. Merges take long and
//! are never urgent, so a round has at most one, and logs take turns for it.

use std::collections::VecDeque;

use quire_protocol::TopicPartition;

use super::{Shard, Slot};
use crate::clock::Now;

/// How far the shard is.
#[derive(Debug, Default)]
pub(super) struct Compacting {
    /// Whose log is compacted.
    current: Option<TopicPartition>,
    /// Those whose turn comes in this round.
    waiting: VecDeque<TopicPartition>,
    /// The log that was merged in this round.
    merged: Option<TopicPartition>,
}

impl Compacting {
    /// Looks at all of these, unless the last round is not over.
    pub(super) fn begin_round(&mut self, partitions: impl Iterator<Item = TopicPartition>) {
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
    /// Goes on with the next log that is due once none is compacted.
    pub(super) fn compact_next(&mut self, now: Now) {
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
            let is_merge = !partition.shared().config().cleanup.compacts();
            if !(is_merge && self.compacting.merged.is_some()) && partition.compact(now) {
                if is_merge {
                    self.compacting.merged = Some(id);
                }
                self.compacting.current = Some(id);
                self.touch(id);
                return;
            }
        }
    }
}
