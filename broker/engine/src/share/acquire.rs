//! Chooses the records that a fetch acquires.
//!
//! A crash fails every record that its member holds, so records that may have caused one are delivered with fewer others:
//!
//! - Kafka's clients get Kafka's rule for a record that was under way at a crash. The portions halve with each failure, and the last
//!   delivery is of one record. A record that members have only released is delivered as any other.
//! - A native member reports its handler's failures, so only lost locks make a record *suspect*. The member holds one suspect of a
//!   partition at a time, beside its other records. A record that would be given up if it were lost again is delivered alone.

use std::ops::Range;

use quire_protocol::Offset;

use super::runs::{Deliveries, Phase, UNBOUNDED};
use super::{SharePartition, UNFINISHED_MAX};
use crate::Time;
use crate::mutant::{self, Mutant};

/// A record is suspect after this many lost locks. One is not enough, because every worker that is killed causes one.
const SUSPECT_LOSSES: u16 = 2;
/// A read ends before this many offsets that are not available, because unfinished records can lie far apart.
const READ_GAP_MAX: u64 = 1000;

/// A member that acquires records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMember<M> {
    /// Identifies the member's session.
    pub id: M,
    /// Whether the member uses Quire's protocol.
    pub is_native: bool,
}

/// How a record is delivered to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Portion {
    /// With any other records.
    Ordinary,
    /// With other records, none of which is a suspect of this partition.
    Suspect,
    /// With fewer records of its batch, in a response of their own.
    Halved,
    /// As the member's only record, because a crash would make the group give the record up.
    Alone,
}

/// A batch that the leader has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBatch {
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
    pub first: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// How often each record was delivered, including this time.
    pub deliveries: u16,
    /// How many earlier deliveries were lost, and do not count as attempts.
    pub lost: u16,
}

/// Offsets to lock, with their earlier deliveries.
type Chosen = (Range<Offset>, Deliveries);

impl<M: Clone + PartialEq> SharePartition<M> {
    /// The first offset that some member could acquire, or `None` at the lock limit. It can lie beyond the log.
    pub fn first_available(&self) -> Option<Offset> {
        let run = self.runs.all().iter().find(|run| matches!(run.phase, Phase::Available(_)))?;
        (run.end != UNBOUNDED || self.locks_left() > 0).then_some(run.first)
    }

    /// The offsets to read for a member's fetch of `records`, or `None` at the lock limit. The range can exceed the log, and can
    /// enclose records that are not available.
    pub fn next_read(&self, member: &ShareMember<M>, records: u64) -> Option<Range<Offset>> {
        let mut read: Option<Range<Offset>> = None;
        let mut remaining = records;
        for (offsets, portion) in self.available_to(member) {
            let count = match portion {
                Portion::Halved | Portion::Alone => {
                    return read.or(Some(offsets.start..after(offsets.start, 1)));
                }
                Portion::Suspect => 1,
                Portion::Ordinary if offsets.end == UNBOUNDED => self.locks_left(),
                Portion::Ordinary => offsets.end.since(offsets.start),
            };
            let count = count.min(remaining);
            if count == 0 || read.as_ref().is_some_and(|read| offsets.start.since(read.end) > READ_GAP_MAX) {
                break;
            }
            read = Some(read.map_or(offsets.start, |read| read.start)..after(offsets.start, count));
            remaining -= count;
        }
        read
    }

    /// How the first record that is available to `member` would be delivered.
    pub fn next_portion(&self, member: &ShareMember<M>) -> Portion {
        self.available_to(member).next().expect("the last run is available").1
    }

    /// Whether `member` holds a record.
    pub fn has_locks_of(&self, member: &ShareMember<M>) -> bool {
        self.held_by(member).next().is_some()
    }

    /// Whether `member` gets no record until its locks end. A last delivery is its holder's only record of the partition,
    /// because clients fetch ahead, and a crash fails every record that the member holds.
    pub fn must_acknowledge_first(&self, member: &ShareMember<M>) -> bool {
        self.would_mix_last_delivery(member, self.next_portion(member))
    }

    /// Locks available records of `batches` for `member`, and returns them in ascending order.
    ///
    /// `batches` are consecutive batches of the log, read from the offset `from`. **An offset from there on that lies
    /// before or between them is finished**, because compaction has removed it. The state may have changed since the read.
    /// If nothing is acquired, the caller asks for [`next_read`](Self::next_read) again.
    pub fn acquire(
        &mut self,
        now: Time,
        member: &ShareMember<M>,
        from: Offset,
        batches: impl IntoIterator<Item = LogBatch>,
        limit: RecordLimit,
    ) -> Vec<Acquired> {
        let (mut chosen, skipped) = self.choose(member, with_gaps(from, batches), limit);
        if chosen
            .first()
            .is_some_and(|(_, earlier)| self.would_mix_last_delivery(member, self.portion(member, *earlier)))
        {
            chosen.clear();
        }

        let until = now + self.config.lock_duration;
        let locks = chosen.iter().map(|(offsets, earlier)| {
            (
                offsets.clone(),
                Phase::Acquired { earlier: *earlier, member: member.clone(), since: now, until },
            )
        });
        self.apply(locks.collect());
        self.apply(skipped.into_iter().map(|offsets| (offsets, Phase::Finished)).collect());

        let acquired = chosen.into_iter().map(|(offsets, earlier)| Acquired {
            first: offsets.start,
            end: offsets.end,
            deliveries: earlier.next_number(),
            lost: earlier.lost,
        });
        acquired.collect()
    }

    /// How many records may get their first delivery before the lock limit is reached.
    pub(super) fn locks_left(&self) -> u64 {
        u64::from(self.config.locks_max).min(UNFINISHED_MAX).saturating_sub(self.runs.unfinished())
    }

    /// Returns the offsets to lock, and the offsets that have nothing to deliver.
    fn choose(
        &self,
        member: &ShareMember<M>,
        batches: impl Iterator<Item = LogBatch>,
        limit: RecordLimit,
    ) -> (Vec<Chosen>, Vec<Range<Offset>>) {
        let (mut chosen, mut skipped) = (Vec::<Chosen>::new(), Vec::new());
        let mut remaining = limit.records;
        let mut has_suspect = self.holds_suspect(member);
        let (locks_left, bound_left) =
            (self.locks_left(), UNFINISHED_MAX.saturating_sub(self.runs.unfinished()));
        // The number of records that get their first delivery.
        let mut added = 0;
        let mut in_flight_end = self.runs.in_flight_end();

        'batches: for batch in batches {
            let delivers = batch.kind == BatchKind::Records
                || (batch.kind == BatchKind::Aborted && mutant::is_on(Mutant::AbortedNotAcquired));
            // How many more records this batch may add.
            let mut room = if limit.is_exact || remaining == 0 { remaining } else { u64::MAX };
            let mut is_throttling = false;
            for (part, phase) in self.runs.within(batch.first..batch.end) {
                let Phase::Available(earlier) = *phase else { continue };
                // A read that began too late would leave a gap of any size in the state.
                if part.start > in_flight_end {
                    break 'batches;
                }
                if !delivers {
                    in_flight_end = in_flight_end.max(part.end);
                    skipped.push(part);
                    continue;
                }

                let mut wanted = part.end.since(part.start);
                match self.portion(member, earlier) {
                    Portion::Ordinary => {}
                    Portion::Suspect if has_suspect => continue,
                    Portion::Suspect => (wanted, has_suspect) = (1, true),
                    Portion::Halved if is_throttling => {}
                    Portion::Halved | Portion::Alone if !chosen.is_empty() => break 'batches,
                    Portion::Halved => {
                        (room, is_throttling) = (room.min(self.halved_count(earlier, batch)), true)
                    }
                    Portion::Alone => (room, is_throttling) = (room.min(1), true),
                }

                let mut count = wanted.min(room);
                if part.start == in_flight_end {
                    let completes_batch = !limit.is_exact && added < locks_left;
                    count = count
                        .min((if completes_batch { bound_left } else { locks_left }).saturating_sub(added));
                    added += count;
                    in_flight_end = after(part.start, count);
                }
                let end = after(part.start, count);
                match chosen.last_mut() {
                    _ if count == 0 => {}
                    Some((last, of_last)) if (last.end, *of_last) == (part.start, earlier) => last.end = end,
                    _ => chosen.push((part.start..end, earlier)),
                }
                if count < wanted {
                    break 'batches;
                }
                room -= count;
                remaining = if is_throttling { 0 } else { remaining.saturating_sub(count) };
            }
        }
        (chosen, skipped)
    }

    /// How many records of `batch` are delivered together after so many failures. The number halves with each failure.
    fn halved_count(&self, earlier: Deliveries, batch: LogBatch) -> u64 {
        let halvings = u32::from(earlier.failed() - self.halving_threshold()) + 1;
        batch.end.since(batch.first).checked_shr(halvings).unwrap_or(0).max(1)
    }

    /// The available runs, without the suspects that must wait for the member's current one.
    fn available_to(&self, member: &ShareMember<M>) -> impl Iterator<Item = (Range<Offset>, Portion)> {
        let mut has_suspect = self.holds_suspect(member);
        self.runs.all().iter().filter_map(move |run| {
            let Phase::Available(earlier) = run.phase else { return None };
            let portion = self.portion(member, earlier);
            if portion == Portion::Suspect && std::mem::replace(&mut has_suspect, true) {
                return None;
            }
            Some((run.first..run.end, portion))
        })
    }

    /// The portion of each run that `member` holds.
    fn held_by(&self, member: &ShareMember<M>) -> impl Iterator<Item = Portion> {
        self.runs.all().iter().filter_map(move |run| match &run.phase {
            Phase::Acquired { earlier, member: holder, .. } if holder == member => {
                Some(self.portion(member, *earlier))
            }
            _ => None,
        })
    }

    fn holds_suspect(&self, member: &ShareMember<M>) -> bool {
        member.is_native && self.held_by(member).any(|held| held == Portion::Suspect)
    }

    fn would_mix_last_delivery(&self, member: &ShareMember<M>, next: Portion) -> bool {
        self.held_by(member).any(|held| held == Portion::Alone || next == Portion::Alone)
    }

    fn portion(&self, member: &ShareMember<M>, earlier: Deliveries) -> Portion {
        let is_last = |charged: u16| charged.saturating_add(1) >= self.config.delivery_limit;
        match member.is_native {
            true if is_last(earlier.lost) => Portion::Alone,
            true if earlier.lost >= SUSPECT_LOSSES => Portion::Suspect,
            true => Portion::Ordinary,
            false if !earlier.may_have_crashed || earlier.failed() < self.halving_threshold() => {
                Portion::Ordinary
            }
            false if is_last(earlier.failed()) => Portion::Alone,
            false => Portion::Halved,
        }
    }

    /// As in Kafka, a single failure never halves a portion, because every worker that stops causes one.
    fn halving_threshold(&self) -> u16 {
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
