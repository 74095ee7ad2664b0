//! Fetches records from a source's broker. They stay slices of the buffer that the response was read into.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_response::PartitionData;
use quire_kafka::ResponseLimits;
use quire_protocol::Offset;

use super::session::SessionOptions;
use super::{
    Connection, NO_VALID_RESULT, ResponseError, SourceError, SourcePartition, check_code, parse_offset,
};

/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 13;
/// The most bytes of a response for one partition without records, with its topic's name.
const PARTITION_HEAD_BYTES: usize = 384;

/// The limits of one fetch. The first batch of a response may exceed both sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchLimits {
    /// How long the source waits for a first record.
    pub wait: Duration,
    /// For the records of all partitions.
    pub bytes_max: usize,
    /// For the records of each partition.
    pub partition_bytes_max: usize,
}

/// The response to a fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchResult {
    /// Whether a quota applied. An absent partition may then have changed, and the next request waits.
    pub is_throttled: bool,
    /// The results, each with its partition's position in the request. No position occurs twice.
    pub partitions: Vec<(usize, Result<Fetched, ResponseError>)>,
}

/// The result for one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fetched {
    /// The source's log start; 0 if it reports none.
    pub log_start: Offset,
    /// The source's high watermark.
    pub high_watermark: Offset,
    /// The source's last stable offset; the high watermark if it reports none.
    pub last_stable: Offset,
    /// In a committed fetch: the producer id and first offset of each aborted transaction, by offset.
    pub aborted: Vec<(i64, Offset)>,
    /// Unchecked batches. The last may be cut off, and so may one that is larger than Quire stores.
    pub records: Bytes,
}

impl Connection {
    /// Fetches up to the high watermarks. A partition may be absent if the previous fetch named it too, it has no records in this
    /// response, and the source's offsets for it are unchanged.
    pub async fn fetch(
        &mut self,
        wanted: &[(SourcePartition, Offset)],
        limits: FetchLimits,
    ) -> Result<FetchResult, SourceError> {
        self.fetch_with(wanted, limits, false).await
    }

    /// Fetches up to the last stable offsets, without a session. Every partition has a result, unless the fetch is throttled.
    pub async fn fetch_committed(
        &mut self,
        wanted: &[(SourcePartition, Offset)],
        limits: FetchLimits,
    ) -> Result<FetchResult, SourceError> {
        self.fetch_with(wanted, limits, true).await
    }

    async fn fetch_with(
        &mut self,
        wanted: &[(SourcePartition, Offset)],
        limits: FetchLimits,
        is_committed: bool,
    ) -> Result<FetchResult, SourceError> {
        let mut version =
            self.client.version::<FetchRequest>().map_err(|error| self.broker.failure(&error))?;
        if wanted.iter().any(|(partition, _)| partition.topic_id.is_none()) {
            version = version.min(TOPIC_ID_VERSION - 1);
        }
        let bytes_max = limits.bytes_max.try_into().unwrap_or(i32::MAX);
        let options = SessionOptions {
            is_enabled: !is_committed,
            uses_topic_ids: version >= TOPIC_ID_VERSION,
            partition_bytes_max: limits.partition_bytes_max.try_into().unwrap_or(i32::MAX),
        };
        let response_limits = ResponseLimits {
            wait: limits.wait,
            bytes_max: bytes_max as usize + (wanted.len() + 1) * PARTITION_HEAD_BYTES,
            has_batches: true,
        };
        loop {
            let request = self
                .session
                .next_request(wanted, options)
                .with_max_wait_ms(limits.wait.as_millis().try_into().unwrap_or(i32::MAX))
                .with_min_bytes(1)
                .with_max_bytes(bytes_max)
                .with_isolation_level(is_committed.into());
            let response = self.client.call_with(&request, version, response_limits).await;
            match self.session.on_response(&request, response.map_err(|error| self.broker.failure(&error))?) {
                // The source has dropped the session. The next request is a full one.
                Err(_) if request.session_epoch > 0 => {}
                result => return result.map_err(|code| self.broker.refusal("fetch", code)),
            }
        }
    }
}

impl Fetched {
    pub(super) fn parse(data: PartitionData) -> Result<Fetched, ResponseError> {
        check_code(data.error_code)?;
        let log_start = parse_offset(data.log_start_offset).unwrap_or_default();
        let high_watermark =
            parse_offset(data.high_watermark).filter(|end| *end >= log_start).ok_or(NO_VALID_RESULT)?;
        let last_stable = parse_offset(data.last_stable_offset).unwrap_or(high_watermark).min(high_watermark);
        let aborted = data
            .aborted_transactions
            .iter()
            .flatten()
            .map(|aborted| Some((aborted.producer_id.0, parse_offset(aborted.first_offset)?)));
        let mut aborted: Vec<_> = aborted.collect::<Option<_>>().ok_or(NO_VALID_RESULT)?;
        aborted.sort_by_key(|(_, first)| *first);
        Ok(Fetched {
            log_start,
            high_watermark,
            last_stable,
            aborted,
            records: data.records.unwrap_or_default(),
        })
    }
}
