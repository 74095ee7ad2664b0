//! The broker's interface to the cluster's metadata: propose changes, and read or watch the image.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quire_engine::controller::{Image, Refusal, Request, Response};
use quire_protocol::{BrokerId, limits};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// The cluster's metadata.
pub trait Metadata: std::fmt::Debug + Send + Sync + 'static {
    /// Proposes a change to the active controller. Resolves once it is committed and visible in this node's
    /// [`Metadata::image`]. After an error it is not in the image, except after [`ProposeError::Unknown`].
    fn propose(&self, request: Request) -> BoxFuture<'static, Result<Response, ProposeError>>;

    /// Returns the image of all committed metadata. Cheap.
    fn image(&self) -> Arc<Image>;

    /// Watches the image. A receiver that falls behind sees only the newest.
    fn changes(&self) -> watch::Receiver<Arc<Image>>;

    /// Returns this node's view of the metadata quorum. Cheap.
    fn quorum(&self) -> Quorum;
}

/// Limits concurrent proposals of one kind, so that topic changes leave room for heartbeats and elections.
#[derive(Debug)]
pub struct ProposalThrottle {
    permits: Semaphore,
    /// For permissions, users and quotas: an operator who stops a tenant must not wait behind that tenant's topics.
    access_permits: Semaphore,
    wait_max: Duration,
}

impl ProposalThrottle {
    /// A proposal fails after waiting `wait_max` for a permit. Without a controller each permit is held until
    /// its proposal times out, so the queue would otherwise grow for as long as clients retry.
    pub fn new(wait_max: Duration) -> ProposalThrottle {
        ProposalThrottle {
            permits: Semaphore::new(limits::TOPIC_PROPOSALS_AT_ONCE),
            access_permits: Semaphore::new(limits::ACCESS_PROPOSALS_AT_ONCE),
            wait_max,
        }
    }

    /// Waits for a permit, and then calls [`Metadata::propose`].
    pub async fn propose(&self, metadata: &dyn Metadata, request: Request) -> Result<Response, ProposeError> {
        let weight = if metadata.quorum().is_leader() { 1 } else { limits::FORWARDED_PROPOSAL_WEIGHT };
        let permits = match request {
            Request::AddAcl(_)
            | Request::RemoveAcl(_)
            | Request::ChangeAcls(_)
            | Request::ChangeQuotas(_)
            | Request::Login(_) => &self.access_permits,
            _ => &self.permits,
        };
        let Ok(_permit) = timeout(self.wait_max, permits.acquire_many(weight)).await else {
            return Err(ProposeError::Unavailable {
                what: "earlier changes still wait for the controller".to_owned(),
            });
        };
        metadata.propose(request).await
    }
}

/// The state of the metadata log's Raft quorum.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quorum {
    /// This node's id.
    pub node: u64,
    /// The Raft leader's node id and broker; `None` if there is none or it is unknown.
    pub leader: Option<(u64, BrokerId)>,
    /// The Raft term.
    pub term: u64,
    /// The voters, by node id.
    pub voters: BTreeMap<u64, BrokerId>,
    /// The non-voting nodes, by node id.
    pub learners: BTreeMap<u64, BrokerId>,
    /// The number of log entries that this node has applied.
    pub applied: u64,
    /// Whether this node's log has failed. It then applies nothing until the broker restarts.
    pub has_failed: bool,
}

impl Quorum {
    /// Returns whether this node is the Raft leader.
    pub fn is_leader(&self) -> bool {
        self.leader.is_some_and(|(node, _)| node == self.node)
    }
}

/// Why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The controller rejected the proposal.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The metadata log's disk is full. Retriable.
    #[error("the disk is full: the cluster's metadata cannot change")]
    DiskFull,
    /// Another resource, or the controller, is unavailable. Retriable.
    #[error("the cluster's metadata cannot change for now: {what}")]
    Unavailable {
        /// Which resource is unavailable, and why.
        what: String,
    },
    /// The metadata log failed. Only a restart shows whether the change was stored.
    #[error("the metadata log failed: {what}")]
    Failed {
        /// Why the proposal failed.
        what: String,
    },
    /// The change may have been committed, or may still be. Check the image before retrying.
    #[error("it is not known whether the cluster's metadata changed: {what}")]
    Unknown {
        /// Why no response arrived.
        what: String,
    },
    /// The broker is shutting down.
    #[error("the broker is shutting down")]
    Stopped,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use futures_util::future::select_all;
    use tokio::task::unconstrained;

    use super::*;

    /// Counts proposals, and completes none.
    #[derive(Debug)]
    struct StalledMetadata(Quorum, AtomicUsize);

    impl Metadata for StalledMetadata {
        fn propose(&self, _: Request) -> BoxFuture<'static, Result<Response, ProposeError>> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        }

        fn image(&self) -> Arc<Image> {
            Arc::default()
        }

        fn changes(&self) -> watch::Receiver<Arc<Image>> {
            watch::channel(self.image()).1
        }

        fn quorum(&self) -> Quorum {
            self.0.clone()
        }
    }

    #[tokio::test]
    async fn throttle_allows_fewer_forwarded_than_local_proposals() {
        for (leader, expected) in [(0, 64), (1, 21)] {
            let quorum = Quorum { leader: Some((leader, BrokerId(1))), ..Quorum::default() };
            let metadata = StalledMetadata(quorum, AtomicUsize::new(0));
            let throttle = ProposalThrottle::new(Duration::MAX);
            let propose =
                |_| Box::pin(throttle.propose(&metadata, Request::DeleteTopic { name: "t".into() }));
            let mut all: Vec<_> = (0..100).map(propose).collect();
            assert!(all.iter_mut().all(|proposal| unconstrained(proposal).now_or_never().is_none()));
            assert_eq!(metadata.1.load(Ordering::Relaxed), expected);
            let quotas = throttle.propose(&metadata, Request::ChangeQuotas(Vec::new()));
            assert!(unconstrained(quotas).now_or_never().is_none());
            assert_eq!(metadata.1.load(Ordering::Relaxed), expected + 1, "quotas do not wait behind topics");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_without_a_permit_fails_as_unavailable() {
        let metadata = StalledMetadata(Quorum::default(), AtomicUsize::new(0));
        let throttle = ProposalThrottle::new(Duration::from_secs(1));
        let propose = |_| Box::pin(throttle.propose(&metadata, Request::DeleteTopic { name: "t".into() }));
        let first = timeout(Duration::from_secs(2), select_all((0..22).map(propose))).await;
        let first = first.map(|(result, position, _)| (result, position));
        assert_matches!(first, Ok((Err(ProposeError::Unavailable { .. }), 21)));
    }
}
