//! Records per second of a worker pool whose handler does nothing, against the plain loop of a group consumer.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;
use quire_benches::bar::Pairs;
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::load::{PreparedLoad, Scenario};
use quire_benches::runner::Settings;
use quire_client::{Client, GroupConsumerBuilder};

const WORKERS: usize = 32;

pub async fn measure(settings: &Settings, keys: u64) -> Result<Pairs> {
    let count = settings.count(100, 1.0 / 16.0);
    let broker = BrokerProcess::start(settings.dir.path()).await?;
    let flags = format!("--record-size 100 --partitions 8 --keys {keys} --count {count}");
    PreparedLoad::prepare(&broker, Scenario::Consume, &flags).await?;
    let client = Client::connect_with(broker.profile()?).await?;
    let group = |name: String| client.consumer().group(name).topics([TOPIC]);
    let mut pairs = Pairs::new();
    for pair in 0..settings.pairs {
        let quire = measure_pool(group(format!("pool-{pair}")), count).await?;
        let bare = tokio::spawn(measure_plain_loop(group(format!("loop-{pair}")), count)).await??;
        pairs.push((quire, bare));
    }
    Ok(pairs)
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
