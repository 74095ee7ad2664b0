//! The offset map: the last offset of each key, in bounded memory.
//!
//! Keys are identified by a seeded 128-bit hash ([`KeyHasher`]), so producers cannot craft collisions and
//! every entry has the same size.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};

use quire_protocol::batch::{BatchHeader, Compactable, KeyHasher};
use quire_protocol::ids::Offset;

#[derive(Debug)]
pub(super) struct OffsetMap {
    hasher: KeyHasher,
    last: HashMap<KeyHash, Offset, BuildHasherDefault<IdentityHasher>>,
    keys_max: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyHash([u64; 2]);

impl Hash for KeyHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0[0]);
    }
}

#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        let word = bytes.first_chunk().copied().unwrap_or_default();
        self.0 = u64::from_le_bytes(word);
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = word;
    }
}

impl OffsetMap {
    pub(super) fn new(keys_max: usize) -> OffsetMap {
        OffsetMap { hasher: KeyHasher::new(random_seed()), last: HashMap::default(), keys_max }
    }

    /// Whether the keys of `records` more records might not fit. The first batch always fits.
    pub(super) fn is_full(&self, records: u32) -> bool {
        !self.last.is_empty() && self.last.len() + records as usize > self.keys_max
    }

    /// Adds the keys of a committed batch. A marker's key is its outcome, and is not added.
    pub(super) fn add_batch(&mut self, header: &BatchHeader, batch: &[u8]) {
        if header.is_control {
            return;
        }
        // A batch with malformed records is kept unchanged, and replaces nothing.
        let Ok(opened) = Compactable::open(header, batch) else { return };
        opened.each_key(|record| {
            let offset = Offset(header.base_offset.0 + u64::from(record.offset_delta));
            if let Some(key) = record.key {
                self.last.insert(KeyHash(self.hasher.hash(key)), offset);
            }
        });
    }

    pub(super) fn has_later_record(&self, key: &[u8], offset: Offset) -> bool {
        self.last.get(&KeyHash(self.hasher.hash(key))).is_some_and(|last| *last > offset)
    }
}

/// Returns a random seed from the standard library's hash map keys.
fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    for (number, word) in seed.as_chunks_mut().0.iter_mut().enumerate() {
        *word = RandomState::new().hash_one(number).to_le_bytes();
    }
    seed
}
