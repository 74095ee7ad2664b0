//! Loads that the latency of a sync bounds, against bare writes with a sync each.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire::bench::figure::latency_of;
use quire_benches::bar::Pairs;
use quire_benches::bare_disk::{self, PrefilledFile};
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::incompressible_bytes;
use quire_benches::latency::{distribution, run_at_fixed_rate};
use quire_benches::load::{Latency, LatencyKind, PreparedLoad, Run, Scenario};
use quire_benches::runner::Settings;
use quire_client::{Client, NewTopic, PartitionIndex, Producer, Record};

type Percentile = fn(&Latency) -> f64;
pub const P50: Percentile = |latency| latency.p50_us;
pub const P99: Percentile = |latency| latency.p99_us;

/// The default of `--record-size`.
const RECORD_BYTES: usize = 1024;

pub async fn one_in_flight(settings: &Settings, percentile: Percentile) -> Result<Pairs> {
    let pair = async || {
        let run = run_load(settings, Scenario::Produce, "--rate 1000 --in-flight 1").await?;
        let quire = latency_of(&run, LatencyKind::Acknowledgement).context("no record was acknowledged")?;
        Ok((percentile(quire), percentile(&sync_each_millisecond(settings, 1)?)))
    };
    settings.repeat(pair).await
}

pub async fn end_to_end(settings: &Settings, percentile: Percentile) -> Result<Pairs> {
    let pair = async || {
        let run = run_load(settings, Scenario::EndToEnd, "--rate 10000").await?;
        let quire = latency_of(&run, LatencyKind::EndToEnd).context("no record was consumed")?;
        Ok((percentile(quire), percentile(&sync_each_millisecond(settings, 10)?)))
    };
    settings.repeat(pair).await
}

/// Each producer has one record in flight, like a service that waits for every acknowledgement.
pub async fn waiting_producers(settings: &Settings, producers: usize) -> Result<Pairs> {
    let flags = format!("--producers {producers} --in-flight 1");
    let payload = incompressible_bytes(RECORD_BYTES * producers, 7);
    let pair = async || {
        let run = run_load(settings, Scenario::Produce, &flags).await?;
        let quire = run.produced.context("no record was acknowledged")?.records_per_second;
        let mut file = PrefilledFile::create(settings.dir.path(), 512 << 20)?;
        let (start, mut written) = (Instant::now(), 0);
        while start.elapsed() < settings.time {
            file.append_synced(&payload)?;
            written += producers;
        }
        Ok((quire, written as f64 / start.elapsed().as_secs_f64()))
    };
    settings.repeat(pair).await
}

pub async fn many_partitions(settings: &Settings, partitions: usize) -> Result<Pairs> {
    /// The size on disk of a record of 100 bytes in its own batch.
    const FRAME_BYTES: usize = 256;
    const THREADS: usize = 16;
    const ROUNDS_PER_SECOND: f64 = 20.0;
    let rounds = (settings.time.as_secs_f64() * ROUNDS_PER_SECOND).ceil() as usize;
    let payload = incompressible_bytes(FRAME_BYTES, 7);
    let broker = BrokerProcess::start(settings.dir.path()).await?;
    let client = Client::connect_with(broker.profile()?).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(partitions as u32)).await?;
    let producer = client.producer().build();
    // Warm up, so that every stream is open and every segment exists.
    time_rounds(&producer, partitions, rounds.div_ceil(10)).await?;
    let pair = async || {
        let quire = time_rounds(&producer, partitions, rounds).await?;
        let bare = bare_disk::time_flush_rounds(settings.dir.path(), &payload, partitions, THREADS, rounds)?;
        Ok((quire.p99_us, distribution(bare)?.p99_us))
    };
    settings.repeat(pair).await
}

/// Times rounds of exactly one record to each partition. `quire bench` cannot, because it leaves the choice to the partitioner.
async fn time_rounds(producer: &Producer, partitions: usize, rounds: usize) -> Result<Latency> {
    let record = Record { value: Some(incompressible_bytes(100, 5)), ..Record::default() };
    let mut times = Vec::with_capacity(rounds);
    for _ in 0..rounds {
        let (start, mut deliveries) = (Instant::now(), Vec::with_capacity(partitions));
        for partition in 0..partitions as u32 {
            deliveries.push(producer.enqueue_to(TOPIC, PartitionIndex(partition), record.clone()).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        times.push(start.elapsed());
    }
    distribution(times)
}

async fn run_load(settings: &Settings, scenario: Scenario, flags: &str) -> Result<Run> {
    let millis = settings.time.as_millis();
    let flags = format!("{flags} --duration {millis}ms --warm-up {}ms", millis / 10);
    let broker = BrokerProcess::start(settings.dir.path()).await?;
    PreparedLoad::prepare(&broker, scenario, &flags).await?.run(&broker).await
}

fn sync_each_millisecond(settings: &Settings, records: usize) -> Result<Latency> {
    let (period, payload) = (Duration::from_millis(1), incompressible_bytes(RECORD_BYTES * records, 7));
    // The file has room for the warm-up too.
    let file_bytes = 2 * settings.time.as_millis() as u64 * payload.len() as u64;
    let mut file = PrefilledFile::create(settings.dir.path(), file_bytes)?;
    let mut append = || Ok(file.append_synced(&payload)?);
    run_at_fixed_rate(period, settings.time / 20, &mut append)?;
    run_at_fixed_rate(period, settings.time, append)
}
