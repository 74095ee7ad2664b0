//! Conditional appends, and reads of one key.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quire_client::{
    Acks, Client, ClientConfig, Compression, Condition, ErrorCode, Header, NewTopic, Offset, Partitioner,
    Producer, Record, RecordMetadata, SendError, SendIfError, TopicAlteration,
};
use quire_test_support::wait_until;

use crate::support::{
    KillableBroker, Relay, ThreeBrokers, admin_profile, connect, fast_retry_config, indexed_topic, partition,
    read_to_end, record, record_at, record_values, start_broker,
};

const KEY_INDEX: &str = "key.index.enable";

async fn start_with(topic: NewTopic) -> (KillableBroker, Producer) {
    let rig = KillableBroker::start_with(topic).await;
    let producer = rig.client.producer().build();
    (rig, producer)
}

/// Returns the last record's offset, or the current offset of a conflict.
fn outcome(result: Result<RecordMetadata, SendIfError>) -> Result<u64, Option<u64>> {
    match result {
        Ok(last) => Ok(last.offset.0),
        Err(SendIfError::Conflict { current, .. }) => Err(current.map(|offset| offset.0)),
        Err(error) => panic!("{error}"),
    }
}

/// Appends a value to the key `k`, if its last record has this offset.
async fn append_after(producer: &Producer, last: Option<u64>, value: &str) -> Result<u64, Option<u64>> {
    let unchanged = Condition::last_offset("k", last.map(Offset));
    outcome(producer.send_if("t", [Record::new("k", value.to_owned())], unchanged).await)
}

async fn history(client: &Client) -> Vec<String> {
    record_values(&client.history("t", "k").await.expect("it can be read"))
}

fn at_end(offset: u64) -> Condition {
    Condition::end_offset(partition(0), Offset(offset))
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_appended_together_at_the_expected_end_after_those_enqueued() {
    let rig = KillableBroker::with_topic(1).await;
    let producer = rig.client.producer().linger(Duration::from_secs(10)).acks(Acks::Leader).idempotent(false);
    let producer = producer.compression(Compression::Zstd).build();
    drop(producer.enqueue("t", record("lingering")).await.expect("room"));
    let last = producer.send_if("t", [record("a"), record_at("b", 77)], at_end(1)).await.expect("it holds");
    assert_eq!((last.offset, last.timestamp.0), (Offset(2), 77));
    for stale in [1, 4] {
        assert_eq!(
            outcome(producer.send_if("t", [record("x"), record("y")], at_end(stale)).await),
            Err(Some(3))
        );
    }
    assert_eq!(outcome(producer.send_if("t", [record("c")], at_end(3)).await), Ok(3));
    producer.flush().await.expect("a conflict fails no other send");
    let consumer = rig.client.consumer().topic("t").build().await.expect("built");
    assert_eq!(record_values(&read_to_end(consumer).await), ["lingering", "a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_racing_writers_exactly_one_wins_each_key() {
    let (rig, first) = start_with(indexed_topic(3)).await;
    // Without acknowledgements for its other sends.
    let producers = [first, connect(&rig.broker).await.producer().acks(Acks::None).build()];
    let race = async |key: String| {
        let racers = (0..20).map(|racer: usize| {
            let records = [Record::new(key.clone(), racer.to_string()), Record::new(key.clone(), "more")];
            producers[racer % 2].send_if("t", records, Condition::no_record(&key)).map(outcome)
        });
        let outcomes = join_all(racers).await;
        let winner = outcomes.iter().position(Result::is_ok).expect("one wins");
        let last = outcomes[winner].expect("it won");
        assert_eq!(
            outcomes.iter().filter(|outcome| **outcome == Err(Some(last))).count(),
            19,
            "{outcomes:?}"
        );
        let history = rig.client.history("t", &key).await.expect("it can be read");
        assert_eq!(record_values(&history), [winner.to_string(), "more".to_owned()]);
        assert_eq!(rig.client.latest("t", &key).await.expect("it can be read").as_ref(), history.last());
    };
    join_all((0..20).map(|key| race(format!("key-{key}")))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_reads_as_it_is_consumed_in_pages_and_with_large_records() {
    let (rig, producer) = start_with(indexed_topic(1).config("max.message.bytes", "8MiB")).await;
    let headers =
        vec![Header { key: "h".into(), value: Some("v".into()) }, Header { key: "n".into(), value: None }];
    let sized = |bytes: usize| Record::new("k", vec![b'x'; bytes]);
    let tombstone = Record { value: None, headers, ..sized(0) };
    for record in
        [sized(0), tombstone, sized(150_000), sized(150_000), sized(300_000), sized(1), sized(5 << 20)]
    {
        drop(producer.enqueue("t", record).await.expect("room"));
        drop(producer.enqueue("t", Record::new("other", "")).await.expect("room"));
    }
    producer.flush().await.expect("acknowledged");
    let mut expected = read_to_end(rig.client.consumer().topic("t").build().await.expect("built")).await;
    expected.retain(|record| record.key.as_deref() == Some(b"k"));
    assert!(rig.client.history("t", "k").await.expect("it can be read") == expected);
    assert!(rig.client.latest("t", "k").await.expect("it can be read").as_ref() == expected.last());
    let mut reader = rig.client.key_reader("t", "k").from(Offset(1));
    assert!(reader.next_page().await.expect("it can be read").as_deref() == Some(&expected[1..3]));
    assert_eq!(reader.from(Offset(u64::MAX)).next_page().await, Ok(None));
    assert_eq!(rig.client.latest("t", "").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_appends_and_reads_say_what_is_wrong() {
    let (rig, producer) = start_with(indexed_topic(8)).await;
    let rejection = async |producer: &Producer, records: Vec<Record>, condition| {
        let error = producer.send_if("t", records, condition).await.expect_err("it is invalid");
        assert!(!error.is_conflict() && !error.is_outcome_unknown(), "{error}");
        error.to_string()
    };
    let keyed = |keys: &[&'static str]| keys.iter().map(|key| Record::new(*key, "v")).collect::<Vec<_>>();
    let long_key = "k".repeat(4097);
    for (records, condition, part) in [
        (Vec::new(), at_end(0), "takes 1 to"),
        (vec![record(vec![0; 600_000]); 2], at_end(0), "the topic's limit"),
        (keyed(&["k"]), at_end(u64::MAX), "no partition reaches"),
        (keyed(&["k"]), Condition::end_offset(partition(8), Offset(0)), "has partitions 0 to 7"),
        (keyed(&["k", "a", "b", "c"]), Condition::no_record("k"), "belongs to partition"),
        (vec![record("v")], Condition::no_record("k"), "no record has the condition's key"),
        (
            keyed(&["a"]),
            Condition::no_record("k").in_partition(partition(0)),
            "no record has the condition's key",
        ),
        (keyed(&["k"]), Condition::no_record(&long_key), "4097 bytes"),
    ] {
        let message = rejection(&producer, records, condition).await;
        assert!(message.contains(part), "{message}");
    }
    let round_robin = rig.client.producer().partitioner(Partitioner::RoundRobin).build();
    assert!(rejection(&round_robin, keyed(&["k"]), Condition::no_record("k")).await.contains("in_partition"));
    let code = |result: Result<_, quire_client::Error>| result.map(drop).expect_err("it fails").code();
    assert_eq!(code(rig.client.latest("tt", "k").await), Some(ErrorCode::UnknownTopic));
    let beyond = rig.client.key_reader("t", "k").partition(partition(8));
    assert_eq!(code(beyond.latest().await), Some(ErrorCode::UnknownPartition));
    assert!(rig.client.latest("t", &long_key).await.is_err());
    assert_eq!(rig.client.latest("t", &long_key[1..]).await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_partitioner_places_the_key_and_readers_name_its_partition() {
    let (rig, _) = start_with(indexed_topic(8)).await;
    let last_partition = Partitioner::Custom(Arc::new(|_, partitions| partitions - 1));
    let custom = rig.client.producer().partitioner(last_partition).build();
    assert_eq!(append_after(&custom, None, "a").await, Ok(0));
    let other = connect(&rig.broker).await;
    assert_eq!(history(&other).await, ["a"], "a new sample shows that no hash fits");
    let latest = rig.client.key_reader("t", "k").partition(partition(7)).latest().await;
    assert_eq!(latest.expect("it can be read").map(|record| record.offset), Some(Offset(0)));
    let there = Condition::no_record("k").in_partition(partition(7));
    let by_hash = rig.client.producer().build();
    assert_eq!(outcome(by_hash.send_if("t", [Record::new("k", "b")], there).await), Err(Some(0)));
}

/// The client's cached metadata has the old partition count, and later the id of a deleted topic.
#[tokio::test(flavor = "multi_thread")]
async fn the_index_is_turned_on_later_and_then_fixes_the_partition_count() {
    let (rig, producer) = start_with(NewTopic::new("t")).await;
    let other = connect(&rig.broker).await;
    let command = "quire topic alter t --config key.index.enable=true";
    let unread = rig.client.latest("t", "k").await.expect_err("no index").to_string();
    let unsent = producer
        .send_if("t", [Record::new("k", "a")], Condition::no_record("k"))
        .await
        .expect_err("no index");
    assert!(unread.contains(command) && unsent.to_string().contains(command), "{unread}; {unsent}");

    let alter = async |alteration: TopicAlteration| other.admin().alter_topic(alteration).await;
    alter(TopicAlteration::new("t").partitions(7)).await.expect("altered");
    let old = other.producer().build().send("t", Record::new("k", "old")).await.expect("acknowledged");
    assert_ne!(old.partition, partition(0), "the key has moved");
    let topic = alter(TopicAlteration::new("t").set(KEY_INDEX, "true")).await.expect("altered");
    assert_eq!(topic.overrides[KEY_INDEX], "true");
    assert_eq!(append_after(&producer, None, "new").await, Err(Some(0)));
    assert_eq!(history(&rig.client).await, ["old"]);
    let grown = alter(TopicAlteration::new("t").partitions(9)).await.expect_err("keys would move");
    assert_eq!(grown.code(), Some(ErrorCode::InvalidPartitionCount), "{grown}");

    other.admin().delete_topic("t").await.expect("deleted");
    other.admin().create_topic(indexed_topic(2)).await.expect("created");
    assert_eq!(append_after(&producer, None, "again").await, Ok(0));
    assert_eq!(history(&rig.client).await, ["again"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_cached_an_indexed_topic_follow_a_key_to_its_new_partition() {
    let (rig, producer) = start_with(indexed_topic(1)).await;
    let (reader, other) = (connect(&rig.broker).await, connect(&rig.broker).await);
    assert_eq!(append_after(&producer, Some(9), "stale").await, Err(None));
    assert!(history(&reader).await.is_empty());
    let unaltered = || TopicAlteration::new("t");
    for step in
        [unaltered().set(KEY_INDEX, "false"), unaltered().partitions(7), unaltered().set(KEY_INDEX, "true")]
    {
        other.admin().alter_topic(step).await.expect("altered");
    }
    assert_eq!(append_after(&other.producer().build(), None, "winner").await, Ok(0));
    assert_eq!(append_after(&producer, None, "loser").await, Err(Some(0)));
    assert_eq!(history(&reader).await, ["winner"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_with_a_partition_count_fails_once_the_topic_has_grown() {
    let (rig, producer) = start_with(NewTopic::new("t").partitions(2)).await;
    let append = async |end, count| {
        producer.send_if("t", [record("v")], at_end(end).with_partition_count(count)).await
    };
    assert_eq!(outcome(append(0, 2).await), Ok(0));

    let other = connect(&rig.broker).await;
    other.admin().alter_topic(TopicAlteration::new("t").partitions(3)).await.expect("altered");
    // The leader refuses the first append. The producer knows the new count at the second.
    for _ in 0..2 {
        assert_matches!(
            append(1, 2).await,
            Err(SendIfError::Send(error)) if error.code() == Some(ErrorCode::InvalidPartitionCount)
        );
    }
    assert_matches!(append(1, 0).await, Err(error) if error.to_string().contains("no topic has 0 partitions"));
    assert_eq!(outcome(append(1, 3).await), Ok(1));
}

/// Creates `t` again, through another client, with two records of `k` that take a page each.
async fn recreate_with_two_pages(rig: &KillableBroker) {
    let other = connect(&rig.broker).await;
    other.admin().delete_topic("t").await.expect("deleted");
    other.admin().create_topic(indexed_topic(1)).await.expect("created");
    let records = vec![Record::new("k", vec![0; 200_000]); 2];
    assert_eq!(outcome(other.producer().build().send_if("t", records, at_end(0)).await), Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_of_a_deleted_topic_is_no_condition_for_its_successor() {
    let (rig, producer) = start_with(indexed_topic(1)).await;
    for condition in [Condition::last_offset("k", Offset(1)), at_end(2)] {
        rig.client.latest("t", "k").await.expect("it can be read");
        recreate_with_two_pages(&rig).await;
        let error = producer.send_if("t", [Record::new("k", "v")], condition).await.expect_err("replaced");
        assert!(error.to_string().contains("deleted and created again"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_does_not_continue_in_a_topic_that_was_created_again() {
    let (rig, _) = start_with(indexed_topic(1)).await;
    recreate_with_two_pages(&rig).await;
    let mut reader = rig.client.key_reader("t", "k");
    assert_eq!(reader.next_page().await.expect("it can be read").map(|page| page.len()), Some(1));
    recreate_with_two_pages(&rig).await;
    let error = reader.next_page().await.map(drop).expect_err("replaced");
    assert!(error.to_string().contains("created again"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_may_be_deposed_reports_no_conflict() {
    let mut trio = ThreeBrokers::start().await;
    let leader = trio.create_indexed_topic().await;
    let client = trio.client(&[leader]).await;
    wait_until("the leader knows the topic", async || client.latest("t", "k").await.ok()).await;
    assert_eq!(append_after(&client.producer().build(), None, "first").await, Ok(0));
    // This producer gets its id while the controller is there.
    let producer = client.producer().delivery_timeout(Duration::from_secs(3)).build();
    assert_eq!(append_after(&producer, None, "second").await, Err(Some(0)));
    trio.kill(&[(leader + 1) % 3, (leader + 2) % 3]);
    let reader = client.key_reader("t", "k").retry_timeout(Duration::ZERO);
    wait_until("the session ends", async || {
        reader.latest().await.err().filter(|error| error.to_string().contains("no current metadata"))
    })
    .await;
    let newer = Condition::last_offset("k", Offset(50));
    let error = producer.send_if("t", [Record::new("k", "v")], newer).await.expect_err("no quorum");
    assert_matches!(error, SendIfError::Send(SendError::DeliveryTimeout { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_append_continues_and_close_waits_for_it() {
    let rig = KillableBroker::with_topic(1).await;
    // The memory holds one of these records, so each append must give it back.
    let producer = rig.client.producer().memory_bytes(1500).build();
    let value = || record(vec![0; 1000]);
    assert_eq!(outcome(producer.send_if("t", [value()], at_end(9)).await), Err(Some(0)));
    assert!(producer.send_if("t", [value()], at_end(0)).now_or_never().is_none());
    producer.close().await.expect("closed");
    let stats = producer.stats();
    assert_eq!((stats.sent, stats.failed, stats.buffered_bytes), (1, 0, 0));
    assert_eq!(producer.send_if("t", [value()], at_end(1)).await, Err(SendError::Closed.into()));
    assert_eq!(producer.stats().failed, 1);
    assert_eq!(outcome(rig.client.producer().build().send_if("t", [value()], at_end(0)).await), Err(Some(1)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: compaction starts after ten seconds"]
async fn conditions_follow_compaction() {
    let compacted = indexed_topic(1).config("cleanup.policy", "compact").config("segment.bytes", "65536");
    let (rig, producer) = start_with(compacted.config("min.cleanable.dirty.ratio", "0")).await;
    assert_eq!(append_after(&producer, None, "first").await, Ok(0));
    assert_eq!(append_after(&producer, Some(0), "second").await, Ok(1));
    for _ in 0..3 {
        producer.send("t", Record::new("filler", vec![0; 60_000])).await.expect("acknowledged");
    }
    wait_until("it is compacted", async || history(&rig.client).await == ["second"]).await;
    assert_eq!(append_after(&producer, Some(0), "stale").await, Err(Some(1)));
    assert_eq!(append_after(&producer, Some(1), "third").await, Ok(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_whose_records_are_trimmed_has_none() {
    let (rig, producer) = start_with(indexed_topic(1)).await;
    assert_eq!(append_after(&producer, None, "first").await, Ok(0));
    rig.client.admin().trim_topic("t", [(partition(0), Offset(1))]).await.expect("trimmed");
    assert_eq!(rig.client.latest("t", "k").await, Ok(None));
    assert_eq!(append_after(&producer, Some(0), "stale").await, Err(None));
    assert_eq!(append_after(&producer, None, "second").await, Ok(1));
    assert_eq!(history(&rig.client).await, ["second"]);
}

/// The acknowledgement is lost. Before the retry another writer appends to the key, and the broker restarts.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_a_lost_response_reports_its_own_success() {
    let run = async |trims: bool| {
        let (rig, direct) = start_with(indexed_topic(1)).await;
        let address = rig.broker.address();
        let relay = Relay::start(address).await;
        let profile = admin_profile(&rig.broker).at(format!("quire://{}", relay.address));
        let config = ClientConfig { idle_timeout: Duration::from_secs(2), ..fast_retry_config() };
        let relayed =
            Client::connect_configured(profile, config).await.expect("connected").producer().build();
        assert_eq!(append_after(&relayed, None, "first").await, Ok(0));
        let value = "x".repeat(relay.cut_after_marked_packet());
        let between_attempts = async {
            wait_until("it is appended", async || history(&rig.client).await.len() == 2).await;
            assert_eq!(append_after(&direct, Some(1), "later").await, Ok(2));
            if trims {
                rig.client.admin().trim_topic("t", [(partition(0), Offset(3))]).await.expect("trimmed");
            }
            drop(rig.broker);
            let broker = start_broker(rig.dir.path(), address).await;
            relay.set_cut(false);
            broker
        };
        let (retried, broker) = tokio::join!(append_after(&relayed, Some(0), &value), between_attempts);
        assert_eq!((retried, relayed.stats().retried), (Ok(1), 1));
        assert_eq!(outcome(relayed.send_if("t", [record("end")], at_end(3)).await), Ok(3));
        drop(broker);
    };
    tokio::join!(run(false), run(true));
}

/// Four writers increment a counter with read, decide and append, while its leader is killed.
#[tokio::test(flavor = "multi_thread")]
async fn a_counter_stays_exact_through_a_failover() {
    const INCREMENTS: u64 = 10;
    let mut trio = ThreeBrokers::start().await;
    let (leader, client) = (trio.create_indexed_topic().await, trio.client(&[0, 1, 2]).await);
    let (producer, acknowledged) = (client.producer().build(), AtomicU64::new(0));
    let increment = async || loop {
        let acknowledged_before = acknowledged.load(Ordering::SeqCst);
        let last = client.latest("t", "k").await.expect("it can be read").map(|record| record.offset.0);
        let count = last.map_or(0, |offset| offset + 1);
        assert!(count >= acknowledged_before, "the read misses an acknowledged record");
        if append_after(&producer, last, &count.to_string()).await.is_ok() {
            break acknowledged.fetch_add(1, Ordering::SeqCst);
        }
    };
    let trio = std::sync::Mutex::new(&mut trio);
    let writers = (0..4).map(async |_| {
        for _ in 0..INCREMENTS {
            if increment().await == INCREMENTS {
                trio.lock().expect("no panic").kill(&[leader]);
            }
        }
    });
    join_all(writers).await;
    assert_eq!(
        history(&client).await,
        (0..4 * INCREMENTS).map(|count| count.to_string()).collect::<Vec<_>>()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn read_waits_only_if_its_key_has_a_record_behind_an_open_transaction() {
    let (rig, producer) = start_with(indexed_topic(1)).await;
    for key in ["quiet", "behind", "inside"] {
        producer.send("t", Record::new(key, "old")).await.expect("acknowledged");
    }
    let mut transactional = crate::transactions::start_producer(&rig.client, "bank").await;
    let transaction = transactional.transaction().await.expect("it begins");
    transaction.send("t", Record::new("inside", "new")).await.expect("acknowledged");
    producer.send("t", Record::new("behind", "new")).await.expect("acknowledged");

    assert_eq!(record_values(&rig.client.history("t", "quiet").await.expect("it does not wait")), ["old"]);
    let once = |key| rig.client.key_reader("t", key).retry_timeout(Duration::ZERO);
    let (behind, inside) = (once("behind"), once("inside"));
    for refused in <[_; 2]>::from(tokio::join!(behind.latest(), inside.latest())) {
        let error = refused.expect_err("the old record is outdated");
        assert!(error.is_retriable() && error.to_string().contains("still open"), "{error}");
    }

    let (history, aborted) = tokio::join!(rig.client.history("t", "behind"), transaction.abort());
    aborted.expect("aborted");
    assert_eq!(record_values(&history.expect("read")), ["old", "new"]);
    assert_eq!(record_values(&rig.client.history("t", "inside").await.expect("read")), ["old"]);
}
