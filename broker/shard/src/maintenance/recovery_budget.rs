//! Bounds the bytes that a start after a crash must check and rewrite: those after the checkpoints of all the broker's logs.
//!
//! ```text
//!   0 ───────── target ───────────────────────── maximum ─────────►  bytes of all shards
//!     nothing            one checkpoint a second           at once
//! ```
//! A checkpoint takes about nine syncs whatever it covers, so the log with the most bytes goes first. A shard acts only if it also
//! exceeds its equal share, so that a few busy logs can use the whole budget.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::{TopicPartition, limits};
use rustc_hash::FxHashMap;

/// A single busy log stays within this by itself.
const TARGET_BYTES: u64 = limits::CHECKPOINT_INTERVAL_BYTES;
/// With 300 equally busy logs, a checkpoint then covers about 3 MiB.
const BYTES_MAX: u64 = 512 * 1024 * 1024;
/// The time between a broker's checkpoints below the maximum.
const PAUSE: Duration = Duration::from_secs(1);
/// A log's bytes are rounded down to a multiple of this. Recovering fewer costs less than the checkpoint that would avoid it.
pub(crate) const UNIT_BYTES: u64 = 256 * 1024;

/// The budget that a broker's shards share.
#[derive(Debug)]
pub(crate) struct RecoveryBudget {
    shards: u32,
    used_bytes: AtomicU64,
}

/// One shard's logs that have bytes after their checkpoints.
#[derive(Debug)]
pub(crate) struct RecoveryBacklog {
    budget: Arc<RecoveryBudget>,
    logs: FxHashMap<TopicPartition, u64>,
    by_size: BTreeSet<(u64, TopicPartition)>,
    bytes: u64,
    last_checkpoint: Time,
}

impl RecoveryBudget {
    pub(crate) fn new(shards: usize) -> Arc<RecoveryBudget> {
        Arc::new(RecoveryBudget { shards: shards as u32, used_bytes: AtomicU64::new(0) })
    }
}

impl RecoveryBacklog {
    pub(crate) fn new(budget: Arc<RecoveryBudget>) -> RecoveryBacklog {
        RecoveryBacklog {
            budget,
            logs: FxHashMap::default(),
            by_size: BTreeSet::new(),
            bytes: 0,
            last_checkpoint: Time::ZERO,
        }
    }

    /// Returns the part of a log's bytes that is counted.
    pub(crate) fn round_down(bytes: u64) -> u64 {
        bytes - bytes % UNIT_BYTES
    }

    pub(crate) fn set_bytes(&mut self, id: TopicPartition, bytes: u64) {
        let bytes = RecoveryBacklog::round_down(bytes);
        let before =
            if bytes == 0 { self.logs.remove(&id) } else { self.logs.insert(id, bytes) }.unwrap_or(0);
        if before == bytes {
            return;
        }

        self.by_size.remove(&(before, id));
        if bytes > 0 {
            self.by_size.insert((bytes, id));
        }
        self.bytes = self.bytes - before + bytes;
        // The addition wraps, so it also subtracts.
        self.budget.used_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns when the next checkpoint is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        if self.exceeds(BYTES_MAX) {
            return Some(self.last_checkpoint);
        }
        self.exceeds(TARGET_BYTES).then(|| self.last_checkpoint + PAUSE * self.budget.shards)
    }

    /// Returns the next log that must write a checkpoint, and stops counting its bytes.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<TopicPartition> {
        if self.deadline()? > now {
            return None;
        }
        let (_, id) = *self.by_size.last().expect("a shard with bytes has a log");
        self.set_bytes(id, 0);
        self.last_checkpoint = now;
        Some(id)
    }

    fn exceeds(&self, limit: u64) -> bool {
        self.bytes > limit / u64::from(self.budget.shards)
            && self.budget.used_bytes.load(Ordering::Relaxed) > limit
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn backlog_with(budget: &Arc<RecoveryBudget>, sizes: impl IntoIterator<Item = u64>) -> RecoveryBacklog {
        let mut backlog = RecoveryBacklog::new(Arc::clone(budget));
        for (bytes, index) in sizes.into_iter().zip(0..) {
            backlog.set_bytes(
                TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) },
                bytes,
            );
        }
        backlog
    }

    fn due_after(backlog: &mut RecoveryBacklog, pauses: u32) -> Vec<u32> {
        std::iter::from_fn(|| backlog.take_due(Time::ZERO + PAUSE * pauses))
            .map(|id| id.partition.0)
            .collect()
    }

    #[test]
    fn the_largest_logs_go_at_once_above_the_maximum_and_then_in_turn() {
        let mut backlog = backlog_with(&RecoveryBudget::new(1), (50..61).map(|size| size * MIB));
        assert_eq!(due_after(&mut backlog, 0), [10, 9]);
        for pauses in 1..=8 {
            assert_eq!(due_after(&mut backlog, pauses), [9 - pauses]);
        }
        assert_eq!(backlog.deadline(), None);
    }

    #[test]
    fn a_shard_may_exceed_its_share_until_the_others_need_theirs() {
        let budget = RecoveryBudget::new(4);
        let mut busy = backlog_with(&budget, [60 * MIB]);
        assert_eq!(busy.deadline(), None);
        let quiet = backlog_with(&budget, [10 * MIB]);
        assert_eq!(quiet.deadline(), None);
        assert_eq!([due_after(&mut busy, 3), due_after(&mut busy, 4)], [vec![], vec![0]]);
        assert_eq!(budget.used_bytes.load(Ordering::Relaxed), 10 * MIB);
    }

    #[test]
    fn a_few_records_are_worth_no_checkpoint() {
        assert_eq!(backlog_with(&RecoveryBudget::new(1), vec![UNIT_BYTES - 1; 10_000]).deadline(), None);
    }
}
