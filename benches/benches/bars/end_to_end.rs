//! End-to-end latency with `sync = always`, from a record's scheduled send until the consumer receives it.

use std::time::Duration;

use anyhow::Result;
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
/// The baseline writes one millisecond's records at a time.
const BASELINE_PERIOD: Duration = Duration::from_millis(1);
const BASELINE_RECORDS_PER_WRITE: usize = 10;
const BASELINE_FILE_BYTES: u64 = 256 << 20;

pub fn measurements() -> Vec<Measurement> {
    vec![Measurement::new(["end-to-end-p50", "end-to-end-p99"], measure_latency)]
}

fn measure_latency(settings: &Settings) -> Result<Vec<ResultRow>> {
    let runtime = child::runtime(false)?;
    let flags = format!("--rate 10000 --record-size {RECORD_BYTES} {}", settings.time_flags());
    let (mut p50, mut p99) = (Pairs::default(), Pairs::default());
    for _ in 0..settings.pairs {
        let run =
            runtime.block_on(load::run_on_new_broker(settings.dir.path(), Scenario::EndToEnd, &flags))?;
        let (quire, bare) = (load::latency(&run, LatencyKind::EndToEnd)?, run_baseline(settings)?);
        p50.push(Pair::of_micros(quire.p50_us, bare.p50_us));
        p99.push(Pair::of_micros(quire.p99_us, bare.p99_us));
    }
    let row = |name: &str, what, pairs, bar| ResultRow {
        name: name.to_owned(),
        title: format!(
            "{what} from when a record was due until it was consumed, 10,000 records/s, records of {}, sync = always, \
             1 partition, 1 replica, 1 producer, 1 consumer, TLS 1.3 AES-128-GCM, {:?} a run",
            bytesize::ByteSize(RECORD_BYTES as u64),
            settings.time,
        ),
        bare: format!("a write of {BASELINE_RECORDS_PER_WRITE} records and fdatasync each millisecond"),
        unit: Unit::Seconds,
        pairs,
        bar: Goal::Below(bar),
        notes: Vec::new(),
    };
    Ok(vec![row("end-to-end-p50", "median", p50, 1e-3), row("end-to-end-p99", "99 of 100", p99, 5e-3)])
}

fn run_baseline(settings: &Settings) -> Result<Latency> {
    let mut file = PrefilledFile::create(settings.dir.path(), BASELINE_FILE_BYTES)?;
    let payload = incompressible_bytes(RECORD_BYTES * BASELINE_RECORDS_PER_WRITE, 7);
    run_at_fixed_rate(BASELINE_PERIOD, settings.time, || Ok(file.append_synced(&payload)?))
}
