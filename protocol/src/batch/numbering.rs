//! The producer id, epoch and sequence of a batch, by which a broker recognizes a retry.

use crate::ids::{ProducerEpoch, ProducerId, Sequence};

use super::header::{self, BatchError, BatchHeader, HEADER_LEN};

/// The position of producer id, producer epoch and base sequence in a batch.
pub(super) const PRODUCER_ID_AT: usize = 43;

/// A producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIdentity {
    /// The producer's id.
    pub id: ProducerId,
    /// The producer's epoch.
    pub epoch: ProducerEpoch,
}

/// The producer and the sequence numbers of an idempotent batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Numbering {
    /// The producer.
    pub producer: ProducerIdentity,
    /// The sequence number of the first record.
    pub base_sequence: Sequence,
    /// The count of sequence numbers: one per record.
    pub count: u32,
}

impl Numbering {
    /// Returns the base sequence of the producer's next batch.
    pub fn next_sequence(&self) -> Sequence {
        self.base_sequence.plus(self.count)
    }
}

impl BatchHeader {
    /// Returns the batch's producer and sequence numbers; `None` if it is not idempotent.
    ///
    /// # Errors
    /// If id, epoch and sequence contradict each other.
    pub fn numbering(&self) -> Result<Option<Numbering>, BatchError> {
        let BatchHeader { producer_id, producer_epoch, base_sequence, .. } = *self;
        if producer_id == -1 {
            return Ok(None);
        }
        let numbering = (|| {
            let id = ProducerId(u64::try_from(producer_id).ok()?);
            let epoch = ProducerEpoch(u16::try_from(producer_epoch).ok()?);
            let base_sequence = Sequence(u32::try_from(base_sequence).ok()?);
            let producer = ProducerIdentity { id, epoch };
            Some(Numbering { producer, base_sequence, count: self.last_offset_delta + 1 })
        })();
        numbering.map(Some).ok_or(BatchError::Producer { producer_id, producer_epoch, base_sequence })
    }
}

/// Writes producer id, epoch and base sequence into a finished batch, and updates its CRC.
///
/// # Panics
/// If `batch` is shorter than a header: the caller has built it.
pub fn number(batch: &mut [u8], producer: ProducerIdentity, base_sequence: Sequence) {
    assert!(batch.len() >= HEADER_LEN, "only a finished batch is numbered");
    put_producer_fields(batch, producer, base_sequence);
    header::seal(batch);
}

/// Writes the fields without updating the CRC.
pub(super) fn put_producer_fields(batch: &mut [u8], producer: ProducerIdentity, base_sequence: Sequence) {
    debug_assert!(producer.epoch <= ProducerEpoch::MAX && base_sequence <= Sequence::MAX);
    batch[PRODUCER_ID_AT..PRODUCER_ID_AT + 8].copy_from_slice(&producer.id.0.to_be_bytes());
    batch[PRODUCER_ID_AT + 8..PRODUCER_ID_AT + 10].copy_from_slice(&producer.epoch.0.to_be_bytes());
    batch[PRODUCER_ID_AT + 10..PRODUCER_ID_AT + 14].copy_from_slice(&base_sequence.0.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;
    use crate::batch::{BatchBuilder, Compression, Record};

    const PRODUCER: ProducerIdentity = ProducerIdentity { id: ProducerId(7000), epoch: ProducerEpoch(3) };

    fn builder_with_records(records: usize) -> BatchBuilder {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = Record { value: Some("v".into()), ..Record::default() };
        (0..records).for_each(|_| builder.push(&record, Timestamp(1)).expect("a small record fits"));
        builder
    }

    #[test]
    fn sequence_can_be_set_at_finish_or_later() {
        let plain = builder_with_records(3).finish().expect("nothing to compress");
        assert_eq!(BatchHeader::check(&plain).expect("intact").numbering(), Ok(None));
        let expected = Numbering { producer: PRODUCER, base_sequence: Sequence(41), count: 3 };
        let mut later = plain.to_vec();
        number(&mut later, PRODUCER, Sequence(41));
        let at_once = builder_with_records(3)
            .finish_numbered(Some((PRODUCER, Sequence(41))))
            .expect("nothing to compress");
        assert_eq!(later, at_once);
        let header = BatchHeader::check(&later).expect("its CRC is updated");
        assert_eq!(header.numbering(), Ok(Some(expected)));
        assert_eq!(expected.next_sequence(), Sequence(44));
    }

    #[test]
    fn incomplete_producer_fields_are_rejected() {
        let header = BatchHeader::check(&builder_with_records(1).finish().expect("nothing to compress"))
            .expect("intact");
        for (producer_id, producer_epoch, base_sequence) in
            [(-2, 0, 0), (0, -1, 0), (0, 0, -1), (i64::MIN, 0, 0)]
        {
            let header = BatchHeader { producer_id, producer_epoch, base_sequence, ..header };
            let numbering = header.numbering();
            assert_eq!(numbering, Err(BatchError::Producer { producer_id, producer_epoch, base_sequence }));
        }
    }
}
