//! Checks that released file formats are still read, and still written byte for byte.
//!
//! Files in `testdata/` are only added, never changed. Run with `QUIRE_FREEZE=1` to write missing ones.

use std::fmt::Debug;
use std::fs;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::frame::{Chain, Digest, FrameHeader};
use quire_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
};
use quire_protocol::transaction::{AbortedTransaction, OpenTransaction};

use crate::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, OpenMode, SimDisk};
use crate::epochs::{self, EpochCache};
use crate::index::SegmentIndex;
use crate::key_index::HashSeed;
use crate::key_index::run::{Entry, Run, RunName, RunReader, RunTrailer, RunWriter};
use crate::manifest::{
    self, CompactionProgress, Manifest, SealedBounds, SegmentEntry, SegmentFile, SegmentName,
};
use crate::producers::{self, ProducerSnapshot};
use crate::removals::{self, Removals};
use crate::repair;
use crate::suspicion::{self, Suspicion};
use crate::transactions::{AbortedEntry, AbortedIndex, TransactionSnapshot};

const SEGMENT_NAME: SegmentName = SegmentName { base_offset: Offset(1000), serial: 3 };
const SEALED_BOUNDS: SealedBounds = SealedBounds {
    end_offset: Offset(1300),
    len: 70_000,
    last_append_time: Timestamp(1_357_034_400_500),
    max_timestamp: Timestamp(1_357_034_400_000),
};

#[test]
fn manifest_format_is_stable() {
    let active = SegmentName { base_offset: Offset(1300), serial: 5 };
    let manifest = Manifest {
        partition: TopicPartition {
            topic: TopicId([0x10, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]),
            partition: PartitionIndex(5),
        },
        log_start: Offset(1100),
        next_serial: 6,
        compacted: None,
        is_transactional: false,
        has_copies: false,
        segments: vec![
            SegmentEntry { name: SEGMENT_NAME, sealed: Some(SEALED_BOUNDS), is_compacted: false },
            SegmentEntry { name: active, sealed: None, is_compacted: false },
        ],
    };
    let mut compacted = manifest.clone();
    compacted.segments[0].is_compacted = true;
    compacted.compacted = Some(CompactionProgress { next_horizon: None });
    let next_horizon = Some(Timestamp(1_357_120_800_000));
    let tombstones = Manifest { compacted: Some(CompactionProgress { next_horizon }), ..compacted.clone() };
    let transactions = Manifest { is_transactional: true, ..tombstones.clone() };
    let manifests = [
        ("manifest", manifest),
        ("manifest-compacted", compacted),
        ("manifest-tombstones", tombstones),
        ("manifest-transactions", transactions),
    ];
    for (name, manifest) in manifests {
        let written = disk_written_by(|disk| manifest.store(disk, test_dir()));
        let disk = load_golden_files([(name, manifest::FILE_NAME)], &written);
        assert_reads_back(Manifest::load(&disk, test_dir()), &manifest);
    }
}

#[test]
fn checkpoint_and_clean_marker_formats_are_stable() {
    let checkpoint = Checkpoint {
        segment_serial: 5,
        position: 4096,
        next_offset: Offset(1342),
        chain: Chain([0xc5; 32]),
        last_append_time: Timestamp(1_357_034_460_000),
        leader_epoch: LeaderEpoch(7),
        high_watermark: Offset(1340),
        is_synced: true,
        is_behind: false,
    };
    let written = disk_written_by(|disk| {
        checkpoint.store(disk, test_dir()).and_then(|()| checkpoint.to_clean_marker().store(disk, test_dir()))
    });
    let names = [("checkpoint", checkpoint::FILE_NAME), ("clean", checkpoint::CLEAN_MARKER_NAME)];
    let disk = load_golden_files(names, &written);
    assert_reads_back(Checkpoint::load(&disk, test_dir()), &checkpoint);
    assert_reads_back(Checkpoint::read_clean_marker(&disk, test_dir()), &Some(checkpoint));
}

#[test]
fn removals_format_is_stable() {
    let removals = Removals { end: Offset(1342), next_serial: 6, compacted_to: Offset::ZERO };
    let written = disk_written_by(|disk| removals.store(disk, test_dir()));
    let disk = load_golden_files([("removals", removals::FILE_NAME)], &written);
    assert_reads_back(Removals::load(&disk, test_dir()), &removals);
}

#[test]
fn epoch_file_format_is_stable() {
    let mut epochs = EpochCache::new();
    for (epoch, start_offset) in [(0, 0), (1, 900), (7, 1342)] {
        epochs.assign(LeaderEpoch(epoch), Offset(start_offset)).expect("in order");
    }
    let written = disk_written_by(|disk| epochs.store(disk, test_dir()));
    let disk = load_golden_files([("epochs", epochs::FILE_NAME)], &written);
    assert_reads_back(EpochCache::load(&disk, test_dir()), &epochs);
}

#[test]
fn producer_snapshot_format_is_stable() {
    let known = ProducerSnapshot { covers: Offset(1342), bytes: Bytes::from_static(&[1, 0, 0, 0, 0]) };
    let written = disk_written_by(|disk| known.to_file().store(disk, test_dir()));
    let disk = load_golden_files([("producers", producers::FILE_NAME)], &written);
    assert_reads_back(ProducerSnapshot::load(&disk, test_dir()), &Some(known));
}

#[test]
fn transaction_formats_are_stable() {
    let mut aborted = AbortedIndex::default();
    let entries = [(7, 1110, 1120, 1105), (8, 1105, 1200, 1105), (7, 1250, 1260, 1240)].map(
        |(id, first, marker, oldest)| {
            let (first_offset, marker_offset) = (Offset(first), Offset(marker));
            let range = AbortedTransaction { producer: ProducerId(id), first_offset, marker_offset };
            AbortedEntry { range, oldest_open: Offset(oldest) }
        },
    );
    entries.into_iter().for_each(|entry| aborted.push(entry));
    aborted.forget_before(Offset(1100));
    let producer = ProducerIdentity { id: ProducerId(9), epoch: ProducerEpoch(3) };
    let open = vec![OpenTransaction {
        producer,
        first_offset: Offset(1240),
        started_at: Timestamp(1_357_034_400_000),
    }];
    let mut snapshot =
        TransactionSnapshot { covers: Offset(1340), open, aborted: aborted.take_snapshot(Offset(1340), 2) };
    let written = disk_written_by(|disk| snapshot.store(disk, test_dir()));
    let disk = load_golden_files(
        [("transactions", "transactions"), ("aborted", "00000000000000001200.aborted")],
        &written,
    );
    snapshot.aborted.on_stored(&snapshot.aborted.clone());
    let (_, blocks) = snapshot.aborted.search(&(Offset::ZERO..Offset::MAX));
    assert_reads_back(blocks[0].load(&disk, test_dir()), &entries[..2].into());
    assert_reads_back(TransactionSnapshot::load_or_remove(&disk, test_dir(), |_| true), &Some(snapshot));
}

#[test]
fn suspicion_file_format_is_stable() {
    let why = Suspicion { is_unclean: true, has_lost_writes: false, is_damaged: true };
    let written = disk_written_by(|disk| why.add(disk, test_dir()).map(drop));
    let disk = load_golden_files([("suspect", suspicion::FILE_NAME)], &written);
    assert_reads_back(Suspicion::load(&disk, test_dir()), &why);
}

#[test]
fn holes_file_format_is_stable() {
    let holes = [Offset(1100)..Offset(1200), Offset(1300)..Offset(1342)];
    let written = disk_written_by(|disk| repair::stored::store(disk, test_dir(), &holes));
    let disk = load_golden_files([("holes", repair::stored::FILE_NAME)], &written);
    assert_eq!(repair::stored::load(&disk, test_dir()), holes);
}

#[test]
fn index_formats_are_stable() {
    let mut index = SegmentIndex::new(SEGMENT_NAME.base_offset);
    for frame in 0..3u32 {
        let base_offset = Offset(SEGMENT_NAME.base_offset.0 + u64::from(frame) * 100);
        let header = frame_header(base_offset, SEALED_BOUNDS.max_timestamp);
        index.add_frame(&header, &[], u64::from(frame) * 20_000, 16 * 1024);
    }
    let written = disk_written_by(|disk| index.store(disk, test_dir(), SEGMENT_NAME, &SEALED_BOUNDS));
    let files = [SegmentFile::OffsetIndex, SegmentFile::TimeIndex].map(|file| SEGMENT_NAME.file(file));
    let disk = load_golden_files([("index", &files[0]), ("timeindex", &files[1])], &written);
    assert_reads_back(SegmentIndex::load(&disk, test_dir(), SEGMENT_NAME, &SEALED_BOUNDS), &index);
}

#[test]
fn key_index_run() {
    let name = RunName { start: Offset(1000), end: Offset(1300), serial: 9 };
    let (seed, last_frame) = (HashSeed(*b"0123456789abcdef"), Some((name.end, Chain([0xc5; 32]))));
    let source = crate::key_index::source::SourceSegments { end: Offset(1100), hash: 0x0123_4567_89ab_cdef };
    let trailer = RunTrailer {
        name,
        seed,
        compaction_generation: 4,
        entry_count: 3,
        last_frame,
        source,
        has_ids: false,
    };
    // The hash function is part of the format.
    let mut entries = [("order-1", 1000), ("", 1001), ("order-1", 1299)]
        .map(|(key, offset)| Entry { hash: seed.hash_key(key.as_bytes()), offset: Offset(offset) });
    entries.sort_unstable();
    let mut writer = RunWriter::new(trailer);
    entries.into_iter().for_each(|entry| writer.push(entry));
    let written = disk_written_by(|disk| writer.finish(disk, test_dir(), true).map(drop));
    let disk = load_golden_files([("keys", "00000000000000001000-00000000000000001300-9.keys")], &written);
    let run = Run::load(&disk, test_dir(), name).expect("a released file is read");
    assert_eq!(run.trailer, trailer);
    let mut reader = RunReader::open(&disk, test_dir(), &run).expect("it exists");
    for (position, entry) in (0..).zip(entries) {
        assert_reads_back(reader.entry_at(position), &Some(entry));
    }

    // Version 2 differs only in its version, and in having entries for ids.
    assert_eq!(seed.hash_id(b"order-1"), !seed.hash_key(b"order-1"));
    let with_ids = RunTrailer { entry_count: 0, has_ids: true, ..trailer };
    RunWriter::new(with_ids).finish(&disk, test_dir(), true).expect("room");
    assert_eq!(Run::load(&disk, test_dir(), name).expect("just written").trailer, with_ids);
}

fn frame_header(base_offset: Offset, max_timestamp: Timestamp) -> FrameHeader {
    FrameHeader {
        digest: Digest::Crc32c,
        is_compacted: false,
        is_copied: false,
        batch_len: 61,
        base_offset,
        last_offset_delta: 99,
        leader_epoch: LeaderEpoch(0),
        append_time: SEALED_BOUNDS.last_append_time,
        max_timestamp,
        durable_floor: Offset(0),
        chain: Chain::START,
        crc: 0,
    }
}

fn test_dir() -> &'static Path {
    Path::new("/")
}

fn disk_written_by(store: impl FnOnce(&SimDisk) -> std::io::Result<()>) -> SimDisk {
    let disk = SimDisk::new(0);
    store(&disk).expect("room");
    disk
}

fn assert_reads_back<T: Debug + PartialEq, E: Debug>(read: Result<T, E>, written: &T) {
    assert_eq!(&read.expect("a released file is read"), written);
}

/// Returns a disk with the frozen files, each `(name in testdata, name on the disk)`, after checking that
/// they equal those `written`.
fn load_golden_files<const COUNT: usize>(names: [(&str, &str); COUNT], written: &SimDisk) -> SimDisk {
    let disk = SimDisk::new(0);
    for (name, file_name) in names {
        let today = read_file(written, file_name);
        let bytes = golden_bytes(name, &today);
        assert_eq!(today, bytes, "{name} is written as it was released");
        let file = disk.open(&test_dir().join(file_name), OpenMode::CreateNew).expect("new");
        file.write_at(0, &[IoSlice::new(&bytes)]).expect("room");
    }
    disk
}

fn read_file(disk: &SimDisk, file_name: &str) -> Vec<u8> {
    let file = disk.open(&test_dir().join(file_name), OpenMode::Read).expect("just written");
    let mut bytes = vec![0; file.len().expect("open") as usize];
    file.read_exact_at(0, &mut bytes).expect("all of it");
    bytes
}

fn golden_bytes(name: &str, today: &[u8]) -> Vec<u8> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name).with_extension("hex");
    if !path.exists() && std::env::var_os("QUIRE_FREEZE").is_some() {
        let line = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
        fs::write(&path, today.chunks(32).map(line).collect::<String>()).expect("testdata is writable");
    }
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let digit = |c: char| c.to_digit(16).expect("a hex digit") as u8;
    let digits: Vec<u8> = text.chars().filter(|c| !c.is_whitespace()).map(digit).collect();
    digits.as_chunks::<2>().0.iter().map(|pair| pair[0] << 4 | pair[1]).collect()
}
