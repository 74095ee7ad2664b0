//! Retries one conditional append until it has an outcome. A state machine without I/O.
//!
//! ```text
//!  Append ─► (RequestId) ─► Open ─► Write ─► Done
//!                 ▲           │       │
//!                 └── Pause ◄─┴───────┘ a retriable error
//! ```
//! Every attempt carries the same sequence number, so the leader recognizes a batch that it has already, and acknowledges it without
//! evaluating the condition. An attempt whose response is lost stays *in doubt* until the batch is acknowledged or conflicts.
//! Three rules apply while one is in doubt:
//! - The batch is never renumbered, because the leader would take it for a new one.
//! - It is never sent in a lower leader epoch, because a deposed leader lacks the attempt.
//! - An append that ends without an acknowledgement ends the producer epoch. Otherwise the attempt could arrive late, and the
//!   next batch would be acknowledged as its duplicate.

use std::time::Duration;

use bytes::Bytes;
use quire_protocol::batch::{self, ProducerIdentity};
use quire_protocol::stream::{Ack, Opened};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, limits};

use crate::error::Error;
use crate::producer::error::{SendError, proves_not_appended};
use crate::retry::{Backoff, Jitter};

use super::SendIfError;

/// Longest pause while the partition changes its leader.
pub(super) const LEADERLESS_PAUSE_MAX: Duration = Duration::from_millis(200);

/// An event for a [`ConditionalProducer`]. Except for the first and the last, each is the result of an [`Action`].
#[derive(Debug, Clone)]
pub enum Input {
    /// Starts an append. The previous one must be done.
    Append {
        /// A finished batch; the machine numbers it.
        batch: Bytes,
        /// Its number of records.
        records: u32,
        /// How long it may be retried; at most [`limits::PRODUCER_IDLE_TIME`], so that its producer cannot expire meanwhile.
        timeout: Duration,
    },
    /// A broker assigned this producer id.
    ProducerId(ProducerId),
    /// The leader accepted the stream.
    Opened(Opened),
    /// The batch is committed.
    Acked(Ack),
    /// The condition does not hold.
    Conflict {
        /// The partition's end offset, or the offset of the key's last record.
        current: Option<Offset>,
    },
    /// The request for an id failed, or the stream was rejected or lost.
    Failed(Error),
    /// [`ConditionalProducer::deadline`] has passed.
    Tick,
}

/// The next step of an append. Every action except [`Action::Write`] ends the stream of the attempt before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Request a new producer id.
    RequestId,
    /// Open a stream to the leader, with the condition and `acks=all`.
    Open {
        /// The stream's producer.
        producer: ProducerIdentity,
        /// The high watermark before the first attempt that is in doubt, if one is.
        first_attempt_at: Option<Offset>,
    },
    /// Write the batch to the stream.
    Write(Bytes),
    /// Wait until the deadline.
    Pause,
    /// The append has ended.
    Done(Result<Ack, SendIfError>),
}

/// One producer id on one partition, with at most one conditional append in flight. Times are relative to any fixed instant.
#[derive(Debug)]
pub struct ConditionalProducer {
    id: Option<ProducerId>,
    epoch: ProducerEpoch,
    sequence: Sequence,
    backoff: Backoff,
    jitter: Jitter,
    append: Option<Append>,
}

#[derive(Debug)]
struct Append {
    batch: Bytes,
    records: u32,
    timeout: Duration,
    expires_at: Duration,
    paused_until: Option<Duration>,
    /// The attempt that waits for its response.
    written: Option<Attempt>,
    /// The high watermark of the first attempt in doubt, and the leader epoch of the last one.
    in_doubt: Option<Attempt>,
    failures: u32,
    last_failure: Option<Error>,
}

#[derive(Debug, Clone, Copy)]
struct Attempt {
    high_watermark: Offset,
    leader_epoch: LeaderEpoch,
}

impl ConditionalProducer {
    /// Creates a producer without an id; `seed` drives its backoff jitter.
    pub fn new(backoff: Backoff, seed: u64) -> ConditionalProducer {
        ConditionalProducer {
            id: None,
            epoch: ProducerEpoch::default(),
            sequence: Sequence::ZERO,
            backoff,
            jitter: Jitter::from_seed(seed),
            append: None,
        }
    }

    /// Returns when [`Input::Tick`] is due; `None` between appends.
    pub fn deadline(&self) -> Option<Duration> {
        let append = self.append.as_ref()?;
        Some(append.paused_until.map_or(append.expires_at, |until| until.min(append.expires_at)))
    }

    /// Handles one input. Returns `None` for an early tick, and for a result that arrives between appends.
    ///
    /// # Panics
    /// If an append starts before the previous one is done.
    pub fn handle(&mut self, now: Duration, input: Input) -> Option<Action> {
        Some(match input {
            Input::Append { batch, records, timeout } => {
                assert!(self.append.is_none(), "one append at a time");
                let timeout = timeout.min(limits::PRODUCER_IDLE_TIME);
                self.append = Some(Append {
                    batch,
                    records,
                    timeout,
                    expires_at: now.saturating_add(timeout),
                    paused_until: None,
                    written: None,
                    in_doubt: None,
                    failures: 0,
                    last_failure: None,
                });
                self.start_attempt()?
            }
            Input::ProducerId(id) => {
                self.id.get_or_insert(id);
                self.start_attempt()?
            }
            Input::Opened(opened) => self.write(now, opened)?,
            Input::Acked(ack) => {
                self.sequence = self.sequence.plus(self.append.take()?.records);
                Action::Done(Ok(ack))
            }
            Input::Conflict { current } => self.fail(SendIfError::Conflict { current })?,
            Input::Failed(error) => self.on_failure(now, error)?,
            Input::Tick => self.on_tick(now)?,
        })
    }

    fn identity(&self) -> Option<ProducerIdentity> {
        Some(ProducerIdentity { id: self.id?, epoch: self.epoch })
    }

    fn start_attempt(&self) -> Option<Action> {
        let first_attempt_at = self.append.as_ref()?.in_doubt.map(|attempt| attempt.high_watermark);
        Some(
            self.identity().map_or(Action::RequestId, |producer| Action::Open { producer, first_attempt_at }),
        )
    }

    fn write(&mut self, now: Duration, opened: Opened) -> Option<Action> {
        let (producer, append) = (self.identity()?, self.append.as_mut()?);
        let Opened { high_watermark, leader_epoch, .. } = opened;
        if append.in_doubt.is_some_and(|attempt| leader_epoch < attempt.leader_epoch) {
            let message = format!("the broker still leads in the earlier leader epoch {leader_epoch}");
            return self.pause(now, Error::broker(ErrorCode::NotLeader, message));
        }
        append.written = Some(Attempt { high_watermark, leader_epoch });
        let mut numbered = append.batch.to_vec();
        batch::number(&mut numbered, producer, self.sequence);
        Some(Action::Write(numbered.into()))
    }

    fn on_failure(&mut self, now: Duration, error: Error) -> Option<Action> {
        let append = self.append.as_mut()?;
        // A replica that moves away responds as if its topic were deleted. The next attempt finds out which is true.
        let may_have_moved = append.written.is_some() && error.code().is_some_and(is_replica_gone);
        match error.code() {
            Some(code) if proves_not_appended(code) => append.written = None,
            _ => append.doubt_written(),
        }
        if error.is_retriable() || may_have_moved {
            return self.pause(now, error);
        }
        if append.in_doubt.is_some() {
            return self.fail(error.into());
        }
        match error.code() {
            // The partition has forgotten the producer, or lost its last batches. No attempt was appended.
            Some(ErrorCode::UnknownProducerId | ErrorCode::OutOfOrderSequence) => self.bump_epoch(),
            Some(ErrorCode::FencedProducerEpoch | ErrorCode::DuplicateSequence) => self.retire_id(),
            _ => return self.fail(error.into()),
        }
        self.pause(now, error)
    }

    fn on_tick(&mut self, now: Duration) -> Option<Action> {
        let append = self.append.as_mut()?;
        if now >= append.expires_at {
            append.doubt_written();
            let timed_out = SendError::timed_out(append.timeout, append.last_failure.take());
            return self.fail(timed_out.into());
        }
        append.paused_until.take_if(|until| *until <= now)?;
        self.start_attempt()
    }

    fn pause(&mut self, now: Duration, error: Error) -> Option<Action> {
        let append = self.append.as_mut()?;
        append.failures = append.failures.saturating_add(1);
        let pause = self.backoff.pause(append.failures, &mut self.jitter);
        let pause = if is_leader_change(&error) { pause.min(LEADERLESS_PAUSE_MAX) } else { pause };
        append.paused_until = Some(now + pause);
        append.last_failure = Some(error);
        Some(Action::Pause)
    }

    fn fail(&mut self, error: SendIfError) -> Option<Action> {
        if self.append.take()?.in_doubt.is_none() {
            return Some(Action::Done(Err(error)));
        }
        self.bump_epoch();
        Some(Action::Done(Err(match error {
            SendIfError::Send(cause @ SendError::DeliveryTimeout { .. }) => {
                SendIfError::OutcomeUnknown { cause: cause.with_unknown_outcome() }
            }
            SendIfError::Send(cause) => SendIfError::OutcomeUnknown { cause },
            conflict => conflict,
        })))
    }

    fn bump_epoch(&mut self) {
        match self.epoch.next() {
            Some(epoch) => (self.epoch, self.sequence) = (epoch, Sequence::ZERO),
            None => self.retire_id(),
        }
    }

    fn retire_id(&mut self) {
        (self.id, self.epoch, self.sequence) = (None, ProducerEpoch::default(), Sequence::ZERO);
    }
}

impl Append {
    /// Records that the written attempt, if there is one, may have been appended.
    fn doubt_written(&mut self) {
        let Some(written) = self.written.take() else { return };
        self.in_doubt.get_or_insert(written).leader_epoch = written.leader_epoch;
    }
}

pub(super) fn is_replica_gone(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnknownTopic | ErrorCode::UnknownPartition)
}

pub(super) fn is_leader_change(error: &Error) -> bool {
    use ErrorCode::{FencedLeaderEpoch, LeadershipLost, NotEnoughReplicas, NotLeader};
    matches!(error, Error::NoLeader { .. })
        || matches!(error.code(), Some(NotLeader | FencedLeaderEpoch | LeadershipLost | NotEnoughReplicas))
}
