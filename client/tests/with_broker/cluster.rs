//! The client against a cluster with stopped or unresponsive brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_client::{
    BrokerId, Client, Consumer, ErrorCode, GroupConsumer, NewTopic, Offset, PartitionIndex, Position, Record,
};
use quire_test_support::{EmbeddedCluster, wait_until};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::support::{
    TIMEOUT, ThreeBrokers, admin_profile, create_when_ready, fast_retry_config, partition, record,
    wait_until_any_broker_may_stop,
};

/// The index of broker 3.
const LAST_BROKER: usize = 2;

async fn next_value(consumer: &mut Consumer) -> String {
    let next = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("it follows");
    String::from_utf8_lossy(next.expect("a record").value.as_deref().unwrap_or_default()).into_owned()
}

/// Creates a topic with one partition on each broker. Returns broker 3's partition and another.
async fn create_spread_topic(client: &Client) -> (PartitionIndex, PartitionIndex) {
    wait_until("the topic is spread", async || {
        let topic =
            client.admin().create_topic(NewTopic::new("spread").partitions(3).replicas(1)).await.ok()?;
        let led_by = |is_it: &dyn Fn(BrokerId) -> bool| {
            Some(partition(topic.partitions.iter().position(|it| it.leader.is_some_and(is_it))? as u32))
        };
        let spread = led_by(&|leader| leader == BrokerId(3)).zip(led_by(&|leader| leader != BrokerId(3)));
        if spread.is_none() {
            client.admin().delete_topic("spread").await.expect("deleted");
        }
        spread
    })
    .await
}

async fn wait_until_leaderless(client: &Client, topic: &str, partition: PartitionIndex) {
    wait_until("its broker is missed", async || {
        let described = client.admin().describe_topic(topic).await.ok()?;
        described.partitions[partition.0 as usize].leader.is_none().then_some(())
    })
    .await;
}

/// A leaderless partition must delay neither the other partitions nor a final error.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_without_a_leader_holds_back_no_other() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, led) = create_spread_topic(&client).await;
    let producer = client.producer().delivery_timeout(TIMEOUT).build();
    producer.send_to("spread", led, record("led")).await.expect("acknowledged");
    trio.kill(&[LAST_BROKER]);
    wait_until_leaderless(&client, "spread", lost).await;

    let consumer = || client.consumer().topic("spread").retry_timeout(2 * TIMEOUT);
    let refused = timeout(TIMEOUT / 2, consumer().partitions([lost, partition(9)]).build()).await;
    let refused = refused.expect("it does not wait for the other").expect_err("there is none");
    assert_eq!(refused.code(), Some(ErrorCode::UnknownPartition), "{refused}");
    let offsets = [(lost, Position::End), (led, Position::End)];
    let listed = timeout(TIMEOUT / 2, client.admin().list_offsets("spread", offsets)).await;
    assert!(listed.expect("nothing is waited for").is_err_and(|error| error.is_retriable()));

    let building = timeout(TIMEOUT / 2, consumer().partitions([lost, led]).follow(true).build()).await;
    let mut consumer = building.expect("it waits no longer").expect("one of them is led");
    assert_eq!(next_value(&mut consumer).await, "led");
    trio.restart(LAST_BROKER);
    producer.send_to("spread", lost, record("back")).await.expect("acknowledged");
    assert_eq!(next_value(&mut consumer).await, "back");
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_records_avoid_an_unavailable_partition() {
    const RECORDS: usize = 2000;
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, _) = create_spread_topic(&client).await;
    // Some records wait while all others are sent, one at a time.
    let producer = client.producer().delivery_timeout(RECORDS as u32 * TIMEOUT).build();
    for number in 0..3 {
        producer.send_to("spread", partition(number), record("before")).await.expect("acknowledged");
    }
    trio.kill(&[LAST_BROKER]);
    // Records sent before the producer detects the dead broker may wait for it.
    let mut early = vec![producer.enqueue_to("spread", lost, record("early")).await.expect("room")];
    let noticed = async {
        loop {
            let delivery = producer.enqueue("spread", record("early")).await.expect("room");
            if delivery.partition() != lost && !producer.obstacles().is_empty() {
                break;
            }
            early.push(delivery);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, noticed).await.expect("it notices");
    let (mut taken, mut waiting) = (vec![0; 3], Vec::new());
    for _ in 0..RECORDS {
        let delivery = producer.enqueue("spread", record("after")).await.expect("room");
        match delivery.partition() == lost {
            true => waiting.push(delivery),
            false => {
                taken[delivery.partition().0 as usize] += 1;
                timeout(TIMEOUT, delivery).await.expect("nothing keeps it waiting").expect("acknowledged");
            }
        }
    }
    assert!(waiting.len() <= RECORDS / 50, "{} of {RECORDS} wait", waiting.len());
    for other in (0..3).map(partition).filter(|other| *other != lost) {
        assert!(taken[other.0 as usize] > RECORDS / 4, "{taken:?}");
    }
    // Records with a key stay in their partition.
    let without_key = waiting.len();
    let keyed = (0..).map(|key: u32| Record { key: Some(key.to_string().into()), ..record("keyed") });
    for keyed in keyed.take(20) {
        let delivery = producer.enqueue("spread", keyed).await.expect("room");
        if delivery.partition() == lost {
            waiting.push(delivery);
        }
    }
    assert!(waiting.len() > without_key, "some keys are that partition's");
    trio.restart(LAST_BROKER);
    for delivery in waiting.into_iter().chain(early) {
        timeout(TIMEOUT, delivery).await.expect("it is led again").expect("acknowledged");
    }
}

/// Reads this many values as a group member, skipping redeliveries.
async fn read_distinct_values(consumer: &mut GroupConsumer, count: usize) -> BTreeSet<String> {
    let mut values = BTreeSet::new();
    while values.len() < count {
        let record = timeout(2 * TIMEOUT, consumer.next()).await.expect("more is there").expect("a record");
        values.insert(String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned());
    }
    values
}

fn join_group(client: &Client, group: &str) -> GroupConsumer {
    let builder = client.consumer().group(group).topics(["torn"]).commit_interval(Duration::from_millis(20));
    builder.build().expect("settings that hold")
}

/// A group whose offset lies beyond the truncated log must not skip the records written after the election.
#[tokio::test(flavor = "multi_thread")]
async fn groups_get_every_record_after_an_unclean_election() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let settings = [("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")];
    let topic = NewTopic::new("torn").partitions(1).replicas(2);
    let topic = settings.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
    let placed = create_when_ready(&client, topic).await.partitions[0].clone();
    let leader = placed.leader.expect("it has one");
    let follower = *placed.replicas.iter().find(|replica| **replica != leader).expect("there are two");
    let place = |broker: BrokerId| broker.0 as usize - 1;

    // Uses a new producer each time: an unclean election also loses sequence numbers, which producers report.
    let produce = async |what: &str, count: usize| {
        let producer = client.producer().delivery_timeout(2 * TIMEOUT).build();
        let values: BTreeSet<_> = (0..count).map(|number| format!("{what} {number}")).collect();
        for value in &values {
            drop(producer.enqueue("torn", record(value.clone())).await.expect("room"));
        }
        producer.flush().await.expect("acknowledged");
        values
    };
    produce("everywhere", 700).await;
    trio.kill(&[place(follower)]);
    produce("at the leader alone", 300).await;
    let mut reading = join_group(&client, "reading");
    let mut resting = join_group(&client, "resting");
    assert_eq!(read_distinct_values(&mut reading, 1000).await.len(), 1000);
    assert_eq!(read_distinct_values(&mut resting, 1000).await.len(), 1000);
    resting.commit_sync().await.expect("committed");
    resting.leave().await.expect("it leaves");

    trio.kill(&[place(leader)]);
    trio.restart(place(follower));
    let after = produce("after the election", 400).await;
    assert_eq!(read_distinct_values(&mut reading, 400).await, after);
    assert_eq!(read_distinct_values(&mut join_group(&client, "resting"), 400).await, after);

    // The committed offset now belongs to the new log, so the next member resumes there.
    reading.commit_sync().await.expect("committed");
    reading.leave().await.expect("it leaves");
    let last = produce("last", 1).await;
    assert_eq!(read_distinct_values(&mut join_group(&client, "reading"), 1).await, last);
}

/// A leader check that gets no response must not block fetching.
#[tokio::test(flavor = "multi_thread")]
async fn leader_check_does_not_delay_records() {
    let trio = ThreeBrokers::start().await;
    let client = trio.client(&[0]).await;
    let topic = create_when_ready(&client, NewTopic::new("quiet").partitions(1).replicas(2)).await;
    let leader = topic.partitions[0].leader.expect("it has one").0 as usize - 1;
    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(UdpSocket::bind("127.0.0.1:0").await.expect("a free port"));
    }
    let silent_at = silent.iter().map(|socket| socket.local_addr().expect("bound").to_string());
    let addresses: Vec<_> = [trio.address(leader).to_string()].into_iter().chain(silent_at).collect();
    let profile = trio.profile_of(&[leader]).at(addresses.join(","));
    let reader =
        Client::connect_configured(profile, fast_retry_config()).await.expect("the first one is there");
    let mut consumer = reader.consumer().topic("quiet").follow(true).build().await.expect("built");
    let producer = client.producer().build();
    producer.send("quiet", record("before")).await.expect("acknowledged");
    assert_eq!(next_value(&mut consumer).await, "before");

    let mut packet = [0; 2048];
    timeout(TIMEOUT, silent[0].recv(&mut packet)).await.expect("it looks who leads").expect("a packet");
    producer.send("quiet", record("after")).await.expect("acknowledged");
    let next = timeout(Duration::from_millis(1200), consumer.next()).await;
    let next = next.expect("it reads while it looks").expect("it follows").expect("a record");
    assert_eq!(next.value.as_deref(), Some(b"after".as_slice()));
}

/// The cause of a delay is visible before the delivery timeout.
#[tokio::test(flavor = "multi_thread")]
async fn obstacles_are_reported_and_cleared() {
    let mut trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, led) = create_spread_topic(&client).await;
    let producer = client.producer().delivery_timeout(2 * TIMEOUT).build();
    producer.send_to("spread", lost, record("before")).await.expect("acknowledged");
    assert_eq!(producer.obstacles(), []);
    trio.kill(&[LAST_BROKER]);
    let delivery = producer.enqueue_to("spread", lost, record("after")).await.expect("room");
    let obstacle = wait_until("something stands in the way", async || producer.obstacles().pop()).await;
    assert_eq!((&*obstacle.topic, obstacle.partition), ("spread", lost));
    assert!(obstacle.error.is_retriable(), "{}", obstacle.error);
    producer
        .send_to("spread", led, record("other"))
        .await
        .expect("another partition is none of its business");
    let now = producer.obstacles();
    assert_eq!(now.iter().map(|other| other.since).collect::<Vec<_>>(), [obstacle.since], "it lasts");
    trio.restart(LAST_BROKER);
    timeout(TIMEOUT, delivery).await.expect("in time").expect("acknowledged");
    wait_until("nothing stands in the way any more", async || producer.obstacles().is_empty()).await;
}

/// As with retention, followers delete what their leader has deleted.
#[tokio::test(flavor = "multi_thread")]
async fn records_deleted_on_request_are_gone_from_every_replica() {
    let trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let topic = NewTopic::new("t").partitions(1).replicas(3).config("min.insync.replicas", "3");
    create_when_ready(&client, topic).await;
    let producer = client.producer().build();
    for number in 0..5 {
        producer.send("t", record(number.to_string())).await.expect("acknowledged");
    }
    client.admin().trim_topic("t", [(partition(0), Offset(3))]).await.expect("deleted");
    wait_until("followers hear of it", async || {
        let described = client.admin().describe_topic("t").await.expect("it is there");
        let logs = &described.partitions[0].logs;
        (logs.len() == 3 && logs.iter().all(|log| log.log_start == Offset(3))).then_some(())
    })
    .await;
}

/// An open connection to an unresponsive broker must not be used for admin requests.
#[tokio::test(flavor = "multi_thread")]
async fn admin_request_avoids_an_unresponsive_broker() {
    let trio = ThreeBrokers::start().await;
    let relay = crate::support::Relay::start(trio.address(LAST_BROKER)).await;
    let profile = trio.profile_of(&[0]).at(format!("{},{}", relay.address, trio.address(0)));
    let client = Client::connect_with(profile).await.expect("it connects");
    client.admin().list_topics().await.expect("listed");
    relay.set_cut(true);
    client.admin().create_topic(NewTopic::new("t").replicas(1)).await.expect("another broker creates it");
}

/// A member looks up offsets only when it gets partitions, so it can remember a coordinator long after that broker's removal.
#[tokio::test(flavor = "multi_thread")]
async fn member_reads_new_partitions_after_its_coordinator_was_removed() {
    let mut nodes = EmbeddedCluster::start_nodes(4, |_, builder| builder).await.expect("they start");
    let addresses: Vec<_> = nodes.iter().map(|node| node.address.to_string()).collect();
    let profile = admin_profile(nodes[0].broker().expect("it runs")).at(addresses.join(","));
    let client = Client::connect_configured(profile, fast_retry_config()).await.expect("it connects");
    let admin = client.admin();
    wait_until_any_broker_may_stop(&client).await;
    let produce = async |topic: &str| {
        create_when_ready(&client, NewTopic::new(topic).partitions(1).replicas(3)).await;
        client.producer().build().send(topic, record(topic.to_owned())).await.expect("acknowledged");
    };
    produce("early").await;
    let member =
        client.consumer().group("g").topics(["early", "late"]).commit_interval(Duration::from_secs(3600));
    let mut member = member.build().expect("valid settings");
    assert!(read_distinct_values(&mut member, 1).await.contains("early"));

    let coordinator = admin.describe_group("g").await.expect("described").coordinator;
    wait_until("the coordinator is removed", async || {
        for moved in admin.begin_rebalance(&[coordinator]).await.ok()?.moves {
            admin.reassign(&moved.topic, moved.partition, Some(&moved.to)).await.ok()?;
        }
        admin.remove_broker(coordinator).await.ok()
    })
    .await;
    nodes[coordinator.0 as usize - 1].kill();
    wait_until("the client forgets the broker", async || {
        admin.cluster_status().await.ok().filter(|status| status.brokers.len() == 3)
    })
    .await;

    produce("late").await;
    while !read_distinct_values(&mut member, 1).await.contains("late") {}
}
