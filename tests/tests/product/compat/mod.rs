//! The current broker reads, and appends to, the data directories of earlier versions.
//!
//! `fixtures/<version>/<name>/` holds the compressed files, except a standalone broker's certificates, which
//! are recreated. Fixtures are never changed: `QUIRE_FREEZE=1` writes those of [`NEWEST_VERSION`] if missing.

mod cluster;
mod fixture;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use fixture::{pack, unpack};
use quire_broker::Broker;
use quire_client::{
    Client, Compression, GroupConsumer, Header, NewTopic, Offset, PartitionIndex, Position, Record, Timestamp,
};
use quire_tests::repository::repo_root;

/// The newest fixture version. `v3` is the first release.
const NEWEST_VERSION: &str = "v3";
/// Versions that must stay readable.
const READABLE_VERSIONS: &[&str] = &["v1", "v2", "v3"];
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

fn has_empty_topic(version: &str) -> bool {
    version != "v1"
}

fn has_cluster(version: &str) -> bool {
    has_group(version)
}

fn has_group(version: &str) -> bool {
    !["v1", "v2"].contains(&version)
}

async fn client_of(broker: &Broker) -> Result<Client> {
    Ok(Client::connect_with(quire::embedded::profile(broker)).await?)
}

async fn write_test_data(client: &Client) -> Result<()> {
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
    Ok(member.leave().await?)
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
async fn check_test_data(client: &Client, version: &str) -> Result<()> {
    let mut names: Vec<_> = client.admin().list_topics().await?.into_iter().map(|topic| topic.name).collect();
    // Ignores internal topics.
    names.retain(|name| !name.starts_with("__"));
    names.sort();
    let mut expected = TOPICS.to_vec();
    expected.extend(has_empty_topic(version).then_some(EMPTY_TOPIC));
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
async fn check_fixture_opens(fixture: &Path, version: &str) -> Result<()> {
    let data = tempfile::tempdir()?;
    unpack(fixture, data.path())?;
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

fn fixtures_dir() -> PathBuf {
    repo_root().join("tests/fixtures")
}

#[tokio::test]
async fn directories_of_every_version_open() -> Result<()> {
    if std::env::var_os("QUIRE_FREEZE").is_some() && !fixtures_dir().join(NEWEST_VERSION).exists() {
        write_fixtures(&fixtures_dir().join(NEWEST_VERSION)).await?;
    }
    for version in READABLE_VERSIONS {
        for name in ["stopped", "killed"] {
            let fixture = fixtures_dir().join(version).join(name);
            check_fixture_opens(&fixture, version).await.with_context(|| fixture.display().to_string())?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_every_version_open() -> Result<()> {
    for version in READABLE_VERSIONS.iter().filter(|version| has_cluster(version)) {
        let fixture = fixtures_dir().join(version).join("cluster");
        cluster::check_fixture_opens(&fixture, version)
            .await
            .with_context(|| fixture.display().to_string())?;
    }
    Ok(())
}

/// Writes the fixtures of a killed broker, a stopped broker and a cluster.
async fn write_fixtures(target: &Path) -> Result<()> {
    let data = tempfile::tempdir()?;
    let broker = Broker::builder().data_dir(data.path()).start().await?;
    let client = client_of(&broker).await?;
    write_test_data(&client).await?;
    client.close().await;
    pack(data.path(), &target.join("killed"), &["tls"])?;
    ensure!(broker.shutdown().await.clean);
    pack(data.path(), &target.join("stopped"), &["tls"])?;
    cluster::write_fixture(&target.join("cluster")).await
}
