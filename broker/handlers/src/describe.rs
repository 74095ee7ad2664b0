//! Describes topics to clients, from the metadata image and this broker's logs.

use std::sync::Arc;

use quire_engine::controller::image::acls::Authorization;
use quire_engine::controller::image::{Image, Topic};
use quire_engine::producer::ProducerDescription;
use quire_protocol::{ErrorCode, Offset, TopicPartition, limits};
use quire_shard::error::RequestError;

use super::access::{self, Operation, Resource};
use super::authorized::ReadablePartition;
use super::caller::Caller;
use super::context::Context;

/// Requests with more names than this get no suggestions for unknown ones.
const SUGGESTED_NAMES_MAX: usize = 16;

/// Why a topic is not described.
pub struct TopicLookupError {
    pub error: RequestError,
    /// A topic with a similar name.
    pub suggestion: Option<Arc<str>>,
}

/// The state of a replica on this broker, leader or follower.
#[derive(Debug, Default)]
pub struct LogState {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    pub size_bytes: u64,
    /// Why the replica is unavailable.
    pub error: Option<RequestError>,
}

/// Returns the topics that the caller may describe, sorted by name.
pub fn list_topics(caller: &Caller) -> Vec<Arc<Topic>> {
    visible_topics(caller, &caller.image()).cloned().collect()
}

/// Returns the topics that the caller may describe, in the image's order.
pub fn visible_topics<'a>(caller: &'a Caller, image: &'a Image) -> impl Iterator<Item = &'a Arc<Topic>> {
    image.topics().filter(|topic| is_visible(caller, image, topic))
}

/// Whether a list for the caller includes this topic.
pub fn is_visible(caller: &Caller, image: &Image, topic: &Topic) -> bool {
    access::may_describe(image, caller.requester(), &topic.name)
}

/// Returns the topics for a request that needs `operation` on the cluster in Kafka. That permission also shows the topics on which
/// the caller has neither a permission nor a denial. Fails if the operation is denied.
pub fn cluster_topics<'a>(
    caller: &'a Caller,
    image: &'a Image,
    operation: Operation,
) -> Result<impl Iterator<Item = &'a Arc<Topic>>, RequestError> {
    let is_shown = cluster_topic_filter(caller, image, operation)?;
    Ok(image.topics().filter(move |topic| is_shown(topic)))
}

/// Returns the test of whether [`cluster_topics`] includes a topic.
pub fn cluster_topic_filter(
    caller: &Caller,
    image: &Image,
    operation: Operation,
) -> Result<impl Fn(&Topic) -> bool, RequestError> {
    let on_cluster = image.acls().authorize(caller.requester(), operation, Resource::Cluster);
    if matches!(on_cluster, Authorization::Denied(_)) {
        access::authorize_in(caller, image, operation, Resource::Cluster)?;
    }
    let is_granted = matches!(on_cluster, Authorization::Allowed(_));
    Ok(move |topic: &Topic| {
        let found =
            image.acls().authorize(caller.requester(), Operation::Describe, Resource::Topic(&topic.name));
        found.is_allowed() || (is_granted && found == Authorization::NotGranted)
    })
}

/// Returns the topic with this name, if it exists. Fails if the caller may not describe the name.
pub fn topic_by_name<'a>(
    caller: &Caller,
    image: &'a Image,
    name: &str,
) -> Result<Option<&'a Arc<Topic>>, RequestError> {
    access::authorize_in(caller, image, Operation::Describe, Resource::Topic(name))?;
    Ok(image.topic_named(name))
}

/// Authorizes a request for data that the metadata image holds. A refusal is recorded in the audit log.
pub fn admits(caller: &Caller, image: &Image, operation: Operation, resource: Resource) -> bool {
    access::authorize_in(caller, image, operation, resource).is_ok()
}

/// Whether the caller could perform an operation. This refuses no request, so nothing is recorded.
pub fn is_permitted(caller: &Caller, image: &Image, operation: Operation, resource: Resource) -> bool {
    access::is_allowed(image, caller.requester(), operation, resource)
}

/// Finds each topic; an unknown one does not fail the others. Fails if their partitions exceed one response.
pub fn find_topics(
    caller: &Caller,
    names: &[String],
) -> Result<Vec<Result<Arc<Topic>, TopicLookupError>>, RequestError> {
    let image = caller.image();
    let may_describe = |name: &str| access::may_describe(&image, caller.requester(), name);
    let known = names.iter().filter_map(|name| image.topic_named(name));
    let partitions: usize = known.map(|topic| topic.partitions.len()).sum();
    // Checked before the response is built, so that a name repeated thousands of times costs nothing.
    if partitions > limits::BROKER_PARTITIONS_MAX as usize {
        let message = format!("the topics have {partitions} partitions together; ask for fewer at once");
        return Err(RequestError::new(ErrorCode::LimitExceeded, message));
    }
    // A suggestion compares the name with hundreds of topics. That suits names typed by hand, but not thousands.
    let is_typed = names.len() <= SUGGESTED_NAMES_MAX;
    let found = names.iter().map(|name| match topic_by_name(caller, &image, name) {
        Err(error) => Err(TopicLookupError { error, suggestion: None }),
        Ok(Some(topic)) => Ok(Arc::clone(topic)),
        Ok(None) => Err(TopicLookupError {
            error: RequestError::new(ErrorCode::UnknownTopic, format!("no topic \"{name}\"")),
            suggestion: is_typed
                .then(|| image.closest_topic_name(name))
                .flatten()
                .filter(|name| may_describe(name)),
        }),
    });
    Ok(found.collect())
}

/// Describes the idempotent producers of this broker's replica, leader or follower.
pub async fn producers(partition: &ReadablePartition<'_>) -> Result<Vec<ProducerDescription>, RequestError> {
    partition.handle.producers(None).await
}

/// Whether a partition that this broker should lead is not available yet.
pub fn is_unavailable(context: &Context, id: TopicPartition) -> bool {
    context.partitions.leader_replica(id).is_err_and(|error| error.code == ErrorCode::Unavailable)
}

/// Returns the size of this broker's replica (bytes), if it is open.
pub fn replica_size(context: &Context, id: TopicPartition) -> Option<u64> {
    Some(context.partitions.find_replica(id).ok()?.reader().size_bytes())
}

pub fn log_state(context: &Context, id: TopicPartition) -> LogState {
    let partition = match context.partitions.find_replica(id) {
        Ok(partition) => partition,
        Err(error) => return LogState { error: Some(error), ..LogState::default() },
    };
    let reader = partition.reader();
    LogState {
        log_start: partition.log_start(),
        high_watermark: reader.high_watermark(),
        log_end: reader.end_offset(),
        size_bytes: reader.size_bytes(),
        error: partition.state().error(),
    }
}
