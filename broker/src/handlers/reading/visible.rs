//! Lookups in a transactional log that consider only the records that a consumer receives. Markers take offsets, and a lookup
//! by index alone may end at an aborted record. All functions block on the disk.

use std::ops::Range;

use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::Records;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, Timestamp, limits};
use quire_storage::{LogReader, ReadError, Residency};

use super::aborted::{StoredFrame, split_frames};
use super::read_log;

/// Most lookups end within a few frames, so one read is short (bytes).
const READ_BYTES: usize = 64 * 1024;
/// The most markers and aborted batches that [`VisibleLog::first_append`] skips (bytes).
const SKIPPED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The part of a log that consumers with one isolation level receive.
pub(crate) struct VisibleLog {
    pub(crate) reader: LogReader,
    pub(crate) isolation: IsolationLevel,
    /// The readable end.
    pub(crate) end: Offset,
}

impl VisibleLog {
    /// Returns the offset and time of the first record with this timestamp or a later one.
    pub(crate) fn offset_at_time(
        &self,
        timestamp: Timestamp,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let indexed = self.reader.offset_at_time(timestamp, self.end)?;
        let Some((mut next, _)) = indexed.filter(|_| self.reader.has_transactions()) else {
            return Ok(indexed);
        };
        let first = next;
        while let Some((frames, _)) = self.read(&mut next)? {
            for frame in frames {
                if frame.header.base_offset <= first {
                    return Ok(indexed);
                }
                if let Some(found) = first_at_time(&frame, timestamp) {
                    return Ok(Some(found));
                }
            }
            // One aborted record with a late timestamp must not cause a read of the whole log.
            next = self.reader.skip_older_segments(next, timestamp).map_or(self.end, |at| at.min(self.end));
        }
        Ok(None)
    }

    /// Returns the offset that is `count` records before the end, or else the log start. It counts offsets within a compacted
    /// batch, and once it has read [`limits::COUNT_BACK_BYTES_MAX`].
    pub(crate) fn offset_before_end(&self, mut count: u64) -> Result<Offset, ReadError> {
        let log_start = self.reader.log_start();
        let back = |from: Offset, offsets: u64| Offset(from.0.saturating_sub(offsets)).max(log_start);
        let (mut end, mut window, mut budget) = (self.end, count, limits::COUNT_BACK_BYTES_MAX);
        // The count reaches the log start whatever the offsets hold, if there are no more of them.
        while count > 0 && end.since(log_start) > count {
            let start = back(end, window);
            let Some(spans) = self.visible_spans(start..end, &mut budget)? else { break };
            for span in spans.into_iter().rev() {
                match count.checked_sub(span.end.since(span.start)) {
                    Some(left @ 1..) => count = left,
                    _ => return Ok(back(span.end, count)),
                }
            }
            (end, window) = (start, window.saturating_mul(2));
        }
        Ok(back(end, count))
    }

    /// Returns the first offset from `from` on that a consumer receives, and when it was appended. After
    /// [`SKIPPED_BYTES_MAX`], any batch counts.
    pub(crate) fn first_append(&self, from: Offset) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let (mut next, mut skipped) = (from, 0_usize);
        while next < self.end {
            // The first read takes one frame, which is usually visible.
            let bytes = skipped.clamp(1, READ_BYTES);
            let (slice, aborted) =
                read_log(&self.reader, self.isolation, next..self.end, bytes, Residency::Any)?;
            if let Some(frame) =
                split_frames(&slice).find(|it| skipped > SKIPPED_BYTES_MAX || is_visible(it, &aborted))
            {
                return Ok(Some((frame.header.base_offset.max(from), frame.header.append_time)));
            }
            if slice.next_offset <= next {
                break;
            }
            (next, skipped) = (slice.next_offset, skipped + slice.bytes);
        }
        Ok(None)
    }

    /// Returns the offsets of the visible frames within `offsets`; `None` if reading them exceeds the budget (bytes).
    fn visible_spans(
        &self,
        offsets: Range<Offset>,
        budget: &mut usize,
    ) -> Result<Option<Vec<Range<Offset>>>, ReadError> {
        let (mut next, mut spans) = (offsets.start, Vec::new());
        while next < offsets.end
            && let Some((frames, bytes)) = self.read(&mut next)?
        {
            let Some(left) = budget.checked_sub(bytes) else { return Ok(None) };
            *budget = left;
            let within = |frame: &StoredFrame| {
                frame.header.base_offset.max(offsets.start)..frame.header.next_offset().min(offsets.end)
            };
            spans.extend(frames.iter().map(within).filter(|span| !span.is_empty()));
        }
        Ok(Some(spans))
    }

    /// Reads from `next` and advances it. Returns the visible frames and the length of all; `None` at the end.
    fn read(&self, next: &mut Offset) -> Result<Option<(Vec<StoredFrame>, usize)>, ReadError> {
        // Retention may have passed the position.
        let from = self.reader.log_start().max(*next);
        let (slice, aborted) =
            read_log(&self.reader, self.isolation, from..self.end, READ_BYTES, Residency::Any)?;
        *next = slice.next_offset;
        let visible = split_frames(&slice).filter(|frame| is_visible(frame, &aborted));
        Ok((slice.next_offset > from).then(|| (visible.collect(), slice.bytes)))
    }
}

fn is_visible(frame: &StoredFrame, aborted: &AbortedTransactions) -> bool {
    let batch = &frame.batch_header;
    !batch.is_control && batch.record_count > 0 && aborted.find(batch).is_none()
}

/// A malformed batch that is late enough counts from its start. A consumer that starts there reports it.
fn first_at_time(frame: &StoredFrame, timestamp: Timestamp) -> Option<(Offset, Timestamp)> {
    if frame.header.max_timestamp < timestamp {
        return None;
    }
    let found = Records::open(&frame.batch_header, &frame.batch()).and_then(|mut records| {
        records.find(|record| !matches!(record, Ok(record) if record.timestamp < timestamp)).transpose()
    });
    match found {
        Ok(record) => record.map(|record| (record.offset, record.timestamp)),
        Err(_) => Some((frame.header.base_offset, frame.header.max_timestamp)),
    }
}
