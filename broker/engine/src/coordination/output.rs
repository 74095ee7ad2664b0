//! A state machine's uncommitted records, and the responses that wait for them.

use std::collections::{BTreeMap, VecDeque};

use quire_protocol::{LeaderEpoch, limits};

use super::machine::{Action, AppendSerial, KeyValue, Rejection, Reply, RequestId, StateMachine};
use crate::mutant::{self, Mutant};

/// Collects the records, responses and notices of a [`StateMachine`].
#[derive(Debug)]
pub struct Output<M: StateMachine> {
    pub(super) actions: Vec<Action<Reply<M>, M::Notice>>,
    pub(super) last_serial: AppendSerial,
    /// Appends that were sent. `true`: committed, while an earlier one is not.
    pub(super) in_flight: BTreeMap<AppendSerial, bool>,
    pub(super) queued: VecDeque<QueuedAppend>,
    pub(super) waiting: VecDeque<PendingResponse<M>>,
}

/// An append that has not been sent yet.
#[derive(Debug)]
pub(super) struct QueuedAppend {
    serial: AppendSerial,
    /// The records to append; empty if the leadership only has to be confirmed.
    records: Vec<KeyValue>,
    bytes: usize,
}

/// A response that is held back until the append `after` is committed.
#[derive(Debug)]
pub(super) struct PendingResponse<M: StateMachine> {
    pub(super) id: RequestId,
    pub(super) after: AppendSerial,
    has_changed: bool,
    result: Reply<M>,
}

impl<M: StateMachine> Output<M> {
    pub(super) fn new() -> Output<M> {
        let (actions, last_serial, in_flight, queued, waiting) = Default::default();
        Output { actions, last_serial, in_flight, queued, waiting }
    }

    /// Queues records that the machine has already applied. They are committed atomically, after all earlier ones.
    pub fn append(&mut self, records: impl IntoIterator<Item = KeyValue>) {
        if self.queued.back().is_some_and(|last| last.bytes >= limits::GROUP_APPEND_BYTES) {
            self.start_append();
        }
        let next = self.next_append();
        for (key, value) in records {
            next.bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
            next.records.push((key, value));
        }
    }

    /// Sends a response once all records so far are committed. If that fails, a request that `has_changed` the state gets
    /// [`Rejection::Unknown`].
    pub fn respond(&mut self, id: RequestId, result: Reply<M>, has_changed: bool) {
        let is_idle = self.queued.is_empty() && self.in_flight.is_empty();
        if is_idle && mutant::is_on(Mutant::ConfirmBeforeAnswer) || mutant::is_on(Mutant::AnswerWhenCommitted)
        {
            return self.actions.push(Action::Respond { id, result });
        }
        // The next append, with or without records, also confirms that this broker still leads.
        let after = self.next_append().serial;
        self.waiting.push_back(PendingResponse { id, after, has_changed, result });
    }

    /// Sends a response without a commit or a confirmation. It must be harmless if this broker no longer leads.
    pub fn respond_at_once(&mut self, id: RequestId, result: Reply<M>) {
        self.actions.push(Action::Respond { id, result });
    }

    /// Identifies the append that has the records queued last.
    pub fn last_serial(&self) -> AppendSerial {
        self.last_serial
    }

    /// Whether an append since the last load is committed, and all earlier ones.
    pub fn is_committed(&self, serial: AppendSerial) -> bool {
        let oldest = self.in_flight.keys().next().or(self.queued.front().map(|queued| &queued.serial));
        oldest.is_none_or(|oldest| serial < *oldest)
    }

    /// Reports an event to the operator, without waiting for a commit.
    pub fn notify(&mut self, notice: M::Notice) {
        self.actions.push(Action::Notice(notice));
    }

    /// Fails a request at once.
    pub(super) fn reject(&mut self, id: RequestId, error: impl Into<M::Error>) {
        self.actions.push(Action::Respond { id, result: Err(error.into()) });
    }

    /// Fails all waiting requests: with an unknown outcome if they changed the state, otherwise with `error`.
    pub(super) fn reject_waiting(&mut self, error: &M::Error) {
        while let Some(PendingResponse { id, has_changed, .. }) = self.waiting.pop_front() {
            self.reject(id, if has_changed { M::Error::from(Rejection::Unknown) } else { error.clone() });
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.queued.len() >= limits::GROUP_QUEUED_APPENDS_MAX
            || self.waiting.len() >= limits::GROUP_REQUESTS_MAX
    }

    /// Sends queued appends until `appends_max` are in flight.
    pub(super) fn flush(&mut self, leader_epoch: LeaderEpoch, appends_max: usize) {
        // A confirmation waits until nothing is in flight, so that several requests share it.
        let limit = |next: &QueuedAppend| if next.records.is_empty() { 1 } else { appends_max.max(1) };
        while let Some(append) = self.queued.pop_front_if(|next| self.in_flight.len() < limit(next)) {
            let QueuedAppend { serial, records, .. } = append;
            self.in_flight.insert(serial, false);
            self.actions.push(if records.is_empty() {
                Action::Confirm { leader_epoch, serial }
            } else {
                Action::Append { leader_epoch, serial, records }
            });
        }
    }

    /// Releases the responses whose appends, and all earlier ones, are committed.
    pub(super) fn on_committed(&mut self, serial: AppendSerial) {
        let Some(is_committed) = self.in_flight.get_mut(&serial) else { return };
        *is_committed = true;
        while let Some(first) = self.in_flight.first_entry().filter(|first| *first.get()) {
            let (serial, _) = first.remove_entry();
            while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.after <= serial) {
                self.actions.push(Action::Respond { id: waiting.id, result: waiting.result });
            }
        }
    }

    fn next_append(&mut self) -> &mut QueuedAppend {
        if self.queued.is_empty() {
            self.start_append();
        }
        self.queued.back_mut().expect("an append is queued")
    }

    fn start_append(&mut self) {
        self.last_serial.0 += 1;
        self.queued.push_back(QueuedAppend { serial: self.last_serial, records: Vec::new(), bytes: 0 });
    }
}
