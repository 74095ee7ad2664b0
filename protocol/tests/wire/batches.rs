//! Batches round-trip under every compression, and damaged or forged ones are rejected.

use std::assert_matches;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use quire_protocol::batch::{
    self, BatchBuilder, BatchError, BatchHeader, Compression, CompressionError, EncodeError, Header, Record,
    RecordView, Records, RecordsError, TimestampType,
};
use quire_protocol::{LeaderEpoch, Offset, Timestamp, limits};

pub(crate) const COMPRESSIONS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
pub(crate) const NOW: Timestamp = Timestamp(1_357_034_400_000);

fn any_bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

fn any_header() -> impl Strategy<Value = Header> {
    ("\\PC{0,12}", of(any_bytes(20))).prop_map(|(key, value)| Header { key, value })
}

pub(crate) fn any_record() -> impl Strategy<Value = Record> {
    let timestamp = of(any::<i64>().prop_map(Timestamp));
    (of(any_bytes(40)), of(any_bytes(400)), timestamp, vec(any_header(), 0..5))
        .prop_map(|(key, value, timestamp, headers)| Record { key, value, timestamp, headers })
}

pub(crate) fn any_compression() -> impl Strategy<Value = Compression> {
    proptest::sample::select(COMPRESSIONS.to_vec())
}

/// Generates a few positions, each with the byte to store there.
fn any_damage() -> impl Strategy<Value = Vec<(proptest::sample::Index, u8)>> {
    vec(any::<(proptest::sample::Index, u8)>(), 1..4)
}

fn apply_damage(bytes: &mut [u8], damage: &[(proptest::sample::Index, u8)]) {
    for (at, byte) in damage {
        bytes[at.index(bytes.len())] = *byte;
    }
}

pub(crate) fn build_batch(compression: Compression, records: &[Record]) -> Bytes {
    let mut builder = BatchBuilder::new(compression);
    for record in records {
        let before = builder.encoded_len();
        builder.push(record, NOW).expect("a small record fits");
        assert!(builder.encoded_len() - before <= BatchBuilder::record_len_max(record) + batch::HEADER_LEN);
    }
    builder.finish().expect("compression in memory succeeds")
}

pub(crate) fn compressed(compression: Compression, records: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    compression.compress(records, &mut out).expect("compression in memory succeeds");
    out
}

pub(crate) fn read_records(batch: &Bytes) -> Result<Vec<RecordView>, RecordsError> {
    let header = BatchHeader::check(batch).expect("an intact batch");
    Records::open(&header, batch)?.collect()
}

fn expected_views(records: &[Record], base_offset: u64) -> Vec<RecordView> {
    let view = |(index, record): (usize, &Record)| RecordView {
        offset: Offset(base_offset + index as u64),
        timestamp: record.timestamp.unwrap_or(NOW),
        key: record.key.clone(),
        value: record.value.clone(),
        headers: record.headers.clone(),
    };
    records.iter().enumerate().map(view).collect()
}

/// Builds a batch with a valid header around any `body`, as a hostile producer would.
pub(crate) fn forged_batch(body: &[u8], compression: Compression, record_count: u32) -> Bytes {
    let mut batch = build_batch(Compression::None, &[Record::default()])[..batch::HEADER_LEN].to_vec();
    batch.extend_from_slice(body);
    let length = batch.len() as u32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = compression.number();
    batch[23..27].copy_from_slice(&(record_count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&record_count.to_be_bytes());
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[21..]) as u32;
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    Bytes::from(batch)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, ..ProptestConfig::default() })]

    #[test]
    fn records_round_trip_through_a_batch(
        records in vec(any_record(), 1..40),
        compression in any_compression(),
        base_offset in 0..(i64::MAX as u64 - 100),
        epoch in 0..i32::MAX as u32,
    ) {
        let mut batch = build_batch(compression, &records).to_vec();
        batch::stamp(&mut batch, Offset(base_offset), LeaderEpoch(epoch));
        let batch = Bytes::from(batch);
        let header = BatchHeader::check(&batch).expect("stamping leaves the CRC right");
        prop_assert_eq!((header.base_offset, header.leader_epoch), (Offset(base_offset), LeaderEpoch(epoch)));
        prop_assert_eq!(header.record_count as usize, records.len());
        prop_assert_eq!(header.last_offset(), Offset(base_offset + records.len() as u64 - 1));
        let latest = records.iter().map(|r| r.timestamp.unwrap_or(NOW)).max();
        prop_assert_eq!(Some(header.max_timestamp), latest);
        prop_assert_eq!(read_records(&batch).expect("well formed"), expected_views(&records, base_offset));
    }

    #[test]
    fn log_append_time_replaces_every_timestamp(records in vec(any_record(), 1..10), time in 0..i64::MAX) {
        let mut batch = build_batch(Compression::Lz4, &records).to_vec();
        batch::set_append_time(&mut batch, Timestamp(time));
        let batch = Bytes::from(batch);
        let header = BatchHeader::check(&batch).expect("sealed again");
        prop_assert_eq!(header.timestamp_type, TimestampType::LogAppendTime);
        prop_assert_eq!(header.max_timestamp, Timestamp(time));
        for record in read_records(&batch).expect("well formed") {
            prop_assert_eq!(record.timestamp, Timestamp(time));
        }
    }

    #[test]
    fn arbitrary_bytes_are_no_batch(bytes in vec(any::<u8>(), 0..200)) {
        prop_assert!(BatchHeader::check(&bytes).is_err());
    }

    #[test]
    fn damaged_header_is_rejected_or_within_limits(records in vec(any_record(), 1..4), damage in any_damage()) {
        let mut bytes = build_batch(Compression::None, &records).to_vec();
        apply_damage(&mut bytes[..batch::HEADER_LEN], &damage);
        let Ok(header) = BatchHeader::parse(&bytes) else { return Err(TestCaseError::reject("not valid")) };
        prop_assert!((batch::HEADER_LEN..=limits::BATCH_BYTES_MAX).contains(&header.len));
        prop_assert!(header.record_count as usize <= limits::BATCH_RECORDS_MAX);
        prop_assert!(header.base_offset <= Offset::MAX);

        prop_assume!(header.len == bytes.len());
        let Ok(records) = Records::open(&header, &Bytes::from(bytes)) else {
            return Err(TestCaseError::reject("another compression"));
        };
        prop_assert!(records.count() <= header.record_count as usize + 1);
    }

    #[test]
    fn a_flipped_bit_below_the_crc_is_found(
        records in vec(any_record(), 1..6),
        compression in any_compression(),
        at: proptest::sample::Index,
        bit in 0..8u32,
    ) {
        let mut batch = build_batch(compression, &records).to_vec();
        // Base offset and leader epoch lie outside the batch's CRC; the frame's covers them.
        let covered: Vec<usize> = (8..12).chain(16..batch.len()).collect();
        batch[covered[at.index(covered.len())]] ^= 1 << bit;
        prop_assert!(BatchHeader::check(&batch).is_err());
    }

    #[test]
    fn taking_records_conditionally_gives_the_same_records_and_errors(
        records in vec(any_record(), 1..6),
        damage: Option<(proptest::sample::Index, u8)>,
        mut wanted: u32,
    ) {
        let mut body = build_batch(Compression::None, &records)[61..].to_vec();
        if let Some((at, byte)) = damage {
            let at = at.index(body.len());
            body[at] = byte;
        }
        let batch = forged_batch(&body, Compression::None, records.len() as u32);
        let header = BatchHeader::check(&batch).expect("the forged header is consistent");
        let open = || Records::open(&header, &batch).expect("it is not compressed");
        let mut conditional = open();
        for expected in open() {
            wanted = wanted.rotate_right(1);
            let taken = conditional.next_if(|_, _| wanted & 1 == 1);
            prop_assert_eq!(taken.is_some(), wanted & 1 == 1 && expected.is_ok());
            let taken = taken.map(Ok).or_else(|| conditional.next()).expect("as many");
            prop_assert_eq!(taken.map_err(|error| error.to_string()), expected.map_err(|error| error.to_string()));
        }
        prop_assert!(conditional.next_if(|_, _| true).is_none() && conditional.next().is_none());
    }

    #[test]
    fn hostile_records_give_errors_and_never_more_than_they_claim(
        records in vec(any_record(), 1..6),
        damage in any_damage(),
        count in 1..200u32,
    ) {
        let mut body = build_batch(Compression::None, &records)[batch::HEADER_LEN..].to_vec();
        apply_damage(&mut body, &damage);
        for compression in COMPRESSIONS {
            let batch = forged_batch(&compressed(compression, &body), compression, count);
            let header = BatchHeader::check(&batch).expect("the forged header is consistent");
            let read = Vec::from_iter(Records::open(&header, &batch).expect("it decompresses").flatten());
            prop_assume!(!read.is_empty());

            let fields = read.iter().flat_map(|record| [&record.key, &record.value]).flatten();
            prop_assert!(read.len() <= count as usize);
            prop_assert!(fields.map(Bytes::len).sum::<usize>() <= body.len());
        }
    }

    #[test]
    fn arbitrary_bytes_under_any_compression_are_not_the_claimed_records(
        body in vec(any::<u8>(), 0..400),
        count in 100..200u32,
    ) {
        for compression in COMPRESSIONS {
            prop_assert!(read_records(&forged_batch(&body, compression, count)).is_err());
        }
    }
}

#[test]
fn a_batch_cut_short_or_continued_is_rejected() {
    let batch = build_batch(Compression::None, &[Record { value: Some("late".into()), ..Record::default() }]);
    for len in 0..batch.len() {
        assert_matches!(BatchHeader::check(&batch[..len]), Err(BatchError::Short { .. }), "{len} bytes");
    }
    let longer = [&batch[..], &[0]].concat();
    assert_eq!(BatchHeader::check(&longer), Err(BatchError::Length(longer.len() as i64)));
}

#[test]
fn decompression_stops_at_the_cap() {
    let zeros = vec![0u8; limits::DECOMPRESSION_BUFFER_BYTES_MAX + 1];
    for compression in COMPRESSIONS.into_iter().skip(1) {
        // The data decompresses to more than any builder would accept.
        let bomb = compressed(compression, &zeros);
        assert!(bomb.len() < 8 * 1024 * 1024, "{compression:?}: a bomb is small");
        assert_matches!(
            compression.decompress(&bomb),
            Err(CompressionError::TooLarge),
            "{compression:?} gave more than the cap"
        );
    }
}

#[test]
fn exactly_the_cap_is_restored() {
    let most = vec![7u8; limits::DECOMPRESSION_BUFFER_BYTES_MAX];
    for compression in [Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let restored =
            compression.decompress(&compressed(compression, &most)).expect("the cap itself is allowed");
        assert!(restored == most, "{compression:?}");
    }
}

#[test]
fn a_snappy_block_that_lies_about_its_length_is_rejected() {
    // A raw block whose preamble claims 64 MiB and which holds one literal byte.
    let lie = [0x80, 0x80, 0x80, 0x20, 0x00, b'x'];
    assert_matches!(Compression::Snappy.decompress(&lie), Err(CompressionError::Damaged(..)));
}

#[test]
fn a_raw_snappy_block_is_read_as_some_clients_write_it() {
    let raw =
        snap::raw::Encoder::new().compress_vec(b"as Kafka does").expect("compression in memory succeeds");
    assert_eq!(Compression::Snappy.decompress(&raw).expect("intact"), b"as Kafka does");
}

#[test]
fn records_beyond_a_limit_are_not_built() {
    let mut builder = BatchBuilder::new(Compression::None);
    let header = Header { key: String::new(), value: None };
    let decorated = Record { headers: vec![header; limits::RECORD_HEADERS_MAX + 1], ..Record::default() };
    assert_matches!(builder.push(&decorated, NOW), Err(EncodeError::TooManyHeaders(1_000_001)));
    let huge =
        Record { value: Some(Bytes::from(vec![0; limits::BATCH_BYTES_MAX - 61])), ..Record::default() };
    assert_matches!(builder.push(&huge, NOW), Err(EncodeError::TooLarge { .. }));
    assert!(builder.is_empty(), "a refused record leaves nothing behind");

    let half = Record { value: Some(Bytes::from(vec![0; limits::BATCH_BYTES_MAX / 2])), ..Record::default() };
    builder.push(&half, NOW).expect("half a batch");
    builder.push(&half, NOW).expect("the builder does not know what the caller will push");
    assert_matches!(builder.finish(), Err(EncodeError::BatchTooLarge(_)));
}

#[test]
fn a_million_empty_records_are_read_and_one_more_is_rejected() {
    let empty = Record { timestamp: Some(NOW), ..Record::default() };
    let mut builder = BatchBuilder::new(Compression::Zstd);
    for _ in 0..limits::BATCH_RECORDS_MAX {
        builder.push(&empty, NOW).expect("empty records fit");
    }
    let batch = builder.finish().expect("compression in memory succeeds");
    let header = BatchHeader::check(&batch).expect("intact");
    let count = Records::open(&header, &batch).expect("restored").filter(Result::is_ok).count();
    assert_eq!(count, limits::BATCH_RECORDS_MAX);

    let claims_more =
        forged_batch(&batch[batch::HEADER_LEN..], Compression::Zstd, limits::BATCH_RECORDS_MAX as u32 + 1);
    assert_matches!(BatchHeader::parse(&claims_more), Err(BatchError::Count { .. }));
}

#[test]
fn counts_that_lie_are_found_while_reading() {
    let batch = build_batch(Compression::None, &[Record::default(), Record::default()]);
    let body = &batch[batch::HEADER_LEN..];
    assert!(read_records(&forged_batch(body, Compression::None, 2)).is_ok());
    assert_matches!(read_records(&forged_batch(body, Compression::None, 1)), Err(RecordsError::LeftOver(_)));
    assert_matches!(
        read_records(&forged_batch(body, Compression::None, 3)),
        Err(RecordsError::Malformed { index: 2, .. })
    );
}
