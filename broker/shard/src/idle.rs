//! Spreads the checkpoints of idle logs over time.
//!
//! A checkpoint takes about nine syncs. One retention check can find hundreds of logs idle, and the journal would wait behind all of them.

use std::collections::VecDeque;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::TopicPartition;
use rustc_hash::FxHashSet;

/// A broker's shards together checkpoint at most so many idle logs between two retention checks.
pub(super) const CHECKPOINTS_PER_CHECK: u32 = 200;

/// A shard's idle logs that wait for their checkpoint.
#[derive(Debug, Default)]
pub(super) struct IdleLogs {
    pause: Duration,
    next_turn: Time,
    queue: VecDeque<TopicPartition>,
    queued: FxHashSet<TopicPartition>,
}

impl IdleLogs {
    pub(super) fn new(pause: Duration) -> IdleLogs {
        IdleLogs { pause, ..IdleLogs::default() }
    }

    /// Returns whether the log may write its checkpoint now. Otherwise [`IdleLogs::take_due`] returns it later.
    pub(super) fn request_turn(&mut self, now: Time, id: TopicPartition) -> bool {
        if self.queue.is_empty() && self.next_turn <= now {
            self.on_checkpoint(now);
            return true;
        }
        if self.queued.insert(id) {
            self.queue.push_back(id);
        }
        false
    }

    /// Returns the log whose turn has come. It may have become busy again, and then the next one gets the turn.
    pub(super) fn take_due(&mut self, now: Time) -> Option<TopicPartition> {
        let id = self.queue.pop_front_if(|_| self.next_turn <= now)?;
        self.queued.remove(&id);
        Some(id)
    }

    pub(super) fn on_checkpoint(&mut self, now: Time) {
        self.next_turn = now + self.pause;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.queue.is_empty()).then_some(self.next_turn)
    }
}
