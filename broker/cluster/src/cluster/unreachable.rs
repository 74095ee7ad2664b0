//! Handles a broker that reaches the others, but whose own peer address accepts no connections, as behind a firewall.
//!
//! Such a broker sends heartbeats, but neither its followers nor the metadata log reach it. So the controller relieves it, and no
//! longer extends its session. If the controller itself is that broker, it gets no heartbeats and fences all others, so it resigns.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, CollectBTree, limits};
use tokio::time::{Instant, sleep};

use super::view::ClusterView;
use crate::status::{PeerStatus, query_status_within};

/// Longer than a pause between two attempts to connect and the attempt itself, so that a broker's downtime does not count against it.
const FAILING_TIME_MIN: Duration = Duration::from_millis(2500);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The brokers whose heartbeats arrive while the controller fails to connect to them.
#[derive(Debug, Default)]
pub(super) struct OneWayLinks {
    /// The first and the last of those heartbeats.
    failing: BTreeMap<BrokerId, (Instant, Instant)>,
}

impl OneWayLinks {
    /// Records a heartbeat, and returns whether its sender counts as unreachable.
    pub(super) fn on_heartbeat(&mut self, now: Instant, sender: BrokerId, fails_to_reach: bool) -> bool {
        let earlier = self.failing.remove(&sender).filter(|(_, last)| now - *last < FAILING_TIME_MIN);
        if !fails_to_reach {
            return false;
        }
        let first = earlier.map_or(now, |(first, _)| first);
        self.failing.insert(sender, (first, now));
        now - first >= FAILING_TIME_MIN
    }
}

/// Gives up the controller's role while a majority of the voters is fenced, runs, and cannot connect to this broker. Never returns.
pub(super) async fn resign_when_unreachable(view: ClusterView) {
    let mut was_unreachable = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_unreachable = view.is_controller() && is_unreachable_for_majority(&view).await;
        if is_unreachable && was_unreachable {
            tracing::warn!(
                "the other voters cannot connect to this broker's peer address, so it gives up the controller's role"
            );
            view.metadata.resign(view.metadata.timing().election_max).await;
        }
        was_unreachable = is_unreachable;
    }
}

async fn is_unreachable_for_majority(view: &ClusterView) -> bool {
    let image = view.metadata.image();
    let voters = view.metadata.quorum().voters.into_values().collect_set();
    let fenced = Vec::from_iter(voters.iter().filter(|id| **id != view.broker && !image.is_active(**id)));
    if 2 * fenced.len() <= voters.len() {
        return false;
    }
    let ask = |voter: &BrokerId| query_status_within(&view.peers, *voter, limits::PEER_CONNECT_TIME_MAX);
    let replies = join_all(fenced.into_iter().map(ask)).await;
    let cut_off = replies
        .iter()
        .filter(|reply| matches!(reply, PeerStatus::Reported(status) if status.cannot_reach_sender));
    2 * cut_off.count() > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbroken_series_of_heartbeats_counts() {
        let (start, mut links) = (Instant::now(), OneWayLinks::default());
        let mut beat =
            |seconds, fails| links.on_heartbeat(start + Duration::from_secs(seconds), BrokerId(2), fails);
        assert_eq!([0, 1, 2, 3, 4].map(|at| beat(at, true)), [false, false, false, true, true]);
        assert_eq!([beat(5, false), beat(6, true), beat(7, true)], [false; 3], "a connection succeeded");
        assert_eq!([60, 62, 63].map(|at| beat(at, true)), [false, false, true], "the broker was down");
    }
}
