//! When sends give up, extreme settings, and loops that never wait.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::FutureExt;
use futures_util::future::join_all;
use quire_client::{Backoff, Client, ClientConfig, Condition, Producer, Record, SendError, TransactionError};
use quire_testing::TestBroker;
use tokio::time::{sleep, timeout};

use crate::support::{Relay, TIMEOUT, record};

const LIMIT: Duration = Duration::from_secs(4);

async fn assert_fails_at_limit(call: impl Future<Output = bool>) {
    let started = Instant::now();
    assert_eq!(timeout(LIMIT * 3 / 2, call).await, Ok(false));
    assert!(started.elapsed() >= LIMIT * 8 / 10, "it gave up after {:?}", started.elapsed());
}

/// Starts sends and conditional appends over half of the delivery timeout.
async fn assert_each_call_has_its_own_deadline(producer: &Producer) {
    let calls = (0..12).map(async |number| {
        sleep(LIMIT * number / 24).await;
        let record = Record::new("key", vec![0; 600]);
        let send = producer.send("t", record.clone()).map(|sent| sent.is_ok());
        let send_if =
            producer.send_if("t", [record], Condition::last_offset("key", None)).map(|sent| sent.is_ok());
        tokio::join!(assert_fails_at_limit(send), assert_fails_at_limit(send_if));
    });
    join_all(calls).await;
}

#[tokio::test]
async fn deadlines_start_at_the_call_before_the_first_lookup() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let relay = Relay::start(broker.address()).await;
    let silent = Client::connect_with(broker.profile().at(relay.address.to_string())).await?;
    let refused = Client::connect_with(broker.profile()).await?;
    relay.set_cut(true);
    broker.stop().await;
    let producers = [silent, refused].map(|client| client.producer().delivery_timeout(LIMIT).build());
    join_all(producers.iter().map(assert_each_call_has_its_own_deadline)).await;
    Ok(())
}

#[tokio::test]
async fn deadlines_start_at_the_call_with_full_memory_or_an_open_batch() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let builder = broker.client().producer().delivery_timeout(LIMIT);
    let producers = [builder.clone().memory_bytes(1000).build(), builder.build()];
    for producer in &producers {
        producer.partition_for("t", "key").await?;
    }
    broker.stop().await;
    join_all(producers.iter().map(assert_each_call_has_its_own_deadline)).await;
    Ok(())
}

#[tokio::test]
async fn transactions_and_reads_of_a_key_end_in_time_at_a_silent_broker() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    // The first transactional producer waits for the coordinators' topic.
    broker.client().producer().transactional("first").start().await?;
    let relay = Relay::start(broker.address()).await;
    let client = Client::connect_with(broker.profile().at(relay.address.to_string())).await?;
    let start = |id: &str| client.producer().delivery_timeout(LIMIT).transactional(id).start();
    let mut committer = start("commits").await?;
    let mut aborter = start("aborts").await?;
    let committed = committer.transaction().await?;
    let aborted = aborter.transaction().await?;
    committed.send("t", record("a")).await?;
    aborted.send("t", record("b")).await?;
    let reader = client.key_reader("t", "key").retry_timeout(LIMIT);

    relay.set_cut(true);
    tokio::join!(
        assert_fails_at_limit(start("starts").map(|started| started.is_ok())),
        assert_fails_at_limit(
            committed.commit().map(|ended| !matches!(ended, Err(TransactionError::OutcomeUnknown(_))))
        ),
        assert_fails_at_limit(aborted.abort().map(|ended| ended.is_ok())),
        assert_fails_at_limit(reader.latest().map(|read| read.is_ok())),
    );
    Ok(())
}

fn config_with(time: Duration, partition_streams: usize) -> ClientConfig {
    ClientConfig {
        connect_timeout: time,
        request_timeout: time,
        idle_timeout: time,
        metadata_age_max: time,
        partition_streams,
        ..ClientConfig::default()
    }
}

#[tokio::test]
async fn the_largest_settings_work() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let config = config_with(Duration::MAX, usize::MAX);
    let client = Client::connect_configured(broker.profile(), config.clone()).await?;
    let builder = client.producer().delivery_timeout(Duration::MAX).linger(Duration::MAX);
    let builder = builder.memory_bytes(usize::MAX).batch_bytes(usize::MAX);
    let producer = builder.clone().build();
    drop(producer.enqueue("t", record("a")).await?);
    producer.flush().await?;
    broker.create_topic(quire_client::NewTopic::new("keys").config("key.index.enable", "true")).await;
    producer.send_if("keys", [Record::new("key", "a")], Condition::last_offset("key", None)).await?;
    client.key_reader("keys", "key").retry_timeout(Duration::MAX).latest().await?;

    builder
        .clone()
        .transactional("id")
        .timeout(Duration::MAX)
        .start()
        .await
        .expect_err("over the broker's limit");
    let mut transactional = builder.transactional("id").start().await?;
    let transaction = transactional.transaction().await?;
    transaction.enqueue("t", record("b")).await?;
    transaction.commit().await?;

    broker.stop().await;
    let backoff = Backoff { first: Duration::MAX, longest: Duration::MAX };
    let connecting = Client::builder().profile(broker.profile()).config(ClientConfig { backoff, ..config });
    connecting.wait_for_broker(Duration::from_millis(50)).connect().await.expect_err("it is stopped");
    drop(producer.enqueue("t", record("c")).await?);
    Ok(tokio::join!(producer.flush(), broker.restart()).0?)
}

/// Most of these calls race with their timeouts, so either result is right.
#[tokio::test]
async fn calls_with_the_smallest_settings_end() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    let backoff = Backoff { first: Duration::ZERO, longest: Duration::ZERO };
    let zeros = ClientConfig { backoff, ..config_with(Duration::ZERO, 0) };
    let _ = timeout(TIMEOUT, Client::connect_configured(broker.profile(), zeros.clone())).await?;

    let connecting = Client::builder()
        .profile(broker.profile())
        .config(ClientConfig { connect_timeout: TIMEOUT, ..zeros });
    let hasty = connecting.wait_for_broker(TIMEOUT).connect().await?;
    broker.client().producer().build().send("t", record("a")).await?;
    for client in [&hasty, broker.client()] {
        let builder = client.producer().delivery_timeout(Duration::ZERO).batch_bytes(0);
        for producer in [builder.clone().build(), builder.clone().memory_bytes(0).build()] {
            assert_ne!(timeout(TIMEOUT, producer.send("t", record("a"))).await?, Err(SendError::Closed));
            let _ = timeout(
                TIMEOUT,
                producer.send_if("t", [Record::new("key", "a")], Condition::last_offset("key", None)),
            )
            .await?;
        }
        let _ = timeout(TIMEOUT, builder.transactional("id").timeout(Duration::ZERO).start()).await?;
        let _ = timeout(TIMEOUT, client.admin().list_topics()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_loop_that_repeats_a_refused_record_lets_the_workers_run() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    let producer = broker.client().producer().memory_bytes(1000).build();
    let started = Instant::now();
    for _ in 0..3 {
        while producer.try_enqueue("t", record(vec![0; 600])).await.is_err() {
            assert!(started.elapsed() < TIMEOUT, "no memory is freed");
        }
    }
    Ok(())
}

#[tokio::test]
async fn concurrent_calls_keep_their_order() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    let producer = broker.client().producer().build();
    producer.send("t", record("a")).await?;

    let enqueue = || producer.enqueue("t", record("a"));
    let mut deliveries = join_all((0..1000).map(|_| enqueue())).await;
    for _ in 0..1000 {
        deliveries.extend(<[_; 2]>::from(tokio::join!(enqueue(), enqueue())));
    }
    for (offset, delivery) in (1..).zip(deliveries) {
        assert_eq!(delivery?.await?.offset.0, offset);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_with_its_own_deadline_says_whether_the_record_may_be_stored() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let producer = broker.client().producer().delivery_timeout(Duration::MAX).build();
    producer.send_within("t", record("before"), TIMEOUT).await?;
    broker.stop().await;

    // The first calls enqueue their records. Later calls know of the outage.
    let (short, mut unknown) = (Duration::from_millis(200), 0);
    let calling = async {
        loop {
            let error = producer.send_within("t", record("during"), short).await.expect_err("no broker");
            assert!(error.is_retriable(), "{error}");
            assert_eq!(error.to_string().contains("may be stored"), error.is_outcome_unknown(), "{error}");
            if !error.is_outcome_unknown() {
                break;
            }
            unknown += 1;
        }
    };
    timeout(TIMEOUT, calling).await?;

    broker.restart().await;
    let after = producer.send_within("t", record("after"), TIMEOUT).await?;
    assert_eq!(after.offset.0, 1 + unknown, "a record that was reported as not stored is never sent");
    Ok(())
}
