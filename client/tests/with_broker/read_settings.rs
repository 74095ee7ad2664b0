//! The settings of consumers and replays: offsets for each partition, and extreme values.

use std::assert_matches;
use std::time::Duration;

use quire_client::{ConsumeError, NewTopic, Offset, Position, Speed, Timestamp};
use tokio::time::timeout;

use crate::support::{
    KillableBroker, TIMEOUT, ThreeBrokers, create_when_ready, partition, read_to_end, record, record_at,
    record_values,
};

/// Three partitions with the records 0 to 11 in turn, a millisecond apart.
async fn twelve_records() -> KillableBroker {
    let rig = KillableBroker::with_topic(3).await;
    let producer = rig.client.producer().build();
    for number in 0..12u32 {
        let record = record_at(number.to_string(), number.into());
        producer.send_to("t", partition(number % 3), record).await.expect("acknowledged");
    }
    rig
}

#[tokio::test(flavor = "multi_thread")]
async fn each_partition_starts_and_ends_at_its_own_offset() {
    let rig = twelve_records().await;
    let consumer = || rig.client.consumer().topic("t").merge_by_time(true);
    let at = |index, offset| (partition(index), Offset(offset));

    let listed =
        consumer().from(Position::BeforeEnd(1)).start_offsets([at(0, 2), at(1, 1)]).end_offsets([at(1, 2)]);
    assert_eq!(
        record_values(&read_to_end(listed.build().await.expect("built")).await),
        ["4", "6", "9", "11"]
    );

    let mut follower =
        consumer().follow(true).start_offsets([at(0, 4), at(1, 3), at(2, 4)]).build().await.expect("built");
    assert_eq!(follower.try_next().await.expect("readable").expect("a record").value_str(), Some("10"));

    let beyond = consumer().start_offsets([at(0, 5)]).build().await;
    assert_matches!(beyond, Err(ConsumeError::OffsetOutOfRange { .. }));
    let unknown = consumer().start_offsets([at(3, 0)]).build().await;
    assert_matches!(unknown, Err(ConsumeError::UnknownPartition { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn extreme_limits_and_positions_end_or_are_refused() {
    let rig = twelve_records().await;
    let consumer = || rig.client.consumer().topic("t");
    for (bytes, time) in [(0, Duration::ZERO), (usize::MAX, Duration::MAX)] {
        let mut consumer = consumer().memory_bytes(bytes).retry_timeout(time).build().await.expect("built");
        consumer.seek(partition(0), Position::End).await.expect("it exists");
        assert_eq!(read_to_end(consumer).await.len(), 8);
    }

    let offsets =
        [0, u64::MAX].into_iter().flat_map(|n| [Position::Offset(Offset(n)), Position::BeforeEnd(n)]);
    let times = [i64::MIN, -1, 0, i64::MAX].map(|time| Position::Timestamp(Timestamp(time)));
    for position in offsets.chain(times) {
        for builder in [consumer().from(position), consumer().until(position)] {
            match timeout(TIMEOUT, builder.build()).await.expect("it does not retry") {
                Ok(consumer) => drop(read_to_end(consumer).await),
                Err(error) => assert!(!error.is_retriable(), "{position:?}: {error}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extreme_speeds_and_gaps_play_or_are_refused() {
    let rig = twelve_records().await;
    let replay = |factor| rig.client.replay().topic("t").speed(Speed::Times(factor));
    for factor in [0.0, -1.0, f64::NAN, f64::INFINITY] {
        assert_matches!(replay(factor).build().await, Err(ConsumeError::InvalidSettings(_)));
    }
    assert!(replay(1.0).records_max(0).build().await.expect("built").next().await.is_none());

    for factor in [f64::MIN_POSITIVE, f64::MAX] {
        for gap in [Duration::ZERO, Duration::MAX] {
            let builder = replay(factor).max_gap(gap);
            assert_eq!(builder.rehearse().await.expect("read").records, 12);
            let mut replay = builder.build().await.expect("built");
            replay.next().await.expect("a record").expect("readable");
            // This sets the timer for a record that may never be due.
            let _ = timeout(Duration::from_millis(10), replay.next()).await;
            replay.control().step(u64::MAX);
            while timeout(TIMEOUT, replay.next()).await.expect("it is released").is_some() {}
        }
    }
}

/// The first failure ended the partition, so a loop that recovered never paused, and never looked for a new leader.
#[tokio::test(flavor = "multi_thread")]
async fn retry_timeout_of_zero_finds_the_new_leader() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let topic = create_when_ready(&client, NewTopic::new("t").partitions(1).replicas(3)).await;
    let producer = client.producer().build();
    producer.send("t", record("before")).await.expect("acknowledged");
    let builder = client.consumer().topic("t").from(Position::End).follow(true).retry_timeout(Duration::ZERO);
    let mut consumer = builder.build().await.expect("built");

    trio.kill(&[topic.partitions[0].leader.expect("it has a leader").0 as usize - 1]);
    let read = async {
        while let Err(error) = consumer.try_next().await {
            consumer.recover(error).expect("an outage is not fatal");
        }
    };
    let (sent, read) = tokio::join!(producer.send("t", record("after")), timeout(2 * TIMEOUT, read));
    sent.expect("acknowledged");
    read.expect("the record arrives");
}
