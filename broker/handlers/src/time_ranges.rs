//! Finds where a range of timestamps ends in a partition, and whether retention or a trim has deleted some of it.

use std::ops::Range;
use std::time::Duration;

use quire_host::clock::Clock;
use quire_protocol::archive::DeletedTimes;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, TimeRange, Timestamp};
use quire_shard::PartitionHandle;
use quire_shard::error::Result;
use quire_storage::TimesEnd;
use tokio::time::{Instant, timeout_at};

use super::caller::Caller;
use super::offsets::{find_by_timestamp, look_up};
use super::reading::{archived, readable_end};

/// How long a request waits for logs whose lowest timestamps must be read first. The read continues, and serves later requests.
const END_LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns an offset from which on no readable record is in `times`. The search starts at `start`, and the request began at `begun`.
/// Returns `None` if the end is unknown, because the search has failed or timed out without progress.
/// The client then reads to the log's end.
pub(super) async fn find_end(
    caller: &Caller,
    partition: &PartitionHandle,
    times: TimeRange,
    start: Offset,
    isolation: IsolationLevel,
    begun: Instant,
) -> Option<Offset> {
    times.until?;
    let end = readable_end(partition, isolation);
    if start >= end {
        return Some(end);
    }

    let mut offsets = start..end;
    let search = Box::pin(narrow_to_times(caller, partition, times, isolation, &mut offsets));
    let is_complete = matches!(timeout_at(begun + END_LOOKUP_TIME_MAX, search).await, Ok(Ok(())));
    (is_complete || offsets.end < end).then_some(offsets.end)
}

/// Lowers the end of `offsets` step by step, so that a search that fails or times out keeps its progress.
async fn narrow_to_times(
    caller: &Caller,
    partition: &PartitionHandle,
    times: TimeRange,
    isolation: IsolationLevel,
    offsets: &mut Range<Offset>,
) -> Result<()> {
    // Other lookups get their turn between the steps.
    loop {
        let searched = offsets.clone();
        match look_up(caller, partition, isolation, move |log| log.reader.end_of_times(times, searched))
            .await?
        {
            TimesEnd::At(end) => {
                offsets.end = end;
                return Ok(());
            }
            TimesEnd::Before(end) => offsets.end = end,
            TimesEnd::Absent => break,
        }
    }

    offsets.end = partition.reader().log_start().clamp(offsets.start, offsets.end);
    match archived::open(caller, partition) {
        Some(log) if !offsets.is_empty() => archived::narrow_to_times(caller, &log, times, offsets).await,
        _ => Ok(()),
    }
}

/// Returns whether a deleted record had the timestamp `from` or a later one. If the timestamps are unknown, this errs towards a loss.
pub(super) async fn has_deleted(
    caller: &Caller,
    partition: &PartitionHandle,
    from: Timestamp,
) -> Result<bool> {
    let log_start = partition.log_start();
    if log_start == Offset::ZERO {
        return Ok(false);
    }
    // The local log does not have the timestamps of records that were deleted from the archive.
    if log_start == partition.reader().log_start() {
        let lookup = look_up(caller, partition, IsolationLevel::ReadUncommitted, move |log| {
            log.reader.has_deleted_since(from)
        });
        if let Some(has_deleted) = lookup.await? {
            return Ok(has_deleted);
        }
    }
    if let Some(has_deleted) = Box::pin(archived::has_deleted_since(caller, partition, from)).await? {
        return Ok(has_deleted);
    }

    // A mirror's source or an earlier release has deleted the records.
    let oldest = find_by_timestamp(caller, partition, Timestamp(0), IsolationLevel::ReadUncommitted).await?;
    if oldest.timestamp != Timestamp::NONE {
        return Ok(from <= DeletedTimes::bound_before(oldest.timestamp));
    }

    // An idle partition is empty because its records have expired, and it must not fail every read of its topic's last hour.
    let age =
        Duration::from_millis(caller.context.clock.now().timestamp.0.saturating_sub(from.0).max(0) as u64);
    Ok(partition.config().retention.is_none_or(|retention| age >= retention))
}
