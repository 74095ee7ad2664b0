//! An object of frames: blocks that end with a frame, then a footer with the hash of each block.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::batch::{self, BatchHeader, Records};
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{Offset, ProducerId, Timestamp};
use quire_storage::Slice;
use quire_storage::epochs::EpochStart;

use crate::codec::{self, stored};
use crate::names::ObjectKind;
use crate::{ArchiveError, Bucket, TimeBounds};

/// The usual limit of a block (bytes). A longer frame gets a block of its own.
pub const BLOCK_BYTES: usize = 1024 * 1024;

const FOOTER_MAGIC: [u8; 4] = *b"QAFO";

/// Describes an object in a manifest or page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectEntry {
    /// The object's whole name.
    pub name: Arc<str>,
    /// The offsets that the object covers, including gaps from compaction. After a trim, the first frame may start earlier.
    pub offsets: Range<Offset>,
    /// The largest [`Block::max_timestamp`].
    pub max_timestamp: Timestamp,
    /// The latest append time of a frame.
    pub max_append_time: Timestamp,
    /// The length of the frames, which is also the footer's position.
    pub bytes: u64,
    /// The chain of the last frame.
    pub end_chain: Chain,
    /// The first block's length (bytes), so that a reader can download it at the same time as the footer.
    pub first_block_len: u32,
    /// The footer's length (bytes).
    pub footer_len: u32,
    /// The footer's BLAKE3.
    pub footer_hash: [u8; 32],
}
stored!(ObjectEntry {
    name,
    offsets,
    max_timestamp,
    max_append_time,
    bytes,
    end_chain,
    first_block_len,
    footer_len,
    footer_hash
});

/// The index at the end of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Footer {
    /// At least one block. Together they cover the object's offsets and frames without a gap.
    pub blocks: Vec<Block>,
    /// The aborted transactions that have a record or their marker in the object, by first offset.
    pub aborted: Vec<AbortedTransaction>,
}
stored!(Footer { blocks, aborted });

/// Whole frames that are downloaded and verified together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The offsets that the block covers. Only an object's last block may have a gap after its last frame.
    pub offsets: Range<Offset>,
    /// The block's bytes in the object.
    pub range: Range<u64>,
    /// The largest timestamp of a record other than a marker, or [`Timestamp::NONE`].
    pub max_timestamp: Timestamp,
    /// The block's BLAKE3.
    pub hash: [u8; 32],
}
stored!(Block { offsets, range, max_timestamp, hash });

/// Collects frames into an object, without copying them. It hashes every byte and reads every record,
/// so it belongs on a thread that may block.
#[derive(Debug)]
pub struct ObjectBuilder {
    block_bytes: u64,
    parts: Vec<Bytes>,
    closed: Vec<Block>,
    open: Block,
    hasher: blake3::Hasher,
    end: Offset,
    /// The first offset, marker offset and producer of each aborted transaction.
    aborted: BTreeSet<(Offset, Offset, ProducerId)>,
    epochs: Vec<EpochStart>,
    max_append_time: Timestamp,
    last_frame: Option<FrameHeader>,
    lowest_timestamp: Timestamp,
    /// The highest timestamp in the closed blocks.
    closed_max_timestamp: Timestamp,
    /// The most by which a record is earlier than one in the blocks before its own.
    lateness_ms: i64,
}

impl Footer {
    /// Returns the index of the first block that ends after `offset`.
    pub fn block_at(&self, offset: Offset) -> Option<usize> {
        Some(self.blocks.partition_point(|block| block.offsets.end <= offset))
            .filter(|index| *index < self.blocks.len())
    }

    fn covers(&self, entry: &ObjectEntry) -> bool {
        let end = self.blocks.iter().try_fold((entry.offsets.start, 0), |next, block| {
            (next == (block.offsets.start, block.range.start)).then_some((block.offsets.end, block.range.end))
        });
        !self.blocks.is_empty() && end == Some((entry.offsets.end, entry.bytes))
    }
}

impl Block {
    /// Returns the block's length.
    pub fn bytes(&self) -> usize {
        (self.range.end - self.range.start) as usize
    }

    fn empty(offset: Offset, position: u64) -> Block {
        Block {
            offsets: offset..offset,
            range: position..position,
            max_timestamp: Timestamp::NONE,
            hash: [0; 32],
        }
    }
}

impl ObjectBuilder {
    /// Starts an object at the offset `from`. `block_bytes` is [`BLOCK_BYTES`] outside tests.
    pub fn new(from: Offset, block_bytes: usize) -> ObjectBuilder {
        ObjectBuilder {
            block_bytes: block_bytes as u64,
            parts: Vec::new(),
            closed: Vec::new(),
            open: Block::empty(from, 0),
            hasher: blake3::Hasher::new(),
            end: from,
            aborted: BTreeSet::new(),
            epochs: Vec::new(),
            max_append_time: Timestamp::NONE,
            last_frame: None,
            lowest_timestamp: Timestamp(i64::MAX),
            closed_max_timestamp: Timestamp::NONE,
            lateness_ms: 0,
        }
    }

    /// Adds the result of a read from [`ObjectBuilder::end`]. A transaction may be passed more than once.
    ///
    /// # Panics
    /// If the slice does not consist of whole frames.
    pub fn push(&mut self, slice: &Slice, aborted: &[AbortedTransaction]) {
        for part in &slice.frames {
            // BLAKE3 is several times faster on long inputs, so a run of frames is hashed at once.
            let (mut hashed, mut position) = (0, 0);
            while position < part.len() {
                let header = FrameHeader::parse(&part[position..]).expect("a slice has whole frames");
                let len = header.frame_len();
                if !self.open.range.is_empty() && (self.open.bytes() + len) as u64 > self.block_bytes {
                    self.hasher.update(&part[hashed..position]);
                    hashed = position;
                    self.close_block();
                }
                self.add_frame(header, &part.slice(position + frame::HEADER_LEN..position + len));
                position += len;
            }
            self.hasher.update(&part[hashed..]);
            self.parts.push(part.clone());
        }
        self.end = self.end.max(slice.next_offset);
        self.aborted
            .extend(aborted.iter().map(|range| (range.first_offset, range.marker_offset, range.producer)));
    }

    /// Returns the first offset that the object does not cover yet.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns the length of the frames so far.
    pub fn bytes(&self) -> u64 {
        self.open.range.end
    }

    /// Returns the header of the last frame so far.
    pub fn last_frame(&self) -> Option<FrameHeader> {
        self.last_frame
    }

    /// Returns the leader epochs of the frames so far, each with the offset of its first frame in this object.
    pub fn epochs(&self) -> &[EpochStart] {
        &self.epochs
    }

    /// Returns the kind for the name of the object with the frames so far.
    pub fn kind(&self) -> ObjectKind {
        let first = self.closed.first().unwrap_or(&self.open).offsets.start;
        ObjectKind::Frames(first, TimeBounds::new(self.lowest_timestamp, self.lateness_ms))
    }

    /// Returns the parts for [`Bucket::put`], and the entry for the manifest.
    pub fn finish(mut self, name: Arc<str>) -> (Vec<Bytes>, ObjectEntry) {
        self.open.offsets.end = self.end;
        self.close_block();
        #[cfg(feature = "mutants")]
        self.aborted.retain(|_| !crate::mutant::OMITS_ABORTED.get());
        let aborted = self.aborted.iter().map(|&(first_offset, marker_offset, producer)| {
            AbortedTransaction { producer, first_offset, marker_offset }
        });
        let footer = Footer { blocks: self.closed, aborted: aborted.collect() };
        let encoded = codec::seal(FOOTER_MAGIC, &footer);
        let entry = ObjectEntry {
            name,
            offsets: footer.blocks[0].offsets.start..self.end,
            max_timestamp: footer
                .blocks
                .iter()
                .map(|block| block.max_timestamp)
                .fold(Timestamp::NONE, Ord::max),
            max_append_time: self.max_append_time,
            bytes: self.open.range.end,
            end_chain: self.last_frame.map_or(Chain::START, |header| header.chain),
            first_block_len: footer.blocks[0].bytes() as u32,
            footer_len: encoded.len() as u32,
            footer_hash: blake3::hash(&encoded).into(),
        };
        self.parts.push(encoded);
        (self.parts, entry)
    }

    fn add_frame(&mut self, header: FrameHeader, batch: &Bytes) {
        self.open.offsets.end = header.next_offset();
        self.open.range.end += header.frame_len() as u64;
        self.open.max_timestamp = self.open.max_timestamp.max(max_timestamp(&header, batch));
        let lowest =
            BatchHeader::parse(batch).map_or(Timestamp::NONE, |it| batch::lowest_timestamp(&it, batch));
        self.lowest_timestamp = self.lowest_timestamp.min(lowest);
        self.lateness_ms = self.lateness_ms.max(self.closed_max_timestamp.0.saturating_sub(lowest.0));
        self.max_append_time = self.max_append_time.max(header.append_time);
        if self.last_frame.is_none_or(|last| last.leader_epoch != header.leader_epoch) {
            self.epochs.push(EpochStart { epoch: header.leader_epoch, start_offset: header.base_offset });
        }
        self.last_frame = Some(header);
    }

    fn close_block(&mut self) {
        self.open.hash = self.hasher.finalize().into();
        self.hasher.reset();
        self.closed_max_timestamp = self.closed_max_timestamp.max(self.open.max_timestamp);
        let next = Block::empty(self.open.offsets.end, self.open.range.end);
        self.closed.push(std::mem::replace(&mut self.open, next));
    }
}

/// Downloads and verifies an object's footer, in one request.
pub async fn load_footer(bucket: &dyn Bucket, entry: &ObjectEntry) -> Result<Footer, ArchiveError> {
    let range = entry.bytes..entry.bytes.saturating_add(entry.footer_len.into());
    let loaded = bucket.get(&entry.name, Some(range)).await;
    let bytes = loaded.map_err(|error| ArchiveError::from_get(&entry.name, entry.offsets.clone(), error))?;
    check_footer(entry, &bytes)
}

/// Verifies and decodes a downloaded footer.
pub fn check_footer(entry: &ObjectEntry, bytes: &[u8]) -> Result<Footer, ArchiveError> {
    let damaged = |why: String| ArchiveError::damaged(&entry.name, entry.offsets.clone(), why);
    codec::check_hash(bytes, &entry.footer_hash).map_err(damaged)?;
    let footer: Footer = codec::open(FOOTER_MAGIC, bytes).map_err(damaged)?;
    if !footer.covers(entry) {
        return Err(damaged("its footer contradicts the manifest".to_owned()));
    }
    Ok(footer)
}

/// Downloads and verifies consecutive blocks of a footer, in one request. The results share one allocation.
pub async fn load_blocks(
    bucket: &dyn Bucket,
    entry: &ObjectEntry,
    blocks: &[Block],
) -> Result<Vec<Bytes>, ArchiveError> {
    let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok(Vec::new()) };
    let range = first.range.start..last.range.end;
    let loaded = if range.is_empty() { Ok(Bytes::new()) } else { bucket.get(&entry.name, Some(range)).await };
    let mut rest =
        loaded.map_err(|error| ArchiveError::from_get(&entry.name, entry.offsets.clone(), error))?;
    let verified = blocks.iter().map(|block| {
        let bytes = rest.split_to(block.bytes().min(rest.len()));
        check_block(entry, block, &bytes).map(|()| bytes)
    });
    verified.collect()
}

/// Verifies a downloaded block.
pub fn check_block(entry: &ObjectEntry, block: &Block, bytes: &[u8]) -> Result<(), ArchiveError> {
    codec::check_hash(bytes, &block.hash)
        .map_err(|why| ArchiveError::damaged(&entry.name, block.offsets.clone(), why))
}

/// Some producers leave a batch's max timestamp unset. Its records are read here, so that no lookup must download it for that.
fn max_timestamp(header: &FrameHeader, batch: &Bytes) -> Timestamp {
    if batch::is_control(batch) {
        return Timestamp::NONE;
    }
    if header.max_timestamp != Timestamp::NONE {
        return header.max_timestamp;
    }
    let records = BatchHeader::parse(batch).ok().and_then(|header| Records::open(&header, batch).ok());
    records
        .into_iter()
        .flatten()
        .map_while(Result::ok)
        .map(|record| record.timestamp)
        .fold(Timestamp::NONE, Ord::max)
}
