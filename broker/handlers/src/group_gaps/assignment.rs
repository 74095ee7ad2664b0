//! Reports the logs of a member's partitions to its coordinator, before the member fetches its offsets.
//!
//! A fetch succeeds without the report, because librdkafka does not repeat one that has failed.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quire_engine::controller::Image;
use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::records::{MemberKind, Start};
use quire_engine::group::request::{FetchOffsets, Fetcher};
use quire_engine::group::{
    AssignedPositions, Generation, Groups, LogBounds, LogReport, Reader, Request, StoredPosition,
};
use quire_protocol::{CollectBTree, Offset, TopicPartition};
use tokio::time::sleep;

use super::{end_lookups, log_bounds};
use crate::context::Context;
use crate::group_lag::look_up_backlogs;

/// Together these outlast a leader's failover or restart.
const LATE_REPORTS_MAX: usize = 60;
const LATE_REPORT_PAUSE: Duration = Duration::from_secs(1);

/// Prepares the coordinator for a request of one of Kafka's clients.
pub(crate) async fn prepare_kafka_request(context: &Arc<Context>, request: &Request) {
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
pub(crate) async fn prepare_native_fetch(context: &Context, fetch: &FetchOffsets) {
    let image = context.image();
    let compacted =
        Vec::from_iter(fetch.partitions.iter().flatten().copied().filter(|id| is_compacted(&image, id)));
    if compacted.is_empty() {
        return;
    }

    let Some(assigned) = find_assigned(context, &fetch.group, None, compacted).await else { return };
    let new =
        assigned.partitions.iter().filter(|(_, position)| !matches!(position, StoredPosition::Committed(_)));
    report_chosen(context, &fetch.group, new.map(|(id, _)| (*id, Offset::ZERO)).collect()).await;
}

/// Reports that these positions are chosen now, so that the tombstones which are gone by now need not be a loss.
pub(crate) async fn report_chosen(
    context: &Context,
    group: &Arc<str>,
    mut targets: Vec<(TopicPartition, Offset)>,
) {
    let image = context.image();
    targets.retain(|(id, _)| is_compacted(&image, id));

    let positions = targets.iter().map(|(id, _)| (*id, Offset::MAX)).collect();
    let backlogs = look_up_backlogs(context, positions, |_| true).await;
    let logs =
        targets.into_iter().filter_map(|(id, target)| Some((id, target, log_bounds(backlogs.get(&id)?))));
    let logs = Vec::from_iter(logs.filter(|(.., log)| log.tombstones_to > log.start));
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

async fn prepare_fetch(
    context: &Arc<Context>,
    group: &Arc<str>,
    wanted: &[TopicPartition],
    fetcher: &Fetcher,
) {
    let gaps = &context.features.gaps;
    let Fetcher { principal, client, host, .. } = fetcher.clone();
    let reader = Reader { principal, host, client: Some(client) };
    let Some(assigned) = find_assigned(context, group, Some(fetcher.clone()), wanted.to_vec()).await else {
        return gaps.add_own_consumer(group, wanted, &reader);
    };
    let ends = report_assigned(context, group, &assigned).await;

    let silent = assigned
        .partitions
        .iter()
        .filter(|(id, position)| *position == StoredPosition::Missing && !ends.contains_key(id));
    let silent = Vec::from_iter(silent.map(|(id, _)| *id));
    if !silent.is_empty() {
        gaps.spawn_report(
            "late starts",
            report_later(Arc::downgrade(context), Arc::clone(group), silent, fetcher.clone()),
        );
    }

    // The member is about to choose a start where the stored one is still unknown. A later fetch only shows the program its offsets.
    let unread = assigned.partitions.iter().filter(|(id, position)| {
        matches!(position, StoredPosition::Start(start) if !start.has_reader()) && ends.contains_key(id)
    });
    let unread = Vec::from_iter(unread.map(|(id, _)| *id));
    if !unread.is_empty()
        && let Some(assigned) = find_assigned(context, group, Some(fetcher.clone()), unread).await
    {
        let needed_from = assigned.partitions.into_iter().filter_map(|(id, position)| match position {
            StoredPosition::Start(Start::Unknown { skipped_to, .. }) if skipped_to < ends[&id] => {
                Some((id, skipped_to))
            }
            _ => None,
        });
        end_lookups::watch(gaps, group, reader, needed_from.collect_map());
    }
}

/// Returns the ends of the logs whose leaders have responded.
async fn report_assigned(
    context: &Context,
    group: &Arc<str>,
    assigned: &AssignedPositions,
) -> BTreeMap<TopicPartition, Offset> {
    // A position beyond the end costs the leader no read.
    let positions = assigned.partitions.iter().map(|(id, position)| match position {
        StoredPosition::Start(Start::First { offset, .. }) => (*id, *offset),
        _ => (*id, Offset::MAX),
    });
    let stored = assigned.partitions.iter().copied().collect_map();
    let is_new = |id: &TopicPartition| stored[id] == StoredPosition::Missing;
    let backlogs = look_up_backlogs(context, positions.collect(), is_new).await;

    let logs = backlogs.iter().map(|(id, backlog)| (*id, log_bounds(backlog)));
    let logs = Vec::from_iter(logs.filter(|(id, log)| needs_report(stored[id], log)));
    if !logs.is_empty() {
        let resumes_at_log_start = !context.image().group_config(group).fails_at_deleted_offsets;
        let report = LogReport::Assigned { logs, session: assigned.session, resumes_at_log_start };
        let _ = context.features.gaps.report(group, report).await;
    }
    backlogs.iter().map(|(id, backlog)| (*id, Offset(backlog.high_watermark))).collect_map()
}

/// Stores the starts of partitions whose leaders did not respond at the assignment, for as long as the member has them.
async fn report_later(
    context: Weak<Context>,
    group: Arc<str>,
    mut partitions: Vec<TopicPartition>,
    fetcher: Fetcher,
) {
    for _ in 0..LATE_REPORTS_MAX {
        sleep(LATE_REPORT_PAUSE).await;
        let Some(context) = context.upgrade() else { return };
        let Some(mut assigned) = find_assigned(&context, &group, Some(fetcher.clone()), partitions).await
        else {
            return;
        };
        assigned.partitions.retain(|(_, position)| *position == StoredPosition::Missing);

        let ends = report_assigned(&context, &group, &assigned).await;
        partitions =
            Vec::from_iter(assigned.partitions.iter().map(|(id, _)| *id).filter(|id| !ends.contains_key(id)));
        if partitions.is_empty() {
            return;
        }
    }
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
