//! ListOffsets: where a partition begins and ends, and where a time is.

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use quire_engine::controller::image::Operation;
use quire_protocol::{Offset, Timestamp, TopicId};

use super::client::Client;
use super::errors::{self, About};
use super::partitions::{self, Named};
use crate::error::RequestError;
use crate::handlers::caller::Caller;
use crate::handlers::offsets::{self, Found};
use crate::shard::PartitionHandle;

/// The first version whose answers have a leader epoch.
const HAS_EPOCH: i16 = 4;
/// The first version whose clients know the error of a leader that has just begun.
const KNOWS_UNAVAILABLE_OFFSETS: i16 = 5;
/// Times that stand for something else.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const OF_MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// Each partition is answered by itself. The replica id is ignored: replicas use another protocol, and Kafka accepts any.
pub(super) async fn list(client: &Client, asked: ListOffsetsRequest, version: i16) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(asked.topics.len());
    for ListOffsetsTopic { name, partitions, .. } in asked.topics {
        let found = partitions::resolve(client, Named::Name(&name), Operation::Consume);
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
    topic: TopicId,
    asked: &ListOffsetsPartition,
) -> ListOffsetsPartitionResponse {
    let id = partitions::partition(topic, asked.partition_index);
    let partition = match partitions::led(client, id, asked.current_leader_epoch) {
        Ok(partition) => partition,
        Err(number) => return refused(asked, number),
    };
    match find(client, &partition, asked.timestamp).await {
        Ok(None) => refused(asked, errors::NONE),
        Ok(Some(Found { offset, timestamp })) => {
            let epochs = partition.reader().epochs();
            let epoch = epochs.epoch_at(offset).unwrap_or_else(|| partition.leader_epoch());
            refused(asked, errors::NONE)
                .with_offset(offset.0 as i64)
                .with_timestamp(timestamp.0)
                .with_leader_epoch(epoch.0 as i32)
        }
        Err(number) => refused(asked, number),
    }
}

/// `None` where nothing is that late.
async fn find(client: &Client, partition: &PartitionHandle, time: i64) -> Result<Option<Found>, i16> {
    let caller = &client.caller;
    let at = |offset: Offset| Ok(Some(Found { offset, timestamp: Timestamp::NONE }));
    let number = |error: RequestError| errors::number(error.code, About::Offsets);
    if matches!(time, EARLIEST | EARLIEST_LOCAL) {
        return at(partition.reader().log_start());
    }
    offsets::end_is_known(partition).map_err(number)?;
    match time {
        LATEST => at(partition.reader().high_watermark()),
        // Nothing is kept elsewhere.
        LATEST_TIERED => Ok(None),
        OF_MAX_TIMESTAMP => with_max_timestamp(caller, partition).await.map_err(number),
        ..0 => Err(errors::UNSUPPORTED_VERSION),
        time => first_at(caller, partition, time).await.map_err(number),
    }
}

async fn first_at(
    caller: &Caller,
    partition: &PartitionHandle,
    time: i64,
) -> Result<Option<Found>, RequestError> {
    let found = offsets::at_time(caller, partition, Timestamp(time)).await?;
    Ok(Some(found).filter(|found| found.timestamp != Timestamp::NONE))
}

/// The log's latest timestamp may be of a record that is deleted or not committed yet. Then the latest readable one is found by halving.
async fn with_max_timestamp(
    caller: &Caller,
    partition: &PartitionHandle,
) -> Result<Option<Found>, RequestError> {
    let (mut low, mut high) = (0, partition.reader().max_timestamp().map_or(-1, |latest| latest.0));
    let (mut sought, mut best) = (high, None);
    while low <= high {
        match first_at(caller, partition, sought).await? {
            Some(found) if found.timestamp.0 >= high => return Ok(Some(found)),
            Some(found) => (low, best) = (found.timestamp.0.max(sought) + 1, Some(found)),
            None => high = sought - 1,
        }
        sought = i64::midpoint(low, high);
    }
    Ok(best)
}
