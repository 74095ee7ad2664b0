//! Stops a broker of `quire dev` while a producer writes, and then reads back every acknowledged record.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use maud::html;
use quire_client::{BrokerId, Client, NewTopic, Offset, PartitionIndex, Position, Producer, Record};
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::time;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::local;
use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::jobs::Job;
use crate::view::Section;

const REPLICAS: u32 = 3;
const PARTITIONS_PER_BROKER: u32 = 2;
/// How long the producer writes before the stop, and again after it.
const LOAD_TIME: Duration = Duration::from_secs(2);
/// Each round writes this many records and waits for their acknowledgements.
const RECORDS_PER_ROUND: u64 = 50;
const ROUND_INTERVAL: Duration = Duration::from_millis(25);
/// How long a record may wait for its acknowledgement, and a read for a leader.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub struct StopUnderLoad {
    pub broker: u32,
}

/// A record's number and its position in the topic.
type NumberedRecord = (u64, PartitionIndex, Offset);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Stopping,
    Stopped,
    Finished,
}

#[derive(Default)]
struct Written {
    sent: u64,
    acknowledged: Vec<NumberedRecord>,
    longest_wait: Duration,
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
                li { "Creates a topic with " (partitions) " partitions and " (REPLICAS) " replicas, and writes numbered records with the default acknowledgements." }
                li { "Stops broker " (self.broker) " meanwhile. The stop is orderly, as on SIGTERM: the broker hands over its leaderships." }
                li { "Reads back every acknowledged record from the other brokers, and deletes the topic. The broker stays stopped." }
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
        admin.create_topic(NewTopic::new(&self.topic).partitions(self.partitions).replicas(REPLICAS)).await?;
        let result = self.write_and_verify().await;
        match (admin.delete_topic(&self.topic).await, result) {
            (Ok(()), result) => result,
            (Err(error), result) => {
                let left = format!("The topic {} could not be deleted: {error}", self.topic);
                result.map(|verdict| format!("{verdict} {left}")).map_err(|failure| failure.hint(left))
            }
        }
    }

    async fn write_and_verify(&self) -> Result<String, Failure> {
        let (phase, leaders) = (watch::Sender::new(Phase::Running), watch::Sender::new(String::new()));
        let producer = self.context.client.producer().delivery_timeout(RETRY_TIME_MAX).build();
        let before = self.leaders().await;
        let stop = async {
            let stopped = self.stop_broker(&phase).await;
            phase.send_replace(Phase::Finished);
            stopped
        };
        let watch_leaders = async {
            while *phase.borrow() != Phase::Finished {
                leaders.send_replace(self.leaders().await);
                sleep(10 * ROUND_INTERVAL).await;
            }
        };
        let (stopped, written, ()) =
            tokio::join!(stop, self.write(&producer, &phase, &leaders), watch_leaders);
        // Every delivery was awaited, so the counts include any failure that this would report.
        drop(producer.close().await);
        let broker = match stopped? {
            true => format!("Broker {} is stopped; the Cluster page starts it again.", self.broker),
            false => format!("Broker {} was not stopped.", self.broker),
        };
        self.job
            .report(format!("Reading back {}", counted(written.acknowledged.len() as u64, "record")), None);
        let verdict = verify(&written, &read_back(&self.context.client, &self.topic).await?)?;
        let (after, wait) = (self.leaders().await, time::format_elapsed(written.longest_wait));
        Ok(format!(
            "{verdict} The leaders were {before}, and then {after}. The longest wait for an acknowledgement was {wait}. {broker}"
        ))
    }

    /// Returns false if the user ends the job before the broker stops.
    async fn stop_broker(&self, phase: &watch::Sender<Phase>) -> Result<bool, Failure> {
        if tokio::time::timeout(LOAD_TIME, self.job.stop_requested()).await.is_ok() {
            return Ok(false);
        }
        phase.send_replace(Phase::Stopping);
        local::stop(&self.context, self.broker).await?;
        phase.send_replace(Phase::Stopped);
        drop(tokio::time::timeout(LOAD_TIME, self.job.stop_requested()).await);
        Ok(true)
    }

    async fn write(
        &self,
        producer: &Producer,
        phase: &watch::Sender<Phase>,
        leaders: &watch::Sender<String>,
    ) -> Written {
        let mut written = Written::default();
        loop {
            let (state, fraction_done) = match *phase.borrow() {
                Phase::Running => ("is running", 0.2),
                Phase::Stopping => ("is stopping", 0.5),
                Phase::Stopped => ("has stopped", 0.8),
                Phase::Finished => return written,
            };
            let (broker, count) = (self.broker, thousands(written.acknowledged.len() as u64));
            let progress = format!(
                "Broker {broker} {state}. Leaders: {}. Acknowledged: {count} of {}.",
                *leaders.borrow(),
                thousands(written.sent)
            );
            self.job.report(progress, Some(fraction_done));
            let began = Instant::now();
            self.write_round(producer, &mut written).await;
            written.longest_wait = written.longest_wait.max(began.elapsed());
            sleep_until(began + ROUND_INTERVAL).await;
        }
    }

    async fn write_round(&self, producer: &Producer, written: &mut Written) {
        let mut deliveries = Vec::new();
        for number in written.sent..written.sent + RECORDS_PER_ROUND {
            let partition = PartitionIndex((number % u64::from(self.partitions)) as u32);
            let delivery =
                producer.enqueue_to(&self.topic, partition, Record::from_value(number.to_string())).await;
            deliveries.extend(delivery.map(|delivery| (number, delivery)));
        }
        written.sent += RECORDS_PER_ROUND;
        for (number, delivery) in deliveries {
            written.acknowledged.extend(delivery.await.map(|sent| (number, sent.partition, sent.offset)));
        }
    }

    /// Lists the leader of each partition.
    async fn leaders(&self) -> String {
        match super::in_time(self.context.client.admin().describe_topic_metadata(&self.topic)).await {
            Ok(topic) => {
                let leaders =
                    topic.partitions.iter().map(|it| it.leader.map_or("–".to_owned(), |id| id.to_string()));
                leaders.collect::<Vec<_>>().join(" ")
            }
            Err(_) => "unknown".to_owned(),
        }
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

/// Checks that each acknowledged record is at the offset that its acknowledgement named, and that no record was stored twice.
fn verify(written: &Written, read: &[NumberedRecord]) -> Result<String, Failure> {
    let (stored, numbers): (HashSet<_>, HashSet<_>) = read.iter().map(|record| (*record, record.0)).unzip();
    let acknowledged = written.acknowledged.len() as u64;
    let found = written.acknowledged.iter().filter(|record| stored.contains(*record)).count() as u64;
    let (lost, duplicated) = (acknowledged - found, (read.len() - numbers.len()) as u64);
    let [sent, acknowledged_text, found, lost_text, duplicated_text] =
        [written.sent, acknowledged, found, lost, duplicated].map(thousands);
    let counts = format!(
        "{sent} records sent, {acknowledged_text} acknowledged, {found} read back, {lost_text} lost, {duplicated_text} duplicated"
    );
    match (acknowledged, lost + duplicated) {
        (0, _) => Err(Failure::failed(format!("the test proves nothing: {counts}"))
            .hint("check the cluster: quire cluster status")),
        (_, 0) => Ok(format!("Nothing was lost: {counts}.")),
        _ => Err(Failure::failed(format!("the records differ from those acknowledged: {counts}"))
            .hint("please report this, with the output of 'quire dev'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies records of one partition, each a number and an offset. Three records were sent.
    fn verdict(acknowledged: &[(u64, u64)], read: &[(u64, u64)]) -> Result<String, String> {
        let records = |all: &[(u64, u64)]| {
            Vec::from_iter(all.iter().map(|(number, offset)| (*number, PartitionIndex(0), Offset(*offset))))
        };
        let written = Written { sent: 3, acknowledged: records(acknowledged), ..Written::default() };
        verify(&written, &records(read)).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_record_without_an_acknowledgement_may_be_stored_or_not() {
        let clean = "Nothing was lost: 3 records sent, 1 acknowledged, 1 read back, 0 lost, 0 duplicated.";
        assert_eq!(verdict(&[(0, 0)], &[(0, 0), (1, 1)]).as_deref(), Ok(clean));
    }

    #[test]
    fn missing_displaced_and_repeated_records_fail_the_test() {
        for (outcome, expected) in [
            (verdict(&[(0, 0), (1, 1)], &[(0, 0)]), "1 read back, 1 lost, 0 duplicated"),
            (verdict(&[(0, 0), (1, 1)], &[(0, 0), (2, 1), (1, 2)]), "1 read back, 1 lost, 0 duplicated"),
            (verdict(&[(0, 0)], &[(0, 0), (0, 1)]), "0 lost, 1 duplicated"),
            (verdict(&[], &[]), "proves nothing"),
        ] {
            assert!(outcome.as_ref().is_err_and(|text| text.contains(expected)), "{outcome:?}");
        }
    }
}
