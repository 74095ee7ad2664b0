//! Data directories that are copied: one is put back to what it was, one is started beside the broker that it was copied from.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quire::drill::cluster::{Cluster, ClusterError, ClusterSetup, FirstStart, Node, NodeSetup};
use quire_client::{BrokerId, Client, NewTopic, TopicDescription};
use quire_tests::chaos::alone;
use quire_tests::load::{self, Account, Load, TOPIC};
use quire_tests::process::quire_binary;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const PARTITIONS: u32 = 4;
const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];
/// Acknowledged when a directory is copied, and when everything stops.
const ACKNOWLEDGED: (u64, u64) = (1_000, 5_000);
const TIME_MAX: Duration = Duration::from_secs(60);
/// How often another process is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Three brokers under numbered records, everywhere replicated.
struct Numbered {
    cluster: Cluster,
    client: Client,
    load: Arc<Load>,
    producers: Vec<JoinHandle<Result<Account>>>,
}

impl Numbered {
    async fn start(folder: &Path) -> Result<Numbered> {
        let cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder, 3)).await?;
        let client = Client::connect_with(cluster.profile()?).await?;
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
        client.admin().create_topic(topic).await?;
        let load = Arc::new(Load::default());
        let producers = (0..PARTITIONS)
            .map(|partition| tokio::spawn(load::produce(client.clone(), partition, Arc::clone(&load))))
            .collect();
        Ok(Numbered { cluster, client, load, producers })
    }

    async fn acknowledged(&self, more: u64) -> Result<()> {
        let mut acknowledged = self.load.acknowledged.subscribe();
        let enough = *acknowledged.borrow() + more;
        let waited = timeout(TIME_MAX, acknowledged.wait_for(|count| *count >= enough)).await;
        waited.context("nothing is acknowledged any more")??;
        Ok(())
    }

    /// A snapshot of a broker's machine.
    fn copy(&mut self, broker: BrokerId, to: &Path) -> Result<()> {
        let node = self.cluster.node(broker).context("it exists")?;
        node.pause()?;
        let copied = copy_all(&node.data(), to);
        node.resume()?;
        copied
    }

    /// Waits until every replica of a topic is in sync.
    async fn whole(&self, topic: &str) -> Result<()> {
        let deadline = Instant::now() + TIME_MAX;
        loop {
            let found = self.client.admin().describe_topic(topic).await;
            let is_whole = |found: &TopicDescription| {
                found.partitions.iter().all(|found| found.in_sync_replicas.len() == found.replicas.len())
            };
            match &found {
                Ok(found) if is_whole(found) => return Ok(()),
                _ if Instant::now() < deadline => sleep(LOOK_EVERY).await,
                _ => bail!("a replica of {topic} is not in sync: {found:?}"),
            }
        }
    }

    /// Waits until every broker votes on the metadata log.
    async fn all_vote(&self) -> Result<()> {
        let deadline = Instant::now() + TIME_MAX;
        loop {
            let status = self.client.admin().cluster_status().await?;
            if status.voters.len() == BROKERS.len() {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "a broker does not vote: {status:?}");
            sleep(LOOK_EVERY).await;
        }
    }

    /// Ends the load, and reads everything that was acknowledged.
    async fn check(mut self) -> Result<u64> {
        self.load.stop.store(true, Ordering::Relaxed);
        let mut all = 0;
        for (partition, producer) in (0..PARTITIONS).zip(std::mem::take(&mut self.producers)) {
            let account = producer.await??;
            let found = load::read(&self.client, partition).await?;
            load::check(partition, &account, &found)?;
            all += account.acknowledged.len() as u64;
        }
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

/// All machines stop at once, and one comes back from a snapshot that was made while it ran: it led, and the others cut what had
/// been acknowledged since. The second time the broker was started again between the snapshot and the stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_broker_that_is_put_back_to_an_older_copy_costs_no_acknowledged_record() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut numbered = Numbered::start(folder.path()).await?;
    for (round, put_back) in BROKERS.into_iter().enumerate() {
        let copy = folder.path().join(format!("copy-{round}"));
        numbered.acknowledged(ACKNOWLEDGED.0).await?;
        numbered.copy(put_back, &copy)?;
        if round == 1 {
            let node = numbered.cluster.node(put_back).context("it exists")?;
            node.kill()?;
            node.start()?;
            node.ready().await?;
        }
        numbered.acknowledged(ACKNOWLEDGED.1 - ACKNOWLEDGED.0).await?;
        for node in numbered.cluster.nodes_mut() {
            node.kill()?;
        }
        let data = numbered.cluster.node(put_back).context("it exists")?.data();
        fs::remove_dir_all(&data)?;
        fs::rename(&copy, &data)?;
        numbered.cluster.heal().await?;
    }
    numbered.acknowledged(1).await?;
    let all = numbered.check().await?;
    ensure!(all >= ACKNOWLEDGED.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

/// One broker alone was put back to an older copy while the others ran. The controller knew that it had had more of the metadata
/// log, and sent it nothing: it was fenced until the controller was started again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_broker_that_is_put_back_while_the_others_run_catches_up_by_itself() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut numbered = Numbered::start(folder.path()).await?;
    let (put_back, copy) = (BROKERS[2], folder.path().join("copy"));
    numbered.copy(put_back, &copy)?;
    for later in ["later-1", "later-2"] {
        numbered.client.admin().create_topic(NewTopic::new(later).partitions(2)).await?;
    }
    numbered.whole("later-2").await?;
    numbered.acknowledged(ACKNOWLEDGED.0).await?;
    let node = numbered.cluster.node(put_back).context("it exists")?;
    node.kill()?;
    fs::remove_dir_all(node.data())?;
    fs::rename(&copy, node.data())?;
    node.start()?;
    node.ready().await?;
    for topic in [TOPIC, "later-1", "later-2"] {
        numbered.whole(topic).await?;
    }
    numbered.all_vote().await?;
    numbered.acknowledged(1).await?;
    let all = numbered.check().await?;
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

/// A restore is tried out beside the cluster that it was made from. The copy took the leaderships of the broker that served, and
/// lost them again, in turn every few seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_copy_that_is_started_beside_its_original_is_refused() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let mut numbered = Numbered::start(folder.path()).await?;
    let original = BROKERS[1];
    numbered.acknowledged(ACKNOWLEDGED.0).await?;
    // The second one's data is looked for in the folder, under its number.
    let elsewhere = folder.path().join("elsewhere");
    numbered.copy(original, &elsewhere.join("broker-2"))?;
    let epoch = epoch_of(&numbered.client, original).await?;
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
    let address = numbered.cluster.node(original).context("it exists")?.address();
    let log = fs::read_to_string(copy.log())?;
    let sentence = format!("broker 2 already runs at {address}, with this data directory or a copy of it");
    ensure!(matches!(ended, ClusterError::Ended { .. }) && log.contains(&sentence), "{ended}\n{log}");
    numbered.acknowledged(ACKNOWLEDGED.1 - ACKNOWLEDGED.0).await?;
    ensure!(epoch_of(&numbered.client, original).await? == epoch, "the original had to register again");
    let all = numbered.check().await?;
    ensure!(all >= ACKNOWLEDGED.1, "only {all} records were acknowledged");
    println!("{all} records acknowledged, all of them there");
    Ok(())
}

async fn epoch_of(client: &Client, broker: BrokerId) -> Result<u64> {
    let status = client.admin().cluster_status().await?;
    let known = status.brokers.iter().find(|known| known.broker.id == broker);
    known.map(|known| known.epoch).context("the broker is not known")
}
