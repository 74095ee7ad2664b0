//! Chooses the records that a fetch acquires.

use std::ops::Range;

use quire_protocol::Offset;

use super::runs::{Phase, UNBOUNDED};
use super::{SPAN_MAX, SharePartition};
use crate::Time;
use crate::mutant::{self, Mutant};

/// A batch that the leader has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBatch {
    /// The first offset.
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The batch's contents.
    pub kind: BatchKind,
}

/// The contents of a [`LogBatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// Records to deliver.
    Records,
    /// No record: a marker, an emptied batch, or removed offsets at the end of a read.
    Empty,
    /// Records of an aborted transaction, which a `read_committed` group skips. For other groups they are `Records`.
    Aborted,
}

/// How many records a fetch accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordLimit {
    /// The fetch begins no batch once it has this many.
    pub records: u64,
    /// Whether the fetch also stops within a batch.
    pub is_exact: bool,
}

/// Consecutive offsets that a member has acquired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acquired {
    /// The first offset.
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// How often each record was delivered, including this time.
    pub deliveries: u16,
}

impl<M: Clone + PartialEq> SharePartition<M> {
    /// The offsets to read for a fetch of `records`, or `None` at the lock limit. The range can exceed the log, and can
    /// enclose records that are not available.
    pub fn next_read(&self, records: u64) -> Option<Range<Offset>> {
        let mut read: Option<Range<Offset>> = None;
        let mut remaining = records;
        for run in self.runs.all() {
            let Phase::Available { deliveries } = run.phase else { continue };
            if self.is_throttled(deliveries) {
                return read.or(Some(run.first..after(run.first, 1)));
            }
            let end = if run.end == UNBOUNDED { self.window_end(self.start()) } else { run.end };
            let count = end.since(run.first).min(remaining);
            if count == 0 {
                break;
            }
            read = Some(read.map_or(run.first, |read| read.start)..after(run.first, count));
            remaining -= count;
        }
        read
    }

    /// Whether the first available record has failed so often that its acquisition must be the only one in its response.
    pub fn is_next_throttled(&self) -> bool {
        self.is_throttled(self.next_deliveries())
    }

    /// Whether the first available record is given up if it fails again, and is therefore delivered alone.
    pub fn is_next_last_delivery(&self) -> bool {
        self.is_last_delivery(self.next_deliveries())
    }

    /// Whether `member` holds a record.
    pub fn has_locks_of(&self, member: &M) -> bool {
        self.runs
            .all()
            .iter()
            .any(|run| matches!(&run.phase, Phase::Acquired { member: holder, .. } if holder == member))
    }

    /// Whether `member` gets no record until its locks end. A last delivery is its holder's only record of the partition,
    /// because clients fetch ahead, and a crash fails every record that the member holds.
    pub fn must_acknowledge_first(&self, member: &M) -> bool {
        self.would_mix_last_delivery(member, self.next_deliveries())
    }

    /// Locks available records of `batches` for `member`, and returns them in ascending order.
    ///
    /// `batches` are consecutive batches of the log, read from the offset `from`. **An offset from there on that lies
    /// before or between them is finished**, because compaction has removed it. The state may have changed since the read.
    /// If nothing is acquired, the caller asks for [`next_read`](Self::next_read) again.
    pub fn acquire(
        &mut self,
        now: Time,
        member: &M,
        from: Offset,
        batches: impl IntoIterator<Item = LogBatch>,
        limit: RecordLimit,
    ) -> Vec<Acquired> {
        let (mut acquired, skipped) = self.choose(with_gaps(from, batches), limit);
        if acquired.first().is_some_and(|first| self.would_mix_last_delivery(member, first.deliveries - 1)) {
            acquired.clear();
        }
        let until = now + self.config.lock_duration;
        let locks = acquired.iter().map(|&Acquired { first, end, deliveries }| {
            (first..end, Phase::Acquired { deliveries, member: member.clone(), since: now, until })
        });
        self.apply(locks.collect());
        self.apply(skipped.into_iter().map(|offsets| (offsets, Phase::Finished)).collect());
        acquired
    }

    /// The offset at which the lock limit stops first deliveries.
    pub(super) fn window_end(&self, start: Offset) -> Offset {
        after(start, u64::from(self.config.locks_max).min(SPAN_MAX))
    }

    /// Returns the offsets to lock, and the offsets that have nothing to deliver.
    fn choose(
        &self,
        batches: impl Iterator<Item = LogBatch>,
        limit: RecordLimit,
    ) -> (Vec<Acquired>, Vec<Range<Offset>>) {
        let (mut acquired, mut skipped) = (Vec::<Acquired>::new(), Vec::new());
        let (mut start, mut remaining) = (self.start(), limit.records);
        'batches: for batch in batches {
            let delivers = batch.kind == BatchKind::Records
                || (batch.kind == BatchKind::Aborted && mutant::is_on(Mutant::AbortedNotAcquired));
            // How many more records this batch may add.
            let mut room = if limit.is_exact || remaining == 0 { remaining } else { u64::MAX };
            let mut is_throttling = false;
            for (part, phase) in self.runs.within(batch.first..batch.end) {
                let Phase::Available { deliveries } = *phase else { continue };
                if !delivers && part.start <= after(start, SPAN_MAX) {
                    start = if part.start == start { part.end } else { start };
                    skipped.push(part);
                    continue;
                }
                if self.is_last_delivery(deliveries) || (self.is_throttled(deliveries) && !is_throttling) {
                    if !acquired.is_empty() {
                        break 'batches;
                    }
                    room = room.min(self.throttled_count(deliveries, batch));
                    is_throttling = true;
                }
                let mut end = part.end.min(after(part.start, room)).min(after(start, SPAN_MAX));
                let window_end = self.window_end(start);
                if part.start >= self.runs.in_flight_end() && (limit.is_exact || part.start >= window_end) {
                    end = end.min(window_end);
                }
                let (count, deliveries) = (end.since(part.start), deliveries.saturating_add(1));
                match acquired.last_mut() {
                    _ if count == 0 => {}
                    Some(last) if (last.end, last.deliveries) == (part.start, deliveries) => last.end = end,
                    _ => acquired.push(Acquired { first: part.start, end, deliveries }),
                }
                if end < part.end {
                    break 'batches;
                }
                room -= count;
                remaining = if is_throttling { 0 } else { remaining.saturating_sub(count) };
            }
        }
        (acquired, skipped)
    }

    /// How many records of `batch` are delivered together after so many failures. The number halves with each failure,
    /// and the last delivery is of one record, so that a record that crashes its worker takes no other to the limit.
    fn throttled_count(&self, deliveries: u16, batch: LogBatch) -> u64 {
        if self.is_last_delivery(deliveries) {
            return 1;
        }
        let halvings = u32::from(deliveries - self.throttle_threshold()) + 1;
        batch.end.since(batch.first).checked_shr(halvings).unwrap_or(0).max(1)
    }

    /// How often the first available record was delivered.
    fn next_deliveries(&self) -> u16 {
        let next = self.runs.all().iter().find_map(|run| match run.phase {
            Phase::Available { deliveries } => Some(deliveries),
            _ => None,
        });
        next.expect("the last run is available")
    }

    fn would_mix_last_delivery(&self, member: &M, next_deliveries: u16) -> bool {
        self.runs.all().iter().any(|run| match &run.phase {
            Phase::Acquired { deliveries, member: holder, .. } if holder == member => {
                self.is_last_delivery(next_deliveries) || self.is_last_delivery(deliveries - 1)
            }
            _ => false,
        })
    }

    /// Whether the delivery after so many is the last, and of one record.
    fn is_last_delivery(&self, deliveries: u16) -> bool {
        self.is_throttled(deliveries) && deliveries.saturating_add(1) >= self.config.delivery_limit
    }

    fn is_throttled(&self, deliveries: u16) -> bool {
        deliveries >= self.throttle_threshold()
    }

    /// As in Kafka, a single failure never throttles, because every worker that stops causes one.
    fn throttle_threshold(&self) -> u16 {
        self.config.delivery_limit.div_ceil(2).max(2)
    }
}

/// Inserts an empty batch wherever offsets from `from` on are missing.
fn with_gaps(from: Offset, batches: impl IntoIterator<Item = LogBatch>) -> impl Iterator<Item = LogBatch> {
    let mut previous_end = Offset::ZERO;
    let batches = batches.into_iter().flat_map(move |batch| {
        let gap = LogBatch { first: previous_end.max(from), end: batch.first, kind: BatchKind::Empty };
        let batch = LogBatch { first: batch.first.max(previous_end), ..batch };
        previous_end = previous_end.max(batch.end);
        [gap, batch]
    });
    batches.filter(|batch| batch.first < batch.end)
}

fn after(offset: Offset, count: u64) -> Offset {
    offset.checked_add(count).unwrap_or(Offset::MAX)
}
