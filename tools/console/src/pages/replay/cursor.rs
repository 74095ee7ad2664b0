//! A position in a replay, in three numbers however many partitions the topic has.
//!
//! The merge always takes the partition whose next record has the earliest play time, and the lowest partition among equals. So records
//! are ordered by the highest play time up to them, then by partition, then by offset. No record reaches that play time before the first
//! one with such a timestamp. A replay that resumes therefore starts at a lookup of that time, and skips what it has played.

use std::fmt;

use quire_client::{ConsumedRecord, Timestamp};
use quire_command::failure::Failure;

use super::selection::Window;

const PASSED_HELD_SUFFIX: &str = "-held";

/// A point between two records. Points compare in the order of the replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MergePosition {
    /// The highest play time so far.
    pub clock: Timestamp,
    partition: u32,
    next_offset: u64,
}

/// How far a browser has played.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    pub position: MergePosition,
    /// The number of records since the start of the window, or since a jump into it.
    pub played: u64,
    /// The number of played records that were not drawn.
    pub left_out: u64,
    /// Whether records were played while an open transaction held others back. Those can belong before the position.
    pub has_passed_held: bool,
}

impl MergePosition {
    /// Returns the point before all records that reach `clock`.
    pub fn before(clock: Timestamp) -> MergePosition {
        MergePosition { clock, partition: 0, next_offset: 0 }
    }

    /// Returns the point after `record`, which the replay has returned with its clock at `play_time`.
    pub fn after(record: &ConsumedRecord, play_time: Timestamp) -> MergePosition {
        MergePosition { clock: play_time, partition: record.partition.0, next_offset: record.offset.0 + 1 }
    }
}

impl Cursor {
    pub fn before(clock: Timestamp) -> Cursor {
        Cursor { position: MergePosition::before(clock), played: 0, left_out: 0, has_passed_held: false }
    }

    /// Parses a cursor of `window`. Empty text is the start of the window.
    pub fn parse(text: &str, window: Window) -> Result<Cursor, Failure> {
        if text.is_empty() {
            return Ok(Cursor::before(window.from));
        }
        let cursor =
            Cursor::parse_numbers(text).filter(|it| (window.from..window.until).contains(&it.position.clock));
        cursor.ok_or_else(|| {
            Failure::usage("the cursor is not a position in this window").hint("remove it from the address")
        })
    }

    /// Moves to the position after a record and returns true, unless the record was played before.
    pub fn advance(&mut self, position: MergePosition) -> bool {
        let is_new = position > self.position;
        if is_new {
            (self.position, self.played) = (position, self.played + 1);
        }
        is_new
    }

    fn parse_numbers(text: &str) -> Option<Cursor> {
        let has_passed_held = text.ends_with(PASSED_HELD_SUFFIX);
        let text = text.strip_suffix(PASSED_HELD_SUFFIX).unwrap_or(text);

        // The numbers come from an address. The limit keeps later increments from overflowing.
        let number = |text: &str| text.parse().ok().filter(|number| *number <= i64::MAX as u64);
        let numbers: Vec<u64> = text.split('-').map(number).collect::<Option<_>>()?;
        let [clock, partition, next_offset, played, left_out] = numbers[..] else { return None };
        let position = MergePosition {
            clock: Timestamp(clock as i64),
            partition: partition.try_into().ok()?,
            next_offset,
        };
        Some(Cursor { position, played, left_out, has_passed_held })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MergePosition { clock, partition, next_offset } = self.position;
        let suffix = if self.has_passed_held { PASSED_HELD_SUFFIX } else { "" };
        write!(f, "{}-{partition}-{next_offset}-{}-{}{suffix}", clock.0, self.played, self.left_out)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use quire_client::{Offset, PartitionIndex};

    use super::*;

    /// A model of the client's replay: a lookup by time in each partition, and the merge.
    fn replay(partitions: &[Vec<i64>], from: Timestamp) -> Vec<ConsumedRecord> {
        let lookup = |times: &Vec<i64>| times.iter().position(|time| *time >= from.0).unwrap_or(times.len());
        let mut next: Vec<usize> = partitions.iter().map(lookup).collect();
        let pop_oldest = || {
            let (time, index) = (0..next.len())
                .filter_map(|index| Some((*partitions[index].get(next[index])?, index)))
                .min()?;
            next[index] += 1;
            let (partition, offset) = (PartitionIndex(index as u32), Offset(next[index] as u64 - 1));
            Some(ConsumedRecord {
                topic: "t".into(),
                partition,
                offset,
                timestamp: Timestamp(time),
                key: None,
                value: None,
                headers: Vec::new(),
            })
        };
        std::iter::from_fn(pop_oldest).collect()
    }

    proptest! {
        #[test]
        fn resuming_after_every_record_repeats_and_skips_none(partitions in vec(vec(-1i64..8, 0..12), 1..5), from in 0i64..4) {
            let (window, mut text, mut stepped) = (Window::new(from, 100), String::new(), Vec::new());
            let expected = replay(&partitions, window.from);
            for _ in 0..=expected.len() {
                let mut cursor = Cursor::parse(&text, window).expect("its own text");
                let mut clock = Timestamp::NONE;
                stepped.extend(replay(&partitions, cursor.position.clock).into_iter().find(|record| {
                    clock = clock.max(record.timestamp);
                    cursor.advance(MergePosition::after(record, clock))
                }));
                prop_assert_eq!(cursor.played, stepped.len() as u64);
                text = cursor.to_string();
            }
            prop_assert_eq!(stepped, expected);
        }
    }

    #[test]
    fn a_malformed_or_foreign_cursor_is_refused() {
        for text in [
            "x",
            "10-0-0-0",
            "9-0-0-0-0",
            "20-0-0-0-0",
            "10-4294967296-0-0-0",
            "10-0-0-18446744073709551615-0",
        ] {
            assert!(Cursor::parse(text, Window::new(10, 10)).is_err(), "{text}");
        }
    }
}
