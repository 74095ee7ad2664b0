//! Transactions against one broker: atomicity, fencing, offsets, and the operator's requests.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt;
use quire_client::{
    Client, ErrorCode, GroupConsumer, IsolationLevel, NewTopic, Offset, SendError, TransactionError,
    TransactionFilter, TransactionState, TransactionalProducer,
};
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::{KillableBroker, TIMEOUT, partition, read_to_end, record, record_values};

pub async fn start_producer(client: &Client, id: &str) -> TransactionalProducer {
    client.producer().transactional(id).start().await.expect("it starts")
}

/// Returns the values that a reader at this level sees now, sorted.
pub async fn values(client: &Client, topic: &str, level: IsolationLevel) -> Vec<String> {
    let consumer = client.consumer().topic(topic).isolation_level(level).build().await.expect("it starts");
    let mut values = record_values(&timeout(TIMEOUT, read_to_end(consumer)).await.expect("it ends"));
    values.sort();
    values
}

/// Waits until no transaction is being ended, because a commit waits only a second for its markers.
pub async fn committed_values(client: &Client, topic: &str) -> Vec<String> {
    let ending = TransactionFilter::default()
        .states([TransactionState::PrepareCommit, TransactionState::PrepareAbort]);
    wait_within(TIMEOUT, "the markers are written", async || {
        let listed = client.admin().list_transactions(&ending).await.ok()?;
        (listed.transactions.is_empty() && listed.unknown.is_empty()).then_some(())
    })
    .await;
    values(client, topic, IsolationLevel::ReadCommitted).await
}

async fn commit_one(producer: &mut TransactionalProducer, value: &'static str) {
    let transaction = producer.transaction().await.expect("it begins");
    transaction.enqueue_to("t", partition(0), record(value)).await.expect("room");
    transaction.commit().await.expect("committed");
}

async fn next_value(consumer: &mut GroupConsumer) -> String {
    record_values(&[timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("a record")]).remove(0)
}

async fn committed_offset(client: &Client, group: &str) -> Offset {
    client.admin().describe_group(group).await.expect("described").offsets[0].offset
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_committed_transactions_whole_and_no_others() {
    let rig = KillableBroker::with_topic(2).await;
    let mut producer = start_producer(&rig.client, "bank").await;
    let mut expected = Vec::new();
    for round in 0..9 {
        let transaction = producer.transaction().await.expect("it begins");
        for index in 0..2 {
            let value = record(format!("{round}.{index}"));
            transaction.send_to("t", partition(index), value).await.expect("acknowledged");
        }
        assert_eq!(committed_values(&rig.client, "t").await, expected, "the transaction is open");
        match round % 3 {
            0 => transaction.abort().await.expect("aborted"),
            1 => drop(transaction),
            _ => {
                transaction.commit().await.expect("committed");
                expected.extend([format!("{round}.0"), format!("{round}.1")]);
            }
        }
    }
    assert_eq!(committed_values(&rig.client, "t").await, expected);
    assert_eq!(values(&rig.client, "t", IsolationLevel::ReadUncommitted).await.len(), 18);
    assert_eq!(producer.stats().retried, 0, "no stream has failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_records_of_a_dropped_transaction_do_not_enter_the_next() {
    let rig = KillableBroker::with_topic(1).await;
    for (id, linger) in [("in flight", Duration::ZERO), ("buffered", Duration::from_secs(10))] {
        let builder = rig.client.producer().linger(linger).batch_bytes(1024).transactional(id);
        let mut producer = builder.start().await.expect("it starts");
        for _ in 0..10 {
            let transaction = producer.transaction().await.expect("it begins");
            for _ in 0..200 {
                transaction.enqueue("t", record("dropped")).await.expect("room");
            }
            drop(transaction);
            commit_one(&mut producer, "kept").await;
        }
        assert_eq!(producer.stats().buffered_bytes, 0);
    }
    assert_eq!(committed_values(&rig.client, "t").await, ["kept"; 20]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_send_aborts_the_transaction() {
    let rig = KillableBroker::with_topic(1).await;
    let lazy = NewTopic::new("lazy").config("sync", "interval");
    rig.client.admin().create_topic(lazy).await.expect("created");
    let mut producer = start_producer(&rig.client, "bank").await;
    for (topic, code) in [("missing", ErrorCode::UnknownTopic), ("lazy", ErrorCode::InvalidConfig)] {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", record("half")).await.expect("acknowledged");
        let _ignored = transaction.enqueue(topic, record("other half")).await;
        let error = transaction.commit().await.expect_err("a record failed");
        assert_matches!(error, TransactionError::Aborted(SendError::Broker(_)), "{error}");
        assert_eq!((error.code(), error.is_retriable()), (Some(code), false), "{error}");
        commit_one(&mut producer, "whole").await;
    }
    assert_eq!(committed_values(&rig.client, "t").await, ["whole"; 2]);
}

/// One thread, so that no response can arrive during the first poll.
#[tokio::test]
async fn a_cancelled_send_aborts_the_transaction() {
    let rig = KillableBroker::with_topic(1).await;
    rig.client.admin().create_topic(NewTopic::new("other")).await.expect("created");
    let mut producer = start_producer(&rig.client, "bank").await;
    // The send waits for its acknowledgement in the known topic, and for the lookup of the other one.
    for topic in ["t", "other"] {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", record("half")).await.expect("acknowledged");
        assert!(transaction.send(topic, record("other half")).now_or_never().is_none(), "{topic}");
        let error = transaction.commit().await.expect_err("a record may be missing");
        assert!(matches!(error, TransactionError::Aborted(_)) && error.to_string().contains("cancelled"));
    }
    commit_one(&mut producer, "whole").await;
    assert_eq!(committed_values(&rig.client, "t").await, ["whole"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_or_an_operator_fences_the_producer_for_good() {
    let rig = KillableBroker::with_topic(1).await;
    for is_by_operator in [false, true] {
        let mut zombie = start_producer(&rig.client, "bank").await;
        let transaction = zombie.transaction().await.expect("it begins");
        transaction.send("t", record("zombie")).await.expect("acknowledged");
        if is_by_operator {
            rig.client.admin().abort_transaction("bank").await.expect("aborted");
        } else {
            commit_one(&mut start_producer(&rig.client, "bank").await, "successor").await;
        }
        let error = transaction.commit().await.expect_err("it is fenced");
        assert_matches!(error, TransactionError::Fenced { is_outcome_unknown: false, .. }, "{error}");
        assert_eq!(zombie.transaction().await.err(), Some(error));
    }
    assert_eq!(committed_values(&rig.client, "t").await, ["successor"]);
}

/// KAFKA-20785: a commit that races the timeout must not end the program.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_times_out_aborts_and_its_producer_continues() {
    let rig = KillableBroker::with_topic(1).await;
    // The timeout also applies to the second transaction, which needs two syncs before its commit.
    let builder = rig.client.producer().transactional("slow").timeout(Duration::from_secs(4));
    let mut producer = builder.start().await.expect("it starts");
    let transaction = producer.transaction().await.expect("it begins");
    transaction.send("t", record("late")).await.expect("acknowledged");
    wait_within(TIMEOUT, "it times out", async || {
        let described = rig.client.admin().describe_transaction("slow").await.ok()?;
        (described.state == TransactionState::CompleteAbort).then_some(())
    })
    .await;
    let error = transaction.commit().await.expect_err("it is too late");
    assert!(matches!(error, TransactionError::Aborted(_)) && error.is_retriable(), "{error}");
    commit_one(&mut producer, "in time").await;
    assert_eq!(committed_values(&rig.client, "t").await, ["in time"]);
}

/// redpanda#3616: a repeated commit was reported as failed, though it had committed.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_commit_without_a_response_only_another_commit_is_possible() {
    let mut rig = TestBroker::with_topic("t", 1).await;
    let producer = rig.client().producer().delivery_timeout(Duration::from_secs(3)).transactional("bank");
    let mut producer = wait_within(TIMEOUT, "it starts", async || producer.clone().start().await.ok()).await;
    let transaction = producer.transaction().await.expect("it begins");
    transaction.send("t", record("once")).await.expect("acknowledged");
    rig.stop().await;
    let error = transaction.commit().await.expect_err("no broker responds");
    assert_matches!(error, TransactionError::OutcomeUnknown(_), "{error}");

    rig.restart().await;
    let error = producer.transaction().await.expect_err("the commit is in doubt");
    assert_matches!(error, TransactionError::OutcomeUnknown(_), "{error}");
    wait_within(TIMEOUT, "it is committed", async || producer.retry_commit().await.is_ok()).await;
    assert!(producer.retry_commit().await.is_err(), "no commit is in doubt");
    commit_one(&mut producer, "twice").await;
    assert_eq!(committed_values(rig.client(), "t").await, ["once", "twice"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_take_effect_with_their_transaction() {
    let rig = KillableBroker::with_topic(1).await;
    let (mut source, mut producer) =
        (start_producer(&rig.client, "source").await, start_producer(&rig.client, "copy").await);
    commit_one(&mut source, "a").await;
    let group = |name: &str| rig.client.consumer().group(name).topics(["t"]);
    let mut consumer = group("g").commit_manually().start().await.expect("it starts");

    assert_eq!(next_value(&mut consumer).await, "a");
    let mut transaction = producer.transaction().await.expect("it begins");
    transaction.commit_offsets(&mut consumer).await.expect("added");
    // The consumer passes the marker behind the record, and its commit timer fires.
    assert!(timeout(Duration::from_millis(1500), consumer.next()).await.is_err());
    transaction.abort().await.expect("aborted");
    assert_eq!(committed_offset(&rig.client, "g").await, Offset(0));

    // A program that repeats the work from memory would commit its output without the offsets.
    let mut transaction = producer.transaction().await.expect("it begins");
    let error = transaction.commit_offsets(&mut consumer).await.expect_err("it has not gone back");
    assert!(error.to_string().contains("seek_to_committed"), "{error}");
    assert_matches!(transaction.commit().await, Err(TransactionError::Aborted(_)));

    consumer.seek_to_committed().await.expect("fetched");
    assert_eq!(next_value(&mut consumer).await, "a");
    let mut transaction = producer.transaction().await.expect("it begins");
    transaction.commit_offsets(&mut consumer).await.expect("added");
    transaction.commit().await.expect("committed");
    commit_one(&mut source, "b").await;
    consumer.seek_to_committed().await.expect("fetched");
    assert_eq!(next_value(&mut consumer).await, "b");

    let mut automatic = group("h").start().await.expect("it starts");
    let mut transaction = producer.transaction().await.expect("it begins");
    let error = transaction.commit_offsets(&mut automatic).await.expect_err("it commits by itself");
    assert!(error.to_string().contains("commit_manually"), "{error}");
    assert_matches!(transaction.commit().await, Err(TransactionError::Aborted(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_rejoined_cannot_commit_what_it_read_before() {
    let rig = KillableBroker::with_topic(1).await;
    rig.client.producer().build().send("t", record("a")).await.expect("acknowledged");
    let mut producer = start_producer(&rig.client, "copy").await;
    let builder = rig.client.consumer().group("g").topics(["t"]).commit_manually();
    let mut consumer = builder.poll_interval(Duration::from_millis(500)).start().await.expect("it starts");
    assert_eq!(next_value(&mut consumer).await, "a");
    let mut transaction = producer.transaction().await.expect("it begins");
    wait_within(TIMEOUT, "the member leaves", async || {
        rig.client.admin().describe_group("g").await.ok()?.members.is_empty().then_some(())
    })
    .await;
    assert_eq!(next_value(&mut consumer).await, "a", "the transaction has this record's output twice");
    transaction.commit_offsets(&mut consumer).await.expect_err("the partition was lost");
    assert!(transaction.commit().await.is_err_and(|error| error.is_retriable()));
    assert_eq!(committed_offset(&rig.client, "g").await, Offset(0));
}

/// The member cannot know whether its offsets arrived before it rejoined and looked up where to start.
#[tokio::test]
async fn offsets_that_are_confirmed_after_the_member_was_lost_abort() {
    let rig = KillableBroker::with_topic(1).await;
    rig.client.producer().build().send("t", record("a")).await.expect("acknowledged");
    let (mut producer, admin) = (start_producer(&rig.client, "copy").await, rig.client.admin());
    let builder = rig.client.consumer().group("g").topics(["t"]).commit_manually();
    let mut consumer = builder.poll_interval(Duration::from_secs(1)).start().await.expect("it starts");
    assert_eq!(next_value(&mut consumer).await, "a");
    let mut transaction = producer.transaction().await.expect("it begins");
    let mut adding = Box::pin(transaction.commit_offsets(&mut consumer));
    let mut early = None;
    // The first poll asks the member's task for its epoch, and the second sends the request.
    for _ in 0..2 {
        early = early.or_else(|| adding.as_mut().now_or_never());
        admin.describe_group("g").await.expect("described");
    }
    wait_within(TIMEOUT, "the member leaves", async || {
        admin.describe_group("g").await.ok()?.members.is_empty().then_some(())
    })
    .await;
    let added = match early {
        Some(added) => added,
        None => adding.as_mut().await,
    };
    drop(adding);
    added.expect_err("the partition was lost");
    assert!(transaction.commit().await.is_err_and(|error| error.is_retriable()));
    assert_eq!(committed_offset(&rig.client, "g").await, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_list_and_describe_transactions() {
    let rig = KillableBroker::with_topic(2).await;
    let admin = rig.client.admin();
    let list = async |filter: TransactionFilter| -> Vec<String> {
        let listed = wait_within(TIMEOUT, "all coordinators respond", async || {
            admin.list_transactions(&filter).await.ok().filter(|it| it.unknown.is_empty())
        })
        .await;
        listed.transactions.into_iter().map(|it| it.transactional_id).collect()
    };
    assert!(list(TransactionFilter::default()).await.is_empty());
    assert!(
        admin.describe_transaction("open").await.is_err() && admin.abort_transaction("open").await.is_err()
    );
    let state_topic = admin.describe_topic("__transaction_state").await;
    assert!(state_topic.is_err(), "looking at transactions does not enable them");

    let _idle = start_producer(&rig.client, "idle").await;
    let mut producer = start_producer(&rig.client, "open").await;
    let transaction = producer.transaction().await.expect("it begins");
    transaction.send_to("t", partition(1), record("a")).await.expect("acknowledged");
    let open = admin.describe_transaction("open").await.expect("described");
    assert_eq!(
        (open.state, &*open.principal, open.timeout),
        (TransactionState::Ongoing, "admin", Duration::from_secs(60))
    );
    assert_eq!(open.partitions, [("t".to_owned(), partition(1))]);
    assert_eq!(list(TransactionFilter::default()).await, ["idle", "open"]);
    assert_eq!(list(TransactionFilter::default().states([TransactionState::Empty])).await, ["idle"]);
    assert_eq!(list(TransactionFilter::default().producer_ids([open.producer_id])).await, ["open"]);
    assert!(list(TransactionFilter::default().older_than(Duration::from_secs(3600))).await.is_empty());
}

/// A web server drops a handler's future when its caller hangs up, and runs no code of the service after that.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_commit_completes_and_the_producer_continues() {
    let rig = KillableBroker::with_topic(1).await;
    let mut producer = start_producer(&rig.client, "bank").await;
    let mut expected = Vec::new();
    for (value, waits_for_reader) in [("a", false), ("b", true), ("c", false)] {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", record(value)).await.expect("acknowledged");
        assert!(transaction.commit().now_or_never().is_none());
        expected.push(value);

        // Readers need not wait for the next transaction.
        if waits_for_reader {
            wait_within(TIMEOUT, "it is committed", async || {
                committed_values(&rig.client, "t").await == expected
            })
            .await;
            producer.retry_commit().await.expect("it reports the outcome");
        }
    }
    producer.close().await.expect("closed");
    assert_eq!(committed_values(&rig.client, "t").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_is_dropped_at_any_await_stays_atomic() {
    let rig = KillableBroker::with_topic(2).await;
    let mut producer = rig.client.producer().transactional("bank").build().expect("a valid id");
    let transfer = async |producer: &mut TransactionalProducer, value: String| {
        let transaction = producer.transaction().await.expect("it begins");
        for index in 0..2 {
            transaction.enqueue_to("t", partition(index), record(value.clone())).await.expect("room");
        }
        transaction.commit().await.expect("committed");
    };

    for polls_max in (1..8).cycle().take(28) {
        let mut polls = 0;
        let mut running = Box::pin(transfer(&mut producer, polls_max.to_string()));
        std::future::poll_fn(|context| {
            polls += 1;
            let polled = running.poll_unpin(context);
            if polls == polls_max { std::task::Poll::Ready(()) } else { polled }
        })
        .await;
    }
    transfer(&mut producer, "last".into()).await;

    let values = committed_values(&rig.client, "t").await;
    assert!(
        values.chunks(2).all(|pair| pair.len() == 2 && pair[0] == pair[1])
            && values.ends_with(&["last".into()]),
        "{values:?}"
    );
}
