//! Kafka's consumer protocol: patterns follow topics and permissions, and members outlast their coordinator.

use std::path::Path;

use anyhow::Result;
use kafka_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest};
use quire_broker::{Broker, Config};
use quire_protocol::rpc::control::AclOperation;

use super::groups::{connect_to_coordinator, group_id, start_with_coordinator};
use super::records::TOPIC;
use super::{Client, str_bytes, topic_name};
use crate::groups::change_acl;
use crate::support::{RawClient, TestBroker};

pub(super) fn heartbeat_request(epoch: i32) -> ConsumerGroupHeartbeatRequest {
    let request = ConsumerGroupHeartbeatRequest::default().with_group_id(group_id());
    request.with_member_id(str_bytes("member")).with_member_epoch(epoch)
}

pub(super) fn join_request() -> ConsumerGroupHeartbeatRequest {
    heartbeat_request(0).with_rebalance_timeout_ms(60_000).with_topic_partitions(Some(Vec::new()))
}

/// Starts a broker on which anonymous clients have no permissions.
async fn start_secured(dir: &Path) -> Result<Broker> {
    let (mut config, free) = (Config::new(dir), "127.0.0.1:0".parse()?);
    (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, None);
    config.kafka.listen_at(free)?;
    Ok(Broker::from_config(config).await?)
}

/// Sends a heartbeat without a subscription, and returns the topics of the member's target afterwards.
async fn target_after_heartbeat(client: &mut Client, epoch: &mut i32) -> Result<Vec<String>> {
    let response = client.call(1, &heartbeat_request(*epoch)).await?;
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    *epoch = response.member_epoch;
    let described =
        client.call(1, &ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id()])).await?;
    let target = &described.groups[0].members[0].target_assignment.topic_partitions;
    let mut names: Vec<_> = target.iter().map(|topic| topic.topic_name.to_string()).collect();
    names.sort();
    Ok(names)
}

#[tokio::test]
async fn a_pattern_follows_topics_and_permissions_across_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = TestBroker { broker: start_secured(dir.path()).await?, dir };
    let admin = RawClient::connect(&broker.broker).await?;
    for name in ["eu.orders", "us.orders", "eu.orders.old"] {
        admin.create_topic(name, &[]).await?;
    }
    let by_pattern = |pattern| join_request().with_subscribed_topic_regex(Some(str_bytes(pattern)));
    assert_eq!(Client::connect(&broker).await?.call(1, &by_pattern(".*")).await?.error_code, 30);
    change_acl(&admin, AclOperation::Join, "", false).await?;
    change_acl(&admin, AclOperation::Consume, "eu.", false).await?;
    let mut client = connect_to_coordinator(&broker).await?;
    let by_name = join_request().with_subscribed_topic_names(Some(vec![topic_name("us.orders")]));
    assert_eq!(client.call(1, &by_name).await?.error_code, 29);
    assert_eq!(client.call(1, &by_pattern("(")).await?.error_code, 128);
    let invalid = by_pattern(".*").with_rack_id(Some(str_bytes("")));
    assert_eq!(client.call(1, &invalid).await?.error_code, 42);

    let mut epoch = client.call(1, &by_pattern(".*orders")).await?.member_epoch;

    assert_eq!(target_after_heartbeat(&mut client, &mut epoch).await?, ["eu.orders"]);
    admin.create_topic("eu.backorders", &[]).await?;
    assert_eq!(target_after_heartbeat(&mut client, &mut epoch).await?, ["eu.backorders", "eu.orders"]);

    drop((admin, client));
    let TestBroker { broker, dir } = broker;
    broker.shutdown().await;
    let broker = TestBroker { broker: start_secured(dir.path()).await?, dir };
    let (admin, mut client) =
        (RawClient::connect(&broker.broker).await?, connect_to_coordinator(&broker).await?);
    change_acl(&admin, AclOperation::Consume, "us.", false).await?;
    change_acl(&admin, AclOperation::Consume, "eu.", true).await?;
    // The member still has these partitions, so the description needs some permission on them.
    change_acl(&admin, AclOperation::Produce, "eu.", false).await?;
    assert_eq!(target_after_heartbeat(&mut client, &mut epoch).await?, ["us.orders"]);
    Ok(())
}

#[tokio::test]
async fn no_pattern_matches_an_internal_topic() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    let join = join_request().with_subscribed_topic_regex(Some(str_bytes(".*")));
    let mut epoch = client.call(1, &join).await?.member_epoch;
    assert_eq!(target_after_heartbeat(&mut client, &mut epoch).await?, [TOPIC]);
    Ok(())
}
