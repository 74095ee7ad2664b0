//! Compression of a batch's records, with a limit on the decompressed size.

use std::io::{self, Write};

use crate::limits;

use super::decoder::Decoder;

/// How a batch's records are compressed; the numbers are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Compression {
    /// Uncompressed.
    #[default]
    None = 0,
    /// gzip.
    Gzip = 1,
    /// Snappy in xerial's framing, as Kafka's clients write it.
    Snappy = 2,
    /// LZ4 frames.
    Lz4 = 3,
    /// Zstandard.
    Zstd = 4,
}

/// Records could not be compressed or decompressed.
#[derive(Debug, thiserror::Error)]
pub enum CompressionError {
    /// The bytes are not valid for the batch's codec.
    #[error("{0:?} records are damaged: {1}")]
    Damaged(Compression, String),
    /// The decompressed size exceeds the limit of a batch, or of the in-memory buffer.
    #[error(
        "records are too large: a batch may decompress to {} bytes, one record or Snappy block to {}",
        limits::BATCH_DECOMPRESSED_BYTES_MAX,
        limits::DECOMPRESSION_BUFFER_BYTES_MAX
    )]
    TooLarge,
}

pub(super) const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
pub(super) const XERIAL_HEADER_LEN: usize = 16;
const XERIAL_BLOCK_LEN: usize = 32 * 1024;
const ZSTD_LEVEL: i32 = 3;

impl Compression {
    /// The compression of this number, or `None` if there is none.
    pub fn from_number(number: u8) -> Option<Compression> {
        [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd]
            .into_iter()
            .find(|known| known.number() == number)
    }

    /// The number as batches store it.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Compresses encoded records, appending to `out`.
    ///
    /// # Errors
    /// Only if the compressor itself fails, which in memory it does not for valid settings.
    pub fn compress(self, records: &[u8], out: &mut Vec<u8>) -> Result<(), CompressionError> {
        let compressed = Encoder::new(self, out).and_then(|mut encoder| {
            encoder.write(records)?;
            encoder.finish()
        });
        compressed.map_err(|error| CompressionError::Damaged(self, error.to_string()))
    }

    /// Decompresses all records at once. The result grows only with actual output, up to
    /// [`limits::DECOMPRESSION_BUFFER_BYTES_MAX`]. The codec's window is extra: gzip 32 KiB, LZ4 up to 12
    /// MiB, zstd up to 128 MiB of address space, touched only as needed.
    ///
    /// # Errors
    /// If the bytes are damaged or the output exceeds the limit.
    pub fn decompress(self, bytes: &[u8]) -> Result<Vec<u8>, CompressionError> {
        let mut out = Vec::new();
        Decoder::new(self, bytes, limits::DECOMPRESSION_BUFFER_BYTES_MAX)?
            .decompress_up_to(&mut out, usize::MAX)?;
        Ok(out)
    }
}

/// Compresses records piece by piece into one stream.
pub(super) enum Encoder<'a> {
    None(&'a mut Vec<u8>),
    Gzip(flate2::write::GzEncoder<&'a mut Vec<u8>>),
    Snappy(&'a mut Vec<u8>),
    Lz4(lz4_flex::frame::FrameEncoder<&'a mut Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, &'a mut Vec<u8>>),
}

impl<'a> Encoder<'a> {
    pub(super) fn new(compression: Compression, out: &'a mut Vec<u8>) -> io::Result<Encoder<'a>> {
        Ok(match compression {
            Compression::None => Encoder::None(out),
            Compression::Gzip => {
                Encoder::Gzip(flate2::write::GzEncoder::new(out, flate2::Compression::default()))
            }
            Compression::Snappy => {
                out.extend_from_slice(&XERIAL_MAGIC);
                out.extend_from_slice(&1u32.to_be_bytes());
                out.extend_from_slice(&1u32.to_be_bytes());
                Encoder::Snappy(out)
            }
            Compression::Lz4 => Encoder::Lz4(lz4_flex::frame::FrameEncoder::new(out)),
            Compression::Zstd => Encoder::Zstd(zstd::stream::write::Encoder::new(out, ZSTD_LEVEL)?),
        })
    }

    /// Returns the length of the output so far.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<usize> {
        match self {
            Encoder::None(out) => out.write_all(records).map(|()| out.len()),
            Encoder::Gzip(encoder) => encoder.write_all(records).map(|()| encoder.get_ref().len()),
            Encoder::Snappy(out) => append_xerial_blocks(records, out).map(|()| out.len()),
            Encoder::Lz4(encoder) => encoder.write_all(records).map(|()| encoder.get_ref().len()),
            Encoder::Zstd(encoder) => encoder.write_all(records).map(|()| encoder.get_ref().len()),
        }
    }

    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Encoder::None(_) | Encoder::Snappy(_) => Ok(()),
            Encoder::Gzip(encoder) => encoder.finish().map(drop),
            Encoder::Lz4(encoder) => encoder.finish().map(drop).map_err(io::Error::from),
            Encoder::Zstd(encoder) => encoder.finish().map(drop),
        }
    }
}

fn append_xerial_blocks(records: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut encoder = snap::raw::Encoder::new();
    for block in records.chunks(XERIAL_BLOCK_LEN) {
        let compressed = encoder.compress_vec(block)?;
        out.extend_from_slice(&(compressed.len() as u32).to_be_bytes());
        out.extend_from_slice(&compressed);
    }
    Ok(())
}
