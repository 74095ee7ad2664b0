//! The log start: beside records that are not synced, and inside a frame.

use std::assert_matches;
use std::io::IoSlice;
use std::path::Path;

use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, SimDisk};
use quire_storage::{Log, LogOptions, OpenError, inspect};

use crate::harness::*;
use crate::replica::{append_frames, leader_log};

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
    assert_matches!(open(&disk, &small_options()), Err(OpenError::Io { .. }), "it is tried again later");
    disk.set_capacity(None);
    for _ in 0..2 {
        disk.kill();
        let (log, report) = open(&disk, &small_options()).expect("it opens");
        assert_eq!((log.start_offset(), log.end_offset(), report.is_suspect), (Offset(4), Offset(4), true));
        let names = disk.list(Path::new(DIR)).expect("it is there");
        assert!(!names.iter().any(|name| name.ends_with(".log")), "{names:?}");
    }
}

/// The log opened with its end before its start, and the broker panicked at every start.
#[test]
fn a_trimmed_log_without_its_segment_and_checkpoint_is_damaged_and_ends_at_its_start() {
    for repairs_holes in [false, true] {
        let mut harness = with_unsynced_records(|_| {});
        harness.log.advance_log_start(Offset(4));
        let _ = harness.log.run_jobs(SYNC);
        let disk = harness.disk.fork(1);
        for name in disk.list(Path::new(DIR)).expect("it is there") {
            if name == "checkpoint" || name.ends_with(".log") {
                disk.remove(&Path::new(DIR).join(name)).expect("it is there");
            }
        }

        for _ in 0..2 {
            disk.kill();
            let (log, report) =
                open(&disk, &LogOptions { repairs_holes, ..small_options() }).expect("it opens");
            assert_eq!([log.start_offset(), log.high_watermark(), log.end_offset()], [Offset(4); 3]);
            assert_eq!(report.corruption.map(|damage| damage.intact_from), Some(Offset(4)));
            assert!(report.is_suspect && log.is_corrupt() && !log.awaits_repair());
        }
    }
}

/// Frames of 1 to 3 records. The log starts at offset 4, inside the third, which has the offsets 3 to 5.
fn trimmed_inside_a_frame() -> Harness {
    let mut leader = leader_log(&[300; 8]);
    leader.is_trimmed = true;
    leader.log.delete_before(Offset(4));
    leader.run_all_jobs(SYNC);
    assert_eq!((leader.log.start_offset(), leader.frames[0].header.base_offset), (Offset(4), Offset(3)));
    leader
}

fn assert_copy_of(leader: &Harness, disk: &SimDisk, log: &Log) {
    assert_eq!((log.start_offset(), log.chain()), (Offset(4), leader.log.chain()));
    let frames = read_all(&log.reader(), Offset(4), log.end_offset()).expect("intact");
    assert_eq!(split_frames(&frames), leader.frames);
    let found = log.reader().offset_at_time(Timestamp(0), log.end_offset());
    assert_eq!(found.expect("intact"), Some((Offset(4), Timestamp(6))));
    assert!(inspect::verify(disk, Path::new(DIR), None).expect("readable").is_intact());
}

#[test]
fn a_new_replica_starts_inside_its_first_frame_after_a_power_loss_at_any_step() {
    let leader = trimmed_inside_a_frame();
    for operations in 0.. {
        let Harness { disk, mut log, .. } = Harness::new(SimDisk::new(operations), small_options());
        log.restart_at(Offset(4));
        log.run_jobs(SYNC);
        disk.inject(Fault::StopsAfter { operations });
        log.restart_with(leader.frames[0].bytes.clone().into());
        let is_done = log.run_jobs(SYNC).cut == Some(Offset(6)) && !disk.is_stopped();
        disk.crash(&CrashOptions::default());
        disk.heal();
        let (mut log, report) = open(&disk, &small_options()).expect("it opens");
        assert_eq!((report.corruption, log.start_offset()), (None, Offset(4)));
        let has_frame = log.end_offset() == Offset(6);
        assert!(has_frame || !is_done);
        append_frames(&mut log, &leader.frames[usize::from(has_frame)..]).expect("they continue the log");
        log.run_jobs(SYNC);
        assert_copy_of(&leader, &disk, &log);
        if is_done {
            break;
        }
    }
}

#[test]
fn only_an_empty_log_starts_inside_a_frame_and_only_an_intact_one() {
    let leader = trimmed_inside_a_frame();
    let frame = &leader.frames[0].bytes;
    assert!(!leader.log.starts_inside(frame));
    let Harness { mut log, .. } = Harness::new(SimDisk::new(1), small_options());
    for (start, expected) in [(3, false), (6, false), (5, true), (4, true)] {
        log.restart_at(Offset(start));
        log.run_jobs(SYNC);
        assert_eq!(log.starts_inside(frame), expected, "{start}");
    }
    let mut damaged = frame.clone();
    damaged[200] ^= 1;
    assert!(!log.starts_inside(&damaged));
}

#[test]
fn a_salvage_keeps_the_frame_that_holds_the_log_start_after_a_power_loss_at_any_step() {
    let leader = trimmed_inside_a_frame();
    for operations in (0..).step_by(if is_full_run() { 1 } else { 5 }) {
        let Harness { disk, mut log, .. } = trimmed_inside_a_frame();
        disk.inject(Fault::StopsAfter { operations });
        let is_done = log.salvage().is_ok() && !disk.is_stopped();
        disk.crash(&CrashOptions::default());
        disk.heal();
        let (mut log, _) = open(&disk, &small_options()).expect("it opens");
        assert_eq!(log.salvage().expect("the disk works"), []);
        assert_copy_of(&leader, &disk, &log);
        if is_done {
            break;
        }
    }
}

#[test]
fn a_truncation_keeps_the_frame_that_holds_the_log_start_or_is_refused() {
    let Harness { mut log, .. } = trimmed_inside_a_frame();
    log.truncate(Offset(6));
    assert_eq!((log.run_jobs(SYNC).cut, log.start_offset()), (Some(Offset(6)), Offset(4)));
    log.truncate(Offset(4));
    assert!(log.run_jobs(SYNC).is_cut_refused);
}
