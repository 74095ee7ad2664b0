//! Throughput of one consumer that reads a whole topic and verifies every checksum and hash chain link.

use anyhow::{Result, ensure};
use quire_benches::bare_disk;
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::BrokerProcess;
use quire_benches::child;
use quire_benches::load::{self, PreparedLoad, Run, Scenario};
use quire_benches::page_cache::{self, WarmMemory};
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::{Unit, format_count};

const RECORD_BYTES: u64 = 1024;

/// Where the records are when they are fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Residency {
    PageCache,
    Disk,
}

pub fn measurements() -> Vec<Measurement> {
    let of = |residency, partitions: u32| {
        let name = match residency {
            Residency::PageCache => format!("consume-resident-{partitions}"),
            Residency::Disk => format!("consume-cold-{partitions}"),
        };
        Measurement::new([name.clone()], move |settings| measure(settings, &name, residency, partitions))
    };
    vec![
        of(Residency::PageCache, 1),
        of(Residency::PageCache, 8),
        of(Residency::Disk, 1),
        of(Residency::Disk, 8),
    ]
}

fn measure(settings: &Settings, name: &str, residency: Residency, partitions: u32) -> Result<Vec<ResultRow>> {
    let count = settings.bytes / RECORD_BYTES;
    let bytes = count * RECORD_BYTES;
    let mut pairs = Pairs::default();
    let mut runs = Vec::new();
    child::runtime(false)?.block_on(async {
        let quic = BareQuic::start(&Tuning::default()).await?;
        let mut broker = BrokerProcess::start(settings.dir.path()).await?.over_quic();
        let mut load = fill_topic(&broker, partitions, count).await?;
        for _ in 0..settings.pairs {
            if residency == Residency::Disk {
                // A restart unmaps the segments. Mapped pages cannot be evicted.
                broker.restart().await?;
            }
            let run = run_consumer(&broker, &mut load, bytes, residency).await?;
            let quire = bytes as f64 / run.seconds;
            runs.push(run);
            let bare = match residency {
                Residency::PageCache => {
                    let took = quic.transfer(Direction::Down, bytes, u64::from(partitions)).await?;
                    bytes as f64 / took.as_secs_f64()
                }
                Residency::Disk => {
                    broker.restart().await?;
                    read_baseline(&broker, bytes).await?
                }
            };
            pairs.push(Pair { quire, bare: Some(bare) });
        }
        anyhow::Ok(())
    })?;
    let (label, bare, bar) = match residency {
        Residency::PageCache => ("resident", "bare quinn", 0.75),
        Residency::Disk => ("cold", "sequential reads of 1 MiB of the same segment files, as cold", 0.7),
    };
    Ok(vec![ResultRow {
        name: name.to_owned(),
        title: format!(
            "consume, {label}, verified, records of {}, {}, 1 replica, 1 consumer, \
             TLS 1.3 AES-128-GCM, {} a run",
            bytesize::ByteSize(RECORD_BYTES),
            format_count(partitions.into(), "partition"),
            bytesize::ByteSize(bytes),
        ),
        bare: bare.to_owned(),
        unit: Unit::BytesPerSecond,
        pairs,
        bar: Goal::AtLeastOfBare(bar),
        notes: vec![load::format_cpu_costs(&runs)],
    }])
}

async fn fill_topic(broker: &BrokerProcess, partitions: u32, count: u64) -> Result<PreparedLoad> {
    let flags = format!(
        "--sync interval --record-size {RECORD_BYTES} --partitions {partitions} --count {count} --warm-up 0"
    );
    let _warm = page_cache::prepare_for_run(count * RECORD_BYTES).await?;
    let load = PreparedLoad::prepare(broker, Scenario::Consume, &flags).await?;
    rustix::fs::sync();
    Ok(load)
}

async fn run_consumer(
    broker: &BrokerProcess,
    load: &mut PreparedLoad,
    bytes: u64,
    residency: Residency,
) -> Result<Run> {
    let _warm = make_cold_if(residency, bytes).await?;
    let read_before = page_cache::disk_bytes_read(broker.pid()?)?;
    let run = load.run(broker).await?;
    let read = page_cache::disk_bytes_read(broker.pid()?)? - read_before;
    match residency {
        Residency::PageCache => {
            ensure!(read < bytes / 50, "{read} of {bytes} bytes came from the disk: too little memory");
        }
        Residency::Disk => ensure!(read >= bytes, "only {read} of {bytes} bytes came from the disk"),
    }
    Ok(run)
}

async fn read_baseline(broker: &BrokerProcess, bytes: u64) -> Result<f64> {
    let segments = broker.segments()?;
    let _warm = make_cold_if(Residency::Disk, bytes).await?;
    let read_before = page_cache::disk_bytes_read(std::process::id())?;
    let (total, took) = bare_disk::read_all(&segments)?;
    let read = page_cache::disk_bytes_read(std::process::id())? - read_before;
    ensure!(read >= bytes, "only {read} of {bytes} bytes came from the disk");
    Ok(total as f64 / took.as_secs_f64())
}

/// For a cold read, drops the page cache and pre-faults memory for it.
async fn make_cold_if(residency: Residency, bytes: u64) -> Result<Option<WarmMemory>> {
    if residency == Residency::PageCache {
        return Ok(None);
    }
    page_cache::drop_all()?;
    Ok(Some(page_cache::prepare_for_run(bytes).await?))
}
