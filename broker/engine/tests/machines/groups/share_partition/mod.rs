//! Tests of a share partition on its leader, and of its stored state.

mod last_deliveries;
mod native;
mod simulation;

use std::ops::Range;
use std::time::Duration;

use quire_engine::group_config::ShareConfig;
use quire_engine::share::AcknowledgeKind::{Accept, Gap, Reject, Release, Renew, Return};
use quire_engine::share::{
    AcknowledgeError, AcknowledgeKind, Acknowledgement, BatchKind, DueLetters, LogBatch, MalformedState,
    OldestRecord, Portion, RecordLimit, RecordState, RejectCause, Revision, ShareMember, SharePartition,
    ShareState, ShareStatus, StateRun, UNFINISHED_MAX,
};
use quire_engine::{SplitMix64, Time};
use quire_protocol::Offset;

/// A share partition with its log and its clock.
struct Queue {
    partition: SharePartition<char>,
    log: Vec<LogBatch>,
    now: Time,
}

impl Queue {
    /// Begins at offset 0 of ten batches with `size` records each.
    fn new(config: ShareConfig, size: u64) -> Queue {
        let log = (0..10).map(|index| batch(index * size..(index + 1) * size, BatchKind::Records)).collect();
        Queue {
            partition: SharePartition::new(Time::ZERO, &ShareState::default(), config),
            log,
            now: Time::ZERO,
        }
    }

    /// Returns the acquired offsets with their delivery counts.
    fn fetch(&mut self, member: char, limit: RecordLimit) -> Vec<(Range<u64>, u16)> {
        let Some(read) = self.partition.next_read(&worker(member), limit.records) else { return Vec::new() };
        let batches = self.log.iter().copied().filter(|batch| batch.end > read.start);
        let acquired = self.partition.acquire(self.now, &worker(member), read.start, batches, limit);
        acquired.iter().map(|range| (range.first.0..range.end.0, range.deliveries)).collect()
    }

    fn try_acknowledge(
        &mut self,
        member: char,
        ranges: &[(Range<u64>, AcknowledgeKind)],
    ) -> Result<Revision, AcknowledgeError> {
        let ranges: Vec<_> =
            ranges.iter().map(|(offsets, kind)| acknowledgement(offsets.clone(), *kind)).collect();
        self.partition.acknowledge(self.now, &member, &ranges)
    }

    #[track_caller]
    fn acknowledge(&mut self, member: char, ranges: &[(Range<u64>, AcknowledgeKind)]) -> Revision {
        self.try_acknowledge(member, ranges).expect("the member holds the records")
    }

    #[track_caller]
    fn commit(&mut self) -> ShareState {
        let state = self.partition.take_write(self.now).expect("the state has changed");
        self.partition.on_committed();
        let mut decoded = ShareState::decode(&state.encode()).expect("it is intact");
        decoded.decode_details(&state.encode_details());
        assert_eq!(decoded, state);
        state
    }

    fn change_leader(&mut self) {
        let state = self.commit();
        self.partition = SharePartition::new(self.now, &state, self.partition.config().clone());
    }
}

/// Capital letters are native members, and the others are Kafka's clients.
fn worker(id: char) -> ShareMember<char> {
    ShareMember { id, is_native: id.is_uppercase() }
}

fn batch(offsets: Range<u64>, kind: BatchKind) -> LogBatch {
    LogBatch { first: Offset(offsets.start), end: Offset(offsets.end), kind }
}

fn acknowledgement(offsets: Range<u64>, kind: AcknowledgeKind) -> Acknowledgement {
    Acknowledgement::new(Offset(offsets.start)..Offset(offsets.end), kind)
}

fn run(offsets: Range<u64>, state: RecordState, deliveries: u16) -> StateRun {
    StateRun { first: Offset(offsets.start), end: Offset(offsets.end), state, deliveries }
}

fn about(records: u64) -> RecordLimit {
    RecordLimit { records, is_exact: false }
}

fn exactly(records: u64) -> RecordLimit {
    RecordLimit { records, is_exact: true }
}

fn second(seconds: u64) -> Time {
    Time::after_origin(Duration::from_secs(seconds))
}

fn with_letters() -> ShareConfig {
    ShareConfig { dead_letter_topic: Some("dlq.orders".into()), ..ShareConfig::default() }
}

#[test]
fn each_end_of_a_last_delivery_counts_as_given_up() {
    for config in [ShareConfig::default(), with_letters()] {
        let mut queue = Queue::new(ShareConfig { delivery_limit: 2, ..config }, 10);
        queue.fetch('a', about(10));
        queue.acknowledge('a', &[(0..10, Release)]);
        assert_eq!(queue.partition.take_given_up(), 0);
        for (member, records) in [('a', 4), ('b', 2), ('c', 4)] {
            queue.fetch(member, exactly(records));
        }
        assert!(queue.try_acknowledge('a', &[(0..5, Release)]).is_err());
        queue.acknowledge('a', &[(0..1, Release), (1..4, AcknowledgeKind::Reject)]);
        queue.partition.release_member(&'b');
        queue.partition.expire(second(60));
        assert_eq!([(); 2].map(|()| queue.partition.take_given_up()), [7, 0]);
    }
}

#[test]
fn returned_records_never_reach_the_delivery_limit() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', exactly(3));
    queue.acknowledge('a', &[(0..1, Release), (1..2, Return), (2..3, Accept)]);
    for _ in 0..2 * ShareConfig::default().delivery_limit {
        assert_eq!(queue.fetch('b', exactly(3)), [(0..1, 2), (1..2, 1), (3..4, 1)]);
        queue.acknowledge('b', &[(0..2, Return), (3..4, Return)]);
    }
    assert_eq!(queue.partition.take_given_up(), 0);
}

#[test]
fn fetch_completes_its_last_batch_unless_the_limit_is_exact() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    assert_eq!(queue.fetch('a', about(11)), [(0..20, 1)]);
    assert_eq!(queue.fetch('b', exactly(13)), [(20..33, 1)]);
    assert_eq!(queue.fetch('c', about(1)), [(33..40, 1)]);
    assert_eq!(queue.partition.take_write(queue.now), None);
    queue.acknowledge('a', &[(3..5, Release)]);
    assert_eq!(queue.partition.next_read(&worker('a'), 2), Some(Offset(3)..Offset(5)));
    assert_eq!(queue.partition.next_read(&worker('a'), 3), Some(Offset(3)..Offset(41)));
    assert_eq!(queue.fetch('c', exactly(3)), [(3..5, 2), (40..41, 1)]);
}

#[test]
fn acknowledgements_during_a_write_share_the_next() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(1));
    let first = queue.acknowledge('a', &[(0..2, Accept)]);
    assert_eq!(queue.partition.take_write(queue.now), Some(ShareState::at(Offset(2))));
    let later = queue.acknowledge('a', &[(2..4, Accept), (4..5, Reject)]);
    let repeated = queue.acknowledge('a', &[(2..4, Accept)]);
    let succeeded =
        |queue: &Queue| [first, later, repeated].map(|revision| queue.partition.is_committed(revision));
    assert_eq!((queue.partition.take_write(queue.now), succeeded(&queue)), (None, [false; 3]));
    queue.partition.on_committed();
    assert_eq!(succeeded(&queue), [true, false, false]);
    assert_eq!((queue.commit(), succeeded(&queue)), (ShareState::at(Offset(5)), [true; 3]));
}

#[test]
fn invalid_acknowledgement_fails_those_before_it() {
    let mut queue = Queue::new(ShareConfig { can_renew: false, ..ShareConfig::default() }, 10);
    queue.fetch('a', about(1));
    queue.fetch('b', about(1));
    for (invalid, error) in [
        ((5..11, Accept), AcknowledgeError::NotHeld(Offset(10))),
        ((20..u64::MAX, Accept), AcknowledgeError::BeyondInFlight(Offset(20))),
        ((4..6, Accept), AcknowledgeError::Unordered),
        ((6..6, Accept), AcknowledgeError::Unordered),
        ((5..6, Renew), AcknowledgeError::RenewalDisabled),
    ] {
        assert_eq!(queue.try_acknowledge('a', &[(0..5, Accept), invalid]), Err(error));
    }
    assert_eq!(queue.partition.take_write(queue.now), None);
    assert_eq!(queue.partition.release_member(&'a'), 10);
}

#[test]
fn lock_expires_unless_it_is_renewed() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(1));
    queue.now = second(29);
    let renewal = queue.acknowledge('a', &[(0..1, Renew)]);
    assert!(queue.partition.is_committed(renewal));
    assert_eq!(queue.partition.deadline(), Some(second(30)));
    queue.now = second(30);
    assert_eq!(queue.try_acknowledge('a', &[(1..2, Accept)]), Err(AcknowledgeError::NotHeld(Offset(1))));
    assert_eq!(queue.fetch('b', about(1)), [(1..10, 2)]);
    assert_eq!([58, 59, 60].map(|now| queue.partition.expire(second(now))), [0, 1, 9]);
    assert_eq!(queue.partition.deadline(), None);
}

#[test]
fn next_leader_delivers_the_records_between_stored_runs() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(1));
    queue.acknowledge('a', &[(2..4, Accept), (6..7, Release), (8..9, Accept)]);
    assert_eq!(queue.fetch('b', exactly(1)), [(6..7, 2)]);
    queue.change_leader();
    assert_eq!(queue.fetch('b', about(1)), [(0..2, 1), (4..6, 1), (6..7, 2), (7..8, 1), (9..10, 1)]);
}

#[test]
fn late_acknowledgement_after_retention_changes_nothing() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(20));
    queue.partition.on_log_start(Offset(15));
    assert_eq!(queue.commit(), ShareState::at(Offset(15)));
    queue.acknowledge('a', &[(0..10, Release)]);
    queue.partition.on_log_start(Offset(5));
    assert_eq!(queue.partition.take_write(queue.now), None);
    queue.acknowledge('a', &[(10..20, Release)]);
    assert_eq!(queue.fetch('b', about(1)), [(15..20, 2)]);
}

#[test]
fn start_passes_gaps_markers_and_aborted_records() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(1));
    queue.partition.release_member(&'a');
    queue.log = vec![
        batch(90_000..90_003, BatchKind::Records),
        batch(90_005..90_007, BatchKind::Aborted),
        batch(90_007..90_008, BatchKind::Records),
        batch(90_008..90_009, BatchKind::Empty),
    ];
    assert_eq!(queue.fetch('a', exactly(4)), [(90_000..90_003, 1), (90_007..90_008, 1)]);
    queue.acknowledge('a', &[(90_000..90_001, Accept), (90_001..90_007, Gap), (90_007..90_008, Accept)]);
    assert_eq!(queue.commit(), ShareState::at(Offset(90_009)));
}

#[test]
fn record_that_crashes_its_workers_reaches_the_limit_alone() {
    let mut queue = Queue::new(with_letters(), 8);
    queue.log.truncate(1);
    let mut fetches = Vec::new();
    loop {
        let is_throttled = queue.partition.next_portion(&worker('a')) != Portion::Ordinary;
        let Some((offsets, deliveries)) = queue.fetch('a', about(500)).pop() else { break };
        assert_eq!(is_throttled, deliveries > 3);
        if offsets.contains(&2) {
            queue.partition.release_member(&'a');
        } else {
            queue.acknowledge('a', &[(offsets.clone(), Accept)]);
        }
        queue.change_leader();
        fetches.push((offsets, deliveries));
        assert!(fetches.len() < 20, "{fetches:?}");
    }
    assert_eq!(
        fetches,
        [(0..8, 1), (0..8, 2), (0..8, 3), (0..4, 4), (0..1, 5), (1..2, 5), (2..3, 5), (3..4, 5), (4..8, 4)]
    );
    let letter = DueLetters {
        first: Offset(2),
        end: Offset(3),
        deliveries: 5,
        cause: RejectCause::DeliveryLimit,
        error: None,
    };
    assert_eq!(queue.partition.due_letters().collect::<Vec<_>>(), [letter]);
}

#[test]
fn only_a_record_that_was_under_way_at_a_crash_is_delivered_with_fewer_others() {
    let mut queue = Queue::new(with_letters(), 8);
    queue.log.truncate(1);
    assert_eq!(queue.fetch('a', exactly(6)), [(0..6, 1)]);
    assert_eq!(queue.fetch('b', exactly(2)), [(6..8, 1)]);
    queue.partition.release_member(&'b');

    for deliveries in 2..=5 {
        queue.acknowledge('a', &[(0..6, Release)]);
        assert_eq!(queue.fetch('a', exactly(6)), [(0..6, deliveries)]);
    }
    for deliveries in 2..=4 {
        assert_eq!(queue.fetch('b', exactly(2)), [(6..8, deliveries)]);
        queue.acknowledge('b', &[(6..8, Release)]);
    }
    assert_eq!(queue.fetch('b', exactly(2)), [(6..7, 5)]);
}

#[test]
fn member_that_fetches_ahead_holds_a_last_delivery_alone() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    let state = ShareState {
        start: Offset(0),
        runs: vec![run(1..2, RecordState::Available, 4)],
        details: Vec::new(),
    };
    queue.partition = SharePartition::new(Time::ZERO, &state, ShareConfig::default());
    let must_wait =
        |queue: &Queue| ['a', 'b'].map(|member| queue.partition.must_acknowledge_first(&worker(member)));
    assert_eq!(queue.fetch('a', about(1)), [(0..1, 1)]);
    assert_eq!((queue.fetch('a', about(1)), must_wait(&queue)), (vec![], [true, false]));
    assert_eq!(queue.fetch('b', about(1)), [(1..2, 5)]);
    assert_eq!((queue.fetch('b', about(1)), must_wait(&queue)), (vec![], [false, true]));
    queue.acknowledge('b', &[(1..2, Accept)]);
    assert_eq!(queue.fetch('b', about(1)), [(2..10, 1)]);
}

#[test]
fn letter_is_due_from_the_commit_of_its_rejection_until_its_append() {
    let mut queue = Queue::new(with_letters(), 10);
    queue.fetch('a', about(1));
    queue.acknowledge('a', &[(0..3, Reject)]);
    assert_eq!(queue.partition.due_letters().next(), None);
    assert_eq!(queue.commit().runs, [run(0..3, RecordState::Rejected(RejectCause::Member), 1)]);
    queue.partition.on_log_start(Offset(10));
    queue.acknowledge('a', &[(3..10, Accept)]);
    let due: Vec<_> = queue.partition.due_letters().collect();
    queue.partition.on_letters_appended(&due, Offset(1));
    let letters = DueLetters {
        first: Offset(1),
        end: Offset(3),
        deliveries: 1,
        cause: RejectCause::Member,
        error: None,
    };
    assert_eq!(queue.partition.due_letters().next(), Some(letters));
    assert_eq!(queue.partition.status(queue.now).oldest, OldestRecord::Rejected);
    queue.partition.reconfigure(ShareConfig::default());
    assert_eq!(queue.commit(), ShareState::at(Offset(10)));
}

#[test]
fn lock_limit_counts_the_unfinished_records_and_not_their_distance() {
    let mut queue = Queue::new(ShareConfig { locks_max: 25, ..ShareConfig::default() }, 1000);
    queue.fetch('a', exactly(1));
    for first in (1..5000).step_by(24) {
        assert_eq!(queue.fetch('b', exactly(500)), [(first..first + 24, 1)]);
        assert_eq!(queue.partition.first_available(), None);
        queue.acknowledge('b', &[(first..first + 24, Accept)]);
    }

    assert_eq!(queue.fetch('b', exactly(500)), [(5017..5041, 1)]);
    queue.acknowledge('b', &[(5040..5041, Release)]);
    assert_eq!(queue.fetch('b', about(500)), [(5040..5041, 2)]);
    queue.now = second(20);
    queue.acknowledge('a', &[(0..1, Renew)]);
    let expected = ShareStatus {
        start: Offset(0),
        oldest: OldestRecord::Acquired { member: 'a', held_for: Duration::from_secs(21) },
        deliveries: 1,
        acquired: 25,
        postponed: 0,
        rejected: 0,
        is_at_lock_limit: true,
    };
    assert_eq!((queue.partition.status(second(21)), queue.partition.lag(Offset(6000))), (expected, 25 + 959));

    // A read does not enclose the finished records between two available ones.
    queue.acknowledge('a', &[(0..1, Release)]);
    queue.acknowledge('b', &[(5017..5041, Accept)]);
    assert_eq!(queue.partition.next_read(&worker('a'), 10), Some(Offset(0)..Offset(1)));
}

#[test]
fn offsets_that_the_log_lost_are_delivered_when_they_are_reused() {
    let mut queue = Queue::new(ShareConfig::default(), 10);
    queue.fetch('a', about(30));
    queue.acknowledge('a', &[(0..15, Accept), (16..30, Accept)]);
    queue.change_leader();
    queue.partition.truncate(Offset(30));
    assert!(queue.partition.is_stored());
    queue.partition.truncate(Offset(20));
    assert_eq!(queue.commit().runs, [run(16..20, RecordState::Finished, 0)]);
    queue.partition.truncate(Offset(10));
    assert_eq!(queue.fetch('a', about(1)), [(10..20, 1)]);
}

#[test]
fn state_is_bounded_whatever_the_size_of_batches() {
    let mut queue = Queue::new(ShareConfig::default(), 1_000_000);
    assert_eq!(queue.fetch('a', about(1)), [(0..UNFINISHED_MAX, 1)]);

    // Every other record stays with its member, until no lock is left.
    queue.partition.reconfigure(ShareConfig { locks_max: UNFINISHED_MAX as u32, ..ShareConfig::default() });
    let mut fetched = 0..UNFINISHED_MAX;
    while fetched.end - fetched.start > 1 {
        let odd = fetched.filter(|offset| offset % 2 == 1).map(|offset| (offset..offset + 1, Accept));
        queue.acknowledge('a', &odd.collect::<Vec<_>>());
        fetched = queue.fetch('a', about(1)).pop().expect("locks are left").0;
    }
    queue.partition.release_member(&'a');
    let state = queue.commit();
    assert!((19_990..=20_001).contains(&state.runs.len()), "{}", state.runs.len());
    assert_eq!(ShareState::decode(&[state.encode(), vec![1; 36]].concat()), Err(MalformedState));
}

#[test]
fn state_has_a_fixed_encoding_and_damage_never_panics() {
    let runs = vec![
        run(300..301, RecordState::Available, 2),
        run(305..505, RecordState::Finished, 0),
        run(505..506, RecordState::Rejected(RejectCause::Member), 1),
        run(506..508, RecordState::Rejected(RejectCause::DeliveryLimit), 5),
    ];
    let bytes = ShareState { start: Offset(300), runs, details: Vec::new() }.encode();
    assert_eq!(bytes, [172, 2, 0, 1, 8, 4, 200, 1, 1, 0, 1, 6, 0, 2, 23]);
    let beyond_max = [ShareState::at(Offset::MAX).encode(), vec![0, 1, 1]].concat();
    for malformed in [Vec::new(), vec![0, 0, 1], vec![0, 0, 0, 1], vec![0, 0, 1, 255, 255, 127], beyond_max] {
        assert_eq!(ShareState::decode(&malformed), Err(MalformedState));
    }
    let mut random = SplitMix64::new(1);
    let mut accepted = 0;
    for _ in 0..2000 {
        let damaged =
            bytes.iter().map(|&byte| if random.below(4) == 0 { random.below(256) as u8 } else { byte });
        let damaged = Vec::from_iter(damaged);
        let Ok(state) = ShareState::decode(&damaged) else { continue };
        accepted += u32::from(damaged != bytes);
        let mut detailed = state.clone();
        detailed.decode_details(&Vec::from_iter(damaged.iter().map(|byte| byte % 3)));
        SharePartition::<char>::new(Time::ZERO, &detailed, with_letters()).status(Time::ZERO);

        let mut queue = Queue::new(with_letters(), 1000);
        queue.partition = SharePartition::new(Time::ZERO, &state, with_letters());
        queue.fetch('a', about(500));
        assert_eq!(ShareState::decode(&state.encode()), Ok(state));
    }
    assert!(accepted > 20, "{accepted}");
}
