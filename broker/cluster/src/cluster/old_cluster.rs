//! Stops the start of a broker whose cluster still runs a release that is too old for a rolling upgrade.
//!
//! The check comes before the broker opens any log, so the data directory stays as it is, and the old release can start on it again.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_base::tasks::{blocking, join_all};
use quire_engine::controller::Level;
use quire_node::config::HostPort;
use quire_peers::peers::{Peers, PeersGuard};
use tokio::runtime::Handle;

use super::{ClusterError, ClusterOptions};
use crate::raft::{Timing, offline};
use crate::status::query_status_within;

/// Fails if the stored metadata are below the floor, and one of their brokers responds with an old release.
///
/// A cluster at the floor is not checked, so that an old broker cannot keep the others from starting.
pub async fn refuse_old_cluster(options: &ClusterOptions<'_>) -> Result<(), ClusterError> {
    let ClusterOptions { settings, disk, identity, .. } = options;
    let disk = Arc::clone(disk);
    let dir = settings.broker.data_dir.join("metadata");
    // Opening the metadata log reports the files that cannot be read.
    let Ok(stored) = blocking(move || offline::read(&*disk, &dir)).await else { return Ok(()) };
    let others = stored.image.brokers().filter(|other| other.id != identity.broker);
    let old = Vec::from_iter(others.filter(|other| other.level < Level::FLOOR));
    if old.is_empty() || stored.image.level() >= Level::FLOOR {
        return Ok(());
    }

    let listen = SocketAddr::new(settings.network.peer_listen.ip(), 0);
    let peers = Peers::open(options.peers_options(listen, Handle::current()))?;
    let _closing = PeersGuard(peers.clone());
    peers.override_addresses(&settings.network.moved_peers);
    for broker in &old {
        peers.set_address(broker.id, HostPort { host: broker.peer_host.clone(), port: broker.peer_port });
    }
    let time_limit = Timing::for_round_trip(settings.cluster.round_trip_max).election_min;
    join_all(old.iter().map(|broker| query_status_within(&peers, broker.id, time_limit))).await;
    peers.old_broker().map_or(Ok(()), |old| Err(old.into()))
}
