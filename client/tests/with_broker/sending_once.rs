//! `send_once`: a record with an id is stored at most once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use quire_client::{Client, ConsumedRecord, ErrorCode, NewTopic, Producer, Record, SendError, SentOnce};
use quire_test_support::wait_until;
use quire_testing::TestBroker;

use crate::support::{
    KillableBroker, Relay, ThreeBrokers, admin_profile, create_when_ready, fast_retry_config, read_to_end,
    record, record_values,
};

fn indexed_topic(partitions: u32) -> NewTopic {
    NewTopic::new("t").partitions(partitions).config("key.index.enable", "true")
}

async fn start_with(topic: NewTopic) -> TestBroker {
    let broker = TestBroker::start().await;
    broker.create_topic(topic).await;
    broker
}

async fn read_all(client: &Client) -> Result<Vec<ConsumedRecord>> {
    Ok(read_to_end(client.consumer().topic("t").build().await?).await)
}

/// Sends the numbers concurrently, each as its own id. Odd ones have a key.
async fn send_numbers(producer: &Producer, count: u32) -> Result<Vec<SentOnce>, SendError> {
    let send = |number: u32| {
        let key = (number % 2 == 1).then(|| format!("key-{}", number % 7).into());
        producer.send_once("t", number.to_string(), Record { key, ..record(number.to_string()) })
    };
    try_join_all((0..count).map(send)).await
}

fn places(sent: &[SentOnce]) -> Vec<(u32, u64)> {
    sent.iter().map(|sent| (sent.partition.0, sent.offset.0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_producers_and_a_restart_store_each_id_once_and_agree_on_its_offset() -> Result<()> {
    let mut broker = start_with(indexed_topic(3)).await;
    let [one, other] = [(); 2].map(|()| broker.client().producer().build());
    let (first, racing, same_producer) =
        tokio::try_join!(send_numbers(&one, 300), send_numbers(&other, 200), send_numbers(&one, 300))?;
    assert_eq!(places(&first)[..200], places(&racing));
    assert_eq!(places(&first), places(&same_producer));
    assert_eq!(one.stats().sent + other.stats().sent, 300);

    broker.restart().await;
    let later = send_numbers(&broker.client().producer().build(), 400).await?;
    assert_eq!(places(&later)[..300], places(&first));
    assert_eq!(later.iter().filter(|sent| sent.is_repeat()).count(), 300);

    let stored = read_all(broker.client()).await?;
    assert_eq!(stored.len(), 400);
    for (record, value) in stored.iter().zip(record_values(&stored)) {
        let sent = &later[value.parse::<usize>()?];
        assert_eq!((sent.partition, sent.offset), (record.partition, record.offset));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn enqueued_records_keep_their_order_around_repeats() -> Result<()> {
    let broker = start_with(indexed_topic(1)).await;
    let producer = broker.client().producer().build();
    producer.send_once("t", "c", record("c")).await?;
    for id in ["a", "c", "b", "a", "d"] {
        drop(producer.enqueue_once("t", id, record(id)).await?);
    }
    producer.close().await?;
    assert_eq!(record_values(&read_all(broker.client()).await?), ["c", "a", "b", "d"]);
    assert_eq!(producer.stats().buffered_bytes, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_response_is_an_unknown_outcome_and_the_repeat_finds_the_record() -> Result<()> {
    let rig = KillableBroker::start().await;
    rig.client.admin().create_topic(indexed_topic(1)).await?;
    let relay = Relay::start(rig.broker.address()).await;
    let profile = admin_profile(&rig.broker).at(format!("quire://{}", relay.address));
    let producer = Client::connect_configured(profile, fast_retry_config()).await?.producer().build();
    producer.send_once("t", "first", record("first")).await?;

    let marked = record(vec![b'x'; relay.cut_after_marked_packet()]);
    let lost = producer
        .send_once_within("t", "lost", marked.clone(), Duration::from_secs(2))
        .await
        .expect_err("cut");
    assert!(lost.is_outcome_unknown() && lost.is_retriable(), "{lost}");
    let unsent = producer.send_once_within("t", "unsent", record("unsent"), Duration::from_millis(200)).await;
    assert!(unsent.is_err_and(|error| !error.is_outcome_unknown()));

    relay.set_cut(false);
    assert_eq!(producer.send_once("t", "lost", marked).await?.offset.0, 1);
    assert_eq!(read_all(&rig.client).await?.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_knows_the_ids() -> Result<()> {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let topic = create_when_ready(&client, indexed_topic(1).replicas(3)).await;
    wait_until("all replicas are in sync", async || {
        let described = client.admin().describe_topic_metadata("t").await.ok()?;
        (described.partitions[0].in_sync_replicas.len() == 3).then_some(())
    })
    .await;
    let producer = client.producer().delivery_timeout(Duration::from_secs(120)).build();
    let before = send_numbers(&producer, 50).await?;

    trio.kill(&[topic.partitions[0].leader.expect("it has a leader").0 as usize - 1]);
    let after = places(&send_numbers(&producer, 100).await?);
    assert_eq!(after[..50], places(&before));
    assert_eq!(BTreeSet::from_iter(after), (0..100).map(|offset| (0, offset)).collect());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_cannot_remember_ids_refuses_them_with_advice() -> Result<()> {
    let compacted = || indexed_topic(1).config("cleanup.policy", "compact");
    for (topic, code, advice) in [
        (NewTopic::new("t"), ErrorCode::NotPossible, "key.index.enable=true"),
        (compacted(), ErrorCode::InvalidConfig, "min.compaction.lag.ms"),
    ] {
        let broker = start_with(topic).await;
        let error = broker
            .client()
            .producer()
            .build()
            .send_once("t", "a", Record::new("k", "v"))
            .await
            .expect_err("refused");
        assert_eq!((error.code(), error.is_outcome_unknown()), (Some(code), false), "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }

    let broker = start_with(compacted().config("min.compaction.lag.ms", "60000")).await;
    let producer = broker.client().producer().build();
    producer.send_once("t", "a", Record::new("k", "v")).await?;
    assert!(producer.send_once("t", "", Record::new("k", "v")).await.is_err());
    Ok(())
}

/// Returns the records a second of 64 tasks that each wait for their record.
async fn rate_of_waiting_tasks(producer: &Producer, round: u32, has_ids: bool) -> Result<f64> {
    let (started, records) = (Instant::now(), 500);
    let tasks = (0..64).map(|task| {
        let producer = producer.clone();
        tokio::spawn(async move {
            for number in 0..records {
                let id = format!("{round}-{task}-{number}");
                let record = Record::new(id.clone(), vec![0; 100]);
                match has_ids {
                    true => _ = producer.send_once("t", id, record).await?,
                    false => _ = producer.send("t", record).await?,
                }
            }
            Ok::<_, SendError>(())
        })
    });
    try_join_all(tasks).await?.into_iter().collect::<Result<(), _>>()?;
    Ok(f64::from(64 * records) / started.elapsed().as_secs_f64())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn waiting_tasks_reach_half_the_rate_of_send() -> Result<()> {
    for partitions in [1, 6] {
        let broker = start_with(indexed_topic(partitions)).await;
        let producer = broker.client().producer().build();
        let mut ratios = Vec::new();
        for round in 0..5 {
            let plain = rate_of_waiting_tasks(&producer, round, false).await?;
            ratios.push(rate_of_waiting_tasks(&producer, round, true).await? / plain);
        }
        ratios.sort_by(f64::total_cmp);
        println!("{partitions} partitions: {ratios:.2?} of the rate of send");
        assert!(ratios[2] >= 0.5);
    }
    Ok(())
}
