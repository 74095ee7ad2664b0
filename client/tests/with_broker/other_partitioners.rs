//! Reads of a key, and conditional appends, in topics whose producers do not use murmur2.

use std::sync::Arc;

use quire_client::{
    Client, Condition, KeyHash, NewTopic, Offset, Partitioner, Producer, Record, RecordMetadata, SendIfError,
    Timestamp,
};
use quire_testing::TestBroker;

use crate::support::{partition, record_values};

const PARTITIONS: u32 = 6;
const KEYS: usize = 100;

async fn start_broker() -> TestBroker {
    let broker = TestBroker::start().await;
    broker.create_topic(NewTopic::new("t").partitions(PARTITIONS).config("key.index.enable", "true")).await;
    broker
}

fn producer(client: &Client, hash: KeyHash) -> Producer {
    client.producer().partitioner(Partitioner::Hash(hash)).build()
}

/// Returns keys that `hash` and murmur2 put into different partitions.
fn keys_of(hash: KeyHash) -> impl Iterator<Item = String> {
    let differs = move |key: &String| {
        hash.partition(key.as_bytes(), PARTITIONS) != KeyHash::Murmur2.partition(key.as_bytes(), PARTITIONS)
    };
    (0..).map(|number| format!("key-{number}")).filter(differs)
}

async fn produce(producer: &Producer, keys: impl Iterator<Item = String>, value: &'static str) {
    for key in keys {
        drop(producer.enqueue("t", Record::new(key, value)).await.expect("room"));
    }
    producer.flush().await.expect("acknowledged");
}

async fn append(producer: &Producer, key: &str, last: Option<Offset>) -> Result<RecordMetadata, SendIfError> {
    producer.send_if("t", [Record::new(key.to_owned(), "appended")], Condition::last_offset(key, last)).await
}

fn refusal(result: Result<RecordMetadata, SendIfError>) -> String {
    let error = result.expect_err("the partition is wrong");
    assert!(!error.is_conflict() && !error.is_outcome_unknown(), "{error}");
    error.to_string()
}

async fn history(client: &Client, key: &str) -> Vec<String> {
    let records = client.history("t", key).await.expect("it can be read");
    assert_eq!(client.latest("t", key).await.expect("it can be read").as_ref(), records.last());
    record_values(&records)
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_find_the_key_and_only_the_topics_partitioner_appends() {
    for (hash, name) in [(KeyHash::Crc32, "librdkafka"), (KeyHash::Fnv1a, "Sarama")] {
        let broker = start_broker().await;
        let client = broker.client();
        let (fitting, by_murmur2) = (producer(client, hash), producer(client, KeyHash::Murmur2));
        produce(&fitting, keys_of(hash).take(KEYS), "first").await;

        let key = keys_of(hash).next().expect("a key");
        assert_eq!(history(client, &key).await, ["first"]);
        let found = client.key_reader("t", &key).find_partition().await;
        assert_eq!(found, Ok(hash.partition(key.as_bytes(), PARTITIONS)));

        let new_key = keys_of(hash).nth(KEYS).expect("a key");
        let last = client.latest("t", &key).await.expect("it can be read").map(|record| record.offset);
        for (key, last) in [(&key, None), (&key, last), (&new_key, None)] {
            let message = refusal(append(&by_murmur2, key, last).await);
            assert!(message.contains(name) && message.contains(&format!("KeyHash::{hash:?}")), "{message}");
        }

        assert!(append(&fitting, &key, None).await.is_err_and(|error| error.is_conflict()));
        append(&fitting, &key, last).await.expect("it holds");
        append(&client.producer().build(), &new_key, None)
            .await
            .expect("a producer without settings follows the topic");
        assert_eq!(history(client, &key).await, ["first", "appended"]);
        assert_eq!(history(client, &new_key).await, ["appended"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_saw_the_topic_empty_finds_its_first_key() {
    let broker = start_broker().await;
    let (client, key) = (broker.client(), keys_of(KeyHash::Crc32).next().expect("a key"));
    assert!(history(client, &key).await.is_empty());

    produce(&producer(client, KeyHash::Crc32), [key.clone()].into_iter(), "first").await;
    assert_eq!(history(client, &key).await, ["first"]);
    refusal(append(&producer(client, KeyHash::Murmur2), &key, None).await);
    assert!(append(&client.producer().build(), &key, None).await.is_err_and(|error| error.is_conflict()));
}

/// A Rust service wrote the key, and the topic's newest keys all come from librdkafka.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_key_stays_in_its_murmur2_partition() {
    let broker = start_broker().await;
    let (client, key) = (broker.client(), keys_of(KeyHash::Crc32).next().expect("a key"));
    let (by_crc32, by_default) = (producer(client, KeyHash::Crc32), client.producer().build());
    let last = by_default.send("t", Record::new(key.clone(), "first")).await.expect("acknowledged").offset;
    for number in 0..20 {
        produce(&by_crc32, keys_of(KeyHash::Crc32).skip(1 + number * 200).take(200), "other").await;
    }
    assert_eq!(client.topic_partitioner("t").await.expect("found").hash(), None);

    assert_eq!(history(client, &key).await, ["first"]);
    refusal(append(&by_crc32, &key, None).await);
    refusal(append(&by_crc32, &key, Some(last)).await);
    append(&by_default, &key, Some(last)).await.expect("it holds");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_of_mixed_producers_is_read_in_all_its_partitions() {
    let broker = start_broker().await;
    let (client, key) = (broker.client(), keys_of(KeyHash::Crc32).next().expect("a key"));
    let (older, newer) = (client.producer().build(), producer(client, KeyHash::Crc32));
    for (producer, value, time) in [(&older, "a", 1), (&newer, "b", 2), (&older, "c", 3)] {
        let record = Record::new(key.clone(), value).with_timestamp(Timestamp(time));
        producer.send("t", record).await.expect("acknowledged");
    }

    assert_eq!(history(client, &key).await, ["a", "b", "c"]);
    refusal(append(&older, &key, Some(Offset(1))).await);
    refusal(append(&newer, &key, Some(Offset(0))).await);

    let last = Condition::last_offset(key.as_str(), Some(Offset(0)))
        .in_partition(KeyHash::Crc32.partition(key.as_bytes(), PARTITIONS));
    newer.send_if("t", [Record::new(key.clone(), "appended")], last).await.expect("it holds");
    let page = client.key_reader("t", &key).from(Offset(1)).next_page().await.expect("it can be read");
    assert_eq!(record_values(&page.expect("a page")), ["appended"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_a_custom_partitioner_are_found_and_protected() {
    let broker = start_broker().await;
    let client = broker.client();
    let custom = client.producer().partitioner(Partitioner::Custom(Arc::new(|_, _| 0))).build();
    produce(&custom, keys_of(KeyHash::Crc32).take(KEYS), "first").await;

    let is_elsewhere = |key: &String| KeyHash::Murmur2.partition(key.as_bytes(), PARTITIONS) != partition(0);
    let key = keys_of(KeyHash::Crc32).find(is_elsewhere).expect("a key");
    assert_eq!(history(client, &key).await, ["first"]);
    assert!(refusal(append(&client.producer().build(), &key, None).await).contains("in_partition"));
    append(&custom, "new", None).await.expect("it holds");
}
