//! ListOffsets: a partition's earliest and latest offset, and lookups by timestamp.

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use quire_handlers::authorized::{AuthorizedPartition, AuthorizedTopic, ToDescribe};
use quire_handlers::offsets::{FoundOffset, look_up_all};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, Timestamp};
use quire_shard::error::RequestError;

use super::client::Client;
use super::errors::{self, RequestKind};
use super::partitions;

/// The first version whose responses have a leader epoch.
const LEADER_EPOCH_VERSION: i16 = 4;
/// The first version whose clients handle OFFSET_NOT_AVAILABLE, which a new leader returns.
const OFFSET_NOT_AVAILABLE_VERSION: i16 = 5;
/// Timestamps with a special meaning.
const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// Returns one result per partition. The replica id is ignored: replicas use QUIC, and Kafka accepts any.
pub(super) async fn list(
    client: &Client,
    client_id: &str,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let isolation = partitions::isolation_level(request.isolation_level);
    let mut lookups = Vec::new();
    let mut topics = Vec::new();
    for ListOffsetsTopic { name, partitions, .. } in request.topics {
        let found = partitions::authorize_describe(client, &name);
        topics.push((name, partitions.len()));
        lookups.extend(partitions.into_iter().map(|partition| (found, partition)));
    }
    let results = look_up_all(lookups, |(found, partition)| async move {
        let mut response = match found {
            Ok(topic) => partition_response(client, topic, &partition, isolation).await,
            Err(error_code) => empty_response(&partition, error_code),
        };
        if let Ok(topic) = found
            && response.error_code == errors::NONE
        {
            let id = partitions::topic_partition(topic.id(), partition.partition_index);
            let end = (partition.timestamp == LATEST_TIMESTAMP).then_some(Offset(response.offset as u64));
            client.caller.context.features.gaps.on_offset_lookup(&client.caller, client_id, id, end);
        }
        if version < OFFSET_NOT_AVAILABLE_VERSION && response.error_code == errors::OFFSET_NOT_AVAILABLE {
            response.error_code = errors::LEADER_NOT_AVAILABLE;
        }
        if version < LEADER_EPOCH_VERSION { response.with_leader_epoch(-1) } else { response }
    });
    let mut results = results.await.into_iter();
    let topics = topics.into_iter().map(|(name, count)| {
        ListOffsetsTopicResponse::default()
            .with_name(name)
            .with_partitions(results.by_ref().take(count).collect())
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

fn empty_response(request: &ListOffsetsPartition, error_code: i16) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse::default()
        .with_partition_index(request.partition_index)
        .with_error_code(error_code)
}

async fn partition_response(
    client: &Client,
    topic: AuthorizedTopic<'_, ToDescribe>,
    request: &ListOffsetsPartition,
    isolation: IsolationLevel,
) -> ListOffsetsPartitionResponse {
    let partition =
        match partitions::led_partition(client, topic, request.partition_index, request.current_leader_epoch)
        {
            Ok(partition) => partition,
            Err(error_code) => return empty_response(request, error_code),
        };
    match find_offset(&partition, request.timestamp, isolation).await {
        Ok(None) => empty_response(request, errors::NONE),
        Ok(Some(FoundOffset { offset, timestamp })) => empty_response(request, errors::NONE)
            .with_offset(offset.0 as i64)
            .with_timestamp(timestamp.0)
            .with_leader_epoch(partition.epoch_at(offset).await.map_or(-1, |epoch| epoch.0 as i32)),
        Err(error_code) => empty_response(request, error_code),
    }
}

/// Looks up the offset for a ListOffsets timestamp; `None` if no record matches.
async fn find_offset(
    partition: &AuthorizedPartition<'_, ToDescribe>,
    time: i64,
    isolation: IsolationLevel,
) -> Result<Option<FoundOffset>, i16> {
    let at = |offset: Offset| Ok(Some(FoundOffset { offset, timestamp: Timestamp::NONE }));
    let error_code = |error: RequestError| errors::error_code(error.code, RequestKind::Offsets);
    if !matches!(time, EARLIEST_TIMESTAMP | EARLIEST_LOCAL) {
        partition.check_end_known().map_err(error_code)?;
    }
    match time {
        LATEST_TIMESTAMP => at(partition.readable_end(isolation)),
        EARLIEST_TIMESTAMP => at(partition.log_start()),
        EARLIEST_LOCAL => at(partition.local_log_start()),
        LATEST_TIERED => partition.last_archived_offset().map_or(Ok(None), at),
        MAX_TIMESTAMP => partition.max_timestamp_offset(isolation).await.map_err(error_code),
        ..0 => Err(errors::UNSUPPORTED_VERSION),
        time => partition.offset_for_time(time, isolation).await.map_err(error_code),
    }
}
