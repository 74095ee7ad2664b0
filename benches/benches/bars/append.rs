//! Append throughput of one log, its background jobs on the same thread, against bare writes of its batches.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quire_benches::bare_disk::{AppendWorkload, SyncPolicy};
use quire_benches::payload::incompressible_bytes;
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::Unit;
use quire_benches::{child, page_cache};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::{LeaderEpoch, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::OsDisk;
use quire_storage::{AppendContext, AppendErrorKind, JobOptions, Log, LogOptions, NewBatch};

const KIB: usize = 1024;
/// The approximate size of a one-record batch, without the value.
const BATCH_OVERHEAD_BYTES: usize = 75;

pub fn measurements() -> Vec<Measurement> {
    let of = |name: &'static str, batch_bytes: usize, synced, part, bar| {
        Measurement::new([name], move |settings| measure(settings, name, batch_bytes, synced, part, bar))
    };
    vec![
        of("append-64k", 64 * KIB, SyncPolicy::No, 1.0, 0.7),
        // A sync of 64 KiB costs nearly as much as one of 1 MiB, so the full size would take too long.
        of("append-64k-synced", 64 * KIB, SyncPolicy::Each, 1.0 / 16.0, 0.8),
        of("append-1m-synced", KIB * KIB, SyncPolicy::Each, 0.5, 0.8),
    ]
}

fn measure(
    settings: &Settings,
    name: &str,
    batch_bytes: usize,
    synced: SyncPolicy,
    part: f64,
    bar: f64,
) -> Result<Vec<ResultRow>> {
    let count = (settings.bytes as f64 * part) as u64 / batch_bytes as u64;
    let bytes = count * batch_bytes as u64;
    let (header, batch) = batch_of_len(batch_bytes)?;
    let runtime = child::runtime(true)?;
    let mut pairs = Pairs::default();
    for _ in 0..settings.pairs {
        let warm = runtime.block_on(page_cache::prepare_for_run(bytes))?;
        let quire = time_appends(settings.dir.path(), header, &batch, count, synced)?;
        drop(warm);
        let warm = runtime.block_on(page_cache::prepare_for_run(bytes))?;
        let bare =
            AppendWorkload { payload: batch.clone(), count, files: 1, synced }.run(settings.dir.path())?;
        drop(warm);
        let rate = |took: Duration| bytes as f64 / took.as_secs_f64();
        pairs.push(Pair { quire: rate(quire), bare: Some(rate(bare)) });
    }
    let (sync, bare) = match synced {
        SyncPolicy::Each => ("a sync each", "pwritev and fdatasync each"),
        _ => ("no sync", "pwritev"),
    };
    Ok(vec![ResultRow {
        name: name.to_owned(),
        title: format!(
            "append, batches of {}, {sync}, 1 log, 1 thread, {} a run",
            bytesize::ByteSize(batch_bytes as u64),
            bytesize::ByteSize(bytes),
        ),
        bare: bare.to_owned(),
        unit: Unit::BytesPerSecond,
        pairs,
        bar: Goal::AtLeastOfBare(bar),
        notes: Vec::new(),
    }])
}

/// Builds a one-record batch of exactly `len` bytes.
fn batch_of_len(len: usize) -> Result<(BatchHeader, Bytes)> {
    let of_value = |value_bytes| {
        let mut builder = BatchBuilder::new(Compression::None);
        let value = incompressible_bytes(value_bytes, 11);
        builder.push(&Record { value: Some(value), ..Record::default() }, Timestamp(0))?;
        anyhow::Ok(builder.finish()?)
    };
    // The overhead varies by a few bytes with the value's length.
    let roughly = len - BATCH_OVERHEAD_BYTES;
    let bytes = of_value(roughly + len - of_value(roughly)?.len())?;
    ensure!(bytes.len() == len, "a batch of {} bytes", bytes.len());
    Ok((BatchHeader::check(&bytes)?, bytes))
}

/// Appends `count` batches to a new log in `dir`, as a shard does but on one thread, and removes the log.
fn time_appends(
    dir: &Path,
    header: BatchHeader,
    bytes: &Bytes,
    count: u64,
    synced: SyncPolicy,
) -> Result<Duration> {
    let partition = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(0) };
    let dir = dir.join("log");
    let (mut log, _) = Log::open(Arc::new(OsDisk), &dir, partition, LogOptions::default())?;
    let start = Instant::now();
    for _ in 0..count {
        // The copy models the buffer in which each batch arrives. Its cost is not only the log's.
        let mut batches = vec![NewBatch { header, bytes: bytes[..].into() }];
        let at = AppendContext {
            leader_epoch: LeaderEpoch(0),
            may_set_back: false,
            now: Timestamp(0),
            high_watermark: log.durable_end(),
            timestamp_type: TimestampType::CreateTime,
        };
        while let Err(refused) = log.append(batches, at) {
            ensure!(matches!(refused.kind, AppendErrorKind::NoSpaceYet), "{:?}", refused.kind);
            batches = refused.batches;
            run_jobs(&mut log, false);
        }
        if synced == SyncPolicy::Each {
            run_jobs(&mut log, true);
        }
    }
    let took = start.elapsed();
    drop(log);
    std::fs::remove_dir_all(&dir).context("the log's own directory")?;
    Ok(took)
}

fn run_jobs(log: &mut Log, sync: bool) {
    while let Some(job) = log.next_job(JobOptions { sync }) {
        log.complete(job.run());
    }
}
