//! Converts the data directory of a standalone 0.1.0 broker into that of a single-broker cluster.
//!
//! The metadata ([`standalone`]), the last broker epoch and the certificates are durable before the identity
//! file changes, so the next start repeats an interrupted conversion. The certificate authority, the client
//! certificate and the cluster id stay, so clients connect as before.

use std::path::PathBuf;
use std::sync::Arc;

use quire_node::identity::{BrokerIdentity, Membership};
use quire_node::tls::member::{self, ExistingAuthority};
use quire_node::tls::tls_dir;
use quire_peers::peers::port::PeerPort;
use quire_protocol::Timestamp;

use super::bootstrap::BootstrapError;
use super::stored_epoch::StoredEpoch;
use super::{ClusterError, bootstrap};
use crate::raft::{self, standalone};

pub(super) struct DirectoryConverter {
    pub(super) dir: PathBuf,
    pub(super) peer_port: PeerPort,
    /// Host names and addresses in the broker's certificate.
    pub(super) names: Vec<String>,
    pub(super) identity: BrokerIdentity,
}

impl DirectoryConverter {
    /// Converts the directory. Returns the new identity, and when the metadata last changed. Blocking.
    pub(super) fn convert(self) -> Result<(BrokerIdentity, Option<Timestamp>), BootstrapError> {
        let DirectoryConverter { dir, peer_port, names, identity } = self;
        let failed = |source| ClusterError::File { path: dir.clone(), source };
        tracing::info!(dir = %dir.display(), "converting the data directory of an earlier version");
        let address = peer_port.pick_free().map_err(failed)?;
        let member =
            raft::Member { broker: identity.broker, host: address.ip().to_string(), port: address.port() };
        let metadata = dir.join("metadata");
        let topics = dir.join("topics");
        let old =
            standalone::convert(&peer_port.disk, &metadata, &topics, bootstrap::random_node_id(), member)?;
        let epoch = old.image.broker(identity.broker).map_or(0, |known| known.epoch);
        let stored_epoch = StoredEpoch { disk: Arc::clone(&peer_port.disk), dir: dir.clone() };
        stored_epoch.store(epoch).map_err(failed)?;
        member::create_for_founder(&tls_dir(&dir), identity.broker, &names, ExistingAuthority::Trusted)?;
        Ok((BrokerIdentity { membership: Membership::Cluster, ..identity }, old.changed_at))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use quire_host::clock::SystemClock;
    use quire_node::config::Config;
    use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, SimDisk, Survival};
    use quire_test_support::unpack_fixture;

    use super::*;
    use crate::raft::offline;

    /// Data directories of the released version, after a kill and after a clean stop.
    const RELEASED_DATA_DIRS: [&str; 2] = ["killed", "stopped"];
    const TOPICS: [&str; 4] = ["__consumer_offsets", "always", "idle", "interval"];

    /// Copies a fixture's files to a simulated disk.
    fn copy_fixture(from: &Path, disk: &SimDisk, to: &Path) {
        disk.create_dir_all(to).expect("there is room");
        for entry in fs::read_dir(from).expect("a folder") {
            let path = entry.expect("readable").path();
            let name = path.file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
            if path.is_dir() {
                copy_fixture(&path, disk, &to.join(name));
                continue;
            }
            let bytes = fs::read(&path).expect("readable");
            let to = to.join(name);
            let file = disk.open(&to, OpenMode::CreateNew).expect("it is new");
            file.write_at(0, &[std::io::IoSlice::new(&bytes)]).expect("there is room");
            file.sync_data().expect("it syncs");
        }
        disk.sync_dir(to).expect("it syncs");
    }

    /// Runs the bootstrap, and returns the broker's identity.
    async fn open_data_directory(disk: &SimDisk, dir: &Path) -> Result<BrokerIdentity, BootstrapError> {
        let settings = Config::new(dir);
        let disk = Arc::new(disk.clone());
        let entered = bootstrap::open_data_directory(
            &settings,
            disk,
            vec!["localhost".to_owned()],
            &SystemClock::new(),
        )
        .await?;
        Ok(entered.identity.clone())
    }

    #[tokio::test]
    async fn conversion_survives_an_interruption_at_any_point() {
        for fixture in RELEASED_DATA_DIRS {
            // Certificates are on the real file system, everything else on the simulated one.
            let data = tempfile::tempdir().expect("a temporary folder");
            let dir = data.path();
            let original = SimDisk::new(1);
            copy_fixture(unpack_fixture(3, fixture).expect("it exists").path(), &original, dir);
            let parents: Vec<_> = dir.ancestors().skip(1).collect();
            parents.iter().for_each(|parent| original.sync_dir(parent).expect("it syncs"));
            let before = BrokerIdentity::peek(&original, dir).expect("it has one");
            assert_eq!(before.membership, Membership::Alone);
            let mut operations = 0;
            let mut authority = None;
            loop {
                let disk = original.fork(operations);
                disk.inject(Fault::StopsAfter { operations });
                let is_done = open_data_directory(&disk, dir).await.is_ok() && !disk.is_stopped();
                let survival = if operations % 2 == 0 { Survival::Nothing } else { Survival::Everything };
                disk.crash(&CrashOptions { data: survival, names: survival });
                disk.heal();

                let after = open_data_directory(&disk, dir)
                    .await
                    .unwrap_or_else(|error| panic!("after {operations}: {error}"));
                assert_eq!(after, BrokerIdentity { membership: Membership::Cluster, ..before.clone() });
                let metadata = dir.join("metadata");
                let node = offline::read(&disk, &metadata).expect("readable");
                assert!(node.is_only_voter() && node.is_whole, "{fixture} after {operations} operations");
                let mut topics: Vec<_> = node.image.topics().map(|topic| &*topic.name).collect();
                topics.sort_unstable();
                assert_eq!(topics, TOPICS);
                let mut files = disk.list(&metadata).expect("readable");
                files.sort();
                assert_eq!(files, ["journal", "node", "snapshot", "vote"], "{fixture} after {operations}");
                let pem = fs::read_to_string(tls_dir(dir).join("authority.pem")).expect("clients trust it");
                assert_eq!(*authority.get_or_insert_with(|| pem.clone()), pem);
                if is_done {
                    break;
                }
                operations += 1;
            }
            assert!(operations > 30, "{operations} operations");
        }
    }

    #[tokio::test]
    async fn conversion_rejects_damaged_or_missing_metadata_if_topics_exist() {
        let data = tempfile::tempdir().expect("a temporary folder");
        let disk = SimDisk::new(1);
        copy_fixture(unpack_fixture(3, "stopped").expect("it exists").path(), &disk, data.path());
        let metadata = data.path().join("metadata");
        let log = metadata.join("00000000000000000000-00000000.log");
        let damaged = disk.fork(2);
        damaged.flip_bit(&log, 300, 1);
        let error =
            open_data_directory(&damaged, data.path()).await.expect_err("its topics would be forgotten");
        assert!(error.to_string().contains("is damaged"), "{error}");
        standalone::remove_log(&disk, &metadata).expect("it can be removed");
        let error = open_data_directory(&disk, data.path()).await.expect_err("its topics would be forgotten");
        assert!(error.to_string().contains("is empty or gone, but"), "{error}");
    }
}
