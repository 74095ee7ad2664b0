//! Which partition a record goes to.

use std::fmt;
use std::sync::Arc;

use quire_protocol::batch::Record;
use quire_protocol::key_hash::KeyHash;

/// Chooses a record's partition.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Partitioner {
    /// By the [hash that the topic's keys follow](crate::TopicPartitioner::hash), or else by murmur2, as Kafka's Java client does.
    /// Records without a key fill a batch of one partition, then one of the next partition. A partition that rejects records, is slow
    /// or has no leader is avoided while others accept records.
    #[default]
    KeyHash,
    /// Like [`Partitioner::KeyHash`], with this hash in every topic.
    Hash(KeyHash),
    /// One partition after the other, whatever the key.
    RoundRobin,
    /// By a function of the record and the partition count, whose result is taken modulo that count.
    Custom(Arc<PartitionFunction>),
}

/// Maps a record and the topic's partition count to a partition number.
pub type PartitionFunction = dyn Fn(&Record, u32) -> u32 + Send + Sync;

impl fmt::Debug for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Partitioner::KeyHash => "KeyHash",
            Partitioner::Hash(hash) => return write!(f, "Hash({hash:?})"),
            Partitioner::RoundRobin => "RoundRobin",
            Partitioner::Custom(_) => "Custom",
        })
    }
}

/// Where a record may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartitionChoice {
    /// The record must go to this partition.
    Partition(u32),
    /// To the partition whose batch is being filled, or to the next one if that batch is full or was sent.
    Sticky,
    /// The record goes to the next partition in round-robin order.
    Next,
}

impl Partitioner {
    /// Chooses where a record may go among `partitions` partitions, which must be at least 1. `topic_hash` is the producer's choice.
    pub(super) fn choose(&self, record: &Record, partitions: u32, topic_hash: KeyHash) -> PartitionChoice {
        match (self, &record.key) {
            (Partitioner::KeyHash, Some(key)) => {
                PartitionChoice::Partition(topic_hash.partition(key, partitions).0)
            }
            (Partitioner::Hash(hash), Some(key)) => {
                PartitionChoice::Partition(hash.partition(key, partitions).0)
            }
            (Partitioner::KeyHash | Partitioner::Hash(_), None) => PartitionChoice::Sticky,
            (Partitioner::RoundRobin, _) => PartitionChoice::Next,
            (Partitioner::Custom(function), _) => {
                PartitionChoice::Partition(function(record, partitions) % partitions)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partitioner_makes_its_choice() {
        // Kafka's toPositive(murmur2("21")) is 1173551340.
        let keyed = Record { key: Some("21".into()), ..Record::default() };
        let plain = Record::default();
        assert_eq!(
            Partitioner::KeyHash.choose(&keyed, 1000, KeyHash::Murmur2),
            PartitionChoice::Partition(340)
        );
        assert_eq!(Partitioner::KeyHash.choose(&plain, 3, KeyHash::Murmur2), PartitionChoice::Sticky);
        assert_eq!(Partitioner::RoundRobin.choose(&keyed, 3, KeyHash::Murmur2), PartitionChoice::Next);
        let beyond = Partitioner::Custom(Arc::new(|_, count| count + 1));
        assert_eq!(beyond.choose(&plain, 3, KeyHash::Murmur2), PartitionChoice::Partition(1));
    }
}
