//! `client/examples/sqlite.rs` as real processes that join, leave, stall and are killed under traffic.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_client::{Client, Record};
use quire_testing::TestBroker;
use rusqlite::Connection;
use rustix::process::Signal;

use crate::service_process::ServiceProcess;
use crate::support::until;

#[tokio::test]
async fn each_record_is_stored_once_through_kills_rebalances_and_a_restored_database() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let checked = store_under_faults(folder.path()).await;
    checked.with_context(|| std::fs::read_to_string(folder.path().join("service.err")).unwrap_or_default())
}

async fn store_under_faults(folder: &Path) -> Result<()> {
    let broker = TestBroker::with_topic("orders", 6).await;
    broker.profile().save(&folder.join("profile.toml"))?;
    let file = folder.join("orders.db");
    let backup = folder.join("backup.db");
    let start =
        || ServiceProcess::start(env!("CARGO_BIN_EXE_sqlite"), folder, &["orders", &file.to_string_lossy()]);
    let mut traffic = Traffic { client: broker.client(), sent: 0 };

    let first = start()?;
    traffic.run_until_members(1).await?;
    let killed = start()?;
    let stalled = start()?;
    traffic.run_until_members(3).await?;
    let database = open(&file)?;
    database.execute("VACUUM INTO ?", [backup.to_string_lossy()])?;

    // The lock makes the members wait with a batch in hand.
    database.execute_batch("BEGIN EXCLUSIVE")?;
    traffic.send().await?;
    traffic.send().await?;
    stalled.signal(Signal::STOP)?;
    database.execute_batch("ROLLBACK")?;
    drop((killed, database));
    traffic.run_until_members(1).await?;
    stalled.signal(Signal::CONT)?;
    traffic.run_until_members(2).await?;

    first.signal(Signal::INT)?;
    traffic.run_until_members(1).await?;
    first.wait_for_success().await?;
    check_each_record_once(&file, traffic.sent).await?;
    stalled.signal(Signal::INT)?;
    stalled.wait_for_success().await?;

    // The group's offsets are now ahead of the database's.
    std::fs::rename(backup, &file)?;
    let _member = start()?;
    check_each_record_once(&file, traffic.sent).await
}

struct Traffic<'a> {
    client: &'a Client,
    sent: u32,
}

impl Traffic<'_> {
    async fn send(&mut self) -> Result<()> {
        let producer = self.client.producer().build();
        for _ in 0..20 {
            drop(producer.enqueue("orders", Record::new(self.sent.to_string(), "paid")).await?);
            self.sent += 1;
        }
        Ok(producer.close().await?)
    }

    async fn run_until_members(&mut self, count: usize) -> Result<()> {
        until(&format!("{count} members have partitions"), async || {
            self.send().await?;
            let Ok(group) = self.client.admin().describe_group("sqlite").await else { return Ok(false) };
            Ok(group.members.len() == count && group.members.iter().all(|member| !member.assigned.is_empty()))
        })
        .await
    }
}

fn open(file: &Path) -> Result<Connection> {
    let database = Connection::open(file)?;
    database.busy_timeout(Duration::from_secs(60))?;
    Ok(database)
}

async fn check_each_record_once(file: &Path, sent: u32) -> Result<()> {
    let database = open(file)?;
    let count = |what| {
        database.query_row(&format!("SELECT count({what}) FROM events"), [], |row| row.get::<_, u32>(0))
    };
    until("all records are stored", async || Ok(count("DISTINCT key")? == sent)).await?;
    ensure!(count("*")? == sent, "{} rows hold {sent} records", count("*")?);
    Ok(())
}
