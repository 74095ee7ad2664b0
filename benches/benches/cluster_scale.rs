//! Failover time, startup time and memory of three brokers with many partitions.
//!
//! The brokers are child processes of this binary, and are killed with SIGKILL. Arguments set the partition
//! counts: `cargo bench -p quire-benches --bench cluster_scale -- 1000 10000`.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use quire::bench::process::usage_of_process;
use quire::drill::cluster::{Cluster, ClusterSetup, Node};
use quire_benches::runner::block_on;
use quire_client::{
    BrokerId, BrokerState, Client, ClientConfig, ClusterStatus, NewTopic, PartitionDescription,
    PartitionIndex, Record,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The `quire` binary's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TOPIC: &str = "many";
/// The goal for moving a dead broker's leaderships after it is fenced.
const FAILOVER_TIME_GOAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> Result<()> {
    if quire_benches::child::serve_if_child()? {
        return Ok(());
    }
    let arguments: Vec<String> = env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect();
    let counts = match arguments.is_empty() {
        true => vec![1_000, 10_000],
        false => arguments.iter().map(|text| text.parse()).collect::<Result<Vec<u32>, _>>()?,
    };
    counts.into_iter().try_for_each(|partitions| block_on(measure_cluster(partitions)))
}

async fn measure_cluster(partitions: u32) -> Result<()> {
    println!("# {partitions} partitions, 3 replicas each, on 3 brokers");
    let folder = tempfile::tempdir()?;
    let mut cluster = start_cluster(folder.path()).await?;
    let client = client_of(&cluster.nodes()[0]).await?;
    let started = Instant::now();
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(partitions).replicas(3)).await?;
    let settled =
        wait_for_status(&client, |status| status.partitions == partitions && status.under_replicated == 0);
    settled.await.context("partitions do not come into sync")?;
    print_result("created, and every replica in sync", started.elapsed().as_secs_f64(), "s");
    let started = Instant::now();
    produce_to_each(&client, (0..partitions).collect()).await?;
    print_result("a record in each partition", started.elapsed().as_secs_f64(), "s");
    sleep(Duration::from_secs(2)).await;
    for broker in 0..3 {
        let memory = memory_mib(&cluster.nodes()[broker])?;
        print_result(&format!("memory of broker {}", broker + 1), memory, "MiB");
    }
    let metadata_dir = cluster.nodes()[0].data().join("metadata");
    print_result("metadata on disk of broker 1", disk_mib(&metadata_dir)?, "MiB");

    let status = client.admin().cluster_status().await?;
    let controller = status.controller.context("there is a controller")?;
    let other = (0..3).find(|at| broker_id(*at) != controller).context("there are three")?;
    for (what, victim) in [("another broker", other), ("the controller", controller.0 as usize - 1)] {
        measure_failover(&mut cluster, what, victim).await?;
    }
    Ok(())
}

async fn measure_failover(cluster: &mut Cluster, what: &str, victim: usize) -> Result<()> {
    let survivor = (0..3).find(|at| *at != victim).context("there are three")?;
    let client = client_of(&cluster.nodes()[survivor]).await?;
    // A broker that was fenced during the earlier load would otherwise lead nothing.
    client.admin().elect_preferred_leaders(None).await?;
    let topic = client.admin().describe_topic_metadata(TOPIC).await?;
    let led: Vec<u32> = topic
        .partitions
        .iter()
        .filter(|partition| partition.leader == Some(broker_id(victim)))
        .map(|partition| partition.partition.0)
        .collect();
    println!("# killing {what}, which leads {}", led.len());
    let killed = Instant::now();
    cluster.nodes_mut()[victim].kill()?;
    // Fencing removes the broker from every ISR and moves its leaderships. Measure when a client sees each,
    // without assuming that both happen together.
    wait_for_topic(&client, |p| !p.in_sync_replicas.contains(&broker_id(victim)))
        .await
        .context("it is not fenced")?;
    let fenced = Instant::now();
    wait_for_topic(&client, |p| p.leader.is_some_and(|leader| leader != broker_id(victim)))
        .await
        .context("its leaderships do not move")?;
    let moved = fenced.elapsed();
    produce_to_each(&client, led).await?;
    let written = fenced.elapsed();
    print_result("fenced after the kill", (fenced - killed).as_secs_f64(), "s");
    print_result("leaderships elsewhere after that", moved.as_secs_f64(), "s");
    print_result("a record written to each after that", written.as_secs_f64(), "s");
    let verdict = if moved <= FAILOVER_TIME_GOAL { "reached" } else { "MISSED" };
    println!("  bar: elsewhere within {:.0} s of being fenced   {verdict}", FAILOVER_TIME_GOAL.as_secs_f64());

    cluster.nodes_mut()[victim].start()?;
    let ready_in = cluster.nodes_mut()[victim].wait_ready().await?;
    print_result("ready again, with every partition open", ready_in.as_secs_f64(), "s");
    let started = Instant::now();
    wait_for_status(&client, |status| status.under_replicated == 0).await.context("it does not catch up")?;
    print_result("in sync again after that", started.elapsed().as_secs_f64(), "s");
    print_result("its memory then", memory_mib(&cluster.nodes()[victim])?, "MiB");
    Ok(())
}

/// Produces one record to each of these partitions concurrently.
async fn produce_to_each(client: &Client, partitions: Vec<u32>) -> Result<()> {
    let producer = client.producer().delivery_timeout(TIMEOUT).build();
    let mut deliveries = JoinSet::new();
    for partition in partitions {
        let producer = producer.clone();
        let record = Record { value: Some("x".into()), ..Record::default() };
        deliveries.spawn(async move { producer.send_to(TOPIC, PartitionIndex(partition), record).await });
    }
    while let Some(delivered) = deliveries.join_next().await {
        delivered??;
    }
    Ok(())
}

/// Polls any broker's own view of the topic's metadata until every partition meets the condition.
async fn wait_for_topic(client: &Client, condition: impl Fn(&PartitionDescription) -> bool) -> Result<()> {
    let admin = client.admin();
    wait_until(async || {
        admin.describe_topic_metadata(TOPIC).await.is_ok_and(|it| it.partitions.iter().all(&condition))
    })
    .await
}

async fn wait_for_status(client: &Client, condition: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    // The request may go to the killed broker.
    wait_until(async || client.admin().cluster_status().await.is_ok_and(|status| condition(&status))).await
}

async fn wait_until(condition: impl AsyncFn() -> bool) -> Result<()> {
    let started = Instant::now();
    while !condition().await {
        ensure!(started.elapsed() < TIMEOUT, "not within {TIMEOUT:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn broker_id(at: usize) -> BrokerId {
    BrokerId(at as u32 + 1)
}

fn broker_state(status: &ClusterStatus, at: usize) -> Option<BrokerState> {
    status.brokers.iter().find(|broker| broker.broker.id == broker_id(at)).map(|broker| broker.state)
}

fn print_result(name: &str, figure: f64, unit: &str) {
    println!("{name:<44} {figure:>9.2} {unit}");
}

/// Starts three brokers with one shard each, and waits until all are voters.
async fn start_cluster(folder: &Path) -> Result<Cluster> {
    let mut setup = ClusterSetup::new(&env::current_exe()?, folder, 3);
    setup.wrappers =
        (0..3).map(|at| (broker_id(at), vec!["env".into(), "QUIRE_BROKER_SHARDS=1".into()])).collect();
    let cluster = Cluster::start(setup).await?;
    let is_there = |status: &ClusterStatus| {
        (0..3).all(|at| broker_state(status, at) == Some(BrokerState::Unfenced)) && status.voters.len() == 3
    };
    wait_for_status(&client_of(&cluster.nodes()[0]).await?, is_there).await?;
    Ok(cluster)
}

async fn client_of(node: &Node) -> Result<Client> {
    let config = ClientConfig { idle_timeout: Duration::from_secs(2), ..ClientConfig::default() };
    Ok(Client::connect_configured(node.profile()?, config).await?)
}

/// Returns resident memory, mapped files included.
fn memory_mib(node: &Node) -> Result<f64> {
    let usage = node.pid().and_then(usage_of_process).context("it has ended")?;
    Ok(usage.memory_bytes as f64 / 1024.0 / 1024.0)
}

/// Returns the total length of the files under `dir`.
fn disk_mib(dir: &Path) -> Result<f64> {
    fn tree_bytes(path: &Path) -> Result<u64> {
        let metadata = fs::symlink_metadata(path)?;
        if !metadata.is_dir() {
            return Ok(metadata.len());
        }
        fs::read_dir(path)?.map(|entry| tree_bytes(&entry?.path())).sum()
    }
    Ok(tree_bytes(dir)? as f64 / 1024.0 / 1024.0)
}
