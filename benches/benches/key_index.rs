//! The key index of one log: the time to find a key's last record among ten million, and the processor time that indexing adds to appends.
//!
//! One thread appends and runs every job. `cargo bench -p quire-benches --bench key_index`; `QUIRE_RECORDS` changes the count.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytesize::ByteSize;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::rng::SplitMix64;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::OsDisk;
use quire_storage::{AppendContext, AppendErrorKind, JobOptions, Log, LogOptions, NewBatch};
use rustix::time::{ClockId, clock_gettime};

/// The `quire` binary's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RECORDS_DEFAULT: u64 = 10_000_000;
const LOOKUPS: u64 = 1000;
const LOOKUP_TIME_GOAL: Duration = Duration::from_millis(5);
const SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Every tenth record has this key. The others have one of a tenth as many keys as there are records.
const HOT_KEY: &str = "hot";
/// Records in a batch, and its compression. The second makes batches of about 1 MB, compressed.
const BATCH_SHAPES: [(u64, Compression); 2] = [(100, Compression::None), (30_000, Compression::Zstd)];

fn main() -> Result<()> {
    let records = std::env::var("QUIRE_RECORDS").map_or(Ok(RECORDS_DEFAULT), |count| count.parse())?;
    ensure!(records >= 100, "QUIRE_RECORDS must be at least 100");
    for (batch_records, compression) in BATCH_SHAPES {
        let dir = tempfile::tempdir()?;
        let mut logs =
            [open_log(&dir.path().join("plain"), false)?, open_log(&dir.path().join("indexed"), true)?];
        let mut cpu_times = [Duration::ZERO; 2];
        for first in (0..records).step_by(batch_records as usize) {
            let batch = build_batch(first..records.min(first + batch_records), records, compression)?;
            for (log, cpu_time) in logs.iter_mut().zip(&mut cpu_times) {
                let before = thread_cpu_time()?;
                append_batch(log, batch.clone())?;
                *cpu_time += thread_cpu_time()? - before;
            }
        }
        let [plain_ns, indexed_ns] = cpu_times.map(|time| time.as_nanos() / u128::from(records));
        let log = &logs[1];
        let batch_bytes = ByteSize(log.size_bytes() / records.div_ceil(batch_records));
        println!("{records} records in batches of {batch_bytes}, compression {compression:?}");
        println!("  append: {plain_ns} ns of CPU a record without the index, {indexed_ns} ns with it");
        let (files, bytes) = index_size(&dir.path().join("indexed"))?;
        println!("  log {}, index {} in {files} files", ByteSize(log.size_bytes()), ByteSize(bytes));
        let known_key = |number| key_at(SplitMix64::nth(2, number) % records, records);
        time_lookups(log, "a random record's key", true, known_key)?;
        time_lookups(log, "the key of every tenth record", true, |_| HOT_KEY.to_owned())?;
        time_lookups(log, "a key without a record", false, |number| format!("absent-{number}"))?;
    }
    Ok(())
}

fn open_log(dir: &Path, has_key_index: bool) -> Result<Log> {
    let partition = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(0) };
    Ok(Log::open(Arc::new(OsDisk), dir, partition, LogOptions { has_key_index, ..LogOptions::default() })?.0)
}

fn key_at(offset: u64, records: u64) -> String {
    match offset % 10 {
        0 => HOT_KEY.to_owned(),
        _ => format!("order-{}", SplitMix64::nth(1, offset) % (records / 10)),
    }
}

fn build_batch(offsets: std::ops::Range<u64>, records: u64, compression: Compression) -> Result<NewBatch> {
    let mut builder = BatchBuilder::new(compression);
    for offset in offsets {
        let [id, customer, item] = [3, 4, 5].map(|seed| SplitMix64::nth(seed, offset));
        let value = format!(
            r#"{{"event":"placed","id":"{id:016x}","customer":"{customer:016x}","item":"{item:016x}"}}"#
        );
        builder.push(&Record::new(key_at(offset, records), value), Timestamp(0))?;
    }
    let bytes = builder.finish()?;
    Ok(NewBatch { header: BatchHeader::check(&bytes)?, bytes: bytes[..].into() })
}

fn append_batch(log: &mut Log, batch: NewBatch) -> Result<()> {
    let at = AppendContext {
        leader_epoch: LeaderEpoch(0),
        may_set_back: false,
        now: Timestamp(0),
        high_watermark: log.high_watermark(),
        timestamp_type: TimestampType::CreateTime,
    };
    let mut batches = vec![batch];
    while let Err(refused) = log.append(batches, at) {
        ensure!(matches!(refused.kind, AppendErrorKind::NoSpaceYet), "{:?}", refused.kind);
        batches = refused.batches;
        log.run_jobs(JobOptions { sync: false });
    }
    log.run_jobs(JobOptions { sync: log.unsynced_bytes() >= SYNC_BYTES });
    log.set_high_watermark(log.durable_end());
    Ok(())
}

fn time_lookups(log: &Log, title: &str, is_present: bool, key_of: impl Fn(u64) -> String) -> Result<()> {
    let (reader, mut times) = (log.reader(), Vec::new());
    for key in (0..LOOKUPS).map(key_of) {
        let start = Instant::now();
        let found = reader.last_record_of_key(key.as_bytes(), Offset::MAX)?;
        times.push(start.elapsed());
        ensure!(found.is_some() == is_present, "the wrong result for {key}");
    }
    times.sort_unstable();
    let (median, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    let verdict = if p99 <= LOOKUP_TIME_GOAL { "reached" } else { "MISSED" };
    println!("  latest of {title}: median {median:.1?}, p99 {p99:.1?}   bar {LOOKUP_TIME_GOAL:?} {verdict}");
    Ok(())
}

/// Returns the number and the total length of the index's files.
fn index_size(dir: &Path) -> Result<(u64, u64)> {
    let (mut files, mut bytes) = (0, 0);
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "keys") {
            (files, bytes) = (files + 1, bytes + entry.metadata()?.len());
        }
    }
    Ok((files, bytes))
}

fn thread_cpu_time() -> Result<Duration> {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).context("the thread's processor time")
}
