//! The last records of a compacted partition's keys, in bounded memory.
//!
//! A full table moves its entries to temporary files, split by four bits of the key's hash. Each file is later read into a
//! table of its own, which splits by the next four bits. The files hold no keys or values.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use super::records::{Difference, KeyState};

/// A table with this many keys takes 6 MiB.
pub(super) const KEYS_IN_MEMORY: usize = 100_000;
const SPLIT_BITS: u32 = 4;
const FILES: usize = 1 << SPLIT_BITS;

pub(super) struct KeyTable {
    hashers: [RandomState; 2],
    capacity: usize,
    /// Each key's state, and whether the key has a record after the compared offsets.
    entries: HashMap<u128, (KeyState, bool)>,
    files: Vec<BufWriter<File>>,
}

/// The keys whose last values differ.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct DifferingKeys {
    pub first: Option<Difference>,
    /// Keys that cannot be compared, because a record after the compared offsets may have replaced their value.
    pub rewritten: u64,
}

impl KeyTable {
    pub(super) fn new(capacity: usize) -> KeyTable {
        KeyTable { hashers: Default::default(), capacity, entries: HashMap::new(), files: Vec::new() }
    }

    pub(super) fn add(&mut self, key: &[u8], state: KeyState) -> io::Result<()> {
        self.merge(self.hash(key), state, false)
    }

    /// Notes that the key has a record after the compared offsets.
    pub(super) fn add_rewritten(&mut self, key: &[u8]) -> io::Result<()> {
        self.merge(self.hash(key), KeyState::default(), true)
    }

    pub(super) fn finish(self) -> io::Result<DifferingKeys> {
        let mut found = DifferingKeys::default();
        self.collect_into(&mut found).map(|()| found)
    }

    fn hash(&self, key: &[u8]) -> u128 {
        u128::from(self.hashers[0].hash_one(key)) << 64 | u128::from(self.hashers[1].hash_one(key))
    }

    fn merge(&mut self, hash: u128, state: KeyState, is_rewritten: bool) -> io::Result<()> {
        let entry = self.entries.entry(hash).or_default();
        entry.0.merge(state);
        entry.1 |= is_rewritten;
        if self.entries.len() > self.capacity { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        while self.files.len() < FILES {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        for (hash, (state, is_rewritten)) in self.entries.drain() {
            let file = &mut self.files[hash as usize % FILES];
            file.write_all(&(hash >> SPLIT_BITS).to_le_bytes())?;
            file.write_all(&state.source.to_le_bytes())?;
            file.write_all(&state.mirror.to_le_bytes())?;
            file.write_all(&[is_rewritten.into()])?;
        }
        Ok(())
    }

    fn collect_into(mut self, found: &mut DifferingKeys) -> io::Result<()> {
        if !self.files.is_empty() {
            self.spill()?;
        }
        for (state, is_rewritten) in self.entries.into_values() {
            let Some(difference) = state.difference() else { continue };
            if is_rewritten {
                found.rewritten += 1;
            } else if found.first.as_ref().is_none_or(|first| difference.offset < first.offset) {
                found.first = Some(difference);
            }
        }
        for file in self.files {
            let mut file = BufReader::new(file.into_inner()?);
            file.rewind()?;
            let mut table = KeyTable::new(self.capacity);
            while !file.fill_buf()?.is_empty() {
                let hash = u128::from_le_bytes(read_array(&mut file)?);
                let source = u64::from_le_bytes(read_array(&mut file)?);
                let mirror = u64::from_le_bytes(read_array(&mut file)?);
                let [is_rewritten] = read_array(&mut file)?;
                table.merge(hash, KeyState { source, mirror }, is_rewritten == 1)?;
            }
            table.collect_into(found)?;
        }
        Ok(())
    }
}

fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}
