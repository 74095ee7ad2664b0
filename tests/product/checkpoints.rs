//! The archive's cuts and catalogs, as running brokers write them to a directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire_archive::DirectoryBucket;
use quire_archive::catalog::{self, Catalog};
use quire_broker::{Broker, Config};
use quire_client::{Client, ErrorCode, NewTopic, Offset, PartitionIndex, Profile, Record};
use quire_storage::disk::OsDisk;
use quire_test_support::{EmbeddedCluster, copy_all, eventually, wait_within};
use tempfile::TempDir;

use crate::support::{TIMEOUT, until};

/// A new topic reaches the catalog after up to a minute, which is also the usual limit of a wait.
const CATALOG_WAIT_MAX: Duration = Duration::from_secs(180);

struct Archive(TempDir);

impl Archive {
    fn config(&self) -> Config {
        Config::parse(&format!("[archive]\nurl = {:?}", self.0.path()), "the test", []).expect("it is valid")
    }

    async fn catalog(&self) -> Result<Catalog> {
        let bucket = DirectoryBucket::new(Arc::new(OsDisk), self.0.path().to_owned());
        let cluster = catalog::clusters(&bucket).await?.pop().context("no cluster")?;
        catalog::load_newest(&bucket, &cluster).await?.context("no catalog")
    }

    /// Creates a topic that is not archived, and returns a catalog that names it.
    async fn catalog_with(&self, client: &Client, topic: &str) -> Result<Catalog> {
        client.admin().create_topic(NewTopic::new(topic).partitions(1)).await?;
        let named = async || self.catalog().await.ok().filter(|it| it.unarchived.contains(&topic.into()));
        Ok(wait_within(CATALOG_WAIT_MAX, "the catalog is rewritten", named).await)
    }
}

fn archived(name: &str, partitions: u32) -> NewTopic {
    NewTopic::new(name).partitions(partitions).config("remote.storage.enable", "true")
}

async fn connect(broker: &Broker) -> Result<Client> {
    Ok(Client::connect_with(quire::embedded::profile(broker)).await?)
}

/// Each transaction consumes one record, and adds a record and a marker to every partition of `out`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn every_cut_has_whole_transactions_and_their_offsets() -> Result<()> {
    let archive = Archive(tempfile::tempdir()?);
    let cluster = EmbeddedCluster::start(3, |_, builder| builder.config(archive.config())).await?;
    let client = connect(&cluster.brokers[2]).await?;
    let admin = client.admin();
    eventually(async || Ok(admin.enable_archive().await?)).await?;
    admin.create_topic(archived("in", 1)).await?;
    admin.create_topic(archived("out", 3)).await?;
    let source = client.producer().build();
    let mut consumer = client.consumer().group("copier").topics(["in"]).commit_manually().start().await?;
    let mut producer = client.producer().transactional("copier").start().await?;
    let is_done = AtomicBool::new(false);
    let copy = async {
        // On a slow machine, a cut may succeed only after the last commit.
        for _ in (0..200).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            source.send("in", Record::default()).await?;
            consumer.next().await?;
            let mut transaction = producer.transaction().await?;
            for index in 0..3 {
                transaction.enqueue_to("out", PartitionIndex(index), Record::default()).await?;
            }
            transaction.commit_offsets(&mut consumer).await?;
            transaction.commit().await?;
        }
        anyhow::Ok(())
    };
    let check = async {
        let mut checked = 0;
        while checked < 3 {
            let stored = admin.checkpoint_archive(TIMEOUT, |_| {}).await?;
            let catalog = archive.catalog().await?;
            let cut = catalog.cut.context("no cut")?;
            assert_eq!((stored.time, stored.topics, stored.partitions), (cut.time, 2, 4));
            let copied: u64 =
                cut.groups.values().flat_map(|group| group.offsets.values()).map(|it| it.offset.0).sum();
            for (id, partition) in &cut.partitions {
                let topic = catalog.topics.iter().find(|topic| topic.id == id.topic).context("no topic")?;
                assert!(
                    topic.partitions[id.partition.0 as usize].head.clone().unwrap_or_default().end
                        >= partition.end
                );
                match &*topic.name {
                    "in" => assert!(partition.end.0 >= copied, "{cut:?}"),
                    _ => assert_eq!(partition.end.0, 2 * copied + partition.open.len() as u64, "{cut:?}"),
                }
            }
            checked += u32::from(copied > 0);
        }
        is_done.store(true, Ordering::Relaxed);
        anyhow::Ok(())
    };
    tokio::try_join!(copy, check).map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_trim_waits_for_a_stalled_cut_but_not_forever() -> Result<()> {
    let (archive, dir) = (Archive(tempfile::tempdir()?), tempfile::tempdir()?);
    let broker = Broker::builder().config(archive.config()).data_dir(dir.path()).shards(1).start().await?;
    let client = connect(&broker).await?;
    let admin = client.admin();
    admin.enable_archive().await?;
    admin.create_topic(archived("t", 1)).await?;
    client.producer().build().send("t", Record::default()).await?;
    let began = Instant::now();
    admin.checkpoint_archive(TIMEOUT, |_| {}).await?;

    let mut producer = client.producer().transactional("slow").start().await?;
    let transaction = producer.transaction().await?;
    transaction.send("t", Record::default()).await?;
    until("the cut is stalled", async || {
        let error = admin.checkpoint_archive(Duration::ZERO, |_| {}).await.expect_err("it waits");
        Ok(error.to_string().contains("a transaction of producer"))
    })
    .await?;
    let start = [(PartitionIndex(0), Offset(1))];
    assert_eq!(admin.trim_topic("t", start).await?, start.into());
    assert!(began.elapsed() >= Duration::from_secs(4), "the trim did not wait");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_cut_lasts_until_a_different_one_is_uploaded() -> Result<()> {
    let (archive, dir) = (Archive(tempfile::tempdir()?), tempfile::tempdir()?);
    let start = |dir: &TempDir| {
        Broker::builder().config(archive.config()).anonymous(true).data_dir(dir.path()).shards(1).start()
    };
    let broker = start(&dir).await?;
    let client = connect(&broker).await?;
    let refusal = async |client: &Client| {
        client.admin().checkpoint_archive(TIMEOUT, |_| {}).await.expect_err("it is refused")
    };
    let guest = Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(broker.credentials().authority_pem);
    assert_eq!(refusal(&Client::connect_with(guest).await?).await.code(), Some(ErrorCode::NotAuthorized));
    assert!(refusal(&client).await.to_string().contains("quire archive enable"));
    client.admin().enable_archive().await?;
    assert!(refusal(&client).await.to_string().contains("no topic is archived"));

    client.admin().create_topic(archived("t", 1).config("archive.interval.ms", "100")).await?;
    client.producer().build().send("t", Record::default()).await?;
    client.admin().checkpoint_archive(TIMEOUT, |_| {}).await?;
    let cut = archive.catalog().await?.cut;
    assert_eq!(archive.catalog_with(&client, "idle").await?.cut, cut);

    // The open transaction keeps every later cut out of the bucket. It must outlast the minute until the next catalog.
    let mut producer =
        client.producer().transactional("slow").timeout(Duration::from_secs(600)).start().await?;
    let transaction = producer.transaction().await?;
    transaction.send("t", Record::default()).await?;
    broker.shutdown().await;
    let copy = tempfile::tempdir()?;
    copy_all(dir.path(), copy.path())?;
    let broker = start(&dir).await?;
    let client = connect(&broker).await?;
    assert_eq!(archive.catalog_with(&client, "restarted").await?.cut, cut);
    until("the transaction is named", async || {
        let error = client.admin().checkpoint_archive(Duration::ZERO, |_| {}).await.expect_err("it waits");
        Ok(error.to_string().contains("t-0 is archived up to offset 1 of 2; a transaction of producer"))
    })
    .await?;

    let _successor = client.producer().transactional("slow").start().await?;
    let stored = client.admin().checkpoint_archive(TIMEOUT, |_| {}).await?;
    assert_eq!((stored.open_transactions, stored.unarchived_topics), (0, 2));
    let cut = archive.catalog().await?.cut.context("no cut")?;
    assert_eq!(Vec::from_iter(cut.partitions.values().map(|it| it.end.0)), [3]);

    // A broker that starts from a backup must not replace the newer catalog.
    broker.shutdown().await;
    let newest = archive.catalog().await?;
    let broker = start(&copy).await?;
    let client = connect(&broker).await?;
    until("the copy is noticed", async || {
        let error = client.admin().checkpoint_archive(Duration::ZERO, |_| {}).await.expect_err("it waits");
        Ok(error.to_string().contains("older copies"))
    })
    .await?;
    assert_eq!(archive.catalog().await?, newest);
    Ok(())
}
