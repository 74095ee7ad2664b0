//! Idempotent producers: each batch is appended once, however often it is resent.

use std::assert_matches;

use quire_engine::producer::ProducerOwner;
use quire_protocol::batch::{self, ProducerIdentity};
use quire_protocol::frame::Chain;
use quire_protocol::replicate::{Follow, LeaderMessage};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence};
use quire_storage::disk::Fault;

use super::admission::{connect, from_leader};
use super::suspects::{OTHER, last_follow, two_replicas};
use super::*;
use crate::maintenance::producer_memory::{ProducerBudget, ProducerMemory};

fn producer(epoch: u16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(epoch) }
}

impl Rig {
    fn describes_producers(&mut self) -> bool {
        let (reply, mut described) = tokio::sync::oneshot::channel();
        self.apply(Event::DescribeProducers { partition: PARTITION, only: None, reply });
        described.try_recv().is_ok()
    }

    fn assign_leader(&mut self, leader: Option<BrokerId>, leader_epoch: u32, is_counted: bool) {
        let assignment = Arc::new(two_replicas(leader, leader_epoch, is_counted));
        self.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    }

    fn sequenced_produce(&self, stream: &Stream, epoch: u16, sequence: u32) -> Event {
        self.sequenced_produce_of(stream, epoch, sequence, "v")
    }

    /// Produces these sequence numbers in one round, and runs all tasks.
    fn produce_numbered(&mut self, stream: &Stream, sequences: std::ops::Range<u32>) {
        self.run_round(
            sequences.map(|sequence| self.sequenced_produce(stream, 0, sequence)).collect::<Vec<_>>(),
        );
        self.run_all();
    }

    fn sequenced_produce_of(&self, stream: &Stream, epoch: u16, sequence: u32, text: &str) -> Event {
        let Event::Produce(id, mut request) = self.produce_event(stream, text) else { unreachable!() };
        batch::number(&mut request.batch, producer(epoch), Sequence(sequence));
        request.header = BatchHeader::check(&request.batch).expect("just numbered");
        Event::Produce(id, request)
    }
}

#[test]
fn duplicate_gets_the_original_ack() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut first = Stream::new(Acks::All);
    let mut again = Stream::new(Acks::All);
    rig.apply_and_run(rig.sequenced_produce(&first, 0, 0));
    let original = first.take_replies();
    rig.advance(Duration::from_secs(1));
    rig.apply(rig.sequenced_produce(&again, 0, 0));
    assert_eq!(again.take_replies(), original, "offset, append time and chain: at once, it is committed");
    assert_eq!(rig.read_offsets(), [0, 1], "and it is there once");
    assert_eq!(rig.memory_in_use(), 0);
}

/// The duplicate's acknowledgement also promises that the batch is committed.
#[test]
fn duplicate_of_an_uncommitted_batch_waits_for_the_commit() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut lost = Stream::new(Acks::All);
    let mut again = Stream::new(Acks::All);
    rig.apply(rig.sequenced_produce(&lost, 0, 0));
    rig.apply(rig.sequenced_produce(&again, 0, 0));
    assert_eq!((lost.take_offsets(), again.take_offsets()), (vec![], vec![]));
    rig.run_all();
    assert_eq!((lost.take_offsets(), again.take_offsets()), (vec![Ok(1)], vec![Ok(1)]));
    assert_eq!(rig.read_offsets(), [0, 1]);
}

/// The connection is lost after a window was sent. The retries and new batches arrive in the same round.
#[test]
fn a_window_that_comes_twice_in_one_round_is_appended_once_and_in_order() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut lost = Stream::new(Acks::All);
    let mut again = Stream::new(Acks::All);
    let mut events: Vec<_> = (0..40).map(|sequence| rig.sequenced_produce(&lost, 0, sequence)).collect();
    events.extend((0..64).map(|sequence| rig.sequenced_produce(&again, 0, sequence)));
    rig.run_round(events);
    rig.run_all();
    assert_eq!(lost.take_offsets(), (1..=40).map(Ok).collect::<Vec<_>>());
    assert_eq!(again.take_offsets(), (1..=64).map(Ok).collect::<Vec<_>>());
    assert_eq!(rig.read_offsets(), (0..=64).collect::<Vec<_>>());
}

#[test]
fn sequence_gap_ends_the_stream() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    let mut other = Stream::new(Acks::All);
    let events = [0, 2, 1]
        .map(|sequence| rig.sequenced_produce(&stream, 0, sequence))
        .into_iter()
        .chain([rig.produce_event(&other, "not numbered")]);
    rig.run_round(events.collect::<Vec<_>>());
    rig.run_all();
    assert_eq!(
        stream.take_offsets(),
        [Ok(1), Err(ErrorCode::OutOfOrderSequence)],
        "the third comes too late"
    );
    assert_eq!(other.take_offsets(), [Ok(2)], "others are not concerned");
    let mut again = Stream::new(Acks::All);
    rig.produce_numbered(&again, 1..3);
    assert_eq!(again.take_offsets(), [Ok(3), Ok(4)]);
    assert_eq!(rig.memory_in_use(), 0);
}

#[test]
fn fenced_and_unknown_producers_are_rejected() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut stream = Stream::new(Acks::All);
    rig.apply(rig.sequenced_produce(&stream, 0, 5));
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::UnknownProducerId)]);
    let mut stream = Stream::new(Acks::All);
    rig.apply_and_run(rig.sequenced_produce(&stream, 3, 0));
    let mut zombie = Stream::new(Acks::All);
    rig.apply(rig.sequenced_produce(&zombie, 2, 0));
    assert_eq!(
        (stream.take_offsets(), zombie.take_offsets()),
        (vec![Ok(1)], vec![Err(ErrorCode::FencedProducerEpoch)])
    );
}

/// The broker is killed with acks in flight. Surviving batches are duplicates, and the others can be resent.
#[test]
fn restart_rebuilds_producer_state_from_the_log() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let stream = Stream::new(Acks::All);
    rig.produce_numbered(&stream, 0..10);
    let disk = rig.disk.fork(3);
    let mut rig = Rig::on_disk(disk, TopicConfig::default());
    let mut again = Stream::new(Acks::All);
    rig.produce_numbered(&again, 5..12);
    assert_eq!(again.take_offsets(), (6..=12).map(Ok).collect::<Vec<_>>());
    assert_eq!(rig.read_offsets(), (0..=12).collect::<Vec<_>>());
}

/// A producer retries after retention has deleted its batches, and again after a restart.
#[test]
fn duplicate_of_a_deleted_batch_gets_the_original_ack() {
    let config = TopicConfig {
        segment_bytes: 64 * 1024,
        retention: Some(Duration::from_secs(60)),
        ..TopicConfig::default()
    };
    let mut rig = Rig::new(config.clone());
    let mut lost = Stream::new(Acks::All);
    let text = "x".repeat(20_000);
    for sequence in 0..9 {
        rig.apply_and_run(rig.sequenced_produce_of(&lost, 0, sequence, &text));
    }
    let originals = take_acks(&mut lost);
    for _ in 0..6 {
        rig.advance_and_run(Duration::from_secs(61));
    }
    assert_eq!(rig.read_offsets(), [0; 0], "all of it is deleted");
    let sent_again = |rig: &mut Rig| {
        let mut again = Stream::new(Acks::All);
        let events = (0..9).map(|sequence| rig.sequenced_produce_of(&again, 0, sequence, &text));
        rig.run_round(events.collect::<Vec<_>>());
        rig.run_all();
        take_acks(&mut again)
    };
    assert_eq!(sent_again(&mut rig), originals);
    let mut rig = Rig::on_disk(rig.disk.fork(3), config);
    assert_eq!(sent_again(&mut rig), originals);
    let mut next = Stream::new(Acks::All);
    rig.apply_and_run(rig.sequenced_produce(&next, 0, 9));
    assert_eq!((next.take_offsets(), rig.read_offsets()), (vec![Ok(9)], vec![9]));
}

/// Takes the replies, as offset, append time and chain hash.
fn take_acks(stream: &mut Stream) -> Vec<Result<(Offset, Timestamp, Chain), ErrorCode>> {
    let place = |answer: ProduceReply| match answer {
        Ok(ack) => Ok((ack.base_offset, ack.append_time, ack.chain)),
        Err(error) => Err(error.code),
    };
    stream.take_replies().into_iter().map(place).collect()
}

/// A failed append must not make its retry a duplicate.
#[test]
fn batch_rejected_by_a_full_disk_can_be_retried() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let large = vec![0u8; 600 * 1024];
    let free = rig.disk.clone();
    free.set_capacity(Some(0));
    let mut refused = Stream::new(Acks::All);
    let mut sequence = 0;
    // Produce until the preallocated space is used up.
    let outcome = loop {
        let Event::Produce(id, mut request) = rig.sequenced_produce(&refused, 0, sequence) else {
            unreachable!()
        };
        let mut builder = BatchBuilder::new(Compression::None);
        let record = Record { value: Some(large.clone().into()), ..Record::default() };
        builder.push(&record, Timestamp(1)).expect("it fits");
        let built = builder.finish_numbered(Some((producer(0), Sequence(sequence)))).expect("no compression");
        request.header = BatchHeader::check(&built).expect("just built");
        request.batch = built[..].into();
        rig.apply_and_run(Event::Produce(id, request));
        match refused.take_offsets()[..] {
            [Ok(_)] => sequence += 1,
            ref other => break other.to_vec(),
        }
    };
    assert_eq!(outcome, [Err(ErrorCode::DiskFull)]);
    free.set_capacity(None);
    let mut again = Stream::new(Acks::All);
    rig.apply_and_run(rig.sequenced_produce(&again, 0, sequence));
    rig.apply_and_run(rig.sequenced_produce(&again, 0, sequence));
    let end = u64::from(sequence) + 1;
    assert_eq!(again.take_offsets(), [Ok(end), Ok(end)]);
}

/// The next start loads the snapshot and replays the frames after it.
#[test]
fn clean_stop_stores_a_producer_snapshot() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let stream = Stream::new(Acks::All);
    rig.produce_numbered(&stream, 0..10);
    assert_eq!(rig.close().clean, 1);
    let dir = test_store(&rig.disk).partition_dir(PARTITION);
    let (log, _) =
        Log::open(Arc::new(rig.disk.clone()), &dir, PARTITION, quire_storage::LogOptions::default())
            .expect("it was closed");
    let stored = log.reader().producers().expect("it can be read").expect("it was stored");
    assert_eq!(stored.covers, Offset(11));
    drop(log);
    let mut rig = Rig::on_disk(rig.disk.fork(3), TopicConfig::default());
    let mut again = Stream::new(Acks::All);
    rig.produce_numbered(&again, 5..12);
    assert_eq!(again.take_offsets(), (6..=12).map(Ok).collect::<Vec<_>>());
}

/// Recovery reads only the log's tail. The replay met damage before it, and the partition went on without the later batches.
#[test]
fn damage_that_ends_the_replay_blocks_writes() {
    let config = TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() };
    let mut rig = Rig::new(config.clone());
    let lost = Stream::new(Acks::All);
    let text = "x".repeat(20_000);
    for sequence in 0..9 {
        rig.apply_and_run(rig.sequenced_produce_of(&lost, 0, sequence, &text));
    }
    let reader = rig.handle().reader().clone();
    rig.damage_first_segment();
    let has_error = |end| crate::task::producers::load_before(&reader, Offset(end)).error.is_some();
    assert_eq!((has_error(1), has_error(2)), (false, true), "a truncation at 1 removes the damaged frame");
    assert_eq!(rig.close().clean, 1);
    let disk = rig.disk.fork(3);
    disk.remove(&test_store(&disk).partition_dir(PARTITION).join("producers")).expect("it was stored");

    let mut rig = Rig::on_disk(disk, config);
    let mut again = Stream::new(Acks::All);
    rig.apply_and_run(rig.sequenced_produce_of(&again, 0, 1, &text));
    assert_eq!(again.take_offsets(), [Err(ErrorCode::CorruptLog)]);
}

/// An I/O error is not damage on the only replica. The partition accepted retries as new batches, and stored that state when it stopped.
#[test]
fn a_read_error_that_ends_the_replay_blocks_writes_until_a_restart() {
    let config = TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() };
    let mut rig = Rig::new(config.clone());
    let lost = Stream::new(Acks::All);
    let text = "x".repeat(20_000);
    for sequence in 0..9 {
        rig.apply_and_run(rig.sequenced_produce_of(&lost, 0, sequence, &text));
    }
    assert_eq!(rig.close().clean, 1);
    let disk = rig.disk.fork(3);
    disk.remove(&test_store(&disk).partition_dir(PARTITION).join("producers")).expect("it was stored");
    disk.inject(Fault::ReadFails { path: rig.first_segment(), range: 30_000..30_001 });
    let retry = |rig: &mut Rig| {
        let mut again = Stream::new(Acks::All);
        rig.apply_and_run(rig.sequenced_produce_of(&again, 0, 8, &text));
        again.take_offsets()
    };

    let mut rig = Rig::on_disk(disk, config.clone());
    assert_eq!(retry(&mut rig), [Err(ErrorCode::StorageFailed)]);
    rig.disk.heal();
    assert_eq!(rig.read_offsets(), Vec::from_iter(0..9), "the records stay readable");
    assert_eq!(retry(&mut rig), [Err(ErrorCode::StorageFailed)], "the state is still incomplete");
    assert!(!rig.describes_producers());
    rig.close();

    let mut rig = Rig::on_disk(rig.disk.clone(), config);
    assert_eq!(retry(&mut rig), [Ok(8)]);
    assert!(rig.describes_producers());
    assert_eq!(rig.handle().reader().end_offset(), Offset(9));
}

/// A replica of 309 batches with a snapshot at its end, before it opens as a follower. Truncating it at 9 needs a rebuild.
fn follower_with_long_tail() -> Rig {
    let mut rig = Rig::new(TopicConfig { segment_bytes: 64 * 1024, ..TopicConfig::default() });
    for offset in 0..9 {
        assert_eq!(rig.produce_once(&"x".repeat(20_000)), [Ok(offset)]);
    }
    rig.assign_leader(Some(BrokerId(0)), 2, true);
    for first in (0..300).step_by(50) {
        rig.produce_numbered(&Stream::new(Acks::All), first..first + 50);
    }
    assert_eq!(rig.close().clean, 1);
    let rig = Rig::unopened(rig.disk.fork(3), TopicConfig::default(), LeaderEpoch(3));
    rig.shared.configure(Arc::new(two_replicas(Some(OTHER), 3, true)), Arc::default());
    rig
}

#[test]
fn a_shortage_that_ends_a_rebuild_fails_the_replica_until_it_is_reopened() {
    let mut rig = follower_with_long_tail();
    rig.open();
    let message = LeaderMessage::Diverging { slot: connect(&mut rig), epoch: LeaderEpoch(1), end: Offset(9) };
    rig.apply(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames(Vec::new()) });
    let Some((_, Task::RebuildAndTruncate { job, reader, to })) = rig.tasks.pop_back() else {
        panic!("the truncation needs a rebuild");
    };
    // The shortage ends between the task's two halves.
    rig.disk.inject(Fault::FewDescriptors { count: 0 });
    let rebuilt = Box::new(crate::task::producers::load_before(&reader, to));
    rig.disk.heal();
    rig.apply_and_run(Event::Done(PARTITION, TaskDone::Truncated(job.run(), rebuilt)));
    let state = rig.handle().state();
    assert_matches!(*state, PartitionState::Failed { .. });

    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    assert_eq!(rig.handle().reader().end_offset(), Offset(9));
}

/// A truncation removes more batches than the state remembers. The rebuilt state lacks everything after the damage.
#[test]
fn damage_that_ends_a_rebuild_makes_the_replica_suspect() {
    let mut rig = follower_with_long_tail();
    rig.damage_first_segment();
    rig.open();
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    let message = LeaderMessage::Diverging { slot: connect(&mut rig), epoch: LeaderEpoch(1), end: Offset(9) };
    from_leader(&mut rig, message, Vec::new());
    let state = rig.handle().state();
    assert_matches!(*state, PartitionState::Corrupt { .. });
    assert_matches!(rig.shard.take_outgoing()[..], [Outgoing::ReportSuspect { partition: PARTITION, .. }]);
}

#[test]
fn state_that_a_hole_cut_short_is_not_described_after_the_repair_is_given_up() {
    let mut rig = follower_with_long_tail();
    let assignment = Assignment { repairs_holes: true, ..two_replicas(None, 3, true) };
    rig.shared.configure(Arc::new(assignment), Arc::default());
    rig.disk
        .remove(&test_store(&rig.disk).partition_dir(PARTITION).join("producers"))
        .expect("it was stored");
    rig.damage_first_segment();
    rig.open();
    let state = rig.handle().state();
    assert_matches!(*state, PartitionState::Repairing { .. });
    assert!(!rig.describes_producers());

    rig.apply_and_run(Event::Damaged { partition: PARTITION, what: "the repair failed".to_owned() });
    let state = rig.handle().state();
    assert_matches!(*state, PartitionState::Corrupt { .. });
    assert!(!rig.describes_producers());
}

/// An isolated leader appends unreplicated batches. It returns as a follower, and stops cleanly during a log
/// truncation or reset. When it leads again, the producer's retries of those batches must be appended.
#[test]
fn batch_truncated_during_shutdown_is_not_a_duplicate() {
    for is_dropped in [false, true] {
        let mut rig = Rig::with_first_record(TopicConfig::default());
        rig.assign_leader(Some(BrokerId(0)), 2, true);
        let mut pending = Stream::new(Acks::All);
        rig.produce_numbered(&pending, 0..3);
        assert_eq!(
            (pending.take_offsets(), rig.read_offsets()),
            (vec![], vec![0]),
            "the other does not follow"
        );
        rig.shard.take_outgoing();
        rig.assign_leader(Some(OTHER), 3, !is_dropped);
        let Some(Outgoing::Connect(uplink)) = rig.shard.take_outgoing().pop() else { panic!("it follows") };
        rig.apply(Event::LinkUp { leader: OTHER });
        let slot = last_follow(&uplink).expect("it asks with what it has").slot;
        rig.apply(match is_dropped {
            true => Event::Damaged { partition: PARTITION, what: "a test says so".to_owned() },
            false => {
                let message = LeaderMessage::Diverging { slot, epoch: LeaderEpoch(1), end: Offset(1) };
                Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() }
            }
        });
        while !rig.job_kinds().contains(&JobKind::Cut) {
            match last_follow(&uplink) {
                Some(Follow { slot, end, .. }) => {
                    let from = end;
                    let high_watermark = end;
                    let log_start = Offset::ZERO;
                    let message = LeaderMessage::Accepted { slot, from, high_watermark, log_start };
                    rig.apply(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames::default() });
                }
                None => rig.run_task(0),
            }
        }
        assert_eq!(rig.close().clean, 1);
        if is_dropped {
            // As the only replica, it recovers the records and producer state that the reset set aside.
            let mut alone = Rig::with_epoch(rig.disk.fork(2), TopicConfig::default(), LeaderEpoch(4));
            let mut again = Stream::new(Acks::All);
            alone.produce_numbered(&again, 0..3);
            assert_eq!(
                (again.take_offsets(), alone.read_offsets()),
                (vec![Ok(1), Ok(2), Ok(3)], vec![0, 1, 2, 3])
            );

            let dir = rig.shard.store.partition_dir(PARTITION);
            for name in rig.disk.list(&dir).expect("the log").iter().filter(|name| name.ends_with(".aside")) {
                rig.disk.remove(&dir.join(name)).expect("it was listed");
            }
        }
        let mut rig = Rig::with_epoch(rig.disk.fork(3), TopicConfig::default(), LeaderEpoch(4));
        let end = rig.handle().reader().end_offset().0;
        assert_eq!(end, if is_dropped { 0 } else { 1 });
        let mut again = Stream::new(Acks::All);
        rig.produce_numbered(&again, 0..3);
        assert_eq!(again.take_offsets(), (end..end + 3).map(Ok).collect::<Vec<_>>());
        assert_eq!(rig.read_offsets(), (0..end + 3).collect::<Vec<_>>(), "what was acknowledged is there");
    }
}

#[test]
fn a_flood_of_producers_evicts_only_those_of_its_user() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.shard.producer_memory = ProducerMemory::new(ProducerBudget::new(4096, 1));
    let mut send = |user: &str, id: u64, sequence: u32| {
        let mut stream = Stream::new(Acks::All);
        let Event::Produce(partition, mut request) = rig.produce_event(&stream, "v") else { unreachable!() };
        let identity = ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(0) };
        batch::number(&mut request.batch, identity, Sequence(sequence));
        request.header = BatchHeader::check(&request.batch).expect("just numbered");
        request.permit = request.permit.owned_by(ProducerOwner::of(user));
        rig.apply_and_run(Event::Produce(partition, request));
        stream.take_offsets()
    };
    assert_eq!(send("quiet", 0, 0), [Ok(1)]);
    for id in 1..=50 {
        assert_eq!(send("flood", id, 0), [Ok(id + 1)]);
    }
    assert_eq!(send("quiet", 0, 0), [Ok(1)], "the oldest producer is still known");
    assert_eq!(send("flood", 50, 0), [Ok(51)], "and so is the newest");
    assert_eq!(send("flood", 1, 1), [Err(ErrorCode::UnknownProducerId)]);
}
