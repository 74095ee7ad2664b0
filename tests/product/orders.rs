//! The order service of `client/examples/orders` as real processes, while its writers, its members and the brokers are killed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quire_client::{BrokerId, Client, ConsumedRecord, NewTopic, Position};
use quire_tests::chaos::rounds;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::service_process::ServiceProcess;
use crate::support::{start_three, until, wait_in_sync};

const PROGRAM: &str = env!("CARGO_BIN_EXE_orders");
const EVENTS_PER_ORDER: u64 = 5;
const ORDERS_PER_ROUND: u64 = 150;

async fn read_topic(client: &Client, topic: &str) -> Result<Vec<ConsumedRecord>> {
    let consumer = client.consumer().topic(topic).from(Position::Beginning).until(Position::End);
    let (mut consumer, mut records) = (consumer.build().await?, Vec::new());
    while let Some(record) = consumer.try_next().await? {
        records.push(record);
    }
    Ok(records)
}

/// Waits until the topic has at least this many records.
async fn wait_for_records(client: &Client, topic: &str, count: u64) -> Result<()> {
    let has_enough = async || Ok(read_topic(client, topic).await?.len() as u64 >= count);
    until(&format!("{topic} has {count} records"), has_enough).await
}

/// Reads the topic by a scan, so that the check does not depend on the key index.
async fn values_by_key(client: &Client, topic: &str) -> Result<BTreeMap<String, Vec<Value>>> {
    let mut values = BTreeMap::<_, Vec<_>>::new();
    for record in read_topic(client, topic).await? {
        values.entry(record.key_str().context("a key")?.to_owned()).or_default().push(record.json()?);
    }
    Ok(values)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_order_is_billed_once_and_in_order_while_members_and_brokers_are_killed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let checked = bill_under_faults(folder.path()).await;
    checked.with_context(|| std::fs::read_to_string(folder.path().join("service.err")).unwrap_or_default())
}

async fn bill_under_faults(folder: &Path) -> Result<()> {
    let (mut cluster, client) = start_three(folder).await?;
    for name in ["orders", "invoices"] {
        let topic = NewTopic::new(name).partitions(6).replicas(3).config("key.index.enable", "true");
        client.admin().create_topic(topic).await?;
    }
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.address().to_string()).collect();
    cluster.profile()?.at(format!("quire://{}", addresses.join(","))).save(&folder.join("profile.toml"))?;

    let start_member = || ServiceProcess::start(PROGRAM, folder, &["bill"]);
    let mut members = vec![start_member()?, start_member()?];
    let rounds = u64::from(rounds(3, 30));
    for round in 0..rounds {
        // Three writers race on the same orders. The faults strike while the round's events are written and billed.
        let count = ((round + 1) * ORDERS_PER_ROUND).to_string();
        let start_writer = || ServiceProcess::start(PROGRAM, folder, &["place", &count]);
        let [killed_writer, writers @ ..] = [start_writer()?, start_writer()?, start_writer()?];
        wait_for_records(&client, "invoices", round * ORDERS_PER_ROUND * EVENTS_PER_ORDER + 20).await?;
        let broker = cluster.node(BrokerId(1 + round as u32 % 3)).context("a broker")?;
        broker.kill()?;
        drop((killed_writer, members.remove(0)));
        members.push(start_member()?);
        for writer in writers {
            writer.wait_for_success().await?;
        }
        broker.start()?;
        broker.wait_ready().await?;
        for topic in ["orders", "invoices"] {
            wait_in_sync(&client, topic).await?;
        }
    }

    let orders = rounds * ORDERS_PER_ROUND;
    wait_for_records(&client, "invoices", orders * EVENTS_PER_ORDER).await?;
    for member in members {
        member.signal(Signal::TERM)?;
        member.wait_for_success().await?;
    }
    // The service turns an event that arrives out of order into a dead letter.
    let topics = client.admin().list_topics().await?;
    ensure!(
        topics.iter().all(|topic| topic.name != "dlq.billing"),
        "{:?}",
        read_topic(&client, "dlq.billing").await?
    );
    for topic in ["orders", "invoices"] {
        let values = values_by_key(&client, topic).await?;
        ensure!(values.len() as u64 == orders, "{topic} has {} keys", values.len());
        for number in 0..orders {
            let values = values.get(&format!("order-{number}")).context("an order")?;
            let has_each_version_once = values.iter().map(|value| &value["version"]).eq(&[1, 2, 3, 4, 5]);
            ensure!(has_each_version_once, "{topic}, order {number}: {values:?}");
            let invoice = json!({"version": 5, "cents": 1_000 + 4 * number, "is_final": true});
            ensure!(topic == "orders" || values.last() == Some(&invoice), "order {number}: {values:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_outbox_stores_each_event_once_and_in_order_while_its_relay_is_killed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let checked = relay_under_kills(folder.path()).await;
    checked.with_context(|| std::fs::read_to_string(folder.path().join("service.err")).unwrap_or_default())
}

async fn relay_under_kills(folder: &Path) -> Result<()> {
    const ORDERS: u64 = 640;
    let broker = quire_testing::TestBroker::start().await;
    broker.create_topic(NewTopic::new("orders").partitions(3).config("key.index.enable", "true")).await;
    broker.profile().save(&folder.join("profile.toml"))?;
    let (client, path) = (broker.client(), folder.join("shop.db"));
    let database = path.to_str().context("a path in UTF-8")?;
    ServiceProcess::start(PROGRAM, folder, &["accept", database, &ORDERS.to_string()])?
        .wait_for_success()
        .await?;
    let start_relay = || ServiceProcess::start(PROGRAM, folder, &["relay", database]);

    // While the test holds the write lock, a relay sends its first rows and cannot delete them. The kill strikes in between.
    let lock = rusqlite::Connection::open(&path)?;
    lock.execute_batch("BEGIN IMMEDIATE")?;
    let relay = start_relay()?;
    wait_for_records(client, "orders", 1).await?;
    drop((relay, lock));

    // These kills strike anywhere.
    for round in 1..=4 {
        let _relay = start_relay()?;
        wait_for_records(client, "orders", round * ORDERS).await?;
    }
    start_relay()?.wait_for_success().await?;

    let values = values_by_key(client, "orders").await?;
    ensure!(values.len() as u64 == ORDERS, "the topic has {} keys", values.len());
    for (order, events) in values {
        ensure!(events.iter().map(|event| &event["version"]).eq(&[1, 2, 3, 4, 5]), "{order}: {events:?}");
    }
    Ok(())
}
