//! Which syncs run inline on the shard's thread.

use quire_protocol::limits;
use quire_storage::{JobOptions, NewBatch};

use super::*;
use crate::event_loop::run::InlineSyncs;

/// Returns the sync task for one record of about `bytes` bytes.
fn sync_task(bytes: usize) -> (TopicPartition, Task) {
    let options = quire_storage::LogOptions::default();
    let disk = SimDisk::new(1);
    let (mut log, _) = Log::open(Arc::new(disk), "/data/0".as_ref(), PARTITION, options).expect("a new log");
    let bytes = test_batch(&"x".repeat(bytes));
    let header = BatchHeader::check(&bytes).expect("just built");
    let mut batches = vec![NewBatch { header, bytes: bytes[..].into() }];
    while let Err(refused) = log.append(batches, CONTEXT) {
        batches = refused.batches;
        let job = log.next_job(JobOptions { sync: false }).expect("a job allocates space");
        log.complete(job.run());
    }
    let job = log.next_job(JobOptions { sync: true }).expect("a job syncs the record");
    assert_eq!(job.kind(), JobKind::Sync);
    (PARTITION, Task::Job(job))
}

#[test]
fn single_small_sync_runs_inline() {
    let mut inline = InlineSyncs::default();
    let mut tasks = vec![sync_task(1000)];
    assert!(inline.take(Time::default(), &mut tasks).is_some());
    assert!(tasks.is_empty());
    assert!(inline.take(Time::default(), &mut vec![sync_task(1000)]).is_none(), "the first is not back");
    inline.under_way -= 1;
    assert!(inline.take(Time::default(), &mut vec![sync_task(1000)]).is_some());
}

#[test]
fn syncs_that_can_share_the_device_or_take_long_go_to_flushers() {
    let mut inline = InlineSyncs::default();
    let mut two = vec![sync_task(10), sync_task(10)];
    assert!(inline.take(Time::default(), &mut two).is_none(), "two run side by side");
    assert_eq!(two.len(), 2);
    let mut large = vec![sync_task(limits::LONE_SYNC_BYTES_MAX as usize)];
    assert!(inline.take(Time::default(), &mut large).is_none(), "appends go on meanwhile");
    assert!(inline.take(Time::default(), &mut Vec::new()).is_none());
}

#[test]
fn flushers_do_the_syncs_briefly_after_an_outlier_and_for_long_on_a_slow_disk() {
    let mut inline = InlineSyncs::default();
    let mut now = Time::default();
    for (took_ms, pause_ms) in [(3, 30), (3, 1_000), (3, 1_000), (2, 0), (50, 500), (1, 0), (30_000, 1_000)] {
        let after = |ms| now + Duration::from_millis(ms);
        inline.record_duration(now, after(took_ms));
        if pause_ms > 0 {
            assert!(
                inline.take(after(took_ms + pause_ms - 1), &mut vec![sync_task(10)]).is_none(),
                "{took_ms}"
            );
        }
        now = after(took_ms + pause_ms);
        assert!(inline.take(now, &mut vec![sync_task(10)]).is_some(), "{took_ms}");
        inline.under_way -= 1;
    }
}
