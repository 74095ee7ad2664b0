//! Checks that a condition on a key is tested in the only partition that has the key.
//!
//! The broker tests a condition in one partition, so `no_record` would hold there for a key that exists in another. Such an append is
//! refused and not redirected, because the producer's `send` keeps its partitioner, and the key's records would then be in two partitions.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::Placement;
use quire_protocol::{ErrorCode, PartitionIndex};

use crate::client::Client;
use crate::error::Error;
use crate::metadata::TopicMetadata;

pub(super) const CONCURRENT_LOOKUPS: usize = 16;

/// A condition's key, and the partition that the producer has chosen for it.
#[derive(Debug)]
pub(in crate::producer) struct KeyPlacement<'a> {
    pub client: &'a Client,
    pub topic: &'a TopicMetadata,
    pub key: &'a Bytes,
    pub partition: PartitionIndex,
    /// `None` if the program has its own partition function.
    pub hash: Option<KeyHash>,
}

/// Returns the facts on which the check rests. The leader confirms them. If the producer's hash fits every key, no other hash matters.
pub(in crate::producer) fn relied_on(topic: &TopicMetadata, hash: Option<KeyHash>) -> Placement {
    let fitting = topic.partitioner.hashes();
    let hashes = hash.map(KeyHashes::from).filter(|own| fitting.contains(*own)).unwrap_or(fitting);
    Placement { partitions: topic.partitions(), hashes }
}

impl KeyPlacement<'_> {
    /// Fails if the topic's keys follow another hash, or if another partition has the key.
    pub(in crate::producer) async fn check(&self, time_max: Duration) -> Result<(), Error> {
        self.check_hash()?;

        let mut others =
            self.topic.partitioner.partitions_by(self.key, relied_on(self.topic, self.hash).hashes);
        others.retain(|other| *other != self.partition);
        let look_up = |partition| {
            let reader = self
                .client
                .key_reader(&self.topic.name, self.key)
                .partition(partition)
                .retry_timeout(time_max);
            async move { reader.latest().await }
        };
        let found =
            stream::iter(others).map(look_up).buffered(CONCURRENT_LOOKUPS).try_collect::<Vec<_>>().await;

        let (topic, chosen) = (&self.topic.name, self.partition);
        let message = match found.map(|found| found.into_iter().flatten().next()) {
            Ok(None) => return Ok(()),
            Ok(Some(last)) => format!(
                "the key has records in partition {} of \"{topic}\", but this producer chooses partition {chosen}, and a condition \
                 covers one partition; name the partition that counts with Condition::in_partition",
                last.partition
            ),
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => format!(
                "the key can be in several partitions of \"{topic}\", and this user may not consume the topic to find it; \
                 name the key's partition with Condition::in_partition"
            ),
            Err(error) => return Err(error),
        };
        Err(Error::InvalidRequest(message))
    }

    /// The first keys of a custom partitioner can fit a hash by chance, so they do not bind it.
    fn check_hash(&self) -> Result<(), Error> {
        let found = &self.topic.partitioner;
        let Some(hash) = found.hash().filter(|_| found.has_keys() && self.hash.is_some()) else {
            return Ok(());
        };
        let (topic, chosen) = (&self.topic.name, self.partition);
        let actual = hash.partition(self.key, self.topic.partitions());
        if actual == chosen {
            return Ok(());
        }

        let clients = match hash {
            KeyHash::Murmur2 => "Java's client",
            KeyHash::Crc32 => "librdkafka",
            KeyHash::Fnv1a => "Sarama",
        };
        Err(Error::InvalidRequest(format!(
            "the keys of \"{topic}\" follow the partitioner of {clients}, which puts this key into partition {actual}, but this \
             producer chooses partition {chosen}; build the producer with .partitioner(Partitioner::Hash(KeyHash::{hash:?}))"
        )))
    }
}
