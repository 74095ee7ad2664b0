//! A decided transaction: the markers that are missing, and the requests that wait for them.
//!
//! Markers are sent in rounds. The next round begins a pause after the last result of a round, or after a longer time if a result is lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::batch::Marker;
use quire_protocol::{CollectBTree, limits};

use super::request::{MarkerOutcome, MarkerStatus, Participant, Request, Response};
use crate::Time;
use crate::coordination::RequestId;

const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: limits::MARKER_RETRY_PAUSE_MIN, longest: limits::MARKER_RETRY_PAUSE_MAX };

#[derive(Debug)]
pub(super) struct Ending {
    pub(super) marker: Marker,
    /// The participants whose marker is not known to be committed, each with the reason of its last failure.
    pub(super) missing: BTreeMap<Participant, Option<Arc<str>>>,
    /// Whether a partition is ahead of this transaction, which proves that the coordinator has lost later ones.
    pub(super) is_superseded: bool,
    /// The participants of the current round without a result.
    awaited: BTreeSet<Participant>,
    /// When the next round begins; `None` until the decision is committed.
    next_round: Option<Time>,
    pause: Duration,
    /// In the order of arrival, which is also that of their deadlines.
    pub(super) parked: VecDeque<ParkedRequest>,
}

#[derive(Debug)]
pub(super) struct ParkedRequest {
    pub(super) id: RequestId,
    pub(super) until: Time,
    pub(super) next: Continuation,
}

/// The next step of a parked request.
#[derive(Debug)]
pub(super) enum Continuation {
    /// The request has changed the record, and gets this response.
    Respond(Response),
    /// The request is decided again.
    Decide(Request),
}

impl Ending {
    pub(super) fn new(marker: Marker, participants: BTreeSet<Participant>) -> Ending {
        Ending {
            marker,
            missing: participants.into_iter().map(|participant| (participant, None)).collect_map(),
            is_superseded: false,
            awaited: BTreeSet::new(),
            next_round: None,
            pause: BACKOFF.first,
            parked: VecDeque::new(),
        }
    }

    /// Whether the decision is committed, so that markers may be sent.
    pub(super) fn has_started(&self) -> bool {
        self.next_round.is_some()
    }

    /// Schedules the first round of marker writes. The decision to commit or abort must already be committed in the log.
    pub(super) fn start(&mut self, now: Time) {
        self.next_round = Some(now);
    }

    pub(super) fn is_complete(&self) -> bool {
        self.has_started() && self.missing.is_empty()
    }

    /// Whether every missing marker has failed before.
    pub(super) fn is_stuck(&self) -> bool {
        self.missing.values().all(Option::is_some)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_round.into_iter().chain(self.parked.front().map(|parked| parked.until)).min()
    }

    /// Returns when the request that ended the transaction stops waiting for the markers; `None` if it does not wait.
    pub(super) fn response_deadline(&self) -> Option<Time> {
        self.parked
            .front()
            .filter(|parked| matches!(parked.next, Continuation::Respond(_)))
            .map(|parked| parked.until)
    }

    /// Returns the participants to send the marker to now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<Participant> {
        if self.next_round.is_none_or(|at| at > now) {
            return Vec::new();
        }
        self.awaited = self.missing.keys().cloned().collect_set();
        self.next_round = Some(now + limits::MARKER_RESULT_TIME_MAX);
        self.missing.keys().cloned().collect()
    }

    pub(super) fn on_result(&mut self, now: Time, participants: &[Participant], result: &MarkerOutcome) {
        self.is_superseded |= *result == Ok(MarkerStatus::Superseded);
        let was_waiting = !self.awaited.is_empty();
        for participant in participants {
            self.awaited.remove(participant);
            match (result, self.missing.get_mut(participant)) {
                (Ok(_), _) => drop(self.missing.remove(participant)),
                (Err(reason), Some(failure)) => *failure = Some(Arc::clone(reason)),
                // An earlier attempt has succeeded.
                (Err(_), None) => {}
            }
        }
        if was_waiting && self.awaited.is_empty() {
            self.next_round = Some(now + self.pause);
            self.pause = BACKOFF.after(self.pause);
        }
    }
}
