//! Producers with one synced record in flight each, like services that wait for every acknowledgement.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire_benches::bare_disk::PrefilledFile;
use quire_benches::child;
use quire_benches::latency::run_at_fixed_rate;
use quire_benches::load::{self, Latency, LatencyKind, Scenario};
use quire_benches::payload::incompressible_bytes;
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::Unit;

const RECORD_BYTES: usize = 1024;
const SEND_INTERVAL: Duration = Duration::from_millis(1);
/// Large enough for the records of any run, framing included.
const BASELINE_FILE_BYTES: u64 = 512 << 20;

pub fn measurements() -> Vec<Measurement> {
    let together = |producers: usize, bar| {
        let name = format!("lone-{producers}");
        Measurement::new([name.clone()], move |settings| measure_concurrent(settings, &name, producers, bar))
    };
    vec![
        Measurement::new(["lone-p50", "lone-p99"], measure_one_producer),
        together(16, 20_000.0),
        together(64, 35_000.0),
    ]
}

fn measure_one_producer(settings: &Settings) -> Result<Vec<ResultRow>> {
    let runtime = child::runtime(false)?;
    let flags = format!("--rate 1000 --in-flight 1 --record-size {RECORD_BYTES} {}", settings.time_flags());
    let (mut p50, mut p99) = (Pairs::default(), Pairs::default());
    for _ in 0..settings.pairs {
        let run =
            runtime.block_on(load::run_on_new_broker(settings.dir.path(), Scenario::Produce, &flags))?;
        let (quire, bare) = (load::latency(&run, LatencyKind::Acknowledgement)?, baseline_latency(settings)?);
        p50.push(Pair::of_micros(quire.p50_us, bare.p50_us));
        p99.push(Pair::of_micros(quire.p99_us, bare.p99_us));
    }
    let row = |name: &str, what, pairs, above| ResultRow {
        name: name.to_owned(),
        title: format!(
            "{what} of one record in flight, 1,000 records/s, from when each was due, records of {}, sync = always, \
             1 partition, 1 replica, TLS 1.3 AES-128-GCM, {:?} a run",
            bytesize::ByteSize(RECORD_BYTES as u64),
            settings.time,
        ),
        bare: "a write and fdatasync over blocks already written, at the same pace".to_owned(),
        unit: Unit::Seconds,
        pairs,
        bar: Goal::AtMostAboveBare(above),
        notes: Vec::new(),
    };
    Ok(vec![row("lone-p50", "median", p50, 0.15e-3), row("lone-p99", "99 of 100", p99, 1e-3)])
}

fn baseline_latency(settings: &Settings) -> Result<Latency> {
    let mut file = PrefilledFile::create(settings.dir.path(), BASELINE_FILE_BYTES / 16)?;
    let payload = incompressible_bytes(RECORD_BYTES, 7);
    let mut append = || Ok(file.append_synced(&payload)?);
    run_at_fixed_rate(SEND_INTERVAL, settings.time / 20, &mut append)?;
    run_at_fixed_rate(SEND_INTERVAL, settings.time, append)
}

fn measure_concurrent(settings: &Settings, name: &str, producers: usize, bar: f64) -> Result<Vec<ResultRow>> {
    let runtime = child::runtime(false)?;
    let flags = format!(
        "--producers {producers} --in-flight 1 --record-size {RECORD_BYTES} {}",
        settings.time_flags()
    );
    let mut pairs = Pairs::default();
    for _ in 0..settings.pairs {
        let run =
            runtime.block_on(load::run_on_new_broker(settings.dir.path(), Scenario::Produce, &flags))?;
        let quire = run.produced.context("it produces")?.records_per_second;
        pairs.push(Pair { quire, bare: Some(baseline_throughput(settings, producers)?) });
    }
    Ok(vec![ResultRow {
        name: name.to_owned(),
        title: format!(
            "{producers} producers with one record in flight each, records of {}, sync = always, 1 partition, 1 replica, \
             a connection each, TLS 1.3 AES-128-GCM, {:?} a run",
            bytesize::ByteSize(RECORD_BYTES as u64),
            settings.time,
        ),
        bare: format!("{producers} records to a write and fdatasync, over blocks already written"),
        unit: Unit::RecordsPerSecond,
        pairs,
        bar: Goal::AtLeast(bar),
        notes: Vec::new(),
    }])
}

fn baseline_throughput(settings: &Settings, producers: usize) -> Result<f64> {
    let mut file = PrefilledFile::create(settings.dir.path(), BASELINE_FILE_BYTES)?;
    let payload = incompressible_bytes(RECORD_BYTES * producers, 7);
    let start = Instant::now();
    let mut sent = 0;
    while start.elapsed() < settings.time {
        file.append_synced(&payload)?;
        sent += producers;
    }
    Ok(sent as f64 / start.elapsed().as_secs_f64())
}
