//! Finds the time after which a topic has a wanted number of offsets, without reading records.
//!
//! A binary search over time takes dozens of steps, and each step costs the brokers one lookup for each partition. So a wide topic
//! is first searched in a sample of its partitions. One step at the time found there then rules out nearly all partitions.

use std::ops::RangeInclusive;

use quire_client::Timestamp;
use quire_command::failure::Failure;

use super::source::{OffsetRange, Source, count_offsets};

const SAMPLE_PARTITIONS: usize = 64;
/// With fewer partitions, a sample's round trips cost more than it saves.
const SAMPLED_FROM_PARTITIONS: usize = 4 * SAMPLE_PARTITIONS;
/// A sample can mislead, so only this many steps follow one.
const SAMPLED_STEPS_MAX: usize = 6;
/// A sampled step aims this many of the sample's offsets towards the middle, so that the goal likely lies in the smaller part.
const SAMPLE_MARGIN: u64 = 6;

pub struct TimeSearch {
    /// The offsets with times from `low` to `high`, in the order of their partitions. Only these are looked up.
    undecided: Vec<OffsetRange>,
    low: i64,
    high: i64,
    /// The offsets after the time `high`, which are too few.
    taken: Vec<OffsetRange>,
    /// The number of offsets that the result still needs, and that it still has room for.
    missing: u64,
    room: u64,
}

impl TimeSearch {
    /// The records in `ranges` have their times within `times`.
    pub fn new(
        ranges: Vec<OffsetRange>,
        times: RangeInclusive<i64>,
        wanted: RangeInclusive<u64>,
    ) -> TimeSearch {
        let ((low, high), (missing, room)) = (times.into_inner(), wanted.into_inner());
        TimeSearch { undecided: ranges, low, high, taken: Vec::new(), missing, room }
    }

    /// Returns the newest offsets, and the lowest time that their records can have.
    pub async fn run(
        mut self,
        source: &impl Source,
        now: Timestamp,
    ) -> Result<(Vec<OffsetRange>, i64), Failure> {
        for _ in 0..SAMPLED_STEPS_MAX {
            if self.is_done() || self.undecided.len() < SAMPLED_FROM_PARTITIONS {
                break;
            }
            let mut sample = self.sample();
            sample.bisect(source, now).await?;
            // Many records may have the very time that was found. They belong to the smaller part.
            let time = sample.low.saturating_add(self.wants_most().into());
            self.step(source, time.clamp(self.low + 1, self.high)).await?;
        }
        self.bisect(source, now).await?;
        let count = if count_offsets(&self.undecided) > self.room { self.missing } else { self.room };
        self.taken.extend(last_offsets(&self.undecided, count));
        self.taken.sort_by_key(|range| (range.partition, range.start));
        let by_partition = self.taken.chunk_by(|a, b| a.partition == b.partition);
        let joined = by_partition.map(|parts| OffsetRange { end: parts[parts.len() - 1].end, ..parts[0] });
        Ok((joined.collect(), self.low))
    }

    fn is_done(&self) -> bool {
        self.low >= self.high || count_offsets(&self.undecided) <= self.room
    }

    fn wants_most(&self) -> bool {
        self.missing > count_offsets(&self.undecided) / 2
    }

    /// Returns the search for the same share of the offsets in some of the partitions.
    fn sample(&self) -> TimeSearch {
        let ranges: Vec<_> =
            self.undecided.iter().copied().step_by(self.undecided.len() / SAMPLE_PARTITIONS).collect();
        let share = count_offsets(&ranges) as f64 / count_offsets(&self.undecided) as f64;
        let [least, most] =
            [self.missing, self.room].map(|count| (count as f64 * share) as u64).map(|count| {
                match self.wants_most() {
                    true => count.saturating_sub(SAMPLE_MARGIN).max(1),
                    false => count.saturating_add(SAMPLE_MARGIN),
                }
            });
        TimeSearch::new(ranges, self.low..=self.high, least..=most.saturating_add(1))
    }

    async fn bisect(&mut self, source: &impl Source, now: Timestamp) -> Result<(), Failure> {
        while !self.is_done() {
            let (low, high) = (self.low, self.high);
            // Nearly all timestamps lie between 1970 and now, so these two probes save half of the lookups.
            let likely_bound =
                [0, now.0.saturating_add(60_000)].into_iter().find(|time| low < *time && *time <= high);
            self.step(source, likely_bound.unwrap_or(low.midpoint(high).max(low + 1))).await?;
        }
        Ok(())
    }

    /// Decides the offsets on one side of `time`, which is above `low`.
    async fn step(&mut self, source: &impl Source, time: i64) -> Result<(), Failure> {
        let (newer, first_time) = find_since(source, &self.undecided, time).await?;
        let count = count_offsets(&newer);
        if count >= self.missing {
            (self.low, self.undecided) = (first_time, newer);
        } else {
            (self.high, self.undecided) = (time - 1, before(&self.undecided, &newer));
            (self.missing, self.room) = (self.missing - count, self.room - count);
            self.taken.extend(newer);
        }
        Ok(())
    }
}

/// Returns the parts of `ranges` from `time` on, and the lowest time that their records can have.
pub async fn find_since(
    source: &impl Source,
    ranges: &[OffsetRange],
    time: i64,
) -> Result<(Vec<OffsetRange>, i64), Failure> {
    let (mut parts, mut first_time) = (Vec::new(), i64::MAX);
    for (range, found) in ranges.iter().zip(source.find_time(ranges, time).await?) {
        if found.offset.0 < range.end {
            parts.push(OffsetRange { start: range.start.max(found.offset.0), ..*range });
            first_time = first_time.min(found.timestamp.map_or(time, |first| first.0.max(time)));
        }
    }
    Ok((parts, first_time))
}

/// Returns where `parts` starts in the partition of `range`, or else the end of `range`.
pub fn start_in(parts: &[OffsetRange], range: &OffsetRange) -> u64 {
    parts
        .binary_search_by_key(&range.partition, |part| part.partition)
        .map_or(range.end, |index| parts[index].start)
}

/// Returns the offsets of `ranges` that precede `parts`.
pub fn before(ranges: &[OffsetRange], parts: &[OffsetRange]) -> Vec<OffsetRange> {
    let older = ranges.iter().map(|range| OffsetRange { end: start_in(parts, range), ..*range });
    older.filter(|range| range.count() > 0).collect()
}

/// Returns the last `count` offsets by partition and offset, which is the order of records with the same time.
pub fn last_offsets(ranges: &[OffsetRange], mut count: u64) -> Vec<OffsetRange> {
    let mut last = ranges.to_vec();
    for range in last.iter_mut().rev() {
        let taken = count.min(range.count());
        (range.start, count) = (range.end - taken, count - taken);
    }
    last.retain(|range| range.count() > 0);
    last
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures_util::FutureExt;
    use quire_client::{ConsumedRecord, Offset, PartitionIndex, PartitionOffset};
    use quire_command::schema::DecodedRecord;

    use super::*;

    const PARTITIONS: u32 = 10_000;
    const RECORDS: u64 = 3;

    /// The time of each partition and offset, and a count of the lookups.
    struct Times(fn(i64, i64) -> i64, AtomicUsize);

    impl Times {
        fn time(&self, partition: u32, offset: u64) -> i64 {
            1_000_000_000_000 + self.0(partition.into(), offset as i64)
        }

        fn keys(&self, ranges: &[OffsetRange]) -> impl Iterator<Item = (i64, u32, u64)> {
            ranges.iter().flat_map(move |it| {
                (it.start..it.end).map(move |offset| (self.time(it.partition, offset), it.partition, offset))
            })
        }
    }

    impl Source for Times {
        async fn find_time(
            &self,
            ranges: &[OffsetRange],
            time: i64,
        ) -> Result<Vec<PartitionOffset>, Failure> {
            self.1.fetch_add(ranges.len(), Relaxed);
            let find = |range: &OffsetRange| {
                let found = (0..RECORDS).find(|offset| self.time(range.partition, *offset) >= time);
                PartitionOffset {
                    partition: PartitionIndex(range.partition),
                    offset: Offset(found.unwrap_or(RECORDS)),
                    timestamp: found.map(|offset| Timestamp(self.time(range.partition, offset))),
                    log_start: Offset::ZERO,
                    high_watermark: Offset(RECORDS),
                }
            };
            Ok(ranges.iter().map(find).collect())
        }

        async fn read(
            &self,
            _: OffsetRange,
            _: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
        ) -> Result<(), Failure> {
            unreachable!("the search reads no records")
        }
    }

    #[test]
    fn both_ends_of_a_wide_topic_take_few_lookups_of_each_partition() {
        let shapes: [fn(i64, i64) -> i64; 4] = [
            |partition, offset| offset * 10_007 + partition * 7919 % 10_007,
            |partition, offset| partition * 60_000 + offset,
            |partition, offset| offset + if partition == 77 { 1 << 30 } else { 0 },
            |_, _| 0,
        ];
        let all: Vec<_> =
            (0..PARTITIONS).map(|partition| OffsetRange { partition, start: 0, end: RECORDS }).collect();
        for (index, shape) in shapes.into_iter().enumerate() {
            for wanted in [50..=100, 29_900..=29_950] {
                let times = Times(shape, AtomicUsize::new(0));
                let search = TimeSearch::new(all.clone(), i64::MIN..=i64::MAX, wanted.clone())
                    .run(&times, Timestamp(1 << 41));
                let (newer, time) = search.now_or_never().expect("it is ready").expect("it does not fail");
                let last_older = times.keys(&before(&all, &newer)).max().expect("some are older");
                let first_newer = times.keys(&newer).min().expect("some are newer");
                assert!(wanted.contains(&count_offsets(&newer)), "shape {index}");
                assert!(
                    last_older < first_newer && (last_older.0..=first_newer.0).contains(&time),
                    "shape {index}"
                );
                let lookups = times.1.into_inner();
                assert!(lookups < 4 * all.len(), "shape {index}, {wanted:?}: {lookups}");
            }
        }
    }
}
