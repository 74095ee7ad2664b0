//! Redirects clients away from a broker that may be isolated from its cluster (`cluster/isolation.rs`).
//!
//! The broker reports no leader or coordinator that may have been replaced, and serves no such partition or
//! group. That alone moves few clients: librdkafka and Java retry on the open connection. So it is closed,
//! but only just after such a response, which lists the other brokers for a client that knows only this one.

use std::time::Duration;

use kafka_protocol::messages::{
    BrokerId as NodeId, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
};
use quire_handlers::{groups, transactions};
use quire_protocol::{ErrorCode, TopicPartition};
use quire_shard::error::RequestError;

use super::client::Client;
use super::{errors, metadata, partitions};

/// The delay between the first such response and the close. Requests sent meanwhile still get responses.
const CLOSE_DELAY: Duration = Duration::from_millis(500);
const NO_BROKER: NodeId = NodeId(-1);

impl Client {
    /// Returns when the connection must close: requests from before the isolation would never complete.
    pub(super) async fn wait_for_close_deadline(&self) {
        let delayed = async {
            self.close_soon.notified().await;
            tokio::time::sleep(CLOSE_DELAY).await;
        };
        tokio::select! {
            () = self.caller.context.cluster.wait_for_isolation() => {}
            () = delayed => {}
        }
    }

    /// Fails, and schedules the connection's close, if isolation may have made the partition's leader stale.
    pub(super) fn check_leader_known(&self, id: TopicPartition) -> Result<(), RequestError> {
        let context = &self.caller.context;
        let Some(isolation) = context.cluster.isolation() else { return Ok(()) };
        let image = context.image();
        let known = image.topic(id.topic).zip(image.partition(id));
        if known.is_some_and(|(topic, partition)| !isolation.leader_may_have_moved(topic, partition)) {
            return Ok(());
        }
        self.close_soon.notify_one();
        let message =
            format!("broker {} is cut off from the cluster: ask another one", context.identity.broker);
        Err(RequestError::new(ErrorCode::NotLeader, message))
    }

    /// Fails, and schedules the connection's close, if isolation may have made the group's coordinator stale.
    pub(super) fn check_coordinator_known(&self, group: &str) -> Result<(), RequestError> {
        if !self.is_isolated() {
            return Ok(());
        }
        let partition = groups::partition_of(&self.caller, group);
        self.check_leader_known(partition.inspect_err(|_| self.close_soon.notify_one())?)
    }

    /// Like [`Client::check_coordinator_known`], for the coordinator of a transactional id.
    pub(super) fn check_transaction_coordinator_known(
        &self,
        transactional_id: &str,
    ) -> Result<(), RequestError> {
        if !self.is_isolated() {
            return Ok(());
        }
        let partition = transactions::partition_of(&self.caller, transactional_id);
        self.check_leader_known(partition.inspect_err(|_| self.close_soon.notify_one())?)
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.caller.context.cluster.isolation().is_some()
    }
}

/// Handles Metadata. An isolated broker keeps the connection only for named topics with known leaders.
pub(super) async fn metadata(client: &Client, request: MetadataRequest, version: i16) -> MetadataResponse {
    if !client.is_isolated() {
        return metadata::describe(client, request, version).await;
    }
    if request.topics.as_ref().is_none_or(Vec::is_empty) {
        client.close_soon.notify_one();
    }
    let mut response = metadata::describe(client, request, version).await;
    for topic in &mut response.topics {
        // The topic, or the permission, may be newer than this broker's metadata.
        if topic.error_code != errors::NONE {
            client.close_soon.notify_one();
        }
        if topic.error_code == errors::UNKNOWN_TOPIC_OR_PARTITION {
            topic.error_code = errors::LEADER_NOT_AVAILABLE;
        }
        let id = metadata::topic_id(&client.caller.image(), topic.topic_id);
        for partition in &mut topic.partitions {
            if client.check_leader_known(partitions::topic_partition(id, partition.partition_index)).is_err()
            {
                (partition.error_code, partition.leader_id) = (errors::LEADER_NOT_AVAILABLE, NO_BROKER);
            }
        }
    }
    response.with_controller_id(NO_BROKER)
}

pub(super) fn describe_cluster(client: &Client, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let response = metadata::describe_cluster(client, request);
    if !client.is_isolated() {
        return response;
    }
    client.close_soon.notify_one();
    response.with_controller_id(NO_BROKER)
}
