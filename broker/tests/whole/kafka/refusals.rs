//! The responses to refused requests. The oracle's scripts get the same from Apache Kafka 4.4.

use anyhow::Result;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, CreateTopicsRequest, DeleteTopicsRequest, DescribeClusterRequest,
    DescribeLogDirsRequest, EndTxnRequest, GroupId, HeartbeatRequest, InitProducerIdRequest,
    ListPartitionReassignmentsRequest, MetadataRequest, OffsetDeleteRequest, OffsetFetchRequest,
    offset_fetch_request::OffsetFetchRequestTopic,
};
use quire_protocol::acl::AclBinding;
use quire_protocol::acl::Operation::{Alter, Create, Describe, DescribeConfigs, Read};
use quire_protocol::acl::ResourceType::{Cluster, Group, Topic};
use quire_protocol::batch::mark_transactional;
use uuid::Uuid;

use super::acls::{Setup, entry};
use super::configs::{TOPIC_RESOURCE, alter_request, create_partitions_request, describe_request};
use super::groups::{
    GROUP, commit_request, connect_to_coordinator, group_id, join_request, start_with_coordinator,
};
use super::records::{TOPIC, batch, fetch_request, idempotent_batch, only_partition, produce_request};
use super::{Client, consumer_groups, metadata_request, start_with_topic, str_bytes, topic_name};

fn creation(configs: Vec<CreatableTopicConfig>) -> CreateTopicsRequest {
    let topic = CreatableTopic::default()
        .with_name(topic_name("new"))
        .with_num_partitions(1)
        .with_replication_factor(1);
    CreateTopicsRequest::default().with_topics(vec![topic.with_configs(configs)])
}

async fn produce_code(client: &mut Client, version: i16, acks: i16, batch: Vec<u8>) -> Result<i16> {
    let request = produce_request(version, Uuid::nil(), acks, batch)
        .with_transactional_id(Some(str_bytes("id").into()));
    Ok(client.call(version, &request).await?.responses[0].partition_responses[0].error_code)
}

#[tokio::test]
async fn a_missing_permission_comes_before_an_invalid_field() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let as_replica = fetch_request(11, Uuid::nil(), 0).with_replica_id(0.into());
    let of_topic = [
        produce_code(&mut client, 9, 2, batch(1, &["a"])).await?,
        only_partition(client.call(11, &as_replica).await?)?.error_code,
        client.call(7, &creation(vec![CreatableTopicConfig::default().with_value(None)])).await?.topics[0]
            .error_code,
    ];
    assert_eq!(of_topic, [29; 3]);
    let of_group = [
        client.call(5, &join_request("").with_session_timeout_ms(0)).await?.error_code,
        client.call(5, &join_request("").with_group_id(GroupId::default())).await?.error_code,
        client.call(3, &HeartbeatRequest::default()).await?.error_code,
        client.call(1, &consumer_groups::heartbeat_request(0)).await?.error_code,
    ];
    assert_eq!(of_group, [30; 4]);
    let without_epoch = InitProducerIdRequest::default()
        .with_transactional_id(Some(str_bytes("id").into()))
        .with_producer_id(5.into());
    assert_eq!(client.call(4, &without_epoch).await?.error_code, 53);
    assert_eq!(client.call(3, &EndTxnRequest::default()).await?.error_code, 53);
    assert_eq!(client.call(4, &describe_request((32, GROUP))).await?.results[0].error_code, 30);
    for (kind, expected) in [(8, 31), (16, 31), (32, 30)] {
        assert_eq!(
            client.call(1, &alter_request((kind, "1"), 0, "a", "b")).await?.responses[0].error_code,
            expected
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_refused_group_or_transactional_id_comes_before_a_refused_topic() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let mut transactional = idempotent_batch(1, 0, 0);
    mark_transactional(&mut transactional);
    assert_eq!(produce_code(&mut client, 9, -1, transactional).await?, 53);
    assert_eq!(client.call(7, &commit_request(1)).await?.topics[0].partitions[0].error_code, 30);
    let topic =
        OffsetFetchRequestTopic::default().with_name(topic_name(TOPIC)).with_partition_indexes(vec![0]);
    let fetched = client.call(7, &OffsetFetchRequest::default().with_topics(Some(vec![topic]))).await?;
    assert_eq!((fetched.error_code, fetched.topics.len()), (30, 0));
    Ok(())
}

#[tokio::test]
async fn a_hidden_topic_is_refused_by_its_id_without_its_name() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    setup.change(&entry(Describe, Topic, TOPIC), false).await?;
    let id = client.topic_metadata(TOPIC).await?.topic_id;
    let delete =
        DeleteTopicsRequest::default().with_topics(vec![DeleteTopicState::default().with_topic_id(id)]);
    let visible = client.call(6, &delete).await?.responses.remove(0);
    assert_eq!((visible.error_code, visible.name), (29, Some(topic_name(TOPIC))));

    setup.change(&entry(Describe, Topic, TOPIC), true).await?;
    let hidden = client.call(6, &delete).await?.responses.remove(0);
    assert!(hidden.error_code == 29 && !format!("{hidden:?}").contains(TOPIC), "{hidden:?}");
    let by_id = MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let hidden =
        client.call(12, &MetadataRequest::default().with_topics(Some(vec![by_id]))).await?.topics.remove(0);
    assert_eq!((hidden.error_code, hidden.name), (29, None));
    Ok(())
}

#[tokio::test]
async fn a_missing_topic_is_unknown_unless_the_request_would_create_it() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name("new")]);
    assert_eq!(client.call(5, &delete).await?.responses[0].error_code, 29);
    setup.change(&entry(Describe, Topic, "new"), false).await?;
    assert_eq!(client.call(5, &delete).await?.responses[0].error_code, 3);
    for (may_create, expected) in [(false, (3, 1 << 8)), (true, (29, i32::MIN))] {
        let request = metadata_request("new", may_create).with_include_topic_authorized_operations(true);
        let topic = client.call(12, &request).await?.topics.remove(0);
        assert_eq!((topic.error_code, topic.topic_authorized_operations), expected);
    }
    setup.change(&entry(Create, Topic, "new"), false).await?;
    let created = client.call(7, &creation(Vec::new())).await?.topics.remove(0);
    assert_eq!(
        (created.error_code, created.topic_config_error_code, created.configs),
        (0, 29, Some(Vec::new()))
    );
    Ok(())
}

#[tokio::test]
async fn a_consumer_group_is_described_with_the_permission_for_its_assigned_topics() -> Result<()> {
    let setup = Setup::start().await?;
    setup.change(&entry(Read, Group, GROUP), false).await?;
    setup.change(&entry(Read, Topic, TOPIC), false).await?;
    let mut client = connect_to_coordinator(&setup.broker).await?;
    assert_eq!(client.call(1, &consumer_groups::heartbeat_request(1)).await?.error_code, 69);
    client.call(7, &commit_request(0)).await?;
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id()]);
    setup.change(&entry(Read, Topic, TOPIC), true).await?;
    // Admin clients send DescribeGroups only after this code.
    assert_eq!(client.call(1, &describe).await?.groups[0].error_code, 69);
    setup.change(&entry(Read, Topic, TOPIC), false).await?;
    let join = consumer_groups::join_request().with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]));
    assert_eq!(client.call(1, &join).await?.error_code, 0);
    setup.change(&entry(Read, Topic, TOPIC), true).await?;
    assert_eq!(client.call(1, &describe).await?.groups[0].error_code, 29);
    Ok(())
}

#[tokio::test]
async fn the_settings_of_brokers_need_a_permission_on_the_cluster() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let requests = ["", "1"].map(|broker| super::configs::describe_request((4, broker)));
    for request in &requests {
        assert_eq!(client.call(4, request).await?.results[0].error_code, 31);
    }
    setup.change(&entry(DescribeConfigs, Cluster, AclBinding::CLUSTER_NAME), false).await?;
    for request in &requests {
        assert_eq!(client.call(4, request).await?.results[0].error_code, 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_request_about_the_cluster_needs_no_permission_on_topics() -> Result<()> {
    let setup = Setup::start().await?;
    let mut client = Client::connect(&setup.broker).await?;
    let on_cluster = |operation| entry(operation, Cluster, AclBinding::CLUSTER_NAME);
    let log_dirs = DescribeLogDirsRequest::default().with_topics(None);
    setup.change(&on_cluster(Alter), false).await?;
    setup.change(&on_cluster(DescribeConfigs), false).await?;
    assert_eq!(client.write_marker((1, 0), false, 0).await?, 0);
    assert!(client.config_resources(&[2]).await?.iter().any(|name| name.contains(TOPIC)));
    let is_listed = async |client: &mut Client| {
        anyhow::Ok(
            client.call(4, &log_dirs).await?.results[0]
                .topics
                .iter()
                .any(|topic| topic.name.as_str() == TOPIC),
        )
    };
    assert!(is_listed(&mut client).await?);
    setup.change(&entry(Describe, Topic, TOPIC).denied(), false).await?;
    assert!(!is_listed(&mut client).await?, "unlike in Kafka, a denial hides the topic");

    setup.change(&on_cluster(Describe).denied(), false).await?;
    assert_eq!(client.call(4, &log_dirs).await?.error_code, 31);
    assert_eq!(client.call(0, &ListPartitionReassignmentsRequest::default()).await?.error_code, 31);
    let operations = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    assert_eq!(client.call(0, &operations).await?.cluster_authorized_operations, 0);
    Ok(())
}

#[tokio::test]
async fn invalid_requests_get_kafkas_codes() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    assert_eq!(client.call(3, &create_partitions_request(200_000)).await?.results[0].error_code, 44);
    for (name, expected) in [("no spaces", 17), ("", 42), ("unknown", 3)] {
        let alter = alter_request((TOPIC_RESOURCE.0, name), 0, "retention.ms", "1");
        assert_eq!(client.call(1, &alter).await?.responses[0].error_code, expected);
    }
    assert_eq!(client.reassign(Some(&[1, 9]), false).await?, 39);
    assert_eq!(produce_code(&mut client, 13, -1, batch(1, &["a"])).await?, 100);
    assert_eq!(only_partition(client.call(13, &fetch_request(13, Uuid::nil(), 0)).await?)?.error_code, 100);
    assert_eq!(client.call(0, &OffsetDeleteRequest::default()).await?.error_code, 24);
    let mut join = join_request("");
    client.call(0, &join).await?;
    join.protocols[0].name = str_bytes("other");
    assert_eq!(client.call(5, &join).await?.error_code, 23);
    Ok(())
}

#[tokio::test]
async fn a_sequence_error_has_the_log_start_and_a_failed_fetch_has_no_offsets() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.produce(idempotent_batch(1, 1, 0)).await?;
    for (epoch, sequence, expected) in [(1, 5, 45), (0, 1, 47)] {
        let refused = client.produce(idempotent_batch(1, epoch, sequence)).await?;
        assert_eq!((refused.error_code, refused.log_start_offset), (expected, 0));
    }
    let failed = client.fetch(9).await?;
    assert_eq!((failed.error_code, failed.high_watermark, failed.aborted_transactions), (1, -1, None));
    Ok(())
}
