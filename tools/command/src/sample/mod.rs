//! The sample flights that the binary contains, for `quire demo` and the console.

use std::io::{BufRead, BufReader};

use flate2::read::GzDecoder;
use quire_client::{Client, NewTopic, Record, Timestamp};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::advice;
use crate::failure::Failure;

/// The name of the sample's topic.
pub const TOPIC: &str = "flights";
/// The number of partitions of the sample's topic.
pub const PARTITIONS: u32 = 8;
/// 11,045 departures of January 2013; `config/samples/README.md` names the source.
const SAMPLE: &[u8] = include_bytes!("flights.ndjson.gz");

#[derive(Deserialize)]
struct Line {
    timestamp: i64,
    key: String,
    value: Box<RawValue>,
}

/// Returns the sample's lines, decompressed.
pub fn lines() -> Box<dyn BufRead + Send> {
    Box::new(BufReader::new(GzDecoder::new(SAMPLE)))
}

/// Returns the sample's records in the order of time.
///
/// # Errors
/// If the binary is damaged.
pub fn records() -> Result<Vec<Record>, Failure> {
    let record = |line: Line| {
        Record::new(line.key, line.value.get().to_owned()).with_timestamp(Timestamp(line.timestamp))
    };
    let parsed = lines().lines().map(|line| Ok(record(serde_json::from_str(&line?)?)));
    parsed
        .collect::<std::io::Result<_>>()
        .map_err(|error| Failure::failed(format!("the sample cannot be read: {error}")))
}

/// Returns the sample's topic.
pub fn new_topic() -> NewTopic {
    NewTopic::new(TOPIC).partitions(PARTITIONS)
}

/// Creates the sample's topic and writes the sample to it. Returns the number of records.
///
/// # Errors
/// If the topic exists, the user lacks a permission, or a write fails.
pub async fn load(client: &Client) -> Result<u64, Failure> {
    let records = records()?;
    client.admin().create_topic(new_topic()).await?;
    let write = async {
        let (producer, mut deliveries) = (client.producer().build(), Vec::new());
        for record in records {
            deliveries.push(producer.enqueue(TOPIC, record).await?);
        }
        let count = deliveries.len() as u64;
        for delivery in deliveries {
            delivery.await?;
        }
        Ok(count)
    };
    write.await.map_err(|failure: Failure| {
        failure.hint(format!(
            "the sample is incomplete; before you load it again: {}",
            advice!("topic delete {}", TOPIC)
        ))
    })
}
