//! Set-up and verification that several tests share.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{Client, PartitionDescription};
use quire_test_support::{Attempt, HANG_TIMEOUT, eventually};
use quire_tests::load::{self, ProducerControl, SendLog, TOPIC};
use quire_tests::process::quire_binary;
use tokio::task::JoinHandle;

pub const TIMEOUT: Duration = HANG_TIMEOUT;

/// Broker processes under a load of numbered records.
pub struct LoadedCluster {
    pub cluster: Cluster,
    pub client: Client,
    pub load: Arc<ProducerControl>,
    producers: Vec<JoinHandle<Result<SendLog>>>,
}

impl LoadedCluster {
    /// Starts a producer for each partition of [`TOPIC`], which must exist.
    pub fn start_load(cluster: Cluster, client: Client, partitions: u32) -> LoadedCluster {
        let (load, producers) = ProducerControl::start(&client, partitions);
        LoadedCluster { cluster, client, load, producers }
    }

    /// Stops the load, verifies every acknowledged record and stops the brokers. Returns the number of those records.
    pub async fn stop_and_verify(mut self) -> Result<u64> {
        self.load.stop.store(true, Ordering::Relaxed);
        let all = verify_produced(&self.client, self.producers).await?;
        self.client.close().await;
        self.cluster.terminate().await?;
        Ok(all)
    }
}

pub async fn start_three(folder: &Path) -> Result<(Cluster, Client)> {
    let cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder, 3)).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    Ok((cluster, client))
}

/// Like [`eventually`], for a condition.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    eventually(async || condition().await?.check()).await.context(what.to_owned())
}

pub async fn describe_partitions(client: &Client) -> Result<Vec<PartitionDescription>> {
    Ok(client.admin().describe_topic(TOPIC).await?.partitions)
}

pub async fn wait_in_sync(client: &Client, topic: &str) -> Result<()> {
    eventually(async || {
        let found = client.admin().describe_topic(topic).await?.partitions;
        let is_in_sync = found.iter().all(|found| found.in_sync_replicas.len() == found.replicas.len());
        ensure!(is_in_sync, "a replica of {topic} is not in sync: {found:?}");
        Ok(())
    })
    .await
}

/// Joins each partition's producer and verifies its records. Returns how many were acknowledged.
pub async fn verify_produced(client: &Client, producers: Vec<JoinHandle<Result<SendLog>>>) -> Result<u64> {
    let mut all = 0;
    for (producer, partition) in producers.into_iter().zip(0..) {
        let sent = producer.await??;
        load::check_acked_records(partition, &sent, &load::read_partition(client, partition).await?)?;
        all += sent.acknowledged.len() as u64;
    }
    Ok(all)
}
