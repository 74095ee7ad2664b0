//! Full disks, failed syncs and damaged logs: the errors that clients get, and how the partition recovers.

use std::assert_matches;
use std::sync::Mutex;

use quire_engine::replication::Replica;
use quire_storage::ReadError;
use quire_storage::disk::{CrashOptions, Fault, Operation, Survival};
use tracing::span::{self, Attributes, Id};
use tracing::{Level, Metadata, Subscriber};

use super::*;

/// Produces until the disk is full. Returns the number of acknowledged batches.
fn fill_disk(rig: &mut Rig, stream: &mut Stream) -> u64 {
    let text = "x".repeat(60_000);
    for written in 0..1_000 {
        rig.produce_and_run(stream, &text);
        match stream.take_offsets()[..] {
            [Ok(_)] => {}
            [Err(ErrorCode::DiskFull)] => return written,
            ref other => panic!("neither written nor refused: {other:?}"),
        }
    }
    panic!("the disk never fills");
}

fn small_disk_rig() -> Rig {
    let rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.set_capacity(Some(1024 * 1024));
    rig
}

#[test]
fn full_disk_rejects_writes_until_there_is_space() {
    let mut rig = small_disk_rig();
    let written = fill_disk(&mut rig, &mut Stream::new(Acks::All));
    assert_eq!(*rig.handle().state(), PartitionState::DiskFull);
    assert_eq!(rig.read_offsets().len() as u64, written + 1);
    assert_eq!(rig.memory_in_use(), 0);

    rig.disk.set_capacity(None);
    let mut refused = Stream::new(Acks::All);
    rig.produce_and_run(&refused, "looks for space");
    assert_eq!(refused.take_replies().len(), 1);
    assert!(rig.produce_once("finds it")[0].is_ok());
    assert_eq!(*rig.handle().state(), PartitionState::Online);
}

#[test]
fn full_disk_and_its_end_are_logged_once() {
    let mut rig = small_disk_rig();
    let logged = LogRecorder::default();
    // With a single subscriber, a thread without one that logs first disables that call site for all threads.
    let _other = tracing::Dispatch::new(LogRecorder::default());
    let _guard = tracing::subscriber::set_default(logged.clone());
    fill_disk(&mut rig, &mut Stream::new(Acks::All));
    for _ in 0..5 {
        rig.produce_and_run(&Stream::new(Acks::All), &"x".repeat(60_000));
    }
    assert_eq!(logged.take(), [Level::WARN, Level::ERROR], "the first refusal of the disk, and of produce");

    rig.disk.set_capacity(None);
    for _ in 0..3 {
        rig.produce_and_run(&Stream::new(Acks::All), &"x".repeat(60_000));
    }
    assert_eq!(logged.take(), [Level::INFO]);
}

#[test]
fn stream_appends_nothing_after_an_error() {
    let mut rig = small_disk_rig();
    let mut stream = Stream::new(Acks::All);
    fill_disk(&mut rig, &mut stream);
    rig.disk.set_capacity(None);
    let end = rig.handle().reader().end_offset();
    for text in ["sent before the client got the error", "and another"] {
        rig.produce_and_run(&stream, text);
    }
    assert_eq!(stream.take_offsets(), [], "one failure answered them all");
    assert_eq!((rig.handle().reader().end_offset(), rig.memory_in_use()), (end, 0));

    let mut other = Stream::new(Acks::All);
    rig.produce_and_run(&other, "looks for space");
    other.take_replies();
    assert!(rig.produce_once("a new stream")[0].is_ok(), "a stream that was not refused goes on");
}

#[test]
fn acks_none_stream_gets_one_error() {
    let mut rig = small_disk_rig();
    fill_disk(&mut rig, &mut Stream::new(Acks::All));
    let mut stream = Stream::new(Acks::None);
    let text = "x".repeat(60_000);
    let requests: Vec<Event> = (0..2 * IN_FLIGHT_MAX).map(|_| rig.produce_event(&stream, &text)).collect();
    rig.run_round(requests);
    rig.run_all();
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::DiskFull)]);
    assert_eq!(rig.memory_in_use(), 0);
}

#[test]
fn error_is_sent_after_earlier_acks() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.disk.set_capacity(Some(300_000));
    rig.produce(&stream, "fits");
    assert_eq!(rig.job_kinds(), [JobKind::Sync]);
    rig.produce(&stream, &"x".repeat(400_000));
    while rig.job_kinds().len() > 1 {
        let other = rig.job_kinds().iter().position(|kind| *kind != JobKind::Sync).expect("two jobs differ");
        rig.run_task(other);
    }
    assert_eq!(stream.take_offsets(), [], "the first is not on disk yet");
    rig.run_all();
    assert_eq!(stream.take_offsets(), [Ok(1), Err(ErrorCode::DiskFull)]);
}

#[test]
fn failed_sync_stops_writes_and_acks() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    let mut other = Stream::new(Acks::Leader);
    rig.produce(&stream, "one");
    rig.produce(&other, "two");
    rig.disk.inject(Fault::SyncFails { nth: 1 });
    rig.run_all();
    let failed = [Err(ErrorCode::StorageFailed)];
    assert_eq!((stream.take_offsets(), other.take_offsets()), (failed.to_vec(), failed.to_vec()));
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });

    rig.disk.take_trace();
    let mut late = Stream::new(Acks::All);
    rig.produce(&late, "three");
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(late.take_offsets(), failed);
    assert_eq!(rig.disk.take_trace(), [], "the log is not touched again");
    assert_eq!(rig.read_offsets(), [0], "what was committed before can be read");
    assert_eq!(rig.memory_in_use(), 0);
}

/// A replica that has lost its leadership gets no appends that would find the room.
#[test]
fn full_log_finds_space_without_appends() {
    let mut rig = small_disk_rig();
    fill_disk(&mut rig, &mut Stream::new(Acks::All));
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull), "there still is none");

    rig.disk.set_capacity(None);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!((rig.shard.write_blocker(), &*rig.handle().state()), (None, &PartitionState::Online));
}

/// Otherwise the broker would give up its leaderships until a restart.
#[test]
fn damage_clears_the_write_blocker() {
    let mut rig = small_disk_rig();
    fill_disk(&mut rig, &mut Stream::new(Acks::All));
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
    rig.apply_and_run(Event::Damaged { partition: PARTITION, what: "a test says so".to_owned() });
    assert_eq!(rig.shard.write_blocker(), None);
}

#[test]
fn descriptor_shortage_is_named_and_recovers() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.inject(Fault::FewDescriptors { count: 0 });
    assert_eq!(rig.produce_once(&"x".repeat(400_000)), [Err(ErrorCode::Unavailable)]);
    let PartitionState::Exhausted { what } = (*rig.handle().state()).clone() else { panic!("it is known") };
    assert!(what.contains("open files"), "{what}");
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::Exhausted));
    assert!(!rig.shared.is_suspect(), "nothing is lost");

    rig.disk.heal();
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!((rig.shard.write_blocker(), &*rig.handle().state()), (None, &PartitionState::Online));
}

/// Returns a rig that has recovered from a sync without space, with or without losing the page cache.
fn rig_after_full_disk(is_cache_lost: bool) -> Rig {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    rig.disk.set_full_when_synced(true);
    rig.run_all();
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::StorageFailed)]);
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull), "there still is none");
    assert_eq!(rig.read_offsets(), [0], "reads continue");

    rig.disk.set_full_when_synced(false);
    if is_cache_lost {
        rig.disk.drop_caches();
    }
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!((rig.shard.write_blocker(), &*rig.handle().state()), (None, &PartitionState::Online));
    rig
}

/// Seed 0x42051011a: a deposed leader kept its published role for as long as its log could not be reopened.
#[test]
fn log_that_cannot_be_reopened_stops_leading_when_it_is_deposed() {
    use super::suspects::{OTHER, two_replicas};

    let mut rig = Rig::with_first_record(TopicConfig::default());
    let stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    rig.disk.set_full_when_synced(true);
    rig.run_all();
    rig.advance_and_run(RETENTION_INTERVAL);
    rig.apply_and_run(configure(TopicConfig::default()));
    assert!(rig.handle().role().is_leading, "the only replica serves reads");

    let assignment = Arc::new(two_replicas(Some(OTHER), 2, false));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: rig.shared.config() });
    let role = rig.handle().role();
    assert_eq!((role.leader, role.is_leading, role.is_readable), (Some(OTHER), false, false));
}

/// The log must continue in new files: in the old ones, a power loss could remove acknowledged records.
#[test]
fn only_replica_recovers_from_a_sync_without_space() {
    for is_cache_lost in [false, true] {
        let mut rig = rig_after_full_disk(is_cache_lost);
        let mut stream = Stream::new(Acks::All);
        for _ in 0..4 {
            rig.produce_and_run(&stream, &"x".repeat(60_000));
        }
        let acknowledged: Vec<u64> =
            stream.take_offsets().into_iter().map(|outcome| outcome.expect("room")).collect();
        assert_eq!(acknowledged.len(), 4);
        assert!(!rig.shared.is_suspect(), "it is the only replica");
        rig.disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
        let rig = Rig::on_disk(rig.disk.fork(2), TopicConfig::default());
        assert!(
            acknowledged.iter().chain(&[0]).all(|offset| rig.read_offsets().contains(offset)),
            "{acknowledged:?}"
        );
    }
}

#[test]
fn log_opened_on_a_full_disk_is_read_only_until_there_is_space() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    for _ in 0..2 {
        rig.produce_and_run(&Stream::new(Acks::All), "committed");
    }
    rig.disk.set_full_when_synced(true);
    rig.produce_and_run(&Stream::new(Acks::All), "one");
    rig.disk.kill();
    let mut rig = Rig::on_disk(rig.disk.clone(), TopicConfig::default());
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
    assert!(!rig.read_offsets().is_empty());
    assert_eq!(rig.produce_once("too early"), [Err(ErrorCode::StorageFailed)]);

    rig.disk.set_full_when_synced(false);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!((rig.shard.write_blocker(), &*rig.handle().state()), (None, &PartitionState::Online));
    assert!(rig.produce_once("taken")[0].is_ok());
    assert!(rig.read_offsets().len() > 3);
}

#[test]
fn a_failed_write_fails_its_batches() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.inject(Fault::WriteFails { nth: 1 });
    assert_eq!(rig.produce_once("one"), [Err(ErrorCode::StorageFailed)]);
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });
}

#[test]
fn a_failed_partition_closes_but_not_cleanly() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.inject(Fault::SyncFails { nth: 1 });
    rig.produce_and_run(&Stream::new(Acks::All), "one");
    assert_eq!(rig.close(), Closed { partitions: 1, clean: 0 });
}

#[test]
fn damaged_log_serves_intact_records_and_rejects_writes() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let stream = Stream::new(Acks::All);
    for _ in 0..8 {
        rig.produce_and_run(&stream, &"x".repeat(3_000));
    }
    let path = segment_path(&rig);
    rig.disk.kill();
    rig.disk.heal();
    rig.disk.flip_bit(&path, 14_000, 3);

    let mut rig = Rig::on_disk(rig.disk.fork(2), TopicConfig::default());
    let PartitionState::Corrupt { what, .. } = (*rig.handle().state()).clone() else {
        panic!("the damage lies below what was known to be on disk")
    };
    assert!(what.contains("offsets 5 to"), "{what}");
    let mut refused = Stream::new(Acks::All);
    rig.produce(&refused, "one more");
    assert_eq!(refused.take_offsets(), [Err(ErrorCode::CorruptLog)]);
    let handle = rig.handle();
    let reader = handle.reader();
    let read = |offset| reader.read(Offset(offset), 1, reader.high_watermark(), Residency::Any);
    assert!(read(0).is_ok() && read(4).is_ok());
    assert!(handle.check_end_intact().is_ok(), "intact records follow the damage");
    assert_eq!(read(5).map_err(|error| RequestError::from(error).code).err(), Some(ErrorCode::CorruptLog));
}

#[test]
fn damage_found_by_a_reader_stops_produce_and_the_clean_close() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let early = Stream::new(Acks::All);
    for _ in 0..4 {
        rig.produce_and_run(&early, "intact");
    }
    let mut under_way = Stream::new(Acks::All);
    rig.produce(&under_way, "written before the damage is known");
    let damaged = || Event::Damaged { partition: PARTITION, what: "offset 2 cannot be read".to_owned() };
    rig.run_round([damaged(), damaged()]);
    rig.run_all();
    assert_eq!(under_way.take_offsets(), [Ok(5)], "what was written is still acknowledged");
    let what = "offset 2 cannot be read".to_owned();
    assert_eq!(*rig.handle().state(), PartitionState::Corrupt { what, reaches_end: false });

    assert_eq!(rig.produce_once("one more"), [Err(ErrorCode::CorruptLog)]);
    assert_eq!((rig.read_offsets().len(), rig.memory_in_use()), (6, 0));

    assert_eq!(rig.close(), Closed { partitions: 1, clean: 0 });
}

#[test]
fn damage_removes_the_clean_marker() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    assert_eq!(rig.close().clean, 1);
    let mut rig = Rig::on_disk(rig.disk.clone(), TopicConfig::default());
    rig.apply(Event::Damaged { partition: PARTITION, what: "offset 0 cannot be read".to_owned() });
    assert_eq!(rig.close().clean, 0);

    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let options = crate::replica::limits::log_options(
        &TopicConfig::default(),
        &single_replica(LeaderEpoch(1)),
        &Limits::default(),
    );
    let (_, report) = quire_storage::Log::open_existing(Arc::new(rig.disk.clone()), &dir, PARTITION, options)
        .expect("it opens");
    assert!(!report.was_clean, "the next start looks at the log");
}

#[tokio::test]
async fn handle_reports_damage_to_the_shard_before_the_client() {
    let (queue, mut events) = mpsc::channel(1);
    let shared =
        SharedPartition::new(PARTITION, false, queue, single_replica(LeaderEpoch(1)), Arc::default());
    let handle = PartitionHandle::of(Arc::new(shared));
    let error = ReadError::Corrupt {
        offset: Offset(7),
        segment: "0.log".to_owned(),
        position: 64,
        what: "the checksum differs".to_owned(),
    };
    assert_eq!(handle.read_failed(error).await.code, ErrorCode::CorruptLog);
    let Ok(Event::ReadFailed { partition, error }) = events.try_recv().map(Event::from) else {
        panic!("the damage is reported")
    };
    assert_eq!(partition, PARTITION);
    assert_eq!(error.to_string(), "damaged record at offset 7: 0.log, byte 64: the checksum differs");
}

#[test]
fn failed_open_is_retried() {
    let disk = SimDisk::new(1);
    let mut rig = Rig::unopened(disk, TopicConfig::default(), LeaderEpoch(1));
    rig.disk.inject(Fault::FewDescriptors { count: 0 });
    rig.open();
    assert_matches!(*rig.shared.state(), PartitionState::Failed { .. }, "no descriptor is free");
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_matches!(*rig.shared.state(), PartitionState::Failed { .. }, "there still is none");

    rig.disk.heal();
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(*rig.shared.state(), PartitionState::Online);
    assert_eq!(rig.produce_once("one"), [Ok(0)]);
}

#[test]
fn damaged_manifest_is_a_non_retriable_error() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.close();
    let manifest = test_store(&rig.disk).partition_dir(PARTITION).join("manifest");
    rig.disk.flip_bit(&manifest, 20, 3);

    let rig = Rig::on_disk(rig.disk.clone(), TopicConfig::default());
    let error = rig.shared.state().error().expect("it can not be opened");
    assert_eq!((error.code, error.code.is_retriable()), (ErrorCode::CorruptLog, false));
    assert!(error.message.starts_with("/data/topics/"), "{}", error.message);
    assert!(error.message.ends_with("restore it, or move the directory away"), "{}", error.message);
}

#[test]
fn outdated_metadata_blocks_writes_but_not_reads() {
    let rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.kill();
    rig.disk.heal();
    let mut rig = Rig::with_epoch(rig.disk.fork(2), TopicConfig::default(), LeaderEpoch(0));
    let PartitionState::Outdated { what } = (*rig.handle().state()).clone() else {
        panic!("it cannot lead in an epoch that has passed")
    };
    assert!(what.contains("leader epoch 1, but the metadata has only 0"), "{what}");
    assert!(what.ends_with("restore a newer one"), "{what}");
    let mut refused = Stream::new(Acks::All);
    rig.produce(&refused, "one more");
    assert_eq!(refused.take_offsets(), [Err(ErrorCode::StorageFailed)]);
    assert_eq!(rig.read_offsets(), [0]);
}

#[test]
fn only_a_lasting_wait_for_the_metadata_is_logged() {
    let rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.kill();
    rig.disk.heal();
    let logged = LogRecorder::default();
    let _other = tracing::Dispatch::new(LogRecorder::default());
    let _guard = tracing::subscriber::set_default(logged.clone());
    let warnings = || logged.take().into_iter().filter(|level| *level == Level::WARN).count();

    let mut rig = Rig::with_epoch(rig.disk.fork(2), TopicConfig::default(), LeaderEpoch(0));
    assert_eq!(warnings(), 0);
    for _ in 0..3 {
        rig.advance_and_run(RETENTION_INTERVAL);
    }
    assert_eq!(warnings(), 1);
}

/// A killed broker may restart with metadata that is older than its log, until the quorum sends the rest.
/// That must neither make the replica suspect nor need another restart.
#[test]
fn metadata_that_catches_up_with_the_log_ends_the_wait() {
    let rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.kill();
    rig.disk.heal();
    let mut rig = Rig::with_epoch(rig.disk.fork(2), TopicConfig::default(), LeaderEpoch(0));
    assert_matches!(*rig.handle().state(), PartitionState::Outdated { .. });
    rig.apply(configure(TopicConfig::default()));
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    rig.run_all();
    assert_eq!(rig.produce_once("one more"), [Ok(1)]);
}

#[test]
fn outdated_replica_is_not_reported_as_suspect() {
    let rig = Rig::with_first_record(TopicConfig::default());
    rig.disk.kill();
    rig.disk.heal();
    let mut behind = Assignment::alone(BrokerId(0), LeaderEpoch(0));
    let other = Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
    behind.membership.replicas.insert(BrokerId(1), other);
    let mut rig = Rig::unopened(rig.disk.fork(2), TopicConfig::default(), LeaderEpoch(0));
    rig.shared.configure(Arc::new(behind.clone()), Arc::default());
    rig.open();
    assert_eq!(rig.shard.take_outgoing().len(), 0, "it is not reported as suspect");
    // It did not lead in the outdated epoch, but leads in the next one.
    behind.leader_epoch = LeaderEpoch(2);
    rig.apply(Event::Configure {
        partition: PARTITION,
        assignment: Arc::new(behind),
        config: Arc::default(),
    });
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    assert_eq!(rig.handle().leader_epoch(), LeaderEpoch(2));
    let mut stream = Stream::new(Acks::Leader);
    rig.produce_and_run(&stream, "one more");
    assert_eq!(stream.take_offsets(), [Ok(1)]);
}

/// Records the levels of the messages logged on its thread.
#[derive(Debug, Clone, Default)]
struct LogRecorder(Arc<Mutex<Vec<Level>>>);

impl LogRecorder {
    /// Takes the levels logged since the last call.
    fn take(&self) -> Vec<Level> {
        std::mem::take(&mut *self.0.lock().expect("not poisoned"))
    }
}

impl Subscriber for LogRecorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &tracing::Event<'_>) {
        self.0.lock().expect("not poisoned").push(*event.metadata().level());
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

fn segment_path(rig: &Rig) -> PathBuf {
    let is_log = |operation: &Operation| match operation {
        Operation::Write(path, _) if path.extension().is_some_and(|extension| extension == "log") => {
            Some(path.clone())
        }
        _ => None,
    };
    rig.disk.take_trace().iter().find_map(|event| is_log(&event.operation)).expect("the segment was written")
}

/// The limit must not count as a full disk, which would make the broker give up all its leaderships.
#[test]
fn a_log_that_can_add_no_segment_names_that_limit() {
    use quire_storage::small_file::{self, Format};
    const MANIFEST: Format = Format { magic: *b"QMAN", version: 1, body_len_max: 1024 };
    const NEXT_SERIAL_POSITION: std::ops::Range<usize> = 30..34;
    let config = TopicConfig { segment_bytes: limits::SEGMENT_BYTES_MIN, ..TopicConfig::default() };
    let mut rig = Rig::with_first_record(config.clone());
    rig.apply_and_run(Event::Close { done: oneshot::channel().0 });
    // A manifest that has run out of serial numbers is full too, and quicker to create.
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let mut manifest = small_file::load(&rig.disk, &dir, "manifest", MANIFEST).expect("intact").to_vec();
    manifest[NEXT_SERIAL_POSITION].fill(0xff);
    small_file::replace(&rig.disk, &dir, "manifest", MANIFEST, &manifest).expect("there is room");

    let mut rig = Rig::on_disk(rig.disk.clone(), config);
    let mut stream = Stream::new(Acks::All);
    for _ in 0..3 {
        rig.produce_and_run(&stream, &"x".repeat(60_000));
    }
    let error = stream.take_replies().into_iter().find_map(Result::err).expect("one segment holds no more");
    assert!(error.message.contains("limit of 65536 segments") && error.code.is_retriable(), "{error:?}");
    assert_eq!(rig.shard.write_blocker(), None);
}
