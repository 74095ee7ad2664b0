//! Validates the records of a produced batch. Every reader can read a batch that passes.
//!
//! It rejects what Kafka rejects, and repairs two things in place:
//!
//! - The max timestamp becomes that of the records, as in Kafka. Some clients leave it at -1.
//! - The records of an uncompressed batch get the offset deltas 0, 1, 2 and so on. Kafka stores any, and its
//!   consumers then see offsets twice.

use std::ops::RangeInclusive;

use bytes::BytesMut;

use crate::ids::Timestamp;
use crate::key_layout::KeyCheck;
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
    /// The timestamps that records may have. A record without a timestamp always passes.
    pub timestamps: TimestampLimits,
}

/// The earliest and the latest timestamp that a topic accepts at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampLimits {
    /// By `message.timestamp.before.max.ms`.
    pub earliest: Timestamp,
    /// By `message.timestamp.after.max.ms`.
    pub latest: Timestamp,
}

impl TimestampLimits {
    /// Accepts every timestamp.
    pub const NONE: TimestampLimits =
        TimestampLimits { earliest: Timestamp(i64::MIN), latest: Timestamp(i64::MAX) };

    fn accepted(self) -> RangeInclusive<i64> {
        self.earliest.0..=self.latest.0
    }

    fn describe_excess(self, timestamp: Timestamp) -> String {
        let (side, limit, setting) = match timestamp > self.latest {
            true => ("after", self.latest, "message.timestamp.after.max.ms"),
            false => ("before", self.earliest, "message.timestamp.before.max.ms"),
        };
        format!(
            "a record's timestamp {} is {side} {}, the limit of the topic's {setting}; timestamps are milliseconds since 1970",
            timestamp.0, limit.0
        )
    }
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
    /// Records have a timestamp outside the topic's limits.
    #[error("{message}")]
    Timestamps {
        /// The indexes of the first [`limits::RECORD_ERRORS_MAX`] of them.
        records: Vec<u32>,
        /// The timestamp of the first of them.
        first: Timestamp,
        /// Describes the first of them.
        message: String,
    },
}

impl ValidationError {
    /// Whether the batch exceeds a limit on its size.
    pub fn is_too_large(&self) -> bool {
        matches!(self, ValidationError::Records(RecordsError::Compression(CompressionError::TooLarge)))
    }
}

/// Checks the records of a batch whose `header` came from [`BatchHeader::check`], and repairs both if necessary. Returns the length
/// of the records after decompression. It adds the keys to `keys`, so that they need no second walk.
///
/// # Errors
/// If the batch must be refused. It is unchanged then.
pub fn validate(
    header: &mut BatchHeader,
    batch: &mut BytesMut,
    rules: RecordRules,
    mut keys: Option<&mut KeyCheck>,
) -> Result<usize, ValidationError> {
    let body = &batch[HEADER_LEN..];
    if header.compression == Compression::Lz4 {
        decoder::check_lz4_frame(body).map_err(RecordsError::from)?;
    }
    let (mut latest, mut is_consecutive, mut keyless) = (i64::MIN, true, Vec::new());
    let mut earliest = i64::MAX;
    let mut mistimed = Vec::new();
    let base_timestamp = header.base_timestamp;
    let len = raw::each_record::<true>(header, body, rules.decompressed_bytes_max, |index, record| {
        if record.bytes.len() > limits::DECOMPRESSION_BUFFER_BYTES_MAX {
            return Err("it is too large");
        }
        let timestamp = base_timestamp.0.wrapping_add(record.timestamp_delta);
        latest = latest.max(timestamp);
        earliest = earliest.min(timestamp);
        let is_accepted = rules.timestamps.accepted().contains(&timestamp) || timestamp == Timestamp::NONE.0;
        if !is_accepted && mistimed.len() < limits::RECORD_ERRORS_MAX {
            mistimed.push((index, Timestamp(timestamp)));
        }
        is_consecutive &= record.offset_delta == i64::from(index);
        if rules.needs_keys && record.key.is_none() && keyless.len() < limits::RECORD_ERRORS_MAX {
            keyless.push(index);
        }
        if let (Some(check), Some(key)) = (&mut keys, record.key) {
            check.add(key);
        }
        record.each_header::<true>(|_, _| {})
    })?;
    if let Some((_, first)) = mistimed.first() {
        let message = rules.timestamps.describe_excess(*first);
        return Err(ValidationError::Timestamps {
            records: mistimed.iter().map(|(index, _)| *index).collect(),
            first: *first,
            message,
        });
    }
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
    header.min_timestamp = Some(Timestamp(earliest));
    Ok(len)
}

/// Adds the keys of a valid or stored batch to `keys`. No reader gets the records after an unreadable one, so their keys do not count.
pub fn check_keys(header: &BatchHeader, batch: &[u8], keys: &mut KeyCheck) {
    if header.is_control {
        return;
    }
    let body = &batch[HEADER_LEN..];
    let _ = raw::each_record::<false>(header, body, limits::BATCH_DECOMPRESSED_BYTES_MAX, |_, record| {
        keys.add(record.key.unwrap_or_default());
        Ok(())
    });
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
