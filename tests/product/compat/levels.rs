//! Starts and reads the fixtures of the feature levels, which scripts have written with `fixtures/released.py`.

use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result};
use quire::drill::cluster::Node;
use quire_client::{Client, IsolationLevel, Offset, Position, Record};
use quire_test_support::unpack_fixture;
use quire_tests::process::start_standalone;
use tempfile::TempDir;

/// A copy of a fixture's data directory and bucket.
pub struct Folders(TempDir);

impl Folders {
    pub fn unpack(version: u32, folder: &str) -> Result<Folders> {
        unpack_fixture(version, folder).map(Folders)
    }

    pub fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    pub fn bucket(&self) -> String {
        self.0.path().join("bucket").display().to_string()
    }

    pub async fn start_broker(&self) -> Result<(Node, Client)> {
        let wrapper = vec!["env".to_owned(), format!("QUIRE_ARCHIVE_URL={}", self.bucket())];
        let mut node = start_standalone(&self.data(), wrapper).await?;
        let client = node.client().await?;
        Ok((node, client))
    }
}

/// Checks that the cluster was raised to the level of the last release when it was opened.
pub async fn check_floor(client: &Client) -> Result<()> {
    let level = client.admin().cluster_report().await?.feature_level.context("a level")?;
    assert_eq!((level.required, level.oldest_rollback.as_deref()), (7, Some("0.2.0")));
    Ok(())
}

pub async fn check_numbers(client: &Client, topic: &str, numbers: Range<u64>) -> Result<()> {
    let expected = Vec::from_iter(numbers.map(|number| format!("{number} {number}")));
    assert_eq!(read(client, topic, IsolationLevel::ReadCommitted).await?, expected, "{topic}");
    Ok(())
}

pub async fn check_transactions(client: &Client, topic: &str) -> Result<()> {
    let committed = read(client, topic, IsolationLevel::ReadCommitted).await?;
    assert_eq!(committed, ["0 first", "4 second"], "{topic}");
    let all = read(client, topic, IsolationLevel::ReadUncommitted).await?;
    assert_eq!(all, ["0 first", "2 aborted", "4 second"], "{topic}");
    Ok(())
}

/// Returns the offset and the value of each record, without the value's padding.
pub async fn read(client: &Client, topic: &str, isolation: IsolationLevel) -> Result<Vec<String>> {
    let consumer = client.consumer().topic(topic).isolation_level(isolation);
    let mut consumer = consumer.from(Position::Beginning).until(Position::End).build().await?;
    let mut records = Vec::new();
    while let Some(record) = consumer.try_next().await? {
        records.push(format!("{} {}", record.offset.0, record.value_str().context("a value")?.trim_end()));
    }
    Ok(records)
}

pub async fn append(client: &Client, topic: &str, value: &'static str) -> Result<Offset> {
    let producer = client.producer().build();
    let sent = producer.send(topic, Record::new("key", value)).await?;
    producer.close().await?;
    Ok(sent.offset)
}

pub async fn offsets_of(client: &Client, group: &str) -> Result<Vec<Offset>> {
    Ok(client.admin().describe_group(group).await?.offsets.iter().map(|found| found.offset).collect())
}
