//! Committed and aborted transactions in a fixture, and one that was open when the brokers stopped.

use anyhow::{Result, bail, ensure};
use quire_client::{
    Client, IsolationLevel, NewTopic, PartitionIndex, Position, Record, Transaction, TransactionalProducer,
};
use quire_test_support::eventually;

use super::PARTITIONS;

pub const TOPIC: &str = "transfers";
const TRANSACTIONAL_ID: &str = "teller";
/// The value of the transactions that [`check`] commits.
const LATER: &str = "later";

/// Begins a transaction that writes `value` to every partition.
async fn begin<'a>(producer: &'a mut TransactionalProducer, value: &'static str) -> Result<Transaction<'a>> {
    let transaction = producer.transaction().await?;
    for partition in 0..PARTITIONS {
        transaction.send_to(TOPIC, PartitionIndex(partition), Record::new("key", value)).await?;
    }
    Ok(transaction)
}

/// Returns the producer whose transaction is open. Keep it until the brokers have stopped.
pub async fn write(client: &Client) -> Result<TransactionalProducer> {
    client
        .admin()
        .create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).config("retention.ms", "-1"))
        .await?;
    let mut producer = client.producer().transactional(TRANSACTIONAL_ID).start().await?;
    begin(&mut producer, "first").await?.commit().await?;
    begin(&mut producer, "aborted").await?.abort().await?;
    begin(&mut producer, "second").await?.commit().await?;
    // Dropping a transaction would abort it.
    std::mem::forget(begin(&mut producer, "open").await?);
    Ok(producer)
}

/// Ends the open transaction, commits another one, and reads every partition.
pub async fn check(client: &Client) -> Result<()> {
    let mut producer = client.producer().transactional(TRANSACTIONAL_ID).start().await?;
    begin(&mut producer, LATER).await?.commit().await?;
    producer.close().await?;
    for partition in (0..PARTITIONS).map(PartitionIndex) {
        // A commit is acknowledged before its markers are written.
        let committed =
            eventually(async || read(client, partition, IsolationLevel::ReadCommitted).await).await?;
        ensure!(committed == ["first", "second"], "partition {partition} has committed {committed:?}");
        let all = read(client, partition, IsolationLevel::ReadUncommitted).await?;
        ensure!(all == ["first", "aborted", "second", "open"], "partition {partition} has {all:?}");
    }
    Ok(())
}

/// Returns the values before the first [`LATER`], and fails if that is not readable.
async fn read(client: &Client, partition: PartitionIndex, isolation: IsolationLevel) -> Result<Vec<String>> {
    let consumer = client.consumer().topic(TOPIC).partitions([partition]).isolation_level(isolation);
    let mut consumer = consumer.from(Position::Beginning).until(Position::End).build().await?;
    let mut values = Vec::new();
    while let Some(record) = consumer.next().await {
        match record?.value_str().unwrap_or_default() {
            LATER => return Ok(values),
            value => values.push(value.to_owned()),
        }
    }
    bail!("partition {partition} ends after {values:?}")
}
