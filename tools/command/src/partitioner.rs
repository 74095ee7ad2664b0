//! Puts a key into the partition that the topic's own producers choose, and finds it there.

use clap::ValueEnum;
use futures_util::{StreamExt, TryStreamExt, stream};
use quire_client::{Client, ConsumedRecord, Error, KeyHash, PartitionIndex, TopicPartitioner};

use crate::connect;
use crate::failure::Failure;

/// The lookups of one key that run at once.
const CONCURRENT_LOOKUPS: usize = 16;

/// A partitioner on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HashArg {
    /// As Java's and Quire's producers do
    Murmur2,
    /// As librdkafka does
    Crc32,
    /// As Sarama does
    Fnv1a,
}

impl From<HashArg> for KeyHash {
    fn from(arg: HashArg) -> KeyHash {
        match arg {
            HashArg::Murmur2 => KeyHash::Murmur2,
            HashArg::Crc32 => KeyHash::Crc32,
            HashArg::Fnv1a => KeyHash::Fnv1a,
        }
    }
}

/// Asks the topic's leaders for its partitioner.
///
/// # Errors
/// If the topic does not exist, or none of its leaders responds.
pub async fn find(client: &Client, topic: &str) -> Result<TopicPartitioner, Failure> {
    client.topic_partitioner(topic).await.map_err(|error| connect::existing_topic_failure(topic, error))
}

/// Names a hash and the clients that use it.
pub fn describe(hash: KeyHash) -> &'static str {
    match hash {
        KeyHash::Murmur2 => "murmur2, as Java's and Quire's producers choose it",
        KeyHash::Crc32 => "crc32, as librdkafka chooses it",
        KeyHash::Fnv1a => "fnv1a, as Sarama chooses it",
    }
}

/// Returns the failure of a write to a topic whose partitioner is unknown. The caller adds how to choose one.
pub fn unknown_failure(topic: &str) -> Failure {
    Failure::usage(format!(
        "the keys of \"{topic}\" follow none of the known partitioners, so a key's partition is unknown"
    ))
}

/// Returns the key's last record in each of these partitions that has one, oldest first. The topic needs a key index.
///
/// # Errors
/// As [`Client::latest`].
pub async fn last_records(
    client: &Client,
    topic: &str,
    key: &[u8],
    partitions: Vec<PartitionIndex>,
) -> Result<Vec<ConsumedRecord>, Error> {
    let read = |partition| {
        let reader = client.key_reader(topic, key).partition(partition);
        async move { reader.latest().await }
    };
    let found: Vec<_> = stream::iter(partitions).map(read).buffered(CONCURRENT_LOOKUPS).try_collect().await?;

    let mut records = Vec::from_iter(found.into_iter().flatten());
    records.sort_by_key(|record| record.timestamp);
    Ok(records)
}
