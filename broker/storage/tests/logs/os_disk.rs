//! Logs on real files: maps, concurrent readers, and disk usage.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quire_protocol::frame::{FrameHeader, FrameSeed};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::OsDisk;
use quire_storage::inspect::{self, FindingKind};
use quire_storage::{Log, LogOptions, LogReader, NewBatch, ReadAhead, ReadError, RecoveryReport, Residency};

use crate::harness::{NO_SYNC, SYNC, append_to, context, new_batch, read_all, split_frames, test_partition};

fn open(dir: &Path, segment_bytes: u64) -> (Log, RecoveryReport) {
    let options = LogOptions { segment_bytes, ..LogOptions::default() };
    Log::open(Arc::new(OsDisk), &dir.join("log"), test_partition(), options).expect("a healthy disk")
}

fn append(log: &mut Log, batches: Vec<NewBatch>) -> Vec<FrameHeader> {
    let context = context(log, LeaderEpoch(0), Timestamp(1000));
    append_to(log, batches, context)
}

fn commit(log: &mut Log) {
    log.run_jobs(SYNC);
    log.set_high_watermark(log.durable_end());
}

fn file_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir.join("log")).expect("there");
    entries.map(|entry| entry.and_then(|entry| entry.metadata()).expect("there").len()).sum()
}

#[test]
fn recent_reads_are_zero_copy_and_old_ones_need_a_blocking_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = open(dir.path(), 1 << 20);
    for tag in 0..40 {
        append(&mut log, vec![new_batch(4, 20_000, tag, Timestamp(5))]);
    }
    commit(&mut log);
    let reader = log.reader();
    let end = log.end_offset();
    let slice = reader.read(Offset(5), 300_000, end, Residency::Resident).expect("just written");
    let again = reader.read(Offset(5), 300_000, end, Residency::Resident).expect("just written");
    assert_eq!(slice.frames[0].as_ptr(), again.frames[0].as_ptr(), "both are the map");
    assert_eq!(split_frames(&slice.frames[0])[0].header.base_offset, Offset(4));
    let all = read_all(&reader, Offset::ZERO, end).expect("intact");
    log.close().expect("healthy");
    let (log, report) = open(dir.path(), 1 << 20);
    assert!(report.was_clean);
    let reader = log.reader();
    let refused = reader.read(Offset(5), 300_000, end, Residency::Resident).expect_err("may be anywhere");
    assert_matches!(refused, ReadError::NotResident);
    assert_eq!(read_all(&reader, Offset::ZERO, end).expect("intact"), all);
    // Once a blocking read has opened the file, its pages are found in the page cache.
    reader.read(Offset(5), 300_000, end, Residency::Any).expect("intact");
    let slice = reader.read(Offset(5), 300_000, end, Residency::Resident).expect("in the page cache");
    let again = reader.read(Offset(5), 300_000, end, Residency::Resident).expect("in the page cache");
    assert_eq!(slice.frames[0].as_ptr(), again.frames[0].as_ptr(), "both are the map");
}

#[test]
fn readers_follow_the_writer_through_rolls_and_never_see_a_mixed_frame() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = open(dir.path(), 256 * 1024);
    let is_done = Arc::new(AtomicBool::new(false));
    let readers: Vec<_> = (0..3)
        .map(|_| {
            let (reader, is_done) = (log.reader(), Arc::clone(&is_done));
            thread::spawn(move || tail_log(&reader, &is_done))
        })
        .collect();
    for tag in 0..1500u32 {
        append(
            &mut log,
            vec![new_batch(1 + tag as usize % 5, 300 + tag as usize % 700, tag as u8, Timestamp(5))],
        );
        if tag % 8 == 0 {
            commit(&mut log);
        }
    }
    commit(&mut log);
    is_done.store(true, Ordering::Release);
    for reader in readers {
        assert_eq!(reader.join().expect("no panic"), log.end_offset());
    }
}

/// Reads until the writer is done and the log is exhausted, and returns the end offset.
fn tail_log(reader: &LogReader, is_done: &AtomicBool) -> Offset {
    let seed = FrameSeed::new(test_partition());
    let (mut next, mut chain) = (Offset::ZERO, None);
    loop {
        let was_done = is_done.load(Ordering::Acquire);
        let slice = reader.read(next, 64 * 1024, reader.high_watermark(), Residency::Any).expect("intact");
        for frame in slice.frames.iter().flat_map(|bytes| split_frames(bytes)) {
            let header = FrameHeader::check(seed, &frame.bytes).expect("intact");
            assert_eq!(header.base_offset, next);
            if let Some(previous) = chain {
                assert_eq!(header.chain, header.chain_after(&previous, &frame.bytes[88..]));
            }
            (next, chain) = (header.next_offset(), Some(header.chain));
        }
        assert_eq!(next, slice.next_offset);
        if was_done && slice.bytes == 0 {
            return next;
        }
    }
}

#[test]
fn slice_outlives_its_deleted_segment_and_the_next_read_is_out_of_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = open(dir.path(), 64 * 1024);
    for tag in 0..40 {
        append(&mut log, vec![new_batch(1, 10_000, tag, Timestamp(5))]);
        commit(&mut log);
    }
    let reader = log.reader();
    let slice = reader.read(Offset::ZERO, 30_000, log.end_offset(), Residency::Any).expect("there");
    let before = slice.frames.concat();
    log.retain(Timestamp(1000), None, Some(100_000));
    log.run_jobs(NO_SYNC);
    assert!(log.start_offset() > Offset(10) && log.size_bytes() <= 100_000 + 64 * 1024);
    assert_eq!(slice.frames.concat(), before);
    let refused = reader.read(Offset::ZERO, 30_000, log.end_offset(), Residency::Any).expect_err("gone");
    assert_matches!(refused, ReadError::OutOfRange { log_start, .. } if log_start == log.start_offset());
    read_all(&reader, log.start_offset(), log.end_offset()).expect("the rest is there");
    let start = log.start_offset();
    log.close().expect("healthy");
    assert_eq!(open(dir.path(), 64 * 1024).0.start_offset(), start);
}

#[test]
fn an_empty_or_small_log_takes_little_space() {
    let dir = tempfile::tempdir().expect("a directory");
    let (log, report) = open(dir.path(), 1 << 27);
    assert!(report.was_clean && file_bytes(dir.path()) < 1000);
    drop(log);
    let (mut log, _) = open(dir.path(), 1 << 27);
    append(&mut log, vec![new_batch(1, 100, 1, Timestamp(5))]);
    commit(&mut log);
    log.run_jobs(SYNC);
    assert!(file_bytes(dir.path()) < 100_000, "{} bytes", file_bytes(dir.path()));
    for tag in 0..20 {
        append(&mut log, vec![new_batch(1, 100_000, tag, Timestamp(5))]);
        commit(&mut log);
    }
    assert!(file_bytes(dir.path()) < 3 * log.size_bytes(), "{} bytes", file_bytes(dir.path()));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn idle_log_holds_no_descriptor_and_no_map() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = open(dir.path(), 1 << 20);
    append(&mut log, vec![new_batch(1, 100, 1, Timestamp(5))]);
    commit(&mut log);
    read_all(&log.reader(), Offset::ZERO, log.end_offset()).expect("intact");
    assert!(count_open_handles(dir.path()) > 0);
    log.close_idle_files();
    assert_eq!(count_open_handles(dir.path()), 0);
    append(&mut log, vec![new_batch(1, 100, 2, Timestamp(5))]);
    commit(&mut log);
    assert_eq!(split_frames(&read_all(&log.reader(), Offset::ZERO, Offset(2)).expect("intact")).len(), 2);
    log.close().expect("healthy");
    let (log, _) = open(dir.path(), 1 << 20);
    assert_eq!(count_open_handles(dir.path()), 0);
    drop(log);
}

/// Counts this process's descriptors and maps of files under `dir`.
fn count_open_handles(dir: &Path) -> usize {
    let descriptors = std::fs::read_dir("/proc/self/fd").expect("Linux");
    let open = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let maps = std::fs::read_to_string("/proc/self/maps").expect("Linux");
    let dir = dir.to_str().expect("UTF-8");
    open.filter(|path| path.starts_with(dir)).count() + maps.lines().filter(|line| line.contains(dir)).count()
}

fn segment_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("log")).expect("there");
    let paths = entries.map(|entry| entry.expect("listed").path());
    let mut logs: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect();
    logs.sort();
    logs
}

fn truncate(path: &Path, len: u64) {
    let file = std::fs::File::options().write(true).open(path).expect("there");
    file.set_len(len).expect("it can be cut");
}

#[test]
fn a_log_that_is_shorter_than_its_marker_or_its_checkpoint_says_is_damaged() {
    for is_marked in [true, false] {
        for cut in [0, 1] {
            let dir = tempfile::tempdir().expect("a directory");
            let (mut log, _) = open(dir.path(), 1 << 20);
            let header = append(&mut log, vec![new_batch(4, 200, 1, Timestamp(5))])[0];
            append(&mut log, vec![new_batch(4, 200, 2, Timestamp(5))]);
            commit(&mut log);
            log.close().expect("a healthy disk");
            let clean = dir.path().join("log/clean");
            if !is_marked {
                std::fs::remove_file(clean).expect("there");
            }
            let position = header.frame_len() as u64 * cut;
            truncate(&segment_files(dir.path())[0], position);
            let report = inspect::verify(&OsDisk, &dir.path().join("log"), None).expect("readable");
            assert!(!report.is_intact());
            let finding = report.finding.expect("damaged");
            assert_eq!((finding.kind, finding.position), (FindingKind::Corruption, position));
            assert_eq!((finding.offset, finding.intact_from), (Offset(4 * cut), Some(Offset(8))));
        }
    }
}

#[test]
fn intact_prefix_of_a_truncated_segment_file_is_served() {
    for has_index in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut log, _) = open(dir.path(), 200_000);
        let mut headers = Vec::new();
        for tag in 0..60 {
            headers.extend(append(&mut log, vec![new_batch(2, 5_000, tag, Timestamp(5))]));
            commit(&mut log);
        }
        let end = log.end_offset();
        log.close().expect("a healthy disk");
        let first = &segment_files(dir.path())[0];
        let len = 100_000;
        truncate(first, len);
        if !has_index {
            std::fs::remove_file(first.with_extension("index")).expect("there");
        }
        let mut intact = Offset::ZERO;
        let mut bytes = 0;
        for header in &headers {
            bytes += header.frame_len() as u64;
            if bytes > len {
                break;
            }
            intact = header.next_offset();
        }
        let (log, _) = open(dir.path(), 200_000);
        let reader = log.reader();
        let served = read_all(&reader, Offset::ZERO, intact).expect("the file has it");
        assert_eq!(split_frames(&served).len() as u64 * 2, intact.0);
        let error = reader.read(intact, 100_000, end, Residency::Any).expect_err("cut off");
        assert_matches!(
            &error, ReadError::Corrupt { offset, position, .. }
            if *offset == intact && *position <= len,
            "{error}"
        );
        let behind = Offset(end.0 - 2);
        assert!(!read_all(&reader, behind, end).expect("the other segments are whole").is_empty());
    }
}

#[test]
fn the_latest_append_is_damaged_if_its_file_was_cut_before_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut log, _) = open(dir.path(), 1 << 20);
    append(&mut log, vec![new_batch(2, 100_000, 0, Timestamp(5))]);
    append(&mut log, vec![new_batch(2, 200, 1, Timestamp(5))]);
    commit(&mut log);
    truncate(&segment_files(dir.path())[0], 100);
    let read = log.reader().read(Offset(2), 100_000, log.end_offset(), Residency::Any);
    assert_matches!(read, Err(ReadError::Corrupt { offset: Offset(2), .. }));
}

/// A log of three segments, opened when nothing of it was in the page cache.
struct UncachedLog {
    dir: tempfile::TempDir,
    log: Log,
    /// Length of each frame, which has one record.
    frame_len: u64,
    /// The first offset of the second segment.
    second: Offset,
}

impl UncachedLog {
    const SEGMENT_BYTES: u64 = 4 << 20;

    fn new() -> UncachedLog {
        // Use the target directory, because /tmp may not be backed by a disk.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let (mut log, _) = open(dir.path(), UncachedLog::SEGMENT_BYTES);
        let frame_len = append(&mut log, vec![new_batch(1, 50_000, 1, Timestamp(5))])[0].frame_len() as u64;
        let second = Offset(UncachedLog::SEGMENT_BYTES / frame_len);
        while log.end_offset().0 <= 2 * second.0 {
            append(&mut log, vec![new_batch(1, 50_000, 1, Timestamp(5))]);
            commit(&mut log);
        }
        log.close().expect("a healthy disk");
        assert_eq!(segment_files(dir.path()).len(), 3);
        let (log, report) = open(dir.path(), UncachedLog::SEGMENT_BYTES);
        assert!(report.was_clean);
        let cold = UncachedLog { dir, log, frame_len, second };
        cold.evict_page_cache();
        cold
    }

    fn evict_page_cache(&self) {
        for path in segment_files(self.dir.path()) {
            let file = std::fs::File::open(path).expect("there");
            file.sync_all().expect("a healthy disk");
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("the advice is valid");
        }
    }

    /// Returns a log with its first segment open, and three uncached offsets: in its middle, at its end, and
    /// in the next segment. Pages that the kernel keeps briefly stay mapped, so this retries with a new log.
    fn with_first_segment_opened() -> (UncachedLog, [Offset; 3]) {
        for _ in 0..20 {
            let cold = UncachedLog::new();
            // This read may bring more into the page cache than it returns.
            cold.read(Offset(0), Residency::Any).expect("intact");
            cold.evict_page_cache();
            let offsets = [Offset(cold.second.0 / 2), Offset(cold.second.0 - 1), cold.second];
            let is_out = |offset: &Offset| {
                matches!(cold.read(*offset, Residency::Resident), Err(ReadError::NotResident))
            };
            if offsets.iter().all(is_out) {
                return (cold, offsets);
            }
        }
        panic!("what was taken out of memory is always there");
    }

    fn read(&self, from: Offset, residency: Residency) -> Result<(), ReadError> {
        let slice =
            self.log.reader().read(from, self.frame_len as usize, self.log.end_offset(), residency)?;
        assert_eq!((slice.bytes as u64, slice.next_offset), (self.frame_len, Offset(from.0 + 1)));
        Ok(())
    }

    /// Waits until the frame at `from` is in the page cache.
    fn await_resident(&self, from: Offset) {
        let start = Instant::now();
        while let Err(error) = self.read(from, Residency::Resident) {
            assert_matches!(error, ReadError::NotResident, "{error}");
            assert!(start.elapsed() < Duration::from_secs(20), "offset {from} was not read ahead");
            thread::yield_now();
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs fadvise to empty the page cache")]
fn read_ahead_caches_data_across_segments() {
    let (cold, offsets) = UncachedLog::with_first_segment_opened();
    let middle = offsets[0];
    let due = ReadAhead::due_at(middle);
    assert!(due.is_due(middle));
    let requested = cold.log.reader().read_ahead(middle, due).expect("healthy").expect("nothing is recent");
    assert!(!requested.is_due(middle), "this much was requested");
    assert!(requested.is_due(cold.log.end_offset()), "and no more");
    for offset in offsets {
        cold.await_resident(offset);
    }
}

#[test]
fn read_ahead_stops_at_recent_data() {
    let mut cold = UncachedLog::new();
    let end = cold.log.end_offset();
    let ask = |log: &Log, from| log.reader().read_ahead(from, ReadAhead::due_at(from)).expect("healthy");
    assert_eq!(ask(&cold.log, end), None, "nothing is there yet");
    append(&mut cold.log, vec![new_batch(1, 50_000, 1, Timestamp(5))]);
    assert_eq!(ask(&cold.log, end), None, "just written");
    assert!(ask(&cold.log, Offset(0)).is_some());
}

#[test]
fn damage_that_comes_from_the_disk_is_found() {
    let cold = UncachedLog::new();
    let damaged = Offset(cold.second.0 / 2);
    let path = &segment_files(cold.dir.path())[0];
    let file = std::fs::File::options().write(true).open(path).expect("there");
    let position = damaged.0 * cold.frame_len + 40_000;
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", position).expect("room");
    cold.evict_page_cache();
    let reader = cold.log.reader();
    reader.read_ahead(Offset(0), ReadAhead::due_at(Offset(0))).expect("nothing is looked at yet");
    cold.read(Offset(damaged.0 - 1), Residency::Any).expect("intact");
    let error = cold.read(damaged, Residency::Any).expect_err("damaged");
    assert_matches!(error, ReadError::Corrupt { offset, .. } if offset == damaged, "{error}");
    cold.read(Offset(damaged.0 + 1), Residency::Any).expect("intact");
}

#[test]
fn missing_segment_is_corruption_for_reads_and_read_ahead() {
    let cold = UncachedLog::new();
    std::fs::remove_file(&segment_files(cold.dir.path())[1]).expect("there");
    let error = cold.read(cold.second, Residency::Any).expect_err("missing");
    assert_matches!(&error, ReadError::Corrupt { offset, .. } if *offset == cold.second, "{error}");
    let ahead = cold.log.reader().read_ahead(Offset(0), ReadAhead::due_at(Offset(0)));
    assert_matches!(&ahead, Err(ReadError::Corrupt { offset, .. }) if *offset == cold.second);
    cold.read(Offset(cold.second.0 - 1), Residency::Any).expect("the first is there");
}
