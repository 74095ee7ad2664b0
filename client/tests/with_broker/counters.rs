//! The counters of producers and consumers. `failures.rs` checks those of retries and timeouts.

use std::time::Duration;

use quire_client::{Offset, Position, Producer, Record};
use quire_test_support::wait_until;
use quire_testing::TestBroker;

use crate::support::{partition, record_at};

/// Returns the records sent, retried, failed and buffered.
pub fn producer_counts(producer: &Producer) -> [u64; 4] {
    let stats = producer.stats();
    [stats.sent, stats.retried, stats.failed, stats.buffered]
}

#[tokio::test]
async fn records_are_counted_from_the_buffer_to_the_consumers() {
    let broker = TestBroker::with_topic("t", 2).await;
    let client = broker.client();
    let producer = client.producer().linger(Duration::from_secs(10)).build();
    for number in 0..10 {
        drop(producer.enqueue("t", Record::new(number.to_string(), "value")).await.expect("room"));
    }
    producer.send("mistyped", Record::default()).await.expect_err("no such topic");
    assert_eq!(producer_counts(&producer), [0, 0, 1, 10]);
    assert!(producer.stats().buffered_bytes >= 60);
    producer.flush().await.expect("acknowledged");
    assert_eq!((producer_counts(&producer), producer.stats().buffered_bytes), ([10, 0, 1, 0], 0));

    let mut consumer = client.consumer().topic("t").follow(true).build().await.expect("built");
    let mut member = client.consumer().group("g").topics(["t"]).start().await.expect("it joins");
    let monitors = [consumer.monitor(), member.monitor()];
    assert_eq!((monitors[0].stats().received, monitors[0].stats().lag), (0, 10));
    for _ in 0..10 {
        consumer.next().await.expect("it follows").expect("a record");
        member.next().await.expect("a record");
    }
    client.producer().build().send("t", Record::default()).await.expect("acknowledged");
    for monitor in monitors {
        let stats = wait_until("the lag grows without a poll", async || {
            Some(monitor.stats()).filter(|it| it.lag > 0)
        })
        .await;
        assert_eq!((stats.received, stats.lag), (10, 1));
    }
}

#[tokio::test]
async fn a_merge_by_time_counts_records_when_it_returns_them() {
    let broker = TestBroker::with_topic("t", 2).await;
    let producer = broker.client().producer().build();
    for time in 0..4 {
        producer.send_to("t", partition(time % 2), record_at("v", time.into())).await.expect("acknowledged");
    }
    let mut consumer =
        broker.client().consumer().topic("t").merge_by_time(true).build().await.expect("built");
    let monitor = consumer.monitor();
    let counters = || (monitor.stats().received, monitor.stats().lag);
    consumer.next().await.expect("not the end").expect("a record");
    assert_eq!(counters(), (1, 3));
    // The seek drops a record that was decoded and not returned.
    consumer.seek(partition(1), Position::Offset(Offset(1))).await.expect("it exists");
    for expected in [(2, 1), (3, 0)] {
        consumer.next().await.expect("not the end").expect("a record");
        assert_eq!(counters(), expected);
    }
}
