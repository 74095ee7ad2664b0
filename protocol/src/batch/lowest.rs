//! Finds a batch's lowest timestamp, which its header lacks.

use crate::ids::Timestamp;
use crate::limits;

use super::header::{BatchHeader, HEADER_LEN, TimestampType};
use super::raw;

/// Returns the lowest timestamp of a stored batch's records, or `i64::MAX` if it has none. It decompresses them if necessary.
///
/// Malformed records count with the header's two timestamps, so that a consumer of those times reaches them and reports them.
pub fn lowest_timestamp(header: &BatchHeader, batch: &[u8]) -> Timestamp {
    if header.is_control || header.record_count == 0 {
        return Timestamp(i64::MAX);
    }
    if header.timestamp_type == TimestampType::LogAppendTime {
        return header.max_timestamp;
    }

    let mut lowest = Timestamp(i64::MAX);
    let body = &batch[HEADER_LEN..];
    let walked =
        raw::each_record::<false>(header, body, limits::BATCH_DECOMPRESSED_BYTES_MAX, |_, record| {
            lowest = lowest.min(Timestamp(header.base_timestamp.0.wrapping_add(record.timestamp_delta)));
            Ok(())
        });
    if walked.is_ok() { lowest } else { lowest.min(header.base_timestamp).min(header.max_timestamp) }
}

/// Like [`lowest_timestamp`], but returns `None` in place of decompressing records.
pub fn lowest_timestamp_if_cheap(batch: &[u8]) -> Option<Timestamp> {
    let header = BatchHeader::parse(batch).ok()?;
    let is_cheap = !raw::is_compressed(&header) || header.timestamp_type == TimestampType::LogAppendTime;
    is_cheap.then(|| lowest_timestamp(&header, batch))
}
