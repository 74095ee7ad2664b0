//! Stops a broker of `quire dev` while a producer writes, and then reads back every acknowledged record.

mod tally;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use maud::{ToHtml, html};
use quire_client::{BrokerId, Client, NewTopic, PartitionIndex, Position, Producer, Record};
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::scratch;
use quire_command::time;
use quire_protocol::sync::lock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::local;
use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::jobs::Job;
use crate::view::Section;
use tally::{NumberedRecord, Tally};

const REPLICAS: u32 = 3;
const PARTITIONS_PER_BROKER: u32 = 2;
/// How long the producer writes before the stop, and again after it.
const LOAD_TIME: Duration = Duration::from_secs(2);
/// Each round writes this many records and waits for their acknowledgements.
const RECORDS_PER_ROUND: u64 = 50;
const ROUND_INTERVAL: Duration = Duration::from_millis(25);
const SHOW_INTERVAL: Duration = Duration::from_millis(250);
/// How long a record may wait for its acknowledgement, and a read for a leader.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub struct StopUnderLoad {
    pub broker: u32,
}

struct Run {
    context: Arc<Context>,
    job: Arc<Job>,
    broker: BrokerId,
    topic: String,
    partitions: u32,
}

impl Change for StopUnderLoad {
    const PATH: &'static str = "/changes/stop-broker-under-load";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let partitions = plan_partitions(context, BrokerId(self.broker)).await?;
        let warnings = local::stop_warnings(context).await?;
        let effect = html! {
            ol.steps {
                li {
                    "Creates a topic with " (partitions) " partitions and " (REPLICAS)
                    " replicas, and writes numbered records with the default acknowledgements."
                }
                li { "Stops broker " (self.broker) " meanwhile. It shuts down cleanly, as on SIGTERM, and hands over its leaderships." }
                li { "Reads back every acknowledged record from the other brokers, and purges the topic. The broker stays stopped." }
            }
            (warnings)
            p.label { "A harder test on the command line: it kills leaders with kill -9, in a cluster of its own" }
            (CommandLine::new(&ClusterChoice::default(), "drill"))
        };
        let title = format!("Stop broker {} under load?", self.broker);
        Ok(Preview { title, effect, command: None, confirmation: Confirmation::Normal("Write and stop") })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let (broker, shared) = (BrokerId(self.broker), context.clone());
        let (partitions, topic) =
            (plan_partitions(context, broker).await?, format!("stop-under-load-{}", time::now().0));
        let work = move |job| Run { context: shared, job, broker, topic, partitions }.in_own_topic();
        context.jobs.start(Section::Cluster, format!("Stop broker {broker} under load"), work)
    }
}

/// Returns enough partitions that every broker leads some, if the broker may stop.
async fn plan_partitions(context: &Context, broker: BrokerId) -> Result<u32, Failure> {
    let status = local::check_stop(context, broker).await?;
    match status.brokers.len().saturating_sub(status.unasked.len()) as u32 {
        running @ REPLICAS.. => Ok(running * PARTITIONS_PER_BROKER),
        _ => Err(Failure::failed(format!("this test needs {REPLICAS} running brokers"))
            .hint("start the stopped ones, or run: quire dev --brokers 3")),
    }
}

impl Run {
    async fn in_own_topic(self) -> Result<String, Failure> {
        let admin = self.context.client.admin();
        self.job.report(format!("Creating the topic {}", self.topic), None);
        let scratch_topics = &self.context.options.scratch_topics;
        lock(scratch_topics).push(self.topic.clone());
        admin.create_topic(NewTopic::new(&self.topic).partitions(self.partitions).replicas(REPLICAS)).await?;
        let result = self.write_and_verify().await;
        match (scratch::purge_topic(&self.context.client, &self.topic).await, result) {
            (Ok(()), result) => {
                lock(scratch_topics).retain(|topic| *topic != self.topic);
                result
            }
            (Err(error), result) => {
                let left = format!("The topic {} could not be purged: {error}", self.topic);
                result.map(|verdict| format!("{verdict} {left}")).map_err(|failure| failure.hint(left))
            }
        }
    }

    async fn write_and_verify(&self) -> Result<String, Failure> {
        let producer = self.context.client.producer().delivery_timeout(RETRY_TIME_MAX).build();
        let first_leaders = self.leaders().await;
        let tally = watch::Sender::new(Tally { first_leaders, ..Tally::default() });
        let is_finished = AtomicBool::new(false);
        let stop = async {
            let stopped = self.stop_broker().await;
            is_finished.store(true, Ordering::Relaxed);
            stopped
        };
        let write = async {
            while !is_finished.load(Ordering::Relaxed) {
                tokio::join!(self.write_round(&producer, &tally), sleep(ROUND_INTERVAL));
            }
        };
        let show = async {
            while !is_finished.load(Ordering::Relaxed) {
                tokio::join!(self.show(&tally), sleep(SHOW_INTERVAL));
            }
        };
        let (stopped, (), ()) = tokio::join!(stop, write, show);
        // Every delivery was awaited, so the tally includes any failure that this would report.
        drop(producer.close().await);
        let broker = match stopped? {
            true => format!("Broker {} is stopped; the Cluster page starts it again.", self.broker),
            false => format!("Broker {} was not stopped.", self.broker),
        };
        self.job.report("Reading the records back".to_owned(), Some(0.9));
        let read = read_back(&self.context.client, &self.topic).await?;
        let mut tally = tally.send_replace(Tally::default());
        tally.leaders = self.leaders().await;
        let verdict = tally.verify(&read);
        self.job.show_details(tally.to_html());
        Ok(format!("{} {broker}", verdict?))
    }

    /// Returns false if the user ends the job before the broker stops.
    async fn stop_broker(&self) -> Result<bool, Failure> {
        let report = |state, done| {
            self.job.report(format!("Writing while broker {} {state}", self.broker), Some(done))
        };
        report("is running", 0.1);
        if timeout(LOAD_TIME, self.job.stop_requested()).await.is_ok() {
            return Ok(false);
        }
        report("is stopping", 0.4);
        local::stop(&self.context, self.broker).await?;
        report("is stopped", 0.6);
        drop(timeout(LOAD_TIME, self.job.stop_requested()).await);
        Ok(true)
    }

    async fn write_round(&self, producer: &Producer, tally: &watch::Sender<Tally>) {
        let (began, first, mut deliveries) = (Instant::now(), tally.borrow().sent, Vec::new());
        for number in first..first + RECORDS_PER_ROUND {
            let partition = PartitionIndex((number % u64::from(self.partitions)) as u32);
            let delivery =
                producer.enqueue_to(&self.topic, partition, Record::from_value(number.to_string())).await;
            deliveries.extend(delivery.map(|delivery| (number, delivery)));
        }
        tally.send_modify(|tally| tally.sent += RECORDS_PER_ROUND);
        for (number, delivery) in deliveries {
            let acknowledged = delivery.await.map(|sent| (number, sent.partition, sent.offset));
            tally.send_modify(|tally| {
                tally.acknowledged.extend(acknowledged);
                tally.longest_wait = tally.longest_wait.max(began.elapsed());
            });
        }
    }

    async fn show(&self, tally: &watch::Sender<Tally>) {
        let leaders = self.leaders().await;
        tally.send_modify(|tally| tally.leaders = leaders);
        self.job.show_details(tally.borrow().to_html());
    }

    /// Returns the leader of each partition, or nothing if the cluster does not respond.
    async fn leaders(&self) -> Vec<Option<BrokerId>> {
        let topic = super::in_time(self.context.client.admin().describe_topic_metadata(&self.topic)).await;
        topic.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.leader).collect()
    }
}

async fn read_back(client: &Client, topic: &str) -> Result<Vec<NumberedRecord>, Failure> {
    let consumer = client.consumer().topic(topic).from(Position::Beginning).follow(false);
    let (mut consumer, mut records) = (consumer.retry_timeout(RETRY_TIME_MAX).build().await?, Vec::new());
    while let Some(record) = consumer.try_next().await? {
        let number = record.value_str().and_then(|value| value.parse().ok());
        records.extend(number.map(|number| (number, record.partition, record.offset)));
    }
    Ok(records)
}
