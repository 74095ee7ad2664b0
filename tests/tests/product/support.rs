//! Set-up, polling and verification that several tests share.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Result, bail, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{Client, PartitionDescription};
use quire_tests::load::{self, SendLog, TOPIC};
use quire_tests::process::quire_binary;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn start_three(folder: &Path) -> Result<(Cluster, Client)> {
    let cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder, 3)).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    Ok((cluster, client))
}

/// Copies like `cp -r`, skipping files that disappear meanwhile.
pub fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        let copied = match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &to),
            false => fs::copy(entry.path(), &to).map(drop),
        };
        match copied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    Ok(())
}

/// Retries until an attempt succeeds. Returns the last error after the timeout.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            outcome => return outcome,
        }
    }
}

/// Polls until a value is returned. Errors are retried until the timeout.
pub async fn poll_until_some<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match poll().await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) | Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            Ok(None) => bail!("{what}: not within {TIMEOUT:?}"),
            Err(error) => return Err(error.context(what.to_owned())),
        }
    }
}

pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    poll_until_some(what, async || Ok(condition().await?.then_some(()))).await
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
