//! The check of produced records accepts what Kafka accepts, and every reader reads what it accepts.
//! `tests/kafka/oracle/scripts/batches.py` asks Apache Kafka about the same kinds of batches.

use std::assert_matches;
use std::io::Write;

use bytes::BytesMut;
use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use proptest::collection::vec;
use proptest::prelude::*;
use quire_protocol::batch::TimestampLimits;
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compactable, Compression, Record, RecordRules, RecordView, Records,
    RecordsError, ValidationError,
};
use quire_protocol::{Timestamp, limits};

use crate::batches::{
    COMPRESSIONS, NOW, any_compression, any_record, build_batch, compressed, forged_batch, read_records,
};

const MIB: usize = 1024 * 1024;
const RULES: RecordRules = RecordRules {
    needs_keys: false,
    decompressed_bytes_max: limits::BATCH_DECOMPRESSED_BYTES_MAX,
    timestamps: TimestampLimits::NONE,
};
/// A record's attributes, timestamp delta and offset delta.
const PREFIX: &[u8] = &[0, 0, 0];
/// The key `k`, the value `v`.
const KEY_VALUE: &[u8] = &[2, b'k', 2, b'v'];

fn varint(value: i64) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::encode_varint(((value << 1) ^ (value >> 63)) as u64, &mut out);
    out
}

fn record(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [varint(body.len() as i64), body].concat()
}

fn valid_record(offset_delta: i64) -> Vec<u8> {
    record(&[&[0, 0], &varint(offset_delta), KEY_VALUE, &[0]])
}

/// Validates a batch and returns its records. Asserts that compaction reads it and that its header is right.
fn validate_and_read(batch: &[u8], rules: RecordRules) -> Result<Vec<RecordView>, ValidationError> {
    let (mut header, mut batch) =
        (BatchHeader::check(batch).expect("its header is right"), BytesMut::from(batch));
    batch::validate(&mut header, &mut batch, rules, None)?;
    // A batch does not store its lowest timestamp.
    assert_eq!(BatchHeader::check(&batch), Ok(BatchHeader { min_timestamp: None, ..header }));
    let mut keys = Vec::new();
    let opened = Compactable::open(&header, &batch).expect("compaction reads what was accepted");
    opened.each_key(|record| keys.push(record.key.map(<[u8]>::to_vec)));
    let records = read_records(&batch.freeze()).expect("consumers read what was accepted");
    assert!(records.iter().map(|record| record.key.as_deref()).eq(keys.iter().map(Option::as_deref)));
    assert!(records.iter().map(|record| record.offset.0).eq(0..header.record_count.into()));
    assert_eq!(records.iter().map(|record| record.timestamp).max(), Some(header.max_timestamp));
    Ok(records)
}

fn validate_body(
    body: &[u8],
    compression: Compression,
    count: u32,
) -> Result<Vec<RecordView>, ValidationError> {
    validate_and_read(&forged_batch(body, compression, count), RULES)
}

proptest! {
    #[test]
    fn a_well_formed_batch_is_accepted_unchanged(records in vec(any_record(), 1..20), compression in any_compression()) {
        let built = build_batch(compression, &records);
        let (mut header, mut batch) = (BatchHeader::check(&built).expect("intact"), BytesMut::from(&built[..]));
        let len = batch::validate(&mut header, &mut batch, RULES, None).expect("well formed");
        prop_assert_eq!(len, build_batch(Compression::None, &records).len() - batch::HEADER_LEN);
        prop_assert_eq!(batch, built);
    }

    /// Changes are made before compression or after it. `accepted` holds the assertions.
    #[test]
    fn every_accepted_batch_is_readable(
        records in vec(any_record(), 1..4),
        compression in any_compression(),
        changes in vec((any::<proptest::sample::Index>(), any::<u8>(), 0..3u8, any::<bool>()), 1..3),
    ) {
        let change = |mut bytes: Vec<u8>, is_compressed| {
            for (at, byte, kind, _) in changes.iter().filter(|change| change.3 == is_compressed) {
                let at = at.index(bytes.len());
                match kind {
                    0 => bytes[at] = *byte,
                    // Lengths and deltas are near the front.
                    1 => bytes[at.min(usize::from(byte % 16))] ^= 1 << (byte % 8),
                    _ => bytes.insert(at + 1, *byte),
                }
            }
            bytes
        };
        let body = change(build_batch(Compression::None, &records)[batch::HEADER_LEN..].to_vec(), false);
        let _ = validate_body(&change(compressed(compression, &body), true), compression, records.len() as u32);
    }
}

#[test]
fn unusual_records_are_read_as_kafka_reads_them() {
    for compression in COMPRESSIONS {
        let one = |parts: &[&[u8]]| {
            validate_body(&compressed(compression, &record(parts)), compression, 1)
                .expect("Kafka accepts it")
                .remove(0)
        };
        assert_eq!(one(&[PREFIX, KEY_VALUE, &varint(1025), &[0, 1].repeat(1025)]).headers.len(), 1025);
        assert_eq!(one(&[PREFIX, KEY_VALUE, b"\x02\x06gr\xf6\x01"]).headers[0].key, "gr\u{fffd}");
        let padded = one(&[&[0xff], &[0x80; 9], &[0], &[0x80; 4], &[0x70], &[0x82, 0x80, 0, b'k', 1, 0]]);
        assert_eq!((padded.timestamp, padded.key.as_deref()), (NOW, Some(&b"k"[..])));
        let negative = one(&[PREFIX, &varint(-2), &varint(-9), &[0]]);
        assert_eq!((negative.key, negative.value), (None, None));
    }
}

#[test]
fn malformed_records_are_rejected() {
    let too_many = limits::RECORD_HEADERS_MAX + 1;
    let cases = [
        ("no records", vec![0xff; 30], 1),
        ("fewer than counted", valid_record(0), 3),
        ("more than counted", [valid_record(0), valid_record(1)].concat(), 1),
        ("cut short", valid_record(0)[..6].to_vec(), 1),
        ("negative length", [&[1], PREFIX, KEY_VALUE, &[0]].concat(), 1),
        ("longer than its fields", record(&[PREFIX, KEY_VALUE, &[0, 0]]), 1),
        ("header without a name", record(&[PREFIX, KEY_VALUE, &[2, 1, 1]]), 1),
        ("negative header count", record(&[PREFIX, KEY_VALUE, &[1]]), 1),
        (
            "too many headers",
            record(&[PREFIX, KEY_VALUE, &varint(too_many as i64), &[0, 1].repeat(too_many)]),
            1,
        ),
        ("varint of six bytes", record(&[PREFIX, KEY_VALUE, &[0x80; 5], &[0]]), 1),
    ];
    for (name, body, count) in cases {
        for compression in COMPRESSIONS {
            let refused = validate_body(&compressed(compression, &body), compression, count);
            assert_matches!(
                refused,
                Err(ValidationError::Records(RecordsError::Malformed { .. } | RecordsError::LeftOver(_))),
                "{name}, {compression:?}: {refused:?}"
            );
        }
    }
}

#[test]
fn unusual_compressed_streams_are_read() {
    let records = [valid_record(0), valid_record(1)].concat();
    let (front, back) = records.split_at(3);
    let skippable = b"\x50\x2a\x4d\x18\x01\0\0\0x".as_slice();
    for (compression, between, behind) in [
        (Compression::Gzip, &compressed(Compression::Gzip, &[])[..], &b"other bytes"[..]),
        (Compression::Snappy, &[], b"end"),
        (Compression::Zstd, skippable, skippable),
    ] {
        let body =
            [&compressed(compression, front), between, &compressed(compression, back), behind].concat();
        let count = validate_body(&body, compression, 2).expect("Kafka accepts it").len();
        assert_eq!(count, 2, "{compression:?}");
    }
    let body =
        [compressed(Compression::Lz4, &records), compressed(Compression::Lz4, &valid_record(2))].concat();
    assert!(validate_body(&body, Compression::Lz4, 2).is_ok());
    assert!(validate_body(&body, Compression::Lz4, 3).is_err());
}

#[test]
fn false_or_incomplete_compression_is_rejected() {
    for compression in COMPRESSIONS.into_iter().skip(1) {
        let whole = compressed(compression, &valid_record(0));
        for body in (0..whole.len()).map(|len| &whole[..len]).chain([&valid_record(0)[..]]) {
            assert!(validate_body(body, compression, 1).is_err(), "{compression:?}: {body:02x?}");
        }
    }
}

/// Kafka's Java client cannot read these, and earlier releases stored them.
#[test]
fn batches_that_kafka_cannot_read_are_rejected_but_stay_readable() {
    let mut linked =
        FrameEncoder::with_frame_info(FrameInfo::new().block_mode(BlockMode::Linked), Vec::new());
    linked.write_all(&valid_record(0)).expect("compression in memory succeeds");
    let linked = forged_batch(&linked.finish().expect("compression in memory succeeds"), Compression::Lz4, 1);
    for batch in [linked, forged_batch(&record(&[PREFIX, KEY_VALUE, &[0x80; 5], &[0]]), Compression::None, 1)]
    {
        assert!(validate_and_read(&batch, RULES).is_err());
        assert_eq!(read_records(&batch).expect("it is in a log already").len(), 1);
    }
}

#[test]
fn an_empty_lz4_block_is_accepted_only_after_the_records() {
    // The magic number, and a descriptor for independent blocks of 64 KiB with its checksum.
    const HEADER: &[u8] = &[0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
    const END_MARK: &[u8] = &[0; 4];
    let uncompressed = |data: &[u8]| [&(1 << 31 | data.len() as u32).to_le_bytes(), data].concat();
    let [first, second] = [0, 1].map(|offset_delta| uncompressed(&valid_record(offset_delta)));
    let is_accepted = |blocks: [&[u8]; 3]| {
        let frame = [HEADER, &blocks.concat(), END_MARK].concat();
        validate_and_read(&forged_batch(&frame, Compression::Lz4, 2), RULES).is_ok()
    };

    let compressed_empty = vec![1, 0, 0, 0, 0];
    for empty in [uncompressed(&[]), compressed_empty] {
        assert!(is_accepted([&first, &second, &empty]), "{empty:?}");
        assert!(!is_accepted([&first, &empty, &second]), "{empty:?}");
    }
}

#[test]
fn offsets_are_renumbered_unless_they_are_compressed() {
    let body = [valid_record(0), valid_record(0), valid_record(-700)].concat();
    let mut batch = BytesMut::from(forged_batch(&body, Compression::None, 3));
    let mut header = BatchHeader::check(&batch).expect("sealed");
    batch::validate(&mut header, &mut batch, RULES, None).expect("Kafka accepts it");
    assert_eq!(
        batch,
        forged_batch(&[valid_record(0), valid_record(1), valid_record(2)].concat(), Compression::None, 3)
    );
    assert_eq!(header.len, batch.len());
    let refused = validate_body(&compressed(Compression::Gzip, &body), Compression::Gzip, 3);
    assert_matches!(refused, Err(ValidationError::Offsets));
}

#[test]
fn a_stored_batch_with_wrong_offsets_is_read_and_compacted_by_the_order_of_its_records() {
    let stored =
        forged_batch(&[valid_record(0), valid_record(0), valid_record(9)].concat(), Compression::None, 3);
    let offsets = |batch: &[u8]| -> Vec<u64> {
        let header = BatchHeader::check_stored(batch).expect("sealed");
        let records = Records::open(&header, &batch.to_vec().into()).expect("not compressed");
        records.map(|record| record.expect("readable").offset.0).collect()
    };
    assert_eq!(offsets(&stored), [0, 1, 2]);
    let opened = Compactable::open(&BatchHeader::check(&stored).expect("sealed"), &stored).expect("readable");
    assert_eq!(offsets(&opened.retain(None, |record| record.offset_delta > 0).expect("small")), [1, 2]);
}

#[test]
fn a_wrong_max_timestamp_is_replaced() {
    let records = [5, 9, 7].map(|time| Record { timestamp: Some(Timestamp(time)), ..Record::default() });
    for (compression, claimed) in COMPRESSIONS.into_iter().zip([-1, -1, 0, 8, i64::MAX]) {
        let right = build_batch(compression, &records);
        let mut batch = BytesMut::from(&right[..]);
        batch[35..43].copy_from_slice(&claimed.to_be_bytes());
        batch::seal(&mut batch);
        let mut header = BatchHeader::check(&batch).expect("sealed");
        batch::validate(&mut header, &mut batch, RULES, None).expect("Kafka accepts it");
        assert_eq!((header.max_timestamp, batch.freeze()), (Timestamp(9), right));
    }
}

#[test]
fn records_without_a_key_are_named_where_keys_are_needed() {
    let (keyed, keyless) = (Record::new("", "v"), Record::default());
    let batch = build_batch(Compression::Snappy, &[keyed.clone(), keyless.clone(), keyed, keyless]);
    assert!(validate_and_read(&batch, RULES).is_ok());
    let refused = validate_and_read(&batch, RecordRules { needs_keys: true, ..RULES });
    assert_matches!(&refused, Err(ValidationError::Keyless(records)) if records == &[1, 3]);
}

#[test]
fn fields_that_kafka_ignores_are_cleared_unless_the_batch_is_damaged() {
    let right = build_batch(Compression::Gzip, &[Record::default()]);
    let mut batch = right.to_vec();
    (batch[21], batch[22], batch[50]) = (0x7f, batch[22] | 0xc8, 0xfe);
    batch::clear_ignored_fields(&mut batch);
    assert_eq!(batch[21], 0x7f, "its CRC is wrong");
    batch::seal(&mut batch);
    batch::clear_ignored_fields(&mut batch);
    assert_eq!(batch, right);
}

/// Records end on both sides of every window of the check and of the reader.
#[test]
fn records_are_read_across_windows() {
    let value = |number: usize| Some(vec![number as u8; [9, 70_001, 300, 1_500_000][number % 4]].into());
    let records: Vec<_> =
        (0..24).map(|number| Record { value: value(number), ..Record::default() }).collect();
    for compression in COMPRESSIONS {
        let read = validate_and_read(&build_batch(compression, &records), RULES).expect("well formed");
        assert!(
            read.iter().map(|record| &record.value).eq(records.iter().map(|record| &record.value)),
            "{compression:?}"
        );
    }
}

#[test]
fn a_batch_that_does_not_fit_into_memory_is_checked_read_and_compacted() {
    let count = limits::DECOMPRESSION_BUFFER_BYTES_MAX / MIB + 6;
    let mut builder = BatchBuilder::new(Compression::Lz4);
    (0..count)
        .for_each(|key| builder.push(&Record::new(vec![key as u8], vec![0; MIB]), NOW).expect("it fits"));
    let batch = builder.finish().expect("it compresses");
    assert_eq!(validate_and_read(&batch, RULES).expect("Kafka accepts it").len(), count);
    let refused = validate_and_read(&batch, RecordRules { decompressed_bytes_max: count * MIB, ..RULES });
    assert!(refused.is_err_and(|error| error.is_too_large()));

    let opened =
        Compactable::open(&BatchHeader::check(&batch).expect("intact"), &batch).expect("well formed");
    let left = opened.retain(Some(Timestamp(7)), |record| record.offset_delta != 1).expect("it compresses");
    let header = BatchHeader::check_stored(&left).expect("sealed");
    let left = Records::open(&header, &left.into()).expect("restored").map(|record| {
        let record = record.expect("well formed");
        (record.key.expect("it has one")[0], record.timestamp)
    });
    assert!(left.eq((0..count as u8).filter(|key| *key != 1).map(|key| (key, NOW))));
}

#[test]
fn the_limit_on_decompressed_bytes_may_be_the_largest_number() {
    let rules = RecordRules { decompressed_bytes_max: usize::MAX, ..RULES };
    assert!(validate_and_read(&build_batch(Compression::Gzip, &[Record::default()]), rules).is_ok());
}

#[test]
fn a_record_that_does_not_fit_into_memory_is_rejected() {
    let value = vec![0; limits::DECOMPRESSION_BUFFER_BYTES_MAX];
    let body =
        compressed(Compression::Lz4, &record(&[PREFIX, &[1], &varint(value.len() as i64), &value, &[0]]));
    assert!(validate_body(&body, Compression::Lz4, 1).is_err_and(|error| error.is_too_large()));
    assert!(read_records(&forged_batch(&body, Compression::Lz4, 1)).is_err());
}
