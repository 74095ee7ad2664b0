//! Starts embedded clusters for every crate's tests. The drill's `cluster` module starts broker processes.
//!
//! Other crates include this file by its path, because a feature for it would build the broker twice.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use quire_broker::config::{FirstStart, HostPort};
use quire_broker::{Broker, Builder, StartError};
use tempfile::TempDir;

/// A broker that takes longer to start has failed.
const START_TIMEOUT: Duration = Duration::from_secs(60);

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
            let started = tokio::time::timeout(START_TIMEOUT, start(index, dir.path(), first_start)).await;
            cluster.brokers.push(started.with_context(|| format!("broker {} does not start", index + 1))??);
            cluster.dirs.push(dir);
        }
        Ok(cluster)
    }
}
