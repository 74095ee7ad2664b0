//! The time until one small synced batch to each of many partitions is acknowledged.

use std::time::{Duration, Instant};

use anyhow::Result;
use quire_benches::bare_disk;
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::child;
use quire_benches::latency::distribution;
use quire_benches::payload::{RecordGenerator, incompressible_bytes};
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::Unit;
use quire_client::{PartitionIndex, Producer};

const BENCHMARK_NAME: &str = "partitions-1000-p99";
const PARTITIONS: usize = 1000;
const RECORD_BYTES: usize = 100;
/// The size on disk of such a record in its own batch.
const FRAME_BYTES: usize = 256;
const BASELINE_THREADS: usize = 16;
const ROUNDS_PER_SECOND: f64 = 20.0;

pub fn measurements() -> Vec<Measurement> {
    vec![Measurement::new([BENCHMARK_NAME], measure_appends)]
}

fn measure_appends(settings: &Settings) -> Result<Vec<ResultRow>> {
    let rounds = (settings.time.as_secs_f64() * ROUNDS_PER_SECOND).ceil() as usize;
    let mut pairs = Pairs::default();
    child::runtime(false)?.block_on(async {
        let broker = BrokerProcess::start(settings.dir.path()).await?;
        let producer = broker.client_with_topic(PARTITIONS as u32).await?.producer().build();
        // Warm up, so that every stream is open and every segment exists.
        time_produce_rounds(&producer, rounds.div_ceil(10)).await?;
        for _ in 0..settings.pairs {
            let quire = distribution(time_produce_rounds(&producer, rounds).await?)?;
            let payload = incompressible_bytes(FRAME_BYTES, 7);
            let dir = settings.dir.path();
            let times = bare_disk::time_flush_rounds(dir, &payload, PARTITIONS, BASELINE_THREADS, rounds)?;
            let bare = distribution(times)?;
            pairs.push(Pair::of_micros(quire.p99_us, bare.p99_us));
        }
        anyhow::Ok(())
    })?;
    Ok(vec![ResultRow {
        name: BENCHMARK_NAME.to_owned(),
        title: format!(
            "99 of 100 rounds of one record of {RECORD_BYTES} B to each of {PARTITIONS} partitions, sync = always, 1 producer, \
             1 replica, TLS 1.3 AES-128-GCM, {rounds} rounds a run",
        ),
        bare: format!(
            "{BASELINE_THREADS} threads that append {FRAME_BYTES} B to each of {PARTITIONS} files and fdatasync it"
        ),
        unit: Unit::Seconds,
        pairs,
        bar: Goal::AtMostOfBare(3.0),
        notes: Vec::new(),
    }])
}

async fn time_produce_rounds(producer: &Producer, rounds: usize) -> Result<Vec<Duration>> {
    let records = RecordGenerator::new(RECORD_BYTES);
    let mut took = Vec::with_capacity(rounds);
    for _ in 0..rounds {
        let start = Instant::now();
        let mut deliveries = Vec::with_capacity(PARTITIONS);
        for partition in 0..PARTITIONS as u32 {
            let record = records.record(partition.into());
            deliveries.push(producer.enqueue_to(TOPIC, PartitionIndex(partition), record).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        took.push(start.elapsed());
    }
    Ok(took)
}
