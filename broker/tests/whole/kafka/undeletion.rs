//! Kafka's clients of a topic that is deleted, created again and undeleted.

use anyhow::Result;
use kafka_protocol::messages::{DeleteTopicsRequest, InitProducerIdRequest};
use quire_protocol::rpc::control::{UndeleteTopicRequest, request, response};
use uuid::Uuid;

use super::groups::{commit_request, connect_to_coordinator, fetch_committed, start_with_coordinator};
use super::records::{TOPIC, batch, fetch_request, idempotent_batch, produce_request};
use super::{Client, metadata_request, start_in, start_with_topic, topic_name};
use crate::support::{RawClient, TestBroker};

const UNKNOWN_MEMBER_ID: i16 = 25;
const UNKNOWN_TOPIC_ID: i16 = 100;

async fn delete(client: &mut Client) -> Result<i16> {
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)]).with_timeout_ms(30_000);
    Ok(client.call(5, &request).await?.responses[0].error_code)
}

/// Returns the error codes of a produce and a fetch.
async fn use_id(client: &mut Client, id: Uuid) -> Result<[i16; 2]> {
    let produced = client.call(13, &produce_request(13, id, -1, batch(1, &["a"]))).await?;
    let fetched = client.call(13, &fetch_request(13, id, 0)).await?;
    Ok([
        produced.responses[0].partition_responses[0].error_code,
        fetched.responses[0].partitions[0].error_code,
    ])
}

#[tokio::test]
async fn the_newcomers_id_ends_with_its_name_and_an_idempotent_producer_continues() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    let old = client.topic_metadata(TOPIC).await?.topic_id;
    let producer = client.call(4, &InitProducerIdRequest::default()).await?.producer_id.0;
    assert_eq!(client.produce(idempotent_batch(producer, 0, 0)).await?.error_code, 0);
    assert_eq!(delete(&mut client).await?, 0);
    assert_ne!(client.produce(idempotent_batch(producer, 0, 1)).await?.error_code, 0);
    let new = client.call(12, &metadata_request(TOPIC, true)).await?.topics[0].topic_id;
    assert_ne!(client.produce(idempotent_batch(producer, 0, 2)).await?.error_code, 0, "2 overtakes 1");
    assert_eq!(client.produce(idempotent_batch(producer, 0, 1)).await?.error_code, 0);

    let request = UndeleteTopicRequest {
        topic_id: old.as_bytes().to_vec(),
        name: TOPIC.into(),
        set_aside_as: Some("aside".into()),
        is_forced: false,
    };
    RawClient::connect(&broker.broker).await?.rpc(request::Body::UndeleteTopic(request)).await?;
    assert_eq!(use_id(&mut client, new).await?, [UNKNOWN_TOPIC_ID; 2]);

    // The partitions start their new leader epochs a moment later.
    let aside = client.topic_metadata("aside").await?.topic_id;
    quire_test_support::wait_until("the new id works", async || {
        Ok(use_id(&mut client, aside).await? == [0; 2])
    })
    .await?;

    // librdkafka would count a rejected batch as delivered once a later one is.
    for sequence in [3, 4] {
        assert_ne!(
            client.produce(idempotent_batch(producer, 0, sequence)).await?.error_code,
            0,
            "{sequence} overtakes 2"
        );
    }
    quire_test_support::wait_until("the gap is accepted", async || {
        let response = client.produce(idempotent_batch(producer, 0, 2)).await?;
        assert_ne!(response.error_code, 45, "librdkafka treats this error as fatal");
        Ok(response.base_offset == 1)
    })
    .await
}

/// The deleted topic may still reject an earlier batch, which this one would overtake.
#[tokio::test]
async fn the_first_batch_for_a_recreated_topic_is_sent_again() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    assert_eq!(client.produce(idempotent_batch(7, 0, 0)).await?.error_code, 0);
    assert_eq!(delete(&mut client).await?, 0);
    client.create_topic(TOPIC, &[]).await?;

    for (sequence, expected) in [(1, (3, -1)), (2, (6, -1)), (1, (0, 0)), (2, (0, 1))] {
        let response = client.produce(idempotent_batch(7, 0, sequence)).await?;
        assert_eq!((response.error_code, response.base_offset), expected, "sequence {sequence}");
    }
    Ok(())
}

#[tokio::test]
async fn a_rejected_batch_holds_later_ones_back_only_until_the_partition_has_it() -> Result<()> {
    const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    let (broker, mut client) = start_with_topic(&[]).await?;
    let id = client.topic_metadata(TOPIC).await?.topic_id;
    let producer = client.call(4, &InitProducerIdRequest::default()).await?.producer_id.0;
    let numbered = |sequence| idempotent_batch(producer, 0, sequence);
    assert_eq!(client.produce(numbered(0)).await?.error_code, 0);
    assert_eq!(delete(&mut client).await?, 0);
    let admin = RawClient::connect(&broker.broker).await?;
    assert_ne!(client.produce(numbered(1)).await?.error_code, 0);
    let request =
        UndeleteTopicRequest { topic_id: id.as_bytes().to_vec(), name: TOPIC.into(), ..Default::default() };
    admin.rpc(request::Body::UndeleteTopic(request)).await?;

    // The connection keeps the rejections for an id apart from those for a name.
    quire_test_support::wait_until("the retry is appended", async || {
        let response = client.call(13, &produce_request(13, id, -1, numbered(1))).await?;
        Ok(response.responses[0].partition_responses[0].error_code == 0)
    })
    .await?;
    assert_eq!(client.produce(numbered(3)).await?.error_code, NOT_LEADER_OR_FOLLOWER);
    assert_eq!(client.produce(numbered(2)).await?.base_offset, 2);
    Ok(())
}

#[tokio::test]
async fn replacing_all_settings_keeps_a_protection_that_is_not_mentioned() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[("deletion.protection.enable", "true")]).await?;
    client.alter_configs(&["max.message.bytes=2000000".to_owned()]).await?;
    assert_ne!(delete(&mut client).await?, 0);
    client.alter_configs(&["deletion.protection.enable=false".to_owned()]).await?;
    assert_eq!(delete(&mut client).await?, 0);
    Ok(())
}

/// Returns the details of the events about skipped records. The metadata must have each of them.
async fn stored_skips(admin: &RawClient) -> Result<String> {
    let response::Body::ClusterStatus(status) =
        admin.rpc(request::Body::ClusterStatus(Default::default())).await?
    else {
        anyhow::bail!("the response is no status");
    };
    let skips = status.findings.into_iter().filter(|finding| finding.summary.contains("may have skipped"));
    let skips = skips.inspect(|finding| assert!(finding.event_number.is_some(), "{finding:?} is not stored"));
    Ok(skips.map(|finding| finding.detail).collect())
}

#[tokio::test]
async fn a_kept_position_is_reported_although_the_coordinator_has_restarted() -> Result<()> {
    let (TestBroker { broker, dir }, mut client) = start_with_coordinator().await?;
    client.call(7, &commit_request(40)).await?;
    assert_eq!(delete(&mut client).await?, 0);
    client.create_topic(TOPIC, &[]).await?;
    let restart = async |broker: quire_broker::Broker, dir| -> Result<_> {
        broker.shutdown().await;
        let started = start_in(dir).await?;
        let client = connect_to_coordinator(&started).await?;
        Ok((RawClient::connect(&started.broker).await?, started, client))
    };

    let (admin, TestBroker { broker, dir }, mut client) = restart(broker, dir).await?;
    assert_eq!(client.call(7, &commit_request(45)).await?.topics[0].partitions[0].error_code, 0);
    assert!(stored_skips(&admin).await?.ends_with("reset the group to offset 0 in partition 0"));

    // A position in the new topic causes no further event, which would name offset 3.
    client.call(7, &commit_request(3)).await?;
    let (admin, _broker, mut client) = restart(broker, dir).await?;
    client.call(7, &commit_request(50)).await?;
    assert!(stored_skips(&admin).await?.ends_with("reset the group to offset 0 in partition 0"));
    Ok(())
}

#[tokio::test]
async fn the_status_names_a_consumer_that_keeps_its_position_in_another_topic_of_the_name() -> Result<()> {
    let (broker, mut client) = start_with_coordinator().await?;
    let admin = RawClient::connect(&broker.broker).await?;
    let advice = async || stored_skips(&admin).await;
    let old = client.topic_metadata(TOPIC).await?.topic_id;
    client.call(7, &commit_request(40)).await?;

    // A consumer that restarts fetches its offset first.
    assert_eq!(delete(&mut client).await?, 0);
    client.create_topic(TOPIC, &[]).await?;
    fetch_committed(&mut client, 7, TOPIC).await?;
    client.call(7, &commit_request(900)).await?;
    assert_eq!(advice().await?, "");

    let request = UndeleteTopicRequest {
        topic_id: old.as_bytes().to_vec(),
        name: TOPIC.into(),
        set_aside_as: Some("aside".into()),
        is_forced: true,
    };
    admin.rpc(request::Body::UndeleteTopic(request)).await?;

    // A member that has timed out cannot move the group.
    let late = commit_request(900).with_generation_id_or_member_epoch(1).with_member_id("gone".into());
    assert_eq!(client.call(7, &late).await?.topics[0].partitions[0].error_code, UNKNOWN_MEMBER_ID);
    assert_eq!(advice().await?, "");

    client.call(7, &commit_request(900)).await?;
    assert!(advice().await?.ends_with("reset the group to offset 40 in partition 0"));

    assert_eq!(delete(&mut client).await?, 0);
    client.create_topic(TOPIC, &[]).await?;
    client.call(7, &commit_request(900)).await?;
    assert!(advice().await?.ends_with("reset the group to offset 0 in partition 0"));
    Ok(())
}
