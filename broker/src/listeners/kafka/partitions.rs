//! Topics and partitions as requests name them: by name or by id.

use kafka_protocol::messages::TopicName;
use quire_engine::controller::image::Operation;
use quire_protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition, is_internal_topic};
use uuid::Uuid;

use super::client::Client;
use super::errors::{self, About};
use super::metadata::topic_id;
use crate::handlers::access;
use crate::shard::PartitionHandle;

/// How a request names a topic.
#[derive(Debug, Clone, Copy)]
pub(super) enum Named<'a> {
    Name(&'a str),
    Id(TopicId),
}

impl<'a> Named<'a> {
    /// Versions that have ids have no names.
    pub(super) fn of(name: &'a TopicName, id: Uuid) -> Named<'a> {
        match id.is_nil() {
            true => Named::Name(name),
            false => Named::Id(topic_id(id)),
        }
    }
}

/// The topic, if the client may do this with it.
///
/// # Errors
/// Kafka's number for the reason why not.
pub(super) fn resolve(client: &Client, named: Named<'_>, operation: Operation) -> Result<TopicId, i16> {
    let image = client.caller.context.metadata.image();
    let (topic, unknown) = match named {
        Named::Name(name) => (image.topic_named(name), errors::UNKNOWN_TOPIC_OR_PARTITION),
        Named::Id(id) => (image.topic(id), errors::UNKNOWN_TOPIC_ID),
    };
    let name = match (named, topic) {
        (Named::Name(name), _) => name,
        (Named::Id(_), Some(topic)) => &topic.name,
        (Named::Id(_), None) => return Err(unknown),
    };
    // Also of topics that do not exist: who may not use one is not told whether it is there.
    if access::check_topic(&image, &client.caller.principal, operation, name).is_err() {
        return Err(errors::TOPIC_AUTHORIZATION_FAILED);
    }
    topic.map(|topic| topic.id).ok_or(unknown)
}

/// As [`resolve`], to write or read records. Those of the internal topic are written by brokers alone, and not in Kafka's format.
pub(super) fn resolve_records(
    client: &Client,
    named: Named<'_>,
    operation: Operation,
) -> Result<TopicId, i16> {
    let id = resolve(client, named, operation)?;
    let is_internal =
        client.caller.context.metadata.image().topic(id).is_some_and(|topic| is_internal_topic(&topic.name));
    match (is_internal, operation) {
        (false, _) => Ok(id),
        (true, Operation::Produce) => Err(errors::INVALID_TOPIC),
        (true, _) => Err(errors::TOPIC_AUTHORIZATION_FAILED),
    }
}

/// A negative index becomes one that no topic has.
pub(super) fn partition(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(index as u32) }
}

/// A partition that this broker leads, in the leadership that the client knows.
pub(super) fn led(client: &Client, id: TopicPartition, known_epoch: i32) -> Result<PartitionHandle, i16> {
    client.check_leader_known(id).map_err(|_| errors::NOT_LEADER_OR_FOLLOWER)?;
    let partition = client
        .caller
        .context
        .partitions
        .find(id)
        .map_err(|error| errors::number(error.code, About::Fetch))?;
    check_epoch(&partition, known_epoch).map(|()| partition)
}

/// Checks that the client knows the current leader epoch. A negative one is not checked.
///
/// Neither is 0, which no leadership has here. A client that leaves the field unset sends it, and Kafka accepts that for a new partition.
///
/// # Errors
/// If it knows an older one, or a later one than this broker does.
pub(super) fn check_epoch(partition: &PartitionHandle, known: i32) -> Result<(), i16> {
    let Ok(known @ 1..) = u32::try_from(known) else { return Ok(()) };
    match LeaderEpoch(known).cmp(&partition.leader_epoch()) {
        std::cmp::Ordering::Less => Err(errors::FENCED_LEADER_EPOCH),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(errors::UNKNOWN_LEADER_EPOCH),
    }
}
