//! `quire bench consume`, against bare quinn and bare reads. The consumer verifies every checksum and link of the chain.

use anyhow::{Result, ensure};
use quire_benches::bar::Pairs;
use quire_benches::bare_disk;
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::BrokerProcess;
use quire_benches::load::{PreparedLoad, Scenario};
use quire_benches::page_cache::{self, WarmMemory, disk_bytes_read};
use quire_benches::runner::Settings;

pub async fn from_page_cache(settings: &Settings, partitions: u64) -> Result<Pairs> {
    let (quic, bytes) = (BareQuic::start(&Tuning::default()).await?, settings.bytes);
    let (broker, mut load) = fill_topic(settings, partitions).await?;
    let pair = async || {
        let (run, read) = count_disk_reads(broker.pid()?, load.run(&broker)).await?;
        ensure!(read < bytes / 50, "{read} of {bytes} bytes came from the disk: too little memory");
        let bare = quic.transfer(Direction::Down, bytes, partitions).await?;
        Ok((bytes as f64 / run.seconds, bytes as f64 / bare.as_secs_f64()))
    };
    settings.repeat(pair).await
}

pub async fn from_disk(settings: &Settings, partitions: u64) -> Result<Pairs> {
    let (mut broker, mut load) = fill_topic(settings, partitions).await?;
    let bytes = settings.bytes;
    let pair = async || {
        let warm = evict_segments(&mut broker, bytes).await?;
        let (run, read_by_broker) = count_disk_reads(broker.pid()?, load.run(&broker)).await?;
        drop(warm);
        let _warm = evict_segments(&mut broker, bytes).await?;
        let reading = async { Ok(bare_disk::read_all(&broker.segments()?)?) };
        let ((total, took), read_bare) = count_disk_reads(std::process::id(), reading).await?;
        let read = read_by_broker.min(read_bare);
        ensure!(read >= bytes, "only {read} of {bytes} bytes came from the disk");
        Ok((bytes as f64 / run.seconds, total as f64 / took.as_secs_f64()))
    };
    settings.repeat(pair).await
}

async fn fill_topic(settings: &Settings, partitions: u64) -> Result<(BrokerProcess, PreparedLoad)> {
    let count = settings.bytes / 1024;
    let flags = format!("--sync interval --partitions {partitions} --count {count} --warm-up 0");
    let broker = BrokerProcess::start(settings.dir.path()).await?.over_quic();
    let _warm = page_cache::prepare_for_run(settings.bytes).await?;
    let load = PreparedLoad::prepare(&broker, Scenario::Consume, &flags).await?;
    rustix::fs::sync();
    Ok((broker, load))
}

async fn evict_segments(broker: &mut BrokerProcess, bytes: u64) -> Result<WarmMemory> {
    // A restart unmaps the segments. Mapped pages cannot be evicted.
    broker.restart().await?;
    page_cache::drop_all()?;
    page_cache::prepare_for_run(bytes).await
}

/// Returns the result of `work`, and the bytes that process `pid` read from the disk meanwhile.
async fn count_disk_reads<T>(pid: u32, work: impl Future<Output = Result<T>>) -> Result<(T, u64)> {
    let before = disk_bytes_read(pid)?;
    Ok((work.await?, disk_bytes_read(pid)? - before))
}
