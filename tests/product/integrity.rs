//! Corruption on one broker of three, running or stopped. Flipped bits are detected and never served, and the
//! replica repairs them. Damaged or missing auxiliary files are rebuilt, or the replica is.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_broker::{Broker, Config, FirstStart};
use quire_client::{Client, NewTopic, PartitionIndex, Position, Record};
use quire_engine::{Random, SplitMix64};
use quire_test_support::{EmbeddedCluster, EmbeddedNode, Retry, http_get, reserve_address, wait_until};
use tokio::time::sleep;

use crate::support::{TIMEOUT, until};

const TOPIC: &str = "flights";
const PARTITIONS: u32 = 2;
/// Records per partition before the first corruption.
const RECORDS: u64 = 300;
const RUNNING_ROUNDS: usize = 3;
const STOPPED_ROUNDS: usize = 2;
const REPAIRS: &str = "quire_log_repairs_total";
const FETCHED: &str = "quire_replica_fetched_bytes_total";

fn broker_config(dir: &Path, first_start: FirstStart) -> Config {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut config = Config::new(dir);
    config.network.listen = reserve_address().expect("a port");
    config.admin_listen = Some(loopback);
    config.network.peer_listen = reserve_address().expect("a port");
    config.cluster.replica_lag = Duration::from_secs(2);
    config.broker.shards = 1;
    config.broker.scrub.bytes_per_second = 1 << 30;
    config.broker.scrub.interval = Duration::from_millis(200);
    config.cluster.first_start = first_start;
    config
}

async fn metric(node: &EmbeddedNode, name: &str) -> Result<f64> {
    let text = http_get(node.broker()?.admin_address().context("it has one")?, "/metrics", 200).await?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(line.with_context(|| format!("no metric {name}"))?.trim().parse()?)
}

struct TestCluster {
    nodes: Vec<EmbeddedNode>,
    client: Client,
}

impl TestCluster {
    async fn start() -> Result<TestCluster> {
        let starting =
            EmbeddedCluster::start_by(3, |_, dir, first| Broker::from_config(broker_config(dir, first)));
        let nodes = starting.await?.into_nodes()?;
        let addresses: Vec<_> = nodes.iter().map(|node| node.address.to_string()).collect();
        let profile =
            quire::embedded::profile(nodes[0].broker()?).at(format!("quire://{}", addresses.join(",")));
        Ok(TestCluster { nodes, client: Client::connect_with(profile).await? })
    }

    /// Starts a cluster with several segments in each replica.
    async fn start_with_records() -> Result<TestCluster> {
        let three = TestCluster::start().await?;
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replicas(3).config("segment.bytes", "65536");
        three.client.admin().create_topic(topic).await?;
        produce(&three.client, 0, RECORDS).await?;
        three.wait_healthy(0).await?;
        Ok(three)
    }

    async fn is_in_sync(&self) -> Result<bool> {
        let topic = self.client.admin().describe_topic(TOPIC).await?;
        Ok(topic.partitions.iter().all(|partition| partition.in_sync_replicas.len() == 3))
    }

    async fn wait_healthy(&self, node: usize) -> Result<()> {
        until(&format!("the replicas of broker {node} are in sync"), async || {
            let impaired = metric(&self.nodes[node], "quire_partitions_impaired").await?;
            Ok(impaired == 0.0 && self.is_in_sync().await?)
        })
        .await
    }

    /// Produces five more records per partition and reads everything back.
    async fn produce_and_verify(&self, records: &mut u64) -> Result<()> {
        produce(&self.client, *records, *records + 5).await?;
        *records += 5;
        for partition in 0..PARTITIONS {
            let found =
                wait_until("it is read", async || match verify_partition(&self.client, partition).await {
                    // The leader may have changed.
                    Err(error) if is_read_failure(&error) => Ok(Retry(Err(error))),
                    found => Ok(Retry(Ok(found?))),
                })
                .await?;
            ensure!(found == *records, "{found} of {records} are there");
        }
        Ok(())
    }

    /// Waits until the broker has made this many repairs since its start, has no damage left, and is in sync.
    async fn wait_repaired(&self, node: usize, repairs: f64) -> Result<()> {
        until(&format!("broker {node} repairs its damaged segments"), async || {
            let node = &self.nodes[node];
            let left =
                metric(node, "quire_partitions_impaired").await? + metric(node, "quire_log_holes").await?;
            Ok(metric(node, REPAIRS).await? >= repairs && left == 0.0 && self.is_in_sync().await?)
        })
        .await
    }
}

fn record_value(partition: u32, number: u64) -> String {
    format!("{partition}:{number}:{}", "x".repeat(500 + (number % 700) as usize))
}

/// Produces the records numbered `from..to` to every partition.
async fn produce(client: &Client, from: u64, to: u64) -> Result<()> {
    let producer = client.producer().delivery_timeout(TIMEOUT).build();
    for partition in 0..PARTITIONS {
        // Small batches, or one batch would fill a segment.
        for from in (from..to).step_by(10) {
            let numbers = from..to.min(from + 10);
            let mut sent = Vec::new();
            for number in numbers.clone() {
                let record =
                    Record { value: Some(record_value(partition, number).into()), ..Record::default() };
                sent.push(producer.enqueue_to(TOPIC, PartitionIndex(partition), record).await?);
            }
            for (number, delivery) in numbers.zip(sent) {
                ensure!(delivery.await?.offset.0 == number, "at its place");
            }
        }
    }
    Ok(())
}

/// Reads and verifies a partition. Returns the number of records.
async fn verify_partition(client: &Client, partition: u32) -> Result<u64> {
    let consumer = client.consumer().topic(TOPIC).partitions([PartitionIndex(partition)]);
    let built = consumer.from(Position::Beginning).until(Position::End).build().await;
    let mut consumer = built.context(ReadFailed)?;
    let mut next = 0;
    while let Some(record) = consumer.next().await {
        let record = record.context(ReadFailed)?;
        ensure!(record.offset.0 == next, "offset {} after {next} records", record.offset);
        ensure!(
            record.value.as_deref() == Some(record_value(partition, next).as_bytes()),
            "partition {partition}, offset {next}: what was read was never produced"
        );
        next += 1;
    }
    Ok(next)
}

/// A read error, which is allowed during a repair or a leader change.
#[derive(Debug)]
struct ReadFailed;

impl std::fmt::Display for ReadFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("refused")
    }
}

fn is_read_failure(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ReadFailed>().is_some()
}

/// Reads in a loop until stopped, counting the complete reads.
async fn read_loop(client: Client, stop: Arc<AtomicBool>, reads: Arc<AtomicU64>) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        for partition in 0..PARTITIONS {
            match verify_partition(&client, partition).await {
                Ok(_) => {
                    reads.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if is_read_failure(&error) => {}
                Err(error) => return Err(error),
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn files_below(dir: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => files_below(&path, found)?,
            false => found.push(path),
        }
    }
    Ok(())
}

/// Flips two random bits in every non-empty segment. Returns the number of segments.
fn flip_bits(dir: &Path, random: &mut SplitMix64) -> Result<usize> {
    use std::os::unix::fs::FileExt;
    let mut files = Vec::new();
    files_below(&dir.join("topics"), &mut files)?;
    files.sort();
    let mut damaged = 0;
    for path in files.iter().filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
        let bytes = std::fs::read(path)?;
        // Trailing zeros are preallocated space.
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { continue };
        let file = std::fs::OpenOptions::new().write(true).open(path)?;
        let mut flipped = BTreeMap::new();
        while flipped.len() < 2 {
            let (at, bit) = (random.next_u64() % (last as u64 + 1), random.next_u64() % 8);
            flipped.insert(at, bytes[at as usize] ^ (1 << bit));
        }
        for (at, byte) in flipped {
            file.write_at(&[byte], at)?;
        }
        damaged += 1;
    }
    Ok(damaged)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn flipped_bits_are_repaired_and_never_served() -> Result<()> {
    let mut three = TestCluster::start_with_records().await?;
    let stop = Arc::new(AtomicBool::new(false));
    let reads = Arc::new(AtomicU64::new(0));
    let reading = tokio::spawn(read_loop(three.client.clone(), Arc::clone(&stop), Arc::clone(&reads)));
    let mut random = SplitMix64::new(9);
    let mut records = RECORDS;
    for round in 0..RUNNING_ROUNDS + STOPPED_ROUNDS {
        let node = round % 3;
        let mut repairs = 0.0;
        let mut fetched = 0.0;
        if round < RUNNING_ROUNDS {
            repairs = metric(&three.nodes[node], REPAIRS).await?;
            fetched = metric(&three.nodes[node], FETCHED).await?;
        } else {
            three.nodes[node].stop().await?;
        }
        let segments = flip_bits(three.nodes[node].dir.path(), &mut random)?;
        ensure!(segments > 4, "many segments");
        if round >= RUNNING_ROUNDS {
            three.nodes[node].restart(broker_config).await?;
        }
        three.wait_repaired(node, repairs + segments as f64).await?;
        let refetched = metric(&three.nodes[node], FETCHED).await? - fetched;
        let log_bytes = metric(&three.nodes[node], "quire_log_bytes").await?;
        ensure!(refetched < log_bytes / 10.0, "{refetched} of {log_bytes} bytes were fetched again");
        // After the repair, produce and consume work again.
        three.produce_and_verify(&mut records).await?;
    }
    stop.store(true, Ordering::Relaxed);
    reading.await??;
    ensure!(reads.load(Ordering::Relaxed) > 0, "it was read meanwhile");
    for node in &mut three.nodes {
        node.stop().await?;
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
enum Damage {
    Delete,
    Truncate,
    Zero,
}

/// Damages every log file whose name matches. Returns whether any did.
fn damage_files(dir: &Path, damage: Damage, is_target: impl Fn(&str) -> bool) -> Result<bool> {
    let mut files = Vec::new();
    files_below(&dir.join("topics"), &mut files)?;
    files.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(&is_target));
    for path in &files {
        match damage {
            Damage::Delete => std::fs::remove_file(path)?,
            Damage::Truncate => {
                let len = std::fs::metadata(path)?.len();
                std::fs::OpenOptions::new().write(true).open(path)?.set_len(len / 2)?;
            }
            Damage::Zero => std::fs::write(path, vec![0; std::fs::metadata(path)?.len() as usize])?,
        }
    }
    Ok(!files.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn damaged_auxiliary_files_lose_no_record() -> Result<()> {
    let mut three = TestCluster::start_with_records().await?;
    let mut records = RECORDS;
    let kinds =
        ["manifest.copy", "manifest", "checkpoint", "epochs", "producers", "clean", ".index", ".timeindex"];
    let mut found = Vec::new();
    for (round, kind) in [Damage::Delete, Damage::Truncate, Damage::Zero].into_iter().enumerate() {
        // Damages several kinds at once, so that recovery cannot rely on the others.
        for names in [&kinds[..2], &kinds[1..5], &kinds[5..]] {
            let node = &mut three.nodes[round];
            node.stop().await?;
            for name in names {
                if damage_files(node.dir.path(), kind, |file| file == *name || file.ends_with(name))? {
                    found.push(*name);
                }
            }
            node.restart(broker_config).await?;
            three.wait_healthy(round).await?;
            three.produce_and_verify(&mut records).await?;
        }
    }
    for name in kinds {
        ensure!(found.contains(&name), "{name} is no file of a log");
    }
    Ok(())
}
