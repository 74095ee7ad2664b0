//! Merges partitions for a replay, so that no single wrong timestamp holds it up.
//!
//! A record's *play time* is the median of three timestamps: its own, and those of its two neighbours in the partition. That is its own
//! timestamp wherever timestamps rise. A record that is ahead of its neighbours plays with its successor, and a late record with its
//! predecessor. A record without a plausible timestamp plays at once.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use quire_protocol::Timestamp;
use quire_protocol::batch::Compression;

use super::buffer::FetchStatus;
use super::merge::{NextRecordState, TimestampMerge};
use super::{AdvanceResult, ConsumeError, ConsumedRecord, Consumer, PartitionOrder};

/// A timestamp that is further in the future is in another unit, or comes from a wrong clock (ms).
const FUTURE_MS_MAX: i64 = 24 * 3600 * 1000;
/// A partition's first record is played at once if it is so much older than its successor (ms).
const FIRST_GAP_MS_MAX: i64 = 365 * FUTURE_MS_MAX;

#[derive(Debug)]
pub(super) struct ReplayMerge {
    merge: TimestampMerge,
    partitions: Vec<Lookahead>,
    /// The start of the time range, which stands in for the predecessor of each partition's first record.
    from: Option<Timestamp>,
    latest_plausible: Timestamp,
    played: PlayedRecord,
}

/// The facts about the record that a replay's consumer has returned last.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlayedRecord {
    /// The highest play time so far; [`Timestamp::NONE`] before the first record that has one.
    pub clock: Timestamp,
    pub compression: Compression,
}

/// The next two records of one partition.
#[derive(Debug)]
struct Lookahead {
    records: VecDeque<(ConsumedRecord, Compression)>,
    /// The last plausible timestamp before them.
    previous: Option<Timestamp>,
    /// The error that has ended the partition. It follows the records.
    error: Option<ConsumeError>,
}

impl ReplayMerge {
    pub(super) fn new(from: Option<Timestamp>, now: Timestamp) -> ReplayMerge {
        ReplayMerge {
            merge: TimestampMerge::new(0),
            partitions: Vec::new(),
            from,
            latest_plausible: Timestamp(now.0.saturating_add(FUTURE_MS_MAX)),
            played: PlayedRecord { clock: Timestamp::NONE, compression: Compression::None },
        }
    }

    /// Adds a partition after the last one.
    pub(super) fn add(&mut self, is_finished: bool) {
        self.merge.add(if is_finished { NextRecordState::None } else { NextRecordState::Awaited });
        self.partitions.push(Lookahead {
            records: VecDeque::with_capacity(2),
            previous: self.from,
            error: None,
        });
    }

    /// Handles a partition that continues after an error. Its records that were read ahead come first.
    pub(super) fn on_restart(&mut self, slot: usize, is_finished: bool) {
        if !is_finished && self.partitions[slot].records.is_empty() {
            self.merge.set(slot, NextRecordState::Awaited);
        }
    }

    fn is_plausible(&self, timestamp: Timestamp) -> bool {
        (Timestamp(0)..=self.latest_plausible).contains(&timestamp)
    }

    /// Returns the play time of the partition's next record, if it has a record.
    fn play_time(&self, slot: usize) -> Option<Timestamp> {
        let Lookahead { records, previous, .. } = &self.partitions[slot];
        let own = records.front()?.0.timestamp;
        let next = records.get(1).map_or(own, |(next, _)| next.timestamp);
        Some(match *previous {
            _ if !self.is_plausible(own) => Timestamp::NONE,
            Some(previous) => previous.clamp(own.min(next), own.max(next)),
            // Either of the two records may be the wrong one, and the next median shows which.
            None if next < own => Timestamp::NONE,
            // A first timestamp of 0, or in seconds, must not start the clock in 1970.
            None if self.is_plausible(next) && next.0 - own.0 > FIRST_GAP_MS_MAX => Timestamp::NONE,
            None => own,
        })
    }

    fn pop(&mut self) -> Option<(usize, ConsumedRecord)> {
        let slot = self.merge.pop_oldest()?;
        let clock = self.played.clock.max(self.play_time(slot).expect("the merge has its record"));
        let (record, compression) = self.partitions[slot].records.pop_front().expect("it has a play time");
        self.played = PlayedRecord { clock, compression };
        if self.is_plausible(record.timestamp) {
            self.partitions[slot].previous = Some(record.timestamp);
        }
        Some((slot, record))
    }
}

impl Consumer {
    /// Describes the record that the consumer of a replay has returned last.
    pub(crate) fn played(&self) -> PlayedRecord {
        let PartitionOrder::Replay(merge) = &self.order else { unreachable!("only a replay asks") };
        merge.played
    }

    pub(super) fn poll_replay(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        while let Some(slot) = self.buffers.next_changed(context.waker()) {
            self.read_ahead(slot);
        }
        if let Some((slot, error)) = self.failures.pop_front() {
            self.read_ahead(slot);
            return Poll::Ready(Some(Err(error)));
        }

        match self.replay_merge().pop() {
            Some((slot, record)) => {
                self.cursors[slot].count_returned();
                self.read_ahead(slot);
                Poll::Ready(Some(Ok(record)))
            }
            None if self.unfinished == 0 => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// Decodes the partition's next two records, and enters the first into the merge once its play time is known.
    fn read_ahead(&mut self, slot: usize) {
        if matches!(self.replay_merge().merge.front(slot), NextRecordState::Record(_)) {
            return;
        }
        while self.replay_merge().partitions[slot].records.len() < 2 {
            match self.advance_uncounted(slot, true) {
                AdvanceResult::Record(record) => {
                    let compression = self.cursors[slot].compression();
                    self.replay_merge().partitions[slot].records.push_back((record, compression));
                }
                AdvanceResult::Unreadable(error) => {
                    self.failures.push_back((slot, error));
                    return self.replay_merge().merge.set(slot, NextRecordState::Awaited);
                }
                AdvanceResult::Nothing(FetchStatus::Reading | FetchStatus::CaughtUp) => {
                    return self.replay_merge().merge.set(slot, NextRecordState::Awaited);
                }
                AdvanceResult::Nothing(FetchStatus::Failed(error)) => {
                    self.replay_merge().partitions[slot].error = Some(error)
                }
                AdvanceResult::Nothing(FetchStatus::Ended) => break,
            }
        }

        let replay = self.replay_merge();
        let play_time = replay.play_time(slot);
        replay.merge.set(slot, play_time.map_or(NextRecordState::None, NextRecordState::Record));
        if let Some(error) = replay.partitions[slot].error.take_if(|_| play_time.is_none()) {
            self.failures.push_back((slot, error));
        }
    }

    fn replay_merge(&mut self) -> &mut ReplayMerge {
        let PartitionOrder::Replay(merge) = &mut self.order else {
            unreachable!("only a replay reads ahead")
        };
        merge
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_record;

    /// Returns the replay's clock after each record of one partition.
    fn clocks(timestamps: &[i64]) -> Vec<i64> {
        let mut replay = ReplayMerge::new(None, Timestamp(1 << 41));
        replay.add(false);
        let record = |time: &i64| {
            (ConsumedRecord { timestamp: Timestamp(*time), ..test_record(0, 0) }, Compression::None)
        };
        replay.partitions[0].records.extend(timestamps.iter().map(record));

        let play = || {
            replay.merge.set(0, NextRecordState::Record(replay.play_time(0)?));
            replay.pop().map(|_| replay.played.clock.0)
        };
        std::iter::from_fn(play).collect()
    }

    #[test]
    fn one_wrong_timestamp_does_not_move_the_clock() {
        assert_eq!(clocks(&[10, 20, 20, 30]), [10, 20, 20, 30]);
        assert_eq!(clocks(&[10, 900, 20, 30]), [10, 20, 30, 30], "a record that is ahead");
        assert_eq!(clocks(&[900, 10, 20, 30]), [-1, 20, 20, 30], "a first record that is ahead");
        assert_eq!(clocks(&[500, 1, 510, 520]), [-1, 500, 510, 520], "a late record");
        assert_eq!(clocks(&[0, 1 << 40, 1 << 40]), [-1, 1 << 40, 1 << 40], "a first record of 1970");
        assert_eq!(clocks(&[-1, 500, 510, i64::MAX]), [-1, 500, 510, 510], "no time, and an absurd one");
    }
}
