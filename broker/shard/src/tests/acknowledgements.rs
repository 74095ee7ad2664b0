//! When acknowledgements are sent, in which order, and what they guarantee.

use std::assert_matches;

use quire_engine::{Random, SplitMix64};
use quire_protocol::topic_config::Sync;
use quire_storage::disk::{CrashOptions, Operation, Survival};
use quire_storage::{Log, LogOptions};

use super::*;

fn interval_sync_config() -> TopicConfig {
    TopicConfig { sync: Sync::Interval, sync_interval: Duration::from_millis(500), ..TopicConfig::default() }
}

fn sync_count(disk: &SimDisk) -> usize {
    let is_sync = |event: &quire_storage::disk::Event| matches!(event.operation, Operation::Sync(_));
    disk.take_trace().iter().filter(|event| is_sync(event)).count()
}

/// Returns the log end after a power loss that drops everything unsynced.
fn surviving_end(disk: &SimDisk) -> Offset {
    let disk = disk.fork(9);
    disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
    let dir = test_store(&disk).partition_dir(PARTITION);
    let (log, _) = Log::open(Arc::new(disk), &dir, PARTITION, LogOptions::default()).expect("it recovers");
    log.end_offset()
}

#[test]
fn no_acknowledgement_leaves_before_the_sync_that_covers_it() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    assert_eq!(rig.job_kinds(), [JobKind::Sync]);
    assert_eq!(stream.take_offsets(), [], "it is in the page cache only");
    assert_eq!(rig.read_offsets(), [0], "and not readable");

    rig.produce(&stream, "two");
    assert_eq!(rig.job_kinds(), [JobKind::Sync], "one sync at a time");
    rig.run_task(0);
    assert_eq!(stream.take_offsets(), [Ok(1)], "the sync began before the second was written");
    assert_eq!(rig.read_offsets(), [0, 1]);

    assert_eq!(rig.job_kinds(), [JobKind::Sync]);
    rig.run_task(0);
    assert_eq!(stream.take_offsets(), [Ok(2)]);
    assert_eq!(rig.memory_in_use(), 0);
}

#[test]
fn ack_carries_offset_time_and_epoch() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce_and_run(&stream, "one");
    let answers = stream.take_replies();
    let [Ok(ack)] = &answers[..] else { panic!("one acknowledgement: {answers:?}") };
    let chain = ack.chain;
    let expected = Ack {
        base_offset: Offset(1),
        append_time: rig.now.timestamp,
        leader_epoch: LeaderEpoch(1),
        log_start: Offset::ZERO,
        replicas_on_disk: 1,
        chain,
    };
    assert_eq!(*ack, expected);
}

#[test]
fn streams_share_one_write_and_one_sync_per_round() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut streams: Vec<Stream> = (0..16).map(|_| Stream::new(Acks::All)).collect();
    rig.disk.take_trace();
    let requests: Vec<Event> = streams.iter().map(|stream| rig.produce_event(stream, "one each")).collect();
    rig.run_round(requests);
    rig.run_all();
    let trace = rig.disk.take_trace();
    let operations: Vec<_> = trace.iter().map(|event| &event.operation).collect();
    assert_matches!(operations[..], [Operation::Write(..), Operation::Sync(_)]);
    for (at, stream) in streams.iter_mut().enumerate() {
        assert_eq!(stream.take_offsets(), [Ok(at as u64 + 1)]);
    }
}

#[test]
fn batches_that_wait_for_space_are_appended_in_the_order_they_came() {
    let mut rig = Rig::new(TopicConfig::default());
    let mut one = Stream::new(Acks::All);
    let mut other = Stream::new(Acks::All);
    rig.produce(&one, "needs a first segment");
    assert_eq!(rig.job_kinds(), [JobKind::Roll]);
    rig.produce(&other, "second");
    rig.produce(&one, "third");
    assert_eq!(rig.job_kinds(), [JobKind::Roll], "nothing overtakes");
    rig.run_all();
    assert_eq!((one.take_offsets(), other.take_offsets()), (vec![Ok(0), Ok(2)], vec![Ok(1)]));
}

#[test]
fn acks_leader_waits_for_the_leaders_disk_and_acks_none_for_nothing() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut leader = Stream::new(Acks::Leader);
    let mut none = Stream::new(Acks::None);
    rig.produce(&leader, "for the leader");
    let waiting = rig.memory_in_use();
    rig.produce(&none, "unacknowledged");
    assert_eq!(rig.memory_in_use(), waiting, "acks = none releases its memory at once");
    assert_eq!(leader.take_offsets(), []);
    rig.run_all();
    assert_eq!((leader.take_offsets(), none.take_offsets()), (vec![Ok(1)], vec![]));
    assert_eq!(rig.read_offsets(), [0, 1, 2]);
}

#[test]
fn interval_mode_acks_at_once_and_syncs_later() {
    let mut rig = Rig::with_first_record(interval_sync_config());
    rig.advance_and_run(Duration::from_millis(500));
    rig.disk.take_trace();

    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    let answers = stream.take_replies();
    let [Ok(ack)] = &answers[..] else { panic!("one acknowledgement: {answers:?}") };
    assert_eq!((ack.base_offset, ack.replicas_on_disk), (Offset(1), 0));
    assert_eq!((rig.read_offsets(), rig.job_kinds()), (vec![0, 1], vec![]));

    let due = rig.now.time + Duration::from_millis(500);
    assert_eq!(rig.shard.deadline(), Some(due));
    rig.advance(Duration::from_millis(400));
    rig.produce(&stream, "two");
    assert_eq!(rig.shard.deadline(), Some(due), "the first batch decides");
    assert_eq!((sync_count(&rig.disk), rig.job_kinds()), (0, vec![]));

    rig.advance_and_run(Duration::from_millis(100));
    assert_eq!((sync_count(&rig.disk), surviving_end(&rig.disk)), (1, Offset(3)));
    assert_eq!(rig.shard.deadline(), Some(Time::ZERO + RETENTION_INTERVAL), "nothing is left to sync");
}

#[test]
fn append_during_an_interval_sync_schedules_another() {
    let mut rig = Rig::with_first_record(interval_sync_config());
    rig.advance(Duration::from_millis(500));
    rig.run_round([]);
    assert_eq!(rig.job_kinds(), [JobKind::Sync]);
    rig.produce(&Stream::new(Acks::All), "during the sync");
    let due = rig.now.time + Duration::from_millis(500);
    rig.run_all();
    assert_eq!(rig.shard.deadline(), Some(due), "the sync under way did not promise to cover it");
    rig.disk.take_trace();
    rig.advance_and_run(Duration::from_millis(500));
    assert_eq!((sync_count(&rig.disk), surviving_end(&rig.disk)), (1, Offset(2)));
}

#[test]
fn changing_the_sync_mode_applies_to_pending_batches() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    assert_eq!(stream.take_offsets(), []);
    rig.apply(configure(interval_sync_config()));
    assert_eq!(stream.take_offsets(), [Ok(1)], "the page cache is enough now");
    rig.run_all();
    rig.produce(&stream, "two");
    assert_eq!(stream.take_offsets(), [Ok(2)]);
    rig.apply(configure(TopicConfig::default()));
    rig.produce(&stream, "three");
    assert_eq!(stream.take_offsets(), [], "and now it is not");
    rig.run_all();
    assert_eq!((stream.take_offsets(), surviving_end(&rig.disk)), (vec![Ok(3)], Offset(4)));
}

/// For any interleaving of producers and flushers, each stream gets its replies in order, and each record is
/// durable when it is acknowledged.
#[test]
fn whatever_the_schedule_an_acknowledged_record_survives() {
    let mut acknowledged_streams = 0;
    for seed in 0..12 {
        let mut random = SplitMix64::new(seed);
        let config = TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() };
        let mut rig = Rig::new(config);
        let mut streams: Vec<Stream> = [Acks::All, Acks::Leader, Acks::All].map(Stream::new).into();
        let mut last = [None; 3];
        for _ in 0..60 {
            let choice = random.next_u64();
            match choice % 2 {
                0 => {
                    let stream = &streams[(choice >> 8) as usize % 3];
                    let text = "x".repeat((choice >> 16) as usize % 9000);
                    rig.produce(stream, &text);
                }
                _ if rig.tasks.is_empty() => {}
                _ => rig.run_task((choice >> 8) as usize % rig.tasks.len()),
            }
            check_replies(&rig, &mut streams, &mut last);
        }
        acknowledged_streams += last.iter().flatten().count();
        rig.run_all();
        check_replies(&rig, &mut streams, &mut last);
        assert_eq!(rig.memory_in_use(), 0, "seed {seed}: everything is answered");
    }
    assert!(acknowledged_streams > 0, "the random tasks acknowledge nothing");
}

fn check_replies(rig: &Rig, streams: &mut [Stream], last: &mut [Option<u64>; 3]) {
    let survives = surviving_end_if_any(rig, streams, last);
    let acknowledged = last.iter().flatten().max().map_or(Offset::ZERO, |offset| Offset(offset + 1));
    assert!(survives.is_none_or(|end| end >= acknowledged), "{survives:?} survives of {acknowledged}");
    assert!(rig.handle().reader().high_watermark() >= acknowledged, "acknowledged records are readable");
}

/// Returns the log end after a power loss, if anything new was acknowledged.
fn surviving_end_if_any(rig: &Rig, streams: &mut [Stream], last: &mut [Option<u64>; 3]) -> Option<Offset> {
    let mut is_new = false;
    for (stream, last) in streams.iter_mut().zip(last) {
        for outcome in stream.take_offsets() {
            let offset = outcome.expect("nothing fails here");
            assert!(last.is_none_or(|last| last < offset), "a stream is answered in its order");
            *last = Some(offset);
            is_new = true;
        }
    }
    is_new.then(|| surviving_end(&rig.disk))
}

/// A broker may be elected with an unverified clock that is days behind. Retention would delete its records.
#[test]
fn appends_wait_until_the_wall_clock_is_verified() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    let end = rig.handle().reader().end_offset();
    rig.now.awaits_verdict = true;
    rig.produce(&stream, "first");
    rig.produce_and_run(&stream, "second");
    assert_eq!((rig.handle().reader().end_offset(), stream.take_offsets()), (end, vec![]));

    rig.advance(rig.shard.deadline().expect("it looks again").since(rig.now.time));
    assert!(rig.now.time <= Time::ZERO + Duration::from_millis(100), "soon");
    (rig.now.awaits_verdict, rig.now.timestamp) = (false, Timestamp(9_000_000));
    rig.run_round([]);
    rig.run_all();
    let acks = stream.take_replies().into_iter().map(|ack| ack.expect("appended"));
    let acks: Vec<_> = acks.map(|ack| (ack.base_offset.0, ack.append_time.0)).collect();
    assert_eq!(acks, [(end.0, 9_000_000), (end.0 + 1, 9_000_000)]);
}
