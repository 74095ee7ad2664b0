//! Records per second of a worker pool whose handler does nothing, against the plain loop of a group consumer.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::child;
use quire_benches::payload::RecordGenerator;
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::{Unit, format_count};
use quire_client::{GroupConsumerBuilder, Record};

const RECORD_BYTES: u64 = 100;
const PARTITIONS: u32 = 8;
const WORKERS: usize = 32;

pub fn measurements() -> Vec<Measurement> {
    let with_keys = |name: &'static str, keys: u64| {
        Measurement::new([name], move |settings| measure(settings, name, keys))
    };
    vec![with_keys("worker-pool-many-keys", 100_000), with_keys("worker-pool-one-key", 1)]
}

fn measure(settings: &Settings, name: &str, keys: u64) -> Result<Vec<ResultRow>> {
    let count = settings.bytes / 16 / RECORD_BYTES;
    let mut pairs = Pairs::default();
    child::runtime(false)?.block_on(async {
        let broker = BrokerProcess::start(settings.dir.path()).await?;
        let client = broker.client_with_topic(PARTITIONS).await?;
        let (producer, records) = (client.producer().build(), RecordGenerator::new(RECORD_BYTES as usize));
        for number in 0..count {
            let key = Some(format!("customer-{}", number % keys).into());
            let _delivery = producer.enqueue(TOPIC, Record { key, ..records.record(number) }).await?;
        }
        producer.close().await?;
        let group = |name: String| client.consumer().group(name).topics([TOPIC]);
        for pair in 0..settings.pairs {
            let quire = measure_pool(group(format!("pool-{pair}")), count).await?;
            let bare = tokio::spawn(measure_plain_loop(group(format!("loop-{pair}")), count)).await??;
            pairs.push(Pair { quire, bare: Some(bare) });
        }
        anyhow::Ok(())
    })?;
    Ok(vec![ResultRow {
        name: name.to_owned(),
        title: format!(
            "worker pool, {WORKERS} workers, a handler that does nothing, records of {RECORD_BYTES} B, {}, {PARTITIONS} partitions, \
             {count} records a run",
            format_count(keys, "key")
        ),
        bare: "the plain loop of a group consumer".to_owned(),
        unit: Unit::RecordsPerSecond,
        pairs,
        bar: Goal::AtLeastOfBare(0.5),
        notes: Vec::new(),
    }])
}

/// Both sides are timed from the first assignment on, so that joining the group does not count.
fn with_start_time(group: GroupConsumerBuilder) -> (GroupConsumerBuilder, impl Fn(u64) -> f64) {
    let started = Arc::new(OnceLock::new());
    let assigned = Arc::clone(&started);
    let group = group.on_assigned(move |_| _ = assigned.set(Instant::now()));
    (group, move |count| count as f64 / started.wait().elapsed().as_secs_f64())
}

async fn measure_pool(group: GroupConsumerBuilder, count: u64) -> Result<f64> {
    let (group, records_per_second) = with_start_time(group);
    let pool = group.workers(WORKERS).start(async |_| Ok(())).await?;
    let (handle, mut rate) = (pool.handle(), 0.0);
    let finished = async {
        while handle.stats().processed < count {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        rate = records_per_second(count);
    };
    pool.run_until(finished).await?;
    Ok(rate)
}

async fn measure_plain_loop(group: GroupConsumerBuilder, count: u64) -> Result<f64> {
    let (group, records_per_second) = with_start_time(group);
    let mut consumer = group.start().await?;
    for _ in 0..count {
        std::hint::black_box(consumer.next().await?);
    }
    let rate = records_per_second(count);
    consumer.leave().await?;
    Ok(rate)
}
