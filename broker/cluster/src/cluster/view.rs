//! This broker's view of the cluster beyond the metadata: controller contact, isolation and round trips.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Findings, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_peers::peers::{PeerPath, Peers};
use quire_protocol::{BrokerId, CollectBTree, sentence};
use tokio::sync::watch;

use super::catch_up::LastQuery;
use super::heartbeat::HeartbeatHandle;
use super::isolation::Isolation;
use super::lease::LeaseStatus;
use crate::raft::RaftMetadata;
use crate::raft::progress::{NoLeader, QuorumProgress};

const ROUND_TRIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A handle to this broker's view of the cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterView {
    pub findings: Findings,
    pub broker: BrokerId,
    pub metadata: RaftMetadata,
    pub peers: Peers,
    pub(super) heartbeat: HeartbeatHandle,
    pub(super) isolation: watch::Sender<Option<Arc<Isolation>>>,
    /// Whether `isolation` was computed after the controller was lost.
    pub(super) has_checked_isolation: Arc<AtomicBool>,
    /// Whether a broker that has a controller fails to connect to this one. It is checked only while the session has expired.
    pub(super) is_unreachable: Arc<AtomicBool>,
    pub(super) last_query: Arc<LastQuery>,
}

impl ClusterView {
    /// Whether this broker is the active controller, and a majority follows it.
    pub fn is_controller(&self) -> bool {
        self.metadata.quorum().is_leader() && self.metadata.has_quorum()
    }

    /// Whether no controller has responded for several election timeouts. One failover must not make all
    /// brokers unready.
    pub fn has_lost_controller(&self) -> bool {
        self.heartbeat.expired_for() > 7 * self.metadata.timing().election_max
    }

    pub fn is_disk_hung(&self) -> bool {
        self.heartbeat.is_disk_hung()
    }

    /// Whether the metadata have every change that is older than one session, and the controller has not timed this broker out.
    pub fn has_current_metadata(&self) -> bool {
        self.heartbeat.lease_status(&self.metadata) == LeaseStatus::Current
    }

    /// Whether the metadata may be outdated, and newer ones can be expected: the controller responds, or was lost only a moment ago.
    pub fn expects_newer_metadata(&self) -> bool {
        match self.heartbeat.lease_status(&self.metadata) {
            LeaseStatus::Current => false,
            LeaseStatus::Behind => true,
            LeaseStatus::Expired => !self.has_checked_isolation.load(Ordering::Acquire),
        }
    }

    /// Returns `Some` while this broker has lost the controller, and the other brokers may have one.
    pub fn isolation(&self) -> Option<Arc<Isolation>> {
        self.isolation.borrow().clone()
    }

    /// Waits until this broker becomes isolated, or the set of brokers on its side changes.
    pub async fn wait_for_isolation(&self) {
        let mut isolation = self.isolation.subscribe();
        while isolation.changed().await.is_ok() && isolation.borrow().is_none() {}
    }

    /// The active controller, unless this broker has lost it.
    pub fn controller(&self) -> Option<BrokerId> {
        self.metadata.quorum().leader.map(|(_, broker)| broker).filter(|_| !self.has_lost_controller())
    }

    /// Asks the active controller how far each broker has replicated the metadata log.
    pub async fn quorum_progress(&self) -> Result<QuorumProgress, NoLeader> {
        if self.has_lost_controller() {
            return Err(NoLeader("none answers its heartbeats".to_owned()));
        }
        self.metadata.progress().await
    }

    /// Reports a lost controller, with the age of this broker's metadata.
    pub fn quorum_finding(&self) -> Option<Finding> {
        // The status names the disk, which is the cause.
        if self.is_disk_hung() {
            return None;
        }
        if self.has_lost_controller() && self.is_unreachable.load(Ordering::Relaxed) {
            return Some(Finding {
                summary: format!("broker {} cannot be reached at its peer address", self.broker),
                detail: "other replicas lead its partitions where they can; check its network.peer_advertise, and that firewalls pass UDP \
                         to that port"
                    .into(),
                check: Check::BrokerUnreachable,
            });
        }
        (self.has_lost_controller() && !self.is_removed()).then(|| Finding {
            summary: format!("broker {} reaches no quorum", self.broker),
            detail: sentence!(
                "its view of the cluster is {} old; start the brokers that are down, or check the network between them",
                RoundedDuration(self.heartbeat.expired_for())
            ),
            check: Check::NoQuorum,
        })
    }

    /// Whether this broker was removed. The metadata record may never reach it.
    pub fn is_removed(&self) -> bool {
        self.heartbeat.is_removed() || self.metadata.image().is_broker_removed(self.broker)
    }

    /// Waits until this broker learns of its removal. Its metadata then freezes, so it must not serve.
    pub async fn wait_until_removed(&self) {
        self.heartbeat.wait_until_removed().await;
    }

    pub fn round_trips(&self) -> BTreeMap<BrokerId, Duration> {
        self.peers.round_trips()
    }

    pub fn peer_paths(&self) -> BTreeMap<BrokerId, PeerPath> {
        self.peers.paths()
    }

    /// Reports round trips that exceed `limit` in two checks in a row.
    pub(super) async fn check_round_trips(self, limit: Duration) {
        let mut slow_before = BTreeSet::new();
        loop {
            tokio::time::sleep(ROUND_TRIP_CHECK_INTERVAL).await;
            let mut slow = self.round_trips();
            slow.retain(|_, time| *time > limit);
            let lasting = slow.iter().filter(|(other, _)| slow_before.contains(*other));
            let findings = lasting.map(|(other, time)| Finding {
                summary: format!("round trips from broker {} to broker {other} are too slow", self.broker),
                detail: sentence!(
                    "they take {} ms, and cluster.round_trip_ms_max is {}; raise it on all brokers, or the controller may lose its quorum",
                    time.as_millis(),
                    limit.as_millis()
                ),
                check: Check::RoundTripsSlow,
            });
            self.findings.report(Reporter::RoundTrips, findings.collect());
            slow_before = slow.into_keys().collect_set();
        }
    }
}
