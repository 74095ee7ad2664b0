//! Operators' view of share groups: lag, records in flight, and resets.

use std::collections::BTreeMap;

use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::group::description::GroupDescription;
use quire_engine::group::records::ShareRecord;
use quire_protocol::rpc::peer::ShareStatus;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, TopicPartition, limits};
use tokio::time::timeout;

use crate::caller::Caller;
use crate::group_lag;

/// Counts the unfinished offsets of states that the caller may describe. Omits partitions whose leaders do not respond.
pub async fn measure_lags(
    caller: &Caller,
    states: &BTreeMap<TopicPartition, ShareRecord>,
) -> BTreeMap<TopicPartition, u64> {
    let logs = group_lag::fetch_log_bounds(&caller.context, states.keys().copied().collect()).await;
    let lags = states.iter().filter_map(|(id, ShareRecord { state, .. })| {
        Some((*id, state.lag(group_lag::log_offsets(logs.get(id)?))))
    });
    lags.collect_map()
}

/// Counts the finished records after each start offset that the logs still have. Omits the partitions without finished records, and all
/// partitions if a leader is slow.
pub async fn count_retained_finished(
    caller: &Caller,
    group: &GroupDescription,
) -> BTreeMap<TopicPartition, u64> {
    let partitions = group.shares.iter().filter(|(_, it)| it.state.finished_count() > 0).map(|(id, _)| *id);
    let lookup = group_lag::fetch_log_bounds(&caller.context, partitions.collect());
    let logs = timeout(limits::GROUP_LIST_TIME_MAX, lookup).await.unwrap_or_default();
    let counts = group
        .shares
        .iter()
        .filter_map(|(id, stored)| Some((*id, stored.state.finished_from(Offset(logs.get(id)?.log_start?)))));
    counts.collect_map()
}

/// Asks the leaders for the locks of a group that the caller may describe.
pub async fn fetch_locks(caller: &Caller, group: &GroupDescription) -> BTreeMap<TopicPartition, ShareStatus> {
    // Without members and stored runs no record is in flight, so idle groups cost no request.
    let active = group.shares.iter().filter(|(_, it)| !group.members.is_empty() || !it.state.runs.is_empty());
    let partitions = active.map(|(id, _)| *id).collect();
    caller.context.features.shares.status(&group.summary.group, partitions).await
}

/// Returns the leader epochs that new start offsets refer to, so that a leader detects offsets that an unclean election has reused.
/// A mirror has none, because its start offset can refer to records that a later epoch copies.
pub fn current_epochs(
    caller: &Caller,
    starts: &[(TopicPartition, Offset)],
) -> BTreeMap<TopicPartition, LeaderEpoch> {
    let image = caller.image();
    let epochs = starts.iter().filter_map(|(id, _)| {
        image.topic(id.topic).filter(|topic| topic.mirror_state() != MirrorState::Copying)?;
        Some((*id, image.partition(*id)?.leader_epoch))
    });
    epochs.collect_map()
}
