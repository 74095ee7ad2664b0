//! Reports the logs whose reads keep failing with an I/O error. Such an error may be temporary, so it is not treated as damage.

use std::time::Duration;

use quire_base::tasks::blocking;
use quire_cluster::cluster::ClusterView;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_protocol::sentence;
use quire_shard::Partitions;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A check ends after this many unreadable logs, because each failed read of a bad disk can take seconds.
const NAMED_MAX: usize = 5;

/// Never returns.
pub(super) async fn report(cluster: ClusterView, partitions: Partitions) {
    loop {
        sleep(POLL_INTERVAL).await;
        let (view, partitions) = (cluster.clone(), partitions.clone());
        let finding = blocking(move || check(&view, &partitions)).await;
        cluster.findings.report(Reporter::UnreadableLogs, Vec::from_iter(finding));
    }
}

/// Blocks on the disk.
fn check(cluster: &ClusterView, partitions: &Partitions) -> Option<Finding> {
    let mut failed = partitions.open_handles();
    failed.retain(|log| log.reader().has_failed_read());
    failed.sort_by_key(|log| log.id());

    let image = cluster.metadata.image();
    let mut unchecked = failed.iter();
    let unreadable = unchecked.by_ref().filter_map(|log| {
        let (offset, error) = log.repeat_failed_read()?;
        Some(format!("{} from offset {offset} ({error})", image.partition_name(log.id())))
    });
    let mut named = Vec::from_iter(unreadable.take(NAMED_MAX));
    if named.is_empty() {
        return None;
    }
    if let more @ 1.. = unchecked.len() {
        named.push(format!("and up to {more} more"));
    }

    Some(Finding {
        summary: format!("broker {} cannot read some of its records", cluster.broker),
        detail: sentence!(
            "{}; check the files' permissions, the disk and the kernel's log. If the kernel reports a failed write, stop the broker, \
             mount the file system again, and start the broker",
            named.join(", ")
        ),
        check: Check::LogUnreadable,
    })
}
