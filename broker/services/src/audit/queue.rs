//! The bounded queue of records that the topic has not committed yet. A pure machine: time is an input.
//!
//! Changes and other events have separate limits, so a flood of refusals never displaces a change. Each principal's changes have a
//! limit too. Every event ends up in the `count` of a record, or in a record of dropped events.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quire_engine::Time;
use quire_protocol::{BrokerId, Timestamp};

use super::event::{Event, Kind, Occurrences, Summary};
use super::flood::FloodFilter;

pub(super) const CHANGE_BYTES_MAX: usize = 16 << 20;
/// One principal leaves room for the changes of others, because a user can trim its topic faster than the records are committed.
pub(super) const PRINCIPAL_CHANGE_BYTES_MAX: usize = CHANGE_BYTES_MAX / 2;
pub(super) const OTHER_BYTES_MAX: usize = 4 << 20;
/// A batch ends with the record that reaches this size. It is small, because it shares a connection with heartbeats.
const BATCH_BYTES: usize = 128 << 10;

#[derive(Debug, Clone)]
pub struct QueuedRecord {
    pub timestamp: Timestamp,
    pub json: Bytes,
    pub is_change: bool,
    /// The principal of a change; `None` for all other records.
    pub changed_by: Option<String>,
}

#[derive(Debug)]
pub(super) struct Queue {
    broker: BrokerId,
    floods: FloodFilter,
    records: VecDeque<QueuedRecord>,
    changes: Share,
    others: Share,
    /// Only principals with queued changes have an entry.
    change_bytes_by_principal: BTreeMap<String, usize>,
    dropped_total: u64,
    is_stopped: bool,
}

/// One part of the queue's memory.
#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    /// Dropped events that no record reports yet.
    dropped: u64,
}

impl Queue {
    pub(super) fn new(broker: BrokerId) -> Queue {
        Queue {
            broker,
            floods: FloodFilter::default(),
            records: VecDeque::new(),
            changes: Share::default(),
            others: Share::default(),
            change_bytes_by_principal: BTreeMap::new(),
            dropped_total: 0,
            is_stopped: false,
        }
    }

    pub(super) fn record(&mut self, now: Time, at: Timestamp, event: Event) {
        self.advance(now);
        // After a stop the flood filter is bypassed, because it would never report its counts.
        if self.is_stopped || self.floods.admit(now, at, &event.summary) {
            self.push_or_drop(&event, Occurrences::once(at));
        }
    }

    /// Queues the counts of an interval that has ended.
    pub(super) fn advance(&mut self, now: Time) {
        let counts = self.floods.advance(now);
        self.push_counts(counts);
    }

    /// When [`Queue::advance`] is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.floods.deadline()
    }

    pub(super) fn stop(&mut self, at: Timestamp) {
        let counts = self.floods.take_counts();
        self.push_counts(counts);
        self.report_dropped(at);
        self.push(self.encode(&Event::change("audit.stop"), Occurrences::once(at)));
        self.is_stopped = true;
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = &QueuedRecord> {
        self.records.iter()
    }

    pub(super) fn next_batch(&self) -> Vec<QueuedRecord> {
        let mut bytes = 0;
        let fitting = self.records.iter().take_while(|record| {
            let has_room = bytes < BATCH_BYTES;
            bytes += record.json.len();
            has_room
        });
        fitting.cloned().collect()
    }

    /// Removes the oldest records. The room that this makes goes first to a report of dropped events.
    pub(super) fn confirm(&mut self, at: Timestamp, records: usize) {
        for record in self.records.drain(..records) {
            let share = if record.is_change { &mut self.changes } else { &mut self.others };
            share.bytes -= record.json.len();
            if let Some(bytes) =
                record.changed_by.and_then(|name| self.change_bytes_by_principal.get_mut(&name))
            {
                *bytes -= record.json.len();
            }
        }
        self.change_bytes_by_principal.retain(|_, bytes| *bytes > 0);
        self.report_dropped(at);
    }

    pub(super) fn dropped_total(&self) -> u64 {
        self.dropped_total
    }

    fn push_counts(&mut self, counts: Vec<(Summary, Occurrences)>) {
        for (summary, occurrences) in counts {
            self.push_or_drop(&summary.into(), occurrences);
        }
    }

    fn report_dropped(&mut self, at: Timestamp) {
        let [changes, others] =
            [&mut self.changes, &mut self.others].map(|it| std::mem::take(&mut it.dropped));
        if changes + others > 0 {
            let event =
                Event::change("audit.drop").with_detail("changes", changes).with_detail("others", others);
            self.push(self.encode(&event, Occurrences::once(at)));
        }
    }

    fn push_or_drop(&mut self, event: &Event, occurrences: Occurrences) {
        let record = self.encode(event, occurrences);
        let of_principal =
            record.changed_by.as_ref().and_then(|name| self.change_bytes_by_principal.get(name));
        let principal_has_room =
            of_principal.is_none_or(|bytes| bytes + record.json.len() <= PRINCIPAL_CHANGE_BYTES_MAX);
        let (share, bytes_max) = match record.is_change {
            true => (&mut self.changes, CHANGE_BYTES_MAX),
            false => (&mut self.others, OTHER_BYTES_MAX),
        };
        if principal_has_room && share.bytes + record.json.len() <= bytes_max {
            return self.push(record);
        }
        share.dropped += occurrences.count;
        self.dropped_total += occurrences.count;
    }

    fn push(&mut self, record: QueuedRecord) {
        let share = if record.is_change { &mut self.changes } else { &mut self.others };
        share.bytes += record.json.len();
        if let Some(name) = &record.changed_by {
            *self.change_bytes_by_principal.entry(name.clone()).or_default() += record.json.len();
        }
        self.records.push_back(record);
    }

    fn encode(&self, event: &Event, occurrences: Occurrences) -> QueuedRecord {
        let (json, is_change) = (event.encode(self.broker, occurrences), event.summary.kind == Kind::Change);
        let changed_by = event.summary.origin.principal.as_ref().filter(|_| is_change).cloned();
        QueuedRecord { timestamp: occurrences.last, json, is_change, changed_by }
    }
}
