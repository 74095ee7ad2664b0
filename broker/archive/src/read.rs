//! Turns a downloaded block into the frames that a consumer receives.
//!
//! A committed reader gets aborted batches without their records, and no aborted ranges. A client skips a listed producer's batches
//! until it sees the abort marker. That marker may lie beyond the archive and be lost, and the client would then skip later commits.

use std::ops::Range;

use bytes::Bytes;
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::batch::{BatchHeader, replace_records};
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_protocol::transaction::{AbortedTransaction, IsolationLevel};
use quire_protocol::{Offset, TopicPartition};
use quire_storage::Slice;

use crate::{ArchiveError, Bucket, load_blocks, load_footer, load_manifest, load_page};

/// The checked frames of one block, with the aborted transactions that overlap it.
#[derive(Debug)]
pub struct BlockFrames {
    seed: FrameSeed,
    offsets: Range<Offset>,
    bytes: Bytes,
    /// The offset and the position after each frame.
    ends: Box<[(Offset, usize)]>,
    aborted: AbortedTransactions,
}

impl BlockFrames {
    /// Checks the frames of a block of the object `name`. `aborted` are the transactions of its footer and its manifest.
    pub fn new<'a>(
        seed: FrameSeed,
        name: &str,
        offsets: Range<Offset>,
        bytes: Bytes,
        aborted: impl Iterator<Item = &'a AbortedTransaction>,
    ) -> Result<BlockFrames, ArchiveError> {
        let (mut ends, mut position) = (Vec::new(), 0);
        while position < bytes.len() {
            let header = FrameHeader::check(seed, &bytes[position..])
                .map_err(|error| ArchiveError::damaged(name, offsets.clone(), error))?;
            position += header.frame_len();
            ends.push((header.next_offset(), position));
        }
        let overlapping =
            aborted.filter(|it| it.first_offset < offsets.end && it.marker_offset >= offsets.start);
        let aborted = overlapping.copied().collect();
        Ok(BlockFrames { seed, offsets, bytes, ends: ends.into(), aborted })
    }

    /// Returns the offsets that the block covers.
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Estimates the memory that the block takes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.ends) + 2 * size_of::<AbortedTransaction>() * self.aborted.len()
    }

    /// Returns the frames that hold `offsets`: up to `bytes_max`, but at least one. The slice is empty only in a gap that compaction
    /// left at the block's end. It keeps at most twice its length allocated.
    pub fn read(&self, offsets: Range<Offset>, bytes_max: usize, isolation: IsolationLevel) -> Slice {
        let (before, rest) =
            self.ends.split_at(self.ends.partition_point(|(next, _)| *next <= offsets.start));
        let start = before.last().map_or(0, |(_, end)| *end);
        let count = rest.partition_point(|(next, end)| *next <= offsets.end && end - start <= bytes_max);
        let Some(&(next_offset, end)) = rest.get(count.saturating_sub(1)) else {
            return Slice { frames: Vec::new(), bytes: 0, next_offset: self.offsets.end };
        };
        let mut slice = Slice { frames: vec![self.bytes.slice(start..end)], bytes: end - start, next_offset };
        if isolation == IsolationLevel::ReadCommitted {
            remove_aborted_records(&mut slice, &self.aborted, self.seed);
        }
        if slice.bytes < self.bytes.len() / 2 {
            slice.frames = vec![slice.frames.concat().into()];
        }
        slice
    }
}

/// Replaces each aborted batch of checked frames with one that has no records, as compaction would.
fn remove_aborted_records(slice: &mut Slice, aborted: &AbortedTransactions, seed: FrameSeed) {
    if aborted.is_empty() {
        return;
    }
    for mut rest in std::mem::take(&mut slice.frames) {
        let mut kept = 0;
        while kept < rest.len() {
            let frame = FrameHeader::parse(&rest[kept..]).expect("it was checked when it was read");
            let batch = &rest[kept + frame::HEADER_LEN..kept + frame.frame_len()];
            let header = BatchHeader::parse(batch).expect("it was checked when it was read");
            if header.is_control || aborted.find(&header).is_none() {
                kept += frame.frame_len();
                continue;
            }
            let empty = replace_records(&header, batch, []);
            let header = BatchHeader::parse(&empty).expect("it was just built");
            let emptied = [&frame.compacted(seed, &header, &empty).encode()[..], &empty].concat();
            slice.frames.extend([rest.slice(..kept), emptied.into()]);
            (rest, kept) = (rest.slice(kept + frame.frame_len()..), 0);
        }
        slice.frames.push(rest);
    }
    slice.frames.retain(|frames| !frames.is_empty());
    slice.bytes = slice.frames.iter().map(Bytes::len).sum();
}

/// Returns the error for offsets of a head that none of its objects covers.
pub fn unlisted_error(head: &ArchiveHead, offsets: Range<Offset>) -> ArchiveError {
    let name = head.manifest.as_ref().map_or("manifest", |manifest| &manifest.name);
    ArchiveError::damaged(name, offsets, "it lists no object for these offsets")
}

/// Reads from the frame that holds `from` to the end of its block, without a cache. `from` must be one of the head's offsets.
pub async fn read_frames(
    bucket: &dyn Bucket,
    partition: TopicPartition,
    head: &ArchiveHead,
    from: Offset,
    isolation: IsolationLevel,
) -> Result<Slice, ArchiveError> {
    let unlisted = || unlisted_error(head, from..head.end);
    let manifest =
        load_manifest(bucket, head.manifest.as_ref().ok_or_else(unlisted)?, head.start..head.end).await?;
    let object = match manifest.page_at(from) {
        Some(page) => load_page(bucket, page).await?.object_at(from).cloned(),
        None => manifest.object_at(from).cloned(),
    };
    let object = object.filter(|object| object.offsets.contains(&from)).ok_or_else(unlisted)?;
    let footer = load_footer(bucket, &object).await?;
    let block = &footer.blocks[footer.block_at(from).ok_or_else(unlisted)?];
    let bytes = load_blocks(bucket, &object, std::slice::from_ref(block)).await?.remove(0);
    let aborted = footer.aborted.iter().chain(&manifest.aborted);
    let frames =
        BlockFrames::new(FrameSeed::new(partition), &object.name, block.offsets.clone(), bytes, aborted)?;
    Ok(frames.read(from..head.end, usize::MAX, isolation))
}
