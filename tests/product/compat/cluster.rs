//! The fixture of a cluster: two brokers were stopped cleanly, the third was killed.
//!
//! It includes keys and certificates that only these tests use.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use quire_broker::{Broker, Config, HostPort};
use quire_client::{BrokerId, Client, NewTopic, Offset, PartitionIndex};
use quire_test_support::{eventually, reserve_address, unpack_fixture};
use tempfile::TempDir;

use super::levels::{append, check_floor};
use super::{EMPTY_TOPIC, PARTITIONS, TOPICS, check_test_data, client_of, record};

const BROKERS: usize = 3;

fn config(data: &Path) -> Result<Config> {
    let mut config = Config::new(data);
    // Only the peers' ports must be known in advance.
    config.network.listen = "127.0.0.1:0".parse()?;
    config.network.peer_listen = reserve_address()?;
    config.admin_listen = None;
    config.broker.shards = 1;
    Ok(config)
}

fn unpack(version: u32) -> Result<Vec<TempDir>> {
    (1..=BROKERS).map(|number| unpack_fixture(version, &format!("cluster/{number}"))).collect()
}

fn configs_on_new_ports(folders: &[TempDir]) -> Result<Vec<Config>> {
    let mut configs: Vec<Config> =
        folders.iter().map(|folder| config(folder.path())).collect::<Result<_>>()?;
    let host_port = |at: SocketAddr| HostPort { host: at.ip().to_string(), port: at.port() };
    let peers = configs.iter().map(|config| host_port(config.network.peer_listen));
    let moved: Vec<_> = (1..).map(BrokerId).zip(peers).collect();
    for config in &mut configs {
        config.network.moved_peers.clone_from(&moved);
    }
    Ok(configs)
}

async fn wait_in_sync(client: &Client) -> Result<()> {
    for topic in TOPICS.iter().chain([&EMPTY_TOPIC]) {
        eventually(async || {
            let found = client.admin().describe_topic(topic).await?.partitions;
            let is_in_sync = found.iter().all(|partition| partition.in_sync_replicas.len() == BROKERS);
            ensure!(is_in_sync, "a replica is not in sync: {found:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Starts the current brokers on the fixture twice, on new ports.
pub async fn check_fixture_opens(version: u32) -> Result<()> {
    let folders = unpack(version)?;
    for start in 0..2 {
        let configs = configs_on_new_ports(&folders)?;
        // Starts them together, because each waits for a quorum.
        let brokers = try_join_all(configs.into_iter().map(Broker::from_config)).await?;
        let client = client_of(&brokers[0]).await?;
        wait_in_sync(&client).await?;
        check_test_data(&client, version).await?;
        let producer = client.producer().build();
        for partition in 0..PARTITIONS {
            producer.send_to(EMPTY_TOPIC, PartitionIndex(partition), record(partition, start)).await?;
        }
        producer.close().await?;
        client.admin().create_topic(NewTopic::new("later")).await?;
        client.admin().delete_topic("later").await?;
        client.close().await;
        for broker in brokers {
            broker.shutdown().await;
        }
    }
    Ok(())
}

/// Starts two brokers, and the third only later. The missing broker's registration, with its old level, must not hold a feature back.
pub async fn check_opens_without_a_broker(version: u32) -> Result<()> {
    let folders = unpack(version)?;
    let mut configs = configs_on_new_ports(&folders)?;
    let missing = configs.remove(BROKERS - 1);
    let mut brokers = try_join_all(configs.into_iter().map(Broker::from_config)).await?;
    let client = client_of(&brokers[0]).await?;
    check_test_data(&client, version).await?;
    check_floor(&client).await?;

    let admin = client.admin();
    let topic = admin.create_topic(NewTopic::new("misnamed").partitions(1).replicas(2)).await?;
    append(&client, "misnamed", "before the deletion").await?;
    admin.delete_topic("misnamed").await?;
    admin.undelete_topic(topic.id, "renamed").await?;
    assert_eq!(append(&client, "renamed", "after the undeletion").await?, Offset(1));
    admin.delete_topic("renamed").await?;
    append(&client, EMPTY_TOPIC, "for the missing broker to copy").await?;
    client.close().await;

    let returned = Broker::from_config(missing).await?;
    let client = client_of(&returned).await?;
    brokers.push(returned);
    wait_in_sync(&client).await?;
    check_test_data(&client, version).await?;
    client.close().await;
    for broker in brokers {
        broker.shutdown().await;
    }
    Ok(())
}
