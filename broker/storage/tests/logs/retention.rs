//! Which records retention deletes, and how it reports them.

use std::time::Duration;

use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::SimDisk;
use quire_storage::{DeletedRange, RetentionClocks, RetentionReason};

use crate::harness::{Harness, SYNC, new_batch, small_options};
use crate::maintenance::segment_count;

const DAY_MS: u64 = 24 * 3600 * 1000;
const WEEK: Duration = Duration::from_millis(7 * DAY_MS);

fn append_full_segment(harness: &mut Harness) {
    harness.commit_batch(new_batch(1, 3000, 1, Timestamp(5)));
}

fn run_retention(harness: &mut Harness, days_up: u64, bytes: Option<u64>) -> Option<DeletedRange> {
    let uptime = Some(Duration::from_millis(days_up * DAY_MS));
    let clocks = RetentionClocks { wall: harness.now, uptime };
    harness.log.retain(clocks, Some(WEEK), bytes);
    harness.log.run_jobs(SYNC).retained
}

#[test]
fn deleted_range_is_reported_with_its_reason() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    (0..3).for_each(|_| append_full_segment(&mut harness));
    let reported = |from, to, reason| Some(DeletedRange { from: Offset(from), to: Offset(to), reason });
    assert_eq!(run_retention(&mut harness, 0, None), None);
    assert_eq!(run_retention(&mut harness, 0, Some(5000)), reported(0, 1, RetentionReason::Size));
    harness.now.0 += 8 * DAY_MS as i64;
    append_full_segment(&mut harness);
    assert_eq!(run_retention(&mut harness, 8, None), reported(1, 3, RetentionReason::Time));
    harness.log.advance_log_start(Offset(4));
    assert_eq!(harness.log.run_jobs(SYNC).retained, reported(3, 4, RetentionReason::LogStart));
}

/// All records of a topic without retention were deleted on request, and its active segment stayed on the disk.
#[test]
fn a_segment_before_the_log_start_is_deleted_without_any_limit() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    (0..2).for_each(|_| append_full_segment(&mut harness));
    harness.log.delete_before(Offset(2));
    harness.log.run_jobs(SYNC);
    assert!(harness.log.size_bytes() > 3000);
    harness.log.retain(harness.now, None, None);
    harness.log.run_jobs(SYNC);
    // The leader's next log start arrives before the sealed segment is deleted.
    append_full_segment(&mut harness);
    harness.log.advance_log_start(Offset(3));
    for _ in 0..3 {
        harness.log.retain(harness.now, None, None);
        harness.log.run_jobs(SYNC);
    }
    assert_eq!((harness.log.start_offset(), harness.log.size_bytes()), (Offset(3), 0));
}

/// The clock was ten years ahead for one record, and nothing is written after it.
#[test]
fn a_record_from_the_future_is_kept_no_longer_than_others_from_when_it_was_found() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    append_full_segment(&mut harness);
    let noon = harness.now;
    harness.now.0 += 3650 * DAY_MS as i64;
    append_full_segment(&mut harness);
    harness.now = noon;
    assert_eq!(run_retention(&mut harness, 1, None), None);
    harness.now.0 += 6 * DAY_MS as i64;
    assert_eq!(run_retention(&mut harness, 7, None), None);
    harness.now.0 += 2 * DAY_MS as i64;
    let deleted =
        |from, to| Some(DeletedRange { from: Offset(from), to: Offset(to), reason: RetentionReason::Time });
    // The last segment is sealed first.
    assert_eq!(run_retention(&mut harness, 9, None), deleted(0, 1));
    assert_eq!(run_retention(&mut harness, 9, None), deleted(1, 2));
}

/// A broker with a clock ten years behind accepted records, and deleted them once the clock was corrected.
#[test]
fn records_appended_while_the_clock_was_behind_are_no_older_than_they_are() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    assert_eq!(run_retention(&mut harness, 0, None), None);
    append_full_segment(&mut harness);
    harness.now.0 += 3650 * DAY_MS as i64;
    assert_eq!(run_retention(&mut harness, 1, None), None);

    // The correction survives a restart.
    harness.restart(SimDisk::kill);
    harness.commit();
    harness.now.0 += 6 * DAY_MS as i64;
    assert_eq!(run_retention(&mut harness, 0, None), None);
    harness.now.0 += 2 * DAY_MS as i64;
    let reason = RetentionReason::Time;
    let deleted = run_retention(&mut harness, 2, None);
    assert_eq!(deleted, Some(DeletedRange { from: Offset(0), to: Offset(1), reason }));
}

/// The first record of a segment came from ten years ahead, and the segment was never old enough to be sealed.
#[test]
fn a_segment_ends_where_append_times_are_set_back() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    harness.may_set_back = true;
    let mut append = |ahead_ms: i64| {
        harness.now.0 += ahead_ms;
        harness.commit_batch(new_batch(1, 10, 1, Timestamp(5)));
        harness.now.0 -= ahead_ms;
        harness.log.run_jobs(SYNC);
        segment_count(&harness.disk)
    };
    assert_eq!([append(3650 * DAY_MS as i64), append(0), append(0)], [1, 2, 2]);
}

#[test]
fn records_replicated_while_catching_up_age_by_append_time() {
    let mut harness = Harness::new(SimDisk::new(1), small_options());
    let clocks = |harness: &Harness, days_up: u64| {
        let uptime = Some(Duration::from_millis(days_up * DAY_MS));
        RetentionClocks { wall: harness.now, uptime }
    };
    harness.log.record_segment_growth(clocks(&harness, 0));
    (0..2).for_each(|_| append_full_segment(&mut harness));
    harness.now.0 += 8 * DAY_MS as i64;
    harness.log.age_by_append_times();
    harness.log.record_segment_growth(clocks(&harness, 1));
    let deleted =
        |from, to| DeletedRange { from: Offset(from), to: Offset(to), reason: RetentionReason::Time };
    assert_eq!(run_retention(&mut harness, 1, None), Some(deleted(0, 1)));
}
