//! A client that holds much of a resource shared by both protocols delays no other. All clients are one user.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::BufMut;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use quire_broker::{Broker, Config};
use quire_protocol::rpc::control::{DescribeTopicsRequest, request};
use quire_protocol::stream::{Start, StreamKind};
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition, limits};
use quire_test_support::{http_get, wait_until, wait_within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;
use uuid::Uuid;

use super::groups::{connect_to_coordinator, join_request};
use super::records::{TOPIC, batch, fetch_request, produce_request};
use super::{Client, topic_name};
use crate::support::{RawClient, TIMEOUT, TestBroker};

const MIB: usize = 1024 * 1024;
const PRODUCE: i16 = 0;
const METADATA: i16 = 3;
const SMALL_MEMORY_CONFIG: &str = "[memory]\nproduce_bytes = '32MiB'";

/// `options` is appended to the `[kafka]` section.
pub(super) async fn start(options: &str) -> Result<TestBroker> {
    start_in(tempfile::tempdir()?, options).await
}

async fn start_in(dir: tempfile::TempDir, options: &str) -> Result<TestBroker> {
    let text = format!("[kafka]\nlisten = ['127.0.0.1:0']\nsecurity = ['plaintext']\n{options}");
    let mut config = Config::parse(&text, "a test", [])?;
    let free = "127.0.0.1:0".parse()?;
    (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, Some(free));
    (config.broker.data_dir, config.broker.shards) = (dir.path().into(), 1);
    config.kafka.listen[0].principal = "admin".to_owned();
    Ok(TestBroker { broker: Broker::from_config(config).await?, dir })
}

pub(super) async fn read_metric(broker: &TestBroker, series: &str) -> Result<usize> {
    let page = http_get(broker.broker.admin_address().context("it listens")?, "/metrics", 200).await?;
    let value = page.lines().find_map(|line| line.strip_prefix(series)).context("the page has the series")?;
    Ok(value.trim().parse::<f64>()? as usize)
}

pub(super) async fn budget_used(broker: &TestBroker, budget: &str) -> Result<usize> {
    read_metric(broker, &format!("quire_memory_used_bytes{{budget=\"{budget}\"}}")).await
}

/// Starts a client that announces a request of `len` bytes, sends only `sent` of them, and stalls.
async fn spawn_stalled_client(
    broker: &TestBroker,
    tasks: &mut JoinSet<()>,
    key: i16,
    len: usize,
    sent: usize,
) -> Result<()> {
    let mut client = Client::connect(broker).await?;
    let mut start = Vec::new();
    start.put_u32(len as u32);
    start.put_i16(key);
    start.put_i16(7);
    client.stream.write_all(&start).await?;
    tasks.spawn(async move {
        let _ = tokio::io::copy(&mut tokio::io::repeat(0).take(sent as u64), &mut client.stream).await;
        std::future::pending().await
    });
    Ok(())
}

/// Connects with a tiny receive buffer, so that unread responses stay in the broker.
async fn connect_slow_reader(broker: &TestBroker) -> Result<Client> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(4096)?;
    let stream = socket.connect(broker.broker.kafka_address().context("it listens")?).await?;
    Ok(Client { stream, correlation: 0 })
}

/// Builds a Metadata request of about `len` bytes, whose response is about as long.
fn large_metadata_request(len: usize) -> MetadataRequest {
    let topic =
        |number| MetadataRequestTopic::default().with_name(Some(topic_name(&format!("{number:0240}"))));
    MetadataRequest::default()
        .with_topics(Some((0..len / 250).map(topic).collect()))
        .with_allow_auto_topic_creation(false)
}

#[tokio::test]
async fn announced_request_length_reserves_almost_no_memory() -> Result<()> {
    let (broker, mut tasks) = (start(SMALL_MEMORY_CONFIG).await?, JoinSet::new());
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    for _ in 0..20 {
        spawn_stalled_client(&broker, &mut tasks, PRODUCE, limits::KAFKA_PRODUCE_BYTES_MAX, 0).await?;
        spawn_stalled_client(&broker, &mut tasks, PRODUCE, limits::BATCH_BYTES_MAX, 0).await?;
        spawn_stalled_client(&broker, &mut tasks, METADATA, limits::RPC_BYTES_MAX, 0).await?;
    }
    wait_until("they are read", async || Ok(budget_used(&broker, "produce").await? >= 20 * 4096)).await?;
    assert!(budget_used(&broker, "produce").await? < MIB);
    assert_eq!(client.produce(batch(1, &["a"])).await?.error_code, 0);
    client.call(7, &large_metadata_request(MIB)).await?;
    Ok(())
}

#[tokio::test]
async fn uploads_that_stall_before_their_end_lose_their_memory_to_waiting_clients() -> Result<()> {
    let (broker, mut tasks) = (start(SMALL_MEMORY_CONFIG).await?, JoinSet::new());
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    for _ in 0..4 {
        spawn_stalled_client(&broker, &mut tasks, PRODUCE, 8 * MIB, 8 * MIB - 100).await?;
    }
    for _ in 0..16 {
        spawn_stalled_client(&broker, &mut tasks, METADATA, 4 * MIB, 4 * MIB - 100).await?;
    }
    wait_until("they hold the user's share", async || Ok(budget_used(&broker, "produce").await? >= 16 * MIB))
        .await?;
    assert_eq!(client.produce(batch(1, &[&"x".repeat(1_000_000)])).await?.error_code, 0);
    client.call(7, &large_metadata_request(MIB)).await?;
    Ok(())
}

#[tokio::test]
async fn native_batches_and_requests_take_memory_as_they_arrive_and_lose_it_when_they_stall() -> Result<()> {
    let (broker, mut tasks) = (start(SMALL_MEMORY_CONFIG).await?, JoinSet::new());
    let native = RawClient::connect(&broker.broker).await?;
    let largest = limits::BATCH_BYTES_MAX.to_string();
    let partition = native.create_topic(TOPIC, &[("max.message.bytes", &largest)]).await?;
    let mut announced = Vec::new();
    for _ in 0..20 {
        let client = RawClient::connect(&broker.broker).await?;
        let (mut producer, _) = client.produce(partition).await?;
        producer.send.write_all(&[&[0; 8][..], &(16 * MIB as u32 - 12).to_be_bytes()].concat()).await?;
        let (mut send, recv) = client.connection.open_bi().await?;
        send.write_all(&[&StreamKind::Rpc.prefix()[..], &(4 * MIB as u32).to_le_bytes()].concat()).await?;
        announced.push((producer, client, send, recv));
    }
    assert!(budget_used(&broker, "produce").await? < MIB && budget_used(&broker, "control").await? < 9 * MIB);
    let names = vec!["x".repeat(200); 1000];
    native.rpc(request::Body::DescribeTopics(DescribeTopicsRequest { names, with_log_state: false })).await?;

    let (stalled, ..) = &mut announced[0];
    stalled.send.write_all(&vec![0; 15 * MIB]).await?;
    wait_until("it has its memory", async || Ok(budget_used(&broker, "produce").await? >= 16 * MIB)).await?;
    spawn_stalled_client(&broker, &mut tasks, PRODUCE, 12 * MIB, 12 * MIB - 100).await?;
    assert_eq!(stalled.read_failure().await?.code, ErrorCode::TimedOut);
    Ok(())
}

/// A join can wait for minutes.
#[tokio::test]
async fn a_request_behind_a_parked_join_takes_no_memory() -> Result<()> {
    let broker = start("").await?;
    let (mut first, mut second) = (connect_to_coordinator(&broker).await?, Client::connect(&broker).await?);
    first.create_topic(TOPIC, &[]).await?;
    let joining = join_request("").with_rebalance_timeout_ms(60_000);
    let member = first.call(3, &joining).await?.member_id;
    second.send(3, &joining).await?;
    second.send(9, &produce_request(9, Uuid::nil(), -1, batch(1, &[&"x".repeat(10_000)]))).await?;
    assert_eq!(first.produce(batch(1, &["first"])).await?.base_offset, 0);
    // The short batch may still be counted: the shard replies before it releases the memory.
    assert!(budget_used(&broker, "produce").await? < 1000);
    first.call(3, &joining.with_member_id(member)).await?;
    wait_until("it is served after the join", async || Ok(first.fetch(0).await?.high_watermark == 2)).await
}

#[tokio::test]
async fn long_polls_end_when_other_requests_wait_for_their_memory() -> Result<()> {
    let broker = start("").await?;
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    let mut poll = fetch_request(12, Uuid::nil(), 0).with_max_wait_ms(60_000);
    poll.unknown_tagged_fields.insert(99, vec![0; 4 * MIB - 1000].into());
    let mut polling = Vec::new();
    for _ in 0..12 {
        let mut client = Client::connect(&broker).await?;
        client.send(12, &poll).await?;
        polling.push(client);
    }
    client.call(7, &large_metadata_request(MIB)).await?;
    Ok(())
}

#[tokio::test]
async fn clients_that_do_not_read_long_responses_lose_their_memory_to_waiting_clients() -> Result<()> {
    let broker = start("").await?;
    let (request, mut readers) = (large_metadata_request(4 * MIB - 200_000), Vec::new());
    for _ in 0..18 {
        let mut reader = connect_slow_reader(&broker).await?;
        let request = request.clone();
        // The socket's buffer absorbs the first responses.
        readers.push(tokio::spawn(async move { while reader.send(7, &request).await.is_ok() {} }));
    }
    wait_until("a slow reader is closed", async || Ok(readers.iter().any(|reader| reader.is_finished())))
        .await?;
    Client::connect(&broker).await?.call(7, &request).await?;
    readers.iter().for_each(|reader| reader.abort());
    Ok(())
}

#[tokio::test]
async fn consumers_that_do_not_read_old_records_lose_their_memory_to_waiting_clients() -> Result<()> {
    let broker = start("").await?;
    let mut client = Client::connect(&broker).await?;
    let largest = limits::BATCH_BYTES_MAX.to_string();
    let topic =
        client.create_topic(TOPIC, &[("max.message.bytes", &largest), ("segment.bytes", "1048576")]).await?;
    for _ in 0..5 {
        assert_eq!(client.produce(batch(1, &[&"x".repeat(8 * MIB)])).await?.error_code, 0);
    }
    // After a restart, the first read of each segment is one from the disk.
    let TestBroker { broker, dir } = broker;
    broker.shutdown().await;
    let broker = start_in(dir, "[memory]\ncold_read_bytes = '32MiB'").await?;
    let has_read = async |count| Ok(read_metric(&broker, "quire_consume_cold_reads_total").await? == count);
    let mut client = Client::connect(&broker).await?;
    wait_until("the log is open", async || Ok(client.list_offset(7, -1).await?.1 == 5)).await?;
    let mut kafka = connect_slow_reader(&broker).await?;
    kafka.send(11, &fetch_request(11, Uuid::nil(), 0)).await?;
    wait_until("the Kafka client has the user's share", async || has_read(1).await).await?;
    let native = RawClient::connect(&broker.broker).await?;
    let partition =
        TopicPartition { topic: TopicId(*topic.topic_id.as_bytes()), partition: PartitionIndex(0) };
    let _consumer = native.consume(partition, Start::Offset(Offset(1)), 1).await?;
    wait_within(TIMEOUT, "the native client has it", async || has_read(2).await).await?;
    let read = Client::connect(&broker).await?.fetch(2).await?;
    assert!(read.records.is_some_and(|records| records.len() > 8 * MIB) && has_read(3).await?);
    Ok(())
}

#[tokio::test]
async fn one_connection_has_a_limited_number_of_requests_served_at_once() -> Result<()> {
    let broker = start("").await?;
    let (client, mut stalled) = (RawClient::connect(&broker.broker).await?, Vec::new());
    let request = request::Body::ListTopics(Default::default());
    for _ in 0..limits::RPC_CONNECTION_REQUESTS {
        client.rpc(request.clone()).await?;
        let (mut send, recv) = client.connection.open_bi().await?;
        send.write_all(&StreamKind::Rpc.prefix()).await?;
        stalled.push((send, recv));
    }
    RawClient::connect(&broker.broker).await?.rpc(request.clone()).await?;
    let mut next = Box::pin(client.rpc(request));
    assert!(timeout(Duration::from_millis(200), &mut next).await.is_err());
    stalled.pop();
    next.await.map(drop)
}

#[tokio::test]
async fn every_listener_evicts_unused_connections_and_keeps_active_ones() -> Result<()> {
    let broker = start("connections_max = 4\n[network]\nconnections_max = 4").await?;
    let (mut kafka, native) = (Client::connect(&broker).await?, RawClient::connect(&broker.broker).await?);
    native.create_topic("other", &[]).await?;
    kafka.create_topic(TOPIC, &[]).await?;
    let (mut unused, mut scrapers) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let mut client = Client::connect(&broker).await?;
        client.call(0, &ApiVersionsRequest::default()).await?;
        unused.push((client, RawClient::connect(&broker.broker).await?));
    }
    for _ in 0..limits::ADMIN_CONNECTIONS_MAX {
        scrapers.push(TcpStream::connect(broker.broker.admin_address().context("it listens")?).await?);
    }
    let produces = async || Client::connect(&broker).await?.produce(batch(1, &["a"])).await;
    wait_until("a Kafka client gets in", async || Ok(produces().await.is_ok())).await?;
    wait_until("a native client gets in", async || Ok(RawClient::connect(&broker.broker).await.is_ok()))
        .await?;
    wait_until("a scraper gets in", async || Ok(budget_used(&broker, "produce").await.is_ok())).await?;
    ensure!(unused[0].0.is_closed().await);
    timeout(TIMEOUT, unused[0].1.connection.closed()).await?;
    ensure!(timeout(TIMEOUT, scrapers[0].read_u8()).await?.is_err());
    assert_eq!(kafka.produce(batch(1, &["a"])).await?.error_code, 0);
    native.create_topic("third", &[]).await.map(drop)
}

/// Passes a client's packets to the broker from another loopback address, and passes back Retry packets only: the broker can validate
/// the address, and the handshake never ends.
async fn relay_partially(front: UdpSocket, broker: SocketAddr) -> Result<()> {
    const RETRY_PACKET_TYPE: u8 = 0xb0;
    let back = UdpSocket::bind("127.0.0.2:0").await?;
    back.connect(broker).await?;
    let (mut sent, mut answered) = ([0; 2048], [0; 2048]);
    let (_, client) = front.peek_from(&mut sent).await?;
    loop {
        tokio::select! {
            len = front.recv(&mut sent) => drop(back.send(&sent[..len?]).await?),
            len = back.recv(&mut answered) => if answered[0] & RETRY_PACKET_TYPE == RETRY_PACKET_TYPE {
                front.send_to(&answered[..len?], client).await?;
            },
        }
    }
}

#[cfg_attr(not(target_os = "linux"), ignore = "needs the loopback address 127.0.0.2")]
#[tokio::test]
async fn unfinished_handshakes_of_one_address_block_no_other() -> Result<()> {
    // On a busy machine the first handshakes can time out before the last ones start. A blocked client fails every attempt.
    wait_until("a client gets in before any handshake times out", async || {
        Ok(connect_beside_unfinished_handshakes().await? == 0)
    })
    .await
}

/// Returns how many of the unfinished handshakes had timed out when the client got in.
async fn connect_beside_unfinished_handshakes() -> Result<usize> {
    let (broker, mut tasks) = (start("").await?, JoinSet::new());
    for _ in 0..limits::HANDSHAKES_MAX + 20 {
        let front = UdpSocket::bind("127.0.0.1:0").await?;
        let (address, credentials) = (front.local_addr()?, broker.broker.credentials());
        tasks.spawn(relay_partially(front, broker.broker.address()));
        tasks.spawn(async move { RawClient::connect_without_hello(address, &credentials).await.map(drop) });
    }
    wait_until("some are rejected", async || {
        Ok(read_metric(&broker, "quire_connections_refused_total").await? > 0)
    })
    .await?;
    RawClient::connect(&broker.broker).await?;
    read_metric(&broker, "quire_handshakes_failed_total").await
}
