//! Finds the hashes that fit a dump's keys, and chooses their partitions as `replay --into` does for a topic's.
//!
//! A dump names each record's partition, but not its topic's partition count. So a hash fits if any one count gives every key its
//! partition.

use std::collections::HashSet;

use bytes::Bytes;
use quire_client::KeyHash;
use quire_protocol::limits;

use quire_command::record_input::InputRecord;

/// If all keys are in partition 0, fewer than this many can fit a hash by chance, although their topic had one partition.
const TELLING_KEYS: usize = 64;

/// The facts about a dump's keys.
pub(super) struct DumpLayout {
    /// The hashes and partition counts that fit every key, in the order of [`KeyHash::ALL`].
    fitting: Vec<(KeyHash, u32)>,
    highest_partition: u32,
    /// At most [`TELLING_KEYS`].
    first_keys: HashSet<Bytes>,
}

/// The facts about the keys of the topic that gets the dump.
pub(super) struct Destination {
    pub(super) partitions: u32,
    /// The hashes that fit every key. `None` if the topic never had a key.
    pub(super) fitting: Option<Vec<KeyHash>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Hash(KeyHash),
    /// Each key keeps the partition that it has in the dump.
    Keep,
    Disagreement {
        dump: KeyHash,
        topic: KeyHash,
    },
    Unknown,
}

impl DumpLayout {
    pub(super) fn new() -> DumpLayout {
        let with_counts = |hash| (2..=limits::TOPIC_PARTITIONS_MAX).map(move |count| (hash, count));
        DumpLayout {
            fitting: KeyHash::ALL.into_iter().flat_map(with_counts).collect(),
            highest_partition: 0,
            first_keys: HashSet::new(),
        }
    }

    pub(super) fn add(&mut self, input: &InputRecord) {
        if let (Some(key), Some(partition)) = (&input.record.key, input.original_partition) {
            self.add_key(key, partition);
        }
    }

    fn add_key(&mut self, key: &Bytes, partition: u32) {
        // librdkafka gives an empty key any partition.
        if key.is_empty() {
            return;
        }

        self.fitting.retain(|(hash, count)| hash.partition(key, *count).0 == partition);
        self.highest_partition = self.highest_partition.max(partition);
        if self.first_keys.len() < TELLING_KEYS {
            self.first_keys.insert(key.clone());
        }
    }

    /// Returns the hashes that fit every key. Returns `None` if the dump's topic may have had one partition, or no keys.
    pub(super) fn hashes(&self) -> Option<Vec<KeyHash>> {
        if self.highest_partition == 0 && (self.first_keys.len() < TELLING_KEYS || self.fitting.is_empty()) {
            return None;
        }

        let mut hashes = Vec::from_iter(self.fitting.iter().map(|(hash, _)| *hash));
        hashes.dedup();
        Some(hashes)
    }

    /// Returns a hash that fits the dump, if this one does not.
    pub(super) fn contradicts(&self, chosen: KeyHash) -> Option<KeyHash> {
        if self.fitting.iter().any(|(hash, _)| *hash == chosen) {
            return None;
        }
        self.hashes()?.first().copied()
    }

    pub(super) fn choose(&self, destination: &Destination, can_keep: bool) -> Choice {
        let hashes = self.hashes().unwrap_or_default();
        let keeps = can_keep && self.highest_partition.checked_add(1) == Some(destination.partitions);
        let Some(fitting) = &destination.fitting else {
            return match hashes.first() {
                Some(hash) => Choice::Hash(*hash),
                None if keeps => Choice::Keep,
                None => Choice::Hash(KeyHash::Murmur2),
            };
        };

        if let [topic] = fitting[..] {
            return self
                .contradicts(topic)
                .map_or(Choice::Hash(topic), |dump| Choice::Disagreement { dump, topic });
        }
        match hashes[..] {
            [hash] if fitting.contains(&hash) => Choice::Hash(hash),
            _ if keeps => Choice::Keep,
            _ => Choice::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyHash::{Crc32, Fnv1a, Murmur2};

    fn layout(place: impl Fn(u32, &[u8]) -> Option<u32>) -> DumpLayout {
        let mut layout = DumpLayout::new();
        for number in 0..1000 {
            let key = Bytes::from(format!("key-{number}"));
            if let Some(partition) = place(number, &key) {
                layout.add_key(&key, partition);
            }
        }
        layout
    }

    #[test]
    fn a_dump_is_placed_as_a_replay_of_its_topic() {
        let crc32 = layout(|_, key| Some(Crc32.partition(key, 6).0));
        let first_partition = layout(|_, key| (Crc32.partition(key, 6).0 == 0).then_some(0));
        let custom = layout(|number, _| Some(number % 6));
        let single = layout(|_, _| Some(0));
        let disagreement = Choice::Disagreement { dump: Crc32, topic: Murmur2 };
        let cases = [
            (&crc32, 6, None, Choice::Hash(Crc32)),
            (&crc32, 4, None, Choice::Hash(Crc32)),
            (&crc32, 4, Some(vec![Crc32]), Choice::Hash(Crc32)),
            (&crc32, 4, Some(vec![Murmur2, Crc32]), Choice::Hash(Crc32)),
            (&crc32, 6, Some(vec![Murmur2]), disagreement),
            (&crc32, 6, Some(vec![]), Choice::Keep),
            (&crc32, 4, Some(vec![]), Choice::Unknown),
            (&first_partition, 6, Some(vec![Murmur2]), disagreement),
            (&custom, 6, None, Choice::Keep),
            (&custom, 4, None, Choice::Hash(Murmur2)),
            (&custom, 6, Some(vec![Fnv1a]), Choice::Hash(Fnv1a)),
            (&single, 6, None, Choice::Hash(Murmur2)),
            (&single, 6, Some(vec![Fnv1a]), Choice::Hash(Fnv1a)),
        ];
        for (index, (layout, partitions, fitting, expected)) in cases.into_iter().enumerate() {
            assert_eq!(layout.choose(&Destination { partitions, fitting }, true), expected, "case {index}");
        }
        assert_eq!(
            custom.choose(&Destination { partitions: 6, fitting: None }, false),
            Choice::Hash(Murmur2)
        );
    }
}
