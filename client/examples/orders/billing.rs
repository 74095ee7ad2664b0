//! Keeps an invoice for each order. The pool can repeat an event after a crash, so the invoice stores the version that it includes.

use std::time::Duration;

use quire_client::{
    Attempt, Client, Condition, HandlerError, PoolError, Position, Producer, Record, WorkerPool,
};

use crate::events::{Change, Event, INVOICES, Invoice, ORDERS};

/// Joins the group `billing`. Events that cannot be billed go to the topic `dlq.billing`.
pub async fn start_pool(client: &Client) -> Result<WorkerPool, PoolError> {
    let group = client.consumer().group("billing").topics([ORDERS]).from(Position::Beginning);
    // Another member takes over this long after a crash.
    let pool = group.session_timeout(Duration::from_secs(6)).workers(32);
    let (client, producer) = (client.clone(), client.producer().build());
    pool.start(async move |record| bill_event(&client, &producer, &record).await).await
}

/// Adds one event to its order's invoice. Errors from `?` are retried.
async fn bill_event(client: &Client, producer: &Producer, record: &Attempt) -> Result<(), HandlerError> {
    let id = record.key_str().ok_or_else(|| HandlerError::dead("the event has no order id"))?;
    let event: Event = record.json().map_err(HandlerError::dead)?;
    let stored = client.latest(INVOICES, id).await?;
    let mut invoice: Invoice = stored.as_ref().map(|stored| stored.json()).transpose()?.unwrap_or_default();
    if event.version <= invoice.version {
        return Ok(());
    }
    if event.version != invoice.version + 1 {
        return Err(HandlerError::dead(format!("event {} follows event {}", event.version, invoice.version)));
    }
    invoice.version = event.version;
    match event.change {
        Change::ItemAdded { cents } => invoice.cents += cents,
        Change::CheckedOut => invoice.is_final = true,
    }
    // The condition rejects the write of a member that was paused and has lost the partition meanwhile.
    let unchanged = Condition::last_offset(id, stored.map(|stored| stored.offset));
    producer.send_if(INVOICES, [Record::json(id.to_owned(), &invoice)?], unchanged).await?;
    Ok(())
}
