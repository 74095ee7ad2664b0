//! A member's patterns, pauses and timed batches.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quire_client::{Attempt, ErrorCode, GroupConsumer, HandlerError, NewTopic, Record};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::TIMEOUT;
use crate::workers::{committed_records, group, produce_keys};

const HOUR: Duration = Duration::from_secs(3600);
const MOMENT: Duration = Duration::from_millis(50);

async fn create_with_record(broker: &TestBroker, topic: &str) -> quire_client::TopicId {
    let id = broker.create_topic(NewTopic::new(topic)).await.id;
    broker
        .client()
        .producer()
        .build()
        .send(topic, Record::from_value(topic.to_owned()))
        .await
        .expect("acknowledged");
    id
}

/// Polls a member that must return no record, until `is_reached`.
async fn poll_until(member: &mut GroupConsumer, is_reached: impl Fn(&GroupConsumer) -> bool) {
    let started = Instant::now();
    while !is_reached(member) {
        assert!(timeout(MOMENT, member.next()).await.is_err(), "it has returned a record");
        assert!(started.elapsed() < TIMEOUT);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pattern_finds_topics_that_are_created_later() {
    let broker = TestBroker::start().await;
    create_with_record(&broker, "old.orders.eu").await;
    let members = broker.client().consumer().group("g");
    let mut member = members.clone().topic_pattern(r"orders\..*").start().await.expect("no topic need match");

    for topic in ["orders.eu", "orders.us"] {
        let id = create_with_record(&broker, topic).await;
        let record = timeout(TIMEOUT, member.next()).await.expect("in time").expect("a record");
        assert_eq!((record.value_str(), record.topic_id()), (Some(topic), Some(id)));
    }
    assert_eq!(member.monitor().stats().rebalances, 2);

    let invalid = members.topic_pattern("orders(").start().await.expect_err("it is no regular expression");
    assert!(
        invalid.code() == Some(ErrorCode::InvalidRequest) && invalid.to_string().contains("RE2"),
        "{invalid}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_too_many_topics_does_not_start() {
    let broker = TestBroker::start().await;
    create_with_record(&broker, "matched").await;
    let named = (0..256).map(|number| format!("named.{number}"));
    let member = broker.client().consumer().group("g").topics(named).topic_pattern("matched");

    let error = member.start().await.expect_err("the pattern adds one topic too many");
    assert!(error.to_string().contains("can have 256 topics, and this one has 257"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_does_not_match_its_own_dead_letters() {
    let broker = TestBroker::start().await;
    create_with_record(&broker, "t").await;
    let pool = broker.client().consumer().group("g").topic_pattern(".*").workers(1);
    let pool = pool.start(async |_| Err(HandlerError::dead("malformed"))).await.expect("it starts");
    wait_within(TIMEOUT, "a dead letter", async || pool.stats().dead == 1).await;
    assert_eq!(pool.stats().partitions, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_of_a_member_lasts_across_rebalances() {
    let broker = TestBroker::with_topic("t", 2).await;
    produce_keys(broker.client(), 0..20).await;
    let [mut paused, mut other] = [(); 2].map(|()| group(broker.client()).build().expect("it starts"));
    paused.pause_all();
    other.pause_all();
    let has_one = |member: &GroupConsumer| member.assignment().len() == 1;
    let started = Instant::now();
    while !(has_one(&paused) && has_one(&other)) {
        assert!(started.elapsed() < TIMEOUT);
        assert!(
            timeout(MOMENT, futures_util::future::select(Box::pin(paused.next()), Box::pin(other.next())))
                .await
                .is_err()
        );
    }

    other.leave().await.expect("it leaves");
    poll_until(&mut paused, |member| member.assignment().len() == 2).await;
    assert!(paused.lag().iter().all(|lag| lag.is_paused));
    paused.resume_all();
    assert_eq!(
        timeout(TIMEOUT, paused.next_batch_within(20, HOUR)).await.expect("in time").expect("records").len(),
        20
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_of_a_pool_lasts_across_rebalances() {
    let broker = TestBroker::with_topic("t", 2).await;
    let handler = async |_: Attempt| Ok(());
    let [paused, other] =
        [(); 2].map(|()| group(broker.client()).workers(2).build(handler).expect("it starts"));
    paused.handle().pause();
    wait_within(TIMEOUT, "each has a partition", async || {
        [&paused, &other].map(|pool| pool.stats().partitions) == [1, 1]
    })
    .await;
    other.shutdown().await.expect("it stops");

    produce_keys(broker.client(), 0..20).await;
    wait_within(TIMEOUT, "it has read the records", async || paused.stats().in_hand >= 2).await;
    assert_eq!(paused.stats().processed, 0);
    paused.handle().resume();
    wait_within(TIMEOUT, "it has processed them", async || paused.stats().processed == 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_ends_at_its_size_or_after_its_time() {
    let broker = TestBroker::with_topic("t", 2).await;
    let mut member = group(broker.client()).start().await.expect("it starts");
    let producing = async {
        for key in 0..7 {
            produce_keys(broker.client(), [key]).await;
        }
    };
    let (full, ()) = tokio::join!(timeout(TIMEOUT, member.next_batch_within(5, HOUR)), producing);
    assert_eq!(full.expect("in time").expect("records").len(), 5);

    let started = Instant::now();
    assert!(
        timeout(TIMEOUT, member.next_batch_within(5, MOMENT)).await.expect("in time").expect("records").len()
            <= 2
    );
    assert!(started.elapsed() >= MOMENT);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_batch_is_neither_committed_nor_skipped() {
    let broker = TestBroker::with_topic("t", 2).await;
    produce_keys(broker.client(), 0..10).await;
    let mut member = group(broker.client()).start().await.expect("it starts");
    let started = Instant::now();
    while member.monitor().stats().received < 10 {
        assert!(started.elapsed() < TIMEOUT);
        assert!(timeout(4 * MOMENT, member.next_batch_within(11, HOUR)).await.is_err());
    }
    member.commit_sync().await.expect("committed");
    assert_eq!(committed_records(broker.client()).await, 0);

    let batch =
        timeout(TIMEOUT, member.next_batch_within(10, HOUR)).await.expect("in time").expect("records");
    assert_eq!(batch.iter().map(|record| &record.key).collect::<BTreeSet<_>>().len(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn rebalance_ends_a_batch_before_its_partitions_are_released() {
    let broker = TestBroker::with_topic("t", 2).await;
    produce_keys(broker.client(), 0..10).await;
    let mut member = group(broker.client()).start().await.expect("it starts");
    let monitor = member.monitor();
    let joining = async {
        wait_within(TIMEOUT, "the batch has all records", async || monitor.stats().received == 10).await;
        group(broker.client()).build().expect("it starts")
    };
    let (batch, _other) = tokio::join!(timeout(TIMEOUT, member.next_batch_within(11, HOUR)), joining);
    assert_eq!((batch.expect("in time").expect("records").len(), member.assignment().len()), (10, 2));
}
