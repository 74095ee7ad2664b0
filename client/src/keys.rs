//! Reads the records of one key from its partition's leader, through the topic's key index.
//!
//! The topic's [partitioner](crate::TopicPartitioner) names the partitions that can have the key. Usually that is one partition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::batch::Header;
use quire_protocol::key_layout::Placement;
use quire_protocol::rpc::control::{KeyRecord, ReadKeyRequest, RecordHeader, request, response};
use quire_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp};

use crate::client::Client;
use crate::consumer::ConsumedRecord;
use crate::error::Error;
use crate::lookup::leader_requests;
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;
use crate::retry::deadline::Deadline;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::{self, LastError};

/// The partitions that are searched for a key at once.
const CONCURRENT_LOOKUPS: usize = 16;

/// Reads the committed records of one key. Created by [`Client::key_reader`].
///
/// The topic needs `key.index.enable=true`. A tombstone is a record without a value, until compaction removes it.
///
/// The reader looks in [every partition that can have the key](crate::TopicPartitioner::partitions_of). If several have it, the reader
/// logs a warning, and reads one partition after the other, in the order of the timestamps of their last records.
#[derive(Debug, Clone)]
pub struct KeyReader {
    client: Client,
    topic: String,
    key: Bytes,
    partition: Option<PartitionIndex>,
    from: Offset,
    /// `None` before the first page.
    progress: Option<Progress>,
    retry_timeout: Duration,
}

#[derive(Debug, Clone)]
struct Progress {
    /// The topic of the first page.
    topic: Arc<TopicMetadata>,
    /// The partitions that may have more of the key's records, and where their next pages start.
    unread: VecDeque<(PartitionIndex, Offset)>,
}

#[derive(Debug, Clone, Copy)]
struct Query {
    /// `None` leaves the choice to the topic's partitioner.
    partition: Option<PartitionIndex>,
    /// Where the page starts; `None` asks for the last record.
    from: Option<Offset>,
}

struct QueryResult {
    topic: Arc<TopicMetadata>,
    /// The one page that the query asked for, unless `is_search`.
    pages: Vec<Page>,
    /// Whether the key's partition was not known in advance. Then each page is the last record of a partition, and the newest is last.
    is_search: bool,
}

struct Page {
    partition: PartitionIndex,
    records: Vec<ConsumedRecord>,
    /// A last record that did not fit the response.
    large_record: Option<Offset>,
    next: Option<Offset>,
}

/// The metadata of an attempt, and the partition whose leader has failed it.
type FailedAttempt = (Arc<TopicMetadata>, Option<PartitionIndex>);

impl Client {
    /// Returns the last record of a key, without scanning the topic; `None` if it has none. The result includes every record that
    /// was acknowledged with [`Acks::All`](crate::Acks::All) before the call. So the call waits while the key has a record in or
    /// after an open transaction.
    ///
    /// # Errors
    /// If the topic has no key index, the client may not consume it, or its leader or such a transaction delays the call for 30 s.
    pub async fn latest(&self, topic: &str, key: impl AsRef<[u8]>) -> Result<Option<ConsumedRecord>, Error> {
        self.key_reader(topic, key).latest().await
    }

    /// Returns all records of a key, oldest first. It merges the records of several partitions by their timestamps.
    /// [`Client::key_reader`] reads a long history in pages.
    ///
    /// # Errors
    /// As [`Client::latest`].
    pub async fn history(&self, topic: &str, key: impl AsRef<[u8]>) -> Result<Vec<ConsumedRecord>, Error> {
        let (mut reader, mut records) = (self.key_reader(topic, key), Vec::new());
        while let Some(page) = reader.next_page().await? {
            records.extend(page);
        }
        Ok(merge_by_time(records))
    }

    /// Returns a reader of one key, for a history in pages, from an offset, or in another partition.
    pub fn key_reader(&self, topic: &str, key: impl AsRef<[u8]>) -> KeyReader {
        KeyReader {
            client: self.clone(),
            topic: topic.to_owned(),
            key: Bytes::copy_from_slice(key.as_ref()),
            partition: None,
            from: Offset::ZERO,
            progress: None,
            retry_timeout: Duration::from_secs(30),
        }
    }
}

impl KeyReader {
    /// The key's partition. Default: every partition that can have the key.
    #[must_use]
    pub fn partition(mut self, partition: PartitionIndex) -> KeyReader {
        (self.partition, self.progress) = (Some(partition), None);
        self
    }

    /// The lowest offset that [`KeyReader::next_page`] returns, in the partition of the key's last record. Default: the log start.
    #[must_use]
    pub fn from(mut self, offset: Offset) -> KeyReader {
        (self.from, self.progress) = (offset, None);
        self
    }

    /// How long one request is retried, such as during a failover or while the index is built. Default 30 s.
    /// The last attempt can add a second. Zero makes one attempt, which only the client's timeouts end.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> KeyReader {
        self.retry_timeout = timeout;
        self
    }

    /// Returns the partition in which the key's last record is read. If the key has no record, it is the one that the topic's
    /// partitioner chooses.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker is reachable. As [`Client::latest`] if the topic has a key index.
    pub async fn find_partition(&self) -> Result<PartitionIndex, Error> {
        let topic = self.client.metadata().topic(&self.topic).await?;
        if let Some(partition) = self.partition {
            return Ok(partition);
        }

        let chosen = topic.partitioner.hash().unwrap_or_default().partition(&self.key, topic.partitions());
        if !topic.has_key_index {
            return Ok(chosen);
        }
        let result = self.read(Query { partition: None, from: None }).await?;
        let chosen = result
            .topic
            .partitioner
            .hash()
            .unwrap_or_default()
            .partition(&self.key, result.topic.partitions());
        Ok(result.pages.last().filter(|page| !page.records.is_empty()).map_or(chosen, |page| page.partition))
    }

    /// Returns the key's last record; `None` if it has none.
    ///
    /// # Errors
    /// As [`Client::latest`].
    pub async fn latest(&self) -> Result<Option<ConsumedRecord>, Error> {
        let mut records = self.last_records().await?;
        self.warn_if_split(records.iter().map(|record| record.partition));
        Ok(records.pop())
    }

    /// Returns the key's last record in each partition that has one, oldest first. That is one record, unless the key's producers
    /// disagree on its partition, or the topic has grown.
    ///
    /// # Errors
    /// As [`Client::latest`].
    pub async fn last_records(&self) -> Result<Vec<ConsumedRecord>, Error> {
        let result = self.read(Query { partition: self.partition, from: None }).await?;
        Ok(result.pages.into_iter().flat_map(|page| page.records).collect())
    }

    /// Returns the key's next records, oldest first: at least one, and up to 256 KiB plus one large record. `None` at the end of the
    /// partition. Cancel-safe.
    ///
    /// # Errors
    /// As [`Client::latest`]. The next call asks for the same page again. Also if the topic was created again, or got more
    /// partitions, since the first page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<ConsumedRecord>>, Error> {
        loop {
            let query = match self.progress.as_ref().map(|progress| progress.unread.front()) {
                None => Query { partition: self.partition, from: Some(self.from) },
                Some(Some((partition, from))) => Query { partition: Some(*partition), from: Some(*from) },
                Some(None) => return Ok(None),
            };
            let result = self.read(query).await?;
            let records = self.advance(result)?;
            if !records.is_empty() {
                return Ok(Some(records));
            }
        }
    }

    /// Stores where the next page starts, and returns this page's records. A search has none.
    fn advance(&mut self, result: QueryResult) -> Result<Vec<ConsumedRecord>, Error> {
        let QueryResult { topic, mut pages, is_search } = result;
        self.warn_if_split(pages.iter().map(|page| page.partition));
        let progress = self
            .progress
            .get_or_insert_with(|| Progress { topic: Arc::clone(&topic), unread: VecDeque::new() });
        if topic.id != progress.topic.id
            || (self.partition.is_none() && !topic.has_partitions_of(&progress.topic))
        {
            let message = format!(
                "\"{}\" was created again or got more partitions while a key was read; read the key from its start",
                self.topic
            );
            return Err(Error::broker(ErrorCode::NotPossible, message));
        }

        if is_search {
            // An offset belongs to one partition, and a program continues after the last record that it has read.
            let skipped = if self.from == Offset::ZERO { 0 } else { pages.len().saturating_sub(1) };
            progress.unread = pages[skipped..].iter().map(|page| (page.partition, self.from)).collect();
            return Ok(Vec::new());
        }

        let page = pages.pop().expect("a query of one partition has one page");
        progress.unread.pop_front();
        if let Some(next) = page.next {
            progress.unread.push_front((page.partition, next));
        }
        Ok(page.records)
    }

    fn warn_if_split(&self, partitions: impl ExactSizeIterator<Item = PartitionIndex>) {
        if partitions.len() > 1 {
            let partitions = Vec::from_iter(partitions.map(|partition| partition.0));
            tracing::warn!(topic = %self.topic, ?partitions, "a key has records in several partitions; only timestamps order them");
        }
    }

    /// Runs a query with retries. Logs a warning while it waits.
    async fn read(&self, query: Query) -> Result<QueryResult, Error> {
        leader_requests::check_key_len(&self.key)?;
        let last_error = LastError::default();
        let what = format!("a key of \"{}\" cannot be read yet", self.topic);
        // Boxed, because a future that can open a consumer has kilobytes.
        slow_warning::with_warnings(&what, &last_error, Box::pin(self.read_with_retries(query, &last_error)))
            .await
    }

    async fn read_with_retries(&self, query: Query, last_error: &LastError) -> Result<QueryResult, Error> {
        let deadline = Deadline::after(self.retry_timeout);
        let mut retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        let mut failed_with = None;
        let mut refusal = None;
        loop {
            let attempt = async {
                let request = Box::pin(self.read_once(query, &mut failed_with));
                let mut result = deadline.run("the partition's leader", "read key", request).await?;
                // The deadline must not end a transfer that makes progress.
                for page in &mut result.pages {
                    if let Some(offset) = page.large_record.take() {
                        page.records.push(self.consume_large_record(page.partition, offset).await?);
                    }
                }
                result.pages.sort_by_key(|page| page.records.last().map(|last| last.timestamp));
                Ok::<_, Error>(result)
            };
            let error = match attempt.await {
                // The leader holds a request while it waits for a transaction, so the deadline usually ends an attempt.
                Err(error @ Error::TimedOut { .. }) if deadline.is_over_at(Instant::now()) => {
                    return Err(refusal.unwrap_or(error));
                }
                Err(error) if error.is_retriable() => error,
                result => return result,
            };
            refusal = error.code().map(|_| error.clone());
            last_error.set(&error);
            let due = retry.failed(Instant::now());
            if deadline.is_over_at(due) {
                return Err(error);
            }
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// `failed` describes the attempt before, and is set to this one.
    async fn read_once(
        &self,
        query: Query,
        failed: &mut Option<FailedAttempt>,
    ) -> Result<QueryResult, Error> {
        let topic = self.look_up_topic(query, failed.as_ref()).await?;
        let (_, failed_partition) = failed.insert((Arc::clone(&topic), None));

        let mut candidates = query
            .partition
            .map_or_else(|| topic.partitioner.partitions_of(&self.key), |partition| vec![partition]);
        if !topic.has_key_index {
            // The leader refuses the query with advice.
            candidates.truncate(1);
        }

        let is_search = candidates.len() > 1;
        let pages = match is_search {
            true => self.search(&topic, candidates).await,
            false => self.read_partition(&topic, candidates[0], query.from).await.map(|page| vec![page]),
        };
        match pages {
            Ok(pages) => Ok(QueryResult { topic, pages, is_search }),
            Err((partition, error)) => {
                *failed_partition = Some(partition);
                Err(error)
            }
        }
    }

    async fn look_up_topic(
        &self,
        query: Query,
        failed: Option<&FailedAttempt>,
    ) -> Result<Arc<TopicMetadata>, Error> {
        let metadata = self.client.metadata();
        let is_beyond = |topic: &TopicMetadata, partition: &PartitionIndex| partition.0 >= topic.partitions();
        let topic = match failed {
            Some((stale, partition)) => {
                metadata
                    .refresh_from_others(stale, partition.and_then(|partition| stale.leadership(partition)))
                    .await?
            }
            None => {
                let known = metadata.topic(&self.topic).await?;
                match query.partition.is_some_and(|partition| is_beyond(&known, &partition)) {
                    // The partition may have been added since.
                    true => metadata.refresh(&known).await?,
                    false => leader_requests::refresh_unless_indexed(&self.client, known).await?,
                }
            }
        };

        if let Some(partition) = query.partition.filter(|partition| is_beyond(&topic, partition)) {
            let message =
                format!("\"{}\" has partitions 0 to {}, not {partition}", self.topic, topic.partitions() - 1);
            return Err(Error::broker(ErrorCode::UnknownPartition, message));
        }
        Ok(topic)
    }

    /// Returns the key's last record in each of these partitions that has one.
    async fn search(
        &self,
        topic: &Arc<TopicMetadata>,
        candidates: Vec<PartitionIndex>,
    ) -> Result<Vec<Page>, (PartitionIndex, Error)> {
        let has_record = |page: &Page| !page.records.is_empty() || page.large_record.is_some();

        let lookups = stream::iter(candidates).map(|partition| self.read_partition(topic, partition, None));
        let mut pages: Vec<_> = lookups.buffered(CONCURRENT_LOOKUPS).try_collect().await?;
        pages.retain(has_record);
        Ok(pages)
    }

    async fn read_partition(
        &self,
        topic: &Arc<TopicMetadata>,
        partition: PartitionIndex,
        from: Option<Offset>,
    ) -> Result<Page, (PartitionIndex, Error)> {
        let asked = self.ask_leader(topic, partition, from);
        let page = leader_requests::unless_leader_changes(&self.client, topic, partition, asked).await;
        page.map_err(|error| (partition, leader_requests::retry_if_leader_is_behind(error, topic)))
    }

    async fn ask_leader(
        &self,
        topic: &TopicMetadata,
        partition: PartitionIndex,
        from: Option<Offset>,
    ) -> Result<Page, Error> {
        let connection = self.client.metadata().leader(topic, partition).await?;
        let placement = Placement { partitions: topic.partitions(), hashes: topic.partitioner.hashes() };
        let request = request::Body::ReadKey(ReadKeyRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partition: partition.0,
            leader_epoch: topic.leadership(partition).map_or(0, |leadership| leadership.epoch.0),
            partition_count: placement.encode().filter(|_| self.partition.is_none()).map_or(0, u32::from),
            key: self.key.to_vec(),
            from: from.map(|offset| offset.0),
        });
        let response::Body::ReadKey(response) = connection.rpc("read key", request).await? else {
            return Err(connection.protocol_error("unexpected response to read key"));
        };
        let next = response.next.map(Offset);
        if next.is_some() && next <= from {
            return Err(connection.protocol_error("the next page of a key does not start after this one"));
        }
        let decode_header =
            |header: RecordHeader| Header { key: header.name, value: header.value.map(Bytes::from) };
        let decode_record = |record: KeyRecord| ConsumedRecord {
            topic: Arc::clone(&topic.name),
            partition,
            offset: Offset(record.offset),
            timestamp: Timestamp(record.timestamp),
            key: Some(self.key.clone()),
            value: record.value.map(Bytes::from),
            headers: record.headers.into_iter().map(decode_header).collect(),
        };
        let records = response.records.into_iter().map(decode_record).collect();
        Ok(Page { partition, records, large_record: response.large_record.map(Offset), next })
    }

    /// Fails with a retriable error if compaction or retention has removed the record meanwhile.
    async fn consume_large_record(
        &self,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<ConsumedRecord, Error> {
        let consumer = self.client.consumer().topic(&self.topic).partitions([partition]);
        let consumer = consumer
            .from(Position::Offset(offset))
            .until(Position::Offset(Offset(offset.0.saturating_add(1))));
        let consumed =
            async { consumer.retry_timeout(self.retry_timeout).build().await?.next().await.transpose() };
        match consumed.await {
            Ok(Some(record)) if record.offset == offset && record.key.as_ref() == Some(&self.key) => {
                Ok(record)
            }
            Err(error) if error.code() != Some(ErrorCode::OffsetOutOfRange) => Err(error.into()),
            _ => Err(Error::broker(
                ErrorCode::Unavailable,
                format!("the record at offset {offset} was just removed"),
            )),
        }
    }
}

/// Merges the runs of several partitions by time. Each partition's records keep their order, whatever their timestamps are.
fn merge_by_time(records: Vec<ConsumedRecord>) -> Vec<ConsumedRecord> {
    let mut latest: Option<(PartitionIndex, Timestamp)> = None;
    let mut timed = Vec::from_iter(records.into_iter().map(|record| {
        let earlier = latest.filter(|(partition, _)| *partition == record.partition);
        let time = earlier.map_or(record.timestamp, |(_, time)| time.max(record.timestamp));
        latest = Some((record.partition, time));
        (time, record)
    }));
    timed.sort_by_key(|(time, _)| *time);
    timed.into_iter().map(|(_, record)| record).collect()
}
