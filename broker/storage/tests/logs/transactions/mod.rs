//! The last stable offset and the aborted ranges of a log, checked against a plain list of its batches.

mod cases;
mod model;

use std::collections::BTreeSet;

use bytes::Bytes;
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Marker, ProducerIdentity, Record};
use quire_protocol::frame;
use quire_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_storage::{LogReader, NewBatch, Residency};

use crate::harness::{new_batch, split_frames};

/// One batch of a test. The number is a producer id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Batch {
    Plain,
    /// A mirror's bridge over this many offsets.
    Bridge(u64),
    Records(u64),
    Commit(u64),
    Abort(u64),
}

fn producer(id: u64) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(1) }
}

fn checked(bytes: &[u8]) -> NewBatch {
    NewBatch { header: BatchHeader::check_stored(bytes).expect("just built"), bytes: bytes.into() }
}

impl Batch {
    /// Builds the batch, with `records` records unless it is a marker.
    fn build(self, records: usize) -> NewBatch {
        let marker = |id, outcome| {
            checked(
                &Marker { producer: producer(id), number: TransactionNumber(1), outcome }
                    .encode(Timestamp(1)),
            )
        };
        match self {
            Batch::Plain => new_batch(records, 200, 0, Timestamp(1)),
            Batch::Bridge(offsets) => {
                checked(&batch::bridges(Offset::ZERO..Offset(offsets)).next().expect("one"))
            }
            Batch::Commit(id) => marker(id, TransactionOutcome::Commit),
            Batch::Abort(id) => marker(id, TransactionOutcome::Abort),
            Batch::Records(id) => {
                let mut builder = BatchBuilder::new(Compression::None);
                let record = Record { value: Some(Bytes::from(vec![7; 200])), ..Record::default() };
                (0..records).for_each(|_| builder.push(&record, Timestamp(1)).expect("the record fits"));
                let numbered = builder.finish_numbered(Some((producer(id), Sequence::ZERO)));
                let mut bytes = numbered.expect("the batch fits").to_vec();
                batch::mark_transactional(&mut bytes);
                checked(&bytes)
            }
        }
    }
}

/// Reads to the last stable offset by the rules of Kafka's consumer, and returns the base offsets of the batches that it delivers.
fn consume(reader: &LogReader, mut from: Offset, max_bytes: usize) -> Vec<u64> {
    let mut delivered = Vec::new();
    while from < reader.last_stable_offset() {
        let (slice, listed) =
            reader.read_committed(from, max_bytes, Offset::MAX, Residency::Any).expect("intact");
        assert!(slice.next_offset > from, "a read advances");
        assert!(listed.is_sorted_by_key(|range| range.first_offset));
        assert!(listed.iter().all(|range| range.marker_offset >= from), "{listed:?} from {from}");
        let (mut listed, mut aborting) = (listed.into_iter().peekable(), BTreeSet::new());
        for frame in split_frames(&slice.frames.concat()) {
            let bytes = &frame.bytes[frame::HEADER_LEN..];
            let header = BatchHeader::parse(bytes).expect("a batch");
            while let Some(range) = listed.next_if(|range| range.first_offset <= frame.header.last_offset()) {
                aborting.insert(range.producer.0 as i64);
            }
            match Marker::parse(&header, bytes).map(|marker| marker.outcome) {
                Some(TransactionOutcome::Abort) => drop(aborting.remove(&header.producer_id)),
                Some(TransactionOutcome::Commit) => {}
                None if header.is_transactional && aborting.contains(&header.producer_id) => {}
                None if header.is_bridge() => {}
                None => delivered.push(frame.header.base_offset.0),
            }
        }
        from = slice.next_offset;
    }
    delivered
}
