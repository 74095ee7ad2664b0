//! Transaction markers: control batches of one record, in Kafka's format.
//!
//! ```text
//! key    | version 0 (i16) | 0 abort, 1 commit (i16)  |
//! value  | version 0 (i16) | transaction number (i32) |
//! ```

use bytes::{Bytes, BytesMut};

use crate::ids::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::transaction::{TransactionNumber, TransactionOutcome};

use super::header::{self, BatchHeader};
use super::{BatchBuilder, Compression, ProducerIdentity, Record, Records};

/// Ends a producer's transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The producer. The epoch is higher than that of the transaction's batches if ending the transaction raised it.
    pub producer: ProducerIdentity,
    /// The transaction's number.
    pub number: TransactionNumber,
    /// Whether the transaction is committed or aborted.
    pub outcome: TransactionOutcome,
}

impl Marker {
    /// Returns the marker as a finished batch.
    pub fn encode(&self, now: Timestamp) -> BytesMut {
        let key = vec![0, 0, 0, u8::from(self.outcome == TransactionOutcome::Commit)];
        let value = [&[0, 0][..], &self.number.0.to_be_bytes()].concat();
        let record = Record { key: Some(key.into()), value: Some(value.into()), ..Record::default() };
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&record, now).expect("a marker fits into a batch");
        let batch = builder.finish_numbered(Some((self.producer, Sequence::ZERO)));
        let mut batch = BytesMut::from(batch.expect("a marker fits into a batch"));
        header::mark_control(&mut batch);
        batch
    }

    /// Reads a marker from a whole batch. Returns `None` for any other batch, and for a marker whose record compaction has removed.
    ///
    /// As in Kafka, the type in the key alone decides, whatever its version. The number of a copied marker has no meaning.
    pub fn parse(header: &BatchHeader, batch: &[u8]) -> Option<Marker> {
        if !header.is_control || !header.is_transactional {
            return None;
        }
        let batch = Bytes::copy_from_slice(batch.get(..header.len)?);
        let record = Records::open(header, &batch).ok()?.next()?.ok()?;
        let outcome = match record.key?[..] {
            [0..0x80, _, 0, 0, ..] => TransactionOutcome::Abort,
            [0..0x80, _, 0, 1, ..] => TransactionOutcome::Commit,
            _ => return None,
        };
        let number = match record.value.as_deref() {
            Some(&[0, 0, a @ 0..0x80, b, c, d]) => TransactionNumber(u32::from_be_bytes([a, b, c, d])),
            _ => TransactionNumber::default(),
        };
        let producer = ProducerIdentity {
            id: ProducerId(header.producer_id.try_into().ok()?),
            epoch: ProducerEpoch(header.producer_epoch.try_into().ok()?),
        };
        Some(Marker { producer, number, outcome })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId(7000), epoch: ProducerEpoch(3) };

    #[test]
    fn markers_are_control_batches_that_parse_back() {
        for outcome in [TransactionOutcome::Abort, TransactionOutcome::Commit] {
            let marker = Marker { producer: PRODUCER, number: TransactionNumber(0x0102_0304), outcome };
            let batch = marker.encode(Timestamp(5));
            let header = BatchHeader::check(&batch).expect("the batch is intact");
            assert!(header.is_control && header.is_transactional);
            assert_eq!((header.base_sequence, header.record_count), (-1, 1));
            assert_eq!(Marker::parse(&header, &batch), Some(marker));
        }
    }

    #[test]
    fn a_producers_record_that_looks_like_a_marker_is_none() {
        let (key, value) = (Some(vec![0, 0, 0, 1].into()), Some(vec![0; 6].into()));
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record { key, value, ..Record::default() }, Timestamp(1)).expect("the record fits");
        let mut batch =
            Vec::from(builder.finish_numbered(Some((PRODUCER, Sequence::ZERO))).expect("it fits"));
        header::mark_transactional(&mut batch);
        let header = BatchHeader::check(&batch).expect("the batch is intact");
        assert!(header.is_transactional);
        assert_eq!(Marker::parse(&header, &batch), None);
    }
}
