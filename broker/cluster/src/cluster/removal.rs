//! Detects that this broker was removed. The metadata log no longer reaches it, so the record may not arrive.

use std::time::Duration;

use quire_host::metadata_log::Metadata;
use quire_protocol::rpc::peer::{HeartbeatRequest, request, response};

use super::ClusterView;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Detects a removal that no heartbeat response reports, because this broker's last known controller is gone.
pub(super) async fn detect_own_removal(view: ClusterView) {
    let mut has_session = view.heartbeat.watch_session();
    while has_session.wait_for(|has_session| !has_session).await.is_ok() && !view.heartbeat.is_removed() {
        tokio::select! {
            () = poll_until_removed(&view) => view.heartbeat.mark_removed(),
            _ = has_session.wait_for(|has_session| *has_session) => {}
        }
    }
}

/// Asks the other brokers until one reports the removal.
pub(super) async fn poll_until_removed(view: &ClusterView) {
    while !view.is_removed() {
        let image = view.metadata.image();
        for other in image.brokers().filter(|other| other.id != view.broker && other.peer_port != 0) {
            let request = request::Body::Heartbeat(HeartbeatRequest::default());
            let reply = view.peers.call(other.id, request, POLL_INTERVAL).await;
            if matches!(reply, Ok(response::Body::Heartbeat(reply)) if reply.is_removed) {
                return;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
