//! Groups whose committed offsets are not in the log, as after a migration.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use bytes::BufMut;
use quire_broker::Broker;
use quire_client::{
    Client, ConsumeError, GroupConsumer, NewTopic, Offset, PartitionIndex, Position, TopicPartition,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::{KillableBroker, TIMEOUT, connect, record};

async fn start(dir: &Path) -> (Broker, Client) {
    let kafka = Some("127.0.0.1:0".parse().expect("an address"));
    let broker = Broker::builder().data_dir(dir).shards(1).kafka(kafka).start().await.expect("it starts");
    let client = connect(&broker).await;
    (broker, client)
}

/// Starts a broker for both protocols, with this many records in topic `t` and group `g` at this offset.
async fn start_with_commit(records: u64, offset: u64) -> KillableBroker {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let (broker, client) = start(dir.path()).await;
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.expect("created");
    produce_records(&client, 0..records).await;
    let topic = client.admin().describe_topic_metadata("t").await.expect("it is there").id;
    let offsets = BTreeMap::from([(TopicPartition { topic, partition: PartitionIndex(0) }, Offset(offset))]);
    client.admin().reset_group("g", &offsets, &BTreeSet::new()).await.expect("it has no members");
    KillableBroker { broker, client, dir }
}

async fn produce_records(client: &Client, offsets: Range<u64>) {
    let producer = client.producer().build();
    for offset in offsets {
        drop(producer.enqueue("t", record(offset.to_string())).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");
}

/// OffsetCommit, version 6, as Kafka's tools send it.
async fn kafka_commit(broker: &Broker, offset: i64, leader_epoch: i32) {
    let mut request = b"\0\x08\0\x06\0\0\0\x01\0\0".to_vec();
    // Group g without a generation and a member; topic t, partition 0.
    request.put_slice(b"\0\x01g\xff\xff\xff\xff\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0");
    request.put_i64(offset);
    request.put_i32(leader_epoch);
    request.put_i16(0);
    let mut stream =
        TcpStream::connect(broker.kafka_address().expect("it listens")).await.expect("connected");
    stream.write_u32(request.len() as u32).await.expect("sent");
    stream.write_all(&request).await.expect("sent");
    let mut answer = vec![0; stream.read_u32().await.expect("answered") as usize];
    stream.read_exact(&mut answer).await.expect("answered");
    assert!(answer.ends_with(&[0, 0]), "it has an error: {answer:?}");
}

fn join_group(client: &Client) -> GroupConsumer {
    client.consumer().group("g").topics(["t"]).commit_manually().build().expect("settings that hold")
}

async fn next_offset(consumer: &mut GroupConsumer) -> Result<u64, ConsumeError> {
    timeout(TIMEOUT, consumer.next()).await.expect("in time").map(|record| record.offset.0)
}

/// Reads one record in a new member, commits it, and leaves.
async fn process_one(client: &Client) -> u64 {
    let mut consumer = join_group(client);
    let offset = next_offset(&mut consumer).await.expect("a record");
    consumer.commit_sync().await.expect("committed");
    consumer.leave().await.expect("it leaves");
    offset
}

async fn rewound_offsets(client: &Client) -> Vec<(u64, u64)> {
    let report = client.admin().group_report("g").await.expect("it is there");
    report.rewound.iter().map(|offset| (offset.from.0, offset.to.0)).collect()
}

/// Otherwise the member's commits would be dropped, and the next member would skip to the old offset.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_beyond_the_end_goes_on_from_where_it_really_read() {
    for leader_epoch in [-1, 0, 1, 40] {
        let KillableBroker { broker, client, dir } = start_with_commit(2, 0).await;
        kafka_commit(&broker, 100, leader_epoch).await;
        drop(client);
        broker.shutdown().await;
        let (_broker, client) = start(dir.path()).await;
        assert_eq!(process_one(&client).await, 0, "leader epoch {leader_epoch}");
        produce_records(&client, 2..150).await;
        assert_eq!(process_one(&client).await, 1, "leader epoch {leader_epoch}");
        assert_eq!(rewound_offsets(&client).await, [(100, 0)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_grows_past_the_old_offset_before_a_member_commits() {
    let rig = start_with_commit(2, 100).await;
    let mut consumer = join_group(&rig.client);
    assert_eq!(next_offset(&mut consumer).await.expect("a record"), 0);
    produce_records(&rig.client, 2..150).await;
    consumer.leave().await.expect("it leaves");
    assert_eq!((process_one(&rig.client).await, process_one(&rig.client).await), (0, 1));
    assert_eq!(rewound_offsets(&rig.client).await, [(100, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_seeks_beyond_the_end_commits_no_record_that_it_has_not_processed() {
    let rig = start_with_commit(10, 3).await;
    let mut consumer = join_group(&rig.client);
    assert_eq!(next_offset(&mut consumer).await.expect("a record"), 3);
    assert!(consumer.seek("t", PartitionIndex(0), Offset(100)));
    assert_matches!(next_offset(&mut consumer).await, Err(ConsumeError::OffsetOutOfRange { .. }));
    consumer.leave().await.expect("it leaves");
    assert_eq!(process_one(&rig.client).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_that_kafka_clients_commit_are_where_a_native_member_starts() {
    let rig = start_with_commit(10, 3).await;
    for (offset, leader_epoch, first) in [(7, 40, 7), (-1, -1, 0), (5, -1, 5), (-2, -1, 0)] {
        kafka_commit(&rig.broker, offset, leader_epoch).await;
        assert_eq!(process_one(&rig.client).await, first, "after a commit of {offset}");
    }
    assert_eq!(rewound_offsets(&rig.client).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_of_minus_two_is_the_log_start_and_other_negative_ones_are_no_offset() {
    let rig = start_with_commit(9, 5).await;
    let admin = rig.client.admin();
    admin.trim_topic("t", [(PartitionIndex(0), Offset(3))]).await.expect("trimmed");
    for (committed, start) in [(-2, 3), (-1, 7), (-1001, 7)] {
        kafka_commit(&rig.broker, committed, 1).await;
        assert_eq!(admin.describe_group("g").await.expect("it is there").offsets, []);
        let builder = rig.client.consumer().group("g").topics(["t"]).from(Position::Offset(Offset(7)));
        let mut consumer = builder.commit_manually().build().expect("settings that hold");
        assert_eq!(next_offset(&mut consumer).await.expect("a record"), start);
        consumer.leave().await.expect("it leaves");
        assert_eq!(process_one(&rig.client).await, start, "the member has committed its start");
    }
}
