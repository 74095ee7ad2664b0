//! Lookups that consider only the records that a consumer receives. Markers take offsets, compaction leaves gaps, and a lookup
//! by index alone may end at an aborted record. All functions block on the disk.

use std::ops::Range;

use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::Records;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, Timestamp, limits};
use quire_storage::{LogReader, ReadError, Residency};

use super::frames::{StoredFrame, split_frames};
use super::read_log;

/// Most lookups end within a few frames, so one read is short (bytes).
const READ_BYTES: usize = 64 * 1024;
/// The most markers and aborted batches that [`VisibleLog::first_append`] skips (bytes).
pub(super) const SKIPPED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The part of a log that consumers with one isolation level receive.
pub(crate) struct VisibleLog {
    pub(crate) reader: LogReader,
    pub(crate) isolation: IsolationLevel,
    /// The readable end.
    pub(crate) end: Offset,
}

/// The progress of a search for the offset that is a number of records before the end.
#[derive(Clone, Copy)]
pub(crate) struct CountBack {
    pub(super) log_start: Offset,
    /// The records from here on are counted.
    pub(super) end: Offset,
    /// The records that remain.
    count: u64,
    /// The bytes that may still be read.
    pub(super) budget: usize,
}

impl CountBack {
    pub(crate) fn new(offsets: Range<Offset>, count: u64) -> CountBack {
        CountBack { log_start: offsets.start, end: offsets.end, count, budget: limits::COUNT_BACK_BYTES_MAX }
    }

    /// Returns the result, or else the log start. Each offset that was not read counts as a record.
    pub(crate) fn offset(self) -> Offset {
        Offset(self.end.0.saturating_sub(self.count)).max(self.log_start)
    }

    /// The count reaches the log start whatever the offsets hold, if there are no more of them.
    pub(super) fn should_continue(self) -> bool {
        self.count > 0 && self.budget > 0 && self.offset() > self.log_start
    }

    /// Moves back to `start` at most. `spans` are the offsets of the visible records on the way, in ascending order.
    pub(crate) fn pass(&mut self, start: Offset, spans: Vec<Range<Offset>>) {
        for span in spans.into_iter().rev() {
            let end = span.end.min(self.end);
            let records = end.0.saturating_sub(span.start.max(start).0);
            if records >= self.count {
                (self.end, self.count) = (Offset(end.0 - self.count), 0);
                return;
            }
            self.count -= records;
        }
        self.end = self.end.min(start);
    }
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
                if let Some(found) = first_at_time(&frame, first, timestamp) {
                    return Ok(Some(found));
                }
            }
            // One aborted record with a late timestamp must not cause a read of the whole log.
            next = self.reader.skip_older_segments(next, timestamp).map_or(self.end, |at| at.min(self.end));
        }
        Ok(None)
    }

    /// Counts back as far as the local log reaches.
    pub(crate) fn count_back(&self, mut back: CountBack) -> Result<CountBack, ReadError> {
        let mut window = back.count;
        while back.should_continue() && back.end > self.reader.log_start() {
            let start = Offset(back.end.0.saturating_sub(window));
            let Some(spans) = self.visible_spans(start..back.end, &mut back.budget)? else {
                return Ok(CountBack { budget: 0, ..back });
            };
            back.pass(start.max(self.reader.log_start()), spans);
            window = window.saturating_mul(2);
        }
        Ok(back)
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

    /// Returns the offsets of the visible records in the frames that cover `offsets`; `None` if reading them exceeds the budget (bytes).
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
            spans.extend(frames.iter().flat_map(StoredFrame::record_spans));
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

pub(super) fn is_visible(frame: &StoredFrame, aborted: &AbortedTransactions) -> bool {
    let batch = &frame.batch_header;
    !batch.is_control && batch.record_count > 0 && aborted.find(batch).is_none()
}

/// A malformed batch that is late enough counts from its first unreadable offset. A consumer that starts there reports it.
pub(super) fn first_at_time(
    frame: &StoredFrame,
    from: Offset,
    timestamp: Timestamp,
) -> Option<(Offset, Timestamp)> {
    let latest = frame.header.max_timestamp;
    if latest < timestamp && latest != Timestamp::NONE {
        return None;
    }
    let mut unread = frame.header.base_offset.max(from);
    let found = Records::open(&frame.batch_header, &frame.batch()).and_then(|records| {
        for record in records {
            let record = record?;
            if record.offset >= from && record.timestamp >= timestamp {
                return Ok(Some((record.offset, record.timestamp)));
            }
            unread = unread.max(Offset(record.offset.0 + 1));
        }
        Ok(None)
    });
    found.unwrap_or((latest >= timestamp && unread < frame.header.next_offset()).then_some((unread, latest)))
}
