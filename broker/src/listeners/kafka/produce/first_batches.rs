//! Keeps an idempotent producer's second batch from overtaking its first.
//!
//! A partition accepts any sequence number from an unknown producer. If the first batch is rejected because
//! this broker is not the leader yet, the partition never sees it, and would accept the second. So the
//! connection rejects later batches until the first is retried.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::Duration;

use quire_protocol::batch::Numbering;
use quire_protocol::{Sequence, limits};
use tokio::time::Instant;

use super::request::ProduceTarget;

/// Batches in flight have arrived after this time. The first batch may never be retried here, because another
/// broker may have accepted it.
const REJECTION_TTL: Duration = Duration::from_secs(5);

/// When first batches were rejected, keyed by a hash of producer and partition.
#[derive(Debug, Default)]
pub(in crate::listeners::kafka) struct RejectedFirstBatches(HashMap<u64, Instant>);

impl RejectedFirstBatches {
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, refused_at| now < *refused_at + REJECTION_TTL);
    }

    /// Records a batch that was rejected because this broker does not lead the partition.
    pub(super) fn record_rejection(&mut self, now: Instant, to: (&ProduceTarget, i32), batch: &Numbering) {
        if batch.base_sequence == Sequence::ZERO && self.0.len() < limits::BROKER_PARTITIONS_MAX as usize {
            self.0.insert(self.producer_hash(to, batch), now);
        }
    }

    /// Whether a batch may go to its partition.
    pub(super) fn may_append(&mut self, to: (&ProduceTarget, i32), batch: &Numbering) -> bool {
        if self.0.is_empty() {
            return true;
        }
        let key = self.producer_hash(to, batch);
        if batch.base_sequence == Sequence::ZERO {
            self.0.remove(&key);
        }
        !self.0.contains_key(&key)
    }

    fn producer_hash(&self, to: (&ProduceTarget, i32), batch: &Numbering) -> u64 {
        self.0.hasher().hash_one((to, batch.producer.id.0, batch.producer.epoch.0))
    }
}
