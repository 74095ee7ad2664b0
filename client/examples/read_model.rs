//! Rebuilds a read model from a time, and then keeps it current. The model counts the records of each key.
//!
//! With a broker running (`quire dev`): `cargo run -p quire-client --example read_model -- flights 2013-01-08`

use std::collections::HashMap;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use quire_client::{Client, ConsumedRecord, Position, Profile, Timestamp};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (topic, time) = arguments.next().zip(arguments.next()).context("usage: read_model TOPIC TIME")?;
    let now = Timestamp(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64);
    let Position::Timestamp(since) = Position::parse(&time, now)? else { bail!("{time} is not a time") };

    // One consumer reads the history and then the live records, so no record can fall between the two.
    let client = Client::connect_with(Profile::load(None)?).await?;
    let mut consumer =
        client.consumer().topic(topic).from(Position::Timestamp(since)).follow(true).build().await?;

    let mut counts = HashMap::<String, u64>::new();
    let mut apply = |batch: Vec<ConsumedRecord>| {
        // A consumer without an end also returns the older records that arrived late.
        for record in batch.iter().filter(|record| record.timestamp >= since) {
            let key = record.key_str().unwrap_or_default();
            let count = counts.entry(key.to_owned()).or_default();
            *count += 1;
            println!("{key} {count}");
        }
    };

    // If retention has deleted a part of the history, this fails instead of building a wrong model.
    while let Some(batch) = consumer.catch_up(500).await? {
        apply(batch);
    }
    eprintln!("the model is current");
    while let Some(batch) = consumer.next_batch(500).await? {
        apply(batch);
    }
    Ok(())
}
