//! Brokers with a wrong wall clock, set by libfaketime.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, NewTopic, Offset, PartitionIndex, Record};
use quire_tests::load::{ProducerControl, TOPIC};
use quire_tests::process::{FakeClock, quire_binary, start_standalone};
use tokio::time::{sleep, timeout};

use crate::support::{TIMEOUT, describe_partitions, until, verify_produced};

/// A topic whose only replica is on the broker with the wrong clock.
const UNREPLICATED_TOPIC: &str = "lone";
/// Like [`UNREPLICATED_TOPIC`], with a `retention.bytes` of about one record.
const SMALL_TOPIC: &str = "small";
const PARTITIONS: u32 = 2;
/// Minimum number of acknowledged records across all partitions.
const ACKNOWLEDGED_MIN: u64 = 5_000;
/// Covers one retention check, which runs every ten seconds.
const RETENTION_CHECK_WAIT: Duration = Duration::from_secs(12);
const SKEWED_BROKER: BrokerId = BrokerId(2);
const TEN_DAYS_MS: i64 = 10 * 24 * 3600 * 1000;

async fn count_led_partitions(client: &Client) -> Result<usize> {
    Ok(describe_partitions(client).await?.iter().filter(|found| found.leader == Some(SKEWED_BROKER)).count())
}

async fn clock_skew_ms(client: &Client) -> Result<Option<i64>> {
    let report = client.admin().cluster_report().await?;
    let wrong_clocks = &report.wrong_clocks;
    ensure!(wrong_clocks.iter().all(|wrong| wrong.broker == SKEWED_BROKER), "{wrong_clocks:?}");
    Ok(report.wrong_clocks.first().map(|wrong| wrong.ahead_ms))
}

async fn unreplicated_log_start(client: &Client) -> Result<Offset> {
    let described = client.admin().describe_topic(UNREPLICATED_TOPIC).await?;
    Ok(described.partitions.first().context("it has a partition")?.log_start)
}

/// The broker deletes nothing by age, gives up leadership, and leads again once its clock is right.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs libfaketime"]
async fn clock_ten_days_ahead_loses_no_record() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = FakeClock::new(folder.path())?;
    let mut setup = ClusterSetup::new(&quire_binary()?, folder.path(), 3);
    setup.wrappers.insert(SKEWED_BROKER, clock.command_prefix());
    let mut cluster = Cluster::start(setup).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    let kept =
        |name: &str| NewTopic::new(name).config("retention.ms", "3600000").config("segment.bytes", "65536");
    let topic = kept(TOPIC).partitions(PARTITIONS).replicas(3).config("min.insync.replicas", "2");
    client.admin().create_topic(topic).await?;
    client.admin().create_topic(kept(UNREPLICATED_TOPIC).partitions(1).replicas(1)).await?;
    let small = kept(SMALL_TOPIC).partitions(1).replicas(1).config("retention.bytes", "65536");
    client.admin().create_topic(small).await?;
    for lone in [UNREPLICATED_TOPIC, SMALL_TOPIC] {
        client.admin().reassign(lone, PartitionIndex(0), Some(&[SKEWED_BROKER])).await?;
    }
    for partition in 0..PARTITIONS {
        let replicas = [SKEWED_BROKER, BrokerId(1), BrokerId(3)];
        client.admin().reassign(TOPIC, PartitionIndex(partition), Some(&replicas)).await?;
    }
    until("it has its partitions", async || {
        client.admin().elect_preferred_leaders(Some(TOPIC)).await?;
        let mut lone = client.admin().describe_topic(UNREPLICATED_TOPIC).await?.partitions;
        lone.extend(client.admin().describe_topic(SMALL_TOPIC).await?.partitions);
        let is_alone =
            lone.iter().all(|found| found.replicas == [SKEWED_BROKER] && found.leader == Some(SKEWED_BROKER));
        Ok(is_alone && count_led_partitions(&client).await? == PARTITIONS as usize)
    })
    .await?;

    let (load, producers) = ProducerControl::start(&client, PARTITIONS);
    let mut acknowledged = load.acknowledged.subscribe();
    let producer = client.producer().build();
    // Each record gets its own segment.
    let record = || Record { value: Some(vec![7; 60_000].into()), ..Record::default() };
    for _ in 0..3 {
        producer.send(UNREPLICATED_TOPIC, record()).await?;
        producer.send(SMALL_TOPIC, record()).await?;
    }
    timeout(TIMEOUT, acknowledged.wait_for(|count| *count >= ACKNOWLEDGED_MIN / 2)).await??;

    // The clock jumps while the broker leads.
    clock.set_offset(10 * 24 * 3600)?;
    until("the wrong clock is not reported", async || {
        Ok(clock_skew_ms(&client).await?.is_some_and(|ahead| (ahead - TEN_DAYS_MS).abs() < 30_000))
    })
    .await?;
    until("it still leads", async || Ok(count_led_partitions(&client).await? == 0)).await?;
    // Sleeps, because there is no event for a deletion that does not happen.
    sleep(RETENTION_CHECK_WAIT).await;
    ensure!(unreplicated_log_start(&client).await? == Offset(0), "records were deleted for a wrong clock");
    let node = cluster.node(SKEWED_BROKER).context("it runs")?;
    ensure!(
        node.metric("quire_clock_wrong_by_seconds").await? > 800_000.0,
        "the metric does not show the clock"
    );
    let log = std::fs::read_to_string(node.log())?;
    ensure!(
        log.contains("wall clock differs from the other brokers' clocks"),
        "the log does not name the clock"
    );
    // Size-based retention ignores the clock, and logs what it deleted.
    let deletion = log.lines().find(|line| line.contains("records were deleted"));
    let deletion = deletion.context("nothing was deleted, or the log does not say so")?;
    for part in [&format!("partition={SMALL_TOPIC}-0"), "from=0", "to=", "size"] {
        ensure!(deletion.contains(part), "{part} is missing in: {deletion}");
    }

    // The broker starts with the wrong clock.
    let node = cluster.node(SKEWED_BROKER).context("it runs")?;
    node.kill()?;
    node.start()?;
    node.wait_ready().await?;
    load.wait_for(ACKNOWLEDGED_MIN / 2).await?;
    sleep(RETENTION_CHECK_WAIT).await;
    let log_start = unreplicated_log_start(&client).await?;
    ensure!(log_start == Offset(0), "records were deleted for a clock wrong from the start");
    ensure!(count_led_partitions(&client).await? == 0, "it leads again with a wrong clock");

    clock.set_offset(0)?;
    until("the corrected clock is still reported", async || Ok(clock_skew_ms(&client).await?.is_none()))
        .await?;
    until("it does not lead again", async || {
        client.admin().elect_preferred_leaders(Some(TOPIC)).await?;
        Ok(count_led_partitions(&client).await? == PARTITIONS as usize)
    })
    .await?;
    let appended = producer.send(UNREPLICATED_TOPIC, record()).await?;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis() as i64;
    let append_time = appended.append_time;
    ensure!((append_time.0 - now).abs() < 60_000, "appended at {append_time:?}, now is {now}");

    load.stop.store(true, Ordering::Relaxed);
    let all = verify_produced(&client, producers).await?;
    ensure!(all >= ACKNOWLEDGED_MIN, "only {all} records were acknowledged");
    println!("{all} records acknowledged, none lost");
    client.close().await;
    cluster.terminate().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn standalone_recovers_from_start_with_wrong_clock() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let clock = FakeClock::new(folder.path())?;
    clock.set_offset(20 * 365 * 24 * 3600)?;
    let mut broker = start_standalone(&folder.path().join("data"), clock.command_prefix()).await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    let (load, producers) = ProducerControl::start(&client, 1);
    let mut acknowledged = load.acknowledged.subscribe();
    timeout(TIMEOUT, acknowledged.wait_for(|count| *count >= ACKNOWLEDGED_MIN / 2)).await??;

    broker.terminate().await?;
    clock.set_offset(0)?;
    broker.start()?;
    let client = broker.client().await.context("it does not work with the right clock")?;
    timeout(TIMEOUT, acknowledged.wait_for(|count| *count >= ACKNOWLEDGED_MIN)).await??;
    load.stop.store(true, Ordering::Relaxed);
    verify_produced(&client, producers).await?;
    client.close().await;
    broker.terminate().await?;
    Ok(())
}
