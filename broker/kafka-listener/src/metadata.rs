//! Metadata and DescribeCluster, served from the metadata image.
//!
//! A request that names a topic may create it, as in Kafka. Each broker reports itself as the controller,
//! because it forwards requests to the real one.

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId as NodeId, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::image::{self, Image, Topic};
use quire_engine::controller::{CreateTopic, check_topic_name};
use quire_handlers::describe;
use quire_handlers::topics::{create_with_replicas, find_for_admin};
use quire_protocol::acl::Operation;
use quire_protocol::{BrokerId, ErrorCode, TopicId, TopicPartition, is_internal_topic};
use uuid::Uuid;

use super::addresses::Endpoint;
use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, RequestKind};
use super::{operations, topics};

/// From this version on, requests have `allow_auto_topic_creation`.
const AUTO_CREATION_FLAG_VERSION: i16 = 4;
/// From this version on, an unknown topic id gets a null name.
const NULL_TOPIC_NAME_VERSION: i16 = 12;
/// Kafka's endpoint types. Controllers have no endpoints of their own here.
const ENDPOINT_TYPE_BROKER: i8 = 1;
const ENDPOINT_TYPE_CONTROLLER: i8 = 2;
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;

pub(super) async fn describe(client: &Client, request: MetadataRequest, version: i16) -> MetadataResponse {
    let may_create =
        (request.allow_auto_topic_creation || version < AUTO_CREATION_FLAG_VERSION) && !client.is_isolated();
    let mut topics = match request.topics {
        Some(mut topics) if version > 0 || !topics.is_empty() => {
            // Drop duplicates, or the response could be far longer than the request.
            let mut seen = BTreeSet::new();
            topics.retain(|topic| seen.insert(requested_topic_name(topic).ok_or(topic.topic_id)));
            concurrently(topics, |topic| describe_topic(client, topic, may_create, version)).await
        }
        _ => {
            let image = client.caller.image();
            describe::visible_topics(&client.caller, &image)
                .map(|topic| describe_existing_topic(client, &image, topic))
                .collect()
        }
    };
    let image = client.caller.image();
    if request.include_topic_authorized_operations {
        let without_operations = [errors::TOPIC_AUTHORIZATION_FAILED, errors::UNKNOWN_TOPIC_ID];
        for topic in topics.iter_mut().filter(|topic| !without_operations.contains(&topic.error_code)) {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            topic.topic_authorized_operations = operations::allowed_on_topic(client, &image, name);
        }
    }
    let brokers = reachable_brokers(client, &image, false).map(|Endpoint { id, host, port, rack }| {
        MetadataResponseBroker::default().with_node_id(id).with_host(host).with_port(port).with_rack(rack)
    });
    MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(str_bytes(&client.caller.context.identity.cluster_id)))
        .with_controller_id(node_id(client.caller.context.identity.broker))
        .with_topics(topics)
        .with_cluster_authorized_operations(cluster_operations(
            client,
            &image,
            request.include_cluster_authorized_operations,
        ))
}

pub(super) fn describe_cluster(client: &Client, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != ENDPOINT_TYPE_BROKER {
        return DescribeClusterResponse::default()
            .with_error_code(match request.endpoint_type {
                ENDPOINT_TYPE_CONTROLLER => MISMATCHED_ENDPOINT_TYPE,
                _ => UNSUPPORTED_ENDPOINT_TYPE,
            })
            .with_error_message(Some(str_bytes("this is a broker: use --bootstrap-server")));
    }
    let image = client.caller.image();
    let brokers = reachable_brokers(client, &image, request.include_fenced_brokers).map(
        |Endpoint { id, host, port, rack }| {
            let is_fenced = request.include_fenced_brokers && !image.is_active(BrokerId(id.0 as u32));
            DescribeClusterBroker::default()
                .with_broker_id(id)
                .with_host(host)
                .with_port(port)
                .with_rack(rack)
                .with_is_fenced(is_fenced)
        },
    );
    DescribeClusterResponse::default()
        .with_cluster_authorized_operations(cluster_operations(
            client,
            &image,
            request.include_cluster_authorized_operations,
        ))
        .with_cluster_id(str_bytes(&client.caller.context.identity.cluster_id))
        .with_controller_id(node_id(client.caller.context.identity.broker))
        .with_brokers(brokers.collect())
}

fn cluster_operations(client: &Client, image: &Image, is_wanted: bool) -> i32 {
    if is_wanted { operations::allowed_on_cluster(client, image) } else { i32::MIN }
}

/// Returns the brokers the client can reach. Tools contact each one, and would wait for one that is down.
///
/// An isolated broker also lists the fenced brokers. They may be back by now, and the client needs another broker to move to.
fn reachable_brokers<'a>(
    client: &'a Client,
    image: &'a Image,
    with_fenced: bool,
) -> impl Iterator<Item = Endpoint> + 'a {
    let own = client.caller.context.identity.broker;
    let with_fenced = with_fenced || client.is_isolated();
    let there = image.brokers().filter(move |broker| with_fenced || broker.is_active() || broker.id == own);
    there.filter_map(|broker| client.endpoint(image, broker.id))
}

/// Returns `None` if the topic is named by its id. Java sends an empty name then, other clients null.
fn requested_topic_name(request: &MetadataRequestTopic) -> Option<TopicName> {
    request.name.clone().filter(|name| !name.is_empty() || request.topic_id.is_nil())
}

async fn describe_topic(
    client: &Client,
    request: MetadataRequestTopic,
    may_create: bool,
    version: i16,
) -> MetadataResponseTopic {
    let image = client.caller.image();
    let Some(name) = requested_topic_name(&request) else {
        let error_code = match image.topic(topic_id(&image, request.topic_id)) {
            None => errors::UNKNOWN_TOPIC_ID,
            Some(topic) if describe::topic_by_name(&client.caller, &image, &topic.name).is_err() => {
                errors::TOPIC_AUTHORIZATION_FAILED
            }
            Some(topic) => return describe_named_topic(client, &image, topic),
        };
        return MetadataResponseTopic::default()
            .with_error_code(error_code)
            .with_topic_id(request.topic_id)
            .with_name((version < NULL_TOPIC_NAME_VERSION).then(TopicName::default));
    };
    let failed = |error_code| {
        MetadataResponseTopic::default().with_error_code(error_code).with_name(Some(name.clone()))
    };
    match describe::topic_by_name(&client.caller, &image, &name) {
        Err(_) => return failed(errors::TOPIC_AUTHORIZATION_FAILED),
        Ok(Some(topic)) => return describe_named_topic(client, &image, topic),
        Ok(None) => {}
    }
    let is_wanted = may_create && client.caller.context.settings.kafka.auto_create_topics;
    if is_wanted && find_for_admin(&client.caller, Operation::Create, &name).is_err() {
        return failed(errors::TOPIC_AUTHORIZATION_FAILED);
    }
    if check_topic_name(&name).is_err() {
        return failed(errors::INVALID_TOPIC);
    }
    if !is_wanted {
        return failed(errors::UNKNOWN_TOPIC_OR_PARTITION);
    }
    let create = CreateTopic {
        name: name.to_string(),
        partitions: topics::default_partitions(client),
        is_automatic: true,
        ..CreateTopic::default()
    };
    match create_with_replicas(&client.caller, create, None).await {
        Ok(topic) => describe_named_topic(client, &image, &topic),
        Err(error) => failed(match error.code {
            // Another client created it concurrently; its partitions are being opened.
            ErrorCode::TopicAlreadyExists => errors::LEADER_NOT_AVAILABLE,
            // The internal topic, which is created for the first group.
            ErrorCode::NotPossible => errors::UNKNOWN_TOPIC_OR_PARTITION,
            code => errors::error_code(code, RequestKind::Metadata),
        }),
    }
}

/// Reports no leader for a partition that this broker is still opening, so that a producer waits instead of sending a batch that fails.
///
/// The list of all topics names that leader, as Kafka does, because KafkaJS fails the whole list for the error of one partition.
fn describe_named_topic(client: &Client, image: &Image, topic: &Topic) -> MetadataResponseTopic {
    let context = &client.caller.context;
    let mut response = describe_existing_topic(client, image, topic);
    for (partition, described) in topic.partitions.iter().zip(&mut response.partitions) {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        if described.leader_id == node_id(context.identity.broker) && describe::is_unavailable(context, id) {
            described.error_code = errors::LEADER_NOT_AVAILABLE;
            described.leader_id = NodeId(-1);
        }
    }
    response
}

fn describe_existing_topic(client: &Client, image: &Image, topic: &Topic) -> MetadataResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| describe_partition(client, image, partition));
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(str_bytes(&topic.name))))
        .with_topic_id(public_uuid(topic))
        .with_is_internal(is_internal_topic(&topic.name))
        .with_partitions(partitions.collect())
}

pub(super) fn describe_partition(
    client: &Client,
    image: &Image,
    partition: &image::Partition,
) -> MetadataResponsePartition {
    let offline = partition
        .replicas
        .iter()
        .copied()
        .filter(|id| !image.is_active(*id) || !client.can_reach_broker(image, *id));
    let (leader, error) = match partition.leader {
        None => (None, errors::LEADER_NOT_AVAILABLE),
        Some(leader) if !client.can_reach_broker(image, leader) => (None, errors::LISTENER_NOT_FOUND),
        Some(leader) => (Some(leader), errors::NONE),
    };
    MetadataResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(partition.index.0 as i32)
        .with_leader_id(leader.map_or(NodeId(-1), node_id))
        .with_leader_epoch(partition.leader_epoch.0 as i32)
        .with_replica_nodes(node_ids(&partition.replicas))
        .with_offline_replicas(offline.map(node_id).collect())
        .with_isr_nodes(node_ids(&partition.in_sync))
}

pub(super) fn node_ids(brokers: &[BrokerId]) -> Vec<NodeId> {
    brokers.iter().copied().map(node_id).collect()
}

pub(super) fn node_id(broker: BrokerId) -> NodeId {
    NodeId(broker.0 as i32)
}

pub(super) fn str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn public_uuid(topic: &Topic) -> Uuid {
    Uuid::from_bytes(topic.public_id().0)
}

/// Returns the id that clients use for a stored one.
pub(super) fn topic_uuid(image: &Image, topic: TopicId) -> Uuid {
    Uuid::from_bytes(image.translate_id(topic).0)
}

/// Returns the stored id for one that a client has sent.
pub(super) fn topic_id(image: &Image, uuid: Uuid) -> TopicId {
    image.translate_id(TopicId(uuid.into_bytes()))
}
