//! Detects that this broker was removed. The metadata log no longer reaches it, so the record may not arrive.

use std::time::Duration;

use quire_protocol::rpc::peer::{HeartbeatRequest, request, response};

use super::ClusterView;
use crate::metadata_log::Metadata;

const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Detects a removal that no heartbeat response reports, because this broker's last known controller is gone.
pub(super) async fn watch(view: ClusterView) {
    let mut has_session = view.heartbeat.has_session();
    while has_session.wait_for(|has_session| !has_session).await.is_ok() && !view.heartbeat.is_removed() {
        tokio::select! {
            () = reported(&view) => view.heartbeat.note_removal(),
            _ = has_session.wait_for(|has_session| *has_session) => {}
        }
    }
}

/// Asks the other brokers until one reports the removal.
pub(super) async fn reported(view: &ClusterView) {
    while !view.is_removed() {
        let image = view.metadata.image();
        for other in image.brokers().filter(|other| other.id != view.broker && other.peer_port != 0) {
            let request = request::Body::Heartbeat(HeartbeatRequest::default());
            let reply = view.peers.call(other.id, request, ASK_INTERVAL).await;
            if matches!(reply, Ok(response::Body::Heartbeat(reply)) if reply.is_removed) {
                return;
            }
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}
