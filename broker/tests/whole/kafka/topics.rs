//! Versions, metadata and topics.

use anyhow::{Result, ensure};
use bytes::Buf;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, DeleteTopicsRequest, DescribeClusterRequest,
    FindCoordinatorRequest, MetadataRequest, TopicName,
};

use super::{Client, metadata_request, start_connected, str_bytes};

#[tokio::test]
async fn api_versions_advertises_produce_v0_and_no_telemetry() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    for version in 0..=4 {
        let request = match version {
            3.. => ApiVersionsRequest::default()
                .with_client_software_name(str_bytes("test"))
                .with_client_software_version(str_bytes("1")),
            _ => ApiVersionsRequest::default(),
        };
        let offered = client.call(version, &request).await?;
        let versions = |key| {
            let api = offered.api_keys.iter().find(|api| api.api_key == key);
            api.map(|api| (api.min_version, api.max_version))
        };
        // librdkafka stops compressing without version 0, and fails an assert if telemetry APIs are listed.
        assert_eq!(versions(0).map(|(min, _)| min), Some(0));
        assert_eq!((versions(71), versions(72)), (None, None));
    }
    Ok(())
}

/// Clients that are newer than the broker try their own version first.
#[tokio::test]
async fn unknown_api_versions_version_gets_a_v0_response() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    client.send_bytes(18, 99, true, b"whatever it has by then").await?;
    let mut bytes = client.read_bytes().await?;
    assert_eq!((bytes.get_i32(), bytes.get_i16()), (1, 35));
    assert_eq!((bytes.get_i32(), bytes.get_i16()), (1, 18), "one API: its own");
    assert_eq!((bytes.get_i16(), bytes.get_i16(), bytes.len()), (0, 4, 0));
    client.call(0, &ApiVersionsRequest::default()).await?;
    Ok(())
}

#[tokio::test]
async fn topics_are_described_in_every_version() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    let created = client.create_topic("flights", &[]).await?;
    let port = broker.broker.kafka_address().map(|address| i32::from(address.port()));
    for version in 0..=13 {
        let none = MetadataRequest::default().with_topics(Some(Vec::new()));
        let all = if version == 0 { none.clone() } else { none.clone().with_topics(None) };
        let response = client.call(version, &all).await?;
        let count = response.topics.len();
        assert_eq!(count, 1, "version {version}: an empty list is all in version 0, null from 1 on");
        let (topic, reported) = (&response.topics[0], &response.brokers[0]);
        assert_eq!(topic.name.as_ref().map(|name| name.to_string()).as_deref(), Some("flights"));
        assert_eq!((Some(reported.port), &*reported.host), (port, "127.0.0.1"), "where the client came in");
        assert_eq!((topic.partitions[0].leader_id, topic.partitions[0].error_code), (reported.node_id, 0));
        if version > 0 {
            assert_eq!(client.call(version, &none).await?.topics.len(), 0, "version {version}: none is none");
        }
        if version >= 10 {
            let by_id = MetadataRequestTopic::default().with_topic_id(created.topic_id).with_name(None);
            let response =
                client.call(version, &MetadataRequest::default().with_topics(Some(vec![by_id]))).await?;
            assert_eq!(response.topics[0].topic_id, created.topic_id);
        }
    }
    let cluster = client.call(1, &DescribeClusterRequest::default()).await?;
    assert_eq!(cluster.brokers[0].broker_id, cluster.controller_id);
    Ok(())
}

#[tokio::test]
async fn metadata_auto_creates_topics_when_the_client_allows_it() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let request = client.call(9, &metadata_request("seen", false)).await?;
    assert_eq!(request.topics[0].error_code, 3, "describing a topic does not create it");
    let request = client.call(9, &metadata_request("seen", true)).await?;
    assert_eq!((request.topics[0].error_code, request.topics[0].partitions.len()), (0, 1));
    // Before version 4, clients cannot disable automatic creation.
    let request = client.call(1, &metadata_request("old", true)).await?;
    assert_eq!(request.topics[0].error_code, 0);
    let request = client.call(9, &metadata_request("not a name", true)).await?;
    assert_eq!(request.topics[0].error_code, 17);
    // Debezium and Strimzi use topic names with this prefix.
    for name in ["__debezium-heartbeat.orders", "__strimzi_canary"] {
        let request = client.call(9, &metadata_request(name, true)).await?;
        assert_eq!(request.topics[0].error_code, 0, "{name}");
    }
    let request = client.call(9, &metadata_request("__consumer_offsets", true)).await?;
    ensure!(request.topics[0].error_code != 0, "the topic is internal");
    Ok(())
}

#[tokio::test]
async fn topics_are_created_with_kafkas_settings_and_deleted_by_name_or_id() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let settings = [("min.insync.replicas", "1"), ("flush.ms", "1000"), ("retention.ms", "60000")];
    let first = client.create_topic("flights", &settings).await?;
    let rejected =
        client.create_topic("other", &[("retention.mss", "1")]).await.expect_err("there is no such setting");
    ensure!(rejected.to_string().contains("retention.ms"), "{rejected}");
    let by_name = DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName(str_bytes("flights"))])
        .with_timeout_ms(10_000);
    assert_eq!(client.call(5, &by_name).await?.responses[0].error_code, 0);
    let second = client.create_topic("flights", &[]).await?;
    assert_ne!(first.topic_id, second.topic_id);
    let delete = |id| {
        let topic = DeleteTopicState::default().with_name(None).with_topic_id(id);
        DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000)
    };
    assert_eq!(client.call(6, &delete(first.topic_id)).await?.responses[0].error_code, 100);
    assert_eq!(client.call(6, &delete(second.topic_id)).await?.responses[0].error_code, 0);
    assert_eq!(client.topic_metadata("flights").await?.error_code, 3);
    Ok(())
}

/// KafkaJS's `listTopics` throws a `TypeError` for a partition without a leader.
#[tokio::test]
async fn the_list_of_all_topics_has_leaders_while_a_topic_is_created() -> Result<()> {
    let (broker, mut creator) = start_connected().await?;
    let mut lister = Client::connect(&broker).await?;
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes("wide")))
        .with_num_partitions(300)
        .with_replication_factor(1);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]);
    let first_listing = async {
        loop {
            if let Some(topic) =
                lister.call(6, &MetadataRequest::default().with_topics(None)).await?.topics.pop()
            {
                return anyhow::Ok(topic);
            }
        }
    };
    let creation = async {
        let created = creator.call(7, &create).await?;
        ensure!(created.topics[0].error_code == 0, "{created:?}");
        Ok(())
    };

    let (listed, ()) = tokio::try_join!(first_listing, creation)?;
    let led =
        listed.partitions.iter().filter(|partition| partition.error_code == 0 && partition.leader_id.0 >= 0);
    assert_eq!(led.count(), 300);
    Ok(())
}

/// More topics than a broker processes at once, and than the controller's queue holds.
#[tokio::test]
async fn many_topics_in_one_request_get_separate_results_in_order() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let name = |number: usize| if number == 7 { "no spaces".to_owned() } else { format!("t{number}") };
    let names: Vec<_> = (0..300).map(|number| TopicName(str_bytes(&name(number)))).collect();
    let expected =
        |error: i16| names.iter().enumerate().map(move |(at, name)| (name, if at == 7 { error } else { 0 }));
    let topics = names.iter().map(|name| {
        CreatableTopic::default().with_name(name.clone()).with_num_partitions(1).with_replication_factor(1)
    });
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(topics.collect())).await?;
    assert!(created.topics.iter().map(|one| (&one.name, one.error_code)).eq(expected(17)));
    assert_eq!(client.topic_metadata("t299").await?.partitions[0].error_code, 0);
    let deleted = client.call(5, &DeleteTopicsRequest::default().with_topic_names(names.clone())).await?;
    let deleted = deleted.responses.iter().filter_map(|one| Some((one.name.as_ref()?, one.error_code)));
    assert!(deleted.eq(expected(3)));
    Ok(())
}

/// One group in each request up to version 3, several from 4 on.
#[tokio::test]
async fn coordinators_are_found_in_every_version() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    let port = broker.broker.kafka_address().map(|address| i32::from(address.port()));
    for version in 0..=6 {
        let reported = match version {
            4.. => {
                let keys = vec![str_bytes("billing"), str_bytes("audit")];
                let response = client
                    .call(version, &FindCoordinatorRequest::default().with_coordinator_keys(keys))
                    .await?;
                assert_eq!(response.coordinators.len(), 2);
                (response.coordinators[1].error_code, response.coordinators[1].port)
            }
            _ => {
                let response = client
                    .call(version, &FindCoordinatorRequest::default().with_key(str_bytes("billing")))
                    .await?;
                (response.error_code, response.port)
            }
        };
        assert_eq!((reported.0, Some(reported.1)), (0, port), "version {version}");
    }
    Ok(())
}
