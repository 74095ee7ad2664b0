//! A benchmark consumer. It counts records, and measures end-to-end latency in the measured phase.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use quire_client::{Client, ConsumeError, ConsumedRecord, Consumer, PartitionIndex, Position};
use tokio::sync::{Notify, watch};

use crate::measure::{Clock, Meter, Tally};
use crate::payload::{Phase, RecordStamp};

const RECORDS_PER_STOP_CHECK: usize = 256;

/// Which records a consumer counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountedRecords {
    /// All records, without latencies.
    Every,
    /// Only records of the measured phase, with their latency since their scheduled send time.
    Measured,
}

/// The number of records that all consumers have received, which a task can wait on.
#[derive(Debug)]
pub struct ArrivalCounter {
    count: AtomicU64,
    awaited: AtomicU64,
    reached: Notify,
    /// When the last record arrived (nanoseconds on the [`Clock`]).
    last_ns: AtomicU64,
}

impl Default for ArrivalCounter {
    fn default() -> ArrivalCounter {
        ArrivalCounter {
            count: AtomicU64::new(0),
            awaited: AtomicU64::new(u64::MAX),
            reached: Notify::new(),
            last_ns: AtomicU64::new(0),
        }
    }
}

impl ArrivalCounter {
    /// Returns the records received so far.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Returns when the last record arrived (nanoseconds on the [`Clock`]).
    pub fn last_ns(&self) -> u64 {
        self.last_ns.load(Ordering::Acquire)
    }

    /// Waits until `count` records have arrived.
    pub async fn wait_for_count(&self, count: u64) {
        self.awaited.store(count, Ordering::SeqCst);
        while self.count.load(Ordering::SeqCst) < count {
            self.reached.notified().await;
        }
    }

    fn add(&self, records: u64, now_ns: u64) {
        self.last_ns.fetch_max(now_ns, Ordering::AcqRel);
        let count = self.count.fetch_add(records, Ordering::SeqCst) + records;
        if count >= self.awaited.load(Ordering::SeqCst) {
            self.reached.notify_one();
        }
    }
}

/// A consumer with its own connection.
#[derive(Debug, Clone)]
pub struct LoadConsumer {
    /// The consumer's connection.
    pub client: Client,
    /// The topic to read.
    pub topic: Arc<str>,
    /// The consumer's partitions, which no other consumer reads.
    pub partitions: Vec<PartitionIndex>,
    /// The clock for latencies.
    pub clock: Clock,
    /// This consumer's counters.
    pub meter: Arc<Meter>,
    /// The count shared by all consumers.
    pub arrivals: Arc<ArrivalCounter>,
}

impl LoadConsumer {
    /// Opens a consumer at the log start. With `follow` it waits for new records at the end.
    pub async fn open(&self, follow: bool) -> Result<Consumer, ConsumeError> {
        let consumer = self.client.consumer().topic(&*self.topic).partitions(self.partitions.iter().copied());
        consumer.from(Position::Beginning).follow(follow).build().await
    }

    /// Consumes until the consumer ends or `is_over` is set.
    ///
    /// # Errors
    /// If a partition cannot be read any further.
    pub async fn run(
        &self,
        mut consumer: Consumer,
        counting: CountedRecords,
        is_over: &mut watch::Receiver<bool>,
    ) -> Result<(), ConsumeError> {
        loop {
            let first = tokio::select! {
                biased;
                next = consumer.next() => next,
                _ = is_over.wait_for(|over| *over) => return Ok(()),
            };
            let Some(first) = first else { return Ok(()) };
            self.count_buffered(first?, &mut consumer, counting)?;
            if *is_over.borrow() {
                return Ok(());
            }
            // A consumer that always has records would otherwise starve the other tasks on its thread.
            tokio::task::consume_budget().await;
        }
    }

    /// Counts `first` and the records that are already buffered after it.
    fn count_buffered(
        &self,
        first: ConsumedRecord,
        consumer: &mut Consumer,
        counting: CountedRecords,
    ) -> Result<(), ConsumeError> {
        let mut tally = self.meter.tally();
        let mut counted = u64::from(self.count(&first, counting, &mut tally));
        for _ in 1..RECORDS_PER_STOP_CHECK {
            let Some(Some(next)) = consumer.next().now_or_never() else { break };
            counted += u64::from(self.count(&next?, counting, &mut tally));
        }
        drop(tally);
        if counted > 0 {
            self.arrivals.add(counted, self.clock.now_ns());
        }
        Ok(())
    }

    fn count(&self, record: &ConsumedRecord, counting: CountedRecords, tally: &mut Tally) -> bool {
        let value = record.value.as_deref().unwrap_or_default();
        let bytes = (record.key.as_ref().map_or(0, |key| key.len()) + value.len()) as u64;
        if counting == CountedRecords::Every {
            tally.count(bytes);
            return true;
        }
        let measured = RecordStamp::decode(value).filter(|stamp| stamp.phase == Phase::Measured);
        if let Some(stamp) = measured {
            tally.count_with_latency(bytes, self.clock.now_ns().saturating_sub(stamp.time_ns));
        }
        measured.is_some()
    }
}

/// Returns the partitions of one consumer. Every partition has exactly one.
pub fn partitions_of(consumer: u32, consumers: u32, partitions: u32) -> Vec<PartitionIndex> {
    (consumer..partitions).step_by(consumers as usize).map(PartitionIndex).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_has_one_reader() {
        for (consumers, partitions) in [(1, 1), (2, 8), (3, 8), (8, 8)] {
            let mut all: Vec<_> =
                (0..consumers).flat_map(|consumer| partitions_of(consumer, consumers, partitions)).collect();
            all.sort_unstable();
            assert_eq!(all, (0..partitions).map(PartitionIndex).collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn last_arrival_wakes_the_waiter() {
        let arrivals = Arc::new(ArrivalCounter::default());
        arrivals.add(1, 5);
        let waiting = tokio::spawn({
            let arrivals = Arc::clone(&arrivals);
            async move { arrivals.wait_for_count(3).await }
        });
        tokio::task::yield_now().await;
        arrivals.add(1, 9);
        assert!(!waiting.is_finished());
        arrivals.add(1, 7);
        waiting.await.expect("it does not panic");
        assert_eq!((arrivals.count(), arrivals.last_ns()), (3, 9));
        arrivals.wait_for_count(2).await;
    }
}
