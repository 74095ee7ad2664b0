//! The lowest timestamps in a segment, with which a lookup finds the end of a time range without reading the later records.
//!
//! A batch's header has only its highest timestamp. The rule is that a bound on the lowest one follows the records wherever they go:
//!
//! | the records come from | the bound comes from |
//! |---|---|
//! | a producer, or a mirror's source | the walk of the records before their append |
//! | the leader | the message that announces the frames |
//! | another segment, in a truncation, compaction, merge, split or repair | that segment, because spans are ranges of offsets |
//! | the disk, after a restart | the file `timestamps`, which each checkpoint writes |
//! | anywhere else | a walk during the append, unless the records are compressed |
//!
//! The first lookup reads the records whose bound is still unknown, such as those after the checkpoint from which a log recovered.
//!
//! The file also keeps the highest timestamp that retention has deleted. It is only a cache. See `FORMAT.md`.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quire_protocol::archive::DeletedTimes;
use quire_protocol::frame::Chain;
use quire_protocol::ids::{Offset, Timestamp};

use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::segment::Segment;
use crate::shared::SharedLog;
use crate::small_file::{self, Format, SmallFile};

pub(crate) const FILE_NAME: &str = "timestamps";
/// The bound of records whose timestamps are unknown.
pub(crate) const UNKNOWN: Timestamp = Timestamp(i64::MIN);
/// A lookup reads at least one span, and each span takes 24 bytes of memory.
const SPAN_BYTES: u64 = 256 * 1024;
/// A segment that is not in use keeps about so many spans.
const IDLE_SPANS_MAX: u64 = 64;
/// The least length of a span in the file. A shorter log stores no spans, because a lookup reads it quickly.
const STORED_SPAN_BYTES: u64 = 4 << 20;
/// Each checkpoint writes the spans, so a long log stores longer ones.
const STORED_SPANS_MAX: u64 = 4096;
const HEAD_LEN: usize = 16;
const ENTRY_LEN: usize = 28;
const ENTRIES_MAX: usize = 1 << 17;
const SEGMENT_ENTRIES_MAX: usize = ENTRIES_MAX - 2 * STORED_SPANS_MAX as usize;
/// The bytes of the chain in the trailer. The trailer must be shorter than an entry, so that 0.2.0 ignores it.
const CHAIN_PREFIX_LEN: usize = 16;
const FORMAT: Format =
    Format { magic: *b"QTIM", version: 1, body_len_max: HEAD_LEN + ENTRY_LEN * ENTRIES_MAX };

/// Divides a range of offsets into consecutive spans, each with a lower bound on the timestamps of its records.
#[derive(Debug)]
pub(crate) struct Spans {
    spans: Vec<Span>,
    /// The offset after the last span.
    end: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    start: Offset,
    /// An estimate of the length of the span's frames.
    bytes: u64,
    lowest: Timestamp,
}

impl Spans {
    /// Creates spans without a frame.
    pub(crate) fn starting_at(offset: Offset) -> Spans {
        Spans { spans: Vec::new(), end: offset }
    }

    /// Creates one span for a segment of `bytes`.
    pub(crate) fn whole(offsets: Range<Offset>, bytes: u64, lowest: Timestamp) -> Spans {
        let mut spans = Spans::starting_at(offsets.start);
        if bytes > 0 {
            spans.push(offsets.end, bytes, lowest);
        }
        spans
    }

    /// Adds the offsets up to `end`, whose frames have `bytes`.
    pub(crate) fn push(&mut self, end: Offset, bytes: u64, lowest: Timestamp) {
        if end > self.end {
            add(&mut self.spans, Span { start: self.end, bytes, lowest }, SPAN_BYTES);
            self.end = end;
        }
    }

    /// Returns the last part of `offsets` that lies in one span, and may have a timestamp before `until`.
    pub(crate) fn last_with_earlier(
        &self,
        until: Timestamp,
        offsets: Range<Offset>,
    ) -> Option<Range<Offset>> {
        let index = self.overlapping(&offsets).rfind(|index| self.spans[*index].lowest < until)?;
        Some(self.spans[index].start.max(offsets.start)..self.end_of(index).min(offsets.end))
    }

    /// Returns a lower bound on the timestamps among `offsets`.
    pub(crate) fn lowest(&self, offsets: &Range<Offset>) -> Timestamp {
        self.overlapping(offsets).map(|index| self.spans[index].lowest).fold(Timestamp(i64::MAX), Ord::min)
    }

    /// Takes the bounds of `known` for the offsets that both cover. `known` must describe the same records, or those and more.
    pub(crate) fn overlay(&mut self, known: &Spans) {
        let (start, end) = (self.start().max(known.start()), self.end.min(known.end));
        if start < end {
            let before = self.part(Offset::ZERO..start);
            self.spans = before.chain(known.part(start..end)).chain(self.part(end..self.end)).collect();
        }
    }

    /// Merges neighbouring spans, to free memory.
    pub(crate) fn coarsen(&mut self) {
        if self.spans.len() as u64 > IDLE_SPANS_MAX {
            let bytes: u64 = self.spans.iter().map(|span| span.bytes).sum();
            for span in std::mem::take(&mut self.spans) {
                add(&mut self.spans, span, bytes.div_ceil(IDLE_SPANS_MAX));
            }
        }
    }

    /// Returns the spans that overlap `offsets`, cut to fit.
    fn part(&self, offsets: Range<Offset>) -> impl Iterator<Item = Span> {
        self.overlapping(&offsets).map(move |index| {
            let (span, end) = (self.spans[index], self.end_of(index));
            let start = span.start.max(offsets.start);
            let kept = end.min(offsets.end).since(start);
            let bytes = u128::from(span.bytes) * u128::from(kept) / u128::from(end.since(span.start));
            Span { start, bytes: bytes as u64, lowest: span.lowest }
        })
    }

    /// Returns the indexes of the spans that overlap `offsets`.
    fn overlapping(&self, offsets: &Range<Offset>) -> Range<usize> {
        if offsets.start >= offsets.end.min(self.end) {
            return 0..0;
        }
        let first = self.spans.partition_point(|span| span.start <= offsets.start).saturating_sub(1);
        first..self.spans.partition_point(|span| span.start < offsets.end)
    }

    fn start(&self) -> Offset {
        self.spans.first().map_or(self.end, |first| first.start)
    }

    fn end_of(&self, index: usize) -> Offset {
        self.spans.get(index + 1).map_or(self.end, |next| next.start)
    }
}

/// Adds a span, or merges it into the last one if that has fewer than `bytes_min`.
fn add(spans: &mut Vec<Span>, span: Span, bytes_min: u64) {
    match spans.last_mut() {
        Some(last) if last.bytes < bytes_min => {
            last.bytes += span.bytes;
            last.lowest = last.lowest.min(span.lowest);
        }
        _ => spans.push(span),
    }
}

/// Returns the body of the log's file, with the spans up to `spans_to`, if any. It is empty if the log has nothing worth storing.
pub(crate) fn encode(log: &SharedLog, spans_to: Option<&Checkpoint>) -> Vec<u8> {
    let deleted = log.deleted_times();
    let mut body = Vec::new();
    body.put_u64_le(deleted.map_or(0, |deleted| deleted.end.0));
    body.put_i64_le(deleted.map_or(0, |deleted| deleted.highest.0));

    // These entries outlast a truncation that makes the spans useless, and 0.2.0 reads them.
    let segments = log.segments();
    let sealed = &segments[..segments.len().saturating_sub(1)];
    for segment in sealed.iter().filter(|segment| segment.position() >= SPAN_BYTES).take(SEGMENT_ENTRIES_MAX)
    {
        let lowest = segment.spans().lowest(&(Offset::ZERO..segment.end()));
        if lowest != UNKNOWN {
            body.put_u64_le(segment.base_offset().0);
            body.put_u32_le(segment.name().serial);
            body.put_u64_le(segment.position());
            body.put_i64_le(lowest.0);
        }
    }
    if let Some(durable) = spans_to {
        encode_spans(&segments, durable, &mut body);
    }
    if deleted.is_none() && body.len() == HEAD_LEN { Vec::new() } else { body }
}

fn encode_spans(segments: &[Arc<Segment>], durable: &Checkpoint, body: &mut Vec<u8>) {
    let bytes: u64 = segments.iter().map(|segment| segment.position()).sum();
    if bytes < STORED_SPAN_BYTES {
        return;
    }

    let bytes_min = STORED_SPAN_BYTES.max(bytes / STORED_SPANS_MAX);
    let (mut spans, mut next) = (Vec::new(), segments[0].base_offset());
    for segment in segments {
        // A repair may put records between two segments.
        if next < segment.base_offset().min(durable.next_offset) {
            add(&mut spans, Span { start: next, bytes: 0, lowest: UNKNOWN }, bytes_min);
        }
        next = segment.end();

        // The spans of a compacted segment count the bytes of its sources, which could be far more than the file can list.
        let mut bytes_left = segment.position();
        for span in segment.spans().part(Offset::ZERO..durable.next_offset) {
            let bytes = span.bytes.min(bytes_left);
            bytes_left -= bytes;
            add(&mut spans, Span { bytes, ..span }, bytes_min);
        }
    }

    for span in spans {
        body.put_u64_le(span.start.0);
        body.put_u32_le(u32::try_from(span.bytes).unwrap_or(u32::MAX));
        body.put_u64_le(0);
        body.put_i64_le(span.lowest.0);
    }
    body.put_u64_le(durable.next_offset.0);
    body.put_slice(&durable.chain.0[..CHAIN_PREFIX_LEN]);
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

/// Applies the log's file to a log that was just opened. `chain_at` returns the chain of the log's frame that ends at an offset.
pub(crate) fn load(log: &SharedLog, chain_at: impl FnOnce(Offset) -> Option<Chain>) {
    let segments = log.segments();
    let has_rolled = segments.last().map_or(log.log_start(), |last| last.base_offset()) > Offset::ZERO;
    if !has_rolled && segments.iter().all(|segment| segment.position() < STORED_SPAN_BYTES) {
        return;
    }
    let Ok(body) = small_file::load(&*log.disk, &log.dir, FILE_NAME, FORMAT) else { return };
    let Some((head, entries)) = body.split_first_chunk::<HEAD_LEN>() else { return };

    // The file can outlast a reset of the log to an earlier offset.
    let lacks_start = segments.first().is_none_or(|first| first.base_offset() > Offset::ZERO);
    log.set_deleted_times(
        decode_deleted(head).filter(|deleted| lacks_start && deleted.end <= log.log_start()),
    );

    let (entries, mut trailer) = entries.as_chunks::<ENTRY_LEN>();
    let mut spans = Vec::new();
    for entry in entries {
        let mut entry = &entry[..];
        let start = Offset(entry.get_u64_le());
        let (serial_or_bytes, len) = (entry.get_u32_le(), entry.get_u64_le());
        let lowest = Timestamp(entry.get_i64_le());
        let index = segments.partition_point(|segment| segment.base_offset() < start);
        if len == 0 {
            spans.push(Span { start, bytes: serial_or_bytes.into(), lowest });
        } else if let Some(segment) = segments.get(index)
            && (segment.base_offset(), segment.name().serial, segment.position())
                == (start, serial_or_bytes, len)
        {
            *segment.spans() = Spans::whole(start..segment.end(), len, lowest);
        }
    }

    // After a truncation or a loss, the same offsets can have other records. The chain proves that they do not.
    let Ok(end) = trailer.try_get_u64_le().map(Offset) else { return };
    if trailer.len() == CHAIN_PREFIX_LEN
        && spans.iter().map(|span| span.start).chain([end]).is_sorted_by(|one, next| one < next)
        && chain_at(end).is_some_and(|chain| chain.0.starts_with(trailer))
    {
        let stored = Spans { spans, end };
        segments.iter().for_each(|segment| segment.spans().overlay(&stored));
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

    const ALL: Range<Offset> = Offset::ZERO..Offset::MAX;

    #[test]
    fn a_read_refines_a_span_without_vouching_for_frames_that_arrived_meanwhile() {
        let mut spans = Spans::whole(Offset(0)..Offset(100), 100, UNKNOWN);
        let read = Spans::whole(Offset(0)..Offset(100), 100, Timestamp(50));
        spans.push(Offset(110), 10, Timestamp(5));

        spans.overlay(&read);
        assert_eq!(spans.last_with_earlier(Timestamp(20), ALL), Some(Offset(100)..Offset(110)));
        assert_eq!(spans.last_with_earlier(Timestamp(20), Offset(0)..Offset(100)), None);
        assert_eq!(
            spans.last_with_earlier(Timestamp(51), Offset(0)..Offset(100)),
            Some(Offset(0)..Offset(100))
        );
    }

    #[test]
    fn merged_spans_keep_their_lowest_timestamp_and_stay_of_similar_lengths() {
        let mut spans = Spans::starting_at(Offset::ZERO);
        for number in 0..1000 {
            spans.push(Offset(number + 1), SPAN_BYTES, Timestamp(if number == 777 { 3 } else { 100 }));
            spans.coarsen();
        }

        let found = spans.last_with_earlier(Timestamp(4), ALL).expect("one span has it");
        assert!(spans.spans.len() as u64 <= IDLE_SPANS_MAX && found.contains(&Offset(777)));
        assert!(spans.spans.iter().all(|span| span.bytes <= 4 * 1000 * SPAN_BYTES / IDLE_SPANS_MAX));
        assert_eq!(spans.last_with_earlier(Timestamp(4), Offset(0)..found.start), None);
    }
}
