//! A broker frees its addresses when it stops, whatever its connections and tasks still do.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quire_broker::{Broker, Config, DataDirectoryError, StartError};
use quire_node::config::FirstStart;
use quire_node::progress::{StartPhase, StartProgress};
use quire_storage::disk::OsDisk;
use quire_test_support::relay::{Conditions, Direction, Relay};
use quire_test_support::{EmbeddedCluster, reserve_address, wait_until};

use crate::support::RawClient;

/// A closed QUIC connection lingers for at least three round trips, which is then longer than a shutdown waits.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(800);

#[tokio::test]
async fn a_shutdown_frees_the_addresses_while_a_connection_lingers() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = config_with_reserved_ports(dir.path())?;
    let broker = Broker::from_config(config.clone()).await?;
    let _client = connect_slowly(&broker).await?;

    broker.shutdown().await;
    check_addresses_are_free(&config)
}

#[tokio::test]
async fn a_dropped_broker_frees_its_addresses_before_its_directory() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = config_with_reserved_ports(dir.path())?;
    let broker = Broker::from_config(config.clone()).await?;
    let _client = connect_slowly(&broker).await?;

    drop(broker);
    let mut started = None;
    wait_until("the directory is free", async || {
        let result = started.insert(Broker::from_config(config.clone()).await);
        Ok(!matches!(result, Err(StartError::DataDirectory(DataDirectoryError::InUse { .. }))))
    })
    .await?;
    started.context("a start has ended")??.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn a_cancelled_start_frees_the_addresses() -> Result<()> {
    let mut nodes = EmbeddedCluster::start_nodes(2, |_, builder| builder).await?;
    for node in nodes.iter_mut().rev() {
        node.stop().await?;
    }

    // The second broker finds no controller.
    let config = config_with_reserved_ports(nodes[1].dir.path())?;
    let progress = StartProgress::default();
    let is_registering = async || Ok(progress.phase() == StartPhase::Registering);
    tokio::select! {
        started = Broker::from_config_on_disk(config.clone(), Arc::new(OsDisk), progress.clone()) => bail!("{started:?}"),
        waited = wait_until("the broker waits for a controller", is_registering) => waited?,
    }
    check_addresses_are_free(&config)
}

#[tokio::test]
async fn a_failed_start_frees_the_addresses() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = config_with_reserved_ports(dir.path())?;
    let other_program = UdpSocket::bind(config.network.peer_listen)?;
    Broker::from_config(config.clone()).await.expect_err("the peer address is in use");

    drop(other_program);
    check_addresses_are_free(&config)
}

fn config_with_reserved_ports(dir: &Path) -> Result<Config> {
    let mut config = Config::new(dir);
    config.network.listen = reserve_address()?;
    config.network.peer_listen = reserve_address()?;
    config.cluster.first_start = FirstStart::Found;
    config.admin_listen = None;
    config.broker.shards = 1;
    Ok(config)
}

/// Connects with the round trips of an overloaded machine.
async fn connect_slowly(broker: &Broker) -> Result<(Relay, RawClient)> {
    let relay = Relay::start(broker.address(), 0).await?;
    relay.link().set(Direction::ToTarget, Conditions { delay: SLOW_ROUND_TRIP, ..Conditions::default() });
    let client = RawClient::connect_at(relay.address(), broker).await?;
    Ok((relay, client))
}

fn check_addresses_are_free(config: &Config) -> Result<()> {
    UdpSocket::bind(config.network.peer_listen).context("the peer address")?;
    UdpSocket::bind(config.network.listen).context("the clients' UDP address")?;
    TcpListener::bind(config.network.listen).context("the clients' TCP address")?;
    Ok(())
}
