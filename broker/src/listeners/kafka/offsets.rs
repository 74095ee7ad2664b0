//! ListOffsets: a partition's earliest and latest offset, and lookups by timestamp.

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use quire_protocol::{Offset, Timestamp};

use super::client::Client;
use super::errors::{self, About};
use super::partitions;
use crate::error::RequestError;
use crate::handlers::authorized::{AuthorizedTopic, ReadablePartition, ToConsume};
use crate::handlers::offsets::Found;

/// The first version whose responses have a leader epoch.
const HAS_EPOCH: i16 = 4;
/// The first version whose clients handle OFFSET_NOT_AVAILABLE, which a new leader returns.
const KNOWS_UNAVAILABLE_OFFSETS: i16 = 5;
/// Timestamps with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const OF_MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// Returns one result for each partition. The replica id is ignored: replicas use another protocol, and Kafka
/// accepts any.
pub(super) async fn list(client: &Client, asked: ListOffsetsRequest, version: i16) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(asked.topics.len());
    for ListOffsetsTopic { name, partitions, .. } in asked.topics {
        let found = partitions::consumable(client, &name);
        let mut answers = Vec::with_capacity(partitions.len());
        for partition in partitions {
            answers.push(match found {
                Ok(topic) => {
                    let mut answer = answer(client, topic, &partition).await;
                    if version < KNOWS_UNAVAILABLE_OFFSETS
                        && answer.error_code == errors::OFFSET_NOT_AVAILABLE
                    {
                        answer.error_code = errors::LEADER_NOT_AVAILABLE;
                    }
                    if version < HAS_EPOCH { answer.with_leader_epoch(-1) } else { answer }
                }
                Err(number) => refused(&partition, number),
            });
        }
        topics.push(ListOffsetsTopicResponse::default().with_name(name).with_partitions(answers));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

fn refused(asked: &ListOffsetsPartition, number: i16) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_error_code(number)
}

async fn answer(
    client: &Client,
    topic: AuthorizedTopic<'_, ToConsume>,
    asked: &ListOffsetsPartition,
) -> ListOffsetsPartitionResponse {
    let partition = match partitions::led(client, topic, asked.partition_index, asked.current_leader_epoch) {
        Ok(partition) => partition,
        Err(number) => return refused(asked, number),
    };
    match find(&partition, asked.timestamp).await {
        Ok(None) => refused(asked, errors::NONE),
        Ok(Some(Found { offset, timestamp })) => refused(asked, errors::NONE)
            .with_offset(offset.0 as i64)
            .with_timestamp(timestamp.0)
            .with_leader_epoch(partition.epoch_at(offset).0 as i32),
        Err(number) => refused(asked, number),
    }
}

/// Returns `None` if no record matches.
async fn find(partition: &ReadablePartition<'_>, time: i64) -> Result<Option<Found>, i16> {
    let at = |offset: Offset| Ok(Some(Found { offset, timestamp: Timestamp::NONE }));
    let number = |error: RequestError| errors::number(error.code, About::Offsets);
    if matches!(time, EARLIEST | EARLIEST_LOCAL) {
        return at(partition.log_start());
    }
    partition.check_end_known().map_err(number)?;
    match time {
        LATEST => at(partition.readable_end()),
        // There is no tiered storage.
        LATEST_TIERED => Ok(None),
        OF_MAX_TIMESTAMP => partition.with_max_timestamp().await.map_err(number),
        ..0 => Err(errors::UNSUPPORTED_VERSION),
        time => partition.first_at(time).await.map_err(number),
    }
}
