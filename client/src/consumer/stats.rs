//! A consumer's counters. Each cursor publishes its progress once a batch, and any task can add them up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, Offset};

use super::buffer::FetchBuffers;

/// A snapshot of a consumer's counters. They advance with the last record of each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Records returned since the consumer was built. A record that is returned again counts again. A group's timed batch counts its
    /// records while it collects them.
    pub received: u64,
    /// Offsets between the consumer's positions and the high watermarks, over the partitions that it has now. A high watermark
    /// may be as old as the last records fetched.
    pub lag: u64,
    /// How often the group has changed this member's assignment, including the first time. 0 without a group.
    pub rebalances: u64,
    /// Commits that have failed, including those that were repeated afterwards. 0 without a group.
    pub failed_commits: u64,
    /// How often a member has gone back, because a log had lost records that it had read. 0 without a group.
    pub truncations: u64,
}

/// Reads a consumer's counters from any task. Cheap to clone, and does not keep the consumer alive.
#[derive(Debug, Clone)]
pub struct ConsumerMonitor {
    buffers: Weak<FetchBuffers>,
    state: Arc<Mutex<MonitorState>>,
}

#[derive(Debug, Default)]
struct MonitorState {
    /// By the index of the partition's buffer.
    cursors: BTreeMap<usize, Arc<CursorProgress>>,
    /// Records of the partitions that were removed.
    received_of_removed: u64,
    rebalances: u64,
    failed_commits: u64,
    truncations: u64,
}

/// The figures that one cursor has published.
#[derive(Debug, Default)]
pub(super) struct CursorProgress {
    position: AtomicU64,
    received: AtomicU64,
}

impl ConsumerMonitor {
    /// Returns the counters. After the consumer is dropped, `received` stays and `lag` is 0.
    pub fn stats(&self) -> ConsumerStats {
        let (state, buffers) = (lock(&self.state), self.buffers.upgrade());
        let mut stats = ConsumerStats {
            received: state.received_of_removed,
            lag: 0,
            rebalances: state.rebalances,
            failed_commits: state.failed_commits,
            truncations: state.truncations,
        };
        for (slot, cursor) in &state.cursors {
            let high_watermark = buffers.as_ref().map_or(0, |buffers| buffers.high_watermark(*slot).0);
            stats.lag += high_watermark.saturating_sub(cursor.position.load(Ordering::Relaxed));
            stats.received += cursor.received.load(Ordering::Relaxed);
        }
        stats
    }

    /// `cursors` are in the order of their buffers.
    pub(super) fn new(
        buffers: &Arc<FetchBuffers>,
        cursors: impl IntoIterator<Item = Arc<CursorProgress>>,
    ) -> ConsumerMonitor {
        let state = MonitorState {
            cursors: cursors.into_iter().enumerate().collect_map(),
            ..MonitorState::default()
        };
        ConsumerMonitor { buffers: Arc::downgrade(buffers), state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn publish_group_counters(&self, rebalances: u64, failed_commits: u64) {
        let mut state = lock(&self.state);
        (state.rebalances, state.failed_commits) = (rebalances, failed_commits);
    }

    pub(crate) fn count_truncation(&self) {
        lock(&self.state).truncations += 1;
    }

    pub(super) fn add_partition(&self, slot: usize, cursor: Arc<CursorProgress>) {
        lock(&self.state).cursors.insert(slot, cursor);
    }

    pub(super) fn remove_partition(&self, slot: usize) {
        let mut state = lock(&self.state);
        if let Some(cursor) = state.cursors.remove(&slot) {
            state.received_of_removed += cursor.received.load(Ordering::Relaxed);
        }
    }
}

impl CursorProgress {
    pub(super) fn publish(&self, position: Offset, received: u64) {
        self.position.store(position.0, Ordering::Relaxed);
        self.received.store(received, Ordering::Relaxed);
    }
}
