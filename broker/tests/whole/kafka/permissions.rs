//! A client without permissions learns and changes nothing.

use anyhow::Result;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, DescribeLogDirsRequest, InitProducerIdRequest,
    OffsetDeleteRequest,
};
use quire_broker::{Broker, Config};

use super::Client;
use super::configs::{OF_TOPIC, change, describe, grow};
use super::groups::group;
use super::records::{TOPIC, batch};
use crate::support::{RawClient, TestBroker};

#[tokio::test]
async fn anonymous_clients_have_no_permissions_until_they_are_given() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut config, free) = (Config::new(dir.path()), "127.0.0.1:0".parse()?);
    (config.network.listen, config.cluster.peer_listen, config.admin_listen) = (free, free, None);
    assert!(config.additions_mut().kafka.listen_at("0.0.0.0:9092".parse()?).is_err());
    config.additions_mut().kafka.listen_at(free)?;
    let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
    RawClient::connect(&broker.broker).await?.create_topic(TOPIC, &[]).await?;
    let mut client = Client::connect(&broker).await?;
    let of_topic = [
        client.topic(TOPIC).await?.error_code,
        client.produce(batch(1, &["a"])).await?.error_code,
        client.fetch(0).await?.error_code,
        client.offset_of(7, -1).await?.0,
        client.end_of(1).await?.0,
        client.ask(4, &describe(OF_TOPIC)).await?.results[0].error_code,
        client.ask(1, &change(OF_TOPIC, 0, "retention.ms", "1")).await?.responses[0].error_code,
        client.ask(3, &grow(1)).await?.results[0].error_code,
    ];
    assert_eq!(of_topic, [29; 8]);
    let of_group = [
        client.ask(5, &DescribeGroupsRequest::default().with_groups(vec![group()])).await?.groups[0]
            .error_code,
        client.ask(2, &DeleteGroupsRequest::default().with_groups_names(vec![group()])).await?.results[0]
            .error_code,
        client.ask(0, &OffsetDeleteRequest::default().with_group_id(group())).await?.error_code,
    ];
    assert_eq!(of_group, [30; 3]);
    assert_eq!(client.ask(4, &InitProducerIdRequest::default()).await?.error_code, 31);
    assert!(
        client.ask(4, &DescribeLogDirsRequest::default().with_topics(None)).await?.results[0]
            .topics
            .is_empty()
    );
    Ok(())
}
