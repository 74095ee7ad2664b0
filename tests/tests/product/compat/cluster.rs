//! The fixture of a cluster: two brokers were stopped cleanly, the third was killed.
//!
//! It includes keys and certificates that only these tests use.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use quire_broker::config::HostPort;
use quire_broker::{Broker, Config};
use quire_client::{BrokerId, Client, NewTopic, PartitionIndex};
use quire_test_support::{eventually, reserve_address, unpack_fixture};
use tempfile::TempDir;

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
    let unpack = |number| unpack_fixture(version, &format!("cluster/{number}"));
    let folders: Vec<TempDir> = (1..=BROKERS).map(unpack).collect::<Result<_>>()?;
    for start in 0..2 {
        let mut configs: Vec<Config> =
            folders.iter().map(|folder| config(folder.path())).collect::<Result<_>>()?;
        let host_port = |at: SocketAddr| HostPort { host: at.ip().to_string(), port: at.port() };
        let peers = configs.iter().map(|config| host_port(config.network.peer_listen));
        let moved: Vec<_> = (1..).map(BrokerId).zip(peers).collect();
        for config in &mut configs {
            config.network.moved_peers.clone_from(&moved);
        }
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
