//! Keeps the producer state of all partitions within the broker's budget.
//!
//! The shards share one count. While it exceeds the budget, each shard that holds more than an equal share evicts, so a single busy
//! shard can use the memory that the others leave.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quire_engine::Time;
use quire_protocol::limits;

use crate::metrics::ShardMetrics;

/// An eviction frees the excess and this fraction of a shard's share, because it visits all producers of the shard.
const HEADROOM_DIVISOR: usize = 8;

/// The memory for producer state, which all shards of a broker share.
#[derive(Debug)]
pub(crate) struct ProducerBudget {
    bytes: usize,
    shards: usize,
    used: AtomicUsize,
}

/// One shard's part of a [`ProducerBudget`].
#[derive(Debug)]
pub(crate) struct ProducerMemory {
    budget: Arc<ProducerBudget>,
    used: usize,
    /// The use at which to try again, after an eviction that could not free enough.
    retry_above: usize,
    warned_at: Option<Time>,
}

impl ProducerBudget {
    pub(crate) fn new(bytes: usize, shards: usize) -> Arc<ProducerBudget> {
        Arc::new(ProducerBudget { bytes, shards, used: AtomicUsize::new(0) })
    }
}

impl ProducerMemory {
    pub(crate) fn new(budget: Arc<ProducerBudget>) -> ProducerMemory {
        ProducerMemory { budget, used: 0, retry_above: 0, warned_at: None }
    }

    /// Replaces `before` bytes of the count by `after`.
    pub(crate) fn update(&mut self, before: usize, after: usize, metrics: &ShardMetrics) {
        if after > before {
            self.budget.used.fetch_add(after - before, Ordering::Relaxed);
            metrics.producer_state_bytes.increment((after - before) as f64);
        } else if after < before {
            self.budget.used.fetch_sub(before - after, Ordering::Relaxed);
            metrics.producer_state_bytes.decrement((before - after) as f64);
        }
        self.used = self.used + after - before;
    }

    /// Replaces the whole count. Producers may have become evictable since the last one.
    pub(crate) fn on_recounted(&mut self, used: usize, metrics: &ShardMetrics) {
        self.update(self.used, used, metrics);
        self.retry_above = 0;
    }

    /// Returns whether an eviction is worth a try: the broker is beyond its budget, and this shard beyond its share.
    pub(crate) fn should_evict(&self) -> bool {
        self.excess() > 0 && self.used > self.retry_above
    }

    /// Returns how many bytes an eviction must free, if any.
    pub(crate) fn bytes_to_evict(&self) -> Option<usize> {
        let excess = self.excess();
        (excess > 0).then(|| excess + self.headroom())
    }

    /// Delays the next eviction if the last one has not freed enough. Call it after the recount.
    pub(crate) fn on_evicted(&mut self) {
        if self.excess() > 0 {
            self.retry_above = self.used + self.headroom();
        }
    }

    /// Logs that producers were evicted, unless a recent warning has reported that.
    pub(crate) fn warn_of_eviction(&mut self, now: Time, evicted: usize, most_from: &impl Display) {
        if self.warned_at.is_some_and(|at| now.since(at) < limits::PRODUCER_IDLE_TIME) {
            return;
        }
        self.warned_at = Some(now);
        tracing::warn!(
            partition = %most_from, evicted, budget_bytes = self.budget.bytes,
            "producers were evicted for lack of memory, most of them from this partition: a batch that one of them sends again can \
             be stored twice. Reuse producers, or raise the broker's memory limit"
        );
    }

    fn headroom(&self) -> usize {
        self.budget.bytes / self.budget.shards / HEADROOM_DIVISOR
    }

    /// Returns how many bytes this shard must free.
    fn excess(&self) -> usize {
        let beyond_share = self.used.saturating_sub(self.budget.bytes / self.budget.shards);
        match beyond_share {
            0 => 0,
            _ => beyond_share.min(self.budget.used.load(Ordering::Relaxed).saturating_sub(self.budget.bytes)),
        }
    }
}
