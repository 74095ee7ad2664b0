//! Fixes the start offsets of a group that starts at the end, before its member has joined. The first fetch can come much later, and
//! the group would skip the records in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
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
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for topic in readable.filter_map(|topic| image.topic_named(topic)) {
        for partition in topic.partitions.iter() {
            let id = TopicPartition { topic: topic.id, partition: partition.index };
            if !started.contains(&id) {
                by_leader.entry(partition.leader).or_default().push(id);
            }
        }
    }

    // Each leader is asked by itself, so that a silent one does not cost the others' results.
    let starts =
        join_all(by_leader.into_values().map(|partitions| look_up_ends(caller, partitions))).await.concat();
    if starts.is_empty() {
        return Ok(());
    }

    let epochs = current_epochs(caller, &starts);
    group
        .send_raw(Request::Share(ShareRequest::Start { group: group.name().into(), starts, epochs }))
        .await
        .map(drop)
}

/// Asks again for a while, because the leaders of a new topic need a moment to open their logs.
async fn look_up_ends(caller: &Caller, mut missing: Vec<TopicPartition>) -> Vec<(TopicPartition, Offset)> {
    let deadline = Instant::now() + LOOKUP_TIME_MAX;
    let mut ends = Vec::new();
    while let Ok(logs) = timeout_at(deadline, fetch_log_bounds(&caller.context, missing.clone())).await {
        ends.extend(logs.iter().map(|(id, log)| (*id, Offset(log.high_watermark))));
        missing.retain(|id| !logs.contains_key(id));
        if missing.is_empty() || timeout_at(deadline, sleep(LOOKUP_PAUSE)).await.is_err() {
            break;
        }
    }
    ends
}
