//! Detects whether a broker without a controller is cut off from a working cluster, or the quorum is lost.
//!
//! Without a quorum no leader changes, so the broker's metadata stays valid. With one, other brokers may have
//! become leaders. The broker collects the brokers that certainly have no controller: itself, those that
//! report so, and those whose port is closed. An unresponsive broker may be alive behind a broken link. If
//! the remaining voters are a majority, the broker counts as cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::image::{Partition, Topic};
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, CollectBTree};
use tokio::time::{Instant, sleep};

use super::ClusterView;
use crate::status::{self, PeerStatus};

/// The interval between rounds of status requests, and the timeout of a port probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a response stays valid, so that one lost response changes nothing.
const RESPONSE_VALID_FOR: Duration = Duration::from_secs(3);
/// How long a closed port stays valid as evidence. Hosts limit these ICMP errors to about one per second, and
/// other packets use them up.
const CLOSED_PORT_VALID_FOR: Duration = Duration::from_secs(30);

/// The state of a broker that may be cut off from an active controller.
#[derive(Debug, PartialEq, Eq)]
pub struct Isolation {
    /// The brokers that reach no controller, and so cannot have become leaders.
    without_controller: BTreeSet<BrokerId>,
}

impl Isolation {
    /// `None` if the other voters are too few to elect a controller.
    fn detect(voters: &BTreeMap<u64, BrokerId>, without_controller: BTreeSet<BrokerId>) -> Option<Isolation> {
        let others = voters.values().filter(|voter| !without_controller.contains(voter)).count();
        (2 * others > voters.len()).then_some(Isolation { without_controller })
    }

    /// Whether a broker on the other side may lead this partition by now.
    pub fn leader_may_have_moved(&self, topic: &Topic, partition: &Partition) -> bool {
        let is_electable = |id: &&BrokerId| {
            topic.config.is_unclean_election_enabled
                || partition.in_sync.contains(id)
                || partition.eligible.contains(id)
        };
        partition.replicas.iter().filter(is_electable).any(|id| !self.without_controller.contains(id))
    }
}

/// Keeps [`ClusterView::isolation`] up to date. Sends nothing while the controller responds.
pub(super) async fn track_isolation(view: ClusterView) {
    let mut has_session = view.heartbeat.watch_session();
    while has_session.wait_for(|has_session| !has_session).await.is_ok() {
        tokio::select! {
            () = poll_peers(&view) => {}
            _ = has_session.wait_for(|has_session| *has_session) => {}
        }
        view.has_checked_isolation.store(false, Ordering::Release);
        view.is_unreachable.store(false, Ordering::Relaxed);
        publish_isolation(&view, None);
    }
}

async fn poll_peers(view: &ClusterView) {
    // Until when each broker counts as having no controller.
    let mut valid_until = BTreeMap::new();
    while !view.is_removed() {
        let image = view.metadata.image();
        let others = image.brokers().map(|broker| broker.id).filter(|id| *id != view.broker);
        let queries = join_all(others.map(|id| async move { (id, probe_peer(view, id).await) }));
        let (found, ()) = tokio::join!(queries, sleep(PROBE_INTERVAL));
        let now = Instant::now();
        view.is_unreachable
            .store(found.iter().any(|(_, probe)| probe.cannot_connect_back), Ordering::Relaxed);
        valid_until.extend(
            found.into_iter().filter_map(|(id, probe)| Some((id, now + probe.without_controller_for?))),
        );
        valid_until.retain(|_, until| *until > now);
        // A broker whose disk hangs does not wait for an election, because its own heartbeats have asked for other leaders.
        if view.has_lost_controller() || view.heartbeat.is_disk_hung() {
            let without_controller = valid_until.keys().copied().chain([view.broker]).collect_set();
            publish_isolation(view, Isolation::detect(&view.metadata.quorum().voters, without_controller));
            view.has_checked_isolation.store(true, Ordering::Release);
        }
    }
    std::future::pending().await
}

struct Probe {
    /// For how long the broker counts as having no controller; `None` if it does not respond.
    without_controller_for: Option<Duration>,
    /// Whether the broker has a controller, and fails to connect to this broker.
    cannot_connect_back: bool,
}

async fn probe_peer(view: &ClusterView, broker: BrokerId) -> Probe {
    let status = status::query_status_within(&view.peers, broker, view.metadata.timing().election_max);
    let (status, is_closed) = tokio::join!(status, view.peers.is_port_closed(broker, PROBE_INTERVAL));
    let cannot_connect_back = matches!(&status, PeerStatus::Reported(status) if status.has_controller && status.cannot_reach_sender);
    let without_controller_for = match (status, is_closed) {
        (PeerStatus::Reported(status), _) if !status.has_controller => Some(RESPONSE_VALID_FOR),
        (PeerStatus::Reported(_), _) => Some(Duration::ZERO),
        (PeerStatus::Silent, is_closed) => is_closed.then_some(CLOSED_PORT_VALID_FOR),
    };
    Probe { without_controller_for, cannot_connect_back }
}

fn publish_isolation(view: &ClusterView, isolation: Option<Isolation>) {
    if view.isolation().as_deref() == isolation.as_ref() {
        return;
    }
    let is_cut_off = isolation.is_some();
    if view.isolation.send_replace(isolation.map(Arc::new)).is_none() && is_cut_off {
        tracing::warn!(
            "this broker may be cut off from the others: it sends clients away from partitions that another broker may lead"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_cut_off_only_if_the_other_voters_can_elect_a_controller() {
        let is_cut_off = |voters: u32, without_controller: &[u32]| {
            let voters = (1..=voters).map(|id| (u64::from(id), BrokerId(id))).collect();
            Isolation::detect(&voters, without_controller.iter().copied().map(BrokerId).collect()).is_some()
        };
        assert!(is_cut_off(3, &[1]) && is_cut_off(3, &[4]) && is_cut_off(3, &[1, 4, 5]));
        assert!(!is_cut_off(3, &[1, 2]) && !is_cut_off(3, &[2, 3, 4]));
        assert!(!is_cut_off(2, &[1]) && !is_cut_off(1, &[1]));
    }
}
