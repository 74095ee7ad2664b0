//! A compacted topic in a fixture, with a deleted key.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quire_client::{Client, NewTopic, Position, Record};

use crate::support::until;

pub const TOPIC: &str = "state";
const KEYS: u64 = 10;
/// These fill several segments.
const RECORDS: u64 = 300;
/// The record with this number is followed by its key's tombstone.
const DELETED: u64 = 7;
const COMPACTED_BYTES_MAX: u64 = 100_000;

/// A record of about 1 KB, which compresses well in the repository.
fn record(number: u64) -> Record {
    let key = if number == DELETED { "deleted".to_owned() } else { format!("key {}", number % KEYS) };
    Record::new(key, format!("{number:<1000}"))
}

pub async fn write(client: &Client) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(1).config("cleanup.policy", "compact");
    let topic = topic.config("segment.bytes", "65536").config("min.cleanable.dirty.ratio", "0.01");
    client.admin().create_topic(topic).await?;
    let producer = client.producer().build();
    for number in 0..RECORDS {
        let mut record = record(number);
        producer.send(TOPIC, record.clone()).await?;
        if number == DELETED {
            record.value = None;
            producer.send(TOPIC, record).await?;
        }
    }
    producer.close().await?;
    until("every replica is compacted", async || {
        let partition = client.admin().describe_topic(TOPIC).await?.partitions.remove(0);
        let compacted = partition.logs.iter().filter(|log| log.size_bytes < COMPACTED_BYTES_MAX);
        Ok(compacted.count() == partition.replicas.len())
    })
    .await
}

pub async fn check(client: &Client) -> Result<()> {
    let consumer = client.consumer().topic(TOPIC).from(Position::Beginning).until(Position::End);
    let mut consumer = consumer.build().await?;
    let (mut latest, mut count) = (BTreeMap::new(), 0);
    while let Some(record) = consumer.next().await {
        let record = record?;
        latest.insert(record.key.context("every record has a key")?, record.value);
        count += 1;
    }
    ensure!(count < RECORDS / 2, "{count} records are left, so the log is not compacted");
    // The tombstone may have expired.
    latest.retain(|_, value| value.is_some());
    let last = (RECORDS - KEYS..RECORDS).map(record);
    let expected: BTreeMap<_, _> = last.filter_map(|record| Some((record.key?, record.value))).collect();
    ensure!(latest == expected, "the latest values are {latest:?}");
    Ok(())
}
