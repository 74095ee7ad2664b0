//! Reports a client's permissions as Kafka's authorized operations. Web consoles offer only these operations.

use quire_engine::controller::Image;
use quire_engine::controller::image::Operation;

use super::client::Client;
use crate::handlers::describe::permissions;

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// The operations on a group that the client may join.
pub(super) const GROUP_OPERATIONS: i32 = READ | DELETE | DESCRIBE | DESCRIBE_CONFIGS | ALTER_CONFIGS;

/// Returns the operations on a topic that the client may describe.
pub(super) fn allowed_on_topic(client: &Client, image: &Image, topic: &str) -> i32 {
    permissions(&client.caller, image, topic).fold(DESCRIBE | DESCRIBE_CONFIGS, |set, operation| {
        match operation {
            Operation::Consume => set | READ,
            Operation::Produce => set | WRITE,
            Operation::Manage => set | CREATE | DELETE | ALTER | ALTER_CONFIGS,
            Operation::Join | Operation::Administer => set,
        }
    })
}

pub(super) fn allowed_on_cluster(client: &Client, image: &Image) -> i32 {
    match permissions(&client.caller, image, "").any(|operation| operation == Operation::Administer) {
        true => {
            DESCRIBE | DESCRIBE_CONFIGS | CREATE | ALTER | ALTER_CONFIGS | CLUSTER_ACTION | IDEMPOTENT_WRITE
        }
        false => DESCRIBE | DESCRIBE_CONFIGS,
    }
}
