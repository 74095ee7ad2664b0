//! Which transactional batches and markers a partition appends, and that its state equals a replay of the log.

use std::assert_matches;

use proptest::prelude::*;
use quire_engine::producer::{
    MarkerCheck, ProducerBatch, ProducerDescription, ProducerLimits, ProducerOwner, ProducerStates,
    SequenceCheck, SequenceError as Refusal, TruncationOutcome, UnknownProducerPolicy,
};
use quire_protocol::batch::{
    self as wire, BatchBuilder, BatchHeader, Compression, Marker, Numbering, Record,
};
use quire_protocol::frame::FrameHeader;
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{Offset, ProducerId, Sequence, Timestamp, limits};

use crate::producer::{LIMITS, batch, frame};

const APPENDED: Result<SequenceCheck, Refusal> = Ok(SequenceCheck::Append);
const KAFKA: UnknownProducerPolicy = UnknownProducerPolicy::Append;
const ONE: ProducerId = ProducerId(1);

fn marker(id: u64, epoch: u16, number: u32) -> Marker {
    let outcome = [TransactionOutcome::Abort, TransactionOutcome::Commit][number as usize % 2];
    Marker { producer: batch(id, epoch, 0, 1).producer, number: TransactionNumber(number), outcome }
}

/// A partition that appends all that passes the checks.
struct Partition {
    states: ProducerStates,
    log: Vec<(ProducerBatch, FrameHeader)>,
}

impl Partition {
    fn new() -> Partition {
        Partition { states: ProducerStates::new(LIMITS), log: Vec::new() }
    }

    fn append(&mut self, batch: ProducerBatch) {
        let frame = frame(self.log.len() as u64, 1, 0);
        self.states.record(&batch, &frame);
        self.log.push((batch, frame));
    }

    fn finish(&mut self, is_admitted: bool, batch: ProducerBatch) {
        if is_admitted {
            self.append(batch);
        }
        self.states.clear_admitted();
    }

    fn send(&mut self, batch: Numbering, enlisted: Option<u32>) -> Result<SequenceCheck, Refusal> {
        let checked = self.states.admit_transactional(&batch, KAFKA, enlisted.map(TransactionNumber));
        self.finish(checked == APPENDED, ProducerBatch::Transactional(batch));
        checked
    }

    fn send_plain(&mut self, batch: Numbering) -> Result<SequenceCheck, Refusal> {
        let checked = self.states.admit(&batch, KAFKA);
        self.finish(checked == APPENDED, ProducerBatch::Plain(batch));
        checked
    }

    fn end(&mut self, marker: Marker) -> MarkerCheck {
        let checked = self.states.admit_marker(&marker);
        self.finish(checked == MarkerCheck::Append, ProducerBatch::Marker(marker));
        checked
    }

    fn truncate(&mut self, to: usize) -> TruncationOutcome {
        self.log.truncate(to);
        self.states.truncate(Offset(to as u64))
    }

    fn replayed(&self) -> ProducerStates {
        let mut states = ProducerStates::new(LIMITS);
        self.log.iter().for_each(|(batch, frame)| states.record(batch, frame));
        states
    }

    fn producer(&self, id: u64) -> Option<ProducerDescription> {
        self.states.describe(None).into_iter().find(|known| known.id.0 == id)
    }

    fn open_since(&self, id: u64) -> Option<u64> {
        Some(self.producer(id)?.open_since?.0)
    }
}

#[test]
fn only_the_first_batch_of_a_transaction_needs_the_coordinator() {
    let mut partition = Partition::new();
    assert_eq!(partition.send(batch(1, 0, 0, 1), None), Err(Refusal::NotEnlisted { producer: ONE }));
    assert_eq!(partition.send(batch(1, 0, 0, 1), Some(1)), APPENDED);
    assert_eq!(partition.send(batch(1, 0, 1, 1), None), APPENDED);
    assert_matches!(partition.send(batch(1, 0, 0, 1), None), Ok(SequenceCheck::Duplicate(_)));
    assert_eq!(partition.send(batch(1, 1, 0, 1), None), Err(Refusal::NotEnlisted { producer: ONE }));
    assert_eq!(partition.send_plain(batch(1, 0, 2, 1)), Err(Refusal::TransactionOpen { producer: ONE }));
    assert_eq!(partition.open_since(1), Some(0));
}

/// KIP-890: a batch that was delayed until after the abort opened a transaction that no marker ever ended.
#[test]
fn a_batch_that_arrives_after_its_marker_is_rejected() {
    let mut partition = Partition::new();
    assert_eq!(partition.end(marker(1, 0, 4)), MarkerCheck::Append);
    let ended = Refusal::TransactionEnded { producer: ONE, number: TransactionNumber(4) };
    assert_eq!(partition.send(batch(1, 0, 0, 1), Some(4)), Err(ended));
    assert_eq!(partition.send(batch(1, 0, 0, 1), None), Err(Refusal::NotEnlisted { producer: ONE }));
    assert_eq!(partition.open_since(1), None);
    assert_eq!(partition.send(batch(1, 0, 0, 1), Some(5)), APPENDED);
}

/// KAFKA-19446: a late marker ended the next transaction. KAFKA-19999: the fix refused repeated markers forever.
#[test]
fn a_late_marker_is_a_duplicate_under_both_protocols() {
    for (next_epoch, next_sequence) in [(0, 1), (1, 0)] {
        let mut partition = Partition::new();
        assert_eq!(partition.send(batch(1, 0, 0, 1), Some(1)), APPENDED);
        assert_eq!(partition.end(marker(1, next_epoch, 1)), MarkerCheck::Append);
        assert_eq!(partition.end(marker(1, next_epoch, 1)), MarkerCheck::Duplicate);
        assert_eq!(partition.send(batch(1, next_epoch, next_sequence, 1), Some(2)), APPENDED);
        assert_eq!(partition.end(marker(1, next_epoch, 1)), MarkerCheck::Duplicate);
        assert_eq!(partition.open_since(1), Some(2));
    }
}

#[test]
fn a_marker_of_an_earlier_epoch_does_not_end_a_transaction() {
    let mut partition = Partition::new();
    assert_eq!(partition.send(batch(1, 5, 0, 1), Some(9)), APPENDED);
    assert_eq!(partition.end(marker(1, 4, 7)), MarkerCheck::Duplicate);
}

#[test]
fn a_transaction_whose_marker_was_lost_shares_no_later_outcome() {
    let mut partition = Partition::new();
    assert_eq!(partition.send(batch(1, 4, 0, 1), Some(2)), APPENDED);
    let lost = Refusal::MarkerLost { producer: ONE, since: Offset(0) };
    assert_eq!(partition.send(batch(1, 5, 0, 1), Some(3)), Err(lost));
    assert_eq!(partition.end(marker(1, 6, 3)), MarkerCheck::AppendAbort(Offset(0)));
    assert_eq!(partition.end(marker(1, 5, 2)), MarkerCheck::Append);
    assert_eq!(partition.end(marker(1, 9, 5)), MarkerCheck::Append, "no records are open");
}

#[test]
fn only_a_later_transaction_or_epoch_supersedes_a_marker() {
    let mut partition = Partition::new();
    partition.end(marker(1, 4, 7));
    let known = partition.producer(1).expect("it has a marker");
    let markers = [marker(1, 4, 7), marker(2, 0, 1), marker(1, 5, 6), marker(1, 3, 8)];
    assert_eq!(markers.map(|it| known.supersedes(&it)), [false, false, true, true]);
}

/// Jepsen on Bufstream: commits within one epoch were mixed up. The numbers also wrap around here.
#[test]
fn reordered_markers_of_one_epoch_each_end_their_own_transaction() {
    let (mut partition, first) = (Partition::new(), Sequence::MAX.minus(500));
    for index in 0..1000 {
        let number = first.plus(index).0;
        assert_eq!(partition.send(batch(1, 0, index, 1), Some(number)), APPENDED);
        for earlier in [index.checked_sub(1), index.checked_sub(7)].into_iter().flatten() {
            assert_eq!(partition.end(marker(1, 0, first.plus(earlier).0)), MarkerCheck::Duplicate);
        }
        assert_eq!(partition.end(marker(1, 0, number)), MarkerCheck::Append);
        assert_eq!(partition.log.len(), 2 * (index as usize + 1));
    }
}

#[test]
fn a_marker_with_a_later_epoch_fences_and_restarts_the_sequences() {
    let mut partition = Partition::new();
    assert_eq!(partition.send(batch(1, 0, 0, 1), Some(1)), APPENDED);
    assert_eq!(partition.end(marker(1, 1, 1)), MarkerCheck::Append);
    assert_matches!(partition.send(batch(1, 0, 1, 1), Some(2)), Err(Refusal::Fenced { .. }));
    assert_matches!(partition.send(batch(1, 1, 1, 1), Some(2)), Err(Refusal::OutOfOrder { .. }));
    assert_eq!(partition.producer(1).map(|known| (known.epoch.0, known.last_sequence)), Some((1, None)));
    let unknown = partition.states.admit_transactional(
        &batch(2, 0, 1, 1),
        UnknownProducerPolicy::ReportGap,
        Some(TransactionNumber(1)),
    );
    assert_matches!(unknown, Err(Refusal::OutOfOrder { expected: Sequence::ZERO, .. }));
}

#[test]
fn frames_that_depend_on_an_admitted_one_wait_for_the_next_write() {
    let (mut states, enlisted) = (ProducerStates::new(LIMITS), Some(TransactionNumber(1)));
    let undecided = Ok(SequenceCheck::Undecided);
    assert_eq!(states.admit_transactional(&batch(1, 0, 0, 1), KAFKA, enlisted), APPENDED);
    assert_eq!(states.admit_transactional(&batch(1, 0, 1, 1), KAFKA, None), APPENDED);
    assert_eq!(states.admit_transactional(&batch(1, 1, 0, 1), KAFKA, None), undecided);
    assert_eq!(states.admit(&batch(1, 0, 2, 1), KAFKA), undecided);
    assert_eq!(states.admit_marker(&marker(1, 0, 1)), MarkerCheck::Undecided);
    assert_eq!(states.admit_marker(&marker(2, 0, 1)), MarkerCheck::Append);
    assert_eq!(states.admit_marker(&marker(2, 0, 1)), MarkerCheck::Undecided);
    assert_eq!(states.admit_transactional(&batch(2, 0, 0, 1), KAFKA, enlisted), undecided);
    assert_eq!(states.admit(&batch(3, 0, 0, 1), KAFKA), APPENDED);
    assert_eq!(states.admit_transactional(&batch(3, 0, 1, 1), KAFKA, None), undecided);
    assert_eq!(states.admit_transactional(&batch(4, 0, 0, 1), KAFKA, enlisted), APPENDED);
    let full = Err(Refusal::TooManyTransactions { limit: 2 });
    assert_eq!(states.admit_transactional(&batch(5, 0, 0, 1), KAFKA, enlisted), full);
}

#[test]
fn open_transactions_are_limited_and_neither_evicted_nor_expired() {
    let mut partition = Partition::new();
    (1..=2).for_each(|id| assert_eq!(partition.send(batch(id, 0, 0, 1), Some(1)), APPENDED));
    assert_eq!(partition.send(batch(3, 0, 0, 1), Some(1)), Err(Refusal::TooManyTransactions { limit: 2 }));
    (10..20).for_each(|id| assert_eq!(partition.send_plain(batch(id, 0, 0, 1)), APPENDED));
    assert!(partition.states.may_have_forgotten(ProducerId(10), Offset(2), Offset::ZERO));
    partition.states.expire(Timestamp(1_000_000));
    assert_eq!(
        (partition.states.len(), partition.open_since(1), partition.open_since(2)),
        (2, Some(0), Some(1))
    );
    assert_eq!(partition.end(marker(1, 0, 1)), MarkerCheck::Append);
    assert_eq!(partition.send(batch(3, 0, 0, 1), Some(1)), APPENDED);
}

#[test]
fn only_the_truncation_of_a_committed_marker_needs_a_rebuild() {
    for (high_watermark, expected) in [(1, TruncationOutcome::Exact), (2, TruncationOutcome::Rebuild)] {
        let mut partition = Partition::new();
        assert_eq!(partition.send(batch(1, 0, 0, 1), Some(1)), APPENDED);
        assert_eq!(partition.end(marker(1, 1, 1)), MarkerCheck::Append);
        assert_eq!(partition.send(batch(1, 1, 0, 1), Some(2)), APPENDED);
        partition.states.on_committed(Offset(high_watermark));
        assert_eq!(partition.truncate(1), expected);
        if expected == TruncationOutcome::Exact {
            assert_eq!(partition.states.encode(), partition.replayed().encode());
            assert_eq!(partition.end(marker(1, 1, 1)), MarkerCheck::Append);
        }
    }
}

#[test]
fn stored_batches_are_classified_by_their_bytes() {
    let numbering = batch(1, 0, 0, 1);
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::default(), Timestamp(1)).expect("it fits");
    let mut bytes =
        Vec::from(builder.finish_numbered(Some((numbering.producer, Sequence::ZERO))).expect("it fits"));
    wire::mark_transactional(&mut bytes);
    let mut partition = Partition::new();
    partition.states.replay(&frame(0, 1, 0), &bytes);
    assert_eq!(partition.open_since(1), Some(0));
    partition.states.replay(&frame(1, 1, 0), &marker(1, 0, 3).encode(Timestamp(1)));
    // A replay from before the snapshot's offset repeats the batch.
    partition.states.replay(&frame(0, 1, 0), &bytes);
    let known = partition.producer(1).expect("it wrote");
    assert_eq!((known.open_since, known.last_ended), (None, Some(TransactionNumber(3))));
    let emptied = BatchHeader { record_count: 0, ..BatchHeader::parse(&bytes).expect("it is intact") };
    assert_eq!(ProducerBatch::parse(&emptied, &bytes), Some(ProducerBatch::Plain(numbering)));
}

#[test]
fn snapshot_version_2_is_frozen() {
    let mut partition = Partition::new();
    assert_eq!(partition.end(marker(1, 3, 9)), MarkerCheck::Append);
    let mut frozen = vec![2, 1, 0, 0, 0];
    frozen.extend([1, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    frozen.extend([0xff; 8]);
    frozen.extend([0, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0]);
    assert_eq!(partition.states.encode(), frozen);
}

#[test]
fn the_largest_snapshot_with_transactions_fits() {
    let limits = ProducerLimits::default();
    let (mut states, mut offset) = (ProducerStates::new(limits), 1);
    // An eviction adds a field.
    states.on_appended(&batch(0, 0, 0, 1), &frame(0, 1, 0));
    assert_eq!(states.evict(ProducerOwner::default(), 1, Offset(1)), 1);
    let mut append = |batch: ProducerBatch| {
        states.record(&batch, &frame(offset, 1, 0));
        offset += 1;
    };
    for index in 0..limits.batches {
        let (id, sequence) = (index % limits.producers, index / limits.producers);
        append(ProducerBatch::Plain(batch(id as u64, 0, sequence as u32, 1)));
    }
    append(ProducerBatch::Marker(marker(0, 0, 1)));
    assert!(
        (limits::PRODUCER_SNAPSHOT_BYTES_MAX - 56..=limits::PRODUCER_SNAPSHOT_BYTES_MAX)
            .contains(&states.encode().len())
    );
}

/// Returns the state that decisions depend on. The remembered batches may be fewer after a truncation.
fn decisive(states: &ProducerStates, id: u64) -> impl PartialEq + std::fmt::Debug + use<> {
    let known = states.describe(None).into_iter().find(|known| known.id.0 == id);
    let next = (0..40).find(|sequence| {
        let next = batch(id, known.map_or(0, |known| known.epoch.0), *sequence, 1);
        states.clone().admit_transactional(&next, KAFKA, Some(TransactionNumber(1000))) == APPENDED
    });
    (known.map(|known| (known.epoch, known.open_since, known.last_ended)), next)
}

proptest! {
    #[test]
    fn the_state_equals_a_replay_after_truncations_and_restarts(
        steps in prop::collection::vec((0..10_u8, 1..4_u64, 0..40_usize), 1..40),
    ) {
        let mut partition = Partition::new();
        for (kind, id, value) in steps {
            let replayed = partition.replayed().describe(None).into_iter().find(|known| known.id.0 == id);
            let epoch = replayed.map_or(0, |known| known.epoch.0);
            let sequence = replayed.and_then(|known| known.last_sequence).map_or(0, |last| last.0 + 1);
            let number = replayed.and_then(|known| known.last_ended).map_or(0, |last| last.0) + value as u32 % 3;
            let len = partition.log.len();
            match kind {
                0..=3 => drop(partition.send(batch(id, epoch, sequence, 1), Some(number))),
                4 | 5 => _ = partition.end(marker(id, epoch + u16::from(kind == 5), number)),
                6 => drop(partition.send_plain(batch(id, epoch, sequence, 1))),
                7 => partition.states.on_committed(Offset(len.saturating_sub(value % 6) as u64)),
                8 => {
                    let decoded = ProducerStates::decode(&partition.states.encode(), LIMITS).expect("just encoded");
                    partition.states.on_committed(Offset::MAX);
                    prop_assert_eq!(&decoded, &partition.states);
                }
                _ => if partition.truncate(len.saturating_sub(value % 6)) == TruncationOutcome::Rebuild {
                    partition.states = partition.replayed();
                },
            }
            let replayed = partition.replayed();
            for id in 1..4 {
                prop_assert_eq!(decisive(&partition.states, id), decisive(&replayed, id));
            }
        }
    }

    #[test]
    fn a_damaged_snapshot_with_transactions_is_rejected_or_usable(at in 0..120_usize, byte: u8) {
        let mut partition = Partition::new();
        partition.end(marker(1, 0, 1));
        drop(partition.send(batch(1, 0, 0, 1), Some(2)));
        let mut bytes = partition.states.encode();
        let at = at % bytes.len();
        bytes[at] = byte;
        let Ok(mut states) = ProducerStates::decode(&bytes, LIMITS) else {
            return Err(TestCaseError::reject("not valid"));
        };
        prop_assert_eq!(ProducerStates::decode(&states.encode(), LIMITS), Ok(states.clone()));
        states.record(&ProducerBatch::Marker(marker(1, 1, 2)), &frame(2, 1, 0));
    }
}

/// Retention deleted a marker that was appended after the last snapshot. After a crash the transaction stayed open forever.
#[test]
fn a_snapshots_transaction_is_closed_without_its_marker_once_it_is_stable() {
    let mut partition = Partition::new();
    assert_eq!(partition.send(batch(1, 0, 0, 1), Some(1)), APPENDED);
    assert_eq!(partition.send(batch(2, 0, 0, 1), Some(1)), APPENDED);
    partition.states = ProducerStates::decode(&partition.states.encode(), LIMITS).expect("it is intact");
    partition.states.close_transactions_before(Offset(1));
    assert_eq!([partition.open_since(1), partition.open_since(2)], [None, Some(1)]);
    assert_eq!(partition.send(batch(1, 0, 1, 1), None), Err(Refusal::NotEnlisted { producer: ONE }));
    // The marker may also still be in the log.
    assert_eq!(partition.end(marker(1, 0, 1)), MarkerCheck::Append);
    assert_eq!(partition.send(batch(1, 0, 1, 1), Some(2)), APPENDED);
    assert_eq!(partition.open_since(1), Some(3));
}
