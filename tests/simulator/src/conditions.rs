//! Checks conditional appends against the committed records of their partition.
//!
//! Every committed batch must have met its condition, so at most one of the batches with the same expectation is committed. Every
//! conflict must name a committed record of another batch, so at least one is.

use std::collections::BTreeMap;

use bytes::Bytes;
use quire_protocol::condition::AppendCondition;
use quire_protocol::{Offset, TopicPartition};

use super::invariants::{Invariants, Value, Violation};

/// The keyed records that were sent to one partition, and the committed history of its keys.
#[derive(Debug, Default)]
pub struct KeyHistory {
    sent: BTreeMap<Value, SentRecord>,
    /// The offsets of each key's committed records, in order.
    offsets: BTreeMap<Bytes, Vec<Offset>>,
    /// The committed records were read up to here. Damage can hide later ones from the checks.
    end: Offset,
    /// The highest log start offset of any replica.
    deleted_to: Offset,
}

#[derive(Debug)]
struct SentRecord {
    key: Bytes,
    /// The batch's condition, on its first record.
    condition: Option<AppendCondition>,
    committed_at: Option<Offset>,
    /// Its writer was assured that it is not appended.
    is_rejected: bool,
}

fn violation(what: String) -> Result<(), Violation> {
    Err(Violation::Condition { what })
}

impl KeyHistory {
    /// Records a record that a writer is about to send.
    pub fn on_send(&mut self, value: Value, key: Bytes, condition: Option<AppendCondition>) {
        self.sent.insert(value, SentRecord { key, condition, committed_at: None, is_rejected: false });
    }

    /// Checks the records that were committed since the last call.
    pub fn check_commits(&mut self, invariants: &Invariants, id: TopicPartition) -> Result<(), Violation> {
        self.deleted_to = invariants.max_log_start(id);
        while let Some((end, values)) = invariants.committed_batch_at(id, self.end) {
            for (offset, value) in (self.end.0..).map(Offset).zip(values) {
                self.check_commit(offset, value)?;
            }
            self.end = end;
        }
        Ok(())
    }

    fn check_commit(&mut self, offset: Offset, value: Value) -> Result<(), Violation> {
        let Some(record) = self.sent.get_mut(&value) else { return Ok(()) };
        if let Some(earlier) = record.committed_at.replace(offset) {
            return violation(format!("{value:?} is committed at {earlier} and at {offset}"));
        }
        if record.is_rejected {
            return violation(format!("{value:?} was rejected, and is committed at {offset}"));
        }
        let is_met = match &record.condition {
            None => true,
            Some(AppendCondition::NewIds) => unreachable!("the simulated writers send no ids"),
            Some(AppendCondition::EndOffset(end)) => *end == offset,
            Some(AppendCondition::KeyOffset { key, offset: expected }) => {
                let last = self.offsets.get(key).and_then(|offsets| offsets.last().copied());
                last == *expected || expected.is_none() && last < Some(self.deleted_to)
            }
        };
        if !is_met {
            return violation(format!("{record:?} is committed although its condition does not hold"));
        }
        self.offsets.entry(record.key.clone()).or_default().push(offset);
        Ok(())
    }

    /// Checks that a batch whose first record has this value is not committed, now or later.
    pub fn check_rejection(&mut self, value: Value) -> Result<(), Violation> {
        let record = self.sent.get_mut(&value).expect("it was sent");
        record.is_rejected = true;
        match record.committed_at {
            Some(offset) => violation(format!("{value:?} is committed at {offset}, and was rejected")),
            None => Ok(()),
        }
    }

    /// Checks the offset that a conflict names. `committed_end` is the highest high watermark. Only a leader from an older copy of its
    /// disk may lack the expected record.
    pub fn check_conflict(
        &self,
        value: Value,
        current: Option<Offset>,
        committed_end: Offset,
        may_be_rolled_back: bool,
    ) -> Result<(), Violation> {
        let condition = self.sent[&value].condition.as_ref().expect("only a condition conflicts");
        let (expected, is_committed, is_deleted) = match condition {
            AppendCondition::NewIds => unreachable!("the simulated writers send no ids"),
            AppendCondition::EndOffset(end) => {
                (Some(*end), current.is_some_and(|current| current <= committed_end), false)
            }
            AppendCondition::KeyOffset { key, offset } => {
                let is_of_key = |at: Offset| self.offsets.get(key).is_some_and(|all| all.contains(&at));
                let is_committed = |at: Offset| at < committed_end && (at >= self.end || is_of_key(at));
                (*offset, current.is_none_or(is_committed), *offset < Some(self.deleted_to))
            }
        };
        let has_changed = current > expected || current < expected && (is_deleted || may_be_rolled_back);
        match is_committed && has_changed {
            true => Ok(()),
            false => {
                violation(format!("{condition:?} conflicts with {current:?}; {committed_end} is committed"))
            }
        }
    }

    /// Checks the offset that the index returned as a key's last from `start` to `end`.
    pub fn check_lookup(
        &self,
        key: &Bytes,
        (start, end): (Offset, Offset),
        found: Option<Offset>,
    ) -> Result<(), Violation> {
        let offsets = self.offsets.get(key).map_or(&[][..], Vec::as_slice);
        let last = offsets.iter().copied().rfind(|offset| (start..end).contains(offset));
        match end > self.end || found == last {
            true => Ok(()),
            false => violation(format!("from {start} to {end}, {key:?} is last at {last:?}, not {found:?}")),
        }
    }
}
