//! The safety properties of a history of transfers, and their checker. It is pure and incremental.
//!
//! A committed reader has no snapshot across partitions, so it may hold a part of a transfer for a while. Whether it got
//! whole transfers is therefore judged only once it has finished. Every other property applies to each single read.

#[cfg(test)]
mod generated;

use std::collections::BTreeMap;

use quire_protocol::{Offset, PartitionIndex};

use super::Findings;
use crate::history::{Action, Entry, EntryRead, Operation, Outcome, Phase, Process, TransferAction, Value};

/// A history with fewer commits proves too little.
const COMMITS_MIN: u64 = 10;

/// A violation of the promises of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A reader finished with only a part of a transfer.
    Torn,
    /// A reader received an entry of an aborted or abandoned transfer.
    AbortedRead,
    /// A reader received an entry before its commit was requested.
    UncommittedRead,
    /// A reader received an entry twice.
    Duplicate,
    /// A reader finished without a transfer whose commit was acknowledged.
    LostCommit,
    /// A transfer with an unknown outcome reached one reader, and another finished without it.
    InconsistentOutcome,
    /// Two readers received one entry at different offsets.
    InconsistentOffset,
    /// A reader received a partition's offsets, or a producer's transfers in it, out of order.
    Reordered,
    /// A reader received an entry that no producer sent.
    Phantom,
    /// A replaced producer's commit was acknowledged.
    FencedCommit,
    /// The balances of a finished reader do not add up to zero.
    Unbalanced,
    /// A transaction is still open after the faults and its timeout.
    StillOpen,
}

impl Anomaly {
    /// Every anomaly, in the order of reports.
    pub const ALL: [Anomaly; 12] = [
        Anomaly::Torn,
        Anomaly::AbortedRead,
        Anomaly::UncommittedRead,
        Anomaly::Duplicate,
        Anomaly::LostCommit,
        Anomaly::InconsistentOutcome,
        Anomaly::InconsistentOffset,
        Anomaly::Reordered,
        Anomaly::Phantom,
        Anomaly::FencedCommit,
        Anomaly::Unbalanced,
        Anomaly::StillOpen,
    ];

    /// Returns the anomaly's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Anomaly::Torn => "torn transfers",
            Anomaly::AbortedRead => "aborted reads",
            Anomaly::UncommittedRead => "uncommitted reads",
            Anomaly::Duplicate => "duplicates",
            Anomaly::LostCommit => "lost commits",
            Anomaly::InconsistentOutcome => "inconsistent outcomes",
            Anomaly::InconsistentOffset => "inconsistent offsets",
            Anomaly::Reordered => "reordered reads",
            Anomaly::Phantom => "phantoms",
            Anomaly::FencedCommit => "fenced commits",
            Anomaly::Unbalanced => "unbalanced readers",
            Anomaly::StillOpen => "open transactions",
        }
    }
}

/// The totals of a history of transfers, and its anomalies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransferReport {
    /// Transfers whose commit was acknowledged.
    pub committed: u64,
    /// Transfers that were aborted, on purpose or by a fault.
    pub aborted: u64,
    /// Transfers whose producer was dropped or replaced.
    pub abandoned: u64,
    /// Transfers whose outcome is unknown.
    pub unknown: u64,
    /// Those of `unknown` that a reader received.
    pub unknown_committed: u64,
    /// The sum of all balances in the final read, if that finished. Every account starts at zero.
    pub balance_sum: Option<i64>,
    /// Why the history proves too little, one sentence each.
    pub shortfalls: Vec<String>,
    findings: BTreeMap<Anomaly, Findings>,
}

impl TransferReport {
    /// Returns whether the history has no anomaly, and enough happened in it.
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty() && self.shortfalls.is_empty()
    }

    /// Returns how often an anomaly occurred.
    pub fn count(&self, anomaly: Anomaly) -> u64 {
        self.findings.get(&anomaly).map_or(0, |found| found.count)
    }

    /// Returns the first occurrences of an anomaly, one sentence each.
    pub fn examples(&self, anomaly: Anomaly) -> &[String] {
        self.findings.get(&anomaly).map_or(&[], |found| &found.examples)
    }

    /// Returns the anomalies that occurred.
    pub fn anomalies(&self) -> Vec<Anomaly> {
        self.findings.keys().copied().collect()
    }

    fn add(&mut self, anomaly: Anomaly, describe: impl FnOnce() -> String) {
        self.findings.entry(anomaly).or_default().add(describe);
    }
}

/// Checks a history of transfers. It ignores all other operations.
#[derive(Debug, Default)]
pub struct TransferChecker {
    transfers: BTreeMap<Value, Transfer>,
    readers: BTreeMap<Process, Reader>,
    report: TransferReport,
}

#[derive(Debug, Default)]
struct Transfer {
    entries: Vec<Entry>,
    is_stored: bool,
    is_commit_requested: bool,
    /// `None` counts as unknown if the commit was requested, and otherwise as abandoned.
    outcome: Option<Outcome>,
    receipts: Vec<Receipt>,
}

/// The first time that a reader received an entry.
#[derive(Debug, Clone, Copy)]
struct Receipt {
    reader: Process,
    account: u32,
    position: (PartitionIndex, Offset),
    is_before_commit: bool,
}

#[derive(Debug, Default)]
struct Reader {
    balance_sum: i64,
    last_offsets: BTreeMap<PartitionIndex, Offset>,
    /// The last transfer, by partition and producer.
    last_transfers: BTreeMap<(PartitionIndex, u32), Value>,
    finished: Option<Phase>,
}

impl TransferChecker {
    /// Observes the next operation of the history.
    pub fn observe(&mut self, operation: &Operation) {
        let Action::Transfer(action) = &operation.action else { return };
        match action {
            TransferAction::Begin(id, entries) => self.transfer(*id).entries.clone_from(entries),
            TransferAction::Stored(id) => self.transfer(*id).is_stored = true,
            TransferAction::Commit(id) => self.transfer(*id).is_commit_requested = true,
            TransferAction::End(id, outcome) => {
                if *self.transfer(*id).outcome.get_or_insert(*outcome) != *outcome {
                    self.report.add(Anomaly::FencedCommit, || {
                        format!("transfer {id} was committed after its producer had been replaced")
                    });
                }
            }
            TransferAction::Read(_, partition, reads) => {
                reads.iter().for_each(|read| self.observe_read(operation.process, *partition, *read));
            }
            TransferAction::Finished(phase) => {
                self.readers.entry(operation.process).or_default().finished = Some(*phase);
            }
            TransferAction::StillOpen(text) => self.report.add(Anomaly::StillOpen, || text.clone()),
        }
    }

    /// Returns the entries of a transfer that has begun.
    pub fn entries(&self, transfer: Value) -> &[Entry] {
        self.transfers.get(&transfer).map_or(&[], |transfer| &transfer.entries)
    }

    /// Returns why the transfers so far prove too little, one sentence each.
    pub fn load_shortfalls(&self) -> Vec<String> {
        let ended_as = |outcome| self.transfers.values().filter(move |found| found.outcome == Some(outcome));
        let was_stored = |outcome| ended_as(outcome).any(|found| found.is_stored);
        let too_few = format!("fewer than {COMMITS_MIN} transfers were committed");
        let conditions = [
            (ended_as(Outcome::Committed).count() as u64 >= COMMITS_MIN, too_few.as_str()),
            (was_stored(Outcome::Aborted), "no transfer was aborted after its entries were stored"),
            (was_stored(Outcome::Abandoned), "no transfer was abandoned after its entries were stored"),
        ];
        conditions.into_iter().filter(|(is_met, _)| !is_met).map(|(_, text)| text.to_owned()).collect()
    }

    /// Returns the verdict on all observed operations.
    pub fn finish(mut self) -> TransferReport {
        self.report.shortfalls = self.load_shortfalls();
        let TransferChecker { transfers, mut readers, mut report } = self;
        readers.retain(|_, reader| reader.finished.is_some());
        let finished: Vec<Process> = readers.keys().copied().collect();
        for (id, transfer) in &transfers {
            transfer.count(&mut report);
            transfer.check_visibility(*id, &mut report);
            transfer.check_completeness(*id, &finished, &mut report);
        }
        for (process, reader) in &readers {
            let sum = reader.balance_sum;
            if sum != 0 {
                report
                    .add(Anomaly::Unbalanced, || format!("the balances of reader {process} add up to {sum}"));
            }
            if reader.finished == Some(Phase::Final) {
                report.balance_sum = Some(sum);
            }
        }
        let has_finished = |phase| readers.values().any(|reader| reader.finished == Some(phase));
        let conditions = [
            (has_finished(Phase::Live), "no live reader reached the end"),
            (has_finished(Phase::Final), "the final read did not reach the end"),
        ];
        let unmet = conditions.into_iter().filter(|(is_met, _)| !is_met);
        report.shortfalls.extend(unmet.map(|(_, text)| text.to_owned()));
        report
    }

    fn transfer(&mut self, id: Value) -> &mut Transfer {
        self.transfers.entry(id).or_default()
    }

    fn observe_read(&mut self, process: Process, partition: PartitionIndex, read: EntryRead) {
        let EntryRead { offset, transfer: id, entry } = read;
        let describe = |why: &str| {
            format!(
                "partition {partition} offset {offset}: reader {process} received {entry} of transfer {id}{why}"
            )
        };
        let reader = self.readers.entry(process).or_default();
        reader.balance_sum += i64::from(entry.amount);
        let last_offset = reader.last_offsets.insert(partition, offset);
        let Some(transfer) = self.transfers.get_mut(&id).filter(|found| found.entries.contains(&entry))
        else {
            return self.report.add(Anomaly::Phantom, || describe(", which no producer sent"));
        };
        let earlier = || transfer.receipts.iter().filter(|receipt| receipt.account == entry.account);
        if earlier().any(|receipt| receipt.reader == process) {
            return self.report.add(Anomaly::Duplicate, || describe(" again"));
        }
        let position = (partition, offset);
        if let Some(other) = earlier().find(|receipt| receipt.position != position) {
            self.report.add(Anomaly::InconsistentOffset, || {
                describe(&format!(", and reader {} at offset {}", other.reader, other.position.1))
            });
        }
        let last_transfer = reader.last_transfers.insert((partition, id.producer), id);
        if last_offset >= Some(offset) || last_transfer > Some(id) {
            self.report.add(Anomaly::Reordered, || describe(" after a later one"));
        }
        let is_before_commit = !transfer.is_commit_requested;
        transfer.receipts.push(Receipt {
            reader: process,
            account: entry.account,
            position,
            is_before_commit,
        });
    }
}

impl Transfer {
    fn outcome(&self) -> Outcome {
        self.outcome.unwrap_or(if self.is_commit_requested { Outcome::Unknown } else { Outcome::Abandoned })
    }

    fn count(&self, report: &mut TransferReport) {
        match self.outcome() {
            Outcome::Committed => report.committed += 1,
            Outcome::Aborted => report.aborted += 1,
            Outcome::Abandoned => report.abandoned += 1,
            Outcome::Unknown => {
                report.unknown += 1;
                report.unknown_committed += u64::from(!self.receipts.is_empty());
            }
        }
    }

    /// Checks that no reader received an entry that it should not have.
    fn check_visibility(&self, id: Value, report: &mut TransferReport) {
        let outcome = self.outcome();
        let (anomaly, receipt, why) = match outcome {
            Outcome::Aborted | Outcome::Abandoned => (Anomaly::AbortedRead, self.receipts.first(), ""),
            Outcome::Committed | Outcome::Unknown => {
                let early = self.receipts.iter().find(|receipt| receipt.is_before_commit);
                (Anomaly::UncommittedRead, early, " before its commit was requested")
            }
        };
        let Some(Receipt { reader, position: (partition, offset), .. }) = receipt else { return };
        report.add(anomaly, || {
            let outcome = outcome.name();
            format!("partition {partition} offset {offset}: reader {reader} received transfer {id} ({outcome}){why}")
        });
    }

    /// Checks that each finished reader has the whole transfer, or may have none of it.
    fn check_completeness(&self, id: Value, finished: &[Process], report: &mut TransferReport) {
        let (outcome, all) = (self.outcome(), self.entries.len());
        let received =
            |reader: &Process| self.receipts.iter().filter(|receipt| receipt.reader == *reader).count();
        if let Some(reader) = finished.iter().find(|reader| (1..all).contains(&received(reader))) {
            report.add(Anomaly::Torn, || {
                let (count, outcome) = (received(reader), outcome.name());
                format!("reader {reader} received {count} of the {all} entries of transfer {id} ({outcome})")
            });
        }
        let Some(reader) = finished.iter().find(|reader| received(reader) == 0) else { return };
        match (outcome, self.receipts.first()) {
            (Outcome::Committed, _) => report.add(Anomaly::LostCommit, || {
                format!("transfer {id} was committed, and reader {reader} did not receive it")
            }),
            (Outcome::Unknown, Some(other)) => report.add(Anomaly::InconsistentOutcome, || {
                format!("reader {} received transfer {id}, and reader {reader} did not", other.reader)
            }),
            _ => {}
        }
    }
}

/// Checks a whole history of transfers.
pub fn check_transfers<'a>(history: impl IntoIterator<Item = &'a Operation>) -> TransferReport {
    let mut checker = TransferChecker::default();
    history.into_iter().for_each(|operation| checker.observe(operation));
    checker.finish()
}
