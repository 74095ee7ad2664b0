//! The counters of shards. The broker gives them their names.

use std::sync::Arc;

use metrics::{Counter, Gauge, Histogram};
use quire_storage::disk::OsDisk;

/// The metrics of shards and their flushers.
#[derive(Debug)]
pub struct ShardMetrics {
    pub appended_records: Counter,
    pub appended_bytes: Counter,
    pub duplicate_batches: Counter,
    pub append_conflicts: Counter,
    pub fetched_bytes: Counter,
    pub committed_truncated: Counter,
    pub lacking_leaders: Counter,
    pub producer_state_bytes: Gauge,
    pub producers_evicted: Counter,
    pub syncs: Counter,
    pub sync_seconds: Histogram,
    pub journaled_bytes: Counter,
    pub held_seconds: Histogram,
    pub scrubbed_bytes: Counter,
    pub scrub_damage: Counter,
    pub repairs: Counter,
    pub repaired_bytes: Counter,
    pub chains_compared: Counter,
    pub chains_different: Counter,
}

impl ShardMetrics {
    /// Runs disk I/O on this thread, and counts its syncs.
    pub fn count_syncs<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = OsDisk::syncs_of_this_thread();
        let outcome = work();
        self.syncs.increment(OsDisk::syncs_of_this_thread() - before);
        outcome
    }

    /// Returns metrics that record nothing.
    pub fn none() -> Arc<ShardMetrics> {
        Arc::new(ShardMetrics {
            appended_records: Counter::noop(),
            appended_bytes: Counter::noop(),
            duplicate_batches: Counter::noop(),
            append_conflicts: Counter::noop(),
            fetched_bytes: Counter::noop(),
            committed_truncated: Counter::noop(),
            lacking_leaders: Counter::noop(),
            producer_state_bytes: Gauge::noop(),
            producers_evicted: Counter::noop(),
            syncs: Counter::noop(),
            sync_seconds: Histogram::noop(),
            journaled_bytes: Counter::noop(),
            held_seconds: Histogram::noop(),
            scrubbed_bytes: Counter::noop(),
            scrub_damage: Counter::noop(),
            repairs: Counter::noop(),
            repaired_bytes: Counter::noop(),
            chains_compared: Counter::noop(),
            chains_different: Counter::noop(),
        })
    }
}
