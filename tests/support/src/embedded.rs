//! Starts embedded clusters for every crate's tests. The drill's `cluster` module starts broker processes.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire_broker::config::{FirstStart, HostPort};
use quire_broker::{Broker, Builder, StartError};
use tempfile::TempDir;

use crate::poll::TIMEOUT;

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
            let started = tokio::time::timeout(TIMEOUT, start(index, dir.path(), first_start)).await;
            cluster.brokers.push(started.with_context(|| format!("broker {} does not start", index + 1))??);
            cluster.dirs.push(dir);
        }
        Ok(cluster)
    }
}

/// Starts a broker at the address of a stopped one, which releases its sockets a moment after it is down.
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
