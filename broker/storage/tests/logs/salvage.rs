//! A reset keeps the old segments until they are replaced, and a salvage keeps every intact frame.

use std::assert_matches;
use std::ops::Range;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use quire_protocol::contents::{LogContents, union};
use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, SimDisk};
use quire_storage::{Log, OpenError, inspect, set_log_aside, survey_intact_ranges};

use crate::harness::*;
use crate::replica::{append_frames, leader_log};

/// Twenty frames of 1 to 3 records, in five segments.
fn filled_log() -> Harness {
    leader_log(&[300; 20])
}

fn offset_ranges<'a>(frames: impl IntoIterator<Item = &'a ModelFrame>) -> Vec<Range<Offset>> {
    union(frames.into_iter().map(|frame| frame.header.base_offset..frame.header.next_offset()))
}

/// The segment that holds the frame, and its position there.
fn locate_frame(disk: &SimDisk, frame: &ModelFrame) -> (PathBuf, u64) {
    let find = |path: PathBuf| {
        let file = disk.open(&path, OpenMode::Read).expect("listed");
        let mut bytes = vec![0; file.len().expect("open") as usize];
        file.read_exact_at(0, &mut bytes).expect("readable");
        let position = bytes.windows(frame.bytes.len()).position(|window| window == frame.bytes)?;
        Some((path, position as u64))
    };
    files_with_suffix(disk, ".log").into_iter().find_map(find).expect("the frame is intact")
}

fn corrupt_frame(harness: &mut Harness, frame: usize, byte: usize) {
    let frame = &harness.frames[frame];
    let (path, position) = locate_frame(&harness.disk, frame);
    harness.disk.flip_bit(&path, position + (byte % frame.bytes.len()) as u64, 3);
    harness.log.mark_corrupt();
}

fn reset_log(log: &mut Log) {
    log.restart_at(Offset::ZERO);
    assert_eq!(log.run_jobs(SYNC).cut, Some(Offset::ZERO));
}

fn replicate_frames(log: &mut Log, frames: &[ModelFrame]) {
    for frame in frames {
        append_frames(log, std::slice::from_ref(frame)).expect("they continue the log");
    }
    log.run_jobs(SYNC);
}

fn survey_contents(disk: &SimDisk, end: Option<Offset>) -> LogContents {
    survey_intact_ranges(disk, Path::new(DIR), test_partition(), end).expect("the disk works")
}

/// Salvages the log, and checks that it has exactly these batches, takes records, and opens intact again.
fn check_salvage(disk: &SimDisk, mut log: Log, expected: &[&ModelFrame]) -> Vec<Range<Offset>> {
    let gaps = log.salvage().expect("the disk works");
    let read = split_frames(&read_all(&log.reader(), log.start_offset(), log.end_offset()).expect("intact"));
    let content = |frame: &ModelFrame| (frame.header.base_offset, frame.header.chain, frame.records());
    assert_eq!(
        Vec::from_iter(read.iter().map(content)),
        Vec::from_iter(expected.iter().copied().map(content))
    );
    assert!(!log.is_corrupt() && files_with_suffix(disk, ".aside").is_empty());
    disk.crash(&CrashOptions::default());
    let (reopened, report) = open(disk, &small_options()).expect("intact");
    assert_eq!((report.corruption, reopened.end_offset()), (None, log.end_offset()));
    assert!(inspect::verify(disk, Path::new(DIR), None).expect("readable").is_intact());
    gaps
}

#[test]
fn a_reset_deletes_each_segment_once_the_copy_is_durable_beyond_it() {
    let Harness { disk, mut log, frames, .. } = filled_log();
    let segments = files_with_suffix(&disk, ".log").len();
    reset_log(&mut log);
    assert_eq!(files_with_suffix(&disk, ".aside").len(), segments);
    for frame in &frames {
        assert!(log.has_records_aside());
        append_frames(&mut log, std::slice::from_ref(frame)).expect("it continues the log");
        log.run_jobs(NO_SYNC);
        let crashed = disk.fork(1);
        crashed.crash(&CrashOptions::default());
        assert_eq!(survey_contents(&crashed, None).ranges(), offset_ranges(&frames));
        log.run_jobs(SYNC);
        assert!(
            files_with_suffix(&disk, ".aside").len() + files_with_suffix(&disk, ".log").len() <= segments + 1
        );
    }
    assert!(files_with_suffix(&disk, ".aside").is_empty() && !log.has_records_aside());
}

#[test]
fn an_uncommitted_end_is_deleted_once_the_replica_is_in_sync() {
    let Harness { disk, mut log, frames, .. } = filled_log();
    reset_log(&mut log);
    replicate_frames(&mut log, &frames[..5]);
    assert!(!files_with_suffix(&disk, ".aside").is_empty());
    log.clear_suspicion();
    log.run_jobs(SYNC);
    assert!(files_with_suffix(&disk, ".aside").is_empty());
}

#[test]
fn a_reset_beyond_the_end_keeps_nothing() {
    let Harness { disk, mut log, .. } = filled_log();
    log.restart_at(log.end_offset());
    log.run_jobs(SYNC);
    assert!(files_with_suffix(&disk, ".aside").is_empty() && files_with_suffix(&disk, ".log").is_empty());
}

#[test]
fn a_salvage_takes_each_frame_from_whichever_copy_has_it() {
    let mut harness = filled_log();
    corrupt_frame(&mut harness, 3, 100);
    corrupt_frame(&mut harness, 12, 100);
    reset_log(&mut harness.log);
    replicate_frames(&mut harness.log, &harness.frames[..8]);
    corrupt_frame(&mut harness, 7, 100);
    reset_log(&mut harness.log);
    replicate_frames(&mut harness.log, &harness.frames[..2]);
    let expected = Vec::from_iter(harness.frames.iter().filter(|frame| **frame != harness.frames[12]));
    let contents = survey_contents(&harness.disk, Some(harness.log.end_offset()));
    assert_eq!((contents.ranges(), contents.is_damaged), (offset_ranges(expected.iter().copied()), false));
    assert_eq!(check_salvage(&harness.disk, harness.log, &expected), offset_ranges([&harness.frames[12]]));
}

#[test]
fn a_salvage_stops_at_an_archived_gap_and_continues_after_the_download() {
    let mut harness = filled_log();
    corrupt_frame(&mut harness, 3, 100);
    corrupt_frame(&mut harness, 12, 100);
    let Harness { disk, mut log, frames, .. } = harness;
    let archived = Offset::ZERO..frames[8].header.base_offset;
    assert_eq!(log.salvage_unless_archived(archived).expect("the disk works"), None);
    assert_eq!((log.end_offset(), log.has_records_aside()), (frames[3].header.base_offset, true));

    replicate_frames(&mut log, &frames[3..8]);
    let expected = Vec::from_iter(frames.iter().filter(|frame| **frame != frames[12]));
    assert_eq!(check_salvage(&disk, log, &expected), offset_ranges([&frames[12]]));
}

#[test]
fn a_history_that_the_leader_replaced_is_not_salvaged() {
    let Harness { disk, mut log, frames, .. } = filled_log();
    let mut other = leader_log(&[300; 4]);
    other.append(vec![new_batch(2, 300, 0x55, Timestamp(5))]).expect("room");
    assert_eq!(other.end(), frames[4].header.next_offset(), "only the chain shows the difference");
    reset_log(&mut log);
    replicate_frames(&mut log, &other.frames);
    check_salvage(&disk, log, &Vec::from_iter(&other.frames));
}

#[test]
fn deleted_and_truncated_records_do_not_come_back() {
    let Harness { disk, mut log, frames, .. } = filled_log();
    log.delete_before(frames[2].header.base_offset);
    log.run_jobs(SYNC);
    log.truncate(frames[18].header.base_offset);
    log.run_jobs(SYNC);
    reset_log(&mut log);
    assert_eq!(check_salvage(&disk, log, &Vec::from_iter(&frames[2..18])), []);
}

#[test]
fn a_block_that_the_disk_cannot_read_costs_only_its_frames() {
    let mut harness = Harness::new(
        SimDisk::new(1),
        quire_storage::LogOptions { segment_bytes: 1 << 20, ..small_options() },
    );
    for tag in 0..6 {
        harness.append(vec![new_batch(1, 20_000, tag, Timestamp(5))]).expect("room");
    }
    harness.commit();
    let (path, position) = locate_frame(&harness.disk, &harness.frames[2]);
    harness.disk.drop_caches();
    harness.disk.inject(Fault::ReadFails { path, range: position + 9000..position + 9001 });
    let contents = survey_contents(&harness.disk, Some(harness.end()));
    assert_eq!(contents.ranges(), vec![Offset(0)..Offset(2), Offset(3)..Offset(6)]);
    assert!(contents.is_damaged);
}

#[test]
fn the_segments_of_a_log_without_a_manifest_are_kept_and_salvaged() {
    let Harness { disk, log, frames, .. } = filled_log();
    log.close().expect("room");
    disk.flip_bit(&Path::new(DIR).join("manifest"), 20, 1);
    assert_matches!(open(&disk, &small_options()), Err(OpenError::ManifestDamaged { .. }));
    assert_eq!(survey_contents(&disk, None).ranges(), offset_ranges(&frames));
    set_log_aside(&disk, Path::new(DIR)).expect("the disk works");
    let (mut log, report) = open(&disk, &small_options()).expect("a new log");
    log.run_jobs(SYNC);
    assert!(report.is_suspect && log.has_records_aside());
    check_salvage(&disk, log, &Vec::from_iter(&frames));
}

#[test]
fn a_power_loss_at_any_step_of_a_salvage_loses_no_intact_frame() {
    for operations in (0..).step_by(if is_full_run() { 1 } else { 7 }) {
        let mut harness = filled_log();
        harness.log.request_checkpoint();
        harness.run_all_jobs(SYNC);
        corrupt_frame(&mut harness, 9, 200);
        harness.disk.inject(Fault::StopsAfter { operations });
        let is_done = harness.log.salvage().is_ok() && !harness.disk.is_stopped();
        harness.disk.crash(&CrashOptions::default());
        let (log, _) = open(&harness.disk, &small_options()).expect("it opens");
        let expected = Vec::from_iter(harness.frames.iter().filter(|frame| **frame != harness.frames[9]));
        check_salvage(&harness.disk, log, &expected);
        if is_done {
            assert!(operations > 50, "a salvage has many steps");
            break;
        }
    }
}

proptest! {
    #![proptest_config(proptest_cases(200))]

    #[test]
    fn a_survey_and_a_salvage_find_exactly_the_intact_frames(
        lens in prop::collection::vec(1usize..1500, 1..25),
        flips in prop::collection::btree_map(0usize..25, any::<usize>(), 0..5),
    ) {
        let mut harness = leader_log(&lens);
        let flips = Vec::from_iter(flips.into_iter().filter(|(frame, _)| *frame < lens.len()));
        flips.iter().for_each(|(frame, byte)| corrupt_frame(&mut harness, *frame, *byte));
        let is_intact = |(at, _): &(usize, &ModelFrame)| flips.iter().all(|(frame, _)| frame != at);
        let expected = Vec::from_iter(harness.frames.iter().enumerate().filter(is_intact).map(|(_, frame)| frame));
        let contents = survey_contents(&harness.disk, Some(harness.end()));
        prop_assert_eq!(contents.ranges(), offset_ranges(expected.iter().copied()));
        prop_assert_eq!(contents.is_damaged, !flips.is_empty());
        check_salvage(&harness.disk, harness.log, &expected);
    }
}
