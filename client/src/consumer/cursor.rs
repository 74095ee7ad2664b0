//! Decodes one partition's slices record by record, from its start to its end.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use quire_protocol::batch::{BatchHeader, Compression, RecordView, Records, RecordsError};
use quire_protocol::frame::{FrameHeader, HEADER_LEN};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TimeRange, Timestamp};

use super::buffer::Generation;
use super::frames::Slice;
use super::history::{EpochHistory, ReadPosition};
use super::stats::CursorProgress;
use super::{ConsumeError, ConsumedRecord, PartitionChain};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StopBound {
    /// Reading stops before this offset.
    pub end: Option<Offset>,
    /// Records with other timestamps are skipped.
    pub times: TimeRange,
    /// For a consumer that follows: the offset after the records that `times` had at the start. From here on, reading stops at the first
    /// record that is after `times` both by its timestamp and by the broker's clock.
    pub times_end: Option<Offset>,
}

impl StopBound {
    /// Whether this record is returned.
    #[inline(always)]
    fn includes(&self, offset: Offset, timestamp: Timestamp) -> bool {
        self.end.is_none_or(|end| offset < end) && self.times.contains(timestamp)
    }

    /// Whether reading stops before this record.
    fn stops_at(&self, record: &RecordView, append_time: Timestamp) -> bool {
        let is_after_times = self.times.ends_before(record.timestamp.min(append_time));
        self.end.is_some_and(|end| record.offset >= end)
            || (is_after_times && self.times_end.is_some_and(|end| record.offset >= end))
    }
}

/// A position in one partition's records.
#[derive(Debug)]
pub(super) struct Cursor {
    topic: Arc<str>,
    partition: PartitionIndex,
    generation: Generation,
    position: Offset,
    /// The leader epoch of the record before, if it is known.
    last_epoch: Option<LeaderEpoch>,
    /// The leader epoch of the frame that was opened last.
    frame_epoch: LeaderEpoch,
    frame_append_time: Timestamp,
    frame_compression: Compression,
    /// The leader epochs of the frames that were opened since the last seek.
    epochs: EpochHistory,
    bound: StopBound,
    is_finished: bool,
    /// Whether an error has finished it.
    has_failed: bool,
    /// Frames that are not opened yet.
    frames: Bytes,
    /// The base offsets of those that belong to aborted transactions, ascending.
    aborted: Vec<Offset>,
    /// The length of the chunk of fetched frames that is being read (bytes).
    slice_len: usize,
    /// The opened frame's records, and its offsets.
    records: Option<(Records, Range<Offset>)>,
    /// The hash of the partition's history up to the last frame loaded.
    chain: PartitionChain,
    /// Records returned so far.
    received: u64,
    progress: Arc<CursorProgress>,
}

#[derive(Debug)]
pub(super) enum CursorStep {
    Record(ConsumedRecord),
    /// Another slice is needed. The previous one took this much memory (bytes).
    SliceNeeded {
        used: usize,
    },
    /// The partition was read to its end.
    Finished,
    /// The rest of a batch is unreadable, and was skipped.
    Unreadable(ConsumeError),
    /// The partition cannot be read any further.
    Failed(ConsumeError),
}

impl Cursor {
    pub(super) fn new(
        topic: Arc<str>,
        partition: PartitionIndex,
        position: Offset,
        bound: StopBound,
    ) -> Cursor {
        let progress = Arc::new(CursorProgress::default());
        progress.publish(position, 0);
        Cursor {
            topic,
            partition,
            generation: 0,
            position,
            last_epoch: None,
            frame_epoch: LeaderEpoch(0),
            frame_append_time: Timestamp::NONE,
            frame_compression: Compression::None,
            epochs: EpochHistory::default(),
            bound,
            is_finished: bound.end.is_some_and(|end| position >= end),
            has_failed: false,
            frames: Bytes::new(),
            aborted: Vec::new(),
            slice_len: 0,
            records: None,
            chain: PartitionChain { partition, next_offset: position, chain: None, links: 0 },
            received: 0,
            progress,
        }
    }

    /// Returns the figures that it publishes for a monitor.
    pub(super) fn progress(&self) -> Arc<CursorProgress> {
        Arc::clone(&self.progress)
    }

    pub(super) fn partition(&self) -> PartitionIndex {
        self.partition
    }

    /// Returns the generation of the fetch request whose slices it accepts.
    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the offset of the record to be decoded next.
    pub(super) fn position(&self) -> Offset {
        self.position
    }

    /// Returns the position up to which its records were returned.
    pub(super) fn reached(&self) -> ReadPosition {
        ReadPosition { offset: self.position, last_epoch: self.last_epoch }
    }

    /// Returns an earlier position, with its leader epoch if it was read since the last seek.
    pub(super) fn position_at(&self, offset: Offset) -> ReadPosition {
        self.epochs.position_at(offset)
    }

    /// Returns the compression of the batch of the record that was decoded last.
    pub(super) fn compression(&self) -> Compression {
        self.frame_compression
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_finished
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn mark_failed(&mut self) {
        assert!(self.is_finished, "a failure finishes the cursor");
        self.has_failed = true;
    }

    /// Returns the offset at which reading stops, if the end is known as an offset.
    pub(super) fn end(&self) -> Option<Offset> {
        self.bound.end
    }

    /// Returns whether this offset is at or after the offset at which reading stops.
    pub(super) fn is_at_or_past_end(&self, offset: Offset) -> bool {
        self.bound.end.is_some_and(|end| offset >= end)
    }

    /// Returns the hash of the partition's history up to the last frame loaded.
    pub(super) fn chain(&self) -> PartitionChain {
        self.chain
    }

    /// Returns the size of the chunk of fetched frames that is being read (bytes).
    pub(super) fn held_bytes(&self) -> usize {
        self.slice_len
    }

    /// Marks the cursor as finished, and drops the frames that it holds.
    pub(super) fn finish(&mut self, generation: Generation) {
        let chain = self.chain;
        self.restart(self.reached(), generation);
        self.chain = chain;
        self.is_finished = true;
    }

    /// Continues at this position, with the slices of this request.
    pub(super) fn restart(&mut self, reached: ReadPosition, generation: Generation) {
        let position = reached.offset;
        if reached != self.reached() {
            self.epochs = EpochHistory::of(reached);
        }
        self.generation = generation;
        (self.position, self.last_epoch) = (position, reached.last_epoch);
        self.is_finished = self.is_at_or_past_end(position);
        self.has_failed = false;
        self.frames = Bytes::new();
        self.slice_len = 0;
        self.records = None;
        self.chain = PartitionChain { next_offset: position, chain: None, ..self.chain };
        self.publish_progress();
    }

    /// Loads the next chunk of fetched frames.
    pub(super) fn load_slice(&mut self, slice: Slice) {
        self.slice_len = slice.frames.len();
        self.chain.next_offset = slice.next_offset;
        self.chain.chain = Some(slice.chain);
        self.chain.links += slice.links;
        self.frames = slice.frames;
        self.aborted = slice.aborted;
    }

    /// Passes the loaded markers and aborted batches that directly follow the position, so that a commit leaves no lag.
    pub(super) fn skip_hidden_frames(&mut self) {
        if self.is_finished || self.records.as_ref().is_some_and(|(_, offsets)| self.position < offsets.end) {
            return;
        }
        while !self.is_at_or_past_end(self.position)
            && let Ok(frame) = FrameHeader::parse(&self.frames)
            && BatchHeader::parse(&self.frames[HEADER_LEN..]).is_ok_and(|header| self.is_hidden(&header))
        {
            self.records = None;
            self.frames.advance(frame.frame_len());
            self.enter_frame(&frame);
            self.advance_to(self.position.max(frame.next_offset()));
        }
    }

    /// Whether the batch is a transaction marker or aborted.
    fn is_hidden(&self, header: &BatchHeader) -> bool {
        header.is_control || self.aborted.binary_search(&header.base_offset).is_ok()
    }

    fn enter_frame(&mut self, frame: &FrameHeader) {
        self.frame_epoch = frame.leader_epoch;
        self.frame_append_time = frame.append_time;
        self.epochs.record_epoch(frame.leader_epoch, frame.base_offset);
    }

    /// The record that [`Cursor::next`] would return, if it is the next one of the open frame; it is counted as returned.
    /// Inlined as [`Records::next_if`] is.
    #[inline(always)]
    pub(super) fn next_in_frame(&mut self) -> Option<ConsumedRecord> {
        let (records, _) = self.records.as_mut().filter(|_| !self.is_finished)?;
        let (position, bound) = (self.position, &self.bound);
        let record =
            records.next_if(|offset, timestamp| offset >= position && bound.includes(offset, timestamp))?;
        self.advance_past_record(record.offset);
        self.count_returned();
        Some(self.to_consumed_record(record))
    }

    /// Decodes the next record. The caller calls [`Cursor::count_returned`] when it returns that record.
    pub(super) fn next(&mut self) -> CursorStep {
        while !self.is_finished {
            let Some((records, offsets)) = &mut self.records else {
                if self.is_at_or_past_end(self.position) {
                    self.is_finished = true;
                    break;
                }
                if self.frames.is_empty() {
                    return CursorStep::SliceNeeded { used: std::mem::take(&mut self.slice_len) };
                }
                match self.open_frame() {
                    Ok(None) => continue,
                    Ok(Some(next)) => return next,
                    Err(why) => return self.fail(why),
                }
            };
            match records.next() {
                Some(Ok(record)) if record.offset < self.position => {}
                Some(Ok(record)) => {
                    if self.bound.stops_at(&record, self.frame_append_time) {
                        // Compaction may have removed the last records before the end.
                        if self.is_at_or_past_end(record.offset) {
                            self.advance_to(record.offset);
                        }
                        self.is_finished = true;
                        break;
                    }
                    self.advance_past_record(record.offset);
                    if self.bound.times.contains(record.timestamp) {
                        return CursorStep::Record(self.to_consumed_record(record));
                    }
                }
                Some(Err(error)) => {
                    let offsets = offsets.clone();
                    return self.skip_unreadable(offsets, &error);
                }
                None => {
                    let end = self.position.max(offsets.end);
                    self.advance_to(end);
                    self.records = None;
                }
            }
        }
        CursorStep::Finished
    }

    #[inline(always)]
    fn advance_past_record(&mut self, offset: Offset) {
        (self.position, self.last_epoch) = (Offset(offset.0 + 1), Some(self.frame_epoch));
    }

    /// Counts the record that was decoded last as returned, and publishes the progress if it is the frame's last one.
    #[inline(always)]
    pub(super) fn count_returned(&mut self) {
        self.received += 1;
        if self.records.as_ref().is_some_and(|(_, offsets)| self.position >= offsets.end) {
            self.publish_progress();
        }
    }

    /// Advances the position over offsets without a record to return, but not beyond the end.
    fn advance_to(&mut self, position: Offset) {
        let position = self.bound.end.map_or(position, |end| position.min(end).max(self.position));
        (self.position, self.last_epoch) = (position, Some(self.frame_epoch));
        self.publish_progress();
    }

    fn publish_progress(&self) {
        self.progress.publish(self.position, self.received);
    }

    /// Opens the next frame. Returns `Some` if its records are unreadable.
    fn open_frame(&mut self) -> Result<Option<CursorStep>, String> {
        let frame = FrameHeader::parse(&self.frames).map_err(|error| error.to_string())?;
        self.frames.advance(HEADER_LEN);
        let batch = self.frames.split_to(frame.batch_len as usize);
        if frame.next_offset() <= self.position {
            return Ok(None);
        }
        self.enter_frame(&frame);
        let header = BatchHeader::parse(&batch).map_err(|error| error.to_string())?;
        if self.is_hidden(&header) {
            self.advance_to(frame.next_offset());
            return Ok(None);
        }
        self.frame_compression = header.compression;
        let offsets = frame.base_offset..frame.next_offset();
        match Records::open(&header, &batch) {
            Ok(records) => self.records = Some((records, offsets)),
            Err(error) => return Ok(Some(self.skip_unreadable(offsets, &error))),
        }
        Ok(None)
    }

    /// Skips the unreadable rest of a batch, unless the bound lies before it.
    fn skip_unreadable(&mut self, offsets: Range<Offset>, error: &RecordsError) -> CursorStep {
        self.records = None;
        let unread = self.position.max(offsets.start);
        if unread < offsets.end && self.is_at_or_past_end(unread) {
            self.advance_to(unread);
            self.is_finished = true;
            return CursorStep::Finished;
        }
        self.advance_to(offsets.end);
        CursorStep::Unreadable(ConsumeError::UnreadableBatch {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            base_offset: offsets.start,
            last_offset: Offset(offsets.end.0 - 1),
            why: error.to_string(),
        })
    }

    fn fail(&mut self, why: String) -> CursorStep {
        self.is_finished = true;
        CursorStep::Failed(ConsumeError::CorruptFrame {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            offset: self.position,
            why,
        })
    }

    #[inline(always)]
    fn to_consumed_record(&self, record: RecordView) -> ConsumedRecord {
        ConsumedRecord {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }
}

impl Drop for Cursor {
    /// Publishes the final count, and a position that has no lag.
    fn drop(&mut self) {
        self.progress.publish(Offset::MAX, self.received);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::assert_matches;

    use super::*;
    use crate::fixtures::{seal_frame, test_partition};
    use quire_protocol::batch::{BatchBuilder, Compactable, Record};
    use quire_protocol::frame::{Chain, FrameSeed};

    /// One slice of frames of three records each, from `base` on, whose timestamps are their offsets.
    pub(in crate::consumer) fn test_slice(base: u64, frames: u64, compression: Compression) -> Slice {
        let mut bytes = Vec::new();
        for number in 0..frames {
            let mut builder = BatchBuilder::new(compression);
            let first = base + 3 * number;
            for offset in first..first + 3 {
                let record = Record {
                    value: Some(offset.to_string().into()),
                    timestamp: Some(Timestamp(offset as i64)),
                    ..Record::default()
                };
                builder.push(&record, Timestamp(0)).expect("it fits");
            }
            bytes.extend(seal_frame(0, first, &Chain::START, builder).0);
        }
        let next_offset = Offset(base + 3 * frames);
        Slice {
            frames: bytes.into(),
            next_offset,
            chain: Chain::START,
            links: frames - 1,
            aborted: Vec::new(),
        }
    }

    fn test_cursor(position: u64, bound: StopBound) -> Cursor {
        Cursor::new("t".into(), PartitionIndex(0), Offset(position), bound)
    }

    /// Returns the offsets of all available records, and the result that followed them.
    fn drain_offsets(cursor: &mut Cursor) -> (Vec<u64>, CursorStep) {
        let mut offsets = Vec::new();
        loop {
            match cursor.next_in_frame().map_or_else(|| cursor.next(), CursorStep::Record) {
                CursorStep::Record(record) => {
                    assert_eq!(record.value.as_deref(), Some(record.offset.to_string().as_bytes()));
                    offsets.push(record.offset.0);
                }
                other => return (offsets, other),
            }
        }
    }

    #[test]
    fn records_before_the_start_are_skipped() {
        for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
            let mut cursor = test_cursor(4, StopBound::default());
            assert_matches!(cursor.next(), CursorStep::SliceNeeded { used: 0 });
            let slice = test_slice(0, 3, compression);
            let length = slice.frames.len();
            cursor.load_slice(slice);
            let (offsets, then) = drain_offsets(&mut cursor);
            assert_eq!(offsets, [4, 5, 6, 7, 8]);
            assert_matches!(then, CursorStep::SliceNeeded { used } if used == length);
            assert_matches!(cursor.next(), CursorStep::SliceNeeded { used: 0 }, "memory is returned once");
            assert_eq!(cursor.position(), Offset(9));
        }
    }

    /// Compacts each frame of the slice to the records that `is_kept` selects.
    pub(in crate::consumer) fn compact_slice(slice: Slice, is_kept: impl Fn(u32) -> bool) -> Slice {
        let seed = FrameSeed::new(test_partition(0));
        let (mut rest, mut frames) = (slice.frames.clone(), Vec::new());
        while !rest.is_empty() {
            let frame = FrameHeader::parse(&rest).expect("whole frames");
            let batch = rest.split_to(frame.frame_len()).slice(HEADER_LEN..);
            let header = BatchHeader::parse(&batch).expect("a batch");
            let opened = Compactable::open(&header, &batch).expect("well formed");
            let left = opened.retain(None, |record| is_kept(record.offset_delta)).expect("small");
            let header = BatchHeader::parse(&left).expect("a batch");
            frames.extend_from_slice(&frame.compacted(seed, &header, &left).encode());
            frames.extend_from_slice(&left);
        }
        Slice { frames: frames.into(), ..slice }
    }

    #[test]
    fn records_that_compaction_left_keep_their_offsets() {
        for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
            let mut cursor = test_cursor(1, StopBound::default());
            cursor.load_slice(compact_slice(test_slice(0, 3, compression), |delta| delta == 1));
            assert_eq!(drain_offsets(&mut cursor).0, [1, 4, 7]);
            assert_eq!(cursor.position(), Offset(9));
            cursor.load_slice(compact_slice(test_slice(9, 2, compression), |_| false));
            assert_eq!(drain_offsets(&mut cursor).0, Vec::<u64>::new());
            assert_eq!(cursor.position(), Offset(15), "what is gone is passed");
        }
        let mut cursor = test_cursor(0, StopBound { end: Some(Offset(5)), ..StopBound::default() });
        cursor.load_slice(compact_slice(test_slice(0, 3, Compression::None), |delta| delta == 0));
        let (offsets, then) = drain_offsets(&mut cursor);
        assert_eq!(offsets, [0, 3]);
        assert_matches!(then, CursorStep::Finished, "5 is gone, and what comes behind it is not asked for");
        assert_eq!(cursor.position(), Offset(5), "a group commits exactly its range");
    }

    #[test]
    fn records_of_other_times_are_skipped_and_do_not_end_the_partition() {
        let times = TimeRange { from: Some(Timestamp(2)), until: Some(Timestamp(4)) };
        let mut cursor = test_cursor(0, StopBound { end: Some(Offset(9)), times, times_end: None });
        cursor.load_slice(test_slice(0, 3, Compression::None));
        assert_eq!((drain_offsets(&mut cursor).0, cursor.position()), (vec![2, 3], Offset(9)));
    }

    #[test]
    fn it_stops_before_its_end_and_before_its_time() {
        let until = |time| TimeRange { from: None, until: Some(Timestamp(time)) };
        let bounds = [
            (StopBound { end: Some(Offset(5)), ..StopBound::default() }, 5),
            (StopBound { end: None, times: until(0), times_end: Some(Offset::ZERO) }, 0),
            (StopBound { end: Some(Offset(6)), times: until(100), times_end: None }, 6),
        ];
        for (bound, stop) in bounds {
            let mut cursor = test_cursor(0, bound);
            cursor.load_slice(test_slice(0, 3, Compression::None));
            let (offsets, then) = drain_offsets(&mut cursor);
            assert_eq!(offsets, (0..stop).collect::<Vec<_>>());
            assert!(matches!(then, CursorStep::Finished) && cursor.is_finished(), "{bound:?}");
        }
    }

    #[test]
    fn cursor_at_its_end_is_finished() {
        let at_end = StopBound { end: Some(Offset(5)), ..StopBound::default() };
        assert_matches!(test_cursor(5, at_end).next(), CursorStep::Finished);
    }

    #[test]
    fn a_restart_forgets_what_was_loaded() {
        let mut cursor = test_cursor(0, StopBound::default());
        cursor.load_slice(test_slice(0, 3, Compression::None));
        cursor.next();
        cursor.restart(Offset(7).into(), 1);
        assert_matches!(cursor.next(), CursorStep::SliceNeeded { used: 0 });
        cursor.load_slice(test_slice(6, 1, Compression::None));
        assert_eq!(drain_offsets(&mut cursor).0, [7, 8]);
    }
}
