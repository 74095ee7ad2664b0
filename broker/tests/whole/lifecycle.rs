//! Starting, stopping, starting again, and several brokers in one process.

use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};
use quire_broker::{Broker, DataDirectoryError, StartError};
use quire_protocol::stream::{Answer, Start};
use quire_protocol::{ErrorCode, Offset, limits};
use quire_test_support::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{RawClient, TIMEOUT, batch, expect_failure, start, start_with_topic};

#[tokio::test]
async fn acknowledged_records_survive_a_restart() -> Result<()> {
    let (started, client, partition) = start_with_topic().await?;
    let (mut producer, _) = client.produce(partition).await?;
    producer.send.write_all(&batch(&["kept"])?).await?;
    producer.read_ack().await?;
    let (cluster_id, credentials) = (started.broker.cluster_id().to_owned(), started.broker.credentials());
    ensure!(started.broker.shutdown().await.clean, "a clean shutdown");

    let broker = Broker::builder().data_dir(started.dir.path()).start().await?;
    assert_eq!(broker.cluster_id(), cluster_id);
    assert_eq!(broker.credentials(), credentials, "clients need no new certificate");
    let client = RawClient::connect(&broker).await?;
    let (mut consumer, opened) = client.consume(partition, Start::Beginning, 1 << 20).await?;
    let Answer::Opened(opened) = opened else { bail!("unexpected response {opened:?}") };
    assert_eq!(opened.high_watermark, Offset(1));
    let Answer::Frames(announced) = consumer.next_response().await? else { bail!("no frames") };
    assert_eq!(consumer.read_frames(partition, announced).await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn shutdown_acknowledges_every_appended_batch() -> Result<()> {
    let (started, client, partition) = start_with_topic().await?;
    let (mut producer, _) = client.produce(partition).await?;
    producer.send.write_all(&batch(&["in flight"])?.repeat(limits::PRODUCE_WINDOW_BATCHES as usize)).await?;
    let first = producer.read_ack().await?;
    let shutdown = tokio::spawn(started.broker.shutdown());
    let mut acknowledged = first.0 + 1;
    let failure = loop {
        match producer.next_response().await? {
            Answer::Ack(ack) => acknowledged = ack.base_offset.0 + 1,
            answer => break expect_failure(answer)?,
        }
    };
    assert_eq!(failure.code, ErrorCode::ShuttingDown);
    ensure!(shutdown.await?.clean, "a clean shutdown");

    let broker = Broker::builder().data_dir(started.dir.path()).shards(1).start().await?;
    let client = RawClient::connect(&broker).await?;
    let (_, opened) = client.consume(partition, Start::End, 0).await?;
    let Answer::Opened(opened) = opened else { bail!("unexpected response {opened:?}") };
    assert_eq!(opened.high_watermark, Offset(acknowledged), "exactly the acknowledged records are kept");
    Ok(())
}

#[tokio::test]
async fn a_data_directory_serves_one_broker_and_is_free_again_after_a_drop() -> Result<()> {
    let started = start().await?;
    let second = Broker::builder().data_dir(started.dir.path()).start().await;
    match second {
        Err(StartError::DataDirectory(DataDirectoryError::InUse { path })) => {
            assert_eq!(path, started.dir.path())
        }
        other => bail!("started: {other:?}"),
    }
    drop(started.broker);
    eventually(async || Ok(Broker::builder().data_dir(started.dir.path()).start().await?)).await?;
    Ok(())
}

#[tokio::test]
async fn two_brokers_in_one_process_are_independent() -> Result<()> {
    let (first, second) = (start().await?, start().await?);
    ensure!(first.broker.cluster_id() != second.broker.cluster_id(), "two clusters");
    let client = RawClient::connect(&first.broker).await?;
    client.create_topic("flights", &[]).await?;
    RawClient::connect(&second.broker).await?.create_topic("flights", &[]).await?;
    ensure!(first.broker.shutdown().await.clean, "a clean shutdown");
    RawClient::connect(&second.broker).await?;
    Ok(())
}

#[tokio::test]
async fn admin_server_serves_health_metrics_and_topics() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let admin = Some("127.0.0.1:0".parse()?);
    let broker = Broker::builder().data_dir(dir.path()).shards(1).admin(admin).start().await?;
    let address = broker.admin_address().expect("it was asked for");
    let client = RawClient::connect(&broker).await?;
    let partition = client.create_topic("flights", &[]).await?;
    let (mut producer, _) = client.produce(partition).await?;
    producer.send.write_all(&batch(&["a", "b"])?).await?;
    producer.read_ack().await?;
    drop(producer);
    let get = |path| http_get(address, path);
    for path in ["/healthz", "/readyz"] {
        ensure!(get(path).await?.starts_with("HTTP/1.1 200"), "{path}");
    }
    let metrics = get("/metrics").await?;
    ensure!(metrics.contains("\nquire_partitions 1\n"), "{metrics}");
    ensure!(metrics.contains("\nquire_connections 1\n"), "{metrics}");
    ensure!(metrics.contains("\nquire_log_appended_records_total 2\n"), "{metrics}");
    // The append takes one sync. Creating the log's directory, segment and manifest takes at least five more.
    let syncs =
        metrics.lines().find_map(|line| line.strip_prefix("quire_log_syncs_total ")?.parse::<u64>().ok());
    ensure!(syncs >= Some(6), "{metrics}");
    ensure!(metrics.contains("\nquire_shard_queue_events 0\n"), "{metrics}");
    let topics = get("/topics").await?;
    ensure!(topics.contains("\"name\":\"flights\"") && topics.contains("\"high_watermark\":2"), "{topics}");
    ensure!(get("/nothing").await?.starts_with("HTTP/1.1 404"), "an unknown path");
    Ok(())
}

#[tokio::test]
async fn the_address_is_free_when_the_shutdown_returns() -> Result<()> {
    let started = start().await?;
    let address = started.broker.address();
    let _client = RawClient::connect(&started.broker).await?;
    started.broker.shutdown().await;
    std::net::UdpSocket::bind(address)?;
    Ok(())
}

#[tokio::test]
async fn readyz_reports_stopping_during_shutdown() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut config = quire_broker::Config::new(dir.path());
    config.network.listen = "127.0.0.1:0".parse()?;
    config.admin_listen = Some("127.0.0.1:0".parse()?);
    config.broker.drain = TIMEOUT;
    let broker = Broker::from_config(config).await?;
    let address = broker.admin_address().expect("it was asked for");
    let client = RawClient::connect(&broker).await?;
    // An idle stream keeps the broker in its stopping phase.
    let (mut send, recv) = client.connection.open_bi().await?;
    send.write_all(&[0]).await?;
    while !http_get(address, "/metrics").await?.contains("\nquire_streams 1\n") {
        tokio::task::yield_now().await;
    }
    let shutdown = tokio::spawn(broker.shutdown());
    loop {
        let answer = http_get(address, "/readyz").await?;
        if answer.starts_with("HTTP/1.1 503") && answer.ends_with("stopping\n") {
            break;
        }
        ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    drop((send, recv, client));
    ensure!(shutdown.await?.clean, "a clean shutdown");
    ensure!(TcpStream::connect(address).await.is_err(), "the port is free again");
    Ok(())
}

async fn http_get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}
