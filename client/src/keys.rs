//! Reads the records of one key from its partition's leader, through the topic's key index.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_protocol::batch::Header;
use quire_protocol::rpc::control::{KeyRecord, ReadKeyRequest, RecordHeader, request, response};
use quire_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp, TopicPartition};

use crate::client::Client;
use crate::consumer::ConsumedRecord;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::leader_requests;
use crate::metadata::TopicMetadata;
use crate::position::Position;
use crate::producer::{SendError, partition_of_key};
use crate::retry::{Jitter, Retry};
use crate::slow_warning::{self, LastError};

/// Reads the committed records of one key. Created by [`Client::key_reader`].
///
/// The topic needs `key.index.enable=true`. A tombstone is a record without a value, until compaction removes it.
#[derive(Debug, Clone)]
pub struct KeyReader {
    client: Client,
    topic: String,
    key: Bytes,
    partition: Option<PartitionIndex>,
    /// Where the next page starts; `None` after the last one.
    next: Option<Offset>,
    /// The partition of the last page, in which `next` is an offset.
    source: Option<TopicPartition>,
    retry_timeout: Duration,
}

struct Page {
    source: TopicPartition,
    records: Vec<ConsumedRecord>,
    /// A last record that did not fit the response.
    large_record: Option<Offset>,
    next: Option<Offset>,
}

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

    /// Returns all records of a key, oldest first. [`Client::key_reader`] reads a long history in pages.
    ///
    /// # Errors
    /// As [`Client::latest`].
    pub async fn history(&self, topic: &str, key: impl AsRef<[u8]>) -> Result<Vec<ConsumedRecord>, Error> {
        let (mut reader, mut records) = (self.key_reader(topic, key), Vec::new());
        while let Some(page) = reader.next_page().await? {
            records.extend(page);
        }
        Ok(records)
    }

    /// Returns a reader of one key, for a history in pages, from an offset, or in another partition.
    pub fn key_reader(&self, topic: &str, key: impl AsRef<[u8]>) -> KeyReader {
        KeyReader {
            client: self.clone(),
            topic: topic.to_owned(),
            key: Bytes::copy_from_slice(key.as_ref()),
            partition: None,
            next: Some(Offset::ZERO),
            source: None,
            retry_timeout: Duration::from_secs(30),
        }
    }
}

impl KeyReader {
    /// The key's partition. Default: that of [`Partitioner::KeyHash`](crate::Partitioner::KeyHash).
    #[must_use]
    pub fn partition(mut self, partition: PartitionIndex) -> KeyReader {
        (self.partition, self.source) = (Some(partition), None);
        self
    }

    /// The lowest offset that [`KeyReader::next_page`] returns. Default: the log start.
    #[must_use]
    pub fn from(mut self, offset: Offset) -> KeyReader {
        (self.next, self.source) = (Some(offset), None);
        self
    }

    /// How long one request is retried, such as during a failover or while the index is built. Default 30 s.
    /// The last attempt can add a second. Zero makes one attempt, which only the client's timeouts end.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> KeyReader {
        self.retry_timeout = timeout;
        self
    }

    /// Returns the partition in which the key is read, according to the client's metadata.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker is reachable.
    pub async fn find_partition(&self) -> Result<PartitionIndex, Error> {
        let topic = self.client.metadata().topic(&self.topic).await?;
        Ok(self.partition_in(&topic))
    }

    /// Returns the key's last record; `None` if it has none.
    ///
    /// # Errors
    /// As [`Client::latest`].
    pub async fn latest(&self) -> Result<Option<ConsumedRecord>, Error> {
        Ok(self.read_page(None).await?.records.pop())
    }

    /// Returns the key's next records, oldest first: at least one, and up to 256 KiB plus one large record. `None` at the end of the
    /// partition. Cancel-safe.
    ///
    /// # Errors
    /// As [`Client::latest`]. The next call asks for the same page again. Also if the topic was created again, or the key has moved
    /// to another partition, since the first page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<ConsumedRecord>>, Error> {
        while let Some(from) = self.next {
            let page = self.read_page(Some(from)).await?;
            if self.source.is_some_and(|source| source != page.source) {
                let message = format!(
                    "\"{}\" was created again or got more partitions while a key was read; read the key from its start",
                    self.topic
                );
                return Err(Error::broker(ErrorCode::NotPossible, message));
            }
            (self.next, self.source) = (page.next, Some(page.source));
            if !page.records.is_empty() {
                return Ok(Some(page.records));
            }
        }
        Ok(None)
    }

    /// Reads the page that starts at `from`, or else the last record. Logs a warning while it waits.
    async fn read_page(&self, from: Option<Offset>) -> Result<Page, Error> {
        leader_requests::check_key_len(&self.key)?;
        let last_error = LastError::default();
        let what = format!("a key of \"{}\" cannot be read yet", self.topic);
        // Boxed, because a future that can open a consumer has kilobytes.
        slow_warning::with_warnings(&what, &last_error, Box::pin(self.read_with_retries(from, &last_error)))
            .await
    }

    async fn read_with_retries(&self, from: Option<Offset>, last_error: &LastError) -> Result<Page, Error> {
        let deadline = Deadline::after(self.retry_timeout);
        let mut retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        let mut failed_with = None;
        let mut refusal = None;
        loop {
            let attempt = async {
                let request = Box::pin(self.read_once(from, &mut failed_with));
                let mut page = deadline.run("the partition's leader", "read key", request).await?;
                // The deadline must not end a transfer that makes progress.
                if let Some(offset) = page.large_record.take() {
                    page.records.push(self.consume_large_record(page.source.partition, offset).await?);
                }
                Ok::<_, Error>(page)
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

    /// `used` holds the metadata of the attempt before, which failed, and is set to that of this one.
    async fn read_once(
        &self,
        from: Option<Offset>,
        used: &mut Option<Arc<TopicMetadata>>,
    ) -> Result<Page, Error> {
        let metadata = self.client.metadata();
        let known = match used.as_deref() {
            Some(stale) => {
                metadata.refresh_from_others(stale, stale.leadership(self.partition_in(stale))).await?
            }
            None => {
                let known = metadata.topic(&self.topic).await?;
                match self.partition_in(&known).0 < known.partitions() {
                    true => leader_requests::refresh_unless_indexed(&self.client, known).await?,
                    // The partition may have been added since.
                    false => metadata.refresh(&known).await?,
                }
            }
        };
        *used = Some(Arc::clone(&known));
        let (partition, partitions) = (self.partition_in(&known), known.partitions());
        if partition.0 >= partitions {
            let unknown = SendError::UnknownPartition { topic: self.topic.clone(), partition, partitions };
            return Err(Error::broker(ErrorCode::UnknownPartition, unknown.to_string()));
        }
        let asked = self.ask_leader(&known, partition, from);
        let page = leader_requests::unless_leader_changes(&self.client, &known, partition, asked).await;
        page.map_err(|error| leader_requests::retry_if_leader_is_behind(error, &known))
    }

    fn partition_in(&self, topic: &TopicMetadata) -> PartitionIndex {
        self.partition.unwrap_or_else(|| PartitionIndex(partition_of_key(&self.key, topic.partitions())))
    }

    async fn ask_leader(
        &self,
        topic: &TopicMetadata,
        partition: PartitionIndex,
        from: Option<Offset>,
    ) -> Result<Page, Error> {
        let connection = self.client.metadata().leader(topic, partition).await?;
        let request = request::Body::ReadKey(ReadKeyRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partition: partition.0,
            leader_epoch: topic.leadership(partition).map_or(0, |leadership| leadership.epoch.0),
            partition_count: if self.partition.is_none() { topic.partitions() } else { 0 },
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
        Ok(Page {
            source: topic.partition(partition),
            records,
            large_record: response.large_record.map(Offset),
            next,
        })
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
