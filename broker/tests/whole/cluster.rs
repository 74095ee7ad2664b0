//! Brokers that create a cluster, join it, leave it and return, in one process.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use quire_broker::{Broker, JoinToken, StartError};
use quire_node::config::{FirstStart, HostPort};
use quire_node::net::sockets::Sockets;
use quire_protocol::rpc::control::{DescribeClusterRequest, request, response};
use quire_protocol::sync::lock;
use quire_storage::disk::{Disk, OsDisk};
use quire_test_support::{EmbeddedCluster, wait_until};

use crate::support::{DiskHooks, HookedDisk, RawClient};

const JOIN_TOKEN_TTL: Duration = Duration::from_secs(3600);

async fn start(dir: &Path, first_start: FirstStart) -> Result<Broker, StartError> {
    Broker::builder().data_dir(dir).shards(1).first_start(first_start).start().await
}

fn join_settings(at: &Broker, token: &JoinToken) -> FirstStart {
    let at = HostPort { host: at.address().ip().to_string(), port: at.address().port() };
    FirstStart::Join { at, token: token.clone() }
}

async fn visible_broker_ids(broker: &Broker) -> Result<Vec<u32>> {
    let client = RawClient::connect(broker).await?;
    match client.rpc(request::Body::DescribeCluster(DescribeClusterRequest {})).await? {
        response::Body::DescribeCluster(cluster) => Ok(cluster.brokers.iter().map(|b| b.id).collect()),
        other => bail!("unexpected response {other:?}"),
    }
}

/// Waits until a client of the broker sees these broker ids.
async fn wait_for_brokers(broker: &Broker, expected: &[u32]) -> Result<()> {
    wait_until("the brokers are listed", async || {
        Ok((visible_broker_ids(broker).await? == expected).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_brokers_form_one_cluster() -> Result<()> {
    let EmbeddedCluster { mut dirs, mut brokers } = EmbeddedCluster::start(2, |_, builder| builder).await?;
    // Any broker of the cluster admits new ones.
    dirs.push(tempfile::tempdir()?);
    let token = brokers[0].join_token(JOIN_TOKEN_TTL).await?;
    brokers.push(start(dirs[2].path(), join_settings(&brokers[1], &token)).await?);
    ensure!(brokers.iter().map(Broker::id).map(|id| id.0).eq([1, 2, 3]));
    ensure!(brokers.iter().all(|broker| broker.cluster_id() == brokers[0].cluster_id()));
    for broker in &brokers {
        wait_for_brokers(broker, &[1, 2, 3]).await?;
    }
    // The certificate authority's key is now stored encrypted in the metadata, and in no file.
    for dir in &dirs {
        ensure!(!dir.path().join("tls/authority.key").exists());
    }
    for broker in brokers.into_iter().rev() {
        ensure!(broker.shutdown().await.clean, "a clean shutdown");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_a_full_stop() -> Result<()> {
    let mut nodes = EmbeddedCluster::start_nodes(3, |_, builder| builder).await?;
    let cluster = nodes[0].broker()?.cluster_id().to_owned();
    for node in &mut nodes {
        node.stop().await?;
    }
    let start = |at: usize| {
        let node = &nodes[at];
        let builder = Broker::builder().data_dir(node.dir.path()).shards(1);
        builder.listen(node.address).peer_listen(node.peer_address).start()
    };
    // No broker is ready until a majority has started.
    let (first, second, third) = tokio::try_join!(start(0), start(1), start(2))?;
    for broker in [&first, &second, &third] {
        ensure!(broker.cluster_id() == cluster);
        wait_for_brokers(broker, &[1, 2, 3]).await?;
    }
    Ok(())
}

/// A socket that the broker bound, with its address.
type BoundSocket = (SocketAddr, Weak<dyn AsyncUdpSocket>);

/// Wraps real sockets and files, and records which sockets were open when the data directory was unlocked.
#[derive(Debug, Clone, Default)]
struct SocketWatcher {
    bound: Arc<Mutex<Vec<BoundSocket>>>,
    taken_at_unlock: Arc<Mutex<Option<Vec<SocketAddr>>>>,
}

impl SocketWatcher {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        lock(&self.bound).push((address, Arc::downgrade(&socket)));
        Ok(socket)
    }
}

struct WatchedLock {
    lock: Option<Box<dyn Send + Sync>>,
    watched: SocketWatcher,
}

impl Drop for WatchedLock {
    fn drop(&mut self) {
        let bound = lock(&self.watched.bound);
        let taken = bound.iter().filter(|(_, socket)| socket.strong_count() > 0).map(|(address, _)| *address);
        *lock(&self.watched.taken_at_unlock) = Some(taken.collect());
        self.lock.take();
    }
}

impl DiskHooks for SocketWatcher {
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let lock = Some(OsDisk.lock(path)?);
        Ok(Box::new(WatchedLock { lock, watched: self.clone() }))
    }
}

/// A process that waits for a broker's data directory binds its addresses next.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_broker_closes_sockets_before_unlocking_its_directory() -> Result<()> {
    let (dir, watched) = (tempfile::tempdir()?, SocketWatcher::default());
    let sockets = Sockets::new({
        let watched = watched.clone();
        move |address| watched.bind(address)
    });
    let builder = Broker::builder().data_dir(dir.path()).shards(1).first_start(FirstStart::Found);
    let broker = builder.sockets(sockets).disk(Arc::new(HookedDisk(watched.clone()))).start().await?;
    wait_for_brokers(&broker, &[1]).await?;
    let addresses = [broker.address(), broker.peer_address()];
    ensure!(addresses.iter().all(|address| lock(&watched.bound).iter().any(|(bound, _)| bound == address)));
    ensure!(lock(&watched.taken_at_unlock).is_none(), "it has its directory");
    broker.shutdown().await;
    let taken = lock(&watched.taken_at_unlock).take().context("the directory is unlocked")?;
    ensure!(addresses.iter().all(|address| !taken.contains(address)), "{taken:?} of {addresses:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_admits_only_one_broker() -> Result<()> {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir()).collect::<Result<_, _>>()?;
    let founder = start(dirs[0].path(), FirstStart::Found).await?;
    let token = founder.join_token(JOIN_TOKEN_TTL).await?;
    let _second = start(dirs[1].path(), join_settings(&founder, &token)).await?;
    let error = start(dirs[2].path(), join_settings(&founder, &token)).await.expect_err("it was used");
    ensure!(error.to_string().contains("used by another broker"), "{error}");
    // The directory is still unused, so a new token is enough.
    let token = founder.join_token(JOIN_TOKEN_TTL).await?;
    let third = start(dirs[2].path(), join_settings(&founder, &token)).await?;
    wait_for_brokers(&third, &[1, 2, 3]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_join_token_has_its_own_error() -> Result<()> {
    let dirs: Vec<_> = (0..2).map(|_| tempfile::tempdir()).collect::<Result<_, _>>()?;
    let founder = start(dirs[0].path(), FirstStart::Found).await?;
    let token = founder.join_token(Duration::from_millis(100)).await?;
    tokio::time::sleep(Duration::from_millis(150)).await;
    let error = start(dirs[1].path(), join_settings(&founder, &token)).await.expect_err("it expired");
    ensure!(error.to_string().contains("has expired; make a new one with 'quire cluster token'"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_can_join_a_standalone_broker() -> Result<()> {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir()).collect::<Result<_, _>>()?;
    let first = start(dirs[0].path(), FirstStart::Alone).await?;
    wait_for_brokers(&first, &[1]).await?;
    let (cluster, listens) = (first.cluster_id().to_owned(), first.peer_address());
    ensure!(listens.ip().is_loopback(), "the default peer address is loopback: {listens:?}");
    first.shutdown().await;

    // `FirstStart` is ignored once the broker has a cluster.
    let first = start(dirs[0].path(), FirstStart::Found).await?;
    ensure!(first.cluster_id() == cluster);
    let token = first.join_token(JOIN_TOKEN_TTL).await?;
    let second = start(dirs[1].path(), join_settings(&first, &token)).await?;
    let token = first.join_token(JOIN_TOKEN_TTL).await?;
    let third = start(dirs[2].path(), join_settings(&second, &token)).await?;
    wait_for_brokers(&third, &[1, 2, 3]).await?;
    first.shutdown().await;
    let error = start(dirs[0].path(), join_settings(&second, &token)).await.expect_err("it has a cluster");
    ensure!(error.to_string().contains("cannot join another"), "{error}");
    let first = start(dirs[0].path(), FirstStart::Alone).await?;
    wait_for_brokers(&first, &[1, 2, 3]).await
}

#[tokio::test]
async fn client_without_certificate_is_rejected_on_the_join_port() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let founder = start(dir.path(), FirstStart::Found).await?;
    let authority = founder.credentials().authority_pem;
    let rejected = match RawClient::connect_as(founder.address(), &authority, None).await {
        Ok(client) => client.connection.closed().await.to_string(),
        Err(error) => error.to_string(),
    };
    ensure!(rejected.contains("a client certificate of the cluster's authority is needed"), "{rejected}");
    wait_for_brokers(&founder, &[1]).await
}
