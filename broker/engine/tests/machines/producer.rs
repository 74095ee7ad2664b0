//! A partition's idempotent producer state: each rule by itself, then all against a model of the log.

use std::assert_matches;
use std::collections::BTreeMap;

use proptest::prelude::*;
use quire_engine::producer::{
    AppendedBatch, ProducerLimits, ProducerStates, SequenceCheck, SequenceError as Refusal, SnapshotError,
    TruncationOutcome, UnknownProducerPolicy,
};
use quire_protocol::batch::{Numbering, ProducerIdentity};
use quire_protocol::frame::{Chain, Digest, FrameHeader};
use quire_protocol::limits::PRODUCER_SNAPSHOT_BYTES_MAX;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

const DEDUP_WINDOW: usize = 3;
pub(crate) const LIMITS: ProducerLimits = ProducerLimits {
    window: DEDUP_WINDOW,
    producers: 4,
    batches: 100,
    open_transactions: 2,
    idle_ms: 100,
    expiry_ms: 1000,
};
const APPENDED: Result<SequenceCheck, Refusal> = Ok(SequenceCheck::Append);

pub(crate) fn batch(id: u64, epoch: u16, base_sequence: u32, count: u32) -> Numbering {
    let producer = ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(epoch) };
    Numbering { producer, base_sequence: Sequence(base_sequence), count }
}

pub(crate) fn frame(base_offset: u64, count: u32, append_time: i64) -> FrameHeader {
    FrameHeader {
        digest: Digest::Crc32c,
        is_compacted: false,
        is_copied: false,
        batch_len: 100,
        base_offset: Offset(base_offset),
        last_offset_delta: count - 1,
        leader_epoch: LeaderEpoch(7),
        append_time: Timestamp(append_time),
        max_timestamp: Timestamp(0),
        durable_floor: Offset(0),
        chain: Chain([base_offset as u8; 32]),
        crc: 0,
    }
}

/// A partition that appends every batch that passes the check.
#[derive(Clone)]
struct Partition {
    states: ProducerStates,
    log: Vec<(Numbering, FrameHeader)>,
    now: i64,
    unknown: UnknownProducerPolicy,
}

impl Partition {
    fn new() -> Partition {
        let unknown = UnknownProducerPolicy::Reject;
        Partition { states: ProducerStates::new(LIMITS), log: Vec::new(), now: 0, unknown }
    }

    /// A partition with `count` batches of producer 1, of one record each.
    fn with_batches(count: u32) -> Partition {
        let mut partition = Partition::new();
        (0..count).for_each(|base| drop(partition.produce(batch(1, 0, base, 1))));
        partition
    }

    fn end(&self) -> u64 {
        self.log.last().map_or(0, |(_, frame)| frame.next_offset().0)
    }

    fn append(&mut self, batch: Numbering) {
        let frame = frame(self.end(), batch.count, self.now);
        self.states.on_appended(&batch, &frame);
        self.log.push((batch, frame));
    }

    fn produce(&mut self, batch: Numbering) -> Result<SequenceCheck, Refusal> {
        let verdict = self.states.admit(&batch, self.unknown);
        if verdict == APPENDED {
            self.append(batch);
        }
        self.states.clear_admitted();
        verdict
    }

    fn duplicate_of(&self, index: usize) -> Result<SequenceCheck, Refusal> {
        let (batch, frame) = &self.log[index];
        Ok(SequenceCheck::Duplicate(AppendedBatch {
            base_sequence: batch.base_sequence,
            count: batch.count,
            base_offset: frame.base_offset,
            append_time: frame.append_time,
            leader_epoch: frame.leader_epoch,
            chain: frame.chain,
        }))
    }
}

fn out_of_order_error(id: u64, expected: u32, found: u32) -> Result<SequenceCheck, Refusal> {
    let (expected, found) = (Sequence(expected), Sequence(found));
    Err(Refusal::OutOfOrder { producer: ProducerId(id), expected, found })
}

fn forgotten_error(id: u64, expected: u32, found: u32) -> Result<SequenceCheck, Refusal> {
    let (expected, found) = (Sequence(expected), Sequence(found));
    Err(Refusal::Forgotten { producer: ProducerId(id), expected, found })
}

#[test]
fn duplicate_batch_gets_its_original_offset() {
    let mut partition = Partition::new();
    for (base, count) in [(0, 5), (5, 1), (6, 10)] {
        assert_eq!(partition.produce(batch(1, 0, base, count)), APPENDED);
    }
    for (index, (base, count)) in [(0, 5), (5, 1), (6, 10)].into_iter().enumerate() {
        assert_eq!(partition.produce(batch(1, 0, base, count)), partition.duplicate_of(index));
    }
    let outcome = partition.produce(batch(1, 0, 6, 9));
    assert_eq!(outcome, forgotten_error(1, 16, 6), "another batch under an old number");
    assert_eq!(partition.log.len(), 3);
}

#[test]
fn sequence_gap_is_rejected_and_the_missing_batch_is_still_accepted() {
    let mut partition = Partition::new();
    assert_eq!(partition.produce(batch(1, 0, 0, 5)), APPENDED);
    assert_eq!(partition.produce(batch(1, 0, 6, 1)), out_of_order_error(1, 5, 6));
    assert_eq!(partition.produce(batch(1, 0, 5, 1)), APPENDED);
    assert_eq!(partition.produce(batch(1, 0, 6, 1)), APPENDED);
}

#[test]
fn batch_older_than_the_window_is_an_error_not_a_duplicate() {
    let mut partition = Partition::with_batches(5);
    assert_eq!(partition.produce(batch(1, 0, 1, 1)), forgotten_error(1, 5, 1));
    assert_eq!(partition.produce(batch(1, 0, 2, 1)), partition.duplicate_of(2));
    assert_eq!(partition.log.len(), 5);
}

#[test]
fn new_producer_epoch_restarts_at_zero_and_fences_the_old_one() {
    let mut partition = Partition::new();
    let _ = partition.produce(batch(1, 0, 0, 5));
    assert_eq!(partition.produce(batch(1, 1, 5, 1)), out_of_order_error(1, 0, 5), "not in the middle");
    assert_eq!(partition.produce(batch(1, 1, 0, 1)), APPENDED);
    let fenced =
        Err(Refusal::Fenced { producer: ProducerId(1), current: ProducerEpoch(1), found: ProducerEpoch(0) });
    assert_eq!(partition.produce(batch(1, 0, 5, 1)), fenced);
    assert_eq!(partition.produce(batch(1, 0, 0, 5)), fenced, "even a duplicate is fenced");
}

#[test]
fn unknown_producer_must_start_at_sequence_zero() {
    let mut partition = Partition::new();
    let unknown = Err(Refusal::UnknownProducer { producer: ProducerId(1), found: Sequence(9) });
    assert_eq!(partition.produce(batch(1, 0, 9, 1)), unknown);
    assert_eq!(partition.produce(batch(1, 4, 0, 1)), APPENDED, "in whatever epoch");
}

#[test]
fn sequences_wrap_around() {
    let mut partition = Partition::new();
    let last = i32::MAX as u32 - 2;
    partition.append(batch(1, 0, last - 10, 10));
    assert_eq!(partition.produce(batch(1, 0, last, 5)), APPENDED, "over the end");
    assert_eq!(partition.produce(batch(1, 0, 2, 1)), APPENDED);
    assert_eq!(partition.produce(batch(1, 0, last, 5)), partition.duplicate_of(1));
    assert_eq!(partition.produce(batch(1, 0, 4, 1)), out_of_order_error(1, 3, 4));
    assert_eq!(partition.produce(batch(1, 0, last - 20, 10)), forgotten_error(1, 3, last - 20));
}

/// The batches of one write are checked before any is appended. If the write fails, all can be retried.
#[test]
fn pending_batches_count_and_roll_back_together() {
    let mut states = ProducerStates::new(LIMITS);
    let admit = |states: &mut ProducerStates, batch| states.admit(&batch, UnknownProducerPolicy::Reject);
    assert_eq!(admit(&mut states, batch(1, 0, 0, 5)), APPENDED);
    assert_eq!(admit(&mut states, batch(1, 0, 5, 1)), APPENDED);
    let outcome = admit(&mut states, batch(1, 0, 0, 5));
    assert_eq!(outcome, Ok(SequenceCheck::Undecided), "where it will be is not known");
    assert_eq!(admit(&mut states, batch(1, 0, 9, 1)), Ok(SequenceCheck::Undecided));
    assert_eq!(admit(&mut states, batch(2, 0, 0, 1)), APPENDED, "others do not depend on it");
    states.clear_admitted();
    assert!(states.is_empty());
    assert_eq!(admit(&mut states, batch(1, 0, 0, 5)), APPENDED);
}

#[test]
fn truncated_batches_can_be_appended_again() {
    let mut partition = Partition::with_batches(3);
    let _ = partition.produce(batch(2, 0, 0, 1));
    assert_eq!(partition.states.truncate(Offset(1)), TruncationOutcome::Exact);
    partition.log.truncate(1);
    assert_eq!(partition.states.len(), 1, "the second producer was never here");
    assert_eq!(partition.produce(batch(1, 0, 2, 1)), out_of_order_error(1, 1, 2));
    assert_eq!(partition.produce(batch(1, 0, 1, 1)), APPENDED);
    assert_eq!(partition.produce(batch(1, 0, 0, 1)), partition.duplicate_of(0));
}

/// A deposed leader may truncate a producer's whole window. The next expected sequence is still known.
#[test]
fn truncating_a_whole_window_keeps_the_next_sequence() {
    let mut partition = Partition::with_batches(5);
    assert_eq!(partition.states.truncate(Offset(2)), TruncationOutcome::Exact);
    assert_eq!(partition.produce(batch(1, 0, 3, 1)), out_of_order_error(1, 2, 3));
    assert_eq!(partition.produce(batch(1, 0, 1, 1)), forgotten_error(1, 2, 1));
    partition.log.truncate(2);
    assert_eq!(partition.produce(batch(1, 0, 2, 1)), APPENDED);
}

#[test]
fn truncation_beyond_the_window_needs_a_rebuild() {
    let mut partition = Partition::with_batches(5);
    assert_eq!(partition.states.truncate(Offset(1)), TruncationOutcome::Rebuild);
    assert_eq!(partition.produce(batch(1, 0, 1, 1)), forgotten_error(1, 2, 1), "refused rather than guessed");
}

/// The batch before a truncated window is no longer cached, so the expected sequence is unknown.
#[test]
fn second_truncation_below_the_window_needs_a_rebuild() {
    let mut partition = Partition::with_batches(4);
    assert_eq!(partition.states.truncate(Offset(1)), TruncationOutcome::Exact);
    assert_eq!(partition.states.truncate(Offset(0)), TruncationOutcome::Rebuild);
}

/// A zombie's old producer epoch stays fenced, even if the first batch of the new epoch was truncated.
#[test]
fn producer_epoch_survives_truncation_of_its_first_batch() {
    let mut partition = Partition::new();
    let _ = partition.produce(batch(1, 0, 0, 1));
    let _ = partition.produce(batch(1, 1, 0, 1));
    assert_eq!(partition.states.truncate(Offset(1)), TruncationOutcome::Exact);
    partition.log.truncate(1);
    assert_matches!(partition.produce(batch(1, 0, 1, 1)), Err(Refusal::Fenced { .. }));
    assert_eq!(partition.produce(batch(1, 1, 0, 1)), APPENDED);
}

/// KAFKA-5793: retention deleted the records and with them the producer's state, and its next batch was
/// rejected. Here state expires by time, regardless of the log start.
#[test]
fn producers_age_by_time_and_not_by_retention() {
    let mut partition = Partition::with_batches(3);
    partition.states.expire(Timestamp(99));
    assert_eq!(partition.produce(batch(1, 0, 0, 1)), partition.duplicate_of(0));
    partition.states.expire(Timestamp(100));
    let outcome = partition.produce(batch(1, 0, 1, 1));
    assert_eq!(outcome, forgotten_error(1, 3, 1), "it resends nothing after so long");
    assert_eq!(partition.produce(batch(1, 0, 2, 1)), partition.duplicate_of(2), "the last one stays");
    partition.states.expire(Timestamp(999));
    assert_eq!(partition.states.len(), 1);
    partition.states.expire(Timestamp(1000));
    assert!(partition.states.is_empty());
    assert_matches!(partition.produce(batch(1, 0, 3, 1)), Err(Refusal::UnknownProducer { .. }));
}

#[test]
fn a_follower_keeps_producers_whose_batches_have_just_arrived_however_old_they_seem() {
    let mut partition = Partition::new();
    (1..=2).for_each(|id| drop(partition.produce(batch(id, 0, 0, 1))));
    partition.states.expire_before(Timestamp(1000), Offset(1));
    assert_eq!(partition.states.len(), 1);
    assert_eq!(partition.produce(batch(2, 0, 0, 1)), partition.duplicate_of(1));
}

/// A rejection of an idle producer is fatal for most Kafka clients.
#[test]
fn unknown_kafka_producer_may_start_at_any_sequence() {
    let mut partition = Partition { unknown: UnknownProducerPolicy::Append, ..Partition::new() };
    assert_eq!(partition.produce(batch(1, 3, 700, 5)), APPENDED);
    assert_eq!(partition.produce(batch(1, 3, 705, 5)), APPENDED);
    assert_eq!(partition.produce(batch(1, 3, 700, 5)), partition.duplicate_of(0), "it is known from then on");
    assert_eq!(partition.produce(batch(1, 3, 711, 1)), out_of_order_error(1, 710, 711));
    // After an error a client bumps its own epoch.
    assert_eq!(partition.produce(batch(1, 4, 0, 1)), APPENDED);
    assert_matches!(partition.produce(batch(1, 3, 710, 1)), Err(Refusal::Fenced { .. }));
}

/// A client that gets a sequence error bumps its epoch, and resends every unacknowledged batch.
#[test]
fn batches_after_a_rejected_one_are_postponed() {
    let why = ErrorCode::NotEnoughReplicas;
    let postponed = |expected, found| {
        let (expected, found) = (Sequence(expected), Sequence(found));
        Err(Refusal::Postponed { producer: ProducerId(1), expected, found, why })
    };
    for begins in [0, 5] {
        let mut partition = Partition { unknown: UnknownProducerPolicy::Append, ..Partition::new() };
        if begins > 0 {
            assert_eq!(partition.produce(batch(1, 0, 0, begins)), APPENDED);
        }
        partition.states.postpone(&batch(1, 0, begins, 5), why);
        partition.states.postpone(&batch(1, 0, begins + 5, 5), why);
        assert_eq!(partition.produce(batch(1, 0, begins + 5, 5)), postponed(begins, begins + 5));
        assert_eq!(partition.produce(batch(1, 0, begins + 10, 5)), postponed(begins, begins + 10));
        assert_eq!(partition.produce(batch(2, 0, 7, 1)), APPENDED, "others do not wait");
        for base in [begins, begins + 5, begins + 10] {
            assert_eq!(partition.produce(batch(1, 0, base, 5)), APPENDED);
        }
        let outcome = partition.produce(batch(1, 0, begins + 16, 1));
        assert_eq!(outcome, out_of_order_error(1, begins + 15, begins + 16));
    }
    let mut partition = Partition { unknown: UnknownProducerPolicy::Append, ..Partition::new() };
    partition.states.postpone(&batch(1, 0, 0, 5), why);
    assert_eq!(partition.produce(batch(1, 1, 0, 5)), APPENDED, "a later epoch restarts at zero");
}

#[test]
fn new_producer_evicts_the_least_recently_active_one() {
    let mut partition = Partition::new();
    // Clocks may be wrong, so eviction goes by log order.
    for (id, now) in [(3, 900), (1, 0), (0, 10), (2, 5)] {
        partition.now = now;
        assert_eq!(partition.produce(batch(id, 0, 0, 1)), APPENDED);
    }
    assert_eq!(partition.produce(batch(3, 0, 1, 1)), APPENDED);
    assert_eq!(partition.produce(batch(9, 0, 0, 1)), APPENDED);
    assert_eq!(partition.states.len(), 4);
    assert_matches!(partition.produce(batch(1, 0, 1, 1)), Err(Refusal::UnknownProducer { .. }));
    for id in [3, 0, 2, 9] {
        assert_matches!(partition.produce(batch(id, 0, 0, 1)), Ok(SequenceCheck::Duplicate(_)), "{id}");
    }
}

#[test]
fn maximum_producer_state_fits_a_snapshot() {
    let limits = ProducerLimits::default();
    let mut states = ProducerStates::new(limits);
    let mut end = 0;
    // Give every producer a full window, which exceeds the total limit of batches.
    for round in 0..limits.window as u32 {
        for id in 0..limits.producers as u64 {
            states.on_appended(&batch(id, 0, round, 1), &frame(end, 1, 0));
            end += 1;
        }
    }
    assert_eq!(states.len(), limits.producers);
    let snapshot = states.encode();
    assert!(snapshot.len() <= PRODUCER_SNAPSHOT_BYTES_MAX, "{}", snapshot.len());
    assert_eq!(ProducerStates::decode(&snapshot, limits).as_ref(), Ok(&states));
    let last = limits.window as u32 - 1;
    for id in 0..limits.producers as u64 {
        let again = states.admit(&batch(id, 0, last, 1), UnknownProducerPolicy::Reject);
        assert_matches!(again, Ok(SequenceCheck::Duplicate(_)), "the last batch of each is known: {again:?}");
    }
    for id in 0..limits.producers as u64 {
        states.on_appended(&batch(1_000_000 + id, 0, 0, 1), &frame(end, 1, 0));
        end += 1;
        assert!(states.len() <= limits.producers);
    }
    assert!(states.len() > limits.producers * 9 / 10);
}

/// The leader's clock was ten days ahead while the producers wrote.
#[test]
fn future_timestamps_expire_from_when_the_clock_is_corrected() {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    let mut partition = Partition::new();
    partition.now = 10 * DAY_MS;
    for id in 0..4 {
        assert_eq!(partition.produce(batch(id, 0, 0, 1)), APPENDED);
    }
    partition.states.expire(Timestamp(0));
    assert_eq!(partition.states.len(), 4);
    partition.states.expire(Timestamp(1000));
    assert!(partition.states.is_empty());
}

#[test]
fn version_1_snapshot_still_decodes() {
    let mut partition = Partition::new();
    let _ = partition.produce(batch(0x0102, 3, 0, 5));
    let _ = partition.produce(batch(0x0102, 3, 5, 2));
    let mut frozen = vec![1, 1, 0, 0, 0];
    frozen.extend([2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]);
    frozen.extend([5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0]);
    frozen.extend([0; 32]);
    frozen.extend([2, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0]);
    frozen.extend([5; 32]);
    assert_eq!(partition.states.encode(), frozen);
    assert_eq!(ProducerStates::decode(&frozen, LIMITS), Ok(partition.states));
    frozen[0] = 3;
    assert_eq!(ProducerStates::decode(&frozen, LIMITS), Err(SnapshotError::Version(3)));
}

/// The batch was appended, its acknowledgement was lost, and its first retry met too few replicas.
#[test]
fn a_postponed_batch_that_is_a_duplicate_does_not_block_its_successor() {
    let mut partition = Partition { unknown: UnknownProducerPolicy::Append, ..Partition::with_batches(1) };
    partition.states.postpone(&batch(1, 0, 0, 1), ErrorCode::NotEnoughReplicas);
    assert_eq!(partition.produce(batch(1, 0, 0, 1)), partition.duplicate_of(0));
    assert_matches!(partition.produce(batch(1, 0, 2, 1)), Err(Refusal::Postponed { .. }));
    assert_eq!(partition.produce(batch(1, 0, 1, 1)), APPENDED);
}

#[test]
fn a_forgotten_producer_does_not_wait_for_a_batch_that_is_in_the_log() {
    for is_evicted in [false, true] {
        let mut partition =
            Partition { unknown: UnknownProducerPolicy::Append, ..Partition::with_batches(1) };
        partition.states.postpone(&batch(1, 0, 0, 1), ErrorCode::NotEnoughReplicas);
        match is_evicted {
            true => (2..8).for_each(|id| assert_eq!(partition.produce(batch(id, 0, 0, 1)), APPENDED)),
            false => partition.states.expire(Timestamp(i64::MAX)),
        }
        assert_eq!(partition.produce(batch(1, 0, 1, 1)), APPENDED, "evicted: {is_evicted}");
    }
}

/// With the rule disabled a duplicate is appended, which the simulator must detect.
#[cfg(feature = "mutants")]
#[test]
fn dedupe_mutant_appends_a_duplicate() {
    use quire_engine::mutant::{self, Mutant};
    let mut partition = Partition::new();
    let _ = partition.produce(batch(1, 0, 0, 1));
    mutant::set(Some(Mutant::DedupeWindow));
    assert_eq!(partition.produce(batch(1, 0, 0, 1)), APPENDED);
    mutant::set(None);
    assert_eq!(partition.log.len(), 2);
}

#[derive(Debug, Clone)]
enum Step {
    /// The producer's next batch.
    Next { id: u64, count: u32 },
    /// Resends the batch that is `back` batches old.
    Again { id: u64, back: usize },
    /// Skips a batch, as if it was lost.
    Skip { id: u64 },
    /// Bumps the producer epoch.
    Bump { id: u64 },
    /// Truncates this many frames.
    Truncate { frames: usize },
    /// Restarts from a snapshot that lacks the last `behind` frames, and replays them.
    Restart { behind: usize },
    /// Restarts without a snapshot.
    Rebuild,
}

fn any_step() -> impl Strategy<Value = Step> {
    let id = 0u64..3;
    prop_oneof![
        6 => (id.clone(), 1u32..4).prop_map(|(id, count)| Step::Next { id, count }),
        4 => (id.clone(), 0usize..6).prop_map(|(id, back)| Step::Again { id, back }),
        1 => id.clone().prop_map(|id| Step::Skip { id }),
        1 => id.prop_map(|id| Step::Bump { id }),
        1 => (0usize..4).prop_map(|frames| Step::Truncate { frames }),
        1 => (0usize..8).prop_map(|behind| Step::Restart { behind }),
        1 => Just(Step::Rebuild),
    ]
}

/// A client, with every batch that it created in its current epoch, delivered or not.
#[derive(Default)]
struct Client {
    epoch: u16,
    made: Vec<Numbering>,
}

impl Client {
    fn next_batch(&mut self, id: u64, count: u32) -> Numbering {
        let base = self.made.last().map_or(Sequence::ZERO, Numbering::next_sequence);
        let made = batch(id, self.epoch, base.0, count);
        self.made.push(made);
        made
    }
}

/// Rebuilds the state as a restart does: from a snapshot and the frames after it.
fn recover_states(log: &[(Numbering, FrameHeader)], behind: usize) -> ProducerStates {
    let known = log.len().saturating_sub(behind);
    let mut before = ProducerStates::new(LIMITS);
    log[..known].iter().for_each(|(batch, frame)| before.on_appended(batch, frame));
    let mut states = ProducerStates::decode(&before.encode(), LIMITS).expect("just encoded");
    // Replay overlaps with the snapshot.
    log[known.saturating_sub(2)..].iter().for_each(|(batch, frame)| states.on_appended(batch, frame));
    states
}

proptest! {
    /// Under any retries, losses, truncations and restarts, the log has no duplicate and no gap. A duplicate
    /// gets its original offset, and a batch that was never appended is never acknowledged.
    #[test]
    fn nothing_is_appended_twice_and_nothing_out_of_order(steps in proptest::collection::vec(any_step(), 1..200)) {
        let mut partition = Partition::new();
        let mut clients: BTreeMap<u64, Client> = BTreeMap::new();
        for step in steps {
            let (sent, is_next) = match step {
                Step::Next { id, count } => (clients.entry(id).or_default().next_batch(id, count), true),
                Step::Skip { id } => {
                    let client = clients.entry(id).or_default();
                    client.next_batch(id, 1);
                    (client.next_batch(id, 1), false)
                }
                Step::Again { id, back } => {
                    let made = &clients.entry(id).or_default().made;
                    let Some(at) = made.len().checked_sub(1 + back) else { continue };
                    (made[at], false)
                }
                Step::Bump { id } => {
                    let client = clients.entry(id).or_default();
                    *client = Client { epoch: client.epoch + 1, made: Vec::new() };
                    continue;
                }
                Step::Truncate { frames } => {
                    let left = partition.log.len().saturating_sub(frames);
                    let to = partition.log.get(left).map_or(partition.end(), |(_, frame)| frame.base_offset.0);
                    partition.log.truncate(left);
                    if partition.states.truncate(Offset(to)) == TruncationOutcome::Rebuild {
                        partition.states = recover_states(&partition.log, usize::MAX);
                    }
                    continue;
                }
                Step::Restart { behind } => {
                    partition.states = recover_states(&partition.log, behind);
                    continue;
                }
                Step::Rebuild => {
                    partition.states = recover_states(&partition.log, usize::MAX);
                    continue;
                }
            };
            let there = partition.log.iter().position(|(batch, _)| *batch == sent);
            let of_it: Vec<_> = partition.log.iter().filter(|(b, _)| b.producer.id == sent.producer.id).collect();
            let last = of_it.last().map(|(batch, _)| *batch);
            let verdict = partition.produce(sent);
            let follows = last.map_or(sent.base_sequence == Sequence::ZERO, |last| {
                match last.producer.epoch == sent.producer.epoch {
                    true => last.next_sequence() == sent.base_sequence,
                    false => last.producer.epoch < sent.producer.epoch && sent.base_sequence == Sequence::ZERO,
                }
            });
            match verdict {
                Ok(SequenceCheck::Append) => prop_assert!(there.is_none() && follows, "{sent:?} after {last:?}"),
                Ok(SequenceCheck::Duplicate(_)) => {
                    let there = there.expect("a duplicate is in the log");
                    prop_assert_eq!(verdict.clone(), partition.duplicate_of(there));
                }
                Ok(SequenceCheck::Undecided) => prop_assert!(false, "nothing was admitted before"),
                Err(Refusal::OutOfOrder { .. } | Refusal::UnknownProducer { .. }) => {
                    prop_assert!(there.is_none() && !follows);
                }
                // Its own epoch, which a truncation may have removed from the log.
                Err(Refusal::Fenced { .. }) => prop_assert!(!is_next || there.is_none()),
                Err(Refusal::Forgotten { .. }) => prop_assert!(there.is_some(), "{sent:?}"),
                Err(Refusal::Postponed { .. }) => prop_assert!(false, "native producers do not wait"),
                Err(Refusal::AttemptForgotten { .. }) => prop_assert!(false, "the batch has no condition"),
                Err(
                    Refusal::NotEnlisted { .. }
                    | Refusal::TransactionEnded { .. } | Refusal::MarkerLost { .. }
                    | Refusal::TransactionOpen { .. }
                    | Refusal::TooManyTransactions { .. },
                ) => prop_assert!(false, "no producer has a transaction"),
            }
            prop_assert!(!(follows && there.is_none()) || verdict == APPENDED, "{sent:?}: {verdict:?}");
            // The state survives a snapshot.
            let round = ProducerStates::decode(&partition.states.encode(), LIMITS);
            prop_assert_eq!(round.as_ref(), Ok(&partition.states));
        }
    }

    /// A client with at most one window in flight can always retry, whatever restarts.
    #[test]
    fn every_batch_in_the_window_is_deduplicated(counts in proptest::collection::vec(1u32..5, 1..40), behind in 0usize..50) {
        let mut partition = Partition::new();
        let mut client = Client::default();
        for count in counts {
            let next = client.next_batch(1, count);
            prop_assert_eq!(partition.produce(next), APPENDED);
        }
        partition.states = recover_states(&partition.log, behind);
        for index in partition.log.len().saturating_sub(DEDUP_WINDOW)..partition.log.len() {
            let sent = partition.log[index].0;
            prop_assert_eq!(partition.produce(sent), partition.duplicate_of(index));
        }
    }

    #[test]
    fn any_bytes_are_a_snapshot_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = ProducerStates::decode(&bytes, LIMITS);
    }

    #[test]
    fn a_damaged_snapshot_is_an_error_or_within_limits(at in 0usize..1000, to: u8, cut in 0usize..1000) {
        let mut partition = Partition::new();
        for id in 0..3 {
            (0..3).for_each(|base| drop(partition.produce(batch(id, 0, base, 1))));
        }
        let mut bytes = partition.states.encode();
        let length = bytes.len();
        bytes[at % length] = to;
        prop_assert!(ProducerStates::decode(&bytes[..cut % length], LIMITS).is_err());
        let Ok(states) = ProducerStates::decode(&bytes, LIMITS) else {
            return Err(TestCaseError::reject("not valid"));
        };
        prop_assert!(states.len() <= LIMITS.producers);
        prop_assert_eq!(ProducerStates::decode(&states.encode(), LIMITS), Ok(states));
    }
}

#[test]
fn evicted_producer_may_be_forgotten_only_before_the_oldest_known_batch() {
    let mut partition = Partition::new();
    partition.append(batch(1, 0, 0, 1));
    let may_have_forgotten = |partition: &Partition, id, since| {
        partition.states.may_have_forgotten(ProducerId(id), Offset(since), Offset::ZERO)
    };
    assert!(!may_have_forgotten(&partition, 9, 0), "far from the limit, nothing was evicted");
    (2..=5).for_each(|id| partition.append(batch(id, 0, 0, 1)));
    assert!(may_have_forgotten(&partition, 1, 0));
    assert!(!may_have_forgotten(&partition, 2, 0), "it is known");
    assert!(!may_have_forgotten(&partition, 1, 2), "producer 2 wrote before that, and is still known");
}

#[test]
fn only_the_first_batch_after_an_undeletion_may_leave_a_gap_or_start_again() {
    use UnknownProducerPolicy::{Append, Reject};
    // The log has the sequence numbers 0 and 1, in leader epoch 7.
    for (sequence, unknown, first_epoch, is_admitted) in [
        (9, Append, 8, true),
        (0, Reject, 8, true),
        (1, Append, 8, false),
        (9, Reject, 8, false),
        (9, Append, 7, false),
        (0, Reject, 7, false),
    ] {
        let mut states = Partition::with_batches(2).states;
        let result =
            states.admit_after_undeletion(&batch(1, 0, sequence, 1), unknown, LeaderEpoch(first_epoch));
        assert_eq!(result, is_admitted, "{sequence}, {unknown:?}, {first_epoch}");
    }
}
