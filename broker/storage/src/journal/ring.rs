//! The journal's file: a ring of commits, each a header and entries. See `FORMAT.md`.
//!
//! A *position* counts all bytes since the ring was created. It lies in the file at the position modulo the capacity.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Buf;

use super::entry::{self, Entry};
use crate::disk::{Disk, DiskFile, OpenMode};

/// A search finds commits at multiples of this, where release 0.1.4 starts them (bytes).
pub(super) const SECTOR_BYTES: u64 = 512;
/// A commit ends at a multiple of this (bytes). A power loss can garble the whole block that is being written, so the next commit
/// must not share one with acknowledged records.
pub(super) const BLOCK_BYTES: u64 = 4096;
pub(super) const HEADER_LEN: usize = 28;
/// The largest commit (bytes).
pub(super) const COMMIT_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The file grows by so many zeros at a time (bytes). A sync that finds its blocks allocated needs no commit of the file system's own
/// journal, which takes about as long again.
const GROWTH_BYTES: u64 = 256 * 1024;
const MAGIC: [u8; 4] = *b"QJRN";
const FILE_PREFIX: &str = "journal-";
/// The high bits of the id of a ring that keeps a marker and a spare block. Release 0.1.4 keeps neither, and draws all bits.
const ID_TAG: u64 = 0x0051_4a32;
const ID_RANDOM_BITS: u32 = 40;

#[derive(Debug)]
pub(super) struct Ring {
    pub(super) name: RingName,
    pub(super) file: Arc<dyn DiskFile>,
    file_len: AtomicU64,
}

/// The ring's parameters. They are in the file's name, where no damage to the file reaches them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RingName {
    /// A random number that seeds every CRC, so that no record's value can pass for a commit.
    pub(super) id: u64,
    pub(super) capacity: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CommitHeader {
    pub(super) position: u64,
    /// The bytes of the header and the entries, without the padding.
    pub(super) len: u32,
    /// The position of the oldest commit that a recovery needs.
    pub(super) tail: u64,
}

/// Where an entry is in the ring.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryLocation {
    pub(super) position: u64,
    pub(super) len: u32,
}

/// The bytes of a commit that is being built.
pub(super) struct CommitBuffer {
    name: RingName,
    position: u64,
    bytes: Vec<u8>,
}

impl RingName {
    pub(super) fn generate(disk: &dyn Disk, capacity: u64) -> RingName {
        assert!(capacity.is_multiple_of(BLOCK_BYTES), "commits stay aligned in every lap");
        let random = u128::from_le_bytes(disk.random_seed()) as u64 % (1 << ID_RANDOM_BITS);
        RingName { id: (ID_TAG << ID_RANDOM_BITS) | random, capacity }
    }

    /// Whether the ring's writer keeps a marker and a spare block.
    pub(super) fn is_tagged(self) -> bool {
        self.id >> ID_RANDOM_BITS == ID_TAG
    }

    /// Returns the ring in a data directory, if there is one.
    pub(super) fn find(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<RingName>> {
        let names = disk.list(data_dir)?;
        let mut rings = names.iter().filter_map(|name| RingName::parse(name));
        match (rings.next(), rings.next()) {
            (Some(one), Some(other)) => Err(io::Error::other(format!(
                "there are two journals, {} and {}: was a backup unpacked into a directory that was not empty?",
                one.file_name(),
                other.file_name()
            ))),
            (found, _) => Ok(found),
        }
    }

    pub(super) fn parse(name: &str) -> Option<RingName> {
        let (id, capacity) = name.strip_prefix(FILE_PREFIX)?.split_once('-')?;
        let parsed = RingName { id: u64::from_str_radix(id, 16).ok()?, capacity: capacity.parse().ok()? };
        let is_possible = parsed.capacity > 0 && parsed.capacity.is_multiple_of(SECTOR_BYTES);
        (is_possible && parsed.file_name() == name).then_some(parsed)
    }

    pub(super) fn file_name(self) -> String {
        format!("{FILE_PREFIX}{:016x}-{}", self.id, self.capacity)
    }

    /// Returns the start of the CRC of a header or an entry at this position. A leftover of an earlier lap fails that CRC.
    pub(super) fn seed(self, position: u64) -> crc32fast::Hasher {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update([self.id.to_le_bytes(), position.to_le_bytes()].as_flattened());
        hasher
    }
}

impl Ring {
    pub(super) fn open(disk: &dyn Disk, data_dir: &Path, name: RingName, mode: OpenMode) -> io::Result<Ring> {
        let file = disk.open(&data_dir.join(name.file_name()), mode)?;
        Ok(Ring { name, file_len: AtomicU64::new(file.len()?), file })
    }

    /// Whether the file was shortened, given the end of its newest commit.
    ///
    /// `tar` takes a file's length before it reads the file. So the backup of a running broker can lack the spare block, but it has
    /// a length that the ring once had.
    pub(super) fn is_truncated(&self, head: u64) -> bool {
        let may_be_backup =
            head < self.name.capacity && self.file_len.load(Ordering::Relaxed).is_multiple_of(GROWTH_BYTES);
        !self.has_spare_block_after(head) && !may_be_backup
    }

    /// Whether the file reaches a block beyond this position, or has its full size. That is durable before a commit is written.
    fn has_spare_block_after(&self, position: u64) -> bool {
        self.file_len.load(Ordering::Relaxed) >= (position + BLOCK_BYTES).min(self.name.capacity)
    }

    /// Reads `len` bytes at a position. Bytes beyond the end of the file are zeros.
    pub(super) fn read(&self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let mut filled = 0;
        while filled < len {
            let at = (position + filled as u64) % self.name.capacity;
            let part = (len - filled).min((self.name.capacity - at) as usize);
            filled += match self.file.read_at(at, &mut bytes[filled..filled + part])? {
                0 => part,
                count => count,
            };
        }
        Ok(bytes)
    }

    /// Writes and syncs a commit.
    pub(super) fn write(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let end = position + bytes.len() as u64;
        assert!(end.is_multiple_of(BLOCK_BYTES), "the next commit starts in a block of its own");

        // The file grows early, so that only a large commit needs a sync for that.
        let is_long_enough = self.has_spare_block_after(end);
        self.grow_to(end + GROWTH_BYTES / 2)?;
        if !is_long_enough {
            self.file.sync_data()?;
        }

        let capacity = self.name.capacity;
        let at = position % capacity;
        let (front, wrapped) = bytes.split_at(bytes.len().min((capacity - at) as usize));
        self.file.write_at(at, &[IoSlice::new(front)])?;
        if !wrapped.is_empty() {
            self.file.write_at(0, &[IoSlice::new(wrapped)])?;
        }
        self.file.sync_data()
    }

    fn grow_to(&self, len_min: u64) -> io::Result<()> {
        let len = self.file_len.load(Ordering::Relaxed);
        let wanted = len_min.next_multiple_of(GROWTH_BYTES).min(self.name.capacity);
        if len < wanted {
            self.file.zero_for_small_writes(len..wanted)?;
            self.file_len.store(wanted, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl CommitHeader {
    /// Decodes the header at the start of `bytes`; `None` unless it is an intact one of this ring.
    pub(super) fn decode(name: RingName, bytes: &[u8]) -> Option<CommitHeader> {
        let mut fields = bytes.get(..HEADER_LEN)?.strip_prefix(&MAGIC)?;
        let header = CommitHeader {
            len: fields.get_u32_le(),
            position: fields.get_u64_le(),
            tail: fields.get_u64_le(),
        };
        let is_possible = (HEADER_LEN as u64..=COMMIT_BYTES_MAX).contains(&header.len.into())
            && header.tail <= header.position
            && header.position <= i64::MAX as u64
            && header.end() - header.tail <= name.capacity;
        (is_possible && header.encode(name) == bytes[..HEADER_LEN]).then_some(header)
    }

    fn encode(&self, name: RingName) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&self.len.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.position.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.tail.to_le_bytes());
        let mut hasher = name.seed(self.position);
        hasher.update(&bytes[..24]);
        bytes[24..].copy_from_slice(&hasher.finalize().to_le_bytes());
        bytes
    }

    /// The position of the next commit.
    pub(super) fn end(&self) -> u64 {
        self.position + u64::from(self.len).next_multiple_of(SECTOR_BYTES)
    }
}

impl CommitBuffer {
    pub(super) fn new(name: RingName, position: u64) -> CommitBuffer {
        CommitBuffer::with_capacity(name, position, 0)
    }

    /// Allocates room for entries of `len` bytes and for the padding, so that no entry is copied twice.
    pub(super) fn with_capacity(name: RingName, position: u64, len: u64) -> CommitBuffer {
        let end = (position + HEADER_LEN as u64 + len).next_multiple_of(BLOCK_BYTES);
        let mut bytes = Vec::with_capacity((end - position) as usize);
        bytes.extend_from_slice(&[0; HEADER_LEN]);
        CommitBuffer { name, position, bytes }
    }

    /// The bytes that the commit takes in the ring after `more` are added.
    pub(super) fn padded_len_with(&self, more: u64) -> u64 {
        (self.position + self.bytes.len() as u64 + more).next_multiple_of(BLOCK_BYTES) - self.position
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.len() == HEADER_LEN
    }

    pub(super) fn push(&mut self, entry: &Entry<'_>) -> EntryLocation {
        let position = self.position + self.bytes.len() as u64;
        entry.encode(self.name.seed(position), &mut self.bytes);
        EntryLocation { position, len: entry.len() as u32 }
    }

    /// Extends the entries into the last sector of their block, because a scan expects the next commit in the sector after them.
    pub(super) fn pad_to_block(&mut self) {
        static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];
        let gap = self.padded_len_with(0) as usize - self.bytes.len();
        if gap >= SECTOR_BYTES as usize {
            self.push(&Entry::padding(&ZEROS[..gap - entry::HEADER_LEN]));
        }
    }

    pub(super) fn finish(mut self, tail: u64) -> Vec<u8> {
        assert!(tail <= self.position, "a recovery needs the newest commit");
        assert!(self.bytes.len() as u64 <= COMMIT_BYTES_MAX, "a scan accepts the commit's length");
        let header = CommitHeader { position: self.position, len: self.bytes.len() as u32, tail };
        self.bytes[..HEADER_LEN].copy_from_slice(&header.encode(self.name));
        self.bytes.resize((header.end() - self.position) as usize, 0);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_protocol::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

    use super::super::entry::{EntryKind, FrameMark, FramePlace};
    use super::*;
    use crate::manifest::SegmentName;

    const NAME: RingName = RingName { id: 0x0123_4567_89ab_cdef, capacity: 65536 };

    #[test]
    fn only_the_exact_file_name_is_a_ring() {
        assert_eq!(RingName::parse("journal-0123456789abcdef-65536"), Some(NAME));
        for name in
            ["journal", "journal-1-65536", "journal-0123456789abcdef-0", "journal-0123456789abcdef-1000"]
        {
            assert_eq!(RingName::parse(name), None, "{name}");
        }
    }

    #[test]
    fn a_commit_has_the_bytes_of_its_example() {
        let partition = TopicPartition { topic: TopicId([3; 16]), partition: PartitionIndex(7) };
        let segment = SegmentName { base_offset: Offset(1000), serial: 2 };
        let place =
            FramePlace { segment, position: 4096, previous: Some(FrameMark { len: 200, crc: 0xaabb_ccdd }) };
        let mut commit = CommitBuffer::new(NAME, 66048);
        commit.push(&Entry { kind: EntryKind::First, partition, place, frames: b"frames" });
        commit.push(&Entry::void(partition));
        let bytes = commit.finish(1024);
        let header = CommitHeader::decode(NAME, &bytes).expect("it is intact");
        assert_eq!(header, CommitHeader { position: 66048, len: 148, tail: 1024 });
        let hex: String = bytes[..148].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, include_str!("../../testdata/journal.hex").replace('\n', ""));
        assert_eq!(CommitHeader::decode(RingName { id: 1, ..NAME }, &bytes), None);
    }

    proptest! {
        #[test]
        fn a_padded_commit_ends_with_its_block(sector in 0..16u64, len in 0..9000usize) {
            let position = sector * SECTOR_BYTES;
            let mut commit = CommitBuffer::new(NAME, position);
            commit.push(&Entry::padding(&vec![0; len]));
            let end = position + commit.padded_len_with(0);
            commit.pad_to_block();
            let header = CommitHeader::decode(NAME, &commit.finish(0)).expect("it is intact");
            prop_assert_eq!((header.end(), end % BLOCK_BYTES), (end, 0));
        }

        #[test]
        fn arbitrary_fields_are_no_header(fields in prop::collection::vec(any::<u8>(), 0..40)) {
            prop_assert_eq!(CommitHeader::decode(NAME, &[&MAGIC[..], &fields].concat()), None);
        }
    }
}
