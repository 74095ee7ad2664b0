//! Single scenarios, among them the faults that other brokers have had.

use std::assert_matches;
use std::path::Path;

use quire_protocol::batch::{self, HEADER_LEN, ProducerIdentity};
use quire_protocol::frame::{self, FrameSeed};
use quire_protocol::ids::{Offset, ProducerEpoch, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, OpenMode, SimDisk};
use quire_storage::inspect::{self, FindingKind};
use quire_storage::{AppendErrorKind, AppendFramesErrorKind, Log, ReadError, Residency};

use super::Batch::{self, Abort, Bridge, Commit, Plain, Records};
use super::{checked, consume, producer};
use crate::harness::{
    DIR, Harness, ModelFrame, SYNC, copy_to, files_with_suffix, open, small_options, split_frames,
    test_partition,
};

/// A log with one offset for each batch, all committed.
fn log_of(batches: &[Batch]) -> Harness {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    batches.iter().for_each(|batch| harness.commit_batch(batch.build(1)));
    harness
}

/// Returns where a committed read ends, and the first and marker offsets of the ranges that it lists.
fn read(log: &Log, from: u64, max_bytes: usize) -> (u64, Vec<(u64, u64)>) {
    let read = log.reader().read_committed(Offset(from), max_bytes, Offset::MAX, Residency::Any);
    let (slice, aborted) = read.expect("intact");
    (slice.next_offset.0, aborted.iter().map(|range| (range.first_offset.0, range.marker_offset.0)).collect())
}

fn checkpoint(harness: &mut Harness) {
    harness.log.request_checkpoint();
    harness.run_all_jobs(SYNC);
}

fn log_version(disk: &SimDisk) -> u16 {
    let mut version = [0; 2];
    let manifest = disk.open(&Path::new(DIR).join("manifest"), OpenMode::Read).expect("the log has segments");
    manifest.read_exact_at(12, &mut version).expect("intact");
    u16::from_le_bytes(version)
}

fn copy_snapshot(from: &SimDisk, to: &SimDisk) {
    let path = Path::new(DIR).join("transactions");
    let source = from.open(&path, OpenMode::Read).expect("it exists");
    let mut bytes = vec![0; source.len().expect("intact") as usize];
    source.read_exact_at(0, &mut bytes).expect("intact");
    to.remove(&path).expect("it exists");
    let copy = to.open(&path, OpenMode::CreateNew).expect("room");
    copy.write_at(0, &[std::io::IoSlice::new(&bytes)]).expect("room");
}

/// A follower that has copied the leader's frames from `start` on.
fn follower_of(leader: &Harness, start: u64) -> Harness {
    let mut follower = Harness::new(SimDisk::new(2), small_options());
    follower.log.restart_at(Offset(start));
    follower.log.run_jobs(SYNC);
    for frame in leader.frames.iter().filter(|frame| frame.header.base_offset.0 >= start) {
        while let Err(error) = follower.log.append_frames(vec![frame.bytes.clone().into()]) {
            assert_matches!(error.kind, AppendFramesErrorKind::Append(AppendErrorKind::NoSpaceYet));
            follower.log.run_jobs(SYNC);
        }
    }
    follower.log.run_jobs(SYNC);
    follower.log.set_high_watermark(follower.log.end_offset());
    follower
}

/// The frame after compaction has removed all its records.
fn emptied(frame: &ModelFrame) -> ModelFrame {
    let mut batch = frame.bytes[frame::HEADER_LEN..][..HEADER_LEN].to_vec();
    batch[8..12].copy_from_slice(&(HEADER_LEN as i32 - 12).to_be_bytes());
    batch[HEADER_LEN - 4..].fill(0);
    batch::seal(&mut batch);
    let header = frame.header.compacted(FrameSeed::new(test_partition()), &checked(&batch).header, &batch);
    ModelFrame::new(header, batch)
}

/// Redpanda served the record at the last stable offset (redpanda#3036).
#[test]
fn the_last_stable_offset_is_exclusive_also_at_zero() {
    let harness = log_of(&[Records(1), Plain]);
    assert_eq!((harness.log.last_stable_offset(), harness.log.high_watermark()), (Offset(0), Offset(2)));
    assert_eq!(read(&harness.log, 0, 9999), (0, vec![]));
    let reader = harness.log.reader();
    assert!(reader.has_open_transaction(producer(1)));
    assert!(!reader.has_open_transaction(ProducerIdentity { epoch: ProducerEpoch(2), ..producer(1) }));
}

#[test]
fn a_marker_counts_once_it_is_committed_also_after_a_restart() {
    let mut harness = log_of(&[Plain, Records(1), Plain]);
    harness.append(vec![Abort(1).build(1)]).expect("room");
    harness.run_all_jobs(SYNC);
    assert_eq!(harness.log.last_stable_offset(), Offset(1));
    checkpoint(&mut harness);
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
    assert_eq!((harness.log.last_stable_offset(), harness.log.high_watermark()), (Offset(1), Offset(3)));
    assert_eq!(harness.log.reader().open_transactions(), []);
    harness.commit();
    assert_eq!(read(&harness.log, 0, 9999), (4, vec![(1, 3)]));
}

/// Bufstream hid records when it filtered under a size limit (Jepsen's report on Bufstream 0.1.0).
#[test]
fn a_read_of_only_aborted_batches_advances() {
    let harness = log_of(&[Records(1), Records(1), Abort(1), Records(1), Commit(1)]);
    assert_eq!(read(&harness.log, 0, 1), (1, vec![(0, 2)]));
    assert_eq!(consume(&harness.log.reader(), Offset(0), 1), [3]);
}

/// A client needs the range of an abort marker at which its fetch starts (platformatic/kafka#391).
#[test]
fn a_read_from_an_abort_marker_lists_its_range_by_first_offset() {
    let harness = log_of(&[Records(1), Records(2), Abort(2), Abort(1)]);
    assert_eq!(read(&harness.log, 2, 9999), (4, vec![(0, 3), (1, 2)]));
}

/// A range whose marker is gone or precedes the fetch makes clients drop later commits (redpanda#7819, redpanda#7081).
#[test]
fn a_range_is_listed_only_with_its_records_or_its_marker() {
    let mut leader = log_of(&[Records(1), Records(1), Abort(1), Records(1), Commit(1), Records(1)]);
    for at in [1, 5] {
        leader.frames[at] = emptied(&leader.frames[at]);
    }
    let harness = follower_of(&leader, 0);
    assert_eq!(read(&harness.log, 1, 1), (2, vec![]));
    assert_eq!(read(&harness.log, 3, 9999), (6, vec![]), "an empty batch opens no transaction");
}

#[test]
fn a_cut_marker_reopens_its_transaction_also_below_the_snapshot() {
    let mut harness = log_of(&[Plain, Records(1), Plain, Abort(1)]);
    checkpoint(&mut harness);
    harness.log.truncate(Offset(3));
    harness.log.run_jobs(SYNC);
    (harness.durable_end, harness.frames) = (Offset(3), harness.frames[..3].to_vec());
    assert_eq!(harness.log.last_stable_offset(), Offset(1));
    harness.commit_batch(Commit(1).build(1));
    harness.commit_batch(Plain.build(1));
    harness.restart(SimDisk::kill);
    harness.commit();
    assert_eq!(consume(&harness.log.reader(), Offset(0), 9999), [0, 1, 2, 4]);
}

#[test]
fn only_logs_with_transactions_get_a_new_version_and_new_files() {
    let mut leader = log_of(&[Plain]);
    checkpoint(&mut leader);
    assert_eq!((log_version(&leader.disk), files_with_suffix(&leader.disk, "transactions").len()), (1, 0));
    assert!(!leader.log.reader().has_transactions());
    let refused = leader.try_append(vec![Abort(1).build(1)]).expect_err("the manifest comes first");
    assert_matches!(refused.kind, AppendErrorKind::NoSpaceYet);
    leader.commit_batch(Abort(1).build(1));
    assert!(leader.log.reader().has_transactions());
    let mut follower = follower_of(&leader, 0);
    assert_eq!((log_version(&leader.disk), log_version(&follower.disk)), (4, 4));
    follower.log.restart_at(Offset(9));
    follower.log.run_jobs(SYNC);
    assert_eq!(
        (log_version(&follower.disk), files_with_suffix(&follower.disk, "transactions").len()),
        (1, 0)
    );
}

#[test]
fn retention_and_trims_stop_at_the_last_stable_offset() {
    let mut harness = log_of(&[&[Plain; 15][..], &[Records(1)], &[Plain; 30]].concat());
    harness.log.retain(Timestamp(1), None, Some(0));
    harness.run_all_jobs(SYNC);
    assert!((1..=15).contains(&harness.log.start_offset().0));
    for trim in [Log::delete_before, Log::advance_log_start] {
        trim(&mut harness.log, Offset(40));
        harness.run_all_jobs(SYNC);
        assert_eq!(harness.log.start_offset(), Offset(15));
    }
    harness.commit_batch(Commit(1).build(1));
    harness.log.delete_before(Offset(40));
    assert_eq!(harness.run_all_jobs(SYNC).log_start, Some(Offset(40)));
}

#[test]
fn a_replica_that_starts_inside_an_aborted_transaction_hides_its_rest() {
    let mut leader = log_of(&[Records(1), Plain, Records(1), Abort(1), Records(1), Commit(1)]);
    leader.log.delete_before(Offset(1));
    leader.run_all_jobs(SYNC);
    let follower = follower_of(&leader, 1);
    assert_eq!(read(&follower.log, 1, 9999), (6, vec![(2, 3)]));
    for log in [&leader.log, &follower.log] {
        assert_eq!(consume(&log.reader(), Offset(1), 9999), [1, 4]);
    }
}

#[test]
fn old_ranges_move_to_files_that_are_rebuilt_and_deleted_with_the_log() {
    let mut harness = log_of(&[Records(1), Abort(1)].repeat(20));
    checkpoint(&mut harness);
    let blocks = files_with_suffix(&harness.disk, ".aborted");
    assert_eq!(blocks.len(), 10);
    let reader = harness.log.reader();
    let resident =
        || reader.read_committed(Offset(36), 1, Offset::MAX, Residency::Resident).map(|read| read.1.len());
    assert!(reader.read(Offset(36), 1, Offset::MAX, Residency::Resident).is_ok());
    assert_matches!(resident(), Err(ReadError::NotResident), "the range has left memory");
    read(&harness.log, 36, 1);
    assert_eq!(resident().expect("its block is cached"), 1);

    harness.disk.remove(&blocks[0]).expect("it exists");
    harness.disk.flip_bit(&blocks[1], 50, 0);
    assert_eq!(consume(&reader, Offset(0), 1), [0_u64; 0]);
    harness.commit_batch(Plain.build(1));
    checkpoint(&mut harness);
    assert_eq!(files_with_suffix(&harness.disk, ".aborted"), blocks);

    harness.log.delete_before(Offset(32));
    harness.commit_batch(Plain.build(1));
    harness.commit_batch(Plain.build(1));
    checkpoint(&mut harness);
    assert_eq!(files_with_suffix(&harness.disk, ".aborted"), blocks[8..]);
}

#[test]
fn damage_that_hides_the_state_fails_committed_reads() {
    let harness = log_of(&[Plain, Records(1), Abort(1), Plain]);
    let (disk, marker_at) = (harness.disk, harness.frames[0].bytes.len() + harness.frames[1].bytes.len());
    harness.log.close().expect("room");
    disk.flip_bit(&files_with_suffix(&disk, ".log")[0], marker_at as u64 + 150, 0);
    let (log, report) = open(&disk, &small_options()).expect("the manifest is intact");
    assert_eq!((report.corruption, read(&log, 3, 9999)), (None, (4, vec![])), "the snapshot has the state");

    disk.remove(&Path::new(DIR).join("transactions")).expect("it exists");
    let (log, report) = open(&disk, &small_options()).expect("the manifest is intact");
    assert!(log.is_corrupt() && report.is_suspect && log.last_stable_offset() <= Offset(1));
    let read = log.reader().read_committed(Offset(3), 9999, Offset::MAX, Residency::Any);
    assert_matches!(read, Err(ReadError::Corrupt { .. }));
}

/// A backup of a running broker had the segments from before a deletion, and the snapshot from after it. It served aborted records.
#[test]
fn a_snapshot_that_has_dropped_the_ranges_of_listed_segments_is_rebuilt() {
    let [mut backup, mut running] = [(); 2].map(|()| log_of(&[Records(1), Abort(1), Plain]));
    running.log.delete_before(Offset(2));
    for harness in [&mut backup, &mut running] {
        harness.run_all_jobs(SYNC);
        harness.commit_batch(Plain.build(1));
        checkpoint(harness);
    }
    copy_snapshot(&running.disk, &backup.disk);
    backup.restart(SimDisk::kill);
    assert_eq!(consume(&backup.log.reader(), Offset(0), 9999), [2, 3]);
}

#[test]
fn verification_finds_an_intact_snapshot_that_contradicts_the_frames() {
    let (aborted, committed) = ([Plain, Records(1), Abort(1)], [Plain, Records(1), Commit(1)]);
    let open = [Plain, Records(1), Plain];
    let cases = [
        (aborted, committed, "is aborted, but not listed so"),
        (committed, aborted, "is committed, but listed as aborted"),
        (open, committed, "is open, but not listed so"),
        (committed, open, "is listed as open, but is not"),
    ];
    for (frames, indexed, what) in cases {
        let [mut harness, mut other] = [log_of(&frames), log_of(&indexed)];
        checkpoint(&mut harness);
        checkpoint(&mut other);
        let (disk, path) = (&harness.disk, Path::new(DIR).join("transactions"));
        let verify = || inspect::verify(disk, Path::new(DIR), None).expect("there is a log");
        assert_eq!(verify().finding, None);

        copy_snapshot(&other.disk, disk);
        assert!(!verify().is_intact());
        let finding = verify().finding.expect("it is not intact");
        assert_eq!((finding.kind, finding.offset), (FindingKind::WrongIndex, Offset(1)));
        assert_eq!(finding.what, format!("the transaction of producer 1 {what}"));
        disk.remove(&path).expect("it exists");
        assert_eq!(verify().finding, None);
    }
}

#[test]
fn a_log_with_a_missing_or_short_segment_opens_corrupt_and_a_reset_repairs_it() {
    for (segment, is_missing) in [(0, true), (1, true), (0, false), (1, false)] {
        let mut harness = log_of(&[Records(1), Plain, Abort(1)].repeat(15));
        checkpoint(&mut harness);
        let (disk, dir) = (&harness.disk, Path::new(DIR));
        disk.kill();
        let path = &files_with_suffix(disk, ".log")[segment];
        disk.remove(&dir.join("transactions")).and_then(|()| disk.remove(path)).expect("both exist");
        if !is_missing {
            disk.open(path, OpenMode::CreateNew).expect("room");
        }
        let (mut log, _) = open(disk, &small_options()).expect("the manifest is intact");
        assert!(log.is_corrupt());
        let read = |log: &Log| log.reader().read_committed(Offset(45), 1, Offset::MAX, Residency::Any);
        assert_matches!(read(&log), Err(ReadError::Corrupt { .. }));
        log.restart_at(Offset(45));
        log.run_jobs(SYNC);
        assert!(read(&log).is_ok() && log.last_stable_offset() == Offset(45));
    }
}

#[test]
fn an_open_reads_no_frames_before_the_snapshot_and_stores_a_rebuilt_one() {
    let mut harness = log_of(&[Records(1), Abort(1)].repeat(20));
    checkpoint(&mut harness);
    harness.disk.remove(&Path::new(DIR).join("transactions")).expect("it exists");
    harness.restart(SimDisk::kill);
    harness.run_all_jobs(SYNC);
    harness.disk.kill();
    let path = files_with_suffix(&harness.disk, ".log").remove(0);
    harness.disk.flip_bit(&path, 200, 0);
    let (log, report) = open(&harness.disk, &small_options()).expect("the manifest is intact");
    assert_eq!((report.corruption, read(&log, 38, 1)), (None, (39, vec![(38, 39)])));
}

#[test]
fn a_concurrent_reader_never_receives_an_aborted_record() {
    let mut harness = log_of(&[Plain]);
    let reader = harness.log.reader();
    std::thread::scope(|scope| {
        let owner = scope.spawn(|| {
            for round in 0..300 {
                harness.commit_batch(Records(1).build(1));
                harness.commit_batch(Abort(1).build(1));
                if round % 4 == 0 {
                    harness.log.delete_before(harness.log.end_offset());
                }
            }
        });
        while !owner.is_finished() {
            match reader.read_committed(reader.log_start(), 9999, Offset::MAX, Residency::Any) {
                Ok((slice, aborted)) => {
                    let frames = split_frames(&slice.frames.concat());
                    for offset in
                        frames.iter().map(|frame| frame.header.base_offset).filter(|at| at.0 % 2 == 1)
                    {
                        assert!(
                            aborted.iter().any(|range| range.first_offset == offset),
                            "{offset} is not listed"
                        );
                    }
                }
                Err(error) => assert_matches!(error, ReadError::OutOfRange { .. }, "{error}"),
            }
        }
    });
}

#[test]
fn a_cut_has_the_transactions_that_are_open_at_the_high_watermark() {
    let leader = log_of(&[Records(1), Records(2), Abort(1), Records(1), Commit(2), Commit(1)]);
    let mut follower = Harness::new(SimDisk::new(2), small_options());
    for frame in &leader.frames {
        while let Err(error) = follower.log.append_frames(vec![frame.bytes.clone().into()]) {
            assert_matches!(error.kind, AppendFramesErrorKind::Append(AppendErrorKind::NoSpaceYet));
            follower.log.run_jobs(SYNC);
        }
    }
    let expected: [&[u64]; 7] = [&[], &[0], &[0, 1], &[1], &[1, 3], &[3], &[]];
    for (end, open) in (0..).map(Offset).zip(expected) {
        follower.log.set_high_watermark(end);
        let cut = follower.log.reader().cut().expect("intact");
        assert_eq!(Vec::from_iter(cut.open.iter().map(|it| it.first_offset.0)), open, "at {end}");
        assert_eq!((cut.end, cut.stable_end()), (end, follower.log.last_stable_offset()));
    }
}

/// Seed 0x351ac47dd: a standby's restore point lay inside a bridge, and committed reads never reached the last stable offset.
#[test]
fn a_committed_read_reaches_a_stable_limit_inside_a_bridge() {
    let mut harness = log_of(&[]);
    let context = harness.context();
    let log = &mut harness.log;
    for batch in [Records(1).build(1), Commit(1).build(1), Bridge(10).build(0), Plain.build(3)] {
        copy_to(log, &batch.bytes, context);
    }
    log.run_jobs(SYNC);
    log.set_high_watermark(Offset(15));

    log.limit_stable_offset(Some(Offset(7)));
    assert_eq!(read(log, 2, 9999), (7, vec![]));
    assert_eq!(read(log, 5, 9999), (7, vec![]));

    log.limit_stable_offset(Some(Offset(13)));
    assert_eq!(read(log, 7, 9999), (12, vec![]));
    assert_eq!(read(log, 12, 9999), (12, vec![]), "a batch with records is never skipped");
}
