//! One partition's calls of `send_once`, from their arrival until they have an outcome. Without I/O.
//!
//! ```text
//! push ─► waiting ─► take_batch ─► in flight ─► acknowledged, known by its id, failed or expired
//!            ▲                         │
//!            └──────── requeue ◄───────┘
//! ```
//! A call keeps its record unencoded, so that it can leave alone: at its own deadline, or because the topic has its id.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::batch::{BatchBuilder, Compression, Record};
use quire_protocol::key_hash::KeyHash;
use quire_protocol::{Offset, PartitionIndex, limits};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Span;

use super::pool::RunningAppend;
use crate::error::Error;
use crate::producer::caller::Callers;
use crate::producer::worker::DeliveryState;
use crate::producer::{SendError, SentOnce};
use crate::telemetry::traces;

/// A search for expired calls visits all of them, so it runs at most this often.
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// One record that must be stored at most once.
#[derive(Debug)]
pub(in crate::producer) struct IdCall {
    pub id: Bytes,
    /// It has the id's header, and a timestamp.
    pub record: Record,
    /// The hash that has placed the record by its key; `None` if the id or the program's own function has placed it.
    pub hash: Option<KeyHash>,
    pub timeout: Duration,
    pub deadline: Instant,
    /// Whether an attempt ended without a definite response.
    pub is_in_doubt: bool,
    pub reply: IdCallReply,
}

/// Everything that waits for a call's outcome.
#[derive(Debug)]
pub(in crate::producer) struct IdCallReply {
    pub sender: oneshot::Sender<Result<SentOnce, SendError>>,
    pub span: Option<Span>,
    /// `None` if no flush reports the call's failure.
    pub callers: Option<Callers>,
    /// The producer's memory that the call holds (bytes).
    pub memory: usize,
    pub delivered: Arc<DeliveryState>,
    pub running: RunningAppend,
}

#[derive(Debug, Default)]
pub(super) struct IdQueue {
    waiting: VecDeque<IdCall>,
    /// The calls of the batch in flight, in its order. An expired call leaves its place empty.
    in_flight: Vec<Option<IdCall>>,
    /// No call needs to expire before this time.
    next_expiry: Option<Instant>,
    /// The hash of the latest call that has one.
    pub(super) hash: Option<KeyHash>,
    /// The last error since the leader last decided a batch.
    pub(super) last_failure: Option<Error>,
}

impl IdCall {
    pub(super) fn succeed(self, sent: SentOnce) {
        let IdCallReply { span, callers, delivered, .. } = &self.reply;
        delivered.counters.add_sent(u64::from(!sent.is_repeat()));
        if let Some(callers) = callers {
            delivered.failures.on_delivered(callers);
        }
        if let Some(span) = span {
            traces::record_offset(span, sent.partition, sent.offset);
        }
        self.reply.send(Ok(sent));
    }

    pub(super) fn fail(self, error: SendError) {
        let error = if self.is_in_doubt { error.with_unknown_outcome() } else { error };
        let IdCallReply { span, callers, delivered, .. } = &self.reply;
        delivered.counters.add_failed(1);
        if let Some(callers) = callers {
            delivered.failures.on_failed(&error, callers);
        }
        if let Some(span) = span {
            traces::record_error(span, &error);
        }
        self.reply.send(Err(error));
    }
}

impl IdCallReply {
    fn send(self, outcome: Result<SentOnce, SendError>) {
        self.delivered.memory.add_permits(self.memory);
        // The caller may have dropped its future.
        let _ = self.sender.send(outcome);
        drop(self.running);
    }
}

impl IdQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.iter().all(Option::is_none)
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.next_expiry
    }

    /// Adds a call, and returns whether [`IdQueue::next_expiry`] has changed.
    pub(super) fn push(&mut self, call: IdCall) -> bool {
        let is_earliest = self.next_expiry.is_none_or(|expiry| call.deadline < expiry);
        if is_earliest {
            self.next_expiry = Some(call.deadline);
        }
        self.hash = call.hash.or(self.hash);
        self.waiting.push_back(call);
        is_earliest
    }

    /// Returns the waiting calls, oldest first.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &IdCall> {
        self.waiting.iter()
    }

    /// Answers the waiting calls for whose ids `find` returns a record.
    pub(super) fn answer_repeats(&mut self, find: impl Fn(&Bytes) -> Option<(PartitionIndex, Offset)>) {
        for call in std::mem::take(&mut self.waiting) {
            match find(&call.id) {
                Some((partition, offset)) => call.succeed(SentOnce { partition, offset, appended: None }),
                None => self.waiting.push_back(call),
            }
        }
    }

    /// Encodes the oldest calls, which are then in flight. A batch ends before a repeated id, and before a call that is not ready.
    pub(super) fn take_batch(
        &mut self,
        compression: Compression,
        bytes_max: usize,
        is_ready: impl Fn(&IdCall) -> bool,
    ) -> BatchBuilder {
        assert!(self.in_flight.iter().all(Option::is_none), "one batch is in flight at a time");
        self.in_flight.clear();

        let (mut builder, mut ids) = (BatchBuilder::new(compression), HashSet::new());
        while builder.len() < limits::NEW_IDS_RECORDS_MAX
            && let Some(call) = self.waiting.pop_front_if(|call| {
                let fits = builder.is_empty() || builder.encoded_len() + call.reply.memory <= bytes_max;
                fits && is_ready(call) && ids.insert(call.id.clone())
            })
        {
            match builder.push(&call.record, call.record.timestamp.expect("the call has set it")) {
                Ok(()) => self.in_flight.push(Some(call)),
                Err(error) => call.fail(error.into()),
            }
        }
        builder
    }

    /// Records that the batch in flight may have been appended.
    pub(super) fn doubt_in_flight(&mut self) {
        self.in_flight.iter_mut().flatten().for_each(|call| call.is_in_doubt = true);
    }

    /// Takes the calls in flight, each at the place of its record.
    pub(super) fn take_in_flight(&mut self) -> Vec<Option<IdCall>> {
        std::mem::take(&mut self.in_flight)
    }

    /// Puts calls that were in flight before the waiting ones.
    pub(super) fn requeue(&mut self, calls: impl DoubleEndedIterator<Item = IdCall>) {
        calls.rev().for_each(|call| self.waiting.push_front(call));
    }

    pub(super) fn fail_waiting(&mut self, error: &SendError) {
        self.waiting.drain(..).for_each(|call| call.fail(error.clone()));
    }

    /// Fails the calls whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) {
        let time_out = |call: IdCall| {
            let error = SendError::timed_out(call.timeout, self.last_failure.clone());
            call.fail(error);
        };
        for place in &mut self.in_flight {
            if let Some(call) = place.take_if(|call| call.deadline <= now) {
                time_out(IdCall { is_in_doubt: true, ..call });
            }
        }
        for call in std::mem::take(&mut self.waiting) {
            if call.deadline <= now { time_out(call) } else { self.waiting.push_back(call) }
        }

        let deadlines = self.in_flight.iter().flatten().chain(&self.waiting).map(|call| call.deadline);
        self.next_expiry = deadlines.min().map(|deadline| deadline.max(now + EXPIRY_INTERVAL_MIN));
    }
}
