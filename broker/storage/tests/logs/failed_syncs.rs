//! After a failed sync, a log continues in new files. Some file systems silently lose writes to the old ones.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Fault, SimDisk, Survival};
use quire_storage::{AppendErrorKind, Log, LogOptions, OpenError, ResourceShortage};

use crate::harness::{
    DIR, Harness, NO_SYNC, SYNC, files_with_suffix, new_batch, open, read_all, scaled_rounds, small_options,
    test_partition,
};

const LOSE_UNSYNCED: CrashOptions = CrashOptions { data: Survival::Nothing, names: Survival::Nothing };

/// Options with segments large enough to be allocated in several steps.
fn large_segment_options() -> LogOptions {
    LogOptions { segment_bytes: 1 << 20, checkpoint_interval_bytes: 200_000, ..small_options() }
}

/// A log with committed records, followed by some whose sync hit a full disk.
fn log_with_failed_sync(seed: u64) -> Harness {
    log_and_synced_bytes(seed).0
}

fn log_and_synced_bytes(seed: u64) -> (Harness, u64) {
    let mut harness = Harness::new(SimDisk::new(seed), large_segment_options());
    for tag in 0..6 {
        harness.commit_batch(new_batch(2, 7_000, tag, Timestamp(5)));
    }
    let synced_bytes = harness.log.size_bytes();
    harness
        .append(vec![new_batch(2, 7_000, 6, Timestamp(5)), new_batch(1, 9_000, 7, Timestamp(5))])
        .expect("room");
    harness.disk.set_full_when_synced(true);
    harness.run_all_jobs(SYNC);
    assert_eq!(harness.log.poisoning_shortage(), Some(ResourceShortage::Space));
    (harness, synced_bytes)
}

fn make_unreadable(harness: &Harness, position: u64) {
    let path = files_with_suffix(&harness.disk, ".log").remove(0);
    harness.disk.inject(Fault::ReadFails { path, range: position..position + 4096 });
}

/// Appends, loses power, and checks that the synced records survive.
fn check_accepts_appends(harness: &mut Harness) {
    for tag in 0..4 {
        harness.commit_batch(new_batch(3, 9_000, 0x80 | tag, Timestamp(9)));
    }
    let end = harness.end();
    harness.restart(|disk| disk.crash(&LOSE_UNSYNCED));
    assert_eq!(harness.end(), end);
}

#[test]
fn unsynced_frames_are_copied_to_new_files_after_a_failed_sync() {
    for seed in 0..20 {
        let mut harness = log_with_failed_sync(seed);
        let (durable, end, before) =
            (harness.durable_end, harness.end(), files_with_suffix(&harness.disk, ".log"));
        harness.disk.set_full_when_synced(false);
        let report = harness.open_failed();
        assert!(report.suspicion.has_lost_writes && durable < end);
        assert_eq!(harness.end(), end, "all of it was in memory");
        harness.disk.take_trace();
        check_accepts_appends(&mut harness);
        let is_old = |path: &Path| before.iter().any(|old| old == path);
        let written = harness.disk.take_trace();
        let written = written.iter().filter_map(|event| match &event.operation {
            quire_storage::disk::Operation::Write(path, _) => Some(path),
            _ => None,
        });
        assert_eq!(written.filter(|path| is_old(path)).count(), 0, "nothing more goes into the old files");
    }
}

#[test]
fn frames_evicted_after_a_failed_sync_are_truncated_and_synced_ones_stay() {
    for seed in 0..20 {
        let mut harness = log_with_failed_sync(seed);
        harness.disk.set_full_when_synced(false);
        harness.disk.drop_caches();
        harness.open_failed();
        check_accepts_appends(&mut harness);
    }
}

/// ext4 can return EIO for evicted pages whose write-back failed. That kept the log from opening until the next mount.
#[test]
fn unreadable_pages_after_the_synced_records_are_truncated() {
    // At the first unsynced frame, in its header, in its batch, in the second frame, and in the space after that.
    for (distance, kept) in [(0, 0), (9, 0), (5_000, 0), (20_000, 2), (24_000, 3)] {
        for was_read_only in [false, true] {
            let (mut harness, synced_bytes) = log_and_synced_bytes(distance);
            if was_read_only {
                let (mut log, _) = harness.try_open_failed().expect("it can be read");
                assert!(log.is_poisoned());
                log.adopt_readers(&harness.log.reader());
            }
            let synced_end = harness.durable_end;
            make_unreadable(&harness, synced_bytes + distance);
            harness.disk.set_full_when_synced(false);
            let report = harness.open_failed();
            assert_eq!(harness.end().since(synced_end), kept, "unreadable after {distance} bytes");
            assert_eq!(report.torn_tail.and_then(|torn| torn.suspicion), None);
            check_accepts_appends(&mut harness);
        }
    }
}

#[test]
fn unreadable_synced_records_fail_the_open_and_are_kept() {
    for distance in [1, 5_000, 50_000] {
        let (mut harness, synced_bytes) = log_and_synced_bytes(distance);
        let (end, files) = (harness.end(), files_with_suffix(&harness.disk, ".log"));
        make_unreadable(&harness, synced_bytes - distance);
        harness.disk.set_full_when_synced(false);
        assert_matches!(harness.try_open_failed(), Err(OpenError::Io { operation: "scanning", .. }));
        assert_eq!(files_with_suffix(&harness.disk, ".log"), files);
        harness.disk.heal();
        harness.open_failed();
        assert_eq!(harness.end(), end);
    }
}

/// The disk was too full to store the suspicion, too.
#[test]
fn failed_sync_is_detected_after_a_restart() {
    for seed in 0..20 {
        let mut harness = log_with_failed_sync(seed);
        harness.disk.kill();
        harness.disk.set_full_when_synced(false);
        let report = harness.restart(|_| ());
        assert!(report.suspicion.has_lost_writes);
        check_accepts_appends(&mut harness);
    }
}

#[test]
fn a_failed_log_without_room_for_new_files_is_read_and_not_written() {
    let mut harness = log_with_failed_sync(1);
    let (committed, durable, before) =
        (harness.log.high_watermark(), harness.durable_end, files_with_suffix(&harness.disk, ".log"));
    for stop in [SimDisk::kill, |disk: &SimDisk| disk.crash(&CrashOptions::default()), SimDisk::kill] {
        stop(&harness.disk);
        let (mut log, report) = open(&harness.disk, &harness.options).expect("it can be read");
        if !report.suspicion.has_lost_writes {
            // After a power loss, reads show only what the device has.
            continue;
        }
        assert_eq!(log.poisoning_shortage(), Some(ResourceShortage::Space));
        assert!(log.durable_end() <= durable && log.end_offset() >= durable);
        assert!(log.high_watermark() > Offset::ZERO && log.high_watermark() <= committed);
        read_all(&log.reader(), Offset::ZERO, log.high_watermark()).expect("what is committed is served");
        assert!(log.next_job(SYNC).is_none(), "nothing is changed");
        assert_eq!(files_with_suffix(&harness.disk, ".log"), before);
    }
    harness.disk.set_full_when_synced(false);
    harness.open_failed();
    check_accepts_appends(&mut harness);
}

/// Reopening may be interrupted anywhere, by a kill or a power loss.
#[test]
fn a_stop_at_every_operation_while_a_failed_log_is_opened_loses_nothing_durable() {
    for operations in 0.. {
        let mut went_through = false;
        for variant in 0..6 {
            let mut harness = log_with_failed_sync(variant);
            harness.disk.set_full_when_synced(false);
            harness.disk.inject(Fault::StopsAfter { operations });
            let disk = Arc::new(harness.disk.clone());
            let opened =
                Log::reopen_after_failure(disk, Path::new(DIR), test_partition(), harness.options.clone());
            went_through = !harness.disk.is_stopped();
            drop(opened);
            match variant % 2 {
                0 => harness.restart(SimDisk::kill),
                _ => harness.restart(|disk| disk.crash(&CrashOptions::default())),
            };
            check_accepts_appends(&mut harness);
        }
        if went_through {
            assert!(operations > 10, "it takes {operations} operations");
            return;
        }
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// Runs a log through random kills, power losses, and syncs that hit a full disk. Returns how often it reopened a failed log.
fn run_with_random_faults(seed: u64) -> u32 {
    let mut reopened = 0;
    let mut random = Random(seed);
    let mut harness = Harness::new(SimDisk::new(seed), large_segment_options());
    for tag in 0..30 {
        let is_full = random.below(4) == 0;
        harness.disk.set_full_when_synced(is_full);
        let len = 1 + random.below(30_000) as usize;
        match harness.append(vec![new_batch(1, len, tag, Timestamp(5)), new_batch(2, 50, tag, Timestamp(5))])
        {
            Ok(()) | Err(AppendErrorKind::Poisoned(_) | AppendErrorKind::DiskFull) => {}
            Err(other) => panic!("{other}"),
        }
        match random.below(5) {
            0 => drop(harness.run_all_jobs(NO_SYNC)),
            _ => harness.commit(),
        }
        harness.disk.set_full_when_synced(false);
        match (harness.log.is_poisoned(), random.below(8)) {
            (_, 0) => drop(harness.restart(|disk| disk.crash(&CrashOptions::default()))),
            (_, 1) => drop(harness.restart(SimDisk::kill)),
            (true, _) => {
                harness.open_failed();
                reopened += 1;
            }
            (false, _) => {}
        }
    }
    harness.restart(|disk| disk.crash(&LOSE_UNSYNCED));
    reopened
}

#[test]
fn a_log_whose_syncs_fail_for_a_lack_of_space_loses_nothing_durable() {
    let reopened: u32 = (0..u64::from(scaled_rounds(60))).map(run_with_random_faults).sum();
    assert!(reopened > 0, "no sync fails");
}

#[cfg(feature = "mutants")]
#[test]
fn reusing_files_after_a_failed_sync_is_detected() {
    quire_storage::mutant::keep_failed_files(true);
    let noticed = (0..500).find(|seed| std::panic::catch_unwind(|| run_with_random_faults(*seed)).is_err());
    quire_storage::mutant::keep_failed_files(false);
    println!("noticed after {noticed:?}");
    assert!(noticed.is_some(), "not detected in 500 runs");
}
