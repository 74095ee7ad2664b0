//! After kill -9 under load, the log holds exactly the acknowledged records, in order, at their offsets.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use quire_client::NewTopic;
use quire_engine::{Random, SplitMix64};
use quire_tests::chaos::quick_or_chaos_rounds;
use quire_tests::load::{ProducerControl, TOPIC, check_acked_records, read_partition};
use quire_tests::process::start_standalone;

const PARTITIONS: u32 = 4;
const ACKNOWLEDGED_BEFORE_KILL_MAX: u64 = 10_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_records_survive_kills() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let mut broker = start_standalone(&data, Vec::new()).await?;
    let client = broker.client().await?;
    // Small segments, so that some kills hit a segment roll.
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "1048576");
    client.admin().create_topic(topic).await?;

    let (load, producers) = ProducerControl::start(&client, PARTITIONS);
    let mut random = SplitMix64::new(0x5eed);
    let kills = quick_or_chaos_rounds(5, 50);
    for kill in 0..kills {
        // Each process acknowledges at least one record before it is killed.
        let more = 1 + random.next_u64() % ACKNOWLEDGED_BEFORE_KILL_MAX;
        load.wait_for(more).await.with_context(|| format!("kill {kill}\n{}", broker.log_tail()))?;
        broker.kill()?;
        broker.start()?;
    }
    load.stop.store(true, Ordering::Relaxed);

    let client = broker.client().await?;
    let mut acknowledged = 0;
    for (partition, producer) in (0..PARTITIONS).zip(producers) {
        let account = producer.await??;
        let found = read_partition(&client, partition).await?;
        check_acked_records(partition, &account, &found).with_context(|| broker.log_tail())?;
        ensure!(account.acknowledged.len() as u64 == account.sent, "every record is acknowledged in the end");
        acknowledged += account.sent;
    }
    println!("{kills} kills, {acknowledged} records acknowledged, none lost");
    broker.terminate().await?;
    Ok(())
}
