//! Transactional batches and markers, on a leader and on a follower.

use std::assert_matches;

use bytes::Bytes;
use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::{self, Marker, ProducerIdentity};
use quire_protocol::condition::{AppendCondition, ConditionalAttempt};
use quire_protocol::replicate::LeaderMessage;
use quire_protocol::topic_config::Sync;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence};

use super::suspects::{OTHER, last_follow, two_replicas};
use super::*;

const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };

impl Rig {
    /// Returns a batch as Kafka's listener sends it.
    fn transactional_batch(&self, sequence: u32, enlisted: Option<u32>) -> ProduceRequest {
        let Event::Produce(_, mut request) = self.produce_event(&Stream::new(Acks::All), "v") else {
            unreachable!()
        };
        batch::number(&mut request.batch, PRODUCER, Sequence(sequence));
        batch::mark_transactional(&mut request.batch);
        ProduceRequest {
            header: BatchHeader::check(&request.batch).expect("just sealed"),
            unknown_producer: UnknownProducerPolicy::Append,
            enlisted: enlisted.map(TransactionNumber),
            ..request
        }
    }

    fn marker(&self, number: u32) -> ProduceRequest {
        let marker = Marker {
            producer: PRODUCER,
            number: TransactionNumber(number),
            outcome: TransactionOutcome::Commit,
        };
        ProduceRequest::of_marker(
            marker,
            self.now.wall,
            self.handle().leader_epoch(),
            Stream::new(Acks::All).reply.into(),
        )
    }

    /// Runs one round with these requests, each on a stream of its own, and no task.
    fn submit<const N: usize>(&mut self, requests: [ProduceRequest; N]) -> [Stream; N] {
        let streams = [(); N].map(|()| Stream::new(Acks::All));
        let events = requests.into_iter().zip(&streams).map(|(request, stream)| {
            Event::Produce(PARTITION, ProduceRequest { reply: stream.reply.clone().into(), ..request })
        });
        self.run_round(events);
        streams
    }

    /// Like [`Rig::submit`], but runs all tasks and returns the base offsets or error codes.
    fn submit_and_run<const N: usize>(
        &mut self,
        requests: [ProduceRequest; N],
    ) -> Vec<Result<u64, ErrorCode>> {
        let mut streams = self.submit(requests);
        self.run_all();
        streams.iter_mut().flat_map(Stream::take_offsets).collect()
    }

    fn last_stable_offset(&self) -> u64 {
        self.handle().reader().last_stable_offset().0
    }

    fn undelete(&mut self) {
        let undeletion =
            Some(Arc::new(Undeletion { first_epochs: vec![LeaderEpoch(2)], ..Undeletion::default() }));
        self.assign(Assignment { undeletion, ..Assignment::alone(BrokerId(0), LeaderEpoch(2)) });
    }

    fn with_open_transaction() -> Rig {
        let mut rig = Rig::new(TopicConfig::default());
        assert_eq!(rig.submit_and_run([rig.transactional_batch(0, Some(1))]), [Ok(0)]);
        rig
    }
}

/// KIP-890: a delayed batch hung the partition. KAFKA-19446: a late marker ended the next transaction.
#[test]
fn batches_and_markers_of_one_round_are_decided_in_order() {
    let mut rig = Rig::new(TopicConfig::default());
    let results = rig.submit_and_run([
        rig.transactional_batch(0, Some(1)),
        rig.transactional_batch(1, None),
        rig.marker(1),
        rig.transactional_batch(2, Some(1)),
        rig.transactional_batch(2, Some(2)),
        rig.marker(1),
    ]);
    assert_eq!(results[..5], [Ok(0), Ok(1), Ok(2), Err(ErrorCode::NotPossible), Ok(3)]);
    assert!(results[5].is_ok());
    assert_eq!((rig.read_offsets(), rig.last_stable_offset()), (vec![0, 1, 2, 3], 3));
    assert_eq!(rig.memory_in_use(), 0);
}

/// A restored coordinator can repeat such a marker, which must not commit aborted records.
#[test]
fn the_commit_marker_of_a_later_transaction_aborts_the_open_one() {
    for (epoch, stored) in [(1, TransactionOutcome::Commit), (2, TransactionOutcome::Abort)] {
        let mut rig = Rig::with_open_transaction();
        let producer = ProducerIdentity { epoch: ProducerEpoch(epoch), ..PRODUCER };
        let marker = Marker { producer, number: TransactionNumber(2), outcome: TransactionOutcome::Commit };
        let reply = Stream::new(Acks::All).reply.into();
        let request = ProduceRequest::of_marker(marker, rig.now.wall, rig.handle().leader_epoch(), reply);
        assert_eq!(rig.submit_and_run([request]), [Ok(1)]);
        let read = rig.handle().reader().read(Offset(1), 1024, Offset(2), Residency::Any);
        let batch = read.expect("it is committed").frames[0].slice(quire_protocol::frame::HEADER_LEN..);
        let header = BatchHeader::check(&batch).expect("it is intact");
        assert_eq!(Marker::parse(&header, &batch), Some(Marker { outcome: stored, ..marker }));
    }
}

/// KAFKA-19999: a repeated marker was refused forever. Jepsen on Bufstream: readers kept waiting after a marker.
#[test]
fn a_marker_wakes_readers_and_its_repetition_waits_for_the_commit() {
    let mut rig = Rig::with_open_transaction();
    let changes = rig.handle().changes();
    let mut streams = rig.submit([rig.marker(1), rig.marker(1)]);
    assert!(streams.iter_mut().all(|stream| stream.take_replies().is_empty()));
    assert_eq!((changes.has_changed().ok(), rig.last_stable_offset()), (Some(false), 0));
    rig.run_all();
    assert!(streams.iter_mut().all(|stream| matches!(stream.take_offsets()[..], [Ok(_)])));
    assert_eq!((changes.has_changed().ok(), rig.last_stable_offset()), (Some(true), 2));
    assert_eq!(rig.read_offsets(), [0, 1]);
}

/// The coordinator was unavailable for the first batch only. The partition does not know the producer, and would accept any sequence.
#[test]
fn a_batch_that_the_coordinator_did_not_confirm_holds_back_the_later_ones() {
    let mut rig = Rig::new(TopicConfig::default());
    let results = rig.submit_and_run([rig.transactional_batch(0, None), rig.transactional_batch(1, Some(1))]);
    assert_eq!(results, [Err(ErrorCode::Unavailable), Err(ErrorCode::NotEnoughReplicas)]);
    let results = rig.submit_and_run([rig.transactional_batch(0, Some(1)), rig.transactional_batch(1, None)]);
    assert_eq!(results, [Ok(0), Ok(1)]);
}

#[test]
fn a_batch_that_a_change_of_leader_rejected_holds_back_the_later_ones() {
    let reelected = single_replica(LeaderEpoch(2));
    let deposed = Arc::new(two_replicas(None, 2, true));
    for (assignment, is_queued) in [(&reelected, true), (&deposed, true), (&deposed, false)] {
        let configure =
            |assignment| Event::Configure { partition: PARTITION, assignment, config: Arc::default() };
        let mut rig = Rig::new(TopicConfig::default());
        let mut stream = Stream::new(Acks::All);
        let first =
            ProduceRequest { reply: stream.reply.clone().into(), ..rig.transactional_batch(0, Some(1)) };
        let mut events = [Event::Produce(PARTITION, first), configure(Arc::clone(assignment))];
        if !is_queued {
            events.reverse();
        }
        rig.run_round(events);
        rig.apply_and_run(configure(single_replica(LeaderEpoch(3))));
        let rejection = stream.take_offsets();
        assert_matches!(rejection[..], [Err(code)] if code.is_retriable());
        assert_eq!(rig.submit_and_run([rig.transactional_batch(1, Some(1))]), rejection);
        let retries = [rig.transactional_batch(0, Some(1)), rig.transactional_batch(1, None)];
        assert_eq!(rig.submit_and_run(retries), [Ok(0), Ok(1)]);
    }
}

/// Another leader may have acknowledged the duplicate, so its producer never sends it again.
#[test]
fn a_rejected_duplicate_does_not_hold_back_the_next_batch() {
    let mut rig = Rig::with_open_transaction();
    let retry = rig.transactional_batch(0, None);
    let assignment = single_replica(LeaderEpoch(2));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert_eq!(rig.submit_and_run([retry]), [Err(ErrorCode::FencedLeaderEpoch)]);
    assert_eq!(rig.submit_and_run([rig.transactional_batch(1, None)]), [Ok(1)]);
}

/// Jepsen on Redpanda: a new leader acted on what it had learned in an earlier leadership.
#[test]
fn a_confirmation_ends_with_the_leader_epoch() {
    let mut rig = Rig::new(TopicConfig::default());
    let confirmed = rig.transactional_batch(0, Some(1));
    let assignment = single_replica(LeaderEpoch(2));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert_eq!(rig.submit_and_run([confirmed]), [Err(ErrorCode::FencedLeaderEpoch)]);
}

#[test]
fn sync_interval_refuses_transactional_batches_but_not_markers() {
    let mut rig = Rig::with_open_transaction();
    rig.apply_and_run(configure(TopicConfig { sync: Sync::Interval, ..TopicConfig::default() }));
    let [mut refused] = rig.submit([rig.transactional_batch(1, None)]);
    let error = refused.take_replies().remove(0).expect_err("it is refused");
    assert!(error.code == ErrorCode::InvalidConfig && error.message.contains("sync=interval"), "{error}");
    assert_eq!((rig.submit_and_run([rig.marker(1)]), rig.last_stable_offset()), (vec![Ok(1)], 2));
}

#[test]
fn a_transactional_batch_has_no_condition() {
    let mut rig = Rig::new(TopicConfig::default());
    let condition = AppendCondition::EndOffset(Offset::ZERO);
    let attempt = ConditionalAttempt { condition, first_attempt_at: None, partition_count: None };
    let request = ProduceRequest { condition: Some(Box::new(attempt)), ..rig.transactional_batch(0, None) };
    assert_eq!(rig.submit_and_run([request]), [Err(ErrorCode::InvalidRequest)]);
}

#[test]
fn open_and_ended_transactions_survive_a_crash_and_a_clean_stop() {
    for is_clean in [false, true] {
        let mut rig = Rig::with_open_transaction();
        assert_eq!(rig.submit_and_run([rig.marker(1), rig.transactional_batch(1, Some(2))]), [Ok(1), Ok(2)]);
        if is_clean {
            assert_eq!(rig.close().clean, 1);
        }
        let mut rig = Rig::on_disk(rig.disk.fork(3), TopicConfig::default());
        let results = rig.submit_and_run([rig.marker(1), rig.transactional_batch(2, None)]);
        assert_eq!((results[1], rig.read_offsets(), rig.last_stable_offset()), (Ok(3), vec![0, 1, 2, 3], 2));
    }
}

/// An isolated leader appends a marker that is never committed. The coordinator sends it again when the broker leads again.
#[test]
fn a_truncated_marker_is_not_a_duplicate() {
    let mut rig = Rig::with_open_transaction();
    let assign = |rig: &mut Rig, assignment| {
        rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    };
    assign(&mut rig, Arc::new(two_replicas(Some(BrokerId(0)), 2, true)));
    assert_eq!(
        (rig.submit_and_run([rig.marker(1)]), rig.handle().reader().end_offset()),
        (vec![], Offset(2))
    );
    rig.shard.take_outgoing();
    assign(&mut rig, Arc::new(two_replicas(Some(OTHER), 3, true)));
    let slot = connect(&mut rig);
    from_leader(
        &mut rig,
        LeaderMessage::Diverging { slot, epoch: LeaderEpoch(1), end: Offset(1) },
        Vec::new(),
    );
    assign(&mut rig, single_replica(LeaderEpoch(4)));
    assert_eq!(rig.submit_and_run([rig.transactional_batch(1, None), rig.marker(1)]), [Ok(1), Ok(2)]);
    assert_eq!(rig.last_stable_offset(), 3);
}

/// The snapshot of a clean stop includes the marker, so only the whole log has the state without it.
#[test]
fn a_marker_from_before_a_restart_is_truncated_with_a_rebuild_in_the_pool() {
    let mut rig = Rig::with_open_transaction();
    let assignment = Arc::new(two_replicas(Some(BrokerId(0)), 2, true));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert_eq!(rig.submit_and_run([rig.marker(1)]), []);
    assert_eq!(rig.close().clean, 1);

    let mut rig = Rig::unopened(rig.disk.fork(3), TopicConfig::default(), LeaderEpoch(3));
    rig.shared.configure(Arc::new(two_replicas(Some(OTHER), 3, true)), Arc::default());
    rig.open();
    let message = LeaderMessage::Diverging { slot: connect(&mut rig), epoch: LeaderEpoch(1), end: Offset(1) };
    rig.apply(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames(Vec::new()) });
    assert_matches!(rig.tasks.back(), Some((_, Task::RebuildAndTruncate { .. })), "{:?}", rig.job_kinds());
    let assignment = single_replica(LeaderEpoch(4));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert_eq!(rig.submit_and_run([rig.transactional_batch(1, None), rig.marker(1)]), [Ok(1), Ok(2)]);
    assert_eq!(rig.last_stable_offset(), 3);
}

/// A crash can leave a snapshot that is older than the log start.
#[test]
fn a_snapshot_does_not_reopen_a_transaction_whose_marker_is_deleted() {
    let config = TopicConfig { retention: Some(Duration::from_secs(60)), ..TopicConfig::default() };
    let mut rig = Rig::with_open_transaction();
    assert_eq!(rig.close().clean, 1);
    let snapshot = test_store(&rig.disk).partition_dir(PARTITION).join("producers");
    let disk = rig.disk.fork(3);
    let kept = PathBuf::from("/data/producers");
    disk.rename(&snapshot, &kept).expect("it was stored");

    let mut rig = Rig::on_disk(disk, config.clone());
    assert_eq!(rig.submit_and_run([rig.marker(1)]), [Ok(1)]);
    for _ in 0..6 {
        rig.advance_and_run(Duration::from_secs(61));
    }
    assert_eq!(rig.handle().reader().log_start(), Offset(2));
    assert_eq!(rig.close().clean, 1);
    rig.disk.rename(&kept, &snapshot).expect("it was kept");

    let mut rig = Rig::on_disk(rig.disk.clone(), config);
    assert_eq!(rig.submit_and_run([rig.transactional_batch(1, None)]), [Err(ErrorCode::Unavailable)]);
}

/// Jepsen on Bufstream: readers kept waiting after a marker.
#[test]
fn a_marker_wakes_the_readers_of_a_follower_which_remembers_it_as_leader() {
    let mut leader = Rig::with_open_transaction();
    assert_eq!(leader.submit_and_run([leader.marker(1)]), [Ok(1)]);
    let mut rig = Rig::unopened(SimDisk::new(2), TopicConfig::default(), LeaderEpoch(1));
    rig.shared.configure(Arc::new(two_replicas(Some(OTHER), 1, true)), Arc::default());
    rig.open();
    let slot = connect(&mut rig);
    let log_start = Offset::ZERO;
    let accepted = LeaderMessage::Accepted { slot, from: log_start, high_watermark: log_start, log_start };
    from_leader(&mut rig, accepted, Vec::new());
    for (offset, last_stable_offset) in [(0, 0), (1, 2)] {
        let changes = rig.handle().changes();
        let high_watermark = Offset(offset + 1);
        let read = leader.handle().reader().read(Offset(offset), 1024, high_watermark, Residency::Any);
        let frames: Vec<Bytes> = read.expect("it is committed").frames.into_iter().collect();
        let length = frames[0].len() as u32;
        from_leader(
            &mut rig,
            LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp: None },
            frames,
        );
        assert_eq!((changes.has_changed().ok(), rig.last_stable_offset()), (Some(true), last_stable_offset));
    }
    let assignment = single_replica(LeaderEpoch(2));
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    assert_eq!(rig.submit_and_run([rig.transactional_batch(1, Some(1))]), [Err(ErrorCode::NotPossible)]);
}

/// Connects a follower to its leader, and returns the slot of its follow request.
pub(super) fn connect(rig: &mut Rig) -> u32 {
    let uplink = rig.shard.take_outgoing().into_iter().find_map(|outgoing| match outgoing {
        Outgoing::Connect(uplink) => Some(uplink),
        _ => None,
    });
    rig.apply(Event::LinkUp { leader: OTHER });
    last_follow(&uplink.expect("it follows")).expect("it asks").slot
}

pub(super) fn from_leader(rig: &mut Rig, message: LeaderMessage, frames: Vec<Bytes>) {
    rig.apply_and_run(Event::FromLeader { leader: OTHER, message, frames: checked(&frames) });
}

#[test]
fn the_first_transaction_after_an_undeletion_may_leave_a_gap() {
    let mut rig = Rig::with_open_transaction();
    assert_eq!(rig.submit_and_run([rig.marker(1)]), [Ok(1)]);
    rig.undelete();

    assert!(rig.submit_and_run([rig.transactional_batch(9, None)])[0].is_err(), "it is not enlisted");
    assert_eq!(
        rig.submit_and_run([rig.transactional_batch(9, Some(5)), rig.transactional_batch(10, None)]),
        [Ok(2), Ok(3)]
    );
    assert!(rig.submit_and_run([rig.transactional_batch(12, Some(5))])[0].is_err());
    assert_eq!(rig.last_stable_offset(), 2);
}

/// Simulator seed 0x50000014b: the retry of a producer's first batch was taken for a producer that starts at 0 again.
#[test]
fn first_batch_is_appended_again_after_an_undeletion_only_if_its_records_differ() {
    for (value, offset) in [("first", 0), ("other", 1)] {
        let mut rig = Rig::new(TopicConfig::default());
        let first_batch = |rig: &Rig, value| {
            let Event::Produce(_, mut request) = rig.produce_event(&Stream::new(Acks::All), value) else {
                unreachable!()
            };
            batch::number(&mut request.batch, PRODUCER, Sequence::ZERO);
            ProduceRequest { header: BatchHeader::check(&request.batch).expect("just sealed"), ..request }
        };
        assert_eq!(rig.submit_and_run([first_batch(&rig, "first")]), [Ok(0)]);
        rig.undelete();
        assert_eq!(rig.submit_and_run([first_batch(&rig, value)]), [Ok(offset)]);
    }
}
