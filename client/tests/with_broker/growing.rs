//! Reading a topic that gets more partitions, with the client's default settings.

use quire_client::{Client, Consumer, Position, Speed, Timestamp, TopicAlteration};
use tokio::time::timeout;

use crate::support::{KillableBroker, TIMEOUT, admin_profile, partition, read_to_end, record};

/// Returns a topic of two partitions, and a client that does not share the cache of the one that changes it.
async fn topic_and_reader() -> (KillableBroker, Client) {
    let rig = KillableBroker::with_topic(2).await;
    let reader =
        Client::connect_configured(admin_profile(&rig.broker), Default::default()).await.expect("connected");
    (rig, reader)
}

/// Grows the topic, and sends a record to each partition.
async fn grow_to(client: &Client, partitions: u32) {
    client.admin().alter_topic(TopicAlteration::new("t").partitions(partitions)).await.expect("altered");
    let producer = client.producer().build();
    for index in 0..partitions {
        producer.send_to("t", partition(index), record("x")).await.expect("acknowledged");
    }
}

async fn expect_one_record_each(consumer: &mut Consumer, partitions: u32) {
    let mut read = Vec::new();
    for _ in 0..partitions {
        let next = timeout(TIMEOUT, consumer.try_next()).await.expect("a record arrives");
        read.push(next.expect("readable").expect("it follows").partition.0);
    }
    read.sort_unstable();
    assert_eq!(read, Vec::from_iter(0..partitions));
    assert_eq!(consumer.lag().len(), partitions as usize);
}

/// A follower read only the partitions that it had at its start, and reported a lag of 0.
#[tokio::test(flavor = "multi_thread")]
async fn follower_reads_added_partitions_from_their_beginning() {
    let (rig, reader) = topic_and_reader().await;
    let follower = || reader.consumer().topic("t").from(Position::End).follow(true);
    let never = Position::Timestamp(Timestamp(i64::MAX));
    let mut followers = Vec::new();
    for builder in [follower(), follower().merge_by_time(true), follower().until(never)] {
        followers.push(builder.build().await.expect("built"));
    }
    let mut chosen = follower().partitions([partition(0), partition(1)]).build().await.expect("built");

    for (partitions, received) in [(4, 4), (5, 9)] {
        grow_to(&rig.client, partitions).await;
        for follower in &mut followers {
            expect_one_record_each(follower, partitions).await;
            assert_eq!(follower.monitor().stats().received, received);
        }
        expect_one_record_each(&mut chosen, 2).await;
    }
}

/// They took the partitions from a cache that was up to five minutes old.
#[tokio::test(flavor = "multi_thread")]
async fn new_consumers_and_replays_have_every_partition() {
    let (rig, reader) = topic_and_reader().await;
    let read = async || read_to_end(reader.consumer().topic("t").build().await.expect("built")).await.len();
    assert_eq!(read().await, 0);

    grow_to(&rig.client, 3).await;
    assert_eq!(read().await, 3);

    grow_to(&rig.client, 4).await;
    assert_eq!(reader.replay().topic("t").speed(Speed::FlatOut).rehearse().await.expect("read").records, 7);
}
