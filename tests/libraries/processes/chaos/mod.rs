//! Fault injection into clusters of real processes under load, built from the drill's parts.
//!
//! ```text
//! Trial::start ─► the test's faults, each with Trial::start_fault and Trial::wait_for_writes ─► Trial::finish
//!                                                                     everything runs again, every partition is read,
//!                                                                     the cluster is whole, each replica is read, verdict
//! ```
//! Trials run one at a time, because they measure time. A failed trial keeps its history, logs and data,
//! and its error names their folder.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use quire::drill::availability::percentile;
use quire::drill::chaos::{RESUME_TIME_MAX, wait_for_writes};
use quire::drill::clients::LoadClients;
use quire::drill::cluster::{Cluster, ClusterSetup, Node};
use quire::drill::health;
use quire::drill::journal::Journal;
use quire::drill::replicas::{self, ReplicaAssignment};
use quire::drill::workload::{Workload, WorkloadConfig};
use quire_checker::checks::CheckReport;
use quire_client::{BrokerId, Client, PartitionDescription};
use quire_engine::{Random, SplitMix64};
use quire_test_support::{Retry, wait_within};
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use crate::process::quire_binary;

/// Scales the rounds of a test: `few`, as `.ci/run` sets it, or `full`. It never decides whether a test runs.
const ROUNDS_ENV_VAR: &str = "QUIRE_CHAOS";
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

static CLUSTER_LOCK: Mutex<()> = Mutex::const_new(());

/// Takes the lock that allows one cluster of processes at a time. nextest runs each test in a process of its own, so an ignored
/// test that takes it must also be in the group `cluster` of `.config/nextest.toml`.
pub async fn lock_cluster() -> MutexGuard<'static, ()> {
    CLUSTER_LOCK.lock().await
}

/// The rounds of a test that plain `cargo test` runs: `quick` unless `QUIRE_CHAOS` is set.
pub fn quick_or_chaos_rounds(quick: u32, usual: u32) -> u32 {
    if std::env::var_os(ROUNDS_ENV_VAR).is_none() { quick } else { usual }
}

/// Returns `all` with `QUIRE_CHAOS=full`, and `few` otherwise.
pub fn rounds(few: u32, all: u32) -> u32 {
    match std::env::var(ROUNDS_ENV_VAR) {
        Ok(value) if value == "full" => all,
        _ => few,
    }
}

/// The standard load of a trial, on a cluster of three: 8 partitions, 3 replicas, 2 in sync at least, 4 producers,
/// 2 consumers with a fixed assignment and a group of 3, segments of 1 MiB.
pub fn standard_load(seed: u64) -> WorkloadConfig {
    WorkloadConfig {
        topic: format!("trial-{seed:x}"),
        partitions: 8,
        replicas: 3,
        in_sync_min: 2,
        segment_bytes: 1 << 20,
        producers: 4,
        consumers: 2,
        members: 3,
        rate: 400.0,
        seed,
    }
}

async fn partitions_of(client: &Client, topic: &str) -> Result<Vec<PartitionDescription>> {
    let topic = timeout(WAIT_TIMEOUT, client.admin().describe_topic(topic)).await.context("no answer")??;
    Ok(topic.partitions)
}

/// One chaos test run: a cluster under load, into which faults are injected.
#[derive(Debug)]
pub struct Trial {
    /// The name in messages.
    name: &'static str,
    seed: u64,
    folder: Option<TempDir>,
    /// The broker processes.
    pub cluster: Cluster,
    /// A client of the cluster.
    pub client: Client,
    /// The history of writes, reads and faults.
    pub record: Arc<Journal>,
    workload: Workload,
    load: WorkloadConfig,
    /// The generator for the test's faults.
    pub random: SplitMix64,
    outages: Vec<Duration>,
    _alone: MutexGuard<'static, ()>,
}

/// The results of a successful trial.
#[derive(Debug)]
pub struct TrialResults {
    /// The result of checking the history.
    pub verdict: CheckReport,
    /// The write outage after each fault, shortest first.
    pub outages: Vec<Duration>,
    /// How often brokers recovered a log at their start.
    pub recoveries: usize,
}

impl Trial {
    /// Starts brokers and load, and waits until every partition acknowledges. `prepare` changes what is started.
    ///
    /// # Errors
    /// If a process does not start, or the cluster does not take the load.
    pub async fn start(
        name: &'static str,
        seed: u64,
        prepare: impl FnOnce(&mut ClusterSetup, &mut WorkloadConfig),
    ) -> Result<Trial> {
        let alone = lock_cluster().await;
        let folder = tempfile::tempdir()?;
        let mut setup = ClusterSetup::new(&quire_binary()?, folder.path(), 3);
        let mut load = standard_load(seed);
        prepare(&mut setup, &mut load);
        let cluster = Cluster::start(setup).await?;
        let clients = LoadClients::connect(cluster.profile()?).await?;
        let client = clients.main().clone();
        let record = Arc::new(Journal::create(&folder.path().join("history.txt"), load.partitions)?);
        let workload = Workload::start(clients, load.clone(), Arc::clone(&record)).await?;
        let trial = Trial {
            name,
            seed,
            folder: Some(folder),
            cluster,
            client,
            record,
            workload,
            load,
            random: SplitMix64::new(seed),
            outages: Vec::new(),
            _alone: alone,
        };
        let is_writing = wait_for_writes(&trial.record).await;
        ensure!(is_writing, "{}: the cluster does not take the load", trial.describe());
        Ok(trial)
    }

    /// The topic that takes the load.
    pub fn topic(&self) -> &str {
        &self.load.topic
    }

    /// Returns a random number below `below`.
    pub fn random_below(&mut self, below: u64) -> u64 {
        self.random.next_u64() % below.max(1)
    }

    /// Returns a random duration in `min..=max`.
    pub fn random_duration(&mut self, min: Duration, max: Duration) -> Duration {
        min + Duration::from_millis(self.random_below((max.saturating_sub(min)).as_millis() as u64 + 1))
    }

    /// Records the start of a fault. Later outages are attributed to it.
    pub fn start_fault(&self, what: &str) {
        self.record.start_fault(what);
    }

    /// Ends a fault before writes have resumed everywhere, because another follows.
    pub fn end_fault_early(&self) {
        self.record.end_fault();
    }

    /// Waits until every partition acknowledges again. Returns the longest outage.
    ///
    /// # Errors
    /// After [`RESUME_TIME_MAX`].
    pub async fn wait_for_writes(&mut self) -> Result<Duration> {
        if !wait_for_writes(&self.record).await {
            bail!("{}: writes did not resume within {RESUME_TIME_MAX:?}", self.describe());
        }
        let outage = self.record.end_fault().unwrap_or_default();
        self.outages.push(outage);
        Ok(outage)
    }

    /// Returns a broker's process.
    ///
    /// # Errors
    /// If the broker does not exist.
    pub fn node(&mut self, id: BrokerId) -> Result<&mut Node> {
        self.cluster.node(id).with_context(|| format!("there is no broker {id}"))
    }

    /// Describes the load's partitions.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn partitions(&self) -> Result<Vec<PartitionDescription>> {
        partitions_of(&self.client, &self.load.topic).await
    }

    /// Waits until a partition has a leader, and returns it.
    ///
    /// # Errors
    /// After 30 s.
    pub async fn leader(&self, partition: usize) -> Result<BrokerId> {
        let mut leader = None;
        let what = format!("partition {partition} has no leader");
        self.wait_for(&what, |partitions| {
            leader = partitions.get(partition).and_then(|found| found.leader);
            leader.is_some()
        })
        .await?;
        leader.context("it was just found")
    }

    /// Waits until the load's partitions satisfy `is_so`.
    ///
    /// # Errors
    /// After 30 s, with `what` as the message.
    pub async fn wait_for(
        &self,
        what: &str,
        is_so: impl FnMut(&[PartitionDescription]) -> bool,
    ) -> Result<()> {
        self.wait_for_topic(&self.load.topic, what, is_so).await
    }

    /// As [`Trial::wait_for`], of another topic.
    ///
    /// # Errors
    /// As [`Trial::wait_for`].
    pub async fn wait_for_topic(
        &self,
        topic: &str,
        what: &str,
        is_so: impl FnMut(&[PartitionDescription]) -> bool,
    ) -> Result<()> {
        self.poll(&self.client, topic, what, is_so).await
    }

    async fn poll(
        &self,
        client: &Client,
        topic: &str,
        what: &str,
        mut is_so: impl FnMut(&[PartitionDescription]) -> bool,
    ) -> Result<()> {
        let waited = wait_within(WAIT_TIMEOUT, what, async || match partitions_of(client, topic).await {
            Ok(partitions) if is_so(&partitions) => Ok(Retry(Ok(()))),
            found => Ok(Retry(Err(anyhow!("{found:?}")))),
        });
        waited.await.with_context(|| self.describe())
    }

    /// Waits until other brokers lead all partitions.
    ///
    /// # Errors
    /// After 30 s.
    pub async fn wait_leaders_moved(&self, from: BrokerId) -> Result<()> {
        // Ask another broker: this one may be cut off and have stale metadata.
        let other =
            self.cluster.nodes().iter().find(|node| node.id() != from).context("there is no other broker")?;
        let client = Client::connect_with(other.profile()?).await?;
        let is_elsewhere = |found: &PartitionDescription| found.leader.is_some_and(|leader| leader != from);
        self.poll(&client, self.topic(), "it still leads", |found| found.iter().all(is_elsewhere)).await
    }

    /// Waits until every replica of the load is in sync.
    ///
    /// # Errors
    /// If one is not after half a minute.
    pub async fn wait_in_sync(&self) -> Result<()> {
        let is_whole = |found: &PartitionDescription| {
            found.leader.is_some() && found.in_sync_replicas.len() == found.replicas.len()
        };
        self.wait_for("a replica is not in sync", |found| found.iter().all(is_whole)).await
    }

    /// Ends every fault, and waits until every replica of the load is in sync.
    ///
    /// # Errors
    /// If a broker does not start, or on a timeout.
    pub async fn heal(&mut self) -> Result<()> {
        self.cluster.heal().await?;
        self.wait_in_sync().await
    }

    /// Reassigns every partition to `brokers`, and waits until the first leads.
    ///
    /// # Errors
    /// If the request is rejected, or on a timeout.
    pub async fn reassign_all(&self, brokers: &[BrokerId]) -> Result<()> {
        let admin = self.client.admin();
        for partition in self.partitions().await? {
            admin.reassign(&self.load.topic, partition.partition, Some(brokers)).await?;
        }
        let is_placed = |found: &PartitionDescription| {
            let mut in_sync = found.in_sync_replicas.clone();
            in_sync.sort_unstable();
            found.replicas == brokers && in_sync == brokers && found.removing_replicas.is_empty()
        };
        self.wait_for("the replicas did not move", |found| found.iter().all(is_placed)).await?;
        let elected = admin.elect_preferred_leaders(Some(&self.load.topic)).await?;
        let first = brokers.first().copied();
        let what = format!("{elected} leaders did not change");
        self.wait_for(&what, |found| found.iter().all(|found| found.leader == first)).await
    }

    /// Restarts all brokers, reads all records, and checks the history.
    ///
    /// # Errors
    /// The check that failed.
    pub async fn finish(mut self) -> Result<TrialResults> {
        self.cluster.heal().await?;
        let ended = self.workload.stop_producers().await;
        ended.with_context(|| format!("{}: a producer gave up", self.describe()))?;
        let read = self.workload.read_everything().await;
        read.with_context(|| format!("{}: the last reading failed", self.describe()))?;
        let group = self.workload.end_group().await.with_context(|| self.describe())?;
        if let Some(group) = group {
            ensure!(group.problems.is_empty(), "{}: {group}", self.describe());
            println!("{}: {group}", self.name);
        }
        let healed = health::wait_healthy(&self.client).await;
        healed.map_err(anyhow::Error::msg).with_context(|| self.describe())?;
        let holders = ReplicaAssignment::fetch(&self.client, &self.load.topic).await?;
        self.client.close().await;
        let recoveries = self.count_in_logs("the log was recovered");
        self.cluster.terminate().await.with_context(|| self.describe())?;
        let data: BTreeMap<BrokerId, PathBuf> =
            self.cluster.nodes().iter().map(|node| (node.id(), node.data())).collect();
        let data = |broker| data.get(&broker).map(PathBuf::as_path);
        let (seed, record) = (self.load.seed, &self.record);
        let replicas = tokio::task::block_in_place(|| replicas::read(&holders, data, seed, record))?;
        let (verdict, _) = self.record.end()?;
        ensure!(verdict.is_clean(), "{}: {verdict}", self.describe());
        ensure!(self.count_in_logs("panicked at") == 0, "{}: a broker panicked", self.describe());
        let mut outages = std::mem::take(&mut self.outages);
        outages.sort_unstable();
        println!("{}: {verdict}; {replicas} replicas alike{}", self.name, format_outages(&outages));
        // Only failed trials keep their files.
        drop(self.folder.take());
        Ok(TrialResults { verdict, outages, recoveries })
    }

    /// Counts a text in the brokers' logs.
    pub fn count_in_logs(&self, what: &str) -> usize {
        let logs = self.cluster.nodes().iter().filter_map(|node| std::fs::read(node.log()).ok());
        logs.map(|log| String::from_utf8_lossy(&log).matches(what).count()).sum()
    }

    fn describe(&self) -> String {
        let folder = self.folder.as_ref().map(|folder| folder.path().display().to_string());
        format!("{}, seed {:#x}, kept in {}", self.name, self.seed, folder.unwrap_or_default())
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if let Some(folder) = self.folder.take() {
            let kept = folder.keep();
            eprintln!("{}: history, logs and data are kept in {}", self.name, kept.display());
        }
    }
}

/// Formats the median, 99th percentile and maximum of the outages, if there are any.
pub fn format_outages(sorted: &[Duration]) -> String {
    let seconds = |share| percentile(sorted, share).unwrap_or_default().as_secs_f64();
    match sorted {
        [] => String::new(),
        _ => format!(
            "; writes resumed after {:.2} s in the median, {:.2} s at the 99th percentile, {:.2} s at most, of {}",
            seconds(0.5),
            seconds(0.99),
            seconds(1.0),
            sorted.len()
        ),
    }
}
