//! Finds the holes of a segment: the bytes and offsets between the intact frames.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::Offset;
use rustix::io::Errno;

use super::DamagedSegment;
use crate::disk::{Disk, OpenMode};
use crate::frames::{self, FrameCursor, FrameSource, WalkError};
use crate::index::SegmentIndex;
use crate::recovery::FileBytes;
use crate::salvage::ErrorTolerantFile;

const READ_CHUNK_BYTES: u64 = 1024 * 1024;

/// The part of a segment between the last intact frame before damage and the first one behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) offsets: Range<Offset>,
    pub(crate) bytes: Range<u64>,
    /// The chain of the frame before the hole, if that frame is known.
    pub(super) chain_before: Option<Chain>,
}

impl Hole {
    pub(super) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// A segment's file in which missing and unreadable bytes read as zeros.
pub(super) struct SegmentBytes {
    file: Option<ErrorTolerantFile>,
    pub(super) len: u64,
}

impl SegmentBytes {
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<SegmentBytes> {
        match disk.open(path, OpenMode::Read).and_then(|file| Ok((file.len()?, file))) {
            Ok((len, file)) => Ok(SegmentBytes { len, file: Some(ErrorTolerantFile(FileBytes(file))) }),
            // A file with a bad inode is as lost as a missing one.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    || Errno::from_io_error(&error) == Some(Errno::IO) =>
            {
                Ok(SegmentBytes { file: None, len: 0 })
            }
            Err(error) => Err(error),
        }
    }
}

impl FrameSource for SegmentBytes {
    type Error = io::Error;

    fn bytes(&self, range: Range<u64>) -> io::Result<Bytes> {
        let present = match &self.file {
            Some(file) if range.start < self.len => file.bytes(range.start..range.end.min(self.len))?,
            _ => Bytes::new(),
        };
        if range.end <= self.len {
            return Ok(present);
        }
        let mut padded = present.to_vec();
        padded.resize((range.end - range.start) as usize, 0);
        Ok(padded.into())
    }
}

/// Checks the first `len` bytes, which hold the target's frames from `base_offset` on. Returns their holes and their index.
pub(super) fn find(
    bytes: &SegmentBytes,
    target: &DamagedSegment,
    base_offset: Offset,
    len: u64,
    mut chain: Option<Chain>,
) -> io::Result<(Vec<Hole>, SegmentIndex)> {
    let (seed, end) = (target.shared.seed, target.bounds.end_offset);
    let (mut holes, mut index) = (Vec::new(), SegmentIndex::new(base_offset));
    let mut walk = FrameCursor::new(bytes, 0..len, READ_CHUNK_BYTES);
    let (mut position, mut next) = (0, base_offset);
    while next < end {
        match walk.next_frame(seed) {
            // A frame that ends in zeros passes its checksum although the file is too short for it.
            Ok(Some((_, header, frame)))
                if position + frame.len() as u64 <= bytes.len
                    && header.next_offset() <= end
                    && continues(&header, &frame, next, chain) =>
            {
                index.add_frame(
                    &header,
                    &frame[frame::HEADER_LEN..],
                    position,
                    target.segment.index_interval(),
                );
                (position, next, chain) =
                    (position + frame.len() as u64, header.next_offset(), Some(header.chain));
            }
            Err(WalkError::Read(error)) => return Err(error),
            _ => {
                let (behind, offset) =
                    frame_behind(bytes, target, position..len, next)?.unwrap_or((len, end));
                holes.push(Hole { offsets: next..offset, bytes: position..behind, chain_before: chain });
                index.add_damage();
                (position, next, chain) = (behind, offset, None);
                walk.seek(position);
            }
        }
    }
    Ok((holes, index))
}

/// Whether a frame may follow one that ends at `next` with this chain. The chain of a compacted frame cannot be computed.
pub(super) fn continues(header: &FrameHeader, frame: &[u8], next: Offset, chain: Option<Chain>) -> bool {
    let is_linked = |before| header.chain_after(&before, &frame[frame::HEADER_LEN..]) == header.chain;
    header.follows(next) && (header.is_compacted || chain.is_none_or(is_linked))
}

/// Returns the position and the base offset of the first intact frame behind damage that begins `range` and holds offset `next`.
fn frame_behind(
    bytes: &SegmentBytes,
    target: &DamagedSegment,
    range: Range<u64>,
    next: Offset,
) -> io::Result<Option<(u64, Offset)>> {
    let seed = target.shared.seed;
    let mut from = frames::skip_bad_frame(bytes, seed, range.clone(), |header| header.follows(next))?;
    while let Some((position, header)) =
        frames::find_intact_frame(bytes, seed, from..range.end.min(bytes.len))?
    {
        if header.base_offset > next && header.next_offset() <= target.bounds.end_offset {
            return Ok(Some((position, header.base_offset)));
        }
        from = position + header.frame_len() as u64;
    }
    Ok(None)
}
