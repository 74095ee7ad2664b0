//! Checks whether the ends of the partitions show a replay's whole span of time.

use std::collections::HashMap;
use std::ops::Range;

use quire_client::{Client, Error, IsolationLevel, Offset, PartitionIndex, TimeRange, Timestamp};

/// Timestamps that are so far outside the ends of the partitions change no estimate (ms).
const TOLERANCE_MS: i64 = 1000;

/// Returns `first` and `last`, moved outwards until these partitions have no record of `times` before or after them. The result may be up
/// to four times too wide. Returns `None` if the brokers cannot rule out records of 1970, as with records that only the archive has.
///
/// # Errors
/// If a lookup fails.
pub async fn widen(
    client: &Client,
    topic: &str,
    partitions: &[PartitionIndex],
    times: TimeRange,
    isolation: IsolationLevel,
    [first, last]: [Timestamp; 2],
) -> Result<Option<[Timestamp; 2]>, Error> {
    let has_records = |from: Timestamp, until: Timestamp| async move {
        let from = times.from.map_or(from, |limit| limit.max(from));
        let until = times.until.map_or(until, |limit| limit.min(until));
        if from >= until {
            return Ok(false);
        }
        let range = TimeRange { from: Some(from), until: Some(until) };
        let found = client.admin().list_time_range(topic, partitions.to_vec(), range, isolation).await?;
        Ok::<_, Error>(found.iter().any(|found| !found.offsets.is_empty()))
    };

    if has_records(Timestamp(0), Timestamp(1).min(first)).await? {
        return Ok(None);
    }

    let mut before: i64 = 0;
    while has_records(Timestamp(0), Timestamp(first.0.saturating_sub(before))).await? {
        before = before.saturating_mul(4).max(TOLERANCE_MS);
    }
    let mut after: i64 = 0;
    while has_records(Timestamp(last.0.saturating_add(after).saturating_add(1)), Timestamp(i64::MAX)).await? {
        after = after.saturating_mul(4).max(TOLERANCE_MS);
    }
    Ok(Some([
        Timestamp(first.0.saturating_sub(before).max(first.0.min(0))),
        Timestamp(last.0.saturating_add(after)),
    ]))
}

/// Returns whether these offsets include records from before or after `times`. Their number then says little about `times`.
///
/// # Errors
/// If a lookup fails.
pub async fn has_other_times(
    client: &Client,
    topic: &str,
    ranges: &[(PartitionIndex, Range<Offset>)],
    times: TimeRange,
    isolation: IsolationLevel,
) -> Result<bool, Error> {
    // Only a read that ends at a time leaves records out.
    let Some(until) = times.until else { return Ok(false) };
    let ranges: HashMap<_, _> = ranges.iter().filter(|(_, range)| !range.is_empty()).cloned().collect();
    let before = [0, times.from.map_or(0, |from| from.0.saturating_sub(TOLERANCE_MS))];
    let after = [until.0.saturating_add(TOLERANCE_MS), i64::MAX];

    for [from, until] in [before, after] {
        if from >= until || ranges.is_empty() {
            continue;
        }
        let other = TimeRange { from: Some(Timestamp(from)), until: Some(Timestamp(until)) };
        let partitions = Vec::from_iter(ranges.keys().copied());
        for found in client.admin().list_time_range(topic, partitions, other, isolation).await? {
            let range = &ranges[&found.partition];
            if found.offsets.start.max(range.start) < found.offsets.end.min(range.end) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns whether [`widen`] has left both times about where they were.
pub fn is_unchanged(ends: [Timestamp; 2], widened: [Timestamp; 2]) -> bool {
    ends[0] <= ends[1]
        && ends.iter().zip(widened).all(|(end, widened)| end.0.abs_diff(widened.0) <= TOLERANCE_MS as u64)
}
