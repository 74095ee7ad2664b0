//! Polling and verification that several tests share.

use std::time::Duration;

use anyhow::{Result, bail};
use quire_client::{Client, PartitionDescription};
use quire_tests::load::{self, SendLog, TOPIC};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until a value is returned. Errors are retried until the timeout.
pub async fn until_some<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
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
    until_some(what, async || Ok(condition().await?.then_some(()))).await
}

pub async fn partitions(client: &Client) -> Result<Vec<PartitionDescription>> {
    Ok(client.admin().describe_topic(TOPIC).await?.partitions)
}

/// Joins each partition's producer and verifies its records. Returns how many were acknowledged.
pub async fn verify(client: &Client, producers: Vec<JoinHandle<Result<SendLog>>>) -> Result<u64> {
    let mut all = 0;
    for (producer, partition) in producers.into_iter().zip(0..) {
        let sent = producer.await??;
        load::check(partition, &sent, &load::read(client, partition).await?)?;
        all += sent.acknowledged.len() as u64;
    }
    Ok(all)
}
