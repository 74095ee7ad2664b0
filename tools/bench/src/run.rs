//! One repetition: creating a topic, connecting, warming up and measuring.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_client::{Client, ClientConfig, Compression, Position, Profile, Transport};
use quire_command::failure::Failure;
use quire_command::schedule::Schedule;
use quire_command::{output, scratch, time};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::args::Plan;
use super::broker::{CLIENT_NAME, Endpoint, Target};
use super::kafka::consumer::{self, ReadRange};
use super::kafka::producer::{KafkaProducer, ProducerOptions};
use super::load::consume::{ArrivalCounter, CountedRecords, LoadConsumer, Source, Subscription};
use super::load::groups::wait_until_stable;
use super::load::layout::Topics;
use super::load::produce::{
    DRAIN_TIME, LoadProducer, LoadProducerParts, Pace, PhasePlan, count_due_before, records_for_producer,
};
use super::load::reading::ConsumerTasks;
use super::load::sender::Sender;
use super::measure::{Clock, Meter, nanos, summarize_latency};
use super::pacer::{DueSignal, Pacer};
use super::payload::{ContentSettings, Phase, RecordContents, RecordGenerator};
use super::probe::BrokerSample;
use super::progress::ProgressLine;
use super::report::{DiskLoad, LatencyKind, ProcessUsage, Run, Scenario, Verification};
use super::timeline::{PeakMemory, Sampler, SamplerInputs, Samples, drained_after};
use super::verify::{self, SentRecords};

/// The warm-up may write the allowed records divided by this.
const WARM_UP_SPACE_DIVISOR: u64 = 4;

/// The state that all repetitions of a plan share.
#[derive(Debug, Clone)]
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
    /// How many records fit on the disks after the prefill.
    records_allowed: u64,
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
        let records_allowed = self.records_allowed().await?;
        self.create_topics(&topics, to_purge).await?;
        let mut producers = Vec::with_capacity(self.plan.settings.producers as usize);
        for number in 0..self.plan.settings.producers {
            producers.push(self.connect_producer(number, &topics).await?);
        }
        if self.plan.prefill > 0 {
            progress.set_status("prefilling the topic");
            producers = self.prefill(producers).await?;
        }
        Ok(PreparedTopics { topics, producers, records_allowed })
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
        let load = Box::pin(async {
            match self.plan.settings.scenario {
                Scenario::Consume => self.consume(&prepared.topics, producers, progress).await,
                _ => self.produce(&prepared.topics, producers, prepared.records_allowed, progress).await,
            }
        });
        let (measured, in_sync_replicas_min) = self.watch_replicas(&prepared.topics, load).await?;
        prepared.producers = measured.producers;
        let mut run = self.build_run_report(measured.samples, measured.seconds, measured.failed);
        run.backlog_drained_seconds = measured.drained_seconds;
        run.unfinished = measured.unfinished;
        run.is_stalled = prepared.producers.iter().any(|producer| producer.outcomes().is_stalled);
        run.is_cut_short = measured.is_cut_short;
        run.throttled_by = timeout(DRAIN_TIME, self.throttling_quota()).await.ok().flatten();
        run.in_sync_replicas_min = in_sync_replicas_min;
        run.compressed_bytes_per_record =
            timeout(DRAIN_TIME, self.compressed_bytes_per_record(prepared)).await.ok().flatten();
        if self.plan.settings.verify && !run.is_stalled {
            progress.set_status("reading everything back");
            run.verification = Some(self.read_back(prepared).await?);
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

    pub(crate) async fn connect(&self, profile: &Profile) -> Result<Client, quire_client::Error> {
        let config = ClientConfig {
            cipher: Some(self.plan.cipher),
            client_name: CLIENT_NAME.into(),
            ..ClientConfig::default()
        };
        Client::connect_configured(profile.clone(), config).await
    }

    /// Connects a producer's or a consumer's client, whose transport the report names.
    async fn connect_for_load(&self, profile: &Profile) -> Result<Client, quire_client::Error> {
        let client = self.connect(profile).await?;
        self.target.record_transport(client.transport());
        Ok(client)
    }

    /// Returns the mean size of a record in the batches that the load has really formed, because small batches shrink less.
    async fn compressed_bytes_per_record(&self, prepared: &PreparedTopics) -> Option<f64> {
        // A prefill has full batches, which would hide those of the measured load.
        let has_other_batches = self.plan.prefill > 0 && self.plan.settings.scenario != Scenario::Consume;
        if self.plan.contents.compression == Compression::None || has_other_batches {
            return None;
        }

        let totals = match &self.target.endpoint {
            Endpoint::Native(profile) => self.stored_batches(profile, &prepared.topics).await?,
            Endpoint::Kafka(_) => prepared.producers.iter().filter_map(LoadProducer::encoded_batches).sum(),
        };
        (totals.records > 0).then(|| totals.bytes as f64 / totals.records as f64)
    }

    async fn read_back(&self, prepared: &PreparedTopics) -> Result<Verification, Failure> {
        let (topics, sent) = (&prepared.topics, SentRecords::of(&prepared.producers));
        let found = match &self.target.endpoint {
            Endpoint::Native(profile) => {
                let client = self.connect(profile).await?;
                let found = verify::read_back(&client, topics, &self.contents, &sent).await;
                client.close().await;
                found?
            }
            Endpoint::Kafka(cluster) => {
                let lanes = Vec::from_iter(0..topics.lanes() as u32);
                let range = ReadRange { skips_existing: false, follows: false };
                let records = consumer::open(Arc::clone(cluster), topics.clone(), &lanes, range).await?;
                verify::check_records(records, &self.contents, &sent).await?
            }
        };
        // Without a record, nothing was verified.
        Ok(Verification { is_clean: found.is_clean && found.records > 0, ..found })
    }

    async fn connect_producer(&self, number: u32, topics: &Topics) -> Result<LoadProducer, Failure> {
        let own_topics = topics.of_producer(number, self.plan.settings.producers);
        let Plan { linger, acks, contents: ContentSettings { batch_bytes, compression, .. }, .. } =
            *self.plan;
        let sender = match &self.target.endpoint {
            Endpoint::Native(profile) => {
                let client = self.connect_for_load(profile).await?;
                let producer = client
                    .producer()
                    .linger(linger)
                    .batch_bytes(batch_bytes)
                    .compression(compression)
                    .acks(acks)
                    .build();
                Sender::Native(client, producer)
            }
            Endpoint::Kafka(cluster) => {
                self.target.record_transport(Transport::Tcp);
                let options = ProducerOptions { linger, batch_bytes, compression, acks };
                Sender::Kafka(
                    KafkaProducer::connect(Arc::clone(cluster), topics.clone(), &own_topics, options).await?,
                )
            }
        };
        Ok(LoadProducer::new(LoadProducerParts {
            number,
            sender,
            topics: topics.clone(),
            own_topics,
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
        for (number, subscription) in (0..).zip(subscriptions) {
            let source = match &self.target.endpoint {
                Endpoint::Native(profile) => {
                    Source::Native(self.connect_for_load(profile).await?, subscription)
                }
                Endpoint::Kafka(cluster) => {
                    let lanes = (number..topics.lanes() as u32).step_by(settings.consumers as usize);
                    Source::Kafka(Arc::clone(cluster), topics.clone(), lanes.collect())
                }
            };
            consumers.push(LoadConsumer {
                source,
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
            records: records_for_producer(self.plan.prefill, self.plan.settings.producers, number),
            until_ns: None,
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
        records_max: u64,
        progress: &ProgressLine,
    ) -> Result<Vec<LoadProducer>, Failure> {
        if self.plan.warm_up.is_zero() {
            return Ok(producers);
        }
        progress.set_status("warming up");
        self.run_load(producers, Phase::WarmUp, Some(self.plan.warm_up), records_max).await
    }

    /// Runs one phase of the load, until `length` has passed or `records_max` records are sent.
    async fn run_load(
        &self,
        producers: Vec<LoadProducer>,
        phase: Phase,
        length: Option<Duration>,
        records_max: u64,
    ) -> Result<Vec<LoadProducer>, Failure> {
        let count = self.plan.settings.producers;
        let start_ns = self.clock.now_ns();
        let until_ns = length.map(|length| start_ns + nanos(length));
        let share = |number| records_for_producer(records_max, count, number);
        let Some(rate) = self.plan.settings.rate else {
            return run_phase(producers, |number| PhasePlan {
                phase,
                pace: Pace::FlatOut,
                records: share(number),
                until_ns,
            })
            .await;
        };

        let schedule = Schedule::new(rate, count);
        let gates: Vec<_> = (0..count).map(|_| Arc::new(DueSignal::default())).collect();
        let _pacer =
            Pacer::start(schedule, self.clock.to_instant(start_ns), self.plan.linger, gates.clone())?;
        let part = |number: u32| {
            let scheduled = length.map_or(u64::MAX, |length| count_due_before(schedule, number, length));
            let gate = Arc::clone(&gates[number as usize]);
            PhasePlan {
                phase,
                pace: Pace::Scheduled { schedule, start_ns, gate },
                records: scheduled.min(share(number)),
                until_ns,
            }
        };
        run_phase(producers, part).await
    }

    /// Measures the produce, end-to-end and mixed scenarios.
    async fn produce(
        &self,
        topics: &Topics,
        producers: Vec<LoadProducer>,
        records_allowed: u64,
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
                let client = consumers[0].native_client().expect("groups need Quire's own protocol");
                tokio::select! {
                    stable = wait_until_stable(client, &group, members, topics.lanes()) => stable?,
                    failed = reading.wait_for_failure() => return Err(failed),
                }
            }
        }
        let producers = self.warm_up(producers, records_allowed / WARM_UP_SPACE_DIVISOR, progress).await?;
        let sampler = self.start_sampler(&producers, &consumers, progress)?;
        let start_ns = self.clock.now_ns();
        if scenario == Scenario::Mixed {
            reading.start_tailing(&consumers, CountedRecords::Every).await?;
        }
        let before = ProducerTotals::of(&producers);
        let wanted = self.plan.settings.count.unwrap_or(u64::MAX);
        let records_max = wanted.min(records_allowed.saturating_sub(before.enqueued - self.plan.prefill));
        let producers = tokio::select! {
            producers = self.run_load(producers, Phase::Measured, self.plan.duration, records_max) => producers?,
            failed = reading.wait_for_failure() => return Err(failed),
        };

        let after = ProducerTotals::of(&producers);
        let is_cut_short = records_max < wanted && after.enqueued - before.enqueued == records_max;
        let mut failed = after.failed;
        let mut unfinished = after.unfinished - before.unfinished;
        if scenario == Scenario::EndToEnd {
            let acknowledged = after.enqueued - before.enqueued - (after.failed - before.failed) - unfinished;
            let expected = acknowledged * self.plan.settings.readers();
            let time_left = self.plan.duration.map_or(Duration::MAX, |duration| {
                (self.clock.to_instant(start_ns) + duration + DRAIN_TIME)
                    .saturating_duration_since(Instant::now())
            });
            match timeout(time_left, reading.await_arrivals(&arrivals, expected)).await {
                Ok(missing) => failed += missing?,
                Err(_) => unfinished += expected.saturating_sub(arrivals.count()),
            }
        }
        let end_ns = after.last_ns.max(if scenario == Scenario::EndToEnd { arrivals.last_ns() } else { 0 });
        let end_ns = if end_ns > start_ns { end_ns } else { self.clock.now_ns() };
        let end_ns = end_ns.max(start_ns + nanos(self.scheduled_length(after.enqueued - before.enqueued)));
        tokio::time::sleep_until(self.clock.to_instant(end_ns).into()).await;
        reading.end().await?;
        let samples = sampler.finish(self.clock.to_instant(end_ns));
        print_first_failure(&producers);
        // The members need their connections to leave.
        if let Some(client) = consumers.first().and_then(LoadConsumer::native_client) {
            scratch::delete_groups(client, &self.group_names(topics)).await;
        }
        close_consumers(consumers).await;
        let backlog = (scenario == Scenario::Mixed).then_some(before.enqueued - before.failed);
        let drained_seconds =
            backlog.and_then(|it| drained_after(&samples.seconds, it, self.plan.settings.readers()));
        Ok(Measurement {
            samples,
            seconds: seconds(end_ns - start_ns),
            failed,
            unfinished,
            is_cut_short,
            drained_seconds,
            producers,
        })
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
            unfinished: 0,
            is_cut_short: false,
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
            unfinished: 0,
            is_stalled: false,
            is_cut_short: false,
            throttled_by: None,
            in_sync_replicas_min: None,
            compressed_bytes_per_record: None,
            verification: None,
        }
    }
}

struct Measurement {
    samples: Samples,
    seconds: f64,
    failed: u64,
    unfinished: u64,
    is_cut_short: bool,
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
    unfinished: u64,
    last_ns: u64,
}

impl ProducerTotals {
    fn of(producers: &[LoadProducer]) -> ProducerTotals {
        ProducerTotals {
            enqueued: producers.iter().map(LoadProducer::next_sequence).sum(),
            failed: producers.iter().map(|producer| producer.outcomes().failed.len() as u64).sum(),
            unfinished: producers.iter().map(|producer| producer.outcomes().unfinished.len() as u64).sum(),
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
    for client in consumers.iter().filter_map(LoadConsumer::native_client) {
        client.clone().close().await;
    }
}
