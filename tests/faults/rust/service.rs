//! A service with the client crate and its defaults, for the operator's test.
//!
//! `tests/faults/operating/service.py` describes the lines that it reads and prints.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use quire_client::{Client, Producer, Record};
use tokio::sync::Notify;

struct Member {
    name: String,
    group: String,
    topic: String,
    handled: Notify,
    stop: Notify,
}

pub fn run() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::builder().wait_for_broker(Duration::from_secs(90)).connect())?;
    let _entered = runtime.enter();
    let producer = client.producer().build();
    let mut members = HashMap::new();

    for line in std::io::stdin().lines() {
        let line = line?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["send", topic, key, value] => {
                let record = Record::new(key.to_owned(), value.to_owned());
                tokio::spawn(send(producer.clone(), topic.to_owned(), record, value.to_owned()));
            }
            ["start", name, group, topic, _protocol] => {
                let member = Arc::new(Member {
                    name: name.to_owned(),
                    group: group.to_owned(),
                    topic: topic.to_owned(),
                    handled: Notify::new(),
                    stop: Notify::new(),
                });
                members.insert(name.to_owned(), Arc::clone(&member));
                tokio::spawn(member.run(client.clone()));
            }
            ["handled", name] => members[name].handled.notify_one(),
            ["stop", name] => members[name].stop.notify_one(),
            _ => bail!("unknown line: {line}"),
        }
    }
    Ok(())
}

async fn send(producer: Producer, topic: String, record: Record, value: String) {
    match producer.send(&topic, record).await {
        Ok(written) => println!("acknowledged {value} {} {}", written.partition, written.offset),
        Err(error) => println!("failed {value} {error}"),
    }
}

impl Member {
    async fn run(self: Arc<Self>, client: Client) {
        match self.consume(&client).await {
            Ok(()) => println!("ended {}", self.name),
            Err(error) => println!("ended {} {error:#}", self.name),
        }
    }

    /// The loop of the README.
    async fn consume(&self, client: &Client) -> Result<()> {
        let builder = client.consumer().group(&self.group).topics([&self.topic]);
        let mut consumer = builder.start().await.context("cannot start")?;
        loop {
            let next = tokio::select! {
                next = consumer.next() => next,
                () = self.stop.notified() => break,
            };
            match next {
                Ok(record) => {
                    let value = record.value_str().unwrap_or_default();
                    println!("received {} {value} {} {}", self.name, record.partition, record.offset);
                    self.handled.notified().await;
                }
                Err(error) if error.is_fatal() => return Err(error.into()),
                Err(error) => println!("warning {} {error}", self.name),
            }
        }
        consumer.leave().await?;
        Ok(())
    }
}
