//! A retry reaches only the group that has failed, and a dead letter lives no longer than its origin's records.

use std::sync::{Arc, Mutex};

use quire_client::{
    Attempt, Client, ConsumedRecord, DeadLetter, HandlerError, NewTopic, Offset, PartitionIndex, Position,
    Record, Timestamp, TopicAlteration, TopicPartition, WorkerPool,
};
use quire_protocol::retry::{self, RetryMark};
use quire_test_support::wait_within;
use quire_testing::TestBroker;

use crate::queues::until_letters;
use crate::sharing::until_stats;
use crate::support::TIMEOUT;

const FIRST_TIME: Timestamp = Timestamp(1_700_000_000_000);

type Seen = Arc<Mutex<Vec<ConsumedRecord>>>;

fn marked(group: &str, offset: Offset, value: &'static str) -> Record {
    let (group, topic) = (group.to_owned(), "t".to_owned());
    let mark = RetryMark {
        group,
        topic,
        partition: PartitionIndex(0),
        offset,
        timestamp: Some(FIRST_TIME),
        is_exclusive: true,
    };
    Record { headers: mark.headers(), ..Record::new("k", value) }
}

/// Writes a retry of a record of topic `t` to the group's retry topic, which it creates as the brokers do.
pub async fn send_retry(client: &Client, group: &str, offset: Offset, value: &'static str) {
    let name = retry::topic_of(group);
    let topic = NewTopic::new(&name)
        .partitions(1)
        .config(retry::GROUP_SETTING, group)
        .config("dead.letter.origins", "t");
    let _ = client.admin().create_topic(topic).await;
    // The client may know an earlier topic of this name.
    let send = async || client.producer().build().send(&name, marked(group, offset, value)).await.ok();
    wait_within(TIMEOUT, "the retry is stored", send).await;
}

/// Starts a pool and a share worker, which reject the value "bad". Both would skip the older records of a topic.
async fn start_groups(client: &Client) -> [(&'static str, WorkerPool, Seen); 2] {
    let handler = |seen: Seen| {
        async move |attempt: Attempt| {
            seen.lock().expect("no panic").push(attempt.record().clone());
            if attempt.value_str() == Some("bad") { Err(HandlerError::dead("bad")) } else { Ok(()) }
        }
    };
    let (of_pool, of_queue) = (Seen::default(), Seen::default());
    let pool = client.consumer().from(Position::End).group("pool").topics(["t"]).workers(1);
    let pool = pool.start(handler(Arc::clone(&of_pool))).await.expect("it starts");
    until_stats(&pool, "the pool has its partition", |stats| stats.partitions == 1).await;
    let queue = client.share_group("queue").topics(["t"]).start_at(quire_client::ShareStart::End);
    let queue = queue.start(handler(Arc::clone(&of_queue))).await.expect("it starts");
    [("pool", pool, of_pool), ("queue", queue, of_queue)]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_has_its_first_position_and_fails_again_as_one_letter() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    for (group, pool, seen) in start_groups(client).await {
        send_retry(client, group, Offset(41), "bad").await;
        until_stats(&pool, "the retry fails", |stats| stats.dead == 1).await;

        let seen = seen.lock().expect("no panic").remove(0);
        assert_eq!(
            (&*seen.topic, seen.offset, seen.timestamp, seen.headers),
            ("t", Offset(41), FIRST_TIME, Vec::new())
        );
        let letter = until_letters(client, &format!("dlq.{group}"), 1).await.remove(0);
        let origin = DeadLetter::parse(&letter).expect("a dead letter");
        assert_eq!((origin.topic.as_str(), origin.offset, origin.timestamp), ("t", Offset(41), FIRST_TIME));
        assert_eq!(
            (origin.is_from_share_group, DeadLetter::original_record(&letter).headers),
            (group == "queue", Vec::new())
        );
        let config = client.admin().describe_topic_metadata(&letter.topic).await.expect("described").config;
        assert_eq!(config["dead.letter.origins"], "t");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_skips_the_exclusive_retries_of_other_groups() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    let groups = start_groups(client).await;
    let producer = client.producer().build();
    for record in
        [marked("java", Offset(7), "again"), Record::new("k", "new"), marked("java", Offset(8), "again")]
    {
        producer.send("t", record).await.expect("acknowledged");
    }

    for (_, pool, seen) in groups {
        until_stats(&pool, "all are finished", |stats| stats.processed == 3).await;
        assert_eq!(
            Vec::from_iter(seen.lock().expect("no panic").iter().map(|record| record.offset)),
            [Offset(1)]
        );
    }
    let mut ledger =
        client.consumer().topic("t").follow(false).group("ledger").start().await.expect("it starts");
    assert_eq!(ledger.try_next().await.expect("a record").map(|record| record.offset), Some(Offset(1)));
    assert_eq!(ledger.try_next().await.expect("the group commits the range"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_with_more_headers_than_a_request_takes_become_letters() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    let producer = client.producer().build();
    for headers in [20_000].into_iter().chain([100; 400]) {
        let record = (0..headers).fold(Record::from_value("v"), |record, _| record.with_header("h", ""));
        drop(producer.enqueue("t", record).await.expect("room"));
    }
    producer.close().await.expect("acknowledged");

    let pool = client.consumer().group("g").topics(["t"]).workers(64);
    let _pool = pool.start(async |_| Err(HandlerError::dead("bad"))).await.expect("it starts");
    let letters = until_letters(client, "dlq.g", 401).await;
    assert_eq!(letters.iter().filter(|letter| letter.value.is_some()).count(), 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_range_processes_its_retries_when_it_runs_again() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    client.producer().build().send("t", Record::new("k", "v")).await.expect("acknowledged");
    let run = async || {
        let pool = client.consumer().topic("t").until(Position::Offset(Offset(1))).group("repair").workers(1);
        pool.run(async |_| Ok(()), std::future::pending::<()>()).await.expect("it ends").processed
    };

    assert_eq!(run().await, 1);
    send_retry(client, "repair", Offset(0), "v").await;
    assert_eq!([run().await, run().await], [1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_made_before_the_first_letter_keeps_only_its_chosen_retention() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    let [_pool, _queue] = start_groups(client).await;
    broker.create_topic(NewTopic::new("dlq.queue")).await;
    let allowing = NewTopic::new("dlq.pool").config("errors.deadletterqueue.group.enable", "true");
    broker.create_topic(allowing.config("retention.ms", "86400000")).await;
    client.producer().build().send("t", Record::new("k", "bad")).await.expect("acknowledged");

    for (topic, retention) in [("dlq.queue", "-1"), ("dlq.pool", "86400000")] {
        until_letters(client, topic, 1).await;
        let config = client.admin().describe_topic_metadata(topic).await.expect("described").config;
        assert_eq!(
            ["retention.ms", "dead.letter.origins"].map(|name| config[name].as_str()),
            [retention, "t"]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_erases_the_letters_and_retries_of_its_topic_or_names_their_topic() {
    let broker = TestBroker::with_topic("t", 1).await;
    let (client, admin) = (broker.client(), broker.client().admin());
    broker.create_topic(NewTopic::new("u").partitions(1)).await;
    for topic in ["t", "u"] {
        client.producer().build().send(topic, Record::new("k", "v")).await.expect("acknowledged");
    }
    for (group, topics) in [("one", &["t"][..]), ("both", &["t", "u"])] {
        let pool = client.consumer().group(group).topics(topics.iter().copied()).workers(1);
        let pool = pool.start(async |_| Err(HandlerError::dead("bad"))).await.expect("it starts");
        until_stats(&pool, "all are letters", |stats| stats.dead == topics.len() as u64).await;
        pool.shutdown().await.expect("it leaves");
    }
    send_retry(client, "one", Offset(0), "v").await;

    let refusal = admin.purge_topic("t").await.expect_err("it would erase the letters of u").to_string();
    assert!(refusal.contains("quire topic delete dlq.both --purge"), "{refusal}");
    admin.purge_topic("dlq.both").await.expect("purged");
    admin.purge_topic("t").await.expect("purged");
    let left = admin.list_topics().await.expect("listed").into_iter().map(|topic| topic.name);
    assert_eq!(Vec::from_iter(left.filter(|name| !name.starts_with("__"))), ["u"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_finds_the_letters_from_before_a_renaming() {
    for has_namesake in [false, true] {
        let broker = TestBroker::with_topic("t", 1).await;
        let (client, admin) = (broker.client(), broker.client().admin());
        client.producer().build().send("t", Record::new("k", "v")).await.expect("acknowledged");
        let pool = client.consumer().group("g").topics(["t"]).workers(1);
        let pool = pool.start(async |_| Err(HandlerError::dead("bad"))).await.expect("it starts");
        until_stats(&pool, "the record is a letter", |stats| stats.dead == 1).await;
        pool.shutdown().await.expect("it leaves");

        let id = admin.describe_topic_metadata("t").await.expect("described").id;
        admin.delete_topic("t").await.expect("deleted");
        admin.undelete_topic(id, "renamed").await.expect("undeleted");
        let letters = admin.describe_topic("dlq.g").await.expect("described");
        assert_eq!(letters.config["dead.letter.origins"], "t", "the readers need no other permission");

        if has_namesake {
            // The letters can be those of either topic.
            broker.create_topic(NewTopic::new("t").partitions(1)).await;
            for name in ["renamed", "t"] {
                assert_eq!(
                    admin.preview_purge(&[name.to_owned()]).await.expect("a preview").mixed,
                    ["dlq.g"]
                );
                let refusal = admin.purge_topic(name).await.expect_err("it is refused").to_string();
                assert!(refusal.contains("quire topic delete dlq.g --purge"), "{refusal}");
            }
        } else {
            assert_eq!(
                admin.preview_purge(&["renamed".to_owned()]).await.expect("a preview").erased,
                ["dlq.g"]
            );
            assert_eq!(
                admin.purge_topic_with_remains("renamed").await.expect("purged").letter_topics,
                ["dlq.g"]
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_letters_and_retries_are_deleted_unless_a_reader_needs_them() {
    let broker = TestBroker::with_topic("t", 1).await;
    let (client, admin) = (broker.client(), broker.client().admin());
    let groups = start_groups(client).await;
    for (group, pool, _) in &groups {
        for _ in 0..3 {
            send_retry(client, group, Offset(0), "bad").await;
        }
        until_stats(pool, "the retries are letters again", |stats| stats.dead == 3).await;
        until_letters(client, &format!("dlq.{group}"), 3).await;
    }
    for (group, topic, offset) in
        [("alerts", "dlq.queue", 1), ("dlq.queue@sent", "dlq.queue", 3), ("dlq.pool@sent", "dlq.pool", 2)]
    {
        let topic = admin.describe_topic_metadata(topic).await.expect("described").id;
        let offsets = [(TopicPartition { topic, partition: PartitionIndex(0) }, Offset(offset))].into();
        admin.reset_group(group, &offsets, &Default::default()).await.expect("reset");
    }

    for (topic, start) in
        [("dlq.pool.retries", 3), ("dlq.queue.retries", 3), ("dlq.pool", 2), ("dlq.queue", 1)]
    {
        let is_trimmed = async || {
            admin.describe_topic(topic).await.expect("described").partitions[0].log_start == Offset(start)
        };
        wait_within(TIMEOUT, topic, is_trimmed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_that_cannot_be_stored_wait_and_are_a_finding() {
    let broker = TestBroker::with_topic("t", 1).await;
    let (client, admin) = (broker.client(), broker.client().admin());
    let allowing =
        |topic, value| TopicAlteration::new(topic).set("errors.deadletterqueue.group.enable", value);
    let groups = start_groups(client).await;
    let fail =
        async || client.producer().build().send("t", Record::new("k", "bad")).await.expect("acknowledged");
    fail().await;
    for topic in ["dlq.pool", "dlq.queue"] {
        until_letters(client, topic, 1).await;
        admin.alter_topic(allowing(topic, "false")).await.expect("altered");
    }

    fail().await;
    wait_within(TIMEOUT, "both groups are named", async || {
        let findings = admin.cluster_report().await.expect("a status").findings;
        findings.iter().filter(|finding| finding.check == "dead-letters-failing").count() == 2
    })
    .await;
    assert!(groups[0].1.stats().dead_letter_error.is_some());
    for topic in ["dlq.pool", "dlq.queue"] {
        admin.alter_topic(allowing(topic, "true")).await.expect("altered");
        until_letters(client, topic, 2).await;
    }
}
