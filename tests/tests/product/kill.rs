//! After kill -9 under load, the log holds exactly the acknowledged records, in order, at their offsets.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_client::NewTopic;
use quire_engine::{Random, SplitMix64};
use quire_tests::chaos::quick_or_usual;
use quire_tests::load::{Load, TOPIC, check, produce, read};
use quire_tests::process::standalone;

const PARTITIONS: u32 = 4;
const ACKNOWLEDGED_BEFORE_KILL_MAX: u64 = 10_000;
const RESUME_TIME_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_records_survive_kills() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let mut broker = standalone(&data, Vec::new()).await?;
    let client = broker.client().await?;
    // Small segments, so that some kills hit a segment roll.
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
    client.admin().create_topic(topic).await?;

    let load = Arc::new(Load::default());
    let producers: Vec<_> =
        (0..PARTITIONS).map(|p| tokio::spawn(produce(client.clone(), p, Arc::clone(&load)))).collect();
    let mut random = SplitMix64::new(0x5eed);
    let mut acknowledged = load.acknowledged.subscribe();
    let kills = quick_or_usual(5, 50);
    for kill in 0..kills {
        // Each process acknowledges at least one record before it is killed.
        let enough = *acknowledged.borrow() + 1 + random.next_u64() % ACKNOWLEDGED_BEFORE_KILL_MAX;
        tokio::time::timeout(RESUME_TIME_MAX, acknowledged.wait_for(|count| *count >= enough))
            .await
            .with_context(|| {
                format!("kill {kill}: nothing was acknowledged any more\n{}", broker.log_tail())
            })??;
        broker.kill()?;
        broker.start()?;
    }
    load.stop.store(true, Ordering::Relaxed);

    let client = broker.client().await?;
    let mut acknowledged = 0;
    for (partition, producer) in (0..PARTITIONS).zip(producers) {
        let account = producer.await??;
        let found = read(&client, partition).await?;
        check(partition, &account, &found).with_context(|| broker.log_tail())?;
        ensure!(account.acknowledged.len() as u64 == account.sent, "every record is acknowledged in the end");
        acknowledged += account.sent;
    }
    println!("{kills} kills, {acknowledged} records acknowledged, none lost");
    broker.terminate().await?;
    Ok(())
}
