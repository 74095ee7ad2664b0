//! Reading from the replica in the consumer's rack, and from the leader when that one is gone.

use std::time::Duration;

use quire_client::{BrokerId, Client, Consumer, NewTopic, Position};
use quire_test_support::{EmbeddedCluster, EmbeddedNode};
use tokio::time::timeout;

use crate::committed_reads::{begin, start_producer};
use crate::support::{
    TIMEOUT, connect, create_when_ready, partition, record, record_values, wait_until_any_broker_may_stop,
};

/// Brokers 1, 2 and 3 in racks a, b and c.
struct RackCluster {
    nodes: Vec<EmbeddedNode>,
    client: Client,
}

impl RackCluster {
    async fn start() -> RackCluster {
        let started = EmbeddedCluster::start_nodes(3, |at, builder| builder.rack(["a", "b", "c"][at])).await;
        let nodes = started.expect("they start");
        let client = connect(nodes[0].broker().expect("it runs")).await;
        wait_until_any_broker_may_stop(&client).await;
        RackCluster { nodes, client }
    }

    /// Creates `t` on all three brokers. Returns its leader, another broker, and that broker's rack.
    async fn topic(&self) -> (BrokerId, BrokerId, &'static str) {
        let topic = create_when_ready(&self.client, NewTopic::new("t").partitions(1).replicas(3)).await;
        let leader = topic.partitions[0].leader.expect("it has one");
        // Not the one that the client's profile names, so that it can go away.
        let near = [BrokerId(2), BrokerId(3)].into_iter().find(|id| *id != leader).expect("there are two");
        (leader, near, ["a", "b", "c"][near.0 as usize - 1])
    }

    async fn produce(&self, numbers: std::ops::Range<u32>) {
        let producer = self.client.producer().build();
        for number in numbers {
            drop(producer.enqueue("t", record(number.to_string())).await.expect("room"));
        }
        producer.close().await.expect("acknowledged");
    }

    async fn consumer(&self, rack: &str) -> Consumer {
        let builder = self.client.consumer().topic("t").from(Position::Beginning).follow(true).rack(rack);
        builder.build().await.expect("built")
    }
}

async fn read_values(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut records = Vec::new();
    while records.len() < count {
        let next = timeout(TIMEOUT, consumer.next()).await.expect("it comes in time");
        records.push(next.expect("it follows").expect("a record"));
    }
    record_values(&records)
}

fn number_strings(numbers: std::ops::Range<u32>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_come_from_the_near_replica_and_from_the_leader_once_that_is_gone() {
    let mut racks = RackCluster::start().await;
    let (leader, near, rack) = racks.topic().await;
    racks.produce(0..100).await;

    let mut consumer = racks.consumer(rack).await;
    let mut far = racks.consumer("nowhere").await;
    assert_eq!(read_values(&mut consumer, 100).await, number_strings(0..100));
    assert_eq!(read_values(&mut far, 100).await, number_strings(0..100));
    assert_eq!(consumer.sources(), [(partition(0), Some(near))]);
    assert_eq!(far.sources(), [(partition(0), Some(leader))], "no broker is in that rack");

    racks.produce(100..200).await;
    assert_eq!(read_values(&mut consumer, 50).await, number_strings(100..150));
    racks.nodes[near.0 as usize - 1].stop().await.expect("it runs");
    assert_eq!(read_values(&mut consumer, 50).await, number_strings(150..200));
    racks.produce(200..300).await;
    assert_eq!(read_values(&mut consumer, 100).await, number_strings(200..300));
    assert_eq!(consumer.sources(), [(partition(0), Some(leader))]);
}

/// Jepsen on Bufstream: a cached last stable offset left consumers waiting. Here only a marker follows the records.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_skips_aborted_records_and_wakes_its_consumer_at_a_marker() {
    let racks = RackCluster::start().await;
    let (_, near, rack) = racks.topic().await;
    let mut producer = start_producer(&racks.client).await;
    let mut consumer = racks.consumer(rack).await;
    begin(&mut producer, &[("x", 1)]).await.abort().await.expect("it aborts");
    let open = begin(&mut producer, &[("a", 2)]).await;
    assert!(timeout(Duration::from_millis(300), consumer.next()).await.is_err(), "nothing is committed");
    open.commit().await.expect("it commits");
    assert_eq!(read_values(&mut consumer, 1).await, ["a"]);
    assert_eq!(consumer.sources(), [(partition(0), Some(near))]);
}
