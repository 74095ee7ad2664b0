//! The bounds on the index's work and size, and single situations that random histories rarely reach.

use std::assert_matches;
use std::path::Path;

use quire_protocol::batch::{Compression, Record};
use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Disk, Fault, SimDisk, Survival};
use quire_storage::{Job, JobKind, KeyLookupError, Log, LogOptions, inspect, remove_log};

use super::{
    ALL, assert_matches_scan, batch_of, indexed_options, read_files, read_history, read_index_files,
    restore_files, restore_log,
};
use crate::harness::{DIR, Harness, NO_SYNC, SYNC, append_to, context, files_with_suffix, next_job, open};
use crate::keyed::eager_compaction;

const NOW: Timestamp = Timestamp(1000);

fn new_log(options: &LogOptions) -> (SimDisk, Log) {
    let Harness { disk, log, .. } = Harness::new(SimDisk::new(1), options.clone());
    (disk, log)
}

/// Appends one batch of ten records, whose keys are their offsets modulo `keys`, after `prefix`.
fn append_ten(log: &mut Log, prefix: &str, keys: u64) {
    let first = log.end_offset().0;
    let record = |offset: u64| Record::new(format!("{prefix}{}", offset % keys), offset.to_string());
    let at = context(log, LeaderEpoch(0), NOW);
    append_to(log, vec![batch_of((first..first + 10).map(record), Compression::None)], at);
}

fn commit_records(log: &mut Log, count: u64, prefix: &str, keys: u64) {
    for _ in 0..count / 10 {
        append_ten(log, prefix, keys);
        log.run_jobs(SYNC);
        log.set_high_watermark(log.durable_end());
    }
    log.run_jobs(SYNC);
}

fn compact_log(log: &mut Log) {
    log.retain(Timestamp(1_000_000), None, None);
    log.run_jobs(SYNC);
    log.compact(NOW, &eager_compaction());
    log.run_jobs(SYNC);
}

fn index_bytes(disk: &SimDisk) -> usize {
    read_index_files(disk).iter().map(|(_, bytes)| bytes.len()).sum()
}

fn last_offset(log: &Log, key: &str) -> Result<Option<u64>, KeyLookupError> {
    Ok(log.reader().last_record_of_key(key.as_bytes(), Offset::MAX)?.map(|record| record.offset.0))
}

#[test]
fn a_log_without_the_setting_has_no_index_jobs_and_no_files() {
    let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..indexed_options(4) });
    for _ in 0..30 {
        append_ten(&mut log, "k", 7);
        log.close_idle_files();
        while let Some(job) = log.next_job(SYNC) {
            assert!(![JobKind::IndexKeys, JobKind::BuildKeyIndex].contains(&job.kind()));
            log.complete(job.run());
        }
    }
    assert_eq!(index_bytes(&disk), 0);
    assert_matches!(last_offset(&log, "k1"), Err(KeyLookupError::Disabled));
}

#[test]
fn files_stay_few_and_merges_in_steps_keep_every_entry() {
    let (disk, mut log) = new_log(&indexed_options(16));
    commit_records(&mut log, 6000, "k", 5);
    assert!((1..=12).contains(&read_index_files(&disk).len()));
    assert!((6000 * 15..6000 * 17).contains(&index_bytes(&disk)));
    assert_matches_scan(&log.reader());
}

#[test]
fn a_lookup_reads_only_the_frame_of_its_record() {
    let options = LogOptions { segment_bytes: 1 << 20, ..indexed_options(64) };
    let (disk, mut log) = new_log(&options);
    commit_records(&mut log, 2000, "k", 2000);
    // The first lookup indexes the records that no job has seen.
    (0..20).for_each(|_| append_ten(&mut log, "new", 10));
    assert_eq!(last_offset(&log, "new3").expect("indexed"), Some(2193));
    let path = files_with_suffix(&disk, ".log").remove(0);
    disk.inject(Fault::ReadFails { path, range: 20_000..1 << 20 });
    assert_eq!(last_offset(&log, "k3").expect("it needs only the first frame"), Some(3));
    assert_eq!(last_offset(&log, "absent").expect("it needs no frame"), None);
    assert_matches!(last_offset(&log, "new3"), Err(KeyLookupError::Read(_)));
}

#[test]
fn a_lookup_far_ahead_of_the_jobs_reports_a_build() {
    let options = LogOptions { segment_bytes: 1 << 20, ..indexed_options(8) };
    let (_, mut log) = new_log(&options);
    commit_records(&mut log, 10, "k", 7);
    (0..30).for_each(|_| append_ten(&mut log, "k", 7));
    assert_matches!(last_offset(&log, "k0"), Err(KeyLookupError::Building { .. }));
    log.run_jobs(NO_SYNC);
    assert_matches_scan(&log.reader());
}

#[test]
fn an_existing_log_is_indexed_in_paced_steps_while_new_records_are_found() {
    let options = indexed_options(16);
    let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..options.clone() });
    commit_records(&mut log, 3000, "k", 100);
    log.set_options(options.clone());
    let step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
    // Appends, syncs and the indexing of new records do not wait for the step.
    commit_records(&mut log, 200, "new", 10);
    assert_eq!(last_offset(&log, "new9").expect("above the gap"), Some(3199));
    assert_matches!(last_offset(&log, "k1"), Err(KeyLookupError::Building { indexed_to: Offset::ZERO }));

    let mut paced_bytes = step.paced_bytes();
    log.complete(step.run());
    while let Some(job) = log.next_job(SYNC) {
        paced_bytes += job.paced_bytes();
        log.complete(job.run());
    }
    assert!(paced_bytes >= log.size_bytes() * 3 / 4, "{paced_bytes}");
    assert_matches_scan(&log.reader());

    log.set_options(LogOptions { has_key_index: false, ..options });
    log.run_jobs(SYNC);
    assert_eq!(index_bytes(&disk), 0);
}

#[test]
fn a_stop_does_not_wait_for_a_build_and_the_next_open_continues_it() {
    let options = indexed_options(16);
    let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..options.clone() });
    commit_records(&mut log, 3000, "k", 100);
    log.set_options(options.clone());
    for _ in 0..20 {
        let step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
        log.complete(step.run());
    }
    let queued = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
    log.stop_key_indexing();
    assert_eq!(queued.paced_bytes(), 0);
    log.complete(queued.run());
    assert!(log.next_job(SYNC).is_none());
    log.close().expect("no job is running");

    let (mut log, _) = open(&disk, &options).expect("intact");
    assert_matches!(last_offset(&log, "absent"), Err(KeyLookupError::Building { indexed_to: Offset(400) }));
    log.run_jobs(SYNC);
    assert_matches_scan(&log.reader());
}

#[test]
fn the_index_shrinks_with_retention_and_with_compaction() {
    let (disk, mut log) = new_log(&indexed_options(16));
    commit_records(&mut log, 5200, "k", 20);
    log.advance_log_start(Offset(4000));
    log.run_jobs(SYNC);
    assert!(index_bytes(&disk) < 1200 * 2 * 17, "{}", index_bytes(&disk));
    assert_matches_scan(&log.reader());

    compact_log(&mut log);
    assert!(index_bytes(&disk) < 100 * 17, "{}", index_bytes(&disk));
    assert_eq!(read_history(&log.reader(), b"k3", ALL, 1000).expect("indexed").len(), 1);
    assert_matches_scan(&log.reader());
}

#[test]
fn an_idle_log_writes_its_entries_and_holds_no_descriptor() {
    let (disk, mut log) = new_log(&indexed_options(1024));
    commit_records(&mut log, 500, "k", 20);
    assert_eq!(index_bytes(&disk), 0);
    for _ in 0..2 {
        log.close_idle_files();
        log.run_jobs(SYNC);
    }
    assert!(index_bytes(&disk) > 500 * 16);
    assert_eq!(last_offset(&log, "absent").expect("indexed"), None);
    log.close_idle_files();
    assert!(log.next_job(SYNC).is_none());
    disk.inject(Fault::FewDescriptors { count: 1 });
    disk.list(Path::new(DIR)).expect("the only descriptor is free");

    // A lack of descriptors is not damage.
    let files = read_index_files(&disk);
    disk.inject(Fault::FewDescriptors { count: 0 });
    assert_matches!(last_offset(&log, "absent"), Err(KeyLookupError::Building { .. }));
    disk.heal();
    log.run_jobs(SYNC);
    assert_eq!(read_index_files(&disk), files);
}

#[test]
fn the_tools_and_the_next_open_accept_the_files_and_deleting_the_log_deletes_them() {
    let options = indexed_options(64);
    let (disk, mut log) = new_log(&options);
    commit_records(&mut log, 1000, "k", 20);
    log.close().expect("no job is running");
    let files = read_index_files(&disk);
    assert_eq!(inspect::inspect(&disk, Path::new(DIR)).expect("a log").unlisted, Vec::<String>::new());
    assert!(inspect::verify(&disk, Path::new(DIR), None).expect("a log").is_intact());

    let (log, report) = open(&disk, &options).expect("intact");
    assert!(report.was_clean && report.removed.is_empty());
    // Both lookups work before any job has run.
    assert_matches_scan(&log.reader());
    log.close().expect("no job is running");
    assert_eq!(read_index_files(&disk), files);
    remove_log(&disk, Path::new(DIR)).expect("removable");
    assert!(disk.list(Path::new(DIR)).is_err());
}

#[test]
fn files_of_records_that_were_truncated_are_not_used_when_they_come_back() {
    let options = indexed_options(16);
    let (disk, mut log) = new_log(&options);
    commit_records(&mut log, 400, "old", 20);
    let backup = read_index_files(&disk);
    log.truncate(Offset(100));
    log.run_jobs(SYNC);
    commit_records(&mut log, 400, "new", 20);
    log.close().expect("no job is running");
    read_index_files(&disk).iter().for_each(|(path, _)| disk.remove(path).expect("listed"));
    restore_files(&disk, &backup);
    let (mut log, _) = open(&disk, &options).expect("intact");
    log.run_jobs(SYNC);
    assert_matches_scan(&log.reader());
}

/// A follower indexes a compacted copy, loses it, and fetches the same chain with all its records from another leader.
#[test]
fn a_log_that_is_fetched_again_with_more_records_is_indexed_again() {
    let options = indexed_options(4);
    let (_, mut leader) = new_log(&options);
    commit_records(&mut leader, 100, "k", 30);
    let frames_of =
        |log: &Log| Vec::from_iter(log.reader().frames_since(Offset::ZERO).map(|it| it.expect("intact").1));
    let whole = frames_of(&leader);
    compact_log(&mut leader);
    // The jobs of the index are held back, because they would delete the old files on their own.
    let fetch = |log: &mut Log, frames: &[bytes::Bytes]| {
        let mut held: Vec<Job> = Vec::new();
        while log.append_frames(frames.to_vec()).is_err() {
            match log.next_job(NO_SYNC).expect("a job makes space") {
                job if job.kind() == JobKind::IndexKeys => held.push(job),
                job => drop(log.complete(job.run())),
            }
        }
        held.into_iter().for_each(|job| drop(log.complete(job.run())));
        log.run_jobs(NO_SYNC);
    };
    for is_power_loss in [false, true] {
        let (disk, mut log) = new_log(&options);
        fetch(&mut log, &frames_of(&leader));
        if is_power_loss {
            for (path, _) in read_index_files(&disk) {
                disk.open(&path, quire_storage::disk::OpenMode::Read)
                    .and_then(|it| it.sync_data())
                    .expect("exists");
            }
            disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Everything });
            log = open(&disk, &options).expect("intact").0;
        } else {
            log.restart_at(Offset::ZERO);
            let reset = next_job(&mut log, NO_SYNC, JobKind::Cut);
            assert_matches!(last_offset(&log, "k1"), Err(KeyLookupError::Building { .. }));
            log.complete(reset.run());
        }
        assert_eq!(log.end_offset(), Offset::ZERO);
        fetch(&mut log, &whole);
        assert_matches_scan(&log.reader());
    }
}

#[test]
fn a_failed_write_or_sync_of_the_index_does_not_fail_the_log() {
    for fault in
        [Fault::WriteFails { nth: 1 }, Fault::WriteFindsNoSpace { nth: 2 }, Fault::SyncFails { nth: 1 }]
    {
        let options = indexed_options(16);
        let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..options.clone() });
        commit_records(&mut log, 300, "k", 20);
        log.set_options(options);
        disk.inject(fault);
        log.run_jobs(SYNC);
        assert!(!log.is_poisoned() && files_with_suffix(&disk, ".tmp").is_empty());
        let before = read_index_files(&disk);
        log.record_segment_growth(NOW.into());
        log.run_jobs(SYNC);
        assert_ne!(read_index_files(&disk), before, "the retention check resumes the work");
        assert_matches_scan(&log.reader());
    }
}

#[test]
fn readers_of_a_crashed_log_use_the_index_of_the_reopened_one() {
    let options = indexed_options(16);
    let (disk, mut log) = new_log(&options);
    commit_records(&mut log, 100, "k", 20);
    append_ten(&mut log, "lost", 20);
    let reader = log.reader();
    assert_matches_scan(&reader);
    disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Everything });
    let (mut log, _) = open(&disk, &options).expect("intact");
    log.adopt_readers(&reader);
    commit_records(&mut log, 100, "new", 20);
    assert_matches_scan(&reader);
}

#[test]
fn lookups_on_another_thread_miss_no_record_while_runs_are_written_merged_and_rebuilt() {
    let (_, mut log) = new_log(&indexed_options(16));
    commit_records(&mut log, 100, "k", 100);
    let reader = log.reader();
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            for _ in 0..6 {
                commit_records(&mut log, 1000, "k", 100);
                compact_log(&mut log);
            }
        });
        for key in (0..100).cycle() {
            let (is_last, end) = (writer.is_finished(), reader.end_offset().0);
            match reader.last_record_of_key(format!("k{key}").as_bytes(), Offset::MAX) {
                Ok(Some(record)) => assert!(record.offset.0 % 100 == key && record.offset.0 + 100 >= end),
                Err(KeyLookupError::Building { .. }) if !is_last => {}
                other => panic!("key {key}, log end {end}: {other:?}"),
            }
            if is_last {
                break;
            }
        }
    });
}

#[test]
fn a_restored_log_ignores_runs_from_after_a_later_compaction_or_salvage() {
    for is_salvage in [false, true] {
        let options = indexed_options(16);
        let (disk, mut log) = new_log(&options);
        commit_records(&mut log, 10, "once", 10);
        commit_records(&mut log, 10, "twice", 10);
        commit_records(&mut log, 400, "k", 400);
        log.close().expect("no job is running");
        let backup = read_files(&disk, "");
        let (mut log, _) = open(&disk, &options).expect("intact");
        if is_salvage {
            disk.flip_bit(&files_with_suffix(&disk, ".log")[0], 600, 0);
            assert!(!log.salvage().expect("the disk works").is_empty());
        } else {
            commit_records(&mut log, 10, "twice", 10);
            compact_log(&mut log);
        }
        log.run_jobs(SYNC);
        log.close().expect("no job is running");
        restore_log(&disk, &backup);
        let (mut log, _) = open(&disk, &options).expect("intact");
        log.run_jobs(SYNC);
        assert_eq!(last_offset(&log, "twice3").expect("indexed"), Some(13));
        assert_matches_scan(&log.reader());
    }
}

#[test]
fn runs_of_a_compacted_log_serve_at_once_after_a_restart() {
    let options = indexed_options(16);
    let (disk, mut log) = new_log(&options);
    commit_records(&mut log, 400, "k", 150);
    compact_log(&mut log);
    commit_records(&mut log, 1000, "new", 150);
    log.close().expect("no job is running");
    assert_matches_scan(&open(&disk, &options).expect("intact").0.reader());
}

/// Returns a log whose 3,000 records must be indexed by a build.
fn new_log_with_gap() -> (SimDisk, Log) {
    let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..indexed_options(16) });
    commit_records(&mut log, 3000, "k", 3000);
    log.set_options(indexed_options(16));
    (disk, log)
}

#[test]
fn a_build_closes_its_gap_although_compactions_keep_outdating_its_runs() {
    let (_, mut log) = new_log_with_gap();
    let mut step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
    for _ in 0..10 {
        commit_records(&mut log, 20, "again", 10);
        compact_log(&mut log);
        for _ in 0..30 {
            log.complete(step.run());
            if last_offset(&log, "absent").is_ok() {
                return;
            }
            step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
        }
    }
    panic!("the gap is still open: {:?}", last_offset(&log, "absent"));
}

#[test]
fn a_build_that_cannot_read_the_log_fails_lookups_and_is_reported_once() {
    let (disk, mut log) = new_log_with_gap();
    disk.inject(Fault::ReadFails { path: files_with_suffix(&disk, ".log").remove(1), range: 0..1 << 20 });
    for attempt in 0..3 {
        log.record_segment_growth(NOW.into());
        log.run_jobs(SYNC);
        assert_matches!(last_offset(&log, "absent"), Err(KeyLookupError::Read(_)));
        assert_eq!(log.take_compaction_error().is_some(), attempt == 0);
    }
    disk.heal();
    log.record_segment_growth(NOW.into());
    for _ in 0..3 {
        let step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
        log.complete(step.run());
    }
    assert_matches!(last_offset(&log, "absent"), Err(KeyLookupError::Building { .. }));
}

#[test]
fn a_build_that_lacks_descriptors_reports_no_error_of_the_log() {
    let (disk, mut log) = new_log_with_gap();
    let step = next_job(&mut log, SYNC, JobKind::BuildKeyIndex);
    log.close_idle_files();
    disk.inject(Fault::FewDescriptors { count: 0 });
    log.complete(step.run());
    assert!(log.take_compaction_error().is_none());
    assert_matches!(last_offset(&log, "absent"), Err(KeyLookupError::Building { .. }));
}

#[test]
fn a_corrupt_log_does_not_promise_a_build() {
    let (_, mut log) = new_log_with_gap();
    log.mark_corrupt();
    log.run_jobs(SYNC);
    let error = last_offset(&log, "absent").expect_err("the gap stays");
    assert!(matches!(error, KeyLookupError::Read(_)) && error.to_string().contains("damaged"), "{error}");
}

#[test]
fn an_idle_log_writes_all_its_entries_even_if_one_step_is_not_enough() {
    let (disk, mut log) = new_log(&LogOptions { has_key_index: false, ..indexed_options(1024) });
    commit_records(&mut log, 1500, "k", 20);
    log.set_options(indexed_options(1024));
    (0..2).for_each(|_| log.close_idle_files());
    log.run_jobs(SYNC);
    assert!(index_bytes(&disk) > 1500 * 16);
}
