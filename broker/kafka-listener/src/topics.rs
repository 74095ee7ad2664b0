//! CreateTopics, CreatePartitions and DeleteTopics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    BrokerId as NodeId, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, TopicName,
};
use quire_engine::controller::CreateTopic;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::acls::Resource;
use quire_handlers::{deletion, describe, topics};
use quire_protocol::acl::Operation;
use quire_protocol::topic_config::kafka;
use quire_protocol::{BrokerId, CollectBTree, ErrorCode, limits};
use quire_shard::error::RequestError;
use tokio::time::timeout;
use uuid::Uuid;

use super::client::Client;
use super::concurrently::concurrently;
use super::configs;
use super::errors::{self, Failure, reject_duplicates};
use super::metadata::{public_uuid, str_bytes, topic_id};

/// From this version on topics to delete may be named by their id.
const DELETE_BY_ID_VERSION: i16 = 6;

/// A shorter timeout would abandon proposals faster than the controller decides them.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The replicas of each new partition, if the client chose them.
type Assignment = Option<Vec<Vec<BrokerId>>>;

/// Returns one result for each topic, once all its partitions can be used.
pub(super) async fn create(client: &Client, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let timeout_ms = request.timeout_ms;
    let validate_only = request.validate_only;
    let topics = reject_duplicates(request.topics, |topic| topic.name.clone());
    let results = concurrently(topics, |(name, topic)| async move {
        let written = topic.as_ref().map(|topic| topic.configs.clone()).unwrap_or_default();
        let creating = async { create_one(client, topic?, validate_only).await };
        let result = CreatableTopicResult::default().with_name(name);
        match with_timeout(timeout_ms, creating).await {
            Ok(topic) if !is_permitted(client, Operation::DescribeConfigs, &topic.name) => result
                .with_error_message(None)
                .with_topic_id(public_uuid(&topic))
                .with_topic_config_error_code(errors::TOPIC_AUTHORIZATION_FAILED),
            Ok(topic) => describe_created(result, &topic, &written),
            Err(failure) => result
                .with_error_code(failure.error_code)
                .with_error_message(Some(str_bytes(&failure.message))),
        }
    });
    CreateTopicsResponse::default().with_topics(results.await)
}

async fn create_one(
    client: &Client,
    mut request: CreatableTopic,
    validate_only: bool,
) -> Result<Arc<Topic>, Failure> {
    topics::find_for_admin(&client.caller, Operation::Create, &request.name)?;
    let chosen = manual_assignment(&mut request)?;
    let partitions = match (&chosen, request.num_partitions) {
        (Some(chosen), _) => chosen.len() as u32,
        (None, -1) => default_partitions(client),
        // The controller rejects 0, but only after checking whether the topic exists.
        (None, count) => count.max(0) as u32,
    };
    let replicas = match request.replication_factor {
        -1 => chosen.iter().flatten().next().map(|first| first.len() as u32),
        count => Some(count.max(0) as u32),
    };
    let mut config = BTreeMap::new();
    for setting in request.configs {
        let value =
            setting.value.ok_or_else(|| Failure::new(errors::INVALID_CONFIG, "a setting has no value"))?;
        config.insert(setting.name.to_string(), value.to_string());
    }
    let image = client.caller.image();
    let count = replicas.unwrap_or_else(|| image.topic_defaults().replicas(image.brokers().len()));
    let config = config.into_iter().map(|(key, value)| kafka::to_request(key, value, count)).collect_map();
    let create = CreateTopic {
        name: request.name.to_string(),
        partitions,
        replicas,
        config,
        validate_only,
        creator: None,
        is_automatic: false,
    };
    let is_chosen = chosen.is_some();
    topics::create_with_replicas(&client.caller, create, chosen)
        .await
        .map_err(|error| creation_failure(error, partitions, is_chosen))
}

fn manual_assignment(request: &mut CreatableTopic) -> Result<Assignment, Failure> {
    if request.assignments.is_empty() {
        return Ok(None);
    }
    if (request.num_partitions, request.replication_factor) != (-1, -1) {
        return Err(Failure::new(errors::INVALID_REQUEST, "give either counts or an assignment, not both"));
    }
    request.assignments.sort_by_key(|assignment| assignment.partition_index);
    if !request.assignments.iter().zip(0..).all(|(assignment, index)| assignment.partition_index == index) {
        return Err(Failure::new(
            errors::INVALID_REPLICA_ASSIGNMENT,
            "partitions are numbered from 0, without a gap",
        ));
    }
    Ok(Some(request.assignments.iter().map(|assignment| broker_ids(&assignment.broker_ids)).collect()))
}

fn broker_ids(nodes: &[NodeId]) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.0 as u32)).collect()
}

fn creation_failure(error: RequestError, partitions: u32, is_chosen: bool) -> Failure {
    match error.code {
        ErrorCode::InvalidPartitionCount if partitions > limits::TOPIC_PARTITIONS_MAX => {
            Failure::new(errors::POLICY_VIOLATION, error.message)
        }
        ErrorCode::InvalidReplicaCount | ErrorCode::UnknownBroker if is_chosen => {
            Failure::new(errors::INVALID_REPLICA_ASSIGNMENT, error.message)
        }
        _ => error.into(),
    }
}

/// Returns the cluster's default partition count, or else this broker's.
pub(super) fn default_partitions(client: &Client) -> u32 {
    let context = &client.caller.context;
    context.image().topic_defaults().partitions().unwrap_or(context.settings.kafka.default_partitions)
}

/// Like Kafka, echoes the request's settings as the client wrote them.
fn describe_created(
    result: CreatableTopicResult,
    topic: &Topic,
    written: &[CreatableTopicConfig],
) -> CreatableTopicResult {
    let configs = configs::topic_entries(topic).into_iter().map(|entry| {
        let written =
            written.iter().rfind(|one| one.name.as_str() == entry.name).and_then(|one| one.value.clone());
        CreatableTopicConfigs::default()
            .with_read_only(entry.is_read_only())
            .with_name(entry.name.into())
            .with_value(written.or_else(|| Some(entry.value.into())))
            .with_config_source(entry.source)
    });
    result
        .with_error_message(None)
        .with_topic_id(public_uuid(topic))
        .with_num_partitions(topic.partitions.len() as i32)
        .with_replication_factor(topic.replicas as i16)
        .with_configs(Some(configs.collect()))
}

/// Handles CreatePartitions. Returns one result for each topic, once the new partitions can be used.
pub(super) async fn create_partitions(
    client: &Client,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let timeout_ms = request.timeout_ms;
    let validate_only = request.validate_only;
    let topics = reject_duplicates(request.topics, |topic| topic.name.clone());
    let results = concurrently(topics, |(name, topic)| async move {
        let growing = async { add_topic_partitions(client, topic?, validate_only).await };
        let (error_code, message) = Failure::code_and_message(with_timeout(timeout_ms, growing).await.err());
        CreatePartitionsTopicResult::default()
            .with_name(name)
            .with_error_code(error_code)
            .with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(results.await)
}

async fn add_topic_partitions(
    client: &Client,
    request: CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), Failure> {
    let known = topics::find_for_admin(&client.caller, Operation::Alter, &request.name)?;
    let count = request.count.max(0) as u32;
    if known.is_some_and(|topic| topic.partitions.len() == count as usize) {
        return Err(Failure::new(
            errors::INVALID_PARTITIONS,
            format!("the topic has {count} partitions already"),
        ));
    }
    let assignments = request.assignments.filter(|assignments| !assignments.is_empty());
    let chosen: Assignment =
        assignments.map(|all| all.iter().map(|one| broker_ids(&one.broker_ids)).collect());
    let is_chosen = chosen.is_some();
    topics::add_partitions(&client.caller, &request.name, count, chosen, validate_only)
        .await
        .map_err(|error| creation_failure(error, count, is_chosen))?;
    Ok(())
}

pub(super) async fn delete(
    client: &Client,
    request: DeleteTopicsRequest,
    version: i16,
) -> DeleteTopicsResponse {
    let named = |name: TopicName| DeleteTopicState::default().with_name(Some(name));
    let topics = match version >= DELETE_BY_ID_VERSION {
        true => request.topics,
        false => request.topic_names.into_iter().map(named).collect(),
    };
    let timeout_ms = request.timeout_ms;
    let topics = reject_duplicates(topics, |topic| (topic.name.clone(), topic.topic_id));
    let results = concurrently(topics, |((name, id), topic)| async move {
        let deleting = async { delete_one(client, topic?).await };
        let result = DeletableTopicResult::default();
        match with_timeout(timeout_ms, deleting).await {
            Ok((name, id)) => result.with_name(Some(TopicName(str_bytes(&name)))).with_topic_id(id),
            Err(failure) => result
                .with_name(name.or_else(|| {
                    visible_name(client, id)
                        .filter(|_| failure.error_code == errors::TOPIC_AUTHORIZATION_FAILED)
                }))
                .with_topic_id(id)
                .with_error_code(failure.error_code)
                .with_error_message((version >= 5).then(|| str_bytes(&failure.message))),
        }
    });
    DeleteTopicsResponse::default().with_responses(results.await)
}

/// Returns the name and id of the deleted topic.
async fn delete_one(client: &Client, request: DeleteTopicState) -> Result<(String, Uuid), Failure> {
    let image = client.caller.image();
    let unknown_id = || Failure::new(errors::UNKNOWN_TOPIC_ID, "no topic has this id");
    let name = match (&request.name, request.topic_id.is_nil()) {
        (Some(name), true) => name.to_string(),
        (None, false) => {
            image.topic(topic_id(&image, request.topic_id)).ok_or_else(unknown_id)?.name.to_string()
        }
        _ => return Err(Failure::new(errors::INVALID_REQUEST, "give either the topic's name or its id")),
    };
    let is_visible = is_permitted(client, Operation::Describe, &name);
    if is_visible && image.topic_named(&name).is_none() && !is_permitted(client, Operation::Delete, &name) {
        return Err(Failure::new(errors::UNKNOWN_TOPIC_OR_PARTITION, "no topic has this name"));
    }
    let id = image.topic_named(&name).map_or(request.topic_id, |topic| public_uuid(topic));
    let deleted = match image.topic_named(&name) {
        Some(topic) if request.name.is_none() => deletion::delete_by_id(&client.caller, topic).await,
        _ => deletion::delete(&client.caller, &name).await,
    };
    match deleted {
        Ok(()) => Ok((name, id)),
        Err(error) if request.name.is_none() && error.code == ErrorCode::UnknownTopic => Err(unknown_id()),
        // The error's message has the name.
        Err(error) if request.name.is_none() && !is_visible => {
            Err(Failure { message: "cannot delete the topic with this id".to_owned(), ..error.into() })
        }
        Err(error) => Err(error.into()),
    }
}

fn visible_name(client: &Client, id: Uuid) -> Option<TopicName> {
    let image = client.caller.image();
    let name = &image.topic(topic_id(&image, id))?.name;
    is_permitted(client, Operation::Describe, name).then(|| TopicName(str_bytes(name)))
}

fn is_permitted(client: &Client, operation: Operation, topic: &str) -> bool {
    describe::is_permitted(&client.caller, &client.caller.image(), operation, Resource::Topic(topic))
}

async fn with_timeout<T>(
    timeout_ms: i32,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    // A client that gives no timeout still wants the work done.
    let time =
        if timeout_ms > 0 { Duration::from_millis(timeout_ms as u64) } else { limits::MESSAGE_TIME_MAX };
    timeout(time.max(TIMEOUT_MIN), work).await.unwrap_or_else(|_| {
        Err(RequestError::new(ErrorCode::TimedOut, "the request's time is over; it may take effect yet")
            .into())
    })
}
