//! Which dead letters are *finished*: retried, sent to their origins, given up, or appended again. The other letters are *outstanding*.
//!
//! The consumer group `TOPIC@sent` stores this for the dead-letter topic `TOPIC`. All letters before its committed offset are finished.
//! The commit's metadata counts the *gaps*: later offsets without a letter, such as a transaction's marker. Release 0.2.0 also
//! listed ranges of later letters that it had sent, which stay in the metadata until the committed offset passes them:
//!
//! ```text
//! offset    0 1 2 3 4 5 6 7 8 9      committed offset: 2
//! finished  x x . x x x . . x -      metadata: "sent 1+3 2+1 gaps=1", where each range is DISTANCE+LENGTH
//! ```

use std::fmt::Write;
use std::ops::Range;

use crate::{Offset, limits};

/// The end of the default dead-letter topic of a worker pool of 0.2.0, after the name of its group.
pub const POOL_TOPIC_SUFFIX: &str = ".dead";
/// No topic's name has an `@`, so a group that is named after its topic does not get this suffix by accident.
const GROUP_SUFFIX: &str = "@sent";
const METADATA_PREFIX: &str = "sent";
const GAPS_PREFIX: &str = " gaps=";

const _: () = assert!(limits::TOPIC_NAME_BYTES_MAX + GROUP_SUFFIX.len() <= limits::GROUP_ID_BYTES_MAX);

/// The offsets of one partition whose letters are not outstanding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentLetters {
    /// Sorted and not empty, with a gap between any two.
    ranges: Vec<Range<Offset>>,
    /// At least this many offsets outside the ranges have no letter.
    gaps: u64,
}

/// Returns the group that stores which letters of this topic are finished. A run has this name as its transactional id too.
pub fn group_of(topic: &str) -> String {
    format!("{topic}{GROUP_SUFFIX}")
}

/// Returns the dead-letter topic whose sent letters this group stores, or `None` for any other group.
pub fn topic_of(group: &str) -> Option<&str> {
    group.strip_suffix(GROUP_SUFFIX)
}

/// Returns a pool's default dead-letter topic in 0.2.0: `GROUP.dead`, with `_` for each character that a topic's name cannot have.
pub fn pool_topic(group: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
    let stem = group.chars().map(allowed).take(limits::TOPIC_NAME_BYTES_MAX - POOL_TOPIC_SUFFIX.len());
    stem.chain(POOL_TOPIC_SUFFIX.chars()).collect()
}

impl SentLetters {
    /// Decodes a commit. Other metadata, such as the empty text of a reset, leaves all letters from `committed` on outstanding.
    pub fn from_commit(committed: Offset, metadata: &str) -> SentLetters {
        let (ranges, gaps) = metadata.split_once(GAPS_PREFIX).unwrap_or((metadata, "0"));
        let mut sent = SentLetters::default();
        sent.insert(Offset::ZERO..committed);
        if let Some(ranges) = decode_ranges(committed, ranges) {
            ranges.into_iter().for_each(|range| sent.insert(range));
            sent.gaps = gaps.parse().unwrap_or(0);
        }
        sent
    }

    /// Returns the offset to commit. No letter before it is outstanding.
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

        // The ranges can fill a commit. Without its gaps, a count is only too high.
        let gaps = format!("{GAPS_PREFIX}{}", self.gaps);
        if self.gaps > 0 && text.len() + gaps.len() <= limits::COMMIT_METADATA_BYTES_MAX {
            text += &gaps;
        }
        text
    }

    /// Returns the offset after the last finished letter.
    pub fn end(&self) -> Offset {
        self.ranges.last().map_or(Offset::ZERO, |last| last.end)
    }

    /// Returns whether the letter at this offset is finished.
    pub fn contains(&self, offset: Offset) -> bool {
        let index = self.ranges.partition_point(|range| range.end <= offset);
        self.ranges.get(index).is_some_and(|range| range.contains(&offset))
    }

    /// Finishes all offsets before `end`. This many of them had outstanding letters, so the others were gaps.
    pub fn finish_before(&mut self, end: Offset, letters: u64) {
        let passed_gaps = self.unfinished(Offset::ZERO..end).saturating_sub(letters);
        self.gaps = self.gaps.saturating_sub(passed_gaps);
        self.insert(Offset::ZERO..end);
    }

    /// Counts the marker of a transaction that appends to the partition.
    pub fn add_marker(&mut self) {
        self.gaps = self.gaps.saturating_add(1);
    }

    /// Sets the gaps, so that a log that ends here has this many outstanding letters.
    pub fn set_outstanding(&mut self, end: Offset, letters: u64) {
        self.gaps = self.unfinished(Offset::ZERO..end).saturating_sub(letters);
    }

    /// Adds the finished offsets of `other`. The gaps are those of the later commit.
    pub fn merge(&mut self, other: &SentLetters) {
        if other.next_offset() > self.next_offset() {
            self.gaps = other.gaps;
        }
        other.ranges.iter().for_each(|range| self.insert(range.clone()));
    }

    /// Counts the outstanding letters of a whole log. The count is too high if the log has gaps that no run has counted yet.
    pub fn outstanding(&self, log: Range<Offset>) -> u64 {
        let gaps = self.gaps.saturating_sub(self.unfinished(Offset::ZERO..log.start));
        self.unfinished(log).saturating_sub(gaps)
    }

    /// Counts the offsets that are not finished, with the gaps among them.
    pub fn unfinished(&self, offsets: Range<Offset>) -> u64 {
        let within = |range: &Range<Offset>| range.end.min(offsets.end).since(range.start.max(offsets.start));
        offsets.end.since(offsets.start) - self.ranges.iter().map(within).sum::<u64>()
    }

    fn insert(&mut self, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }
        let first = self.ranges.partition_point(|range| range.end < offsets.start);
        let end = self.ranges.partition_point(|range| range.start <= offsets.end);
        let touched = self.ranges[first..end].iter();
        let merged = touched.fold(offsets, |all, range| all.start.min(range.start)..all.end.max(range.end));
        self.ranges.splice(first..end, [merged]);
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
    fn markers_are_no_outstanding_letters() {
        // A run finishes the second of two letters, and appends the first again.
        let mut sent = SentLetters::default();
        sent.finish_before(Offset(2), 2);
        sent.add_marker();
        assert_eq!(sent.metadata(), "sent gaps=1");
        assert_eq!(SentLetters::from_commit(Offset(2), "sent gaps=1"), sent);
        assert_eq!([0, 2].map(|start| sent.outstanding(Offset(start)..Offset(4))), [1, 1]);

        // A letter arrives after the marker.
        sent.finish_before(Offset(3), 1);
        assert_eq!([4, 5].map(|end| sent.outstanding(Offset(0)..Offset(end))), [0, 1]);
        assert_eq!(sent.outstanding(Offset(4)..Offset(5)), 1, "a trim has deleted the marker");
        sent.finish_before(Offset(5), 1);
        assert_eq!(sent.metadata(), "sent");
    }

    #[test]
    fn ranges_that_fill_a_commit_are_kept_without_the_gaps() {
        let full = format!("sent{}", " 1+1".repeat((limits::COMMIT_METADATA_BYTES_MAX - 4) / 4));
        let mut sent = SentLetters::from_commit(Offset(0), &full);
        sent.add_marker();
        assert_eq!(sent.metadata(), full);
        sent.finish_before(Offset(7), 4);
        assert_eq!(sent.next_offset(), Offset(8));
        assert!(sent.metadata().ends_with(" 1+1 gaps=1"));
    }

    #[test]
    fn every_group_has_a_valid_pool_topic() {
        assert_eq!(pool_topic("billing-v2"), "billing-v2.dead");
        assert_eq!(pool_topic("caf\u{e9} a/b"), "caf__a_b.dead");
        assert_eq!(pool_topic(&"g".repeat(255)).len(), limits::TOPIC_NAME_BYTES_MAX);
    }
}
