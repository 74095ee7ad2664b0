//! `send_once`: a record with an id is stored at most once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use quire_client::{
    Client, ConsumedRecord, ErrorCode, KeyHash, NewTopic, Partitioner, Producer, Record, SendError, SentOnce,
    TopicAlteration,
};
use quire_testing::TestBroker;

use crate::support::{
    KillableBroker, Relay, ThreeBrokers, admin_profile, connect, fast_retry_config, indexed_topic, partition,
    read_to_end, record, record_values,
};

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
    let rig = KillableBroker::start_with(indexed_topic(1)).await;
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
    let (leader, client) = (trio.create_indexed_topic().await, trio.client(&[0, 1, 2]).await);
    let producer = client.producer().delivery_timeout(Duration::from_secs(120)).build();
    let before = send_numbers(&producer, 50).await?;

    trio.kill(&[leader]);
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

/// Sends the numbers of `first` again, and 20 new ones. Checks that only the new ones are stored, and returns the places of all.
async fn assert_repeats(client: &Client, producer: &Producer, first: &[SentOnce]) -> Result<Vec<SentOnce>> {
    let later = send_numbers(producer, first.len() as u32 + 20).await?;
    assert_eq!(places(&later)[..first.len()], places(first));
    assert_eq!(later.iter().filter(|sent| sent.is_repeat()).count(), first.len());

    let stored = read_all(client).await?;
    let has_id = |record: &&ConsumedRecord| record.headers.iter().any(|header| header.key == "quire.id");
    assert_eq!(stored.iter().filter(has_id).count(), later.len());
    Ok(later)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_finds_its_record_after_the_topics_partitioner_was_changed() -> Result<()> {
    let rig = KillableBroker::start_with(indexed_topic(5)).await;
    let original = rig.client.producer().build();
    let mut sent = send_numbers(&original, 40).await?;
    for hash in ["crc32", "fnv1a"] {
        rig.client.admin().alter_topic(TopicAlteration::new("t").set("key.partitioner", hash)).await?;
        sent = assert_repeats(&rig.client, &connect(&rig.broker).await.producer().build(), &sent).await?;
    }
    assert_repeats(&rig.client, &original, &sent).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_finds_its_record_whichever_partitioner_has_placed_it() -> Result<()> {
    let rig = KillableBroker::start_with(indexed_topic(5)).await;
    // This client's metadata is from before the first key, so only the leaders know that murmur2 does not fit.
    let outdated =
        connect(&rig.broker).await.producer().partitioner(Partitioner::Hash(KeyHash::Murmur2)).build();
    let mut sent = send_numbers(&outdated, 1).await?;

    let last_partition = Partitioner::Custom(Arc::new(|_, partitions| partitions - 1));
    for partitioner in
        [Partitioner::Hash(KeyHash::Crc32), last_partition, Partitioner::RoundRobin, Partitioner::KeyHash]
    {
        let producer = connect(&rig.broker).await.producer().partitioner(partitioner).build();
        sent = assert_repeats(&rig.client, &producer, &sent).await?;
    }
    assert_repeats(&rig.client, &outdated, &sent).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_finds_its_record_after_the_topic_has_grown() -> Result<()> {
    let rig = KillableBroker::start_with(indexed_topic(1)).await;
    let original = rig.client.producer().build();
    let mut sent = send_numbers(&original, 40).await?;
    for partitions in [3, 7] {
        let topic = || TopicAlteration::new("t");
        for step in [
            topic().set("key.index.enable", "false"),
            topic().partitions(partitions),
            topic().set("key.index.enable", "true"),
        ] {
            rig.client.admin().alter_topic(step).await?;
        }
        sent = assert_repeats(&rig.client, &connect(&rig.broker).await.producer().build(), &sent).await?;
    }
    assert_repeats(&rig.client, &original, &sent).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn enqueued_records_keep_their_order_when_another_client_breaks_the_hash() -> Result<()> {
    let rig = KillableBroker::start_with(indexed_topic(2)).await;
    let producer = rig.client.producer().build();
    let first = producer.send_once("t", "first", Record::new("k", "first")).await?;
    let other = connect(&rig.broker).await.producer().build();
    other.enqueue_to("t", partition(1 - first.partition.0), Record::new("k", "misplaced")).await?.await?;

    // The ids fill several searches.
    let ids = Vec::from_iter((0..40).map(|number| format!("{number:04000}")));
    let mut deliveries = Vec::new();
    for id in &ids {
        deliveries.push(producer.enqueue_once("t", id, Record::new("k", "later")).await?);
    }
    let expected = Vec::from_iter((1..=40).map(|offset| (first.partition.0, offset)));
    assert_eq!(places(&try_join_all(deliveries).await?), expected);
    Ok(())
}

/// The first round races for the topic's first keys. Some pairs start with a hash that fits, and no hash fits in the later rounds.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_senders_with_different_partitioners_store_each_id_once() -> Result<()> {
    let fixed = |partition: u32| Partitioner::Custom(Arc::new(move |_, _| partition));
    for partitioners in [
        [Partitioner::Hash(KeyHash::Murmur2), Partitioner::Hash(KeyHash::Crc32)],
        [Partitioner::KeyHash, fixed(4)],
        [fixed(0), fixed(1)],
    ] {
        let rig = KillableBroker::start_with(indexed_topic(5)).await;
        let mut producers = Vec::new();
        for partitioner in partitioners {
            producers.push(connect(&rig.broker).await.producer().partitioner(partitioner).build());
        }

        for round in 1..=5 {
            let sent =
                try_join_all(producers.iter().map(|producer| send_numbers(producer, 20 * round))).await?;
            assert_eq!(places(&sent[0]), places(&sent[1]));
        }
        assert_eq!(read_all(&rig.client).await?.len(), 100);
    }
    Ok(())
}
