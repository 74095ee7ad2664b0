//! The transaction coordinator's [`StateMachine`]: it stores decisions, sends markers, and runs the timers.
//!
//! A transaction costs two appends: its first participants, and its outcome. Three shortcuts keep others off its path:
//! - An enlistment of partitions that changes nothing gets its response at once. A deposed coordinator may name a transaction that has
//!   ended, but the partition compares the number with its markers. A group forgets its markers, so its
//!   enlistment waits for a confirmation.
//! - The response to an end needs no further append after the markers, because the committed decision has proven the leadership.
//! - The completion is stored late, and usually replaced by the next transaction. A load without it only repeats the markers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{Offset, ProducerId, Timestamp, limits};

use super::TransactionSettings;
use super::ending::{Continuation, Ending, ParkedRequest};
use super::error::TransactionError;
use super::hold::Hold;
use super::links::{RecentLinks, summarize_participants};
use super::record::{self, DecodeError, EndCause, TransactionEnd, TransactionRecord};
use super::request::{
    MarkerOutcome, Markers, Participant, Request, Response, TransactionDescription, TransactionFilter,
    TransactionState,
};
use super::store::Store;
use super::transition::{End, Init, Rules, Transition};
use crate::coordination::{self, AppendSerial, Now, RequestId, StateMachine};
use crate::group::Topics;
use crate::mutant::{self, Mutant};
use crate::{Random, Time};

type Output = coordination::Output<TransactionMachine>;

const HOLD_LAPSED: &str = "the commits of transactions could not be held back long enough";
const MARKERS_MISSING: &str = "a committed transaction still lacks markers";

/// Work for the machine's owner, or an event for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// Write these markers once, and report each as [`Request::MarkerResult`]. The machine repeats those that fail or have no result.
    /// The marker for a deleted topic counts as written.
    WriteMarkers(Markers),
    /// The outcome of a transaction is committed.
    Decided {
        transactional_id: Arc<str>,
        /// The outcome and its cause.
        end: TransactionEnd,
    },
    /// An idle id was removed, because its principal had no memory left.
    Evicted { transactional_id: Arc<str>, principal: Arc<str> },
}

/// Decides the requests for the transactional ids of one partition.
#[derive(Debug, Default)]
pub struct TransactionMachine {
    settings: TransactionSettings,
    store: Store,
    endings: BTreeMap<Arc<str>, Ending>,
    /// The appends that may not be committed yet, oldest first, each with the outcome that it decides.
    appends: VecDeque<(AppendSerial, Arc<str>, Option<TransactionEnd>)>,
    /// The last of `appends` for each id.
    last_appends: BTreeMap<Arc<str>, AppendSerial>,
    timers: Timers,
    next_expiry: Option<Time>,
    hold: Option<Hold>,
    links: RecentLinks,
}

/// At most one timer for each id. By the id's state it is the timeout, the deadline of its ending, or the time to store its completion.
#[derive(Debug, Default)]
struct Timers {
    by_id: BTreeMap<Arc<str>, Time>,
    by_time: BTreeSet<(Time, Arc<str>)>,
}

impl StateMachine for TransactionMachine {
    type Request = Request;
    type Response = Response;
    type Error = TransactionError;
    type DecodeError = DecodeError;
    type Topics = Arc<Topics>;
    type Notice = Notice;

    const NO_OP_KEY: &'static [u8] = record::NO_OP_KEY;

    fn appends_max(&self) -> usize {
        limits::GROUP_APPENDS_MAX
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let id = record::decode_key(key)?;
        match value {
            Some(value) => {
                let record = TransactionRecord::decode(value)?;
                self.links.replay(&record, self.store.records().contains_key(&id));
                self.store.insert(id, record);
            }
            None => drop(self.store.remove(&id)),
        }
        Ok(())
    }

    fn unreadable_batch(at: Offset) -> DecodeError {
        DecodeError::Batch(at)
    }

    fn reset(&mut self) {
        *self = TransactionMachine::new(self.settings.clone());
    }

    fn resume(&mut self, now: Now, _: &mut Output) {
        self.next_expiry.get_or_insert(now.time + limits::OFFSETS_EXPIRY_INTERVAL);
        for (id, record) in self.store.records() {
            if record.state == TransactionState::Ongoing && !self.timers.by_id.contains_key(id) {
                self.timers.set(id, Some(now.time + time_left(now, record)));
            }
            let Some(marker) = record.marker().filter(|_| !mutant::is_on(Mutant::MarkersAfterLoad)) else {
                continue;
            };
            // Results are rejected while the ISR is too small, so a round in progress is repeated too.
            if self.endings.get(id).is_none_or(Ending::has_started) {
                let loaded = || Ending::new(marker, record.participants.clone());
                self.endings.entry(id.clone()).or_insert_with(loaded).start(now.time);
                self.timers.set(id, Some(now.time));
            }
        }
    }

    fn set_topics(&mut self, _: Now, _: Arc<Topics>, _: Option<&mut Output>) {}

    fn decide(&mut self, now: Now, id: RequestId, request: Request, _: &mut dyn Random, output: &mut Output) {
        self.serve(now, id, request, true, output);
    }

    fn deadline(&self) -> Option<Time> {
        let hold = self.hold.as_ref().map(|hold| hold.until);
        self.timers.by_time.first().map(|(at, _)| *at).into_iter().chain(self.next_expiry).chain(hold).min()
    }

    fn tick(&mut self, now: Now, output: &mut Output) {
        self.on_commits(now, output);
        self.end_hold_if(now, output, |hold| hold.until <= now.time);
        while let Some(id) = self.timers.pop_due(now.time) {
            let record = &self.store.records()[&id];
            if record.is_ending() {
                self.advance_ending(now, &id, output);
            } else if record.is_idle() {
                self.write(now, &id, record.clone(), output);
            } else {
                self.write(now, &id, self.rules(now).abort(record, EndCause::Timeout), output);
            }
        }
        self.confirm_hold(output);
        if self.next_expiry.is_some_and(|at| at <= now.time) {
            self.next_expiry = Some(now.time + limits::OFFSETS_EXPIRY_INTERVAL);
            if now.is_trusted {
                self.links.expire(now.wall);
                let retention = i64::try_from(self.settings.id_retention.as_millis()).unwrap_or(i64::MAX);
                for id in self.store.idle_since(Timestamp(now.wall.0.saturating_sub(retention))) {
                    self.delete(&id, output);
                }
            }
        }
    }

    fn take_parked(&mut self) -> Vec<RequestId> {
        let parked =
            self.endings.values_mut().flat_map(|ending| ending.parked.drain(..)).map(|parked| parked.id);
        parked.chain(self.hold.as_mut().and_then(|hold| hold.waiting.take())).collect()
    }
}

impl TransactionMachine {
    /// Creates a machine without transactional ids.
    pub fn new(settings: TransactionSettings) -> TransactionMachine {
        TransactionMachine { settings, ..TransactionMachine::default() }
    }

    /// Returns the record of each transactional id, including uncommitted changes.
    pub fn records(&self) -> &BTreeMap<Arc<str>, TransactionRecord> {
        self.store.records()
    }

    /// Returns those of the `wanted` producers and participants for which this coordinator will write a marker.
    pub fn find_participants(
        &self,
        wanted: &BTreeSet<(ProducerId, Participant)>,
    ) -> Vec<(ProducerId, Participant)> {
        let mut found = Vec::new();
        for record in self.store.records().values() {
            // After the last epoch, the record has the next producer id while the markers have the old one.
            let producer = record.marker().map_or(record.producer, |marker| marker.producer).id;
            let listed = record.participants.iter().map(|participant| (producer, participant.clone()));
            found.extend(listed.filter(|it| wanted.contains(it)));
        }
        found
    }

    fn rules(&self, now: Now) -> Rules {
        Rules { now: now.wall, epoch_max: self.settings.epoch_max }
    }

    /// Responds to a request, or parks it if it `may_wait`.
    fn serve(&mut self, now: Now, id: RequestId, request: Request, may_wait: bool, output: &mut Output) {
        let key = match &request {
            Request::List(filter) => return output.respond(id, Ok(self.list(now, filter)), false),
            Request::MarkerResult { markers, result } => {
                self.on_marker_result(now, markers, result, output);
                return output.respond_at_once(id, Ok(Response::Done));
            }
            Request::HoldCommits(cut) => {
                self.end_hold_if(now, output, |_| true);
                self.hold = Some(Hold::new(now.time, *cut, id));
                return;
            }
            Request::ReleaseCommits(cut) => {
                let unsettled = self.hold.as_ref().map(|hold| hold.unsettled.clone()).unwrap_or_default();
                let has_lasted = self.end_hold_if(now, output, |hold| hold.cut == *cut);
                let response = Response::Links(self.links.report(unsettled));
                let result =
                    has_lasted.then_some(response).ok_or(TransactionError::InvalidState(HOLD_LAPSED));
                return output.respond_at_once(id, result);
            }
            Request::Init { transactional_id, .. }
            | Request::Abort { transactional_id }
            | Request::Describe { transactional_id } => transactional_id.clone(),
            Request::Enlist { sender, .. } | Request::End { sender, .. } | Request::Abandon(sender) => {
                sender.transactional_id.clone()
            }
        };
        let next = match self.decide_transition(now, &key, &request) {
            Err(error) => return output.respond(id, Err(error), false),
            Ok(Transition::Unchanged(response @ Response::Enlisted(_)))
                if self.is_committed(&key, output) && !enlists_group(&request) =>
            {
                return output.respond_at_once(id, Ok(response));
            }
            Ok(Transition::Unchanged(response)) => return output.respond(id, Ok(response), false),
            Ok(Transition::Change(record, response)) => {
                if let Err(error) = self.make_room(&key, &record, output) {
                    return output.respond(id, Err(error), false);
                }
                self.write(now, &key, record, output);
                if !may_wait || !self.has_room_to_park(&key) {
                    return output.respond(id, Ok(response), true);
                }
                Continuation::Respond(response)
            }
            Ok(Transition::AbortFirst(record)) => {
                self.write(now, &key, record, output);
                if !may_wait {
                    return output.respond(id, Err(TransactionError::Concurrent), true);
                }
                Continuation::Decide(request)
            }
            Ok(Transition::Wait(_)) if may_wait && self.has_room_to_park(&key) => {
                Continuation::Decide(request)
            }
            Ok(Transition::Wait(response)) => {
                // A repeated commit succeeds here without its markers.
                self.end_hold_if(now, output, |_| response.is_some());
                return output.respond(id, response.ok_or(TransactionError::Concurrent), false);
            }
        };
        let ending = self.endings.get_mut(&key).expect("requests are parked while a transaction ends");
        ending.parked.push_back(ParkedRequest { id, until: now.time + limits::TRANSACTION_WAIT_MAX, next });
        self.timers.set(&key, ending.deadline());
    }

    fn decide_transition(
        &self,
        now: Now,
        key: &Arc<str>,
        request: &Request,
    ) -> Result<Transition, TransactionError> {
        if key.is_empty() || key.len() > limits::TRANSACTIONAL_ID_BYTES_MAX {
            return Err(TransactionError::InvalidId);
        }
        let (rules, record) = (self.rules(now), self.store.records().get(key));
        match (request, record) {
            (&Request::Init { timeout, previous, spare, ref principal, .. }, _) => {
                rules.init(record, &Init { timeout, previous, spare, principal })
            }
            (Request::Enlist { sender, participants, enlistment }, Some(record)) => {
                rules.enlist(record, sender.producer, participants, *enlistment)
            }
            (&Request::End { ref sender, outcome, protocol, spare }, Some(record)) => {
                rules.end(record, End { producer: sender.producer, outcome, protocol, spare })
            }
            (Request::Abort { .. }, Some(record)) => match record.state {
                TransactionState::Ongoing => {
                    Ok(Transition::Change(rules.abort(record, EndCause::Fencing), Response::Done))
                }
                TransactionState::PrepareAbort => Ok(Transition::Unchanged(Response::Done)),
                TransactionState::PrepareCommit => {
                    Err(TransactionError::InvalidState("the transaction is already committed"))
                }
                _ => Err(TransactionError::InvalidState("the transactional id has no open transaction")),
            },
            (Request::Abandon(sender), Some(record)) => Ok(rules.abandon(record, sender.producer)),
            (Request::Describe { .. }, Some(record)) => {
                let participants = record.participants.iter().cloned().collect();
                let missing_markers = self.endings.get(key).map(|it| it.missing.clone()).unwrap_or_default();
                let description =
                    TransactionDescription { participants, missing_markers, ..summarize(key, record) };
                Ok(Transition::Unchanged(Response::Transactions(vec![description])))
            }
            (Request::Enlist { .. } | Request::End { .. }, None) => Err(TransactionError::ProducerIdMismatch),
            _ => Err(TransactionError::UnknownId),
        }
    }

    fn list(&self, now: Now, filter: &TransactionFilter) -> Response {
        let is_selected = |record: &TransactionRecord| {
            (filter.states.is_empty() || filter.states.contains(&record.state))
                && (filter.producers.is_empty() || filter.producers.contains(&record.producer.id))
                && filter
                    .older_than
                    .is_none_or(|limit| record.started_at.is_some_and(|at| age(now, at) > limit))
        };
        let selected = self.store.records().iter().filter(|(_, record)| is_selected(record));
        Response::Transactions(selected.map(|(id, record)| summarize(id, record)).collect())
    }

    fn has_room_to_park(&self, id: &str) -> bool {
        self.endings.get(id).is_some_and(|ending| ending.parked.len() < limits::TRANSACTION_PARKED_MAX)
    }

    fn is_committed(&self, id: &str, output: &Output) -> bool {
        self.last_appends.get(id).is_none_or(|serial| output.is_committed(*serial))
    }

    fn make_room(
        &mut self,
        id: &str,
        record: &TransactionRecord,
        output: &mut Output,
    ) -> Result<(), TransactionError> {
        let evicted = self.store.plan_evictions(id, record, self.settings.bytes_max);
        for transactional_id in evicted.ok_or(TransactionError::Full)? {
            self.delete(&transactional_id, output);
            output.notify(Notice::Evicted { transactional_id, principal: record.principal.clone() });
        }
        Ok(())
    }

    /// Applies and appends a record, and sets the timer of its state.
    fn write(&mut self, now: Now, id: &Arc<str>, record: TransactionRecord, output: &mut Output) {
        let was_open = self.store.records().get(id).is_some_and(|it| it.state == TransactionState::Ongoing);
        let mut decided = None;
        if record.is_idle() {
            self.timers.set(id, None);
        } else if let Some(marker) = record.marker().filter(|_| was_open) {
            let mut ending = Ending::new(marker, record.participants.clone());
            if mutant::is_on(Mutant::MarkerAfterDecision) {
                ending.start(now.time);
            }
            self.timers.set(id, ending.deadline());
            self.endings.insert(id.clone(), ending);
            self.links.add(&record);
            decided = record.last_end;
        } else if record.state == TransactionState::Ongoing && !was_open {
            self.timers.set(id, Some(now.time + record.timeout));
        }
        output.append([(record::encode_key(id), Some(record.encode()))]);
        self.appends.push_back((output.last_serial(), id.clone(), decided));
        self.last_appends.insert(id.clone(), output.last_serial());
        self.store.insert(id.clone(), record);
    }

    fn delete(&mut self, id: &Arc<str>, output: &mut Output) {
        self.store.remove(id);
        self.timers.set(id, None);
        output.append([(record::encode_key(id), None)]);
    }

    /// Starts the markers of the decisions that have been committed.
    fn on_commits(&mut self, now: Now, output: &mut Output) {
        while let Some((serial, id, decided)) = self.appends.pop_front_if(|it| output.is_committed(it.0)) {
            if self.last_appends.get(&id) == Some(&serial) {
                self.last_appends.remove(&id);
            }
            let Some(end) = decided else { continue };
            match (&mut self.hold, self.endings.get(&id)) {
                (Some(hold), Some(ending))
                    if end.outcome == TransactionOutcome::Commit
                        && !mutant::is_on(Mutant::CommitsHeldForCut) =>
                {
                    hold.add(now.time, id.clone(), ending)
                }
                _ => self.start_markers(now, &id),
            }
            output.notify(Notice::Decided { transactional_id: id, end });
        }
    }

    fn start_markers(&mut self, now: Now, id: &Arc<str>) {
        if let Some(ending) = self.endings.get_mut(id) {
            ending.start(now.time);
            self.timers.set(id, ending.deadline());
        }
    }

    /// Responds to the hold once no commit is writing markers. The controller checks later that this broker still led.
    fn confirm_hold(&mut self, output: &mut Output) {
        let Some(hold) = self.hold.as_mut().filter(|hold| hold.waiting.is_some()) else { return };
        let is_committing =
            |it: &&Ending| it.has_started() && it.marker.outcome == TransactionOutcome::Commit;
        let committing = || self.endings.values().filter(is_committing);
        if let Some(request) = hold.waiting.take_if(|_| committing().all(Ending::is_stuck)) {
            hold.unsettled = summarize_participants(committing().flat_map(|it| it.missing.keys()));
            output.respond_at_once(request, Ok(Response::Done));
        }
    }

    /// Returns whether a hold was ended.
    fn end_hold_if(
        &mut self,
        now: Now,
        output: &mut Output,
        condition: impl FnOnce(&mut Hold) -> bool,
    ) -> bool {
        let Some(hold) = self.hold.take_if(condition) else { return false };
        hold.held.iter().for_each(|id| self.start_markers(now, id));
        if let Some(request) = hold.waiting {
            output.respond_at_once(request, Err(TransactionError::InvalidState(MARKERS_MISSING)));
        }
        true
    }

    fn on_marker_result(&mut self, now: Now, markers: &Markers, result: &MarkerOutcome, output: &mut Output) {
        let id = &markers.transactional_id;
        if let Some(ending) = self.endings.get_mut(id).filter(|ending| ending.marker == markers.marker) {
            ending.on_result(now.time, &markers.participants, result);
            self.advance_ending(now, id, output);
        }
    }

    /// Sends the markers that are due, and continues the requests that need not or cannot wait any longer.
    fn advance_ending(&mut self, now: Now, id: &Arc<str>, output: &mut Output) {
        let Some(ending) = self.endings.get_mut(id) else { return };
        let (marker, participants) = (ending.marker, ending.take_due(now.time));
        if !participants.is_empty() {
            output.notify(Notice::WriteMarkers(Markers {
                transactional_id: id.clone(),
                marker,
                participants,
            }));
        }
        let is_complete = ending.is_complete();
        let due = ending.parked.iter().take_while(|parked| is_complete || parked.until <= now.time).count();
        let mut released: Vec<_> = ending.parked.drain(..due).collect();
        self.timers.set(id, ending.deadline());
        if is_complete {
            self.complete(now, id, marker.outcome);
        }
        // Retried commits and aborts go first, because an init erases the outcome that their response needs.
        released.sort_by_key(|parked| matches!(parked.next, Continuation::Decide(Request::Init { .. })));
        for ParkedRequest { id: request_id, next, .. } in released {
            match next {
                Continuation::Respond(response) if self.is_committed(id, output) => {
                    output.respond_at_once(request_id, Ok(response));
                }
                Continuation::Respond(response) => output.respond(request_id, Ok(response), true),
                Continuation::Decide(request) => self.serve(now, request_id, request, false, output),
            }
        }
    }

    /// Makes the id idle in memory. The timer appends the record.
    fn complete(&mut self, now: Now, id: &Arc<str>, outcome: TransactionOutcome) {
        let superseded = self.endings.remove(id).filter(|ending| ending.is_superseded);
        let mut record = self.store.remove(id).expect("a transaction that ends has a record");
        // After a restore, partitions may have any later epoch and number. Using up the epochs gives the next producer a new producer id.
        if superseded.is_some_and(|ending| ending.marker.producer.id == record.producer.id) {
            record.producer.epoch = self.settings.epoch_max;
        }
        let state = match outcome {
            TransactionOutcome::Commit => TransactionState::CompleteCommit,
            TransactionOutcome::Abort => TransactionState::CompleteAbort,
        };
        self.store.insert(id.clone(), TransactionRecord { state, participants: BTreeSet::new(), ..record });
        self.timers.set(id, Some(now.time + limits::TRANSACTION_COMPLETION_DELAY));
    }
}

impl Timers {
    fn set(&mut self, id: &Arc<str>, at: Option<Time>) {
        if let Some(before) = self.by_id.remove(id) {
            self.by_time.remove(&(before, id.clone()));
        }
        if let Some(at) = at {
            self.by_id.insert(id.clone(), at);
            self.by_time.insert((at, id.clone()));
        }
    }

    fn pop_due(&mut self, now: Time) -> Option<Arc<str>> {
        let (_, id) = self.by_time.first().filter(|(at, _)| *at <= now)?.clone();
        self.set(&id, None);
        Some(id)
    }
}

fn enlists_group(request: &Request) -> bool {
    let Request::Enlist { participants, .. } = request else { return false };
    participants.iter().any(|participant| matches!(participant, Participant::Group(_)))
}

/// Returns the rest of a loaded transaction's timeout. Only the wall clock shows how much has passed under earlier coordinators.
fn time_left(now: Now, record: &TransactionRecord) -> Duration {
    let passed = record.started_at.filter(|_| now.is_trusted).map(|at| age(now, at));
    record.timeout.saturating_sub(passed.unwrap_or_default())
}

fn age(now: Now, since: Timestamp) -> Duration {
    Duration::from_millis(now.wall.0.saturating_sub(since.0).try_into().unwrap_or_default())
}

/// Describes an id without its participants.
fn summarize(id: &Arc<str>, record: &TransactionRecord) -> TransactionDescription {
    TransactionDescription {
        transactional_id: id.clone(),
        producer: record.producer,
        principal: record.principal.clone(),
        state: record.state,
        timeout: record.timeout,
        started_at: record.started_at,
        participants: Vec::new(),
        missing_markers: BTreeMap::new(),
    }
}
