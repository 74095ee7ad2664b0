//! Batches with `acks = leader`, and batches without a producer id, around a planned change of leader.

use quire_engine::controller::partitions::handover::LeavingPartitions;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::replicate::Follow;
use quire_protocol::{CollectBTree, ProducerEpoch, ProducerId, Sequence};
use tokio::sync::mpsc;

use super::leaderships::{OTHER, follow_request, leader_assignment};
use super::*;

/// Returns a channel that closes when the controller may go on.
fn announce(rig: &mut Rig) -> mpsc::Receiver<()> {
    let (event, waiting) = announcement(LeavingPartitions::new());
    rig.apply_and_run(event);
    waiting
}

/// Like [`announce`], for a change that ends this leader epoch of the partition.
fn announce_end(rig: &mut Rig, leader_epoch: u32) -> mpsc::Receiver<()> {
    let (event, waiting) = announcement([(PARTITION, LeaderEpoch(leader_epoch))].collect_map());
    rig.apply_and_run(event);
    waiting
}

fn announcement(leaving: LeavingPartitions) -> (Event, mpsc::Receiver<()>) {
    let (guard, waiting) = mpsc::channel(1);
    (Event::Handover { only: None, leaving: Arc::new(leaving), guard }, waiting)
}

fn log_end(rig: &Rig) -> u64 {
    rig.handle().reader().end_offset().0
}

fn produce_with_producer_id(rig: &mut Rig, stream: &Stream, sequence: u32) {
    let Event::Produce(_, mut request) = rig.produce_event(stream, "v") else { unreachable!() };
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::default(), Timestamp(1)).expect("it fits");
    let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
    let batch = builder.finish_numbered(Some((producer, Sequence(sequence)))).expect("nothing to compress");
    request.batch = batch[..].into();
    request.header = BatchHeader::check(&request.batch).expect("just built");
    rig.apply_and_run(Event::Produce(PARTITION, request));
}

#[test]
fn a_handover_waits_for_acknowledged_batches_and_holds_back_later_acknowledgements() {
    let (mut rig, mut stream) = (Rig::leader_of_three(), Stream::new(Acks::Leader));
    rig.produce_and_run(&stream, "before");
    assert_eq!(stream.take_offsets(), [Ok(1)]);

    let waiting = announce(&mut rig);
    rig.produce_and_run(&stream, "after");
    assert!(!waiting.is_closed() && stream.take_offsets().is_empty());

    rig.catch_up_follower(2, 2);
    rig.run_round([]);
    assert!(waiting.is_closed());
    assert_eq!(stream.take_offsets(), [Ok(2)]);
}

#[test]
fn a_repeated_announcement_waits_for_batches_that_were_acknowledged_meanwhile() {
    let mut rig = Rig::with_first_record(TopicConfig { min_insync_replicas: 2, ..TopicConfig::default() });
    let mut assignment = leader_assignment(2, &[BrokerId(1)]);
    assignment.membership.in_sync.remove(&BrokerId(1));
    rig.assign(assignment);
    let mut stream = Stream::new(Acks::Leader);
    announce(&mut rig);
    rig.produce_and_run(&stream, "only on the leader");
    assert_eq!(stream.take_offsets(), [Ok(1)]);

    let mut assignment = leader_assignment(2, &[BrokerId(1)]);
    assignment.membership.partition_epoch += 1;
    rig.assign(assignment);
    assert!(!announce(&mut rig).is_closed());
}

#[test]
fn an_announcement_holds_for_a_leadership_that_begins_later() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    rig.assign(Assignment { leader: Some(BrokerId(1)), ..leader_assignment(2, &[BrokerId(1)]) });
    assert!(announce(&mut rig).is_closed());

    rig.assign(leader_assignment(3, &[BrokerId(1)]));
    let mut stream = Stream::new(Acks::Leader);
    rig.produce_and_run(&stream, "held");
    assert_eq!(stream.take_offsets(), []);
    rig.catch_up_follower(3, 3);
    rig.run_round([]);
    assert_eq!(stream.take_offsets(), [Ok(1)]);
}

#[test]
fn a_leader_that_proposes_a_follower_with_a_longer_log_holds_back_acknowledgements() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let mut assignment = leader_assignment(2, &[OTHER]);
    assignment.membership.in_sync.remove(&OTHER);
    rig.assign(assignment);
    let mut stream = Stream::new(Acks::Leader);
    rig.produce_and_run(&stream, "on both");
    assert_eq!(stream.take_offsets(), [Ok(1)]);

    let follow = Follow { offer: Some(Offset::ZERO), ..follow_request(2, 2, Offset(2)) };
    rig.apply_and_run(Event::Follow { link: Arc::new(Downlink::new(OTHER)), follow });
    rig.produce_and_run(&stream, "the successor has another record at this offset");
    assert_eq!(stream.take_offsets(), []);
}

#[test]
fn a_handover_does_not_wait_for_other_batches() {
    let (mut rig, stream) = (Rig::leader_of_three(), Stream::new(Acks::All));
    rig.produce_and_run(&stream, "not acknowledged");
    assert!(announce(&mut rig).is_closed());
}

#[test]
fn acknowledgements_resume_if_the_leader_stays() {
    let (mut rig, mut stream) = (Rig::leader_of_three(), Stream::new(Acks::Leader));
    announce(&mut rig);
    rig.produce_and_run(&stream, "held");
    assert_eq!(stream.take_offsets(), []);
    rig.advance_and_run(quire_protocol::limits::HANDOVER_TIME_MAX);
    assert_eq!(stream.take_offsets(), [Ok(1)]);
}

#[test]
fn a_leaving_leader_acknowledges_a_batch_or_rejects_it_before_the_append() {
    for acks in [Acks::All, Acks::Leader] {
        let (mut rig, mut stream) = (Rig::leader_of_three(), Stream::new(acks));
        rig.produce_and_run(&stream, "before");
        let (event, waiting) = announcement([(PARTITION, LeaderEpoch(2))].collect_map());
        rig.run_round([rig.produce_event(&stream, "in the same round"), event]);
        rig.produce_and_run(&stream, "after");
        assert!(!waiting.is_closed());

        rig.catch_up_follower(2, 2);
        assert!(waiting.is_closed());
        assert_eq!((stream.take_offsets(), log_end(&rig)), (vec![Ok(1)], 2));

        rig.assign(Assignment { leader: Some(OTHER), ..leader_assignment(3, &[OTHER]) });
        assert_eq!(stream.take_offsets(), [Err(ErrorCode::NotLeader); 2]);
        assert_eq!((log_end(&rig), rig.memory_in_use()), (2, 0));
    }
}

#[test]
fn held_batches_are_appended_in_time_although_the_announcement_is_repeated() {
    let (mut rig, mut stream) = (Rig::leader_of_three(), Stream::new(Acks::All));
    announce_end(&mut rig, 2);
    rig.produce_and_run(&stream, "held");
    produce_with_producer_id(&mut rig, &stream, 0);
    let due = rig.now.time + limits::HANDOVER_HOLD_MAX;
    assert!(rig.shard.deadline().is_some_and(|deadline| deadline <= due));

    rig.advance_and_run(limits::HANDOVER_HOLD_MAX / 2);
    announce_end(&mut rig, 2);
    assert_eq!(log_end(&rig), 1);
    rig.advance_and_run(limits::HANDOVER_HOLD_MAX / 2);
    rig.catch_up_follower(2, 2);
    assert_eq!(stream.take_offsets(), [Ok(1), Ok(2)]);
}

#[test]
fn batches_that_no_retry_duplicates_are_neither_held_nor_awaited() {
    let (mut rig, stream) = (Rig::leader_of_three(), Stream::new(Acks::All));
    produce_with_producer_id(&mut rig, &stream, 0);
    assert!(announce_end(&mut rig, 2).is_closed());

    produce_with_producer_id(&mut rig, &stream, 1);
    rig.produce_and_run(&Stream::new(Acks::All), "held");
    rig.produce_and_run(&Stream::new(Acks::None), "never sent again");
    assert_eq!(log_end(&rig), 4);
}

#[test]
fn batches_are_held_only_in_the_announced_leader_epoch() {
    let mut rig = Rig::leader_of_three();
    announce_end(&mut rig, 3);
    for (leader_epoch, end) in [(2, 2), (3, 2), (4, 3)] {
        rig.assign(leader_assignment(leader_epoch, &[OTHER]));
        rig.produce_and_run(&Stream::new(Acks::All), "one");
        assert_eq!(log_end(&rig), end, "leader epoch {leader_epoch}");
    }
}
