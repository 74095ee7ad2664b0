//! The zeros that make small syncs faster. Acknowledgements wait for them, so a job normally writes at most 512 KiB.

use quire_protocol::ids::Timestamp;
use quire_storage::disk::{CrashOptions, SimDisk};
use quire_storage::{JobKind, JobOptions, LogOptions};

use crate::harness::{Harness, NO_SYNC, SYNC, files_with_suffix, new_batch};

const KIB: u64 = 1024;

fn new_log(is_synced: bool) -> Harness {
    Harness::new(SimDisk::new(1), LogOptions { segment_bytes: 8 << 20, is_synced, ..LogOptions::default() })
}

/// Appends batches of this size, each followed by the due jobs. Returns the bytes that each job of `kind` wrote.
fn append(harness: &mut Harness, count: usize, bytes: usize, want: JobOptions, kind: JobKind) -> Vec<u64> {
    let mut written = Vec::new();
    for _ in 0..count {
        let is_appended = (0..3).any(|_| {
            let appended = harness.try_append(vec![new_batch(1, bytes, 1, Timestamp(5))]);
            while let Some(job) = harness.log.next_job(want) {
                let (is_counted, before) = (job.kind() == kind, harness.disk.counters().bytes_written);
                let effects = harness.log.complete(job.run());
                harness.record_effects(&effects);
                written.extend(is_counted.then(|| harness.disk.counters().bytes_written - before));
            }
            appended.is_ok()
        });
        assert!(is_appended, "the jobs make space");
    }
    written
}

#[test]
fn a_segment_with_small_syncs_is_filled_with_zeros_in_small_jobs() {
    let mut harness = new_log(true);
    let zeros = append(&mut harness, 135, 60_000, SYNC, JobKind::Grow);
    assert_eq!(zeros.iter().max(), Some(&(512 * KIB)));
    assert_eq!(zeros.iter().sum::<u64>(), (8192 - 64) * KIB, "all but the first step, which is a roll");
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
}

#[test]
fn appends_wait_for_no_zeros_when_a_large_segment_rolls() {
    let mut harness = new_log(true);
    let written = append(&mut harness, 145, 60_000, SYNC, JobKind::Roll);
    assert_eq!(files_with_suffix(&harness.disk, ".log").len(), 2);
    assert!(written[1] < 4 * KIB, "the roll writes only the manifest: {written:?}");
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
}

/// One slow sync made the log allocate 16 MiB without zeros, and the next thousand syncs were slower.
#[test]
fn a_backlog_ends_the_zeros_only_in_a_log_that_syncs_at_intervals() {
    for (is_synced, expected) in [(true, 512 * KIB), (false, 0)] {
        let mut harness = new_log(is_synced);
        append(&mut harness, 20, 60_000, SYNC, JobKind::Grow);
        let zeros = append(&mut harness, 30, 60_000, NO_SYNC, JobKind::Grow);
        assert_eq!(zeros.last(), Some(&expected));
    }
}

#[test]
fn a_checkpoint_runs_although_appends_outpace_small_jobs() {
    let mut harness = new_log(true);
    append(&mut harness, 50, 60_000, SYNC, JobKind::Grow);
    let append_more_than_one_fill = |harness: &mut Harness| {
        harness.try_append(vec![new_batch(10, 60_000, 1, Timestamp(5))]).expect("space is allocated ahead");
    };
    append_more_than_one_fill(&mut harness);
    harness.log.request_checkpoint();
    let mut kinds = Vec::new();
    while kinds.len() < 5 && !kinds.contains(&JobKind::Checkpoint) {
        let job = harness.log.next_job(NO_SYNC).expect("the checkpoint is due");
        kinds.push(job.kind());
        harness.log.complete(job.run());
        append_more_than_one_fill(&mut harness);
    }
    assert!(kinds.ends_with(&[JobKind::Grow, JobKind::Checkpoint]), "{kinds:?}");
}

#[test]
fn large_syncs_end_the_zeros() {
    let mut harness = new_log(true);
    append(&mut harness, 20, 60_000, SYNC, JobKind::Grow);
    let zeros = append(&mut harness, 12, 300_000, SYNC, JobKind::Grow);
    assert_eq!(zeros.last(), Some(&0));
}
