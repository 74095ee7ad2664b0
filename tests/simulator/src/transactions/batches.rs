//! The batches of the transactional topics. A record's value names the record and its transaction.

use std::collections::BTreeSet;

use bytes::Bytes;
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compression, Marker, ProducerIdentity, Record, Records,
};
use quire_protocol::frame::{FrameHeader, HEADER_LEN};
use quire_protocol::transaction::{AbortedTransaction, TransactionOutcome};
use quire_protocol::{Offset, ProducerId, Sequence, Timestamp};
use quire_storage::{LogReader, ReadError, Residency, Slice};

use super::super::invariants::concat_bytes;
use super::AttemptId;

const READ_BYTES: usize = 1024 * 1024;

/// A record as its producer sends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Payload {
    /// Unique in a run.
    pub serial: u64,
    pub key: u8,
    /// `None` outside a transaction.
    pub attempt: Option<AttemptId>,
}

/// A frame of a log.
#[derive(Debug)]
pub struct StoredBatch {
    pub frame: FrameHeader,
    /// The producer, if the batch is transactional.
    pub producer: Option<ProducerId>,
    pub marker: Option<Marker>,
    pub records: Vec<(Offset, Payload)>,
}

/// Builds a batch, which is transactional if it has a producer.
pub fn encode_batch(payloads: &[Payload], numbering: Option<(ProducerIdentity, Sequence)>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for Payload { serial, key, attempt } in payloads {
        let mut value = serial.to_le_bytes().to_vec();
        value.extend(attempt.iter().flat_map(|attempt| attempt.0.to_le_bytes()));
        let record = Record { key: Some(vec![*key].into()), value: Some(value.into()), ..Record::default() };
        builder.push(&record, Timestamp(1)).expect("a small record fits");
    }
    let mut bytes = builder.finish_numbered(numbering).expect("nothing to compress").to_vec();
    if numbering.is_some() {
        batch::mark_transactional(&mut bytes);
    }
    bytes.into()
}

/// Reads the batches between two offsets.
pub fn read_stored(reader: &LogReader, mut from: Offset, end: Offset) -> Result<Vec<StoredBatch>, ReadError> {
    let mut batches = Vec::new();
    while from < end {
        let slice = reader.read(from, READ_BYTES, end, Residency::Any)?;
        assert!(slice.next_offset > from, "a log has frames up to its end");
        from = slice.next_offset;
        batches.extend(decode_batches(slice));
    }
    Ok(batches)
}

pub fn decode_batches(slice: Slice) -> Vec<StoredBatch> {
    let (mut bytes, mut batches) = (concat_bytes(slice.frames), Vec::new());
    while !bytes.is_empty() {
        let frame = FrameHeader::parse(&bytes).expect("a reader serves frames that it has checked");
        let batch = bytes.split_to(frame.frame_len()).split_off(HEADER_LEN);
        let header = BatchHeader::parse(&batch).expect("it was checked when it was appended");
        // A gzip batch is a malformed one of `world/damage.rs`.
        let has_payloads = !header.is_control && header.compression != Compression::Gzip;
        batches.push(StoredBatch {
            frame,
            producer: header.is_transactional.then_some(ProducerId(header.producer_id as u64)),
            marker: Marker::parse(&header, &batch),
            records: if has_payloads { decode_records(&header, &batch) } else { Vec::new() },
        });
    }
    batches
}

/// Returns the records that Kafka's consumer delivers from one fetch. It knows no marker offsets: a producer's records are skipped from
/// the first offset of an aborted transaction until its next abort marker.
pub fn visible_records(batches: Vec<StoredBatch>, aborted: &[AbortedTransaction]) -> Vec<(Offset, Payload)> {
    let (mut ranges, mut skipped, mut visible) = (aborted.iter().peekable(), BTreeSet::new(), Vec::new());
    for batch in batches {
        while let Some(range) = ranges.next_if(|range| range.first_offset < batch.frame.next_offset()) {
            skipped.insert(range.producer);
        }
        if let Some(marker) = batch.marker.filter(|marker| marker.outcome == TransactionOutcome::Abort) {
            skipped.remove(&marker.producer.id);
        }
        if batch.producer.is_none_or(|producer| !skipped.contains(&producer)) {
            visible.extend(batch.records);
        }
    }
    visible
}

fn decode_records(header: &BatchHeader, batch: &Bytes) -> Vec<(Offset, Payload)> {
    let records = Records::open(header, batch).expect("a producer's own batch").map(|record| {
        let record = record.expect("a producer's own record");
        let (key, value) = record.key.zip(record.value).expect("every record has both");
        let (serial, attempt) = value.split_first_chunk().expect("every value has a serial");
        let attempt = attempt.try_into().ok().map(|bytes| AttemptId(u32::from_le_bytes(bytes)));
        (record.offset, Payload { serial: u64::from_le_bytes(*serial), key: key[0], attempt })
    });
    records.collect()
}
