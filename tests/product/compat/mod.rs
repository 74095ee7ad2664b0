//! The current broker reads, and appends to, the data directories of earlier versions.
//!
//! `fixtures/v<version>.tar.gz` holds a version's directories. Up to `v3` a standalone broker's certificates are left out, and
//! recreated. Fixtures are never changed. For a new release:
//!
//! 1. Add it to [`VERSIONS`].
//! 2. If it has a new feature level, have a script write its stored forms to `fixtures/v<version>/level-<level>`, and read them in a
//!    module like [`level_4`].
//! 3. Run [`directories_of_every_version_open`] with `QUIRE_FREEZE=1`, and with the release's binary in `QUIRE_RELEASED`. That binary
//!    adds its directories to the folder, and the archive then replaces the folder.

mod cluster;
mod compacted;
mod key_index;
mod level_1;
mod level_3;
mod level_4;
mod level_5;
mod level_6;
mod level_7;
mod levels;
mod transactions;

use std::ops::RangeInclusive;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_broker::Broker;
use quire_client::{
    Client, Compression, GroupConsumer, Header, NewTopic, Offset, PartitionIndex, Position, Record,
    Timestamp, TransactionalProducer,
};
use quire_test_support::{copy_all, fixture_archive, unpack_fixture};
use quire_tests::repository::repo_root;

use crate::support::wait_in_sync;

/// Versions that must stay readable. `v1` and `v2` are older than the first release. The releases wrote the others:
///
/// | `v3` | `v4` | `v5` | `v6` | `v7` | `v8` | `v9` | `v10` |
/// |---|---|---|---|---|---|---|---|
/// | 0.1.0 | 0.1.2 | 0.1.3 | 0.1.4 | 0.1.5 | 0.1.6 | 0.1.1 | 0.2.0 |
const VERSIONS: RangeInclusive<u32> = 1..=10;
/// Topics with records, named after their sync policy.
const TOPICS: &[&str] = &["always", "interval"];
/// An empty topic, whose logs are only markers; since `v2`.
const EMPTY_TOPIC: &str = "idle";
/// A group that has committed some records of the first topic; since `v3`.
const GROUP: &str = "billing";
const COMMITTED_RECORDS: u64 = 30;
const PARTITIONS: u32 = 2;
const RECORDS: u64 = 40;
const COMPRESSIONS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

fn record(partition: u32, number: u64) -> Record {
    Record {
        key: (!number.is_multiple_of(3)).then(|| format!("key {}", number % 7).into()),
        value: (!number.is_multiple_of(5))
            .then(|| format!("{partition}:{number} {}", "~".repeat(number as usize)).into()),
        timestamp: Some(Timestamp(1_357_034_400_000 + number as i64 * 60_000)),
        headers: vec![Header { key: "number".into(), value: Some(number.to_string().into()) }],
    }
}

fn has_empty_topic(version: u32) -> bool {
    version >= 2
}

fn has_cluster(version: u32) -> bool {
    version >= 3
}

/// The standalone brokers of `v5` are those of [`level_3`].
fn has_standalone(version: u32) -> bool {
    version != 5
}

fn has_group(version: u32) -> bool {
    version >= 3
}

/// Returns whether the version has a compacted topic, a key index and transactions.
fn has_derived_state(version: u32) -> bool {
    version >= 4 && version != 9
}

async fn client_of(broker: &Broker) -> Result<Client> {
    Ok(Client::connect_with(quire::embedded::profile(broker)).await?)
}

/// Returns the producer of an open transaction, if the version has transactions.
async fn write_test_data(client: &Client, version: u32) -> Result<Option<TransactionalProducer>> {
    let admin = client.admin();
    for topic in TOPICS {
        let new =
            NewTopic::new(*topic).partitions(PARTITIONS).config("retention.ms", "-1").config("sync", *topic);
        admin.create_topic(new).await?;
    }
    admin.create_topic(NewTopic::new(EMPTY_TOPIC).partitions(PARTITIONS)).await?;
    admin.create_topic(NewTopic::new("deleted")).await?;
    admin.delete_topic("deleted").await?;
    for topic in TOPICS {
        for number in 0..RECORDS {
            let compression = COMPRESSIONS[number as usize % COMPRESSIONS.len()];
            let producer = client.producer().compression(compression).build();
            for partition in 0..PARTITIONS {
                let sent = producer.send_to(topic, PartitionIndex(partition), record(partition, number));
                ensure!(sent.await?.offset == Offset(number));
            }
            producer.close().await?;
        }
    }
    let mut member = join_group(client)?;
    for _ in 0..COMMITTED_RECORDS {
        member.next().await?;
    }
    member.commit_sync().await?;
    member.leave().await?;
    let mut open = None;
    if has_derived_state(version) {
        key_index::write(client).await?;
        compacted::write(client).await?;
        open = Some(transactions::write(client).await?);
    }
    for topic in admin.list_topics().await? {
        wait_in_sync(client, &topic.name).await?;
    }
    Ok(open)
}

fn join_group(client: &Client) -> Result<GroupConsumer> {
    let group = client.consumer().group(GROUP).topics([TOPICS[0]]);
    Ok(group.from(Position::Beginning).commit_manually().build()?)
}

async fn check_group(client: &Client) -> Result<()> {
    let mut member = join_group(client)?;
    let next = member.next().await?;
    let committed = client.admin().describe_group(GROUP).await?.offsets;
    let all: u64 = committed.iter().map(|partition| partition.offset.0).sum();
    ensure!(all == COMMITTED_RECORDS, "the group has committed {committed:?}");
    let at = committed.iter().find(|found| found.id.partition == next.partition);
    ensure!(next.offset == at.map_or(Offset(0), |found| found.offset), "the group goes on at {next:?}");
    Ok(member.leave().await?)
}

/// Checks that everything [`write_test_data`] wrote in this version is present.
async fn check_test_data(client: &Client, version: u32) -> Result<()> {
    let mut names: Vec<_> = client.admin().list_topics().await?.into_iter().map(|topic| topic.name).collect();
    // Ignores internal topics.
    names.retain(|name| !name.starts_with("__"));
    names.sort();
    let mut expected = TOPICS.to_vec();
    expected.extend(has_empty_topic(version).then_some(EMPTY_TOPIC));
    if has_derived_state(version) {
        expected.extend([compacted::TOPIC, key_index::TOPIC, transactions::TOPIC]);
    }
    expected.sort_unstable();
    ensure!(names == expected, "the topics are {names:?}");
    for topic in TOPICS {
        let described = client.admin().describe_topic(topic).await?;
        ensure!(described.config.get("sync").map(String::as_str) == Some(*topic));
        for partition in 0..PARTITIONS {
            check_partition(client, topic, partition).await?;
        }
    }
    if has_group(version) {
        check_group(client).await?;
    }
    if has_derived_state(version) {
        compacted::check(client).await?;
        key_index::check(client).await?;
        transactions::check(client).await?;
    }
    Ok(())
}

async fn check_partition(client: &Client, topic: &str, partition: u32) -> Result<()> {
    let consumer = client.consumer().topic(topic).partitions([PartitionIndex(partition)]);
    let mut consumer = consumer.until(Position::Offset(Offset(RECORDS))).build().await?;
    for number in 0..RECORDS {
        let read =
            consumer.next().await.with_context(|| format!("{topic}-{partition} ends at {number}"))??;
        ensure!(read.offset == Offset(number));
        let read = Record {
            key: read.key,
            value: read.value,
            timestamp: Some(read.timestamp),
            headers: read.headers,
        };
        ensure!(read == record(partition, number), "{topic}-{partition} at {number}: {read:?}");
    }
    ensure!(consumer.next().await.is_none(), "{topic}-{partition} goes on");
    let timestamp = record(partition, 30).timestamp.context("it has one")?;
    let at = Position::Timestamp(timestamp);
    let found = client.admin().list_offsets(topic, [(PartitionIndex(partition), at)]).await?;
    ensure!(found.iter().all(|found| found.offset == Offset(30)), "by time: {found:?}");
    Ok(())
}

/// Starts the current broker on a fixture twice, appending each time.
async fn check_fixture_opens(name: &str, version: u32) -> Result<()> {
    let data = unpack_fixture(version, name)?;
    let mut ends: Vec<_> = TOPICS.iter().map(|topic| (*topic, RECORDS)).collect();
    ends.extend(has_empty_topic(version).then_some((EMPTY_TOPIC, 0)));
    for start in 0..2 {
        let broker = Broker::builder().data_dir(data.path()).start().await?;
        let client = client_of(&broker).await?;
        check_test_data(&client, version).await?;
        let producer = client.producer().build();
        for (topic, end) in &ends {
            let sent = producer.send_to(topic, PartitionIndex(0), record(0, end + start)).await?;
            ensure!(sent.offset == Offset(end + start), "{topic} goes on at {}", sent.offset);
        }
        client.close().await;
        ensure!(broker.shutdown().await.clean);
    }
    Ok(())
}

#[tokio::test]
async fn directories_of_every_version_open() -> Result<()> {
    let missing = VERSIONS.into_iter().find(|version| !fixture_archive(*version).exists());
    if let Some(version) = missing.filter(|_| std::env::var_os("QUIRE_FREEZE").is_some()) {
        write_fixtures(version).await?;
    }
    for version in VERSIONS.filter(|version| has_standalone(*version)) {
        for name in ["stopped", "killed"] {
            check_fixture_opens(name, version).await.with_context(|| format!("v{version}/{name}"))?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_every_version_open() -> Result<()> {
    for version in VERSIONS.filter(|version| has_cluster(*version)) {
        cluster::check_fixture_opens(version).await.with_context(|| format!("v{version}/cluster"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_first_release_opens_while_a_broker_is_missing() -> Result<()> {
    cluster::check_opens_without_a_broker(3).await
}

/// Has a release write the fixtures of a killed broker, a stopped broker, and a cluster whose last broker was killed.
async fn write_fixtures(version: u32) -> Result<()> {
    let binary =
        std::env::var_os("QUIRE_RELEASED").context("QUIRE_RELEASED must name the release's binary")?;
    let unpacked = repo_root().join(format!("tests/fixtures/v{version}"));
    let fixtures: [&[_]; 3] = [
        &[("killed", true)],
        &[("stopped", false)],
        &[("cluster/1", false), ("cluster/2", false), ("cluster/3", true)],
    ];
    for brokers in fixtures.into_iter().filter(|brokers| brokers.len() > 1 || has_standalone(version)) {
        let folder = tempfile::tempdir()?;
        let setup = ClusterSetup::new(binary.as_ref(), folder.path(), brokers.len() as u32);
        let mut cluster = Cluster::start(setup).await?;
        let client = Client::connect_with(cluster.profile()?).await?;
        let _open = write_test_data(&client, version).await?;
        for (node, (name, is_killed)) in cluster.nodes_mut().iter_mut().zip(brokers).rev() {
            match is_killed {
                true => node.kill()?,
                false => node.terminate().await.map(drop)?,
            }
            copy_all(&node.data(), &unpacked.join(name))?;
        }
    }

    let mut pack = Command::new(unpacked.with_file_name("pack"));
    ensure!(pack.arg(&unpacked).arg(fixture_archive(version)).status()?.success(), "{pack:?} failed");
    Ok(std::fs::remove_dir_all(unpacked)?)
}
