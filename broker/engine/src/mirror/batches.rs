//! Splits the records of a source's Fetch response into checked batches.

use bytes::BytesMut;
use quire_protocol::batch::{BatchError, BatchHeader};
use quire_protocol::{LeaderEpoch, Offset, limits};

/// The position of the format's version, which is the same in all of Kafka's formats.
const MAGIC_AT: usize = 16;

/// The whole batches at the front of a partition's records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SourceBatches {
    /// Intact batches with ascending offsets.
    pub(super) batches: Vec<(BatchHeader, BytesMut)>,
    /// Why the bytes after them cannot be copied.
    pub(super) problem: Option<String>,
}

impl SourceBatches {
    /// Ignores a last batch that is cut off, because the next fetch starts with it.
    pub fn parse(mut records: BytesMut) -> SourceBatches {
        let (mut batches, mut end) = (Vec::new(), Offset::ZERO);
        loop {
            match first_batch(&records, end) {
                Ok(Some(header)) => {
                    end = end_of(&header);
                    batches.push((header, records.split_to(header.len)));
                }
                last => return SourceBatches { batches, problem: last.err() },
            }
        }
    }

    /// Returns the offset after the last batch.
    pub fn end(&self) -> Option<Offset> {
        self.batches.last().map(|(header, _)| end_of(header))
    }
}

fn first_batch(records: &[u8], previous_end: Offset) -> Result<Option<BatchHeader>, String> {
    if let Some(0 | 1) = records.get(MAGIC_AT) {
        return Err("has a message format from before Kafka 0.11".to_owned());
    }
    let checked = BatchHeader::parse(records)
        .and_then(|header| BatchHeader::check_stored(&records[..header.len.min(records.len())]));
    match checked {
        Ok(header) if header.base_offset < previous_end || header.last_offset().checked_add(1).is_none() => {
            Err(format!("claims the impossible offset {}", header.base_offset))
        }
        Ok(header) => Ok(Some(header)),
        Err(BatchError::Short { .. }) => Ok(None),
        Err(BatchError::Length(length)) if length > limits::BATCH_BYTES_MAX as i64 / 2 => {
            Err(format!("has {length} bytes, and the limit is {} MiB", limits::BATCH_BYTES_MAX >> 20))
        }
        Err(error) => Err(format!("is invalid ({error})")),
    }
}

pub(super) fn end_of(header: &BatchHeader) -> Offset {
    Offset(header.last_offset().0 + 1)
}

/// Whether two headers belong to one batch, which either side may have compacted.
pub(super) fn is_same_batch(ours: &BatchHeader, theirs: &BatchHeader) -> bool {
    let identity = |it: &BatchHeader| {
        (it.base_offset, it.last_offset_delta, it.producer_id, it.producer_epoch, it.base_sequence)
    };
    let is_rewritten = |it: &BatchHeader| !it.is_whole() || it.delete_horizon.is_some();
    // An emptied batch can lose its producer's fields, and Quire sends only its last offset.
    if theirs.record_count == 0 {
        return end_of(ours) == end_of(theirs);
    }
    identity(ours) == identity(theirs)
        && (ours.crc == theirs.crc || is_rewritten(ours) || is_rewritten(theirs))
}

/// The header shows a missing epoch as 0, whose end at the source would look like a truncation.
pub(super) fn leader_epoch_of((header, bytes): &(BatchHeader, BytesMut)) -> Option<LeaderEpoch> {
    (!bytes[..MAGIC_AT].ends_with(&(-1_i32).to_be_bytes())).then_some(header.leader_epoch)
}
