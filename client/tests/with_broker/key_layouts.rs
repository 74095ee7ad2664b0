//! Compares every read and condition by key with a plain scan, on topics with a random history.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, TestRunner};
use quire_client::{
    Client, Condition, ConsumedRecord, KeyHash, NewTopic, Offset, PartitionIndex, Partitioner, Record,
    Timestamp, TopicAlteration,
};
use quire_testing::TestBroker;

const TOPICS: usize = 12;
const KEYS: u8 = 12;

#[derive(Debug, Clone)]
enum Step {
    /// A new producer writes keys with this hash, or else without settings.
    Write(Option<KeyHash>, Vec<u8>),
    WriteTo(u32, u8),
    Grow(u32),
    Trim(u32),
}

fn any_history() -> impl Strategy<Value = Vec<Step>> {
    let hash = prop::option::of(prop::sample::select(&KeyHash::ALL[..]));
    let step = prop_oneof![
        6 => (hash, prop::collection::vec(0..KEYS, 1..6)).prop_map(|(hash, keys)| Step::Write(hash, keys)),
        1 => (0..9u32, 0..KEYS).prop_map(|(partition, key)| Step::WriteTo(partition, key)),
        3 => (1..4u32).prop_map(Step::Grow),
        1 => (0..9u32).prop_map(Step::Trim),
    ];
    prop::collection::vec(step, 1..6)
}

fn key_of(number: u8) -> String {
    format!("key-{number}")
}

async fn write_history(broker: &TestBroker, topic: &str, steps: &[Step]) {
    let (client, mut partitions, mut time) = (broker.client(), 2, 0);
    let mut record = |key: u8| {
        time += 1;
        Record::new(key_of(key), "value").with_timestamp(Timestamp(time))
    };
    broker.create_topic(NewTopic::new(topic).partitions(partitions).config("retention.ms", "-1")).await;

    for step in steps {
        match step {
            Step::Write(hash, keys) => {
                let producer = client
                    .producer()
                    .partitioner(hash.map_or(Partitioner::KeyHash, Partitioner::Hash))
                    .build();
                for key in keys {
                    producer.send(topic, record(*key)).await.expect("acknowledged");
                }
            }
            Step::WriteTo(partition, key) => {
                let (producer, partition) =
                    (client.producer().build(), PartitionIndex(partition % partitions));
                producer
                    .enqueue_to(topic, partition, record(*key))
                    .await
                    .expect("room")
                    .await
                    .expect("acknowledged");
            }
            Step::Grow(added) => {
                partitions += added;
                client
                    .admin()
                    .alter_topic(TopicAlteration::new(topic).partitions(partitions))
                    .await
                    .expect("it grows");
            }
            Step::Trim(partition) => {
                let log = &client.admin().describe_topic(topic).await.expect("it exists").partitions
                    [(partition % partitions) as usize];
                let before = Offset(log.log_start.0 + 1).min(log.high_watermark);
                client.admin().trim_topic(topic, [(log.partition, before)]).await.expect("it is trimmed");
            }
        }
    }
    client
        .admin()
        .alter_topic(TopicAlteration::new(topic).set("key.index.enable", "true"))
        .await
        .expect("it gets an index");
}

async fn scan(client: &Client, topic: &str) -> BTreeMap<Vec<u8>, Vec<ConsumedRecord>> {
    let mut consumer = client.consumer().topic(topic).follow(false).build().await.expect("it opens");
    let mut by_key = BTreeMap::<_, Vec<ConsumedRecord>>::new();
    while let Some(record) = consumer.try_next().await.expect("it can be read") {
        by_key.entry(record.key.clone().expect("it has a key").to_vec()).or_default().push(record);
    }
    by_key.values_mut().for_each(|records| records.sort_by_key(|record| record.timestamp));
    by_key
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_conditions_agree_with_a_scan() {
    let broker = TestBroker::start().await;
    let (client, mut runner) = (broker.client(), TestRunner::new(Config::default()));
    let histories = Vec::from_iter(
        (0..TOPICS).map(|_| any_history().new_tree(&mut runner).expect("a history").current()),
    );

    for (number, steps) in histories.iter().enumerate() {
        let topic = format!("t{number}");
        write_history(&broker, &topic, steps).await;
        let stored = scan(client, &topic).await;

        let producer = client.producer().build();
        for key in (0..KEYS).map(key_of) {
            let records = stored.get(key.as_bytes()).cloned().unwrap_or_default();
            assert_eq!(
                client.history(&topic, &key).await.expect("it can be read"),
                records,
                "{key}, {steps:?}"
            );
            assert_eq!(
                client.latest(&topic, &key).await.expect("it can be read").as_ref(),
                records.last(),
                "{key}, {steps:?}"
            );

            let append = async |last| {
                producer
                    .send_if(
                        &topic,
                        [Record::new(key.clone(), "new")],
                        Condition::last_offset(key.as_str(), last),
                    )
                    .await
            };
            if !records.is_empty() {
                assert!(append(None).await.is_err(), "{key} exists, {steps:?}");
            }
            let own = producer.partition_for(&topic, &key).await.expect("it has a partition");
            let holds = BTreeSet::from_iter(records.iter().map(|record| record.partition))
                .iter()
                .all(|partition| *partition == own);
            let appended = append(records.last().map(|last| last.offset)).await;
            assert_eq!(appended.is_ok(), holds, "{key}, {appended:?}, {steps:?}");
        }
    }
}
