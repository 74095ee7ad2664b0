//! Produce throughput of one unthrottled producer with default batching, up to the last acknowledgement.

use std::time::Duration;

use anyhow::Result;
use quire_benches::bare_disk::{AppendWorkload, SyncPolicy};
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::BrokerProcess;
use quire_benches::load::{self, PreparedLoad, Run, Scenario};
use quire_benches::payload::incompressible_bytes;
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::{Unit, format_count};
use quire_benches::{child, page_cache};
use quire_protocol::limits::BATCH_BYTES_TARGET;

#[derive(Debug, Clone)]
struct ProduceCase {
    name: String,
    sync: &'static str,
    record_bytes: usize,
    partitions: u32,
    /// The fraction of `--bytes` that one run writes.
    part: f64,
    baseline: Baseline,
    unit: Unit,
    bar: Goal,
}

/// The bare operation that a benchmark is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Baseline {
    /// The same bytes over bare quinn.
    Quic,
    /// The same bytes to files, with one write and one sync per batch.
    Disk,
    /// The slower of bare quinn and of writes that are synced once a second.
    QuicOrDisk,
}

pub fn measurements() -> Vec<Measurement> {
    let interval = |partitions| ProduceCase {
        name: format!("produce-interval-{partitions}"),
        sync: "interval",
        record_bytes: 1024,
        partitions,
        part: 1.0,
        baseline: Baseline::QuicOrDisk,
        unit: Unit::BytesPerSecond,
        bar: Goal::AtLeastOfBare(0.7),
    };
    let always = |name: &str, record_bytes, part, bar| ProduceCase {
        name: name.to_owned(),
        sync: "always",
        record_bytes,
        partitions: 1,
        part,
        baseline: Baseline::Quic,
        unit: Unit::RecordsPerSecond,
        bar: Goal::AtLeast(bar),
    };
    let large = |partitions| ProduceCase {
        name: format!("produce-always-64k-{partitions}"),
        sync: "always",
        record_bytes: 64 << 10,
        partitions,
        part: 1.0,
        baseline: Baseline::Disk,
        unit: Unit::BytesPerSecond,
        bar: Goal::AtLeastOfBare(0.7),
    };
    [
        interval(1),
        interval(8),
        always("produce-always-1k", 1024, 0.5, 400_000.0),
        always("produce-always-100b", 100, 0.125, 1_500_000.0),
        large(1),
        large(8),
    ]
    .into_iter()
    .map(|produce| Measurement::new([produce.name.clone()], move |settings| produce.measure(settings)))
    .collect()
}

impl ProduceCase {
    fn measure(&self, settings: &Settings) -> Result<Vec<ResultRow>> {
        let count = (settings.bytes as f64 * self.part) as u64 / self.record_bytes as u64;
        let bytes = count * self.record_bytes as u64;
        let mut pairs = Pairs::default();
        let mut runs = Vec::new();
        let mut lower = Vec::new();
        child::runtime(false)?.block_on(async {
            let quic = BareQuic::start(&Tuning::default()).await?;
            for _ in 0..settings.pairs {
                let run = self.run(settings, count).await?;
                let took = Duration::from_secs_f64(run.seconds);
                runs.push(run);
                let (bare, what) = self.run_baseline(settings, &quic, bytes).await?;
                lower.push(what);
                let rate = |took: Duration| match self.unit {
                    Unit::RecordsPerSecond => count as f64 / took.as_secs_f64(),
                    _ => bytes as f64 / took.as_secs_f64(),
                };
                pairs.push(Pair { quire: rate(took), bare: Some(rate(bare)) });
            }
            anyhow::Ok(())
        })?;
        let mut notes = vec![load::format_cpu_costs(&runs)];
        if self.baseline == Baseline::QuicOrDisk {
            notes.push(format!("the lower one was: {}", lower.join(", ")));
        }
        Ok(vec![ResultRow {
            name: self.name.clone(),
            title: self.title(bytes),
            bare: self.baseline_description().to_owned(),
            unit: self.unit,
            pairs,
            bar: self.bar,
            notes,
        }])
    }

    fn title(&self, bytes: u64) -> String {
        format!(
            "produce, sync = {}, records of {}, batches of {}, {}, 1 replica, 1 producer, TLS 1.3 AES-128-GCM, \
             {} a run",
            self.sync,
            bytesize::ByteSize(self.record_bytes as u64),
            bytesize::ByteSize(BATCH_BYTES_TARGET as u64),
            format_count(self.partitions.into(), "partition"),
            bytesize::ByteSize(bytes),
        )
    }

    fn baseline_description(&self) -> &'static str {
        match self.baseline {
            Baseline::Quic => "bare quinn",
            Baseline::Disk => "a write and fdatasync for each batch, a thread a partition",
            Baseline::QuicOrDisk => "the lower of bare quinn and of pwritev with an fdatasync a second",
        }
    }

    async fn run(&self, settings: &Settings, count: u64) -> Result<Run> {
        let ProduceCase { sync, record_bytes, partitions, .. } = self;
        let flags = format!(
            "--sync {sync} --record-size {record_bytes} --partitions {partitions} --count {count} --warm-up 10ms"
        );
        let broker = BrokerProcess::start(settings.dir.path()).await?.over_quic();
        let mut load = PreparedLoad::prepare(&broker, Scenario::Produce, &flags).await?;
        let _warm = page_cache::prepare_for_run(count * self.record_bytes as u64).await?;
        load.run(&broker).await
    }

    /// Runs the baseline, and returns the time and name of its slower operation.
    async fn run_baseline(
        &self,
        settings: &Settings,
        quic: &BareQuic,
        bytes: u64,
    ) -> Result<(Duration, &'static str)> {
        let _warm = page_cache::prepare_for_run(bytes).await?;
        let over_quic = match self.baseline {
            Baseline::Disk => Duration::ZERO,
            _ => quic.transfer(Direction::Up, bytes, u64::from(self.partitions)).await?,
        };
        let synced = match self.baseline {
            Baseline::Quic => return Ok((over_quic, "quinn")),
            Baseline::Disk => SyncPolicy::Each,
            Baseline::QuicOrDisk => SyncPolicy::EverySecond,
        };
        let appends = AppendWorkload {
            payload: incompressible_bytes(BATCH_BYTES_TARGET, 3),
            count: bytes / BATCH_BYTES_TARGET as u64,
            files: self.partitions as usize,
            synced,
        };
        let to_disk = appends.run(settings.dir.path())?;
        Ok(if to_disk > over_quic { (to_disk, "disk") } else { (over_quic, "quinn") })
    }
}
