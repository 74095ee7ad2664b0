//! The operations of applications: transactions, groups, compacted topics and conditional appends. `quire drill` records none of them.
//!
//! ```text
//! 0  0      0 info   layout 5a…-3 gaps
//! 1  0      9 info   must-read 5a…-3 0
//! 4  120533 2 invoke send 5a…-3 2:17 key 5 in 2:16 in-order
//! 10 124902 2 invoke commit 2:16
//! 14 129377 2 ok     end 2:16 committed
//! 15 130001 4 ok     delivered 5a…-3 9 400=2:17
//! ```

use std::fmt;

use quire_protocol::{Offset, TopicId, TopicPartition};

use super::{Outcome, Process, Read, Value, parse_offset, parse_partition, parse_read, parse_value};

/// The properties of a record that change the promises for it. Only the invocation of a send has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendDetails {
    pub key: Option<u64>,
    pub is_tombstone: bool,
    pub transaction: Option<Value>,
    /// The record of another topic that this record copies.
    pub source: Option<Value>,
    /// For a conditional append, the expected offset of the key's last record.
    pub expected: Option<KeyOffset>,
    /// The record must be stored after its producer's earlier ones, even if none of them is acknowledged.
    pub is_ordered: bool,
    /// The record may be stored more than once, also in other partitions.
    pub may_repeat: bool,
}

/// The offset of a key's last record, if the key has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyOffset(pub Option<Offset>);

/// Which of a partition's offsets a reader receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Layout {
    /// Every offset from the log start on.
    #[default]
    Dense,
    /// Every committed record. Markers and aborted records leave gaps.
    Gaps,
    /// At least the last committed record of each key, unless that is a tombstone.
    Compacted,
}

/// An operation of an application, or a declaration of what the application expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplicationAction {
    /// Declares a partition's layout, before its first read.
    Layout(TopicPartition, Layout),
    /// Declares that this process must receive the partition's records from this offset on. It precedes the process's reads.
    MustRead(TopicPartition, Offset),
    /// Declares that `to` must end with exactly one copy of each record of `from`.
    MustCopy { from: TopicId, to: TopicId },
    /// The producer requests a transaction's commit. A transaction without this request is aborted.
    Commit(Value),
    /// The producer has learned a transaction's outcome.
    End(Value, Outcome),
    /// A member of a group got this partition.
    Assigned { partition: TopicPartition, group: Process },
    /// A member received a record. It counts as a read of the group, which may come in any order.
    Delivered { partition: TopicPartition, group: Process, read: Read },
    /// A broker confirmed a member's commit of this offset.
    Committed { partition: TopicPartition, group: Process, offset: Offset },
    /// A broker refused a conditional append, because the key's last record is at `current`.
    Conflict { value: Value, current: KeyOffset },
    /// A process asks for a key's last record.
    Get { partition: TopicPartition, key: u64 },
    /// The response to the process's last [`ApplicationAction::Get`].
    Got { partition: TopicPartition, read: Option<Read> },
}

impl SendDetails {
    /// The details of a record of an idempotent producer, without a key or a transaction.
    pub const PLAIN: SendDetails = SendDetails {
        key: None,
        is_tombstone: false,
        transaction: None,
        source: None,
        expected: None,
        is_ordered: false,
        may_repeat: false,
    };

    /// Reads the detail that starts with `word`.
    pub(super) fn parse<'a>(&mut self, word: &str, words: &mut impl Iterator<Item = &'a str>) -> Option<()> {
        match word {
            "key" => self.key = Some(words.next()?.parse().ok()?),
            "tombstone" => self.is_tombstone = true,
            "in" => self.transaction = Some(parse_value(words.next()?)?),
            "copies" => self.source = Some(parse_value(words.next()?)?),
            "expects" => self.expected = Some(KeyOffset::parse(words.next()?)?),
            "in-order" => self.is_ordered = true,
            "may-repeat" => self.may_repeat = true,
            _ => return None,
        }
        Some(())
    }
}

impl KeyOffset {
    fn parse(word: &str) -> Option<KeyOffset> {
        Some(KeyOffset(if word == "none" { None } else { Some(parse_offset(word)?) }))
    }
}

impl Layout {
    const ALL: [Layout; 3] = [Layout::Dense, Layout::Gaps, Layout::Compacted];

    fn name(self) -> &'static str {
        match self {
            Layout::Dense => "dense",
            Layout::Gaps => "gaps",
            Layout::Compacted => "compacted",
        }
    }
}

impl ApplicationAction {
    pub(super) fn parse(text: &str) -> Option<ApplicationAction> {
        let group = |word: &str| word.parse().ok().map(Process);
        let words: Vec<&str> = text.split(' ').collect();
        Some(match words[..] {
            ["layout", partition, name] => {
                let layout = Layout::ALL.into_iter().find(|layout| layout.name() == name)?;
                Self::Layout(parse_partition(partition)?, layout)
            }
            ["must-read", partition, from] => {
                Self::MustRead(parse_partition(partition)?, parse_offset(from)?)
            }
            ["must-copy", from, to] => Self::MustCopy { from: from.parse().ok()?, to: to.parse().ok()? },
            ["commit", transaction] => Self::Commit(parse_value(transaction)?),
            ["end", transaction, outcome] => Self::End(parse_value(transaction)?, Outcome::parse(outcome)?),
            ["assigned", partition, of] => {
                Self::Assigned { partition: parse_partition(partition)?, group: group(of)? }
            }
            ["delivered", partition, of, read] => Self::Delivered {
                partition: parse_partition(partition)?,
                group: group(of)?,
                read: parse_read(read)?,
            },
            ["committed", partition, of, offset] => Self::Committed {
                partition: parse_partition(partition)?,
                group: group(of)?,
                offset: parse_offset(offset)?,
            },
            ["conflict", value, current] => {
                Self::Conflict { value: parse_value(value)?, current: KeyOffset::parse(current)? }
            }
            ["get", partition, key] => {
                Self::Get { partition: parse_partition(partition)?, key: key.parse().ok()? }
            }
            ["got", partition, "none"] => Self::Got { partition: parse_partition(partition)?, read: None },
            ["got", partition, read] => {
                Self::Got { partition: parse_partition(partition)?, read: Some(parse_read(read)?) }
            }
            _ => return None,
        })
    }
}

/// Writes a space before each detail.
impl fmt::Display for SendDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.iter().try_for_each(|key| write!(f, " key {key}"))?;
        self.transaction.iter().try_for_each(|transaction| write!(f, " in {transaction}"))?;
        self.source.iter().try_for_each(|source| write!(f, " copies {source}"))?;
        self.expected.iter().try_for_each(|expected| write!(f, " expects {expected}"))?;

        let flags = [
            (self.is_tombstone, "tombstone"),
            (self.is_ordered, "in-order"),
            (self.may_repeat, "may-repeat"),
        ];
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, word)| write!(f, " {word}"))
    }
}

impl fmt::Display for KeyOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(offset) => offset.fmt(f),
            None => f.write_str("none"),
        }
    }
}

impl fmt::Display for ApplicationAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Layout(partition, layout) => write!(f, "layout {partition} {}", layout.name()),
            Self::MustRead(partition, from) => write!(f, "must-read {partition} {from}"),
            Self::MustCopy { from, to } => write!(f, "must-copy {from} {to}"),
            Self::Commit(transaction) => write!(f, "commit {transaction}"),
            Self::End(transaction, outcome) => write!(f, "end {transaction} {}", outcome.name()),
            Self::Assigned { partition, group } => write!(f, "assigned {partition} {group}"),
            Self::Delivered { partition, group, read } => write!(f, "delivered {partition} {group} {read}"),
            Self::Committed { partition, group, offset } => {
                write!(f, "committed {partition} {group} {offset}")
            }
            Self::Conflict { value, current } => write!(f, "conflict {value} {current}"),
            Self::Get { partition, key } => write!(f, "get {partition} {key}"),
            Self::Got { partition, read: Some(read) } => write!(f, "got {partition} {read}"),
            Self::Got { partition, read: None } => write!(f, "got {partition} none"),
        }
    }
}
