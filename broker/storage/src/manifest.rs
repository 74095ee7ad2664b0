//! The manifest: the list of a log's segments and their lengths.
//!
//! Truncation, retention and rolling each replace this file. Unlisted segments are garbage. See `FORMAT.md`.

use std::io;
use std::path::Path;

use bytes::Buf;
use quire_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_protocol::{frame, limits};

use crate::disk::Disk;
use crate::manifest_copy;
use crate::small_file::{self, Format, LoadError, ReplaceError, SmallFile};

pub const FILE_NAME: &str = "manifest";
const LOG_VERSION: u16 = 1;
const LOG_VERSION_COMPACTED: u16 = 2;
/// The version of a compacted log with tombstones that will expire.
const LOG_VERSION_TOMBSTONES: u16 = 3;
/// The version of a log with transactional frames. A byte after the header holds the version that it would have without them.
const LOG_VERSION_TRANSACTIONS: u16 = 4;
/// The versions of a log with copied frames, without and with transactional ones. Both have that byte too.
const LOG_VERSION_COPIES: u16 = 5;
const LOG_VERSION_COPIES_AND_TRANSACTIONS: u16 = 6;
/// Longest segment (bytes): the largest configurable one, exceeded by one frame.
pub const SEGMENT_LEN_MAX: u64 = limits::SEGMENT_BYTES_MAX + frame::LEN_MAX as u64;

const HEAD_LEN: usize = 38;
/// The optional delete horizon after the header.
const DELETE_HORIZON_LEN: usize = 8;
const ENTRY_LEN: usize = 45;
const FLAG_SEALED: u8 = 0b01;
const FLAG_COMPACTED: u8 = 0b10;
/// The placeholder that is encoded for an unsealed segment's bounds.
const UNSEALED_BOUNDS: SealedBounds = SealedBounds {
    end_offset: Offset(0),
    len: 0,
    last_append_time: Timestamp(0),
    max_timestamp: Timestamp(0),
};
pub(crate) const FORMAT: Format = Format { magic: *b"QMAN", version: 1, body_len_max: BODY_LEN_MAX };
const BODY_LEN_MAX: usize = HEAD_LEN + 1 + DELETE_HORIZON_LEN + ENTRY_LEN * limits::SEGMENTS_MAX;

/// A partition's log, segment by segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub partition: TopicPartition,
    /// The first offset that may be read.
    pub log_start: Offset,
    /// The serial that the next segment gets; above every one ever used here.
    pub next_serial: u32,
    /// Set if the log may hold compacted frames, its own or its leader's.
    pub compacted: Option<CompactionProgress>,
    /// Set if the log may hold frames of transactions.
    pub is_transactional: bool,
    /// Set if the log may hold frames that a mirror appended.
    pub has_copies: bool,
    /// In offset order without gaps: each segment but the last is sealed and ends where the next begins.
    pub segments: Vec<SegmentEntry>,
}

/// The compaction state that a manifest stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionProgress {
    /// The earliest delete horizon of the tombstones in compacted segments; `None` if there are none.
    pub next_horizon: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentEntry {
    pub name: SegmentName,
    /// The segment's bounds; `None` while it is active.
    pub sealed: Option<SealedBounds>,
    /// This segment and all before it are compacted, so they hold at most one record per key.
    pub is_compacted: bool,
}

/// The bounds of a sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SealedBounds {
    /// The offset after the segment's last record.
    pub end_offset: Offset,
    /// The valid length of the file (bytes). Later bytes are ignored.
    pub len: u64,
    /// The append time of its last frame, which retention uses.
    pub last_append_time: Timestamp,
    /// The largest record timestamp in the segment.
    pub max_timestamp: Timestamp,
}

/// The stem of a segment's file names: `<base offset>-<serial>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentName {
    pub base_offset: Offset,
    /// Unique within the partition. Offsets can repeat after a truncation, serials cannot.
    pub serial: u32,
}

/// One of a segment's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SegmentFile {
    Log,
    OffsetIndex,
    TimeIndex,
}

impl SegmentFile {
    pub const ALL: [SegmentFile; 3] = [SegmentFile::Log, SegmentFile::OffsetIndex, SegmentFile::TimeIndex];

    fn extension(self) -> &'static str {
        match self {
            SegmentFile::Log => "log",
            SegmentFile::OffsetIndex => "index",
            SegmentFile::TimeIndex => "timeindex",
        }
    }
}

impl SegmentName {
    pub fn file(self, file: SegmentFile) -> String {
        format!("{self}.{}", file.extension())
    }

    /// Parses the name of a segment's file.
    pub fn parse(file_name: &str) -> Option<(SegmentName, SegmentFile)> {
        let (stem, extension) = file_name.split_once('.')?;
        let (base_offset, serial) = stem.split_once('-')?;
        let file = SegmentFile::ALL.into_iter().find(|file| file.extension() == extension)?;
        let base_offset = Offset(base_offset.parse().ok()?);
        let name = SegmentName { base_offset, serial: serial.parse().ok()? };
        // Accept only the canonical form: no signs, no missing zeros.
        (name.file(file) == file_name).then_some((name, file))
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:020}-{:08}", self.base_offset.0, self.serial)
    }
}

impl Manifest {
    /// Creates the manifest of an empty log that starts at `log_start`.
    pub fn new(partition: TopicPartition, log_start: Offset) -> Manifest {
        Manifest {
            partition,
            log_start,
            next_serial: 0,
            compacted: None,
            is_transactional: false,
            has_copies: false,
            segments: Vec::new(),
        }
    }

    /// Whether no segment can be added.
    pub fn is_full(&self) -> bool {
        self.segments.len() >= limits::SEGMENTS_MAX || !self.has_free_serial()
    }

    /// Whether there is a serial for another segment.
    pub fn has_free_serial(&self) -> bool {
        self.next_serial < u32::MAX
    }

    /// The end of the segments that compaction has passed, or the log start if that is later. No aborted record is below it.
    pub fn compacted_end(&self) -> Offset {
        let last = self.segments[..self.segments.partition_point(|entry| entry.is_compacted)].last();
        last.and_then(|last| last.sealed).map_or(Offset::ZERO, |sealed| sealed.end_offset).max(self.log_start)
    }

    pub fn lists_segment(&self, name: SegmentName) -> bool {
        self.segments.iter().any(|segment| segment.name == name)
    }

    /// Replaces the partition's manifest, durably.
    ///
    /// # Panics
    /// If the manifest contradicts itself.
    pub fn try_store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), ReplaceError> {
        manifest_copy::replace_both(disk, dir, &self.encode())
    }

    /// Like [`Manifest::try_store`], for callers that treat every error as fatal.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        self.try_store(disk, dir).map_err(|failed| failed.error)
    }

    /// Returns the file of a log's first manifest. Later ones need [`Manifest::try_store`], which keeps the copy current.
    pub(crate) fn to_file(&self) -> SmallFile {
        SmallFile::new(FILE_NAME, FORMAT, &self.encode())
    }

    /// Loads and validates the partition's manifest.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Manifest, LoadError> {
        let body = small_file::load(disk, dir, FILE_NAME, FORMAT)?;
        Manifest::decode(&body).map_err(LoadError::Damaged)
    }

    /// Encodes the body of the file.
    ///
    /// # Panics
    /// If the manifest is inconsistent.
    pub fn encode(&self) -> Vec<u8> {
        if let Err(what) = self.check() {
            panic!("a manifest to be written has {what}: {self:?}");
        }
        let mut out = Vec::with_capacity(HEAD_LEN + DELETE_HORIZON_LEN + ENTRY_LEN * self.segments.len());
        let next_horizon = self.compacted.and_then(|compacted| compacted.next_horizon);
        let version = match (self.compacted, next_horizon) {
            (None, _) => LOG_VERSION,
            (Some(_), None) => LOG_VERSION_COMPACTED,
            (Some(_), Some(_)) => LOG_VERSION_TOMBSTONES,
        };
        let stated = match (self.has_copies, self.is_transactional) {
            (false, false) => version,
            (false, true) => LOG_VERSION_TRANSACTIONS,
            (true, false) => LOG_VERSION_COPIES,
            (true, true) => LOG_VERSION_COPIES_AND_TRANSACTIONS,
        };
        out.extend_from_slice(&stated.to_le_bytes());
        out.extend_from_slice(self.partition.topic.as_bytes());
        out.extend_from_slice(&self.partition.partition.0.to_le_bytes());
        out.extend_from_slice(&self.log_start.0.to_le_bytes());
        out.extend_from_slice(&self.next_serial.to_le_bytes());
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        if stated != version {
            out.push(version as u8);
        }
        if let Some(next_horizon) = next_horizon {
            out.extend_from_slice(&next_horizon.0.to_le_bytes());
        }
        for segment in &self.segments {
            segment.encode(&mut out);
        }
        out
    }

    /// Decodes the body of the file, or describes its defect.
    pub fn decode(body: &[u8]) -> Result<Manifest, &'static str> {
        let (mut head, mut entries) = body.split_at_checked(HEAD_LEN).ok_or("cut short")?;
        let mut version = head.get_u16_le();
        let is_transactional =
            matches!(version, LOG_VERSION_TRANSACTIONS | LOG_VERSION_COPIES_AND_TRANSACTIONS);
        let has_copies = matches!(version, LOG_VERSION_COPIES | LOG_VERSION_COPIES_AND_TRANSACTIONS);
        if is_transactional || has_copies {
            version = entries.try_get_u8().map_err(|_| "cut short")?.into();
        }
        if !(LOG_VERSION..=LOG_VERSION_TOMBSTONES).contains(&version) {
            return Err("unknown log version");
        }
        let mut topic = [0; 16];
        head.copy_to_slice(&mut topic);
        let partition =
            TopicPartition { topic: TopicId(topic), partition: PartitionIndex(head.get_u32_le()) };
        let (log_start, next_serial) = (Offset(head.get_u64_le()), head.get_u32_le());
        let count = head.get_u32_le() as usize;
        // The version says whether the log is compacted, and so may have gaps.
        let compacted = match version {
            LOG_VERSION => None,
            LOG_VERSION_COMPACTED => Some(CompactionProgress { next_horizon: None }),
            _ => {
                let next_horizon = Timestamp(entries.try_get_i64_le().map_err(|_| "cut short")?);
                Some(CompactionProgress { next_horizon: Some(next_horizon) })
            }
        };
        // Check the count against the actual length before allocating for it.
        if count > limits::SEGMENTS_MAX || entries.len() != count * ENTRY_LEN {
            return Err("a wrong segment count");
        }
        let mut segments = Vec::with_capacity(count);
        while entries.has_remaining() {
            segments.push(SegmentEntry::decode(&mut entries)?);
        }
        let manifest =
            Manifest { partition, log_start, next_serial, compacted, is_transactional, has_copies, segments };
        manifest.check().map(|()| manifest)
    }

    /// Checks the invariants of every manifest, written or read.
    fn check(&self) -> Result<(), &'static str> {
        if self.segments.len() > limits::SEGMENTS_MAX {
            return Err("too many segments");
        }
        if self.compacted.is_none() && self.segments.iter().any(|segment| segment.is_compacted) {
            return Err("a compacted segment in a log that is not");
        }
        if self.log_start > Offset::MAX {
            return Err("an impossible log start offset");
        }
        if self.segments.first().is_some_and(|first| first.name.base_offset > self.log_start) {
            return Err("a log start offset before the first segment");
        }
        for segment in &self.segments {
            segment.check(self.next_serial)?;
        }
        for pair in self.segments.windows(2) {
            let end = pair[0].sealed.ok_or("an unsealed segment before the last")?.end_offset;
            if end != pair[1].name.base_offset {
                return Err("a gap between segments");
            }
        }
        let end = self.segments.last().and_then(|last| last.sealed).map(|sealed| sealed.end_offset);
        if end.is_some_and(|end| end < self.log_start) {
            return Err("a log start offset after the last segment");
        }
        let mut serials: Vec<_> = self.segments.iter().map(|segment| segment.name.serial).collect();
        serials.sort_unstable();
        if serials.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("a serial twice");
        }
        Ok(())
    }
}

impl SegmentEntry {
    fn check(&self, next_serial: u32) -> Result<(), &'static str> {
        if self.name.base_offset > Offset::MAX {
            return Err("an impossible base offset");
        }
        if self.name.serial >= next_serial {
            return Err("a serial that was never given");
        }
        let Some(sealed) = self.sealed else {
            return if self.is_compacted { Err("a compacted segment that is not sealed") } else { Ok(()) };
        };
        if sealed.end_offset < self.name.base_offset || sealed.end_offset > Offset::MAX {
            return Err("an impossible end offset");
        }
        if sealed.len > SEGMENT_LEN_MAX {
            return Err("an impossible segment length");
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.name.base_offset.0.to_le_bytes());
        out.extend_from_slice(&self.name.serial.to_le_bytes());
        let sealed = self.sealed.unwrap_or(UNSEALED_BOUNDS);
        let is_sealed = if self.sealed.is_some() { FLAG_SEALED } else { 0 };
        out.push(is_sealed | if self.is_compacted { FLAG_COMPACTED } else { 0 });
        out.extend_from_slice(&sealed.end_offset.0.to_le_bytes());
        out.extend_from_slice(&sealed.len.to_le_bytes());
        out.extend_from_slice(&sealed.last_append_time.0.to_le_bytes());
        out.extend_from_slice(&sealed.max_timestamp.0.to_le_bytes());
    }

    /// Reads one entry; `bytes` holds at least [`ENTRY_LEN`].
    fn decode(bytes: &mut &[u8]) -> Result<SegmentEntry, &'static str> {
        let (base_offset, serial) = (Offset(bytes.get_u64_le()), bytes.get_u32_le());
        let flags = bytes.get_u8();
        let sealed = SealedBounds {
            end_offset: Offset(bytes.get_u64_le()),
            len: bytes.get_u64_le(),
            last_append_time: Timestamp(bytes.get_i64_le()),
            max_timestamp: Timestamp(bytes.get_i64_le()),
        };
        let name = SegmentName { base_offset, serial };
        match flags {
            0 if sealed == UNSEALED_BOUNDS => Ok(SegmentEntry { name, sealed: None, is_compacted: false }),
            FLAG_SEALED => Ok(SegmentEntry { name, sealed: Some(sealed), is_compacted: false }),
            flags if flags == FLAG_SEALED | FLAG_COMPACTED => {
                Ok(SegmentEntry { name, sealed: Some(sealed), is_compacted: true })
            }
            _ => Err("impossible segment flags"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::SimDisk;

    fn bounds_ending_at(end_offset: u64) -> SealedBounds {
        SealedBounds {
            end_offset: Offset(end_offset),
            len: 100,
            last_append_time: Timestamp(5),
            max_timestamp: Timestamp(-1),
        }
    }

    fn entry(base_offset: u64, serial: u32, end: Option<u64>) -> SegmentEntry {
        SegmentEntry {
            name: SegmentName { base_offset: Offset(base_offset), serial },
            sealed: end.map(bounds_ending_at),
            is_compacted: false,
        }
    }

    fn manifest(log_start: u64, segments: Vec<SegmentEntry>) -> Manifest {
        let partition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
        Manifest {
            log_start: Offset(log_start),
            next_serial: 10,
            segments,
            ..Manifest::new(partition, Offset::ZERO)
        }
    }

    prop_compose! {
        fn any_manifest()(
            topic in any::<[u8; 16]>(),
            partition in any::<u32>(),
            first in 0u64..1 << 40,
            spans in proptest::collection::vec((0u64..1 << 33, 0..=SEGMENT_LEN_MAX, any::<i64>(), any::<i64>()), 0..20),
            is_last_open in any::<bool>(),
            compacted in 0usize..4,
            horizon in prop::option::of(prop::option::of(any::<i32>())),
            skipped in 0u64..100,
            (is_transactional, has_copies) in any::<(bool, bool)>(),
        ) -> Manifest {
            let mut base_offset = Offset(first);
            let mut segments = Vec::new();
            for (serial, (records, len, append_time, max)) in spans.into_iter().enumerate() {
                let end_offset = Offset(base_offset.0 + records);
                let sealed = SealedBounds {
                    end_offset,
                    len,
                    last_append_time: Timestamp(append_time),
                    max_timestamp: Timestamp(max),
                };
                let name = SegmentName { base_offset, serial: serial as u32 * 2 };
                segments.push(SegmentEntry { name, sealed: Some(sealed), is_compacted: serial < compacted });
                base_offset = end_offset;
            }
            if let Some(last) = segments.last_mut().filter(|_| is_last_open) {
                (last.sealed, last.is_compacted) = (None, false);
            }
            let log_start = Offset(first + skipped.min(base_offset.0 - first));
            let partition = TopicPartition { topic: TopicId(topic), partition: PartitionIndex(partition) };
            let horizon = horizon.or(segments.iter().any(|segment| segment.is_compacted).then_some(None));
            let next_horizon = |at: Option<i32>| at.map(|at| Timestamp(at.into()));
            let compacted = horizon.map(|at| CompactionProgress { next_horizon: next_horizon(at) });
            Manifest { partition, log_start, next_serial: 40, compacted, is_transactional, has_copies, segments }
        }
    }

    proptest! {
        #[test]
        fn manifest_round_trips_through_its_file(manifest in any_manifest()) {
            let disk = SimDisk::new(0);
            manifest.store(&disk, Path::new("/")).expect("room");
            prop_assert_eq!(Manifest::load(&disk, Path::new("/")).expect("intact"), manifest);
        }

        /// Damage that the CRC would catch must not panic either, and decoded bytes must encode identically.
        #[test]
        fn damaged_bytes_are_an_error_or_another_manifest(
            manifest in any_manifest(),
            damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut body = manifest.encode();
            let _ = Manifest::decode(&body[..cut.index(body.len())]);
            for (at, byte) in damage {
                let at = at.index(body.len());
                body[at] = byte;
            }
            let Ok(other) = Manifest::decode(&body) else { return Err(TestCaseError::reject("not valid")) };
            prop_assert_eq!(other.encode(), body);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Manifest::decode(&body);
        }

        #[test]
        fn only_canonical_segment_names_parse(name in "[+0-2]0[0-9]{18,19}-[+0-9][0-9]{7,8}\\.(log|index|timeindex|[a-z]{0,9})") {
            let Some((segment, file)) = SegmentName::parse(&name) else {
                return Err(TestCaseError::reject("not valid"));
            };
            prop_assert_eq!(segment.file(file), name);
        }
    }

    #[test]
    fn segment_count_is_checked_against_the_length() {
        let mut body = manifest(0, vec![]).encode();
        body[HEAD_LEN - 4..].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(Manifest::decode(&body), Err("a wrong segment count"));
    }

    #[test]
    fn inconsistent_manifests_are_rejected() {
        let refused = [
            manifest(0, vec![entry(1, 0, None)]),
            manifest(6, vec![entry(0, 0, Some(5))]),
            manifest(0, vec![entry(0, 0, None), entry(5, 1, None)]),
            manifest(0, vec![entry(0, 0, Some(5)), entry(6, 1, None)]),
            manifest(0, vec![entry(0, 0, Some(5)), entry(5, 0, None)]),
            manifest(0, vec![entry(0, 10, None)]),
            manifest(7, vec![entry(7, 0, Some(6))]),
            manifest(u64::MAX, vec![]),
            manifest(0, vec![SegmentEntry { is_compacted: true, ..entry(0, 0, Some(5)) }]),
        ];
        for manifest in refused {
            assert!(manifest.check().is_err(), "{manifest:?}");
        }
        let fine = manifest(5, vec![entry(0, 3, Some(5)), entry(5, 1, None)]);
        assert_eq!(fine.check(), Ok(()));
        assert!(fine.lists_segment(fine.segments[1].name) && !fine.is_full());
    }

    /// A log at the segment limit can still be compacted.
    #[test]
    fn a_log_of_too_many_segments_still_has_serials() {
        let segments = (0..limits::SEGMENTS_MAX as u32).map(|serial| entry(0, serial, Some(0))).collect();
        let full = Manifest { next_serial: limits::SEGMENTS_MAX as u32, ..manifest(0, segments) };
        assert_eq!(full.check(), Ok(()));
        assert!(full.is_full() && full.has_free_serial());
        let used_up = Manifest { next_serial: u32::MAX, ..manifest(0, vec![]) };
        assert!(used_up.is_full() && !used_up.has_free_serial());
    }

    #[test]
    fn segment_names_are_canonical() {
        let name = SegmentName { base_offset: Offset(42), serial: 7 };
        assert_eq!(name.file(SegmentFile::TimeIndex), "00000000000000000042-00000007.timeindex");
        assert_eq!(SegmentName::parse("00000000000000000042-00000007.log"), Some((name, SegmentFile::Log)));
        for not_ours in [
            "42-7.log",
            "00000000000000000042-00000007.log.tmp",
            "manifest",
            "+0000000000000000042-00000007.log",
        ] {
            assert_eq!(SegmentName::parse(not_ours), None, "{not_ours}");
        }
    }
}
