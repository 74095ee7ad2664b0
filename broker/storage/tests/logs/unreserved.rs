//! File systems that allocate without reserving: copy-on-write ones, and a `tmpfs` that had plenty of space.

use quire_protocol::ids::Timestamp;
use quire_storage::disk::{CrashOptions, Fault, SimDisk};
use quire_storage::{AppendErrorKind, LogOptions};

use crate::harness::{Harness, NO_SYNC, new_batch, small_options};

/// A log whose last append hit a full disk inside allocated space.
fn log_on_full_disk() -> Harness {
    let mut harness = Harness::new(SimDisk::new(2), LogOptions { segment_bytes: 4 << 20, ..small_options() });
    harness.commit_batch(new_batch(1, 500, 1, Timestamp(5)));
    harness.log.request_allocation();
    let _ = harness.log.run_jobs(NO_SYNC);
    assert!(harness.log.has_allocated_space());
    harness.disk.inject(Fault::WriteFindsNoSpace { nth: 1 });
    let refused = harness.try_append(vec![new_batch(1, 500, 2, Timestamp(5))]).expect_err("no space");
    assert_eq!(refused.kind, AppendErrorKind::DiskFull);
    harness
}

fn can_allocate(harness: &mut Harness) -> bool {
    harness.log.request_allocation();
    let _ = harness.log.run_jobs(NO_SYNC);
    harness.log.has_allocated_space()
}

/// The log reported space right after a failed write or a reopen, and its broker became leader again.
#[test]
fn unreserved_space_counts_only_after_it_is_filled_with_zeros() {
    for rests in [false, true] {
        let mut harness = log_on_full_disk();
        if rests {
            harness.log.close_idle_files();
            assert!(!can_allocate(&mut harness), "to open the file makes no room");
        }
        harness.disk.inject(Fault::WriteFindsNoSpace { nth: 1 });
        assert!(!can_allocate(&mut harness) && harness.log.has_allocation_failed(), "it still takes nothing");
        assert!(can_allocate(&mut harness));
        harness.append(vec![new_batch(1, 500, 3, Timestamp(5))]).expect("room again");
        harness.commit();
        harness.restart(|disk| disk.crash(&CrashOptions::default()));
    }
}

#[test]
fn an_append_fits_although_a_whole_step_cannot_be_filled() {
    let mut harness = log_on_full_disk();
    harness.disk.inject(Fault::WriteFindsNoSpace { nth: 1 });
    harness.append(vec![new_batch(1, 500, 3, Timestamp(5))]).expect("there is room for so little");
    harness.commit();
    harness.restart(|disk| disk.crash(&CrashOptions::default()));
}
