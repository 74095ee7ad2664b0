//! Gathers the records of one partition into batches.
//!
//! ```text
//! append ─► open batch ─(full, flushed)─► sealed batches ─► take
//!                └────────(linger over, or few batches in flight)───────────────┘
//! ```
//! Runs under the partition's lock, so an append only encodes the record.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::batch::{BatchBuilder, Compression, Record};
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{PartitionIndex, Timestamp, limits};
use tokio::sync::oneshot;

use super::SendError;
use super::caller::Caller;
use super::delivery::{BatchCompletion, Completer, Delivery};
use super::linger::SharedLinger;

/// The size limit and linger time of batches.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchPolicy {
    pub linger: Duration,
    /// How long a batch accepts records. They all time out with its first.
    pub open_time_max: Duration,
    /// Encoded bytes, header included, at which a batch is full.
    pub full_bytes: usize,
    pub compression: Compression,
    pub timestamp_type: MessageTimestampType,
}

/// A batch that accepts no more records.
#[derive(Debug)]
pub(super) struct SealedBatch {
    pub builder: BatchBuilder,
    pub completer: Completer,
    /// The producer memory that the batch's records hold (bytes).
    pub memory: usize,
    /// When the call for the batch's first record began.
    pub created_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenBatch {
    None,
    /// The record does not fit.
    Full,
    HasRoom {
        records: usize,
        created_at: Instant,
    },
}

#[derive(Debug)]
pub(super) struct AppendResult {
    pub delivery: Delivery,
    /// Whether the worker must be woken.
    pub wake: bool,
}

/// One partition's open and sealed batches.
#[derive(Debug)]
pub(super) struct Accumulator {
    topic: Arc<str>,
    partition: PartitionIndex,
    policy: BatchPolicy,
    open: Option<SealedBatch>,
    linger: Arc<SharedLinger>,
    /// When the open batch is due; `None` without a linger.
    open_until: Option<Instant>,
    sealed: VecDeque<SealedBatch>,
    newest: Option<Arc<BatchCompletion>>,
    /// The size of the previous batch, as an estimate for the next (bytes).
    usual_bytes: usize,
    /// If set, every append fails with this error.
    refusal: Option<SendError>,
    accepted_records: u64,
    /// The millisecond in which the open batch's age was last checked.
    age_checked_at: Option<Timestamp>,
    /// Set while an aborted transaction waits for the worker to discard its batches.
    discard_request: Option<oneshot::Sender<()>>,
}

impl Accumulator {
    pub(super) fn new(
        topic: Arc<str>,
        partition: PartitionIndex,
        policy: BatchPolicy,
        linger: Arc<SharedLinger>,
    ) -> Accumulator {
        Accumulator {
            topic,
            partition,
            policy,
            open: None,
            linger,
            open_until: None,
            sealed: VecDeque::new(),
            newest: None,
            usual_bytes: 0,
            refusal: None,
            accepted_records: 0,
            age_checked_at: None,
            discard_request: None,
        }
    }

    pub(super) fn set_policy(&mut self, policy: BatchPolicy) {
        self.policy = policy;
    }

    /// Returns whether a record of at most `memory` bytes fits the open batch.
    pub(super) fn batch_state_for(&self, memory: usize) -> OpenBatch {
        match &self.open {
            None => OpenBatch::None,
            Some(batch) if self.is_full_for(batch, memory) => OpenBatch::Full,
            Some(batch) => OpenBatch::HasRoom { records: batch.builder.len(), created_at: batch.created_at },
        }
    }

    /// Batches that are full and not yet taken.
    pub(super) fn sealed_count(&self) -> usize {
        self.sealed.len()
    }

    /// Returns how many records were ever appended.
    pub(super) fn accepted_records(&self) -> u64 {
        self.accepted_records
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_none() && self.sealed.is_empty()
    }

    /// Seals the open batch if it would time out much earlier than a record whose call began at `called_at`, or now.
    pub(super) fn seal_if_old(&mut self, timestamp: Timestamp, called_at: Option<Instant>) {
        // Reading a second clock for each record would cost too much.
        if called_at.is_none() && self.age_checked_at == Some(timestamp) {
            return;
        }
        // A record that has waited can open a batch that is old already.
        self.age_checked_at = if called_at.is_none() { Some(timestamp) } else { None };

        let Some(open) = &self.open else { return };
        if called_at.unwrap_or_else(Instant::now) > open.created_at + self.policy.open_time_max {
            self.seal();
        }
    }

    /// Encodes a record of up to `memory` bytes into the open batch or a new one, for which it calls `now`.
    pub(super) fn append(
        &mut self,
        record: &Record,
        memory: usize,
        timestamp: Timestamp,
        now: impl FnOnce() -> Instant,
    ) -> Result<AppendResult, SendError> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let mut wake = false;
        if self.open.as_ref().is_some_and(|batch| self.is_full_for(batch, memory)) {
            self.seal();
            wake = true;
        }
        if self.open.is_none() {
            let created_at = now();
            self.open = Some(self.new_batch(created_at));
            if !self.policy.linger.is_zero() {
                self.open_until = Some(self.linger.join(created_at, self.policy.linger));
            }
            wake = true;
        }
        let batch = self.open.as_mut().expect("it was opened above");
        let index = batch.builder.len() as u32;
        if let Err(error) = batch.builder.push(record, timestamp) {
            // Drops the batch if it was created for this record.
            self.open.take_if(|_| index == 0);
            return Err(error.into());
        }
        batch.memory += memory;
        batch.completer.callers.add(Caller::current());
        self.accepted_records += 1;
        let timestamp = record.timestamp.unwrap_or(timestamp);
        let delivery = Delivery::new(Arc::clone(batch.completer.completion()), index, timestamp);
        if index == 0 {
            self.newest = Some(Arc::clone(batch.completer.completion()));
        }
        // Full when not even the smallest record would fit.
        if batch.builder.encoded_len() + 16 > self.policy.full_bytes {
            self.seal();
            wake = true;
        }
        Ok(AppendResult { delivery, wake })
    }

    /// Takes the next batch to send: a sealed one, or the open one once its linger has ended. Without linger,
    /// the open one is taken if `is_idle`.
    pub(super) fn take(&mut self, now: Instant, is_idle: bool) -> Option<SealedBatch> {
        if let Some(batch) = self.sealed.pop_front() {
            return Some(batch);
        }
        let may_leave = match self.linger_end() {
            Some(end) => now >= end,
            None => is_idle,
        };
        if may_leave { self.take_open_batch() } else { None }
    }

    /// Seals the open batch, and returns the completion of the newest batch, which completes last.
    pub(super) fn flush(&mut self) -> Option<Arc<BatchCompletion>> {
        self.seal();
        self.newest.clone()
    }

    pub(super) fn linger_end(&self) -> Option<Instant> {
        self.open.as_ref().and(self.open_until)
    }

    /// Returns when the oldest record was accepted.
    pub(super) fn oldest_record_time(&self) -> Option<Instant> {
        self.sealed.front().or(self.open.as_ref()).map(|batch| batch.created_at)
    }

    pub(super) fn take_created_until(&mut self, time: Instant) -> Vec<SealedBatch> {
        let mut taken = Vec::new();
        while self.oldest_record_time().is_some_and(|created_at| created_at <= time) {
            taken.extend(self.sealed.pop_front().or_else(|| self.take_open_batch()));
        }
        taken
    }

    pub(super) fn drain(&mut self) -> Vec<SealedBatch> {
        self.seal();
        self.sealed.drain(..).collect()
    }

    /// Whether every record has its outcome.
    pub(super) fn is_all_completed(&self) -> bool {
        self.newest.as_ref().is_none_or(|newest| newest.is_done())
    }

    /// Asks the worker to discard all batches. The receiver resolves when it has; `None` if the worker has ended.
    pub(super) fn request_discard(&mut self) -> Option<oneshot::Receiver<()>> {
        let (request, discarded) = oneshot::channel();
        self.discard_request = self.refusal.is_none().then_some(request);
        self.discard_request.is_some().then_some(discarded)
    }

    pub(super) fn take_discard_request(&mut self) -> Option<oneshot::Sender<()>> {
        self.discard_request.take()
    }

    /// Rejects further records. The first reason stays.
    pub(super) fn reject_new_records(&mut self, why: &SendError) {
        self.refusal.get_or_insert_with(|| why.clone());
    }

    /// Takes out every batch, and rejects further records.
    pub(super) fn close(&mut self) -> Vec<SealedBatch> {
        self.reject_new_records(&SendError::Closed);
        self.discard_request = None;
        self.drain()
    }

    fn is_full_for(&self, batch: &SealedBatch, memory: usize) -> bool {
        batch.builder.encoded_len() + memory > self.policy.full_bytes
            || batch.builder.len() == limits::BATCH_RECORDS_MAX
    }

    /// Closes the open batch as if it were full.
    pub(super) fn seal(&mut self) {
        let closed = self.take_open_batch();
        self.sealed.extend(closed);
    }

    fn take_open_batch(&mut self) -> Option<SealedBatch> {
        let batch = self.open.take()?;
        self.usual_bytes = batch.builder.encoded_len();
        Some(batch)
    }

    /// Returns the next batch's capacity: small for slow partitions, and without reallocation for busy ones.
    fn next_batch_capacity(&self) -> usize {
        self.usual_bytes.next_power_of_two().min(self.policy.full_bytes)
    }

    fn new_batch(&self, now: Instant) -> SealedBatch {
        let completion =
            BatchCompletion::new(Arc::clone(&self.topic), self.partition, self.policy.timestamp_type);
        SealedBatch {
            builder: BatchBuilder::with_capacity(self.policy.compression, self.next_batch_capacity()),
            completer: Completer::new(completion),
            memory: 0,
            created_at: now,
        }
    }
}

/// Returns an upper bound for the encoded size of `record`.
pub(super) fn record_bytes_max(record: &Record) -> usize {
    BatchBuilder::record_len_max(record)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use quire_protocol::stream::Ack;
    use quire_protocol::{Offset, batch::BatchHeader};

    fn test_accumulator(full_bytes: usize, linger: Duration) -> Accumulator {
        let policy = BatchPolicy {
            linger,
            open_time_max: Duration::from_secs(3),
            full_bytes,
            compression: Compression::None,
            timestamp_type: MessageTimestampType::CreateTime,
        };
        Accumulator::new("t".into(), PartitionIndex(0), policy, Arc::default())
    }

    fn append(accumulator: &mut Accumulator, length: usize, now: Instant) -> AppendResult {
        let record = Record { value: Some(vec![0; length].into()), ..Record::default() };
        accumulator.append(&record, record_bytes_max(&record), Timestamp(1), || now).expect("it fits")
    }

    #[test]
    fn without_linger_a_batch_is_sent_when_idle() {
        let now = Instant::now();
        let mut accumulator = test_accumulator(10_000, Duration::ZERO);
        assert!(append(&mut accumulator, 10, now).wake, "a new batch wakes the worker");
        assert!(!append(&mut accumulator, 10, now).wake, "a further record does not");
        assert!(accumulator.take(now, false).is_none(), "it gathers while others are on their way");
        let batch = accumulator.take(now, true).expect("now it may leave");
        assert_eq!(batch.builder.len(), 2);
        assert!(accumulator.is_empty());
    }

    #[test]
    fn open_for_reports_whether_a_record_fits() {
        let now = Instant::now();
        let mut accumulator = test_accumulator(1_000, Duration::ZERO);
        assert_eq!(accumulator.batch_state_for(100), OpenBatch::None);
        let _ = append(&mut accumulator, 600, now);
        assert_eq!(accumulator.batch_state_for(100), OpenBatch::HasRoom { records: 1, created_at: now });
        assert_eq!(accumulator.batch_state_for(600), OpenBatch::Full);
        assert_eq!(accumulator.sealed_count(), 0);
        accumulator.seal();
        assert_eq!((accumulator.batch_state_for(100), accumulator.sealed_count()), (OpenBatch::None, 1));
    }

    #[test]
    fn batch_is_sent_when_linger_ends() {
        let now = Instant::now();
        let linger = Duration::from_millis(5);
        let mut accumulator = test_accumulator(10_000, linger);
        let _ = append(&mut accumulator, 10, now);
        assert_eq!(accumulator.linger_end(), Some(now + linger));
        assert!(accumulator.take(now, true).is_none());
        assert!(accumulator.take(now + linger, false).is_some());
    }

    #[test]
    fn full_batch_is_sealed_and_large_record_gets_its_own() {
        let now = Instant::now();
        let mut accumulator = test_accumulator(1_000, Duration::from_secs(1));
        let _ = append(&mut accumulator, 600, now);
        assert!(append(&mut accumulator, 5_000, now).wake);
        assert_eq!(accumulator.batch_state_for(1), OpenBatch::None, "the large one fills its batch");
        let lengths: Vec<_> =
            std::iter::from_fn(|| accumulator.take(now, false)).map(|b| b.builder.len()).collect();
        assert_eq!(lengths, [1, 1]);
    }

    #[test]
    fn batch_capacity_follows_the_previous_batch() {
        let now = Instant::now();
        let mut accumulator = test_accumulator(10_000, Duration::from_secs(1));
        assert!(accumulator.next_batch_capacity() < 10, "nothing is known of the first");
        let _ = append(&mut accumulator, 700, now);
        accumulator.flush();
        assert_eq!(accumulator.next_batch_capacity(), 1024);
        let _ = append(&mut accumulator, 9_900, now);
        accumulator.flush();
        assert_eq!(accumulator.next_batch_capacity(), 10_000, "and never more than a full one");
    }

    #[test]
    fn a_flush_seals_and_names_the_last_batch() {
        let now = Instant::now();
        let mut accumulator = test_accumulator(1_000, Duration::from_secs(1));
        assert!(accumulator.flush().is_none());
        let delivery = append(&mut accumulator, 10, now).delivery;
        let newest = accumulator.flush().expect("a batch was there");
        let batch = accumulator.take(now, false).expect("sealed");
        assert!(Arc::ptr_eq(&newest, batch.completer.completion()));
        batch
            .completer
            .complete(Ok(Ack { base_offset: Offset(9), ..crate::producer::delivery::placeholder_ack() }));
        assert_eq!(delivery.now_or_never().expect("done").expect("acknowledged").offset, Offset(9));
    }

    #[test]
    fn expired_batches_are_taken_oldest_first() {
        let start = Instant::now();
        let mut accumulator = test_accumulator(1_000, Duration::ZERO);
        for seconds in 0..4 {
            let _ = append(&mut accumulator, 980, start + Duration::from_secs(seconds));
        }
        let expired = accumulator.take_created_until(start + Duration::from_secs(1));
        assert_eq!(expired.len(), 2);
        assert_eq!(accumulator.oldest_record_time(), Some(start + Duration::from_secs(2)));
    }

    #[test]
    fn a_record_that_can_not_be_encoded_leaves_no_batch_behind() {
        let mut accumulator = test_accumulator(1_000, Duration::ZERO);
        let headers = vec![
            quire_protocol::batch::Header { key: "h".into(), value: None };
            limits::RECORD_HEADERS_MAX + 1
        ];
        let record = Record { headers, ..Record::default() };
        let refused = accumulator.append(&record, record_bytes_max(&record), Timestamp(1), Instant::now);
        assert!(refused.is_err() && accumulator.is_empty());
    }

    #[test]
    fn close_drains_and_rejects_appends() {
        let mut accumulator = test_accumulator(1_000, Duration::ZERO);
        let _ = append(&mut accumulator, 10, Instant::now());
        assert_eq!(accumulator.close().len(), 1);
        let refused = accumulator.append(&Record::default(), 20, Timestamp(1), Instant::now);
        assert_matches!(refused, Err(SendError::Closed));
    }

    proptest! {
        #[test]
        fn every_record_leaves_once_in_order_and_no_batch_is_overfull(
            lengths in proptest::collection::vec(0usize..3000, 1..200),
            idle in any::<u64>(),
        ) {
            let now = Instant::now();
            let full = 2000;
            let mut accumulator = test_accumulator(full, Duration::ZERO);
            let mut left = Vec::new();
            let mut memory = 0;
            for (number, length) in lengths.iter().enumerate() {
                let record = Record {
                    key: Some((number as u64).to_le_bytes().to_vec().into()),
                    value: Some(vec![0; *length].into()),
                    ..Record::default()
                };
                memory += record_bytes_max(&record);
                accumulator.append(&record, record_bytes_max(&record), Timestamp(1), || now).expect("it fits");
                left.extend(accumulator.take(now, idle >> (number % 64) & 1 == 1));
            }
            accumulator.flush();
            left.extend(std::iter::from_fn(|| accumulator.take(now, false)));
            prop_assert_eq!(left.iter().map(|batch| batch.memory).sum::<usize>(), memory);
            let mut next = 0u64;
            for batch in left {
                let records = batch.builder.len();
                prop_assert!(batch.builder.encoded_len() <= full || records == 1);
                let bytes = batch.builder.finish().expect("nothing to compress");
                let header = BatchHeader::check(&bytes).expect("just built");
                for record in quire_protocol::batch::Records::open(&header, &bytes).expect("plain") {
                    let key = record.expect("just built").key.expect("it has one");
                    prop_assert_eq!(key.as_ref(), &next.to_le_bytes());
                    next += 1;
                }
            }
            prop_assert_eq!(next, lengths.len() as u64);
        }
    }
}
