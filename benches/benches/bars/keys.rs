//! Measures the cost of `send_once` and of the leader's check of keys, each against the same load without it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quire_benches::bar::Pairs;
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::load::{PreparedLoad, Scenario};
use quire_benches::page_cache;
use quire_benches::runner::Settings;
use quire_client::{Client, NewTopic, PartitionIndex, Producer, Record, SendError};
use tokio::task::JoinSet;

const SERVICES: u32 = 64;
const RECORD_BYTES: u64 = 100;

/// The figure that a bar takes from a bulk load.
#[derive(Clone, Copy)]
pub enum Figure {
    /// Records a second.
    Rate,
    /// The broker's processor time for a record (microseconds).
    BrokerTime,
}

/// `send_once` against `send`, in one topic with a key index.
pub async fn send_once(settings: &Settings, partitions: u32) -> Result<Pairs> {
    let broker = BrokerProcess::start(settings.dir.path()).await?;
    let client = Client::connect_with(broker.profile()?).await?;
    client
        .admin()
        .create_topic(NewTopic::new(TOPIC).partitions(partitions).config("key.index.enable", "true"))
        .await?;
    let producer = client.producer().build();
    producer.send_once(TOPIC, "warm-up", Record::new("warm-up", "")).await?;

    let mut pairs = Pairs::new();
    for pair in 0..settings.pairs {
        let with_ids = rate_of_waiting_services(&producer, settings.time, pair, true).await?;
        pairs.push((with_ids, rate_of_waiting_services(&producer, settings.time, pair, false).await?));
    }
    Ok(pairs)
}

/// A bulk load into a topic whose one hash the leader checks, against one into a topic that no hash fits.
pub async fn key_check(settings: &Settings, figure: Figure) -> Result<Pairs> {
    let mut pairs = Pairs::new();
    for pair in 0..settings.pairs {
        // The goal is smaller than the advantage that a place in the pair can give, so the sides take turns at going first.
        let is_checked_first = pair % 2 == 0;
        let first = load_keys(settings, figure, is_checked_first).await?;
        let second = load_keys(settings, figure, !is_checked_first).await?;
        pairs.push(if is_checked_first { (first, second) } else { (second, first) });
    }
    Ok(pairs)
}

/// Returns the records a second of services that each wait for their record.
async fn rate_of_waiting_services(
    producer: &Producer,
    time: Duration,
    pair: usize,
    has_ids: bool,
) -> Result<f64> {
    let (started, mut services) = (Instant::now(), JoinSet::new());
    for service in 0..SERVICES {
        let producer = producer.clone();
        services.spawn(async move {
            let mut sent = 0_u32;
            while started.elapsed() < time {
                let id = format!("{pair}-{service}-{sent}");
                let record = Record::new(id.clone(), vec![0; RECORD_BYTES as usize]);
                match has_ids {
                    true => _ = producer.send_once(TOPIC, id, record).await?,
                    false => _ = producer.send(TOPIC, record).await?,
                }
                sent += 1;
            }
            Ok::<_, SendError>(sent)
        });
    }

    let sent = services.join_all().await.into_iter().sum::<Result<u32, _>>()?;
    Ok(f64::from(sent) / started.elapsed().as_secs_f64())
}

async fn load_keys(settings: &Settings, figure: Figure, is_checked: bool) -> Result<f64> {
    let count = settings.count(RECORD_BYTES, 1.0 / 4.0);
    let flags =
        format!("--record-size {RECORD_BYTES} --partitions 6 --keys 100000 --count {count} --warm-up 10ms");
    let broker = BrokerProcess::start(settings.dir.path()).await?;
    let mut load = PreparedLoad::prepare(&broker, Scenario::Produce, &flags).await?;

    // A producer's first key decides the hash. No hash puts one key into two partitions.
    let client = Client::connect_with(broker.profile()?).await?;
    let (producer, record) = (client.producer().build(), Record::new("first", ""));
    let first = producer.send(TOPIC, record.clone()).await?;
    if !is_checked {
        producer.enqueue_to(TOPIC, PartitionIndex(first.partition.0 ^ 1), record).await?.await?;
    }

    let _warm = page_cache::prepare_for_run(count * RECORD_BYTES).await?;
    let run = load.run(&broker).await?;
    let hashes = client.describe_partitioner(TOPIC).await?.fitting_hashes();
    ensure!(hashes.len() == usize::from(is_checked), "the topic's keys fit the hashes {hashes:?}");

    Ok(match figure {
        Figure::Rate => count as f64 / run.seconds,
        Figure::BrokerTime => {
            run.broker.context("the broker's processor time is unknown")?.cpu_seconds * 1e6 / count as f64
        }
    })
}
