//! Batches with `acks = leader` around a planned change of leader.

use quire_protocol::replicate::Follow;
use tokio::sync::mpsc;

use super::leaderships::{OTHER, follow_request, leader_assignment};
use super::*;

/// Returns a channel that closes when the controller may go on.
fn announce(rig: &mut Rig) -> mpsc::Receiver<()> {
    let (guard, waiting) = mpsc::channel(1);
    rig.apply_and_run(Event::Handover { only: None, guard });
    waiting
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
