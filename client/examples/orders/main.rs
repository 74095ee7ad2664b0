//! An order service. Any number of each command can run at once, and any of them can be killed.
//!
//! With a broker running (`quire dev`):
//! ```text
//! cargo run -p quire-client --features json --example orders -- place 100
//! cargo run -p quire-client --features json --example orders -- bill
//! quire get invoices order-7
//! ```
//! In place of `place 100`, `accept shop.db 100` writes the orders into an outbox in SQLite, and `relay shop.db` sends them.

mod billing;
mod events;
mod outbox;
mod placing;

use std::time::Duration;

use anyhow::{Context, bail};
use quire_client::{Client, ErrorCode, NewTopic};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["place", count] => {
            let count = count.parse().context("COUNT is the number of orders")?;
            placing::place_orders(&connect().await?, count).await
        }
        ["accept", database, count] => {
            outbox::accept_orders(database.as_ref(), count.parse().context("COUNT is the number of orders")?)
        }
        ["relay", database] => outbox::relay(&connect().await?, database.as_ref()).await,
        ["bill"] => {
            let mut terminate = signal(SignalKind::terminate())?;
            let pool = billing::start_pool(&connect().await?).await?;
            let shutdown = async {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = tokio::signal::ctrl_c() => {}
                }
            };
            let stats = pool.run_until(shutdown).await?;
            println!(
                "{} events billed, {} retries, {} dead letters",
                stats.processed, stats.retried, stats.dead
            );
            Ok(())
        }
        _ => bail!(
            "usage: orders place COUNT | orders accept DATABASE COUNT | orders relay DATABASE | orders bill"
        ),
    }
}

/// Connects with the profile that `QUIRE_PROFILE` names, or the default one. The broker may start later than the service.
async fn connect() -> anyhow::Result<Client> {
    let client = Client::builder().wait_for_broker(Duration::from_secs(60)).connect().await?;
    create_topics(&client).await?;
    Ok(client)
}

/// Creates both topics unless they exist. They are read by key, and keep their records forever.
async fn create_topics(client: &Client) -> anyhow::Result<()> {
    for name in [events::ORDERS, events::INVOICES] {
        let topic = NewTopic::with_defaults(name).config("key.index.enable", "true");
        while let Err(error) = client.admin().create_topic(topic.clone()).await {
            match error.code() {
                Some(ErrorCode::TopicAlreadyExists) => break,
                _ if error.is_retriable() => tokio::time::sleep(Duration::from_millis(200)).await,
                _ => return Err(error.into()),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quire_client::{DeadLetter, Position, Record};
    use quire_testing::TestBroker;

    use super::events::{INVOICES, Invoice, ORDERS};
    use super::*;

    #[tokio::test]
    async fn racing_writers_place_one_order_and_a_malformed_event_becomes_a_dead_letter() -> anyhow::Result<()>
    {
        let broker = TestBroker::start().await;
        let client = broker.client();
        create_topics(client).await?;
        tokio::try_join!(placing::place_orders(client, 1), placing::place_orders(client, 1))?;
        assert_eq!(client.history(ORDERS, "order-0").await?.len(), 5);

        // The same key, so this event is handled after the other five.
        client.producer().build().send(ORDERS, Record::new("order-0", "not JSON")).await?;
        let pool = billing::start_pool(client).await?;
        // The brokers create the topic for the first letter, and a group's member waits for that.
        let mut letters =
            client.consumer().from(Position::Beginning).group("repair").topics(["dlq.billing"]).build()?;
        let letter = letters
            .try_next()
            .await?
            .and_then(|letter| DeadLetter::parse(&letter))
            .context("a dead letter")?;
        assert_eq!((letter.offset.0, letter.attempts), (5, 1));

        let invoice: Invoice = client.latest(INVOICES, "order-0").await?.context("an invoice")?.json()?;
        assert_eq!(invoice, Invoice { version: 5, cents: 1_000, is_final: true });
        pool.shutdown().await?;
        Ok(())
    }
}
