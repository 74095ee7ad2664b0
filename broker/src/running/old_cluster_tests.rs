//! A broker refuses to start beside a running broker of a release that is too old.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, bail};
use quire_host::clock::SystemClock;
use quire_node::config::HostPort;
use quire_node::tls::live::Tls;
use quire_peers::peers::{OldBroker, Peers, PeersOptions};
use quire_protocol::BrokerId;
use quire_storage::disk::OsDisk;
use quire_test_support::unpack_fixture;
use tokio::runtime::Handle;

use super::credentials::open_data_directory;
use crate::{Broker, Config};

/// The fixture that 0.1.6 wrote.
const FIXTURE: u32 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_finds_an_old_release_running_fails_and_changes_no_file() -> Result<()> {
    let own_dir = unpack_fixture(FIXTURE, "cluster/1")?;
    let other_dir = unpack_fixture(FIXTURE, "cluster/2")?;
    let other = serve_as_old_release(other_dir.path()).await?;
    let mut config = config(own_dir.path())?;
    let address = HostPort { host: other.address().ip().to_string(), port: other.address().port() };
    config.network.moved_peers = vec![(BrokerId(2), address)];

    // Any release renews the fixture's certificates once they have expired.
    open_data_directory(&config, Arc::new(OsDisk), &SystemClock::for_cluster_member()).await?;
    let before = read_files(own_dir.path())?;
    let Err(error) = Broker::from_config(config).await else { bail!("the broker has started") };

    assert!(error.to_string().contains(&OldBroker(BrokerId(2)).to_string()), "{error}");
    let after = read_files(own_dir.path())?;
    assert!(after.keys().eq(before.keys()), "{:?} became {:?}", before.keys(), after.keys());
    for (path, bytes) in &after {
        assert!(*bytes == before[path], "{} has changed", path.display());
    }
    Ok(())
}

fn config(data: &Path) -> Result<Config> {
    let mut config = Config::new(data);
    config.network.listen = "127.0.0.1:0".parse()?;
    config.network.peer_listen = "127.0.0.1:0".parse()?;
    config.admin_listen = None;
    Ok(config)
}

/// Responds to hellos with the certificate in `data`, and with an old version.
async fn serve_as_old_release(data: &Path) -> Result<Peers> {
    let config = config(data)?;
    let (directory, member) =
        open_data_directory(&config, Arc::new(OsDisk), &SystemClock::for_cluster_member()).await?;
    let tls = Tls::new(&member)?;
    let peers = Peers::open(PeersOptions {
        broker: directory.identity.broker,
        cluster_id: directory.identity.cluster_id.clone(),
        version: "0.1.6",
        listen: config.network.peer_listen,
        trust: tls.trust,
        certificate: tls.certificate,
        revoked: tls.revoked,
        reset_key: member.reset_key,
        sockets: config.network.sockets,
        control: Handle::current(),
    })?;
    peers.serve();
    Ok(peers)
}

fn read_files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_files(&path)?);
        } else {
            files.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(files)
}
