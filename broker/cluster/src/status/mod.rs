//! Status requests between brokers. The metadata shows a stop or a restart only a session timeout later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use quire_base::tasks::join_all;
use quire_engine::controller::Image;
use quire_engine::controller::brokers::rolling;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{Peers, request_kind};
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::peer::{StatusRequest, StatusResponse, request, response};
use quire_protocol::{BrokerId, CollectBTree, sentence};
use quire_shard::LatePartitions;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::raft::RaftMetadata;

/// A broker that lags by more than this many entries is behind in the metadata log.
const ENTRIES_BEHIND_MAX: u64 = 64;
/// Clients wait 2 s for a probe of the voters, so a silent voter must not delay the response that long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum PeerStatus {
    Reported(StatusResponse),
    Silent,
}

/// Reports this broker's status, and checks that of the others. Cheap to clone.
#[derive(Clone)]
pub struct BrokerStatus {
    pub peers: Peers,
    pub metadata: RaftMetadata,
    /// The broker epoch of this process, once it has one.
    pub epoch: watch::Receiver<Option<u64>>,
    pub(crate) has_session: watch::Receiver<bool>,
    pub is_stopping: watch::Receiver<bool>,
    pub partitions: LatePartitions,
    /// Whether [`BrokerStatus::check_own_replicas`] has found the whole cluster in sync.
    pub(crate) was_in_sync: Arc<AtomicBool>,
    pub started_at: Instant,
}

pub(crate) async fn query_status_within(peers: &Peers, broker: BrokerId, time_limit: Duration) -> PeerStatus {
    match peers.call(broker, request::Body::Status(StatusRequest {}), time_limit).await {
        Ok(response::Body::Status(status)) => PeerStatus::Reported(status),
        _ => PeerStatus::Silent,
    }
}

impl BrokerStatus {
    pub fn serve(&self) {
        self.peers.register(request_kind!(Status), self.clone(), |own, sender, _| async move {
            let epoch = *own.epoch.borrow();
            let has_controller = epoch.is_some() && *own.has_session.borrow();
            let is_stopping = *own.is_stopping.borrow();
            response::Body::Status(StatusResponse {
                broker_epoch: epoch.unwrap_or_default(),
                applied: own.metadata.quorum().applied,
                has_controller,
                is_stopping,
                cannot_reach_sender: own.peers.fails_to_reach(sender),
                are_logs_open: own.partitions.get().is_some_and(|partitions| {
                    // Without this, tokio's budget would make a long list of open logs look pending.
                    tokio::task::unconstrained(partitions.wait_all_open()).now_or_never().is_some()
                }),
            })
        });
    }

    /// Whether any one broker may stop now. Asks every broker that is not fenced, this one included.
    ///
    /// # Errors
    /// The reasons to wait.
    pub async fn check_safe_to_stop(&self) -> Result<(), Sentence> {
        let applied = self.metadata.quorum().applied;
        let image = self.image_if_safe_to_stop()?;
        let active: Vec<_> =
            image.brokers().filter(|it| it.is_active()).map(|it| (it.id, it.epoch)).collect();
        let replies = join_all(active.iter().map(|(broker, _)| self.query_peer(*broker))).await;
        let mut newest = applied;
        for ((broker, epoch), reply) in active.into_iter().zip(replies) {
            if let Some(why) = not_ready_reason(&reply, epoch, applied) {
                return Err(sentence!("broker {broker} {why}"));
            }
            if let PeerStatus::Reported(status) = reply {
                newest = newest.max(status.applied);
            }
        }
        let mut own = self.metadata.applied();
        let caught_up = async { own.wait_for(|own| *own >= newest).await.is_ok() };
        match timeout(self.metadata.timing().election_max, caught_up).await {
            Ok(true) => self.image_if_safe_to_stop().map(drop),
            _ => Err(sentence!("broker {} is behind in the metadata log", self.peers.own_id())),
        }
    }

    /// Whether this broker's replicas are in sync. Until it has passed once, the check covers the whole cluster: a StatefulSet
    /// stops the next pod as soon as the restarted one is ready, even if a third one is down.
    ///
    /// # Errors
    /// The reasons to wait.
    pub async fn check_own_replicas(&self) -> Result<(), String> {
        if !self.was_in_sync.load(Ordering::Relaxed) {
            self.check_safe_to_stop().await?;
            self.was_in_sync.store(true, Ordering::Relaxed);
        }
        rolling::find_lag(&self.metadata.image(), self.peers.own_id())
            .map_or(Ok(()), |why| Err(why.to_string()))
    }

    /// Asks every voter for its status, and returns those that have a controller.
    pub async fn probe_voters(&self) -> Vec<BrokerId> {
        let voters = self.metadata.quorum().voters.values().copied().collect_set();
        let probe = |voter| async move {
            timeout(PROBE_TIMEOUT, self.query_peer(voter)).await.unwrap_or(PeerStatus::Silent)
        };
        let replies = join_all(voters.iter().copied().map(probe)).await;
        let is_live =
            |reply: &PeerStatus| matches!(reply, PeerStatus::Reported(status) if status.has_controller);
        voters.into_iter().zip(replies).filter(|(_, reply)| is_live(reply)).map(|(voter, _)| voter).collect()
    }

    async fn query_peer(&self, broker: BrokerId) -> PeerStatus {
        query_status_within(&self.peers, broker, self.metadata.timing().election_max).await
    }

    fn image_if_safe_to_stop(&self) -> Result<Arc<Image>, Sentence> {
        let image = self.metadata.image();
        if !image.is_active(self.peers.own_id()) {
            return Err(rolling::RestartBlocker::Fenced(self.peers.own_id()).to_string().into());
        }
        if !*self.has_session.borrow() {
            return Err(sentence!("broker {} reaches no controller", self.peers.own_id()));
        }
        rolling::find_restart_blocker(&image, &self.metadata.quorum().voters)
            .map_or(Ok(image), |why| Err(Sentence::new(why)))
    }
}

/// Why a broker cannot be relied on, although the metadata show it as active in `epoch`.
fn not_ready_reason(reply: &PeerStatus, epoch: u64, applied: u64) -> Option<&'static str> {
    match reply {
        PeerStatus::Silent => Some("does not answer"),
        PeerStatus::Reported(status) if status.is_stopping => Some("is stopping"),
        PeerStatus::Reported(status) if status.broker_epoch != epoch => Some("is starting"),
        PeerStatus::Reported(status) if !status.has_controller => Some("reaches no controller"),
        PeerStatus::Reported(status) if !status.are_logs_open => Some("is opening its logs"),
        PeerStatus::Reported(status) if status.applied.saturating_add(ENTRIES_BEHIND_MAX) < applied => {
            Some("is behind in the metadata log")
        }
        PeerStatus::Reported(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_is_ready_only_if_its_status_confirms_the_metadata() {
        let well = StatusResponse {
            broker_epoch: 7,
            applied: 990,
            has_controller: true,
            is_stopping: false,
            are_logs_open: true,
            cannot_reach_sender: false,
        };
        for (status, expected) in [
            (well, None),
            (StatusResponse { broker_epoch: 0, ..well }, Some("is starting")),
            (StatusResponse { broker_epoch: 8, ..well }, Some("is starting")),
            (StatusResponse { is_stopping: true, ..well }, Some("is stopping")),
            (StatusResponse { has_controller: false, ..well }, Some("reaches no controller")),
            (StatusResponse { are_logs_open: false, ..well }, Some("is opening its logs")),
            (StatusResponse { applied: 900, ..well }, Some("is behind in the metadata log")),
        ] {
            assert_eq!(not_ready_reason(&PeerStatus::Reported(status), 7, 1000), expected);
        }
        assert_eq!(not_ready_reason(&PeerStatus::Silent, 7, 1000), Some("does not answer"));
    }
}
