//! After any interruption, a compacted log keeps its offsets and each key's latest value, unless deleted.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use crate::harness::{self, DIR, NO_SYNC, SYNC, is_full_run, proptest_cases};
use crate::keyed::{
    BatchSpec, KeyedLog, NewRecord, eager_compaction, filled_log, keyed_record, tombstone, uncompressed_batch,
};
use proptest::prelude::*;
use quire_protocol::batch::{Compression, ProducerIdentity};
use quire_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use quire_protocol::limits;
use quire_storage::disk::{CrashOptions, Disk, Fault, SimDisk, Survival};
use quire_storage::{CompactionSettings, JobKind, JobOptions, LogOptions, Residency, inspect};

#[derive(Debug, Clone)]
enum Step {
    Append(Vec<BatchSpec>),
    Commit,
    Roll,
    Compact {
        keys_max: usize,
        delete_retention_ms: u64,
        lag_ms_min: u64,
        span_ms_max: Option<u64>,
    },
    /// A job is taken, and other steps happen before it runs.
    HandOut {
        sync: bool,
    },
    Finish,
    Maintenance,
    Cancel,
    Retain,
    /// The log start moves by this many offsets, or to the high watermark.
    Trim(u64),
    Tick {
        ms: i64,
    },
    Epoch,
    Close,
    Kill,
    Crash(Survival),
    Cut,
}

fn any_batch() -> impl Strategy<Value = BatchSpec> {
    let key = prop_oneof![4 => (0u8..6).prop_map(Some), 1 => Just(None)];
    let record = (key, prop_oneof![3 => Just(true), 1 => Just(false)], 0usize..60);
    let records = prop::collection::vec(record, 1..6);
    (records, 0u8..5, prop::option::of(0u64..3)).prop_map(|(records, compression, producer)| BatchSpec {
        records: records.into_iter().map(|(key, has_value, len)| NewRecord { key, has_value, len }).collect(),
        compression: Compression::from_number(compression).expect("one of five"),
        producer,
    })
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let survival = prop_oneof![Just(Survival::Random), Just(Survival::Nothing), Just(Survival::Everything)];
    let keys_max = prop_oneof![Just(1usize), Just(3), Just(1000)];
    let compact = (keys_max, 0u64..400_000, 0u64..200_000, prop::option::of(0u64..400_000));
    let step = prop_oneof![
        12 => prop::collection::vec(any_batch(), 1..4).prop_map(Step::Append),
        6 => Just(Step::Commit),
        3 => Just(Step::Roll),
        6 => compact.prop_map(|(keys_max, delete_retention_ms, lag_ms_min, span_ms_max)| Step::Compact {
            keys_max, delete_retention_ms, lag_ms_min, span_ms_max
        }),
        4 => any::<bool>().prop_map(|sync| Step::HandOut { sync }),
        3 => Just(Step::Finish),
        4 => Just(Step::Maintenance),
        1 => Just(Step::Cancel),
        1 => Just(Step::Retain),
        1 => (1u64..12).prop_map(Step::Trim),
        3 => (0i64..400_000).prop_map(|ms| Step::Tick { ms }),
        1 => Just(Step::Epoch),
        1 => Just(Step::Close),
        1 => Just(Step::Kill),
        1 => survival.prop_map(Step::Crash),
        1 => Just(Step::Cut),
    ];
    prop::collection::vec(step, 1..60)
}

/// Runs one step. Returns `false` if the disk has stopped.
fn run_step(log: &mut KeyedLog, step: &Step) -> bool {
    match step {
        Step::Append(batches) => batches.iter().for_each(|sent| log.append(sent)),
        Step::Commit => log.commit(),
        Step::Roll => log.roll(),
        Step::Compact { keys_max, delete_retention_ms, lag_ms_min, span_ms_max } => {
            let settings = CompactionSettings {
                keys_max: *keys_max,
                delete_retention_ms: *delete_retention_ms,
                lag_ms_min: *lag_ms_min,
                span_ms_max: *span_ms_max,
                ..eager_compaction()
            };
            log.log.compact(log.now, &settings);
        }
        Step::HandOut { sync } => log.defer_next_job(JobOptions { sync: *sync }),
        Step::Finish => log.run_deferred_jobs(),
        Step::Maintenance => log.run_all_jobs(NO_SYNC),
        Step::Cancel => log.log.cancel_compaction(),
        Step::Retain => log.log.retain(log.now, None, Some(log.log.size_bytes() / 2)),
        Step::Trim(offsets) => {
            let to = Offset(log.log.start_offset().0 + offsets).min(log.log.high_watermark());
            log.log.delete_before(to);
        }
        Step::Tick { ms } => log.now.0 += ms,
        Step::Epoch => log.epoch = LeaderEpoch(log.epoch.0 + 1),
        Step::Close => log.close(),
        Step::Kill => log.restart(SimDisk::kill),
        Step::Crash(survival) => {
            let crash = CrashOptions { data: *survival, names: *survival };
            log.restart(|disk| disk.crash(&crash));
        }
        Step::Cut => log.truncate_uncommitted(),
    }
    !log.disk.is_stopped()
}

proptest! {
    #![proptest_config(proptest_cases(300))]

    #[test]
    fn compacted_log_keeps_the_latest_record_of_each_key(seed in any::<u64>(), steps in any_steps()) {
        let mut log = KeyedLog::new(seed);
        for step in &steps {
            run_step(&mut log, step);
        }
        log.check();
        log.compact_all();
        log.check();
        log.check_small_files_are_rebuilt();
        log.check_follower();
    }

    /// Stops after any number of operations, and crashes again after recovery.
    #[test]
    fn stop_at_any_operation_leaves_the_original_or_the_compacted_log(
        seed in any::<u64>(),
        steps in any_steps(),
        operations in 0u64..400,
        is_kill in any::<bool>(),
    ) {
        let mut log = KeyedLog::new(seed);
        log.disk.inject(Fault::StopsAfter { operations });
        let _all = steps.iter().all(|step| run_step(&mut log, step));
        let stop = |disk: &SimDisk| if is_kill { disk.kill() } else { disk.crash(&CrashOptions::default()) };
        log.restart(stop);
        let first = log.read().expect("intact");
        log.restart(|disk| disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing }));
        prop_assert_eq!(log.read().expect("intact"), first, "a second recovery finds the same");
        for step in &steps {
            run_step(&mut log, step);
        }
        log.compact_all();
        log.check();
    }
}

#[test]
fn a_follower_copies_a_log_that_was_trimmed_to_its_end() {
    let mut log = filled_log(1, 1);
    log.log.delete_before(log.log.end_offset());
    log.check_follower();
    assert_eq!(log.log.start_offset(), log.log.end_offset());
    log.append(&uncompressed_batch(vec![keyed_record(1, 0)]));
    log.check_follower();
}

/// With some of these seeds, the interrupted write stores all of its bytes.
#[test]
fn a_batch_that_was_written_whole_as_the_process_stopped_may_be_found() {
    let is_found = |seed| {
        let mut log = KeyedLog::new(seed);
        log.append(&uncompressed_batch(vec![keyed_record(1, 0)]));
        log.disk.inject(Fault::StopsAfter { operations: 0 });
        log.append(&uncompressed_batch(vec![keyed_record(2, 0)]));
        log.append(&uncompressed_batch(vec![keyed_record(3, 0)]));
        log.restart(SimDisk::kill);
        log.log.end_offset() == Offset(2)
    };
    assert!((0..5000).any(is_found));
}

#[test]
fn only_the_last_record_of_each_key_is_left_and_segments_become_one() {
    let mut log = filled_log(1, 6);
    assert_eq!(log.segment_count(), 7);
    let size = log.log.size_bytes();
    log.compact_all();
    log.check();
    let keys = record_keys(&log);
    let mut unique = keys.clone();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!((keys.len(), unique.len()), (7, 7), "each key once");
    assert!(log.log.size_bytes() < size / 3);
    assert_eq!(log.segment_count(), 2, "the rest of all, and the active one");
    let again = log.log.size_bytes();
    assert!(!log.start_compaction(&eager_compaction()), "nothing is dirty");
    log.restart(SimDisk::kill);
    assert!(!log.start_compaction(&eager_compaction()), "the manifest says so");
    assert_eq!(log.log.size_bytes(), again);
}

#[test]
fn uncommitted_and_young_records_are_not_compacted() {
    let mut log = filled_log(1, 2);
    log.append(&uncompressed_batch(vec![keyed_record(1, 10), keyed_record(2, 10)]));
    log.run_all_jobs(SYNC);
    log.roll();
    let before = log.frames();
    let young = CompactionSettings { lag_ms_min: 1, ..eager_compaction() };
    log.compact(&young);
    assert_eq!(log.frames(), before, "appended right now");
    log.compact_all();
    let (last, after) = (before.last().expect("some"), log.frames());
    assert_eq!(after.last(), Some(last), "above the high watermark nothing is touched");
    assert!(after.len() < before.len());
    log.check();
}

/// The checkpoint covered the records before they were committed. Recovery then restored a high watermark
/// inside a compaction gap, and readers that reached it repeated the same read forever.
#[test]
fn no_stop_finds_the_high_watermark_before_the_end_of_what_was_compacted() {
    let mut log = filled_log(1, 1);
    for _ in 0..6 {
        log.append(&uncompressed_batch(vec![keyed_record(1, 300), keyed_record(7, 200)]));
    }
    log.run_all_jobs(SYNC);
    log.log.request_checkpoint();
    log.run_all_jobs(NO_SYNC);
    let (committed, end) = (log.log.high_watermark(), log.log.end_offset());
    assert!(committed < end);
    log.commit_and_roll();
    log.compact(&eager_compaction());
    let gap = log.frames().windows(2).any(|pair| pair[0].0.next_offset() < pair[1].0.base_offset);
    assert!(gap, "some frames are gone");
    log.restart(SimDisk::kill);
    assert_eq!(log.log.high_watermark(), end);
}

#[test]
fn read_limited_inside_a_gap_advances_to_the_limit() {
    let mut log = filled_log(1, 3);
    log.compact_all();
    let (reader, frames) = (log.log.reader(), log.frames());
    let mut gaps = 0;
    for pair in frames.windows(2) {
        let (before, behind) = (pair[0].0.next_offset(), pair[1].0.base_offset);
        for below in before.0 + 1..pair[1].0.next_offset().0 {
            let slice = reader.read(before, 1000, Offset(below), Residency::Any).expect("intact");
            // The read stops at the frame after the gap, which is not entirely below the limit.
            assert_eq!((slice.bytes, slice.next_offset), (0, behind.min(Offset(below))));
            gaps += 1;
        }
    }
    assert!(gaps > 0);
}

#[test]
fn a_log_is_compacted_once_enough_of_it_is_dirty_or_for_too_long() {
    let mut log = filled_log(1, 3);
    log.compact_all();
    let settings = CompactionSettings { dirty_millionths_min: 900_000, ..eager_compaction() };
    log.append(&uncompressed_batch(vec![keyed_record(1, 100)]));
    log.commit_and_roll();
    assert!(!log.start_compaction(&settings), "a little is dirty");
    log.now.0 += 5000;
    let lagging = CompactionSettings { lag_ms_max: Some(6000), ..settings };
    assert!(!log.start_compaction(&lagging));
    log.now.0 += 2000;
    assert!(log.start_compaction(&lagging), "for too long");
    log.run_all_jobs(NO_SYNC);
    log.check();
}

/// The lag was measured from the end of the dirty segment or the previous one, long ago in an idle log.
#[test]
fn max_lag_counts_from_the_first_dirty_record() {
    let settings =
        CompactionSettings { dirty_millionths_min: 1_000_001, lag_ms_max: Some(6000), ..eager_compaction() };
    let reopened: [fn(&mut KeyedLog); 3] = [|_| (), KeyedLog::close, |log| log.restart(SimDisk::kill)];
    for reopen in reopened {
        let mut log = KeyedLog::new(1);
        for _ in 0..3 {
            // Nothing happens for a day.
            log.now.0 += 24 * 3600 * 1000;
            log.append(&uncompressed_batch(vec![keyed_record(1, 100)]));
            log.now.0 += 4000;
            log.append(&uncompressed_batch(vec![keyed_record(2, 100)]));
            log.commit_and_roll();
            reopen(&mut log);
            log.commit();
            log.now.0 += 2000;
            assert!(!log.start_compaction(&settings), "six seconds");
            log.now.0 += 1;
            assert!(log.start_compaction(&settings));
            log.run_all_jobs(NO_SYNC);
            log.check();
        }
    }
}

/// A new replica whose first frame had the time of a wrong clock did not compact until that time.
#[test]
fn an_append_time_in_the_future_does_not_suspend_the_max_lag() {
    let mut log = KeyedLog::new(1);
    log.now.0 += 100_000;
    log.append(&uncompressed_batch(vec![keyed_record(1, 100)]));
    log.commit();
    log.now.0 -= 100_000;
    log.compact(&CompactionSettings { lag_ms_max: Some(1000), ..eager_compaction() });
    assert_eq!(log.segment_count(), 2);
}

#[test]
fn followers_cannot_rely_on_the_compaction_of_a_damaged_log() {
    let mut log = filled_log(1, 3);
    log.compact_all();
    log.log.set_options(LogOptions { repairs_holes: true, ..harness::small_options() });
    let compacted_to = log.log.compacted_to();
    assert!(compacted_to > Offset::ZERO && log.log.compacted_to_for_followers() == compacted_to);
    log.disk.flip_bit(&harness::files_with_suffix(&log.disk, ".log")[0], 20, 0);
    let error =
        log.log.reader().read(Offset::ZERO, 1, Offset::MAX, Residency::Any).expect_err("it is damaged");
    assert!(log.log.report_damage(&error));
    assert_eq!((log.log.compacted_to(), log.log.compacted_to_for_followers()), (compacted_to, Offset::ZERO));
}

/// A truncation leaves no active segment. A quiet log then kept the records of its last segment forever.
#[test]
fn a_log_that_stays_quiet_after_a_truncation_is_compacted_and_expires() {
    let mut log = KeyedLog::new(1);
    for _ in 0..3 {
        log.append(&uncompressed_batch(vec![keyed_record(1, 100)]));
    }
    log.commit();
    let truncated = || {
        let (mut copy, _) = harness::open(&log.disk.fork(1), &harness::small_options()).expect("it opens");
        copy.truncate(Offset(2));
        assert_eq!(copy.run_jobs(SYNC).cut, Some(Offset(2)));
        copy.set_high_watermark(Offset(2));
        copy
    };
    let (mut compacted, mut expired, later) = (truncated(), truncated(), Timestamp(log.now.0 + 2000));
    for _ in 0..2 {
        compacted.compact(later, &CompactionSettings { lag_ms_max: Some(1000), ..eager_compaction() });
        compacted.run_jobs(SYNC);
        expired.retain(later, Some(Duration::from_secs(1)), None);
        expired.run_jobs(SYNC);
    }
    assert_eq!((compacted.compacted_to(), expired.start_offset()), (Offset(2), Offset(2)));
}

#[test]
fn an_active_segment_is_sealed_when_it_is_old_or_large_beside_the_rest() {
    let mut log = KeyedLog::new(1);
    log.append(&uncompressed_batch(vec![keyed_record(1, 100)]));
    log.commit();
    let settings = CompactionSettings { lag_ms_max: Some(1000), ..eager_compaction() };
    log.compact(&settings);
    assert_eq!(log.segment_count(), 1, "young and small");
    log.now.0 += 1001;
    log.compact(&settings);
    assert_eq!(log.segment_count(), 2, "old");
    log.append(&uncompressed_batch(vec![keyed_record(1, 2500)]));
    log.commit();
    log.compact(&eager_compaction());
    // Half a segment, and larger than the rest: it is sealed, and compacted with the earlier segment.
    assert_eq!((log.segment_count(), log.frames().len()), (2, 2));
    assert_eq!(log.read().expect("intact").len(), 1);
    log.check();
}

/// A sealed log of three keys, with a tombstone for the first.
fn log_with_tombstone() -> KeyedLog {
    let mut log = KeyedLog::new(1);
    log.append(&uncompressed_batch(vec![keyed_record(1, 10), keyed_record(2, 10)]));
    log.append(&uncompressed_batch(vec![tombstone(1), keyed_record(3, 10)]));
    log.commit_and_roll();
    log
}

fn record_keys(log: &KeyedLog) -> Vec<Option<u8>> {
    log.read().expect("intact").iter().map(|record| record.key).collect()
}

#[test]
fn tombstone_expires_after_its_delete_horizon() {
    let mut log = log_with_tombstone();
    let settings = CompactionSettings { delete_retention_ms: 1000, ..eager_compaction() };
    // The delay counts from the compaction, not from the append.
    log.now.0 += 10_000;
    log.compact(&settings);
    assert_eq!(record_keys(&log), [Some(2), Some(1), Some(3)], "consumers see the tombstone");
    log.check();
    log.now.0 += 999;
    assert!(!log.start_compaction(&settings));
    log.now.0 += 1;
    assert!(log.start_compaction(&settings), "it is time, though nothing is dirty");
    log.run_all_jobs(NO_SYNC);
    assert_eq!(record_keys(&log), [Some(2), Some(3)]);
    log.check();
    // The delete horizon is stored in the batch, so it survives a restart.
    log.append(&uncompressed_batch(vec![tombstone(2), keyed_record(4, 10)]));
    log.commit_and_roll();
    log.compact(&settings);
    log.restart(SimDisk::kill);
    log.now.0 += 1000;
    log.append(&uncompressed_batch(vec![keyed_record(4, 20)]));
    log.commit_and_roll();
    log.compact(&settings);
    assert_eq!(record_keys(&log), [Some(3), Some(4)]);
    log.check();
}

/// The next delete horizon was kept only in memory, and taken from output that never reached the manifest. An
/// idle log kept its tombstones forever.
#[test]
fn delete_horizon_survives_restarts_and_failed_swaps() {
    let settings = CompactionSettings { delete_retention_ms: 1000, ..eager_compaction() };
    for is_close in [false, true] {
        let mut log = log_with_tombstone();
        assert!(log.start_compaction(&settings));
        log.run_all_jobs(NO_SYNC);
        match is_close {
            true => log.close(),
            false => log.restart(SimDisk::kill),
        }
        log.now.0 += 999;
        assert!(!log.start_compaction(&settings));
        log.now.0 += 1;
        assert!(log.start_compaction(&settings), "it is time, though nothing was written since");
        while !log.out.iter().any(|job| job.kind() == JobKind::Swap) {
            log.run_deferred_jobs();
            log.defer_next_job(NO_SYNC);
        }
        // The manifest change fails.
        log.disk.set_capacity(Some(0));
        log.run_deferred_jobs();
        log.disk.set_capacity(None);
        log.run_all_jobs(NO_SYNC);
        assert_eq!(log.read().expect("intact").len(), 3);
        log.now.0 += 3_600_000;
        assert!(log.start_compaction(&settings), "it is not done");
        log.run_all_jobs(NO_SYNC);
        assert_eq!(log.read().expect("intact").len(), 2);
        log.check();
        assert!(!log.start_compaction(&settings));
    }
}

/// Each compaction merged all sealed segments into one, which was always as young as its newest record.
#[test]
fn retention_by_time_deletes_old_records_of_a_compacted_log() {
    for (span_ms_max, left) in [(Some(1000), 5), (None, 10)] {
        let settings = CompactionSettings { span_ms_max, ..eager_compaction() };
        let mut log = KeyedLog::new(1);
        for day in 0..10 {
            log.append(&uncompressed_batch(vec![keyed_record(day, 30), keyed_record(100, 30)]));
            log.now.0 += 500;
            log.append(&uncompressed_batch(vec![keyed_record(day, 20), keyed_record(100, 30)]));
            log.commit_and_roll();
            log.compact(&settings);
            log.check();
            log.now.0 += 9500;
        }
        assert_eq!(log.frames().len(), 11, "one of each day, and the start of the leader epoch");
        let count = log.segment_count();
        assert_eq!(count, if span_ms_max.is_some() { 11 } else { 2 }, "nor more than are needed");
        log.log.retain(log.now, Some(Duration::from_secs(55)), None);
        log.run_all_jobs(NO_SYNC);
        let days = log.read().expect("intact").iter().filter(|record| record.key != Some(100)).count();
        assert_eq!(days, left);
        log.check();
    }
}

#[test]
fn a_tombstone_stays_until_every_replica_has_it() {
    let mut log = log_with_tombstone();
    let settings = CompactionSettings { delete_retention_ms: 0, ..eager_compaction() };
    // One replica lacks the last record.
    log.log.allow_tombstone_removal(Offset(3));
    log.compact(&settings);
    assert!(!log.start_compaction(&settings), "it would change nothing, again and again");
    assert_eq!(record_keys(&log), [Some(2), Some(1), Some(3)]);
    log.append(&uncompressed_batch(vec![keyed_record(4, 10)]));
    log.commit_and_roll();
    log.compact(&settings);
    assert_eq!(record_keys(&log), [Some(2), Some(1), Some(3), Some(4)], "in its time, and not everywhere");

    // All replicas have it, but one resets at some step: output without the tombstone is then discarded.
    for steps in 1.. {
        log.log.allow_tombstone_removal(Offset(5));
        assert!(log.start_compaction(&settings));
        let mut is_swapped = false;
        for _ in 0..steps {
            let Some(job) = log.log.next_job(NO_SYNC) else { break };
            is_swapped |= job.kind() == JobKind::Swap;
            let _ = log.log.complete(job.run());
        }
        if is_swapped {
            assert!(steps > 2, "it was noted and written before");
            break;
        }
        log.log.allow_tombstone_removal(Offset::ZERO);
        log.run_all_jobs(NO_SYNC);
        assert_eq!(record_keys(&log), [Some(2), Some(1), Some(3), Some(4)]);
        log.check();
    }
    log.run_all_jobs(NO_SYNC);
    assert_eq!(record_keys(&log), [Some(2), Some(3), Some(4)]);
    log.check();
}

#[test]
fn keys_that_do_not_fit_are_compacted_a_part_at_a_time() {
    let mut log = filled_log(1, 4);
    for round in 0..40 {
        if !log.start_compaction(&CompactionSettings { keys_max: 1, ..eager_compaction() }) {
            assert!(round > 4, "{round} rounds");
            let keys = log.read().expect("intact").len();
            assert_eq!(keys, 7, "in the end each key once");
            log.check();
            return;
        }
        log.run_all_jobs(NO_SYNC);
        log.check();
    }
    panic!("it makes no progress");
}

#[test]
fn compaction_keeps_the_last_frames_of_producers() {
    let mut log = KeyedLog::new(1);
    for _ in 0..3 {
        for producer in 0..2 {
            let sent = BatchSpec {
                producer: Some(producer),
                ..uncompressed_batch(vec![keyed_record(1, 30), keyed_record(2, 30)])
            };
            log.append(&sent);
        }
    }
    log.append(&uncompressed_batch(vec![keyed_record(1, 10), keyed_record(2, 10)]));
    log.commit_and_roll();
    log.compact_all();
    assert_eq!(log.read().expect("intact").len(), 2);
    assert_eq!(log.frames().len(), 7, "what may be sent again is remembered, each batch of it");
    log.check();
    // After ten minutes only each producer's last frame stays, and after a day none.
    log.now.0 += 600_000;
    log.append(&uncompressed_batch(vec![keyed_record(1, 10)]));
    log.commit_and_roll();
    log.compact_all();
    // The first frame of the leader epoch always stays.
    let frames = log.frames();
    let producers: Vec<_> = frames[1..].iter().filter_map(|(_, batch)| batch.numbering().ok()?).collect();
    let identity = |id| ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) };
    let found: Vec<_> = producers.iter().map(|known| (known.producer, known.next_sequence().0)).collect();
    assert_eq!(found, [(identity(0), 6), (identity(1), 6)]);
    log.check();
    log.now.0 += 24 * 3600 * 1000;
    log.append(&uncompressed_batch(vec![keyed_record(1, 10)]));
    log.commit_and_roll();
    log.compact_all();
    assert!(log.frames().iter().skip(1).all(|(_, batch)| batch.producer_id == -1));
    log.check();
}

#[test]
fn compaction_keeps_the_start_of_each_leader_epoch() {
    let mut log = KeyedLog::new(1);
    for epoch in 0..4 {
        log.epoch = LeaderEpoch(epoch * 2);
        (0..3).for_each(|_| log.append(&uncompressed_batch(vec![keyed_record(1, 30)])));
    }
    log.commit_and_roll();
    log.compact_all();
    let starts: Vec<_> = log.log.epochs().entries().iter().map(|start| start.start_offset.0).collect();
    assert_eq!(starts, [0, 3, 6, 9]);
    assert_eq!(log.frames().len(), 5);
    log.check_small_files_are_rebuilt();
    log.check_follower();
}

#[test]
fn appends_rolls_and_retention_work_during_compaction() {
    let mut log = filled_log(1, 4);
    log.log.compact(log.now, &eager_compaction());
    for round in 0..3 {
        log.defer_next_job(NO_SYNC);
        log.append(&uncompressed_batch(vec![keyed_record(1, 3000)]));
        log.append(&uncompressed_batch(vec![keyed_record(round, 3000)]));
        log.run_deferred_jobs();
        log.log.retain(log.now, None, Some(4000));
    }
    log.commit();
    log.run_all_jobs(SYNC);
    log.check();
    assert!(log.log.start_offset() > Offset::ZERO, "deleted once the compaction was over");
}

#[test]
fn cancelled_or_closed_compaction_leaves_no_files() {
    for is_close in [false, true] {
        let mut cases = 0;
        'cases: for steps in 1..20 {
            let mut log = filled_log(1, 3);
            let names = log.disk.list(Path::new(DIR)).expect("there");
            let before = log.frames();
            log.log.compact(log.now, &eager_compaction());
            for _ in 0..steps {
                log.defer_next_job(NO_SYNC);
                if log.out.iter().any(|job| job.kind() == JobKind::Swap) {
                    // From here on the compaction cannot be cancelled.
                    break 'cases;
                }
                log.run_deferred_jobs();
            }
            cases = steps;
            match is_close {
                true => log.close(),
                false => {
                    log.log.cancel_compaction();
                    log.run_all_jobs(NO_SYNC);
                }
            }
            assert!(!log.log.is_compacting());
            let is_segment = |name: &&String| name.ends_with(".log");
            let left = log.disk.list(Path::new(DIR)).expect("there");
            assert!(left.iter().filter(is_segment).eq(names.iter().filter(is_segment)), "{left:?}");
            assert_eq!(log.frames(), before);
        }
        assert!(cases >= 2, "{cases} cases");
    }
}

#[test]
fn full_disk_postpones_compaction() {
    let mut log = filled_log(1, 3);
    log.log.request_checkpoint();
    log.run_all_jobs(NO_SYNC);
    let before = log.frames();
    log.disk.set_capacity(Some(0));
    log.compact(&eager_compaction());
    assert!(!log.log.is_compacting() && !log.log.is_poisoned());
    assert_eq!(log.frames(), before);
    log.disk.set_capacity(None);
    log.compact_all();
    assert_eq!(log.frames(), before, "not at once again");
    log.now.0 += limits::COMPACTION_RETRY_INTERVAL.as_millis() as i64;
    log.compact_all();
    assert!(log.frames().len() < before.len());
    log.check();
}

/// Compaction repeatedly filled the disk and freed it again, and appends were rejected in between.
#[test]
fn compaction_leaves_disk_space_for_appends() {
    let most = 30_000 + limits::COMPACTION_DISK_RESERVE_BYTES;
    for (capacity, is_room) in [(30_000, false), (most - 20_000, false), (most + 60_000, true)] {
        let mut log = filled_log(1, 6);
        log.log.request_checkpoint();
        log.run_all_jobs(NO_SYNC);
        log.disk.set_capacity(Some(capacity));
        let names = log.disk.list(Path::new(DIR)).expect("there");
        let free = log.disk.free_bytes(Path::new(DIR)).expect("known");
        log.log.compact(log.now, &eager_compaction());
        while let Some(job) = log.log.next_job(NO_SYNC) {
            let kind = job.kind();
            let _ = log.log.complete(job.run());
            if !is_room && kind == JobKind::Compact {
                assert_eq!(log.disk.list(Path::new(DIR)).expect("there"), names, "nothing was begun");
                assert_eq!(log.disk.free_bytes(Path::new(DIR)).expect("known"), free);
            }
        }
        assert_eq!(log.segment_count() == 2, is_room, "with {capacity} bytes");
    }
}

#[test]
fn a_power_loss_at_every_operation_of_a_compaction_loses_nothing() {
    for operations in 0.. {
        let mut went_through = false;
        for seed in 0..6 {
            let mut log = filled_log(seed, 3);
            log.append(&uncompressed_batch(vec![tombstone(7), keyed_record(6, 50)]));
            log.commit_and_roll();
            log.run_all_jobs(SYNC);
            log.disk.inject(Fault::StopsAfter { operations });
            log.compact(&eager_compaction());
            went_through = !log.disk.is_stopped();
            log.restart(|disk| disk.crash(&CrashOptions::default()));
            let report = inspect::verify(&log.disk, Path::new(DIR), Some(harness::test_partition()));
            assert!(report.expect("a log").finding.is_none());
            log.compact_all();
            assert_eq!(log.read().expect("intact").iter().filter(|record| record.key == Some(7)).count(), 1);
            log.check();
        }
        if went_through {
            assert!(operations > 15, "{operations} operations");
            return;
        }
    }
}

#[test]
fn every_flipped_bit_of_a_compacted_segment_is_found() {
    let mut log = filled_log(1, 3);
    log.append(&BatchSpec { producer: Some(1), ..uncompressed_batch(vec![keyed_record(6, 5)]) });
    log.append(&uncompressed_batch(vec![keyed_record(6, 5), tombstone(5)]));
    log.commit_and_roll();
    log.compact_all();
    let good = log.read().expect("intact");
    let (path, len) = log.first_segment();
    // Only every 17th bit outside a full run.
    for bit in (0..len * 8).step_by(if is_full_run() { 1 } else { 17 }) {
        let mut damaged = log.fork();
        damaged.flip_bit(&path, bit);
        // A read from any offset returns the right records or an error, never wrong or silently missing ones.
        for from in 0..damaged.log.end_offset().0 {
            let expected: Vec<_> = good.iter().filter(|record| record.offset.0 >= from).collect();
            let (found, is_whole) = damaged.read_until_damage(Offset(from));
            assert!(found.len() <= expected.len());
            assert!(found.iter().eq(expected[..found.len()].iter().copied()));
            assert!(
                !is_whole || found.len() == expected.len(),
                "bit {bit}, from {from}: records are missing"
            );
        }
        let report = inspect::verify(&damaged.disk, Path::new(DIR), None).expect("a log");
        assert!(!report.is_intact(), "bit {bit} goes unnoticed");
    }
}

#[test]
fn compaction_reports_damage_and_changes_nothing() {
    let mut log = filled_log(1, 3);
    let (path, len) = log.first_segment();
    log.flip_bit(&path, len * 4);
    log.log.compact(log.now, &eager_compaction());
    while let Some(job) = log.log.next_job(NO_SYNC) {
        let _ = log.log.complete(job.run());
    }
    let damage = log.log.take_compaction_error().expect("the damage is reported");
    assert_matches!(damage, quire_storage::ReadError::Corrupt { .. }, "{damage}");
    assert!(log.log.take_compaction_error().is_none(), "once");
    assert_eq!(log.segment_count(), 4);
}
