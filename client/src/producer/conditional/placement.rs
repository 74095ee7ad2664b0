//! Checks that a condition on a key is tested in the partition that has the key.
//!
//! The broker tests a condition in one partition. If the topic's other producers use another partitioner, `no_record` would hold there
//! for a key that exists. Such an append is refused and not redirected, because the producer's `send` keeps its own partitioner, and
//! the key's records would then be in two partitions.

use std::time::Duration;

use bytes::Bytes;
use quire_protocol::key_hash::KeyHash;
use quire_protocol::{ErrorCode, PartitionIndex};

use crate::client::Client;
use crate::error::Error;
use crate::metadata::TopicMetadata;
use crate::topic_partitioner::TopicPartitioner;

/// A condition's key, and the partition that the producer has chosen for it.
#[derive(Debug)]
pub(in crate::producer) struct KeyPlacement<'a> {
    pub client: &'a Client,
    pub topic: &'a TopicMetadata,
    pub key: &'a Bytes,
    pub partition: PartitionIndex,
    /// Whether the program has its own partition function.
    pub is_custom: bool,
}

impl KeyPlacement<'_> {
    /// Fails if reads find the key in another partition, or if the key is new and the topic's keys clearly follow another hash.
    ///
    /// `may_be_absent` is false if the broker will confirm that the chosen partition has the key.
    pub(in crate::producer) async fn check(
        &self,
        may_be_absent: bool,
        time_max: Duration,
    ) -> Result<(), Error> {
        let found = self.client.cached_partitioner(self.topic).await;
        let is_only_candidate = found.partitions_of(self.key) == [self.partition];
        // A read also looks in murmur2's partition if the key is absent from the others.
        if is_only_candidate && (!may_be_absent || self.partition_by(KeyHash::Murmur2) == self.partition) {
            return Ok(());
        }
        // Otherwise each append to a topic with a custom partitioner would search all partitions.
        if self.is_custom && found.has_enough_keys() && found.clear_hash().is_none() {
            return Ok(());
        }

        let reader = self.client.key_reader(&self.topic.name, self.key).retry_timeout(time_max);
        match reader.latest().await {
            Ok(Some(last)) if last.partition == self.partition => Ok(()),
            Ok(Some(last)) => Err(self.misplaced_error(&found, last.partition)),
            Ok(None) => self.check_hash(&found),
            // A conditional append needs only the permission to produce.
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => {
                self.check_without_reading(found).await
            }
            Err(error) => Err(error),
        }
    }

    fn check_hash(&self, found: &TopicPartitioner) -> Result<(), Error> {
        match found.clear_hash().map(|hash| self.partition_by(hash)) {
            Some(partition) if partition != self.partition => Err(self.misplaced_error(found, partition)),
            _ => Ok(()),
        }
    }

    async fn check_without_reading(&self, mut found: TopicPartitioner) -> Result<(), Error> {
        // Another producer may have written the topic's first keys since the sample.
        if !found.has_enough_keys() {
            found = self.client.topic_partitioner(&self.topic.name).await?;
        }
        self.check_hash(&found)?;
        if self.is_custom || found.explains(self.key, self.partition) {
            return Ok(());
        }
        Err(Error::InvalidRequest(format!(
            "the keys of \"{}\" do not follow this producer's partitioner, and this user may not consume the topic to find the key; \
             name the key's partition with Condition::in_partition",
            self.topic.name
        )))
    }

    fn partition_by(&self, hash: KeyHash) -> PartitionIndex {
        hash.partition(self.key, self.topic.partitions())
    }

    fn misplaced_error(&self, found: &TopicPartitioner, actual: PartitionIndex) -> Error {
        let (topic, chosen) = (&self.topic.name, self.partition);
        let Some(hash) = found.clear_hash().filter(|hash| self.partition_by(*hash) == actual) else {
            return Error::InvalidRequest(format!(
                "the key's last record is in partition {actual} of \"{topic}\", but this producer's partitioner chooses partition \
                 {chosen}; give all producers the same partitioner, or name the partition with Condition::in_partition"
            ));
        };
        let clients = match hash {
            KeyHash::Murmur2 => "Java's client",
            KeyHash::Crc32 => "librdkafka",
            KeyHash::Fnv1a => "Sarama",
        };
        Error::InvalidRequest(format!(
            "the keys of \"{topic}\" follow the partitioner of {clients}, which puts this key into partition {actual}, but this \
             producer chooses partition {chosen}; build the producer with .partitioner(Partitioner::Hash(KeyHash::{hash:?}))"
        ))
    }
}
