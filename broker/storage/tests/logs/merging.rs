//! Merging segments changes nothing that a reader, a follower or retention can see, wherever it is interrupted.

use std::time::Duration;

use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{CrashOptions, Fault, SimDisk};
use quire_storage::{JobKind, MergeSettings, RetentionClocks, Scrub};

use crate::harness::{Harness, NO_SYNC, files_with_suffix, new_batch, small_options};

/// Merges up to four of these tests' segments as soon as it can.
pub const EAGER_MERGE: MergeSettings =
    MergeSettings { segments_min: 0, segment_bytes_max: 10_000, growth: 2, precision: 0 };

/// A committed log with one record in each segment, appended 10 ms apart.
fn filled_log(seed: u64, segments: u8) -> Harness {
    let mut harness = Harness::new(SimDisk::new(seed), small_options());
    for tag in 0..segments {
        harness.now.0 += 10;
        harness.epoch = LeaderEpoch((tag / 3).into());
        harness.commit_batch(new_batch(1, 2200, tag, harness.now));
    }
    harness
}

/// Merges until nothing is due, and returns the number of segments left.
fn merge_until_done(harness: &mut Harness, settings: &MergeSettings) -> usize {
    for _ in 0..100 {
        harness.log.merge(harness.now, settings);
        if !harness.log.is_compacting() || harness.disk.is_stopped() {
            return harness.log.reader().segment_count();
        }
        harness.run_all_jobs(NO_SYNC);
    }
    panic!("a merge is due and never runs");
}

#[test]
fn readers_and_appends_continue_between_the_steps_of_a_merge() {
    let mut harness = filled_log(1, 10);
    let reader = harness.log.reader();
    let mut scrub = Scrub::new();
    for _ in 0..2 {
        harness.log.merge(harness.now, &EAGER_MERGE);
        while let Some(job) = harness.log.next_job(NO_SYNC) {
            let done = job.run();
            harness.check();
            scrub = reader.scrub(scrub, 1).expect("the chain holds").rest.unwrap_or_default();
            harness.log.complete(done);
            harness.try_append(vec![new_batch(1, 1, 0, harness.now)]).expect("room");
        }
    }
    assert_eq!((reader.segment_count(), files_with_suffix(&harness.disk, ".log").len()), (4, 4));
    for (offset, time) in harness.frames[..9].iter().flat_map(|frame| frame.records()) {
        harness.check_read(offset, 1, harness.end());
        assert_eq!(reader.offset_at_time(time, harness.end()).expect("intact"), Some((offset, time)));
    }
    // A log that counted as compacted would reject this truncation.
    harness.log.truncate(Offset(6));
    assert_eq!(harness.log.run_jobs(NO_SYNC).cut, Some(Offset(6)));
    harness.frames.truncate(6);
    harness.check();
}

#[test]
fn a_stop_at_every_operation_of_a_merge_loses_nothing_and_leaves_no_garbage() {
    for operations in 0.. {
        let mut was_stopped = false;
        for seed in 0..4 {
            let mut harness = filled_log(seed, 10);
            harness.disk.inject(Fault::StopsAfter { operations });
            merge_until_done(&mut harness, &EAGER_MERGE);
            was_stopped = harness.disk.is_stopped();
            harness
                .restart(|disk| if seed == 0 { disk.kill() } else { disk.crash(&CrashOptions::default()) });
            harness.commit();
            assert_eq!(merge_until_done(&mut harness, &EAGER_MERGE), 4);
            assert_eq!(files_with_suffix(&harness.disk, ".log").len(), 4);
            harness.check();
        }
        if !was_stopped {
            assert!(operations > 40, "two merges take {operations} operations");
            return;
        }
    }
}

#[test]
fn retention_after_merging_stays_within_the_precision() {
    let settings = MergeSettings { precision: 5, segment_bytes_max: u64::MAX, ..EAGER_MERGE };
    for is_by_time in [true, false] {
        let mut harness = filled_log(1, 100);
        let len = harness.log.size_bytes() / 100;
        assert!(merge_until_done(&mut harness, &settings) < 35);
        for wanted in (1..100).rev() {
            let time = is_by_time.then(|| Duration::from_millis((wanted - 1) * 10));
            harness.log.retain(harness.now, time, (!is_by_time).then_some(wanted * len));
            harness.run_all_jobs(NO_SYNC);
            let kept = harness.frames.len() as u64;
            assert!((wanted..=wanted + wanted / 5).contains(&kept), "{kept} kept for {wanted}");
        }
    }
}

#[test]
fn merged_records_that_a_slow_clock_stamped_are_not_deleted_early() {
    let mut harness = filled_log(1, 10);
    let clocks = RetentionClocks { wall: Timestamp(50_000), uptime: Some(Duration::from_secs(1)) };
    harness.log.record_segment_growth(clocks);
    assert_eq!(merge_until_done(&mut harness, &EAGER_MERGE), 4);
    harness.log.retain(clocks, Some(Duration::from_secs(10)), None);
    assert_eq!(harness.run_all_jobs(NO_SYNC).log_start, None);
}

#[test]
fn a_merge_waits_for_room_and_copies_no_damage() {
    let mut harness = filled_log(1, 10);
    let before = files_with_suffix(&harness.disk, ".log");
    harness.disk.set_capacity(Some(1 << 20));
    assert_eq!(merge_until_done(&mut harness, &EAGER_MERGE), 10);
    assert!(!harness.log.is_poisoned());
    harness.disk.set_capacity(None);
    harness.disk.flip_bit(&before[2], 500, 0);
    harness.now.0 += 3_600_000;
    harness.log.merge(harness.now, &EAGER_MERGE);
    harness.run_all_jobs(NO_SYNC);
    assert!(harness.log.take_compaction_error().is_some());
    assert_eq!(files_with_suffix(&harness.disk, ".log"), before);
}

/// Ten segments, of which the first four are being merged.
fn log_mid_merge() -> Harness {
    let mut harness = filled_log(1, 10);
    harness.log.merge(harness.now, &EAGER_MERGE);
    while harness.out.first().is_none_or(|job| job.kind() != JobKind::Compact) {
        harness.run_deferred_jobs();
        harness.out.push(harness.log.next_job(NO_SYNC).expect("a merge is due"));
    }
    harness
}

#[test]
fn retention_that_was_decided_during_a_merge_follows_it() {
    let mut harness = log_mid_merge();
    harness.log.retain(harness.now, Some(Duration::from_millis(30)), None);
    harness.run_all_jobs(NO_SYNC);
    assert_eq!(harness.log.start_offset(), Offset(6));
}

#[test]
fn a_trim_cancels_a_merge() {
    let mut harness = log_mid_merge();
    harness.log.delete_before(Offset(1));
    harness.run_all_jobs(NO_SYNC);
    assert_eq!((harness.log.start_offset(), files_with_suffix(&harness.disk, ".log").len()), (Offset(1), 9));
    harness.check();
}
