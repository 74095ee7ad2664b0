//! Topics as clients see them: the metadata image, and the state of the logs on this broker.

use std::sync::Arc;

use quire_engine::controller::image::Topic;
use quire_protocol::{ErrorCode, Offset, TopicPartition, limits};

use super::access;
use super::caller::Caller;
use crate::error::RequestError;
use crate::shard::Partitions;

/// Most names in a request whose unknown ones are answered with the nearest known one.
const SUGGESTED_NAMES_MAX: usize = 16;

/// Why a topic is not described.
pub(crate) struct Missing {
    pub(crate) error: RequestError,
    /// A topic with a similar name.
    pub(crate) suggestion: Option<Arc<str>>,
}

/// A replica on this broker, leader or not.
#[derive(Debug, Default)]
pub(crate) struct LogState {
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) log_end: Offset,
    pub(crate) size_bytes: u64,
    /// Why it does not serve.
    pub(crate) error: Option<RequestError>,
}

/// The topics that the caller has any permission on, by name.
pub(crate) fn list(caller: &Caller) -> Vec<Arc<Topic>> {
    let image = caller.context.metadata.image();
    let visible = image.topics().filter(|topic| access::may_look(&image, &caller.principal, &topic.name));
    let mut topics: Vec<_> = visible.cloned().collect();
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics
}

/// Finds each topic; an unknown one does not fail the others.
///
/// # Errors
/// If the topics have more partitions than one response holds.
pub(crate) fn find(
    caller: &Caller,
    names: &[String],
) -> Result<Vec<Result<Arc<Topic>, Missing>>, RequestError> {
    let image = caller.context.metadata.image();
    let may_look = |name: &str| access::may_look(&image, &caller.principal, name);
    let known = names.iter().filter_map(|name| image.topic_named(name));
    let partitions: usize = known.map(|topic| topic.partitions.len()).sum();
    // Checked before the answer is built, so that a name repeated thousands of times costs nothing.
    if partitions > limits::BROKER_PARTITIONS_MAX as usize {
        let message = format!("the topics have {partitions} partitions together; ask for fewer at once");
        return Err(RequestError::new(ErrorCode::LimitExceeded, message));
    }
    // A suggestion compares the name with all topics: worth it for one that was typed, not for thousands from a list.
    let is_typed = names.len() <= SUGGESTED_NAMES_MAX;
    let found = names.iter().map(|name| match image.topic_named(name) {
        _ if !may_look(name) => {
            Err(Missing { error: access::may_not_look(&caller.principal, name), suggestion: None })
        }
        Some(topic) => Ok(Arc::clone(topic)),
        None => Err(Missing {
            error: RequestError::new(ErrorCode::UnknownTopic, format!("no topic \"{name}\"")),
            suggestion: is_typed.then(|| image.nearest_name(name)).flatten().filter(|name| may_look(name)),
        }),
    });
    Ok(found.collect())
}

pub(crate) fn log_state(partitions: &Partitions, id: TopicPartition) -> LogState {
    let partition = match partitions.find_replica(id) {
        Ok(partition) => partition,
        Err(error) => return LogState { error: Some(error), ..LogState::default() },
    };
    let reader = partition.reader();
    LogState {
        log_start: reader.log_start(),
        high_watermark: reader.high_watermark(),
        log_end: reader.end_offset(),
        size_bytes: reader.size_bytes(),
        error: partition.state().error(),
    }
}
