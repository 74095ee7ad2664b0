//! Finds the first record at or after a time in one segment.
//!
//! Logs of earlier releases hold unvalidated batches. Their checksums are right, so they are not damage:
//!
//! - The records may be malformed. The search then stops at the first unreadable offset, if the batch's max
//!   timestamp is late enough.
//! - The max timestamp may be unset (-1). The search then opens the batch.

use bytes::Bytes;
use quire_protocol::batch::{self, BatchHeader, Records, RecordsError};
use quire_protocol::frame;
use quire_protocol::ids::{Offset, Timestamp};

use super::source::SegmentView;
use crate::error::ReadError;
use crate::frames::WalkError;
use crate::segment::TimeSearchProgress;

impl SegmentView<'_> {
    /// The first record from `log_start` on and below `below` with this timestamp or a later one.
    pub(super) fn first_at_time(
        &self,
        timestamp: Timestamp,
        log_start: Offset,
        below: Offset,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let mut searched = match self.segment.time_search_progress() {
            Some(searched)
                if searched.latest < timestamp && self.segment.max_timestamp() == Timestamp::NONE =>
            {
                searched
            }
            _ => TimeSearchProgress {
                position: self.segment.find_timestamp(timestamp).unwrap_or(0),
                latest: Timestamp::NONE,
            },
        };
        let mut walk = self.cursor_at(searched.position);
        let mut next = self.segment.base_offset();
        loop {
            let (position, header, bytes) = match walk.next_frame(self.shared.seed) {
                Ok(Some(found)) if found.1.next_offset() <= below => found,
                Ok(_) => break,
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { position, error }) => {
                    return Err(self.corruption_error(next, position, error));
                }
            };
            next = header.next_offset();
            searched.position = position + header.frame_len() as u64;
            let is_late_enough = header.max_timestamp >= timestamp;
            let may_hold = is_late_enough || header.max_timestamp == Timestamp::NONE;
            if next <= log_start || !may_hold || batch::is_control(&bytes[frame::HEADER_LEN..]) {
                continue;
            }
            let mut unread = header.base_offset.max(log_start);
            let batch = bytes.slice(frame::HEADER_LEN..);
            match first_in_batch(&batch, timestamp, &mut unread, &mut searched.latest) {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                #[cfg(feature = "mutants")]
                Err(error) if crate::mutant::treats_records_as_damage() => {
                    return Err(self.corruption_error(header.base_offset, position, error));
                }
                // The record may be among the unreadable ones. A consumer that starts there reports them.
                Err(_) if is_late_enough && unread < next => return Ok(Some((unread, header.max_timestamp))),
                Err(_) => {}
            }
        }
        self.segment.record_time_search(searched);
        Ok(None)
    }
}

/// The first record of a checked batch, from offset `unread` on, with this timestamp or a later one. Each earlier record moves
/// `unread` and `latest` forward.
fn first_in_batch(
    batch: &Bytes,
    timestamp: Timestamp,
    unread: &mut Offset,
    latest: &mut Timestamp,
) -> Result<Option<(Offset, Timestamp)>, RecordsError> {
    let header = BatchHeader::parse(batch).expect("the frame's check parsed it");
    for record in Records::open(&header, batch)? {
        let record = record?;
        if record.offset < *unread {
            continue;
        }
        if record.timestamp >= timestamp {
            return Ok(Some((record.offset, record.timestamp)));
        }
        (*unread, *latest) = (Offset(record.offset.0 + 1), record.timestamp.max(*latest));
    }
    Ok(None)
}
