//! A backup copies partitions, groups and transaction coordinators at different moments.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use quire_broker::Broker;
use quire_client::{Client, NewTopic, Offset, PartitionIndex, Record, TopicPartition, TransactionalProducer};
use quire_protocol::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use quire_test_support::{copy_all, eventually};
use quire_tests::load::TOPIC;
use tempfile::TempDir;

/// A standalone broker, of which one topic is restored from an earlier moment.
struct Scenario {
    broker: Broker,
    client: Client,
    folder: TempDir,
}

impl Scenario {
    async fn start() -> Result<Scenario> {
        let scenario = Scenario::start_in(tempfile::tempdir()?).await?;
        scenario.client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
        Ok(scenario)
    }

    async fn start_in(folder: TempDir) -> Result<Scenario> {
        let broker = Broker::builder().data_dir(folder.path().join("data")).shards(1).start().await?;
        let client = Client::connect_with(quire::embedded::profile(&broker)).await?;
        Ok(Scenario { broker, client, folder })
    }

    /// Returns the directory that was copied.
    async fn back_up(&self, topic: &str) -> Result<PathBuf> {
        let id = self.client.admin().describe_topic_metadata(topic).await?.id;
        let dir = self.folder.path().join(format!("data/topics/{id}"));
        copy_all(&dir, &self.folder.path().join("copy"))?;
        Ok(dir)
    }

    async fn restore(self, dir: PathBuf) -> Result<Scenario> {
        self.client.close().await;
        self.broker.shutdown().await;
        fs::remove_dir_all(&dir)?;
        fs::rename(self.folder.path().join("copy"), dir)?;
        Scenario::start_in(self.folder).await
    }

    async fn producer(&self) -> Result<TransactionalProducer> {
        Ok(self.client.producer().transactional("bank").start().await?)
    }

    /// Commits one record with a new producer.
    async fn commit(&self, value: &'static str) -> Result<()> {
        let mut producer = self.producer().await?;
        let transaction = producer.transaction().await?;
        transaction.send(TOPIC, Record::from_value(value)).await?;
        Ok(transaction.commit().await?)
    }

    async fn first_committed_value(&self) -> Result<String> {
        let mut consumer = self.client.consumer().group("reader").topics([TOPIC]).start().await?;
        let record = consumer.next().await?;
        Ok(record.value_str().context("text")?.to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_transaction_does_not_commit_aborted_records() -> Result<()> {
    let scenario = Scenario::start().await?;
    let mut producer = scenario.producer().await?;
    let transaction = producer.transaction().await?;
    transaction.send(TOPIC, Record::from_value("aborted")).await?;
    let backup = scenario.back_up(TOPIC).await?;
    transaction.abort().await?;
    // The next producer replaces the stored outcome, whose markers would be written again.
    scenario.producer().await?;

    let scenario = scenario.restore(backup).await?;
    let first = scenario.commit("refused").await;
    scenario.commit("committed").await?;
    assert_eq!(scenario.first_committed_value().await?, "committed");
    assert!(first.is_err_and(|error| format!("{error:#}").contains("marker was lost")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transactional_id_outlasts_an_older_copy_of_its_coordinator() -> Result<()> {
    let scenario = Scenario::start().await?;
    scenario.producer().await?;
    let backup = scenario.back_up(TRANSACTIONS_TOPIC).await?;
    for _ in 0..5 {
        scenario.commit("before").await?;
    }
    let scenario = scenario.restore(backup).await?;
    ensure!(scenario.commit("fenced").await.is_err(), "the partition has a later epoch");
    scenario.commit("after").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_a_hanging_offset_until_the_group_is_reset() -> Result<()> {
    let scenario = Scenario::start().await?;
    scenario.commit("input").await?;
    let mut producer = scenario.producer().await?;
    let group = scenario.client.consumer().group("billing").topics([TOPIC]);
    let mut consumer = group.commit_manually().start().await?;
    consumer.next().await?;
    let mut transaction = producer.transaction().await?;
    transaction.commit_offsets(&mut consumer).await?;
    consumer.leave().await?;
    let backup = scenario.back_up(OFFSETS_TOPIC).await?;
    transaction.abort().await?;
    scenario.producer().await?;

    let scenario = scenario.restore(backup).await?;
    let admin = scenario.client.admin();
    let command = format!("quire group reset billing --topic {TOPIC} --partition 0 --shift 0");
    let is_named = async |expected: bool| {
        let findings = admin.cluster_report().await?.findings;
        ensure!(findings.iter().any(|it| it.detail.contains(&command)) == expected, "{findings:?}");
        Ok(())
    };
    eventually(async || is_named(true).await).await?;
    let topic = admin.describe_topic_metadata(TOPIC).await?.id;
    let offsets = [(TopicPartition { topic, partition: PartitionIndex(0) }, Offset::ZERO)].into();
    admin.reset_group("billing", &offsets, &BTreeSet::new()).await?;
    eventually(async || is_named(false).await).await
}
