//! Reads several partitions at once, and keeps the newest or oldest records that match a filter.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt::{self, Display};
use std::ops::ControlFlow;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::{StreamExt, stream};
use maud::Html;
use quire_client::Bytes;
use quire_command::failure::Failure;
use quire_command::record::filter::FilterArgs;
use serde::{Deserialize, Serialize};

use super::row::{Row, render_rows};
use super::source::{CONCURRENT_READS, OffsetRange, Source, TopicSource};
use super::undecoded::Undecoded;

/// A record's place in a list. The newest record has the greatest key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SortKey {
    /// The highest timestamp in the partition up to this record. `None` in a list that is ordered by partition and offset.
    pub time: Option<i64>,
    pub partition: u32,
    pub offset: u64,
}

impl Display for SortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.partition, self.offset)?;
        self.time.map_or(Ok(()), |time| write!(f, ".{time}"))
    }
}

impl FromStr for SortKey {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<SortKey, Self::Err> {
        let mut parts = text.splitn(3, '.');
        let (partition, offset) =
            (parts.next().unwrap_or_default().parse()?, parts.next().unwrap_or_default().parse()?);
        Ok(SortKey { time: parts.next().map(str::parse).transpose()?, partition, offset })
    }
}

/// The direction in which a list goes through the [`SortKey`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    NewestFirst,
    OldestFirst,
}

impl Order {
    fn compare(self, a: &SortKey, b: &SortKey) -> Ordering {
        if self == Order::OldestFirst { a.cmp(b) } else { b.cmp(a) }
    }

    /// Returns the key that comes later in this order.
    fn last(self, a: Option<SortKey>, b: Option<SortKey>) -> Option<SortKey> {
        a.into_iter().chain(b).max_by(|a, b| self.compare(a, b))
    }
}

/// One read of several ranges.
pub struct MatchReader<'a, S> {
    pub source: &'a S,
    pub filter: &'a FilterArgs,
    pub order: Order,
    /// The lowest [`SortKey::time`] in the ranges.
    pub time_min: Option<i64>,
    pub rows_max: usize,
    /// The read stops early after this many matches.
    pub matches_max: u64,
    /// The read stops early after this many records.
    pub records_max: u64,
    /// Counts the records of this read while it runs.
    pub progress: &'a AtomicU64,
}

/// The result of a read.
#[derive(Debug, Default)]
pub struct Matches {
    /// The first matches in the reader's order.
    pub rows: Vec<(SortKey, Row)>,
    /// A read with the oldest first counts only as far as needed to show that `rows` is not all.
    pub matched: u64,
    pub records_read: u64,
    pub bytes_read: u64,
    pub undecoded: Undecoded,
    /// The last key in the reader's order that was read, matching or not.
    pub last: Option<SortKey>,
    /// Whether the read stopped early, so that `rows` may lack matches.
    pub is_partial: bool,
    /// Whether an offset that was read had no record.
    pub has_gaps: bool,
}

impl Matches {
    pub async fn render_rows(&self, source: &TopicSource<'_>) -> Result<Html, Failure> {
        let rows = self.rows.iter().map(|(_, row)| row).collect();
        render_rows(source, rows).await
    }
}

impl<S: Source> MatchReader<'_, S> {
    pub async fn read(&self, ranges: Vec<OffsetRange>) -> Result<Matches, Failure> {
        self.progress.store(0, Relaxed);
        let matched = AtomicU64::new(0);
        let reads = stream::iter(ranges).map(|range| self.read_range(range, &matched));
        let mut reads = reads.buffer_unordered(CONCURRENT_READS);
        let mut all = Matches::default();
        while let Some(one) = reads.next().await.transpose()? {
            if one.is_partial {
                return Ok(one);
            }
            all.rows.extend(one.rows);
            all.rows.sort_by(|a, b| self.order.compare(&a.0, &b.0));
            all.rows.truncate(self.rows_max);
            all.bytes_read += one.bytes_read;
            all.has_gaps |= one.has_gaps;
            all.undecoded.add(&one.undecoded);
            all.last = self.order.last(all.last, one.last);
        }
        Ok(Matches { matched: matched.load(Relaxed), records_read: self.progress.swap(0, Relaxed), ..all })
    }

    async fn read_range(&self, range: OffsetRange, matched: &AtomicU64) -> Result<Matches, Failure> {
        let (mut found, mut rows, mut time) = (Matches::default(), VecDeque::new(), self.time_min);
        // `None` once the read has all its rows: the offsets after those are unread, and no gap.
        let mut next_offset = Some(range.start);
        let read = self.source.read(range, |record, decoded| {
            found.has_gaps |= next_offset.replace(record.offset.0 + 1) != Some(record.offset.0);
            time = time.map(|time| time.max(record.timestamp.0));
            let key = SortKey { time, partition: range.partition, offset: record.offset.0 };
            found.last = self.order.last(found.last, Some(key));
            found.bytes_read += record.value.as_ref().map_or(0, Bytes::len) as u64;
            found.is_partial = self.progress.fetch_add(1, Relaxed) >= self.records_max;
            found.undecoded.count(&decoded, self.filter);
            if self.filter.matches_decoded(&record, decoded.key.json(), decoded.value.json()) {
                found.is_partial |= matched.fetch_add(1, Relaxed) >= self.matches_max;
                match self.order {
                    Order::NewestFirst => rows.push_front((key, Row::new(&record, &decoded))),
                    Order::OldestFirst if rows.len() == self.rows_max => {
                        next_offset = None;
                        return ControlFlow::Break(());
                    }
                    Order::OldestFirst => rows.push_back((key, Row::new(&record, &decoded))),
                }
                rows.truncate(self.rows_max);
            }
            if found.is_partial { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        read.await?;
        found.has_gaps |= next_offset.is_some_and(|next| next < range.end);
        Ok(Matches { rows: rows.into(), ..found })
    }
}
