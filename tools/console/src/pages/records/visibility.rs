//! Finds out which of the records of an uncommitted read a committed reader would receive.
//!
//! A record does not carry the outcome of its transaction. It was aborted if a committed read skips it and a later uncommitted read
//! still returns it. The second read rules out removal by compaction or retention.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_client::{IsolationLevel, PartitionIndex, Position};
use quire_command::failure::Failure;
use quire_protocol::CollectBTree;

use super::source::{CONCURRENT_READS, OffsetRange, TopicSource};

/// Records that are at most this many offsets apart share a read.
const DISTANCE_MAX: u64 = 200;

/// The reason why committed readers do not receive a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hidden {
    Aborted,
    /// The record is at or after the last stable offset.
    HeldBack,
}

impl Hidden {
    pub fn name(self) -> &'static str {
        match self {
            Hidden::Aborted => "aborted",
            Hidden::HeldBack => "held back",
        }
    }
}

/// Takes the partition and offset of records that `source` has returned.
pub async fn find_hidden(
    source: &TopicSource<'_>,
    records: BTreeSet<(u32, u64)>,
) -> Result<BTreeMap<(u32, u64), Hidden>, Failure> {
    if !source.reading.is_uncommitted() {
        return Ok(BTreeMap::new());
    }
    let mut partitions: Vec<_> = records.iter().map(|it| PartitionIndex(it.0)).collect();
    partitions.dedup();
    let ends = source.look_up(partitions, Position::End, IsolationLevel::ReadCommitted).await?;
    let ends = ends.iter().map(|end| (end.partition.0, end.offset.0)).collect_map();
    let (stable, held): (BTreeSet<_>, _) = records
        .into_iter()
        .partition(|(partition, offset)| ends.get(partition).is_some_and(|end| offset < end));
    let skipped = &stable - &returned(source, &stable, IsolationLevel::ReadCommitted).await?;
    let aborted = returned(source, &skipped, IsolationLevel::ReadUncommitted).await?;
    let aborted = aborted.into_iter().map(|record| (record, Hidden::Aborted));
    Ok(held.into_iter().map(|record| (record, Hidden::HeldBack)).chain(aborted).collect_map())
}

/// Returns those of `records` that a read with this isolation level returns.
async fn returned(
    source: &TopicSource<'_>,
    records: &BTreeSet<(u32, u64)>,
    isolation: IsolationLevel,
) -> Result<BTreeSet<(u32, u64)>, Failure> {
    let mut ranges: Vec<OffsetRange> = Vec::new();
    for &(partition, offset) in records {
        match ranges.last_mut() {
            Some(last) if last.partition == partition && offset - last.end < DISTANCE_MAX => {
                last.end = offset + 1
            }
            _ => ranges.push(OffsetRange { partition, start: offset, end: offset + 1 }),
        }
    }
    let reads = stream::iter(ranges).map(|range| async move {
        let (mut reader, mut found) = (source.open(range, isolation).await?, BTreeSet::<(u32, u64)>::new());
        while let Some(record) = reader.next().await? {
            found.extend(records.get(&(range.partition, record.offset.0)));
        }
        Ok(found)
    });
    reads.buffer_unordered(CONCURRENT_READS).try_concat().await
}
