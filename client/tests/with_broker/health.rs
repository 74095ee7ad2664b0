//! A service in an outage: it starts, reports its state, and refuses records instead of waiting.

use std::time::Duration;

use anyhow::Result;
use futures_util::FutureExt;
use quire_client::{Client, SendError};
use quire_test_support::{wait_until, wait_within};
use quire_testing::TestBroker;
use tokio::time::{sleep, timeout};

use crate::support::{Relay, TIMEOUT, ThreeBrokers, record};

async fn wait_for_health(client: &Client, is_healthy: bool) {
    wait_within(TIMEOUT, "the health changes", async || client.health().await.is_ok() == is_healthy).await;
}

#[tokio::test]
async fn an_idle_client_that_was_built_in_an_outage_follows_its_broker() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let without_permissions = broker.client().admin().create_user("shop").await?;
    broker.stop().await;
    let client = Client::builder().profile(without_permissions).connect_lazy()?;
    assert!(client.health().await.is_err_and(|error| error.is_unreachable()));
    assert_eq!(client.cluster_id(), "");

    broker.restart().await;
    wait_until("it connects without a call", async || client.principal() == "shop").await;
    wait_for_health(&client, true).await;
    broker.stop().await;
    wait_for_health(&client, false).await;
    broker.restart().await;
    wait_for_health(&client, true).await;
    broker.client().admin().revoke_user("shop").await?;
    wait_for_health(&client, false).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn health_survives_the_profiles_only_broker_but_not_the_quorum() -> Result<()> {
    let mut trio = ThreeBrokers::start().await;
    let client = Client::builder().profile(trio.profile_of(&[0])).connect_lazy()?;
    wait_for_health(&client, true).await;
    trio.kill(&[0]);
    // The result of the last probe before the kill must have expired.
    sleep(Duration::from_secs(4)).await;
    wait_for_health(&client, true).await;
    trio.kill(&[1]);
    wait_for_health(&client, false).await;
    Ok(())
}

#[tokio::test]
async fn try_enqueue_does_not_wait_for_a_silent_cluster() -> Result<()> {
    let broker = TestBroker::with_topic("t", 1).await;
    let relay = Relay::start(broker.address()).await;
    let client = Client::connect_with(broker.profile().at(relay.address.to_string())).await?;
    let producer = client.producer().build();
    relay.set_cut(true);
    let first = timeout(Duration::from_secs(5), producer.try_enqueue("t", record("a"))).await?;
    assert!(first.is_err_and(|error| error.is_retriable()));
    client.health().await.expect_err("its connection is open, but silent");
    let later = producer.try_enqueue("t", record("a")).now_or_never().expect("at once");
    assert!(later.is_err_and(|error| error.is_retriable()));

    relay.set_cut(false);
    wait_for_health(&client, true).await;
    assert_eq!(producer.try_enqueue("t", record("b")).await?.await?.offset.0, 0);
    Ok(())
}

#[tokio::test]
async fn try_enqueue_refuses_while_the_memory_is_full() -> Result<()> {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let client = Client::builder().profile(broker.profile()).connect_lazy()?;
    let producer = client.producer().memory_bytes(1000).build();
    producer.send("t", record("a")).await?;
    let try_enqueue = || producer.try_enqueue("t", record(vec![0; 600])).now_or_never().expect("at once");
    broker.stop().await;
    let accepted = try_enqueue()?;
    assert_eq!(
        try_enqueue().err(),
        Some(SendError::BufferFull { memory_bytes: 1000, after: Duration::ZERO })
    );

    broker.restart().await;
    accepted.await?;
    assert_eq!(try_enqueue()?.await?.offset.0, 2);
    Ok(producer.flush().await?)
}
