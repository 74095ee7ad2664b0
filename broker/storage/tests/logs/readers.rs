//! The descriptors that readers use, and reads that fail.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::{Fault, SimDisk};
use quire_storage::{JobOptions, Log, LogOptions, OpenSegments, ReadError, Residency, Scrub};

use crate::harness::*;

/// Opens a log, and commits six segments of one record each.
fn log_of_six_segments(disk: &SimDisk, dir: &str, options: LogOptions) -> Log {
    let (mut log, _) =
        Log::open(Arc::new(disk.clone()), Path::new(dir), test_partition(), options).expect("a new log");
    for tag in 0..6 {
        let at = context(&log, LeaderEpoch(0), Timestamp(5));
        append_to(&mut log, vec![new_batch(1, 3000, tag, Timestamp(5))], at);
        log.run_jobs(JobOptions { sync: true });
    }
    log.set_high_watermark(log.end_offset());
    assert_eq!(log.reader().segment_count(), 6);
    log
}

#[test]
fn all_logs_share_one_limit_for_the_segments_that_were_written_or_read() {
    const LOGS: u64 = 10;
    let disk = SimDisk::new(1);
    // Each log has its active segment, and a job or a read opens a few files more.
    disk.inject(Fault::FewDescriptors { count: LOGS + 3 + 4 });
    let options = LogOptions { open_segments: Some(OpenSegments::new(3)), ..small_options() };
    let mut logs = Vec::from_iter(
        (0..LOGS).map(|number| log_of_six_segments(&disk, &format!("/{number}"), options.clone())),
    );

    for _ in ["recent", "old"] {
        for (offset, log) in (0..6).flat_map(|offset| logs.iter().map(move |log| (Offset(offset), log))) {
            let slice =
                log.reader().read(offset, 1, log.end_offset(), Residency::Any).expect("a descriptor is free");
            assert_eq!(slice.next_offset, Offset(offset.0 + 1));
        }
        logs.iter_mut().for_each(Log::release_caches);
    }
}

#[test]
fn a_failed_read_is_remembered_until_it_succeeds() {
    for is_found_by_scrub in [false, true] {
        let disk = SimDisk::new(1);
        let reader = log_of_six_segments(&disk, DIR, small_options()).reader();
        disk.inject(Fault::ReadFails { path: files_with_suffix(&disk, ".log").remove(0), range: 2000..2001 });
        assert!(!reader.has_failed_read());

        let error = match is_found_by_scrub {
            true => reader.scrub(Scrub::new(), 1).err(),
            false => reader.read(Offset::ZERO, 1, Offset(6), Residency::Any).err(),
        };
        assert_matches!(error, Some(ReadError::Io { .. }));
        reader.read(Offset(3), 1, Offset(6), Residency::Any).expect("another segment is readable");
        for _ in 0..2 {
            assert_matches!(reader.repeat_failed_read(), Some((Offset::ZERO, ReadError::Io { .. })));
        }

        disk.heal();
        assert!(reader.repeat_failed_read().is_none() && !reader.has_failed_read());
    }
}
