//! Brokers that are restored from an old snapshot, or whose copy starts beside the original.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quire::drill::cluster::{Cluster, ClusterError, ClusterSetup, FirstStart, Node, NodeSetup};
use quire_client::{BrokerId, Client, NewTopic, TopicDescription};
use quire_tests::chaos::alone;
use quire_tests::load::{self, Load, SendLog, TOPIC};
use quire_tests::process::quire_binary;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{TIMEOUT, verify};

const PARTITIONS: u32 = 4;
const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];
/// Records acknowledged before the snapshot, and before the stop.
const ACKNOWLEDGED: (u64, u64) = (1_000, 5_000);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Three brokers under a load of numbered, fully replicated records.
struct LoadedCluster {
    cluster: Cluster,
    client: Client,
    load: Arc<Load>,
    producers: Vec<JoinHandle<Result<SendLog>>>,
}

impl LoadedCluster {
    async fn start(folder: &Path) -> Result<LoadedCluster> {
        let cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder, 3)).await?;
        let client = Client::connect_with(cluster.profile()?).await?;
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
        client.admin().create_topic(topic).await?;
        let load = Arc::new(Load::default());
        let producers = (0..PARTITIONS)
            .map(|partition| tokio::spawn(load::produce(client.clone(), partition, Arc::clone(&load))))
            .collect();
        Ok(LoadedCluster { cluster, client, load, producers })
    }

    async fn acknowledged(&self, more: u64) -> Result<()> {
        let mut acknowledged = self.load.acknowledged.subscribe();
        let enough = *acknowledged.borrow() + more;
        let waited = timeout(TIMEOUT, acknowledged.wait_for(|count| *count >= enough)).await;
        waited.context("nothing is acknowledged any more")??;
        Ok(())
    }

    /// Snapshots a broker's data directory while the broker is paused.
    fn copy(&mut self, broker: BrokerId, to: &Path) -> Result<()> {
        let node = self.cluster.node(broker).context("it exists")?;
        node.pause()?;
        let copied = copy_all(&node.data(), to);
        node.resume()?;
        copied
    }

    async fn wait_in_sync(&self, topic: &str) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.client.admin().describe_topic(topic).await;
            let is_whole = |found: &TopicDescription| {
                found.partitions.iter().all(|found| found.in_sync_replicas.len() == found.replicas.len())
            };
            match &found {
                Ok(found) if is_whole(found) => return Ok(()),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => bail!("a replica of {topic} is not in sync: {found:?}"),
            }
        }
    }

    async fn wait_for_voters(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.client.admin().cluster_status().await?;
            if status.voters.len() == BROKERS.len() {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "a broker does not vote: {status:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the load and verifies every acknowledged record.
    async fn check(mut self) -> Result<u64> {
        self.load.stop.store(true, Ordering::Relaxed);
        let all = verify(&self.client, self.producers).await?;
        self.client.close().await;
        self.cluster.terminate().await?;
        Ok(all)
    }
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &to)?,
            false => drop(fs::copy(entry.path(), &to)?),
        }
    }
    Ok(())
}

/// All brokers are killed and one is restored from a snapshot. If it became leader, the others would truncate
/// acknowledged records. In the second round, it also restarts between the snapshot and the kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn restoring_old_snapshot_loses_no_acked_record() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = LoadedCluster::start(folder.path()).await?;
    for (round, restored) in BROKERS.into_iter().enumerate() {
        let copy = folder.path().join(format!("copy-{round}"));
        loaded.acknowledged(ACKNOWLEDGED.0).await?;
        loaded.copy(restored, &copy)?;
        if round == 1 {
            let node = loaded.cluster.node(restored).context("it exists")?;
            node.kill()?;
            node.start()?;
            node.ready().await?;
        }
        loaded.acknowledged(ACKNOWLEDGED.1 - ACKNOWLEDGED.0).await?;
        for node in loaded.cluster.nodes_mut() {
            node.kill()?;
        }
        let data = loaded.cluster.node(restored).context("it exists")?.data();
        fs::remove_dir_all(&data)?;
        fs::rename(&copy, &data)?;
        loaded.cluster.heal().await?;
    }
    loaded.acknowledged(1).await?;
    let all = loaded.check().await?;
    ensure!(all >= ACKNOWLEDGED.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

/// Regression: the controller remembered the broker's higher metadata offset and sent it nothing, so the
/// broker stayed fenced until the controller restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn restored_broker_catches_up_with_running_cluster() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = LoadedCluster::start(folder.path()).await?;
    let (restored, copy) = (BROKERS[2], folder.path().join("copy"));
    loaded.copy(restored, &copy)?;
    for later in ["later-1", "later-2"] {
        loaded.client.admin().create_topic(NewTopic::new(later).partitions(2)).await?;
    }
    loaded.wait_in_sync("later-2").await?;
    loaded.acknowledged(ACKNOWLEDGED.0).await?;
    let node = loaded.cluster.node(restored).context("it exists")?;
    node.kill()?;
    fs::remove_dir_all(node.data())?;
    fs::rename(&copy, node.data())?;
    node.start()?;
    node.ready().await?;
    for topic in [TOPIC, "later-1", "later-2"] {
        loaded.wait_in_sync(topic).await?;
    }
    loaded.wait_for_voters().await?;
    loaded.acknowledged(1).await?;
    let all = loaded.check().await?;
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

/// Regression: the copy and the original took leadership from each other every few seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn copy_of_running_broker_is_rejected() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = LoadedCluster::start(folder.path()).await?;
    let original = BROKERS[1];
    loaded.acknowledged(ACKNOWLEDGED.0).await?;
    // `Node` expects its data in `broker-<id>`.
    let elsewhere = folder.path().join("elsewhere");
    loaded.copy(original, &elsewhere.join("broker-2"))?;
    let epoch = epoch_of(&loaded.client, original).await?;
    let mut copy = Node::new(NodeSetup {
        binary: quire_binary()?,
        folder: elsewhere,
        id: original,
        relay: None,
        peer_relay: None,
        data: None,
        first_start: FirstStart::Bootstrap,
        wrapper: Vec::new(),
    })
    .await?;
    copy.start()?;
    let ended = copy.ready().await.expect_err("it must not serve");
    let address = loaded.cluster.node(original).context("it exists")?.address();
    let log = fs::read_to_string(copy.log())?;
    let sentence = format!("broker 2 already runs at {address}, with this data directory or a copy of it");
    ensure!(matches!(ended, ClusterError::Ended { .. }) && log.contains(&sentence), "{ended}\n{log}");
    loaded.acknowledged(ACKNOWLEDGED.1 - ACKNOWLEDGED.0).await?;
    ensure!(epoch_of(&loaded.client, original).await? == epoch, "the original had to register again");
    let all = loaded.check().await?;
    ensure!(all >= ACKNOWLEDGED.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

async fn epoch_of(client: &Client, broker: BrokerId) -> Result<u64> {
    let status = client.admin().cluster_status().await?;
    let known = status.brokers.iter().find(|known| known.broker.id == broker);
    known.map(|known| known.epoch).context("the broker is not known")
}
