//! Estimates a replay from the ends of each partition, or measures it exactly with a dry run.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_core::Stream;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, Timestamp};

use crate::consumer::{ConsumeError, ConsumedRecord, Consumer};

use super::ReplayBuilder;
use super::schedule::{Due, Speed};

/// How far before the end of a partition its last record is looked for. Not every offset holds a record.
const LOOKBACK_OFFSETS: [u64; 4] = [1, 64, 4096, u64::MAX];

/// The size and time span of a replay's range, ignoring its filters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// The number of offsets in the range: an upper bound for the number of records.
    pub records_max: u64,
    /// The earliest timestamp among the first records of all partitions; `None` if there is no record. Where timestamps go back within
    /// a partition, there may be an earlier one.
    pub first: Option<Timestamp>,
    /// The latest timestamp among the last records of all partitions. Where timestamps go back within a partition, there
    /// may be a later one.
    pub last: Option<Timestamp>,
}

/// The result of a dry run: the records that a replay would return, and its duration without stalls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rehearsal {
    /// The exact number of records that the replay returns.
    pub records: u64,
    /// The earliest timestamp among them; `None` if there is no record. It is [`Timestamp::NONE`] only if no record has a timestamp.
    pub first: Option<Timestamp>,
    /// The latest timestamp among the replayed records.
    pub last: Option<Timestamp>,
    /// How long the replay takes from the first record to the last.
    pub takes: Duration,
}

pub(super) fn count_offsets(ranges: &[(PartitionIndex, Range<Offset>)]) -> u64 {
    ranges.iter().map(|(_, range)| range.end.since(range.start)).sum()
}

impl ReplayBuilder {
    /// Returns the size and time span of the range. Reads the first and last batch of each partition.
    ///
    /// # Errors
    /// As [`ReplayBuilder::build`], and if those records cannot be read.
    pub async fn extent(&self) -> Result<Extent, ConsumeError> {
        self.schedule()?;
        let mut consumer = self.sampling_consumer().build().await?;
        consumer.skip_deleted_starts()?;
        let ranges = consumer.ranges().into_iter().filter(|(_, range)| !range.is_empty()).collect_map();
        let records_max = ranges.values().map(|range| range.end.since(range.start)).sum();
        let first = next_readable(&mut consumer).await?.map(|record| record.timestamp);
        let last = match first {
            Some(_) => latest_timestamp(&mut consumer, ranges).await?,
            None => None,
        };
        Ok(Extent { records_max, first, last })
    }

    /// Reads everything at full speed, and computes the duration at the configured speed, rate and `max_gap`. Like
    /// [`ReplayBuilder::extent`], it starts at the first remaining record if earlier ones were deleted.
    ///
    /// # Errors
    /// As [`ReplayBuilder::build`], and if a partition cannot be read to its end.
    pub async fn rehearse(&self) -> Result<Rehearsal, ConsumeError> {
        let mut schedule = self.schedule()?;
        let mut replay = ReplayBuilder { speed: Speed::FlatOut, rate: None, ..self.clone() }.build().await?;
        replay.player.source_mut().skip_deleted_starts()?;
        let start = Instant::now();
        let mut now = start;
        let mut rehearsal = Rehearsal { records: 0, first: None, last: None, takes: Duration::ZERO };
        while let Some(record) = next_readable(&mut replay).await? {
            if let Due::At(at) = schedule.due(now, replay.play_time()) {
                now = at;
            }
            schedule.on_record_returned(now, replay.play_time());
            rehearsal.records += 1;
            let times = rehearsal.first.into_iter().chain([record.timestamp]);
            rehearsal.first = times.min_by_key(|time| (*time == Timestamp::NONE, *time));
            rehearsal.last = rehearsal.last.max(Some(record.timestamp));
        }
        rehearsal.takes = now - start;
        Ok(rehearsal)
    }
}

/// Returns the latest timestamp among the last records of these ranges.
async fn latest_timestamp(
    consumer: &mut Consumer,
    mut unseen: BTreeMap<PartitionIndex, Range<Offset>>,
) -> Result<Option<Timestamp>, ConsumeError> {
    let mut last = None;
    for back in LOOKBACK_OFFSETS {
        for (partition, range) in &unseen {
            let from = Offset(range.end.0.saturating_sub(back)).max(range.start);
            consumer.jump_to(*partition, from);
        }
        while let Some(record) = next_readable(consumer).await? {
            unseen.remove(&record.partition);
            last = last.max(Some(record.timestamp));
        }
    }
    Ok(last)
}

/// Returns the next record. Unreadable batches are logged and skipped, because a replay continues behind them too.
async fn next_readable(
    records: &mut (impl Stream<Item = Result<ConsumedRecord, ConsumeError>> + Unpin),
) -> Result<Option<ConsumedRecord>, ConsumeError> {
    loop {
        match std::future::poll_fn(|context| Pin::new(&mut *records).poll_next(context)).await {
            Some(Err(error @ ConsumeError::UnreadableBatch { .. })) => tracing::warn!("{error}"),
            next => return next.transpose(),
        }
    }
}
