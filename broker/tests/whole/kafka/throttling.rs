//! Quotas on bytes and connections for Kafka's clients, whose client id is `test` here.

use std::assert_matches;
use std::time::{Duration, Instant};

use anyhow::Result;
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use quire_broker::{Broker, Config};
use quire_protocol::limits;
use quire_protocol::quota::{QuotaChange, QuotaEntity, QuotaKind};
use quire_protocol::rpc::control::{request, response};
use quire_test_support::wait_until;
use tokio::time::timeout;
use uuid::Uuid;

use super::records::{batch, fetch_request, only_partition, produce_request, record_values};
use super::{Client, start_with_topic};
use crate::support::{RawClient, TIMEOUT, TestBroker};

pub(super) async fn set_quota(broker: &TestBroker, kind: QuotaKind, limit: u64) -> Result<()> {
    let change = QuotaChange::new(QuotaEntity::client_id("test")).set(kind, limit);
    let admin = RawClient::connect(&broker.broker).await?;
    let changed = admin.rpc(request::Body::ChangeQuota((&change).into())).await?;
    assert_matches!(changed, response::Body::ChangeQuota(_));
    Ok(())
}

fn produce(acks: i16, bytes: usize) -> ProduceRequest {
    produce_request(9, Uuid::nil(), acks, batch(1, &[&"a".repeat(bytes)]))
}

#[tokio::test]
async fn produce_reports_a_throttle_time_and_mutes_clients_that_ignore_it() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    assert_eq!(client.call(9, &produce(1, 100_000)).await?.throttle_time_ms, 0);
    set_quota(&broker, QuotaKind::ProduceBytes, 10_000).await?;
    let started = Instant::now();
    client.send(9, &produce(0, 15_000)).await?;
    let throttle_time_ms = client.call(9, &produce(1, 90_000)).await?.throttle_time_ms;
    assert!(started.elapsed() >= Duration::from_millis(500), "acks=0 mutes too");
    assert!((1000..9100).contains(&throttle_time_ms), "{throttle_time_ms}");

    set_quota(&broker, QuotaKind::ProduceBytes, 1).await?;
    client.call(3, &ApiVersionsRequest::default()).await?;
    let mut reconnected = Client::connect(&broker).await?;
    reconnected.call(3, &ApiVersionsRequest::default()).await?;
    for client in [&mut client, &mut reconnected] {
        client.send(9, &produce(1, 1)).await?;
        assert!(
            timeout(Duration::from_millis(150), client.stream.peek(&mut [0])).await.is_err(),
            "it is muted"
        );
    }
    set_quota(&broker, QuotaKind::ProduceBytes, 1 << 30).await?;
    for client in [&mut client, &mut reconnected] {
        let response = timeout(TIMEOUT, client.read::<ProduceRequest>(9)).await??;
        assert_eq!(
            (response.throttle_time_ms, response.responses[0].partition_responses[0].error_code),
            (0, 0)
        );
    }
    Ok(())
}

/// Java's client times out if the broker holds a request for much longer than it reported.
#[tokio::test]
async fn produce_reports_the_whole_delay() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    set_quota(&broker, QuotaKind::ProduceBytes, 1000).await?;
    let throttle_time_ms = client.call(9, &produce(1, 100_000)).await?.throttle_time_ms;
    assert!((60_000..100_000).contains(&throttle_time_ms), "{throttle_time_ms}");
    Ok(())
}

/// A client that times out reconnects. Its old connection must not count against the limits until the debt is repaid.
#[tokio::test]
async fn muted_connection_is_closed_after_the_idle_time() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    set_quota(&broker, QuotaKind::ProduceBytes, 1).await?;
    assert!(client.call(9, &produce(1, 100_000)).await?.throttle_time_ms > 0);
    client.send(9, &produce(1, 1)).await?;
    tokio::time::pause();
    tokio::time::advance(limits::KAFKA_IDLE_TIME_MAX).await;
    tokio::time::resume();
    assert!(client.is_closed().await);
    Ok(())
}

#[tokio::test]
async fn fetch_is_capped_and_a_throttled_session_loses_no_records() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    for _ in 0..6 {
        client.call(9, &produce(-1, 4000)).await?;
    }
    let mut session = (0, 0);
    let mut fetch = async |offset| {
        let request =
            fetch_request(11, Uuid::nil(), offset).with_session_id(session.0).with_session_epoch(session.1);
        let response = client.call(11, &request).await?;
        assert!(response.error_code == 0 && response.session_id != 0, "{response:?}");
        session = (response.session_id, session.1 + 1);
        let throttle_time_ms = response.throttle_time_ms;
        let records =
            if response.responses.is_empty() { 0 } else { record_values(&only_partition(response)?)?.len() };
        anyhow::Ok((records, throttle_time_ms))
    };
    set_quota(&broker, QuotaKind::ConsumeBytes, 10_000).await?;
    assert_eq!(fetch(0).await?, (2, 0), "a response has at most a second's quota");
    set_quota(&broker, QuotaKind::ConsumeBytes, 1).await?;
    assert_eq!(fetch(2).await?, (1, 10_000), "one batch may exceed it");
    let started = Instant::now();
    assert_eq!(fetch(3).await?, (0, 10_000));
    assert!(started.elapsed() >= Duration::from_millis(100), "a client cannot spin");
    set_quota(&broker, QuotaKind::ConsumeBytes, 1 << 30).await?;
    assert_eq!(fetch(3).await?, (3, 0));
    Ok(())
}

#[tokio::test]
async fn connection_beyond_the_quota_is_closed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (mut config, free) = (Config::new(dir.path()), "127.0.0.1:0".parse()?);
    (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, None);
    config.kafka.listen_at(free)?;
    let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
    let connect = async || {
        let mut client = Client::connect(&broker).await?;
        client.call(3, &ApiVersionsRequest::default()).await.map(|_| client)
    };
    set_quota(&broker, QuotaKind::Connections, 1).await?;
    let first = connect().await?;
    let mut second = Client::connect(&broker).await?;
    second.send(3, &ApiVersionsRequest::default()).await?;
    assert!(second.is_closed().await);
    drop(first);
    wait_until("the closed connection makes room", async || Ok(connect().await.is_ok())).await
}
