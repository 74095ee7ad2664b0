//! Connects to every address of a source, and reads the oldest batch of each partition from its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_node::config::HostPort;
use quire_node::mirror_source::{
    Connection, FetchLimits, OffsetSpec, ResponseError, Source, SourceError, SourceMetadata, SourcePartition,
};
use quire_protocol::CollectBTree;

use super::findings::{Findings, Level, Subject};
use super::topics::explain_refusal;
use crate::mirror::sources::uncopyable_batch;

const BROKERS_AT_ONCE: usize = 16;
const PARTITIONS_PER_FETCH: usize = 32;
const SAMPLE_BYTES: usize = 64 * 1024;
const FETCH_LIMITS: FetchLimits = FetchLimits {
    wait: Duration::ZERO,
    bytes_max: PARTITIONS_PER_FETCH * SAMPLE_BYTES,
    partition_bytes_max: SAMPLE_BYTES,
};

/// Why partitions cannot be copied, by topic and index.
type Obstacles = BTreeMap<(String, u32), String>;

/// Returns the ids of the brokers that failed.
pub(super) async fn check_brokers(
    source: &Source,
    metadata: &SourceMetadata,
    findings: &mut Findings,
) -> BTreeSet<i32> {
    let addresses = metadata.brokers.values().chain(&source.settings().bootstrap);
    let mut led = addresses.map(|address| (address, Vec::new())).collect_map();
    for (name, topic) in &metadata.topics {
        for index in 0..topic.partitions.len() as u32 {
            match metadata.partition(name, index) {
                Some((partition, Some(leader))) => led.entry(leader).or_default().push(partition),
                _ => findings.add_for(name, Level::Problem, Subject::Records, "a partition has no leader"),
            }
        }
    }
    let checks = led.iter().map(async |(address, partitions)| {
        (*address, partitions.len(), check_address(source, address, partitions).await)
    });
    let (mut checks, mut failed, mut readable) =
        (stream::iter(checks).buffer_unordered(BROKERS_AT_ONCE), BTreeSet::new(), 0);
    while let Some((address, partitions, result)) = checks.next().await {
        let ids = Vec::from_iter(metadata.brokers.iter().filter(|(_, it)| *it == address).map(|(id, _)| *id));
        let (level, message) = match (result, ids.first()) {
            (Ok((cluster, obstacles)), _) if cluster == metadata.cluster_id => {
                readable += partitions - obstacles.len();
                for ((topic, _), why) in obstacles {
                    findings.add_for(&topic, Level::Problem, Subject::Records, why);
                }
                continue;
            }
            (Ok((cluster, _)), _) => (
                Level::Problem,
                format!("{address} belongs to cluster {cluster}, not to {}", metadata.cluster_id),
            ),
            (Err(error), Some(id)) => (Level::Problem, format!("broker {id}: {error}")),
            (Err(error), None) => (Level::Warning, format!("a bootstrap address fails: {error}")),
        };
        findings.add(level, Subject::Connection, message);
        failed.extend(ids);
    }
    findings.passed(Subject::Connection, "connected to", metadata.brokers.len() - failed.len(), "broker");
    findings.passed(Subject::Records, "read the start of", readable, "partition");
    failed
}

/// Also returns the cluster id at the address.
async fn check_address(
    source: &Source,
    address: &HostPort,
    partitions: &[SourcePartition],
) -> Result<(String, Obstacles), SourceError> {
    let (mut connection, mut obstacles) = (source.connect(address).await?, Obstacles::new());
    let cluster_id = connection.cluster_id().await?;
    for partitions in partitions.chunks(PARTITIONS_PER_FETCH) {
        read_oldest_batches(&mut connection, partitions, &mut obstacles).await?;
    }
    Ok((cluster_id, obstacles))
}

async fn read_oldest_batches(
    connection: &mut Connection,
    partitions: &[SourcePartition],
    obstacles: &mut Obstacles,
) -> Result<(), SourceError> {
    let mut add = |partition: &SourcePartition, why| {
        obstacles.insert((partition.topic.to_string(), partition.index), why);
    };
    let epochs =
        Vec::from_iter(partitions.iter().map(|partition| (partition.clone(), partition.leader_epoch)));
    for (partition, end) in partitions.iter().zip(connection.epoch_ends(&epochs).await?) {
        if end == Err(ResponseError::ClusterAuthorizationFailed) {
            add(partition, "the user lacks ClusterAction on the cluster, which Kafka before 2.3 requires for leader epochs".to_owned());
        }
    }
    let mut unread = Vec::new();
    for (partition, start) in
        partitions.iter().zip(connection.list_offsets(partitions, OffsetSpec::Earliest).await?)
    {
        match start {
            Ok(start) => unread.push((partition.clone(), start)),
            Err(code) => add(partition, explain_refusal(code, "Describe")),
        }
    }
    // A response has at most one batch over the limits, and none at all while the source throttles.
    for _ in 0..2 * PARTITIONS_PER_FETCH {
        if unread.is_empty() {
            break;
        }
        let mut results = connection.fetch_committed(&unread, FETCH_LIMITS).await?.partitions.collect_map();
        for (index, (partition, start)) in std::mem::take(&mut unread).into_iter().enumerate() {
            match results.remove(&index) {
                Some(Ok(fetched)) if !fetched.records.is_empty() || fetched.last_stable <= start => {
                    if let Some(what) = uncopyable_batch(&fetched.records) {
                        add(&partition, format!("a partition begins with {what}, and would halt there"));
                    }
                }
                // Retention has just deleted the batch.
                Some(Err(ResponseError::OffsetOutOfRange)) => {}
                Some(Err(code)) => add(&partition, explain_refusal(code, "Read")),
                _ => unread.push((partition, start)),
            }
        }
    }
    unread
        .iter()
        .for_each(|(partition, _)| add(partition, "a partition does not return its oldest batch".to_owned()));
    Ok(())
}
