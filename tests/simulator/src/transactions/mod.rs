//! The invariants of transactions, checked against everything that was committed in the logs of coordinators and partitions.
//!
//! An *attempt* is a transaction as its producer sees it. Each record and offset names its attempt. Markers and responses are evidence of
//! an attempt's outcome, and all evidence must agree.

pub mod batches;
mod history;
pub mod replay;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quire_engine::coordination::KeyValue;
use quire_engine::group::Record;
use quire_engine::group::records::{self, CommittedOffset};
use quire_engine::transaction::record::{self, EndCause, TransactionRecord};
use quire_engine::transaction::request::{
    Participant, TransactionProtocol, TransactionState, TransactionalProducer,
};
use quire_protocol::batch::Marker;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{Offset, ProducerEpoch, ProducerId, TopicPartition};
use quire_shard::PartitionHandle;

use super::group_log::read_batches;
use super::invariants::Violation;
use super::world::Coverage;
use batches::{Payload, StoredBatch, read_stored};
use history::History;
pub use restore::RestoredLog;

/// The group of the read-process-write loop.
pub const LOOP_GROUP: &str = "copier";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionInvariant {
    /// All records and offsets of a transaction share one outcome, which its coordinator has committed.
    OneOutcome,
    /// A reported outcome is the real one.
    ReportedOutcome,
    /// A committed reader sees exactly the committed records, once, in order.
    CommittedReads,
    /// The last stable offset lies between the log start and the high watermark, and never falls within a leadership.
    StableOffsetBounds,
    /// Every transaction with records or offsets that lack a marker is open or being ended at its coordinator.
    KnownToCoordinator,
    /// An ended epoch changes nothing under protocol 2.
    EndedEpoch,
    /// The open transactions and the producer state of a replica equal a replay of its log.
    StateEqualsReplay,
    /// Every replica of a compacted log has each key's committed value, and no aborted one.
    CompactedValues,
    /// The loop's output has each input once.
    ExactlyOnce,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId(pub u32);

#[derive(Debug)]
pub struct Attempt {
    pub sender: TransactionalProducer,
    pub protocol: TransactionProtocol,
    /// The input offsets that the loop processes in it, and how many records they hold.
    pub input: Option<(Range<Offset>, u64)>,
    /// The outcome that the producer asked for first.
    pub requested: Option<TransactionOutcome>,
    /// The first evidence of the outcome.
    pub outcome: Option<(TransactionOutcome, Evidence)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    Records(TopicPartition),
    Offsets,
    Response,
}

/// The kinds of logs that transactions write to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogKind {
    Coordinator,
    Offsets,
    Records,
}

/// The attempts of a run, and the committed state of its logs.
#[derive(Debug, Default)]
pub struct Ledger {
    attempts: Vec<Attempt>,
    /// For each log: the offset read so far, and the highest high watermark.
    progress: BTreeMap<TopicPartition, (Offset, Offset)>,
    histories: BTreeMap<TopicPartition, History>,
    /// The partitions whose topic was deleted.
    deleted: BTreeSet<TopicPartition>,
    /// The coordinator's last record of each transactional id.
    records: BTreeMap<Arc<str>, TransactionRecord>,
    /// The marker of each decided transaction, by producer id and number.
    decisions: BTreeMap<(ProducerId, u32), Marker>,
    /// The epochs that ended under protocol 2.
    ended_epochs: BTreeSet<(ProducerId, ProducerEpoch)>,
    /// The attempt of each producer's pending offset.
    pending: BTreeMap<ProducerId, AttemptId>,
    /// The committed offset of the loop.
    pub loop_position: Offset,
}

impl TransactionInvariant {
    pub fn fail<T>(self, what: String) -> Result<T, Violation> {
        Err(Violation::Transaction { invariant: self, what })
    }
}

impl Ledger {
    pub fn begin(&mut self, attempt: Attempt) -> AttemptId {
        self.attempts.push(attempt);
        AttemptId(self.attempts.len() as u32 - 1)
    }

    pub fn attempt(&self, id: AttemptId) -> &Attempt {
        &self.attempts[id.0 as usize]
    }

    pub fn on_end_sent(&mut self, id: AttemptId, outcome: TransactionOutcome) {
        self.attempts[id.0 as usize].requested.get_or_insert(outcome);
    }

    pub fn on_partition_deleted(&mut self, partition: TopicPartition) {
        self.progress.remove(&partition);
        self.histories.remove(&partition);
        self.deleted.insert(partition);
    }

    pub fn is_deleted(&self, partition: TopicPartition) -> bool {
        self.deleted.contains(&partition)
    }

    /// Whether the producer has begun another transaction in the same epoch.
    pub fn has_successor_in_epoch(&self, id: AttemptId) -> bool {
        self.attempts[id.0 as usize + 1..].iter().any(|later| later.sender == self.attempt(id).sender)
    }

    /// Whether every committed record was read. Otherwise damage hides some, and logs cannot be compared with each other.
    pub fn is_complete(&self) -> bool {
        self.progress.values().all(|(read, shown)| read >= shown)
    }

    /// The transactional ids that are open or being ended, with their records.
    pub fn unfinished(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionRecord)> {
        self.records.iter().filter(|(_, record)| !record.is_idle())
    }

    /// The attempts with records or offsets that lack a marker, and where they are.
    pub fn open_attempts(&self) -> impl Iterator<Item = (Participant, AttemptId)> + '_ {
        let records = self.histories.iter().flat_map(|(partition, history)| {
            history.open_attempts().map(|attempt| (Participant::Partition(*partition), attempt))
        });
        records.chain(self.pending.values().map(|attempt| (Participant::Group(LOOP_GROUP.into()), *attempt)))
    }

    /// Reads and checks the newly committed records of a replica. If it is damaged, another provides them.
    pub fn read_new_commits(
        &mut self,
        kind: LogKind,
        handle: &PartitionHandle,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let (partition, high) = (handle.id(), handle.reader().high_watermark());
        let (read, shown) = self.progress.entry(partition).or_default();
        *shown = high.max(*shown);
        if *read >= high {
            return Ok(());
        }
        if kind == LogKind::Records {
            let batches = read_stored(handle.reader(), *read, high).ok();
            let Some(batches) = batches.filter(|all| all.iter().all(|batch| !batch.frame.is_compacted))
            else {
                return Ok(());
            };
            *read = high;
            batches.into_iter().try_for_each(|batch| self.apply_batch(partition, batch))?;
        } else {
            let Ok(batches) = read_batches(handle, *read, high) else { return Ok(()) };
            *read = high;
            batches.iter().try_for_each(|batch| match kind {
                LogKind::Offsets => self.apply_offsets(batch, coverage),
                _ => self.apply_decisions(batch, coverage),
            })?;
        }
        self.check_known_to_coordinator()
    }

    /// Adds evidence of an attempt's outcome.
    pub fn check_outcome(
        &mut self,
        id: AttemptId,
        outcome: TransactionOutcome,
        evidence: Evidence,
    ) -> Result<(), Violation> {
        let attempt = &mut self.attempts[id.0 as usize];
        let (known, first) = *attempt.outcome.get_or_insert((outcome, evidence));
        let is_allowed = outcome == TransactionOutcome::Abort || attempt.requested == Some(outcome);
        if known == outcome && is_allowed {
            return Ok(());
        }
        let invariant = match [first, evidence].contains(&Evidence::Response) {
            true => TransactionInvariant::ReportedOutcome,
            false => TransactionInvariant::OneOutcome,
        };
        invariant.fail(format!("{evidence:?} of {id:?} show {outcome:?}: {attempt:?}"))
    }

    /// Checks that an acknowledged record is committed at that offset.
    pub fn check_ack(
        &self,
        partition: TopicPartition,
        payload: Payload,
        at: Offset,
    ) -> Result<(), Violation> {
        let found = self.histories.get(&partition).and_then(|history| history.offset_of(payload));
        if found == Some(at) || self.is_deleted(partition) || !self.is_complete() {
            return Ok(());
        }
        let what = format!("{payload:?} was acknowledged at {at} of {partition}, and is at {found:?}");
        TransactionInvariant::OneOutcome.fail(what)
    }

    /// Checks that acknowledged offsets are pending, unless their transaction has ended.
    pub fn check_offsets_ack(&self, id: AttemptId) -> Result<(), Violation> {
        if self.pending.values().any(|pending| *pending == id)
            || self.attempt(id).outcome.is_some()
            || !self.is_complete()
        {
            return Ok(());
        }
        TransactionInvariant::OneOutcome
            .fail(format!("the acknowledged offsets of {id:?} are not in the log"))
    }

    /// Checks the records that a committed read of `span` returned.
    pub fn check_read(
        &self,
        (partition, is_compacted): (TopicPartition, bool),
        span: Range<Offset>,
        read: &[(Offset, Payload)],
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let is_complete = self.progress.get(&partition).is_some_and(|(read, shown)| read >= shown);
        let Some(history) = self.histories.get(&partition).filter(|_| is_complete) else { return Ok(()) };
        let invariant = match is_compacted {
            true => TransactionInvariant::CompactedValues,
            false => TransactionInvariant::CommittedReads,
        };
        let skipped = history
            .check_read(span.clone(), read, is_compacted)
            .or_else(|what| invariant.fail(format!("a read of {span:?} in {partition} {what}")))?;
        coverage.aborted_records_skipped += skipped.aborted;
        coverage.compacted_records_skipped += skipped.compacted;
        Ok(())
    }

    fn apply_batch(&mut self, partition: TopicPartition, batch: StoredBatch) -> Result<(), Violation> {
        let (is_complete, at) = (self.is_complete(), batch.frame.base_offset);
        let history = self.histories.entry(partition).or_default();
        for (offset, payload) in batch.records {
            history.add_record(offset, payload, batch.producer)?;
            let Some(attempt) = payload.attempt.map(|id| &self.attempts[id.0 as usize]) else { continue };
            let producer = attempt.sender.producer;
            if history.marker_epoch(producer.id) > Some(producer.epoch) {
                let what = format!("{offset} of {partition} follows the end of its epoch: {attempt:?}");
                return TransactionInvariant::EndedEpoch.fail(what);
            }
        }
        let Some(marker) = batch.marker else { return Ok(()) };
        let decided = self.decisions.get(&(marker.producer.id, marker.number.0));
        if is_complete && decided != Some(&marker) {
            let what = format!("{at} of {partition} is {marker:?}, and the committed decision {decided:?}");
            return TransactionInvariant::OneOutcome.fail(what);
        }
        let ended = history.add_marker(marker);
        ended
            .into_iter()
            .try_for_each(|id| self.check_outcome(id, marker.outcome, Evidence::Records(partition)))
    }

    fn apply_decisions(&mut self, batch: &[KeyValue], coverage: &mut Coverage) -> Result<(), Violation> {
        for (key, value) in batch.iter().filter(|(key, _)| key != record::NO_OP_KEY) {
            let id = record::decode_key(key).expect("a coordinator's own key");
            let Some(value) = value else {
                self.records.remove(&id);
                continue;
            };
            let record = TransactionRecord::decode(value).expect("a coordinator's own record");
            let producer = record.producer;
            if record.state == TransactionState::Ongoing
                && self.ended_epochs.contains(&(producer.id, producer.epoch))
            {
                return TransactionInvariant::EndedEpoch
                    .fail(format!("{id} is open in an ended epoch: {record:?}"));
            }
            if let Some(end) = record.last_end.filter(|end| end.cause != EndCause::EndV1) {
                self.ended_epochs.insert((end.producer.id, end.producer.epoch));
            }
            if let Some((marker, end)) = record.marker().zip(record.last_end) {
                match self.decisions.insert((marker.producer.id, marker.number.0), marker) {
                    None => count_decision(marker.outcome, end.cause, coverage),
                    Some(earlier) if earlier == marker => {}
                    Some(earlier) => {
                        return TransactionInvariant::OneOutcome
                            .fail(format!("{marker:?} replaces {earlier:?}"));
                    }
                }
            }
            let before = self.records.insert(id, record);
            coverage.epoch_overflows +=
                u64::from(before.is_some_and(|before| before.producer.id != producer.id));
        }
        Ok(())
    }

    /// A pending offset that is removed without becoming the committed one is aborted.
    fn apply_offsets(&mut self, batch: &[KeyValue], coverage: &mut Coverage) -> Result<(), Violation> {
        let mut removed = BTreeSet::new();
        for (key, value) in batch.iter().filter(|(key, _)| key != records::NO_OP_KEY) {
            match Record::decode(key, value.as_deref()).expect("a coordinator's own record") {
                record if **record.group() != *LOOP_GROUP => {}
                Record::Pending { producer, value: Some(pending), .. } => {
                    let attempt = attempt_of(&pending.offset.expect("the loop removes no offset"));
                    removed.extend(self.pending.insert(producer, attempt).filter(|other| *other != attempt));
                }
                Record::Pending { producer, value: None, .. } => {
                    removed.extend(self.pending.remove(&producer))
                }
                // The coordinator itself stores an offset for a partition that is added to the topic.
                Record::Offset { partition, value: Some(committed), .. } if partition.partition.0 == 0 => {
                    let id = attempt_of(&committed);
                    removed.remove(&id);
                    self.check_outcome(id, TransactionOutcome::Commit, Evidence::Offsets)?;
                    let (input, count) = self.attempt(id).input.clone().expect("only the loop has offsets");
                    if input != (self.loop_position..committed.offset) {
                        let what =
                            format!("{id:?} copies {input:?}, after {} was committed", self.loop_position);
                        return TransactionInvariant::ExactlyOnce.fail(what);
                    }
                    self.loop_position = committed.offset;
                    coverage.inputs_copied += count;
                }
                _ => {}
            }
        }
        removed
            .into_iter()
            .try_for_each(|id| self.check_outcome(id, TransactionOutcome::Abort, Evidence::Offsets))
    }

    fn check_known_to_coordinator(&self) -> Result<(), Violation> {
        for (participant, id) in self.open_attempts().filter(|_| self.is_complete()) {
            let sender = &self.attempt(id).sender;
            let record = self.records.get(&sender.transactional_id);
            let is_known = |record: &TransactionRecord| {
                let ending = record.last_end.filter(|_| record.is_ending());
                ending.map_or(record.producer, |end| end.producer) == sender.producer
                    && record.participants.contains(&participant)
            };
            if !record.is_some_and(is_known) {
                let what = format!(
                    "{id:?} of {sender:?} is open in {participant:?}, and its coordinator has {record:?}"
                );
                return TransactionInvariant::KnownToCoordinator.fail(what);
            }
        }
        Ok(())
    }
}

/// The loop stores its attempt in the offset's metadata string.
fn attempt_of(offset: &CommittedOffset) -> AttemptId {
    AttemptId(offset.metadata.parse().expect("the loop's own string"))
}

fn count_decision(outcome: TransactionOutcome, cause: EndCause, coverage: &mut Coverage) {
    coverage.transactions_committed += u64::from(outcome == TransactionOutcome::Commit);
    coverage.transactions_aborted += u64::from(outcome == TransactionOutcome::Abort);
    coverage.transaction_timeouts += u64::from(cause == EndCause::Timeout);
    coverage.transactions_fenced += u64::from(cause == EndCause::Fencing);
}
