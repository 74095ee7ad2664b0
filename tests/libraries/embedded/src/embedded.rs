//! Starts embedded clusters for every crate's tests. The drill's `cluster` module starts broker processes.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire_broker::{Broker, Builder, Config, FirstStart, HostPort, StartError};
use tempfile::TempDir;

use crate::poll::HANG_TIMEOUT;
use crate::reserve_address;

/// Running brokers in this process. The broker at index 0 has id 1, and created the cluster.
pub struct EmbeddedCluster {
    /// The brokers, in the order they were started.
    pub brokers: Vec<Broker>,
    /// Their data directories, which are removed when they are dropped.
    pub dirs: Vec<TempDir>,
}

impl EmbeddedCluster {
    /// Starts brokers with one shard each, on loopback. `adjust` gets each one's index and builder.
    pub async fn start(count: usize, adjust: impl Fn(usize, Builder) -> Builder) -> Result<EmbeddedCluster> {
        EmbeddedCluster::start_by(count, |index, dir, first_start| {
            adjust(index, Broker::builder().data_dir(dir).shards(1).first_start(first_start)).start()
        })
        .await
    }

    /// Like [`EmbeddedCluster::start`], on reserved ports, so that a stopped broker can return to its addresses.
    pub async fn start_nodes(
        count: usize,
        adjust: impl Fn(usize, Builder) -> Builder,
    ) -> Result<Vec<EmbeddedNode>> {
        let reserve = || reserve_address().expect("a port");
        let starting = EmbeddedCluster::start(count, |index, builder| {
            adjust(index, builder.listen(reserve()).peer_listen(reserve()))
        });
        starting.await?.into_nodes()
    }

    /// For settings that only a `Config` has. `start` gets each broker's index, directory and `FirstStart`.
    pub async fn start_by<F: Future<Output = Result<Broker, StartError>>>(
        count: usize,
        start: impl Fn(usize, &Path, FirstStart) -> F,
    ) -> Result<EmbeddedCluster> {
        let mut cluster = EmbeddedCluster { brokers: Vec::new(), dirs: Vec::new() };
        for index in 0..count {
            let first_start = match cluster.brokers.first() {
                None => FirstStart::Found,
                Some(founder) => FirstStart::Join {
                    at: HostPort { host: founder.address().ip().to_string(), port: founder.address().port() },
                    token: founder.join_token(Duration::from_secs(3600)).await?,
                },
            };
            let dir = tempfile::tempdir()?;
            let started = tokio::time::timeout(HANG_TIMEOUT, start(index, dir.path(), first_start)).await;
            cluster.brokers.push(started.with_context(|| format!("broker {} does not start", index + 1))??);
            cluster.dirs.push(dir);
        }
        Ok(cluster)
    }

    /// Splits the cluster into brokers that a test can stop one by one.
    pub fn into_nodes(self) -> Result<Vec<EmbeddedNode>> {
        let mut nodes = Vec::new();
        for (broker, dir) in self.brokers.into_iter().zip(self.dirs) {
            let address = broker.address();
            let peer_address = broker.peer_address();
            nodes.push(EmbeddedNode { broker: Some(broker), address, peer_address, dir });
        }
        Ok(nodes)
    }
}

/// One broker of an [`EmbeddedCluster`]. It keeps its directory and its addresses while it is stopped.
pub struct EmbeddedNode {
    // This field is first, so that the broker stops before its directory is removed.
    broker: Option<Broker>,
    /// The address for clients.
    pub address: SocketAddr,
    /// The address for other brokers. A restart keeps it, because a broker without a quorum cannot announce another one.
    pub peer_address: SocketAddr,
    /// The data directory.
    pub dir: TempDir,
}

impl EmbeddedNode {
    /// Returns the broker, or an error if it is stopped.
    pub fn broker(&self) -> Result<&Broker> {
        self.broker.as_ref().context("the broker is stopped")
    }

    /// Shuts the broker down cleanly.
    pub async fn stop(&mut self) -> Result<()> {
        self.broker.take().context("the broker is stopped")?.shutdown().await;
        Ok(())
    }

    /// Stops the broker without a clean shutdown.
    pub fn kill(&mut self) {
        self.broker = None;
    }

    /// Starts the stopped broker at its old addresses. `configure` gets its directory and `FirstStart`.
    pub async fn restart(&mut self, configure: impl FnOnce(&Path, FirstStart) -> Config) -> Result<()> {
        let mut config = configure(self.dir.path(), FirstStart::Alone);
        config.network.listen = self.address;
        config.network.peer_listen = self.peer_address;
        self.broker = Some(Broker::from_config(config).await?);
        Ok(())
    }
}

/// Starts a broker at the address of a stopped one. A child process of another test holds its sockets between fork and exec.
pub async fn start_when_free<F: Future<Output = Result<Broker, StartError>>>(
    start: impl Fn() -> F,
) -> Result<Broker> {
    // Tests spawn this future, and the compiler cannot prove that the future of `wait_until` is `Send`.
    // The time is shorter than the idle timeouts, so a socket that only they release fails the test.
    let deadline = Instant::now() + Duration::from_secs(8);
    loop {
        match start().await {
            Err(StartError::Listen { source, .. })
                if source.kind() == ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            started => return Ok(started?),
        }
    }
}
