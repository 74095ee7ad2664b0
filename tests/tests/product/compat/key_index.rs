//! A topic with a key index in a fixture.

use anyhow::{Result, ensure};
use quire_client::{Client, NewTopic};

use super::padded_record;

pub const TOPIC: &str = "accounts";
const KEYS: u64 = 7;
/// These fill several segments.
const RECORDS: u64 = 200;

fn key(number: u64) -> String {
    format!("account {}", number % KEYS)
}

pub async fn write(client: &Client) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(1).config("key.index.enable", "true");
    client.admin().create_topic(topic.config("retention.ms", "-1").config("segment.bytes", "65536")).await?;
    let producer = client.producer().build();
    for number in 0..RECORDS {
        producer.send(TOPIC, padded_record(key(number), number)).await?;
    }
    Ok(producer.close().await?)
}

pub async fn check(client: &Client) -> Result<()> {
    for first in 0..KEYS {
        let history = client.history(TOPIC, key(first)).await?;
        let found: Vec<_> = history.into_iter().map(|record| (record.offset.0, record.value)).collect();
        let numbers = (first..RECORDS).step_by(KEYS as usize);
        let expected: Vec<_> =
            numbers.map(|number| (number, padded_record(key(number), number).value)).collect();
        ensure!(found == expected, "the history of {} is {found:?}", key(first));
    }
    ensure!(client.latest(TOPIC, "no account").await?.is_none());
    Ok(())
}
