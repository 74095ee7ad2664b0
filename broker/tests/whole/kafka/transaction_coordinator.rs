//! Kafka's requests to a transaction coordinator. The oracle in tests/kafka compares their ordinary responses with Kafka's.

use anyhow::Result;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, ApiVersionsRequest, DeleteTopicsRequest,
    DescribeTransactionsRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    InitProducerIdResponse, ListTransactionsRequest, TransactionalId,
};
use quire_protocol::acl::Operation::{Describe, Write};
use quire_protocol::acl::{AclBinding, ResourceType};
use quire_protocol::limits;
use quire_test_support::wait_until;

use super::acls::Setup;
use super::groups::group_id;
use super::logins::start_with_sections;
use super::records::TOPIC;
use super::{Client, start_with_topic, str_bytes, topic_name};

pub(super) const ID: &str = "billing";

fn id() -> TransactionalId {
    TransactionalId(str_bytes(ID))
}

async fn find_coordinator(client: &mut Client) -> Result<i16> {
    let request = FindCoordinatorRequest::default().with_key(str_bytes(ID)).with_key_type(1);
    Ok(client.call(3, &request).await?.error_code)
}

async fn init(client: &mut Client) -> Result<InitProducerIdResponse> {
    let request = InitProducerIdRequest::default().with_transactional_id(Some(id()));
    client.call(4, &request.with_transaction_timeout_ms(60_000)).await
}

pub(super) async fn init_when_ready(client: &mut Client) -> Result<InitProducerIdResponse> {
    wait_until("a coordinator", async || {
        Ok(find_coordinator(client).await? == 0 && init(client).await?.error_code == 0)
    })
    .await?;
    init(client).await
}

/// Adds the first partition of each topic, and returns the error codes in the order of the names.
async fn add(client: &mut Client, producer: &InitProducerIdResponse, topics: &[&str]) -> Result<Vec<i16>> {
    let topic =
        |name: &&str| AddPartitionsToTxnTopic::default().with_name(topic_name(name)).with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(topics.iter().map(topic).collect());
    let results = client.call(3, &request).await?.results_by_topic_v3_and_below;
    Ok(results.iter().map(|topic| topic.results_by_partition[0].partition_error_code).collect())
}

pub(super) async fn commit(client: &mut Client, producer: &InitProducerIdResponse) -> Result<i16> {
    let request = EndTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch);
    Ok(client.call(3, &request.with_committed(true)).await?.error_code)
}

/// Returns the error code, the state and the number of topics.
async fn describe(client: &mut Client) -> Result<(i16, String, usize)> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
    let described = client.call(0, &request).await?.transaction_states.remove(0);
    Ok((described.error_code, described.transaction_state.to_string(), described.topics.len()))
}

/// KAFKA-17754: an EndTxn that the client had given up on committed half of the next transaction.
#[tokio::test]
async fn end_on_a_replaced_connection_does_not_end_the_next_transaction() -> Result<()> {
    let (broker, mut old) = start_with_topic(&[]).await?;
    let producer = init_when_ready(&mut old).await?;
    assert_eq!(add(&mut old, &producer, &[TOPIC]).await?, [0]);
    let mut new = Client::connect(&broker).await?;
    assert_eq!(commit(&mut new, &producer).await?, 0);
    wait_until("the next transaction", async || Ok(add(&mut new, &producer, &[TOPIC]).await? == [0])).await?;

    assert_eq!(commit(&mut old, &producer).await?, 16);
    assert_eq!(describe(&mut new).await?, (0, "Ongoing".to_owned(), 1));
    assert!(old.is_closed().await);
    assert_eq!(commit(&mut new, &producer).await?, 0);
    Ok(())
}

/// librdkafka stayed in `send_offsets_to_transaction` after the group's coordinator had left the metadata.
#[tokio::test]
async fn idle_connection_closes_after_add_offsets_and_the_transaction_stays_open() -> Result<()> {
    let (broker, mut stuck) = start_with_topic(&[]).await?;
    let producer = init_when_ready(&mut stuck).await?;
    let add_group = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_group_id(group_id());
    wait_until("the added group", async || Ok(stuck.call(0, &add_group).await?.error_code == 0)).await?;
    // librdkafka adds partitions on a timer, so this request can come second.
    assert_eq!(add(&mut stuck, &producer, &[TOPIC]).await?, [0]);
    tokio::time::pause();
    tokio::time::advance(limits::KAFKA_IDLE_TIME_AFTER_ADD_OFFSETS_MAX).await;
    tokio::time::resume();
    assert!(stuck.is_closed().await);

    let mut new = Client::connect(&broker).await?;
    wait_until("the commit", async || Ok(commit(&mut new, &producer).await? == 0)).await
}

/// redpanda#17827: a transaction stayed in its commit forever.
#[tokio::test]
async fn a_commit_completes_after_its_topic_was_deleted() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let producer = init_when_ready(&mut client).await?;
    assert_eq!(add(&mut client, &producer, &[TOPIC]).await?, [0]);
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)]);
    assert_eq!(client.call(5, &delete.with_timeout_ms(10_000)).await?.responses[0].error_code, 0);
    assert_eq!(commit(&mut client, &producer).await?, 0);
    wait_until("the completion", async || Ok(describe(&mut client).await?.1 == "CompleteCommit")).await
}

/// `kafka-transactions describe` begins with the same lookup as a producer.
#[tokio::test]
async fn only_a_producers_request_creates_the_coordinators_topic() -> Result<()> {
    let has_topic = async |client: &mut Client| -> Result<bool> {
        let topics = client
            .call(12, &kafka_protocol::messages::MetadataRequest::default().with_topics(None))
            .await?
            .topics;
        Ok(topics.iter().any(|topic| topic.name == Some(topic_name("__transaction_state"))))
    };
    let (_broker, mut client) = start_with_topic(&[]).await?;
    assert_eq!((find_coordinator(&mut client).await?, describe(&mut client).await?.0), (0, 105));
    assert!(!has_topic(&mut client).await?);

    // A restored Flink job begins with EndTxn, and would repeat it forever after NOT_COORDINATOR.
    let restored = InitProducerIdResponse::default().with_producer_id(7.into());
    wait_until("a final response", async || Ok(commit(&mut client, &restored).await? == 49)).await?;
    assert!(has_topic(&mut client).await?);
    Ok(())
}

/// franz-go chooses its transaction protocol from this response, and does not ask again after its login.
#[tokio::test]
async fn transaction_version_is_the_only_feature_before_a_login() -> Result<()> {
    let broker = start_with_sections("sasl_plaintext", "").await?;
    let response = Client::connect(&broker).await?.call(4, &ApiVersionsRequest::default()).await?;
    let levels = response.finalized_features.iter().map(|it| (it.name.as_str(), it.max_version_level));
    assert_eq!(
        (Vec::from_iter(levels), response.finalized_features_epoch),
        (vec![("transaction.version", 2)], 0)
    );
    Ok(())
}

#[tokio::test]
async fn each_request_needs_its_permission() -> Result<()> {
    let setup = Setup::start().await?;
    let entry = |operation, resource_type, name| AclBinding::new("anonymous", operation, resource_type, name);
    let (write_id, write_topic) =
        (entry(Write, ResourceType::TransactionalId, ID), entry(Write, ResourceType::Topic, TOPIC));
    let client = &mut Client::connect(&setup.broker).await?;
    assert_eq!((find_coordinator(client).await?, init(client).await?.error_code), (53, 53));

    setup.change(&write_id, false).await?;
    let producer = init_when_ready(client).await?;
    assert_eq!(add(client, &producer, &[TOPIC]).await?, [29]);
    setup.change(&write_topic, false).await?;
    assert_eq!(add(client, &producer, &[TOPIC, "unknown"]).await?, [55, 29]);
    assert_eq!(add(client, &producer, &[TOPIC]).await?, [0]);
    let add_group = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_group_id(group_id());
    assert_eq!(client.call(3, &add_group).await?.error_code, 30);

    setup.change(&write_id, true).await?;
    assert_eq!(add(client, &producer, &[TOPIC, "unknown"]).await?, [53, 53]);
    assert_eq!((commit(client, &producer).await?, describe(client).await?.0), (53, 53));
    let list = ListTransactionsRequest::default();
    wait_until("all coordinators", async || Ok(client.call(1, &list).await?.error_code == 0)).await?;
    assert!(client.call(1, &list).await?.transaction_states.is_empty());

    setup.change(&write_topic, true).await?;
    setup.change(&entry(Describe, ResourceType::TransactionalId, ID), false).await?;
    assert_eq!(describe(client).await?, (0, "Ongoing".to_owned(), 0));
    assert_eq!(client.call(1, &list).await?.transaction_states.len(), 1);
    Ok(())
}

#[tokio::test]
async fn list_is_not_limited_like_the_native_one() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    init_when_ready(&mut client).await?;
    let count = limits::TRANSACTION_LIST_BYTES_MAX / 32_000 + 1;
    for number in 0..count {
        let id = TransactionalId(str_bytes(&format!("{number:032000}")));
        let request = InitProducerIdRequest::default().with_transactional_id(Some(id));
        let request = request.with_transaction_timeout_ms(60_000);
        wait_until("its coordinator", async || Ok(client.call(4, &request).await?.error_code == 0)).await?;
    }

    let listed = client.call(0, &ListTransactionsRequest::default()).await?;
    assert_eq!((listed.error_code, listed.transaction_states.len()), (0, count + 1));
    Ok(())
}
