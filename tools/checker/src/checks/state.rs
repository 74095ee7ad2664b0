//! The state that several checks share: the outcome of each value, and the contents of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_protocol::{BrokerId, Offset, TopicPartition};

use super::{Event, EventContext};
use crate::history::{ApplicationAction, Layout, Outcome, Phase, Process, Read, SendDetails, Value};

/// A summary of the history so far.
#[derive(Debug, Default)]
pub(super) struct HistoryState {
    sent: BTreeMap<Value, SentValue>,
    partitions: BTreeMap<TopicPartition, Partition>,
    /// The next offset that each consumer should receive.
    positions: BTreeMap<(Process, TopicPartition), Offset>,
    /// A transaction that is not here has had no commit requested.
    outcomes: BTreeMap<Value, Outcome>,
    /// The transactions of which a record was read.
    read_transactions: BTreeSet<Value>,
    required_reads: BTreeMap<(Process, TopicPartition), RequiredRead>,
    lag_max: Duration,
}

/// The records of one partition that reached a process which must read them all.
#[derive(Debug)]
pub(super) struct RequiredRead {
    pub from: Offset,
    pub received: BTreeMap<Offset, Value>,
}

#[derive(Debug, Clone)]
pub(super) struct SentValue {
    pub process: Process,
    pub partition: TopicPartition,
    /// The index in the history at which the value's write was issued.
    pub invoked: u64,
    /// The highest offset of its partition that was acknowledged when it was sent.
    pub acknowledged_before: Option<Offset>,
    pub outcome: SendOutcome,
    /// The offset at which the value was first read.
    pub read_at: Option<Offset>,
    /// A permitted second copy at another offset sets neither of these flags.
    pub is_read: bool,
    pub is_read_finally: bool,
    /// `None` for a plain record, because a long drill keeps millions of these.
    details: Option<Box<SendDetails>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendOutcome {
    /// Not completed yet, which counts as [`SendOutcome::Unknown`].
    Pending,
    Acknowledged {
        offset: Offset,
        time: Duration,
    },
    AcknowledgedWithoutOffset,
    Refused,
    Unknown,
}

/// A partition's offsets.
#[derive(Debug, Default)]
pub(super) struct Partition {
    pub slots: BTreeMap<Offset, OffsetValues>,
    pub layout: Layout,
    pub log_start: Offset,
    /// The highest offset acknowledged.
    pub acknowledged: Option<Offset>,
    /// The first offset above everything read.
    pub read_end: Offset,
    /// The first offset above everything read in the final phase, if that has started.
    pub final_end: Option<Offset>,
}

/// The values observed at one offset. Only the first of each kind is kept: a different one is a violation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OffsetValues {
    pub acknowledged: Option<Value>,
    pub read: Option<Value>,
    pub is_read_finally: bool,
    pub replica: Option<(BrokerId, Value)>,
    /// Whether clients saw two different values.
    pub is_contested: bool,
}

/// Totals over all values.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub sent: u64,
    pub acknowledged: u64,
    pub refused: u64,
    pub unknown: u64,
    pub read_back: u64,
    pub lag_max: Duration,
}

impl HistoryState {
    pub fn sent(&self, value: Value) -> Option<&SentValue> {
        self.sent.get(&value)
    }

    /// Returns every value, ordered by producer and counter.
    pub fn all_sent(&self) -> impl Iterator<Item = (&Value, &SentValue)> {
        self.sent.iter()
    }

    pub fn partition(&self, partition: TopicPartition) -> Option<&Partition> {
        self.partitions.get(&partition)
    }

    pub fn all_partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.keys().copied()
    }

    pub fn layout(&self, partition: TopicPartition) -> Layout {
        self.partitions.get(&partition).map_or(Layout::Dense, |partition| partition.layout)
    }

    pub fn required_reads(&self) -> impl Iterator<Item = (&(Process, TopicPartition), &RequiredRead)> {
        self.required_reads.iter()
    }

    /// Returns whether the value's transaction was aborted, or ended without a request to commit.
    pub fn is_aborted(&self, sent: &SentValue) -> bool {
        let Some(transaction) = sent.details().transaction else { return false };
        !matches!(self.outcomes.get(&transaction), Some(Outcome::Committed | Outcome::Unknown))
    }

    /// Returns whether the value has no transaction, or a committed one. Any read settles an unknown outcome as a commit.
    pub fn is_committed(&self, sent: &SentValue) -> bool {
        let Some(transaction) = sent.details().transaction else { return true };
        match self.outcomes.get(&transaction) {
            Some(Outcome::Unknown) => self.read_transactions.contains(&transaction),
            outcome => outcome == Some(&Outcome::Committed),
        }
    }

    /// Returns whether compaction or retention may have deleted the value.
    pub fn may_be_deleted(&self, sent: &SentValue) -> bool {
        // A value without a known offset may be the partition's first.
        let offset = sent.offset().unwrap_or(Offset::ZERO);
        self.layout(sent.partition) == Layout::Compacted || offset < self.log_start(sent.partition)
    }

    /// Returns the committed records of a partition that were acknowledged with an offset or read, in order.
    pub fn committed_records(&self, partition: TopicPartition) -> impl Iterator<Item = (Read, &SentValue)> {
        let slots = self.partitions.get(&partition).into_iter().flat_map(|partition| &partition.slots);
        let records = slots.filter_map(|(offset, slot)| {
            let value = slot.client_value()?;
            Some((Read { offset: *offset, value }, self.sent(value)?))
        });
        records.filter(|(_, sent)| sent.outcome != SendOutcome::Refused && self.is_committed(sent))
    }

    pub fn slot(&self, partition: TopicPartition, offset: Offset) -> OffsetValues {
        let slot = self.partitions.get(&partition).and_then(|partition| partition.slots.get(&offset));
        slot.copied().unwrap_or_default()
    }

    pub fn log_start(&self, partition: TopicPartition) -> Offset {
        self.partitions.get(&partition).map_or(Offset::ZERO, |partition| partition.log_start)
    }

    /// Returns the next offset that this process should receive, if it has started reading.
    pub fn position(&self, process: Process, partition: TopicPartition) -> Option<Offset> {
        self.positions.get(&(process, partition)).copied()
    }

    pub fn tally(&self) -> Tally {
        let mut tally = Tally { lag_max: self.lag_max, ..Tally::default() };
        for sent in self.sent.values() {
            tally.sent += 1;
            match sent.outcome {
                SendOutcome::Acknowledged { .. } | SendOutcome::AcknowledgedWithoutOffset => {
                    tally.acknowledged += 1;
                    tally.read_back += u64::from(sent.read_at.is_some());
                }
                SendOutcome::Refused => tally.refused += 1,
                SendOutcome::Pending | SendOutcome::Unknown => tally.unknown += 1,
            }
        }
        tally
    }

    pub fn apply(&mut self, context: &EventContext, event: &Event) {
        match *event {
            Event::Invoked { partition, value, details } => {
                let acknowledged_before = self.partitions.entry(partition).or_default().acknowledged;
                self.sent.entry(value).or_insert(SentValue {
                    process: context.process,
                    partition,
                    invoked: context.index,
                    acknowledged_before,
                    outcome: SendOutcome::Pending,
                    read_at: None,
                    is_read: false,
                    is_read_finally: false,
                    details: (details != SendDetails::PLAIN).then(|| Box::new(details)),
                });
            }
            Event::Acknowledged { partition, value, offset, .. } => {
                self.complete_send(value, SendOutcome::Acknowledged { offset, time: context.time });
                let partition = self.partitions.entry(partition).or_default();
                partition.acknowledged = partition.acknowledged.max(Some(offset));
                let slot = partition.slots.entry(offset).or_default();
                slot.is_contested |= slot.read.is_some_and(|read| read != value);
                slot.acknowledged.get_or_insert(value);
            }
            Event::AcknowledgedWithoutOffset { value } => {
                self.complete_send(value, SendOutcome::AcknowledgedWithoutOffset)
            }
            Event::Refused { value } => self.complete_send(value, SendOutcome::Refused),
            Event::Unknown { value } => self.complete_send(value, SendOutcome::Unknown),
            Event::Seek { partition, offset } => {
                self.positions.insert((context.process, partition), offset);
            }
            Event::Read { partition, phase, read } => {
                self.positions.insert((context.process, partition), Offset(read.offset.0 + 1));
                self.read_value(context, phase, partition, read);
                if let Some(required) = self.required_reads.get_mut(&(context.process, partition)) {
                    required.received.insert(read.offset, read.value);
                }
                let partition = self.partitions.entry(partition).or_default();
                partition.read(phase, read.value, read.offset);
            }
            Event::Replica { partition, broker, read } => {
                let partition = self.partitions.entry(partition).or_default();
                let slot = partition.slots.entry(read.offset).or_default();
                slot.replica.get_or_insert((broker, read.value));
            }
            Event::Frame { .. } | Event::ReplicaRead { .. } => {}
            Event::LogStart { partition, offset } => {
                let partition = self.partitions.entry(partition).or_default();
                partition.log_start = partition.log_start.max(offset);
            }
            Event::Application(action) => self.apply_application(context, action),
        }
    }

    fn apply_application(&mut self, context: &EventContext, action: ApplicationAction) {
        match action {
            ApplicationAction::Layout(partition, layout) => {
                self.partitions.entry(partition).or_default().layout = layout
            }
            ApplicationAction::MustRead(partition, from) => {
                let required = RequiredRead { from, received: BTreeMap::new() };
                self.required_reads.entry((context.process, partition)).or_insert(required);
            }
            ApplicationAction::Commit(transaction) => {
                self.outcomes.entry(transaction).or_insert(Outcome::Unknown);
            }
            ApplicationAction::End(transaction, outcome) => {
                self.outcomes.insert(transaction, outcome);
            }
            _ => {}
        }
    }

    /// Records the outcome of a send. Only the first outcome counts.
    fn complete_send(&mut self, value: Value, outcome: SendOutcome) {
        if let Some(sent) = self.sent.get_mut(&value).filter(|sent| sent.outcome == SendOutcome::Pending) {
            sent.outcome = outcome;
        }
    }

    fn read_value(&mut self, context: &EventContext, phase: Phase, partition: TopicPartition, read: Read) {
        let Read { offset, value } = read;
        let Some(sent) = self.sent.get_mut(&value) else { return };
        self.read_transactions.extend(sent.details().transaction);

        // A permitted second copy does not replace the acknowledged one.
        let is_other_copy = match sent.outcome {
            SendOutcome::Acknowledged { offset: acknowledged, .. } => {
                (sent.partition, acknowledged) != (partition, offset)
            }
            _ => false,
        };
        let is_repeat = is_other_copy && sent.details().may_repeat;
        sent.is_read |= !is_repeat;
        sent.is_read_finally |= phase == Phase::Final && !is_repeat;
        if sent.read_at.replace(sent.read_at.unwrap_or(offset)).is_some() || phase == Phase::Final {
            return;
        }
        if let SendOutcome::Acknowledged { time, .. } = sent.outcome {
            self.lag_max = self.lag_max.max(context.time.saturating_sub(time));
        }
    }
}

impl SentValue {
    pub fn details(&self) -> &SendDetails {
        self.details.as_deref().unwrap_or(&SendDetails::PLAIN)
    }

    /// Returns the offset at which the value was acknowledged, or else read.
    pub fn offset(&self) -> Option<Offset> {
        match self.outcome {
            SendOutcome::Acknowledged { offset, .. } => Some(offset),
            _ => self.read_at,
        }
    }
}

impl OffsetValues {
    /// Returns the value that clients saw. A read takes precedence over an acknowledgement.
    pub fn client_value(&self) -> Option<Value> {
        self.read.or(self.acknowledged)
    }
}

impl Partition {
    fn read(&mut self, phase: Phase, value: Value, offset: Offset) {
        let slot = self.slots.entry(offset).or_default();
        slot.is_contested |= slot.client_value().is_some_and(|seen| seen != value);
        slot.read.get_or_insert(value);
        slot.is_read_finally |= phase == Phase::Final;
        let end = Offset(offset.0 + 1);
        self.read_end = self.read_end.max(end);
        if phase == Phase::Final {
            self.final_end = self.final_end.max(Some(end));
        }
    }

    /// Returns the end of the final read, or else of all reads. Every lower offset should have been read.
    pub fn checked_end_offset(&self) -> Offset {
        self.final_end.unwrap_or(self.read_end)
    }
}
