//! A cluster that is started from copies of its data directories: they were made one after the other while it served.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup, FirstStart, Node, NodeSetup};
use quire_client::{BrokerId, BrokerState, Client, NewTopic, PartitionIndex, Position, Record};
use quire_tests::chaos::alone;
use quire_tests::load::{self, Producers, TOPIC};
use quire_tests::process::quire_binary;
use tokio::time::{Instant, sleep};

const PARTITIONS: u32 = 4;
const BROKERS: u32 = 3;
const GROUP: &str = "billing";
/// Records of each partition that are acknowledged before the first directory is copied, and between two copies.
const ACKNOWLEDGED: (u64, u64) = (2_000, 500);
/// Records that the group reads and commits before.
const COMMITTED: usize = 700;
const TIME_MAX: Duration = Duration::from_secs(60);
/// How often another process is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// As `cp -r` does it: a file that is gone when its turn comes is left out.
fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        let copied = match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &to),
            false => fs::copy(entry.path(), &to).map(drop),
        };
        match copied {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    Ok(())
}

/// The copies as brokers of their own, on other ports, which find each other by `network.moved_peers`.
async fn restore(folder: &Path) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for number in 1..=BROKERS {
        let setup = NodeSetup {
            binary: quire_binary()?,
            folder: folder.to_owned(),
            id: BrokerId(number),
            relay: None,
            peer_relay: None,
            data: None,
            first_start: FirstStart::Bootstrap,
            wrapper: Vec::new(),
        };
        nodes.push(Node::new(setup).await?);
    }
    let moved: Vec<_> = nodes.iter().map(|node| format!("{}={}", node.id(), node.peer_address())).collect();
    let moved = format!("QUIRE_NETWORK_MOVED_PEERS={}", moved.join(","));
    for node in &mut nodes {
        node.set_wrapper(vec!["env".to_owned(), moved.clone()]);
        node.start()?;
    }
    for node in &mut nodes {
        node.ready().await?;
    }
    Ok(nodes)
}

/// `quire` on the machine of the first restored broker.
fn quire(copies: &Path, args: &[&str]) -> Result<()> {
    let mut command = Command::new(quire_binary()?);
    command.args(args).env("HOME", copies).env("XDG_CONFIG_HOME", copies).env_remove("QUIRE_PROFILE");
    let output = command.output()?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Waits until every replica is in sync. Partitions lose their leaders when others report that they lack records, and get another.
async fn whole(client: &Client, copies: &Path) -> Result<()> {
    let data = copies.join("broker-1");
    quire(copies, &["cluster", "profile", "--data", &data.to_string_lossy()])?;
    let deadline = Instant::now() + TIME_MAX;
    loop {
        let status = client.admin().cluster_status().await;
        if let Ok(status) = &status
            && status.brokers.iter().all(|broker| broker.state == BrokerState::Unfenced)
        {
            match (status.offline, status.under_replicated) {
                (0, 0) => return Ok(()),
                (0, _) => {}
                _ => quire(copies, &["cluster", "elect", "--yes"])?,
            }
        }
        ensure!(Instant::now() < deadline, "a replica is not in sync: {status:?}");
        sleep(LOOK_EVERY).await;
    }
}

/// Reads some records as the group and commits them; where it is then.
async fn commit(client: &Client) -> Result<Vec<(PartitionIndex, u64)>> {
    let mut member =
        client.consumer().group(GROUP).topics([TOPIC]).from(Position::Beginning).commit_manually().build()?;
    for _ in 0..COMMITTED {
        member.next().await?;
    }
    member.commit_sync().await?;
    member.leave().await?;
    committed(client).await
}

async fn committed(client: &Client) -> Result<Vec<(PartitionIndex, u64)>> {
    let deadline = Instant::now() + TIME_MAX;
    let group = loop {
        match client.admin().describe_group(GROUP).await {
            Ok(group) => break group,
            // Its coordinator may still be reading its log.
            Err(error) => ensure!(Instant::now() < deadline, "{error}"),
        }
        sleep(LOOK_EVERY).await;
    };
    let mut offsets: Vec<_> =
        group.offsets.iter().map(|offset| (offset.id.partition, offset.offset.0)).collect();
    offsets.sort_unstable();
    Ok(offsets)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn directories_copied_from_running_brokers_are_a_backup() -> Result<()> {
    let _alone = alone().await;
    let folder = tempfile::tempdir()?;
    let (original, copies): (PathBuf, PathBuf) =
        (folder.path().join("original"), folder.path().join("copies"));
    let mut cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, &original, BROKERS)).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    // Small segments, so that files come and go while they are copied.
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "65536");
    client.admin().create_topic(topic).await?;
    let producers = Producers::start(&client, PARTITIONS);
    producers.acknowledged(ACKNOWLEDGED.0).await?;
    let group = commit(&client).await?;
    ensure!(group.iter().map(|(_, offset)| offset).sum::<u64>() >= COMMITTED as u64, "{group:?}");

    let before = producers.counts();
    for node in cluster.nodes() {
        let name = format!("broker-{}", node.id());
        copy_all(&node.data(), &copies.join(name))?;
        producers.acknowledged(ACKNOWLEDGED.1).await?;
    }
    let mut accounts = producers.stop().await?;
    client.close().await;
    cluster.terminate().await?;
    fs::remove_dir_all(&original)?;

    let mut restored = restore(&copies).await?;
    let client = Client::connect_with(restored[0].profile()?).await?;
    whole(&client, &copies).await?;
    for ((partition, account), before) in (0..PARTITIONS).zip(&mut accounts).zip(&before) {
        account.acknowledged.truncate(*before as usize);
        load::check(partition, account, &load::read(&client, partition).await?)?;
    }
    ensure!(committed(&client).await? == group, "the group is elsewhere");
    let producer = client.producer().build();
    for partition in 0..PARTITIONS {
        let record = Record { value: Some("after".into()), ..Record::default() };
        producer.send_to(TOPIC, PartitionIndex(partition), record).await?;
    }
    producer.close().await?;
    client.close().await;
    for node in &mut restored {
        node.terminate().await?;
    }
    println!("{} records acknowledged before the copies, all of them there", before.iter().sum::<u64>());
    Ok(())
}
