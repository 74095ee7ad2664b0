//! Reads ranges of offsets from a topic.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, IsolationLevel, Offset, PartitionIndex, PartitionOffset, Position,
    Timestamp, TopicDescription,
};
use quire_command::connect::existing_topic_failure;
use quire_command::failure::Failure;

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
        visit: impl FnMut(ConsumedRecord) -> ControlFlow<()> + Send,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// A topic in the cluster.
pub struct TopicSource<'a> {
    client: &'a Client,
    topic: &'a str,
    /// If set, reads return only the records of this key, through the key index.
    pub indexed_key: Option<&'a str>,
    /// Counts the batches with malformed records, which reads skip.
    pub unreadable_batches: AtomicU64,
}

impl<'a> TopicSource<'a> {
    pub fn new(client: &'a Client, topic: &'a str) -> TopicSource<'a> {
        TopicSource { client, topic, indexed_key: None, unreadable_batches: AtomicU64::new(0) }
    }

    /// Returns the offsets of every partition, or the error that keeps its leader from reporting them.
    pub async fn describe(&self) -> Result<TopicDescription, Failure> {
        let described = self.client.admin().describe_topic_at_leaders(self.topic).await;
        described.map_err(|error| existing_topic_failure(self.topic, error))
    }

    /// Resolves `position` in the partition of each range, as committed reads do.
    pub async fn find(
        &self,
        ranges: &[OffsetRange],
        position: Position,
    ) -> Result<Vec<PartitionOffset>, Failure> {
        let positions: Vec<_> =
            ranges.iter().map(|range| (PartitionIndex(range.partition), position)).collect();
        Ok(self
            .client
            .admin()
            .list_offsets_with(self.topic, positions, IsolationLevel::ReadCommitted)
            .await?)
    }

    async fn read_log(
        &self,
        mut range: OffsetRange,
        mut visit: impl FnMut(ConsumedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), ConsumeError> {
        let mut consumer = loop {
            if range.count() == 0 {
                return Ok(());
            }
            let builder =
                self.client.consumer().topic(self.topic).partitions([PartitionIndex(range.partition)]);
            let builder = builder
                .from(Position::Offset(Offset(range.start)))
                .until(Position::Offset(Offset(range.end)));
            // The broker fills the buffer even beyond the end of the range.
            let buffer_bytes = range.count().saturating_mul(1024).min(BUFFER_BYTES_MAX) as usize;
            match builder.memory_bytes(buffer_bytes).retry_timeout(RETRY_TIMEOUT).build().await {
                Err(ConsumeError::OffsetOutOfRange { log_start, .. }) if range.start < log_start.0 => {
                    range.start = log_start.0
                }
                built => break built?,
            }
        };
        while let Some(next) = consumer.next().await {
            match next.map(&mut visit) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => break,
                Err(ConsumeError::UnreadableBatch { .. }) => {
                    _ = self.unreadable_batches.fetch_add(1, Ordering::Relaxed)
                }
                // Retention has removed the next records.
                Err(error @ ConsumeError::OffsetOutOfRange { .. }) => consumer.recover(error)?,
                Err(error) => return Err(error),
            }
            // Buffered records are always ready, so the loop would otherwise keep its thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn read_index(
        &self,
        key: &str,
        range: OffsetRange,
        mut visit: impl FnMut(ConsumedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        let reader = self.client.key_reader(self.topic, key).partition(PartitionIndex(range.partition));
        let mut reader = reader.from(Offset(range.start)).retry_timeout(RETRY_TIMEOUT);
        while let Some(page) = reader.next_page().await? {
            if page.into_iter().any(|record| record.offset.0 >= range.end || visit(record).is_break()) {
                break;
            }
        }
        Ok(())
    }
}

impl Source for TopicSource<'_> {
    async fn find_time(&self, ranges: &[OffsetRange], time: i64) -> Result<Vec<PartitionOffset>, Failure> {
        self.find(ranges, Position::Timestamp(Timestamp(time))).await
    }

    async fn read(
        &self,
        range: OffsetRange,
        visit: impl FnMut(ConsumedRecord) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        match self.indexed_key {
            Some(key) => self.read_index(key, range, visit).await,
            None => Ok(self.read_log(range, visit).await?),
        }
    }
}
