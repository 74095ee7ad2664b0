//! Odd requests that Apache Kafka accepts. The oracle's `odd.py` compares these and many more with Kafka itself.

use anyhow::Result;
use bytes::{BufMut, BytesMut};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, FindCoordinatorRequest, GroupId, JoinGroupRequest, ListOffsetsRequest,
    MetadataRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::{Encodable, Request};
use quire_test_support::wait_until;
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::groups::{connect_to_coordinator, group_id, join_request, start_with_coordinator};
use super::records::{TOPIC, batch, fetch_request, only_partition, record_values};
use super::{Client, metadata_request, start, start_connected, start_with_topic, str_bytes, topic_name};

impl Client {
    /// Commits offset 5 without a generation, and returns the error code.
    async fn commit_as(&mut self, group: &GroupId, member: &str) -> Result<i16> {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(5);
        let topic =
            OffsetCommitRequestTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
        let request =
            OffsetCommitRequest::default().with_group_id(group.clone()).with_member_id(str_bytes(member));
        Ok(self.call(7, &request.with_topics(vec![topic])).await?.topics[0].partitions[0].error_code)
    }
}

/// librdkafka writes the null list of topics as four bytes, where the version has one.
#[tokio::test]
async fn librdkafka_lists_all_topics() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.send_bytes(MetadataRequest::KEY, 12, true, &[0, 0, 0, 0, 1, 0, 0]).await?;
    assert_eq!(client.read::<MetadataRequest>(12).await?.topics[0].name, Some(topic_name(TOPIC)));
    Ok(())
}

#[tokio::test]
async fn a_replica_id_and_a_leader_epoch_may_be_left_at_zero() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.produce(batch(1, &["a"])).await?;
    let latest = ListOffsetsPartition::default().with_timestamp(-1).with_current_leader_epoch(0);
    let topic = ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![latest]);
    let request = ListOffsetsRequest::default().with_replica_id(0.into()).with_topics(vec![topic]);
    assert_eq!(client.call(5, &request).await?.topics[0].partitions[0].offset, 1);
    let mut request = fetch_request(11, Uuid::nil(), 0);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    assert_eq!(record_values(&only_partition(client.call(11, &request).await?)?)?, ["a"]);
    Ok(())
}

/// Clients wait for an unknown topic to appear.
#[tokio::test]
async fn a_name_that_no_topic_can_have_is_invalid_and_not_unknown() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    for (topic, error) in [("no spaces", 17), ("unknown", 3)] {
        assert_eq!(client.call(12, &metadata_request(topic, false)).await?.topics[0].error_code, error);
    }
    Ok(())
}

/// Java's consumer had the empty id by default, and an id that was read from a file may end with a line break.
#[tokio::test]
async fn a_group_id_may_be_empty_or_have_control_characters() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    for (id, join_error) in [("", 24), ("billing\n", 79)] {
        let group = GroupId(str_bytes(id));
        assert_eq!(
            client.call(3, &FindCoordinatorRequest::default().with_key(str_bytes(id))).await?.error_code,
            0
        );
        wait_until("it is committed", async || Ok(client.commit_as(&group, "").await? == 0)).await?;
        let all = OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(None);
        assert_eq!(client.call(5, &all).await?.topics[0].partitions[0].committed_offset, 5);
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group.clone(); 2]);
        assert!(client.call(2, &delete).await?.results.iter().map(|it| it.error_code).eq([0]));
        assert_eq!(client.call(5, &join_request("").with_group_id(group)).await?.error_code, join_error);
    }
    let long = FindCoordinatorRequest::default().with_key(str_bytes(&"g".repeat(256)));
    assert_eq!(client.call(3, &long).await?.error_code, 24);
    Ok(())
}

#[tokio::test]
async fn a_commit_without_a_generation_may_name_any_member_while_the_group_has_none() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    for _ in ["unknown group", "empty group"] {
        assert_eq!(client.commit_as(&group_id(), "former").await?, 0);
    }
    client.call(0, &join_request("")).await?;
    assert_eq!(client.commit_as(&group_id(), "former").await?, 25);
    Ok(())
}

#[tokio::test]
async fn long_client_ids_and_member_ids_do_not_stop_a_consumer() -> Result<()> {
    let broker = start().await?;
    let mut client = connect_to_coordinator(&broker).await?;
    assert_eq!(client.call(0, &join_request(&"m".repeat(200))).await?.error_code, 25);
    // The limit of 255 bytes cuts a character in two.
    let (client_id, mut request) = ("é".repeat(200), BytesMut::new());
    client.correlation += 1;
    request.put_i16(JoinGroupRequest::KEY);
    request.put_i16(0);
    request.put_i32(client.correlation);
    request.put_i16(client_id.len() as i16);
    request.put_slice(client_id.as_bytes());
    join_request("").encode(&mut request, 0)?;
    client.stream.write_all(&[&(request.len() as u32).to_be_bytes(), &request[..]].concat()).await?;
    assert_eq!(client.read::<JoinGroupRequest>(0).await?.error_code, 0);
    Ok(())
}
