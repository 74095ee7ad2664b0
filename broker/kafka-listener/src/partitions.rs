//! Gets authorized topics and partitions from the handlers, and maps failures to Kafka's error codes.

use kafka_protocol::messages::TopicName;
use quire_engine::controller::Image;
use quire_engine::controller::image::Partition;
use quire_handlers::authorized::{
    AuthorizedOperation, AuthorizedPartition, AuthorizedTopic, ToConsume, ToDescribe, TopicRef,
};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use uuid::Uuid;

use super::client::Client;
use super::errors::{self, Failure, RequestKind};

/// Authorizes a topic that a request names by name or, in later versions, by id. Fails with Kafka's error code.
pub(super) fn authorize<'a, P: AuthorizedOperation>(
    client: &'a Client,
    name: &TopicName,
    id: Uuid,
) -> Result<AuthorizedTopic<'a, P>, i16> {
    authorize_either(client, name, Some(id).filter(|id| !id.is_nil()))
}

/// Authorizes the topic with this id, even if it is nil. The name counts only without an id.
pub(super) fn authorize_either<'a, P: AuthorizedOperation>(
    client: &'a Client,
    name: &TopicName,
    id: Option<Uuid>,
) -> Result<AuthorizedTopic<'a, P>, i16> {
    let topic = id.map_or(TopicRef::Name(name), |id| TopicRef::PublicId(TopicId(id.into_bytes())));
    AuthorizedTopic::authorize(&client.caller, topic).map_err(errors::denial_code)
}

pub(super) fn authorize_consume<'a>(
    client: &'a Client,
    name: &TopicName,
) -> Result<AuthorizedTopic<'a, ToConsume>, i16> {
    authorize(client, name, Uuid::nil())
}

pub(super) fn authorize_describe<'a>(
    client: &'a Client,
    name: &TopicName,
) -> Result<AuthorizedTopic<'a, ToDescribe>, i16> {
    authorize(client, name, Uuid::nil())
}

/// A negative index wraps to one that no topic has.
pub(super) fn topic_partition(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(index as u32) }
}

/// Finds a partition in the metadata. The message omits the name, because a request can pair one long name with many indexes.
pub(super) fn find_in_image<'a>(
    image: &'a Image,
    name: &str,
    index: i32,
) -> Result<(TopicPartition, &'a Partition), Failure> {
    let unknown = |why: &str| Failure::new(errors::UNKNOWN_TOPIC_OR_PARTITION, why);
    let topic = image.topic_named(name).ok_or_else(|| unknown("no topic has this name"))?;
    let id = topic_partition(topic.id, index);
    let partition =
        topic.partition(id.partition).ok_or_else(|| unknown("the topic has no such partition"))?;
    Ok((id, &**partition))
}

/// Returns a partition that this broker leads, after checking the client's leader epoch.
pub(super) fn led_partition<'a, P: AuthorizedOperation>(
    client: &Client,
    topic: AuthorizedTopic<'a, P>,
    index: i32,
    known_epoch: i32,
) -> Result<AuthorizedPartition<'a, P>, i16> {
    let id = topic_partition(topic.id(), index);
    client.check_leader_known(id).map_err(|_| errors::NOT_LEADER_OR_FOLLOWER)?;
    let partition = topic
        .led_partition(id.partition)
        .map_err(|error| errors::error_code(error.code, RequestKind::Fetch))?;
    check_epoch(&partition, known_epoch).map(|()| partition)
}

/// Fails if the client's leader epoch is older or newer than this broker's.
///
/// A negative epoch is not checked. Neither is 0, which no leader has here: a client that leaves the field
/// unset sends it, and Kafka accepts that for a new partition.
pub(super) fn check_epoch<P>(partition: &AuthorizedPartition<'_, P>, known: i32) -> Result<(), i16> {
    let Ok(known @ 1..) = u32::try_from(known) else { return Ok(()) };
    match LeaderEpoch(known).cmp(&partition.leader_epoch()) {
        std::cmp::Ordering::Less => Err(errors::FENCED_LEADER_EPOCH),
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(errors::UNKNOWN_LEADER_EPOCH),
    }
}

/// Decodes the isolation level of a request. An unknown level shows no uncommitted records.
pub(super) fn isolation_level(level: i8) -> IsolationLevel {
    if level == 0 { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
}
