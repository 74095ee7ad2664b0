//! A broker that is cut off from its cluster sends Kafka's clients to the other brokers.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use anyhow::Result;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{
    BrokerId, CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest, DeleteGroupsRequest,
    DescribeClusterRequest, DescribeGroupsRequest, FindCoordinatorRequest, GroupId, InitProducerIdRequest,
    MetadataRequest, TransactionalId,
};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quire_broker::Builder;
use quire_node::net::sockets::Sockets;
use quire_protocol::rpc::control::{HelloRequest, request, response};
use quire_protocol::{TRANSACTIONS_TOPIC, limits};
use quire_test_support::{EmbeddedCluster, wait_until};
use tokio::time::timeout;
use uuid::Uuid;

use super::acls::{creation, filter};
use super::groups::{GROUP, fetch_committed};
use super::records::{TOPIC, batch, fetch_request, only_partition, produce_request, record_values};
use super::{Client, metadata_request, str_bytes, topic_name};
use crate::support::{RawClient, TestBroker};

const OFFSET_OUT_OF_RANGE: i16 = 1;
const LEADER_NOT_AVAILABLE: i16 = 5;
const NOT_LEADER: i16 = 6;
const REQUEST_TIMED_OUT: i16 = 7;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;
const OFFSET_NOT_AVAILABLE: i16 = 78;

/// A UDP socket that loses every datagram while it is cut. Kafka's clients use TCP, and still reach the broker.
#[derive(Debug)]
struct CuttableSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    is_cut: Arc<AtomicBool>,
}

impl AsyncUdpSocket for CuttableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_cut.load(Ordering::Relaxed) { Ok(()) } else { self.socket.try_send(transmit) }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let received = ready!(self.socket.poll_recv(context, buffers, meta));
            if !self.is_cut.load(Ordering::Relaxed) {
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }
}

fn cuttable_sockets(is_cut: &Arc<AtomicBool>) -> Sockets {
    let is_cut = Arc::clone(is_cut);
    Sockets::new(move |address| {
        let bound = UdpSocket::bind(address)?;
        bound.set_nonblocking(true)?;
        Ok(Arc::new(CuttableSocket { socket: quire_transport::socket(bound)?, is_cut: Arc::clone(&is_cut) }))
    })
}

async fn start(count: usize, adjust: impl Fn(usize, Builder) -> Builder) -> Result<Vec<TestBroker>> {
    let free = "127.0.0.1:0".parse()?;
    let EmbeddedCluster { brokers, dirs } =
        EmbeddedCluster::start(count, |index, builder| adjust(index, builder.kafka(Some(free)))).await?;
    let brokers: Vec<_> =
        brokers.into_iter().zip(dirs).map(|(broker, dir)| TestBroker { broker, dir }).collect();
    let client = RawClient::connect(&brokers[0].broker).await?;
    wait_until("all serve, and three vote", async || {
        let checked = client.rpc(request::Body::CheckInSync(Default::default())).await?;
        Ok(matches!(checked, response::Body::CheckInSync(checked) if checked.waiting_for.is_none()))
    })
    .await?;
    Ok(brokers)
}

impl Client {
    async fn create_topic_on(&mut self, topic: &str, replicas: &[i32]) -> Result<Uuid> {
        let replicas = replicas.iter().copied().map(BrokerId).collect();
        let topic = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(vec![CreatableReplicaAssignment::default().with_broker_ids(replicas)]);
        let created = self.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await?;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        Ok(created.topics[0].topic_id)
    }

    /// Returns the error code and the leader of a topic's first partition.
    async fn leader_of(&mut self, topic: &str) -> Result<(i16, i32)> {
        let partition = self.topic_metadata(topic).await?.partitions.remove(0);
        Ok((partition.error_code, partition.leader_id.0))
    }

    /// Produces a record with `acks=all`, and returns the error code.
    async fn produce_one(&mut self, topic: Uuid) -> Result<i16> {
        let response = self.call(13, &produce_request(13, topic, -1, batch(1, &["a"]))).await?;
        Ok(response.responses[0].partition_responses[0].error_code)
    }
}

/// Waits until the broker reports losing the controller, and then until it decides whether it is isolated.
async fn wait_until_isolated(broker: &TestBroker) -> Result<()> {
    let client = RawClient::connect(&broker.broker).await?;
    let hello = HelloRequest { version_min: 1, version_max: 1, ..HelloRequest::default() };
    wait_until("it loses the controller", async || {
        let greeting = client.rpc(request::Body::Hello(hello.clone())).await?;
        Ok(matches!(greeting, response::Body::Hello(greeting) if greeting.has_lost_controller))
    })
    .await?;
    // A broker that is not isolated gives no sign of its decision.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_broker_redirects_clients_until_it_reconnects() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let brokers = start(
        3,
        |index, builder| if index == 0 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    let connect = async || Client::connect(&brokers[0]).await;
    let mut open = connect().await?;
    let (shared, own) =
        (open.create_topic_on(TOPIC, &[1, 2, 3]).await?, open.create_topic_on("own", &[1]).await?);
    let find = FindCoordinatorRequest::default().with_key(str_bytes(GROUP));
    wait_until("groups are served", async || Ok(open.call(3, &find).await?.error_code == 0)).await?;
    let find_for_transactions = find.clone().with_key_type(1);
    let init =
        InitProducerIdRequest::default().with_transactional_id(Some(TransactionalId(str_bytes(GROUP))));
    wait_until("transactions are served", async || {
        open.call(4, &init.clone().with_transaction_timeout_ms(60_000)).await?;
        let state = open.call(12, &metadata_request(TRANSACTIONS_TOPIC, false)).await?;
        Ok(state.topics[0].error_code == 0 && open.call(3, &find_for_transactions).await?.error_code == 0)
    })
    .await?;
    assert_eq!(open.produce_one(shared).await?, 0);

    is_cut.store(true, Ordering::Relaxed);
    assert!(open.is_closed().await, "a connection from before");

    let mut client = connect().await?;
    let response = client.call(12, &metadata_request(TOPIC, false)).await?;
    let partition = &response.topics[0].partitions[0];
    assert_eq!((partition.error_code, partition.leader_id.0), (LEADER_NOT_AVAILABLE, -1));
    assert_eq!((response.brokers.len(), response.controller_id.0), (3, -1), "the client learns the others");
    assert!(client.is_closed().await);

    let mut client = connect().await?;
    assert_eq!(client.call(3, &find).await?.error_code, COORDINATOR_NOT_AVAILABLE);
    assert!(client.is_closed().await);
    let mut client = connect().await?;
    assert_eq!(client.call(0, &DescribeClusterRequest::default()).await?.controller_id.0, -1);
    assert!(client.is_closed().await);
    let mut client = connect().await?;
    client.call(12, &MetadataRequest::default().with_topics(Some(Vec::new()))).await?;
    assert!(client.is_closed().await, "an administrator's client asks for no topics");
    // Before version 4 a client cannot decline the creation of a topic, which would wait for the controller.
    let newer =
        timeout(limits::PROPOSE_TIME_MAX / 2, connect().await?.call(1, &metadata_request("newer", true)))
            .await;
    assert_eq!(newer??.topics[0].error_code, LEADER_NOT_AVAILABLE);

    assert_eq!(connect().await?.describe_page(&["newer"], 1, None).await?.0, ["newer error 5"]);
    assert_eq!(connect().await?.describe_first_partition().await?.leader_id.0, -1);
    assert_eq!(connect().await?.describe_producers(&[0]).await?[0].error_code, NOT_LEADER);
    assert_eq!(connect().await?.describe_quorum(2).await?.error_code, 7, "clients retry a timeout");

    // The record would be truncated when the broker returns.
    let response = connect().await?.call(13, &produce_request(13, shared, 1, batch(1, &["lost"]))).await?;
    let rejected = &response.responses[0].partition_responses[0];
    assert_eq!((rejected.error_code, rejected.current_leader.leader_id.0), (NOT_LEADER, -1));
    let code = only_partition(connect().await?.call(16, &fetch_request(16, shared, 1)).await?)?.error_code;
    assert_eq!(code, NOT_LEADER);
    assert_eq!(connect().await?.list_offset(7, -1).await?.0, NOT_LEADER);
    assert_eq!(connect().await?.delete_records(TOPIC, &[(0, -1)]).await?, [(NOT_LEADER, -1)]);
    assert_eq!(fetch_committed(&mut connect().await?, 1, TOPIC).await?.0, NOT_COORDINATOR);
    // librdkafka repeats a failed fetch only for an unstable partition, and must not take its offset for a missing one.
    for version in [7, 9] {
        let (code, offset, _) = fetch_committed(&mut connect().await?, version, TOPIC).await?;
        assert_eq!((code, offset), (UNSTABLE_OFFSET_COMMIT, -1000));
    }

    assert_eq!(connect().await?.call(3, &find_for_transactions).await?.error_code, COORDINATOR_NOT_AVAILABLE);

    // Enough groups for this broker to have coordinated one of them.
    let groups: Vec<_> = (0..32).map(|number| GroupId(str_bytes(&format!("group-{number}")))).collect();
    let described =
        connect().await?.call(5, &DescribeGroupsRequest::default().with_groups(groups.clone())).await?;
    assert!(described.groups.iter().all(|group| group.error_code == NOT_COORDINATOR), "{described:?}");
    let deleted = connect().await?.call(2, &DeleteGroupsRequest::default().with_groups_names(groups)).await?;
    assert!(deleted.results.iter().all(|group| group.error_code == NOT_COORDINATOR), "{deleted:?}");

    let mut client = connect().await?;
    assert_eq!(
        (client.leader_of("own").await?, client.produce_one(own).await?),
        ((0, 1), 0),
        "no other can lead it"
    );

    is_cut.store(false, Ordering::Relaxed);
    wait_until("it knows the leader again", async || Ok(connect().await?.leader_of(TOPIC).await?.0 == 0))
        .await?;
    // The controller had fenced the broker, so its partition has no leader until the broker is unfenced.
    wait_until(
        "the connection that was never closed writes",
        async || Ok(client.produce_one(own).await? == 0),
    )
    .await
}

/// A controller behind a firewall fences the other brokers, but its clients must still find them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_broker_also_lists_the_brokers_that_it_knows_as_fenced() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let mut brokers = start(
        4,
        |index, builder| if index == 0 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    // Broker 4 is no voter.
    brokers.truncate(3);
    let no_topics = MetadataRequest::default().with_topics(Some(Vec::new()));
    let mut open = Client::connect(&brokers[0]).await?;
    wait_until("broker 4 is fenced", async || Ok(open.call(12, &no_topics).await?.brokers.len() == 3))
        .await?;

    is_cut.store(true, Ordering::Relaxed);
    assert!(open.is_closed().await);
    let response = Client::connect(&brokers[0]).await?.call(12, &no_topics).await?;
    assert_eq!((response.brokers.len(), response.controller_id.0), (4, -1));
    Ok(())
}

/// Kafka's leaders never return OFFSET_NOT_AVAILABLE for a fetch, and that code ends kafka-go's loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_an_unconfirmed_end_answers_fetches_with_codes_that_all_clients_retry() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let brokers = start(
        3,
        |index, builder| if index == 0 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    let mut client = Client::connect(&brokers[0]).await?;
    let topic = client.create_topic_on(TOPIC, &[1, 2, 3]).await?;
    client.alter_configs(&["leader.acks.enable=true".to_owned()]).await?;
    assert_eq!(client.produce_one(topic).await?, 0);
    assert_eq!(client.fetch(3).await?.error_code, OFFSET_OUT_OF_RANGE, "the end is still confirmed");

    is_cut.store(true, Ordering::Relaxed);
    let response = client.call(13, &produce_request(13, topic, 1, batch(1, &["uncommitted"]))).await?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);

    wait_until("the lease ends", async || Ok(client.list_offset(7, -1).await?.0 == OFFSET_NOT_AVAILABLE))
        .await?;
    let at_log_end = client.fetch(2).await?;
    assert_eq!((at_log_end.error_code, at_log_end.high_watermark), (0, 1));
    assert_eq!(client.fetch(3).await?.error_code, NOT_LEADER, "a successor may have the offset");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_does_not_acknowledge_acks_1() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let brokers = start(
        3,
        |index, builder| if index == 0 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    let mut client = Client::connect(&brokers[0]).await?;
    let topic = client.create_topic_on(TOPIC, &[1, 2, 3]).await?;
    assert_eq!(client.produce_one(topic).await?, 0);

    is_cut.store(true, Ordering::Relaxed);
    let request = produce_request(13, topic, 1, batch(1, &["only on the leader"])).with_timeout_ms(100);
    let response = client.call(13, &request).await?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, REQUEST_TIMED_OUT);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_waits_for_its_followers_although_the_topic_has_leader_acks() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let mut brokers = start(
        3,
        |index, builder| if index == 0 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    let mut client = Client::connect(&brokers[0]).await?;
    let topic = client.create_topic_on(TOPIC, &[1, 2, 3]).await?;
    client.alter_configs(&["leader.acks.enable=true".to_owned()]).await?;
    assert_eq!(client.produce_one(topic).await?, 0);

    is_cut.store(true, Ordering::Relaxed);
    let request = produce_request(13, topic, 1, batch(1, &["only on the leader"]));
    assert_eq!(client.call(13, &request).await?.responses[0].partition_responses[0].error_code, 0);

    // No controller announces this stop. The link returns once the stop has begun.
    let mut stop = Box::pin(brokers.remove(0).broker.shutdown_without_handover());
    assert!(timeout(limits::HANDOVER_WAIT_MAX / 10, &mut stop).await.is_err(), "the followers lack a record");
    is_cut.store(false, Ordering::Relaxed);
    stop.await;

    wait_until("a successor has the record", async || {
        for broker in &brokers {
            let data = Client::connect(broker).await?.fetch(1).await?;
            if data.error_code == 0 && record_values(&data)? == ["only on the leader"] {
                return Ok(true);
            }
        }
        Ok(false)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_broker_serves_its_records_if_the_others_have_stopped() -> Result<()> {
    let mut brokers = start(3, |_, builder| builder).await?;
    let mut client = Client::connect(&brokers[0]).await?;
    let topic = client.create_topic_on(TOPIC, &[1, 2, 3]).await?;
    assert_eq!(client.produce_one(topic).await?, 0);
    brokers.truncate(1);
    wait_until_isolated(&brokers[0]).await?;
    assert_eq!(client.leader_of(TOPIC).await?, (0, 1));
    assert_eq!(record_values(&client.fetch(0).await?)?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_whose_replicas_all_lost_the_controller_are_still_served() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    // Brokers 1 and 2 are two of the three voters.
    let brokers = start(
        4,
        |index, builder| if index < 2 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    let mut client = Client::connect(&brokers[2]).await?;
    let near = client.create_topic_on("near", &[3, 4]).await?;
    client.create_topic_on(TOPIC, &[3, 1]).await?;
    is_cut.store(true, Ordering::Relaxed);
    assert!(client.is_closed().await);
    let connect = async || Client::connect(&brokers[2]).await;
    wait_until("broker 4 has answered", async || Ok(connect().await?.leader_of("near").await? == (0, 3)))
        .await?;
    let mut client = connect().await?;
    assert_eq!(client.produce_one(near).await?, 0);
    assert_eq!(client.leader_of(TOPIC).await?, (LEADER_NOT_AVAILABLE, -1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_lacks_a_new_permission_does_not_report_its_deletion() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let brokers = start(
        3,
        |index, builder| if index == 2 { builder.sockets(cuttable_sockets(&is_cut)) } else { builder },
    )
    .await?;
    is_cut.store(true, Ordering::Relaxed);
    let mut client = Client::connect(&brokers[0]).await?;
    let create = CreateAclsRequest::default().with_creations(vec![creation("User:billing", "*")]);
    wait_until("the entry is stored", async || Ok(client.call(3, &create).await?.results[0].error_code == 0))
        .await?;

    let request = DeleteAclsRequest::default().with_filters(vec![filter("User:billing", 1)]);
    let delete = async || -> Result<Option<usize>> {
        // An isolated broker also closes its connections.
        let Ok(response) = Client::connect(&brokers[2]).await?.call(3, &request).await else {
            return Ok(None);
        };
        let result = &response.filter_results[0];
        Ok((result.error_code == 0).then_some(result.matching_acls.len()))
    };
    assert_eq!(delete().await?, None);
    is_cut.store(false, Ordering::Relaxed);
    assert_eq!(wait_until("the entry is deleted", delete).await?, 1);
    Ok(())
}
