//! A producer's counters. Its workers update them once a batch.

use std::sync::atomic::{AtomicU64, Ordering};

use quire_protocol::sync::lock;

use super::worker::PartitionQueue;
use super::{Producer, ProducerInner};

/// A snapshot of a producer's counters, since it was built. Its clones share them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Records acknowledged; under [`Acks::None`](crate::Acks::None), records written.
    pub sent: u64,
    /// Records that were written again after a failed attempt. Each repetition counts.
    pub retried: u64,
    /// Records that ended with an error, including those that were rejected before they were buffered.
    /// Conflicts of [`Producer::send_if`] and repeats of [`Producer::send_once`] are not counted, here or in `sent`.
    pub failed: u64,
    /// Records that are enqueued, and neither acknowledged nor failed yet.
    pub buffered: u64,
    /// The part of [`ProducerBuilder::memory_bytes`](super::ProducerBuilder::memory_bytes) that is in use.
    pub buffered_bytes: usize,
}

/// Counts of records.
#[derive(Debug, Default)]
pub(crate) struct ProducerCounters {
    sent: AtomicU64,
    retried: AtomicU64,
    failed: AtomicU64,
}

impl Producer {
    /// Returns the counters. A record is counted before its send returns. This takes one lock per partition, so call it at most a
    /// few times a second.
    pub fn stats(&self) -> ProducerStats {
        let delivered = &self.shared.delivered;
        ProducerStats {
            sent: delivered.counters.sent.load(Ordering::Relaxed),
            retried: delivered.counters.retried.load(Ordering::Relaxed),
            failed: delivered.counters.failed.load(Ordering::Relaxed),
            buffered: self.shared.buffered_records(),
            buffered_bytes: self
                .shared
                .options
                .memory_bytes
                .saturating_sub(delivered.memory.available_permits()),
        }
    }
}

impl ProducerInner {
    pub(super) fn buffered_records(&self) -> u64 {
        self.topics.load().iter().flat_map(|topic| &topic.queues).map(|queue| buffered_records(queue)).sum()
    }
}

fn buffered_records(queue: &PartitionQueue) -> u64 {
    let accepted = lock(&queue.accumulator).accepted_records();
    accepted.saturating_sub(queue.completed_records.load(Ordering::Relaxed))
}

impl ProducerCounters {
    pub(crate) fn add_sent(&self, records: u64) {
        self.sent.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn add_retried(&self, records: u64) {
        self.retried.fetch_add(records, Ordering::Relaxed);
    }

    pub(crate) fn add_failed(&self, records: u64) {
        self.failed.fetch_add(records, Ordering::Relaxed);
    }
}
