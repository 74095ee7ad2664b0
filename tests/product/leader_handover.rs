//! A leader that cannot write hands over to a follower quickly, and no record is lost.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, ClusterReport, NewTopic, PartitionDescription, PartitionIndex};
use quire_test_support::eventually;
use quire_tests::load::TOPIC;
use quire_tests::power_loss::SmallDisk;
use quire_tests::process::{FailingSyncs, quire_binary, require_strace};
use tokio::time::Instant;

use crate::support::{LoadedCluster, describe_partitions, until};

const MIB: u64 = 1024 * 1024;
const PARTITIONS: u32 = 2;
/// Minimum number of acknowledged records across all partitions.
const ACKNOWLEDGED_MIN: u64 = 5_000;
/// Caps the load during recovery at 35 MiB, which fits on the small disk. The broker may take 10 s to recheck
/// for space, and a fast machine would fill the disk meanwhile.
const RECOVERY_RECORDS_MAX: u64 = 100_000;
/// The initial leader.
const LEADER: BrokerId = BrokerId(2);

fn unwritable_reason(report: &ClusterReport) -> Option<&str> {
    report.unwritable.iter().find(|broker| broker.broker == LEADER).map(|broker| broker.why.as_str())
}

/// Starts three brokers under load, with [`LEADER`] leading every partition.
async fn start_loaded(folder: &Path, prepare: impl FnOnce(&mut ClusterSetup)) -> Result<LoadedCluster> {
    let mut setup = ClusterSetup::new(&quire_binary()?, folder, 3);
    prepare(&mut setup);
    let cluster = Cluster::start(setup).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replicas(3).config("min.insync.replicas", "2");
    client.admin().create_topic(topic).await?;
    let replicas = [LEADER, BrokerId(1), BrokerId(3)];
    for partition in 0..PARTITIONS {
        client.admin().reassign(TOPIC, PartitionIndex(partition), Some(&replicas)).await?;
    }
    client.admin().elect_preferred_leaders(Some(TOPIC)).await?;
    let leads = |found: &[PartitionDescription]| found.iter().all(|found| found.leader == Some(LEADER));
    until("it does not lead", async || Ok(leads(&describe_partitions(&client).await?))).await?;
    let scenario = LoadedCluster::start_load(cluster, client, PARTITIONS);
    wait_for_acks(&scenario, "everything is well").await?;
    Ok(scenario)
}

/// Waits for another `ACKNOWLEDGED_MIN / 2` acknowledgements.
async fn wait_for_acks(scenario: &LoadedCluster, when: &str) -> Result<()> {
    scenario.load.wait_for(ACKNOWLEDGED_MIN / 2).await.with_context(|| when.to_owned())
}

/// Waits until other brokers lead and acknowledge. Returns the reported reason.
async fn wait_for_handover(scenario: &LoadedCluster) -> Result<String> {
    let began = Instant::now();
    let client = scenario.client.clone();
    let why = eventually(async || {
        let report = client.admin().cluster_report().await?;
        unwritable_reason(&report).map(str::to_owned).context("it does not report that it cannot write")
    })
    .await?;
    let reported_after = began.elapsed();
    let is_elsewhere = |it: &PartitionDescription| it.leader.is_some_and(|leader| leader != LEADER);
    until("it still leads", async || Ok(describe_partitions(&client).await?.iter().all(is_elsewhere)))
        .await?;
    let led_after = began.elapsed();
    wait_for_acks(scenario, "others lead").await?;
    println!(
        "{why}: reported after {reported_after:?}, led by others after {led_after:?}, and \
             {ACKNOWLEDGED_MIN}/2 records acknowledged after {:?}",
        began.elapsed()
    );
    Ok(why)
}

async fn recover_and_verify(mut scenario: LoadedCluster) -> Result<()> {
    let client = scenario.client.clone();
    let load = Arc::clone(&scenario.load);
    let mut acknowledged = load.acknowledged.subscribe();
    let enough = *acknowledged.borrow() + RECOVERY_RECORDS_MAX;
    tokio::spawn(async move {
        if acknowledged.wait_for(|count| *count >= enough).await.is_ok() {
            load.stop.store(true, Ordering::Relaxed);
        }
    });
    let recovered = until("it is not in sync again", async || {
        let report = client.admin().cluster_report().await?;
        let is_whole =
            describe_partitions(&client).await?.iter().all(|found| found.in_sync_replicas.len() == 3);
        Ok(unwritable_reason(&report).is_none() && is_whole)
    })
    .await;
    let log = scenario.cluster.node(LEADER).context("it is one of the three")?.log_tail();
    recovered.with_context(|| format!("the log of broker {LEADER} ends with:\n{log}"))?;
    let all = scenario.stop_and_verify().await?;
    ensure!(all >= ACKNOWLEDGED_MIN, "only {all} records were acknowledged");
    println!("{all} records acknowledged, none lost");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and tmpfs mounts"]
async fn a_leader_with_a_full_disk_hands_over() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = SmallDisk::new(folder.path(), 128 * MIB)?;
    let data = disk.path().join("broker");
    let scenario = start_loaded(folder.path(), |setup| drop(setup.data.insert(LEADER, data.clone()))).await?;
    let filler = disk.fill()?;
    let why = wait_for_handover(&scenario).await?;
    ensure!(why == format!("the disk is full: {}", data.display()), "{why}");
    drop(filler);
    recover_and_verify(scenario).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs strace"]
async fn a_leader_with_hung_syncs_hands_over() -> Result<()> {
    hand_over_with_hung_disk(|process| FailingSyncs::delay_each(process, 30)).await
}

/// Appends block too, so the shard applies no metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs strace"]
async fn a_leader_with_a_frozen_disk_hands_over() -> Result<()> {
    hand_over_with_hung_disk(FailingSyncs::freeze).await
}

async fn hand_over_with_hung_disk(hang: impl FnOnce(u32) -> Result<FailingSyncs>) -> Result<()> {
    require_strace()?;
    let folder = tempfile::tempdir()?;
    let mut scenario = start_loaded(folder.path(), |_| {}).await?;
    let process = scenario.cluster.node(LEADER).and_then(|node| node.pid()).context("it runs")?;
    let hanging = hang(process)?;
    let why = wait_for_handover(&scenario).await?;
    ensure!(why.starts_with("the disk does not answer in time: "), "{why}");
    drop(hanging);
    recover_and_verify(scenario).await
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_without_file_descriptors_hands_over_and_recovers() -> Result<()> {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    let folder = tempfile::tempdir()?;
    let mut scenario = start_loaded(folder.path(), |_| {}).await?;
    let process = scenario.cluster.node(LEADER).and_then(|node| node.pid()).context("it runs")?;
    let process = Pid::from_raw(i32::try_from(process)?).context("no process has the number 0")?;
    let limit_files = |limit| prlimit(Some(process), Resource::Nofile, limit);
    let usual = limit_files(Rlimit { current: Some(0), maximum: getrlimit(Resource::Nofile).maximum })?;
    let why = wait_for_handover(&scenario).await?;
    ensure!(why.starts_with("the process is out of file descriptors or memory: "), "{why}");
    limit_files(usual)?;
    recover_and_verify(scenario).await
}
