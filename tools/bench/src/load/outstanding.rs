//! Tracks records in flight and times their acknowledgements, with one wake-up per batch.
//!
//! A partition's batches are acknowledged in order, so only the oldest record of each partition is awaited.
//! Later records that were acknowledged with it are collected without waiting.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::stream::{FuturesUnordered, Stream};
use quire_client::{Chain, Offset};

use super::sender::{Delivery, RecordError};
use crate::measure::{Clock, Meter};

/// A record that the producer has enqueued.
#[derive(Debug)]
pub struct Sent {
    /// Resolves to the record's acknowledgement or error.
    pub delivery: Delivery,
    /// The number of the record's partition among those of all topics.
    pub lane: u32,
    /// The record's sequence number within its producer.
    pub sequence: u64,
    /// Bytes of the record's key and value.
    pub bytes: u64,
    /// When the record's latency starts (nanoseconds on the [`Clock`]).
    pub since_ns: u64,
}

/// The outcomes of one producer's records.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// Sequence numbers of records that were rejected or timed out.
    pub failed: Vec<u64>,
    /// Sequence numbers of records that were still on their way when their phase had to end.
    pub unfinished: Vec<u64>,
    /// Whether the last phase got no acknowledgement while it waited for its last records.
    pub is_stalled: bool,
    pub first_failure: Option<RecordError>,
    /// When the last acknowledgement arrived (nanoseconds on the [`Clock`]).
    pub last_ns: u64,
    /// For each partition, the last acknowledged offset and the hash chain up to its batch.
    pub chains: BTreeMap<u32, (Offset, Chain)>,
}

impl Outcomes {
    /// Marks a record as failed.
    pub fn fail(&mut self, sequence: u64, error: RecordError) {
        self.failed.push(sequence);
        self.first_failure.get_or_insert(error);
    }
}

/// One producer's records in flight.
#[derive(Debug, Default)]
pub struct Outstanding {
    /// The oldest record of each partition that has any.
    fronts: FuturesUnordered<OldestRecord>,
    /// The later records, by partition.
    lanes: Vec<VecDeque<Sent>>,
    /// Whether a partition has a record in `fronts`.
    has_front: Vec<bool>,
    count: usize,
}

impl Outstanding {
    /// Returns the number of records in flight.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether no record is in flight.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a record as the newest of its partition.
    pub fn push(&mut self, sent: Sent) {
        let lane = sent.lane as usize;
        if lane >= self.lanes.len() {
            self.lanes.resize_with(lane + 1, VecDeque::new);
            self.has_front.resize(lane + 1, false);
        }
        self.count += 1;
        if self.has_front[lane] {
            self.lanes[lane].push_back(sent);
        } else {
            self.has_front[lane] = true;
            self.fronts.push(OldestRecord { lane, sent: Some(sent) });
        }
    }

    /// Waits for a completion, then collects all of them. Never returns if none is in flight. Cancel safe.
    pub async fn wait_for_completions(&mut self, clock: Clock, meter: &Meter, outcomes: &mut Outcomes) {
        std::future::poll_fn(|context| self.poll_completions(context, clock, meter, outcomes)).await;
    }

    /// Collects the completed records without waiting.
    pub async fn collect_completed(&mut self, clock: Clock, meter: &Meter, outcomes: &mut Outcomes) {
        std::future::poll_fn(|context| {
            let _ = self.poll_completions(context, clock, meter, outcomes);
            Poll::Ready(())
        })
        .await;
    }

    /// Stops waiting for the records in flight. Their latencies so far count, because they are the slowest.
    pub fn abandon(&mut self, clock: Clock, meter: &Meter, outcomes: &mut Outcomes) {
        let Outstanding { fronts, lanes, .. } = std::mem::take(self);
        let now_ns = clock.now_ns();
        let mut tally = meter.tally();
        for sent in fronts.into_iter().filter_map(|front| front.sent).chain(lanes.into_iter().flatten()) {
            tally.record_latency(now_ns.saturating_sub(sent.since_ns));
            outcomes.unfinished.push(sent.sequence);
        }
    }

    fn poll_completions(
        &mut self,
        context: &mut Context<'_>,
        clock: Clock,
        meter: &Meter,
        outcomes: &mut Outcomes,
    ) -> Poll<()> {
        let Poll::Ready(Some(first)) = Pin::new(&mut self.fronts).poll_next(context) else {
            return Poll::Pending;
        };
        let now_ns = clock.now_ns();
        let mut completion = Completion { now_ns, meter, outcomes };
        self.collect_partition(first, context, &mut completion);
        while let Poll::Ready(Some(next)) = Pin::new(&mut self.fronts).poll_next(context) {
            self.collect_partition(next, context, &mut completion);
        }
        Poll::Ready(())
    }

    /// Collects a partition's oldest record, which has completed, and the completed records after it.
    fn collect_partition(
        &mut self,
        front: CompletedRecord,
        context: &mut Context<'_>,
        completion: &mut Completion<'_>,
    ) {
        let CompletedRecord { lane, sent, outcome } = front;
        let mut tally = completion.meter.tally();
        let mut newest = None;
        let mut take = |sent: &Sent, outcome: Result<Option<(Offset, Chain)>, RecordError>| match outcome {
            Ok(stored) => {
                tally.count_with_latency(sent.bytes, completion.now_ns.saturating_sub(sent.since_ns));
                newest = stored;
            }
            Err(error) => completion.outcomes.fail(sent.sequence, error),
        };
        take(&sent, outcome);
        let mut taken = 1;
        while let Some(next) = self.lanes[lane].front_mut() {
            let Poll::Ready(outcome) = Pin::new(&mut next.delivery).poll(context) else { break };
            take(next, outcome);
            self.lanes[lane].pop_front();
            taken += 1;
        }
        self.count -= taken;
        completion.outcomes.last_ns = completion.now_ns;
        completion.outcomes.chains.extend(newest.map(|newest| (lane as u32, newest)));
        match self.lanes[lane].pop_front() {
            Some(next) => self.fronts.push(OldestRecord { lane, sent: Some(next) }),
            None => self.has_front[lane] = false,
        }
    }
}

/// The time of a completion, and the counters that it updates.
struct Completion<'a> {
    now_ns: u64,
    meter: &'a Meter,
    outcomes: &'a mut Outcomes,
}

/// A future for the oldest record in flight of a partition.
#[derive(Debug)]
struct OldestRecord {
    lane: usize,
    sent: Option<Sent>,
}

struct CompletedRecord {
    lane: usize,
    sent: Sent,
    outcome: Result<Option<(Offset, Chain)>, RecordError>,
}

impl Future for OldestRecord {
    type Output = CompletedRecord;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CompletedRecord> {
        let front = self.get_mut();
        let sent = front.sent.as_mut().expect("a completed future is not polled again");
        let outcome = ready!(Pin::new(&mut sent.delivery).poll(context));
        let sent = front.sent.take().expect("checked above");
        Poll::Ready(CompletedRecord { lane: front.lane, sent, outcome })
    }
}
