//! The loss of a whole cluster under load, and its restore from a real S3 server.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, IsolationLevel, NewTopic, PartitionIndex, Position, Record};
use quire_test_support::s3::S3Server;
use quire_tests::chaos::lock_cluster;
use quire_tests::process::quire_binary;
use serde_json::{Value, json};

use crate::support::until;

/// Each account is a partition of the topic "ledger".
const ACCOUNTS: u32 = 3;
const TELLERS: [&str; 3] = ["a", "b", "c"];

async fn start_cluster(folder: &Path, server: &S3Server) -> Result<(Cluster, Client)> {
    let variables = server.env().into_iter().map(|(name, value)| format!("{name}={value}"));
    let wrapper = Vec::from_iter(["env".to_owned()].into_iter().chain(variables));
    let wrappers = (1..=3).map(|id| (BrokerId(id), wrapper.clone())).collect();
    let cluster =
        Cluster::start(ClusterSetup { wrappers, ..ClusterSetup::new(&quire_binary()?, folder, 3) }).await?;
    let client = Client::connect_with(cluster.profile()?).await?;
    Ok((cluster, client))
}

fn run_quire(home: &Path, server: &S3Server, args: &[&str], code: i32) -> Result<Vec<u8>> {
    let mut command = Command::new(quire_binary()?);
    command
        .args(args)
        .envs(server.env())
        .env("HOME", home)
        .env("XDG_CONFIG_HOME", home)
        .env_remove("QUIRE_PROFILE");
    let output = command.output()?;
    ensure!(output.status.code() == Some(code), "{args:?}: {output:?}");
    Ok(output.stdout)
}

/// Commits numbered transfers until `done` reaches `end`. Each also stores the new count in the compacted topic.
async fn transfer(client: &Client, teller: &'static str, done: &Cell<u32>, end: u32) -> Result<()> {
    let mut producer = client.producer().transactional(teller).start().await?;
    for number in done.get()..end {
        let entry = |sign| Record::new(teller, format!("{sign}{}", number + 1));
        let [from, to] = [number, number + 1].map(|it| PartitionIndex(it % ACCOUNTS));
        if number % 4 == 0 {
            let transaction = producer.transaction().await?;
            transaction.send_to("ledger", from, entry("-")).await?;
            transaction.abort().await?;
        }
        let transaction = producer.transaction().await?;
        transaction.send("counts", entry("")).await?;
        transaction.send_to("ledger", from, entry("-")).await?;
        transaction.send_to("ledger", to, entry("")).await?;
        transaction.commit().await?;
        done.set(number + 1);
    }
    Ok(())
}

/// Copies the ledger exactly once. It ends only with an error.
async fn copy_ledger(client: &Client) -> Result<()> {
    let mut producer = client.producer().transactional("copier").start().await?;
    let input = client
        .consumer()
        .group("copier")
        .topics(["ledger"])
        .from(Position::Beginning)
        .commit_interval(Duration::from_millis(50));
    let copying = producer.transform(input, std::future::pending(), async |record, transaction| {
        transaction
            .enqueue("copy", Record::new(record.key.unwrap_or_default(), record.value.unwrap_or_default()))
            .await
    });
    bail!("the copier ended: {:?}", copying.await)
}

/// Returns a topic's committed keys and values, sorted.
async fn read(client: &Client, topic: &str) -> Result<Vec<(String, i64)>> {
    let consumer = client.consumer().topic(topic).isolation_level(IsolationLevel::ReadCommitted);
    let (mut consumer, mut found) =
        (consumer.from(Position::Beginning).until(Position::End).build().await?, Vec::new());
    while let Some(record) = consumer.try_next().await? {
        found.push((
            record.key_str().context("a key")?.to_owned(),
            record.value_str().context("a value")?.parse()?,
        ));
    }
    found.sort();
    Ok(found)
}

/// Checks that the ledger has both entries of exactly the counted transfers, and returns the counts.
async fn check_books(client: &Client) -> Result<[u32; 3]> {
    let counts = BTreeMap::from_iter(read(client, "counts").await?);
    let entries = counts
        .iter()
        .flat_map(|(teller, &count)| (-count..=count).map(move |amount| (teller.clone(), amount)));
    assert_eq!(read(client, "ledger").await?, Vec::from_iter(entries.filter(|(_, amount)| *amount != 0)));
    Ok(TELLERS.map(|teller| counts[teller] as u32))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs MinIO"]
async fn a_lost_cluster_is_restored_to_one_moment() -> Result<()> {
    let _alone = lock_cluster().await;
    let (server, disks, home) = (S3Server::start()?, tempfile::tempdir()?, tempfile::tempdir()?);
    let (mut cluster, client) = start_cluster(disks.path(), &server).await?;
    let admin = client.admin();
    admin.enable_archive().await?;
    let archived = |name: &str| {
        NewTopic::new(name).config("remote.storage.enable", "true").config("archive.interval.ms", "300")
    };
    admin.create_topic(archived("ledger").partitions(ACCOUNTS)).await?;
    admin.create_topic(archived("copy").partitions(2)).await?;
    admin.create_topic(archived("counts").partitions(1).config("cleanup.policy", "compact")).await?;
    admin.create_topic(NewTopic::new("scratch").partitions(1)).await?;

    let done = TELLERS.map(|_| Cell::new(0));
    let progress = || done.each_ref().map(Cell::get);
    let disaster = async {
        until("the load runs", async || {
            Ok(progress().iter().all(|count| *count >= 5) && !read(&client, "copy").await?.is_empty())
        })
        .await?;
        let safe = progress();
        let checkpoint = admin.checkpoint_archive(Duration::from_secs(60), |_| {}).await?;
        let total = progress().iter().sum::<u32>();
        until("the load goes on", async || Ok(progress().iter().sum::<u32>() >= total + 30)).await?;
        cluster.nodes_mut().iter_mut().try_for_each(|node| node.kill())?;
        anyhow::Ok((safe, checkpoint.time))
    };
    let tellers = try_join_all(
        TELLERS.iter().zip(&done).map(|(teller, done)| transfer(&client, teller, done, u32::MAX)),
    );
    let (safe, checkpoint_time) = tokio::select! {
        result = Box::pin(disaster) => result?,
        result = tellers => bail!("the tellers ended: {result:?}"),
        result = Box::pin(copy_ledger(&client)) => return result,
    };
    disks.close()?;

    let (successor, client) = start_cluster(home.path(), &server).await?;
    let quire = |args: &[&str]| run_quire(home.path(), &server, args, 0);
    quire(&["cluster", "profile", "--data", &successor.nodes()[0].data().to_string_lossy()])?;
    // The exit code reports the lost topic.
    let report = run_quire(home.path(), &server, &["archive", "restore", &server.url(), "--json"], 1)?;
    let report: Value = serde_json::from_slice(&report)?;
    assert_eq!([&report["topics"], &report["partitions"], &report["groups"]], [3, 6, 1], "{report}");
    assert_eq!(
        report["warnings"],
        json!(["topic \"scratch\" was not archived: it is lost, with its part of any transaction"])
    );
    assert!(report["cut_time"].as_i64() >= Some(checkpoint_time.0), "{report}");
    let restored = check_books(&client).await?;
    assert!(
        restored.iter().zip(safe).all(|(restored, safe)| *restored >= safe),
        "{restored:?} lacks some of {safe:?}"
    );
    assert!(!read(&client, "copy").await?.is_empty());

    let done = restored.map(Cell::new);
    try_join_all(
        TELLERS
            .iter()
            .zip(&done)
            .map(|(teller, done)| transfer(&client, teller, done, done.get() + ACCOUNTS)),
    )
    .await?;
    // A checkpoint waits for the last markers.
    client.admin().checkpoint_archive(Duration::from_secs(60), |_| {}).await?;
    assert_eq!(check_books(&client).await?, restored.map(|count| count + ACCOUNTS));
    let ledger = read(&client, "ledger").await?;
    tokio::select! {
        result = Box::pin(until("the copier catches up", async || Ok(read(&client, "copy").await?.len() >= ledger.len()))) => result?,
        result = Box::pin(copy_ledger(&client)) => return result,
    }
    assert_eq!(read(&client, "copy").await?, ledger);
    quire(&[
        "archive",
        "verify",
        &server.url(),
        "--cluster",
        &client.admin().describe_cluster().await?.cluster_id,
    ])
    .map(drop)
}
