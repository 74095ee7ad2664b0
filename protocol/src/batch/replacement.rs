//! Builds a batch that covers the offsets of a stored one, with other records.

use bytes::Bytes;

use super::builder::{body_len, put_body};
use super::header::{self, BatchHeader, HEADER_LEN, RewrittenFields};
use super::{Record, RecordView, varint};

/// Returns an uncompressed batch with the offsets, the leader epoch and the max timestamp of `batch`, and with
/// `records` as its only records. Offsets without a record are gaps, as after compaction.
///
/// # Panics
/// If the offsets of `records` do not ascend within those of the batch.
pub fn replace_records(
    header: &BatchHeader,
    batch: &[u8],
    records: impl IntoIterator<Item = RecordView>,
) -> Bytes {
    let (mut out, mut record_count, mut next) = (batch[..HEADER_LEN].to_vec(), 0, header.base_offset.0);
    for RecordView { offset, timestamp, key, value, headers } in records {
        assert!((next..=header.last_offset().0).contains(&offset.0), "offsets ascend within the batch");
        let record = Record { key, value, timestamp: None, headers };
        let timestamp_delta = timestamp.0.wrapping_sub(header.base_timestamp.0);
        let offset_delta = (offset.0 - header.base_offset.0) as i64;
        varint::put(&mut out, body_len(&record, timestamp_delta, offset_delta) as i64);
        put_body(&mut out, &record, timestamp_delta, offset_delta);
        (record_count, next) = (record_count + 1, offset.0 + 1);
    }
    let BatchHeader { delete_horizon, base_timestamp, max_timestamp, .. } = *header;
    let new =
        RewrittenFields { is_compressed: false, delete_horizon, base_timestamp, max_timestamp, record_count };
    header::rewrite(&mut out, &new);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, Compactable, Compression, Records, stamp};
    use crate::{LeaderEpoch, Offset, Timestamp};

    /// A delete horizon takes the place of the base timestamp, on which the records' timestamps depend.
    #[test]
    fn any_subset_of_a_compacted_batch_keeps_its_offsets_and_timestamps() {
        let mut builder = BatchBuilder::new(Compression::Gzip);
        for time in [30, 10, 50, 20] {
            builder.push(&Record::new("key", "stored"), Timestamp(time)).expect("it fits");
        }
        let mut whole = builder.finish().expect("it can be compressed").to_vec();
        stamp(&mut whole, Offset(100), LeaderEpoch(3));
        let compactable =
            Compactable::open(&BatchHeader::parse(&whole).expect("valid"), &whole).expect("valid");
        let compacted =
            compactable.retain(Some(Timestamp(9000)), |key| key.offset_delta != 1).expect("it fits");
        let read = |batch: &Bytes| {
            let header = BatchHeader::check_stored(batch).expect("valid");
            let records: Result<Vec<_>, _> = Records::open(&header, batch).expect("valid").collect();
            (header, records.expect("valid"))
        };
        let batch = Bytes::from(compacted);
        let (header, stored) = read(&batch);
        for subset in 0..8 {
            let kept = stored.iter().enumerate().filter(|(index, _)| subset >> index & 1 == 1);
            let records: Vec<_> = kept
                .map(|(_, record)| RecordView { value: Some(vec![7; 200].into()), ..record.clone() })
                .collect();
            let (replaced, found) = read(&replace_records(&header, &batch, records.clone()));
            assert_eq!(
                (found, replaced.last_offset(), replaced.leader_epoch),
                (records, Offset(103), LeaderEpoch(3))
            );
        }
    }
}
