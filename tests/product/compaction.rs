//! Any leader serves the last record of every key, whether it compacted its log or fetched a compacted one.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, NewTopic, PartitionDescription, PartitionIndex, Position, Record};
use quire_engine::{Random, SplitMix64};
use quire_test_support::eventually;
use quire_tests::process::quire_binary;
use tokio::time::Instant;

use crate::support::start_three;

const TOPIC: &str = "state";
const PARTITION: PartitionIndex = PartitionIndex(0);
const KEYS: u64 = 400;
/// Records per round; most are overwritten.
const ROUND_RECORDS: u64 = 20_000;
/// Maximum size of the compacted log, including its uncompacted tail.
const COMPACTED_BYTES: u64 = 600_000;
const TIMEOUT: Duration = Duration::from_secs(40);

/// The latest value of each key; `None` if the key was deleted.
type LatestValues = BTreeMap<String, Option<String>>;

async fn produce(
    client: &Client,
    random: &mut SplitMix64,
    state: &mut LatestValues,
    round: u32,
) -> Result<()> {
    let producer = client.producer().build();
    for number in 0..ROUND_RECORDS {
        let key = format!("key-{}", random.next_u64() % KEYS);
        let value =
            (!random.next_u64().is_multiple_of(20)).then(|| format!("{round}-{number}-{}", "x".repeat(80)));
        let record = Record {
            key: Some(key.clone().into()),
            value: value.clone().map(Into::into),
            ..Record::default()
        };
        drop(producer.enqueue_to(TOPIC, PARTITION, record).await?);
        state.insert(key, value);
    }
    producer.close().await?;
    Ok(())
}

/// Compares the topic with `expected`. Returns the number of offsets removed by compaction.
async fn check_latest_values(client: &Client, expected: &LatestValues, when: &str) -> Result<u64> {
    let consumer = client.consumer().topic(TOPIC).from(Position::Beginning).until(Position::End);
    let mut consumer = consumer.build().await?;
    let (mut found, mut next, mut gaps) = (LatestValues::new(), 0, 0);
    while let Some(record) = consumer.next().await {
        let record = record.with_context(|| when.to_owned())?;
        ensure!(record.offset.0 >= next, "{when}: {} after {next}", record.offset);
        gaps += record.offset.0 - next;
        next = record.offset.0 + 1;
        let text = |bytes: bytes::Bytes| String::from_utf8_lossy(&bytes).into_owned();
        let key = text(record.key.context("every record has a key")?);
        found.insert(key, record.value.map(text));
    }
    for (key, value) in expected {
        // A deleted key may have a tombstone or be absent.
        let is_right = found.get(key).unwrap_or(&None) == value;
        ensure!(is_right, "{when}: {key} is {:?} and not {value:?}", found.get(key));
    }
    Ok(gaps)
}

async fn wait_for(
    client: &Client,
    what: &str,
    condition: impl Fn(&PartitionDescription) -> bool,
) -> Result<()> {
    eventually(async || {
        let found = client.admin().describe_topic(TOPIC).await.context(what.to_owned())?.partitions;
        ensure!(found.first().is_some_and(&condition), "{what}: {found:?}");
        Ok(())
    })
    .await
}

async fn wait_compacted(client: &Client, replicas: usize) -> Result<()> {
    wait_for(client, "not every replica was compacted", |partition| {
        partition.logs.len() == replicas && partition.logs.iter().all(|log| log.size_bytes < COMPACTED_BYTES)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_replica_serves_the_compacted_log() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder.path(), 3)).await?;
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.address().to_string()).collect();
    let client =
        Client::connect_with(cluster.profile()?.at(format!("quire://{}", addresses.join(",")))).await?;
    let admin = client.admin();
    let topic = NewTopic::new(TOPIC).partitions(1).replicas(2).config("cleanup.policy", "compact");
    let topic = topic.config("segment.bytes", "65536").config("min.cleanable.dirty.ratio", "0.2");
    admin.create_topic(topic).await?;

    let (mut state, mut random) = (LatestValues::new(), SplitMix64::new(0xc0));
    produce(&client, &mut random, &mut state, 1).await?;
    wait_compacted(&client, 2).await?;
    let gaps = check_latest_values(&client, &state, "compacted by each replica").await?;
    ensure!(gaps > ROUND_RECORDS / 2, "{gaps} offsets hold nothing any more");

    // A new replica fetches the compacted log and becomes leader.
    let held = admin.describe_topic(TOPIC).await?.partitions.remove(0).replicas;
    let other =
        (1..=3).map(BrokerId).find(|broker| !held.contains(broker)).context("two of three hold it")?;
    let target = [other, held[0]];
    admin.reassign(TOPIC, PARTITION, Some(&target)).await?;
    wait_for(&client, "it did not move", |partition| {
        partition.replicas == target && partition.in_sync_replicas.len() == 2
    })
    .await?;
    admin.elect_preferred_leaders(Some(TOPIC)).await?;
    wait_for(&client, "it does not lead", |partition| partition.leader == Some(other)).await?;
    check_latest_values(&client, &state, "led by the new replica").await?;

    // Leader and follower each compact the new records.
    produce(&client, &mut random, &mut state, 2).await?;
    wait_compacted(&client, 2).await?;
    check_latest_values(&client, &state, "compacted on").await?;

    // After kill -9, the survivor leads, then the restarted broker.
    cluster.node(other).context("it is one of three")?.kill()?;
    wait_for(&client, "no other broker leads", |partition| {
        partition.leader.is_some_and(|leader| leader != other)
    })
    .await?;
    check_latest_values(&client, &state, "after a kill").await?;
    let node = cluster.node(other).context("it is one of three")?;
    node.start()?;
    node.wait_ready().await?;
    wait_for(&client, "it is not in sync", |partition| partition.in_sync_replicas.len() == 2).await?;
    admin.elect_preferred_leaders(Some(TOPIC)).await?;
    wait_for(&client, "it does not lead again", |partition| partition.leader == Some(other)).await?;
    check_latest_values(&client, &state, "led by the restarted broker").await?;
    client.close().await;
    cluster.terminate().await?;
    Ok(())
}

/// An offline replica would keep deleted values if the tombstones were removed before it fetched them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn offline_replica_does_not_resurrect_deleted_keys() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut cluster, client) = start_three(folder.path()).await?;
    let admin = client.admin();
    let topic = NewTopic::new(TOPIC).partitions(1).replicas(3).config("cleanup.policy", "compact");
    let topic = topic.config("segment.bytes", "65536").config("min.cleanable.dirty.ratio", "0.01");
    admin.create_topic(topic.config("delete.retention.ms", "0")).await?;
    let producer = client.producer().build();
    let send = async |key: &str, value: Option<&str>| {
        let value = value.map(|value| value.to_owned().into());
        let record = Record { key: Some(key.to_owned().into()), value, ..Record::default() };
        producer.send_to(TOPIC, PARTITION, record).await
    };
    let padding = "x".repeat(600);
    // Fills several segments, so that earlier records get compacted.
    let fill = async |round: u32| -> Result<()> {
        for number in 0..300 {
            send(&format!("filler-{number}"), Some(&format!("{round}{padding}"))).await?;
        }
        Ok(())
    };
    for number in 0..20 {
        send(&format!("gone-{number}"), Some("deleted later")).await?;
    }
    fill(0).await?;
    wait_for(&client, "a replica is not in sync", |found| found.in_sync_replicas.len() == 3).await?;
    let away =
        *admin.describe_topic(TOPIC).await?.partitions[0].in_sync_replicas.iter().max().context("3")?;
    let preferred: Vec<_> = (1..=3).rev().map(BrokerId).collect();
    cluster.node(away).context("it is one of three")?.kill()?;
    for number in 0..20 {
        send(&format!("gone-{number}"), None).await?;
    }
    // Tombstones become removable in the second compaction that sees them.
    let emptied = async |what: &str| {
        wait_for(&client, what, |found| {
            let others = found.logs.iter().filter(|log| log.broker != away);
            others.clone().count() == 2 && others.clone().all(|log| log.size_bytes < 400_000)
        })
        .await
    };
    for round in 1..=4 {
        fill(round).await?;
        emptied("it is not compacted").await?;
    }
    let node = cluster.node(away).context("it is one of three")?;
    node.start()?;
    node.wait_ready().await?;
    wait_for(&client, "it is not in sync", |found| found.in_sync_replicas.len() == 3).await?;
    admin.reassign(TOPIC, PARTITION, Some(&preferred)).await?;
    admin.elect_preferred_leaders(Some(TOPIC)).await?;
    wait_for(&client, "it does not lead", |found| found.leader == Some(away)).await?;
    let expected = (0..20).map(|number| (format!("gone-{number}"), None)).collect();
    check_latest_values(&client, &expected, "led by the returned replica").await?;

    // Every replica has the tombstones now, so they are removed.
    let mut is_gone = false;
    let end = Instant::now() + TIMEOUT;
    for round in 5.. {
        if is_gone || Instant::now() > end {
            break;
        }
        fill(round).await?;
        is_gone = !holds_tombstones(&client).await?;
    }
    ensure!(is_gone, "tombstones that every replica has are never removed");
    producer.close().await?;
    client.close().await;
    cluster.terminate().await?;
    Ok(())
}

async fn holds_tombstones(client: &Client) -> Result<bool> {
    let consumer = client.consumer().topic(TOPIC).from(Position::Beginning).until(Position::End);
    let mut consumer = consumer.build().await?;
    while let Some(record) = consumer.next().await {
        if record?.value.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}
