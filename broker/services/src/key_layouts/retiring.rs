//! Waits until no broker relies on a hash that has left a topic's set.
//!
//! A broker confirms a client's placement of a key by its own metadata. Until it has the smaller set, it would confirm a read that misses
//! a record which breaks the hash.

use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::Image;
use quire_engine::controller::image::BrokerState;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::request_kind;
use quire_protocol::key_hash::KeyHashes;
use quire_protocol::rpc::peer::{RetireHashesRequest, RetireHashesResponse, request, response};
use quire_protocol::{BrokerId, TopicId};
use tokio::time::{sleep, timeout};

/// A broker holds a request this long, unless it gets the metadata.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns once each broker has metadata without these hashes, or has lost its lease. This broker must have such metadata.
pub(super) async fn wait_for_brokers(
    cluster: &ClusterView,
    session: Duration,
    id: TopicId,
    hashes: KeyHashes,
) {
    let others = Vec::from_iter(
        cluster.metadata.image().brokers().map(|broker| broker.id).filter(|broker| *broker != cluster.broker),
    );
    let waits = others.into_iter().map(|broker| wait_for_broker(cluster, broker, id, hashes));
    // A broker that lacks a change after one session has no lease, even if only this broker fails to reach it.
    let _ = timeout(session, join_all(waits)).await;
}

async fn wait_for_broker(cluster: &ClusterView, broker: BrokerId, id: TopicId, hashes: KeyHashes) {
    // A fenced broker leads again only by metadata that are newer than this broker's.
    let may_lead =
        || cluster.metadata.image().broker(broker).is_some_and(|known| known.state != BrokerState::Fenced);
    while may_lead() {
        let request = RetireHashesRequest { topic_id: id.0.to_vec().into(), hashes: hashes.bits() };
        match cluster.peers.call(broker, request::Body::RetireHashes(request), RESPONSE_TIME_MAX).await {
            Ok(response::Body::RetireHashes(response)) if response.is_applied => return,
            _ => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Reports whether this broker's metadata still have any of the hashes.
pub(super) fn serve(cluster: &ClusterView) {
    cluster.peers.register(
        request_kind!(RetireHashes),
        cluster.metadata.changes(),
        |mut images, _, request| async move {
            let hashes = KeyHashes::from_bits(request.hashes);
            let has_none = |image: &Arc<Image>| {
                let keys =
                    TopicId::from_slice(&request.topic_id).and_then(|id| image.topic(id)?.keys.as_ref());
                keys.is_some_and(|keys| keys.layout.hashes.intersection(hashes).is_empty())
            };
            let is_applied = matches!(timeout(HOLD_TIME_MAX, images.wait_for(has_none)).await, Ok(Ok(_)));
            response::Body::RetireHashes(RetireHashesResponse { is_applied })
        },
    );
}
