//! The hashes that fit a topic's keys. The brokers check every keyed record, and store the result in the topic's metadata.

use std::sync::Arc;

use quire_protocol::PartitionIndex;
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::rpc::control;

/// Where a topic's keys are, and where a new one belongs. Returned by [`Client::topic_partitioner`](crate::Client::topic_partitioner).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartitioner {
    partitions: u32,
    /// `None` until the brokers have checked all records.
    layout: Option<KeyLayout>,
    configured: Option<KeyHash>,
}

impl TopicPartitioner {
    pub(crate) fn decode(partitions: u32, keys: Option<control::TopicKeys>) -> TopicPartitioner {
        let keys = keys.unwrap_or_default();
        let earlier_counts: Arc<[u32]> =
            keys.earlier_counts.into_iter().filter(|count| (1..partitions).contains(count)).collect();
        let layout =
            |bits| KeyLayout { hashes: KeyHashes::from_bits(bits), has_keys: keys.has_keys, earlier_counts };
        TopicPartitioner {
            partitions,
            layout: keys.hashes.map(layout),
            configured: KeyHashes::from_bits(keys.configured).only(),
        }
    }

    /// Returns the topic's partition count.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Returns whether the keys of all records were checked. They are not in a mirror, or soon after an upgrade or a restore.
    pub fn is_checked(&self) -> bool {
        self.layout.is_some() || self.partitions == 1
    }

    /// Returns whether the topic may have keys that a hash must fit. A topic with one partition has none.
    pub fn has_keys(&self) -> bool {
        self.partitions > 1 && self.layout.as_ref().is_none_or(|layout| layout.has_keys)
    }

    /// Returns the hashes that fit every key; none if the keys are not checked.
    pub fn fitting_hashes(&self) -> Vec<KeyHash> {
        self.hashes().iter().collect()
    }

    /// Returns the hash that the topic's setting `key.partitioner` names.
    pub fn configured_hash(&self) -> Option<KeyHash> {
        self.configured
    }

    /// Returns the hash for a new record: the configured one, the only one that fits every key, or [`KeyHash::Murmur2`] in a topic that
    /// never had a key. Returns `None` if no hash or several fit, or if the keys are not checked.
    pub fn hash(&self) -> Option<KeyHash> {
        let by_keys = if self.partitions == 1 {
            Some(KeyHash::Murmur2)
        } else {
            self.layout.as_ref().and_then(KeyLayout::hash)
        };
        self.configured.or(by_keys)
    }

    /// Returns the partitions that can have records of this key, in ascending order. Those are all, unless a hash fits every key.
    pub fn partitions_of(&self, key: &[u8]) -> Vec<PartitionIndex> {
        self.partitions_by(key, self.hashes())
    }

    /// As [`TopicPartitioner::partitions_of`], for a caller that relies on only some of the hashes.
    pub(crate) fn partitions_by(&self, key: &[u8], hashes: KeyHashes) -> Vec<PartitionIndex> {
        assert!(self.hashes().contains(hashes), "a key can be anywhere by a hash that does not fit");
        match &self.layout {
            Some(layout) => layout.partitions_of(key, hashes, self.partitions),
            None => (0..self.partitions).map(PartitionIndex).collect(),
        }
    }

    /// Returns the partition counts before the present one; `None` if the keys are not checked.
    pub(crate) fn earlier_counts(&self) -> Option<&[u32]> {
        self.layout.as_ref().map(|layout| &*layout.earlier_counts)
    }

    pub(crate) fn hashes(&self) -> KeyHashes {
        self.layout.as_ref().map_or(KeyHashes::NONE, |layout| layout.hashes)
    }

    /// Returns whether the hash that a producer names can still decide the topic's.
    pub(crate) fn has_several_hashes(&self) -> bool {
        self.partitions > 1 && self.hashes().iter().count() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partitioner(
        partitions: u32,
        hashes: Option<u32>,
        has_keys: bool,
        configured: u32,
    ) -> TopicPartitioner {
        TopicPartitioner::decode(
            partitions,
            Some(control::TopicKeys { hashes, has_keys, earlier_counts: Vec::new(), configured }),
        )
    }

    #[test]
    fn only_stored_facts_decide_the_hash() {
        assert_eq!(partitioner(6, Some(7), false, 0).hash(), Some(KeyHash::Murmur2));
        assert_eq!(partitioner(6, Some(2), true, 0).hash(), Some(KeyHash::Crc32));
        assert_eq!(partitioner(1, None, false, 0).hash(), Some(KeyHash::Murmur2));
        for hashes in [None, Some(0), Some(3)] {
            assert_eq!(partitioner(6, hashes, true, 0).hash(), None, "{hashes:?}");
        }
    }

    #[test]
    fn the_setting_decides_writes_and_not_reads() {
        let found = partitioner(6, Some(0), true, 4);
        assert_eq!((found.hash(), found.partitions_of(b"key").len()), (Some(KeyHash::Fnv1a), 6));
    }
}
