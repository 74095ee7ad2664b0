//! DescribeTopicPartitions: topics in the order of their names, in pages. Java's admin client uses it instead of Metadata.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition as PartitionResponse,
    DescribeTopicPartitionsResponseTopic as TopicResponse,
};
use kafka_protocol::messages::{
    BrokerId as NodeId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
};
use quire_engine::controller::check_topic_name;
use quire_engine::controller::image::{Image, Partition, Topic};
use quire_handlers::describe;
use quire_protocol::{CollectBTree, TopicPartition, is_internal_topic, limits};

use super::client::Client;
use super::metadata::{self, node_ids, public_uuid, str_bytes};
use super::{errors, operations};

/// Describes the named topics, or all if none is named, from the cursor on.
pub(super) fn describe(
    client: &Client,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let (caller, image) = (&client.caller, client.caller.image());
    let names: BTreeSet<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect_set();
    let cursor = request.cursor.as_ref().map(|cursor| (cursor.topic_name.as_str(), cursor.partition_index));
    if cursor.is_some_and(|(name, index)| index < 0 || !(names.is_empty() || names.contains(name))) {
        let topics = names.iter().map(|name| failed_topic(name, errors::INVALID_REQUEST));
        return DescribeTopicPartitionsResponse::default().with_topics(topics.collect());
    }
    let (first_name, first_index) = cursor.unwrap_or_default();
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    for name in names.iter().copied().filter(|name| *name >= first_name) {
        match describe::topic_by_name(caller, &image, name) {
            Ok(topic) => allowed.push((name, topic)),
            Err(_) => denied.push(failed_topic(name, errors::TOPIC_AUTHORIZATION_FAILED)),
        }
    }
    let mut room =
        (request.response_partition_limit.max(1) as usize).min(limits::KAFKA_DESCRIBED_PARTITIONS_MAX);
    if names.is_empty() {
        let later = image.topics_from(first_name).filter(|topic| describe::is_visible(caller, &image, topic));
        // Each topic but the cursor's fills some room, and one more is the next cursor.
        allowed.extend(later.take(room + 2).map(|topic| (&*topic.name, Some(topic))));
    }
    // The topic, or the permission, may be newer than an isolated broker's metadata.
    let is_incomplete =
        names.is_empty() || !denied.is_empty() || allowed.iter().any(|(_, topic)| topic.is_none());
    if is_incomplete && client.is_isolated() {
        client.close_soon.notify_one();
    }

    let mut response = DescribeTopicPartitionsResponse::default();
    for (name, topic) in allowed {
        let cursor_at =
            |index| Cursor::default().with_topic_name(TopicName(str_bytes(name))).with_partition_index(index);
        if room == 0 {
            response.next_cursor = Some(cursor_at(0));
            break;
        }
        let skipped = if name == first_name { first_index as usize } else { 0 };
        let mut rest = (skipped..).map_while(|index| topic?.partitions.get(index));
        let page: Vec<_> = rest.by_ref().take(room).collect();
        room -= page.len();
        let described = match topic {
            Some(topic) => TopicResponse::default()
                .with_name(Some(TopicName(str_bytes(name))))
                .with_topic_id(public_uuid(topic))
                .with_partitions(
                    page.iter().map(|one| describe_partition(client, &image, topic, one)).collect(),
                ),
            None if check_topic_name(name).is_err() => failed_topic(name, errors::INVALID_TOPIC),
            None if client.is_isolated() => failed_topic(name, errors::LEADER_NOT_AVAILABLE),
            None => failed_topic(name, errors::UNKNOWN_TOPIC_OR_PARTITION),
        };
        let operations = operations::allowed_on_topic(client, &image, name);
        response.topics.push(
            described.with_is_internal(is_internal_topic(name)).with_topic_authorized_operations(operations),
        );
        if let Some(next) = rest.next() {
            response.next_cursor = Some(cursor_at(next.index.0 as i32));
            break;
        }
    }
    response.topics.extend(denied);
    response
}

fn failed_topic(name: &str, error_code: i16) -> TopicResponse {
    TopicResponse::default().with_name(Some(TopicName(str_bytes(name)))).with_error_code(error_code)
}

/// Unlike in Metadata, a partition without a leader has no error code.
fn describe_partition(
    client: &Client,
    image: &Image,
    topic: &Topic,
    partition: &Partition,
) -> PartitionResponse {
    let described = metadata::describe_partition(client, image, partition);
    let is_leader_known =
        client.check_leader_known(TopicPartition { topic: topic.id, partition: partition.index });
    PartitionResponse::default()
        .with_partition_index(described.partition_index)
        .with_leader_id(is_leader_known.map_or(NodeId(-1), |()| described.leader_id))
        .with_leader_epoch(described.leader_epoch)
        .with_replica_nodes(described.replica_nodes)
        .with_isr_nodes(described.isr_nodes)
        .with_offline_replicas(described.offline_replicas)
        .with_eligible_leader_replicas(Some(node_ids(&partition.eligible)))
        // The controller keeps no list of formerly eligible replicas: an unclean election compares the logs.
        .with_last_known_elr(Some(Vec::new()))
}
