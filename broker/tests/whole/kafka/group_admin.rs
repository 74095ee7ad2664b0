//! Classic and native groups, as Kafka's tools see them.

use anyhow::{Result, ensure};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, DeleteGroupsRequest, DescribeGroupsRequest,
    LeaveGroupRequest, ListGroupsRequest, OffsetDeleteRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::Decodable;
use quire_protocol::rpc::control::{GroupHeartbeatRequest, request, response};
use quire_test_support::wait_until;

use super::groups::{GROUP, commit_request, fetch_committed, group_id, join_request, start_with_coordinator};
use super::records::TOPIC;
use super::{Client, str_bytes, topic_name};
use crate::support::RawClient;

fn describe_request() -> DescribeGroupsRequest {
    DescribeGroupsRequest::default().with_groups(vec![group_id()])
}

/// Returns the top-level error code, and those of partition 0 and of an unknown partition.
async fn delete_offsets(client: &mut Client) -> Result<(i16, Vec<i16>)> {
    let partitions = [0, 9].map(|index| OffsetDeleteRequestPartition::default().with_partition_index(index));
    let topic =
        OffsetDeleteRequestTopic::default().with_name(topic_name(TOPIC)).with_partitions(partitions.into());
    let response = client
        .call(0, &OffsetDeleteRequest::default().with_group_id(group_id()).with_topics(vec![topic]))
        .await?;
    Ok((
        response.error_code,
        response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code).collect(),
    ))
}

#[tokio::test]
async fn a_classic_group_is_described_listed_and_deleted() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    client.call(5, &commit_request(3)).await?;
    let joined = client.call(0, &join_request("").with_protocol_type(str_bytes("connect"))).await?;
    assert_eq!(&*client.call(5, &describe_request()).await?.groups[0].group_state, "CompletingRebalance");
    let tasks = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment("tasks".into());
    let sync = SyncGroupRequest::default().with_group_id(group_id()).with_generation_id(joined.generation_id);
    client.call(3, &sync.with_member_id(joined.member_id.clone()).with_assignments(vec![tasks])).await?;
    for version in 0..=6 {
        let shown = client.call(version, &describe_request()).await?.groups.remove(0);
        assert_eq!(
            (&*shown.group_state, &*shown.protocol_type, &*shown.protocol_data),
            ("Stable", "connect", "range")
        );
        let member = &shown.members[0];
        assert_eq!(
            (&*member.client_id, &*member.client_host, &member.member_assignment[..]),
            ("test", "/127.0.0.1", &b"tasks"[..])
        );
    }
    wait_until("all coordinators answer", async || {
        Ok(client.call(0, &ListGroupsRequest::default()).await?.error_code == 0)
    })
    .await?;
    for (state, kind, count) in [("STABLE", "Classic", 1), ("Empty", "classic", 0), ("Stable", "share", 0)] {
        let request = ListGroupsRequest::default()
            .with_states_filter(vec![str_bytes(state)])
            .with_types_filter(vec![str_bytes(kind)]);
        assert_eq!(client.call(5, &request).await?.groups.len(), count);
    }
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group_id()]);
    assert_eq!(client.call(2, &delete).await?.results[0].error_code, 68);
    assert_eq!(delete_offsets(&mut client).await?, (68, vec![]));
    let leave = LeaveGroupRequest::default().with_group_id(group_id()).with_member_id(joined.member_id);
    client.call(0, &leave).await?;
    assert_eq!(delete_offsets(&mut client).await?, (0, vec![0, 3]));
    assert_eq!(fetch_committed(&mut client, 5, TOPIC).await?.1, -1);
    for expected in [0, 69] {
        assert_eq!(client.call(2, &delete).await?.results[0].error_code, expected);
    }
    for (version, error) in [(5, 0), (6, 69)] {
        let shown = client.call(version, &describe_request()).await?.groups.remove(0);
        assert_eq!((shown.error_code, &*shown.group_state), (error, "Dead"));
    }
    Ok(())
}

#[tokio::test]
async fn a_native_group_looks_like_one_of_kafkas_consumers() -> Result<()> {
    let (broker, mut client) = start_with_coordinator().await?;
    let beat = GroupHeartbeatRequest {
        group: GROUP.into(),
        member: "native".into(),
        has_subscription: true,
        topics: vec![TOPIC.into()],
        session_timeout_ms: 60_000,
        ..Default::default()
    };
    let joined = RawClient::connect(&broker.broker).await?.rpc(request::Body::GroupHeartbeat(beat)).await?;
    ensure!(matches!(joined, response::Body::GroupHeartbeat(_)), "{joined:?}");
    let shown = client.call(5, &describe_request()).await?.groups.remove(0);
    assert_eq!((&*shown.group_state, &*shown.protocol_type), ("Stable", "consumer"));
    let subscription =
        ConsumerProtocolSubscription::decode(&mut shown.members[0].member_metadata.slice(2..), 0)?;
    assert_eq!(subscription.topics, [str_bytes(TOPIC)]);
    let assigned = ConsumerProtocolAssignment::decode(&mut shown.members[0].member_assignment.slice(2..), 0)?
        .assigned_partitions
        .remove(0);
    assert_eq!((assigned.topic, assigned.partitions), (topic_name(TOPIC), vec![0]));
    assert_eq!(delete_offsets(&mut client).await?, (0, vec![86, 3]));
    assert_eq!(client.call(0, &join_request("")).await?.error_code, 23, "the kinds do not mix");
    Ok(())
}
