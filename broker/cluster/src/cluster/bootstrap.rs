//! A new broker creates or joins a cluster. All that it needs is durable before its identity file is.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_host::clock::{Clock, SystemClock};
use quire_node::config::{Config, FirstStart, HostPort};
use quire_node::identity::{BrokerIdentity, DataDirectory, DataDirectoryError, LockedDirectory, Membership};
use quire_node::tls::certificates::CertificatesError;
use quire_node::tls::issuers::TlsError;
use quire_node::tls::member::{self, ExistingAuthority, IssuedCertificates};
use quire_peers::peers::port::PeerPort;
use quire_protocol::rpc::join::{Admission, Seed, Seeds};
use quire_protocol::{BrokerId, limits};
use quire_storage::disk::Disk;
use quire_storage::small_file::{self, Format, LoadError};

use super::ClusterError;
use super::converting::DirectoryConverter;
use super::join::client::{JoinOptions, join_with_token};
use super::join::members::{self, JoinDecision};
use super::stored_epoch::StoredEpoch;
use crate::raft::standalone::{self, ConversionError};
use crate::raft::{self, FormatError, offline};

/// The file with the addresses at which a newly joined broker first contacts the others.
const SEEDS_FILE: &str = "seeds";
const SEEDS_FORMAT: Format = Format { magic: *b"QSED", version: 1, body_len_max: limits::JOIN_BYTES_MAX };

/// The data directory cannot be opened or initialized.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    #[error(transparent)]
    Conversion(#[from] ConversionError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
}

/// Locks the data directory, and initializes or converts it if necessary.
pub async fn open_data_directory(
    settings: &Config,
    disk: Arc<dyn Disk>,
    names: Vec<String>,
    clock: &SystemClock,
) -> Result<DataDirectory, BootstrapError> {
    let dir = settings.broker.data_dir.clone();
    let locked = {
        let disk = Arc::clone(&disk);
        let dir = dir.clone();
        blocking(move || LockedDirectory::open(&*disk, &dir)).await?
    };
    let peer_port = PeerPort { disk: Arc::clone(&disk), dir: dir.clone() };
    // Such a broker would keep serving its own cluster beside the one that the first member creates.
    if let (Some(identity), Some(members)) = (&locked.identity, &settings.cluster.members)
        && !members.is_founder()
        && is_standalone(identity, &peer_port).await?
    {
        return Err(ClusterError::Alone { dir }.into());
    }
    let identity = match (locked.identity.clone(), &settings.cluster.first_start) {
        (Some(identity), FirstStart::Join { .. }) if is_founder(&identity, &peer_port).await? => {
            return Err(ClusterError::Alone { dir }.into());
        }
        (Some(identity @ BrokerIdentity { membership: Membership::Alone, .. }), _) => {
            let converting = DirectoryConverter { dir: dir.clone(), peer_port, names, identity };
            let (converted, changed_at) = blocking(move || converting.convert()).await?;
            if let Some(changed_at) = changed_at {
                clock.check_not_before(changed_at);
            }
            converted
        }
        (Some(identity), _) => identity,
        (None, _) if let Some(members) = &settings.cluster.members => {
            let keys = joining_keys(&dir).await?;
            match members::wait_for_cluster(settings, members, &keys, &names).await? {
                JoinDecision::Join(admission) => store_admission(disk.clone(), &dir, admission).await?,
                JoinDecision::Found => {
                    tracing::info!("no member has a cluster: this broker founds it");
                    // An interrupted join may have left a file with other brokers' addresses.
                    delete_seeds(&*disk, &dir)?;
                    found_cluster(disk.clone(), &dir, names, None).await?
                }
            }
        }
        (None, FirstStart::Alone) if settings.network.expects_peers => {
            return Err(ClusterError::NoIdentity { dir }.into());
        }
        (None, FirstStart::Alone | FirstStart::Found) => {
            let is_explicit = settings.cluster.first_start == FirstStart::Found
                || settings.network.has_explicit_peer_listen();
            found_cluster(disk.clone(), &dir, names, (!is_explicit).then_some(peer_port)).await?
        }
        (None, FirstStart::Join { at, token }) => {
            let keys = joining_keys(&dir).await?;
            let joining = JoinOptions {
                at: at.clone(),
                token: token.clone(),
                broker_key: keys.broker,
                client_key: keys.client,
                names,
                is_controller: true,
                sockets: settings.network.sockets.clone(),
            };
            store_admission(disk.clone(), &dir, join_with_token(joining).await.map_err(ClusterError::Join)?)
                .await?
        }
    };
    let directory = blocking(move || {
        let directory = locked.store_identity(&*disk, &dir, identity)?;
        let metadata = dir.join("metadata");
        if let Err(error) = standalone::remove_log(&*disk, &metadata) {
            tracing::warn!(dir = %metadata.display(), %error, "cannot remove the metadata log of an earlier version");
        }
        Ok::<_, DataDirectoryError>(directory)
    });
    Ok(directory.await?)
}

/// Creates a new certificate authority if a standalone broker's certificate directory was deleted. Does
/// nothing if there are other brokers, because their certificates would become invalid. Blocking.
pub fn renew_authority(
    disk: &dyn Disk,
    dir: &Path,
    broker: BrokerId,
    names: &[String],
) -> Result<(), CertificatesError> {
    let tls_dir = quire_node::tls::tls_dir(dir);
    if tls_dir.exists() {
        return Ok(());
    }
    if is_only_broker(disk, dir, broker) {
        member::create_for_founder(&tls_dir, broker, names, ExistingAuthority::Unused)?;
    }
    Ok(())
}

/// Reads the stored metadata from disk, and returns whether it names no other broker.
fn is_only_broker(disk: &dyn Disk, dir: &Path, broker: BrokerId) -> bool {
    let metadata = offline::read(disk, &dir.join("metadata"));
    metadata.is_ok_and(|node| node.is_only_voter() && node.image.brokers().all(|known| known.id == broker))
}

/// Whether the directory belongs to a broker that started standalone, and that no other broker has joined.
async fn is_standalone(identity: &BrokerIdentity, peer_port: &PeerPort) -> Result<bool, ClusterError> {
    let (PeerPort { disk, dir }, broker) = (peer_port.clone(), identity.broker);
    Ok(identity.membership == Membership::Alone
        || is_founder(identity, peer_port).await?
            && blocking(move || is_only_broker(&*disk, &dir, broker)).await)
}

/// Whether the directory belongs to a broker first started standalone, without `--init` or a peer address.
async fn is_founder(identity: &BrokerIdentity, peer_port: &PeerPort) -> Result<bool, ClusterError> {
    if identity.membership == Membership::Alone {
        return Ok(true);
    }
    let peer_port = peer_port.clone();
    let path = peer_port.dir.clone();
    let kept = blocking(move || peer_port.load()).await;
    let kept = kept.map_err(|source| ClusterError::File { path, source })?;
    Ok(kept.is_some() && identity.broker == BrokerIdentity::FIRST_BROKER_ID)
}

/// Creates a new cluster's certificates and metadata. With `peer_port`, also picks the broker's peer port.
async fn found_cluster(
    disk: Arc<dyn Disk>,
    dir: &Path,
    names: Vec<String>,
    peer_port: Option<PeerPort>,
) -> Result<BrokerIdentity, BootstrapError> {
    let identity = BrokerIdentity::generate();
    let tls_dir = quire_node::tls::tls_dir(dir);
    let broker = identity.broker;
    let dir = dir.to_owned();
    let certified =
        blocking(move || member::create_for_founder(&tls_dir, broker, &names, ExistingAuthority::Unused));
    let formatted = blocking(move || {
        if let Some(peer_port) = peer_port {
            peer_port.pick_free().map_err(|source| ClusterError::File { path: dir.clone(), source })?;
        }
        format_metadata(disk, &dir)
    });
    let (certified, formatted) = tokio::join!(certified, formatted);
    certified?;
    formatted?;
    Ok(identity)
}

async fn joining_keys(dir: &Path) -> Result<member::JoiningKeys, ClusterError> {
    let tls_dir = quire_node::tls::tls_dir(dir);
    Ok(blocking(move || member::joining_keys(&tls_dir)).await?)
}

async fn store_admission(
    disk: Arc<dyn Disk>,
    dir: &Path,
    mut admission: Admission,
) -> Result<BrokerIdentity, ClusterError> {
    let tls_dir = quire_node::tls::tls_dir(dir);
    // The seeds include this broker if it rejoins under its old id.
    admission.seeds.retain(|seed| seed.broker_id != admission.broker_id);
    let identity = BrokerIdentity {
        broker: BrokerId(admission.broker_id),
        cluster_id: admission.cluster_id.clone(),
        directory: random(),
        membership: Membership::Cluster,
    };
    tracing::info!(cluster = identity.cluster_id, broker = identity.broker.0, "joined the cluster");
    let dir = dir.to_owned();
    blocking(move || {
        let joined = IssuedCertificates {
            authority_pem: &admission.authority_pem,
            broker_certificate_pem: &admission.broker_certificate_pem,
            client_certificate_pem: &admission.client_certificate_pem,
            seal_key: &admission.seal_key,
        };
        member::store_issued(&tls_dir, &joined)?;
        format_metadata(Arc::clone(&disk), &dir)?;
        store_seeds(&*disk, &dir, admission.seeds)
    })
    .await?;
    Ok(identity)
}

/// Returns a random Raft node id. It is never 0, which means none.
pub(super) fn random_node_id() -> u64 {
    u64::from_le_bytes(random()).max(1)
}

/// Formats the metadata directory, unless an interrupted first start has already done so.
fn format_metadata(disk: Arc<dyn Disk>, dir: &Path) -> Result<(), ClusterError> {
    match raft::format_directory(disk, &dir.join("metadata"), random_node_id()) {
        Ok(()) | Err(FormatError::Formatted { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces a Raft node that has lost votes with a new one, which joins the log like a new broker. The seeds
/// are stored before the old node is removed, so that the next start can finish an interrupted replacement.
pub(super) fn start_node_replacement(
    disk: Arc<dyn Disk>,
    dir: &Path,
    others: Vec<raft::Member>,
    stored_epoch: &StoredEpoch,
) -> Result<(), ClusterError> {
    // Epoch 0 is older than any real one, so all replicas become suspect.
    stored_epoch.store(0).map_err(|source| ClusterError::File { path: dir.to_owned(), source })?;
    let seed = |member: raft::Member| Seed {
        broker_id: member.broker.0,
        host: member.host,
        port: member.port.into(),
    };
    store_seeds(&*disk, dir, others.into_iter().map(seed).collect())?;
    let metadata = dir.join("metadata");
    raft::delete_node_id(&*disk, &metadata)
        .map_err(|source| ClusterError::File { path: metadata.clone(), source })?;
    finish_node_replacement(disk, dir)
}

/// Formats the new node's metadata directory, unless that is done or no replacement is in progress.
pub(super) fn finish_node_replacement(disk: Arc<dyn Disk>, dir: &Path) -> Result<(), ClusterError> {
    if load_seeds(&*disk, dir)?.is_empty() {
        return Ok(());
    }
    let metadata = dir.join("metadata");
    if raft::read_node_id(Arc::clone(&disk), &metadata)?.is_none() {
        let failed = |source| ClusterError::File { path: metadata.clone(), source };
        raft::remove_files(&*disk, &metadata).map_err(failed)?;
        format_metadata(disk, dir)?;
    }
    Ok(())
}

fn store_seeds(disk: &dyn Disk, dir: &Path, seeds: Vec<Seed>) -> Result<(), ClusterError> {
    let body = Seeds { seeds }.encode_to_vec();
    let stored = small_file::replace(disk, dir, SEEDS_FILE, SEEDS_FORMAT, &body);
    stored.map_err(|source| ClusterError::File { path: dir.join(SEEDS_FILE), source })
}

/// Loads the brokers to contact for joining the metadata log; empty once this broker has joined.
pub(super) fn load_seeds(disk: &dyn Disk, dir: &Path) -> Result<Vec<(BrokerId, HostPort)>, ClusterError> {
    let failed = |source| ClusterError::File { path: dir.join(SEEDS_FILE), source };
    let body = match small_file::load(disk, dir, SEEDS_FILE, SEEDS_FORMAT) {
        Ok(body) => body,
        Err(LoadError::Missing) => return Ok(Vec::new()),
        Err(error) => return Err(failed(std::io::Error::other(error.to_string()))),
    };
    let seeds = Seeds::decode(&body[..]).map_err(|error| failed(std::io::Error::other(error)))?;
    let reachable = seeds.seeds.into_iter().filter_map(|seed| {
        let port = u16::try_from(seed.port).ok()?;
        Some((BrokerId(seed.broker_id), HostPort { host: seed.host, port }))
    });
    Ok(reachable.collect())
}

pub(super) fn delete_seeds(disk: &dyn Disk, dir: &Path) -> Result<(), ClusterError> {
    let removed = small_file::remove(disk, dir, SEEDS_FILE).map(drop);
    removed.map_err(|source| ClusterError::File { path: dir.join(SEEDS_FILE), source })
}

#[cfg(test)]
mod tests {
    use quire_storage::disk::{CrashOptions, Fault, SimDisk};

    use super::*;

    #[test]
    fn node_replacement_survives_an_interruption_at_any_point() {
        let dir = Path::new("/data");
        let metadata = dir.join("metadata");
        for nth in 1.. {
            let sim = SimDisk::new(nth);
            let disk: Arc<dyn Disk> = Arc::new(sim.clone());
            disk.create_dir_all(dir).expect("there is room");
            disk.sync_dir(Path::new("/")).expect("it syncs");
            let stored_epoch = StoredEpoch { disk: Arc::clone(&disk), dir: dir.to_owned() };
            stored_epoch.store(7).expect("there is room");
            format_metadata(Arc::clone(&disk), dir).expect("there is room");
            let node = || raft::read_node_id(Arc::clone(&disk), &metadata).expect("readable");
            let before = node();

            sim.inject(Fault::SyncDirFails { nth });
            let other = raft::Member { broker: BrokerId(2), host: "b2".to_owned(), port: 9441 };
            let begun = start_node_replacement(Arc::clone(&disk), dir, vec![other], &stored_epoch);
            sim.crash(&CrashOptions::default());
            finish_node_replacement(Arc::clone(&disk), dir).expect("the next start continues it");

            assert!(node().is_some(), "interrupted at sync {nth}");
            if node() != before {
                let seeds = load_seeds(&*disk, dir).expect("readable");
                assert_eq!((seeds.len(), stored_epoch.load().expect("readable")), (1, 0), "at sync {nth}");
            }
            if begun.is_ok() {
                assert!(nth > 4 && node() != before, "there are syncs to fail");
                return;
            }
        }
    }
}
