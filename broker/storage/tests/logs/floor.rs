//! Logs leave a floor of free space. They once took the last block, and the cluster could then neither start nor delete records.

use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::Timestamp;
use quire_storage::disk::{CrashOptions, Disk, SimDisk};
use quire_storage::{AppendErrorKind, FloorLevels, JobKind, LogOptions, SpaceFloor};

use crate::harness::{Harness, SYNC, new_batch, next_job, small_options_for};

const KIB: u64 = 1024;
const LEVELS: FloorLevels = FloorLevels { bytes: 512 * KIB, internal_bytes: 256 * KIB };

fn small_disk() -> (SimDisk, SpaceFloor) {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(1024 * KIB));
    let floor = SpaceFloor::new(Arc::new(disk.clone()), Path::new("/"));
    floor.update(LEVELS);
    (disk, floor)
}

fn full_log(disk: SimDisk, floor: SpaceFloor) -> Harness {
    let mut harness = Harness::new(disk, LogOptions { floor: Some(floor), ..LogOptions::default() });
    harness.log.set_options(LogOptions::default());
    loop {
        if let Err(refusal) = harness.append(vec![new_batch(1, 8000, 1, Timestamp(5))]) {
            assert_eq!(refusal, AppendErrorKind::DiskFull);
            return harness;
        }
        harness.commit();
    }
}

fn free_kib(harness: &Harness) -> u64 {
    harness.disk.free_bytes(Path::new("/")).expect("the disk runs") / KIB
}

#[test]
fn appends_stop_at_the_floor() {
    let (disk, floor) = small_disk();
    let harness = full_log(disk, floor.clone());
    assert!((512..520).contains(&free_kib(&harness)), "{}", free_kib(&harness));
    assert!(floor.is_reached());
}

#[test]
fn internal_topics_stop_at_their_own_floor() {
    let (disk, floor) = small_disk();
    let harness = full_log(disk, floor.for_internal_topic());
    assert!((256..264).contains(&free_kib(&harness)), "{}", free_kib(&harness));
}

#[test]
fn one_append_of_a_recovery_may_use_the_floor() {
    let (disk, floor) = small_disk();
    let mut harness = full_log(disk, floor);
    let batches = || vec![new_batch(1, 8000, 2, Timestamp(5))];

    harness.try_append(batches()).expect_err("it waits for space");
    harness.log.allocate_from_floor();
    assert_eq!(harness.append(batches()), Ok(()));
    assert_eq!(harness.append(batches()), Err(AppendErrorKind::DiskFull));
}

#[test]
fn a_trim_frees_the_active_segment_below_the_floor() {
    let (disk, floor) = small_disk();
    let mut harness = full_log(disk, floor);
    harness.disk.set_capacity(Some(530 * KIB));

    let end = harness.end();
    harness.log.delete_before(end);
    for _ in 0..3 {
        harness.log.retain(harness.now, None, None);
        let _ = harness.log.run_jobs(SYNC);
    }
    assert!(free_kib(&harness) > 500, "{}", free_kib(&harness));

    // The new segment has no allocated space.
    harness.disk.crash(&CrashOptions::default());
    let (log, report) = crate::harness::open(&harness.disk, &harness.options).expect("it opens");
    assert_eq!((log.start_offset(), log.end_offset(), report.corruption), (end, end, None));
}

/// Hundreds of logs that each allocated space to prove it would fill the disk again.
#[test]
fn a_refused_log_finds_room_without_taking_it() {
    let (disk, floor) = small_disk();
    let mut harness = full_log(disk, floor.clone());
    assert!(!harness.log.has_allocated_space());

    harness.disk.set_capacity(Some(4096 * KIB));
    floor.update(LEVELS);
    let before = free_kib(&harness);
    harness.log.request_allocation();
    let _ = harness.log.run_jobs(SYNC);
    assert!(harness.log.has_allocated_space());
    assert_eq!(free_kib(&harness), before);

    harness.commit_batch(new_batch(1, 8000, 2, Timestamp(5)));
}

#[test]
fn a_little_room_does_not_end_a_full_disk() {
    let (disk, floor) = small_disk();
    let states = [600, 520, 600, 700].map(|free_kib| {
        disk.set_capacity(Some(free_kib * KIB));
        floor.update(LEVELS);
        floor.is_reached()
    });
    assert_eq!(states, [false, true, true, false]);
}

#[test]
fn the_journal_does_not_grow_below_the_floor() {
    for (capacity_kib, uses_journal) in [(4096, true), (512, false)] {
        let (disk, floor) = small_disk();
        let journal = small_options_for(1).journal;
        let options = LogOptions { floor: Some(floor.clone()), journal, ..LogOptions::default() };
        let mut harness = Harness::new(disk, options);
        harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));

        harness.disk.set_capacity(Some(capacity_kib * KIB));
        floor.update(LEVELS);
        harness.append(vec![new_batch(1, 100, 2, Timestamp(5))]).expect("its space is allocated");
        assert_eq!(next_job(&mut harness.log, SYNC, JobKind::Sync).uses_journal(), uses_journal);
    }
}

#[test]
fn refused_preallocations_do_not_postpone_the_checkpoint() {
    let (disk, floor) = small_disk();
    disk.set_capacity(Some(500 * KIB));
    let options = LogOptions { floor: Some(floor.for_internal_topic()), ..LogOptions::default() };
    let mut harness = Harness::new(disk, options);
    for _ in 0..10 {
        assert_eq!(harness.append(vec![new_batch(1, 8000, 1, Timestamp(5))]), Ok(()));
        harness.commit();
    }
    assert!(harness.log.bytes_since_checkpoint() >= 9 * 8000, "{}", harness.log.bytes_since_checkpoint());
}
