//! One repetition: creating a topic, connecting, warming up and measuring.

use std::sync::Arc;
use std::time::Duration;

use quire_client::{Client, ClientConfig, NewTopic, Position};
use quire_command::failure::Failure;
use quire_command::schedule::Schedule;
use quire_command::{output, scratch, time};
use quire_protocol::limits;
use tokio::task::JoinSet;

use super::args::Plan;
use super::broker::Target;
use super::load::consume::{ArrivalCounter, CountedRecords, LoadConsumer, Subscription};
use super::load::groups::wait_until_stable;
use super::load::layout::Topics;
use super::load::produce::{
    LoadProducer, LoadProducerParts, Pace, PhaseLimit, PhasePlan, count_due_before, records_for_producer,
};
use super::load::reading::ConsumerTasks;
use super::measure::{Clock, Meter, nanos, summarize_latency};
use super::pacer::{DueSignal, Pacer};
use super::payload::{Phase, RecordContents, RecordGenerator};
use super::probe::BrokerSample;
use super::progress::ProgressLine;
use super::report::{DiskLoad, LatencyKind, ProcessUsage, Run, Scenario};
use super::timeline::{PeakMemory, Sampler, SamplerInputs, Samples, drained_after};
use super::verify::{self, SentRecords};

/// The state that all repetitions of a plan share.
#[derive(Debug)]
pub struct Bench<'a> {
    /// The plan to run.
    pub plan: &'a Plan,
    /// The brokers under load.
    pub target: &'a Target,
    /// The generator of record contents.
    pub contents: Arc<RecordContents>,
    /// The clock for schedules and latencies.
    pub clock: Clock,
}

/// The created and prefilled topics, with their connected producers.
#[derive(Debug)]
pub struct PreparedTopics {
    topics: Topics,
    /// The producers that prefilled the topic. Their sequence numbers continue.
    producers: Vec<LoadProducer>,
}

impl Bench<'_> {
    /// Creates a topic, connects the producers and prefills the topic. Sets `to_purge` once topics may exist.
    ///
    /// # Errors
    /// If the broker is unreachable, or rejects the topic or a record.
    pub async fn prepare(
        &self,
        topics: Topics,
        to_purge: &mut Option<Topics>,
        progress: &ProgressLine,
    ) -> Result<PreparedTopics, Failure> {
        let client = self.connect().await?;
        *to_purge = Some(topics.clone());
        let created = async {
            for name in topics.names.iter() {
                client.admin().create_topic(self.new_topic(name)).await?;
            }
            Ok::<_, Failure>(())
        };
        let created = created.await;
        client.close().await;
        created?;
        let mut producers = Vec::with_capacity(self.plan.settings.producers as usize);
        for number in 0..self.plan.settings.producers {
            producers.push(self.connect_producer(number, &topics).await?);
        }
        if self.plan.prefill > 0 {
            progress.set_status("prefilling the topic");
            producers = self.prefill(producers).await?;
        }
        Ok(PreparedTopics { topics, producers })
    }

    /// Runs one repetition. The topic can be used again afterwards.
    ///
    /// # Errors
    /// If the broker cannot be reached or read.
    pub async fn run_repetition(
        &self,
        prepared: &mut PreparedTopics,
        progress: &ProgressLine,
    ) -> Result<Run, Failure> {
        let producers = std::mem::take(&mut prepared.producers);
        let measured = match self.plan.settings.scenario {
            Scenario::Consume => self.consume(&prepared.topics, producers, progress).await?,
            _ => self.produce(&prepared.topics, producers, progress).await?,
        };
        prepared.producers = measured.producers;
        let mut run = self.build_run_report(measured.samples, measured.seconds, measured.failed);
        run.backlog_drained_seconds = measured.drained_seconds;
        if self.plan.settings.verify {
            progress.set_status("reading everything back");
            let client = self.connect().await?;
            let sent = SentRecords::of(&prepared.producers);
            let found = verify::read_back(&client, &prepared.topics, &self.contents, &sent).await;
            client.close().await;
            run.verification = Some(found?);
        }
        Ok(run)
    }

    /// Closes the producers and purges the topics.
    pub async fn tear_down(&self, prepared: PreparedTopics) {
        for producer in prepared.producers {
            producer.close().await;
        }
        self.purge_topics(&prepared.topics).await;
    }

    /// Returns the topics of a repetition whose names start with `prefix`.
    pub fn topics(&self, prefix: &str) -> Topics {
        Topics::new(prefix, self.plan.settings.topics, self.plan.settings.partitions)
    }

    /// Deletes the groups, and then purges the topics. A failure is only a warning.
    pub async fn purge_topics(&self, topics: &Topics) {
        let client = match self.connect().await {
            Ok(client) => client,
            Err(error) => return scratch::warn_of_remaining(&topics.names, &error),
        };
        scratch::delete_groups(&client, &self.group_names(topics)).await;
        scratch::purge_topics(&client, &topics.names).await;
        client.close().await;
    }

    fn group_names(&self, topics: &Topics) -> Vec<String> {
        (0..self.plan.settings.groups).map(|number| format!("{}-group-{number}", topics.names[0])).collect()
    }

    async fn connect(&self) -> Result<Client, quire_client::Error> {
        let config = ClientConfig {
            cipher: Some(self.plan.cipher),
            client_name: "quire bench".into(),
            ..ClientConfig::default()
        };
        Client::connect_configured(self.target.profile.clone(), config).await
    }

    /// Connects a producer's or a consumer's client, whose transport the report names.
    async fn connect_for_load(&self) -> Result<Client, quire_client::Error> {
        let client = self.connect().await?;
        self.target.record_transport(client.transport());
        Ok(client)
    }

    fn new_topic(&self, name: &str) -> NewTopic {
        let settings = &self.plan.settings;
        let needed = (settings.batch_bytes as usize).max(self.plan.contents.size.max() + 64 * 1024);
        let message_bytes = needed.clamp(limits::MESSAGE_BYTES_DEFAULT, limits::BATCH_BYTES_MAX);
        let topic = settings
            .topic_config
            .iter()
            .fold(NewTopic::new(name), |topic, (key, value)| topic.config(key, value));
        topic
            .partitions(settings.partitions)
            .replicas(settings.replicas)
            .config("sync", &settings.sync)
            .config("max.message.bytes", message_bytes.to_string())
    }

    async fn connect_producer(&self, number: u32, topics: &Topics) -> Result<LoadProducer, Failure> {
        let client = self.connect_for_load().await?;
        let producer = client
            .producer()
            .linger(self.plan.linger)
            .batch_bytes(self.plan.contents.batch_bytes)
            .compression(self.plan.contents.compression)
            .acks(self.plan.acks)
            .build();
        Ok(LoadProducer::new(LoadProducerParts {
            number,
            client,
            producer,
            topics: topics.clone(),
            own_topics: topics.of_producer(number, self.plan.settings.producers),
            generator: RecordGenerator::new(Arc::clone(&self.contents)),
            in_flight_max: self.plan.settings.in_flight.map_or(usize::MAX, |records| records as usize),
            clock: self.clock,
            meter: Arc::new(Meter::default()),
        }))
    }

    async fn connect_consumers(
        &self,
        topics: &Topics,
        arrivals: &Arc<ArrivalCounter>,
    ) -> Result<Vec<LoadConsumer>, Failure> {
        let settings = &self.plan.settings;
        let members = |name: String| {
            std::iter::repeat_n(
                Subscription::Group { name, topics: topics.clone() },
                settings.consumers as usize,
            )
        };
        let subscriptions: Vec<_> = match settings.groups {
            0 => (0..settings.consumers)
                .map(|number| Subscription::Partitions(topics.of_consumer(number, settings.consumers)))
                .collect(),
            _ => self.group_names(topics).into_iter().flat_map(members).collect(),
        };
        // These consumers wait for new records, and the prefill only fills the log up to its retention.
        let skips_prefill = settings.scenario == Scenario::EndToEnd && self.plan.prefill > 0;
        let from = if skips_prefill { Position::Timestamp(time::now()) } else { Position::Beginning };
        let mut consumers = Vec::with_capacity(subscriptions.len());
        for subscription in subscriptions {
            consumers.push(LoadConsumer {
                client: self.connect_for_load().await?,
                subscription,
                from,
                clock: self.clock,
                meter: Arc::new(Meter::default()),
                arrivals: Arc::clone(arrivals),
            });
        }
        Ok(consumers)
    }

    async fn prefill(&self, producers: Vec<LoadProducer>) -> Result<Vec<LoadProducer>, Failure> {
        let part = |number| PhasePlan {
            phase: Phase::Prefill,
            pace: Pace::FlatOut,
            limit: PhaseLimit::Records(records_for_producer(
                self.plan.prefill,
                self.plan.settings.producers,
                number,
            )),
        };
        let producers = run_phase(producers, part).await?;
        match producers.iter().find_map(|producer| producer.outcomes().first_failure.clone()) {
            Some(failure) => Err(Failure::from(failure).context("prefilling the topic")),
            None => Ok(producers),
        }
    }

    /// Runs the warm-up load, whose counts are discarded.
    async fn warm_up(
        &self,
        producers: Vec<LoadProducer>,
        progress: &ProgressLine,
    ) -> Result<Vec<LoadProducer>, Failure> {
        if self.plan.warm_up.is_zero() {
            return Ok(producers);
        }
        progress.set_status("warming up");
        self.run_load(producers, Phase::WarmUp, Some(self.plan.warm_up)).await
    }

    /// Runs one phase of the load, for `length` or else for the plan's duration or count.
    async fn run_load(
        &self,
        producers: Vec<LoadProducer>,
        phase: Phase,
        length: Option<Duration>,
    ) -> Result<Vec<LoadProducer>, Failure> {
        let count = self.plan.settings.producers;
        let start_ns = self.clock.now_ns();
        let Some(rate) = self.plan.settings.rate else {
            let limit = |number| match length {
                Some(length) => PhaseLimit::Until(start_ns + nanos(length)),
                None => self.plan.unthrottled_limit(number, start_ns),
            };
            return run_phase(producers, |number| PhasePlan {
                phase,
                pace: Pace::FlatOut,
                limit: limit(number),
            })
            .await;
        };
        let schedule = Schedule::new(rate, count);
        let gates: Vec<_> = (0..count).map(|_| Arc::new(DueSignal::default())).collect();
        let _pacer =
            Pacer::start(schedule, self.clock.to_instant(start_ns), self.plan.linger, gates.clone())?;
        let length = length.or(self.plan.duration);
        let part = |number: u32| {
            let records = match length {
                Some(length) => count_due_before(schedule, number, length),
                None => records_for_producer(self.plan.settings.count.unwrap_or(0), count, number),
            };
            let gate = Arc::clone(&gates[number as usize]);
            let pace = Pace::Scheduled { schedule, start_ns, gate };
            PhasePlan { phase, pace, limit: PhaseLimit::Records(records) }
        };
        run_phase(producers, part).await
    }

    /// Measures the produce, end-to-end and mixed scenarios.
    async fn produce(
        &self,
        topics: &Topics,
        producers: Vec<LoadProducer>,
        progress: &ProgressLine,
    ) -> Result<Measurement, Failure> {
        let scenario = self.plan.settings.scenario;
        let arrivals = Arc::new(ArrivalCounter::default());
        let consumers = match scenario {
            Scenario::Produce => Vec::new(),
            _ => self.connect_consumers(topics, &arrivals).await?,
        };
        let mut reading = ConsumerTasks::default();
        if scenario == Scenario::EndToEnd {
            reading.start_tailing(&consumers, CountedRecords::Measured).await?;
            for group in self.group_names(topics) {
                progress.set_status("waiting for the groups");
                let members = self.plan.settings.consumers as usize;
                tokio::select! {
                    stable = wait_until_stable(&consumers[0].client, &group, members, topics.lanes()) => stable?,
                    failed = reading.wait_for_failure() => return Err(failed),
                }
            }
        }
        let producers = self.warm_up(producers, progress).await?;
        let sampler = self.start_sampler(&producers, &consumers, progress)?;
        let start_ns = self.clock.now_ns();
        if scenario == Scenario::Mixed {
            reading.start_tailing(&consumers, CountedRecords::Every).await?;
        }
        let before = ProducerTotals::of(&producers);
        let producers = tokio::select! {
            producers = self.run_load(producers, Phase::Measured, None) => producers?,
            failed = reading.wait_for_failure() => return Err(failed),
        };
        let after = ProducerTotals::of(&producers);
        let mut failed = after.failed - before.failed;
        if scenario == Scenario::EndToEnd {
            let acknowledged = after.enqueued - before.enqueued - failed;
            failed += reading.await_arrivals(&arrivals, acknowledged * self.plan.settings.readers()).await?;
        }
        let end_ns = after.last_ns.max(if scenario == Scenario::EndToEnd { arrivals.last_ns() } else { 0 });
        let end_ns = if end_ns > start_ns { end_ns } else { self.clock.now_ns() };
        let end_ns = end_ns.max(start_ns + nanos(self.scheduled_length(after.enqueued - before.enqueued)));
        tokio::time::sleep_until(self.clock.to_instant(end_ns).into()).await;
        reading.end().await?;
        let samples = sampler.finish(self.clock.to_instant(end_ns));
        print_first_failure(&producers);
        // The members need their connections to leave.
        if let Some(consumer) = consumers.first() {
            scratch::delete_groups(&consumer.client, &self.group_names(topics)).await;
        }
        close_consumers(consumers).await;
        let backlog = (scenario == Scenario::Mixed).then_some(before.enqueued - before.failed);
        let drained_seconds =
            backlog.and_then(|it| drained_after(&samples.seconds, it, self.plan.settings.readers()));
        Ok(Measurement { samples, seconds: seconds(end_ns - start_ns), failed, drained_seconds, producers })
    }

    /// Returns the time that the schedule gives to so many records. It includes the pause after the last one, without which a low rate
    /// would seem higher.
    fn scheduled_length(&self, records: u64) -> Duration {
        let Some(rate) = self.plan.settings.rate else { return Duration::ZERO };
        let length = Schedule::new(rate, 1).due(0, records);
        self.plan.duration.map_or(length, |duration| length.min(duration))
    }

    async fn consume(
        &self,
        topics: &Topics,
        producers: Vec<LoadProducer>,
        progress: &ProgressLine,
    ) -> Result<Measurement, Failure> {
        let arrivals = Arc::new(ArrivalCounter::default());
        let consumers = self.connect_consumers(topics, &arrivals).await?;
        if !self.plan.warm_up.is_zero() {
            progress.set_status("warming up");
            let mut reading = ConsumerTasks::default();
            reading.read_repeatedly(&consumers);
            reading.run_for(self.plan.warm_up).await?;
        }
        let sampler = self.start_sampler(&[], &consumers, progress)?;
        let (start_ns, before) = (self.clock.now_ns(), arrivals.count());
        let mut reading = ConsumerTasks::default();
        let failed = match self.plan.duration {
            Some(duration) => {
                reading.read_repeatedly(&consumers);
                reading.run_for(duration).await?;
                0
            }
            None => {
                reading.read_once(&consumers);
                reading.finish().await?;
                self.plan.prefill.saturating_sub(arrivals.count() - before)
            }
        };
        let end_ns = arrivals.last_ns().max(start_ns + 1);
        let samples = sampler.finish(self.clock.to_instant(end_ns));
        close_consumers(consumers).await;
        Ok(Measurement {
            samples,
            seconds: seconds(end_ns - start_ns),
            failed,
            drained_seconds: None,
            producers,
        })
    }

    fn start_sampler(
        &self,
        producers: &[LoadProducer],
        consumers: &[LoadConsumer],
        progress: &ProgressLine,
    ) -> Result<Sampler, Failure> {
        let sources = SamplerInputs {
            producers: producers.iter().map(|producer| Arc::clone(producer.meter())).collect(),
            consumers: consumers.iter().map(|consumer| Arc::clone(&consumer.meter)).collect(),
            probe: self.target.probe.clone(),
        };
        Sampler::start(sources, progress.tick_callback())
    }

    fn build_run_report(&self, samples: Samples, seconds: f64, failed: u64) -> Run {
        let settings = &self.plan.settings;
        let is_produced = settings.scenario != Scenario::Consume;
        let produced = is_produced.then(|| samples.produced.throughput(seconds));
        let consumed = (settings.consumers > 0).then(|| samples.consumed.throughput(seconds));
        let is_corrected = settings.rate.is_some();
        let latencies = [
            summarize_latency(LatencyKind::Acknowledgement, is_corrected, &samples.produced.latencies),
            summarize_latency(LatencyKind::EndToEnd, is_corrected, &samples.consumed.latencies),
        ];
        let moved = samples.produced.bytes + samples.consumed.bytes;
        let (before, after) =
            (BrokerSample::sum(&samples.brokers_before), BrokerSample::sum(&samples.brokers_after));
        let difference = |after: Option<u64>, before: Option<u64>| Some(after?.saturating_sub(before?));
        let syncs = difference(after.syncs, before.syncs);
        let batches = difference(after.batches, before.batches);
        let for_each = |count: Option<u64>| match (syncs, count.filter(|count| *count > 0)) {
            (Some(syncs), Some(count)) if is_produced => Some(syncs as f64 / count as f64),
            _ => None,
        };
        let broker_cpu = after.cpu_seconds.zip(before.cpu_seconds).map(|(after, before)| after - before);
        let per_second = |after, before| difference(after, before).map(|count| count as f64 / seconds);
        let disks =
            samples.brokers_after.iter().zip(&samples.brokers_before).map(|(after, before)| DiskLoad {
                syncs_per_second: per_second(after.syncs, before.syncs),
                written_bytes_per_second: per_second(after.written_bytes, before.written_bytes),
            });
        Run {
            seconds,
            disks: disks.collect(),
            backlog_drained_seconds: None,
            produced,
            consumed,
            latencies: latencies.into_iter().flatten().collect(),
            timeline: samples.seconds,
            client: process_usage(samples.client_cpu_seconds, samples.client_memory, moved),
            broker: broker_cpu.map(|cpu| process_usage(cpu, samples.broker_memory, moved)),
            syncs,
            syncs_per_record: for_each(Some(samples.produced.records)),
            syncs_per_batch: for_each(batches),
            failed,
            verification: None,
        }
    }
}

struct Measurement {
    samples: Samples,
    seconds: f64,
    failed: u64,
    drained_seconds: Option<f64>,
    producers: Vec<LoadProducer>,
}

fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

fn process_usage(cpu_seconds: f64, memory: PeakMemory, moved: u64) -> ProcessUsage {
    ProcessUsage {
        cpu_seconds,
        cpu_seconds_per_gb: (moved > 0).then(|| cpu_seconds / (moved as f64 / 1e9)),
        memory_bytes_max: memory.resident.unwrap_or(0),
        anonymous_bytes_max: memory.anonymous,
    }
}

/// Counters summed over all producers.
#[derive(Debug, Clone, Copy)]
struct ProducerTotals {
    enqueued: u64,
    failed: u64,
    last_ns: u64,
}

impl ProducerTotals {
    fn of(producers: &[LoadProducer]) -> ProducerTotals {
        ProducerTotals {
            enqueued: producers.iter().map(LoadProducer::next_sequence).sum(),
            failed: producers.iter().map(|producer| producer.outcomes().failed.len() as u64).sum(),
            last_ns: producers.iter().map(|producer| producer.outcomes().last_ns).max().unwrap_or(0),
        }
    }
}

fn print_first_failure(producers: &[LoadProducer]) {
    if let Some(failure) = producers.iter().find_map(|producer| producer.outcomes().first_failure.as_ref()) {
        output::note(&format!("the first record that failed: {failure}"));
    }
}

/// Runs a phase on all producers concurrently.
async fn run_phase(
    producers: Vec<LoadProducer>,
    part: impl Fn(u32) -> PhasePlan,
) -> Result<Vec<LoadProducer>, Failure> {
    let mut tasks = JoinSet::new();
    for (number, mut producer) in producers.into_iter().enumerate() {
        let part = part(number as u32);
        tasks.spawn(async move {
            producer.run(&part).await;
            (number, producer)
        });
    }
    let mut producers = Vec::with_capacity(tasks.len());
    while let Some(ended) = tasks.join_next().await {
        producers.push(ended.map_err(|error| Failure::failed(format!("a producer ended: {error}")))?);
    }
    producers.sort_by_key(|(number, _)| *number);
    Ok(producers.into_iter().map(|(_, producer)| producer).collect())
}

async fn close_consumers(consumers: Vec<LoadConsumer>) {
    for consumer in consumers {
        consumer.client.close().await;
    }
}
