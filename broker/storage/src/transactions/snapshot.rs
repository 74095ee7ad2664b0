//! The files that store a log's transactions: `transactions`, and one `….aborted` for each block. See `FORMAT.md`.
//!
//! Both are derived from the frames. The snapshot covers only committed and durable records, so an ordinary truncation leaves it valid.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::ids::{Offset, ProducerEpoch, ProducerId, Timestamp};
use quire_protocol::limits;
use quire_protocol::transaction::{AbortedTransaction, OpenTransaction};

use super::{AbortedEntry, AbortedIndex, Block};
use crate::disk::Disk;
use crate::manifest::Manifest;
use crate::recovery::remove_garbage;
use crate::small_file::{self, Format, LoadError, SmallFile};

pub(crate) const FILE_NAME: &str = "transactions";
const BLOCK_SUFFIX: &str = ".aborted";

const OPEN_LEN: usize = 26;
/// The length of an entry, and of a block's summary.
const ENTRY_LEN: usize = 32;
const FORMAT: Format = Format { magic: *b"QTXN", version: 1, body_len_max: 1 << 30 };
const BLOCK_FORMAT: Format =
    Format { magic: *b"QABT", version: 1, body_len_max: ENTRY_LEN * (1 + limits::ABORTED_BLOCK_ENTRIES) };

/// The state of a log's transactions at one offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionSnapshot {
    /// The snapshot includes the frames that start before this offset.
    pub(crate) covers: Offset,
    /// Oldest first.
    pub(crate) open: Vec<OpenTransaction>,
    pub(crate) aborted: AbortedIndex,
}

impl TransactionSnapshot {
    /// The snapshot of a log without a transactional frame before `covers`.
    pub(crate) fn empty(covers: Offset) -> TransactionSnapshot {
        TransactionSnapshot { covers, open: Vec::new(), aborted: AbortedIndex::default() }
    }

    /// Every open that loads this snapshot finds at least this last stable offset.
    pub(crate) fn stable_offset(&self) -> Offset {
        self.open.first().map_or(self.covers, |oldest| oldest.first_offset)
    }

    /// Whether the snapshot fits the log's other files. In a restored backup it may be newer than the segments, and lack the ranges of
    /// records that retention or compaction removed during the copy. Or it may be older, so that a replay from it would miss the markers
    /// that they removed.
    pub(crate) fn fits(&self, manifest: &Manifest) -> bool {
        (self.aborted.complete_from..=self.covers).contains(&manifest.compacted_end())
    }

    /// Durably writes the new blocks and then the snapshot, and removes the files of other blocks.
    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.new_block_files().try_for_each(|file| file.store(disk, dir))?;
        self.to_file().store(disk, dir)?;
        self.remove_other_blocks(disk, dir);
        Ok(())
    }

    /// Returns the files that must be durable before the snapshot.
    pub(crate) fn new_block_files(&self) -> impl Iterator<Item = SmallFile> {
        self.aborted.blocks.iter().filter_map(Block::unstored_file)
    }

    pub(crate) fn to_file(&self) -> SmallFile {
        SmallFile::new(FILE_NAME, FORMAT, &self.encode())
    }

    /// Removes the blocks that the snapshot does not list, once it is durable.
    pub(crate) fn remove_other_blocks(&self, disk: &dyn Disk, dir: &Path) {
        if !self.aborted.is_swept {
            remove_blocks_except(disk, dir, &self.aborted);
        }
    }

    /// Loads the snapshot, if it is intact and usable. Any other is durably removed.
    pub(crate) fn load_or_remove(
        disk: &dyn Disk,
        dir: &Path,
        is_usable: impl FnOnce(&TransactionSnapshot) -> bool,
    ) -> io::Result<Option<TransactionSnapshot>> {
        let loaded = match small_file::load(disk, dir, FILE_NAME, FORMAT) {
            Ok(body) => TransactionSnapshot::decode(&body).filter(is_usable),
            Err(LoadError::Io(error)) => return Err(error),
            Err(_) => None,
        };
        if loaded.is_none() {
            tracing::info!(log = %dir.display(), "rebuilding the state of the transactions from the whole log");
            small_file::remove(disk, dir, FILE_NAME)?;
        }
        Ok(loaded)
    }

    /// Loads the snapshot with all its ranges, those in blocks too, and changes nothing.
    pub(crate) fn load_whole(
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<(TransactionSnapshot, Vec<AbortedTransaction>), LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        let snapshot =
            TransactionSnapshot::decode(&body).ok_or(LoadError::Damaged("a malformed snapshot"))?;
        let mut ranges = Vec::new();
        for block in &snapshot.aborted.blocks {
            ranges.extend(block.load(disk, dir)?.iter().map(|entry| entry.range));
        }
        ranges.extend(snapshot.aborted.tail.iter().map(|entry| entry.range));
        Ok((snapshot, ranges))
    }

    fn encode(&self) -> Vec<u8> {
        let AbortedIndex { blocks, tail, complete_from, .. } = &self.aborted;
        let mut out = Vec::new();
        out.put_u64_le(self.covers.0);
        out.put_u64_le(complete_from.0);
        out.put_u32_le(self.open.len() as u32);
        out.put_u32_le(blocks.len() as u32);
        for open in &self.open {
            out.put_u64_le(open.producer.id.0);
            out.put_u16_le(open.producer.epoch.0);
            out.put_u64_le(open.first_offset.0);
            out.put_i64_le(open.started_at.0);
        }
        blocks.iter().for_each(|block| block.encode(&mut out));
        tail.iter().for_each(|entry| entry.encode(&mut out));
        out
    }

    fn decode(mut body: &[u8]) -> Option<TransactionSnapshot> {
        let covers = Offset(body.try_get_u64_le().ok()?);
        let complete_from = Offset(body.try_get_u64_le().ok()?);
        let (open, blocks) = (body.try_get_u32_le().ok()? as usize, body.try_get_u32_le().ok()? as usize);
        let (open, rest) = body.split_at_checked(open.checked_mul(OPEN_LEN)?)?;
        let (blocks, tail) = rest.split_at_checked(blocks.checked_mul(ENTRY_LEN)?)?;
        let open =
            open.as_chunks::<OPEN_LEN>().0.iter().map(|bytes| &bytes[..]).map(|mut bytes| OpenTransaction {
                producer: ProducerIdentity {
                    id: ProducerId(bytes.get_u64_le()),
                    epoch: ProducerEpoch(bytes.get_u16_le()),
                },
                first_offset: Offset(bytes.get_u64_le()),
                started_at: Timestamp(bytes.get_i64_le()),
            });
        let mut aborted = AbortedIndex::default();
        aborted.forget_before(complete_from);
        aborted.blocks.extend(blocks.as_chunks::<ENTRY_LEN>().0.iter().map(|bytes| Block::decode(bytes)));
        aborted.tail.extend(AbortedEntry::decode_all(tail)?);
        Some(TransactionSnapshot { covers, open: open.collect(), aborted })
    }
}

impl Block {
    /// Loads the block's entries. A file of another block counts as damaged.
    pub(crate) fn load(&self, disk: &dyn Disk, dir: &Path) -> Result<Arc<[AbortedEntry]>, LoadError> {
        let body = small_file::load(disk, dir, &self.file_name(), BLOCK_FORMAT)?;
        let mut summary = Vec::new();
        self.encode(&mut summary);
        let entries = body.strip_prefix(&summary[..]).and_then(AbortedEntry::decode_all);
        entries.map(Iterator::collect).ok_or(LoadError::Damaged("the file of another block"))
    }

    pub(crate) fn file_name(&self) -> String {
        format!("{:020}{BLOCK_SUFFIX}", self.last_marker.0)
    }

    fn unstored_file(&self) -> Option<SmallFile> {
        let entries = self.unstored.as_ref()?;
        let mut body = Vec::new();
        self.encode(&mut body);
        entries.iter().for_each(|entry| entry.encode(&mut body));
        Some(SmallFile::new(&self.file_name(), BLOCK_FORMAT, &body))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for offset in [self.oldest_open, self.first_offset, self.first_marker, self.last_marker] {
            out.put_u64_le(offset.0);
        }
    }

    fn decode(mut bytes: &[u8]) -> Block {
        let [oldest_open, first_offset, first_marker, last_marker] =
            std::array::from_fn(|_| Offset(bytes.get_u64_le()));
        Block { oldest_open, first_offset, first_marker, last_marker, unstored: None }
    }
}

impl AbortedEntry {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.range.producer.0);
        for offset in [self.range.first_offset, self.range.marker_offset, self.oldest_open] {
            out.put_u64_le(offset.0);
        }
    }

    fn decode_all(bytes: &[u8]) -> Option<impl Iterator<Item = AbortedEntry> + '_> {
        let (entries, rest) = bytes.as_chunks::<ENTRY_LEN>();
        rest.is_empty().then(|| {
            entries.iter().map(|bytes| {
                let mut bytes = &bytes[..];
                let producer = ProducerId(bytes.get_u64_le());
                let [first_offset, marker_offset, oldest_open] =
                    std::array::from_fn(|_| Offset(bytes.get_u64_le()));
                AbortedEntry {
                    range: AbortedTransaction { producer, first_offset, marker_offset },
                    oldest_open,
                }
            })
        })
    }
}

/// Removes the snapshot and the blocks of a log that no longer has transactional frames. A failure only wastes space.
pub(crate) fn remove_files(disk: &dyn Disk, dir: &Path) {
    remove_garbage(disk, dir, FILE_NAME);
    remove_blocks_except(disk, dir, &AbortedIndex::default());
}

fn remove_blocks_except(disk: &dyn Disk, dir: &Path, kept: &AbortedIndex) {
    for name in disk.list(dir).unwrap_or_default() {
        let Some(Ok(last_marker)) = name.strip_suffix(BLOCK_SUFFIX).map(str::parse::<u64>) else { continue };
        if kept.blocks.binary_search_by_key(&last_marker, |block| block.last_marker.0).is_err() {
            remove_garbage(disk, dir, &name);
        }
    }
}
