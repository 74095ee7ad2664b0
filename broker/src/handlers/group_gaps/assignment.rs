//! Reports the logs of a member's partitions to its coordinator, before the member fetches its offsets.
//!
//! A fetch succeeds without the report, because librdkafka does not repeat one that has failed.

use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::records::{MemberKind, Start};
use quire_engine::group::request::{FetchOffsets, Fetcher};
use quire_engine::group::{
    AssignedPositions, Generation, Groups, LogBounds, LogReport, Reader, Request, StoredPosition,
};
use quire_protocol::{CollectBTree, Offset, TopicPartition};

use super::{end_lookups, log_bounds};
use crate::handlers::context::Context;
use crate::handlers::group_lag::look_up_backlogs;

/// Prepares the coordinator for a request of one of Kafka's clients.
pub(in crate::handlers) async fn prepare_kafka_request(context: &Context, request: &Request) {
    match request {
        Request::FetchOffsets(fetch) | Request::FetchStableOffsets(fetch) => {
            if let FetchOffsets { group, partitions: Some(wanted), fetcher: Some(fetcher) } = fetch {
                Box::pin(prepare_fetch(context, group, wanted, fetcher)).await;
            }
        }
        Request::Classic(ClassicRequest::Join(join)) => Box::pin(prepare_join(context, &join.group)).await,
        Request::Heartbeat(heartbeat)
            if heartbeat.epoch == Generation::JOIN_EPOCH && heartbeat.kind == MemberKind::Consumer =>
        {
            Box::pin(prepare_join(context, &heartbeat.group)).await;
        }
        _ => {}
    }
}

/// A native member commits its own start, and continues at the log start by itself.
pub(in crate::handlers) async fn prepare_native_fetch(context: &Context, fetch: &FetchOffsets) {
    let image = context.image();
    let compacted =
        Vec::from_iter(fetch.partitions.iter().flatten().copied().filter(|id| is_compacted(&image, id)));
    if compacted.is_empty() {
        return;
    }

    let Some(assigned) = find_assigned(context, &fetch.group, None, compacted).await else { return };
    let new =
        assigned.partitions.iter().filter(|(_, position)| !matches!(position, StoredPosition::Committed(_)));
    accept_removed_tombstones(context, &fetch.group, new.map(|(id, _)| *id).collect()).await;
}

/// Reports that the group's position in these partitions is chosen now. The tombstones that are gone by now are no loss for it.
pub(in crate::handlers) async fn accept_removed_tombstones(
    context: &Context,
    group: &Arc<str>,
    mut partitions: Vec<TopicPartition>,
) {
    let image = context.image();
    partitions.retain(|id| is_compacted(&image, id));

    let positions = partitions.into_iter().map(|id| (id, Offset::MAX)).collect();
    let logs = look_up_backlogs(context, positions, |_| true).await;
    let logs = logs.iter().map(|(id, backlog)| (*id, log_bounds(backlog)));
    let logs = Vec::from_iter(logs.filter(|(_, log)| log.tombstones_to > log.start));
    if !logs.is_empty() {
        let _ = context.features.gaps.report(group, LogReport::Chosen(logs)).await;
    }
}

/// A group without commits needs a start as soon as one of its topics is created, and the coordinator cannot raise the level then.
async fn prepare_join(context: &Context, group: &Arc<str>) {
    let coordinators = &context.features.coordinators;
    if coordinators.can_enable_losses() {
        let name = Arc::clone(group);
        if coordinators.inspect_group(group, move |groups| groups.is_committing(&name)).await != Some(true) {
            coordinators.enable_losses().await;
        }
    }
}

async fn prepare_fetch(context: &Context, group: &Arc<str>, wanted: &[TopicPartition], fetcher: &Fetcher) {
    let gaps = &context.features.gaps;
    let Fetcher { principal, client, host, .. } = fetcher.clone();
    let reader = Reader { principal, host, client: Some(client) };
    let Some(AssignedPositions { session, partitions }) =
        find_assigned(context, group, Some(fetcher.clone()), wanted.to_vec()).await
    else {
        return gaps.add_own_consumer(group, wanted, &reader);
    };

    // A position beyond the end costs the leader no read.
    let positions = partitions.iter().map(|(id, position)| match position {
        StoredPosition::Start(Start::First { offset, .. }) => (*id, *offset),
        _ => (*id, Offset::MAX),
    });
    let stored = partitions.iter().copied().collect_map();
    let is_new = |id: &TopicPartition| stored[id] == StoredPosition::Missing;
    let backlogs = look_up_backlogs(context, positions.collect(), is_new).await;

    let logs = backlogs.iter().map(|(id, backlog)| (*id, log_bounds(backlog)));
    let logs = Vec::from_iter(logs.filter(|(id, log)| needs_report(stored[id], log)));
    if logs.is_empty() {
        return;
    }
    let ends = logs.iter().map(|(id, log)| (*id, log.end)).collect_map();
    let resumes_at_log_start = !context.image().group_config(group).fails_at_deleted_offsets;
    let _ = gaps.report(group, LogReport::Assigned { logs, session, resumes_at_log_start }).await;

    // Where the start is still unknown, the member is about to choose one.
    let assigned = find_assigned(context, group, Some(fetcher.clone()), ends.keys().copied().collect()).await;
    let needed_from =
        assigned.into_iter().flat_map(|assigned| assigned.partitions).filter_map(|(id, position)| {
            match position {
                StoredPosition::Start(Start::Unknown { skipped_to, .. }) if skipped_to < ends[&id] => {
                    Some((id, skipped_to))
                }
                _ => None,
            }
        });
    end_lookups::watch(gaps, group, reader, needed_from.collect_map());
}

async fn find_assigned(
    context: &Context,
    group: &Arc<str>,
    fetcher: Option<Fetcher>,
    wanted: Vec<TopicPartition>,
) -> Option<AssignedPositions> {
    let name = Arc::clone(group);
    let inspect = move |groups: &Groups| groups.assigned_positions(&name, fetcher.as_ref(), &wanted);
    context.features.coordinators.inspect_group(group, inspect).await?
}

/// A group that continues at its committed offset, in a log without a gap after it, needs nothing.
fn needs_report(position: StoredPosition, log: &LogBounds) -> bool {
    match position {
        StoredPosition::Committed(offset) => offset < log.start.max(log.tombstones_to),
        StoredPosition::Start(_) | StoredPosition::Missing => true,
    }
}

fn is_compacted(image: &Image, partition: &TopicPartition) -> bool {
    image.topic(partition.topic).is_some_and(|topic| topic.config.cleanup.compacts())
}
