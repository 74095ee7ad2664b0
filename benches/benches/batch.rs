//! Encoding and decoding of record batches: the cost per record that client and broker pay in memory.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use quire_benches::incompressible_bytes;
use quire_engine::producer::{ProducerStates, UnknownProducerPolicy};
use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compression, ProducerIdentity, Record, RecordRules, Records,
};
use quire_protocol::frame::{Chain, Digest, FrameHeader, FrameSeed, Placement};
use quire_protocol::limits::{BATCH_BYTES_TARGET, BATCH_DECOMPRESSED_BYTES_MAX};
use quire_protocol::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
    TopicPartition,
};

const RECORD_SIZES: [usize; 2] = [100, 1024];

fn build_batch(record: &Record) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    while builder.encoded_len() < BATCH_BYTES_TARGET {
        builder.push(record, Timestamp(0)).expect("the record fits");
    }
    builder.finish().expect("nothing to compress")
}

fn record_of_size(size: usize) -> Record {
    Record { value: Some(incompressible_bytes(size, 7)), ..Record::default() }
}

fn bench_encode(c: &mut Criterion) {
    let mut group = c.benchmark_group("encode 256 KiB batch");
    for size in RECORD_SIZES {
        let record = record_of_size(size);
        let count = BatchHeader::parse(&build_batch(&record)).expect("just built").record_count;
        group.throughput(Throughput::Elements(count.into()));
        group.bench_with_input(BenchmarkId::from_parameter(size), &record, |b, record| {
            b.iter(|| build_batch(record))
        });
    }
    group.finish();
}

fn bench_decode(c: &mut Criterion) {
    let mut group = c.benchmark_group("check and decode 256 KiB batch");
    for size in RECORD_SIZES {
        let batch = build_batch(&record_of_size(size));
        let count = BatchHeader::parse(&batch).expect("just built").record_count;
        group.throughput(Throughput::Elements(count.into()));
        group.bench_with_input(BenchmarkId::from_parameter(size), &batch, |b, batch| {
            b.iter(|| {
                let header = BatchHeader::check(batch).expect("intact");
                for record in Records::open(&header, batch).expect("not compressed") {
                    black_box(record.expect("well formed"));
                }
            });
        });
    }
    group.finish();
}

/// The leader's check of a produced batch: the CRC, and then the records. Throughput counts bytes before compression.
fn bench_validate(c: &mut Criterion) {
    let rules = RecordRules {
        needs_keys: true,
        decompressed_bytes_max: BATCH_DECOMPRESSED_BYTES_MAX,
        timestamps: quire_protocol::batch::TimestampLimits::NONE,
    };
    let mut group = c.benchmark_group("validate 256 KiB batch");
    for size in RECORD_SIZES {
        for compression in (0..).map_while(Compression::from_number) {
            let mut builder = BatchBuilder::new(compression);
            while builder.encoded_len() < BATCH_BYTES_TARGET {
                let number = builder.len();
                builder
                    .push(&Record::new(number.to_string(), json_like_value(number, size)), Timestamp(0))
                    .expect("it fits");
            }
            group.throughput(Throughput::Bytes(builder.encoded_len() as u64));
            let mut bytes = BytesMut::from(builder.finish().expect("it compresses"));
            let mut header = BatchHeader::check(&bytes).expect("just built");
            group.bench_function(BenchmarkId::new(format!("CRC, {compression:?}"), size), |b| {
                b.iter(|| BatchHeader::check(black_box(&bytes)).expect("intact"));
            });
            group.bench_function(BenchmarkId::new(format!("records, {compression:?}"), size), |b| {
                b.iter(|| {
                    batch::validate(&mut header, black_box(&mut bytes), rules, None).expect("well formed")
                });
            });
        }
    }
    group.finish();
}

/// Returns a value that compresses about as well as JSON.
fn json_like_value(number: usize, size: usize) -> Vec<u8> {
    let field = |at: usize| {
        format!("\"field_{}\":{},", at % 12, (number * 131 + at).wrapping_mul(2_654_435_761) % 9973)
    };
    (0..).flat_map(|at| field(at).into_bytes()).take(size).collect()
}

fn bench_framing(c: &mut Criterion) {
    let seed = FrameSeed::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) });
    let mut batch = build_batch(&record_of_size(1024)).to_vec();
    let header = BatchHeader::check(&batch).expect("intact");
    let mut group = c.benchmark_group("frame 256 KiB batch");
    group.throughput(Throughput::Bytes(batch.len() as u64));
    for digest in [Digest::Crc32c, Digest::Blake3] {
        let placement = Placement {
            base_offset: Offset(0),
            leader_epoch: LeaderEpoch(0),
            append_time: Timestamp(0),
            durable_floor: Offset(0),
            digest,
        };
        group.bench_function(format!("seal, chain over {digest:?}"), |b| {
            b.iter(|| FrameHeader::seal(seed, &Chain::START, placement, &header, black_box(&mut batch)));
        });
        let sealed = FrameHeader::seal(seed, &Chain::START, placement, &header, &mut batch);
        let bytes = [sealed.encode().as_slice(), &batch].concat();
        group.bench_function(format!("check, chain over {digest:?}"), |b| {
            b.iter(|| FrameHeader::check(seed, black_box(&bytes)).expect("intact"));
        });
    }
    group.finish();
}

fn idempotent_headers(seed: FrameSeed, id: ProducerId) -> (BatchHeader, FrameHeader) {
    let producer = ProducerIdentity { id, epoch: ProducerEpoch(0) };
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&record_of_size(100), Timestamp(0)).expect("the record fits");
    let batch = builder.finish_numbered(Some((producer, Sequence(0)))).expect("nothing to compress");
    let header = BatchHeader::check(&batch).expect("just built");
    let placement = Placement {
        base_offset: Offset(0),
        leader_epoch: LeaderEpoch(0),
        append_time: Timestamp(0),
        durable_floor: Offset(0),
        digest: Digest::Crc32c,
    };
    let frame = FrameHeader::seal(seed, &Chain::START, placement, &header, &mut batch.to_vec());
    (header, frame)
}

/// The broker's duplicate check per batch, and the encoding of producer state for a checkpoint. The client
/// pays nothing extra: it writes the header's sequence fields anyway.
fn bench_idempotence(c: &mut Criterion) {
    let seed = FrameSeed::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) });
    let mut group = c.benchmark_group("idempotence");
    for producers in [1, 1000] {
        let mut states = ProducerStates::default();
        let mut batches: Vec<_> = (0..producers).map(|id| idempotent_headers(seed, ProducerId(id))).collect();
        let mut appended = 0;
        let mut append = |states: &mut ProducerStates| {
            let (header, frame) = &mut batches[(appended % producers) as usize];
            header.base_sequence = (appended / producers) as i32;
            frame.base_offset = Offset(appended);
            let numbering = header.numbering().expect("it has one").expect("it is numbered");
            states.admit(&numbering, UnknownProducerPolicy::Reject).expect("it is the next");
            states.on_appended(&numbering, frame);
            states.clear_admitted();
            appended += 1;
        };
        group.throughput(Throughput::Elements(1));
        group.bench_function(format!("a batch of one of {producers}"), |b| {
            b.iter(|| append(&mut states));
        });
        (0..producers * 64).for_each(|_| append(&mut states));
        group.bench_function(format!("what a checkpoint stores of {producers}"), |b| {
            b.iter(|| states.encode())
        });
    }
    group.finish();
}

criterion_group!(benches, bench_encode, bench_decode, bench_validate, bench_framing, bench_idempotence);
criterion_main!(benches);
