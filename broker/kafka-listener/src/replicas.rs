//! DescribeLogDirs and ListPartitionReassignments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, TopicName,
};
use quire_base::tasks::blocking;
use quire_engine::controller::image::{Image, Partition, Topic};
use quire_handlers::{describe, status};
use quire_protocol::TopicPartition;
use quire_protocol::acl::Operation;

use super::client::Client;
use super::errors;
use super::metadata::{node_ids, str_bytes};

/// Describes the broker's single log directory.
pub(super) async fn describe_log_dirs(
    client: &Client,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let image = client.caller.image();
    let Ok(is_shown) = describe::cluster_topic_filter(&client.caller, &image, Operation::Describe) else {
        return DescribeLogDirsResponse::default().with_error_code(errors::CLUSTER_AUTHORIZATION_FAILED);
    };
    let disk = Arc::clone(&client.listener.disk);
    let dir = status::data_dir(&client.caller);
    let shown = dir.as_ref().and_then(|dir| std::path::absolute(dir).ok()).unwrap_or_else(|| "data".into());
    let space =
        blocking(move || dir.map(|dir| [disk.total_bytes(&dir).ok(), disk.free_bytes(&dir).ok()])).await;
    let [total, usable] = space
        .unwrap_or_default()
        .map(|bytes| bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1));
    let named = request
        .topics
        .map(|topics| topics.into_iter().map(|topic| (topic.topic, topic.partitions)).collect());
    let topics = describe_partitions(&image, is_shown, named, |id, _| {
        let size = describe::replica_size(&client.caller.context, id)?;
        Some(
            DescribeLogDirsPartition::default()
                .with_partition_index(id.partition.0 as i32)
                .with_partition_size(size as i64),
        )
    });
    let topics = topics
        .into_iter()
        .map(|(name, held)| DescribeLogDirsTopic::default().with_name(name).with_partitions(held));
    let result = DescribeLogDirsResult::default()
        .with_log_dir(str_bytes(&shown.to_string_lossy()))
        .with_total_bytes(total)
        .with_usable_bytes(usable)
        .with_topics(topics.collect());
    DescribeLogDirsResponse::default().with_results(vec![result])
}

pub(super) fn list_reassignments(
    client: &Client,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let image = client.caller.image();
    let is_shown = match describe::cluster_topic_filter(&client.caller, &image, Operation::Describe) {
        Ok(is_shown) => is_shown,
        Err(error) => return refused_listing(request, error.message.into()),
    };
    let named = request
        .topics
        .map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect());
    let topics = describe_partitions(&image, is_shown, named, |id, partition| {
        partition.is_reassigning().then(|| {
            OngoingPartitionReassignment::default()
                .with_partition_index(id.partition.0 as i32)
                .with_replicas(node_ids(&partition.replicas))
                .with_adding_replicas(node_ids(&partition.adding))
                .with_removing_replicas(node_ids(&partition.removing))
        })
    });
    let topics = topics
        .into_iter()
        .map(|(name, moving)| OngoingTopicReassignment::default().with_name(name).with_partitions(moving));
    ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics.collect())
}

/// Like Kafka, repeats the request's partitions.
fn refused_listing(
    request: ListPartitionReassignmentsRequest,
    message: String,
) -> ListPartitionReassignmentsResponse {
    let topics = request.topics.into_iter().flatten().map(|topic| {
        let partitions = topic
            .partition_indexes
            .into_iter()
            .map(|index| OngoingPartitionReassignment::default().with_partition_index(index));
        OngoingTopicReassignment::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    ListPartitionReassignmentsResponse::default()
        .with_error_code(errors::CLUSTER_AUTHORIZATION_FAILED)
        .with_error_message(Some(message.into()))
        .with_topics(topics.collect())
}

/// Describes the named partitions, or all, of the shown topics. Omits topics with no result.
fn describe_partitions<T>(
    image: &Image,
    is_shown: impl Fn(&Topic) -> bool,
    named: Option<Vec<(TopicName, Vec<i32>)>>,
    describe: impl Fn(TopicPartition, &Partition) -> Option<T>,
) -> Vec<(TopicName, Vec<T>)> {
    let mut wanted = BTreeMap::<&str, BTreeSet<i32>>::new();
    for (name, indexes) in named.iter().flatten() {
        wanted.entry(name).or_default().extend(indexes);
    }
    let topics: Vec<_> = match named {
        Some(_) => wanted.keys().filter_map(|name| image.topic_named(name)).collect(),
        None => image.topics().collect(),
    };
    let topics = topics.into_iter().filter(|topic| is_shown(topic)).filter_map(|topic| {
        let indexes = wanted.get(&*topic.name);
        let partitions = topic
            .partitions
            .iter()
            .filter(|one| indexes.is_none_or(|indexes| indexes.contains(&(one.index.0 as i32))));
        let described: Vec<T> = partitions
            .filter_map(|one| describe(TopicPartition { topic: topic.id, partition: one.index }, one))
            .collect();
        (!described.is_empty()).then(|| (TopicName(str_bytes(&topic.name)), described))
    });
    topics.collect()
}
