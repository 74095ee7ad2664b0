//! Reads ranges of offsets from a topic.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, IsolationLevel, Offset, PartitionIndex, PartitionOffset,
    Position, TimeRange, TimeRangeOffsets, Timestamp, TopicDescription,
};
use quire_command::connect::existing_topic_failure;
use quire_command::failure::Failure;
use quire_command::schema::DecodedRecord;

use super::reading::{Reading, ViewDecoder};
use crate::context::Context;

/// Each read holds its buffer and one batch, so this limits the memory of a page.
pub const CONCURRENT_READS: usize = 8;
/// A page reports an unavailable partition after this time. The client's default is too long for a page.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);
const BUFFER_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The offsets of one partition from `start` up to, but not including, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    pub partition: u32,
    pub start: u64,
    pub end: u64,
}

impl OffsetRange {
    pub fn count(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }
}

pub fn count_offsets(ranges: &[OffsetRange]) -> u64 {
    ranges.iter().map(OffsetRange::count).sum()
}

/// The logs of a topic. Tests replace the cluster with vectors.
pub trait Source: Sync {
    /// Returns, for the partition of each range, its first record at or after `time`, or else its end.
    fn find_time(
        &self,
        ranges: &[OffsetRange],
        time: i64,
    ) -> impl Future<Output = Result<Vec<PartitionOffset>, Failure>> + Send;

    /// Passes the records in `range` to `visit`, oldest first.
    fn read(
        &self,
        range: OffsetRange,
        visit: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// A topic in the cluster.
pub struct TopicSource<'a> {
    client: &'a Client,
    topic: &'a str,
    pub reading: Reading,
    pub decoder: ViewDecoder,
    /// If set, reads return only the records of this key, through the key index.
    pub indexed_key: Option<&'a str>,
    /// Counts the batches with malformed records, which reads skip.
    pub unreadable_batches: AtomicU64,
}

/// Reads one range. It skips malformed batches, and records that retention has removed meanwhile.
#[derive(Default)]
pub struct RangeReader {
    /// `None` for an empty range.
    consumer: Option<Consumer>,
    pub unreadable_batches: u64,
    /// The reason why the reader first skipped records.
    pub first_skip: Option<String>,
}

impl<'a> TopicSource<'a> {
    pub fn new(context: &'a Context, topic: &'a str, reading: Reading) -> TopicSource<'a> {
        let (client, decoder) = (&context.client, ViewDecoder::new(&context.options.decoder, reading));
        TopicSource {
            client,
            topic,
            reading,
            decoder,
            indexed_key: None,
            unreadable_batches: AtomicU64::new(0),
        }
    }

    /// Returns the offsets of every partition, or the error that keeps its leader from reporting them.
    pub async fn describe(&self) -> Result<TopicDescription, Failure> {
        let described = self.client.admin().describe_topic_at_leaders(self.topic).await;
        described.map_err(|error| existing_topic_failure(self.topic, error))
    }

    /// Resolves `position` in the partition of each range, as this source's reads do.
    pub async fn find(
        &self,
        ranges: &[OffsetRange],
        position: Position,
    ) -> Result<Vec<PartitionOffset>, Failure> {
        let partitions = ranges.iter().map(|range| PartitionIndex(range.partition)).collect();
        self.look_up(partitions, position, self.reading.isolation()).await
    }

    pub async fn look_up(
        &self,
        partitions: Vec<PartitionIndex>,
        position: Position,
        isolation: IsolationLevel,
    ) -> Result<Vec<PartitionOffset>, Failure> {
        let positions: Vec<_> = partitions.into_iter().map(|partition| (partition, position)).collect();
        let found = self.client.admin().list_offsets_with(self.topic, positions, isolation).await;
        found.map_err(|error| existing_topic_failure(self.topic, error))
    }

    pub async fn look_up_times(
        &self,
        partitions: Vec<PartitionIndex>,
        times: TimeRange,
        isolation: IsolationLevel,
    ) -> Result<Vec<TimeRangeOffsets>, Failure> {
        let found = self.client.admin().list_time_range(self.topic, partitions, times, isolation).await;
        found.map_err(|error| existing_topic_failure(self.topic, error))
    }

    /// Returns whether the key index has a record whose key is stored as this text.
    pub async fn has_indexed(&self, key: &str) -> bool {
        let reader = self.client.key_reader(self.topic, key).retry_timeout(RETRY_TIMEOUT);
        matches!(reader.latest().await, Ok(Some(_)))
    }

    pub async fn open(
        &self,
        range: OffsetRange,
        isolation: IsolationLevel,
    ) -> Result<RangeReader, ConsumeError> {
        if range.count() == 0 {
            return Ok(RangeReader::default());
        }
        let builder = self.client.consumer().topic(self.topic).partitions([PartitionIndex(range.partition)]);
        let builder = builder
            .isolation_level(isolation)
            .from(Position::Offset(Offset(range.start)))
            .until(Position::Offset(Offset(range.end)));
        // The broker fills the buffer even beyond the end of the range.
        let buffer_bytes = range.count().saturating_mul(1024).min(BUFFER_BYTES_MAX) as usize;
        let consumer = builder.memory_bytes(buffer_bytes).retry_timeout(RETRY_TIMEOUT).build().await?;
        Ok(RangeReader { consumer: Some(consumer), ..RangeReader::default() })
    }

    async fn read_log(
        &self,
        range: OffsetRange,
        mut visit: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), ConsumeError> {
        let mut reader = self.open(range, self.reading.isolation()).await?;
        while let Some(record) = reader.next().await? {
            let decoded = self.decoder.decode(&record).await;
            if visit(record, decoded).is_break() {
                break;
            }
        }
        self.unreadable_batches.fetch_add(reader.unreadable_batches, Ordering::Relaxed);
        Ok(())
    }

    async fn read_index(
        &self,
        key: &str,
        range: OffsetRange,
        mut visit: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        let reader = self.client.key_reader(self.topic, key).partition(PartitionIndex(range.partition));
        let mut reader = reader.from(Offset(range.start)).retry_timeout(RETRY_TIMEOUT);
        while let Some(page) = reader.next_page().await? {
            for record in page {
                let decoded = self.decoder.decode(&record).await;
                if record.offset.0 >= range.end || visit(record, decoded).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl RangeReader {
    pub async fn next(&mut self) -> Result<Option<ConsumedRecord>, ConsumeError> {
        let Some(consumer) = &mut self.consumer else { return Ok(None) };
        loop {
            // Buffered records are always ready, so the caller's loop would otherwise keep its thread.
            tokio::task::coop::consume_budget().await;
            match consumer.next().await.transpose() {
                Err(
                    error @ (ConsumeError::UnreadableBatch { .. } | ConsumeError::OffsetOutOfRange { .. }),
                ) => {
                    self.unreadable_batches +=
                        u64::from(matches!(error, ConsumeError::UnreadableBatch { .. }));
                    self.first_skip.get_or_insert_with(|| error.to_string());
                    consumer.recover(error)?;
                }
                next => return next,
            }
        }
    }
}

impl Source for TopicSource<'_> {
    async fn find_time(&self, ranges: &[OffsetRange], time: i64) -> Result<Vec<PartitionOffset>, Failure> {
        self.find(ranges, Position::Timestamp(Timestamp(time))).await
    }

    async fn read(
        &self,
        range: OffsetRange,
        visit: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        match self.indexed_key {
            Some(key) => self.read_index(key, range, visit).await,
            None => Ok(self.read_log(range, visit).await?),
        }
    }
}
