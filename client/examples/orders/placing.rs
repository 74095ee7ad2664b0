//! Appends the events of orders. Writers may race on an order, because each append names the last event that it has read.

use futures_util::{StreamExt, TryStreamExt, stream};
use quire_client::{Client, Condition, Producer, Record};

use crate::events::{Change, Event, ORDERS};

const ITEMS_PER_ORDER: u32 = 4;
const CONCURRENT_ORDERS: usize = 8;

/// Completes the orders `order-0` to `order-<count - 1>`, also those that another writer has started.
pub async fn place_orders(client: &Client, count: u64) -> anyhow::Result<()> {
    let producer = client.producer().build();
    let orders = stream::iter(0..count).map(Ok);
    orders
        .try_for_each_concurrent(CONCURRENT_ORDERS, |number| complete_order(client, &producer, number))
        .await?;
    let stats = producer.stats();
    println!("{count} orders are checked out; this writer appended {} events", stats.sent);
    Ok(())
}

/// Reads, decides and appends until the order is checked out.
async fn complete_order(client: &Client, producer: &Producer, number: u64) -> anyhow::Result<()> {
    let id = format!("order-{number}");
    loop {
        let history = client.history(ORDERS, &id).await?;
        let events = history.iter().map(|record| record.json()).collect::<Result<Vec<Event>, _>>()?;
        let Some(event) = next_event(number, &events) else { return Ok(()) };
        let record = Record::json(id.clone(), &event)?.with_header("content-type", "application/json");
        let unchanged = Condition::last_offset(&id, history.last().map(|record| record.offset));
        match producer.send_if(ORDERS, [record], unchanged).await {
            // The next read shows which event was appended.
            Err(error) if error.is_conflict() || error.is_outcome_unknown() => {}
            sent => _ = sent?,
        }
    }
}

/// Plays the customer: adds items, and then checks out. Returns `None` for an order that is checked out.
pub fn next_event(order_number: u64, events: &[Event]) -> Option<Event> {
    let version = events.last().map_or(1, |last| last.version + 1);
    let change = match events.last() {
        Some(Event { change: Change::CheckedOut, .. }) => return None,
        _ if version > ITEMS_PER_ORDER => Change::CheckedOut,
        _ => Change::ItemAdded { cents: 100 * u64::from(version) + order_number },
    };
    Some(Event { version, change })
}
