//! Stores this broker's events in the metadata. Until an event is stored, the broker reports it itself.

use std::time::Duration;

use quire_cluster::cluster::ClusterView;
use quire_engine::controller::Request;
use quire_host::metadata_log::Metadata;
use tokio::time::sleep;

/// The pause while the cluster has no quorum.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(super) async fn store_events(cluster: ClusterView) {
    let unstored = &cluster.findings.unstored;
    let mut changes = unstored.subscribe();
    loop {
        let oldest =
            changes.wait_for(|events| !events.is_empty()).await.expect("the sender is here")[0].clone();

        let is_stored = cluster.metadata.propose(Request::StoreEvent(oldest.clone())).await.is_ok();
        match is_stored {
            // A repetition that was raised meanwhile differs, or adds nothing.
            true => unstored.send_modify(|events| events.retain(|event| *event != oldest)),
            false => sleep(RETRY_INTERVAL).await,
        }
    }
}
