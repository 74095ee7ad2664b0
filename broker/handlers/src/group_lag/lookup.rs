//! Asks leaders about their logs for a member that is waiting.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quire_protocol::rpc::peer::Backlog;
use quire_protocol::{BrokerId, CollectBTree, Offset, TopicPartition};
use tokio::time::{Instant, sleep, timeout_at};

use super::leaders::{fetch_backlogs, positions_by_leader};
use crate::context::Context;

/// One partition without a leader must not keep a member from the others.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const LOOKUP_PAUSE: Duration = Duration::from_millis(50);

/// Returns the backlog after each position whose leader responds in time. The lookup of an `is_awaited` partition is repeated, because
/// the leaders of a new topic need a moment to open their logs.
pub(crate) async fn look_up_backlogs(
    context: &Context,
    positions: Vec<(TopicPartition, Offset)>,
    is_awaited: impl Fn(&TopicPartition) -> bool + Sync,
) -> BTreeMap<TopicPartition, Backlog> {
    // Each leader is asked by itself, so that a silent one does not cost the others' results.
    let image = context.image();
    let mut by_leader = BTreeMap::<Option<BrokerId>, Vec<_>>::new();
    for position in positions {
        by_leader
            .entry(image.partition(position.0).and_then(|partition| partition.leader))
            .or_default()
            .push(position);
    }

    let deadline = Instant::now() + LOOKUP_TIME_MAX;
    let is_awaited = &is_awaited;
    let lookups = by_leader.into_values().map(|mut missing| async move {
        let mut found = BTreeMap::new();
        loop {
            let positions = positions_by_leader(missing.iter().copied(), &context.image());
            let Ok(backlogs) = timeout_at(deadline, fetch_backlogs(&context.cluster.peers, positions)).await
            else {
                break;
            };
            found.extend(backlogs.into_iter().flatten().map(|((id, _), backlog)| (id, backlog)));
            missing.retain(|(id, _)| is_awaited(id) && !found.contains_key(id));
            if missing.is_empty() || timeout_at(deadline, sleep(LOOKUP_PAUSE)).await.is_err() {
                break;
            }
        }
        found
    });
    join_all(lookups).await.into_iter().flatten().collect_map()
}
