//! The active controller drops the Raft nodes of brokers that were removed or returned as new nodes, and
//! updates addresses from the brokers' registrations. The engine's [`voters`] chooses which nodes vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::Instant as _;
use openraft::{ChangeMembers, RaftMetrics};
use quire_engine::Time;
use quire_engine::controller::Image;
use quire_engine::controller::brokers::voters::{self, Role, Voters};
use quire_protocol::{CollectBTree, limits};

use super::Node;
use super::types::{Member, Types};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A node that lags by at most this many entries counts as caught up.
pub(super) const LAG_ENTRIES_MAX: u64 = 64;
/// A learner is removed if its broker has not registered with it within this time.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// These nodes vote from now on; the others are learners.
    Voters(BTreeSet<u64>),
    /// Completes an interrupted joint consensus, in which both the old and the new voters need a majority.
    Complete,
    RemoveVoter(u64),
    RemoveLearner(u64),
    /// Updates a node's address to the one in its broker's registration.
    Move(u64, Member),
}

/// The timers that the leader keeps during one term.
struct MembershipTimers {
    voters: Voters,
    /// Since when each learner has waited for its broker's registration.
    joining: BTreeMap<u64, Time>,
}

pub(super) async fn maintain_membership(node: Arc<Node>) {
    let mut observed = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if node.lock_driver().active_term().is_none() {
            observed = None;
            continue;
        }
        let observed = observed.get_or_insert_with(|| MembershipTimers {
            voters: Voters::new(node.settings.session * limits::VOTER_ABSENCE_SESSIONS),
            joining: BTreeMap::new(),
        });
        let _changing = node.changing_members.lock().await;
        let (metrics, image) = (node.metrics(), node.image.borrow().clone());
        // In the metadata of an early release, a removed broker may still vote.
        if image.is_broker_removed(node.member.broker) || node.is_slow_and_replaceable(&image) {
            node.resign().await;
        } else if let Some(change) = observed.next_change(&node, &metrics, &image)
            && let Err(error) = node.change_members(change).await
        {
            tracing::debug!(error, "the nodes of the metadata log were not changed");
        }
    }
}

impl Node {
    /// Returns once the change is committed.
    pub(super) async fn change_members(&self, change: Change) -> Result<(), String> {
        let (change, is_kept) = match change {
            Change::Voters(nodes) => (ChangeMembers::ReplaceAllVoters(nodes), true),
            Change::Complete => (ChangeMembers::AddVoterIds(BTreeSet::new()), true),
            Change::RemoveVoter(node) => (ChangeMembers::RemoveVoters([node].collect_set()), false),
            Change::RemoveLearner(node) => (ChangeMembers::RemoveNodes([node].collect_set()), false),
            Change::Move(node, member) => (ChangeMembers::SetNodes([(node, member)].collect_map()), true),
        };
        let changed =
            self.raft.change_membership(change, is_kept).await.map_err(|error| error.to_string())?;
        if let Some(nodes) = changed.membership {
            let broker = |node| nodes.get_node(&node).map(|member| member.broker.0);
            let voters = nodes.voter_ids().filter_map(broker).collect_set();
            let learners = nodes.non_write_voter_ids().filter_map(broker).collect_set();
            tracing::info!(?voters, ?learners, "the brokers of the metadata quorum changed");
        }
        Ok(())
    }

    /// Returns the nodes of registered brokers, with their liveness. Valid only on the leader.
    pub(super) fn registered_nodes(&self, metrics: &RaftMetrics<Types>, image: &Image) -> Vec<voters::Node> {
        let membership = metrics.membership_config.membership();
        let is_alive = |id: &u64| {
            let acked_at = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(
                acked_at.elapsed() < self.timing.election_max
                    && matched.index + LAG_ENTRIES_MAX >= metrics.last_log_index?,
            )
        };
        let registered = membership
            .nodes()
            .filter(|(id, it)| registration_status(**id, it, image) == RegistrationStatus::Registered);
        let nodes = registered.map(|(id, member)| {
            let role = match membership.voter_ids().any(|voter| voter == *id) {
                true if *id == self.id => Role::Leader,
                true => Role::Voter,
                false => Role::Learner,
            };
            let is_alive = *id == self.id || is_alive(id) == Some(true);
            voters::Node { id: *id, broker: member.broker, role, is_alive }
        });
        nodes.collect()
    }
}

impl MembershipTimers {
    fn next_change(&mut self, leader: &Node, metrics: &RaftMetrics<Types>, image: &Image) -> Option<Change> {
        let (membership, now) = (metrics.membership_config.membership(), leader.now());
        if membership.get_joint_config().len() > 1 {
            return Some(Change::Complete);
        }
        let voters: BTreeSet<u64> = membership.voter_ids().collect_set();
        self.joining.retain(|node, _| membership.get_node(node).is_some());
        for (node, member) in membership.nodes().filter(|(node, _)| **node != leader.id) {
            match registration_status(*node, member, image) {
                RegistrationStatus::Registered => drop(self.joining.remove(node)),
                // Only registered nodes get a vote, so this one is not about to join.
                _ if voters.contains(node) => return Some(Change::RemoveVoter(*node)),
                RegistrationStatus::Removed => return Some(Change::RemoveLearner(*node)),
                RegistrationStatus::Another => {
                    if now.since(*self.joining.entry(*node).or_insert(now)) > JOIN_TIME_MAX {
                        return Some(Change::RemoveLearner(*node));
                    }
                }
            }
        }
        let moved = membership
            .nodes()
            .find_map(|(node, member)| Some((*node, changed_address(*node, member, image)?)));
        if let Some((node, member)) = moved {
            return Some(Change::Move(node, member));
        }
        let next = self.voters.next_voter_set(now, image, &leader.registered_nodes(metrics, image));
        // The broker that founds a cluster leads the Raft quorum before it is registered.
        next.filter(|voters| voters.contains(&leader.id)).map(Change::Voters)
    }
}

/// Returns the node's registered address if the membership has another one. A starting broker looks for the
/// others at the addresses in the membership.
fn changed_address(node: u64, member: &Member, image: &Image) -> Option<Member> {
    let broker = image.broker(member.broker).filter(|broker| broker.node == node && broker.peer_port != 0)?;
    let now = Member { broker: broker.id, host: broker.peer_host.clone(), port: broker.peer_port };
    (now != *member).then_some(now)
}

/// How a node relates to its broker's registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RegistrationStatus {
    /// The node is the Raft node that its broker registered with.
    Registered,
    /// Its broker has registered with another node, or not yet. It may be about to join.
    Another,
    /// The node's broker was removed.
    Removed,
}

fn registration_status(node: u64, member: &Member, image: &Image) -> RegistrationStatus {
    match image.broker(member.broker) {
        Some(broker) if broker.node == node => RegistrationStatus::Registered,
        None if image.is_broker_removed(member.broker) => RegistrationStatus::Removed,
        _ => RegistrationStatus::Another,
    }
}
