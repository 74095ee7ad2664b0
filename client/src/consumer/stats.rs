//! A consumer's counters. Each cursor publishes its progress once a batch, and any task can add them up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, Offset, TopicPartition};

use super::PartitionProgress;
use super::buffer::FetchBuffers;

/// A snapshot of a consumer's counters. They advance with the last record of each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStats {
    /// Records returned since the consumer was built. A record that is returned again counts again. A group's timed batch counts its
    /// records while it collects them.
    pub received: u64,
    /// Offsets between the consumer's positions and the high watermarks, over the partitions that it has now. A high watermark
    /// may be as old as the last records fetched. A member that has just started has [its group's lag](crate::GroupConsumer::lag).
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
    /// The group's positions at the member's start, in the partitions that the member may still get.
    backlog: BTreeMap<TopicPartition, PartitionProgress>,
    /// When a member without partitions stops expecting any.
    backlog_deadline: Option<Instant>,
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
        if buffers.is_some() {
            stats.lag = state.backlog.values().map(|it| it.high_watermark.since(it.position)).sum();
        }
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

    /// Counts these partitions in the lag, until the member reads them or turns out not to get them.
    pub(crate) fn set_backlog(&self, backlog: Vec<PartitionProgress>, deadline: Instant) {
        let mut state = lock(&self.state);
        state.backlog = backlog.into_iter().map(|progress| (progress.id, progress)).collect_map();
        state.backlog_deadline = Some(deadline);
    }

    pub(crate) fn backlog(&self) -> Vec<PartitionProgress> {
        lock(&self.state).backlog.values().cloned().collect()
    }

    /// Removes the partitions of other members from the backlog. A new member has no partitions until others have released them, so an
    /// empty assignment counts only after the deadline.
    pub(crate) fn publish_assignment(&self, now: Instant, owns: impl Fn(TopicPartition) -> bool) {
        let mut state = lock(&self.state);
        let is_due = state.backlog_deadline.is_none_or(|deadline| deadline <= now);
        if is_due || state.backlog.keys().any(|id| owns(*id)) {
            state.backlog.retain(|id, _| owns(*id));
            state.backlog_deadline = None;
        }
    }

    pub(super) fn remove_from_backlog(&self, id: TopicPartition) {
        lock(&self.state).backlog.remove(&id);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixtures::test_partition;

    #[test]
    fn backlog_counts_until_the_member_has_other_partitions_or_none_for_too_long() {
        let (buffers, now) = (Arc::new(FetchBuffers::new([])), Instant::now());
        let deadline = now + Duration::from_secs(60);
        let started = || {
            let monitor = ConsumerMonitor::new(&buffers, []);
            let progress = |partition| PartitionProgress {
                id: test_partition(partition),
                topic: "t".into(),
                position: Offset(2),
                high_watermark: Offset(9),
                is_paused: false,
            };
            monitor.set_backlog(vec![progress(0), progress(1)], deadline);
            monitor.publish_assignment(now, |_| false);
            assert_eq!(monitor.stats().lag, 14);
            monitor
        };

        let monitor = started();
        monitor.publish_assignment(now, |id| id == test_partition(0));
        assert_eq!(monitor.stats().lag, 7);
        monitor.publish_assignment(now, |_| false);
        assert_eq!(monitor.stats().lag, 0, "it was revoked before it was read");

        let monitor = started();
        monitor.publish_assignment(deadline, |_| false);
        assert_eq!(monitor.stats().lag, 0);
    }
}
