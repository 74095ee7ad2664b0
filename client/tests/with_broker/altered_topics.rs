//! A running client with default settings, whose topic another client changes.

use std::assert_matches;
use std::time::Duration;

use anyhow::Result;
use quire_client::{Client, ErrorCode, NewTopic, Offset, Partitioner, Position, SendError, TopicAlteration};
use quire_test_support::wait_until;
use quire_testing::TestBroker;

use crate::support::{partition, record};

async fn start(partitions: u32) -> Result<(TestBroker, Client)> {
    let broker = TestBroker::with_topic("t", partitions).await;
    let client = Client::connect_with(broker.profile()).await?;
    Ok((broker, client))
}

#[tokio::test]
async fn the_first_retry_sees_a_raised_limit_and_a_new_partition() -> Result<()> {
    let (broker, client) = start(1).await?;
    let admin = broker.client().admin();
    let producer = client.producer().build();
    let large = record(vec![0; 2_000_000]);
    assert_matches!(producer.send("t", large.clone()).await, Err(SendError::RecordTooLarge { .. }));
    admin.alter_topic(TopicAlteration::new("t").set("max.message.bytes", "4194304")).await?;
    producer.send("t", large).await?;

    let mut transactional = client.producer().transactional("id").start().await?;
    let transaction = transactional.transaction().await?;
    transaction.send("t", record("a")).await?;
    assert_matches!(
        producer.send_to("t", partition(1), record("b")).await,
        Err(SendError::UnknownPartition { .. })
    );
    admin.alter_topic(TopicAlteration::new("t").partitions(2)).await?;
    transaction.send_to("t", partition(1), record("b")).await?;
    transaction.commit().await?;
    producer.send_to("t", partition(1), record("c")).await?;
    Ok(())
}

#[tokio::test]
async fn a_groups_partition_that_the_topic_lacks_is_not_called_leaderless() -> Result<()> {
    let (_broker, client) = start(1).await?;
    let admin = client.admin();
    let topic = admin.describe_topic_metadata("t").await?.id;
    let first = quire_client::TopicPartition { topic, partition: partition(0) };
    admin.reset_group("g", &[(first, Offset(0))].into(), &[].into()).await?;
    let mut group = admin.describe_group("g").await?;
    group.offsets[0].id.partition = partition(2);

    let progress = admin.group_progress(&group).await?;
    let codes = Vec::from_iter(progress.into_iter().map(|progress| progress.log.err()?.code()));
    assert_eq!(codes, [None, Some(ErrorCode::UnknownPartition)]);
    Ok(())
}

#[tokio::test]
async fn batches_shrink_after_a_lowered_limit_has_refused_one() -> Result<()> {
    let (broker, client) = start(1).await?;
    let producer = client.producer().build();
    let send_many = async || {
        for _ in 0..50 {
            drop(producer.enqueue("t", record(vec![0; 1000])).await?);
        }
        producer.flush().await
    };
    send_many().await?;

    broker.client().admin().alter_topic(TopicAlteration::new("t").set("max.message.bytes", "4096")).await?;
    // The partition gets the new limit shortly after the controller has responded.
    wait_until("a batch is refused", async || {
        Ok(send_many().await.is_err_and(|error| error.code() == Some(ErrorCode::RecordTooLarge)))
    })
    .await?;
    Ok(send_many().await?)
}

#[tokio::test]
async fn retries_reach_a_topic_that_was_created_again_with_fewer_partitions() -> Result<()> {
    let (broker, client) = start(2).await?;
    let last = Partitioner::Custom(std::sync::Arc::new(|_: &_, partitions| partitions - 1));
    let producer = client.producer().partitioner(last).delivery_timeout(Duration::from_secs(4)).build();
    producer.partition_for("t", "key").await?;
    let admin = broker.connect().await.admin();
    let trim = async || admin.trim_topic("t", [(partition(0), Offset(0))]).await;
    trim().await?;

    broker.client().admin().delete_topic("t").await?;
    broker.create_topic(NewTopic::new("t")).await;
    producer.send("t", record("a")).await.expect_err("its partition is gone");
    assert_eq!(producer.send("t", record("a")).await?.partition, partition(0));
    trim().await.expect_err("it was meant for the deleted topic");
    trim().await?;
    Ok(())
}

#[tokio::test]
async fn a_key_is_read_in_a_new_partition() -> Result<()> {
    let (broker, client) = start(1).await?;
    broker.create_topic(NewTopic::new("keys").config("key.index.enable", "true")).await;
    client.latest("keys", "a").await?;
    let keys = || TopicAlteration::new("keys");
    for step in [
        keys().set("key.index.enable", "false"),
        keys().partitions(2),
        keys().set("key.index.enable", "true"),
    ] {
        broker.client().admin().alter_topic(step).await?;
    }
    assert!(client.key_reader("keys", "a").partition(partition(1)).latest().await?.is_none());
    Ok(())
}

/// The producer refused the id of a topic that it had left, and its new workers repeated that topic's sequence numbers.
#[tokio::test]
async fn a_producer_follows_its_name_to_a_newer_topic_and_back() -> Result<()> {
    let (broker, client) = start(2).await?;
    let admin = broker.client().admin();
    let producer = client.producer().build();
    let send = async |index| producer.send_to("t", partition(index), record("a")).await;
    send(0).await?;
    send(1).await?;

    admin.delete_topic("t").await?;
    admin.create_topic(NewTopic::new("t").partitions(1)).await?;
    send(0).await?;
    let deleted = admin.list_deleted_topics().await?.topics.remove(0);
    admin.undelete_topic_in_place(&deleted, "aside", true).await?;
    send(0).await?;
    send(1).await?;

    for (name, ends) in [("t", &[2, 2][..]), ("aside", &[1])] {
        let topic = admin.describe_topic(name).await?;
        assert_eq!(
            Vec::from_iter(topic.partitions.iter().map(|partition| partition.high_watermark.0)),
            ends,
            "{name}"
        );
    }
    Ok(())
}

/// With equal partition counts, no request failed that would have refreshed the member's cached topic.
#[tokio::test]
async fn a_member_follows_its_name_to_a_newer_topic_and_back() -> Result<()> {
    let (broker, client) = start(1).await?;
    let admin = broker.client().admin();
    let mut member = client.consumer().group("g").topics(["t"]).start().await?;
    let mut send_and_receive = async |value: &'static str| {
        broker.client().producer().build().send("t", record(value)).await?;
        let receive =
            async { while !member.next().await.is_ok_and(|next| next.value_str() == Some(value)) {} };
        anyhow::Ok(tokio::time::timeout(2 * crate::support::TIMEOUT, receive).await?)
    };
    send_and_receive("before").await?;

    admin.delete_topic("t").await?;
    admin.create_topic(NewTopic::new("t")).await?;
    send_and_receive("in the newer topic").await?;

    let deleted = admin.list_deleted_topics().await?.topics.remove(0);
    admin.undelete_topic_in_place(&deleted, "aside", true).await?;
    send_and_receive("after").await
}

#[tokio::test]
async fn an_idle_client_looks_up_the_offsets_of_an_undeleted_topic() -> Result<()> {
    let (broker, client) = start(1).await?;
    let admin = broker.client().admin();
    broker.client().producer().build().send("t", record("a")).await?;
    admin.delete_topic("t").await?;
    broker.create_topic(NewTopic::new("t").partitions(1)).await;
    let end = async || {
        let ends = client.admin().list_offsets("t", [(partition(0), Position::End)]).await;
        ends.ok().map(|ends| ends[0].offset)
    };
    assert_eq!(end().await, Some(Offset(0)));

    let deleted = admin.list_deleted_topics().await?.topics.remove(0);
    admin.undelete_topic_in_place(&deleted, "aside", true).await?;
    wait_until("the client finds the undeleted record", async || end().await == Some(Offset(1))).await;
    Ok(())
}
