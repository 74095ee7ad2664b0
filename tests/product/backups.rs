//! Restoring a cluster from data directories that were copied one by one while it was serving.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use quire::drill::cluster::{FirstStart, Node};
use quire_client::{BrokerState, Client, NewTopic, OpenTransaction, PartitionIndex, Position, Record};
use quire_protocol::TRANSACTIONS_TOPIC;
use quire_test_support::{Retry, copy_all, eventually, wait_until};
use quire_tests::chaos::lock_cluster;
use quire_tests::load::{self, Producers, TOPIC};
use quire_tests::process::{node_setup, quire_binary};

use crate::support::{TIMEOUT, start_three};

const PARTITIONS: u32 = 4;
const BROKERS: u32 = 3;
const GROUP: &str = "billing";
/// Records acknowledged per partition before the first copy, and between two copies.
const ACKS_PER_STEP: (u64, u64) = (2_000, 500);
/// Records that the group commits before the backup.
const COMMITTED_RECORDS: usize = 700;

/// Starts brokers from the copies on new ports, connected by `network.moved_peers`.
async fn start_from_copies(folder: &Path) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    for number in 1..=BROKERS {
        nodes.push(Node::new(node_setup(folder, number, FirstStart::Bootstrap)?).await?);
    }
    let moved: Vec<_> = nodes.iter().map(|node| format!("{}={}", node.id(), node.peer_address())).collect();
    let moved = format!("QUIRE_NETWORK_MOVED_PEERS={}", moved.join(","));
    for node in &mut nodes {
        node.set_wrapper(vec!["env".to_owned(), moved.clone()]);
        node.start()?;
    }
    for node in &mut nodes {
        node.wait_ready().await?;
    }
    Ok(nodes)
}

/// Runs `quire` with `copies` as its home directory.
fn run_quire(copies: &Path, args: &[&str]) -> Result<()> {
    let mut command = Command::new(quire_binary()?);
    command.args(args).env("HOME", copies).env("XDG_CONFIG_HOME", copies).env_remove("QUIRE_PROFILE");
    let output = command.output()?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Also elects leaders for partitions that went offline because replicas reported missing records.
async fn wait_in_sync(client: &Client, copies: &Path) -> Result<()> {
    let data = copies.join("broker-1");
    run_quire(copies, &["cluster", "profile", "--data", &data.to_string_lossy()])?;
    wait_until("all replicas are in sync", async || {
        let status = client.admin().cluster_status().await;
        if let Ok(status) = &status
            && status.brokers.iter().all(|broker| broker.state == BrokerState::Unfenced)
        {
            match (status.offline, status.under_replicated) {
                (0, 0) => return Ok(Retry(Ok(()))),
                (0, _) => {}
                _ => run_quire(copies, &["cluster", "elect", "--yes"])?,
            }
        }
        Ok(Retry(Err(anyhow!("{status:?}"))))
    })
    .await
}

/// Consumes and commits some records. Returns the committed offsets.
async fn consume_and_commit(client: &Client) -> Result<Vec<(PartitionIndex, u64)>> {
    let mut member =
        client.consumer().group(GROUP).topics([TOPIC]).from(Position::Beginning).commit_manually().build()?;
    for _ in 0..COMMITTED_RECORDS {
        member.next().await?;
    }
    member.commit_sync().await?;
    member.leave().await?;
    committed_offsets(client).await
}

async fn committed_offsets(client: &Client) -> Result<Vec<(PartitionIndex, u64)>> {
    // The coordinator may still be loading.
    let group = eventually(async || Ok(client.admin().describe_group(GROUP).await?)).await?;
    let mut offsets: Vec<_> =
        group.offsets.iter().map(|offset| (offset.id.partition, offset.offset.0)).collect();
    offsets.sort_unstable();
    Ok(offsets)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn directories_copied_from_running_brokers_are_a_backup() -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let (original, copies) = (folder.path().join("original"), folder.path().join("copies"));
    let (mut cluster, client) = start_three(&original).await?;
    // Small segments, so that files are created and removed during the copy.
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("segment.bytes", "65536");
    client.admin().create_topic(topic).await?;
    let producers = Producers::start(&client, PARTITIONS);
    producers.wait_for_acks(ACKS_PER_STEP.0).await?;
    let group = consume_and_commit(&client).await?;
    ensure!(group.iter().map(|(_, offset)| offset).sum::<u64>() >= COMMITTED_RECORDS as u64, "{group:?}");

    let before = producers.acked_counts();
    for node in cluster.nodes() {
        let name = format!("broker-{}", node.id());
        copy_all(&node.data(), &copies.join(name))?;
        producers.wait_for_acks(ACKS_PER_STEP.1).await?;
    }
    let mut accounts = producers.stop().await?;
    client.close().await;
    cluster.terminate().await?;
    fs::remove_dir_all(&original)?;

    let mut restored = start_from_copies(&copies).await?;
    let client = Client::connect_with(restored[0].profile()?).await?;
    wait_in_sync(&client, &copies).await?;
    for ((partition, account), before) in (0..PARTITIONS).zip(&mut accounts).zip(&before) {
        account.acknowledged.truncate(*before as usize);
        load::check_acked_records(partition, account, &load::read_partition(&client, partition).await?)?;
    }
    ensure!(committed_offsets(&client).await? == group, "the group is elsewhere");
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

/// The partitions are copied during a transaction, and its coordinator after it. The status said that all is well.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_status_names_the_transactions_that_a_restore_leaves_hanging() -> Result<()> {
    let _alone = lock_cluster().await;
    let folder = tempfile::tempdir()?;
    let (original, copies) = (folder.path().join("original"), folder.path().join("copies"));
    let (mut cluster, client) = start_three(&original).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(BROKERS)).await?;
    let mut producer = client.producer().transactional("copied").start().await?;
    let transaction = producer.transaction().await?;
    for partition in (0..BROKERS).map(PartitionIndex) {
        transaction.send_to(TOPIC, partition, Record::from_value("torn")).await?;
    }
    for node in cluster.nodes() {
        copy_all(&node.data(), &copies.join(format!("broker-{}", node.id())))?;
    }
    transaction.commit().await?;
    // The next producer replaces the stored outcome, whose markers would be written again.
    client.producer().transactional("copied").start().await?;
    let state = format!("topics/{}", client.admin().describe_topic_metadata(TRANSACTIONS_TOPIC).await?.id);
    for node in cluster.nodes() {
        let copy = copies.join(format!("broker-{}", node.id())).join(&state);
        fs::remove_dir_all(&copy)?;
        copy_all(&node.data().join(&state), &copy)?;
    }
    client.close().await;
    cluster.terminate().await?;

    let mut restored = start_from_copies(&copies).await?;
    let client = Client::connect_with(restored[0].profile()?).await?;
    wait_in_sync(&client, &copies).await?;
    let admin = client.admin();
    let hanging = eventually(async || Ok(admin.open_transactions(TOPIC).await?)).await?;
    ensure!(hanging.len() == BROKERS as usize, "{hanging:?}");
    let mut producer = client.producer().transactional("live").timeout(10 * TIMEOUT).start().await?;
    let live = producer.transaction().await?;
    for partition in (0..BROKERS).map(PartitionIndex) {
        live.send_to(TOPIC, partition, Record::from_value("live")).await?;
    }
    // The brokers must have asked their coordinators about the live transaction too.
    eventually(async || {
        let open = admin.open_transactions(TOPIC).await?;
        ensure!(open.iter().all(|it| it.age > Duration::from_secs(5)), "{open:?}");
        Ok(())
    })
    .await?;
    for ended in 0..=hanging.len() {
        let summary = |it: &OpenTransaction| {
            format!("a transaction of producer {} hangs in {TOPIC}-{}", it.producer_id, it.partition)
        };
        let expected: BTreeSet<_> = hanging[ended..].iter().map(summary).collect();
        eventually(async || {
            let findings = admin.cluster_report().await?.findings.into_iter().map(|it| it.summary);
            let named: BTreeSet<_> = findings.filter(|it| it.contains("transaction")).collect();
            ensure!(named == expected, "{named:?}");
            Ok(())
        })
        .await?;
        if let Some(next) = hanging.get(ended) {
            ensure!(admin.abort_hanging_transaction(TOPIC, next).await?, "{next:?} was not open");
        }
    }
    live.commit().await?;
    client.close().await;
    for node in &mut restored {
        node.terminate().await?;
    }
    Ok(())
}
