//! Which dead letters were sent back to their origins. The other letters are *outstanding*.
//!
//! The consumer group `TOPIC@sent` stores this for the dead-letter topic `TOPIC`. Its committed offset is the first outstanding
//! letter, and the commit's metadata lists the ranges of later letters that were sent:
//!
//! ```text
//! offset    0 1 2 3 4 5 6 7 8 9      committed offset: 2
//! sent      x x . x x x . . x .      metadata: "sent 1+3 2+1", where each range is GAP+LENGTH
//! ```

use std::fmt::Write;
use std::ops::Range;

use crate::{Offset, limits};

/// The end of a worker pool's default dead-letter topic, after the name of its group.
pub const POOL_TOPIC_SUFFIX: &str = ".dead";
/// No topic's name has an `@`, so a group that is named after its topic does not get this suffix by accident.
const GROUP_SUFFIX: &str = "@sent";
const METADATA_PREFIX: &str = "sent";

const _: () = assert!(limits::TOPIC_NAME_BYTES_MAX + GROUP_SUFFIX.len() <= limits::GROUP_ID_BYTES_MAX);

/// The offsets of one partition whose letters are not outstanding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentLetters {
    /// Sorted and not empty, with a gap between any two.
    ranges: Vec<Range<Offset>>,
}

/// Returns the group that stores which letters of this topic were sent back.
pub fn group_of(topic: &str) -> String {
    format!("{topic}{GROUP_SUFFIX}")
}

/// Returns the dead-letter topic whose sent letters this group stores, or `None` for any other group.
pub fn topic_of(group: &str) -> Option<&str> {
    group.strip_suffix(GROUP_SUFFIX)
}

/// Returns a worker pool's default dead-letter topic: `GROUP.dead`, with `_` for each character that a topic's name cannot have.
pub fn pool_topic(group: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
    let stem = group.chars().map(allowed).take(limits::TOPIC_NAME_BYTES_MAX - POOL_TOPIC_SUFFIX.len());
    stem.chain(POOL_TOPIC_SUFFIX.chars()).collect()
}

impl SentLetters {
    /// Decodes a commit. Other metadata, such as the empty text of a reset, leaves all letters from `committed` on outstanding.
    pub fn from_commit(committed: Offset, metadata: &str) -> SentLetters {
        let mut sent = SentLetters::default();
        sent.insert(Offset::ZERO..committed);
        decode_ranges(committed, metadata).into_iter().flatten().for_each(|range| sent.insert(range));
        sent
    }

    /// Returns the offset to commit: that of the first outstanding letter.
    pub fn next_offset(&self) -> Offset {
        self.ranges
            .first()
            .filter(|first| first.start == Offset::ZERO)
            .map_or(Offset::ZERO, |first| first.end)
    }

    /// Returns the metadata to commit with [`SentLetters::next_offset`].
    pub fn metadata(&self) -> String {
        let mut text = METADATA_PREFIX.to_owned();
        let mut previous_end = self.next_offset();
        for range in self.ranges.iter().filter(|range| range.start > Offset::ZERO) {
            let _ = write!(text, " {}+{}", range.start.since(previous_end), range.end.since(range.start));
            previous_end = range.end;
        }
        text
    }

    /// Returns whether the metadata still fits into a commit after any `count` insertions of ranges that end at or before `end`.
    pub fn has_room_for(&self, count: usize, end: Offset) -> bool {
        let digits = |number: u64| number.checked_ilog10().unwrap_or(0) as usize + 1;
        let mut bytes = METADATA_PREFIX.len() + count * 2 * (digits(end.0) + 1);
        let mut previous_end = self.next_offset();
        for range in self.ranges.iter().filter(|range| range.start > Offset::ZERO) {
            bytes += digits(range.start.since(previous_end)) + digits(range.end.since(range.start)) + 2;
            previous_end = range.end;
        }
        bytes <= limits::COMMIT_METADATA_BYTES_MAX
    }

    /// Returns the offset after the last letter that was sent.
    pub fn end(&self) -> Offset {
        self.ranges.last().map_or(Offset::ZERO, |last| last.end)
    }

    /// Returns whether the letter at this offset was sent.
    pub fn contains(&self, offset: Offset) -> bool {
        let index = self.ranges.partition_point(|range| range.end <= offset);
        self.ranges.get(index).is_some_and(|range| range.contains(&offset))
    }

    /// Marks these offsets as sent.
    pub fn insert(&mut self, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }
        let first = self.ranges.partition_point(|range| range.end < offsets.start);
        let end = self.ranges.partition_point(|range| range.start <= offsets.end);
        let touched = self.ranges[first..end].iter();
        let merged = touched.fold(offsets, |all, range| all.start.min(range.start)..all.end.max(range.end));
        self.ranges.splice(first..end, [merged]);
    }

    /// Marks the offsets of `other` as sent.
    pub fn merge(&mut self, other: &SentLetters) {
        other.ranges.iter().for_each(|range| self.insert(range.clone()));
    }

    /// Counts the outstanding offsets of a log.
    pub fn outstanding(&self, log: Range<Offset>) -> u64 {
        let in_log = |range: &Range<Offset>| range.end.min(log.end).since(range.start.max(log.start));
        log.end.since(log.start) - self.ranges.iter().map(in_log).sum::<u64>()
    }
}

fn decode_ranges(committed: Offset, metadata: &str) -> Option<Vec<Range<Offset>>> {
    let mut previous_end = committed.0;
    let ranges = metadata.strip_prefix(METADATA_PREFIX)?.split_whitespace().map(|range| {
        let (gap, length) = range.split_once('+')?;
        let start = previous_end.checked_add(gap.parse().ok()?)?;
        previous_end = start.checked_add(length.parse().ok()?)?;
        Some(Offset(start)..Offset(previous_end))
    });
    ranges.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_of_letters_survives_its_commit() {
        for set in 0..1u32 << 10 {
            let is_sent = |offset: &u64| set >> offset & 1 == 1;
            let mut sent = SentLetters::default();
            for offset in [7, 2, 9, 0, 4, 3, 8, 1, 6, 5].into_iter().filter(is_sent) {
                sent.insert(Offset(offset)..Offset(offset + 1));
            }
            assert_eq!(SentLetters::from_commit(sent.next_offset(), &sent.metadata()), sent);
            assert!((0..12).all(|offset| sent.contains(Offset(offset)) == is_sent(&offset)), "{sent:?}");
            assert_eq!(sent.next_offset(), Offset(set.trailing_ones().into()));
            assert_eq!(
                sent.outstanding(Offset(2)..Offset(8)),
                (2..8).filter(|it| !is_sent(it)).count() as u64
            );
        }
    }

    #[test]
    fn only_valid_metadata_marks_later_letters() {
        let outstanding = |text| SentLetters::from_commit(Offset(2), text).outstanding(Offset(0)..Offset(10));
        assert_eq!(outstanding("sent 1+3 2+1"), 4);
        for text in ["", "1+3", "sent 1+3 x", "sent 1+18446744073709551615"] {
            assert_eq!(outstanding(text), 8, "{text}");
        }
    }

    #[test]
    fn insertions_that_have_room_fit_into_a_commit() {
        for step in [2, 1000, 1 << 40] {
            let mut sent = SentLetters::default();
            let mut offset = step;
            while sent.has_room_for(1, Offset(offset + step / 2)) {
                sent.insert(Offset(offset)..Offset(offset + step / 2));
                offset += step;
            }
            let bytes_max = limits::COMMIT_METADATA_BYTES_MAX;
            assert!((bytes_max - 40..=bytes_max).contains(&sent.metadata().len()), "{step}");
        }
    }

    #[test]
    fn every_group_has_a_valid_pool_topic() {
        assert_eq!(pool_topic("billing-v2"), "billing-v2.dead");
        assert_eq!(pool_topic("caf\u{e9} a/b"), "caf__a_b.dead");
        assert_eq!(pool_topic(&"g".repeat(255)).len(), limits::TOPIC_NAME_BYTES_MAX);
    }
}
