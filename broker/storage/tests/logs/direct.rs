//! A follower's large appends, which its next sync writes past the page cache.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Fault, OsDisk, SimDisk};
use quire_storage::{AppendErrorKind, JobKind, Log, LogOptions, ReadError, Residency, Scrub};

use crate::harness::*;
use crate::replica::{append_frames, leader_log};

const LENS: [usize; 6] = [40, 300, 500, 10, 700, 900];

fn options(seed: u64) -> LogOptions {
    LogOptions { direct_bytes_min: 400, segment_bytes: 1 << 20, ..small_options_for(seed) }
}

fn append(follower: &mut Harness, frames: &[ModelFrame]) {
    append_frames(&mut follower.log, frames).expect("they continue the log");
    follower.frames.extend_from_slice(frames);
}

/// Returns a follower whose first frame is written, and whose next two frames are deferred.
fn follower_with_deferred_frames(seed: u64, leader: &Harness) -> Harness {
    let mut follower = Harness::new(SimDisk::new(seed), options(seed));
    append(&mut follower, &leader.frames[..1]);
    append(&mut follower, &leader.frames[1..3]);
    assert!(must_wait(&mut follower.log, &leader.frames[3]));
    follower
}

fn must_wait(log: &mut Log, next: &ModelFrame) -> bool {
    let appended = log.append_frames(vec![Bytes::from(next.bytes.clone())]);
    appended.is_err_and(|error| error.kind == AppendErrorKind::NoSpaceYet.into())
}

#[test]
fn deferred_frames_are_readable_and_their_sync_lets_appends_continue() {
    let leader = leader_log(&LENS);
    let mut follower = follower_with_deferred_frames(1, &leader);
    let end = follower.end();
    follower.log.set_high_watermark(end);
    for from in 0..end.0 {
        for max_bytes in [1, 200, 1000, 5000] {
            follower.check_read(Offset(from), max_bytes, end);
        }
    }
    let scrubbed = follower.log.reader().scrub(Scrub::new(), u64::MAX).expect("the file has no damage");
    assert_eq!(scrubbed.bytes, leader.frames[0].bytes.len() as u64);

    let sync = next_job(&mut follower.log, NO_SYNC, JobKind::Sync);
    assert!(!sync.uses_journal() && must_wait(&mut follower.log, &leader.frames[3]));
    let effects = follower.log.complete(sync.run());
    assert_eq!((effects.space, effects.durable_end), (true, Some(end)));
    follower.record_effects(&effects);
    follower.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!(follower.log.end_offset(), end);
}

#[test]
fn a_stop_at_any_operation_keeps_every_synced_frame() {
    let leader = leader_log(&LENS);
    for (seed, loses_power) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        for operations in 0.. {
            let mut follower = follower_with_deferred_frames(seed, &leader);
            follower.disk.inject(Fault::StopsAfter { operations });
            follower.durable_end = follower.log.run_jobs(SYNC).durable_end.unwrap_or_default();
            let has_finished = !follower.disk.is_stopped();

            let report = follower.restart(|disk| match loses_power {
                true => disk.crash(&CrashOptions::default()),
                false => disk.kill(),
            });
            assert_eq!(report.corruption, None);
            let kept = follower.frames.len();
            append(&mut follower, &leader.frames[kept..]);
            follower.commit();
            assert_eq!(follower.log.chain(), leader.log.chain());
            if has_finished {
                assert_eq!(kept, 3);
                break;
            }
        }
    }
}

#[test]
fn a_failed_write_poisons_the_log_and_readers_keep_its_frames() {
    let leader = leader_log(&LENS);
    for fault in [Fault::WriteFails { nth: 1 }, Fault::WriteFindsNoSpace { nth: 1 }] {
        let mut follower = follower_with_deferred_frames(2, &leader);
        follower.disk.inject(fault);
        let effects = follower.log.run_jobs(SYNC);
        assert!(effects.poisoned.is_some() && effects.durable_end.is_none());
        follower.check();
        assert_eq!(follower.open_failed().corruption, None);
    }
}

#[test]
fn a_full_copy_on_write_disk_only_refuses_the_append() {
    let leader = leader_log(&LENS);
    let disk = SimDisk::new(2);
    disk.set_keeps_reservations(false);
    let mut follower = Harness::new(disk, options(2));
    append(&mut follower, &leader.frames[..1]);
    follower.commit();

    follower.disk.inject(Fault::WriteFindsNoSpace { nth: 1 });
    let refused = append_frames(&mut follower.log, &leader.frames[1..3]);
    assert_eq!(refused, Err(AppendErrorKind::DiskFull.into()));
    assert_eq!(follower.log.run_jobs(SYNC).poisoned, None);

    append(&mut follower, &leader.frames[1..]);
    follower.commit();
    follower.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!(follower.log.chain(), leader.log.chain());
}

#[test]
fn a_truncation_waits_for_deferred_frames() {
    let leader = leader_log(&LENS);
    let mut follower = follower_with_deferred_frames(2, &leader);
    let end = leader.frames[1].header.next_offset();
    follower.log.truncate(end);
    assert_eq!(follower.log.run_jobs(NO_SYNC).cut, Some(end));
    follower.frames.truncate(2);
    follower.check();
}

#[test]
fn a_segment_is_not_sealed_before_its_deferred_frames_are_written() {
    let leader = leader_log(&LENS);
    let mut follower = follower_with_deferred_frames(2, &leader);
    let sync = next_job(&mut follower.log, NO_SYNC, JobKind::Sync);
    // The reserve does not fit into the segment.
    follower.log.request_allocation();
    follower.log.run_jobs(NO_SYNC);
    assert_eq!(follower.log.reader().segment_count(), 1);

    follower.log.complete(sync.run());
    follower.log.run_jobs(NO_SYNC);
    assert_eq!(follower.log.reader().segment_count(), 2);
    follower.check();
}

#[test]
fn logs_with_readers_or_without_syncs_use_the_page_cache() {
    let leader = leader_log(&LENS);
    let cases = [
        (options(2), true),
        (LogOptions { has_key_index: true, ..options(2) }, false),
        (LogOptions { is_synced: false, ..options(2) }, false),
    ];
    for (options, is_read) in cases {
        let mut follower = Harness::new(SimDisk::new(2), options);
        append(&mut follower, &leader.frames[..1]);
        if is_read {
            follower.check();
        }
        append(&mut follower, &leader.frames[1..3]);
        assert!(!must_wait(&mut follower.log, &leader.frames[3]));
    }
}

/// The temporary directory may be a `tmpfs`, which keeps all files in memory.
#[test]
fn a_read_of_directly_written_frames_is_left_to_a_thread_that_may_block() {
    let mut leader = Harness::new(SimDisk::new(1), LogOptions::default());
    for tag in 0..3 {
        leader.append(vec![new_batch(3, 100_001, tag, Timestamp(5))]).expect("room");
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let opened =
        Log::open(Arc::new(OsDisk), &dir.path().join("log"), test_partition(), LogOptions::default());
    let (mut log, _) = opened.expect("a healthy disk");
    for frame in leader.frames.chunks(1) {
        append_frames(&mut log, frame).expect("they continue the log");
    }
    log.run_jobs(SYNC);

    let end = log.end_offset();
    if bypasses_page_cache(dir.path()) {
        assert_matches!(
            log.reader().read(Offset(3), 1, end, Residency::Resident),
            Err(ReadError::NotResident)
        );
    }
    let expected = Vec::from_iter(leader.frames.iter().flat_map(|frame| frame.bytes.clone()));
    assert!(read_all(&log.reader(), Offset::ZERO, end).expect("intact") == expected);
}

/// Whether the directory is on ext4 or XFS.
#[cfg(target_os = "linux")]
fn bypasses_page_cache(dir: &Path) -> bool {
    let kind = rustix::fs::statfs(dir).expect("it exists").f_type;
    [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC].map(i128::from).contains(&kind.into())
}

#[cfg(not(target_os = "linux"))]
fn bypasses_page_cache(_dir: &Path) -> bool {
    false
}
