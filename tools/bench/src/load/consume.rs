//! A benchmark consumer. It counts records, and measures end-to-end latency in the measured phase.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{BoxStream, Stream, select_all};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use quire_client::{Client, ConsumeError, ConsumedRecord, PartitionIndex, Position};
use quire_command::failure::Failure;
use quire_protocol::limits;
use tokio::sync::{Notify, watch};

use super::layout::Topics;
use crate::kafka::KafkaCluster;
use crate::kafka::consumer::{self, KafkaRecords, ReadRange};
use crate::measure::{Clock, Meter, Tally};
use crate::payload::{Phase, RecordStamp};

const RECORDS_PER_STOP_CHECK: usize = 256;
/// The topics of a consumer share its memory, and each gets at least this much.
const TOPIC_MEMORY_BYTES_MIN: usize = 1024 * 1024;

type NativeRecords = BoxStream<'static, Result<ConsumedRecord, ConsumeError>>;

/// The records of a consumer that has started.
pub enum RecordStream {
    /// Over Quire's own protocol.
    Native(NativeRecords),
    /// Over Kafka's protocol.
    Kafka(KafkaRecords),
}

/// Where a consumer reads.
#[derive(Debug, Clone)]
pub enum Source {
    /// Over Quire's own protocol.
    Native(Client, Subscription),
    /// Over Kafka's protocol, from the partitions with these numbers.
    Kafka(Arc<KafkaCluster>, Topics, Vec<u32>),
}

/// Returns the key and the value of a record.
type Contents<R> = fn(&R) -> (Option<&[u8]>, Option<&[u8]>);

/// How a consumer gets its partitions.
#[derive(Debug, Clone)]
pub enum Subscription {
    /// These partitions of these topics, which no other consumer reads.
    Partitions(Vec<(Arc<str>, Vec<PartitionIndex>)>),
    /// From a consumer group, to which it commits its offsets.
    Group {
        /// The group's name.
        name: String,
        /// The group's topics.
        topics: Topics,
    },
}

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
    /// The consumer's connection, and the records that it reads.
    pub source: Source,
    /// Where it starts.
    pub from: Position,
    /// The clock for latencies.
    pub clock: Clock,
    /// This consumer's counters.
    pub meter: Arc<Meter>,
    /// The count shared by all consumers.
    pub arrivals: Arc<ArrivalCounter>,
}

impl LoadConsumer {
    /// Starts reading. With `follow` the consumer waits for new records at the end, as a group's member always does.
    pub async fn open(&self, follow: bool) -> Result<RecordStream, Failure> {
        match &self.source {
            Source::Native(client, subscription) => {
                Ok(RecordStream::Native(self.open_native(client, subscription, follow).await?))
            }
            Source::Kafka(cluster, topics, lanes) => {
                let range = ReadRange { skips_existing: self.from != Position::Beginning, follows: follow };
                Ok(RecordStream::Kafka(
                    consumer::open(Arc::clone(cluster), topics.clone(), lanes, range).await?,
                ))
            }
        }
    }

    /// Returns the consumer's connection, if it uses Quire's own protocol.
    pub fn native_client(&self) -> Option<&Client> {
        match &self.source {
            Source::Native(client, _) => Some(client),
            Source::Kafka(..) => None,
        }
    }

    async fn open_native(
        &self,
        client: &Client,
        subscription: &Subscription,
        follow: bool,
    ) -> Result<NativeRecords, ConsumeError> {
        let shares = match subscription {
            Subscription::Group { name, topics } => {
                let member =
                    client.consumer().group(name).topics(topics.names.iter().map(ToString::to_string));
                return Ok(member.from(self.from).start().await?.boxed());
            }
            Subscription::Partitions(shares) => shares,
        };
        let memory_bytes = (limits::CONSUMER_MEMORY_BYTES_DEFAULT / shares.len()).max(TOPIC_MEMORY_BYTES_MIN);
        let mut streams = Vec::with_capacity(shares.len());
        for (topic, partitions) in shares {
            let consumer = client.consumer().topic(&**topic).partitions(partitions.iter().copied());
            streams.push(
                consumer.from(self.from).follow(follow).memory_bytes(memory_bytes).build().await?.boxed(),
            );
        }
        Ok(if streams.len() == 1 { streams.remove(0) } else { select_all(streams).boxed() })
    }

    /// Consumes until the consumer ends or `is_over` is set.
    ///
    /// # Errors
    /// If a partition cannot be read any further.
    pub async fn run(
        &self,
        consumer: RecordStream,
        counting: CountedRecords,
        is_over: &mut watch::Receiver<bool>,
    ) -> Result<(), Failure> {
        match consumer {
            RecordStream::Native(records) => Ok(self
                .count_all(
                    records,
                    |record| (record.key.as_deref(), record.value.as_deref()),
                    counting,
                    is_over,
                )
                .await?),
            RecordStream::Kafka(records) => {
                let records = records.map_ok(|(_, record)| record);
                Ok(self
                    .count_all(
                        records,
                        |record| (record.key.as_deref(), record.value.as_deref()),
                        counting,
                        is_over,
                    )
                    .await?)
            }
        }
    }

    async fn count_all<R, E>(
        &self,
        mut consumer: impl Stream<Item = Result<R, E>> + Unpin,
        contents: Contents<R>,
        counting: CountedRecords,
        is_over: &mut watch::Receiver<bool>,
    ) -> Result<(), E> {
        loop {
            let first = tokio::select! {
                biased;
                next = consumer.next() => next,
                _ = is_over.wait_for(|over| *over) => return Ok(()),
            };
            let Some(first) = first else { return Ok(()) };
            self.count_buffered(first?, &mut consumer, contents, counting)?;
            if *is_over.borrow() {
                return Ok(());
            }
            // A consumer that always has records would otherwise starve the other tasks on its thread.
            tokio::task::consume_budget().await;
        }
    }

    /// Counts `first` and the records that are already buffered after it.
    fn count_buffered<R, E>(
        &self,
        first: R,
        consumer: &mut (impl Stream<Item = Result<R, E>> + Unpin),
        contents: Contents<R>,
        counting: CountedRecords,
    ) -> Result<(), E> {
        let mut tally = self.meter.tally();
        let mut counted = u64::from(self.count(contents(&first), counting, &mut tally));
        for _ in 1..RECORDS_PER_STOP_CHECK {
            let Some(Some(next)) = consumer.next().now_or_never() else { break };
            counted += u64::from(self.count(contents(&next?), counting, &mut tally));
        }
        drop(tally);
        if counted > 0 {
            self.arrivals.add(counted, self.clock.now_ns());
        }
        Ok(())
    }

    fn count(
        &self,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        counting: CountedRecords,
        tally: &mut Tally,
    ) -> bool {
        let value = value.unwrap_or_default();
        let bytes = (key.map_or(0, <[u8]>::len) + value.len()) as u64;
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

#[cfg(test)]
mod tests {
    use super::*;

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
