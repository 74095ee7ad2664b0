//! Clients that do not speak Kafka's protocol, or stay idle.

use anyhow::{Result, ensure};
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest};
use tokio::io::AsyncWriteExt;

use super::{Client, sharing, start_connected};
use crate::support::TIMEOUT;

/// A client on the wrong port, or with a malformed request, affects no other client.
#[tokio::test]
async fn malformed_request_closes_only_its_connection() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    let hostile: &[(&str, &[u8])] = &[
        ("HTTP", b"GET / HTTP/1.1\r\n\r\n"),
        ("TLS", &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]),
        ("a negative length", &[0xff; 16]),
        ("two gigabytes of records", &[0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 9]),
        ("an unknown request", &[0, 0, 0, 10, 0x7f, 0, 0, 0, 0, 0, 0, 1]),
        ("a request that ends in its header", &[0, 0, 0, 5, 0, 3, 0, 1, 0]),
        ("a billion topics", &[0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0, 0, 0x3f, 0xff, 0xff, 0xff]),
    ];
    for (what, bytes) in hostile {
        let mut stranger = Client::connect(&broker).await?;
        stranger.stream.write_all(bytes).await?;
        ensure!(stranger.is_closed().await, "{what} is answered");
    }
    client.call(0, &ApiVersionsRequest::default()).await?;
    client.call(1, &MetadataRequest::default().with_topics(None)).await?;
    Ok(())
}

#[tokio::test]
async fn idle_clients_do_not_delay_shutdown() -> Result<()> {
    // A shutdown that waits for a client takes most of this time.
    let broker = sharing::start("[broker]\ndrain_ms = 60000").await?;
    let mut clients = Vec::new();
    for _ in 0..5 {
        let mut client = Client::connect(&broker).await?;
        client.call(0, &ApiVersionsRequest::default()).await?;
        clients.push(client);
    }
    let report = broker.broker.shutdown().await;
    ensure!(report.clean && report.took < TIMEOUT, "{report:?}");
    for mut client in clients {
        ensure!(client.is_closed().await);
    }
    Ok(())
}
