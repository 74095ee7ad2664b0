//! Append throughput of one log, its background jobs on the same thread, against bare writes of its batches.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quire_benches::bar::Pairs;
use quire_benches::bare_disk::{AppendWorkload, SyncPolicy};
use quire_benches::runner::Settings;
use quire_benches::{incompressible_bytes, page_cache};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::{LeaderEpoch, PartitionIndex, Timestamp, TopicId, TopicPartition};
use quire_storage::disk::OsDisk;
use quire_storage::{AppendContext, AppendErrorKind, JobOptions, Log, LogOptions, NewBatch};

/// The approximate size of a one-record batch, without the value.
const BATCH_OVERHEAD_BYTES: usize = 75;

pub async fn measure(settings: &Settings, batch_bytes: u64, synced: SyncPolicy, part: f64) -> Result<Pairs> {
    let (count, dir) = (settings.count(batch_bytes, part), settings.dir.path());
    let bytes = count * batch_bytes;
    let (header, batch) = batch_of_len(batch_bytes as usize)?;
    let pair = async || {
        let warm = page_cache::prepare_for_run(bytes).await?;
        let quire = time_appends(dir, header, &batch, count, synced)?;
        drop(warm);
        let _warm = page_cache::prepare_for_run(bytes).await?;
        let bare = AppendWorkload { payload: batch.clone(), count, files: 1, synced }.run(dir)?;
        Ok((bytes as f64 / quire.as_secs_f64(), bytes as f64 / bare.as_secs_f64()))
    };
    settings.repeat(pair).await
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
            log.run_jobs(JobOptions { sync: false });
        }
        if synced == SyncPolicy::Each {
            log.run_jobs(JobOptions { sync: true });
        }
    }
    let took = start.elapsed();
    drop(log);
    std::fs::remove_dir_all(&dir).context("the log's own directory")?;
    Ok(took)
}
