//! Chooses the voters of the metadata quorum.
//!
//! The active controller changes one voter at a time, and only to a set in which a majority is alive. A
//! learner replaces a voter that stays down, so that a cluster with spare brokers survives one loss after
//! another. Voters spread over racks for the same reason.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_protocol::{BrokerId, CollectBTree, limits};

use crate::Time;
use crate::controller::image::{BrokerState, Image};

/// A node of a registered broker, as the leader of the log sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Node {
    /// The Raft node id.
    pub id: u64,
    /// The node's broker.
    pub broker: BrokerId,
    /// Whether the node leads, votes or only follows.
    pub role: Role,
    /// It responds to the leader, and has nearly all of the log.
    pub is_alive: bool,
}

/// A node's role in the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The voter that is the active controller.
    Leader,
    /// A voter that is not the Raft leader.
    Voter,
    /// The node follows the log without a vote.
    Learner,
}

/// Tracks the voters during one Raft term.
#[derive(Debug)]
pub struct Voters {
    absence_max: Duration,
    /// Since when each voter has been dead, drained or slow.
    away_since: BTreeMap<u64, Time>,
}

impl Voters {
    /// Voters that are dead, drained or slow for `absence_max` are replaced.
    pub fn new(absence_max: Duration) -> Voters {
        Voters { absence_max, away_since: BTreeMap::new() }
    }

    /// The next set of voters, if the present one must change.
    pub fn next_voter_set(&mut self, now: Time, image: &Image, nodes: &[Node]) -> Option<BTreeSet<u64>> {
        let all = other_voters(nodes, None);
        let followers = || all.iter().filter(|node| node.role == Role::Voter);
        let since = |node: &Node| self.away_since.get(&node.id).copied().unwrap_or(now);
        let away = followers().filter(|node| !is_available(image, node));
        self.away_since = away.map(|node| (node.id, since(node))).collect_map();
        if all.len() < limits::CONTROLLERS_MAX {
            let added = pick_replacement(image, nodes, &all)?;
            return voters_if_majority_alive(all, Some(added));
        }
        followers().find_map(|old| {
            let staying = other_voters(nodes, Some(old.broker));
            let new = pick_replacement(image, nodes, &staying)?;
            let is_due = match self.away_since.get(&old.id) {
                Some(since) => now.since(*since) >= self.absence_max,
                None => {
                    self.away_since.is_empty()
                        && count_on_same_rack(image, &staying, &new)
                            < count_on_same_rack(image, &staying, old)
                }
            };
            is_due.then(|| voters_if_majority_alive(staying, Some(new)))?
        })
    }
}

/// The voters once a broker has left; a learner takes its place if one can. `None` if too few of them are alive to commit anything.
pub fn voters_without(image: &Image, nodes: &[Node], leaving: BrokerId) -> Option<BTreeSet<u64>> {
    let staying = other_voters(nodes, Some(leaving));
    let new = pick_replacement(image, nodes, &staying);
    voters_if_majority_alive(staying, new)
}

/// Whether a node can become a voter or the leader.
pub fn is_available(image: &Image, node: &Node) -> bool {
    node.is_alive
        && image
            .broker(node.broker)
            .is_some_and(|broker| broker.state != BrokerState::Draining && !broker.is_slow)
}

fn other_voters(nodes: &[Node], except: Option<BrokerId>) -> Vec<Node> {
    nodes.iter().copied().filter(|node| node.role != Role::Learner && Some(node.broker) != except).collect()
}

fn pick_replacement(image: &Image, nodes: &[Node], staying: &[Node]) -> Option<Node> {
    let learners = nodes.iter().filter(|node| node.role == Role::Learner && is_available(image, node));
    learners.min_by_key(|node| (count_on_same_rack(image, staying, node), node.broker)).copied()
}

fn count_on_same_rack(image: &Image, others: &[Node], node: &Node) -> usize {
    let rack = |node: &Node| image.broker(node.broker).map(|broker| broker.rack.as_str());
    others.iter().filter(|other| rack(other) == rack(node)).count()
}

fn voters_if_majority_alive(mut voters: Vec<Node>, added: Option<Node>) -> Option<BTreeSet<u64>> {
    voters.extend(added);
    let alive = voters.iter().filter(|node| node.is_alive).count();
    (2 * alive > voters.len()).then(|| voters.iter().map(|node| node.id).collect_set())
}
