//! Keeps the producer state of all partitions within the broker's budget.
//!
//! The shards share one count. While it exceeds the budget, each shard that holds more than an equal share evicts, so a single busy
//! shard can use the memory that the others leave.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quire_engine::Time;
use quire_engine::producer::{Eviction, plan_evictions};
use quire_host::clock::Now;
use quire_protocol::limits;

use crate::metrics::ShardMetrics;
use crate::shard::Shard;
use crate::shard::slots::Slot;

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

impl Shard {
    /// Makes the shard's producer state count against this budget.
    pub(crate) fn limit_producers(&mut self, budget: Arc<ProducerBudget>) {
        self.producer_memory = ProducerMemory::new(budget);
    }

    /// Counts all partitions again, which drops those that were closed. Producers may have become evictable meanwhile.
    pub(crate) fn recount_producer_memory(&mut self) {
        let mut used = 0;
        for slot in self.slots.values_mut() {
            if let Slot::Open { partition, .. } = slot {
                used += partition.recount_producer_bytes().1;
            }
        }
        self.producer_memory.update(self.producer_memory.used, used, &self.metrics);
        self.producer_memory.retry_above = 0;
    }

    /// Evicts producers if the broker is beyond its budget, and this shard beyond its share.
    pub(crate) fn evict_producers(&mut self, now: Now) {
        if self.producer_memory.excess() == 0 || self.producer_memory.used <= self.producer_memory.retry_above
        {
            return;
        }
        self.recount_producer_memory();
        let (excess, headroom) = (self.producer_memory.excess(), self.producer_memory.headroom());
        if excess == 0 {
            return;
        }
        let held = self.slots.iter().filter_map(|(id, slot)| match slot {
            Slot::Open { partition, .. } => Some((*id, partition.evictable_producer_bytes())),
            _ => None,
        });
        let plan = plan_evictions(held, excess + headroom);
        let mut evicted = 0;
        for Eviction { partition: id, owner, bytes } in plan.iter().copied() {
            if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
                evicted += partition.evict_producers(owner, bytes);
            }
        }
        self.recount_producer_memory();
        if self.producer_memory.excess() > 0 {
            self.producer_memory.retry_above = self.producer_memory.used + headroom;
        }
        self.metrics.producers_evicted.increment(evicted as u64);
        let is_due =
            self.producer_memory.warned_at.is_none_or(|at| now.time.since(at) >= limits::PRODUCER_IDLE_TIME);
        if let Some(largest) = plan.iter().max_by_key(|eviction| eviction.bytes)
            && let Some(Slot::Open { partition, .. }) = self.slots.get(&largest.partition)
            && evicted > 0
            && is_due
        {
            self.producer_memory.warned_at = Some(now.time);
            tracing::warn!(
                partition = %partition.shared(), evicted, budget_bytes = self.producer_memory.budget.bytes,
                "producers were evicted for lack of memory, most of them from this partition: a batch that one of them sends again can \
                 be stored twice. Reuse producers, or raise the broker's memory limit"
            );
        }
    }
}
