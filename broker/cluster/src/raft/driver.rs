//! Executes the actions of `Proposals`: submits entries to Raft, responds to callers, and publishes images.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use quire_engine::SplitMix64;
use quire_engine::controller::partitions::handover;
use quire_engine::controller::proposals::{
    Action, Entry, Input, Position, ProposalError, ProposalId, Proposals, RaftTerm,
};
use quire_engine::controller::{Conflict, Image, Request, Response};
use quire_host::clock::Clock;
use quire_protocol::{BrokerId, limits};
use tokio::sync::{mpsc, oneshot, watch};

use super::active::RegistrationIndexes;
use super::types::{LogId, StoredMembership};

/// The driver, shared between openraft's state machine and the callers that propose.
pub(super) type SharedDriver = Arc<Mutex<Driver>>;

#[derive(Debug)]
pub(super) struct ProposalResult {
    pub(super) result: Result<Response, ProposalError>,
    /// How many entries an image must have applied to show the change.
    pub(super) applied: u64,
}

#[derive(Debug)]
pub(super) struct Driver {
    proposals: Proposals,
    random: SplitMix64,
    clock: Arc<dyn Clock>,
    replies: BTreeMap<ProposalId, oneshot::Sender<ProposalResult>>,
    next_proposal: u64,
    /// Decisions to submit to Raft.
    appends: mpsc::Sender<Entry>,
    image: watch::Sender<Arc<Image>>,
    /// Responses that wait until the image with their change is published.
    unpublished: Vec<(oneshot::Sender<ProposalResult>, ProposalResult)>,
    applied: watch::Sender<u64>,
    /// The term in which this node is the active controller, if it is.
    deciding: watch::Sender<Option<RaftTerm>>,
    registrations: RegistrationIndexes,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

impl Driver {
    pub(super) fn new(seed: u64, clock: Arc<dyn Clock>, appends: mpsc::Sender<Entry>) -> Driver {
        let proposals = Proposals::new();
        Driver {
            image: watch::Sender::new(proposals.image().clone()),
            applied: watch::Sender::new(0),
            proposals,
            random: SplitMix64::new(seed),
            clock,
            replies: BTreeMap::new(),
            unpublished: Vec::new(),
            next_proposal: 0,
            appends,
            deciding: watch::Sender::new(None),
            registrations: RegistrationIndexes::default(),
            last_applied: None,
            membership: StoredMembership::default(),
        }
    }

    pub(super) fn image(&self) -> watch::Receiver<Arc<Image>> {
        self.image.subscribe()
    }

    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(super) fn snapshot_contents(&self) -> (Option<LogId>, StoredMembership, Position, Arc<Image>) {
        let proposals = &self.proposals;
        (self.last_applied, self.membership.clone(), proposals.applied_position(), proposals.image().clone())
    }

    /// Returns the term in which this node is the active controller, if it is.
    pub(super) fn active_term(&self) -> Option<RaftTerm> {
        self.proposals.active_term()
    }

    /// Returns the running leaders that the request would replace if it were proposed now.
    pub(super) fn departing_leaders(&self, request: &Request) -> BTreeSet<BrokerId> {
        match self.active_term() {
            Some(_) => handover::departing_leaders(self.proposals.pending_image(), request),
            None => BTreeSet::new(),
        }
    }

    /// Returns the partitions that each leader would lose if the request were proposed now.
    pub(super) fn leaving_partitions(
        &self,
        request: &Request,
    ) -> BTreeMap<BrokerId, handover::LeavingPartitions> {
        handover::leaving_partitions(self.proposals.pending_image(), request)
    }

    pub(super) fn watch_active_term(&self) -> watch::Receiver<Option<RaftTerm>> {
        self.deciding.subscribe()
    }

    pub(super) fn registrations(&self) -> &RegistrationIndexes {
        &self.registrations
    }

    /// Proposes a request on this node; `None` if too many are already waiting.
    pub(super) fn propose(&mut self, request: Request) -> Option<oneshot::Receiver<ProposalResult>> {
        if self.proposals.pending_count() >= limits::METADATA_QUEUE_REQUESTS {
            return None;
        }
        self.next_proposal += 1;
        let (reply, receiver) = oneshot::channel();
        let proposal = ProposalId(self.next_proposal);
        self.replies.insert(proposal, reply);
        let now = self.clock.now().timestamp;
        self.handle_input(Input::Propose { proposal, now, request }).expect("a request changes nothing yet");
        Some(receiver)
    }

    /// Applies the next committed entry. Call [`Driver::publish`] before releasing the lock. A publication
    /// wakes every task that follows the image, so entries committed together are published together.
    pub(super) fn commit(
        &mut self,
        id: LogId,
        leadership: RaftTerm,
        entry: Option<Entry>,
    ) -> Result<(), Conflict> {
        self.last_applied = Some(id);
        let applied = id.index + 1;
        if let Some(entry) = &entry {
            self.registrations.record_entry(&entry.records, applied);
        }
        self.process_input(Input::Committed { leadership, entry })
    }

    pub(super) fn set_membership(&mut self, membership: StoredMembership) {
        self.membership = membership;
    }

    pub(super) fn install_snapshot(
        &mut self,
        last: Option<LogId>,
        membership: StoredMembership,
        position: Position,
        image: Arc<Image>,
    ) {
        self.last_applied = last;
        self.membership = membership;
        let applied = last.map_or(0, |last| last.index + 1);
        self.registrations.reset_to_snapshot(&image, applied);
        self.handle_input(Input::Installed { position, image })
            .expect("a snapshot takes the place of everything");
    }

    /// Fails all waiting proposals, because the log has stopped.
    pub(super) fn fail_proposals(&mut self) {
        self.replies.clear();
    }

    /// Publishes the result too. Fails if a committed entry contradicts the image; the node must then stop.
    pub(super) fn handle_input(&mut self, input: Input) -> Result<(), Conflict> {
        self.process_input(input)?;
        self.publish();
        Ok(())
    }

    /// Publishes the image, and then everything that refers to it.
    pub(super) fn publish(&mut self) {
        let image = self.proposals.image();
        self.image.send_if_modified(|shown| !Arc::ptr_eq(&std::mem::replace(shown, image.clone()), image));
        let deciding = self.proposals.active_term();
        self.deciding.send_if_modified(|known| std::mem::replace(known, deciding) != deciding);
        let applied = self.last_applied.map_or(0, |last| last.index + 1);
        self.applied.send_if_modified(|known| std::mem::replace(known, applied) != applied);
        for (sender, reply) in self.unpublished.drain(..) {
            // The caller may have given up; the change stands.
            let _ = sender.send(reply);
        }
    }

    fn process_input(&mut self, input: Input) -> Result<(), Conflict> {
        let mut inputs = VecDeque::from([input]);
        let mut actions = Vec::new();
        while let Some(input) = inputs.pop_front() {
            self.proposals.handle(input, &mut self.random, &mut actions)?;
            for action in actions.drain(..) {
                inputs.extend(self.execute(action));
            }
        }
        Ok(())
    }

    /// Executes an action, and returns the input that results immediately, if any.
    fn execute(&mut self, action: Action) -> Option<Input> {
        match action {
            Action::Append(entry) => {
                let refused = self.appends.try_send(entry).err()?.into_inner();
                return Some(Input::AppendRejected {
                    leadership: refused.leadership,
                    serial: refused.serial,
                });
            }
            // Nothing to do here: `publish` reads the newest metadata image itself.
            Action::Publish(_) => {}
            Action::Respond { proposal, result } => {
                let applied = self.last_applied.map_or(0, |last| last.index + 1);
                if let Some(reply) = self.replies.remove(&proposal) {
                    self.unpublished.push((reply, ProposalResult { result, applied }));
                }
            }
        }
        None
    }
}
