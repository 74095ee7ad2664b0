//! Producers that send numbered records across broker restarts, and the check of their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_checker::checks::Checker;
use quire_checker::history::{Action, Kind, Operation, Phase, Process, Read, SendDetails, Value};
use quire_client::{Client, Offset, PartitionIndex, Position, Record};
use quire_protocol::{TopicId, TopicPartition};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The producers' topic. The caller creates it.
pub const TOPIC: &str = "numbered";
/// Records a producer keeps unacknowledged.
const IN_FLIGHT_RECORDS: usize = 200;
const ACK_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that a producer shares with its test.
#[derive(Debug, Default)]
pub struct ProducerControl {
    /// Stops the producer.
    pub stop: AtomicBool,
    /// Records acknowledged so far.
    pub acknowledged: watch::Sender<u64>,
}

impl ProducerControl {
    /// Starts a producer for each partition. All of them count in the returned load.
    pub fn start(
        client: &Client,
        partitions: u32,
    ) -> (Arc<ProducerControl>, Vec<JoinHandle<Result<SendLog>>>) {
        let load = Arc::new(ProducerControl::default());
        let start = |partition| tokio::spawn(produce(client.clone(), partition, Arc::clone(&load)));
        let producers = (0..partitions).map(start).collect();
        (load, producers)
    }

    /// Waits for `more` acknowledgements.
    ///
    /// # Errors
    /// On a timeout.
    pub async fn wait_for(&self, more: u64) -> Result<()> {
        let mut acknowledged = self.acknowledged.subscribe();
        let enough = *acknowledged.borrow() + more;
        let waited = timeout(ACK_WAIT_TIMEOUT, acknowledged.wait_for(|count| *count >= enough)).await;
        waited.context("nothing is acknowledged any more")??;
        Ok(())
    }
}

/// A producer's sent and acknowledged records.
#[derive(Debug, Default)]
pub struct SendLog {
    /// Records sent.
    pub sent: u64,
    /// Each record acknowledged, and its offset, in order of sending.
    pub acknowledged: Vec<(u64, Offset)>,
}

/// One producer for each partition of the topic.
#[derive(Debug)]
pub struct Producers {
    loads: Vec<Arc<ProducerControl>>,
    tasks: Vec<JoinHandle<Result<SendLog>>>,
}

impl Producers {
    /// Starts the producers.
    pub fn start(client: &Client, partitions: u32) -> Producers {
        let loads: Vec<Arc<ProducerControl>> = (0..partitions).map(|_| Arc::default()).collect();
        let start = |(partition, load)| tokio::spawn(produce(client.clone(), partition, load));
        let tasks = (0..partitions).zip(loads.iter().cloned()).map(start).collect();
        Producers { loads, tasks }
    }

    /// Waits for `more` acknowledgements on each partition.
    ///
    /// # Errors
    /// On a timeout.
    pub async fn wait_for_acks(&self, more: u64) -> Result<()> {
        for load in &self.loads {
            load.wait_for(more).await?;
        }
        Ok(())
    }

    /// How many records of each partition are acknowledged.
    pub fn acked_counts(&self) -> Vec<u64> {
        self.loads.iter().map(|load| *load.acknowledged.borrow()).collect()
    }

    /// Stops the producers, and returns their results.
    ///
    /// # Errors
    /// If one failed.
    pub async fn stop(self) -> Result<Vec<SendLog>> {
        self.loads.iter().for_each(|load| load.stop.store(true, Ordering::Relaxed));
        let mut accounts = Vec::new();
        for task in self.tasks {
            accounts.push(task.await??);
        }
        Ok(accounts)
    }
}

fn record_value(partition: u32, counter: u64) -> String {
    // Lengths vary so that batches end anywhere in a page.
    format!("{partition}:{counter}:{}", "x".repeat((counter % 700) as usize))
}

fn parse_value(value: &[u8]) -> Result<(u32, u64)> {
    let text = std::str::from_utf8(value)?;
    let mut fields = text.splitn(3, ':');
    let mut number = || fields.next().context("a field is missing")?.parse::<u64>().context("not a number");
    Ok((number()? as u32, number()?))
}

/// Sends records until [`ProducerControl::stop`] is set.
///
/// # Errors
/// If a record is not delivered in time.
pub async fn produce(client: Client, partition: u32, load: Arc<ProducerControl>) -> Result<SendLog> {
    let producer = client.producer().delivery_timeout(Duration::from_secs(60)).build();
    let mut account = SendLog::default();
    let mut in_flight = std::collections::VecDeque::new();
    while !load.stop.load(Ordering::Relaxed) {
        while in_flight.len() < IN_FLIGHT_RECORDS {
            let counter = account.sent;
            let record = Record { value: Some(record_value(partition, counter).into()), ..Record::default() };
            let delivery = producer.enqueue_to(TOPIC, PartitionIndex(partition), record).await?;
            in_flight.push_back((counter, delivery));
            account.sent += 1;
        }
        if let Some((counter, delivery)) = in_flight.pop_front() {
            account.acknowledged.push((counter, delivery.await?.offset));
            load.acknowledged.send_modify(|count| *count += 1);
        }
    }
    for (counter, delivery) in in_flight {
        account.acknowledged.push((counter, delivery.await?.offset));
    }
    Ok(account)
}

/// Reads a whole partition.
///
/// # Errors
/// If reading fails, or a record was never sent.
pub async fn read_partition(client: &Client, partition: u32) -> Result<BTreeMap<Offset, u64>> {
    let consumer = client.consumer().topic(TOPIC).partitions([PartitionIndex(partition)]);
    let mut consumer = consumer.from(Position::Beginning).until(Position::End).build().await?;
    let mut found = BTreeMap::new();
    while let Some(record) = consumer.next().await {
        let record = record?;
        let (of_partition, counter) =
            parse_value(&record.value.context("a record without a value was never sent")?)?;
        ensure!(
            of_partition == partition,
            "partition {partition} holds a record of partition {of_partition}"
        );
        ensure!(found.insert(record.offset, counter).is_none(), "offset {} was read twice", record.offset);
    }
    Ok(found)
}

/// Gives the checker the history of one partition: its producer's sends, and then a read of the whole log.
///
/// # Errors
/// The checker's report, if it has a violation.
pub fn check_acked_records(partition: u32, account: &SendLog, found: &BTreeMap<Offset, u64>) -> Result<()> {
    let producer = partition;
    let partition = TopicPartition { topic: TopicId([0; 16]), partition: PartitionIndex(partition) };
    let send = |counter, offset, details| Action::Send {
        partition,
        value: Value { producer, counter },
        offset,
        epoch: None,
        details,
    };
    let (mut checker, mut index) = (Checker::default(), 0);
    let mut observe = |kind, action| {
        checker.observe(&Operation { index, time: Duration::ZERO, process: Process(producer), kind, action });
        index += 1;
    };

    // A lost response may duplicate a record. The first copies are still in order.
    let details = SendDetails { is_ordered: true, may_repeat: true, ..SendDetails::PLAIN };
    for counter in 0..account.sent {
        observe(Kind::Invoke, send(counter, None, details));
    }
    for (counter, offset) in &account.acknowledged {
        observe(Kind::Ok, send(*counter, Some(*offset), SendDetails::PLAIN));
    }
    // No record is stored before its predecessors, so the last stored record confirms them all.
    let acknowledged_end = account.acknowledged.last().map_or(0, |(counter, _)| counter + 1);
    let last_stored = found.values().copied().max().unwrap_or(0);
    for counter in acknowledged_end..last_stored.min(account.sent) {
        observe(Kind::Ok, send(counter, None, SendDetails::PLAIN));
    }

    let records = found.iter().map(|(&offset, &counter)| Read { offset, value: Value { producer, counter } });
    observe(Kind::Ok, Action::Seek { partition, offset: Offset::ZERO });
    observe(Kind::Ok, Action::Poll { partition, phase: Phase::Final, records: records.collect() });

    let verdict = checker.finish();
    ensure!(verdict.is_clean(), "{verdict}");
    Ok(())
}
