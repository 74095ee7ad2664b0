//! What happens to pending batches and followers when a leader epoch ends.

use std::assert_matches;

use quire_engine::replication::Replica;
use quire_protocol::replicate::{Follow, FollowerMessage, LeaderMessage, Progress};

use super::*;
use crate::leader::feed::{Feed, Next, Requests};

pub(super) const OTHER: BrokerId = BrokerId(1);
const THIRD_BROKER: BrokerId = BrokerId(2);

pub(super) fn leader_assignment(leader_epoch: u32, replicas: &[BrokerId]) -> Assignment {
    let mut assignment = Assignment::alone(BrokerId(0), LeaderEpoch(leader_epoch));
    let replica = Replica { broker_epoch: 1, is_eligible: true, is_slow: false };
    assignment.membership.replicas.extend(replicas.iter().map(|broker| (*broker, replica)));
    assignment.membership.in_sync.insert(OTHER);
    assignment.membership.partition_epoch = leader_epoch;
    assignment
}

pub(super) fn follow_request(leader_epoch: u32, last_epoch: u32, end: Offset) -> Follow {
    Follow {
        slot: 1,
        partition: PARTITION,
        leader_epoch: LeaderEpoch(leader_epoch),
        broker_epoch: 1,
        last_epoch: Some(LeaderEpoch(last_epoch)),
        end,
        credit: 1 << 20,
        offer: None,
    }
}

impl Rig {
    /// Creates a leader of three replicas, with one silent follower in the ISR.
    pub(super) fn leader_of_three() -> Rig {
        let mut rig = Rig::with_first_record(TopicConfig::default());
        rig.assign(leader_assignment(2, &[OTHER, THIRD_BROKER]));
        rig
    }

    pub(super) fn assign(&mut self, assignment: Assignment) {
        let config = self.shared.config();
        self.apply(Event::Configure { partition: PARTITION, assignment: Arc::new(assignment), config });
        self.run_all();
    }

    /// Has `OTHER` follow and report that it has synced everything.
    pub(super) fn catch_up_follower(&mut self, leader_epoch: u32, last_epoch: u32) {
        let link = Arc::new(Downlink::new(OTHER));
        let end = self.handle().reader().end_offset();
        self.apply(Event::Follow {
            link: Arc::clone(&link),
            follow: follow_request(leader_epoch, last_epoch, end),
        });
        let ends = quire_engine::replication::Progress { log_end: end, durable_end: end };
        let entries = vec![SlotProgress { partition: PARTITION, slot: 1, ends }];
        self.apply(Event::Progress { link, entries });
    }
}

/// Removing a replica starts a new leader epoch. The same leader must not fail batches that it will commit.
#[test]
fn reelected_leader_acks_batches_of_the_previous_epoch() {
    let mut rig = Rig::leader_of_three();
    let mut stream = Stream::new(Acks::All);
    let mut other = Stream::new(Acks::All);
    let late = rig.produce_event(&stream, "third");
    rig.produce(&stream, "first");
    rig.produce_and_run(&other, "second");
    rig.assign(leader_assignment(3, &[OTHER]));
    assert!(rig.handle().role().is_leading);
    // This stream is of the previous epoch. Its batch is rejected, after the stream's pending reply.
    rig.apply(late);
    rig.catch_up_follower(2, 2);
    assert_eq!(
        (stream.take_offsets(), other.take_offsets()),
        (vec![], vec![]),
        "no follower in this leader epoch"
    );
    rig.catch_up_follower(3, 2);
    assert_eq!(stream.take_offsets(), [Ok(1), Err(ErrorCode::FencedLeaderEpoch)]);
    assert_eq!(other.take_offsets(), [Ok(2)]);
    assert_eq!((rig.read_offsets(), rig.memory_in_use()), (vec![0, 1, 2], 0));
    let mut next = Stream::new(Acks::All);
    rig.produce_and_run(&next, "third");
    rig.catch_up_follower(3, 3);
    assert_eq!(next.take_offsets(), [Ok(3)]);
}

#[test]
fn queued_batches_are_rejected_in_order_when_the_epoch_ends() {
    let mut rig = Rig::leader_of_three();
    let mut stream = Stream::new(Acks::All);
    rig.produce_and_run(&stream, "appended");
    rig.disk.set_capacity(Some(300_000));
    let late = rig.produce_event(&stream, "late");
    rig.produce(&stream, &"x".repeat(400_000));
    rig.produce(&stream, "behind it");
    assert_eq!(rig.handle().reader().end_offset(), Offset(2), "they wait for space");
    rig.assign(leader_assignment(3, &[OTHER]));
    rig.apply(late);
    assert_eq!(stream.take_offsets(), []);
    rig.catch_up_follower(3, 2);
    let refused = Err(ErrorCode::FencedLeaderEpoch);
    assert_eq!(stream.take_offsets(), [Ok(1), refused, refused], "and what came after that is not awaited");
    assert_eq!(rig.memory_in_use(), 0);
}

/// After a new registration, another broker may have led in between.
#[test]
fn batches_of_an_earlier_broker_epoch_are_not_acked() {
    let mut rig = Rig::leader_of_three();
    let mut stream = Stream::new(Acks::All);
    rig.produce_and_run(&stream, "first");
    let mut restarted = leader_assignment(3, &[OTHER]);
    restarted.broker_epoch = 2;
    rig.assign(restarted);
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::LeadershipLost)]);
}

#[test]
fn pending_batches_fail_when_another_broker_leads() {
    let mut rig = Rig::leader_of_three();
    let mut stream = Stream::new(Acks::All);
    rig.produce_and_run(&stream, "first");
    let mut elsewhere = leader_assignment(3, &[OTHER]);
    elsewhere.leader = Some(OTHER);
    rig.assign(elsewhere);
    assert_eq!(stream.take_offsets(), [Err(ErrorCode::LeadershipLost)]);
}

/// A follower with a catch-up rate limit starts without credit.
#[test]
fn follower_without_credit_is_accepted_but_gets_no_frames() {
    let mut rig = Rig::leader_of_three();
    rig.produce_and_run(&Stream::new(Acks::All), "first");
    let link = Arc::new(Downlink::new(OTHER));
    let mut requests = Requests::new(Arc::clone(&link));
    let mut feed = Feed::new(link);
    let mut exchange = |rig: &mut Rig, message| {
        let events = requests.take(message, 1, |_| 0).expect("it follows one partition");
        events.into_iter().for_each(|(_, event)| rig.apply(event));
        rig.run_all();
        feed.take(|_| Some(rig.handle()));
        (std::iter::from_fn(|| feed.next()).collect::<Vec<_>>(), feed.awaits_credit())
    };
    let wanted = Follow { credit: 0, last_epoch: None, ..follow_request(2, 1, Offset::ZERO) };
    let (sent, awaits_credit) = exchange(&mut rig, FollowerMessage::Follow(wanted));
    assert!(awaits_credit);
    let accepted = |next: &Next| matches!(next, Next::Send { message: LeaderMessage::Accepted { .. }, .. });
    assert_matches!(&sent[..], [Next::Send { message: LeaderMessage::Removals { .. }, .. }, last] if accepted(last));
    let ends = (Offset::ZERO, Offset::ZERO);
    let granted = Progress { slot: wanted.slot, credit: 10_000, log_end: ends.0, durable_end: ends.1 };
    let (sent, awaits_credit) = exchange(&mut rig, FollowerMessage::Progress(vec![granted]));
    assert!(!awaits_credit);
    let frames = |next: &Next| matches!(next, Next::Send { message: LeaderMessage::Frames { .. }, .. });
    assert!(sent.iter().any(frames), "{sent:?}");
}

#[test]
fn frames_are_announced_with_their_lowest_timestamp_unless_the_follower_cannot_decode_it() {
    for is_old in [false, true] {
        let mut rig = Rig::leader_of_three();
        rig.produce_and_run(&Stream::new(Acks::All), "first");
        let link = Arc::new(Downlink::new(OTHER));
        let mut feed = Feed::new(Arc::clone(&link));
        if is_old {
            feed.omit_lowest_timestamps();
        }
        let wanted = Follow { credit: 10_000, last_epoch: None, ..follow_request(2, 1, Offset::ZERO) };
        let events = Requests::new(link).take(FollowerMessage::Follow(wanted), 1, |_| 0);
        events.expect("it follows one partition").into_iter().for_each(|(_, event)| rig.apply(event));
        rig.run_all();

        feed.take(|_| Some(rig.handle()));
        let announced = std::iter::from_fn(|| feed.next()).find_map(|next| match next {
            Next::Send { message: LeaderMessage::Frames { lowest_timestamp, .. }, .. } => {
                Some(lowest_timestamp)
            }
            _ => None,
        });
        assert_eq!(announced, Some(if is_old { None } else { rig.handle().reader().max_timestamp() }));
    }
}

/// The logs have not been compared for the next epoch.
#[test]
fn follow_request_ends_with_its_leader_epoch() {
    let mut rig = Rig::leader_of_three();
    let link = Arc::new(Downlink::new(OTHER));
    link.add_credit([(1, 1 << 20)].into_iter());
    rig.apply(Event::Follow { link: Arc::clone(&link), follow: follow_request(2, 1, Offset(1)) });
    rig.produce_and_run(&Stream::new(Acks::All), "second");
    rig.assign(leader_assignment(3, &[OTHER]));
    let mut feed = Feed::new(link);
    feed.take(|_| Some(rig.handle()));
    let sent = std::iter::from_fn(|| feed.next()).map(|next| match next {
        Next::Send { message, .. } => message,
        other => panic!("{other:?}"),
    });
    let sent: Vec<_> = sent.collect();
    assert_matches!(
        sent[..2],
        [LeaderMessage::Removals { .. }, LeaderMessage::Accepted { from: Offset(1), .. }]
    );
    assert_eq!(sent[2..], [LeaderMessage::Refused { slot: 1, code: ErrorCode::NotLeader }]);
}

/// Some file systems allocate space only at writeback.
#[test]
fn a_replica_whose_sync_found_no_space_is_opened_again_as_after_a_crash() {
    let mut rig = Rig::leader_of_three();
    let stream = Stream::new(Acks::All);
    rig.produce(&stream, "one");
    rig.disk.set_full_when_synced(true);
    rig.run_all();
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. });
    assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
    rig.advance(RETENTION_INTERVAL);
    rig.run_round([]);
    assert_eq!(rig.read_offsets(), [0], "what is committed can be read meanwhile");
    rig.run_all();
    assert_matches!(*rig.handle().state(), PartitionState::Failed { .. }, "it would fail again");
    assert_eq!((rig.read_offsets(), rig.shard.write_blocker()), (vec![0], Some(WriteBlocker::DiskFull)));

    rig.disk.set_full_when_synced(false);
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(*rig.handle().state(), PartitionState::Online);
    assert!(rig.shared.is_suspect(), "until it has caught up");
    rig.advance_and_run(RETENTION_INTERVAL);
    assert_eq!(rig.shard.write_blocker(), None);
}

/// Otherwise the broker would lead nothing until a restart, although deleting topics has freed its disk.
#[test]
fn removing_a_failed_partition_clears_the_write_blocker() {
    for is_being_opened in [true, false] {
        let mut rig = Rig::leader_of_three();
        rig.produce(&Stream::new(Acks::All), "one");
        rig.disk.set_full_when_synced(true);
        rig.run_all();
        rig.advance(RETENTION_INTERVAL);
        rig.run_round([]);
        if !is_being_opened {
            rig.run_all();
        }
        assert_eq!(rig.shard.write_blocker(), Some(WriteBlocker::DiskFull));
        let (done, mut removed) = oneshot::channel();
        rig.apply_and_run(Event::Remove { partition: PARTITION, done });
        assert_eq!((removed.try_recv(), rig.shard.write_blocker()), (Ok(()), None));
    }
}
