//! A topic with a key index in a fixture.

use anyhow::{Result, ensure};
use quire_client::{Client, Compression, NewTopic, Record};

pub const TOPIC: &str = "accounts";
const KEYS: u64 = 1000;
/// Enough for the index to store a run.
const RECORDS: u64 = 17_000;

fn key(number: u64) -> String {
    format!("account {}", number % KEYS)
}

pub async fn write(client: &Client) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(1).config("key.index.enable", "true");
    client.admin().create_topic(topic.config("retention.ms", "-1")).await?;
    let producer = client.producer().compression(Compression::Zstd).build();
    for number in 0..RECORDS {
        drop(producer.enqueue(TOPIC, Record::new(key(number), number.to_string())).await?);
    }
    Ok(producer.close().await?)
}

pub async fn check(client: &Client) -> Result<()> {
    for first in [0, KEYS / 2, KEYS - 1] {
        let history = client.history(TOPIC, key(first)).await?;
        let found: Vec<_> = history.into_iter().map(|record| (record.offset.0, record.value)).collect();
        let numbers = (first..RECORDS).step_by(KEYS as usize);
        let expected: Vec<(u64, Option<bytes::Bytes>)> =
            numbers.map(|number| (number, Some(number.to_string().into()))).collect();
        ensure!(found == expected, "the history of {} is {found:?}", key(first));
    }
    ensure!(client.latest(TOPIC, "no account").await?.is_none());
    Ok(())
}
