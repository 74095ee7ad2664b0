//! Stores each record of a topic in SQLite exactly once, by keeping the offsets in the same database.
//!
//! `cargo run -p quire-client --example sqlite -- TOPIC FILE`. Start several processes with the same file, and kill any of them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quire_client::{Client, ConsumedRecord, Offset, PartitionIndex, TopicId};
use rusqlite::{Connection, OptionalExtension, TransactionBehavior, params};
use tokio::signal::unix::{SignalKind, signal};

/// Offsets are stored by topic id, because a topic that is deleted and created again starts at offset 0.
const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS events (key BLOB, value BLOB);
    CREATE TABLE IF NOT EXISTS offsets (topic TEXT, partition INTEGER, next INTEGER, PRIMARY KEY (topic, partition));";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [topic, file] = &arguments[..] else { bail!("usage: sqlite TOPIC FILE") };
    let mut interrupt = signal(SignalKind::interrupt())?;
    let database = Database::open(file)?;
    let client = Client::builder().connect().await?;

    // The partitions of a killed process wait until its session ends.
    let group = client.consumer().group("sqlite").topics([topic]).session_timeout(Duration::from_secs(6));
    let offsets = database.clone();
    let group = group.start_offsets(async move |assigned| {
        offsets
            .run(move |connection| next_offset(connection, assigned.id.topic, assigned.id.partition))
            .await
            .map(Some)
    });
    let mut consumer = group.start().await?;

    loop {
        let next = tokio::select! {
            next = consumer.next_batch(500) => next,
            _ = interrupt.recv() => return Ok(consumer.leave().await?),
        };
        match next {
            Ok(batch) => {
                let topic = consumer.assignment().first().context("a batch has a partition")?.id.topic;
                database.run(move |connection| store(connection, topic, &batch)).await?;
            }
            Err(error) if error.is_fatal() => return Err(error.into()),
            Err(error) => eprintln!("{error}"),
        }
    }
}

/// Stores the records and their offsets in one transaction.
fn store(connection: &mut Connection, topic: TopicId, batch: &[ConsumedRecord]) -> Result<()> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    for record in batch {
        // A member that stalls is fenced with a batch in hand, so two members can try to store the same record.
        if next_offset(&transaction, topic, record.partition)? > record.offset {
            continue;
        }

        let next = i64::try_from(record.offset.0 + 1)?;
        transaction
            .execute("INSERT INTO events VALUES (?, ?)", [record.key.as_deref(), record.value.as_deref()])?;
        transaction.execute(
            "REPLACE INTO offsets VALUES (?, ?, ?)",
            params![topic.to_string(), record.partition.0, next],
        )?;
    }
    Ok(transaction.commit()?)
}

fn next_offset(connection: &Connection, topic: TopicId, partition: PartitionIndex) -> Result<Offset> {
    let query = "SELECT next FROM offsets WHERE topic = ? AND partition = ?";
    let next: Option<i64> =
        connection.query_row(query, params![topic.to_string(), partition.0], |row| row.get(0)).optional()?;
    // A database without a row has none of the partition's records, whatever the group has committed.
    Ok(Offset(next.unwrap_or(0).try_into()?))
}

/// A connection whose blocking calls run outside the runtime's threads.
#[derive(Clone)]
struct Database(Arc<Mutex<Connection>>);

impl Database {
    fn open(file: &str) -> Result<Database> {
        let connection = Connection::open(file)?;
        connection.busy_timeout(Duration::from_secs(60))?;
        connection.execute_batch(SCHEMA)?;
        Ok(Database(Arc::new(Mutex::new(connection))))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let connection = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || work(&mut connection.lock().expect("no call has panicked")))
            .await?
    }
}
