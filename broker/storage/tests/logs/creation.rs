//! A log is created once and durably. If it disappears, opening it fails instead of yielding an empty log.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, OpenMode, Operation, SimDisk, Survival};
use quire_storage::inspect::{self, FileState, FindingKind, InspectError};
use quire_storage::{Log, OpenError, RecoveryReport, remove_log, small_file};

use crate::harness::{self, DIR, Harness, new_batch, open, read_all, small_options, test_partition};

const MANIFEST_FILE: &str = "manifest";

fn marker_name() -> String {
    format!("unwritten-{}", test_partition())
}

fn file_names(disk: &SimDisk) -> Vec<String> {
    disk.list(Path::new(DIR)).expect("there")
}

fn create_empty_file(disk: &SimDisk, name: &str) {
    drop(disk.open(&Path::new(DIR).join(name), OpenMode::CreateNew).expect("new"));
}

fn remove_file(disk: &SimDisk, name: &str) {
    disk.remove(&Path::new(DIR).join(name)).expect("there");
}

/// A log with one record, not closed.
fn disk_with_one_record(seed: u64) -> SimDisk {
    let mut harness = Harness::new(SimDisk::new(seed), small_options());
    harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));
    harness.disk.kill();
    harness.disk
}

fn open_existing(disk: &SimDisk) -> Result<(Log, RecoveryReport), OpenError> {
    Log::open_existing(Arc::new(disk.clone()), Path::new(DIR), test_partition(), small_options())
}

fn lose_power(disk: &SimDisk) {
    disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
}

#[test]
fn vanished_log_is_not_recreated() {
    let disk = SimDisk::new(1);
    let error = open_existing(&disk).expect_err("nothing is there");
    assert_matches!(&error, OpenError::Missing { directory } if directory == Path::new(DIR), "{error}");
    assert!(error.to_string().contains(DIR), "{error}");
    assert!(disk.list(Path::new(DIR)).is_err(), "looking for it creates nothing");
    let mut harness = Harness::new(disk, small_options());
    harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));
    let Harness { disk, log, .. } = harness;
    log.close().expect("healthy");
    open_existing(&disk).expect("it is there");
    remove_log(&disk, Path::new(DIR)).expect("closed");
    assert_matches!(open_existing(&disk), Err(OpenError::Missing { .. }));
}

#[test]
fn a_new_log_is_durable_before_anything_is_appended_to_it() {
    let disk = SimDisk::new(2);
    open(&disk, &small_options()).expect("an empty disk");
    lose_power(&disk);
    for _ in 0..2 {
        let (log, report) = open_existing(&disk).expect("its creation survived");
        assert!(report.was_clean && report.removed.is_empty(), "{report:?}");
        log.close().expect("healthy");
    }
    assert_eq!(disk.list(Path::new(DIR)).expect("there"), [marker_name()], "an idle log is one file");
    let marker = disk.open(&Path::new(DIR).join(marker_name()), OpenMode::Read).expect("there");
    assert!(marker.is_empty().expect("open"), "and takes no block");
}

/// A process that dies while creating a log leaves directory entries that are visible but not durable.
#[test]
fn a_creation_that_was_interrupted_is_made_durable_by_the_next_open() {
    for operations in 0.. {
        let disk = SimDisk::new(operations);
        disk.inject(Fault::StopsAfter { operations });
        let opened = open(&disk, &small_options());
        let is_complete = !disk.is_stopped();
        drop(opened);
        disk.kill();
        let (log, _) = open(&disk, &small_options()).expect("creation can be repeated");
        let mut harness = Harness { log, disk, ..Harness::new(SimDisk::new(0), small_options()) };
        harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));
        lose_power(&harness.disk);
        let (log, _) = open_existing(&harness.disk).unwrap_or_else(|error| panic!("{operations}: {error}"));
        assert_eq!(log.end_offset(), Offset(1));
        read_all(&log.reader(), Offset(0), Offset(1)).expect("what was acknowledged");
        if is_complete {
            break;
        }
    }
}

/// The program that placed the log, such as a restore, may not have synced the parent directories.
#[test]
fn recovery_makes_the_names_above_the_log_durable() {
    let mut harness = Harness::new(SimDisk::new(3), small_options());
    harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));
    harness.disk.take_trace();
    harness.restart(SimDisk::kill);
    let events = harness.disk.take_trace();
    for dir in Path::new(DIR).ancestors() {
        let is_synced = events.iter().any(|event| event.operation == Operation::SyncDir(dir.to_owned()));
        assert!(is_synced, "{}", dir.display());
    }
}

/// Stops the first append's job at each operation, and loses power in many ways. The log must open with every
/// acknowledged record, and never without its manifest once it has a record.
#[test]
fn log_opens_after_a_stop_during_its_first_roll() {
    let (mut new_logs, mut rolled_logs) = (0, 0);
    for operations in 0.. {
        let disk = SimDisk::new(operations);
        let mut harness = Harness::new(disk.clone(), small_options());
        disk.inject(Fault::StopsAfter { operations });
        let appended = harness.append(vec![new_batch(1, 100, 1, Timestamp(5))]);
        let is_complete = appended.is_ok() && {
            harness.commit();
            !disk.is_stopped()
        };
        for seed in 0..60 {
            let disk = disk.fork(seed);
            disk.crash(&CrashOptions::default());
            let context = format!("after {operations} operations, seed {seed}: {:?}", file_names(&disk));
            let (log, report) = open_existing(&disk).unwrap_or_else(|error| panic!("{context}: {error}"));
            assert!(log.end_offset() >= harness.durable_end, "{context}: {report:?}");
            let has = |name: &str| file_names(&disk).iter().any(|other| other == name);
            assert!(has(MANIFEST_FILE) != has(&marker_name()), "{context}: now {:?}", file_names(&disk));
            assert!(has(MANIFEST_FILE) || log.end_offset() == Offset::ZERO, "{context}");
            let is_new = has(&marker_name());
            drop(log);
            disk.kill();
            if is_new {
                assert_eq!(file_names(&disk), [marker_name()], "{context}: what was begun is removed");
                new_logs += 1;
                continue;
            }
            rolled_logs += 1;
            lose_power(&disk);
            remove_file(&disk, MANIFEST_FILE);
            let error = open_existing(&disk).expect_err("its manifest is lost");
            assert_matches!(
                error,
                OpenError::ManifestMissing { .. } | OpenError::Missing { .. },
                "{context}"
            );
        }
        if is_complete {
            assert!(operations > 10, "the first append does {operations} operations");
            assert!(new_logs > 0 && rolled_logs > 0, "{new_logs} {rolled_logs}");
            return;
        }
    }
}

/// The previous process was killed at any point while creating the first segment.
#[test]
fn next_process_repeats_an_interrupted_first_roll() {
    for operations in 0..20 {
        let disk = SimDisk::new(operations);
        let mut harness = Harness::new(disk.clone(), small_options());
        disk.inject(Fault::StopsAfter { operations });
        let _ = harness.append(vec![new_batch(1, 100, 1, Timestamp(5))]);
        disk.kill();
        let (log, _) = open_existing(&disk).unwrap_or_else(|error| panic!("{operations}: {error}"));
        let mut harness = Harness { log, disk, ..Harness::new(SimDisk::new(0), small_options()) };
        harness.durable_end = harness.log.durable_end();
        let before = harness.log.end_offset();
        harness.log.append(Vec::new(), harness.context()).expect("nothing to do");
        let mut batches = vec![new_batch(1, 100, 2, Timestamp(6))];
        while let Err(refused) = harness.log.append(batches, harness.context()) {
            assert!(refused.kind.is_retriable(), "{operations}: {}", refused.kind);
            batches = refused.batches;
            harness.log.run_jobs(harness::NO_SYNC);
        }
        harness.log.run_jobs(harness::SYNC);
        lose_power(&harness.disk);
        let (log, _) = open_existing(&harness.disk).unwrap_or_else(|error| panic!("{operations}: {error}"));
        assert_eq!(log.end_offset(), Offset(before.0 + 1), "{operations}");
        read_all(&log.reader(), Offset(0), log.end_offset()).expect("what was acknowledged");
        assert!(!file_names(&harness.disk).contains(&marker_name()), "{operations}");
    }
}

#[test]
fn unwritten_marker_does_not_hide_existing_records() {
    let disk = disk_with_one_record(4);
    remove_file(&disk, MANIFEST_FILE);
    create_empty_file(&disk, &marker_name());
    assert_matches!(open_existing(&disk), Err(OpenError::ManifestMissing { .. }));
    assert_matches!(open(&disk, &small_options()), Err(OpenError::ManifestMissing { .. }));
    assert_eq!(inspect::inspect(&disk, Path::new(DIR)).expect("readable").manifest, FileState::Missing);
    // The same without the segment: the checkpoint shows that the log was written.
    let disk = disk_with_one_record(5);
    open(&disk, &small_options()).expect("recovered").0.close().expect("healthy");
    for name in file_names(&disk).iter().filter(|name| *name != "checkpoint") {
        remove_file(&disk, name);
    }
    create_empty_file(&disk, &marker_name());
    assert_matches!(open_existing(&disk), Err(OpenError::ManifestMissing { .. }));
}

/// Files from a file server or an operator say nothing about a log's history.
#[test]
fn a_stray_file_beside_the_marker_is_left_alone() {
    let disk = SimDisk::new(12);
    open(&disk, &small_options()).expect("an empty disk");
    create_empty_file(&disk, ".nfs0001");
    let (log, report) = open_existing(&disk).expect("it was never written");
    assert!(report.was_clean && report.removed.is_empty(), "{report:?}");
    assert_eq!(log.end_offset(), Offset::ZERO);
    assert_eq!(file_names(&disk), [".nfs0001".to_owned(), marker_name()]);
}

#[test]
fn manifest_overrides_and_removes_the_unwritten_marker() {
    let disk = disk_with_one_record(6);
    create_empty_file(&disk, &marker_name());
    disk.sync_dir(Path::new(DIR)).expect("healthy");
    let (log, _) = open_existing(&disk).expect("it has its manifest");
    assert_eq!(log.end_offset(), Offset(1));
    drop(log);
    lose_power(&disk);
    assert!(!file_names(&disk).contains(&marker_name()), "durably");
}

/// Directories that were swapped, or restored to the wrong place.
#[test]
fn marker_of_another_partition_is_rejected() {
    let disk = SimDisk::new(7);
    open(&disk, &small_options()).expect("an empty disk");
    let mut other = test_partition();
    other.partition.0 += 1;
    for open in [Log::open, Log::open_existing] {
        let opened = open(Arc::new(disk.clone()), Path::new(DIR), other, small_options());
        assert_matches!(opened, Err(OpenError::WrongPartition { .. }));
    }
    let report = inspect::verify(&disk, Path::new(DIR), Some(other)).expect("readable");
    let finding = report.finding.expect("it is another's");
    assert_eq!((finding.kind, finding.file_name), (FindingKind::Unusable, marker_name()));
}

/// Ten thousand idle logs are opened at each start.
#[test]
fn a_log_that_was_never_written_is_opened_without_touching_the_disk() {
    let disk = SimDisk::new(8);
    open(&disk, &small_options()).expect("an empty disk");
    disk.take_trace();
    let (log, report) = open_existing(&disk).expect("there");
    assert!(report.was_clean);
    log.close().expect("nothing to do");
    assert_eq!(disk.take_trace(), [], "neither to open it nor to close it");
}

/// Older releases created a log with an empty manifest.
#[test]
fn empty_log_of_an_older_release_opens_and_accepts_records() {
    let disk = SimDisk::new(9);
    disk.create_dir_all(Path::new(DIR)).expect("an empty disk");
    let format = small_file::Format { magic: *b"QMAN", version: 1, body_len_max: 100 };
    let mut body = vec![1, 0];
    body.extend_from_slice(test_partition().topic.as_bytes());
    body.extend_from_slice(&test_partition().partition.0.to_le_bytes());
    body.extend_from_slice(&[0; 16]);
    small_file::replace(&disk, Path::new(DIR), MANIFEST_FILE, format, &body).expect("room");
    let (log, report) = open_existing(&disk).expect("it was created");
    assert!(report.was_clean && file_names(&disk) == [MANIFEST_FILE]);
    let mut harness = Harness { log, disk, ..Harness::new(SimDisk::new(0), small_options()) };
    harness.commit_batch(new_batch(1, 100, 1, Timestamp(5)));
    let report = harness.restart(SimDisk::kill);
    assert_eq!((report.corruption, harness.log.end_offset()), (None, Offset(1)));
}

#[test]
fn a_log_that_was_never_written_is_shown_as_such() {
    let disk = SimDisk::new(10);
    open(&disk, &small_options()).expect("an empty disk");
    let report = inspect::inspect(&disk, Path::new(DIR)).expect("there is a log");
    assert!(report.is_unwritten && report.partition == Some(test_partition()), "{report:?}");
    let verified = inspect::verify(&disk, Path::new(DIR), Some(test_partition())).expect("there is a log");
    assert!(verified.is_intact() && verified.finding.is_none() && verified.frames == 0, "{verified:?}");
    remove_file(&disk, &marker_name());
    assert_matches!(inspect::inspect(&disk, Path::new(DIR)), Err(InspectError::NoLog(_)));
    let written = inspect::inspect(&disk_with_one_record(11), Path::new(DIR)).expect("there is a log");
    assert!(!written.is_unwritten && written.manifest.is_intact());
}
