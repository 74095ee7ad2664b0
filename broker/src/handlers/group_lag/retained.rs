//! Leaves deleted records out of a share group's lag. Its stored state follows the log start only while a worker fetches.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quire_engine::group::description::GroupOffsets;
use quire_engine::group::{Request, Response, ShareRequest, ShareResponse};
use quire_engine::share::{RecordState, ShareState};
use quire_protocol::rpc::peer::Backlog;
use quire_protocol::{Offset, TopicPartition, limits};
use tokio::time::timeout;

use super::leaders::{Backlogs, fetch_from, positions_by_leader};
use crate::coordinator::Coordinators;
use crate::handlers::context::Context;

/// Returns the first record of each log that no longer has the given offset. Omits partitions whose leaders do not respond.
pub(crate) async fn find_later_starts(
    context: &Context,
    starts: BTreeMap<TopicPartition, Offset>,
) -> BTreeMap<TopicPartition, Offset> {
    let mut later = fetch_first_records(context, &starts).await;
    later.retain(|id, first| *first > starts[id]);

    // A leader also passes markers and aborted records. The log's start may be in the archive, so it is read only now.
    let beginnings = BTreeMap::from_iter(later.into_keys().map(|id| (id, Offset::ZERO)));
    let mut later = fetch_first_records(context, &beginnings).await;
    later.retain(|id, first| *first > starts[id]);
    later
}

/// Counts the finished offsets from `first` on.
pub(crate) fn finished_from(state: &ShareState, first: Offset) -> u64 {
    let finished = state.runs.iter().filter(|run| run.state == RecordState::Finished && run.end > first);
    finished.map(|run| run.end.since(run.first.max(first))).sum()
}

/// Counts all offsets before a backlog as finished, so that the finished ones among them count once.
pub(super) async fn recount_finished(
    coordinators: &Coordinators,
    group: &mut GroupOffsets,
    backlogs: &Backlogs,
) {
    let mut overtaken = BTreeMap::new();
    for &(id, start) in &group.offsets {
        if group.finished.get(&id).is_some_and(|count| *count > 0)
            && let Some(first) = backlogs.get(&(id, start)).map(first_record)
            && first > start
        {
            overtaken.insert(id, start..first);
        }
    }
    if overtaken.is_empty() {
        return;
    }

    let request = Request::Share(ShareRequest::Offsets { group: group.group.clone() });
    let Ok(Response::Share(ShareResponse::Offsets(states))) =
        coordinators.send("", &group.group, request).await
    else {
        return;
    };
    for (id, stored) in states {
        if let Some(passed) = overtaken.get(&id)
            && stored.state.start == passed.start
        {
            group
                .finished
                .insert(id, passed.end.since(passed.start) + finished_from(&stored.state, passed.end));
        }
    }
}

async fn fetch_first_records(
    context: &Context,
    from: &BTreeMap<TopicPartition, Offset>,
) -> BTreeMap<TopicPartition, Offset> {
    let positions = positions_by_leader(from.iter().map(|(id, offset)| (*id, *offset)), &context.image());
    let lookups = positions.into_iter().map(|(leader, positions)| {
        timeout(limits::GROUP_LIST_TIME_MAX, fetch_from(&context.cluster.peers, leader, positions))
    });
    let backlogs = join_all(lookups).await.into_iter().flat_map(Result::unwrap_or_default);
    backlogs.map(|((id, _), backlog)| (id, first_record(&backlog))).collect()
}

fn first_record(backlog: &Backlog) -> Offset {
    Offset(backlog.high_watermark.saturating_sub(backlog.records))
}
