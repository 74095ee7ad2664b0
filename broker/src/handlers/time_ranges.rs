//! Finds where a range of timestamps ends in a partition, and whether retention or a trim has deleted some of it.

use std::time::Duration;

use quire_host::clock::{Clock, SystemClock};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, TimeRange, Timestamp};
use quire_shard::PartitionHandle;
use quire_shard::error::Result;
use tokio::time::{Instant, timeout_at};

use super::caller::Caller;
use super::offsets::{FoundOffset, look_up};
use super::reading::readable_end;

/// How long a request waits for logs whose lowest timestamps must be read first. The read continues, and serves later requests.
const END_LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns an offset from which on no readable record is in `times`. The search starts at `start`, and the request began at `begun`.
/// Returns `None` if the end is unknown, because the log is damaged or the search is too slow. The client then reads to the log's end.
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

    let lookup = look_up(caller, partition, isolation, move |log| log.reader.end_of_times(times, start..end));
    let found = timeout_at(begun + END_LOOKUP_TIME_MAX, lookup).await.ok()?.ok()?;
    // The archive's manifests have no lowest timestamps, so any offset that is only there may be in the range.
    Some(found.unwrap_or_else(|| partition.reader().log_start().clamp(start, end)))
}

/// Returns whether a deleted record had the timestamp `from` or a later one. `first` is the result of the lookup of that time.
pub(super) async fn has_deleted(
    caller: &Caller,
    partition: &PartitionHandle,
    from: Timestamp,
    first: FoundOffset,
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

    // Without the deleted timestamps, assume that they rose towards the oldest record. Retention by time deletes no young record.
    let config = partition.config();
    let now = SystemClock::new().now().timestamp;
    let age = Duration::from_millis(now.0.saturating_sub(from.0).max(0) as u64);
    let is_retained =
        config.retention_bytes.is_none() && config.retention.is_some_and(|retention| age < retention);
    Ok(first.offset == log_start && first.timestamp != from && !is_retained)
}
