//! Consumers, groups, pools and replays of a partition with markers, aborted records and open transactions.

use quire_client::IsolationLevel::{ReadCommitted, ReadUncommitted};
use quire_client::{
    Attempt, Client, ConsumerBuilder, Offset, Position, Speed, Timestamp, Transaction, TransactionalProducer,
};
use quire_test_support::wait_until;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{TIMEOUT, partition, read_to_end, record, record_at, record_values};
use crate::workers::{committed_records, group};

pub async fn start_producer(client: &Client) -> TransactionalProducer {
    client.producer().transactional("writer").start().await.expect("it starts")
}

/// Begins a transaction with one batch for each value and timestamp.
pub async fn begin<'a>(
    producer: &'a mut TransactionalProducer,
    records: &[(&'static str, i64)],
) -> Transaction<'a> {
    let transaction = producer.transaction().await.expect("it begins");
    for (value, time) in records {
        transaction.send_to("t", partition(0), record_at(*value, *time)).await.expect("it is acknowledged");
    }
    transaction
}

/// Writes `a b commit x y abort c commit z abort` at the offsets 0 to 9. The markers have today's time, and the records an early one.
async fn write_history(client: &Client) -> TransactionalProducer {
    let mut producer = start_producer(client).await;
    begin(&mut producer, &[("a", 10), ("b", 20)]).await.commit().await.expect("it commits");
    begin(&mut producer, &[("x", 30), ("y", 40)]).await.abort().await.expect("it aborts");
    begin(&mut producer, &[("c", 50)]).await.commit().await.expect("it commits");
    begin(&mut producer, &[("z", 60)]).await.abort().await.expect("it aborts");
    wait_until("the last marker is committed", async || {
        let end = client.admin().list_offsets_with("t", [(partition(0), Position::End)], ReadCommitted).await;
        end.ok().filter(|end| end[0].offset == Offset(10))
    })
    .await;
    producer
}

async fn read(consumer: ConsumerBuilder) -> String {
    let records = timeout(TIMEOUT, read_to_end(consumer.build().await.expect("it is built"))).await;
    record_values(&records.expect("it reaches its end")).concat()
}

/// risingwave#24720: a reader waited for a record at the last offset, which was a marker.
#[tokio::test(flavor = "multi_thread")]
async fn positions_count_and_find_only_the_records_that_are_read() {
    let rig = TestBroker::with_topic("t", 2).await;
    write_history(rig.client()).await;
    let consumer = || rig.client().consumer().topic("t");
    let time = |time| Position::Timestamp(Timestamp(time));
    for (position, isolation, before, after) in [
        (Position::Offset(Offset(0)), ReadCommitted, "", "abc"),
        (Position::End, ReadCommitted, "abc", ""),
        (Position::BeforeEnd(1), ReadCommitted, "ab", "c"),
        (Position::BeforeEnd(2), ReadCommitted, "a", "bc"),
        (Position::BeforeEnd(4), ReadCommitted, "", "abc"),
        (Position::BeforeEnd(3), ReadUncommitted, "abx", "ycz"),
        (time(20), ReadCommitted, "a", "bc"),
        (time(35), ReadUncommitted, "abx", "ycz"),
        (time(51), ReadCommitted, "abc", ""),
    ] {
        let consumer = || consumer().isolation_level(isolation);
        let parts = [read(consumer().until(position)).await, read(consumer().from(position)).await];
        assert_eq!(parts, [before, after], "{position:?} {isolation:?}");
    }
    let found = rig.client().admin().list_offsets_with("t", [(partition(0), time(25))], ReadCommitted).await;
    assert_eq!(found.expect("it is found")[0].offset, Offset(6));
    let within_abort = consumer().partitions([partition(0)]).from(Position::Offset(Offset(4)));
    assert_eq!(read(within_abort).await, "c");
    assert_eq!(read(consumer().merge_by_time(true).memory_bytes(1)).await, "abc");

    let replay = rig.client().replay().topic("t").speed(Speed::FlatOut);
    let extent = replay.extent().await.expect("it is read");
    assert_eq!((extent.first, extent.last), (Some(Timestamp(10)), Some(Timestamp(50))));
    assert_eq!(replay.rehearse().await.expect("it is read").records, 3);
    assert_eq!(replay.isolation_level(ReadUncommitted).rehearse().await.expect("it is read").records, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_ends_or_holds_only_committed_readers_of_its_partition() {
    let rig = TestBroker::with_topic("t", 2).await;
    let (client, mut producer) = (rig.client(), write_history(rig.client()).await);
    let open = begin(&mut producer, &[("o", 70)]).await;
    let plain = client.producer().build();
    plain.send_to("t", partition(0), record("p")).await.expect("it is acknowledged");
    let consumer = || client.consumer().topic("t");
    assert_eq!(read(consumer()).await, "abc");
    assert_eq!(read(consumer().isolation_level(ReadUncommitted)).await, "abxyczop");
    let listed = client.admin().open_transactions("t").await.expect("the leader responds");
    assert_eq!(Vec::from_iter(listed.iter().map(|it| (it.partition.0, it.first_offset.0))), [(0, 10)]);

    let from_end = consumer().from(Position::End).merge_by_time(true).follow(true);
    let mut following = from_end.build().await.expect("it is built");
    let mut next = async || {
        record_values(&[timeout(TIMEOUT, following.next()).await.unwrap().unwrap().unwrap()]).concat()
    };
    plain.send_to("t", partition(1), record("q")).await.expect("it is acknowledged");
    assert_eq!(next().await, "q", "the merge does not wait for the partition that is held back");
    open.commit().await.expect("it commits");
    assert_eq!([next().await, next().await], ["o", "p"]);
}

/// Aborted batches use credit like all others, and return it although no record is returned.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_little_memory_passes_a_long_aborted_transaction() {
    let rig = TestBroker::with_topic("t", 1).await;
    let mut producer = start_producer(rig.client()).await;
    let long: &str = "x".repeat(5000).leak();
    begin(&mut producer, &[(long, 1); 10]).await.abort().await.expect("it aborts");
    begin(&mut producer, &[("a", 2)]).await.commit().await.expect("it commits");
    let consumer = rig.client().consumer().topic("t").memory_bytes(1).follow(true);
    assert_eq!(read(consumer.until(Position::Offset(Offset(13)))).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_of_groups_and_pools_reaches_zero_behind_final_markers() {
    let rig = TestBroker::with_topic("t", 1).await;
    let (client, mut producer) = (rig.client(), write_history(rig.client()).await);
    let mut member = group(client).commit_manually().build().expect("it is built");
    let mut records = Vec::new();
    while records.len() < 3 {
        records.push(timeout(TIMEOUT, member.next()).await.expect("it comes").expect("it is read"));
    }
    assert_eq!(record_values(&records).concat(), "abc");
    member.commit_sync().await.expect("it is committed");
    member.leave().await.expect("it leaves");
    assert_eq!(committed_records(client).await, 10);

    let pool = group(client).workers(2).start(async |_: Attempt| Ok(())).await.expect("it starts");
    begin(&mut producer, &[("d", 70)]).await.commit().await.expect("it commits");
    begin(&mut producer, &[("x", 80)]).await.abort().await.expect("it aborts");
    wait_until("the pool commits the end", async || committed_records(client).await == 14).await;
    let stats = pool.shutdown().await.expect("it leaves");
    assert_eq!((stats.processed, stats.lag), (1, 0));
}
