//! Share groups with default settings: every job is done, waits, or is a dead letter.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_client::{
    Attempt, BrokerId, Client, ConsumedRecord, DeadLetter, HandlerError, NewTopic, PartitionIndex, Record,
    ShareGroupBuilder, ShareStart,
};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::sync::watch;

use crate::sharing::until_stats;
use crate::support::{TIMEOUT, ThreeBrokers, create_when_ready, read_to_end};
use crate::workers::produce_keys;

fn mailers(client: &Client) -> ShareGroupBuilder {
    client.share_group("mailers").topics(["t"])
}

pub async fn until_letters(client: &Client, topic: &str, count: usize) -> Vec<ConsumedRecord> {
    wait_within(TIMEOUT, "the dead letters", async || {
        let letters = read_to_end(client.consumer().topic(topic).build().await.ok()?).await;
        (letters.len() == count).then_some(letters)
    })
    .await
}

async fn own_settings(client: &Client) -> BTreeMap<String, String> {
    let settings = client.admin().group_config("mailers").await.expect("described");
    settings
        .into_iter()
        .filter(|setting| setting.is_set)
        .map(|setting| (setting.name, setting.value))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_job_runs_and_its_letter_has_the_error_and_the_headers() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    // The second header belongs to a pool's letter, and must not pass for this letter's origin.
    let job = Record::new("ann", "hello")
        .with_header("traceparent", "00-ab")
        .with_header("quire.dead.topic", "other");
    client.producer().build().send("t", job.clone()).await.expect("acknowledged");

    let _pool = mailers(client)
        .start(async |_| Err(HandlerError::dead("550 no such user")))
        .await
        .expect("it starts");
    let letter = until_letters(client, "dlq.mailers", 1).await.remove(0);
    let origin = DeadLetter::parse(&letter).expect("a dead letter");
    assert_eq!((origin.topic.as_str(), origin.error.as_str()), ("t", "550 no such user"));
    let copy = DeadLetter::original_record(&letter);
    assert_eq!((copy.key, copy.value, copy.headers), (job.key, job.value, job.headers[..1].to_vec()));

    let config = client.admin().describe_topic_metadata("dlq.mailers").await.expect("described").config;
    assert_eq!(
        ["retention.ms", "retention.bytes", "dead.letter.origins"].map(|name| config[name].as_str()),
        ["-1", "-1", "t"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stated_settings_apply_to_a_new_group_and_must_match_an_existing_one() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    let limit = [("share.record.lock.duration.ms".to_owned(), "20000".to_owned())];
    client.admin().alter_group_config("mailers", limit.clone(), []).await.expect("set");

    let stating = mailers(client).delivery_limit(2).dead_letter_topic("dlq.mails");
    for _ in 0..2 {
        stating.clone().start(async |_| Ok(())).await.expect("it starts").shutdown().await.expect("it stops");
    }
    for (differing, setting) in [
        (mailers(client).delivery_limit(3), "share.delivery.count.limit=2"),
        (mailers(client).start_at(ShareStart::End), "share.auto.offset.reset=earliest"),
        (mailers(client).dead_letter_topic("dlq.other"), "errors.deadletterqueue.topic.name=dlq.mails"),
        (mailers(client).delivery_limit(1), "from 2 to 25"),
        (client.share_group("new").topics(["t"]).dead_letter_topic("letters"), "dlq."),
    ] {
        let error = differing.start(async |_| Ok(())).await.expect_err("it differs").to_string();
        assert!(error.contains(setting), "{error}");
    }

    client.admin().delete_group("mailers").await.expect("deleted");
    assert_eq!(own_settings(client).await, limit.into());
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_group_keeps_its_settings() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    mailers(client).start(async |_| Ok(())).await.expect("it starts").shutdown().await.expect("it stops");
    client
        .admin()
        .alter_group_config("mailers", [], own_settings(client).await.into_keys())
        .await
        .expect("unset");

    let _pool = mailers(client).start(async |_| Ok(())).await.expect("it starts");
    assert_eq!(
        Vec::from_iter(own_settings(client).await.into_keys()),
        [quire_protocol::retry::ENABLE_SETTING]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn group_that_starts_at_the_end_gets_every_job_that_is_sent_after_its_start() {
    let broker = TestBroker::with_topic("t", 3).await;
    let client = broker.client();
    produce_keys(client, 0..30).await;
    let pool = mailers(client).start_at(ShareStart::End).start(async |_| Ok(())).await.expect("it starts");
    let share =
        client.admin().group_report("mailers").await.expect("described").share.expect("a share group");
    assert_eq!(
        share
            .partitions
            .values()
            .filter_map(|partition| partition.initial_offset)
            .map(|offset| offset.0)
            .sum::<u64>(),
        30
    );

    produce_keys(client, 30..40).await;
    until_stats(&pool, "the new jobs are done", |stats| stats.processed == 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postponed_job_outlasts_deployments_and_does_not_stop_its_partition() {
    const JOBS: u64 = 5000;
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    let handler = async |job: Attempt| match job.offset.0 {
        0 => Err(HandlerError::retry_after(Duration::from_secs(600), "later")),
        _ => Ok(()),
    };

    produce_keys(client, [0]).await;
    let mut retried = 0;
    for deployment in 0..5 {
        let pool = mailers(client).workers(8).start(handler).await.expect("it starts");
        produce_keys(client, (0..JOBS as usize / 5).map(|job| 1 + deployment * 1000 + job)).await;
        until_stats(&pool, "only the postponed job is left", |stats| {
            (stats.processed, stats.lag) == (JOBS / 5, 1)
        })
        .await;
        retried += pool.shutdown().await.expect("it stops").retried;
    }
    assert_eq!(retried, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_outlast_planned_changes_of_leader() {
    const JOBS: usize = 6;
    let trio = ThreeBrokers::start().await;
    let client = trio.client(&[0, 1, 2]).await;
    create_when_ready(&client, NewTopic::new("t").partitions(3).replicas(3)).await;
    let producer = client.producer().build();
    for partition in (0..3).cycle().take(JOBS) {
        producer
            .send_to("t", PartitionIndex(partition), Record::from_value("job"))
            .await
            .expect("acknowledged");
    }

    let (release, released) = watch::channel(false);
    let starts = Arc::new(Mutex::new(Vec::new()));
    let of_handler = Arc::clone(&starts);
    let handler = async move |job: Attempt| {
        of_handler.lock().expect("no panic").push((job.partition, job.offset));
        released.clone().wait_for(|is_released| *is_released).await?;
        Ok(())
    };
    // The member has free workers, which would take the jobs again.
    let pool = mailers(&client).workers(2 * JOBS).start(handler).await.expect("it starts");
    until_stats(&pool, "all jobs run", |stats| stats.running == JOBS).await;

    for broker in (1..=3).map(BrokerId) {
        client.admin().drain_broker(broker).await.expect("it drains");
        wait_within(TIMEOUT, "the broker leads no partition", async || {
            let topic = client.admin().describe_topic_metadata("t").await.expect("described");
            topic.partitions.iter().all(|partition| partition.leader.is_some_and(|leader| leader != broker))
        })
        .await;
        client.admin().undrain_broker(broker).await.expect("it serves");
    }

    release.send(true).expect("the handlers wait");
    let stats = until_stats(&pool, "all jobs are accepted", |stats| stats.processed == JOBS as u64).await;
    assert_eq!((starts.lock().expect("no panic").len(), stats.lost_records), (JOBS, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn group_gets_no_dead_letter_topic_that_has_another_purpose() {
    let broker = TestBroker::with_topic("t", 1).await;
    let client = broker.client();
    broker.create_topic(NewTopic::new("dlq.mailers")).await;
    let _pool = mailers(client).start(async |_| pending().await).await.expect("it starts");
    assert_eq!(own_settings(client).await["errors.deadletterqueue.topic.name"], "dlq.mailers-2");
}
