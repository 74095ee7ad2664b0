//! Iterates over and searches for frames in a segment file, from any source of bytes.

use std::ops::Range;

use bytes::Bytes;
use quire_protocol::batch::{self, BatchHeader};
use quire_protocol::frame::{self, FrameError, FrameHeader, FrameSeed};

/// Bytes read at once when searching for the next intact frame.
const SEARCH_WINDOW_BYTES: u64 = 256 * 1024;
const ZERO_BLOCK_BYTES: usize = 1024;
/// The bytes needed to verify a frame header's CRC.
const HEADER_CRC_SPAN_LEN: u64 = (frame::HEADER_LEN + frame::BATCH_PREFIX_LEN) as u64;

pub(crate) trait FrameSource {
    type Error;

    /// Reads `range`, or less if the file ends inside it.
    fn bytes(&self, range: Range<u64>) -> Result<Bytes, Self::Error>;
}

#[derive(Debug)]
pub(crate) enum WalkError<E> {
    Read(E),
    /// The bytes at this position are not an intact frame.
    Frame {
        position: u64,
        error: FrameError,
    },
}

/// A frame's position, header and bytes.
pub(crate) type WholeFrame = (u64, FrameHeader, Bytes);

pub(crate) struct FrameCursor<'a, B: FrameSource> {
    source: &'a B,
    position: u64,
    /// No frame reaches beyond this.
    end: u64,
    /// Bytes read at once. A longer frame is read whole.
    window_len: u64,
    /// The bytes read last, starting at `window_start`.
    window: Bytes,
    window_start: u64,
}

impl<'a, B: FrameSource> FrameCursor<'a, B> {
    pub(crate) fn new(source: &'a B, range: Range<u64>, window_len: u64) -> FrameCursor<'a, B> {
        let Range { start: position, end } = range;
        FrameCursor { source, position, end, window_len, window: Bytes::new(), window_start: position }
    }

    /// Returns the next frame's position and unchecked header: enough for seeking, but not for serving.
    pub(crate) fn next_header(&mut self) -> Result<Option<(u64, FrameHeader)>, WalkError<B::Error>> {
        let position = self.position;
        if position >= self.end {
            return Ok(None);
        }
        let bytes = self.peek(frame::HEADER_LEN as u64)?;
        let header = FrameHeader::parse(bytes).map_err(|error| WalkError::Frame { position, error })?;
        self.skip_frame(&header)?;
        Ok(Some((position, header)))
    }

    /// Returns the next frame's position, header and bytes, fully checked.
    pub(crate) fn next_frame(&mut self, seed: FrameSeed) -> Result<Option<WholeFrame>, WalkError<B::Error>> {
        let position = self.position;
        if position >= self.end {
            return Ok(None);
        }
        let mut checked = FrameHeader::check(seed, self.peek(HEADER_CRC_SPAN_LEN)?);
        if let Err(FrameError::Short { need, .. }) = checked
            && position + need as u64 <= self.end
        {
            checked = FrameHeader::check(seed, self.peek(need as u64)?);
        }
        let header = checked.map_err(|error| WalkError::Frame { position, error })?;
        let start = (position - self.window_start) as usize;
        let bytes = self.window.slice(start..start + header.frame_len());
        self.skip_frame(&header)?;
        Ok(Some((position, header, bytes)))
    }

    pub(crate) fn seek(&mut self, position: u64) {
        self.position = position;
    }

    /// Returns at least `len` bytes from the current position, or all that are left.
    fn peek(&mut self, len: u64) -> Result<&[u8], WalkError<B::Error>> {
        let wanted = (self.position + len).min(self.end);
        let window_end = self.window_start + self.window.len() as u64;
        if self.position < self.window_start || wanted > window_end {
            let end = self.position.saturating_add(self.window_len).clamp(wanted, self.end);
            self.window = self.source.bytes(self.position..end).map_err(WalkError::Read)?;
            self.window_start = self.position;
        }
        Ok(&self.window[(self.position - self.window_start) as usize..])
    }

    fn skip_frame(&mut self, header: &FrameHeader) -> Result<(), WalkError<B::Error>> {
        let next = self.position + header.frame_len() as u64;
        if next > self.end {
            let (have, need) = ((self.end - self.position) as usize, header.frame_len());
            let error = FrameError::Short { have, need };
            return Err(WalkError::Frame { position: self.position, error });
        }
        self.position = next;
        Ok(())
    }
}

/// Where to [`search`] after the bad frame at the start of `range`. If its header is intact and `is_in_place`, that is its end: a
/// producer chose the bytes inside, and they may look like frames.
pub(crate) fn skip_bad_frame<B: FrameSource>(
    source: &B,
    seed: FrameSeed,
    range: Range<u64>,
    is_in_place: impl FnOnce(&FrameHeader) -> bool,
) -> Result<u64, B::Error> {
    if range.start + HEADER_CRC_SPAN_LEN > range.end {
        return Ok(range.start + 1);
    }
    let seal = source.bytes(range.start..range.start + HEADER_CRC_SPAN_LEN)?;
    // With this many bytes, the check returns `Short` only if the header's CRC is right.
    let is_intact = seal.len() as u64 == HEADER_CRC_SPAN_LEN
        && matches!(FrameHeader::check(seed, &seal), Err(FrameError::Short { .. }));
    let header = FrameHeader::parse(&seal).ok().filter(|header| is_intact && is_in_place(header));
    Ok(range.start + header.map_or(1, |header| header.frame_len() as u64))
}

/// Returns the position and header of the first intact frame that starts at any byte of `range`.
pub(crate) fn find_intact_frame<B: FrameSource>(
    source: &B,
    seed: FrameSeed,
    range: Range<u64>,
) -> Result<Option<(u64, FrameHeader)>, B::Error> {
    let mut start = range.start;
    while start + HEADER_CRC_SPAN_LEN <= range.end {
        // Windows overlap, so the next one finds a magic number that straddles this one's end.
        let window_end = (start + SEARCH_WINDOW_BYTES).min(range.end);
        let window = source.bytes(start..window_end)?;
        for at in magic_positions(&window) {
            let position = start + at as u64;
            if let Some(header) = frame_header_at(source, seed, position, range.end)? {
                return Ok(Some((position, header)));
            }
        }
        if window_end == range.end {
            break;
        }
        start = window_end - (frame::MAGIC.len() as u64 - 1);
    }
    Ok(None)
}

/// Returns the position after the last non-zero byte of `range`, if there is one.
pub(crate) fn end_of_content<B: FrameSource>(source: &B, range: Range<u64>) -> Result<Option<u64>, B::Error> {
    let mut end = range.end;
    while end > range.start {
        let start = end.saturating_sub(SEARCH_WINDOW_BYTES).max(range.start);
        let window = source.bytes(start..end)?;
        let zeros: usize =
            window.rchunks(ZERO_BLOCK_BYTES).take_while(|block| is_zeros(block)).map(<[u8]>::len).sum();
        if let Some(last) = window[..window.len() - zeros].iter().rposition(|byte| *byte != 0) {
            return Ok(Some(start + last as u64 + 1));
        }
        end = start;
    }
    Ok(None)
}

/// The header of the intact frame that begins at `position`, if one does.
fn frame_header_at<B: FrameSource>(
    source: &B,
    seed: FrameSeed,
    position: u64,
    end: u64,
) -> Result<Option<FrameHeader>, B::Error> {
    let mut walk = FrameCursor::new(source, position..end, HEADER_CRC_SPAN_LEN);
    match walk.next_frame(seed) {
        Ok(frame) => Ok(frame.map(|(_, header, _)| header)),
        Err(WalkError::Read(error)) => Err(error),
        Err(WalkError::Frame { .. }) => Ok(None),
    }
}

fn magic_positions(bytes: &[u8]) -> impl Iterator<Item = usize> + '_ {
    let blocks = bytes.chunks(ZERO_BLOCK_BYTES).enumerate().filter(|(_, block)| !is_zeros(block));
    let places =
        blocks.flat_map(|(number, block)| number * ZERO_BLOCK_BYTES..number * ZERO_BLOCK_BYTES + block.len());
    places.filter(|at| bytes[*at..].first_chunk() == Some(&frame::MAGIC))
}

/// A fast path, because most searched bytes are preallocated zeros.
fn is_zeros(block: &[u8]) -> bool {
    static ZEROS: [u8; ZERO_BLOCK_BYTES] = [0; ZERO_BLOCK_BYTES];
    *block == ZEROS[..block.len()]
}

/// Returns a checked frame with the flag of compaction, which a frame needs behind a gap or without its records.
///
/// A copied batch loses its source's delete horizon, because a horizon in a flagged frame says that the batch is committed.
pub(crate) fn flag_as_compacted(seed: FrameSeed, header: &FrameHeader, batch: &[u8]) -> Vec<u8> {
    let mut batch = batch.to_vec();
    if header.is_copied && !header.is_compacted {
        batch::clear_delete_horizon(&mut batch);
    }
    let parsed = BatchHeader::parse(&batch).expect("the frame was checked");
    [&header.compacted(seed, &parsed, &batch).encode()[..], &batch].concat()
}
