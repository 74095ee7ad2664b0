//! How compaction interacts with readers, files and truncation.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::harness::{self, DIR, NO_SYNC, SYNC, next_job};
use crate::keyed::{KeyedLog, eager_compaction, filled_log, keyed_record, uncompressed_batch};
use bytes::Bytes;
use quire_protocol::ids::Offset;
use quire_storage::disk::{Disk, DiskFile, OpenMode, SimDisk};
use quire_storage::{AppendErrorKind, Job, JobKind, Log, inspect};

/// A disk that runs a compaction's swap, and removes the file `first`, just before that file is opened.
#[derive(Debug)]
struct SwapsBeforeOpening {
    disk: SimDisk,
    first: PathBuf,
    then: Mutex<Option<Job>>,
}

impl Disk for SwapsBeforeOpening {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if path == self.first
            && let Some(swap) = self.then.lock().expect("healthy").take()
        {
            let _ = swap.run();
            self.disk.remove(path)?;
        }
        self.disk.open(path, mode)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }
}

#[test]
fn reader_continues_in_the_compacted_segments() {
    let mut log = filled_log(1, 3);
    let reader = log.log.reader();
    log.log.compact(log.now, &eager_compaction());
    // Run the swap job, but do not complete it yet.
    let done = next_job(&mut log.log, NO_SYNC, JobKind::Swap).run();
    assert_eq!(log.read_with(&reader).expect("intact").len(), 7);
    let last = log.records.iter().rev().find(|record| record.key == Some(7)).expect("written").timestamp;
    let found = reader.offset_at_time(last, log.log.end_offset()).expect("intact");
    assert_eq!(found.map(|(_, timestamp)| timestamp), Some(last));
    let _ = log.log.complete(done);
    log.check();
}

/// The swap happens after a reader has loaded the segment list and before it opens a segment.
#[test]
fn reader_retries_if_its_segment_is_replaced() {
    for is_by_time in [false, true] {
        let mut keyed = filled_log(1, 3);
        let last =
            keyed.records.iter().rev().find(|record| record.key == Some(7)).expect("written").timestamp;
        keyed.close();
        let (first, _) = keyed.first_segment();
        let disk = Arc::new(SwapsBeforeOpening { disk: keyed.disk.clone(), first, then: Mutex::default() });
        let opened =
            Log::open(disk.clone(), Path::new(DIR), harness::test_partition(), harness::small_options());
        let mut log = opened.expect("intact").0;
        log.compact(keyed.now, &eager_compaction());
        let swap = next_job(&mut log, NO_SYNC, JobKind::Swap);
        let reader = log.reader();
        *disk.then.lock().expect("healthy") = Some(swap);
        match is_by_time {
            true => {
                let found = reader.offset_at_time(last, log.end_offset()).expect("intact");
                assert_eq!(found.map(|(_, timestamp)| timestamp), Some(last));
            }
            false => assert_eq!(keyed.read_with(&reader).expect("intact").len(), 7),
        }
        assert!(disk.then.lock().expect("healthy").is_none(), "it was swapped meanwhile");
    }
}

/// Other jobs of the log do not wait for the removal.
#[test]
fn replaced_files_are_removed_concurrently_with_other_jobs() {
    for is_close in [false, true] {
        let mut log = filled_log(1, 3);
        let files = log.segment_count();
        log.log.compact(log.now, &eager_compaction());
        let swap = next_job(&mut log.log, NO_SYNC, JobKind::Swap);
        let _ = log.log.complete(swap.run());
        assert_eq!(log.segment_count(), files + 1, "they are still there");
        let removal = log.log.next_job(NO_SYNC).expect("due");
        assert_eq!(removal.kind(), JobKind::Compact);
        log.append(&uncompressed_batch(vec![keyed_record(1, 10)]));
        log.commit();
        assert_eq!(log.segment_count(), files + 1);
        assert!(log.log.is_compacting());
        log.out.push(removal);
        match is_close {
            true => log.close(),
            false => log.run_all_jobs(NO_SYNC),
        }
        assert!(!log.log.is_compacting());
        assert_eq!(log.segment_count(), 2);
        log.check();
    }
}

/// A clean open does not look for files that the manifest does not list.
#[test]
fn compaction_killed_after_a_clean_open_leaves_no_files() {
    for steps in 1..20 {
        let mut log = filled_log(1, 3);
        log.close();
        log.log.compact(log.now, &eager_compaction());
        for _ in 0..steps {
            log.defer_next_job(NO_SYNC);
            if log.out.iter().any(|job| job.kind() == JobKind::Swap) {
                assert!(steps > 2, "{steps} steps");
                return;
            }
            log.run_deferred_jobs();
        }
        log.restart(SimDisk::kill);
        let report = inspect::inspect(&log.disk, Path::new(DIR)).expect("a log");
        assert_eq!(report.unlisted, Vec::<String>::new(), "after {steps} steps");
    }
    panic!("it makes no progress");
}

/// An older release must reject the log instead of treating it as damaged.
#[test]
fn the_manifest_says_that_frames_are_compacted_before_the_first_is_written() {
    let mut log = filled_log(1, 3);
    log.compact_all();
    let frames: Vec<_> =
        log.log.reader().frames_since(Offset::ZERO).map(|frame| frame.expect("intact")).collect();
    assert!(frames.iter().any(|(header, _)| header.is_compacted));
    let mut follower = KeyedLog::new(2);
    for (header, frame) in frames {
        replicate_frame(&mut follower, frame);
        let version = follower.log_version();
        assert!(version == 2 || version == 1 && !header.is_compacted, "{version} with {header:?}");
    }
    assert_eq!(follower.log_version(), 2);
}

fn replicate_frame(follower: &mut KeyedLog, frame: Bytes) {
    while let Err(refused) = follower.log.append_frames(vec![frame.clone()]) {
        assert!(refused.kind == AppendErrorKind::NoSpaceYet.into());
        follower.run_all_jobs(NO_SYNC);
    }
}

fn follower_with(frames: &[Bytes]) -> KeyedLog {
    let mut follower = KeyedLog::new(2);
    frames.iter().for_each(|frame| replicate_frame(&mut follower, frame.clone()));
    follower.run_all_jobs(SYNC);
    follower
}

/// Truncating only the later record of a key loses the key, if compaction has removed the earlier one. With a
/// log start beyond the remaining frames, or with none remaining, the cut used to abort the process.
#[test]
fn truncation_inside_the_compacted_range_is_rejected() {
    for log_start in [0, 3, 40] {
        let mut log = filled_log(1, 4);
        log.compact_all();
        log.log.advance_log_start(Offset(log_start));
        log.run_all_jobs(NO_SYNC);
        let (frames, end) = (log.frames(), log.log.end_offset());
        for to in log_start..=end.0 {
            let mut cut = log.fork();
            cut.log.truncate(Offset(to));
            let completed = cut.log.run_jobs(NO_SYNC);
            assert!(completed.space && completed.poisoned.is_none());
            assert_eq!(
                (completed.is_cut_refused, completed.cut),
                match to == end.0 {
                    true => (false, Some(end)),
                    false => (true, None),
                }
            );
            assert_eq!((cut.frames().as_slice(), cut.log.end_offset()), (frames.as_slice(), end));
            cut.log.restart_at(Offset(to));
            assert_eq!(cut.log.run_jobs(NO_SYNC).cut, Some(Offset(to)));
        }
    }
}

#[test]
fn truncation_inside_the_range_compacted_by_the_leader_is_rejected() {
    let mut log = filled_log(1, 3);
    log.compact_all();
    let compacted_end = log.log.end_offset();
    for _ in 0..3 {
        log.append(&uncompressed_batch(vec![keyed_record(1, 40), keyed_record(2, 40)]));
    }
    log.commit();
    let frames = log.log.reader().frames_since(Offset::ZERO).map(|frame| frame.expect("intact"));
    let (headers, frames): (Vec<_>, Vec<_>) = frames.unzip();
    let flagged_end = headers.iter().rfind(|header| header.is_compacted).expect("one").next_offset();
    assert!(Offset::ZERO < flagged_end && flagged_end <= compacted_end);
    for to in 0..=log.log.end_offset().0 {
        let mut follower = follower_with(&frames);
        follower.log.truncate(Offset(to));
        let completed = follower.log.run_jobs(NO_SYNC);
        assert_eq!(completed.is_cut_refused, to < flagged_end.0, "at {to}");
        assert_eq!(completed.cut.is_some(), to >= flagged_end.0, "at {to}");
        // A leader compacts only committed records.
        let mut follower = follower_with(&frames);
        follower.log.set_high_watermark(log.log.end_offset());
        follower.log.truncate(Offset(to));
        assert_eq!(follower.log.run_jobs(NO_SYNC).is_cut_refused, to < log.log.end_offset().0, "at {to}");
    }
}

/// Even without compaction, the log start may lie inside a frame.
#[test]
fn truncation_of_the_frame_with_the_log_start_is_rejected() {
    for to in 4..12 {
        let mut log = KeyedLog::new(1);
        for _ in 0..3 {
            log.append(&uncompressed_batch(vec![keyed_record(1, 40); 5]));
        }
        log.commit();
        log.log.advance_log_start(Offset(4));
        log.run_all_jobs(NO_SYNC);
        log.log.truncate(Offset(to));
        let completed = log.log.run_jobs(NO_SYNC);
        assert_eq!(
            (completed.is_cut_refused, completed.cut),
            match to {
                4 => (true, None),
                _ => (false, Some(Offset(to / 5 * 5))),
            }
        );
    }
}
