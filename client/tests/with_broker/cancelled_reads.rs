//! Every way to receive makes progress, and loses nothing, if a `select!` drops its future at each tick.

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use quire_client::{Client, ConsumedRecord, GroupConsumer, PartitionIndex, Partitioner, Speed};
use quire_testing::TestBroker;

use crate::support::{TIMEOUT, record_at};
use crate::workers::{committed_records, group};

const TICK: Duration = Duration::from_millis(2);
/// The wait of a batch, and the pause between two replayed records.
const MANY_TICKS: Duration = Duration::from_millis(25);
const RECORDS: u64 = 20;

/// Produces records to two partitions in turn, with pauses between them and between their timestamps.
async fn produce_slowly(client: &Client) {
    let producer = client.producer().partitioner(Partitioner::RoundRobin).build();
    for number in 0..RECORDS {
        let at = 1_000_000 + number as i64 * MANY_TICKS.as_millis() as i64;
        producer.send("t", record_at(number.to_string(), at)).await.expect("acknowledged");
        tokio::time::sleep(3 * TICK).await;
    }
}

/// Calls `receive` beside a tick until all records have come, and checks that each came once and in order.
async fn receive_all(mut receive: impl AsyncFnMut() -> Vec<ConsumedRecord>) {
    let (started, mut ticks) = (Instant::now(), tokio::time::interval(TICK));
    let mut next_offsets = [0; 2];
    let mut dropped = 0;
    while next_offsets.iter().sum::<u64>() < RECORDS {
        assert!(started.elapsed() < TIMEOUT, "it has stalled at {next_offsets:?}");
        tokio::select! {
            biased;
            _ = ticks.tick() => dropped += 1,
            records = receive() => for ConsumedRecord { partition: PartitionIndex(index), offset, .. } in records {
                assert_eq!(offset.0, next_offsets[index as usize]);
                next_offsets[index as usize] += 1;
            },
        }
    }
    assert!(dropped > 0);
}

async fn check_member(mut receive: impl AsyncFnMut(&mut GroupConsumer) -> Vec<ConsumedRecord>) {
    let broker = TestBroker::with_topic("t", 2).await;
    let mut member = group(broker.client()).start().await.expect("it starts");
    tokio::join!(produce_slowly(broker.client()), receive_all(async || receive(&mut member).await));

    member.commit_sync().await.expect("committed");
    assert_eq!(committed_records(broker.client()).await, RECORDS);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_single_records() {
    check_member(async |member| vec![member.next().await.expect("a record")]).await;
    check_member(async |member| Vec::from_iter(member.try_next().await.expect("a record"))).await;
    check_member(async |member| vec![StreamExt::next(member).await.expect("no end").expect("a record")])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_batches() {
    check_member(async |member| member.next_batch(500).await.expect("records")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_returns_timed_batches() {
    check_member(async |member| member.next_batch_within(500, MANY_TICKS).await.expect("records")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_changes_its_method_while_a_batch_is_open() {
    let mut calls = 0;
    check_member(async |member| {
        calls += 1;
        match calls % 20 {
            0 => vec![member.next().await.expect("a record")],
            7 => member.next_batch(2).await.expect("records"),
            14 => vec![StreamExt::next(member).await.expect("no end").expect("a record")],
            _ => member.next_batch_within(500, TIMEOUT).await.expect("records"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_returns_records() {
    let broker = TestBroker::with_topic("t", 2).await;
    let build = async || broker.client().consumer().topic("t").follow(true).build().await.expect("built");
    let (mut by_next, mut by_try_next, mut by_stream) = (build().await, build().await, build().await);
    tokio::join!(
        produce_slowly(broker.client()),
        receive_all(async || vec![by_next.next().await.expect("no end").expect("a record")]),
        receive_all(async || Vec::from_iter(by_try_next.try_next().await.expect("a record"))),
        receive_all(async || vec![StreamExt::next(&mut by_stream).await.expect("no end").expect("a record")]),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_returns_records_whose_pause_and_filter_outlast_a_tick() {
    let broker = TestBroker::with_topic("t", 2).await;
    produce_slowly(broker.client()).await;
    let replay = broker.client().replay().topic("t").speed(Speed::Recorded);
    let filtered = replay.clone().filter(async |_| {
        tokio::time::sleep(MANY_TICKS).await;
        true
    });

    let (mut by_next, mut by_stream) =
        (replay.build().await.expect("built"), filtered.build().await.expect("built"));
    tokio::join!(
        receive_all(async || vec![by_next.next().await.expect("no end").expect("a record")]),
        receive_all(async || vec![StreamExt::next(&mut by_stream).await.expect("no end").expect("a record")]),
    );
}
