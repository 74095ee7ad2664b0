//! Reports a client's permissions as Kafka's authorized operations. Web consoles offer only these operations.

use Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read,
    Write,
};
use quire_engine::controller::Image;
use quire_engine::controller::image::acls::Resource;
use quire_handlers::describe::is_permitted;
use quire_protocol::acl::Operation;

use super::client::Client;

/// The operations that Kafka reports for each type of resource.
const TOPIC_OPERATIONS: &[Operation] =
    &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
const GROUP_OPERATIONS: &[Operation] = &[Read, Delete, Describe, DescribeConfigs, AlterConfigs];
const CLUSTER_OPERATIONS: &[Operation] =
    &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite];

pub(super) fn allowed_on_topic(client: &Client, image: &Image, topic: &str) -> i32 {
    encode_allowed(client, image, TOPIC_OPERATIONS, Resource::Topic(topic))
}

pub(super) fn allowed_on_group(client: &Client, image: &Image, group: &str) -> i32 {
    encode_allowed(client, image, GROUP_OPERATIONS, Resource::Group(group))
}

/// As in Kafka, a client that may not describe the cluster gets none.
pub(super) fn allowed_on_cluster(client: &Client, image: &Image) -> i32 {
    if !is_permitted(&client.caller, image, Describe, Resource::Cluster) {
        return 0;
    }
    encode_allowed(client, image, CLUSTER_OPERATIONS, Resource::Cluster)
}

/// Sets the bit with the number of each allowed operation.
fn encode_allowed(client: &Client, image: &Image, operations: &[Operation], resource: Resource) -> i32 {
    let allowed =
        operations.iter().filter(|operation| is_permitted(&client.caller, image, **operation, resource));
    allowed.fold(0, |bits, operation| bits | (1 << operation.code()))
}
