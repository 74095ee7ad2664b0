//! Classic groups, whose members assign the partitions themselves.

use anyhow::{Context, Result};
use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteTopicsRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use quire_test_support::wait_until;

use super::records::{TOPIC, fetch_request, only_partition};
use super::{Client, start, start_in, str_bytes, topic_name};
use crate::support::TestBroker;

pub(super) const GROUP: &str = "billing";

pub(super) fn group_id() -> GroupId {
    GroupId(str_bytes(GROUP))
}

/// Connects, and waits until the group's coordinator is available.
pub(super) async fn connect_to_coordinator(broker: &TestBroker) -> Result<Client> {
    let mut client = Client::connect(broker).await?;
    wait_until("the coordinator is ready", async || {
        let found = client.call(3, &FindCoordinatorRequest::default().with_key(str_bytes(GROUP))).await?;
        let fetch = OffsetFetchRequest::default().with_group_id(group_id()).with_topics(None);
        Ok(found.error_code == 0 && client.call(5, &fetch).await?.error_code == 0)
    })
    .await?;
    Ok(client)
}

/// Starts a broker, waits for the group's coordinator, and creates the topic.
pub(super) async fn start_with_coordinator() -> Result<(TestBroker, Client)> {
    let broker = start().await?;
    let mut client = connect_to_coordinator(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    Ok((broker, client))
}

pub(super) fn join_request(member: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(str_bytes("range"))
        .with_metadata(Bytes::from_static(b"what it subscribes to"));
    JoinGroupRequest::default()
        .with_group_id(group_id())
        .with_session_timeout_ms(10_000)
        .with_member_id(str_bytes(member))
        .with_protocol_type(str_bytes("consumer"))
        .with_protocols(vec![protocol])
}

impl Client {
    /// Joins as clients of this version do: with a second request after MEMBER_ID_REQUIRED.
    async fn join(&mut self, version: i16) -> Result<JoinGroupResponse> {
        let timed = |request: JoinGroupRequest| match version {
            0 => request,
            _ => request.with_rebalance_timeout_ms(10_000),
        };
        let first = self.call(version, &timed(join_request(""))).await?;
        match first.error_code {
            79 => self.call(version, &timed(join_request(&first.member_id))).await,
            _ => Ok(first),
        }
    }
}

#[tokio::test]
async fn a_member_joins_commits_and_leaves_in_every_version() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    for version in 0..=9 {
        let joined = client.join(version).await?;
        assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id), "version {version}");
        assert_eq!(joined.members[0].metadata, "what it subscribes to");
        assert_eq!(joined.protocol_name.as_deref(), Some("range"));
        let (member, generation) = (joined.member_id.clone(), joined.generation_id);
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(member.clone())
            .with_assignment(Bytes::from_static(b"partition 0"));
        let sync = SyncGroupRequest::default()
            .with_group_id(group_id())
            .with_generation_id(generation)
            .with_member_id(member.clone())
            .with_assignments(vec![assignment]);
        let synced = client.call(version.min(5), &sync).await?;
        assert_eq!(
            (synced.error_code, &synced.assignment[..]),
            (0, &b"partition 0"[..]),
            "version {version}"
        );
        let beat = HeartbeatRequest::default().with_group_id(group_id()).with_generation_id(generation);
        let beat = beat.with_member_id(member.clone());
        assert_eq!(client.call(version.min(4), &beat).await?.error_code, 0);
        assert_eq!(client.call(version.min(4), &beat.with_generation_id(99)).await?.error_code, 22);
        let leave = LeaveGroupRequest::default().with_group_id(group_id());
        let leave = match version {
            0..=2 => leave.with_member_id(member),
            _ => leave.with_members(vec![MemberIdentity::default().with_member_id(member)]),
        };
        let left = client.call(version.min(5), &leave).await?;
        assert_eq!((left.error_code, left.members.iter().all(|member| member.error_code == 0)), (0, true));
    }
    Ok(())
}

pub(super) fn commit_request(offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(str_bytes("by a test")));
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group_id())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

/// Returns the error code, the committed offset and its metadata. `topic` need not exist.
pub(super) async fn fetch_committed(
    client: &mut Client,
    version: i16,
    topic: &str,
) -> Result<(i16, i64, String)> {
    let request = OffsetFetchRequest::default();
    if version < 8 {
        let topic =
            OffsetFetchRequestTopic::default().with_name(topic_name(topic)).with_partition_indexes(vec![0]);
        let request = request.with_group_id(group_id()).with_topics(Some(vec![topic]));
        let response = client.call(version, &request).await?;
        let found = &response.topics[0].partitions[0];
        let metadata = found.metadata.as_ref().context("it is text, not null")?;
        return Ok((found.error_code, found.committed_offset, metadata.to_string()));
    }
    let wanted =
        OffsetFetchRequestTopics::default().with_name(topic_name(topic)).with_partition_indexes(vec![0]);
    let of_group =
        OffsetFetchRequestGroup::default().with_group_id(group_id()).with_topics(Some(vec![wanted]));
    let response = client.call(version, &request.with_groups(vec![of_group])).await?;
    let found = &response.groups[0].topics[0].partitions[0];
    let metadata = found.metadata.as_ref().context("it is text, not null")?;
    Ok((found.error_code, found.committed_offset, metadata.to_string()))
}

#[tokio::test]
async fn offsets_are_committed_and_fetched_in_every_version() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    for version in 1..=9 {
        let committed = fetch_committed(&mut client, version, TOPIC).await?;
        assert_eq!(committed, (0, -1, String::new()), "version {version}");
    }
    for version in 2..=9 {
        // Offsets may move back: a consumer that seeks wants to resume there.
        let offset = 20 - i64::from(version);
        let response = client.call(version, &commit_request(offset)).await?;
        assert_eq!(response.topics[0].partitions[0].error_code, 0, "version {version}");
        let found = fetch_committed(&mut client, version, TOPIC).await?;
        assert_eq!(found, (0, offset, "by a test".to_owned()), "version {version}");
    }
    // Kafka Streams terminates if this is an error.
    for version in 1..=9 {
        let committed = fetch_committed(&mut client, version, "gone").await?;
        assert_eq!(committed, (0, -1, String::new()), "version {version}");
    }
    Ok(())
}

/// sarama sends this version unless it is configured for another.
#[tokio::test]
async fn offset_commit_v1_is_served() -> Result<()> {
    use bytes::BufMut;
    let (_broker, mut client) = start_with_coordinator().await?;
    let mut body = Vec::new();
    let text = |body: &mut Vec<u8>, text: &str| {
        body.put_i16(text.len() as i16);
        body.put_slice(text.as_bytes());
    };
    text(&mut body, GROUP);
    body.put_i32(-1);
    text(&mut body, "");
    body.put_i32(1);
    text(&mut body, TOPIC);
    body.put_i32(1);
    body.put_i32(0);
    body.put_i64(7);
    body.put_i64(1_700_000_000_000);
    text(&mut body, "old");
    client.send_bytes(8, 1, false, &body).await?;
    let response = client.read_bytes().await?;
    assert_eq!(response[response.len() - 2..], [0, 0], "no error");
    assert_eq!(fetch_committed(&mut client, 5, TOPIC).await?, (0, 7, "old".to_owned()));
    Ok(())
}

#[tokio::test]
async fn a_topic_that_is_created_again_has_another_id_and_no_offsets() -> Result<()> {
    let broker = start().await?;
    let mut client = connect_to_coordinator(&broker).await?;
    let id = client.create_topic(TOPIC, &[]).await?.topic_id;
    for (version, epoch) in [(6, 1), (5, -1)] {
        let mut request = commit_request(5);
        request.topics[0].partitions[0].committed_leader_epoch = epoch;
        client.call(version, &request).await?;
        let all = client
            .call(5, &OffsetFetchRequest::default().with_group_id(group_id()).with_topics(None))
            .await?;
        assert_eq!(all.topics[0].partitions[0].committed_leader_epoch, epoch);
    }
    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)])).await?;
    client.create_topic(TOPIC, &[]).await?;
    assert_eq!(only_partition(client.call(13, &fetch_request(13, id, 0)).await?)?.error_code, 100);
    assert_eq!(fetch_committed(&mut client, 5, TOPIC).await?.1, -1);
    Ok(())
}

#[tokio::test]
async fn commits_are_accepted_while_members_rejoin_but_not_while_the_leader_assigns() -> Result<()> {
    let broker = start().await?;
    let (mut first, mut second) = (connect_to_coordinator(&broker).await?, Client::connect(&broker).await?);
    first.create_topic(TOPIC, &[]).await?;
    let joined = first.join(3).await?;
    let request = commit_request(1)
        .with_member_id(joined.member_id)
        .with_generation_id_or_member_epoch(joined.generation_id);
    let mut outcome =
        async || first.call(7, &request).await.map(|response| response.topics[0].partitions[0].error_code);
    assert_eq!(outcome().await?, 27);
    second.send(3, &join_request("").with_rebalance_timeout_ms(60_000)).await?;
    wait_until("the commit is accepted", async || Ok(outcome().await? == 0)).await
}

/// Java's consumer repeated this commit for five minutes instead of rejoining, and its group waited.
#[tokio::test]
async fn a_commit_for_an_assigned_partition_is_acknowledged_after_its_deletion() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    let joined = client.join(5).await?;
    let partition_5 =
        [&[0, 0, 0, 0, 0, 1, 0, TOPIC.len() as u8], TOPIC.as_bytes(), &[0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 0]];
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(partition_5.concat().into());
    let sync = SyncGroupRequest::default()
        .with_group_id(group_id())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment]);
    assert_eq!(client.call(3, &sync).await?.error_code, 0);

    let mut request = commit_request(1)
        .with_member_id(joined.member_id)
        .with_generation_id_or_member_epoch(joined.generation_id);
    request.topics[0].partitions =
        [5, 6].map(|index| OffsetCommitRequestPartition::default().with_partition_index(index)).into();
    let codes = async |client: &mut Client| {
        let response = client.call(7, &request).await?;
        anyhow::Ok(Vec::from_iter(response.topics[0].partitions.iter().map(|result| result.error_code)))
    };

    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)])).await?;
    assert_eq!(codes(&mut client).await?, [0, 3]);
    client.create_topic(TOPIC, &[]).await?;
    assert_eq!(codes(&mut client).await?, [0, 3], "the new topic has fewer partitions");
    Ok(())
}

/// KafkaJS commits −1 or −2 when its position is out of range, and crashed at every start. It also resets a group
/// to the earliest offset with −2, and skipped every record when it read −1 back.
#[tokio::test]
async fn a_negative_offset_is_read_back() -> Result<()> {
    let (TestBroker { broker, dir }, mut client) = start_with_coordinator().await?;
    for negative in [-1, -1001, i64::MIN, -2] {
        for offset in [negative, 2, negative] {
            assert_eq!(client.call(7, &commit_request(offset)).await?.topics[0].partitions[0].error_code, 0);
            assert_eq!(fetch_committed(&mut client, 5, TOPIC).await?, (0, offset, "by a test".to_owned()));
        }
    }
    drop(client);
    broker.shutdown().await;
    let broker = start_in(dir).await?;
    assert_eq!(fetch_committed(&mut connect_to_coordinator(&broker).await?, 5, TOPIC).await?.1, -2);
    Ok(())
}

#[tokio::test]
async fn a_leader_epoch_of_another_cluster_is_not_stored() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    let mut request = commit_request(5);
    request.topics[0].partitions[0].committed_leader_epoch = 40;
    client.call(6, &request).await?;
    let all =
        client.call(5, &OffsetFetchRequest::default().with_group_id(group_id()).with_topics(None)).await?;
    let found = &all.topics[0].partitions[0];
    assert_eq!((found.committed_offset, found.committed_leader_epoch), (5, -1));
    Ok(())
}

#[tokio::test]
async fn a_member_of_an_unknown_group_gets_the_error_of_its_version() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    let request = commit_request(5).with_member_id(str_bytes("nobody")).with_generation_id_or_member_epoch(1);
    let mut elsewhere = request.clone();
    elsewhere.topics[0].partitions[0].partition_index = 1;
    assert_eq!(
        client.call(9, &elsewhere).await?.topics[0].partitions[0].error_code,
        3,
        "the partition is checked first"
    );
    for (version, code) in [(8, 22), (9, 69)] {
        assert_eq!(client.call(version, &request).await?.topics[0].partitions[0].error_code, code);
    }
    Ok(())
}
