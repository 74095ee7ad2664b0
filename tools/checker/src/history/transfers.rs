//! The operations of a drill with transactions. Each transfer between accounts is one transaction.
//!
//! ```text
//! 7  120533 2   invoke transfer begin 2:17 5/-40 11/40
//! 9  124870 2   info   transfer stored 2:17
//! 10 124902 2   invoke transfer commit 2:17
//! 14 129377 2   ok     transfer end 2:17 committed
//! 15 130001 100 ok     transfer read live 3 400=2:17/11/40
//! ```

use std::fmt;

use quire_protocol::{Offset, PartitionIndex};

use super::{Kind, Phase, Value, parse_offset, parse_value};

/// A change of one account's balance. It is one record, and the entries of a transfer add up to zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub account: u32,
    /// The amount that the account receives; negative if it pays.
    pub amount: i32,
}

impl Entry {
    /// Parses `ACCOUNT/AMOUNT`.
    pub fn parse(text: &str) -> Option<Entry> {
        let (account, amount) = text.split_once('/')?;
        Some(Entry { account: account.parse().ok()?, amount: amount.parse().ok()? })
    }

    /// Returns the account's partition in a topic with this many partitions.
    pub fn partition(self, partitions: u32) -> PartitionIndex {
        PartitionIndex(self.account % partitions)
    }
}

/// One entry as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryRead {
    /// The record's offset.
    pub offset: Offset,
    /// The transfer that the record belongs to.
    pub transfer: Value,
    pub entry: Entry,
}

/// The outcome of a transaction, as its producer saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The commit was acknowledged.
    Committed,
    /// The producer aborted it, or its commit reported an abort.
    Aborted,
    /// The producer was dropped or replaced before it requested a commit.
    Abandoned,
    /// A commit was requested, and no response reported its result.
    Unknown,
}

impl Outcome {
    const ALL: [Outcome; 4] = [Outcome::Committed, Outcome::Aborted, Outcome::Abandoned, Outcome::Unknown];

    /// Returns the outcome's name in histories and reports.
    pub fn name(self) -> &'static str {
        match self {
            Outcome::Committed => "committed",
            Outcome::Aborted => "aborted",
            Outcome::Abandoned => "abandoned",
            Outcome::Unknown => "unknown",
        }
    }

    pub(super) fn parse(word: &str) -> Option<Outcome> {
        Outcome::ALL.into_iter().find(|outcome| outcome.name() == word)
    }
}

/// An operation of a transactional producer or a committed reader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferAction {
    /// A producer begins a transfer with these entries.
    Begin(Value, Vec<Entry>),
    /// A broker acknowledged entries of the transfer, so they are in the log whatever the outcome.
    Stored(Value),
    /// The producer requests the commit.
    Commit(Value),
    /// The transfer ends. An abandoned transfer ends a second time if its replaced producer commits it.
    End(Value, Outcome),
    /// A reader received these entries from a partition, in order.
    Read(Phase, PartitionIndex, Vec<EntryRead>),
    /// A reader reached the end of every partition, after all transactions had ended.
    Finished(Phase),
    /// A transaction is still open after the faults and its timeout. The text says where.
    StillOpen(String),
}

impl TransferAction {
    /// Returns the type of the operation.
    pub fn kind(&self) -> Kind {
        match self {
            TransferAction::Begin(..) | TransferAction::Commit(_) => Kind::Invoke,
            TransferAction::End(_, Outcome::Committed)
            | TransferAction::Read(..)
            | TransferAction::Finished(_) => Kind::Ok,
            TransferAction::End(_, Outcome::Aborted | Outcome::Abandoned) => Kind::Fail,
            TransferAction::End(_, Outcome::Unknown)
            | TransferAction::Stored(_)
            | TransferAction::StillOpen(_) => Kind::Info,
        }
    }

    pub(super) fn parse(text: &str) -> Option<TransferAction> {
        let (name, rest) = text.split_once(' ')?;
        let mut words = rest.split(' ');
        let first = words.next()?;
        let phase = [Phase::Live, Phase::Final].into_iter().find(|phase| phase.name() == first);
        let action = match name {
            "still-open" => return Some(TransferAction::StillOpen(rest.to_owned())),
            "begin" => {
                let entries = words.by_ref().map(Entry::parse).collect::<Option<_>>()?;
                TransferAction::Begin(parse_value(first)?, entries)
            }
            "stored" => TransferAction::Stored(parse_value(first)?),
            "commit" => TransferAction::Commit(parse_value(first)?),
            "end" => TransferAction::End(parse_value(first)?, Outcome::parse(words.next()?)?),
            "read" => {
                let partition = PartitionIndex(words.next()?.parse().ok()?);
                let reads = words.by_ref().map(parse_read).collect::<Option<_>>()?;
                TransferAction::Read(phase?, partition, reads)
            }
            "finished" => TransferAction::Finished(phase?),
            _ => return None,
        };
        words.next().is_none().then_some(action)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.account, self.amount)
    }
}

impl fmt::Display for TransferAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TransferAction::Begin(transfer, entries) => {
                write!(f, "begin {transfer}")?;
                entries.iter().try_for_each(|entry| write!(f, " {entry}"))
            }
            TransferAction::Stored(transfer) => write!(f, "stored {transfer}"),
            TransferAction::Commit(transfer) => write!(f, "commit {transfer}"),
            TransferAction::End(transfer, outcome) => write!(f, "end {transfer} {}", outcome.name()),
            TransferAction::Read(phase, partition, reads) => {
                write!(f, "read {} {partition}", phase.name())?;
                reads
                    .iter()
                    .try_for_each(|read| write!(f, " {}={}/{}", read.offset, read.transfer, read.entry))
            }
            TransferAction::Finished(phase) => write!(f, "finished {}", phase.name()),
            TransferAction::StillOpen(text) => write!(f, "still-open {}", text.replace('\n', " ")),
        }
    }
}

fn parse_read(word: &str) -> Option<EntryRead> {
    let (offset, rest) = word.split_once('=')?;
    let (transfer, entry) = rest.split_once('/')?;
    Some(EntryRead {
        offset: parse_offset(offset)?,
        transfer: parse_value(transfer)?,
        entry: Entry::parse(entry)?,
    })
}
