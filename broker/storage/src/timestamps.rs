//! The lowest timestamps in a segment, with which a lookup finds the end of a time range without reading the later records.
//!
//! A batch's header has only its highest timestamp. A leader learns the lowest one while it validates the batch. On a follower, and in
//! the segments of earlier releases, it is unknown until a lookup has read the records once.
//!
//! The file `timestamps` keeps the lowest timestamp of each large sealed segment, and the highest one that retention has deleted. It is
//! only a cache. See `FORMAT.md`.

use std::ops::Range;
use std::path::Path;

use bytes::{Buf, BufMut};
use quire_protocol::archive::DeletedTimes;
use quire_protocol::ids::{Offset, Timestamp};

use crate::disk::Disk;
use crate::shared::SharedLog;
use crate::small_file::{self, Format, SmallFile};

pub(crate) const FILE_NAME: &str = "timestamps";
/// A lookup reads at least one span, and each span takes 24 bytes of memory.
const SPAN_BYTES: u64 = 256 * 1024;
/// A segment that is not in use keeps at most so many spans.
const IDLE_SPANS_MAX: usize = 64;
const HEAD_LEN: usize = 16;
const ENTRY_LEN: usize = 28;
const ENTRIES_MAX: usize = 1 << 17;
const FORMAT: Format =
    Format { magic: *b"QTIM", version: 1, body_len_max: HEAD_LEN + ENTRY_LEN * ENTRIES_MAX };

/// Divides the frames of a segment into consecutive spans.
#[derive(Debug)]
pub(crate) struct Spans {
    spans: Vec<Span>,
    /// The position after the last frame.
    end: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    /// The position of the span's first frame.
    position: u64,
    /// `None` if it is unknown. That compares as lower than every timestamp, so `min` keeps it.
    lowest: Option<Timestamp>,
}

impl Spans {
    /// Creates spans without a frame. The first frame will be at `position`.
    pub(crate) fn starting_at(position: u64) -> Spans {
        Spans { spans: Vec::new(), end: position }
    }

    /// Creates one span for a segment of `len` bytes.
    pub(crate) fn whole(len: u64, lowest: Option<Timestamp>) -> Spans {
        let spans = if len == 0 { Vec::new() } else { vec![Span { position: 0, lowest }] };
        Spans { spans, end: len }
    }

    /// Adds the next frame, which has `len` bytes.
    pub(crate) fn push(&mut self, len: u64, lowest: Option<Timestamp>) {
        match self.spans.last_mut() {
            Some(last) if self.end - last.position < SPAN_BYTES => last.lowest = last.lowest.min(lowest),
            _ => self.spans.push(Span { position: self.end, lowest }),
        }
        self.end += len;
    }

    /// Returns the last span that starts before `position`, and may have a timestamp before `until`.
    pub(crate) fn last_with_earlier(&self, until: Timestamp, position: u64) -> Option<Range<u64>> {
        let before = self.spans.partition_point(|span| span.position < position);
        let index = self.spans[..before].iter().rposition(|span| span.lowest < Some(until))?;
        Some(self.spans[index].position..self.end_of(index))
    }

    /// Replaces a span with the result of reading it. Does nothing if the spans have changed since the read started.
    pub(crate) fn refine(&mut self, read: Spans) {
        let Some(first) = read.spans.first() else { return };
        let Ok(index) = self.spans.binary_search_by_key(&first.position, |span| span.position) else {
            return;
        };
        if read.end > self.end_of(index) {
            return;
        }

        // Frames may have been appended to the span during the read.
        let rest =
            (read.end < self.end_of(index)).then_some(Span { position: read.end, ..self.spans[index] });
        self.spans.splice(index..=index, read.spans.into_iter().chain(rest));
    }

    /// Merges neighbouring spans, to free memory.
    pub(crate) fn coarsen(&mut self) {
        if self.spans.len() > IDLE_SPANS_MAX {
            let merge = |spans: &[Span]| Span {
                lowest: spans.iter().map(|span| span.lowest).min().flatten(),
                ..spans[0]
            };
            self.spans = self.spans.chunks(self.spans.len().div_ceil(IDLE_SPANS_MAX)).map(merge).collect();
        }
    }

    fn lowest(&self) -> Option<Timestamp> {
        self.spans.iter().map(|span| span.lowest).min().flatten()
    }

    fn end_of(&self, index: usize) -> u64 {
        self.spans.get(index + 1).map_or(self.end, |next| next.position)
    }
}

/// Returns the body of the log's file. It is empty if the log has nothing worth storing.
pub(crate) fn encode(log: &SharedLog) -> Vec<u8> {
    let deleted = log.deleted_times();
    let mut body = Vec::new();
    body.put_u64_le(deleted.map_or(0, |deleted| deleted.end.0));
    body.put_i64_le(deleted.map_or(0, |deleted| deleted.highest.0));

    let segments = log.segments();
    let sealed = &segments[..segments.len().saturating_sub(1)];
    for segment in sealed.iter().filter(|segment| segment.position() >= SPAN_BYTES).take(ENTRIES_MAX) {
        if let Some(lowest) = segment.spans().lowest() {
            body.put_u64_le(segment.base_offset().0);
            body.put_u32_le(segment.name().serial);
            body.put_u64_le(segment.position());
            body.put_i64_le(lowest.0);
        }
    }
    if deleted.is_none() && body.len() == HEAD_LEN { Vec::new() } else { body }
}

pub(crate) fn to_file(body: &[u8]) -> SmallFile {
    SmallFile::new(FILE_NAME, FORMAT, body)
}

/// Returns the highest timestamp in the deleted segments of a log whose first segment starts at `base_offset`, if its files have it.
pub fn highest_deleted_timestamp(disk: &dyn Disk, dir: &Path, base_offset: Offset) -> Option<Timestamp> {
    let body = small_file::load(disk, dir, FILE_NAME, FORMAT).ok()?;
    let deleted = decode_deleted(body.first_chunk()?)?;
    (deleted.end >= base_offset).then_some(deleted.highest)
}

/// Applies the log's file to a log that was just opened. An entry counts only for a segment with the same name and length.
pub(crate) fn load(log: &SharedLog) {
    let segments = log.segments();
    if segments.last().map_or(log.log_start(), |last| last.base_offset()) == Offset::ZERO {
        return;
    }
    let Ok(body) = small_file::load(&*log.disk, &log.dir, FILE_NAME, FORMAT) else { return };
    let Some((head, entries)) = body.split_first_chunk::<HEAD_LEN>() else { return };

    // The file can outlast a reset of the log to an earlier offset.
    let lacks_start = segments.first().is_none_or(|first| first.base_offset() > Offset::ZERO);
    log.set_deleted_times(
        decode_deleted(head).filter(|deleted| lacks_start && deleted.end <= log.log_start()),
    );
    for entry in entries.as_chunks::<ENTRY_LEN>().0 {
        let mut entry = &entry[..];
        let base_offset = Offset(entry.get_u64_le());
        let serial = entry.get_u32_le();
        let len = entry.get_u64_le();
        let index = segments.partition_point(|segment| segment.base_offset() < base_offset);
        if let Some(segment) = segments.get(index)
            && (segment.base_offset(), segment.name().serial, segment.position())
                == (base_offset, serial, len)
        {
            *segment.spans() = Spans::whole(len, Some(Timestamp(entry.get_i64_le())));
        }
    }
}

fn decode_deleted(head: &[u8; HEAD_LEN]) -> Option<DeletedTimes> {
    let mut head = &head[..];
    let deleted = DeletedTimes { end: Offset(head.get_u64_le()), highest: Timestamp(head.get_i64_le()) };
    (deleted.end > Offset::ZERO).then_some(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_refines_a_span_without_vouching_for_frames_that_arrived_meanwhile() {
        let mut spans = Spans::whole(100, None);
        let mut read = Spans::starting_at(0);
        read.push(100, Some(Timestamp(50)));
        spans.push(10, Some(Timestamp(5)));

        spans.refine(read);
        assert_eq!(spans.last_with_earlier(Timestamp(20), u64::MAX), Some(100..110));
        assert_eq!(spans.last_with_earlier(Timestamp(20), 100), None);
        assert_eq!(spans.last_with_earlier(Timestamp(51), 100), Some(0..100));
    }

    #[test]
    fn merged_spans_keep_their_lowest_timestamp() {
        let mut spans = Spans::starting_at(0);
        (0..1000)
            .for_each(|number| spans.push(SPAN_BYTES, Some(Timestamp(if number == 777 { 3 } else { 100 }))));

        spans.coarsen();
        let found = spans.last_with_earlier(Timestamp(4), u64::MAX).expect("one span has it");
        assert!(spans.spans.len() <= IDLE_SPANS_MAX && found.contains(&(777 * SPAN_BYTES)));
        assert_eq!(spans.last_with_earlier(Timestamp(4), found.start), None);
    }
}
