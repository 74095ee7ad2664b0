//! A flush never reports success for a failed record of its caller, however the producer is shared.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quire_client::{Attempt, HandlerError, NewTopic, Producer, Record, SendError, TopicAlteration};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::sync::Mutex;

use crate::support::{TIMEOUT, record};
use crate::workers::{group, produce_keys};

const CALLERS: usize = 8;

/// Returns a producer that knows the topic `t`, and its stopped broker.
async fn producer_in_outage() -> (TestBroker, Producer) {
    let mut broker = TestBroker::with_topic("t", 2).await;
    let producer = broker.client().producer().delivery_timeout(Duration::from_secs(1)).build();
    wait_within(TIMEOUT, "a first record", async || producer.send("t", record("first")).await.ok()).await;
    broker.stop().await;
    (broker, producer)
}

/// Enqueues a record, and flushes. With a `turn`, it flushes after all records have failed, and after the other callers' flushes.
async fn request(producer: &Producer, turn: Option<&Mutex<()>>) -> Result<(), SendError> {
    drop(producer.enqueue("t", record("lost")).await.expect("room"));
    let Some(turn) = turn else { return producer.flush().await };
    while producer.stats().buffered > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let _turn = turn.lock().await;
    producer.flush().await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_caller_gets_its_failure_and_succeeds_after_the_outage() {
    let (mut broker, producer) = producer_in_outage().await;
    let (shared, turn) = (Arc::new(producer), Arc::new(Mutex::new(())));
    for is_late in [false, true] {
        let turn = is_late.then(|| Arc::clone(&turn));
        let mut tasks = Vec::new();
        for index in 0..2 * CALLERS {
            let producer =
                if index < CALLERS { Arc::clone(&shared) } else { Arc::new(Producer::clone(&shared)) };
            let turn = turn.clone();
            tasks.push(tokio::spawn(async move { request(&producer, turn.as_deref()).await }));
        }

        let mut results = join_all((0..CALLERS).map(|_| request(&shared, turn.as_deref()))).await;
        results.extend(join_all(tasks).await.into_iter().map(|joined| joined.expect("no panic")));
        assert!(results.iter().all(Result::is_err), "late: {is_late}, {results:?}");
    }

    broker.restart().await;
    wait_within(TIMEOUT, "a flush succeeds", async || request(&shared, None).await.is_ok()).await;
    assert_eq!(shared.close().await, Ok(()), "every failure was reported");
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_gets_the_failure_of_its_child_task_after_another_flush() {
    let (_stopped, producer) = producer_in_outage().await;
    let shared = Arc::new(producer);
    let flush_in_new_task = |producer: Arc<Producer>| tokio::spawn(async move { producer.flush().await });
    let producer = Arc::clone(&shared);
    let parent = tokio::spawn(async move {
        let for_child = Arc::clone(&producer);
        let child = tokio::spawn(async move { for_child.enqueue("t", record("lost")).await.map(drop) });
        child.await.expect("no panic").expect("room");
        assert!(flush_in_new_task(Arc::clone(&producer)).await.expect("no panic").is_err());
        producer.flush().await
    });
    assert!(parent.await.expect("no panic").is_err());
    assert_eq!(flush_in_new_task(shared).await.expect("no panic"), Ok(()), "a later request succeeds");
}

#[tokio::test(flavor = "multi_thread")]
async fn scope_reports_exactly_its_own_records() {
    let broker = TestBroker::with_topic("t", 2).await;
    broker.create_topic(NewTopic::new("small")).await;
    let producer = broker.client().producer().linger(Duration::from_secs(14)).build();
    let (mut failing, mut succeeding) = (producer.scope(), producer.scope());
    failing.enqueue("small", record("stored")).await.expect("room");
    assert_eq!(failing.flush().await, Ok(()));
    let probe = broker.connect().await.producer().build();
    probe.send("small", record("stored")).await.expect("stored");

    let smaller = TopicAlteration::new("small").set("max.message.bytes", "2000");
    broker.client().admin().alter_topic(smaller).await.expect("altered");
    // The partition gets the new limit shortly after the controller has responded.
    wait_within(TIMEOUT, "the limit applies", async || {
        probe.send("small", record(vec![0; 3000])).await.is_err()
    })
    .await;
    failing.enqueue("small", record(vec![0; 100_000])).await.expect("the producer has the old limit");
    // The failed batch is pruned before the flush.
    for number in 0..200 {
        failing.enqueue("t", Record::new(number.to_string(), "v")).await.expect("room");
        succeeding.enqueue("t", record("v")).await.expect("room");
        assert_eq!(succeeding.flush().await, Ok(()));
    }
    assert!(failing.flush().await.is_err());
    assert_eq!(failing.flush().await, Ok(()), "the scope is empty");
}

/// A pool moves a waiting attempt to another task, between its `enqueue` and its `flush`.
#[tokio::test(flavor = "multi_thread")]
async fn handler_gets_its_failure_after_another_flush_has_reported_it() {
    const QUICK_RECORDS: u64 = 2000;
    let (_stopped, producer) = producer_in_outage().await;
    let input = TestBroker::with_topic("t", 1).await;
    produce_keys(input.client(), 0..2 * QUICK_RECORDS).await;

    let producer = Arc::new(producer);
    let handler = async move |order: Attempt| {
        if order.offset.0 != QUICK_RECORDS + 1 {
            return Ok(());
        }
        drop(producer.enqueue("t", record("lost")).await?);
        let other = Arc::clone(&producer);
        assert!(tokio::spawn(async move { other.flush().await }).await?.is_err());
        producer.flush().await.map_err(HandlerError::dead)
    };
    let pool = group(input.client()).workers(1).start(handler).await.expect("it starts");
    wait_within(TIMEOUT, "all records end", async || {
        pool.stats().processed + pool.stats().dead == 2 * QUICK_RECORDS
    })
    .await;
    let stats = pool.shutdown().await.expect("it stops");
    assert_eq!((stats.dead, stats.retried), (1, 0));
}

#[tokio::test]
async fn dropped_producer_counts_its_records() {
    let broker = TestBroker::with_topic("t", 2).await;
    let producer = broker.client().producer().linger(Duration::from_secs(10)).build();
    for _ in 0..100 {
        drop(producer.enqueue("t", record("lost")).await.expect("room"));
    }
    drop(producer.clone());
    assert_eq!(broker.client().discarded_records(), 0);
    drop(producer);
    assert_eq!(broker.client().discarded_records(), 100);
}
