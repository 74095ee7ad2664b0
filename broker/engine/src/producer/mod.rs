//! A partition's idempotent producer state, which lets a resent batch be acknowledged without being appended again.
//!
//! ```text
//!                      remembered, with their offsets
//!            forgotten │◄──── window ────►│ next
//!  sequences ──────────┴──────────────────┴──────────►
//!              Forgotten     Duplicate    Append   OutOfOrder
//! ```
//! A producer numbers its records consecutively, from 0 in each epoch. The state keeps the offsets of each producer's last batches, as many
//! as a client may have in flight, so every batch that it may resend is among them. The state is derived from the log alone, so every
//! replica builds the same one, and a new leader knows what its predecessor knew.
//!
//! Memory is limited, but no producer is rejected for that: the least recently active keep only their last batch, and then none. An unknown
//! native producer must start at 0, because its earlier batches may be in the log. Batches of unknown Kafka producers are appended,
//! because those continue after a day of silence and fail permanently if they are rejected.
//!
//! Retention does not change the state, because a producer may resend a batch whose records are already deleted. Truncation does: a
//! truncated batch counts as never appended.
//!
//! Kafka's producers pipeline their batches. If one gets a retriable error, such as too few in-sync replicas, the later ones get the same
//! error until it is resent. Otherwise the client would see a gap, start a new epoch, and write batches twice.
//!
//! A producer with an open transaction is neither evicted nor expired. `transactions.rs` has the rules for transactions, and
//! `eviction.rs` those for the limit of a whole broker, by which replicas can forget different producers.
//!
//! This module reads no clock. Producers age by their batches' append times, which come from the leader's
//! clock. If that was wrong, they age from the next time at which it is right.

mod admitted;
mod eviction;
mod snapshot;
mod transactions;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use quire_protocol::batch::{BatchHeader, Numbering};
use quire_protocol::frame::{Chain, FrameHeader};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, limits,
};

use crate::mutant::{self, Mutant};

use admitted::Admitted;
pub use eviction::{Eviction, ProducerOwner, plan_evictions};
pub use snapshot::SnapshotError;
pub use transactions::{MarkerCheck, ProducerBatch};
use transactions::{Transactions, UndoEntry};

/// Limits on the producer state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerLimits {
    /// Batches kept per producer: as many as a client may have in flight.
    pub window: usize,
    /// The most producers whose state is kept.
    pub producers: usize,
    /// The most batches that are remembered, over all producers.
    pub batches: usize,
    /// The most open transactions. It must be well below the limit of producers.
    pub open_transactions: usize,
    /// A producer that is idle this long (ms) keeps only its last batch.
    pub idle_ms: i64,
    /// A producer that is idle this long (ms) is forgotten.
    pub expiry_ms: i64,
}

impl Default for ProducerLimits {
    fn default() -> ProducerLimits {
        ProducerLimits {
            window: limits::PRODUCE_WINDOW_BATCHES as usize,
            producers: limits::PRODUCERS_PER_PARTITION,
            batches: snapshot::BATCHES_MAX,
            open_transactions: limits::PARTITION_OPEN_TRANSACTIONS_MAX,
            idle_ms: limits::PRODUCER_IDLE_TIME.as_millis() as i64,
            expiry_ms: limits::PRODUCER_EXPIRY.as_millis() as i64,
        }
    }
}

/// A batch that is in the log, with the values of its acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendedBatch {
    /// The sequence number of the batch's first record.
    pub base_sequence: Sequence,
    /// The number of records in the batch.
    pub count: u32,
    /// The offset of the batch's first record.
    pub base_offset: Offset,
    /// When the batch was appended, by the leader's clock.
    pub append_time: Timestamp,
    /// The leader epoch in which the batch was appended.
    pub leader_epoch: LeaderEpoch,
    /// The hash of the log's history up to and including this batch.
    pub chain: Chain,
}

impl AppendedBatch {
    /// Returns the offset after its last record. It is committed once the high watermark reaches that.
    pub fn end(&self) -> Offset {
        Offset(self.base_offset.0 + u64::from(self.count))
    }
}

/// How to treat an unknown producer's batch whose sequence does not start at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownProducerPolicy {
    /// Reject it, because it may already be in the log. Used for native producers.
    Reject,
    /// Append the batch. Used for Kafka's producers.
    Append,
    /// Report a gap. Used for Kafka's second transaction protocol, in which each transaction starts at 0.
    ReportGap,
}

/// The result of checking a batch's sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch has the expected sequence numbers and must be appended.
    Append,
    /// It is already in the log. Repeat its acknowledgement once it is committed.
    Duplicate(AppendedBatch),
    /// The result depends on admitted batches that are not appended yet. Check again afterwards.
    Undecided,
}

/// Why a batch is rejected. In every case this request did not append it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// The batch's producer has a later epoch.
    #[error("producer {producer} is in epoch {current} now, the batch is of epoch {found}")]
    Fenced {
        producer: ProducerId,
        current: ProducerEpoch,
        /// The batch's epoch.
        found: ProducerEpoch,
    },
    /// The producer is unknown, so the batch may be a duplicate.
    #[error("nothing is known of producer {producer}, whose batch begins with sequence {found}")]
    UnknownProducer {
        producer: ProducerId,
        /// The batch's first sequence number.
        found: Sequence,
    },
    /// The producer is unknown, and the partition may have forgotten an earlier attempt of this conditional batch.
    #[error(
        "whether producer {producer} appended the batch at or after offset {since} is no longer known: read the partition from there"
    )]
    AttemptForgotten {
        producer: ProducerId,
        /// The lowest offset that the earlier attempt can have.
        since: Offset,
    },
    /// An earlier batch got a retriable error and has not been resent.
    #[error(
        "sequence {expected} of producer {producer} was refused before ({why}), and comes before {found}"
    )]
    Postponed {
        producer: ProducerId,
        /// The first sequence number of the earlier batch that failed.
        expected: Sequence,
        /// This batch's first sequence number.
        found: Sequence,
        /// The earlier batch's error.
        why: ErrorCode,
    },
    /// Batches before the batch are missing.
    #[error("producer {producer} sent sequence {found} where {expected} comes next")]
    OutOfOrder {
        producer: ProducerId,
        /// The next expected sequence number.
        expected: Sequence,
        /// The batch's first sequence number.
        found: Sequence,
    },
    /// It is a duplicate, but too old for its offset to be known.
    #[error(
        "sequence {found} of producer {producer} was appended before, and where is forgotten; {expected} comes next"
    )]
    Forgotten {
        producer: ProducerId,
        /// The next expected sequence number.
        expected: Sequence,
        /// The batch's first sequence number.
        found: Sequence,
    },
    /// The batch would open a transaction that the coordinator has not confirmed. A retry asks the coordinator again.
    #[error(
        "the coordinator has not confirmed that producer {producer} has a transaction with this partition; try again"
    )]
    NotEnlisted { producer: ProducerId },
    /// The transaction's marker arrived before the batch.
    #[error(
        "transaction {number} of producer {producer} ended before the batch arrived; abort it, and begin another"
    )]
    TransactionEnded {
        producer: ProducerId,
        /// The transaction for which the batch was enlisted.
        number: TransactionNumber,
    },
    /// A transaction of an earlier epoch is still open, and would share the outcome of the batch.
    #[error(
        "producer {producer} has an earlier transaction at offset {since} whose marker was lost; abort, \
         which discards those records too, and begin another"
    )]
    MarkerLost {
        producer: ProducerId,
        /// The first offset of the earlier transaction.
        since: Offset,
    },
    /// The batch is not transactional, but its producer has an open transaction.
    #[error("producer {producer} has an open transaction, and must end it before it writes outside one")]
    TransactionOpen { producer: ProducerId },
    /// The batch would open one transaction too many.
    #[error("the partition has {limit} open transactions, which is the limit; try again when one has ended")]
    TooManyTransactions { limit: usize },
}

/// The validity of the producer state after a truncation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum TruncationOutcome {
    /// The producer state matches the remaining log.
    Exact,
    /// The truncation went beyond a producer's remembered batches or transactions. The state must be rebuilt from the log.
    Rebuild,
}

/// A producer as operators see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerDescription {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record; `None` if it has none in this epoch, or a truncation removed its remembered batches.
    pub last_sequence: Option<Sequence>,
    /// When its last batch or marker was appended.
    pub appended_at: Timestamp,
    /// The first offset of its open transaction.
    pub open_since: Option<Offset>,
    /// The number in its last marker.
    pub last_ended: Option<TransactionNumber>,
}

/// One producer in its current epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Producer {
    epoch: ProducerEpoch,
    next: Sequence,
    /// The producer's recent batches, oldest first, with consecutive sequence numbers up to `next`.
    batches: VecDeque<AppendedBatch>,
    /// When the producer's last batch or marker was appended.
    appended_at: Timestamp,
    transactions: Transactions,
    /// Not part of snapshots.
    owner: ProducerOwner,
}

impl Producer {
    fn new(epoch: ProducerEpoch, next: Sequence, frame: &FrameHeader) -> Producer {
        // A producer that is created for one request never has a second batch.
        let batches = VecDeque::with_capacity(1);
        let (transactions, owner) = Default::default();
        Producer { epoch, next, batches, appended_at: frame.append_time, transactions, owner }
    }

    /// Returns the offset after its last remembered batch or marker.
    fn end(&self) -> Option<Offset> {
        let after_marker = self.transactions.last_marker.map(|marker| Offset(marker.offset.0 + 1));
        self.batches.back().map(AppendedBatch::end).max(after_marker)
    }

    /// Whether the frame is recorded already. Replay may repeat frames that the snapshot covers.
    fn includes(&self, frame: &FrameHeader) -> bool {
        self.end().is_some_and(|end| frame.base_offset < end)
    }
}

/// The last of a producer's admitted frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AdmittedFrames {
    Plain(ExpectedSequence),
    Transactional(ExpectedSequence),
    Marker,
}

/// A producer's epoch and next sequence number once its admitted batches are appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExpectedSequence {
    epoch: ProducerEpoch,
    next: Sequence,
}

impl From<&Numbering> for ExpectedSequence {
    fn from(batch: &Numbering) -> ExpectedSequence {
        ExpectedSequence { epoch: batch.producer.epoch, next: batch.next_sequence() }
    }
}

/// A producer's first batch that got a retriable error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PostponedBatch {
    epoch: ProducerEpoch,
    sequence: Sequence,
    why: ErrorCode,
}

/// A partition's idempotent producer state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProducerStates {
    limits: ProducerLimits,
    producers: BTreeMap<ProducerId, Producer>,
    batches: usize,
    /// Producers with batches that are admitted but not appended yet.
    admitted: Admitted,
    open_transactions: usize,
    /// The transactions that the admitted batches open.
    admitted_transactions: usize,
    /// One entry for each uncommitted frame that opened or ended a transaction, oldest first. Not part of snapshots.
    undo: VecDeque<UndoEntry>,
    /// Producers whose next batch got a retriable error. Not part of snapshots. An entry is removed with its producer, because only the
    /// producer's state shows whether that batch is in the log.
    postponed: BTreeMap<ProducerId, PostponedBatch>,
    /// The offset after the last batch of any producer that was evicted for the broker's limit.
    evicted_to: Option<Offset>,
}

impl ProducerStates {
    /// Creates an empty state.
    pub fn new(limits: ProducerLimits) -> ProducerStates {
        ProducerStates { limits, ..ProducerStates::default() }
    }

    /// Returns the number of known producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Returns whether no producer is known.
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// Describes the known producers in the order of their ids, or `only` that one.
    pub fn describe(&self, only: Option<ProducerId>) -> Vec<ProducerDescription> {
        let bound = only.map_or(Bound::Unbounded, Bound::Included);
        let described = self.producers.range((bound, bound)).map(|(id, producer)| ProducerDescription {
            id: *id,
            epoch: producer.epoch,
            last_sequence: (!producer.batches.is_empty()).then(|| producer.next.minus(1)),
            appended_at: producer.appended_at,
            open_since: producer.transactions.open_since,
            last_ended: producer.transactions.last_marker.map(|marker| marker.number),
        });
        described.collect()
    }

    /// Checks a batch that would be appended after those already admitted. The caller then calls
    /// [`ProducerStates::on_appended`] if the append succeeds, and [`ProducerStates::clear_admitted`] in any case.
    ///
    /// # Errors
    /// If the batch must not be appended.
    pub fn admit(
        &mut self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
    ) -> Result<SequenceCheck, SequenceError> {
        let id = batch.producer.id;
        let checked = self.check_batch(batch, unknown)?;
        if checked != SequenceCheck::Append {
            return Ok(checked);
        }
        if self.open_transactions + self.admitted_transactions > 0 {
            if matches!(self.admitted.get(id), Some(AdmittedFrames::Transactional(_))) {
                return Ok(SequenceCheck::Undecided);
            }
            if self.producers.get(&id).is_some_and(|known| known.transactions.is_open()) {
                return Err(SequenceError::TransactionOpen { producer: id });
            }
        }
        self.admitted.insert(id, AdmittedFrames::Plain(batch.into()));
        Ok(SequenceCheck::Append)
    }

    /// Admits a producer's first batch after an undeletion, if the producer has sent batches to another topic of this name meanwhile.
    /// Kafka's producers then leave a gap, and older native ones start at 0 again. The caller rules out a retry of the producer's
    /// first batch, which has the same numbers. Returns `false` if the usual rules apply.
    pub fn admit_after_undeletion(
        &mut self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
        first_epoch: LeaderEpoch,
    ) -> bool {
        let is_admitted = self.returns_from_other_topic(batch, unknown, first_epoch);
        if is_admitted {
            self.admitted.insert(batch.producer.id, AdmittedFrames::Plain(batch.into()));
        }
        is_admitted
    }

    /// Returns the remembered batch that has the same producer, epoch and sequence numbers.
    pub fn find_same_numbering(&self, batch: &Numbering) -> Option<AppendedBatch> {
        match self.check_batch(batch, UnknownProducerPolicy::Reject) {
            Ok(SequenceCheck::Duplicate(original)) => Some(original),
            _ => None,
        }
    }

    fn returns_from_other_topic(
        &self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
        first_epoch: LeaderEpoch,
    ) -> bool {
        let Some(known) = self.producers.get(&batch.producer.id) else { return false };
        let is_first = known.batches.back().is_some_and(|last| last.leader_epoch < first_epoch);
        if !is_first || known.transactions.open_since.is_some() {
            return false;
        }

        match self.check_batch(batch, unknown) {
            Err(SequenceError::OutOfOrder { .. }) => unknown == UnknownProducerPolicy::Append,
            Ok(SequenceCheck::Duplicate(_)) | Err(SequenceError::Forgotten { .. }) => {
                batch.base_sequence == Sequence::ZERO
            }
            _ => false,
        }
    }

    fn check_batch(
        &self,
        batch: &Numbering,
        unknown: UnknownProducerPolicy,
    ) -> Result<SequenceCheck, SequenceError> {
        let (id, found) = (batch.producer.id, batch.base_sequence);
        let admitted = self.admitted.get(id);
        if unknown != UnknownProducerPolicy::Reject && admitted.is_none() {
            self.check_postponed(batch)?;
        }
        match admitted {
            // The admitted batches may still fail, so only their direct successor can be decided now.
            Some(AdmittedFrames::Plain(expected) | AdmittedFrames::Transactional(expected)) => {
                match check_sequence(batch, expected, None) {
                    Ok(SequenceCheck::Append) => Ok(SequenceCheck::Append),
                    _ => Ok(SequenceCheck::Undecided),
                }
            }
            Some(AdmittedFrames::Marker) => Ok(SequenceCheck::Undecided),
            None => match self.producers.get(&id) {
                Some(known) => check_sequence(
                    batch,
                    ExpectedSequence { epoch: known.epoch, next: known.next },
                    Some(&known.batches),
                ),
                None if found == Sequence::ZERO || unknown == UnknownProducerPolicy::Append => {
                    Ok(SequenceCheck::Append)
                }
                None if unknown == UnknownProducerPolicy::ReportGap => {
                    Err(SequenceError::OutOfOrder { producer: id, expected: Sequence::ZERO, found })
                }
                None => Err(SequenceError::UnknownProducer { producer: id, found }),
            },
        }
    }

    /// Records that a batch got a retriable error.
    pub fn postpone(&mut self, batch: &Numbering, why: ErrorCode) {
        let (id, epoch) = (batch.producer.id, batch.producer.epoch);
        let is_later = |known: &PostponedBatch| {
            epoch < known.epoch || epoch == known.epoch && batch.base_sequence.after(known.sequence).is_some()
        };
        if self.postponed.get(&id).is_some_and(is_later) {
            return;
        }
        if self.postponed.len() >= self.limits.producers {
            self.postponed.pop_first();
        }
        self.postponed.insert(id, PostponedBatch { epoch, sequence: batch.base_sequence, why });
    }

    fn check_postponed(&self, batch: &Numbering) -> Result<(), SequenceError> {
        let (producer, found) = (batch.producer.id, batch.base_sequence);
        let Some(known) = self.postponed.get(&producer) else { return Ok(()) };
        // A postponed batch that is already in the log may never be resent here, so the producer's next batch takes its place.
        let appended = self.producers.get(&producer).filter(|state| state.epoch == known.epoch);
        let next = appended.map(|state| state.next).filter(|next| next.after(known.sequence).is_some());
        let expected = next.unwrap_or(known.sequence);
        let is_later = found.after(expected).is_some_and(|distance| distance > 0);
        if known.epoch != batch.producer.epoch || !is_later {
            return Ok(());
        }
        Err(SequenceError::Postponed { producer, expected, found, why: known.why })
    }

    /// Records a frame with `batch` that was appended, on a leader or a follower. The log is authoritative,
    /// even for a batch that `admit` would have rejected.
    pub fn on_appended(&mut self, batch: &Numbering, frame: &FrameHeader) {
        self.on_appended_for(None, batch, frame);
    }

    /// Like [`ProducerStates::on_appended`]. Also sets the producer's owner, if that is given.
    fn on_appended_for(&mut self, owner: Option<ProducerOwner>, batch: &Numbering, frame: &FrameHeader) {
        let id = batch.producer.id;
        if !self.postponed.is_empty() {
            self.postponed.remove(&id);
        }
        let producer = match self.producers.get_mut(&id) {
            Some(known) => known,
            None => {
                self.evict_if_full();
                let new = Producer::new(batch.producer.epoch, batch.base_sequence, frame);
                self.producers.entry(id).or_insert(new)
            }
        };
        producer.owner = owner.unwrap_or(producer.owner);
        if producer.includes(frame) {
            return;
        }
        if producer.epoch != batch.producer.epoch || producer.next != batch.base_sequence {
            self.batches -= producer.batches.len();
            producer.batches.clear();
            producer.epoch = batch.producer.epoch;
        }
        producer.next = batch.next_sequence();
        producer.appended_at = frame.append_time;
        // The oldest batch leaves first, so that a full window does not double its memory.
        if producer.batches.len() >= self.limits.window && producer.batches.pop_front().is_some() {
            self.batches -= 1;
        }
        producer.batches.push_back(AppendedBatch {
            base_sequence: batch.base_sequence,
            count: batch.count,
            base_offset: frame.base_offset,
            append_time: frame.append_time,
            leader_epoch: frame.leader_epoch,
            chain: frame.chain,
        });
        self.batches += 1;
        if self.batches > self.limits.batches {
            self.trim_oldest_producers();
        }
    }

    /// Records a stored frame, given its header and its batch. Batches without a producer id are ignored.
    pub fn replay(&mut self, frame: &FrameHeader, batch: &[u8]) {
        if let Some(parsed) =
            BatchHeader::parse(batch).ok().and_then(|header| ProducerBatch::parse(&header, batch))
        {
            self.record(&parsed, frame);
        }
    }

    /// Forgets the admitted batches, which are either appended by now or never will be.
    pub fn clear_admitted(&mut self) {
        self.admitted.clear();
        self.admitted_transactions = 0;
    }

    /// Handles a truncation of the log at `to`, a frame boundary.
    pub fn truncate(&mut self, to: Offset) -> TruncationOutcome {
        let mut truncated = self.undo_transactions(to);
        self.evicted_to = self.evicted_to.map(|end| end.min(to));
        self.producers.retain(|_, producer| {
            let mut lowest = None;
            while let Some(cut) = producer.batches.pop_back_if(|batch| batch.base_offset >= to) {
                lowest = Some(cut);
            }
            let Some(lowest) = lowest else {
                // An earlier truncation removed its remembered batches. Only the log shows if more are gone.
                if producer.batches.is_empty() && producer.next != Sequence::ZERO {
                    truncated = TruncationOutcome::Rebuild;
                }
                return true;
            };
            producer.next = lowest.base_sequence;
            if !producer.batches.is_empty() {
                return true;
            }
            let began_here = lowest.base_sequence == Sequence::ZERO;
            if !began_here && lowest.base_offset > to {
                truncated = TruncationOutcome::Rebuild;
            }
            // Forget a producer whose very first batch was removed. Keep one in a later epoch, so that its
            // earlier epochs stay fenced.
            !(began_here && producer.epoch == ProducerEpoch::default() && producer.transactions.is_empty())
        });
        self.count_batches();
        truncated
    }

    /// Expires idle producers. `now` must be correct: a later append time came from a wrong clock, and that
    /// producer ages from `now`.
    pub fn expire(&mut self, now: Timestamp) {
        self.expire_before(now, Offset(u64::MAX));
    }

    /// Like [`ProducerStates::expire`], but only for producers whose batches all lie before `end`.
    pub fn expire_before(&mut self, now: Timestamp, end: Offset) {
        let ProducerLimits { idle_ms, expiry_ms, .. } = self.limits;
        self.producers.retain(|id, producer| {
            if producer.end() > Some(end) {
                return true;
            }
            producer.appended_at = producer.appended_at.min(now);
            let age = now.0.saturating_sub(producer.appended_at.0);
            if age >= idle_ms {
                let superfluous = producer.batches.len().saturating_sub(1);
                producer.batches.drain(..superfluous);
                producer.batches.shrink_to_fit();
            }
            let is_kept = age < expiry_ms || producer.transactions.is_open();
            if !is_kept {
                self.postponed.remove(id);
            }
            is_kept
        });
        self.count_batches();
    }

    /// Returns whether the producer is unknown although it may have appended a batch at or after `since`. Expiry is not considered,
    /// because no producer retries for that long.
    pub fn may_have_forgotten(&self, producer: ProducerId, since: Offset, log_start: Offset) -> bool {
        if self.producers.contains_key(&producer) {
            return false;
        }
        // The broker's limit evicts by user, so older producers that remain prove nothing.
        if self.evicted_to.is_some_and(|end| since < end) {
            return true;
        }
        // A replica that copied the log after a deletion has not seen the deleted batches.
        let may_have_missed = since < log_start;
        // Evictions happen at the limit, but truncation and expiry may have lowered the count since, so half of it is enough.
        let may_have_evicted = self.producers.len() >= self.limits.producers / 2;
        // The state has followed the log since each known producer's last batch, and evicts older producers
        // first, unless they have an open transaction.
        let is_older =
            |known: &Producer| !known.transactions.is_open() && known.end().is_some_and(|end| end <= since);
        (may_have_missed || may_have_evicted) && !self.producers.values().any(is_older)
    }

    /// Returns the lowest offset of the remembered batches that were appended after `time`.
    pub fn first_offset_since(&self, time: Timestamp) -> Option<Offset> {
        let recent = self
            .producers
            .values()
            .filter_map(|known| known.batches.iter().find(|batch| batch.append_time > time));
        recent.map(|batch| batch.base_offset).min()
    }

    fn count_batches(&mut self) {
        self.batches = self.producers.values().map(|known| known.batches.len()).sum();
        self.open_transactions = self.producers.values().filter(|known| known.transactions.is_open()).count();
    }

    /// Returns the producers, least recently written first: by offset, because clocks may have been wrong. Those with an open
    /// transaction come last.
    fn producers_by_age(&self) -> Vec<ProducerId> {
        let written_to =
            |known: &Producer| (known.transactions.is_open(), known.end().unwrap_or(Offset(u64::MAX)));
        let mut all: Vec<_> = self.producers.iter().map(|(id, known)| (written_to(known), *id)).collect();
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id).collect()
    }

    /// At the limit, evicts the oldest producer plus 1/64 of the limit, so that sorting stays rare.
    fn evict_if_full(&mut self) {
        let limit = self.limits.producers;
        if self.producers.len() >= limit {
            self.keep_newest(limit.saturating_sub(1 + limit / 64));
        }
    }

    fn keep_newest(&mut self, count: usize) {
        let superfluous = self.producers.len().saturating_sub(count);
        if superfluous > 0 {
            for id in self.producers_by_age().iter().take(superfluous) {
                self.producers.remove(id);
                self.postponed.remove(id);
            }
            self.count_batches();
        }
    }

    /// Trims the oldest producers to their last batch, until a quarter of the batch limit is free.
    fn trim_oldest_producers(&mut self) {
        let enough = self.limits.batches / 4 * 3;
        for id in self.producers_by_age() {
            if self.batches <= enough {
                return;
            }
            self.keep_last_batches(id, 1);
        }
    }

    fn keep_last_batches(&mut self, id: ProducerId, count: usize) {
        let Some(producer) = self.producers.get_mut(&id) else { return };
        let superfluous = producer.batches.len().saturating_sub(count);
        producer.batches.drain(..superfluous);
        producer.batches.shrink_to_fit();
        self.batches -= superfluous;
    }
}

fn check_sequence(
    batch: &Numbering,
    expected: ExpectedSequence,
    remembered: Option<&VecDeque<AppendedBatch>>,
) -> Result<SequenceCheck, SequenceError> {
    let (producer, found) = (batch.producer.id, batch.base_sequence);
    let ExpectedSequence { epoch: current, next } = expected;
    if batch.producer.epoch < current {
        return Err(SequenceError::Fenced { producer, current, found: batch.producer.epoch });
    }
    let expected = if batch.producer.epoch > current { Sequence::ZERO } else { next };
    if found == expected {
        return Ok(SequenceCheck::Append);
    }
    if batch.producer.epoch > current || found.after(expected).is_some() {
        return Err(SequenceError::OutOfOrder { producer, expected, found });
    }
    if mutant::is_on(Mutant::DedupeWindow) {
        return Ok(SequenceCheck::Append);
    }
    match remembered.and_then(|batches| find_batch(batches, batch)) {
        Some(original) => Ok(SequenceCheck::Duplicate(*original)),
        None => Err(SequenceError::Forgotten { producer, expected, found }),
    }
}

/// Searches newest first, because recent batches are resent most often.
fn find_batch<'a>(batches: &'a VecDeque<AppendedBatch>, batch: &Numbering) -> Option<&'a AppendedBatch> {
    batches
        .iter()
        .rev()
        .find(|known| known.base_sequence == batch.base_sequence && known.count == batch.count)
}
