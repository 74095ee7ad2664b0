//! Decides when idle logs write a checkpoint and close their files.
//!
//! A checkpoint takes about nine syncs, and most partitions get a record only now and then. So an idle log stays open unless too many
//! logs are open, it has many bytes after its checkpoint, or it has been idle for long. The logs then take turns, because one retention
//! check can find hundreds of them, and the journal would wait behind all.
//!
//! Without a checkpoint, recovery would drop a damaged last batch as a torn write. So an idle log without other replicas writes the
//! marker of its synced end, unless the journal has a copy of that batch.

use std::collections::VecDeque;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::TopicPartition;
use quire_storage::Log;
use rustc_hash::FxHashSet;

use crate::maintenance::recovery_budget::UNIT_BYTES;

/// A broker's shards together checkpoint at most so many idle logs between two retention checks.
pub(crate) const CHECKPOINTS_PER_CHECK: u32 = 200;
/// A log that is idle for this long writes its checkpoint.
pub(crate) const IDLE_TIME_MAX: Duration = Duration::from_secs(3600);
/// A checkpoint takes about so many syncs, and a marker takes one.
const MARKERS_PER_CHECKPOINT: u32 = 9;

/// A shard's idle logs that wait for their checkpoint or their marker.
#[derive(Debug, Default)]
pub(crate) struct IdleLogs {
    open_logs_max: usize,
    /// How many more logs the current retention check must close to free descriptors.
    surplus: usize,
    pub(crate) checkpoints: Turns,
    pub(crate) markers: Turns,
}

/// A queue of logs, with a pause between their turns.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    pause: Duration,
    next_turn: Time,
    queue: VecDeque<TopicPartition>,
    queued: FxHashSet<TopicPartition>,
}

impl IdleLogs {
    /// `pause` is the shortest time between two checkpoints.
    pub(crate) fn new(pause: Duration, open_logs_max: usize) -> IdleLogs {
        let checkpoints = Turns { pause, ..Turns::default() };
        let markers = Turns { pause: pause / MARKERS_PER_CHECKPOINT, ..Turns::default() };
        IdleLogs { open_logs_max, surplus: 0, checkpoints, markers }
    }

    /// Starts a retention check. If the process is out of descriptors, all idle logs must close their files.
    pub(crate) fn start_check(&mut self, open_logs: usize, is_exhausted: bool) {
        let allowed = if is_exhausted { 0 } else { self.open_logs_max };
        self.surplus = open_logs.saturating_sub(allowed);
    }

    /// Returns whether a log that has been idle for `idle_time` should write a checkpoint.
    pub(crate) fn should_checkpoint(&self, log: &Log, idle_time: Duration) -> bool {
        // If the file is already closed, an earlier checkpoint has failed and must be retried.
        self.surplus > 0
            || !log.has_open_file()
            || log.bytes_since_checkpoint() >= UNIT_BYTES
            || idle_time >= IDLE_TIME_MAX
    }

    /// Counts a log that closes its file now, or when its turn comes.
    pub(crate) fn count_closing(&mut self, log: &Log) {
        if log.has_open_file() {
            self.surplus = self.surplus.saturating_sub(1);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        Time::earliest([self.checkpoints.deadline(), self.markers.deadline()])
    }
}

impl Turns {
    /// Returns whether the log has its turn now. Otherwise [`Turns::take_due`] returns it later.
    pub(crate) fn request(&mut self, now: Time, id: TopicPartition) -> bool {
        if self.queue.is_empty() && self.next_turn <= now {
            self.on_turn(now);
            return true;
        }
        if self.queued.insert(id) {
            self.queue.push_back(id);
        }
        false
    }

    /// Returns the log whose turn has come. It may have become busy again, and then the next one gets the turn.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<TopicPartition> {
        let id = self.queue.pop_front_if(|_| self.next_turn <= now)?;
        self.queued.remove(&id);
        Some(id)
    }

    pub(crate) fn on_turn(&mut self, now: Time) {
        self.next_turn = now + self.pause;
    }

    fn deadline(&self) -> Option<Time> {
        (!self.queue.is_empty()).then_some(self.next_turn)
    }
}
