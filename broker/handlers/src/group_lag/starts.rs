//! Asks leaders for the first records of the partitions in which a group needs an offset for a pause or a live reset.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quire_engine::controller::Image;
use quire_engine::group::description::GroupDescription;
use quire_engine::group::records::Protocol;
use quire_engine::group::request::HoldAction;
use quire_host::clock::Clock;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicPartition};
use tokio::time::timeout;

use super::leaders::{fetch_from, positions_by_leader};
use crate::context::Context;

/// A group must be paused in an outage too, so the request continues without a silent leader after this time.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns the `starts` of a hold's request.
pub(crate) async fn find_starts(
    context: &Context,
    group: &GroupDescription,
    action: &HoldAction,
) -> Vec<(TopicPartition, Offset)> {
    let image = context.image();
    let partitions = select_partitions(&image, group, action);
    let positions = positions_by_leader(partitions.iter().map(|id| (*id, Offset::ZERO)), &image);
    let lookups = positions.into_iter().map(|(leader, positions)| {
        timeout(LOOKUP_TIME_MAX, fetch_from(&context.cluster.peers, leader, positions))
    });
    let backlogs = join_all(lookups).await.into_iter().flat_map(Result::unwrap_or_default).collect_map();

    let now = context.clock.now().timestamp;
    let paused_ms =
        group.summary.pause.as_ref().map_or(0, |pause| now.0.saturating_sub(pause.at.0).max(0) as u64);
    let committed = committed_partitions(group);
    let starts = partitions.into_iter().filter_map(|id| match (backlogs.get(&(id, Offset::ZERO)), action) {
        // The members continue at once, so the operator could not prevent a replay of the whole partition.
        (Some(backlog), HoldAction::Reset { .. }) if backlog.records > 0 => None,
        // An offset at the log start would also replay the records from before the pause.
        (Some(backlog), HoldAction::Resume) if backlog.age_ms > paused_ms && !committed.contains(&id) => None,
        (Some(backlog), _) => Some((id, Offset(backlog.high_watermark.saturating_sub(backlog.records)))),
        // The end of the pause raises it to the log start.
        (None, HoldAction::Pause) => Some((id, Offset::ZERO)),
        (None, _) => None,
    });
    starts.collect()
}

fn select_partitions(image: &Image, group: &GroupDescription, action: &HoldAction) -> Vec<TopicPartition> {
    match action {
        _ if group.summary.protocol == Protocol::Share => Vec::new(),
        HoldAction::CancelReset { .. } => Vec::new(),
        HoldAction::Reset { .. } if group.members.is_empty() => Vec::new(),
        HoldAction::Pause | HoldAction::Reset { .. } => uncommitted_partitions(image, group),
        HoldAction::Resume => {
            let paused_at = group.summary.pause.as_ref().map(|pause| pause.at);
            let first = group.offsets.iter().filter(|(_, offset)| Some(offset.committed_at) == paused_at);
            first.map(|(id, _)| *id).chain(subscribed_during_pause(image, group)).collect()
        }
    }
}

/// Returns the partitions that got no offset when the pause began. An offset that a reset has deleted stays deleted.
fn subscribed_during_pause(image: &Image, group: &GroupDescription) -> Vec<TopicPartition> {
    if group.summary.pause.is_none() || group.members.is_empty() {
        return Vec::new();
    }
    let reset = group.hold.as_ref().and_then(|hold| hold.reset.as_ref());
    let mut partitions = uncommitted_partitions(image, group);
    partitions.retain(|id| reset.is_none_or(|reset| !reset.positions.contains_key(id)));
    partitions
}

fn committed_partitions(group: &GroupDescription) -> BTreeSet<TopicPartition> {
    group.offsets.iter().filter(|(_, offset)| offset.position().is_some()).map(|(id, _)| *id).collect_set()
}

/// Covers the subscribed topics, or the committed ones if the group has no members.
fn uncommitted_partitions(image: &Image, group: &GroupDescription) -> Vec<TopicPartition> {
    let committed = committed_partitions(group);
    let topics: BTreeSet<_> = match group.members.is_empty() {
        true => committed.iter().map(|id| id.topic).collect_set(),
        false => {
            group.summary.topics.iter().filter_map(|name| Some(image.topic_named(name)?.id)).collect_set()
        }
    };

    let all = topics.into_iter().filter_map(|id| image.topic(id)).flat_map(|topic| {
        (0..topic.partitions.len() as u32)
            .map(move |index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) })
    });
    all.filter(|id| !committed.contains(id)).collect()
}
