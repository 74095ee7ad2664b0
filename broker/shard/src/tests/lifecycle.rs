//! Opening, retention, deletion, closing.

use std::assert_matches;

use quire_engine::replication::Replica;
use quire_protocol::topic_config::Sync;

use super::*;
use crate::shard::maintenance::RETENTION_ROUND_LOGS;
use crate::shard::opening::OpenRecovery;

fn remove_event() -> (Event, oneshot::Receiver<()>) {
    let (done, removed) = oneshot::channel();
    (Event::Remove { partition: PARTITION, done }, removed)
}

#[test]
fn close_acks_appended_batches_and_leaves_a_clean_log() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    let (done, mut closed) = oneshot::channel();
    rig.apply(Event::Close { done });
    rig.produce(&stream, "too late");
    assert_eq!(stream.take_offsets(), [], "the first is still to be answered");
    rig.run_all();
    assert_eq!(stream.take_offsets(), [Ok(1), Err(ErrorCode::ShuttingDown)]);
    assert_eq!(closed.try_recv(), Ok(Closed { partitions: 1, clean: 1 }));
    assert!(rig.shard.is_closed());
    assert_eq!(*rig.shared.state(), PartitionState::Closed);

    let dir = rig.shard.store.partition_dir(PARTITION);
    let options = quire_storage::LogOptions::default();
    let opened = Log::open(Arc::new(rig.disk.clone()), &dir, PARTITION, options);
    let (log, report) = opened.expect("closed in order");
    assert!(report.was_clean);
    assert_eq!(log.end_offset(), Offset(2));
}

#[test]
fn a_shard_without_partitions_closes_at_once() {
    let now = clock_at(Timestamp(0));
    let mut shard = new_shard(now, test_store(&SimDisk::new(1)));
    let (done, mut closed) = oneshot::channel();
    shard.apply(now, Event::Close { done }, &mut Vec::new());
    shard.write(now, &mut Vec::new());
    shard.send_replies(&mut Vec::new());
    assert_eq!(closed.try_recv(), Ok(Closed::default()));
}

#[test]
fn deleted_partition_is_released_after_its_jobs() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    let (event, mut removed) = remove_event();
    rig.apply(event);
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::UnknownTopic)]);
    assert!(rig.handle().changes().borrow().is_closed, "readers see the close");
    assert!(removed.try_recv().is_err(), "a sync still uses its files");
    rig.run_all();
    assert_eq!(removed.try_recv(), Ok(()));

    let mut late = Stream::new(Acks::All);
    rig.produce(&late, "two");
    assert_eq!(late.take_offsets(), [Err(ErrorCode::UnknownTopic)]);
}

/// The topic is deleted while the replica is already being removed because it moved away.
#[test]
fn every_removal_request_is_confirmed() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.produce(&Stream::new(Acks::All), "one");
    let ((moved, mut is_moved), (deleted, mut is_deleted)) = (remove_event(), remove_event());
    rig.apply(moved);
    rig.apply_and_run(deleted);
    assert_eq!((is_moved.try_recv(), is_deleted.try_recv()), (Ok(()), Ok(())));
}

#[test]
fn partition_deleted_while_opening_is_released() {
    let now = clock_at(Timestamp(0));
    let disk = SimDisk::new(1);
    let mut shard = new_shard(now, test_store(&disk));
    let (queue, _events) = mpsc::channel(1);
    let shared = Arc::new(SharedPartition::new(
        PARTITION,
        false,
        queue,
        single_replica(LeaderEpoch(1)),
        Arc::default(),
    ));
    let mut tasks = Vec::new();
    shard.apply(now, Event::Open(shared), &mut tasks);
    let (event, mut removed) = remove_event();
    shard.apply(now, event, &mut tasks);
    assert!(removed.try_recv().is_err(), "its log is being opened");
    let (id, task) = tasks.pop().expect("the log is being opened");
    shard.apply(now, Event::Done(id, task.run()), &mut tasks);
    shard.write(now, &mut tasks);
    shard.send_replies(&mut tasks);
    assert_eq!((removed.try_recv(), tasks.len()), (Ok(()), 0));
}

#[test]
fn removing_an_unknown_partition_is_confirmed_at_once() {
    let mut rig = Rig::new(TopicConfig::default());
    let (event, mut removed) = remove_event();
    rig.apply_and_run(event);
    assert_eq!(removed.try_recv(), Ok(()));
    let (event, mut removed) = remove_event();
    rig.apply(event);
    assert_eq!(removed.try_recv(), Ok(()));
}

#[test]
fn retention_advances_the_log_start_and_keeps_read_slices_valid() {
    let config = TopicConfig {
        segment_bytes: 64 * 1024,
        retention: Some(Duration::from_secs(60)),
        ..TopicConfig::default()
    };
    let mut rig = Rig::new(config);
    let stream = Stream::new(Acks::All);
    for _ in 0..9 {
        rig.produce_and_run(&stream, &"x".repeat(20_000));
    }
    let handle = rig.handle();
    let mut changes = handle.changes();
    let held = handle.reader().read(Offset::ZERO, 1, Offset(9), Residency::Any).expect("all is there");
    changes.mark_unchanged();

    rig.advance_and_run(Duration::from_secs(30));
    assert_eq!(handle.reader().log_start(), Offset::ZERO, "nothing is old enough");
    // Deletion needs a checkpoint first, and happens at the next retention check.
    for _ in 0..4 {
        rig.advance_and_run(Duration::from_secs(31));
    }
    let log_start = handle.reader().log_start();
    assert!(log_start > Offset::ZERO, "old segments are gone");
    assert!(changes.has_changed().expect("the partition is open"));
    assert_eq!(changes.borrow_and_update().log_start, log_start);
    assert_eq!(rig.read_offsets(), (log_start.0..9).collect::<Vec<_>>(), "the rest is there");
    let gone = handle.reader().read(Offset::ZERO, 1, Offset(9), Residency::Any);
    let code = gone.map_err(|error| RequestError::from(error).code).err();
    assert_eq!(code, Some(ErrorCode::OffsetOutOfRange));
    let header = FrameHeader::parse(&held.frames[0]).expect("what a reader holds stays intact");
    assert_eq!(header.base_offset, Offset::ZERO);
}

#[test]
fn idle_log_resumes_at_its_end_offset() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    for _ in 0..3 {
        rig.advance_and_run(RETENTION_INTERVAL);
    }
    let mut stream = Stream::new(Acks::All);
    rig.produce_and_run(&stream, "after a rest");
    assert_eq!((stream.take_offsets(), rig.read_offsets()), (vec![Ok(1)], vec![0, 1]));
}

#[test]
fn readers_are_woken_by_the_high_watermark() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut changes = rig.handle().changes();
    rig.produce(&Stream::new(Acks::All), "one");
    assert!(!changes.has_changed().expect("open"), "nothing can be read yet");
    rig.run_all();
    let watermarks = *changes.borrow_and_update();
    assert_eq!(watermarks.high_watermark, Offset(2));
    assert_eq!(rig.handle().reader().high_watermark(), Offset(2));
}

#[test]
fn a_partition_that_is_being_removed_does_not_keep_the_shard_from_closing() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.produce(&Stream::new(Acks::All), "keeps a sync under way");
    let (event, mut removed) = remove_event();
    rig.apply(event);
    let (done, mut closed) = oneshot::channel();
    rig.apply(Event::Close { done });
    assert!(removed.try_recv().is_err() && closed.try_recv().is_err(), "the sync is not back yet");
    rig.run_all();
    assert_eq!(removed.try_recv(), Ok(()));
    assert_eq!(closed.try_recv(), Ok(Closed::default()), "it was not there to be closed");
}

#[test]
fn settings_that_change_while_the_log_is_opened_count() {
    let now = clock_at(Timestamp(0));
    let mut shard = new_shard(now, test_store(&SimDisk::new(1)));
    let (queue, _events) = mpsc::channel(1);
    let shared = Arc::new(SharedPartition::new(
        PARTITION,
        false,
        queue,
        single_replica(LeaderEpoch(1)),
        Arc::default(),
    ));
    let mut tasks = Vec::new();
    shard.apply(now, Event::Open(shared.clone()), &mut tasks);
    let config = Arc::new(TopicConfig { message_bytes_max: 2048, ..TopicConfig::default() });
    let changed =
        Event::Configure { partition: PARTITION, assignment: single_replica(LeaderEpoch(2)), config };
    shard.apply(now, changed, &mut tasks);
    let (id, task) = tasks.pop().expect("the log is being opened");
    shard.apply(now, Event::Done(id, task.run()), &mut tasks);
    let handle = PartitionHandle::of(shared);
    assert_eq!((handle.config().message_bytes_max, handle.leader_epoch()), (2048, LeaderEpoch(2)));
    assert_eq!(*handle.state(), PartitionState::Online);
}

#[test]
fn a_sync_that_ends_while_a_segment_is_rolled_does_not_roll_another() {
    let config = TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() };
    let mut rig = Rig::with_first_record(config);
    let mut stream = Stream::new(Acks::All);
    let large = "x".repeat(40_000);
    rig.produce_and_run(&stream, &large);
    assert_eq!(stream.take_offsets(), [Ok(1)]);
    for number in 1..=5 {
        // One batch with a pending sync, and one that needs the next segment.
        rig.produce(&stream, "small");
        rig.produce(&stream, &large);
        let kinds = rig.job_kinds();
        let sync = kinds.iter().position(|kind| *kind == JobKind::Sync).expect("the first is being synced");
        assert!(kinds.len() > 1, "the second waits for a segment");
        rig.run_task(sync);
        rig.run_all();
        assert_eq!(stream.take_offsets(), [Ok(2 * number), Ok(2 * number + 1)]);
    }
    let names = rig.disk.list(&rig.shard.store.partition_dir(PARTITION)).expect("it is there");
    let segments = names.iter().filter(|name| name.ends_with(".log")).count();
    assert_eq!(segments, 6, "one for each that was filled: {names:?}");
}

fn rig_with_overdue_sync() -> Rig {
    let sync_interval = Duration::from_secs(1);
    let config = TopicConfig { sync: Sync::Interval, sync_interval, ..TopicConfig::default() };
    let mut rig = Rig::new(config);
    rig.produce_and_run(&Stream::new(Acks::All), "one");
    assert_eq!(rig.shard.deadline(), Some(rig.now.time + sync_interval));
    rig.advance(sync_interval);
    rig.run_round([]);
    assert_eq!(rig.job_kinds(), [JobKind::Sync]);
    rig.produce(&Stream::new(Acks::All), "two");
    rig.advance(sync_interval);
    rig
}

#[test]
fn a_removed_partition_does_not_wake_the_shard_for_its_sync() {
    let mut rig = rig_with_overdue_sync();
    let (event, mut removed) = remove_event();
    rig.apply(event);
    rig.run_round([]);
    assert!(rig.shard.deadline().expect("retention is due") > rig.now.time, "the shard would spin");
    rig.run_all();
    assert_eq!(removed.try_recv(), Ok(()));
}

/// A closing leader never proposes to remove lagging followers, so their deadline would make the shard spin.
#[test]
fn a_partition_that_closes_does_not_wake_the_shard_for_its_followers() {
    let mut rig = Rig::unopened(SimDisk::new(1), TopicConfig::default(), LeaderEpoch(1));
    let mut led = Assignment::alone(BrokerId(0), LeaderEpoch(1));
    let other = Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
    led.membership.replicas.insert(BrokerId(1), other);
    led.membership.in_sync.insert(BrokerId(1));
    rig.shared.configure(Arc::new(led), Arc::default());
    rig.open();
    rig.produce(&Stream::new(Acks::All), "one");
    assert!(!rig.tasks.is_empty(), "the disk has something to do");
    let (done, _closed) = oneshot::channel();
    rig.apply(Event::Close { done });
    rig.advance(Limits::default().replica_lag * 2);
    rig.run_round([]);
    assert_eq!(rig.shard.deadline(), Some(rig.shard.retention_due), "the shard would spin");
}

#[test]
fn failed_partition_has_no_deadline() {
    let mut rig = rig_with_overdue_sync();
    rig.disk.inject(quire_storage::disk::Fault::SyncFails { nth: 1 });
    rig.run_all();
    assert_matches!(*rig.shared.state(), PartitionState::Failed { .. });
    rig.run_round([]);
    assert_eq!(rig.shard.deadline(), Some(rig.shard.retention_due));
}

#[test]
fn retention_check_of_many_logs_takes_several_rounds() {
    let mut rig = Rig::new(TopicConfig::default());
    for partition in (1..=RETENTION_ROUND_LOGS as u32).map(PartitionIndex) {
        let id = TopicPartition { partition, ..PARTITION };
        let assignment = single_replica(LeaderEpoch(1));
        let shared = SharedPartition::new(id, false, mpsc::channel(1).0, assignment, Arc::default());
        rig.shard.slots.insert(id, Slot::Failed { shared: Arc::new(shared), recovery: OpenRecovery::Retry });
    }
    rig.now.time = Time::ZERO + RETENTION_INTERVAL;
    for (retried, is_due) in [(RETENTION_ROUND_LOGS - 1, true), (RETENTION_ROUND_LOGS, false)] {
        rig.run_round([]);
        assert_eq!(rig.tasks.iter().filter(|(id, _)| *id != PARTITION).count(), retried);
        assert_eq!(rig.shard.deadline() <= Some(rig.now.time), is_due);
    }
}
