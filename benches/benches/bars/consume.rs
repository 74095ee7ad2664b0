//! Consume: one consumer from the beginning to the end, every checksum and chain link verified.

use anyhow::{Result, ensure};
use quire_benches::bare_disk;
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::BrokerProcess;
use quire_benches::child;
use quire_benches::load::{self, Load, Run, Scenario};
use quire_benches::page_cache::{self, WarmMemory};
use quire_benches::row::{Bar, Row};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::{Unit, counted};

const RECORD_BYTES: u64 = 1024;

/// Where the records are when they are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lying {
    InThePageCache,
    OnTheDisk,
}

pub fn measurements() -> Vec<Measurement> {
    let of = |lying, partitions: u32| {
        let name = match lying {
            Lying::InThePageCache => format!("consume-resident-{partitions}"),
            Lying::OnTheDisk => format!("consume-cold-{partitions}"),
        };
        Measurement::new([name.clone()], move |settings| measure(settings, &name, lying, partitions))
    };
    vec![
        of(Lying::InThePageCache, 1),
        of(Lying::InThePageCache, 8),
        of(Lying::OnTheDisk, 1),
        of(Lying::OnTheDisk, 8),
    ]
}

fn measure(settings: &Settings, name: &str, lying: Lying, partitions: u32) -> Result<Vec<Row>> {
    let count = settings.bytes / RECORD_BYTES;
    let bytes = count * RECORD_BYTES;
    let mut pairs = Pairs::default();
    let mut runs = Vec::new();
    child::runtime(false)?.block_on(async {
        let quic = BareQuic::start(&Tuning::default()).await?;
        let mut broker = BrokerProcess::start(settings.dir.path()).await?;
        let mut load = fill(&broker, partitions, count).await?;
        for _ in 0..settings.pairs {
            if lying == Lying::OnTheDisk {
                // A broker that has just started has no segment mapped, which would keep it in memory.
                broker.restart().await?;
            }
            let run = run(&broker, &mut load, bytes, lying).await?;
            let quire = bytes as f64 / run.seconds;
            runs.push(run);
            let bare = match lying {
                Lying::InThePageCache => {
                    let took = quic.transfer(Direction::Down, bytes, u64::from(partitions)).await?;
                    bytes as f64 / took.as_secs_f64()
                }
                Lying::OnTheDisk => {
                    broker.restart().await?;
                    read_bare(&broker, bytes).await?
                }
            };
            pairs.push(Pair { quire, bare: Some(bare) });
        }
        anyhow::Ok(())
    })?;
    let (lies, bare, bar) = match lying {
        Lying::InThePageCache => ("resident", "bare quinn", 0.75),
        Lying::OnTheDisk => ("cold", "sequential reads of 1 MiB of the same segment files, as cold", 0.7),
    };
    Ok(vec![Row {
        name: name.to_owned(),
        title: format!(
            "consume, {lies}, verified, records of {}, {}, 1 replica, 1 consumer, \
             TLS 1.3 AES-128-GCM, {} a run",
            bytesize::ByteSize(RECORD_BYTES),
            counted(partitions.into(), "partition"),
            bytesize::ByteSize(bytes),
        ),
        bare: bare.to_owned(),
        unit: Unit::BytesPerSecond,
        pairs,
        bar: Bar::AtLeastOfBare(bar),
        notes: vec![load::costs(&runs)],
    }])
}

async fn fill(broker: &BrokerProcess, partitions: u32, count: u64) -> Result<Load> {
    let flags = format!(
        "--sync interval --record-size {RECORD_BYTES} --partitions {partitions} --count {count} --warm-up 0"
    );
    let _warm = page_cache::settle(count * RECORD_BYTES).await?;
    let load = Load::prepare(broker, Scenario::Consume, &flags).await?;
    rustix::fs::sync();
    Ok(load)
}

async fn run(broker: &BrokerProcess, load: &mut Load, bytes: u64, lying: Lying) -> Result<Run> {
    let _warm = make_cold_if(lying, bytes).await?;
    let read_before = page_cache::read_from_disk(broker.pid()?)?;
    let run = load.run(broker).await?;
    let read = page_cache::read_from_disk(broker.pid()?)? - read_before;
    match lying {
        Lying::InThePageCache => {
            ensure!(read < bytes / 50, "{read} of {bytes} bytes came from the disk: too little memory");
        }
        Lying::OnTheDisk => ensure!(read >= bytes, "only {read} of {bytes} bytes came from the disk"),
    }
    Ok(run)
}

async fn read_bare(broker: &BrokerProcess, bytes: u64) -> Result<f64> {
    let segments = broker.segments()?;
    let _warm = make_cold_if(Lying::OnTheDisk, bytes).await?;
    let read_before = page_cache::read_from_disk(std::process::id())?;
    let (total, took) = bare_disk::read_all(&segments)?;
    let read = page_cache::read_from_disk(std::process::id())? - read_before;
    ensure!(read >= bytes, "only {read} of {bytes} bytes came from the disk");
    Ok(total as f64 / took.as_secs_f64())
}

/// For what is to lie on the disk: nothing in the page cache, and memory for it at hand.
async fn make_cold_if(lying: Lying, bytes: u64) -> Result<Option<WarmMemory>> {
    if lying == Lying::InThePageCache {
        return Ok(None);
    }
    page_cache::drop_all()?;
    Ok(Some(page_cache::settle(bytes).await?))
}
