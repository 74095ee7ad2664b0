//! The rules for native members: pauses, errors, crashes, and locks that outlast their leader.

use quire_engine::share::EarlierLock;
use quire_protocol::LeaderEpoch;

use super::*;

impl Queue {
    fn fail(&mut self, offsets: Range<u64>, pause_seconds: u64) {
        let pause = Duration::from_secs(pause_seconds);
        let failed = Acknowledgement {
            pause,
            error: Some("550 no such user".into()),
            ..acknowledgement(offsets, Release)
        };
        self.partition.acknowledge(self.now, &'A', &[failed]).expect("the member holds the records");
    }

    /// Reclaims a first delivery of leader epoch 1, and accepts it.
    fn accept_earlier(&mut self, offsets: Range<u64>, current: u32) -> bool {
        let lock = EarlierLock {
            offsets: Offset(offsets.start)..Offset(offsets.end),
            delivery: 1,
            leader_epoch: LeaderEpoch(1),
        };
        self.partition.reclaim(self.now, LeaderEpoch(current), &worker('A'), &lock);
        self.try_acknowledge('A', &[(offsets, Accept)]).is_ok()
    }
}

#[test]
fn pause_outlasts_the_member_and_the_leader() {
    let mut queue = Queue::new(ShareConfig::default(), 2);
    queue.log.truncate(1);
    queue.fetch('A', exactly(2));
    queue.fail(0..1, 600);
    queue.acknowledge('A', &[(1..2, Accept)]);
    assert_eq!(queue.partition.release_member(&'A'), 0);
    queue.now = second(100);
    queue.change_leader();

    assert_eq!(
        (queue.partition.deadline(), queue.partition.status(queue.now).postponed),
        (Some(second(600)), 1)
    );
    for (now, expected) in [(599, vec![]), (600, vec![(0..1, 2)])] {
        queue.partition.expire(second(now));
        assert_eq!(queue.fetch('B', exactly(2)), expected);
    }
}

#[test]
fn last_attempts_run_side_by_side_and_their_letters_keep_the_error() {
    let mut queue = Queue::new(with_letters(), 20);
    for delivery in 1..=5 {
        assert_eq!(queue.fetch('A', exactly(20)), [(0..20, delivery)]);
        queue.fail(0..20, 0);
        queue.change_leader();
    }
    let error = Some("550 no such user".into());
    let letters = DueLetters {
        first: Offset(0),
        end: Offset(20),
        deliveries: 5,
        cause: RejectCause::DeliveryLimit,
        error,
    };
    assert_eq!(Vec::from_iter(queue.partition.due_letters()), [letters]);
}

/// The member takes every record that it can get. Each good record fails four times, and a bad one crashes the member.
#[test]
fn crashing_records_use_up_no_attempt_of_their_neighbours() {
    for seed in 0..200 {
        let mut random = SplitMix64::new(seed);
        let mut queue = Queue::new(with_letters(), 4);
        let bad = Vec::from_iter((0..40).filter(|_| random.below(10) == 0));
        let workers = 1 + random.below(16);
        let (mut failures, mut crashes) = ([0; 40], 0);
        loop {
            let mut held = Vec::new();
            while let fetched @ [_, ..] = &queue.fetch('A', exactly(workers - held.len() as u64))[..] {
                held.extend(fetched.iter().flat_map(|(offsets, _)| offsets.clone()));
            }
            if held.is_empty() {
                break;
            }

            if held.iter().any(|offset| bad.contains(offset)) {
                queue.partition.release_member(&'A');
                crashes += 1;
                held.clear();
            }
            for offset in held {
                failures[offset as usize] += 1;
                let kind = if failures[offset as usize] < 5 { Release } else { Accept };
                queue.acknowledge('A', &[(offset..offset + 1, kind)]);
            }
            queue.change_leader();
        }

        let letters =
            Vec::from_iter(queue.partition.due_letters().flat_map(|letters| letters.first.0..letters.end.0));
        assert_eq!((&letters, queue.partition.lag(Offset(40))), (&bad, bad.len() as u64), "seed {seed}");
        assert!(crashes <= 5 * bad.len(), "seed {seed}");
    }
}

#[test]
fn member_runs_one_suspect_beside_its_other_records() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    for delivery in 1..=2 {
        assert_eq!(queue.fetch('A', exactly(4)), [(0..4, delivery)]);
        queue.partition.release_member(&'A');
    }
    assert_eq!(queue.fetch('A', exactly(3)), [(0..1, 3), (4..6, 1)]);
    assert_eq!(queue.fetch('A', exactly(1)), [(6..7, 1)]);
    assert_eq!(queue.fetch('B', exactly(1)), [(1..2, 3)]);
    queue.acknowledge('A', &[(0..1, Accept)]);
    assert_eq!(queue.fetch('A', exactly(1)), [(2..3, 3)]);
}

#[test]
fn next_leader_keeps_stored_locks_for_their_holder_until_they_expire() {
    let mut queue = Queue::new(ShareConfig::default(), 2);
    queue.log.truncate(2);
    queue.fetch('A', exactly(2));
    queue.fetch('b', exactly(2));
    assert!(queue.partition.is_stored());
    queue.partition.store_locks();
    queue.change_leader();

    assert_eq!(queue.fetch('c', exactly(4)), [(2..4, 1)], "Kafka's clients cannot reclaim their locks");
    assert!(queue.accept_earlier(0..1, 1));
    queue.now = second(29);
    queue.acknowledge('c', &[(2..4, Accept)]);
    queue.partition.expire(second(30));
    assert_eq!(queue.fetch('c', exactly(4)), [(1..2, 1)]);
}

#[test]
fn next_leader_accepts_a_result_unless_the_record_was_delivered_again() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    assert_eq!(queue.fetch('B', exactly(2)), [(0..2, 1)]);
    queue.acknowledge('B', &[(1..2, Release)]);
    assert_eq!([0, 1, 5].map(|offset| queue.accept_earlier(offset..offset + 1, 2)), [false, false, true]);
    assert!(!queue.accept_earlier(6..7, 1), "the group may have been reset");
    assert!(!queue.accept_earlier(50_000..50_001, 2), "the state must stay bounded");
    assert_eq!(queue.fetch('B', exactly(5)), [(1..2, 2), (2..5, 1), (6..7, 1)]);
}

#[test]
fn repeated_acceptance_finishes_every_record_that_the_member_holds() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('A', exactly(4));
    queue.fetch('B', exactly(1));
    queue.fetch('A', exactly(1));
    queue.acknowledge('A', &[(1..2, Accept)]);
    for (offsets, expected) in [(1..3, Ok(())), (3..6, Err(AcknowledgeError::NotHeld(Offset(4))))] {
        let repeated = Acknowledgement { may_be_repeated: true, ..acknowledgement(offsets, Accept) };
        assert_eq!(queue.partition.acknowledge(queue.now, &'A', &[repeated]).map(drop), expected);
    }
    assert_eq!(queue.partition.lag(Offset(6)), 2);
}
