//! Chooses small old segments to merge, because a manifest lists at most [`limits::SEGMENTS_MAX`].
//!
//! Retention deletes whole segments. A merged segment therefore spans only a small fraction of its age, and
//! holds only a small fraction of the bytes that follow it. Any retention, even one set years later, then
//! keeps at most that fraction too much.
//!
//! A merge multiplies its largest segment's size, which bounds how often a byte is copied in any log.

use std::ops::Range;

use quire_protocol::ids::Timestamp;
use quire_protocol::limits;

use crate::manifest::{Manifest, SegmentEntry};

const MERGED_SEGMENTS_MAX: usize = 1024;

/// When the segments of a log are merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MergeSettings {
    /// A log with fewer segments is left alone.
    pub segments_min: usize,
    /// Largest merged segment (bytes), at most [`limits::SEGMENT_BYTES_MAX`].
    pub segment_bytes_max: u64,
    /// A merged segment is this many times as large as its largest source, unless it is full.
    pub growth: u64,
    /// Retention keeps at most `1 / precision` too much, by time or by size; 0 sets no bound.
    pub precision: u64,
}

impl Default for MergeSettings {
    fn default() -> MergeSettings {
        MergeSettings {
            segments_min: 1024,
            segment_bytes_max: limits::SEGMENT_BYTES_MAX,
            growth: 4,
            precision: 100,
        }
    }
}

impl MergeSettings {
    /// Adapts the settings to a log with retention. Its segments expire anyway, so by default merging starts
    /// only at half the segment limit.
    #[must_use]
    pub fn adjust_for_retention(self) -> MergeSettings {
        MergeSettings { segments_min: self.segments_min * 32, ..self }
    }

    /// Returns the oldest run worth merging among the first `settled` segments.
    pub(super) fn choose_segments(
        &self,
        manifest: &Manifest,
        settled: usize,
        now: Timestamp,
    ) -> Option<Range<usize>> {
        let entries = &manifest.segments;
        if entries.len() < self.segments_min {
            return None;
        }
        // Merging records before the log start would keep them on disk longer.
        let first = entries.partition_point(|entry| entry.name.base_offset < manifest.log_start);
        let mut bytes_left: u64 = entries[first..].iter().map(sealed_len).sum();
        (first..settled).find_map(|at| {
            let count = self.longest_run(&entries[at..settled], bytes_left, now);
            bytes_left -= sealed_len(&entries[at]);
            count.map(|count| at..at + count)
        })
    }

    /// Returns how many leading entries to merge. `bytes_left` is the log's size from the first entry on.
    fn longest_run(&self, entries: &[SegmentEntry], bytes_left: u64, now: Timestamp) -> Option<usize> {
        let first = entries.first()?;
        let bytes_max = self.segment_bytes_max.min(limits::SEGMENT_BYTES_MAX);
        let (mut bytes, mut largest, mut longest) = (0, 0, None);
        let (mut oldest, mut newest) = (i64::MAX, i64::MIN);
        for (at, entry) in entries.iter().take(MERGED_SEGMENTS_MAX).enumerate() {
            let Some(sealed) = entry.sealed.filter(|_| entry.is_compacted == first.is_compacted) else {
                break;
            };
            let offsets = sealed.end_offset.since(first.name.base_offset);
            if bytes + sealed.len > bytes_max || offsets > u64::from(u32::MAX) {
                // The result is full, so it is worth copying once it is half as large again as its largest input.
                return if 2 * bytes > 3 * largest { Some(at) } else { longest };
            }
            if sealed.len == 0 {
                continue;
            }
            (bytes, largest) = (bytes + sealed.len, largest.max(sealed.len));
            (oldest, newest) = (oldest.min(sealed.last_append_time.0), newest.max(sealed.last_append_time.0));
            let Ok(age_ms) = u64::try_from(now.0.saturating_sub(newest)) else { break };
            if newest.abs_diff(oldest).saturating_mul(self.precision) > age_ms
                || bytes.saturating_mul(self.precision) > bytes_left - bytes
            {
                break;
            }
            // A result too large to grow by `growth` again is put off until it would be full.
            if at > 0
                && bytes >= largest.saturating_mul(self.growth)
                && bytes.saturating_mul(self.growth) <= bytes_max
            {
                longest = Some(at + 1);
            }
        }
        longest
    }
}

fn sealed_len(entry: &SegmentEntry) -> u64 {
    entry.sealed.map_or(0, |sealed| sealed.len)
}

#[cfg(test)]
mod tests {
    use quire_protocol::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

    use super::*;
    use crate::manifest::{SealedBounds, SegmentName};

    /// A log of segments with one record each, sealed one millisecond apart.
    fn manifest(lens: impl IntoIterator<Item = u64>) -> Manifest {
        let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let segments = (0..).zip(lens).map(|(at, len)| entry(at, len)).collect();
        Manifest { segments, ..Manifest::new(partition, Offset::ZERO) }
    }

    fn entry(at: u32, len: u64) -> SegmentEntry {
        let (time, base_offset) = (Timestamp(at.into()), Offset(at.into()));
        let sealed = SealedBounds {
            end_offset: Offset(base_offset.0 + 1),
            len,
            last_append_time: time,
            max_timestamp: time,
        };
        SegmentEntry {
            name: SegmentName { base_offset, serial: at },
            sealed: Some(sealed),
            is_compacted: false,
        }
    }

    /// Writes segments and merges on the way, at a tenth of the default scale. Returns how many are left, and how often a byte was copied.
    fn simulate_growth(count: u32, len: impl Fn(u32) -> u64) -> (usize, f64) {
        let settings = MergeSettings { segments_min: 102, precision: 10, ..MergeSettings::default() };
        let (mut log, mut copied) = (manifest([]), 0);
        for at in 0..count {
            log.segments.push(entry(at, len(at)));
            if let Some(run) = settings.choose_segments(&log, log.segments.len(), Timestamp(at.into())) {
                let sources = &log.segments[run.clone()];
                let len = sources.iter().map(sealed_len).sum();
                assert!(len <= limits::SEGMENT_BYTES_MAX);
                let sealed = sources[run.len() - 1].sealed.map(|last| SealedBounds { len, ..last });
                let merged = SegmentEntry { sealed, ..sources[0] };
                log.segments.splice(run, [merged]);
                copied += len;
            }
        }
        (log.segments.len(), copied as f64 / (0..count).map(len).sum::<u64>() as f64)
    }

    #[test]
    fn segments_of_the_default_size_are_copied_once_into_an_eighth_as_many() {
        let (left, copies) =
            simulate_growth(2000, |at| limits::SEGMENT_BYTES_DEFAULT - u64::from(at * 7919 % 100_000));
        assert!(left < 2000 / 8 + 110 && copies <= 1.0, "{left} segments, {copies} copies");
    }

    #[test]
    fn four_times_as_many_tiny_segments_leave_less_than_twice_as_many() {
        let [(early, _), (left, copies)] =
            [1000, 4000].map(|count| simulate_growth(count, |at| u64::from(at * 7919 % 1000)));
        assert!(left < 2 * early && copies < 2.0, "{early} and {left} segments, {copies} copies");
    }

    #[test]
    fn a_merge_stops_at_each_of_its_bounds() {
        let settings =
            MergeSettings { segments_min: 100, growth: 2, precision: 4, ..MergeSettings::default() };
        let (mut log, late) = (manifest([10; 100]), Timestamp(1_000_000));
        assert_eq!(settings.choose_segments(&log, 99, late), Some(0..20), "a quarter of the 80 that follow");
        assert_eq!(
            settings.choose_segments(&log, 99, Timestamp(50)),
            Some(0..11),
            "spans 10 ms at an age of 40"
        );
        assert_eq!(
            settings.choose_segments(&log, 99, Timestamp(-5)),
            None,
            "stamped by a clock that was ahead"
        );
        assert_eq!(settings.choose_segments(&log, 7, late), Some(0..7));
        assert_eq!(settings.adjust_for_retention().choose_segments(&log, 99, late), None);
        log.segments[..5].iter_mut().for_each(|entry| entry.is_compacted = true);
        assert_eq!(settings.choose_segments(&log, 99, late), Some(0..5));
        log.log_start = Offset(1);
        assert_eq!(settings.choose_segments(&log, 99, late), Some(1..5));
    }
}
