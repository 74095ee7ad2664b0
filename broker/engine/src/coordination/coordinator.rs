//! Loads a state machine when this broker becomes the leader of its partition, and passes requests to it.
//!
//! ```text
//!  Follower ── elected ──► Loading ── end of log ──► Loaded ── topics are known ──► Active
//!                           │   ▲                                                     │
//!      Failed ◄─ bad record ┘   └───────────────── an append failed ──────────────────┘
//! ```
//! Every response, also to a read or an invalid request, waits until all earlier records are committed. If there are none, it
//! waits for a confirmation that this broker still led when the request arrived: otherwise a deposed leader could confirm stale
//! state. If an append fails or its outcome is unknown, waiting requests fail and the state is reloaded from the log.
//!
//! While the ISR is too small for a commit, requests are rejected at once and the machine's timers do not fire.

use quire_protocol::{ErrorCode, LeaderEpoch};

use super::machine::{Action, AppendSerial, Input, KeyValue, LoadId, Now, Rejection, Reply, StateMachine};
use super::output::Output;
use crate::{Random, Time};

/// The coordinator of one partition of an internal topic.
#[derive(Debug)]
pub struct Coordinator<M: StateMachine> {
    machine: M,
    state: State<M::DecodeError>,
    /// The last leader epoch in which this broker led.
    last_led: Option<LeaderEpoch>,
    has_enough_replicas: bool,
    has_topics: bool,
    output: Output<M>,
}

#[derive(Debug)]
enum State<E> {
    Follower,
    Loading(LoadId),
    Loaded(LeaderEpoch),
    Active(LeaderEpoch),
    /// This release cannot decode the log. Lasts until the leadership changes.
    Failed(E),
}

impl<M: StateMachine> Coordinator<M> {
    /// Creates the coordinator of a broker that does not lead.
    pub fn new(machine: M) -> Coordinator<M> {
        let (state, output) = (State::Follower, Output::new());
        Coordinator { machine, state, last_led: None, has_enough_replicas: true, has_topics: false, output }
    }

    /// Returns the state machine. Its state includes uncommitted changes, so responses must not be built from it.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the leader epoch if this broker leads and has finished loading.
    pub fn active_epoch(&self) -> Option<LeaderEpoch> {
        if let State::Active(leader_epoch) = self.state { Some(leader_epoch) } else { None }
    }

    /// Returns the error that stopped the loading of the log.
    pub fn load_error(&self) -> Option<&M::DecodeError> {
        if let State::Failed(error) = &self.state { Some(error) } else { None }
    }

    /// Returns the number of responses that wait for a commit.
    pub fn pending_responses(&self) -> usize {
        self.output.waiting.len()
    }

    /// Returns when to send [`Input::TimePassed`], unless another input comes first.
    pub fn deadline(&self) -> Option<Time> {
        self.writable_epoch().and_then(|_| self.machine.deadline())
    }

    /// Handles an input, and appends the resulting actions to `actions`.
    pub fn handle(
        &mut self,
        now: Now,
        input: Input<M::Request, M::Topics>,
        random: &mut dyn Random,
        actions: &mut Vec<Action<Reply<M>, M::Notice>>,
    ) {
        match input {
            Input::BecameLeader(leader_epoch) if self.last_led < Some(leader_epoch) => {
                self.last_led = Some(leader_epoch);
                self.start_load(leader_epoch);
            }
            Input::BecameFollower => {
                self.state = State::Follower;
                self.has_enough_replicas = true;
                self.unload();
            }
            Input::Loaded { load, records } if self.is_loading(load) => self.replay(&records),
            Input::Unreadable { load, at } if self.is_loading(load) => {
                self.fail_load(M::unreadable_batch(at))
            }
            Input::LoadEnd(load) if self.is_loading(load) => {
                self.state = State::Loaded(load.leader_epoch);
                self.activate(now);
            }
            Input::Request { id, .. } if self.writable_epoch().is_none() => {
                self.output.reject(id, self.unavailable_error())
            }
            Input::Request { id, .. } if self.output.is_full() => self.output.reject(id, Rejection::Busy),
            Input::Request { id, request } => self.machine.decide(now, id, request, random, &mut self.output),
            Input::Committed(serial) => self.output.on_committed(serial),
            Input::Failed(serial) => self.on_append_failed(serial, None),
            Input::Rejected { serial, code } => self.on_append_failed(serial, Some(code)),
            Input::Replicas { are_enough } => self.on_min_isr_change(now, are_enough),
            Input::Topics(topics) => {
                let output = self.writable_epoch().map(|_| &mut self.output);
                self.machine.set_topics(now, topics, output);
                self.has_topics = true;
                self.activate(now);
            }
            // These inputs belong to an earlier leadership or to an earlier load of the log.
            Input::BecameLeader(_) | Input::Loaded { .. } | Input::Unreadable { .. } | Input::LoadEnd(_) => {}
            Input::TimePassed => {}
        }
        if let Some(leader_epoch) = self.writable_epoch() {
            self.machine.tick(now, &mut self.output);
            self.output.flush(leader_epoch, self.machine.appends_max());
        }
        actions.append(&mut self.output.actions);
        actions.extend(self.machine.take_notices().into_iter().map(Action::Notice));
    }

    /// Returns the leader epoch if records can be committed now.
    fn writable_epoch(&self) -> Option<LeaderEpoch> {
        self.active_epoch().filter(|_| self.has_enough_replicas)
    }

    fn is_loading(&self, load: LoadId) -> bool {
        matches!(self.state, State::Loading(current) if current == load)
    }

    fn start_load(&mut self, leader_epoch: LeaderEpoch) {
        self.unload();
        let load = LoadId { leader_epoch, after: self.output.last_serial };
        self.state = State::Loading(load);
        self.output.actions.push(Action::Load(load));
    }

    /// Discards the state, because the outcome of the last appends is unknown.
    fn unload(&mut self) {
        self.reject_pending();
        self.machine.reset();
        self.output.in_flight.clear();
        self.output.queued.clear();
    }

    fn replay(&mut self, records: &[KeyValue]) {
        let mut records = records.iter().filter(|(key, _)| key != M::NO_OP_KEY);
        if let Err(error) = records.try_for_each(|(key, value)| self.machine.replay(key, value.as_deref())) {
            self.fail_load(error);
        }
    }

    /// Discards the state: the machine must not decide on a part of the log.
    fn fail_load(&mut self, error: M::DecodeError) {
        self.machine.reset();
        self.state = State::Failed(error);
    }

    fn activate(&mut self, now: Now) {
        if let State::Loaded(leader_epoch) = self.state
            && self.has_topics
        {
            self.state = State::Active(leader_epoch);
            self.machine.resume(now, &mut self.output);
        }
    }

    fn on_min_isr_change(&mut self, now: Now, are_enough: bool) {
        match (std::mem::replace(&mut self.has_enough_replicas, are_enough), are_enough) {
            // Appends in flight may still be committed later. No request waits for that.
            (true, false) => self.reject_pending(),
            (false, true) if self.active_epoch().is_some() => self.machine.resume(now, &mut self.output),
            _ => {}
        }
    }

    /// Reloads the state. With a `code`, this append and all later ones are known not to be in the log.
    fn on_append_failed(&mut self, serial: AppendSerial, code: Option<ErrorCode>) {
        let is_in_flight = self.output.in_flight.contains_key(&serial);
        let Some(leader_epoch) = self.active_epoch().filter(|_| is_in_flight) else { return };
        let Some(code) = code else { return self.start_load(leader_epoch) };
        let first = self.output.waiting.partition_point(|waiting| waiting.after < serial);
        let not_appended = self.output.waiting.split_off(first);
        self.start_load(leader_epoch);
        for waiting in not_appended {
            self.output.reject(waiting.id, Rejection::NotAppended { code });
        }
    }

    /// Fails the requests that wait for a commit, and those that the machine has parked.
    fn reject_pending(&mut self) {
        let error = self.unavailable_error();
        self.output.reject_waiting(&error);
        for id in self.machine.take_parked() {
            self.output.reject(id, error.clone());
        }
    }

    /// Returns the error for requests that cannot be served in the current state.
    fn unavailable_error(&self) -> M::Error {
        match &self.state {
            State::Follower => Rejection::NotCoordinator.into(),
            State::Failed(error) => error.clone().into(),
            _ if !self.has_enough_replicas => {
                Rejection::NotAppended { code: ErrorCode::NotEnoughReplicas }.into()
            }
            State::Loading(_) | State::Loaded(_) | State::Active(_) => Rejection::Loading.into(),
        }
    }
}
