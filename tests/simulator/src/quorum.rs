//! A model of the metadata log, as adversarial as Raft allows.
//!
//! Committed entries are stable and ordered. The rest is random: commit latency, the uncommitted entries that
//! a new leader keeps, how long a deposed leader acts as one, and lost responses.

use std::collections::BTreeMap;

use quire_engine::controller::proposals::{self, Input, RaftTerm};

use super::network::Node;
use super::rng::Rng;

/// A Raft term.
pub type Term = u64;
/// A position in the log, from 0.
pub type Index = usize;

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<T> {
    pub term: Term,
    /// The entry's content; `None` in a leader's first entry.
    pub payload: Option<T>,
}

impl Entry<proposals::Entry> {
    /// The entry as input for a controller.
    pub fn to_input(&self) -> Input {
        Input::Committed { leadership: RaftTerm(self.term), entry: self.payload.clone() }
    }
}

/// The log and its leaders.
#[derive(Debug)]
pub struct Quorum<T> {
    rng: Rng,
    entries: Vec<Entry<T>>,
    committed: usize,
    term: Term,
    leader: Option<Node>,
    /// The nodes that act as leader, with their terms. Includes deposed leaders.
    claimants: BTreeMap<Node, Term>,
}

/// The immediate result of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposeResult {
    /// Appended at this index, but not committed yet.
    At(Index),
    /// Dropped without a response, because the proposer is deposed.
    Dropped,
}

impl<T: Clone> Quorum<T> {
    /// An empty log without a leader.
    pub fn new(rng: Rng) -> Quorum<T> {
        Quorum { rng, entries: Vec::new(), committed: 0, term: 0, leader: None, claimants: BTreeMap::new() }
    }

    pub fn leader(&self) -> Option<Node> {
        self.leader
    }

    /// The term in which a node acts as leader.
    pub fn claimed_term(&self, node: Node) -> Option<Term> {
        self.claimants.get(&node).copied()
    }

    /// How many entries are committed.
    pub fn committed_count(&self) -> usize {
        self.committed
    }

    /// The committed entries from an index on.
    pub fn committed_from(&self, index: Index) -> &[Entry<T>] {
        &self.entries[index.min(self.committed)..self.committed]
    }

    /// Starts a new term and returns it. The leader keeps a random prefix of the uncommitted entries.
    pub fn elect(&mut self, node: Node) -> Term {
        let uncommitted = self.entries.len() - self.committed;
        let found = self.rng.below(uncommitted as u64 + 1) as usize;
        self.entries.truncate(self.committed + found);
        self.term += 1;
        self.entries.push(Entry { term: self.term, payload: None });
        self.leader = Some(node);
        self.claimants.insert(node, self.term);
        self.term
    }

    /// Deposes the leader without notifying it.
    pub fn depose_leader(&mut self) {
        self.leader = None;
    }

    /// Makes a node stop acting as leader.
    pub fn step_down(&mut self, node: Node) {
        self.claimants.remove(&node);
        if self.leader == Some(node) {
            self.leader = None;
        }
    }

    /// Proposes an entry.
    ///
    /// # Panics
    /// If the node does not act as leader.
    pub fn propose(&mut self, node: Node, payload: T) -> ProposeResult {
        let term = self.claimed_term(node).expect("only who believes to lead proposes");
        if self.leader != Some(node) || term != self.term {
            return ProposeResult::Dropped;
        }
        self.entries.push(Entry { term, payload: Some(payload) });
        ProposeResult::At(self.entries.len() - 1)
    }

    /// Whether there are uncommitted entries and a leader.
    pub fn can_commit(&self) -> bool {
        self.committed < self.entries.len() && self.leader.is_some()
    }

    /// Commits a random, non-empty prefix of the pending entries. Returns whether it could.
    pub fn commit(&mut self) -> bool {
        let waiting = self.entries.len() - self.committed;
        if !self.can_commit() {
            return false;
        }
        self.committed += self.rng.between(1, waiting as u64) as usize;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE_A: Node = Node(1);
    const NODE_B: Node = Node(2);

    #[test]
    fn election_drops_only_uncommitted_entries() {
        let (mut kept, mut lost) = (0, 0);
        for seed in 0..50 {
            let mut quorum = Quorum::new(Rng::new(seed));
            quorum.elect(NODE_A);
            quorum.propose(NODE_A, 1);
            while quorum.commit() {}
            let before = quorum.committed_from(0).to_vec();
            quorum.propose(NODE_A, 2);
            quorum.elect(NODE_B);
            assert_eq!(
                quorum.propose(NODE_A, 3),
                ProposeResult::Dropped,
                "it leads no more, and does not know"
            );
            while quorum.commit() {}
            let after = quorum.committed_from(0);
            assert!(after.starts_with(&before));
            match after.iter().any(|entry| entry.payload == Some(2)) {
                true => kept += 1,
                false => lost += 1,
            }
            assert!(after.iter().all(|entry| entry.payload != Some(3)));
        }
        assert!(kept > 0 && lost > 0);
    }

    #[test]
    fn nothing_is_committed_without_a_leader() {
        let mut quorum = Quorum::new(Rng::new(1));
        quorum.elect(NODE_A);
        quorum.propose(NODE_A, ());
        quorum.depose_leader();
        assert!(!quorum.commit());
        assert_eq!(quorum.claimed_term(NODE_A), Some(1), "it has not heard of it");
    }
}
