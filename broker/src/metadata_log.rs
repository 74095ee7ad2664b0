//! The cluster's metadata as the broker uses it: ask for a change, look at the image, follow it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quire_engine::controller::{Feature, Image, Refusal, Request, Response};
use quire_protocol::{BrokerId, limits};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// The cluster's metadata.
pub trait Metadata: std::fmt::Debug + Send + Sync + 'static {
    /// Asks for a change, wherever it is decided. The answer comes once the change is committed and this node's
    /// [`Metadata::image`] shows it; a change that was refused or failed before that is not in the image, except after
    /// [`ProposeError::Unknown`].
    fn propose(&self, request: Request) -> BoxFuture<'static, Result<Response, ProposeError>>;

    /// The cluster after everything committed so far. Cheap.
    fn image(&self) -> Arc<Image>;

    /// Follows the image; a receiver that falls behind sees only the newest.
    fn changes(&self) -> watch::Receiver<Arc<Image>>;

    /// Who keeps the metadata, as far as this node knows. Cheap.
    fn quorum(&self) -> Quorum;

    /// Whether every broker of the cluster can read the feature. Cheap.
    fn supports(&self, feature: Feature) -> bool {
        self.image().supports(feature)
    }
}

/// Bounds the proposals of one kind that are under way, so that thousands of topics leave room for heartbeats and elections.
#[derive(Debug)]
pub(crate) struct Throttle {
    turns: Semaphore,
    wait_max: Duration,
}

impl Throttle {
    /// A proposal fails if it has waited `wait_max` for its turn. Without a controller each turn lasts until its proposal times out,
    /// so a queue without that limit would grow for as long as clients retry.
    pub(crate) fn new(wait_max: Duration) -> Throttle {
        Throttle { turns: Semaphore::new(limits::TOPIC_PROPOSALS_AT_ONCE), wait_max }
    }

    /// Waits for its turn, and then calls [`Metadata::propose`].
    pub(crate) async fn propose(
        &self,
        metadata: &dyn Metadata,
        request: Request,
    ) -> Result<Response, ProposeError> {
        let weight = if metadata.quorum().is_leader() { 1 } else { limits::FORWARDED_PROPOSAL_WEIGHT };
        let Ok(_turn) = timeout(self.wait_max, self.turns.acquire_many(weight)).await else {
            return Err(ProposeError::Unavailable {
                what: "earlier changes still wait for the controller".to_owned(),
            });
        };
        metadata.propose(request).await
    }
}

/// Who keeps the metadata: the nodes of its log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quorum {
    /// This node.
    pub node: u64,
    /// The node that decides, and its broker; `None` while there is none or it is not known.
    pub leader: Option<(u64, BrokerId)>,
    /// Counts leaderships.
    pub term: u64,
    /// The nodes that elect and commit, by number.
    pub voters: BTreeMap<u64, BrokerId>,
    /// The nodes that only follow, by number.
    pub learners: BTreeMap<u64, BrokerId>,
    /// Entries of the log that this node has applied.
    pub applied: u64,
    /// This node's log failed: it follows no change until the broker is started again.
    pub has_failed: bool,
}

impl Quorum {
    /// Whether this node is the one that decides.
    pub fn is_leader(&self) -> bool {
        self.leader.is_some_and(|(node, _)| node == self.node)
    }
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The controller refused it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The metadata log has no room. Retriable.
    #[error("the disk is full: the cluster's metadata cannot change")]
    DiskFull,
    /// The operating system is short of something else. Retriable.
    #[error("the cluster's metadata cannot change for now: {what}")]
    Unavailable {
        /// What is lacking.
        what: String,
    },
    /// The metadata log failed; whether the change was kept shows when the broker is started again.
    #[error("the metadata log failed: {what}")]
    Failed {
        /// What failed.
        what: String,
    },
    /// The change may have been made, or may still be made: look at the image before asking again.
    #[error("it is not known whether the cluster's metadata changed: {what}")]
    Unknown {
        /// Why no answer arrived.
        what: String,
    },
    /// The broker is shutting down.
    #[error("the broker is shutting down")]
    Stopped,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use futures_util::future::select_all;
    use tokio::task::unconstrained;

    use super::*;

    /// Counts proposals, and answers none.
    #[derive(Debug)]
    struct Stalled(Quorum, AtomicUsize);

    impl Metadata for Stalled {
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
    async fn a_throttle_forwards_fewer_proposals_than_it_gives_to_its_own_controller() {
        for (leader, expected) in [(0, 64), (1, 21)] {
            let quorum = Quorum { leader: Some((leader, BrokerId(1))), ..Quorum::default() };
            let (metadata, throttle) = (Stalled(quorum, AtomicUsize::new(0)), Throttle::new(Duration::MAX));
            let propose =
                |_| Box::pin(throttle.propose(&metadata, Request::DeleteTopic { name: "t".into() }));
            let mut all: Vec<_> = (0..100).map(propose).collect();
            assert!(all.iter_mut().all(|proposal| unconstrained(proposal).now_or_never().is_none()));
            assert_eq!(metadata.1.load(Ordering::Relaxed), expected);
        }
    }

    /// Without a controller, Metadata requests that create topics queued up and blocked their connections without limit.
    #[tokio::test(start_paused = true)]
    async fn a_proposal_that_gets_no_turn_fails_as_not_made() {
        let metadata = Stalled(Quorum::default(), AtomicUsize::new(0));
        let throttle = Throttle::new(Duration::from_secs(1));
        let propose = |_| Box::pin(throttle.propose(&metadata, Request::DeleteTopic { name: "t".into() }));
        let first = timeout(Duration::from_secs(2), select_all((0..22).map(propose))).await;
        assert!(matches!(first, Ok((Err(ProposeError::Unavailable { .. }), 21, _))));
    }
}
