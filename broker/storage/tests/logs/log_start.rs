//! The log start and records that are not synced.

use std::io::IoSlice;
use std::path::Path;

use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{Disk, OpenMode, SimDisk};
use quire_storage::{LogOptions, OpenError};

use crate::harness::{DIR, Harness, NO_SYNC, SYNC, new_batch, open, small_options};

/// A log that acknowledges before it syncs, with one synced and five unsynced records, all committed.
/// `between` runs after the first.
fn with_unsynced_records(between: impl FnOnce(&mut Harness)) -> Harness {
    let mut harness = Harness::new(SimDisk::new(23), LogOptions { is_synced: false, ..small_options() });
    harness.append(vec![new_batch(1, 100, 0, Timestamp(5))]).expect("room");
    harness.run_all_jobs(SYNC);
    between(&mut harness);
    for tag in 1..=5 {
        harness.append(vec![new_batch(1, 100, tag, Timestamp(5))]).expect("room");
    }
    harness.log.set_high_watermark(Offset(6));
    harness
}

/// After a checkpoint hit a full disk, a follower moved its log start past its synced records. A power loss
/// left a log that ended before its start, and the broker panicked at every start.
#[test]
fn the_log_start_does_not_pass_the_synced_end_when_a_checkpoint_found_no_room() {
    let mut harness = with_unsynced_records(|harness| {
        harness.disk.set_capacity(Some(0));
        // A new leader epoch schedules a checkpoint.
        harness.epoch = LeaderEpoch(2);
        harness.log.start_epoch(harness.epoch);
        let _ = harness.log.run_jobs(NO_SYNC);
        harness.disk.set_capacity(None);
    });
    for want in [NO_SYNC, SYNC] {
        harness.log.advance_log_start(Offset(4));
        while let Some(job) = harness.log.next_job(want) {
            let _ = harness.log.complete(job.run());
            assert!(harness.log.start_offset() <= harness.log.durable_end());
        }
    }
    assert_eq!(harness.log.start_offset(), Offset(4));
}

/// Release 0.1.0 leaves such logs.
#[test]
fn a_log_that_ends_before_its_start_opens_empty_and_suspect() {
    let mut earlier = None;
    let mut harness = with_unsynced_records(|harness| earlier = Some(harness.disk.fork(1)));
    harness.log.advance_log_start(Offset(4));
    let _ = harness.log.run_jobs(SYNC);
    let (disk, path) = (earlier.expect("it was copied"), Path::new(DIR).join("manifest"));
    let later = harness.disk.open(&path, OpenMode::Read).expect("it is there");
    let mut manifest = vec![0; later.len().expect("it has a length") as usize];
    later.read_exact_at(0, &mut manifest).expect("it can be read");
    disk.remove(&path).expect("it is there");
    let file = disk.open(&path, OpenMode::CreateNew).expect("room");
    file.write_at(0, &[IoSlice::new(&manifest)]).expect("room");
    disk.set_capacity(Some(0));
    assert!(matches!(open(&disk, &small_options()), Err(OpenError::Io { .. })), "it is tried again later");
    disk.set_capacity(None);
    for _ in 0..2 {
        disk.kill();
        let (log, report) = open(&disk, &small_options()).expect("it opens");
        assert_eq!((log.start_offset(), log.end_offset(), report.is_suspect), (Offset(4), Offset(4), true));
        let names = disk.list(Path::new(DIR)).expect("it is there");
        assert!(!names.iter().any(|name| name.ends_with(".log")), "{names:?}");
    }
}
