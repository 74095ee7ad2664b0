//! DeleteRecords: moves the log start of partitions. Kafka Streams purges its repartition topics with it.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};
use quire_handlers::internal_topics::{self, TopicChange};
use quire_handlers::topics;
use quire_handlers::trim::{self, TrimPoint, TrimRequest};
use quire_protocol::Offset;
use quire_protocol::acl::Operation;
use quire_shard::error::RequestError;

use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, RequestKind};
use super::partitions;

/// The offset that means the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Returns one result per partition. If a partition is named twice, the last offset counts, as in Kafka.
pub(super) async fn delete(client: &Client, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let follower_timeout =
        u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    let mut wanted = BTreeMap::<TopicName, BTreeMap<i32, i64>>::new();
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let offsets = topic.partitions.iter().map(|partition| (partition.partition_index, partition.offset));
        wanted.entry(topic.name).or_default().extend(offsets);
    }
    let topics = concurrently(Vec::from_iter(wanted), |(name, offsets)| async move {
        let starts = delete_in_topic(client, &name, &offsets, follower_timeout).await;
        let starts = starts.unwrap_or_else(|error_code| vec![Err(error_code); offsets.len()]);
        let partitions = offsets.keys().zip(starts).map(|(index, start)| {
            DeleteRecordsPartitionResult::default()
                .with_partition_index(*index)
                .with_low_watermark(start.map_or(-1, |start| start.0 as i64))
                .with_error_code(start.err().unwrap_or(errors::NONE))
        });
        DeleteRecordsTopicResult::default().with_name(name).with_partitions(partitions.collect())
    });
    DeleteRecordsResponse::default().with_topics(topics.await)
}

/// Returns the new log start of each partition, or Kafka's error code.
async fn delete_in_topic(
    client: &Client,
    name: &str,
    offsets: &BTreeMap<i32, i64>,
    follower_timeout: Option<Duration>,
) -> Result<Vec<Result<Offset, i16>>, i16> {
    let topic = topics::find_for_admin(&client.caller, Operation::Delete, name).map_err(error_code)?;
    let topic = topic.ok_or(errors::UNKNOWN_TOPIC_OR_PARTITION)?.id;
    internal_topics::check(&client.caller, name, TopicChange::Trim).map_err(|_| errors::INVALID_TOPIC)?;
    for index in offsets.keys() {
        client.check_leader_known(partitions::topic_partition(topic, *index)).map_err(error_code)?;
    }
    let before = offsets.iter().map(|(index, offset)| {
        let before = match *offset {
            HIGH_WATERMARK => TrimPoint::HighWatermark,
            // Any other negative offset wraps to a value beyond the end, and so is out of range.
            offset => TrimPoint::Offset(Offset(offset as u64)),
        };
        (partitions::topic_partition(topic, *index).partition, before)
    });
    let request = TrimRequest { topic, before: before.collect(), validate_only: false, follower_timeout };
    let starts = trim::trim(&client.caller, request).await.map_err(error_code)?;
    Ok(starts.into_iter().map(|start| start.map_err(error_code)).collect())
}

fn error_code(error: RequestError) -> i16 {
    errors::error_code(error.code, RequestKind::DeleteRecords)
}
