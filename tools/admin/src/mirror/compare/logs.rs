//! Reads one partition on each side: the source by Kafka's protocol, and the mirror by the native one.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, IsolationLevel, Offset, PartitionIndex, Position,
};
use quire_node::config::HostPort;
use quire_node::mirror_source::{
    Connection, FetchLimits, Fetched, OffsetSpec, ResponseError, Source, SourceMetadata, SourcePartition,
    explain,
};
use quire_protocol::batch::RecordView;

use super::batches::BatchDecoder;

const READ_BYTES: usize = 2 * 1024 * 1024;
const FETCH_LIMITS: FetchLimits =
    FetchLimits { wait: Duration::from_millis(500), bytes_max: READ_BYTES, partition_bytes_max: READ_BYTES };
/// Retries outlast the election after a source broker's failure.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);
const EMPTY_FETCHES_MAX: u32 = 20;

#[derive(Debug)]
pub(super) enum ReadError {
    /// One side deleted records while they were compared.
    Trimmed,
    Failed(String),
}

impl From<ConsumeError> for ReadError {
    fn from(error: ConsumeError) -> ReadError {
        match error {
            ConsumeError::OffsetOutOfRange { .. } => ReadError::Trimmed,
            error => ReadError::Failed(error.to_string()),
        }
    }
}

/// The offsets of one side's partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub start: Offset,
    pub last_stable: Offset,
    pub end: Offset,
}

/// One worker's connections to a source.
#[derive(Default)]
pub(super) struct Connections {
    open: HashMap<HostPort, Connection>,
    /// When the requests began to fail. It outlasts a partition, so that a lost source costs one timeout and not one for each.
    failing_since: Option<tokio::time::Instant>,
}

pub(super) struct SourceLog<'a> {
    pub source: &'a Source,
    pub metadata: Arc<SourceMetadata>,
    pub connections: &'a mut Connections,
    pub topic: &'a str,
    pub index: u32,
}

impl SourceLog<'_> {
    pub(super) async fn bounds(&mut self) -> Result<Bounds, ReadError> {
        Ok(Bounds {
            start: self.offset(OffsetSpec::Earliest).await?,
            last_stable: self.offset(OffsetSpec::LastStable).await?,
            end: self.offset(OffsetSpec::Latest).await?,
        })
    }

    /// Returns the next record of the decoder's offsets.
    pub(super) async fn next(
        &mut self,
        decoder: &mut BatchDecoder,
        isolation: IsolationLevel,
    ) -> Result<Option<RecordView>, ReadError> {
        let (mut position, mut empty_fetches) = (decoder.remaining.start, 0);
        loop {
            let record = decoder.next().map_err(ReadError::Failed)?;
            if record.is_some() || decoder.remaining.is_empty() {
                return Ok(record);
            }
            if decoder.remaining.start > position {
                (position, empty_fetches) = (decoder.remaining.start, 0);
            } else if empty_fetches == EMPTY_FETCHES_MAX {
                return Err(ReadError::Failed(format!("the source returns no batch at offset {position}")));
            }
            let Some(fetched) = Box::pin(self.fetch(position, isolation)).await? else { continue };
            empty_fetches += 1;
            decoder.load(fetched.records, fetched.aborted);
        }
    }

    async fn offset(&mut self, spec: OffsetSpec) -> Result<Offset, ReadError> {
        loop {
            let (partition, leader, mut connection) = self.connect().await?;
            match connection.list_offsets(&[partition], spec).await.map(|mut offsets| offsets.pop()) {
                Ok(Some(Ok(offset))) => {
                    self.keep(leader, connection);
                    return Ok(offset);
                }
                Ok(Some(Err(code))) => self.retry_after_code(code).await?,
                Ok(None) => self.retry_after(format!("{leader} returned no offset")).await?,
                Err(error) => self.retry_after(error.to_string()).await?,
            }
        }
    }

    /// Returns `None` if the fetch must be repeated.
    async fn fetch(
        &mut self,
        offset: Offset,
        isolation: IsolationLevel,
    ) -> Result<Option<Fetched>, ReadError> {
        let (partition, leader, mut connection) = self.connect().await?;
        let response = match isolation == IsolationLevel::ReadCommitted {
            true => connection.fetch_committed(&[(partition, offset)], FETCH_LIMITS).await,
            false => connection.fetch(&[(partition, offset)], FETCH_LIMITS).await,
        };
        match response.map(|mut response| (response.partitions.pop(), response.is_throttled)) {
            Ok((Some((_, Ok(fetched))), is_throttled)) => {
                self.keep(leader, connection);
                return Ok((!is_throttled || !fetched.records.is_empty()).then_some(fetched));
            }
            Ok((Some((_, Err(code))), _)) => self.retry_after_code(code).await?,
            Ok((None, true)) => self.keep(leader, connection),
            Ok((None, false)) => {
                self.retry_after(format!("{leader} returns no batch at offset {offset}")).await?
            }
            Err(error) => self.retry_after(error.to_string()).await?,
        }
        Ok(None)
    }

    /// Takes a connection to the partition's leader. A successful request returns it with [`SourceLog::keep`].
    async fn connect(&mut self) -> Result<(SourcePartition, HostPort, Connection), ReadError> {
        loop {
            let Some((partition, Some(leader))) = self.metadata.partition(self.topic, self.index) else {
                self.retry_after("the source's partition has no leader".to_owned()).await?;
                continue;
            };
            let connection = match self.connections.open.remove(leader) {
                Some(connection) => Ok(connection),
                None => self.source.connect(leader).await,
            };
            match connection {
                Ok(connection) => return Ok((partition, leader.clone(), connection)),
                Err(error) => self.retry_after(error.to_string()).await?,
            }
        }
    }

    fn keep(&mut self, leader: HostPort, connection: Connection) {
        self.connections.open.insert(leader, connection);
        self.connections.failing_since = None;
    }

    async fn retry_after_code(&mut self, code: ResponseError) -> Result<(), ReadError> {
        let why = format!("the source refuses to read: {}", explain(code));
        match code {
            ResponseError::OffsetOutOfRange => Err(ReadError::Trimmed),
            _ if code.is_retriable() => self.retry_after(why).await,
            _ => Err(ReadError::Failed(why)),
        }
    }

    /// Looks up the leader again, or fails with `why` once the time for retries is over.
    async fn retry_after(&mut self, why: String) -> Result<(), ReadError> {
        match self.connections.failing_since {
            None => self.connections.failing_since = Some(tokio::time::Instant::now()),
            Some(since) if since.elapsed() > RETRY_TIMEOUT => return Err(ReadError::Failed(why)),
            Some(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
        if let Ok(metadata) = self.source.metadata(Some(&[self.topic.to_owned()])).await {
            self.metadata = Arc::new(metadata);
        }
        Ok(())
    }
}

pub(super) struct MirrorLog<'a> {
    pub client: &'a Client,
    pub topic: &'a str,
    pub index: PartitionIndex,
}

impl MirrorLog<'_> {
    pub(super) async fn bounds(&self) -> Result<Bounds, ReadError> {
        let (admin, end) = (self.client.admin(), [(self.index, Position::End)]);
        let found = admin.list_offsets_with(self.topic, end, IsolationLevel::ReadCommitted).await;
        let found = found.map_err(ConsumeError::from)?.pop();
        let found =
            found.ok_or_else(|| ReadError::Failed("the mirror's leader returned no offset".to_owned()))?;
        Ok(Bounds { start: found.log_start, last_stable: found.offset, end: found.high_watermark })
    }

    pub(super) async fn read(
        &self,
        offsets: Range<Offset>,
        isolation: IsolationLevel,
    ) -> Result<MirrorRecords, ReadError> {
        let consumer = self.client.consumer().topic(self.topic).partitions([self.index]);
        // A consumer that does not follow would stop early at a new leader's lower high watermark.
        let consumer =
            consumer.from(Position::Offset(offsets.start)).until(Position::Offset(offsets.end)).follow(true);
        let consumer =
            consumer.isolation_level(isolation).memory_bytes(READ_BYTES).retry_timeout(RETRY_TIMEOUT);
        Ok(MirrorRecords { consumer: consumer.build().await?, unreadable: None })
    }
}

pub(super) struct MirrorRecords {
    consumer: Consumer,
    /// The first batch with malformed records.
    pub unreadable: Option<Offset>,
}

impl MirrorRecords {
    pub(super) async fn next(&mut self) -> Result<Option<RecordView>, ReadError> {
        loop {
            match self.consumer.try_next().await {
                Ok(Some(ConsumedRecord { offset, timestamp, key, value, headers, .. })) => {
                    return Ok(Some(RecordView { offset, timestamp, key, value, headers }));
                }
                Ok(None) => return Ok(None),
                Err(ConsumeError::UnreadableBatch { base_offset, .. }) => {
                    self.unreadable = self.unreadable.or(Some(base_offset));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
