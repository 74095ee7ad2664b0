//! Compacts one batch: reads its keys, and rewrites it without the obsolete records.
//!
//! Kept records are copied byte for byte, so removed ones leave offset gaps. The header keeps its last offset
//! delta, producer id, epoch and sequence. An emptied batch is only a header, marked as uncompressed.

use std::borrow::Cow;

use crate::ids::Timestamp;
use crate::limits;

use super::compression::Encoder;
use super::header::{self, BatchHeader, HEADER_LEN, RewrittenFields, TimestampType};
use super::raw::{self, RawRecord};
use super::{Compression, CompressionError, RecordsError};

/// Bytes of kept records that are compressed at once.
const COMPRESS_CHUNK_BYTES: usize = 1024 * 1024;

/// A batch that is opened for compaction.
#[derive(Debug)]
pub struct Compactable<'a> {
    header: BatchHeader,
    batch: &'a [u8],
    /// The records: decompressed if they fit into memory, otherwise decompressed again for each pass.
    records: Cow<'a, [u8]>,
    /// How `records` is compressed.
    compression: Compression,
}

/// The fields of a record that compaction uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordKey<'a> {
    /// The record's offset, less the batch's base offset.
    pub offset_delta: u32,
    /// The record's key, if it has one.
    pub key: Option<&'a [u8]>,
    /// Whether it has no value, which marks its key as deleted.
    pub is_tombstone: bool,
}

impl<'a> Compactable<'a> {
    /// Opens a whole batch whose header was parsed from it, and checks every record up to its value.
    ///
    /// # Errors
    /// If the records do not match the header. Such a batch cannot be compacted.
    pub fn open(header: &BatchHeader, batch: &'a [u8]) -> Result<Compactable<'a>, RecordsError> {
        let body = batch.get(HEADER_LEN..).unwrap_or_default();
        let (records, compression) =
            match raw::is_compressed(header).then(|| header.compression.decompress(body)) {
                None => (body.into(), Compression::None),
                Some(Err(CompressionError::TooLarge)) => (body.into(), header.compression),
                Some(records) => (records?.into(), Compression::None),
            };
        let opened = Compactable { header: *header, batch, records, compression };
        opened.visit_records(|_, _| Ok(()))?;
        Ok(opened)
    }

    /// Passes each record's key to `each`, in offset order.
    pub fn each_key(&self, mut each: impl FnMut(RecordKey<'_>)) {
        let walked = self.visit_records(|key, _| {
            each(key);
            Ok(())
        });
        walked.expect("opening has checked the records");
    }

    /// Returns the batch with only the `is_kept` records, and this delete horizon if it has none. Records
    /// keep their offsets and timestamps. The max timestamp becomes that of the kept records, if any.
    ///
    /// `None` if the result would be too large or cannot be compressed. The original must then be kept.
    pub fn retain(
        &self,
        delete_horizon: Option<Timestamp>,
        mut is_kept: impl FnMut(&RecordKey<'_>) -> bool,
    ) -> Option<Vec<u8>> {
        let header = &self.header;
        let delete_horizon = delete_horizon.filter(|_| header.delete_horizon.is_none());
        let base_timestamp = delete_horizon.unwrap_or(header.base_timestamp);
        let mut out = self.batch[..HEADER_LEN].to_vec();
        let mut encoder = Encoder::new(header.compression, &mut out).ok()?;
        let (mut kept, mut kept_len, mut record_count, mut latest) = (Vec::new(), 0, 0, None);
        let walked = self.visit_records(|key, mut record| {
            if !is_kept(&key) {
                return Ok(());
            }
            let timestamp = header.base_timestamp.0.wrapping_add(record.timestamp_delta);
            latest = latest.max(Some(timestamp));
            record_count += 1;
            let start = kept.len();
            if delete_horizon.is_none() && record.offset_delta == i64::from(key.offset_delta) {
                kept.extend_from_slice(record.bytes);
            } else {
                record.timestamp_delta = timestamp.wrapping_sub(base_timestamp.0);
                record.offset_delta = key.offset_delta.into();
                record.put(&mut kept);
            }
            kept_len += kept.len() - start;
            let mut fits = kept.len() - start <= limits::DECOMPRESSION_BUFFER_BYTES_MAX
                && kept_len <= limits::BATCH_DECOMPRESSED_BYTES_MAX;
            if kept.len() >= COMPRESS_CHUNK_BYTES {
                fits &= encoder.write(&kept).is_ok_and(|len| len <= limits::BATCH_BYTES_MAX);
                kept.clear();
            }
            if fits { Ok(()) } else { Err("the batch would be too large") }
        });
        walked.ok()?;
        encoder.write(&kept).and_then(|_| encoder.finish()).ok()?;
        if record_count == 0 {
            out.truncate(HEADER_LEN);
        }
        if out.len() > limits::BATCH_BYTES_MAX {
            return None;
        }
        let max_timestamp = match header.timestamp_type {
            TimestampType::CreateTime => latest.map_or(header.max_timestamp, Timestamp),
            TimestampType::LogAppendTime => header.max_timestamp,
        };
        let is_compressed = record_count > 0 && header.compression != Compression::None;
        let new =
            RewrittenFields { is_compressed, delete_horizon, base_timestamp, max_timestamp, record_count };
        header::rewrite(&mut out, &new);
        Some(out)
    }

    fn visit_records(
        &self,
        mut each: impl FnMut(RecordKey<'_>, RawRecord<'_>) -> Result<(), &'static str>,
    ) -> Result<usize, RecordsError> {
        let header = BatchHeader { compression: self.compression, ..self.header };
        let mut delta_min = 0;
        raw::each_record::<false>(
            &header,
            &self.records,
            limits::BATCH_DECOMPRESSED_BYTES_MAX,
            |_, record| {
                let offset_delta = record.checked_delta(&header, delta_min)?;
                delta_min = offset_delta + 1;
                each(
                    RecordKey { offset_delta, key: record.key, is_tombstone: record.value.is_none() },
                    record,
                )
            },
        )
    }
}

/// Returns a batch without its records, which need not be well formed. `header` must be parsed from `batch`.
pub fn without_records(header: &BatchHeader, batch: &[u8]) -> Vec<u8> {
    let mut out = batch[..HEADER_LEN].to_vec();
    let BatchHeader { base_timestamp, max_timestamp, .. } = *header;
    let new = RewrittenFields {
        is_compressed: false,
        delete_horizon: None,
        base_timestamp,
        max_timestamp,
        record_count: 0,
    };
    header::rewrite(&mut out, &new);
    out
}

/// Hashes keys to 128 bits of a keyed BLAKE3, which compaction compares instead of the keys.
///
/// A collision would lose a record. Among a billion keys its chance is below 2⁻⁶⁸. A producer cannot force
/// one without the seed, which is new for each use and never leaves the process.
#[derive(Clone)]
pub struct KeyHasher([u8; 32]);

impl KeyHasher {
    /// Creates a hasher. The seed must be unpredictable.
    pub fn new(seed: [u8; 32]) -> KeyHasher {
        KeyHasher(seed)
    }

    /// Returns the hash of a key.
    pub fn hash(&self, key: &[u8]) -> [u64; 2] {
        let hash = blake3::keyed_hash(&self.0, key);
        let (words, _) = hash.as_bytes().as_chunks::<8>();
        [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
    }
}

impl std::fmt::Debug for KeyHasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyHasher")
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{BatchBuilder, Record, RecordView, Records};

    fn build_batch(records: &[Record], compression: Compression) -> Vec<u8> {
        let mut builder = BatchBuilder::new(compression);
        records.iter().for_each(|record| builder.push(record, Timestamp(7)).expect("small records fit"));
        builder.finish().expect("it compresses").to_vec()
    }

    fn decode_batch(batch: &[u8]) -> (BatchHeader, Vec<RecordView>) {
        let header = BatchHeader::check_stored(batch).expect("sealed");
        let records = Records::open(&header, &Bytes::copy_from_slice(batch)).expect("restored");
        (header, records.collect::<Result<_, _>>().expect("well formed"))
    }

    fn any_record() -> impl Strategy<Value = Record> {
        let field = || proptest::option::of(vec(any::<u8>(), 0..12).prop_map(Bytes::from));
        (field(), field(), -1000i64..1000).prop_map(|(key, value, timestamp)| Record {
            key,
            value,
            timestamp: Some(Timestamp(timestamp)),
            headers: Vec::new(),
        })
    }

    proptest! {
        #[test]
        fn retain_keeps_exactly_the_chosen_records_unchanged(
            records in vec(any_record(), 1..20),
            kept in vec(any::<bool>(), 20),
            compression in 0u8..5,
            horizon in proptest::option::of(-5i64..1 << 40),
        ) {
            let compression = Compression::from_number(compression).expect("one of five");
            let original = build_batch(&records, compression);
            let (header, before) = decode_batch(&original);
            let opened = Compactable::open(&header, &original).expect("well formed");
            let mut keys = Vec::new();
            opened.each_key(|key| keys.push((key.key.map(Bytes::copy_from_slice), key.is_tombstone)));
            let expected: Vec<_> = records.iter().map(|record| (record.key.clone(), record.value.is_none())).collect();
            prop_assert_eq!(keys, expected);
            let is_kept = |key: &RecordKey<'_>| kept[key.offset_delta as usize];
            let rewritten = opened.retain(horizon.map(Timestamp), is_kept).expect("small");
            let (after, left) = decode_batch(&rewritten);
            let expected: Vec<_> =
                before.iter().filter(|record| kept[record.offset.0 as usize]).cloned().collect();
            prop_assert_eq!(&left, &expected);
            prop_assert_eq!(after.delete_horizon, horizon.map(Timestamp));
            prop_assert_eq!(after.last_offset_delta, header.last_offset_delta);
            prop_assert_eq!(after.numbering(), header.numbering());
            let latest = expected.iter().map(|record| record.timestamp).max();
            prop_assert_eq!(after.max_timestamp, latest.unwrap_or(header.max_timestamp));
            let is_as_sent = expected.len() == before.len() && horizon.is_none();
            prop_assert_eq!(BatchHeader::check(&rewritten).is_ok(), is_as_sent);
            prop_assert_eq!(Some(without_records(&header, &original)), opened.retain(None, |_| false));
            // Compact the result again.
            let again = Compactable::open(&after, &rewritten).expect("well formed");
            let emptied = again.retain(Some(Timestamp(99)), |_| false).expect("small");
            let (header, left) = decode_batch(&emptied);
            prop_assert!(left.is_empty() && emptied.len() == HEADER_LEN);
            prop_assert_eq!(header.delete_horizon, horizon.map(Timestamp).or(Some(Timestamp(99))));
        }

        #[test]
        fn compaction_opens_every_readable_batch(damage in vec(any::<(usize, u8)>(), 1..3), count in 1u32..4) {
            let record = Record { value: Some("v".into()), ..Record::default() };
            let mut forged = build_batch(&vec![record; count as usize], Compression::None);
            let header = read_header(&forged);
            let body = &mut forged[HEADER_LEN..];
            for (at, byte) in damage {
                body[at % body.len()] = byte;
            }
            let bytes = Bytes::from(forged.clone());
            let all: Result<Vec<_>, _> = Records::open(&header, &bytes).expect("plain").collect();
            let opened = Compactable::open(&header, &forged);
            // Compaction does not parse a record beyond its value.
            prop_assume!(all.is_ok());
            prop_assert!(opened.is_ok());
        }
    }

    fn read_header(forged: &[u8]) -> BatchHeader {
        let mut header = forged[..HEADER_LEN].to_vec();
        let length = (forged.len() - 12) as u32;
        header[8..12].copy_from_slice(&length.to_be_bytes());
        BatchHeader::parse(&header).expect("a header")
    }

    #[test]
    fn key_hash_depends_on_key_and_seed() {
        let hasher = KeyHasher::new([1; 32]);
        assert_eq!(hasher.hash(b"a"), hasher.hash(b"a"));
        assert_ne!(hasher.hash(b"a"), hasher.hash(b"b"));
        assert_ne!(hasher.hash(b"a"), KeyHasher::new([2; 32]).hash(b"a"));
    }
}
