//! Warns a group that starts at a time, if retention or a trim has deleted records since that time.

use quire_client::{Client, IsolationLevel, PartitionIndex, TimeRange, Timestamp};

use crate::{output, time};

/// Returns the warning for a start at `from` in these partitions.
/// Returns `None` if the lookup fails, because the caller's own requests report that failure.
pub async fn find_warning(
    client: &Client,
    topic: &str,
    partitions: Vec<PartitionIndex>,
    from: Timestamp,
) -> Option<String> {
    let times = TimeRange { from: Some(from), until: None };
    let starts = client
        .admin()
        .list_time_range(topic, partitions, times, IsolationLevel::ReadUncommitted)
        .await
        .ok()?;

    let count = starts.iter().filter(|start| start.has_deleted_records).count() as u64;
    (count > 0).then(|| {
        format!(
            "warning: records since {} were deleted from {} of {topic}: the group starts with those that are left",
            time::show(from),
            output::counted(count, "partition")
        )
    })
}
