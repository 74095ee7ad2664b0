//! Three brokers: addresses, chosen replicas, racks, and a change of leader.

use anyhow::Result;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, FetchRequest, FindCoordinatorRequest, OffsetForLeaderEpochRequest,
};
use quire_node::config::FirstStart;
use quire_protocol::rpc::control::{DrainBrokerRequest, request};
use quire_test_support::{EmbeddedCluster, wait_until};
use uuid::Uuid;

use super::configs::{TOPIC_RESOURCE, create_partitions_request};
use super::groups::{GROUP, fetch_committed};
use super::records::{
    TOPIC, batch, fetch_request, idempotent_batch, only_partition, produce_request, record_values,
};
use super::{Client, metadata_request, str_bytes, topic_name};
use crate::support::{RawClient, TestBroker};

/// A standalone broker that two others joined, in racks `a`, `b` and `c`, and a client of each. The first leads the topic.
pub(super) async fn start_three_brokers() -> Result<(Vec<TestBroker>, Vec<Client>, Uuid)> {
    let free = "127.0.0.1:0".parse()?;
    let EmbeddedCluster { brokers, dirs } = EmbeddedCluster::start(3, |index, builder| {
        let builder = builder.rack(["a", "b", "c"][index]).kafka(Some(free));
        if index == 0 { builder.first_start(FirstStart::Alone) } else { builder }
    })
    .await?;
    let brokers: Vec<_> =
        brokers.into_iter().zip(dirs).map(|(broker, dir)| TestBroker { broker, dir }).collect();
    let mut clients = Vec::new();
    for broker in &brokers {
        clients.push(Client::connect(broker).await?);
    }
    wait_until("all serve", async || {
        Ok(clients[0].call(12, &metadata_request(TOPIC, false)).await?.brokers.len() == 3)
    })
    .await?;
    let replicas = CreatableReplicaAssignment::default().with_broker_ids([1, 2, 3].map(BrokerId).into());
    let topic = CreatableTopic::default()
        .with_name(topic_name(TOPIC))
        .with_num_partitions(-1)
        .with_replication_factor(-1);
    let created = clients[1]
        .call(7, &CreateTopicsRequest::default().with_topics(vec![topic.with_assignments(vec![replicas])]))
        .await?
        .topics
        .remove(0);
    assert_eq!(created.error_code, 0, "{:?}", created.error_message);
    Ok((brokers, clients, created.topic_id))
}

fn kafka_port(broker: &TestBroker) -> i32 {
    broker.broker.kafka_address().map_or(0, |address| address.port().into())
}

impl Client {
    /// Sends OffsetForLeaderEpoch. Returns the error code, the epoch and its end offset.
    pub(super) async fn epoch_end_offset(&mut self, epoch: i32) -> Result<(i16, i32, i64)> {
        let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
        let topic =
            OffsetForLeaderTopic::default().with_topic(topic_name(TOPIC)).with_partitions(vec![partition]);
        let response = self.call(2, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic])).await?;
        let end = &response.topics[0].partitions[0];
        Ok((end.error_code, end.leader_epoch, end.end_offset))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_directs_clients_to_leaders_and_coordinators() -> Result<()> {
    let (brokers, mut clients, id) = start_three_brokers().await?;
    for (client, own) in clients.iter_mut().zip(1..) {
        let response = client.call(12, &metadata_request(TOPIC, false)).await?;
        assert!(
            response.brokers.iter().map(|reported| reported.port).eq(brokers.iter().map(kafka_port)),
            "{response:?}"
        );
        assert_eq!((response.controller_id.0, response.brokers[2].rack.as_deref()), (own, Some("c")));
        assert_eq!(
            response.topics[0].partitions[0].replica_nodes,
            [1, 2, 3].map(BrokerId),
            "in the next answer of each"
        );
    }
    for (chosen, error) in [(&[3, 1][..], 39), (&[3, 1, 9], 39), (&[3, 1, 2], 0)] {
        let mut request = create_partitions_request(2);
        let replicas = CreatePartitionsAssignment::default()
            .with_broker_ids(chosen.iter().copied().map(BrokerId).collect());
        request.topics[0].assignments = Some(vec![replicas]);
        assert_eq!(clients[2].call(3, &request).await?.results[0].error_code, error);
    }
    assert_eq!(clients[2].topic_metadata(TOPIC).await?.partitions[1].leader_id.0, 3);
    clients[0].alter_configs(&[]).await?;
    assert!(
        clients[0].describe_settings(TOPIC_RESOURCE, 5).await?.contains(&"min.insync.replicas=2".to_owned()),
        "inherited, and kept"
    );

    clients[0].alter_configs(&["min.insync.replicas=3".to_owned()]).await?;
    clients[0].alter_configs(&[]).await?;
    let defaults = clients[0].describe_settings(TOPIC_RESOURCE, 5).await?;
    assert!(defaults.contains(&"min.insync.replicas=2".to_owned()), "a reset does not weaken acks=all");
    assert!(clients[0].describe_settings(TOPIC_RESOURCE, 1).await?.is_empty());

    let found = clients[0].call(3, &FindCoordinatorRequest::default().with_key(str_bytes(GROUP))).await?;
    let at = found.node_id.0 as usize - 1;
    assert_eq!(found.port, kafka_port(&brokers[at]));
    assert_eq!(
        fetch_committed(&mut clients[(at + 1) % 3], 1, TOPIC).await?.0,
        16,
        "version 1 has the error in each partition"
    );

    assert_eq!(clients[0].produce(batch(1, &["a"])).await?.error_code, 0);
    let from =
        |rack, offset| fetch_request(13, id, offset).with_rack_id(str_bytes(rack)).with_max_wait_ms(20_000);
    for (at, rack, preferred, records) in
        [(0, "c", 3, 0), (0, "a", -1, 1), (0, "far", -1, 1), (2, "c", -1, 1)]
    {
        let data = only_partition(clients[at].call(13, &from(rack, 0)).await?)?;
        assert_eq!(
            (data.error_code, data.preferred_read_replica.0, record_values(&data)?.len()),
            (0, preferred, records),
            "{rack}"
        );
    }
    assert_eq!(only_partition(clients[2].call(13, &from("c", 5)).await?)?.error_code, 1);
    assert_eq!(clients[2].list_offset(7, -1).await?.0, 6);

    // Only the leader accepts DeleteRecords, and followers then delete the same records.
    assert_eq!(clients[2].delete_records(TOPIC, &[(0, -1)]).await?, [(6, -1)]);
    assert_eq!(clients[0].delete_records(TOPIC, &[(0, -1)]).await?, [(0, 1)]);
    let at_end = from("c", 1).with_max_wait_ms(0);
    wait_until("the follower deletes", async || {
        Ok(only_partition(clients[2].call(13, &at_end).await?)?.log_start_offset == 1)
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_change_of_leader() -> Result<()> {
    let (mut brokers, mut clients, id) = start_three_brokers().await?;
    assert_eq!(clients[0].produce(idempotent_batch(7, 0, 0)).await?.error_code, 0);
    clients[0].send(16, &fetch_request(16, id, 1).with_max_wait_ms(30_000)).await?;
    let drain =
        request::Body::DrainBroker(DrainBrokerRequest { broker_id: 1, ..DrainBrokerRequest::default() });
    RawClient::connect(&brokers[0].broker).await?.rpc(drain).await?;
    let polled = clients[0].read::<FetchRequest>(16).await?;
    assert_eq!(polled.node_endpoints[0].port, kafka_port(&brokers[1]));
    let data = only_partition(polled)?;
    assert_eq!(
        (data.error_code, data.current_leader.leader_id.0, data.current_leader.leader_epoch),
        (6, 2, 2)
    );
    let response = clients[0].call(10, &produce_request(10, id, -1, batch(1, &["a"]))).await?;
    let rejected = &response.responses[0].partition_responses[0];
    assert_eq!(
        (rejected.error_code, rejected.current_leader.leader_id.0, response.node_endpoints[0].port),
        (6, 2, kafka_port(&brokers[1]))
    );

    let client = &mut clients[1];
    wait_until("it leads", async || Ok(client.list_offset(7, -1).await? == (0, 1, -1, 2))).await?;
    for sequence in [0, 1] {
        assert_eq!(client.produce(idempotent_batch(7, 0, sequence)).await?.base_offset, i64::from(sequence));
    }
    for (epoch, end) in [(0, (0, 0, 0)), (1, (0, 1, 1)), (2, (0, 2, 2)), (3, (0, -1, -1)), (-1, (0, -1, -1))]
    {
        assert_eq!(client.epoch_end_offset(epoch).await?, end);
    }
    for (known, expected) in [(1, (74, -1)), (2, (0, 2)), (3, (75, -1))] {
        let mut request = fetch_request(13, id, 1);
        request.topics[0].partitions[0].current_leader_epoch = known;
        let data = only_partition(client.call(13, &request).await?)?;
        assert_eq!((data.error_code, data.high_watermark), expected);
    }
    assert_eq!(
        client.fetch(1).await?.records.unwrap_or_default()[12..16],
        2_i32.to_be_bytes(),
        "the batch's leader epoch"
    );
    assert_eq!(client.topic_metadata(TOPIC).await?.partitions[0].leader_epoch, 2);

    // With too few replicas nothing is committed, and uncommitted records are not visible.
    client.alter_configs(&["min.insync.replicas=3".to_owned()]).await?;
    brokers.remove(2).broker.shutdown().await;
    wait_until("the ISR shrinks", async || {
        Ok(client.produce(idempotent_batch(7, 0, 1)).await?.error_code == 19)
    })
    .await?;
    let response = client.call(12, &metadata_request(TOPIC, false)).await?;
    assert_eq!(response.brokers.len(), 2);
    assert_eq!(&response.topics[0].partitions[0].offline_replicas[..], &[BrokerId(3)][..]);
    let with_acks_1 = produce_request(9, id, 1, batch(9000, &["early"]));
    let response = client.call(9, &with_acks_1).await?;
    assert_eq!(
        response.responses[0].partition_responses[0].error_code, 19,
        "acks=1 is answered as acks=all is"
    );
    client.alter_configs(&["min.insync.replicas=3".to_owned(), "leader.acks.enable=true".to_owned()]).await?;
    let response = client.call(9, &with_acks_1).await?;
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 2);
    assert_eq!((client.list_offset(7, -1).await?.1, client.list_offset(7, -3).await?), (2, (0, 0, 1, 1)));
    assert_eq!((client.fetch(3).await?.error_code, client.fetch(4).await?.error_code), (0, 1));
    Ok(())
}
