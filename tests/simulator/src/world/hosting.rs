//! Controllers that run inside the brokers, as in the product: a broker that dies takes its vote with it.
//!
//! The engine decides who votes, who may be removed, and where replicas are rebuilt. The tasks around these decisions
//! (`raft/{members,leaving}.rs` and `rebuild/` of the broker) are modelled, with the product's times.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::Request;
use quire_engine::controller::brokers::removal;
use quire_engine::controller::brokers::usage::{DiskSpace, Usage};
use quire_engine::controller::brokers::voters::{self, Role, Voters};
use quire_engine::controller::partitions::rebuild::{self, FencedSince};
use quire_protocol::{BrokerId, CollectBTree, limits};

use super::super::invariants::Violation;
use super::super::network::Node;
use super::{SimEvent, World};

/// The node number of a controller is this plus its broker's id.
const FIRST_CONTROLLER_NODE: u32 = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A change of voters is two entries in the log. Nothing else is committed meanwhile, which is worse than Raft.
const VOTER_CHANGE_TIME: Duration = Duration::from_millis(30);
const DISK_SPACE: DiskSpace = DiskSpace { size_bytes: 1 << 40, free_bytes: 1 << 39 };

/// The quorum of a cluster whose brokers host the controllers.
#[derive(Debug)]
pub(super) struct HostedQuorum {
    pub(super) voters: BTreeSet<BrokerId>,
    /// The active controller that died last, and when.
    pub(super) predecessor: Option<(BrokerId, Time)>,
    /// The broker that gave up its vote to be removed. The voters stay as they are until it is.
    leaving: Option<BrokerId>,
    watch: Voters,
    absences: FencedSince,
}

impl HostedQuorum {
    /// Creates a quorum whose only voter is the broker that founds the cluster.
    pub(super) fn new(founder: BrokerId) -> HostedQuorum {
        HostedQuorum {
            voters: [founder].collect_set(),
            predecessor: None,
            leaving: None,
            watch: voter_tracker(),
            absences: FencedSince::default(),
        }
    }
}

fn voter_tracker() -> Voters {
    Voters::new(limits::BROKER_SESSION_DEFAULT * limits::VOTER_ABSENCE_SESSIONS)
}

pub(super) fn controller_of(broker: BrokerId) -> Node {
    assert!(broker.0 < FIRST_CONTROLLER_NODE, "higher numbers are those of other nodes");
    Node(FIRST_CONTROLLER_NODE + broker.0)
}

impl World {
    /// The broker whose controller leads the log.
    pub(super) fn active_controller_broker(&self) -> Option<BrokerId> {
        self.quorum.leader().map(|node| BrokerId(node.0 - FIRST_CONTROLLER_NODE))
    }

    /// Returns whether a broker can be reached; brokers close their connections to a removed broker.
    fn is_reachable(&self, id: BrokerId) -> bool {
        self.running_broker(id).is_some() && !self.metadata.0.image().is_broker_removed(id)
    }

    /// The controllers that can win an election: none without a majority.
    pub(super) fn electable_controllers(&self) -> Vec<Node> {
        let Some(hosting) = &self.hosting else { return self.controllers.keys().copied().collect() };
        let alive = hosting.voters.iter().copied().filter(|id| self.is_reachable(*id));
        let alive: Vec<_> = alive.map(controller_of).collect();
        if 2 * alive.len() > hosting.voters.len() { alive } else { Vec::new() }
    }

    /// Ends the controller of a process that ended.
    pub(super) fn stop_hosted_controller(&mut self, id: BrokerId) {
        let is_active = self.active_controller_broker() == Some(id);
        let Some(hosting) = self.hosting.as_mut().filter(|_| is_active) else { return };
        (hosting.predecessor, hosting.watch) = (Some((id, self.schedule.now())), voter_tracker());
        self.quorum.depose_leader();
        self.schedule.after(Duration::ZERO, SimEvent::StepDown(controller_of(id)));
        self.schedule.after(limits::RAFT_ELECTION_TIME_MAX, SimEvent::ElectController);
    }

    /// The active controller replaces voters, and rebuilds the replicas of lost brokers.
    pub(super) fn maintain_cluster(&mut self) {
        self.schedule.after(CHECK_INTERVAL, SimEvent::Maintain);
        let (now, image, nodes) = (self.schedule.now(), self.metadata.0.image().clone(), self.raft_nodes());
        let Some(hosting) = &mut self.hosting else { return };
        let mut absent = hosting.absences.update_downtimes(now, &image);
        if !nodes.iter().any(|node| node.role == Role::Leader) {
            return;
        }
        hosting.leaving.take_if(|broker| image.is_broker_removed(*broker));
        if hosting.leaving.is_none()
            && let Some(voters) = hosting.watch.next_voter_set(now, &image, &nodes)
        {
            self.change_voters(&voters);
        }
        absent.retain(|_, time| *time >= limits::REBUILD_AFTER_DEFAULT);
        for reassign in rebuild::plan(&image, &absent.into_keys().collect_set(), &self.disk_usage()).start {
            self.coverage.reassignments += 1;
            self.submit(Request::Reassign(reassign));
        }
    }

    pub(super) fn disk_usage(&self) -> Usage {
        Usage { disks: self.brokers.keys().map(|id| (*id, DISK_SPACE)).collect_map(), ..Usage::default() }
    }

    /// Moves leadership or the vote off a leaving broker. Returns `false` if the request must be retried.
    pub(super) fn prepare_broker_removal(&mut self, at: Node, request: &Request) -> Result<bool, Violation> {
        let Some(hosting) = self.hosting.as_ref().filter(|_| self.quorum.leader() == Some(at)) else {
            return Ok(true);
        };
        let image = self.metadata.0.image();
        match *request {
            Request::DrainBroker { broker, .. } if controller_of(broker) == at => {
                Ok(!self.transfer_raft_leadership()?)
            }
            Request::RemoveBroker { broker }
                if hosting.voters.contains(&broker) && removal::check_removable(image, broker).is_ok() =>
            {
                match voters::voters_without(image, &self.raft_nodes(), broker) {
                    Some(_) if controller_of(broker) == at => self.transfer_raft_leadership().map(|_| false),
                    Some(voters) => {
                        self.hosting.iter_mut().for_each(|hosting| hosting.leaving = Some(broker));
                        Ok(self.change_voters(&voters))
                    }
                    None => Ok(false),
                }
            }
            _ => Ok(true),
        }
    }

    /// Transfers Raft leadership to another live voter. Returns whether there is one.
    pub(super) fn transfer_raft_leadership(&mut self) -> Result<bool, Violation> {
        let others = self.raft_nodes().into_iter().filter(|node| node.role == Role::Voter && node.is_alive);
        let successor = others.max_by_key(|node| voters::is_available(self.metadata.0.image(), node));
        let (Some(successor), Some(hosting)) = (successor, &mut self.hosting) else { return Ok(false) };
        (hosting.predecessor, hosting.watch) = (None, voter_tracker());
        self.make_leader(controller_of(successor.broker)).map(|()| true)
    }

    /// Returns whether the present voters can commit the change.
    fn change_voters(&mut self, voters: &BTreeSet<u64>) -> bool {
        let has_majority = !self.electable_controllers().is_empty();
        let Some(hosting) = self.hosting.as_mut().filter(|_| has_majority) else { return false };
        hosting.voters = voters.iter().map(|id| BrokerId(*id as u32)).collect_set();
        self.commits_from = self.schedule.now() + VOTER_CHANGE_TIME;
        self.log(format_args!("the voters are {voters:?}"));
        true
    }

    fn raft_nodes(&self) -> Vec<voters::Node> {
        let node = |broker: BrokerId| {
            let role = match self.hosting.as_ref().is_some_and(|hosting| hosting.voters.contains(&broker)) {
                true if self.active_controller_broker() == Some(broker) => Role::Leader,
                true => Role::Voter,
                false => Role::Learner,
            };
            voters::Node { id: broker.0.into(), broker, role, is_alive: self.is_reachable(broker) }
        };
        self.metadata.0.image().brokers().map(|broker| node(broker.id)).collect()
    }
}
