//! Downloads archived frames for a new leader whose topic must be whole on disk. A shard asks for them, and appends them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_archive::Bucket;
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_shard::{Event, RefillData, RefillRequest, fetch_refill};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::Archive;

/// The most responses that a broker holds in memory.
const RESPONSES_MAX: usize = 4;

/// Serves the shards' requests until the broker stops.
pub(super) async fn run(archive: Arc<Archive>, mut stopping: Stopping) {
    let router = archive.partitions.router();
    let memory = Arc::new(Semaphore::new(RESPONSES_MAX));
    let mut downloads = JoinSet::new();
    let mut last_errors = BTreeMap::new();
    loop {
        tokio::select! {
            () = stopping.wait_for_stop() => return,
            Some(request) = archive.partitions.next_refill() => {
                let bucket = archive.bucket.clone();
                let memory = memory.clone();
                downloads.spawn(async move { (download(bucket, memory, &request).await, request) });
            }
            Some(Ok((result, request))) = downloads.join_next() => {
                let id = request.partition;
                match &result {
                    Ok(_) => drop(last_errors.remove(&id)),
                    Err(error) if last_errors.insert(id, error.clone()).as_ref() == Some(error) => {}
                    Err(error) => {
                        let partition = archive.cluster.metadata.image().partition_name(id);
                        tracing::error!(partition, error, "the partition is unavailable until its archive is downloaded; trying again");
                    }
                }
                router.send_to(id, Event::Refilled(request, result.ok()));
            }
        }
    }
}

async fn download(
    bucket: Option<Arc<dyn Bucket>>,
    memory: Arc<Semaphore>,
    request: &RefillRequest,
) -> Result<RefillData, String> {
    let bucket = bucket.ok_or("this broker has no archive.url")?;
    let permit = memory.acquire_owned().await.expect("the semaphore is never closed");
    let data = fetch_refill(&*bucket, request).await.map_err(|error| error.to_string())?;
    Ok(RefillData { permit: permit.into(), ..data })
}
