//! Fixes the start offsets of a group that starts at the end, before its member has joined. The first fetch can come much later, and
//! the group would skip the records in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::group::{CoordinatorError, Request, ShareRequest};
use quire_protocol::{Offset, TopicPartition};
use tokio::time::{Instant, sleep, timeout_at};

use super::offsets::current_epochs;
use crate::handlers::access::{self, Operation, Resource};
use crate::handlers::caller::Caller;
use crate::handlers::group_lag::fetch_log_bounds;
use crate::handlers::groups::AuthorizedGroup;

/// One partition without a leader must not keep a member from the others. Such a partition starts at its first fetch.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const LOOKUP_PAUSE: Duration = Duration::from_millis(50);

/// Starts the partitions of `topics` at their ends, except those that are `started`.
pub(super) async fn start_at_ends(
    caller: &Caller,
    group: &AuthorizedGroup<'_>,
    topics: &BTreeSet<Arc<str>>,
    started: &BTreeSet<TopicPartition>,
) -> Result<(), CoordinatorError> {
    let image = caller.image();
    let readable = topics.iter().filter(|topic| {
        access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(topic))
    });
    let mut missing = Vec::new();
    for topic in readable.filter_map(|topic| image.topic_named(topic)) {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| TopicPartition { topic: topic.id, partition: partition.index });
        missing.extend(partitions.filter(|id| !started.contains(id)));
    }

    // The leaders of a new topic need a moment to open their logs.
    let deadline = Instant::now() + LOOKUP_TIME_MAX;
    let mut starts = Vec::new();
    while !missing.is_empty()
        && let Ok(logs) = timeout_at(deadline, fetch_log_bounds(&caller.context, missing.clone())).await
    {
        starts.extend(logs.iter().map(|(id, log)| (*id, Offset(log.high_watermark))));
        missing.retain(|id| !logs.contains_key(id));
        if missing.is_empty() || timeout_at(deadline, sleep(LOOKUP_PAUSE)).await.is_err() {
            break;
        }
    }
    if starts.is_empty() {
        return Ok(());
    }

    let epochs = current_epochs(caller, &starts);
    group
        .send_raw(Request::Share(ShareRequest::Start { group: group.name().into(), starts, epochs }))
        .await
        .map(drop)
}
