//! Takes a broker out of the quorum before it is drained or removed.
//!
//! Brokers close their connections to a removed broker. So it first transfers the Raft leadership, then loses
//! its vote in a committed membership change, and only then is removed.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use quire_engine::controller::brokers::removal;
use quire_engine::controller::brokers::voters::{self, Role};
use quire_engine::controller::{Image, Refusal, Request};
use quire_protocol::{BrokerId, ErrorCode};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::members::Change;
use super::{Attempt, Node, ProposeError, RETRY_INTERVAL};

impl Node {
    /// Makes one attempt to decide a request on this node, after any change to the quorum that it needs.
    pub(super) async fn try_propose(&self, request: Request, deadline: Instant) -> Attempt {
        let is_active = self.lock_driver().active_term().is_some();
        match request {
            Request::RemoveBroker { broker } if is_active => {
                let removed = timeout_at(deadline, self.remove_broker(broker, deadline)).await;
                removed.unwrap_or_else(|_| Attempt::unknown_outcome("the quorum did not commit it in time"))
            }
            Request::RemoveBroker { .. } => Attempt::Retry("no controller is active".to_owned()),
            Request::DrainBroker { broker, .. }
                if broker == self.member.broker && self.pick_successor().is_some() =>
            {
                self.resign_and_retry().await
            }
            request => self.propose_locally(request, deadline).await,
        }
    }

    /// Transfers leadership to another live voter, if this node leads. Waits up to one election timeout.
    pub(super) async fn resign(&self) {
        let Some(successor) = self.pick_successor() else { return };
        tracing::info!(to = successor.broker.0, "handing over the controller's role");
        let mut metrics = self.raft.metrics();
        let handed_over = async {
            self.raft.trigger().transfer_leader(successor.id).await.ok()?;
            while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == self.id) {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        let _ = timeout(self.timing.election_max, handed_over).await;
    }

    /// Whether this broker is slow, and a voter that is not can take over. Decisions must not wait for a slow disk or link.
    ///
    /// The broker hands over its partitions first, because a slow node takes seconds to learn the decisions of a new controller.
    pub(super) fn is_slow_and_replaceable(&self, image: &Image) -> bool {
        image.broker(self.member.broker).is_some_and(|own| own.is_slow && !image.is_fully_active(own.id))
            && self.pick_successor().is_some_and(|successor| voters::is_available(image, &successor))
            && self.has_majority_of_others(image)
    }

    /// Without such a majority, a successor's election and decisions would also wait for this node.
    fn has_majority_of_others(&self, image: &Image) -> bool {
        let metrics = self.metrics();
        let nodes = self.registered_nodes(&metrics, image);
        let others = nodes.iter().filter(|node| node.role == Role::Voter && node.is_alive);
        2 * others.count() > metrics.membership_config.voter_ids().count()
    }

    async fn remove_broker(&self, broker: BrokerId, deadline: Instant) -> Attempt {
        // Hold the lock until the removal is applied, or the broker would get its vote back.
        let _changing = self.changing_members.lock().await;
        let image = self.image.borrow().clone();
        if image.is_broker_removed(broker) {
            return self.propose_locally(Request::RemoveBroker { broker }, deadline).await;
        }
        if let Err(refusal) = removal::check_removable(&image, broker) {
            return Attempt::Failed(refusal.into());
        }
        match self.step_down(broker).await {
            Ok(()) => self.propose_locally(Request::RemoveBroker { broker }, deadline).await,
            Err(attempt) => attempt,
        }
    }

    /// Returns `Ok` once the broker neither leads nor votes.
    async fn step_down(&self, broker: BrokerId) -> Result<(), Attempt> {
        // A new leader has no responses from some live nodes yet.
        let reply_by = Instant::now() + 2 * self.timing.election_max;
        loop {
            let (metrics, image) = (self.metrics(), self.image.borrow().clone());
            let membership = metrics.membership_config.membership();
            let is_settled = membership.get_joint_config().len() == 1
                && metrics.membership_config == metrics.committed_membership_config;
            if metrics.state != ServerState::Leader || !is_settled {
                return Err(Attempt::Retry("the metadata quorum is changing".to_owned()));
            }
            let nodes = self.registered_nodes(&metrics, &image);
            if !nodes.iter().any(|node| node.broker == broker && node.role != Role::Learner) {
                return Ok(());
            }
            match voters::voters_without(&image, &nodes, broker) {
                Some(_) if broker == self.member.broker => return Err(self.resign_and_retry().await),
                Some(voters) => {
                    return self.change_members(Change::Voters(voters)).await.map_err(Attempt::Retry);
                }
                None if Instant::now() < reply_by => sleep(RETRY_INTERVAL).await,
                None => return Err(Attempt::Failed(quorum_loss_error(broker))),
            }
        }
    }

    /// Resigns, so that the next attempt goes to the new controller.
    async fn resign_and_retry(&self) -> Attempt {
        self.resign().await;
        Attempt::Retry("no other broker has taken over as controller yet".to_owned())
    }

    /// Picks the live voter with the longest log; a drained or slow one only if there is no other.
    fn pick_successor(&self) -> Option<voters::Node> {
        let (metrics, image) = (self.metrics(), self.image.borrow().clone());
        let replication = metrics.replication.as_ref().filter(|_| metrics.state == ServerState::Leader)?;
        let others = self
            .registered_nodes(&metrics, &image)
            .into_iter()
            .filter(|it| it.role == Role::Voter && it.is_alive);
        others.max_by_key(|it| (voters::is_available(&image, it), replication.get(&it.id).copied().flatten()))
    }
}

fn quorum_loss_error(broker: BrokerId) -> ProposeError {
    let sentence = format!(
        "without broker {broker} too few voters are alive for a quorum: first start or remove the brokers that are down"
    );
    Refusal::Elsewhere { code: ErrorCode::NotPossible, sentence: sentence.into() }.into()
}
