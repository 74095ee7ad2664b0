//! Runs the controller on a Raft log: which node may decide, which entries count, and when requests get their responses.
//!
//! Raft elects a leader, appends its entries, and delivers the same entries in the same order to every node. But it reports the
//! end of a term late. Therefore:
//!
//! - A leader decides only after an entry of its own term is applied, because all older entries are applied by then.
//! - Its decisions are pending until applied, and are discarded when the term ends.
//! - Each entry names its term and the decision that it depends on. If its position in the log contradicts either, every node
//!   ignores it.
//! - A response waits until its entry is applied, or can no longer be. A caller that times out must treat the outcome as unknown.
//!
//! ```text
//!             Propose           Append            the log           Committed
//!  request ──────────► decide ─────────► (serial) ───────► (serial) ─────────► apply ──► Publish, Respond
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use quire_protocol::Timestamp;

use super::{Conflict, Controller, Image, Record, Refusal, Request, Response};
use crate::Random;
use crate::machine::ReplicatedMachine;
use crate::mutant::{self, Mutant};

/// A Raft term. At most one node leads in it, and never again after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RaftTerm(pub u64);

/// Matches a response to its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The position of a decision in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The term of the last applied entry of any kind.
    pub leadership: RaftTerm,
    /// The serial of the last decision applied in that term; 0 before the first.
    pub serial: u64,
}

/// One decision, as an entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The term in which the decision was decided.
    pub leadership: RaftTerm,
    /// Numbers the decisions of a term, from 1. Never reused.
    pub serial: u64,
    /// The serial of the preceding decision, which this one depends on; 0 for the first of a term.
    pub after: u64,
    /// The records, applied atomically. Never empty.
    pub records: Vec<Record>,
}

/// An event for [`Proposals`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Raft reports that this node is the leader.
    Leads(RaftTerm),
    /// Raft reports that this node is not the leader.
    Follows,
    /// A request arrived.
    Propose {
        /// Identifies the request in the response.
        proposal: ProposalId,
        /// This node's clock.
        now: Timestamp,
        request: Request,
    },
    /// Raft rejected an entry without appending it: it is in no log and never will be.
    AppendRejected {
        /// The term in which the decision was decided.
        leadership: RaftTerm,
        /// The serial number of the decision.
        serial: u64,
    },
    /// The outcome of an append is unknown. No later entry of that term may depend on it.
    Lost(RaftTerm),
    /// The next entry of the log is committed.
    Committed {
        /// The term in which Raft appended the entry.
        leadership: RaftTerm,
        /// The decision in the entry; `None` for Raft's own entries.
        entry: Option<Entry>,
    },
    /// A snapshot replaces all entries up to its position.
    Installed {
        /// The position the snapshot was taken at.
        position: Position,
        /// The image in the snapshot.
        image: Arc<Image>,
    },
}

/// An output of [`Proposals`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Append this entry to the log, after all earlier ones.
    Append(Entry),
    /// Publish the changed image.
    Publish(Arc<Image>),
    /// Respond to a request.
    Respond {
        /// The request's id.
        proposal: ProposalId,
        /// The controller's response, or why the proposal failed.
        result: Result<Response, ProposalError>,
    },
}

/// Why a proposal failed, or may have failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// The controller rejected the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This node is not the active controller. Nothing was done; retry at the active one.
    #[error("this node is not the active controller")]
    NotActive,
    /// The decision will certainly never take effect. A retry is safe.
    #[error("the change was not made: the leadership it was decided in has ended")]
    NotApplied,
    /// The decision may have taken effect. Check the image before a retry.
    #[error("it is not known whether the change was made")]
    Unknown,
}

/// The controller on a replicated log.
#[derive(Debug, Default)]
pub struct Proposals {
    controller: Controller,
    applied: Position,
    active: Option<LeaderState>,
    /// The last term in which this node led. Its entries may still be in flight, so the node must not restart
    /// that term and reuse their serials.
    last_led_term: RaftTerm,
    /// Responses that wait for a commit, in log order.
    waiting: VecDeque<PendingProposal>,
}

/// This node's state while it is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderState {
    leadership: RaftTerm,
    last_serial: u64,
    /// The serial number of the decision that the next decision depends on.
    latest: u64,
    /// Decisions pause until this serial is applied: discarded entries up to here may still commit.
    decide_from: u64,
}

#[derive(Debug)]
struct PendingProposal {
    proposal: ProposalId,
    /// The decision that has to be applied first.
    decision: Position,
    outcome: Result<Response, Refusal>,
}

impl Proposals {
    /// Creates the state with an empty image.
    pub fn new() -> Proposals {
        Proposals::default()
    }

    /// The image as of the last applied entry.
    pub fn image(&self) -> &Arc<Image> {
        self.controller.image()
    }

    /// The image on which the next request is decided.
    pub fn pending_image(&self) -> &Image {
        self.controller.pending_image()
    }

    /// Returns the applied position. Together with the image it forms a snapshot.
    pub fn applied_position(&self) -> Position {
        self.applied
    }

    /// Returns the term in which this node is the active controller, if it is.
    pub fn active_term(&self) -> Option<RaftTerm> {
        let active = self.active?;
        let is_own_term_applied =
            self.applied.leadership == active.leadership || mutant::is_on(Mutant::DecideAfterOwnTerm);
        (is_own_term_applied && self.last_applied_serial(active.leadership) >= active.decide_from)
            .then_some(active.leadership)
    }

    /// Returns how many requests wait for a commit.
    pub fn pending_count(&self) -> usize {
        self.waiting.len()
    }

    /// Handles one input, and appends the resulting actions.
    ///
    /// # Errors
    /// If a committed entry contradicts the image, which indicates a bug or another version's log. The node
    /// must stop.
    pub fn handle(
        &mut self,
        input: Input,
        random: &mut dyn Random,
        actions: &mut Vec<Action>,
    ) -> Result<(), Conflict> {
        match input {
            Input::Leads(leadership) => self.become_leader(leadership),
            Input::Follows => self.become_follower(),
            Input::Propose { proposal, now, request } => {
                actions.extend(self.propose(proposal, now, random, request));
            }
            Input::AppendRejected { leadership, serial } => {
                self.on_append_rejected(leadership, serial, actions)
            }
            Input::Lost(leadership) => {
                if self.active.is_some_and(|active| active.leadership == leadership) {
                    self.become_follower();
                }
            }
            Input::Committed { leadership, entry } => self.on_committed(leadership, entry, actions)?,
            Input::Installed { position, image } => self.install_snapshot(position, image, actions),
        }
        Ok(())
    }

    /// Raft may report leadership repeatedly and late. A term older than the applied one has ended.
    fn become_leader(&mut self, leadership: RaftTerm) {
        if leadership < self.applied.leadership || leadership <= self.last_led_term {
            return;
        }
        self.become_follower();
        self.last_led_term = leadership;
        self.active = Some(LeaderState { leadership, last_serial: 0, latest: 0, decide_from: 0 });
    }

    fn become_follower(&mut self) {
        self.active = None;
        self.controller.discard_pending();
    }

    fn propose(
        &mut self,
        proposal: ProposalId,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
    ) -> Vec<Action> {
        let Some(leadership) = self.active_term() else {
            return vec![Action::Respond { proposal, result: Err(ProposalError::NotActive) }];
        };
        let (records, outcome) = match self.controller.decide(now, random, request) {
            Ok(decision) => (decision.records, Ok(decision.response)),
            Err(refusal) => (Vec::new(), Err(refusal)),
        };
        if mutant::is_on(Mutant::DecideOnPending) {
            self.controller.discard_pending();
        }
        let active = self.active.as_mut().expect("it decides");
        if records.is_empty() && self.applied.serial == active.latest {
            // The response depends on no pending decision.
            return vec![Action::Respond { proposal, result: outcome.map_err(ProposalError::Refused) }];
        }
        let mut actions = Vec::new();
        if !records.is_empty() {
            active.last_serial += 1;
            let entry = Entry { leadership, serial: active.last_serial, after: active.latest, records };
            active.latest = active.last_serial;
            actions.push(Action::Append(entry));
        }
        let decision = Position { leadership, serial: active.latest };
        self.waiting.push_back(PendingProposal { proposal, decision, outcome });
        actions
    }

    /// Fails the rejected entry and all later ones, which depend on it and will be ignored if they commit.
    /// Earlier entries may still be applied, and decisions pause until they are.
    fn on_append_rejected(&mut self, leadership: RaftTerm, serial: u64, actions: &mut Vec<Action>) {
        let at = Position { leadership, serial };
        let first = self.waiting.partition_point(|waiting| waiting.decision < at);
        if self.waiting.get(first).is_none_or(|waiting| waiting.decision != at) {
            // It already failed with an earlier entry. The requests waiting now do not depend on it.
            return;
        }
        let behind = self.waiting.split_off(first);
        let (never, others): (VecDeque<_>, VecDeque<_>) =
            behind.into_iter().partition(|waiting| waiting.decision.leadership == leadership);
        actions.extend(never.into_iter().map(|waiting| waiting.into_failure(ProposalError::NotApplied)));
        self.waiting.extend(others);
        let Some(active) = self.active.as_mut().filter(|active| active.leadership == leadership) else {
            return;
        };
        let last = self.waiting.back().filter(|waiting| waiting.decision.leadership == leadership);
        let applied = if self.applied.leadership == leadership { self.applied.serial } else { 0 };
        active.latest = last.map_or(applied, |waiting| waiting.decision.serial);
        active.decide_from = active.latest;
        self.controller.discard_pending();
    }

    fn on_committed(
        &mut self,
        leadership: RaftTerm,
        entry: Option<Entry>,
        actions: &mut Vec<Action>,
    ) -> Result<(), Conflict> {
        self.advance_term(leadership, actions);
        let Some(entry) = entry else { return Ok(()) };
        if entry.leadership != leadership || entry.after != self.applied.serial {
            return Ok(());
        }
        if self.active.is_none_or(|active| active.leadership != leadership) {
            self.controller.discard_pending();
        }
        for record in &entry.records {
            self.controller.apply(record)?;
        }
        self.applied.serial = entry.serial;
        actions.push(Action::Publish(self.controller.image().clone()));
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.decision <= self.applied) {
            actions.push(waiting.into_response());
        }
        Ok(())
    }

    /// Advances to a new term. Older terms are fully applied, so requests that wait for them have failed.
    fn advance_term(&mut self, leadership: RaftTerm, actions: &mut Vec<Action>) {
        if leadership <= self.applied.leadership {
            assert!(leadership == self.applied.leadership, "leaderships do not decrease along the log");
            return;
        }
        self.applied = Position { leadership, serial: 0 };
        if self.active.is_some_and(|active| active.leadership < leadership) {
            self.become_follower();
        }
        while let Some(waiting) = self.waiting.pop_front_if(|w| w.decision.leadership < leadership) {
            actions.push(waiting.into_failure(ProposalError::NotApplied));
        }
    }

    /// Installs a snapshot. It may or may not contain the decisions that requests wait for.
    fn install_snapshot(&mut self, position: Position, image: Arc<Image>, actions: &mut Vec<Action>) {
        if position < self.applied {
            return;
        }
        self.become_follower();
        self.controller = Controller::with_image(image);
        self.applied = position;
        actions.push(Action::Publish(self.controller.image().clone()));
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.decision <= position) {
            actions.push(waiting.into_failure(ProposalError::Unknown));
        }
    }

    fn last_applied_serial(&self, leadership: RaftTerm) -> u64 {
        if self.applied.leadership == leadership { self.applied.serial } else { 0 }
    }
}

impl PendingProposal {
    fn into_response(self) -> Action {
        Action::Respond { proposal: self.proposal, result: self.outcome.map_err(ProposalError::Refused) }
    }

    fn into_failure(self, why: ProposalError) -> Action {
        Action::Respond { proposal: self.proposal, result: Err(why) }
    }
}
