//! Fuzzes every decoder under an allocation cap: no panic, and memory proportional to the input.
//!
//! Each target is a plain function over bytes. The corpus is the frozen encodings and inputs derived from
//! them. Mutations are seeded, so that a failure can be repeated.

use std::alloc::System;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use cap::Cap;
use prost::Message;
use quire_protocol::batch::{BatchHeader, Compression, Records};
use quire_protocol::frame::{FrameHeader, FrameSeed};
use quire_protocol::ids::{PartitionIndex, TopicId, TopicPartition};
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};
use quire_protocol::rpc::{decode_request, metadata::MetadataRecord};
use quire_protocol::stream::{Answer, ConditionHeader, ConsumeHeader, ProduceHeader, StreamKind};
use quire_protocol::{batch, frame, limits};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// Mutated inputs per target, unless its time runs out first.
const MUTATIONS_PER_TARGET: u64 = 100_000;
/// Even a slow machine runs this many, so that the count of valid batches does not depend on time.
const MUTATIONS_MIN: u64 = 2000;
/// Bounds one target's share of the test's time on a slow machine.
const TARGET_TIME_MAX: Duration = Duration::from_secs(4);
const INPUT_BYTES_MAX: usize = 4096;

/// The inputs that have reached the assertions of [`check_valid_is_readable`].
static VALID_BATCHES: AtomicUsize = AtomicUsize::new(0);

/// The memory that a target may allocate for an input of a given length.
type MemoryBudget = fn(usize) -> usize;

/// The budget of most decoders.
const PROPORTIONAL_BUDGET: MemoryBudget = |input| 4 * input + 1024 * 1024;
/// The budget of decompression: its limit, a buffer doubling on the way there, and the codec's window.
const DECOMPRESSION_BUDGET: MemoryBudget =
    |input| 4 * input + 2 * limits::DECOMPRESSION_BUFFER_BYTES_MAX + 32 * 1024 * 1024;

#[test]
fn decoders_survive_hostile_input() {
    // One test, since the allocator counts for the whole process.
    let corpus = load_corpus();
    fuzz_target("batch header", fuzz_header, PROPORTIONAL_BUDGET, &corpus);
    fuzz_target("frame", fuzz_frame, PROPORTIONAL_BUDGET, &corpus);
    fuzz_target("records", fuzz_records, PROPORTIONAL_BUDGET, &corpus);
    check_mutations_were_valid(fuzz_records, &corpus);
    fuzz_target("stream messages", fuzz_streams, PROPORTIONAL_BUDGET, &corpus);
    fuzz_target("replicate messages", fuzz_replication, PROPORTIONAL_BUDGET, &corpus);
    fuzz_target("requests", fuzz_requests, PROPORTIONAL_BUDGET, &corpus);
    check_large_requests();
    check_long_lists();
    fuzz_target("metadata records", fuzz_metadata, PROPORTIONAL_BUDGET, &corpus);
    fuzz_target("compressed records", fuzz_compressed, DECOMPRESSION_BUDGET, &corpus);
    check_mutations_were_valid(fuzz_compressed, &corpus);
}

/// Asserts that the target, which has just run, found more valid batches than the corpus itself has.
fn check_mutations_were_valid(target: fn(&[u8]), corpus: &[(String, Vec<u8>)]) {
    let with_mutations = VALID_BATCHES.swap(0, Ordering::Relaxed);
    corpus.iter().for_each(|(_, input)| target(input));
    let in_corpus = VALID_BATCHES.swap(0, Ordering::Relaxed);
    assert!(with_mutations > in_corpus, "no mutated batch is valid");
}

fn fuzz_header(input: &[u8]) {
    let _ = BatchHeader::parse(input);
    let _ = BatchHeader::check(input);
}

fn fuzz_frame(input: &[u8]) {
    let partition = TopicPartition { topic: TopicId([0x10; 16]), partition: PartitionIndex(5) };
    let _ = FrameHeader::parse(input);
    let _ = FrameHeader::check(FrameSeed::new(partition), input);
}

/// Reads the body as uncompressed records, whatever the header says.
fn fuzz_records(input: &[u8]) {
    read_records(input, Some(Compression::None));
}

fn fuzz_compressed(input: &[u8]) {
    read_records(input, None);
    for number in 1..=4 {
        let compression = Compression::from_number(number).expect("Kafka's four");
        let _ = compression.decompress(input.get(batch::HEADER_LEN..).unwrap_or(input));
    }
}

fn read_records(input: &[u8], compression: Option<Compression>) {
    let Ok(mut header) = BatchHeader::parse(input) else { return };
    header.compression = compression.unwrap_or(header.compression);
    check_valid_is_readable(header, input);
    let Ok(records) = Records::open(&header, &Bytes::copy_from_slice(input)) else { return };
    for record in records {
        let Ok(record) = record else { return };
        assert!(record.headers.len() <= limits::RECORD_HEADERS_MAX);
    }
}

/// Asserts that consumers and compaction can read every batch that validation accepts.
fn check_valid_is_readable(header: BatchHeader, input: &[u8]) {
    let mut batch = BytesMut::from(input);
    batch[8..12].copy_from_slice(&(input.len() as u32 - 12).to_be_bytes());
    batch[22] = header.compression.number();
    batch::seal(&mut batch);
    let Ok(mut header) = BatchHeader::check(&batch) else { return };
    let rules = batch::RecordRules {
        needs_keys: false,
        decompressed_bytes_max: limits::VALIDATION_TURN_BYTES,
        timestamps: batch::TimestampLimits::NONE,
    };
    if batch::validate(&mut header, &mut batch, rules, None).is_ok() {
        assert!(batch::Compactable::open(&header, &batch).is_ok());
        let records = Records::open(&header, &batch.freeze()).expect("it was accepted");
        assert_eq!(records.filter(Result::is_ok).count(), header.record_count as usize);
        VALID_BATCHES.fetch_add(1, Ordering::Relaxed);
    }
}

fn fuzz_streams(input: &[u8]) {
    let Some((&tag, rest)) = input.split_first() else { return };
    if let Ok(length) = Answer::body_len(tag) {
        let body = rest.get(..length).unwrap_or(rest);
        if let Ok(text) = Answer::text_len(tag, body) {
            let text = rest.get(length..).map_or(&[][..], |rest| &rest[..text.min(rest.len())]);
            let _ = Answer::decode(tag, body, text);
        }
    }
    let _ = input.first_chunk().map(|prefix| StreamKind::from_prefix(*prefix));
    let _ = input.first_chunk().map(ProduceHeader::decode);
    let _ = input.first_chunk().map(ProduceHeader::decode_numbered);
    let _ = input.first_chunk().map(ConditionHeader::decode);
    let _ = input.first_chunk().map(ConsumeHeader::decode);
}

fn fuzz_replication(input: &[u8]) {
    let Some((&tag, rest)) = input.split_first() else { return };
    if let Ok(length) = FollowerMessage::body_len(tag) {
        let body = rest.get(..length).unwrap_or(rest);
        if let Ok(entries) = FollowerMessage::entries_len(tag, body) {
            let entries = rest.get(length..).map_or(&[][..], |rest| &rest[..entries.min(rest.len())]);
            let _ = FollowerMessage::decode(tag, body, entries);
        }
    }
    if let Ok(length) = LeaderMessage::body_len(tag) {
        let _ = LeaderMessage::decode(tag, rest.get(..length).unwrap_or(rest));
    }
}

fn fuzz_requests(input: &[u8]) {
    let _ = decode_request(input);
}

/// A body of empty elements, two bytes each, as many as are allowed and as many as fit.
fn check_large_requests() {
    const NAMES_TAGS: (u8, u8) = (0x1a, 0x0a);
    const POSITIONS_TAGS: (u8, u8) = (0x3a, 0x12);
    for (request, element) in [NAMES_TAGS, POSITIONS_TAGS] {
        for count in [limits::RPC_REQUEST_ITEMS_MAX - 1, limits::RPC_BYTES_MAX / 2 - 8] {
            let mut input = vec![request];
            prost::encoding::encode_varint(2 * count as u64, &mut input);
            input.extend([element, 0].repeat(count));
            let what = format!("field {request:#x} with {count} elements");
            run_within_budget(&what, fuzz_requests, PROPORTIONAL_BUDGET, &input);
            assert_eq!(decode_request(&input).is_ok(), count < limits::RPC_REQUEST_ITEMS_MAX);
        }
    }
}

/// Lists of numbers, packed and not, as long as is allowed and as long as fit.
fn check_long_lists() {
    let fields = |number: u32, body: &[u8]| {
        let mut out = Vec::new();
        prost::encoding::encode_key(number, prost::encoding::WireType::LengthDelimited, &mut out);
        prost::encoding::encode_varint(body.len() as u64, &mut out);
        out.extend_from_slice(body);
        out
    };
    let max = limits::GROUP_PARTITIONS_MAX;
    for path in [&[23, 1][..], &[24, 3], &[31, 13, 2], &[33, 2, 2], &[36, 3, 2]] {
        let (last, outer) = path.split_last().expect("a path has a field");
        for count in [max, max + 1, limits::RPC_BYTES_MAX / 2 - 64] {
            let packed = fields(*last, &vec![1; count]);
            let each = [*last as u8 * 8, 1].repeat(count);
            for (list, is_packed) in [(packed, true), (each, false)] {
                let input = outer.iter().rev().fold(list, |body, number| fields(*number, &body));
                let what = format!("{count} numbers at {path:?}");
                run_within_budget(&what, fuzz_requests, PROPORTIONAL_BUDGET, &input);
                // Unpacked numbers directly in the body count as ordinary fields.
                let fits = count <= max && (is_packed || path.len() > 2);
                assert_eq!(decode_request(&input).is_ok(), fits, "{count} numbers at {path:?}, {is_packed}");
            }
        }
    }
}

fn fuzz_metadata(input: &[u8]) {
    let _ = MetadataRecord::decode(input);
}

/// Runs a target over the corpus and seeded mutations of it, and checks every run against the budget.
fn fuzz_target(name: &str, target: fn(&[u8]), budget: MemoryBudget, corpus: &[(String, Vec<u8>)]) {
    for (file, input) in corpus {
        run_within_budget(&format!("{name}: {file}"), target, budget, input);
    }
    let start = Instant::now();
    let is_full_run = std::env::var_os("QUIRE_CHAOS").is_some();
    let mutations = if is_full_run { MUTATIONS_PER_TARGET } else { MUTATIONS_PER_TARGET / 10 };
    for seed in 0..mutations {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) + 1);
        let input = mutated_input(&mut random, corpus);
        run_within_budget(&format_args!("{name}: seed {seed}"), target, budget, &input);
        if seed >= MUTATIONS_MIN && seed % 64 == 0 && start.elapsed() > TARGET_TIME_MAX {
            println!("{name}: {seed} mutated inputs in {TARGET_TIME_MAX:?}");
            return;
        }
    }
    println!("{name}: {mutations} mutated inputs in {:?}", start.elapsed());
}

/// The allocator reports only its all-time peak, so usage below that is invisible. That hides no violation as
/// long as budgets grow from target to target.
fn run_within_budget(name: &dyn std::fmt::Display, target: fn(&[u8]), budget: MemoryBudget, input: &[u8]) {
    let (before, mark) = (ALLOCATOR.allocated(), ALLOCATOR.max_allocated());
    target(input);
    let peak = ALLOCATOR.max_allocated();
    let used = if peak > mark { peak - before } else { 0 };
    assert!(
        used <= budget(input.len()),
        "{name}: {used} bytes allocated for {}: {:02x?}",
        input.len(),
        &input[..input.len().min(256)]
    );
}

fn load_corpus() -> Vec<(String, Vec<u8>)> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let mut files: Vec<_> = fs::read_dir(folder)
        .expect("testdata is there")
        .map(|entry| entry.expect("testdata is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "hex"))
        .collect();
    files.sort();
    let mut corpus: Vec<_> = files.iter().map(|path| (path.display().to_string(), read_hex(path))).collect();
    assert!(corpus.len() >= 15, "the frozen encodings are the corpus");
    // Add batches without their frames, and short inputs that claim large sizes.
    let inner = |(name, bytes): &(String, Vec<u8>)| {
        name.contains("frame-").then(|| (format!("{name} inside"), bytes[frame::HEADER_LEN..].to_vec()))
    };
    let batches: Vec<_> = corpus.iter().filter_map(inner).collect();
    corpus.extend(batches);
    corpus.push(("many names".into(), [&[0x1a, 0xfe, 0x1f][..], &[0x0a, 0].repeat(2047)].concat()));
    corpus.push(("many positions".into(), [&[0x3a, 0xfe, 0x1f][..], &[0x12, 0].repeat(2047)].concat()));
    corpus.push(("all ones".into(), vec![0xff; 256]));
    corpus.push(("all zeros".into(), vec![0; 256]));
    corpus
}

fn read_hex(path: &PathBuf) -> Vec<u8> {
    let text = fs::read_to_string(path).expect("a frozen encoding is text");
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(16)).collect();
    digits.as_chunks::<2>().0.iter().map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

fn mutated_input(random: &mut Random, corpus: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut input = corpus[random.below(corpus.len())].1.clone();
    for _ in 0..=random.below(4) {
        mutate_once(random, &mut input, corpus);
    }
    input.truncate(INPUT_BYTES_MAX);
    input
}

fn mutate_once(random: &mut Random, input: &mut Vec<u8>, corpus: &[(String, Vec<u8>)]) {
    let at = random.below(input.len().max(1)).min(input.len());
    let width = [1, 2, 4, 8][random.below(4)].min(input.len() - at);
    let extremes =
        [0u64, 1, 0x7f, 0x80, 0xff, 0x7fff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX >> 1, u64::MAX];
    match random.below(8) {
        0 if !input.is_empty() => input[at] ^= 1 << random.below(8),
        1 if !input.is_empty() => input[at] = random.next() as u8,
        2 => {
            let value = extremes[random.below(extremes.len())].to_be_bytes();
            input[at..at + width].copy_from_slice(&value[8 - width..]);
        }
        3 => {
            let value = extremes[random.below(extremes.len())].to_le_bytes();
            input[at..at + width].copy_from_slice(&value[..width]);
        }
        4 => input.truncate(at),
        5 => drop(input.drain(at..at + width)),
        6 => {
            let copied = input[at..].to_vec();
            input.extend_from_slice(&copied);
        }
        _ => {
            let other = &corpus[random.below(corpus.len())].1;
            input.splice(at..at, other[random.below(other.len())..].iter().copied());
        }
    }
}

/// xorshift64*: enough to choose mutations, and the same everywhere.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit as u64) as usize
    }
}
