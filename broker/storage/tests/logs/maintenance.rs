//! Maintenance jobs, and what may happen while one is outstanding.

use std::assert_matches;
use std::io::IoSlice;
use std::path::Path;
use std::time::Duration;

use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Event, Fault, OpenMode, Operation, SimDisk};
use quire_storage::small_file::{self, Format};
use quire_storage::{AppendErrorKind, Job, JobKind, LogOptions, ReadError, Residency};

use crate::harness::{
    DIR, Harness, NO_SYNC, SYNC, files_with_suffix, new_batch, next_job, open, small_options,
};

fn filled_log() -> Harness {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    harness.commit_batch(new_batch(1, 3000, 1, Timestamp(5)));
    harness
}

/// Makes an append wait for space, and returns the job that allocates it.
fn provoke_allocation(harness: &mut Harness, len: usize) -> Job {
    let refused = harness.try_append(vec![new_batch(1, len, 2, Timestamp(5))]).expect_err("no space");
    assert_eq!(refused.kind, AppendErrorKind::NoSpaceYet);
    harness.log.next_job(NO_SYNC).expect("something makes space")
}

pub fn segment_count(disk: &SimDisk) -> usize {
    files_with_suffix(disk, ".log").len()
}

/// A shard retries its append when a sync completes during a roll.
#[test]
fn appends_retried_during_a_roll_cause_no_second_roll() {
    let mut harness = filled_log();
    for appended in 2..12 {
        let roll = provoke_allocation(&mut harness, 3000);
        assert_eq!(roll.kind(), JobKind::Roll);
        for _ in 0..2 {
            harness.try_append(vec![new_batch(1, 3000, 2, Timestamp(5))]).expect_err("still no space");
            assert!(harness.log.next_job(NO_SYNC).is_none(), "the roll is out");
        }
        let completed = harness.log.complete(roll.run());
        assert!(completed.space);
        harness.commit_batch(new_batch(1, 3000, 2, Timestamp(5)));
        assert_eq!(segment_count(&harness.disk), appended, "one segment for each append that fills one");
    }
    harness.check();
}

#[test]
fn an_empty_segment_is_not_sealed() {
    let mut harness = filled_log();
    harness.now.0 += 2000;
    harness.log.retain(harness.now, None, None);
    let seal = harness.log.next_job(NO_SYNC).expect("the segment is old");
    // The segment is still old, because the roll has not completed.
    harness.log.retain(harness.now, None, None);
    let _ = harness.log.complete(seal.run());
    harness.run_all_jobs(SYNC);
    assert_eq!(segment_count(&harness.disk), 2);
}

#[test]
fn read_of_a_segment_being_deleted_is_out_of_range() {
    let mut harness = filled_log();
    for _ in 0..3 {
        harness.commit_batch(new_batch(1, 3000, 2, Timestamp(500)));
    }
    let reader = harness.log.reader();
    harness.log.retain(harness.now, None, Some(0));
    let done = next_job(&mut harness.log, NO_SYNC, JobKind::Retain).run();
    let read = reader.read(Offset(0), 1000, Offset(4), Residency::Any);
    assert_matches!(read, Err(ReadError::OutOfRange { log_start: Offset(3), .. }));
    let found = reader.offset_at_time(Timestamp(500), Offset(4)).expect("what is left is searched");
    assert_eq!(found, Some((Offset(3), Timestamp(500))));
    assert_eq!(harness.log.complete(done).log_start, Some(Offset(3)));
}

/// Adds an empty sealed segment at the start of the manifest, as older releases could leave one.
fn prepend_empty_segment(disk: &SimDisk) {
    let format = Format { magic: *b"QMAN", version: 1, body_len_max: 1 << 20 };
    let mut manifest = small_file::load(disk, Path::new(DIR), "manifest", format).expect("intact");
    let number = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().expect("four bytes"));
    let (serial, count) = (number(&manifest[30..34]), number(&manifest[34..38]));
    manifest[30..34].copy_from_slice(&(serial + 1).to_le_bytes());
    manifest[34..38].copy_from_slice(&(count + 1).to_le_bytes());
    let mut entry = [0; 45];
    entry[8..12].copy_from_slice(&serial.to_le_bytes());
    entry[12] = 1;
    manifest.splice(38..38, entry);
    let path = Path::new(DIR).join(format!("{:020}-{serial:08}.log", 0));
    disk.open(&path, OpenMode::CreateNew).expect("room");
    small_file::replace(disk, Path::new(DIR), "manifest", format, &manifest).expect("room");
}

#[test]
fn empty_sealed_segment_does_not_block_retention() {
    let mut harness = filled_log();
    for _ in 0..2 {
        harness.commit_batch(new_batch(1, 3000, 2, Timestamp(500)));
    }
    prepend_empty_segment(&harness.disk);
    harness.restart(SimDisk::kill);
    harness.log.retain(harness.now, None, Some(3000));
    harness.run_all_jobs(SYNC);
    assert_eq!(harness.log.start_offset(), Offset(2), "two of three records go by size");
    assert_eq!(segment_count(&harness.disk), 1);
    harness.check();
}

/// Only a checkpoint proves that the last frame was synced.
#[test]
fn damage_below_a_requested_checkpoint_is_not_truncated() {
    for is_resting in [false, true] {
        let mut harness = filled_log();
        if is_resting {
            harness.log.close_idle_files();
        } else {
            harness.log.request_checkpoint();
        }
        let job = harness.log.next_job(NO_SYNC).expect("a checkpoint is due");
        assert_eq!(job.kind(), JobKind::Checkpoint);
        let _ = harness.log.complete(job.run());
        harness.log.request_checkpoint();
        assert!(harness.log.next_job(NO_SYNC).is_none(), "there is nothing more to cover");
        let Harness { disk, .. } = harness;
        disk.kill();
        disk.flip_bit(&files_with_suffix(&disk, ".log")[0], 500, 2);
        let (log, report) = open(&disk, &small_options()).expect("damage does not fail the open");
        assert_eq!((report.torn_tail, log.end_offset()), (None, Offset(1)));
        let read = log.reader().read(Offset(0), 1000, Offset(1), Residency::Any);
        assert_matches!(read, Err(ReadError::Corrupt { offset: Offset(0), .. }));
    }
}

/// The segment's own age and size would keep it for a week.
#[test]
fn retention_reaches_the_records_of_the_active_segment() {
    let mut harness =
        Harness::new(SimDisk::new(1), LogOptions { segment_age_ms: 604_800_000, ..small_options() });
    harness.commit_batch(new_batch(1, 300, 1, Timestamp(5)));
    let day = Duration::from_millis(86_400_000);
    harness.append(vec![new_batch(1, 300, 1, Timestamp(5))]).expect("room");
    harness.now.0 += 86_400_001;
    harness.log.retain(harness.now, Some(day), None);
    harness.run_all_jobs(SYNC);
    assert_eq!(
        harness.log.size_bytes(),
        harness.frames.iter().map(|frame| frame.bytes.len() as u64).sum::<u64>()
    );
    harness.commit();
    for _ in 0..3 {
        harness.log.retain(harness.now, Some(day), None);
        harness.run_all_jobs(SYNC);
    }
    assert_eq!((harness.log.start_offset(), harness.log.size_bytes()), (Offset(2), 0));
    let logs = files_with_suffix(&harness.disk, ".log").len();
    assert_eq!(logs, 1, "an empty segment stays, and is not sealed for its age");
    harness.commit_batch(new_batch(1, 300, 1, Timestamp(5)));
    harness.check();
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!(harness.log.start_offset(), Offset(2));
}

#[test]
fn retention_frees_a_disk_on_which_not_a_byte_is_left() {
    for appends in 4..8 {
        let mut harness = filled_log();
        for tag in 1..appends {
            harness.commit_batch(new_batch(1, 3000, tag, Timestamp(5)));
        }
        let size = 1 << 40;
        harness.disk.set_capacity(Some(size));
        let used = size - harness.disk.free_bytes(Path::new(DIR)).expect("healthy");
        harness.disk.set_capacity(Some(used));
        let refused = harness.append(vec![new_batch(1, 3000, 9, Timestamp(5))]).expect_err("it is full");
        assert_eq!(refused, AppendErrorKind::DiskFull);
        harness.log.retain(harness.now, None, Some(0));
        harness.run_all_jobs(NO_SYNC);
        assert_eq!(harness.log.start_offset(), Offset(u64::from(appends) - 1), "{appends} appends");
        harness.append(vec![new_batch(1, 3000, 9, Timestamp(5))]).expect("there is room again");
        harness.commit();
        harness.check();
        harness.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

#[test]
fn append_gets_disk_full_only_after_its_own_allocation_attempt() {
    let mut harness = filled_log();
    harness.disk.set_capacity(Some(0));
    harness.log.request_checkpoint();
    harness.run_all_jobs(NO_SYNC);
    harness.disk.set_capacity(None);
    harness.append(vec![new_batch(1, 3000, 2, Timestamp(5))]).expect("there is room by now");
    harness.disk.set_capacity(Some(0));
    let refused = harness.append(vec![new_batch(1, 3000, 2, Timestamp(5))]).expect_err("none any more");
    assert_eq!(refused, AppendErrorKind::DiskFull);
}

#[test]
fn a_lack_of_descriptors_is_survived() {
    let mut harness = filled_log();
    harness.disk.inject(Fault::FewDescriptors { count: 0 });
    for _ in 0..3 {
        let refused = harness.append(vec![new_batch(1, 3000, 2, Timestamp(5))]).expect_err("no new segment");
        assert!(matches!(refused, AppendErrorKind::Exhausted(_)) && refused.is_retriable(), "{refused}");
    }
    harness.disk.heal();
    harness.append(vec![new_batch(1, 3000, 2, Timestamp(5))]).expect("it is over");
    harness.commit();
    harness.disk.inject(Fault::FewDescriptors { count: 0 });
    harness.log.close_idle_files();
    let refused = harness.append(vec![new_batch(1, 10, 2, Timestamp(5))]).expect_err("it cannot be opened");
    assert_matches!(refused, AppendErrorKind::Exhausted(_), "{refused}");
    harness.log.retain(harness.now, None, Some(0));
    harness.run_all_jobs(NO_SYNC);
    assert_eq!(harness.log.poison_reason(), None);
    harness.disk.heal();
    harness.append(vec![new_batch(1, 10, 2, Timestamp(5))]).expect("it is over");
    harness.commit();
    harness.log.retain(harness.now, None, Some(0));
    harness.run_all_jobs(SYNC);
    assert_eq!(harness.log.start_offset(), Offset(1));
    harness.check();
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
}

#[test]
fn a_log_of_more_segments_than_descriptors_is_recovered() {
    let mut harness = filled_log();
    for tag in 1..12 {
        harness.commit_batch(new_batch(1, 3000, tag, Timestamp(5)));
    }
    harness.disk.kill();
    harness.disk.remove(&Path::new(DIR).join("checkpoint")).expect("there");
    harness.disk.inject(Fault::FewDescriptors { count: 5 });
    let report = harness.restart(|_| {});
    assert_eq!(report.frames_scanned, 12, "all of it");
    harness.commit_batch(new_batch(1, 10, 2, Timestamp(5)));
    harness.disk.take_trace();
    harness.log.request_checkpoint();
    harness.run_all_jobs(NO_SYNC);
    let is_index = |event: &Event| matches!(&event.operation, Operation::Create(path) if path.to_string_lossy().contains("index"));
    let written = harness.disk.take_trace().iter().filter(|event| is_index(event)).count();
    assert_eq!(written, 2, "those of the active segment; recovery wrote the others");
}

#[test]
fn a_recovery_rewrites_no_file_if_the_log_ends_at_its_checkpoint() {
    let mut harness = filled_log();
    harness.log.request_checkpoint();
    harness.run_all_jobs(SYNC);
    let before = harness.disk.counters();
    let report = harness.restart(SimDisk::kill);
    let after = harness.disk.counters();
    assert!(!report.was_clean);
    assert_eq!(after.writes - before.writes, 0);
    assert_eq!(after.syncs - before.syncs, 1, "only the active segment is synced");

    // A new leader epoch follows every start.
    harness.log.start_epoch(quire_protocol::ids::LeaderEpoch(harness.log.leader_epoch().0 + 1));
    harness.run_all_jobs(SYNC);
    assert_eq!(harness.disk.counters().syncs - after.syncs, 2, "the epochs and the checkpoint, but no index");
}

#[test]
fn a_log_that_was_recovered_at_its_checkpoint_takes_appends() {
    let mut harness = filled_log();
    harness.log.request_checkpoint();
    harness.run_all_jobs(SYNC);
    harness.restart(SimDisk::kill);
    harness.commit_batch(new_batch(1, 10, 2, Timestamp(5)));
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
}

#[test]
fn releasing_the_caches_costs_no_job_and_keeps_the_log_open() {
    let mut harness = filled_log();
    harness.commit_batch(new_batch(1, 10, 2, Timestamp(5)));
    harness.run_all_jobs(SYNC);
    harness.log.release_caches();
    assert!(harness.log.next_job(SYNC).is_none());
    harness.try_append(vec![new_batch(1, 10, 3, Timestamp(5))]).expect("the file is still open");
    harness.commit();
    harness.check();
}

#[test]
fn externally_truncated_segment_is_not_appended_to() {
    let mut harness = filled_log();
    harness.run_all_jobs(SYNC);
    harness.log.close_idle_files();
    let path = &files_with_suffix(&harness.disk, ".log")[0];
    harness.disk.remove(path).expect("there");
    let file = harness.disk.open(path, OpenMode::CreateNew).expect("room");
    file.write_at(0, &[IoSlice::new(&[1; 100])]).expect("room");
    let refused = harness.append(vec![new_batch(1, 10, 2, Timestamp(5))]).expect_err("there would be a hole");
    assert_matches!(refused, AppendErrorKind::Poisoned(_), "{refused}");
}

#[test]
fn a_checkpoint_that_recovery_had_no_room_for_is_written_on_request() {
    let mut harness = filled_log();
    harness.disk.set_capacity(Some(0));
    harness.restart(SimDisk::kill);
    harness.disk.set_capacity(None);
    harness.log.request_checkpoint();
    assert_eq!(harness.log.next_job(NO_SYNC).expect("a checkpoint is due").kind(), JobKind::Checkpoint);
}

/// A log under load always has a tail that is not durable. It asked for a snapshot after each append, and stored none of them.
#[test]
fn busy_log_takes_and_stores_one_producer_snapshot_per_checkpoint() {
    let options = LogOptions { segment_bytes: 1 << 20, checkpoint_interval_bytes: 10_000, ..small_options() };
    let mut harness = Harness::new(SimDisk::new(1), options);
    let mut snapshots = 0;
    for _ in 0..100 {
        let sync = harness.log.next_job(SYNC).map(Job::run);
        if let Some(done) = sync {
            let completed = harness.log.complete(done);
            harness.record_effects(&completed);
        }
        harness.append(vec![new_batch(1, 100, 1, Timestamp(5))]).expect("room");
        if harness.log.wants_producer_snapshot() {
            snapshots += 1;
            harness.log.set_producer_snapshot("known".into());
        }
        harness.run_all_jobs(NO_SYNC);
    }
    assert!((2..=4).contains(&snapshots), "{snapshots} snapshots for about 26,000 bytes");
    assert!(harness.log.reader().producers().expect("readable").is_some_and(|stored| stored.covers.0 > 50));
}

const MIB: u64 = 1 << 20;

/// A log with `sync = interval`: one synced record, then 24 unsynced ones of 1 MiB, nine to a segment.
fn log_with_sync_backlog(seed: u64) -> Harness {
    let options = LogOptions { segment_bytes: 10 * MIB, is_synced: false, ..small_options() };
    let mut harness = Harness::new(SimDisk::new(seed), options);
    for tag in 0..25 {
        harness.append(vec![new_batch(1, MIB as usize, tag, Timestamp(5))]).expect("room");
        if tag == 0 {
            harness.commit();
        }
    }
    harness
}

#[test]
fn large_sync_continues_in_pieces_until_everything_is_durable() {
    let mut harness = log_with_sync_backlog(1);
    let mut ends = Vec::new();
    harness.defer_next_job(SYNC);
    while !harness.out.is_empty() {
        let is_sync = harness.out[0].kind() == JobKind::Sync;
        harness.run_deferred_jobs();
        if is_sync {
            ends.push(harness.log.durable_end().0);
            harness.append(vec![new_batch(1, 10, 0, Timestamp(5))]).expect("appends go on");
        }
        harness.defer_next_job(NO_SYNC);
    }
    assert_eq!(ends, [1, 1, 9, 9, 9, 18, 18, 32]);
    assert_eq!(harness.log.unsynced_bytes(), harness.frames[32].bytes.len() as u64);
}

#[test]
fn power_loss_between_sync_pieces_keeps_durable_records() {
    for jobs in [1, 3, 4, 6] {
        let mut harness = log_with_sync_backlog(jobs);
        for _ in 0..jobs {
            // The second one is a checkpoint, once a segment is complete.
            harness.defer_next_job(SYNC);
            harness.defer_next_job(SYNC);
            harness.run_deferred_jobs();
        }
        harness.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

/// The kernel reports a lost write once, and the sync after the piece would succeed.
#[test]
fn a_piece_that_fails_poisons_the_log() {
    let mut harness = log_with_sync_backlog(1);
    harness.disk.inject(Fault::WriteBackFails { path: files_with_suffix(&harness.disk, ".log").remove(0) });
    assert!(harness.run_all_jobs(SYNC).poisoned.is_some());
    assert_eq!(harness.log.durable_end(), Offset(1));
}
