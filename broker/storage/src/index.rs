//! The sparse offset and time indexes of one segment, which map to frame positions.
//!
//! The active segment's indexes are on the heap. A sealed segment's are loaded whole when a read needs them.
//! Missing or damaged ones are rebuilt from the frames with [`SegmentIndex::add_frame`]. An index is never ahead
//! of the log: a file with an outdated end offset or length counts as missing. See `FORMAT.md`.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::batch;
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits::INDEX_ENTRIES_MAX;

use crate::disk::Disk;
use crate::manifest::{SealedBounds, SegmentFile, SegmentName};
use crate::segment::Segment;
use crate::small_file::{self, Format, LoadError, SmallFile};

/// The file header identifies the indexed segment: serial, base offset, end offset and length.
const HEAD_LEN: usize = 28;
/// The part of the header that holds the segment's name: serial and base offset.
const NAME_LEN: usize = 12;
const OFFSET_ENTRY_LEN: usize = 8;
const TIME_ENTRY_LEN: usize = 16;
const OFFSET_FORMAT: Format =
    Format { magic: *b"QOIX", version: 1, body_len_max: HEAD_LEN + OFFSET_ENTRY_LEN * INDEX_ENTRIES_MAX };
const TIME_FORMAT: Format =
    Format { magic: *b"QTIX", version: 1, body_len_max: HEAD_LEN + TIME_ENTRY_LEN * INDEX_ENTRIES_MAX };

/// A frame that an index points to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexPoint {
    pub offset: Offset,
    /// Where the frame begins in the segment's file (bytes).
    pub position: u64,
}

/// Both indexes of one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentIndex {
    base_offset: Offset,
    /// Sorted by offset, with about one entry per interval and none for the first frame.
    offsets: Vec<OffsetEntry>,
    /// Sorted by offset, and by timestamp too.
    times: Vec<TimeEntry>,
    /// The largest timestamp so far.
    max_timestamp: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OffsetEntry {
    relative_offset: u32,
    position: u32,
}

/// The largest timestamp up to and including a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TimeEntry {
    max_timestamp: Timestamp,
    relative_offset: u32,
    position: u32,
}

impl SegmentIndex {
    pub fn new(base_offset: Offset) -> SegmentIndex {
        SegmentIndex { base_offset, offsets: Vec::new(), times: Vec::new(), max_timestamp: None }
    }

    /// Adds the next frame, at `position` (bytes). It gets an entry if the last one is at least `interval`
    /// bytes back. Frames must be added in order.
    #[inline]
    pub fn add_frame(&mut self, frame: &FrameHeader, batch: &[u8], position: u64, interval: u64) {
        let own = max_record_timestamp(frame, batch);
        let max_timestamp = self.max_timestamp.map_or(own, |max| max.max(own));
        self.max_timestamp = Some(max_timestamp);
        let indexed_to = self.offsets.last().map_or(0, |entry| u64::from(entry.position));
        // After `resume`, the last indexed frame is added again.
        let is_due = position > indexed_to && position - indexed_to >= interval;
        if !is_due || self.offsets.len() >= INDEX_ENTRIES_MAX {
            return;
        }
        // A value beyond 32 bits gets no entry. The index is then sparser, but still correct.
        let relative_offset = u32::try_from(frame.base_offset.since(self.base_offset));
        if let (Ok(relative_offset), Ok(position)) = (relative_offset, u32::try_from(position)) {
            self.offsets.push(OffsetEntry { relative_offset, position });
            self.times.push(TimeEntry { max_timestamp, relative_offset, position });
        }
    }

    /// Adds frames that cannot be read. They may hold any timestamp, so no lookup by time starts behind them.
    pub fn add_damage(&mut self) {
        self.max_timestamp = Some(Segment::TIMESTAMP_DAMAGED);
    }

    /// The largest record timestamp, if any. After [`SegmentIndex::prefix_below`] it may be a dropped frame's.
    pub fn max_timestamp(&self) -> Option<Timestamp> {
        self.max_timestamp
    }

    /// Returns the index of only the frames that start below `position` (bytes).
    pub fn prefix_below(&self, position: u64) -> SegmentIndex {
        let offsets = self.offsets.partition_point(|entry| u64::from(entry.position) < position);
        let times = self.times.partition_point(|entry| u64::from(entry.position) < position);
        SegmentIndex {
            base_offset: self.base_offset,
            offsets: self.offsets[..offsets].to_vec(),
            times: self.times[..times].to_vec(),
            // Too large a value is safe: a search only starts earlier.
            max_timestamp: self.max_timestamp,
        }
    }

    /// Prepares a loaded index for more frames, taking the largest timestamp from its last entry. Returns the
    /// position (bytes) from which frames must be added again.
    pub fn resume_appending(&mut self) -> u64 {
        let last = self.times.last();
        self.max_timestamp = last.map(|entry| entry.max_timestamp);
        last.map_or(0, |entry| u64::from(entry.position))
    }

    /// The last indexed frame at or before `offset`, from which a search for it starts.
    pub fn find_offset(&self, offset: Offset) -> IndexPoint {
        let relative = offset.since(self.base_offset);
        let after = self.offsets.partition_point(|entry| u64::from(entry.relative_offset) <= relative);
        match after.checked_sub(1).map(|at| self.offsets[at]) {
            Some(entry) => self.index_point(entry.relative_offset, entry.position),
            None => self.index_point(0, 0),
        }
    }

    /// The last indexed frame that begins at or before `position` (bytes).
    pub fn find_position(&self, position: u64) -> IndexPoint {
        let after = self.offsets.partition_point(|entry| u64::from(entry.position) <= position);
        match after.checked_sub(1).map(|at| self.offsets[at]) {
            Some(entry) => self.index_point(entry.relative_offset, entry.position),
            None => self.index_point(0, 0),
        }
    }

    /// The last indexed frame such that no record before it, or in it, has a timestamp at or after `timestamp`; the
    /// segment's first frame if there is none. A search for the first such record starts there.
    pub fn find_timestamp(&self, timestamp: Timestamp) -> IndexPoint {
        let after = self.times.partition_point(|entry| entry.max_timestamp < timestamp);
        match after.checked_sub(1).map(|at| self.times[at]) {
            Some(entry) => self.index_point(entry.relative_offset, entry.position),
            None => self.index_point(0, 0),
        }
    }

    /// Writes both files of a sealed segment, durably.
    pub fn store(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
        sealed: &SealedBounds,
    ) -> io::Result<()> {
        self.to_files(name, sealed).iter().try_for_each(|file| file.store(disk, dir))
    }

    pub(crate) fn to_files(&self, name: SegmentName, sealed: &SealedBounds) -> [SmallFile; 2] {
        let (offsets, times) = self.encode(name, sealed);
        [
            SmallFile::new(&name.file(SegmentFile::OffsetIndex), OFFSET_FORMAT, &offsets),
            SmallFile::new(&name.file(SegmentFile::TimeIndex), TIME_FORMAT, &times),
        ]
    }

    /// The indexes of a sealed segment.
    ///
    /// # Errors
    /// If one of the files is missing or damaged: rebuild both. An intact file with an outdated end offset or length counts as missing,
    /// because a crash after an append or a truncation leaves one.
    pub fn load(
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
        sealed: &SealedBounds,
    ) -> Result<SegmentIndex, LoadError> {
        let offsets = small_file::load(disk, dir, &name.file(SegmentFile::OffsetIndex), OFFSET_FORMAT)?;
        let times = small_file::load(disk, dir, &name.file(SegmentFile::TimeIndex), TIME_FORMAT)?;
        let head = encode_head(name, sealed);
        let is_outdated = |body: &[u8]| {
            body.first_chunk::<HEAD_LEN>()
                .is_some_and(|stored| *stored != head && stored[..NAME_LEN] == head[..NAME_LEN])
        };
        if is_outdated(&offsets) || is_outdated(&times) {
            return Err(LoadError::Missing);
        }
        SegmentIndex::decode(name, sealed, &offsets, &times).map_err(LoadError::Damaged)
    }

    /// Encodes the bodies of the offset index file and the time index file.
    pub fn encode(&self, name: SegmentName, sealed: &SealedBounds) -> (Vec<u8>, Vec<u8>) {
        let head = encode_head(name, sealed);
        let mut offsets = Vec::with_capacity(HEAD_LEN + OFFSET_ENTRY_LEN * self.offsets.len());
        offsets.extend_from_slice(&head);
        for entry in &self.offsets {
            offsets.extend_from_slice(&entry.relative_offset.to_le_bytes());
            offsets.extend_from_slice(&entry.position.to_le_bytes());
        }
        let mut times = Vec::with_capacity(HEAD_LEN + TIME_ENTRY_LEN * self.times.len());
        times.extend_from_slice(&head);
        for entry in &self.times {
            times.extend_from_slice(&entry.max_timestamp.0.to_le_bytes());
            times.extend_from_slice(&entry.relative_offset.to_le_bytes());
            times.extend_from_slice(&entry.position.to_le_bytes());
        }
        (offsets, times)
    }

    /// Decodes the bodies of both files, or describes their defect.
    pub fn decode(
        name: SegmentName,
        sealed: &SealedBounds,
        offsets: &[u8],
        times: &[u8],
    ) -> Result<SegmentIndex, &'static str> {
        let head = encode_head(name, sealed);
        let offsets = decode_entries(&head, offsets, |bytes: &[u8; OFFSET_ENTRY_LEN]| {
            let bytes = &mut bytes.as_slice();
            OffsetEntry { relative_offset: bytes.get_u32_le(), position: bytes.get_u32_le() }
        })?;
        let times = decode_entries(&head, times, |bytes: &[u8; TIME_ENTRY_LEN]| {
            let bytes = &mut bytes.as_slice();
            TimeEntry {
                max_timestamp: Timestamp(bytes.get_i64_le()),
                relative_offset: bytes.get_u32_le(),
                position: bytes.get_u32_le(),
            }
        })?;
        check_order(offsets.iter().map(|entry| (entry.relative_offset, entry.position)), name, sealed)?;
        let of_times = times.iter().map(|entry| (entry.relative_offset, entry.position));
        if !of_times.eq(offsets.iter().map(|entry| (entry.relative_offset, entry.position))) {
            return Err("offset and time index of different frames");
        }
        if times.windows(2).any(|pair| pair[0].max_timestamp > pair[1].max_timestamp) {
            return Err("timestamps out of order");
        }
        let max_timestamp = Some(sealed.max_timestamp);
        Ok(SegmentIndex { base_offset: name.base_offset, offsets, times, max_timestamp })
    }

    fn index_point(&self, relative_offset: u32, position: u32) -> IndexPoint {
        IndexPoint {
            offset: Offset(self.base_offset.0 + u64::from(relative_offset)),
            position: u64::from(position),
        }
    }
}

/// The largest timestamp of a frame's records. A marker has none, because its time is the broker's: a lookup among older records
/// would otherwise start at the log's first marker.
pub(crate) fn max_record_timestamp(frame: &FrameHeader, batch: &[u8]) -> Timestamp {
    if batch::is_control(batch) { Timestamp(i64::MIN) } else { frame.max_timestamp }
}

fn encode_head(name: SegmentName, sealed: &SealedBounds) -> [u8; HEAD_LEN] {
    let mut head = [0; HEAD_LEN];
    head[..4].copy_from_slice(&name.serial.to_le_bytes());
    head[4..12].copy_from_slice(&name.base_offset.0.to_le_bytes());
    head[12..20].copy_from_slice(&sealed.end_offset.0.to_le_bytes());
    head[20..28].copy_from_slice(&sealed.len.to_le_bytes());
    head
}

fn decode_entries<const LEN: usize, T>(
    head: &[u8; HEAD_LEN],
    body: &[u8],
    decode: impl Fn(&[u8; LEN]) -> T,
) -> Result<Vec<T>, &'static str> {
    let entries = body.strip_prefix(head).ok_or("of another segment, or of another length of this one")?;
    let (entries, rest) = entries.as_chunks::<LEN>();
    if !rest.is_empty() || entries.len() > INDEX_ENTRIES_MAX {
        return Err("a wrong length");
    }
    Ok(entries.iter().map(decode).collect())
}

/// Checks that offsets and positions increase, and stay inside the segment.
fn check_order(
    mut entries: impl Iterator<Item = (u32, u32)>,
    name: SegmentName,
    sealed: &SealedBounds,
) -> Result<(), &'static str> {
    let mut last = (0, 0);
    if !entries.by_ref().all(|entry| {
        let is_after = entry.0 > last.0 && entry.1 > last.1;
        last = entry;
        is_after
    }) {
        return Err("entries out of order");
    }
    let (relative_offset, position) = last;
    let records = sealed.end_offset.since(name.base_offset);
    if last != (0, 0) && (u64::from(relative_offset) >= records || u64::from(position) >= sealed.len) {
        return Err("entries behind the end of the segment");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_protocol::frame::{Chain, Digest};
    use quire_protocol::ids::LeaderEpoch;

    use super::*;
    use crate::disk::SimDisk;

    const SEGMENT_NAME: SegmentName = SegmentName { base_offset: Offset(1000), serial: 4 };

    #[derive(Debug, Clone, Copy)]
    struct Frame {
        header: FrameHeader,
        position: u64,
        len: u64,
    }

    fn any_frames() -> impl Strategy<Value = Vec<Frame>> {
        proptest::collection::vec((0u32..50, 149u64..5000, -5i64..100), 1..60).prop_map(|frames| {
            let (mut base_offset, mut position) = (SEGMENT_NAME.base_offset, 0);
            let place = |(last_offset_delta, len, max_timestamp)| {
                let header = frame_header(base_offset, last_offset_delta, max_timestamp);
                let frame = Frame { header, position, len };
                base_offset = frame.header.next_offset();
                position += len;
                frame
            };
            frames.into_iter().map(place).collect()
        })
    }

    fn frame_header(base_offset: Offset, last_offset_delta: u32, max_timestamp: i64) -> FrameHeader {
        FrameHeader {
            digest: Digest::Crc32c,
            is_compacted: false,
            is_copied: false,
            batch_len: 61,
            base_offset,
            last_offset_delta,
            leader_epoch: LeaderEpoch(0),
            append_time: Timestamp(0),
            max_timestamp: Timestamp(max_timestamp),
            durable_floor: Offset(0),
            chain: Chain::START,
            crc: 0,
        }
    }

    fn index_of(frames: &[Frame], interval: u64) -> SegmentIndex {
        let mut index = SegmentIndex::new(SEGMENT_NAME.base_offset);
        for frame in frames {
            index.add_frame(&frame.header, &[], frame.position, interval);
        }
        index
    }

    fn sealed_bounds(frames: &[Frame]) -> SealedBounds {
        let last = frames.last().expect("at least one");
        let max_timestamp =
            frames.iter().map(|frame| frame.header.max_timestamp).max().expect("at least one");
        SealedBounds {
            end_offset: last.header.next_offset(),
            len: last.position + last.len,
            last_append_time: Timestamp(0),
            max_timestamp,
        }
    }

    proptest! {
        #[test]
        fn an_offset_is_found_at_most_an_interval_back(frames in any_frames(), interval in 1u64..20_000) {
            let index = index_of(&frames, interval);
            for frame in &frames {
                for offset in [frame.header.base_offset, frame.header.last_offset()] {
                    let found = index.find_offset(offset);
                    prop_assert!(found.offset <= frame.header.base_offset && found.position <= frame.position);
                    let at = frames.iter().find(|frame| frame.position == found.position).expect("a frame's start");
                    prop_assert_eq!(at.header.base_offset, found.offset);
                    prop_assert!(frame.position - found.position < interval + 5000);
                }
            }
        }

        #[test]
        fn a_position_is_found_at_most_an_interval_back(frames in any_frames(), interval in 1u64..20_000) {
            let index = index_of(&frames, interval);
            for frame in &frames {
                for position in [frame.position, frame.position + frame.len - 1] {
                    let found = index.find_position(position);
                    prop_assert!(found.position <= frame.position && position - found.position < interval + 10_000);
                    let at = frames.iter().find(|frame| frame.position == found.position).expect("a frame's start");
                    prop_assert_eq!(at.header.base_offset, found.offset);
                }
            }
        }

        #[test]
        fn no_record_before_the_point_found_is_late_enough(
            frames in any_frames(),
            interval in 1u64..20_000,
            timestamp in -10i64..110,
        ) {
            let timestamp = Timestamp(timestamp);
            let found = index_of(&frames, interval).find_timestamp(timestamp);
            let at = frames.iter().position(|frame| frame.position == found.position).expect("a frame's start");
            let first = frames.iter().position(|frame| frame.header.max_timestamp >= timestamp);
            prop_assert!(first.is_none_or(|first| first >= at), "found {} of {:?}", at, first);
            // The search is also short: the match, or the next entry, is at most an interval away.
            let Some(first) = first else { return Err(TestCaseError::reject("no record is late enough")) };
            prop_assert!(frames[first].position - found.position < interval + 10_000);
        }

        #[test]
        fn index_round_trips_through_its_files(frames in any_frames(), interval in 1u64..20_000) {
            let (index, sealed) = (index_of(&frames, interval), sealed_bounds(&frames));
            let disk = SimDisk::new(0);
            index.store(&disk, Path::new("/"), SEGMENT_NAME, &sealed).expect("room");
            let loaded = SegmentIndex::load(&disk, Path::new("/"), SEGMENT_NAME, &sealed).expect("intact");
            prop_assert_eq!(&loaded, &index);
            for len in [sealed.len - 1, sealed.len + 1] {
                let outdated = SegmentIndex::load(&disk, Path::new("/"), SEGMENT_NAME, &SealedBounds { len, ..sealed });
                prop_assert!(matches!(outdated, Err(LoadError::Missing)), "{:?}", outdated);
            }
            let other = SegmentName { serial: SEGMENT_NAME.serial + 1, ..SEGMENT_NAME };
            for file in [SegmentFile::OffsetIndex, SegmentFile::TimeIndex] {
                let [from, to] = [SEGMENT_NAME, other].map(|name| Path::new("/").join(name.file(file)));
                disk.rename(&from, &to).expect("it was stored");
            }
            let foreign = SegmentIndex::load(&disk, Path::new("/"), other, &sealed);
            prop_assert!(matches!(foreign, Err(LoadError::Damaged(_))), "{:?}", foreign);
        }

        #[test]
        fn an_index_up_to_a_frame_is_that_of_the_frames_before(
            frames in any_frames(),
            interval in 1u64..20_000,
            count in any::<prop::sample::Index>(),
        ) {
            let count = count.index(frames.len());
            let (cut, short) = (index_of(&frames, interval).prefix_below(frames[count].position), index_of(&frames[..count], interval));
            prop_assert_eq!((cut.offsets, cut.times), (short.offsets, short.times));
        }

        #[test]
        fn resumed_index_equals_an_uninterrupted_one(
            frames in any_frames(),
            interval in 0u64..20_000,
            count in any::<prop::sample::Index>(),
        ) {
            let front = &frames[..=count.index(frames.len())];
            let sealed = sealed_bounds(front);
            let (offsets, times) = index_of(front, interval).encode(SEGMENT_NAME, &sealed);
            let mut index = SegmentIndex::decode(SEGMENT_NAME, &sealed, &offsets, &times).expect("intact");
            let from = index.resume_appending();
            for frame in frames.iter().filter(|frame| frame.position >= from) {
                index.add_frame(&frame.header, &[], frame.position, interval);
            }
            prop_assert_eq!(index, index_of(&frames, interval));
        }

        #[test]
        fn damaged_bytes_are_rejected_or_round_trip(
            frames in any_frames(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
            is_time in any::<bool>(),
            is_at_end in any::<bool>(),
        ) {
            let sealed = sealed_bounds(&frames);
            let (mut offsets, mut times) = index_of(&frames, 1).encode(SEGMENT_NAME, &sealed);
            let body = if is_time { &mut times } else { &mut offsets };
            // Other entries hardly ever stay in order.
            let at = if is_at_end { body.len() - 1 - at.index(TIME_ENTRY_LEN) } else { at.index(body.len()) };
            body[at] = byte;
            let Ok(index) = SegmentIndex::decode(SEGMENT_NAME, &sealed, &offsets, &times) else {
                return Err(TestCaseError::reject("not valid"));
            };
            prop_assert_eq!(index.encode(SEGMENT_NAME, &sealed), (offsets, times));
        }

        #[test]
        fn arbitrary_entries_do_not_panic(entries in proptest::collection::vec(any::<u8>(), 0..200)) {
            let frame = Frame { header: frame_header(SEGMENT_NAME.base_offset, 0, 0), position: 0, len: 149 };
            let sealed = SealedBounds { end_offset: Offset(u64::MAX), len: u64::MAX, ..sealed_bounds(&[frame]) };
            let body = [encode_head(SEGMENT_NAME, &sealed).as_slice(), &entries].concat();
            let head = encode_head(SEGMENT_NAME, &sealed);
            let _ = SegmentIndex::decode(SEGMENT_NAME, &sealed, &body, &head);
            let _ = SegmentIndex::decode(SEGMENT_NAME, &sealed, &head, &body);
            let _ = SegmentIndex::decode(SEGMENT_NAME, &sealed, &entries, &entries);
        }
    }

    #[test]
    fn an_indexed_frame_is_found_itself() {
        let mut index = SegmentIndex::new(SEGMENT_NAME.base_offset);
        for frame in 0..3 {
            let header = frame_header(Offset(SEGMENT_NAME.base_offset.0 + frame * 10), 9, 1);
            index.add_frame(&header, &[], frame * 500, 1);
        }
        let second = IndexPoint { offset: Offset(SEGMENT_NAME.base_offset.0 + 10), position: 500 };
        for offset in [second.offset, Offset(second.offset.0 + 9)] {
            assert_eq!(index.find_offset(offset), second);
        }
    }

    #[test]
    fn entries_past_the_segment_end_are_rejected() {
        let mut index = SegmentIndex::new(SEGMENT_NAME.base_offset);
        index.add_frame(&frame_header(Offset(SEGMENT_NAME.base_offset.0 + 10), 9, 1), &[], 500, 1);
        let decode = |records: u64, len: u64| {
            let end_offset = Offset(SEGMENT_NAME.base_offset.0 + records);
            let (last_append_time, max_timestamp) = (Timestamp(0), Timestamp(1));
            let sealed = SealedBounds { end_offset, len, last_append_time, max_timestamp };
            let (offsets, times) = index.encode(SEGMENT_NAME, &sealed);
            SegmentIndex::decode(SEGMENT_NAME, &sealed, &offsets, &times)
        };
        assert_eq!(decode(11, 501).as_ref(), Ok(&index));
        assert!(decode(10, 501).is_err() && decode(11, 500).is_err());
    }

    #[test]
    fn offset_beyond_32_bits_is_found_from_an_earlier_entry() {
        let mut index = SegmentIndex::new(SEGMENT_NAME.base_offset);
        let far = frame_header(Offset(SEGMENT_NAME.base_offset.0 + (1 << 32)), 0, 1);
        index.add_frame(&frame_header(SEGMENT_NAME.base_offset, 0, 1), &[], 0, 1);
        index.add_frame(&far, &[], 500, 1);
        let found = index.find_offset(far.base_offset);
        assert_eq!(found, IndexPoint { offset: SEGMENT_NAME.base_offset, position: 0 });
    }
}
