//! Schedules compaction, one log of a shard at a time, because each needs memory for its keys.
//!
//! A pass starts with the retention check and visits every log of the shard. Most need nothing. Merges are
//! slow and never urgent, so a pass has at most one, and logs take turns. Retention waits for a split, so that
//! comes before a log's compaction, and a pass has any number.

use std::collections::VecDeque;

use quire_protocol::TopicPartition;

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

    pub(crate) fn current(&self) -> Option<TopicPartition> {
        self.current
    }

    /// Ends the current log's turn, and returns the next log to visit.
    pub(crate) fn next_log(&mut self) -> Option<TopicPartition> {
        self.current = None;
        self.waiting.pop_front()
    }

    pub(crate) fn may_merge(&self) -> bool {
        self.merged.is_none()
    }

    /// Records that a log has started a split, a compaction or a merge.
    pub(crate) fn on_started(&mut self, id: TopicPartition, is_merge: bool) {
        if is_merge {
            self.merged = Some(id);
        }
        self.current = Some(id);
    }
}
