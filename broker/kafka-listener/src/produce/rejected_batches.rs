//! Handles the batches that an idempotent producer has in flight behind a rejected one.
//!
//! A partition never sees a batch that is rejected because this broker is not its leader yet. So the connection remembers it:
//!
//! - A partition accepts any sequence number from an unknown producer, so the second batch would overtake a rejected first one.
//! - It reports a gap for a known producer. librdkafka then raises its epoch and sends all unacknowledged batches with new sequence
//!   numbers, which duplicates those that were appended.
//!
//! In both cases the later batches get a retriable error.
//!
//! A producer's first batch can have any sequence number, if the name has passed to another topic or the producer's state has expired.
//! Only the partition knows that, so a rejection is remembered at any sequence number. librdkafka counts a batch as delivered once a
//! later batch is.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Range;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use quire_protocol::batch::Numbering;
use quire_protocol::{Sequence, TopicId, limits};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::request::ProduceTarget;

/// Batches in flight have arrived after this time. A rejected batch may never be retried here, because another
/// broker may have accepted it.
const REJECTION_TTL: Duration = Duration::from_secs(5);
const ENTRIES_MAX: usize = limits::BROKER_PARTITIONS_MAX as usize;

/// A connection's recent rejections, keyed by a hash of producer and partition.
#[derive(Debug, Default)]
pub(crate) struct RejectedBatches {
    /// The first batch for a partition, if it was rejected.
    first: HashMap<u64, Blocked>,
    /// The topic that last had each name, by a keyed hash of name and partition, which clients cannot predict.
    topics: FxHashMap<u64, TopicId>,
    /// The latest batch whose response had a retriable error.
    retriable: HashMap<u64, (Instant, Sequence)>,
}

/// A rejected batch, and those that have followed it.
#[derive(Debug)]
struct Blocked {
    active_at: Instant,
    rejected: Sequence,
    /// A batch at or before this one shows that the producer has gone back to its oldest unacknowledged batch.
    latest: Sequence,
}

impl RejectedBatches {
    pub(super) fn expire(&mut self, now: Instant) {
        self.first.retain(|_, blocked| now < blocked.active_at + REJECTION_TTL);
        self.retriable.retain(|_, (rejected_at, _)| now < *rejected_at + REJECTION_TTL);
    }

    /// Does not count the time in which one long request arrived, because the batches in flight were waiting behind it.
    pub(super) fn postpone_expiry(&mut self, arrival: Range<Instant>) {
        let first = self.first.values_mut().map(|blocked| &mut blocked.active_at);
        for rejected_at in first.chain(self.retriable.values_mut().map(|(rejected_at, _)| rejected_at)) {
            *rejected_at = arrival.end.min(*rejected_at + (arrival.end - arrival.start));
        }
    }

    /// Records a batch that was rejected before it reached its partition. It may be the producer's first one there.
    pub(super) fn record_rejection(&mut self, now: Instant, to: (&ProduceTarget, i32), batch: &Numbering) {
        if self.first.len() < ENTRIES_MAX {
            let blocked =
                Blocked { active_at: now, rejected: batch.base_sequence, latest: batch.base_sequence };
            self.first.entry(self.producer_hash(to, batch)).or_insert(blocked);
        }
    }

    /// Records the topic of a batch. Returns whether the previous batch for this name went to another topic.
    pub(super) fn changes_topic(&mut self, to: (&ProduceTarget, i32), topic: TopicId) -> bool {
        // Unlike a name, an id never passes to another topic.
        if !to.0.id.is_nil() {
            return false;
        }

        if self.topics.len() > ENTRIES_MAX {
            self.topics.clear();
        }
        self.topics.insert(self.first.hasher().hash_one(to), topic).is_some_and(|previous| previous != topic)
    }

    /// Records the arrival of a batch. Returns whether it follows a rejected one that has not been sent again.
    pub(super) fn arrives_behind_rejected(
        &mut self,
        now: Instant,
        to: (&ProduceTarget, i32),
        batch: &Numbering,
    ) -> bool {
        if self.first.is_empty() {
            return false;
        }
        let key = self.producer_hash(to, batch);
        let Some(blocked) = self.first.get_mut(&key) else { return false };
        if blocked.latest.after(batch.base_sequence).is_some() {
            self.first.remove(&key);
            return false;
        }

        // Only sequence zero itself ends the wait for it, because not every client retries in order.
        if blocked.rejected != Sequence::ZERO {
            blocked.latest = batch.base_sequence;
            blocked.active_at = now;
        }
        true
    }

    /// Whether the rejected batch before this one starts the producer's sequence numbers.
    pub(super) fn awaits_sequence_zero(&self, to: (&ProduceTarget, i32), batch: &Numbering) -> bool {
        self.first
            .get(&self.producer_hash(to, batch))
            .is_some_and(|blocked| blocked.rejected == Sequence::ZERO)
    }

    /// Records the error code of a batch, in the order of the responses. Returns the code to send.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        to: (&ProduceTarget, i32),
        batch: &Numbering,
        code: i16,
    ) -> i16 {
        if code == 0 && self.first.is_empty() && self.retriable.is_empty() {
            return code;
        }
        let key = self.producer_hash(to, batch);
        if let Some(blocked) = self.first.get_mut(&key) {
            if code == 0 && batch.base_sequence.after(blocked.rejected).is_some() {
                self.first.remove(&key);
            } else if [blocked.rejected, blocked.latest].contains(&batch.base_sequence) {
                // The next request may have waited for this response.
                blocked.active_at = now;
            }
        }

        let is_behind_rejected = self.retriable.get(&key).is_some_and(|(_, rejected)| {
            batch.base_sequence.after(*rejected).is_some_and(|distance| distance > 0)
        });
        match ResponseError::try_from_code(code) {
            Some(ResponseError::OutOfOrderSequenceNumber) if is_behind_rejected => {
                return ResponseError::NotLeaderOrFollower.code();
            }
            Some(error) if error.is_retriable() && self.retriable.len() < ENTRIES_MAX => {
                self.retriable.insert(key, (now, batch.base_sequence));
            }
            _ => drop(self.retriable.remove(&key)),
        }
        code
    }

    fn producer_hash(&self, to: (&ProduceTarget, i32), batch: &Numbering) -> u64 {
        self.first.hasher().hash_one((to, batch.producer.id.0, batch.producer.epoch.0))
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::ProducerIdentity;
    use quire_protocol::{ProducerEpoch, ProducerId};

    use super::*;

    #[test]
    fn a_rejection_expires_only_after_its_response() {
        let target = ProduceTarget::default();
        let to = (&target, 0);
        let producer = ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(0) };
        let [first, second] =
            [0, 1].map(|sequence| Numbering { producer, base_sequence: Sequence(sequence), count: 1 });
        let mut batches = RejectedBatches::default();
        let rejected_at = Instant::now();
        batches.record_rejection(rejected_at, to, &first);

        let responded_at = rejected_at + 2 * REJECTION_TTL;
        batches.on_response(responded_at, to, &first, ResponseError::NotLeaderOrFollower.code());
        batches.expire(responded_at);
        assert!(batches.arrives_behind_rejected(responded_at, to, &second));

        batches.expire(responded_at + REJECTION_TTL);
        assert!(!batches.arrives_behind_rejected(responded_at + REJECTION_TTL, to, &second));
    }

    /// Another broker has appended the rejected batch 31, so the producer never sends it here again.
    #[test]
    fn later_batches_are_blocked_until_one_is_retried_or_appended() {
        let target = ProduceTarget::default();
        let to = (&target, 0);
        let producer = ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(0) };
        let batch = |sequence| Numbering { producer, base_sequence: Sequence(sequence), count: 1 };
        let mut batches = RejectedBatches::default();
        let rejected_at = Instant::now();
        batches.record_rejection(rejected_at, to, &batch(31));

        assert!(batches.arrives_behind_rejected(rejected_at + REJECTION_TTL / 2, to, &batch(40)));
        let now = rejected_at + REJECTION_TTL;
        batches.expire(now);
        assert!(batches.arrives_behind_rejected(now, to, &batch(41)));
        assert!(!batches.arrives_behind_rejected(now, to, &batch(40)));

        batches.record_rejection(now, to, &batch(41));
        batches.on_response(now, to, &batch(40), 0);
        assert!(batches.arrives_behind_rejected(now, to, &batch(42)));
        batches.on_response(now, to, &batch(42), 0);
        assert!(!batches.arrives_behind_rejected(now, to, &batch(43)));
    }
}
