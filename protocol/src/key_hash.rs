//! The hashes by which Kafka's clients choose a key's partition.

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

/// A set of hashes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyHashes(u8);

impl KeyHash {
    /// All hashes.
    pub const ALL: [KeyHash; 3] = [KeyHash::Murmur2, KeyHash::Crc32, KeyHash::Fnv1a];

    /// Returns the partition of `key` among `partitions`, which must be at least 1.
    #[inline]
    pub fn partition(self, key: &[u8], partitions: u32) -> PartitionIndex {
        PartitionIndex(self.hash(key) % partitions)
    }

    /// Returns the hash's name, as in the topic setting `key.partitioner`.
    pub fn name(self) -> &'static str {
        match self {
            KeyHash::Murmur2 => "murmur2",
            KeyHash::Crc32 => "crc32",
            KeyHash::Fnv1a => "fnv1a",
        }
    }

    #[inline]
    pub(crate) fn hash(self, key: &[u8]) -> u32 {
        match self {
            KeyHash::Murmur2 => murmur2(key) & 0x7fff_ffff,
            KeyHash::Crc32 => crc32fast::hash(key),
            // Sarama negates a negative remainder of the signed hash.
            KeyHash::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        }
    }
}

impl From<KeyHash> for KeyHashes {
    fn from(hash: KeyHash) -> KeyHashes {
        KeyHashes(1 << hash as u8)
    }
}

impl KeyHashes {
    /// The empty set.
    pub const NONE: KeyHashes = KeyHashes(0);
    /// The set of all hashes.
    pub const ALL: KeyHashes = KeyHashes(0b111);

    /// Reads the result of [`KeyHashes::bits`]. It ignores the hashes of a later release.
    pub fn from_bits(bits: u32) -> KeyHashes {
        KeyHashes(bits as u8 & KeyHashes::ALL.0)
    }

    /// Returns the set as a number: 1 is murmur2, 2 is CRC-32, and 4 is FNV-1a.
    pub fn bits(self) -> u32 {
        self.0.into()
    }

    /// Returns whether the set has no hash.
    pub fn is_empty(self) -> bool {
        self == KeyHashes::NONE
    }

    /// Returns whether the set has all of these hashes.
    #[inline]
    pub fn contains(self, hashes: impl Into<KeyHashes>) -> bool {
        hashes.into().0 & !self.0 == 0
    }

    /// Returns the hashes that both sets have.
    #[must_use]
    pub fn intersection(self, other: KeyHashes) -> KeyHashes {
        KeyHashes(self.0 & other.0)
    }

    /// Returns the hashes that either set has.
    #[must_use]
    pub fn union(self, other: KeyHashes) -> KeyHashes {
        KeyHashes(self.0 | other.0)
    }

    /// Returns the hashes that `other` lacks.
    #[must_use]
    pub fn difference(self, other: KeyHashes) -> KeyHashes {
        KeyHashes(self.0 & !other.0)
    }

    /// Removes a hash.
    pub fn remove(&mut self, hash: KeyHash) {
        self.0 &= !KeyHashes::from(hash).0;
    }

    /// Returns the hashes, in the order of [`KeyHash::ALL`].
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = KeyHash> {
        KeyHash::ALL.into_iter().filter(move |hash| self.contains(*hash))
    }

    /// Returns the set's hash, if it has exactly one.
    pub fn only(self) -> Option<KeyHash> {
        self.iter().find(|hash| self == KeyHashes::from(*hash))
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
}
