//! Validates the records of a produced batch. Every reader can read a batch that passes.
//!
//! It rejects what Kafka rejects, and repairs two things in place:
//!
//! - The max timestamp becomes that of the records, as in Kafka. Some clients leave it at -1.
//! - The records of an uncompressed batch get the offset deltas 0, 1, 2 and so on. Kafka stores any, and its
//!   consumers then see offsets twice.

use bytes::BytesMut;

use crate::ids::Timestamp;
use crate::limits;

use super::header::{self, BatchHeader, HEADER_LEN, RewrittenFields};
use super::{Compression, CompressionError, RecordsError, decoder, raw};

/// The rules that a batch must satisfy besides being well-formed.
#[derive(Debug, Clone, Copy)]
pub struct RecordRules {
    /// Whether every record needs a key.
    pub needs_keys: bool,
    /// Most bytes that the records may decompress to. It bounds the time of the check.
    pub decompressed_bytes_max: usize,
}

/// Why a produced batch's records are rejected.
#[derive(Debug, thiserror::Error)]
pub enum ValidationError {
    /// The batch's records cannot be read.
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// They are compressed, and their offset deltas are not 0, 1, 2 and so on.
    #[error("the offsets of the compressed records are not consecutive")]
    Offsets,
    /// The indexes of the first [`limits::RECORD_ERRORS_MAX`] records that have no key.
    #[error(
        "a compacted topic takes no record without a key; give each record a key, or change cleanup.policy"
    )]
    Keyless(Vec<u32>),
}

impl ValidationError {
    /// Whether the batch exceeds a limit on its size.
    pub fn is_too_large(&self) -> bool {
        matches!(self, ValidationError::Records(RecordsError::Compression(CompressionError::TooLarge)))
    }
}

/// Checks the records of a batch whose `header` came from [`BatchHeader::check`], and repairs both if necessary. Returns the length
/// of the records after decompression.
///
/// # Errors
/// If the batch must be refused. It is unchanged then.
pub fn validate(
    header: &mut BatchHeader,
    batch: &mut BytesMut,
    rules: RecordRules,
) -> Result<usize, ValidationError> {
    let body = &batch[HEADER_LEN..];
    if header.compression == Compression::Lz4 {
        decoder::check_lz4_frame(body).map_err(RecordsError::from)?;
    }
    let (mut latest, mut is_consecutive, mut keyless) = (i64::MIN, true, Vec::new());
    let base_timestamp = header.base_timestamp;
    let len = raw::each_record::<true>(header, body, rules.decompressed_bytes_max, |index, record| {
        if record.bytes.len() > limits::DECOMPRESSION_BUFFER_BYTES_MAX {
            return Err("it is too large");
        }
        latest = latest.max(base_timestamp.0.wrapping_add(record.timestamp_delta));
        is_consecutive &= record.offset_delta == i64::from(index);
        if rules.needs_keys && record.key.is_none() && keyless.len() < limits::RECORD_ERRORS_MAX {
            keyless.push(index);
        }
        record.each_header::<true>(|_, _| {})
    })?;
    if !keyless.is_empty() {
        return Err(ValidationError::Keyless(keyless));
    }
    if !is_consecutive {
        *batch = renumber_offsets(header, batch)?;
    }
    if !is_consecutive || header.max_timestamp.0 != latest {
        let new = RewrittenFields {
            is_compressed: header.compression != Compression::None,
            delete_horizon: None,
            base_timestamp,
            max_timestamp: Timestamp(latest),
            record_count: header.record_count,
        };
        header::rewrite(batch, &new);
        *header = BatchHeader::parse(batch).expect("only its length, max timestamp and CRC changed");
    }
    Ok(len)
}

/// Returns a copy of the batch with consecutive offset deltas, and its old header.
fn renumber_offsets(header: &BatchHeader, batch: &[u8]) -> Result<BytesMut, ValidationError> {
    if header.compression != Compression::None {
        return Err(ValidationError::Offsets);
    }
    let mut out = batch[..HEADER_LEN].to_vec();
    raw::each_record::<true>(header, &batch[HEADER_LEN..], 0, |index, mut record| {
        record.offset_delta = index.into();
        record.put(&mut out);
        Ok(())
    })?;
    if out.len() > limits::BATCH_BYTES_MAX {
        return Err(RecordsError::from(CompressionError::TooLarge).into());
    }
    Ok(BytesMut::from(out.as_slice()))
}
