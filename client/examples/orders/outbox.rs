//! A transactional outbox. The shop writes an order's events into its own database, and a relay sends them to Quire.
//!
//! The relay deletes a row after it has sent it, so a relay that is killed in between sends the row again. `send_once` stores it once.

use std::path::Path;

use futures_util::future::try_join_all;
use quire_client::{Client, Producer, Record, SendError};
use rusqlite::{Connection, params};

use crate::events::ORDERS;
use crate::placing::next_event;

const CONCURRENT_ORDERS: u32 = 64;

/// One event that is not known to be in Quire.
struct Row {
    order: String,
    version: u32,
    event: Vec<u8>,
}

/// Writes the events of the orders `order-0` to `order-<count - 1>` into the outbox.
/// A shop changes its other tables in the same transaction.
pub fn accept_orders(database: &Path, count: u64) -> anyhow::Result<()> {
    let mut database = open(database)?;
    let transaction = database.transaction()?;
    for number in 0..count {
        let (order, mut events) = (format!("order-{number}"), Vec::new());
        while let Some(event) = next_event(number, &events) {
            let json = Record::json(order.clone(), &event)?.value;
            transaction.execute(
                "INSERT OR IGNORE INTO outbox VALUES (?1, ?2, ?3)",
                params![order, event.version, json.as_deref()],
            )?;
            events.push(event);
        }
    }
    Ok(transaction.commit()?)
}

/// Sends the outbox until it is empty.
pub async fn relay(client: &Client, database: &Path) -> anyhow::Result<()> {
    let (mut database, producer) = (open(database)?, client.producer().build());
    loop {
        let rows = oldest_rows(&database)?;
        if rows.is_empty() {
            println!("the outbox is empty; this relay appended {} events", producer.stats().sent);
            return Ok(());
        }
        try_join_all(rows.iter().map(|row| send_row(&producer, row))).await?;

        let transaction = database.transaction()?;
        for row in rows {
            transaction.execute(
                "DELETE FROM outbox WHERE order_id = ?1 AND version = ?2",
                params![row.order, row.version],
            )?;
        }
        transaction.commit()?;
    }
}

fn open(path: &Path) -> rusqlite::Result<Connection> {
    let database = Connection::open(path)?;
    database.execute_batch(
        "CREATE TABLE IF NOT EXISTS outbox (
             order_id TEXT, version INTEGER, event BLOB, PRIMARY KEY (order_id, version)
         )",
    )?;
    Ok(database)
}

/// Returns only the oldest event of an order, so that a later one cannot overtake a failed send.
fn oldest_rows(database: &Connection) -> rusqlite::Result<Vec<Row>> {
    let mut select =
        database.prepare("SELECT order_id, min(version), event FROM outbox GROUP BY order_id LIMIT ?1")?;
    let rows = select.query_map([CONCURRENT_ORDERS], |row| {
        Ok(Row { order: row.get(0)?, version: row.get(1)?, event: row.get(2)? })
    })?;
    rows.collect()
}

/// Repeats the send until the event is stored. Whether a failed call has stored it does not matter.
async fn send_row(producer: &Producer, row: &Row) -> Result<(), SendError> {
    let id = format!("{}/{}", row.order, row.version);
    let record =
        Record::new(row.order.clone(), row.event.clone()).with_header("content-type", "application/json");
    loop {
        match producer.send_once(ORDERS, &id, record.clone()).await {
            Err(error) if error.is_retriable() => eprintln!("{id}: {error}"),
            sent => return sent.map(drop),
        }
    }
}
