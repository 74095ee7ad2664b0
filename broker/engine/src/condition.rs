//! Decides whether a leader appends a batch that has a condition.
//!
//! The checks run in this order:
//! 1. The sequence number. A duplicate gets its original acknowledgement, because its own records have changed the condition.
//! 2. For a retry, whether the partition may have forgotten an earlier attempt. The outcome is then unknown.
//! 3. The condition, against the whole log. Uncommitted records count, or two racing batches would both be appended.
//!
//! A conflict is reported only once the records that caused it are committed. They may be truncated until then, and both racing
//! batches would have lost. A retry's conflict also promises that no earlier attempt is ever committed, which takes two more rules:
//! - Every in-sync replica has followed this leader, and so has truncated an attempt that only an earlier leader appended.
//! - The leader remembers the conflict, and gives it to an attempt that arrives late.
//!
//! A batch with new ids needs neither step 2 nor that memory, because the ids themselves recognize every other attempt.

use std::collections::BTreeMap;

use quire_protocol::batch::Numbering;
use quire_protocol::condition::{AppendCondition, ConditionalAttempt, Conflict};
use quire_protocol::{Offset, ProducerId, limits};

use crate::mutant::{self, Mutant};
use crate::producer::{AppendedBatch, ProducerStates, SequenceCheck, SequenceError, UnknownProducerPolicy};
use crate::replication::Leader;

/// Checks the conditional batches of one partition in one leader epoch.
#[derive(Debug, Default)]
pub struct ConditionChecker {
    /// Each producer's last retry that conflicted.
    conflicted_retries: BTreeMap<ProducerId, (Numbering, PendingConflict)>,
}

/// The offsets of a leader's log.
#[derive(Debug, Clone, Copy)]
pub struct LogBounds {
    /// The log start offset.
    pub start: Offset,
    pub high_watermark: Offset,
    /// The log end offset.
    pub end: Offset,
}

impl LogBounds {
    /// Returns the end of the records against which conditions are checked.
    pub fn checked_end(&self) -> Offset {
        if mutant::is_on(Mutant::ConditionOnWholeLog) { self.high_watermark } else { self.end }
    }
}

/// The decision about a conditional batch. `E` is the error of a lookup by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionCheck<E> {
    /// Append it.
    Append,
    /// It is already in the log. Repeat its acknowledgement once it is committed.
    Duplicate(AppendedBatch),
    /// Its condition does not hold. It consumes no sequence number.
    Conflict(PendingConflict),
    /// Its sequence number is wrong, or the outcome of an earlier attempt is unknown.
    Rejected(SequenceError),
    /// Its condition cannot be checked.
    LookupFailed(E),
}

/// A conflict that may not be final yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingConflict {
    /// The conflict to report.
    pub conflict: Conflict,
    /// The end of the records that caused it.
    end: Offset,
    is_retry: bool,
}

impl PendingConflict {
    /// Returns whether the log that caused the conflict is committed. A deposed leader may lack later records.
    pub fn is_final(&self, leader: &Leader) -> bool {
        let is_committed =
            self.end <= leader.high_watermark() || mutant::is_on(Mutant::ConflictWhenCommitted);
        let has_followed = |id: &_| leader.progress_of(*id).is_some();
        let has_replaced_earlier_leaders =
            || leader.has_enough_replicas() && leader.in_sync().iter().all(has_followed);
        is_committed && (!self.is_retry || has_replaced_earlier_leaders())
    }
}

impl ConditionChecker {
    /// Checks a batch that would be appended at the log end. `key_offset` is the result of looking up the condition's key in the
    /// whole log, or the highest offset found for the batch's ids. No other batch may be admitted in `producers`.
    pub fn check<E>(
        &mut self,
        producers: &mut ProducerStates,
        batch: &Numbering,
        attempt: &ConditionalAttempt,
        log: LogBounds,
        key_offset: Result<Option<Offset>, E>,
    ) -> ConditionCheck<E> {
        let sequence = producers.admit(batch, UnknownProducerPolicy::Reject);
        producers.clear_admitted();
        let conflict = find_conflict(attempt, log, key_offset);
        match sequence {
            _ if mutant::is_on(Mutant::SequenceBeforeCondition) && matches!(conflict, Ok(Some(_))) => {}
            Ok(SequenceCheck::Append) => {}
            Ok(SequenceCheck::Duplicate(original)) => return ConditionCheck::Duplicate(original),
            Ok(SequenceCheck::Undecided) => unreachable!("no other batch is admitted"),
            Err(error) => return ConditionCheck::Rejected(error),
        }
        if attempt.condition == AppendCondition::NewIds {
            return match conflict {
                Ok(conflict) => conflict.map_or(ConditionCheck::Append, ConditionCheck::Conflict),
                Err(error) => ConditionCheck::LookupFailed(error),
            };
        }

        let producer = batch.producer.id;
        if let Some((retry, conflict)) = self.conflicted_retries.get(&producer)
            && retry == batch
        {
            return ConditionCheck::Conflict(*conflict);
        }
        if let Some(since) = attempt.first_attempt_at
            && since < log.end
            && producers.may_have_forgotten(producer, since, log.start)
        {
            return ConditionCheck::Rejected(SequenceError::AttemptForgotten { producer, since });
        }
        match conflict {
            Ok(None) => ConditionCheck::Append,
            Ok(Some(conflict)) => {
                if conflict.is_retry {
                    self.remember_retry(*batch, conflict);
                }
                ConditionCheck::Conflict(conflict)
            }
            Err(error) => ConditionCheck::LookupFailed(error),
        }
    }

    /// At the limit, evicts the lowest producer id, which was assigned first.
    fn remember_retry(&mut self, batch: Numbering, conflict: PendingConflict) {
        if self.conflicted_retries.len() >= limits::PRODUCERS_PER_PARTITION {
            self.conflicted_retries.pop_first();
        }
        self.conflicted_retries.insert(batch.producer.id, (batch, conflict));
    }
}

fn find_conflict<E>(
    attempt: &ConditionalAttempt,
    log: LogBounds,
    key_offset: Result<Option<Offset>, E>,
) -> Result<Option<PendingConflict>, E> {
    let compare_record = |expected: Option<Offset>, found: Option<Offset>| {
        // Retention may have deleted the record since the lookup.
        let current = found.filter(|found| *found >= log.start);
        (expected, current, current.map_or(Offset::ZERO, |found| Offset(found.0 + 1)))
    };
    let (expected, current, end) = match attempt.condition {
        AppendCondition::EndOffset(offset) => (Some(offset), Some(log.checked_end()), log.checked_end()),
        AppendCondition::KeyOffset { offset, .. } => compare_record(offset, key_offset?),
        AppendCondition::NewIds => compare_record(None, key_offset?),
    };
    let is_retry = attempt.first_attempt_at.is_some();
    Ok((current != expected).then_some(PendingConflict { conflict: Conflict { current }, end, is_retry }))
}
