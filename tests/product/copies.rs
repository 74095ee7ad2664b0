//! Brokers that are restored from an old snapshot, or whose copy starts beside the original.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{ClusterError, FirstStart, Node};
use quire_client::{BrokerId, Client, NewTopic};
use quire_test_support::{copy_all, wait_until};
use quire_tests::chaos::lock_cluster;
use quire_tests::load::TOPIC;
use quire_tests::process::node_setup;

use crate::support::{LoadedCluster, start_three, wait_in_sync};

const PARTITIONS: u32 = 4;
const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];
/// Records acknowledged before the snapshot, and before the stop.
const ACKS_PER_STEP: (u64, u64) = (1_000, 5_000);

/// Starts three brokers under a load of fully replicated records.
async fn start_loaded(folder: &Path) -> Result<LoadedCluster> {
    let (cluster, client) = start_three(folder).await?;
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
    client.admin().create_topic(topic).await?;
    Ok(LoadedCluster::start_load(cluster, client, PARTITIONS))
}

/// Snapshots a broker's data directory while the broker is paused.
fn copy_data_dir(loaded: &mut LoadedCluster, broker: BrokerId, to: &Path) -> Result<()> {
    let node = loaded.cluster.node(broker).context("it exists")?;
    node.pause()?;
    let copied = copy_all(&node.data(), to);
    node.resume()?;
    Ok(copied?)
}

async fn wait_for_voters(client: &Client) -> Result<()> {
    wait_until("all brokers vote", async || {
        Ok(client.admin().cluster_status().await?.voters.len() == BROKERS.len())
    })
    .await
}

/// All brokers are killed and one is restored from a snapshot. If it became leader, the others would truncate
/// acknowledged records. In the second round, it also restarts between the snapshot and the kill.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn restoring_old_snapshot_loses_no_acked_record() -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = start_loaded(folder.path()).await?;
    for (round, restored) in BROKERS.into_iter().enumerate() {
        let copy = folder.path().join(format!("copy-{round}"));
        loaded.load.wait_for(ACKS_PER_STEP.0).await?;
        copy_data_dir(&mut loaded, restored, &copy)?;
        if round == 1 {
            let node = loaded.cluster.node(restored).context("it exists")?;
            node.kill()?;
            node.start()?;
            node.wait_ready().await?;
        }
        loaded.load.wait_for(ACKS_PER_STEP.1 - ACKS_PER_STEP.0).await?;
        for node in loaded.cluster.nodes_mut() {
            node.kill()?;
        }
        let data = loaded.cluster.node(restored).context("it exists")?.data();
        fs::remove_dir_all(&data)?;
        fs::rename(&copy, &data)?;
        loaded.cluster.heal().await?;
    }
    loaded.load.wait_for(1).await?;
    let all = loaded.stop_and_verify().await?;
    ensure!(all >= ACKS_PER_STEP.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

/// The controller remembers a higher metadata offset of the broker than the restored directory has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn restored_broker_catches_up_with_running_cluster() -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = start_loaded(folder.path()).await?;
    let restored = BROKERS[2];
    let copy = folder.path().join("copy");
    copy_data_dir(&mut loaded, restored, &copy)?;
    for later in ["later-1", "later-2"] {
        loaded.client.admin().create_topic(NewTopic::new(later).partitions(2)).await?;
    }
    wait_in_sync(&loaded.client, "later-2").await?;
    loaded.load.wait_for(ACKS_PER_STEP.0).await?;
    let node = loaded.cluster.node(restored).context("it exists")?;
    node.kill()?;
    fs::remove_dir_all(node.data())?;
    fs::rename(&copy, node.data())?;
    node.start()?;
    node.wait_ready().await?;
    for topic in [TOPIC, "later-1", "later-2"] {
        wait_in_sync(&loaded.client, topic).await?;
    }
    wait_for_voters(&loaded.client).await?;
    loaded.load.wait_for(1).await?;
    let all = loaded.stop_and_verify().await?;
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn copy_of_running_broker_is_rejected() -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let mut loaded = start_loaded(folder.path()).await?;
    let original = BROKERS[1];
    loaded.load.wait_for(ACKS_PER_STEP.0).await?;
    // `Node` expects its data in `broker-<id>`.
    let elsewhere = folder.path().join("elsewhere");
    copy_data_dir(&mut loaded, original, &elsewhere.join("broker-2"))?;
    let epoch = broker_epoch(&loaded.client, original).await?;
    let mut copy = Node::new(node_setup(&elsewhere, original.0, FirstStart::Bootstrap)?).await?;
    copy.start()?;
    let ended = copy.wait_ready().await.expect_err("it must not serve");
    let address = loaded.cluster.node(original).context("it exists")?.address();
    let log = fs::read_to_string(copy.log())?;
    let sentence = format!("broker 2 already runs at {address}, with this data directory or a copy of it");
    ensure!(matches!(ended, ClusterError::Ended { .. }) && log.contains(&sentence), "{ended}\n{log}");
    loaded.load.wait_for(ACKS_PER_STEP.1 - ACKS_PER_STEP.0).await?;
    ensure!(broker_epoch(&loaded.client, original).await? == epoch, "the original had to register again");
    let all = loaded.stop_and_verify().await?;
    ensure!(all >= ACKS_PER_STEP.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

async fn broker_epoch(client: &Client, broker: BrokerId) -> Result<u64> {
    let status = client.admin().cluster_status().await?;
    let known = status.brokers.iter().find(|known| known.broker.id == broker);
    known.map(|known| known.epoch).context("the broker is not known")
}
