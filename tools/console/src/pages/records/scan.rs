//! Reads a topic slice by slice, also backwards, although logs can only be read forwards.
//!
//! Records are ordered by [`SortKey`], whose time never decreases within a partition. A broker's lookup of a time returns the
//! offset at which that time is reached. One key therefore stands for an offset in every partition, which keeps addresses short.
//! A binary search over time finds the next slice without reading records.

use std::sync::atomic::AtomicU64;

use quire_client::Timestamp;
use quire_command::failure::Failure;
use quire_command::record::filter::FilterArgs;

use super::matches::{MatchReader, Matches, Order, SortKey};
use super::source::{OffsetRange, Source, count_offsets};
use super::time_search::{TimeSearch, before, find_since, last_offsets, start_in};

/// Slices grow until one has this many records or bytes. Larger slices would delay the rows.
const SLICE_RECORDS: u64 = 100_000;
const SLICE_BYTES: u64 = 64 * 1024 * 1024;
/// A slice with more matches is abandoned for a smaller one, because only its first matches are needed.
const SLICE_MATCHES_MAX: u64 = 2_000;

/// The unread part of a topic.
pub struct Scan<'a, S> {
    source: &'a S,
    filter: &'a FilterArgs,
    /// In the order of their partitions.
    unread: Vec<OffsetRange>,
    order: Order,
    /// No unread record's time comes before this one in the order. `None` orders by partition and offset.
    time_reached: Option<i64>,
    /// The next slice has up to twice this number of offsets.
    slice_offsets: u64,
}

/// The unread offsets in two parts.
struct Split {
    older: Vec<OffsetRange>,
    newer: Vec<OffsetRange>,
    /// No record of `older` has a later time, and none of `newer` has an earlier one.
    time: Option<i64>,
}

impl<'a, S: Source> Scan<'a, S> {
    /// Starts at the newest or oldest end of `ranges`. If `is_by_time`, each must start at the log start or at the offset of a time.
    pub fn new(
        source: &'a S,
        filter: &'a FilterArgs,
        mut ranges: Vec<OffsetRange>,
        order: Order,
        is_by_time: bool,
    ) -> Scan<'a, S> {
        ranges.retain(|range| range.count() > 0);
        let time_reached =
            is_by_time.then_some(if order == Order::NewestFirst { i64::MAX } else { i64::MIN });
        Scan { source, filter, unread: ranges, order, time_reached, slice_offsets: 1 }
    }

    /// Starts with one slice of all offsets. This suits a source that skips most records, such as the key index.
    pub fn start_with_everything(&mut self) {
        self.slice_offsets = self.unread_offsets();
    }

    pub fn unread_offsets(&self) -> u64 {
        count_offsets(&self.unread)
    }

    /// Skips the record with `key` and all before it in the order.
    pub async fn skip_to(&mut self, key: SortKey) -> Result<(), Failure> {
        let (mut from_time, mut after_time) = (self.unread.clone(), Vec::new());
        if let Some(time) = key.time {
            from_time = find_since(self.source, &self.unread, time).await?.0;
            if let Some(next) = time.checked_add(1) {
                after_time = find_since(self.source, &from_time, next).await?.0;
            }
        }
        for range in &mut self.unread {
            let boundary = match range.partition.cmp(&key.partition) {
                std::cmp::Ordering::Less => start_in(&after_time, range),
                std::cmp::Ordering::Equal => {
                    key.offset.saturating_add((self.order == Order::OldestFirst).into())
                }
                std::cmp::Ordering::Greater => start_in(&from_time, range),
            };
            match self.order {
                Order::NewestFirst => range.end = range.end.min(boundary),
                Order::OldestFirst => range.start = range.start.max(boundary),
            }
        }
        self.unread.retain(|range| range.count() > 0);
        self.time_reached = key.time;
        Ok(())
    }

    /// Reads the next slice, and returns up to `rows_max` of its matches. `progress` counts its records meanwhile.
    pub async fn read_slice(
        &mut self,
        rows_max: usize,
        now: Timestamp,
        progress: &AtomicU64,
    ) -> Result<Matches, Failure> {
        // Opening a partition costs as much as reading hundreds of records.
        let slice_records = SLICE_RECORDS.max(200 * self.unread.len() as u64);
        loop {
            self.slice_offsets = self.slice_offsets.max(rows_max as u64);
            let Split { older, newer, time } = self.split(now).await?;
            let (slice, time_min, rest) = match self.order {
                Order::NewestFirst => (newer, time, older),
                Order::OldestFirst => (older, self.time_reached, newer),
            };
            let (source, filter, records_max) = (self.source, self.filter, 16 * slice_records);
            let reader = MatchReader {
                source,
                filter,
                order: self.order,
                time_min,
                rows_max,
                matches_max: SLICE_MATCHES_MAX,
                records_max,
                progress,
            };
            let matches = reader.read(slice).await?;
            if matches.is_partial {
                self.slice_offsets /= 8;
                continue;
            }
            (self.unread, self.time_reached) = (rest, time);
            if matches.records_read < slice_records && matches.bytes_read < SLICE_BYTES {
                self.slice_offsets = self.slice_offsets.saturating_mul(4);
            }
            return Ok(matches);
        }
    }

    /// Splits the unread offsets so that the part that comes first in the order has the size of a slice.
    async fn split(&self, now: Timestamp) -> Result<Split, Failure> {
        let (small, large) = (self.slice_offsets, self.slice_offsets.saturating_mul(2));
        let (newer, time) = match (self.order, self.unread_offsets()) {
            (Order::NewestFirst, _) => self.find_newest(small, large, now).await?,
            (Order::OldestFirst, all) if all <= large => (Vec::new(), self.time_reached),
            (Order::OldestFirst, all) => self.find_newest(all - large, all - small, now).await?,
        };
        Ok(Split { older: before(&self.unread, &newer), newer, time })
    }

    /// Returns from `wanted` to `at_most` of the newest unread offsets, and the lowest time that their records can have.
    async fn find_newest(
        &self,
        wanted: u64,
        at_most: u64,
        now: Timestamp,
    ) -> Result<(Vec<OffsetRange>, Option<i64>), Failure> {
        let times = match (self.time_reached, self.order) {
            (None, _) => return Ok((last_offsets(&self.unread, wanted), None)),
            (Some(time), Order::NewestFirst) => i64::MIN..=time,
            (Some(time), Order::OldestFirst) => time..=i64::MAX,
        };
        let (newest, time) =
            TimeSearch::new(self.unread.clone(), times, wanted..=at_most).run(self.source, now).await?;
        Ok((newest, Some(time)))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::sync::atomic::Ordering::Relaxed;

    use futures_util::FutureExt;
    use proptest::prelude::*;
    use quire_client::{ConsumedRecord, Offset, PartitionIndex, PartitionOffset};
    use quire_command::schema::DecodedRecord;

    use super::*;

    /// Each partition's offsets and timestamps, and a count of the records that were read.
    struct Logs(Vec<Vec<(u64, i64)>>, AtomicU64);

    impl Logs {
        fn range(&self, partition: u32) -> OffsetRange {
            OffsetRange {
                partition,
                start: 0,
                end: self.0[partition as usize].last().map_or(0, |last| last.0 + 1),
            }
        }

        /// Reads one page with a new scan, as a request does.
        fn page(
            &self,
            filter: &FilterArgs,
            (order, is_by_time): (Order, bool),
            after: Option<SortKey>,
            rows: usize,
        ) -> Vec<SortKey> {
            let ranges = (0..self.0.len() as u32).map(|partition| self.range(partition)).collect();
            let (mut scan, mut page) = (Scan::new(self, filter, ranges, order, is_by_time), Vec::new());
            let read = async {
                if let Some(after) = after {
                    scan.skip_to(after.to_string().parse().expect("a key"))
                        .await
                        .expect("vectors do not fail");
                }
                while page.len() < rows && scan.unread_offsets() > 0 {
                    let slice = scan.read_slice(rows - page.len(), Timestamp(10), &AtomicU64::new(0)).await;
                    page.extend(slice.expect("vectors do not fail").rows.iter().map(|row| row.0));
                }
            };
            read.now_or_never().expect("vectors are ready");
            page
        }
    }

    impl Source for Logs {
        async fn find_time(
            &self,
            ranges: &[OffsetRange],
            time: i64,
        ) -> Result<Vec<PartitionOffset>, Failure> {
            let find = |range: &OffsetRange| {
                let found = self.0[range.partition as usize].iter().find(|record| record.1 >= time);
                let end = Offset(self.range(range.partition).end);
                PartitionOffset {
                    partition: PartitionIndex(range.partition),
                    offset: found.map_or(end, |record| Offset(record.0)),
                    timestamp: found
                        .map(|record| Timestamp(record.1))
                        .filter(|time| *time != Timestamp::NONE),
                    log_start: Offset::ZERO,
                    high_watermark: end,
                }
            };
            Ok(ranges.iter().map(find).collect())
        }

        async fn read(
            &self,
            range: OffsetRange,
            mut visit: impl FnMut(ConsumedRecord, DecodedRecord) -> ControlFlow<()> + Send,
        ) -> Result<(), Failure> {
            let mut records =
                self.0[range.partition as usize].iter().filter(|it| (range.start..range.end).contains(&it.0));
            let _ = records.try_for_each(|&(offset, time)| {
                self.1.fetch_add(1, Relaxed);
                let record = ConsumedRecord {
                    topic: "t".into(),
                    partition: PartitionIndex(range.partition),
                    offset: Offset(offset),
                    timestamp: Timestamp(time),
                    key: Some((offset % 3).to_string().into()),
                    value: None,
                    headers: Vec::new(),
                };
                visit(record, DecodedRecord::default())
            });
            Ok(())
        }
    }

    fn any_log() -> impl Strategy<Value = Vec<(u64, i64)>> {
        let gap = prop_oneof![9 => Just(1_u64), 1 => 1..1_000_000_u64];
        let jitter = prop_oneof![60 => -4..4_i64, 1 => Just(i64::MAX), 1 => Just(i64::MIN)];
        prop::collection::vec((gap, jitter), 0..25).prop_map(|steps| {
            let records = steps.into_iter().enumerate().scan(0, |offset, (index, (gap, jitter))| {
                *offset += gap;
                Some((*offset - 1, jitter.saturating_add(index as i64 / 2)))
            });
            records.collect()
        })
    }

    proptest! {
        #[test]
        fn pages_hold_every_match_once_and_in_order(
            logs in prop::collection::vec(any_log(), 1..5), rows in 1..9_usize, is_by_time: bool, is_filtered: bool,
            order in prop_oneof![Just(Order::NewestFirst), Just(Order::OldestFirst)],
        ) {
            let mut expected = Vec::new();
            for (partition, log) in (0..).zip(&logs) {
                for (index, &(offset, _)) in log.iter().enumerate().filter(|(_, it)| !is_filtered || it.0 % 3 == 0) {
                    let time = log[..=index].iter().map(|it| it.1).max().filter(|_| is_by_time);
                    expected.push(SortKey { time, partition, offset });
                }
            }
            expected.sort();
            if order == Order::NewestFirst {
                expected.reverse();
            }
            let mut filter = FilterArgs::default();
            filter.key.extend(is_filtered.then(|| "0".to_owned()));
            let (logs, mut after) = (Logs(logs, AtomicU64::new(0)), None);
            for page in expected.chunks(rows).chain([&[][..]]) {
                prop_assert_eq!(logs.page(&filter, (order, is_by_time), after, rows), page);
                after = page.last().copied();
            }
        }
    }

    #[test]
    fn a_page_reads_little_of_a_long_log_even_behind_a_gap() {
        let dense: Vec<_> = (0..100_000).map(|offset| (offset, offset as i64)).collect();
        let logs = Logs(vec![dense.clone(), dense.clone()], AtomicU64::new(0));
        assert_eq!(
            logs.page(&FilterArgs::default(), (Order::NewestFirst, true), None, 50)[49].offset,
            99_975
        );
        assert!(logs.1.swap(0, Relaxed) <= 100);
        assert_eq!(logs.page(&FilterArgs::default(), (Order::OldestFirst, true), None, 50)[49].offset, 24);
        assert!(logs.1.into_inner() <= 100);
        let logs = Logs(vec![[dense, vec![(1 << 30, 0)]].concat()], AtomicU64::new(0));
        assert_eq!(
            logs.page(&FilterArgs::default(), (Order::NewestFirst, false), None, 50)[49].offset,
            99_951
        );
        assert!(logs.1.into_inner() < 50_000);
    }
}
