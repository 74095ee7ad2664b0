//! Fixes the start offsets of a group that starts at the end, before its member has joined. The first fetch can come much later, and
//! the group would skip the records in between.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_engine::group::{CoordinatorError, Request, ShareRequest};
use quire_protocol::{Offset, TopicPartition};

use super::offsets::current_epochs;
use crate::access::{self, Operation, Resource};
use crate::caller::Caller;
use crate::group_lag::look_up_backlogs;
use crate::groups::AuthorizedGroup;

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
    let known = readable.filter_map(|topic| image.topic_named(topic));
    let partitions = known.filter(|topic| topic.retry_group().is_none()).flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| TopicPartition { topic: topic.id, partition: partition.index })
    });
    let positions = Vec::from_iter(partitions.filter(|id| !started.contains(id)).map(|id| (id, Offset::MAX)));

    // A partition whose leader does not respond starts at its first fetch.
    let logs = look_up_backlogs(&caller.context, positions, |_| true).await;
    let starts = Vec::from_iter(logs.iter().map(|(id, log)| (*id, Offset(log.high_watermark))));
    if starts.is_empty() {
        return Ok(());
    }

    let epochs = current_epochs(caller, &starts);
    group
        .send_raw(Request::Share(ShareRequest::Start { group: group.name().into(), starts, epochs }))
        .await
        .map(drop)
}
