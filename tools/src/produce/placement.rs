//! Chooses the partitions of keys as the topic's other producers do.

use quire_client::{Client, ErrorCode, KeyHash, PartitionIndex, Partitioner, TopicPartitioner};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::output;
use quire_command::partitioner;

use super::{Input, ProduceArgs};

pub(super) struct KeyPlacement {
    /// `None` if no known hash fits the topic's keys.
    hash: Option<KeyHash>,
    /// `None` unless the topic was asked.
    found: Option<TopicPartitioner>,
}

impl KeyPlacement {
    /// Asks the topic, unless the flags decide, or the input cannot have keys.
    pub(super) async fn find(client: &Client, args: &ProduceArgs) -> Result<KeyPlacement, Failure> {
        let may_have_keys =
            args.given.has_key() || args.key_separator.is_some() || args.input != Input::Lines;
        let is_decided = args.partition.is_some() || args.keep_partitions || args.partitioner.is_some();
        if is_decided || !may_have_keys {
            return Ok(KeyPlacement {
                hash: Some(args.partitioner.map(KeyHash::from).unwrap_or_default()),
                found: None,
            });
        }
        let found = partitioner::find(client, &args.topic).await?;
        Ok(KeyPlacement { hash: found.hash(), found: Some(found) })
    }

    pub(super) fn partitioner(&self) -> Partitioner {
        Partitioner::Hash(self.hash.unwrap_or_default())
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.hash.is_none()
    }

    /// Returns the partition for a condition on this key: the one that has its records. `None` leaves it to the partitioner.
    pub(super) async fn for_condition(
        &self,
        client: &Client,
        topic: &str,
        key: &[u8],
    ) -> Result<Option<PartitionIndex>, Failure> {
        if self.found.as_ref().is_none_or(|found| found.partitions_of(key).len() < 2) {
            return Ok(None);
        }

        let found = match client.key_reader(topic, key).last_records().await {
            // The producer decides whether this write can do without the permission to consume.
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => Vec::new(),
            found => found.map_err(|error| connect::existing_topic_failure(topic, error))?,
        };
        match Vec::from_iter(found.iter().map(|record| record.partition))[..] {
            [] if self.is_unknown() => Err(self.unknown_failure(topic)),
            [] => Ok(None),
            [partition] => Ok(Some(partition)),
            ref several => Err(Failure::failed(format!(
                "nothing written: the key has records in the partitions {}",
                output::list(several)
            ))
            .hint("name the one that counts with --partition N")),
        }
    }

    pub(super) fn unknown_failure(&self, topic: &str) -> Failure {
        let found = self.found.as_ref().expect("only the topic's keys can leave the hash unknown");
        partitioner::unknown_failure(topic, found)
            .hint("or name the partition with --partition N, or a hash for this command with --partitioner")
    }
}
