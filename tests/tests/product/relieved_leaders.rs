//! A leader that cannot write, while its followers can: one of them leads soon, and no record is lost.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, ClusterReport, NewTopic, PartitionDescription, PartitionIndex};
use quire_tests::load::{self, Account, Load, TOPIC};
use quire_tests::power_loss::SmallDisk;
use quire_tests::process::{FailingSyncs, quire_binary, require_strace};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const MIB: u64 = 1024 * 1024;
const PARTITIONS: u32 = 2;
/// Records acknowledged at least, over all.
const ACKNOWLEDGED_MIN: u64 = 5_000;
/// Records acknowledged at most while a relieved leader recovers: 35 MiB, which fit on the small disk. It may take 10 s to look
/// for space again, and a fast machine would produce more than that disk holds meanwhile.
const RECOVERY_RECORDS_MAX: u64 = 100_000;
/// How long something that has to happen may take.
const TIME_MAX: Duration = Duration::from_secs(60);
/// The broker that leads first.
const LEADER: BrokerId = BrokerId(2);

/// Three brokers, one of which leads everything, and producers.
struct Setting {
    cluster: Cluster,
    client: Client,
    load: Arc<Load>,
    acknowledged: watch::Receiver<u64>,
    producers: Vec<JoinHandle<Result<Account>>>,
}

/// Asks again until it is so.
async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + TIME_MAX;
    loop {
        match ask().await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) | Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            Ok(None) => bail!("{what}: not within {TIME_MAX:?}"),
            Err(error) => return Err(error.context(what.to_owned())),
        }
    }
}

async fn partitions(client: &Client) -> Result<Vec<PartitionDescription>> {
    Ok(client.admin().describe_topic(TOPIC).await?.partitions)
}

/// What the cluster says of a leader that cannot write.
fn why_unwritable(report: &ClusterReport) -> Option<&str> {
    report.unwritable.iter().find(|broker| broker.broker == LEADER).map(|broker| broker.why.as_str())
}

impl Setting {
    async fn new(folder: &Path, prepare: impl FnOnce(&mut ClusterSetup)) -> Result<Setting> {
        let mut setup = ClusterSetup::new(&quire_binary()?, folder, 3);
        prepare(&mut setup);
        let cluster = Cluster::start(setup).await?;
        let client = Client::connect_with(cluster.profile()?).await?;
        let topic =
            NewTopic::new(TOPIC).partitions(PARTITIONS).replicas(3).config("min.insync.replicas", "2");
        client.admin().create_topic(topic).await?;
        let replicas = [LEADER, BrokerId(1), BrokerId(3)];
        for partition in 0..PARTITIONS {
            client.admin().reassign(TOPIC, PartitionIndex(partition), Some(&replicas)).await?;
        }
        client.admin().elect_preferred_leaders(Some(TOPIC)).await?;
        let leads = |found: &[PartitionDescription]| found.iter().all(|found| found.leader == Some(LEADER));
        until("it does not lead", async || Ok(leads(&partitions(&client).await?).then_some(()))).await?;
        let load = Arc::new(Load::default());
        let produce = |partition| tokio::spawn(load::produce(client.clone(), partition, Arc::clone(&load)));
        let producers = (0..PARTITIONS).map(produce).collect();
        let acknowledged = load.acknowledged.subscribe();
        let mut setting = Setting { cluster, client, load, acknowledged, producers };
        setting.acknowledges("everything is well").await?;
        Ok(setting)
    }

    /// Waits until half of the records that there are to be were acknowledged from now on.
    async fn acknowledges(&mut self, when: &str) -> Result<()> {
        let enough = *self.acknowledged.borrow_and_update() + ACKNOWLEDGED_MIN / 2;
        let waited = timeout(TIME_MAX, self.acknowledged.wait_for(|count| *count >= enough)).await;
        waited.with_context(|| format!("too little is acknowledged: {when}"))??;
        Ok(())
    }

    /// Waits until others lead, and acknowledge; returns what the cluster says is wrong.
    async fn is_relieved(&mut self) -> Result<String> {
        let began = Instant::now();
        let client = self.client.clone();
        let why = until("it does not say that it cannot write", async || {
            Ok(why_unwritable(&client.admin().cluster_report().await?).map(str::to_owned))
        })
        .await?;
        let said_after = began.elapsed();
        let is_elsewhere = |it: &PartitionDescription| it.leader.is_some_and(|leader| leader != LEADER);
        until("it still leads", async || {
            Ok(partitions(&client).await?.iter().all(is_elsewhere).then_some(()))
        })
        .await?;
        let led_after = began.elapsed();
        self.acknowledges("others lead").await?;
        println!(
            "{why}: said after {said_after:?}, led by others after {led_after:?}, and {ACKNOWLEDGED_MIN}/2 records acknowledged after {:?}",
            began.elapsed()
        );
        Ok(why)
    }

    /// Waits until all is well again, and reads everything.
    async fn end(mut self) -> Result<()> {
        let client = self.client.clone();
        let (load, mut acknowledged) = (Arc::clone(&self.load), self.acknowledged.clone());
        let enough = *acknowledged.borrow() + RECOVERY_RECORDS_MAX;
        tokio::spawn(async move {
            if acknowledged.wait_for(|count| *count >= enough).await.is_ok() {
                load.stop.store(true, Ordering::Relaxed);
            }
        });
        let recovered = until("it is not in sync again", async || {
            let report = client.admin().cluster_report().await?;
            let is_whole = partitions(&client).await?.iter().all(|found| found.in_sync_replicas.len() == 3);
            Ok((why_unwritable(&report).is_none() && is_whole).then_some(()))
        })
        .await;
        let log = self.cluster.node(LEADER).context("it is one of the three")?.log_tail();
        recovered.with_context(|| format!("the log of broker {LEADER} ends with:\n{log}"))?;
        self.load.stop.store(true, Ordering::Relaxed);
        let mut all = 0;
        for (partition, producer) in (0..PARTITIONS).zip(self.producers) {
            let account = producer.await??;
            let found = load::read(&client, partition).await?;
            load::check(partition, &account, &found)?;
            all += account.acknowledged.len() as u64;
        }
        ensure!(all >= ACKNOWLEDGED_MIN, "only {all} records were acknowledged");
        println!("{all} records acknowledged, none lost");
        client.close().await;
        self.cluster.terminate().await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and tmpfs mounts"]
async fn a_leader_with_a_full_disk_hands_over() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = SmallDisk::new(folder.path(), 128 * MIB)?;
    let data = disk.path().join("broker");
    let mut setting =
        Setting::new(folder.path(), |setup| drop(setup.data.insert(LEADER, data.clone()))).await?;
    let filler = disk.fill()?;
    let why = setting.is_relieved().await?;
    ensure!(why == format!("the disk is full: {}", data.display()), "{why}");
    drop(filler);
    setting.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs strace"]
async fn a_leader_whose_disk_does_not_answer_hands_over() -> Result<()> {
    require_strace()?;
    let folder = tempfile::tempdir()?;
    let mut setting = Setting::new(folder.path(), |_| {}).await?;
    let process = setting.cluster.node(LEADER).and_then(|node| node.process()).context("it runs")?;
    let hanging = FailingSyncs::hanging(process, 30)?;
    let why = setting.is_relieved().await?;
    ensure!(why.starts_with("the disk does not answer in time: "), "{why}");
    drop(hanging);
    setting.end().await
}

/// A process that may open no more files was said to have a full disk, and its replicas stayed suspect until a restart.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_without_file_descriptors_hands_over_and_recovers() -> Result<()> {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    let folder = tempfile::tempdir()?;
    let mut setting = Setting::new(folder.path(), |_| {}).await?;
    let process = setting.cluster.node(LEADER).and_then(|node| node.process()).context("it runs")?;
    let process = Pid::from_raw(i32::try_from(process)?).context("no process has the number 0")?;
    let limit_files = |limit| prlimit(Some(process), Resource::Nofile, limit);
    let usual = limit_files(Rlimit { current: Some(0), maximum: getrlimit(Resource::Nofile).maximum })?;
    let why = setting.is_relieved().await?;
    ensure!(why.starts_with("the process is out of file descriptors or memory: "), "{why}");
    limit_files(usual)?;
    setting.end().await
}
