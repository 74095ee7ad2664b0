//! Applies metadata changes to the peer connections: addresses, removed brokers and revoked certificates.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_host::metadata_log::Metadata;
use quire_node::config::HostPort;
use quire_node::tls::peers::RevokedSerials;
use quire_protocol::{BrokerId, CollectBTree};

use super::Peers;

/// Keeps the connections to other brokers in line with the metadata, until the metadata is closed.
pub async fn sync_with_metadata(metadata: impl Metadata, peers: Peers, revoked: Arc<RevokedSerials>) {
    let mut images = metadata.changes();
    let mut known = BTreeSet::new();
    loop {
        let image = images.borrow_and_update().clone();
        known = update_addresses(&image, &peers, &known);
        let serials = image.revoked_serials().map(|serial| serial.to_vec()).collect_set();
        if revoked.replace(serials) {
            peers.close_revoked(&revoked);
        }
        if images.changed().await.is_err() {
            return;
        }
    }
}

/// Updates the peer addresses, drops removed brokers, and returns the registered ones.
fn update_addresses(image: &Image, peers: &Peers, before: &BTreeSet<BrokerId>) -> BTreeSet<BrokerId> {
    let mut known = BTreeSet::new();
    for broker in image.brokers() {
        known.insert(broker.id);
        if broker.peer_port != 0 {
            let address = HostPort { host: broker.peer_host.clone(), port: broker.peer_port };
            peers.set_address(broker.id, address);
        }
    }
    before.difference(&known).for_each(|gone| peers.forget(*gone));
    known
}
