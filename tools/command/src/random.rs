//! Reproducible record contents: the same seed gives the same records.

use quire_protocol::rng::SplitMix64;

/// Returns the random number at `index` in the sequence of `seed`, in constant time.
pub fn hash(seed: u64, index: u64) -> u64 {
    SplitMix64::nth(seed, index)
}

/// Returns `length` random bytes, which no codec can compress.
pub fn incompressible(length: usize, seed: u64) -> Vec<u8> {
    let words = (0..length.div_ceil(8) as u64).flat_map(|index| hash(seed, index).to_le_bytes());
    let mut bytes: Vec<u8> = words.collect();
    bytes.truncate(length);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_gives_the_published_splitmix64_sequence() {
        let first: Vec<u64> = (0..3).map(|index| hash(0, index)).collect();
        assert_eq!(first, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);
    }

    #[test]
    fn bytes_are_incompressible_and_depend_on_the_seed() {
        let bytes = incompressible(100_001, 7);
        assert_eq!(bytes.len(), 100_001);
        assert_eq!(bytes, incompressible(100_001, 7));
        assert_ne!(bytes, incompressible(100_001, 8));
        let compressed = zstd::bulk::compress(&bytes, 3).expect("it compresses into memory");
        assert!(compressed.len() >= bytes.len(), "{}", compressed.len());
    }
}
