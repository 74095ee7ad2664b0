//! DescribeQuorum: the metadata log, under the name of Kafka's. Offsets count its entries, and learners are observers.

use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse, TopicName};
use quire_cluster::raft::progress::{NodeProgress, QuorumProgress};
use quire_handlers::status;
use quire_host::clock::Clock;
use quire_protocol::{CollectBTree, ErrorCode};
use uuid::Uuid;

use super::client::Client;
use super::errors;
use super::metadata::{node_id, str_bytes};

const METADATA_TOPIC: &str = "__cluster_metadata";
/// The name under which a voter's address for other brokers is listed.
const PEER_LISTENER: &str = "PEER";
/// From this version on, responses have directory ids and the voters' addresses.
const NODES_VERSION: i16 = 2;

pub(super) async fn describe(
    client: &Client,
    request: DescribeQuorumRequest,
    version: i16,
) -> DescribeQuorumResponse {
    let progress = match status::quorum_progress(&client.caller).await {
        Ok(progress) => progress,
        Err(error) => {
            if client.is_isolated() {
                client.close_soon.notify_one();
            }
            let error_code = match error.code {
                ErrorCode::NotAuthorized => errors::CLUSTER_AUTHORIZATION_FAILED,
                ErrorCode::UnsupportedVersion => errors::UNSUPPORTED_VERSION,
                _ => errors::REQUEST_TIMED_OUT,
            };
            let message = Some(String::from(error.message).into());
            return DescribeQuorumResponse::default().with_error_code(error_code).with_error_message(message);
        }
    };
    let is_metadata_log = matches!(&request.topics[..], [topic] if topic.topic_name.as_str() == METADATA_TOPIC
        && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    if !is_metadata_log {
        return unknown_partitions(request);
    }
    let replicas = |are_voters| {
        let nodes = progress.nodes.iter().filter(|node| node.is_voter == are_voters);
        nodes.map(|node| replica_state(client, &progress, node, version)).collect()
    };
    let partition = PartitionData::default()
        .with_leader_id(node_id(progress.leader))
        .with_leader_epoch(progress.term as i32)
        .with_high_watermark(progress.committed as i64)
        .with_current_voters(replicas(true))
        .with_observers(replicas(false));
    let topic = TopicData::default()
        .with_topic_name(TopicName(METADATA_TOPIC.into()))
        .with_partitions(vec![partition]);
    let nodes = if version >= NODES_VERSION { voter_addresses(&progress) } else { Vec::new() };
    DescribeQuorumResponse::default().with_topics(vec![topic]).with_nodes(nodes)
}

fn unknown_partitions(request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            PartitionData::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(errors::UNKNOWN_TOPIC_OR_PARTITION)
        });
        TopicData::default().with_partitions(partitions.collect()).with_topic_name(topic.topic_name)
    });
    DescribeQuorumResponse::default().with_topics(topics.collect())
}

fn replica_state(
    client: &Client,
    progress: &QuorumProgress,
    node: &NodeProgress,
    version: i16,
) -> ReplicaState {
    let image = client.caller.image();
    let registered = image.broker(node.member.broker).filter(|broker| broker.node == node.node);
    let directory = registered.filter(|_| version >= NODES_VERSION).map(|broker| broker.directory);
    let now = client.caller.context.clock.now().wall.0;
    let acknowledged_at = node.silent_for.map_or(-1, |time| now - time.as_millis() as i64);
    ReplicaState::default()
        .with_replica_id(node_id(node.member.broker))
        .with_replica_directory_id(Uuid::from_bytes(directory.unwrap_or_default()))
        .with_log_end_offset(node.stored.map_or(-1, |stored| stored as i64))
        .with_last_fetch_timestamp(acknowledged_at)
        .with_last_caught_up_timestamp(if progress.is_caught_up(node) { acknowledged_at } else { -1 })
}

/// Lists each broker once, although one that has lost its disk briefly has two nodes.
fn voter_addresses(progress: &QuorumProgress) -> Vec<Node> {
    let voters = progress.nodes.iter().filter(|node| node.is_voter);
    let members = voters.map(|node| (node.member.broker, &node.member)).collect_map();
    let nodes = members.into_values().map(|member| {
        let listener = Listener::default()
            .with_name(PEER_LISTENER.into())
            .with_host(str_bytes(&member.host))
            .with_port(member.port);
        // A standalone broker may have no address for other brokers.
        let listeners = Vec::from_iter((member.port != 0).then_some(listener));
        Node::default().with_node_id(node_id(member.broker)).with_listeners(listeners)
    });
    nodes.collect()
}
