//! Reading logs with markers and aborted batches: frames go through the reader that verifies them, and then a cursor.

use bytes::Bytes;
use proptest::prelude::*;
use quire_protocol::batch::{self, BatchBuilder, Compression, Marker, ProducerIdentity, Record};
use quire_protocol::frame::FrameSeed;
use quire_protocol::transaction::{AbortedTransaction, TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::cursor::StopBound;
use super::frames::{ABORTED_MAX, FrameReader, Slice};
use super::*;
use crate::connection::answers::ReceiveBuffer;
use crate::fixtures::{seal_batch, test_partition};

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Two records outside any transaction.
    Plain,
    /// Two records of this producer's transaction.
    Write(u64),
    Commit(u64),
    Abort(u64),
}

/// A log, with the records that a committed reader must see.
#[derive(Default)]
struct TestLog {
    /// Each frame with its offsets.
    frames: Vec<(Range<u64>, Vec<u8>)>,
    aborted: Vec<AbortedTransaction>,
    committed: Vec<u64>,
    end: u64,
}

impl TestLog {
    /// Transactions that the steps leave open are committed at the end.
    fn of(steps: &[Step]) -> TestLog {
        let (mut log, mut chain) = (TestLog::default(), Chain::START);
        let mut open: [Vec<u64>; 3] = Default::default();
        for step in steps {
            let at = log.end;
            let (batch, count) = match *step {
                Step::Plain => {
                    log.committed.extend([at, at + 1]);
                    (two_records(None), 2)
                }
                Step::Write(producer) => {
                    open[producer as usize].extend([at, at + 1]);
                    (two_records(Some(producer)), 2)
                }
                Step::Commit(producer) => {
                    log.committed.append(&mut open[producer as usize]);
                    (marker(producer, TransactionOutcome::Commit), 1)
                }
                Step::Abort(producer) => {
                    let first = std::mem::take(&mut open[producer as usize]).first().copied();
                    log.aborted.extend(first.map(|first| AbortedTransaction {
                        producer: ProducerId(producer),
                        first_offset: Offset(first),
                        marker_offset: Offset(at),
                    }));
                    (marker(producer, TransactionOutcome::Abort), 1)
                }
            };
            let (frame, next) = seal_batch(0, at, &chain, batch);
            (chain, log.end) = (next, at + count);
            log.frames.push((at..log.end, frame));
        }
        log.committed.extend(open.concat());
        log.committed.sort_unstable();
        log
    }

    /// Sends frames as a broker does: their aborted transactions, their length, and then their bytes.
    fn send(&self, reader: &mut FrameReader, frames: &[(Range<u64>, Vec<u8>)]) -> Result<Slice, String> {
        let (from, to) = (frames[0].0.start, frames[frames.len() - 1].0.end);
        for aborted in self.aborted.iter().filter(|it| it.first_offset.0 < to && it.marker_offset.0 >= from) {
            reader.expect_aborted(*aborted)?;
        }
        let mut inbox = ReceiveBuffer::default();
        inbox.extend(frames.iter().map(|(_, frame)| Bytes::from(frame.clone())));
        reader.expect_bytes(frames.iter().map(|(_, frame)| frame.len()).sum())?;
        Ok(reader.receive(&mut inbox)?.expect("all frames have arrived"))
    }

    /// Returns a cursor that has the whole log loaded.
    fn cursor(&self, end: Option<u64>) -> Cursor {
        let mut cursor = cursor_at(0, end);
        cursor.load_slice(self.send(&mut reader_at(0), &self.frames).expect("it is intact"));
        cursor
    }
}

fn identity(producer: u64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(producer), epoch: ProducerEpoch(0) }
}

fn two_records(producer: Option<u64>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    (0..2).for_each(|_| builder.push(&Record::new("key", "value"), Timestamp(1)).expect("it fits"));
    let numbering = producer.map(|producer| (identity(producer), Sequence::ZERO));
    let mut batch = builder.finish_numbered(numbering).expect("it fits").to_vec();
    if producer.is_some() {
        batch::mark_transactional(&mut batch);
    }
    batch
}

fn marker(producer: u64, outcome: TransactionOutcome) -> Vec<u8> {
    Marker { producer: identity(producer), number: TransactionNumber(1), outcome }
        .encode(Timestamp(9))
        .to_vec()
}

fn reader_at(offset: u64) -> FrameReader {
    FrameReader::new(FrameSeed::new(test_partition(0)), Offset(offset))
}

fn cursor_at(offset: u64, end: Option<u64>) -> Cursor {
    Cursor::new(
        "t".into(),
        PartitionIndex(0),
        Offset(offset),
        StopBound { end: end.map(Offset), ..StopBound::default() },
    )
}

fn next_offset(cursor: &mut Cursor) -> Option<u64> {
    match cursor.next_in_frame().map_or_else(|| cursor.next(), CursorStep::Record) {
        CursorStep::Record(record) => Some(record.offset.0),
        CursorStep::SliceNeeded { .. } | CursorStep::Finished => None,
        failed => panic!("{failed:?}"),
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    (0..5, 0..3_u64).prop_map(|(kind, producer)| match kind {
        0 => Step::Plain,
        1 => Step::Commit(producer),
        2 => Step::Abort(producer),
        _ => Step::Write(producer),
    })
}

proptest! {
    #[test]
    fn exactly_the_committed_records_are_returned_from_any_offset_and_across_lost_streams(
        steps in proptest::collection::vec(any_step(), 1..40), from: u64, per_read in 1..6_usize, loses_streams: bool,
    ) {
        let log = TestLog::of(&steps);
        let from = from % log.end;
        let frames = &log.frames[log.frames.partition_point(|(offsets, _)| offsets.end <= from)..];
        let (mut reader, mut cursor, mut seen) = (reader_at(from), cursor_at(from, Some(log.end)), Vec::new());
        for frames in frames.chunks(per_read) {
            if loses_streams {
                // A lost stream's announcements do not apply to the next one, whose broker may have another log.
                let all = AbortedTransaction { producer: ProducerId(0), first_offset: Offset(0), marker_offset: Offset(999) };
                reader.expect_aborted(all).expect("it is within the limit");
                reader.restart();
            }
            cursor.load_slice(log.send(&mut reader, frames).expect("it is intact"));
            seen.extend(std::iter::from_fn(|| next_offset(&mut cursor)));
        }
        prop_assert_eq!(seen, log.committed.iter().copied().filter(|offset| *offset >= from).collect::<Vec<_>>());
        prop_assert!(cursor.is_finished());
        prop_assert_eq!(cursor.chain().links, frames.len() as u64 - 1, "skipped frames are verified too");
    }
}

/// risingwave#24720: a reader waited for a record at the last offset, which was a marker.
#[test]
fn reading_ends_behind_a_final_marker_or_aborted_batch() {
    let log = TestLog::of(&[Step::Write(0), Step::Commit(0), Step::Write(0), Step::Abort(0)]);
    for end in [3, 5, 6] {
        let mut cursor = log.cursor(Some(end));
        assert_eq!(std::iter::from_fn(|| next_offset(&mut cursor)).collect::<Vec<_>>(), [0, 1]);
        assert_eq!((cursor.is_finished(), cursor.position()), (true, Offset(end)));
    }
}

#[test]
fn a_commit_passes_the_markers_behind_the_last_record_and_no_record() {
    let log = TestLog::of(&[Step::Write(0), Step::Commit(0), Step::Write(0), Step::Abort(0), Step::Plain]);
    let mut cursor = log.cursor(None);
    let mut steps = Vec::new();
    while let Some(offset) = next_offset(&mut cursor) {
        cursor.skip_hidden_frames();
        steps.push((offset, cursor.position().0));
    }
    assert_eq!(steps, [(0, 1), (1, 6), (6, 7), (7, 8)]);
}

#[test]
fn a_replaced_aborted_batch_breaks_the_chain() {
    let mut log = TestLog::of(&[Step::Plain, Step::Write(0), Step::Abort(0)]);
    log.frames[1] = TestLog::of(&[Step::Write(1), Step::Write(0)]).frames.remove(1);
    let error = log.send(&mut reader_at(0), &log.frames).expect_err("it is from another history");
    assert!(error.contains("chain"), "{error}");
}

#[test]
fn aborted_transactions_are_limited_for_each_announcement() {
    let aborted = |at: usize| {
        let offset = Offset(at as u64 + 100);
        AbortedTransaction { producer: ProducerId(0), first_offset: offset, marker_offset: offset }
    };
    let (log, mut reader) = (TestLog::of(&[Step::Plain]), reader_at(0));
    assert!((0..ABORTED_MAX).all(|at| reader.expect_aborted(aborted(at)).is_ok()));
    assert!(reader.expect_aborted(aborted(ABORTED_MAX)).is_err());
    log.send(&mut reader, &log.frames).expect("it is intact");
    assert!(reader.expect_aborted(aborted(ABORTED_MAX)).is_ok());
}
