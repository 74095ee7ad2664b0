//! How a program learns that it has caught up: a consumer's batches and check, and a member's first lag.

use std::assert_matches;
use std::time::Duration;

use quire_client::{ConsumeError, Consumer, Offset, Position, Record, TopicAlteration};
use quire_test_support::HANG_TIMEOUT;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{partition, record, record_values};
use crate::workers::{group, produce_keys};

/// Returns the sorted values of the records until the consumer has caught up.
async fn catch_up(consumer: &mut Consumer) -> Vec<String> {
    let mut records = Vec::new();
    while let Some(batch) =
        timeout(HANG_TIMEOUT, consumer.catch_up(2)).await.expect("in time").expect("readable")
    {
        assert!((1..=2).contains(&batch.len()));
        records.extend(batch);
    }
    let mut values = record_values(&records);
    values.sort();
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_have_every_record_and_end_with_the_consumer() {
    let rig = TestBroker::with_topic("t", 2).await;
    produce_keys(rig.client(), 0..100).await;
    let mut consumer = rig.client().consumer().topic("t").build().await.expect("built");
    let mut sizes = Vec::new();
    while let Some(batch) = consumer.next_batch(10).await.expect("readable") {
        sizes.push(batch.len());
        let read: u64 = consumer.positions().iter().map(|(_, offset)| offset.0).sum();
        assert_eq!(read as usize, sizes.iter().sum::<usize>());
    }
    assert_eq!((sizes.iter().sum::<usize>(), sizes.iter().max()), (100, Some(&10)));
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_catches_up_over_empty_partitions_transactions_and_added_partitions() {
    let rig = TestBroker::with_topic("t", 3).await;
    let (client, producer) = (rig.client(), rig.client().producer().build());
    let send = async |index, value: &'static str| {
        producer.send_to("t", partition(index), record(value)).await.expect("sent")
    };
    // Partition 1 is empty, and so is partition 2 after a trim.
    send(2, "deleted").await;
    client.admin().trim_topic("t", [(partition(2), Offset(1))]).await.expect("trimmed");
    let mut consumers = Vec::new();
    for is_merged in [false, true] {
        let builder = client.consumer().topic("t").follow(true).merge_by_time(is_merged);
        consumers.push(builder.build().await.expect("built"));
    }
    let mut expect = async |values: &[&str]| {
        for consumer in &mut consumers {
            assert_eq!(catch_up(consumer).await, values);
        }
    };
    expect(&[]).await;

    // The log ends with an aborted record and its marker.
    let mut writer = client.producer().transactional("id").start().await.expect("it starts");
    for value in ["committed", "aborted"] {
        let transaction = writer.transaction().await.expect("it begins");
        transaction.send_to("t", partition(0), record(value)).await.expect("sent");
        match value {
            "committed" => transaction.commit().await.expect("committed"),
            _ => transaction.abort().await.expect("aborted"),
        }
    }
    expect(&["committed"]).await;

    client.admin().alter_topic(TopicAlteration::new("t").partitions(5)).await.expect("altered");
    for (index, value) in [(0, "a"), (1, "b"), (3, "c")] {
        send(index, value).await;
    }
    expect(&["a", "b", "c"]).await;

    let open = writer.transaction().await.expect("it begins");
    open.send_to("t", partition(0), record("open")).await.expect("sent");
    send(0, "behind").await;
    let waited = timeout(Duration::from_millis(300), consumers[0].catch_up(2)).await;
    assert!(waited.is_err(), "an acknowledged record is not readable yet: {waited:?}");
    open.abort().await.expect("aborted");
    assert_eq!(catch_up(&mut consumers[0]).await, ["behind"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_with_a_failed_partition_has_not_caught_up() {
    let rig = TestBroker::with_topic("t", 1).await;
    for key in 0..3 {
        produce_keys(rig.client(), [key]).await;
    }
    rig.client().admin().trim_topic("t", [(partition(0), Offset(2))]).await.expect("trimmed");
    let builder = rig.client().consumer().topic("t").from(Position::Offset(Offset(1))).follow(true);
    let mut consumer = builder.build().await.expect("built");

    let gap = consumer.catch_up(9).await.expect_err("its start is deleted");
    assert_matches!(gap, ConsumeError::OffsetOutOfRange { .. }, "{gap}");
    let stopped = consumer.catch_up(9).await.expect_err("it has stopped");
    assert!(stopped.to_string().contains("call recover"), "{stopped}");
    consumer.recover(gap).expect("not fatal");
    assert_eq!(catch_up(&mut consumer).await, ["v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_and_pool_have_the_backlog_as_their_lag_from_the_start() {
    let rig = TestBroker::with_topic("t", 3).await;
    produce_keys(rig.client(), 0..30).await;
    let mut member = group(rig.client()).start().await.expect("it starts");
    for read in 0..10 {
        assert_eq!(member.lag().iter().map(|lag| lag.records).sum::<u64>(), 30 - read);
        assert!(member.monitor().stats().lag >= 30 - read);
        member.next().await.expect("a record");
    }
    member.commit_sync().await.expect("committed");

    // The first member is not polled, so it releases no partition.
    let pool = group(rig.client()).workers(1).start(async |_| Ok(())).await.expect("it starts");
    assert_eq!(pool.stats().lag, 20);
    member.leave().await.expect("it leaves");
    quire_test_support::wait_until("the lag ends", async || (pool.stats().lag == 0).then_some(())).await;
    assert_eq!(pool.shutdown().await.expect("it stops").processed, 20);

    rig.client().producer().build().send("t", Record::new("k", "v")).await.expect("sent");
    let from_end = rig.client().consumer().group("new").topics(["t"]).from(Position::End);
    let lag = from_end.start().await.expect("it starts").lag();
    assert_eq!(Vec::from_iter(lag.iter().map(|lag| lag.records)), [0, 0, 0]);
}
