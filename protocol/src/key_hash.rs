//! The hashes by which Kafka's clients choose a key's partition, and the evidence for each of them in a log.

use crate::ids::PartitionIndex;

/// The default partitioner of a family of clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyHash {
    /// Java's client, franz-go, KafkaJS, aiokafka and Quire's own client.
    #[default]
    Murmur2,
    /// librdkafka, and so kcat and Confluent's clients for other languages.
    Crc32,
    /// Sarama.
    Fnv1a,
}

/// How many keys of one partition each hash would have put there. The arrays are in the order of [`KeyHash::ALL`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyHashCounts {
    /// The number of distinct keys that were checked.
    pub keys: u32,
    /// The keys that fit the topic's partition count.
    pub fitting: [u32; 3],
    /// All keys, if one smaller partition count explains those that do not fit. Otherwise the same as `fitting`.
    pub fitting_after_growth: [u32; 3],
}

impl KeyHash {
    /// All hashes. If several fit a topic, the earlier one is preferred.
    pub const ALL: [KeyHash; 3] = [KeyHash::Murmur2, KeyHash::Crc32, KeyHash::Fnv1a];

    /// Returns the partition of `key` among `partitions`, which must be at least 1.
    #[inline]
    pub fn partition(self, key: &[u8], partitions: u32) -> PartitionIndex {
        PartitionIndex(self.hash(key) % partitions)
    }

    #[inline]
    fn hash(self, key: &[u8]) -> u32 {
        match self {
            KeyHash::Murmur2 => murmur2(key) & 0x7fff_ffff,
            KeyHash::Crc32 => crc32fast::hash(key),
            // Sarama negates a negative remainder of the signed hash.
            KeyHash::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        }
    }
}

impl KeyHashCounts {
    /// Checks distinct keys that were found in `partition`, of a topic with `partitions` partitions.
    pub fn of(keys: &[impl AsRef<[u8]>], partition: PartitionIndex, partitions: u32) -> KeyHashCounts {
        let mut counts = KeyHashCounts { keys: keys.len() as u32, ..KeyHashCounts::default() };
        for (index, hash) in KeyHash::ALL.into_iter().enumerate() {
            let hashes = keys.iter().map(|key| hash.hash(key.as_ref()));
            let misfits: Vec<u32> = hashes.filter(|hash| hash % partitions != partition.0).collect();
            counts.fitting[index] = counts.keys - misfits.len() as u32;

            let explains = |earlier: u32| misfits.iter().all(|hash| hash % earlier == partition.0);
            let is_explained = (partition.0 + 1..partitions).any(explains);
            counts.fitting_after_growth[index] =
                if is_explained { counts.keys } else { counts.fitting[index] };
        }
        counts
    }

    /// Adds the counts of another partition.
    pub fn add(&mut self, other: &KeyHashCounts) {
        self.keys = self.keys.saturating_add(other.keys);
        for index in 0..KeyHash::ALL.len() {
            self.fitting[index] = self.fitting[index].saturating_add(other.fitting[index]);
            self.fitting_after_growth[index] =
                self.fitting_after_growth[index].saturating_add(other.fitting_after_growth[index]);
        }
    }
}

/// Murmur2 with the seed that Kafka uses.
fn murmur2(bytes: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    const R: u32 = 24;
    const SEED: u32 = 0x9747_b28c;
    let mut hash = SEED ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> R;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// The 32-bit FNV-1a.
fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_kafkas_clients() {
        // From Kafka's own test of its murmur2.
        let cases: [(&str, i32); 7] = [
            ("21", -973932308),
            ("foobar", -790332482),
            ("a-little-bit-long-string", -985981536),
            ("a-little-bit-longer-string", -1486304829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971),
            ("abc", 479470107),
            ("", 275646681),
        ];
        for (text, expected) in cases {
            assert_eq!(murmur2(text.as_bytes()) as i32, expected, "{text:?}");
        }
    }

    #[test]
    fn other_hashes_have_their_published_check_values() {
        assert_eq!(KeyHash::Crc32.hash(b"123456789"), 0xcbf4_3926);
        assert_eq!(fnv1a(b"foobar"), 0xbf9c_f968);
        assert_eq!(KeyHash::Fnv1a.hash(b"foobar"), 0x4063_0698);
    }

    #[test]
    fn keys_of_an_earlier_partition_count_fit_only_their_own_hash() {
        let all = (0..200).map(|number| format!("key-{number}"));
        let keys = Vec::from_iter(
            all.filter(|key| KeyHash::Crc32.partition(key.as_bytes(), 4) == PartitionIndex(2)),
        );
        let is_complete = |fitting: [u32; 3]| fitting.map(|count| count as usize == keys.len());

        assert_eq!(is_complete(KeyHashCounts::of(&keys, PartitionIndex(2), 4).fitting), [false, true, false]);
        let grown = KeyHashCounts::of(&keys, PartitionIndex(2), 7);
        assert_eq!(is_complete(grown.fitting), [false; 3]);
        assert_eq!(is_complete(grown.fitting_after_growth), [false, true, false]);
    }
}
