//! Brokers of a cluster that are away or silent.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_client::{
    BrokerId, Client, Consumer, ErrorCode, GroupConsumer, NewTopic, Offset, PartitionIndex, Position, Record,
};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::support::{Trio, partition, quick, record};

/// Nothing here takes this long.
const PATIENCE: Duration = Duration::from_secs(30);
/// The place of broker 3.
const LAST: usize = 2;

async fn next_value(consumer: &mut Consumer) -> String {
    let next = timeout(PATIENCE, consumer.next()).await.expect("in time").expect("it follows");
    String::from_utf8_lossy(next.expect("a record").value.as_deref().unwrap_or_default()).into_owned()
}

/// A topic of one partition on each broker; gives broker 3's and another one.
async fn spread(client: &Client) -> (PartitionIndex, PartitionIndex) {
    let placed = async {
        loop {
            let topic = NewTopic::new("spread").partitions(3).replicas(1);
            if let Ok(topic) = client.admin().create_topic(topic).await {
                let led_by = |is_it: &dyn Fn(BrokerId) -> bool| {
                    topic.partitions.iter().position(|partition| partition.leader.is_some_and(is_it))
                };
                let last = led_by(&|leader| leader == BrokerId(3));
                if let (Some(last), Some(other)) = (last, led_by(&|leader| leader != BrokerId(3))) {
                    return (partition(last as u32), partition(other as u32));
                }
                client.admin().delete_topic("spread").await.expect("deleted");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, placed).await.expect("it is created")
}

async fn has_no_leader(client: &Client, topic: &str, partition: PartitionIndex) {
    let lost = async {
        loop {
            let described = client.admin().describe_topic(topic).await;
            if described.is_ok_and(|topic| topic.partitions[partition.0 as usize].leader.is_none()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, lost).await.expect("its broker is missed");
}

/// One partition without a leader held back a whole consumer, and what was wrong for good was told when it had waited for that
/// partition in vain.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_without_a_leader_holds_back_no_other() {
    let mut trio = Trio::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, led) = spread(&client).await;
    let producer = client.producer().delivery_timeout(PATIENCE).build();
    producer.send_to("spread", led, record("led")).await.expect("acknowledged");
    trio.kill(&[LAST]);
    has_no_leader(&client, "spread", lost).await;

    let consumer = || client.consumer().topic("spread").retry_timeout(2 * PATIENCE);
    let refused = timeout(PATIENCE / 2, consumer().partitions([lost, partition(9)]).build()).await;
    let refused = refused.expect("it does not wait for the other").expect_err("there is none");
    assert_eq!(refused.code(), Some(ErrorCode::UnknownPartition), "{refused}");
    let offsets = [(lost, Position::End), (led, Position::End)];
    let listed = timeout(PATIENCE / 2, client.admin().list_offsets("spread", offsets)).await;
    assert!(listed.expect("nothing is waited for").is_err_and(|error| error.is_retriable()));

    let building = timeout(PATIENCE / 2, consumer().partitions([lost, led]).follow(true).build()).await;
    let mut consumer = building.expect("it waits no longer").expect("one of them is led");
    assert_eq!(next_value(&mut consumer).await, "led");
    trio.start_again(LAST);
    producer.send_to("spread", lost, record("back")).await.expect("acknowledged");
    assert_eq!(next_value(&mut consumer).await, "back");
}

/// Records without a key gathered for the partition that took none, and waited there while the others had nothing to do.
#[tokio::test(flavor = "multi_thread")]
async fn records_without_a_key_avoid_a_partition_that_takes_none() {
    const RECORDS: usize = 2000;
    let mut trio = Trio::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, _) = spread(&client).await;
    let producer = client.producer().delivery_timeout(4 * PATIENCE).build();
    for number in 0..3 {
        producer.send_to("spread", partition(number), record("before")).await.expect("acknowledged");
    }
    trio.kill(&[LAST]);
    // A producer needs a moment to notice that a broker is gone. Records that come before may wait for it.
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
    timeout(PATIENCE, noticed).await.expect("it notices");
    let (mut taken, mut waiting) = (vec![0; 3], Vec::new());
    for _ in 0..RECORDS {
        let delivery = producer.enqueue("spread", record("after")).await.expect("room");
        match delivery.partition() == lost {
            true => waiting.push(delivery),
            false => {
                taken[delivery.partition().0 as usize] += 1;
                timeout(PATIENCE, delivery).await.expect("nothing keeps it waiting").expect("acknowledged");
            }
        }
    }
    assert!(waiting.len() <= RECORDS / 50, "{} of {RECORDS} wait", waiting.len());
    for other in (0..3).map(partition).filter(|other| *other != lost) {
        assert!(taken[other.0 as usize] > RECORDS / 4, "{taken:?}");
    }
    // Records with a key stay where their key says.
    let without_key = waiting.len();
    let keyed = (0..).map(|key: u32| Record { key: Some(key.to_string().into()), ..record("keyed") });
    for keyed in keyed.take(20) {
        let delivery = producer.enqueue("spread", keyed).await.expect("room");
        if delivery.partition() == lost {
            waiting.push(delivery);
        }
    }
    assert!(waiting.len() > without_key, "some keys are that partition's");
    trio.start_again(LAST);
    for delivery in waiting.into_iter().chain(early) {
        timeout(PATIENCE, delivery).await.expect("it is led again").expect("acknowledged");
    }
}

/// So many values, as a group's member is given them; what it was given before is passed over.
async fn values_of(consumer: &mut GroupConsumer, count: usize) -> BTreeSet<String> {
    let mut values = BTreeSet::new();
    while values.len() < count {
        let record = timeout(2 * PATIENCE, consumer.next()).await.expect("more is there").expect("a record");
        values.insert(String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned());
    }
    values
}

fn member_of(client: &Client, group: &str) -> GroupConsumer {
    let builder = client.consumer().group(group).topics(["torn"]).commit_interval(Duration::from_millis(20));
    builder.build().expect("settings that hold")
}

/// Groups went to the end of a log that was shorter than what they had read, and once it had grown again they stayed where they
/// were: what was written in between they never got.
#[tokio::test(flavor = "multi_thread")]
async fn groups_get_every_record_after_an_unclean_election() {
    let mut trio = Trio::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let settings = [("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")];
    let topic = || {
        let topic = NewTopic::new("torn").partitions(1).replicas(2);
        settings.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value))
    };
    let created = async {
        loop {
            match client.admin().create_topic(topic()).await {
                Ok(topic) => return topic.partitions[0].clone(),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let placed = timeout(PATIENCE, created).await.expect("it is created");
    let leader = placed.leader.expect("it has one");
    let follower = *placed.replicas.iter().find(|replica| **replica != leader).expect("there are two");
    let place = |broker: BrokerId| broker.0 as usize - 1;

    // A new producer each time: an unclean election loses the last sequence numbers of producers too, and they report that.
    let produce = async |what: &str, count: usize| {
        let producer = client.producer().delivery_timeout(2 * PATIENCE).build();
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
    let mut reading = member_of(&client, "reading");
    let mut resting = member_of(&client, "resting");
    assert_eq!(values_of(&mut reading, 1000).await.len(), 1000);
    assert_eq!(values_of(&mut resting, 1000).await.len(), 1000);
    resting.commit_sync().await.expect("committed");
    resting.leave().await.expect("it leaves");

    trio.kill(&[place(leader)]);
    trio.start_again(place(follower));
    let after = produce("after the election", 400).await;
    assert_eq!(values_of(&mut reading, 400).await, after);
    assert_eq!(values_of(&mut member_of(&client, "resting"), 400).await, after);

    // What is committed is of this history now: whoever comes next goes on from there.
    reading.commit_sync().await.expect("committed");
    reading.leave().await.expect("it leaves");
    let last = produce("last", 1).await;
    assert_eq!(values_of(&mut member_of(&client, "reading"), 1).await, last);
}

/// While a quiet partition's reader asked others who leads, and those did not answer, it read nothing.
#[tokio::test(flavor = "multi_thread")]
async fn looking_who_leads_holds_up_no_record() {
    let trio = Trio::start().await;
    let client = trio.client(&[0]).await;
    let created = async {
        loop {
            let topic = NewTopic::new("quiet").partitions(1).replicas(2);
            match client.admin().create_topic(topic).await {
                Ok(topic) => return topic.partitions[0].leader.expect("it has one"),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let leader = timeout(PATIENCE, created).await.expect("it is created").0 as usize - 1;
    let mut silent = Vec::new();
    for _ in 0..8 {
        silent.push(UdpSocket::bind("127.0.0.1:0").await.expect("a free port"));
    }
    let silent_at = silent.iter().map(|socket| socket.local_addr().expect("bound").to_string());
    let addresses: Vec<_> = [trio.address(leader).to_string()].into_iter().chain(silent_at).collect();
    let profile = trio.profile_of(&[leader]).at(addresses.join(","));
    let reader = Client::connect_configured(profile, quick()).await.expect("the first one is there");
    let mut consumer = reader.consumer().topic("quiet").follow(true).build().await.expect("built");
    let producer = client.producer().build();
    producer.send("quiet", record("before")).await.expect("acknowledged");
    assert_eq!(next_value(&mut consumer).await, "before");

    let mut packet = [0; 2048];
    timeout(PATIENCE, silent[0].recv(&mut packet)).await.expect("it looks who leads").expect("a packet");
    producer.send("quiet", record("after")).await.expect("acknowledged");
    let next = timeout(Duration::from_millis(1200), consumer.next()).await;
    let next = next.expect("it reads while it looks").expect("it follows").expect("a record");
    assert_eq!(next.value.as_deref(), Some(b"after".as_slice()));
}

/// What a record waits for was told when its time was over, half a minute later.
#[tokio::test(flavor = "multi_thread")]
async fn what_records_wait_for_can_be_seen_and_that_it_is_over() {
    let mut trio = Trio::start().await;
    let client = trio.client(&[0, 1]).await;
    let (lost, led) = spread(&client).await;
    let producer = client.producer().delivery_timeout(2 * PATIENCE).build();
    producer.send_to("spread", lost, record("before")).await.expect("acknowledged");
    assert_eq!(producer.obstacles(), []);
    trio.kill(&[LAST]);
    let delivery = producer.enqueue_to("spread", lost, record("after")).await.expect("room");
    let seen = async {
        loop {
            if let Some(obstacle) = producer.obstacles().pop() {
                return obstacle;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let obstacle = timeout(PATIENCE, seen).await.expect("something stands in the way");
    assert_eq!((&*obstacle.topic, obstacle.partition), ("spread", lost));
    assert!(obstacle.error.is_retriable(), "{}", obstacle.error);
    producer
        .send_to("spread", led, record("other"))
        .await
        .expect("another partition is none of its business");
    let now = producer.obstacles();
    assert_eq!(now.iter().map(|other| other.since).collect::<Vec<_>>(), [obstacle.since], "it lasts");
    trio.start_again(LAST);
    timeout(PATIENCE, delivery).await.expect("in time").expect("acknowledged");
    let gone = async {
        while !producer.obstacles().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, gone).await.expect("nothing stands in the way any more");
}

/// As with retention, followers delete what their leader has deleted.
#[tokio::test(flavor = "multi_thread")]
async fn records_deleted_on_request_are_gone_from_every_replica() {
    let trio = Trio::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    let topic = NewTopic::new("t").partitions(1).replicas(3).config("min.insync.replicas", "3");
    let created = async {
        while client.admin().create_topic(topic.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, created).await.expect("every broker is there");
    let producer = client.producer().build();
    for number in 0..5 {
        producer.send("t", record(number.to_string())).await.expect("acknowledged");
    }
    client.admin().trim_topic("t", [(partition(0), Offset(3))]).await.expect("deleted");
    let everywhere = async {
        loop {
            let described = client.admin().describe_topic("t").await.expect("it is there");
            let logs = &described.partitions[0].logs;
            if logs.len() == 3 && logs.iter().all(|log| log.log_start == Offset(3)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, everywhere).await.expect("followers hear of it");
}

/// An open connection to a broker that had fallen silent took every change, until it timed out.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_not_sent_to_a_broker_that_has_fallen_silent() {
    let trio = Trio::start().await;
    let relay = crate::support::Relay::start(trio.address(LAST)).await;
    let profile = trio.profile_of(&[0]).at(format!("{},{}", relay.address, trio.address(0)));
    let client = Client::connect_with(profile).await.expect("it connects");
    client.admin().list_topics().await.expect("listed");
    relay.cut(true);
    client.admin().create_topic(NewTopic::new("t").replicas(1)).await.expect("another broker creates it");
}
