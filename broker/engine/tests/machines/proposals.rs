//! The controller on a log that rejects, loses, repeats, reorders and delays entries, and changes leaders.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quire_engine::SplitMix64;
use quire_engine::controller::proposals::{
    Action, Entry, Input, Position, ProposalError, ProposalId, Proposals, RaftTerm,
};
use quire_engine::controller::{Image, Refusal, Request, Response};
use quire_protocol::Timestamp;

use crate::fixtures::{self, register_request};

fn topic_request(name: &str) -> Request {
    fixtures::create_request(name, 1, Some(1))
}

struct SingleNode {
    machine: Proposals,
    random: SplitMix64,
    asked: u64,
}

impl SingleNode {
    fn new() -> SingleNode {
        SingleNode { machine: Proposals::new(), random: SplitMix64::new(7), asked: 0 }
    }

    /// Returns a node that is the active controller in term 1, with one broker.
    fn active_controller() -> SingleNode {
        let mut single = SingleNode::new();
        single.handle_input(Input::Leads(RaftTerm(1)));
        single.commit(1, None);
        let entry = single.append(register_request(1, "", 1));
        single.commit(1, Some(entry));
        single
    }

    fn handle_input(&mut self, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        self.machine.handle(input, &mut self.random, &mut actions).expect("no conflict");
        actions
    }

    fn propose(&mut self, request: Request) -> Vec<Action> {
        self.asked += 1;
        self.handle_input(Input::Propose { proposal: ProposalId(self.asked), now: Timestamp(0), request })
    }

    fn append(&mut self, request: Request) -> Entry {
        match self.propose(request).remove(0) {
            Action::Append(entry) => entry,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, leadership: u64, entry: Option<Entry>) -> Vec<Action> {
        self.handle_input(Input::Committed { leadership: RaftTerm(leadership), entry })
    }

    fn topic_names(&self) -> Vec<String> {
        self.machine.image().topics().map(|topic| topic.name.to_string()).collect()
    }
}

fn responses(actions: Vec<Action>) -> Vec<(u64, Result<Response, ProposalError>)> {
    let answer = |action| match action {
        Action::Respond { proposal, result } => Some((proposal.0, result)),
        _ => None,
    };
    actions.into_iter().filter_map(answer).collect()
}

fn failure_action(proposal: u64, why: ProposalError) -> Action {
    Action::Respond { proposal: ProposalId(proposal), result: Err(why) }
}

#[test]
fn leader_decides_only_after_applying_an_entry_of_its_own_term() {
    let mut single = SingleNode::new();
    assert_eq!(single.propose(register_request(1, "", 1)), [failure_action(1, ProposalError::NotActive)]);
    assert_eq!(single.handle_input(Input::Leads(RaftTerm(3))), []);
    assert_eq!(single.propose(register_request(1, "", 1)), [failure_action(2, ProposalError::NotActive)]);
    single.commit(2, None);
    assert_eq!(single.propose(register_request(1, "", 1)), [failure_action(3, ProposalError::NotActive)]);
    single.commit(3, None);
    assert_eq!(single.machine.active_term(), Some(RaftTerm(3)));
    let entry = single.append(register_request(1, "", 1));
    assert_eq!((entry.leadership, entry.serial, entry.after), (RaftTerm(3), 1, 0));
    assert_eq!(single.machine.image().brokers().len(), 0, "nothing is applied before it is committed");
    let done =
        Action::Respond { proposal: ProposalId(4), result: Ok(Response::BrokerRegistered { epoch: 1 }) };
    let actions = single.commit(3, Some(entry));
    assert_eq!(actions, [Action::Publish(single.machine.image().clone()), done]);
    assert_eq!(single.machine.image().brokers().len(), 1);
}

#[test]
fn requests_see_pending_records_and_respond_after_their_commit() {
    let mut single = SingleNode::active_controller();
    let flights = single.append(topic_request("flights"));
    let actions = single.propose(topic_request("flights"));
    assert_eq!(actions, [], "the refusal rests on a change that is not made yet");
    let orders = single.append(topic_request("orders"));
    assert_eq!((orders.after, orders.serial), (flights.serial, flights.serial + 1));
    let answered = responses(single.commit(1, Some(flights)));
    let exists = Refusal::TopicExists { name: "flights".into() };
    assert_matches!(&answered[..], [(2, Ok(_)), (3, Err(ProposalError::Refused(refusal)))] if *refusal == exists);
    assert_matches!(responses(single.commit(1, Some(orders)))[..], [(4, Ok(_))]);
    assert_matches!(
        responses(single.propose(topic_request("orders")))[..],
        [(5, Err(ProposalError::Refused(_)))]
    );
}

#[test]
fn decisions_of_an_ended_term_either_commit_or_fail_definitely() {
    let mut single = SingleNode::active_controller();
    let (flights, orders) = (single.append(topic_request("flights")), single.append(topic_request("orders")));
    assert_eq!(single.handle_input(Input::Follows), [], "the outcome is not known yet");
    assert_eq!(single.propose(topic_request("late")), [failure_action(4, ProposalError::NotActive)]);
    assert_matches!(responses(single.commit(1, Some(flights)))[..], [(2, Ok(_))], "the log had it");
    let actions = single.commit(2, None);
    assert_eq!(actions, [failure_action(3, ProposalError::NotApplied)], "the log went on without it");
    assert_eq!(single.commit(2, Some(orders)), [], "a late entry is ignored");
    assert_eq!(single.topic_names(), ["flights"]);
}

#[test]
fn term_ends_once_a_later_one_is_applied() {
    let mut single = SingleNode::active_controller();
    single.append(topic_request("flights"));
    single.commit(2, None);
    assert_eq!(single.machine.active_term(), None);
    single.handle_input(Input::Leads(RaftTerm(1)));
    assert_eq!(single.machine.active_term(), None);
    single.handle_input(Input::Leads(RaftTerm(2)));
    single.handle_input(Input::Follows);
    single.handle_input(Input::Leads(RaftTerm(2)));
    assert_eq!(single.machine.active_term(), None, "its serials may be under way");
}

#[test]
fn rejected_append_fails_later_entries_but_not_earlier_ones() {
    let mut single = SingleNode::active_controller();
    let entries: Vec<_> = ["a", "b", "c"].map(|name| single.append(topic_request(name))).into();
    let refused = Input::AppendRejected { leadership: RaftTerm(1), serial: entries[1].serial };
    assert_eq!(
        single.handle_input(refused),
        [failure_action(3, ProposalError::NotApplied), failure_action(4, ProposalError::NotApplied)]
    );
    let actions = single.propose(topic_request("d"));
    assert_eq!(actions, [failure_action(5, ProposalError::NotActive)], "a is forgotten and may come");
    single.commit(1, Some(entries[0].clone()));
    assert_eq!(single.commit(1, Some(entries[2].clone())), [], "it rests on one that never came");
    let next = single.append(topic_request("b"));
    assert_eq!((next.serial, next.after), (entries[2].serial + 1, entries[0].serial));
    single.commit(1, Some(next.clone()));
    assert_eq!(single.commit(1, Some(next)), [], "a repeated entry is ignored");
    assert_eq!(single.topic_names(), ["a", "b"]);
}

#[test]
fn second_rejected_append_does_not_fail_a_newer_decision() {
    let mut single = SingleNode::active_controller();
    let (first, second) = (single.append(topic_request("a")), single.append(topic_request("b")));
    let refused =
        |entry: &Entry| Input::AppendRejected { leadership: entry.leadership, serial: entry.serial };
    single.handle_input(refused(&first));
    let third = single.append(topic_request("c"));
    assert_eq!(single.handle_input(refused(&second)), []);
    assert_matches!(responses(single.commit(1, Some(third)))[..], [(4, Ok(_))]);
}

#[test]
fn snapshot_makes_the_outcome_of_covered_proposals_unknown() {
    let mut single = SingleNode::active_controller();
    let ahead = SingleNode::active_controller();
    single.append(topic_request("flights"));
    let position = Position { leadership: RaftTerm(2), serial: 5 };
    let installed = Input::Installed { position, image: ahead.machine.image().clone() };
    let actions = single.handle_input(installed);
    assert_eq!(
        actions,
        [Action::Publish(ahead.machine.image().clone()), failure_action(2, ProposalError::Unknown)]
    );
    assert_eq!(single.machine.applied_position(), position);
    let old = Position { leadership: RaftTerm(1), serial: 9 };
    assert_eq!(single.handle_input(Input::Installed { position: old, image: Arc::default() }), []);
}

const NODE_COUNT: u64 = 3;

#[derive(Debug)]
enum AppendFailure {
    AppendRejected(Entry),
    Lost(RaftTerm),
}

struct Node {
    machine: Proposals,
    /// How many committed entries the node has applied.
    next: usize,
    random: SplitMix64,
    /// Undelivered leadership changes, which arrive in order. Append failures arrive in any order.
    news: VecDeque<Input>,
    answers: Vec<AppendFailure>,
}

/// A model of the Raft cluster.
struct World {
    random: SplitMix64,
    nodes: Vec<Node>,
    committed: Vec<(RaftTerm, Option<Entry>)>,
    /// The leader's uncommitted entries, which commit one by one while it leads.
    uncommitted: VecDeque<Option<Entry>>,
    leader: usize,
    leadership: RaftTerm,
    asked: u64,
    /// The decision that each request produced.
    decided: BTreeMap<ProposalId, Position>,
    answered: BTreeMap<ProposalId, Result<Response, ProposalError>>,
    /// The decisions that took effect on any node.
    effective: BTreeSet<Position>,
}

impl World {
    fn new(seed: u64) -> World {
        let node = |number| Node {
            machine: Proposals::new(),
            next: 0,
            random: SplitMix64::new(seed ^ number << 32),
            news: VecDeque::new(),
            answers: Vec::new(),
        };
        let mut world = World {
            random: SplitMix64::new(seed),
            nodes: (1..=NODE_COUNT).map(node).collect(),
            committed: Vec::new(),
            uncommitted: VecDeque::new(),
            leader: 0,
            leadership: RaftTerm(0),
            asked: 0,
            decided: BTreeMap::new(),
            answered: BTreeMap::new(),
            effective: BTreeSet::new(),
        };
        world.elect(0);
        world
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn any_node(&mut self) -> usize {
        self.random.below(NODE_COUNT) as usize
    }

    /// Elects a leader, which keeps a random prefix of the uncommitted entries.
    fn elect(&mut self, node: usize) {
        let kept = self.random.below(self.uncommitted.len() as u64 + 1) as usize;
        let kept: Vec<_> = self.uncommitted.drain(..).take(kept).collect();
        self.committed.extend(kept.into_iter().map(|entry| (self.leadership, entry)));
        self.nodes[self.leader].news.push_back(Input::Follows);
        self.leadership.0 += 1 + self.random.below(2);
        self.leader = node;
        self.uncommitted.push_back(None);
        self.nodes[node].news.push_back(Input::Leads(self.leadership));
    }

    /// Submits an entry, which the log appends, rejects, repeats or loses.
    fn append(&mut self, node: usize, entry: Entry) {
        let is_leader = self.leader == node;
        let (fate, leadership) = (self.random.below(20), entry.leadership);
        match fate {
            0 => self.nodes[node].answers.push(AppendFailure::AppendRejected(entry)),
            1 => self.nodes[node].answers.push(AppendFailure::Lost(leadership)),
            // Raft does not check the term inside an entry.
            _ if is_leader => {
                self.uncommitted.push_back(Some(entry.clone()));
                let len = self.uncommitted.len();
                if fate == 2 {
                    self.uncommitted.push_back(Some(entry));
                } else if fate == 3 && len > 2 {
                    self.uncommitted.swap(len - 1, len - 2);
                }
            }
            _ => self.nodes[node].answers.push(AppendFailure::AppendRejected(entry)),
        }
    }

    fn handle_input(&mut self, node: usize, input: Input) -> Result<(), String> {
        let asked = match &input {
            Input::Propose { proposal, .. } => Some(*proposal),
            _ => None,
        };
        let mut actions = Vec::new();
        let Node { machine, random, .. } = &mut self.nodes[node];
        machine.handle(input, random, &mut actions).map_err(|conflict| conflict.to_string())?;
        for action in actions {
            match action {
                Action::Append(entry) => {
                    let proposal = asked.ok_or("an append without a request")?;
                    let decision = Position { leadership: entry.leadership, serial: entry.serial };
                    self.decided.insert(proposal, decision);
                    self.append(node, entry);
                }
                Action::Publish(_) => {}
                Action::Respond { proposal, result } => {
                    if self.answered.insert(proposal, result).is_some() {
                        return Err(format!("{proposal:?} got two responses"));
                    }
                }
            }
        }
        Ok(())
    }

    fn apply_next(&mut self, node: usize) -> Result<bool, String> {
        let Some((leadership, entry)) = self.committed.get(self.nodes[node].next).cloned() else {
            return Ok(false);
        };
        self.nodes[node].next += 1;
        let before = self.nodes[node].machine.applied_position();
        self.handle_input(node, Input::Committed { leadership, entry })?;
        let after = self.nodes[node].machine.applied_position();
        if after.serial > 0 && after != before {
            self.effective.insert(after);
        }
        Ok(true)
    }

    fn deliver_event(&mut self, node: usize) -> Result<bool, String> {
        if self.nodes[node].answers.is_empty() || self.chance(50) {
            let Some(news) = self.nodes[node].news.pop_front() else { return Ok(false) };
            return self.handle_input(node, news).map(|()| true);
        }
        let which = self.random.below(self.nodes[node].answers.len() as u64) as usize;
        let input = match self.nodes[node].answers.swap_remove(which) {
            AppendFailure::AppendRejected(entry) => {
                Input::AppendRejected { leadership: entry.leadership, serial: entry.serial }
            }
            AppendFailure::Lost(leadership) => Input::Lost(leadership),
        };
        self.handle_input(node, input).map(|()| true)
    }

    fn propose(&mut self, node: usize) -> Result<(), String> {
        self.asked += 1;
        let request = match self.random.below(3) {
            0 => register_request(self.random.below(3) as u32 + 1, "", self.asked as u8),
            _ => topic_request(&format!("t-{}", self.random.below(12))),
        };
        self.handle_input(
            node,
            Input::Propose { proposal: ProposalId(self.asked), now: Timestamp(0), request },
        )
    }

    fn install_snapshot(&mut self, node: usize) -> Result<(), String> {
        let from = self.any_node();
        let next = self.nodes[from].next;
        if next <= self.nodes[node].next {
            return Ok(());
        }
        let source = &self.nodes[from].machine;
        let installed =
            Input::Installed { position: source.applied_position(), image: source.image().clone() };
        self.nodes[node].next = next;
        self.handle_input(node, installed)
    }

    /// Restarts a node: it loses its waiting requests and undelivered events, and replays the log.
    fn restart(&mut self, node: usize) {
        let fresh = &mut self.nodes[node];
        (fresh.machine, fresh.next) = (Proposals::new(), 0);
        fresh.news.clear();
        fresh.answers.clear();
        if self.leader == node {
            let other = (node + 1) % NODE_COUNT as usize;
            self.elect(other);
            self.nodes[node].news.clear();
        }
    }

    fn step(&mut self) -> Result<(), String> {
        let node = self.any_node();
        match self.random.below(100) {
            0..30 => self.propose(self.leader),
            30..40 => self.propose(node),
            40..60 => {
                if let Some(entry) = self.uncommitted.pop_front() {
                    self.committed.push((self.leadership, entry));
                }
                Ok(())
            }
            60..85 => self.apply_next(node).map(drop),
            85..95 => self.deliver_event(node).map(drop),
            95..98 => {
                self.elect(node);
                Ok(())
            }
            98 => self.install_snapshot(node),
            _ => {
                self.restart(node);
                Ok(())
            }
        }
    }

    /// Stops the faults: commits, delivers and applies everything, and makes one more change.
    fn run_to_quiescence(&mut self) -> Result<(), String> {
        self.elect(0);
        self.committed.extend(self.uncommitted.drain(..).map(|entry| (self.leadership, entry)));
        for node in 0..NODE_COUNT as usize {
            while self.deliver_event(node)? || self.apply_next(node)? || !self.nodes[node].news.is_empty() {}
        }
        let deciding: Vec<_> = self.nodes.iter().map(|node| node.machine.active_term()).collect();
        if deciding != [Some(self.leadership), None, None] {
            return Err(format!("{deciding:?} decide"));
        }
        match self.nodes.iter().map(|node| node.machine.pending_count()).sum::<usize>() {
            0 => Ok(()),
            waiting => Err(format!("{waiting} requests got no response")),
        }
    }

    /// Checks that all images agree, and that every response matches what took effect.
    fn check_agreement(&self) -> Result<Image, String> {
        let image = self.nodes[0].machine.image();
        if self.nodes.iter().any(|node| node.machine.image() != image) {
            return Err("images differ".into());
        }
        let mut epochs = BTreeSet::new();
        for (proposal, result) in &self.answered {
            let decision = self.decided.get(proposal);
            let is_effective = decision.is_some_and(|decision| self.effective.contains(decision));
            match result {
                Ok(_) if decision.is_some() && !is_effective => {
                    return Err(format!("{proposal:?} succeeded but is not in the log"));
                }
                Err(ProposalError::NotApplied | ProposalError::NotActive) if is_effective => {
                    return Err(format!("{proposal:?} is in the log but got {result:?}"));
                }
                Ok(Response::Topic(topic)) if image.topic(topic.id).is_none() => {
                    return Err(format!("topic {} was created and is not there", topic.name));
                }
                Ok(Response::BrokerRegistered { .. }) if decision.is_some() => {
                    epochs.insert(*decision.expect("just seen"));
                }
                _ => {}
            }
        }
        Ok(Image::clone(image))
    }
}

fn run(seed: u64) -> Result<World, String> {
    let mut world = World::new(seed);
    for _ in 0..400 {
        world.step()?;
    }
    world.run_to_quiescence()?;
    world.check_agreement()?;
    Ok(world)
}

#[test]
fn responses_are_accurate_and_nodes_agree_under_log_faults() {
    let (mut made, mut lost, mut unknown, mut refused) = (0, 0, 0, 0);
    for seed in 0..300 {
        let world = run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        for result in world.answered.values() {
            match result {
                Ok(_) => made += 1,
                Err(ProposalError::NotApplied) => lost += 1,
                Err(ProposalError::Unknown) => unknown += 1,
                Err(ProposalError::Refused(_)) => refused += 1,
                Err(ProposalError::NotActive) => {}
            }
        }
    }
    assert!(
        made > 1000 && lost > 1000 && unknown > 10 && refused > 1000,
        "{made} {lost} {unknown} {refused}"
    );
}

#[test]
fn a_seed_replays_its_run() {
    let trace = |seed| {
        let world = run(seed).expect("clean");
        (world.committed, world.answered)
    };
    assert_eq!(trace(11), trace(11));
}

#[cfg(feature = "mutants")]
#[test]
fn mutants_are_detected() {
    use quire_engine::mutant::{self, Mutant};
    for rule in [Mutant::DecideOnPending, Mutant::DecideAfterOwnTerm] {
        mutant::set(Some(rule));
        let caught = (0..500).find(|seed| std::panic::catch_unwind(|| run(*seed).is_err()).unwrap_or(true));
        mutant::set(None);
        println!("{rule:?}: seed {caught:?}");
        assert!(caught.is_some(), "{rule:?} left out goes unnoticed");
    }
}
