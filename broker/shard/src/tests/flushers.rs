//! Checks that slow kinds of jobs do not delay the others.

use std::assert_matches;
use std::time::Instant;

use quire_protocol::CollectBTree;
use quire_storage::disk::Disk;
use quire_storage::{JobOptions, Journal, JournalOptions, NewBatch};

use super::*;
use crate::disk::flush::Flushers;
use crate::disk_health::DiskHealth;
use crate::event::queue::{EventReceiver, event_queue};
use crate::event::router::DirectSender;
use crate::task::key_lookup::KeyLookup;
use crate::testing::SharedMetadata;

/// The timeout for anything that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_file_job_does_not_wait_behind_a_log_that_is_opened_or_a_key_lookup() {
    let health = DiskHealth::new(1, 1, Duration::from_secs(5), SharedMetadata::new());
    let (queue, flushers) = Flushers::start(1, 1, &ShardMetrics::none(), &health).expect("threads start");
    let disk = SimDisk::new(1);
    let dir = PathBuf::from("/data");
    disk.create_dir_all(&dir).expect("the disk has room");
    let back = |events| DirectSender { events, thread: std::thread::current(), task: Arc::default() };
    // Block the only opener thread: its result is never received.
    let (untaken, receiver) = event_queue();
    let blocked = receiver.block_senders();
    let open = Task::Open {
        disk: Arc::new(disk.clone()),
        dir: dir.join("0"),
        partition: PARTITION,
        is_held: false,
        options: quire_storage::LogOptions::default(),
        readers: None,
    };
    queue.submit(PARTITION, open, &back(untaken.clone()));

    let options = quire_storage::LogOptions::default();
    let (mut log, _) = Log::open(Arc::new(disk), &dir.join("1"), PARTITION, options).expect("a new log");
    let reader = log.reader();
    let below = Offset::ZERO;
    let lookup = KeyLookup { number: 0, reader, below, keys: [].into(), batches: Vec::new() };
    queue.submit(PARTITION, Task::LookUpKeys(Box::new(lookup)), &back(untaken));
    let bytes = test_batch("needs a segment");
    let header = BatchHeader::check(&bytes).expect("just built");
    let batches = vec![NewBatch { header, bytes: bytes[..].into() }];
    log.append(batches, CONTEXT).expect_err("there is no segment yet");
    let job = log.next_job(JobOptions { sync: false }).expect("a job creates the segment");
    let (events, done) = event_queue();
    queue.submit(PARTITION, Task::Job(job), &back(events));
    assert_matches!(wait_for_events(&done, 1)[..], [Event::Done(PARTITION, TaskDone::Job(_))]);
    drop((blocked, queue));
    flushers.join();
}

#[test]
fn no_other_job_waits_behind_a_job_of_a_key_index() {
    use quire_storage::{CompactionSettings, JobKind, LogOptions};

    let health = DiskHealth::new(1, 1, Duration::from_secs(5), SharedMetadata::new());
    let (queue, flushers) = Flushers::start(1, 1, &ShardMetrics::none(), &health).expect("threads start");
    let job_of_new_log = |kind: JobKind| {
        let options = LogOptions { segment_bytes: 4096, key_index_run_entries: 4, ..LogOptions::default() };
        let disk = Arc::new(SimDisk::new(1));
        let (mut log, _) = Log::open(disk, "/log".as_ref(), PARTITION, options.clone()).expect("a new log");
        let bytes = test_batch("a record");
        let header = BatchHeader::check(&bytes).expect("just built");
        while log.size_bytes() < 20_000 {
            log.run_jobs(JobOptions { sync: true });
            log.set_high_watermark(log.durable_end());
            // An append that lacks space is repeated after the next jobs.
            drop(log.append(vec![NewBatch { header, bytes: bytes[..].into() }], CONTEXT));
        }
        log.set_options(LogOptions { has_key_index: true, ..options });
        log.compact(Timestamp(1000), &CompactionSettings::default());
        loop {
            match log.next_job(JobOptions { sync: true }).expect("a job of this kind is due") {
                job if job.kind() == kind => return Task::Job(job),
                job => drop(log.complete(job.run())),
            }
        }
    };
    let back = |events| DirectSender { events, thread: std::thread::current(), task: Arc::default() };
    // These jobs block their threads: their results are never received.
    let (untaken, receiver) = event_queue();
    let blocked = receiver.block_senders();
    for kind in [JobKind::IndexKeys, JobKind::BuildKeyIndex] {
        queue.submit(PARTITION, job_of_new_log(kind), &back(untaken.clone()));
    }
    for kind in [JobKind::Sync, JobKind::Compact] {
        let (events, done) = event_queue();
        queue.submit(PARTITION, job_of_new_log(kind), &back(events));
        assert_eq!(wait_for_events(&done, 1).len(), 1, "{kind:?} waits");
    }
    drop((blocked, queue));
    flushers.join();
}

#[test]
fn many_first_writes_and_closes_share_their_syncs() {
    const LOGS: u64 = 100;
    for has_barrier in [true, false] {
        let health = DiskHealth::new(1, 5, Duration::from_secs(5), SharedMetadata::new());
        let (queue, flushers) = Flushers::start(4, 4, &ShardMetrics::none(), &health).expect("threads start");
        let (events, done) = event_queue();
        let back = DirectSender { events, thread: std::thread::current(), task: Arc::default() };
        let disk = SimDisk::new(1);
        disk.set_has_barrier(has_barrier);
        // Returns the results in the order of the tasks, and the syncs that they took.
        let run = |tasks: Vec<Task>| {
            let syncs = || disk.counters().syncs + disk.counters().dir_syncs;
            let before = syncs();
            let numbered =
                (0..).zip(tasks).map(|(number, task)| (partition(number), task, tracing::Span::none()));
            queue.submit_together(numbered.collect(), &back);
            let events = wait_for_events(&done, LOGS as usize);
            assert_eq!(events.len(), LOGS as usize);
            let results = events.into_iter().map(|event| match event {
                Event::Done(partition, done) => (partition, done),
                other => panic!("{other:?}"),
            });
            (results.collect_map().into_values(), syncs() - before)
        };

        let journal = Journal::open(JournalOptions::new(Arc::new(disk.clone()), "/".as_ref(), 1024 * 1024));
        let journal = Some(journal.expect("an empty disk"));
        let options = quire_storage::LogOptions { journal, repairs_holes: true, ..Default::default() };
        let bytes = test_batch("needs a segment");
        let batch =
            NewBatch { header: BatchHeader::check(&bytes).expect("just built"), bytes: bytes[..].into() };
        let (mut logs, mut rolls) = (Vec::new(), Vec::new());
        for number in 0..LOGS as u32 {
            let dir = PathBuf::from(format!("/topics/{number}"));
            let opened = Log::open(Arc::new(disk.clone()), &dir, partition(number), options.clone());
            let (mut log, _) = opened.expect("a new log");
            log.append(vec![batch.clone()], CONTEXT).expect_err("there is no segment yet");
            rolls.push(Task::Job(
                log.next_job(JobOptions { sync: false }).expect("a job creates the segment"),
            ));
            logs.push(log);
        }

        let (results, syncs) = run(rolls);
        assert_eq!(syncs, if has_barrier { 2 * 3 } else { 5 * LOGS }, "two groups");
        for (log, done) in logs.iter_mut().zip(results) {
            let TaskDone::Job(done) = done else { panic!("{done:?}") };
            log.complete(done);
            log.append(vec![batch.clone()], CONTEXT).expect("the log has its segment");
        }

        let (mut results, syncs) = run(logs.into_iter().map(|log| Task::Close(Box::new(log))).collect());
        assert!(results.all(|done| matches!(done, TaskDone::Closed(Ok(())))));
        assert_eq!(syncs, if has_barrier { LOGS + 2 * 5 } else { 9 * LOGS });
        drop(queue);
        flushers.join();
    }
}

/// Returns the events once there are `count`, or those that arrive before the timeout.
fn wait_for_events(receiver: &EventReceiver, count: usize) -> Vec<Event> {
    let deadline = Instant::now() + TIMEOUT;
    let mut events = Vec::new();
    loop {
        receiver.take_into(&mut events);
        match deadline.checked_duration_since(Instant::now()) {
            Some(left) if events.len() < count => std::thread::park_timeout(left),
            _ => return events,
        }
    }
}

fn partition(number: u32) -> TopicPartition {
    TopicPartition { partition: quire_protocol::PartitionIndex(number), ..PARTITION }
}
