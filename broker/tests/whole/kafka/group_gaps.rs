//! A group's starts and losses, as Kafka's consumers meet them.

use anyhow::Result;
use bytes::{BufMut, Bytes};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{DeleteTopicsRequest, LeaveGroupRequest, SyncGroupRequest};
use kafka_protocol::protocol::StrBytes;
use quire_protocol::rpc::control::{self, LossCause, request, response};
use quire_test_support::wait_until;

use super::Client;
use super::groups::{
    GROUP, commit_request, connect_to_coordinator, fetch_committed, group_id, join_request,
    start_with_coordinator,
};
use super::records::{TOPIC, batch, record_values};
use crate::support::{RawClient, TestBroker};

const OFFSET_OUT_OF_RANGE: i16 = 1;

/// The only member of the group. It has the topic's only partition.
struct Member {
    client: Client,
    id: StrBytes,
    generation: i32,
}

/// Encodes a subscription to the topic, or an assignment of its partition.
fn consumer_protocol(is_assignment: bool) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(TOPIC.len() as i16);
    bytes.put_slice(TOPIC.as_bytes());
    if is_assignment {
        bytes.put_i32(1);
        bytes.put_i32(0);
    }
    bytes.put_i32(-1);
    bytes.into()
}

impl Member {
    /// Joins on a new connection. Also returns the offset that the member fetches.
    async fn start(broker: &TestBroker) -> Result<(Member, i64)> {
        Member::join(Client::connect(broker).await?).await
    }

    async fn join(mut client: Client) -> Result<(Member, i64)> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name("range".into())
            .with_metadata(consumer_protocol(false));
        let join = join_request("").with_session_timeout_ms(600_000).with_protocols(vec![protocol]);
        let joined = client.call(0, &join).await?;
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(consumer_protocol(true));
        let sync = SyncGroupRequest::default()
            .with_group_id(group_id())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        assert_eq!(client.call(0, &sync).await?.error_code, 0);

        let (_, offset, _) = fetch_committed(&mut client, 5, TOPIC).await?;
        Ok((Member { client, id: joined.member_id, generation: joined.generation_id }, offset))
    }

    async fn commit(&mut self, offset: i64) -> Result<()> {
        let commit = commit_request(offset)
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation);
        assert_eq!(self.client.call(7, &commit).await?.topics[0].partitions[0].error_code, 0);
        Ok(())
    }

    async fn stop(mut self) -> Result<()> {
        let leave = LeaveGroupRequest::default().with_group_id(group_id()).with_member_id(self.id);
        assert_eq!(self.client.call(0, &leave).await?.error_code, 0);
        Ok(())
    }
}

async fn produce(client: &mut Client, values: &[&str]) -> Result<()> {
    for value in values {
        assert_eq!(client.produce(batch(1, &[value])).await?.error_code, 0);
    }
    Ok(())
}

async fn losses(broker: &TestBroker) -> Result<Vec<(LossCause, u64, u64)>> {
    let describe = request::Body::DescribeGroup(control::DescribeGroupRequest { group: GROUP.to_owned() });
    let response::Body::DescribeGroup(group) =
        RawClient::connect(&broker.broker).await?.rpc(describe).await?
    else {
        anyhow::bail!("the group is not described");
    };
    Ok(group.losses.iter().map(|loss| (loss.cause(), loss.from, loss.to)).collect())
}

#[tokio::test]
async fn a_member_gets_the_records_that_arrived_in_an_empty_partition_while_it_was_down() -> Result<()> {
    let (broker, mut producer) = start_with_coordinator().await?;
    let (member, offset) = Member::start(&broker).await?;
    assert_eq!(offset, 0);
    member.stop().await?;

    assert_eq!(fetch_committed(&mut producer, 5, TOPIC).await?.1, -1, "the start is no commit");
    produce(&mut producer, &["a"]).await?;
    assert_eq!(Member::start(&broker).await?.1, 0);
    Ok(())
}

#[tokio::test]
async fn a_stopped_group_starts_at_the_first_record_of_a_topic_that_replaces_its_own() -> Result<()> {
    let (broker, mut producer) = start_with_coordinator().await?;
    let (mut member, _) = Member::start(&broker).await?;
    produce(&mut producer, &["old"]).await?;
    member.commit(1).await?;
    member.stop().await?;

    producer
        .call(5, &DeleteTopicsRequest::default().with_topic_names(vec![super::topic_name(TOPIC)]))
        .await?;
    producer.create_topic(TOPIC, &[]).await?;
    produce(&mut producer, &["a", "b"]).await?;
    assert_eq!(Member::start(&broker).await?.1, 0);
    Ok(())
}

#[tokio::test]
async fn a_consumer_that_joins_when_its_topic_appears_starts_at_the_first_record() -> Result<()> {
    let broker = super::start().await?;
    let mut consumer = connect_to_coordinator(&broker).await?;
    consumer.create_topic(TOPIC, &[]).await?;
    produce(&mut consumer, &["a"]).await?;
    assert_eq!(Member::join(consumer).await?.1, 0);
    Ok(())
}

#[tokio::test]
async fn a_stopped_group_continues_at_the_log_start() -> Result<()> {
    let (broker, mut producer) = start_with_coordinator().await?;
    let (mut member, _) = Member::start(&broker).await?;
    produce(&mut producer, &["a", "b", "c"]).await?;
    member.commit(1).await?;
    member.stop().await?;

    producer.delete_records(TOPIC, &[(0, 2)]).await?;
    assert_eq!(fetch_committed(&mut producer, 5, TOPIC).await?.1, 1, "a tool sees the commit");
    assert_eq!(losses(&broker).await?, [], "the group has not returned");
    assert_eq!(Member::start(&broker).await?.1, 2);
    assert_eq!(losses(&broker).await?, [(LossCause::Deleted, 1, 2)]);
    Ok(())
}

#[tokio::test]
async fn a_running_member_loses_only_the_records_that_it_has_not_fetched() -> Result<()> {
    let (broker, mut producer) = start_with_coordinator().await?;
    let (mut member, _) = Member::start(&broker).await?;
    produce(&mut producer, &["a", "b"]).await?;
    producer.produce(batch(1, &["c", "d", "e"])).await?;
    member.commit(1).await?;

    producer.delete_records(TOPIC, &[(0, 2)]).await?;
    assert_eq!(record_values(&member.client.fetch(2).await?)?, ["c", "d", "e"]);
    assert_eq!(
        member.client.fetch(0).await?.error_code,
        OFFSET_OUT_OF_RANGE,
        "the member has chosen this offset"
    );
    assert_eq!(losses(&broker).await?, []);

    producer.delete_records(TOPIC, &[(0, 4)]).await?;
    assert_eq!(record_values(&member.client.fetch(3).await?)?, ["e"]);
    assert_eq!(losses(&broker).await?, [(LossCause::Deleted, 3, 4)]);
    Ok(())
}

#[tokio::test]
async fn a_consumer_that_assigns_its_own_partition_continues_at_the_log_start() -> Result<()> {
    let (broker, mut consumer) = start_with_coordinator().await?;
    produce(&mut consumer, &["a", "b", "c"]).await?;
    consumer.call(7, &commit_request(1)).await?;
    consumer.delete_records(TOPIC, &[(0, 2)]).await?;
    let mut other = Client::connect(&broker).await?;
    assert_eq!(
        other.fetch(1).await?.error_code,
        OFFSET_OUT_OF_RANGE,
        "no client has fetched the group's offset"
    );

    assert_eq!(fetch_committed(&mut consumer, 5, TOPIC).await?.1, 1);
    assert_eq!(record_values(&consumer.fetch(1).await?)?, ["c"]);
    assert_eq!(losses(&broker).await?, [(LossCause::Deleted, 1, 2)]);
    Ok(())
}

#[tokio::test]
async fn a_restart_without_an_offset_is_a_loss_only_if_it_starts_at_the_end() -> Result<()> {
    for (lookups, expected) in [(&[-2, -1][..], None), (&[-1], Some((LossCause::Start, 2, 3)))] {
        let (broker, mut producer) = start_with_coordinator().await?;
        produce(&mut producer, &["a", "b"]).await?;
        let (member, offset) = Member::start(&broker).await?;
        assert_eq!(offset, -1, "a consumer with `earliest` needs the first records");
        member.stop().await?;

        produce(&mut producer, &["c"]).await?;
        let (mut member, offset) = Member::start(&broker).await?;
        assert_eq!(offset, -1);
        for time in lookups {
            member.client.list_offset(7, *time).await?;
        }
        member.commit(3).await?;
        if expected.is_some() {
            wait_until("the loss is stored", async || Ok(!losses(&broker).await?.is_empty())).await?;
        }
        assert_eq!(losses(&broker).await?, Vec::from_iter(expected));
    }
    Ok(())
}
