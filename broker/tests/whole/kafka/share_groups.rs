//! Share groups: sessions, acknowledgements, and the state that outlasts connections, leaders and restarts.

use anyhow::Result;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::share_fetch_request::ForgottenTopic;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, CreatePartitionsRequest, DescribeShareGroupOffsetsRequest,
    FindCoordinatorRequest,
};
use quire_protocol::acl::{Operation, ResourceType};
use quire_protocol::quota::QuotaKind;
use quire_protocol::rpc::control::hold_group_request::Action;
use quire_protocol::rpc::control::{DescribeGroupRequest, HoldGroupRequest, HoldPhase, request, response};
use quire_test_support::{copy_all, eventually, wait_until};
use uuid::Uuid;

use super::acls::{Setup, entry};
use super::cluster::start_three_brokers;
use super::committed_reads::Writer;
use super::groups::{GROUP, connect_to_coordinator, group_id, start_with_coordinator};
use super::records::{TOPIC, batch, fetch_request, only_partition, produce_request, record_values};
use super::share_worker::{LONG_WAIT_MS, Worker, acquired, partition};
use super::throttling::set_quota;
use super::{Client, start_in, str_bytes, topic_name};
use crate::support::{RawClient, TestBroker};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
const EXACT: [u8; 2] = [1, 0];
const RENEWAL: [u8; 2] = [0, 1];
const INVALID_REQUEST: i16 = 42;
const INVALID_RECORD_STATE: i16 = 121;
const SESSION_NOT_FOUND: i16 = 122;
const INVALID_SESSION_EPOCH: i16 = 123;

/// Creates the share group, and the offsets 0 to 2 as one batch.
async fn fill_queue(client: &mut Client) -> Result<()> {
    client.configure_group("share.auto.offset.reset", "earliest").await?;
    client.produce(batch(1, &["a", "b", "c"])).await?;
    client.share_heartbeat(0).await
}

/// Returns a broker with a filled queue, an administrator's connection, and two workers.
async fn start() -> Result<(TestBroker, Client, Worker, Worker)> {
    let (broker, mut client) = start_with_coordinator().await?;
    fill_queue(&mut client).await?;
    let (a, b) = (Worker::connect(&broker, "a").await?, Worker::connect(&broker, "b").await?);
    Ok((broker, client, a, b))
}

async fn start_offset(client: &mut Client) -> Result<i64> {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group_id()).with_topics(None);
    let response =
        client.call(0, &DescribeShareGroupOffsetsRequest::default().with_groups(vec![group])).await?;
    Ok(response.groups[0].topics[0].partitions[0].start_offset)
}

#[tokio::test]
async fn acknowledgements_outlast_a_restart_until_a_reset() -> Result<()> {
    let (broker, mut client, mut a, mut b) = start().await?;
    client.produce(batch(1, &["d", "e"])).await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    b.start_waiting(&[]).await?;
    let response = b.receive().await?;
    assert_eq!((acquired(&response)?, response.acquisition_lock_timeout_ms), (vec![(3, 4, 1)], 30_000));
    assert_eq!(
        record_values(&PartitionData::default().with_records(partition(&response).records.clone()))?,
        ["d", "e"]
    );
    assert_eq!(b.acknowledge(&[(0, 0, &[ACCEPT])]).await?, INVALID_RECORD_STATE);
    assert_eq!(acquired(&b.fetch_now(&[(3, 4, &[ACCEPT])]).await?)?, []);
    assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT, RELEASE, REJECT])]).await?, 0);
    assert_eq!(start_offset(&mut client).await?, 1);

    let TestBroker { broker, dir } = broker;
    broker.shutdown().await;
    let broker = start_in(dir).await?;
    let (mut client, mut a) = (Client::connect(&broker).await?, Worker::connect(&broker, "a").await?);
    assert_eq!(eventually(async || a.acquire().await).await?, [(1, 1, 2)]);
    assert_eq!(acquired(&a.fetch_now(&[(1, 1, &[ACCEPT])]).await?)?, []);
    // The rejected record is finished once it has its dead letter.
    eventually(async || {
        let start = start_offset(&mut client).await?;
        anyhow::ensure!(start == 5, "the start offset is {start}");
        Ok(())
    })
    .await?;

    let start = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(2);
    let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(TOPIC));
    let reset = AlterShareGroupOffsetsRequest::default()
        .with_group_id(group_id())
        .with_topics(vec![topic.with_partitions(vec![start])]);
    assert_eq!(client.call(0, &reset).await?.error_code, 68, "the group has a member");
    client.share_heartbeat(-1).await?;
    assert_eq!(client.call(0, &reset).await?.error_code, 0);
    assert_eq!(Worker::connect(&broker, "b").await?.acquire().await?, [(2, 2, 1)]);
    Ok(())
}

/// The log loses accepted records, as in an unclean election, and producers reuse their offsets before a worker returns.
#[tokio::test]
async fn records_at_the_offsets_of_lost_ones_are_delivered() -> Result<()> {
    let (broker, mut client, mut a, _) = start().await?;
    let log = broker.dir.path().join("topics").join(a.topic.simple().to_string());
    let backup = tempfile::tempdir()?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    copy_all(&log, backup.path())?;
    client.produce(batch(1, &["lost", "lost"])).await?;
    assert_eq!(a.acquire().await?, [(3, 4, 1)]);
    assert_eq!(a.acknowledge(&[(0, 4, &[ACCEPT])]).await?, 0);

    let TestBroker { broker, dir } = broker;
    broker.shutdown().await;
    std::fs::remove_dir_all(&log)?;
    copy_all(backup.path(), &log)?;
    let broker = start_in(dir).await?;
    let (mut client, mut a) = (Client::connect(&broker).await?, Worker::connect(&broker, "a").await?);
    wait_until("a leader", async || Ok(client.produce(batch(1, &["d", "e", "f"])).await?.error_code == 0))
        .await?;
    assert_eq!(eventually(async || a.acquire().await).await?, [(3, 5, 1)]);
    Ok(())
}

/// kafka#18063: a consumer hung after acknowledgements at epoch 0. librdkafka#5393: those of a closing request count.
#[tokio::test]
async fn a_session_survives_invalid_requests_and_applies_its_last_acknowledgements() -> Result<()> {
    let (_broker, _client, mut a, mut b) = start().await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    a.epoch = 0;
    assert_eq!(a.fetch_now(&[(0, 2, &[ACCEPT])]).await?.error_code, INVALID_REQUEST);
    for epoch in [0, 2, -2] {
        a.epoch = epoch;
        assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT])]).await?, INVALID_SESSION_EPOCH);
    }
    a.epoch = 1;
    let invalid: [(i64, i64, &[i8]); 7] = [
        (1, 0, &[ACCEPT]),
        (-1, 0, &[ACCEPT]),
        (0, i64::MAX, &[ACCEPT]),
        (0, 0, &[]),
        (0, 2, &[ACCEPT, ACCEPT]),
        (0, 1, &[ACCEPT, 5]),
        (0, 0, &[RENEW]),
    ];
    for batch in invalid {
        assert_eq!(a.acknowledge(&[batch]).await?, INVALID_REQUEST, "{batch:?}");
    }
    a.epoch = -1;
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await?, 0);
    assert_eq!(b.acquire().await?, [(0, 0, 2), (2, 2, 2)]);
    a.epoch = 8;
    assert_eq!(a.fetch_now(&[]).await?.error_code, SESSION_NOT_FOUND);

    let forgotten = ForgottenTopic::default().with_topic_id(b.topic).with_partitions(vec![0]);
    let request = b.next_fetch(&[(0, 0, &[RELEASE])]).with_forgotten_topics_data(vec![forgotten]);
    assert_eq!(acquired(&b.client.call(1, &request).await?)?, []);
    assert_eq!(b.acknowledge(&[(2, 2, &[ACCEPT])]).await?, 0, "a forgotten partition's records stay held");
    Ok(())
}

/// franz-go#922: acknowledgements waited behind a long fetch.
#[tokio::test]
async fn a_waiting_fetch_delays_no_acknowledgement_and_no_release() -> Result<()> {
    let (broker, mut client, mut a, mut b) = start().await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    a.start_waiting(&[(0, 0, &[ACCEPT])]).await?;
    wait_until("the commit", async || Ok(start_offset(&mut client).await? == 1)).await?;
    let mut second = Worker::connect(&broker, "a").await?;
    second.epoch = a.epoch;
    assert_eq!(second.acknowledge(&[(1, 1, &[ACCEPT])]).await?, 0);
    assert_eq!(acquired(&a.receive().await?)?, []);
    a.epoch += 1;
    a.start_waiting(&[]).await?;
    b.start_waiting(&[]).await?;
    drop(a);
    assert_eq!(acquired(&b.receive().await?)?, [(2, 2, 2)]);
    Ok(())
}

#[tokio::test]
async fn version_2_limits_records_exactly_and_renews_locks() -> Result<()> {
    let (_broker, _client, mut a, mut b) = start().await?;
    let request = a.next_fetch(&[]).with_max_records(2).with_max_wait_ms(LONG_WAIT_MS);
    assert_eq!(acquired(&a.fetch_with_flags(&request, EXACT).await?)?, [(0, 1, 1)]);
    let request = a.next_fetch(&[]).with_max_bytes(0);
    assert_eq!(acquired(&a.fetch_with_flags(&request, EXACT).await?)?, []);
    let request = a.next_fetch(&[(0, 1, &[ACCEPT, RENEW])]);
    assert_eq!(a.fetch_with_flags(&request, RENEWAL).await?.error_code, INVALID_REQUEST);
    assert_eq!(
        acquired(&a.fetch_with_flags(&request.with_max_records(0).with_max_bytes(0), RENEWAL).await?)?,
        []
    );
    assert_eq!(b.acquire().await?, [(2, 2, 1)]);
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_record_that_ends_its_workers_becomes_a_dead_letter() -> Result<()> {
    let (broker, mut client, mut a, mut b) = start().await?;
    let letters =
        client.create_topic("dlq.flights", &[("errors.deadletterqueue.group.enable", "true")]).await?;
    client.configure_group("errors.deadletterqueue.topic.name", "dlq.flights").await?;
    client.configure_group("errors.deadletterqueue.copy.record.enable", "true").await?;
    client.configure_group("share.delivery.count.limit", "2").await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(&[(0, 0, &[REJECT]), (1, 1, &[ACCEPT])]).await?, 0);
    drop(a);
    assert_eq!(b.acquire().await?, [(2, 2, 2)]);
    drop(b);
    wait_until("both are finished", async || Ok(start_offset(&mut client).await? == 3)).await?;
    let fetched = Client::connect(&broker).await?.call(13, &fetch_request(13, letters.topic_id, 0)).await?;
    assert_eq!(record_values(&only_partition(fetched)?)?, ["a", "c"]);
    Ok(())
}

/// The copy of an aborted record was sent back once retention had deleted the original.
#[tokio::test]
async fn only_the_copy_of_a_transactions_record_is_marked() -> Result<()> {
    let (broker, mut client, mut a, _b) = start().await?;
    let letters =
        client.create_topic("dlq.flights", &[("errors.deadletterqueue.group.enable", "true")]).await?;
    client.configure_group("errors.deadletterqueue.topic.name", "dlq.flights").await?;
    client.configure_group("errors.deadletterqueue.copy.record.enable", "true").await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    Writer::start(&broker, "writer").await?.write().await?;
    assert_eq!(a.acquire().await?, [(3, 3, 1)]);
    assert_eq!(a.acknowledge(&[(0, 3, &[REJECT])]).await?, 0);
    wait_until("all are finished", async || Ok(start_offset(&mut client).await? == 4)).await?;
    let fetched = client.call(13, &fetch_request(13, letters.topic_id, 0)).await?;
    let bytes = only_partition(fetched)?.records.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    assert_eq!(
        ["__dlq.errors.topic", "quire.dead.transactional"].map(|name| text.matches(name).count()),
        [4, 1]
    );
    Ok(())
}

#[tokio::test]
async fn an_expired_lock_wakes_a_waiting_worker() -> Result<()> {
    let (_broker, mut client, mut a, mut b) = start().await?;
    client.configure_group("share.record.lock.duration.ms", "1000").await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    assert_eq!(b.acquire().await?, [(0, 2, 2)]);
    assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT])]).await?, INVALID_RECORD_STATE);
    let late = a.fetch_now(&[(0, 2, &[ACCEPT])]).await?;
    let message = partition(&late).acknowledge_error_message.as_ref();
    assert!(message.is_some_and(|message| message.contains("its lock expired")), "{late:?}");
    Ok(())
}

/// A worker with a long `fetch.max.wait.ms` got one more batch after the pause had succeeded.
#[tokio::test]
async fn a_fetch_from_before_a_pause_gets_no_records_after_it() -> Result<()> {
    let (broker, mut client, mut a, _b) = start().await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    a.start_waiting(&[(0, 2, &[ACCEPT])]).await?;
    wait_until("the fetch waits", async || Ok(start_offset(&mut client).await? == 3)).await?;

    let admin = RawClient::connect(&broker.broker).await?;
    let hold =
        |action| request::Body::HoldGroup(HoldGroupRequest { group: GROUP.into(), action: Some(action) });
    admin.rpc(hold(Action::Pause(true))).await?;
    client.share_heartbeat(-1).await?;
    wait_until("the pause has succeeded", async || {
        let describe = request::Body::DescribeGroup(DescribeGroupRequest { group: GROUP.into() });
        let response::Body::DescribeGroup(group) = admin.rpc(describe).await? else { return Ok(false) };
        Ok(group.hold.is_some_and(|hold| hold.phase() == HoldPhase::Paused))
    })
    .await?;
    client.produce(batch(1, &["d"])).await?;
    assert_eq!(acquired(&a.receive().await?)?, []);

    admin.rpc(hold(Action::Resume(true))).await?;
    assert_eq!(a.acquire().await?, [(3, 3, 1)]);
    Ok(())
}

#[tokio::test]
async fn fetches_rotate_among_partitions_and_keep_their_limits() -> Result<()> {
    let (_broker, mut client, mut a, _b) = start().await?;
    let partitions =
        CreatePartitionsTopic::default().with_name(topic_name(TOPIC)).with_count(2).with_assignments(None);
    client
        .call(3, &CreatePartitionsRequest::default().with_topics(vec![partitions]).with_timeout_ms(10_000))
        .await?;
    let mut produce = async |index| {
        let mut request = produce_request(9, Uuid::nil(), -1, batch(1, &["d"]));
        request.topic_data[0].partition_data[0].index = index;
        wait_until("a leader", async || {
            Ok(client.call(9, &request).await?.responses[0].partition_responses[0].error_code == 0)
        })
        .await
    };
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    let mut fetch = async |records, bytes| {
        let mut request =
            a.next_fetch(&[]).with_max_wait_ms(1000).with_max_records(records).with_max_bytes(bytes);
        request.topics[0].partitions[0].partition_index = 1;
        acquired(&a.client.call(1, &request).await?)
    };
    produce(1).await?;
    wait_until("its load", async || Ok(fetch(1, 1).await.is_ok_and(|ranges| ranges == [(0, 0, 1)]))).await?;
    for index in [0, 1].repeat(4) {
        produce(index).await?;
    }
    assert_eq!(fetch(2, i32::MAX).await?, [(3, 4, 1)]);
    assert_eq!(fetch(100, 1).await?, [(1, 1, 1)]);
    assert_eq!(fetch(100, 3 * batch(1, &["d"]).len() as i32 + 1).await?, [(5, 6, 1), (2, 2, 1)]);
    Ok(())
}

#[tokio::test]
async fn a_committed_group_skips_aborted_and_deleted_records() -> Result<()> {
    let (broker, mut client, mut a, _b) = start().await?;
    client.configure_group("share.isolation.level", "read_committed").await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    let mut writer = Writer::start(&broker, "writer").await?;
    for is_committed in [false, true] {
        writer.write().await?;
        assert_eq!(acquired(&a.fetch_now(&[]).await?)?, []);
        writer.end(is_committed).await?;
    }
    assert_eq!(client.delete_records(TOPIC, &[(0, 3)]).await?, [(0, 3)]);
    assert_eq!(a.acknowledge(&[(0, 2, &[RELEASE])]).await?, 0);
    assert_eq!(a.acquire().await?, [(5, 5, 1)]);
    Ok(())
}

#[tokio::test]
async fn a_changed_isolation_level_applies_to_the_next_fetch() -> Result<()> {
    let (broker, mut client, mut a, _b) = start().await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    let mut writer = Writer::start(&broker, "writer").await?;
    writer.write().await?;
    client.configure_group("share.isolation.level", "read_committed").await?;
    assert_eq!(acquired(&a.fetch_now(&[]).await?)?, []);
    Ok(())
}

/// A job that crashed its worker took the last deliveries of other partitions along.
#[tokio::test]
async fn a_last_delivery_is_the_only_record_of_its_session() -> Result<()> {
    let (broker, mut client, mut a, _b) = start().await?;
    client.configure_group("share.delivery.count.limit", "3").await?;
    let partitions =
        CreatePartitionsTopic::default().with_name(topic_name(TOPIC)).with_count(2).with_assignments(None);
    client
        .call(3, &CreatePartitionsRequest::default().with_topics(vec![partitions]).with_timeout_ms(10_000))
        .await?;
    let mut request = produce_request(9, Uuid::nil(), -1, batch(1, &["d"]));
    request.topic_data[0].partition_data[0].index = 1;
    wait_until("a leader", async || {
        Ok(client.call(9, &request).await?.responses[0].partition_responses[0].error_code == 0)
    })
    .await?;

    // The first worker crashes, and the second releases the record.
    for (member, deliveries) in [("c", 1), ("d", 2)] {
        let mut other = Worker::connect(&broker, member).await?;
        other.partition = 1;
        assert_eq!(eventually(async || other.acquire().await).await?, [(0, 0, deliveries)]);
        if deliveries == 2 {
            assert_eq!(other.acknowledge(&[(0, 0, &[RELEASE])]).await?, 0);
        }
    }

    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    a.partition = 1;
    assert_eq!(a.acquire().await?, [], "it holds records of partition 0");
    a.partition = 0;
    assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT])]).await?, 0);
    assert_eq!(a.acquire().await?, [(0, 0, 3)]);

    client.produce(batch(1, &["e"])).await?;
    assert_eq!(a.acquire().await?, [], "it holds the last delivery");
    a.partition = 1;
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await?, 0);
    assert_eq!(a.acquire().await?, [(3, 3, 1)]);
    Ok(())
}

#[tokio::test]
async fn a_throttled_worker_acknowledges_but_acquires_nothing() -> Result<()> {
    let (broker, _client, mut a, _b) = start().await?;
    set_quota(&broker, QuotaKind::ConsumeBytes, 1).await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    let response = a.fetch_now(&[(0, 2, &[ACCEPT, ACCEPT, RELEASE])]).await?;
    assert_eq!((acquired(&response)?, response.throttle_time_ms), (vec![], 10_000));
    set_quota(&broker, QuotaKind::ConsumeBytes, 1 << 30).await?;
    assert_eq!(a.acquire().await?, [(2, 2, 2)]);
    Ok(())
}

#[tokio::test]
async fn every_request_of_a_session_needs_read_on_the_group_and_the_topic() -> Result<()> {
    let setup = Setup::start().await?;
    let (group, topic) = (
        entry(Operation::All, ResourceType::Group, GROUP),
        entry(Operation::Read, ResourceType::Topic, TOPIC),
    );
    for entry in [&group, &topic, &entry(Operation::Write, ResourceType::Topic, TOPIC)] {
        setup.change(entry, false).await?;
    }
    let mut client = connect_to_coordinator(&setup.broker).await?;
    fill_queue(&mut client).await?;
    let mut a = Worker::connect(&setup.broker, "a").await?;
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    for (permission, code) in [(&topic, 29), (&group, 30)] {
        a.start_waiting(&[]).await?;
        setup.change(permission, true).await?;
        client.produce(batch(1, &["secret"])).await?;
        let partitions = a.receive().await?.responses.into_iter().flat_map(|topic| topic.partitions);
        assert_eq!(partitions.map(|data| data.records.unwrap_or_default().len()).sum::<usize>(), 0);
        assert_eq!(a.acknowledge(&[(0, 2, &[ACCEPT])]).await?, code);
        setup.change(permission, false).await?;
        a.epoch = 0;
        assert_eq!(a.acquire().await?.len(), 1);
    }
    assert_eq!(start_offset(&mut client).await?, 0);
    Ok(())
}

#[tokio::test]
async fn workers_follow_the_leader_and_get_no_accepted_record_again() -> Result<()> {
    let (brokers, mut clients, _) = start_three_brokers().await?;
    clients[0].configure_group("share.auto.offset.reset", "earliest").await?;
    wait_until(
        "a leader",
        async || Ok(clients[0].produce(batch(1, &["a", "b", "c"])).await?.error_code == 0),
    )
    .await?;
    let found = clients[0].call(3, &FindCoordinatorRequest::default().with_key(str_bytes(GROUP))).await?;
    clients[found.node_id.0 as usize - 1].share_heartbeat(0).await?;
    let (mut a, mut b) = (Worker::connect(&brokers[0], "a").await?, Worker::connect(&brokers[1], "b").await?);
    let response = b.fetch_now(&[]).await?;
    let data = partition(&response);
    assert_eq!((data.error_code, data.current_leader.leader_id, data.current_leader.leader_epoch), (6, 1, 1));
    assert_eq!(
        Some(response.node_endpoints[0].port as u16),
        brokers[0].broker.kafka_address().map(|at| at.port())
    );
    assert_eq!(a.acquire().await?, [(0, 2, 1)]);
    assert_eq!(a.acknowledge(&[(1, 1, &[ACCEPT])]).await?, 0);

    a.start_waiting(&[]).await?;
    assert_eq!(clients[0].reassign(Some(&[2, 1, 3]), true).await?, 0);
    wait_until("broker 2 leads", async || Ok(matches!(clients[0].elect(0, 0).await?, 0 | 84))).await?;
    assert_eq!(partition(&a.receive().await?).error_code, 6);
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await?, 6);
    let again = eventually(async || b.acquire().await).await?;
    assert_eq!(Vec::from_iter(again.iter().map(|&(first, last, _)| (first, last))), [(0, 0), (2, 2)]);
    Ok(())
}
