//! Assembles frames from received bytes, and verifies their CRCs, partition, offsets and hash chain. Frames of aborted
//! transactions are verified like all others, and then marked for the cursor to skip.

use bytes::{Bytes, BytesMut};
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::{Chain, FrameHeader, FrameSeed, HEADER_LEN};
use quire_protocol::stream::Diverging;
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{Offset, limits};

use crate::connection::answers::ReceiveBuffer;

use super::history::{EpochHistory, ReadPosition};

/// Frames are returned in slices of at least this many bytes, unless there are no more. Each slice has its own memory.
const SLICE_BYTES: usize = 64 * 1024;
/// Room for a slice of small frames, whose last one exceeds [`SLICE_BYTES`].
const SLICE_CAPACITY_BYTES: usize = SLICE_BYTES + SLICE_BYTES / 8;
/// Most bytes that may be announced at once: one read of the broker, and a frame that exceeds it.
const ANNOUNCED_BYTES_MAX: usize = limits::READ_BYTES_MAX + quire_protocol::frame::LEN_MAX;
/// Most aborted transactions of one announcement. Each has a frame in it.
pub(super) const ABORTED_MAX: usize = limits::READ_BYTES_MAX / HEADER_LEN;

/// Whole verified frames, one after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Slice {
    pub frames: Bytes,
    /// The offset after the last record.
    pub next_offset: Offset,
    /// The hash of the partition's history up to and including the last frame.
    pub chain: Chain,
    /// Frames whose chain to the previous one was recomputed and is correct.
    pub links: u64,
    /// The base offsets of the frames that belong to aborted transactions, ascending.
    pub aborted: Vec<Offset>,
}

#[derive(Debug)]
pub(super) struct FrameReader {
    seed: FrameSeed,
    /// The offset that the next frame must hold.
    next_offset: Offset,
    /// Whether the next frame is a stream's first, which may begin before the offset asked for.
    is_first: bool,
    /// The chain up to the next frame, once it is known.
    chain: Option<Chain>,
    /// Announced bytes that have not arrived yet.
    announced: usize,
    buffer: BytesMut,
    /// The verified whole frames in the buffer (bytes).
    verified: usize,
    /// How many of these frames have a chain to the previous one that was recomputed.
    links: u64,
    /// `next_offset` and `chain` at the end of the last returned slice.
    last_slice_end: (Offset, Option<Chain>),
    history: EpochHistory,
    /// The aborted transactions among the announced frames.
    aborted: AbortedTransactions,
    /// The base offsets of their verified frames in the buffer.
    aborted_frames: Vec<Offset>,
}

impl FrameReader {
    pub(super) fn new(seed: FrameSeed, next_offset: Offset) -> FrameReader {
        FrameReader {
            seed,
            next_offset,
            is_first: true,
            chain: None,
            announced: 0,
            buffer: BytesMut::new(),
            verified: 0,
            links: 0,
            last_slice_end: (next_offset, None),
            history: EpochHistory::default(),
            aborted: AbortedTransactions::default(),
            aborted_frames: Vec::new(),
        }
    }

    /// Creates a reader that resumes at this position.
    pub(super) fn after(seed: FrameSeed, reached: ReadPosition) -> FrameReader {
        FrameReader { history: EpochHistory::of(reached), ..FrameReader::new(seed, reached.offset) }
    }

    /// Returns the position up to which the reader has read.
    pub(super) fn reached(&self) -> ReadPosition {
        self.history.position_at(self.next_offset)
    }

    /// Returns whether the broker may be a stale leader: the reader saw a later epoch, or knows none.
    pub(super) fn is_ahead_of(&self, diverging: &Diverging) -> bool {
        self.history.is_ahead_of(diverging)
    }

    /// Returns the position where the broker's log diverges from what was read.
    pub(super) fn divergence_point(&self, diverging: &Diverging) -> ReadPosition {
        self.history.position_at(self.history.divergence_point(diverging))
    }

    /// Goes back to where the broker's log diverges from what was read. Returns whether that is before the current position.
    pub(super) fn rewind(&mut self, diverging: &Diverging) -> bool {
        let end = self.history.divergence_point(diverging);
        let was_beyond = end < self.next_offset;
        self.last_slice_end = (end.min(self.next_offset), None);
        self.restart();
        was_beyond
    }

    /// Returns the offset after the last verified frame.
    pub(super) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Whether everything that was announced has arrived.
    pub(super) fn is_drained(&self) -> bool {
        self.announced == 0
    }

    /// Starts again after a lost stream, at the end of the last slice. The next stream is still verified against the chain.
    pub(super) fn restart(&mut self) {
        (self.next_offset, self.chain) = self.last_slice_end;
        self.history.truncate_at(self.next_offset);
        self.is_first = true;
        self.announced = 0;
        self.buffer.clear();
        self.verified = 0;
        self.links = 0;
        self.aborted = AbortedTransactions::default();
        self.aborted_frames.clear();
    }

    /// Expects batches of this aborted transaction among the frames that are announced next.
    pub(super) fn expect_aborted(&mut self, transaction: AbortedTransaction) -> Result<(), String> {
        if self.aborted.len() >= ABORTED_MAX {
            return Err(format!("more than {ABORTED_MAX} aborted transactions were announced at once"));
        }
        self.aborted.insert(transaction);
        Ok(())
    }

    /// Expects `length` more bytes of whole frames.
    pub(super) fn expect_bytes(&mut self, length: usize) -> Result<(), String> {
        if length > ANNOUNCED_BYTES_MAX {
            return Err(format!(
                "{length} bytes were announced at once, at most {ANNOUNCED_BYTES_MAX} are allowed"
            ));
        }
        self.announced = length;
        Ok(())
    }

    /// Reads from the inbox. Returns the next slice, if it is complete.
    ///
    /// # Errors
    /// If a frame is damaged, belongs to another partition, or does not follow the previous one.
    pub(super) fn receive(&mut self, inbox: &mut ReceiveBuffer) -> Result<Option<Slice>, String> {
        while self.announced > 0 || self.buffer.len() > self.verified {
            let missing = self.missing_bytes()?;
            self.make_room(missing);
            let taken = inbox.take(missing, &mut self.buffer);
            self.announced -= taken;
            if taken < missing {
                return Ok(None);
            }
            if missing == 0 {
                self.verify_frame()?;
                if self.verified >= SLICE_BYTES || self.announced == 0 {
                    return Ok(Some(self.split_slice()));
                }
            }
        }
        Ok(None)
    }

    /// Bytes that are missing of the current frame's header, or else of the frame.
    fn missing_bytes(&self) -> Result<usize, String> {
        let have = self.buffer.len() - self.verified;
        let need = match have >= HEADER_LEN {
            true => {
                let header = FrameHeader::parse(&self.buffer[self.verified..]).map_err(|e| e.to_string())?;
                header.frame_len()
            }
            false => HEADER_LEN,
        };
        let missing = need.saturating_sub(have);
        if missing > self.announced {
            return Err("a frame runs past the end of what was announced".into());
        }
        Ok(missing)
    }

    /// Makes room for the missing part of a frame at once. A buffer that grows by doubling is copied several times, and takes up
    /// to twice the memory that credit counts. `missing` never exceeds what was announced.
    fn make_room(&mut self, missing: usize) {
        let needed = self.buffer.len() + missing;
        if needed <= self.buffer.capacity() {
            return;
        }
        let of_small_frames = (self.buffer.len() + self.announced).min(SLICE_CAPACITY_BYTES);
        let mut larger = BytesMut::with_capacity(needed.max(of_small_frames));
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
    }

    fn verify_frame(&mut self) -> Result<(), String> {
        let bytes = &self.buffer[self.verified..];
        let frame = FrameHeader::check(self.seed, bytes).map_err(|e| e.to_string())?;
        let follows = match self.is_first {
            true => frame.base_offset <= self.next_offset && frame.next_offset() > self.next_offset,
            false => frame.base_offset == self.next_offset,
        };
        // Gaps are valid only before compacted frames.
        let follows = follows || (frame.is_compacted && frame.next_offset() > self.next_offset);
        if !follows {
            return Err(format!(
                "a frame with the records {} to {} came where {} was due",
                frame.base_offset,
                frame.last_offset(),
                self.next_offset
            ));
        }
        // A first frame that begins earlier was already read. The known chain continues after it.
        let previous = self.chain.filter(|_| frame.base_offset == self.next_offset && !frame.is_compacted);
        if let Some(previous) = previous
            && frame.chain != frame.chain_after(&previous, &bytes[HEADER_LEN..frame.frame_len()])
        {
            return Err("its history is not the one that was read before (the chain does not link)".into());
        }
        if !self.aborted.is_empty() {
            let batch = BatchHeader::parse(&bytes[HEADER_LEN..]).map_err(|e| e.to_string())?;
            self.aborted_frames.extend(self.aborted.find(&batch).map(|_| frame.base_offset));
        }
        self.links += u64::from(previous.is_some());
        self.history.record_epoch(frame.leader_epoch, frame.base_offset);
        self.chain = Some(frame.chain);
        self.next_offset = frame.next_offset();
        self.is_first = false;
        self.verified += frame.frame_len();
        Ok(())
    }

    /// Splits off the verified frames as a slice, and copies the rest to a new buffer.
    fn split_slice(&mut self) -> Slice {
        let rest = BytesMut::from(&self.buffer[self.verified..]);
        let mut frames = std::mem::replace(&mut self.buffer, rest);
        frames.truncate(self.verified);
        self.verified = 0;
        self.last_slice_end = (self.next_offset, self.chain);
        if self.is_drained() {
            self.aborted = AbortedTransactions::default();
        }
        Slice {
            frames: frames.freeze(),
            aborted: std::mem::take(&mut self.aborted_frames),
            next_offset: self.next_offset,
            chain: self.chain.expect("a slice has a frame, which has a chain"),
            links: std::mem::take(&mut self.links),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{seal_frame, test_partition};
    use proptest::prelude::*;
    use quire_protocol::Timestamp;
    use quire_protocol::batch::{BatchBuilder, BatchHeader, Compactable, Compression, Record};

    fn test_seed(partition: u32) -> FrameSeed {
        FrameSeed::new(test_partition(partition))
    }

    fn reader_at(offset: u64) -> FrameReader {
        FrameReader::new(test_seed(0), Offset(offset))
    }

    fn test_frames(count: usize, records: usize, value_len: usize) -> Vec<Vec<u8>> {
        let (mut chain, mut offset, mut frames) = (Chain::START, 0, Vec::new());
        for _ in 0..count {
            let mut builder = BatchBuilder::new(Compression::None);
            for _ in 0..records {
                let record = Record { value: Some(vec![1; value_len].into()), ..Record::default() };
                builder.push(&record, Timestamp(5)).expect("it fits");
            }
            let (frame, next) = seal_frame(0, offset, &chain, builder);
            (chain, offset) = (next, offset + records as u64);
            frames.push(frame);
        }
        frames
    }

    fn read_in_chunks(reader: &mut FrameReader, bytes: &[u8], cut: usize) -> Result<Vec<Slice>, String> {
        let mut slices = Vec::new();
        let mut inbox = ReceiveBuffer::default();
        reader.expect_bytes(bytes.len())?;
        for piece in bytes.chunks(cut) {
            inbox.extend(std::iter::once(Bytes::copy_from_slice(piece)));
            while let Some(slice) = reader.receive(&mut inbox)? {
                slices.push(slice);
            }
        }
        Ok(slices)
    }

    proptest! {
        #[test]
        fn slices_are_whole_frames_however_the_bytes_were_cut(
            count in 1usize..6, value_len in 0usize..40_000, cut in 1usize..100_000,
        ) {
            let frames = test_frames(count, 2, value_len);
            let mut reader = reader_at(0);
            // Sent in two parts.
            let (first, second) = frames.split_at(count / 2);
            let mut slices = Vec::new();
            for part in [first, second] {
                slices.extend(read_in_chunks(&mut reader, &part.concat(), cut.max(value_len / 50 + 1)).expect("intact"));
                prop_assert!(reader.is_drained());
            }
            prop_assert_eq!(slices.iter().flat_map(|slice| slice.frames.to_vec()).collect::<Vec<_>>(), frames.concat());
            prop_assert_eq!(reader.next_offset(), Offset(2 * count as u64));
            let links = slices.iter().map(|slice| slice.links).sum::<u64>();
            prop_assert_eq!(links, count as u64 - 1, "the first frame links to nothing that was read");
            for slice in slices {
                prop_assert!(FrameHeader::check(test_seed(0), &slice.frames).is_ok(), "a slice starts with a frame");
            }
        }
    }

    /// Credit counts frame bytes, so a buffer that grew by doubling would exceed the memory limit.
    #[test]
    fn a_slice_holds_little_more_memory_than_its_frames() {
        for (count, value_len) in [(1, 256 * 1024), (3, 700_000), (400, 1000), (2, 60_000), (1, 10)] {
            let bytes = test_frames(count, 1, value_len).concat();
            let slices = read_in_chunks(&mut reader_at(0), &bytes, 6000).expect("intact");
            for slice in slices {
                let length = slice.frames.len();
                let memory = slice.frames.try_into_mut().expect("it is not shared").capacity();
                assert!(memory <= length.max(SLICE_CAPACITY_BYTES), "{memory} bytes for {length}");
            }
        }
    }

    #[test]
    fn damage_and_another_partitions_frames_are_found() {
        let whole = test_frames(1, 1, 100).concat();
        for at in (0..whole.len()).step_by(7) {
            let mut damaged = whole.clone();
            damaged[at] ^= 4;
            let result = read_in_chunks(&mut reader_at(0), &damaged, 64);
            assert!(result.is_err(), "byte {at}");
        }
        assert!(read_in_chunks(&mut FrameReader::new(test_seed(1), Offset(0)), &whole, 64).is_err());
    }

    #[test]
    fn a_first_frame_may_begin_before_the_offset_asked_for_but_not_after_it() {
        let frames = test_frames(2, 3, 10);
        let mut reader = reader_at(4);
        assert_eq!(read_in_chunks(&mut reader, &frames[1], 64).expect("it holds offset 4").len(), 1);
        let mut reader = reader_at(2);
        let error = read_in_chunks(&mut reader, &frames[1], 64).expect_err("2 is skipped");
        assert!(error.contains("where 2 was due"));
    }

    #[test]
    fn a_skipped_or_repeated_frame_and_a_broken_chain_are_found() {
        let frames = test_frames(3, 1, 10);
        let skipped = [frames[0].clone(), frames[2].clone()].concat();
        assert!(read_in_chunks(&mut reader_at(0), &skipped, 64).is_err());
        let repeated = [frames[0].clone(), frames[0].clone()].concat();
        assert!(read_in_chunks(&mut reader_at(0), &repeated, 64).is_err());
        // Another history: the same offsets, other records.
        let other = test_frames(3, 1, 11);
        let mixed = [frames[0].clone(), other[1].clone()].concat();
        let error = read_in_chunks(&mut reader_at(0), &mixed, 64).expect_err("not the same history");
        assert!(error.contains("chain"), "{error}");
    }

    /// Compacts the frame to the records that `is_kept` selects.
    fn compact_frame(frame: &[u8], is_kept: impl Fn(u32) -> bool) -> Vec<u8> {
        let original = FrameHeader::check(test_seed(0), frame).expect("intact");
        let batch = &frame[HEADER_LEN..];
        let header = BatchHeader::check(batch).expect("intact");
        let opened = Compactable::open(&header, batch).expect("well formed");
        let left = opened.retain(None, |record| is_kept(record.offset_delta)).expect("small");
        let header = BatchHeader::check_stored(&left).expect("just made");
        [original.compacted(test_seed(0), &header, &left).encode().as_slice(), &left].concat()
    }

    /// Only a compacted frame may follow a gap or lack records. The frame after it must link again.
    #[test]
    fn gaps_are_valid_only_before_compacted_frames() {
        let mut frames = test_frames(5, 2, 10);
        frames[2] = compact_frame(&frames[2], |delta| delta == 1);
        let of =
            |numbers: &[usize]| numbers.iter().map(|at| frames[*at].clone()).collect::<Vec<_>>().concat();
        let slices = read_in_chunks(&mut reader_at(0), &of(&[0, 2, 3]), 64).expect("legal");
        assert_eq!(slices.last().map(|slice| slice.next_offset), Some(Offset(8)));
        assert_eq!(slices.iter().map(|slice| slice.links).sum::<u64>(), 1, "the last one, to the one before");
        // A stream may also start in a gap.
        assert!(read_in_chunks(&mut reader_at(3), &of(&[2, 3]), 64).is_ok());
        assert!(read_in_chunks(&mut reader_at(0), &of(&[0, 2, 4]), 64).is_err());
        assert!(read_in_chunks(&mut reader_at(0), &of(&[0, 2, 2]), 64).is_err());
        let other = test_frames(5, 2, 11);
        let mixed = [of(&[0, 2]), other[3].clone()].concat();
        assert!(read_in_chunks(&mut reader_at(0), &mixed, 64).is_err(), "another history");
    }

    #[test]
    fn chain_is_verified_across_a_reconnect() {
        let (frames, other) = (test_frames(2, 1, 10), test_frames(2, 1, 11));
        let mut reader = reader_at(0);
        read_in_chunks(&mut reader, &frames[0], 64).expect("intact");
        reader.restart();
        assert!(read_in_chunks(&mut reader, &other[1], 64).is_err());
        let mut reader = reader_at(0);
        read_in_chunks(&mut reader, &frames[0], 64).expect("intact");
        reader.restart();
        read_in_chunks(&mut reader, &frames[1], 64).expect("the same history");
    }

    /// Frames that were verified but not yet returned when the stream was lost must not be skipped.
    #[test]
    fn unreturned_frames_are_refetched_after_a_lost_stream() {
        let frames = test_frames(4, 2, 10);
        let mut reader = reader_at(0);
        read_in_chunks(&mut reader, &frames[0], 64).expect("intact");
        let mut inbox = ReceiveBuffer::default();
        inbox.extend(frames[1..3].iter().cloned().map(Bytes::from));
        reader.expect_bytes(frames[1..].concat().len()).expect("plausible");
        assert_eq!(reader.receive(&mut inbox), Ok(None), "the last one is still to come");
        assert_eq!(reader.next_offset(), Offset(6));
        reader.restart();
        assert_eq!(reader.next_offset(), Offset(2));
        let slices = read_in_chunks(&mut reader, &frames[1..].concat(), 64).expect("the same history");
        assert_eq!(
            slices.iter().flat_map(|slice| slice.frames.to_vec()).collect::<Vec<_>>(),
            frames[1..].concat()
        );
        assert_eq!(slices.iter().map(|slice| slice.links).sum::<u64>(), 3);
    }

    #[test]
    fn wrong_announced_length_is_rejected() {
        let mut reader = reader_at(0);
        assert!(reader.expect_bytes(ANNOUNCED_BYTES_MAX + 1).is_err());
        let frame = test_frames(1, 1, 100).concat();
        let mut inbox = ReceiveBuffer::default();
        inbox.extend(std::iter::once(Bytes::from(frame.clone())));
        reader.expect_bytes(frame.len() - 1).expect("plausible so far");
        assert!(reader.receive(&mut inbox).is_err());
    }
}
