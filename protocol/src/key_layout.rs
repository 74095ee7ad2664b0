//! Where a topic's keys are: the hashes that fit every keyed record, and the partition counts that the topic has had.
//!
//! A record fits a hash by any of those counts, because producers use the old count for minutes after a growth. An empty key counts as no
//! key, because librdkafka gives it any partition.

use std::num::NonZeroU32;
use std::sync::Arc;

use crate::ids::PartitionIndex;
use crate::key_hash::{KeyHash, KeyHashes};
use crate::limits;

/// The bits below this one hold a [`Placement`]'s partition count.
const HASHES_SHIFT: u32 = 29;
const _: () = assert!(limits::TOPIC_PARTITIONS_MAX < 1 << HASHES_SHIFT);

/// The stored facts about a topic's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyLayout {
    /// The hashes that fit every keyed record. The set only shrinks.
    pub hashes: KeyHashes,
    /// Whether the topic has had a keyed record while it had several partitions.
    pub has_keys: bool,
    /// The partition counts before the present one, in ascending order.
    pub earlier_counts: Arc<[u32]>,
}

/// Checks the keys of one partition against a layout.
#[derive(Debug, Clone)]
pub struct KeyCheck {
    /// The layout, with the keys that were added.
    pub layout: KeyLayout,
    /// The topic's partition count.
    pub partitions: u32,
    partition: PartitionIndex,
}

/// The facts by which a client has chosen a key's partitions. A broker whose metadata differs refuses the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placement {
    /// The topic's partition count.
    pub partitions: u32,
    /// The client relies on each of these hashes to fit every key.
    pub hashes: KeyHashes,
}

impl Default for KeyLayout {
    /// Returns the layout of a new topic.
    fn default() -> KeyLayout {
        KeyLayout { hashes: KeyHashes::ALL, has_keys: false, earlier_counts: Arc::default() }
    }
}

impl KeyLayout {
    /// Returns the hash for a new record, if the keys decide it. A topic that never had a key takes murmur2.
    pub fn hash(&self) -> Option<KeyHash> {
        if self.has_keys { self.hashes.only() } else { Some(KeyHash::Murmur2) }
    }

    /// Returns the partitions that can have a key, in ascending order, if `hashes` fit every key. Without a hash, those are all.
    pub fn partitions_of(&self, key: &[u8], hashes: KeyHashes, partitions: u32) -> Vec<PartitionIndex> {
        if hashes.is_empty() || key.is_empty() {
            return (0..partitions).map(PartitionIndex).collect();
        }

        let counts = || self.earlier_counts.iter().copied().chain([partitions]);
        let mut found = Vec::from_iter(
            hashes.iter().flat_map(|hash| counts().map(move |count| hash.partition(key, count))),
        );
        found.sort();
        found.dedup();
        found
    }

    /// Returns whether `self` has everything that a check has found.
    pub fn covers(&self, found: &KeyLayout) -> bool {
        found.hashes.contains(self.hashes) && (self.has_keys || !found.has_keys)
    }
}

impl KeyCheck {
    /// Starts a check of one of a topic's `partitions`.
    pub fn new(layout: KeyLayout, partition: PartitionIndex, partitions: u32) -> KeyCheck {
        KeyCheck { layout, partitions, partition }
    }

    /// Removes the hashes that would not put this key into the partition.
    #[inline]
    pub fn add(&mut self, key: &[u8]) {
        if key.is_empty() {
            return;
        }

        self.layout.has_keys = true;
        for hash in self.layout.hashes.iter() {
            let value = hash.hash(key);
            let fits = |count: &u32| value % count == self.partition.0;
            if !fits(&self.partitions) && !self.layout.earlier_counts.iter().any(fits) {
                self.layout.hashes.remove(hash);
            }
        }
    }
}

impl Placement {
    /// Returns the field `partition count` of a request. The hashes are its three highest bits.
    pub fn encode(self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.partitions | self.hashes.bits() << HASHES_SHIFT)
    }

    /// Reads the result of [`Placement::encode`].
    pub fn decode(field: NonZeroU32) -> Placement {
        let hashes = KeyHashes::from_bits(field.get() >> HASHES_SHIFT);
        Placement { partitions: field.get() % (1 << HASHES_SHIFT), hashes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> impl Iterator<Item = Vec<u8>> {
        (0..200).map(|number| format!("key-{number}").into_bytes())
    }

    /// Returns the layout after `place` has written all keys to a topic that has grown from 4 to 6 and then to 7 partitions.
    fn layout_after(place: impl Fn(usize, &[u8]) -> PartitionIndex) -> KeyLayout {
        let mut layout = KeyLayout { earlier_counts: [4, 6].into(), ..KeyLayout::default() };
        for (number, key) in keys().enumerate() {
            let mut check = KeyCheck::new(layout.clone(), place(number, &key), 7);
            check.add(&key);
            assert!(check.layout.covers(&layout), "the set only shrinks");
            layout = check.layout;
        }

        for (number, key) in keys().enumerate() {
            assert!(layout.partitions_of(&key, layout.hashes, 7).contains(&place(number, &key)));
        }
        layout
    }

    #[test]
    fn a_hash_fits_by_any_count_that_the_topic_has_had() {
        for hash in KeyHash::ALL {
            assert_eq!(
                layout_after(|number, key| hash.partition(key, [4, 6, 7][number % 3])).hash(),
                Some(hash)
            );
        }
    }

    #[test]
    fn keys_of_two_hashes_can_be_anywhere() {
        let layout = layout_after(|number, key| KeyHash::ALL[number % 2].partition(key, 7));
        assert_eq!((layout.hash(), layout.partitions_of(b"key", layout.hashes, 7).len()), (None, 7));
    }

    #[test]
    fn an_empty_key_is_no_evidence_and_can_be_anywhere() {
        let mut check = KeyCheck::new(KeyLayout::default(), PartitionIndex(3), 7);
        check.add(b"");
        assert_eq!(check.layout, KeyLayout::default());
        assert_eq!(check.layout.partitions_of(b"", KeyHashes::ALL, 7).len(), 7);
    }

    #[test]
    fn a_placement_without_hashes_is_the_plain_count() {
        let plain = Placement { partitions: 12, hashes: KeyHashes::NONE };
        assert_eq!(plain.encode(), NonZeroU32::new(12));
        let placed = Placement { hashes: KeyHashes::ALL, ..plain };
        assert_eq!(placed.encode().map(Placement::decode), Some(placed));
    }
}
