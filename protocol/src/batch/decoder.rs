//! Decompresses a batch's records piece by piece, so that memory is bounded by the largest record and not by the batch.
//!
//! It reads what Kafka reads:
//!
//! | codec | framing |
//! |---|---|
//! | gzip | any number of members; other bytes after the last one are ignored |
//! | Snappy | one raw block, or any number of streams in xerial's framing; up to three bytes after the last block are ignored |
//! | LZ4 | one frame; bytes after it are ignored |
//! | Zstandard | any number of frames, skippable ones too |

use std::fmt;
use std::io::{self, Cursor, Read};

use flate2::bufread::GzDecoder;

use crate::limits;

use super::compression::{XERIAL_HEADER_LEN, XERIAL_MAGIC};
use super::{Compression, CompressionError, raw};

/// First allocation for decompressed records (bytes).
const INITIAL_BUFFER_BYTES: usize = 4 * 1024;
const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 8];
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;
const LZ4_BLOCK_CHECKSUMS: u8 = 0x10;
const LZ4_CONTENT_SIZE: u8 = 0x08;

/// Decompresses the records of one batch. Beside its output it holds the codec's window: gzip 32 KiB, LZ4 up
/// to 12 MiB, zstd up to 128 MiB of address space, touched only as needed.
pub(super) struct Decoder<B: AsRef<[u8]>> {
    compression: Compression,
    /// The decompressor; `None` after the end of the compressed data.
    codec: Option<Box<CodecReader<B>>>,
    /// Bytes decompressed so far.
    len: usize,
    len_max: usize,
}

enum CodecReader<B: AsRef<[u8]>> {
    None(Cursor<B>),
    Gzip(GzDecoder<Cursor<B>>),
    Snappy { input: B, position: usize },
    Lz4(lz4_flex::frame::FrameDecoder<Cursor<B>>),
    Zstd(zstd::stream::read::Decoder<'static, Cursor<B>>),
}

impl<B: AsRef<[u8]>> Decoder<B> {
    /// Creates a decoder that fails once its output exceeds `len_max` bytes.
    pub(super) fn new(
        compression: Compression,
        input: B,
        len_max: usize,
    ) -> Result<Decoder<B>, CompressionError> {
        let codec = match compression {
            Compression::None => CodecReader::None(Cursor::new(input)),
            Compression::Gzip => CodecReader::Gzip(GzDecoder::new(Cursor::new(input))),
            Compression::Snappy => CodecReader::Snappy { input, position: 0 },
            Compression::Lz4 => CodecReader::Lz4(lz4_flex::frame::FrameDecoder::new(Cursor::new(input))),
            Compression::Zstd => CodecReader::Zstd(
                zstd::stream::read::Decoder::with_buffer(Cursor::new(input))
                    .map_err(|error| corruption_error(compression, error))?,
            ),
        };
        Ok(Decoder { compression, codec: Some(Box::new(codec)), len: 0, len_max })
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.codec.is_none()
    }

    /// Returns the bytes decompressed so far.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends to `records`, which starts with a record, until it holds `window` bytes and that whole record,
    /// or the input ends.
    pub(super) fn fill_window(
        &mut self,
        records: &mut Vec<u8>,
        window: usize,
    ) -> Result<(), CompressionError> {
        self.decompress_up_to(records, window)?;
        let needed = raw::first_record_len(records);
        if needed > limits::DECOMPRESSION_BUFFER_BYTES_MAX && !self.is_at_end() {
            return Err(CompressionError::TooLarge);
        }
        self.decompress_up_to(records, needed)
    }

    /// Appends to `out` until it holds `len` bytes or the input ends. It grows only with actual output.
    pub(super) fn decompress_up_to(&mut self, out: &mut Vec<u8>, len: usize) -> Result<(), CompressionError> {
        while out.len() < len
            && let Some(codec) = self.codec.as_deref_mut()
        {
            let (start, allowed) = (out.len(), self.len_max.saturating_sub(self.len));
            // Read one byte beyond the limit, to detect an excess.
            let missing = (len - start).min(allowed.saturating_add(1));
            let growth = start.max(INITIAL_BUFFER_BYTES).min(missing);
            let wanted = if out.capacity() > start { missing.min(out.capacity() - start) } else { growth };
            let failed = |error| corruption_error(self.compression, error);
            let has_ended = match codec {
                CodecReader::None(input) => read_up_to(input, out, wanted).map_err(failed)?,
                CodecReader::Gzip(member) => read_up_to(member, out, wanted).map_err(failed)?,
                CodecReader::Snappy { input, position } => {
                    append_snappy(input.as_ref(), position, out, allowed, growth)?
                }
                CodecReader::Lz4(frame) => read_up_to(frame, out, wanted).map_err(failed)?,
                CodecReader::Zstd(frames) => read_up_to(frames, out, wanted).map_err(failed)?,
            };
            self.len += out.len() - start;
            if self.len > self.len_max {
                return Err(CompressionError::TooLarge);
            }
            if has_ended {
                self.codec = self.codec.take().and_then(|codec| next_gzip_member(*codec)).map(Box::new);
            }
        }
        Ok(())
    }
}

impl<B: AsRef<[u8]>> fmt::Debug for Decoder<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder")
            .field("compression", &self.compression)
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

/// Rejects LZ4 that [`Decoder`] reads but Java clients cannot: legacy frames, linked blocks, no end mark.
pub(super) fn check_lz4_frame(input: &[u8]) -> Result<(), CompressionError> {
    let refused = |why| corruption_error(Compression::Lz4, why);
    let flags = input
        .strip_prefix(&LZ4_MAGIC)
        .and_then(<[u8]>::first)
        .ok_or_else(|| refused("no frame starts here"))?;
    if flags & LZ4_INDEPENDENT_BLOCKS == 0 {
        return Err(refused("its blocks are linked, which Kafka's clients cannot read"));
    }
    let checksum_len = if flags & LZ4_BLOCK_CHECKSUMS == 0 { 0 } else { 4 };
    let mut position = if flags & LZ4_CONTENT_SIZE == 0 { 7 } else { 15 };
    loop {
        let size = input
            .get(position..)
            .and_then(<[u8]>::first_chunk)
            .ok_or_else(|| refused("the frame has no end mark"))?;
        match u32::from_le_bytes(*size) {
            0 => return Ok(()),
            // The highest bit marks an uncompressed block.
            size => position += 4 + (size & !(1 << 31)) as usize + checksum_len,
        }
    }
}

/// Appends up to `len` bytes. Returns whether the reader has ended.
fn read_up_to(reader: &mut impl Read, out: &mut Vec<u8>, len: usize) -> io::Result<bool> {
    out.reserve_exact(len);
    Ok(reader.take(len as u64).read_to_end(out)? < len)
}

fn next_gzip_member<B: AsRef<[u8]>>(ended: CodecReader<B>) -> Option<CodecReader<B>> {
    let CodecReader::Gzip(member) = ended else { return None };
    let input = member.into_inner();
    let rest = input.get_ref().as_ref().get(input.position() as usize..)?;
    rest.starts_with(&GZIP_MAGIC).then(|| CodecReader::Gzip(GzDecoder::new(input)))
}

/// Appends the block at `position`, if it has at most `allowed` bytes. If `out` must grow, it does so by
/// `growth` at least. Returns whether the input has ended.
fn append_snappy(
    input: &[u8],
    position: &mut usize,
    out: &mut Vec<u8>,
    allowed: usize,
    growth: usize,
) -> Result<bool, CompressionError> {
    let refused = |why: &dyn fmt::Display| corruption_error(Compression::Snappy, why);
    let mut rest = &input[*position..];
    let block = if input.starts_with(&XERIAL_MAGIC) {
        while rest.starts_with(&XERIAL_MAGIC) {
            rest = rest.get(XERIAL_HEADER_LEN..).ok_or_else(|| refused(&"its header is cut short"))?;
        }
        let Some((length, after)) = rest.split_first_chunk() else { return Ok(true) };
        rest = after;
        rest.split_off(..u32::from_be_bytes(*length) as usize)
            .ok_or_else(|| refused(&"a block is cut short"))?
    } else {
        std::mem::take(&mut rest)
    };
    *position = input.len() - rest.len();
    let claimed = snap::raw::decompress_len(block).map_err(|error| refused(&error))?;
    // A snappy block expands at most about 22-fold, so a larger claim is false and nothing is allocated for it.
    if claimed > block.len().saturating_mul(32) {
        return Err(refused(&"a block claims more than it can hold"));
    }
    if claimed > allowed.min(limits::DECOMPRESSION_BUFFER_BYTES_MAX) {
        return Err(CompressionError::TooLarge);
    }
    let start = out.len();
    if out.capacity() < start + claimed {
        out.reserve_exact(claimed.max(growth));
    }
    out.resize(start + claimed, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map_err(|error| refused(&error))?;
    Ok(rest.is_empty())
}

fn corruption_error(compression: Compression, why: impl fmt::Display) -> CompressionError {
    CompressionError::Damaged(compression, why.to_string())
}
