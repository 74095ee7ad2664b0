//! `quire bench produce` without a rate, against bare quinn and bare writes.

use anyhow::{Context, Result};
use quire::bench::process::usage_of_process;
use quire_benches::bar::Pairs;
use quire_benches::bare_disk::{AppendWorkload, SyncPolicy};
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::BrokerProcess;
use quire_benches::load::{PreparedLoad, Run, Scenario};
use quire_benches::runner::Settings;
use quire_benches::{incompressible_bytes, page_cache};
use quire_protocol::limits::BATCH_BYTES_TARGET;

/// The baseline is the slower of the network and the disk.
pub async fn sync_interval(settings: &Settings, partitions: u64) -> Result<Pairs> {
    let (quic, bytes) = (BareQuic::start(&Tuning::default()).await?, settings.bytes);
    let flags = format!("--sync interval --partitions {partitions}");
    let pair = async || {
        let quire = produce(settings, 1024, bytes / 1024, &flags).await?.seconds;
        let network = quic.transfer(Direction::Up, bytes, partitions).await?.as_secs_f64();
        let disk = time_writes(settings, partitions, SyncPolicy::EverySecond).await?;
        Ok((bytes as f64 / quire, bytes as f64 / network.max(disk)))
    };
    settings.repeat(pair).await
}

pub async fn small_records(settings: &Settings, record_bytes: u64, part: f64) -> Result<Pairs> {
    let (quic, count) = (BareQuic::start(&Tuning::default()).await?, settings.count(record_bytes, part));
    let pair = async || {
        let quire = produce(settings, record_bytes, count, "").await?.seconds;
        let bare = quic.transfer(Direction::Up, count * record_bytes, 1).await?.as_secs_f64();
        Ok((count as f64 / quire, count as f64 / bare))
    };
    settings.repeat(pair).await
}

pub async fn large_records(settings: &Settings, partitions: u64) -> Result<Pairs> {
    let (record_bytes, flags) = (64 << 10, format!("--partitions {partitions}"));
    let pair = async || {
        let quire = produce(settings, record_bytes, settings.bytes / record_bytes, &flags).await?.seconds;
        let bare = time_writes(settings, partitions, SyncPolicy::Each).await?;
        Ok((settings.bytes as f64 / quire, settings.bytes as f64 / bare))
    };
    settings.repeat(pair).await
}

/// Both sides encrypt and send the same values. The difference is batching, checksums, acknowledgements, and the
/// generation and timing of each record.
pub async fn client_cpu(settings: &Settings, record_bytes: u64, part: f64) -> Result<Pairs> {
    let (quic, count) = (BareQuic::start(&Tuning::default()).await?, settings.count(record_bytes, part));
    let usage = || usage_of_process(std::process::id()).context("this process's CPU time is unknown");
    let pair = async || {
        let quire = produce(settings, record_bytes, count, "").await?.client.cpu_seconds;
        let before = usage()?.cpu_seconds;
        quic.transfer(Direction::Up, count * record_bytes, 1).await?;
        let bare = usage()?.cpu_seconds - before;
        Ok((quire * 1e6 / count as f64, bare * 1e6 / count as f64))
    };
    settings.repeat(pair).await
}

async fn produce(settings: &Settings, record_bytes: u64, count: u64, flags: &str) -> Result<Run> {
    let flags = format!("{flags} --record-size {record_bytes} --count {count} --warm-up 10ms");
    let broker = BrokerProcess::start(settings.dir.path()).await?.over_quic();
    let mut load = PreparedLoad::prepare(&broker, Scenario::Produce, &flags).await?;
    let _warm = page_cache::prepare_for_run(count * record_bytes).await?;
    load.run(&broker).await
}

/// Returns the seconds that it takes to write a run's bytes to `files` files, one batch at a time.
async fn time_writes(settings: &Settings, files: u64, synced: SyncPolicy) -> Result<f64> {
    let _warm = page_cache::prepare_for_run(settings.bytes).await?;
    let payload = incompressible_bytes(BATCH_BYTES_TARGET, 3);
    let count = settings.bytes / BATCH_BYTES_TARGET as u64;
    let writes = AppendWorkload { payload, count, files: files as usize, synced };
    Ok(writes.run(settings.dir.path())?.as_secs_f64())
}
