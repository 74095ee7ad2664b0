//! Reports the records that followers drop for a leader that has restarted after a crash, or from an older copy that looks the same.

use std::time::Duration;

use quire_host::metadata_log::Metadata;
use quire_shard::Partitions;
use tokio::time::sleep;

use crate::cluster::ClusterView;
use crate::findings::Finding;
use crate::health_checks::Check;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Never returns, because a follower can come back at any time.
pub(super) async fn report(cluster: ClusterView, partitions: Partitions) {
    // The finding names no topic, because not every reader of the status may describe it.
    let finding = Finding {
        summary: format!("replicas have dropped records that broker {} lacked at its start", cluster.broker),
        detail: "after a crash that is harmless; if a broker was restored from an older copy, acknowledged records are lost, \
                 and this broker's log names their offsets"
            .into(),
        check: Check::RecordsDropped,
    };
    loop {
        sleep(POLL_INTERVAL).await;
        for (id, offsets) in partitions.take_dropped_by_followers() {
            let partition = cluster.metadata.image().partition_name(id);
            tracing::warn!(partition, from = %offsets.start, end = %offsets.end, "a follower has dropped records that this broker lacked");
            cluster.findings.raise(finding.clone().into_event(cluster.broker));
        }
    }
}
