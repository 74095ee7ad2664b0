//! Idempotent producers: InitProducerId assigns their ids, and DescribeProducers lists those of a replica.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, InitProducerIdResponse, ProducerId, TopicName,
};
use quire_engine::controller::check_topic_name;
use quire_engine::producer::ProducerDescription;
use quire_handlers::authorized::{AuthorizedTopic, ToConsume};
use quire_handlers::{describe, producer_ids};
use quire_protocol::limits;
use quire_shard::error::RequestError;

use super::client::Client;
use super::errors::{self, Failure, RequestKind};
use super::partitions;

/// Always returns a new id with epoch 0, whatever id the producer had before.
pub(super) async fn init_producer_id(client: &Client) -> InitProducerIdResponse {
    let failed = |error_code| {
        InitProducerIdResponse::default()
            .with_error_code(error_code)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    };
    match producer_ids::next_id_if_producer(&client.caller).await {
        Ok(id) => InitProducerIdResponse::default().with_producer_id(ProducerId(id.0 as i64)),
        Err(error) => failed(errors::error_code(error.code, RequestKind::ProducerId)),
    }
}

/// Handles DescribeProducers, with one result for each distinct partition. Followers respond too.
pub(super) async fn describe(
    client: &Client,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut wanted = BTreeMap::<TopicName, BTreeSet<i32>>::new();
    for topic in request.topics {
        wanted.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    let mut topics = Vec::new();
    let mut room = Some(limits::KAFKA_DESCRIBED_PRODUCERS_MAX);
    for (name, indexes) in wanted {
        let topic = match check_topic_name(&name) {
            Ok(_) => partitions::authorize_consume(client, &name),
            Err(_) => Err(errors::INVALID_TOPIC),
        };
        let mut results = Vec::new();
        for index in indexes {
            let result = PartitionResponse::default().with_partition_index(index);
            results.push(match topic {
                Err(error_code) => result.with_error_code(error_code),
                Ok(topic) => match replica_producers(client, topic, index, &mut room).await {
                    Ok(producers) => {
                        result.with_active_producers(producers.iter().map(producer_state).collect())
                    }
                    Err(Failure { error_code, message }) => {
                        result.with_error_code(error_code).with_error_message(Some(message.into()))
                    }
                },
            });
        }
        topics.push(TopicResponse::default().with_name(name).with_partitions(results));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

/// `room` is the number of producers that still fit into the response, or `None` once a partition did not fit.
async fn replica_producers(
    client: &Client,
    topic: AuthorizedTopic<'_, ToConsume>,
    index: i32,
    room: &mut Option<usize>,
) -> Result<Vec<ProducerDescription>, Failure> {
    let failure =
        |error: RequestError| Failure::new(errors::error_code(error.code, RequestKind::Fetch), error.message);
    let too_many =
        || Failure::new(errors::POLICY_VIOLATION, "too many producers; ask for fewer partitions at once");
    let left = room.ok_or_else(too_many)?;
    let id = partitions::topic_partition(topic.id(), index);
    client.check_leader_known(id).map_err(failure)?;
    let partition = topic.local_replica(id.partition).map_err(failure)?;
    let producers = describe::producers(&partition).await.map_err(failure)?;
    *room = left.checked_sub(producers.len());
    room.map(|_| producers).ok_or_else(too_many)
}

/// A marker stores its transaction's number as the coordinator epoch.
fn producer_state(producer: &ProducerDescription) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(producer.id.0 as i64))
        .with_producer_epoch(producer.epoch.0.into())
        .with_last_sequence(producer.last_sequence.map_or(-1, |sequence| sequence.0 as i32))
        .with_last_timestamp(producer.appended_at.0)
        .with_coordinator_epoch(producer.last_ended.map_or(-1, |number| number.0 as i32))
        .with_current_txn_start_offset(producer.open_since.map_or(-1, |offset| offset.0 as i64))
}
