//! Sends records and prints where they were appended.
//!
//! With a broker running (`quire dev`) and a topic (`quire topic create flights`):
//! `cargo run -p quire-client --example produce -- flights`

use std::time::Duration;

use anyhow::Context;
use quire_client::{Client, Compression, Record};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let topic = std::env::args().nth(1).context("usage: produce TOPIC")?;
    let client = Client::builder().wait_for_broker(Duration::from_secs(30)).connect().await?;
    let producer = client.producer().compression(Compression::Zstd).build();

    // One record, acknowledged before the next line runs.
    let record = Record::new("N14228", "departed").with_header("carrier", "UA");
    let sent = producer.send(&topic, record).await?;
    println!("partition {} offset {} at {}", sent.partition, sent.offset, sent.append_time);

    // Many records: handed over as fast as there is memory, acknowledged in batches.
    let mut deliveries = Vec::new();
    for number in 0..10_000 {
        let record = Record::from_value(format!("event {number}"));
        deliveries.push(producer.enqueue(&topic, record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    let stats = producer.stats();
    println!("{} on disk, {} retried", stats.sent, stats.retried);

    producer.close().await?;
    client.close().await;
    Ok(())
}
