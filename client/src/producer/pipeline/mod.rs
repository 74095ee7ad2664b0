//! Sends one partition's batches in order, over one produce stream at a time, with retries.
//!
//! ```text
//!            Records                Opened
//!  Closed ───────────► Opening ───────────────► Open ── batches out, acknowledgements in ──┐
//!    ▲                   │ ▲                      │                                        │
//!    │ (nothing to do)   │ │ Tick                 │ Failed: in-flight batches are resent   │
//!    └───────────────  Paused  ◄──────────────────┘◄───────────────────────────────────────┘
//! ```
//! A state machine without I/O. In-flight batches of a failed stream are resent with the same sequence numbers
//! ([`super::sequences`]); without idempotence they may be appended twice. A non-retriable error fails only its own
//! batch. An expired batch resets its stream, so that it is not sent after its failure was reported.
//!
//! In a transaction the coordinator chooses the epoch, so batches are never renumbered: a non-retriable error fails them all.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::stream::{Ack, Acks, Opened};
use quire_protocol::{ErrorCode, LeaderEpoch, ProducerId, Sequence, TopicId};

use crate::error::Error;
use crate::retry::Retry;

use super::SendError;
use super::delivery::{BatchOutcome, Completer, placeholder_ack};
use super::error::proves_not_appended;
use super::sequences::{EarlierTopic, ProducerClaim, ProducerSequence, SequenceRange};

/// A partial batch is sent only while fewer are in flight: one being synced, one waiting for the next sync.
pub(super) const PARTIAL_BATCH_IN_FLIGHT_MAX: usize = 2;
/// A stream that is idle for this long is closed; the next record opens another.
const IDLE_STREAM_TIME_MAX: Duration = Duration::from_secs(60);

/// Longest pause while a partition waits for a leader.
const LEADERLESS_PAUSE_MAX: Duration = Duration::from_millis(200);

/// An unreachable leader is replaced within seconds, so this many attempts also have short pauses. They only refresh the metadata:
/// new connections to that broker have a backoff of their own.
const FAILOVER_ATTEMPTS: u32 = 16;

#[derive(Debug)]
pub(super) struct ReadyBatch {
    pub bytes: Bytes,
    pub completer: Completer,
    pub memory: usize,
    pub created_at: Instant,
    pub records: u32,
    /// `None` until the pipeline receives the batch, and always without idempotence.
    pub numbered: Option<SequenceRange>,
    /// On how many streams the batch was written.
    pub times_sent: u32,
    /// Whether an attempt ended without a definite response, so that a broker may have the batch.
    pub is_in_doubt: bool,
    /// The topics of this name that may have stored the batch, under earlier sequence numbers.
    pub earlier_topics: Vec<TopicId>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct AcceptedStream {
    pub opened: Opened,
    pub topic: TopicId,
    /// The producer id; `None` without idempotence.
    pub producer: Option<ProducerId>,
}

#[derive(Debug)]
pub(super) enum Input {
    /// Records wait for a batch to be taken.
    Records,
    /// A batch was taken and finished.
    Batch(ReadyBatch),
    Opened(AcceptedStream),
    /// No stream could be opened, or the broker rejected it.
    Refused(Error),
    /// A batch was written to the stream. Matters only under `Acks::None`.
    Written,
    /// The broker acknowledged the oldest in-flight batch.
    Acked(Ack),
    /// The broker ended the stream with an error, or it was lost.
    Failed(Error),
    /// As `Failed`, but the error is no response to a batch, whatever its code.
    Lost(Error),
    /// Another partition needs a stream: release this one once nothing is in flight.
    ReleaseRequested,
    /// The transaction is aborted: fail all batches.
    Discard,
    /// Time passed.
    Tick,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Open a stream, and report `Opened` or `Refused`.
    Open,
    Write(Bytes),
    /// Reset the stream, and discard unwritten data.
    Abandon,
    /// Close the stream; nothing is in flight.
    Finish,
    /// Complete a batch, and free its memory.
    Complete {
        completer: Completer,
        memory: usize,
        records: u32,
        outcome: BatchOutcome,
    },
    /// Fail all batches in the accumulator too.
    RefuseWaiting(SendError),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct DeliveryPolicy {
    pub acks: Acks,
    pub timeout: Duration,
    /// Whether batches are numbered, so that none is appended twice.
    pub is_idempotent: bool,
}

#[derive(Debug)]
enum StreamState {
    Closed,
    Opening,
    Open {
        /// The most batches that may be in flight.
        window: usize,
        used_at: Instant,
        has_carried: bool,
        must_release: bool,
    },
    Paused {
        until: Instant,
    },
}

/// The sender of one partition.
#[derive(Debug)]
pub(super) struct Pipeline {
    policy: DeliveryPolicy,
    retry: Retry,
    stream: StreamState,
    /// The unacknowledged batches on the current stream, oldest first.
    in_flight: VecDeque<ReadyBatch>,
    /// Batches that must be sent before any new batch.
    unsent: VecDeque<ReadyBatch>,
    last_failure: Option<Error>,
    sequences: Option<ProducerSequence>,
    is_transactional: bool,
    /// Records resent since [`Pipeline::take_retried_records`].
    retried_records: u64,
    /// The end of the latest hold by a quota.
    held_until: Option<Instant>,
}

impl Pipeline {
    pub(super) fn new(policy: DeliveryPolicy, retry: Retry) -> Pipeline {
        // Without acknowledgements nothing is retried.
        let is_numbered = policy.is_idempotent && policy.acks != Acks::None;
        Pipeline {
            sequences: is_numbered.then(ProducerSequence::default),
            is_transactional: false,
            policy,
            retry,
            stream: StreamState::Closed,
            in_flight: VecDeque::new(),
            unsent: VecDeque::new(),
            last_failure: None,
            retried_records: 0,
            held_until: None,
        }
    }

    /// Creates a pipeline whose batches belong to transactions. The policy must be idempotent.
    pub(super) fn transactional(policy: DeliveryPolicy, retry: Retry) -> Pipeline {
        Pipeline { is_transactional: true, ..Pipeline::new(policy, retry) }
    }

    /// Numbers the next batches for the transaction that has this identity.
    pub(super) fn adopt_identity(&mut self, producer: ProducerIdentity) {
        if let Some(sequences) = &mut self.sequences {
            sequences.adopt(producer);
        }
    }

    /// Returns the producer id and epoch for a new stream; `None` without idempotence.
    pub(super) fn claim(&self) -> Option<ProducerClaim> {
        self.sequences.as_ref().map(ProducerSequence::claim)
    }

    pub(super) fn next_sequence(&self) -> Option<(ProducerIdentity, Sequence)> {
        self.sequences.as_ref()?.next()
    }

    pub(super) fn is_awaiting_ack(&self) -> bool {
        !self.in_flight.is_empty() && self.policy.acks != Acks::None
    }

    /// Whether the next batch may be taken now.
    pub(super) fn wants_batch(&self) -> bool {
        match self.stream {
            StreamState::Open { window, must_release: false, .. } => {
                self.unsent.is_empty() && self.in_flight.len() < window
            }
            _ => false,
        }
    }

    pub(super) fn has_sent_on_stream(&self) -> bool {
        matches!(self.stream, StreamState::Open { has_carried: true, .. })
    }

    /// Whether few enough batches are in flight to send a partial one.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.len() < PARTIAL_BATCH_IN_FLIGHT_MAX
    }

    /// Batches that were taken and are neither acknowledged nor failed.
    pub(super) fn pending_batches(&self) -> usize {
        self.in_flight.len() + self.unsent.len()
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.stream, StreamState::Open { .. })
    }

    pub(super) fn is_opening(&self) -> bool {
        matches!(self.stream, StreamState::Opening)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.unsent.is_empty()
    }

    /// Returns when `Tick` is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let stream = match self.stream {
            StreamState::Paused { until } => Some(until),
            StreamState::Open { used_at, .. } if self.is_empty() => Some(used_at + IDLE_STREAM_TIME_MAX),
            _ => None,
        };
        let oldest = self.queued_batches().next().map(|batch| self.expiry(batch.created_at));
        stream.into_iter().chain(oldest).min()
    }

    /// Records that a quota holds the leader's connection back. No batch's delivery timeout starts before `until`.
    pub(super) fn hold_until(&mut self, until: Instant) {
        self.held_until = self.held_until.max(Some(until));
    }

    /// Returns when a batch that was created at this time expires.
    pub(super) fn expiry(&self, created_at: Instant) -> Instant {
        self.held_until.map_or(created_at, |until| until.max(created_at)) + self.policy.timeout
    }

    /// Whether a hold has ended less than the delivery timeout ago, so that no batch expires.
    pub(super) fn is_held(&self, now: Instant) -> bool {
        self.held_until.is_some_and(|until| now < until + self.policy.timeout)
    }

    /// Returns the last error since the last acknowledgement.
    pub(super) fn last_failure(&self) -> Option<&Error> {
        self.last_failure.as_ref()
    }

    /// Returns how many records were resent since the last call.
    pub(super) fn take_retried_records(&mut self) -> u64 {
        std::mem::take(&mut self.retried_records)
    }

    pub(super) fn timeout_error(&self) -> SendError {
        SendError::timed_out(self.policy.timeout, self.last_failure.clone())
    }

    pub(super) fn handle(&mut self, now: Instant, input: Input, actions: &mut Vec<Action>) {
        self.apply(now, input, actions);
        if matches!(self.stream, StreamState::Open { must_release: true, .. }) && self.is_empty() {
            self.finish(actions);
        }
    }

    fn apply(&mut self, now: Instant, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::Records => self.open_if_closed(actions),
            Input::Batch(mut batch) => {
                batch.numbered = self.sequences.as_mut().map(|sequences| sequences.assign(batch.records));
                self.unsent.push_back(batch);
                self.open_if_closed(actions);
                self.send(now, actions);
            }
            Input::Opened(AcceptedStream { topic, opened, .. })
                if let Some(earlier) = self.find_earlier(topic, opened.leader_epoch) =>
            {
                // A transaction gets its next epoch from the coordinator.
                if earlier == EarlierTopic::Undeleted
                    && !self.is_transactional
                    && let Some(sequences) = &mut self.sequences
                {
                    sequences.bump_epoch();
                    self.note_sent_batches();
                }
                actions.push(Action::Abandon);
                let message = format!("the broker leads a topic that was deleted, {topic}");
                self.last_failure = Some(Error::broker(ErrorCode::UnknownTopic, message));
                self.back_off(now);
            }
            Input::Opened(AcceptedStream { opened, topic, producer }) => {
                self.fail_batches_sent_to(topic, actions);
                self.renumber(topic, opened.leader_epoch, producer);
                let window = (opened.window as usize).max(1);
                self.stream =
                    StreamState::Open { window, used_at: now, has_carried: false, must_release: false };
                self.send(now, actions);
            }
            Input::ReleaseRequested => {
                if let StreamState::Open { must_release, .. } = &mut self.stream {
                    *must_release = true;
                }
            }
            Input::Refused(error) => self.on_rejected(now, error, actions),
            Input::Written if self.policy.acks == Acks::None => self.on_ack(now, placeholder_ack(), actions),
            Input::Written => {}
            Input::Acked(ack) => self.on_ack(now, ack, actions),
            Input::Failed(error) => self.on_failure(now, error, actions),
            Input::Lost(error) => {
                self.doubt_in_flight();
                self.on_failure(now, error, actions);
            }
            Input::Discard => self.discard(actions),
            Input::Tick => self.tick(now, actions),
        }
    }

    /// Fails every batch with this error, when the producer closes.
    pub(super) fn abort(&mut self, error: &SendError, actions: &mut Vec<Action>) {
        self.stream = StreamState::Closed;
        self.doubt_in_flight();
        self.requeue_in_flight();
        self.fail_all(error, actions);
    }

    fn queued_batches(&self) -> impl Iterator<Item = &ReadyBatch> {
        self.in_flight.iter().chain(&self.unsent)
    }

    fn find_earlier(&self, topic: TopicId, leader_epoch: LeaderEpoch) -> Option<EarlierTopic> {
        self.sequences.as_ref()?.find_earlier(topic, leader_epoch)
    }

    /// Records which batches the last stream's topic may have stored, before another topic of the same name causes their renumbering.
    fn note_sent_batches(&mut self) {
        let Some(topic) = self.sequences.as_ref().and_then(ProducerSequence::topic) else { return };
        for batch in self.unsent.iter_mut().filter(|batch| batch.times_sent > 0) {
            if !batch.earlier_topics.contains(&topic) {
                batch.earlier_topics.push(topic);
            }
        }
    }

    /// Fails the batches that this topic may have stored under other sequence numbers, because its leader could not detect the duplicates.
    fn fail_batches_sent_to(&mut self, topic: TopicId, actions: &mut Vec<Action>) {
        // Batches are sent in order, so these are the oldest.
        while let Some(batch) = self.unsent.pop_front_if(|batch| batch.earlier_topics.contains(&topic)) {
            let message = "it was sent to this topic while the name moved to another topic and back, \
                           and whether it was appended is unknown";
            actions
                .push(complete_action(batch, Err(Error::broker(ErrorCode::LeadershipLost, message).into())));
        }
    }

    /// Renumbers the pending batches after a new epoch or a re-created topic.
    fn renumber(&mut self, topic: TopicId, leader_epoch: LeaderEpoch, producer: Option<ProducerId>) {
        if self.sequences.as_ref().and_then(ProducerSequence::topic).is_some_and(|known| known != topic) {
            self.note_sent_batches();
        }
        let (Some(sequences), Some(id)) = (&mut self.sequences, producer) else { return };
        if !sequences.on_stream_opened(id, topic, leader_epoch) {
            return;
        }
        for ReadyBatch { bytes, numbered, times_sent, records, .. } in &mut self.unsent {
            if let Some(numbered) = numbered {
                sequences.renumber(bytes, numbered);
                if std::mem::take(times_sent) > 0 {
                    self.retried_records += u64::from(*records);
                }
            }
        }
    }

    fn open_if_closed(&mut self, actions: &mut Vec<Action>) {
        if matches!(self.stream, StreamState::Closed) {
            self.stream = StreamState::Opening;
            actions.push(Action::Open);
        }
    }

    fn send(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let StreamState::Open { window, used_at, has_carried, .. } = &mut self.stream else { return };
        while self.in_flight.len() < *window
            && let Some(mut batch) = self.unsent.pop_front()
        {
            if batch.times_sent > 0 {
                self.retried_records += u64::from(batch.records);
            }
            batch.times_sent = batch.times_sent.saturating_add(1);
            (*used_at, *has_carried) = (now, true);
            actions.push(Action::Write(batch.bytes.clone()));
            self.in_flight.push_back(batch);
        }
    }

    fn on_ack(&mut self, now: Instant, ack: Ack, actions: &mut Vec<Action>) {
        match self.in_flight.pop_front() {
            Some(batch) => actions.push(complete_action(batch, Ok(ack))),
            None => {
                let why = "it acknowledged a batch that was not sent".into();
                return self.on_failure(now, Error::Protocol { address: "the broker".into(), why }, actions);
            }
        }
        if let Some(sequences) = &mut self.sequences {
            sequences.on_ack();
        }
        self.retry.succeeded();
        self.last_failure = None;
        if let StreamState::Open { used_at, .. } = &mut self.stream {
            *used_at = now;
        }
        self.send(now, actions);
    }

    fn on_failure(&mut self, now: Instant, error: Error, actions: &mut Vec<Action>) {
        if !error.code().is_some_and(proves_not_appended) {
            self.doubt_in_flight();
        }
        let concerns_one_batch = !error.is_retriable() && !is_stale_topic_error(&error);
        if concerns_one_batch && self.is_transactional {
            return self.on_rejected(now, error, actions);
        }
        actions.push(Action::Abandon);
        if self.on_sequence_error(&error, actions) {
            return self.reopen_stream(actions);
        }
        if concerns_one_batch && let Some(batch) = self.in_flight.pop_front() {
            // The later batches were not appended, and are retried.
            actions.push(fail_action(batch, error.into()));
            self.requeue_in_flight();
            self.on_abandoned();
            return self.reopen_stream(actions);
        }
        self.requeue_in_flight();
        self.last_failure = Some(error);
        self.back_off(now);
    }

    /// Handles a sequence or producer epoch error, and returns whether it was one. Batches that were
    /// certainly not appended wait to be renumbered; the others fail.
    fn on_sequence_error(&mut self, error: &Error, actions: &mut Vec<Action>) -> bool {
        let (Some(sequences), Some(code)) = (&mut self.sequences, error.code()) else { return false };
        // Without a gap of our own, out of order means that acknowledged records were lost.
        let is_loss = code == ErrorCode::OutOfOrderSequence && !sequences.has_gap();
        match code {
            ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducerId => sequences.bump_epoch(),
            ErrorCode::FencedProducerEpoch => sequences.reset_producer_id(),
            _ => return false,
        }
        // Batches that an earlier stream carried may have been appended: by this broker, before it forgot the
        // producer, or by a newer leader. They are the oldest.
        let was_sent_again = |batch: &&ReadyBatch| batch.times_sent >= 2;
        let was_sent = |batch: &&ReadyBatch| batch.times_sent >= 1;
        let doubtful = self.in_flight.iter().filter(was_sent_again).count()
            + self.unsent.iter().filter(was_sent).count();
        let is_refused = is_loss && doubtful == 0 && !self.in_flight.is_empty();
        self.requeue_in_flight();
        for batch in self.unsent.drain(..doubtful) {
            actions.push(complete_action(batch, Err(unknown_outcome_error(code, error).into())));
        }
        // Reports the loss by failing the oldest batch, which was certainly not appended.
        if is_refused && let Some(batch) = self.unsent.pop_front() {
            actions.push(fail_action(batch, error.clone().into()));
        }
        true
    }

    fn reopen_stream(&mut self, actions: &mut Vec<Action>) {
        self.stream = StreamState::Closed;
        if !self.is_empty() {
            self.open_if_closed(actions);
        }
    }

    /// Records that the producer gave up a batch that already had sequence numbers.
    fn on_abandoned(&mut self) {
        let is_last = self.is_empty();
        // A transaction with an abandoned batch aborts, which raises the epoch.
        if let Some(sequences) = self.sequences.as_mut().filter(|_| !self.is_transactional) {
            sequences.on_abandoned(is_last);
        }
    }

    /// Fails all batches. A stream with batches in flight is reset, because its next response would be for one of them.
    fn discard(&mut self, actions: &mut Vec<Action>) {
        if !self.in_flight.is_empty() {
            actions.push(Action::Abandon);
            self.stream = StreamState::Closed;
            self.requeue_in_flight();
        }
        let error = SendError::from(Error::InvalidRequest("the record's transaction was aborted".into()));
        self.fail_all(&error, actions);
        actions.push(Action::RefuseWaiting(error));
    }

    fn on_rejected(&mut self, now: Instant, error: Error, actions: &mut Vec<Action>) {
        actions.push(Action::Abandon);
        self.requeue_in_flight();
        if error.is_retriable() {
            self.last_failure = Some(error);
            return self.back_off(now);
        }
        self.stream = StreamState::Closed;
        let error = SendError::from(error);
        self.fail_all(&error, actions);
        actions.push(Action::RefuseWaiting(error));
    }

    fn back_off(&mut self, now: Instant) {
        let due = self.retry.failed(now);
        let awaits_leader = |error: &Error| {
            is_leadership_error(error)
                || (error.code().is_none() && self.retry.failures() <= FAILOVER_ATTEMPTS)
        };
        let until = match self.last_failure.as_ref().is_some_and(awaits_leader) {
            true => due.min(now + LEADERLESS_PAUSE_MAX),
            false => due,
        };
        self.stream = StreamState::Paused { until };
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.expire_batches(now, actions);
        match self.stream {
            StreamState::Paused { until } if until <= now => self.reopen_stream(actions),
            StreamState::Open { used_at, .. } if self.is_empty() && used_at + IDLE_STREAM_TIME_MAX <= now => {
                self.finish(actions);
            }
            _ => {}
        }
    }

    fn finish(&mut self, actions: &mut Vec<Action>) {
        self.stream = StreamState::Closed;
        actions.push(Action::Finish);
    }

    /// Fails expired batches. If one is in flight, the stream is reset: its bytes must not be sent after its
    /// failure was reported and its memory freed.
    fn expire_batches(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.is_held(now) {
            return;
        }
        let error = self.timeout_error();
        let timeout = self.policy.timeout;
        let is_over = |batch: &ReadyBatch| batch.created_at + timeout <= now;
        if self.in_flight.front().is_some_and(is_over) {
            actions.push(Action::Abandon);
            self.doubt_in_flight();
            self.requeue_in_flight();
            self.back_off(now);
        }

        let claim = self.claim();
        while self.unsent.front().is_some_and(is_over)
            && let Some(batch) = self.unsent.pop_front()
        {
            actions.push(fail_action(batch, error.clone()));
            self.on_abandoned();
        }

        // The stream that is being opened names the old epoch, so the broker would reject the batches of the new one.
        if self.is_opening() && self.claim() != claim {
            actions.push(Action::Abandon);
            self.stream = StreamState::Closed;
        }
    }

    fn doubt_in_flight(&mut self) {
        self.in_flight.iter_mut().for_each(|batch| batch.is_in_doubt = true);
    }

    /// Moves in-flight batches to the front of the send queue.
    fn requeue_in_flight(&mut self) {
        while let Some(batch) = self.in_flight.pop_back() {
            self.unsent.push_front(batch);
        }
    }

    fn fail_all(&mut self, error: &SendError, actions: &mut Vec<Action>) {
        let has_any = !self.unsent.is_empty();
        // No consumer reads the records of an aborted transaction or of a deleted topic, so earlier attempts do not matter.
        let is_final = self.is_transactional || error.code() == Some(ErrorCode::UnknownTopic);
        for batch in self.unsent.drain(..) {
            let error = error.clone();
            actions.push(if is_final {
                complete_action(batch, Err(error))
            } else {
                fail_action(batch, error)
            });
        }
        if has_any {
            self.on_abandoned();
        }
    }
}

/// Whether the error comes from a leader change, which is brief.
fn is_leadership_error(error: &Error) -> bool {
    use ErrorCode::{FencedLeaderEpoch, LeadershipLost, NotEnoughReplicas, NotLeader};
    let codes = [NotLeader, FencedLeaderEpoch, LeadershipLost, NotEnoughReplicas];
    matches!(error, Error::NoLeader { .. }) || error.code().is_some_and(|code| codes.contains(&code))
}

/// A rejected batch may have been appended earlier, but the rejection's own code would imply that it was not.
fn unknown_outcome_error(code: ErrorCode, refusal: &Error) -> Error {
    let said = match refusal {
        Error::Broker { message, .. } => message.clone(),
        other => other.to_string(),
    };
    let message = format!(
        "it had been sent before on a stream that was lost, and whether it was appended then is unknown: the leader now \
         answers {code}: {said}"
    );
    Error::broker(ErrorCode::LeadershipLost, message)
}

/// Whether the topic may have been deleted or re-created; a metadata refresh decides.
fn is_stale_topic_error(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::UnknownTopic | ErrorCode::UnknownPartition))
}

/// Fails a batch. The error of its last attempt says nothing about the earlier ones.
fn fail_action(batch: ReadyBatch, error: SendError) -> Action {
    let error = if batch.is_in_doubt { error.with_unknown_outcome() } else { error };
    complete_action(batch, Err(error))
}

fn complete_action(batch: ReadyBatch, outcome: BatchOutcome) -> Action {
    Action::Complete { completer: batch.completer, memory: batch.memory, records: batch.records, outcome }
}

#[cfg(test)]
mod tests;
