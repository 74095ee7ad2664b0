//! A history: the clients' requests, responses and reads, in the order in which they happened.
//!
//! Every operation is one line of text, so that the history of a failed run can be read, searched and checked again:
//! ```text
//! INDEX MICROSECONDS PROCESS KIND   ACTION
//! 4     120533       2       invoke send 5a…-3 2:17
//! 9     124870       2       ok     send 5a…-3 2:17 at 400 epoch 3
//! 11    130001       5       ok     poll live 5a…-3 400=2:17 401=1:9
//! ```
//! The completion of a send repeats its value, because one process may have many sends in flight.

mod applications;
mod transfers;

pub use applications::{ApplicationAction, KeyOffset, Layout, SendDetails};
pub use transfers::{Entry, EntryRead, Outcome, TransferAction};

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::time::Duration;

use quire_protocol::frame::Chain;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition};

/// A logical client, as in Jepsen: a producer, a consumer or a replica reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process(pub u32);

/// The identity of a record. Every record that is sent has a different one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value {
    /// The producer that sent the record.
    pub producer: u32,
    /// How many records the same producer sent before this record.
    pub counter: u64,
}

impl Value {
    /// Returns a value for a corrupt record, which no producer sends. Equal bytes must have equal `digest`s.
    pub fn unreadable(digest: u64) -> Value {
        Value { producer: u32::MAX, counter: digest }
    }
}

/// The type of an operation, as in Jepsen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The request was issued.
    Invoke,
    /// The operation definitely took effect.
    Ok,
    /// The operation definitely did not take effect.
    Fail,
    /// Its outcome is unknown, or it is not a client request.
    Info,
}

/// The phase of the drill in which a poll happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// During the load and the faults.
    Live,
    /// Afterwards, when every partition is read again from its start.
    Final,
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Phase::Live => "live",
            Phase::Final => "final",
        }
    }
}

/// One record as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read {
    /// The record's offset.
    pub offset: Offset,
    /// The record's value.
    pub value: Value,
}

/// The content of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// A value is appended to a partition.
    Send {
        partition: TopicPartition,
        value: Value,
        /// The assigned offset; only for `Ok`. Kafka's clients can also report a success without an offset.
        offset: Option<Offset>,
        /// The leader epoch in the acknowledgement; only for `Ok`.
        epoch: Option<LeaderEpoch>,
        details: SendDetails,
    },
    /// A process starts reading a partition at an offset, with no records buffered.
    Seek {
        partition: TopicPartition,
        /// The next offset that the consumer should receive.
        offset: Offset,
    },
    /// Records that a process received, in order, from a partition assigned only to it. Without an earlier
    /// seek, the first poll may start at any offset.
    Poll {
        partition: TopicPartition,
        /// The phase of the drill.
        phase: Phase,
        records: Vec<Read>,
    },
    /// Records of one replica below the high watermark, in order. One pass over a replica yields many.
    Replica {
        partition: TopicPartition,
        /// The replica's broker.
        broker: BrokerId,
        records: Vec<Read>,
    },
    /// A frame (a stored batch) of one replica below the high watermark. Its records are reported separately.
    Frame {
        partition: TopicPartition,
        /// The replica's broker.
        broker: BrokerId,
        /// The frame's base offset.
        offset: Offset,
        /// The leader epoch in which the frame was appended.
        epoch: LeaderEpoch,
        /// The hash of the partition's history up to and including this frame.
        chain: Chain,
    },
    /// Ends a pass over a replica: all of its records from `from` to `to` have been reported.
    ReplicaRead {
        partition: TopicPartition,
        /// The replica's broker.
        broker: BrokerId,
        /// The replica's log start offset.
        from: Offset,
        /// The replica's high watermark.
        to: Offset,
    },
    /// Records below this offset are deleted, and no later read may return them.
    LogStart {
        partition: TopicPartition,
        /// The log start offset.
        offset: Offset,
    },
    /// An operation of a drill with transactions.
    Transfer(TransferAction),
    /// An operation of an application with transactions, groups or keys.
    Application(ApplicationAction),
    /// A comment, such as the start or end of a fault.
    Note(String),
}

/// One entry of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The operation's position in the history, from 0.
    pub index: u64,
    /// Time since the history started.
    pub time: Duration,
    /// The process that performed the operation.
    pub process: Process,
    /// Whether the operation is a request or an outcome.
    pub kind: Kind,
    /// The operation's content.
    pub action: Action,
}

/// Numbers operations and writes them out. This numbering defines the order of the history.
#[derive(Debug)]
pub struct Recorder<W> {
    next_index: u64,
    writer: W,
}

impl<W: Write> Recorder<W> {
    /// Creates a recorder that writes one line per operation.
    pub fn new(writer: W) -> Recorder<W> {
        Recorder { next_index: 0, writer }
    }

    /// Assigns the next index to an operation and writes it.
    pub fn record(
        &mut self,
        time: Duration,
        process: Process,
        kind: Kind,
        action: Action,
    ) -> io::Result<Operation> {
        let operation = Operation { index: self.next_index, time, process, kind, action };
        self.next_index += 1;
        writeln!(self.writer, "{operation}")?;
        Ok(operation)
    }

    /// Flushes the writer.
    pub fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.producer, self.counter)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Invoke => "invoke",
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info => "info",
        })
    }
}

impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.offset, self.value)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, records: &[Read]| {
            records.iter().try_for_each(|record| write!(f, " {record}"))
        };
        match self {
            Action::Send { partition, value, offset, epoch, details } => {
                write!(f, "send {partition} {value}")?;
                offset.iter().try_for_each(|offset| write!(f, " at {offset}"))?;
                epoch.iter().try_for_each(|epoch| write!(f, " epoch {epoch}"))?;
                details.fmt(f)
            }
            Action::Seek { partition, offset } => write!(f, "seek {partition} {offset}"),
            Action::Poll { partition, phase, records } => {
                write!(f, "poll {} {partition}", phase.name())?;
                list(f, records)
            }
            Action::Replica { partition, broker, records } => {
                write!(f, "replica {partition} {broker}")?;
                list(f, records)
            }
            Action::Frame { partition, broker, offset, epoch, chain } => {
                write!(f, "frame {partition} {broker} {offset} {epoch} {chain}")
            }
            Action::ReplicaRead { partition, broker, from, to } => {
                write!(f, "replica-read {partition} {broker} {from} {to}")
            }
            Action::LogStart { partition, offset } => write!(f, "log-start {partition} {offset}"),
            Action::Transfer(action) => write!(f, "transfer {action}"),
            Action::Application(action) => action.fmt(f),
            Action::Note(text) => write!(f, "note {}", text.replace('\n', " ")),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { index, time, process, kind, action } = self;
        write!(f, "{index} {} {process} {kind} {action}", time.as_micros())
    }
}

/// A line that cannot be parsed as an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a line of a history: {0:?}")]
pub struct InvalidOperation(String);

impl FromStr for Operation {
    type Err = InvalidOperation;

    fn from_str(line: &str) -> Result<Operation, InvalidOperation> {
        parse(line).ok_or_else(|| InvalidOperation(line.chars().take(120).collect()))
    }
}

fn parse(line: &str) -> Option<Operation> {
    let mut words = line.splitn(5, ' ');
    let index = words.next()?.parse().ok()?;
    let time = Duration::from_micros(words.next()?.parse().ok()?);
    let process = Process(words.next()?.parse().ok()?);
    let kind = match words.next()? {
        "invoke" => Kind::Invoke,
        "ok" => Kind::Ok,
        "fail" => Kind::Fail,
        "info" => Kind::Info,
        _ => return None,
    };
    Some(Operation { index, time, process, kind, action: parse_action(words.next()?)? })
}

fn parse_action(text: &str) -> Option<Action> {
    let (name, rest) = text.split_once(' ')?;
    if name == "note" {
        return Some(Action::Note(rest.to_owned()));
    }
    if name == "transfer" {
        return TransferAction::parse(rest).map(Action::Transfer);
    }
    if let Some(action) = ApplicationAction::parse(text) {
        return Some(Action::Application(action));
    }
    let mut words = rest.split(' ');
    let phase = match name {
        "poll" => Some(if words.next()? == "live" { Phase::Live } else { Phase::Final }),
        _ => None,
    };
    let partition = parse_partition(words.next()?)?;
    let action = match name {
        "send" => {
            let value = parse_value(words.next()?)?;
            let (mut offset, mut epoch, mut details) = (None, None, SendDetails::PLAIN);
            while let Some(word) = words.next() {
                match word {
                    "at" if offset.is_none() && epoch.is_none() => {
                        offset = Some(parse_offset(words.next()?)?);
                    }
                    "epoch" if epoch.is_none() => epoch = Some(parse_epoch(words.next()?)?),
                    _ => details.parse(word, &mut words)?,
                }
            }
            Action::Send { partition, value, offset, epoch, details }
        }
        "seek" => Action::Seek { partition, offset: parse_offset(words.next()?)? },
        "log-start" => Action::LogStart { partition, offset: parse_offset(words.next()?)? },
        "poll" => {
            let records = words.by_ref().map(parse_read).collect::<Option<_>>()?;
            Action::Poll { partition, phase: phase?, records }
        }
        "replica" => {
            let broker = BrokerId(words.next()?.parse().ok()?);
            let records = words.by_ref().map(parse_read).collect::<Option<_>>()?;
            Action::Replica { partition, broker, records }
        }
        "frame" => {
            let broker = BrokerId(words.next()?.parse().ok()?);
            let (offset, epoch) = (parse_offset(words.next()?)?, parse_epoch(words.next()?)?);
            let chain = parse_chain(words.next()?)?;
            Action::Frame { partition, broker, offset, epoch, chain }
        }
        "replica-read" => {
            let broker = BrokerId(words.next()?.parse().ok()?);
            let (from, to) = (parse_offset(words.next()?)?, parse_offset(words.next()?)?);
            Action::ReplicaRead { partition, broker, from, to }
        }
        _ => return None,
    };
    words.next().is_none().then_some(action)
}

fn parse_partition(word: &str) -> Option<TopicPartition> {
    let (topic, partition) = word.split_once('-')?;
    let partition = quire_protocol::PartitionIndex(partition.parse().ok()?);
    Some(TopicPartition { topic: topic.parse().ok()?, partition })
}

fn parse_value(word: &str) -> Option<Value> {
    let (producer, counter) = word.split_once(':')?;
    Some(Value { producer: producer.parse().ok()?, counter: counter.parse().ok()? })
}

fn parse_offset(word: &str) -> Option<Offset> {
    word.parse().ok().map(Offset)
}

fn parse_epoch(word: &str) -> Option<LeaderEpoch> {
    word.parse().ok().map(LeaderEpoch)
}

fn parse_chain(word: &str) -> Option<Chain> {
    let mut chain = Chain::START;
    let digits = word.as_bytes().as_chunks::<2>().0.iter().map(|pair| std::str::from_utf8(pair).ok());
    for (byte, digits) in chain.0.iter_mut().zip(digits) {
        *byte = u8::from_str_radix(digits?, 16).ok()?;
    }
    // The round trip rejects a wrong length and non-canonical digits.
    (chain.to_string() == word).then_some(chain)
}

fn parse_read(word: &str) -> Option<Read> {
    let (offset, value) = word.split_once('=')?;
    Some(Read { offset: parse_offset(offset)?, value: parse_value(value)? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    fn partition() -> impl Strategy<Value = TopicPartition> {
        (any::<[u8; 16]>(), any::<u32>()).prop_map(|(topic, partition)| TopicPartition {
            topic: TopicId(topic),
            partition: PartitionIndex(partition),
        })
    }

    fn value() -> impl Strategy<Value = Value> {
        (any::<u32>(), any::<u64>()).prop_map(|(producer, counter)| Value { producer, counter })
    }

    fn any_reads() -> impl Strategy<Value = Vec<Read>> {
        let read =
            (any::<u64>().prop_map(Offset), value()).prop_map(|(offset, value)| Read { offset, value });
        proptest::collection::vec(read, 0..4)
    }

    fn any_action() -> impl Strategy<Value = Action> {
        let offset = || any::<u64>().prop_map(Offset);
        let broker = || any::<u32>().prop_map(BrokerId);
        let epoch = || any::<u32>().prop_map(LeaderEpoch);
        let phase = prop_oneof![Just(Phase::Live), Just(Phase::Final)];
        prop_oneof![
            (partition(), value(), proptest::option::of(offset()), proptest::option::of(epoch())).prop_map(
                |(partition, value, offset, epoch)| Action::Send {
                    partition,
                    value,
                    offset,
                    epoch,
                    details: SendDetails::PLAIN
                }
            ),
            (partition(), offset()).prop_map(|(partition, offset)| Action::Seek { partition, offset }),
            (partition(), phase, any_reads()).prop_map(|(partition, phase, records)| Action::Poll {
                partition,
                phase,
                records
            }),
            (partition(), broker(), any_reads()).prop_map(|(partition, broker, records)| Action::Replica {
                partition,
                broker,
                records
            }),
            (partition(), broker(), offset(), epoch(), any::<[u8; 32]>()).prop_map(
                |(partition, broker, offset, epoch, chain)| Action::Frame {
                    partition,
                    broker,
                    offset,
                    epoch,
                    chain: Chain(chain)
                }
            ),
            (partition(), broker(), offset(), offset()).prop_map(|(partition, broker, from, to)| {
                Action::ReplicaRead { partition, broker, from, to }
            }),
            (partition(), offset()).prop_map(|(partition, offset)| Action::LogStart { partition, offset }),
            "[a-z0-9 ]{0,20}".prop_map(Action::Note),
        ]
    }

    proptest! {
        #[test]
        fn operation_round_trips_through_text(index: u64, micros in 0u64..1 << 50, process: u32, action in any_action(), kind in 0..4) {
            let kind = [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info][kind as usize];
            let time = Duration::from_micros(micros);
            let operation = Operation { index, time, process: Process(process), kind, action };
            prop_assert_eq!(operation.to_string().parse::<Operation>(), Ok(operation));
        }

        #[test]
        fn parse_never_panics(line in ".{0,60}") {
            let _ = line.parse::<Operation>();
        }

        #[test]
        fn transfer_parse_never_panics(text in "(begin|end|read|finished) (live|1:2|)[0-9 :=/-]{0,30}") {
            let _ = TransferAction::parse(&text);
        }
    }

    #[test]
    fn operations_are_numbered_in_order() {
        let mut recorder = Recorder::new(Vec::new());
        for text in ["one", "two"] {
            let note = Action::Note(text.to_owned());
            recorder.record(Duration::from_millis(1), Process(7), Kind::Info, note).expect("memory");
        }
        assert_eq!(
            String::from_utf8_lossy(&recorder.writer),
            "0 1000 7 info note one\n1 1000 7 info note two\n"
        );
    }
}
