//! Decides a request from the record of its transactional id, by the rules of both of Kafka's protocols.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Timestamp, limits};

use super::error::TransactionError;
use super::record::{EndCause, TransactionEnd, TransactionRecord};
use super::request::{Enlistment, Participant, Response, TransactionProtocol, TransactionState};
use crate::mutant::{self, Mutant};

type Result<T> = std::result::Result<T, TransactionError>;

/// The decision about a valid request.
#[derive(Debug)]
pub(super) enum Transition {
    /// Nothing changes.
    Unchanged(Response),
    /// The record is stored. If its transaction is being ended, the response waits for the markers.
    Change(TransactionRecord, Response),
    /// The record aborts the open transaction. The request is decided again after the markers.
    AbortFirst(TransactionRecord),
    /// The request is decided again after the markers. If they take too long, it gets this response or an error.
    Wait(Option<Response>),
}

/// The inputs of every decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    pub(super) now: Timestamp,
    pub(super) epoch_max: ProducerEpoch,
}

pub(super) struct Init<'a> {
    pub(super) timeout: Duration,
    pub(super) previous: Option<ProducerIdentity>,
    pub(super) spare: ProducerId,
    pub(super) principal: &'a Arc<str>,
}

/// The fields of an end request.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) producer: ProducerIdentity,
    pub(super) outcome: TransactionOutcome,
    pub(super) protocol: TransactionProtocol,
    pub(super) spare: ProducerId,
}

impl Rules {
    pub(super) fn init(self, record: Option<&TransactionRecord>, init: &Init) -> Result<Transition> {
        if !(Duration::from_millis(1)..=limits::TRANSACTION_TIMEOUT_MAX).contains(&init.timeout) {
            return Err(TransactionError::InvalidTimeout);
        }
        if let Some(record) = record {
            if init.previous.is_some() && init.previous == record.previous {
                return Ok(Transition::Unchanged(Response::Producer(record.producer)));
            }
            if init.previous.is_some_and(|previous| !may_continue(record, previous)) {
                return Err(TransactionError::Fenced);
            }
            if record.is_ending() {
                return Ok(Transition::Wait(None));
            }
            if record.state == TransactionState::Ongoing {
                let cause = if init.previous.is_some() { EndCause::OwnInit } else { EndCause::Fencing };
                return Ok(Transition::AbortFirst(self.abort(record, cause)));
            }
        }
        let producer =
            record.map_or(first_epoch(init.spare), |record| self.next_identity(record.producer, init.spare));
        let initialized = TransactionRecord {
            producer,
            number: record.map_or(TransactionNumber(0), |record| record.number),
            state: TransactionState::Empty,
            timeout: Duration::from_millis(init.timeout.as_millis() as u64),
            updated_at: self.now,
            started_at: None,
            principal: init.principal.clone(),
            previous: init.previous,
            last_end: None,
            participants: BTreeSet::new(),
        };
        Ok(Transition::Change(initialized, Response::Producer(producer)))
    }

    pub(super) fn enlist(
        self,
        record: &TransactionRecord,
        producer: ProducerIdentity,
        participants: &[Participant],
        enlistment: Enlistment,
    ) -> Result<Transition> {
        self.check_current(record, producer)?;
        let is_open = record.state == TransactionState::Ongoing;
        let has_all = is_open && participants.iter().all(|it| record.participants.contains(it));
        if has_all || enlistment == Enlistment::Verify && mutant::is_on(Mutant::ParticipantsVerified) {
            return Ok(Transition::Unchanged(Response::Enlisted(record.number)));
        }
        if enlistment == Enlistment::Verify {
            return Err(TransactionError::InvalidState(
                "the producer has no open transaction with this partition or group; abort, and begin a new transaction",
            ));
        }
        if record.is_ending() {
            return Ok(Transition::Wait(None));
        }
        let is_too_long = |it: &Participant| matches!(it, Participant::Group(group) if group.len() > limits::GROUP_ID_BYTES_MAX);
        if participants.iter().any(is_too_long) {
            return Err(TransactionError::InvalidGroup);
        }
        let mut open = TransactionRecord { updated_at: self.now, previous: None, ..record.clone() };
        open.participants.extend(participants.iter().cloned());
        if open.participants.len() > limits::TRANSACTION_PARTICIPANTS_MAX {
            return Err(TransactionError::TooManyParticipants);
        }
        if !is_open {
            open.state = TransactionState::Ongoing;
            open.number = record.number.next();
            open.started_at = Some(self.now);
        }
        let response = Response::Enlisted(open.number);
        Ok(Transition::Change(open, response))
    }

    pub(super) fn end(self, record: &TransactionRecord, end: End) -> Result<Transition> {
        let End { producer, outcome, protocol, spare } = end;
        let is_current = self.check_current(record, producer);
        // An abort without a transaction also ends the epoch, because a batch of that epoch may still be on its way.
        let ends_epoch = protocol == TransactionProtocol::V2 && outcome == TransactionOutcome::Abort;
        if is_current.is_ok() && (record.state == TransactionState::Ongoing || ends_epoch) {
            if record.is_ending() {
                return Ok(Transition::Wait(None));
            }
            let cause = if protocol == TransactionProtocol::V1 { EndCause::EndV1 } else { EndCause::EndV2 };
            let mut ended = self.decide_outcome(record, outcome, cause);
            ended.producer = self.usable_identity(ended.producer, spare);
            let response = Response::Producer(ended.producer);
            return Ok(Transition::Change(ended, response));
        }
        let is_repeated =
            |last: &TransactionEnd| last.producer == producer || mutant::is_on(Mutant::RepeatedEndByIdentity);
        match record.last_end.filter(is_repeated) {
            Some(last) => self.repeat_end(record, last, end),
            None => {
                is_current.and(Err(TransactionError::InvalidState("the producer has no open transaction")))
            }
        }
    }

    /// Times out the transaction of `producer`, or the one that the same producer has opened next. An init clears `last_end`, so a
    /// restarted producer keeps its transaction.
    pub(super) fn abandon(self, record: &TransactionRecord, producer: ProducerIdentity) -> Transition {
        let is_next =
            record.last_end.is_some_and(|last| last.producer == producer && last.cause == EndCause::EndV2);
        if record.state == TransactionState::Ongoing && (record.producer == producer || is_next) {
            Transition::Change(self.abort(record, EndCause::Timeout), Response::Done)
        } else {
            Transition::Unchanged(Response::Done)
        }
    }

    /// Aborts the open transaction without a request of its producer. The epoch may become one that no client gets.
    pub(super) fn abort(self, record: &TransactionRecord, cause: EndCause) -> TransactionRecord {
        self.decide_outcome(record, TransactionOutcome::Abort, cause)
    }

    /// Decides an end for the identity of the last transaction that ended, in either protocol.
    fn repeat_end(self, record: &TransactionRecord, last: TransactionEnd, end: End) -> Result<Transition> {
        match (last.cause, last.outcome == end.outcome) {
            // Kafka Streams recovers from this error, but not from an invalid state.
            (EndCause::Fencing, _) | (EndCause::Timeout | EndCause::OwnInit, false) => {
                return Err(TransactionError::Fenced);
            }
            // A later epoch has opened the next transaction.
            (_, false) if record.state == TransactionState::Ongoing => return Err(TransactionError::Fenced),
            (_, false) => {
                return Err(TransactionError::InvalidState(match last.outcome {
                    TransactionOutcome::Commit => "the transaction is already committed",
                    TransactionOutcome::Abort => "the transaction is already aborted",
                }));
            }
            (_, true) => {}
        }
        let producer = self.usable_identity(record.producer, end.spare);
        if producer != record.producer && end.protocol == TransactionProtocol::V2 {
            let renewed = TransactionRecord { producer, updated_at: self.now, ..record.clone() };
            return Ok(Transition::Change(renewed, Response::Producer(producer)));
        }
        let response = Response::Producer(record.producer);
        Ok(if record.is_ending() {
            Transition::Wait(Some(response))
        } else {
            Transition::Unchanged(response)
        })
    }

    fn decide_outcome(
        self,
        record: &TransactionRecord,
        outcome: TransactionOutcome,
        cause: EndCause,
    ) -> TransactionRecord {
        let end = TransactionEnd { producer: record.producer, outcome, cause };
        let state = match outcome {
            TransactionOutcome::Commit => TransactionState::PrepareCommit,
            TransactionOutcome::Abort if record.is_idle() => TransactionState::CompleteAbort,
            TransactionOutcome::Abort => TransactionState::PrepareAbort,
        };
        TransactionRecord {
            producer: end.marker_producer(),
            state,
            updated_at: self.now,
            previous: None,
            last_end: Some(end),
            ..record.clone()
        }
    }

    /// Fails unless `producer` may write the open or next transaction.
    fn check_current(self, record: &TransactionRecord, producer: ProducerIdentity) -> Result<()> {
        if producer == record.producer && producer.epoch < self.epoch_max {
            return Ok(());
        }
        let known = [Some(record.producer), record.previous, record.last_end.map(|end| end.producer)];
        match known.into_iter().flatten().any(|known| known.id == producer.id) {
            true => Err(TransactionError::Fenced),
            false => Err(TransactionError::ProducerIdMismatch),
        }
    }

    fn next_identity(self, producer: ProducerIdentity, spare: ProducerId) -> ProducerIdentity {
        let epoch = producer.epoch.next().unwrap_or(ProducerEpoch::MAX);
        self.usable_identity(ProducerIdentity { epoch, ..producer }, spare)
    }

    /// Replaces an identity whose epoch could not be raised for the markers of another transaction.
    fn usable_identity(self, producer: ProducerIdentity, spare: ProducerId) -> ProducerIdentity {
        if producer.epoch < self.epoch_max { producer } else { first_epoch(spare) }
    }
}

/// Whether a producer with this identity may get the next epoch: no other producer has used the id since.
fn may_continue(record: &TransactionRecord, producer: ProducerIdentity) -> bool {
    let is_last = |end: TransactionEnd| end.producer == producer && end.cause != EndCause::Fencing;
    producer == record.producer
        || record.state != TransactionState::Ongoing && record.last_end.is_some_and(is_last)
}

fn first_epoch(id: ProducerId) -> ProducerIdentity {
    ProducerIdentity { id, epoch: ProducerEpoch(0) }
}
