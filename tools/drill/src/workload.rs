//! A drill's load: producers at a fixed rate, consumers with a fixed assignment, and a final full read.
//!
//! Each client adds a request to the [`Journal`] before sending it, and the outcome when it arrives. The load
//! is open-loop: a stalled cluster does not delay a producer until its buffer is full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quire_checker::history::{Action, Kind, Phase, Process, Read, SendDetails, Value};
use quire_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, Error, NewTopic, Offset, PartitionIndex, Position,
    Record as ClientRecord, RecordMetadata, SendError, TopicId, TopicPartition,
};
use quire_command::schedule::Schedule;
use quire_protocol::CollectBTree;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::LoadClients;
use super::group::{GroupLoad, GroupReport};
use super::journal::Journal;
use super::payload;
use super::read_progress::ReadProgress;

const POLL_RECORDS_MAX: usize = 256;
/// The delivery timeout, which must outlast faults and retries.
const DELIVERY_TIME_MAX: Duration = Duration::from_secs(60);
/// How long the final read waits for a new record, and how long the other readers may take to catch up.
pub const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a consumer retries while the cluster is unavailable.
pub(crate) const CONSUMER_RETRY_TIME_MAX: Duration = Duration::from_secs(120);
pub(crate) const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
/// The process numbers of the first consumer and of the final reader.
pub(crate) const FIRST_CONSUMER_PROCESS: u32 = 100;
pub(crate) const FINAL_READER_PROCESS: Process = Process(200);

/// The parameters of a workload.
#[derive(Debug, Clone)]
pub struct WorkloadConfig {
    /// The topic's name.
    pub topic: String,
    /// The topic's partition count.
    pub partitions: u32,
    /// The topic's replication factor.
    pub replicas: u32,
    /// The topic's `min.insync.replicas`.
    pub in_sync_min: u32,
    /// The topic's `segment.bytes`.
    pub segment_bytes: u64,
    /// The number of producers.
    pub producers: u32,
    /// The number of consumers, which divide the partitions among them.
    pub consumers: u32,
    /// Members of a consumer group; 0 for no group.
    pub members: u32,
    /// Records per second, over all producers.
    pub rate: f64,
    /// The seed of record contents.
    pub seed: u64,
}

impl WorkloadConfig {
    pub(crate) async fn create_topic(&self, client: &Client) -> Result<TopicId, Error> {
        let topic = NewTopic::new(self.topic.as_str())
            .partitions(self.partitions)
            .replicas(self.replicas)
            .config("segment.bytes", self.segment_bytes.to_string());
        let topic = match self.replicas {
            1 => topic,
            _ => topic.config("min.insync.replicas", self.in_sync_min.to_string()),
        };
        Ok(client.admin().create_topic(topic).await?.id)
    }
}

/// A running workload.
#[derive(Debug)]
pub struct Workload {
    load: Arc<WorkloadConfig>,
    clients: LoadClients,
    topic: TopicId,
    journal: Arc<Journal>,
    stop: watch::Sender<bool>,
    producers: JoinSet<Result<(), SendError>>,
    consumers: JoinSet<()>,
    group: Option<GroupLoad>,
}

impl Workload {
    /// Creates the topic and starts all producers and consumers.
    pub async fn start(
        clients: LoadClients,
        load: WorkloadConfig,
        journal: Arc<Journal>,
    ) -> Result<Workload, Error> {
        let topic = load.create_topic(clients.main()).await?;
        let mut workload = Workload {
            load: Arc::new(load),
            clients,
            topic,
            journal,
            stop: watch::Sender::new(false),
            producers: JoinSet::new(),
            consumers: JoinSet::new(),
            group: None,
        };
        let start = Instant::now();
        for number in 0..workload.load.producers {
            let producer = workload.producer(number, start);
            workload.producers.spawn(producer.run(workload.stop.subscribe()));
        }
        for number in 0..workload.load.consumers {
            let reader = workload.build_reader_task(number);
            workload.consumers.spawn(reader.run());
        }
        if workload.load.members > 0 {
            let (client, load) = (workload.clients.main().clone(), &workload.load);
            workload.group = Some(GroupLoad::start(client, &load.topic, load.members));
        }
        Ok(workload)
    }

    /// Waits until the consumer group, if any, has consumed everything, and stops it.
    ///
    /// # Errors
    /// If the end offsets cannot be fetched.
    pub async fn end_group(&mut self) -> Result<Option<GroupReport>, Error> {
        let Some(group) = self.group.take() else { return Ok(None) };
        let ends = (0..self.load.partitions).map(|index| (PartitionIndex(index), Position::End));
        let ends = self.clients.main().admin().list_offsets(&self.load.topic, ends).await?;
        let ends = ends.into_iter().map(|end| (end.partition, end.offset)).collect_map();
        Ok(Some(group.finish(&ends, FINAL_READ_TIMEOUT).await))
    }

    /// Stops the producers, and waits until each record is acknowledged or has failed.
    ///
    /// # Errors
    /// If a producer could not enqueue a record.
    pub async fn stop_producers(&mut self) -> Result<(), SendError> {
        self.stop.send_replace(true);
        while let Some(ended) = self.producers.join_next().await {
            if let Ok(ended) = ended {
                ended?;
            }
        }
        Ok(())
    }

    /// Reads every partition again from its start to its end.
    ///
    /// # Errors
    /// If the read fails, or gets no new record within [`FINAL_READ_TIMEOUT`]. The records read so far stay in the history.
    pub async fn read_everything(&mut self) -> Result<(), FinalReadError> {
        self.consumers.shutdown().await;
        let progress = ReadProgress::default();
        let read = async {
            loop {
                match self.read_to_the_end(&progress).await {
                    // A retry reads and reports everything again from the start.
                    Err(error) if error.is_retriable() => sleep(PAUSE_AFTER_ERROR).await,
                    result => return result,
                }
            }
        };
        progress.run_until_stalled(read).await
    }

    async fn read_to_the_end(&self, progress: &ReadProgress) -> Result<(), ConsumeError> {
        let ends = (0..self.load.partitions).map(|index| (PartitionIndex(index), Position::End));
        let ends = self.clients.main().admin().list_offsets(&self.load.topic, ends).await?;
        for end in &ends {
            let partition = self.partition(end.partition);
            let log_start = Action::LogStart { partition, offset: end.log_start };
            self.journal.append(FINAL_READER_PROCESS, Kind::Info, log_start);
            let seek = Action::Seek { partition, offset: end.log_start };
            self.journal.append(FINAL_READER_PROCESS, Kind::Ok, seek);
        }
        let builder = self.clients.main().consumer().topic(&self.load.topic).from(Position::Beginning);
        let mut consumer = builder.until(Position::End).build().await?;
        while let Some(records) = poll(&mut consumer).await? {
            records.iter().for_each(|record| progress.advance(record.partition, record.offset));
            report_poll(&self.journal, &self.load, self.topic, FINAL_READER_PROCESS, Phase::Final, records);
        }
        Ok(())
    }

    fn partition(&self, partition: PartitionIndex) -> TopicPartition {
        TopicPartition { topic: self.topic, partition }
    }

    fn producer(&self, number: u32, start: Instant) -> ProducerTask {
        ProducerTask {
            load: Arc::clone(&self.load),
            journal: Arc::clone(&self.journal),
            topic: self.topic,
            number,
            start,
            producer: self.clients.for_process(number).producer().delivery_timeout(DELIVERY_TIME_MAX).build(),
        }
    }

    fn build_reader_task(&self, number: u32) -> ConsumerTask {
        let is_its = |index: &u32| index % self.load.consumers == number;
        ConsumerTask {
            load: Arc::clone(&self.load),
            journal: Arc::clone(&self.journal),
            topic: self.topic,
            process: Process(FIRST_CONSUMER_PROCESS + number),
            client: self.clients.for_process(number).clone(),
            positions: (0..self.load.partitions)
                .filter(is_its)
                .map(|index| (PartitionIndex(index), Offset::ZERO))
                .collect_map(),
        }
    }
}

/// Why the final read failed.
#[derive(Debug, thiserror::Error)]
pub enum FinalReadError {
    /// The consumer failed.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The read timed out.
    #[error("not every partition could be read to its end: no new record came within {FINAL_READ_TIMEOUT:?}")]
    TimedOut,
}

/// A producer that sends on schedule, to the partitions round-robin.
struct ProducerTask {
    load: Arc<WorkloadConfig>,
    journal: Arc<Journal>,
    topic: TopicId,
    number: u32,
    start: Instant,
    producer: quire_client::Producer,
}

impl ProducerTask {
    async fn run(self, mut stop: watch::Receiver<bool>) -> Result<(), SendError> {
        let schedule = Schedule::new(self.load.rate, self.load.producers);
        let mut in_flight = FuturesUnordered::new();
        let mut counter = 0;
        loop {
            let due = self.start + schedule.due(self.number, counter);
            tokio::select! {
                biased;
                _ = stop.changed() => break,
                Some(()) = in_flight.next() => continue,
                () = sleep_until(due) => {}
            }
            in_flight.push(self.send(counter).await?);
            counter += 1;
        }
        while in_flight.next().await.is_some() {}
        Ok(())
    }

    /// Enqueues a record, and returns a future that adds its outcome to the history.
    async fn send(&self, counter: u64) -> Result<impl Future<Output = ()> + use<'_>, SendError> {
        let value = Value { producer: self.number, counter };
        let index =
            PartitionIndex(((counter + u64::from(self.number)) % u64::from(self.load.partitions)) as u32);
        let partition = TopicPartition { topic: self.topic, partition: index };
        let report = move |kind, sent: Option<RecordMetadata>| {
            let (offset, epoch) = sent.map(|sent| (sent.offset, sent.leader_epoch)).unzip();
            let send = Action::Send { partition, value, offset, epoch, details: SendDetails::PLAIN };
            self.journal.append(Process(self.number), kind, send);
        };
        report(Kind::Invoke, None);
        let payload = payload::encode(self.load.seed, value);
        let record = ClientRecord { value: Some(payload.into()), ..ClientRecord::default() };
        let delivery = self.producer.enqueue_to(&self.load.topic, index, record).await;
        let delivery = match delivery {
            Ok(delivery) => delivery,
            Err(error) => {
                report(Kind::Fail, None);
                return Err(error);
            }
        };
        Ok(async move {
            match delivery.await {
                Ok(sent) => report(Kind::Ok, Some(sent)),
                Err(error) => {
                    self.journal.note(&format!("{value} was given up: {error}"));
                    report(classify_send_error(&error), None);
                }
            }
        })
    }
}

/// Returns `Fail` if the error proves that the record is not in the log, and otherwise `Info`.
fn classify_send_error(error: &SendError) -> Kind {
    match error {
        SendError::RecordTooLarge { .. }
        | SendError::TooManyHeaders { .. }
        | SendError::UnknownPartition { .. }
        | SendError::BufferFull { .. }
        | SendError::Compression(_) => Kind::Fail,
        // A rejected retry does not prove that an earlier attempt, on a lost connection, was not appended.
        _ => Kind::Info,
    }
}

struct ConsumerTask {
    load: Arc<WorkloadConfig>,
    journal: Arc<Journal>,
    topic: TopicId,
    process: Process,
    client: Client,
    positions: BTreeMap<PartitionIndex, Offset>,
}

impl ConsumerTask {
    /// Reads until dropped. After any error it resumes at its last position.
    async fn run(mut self) {
        while !self.positions.is_empty() {
            if let Err(error) = self.read().await {
                // Retention deleted the records at the consumer's position.
                if let ConsumeError::OffsetOutOfRange { partition, log_start, .. } = &error {
                    let position = self.positions.entry(*partition).or_default();
                    *position = (*position).max(*log_start);
                }
                self.journal.note(&format!("reader {}: {error}", self.process));
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }

    async fn read(&mut self) -> Result<(), ConsumeError> {
        let builder =
            self.client.consumer().topic(&self.load.topic).partitions(self.positions.keys().copied());
        let mut consumer = builder.follow(true).retry_timeout(CONSUMER_RETRY_TIME_MAX).build().await?;
        for (index, offset) in &self.positions {
            if *offset > Offset::ZERO {
                consumer.seek(*index, Position::Offset(*offset)).await?;
            }
            let partition = TopicPartition { topic: self.topic, partition: *index };
            self.journal.append(self.process, Kind::Ok, Action::Seek { partition, offset: *offset });
        }
        while let Some(records) = poll(&mut consumer).await? {
            for record in &records {
                self.positions.insert(record.partition, Offset(record.offset.0 + 1));
            }
            report_poll(&self.journal, &self.load, self.topic, self.process, Phase::Live, records);
        }
        Ok(())
    }
}

/// Waits for a record and returns it with those already buffered; `None` at the consumer's end.
pub(crate) async fn poll(consumer: &mut Consumer) -> Result<Option<Vec<ConsumedRecord>>, ConsumeError> {
    let Some(first) = consumer.next().await else { return Ok(None) };
    let mut records = vec![first?];
    while records.len() < POLL_RECORDS_MAX {
        match consumer.next().now_or_never() {
            Some(Some(Ok(record))) => records.push(record),
            // The records collected so far are not in the history, and will be read again.
            Some(Some(Err(error))) => return Err(error),
            Some(None) | None => break,
        }
    }
    Ok(Some(records))
}

fn report_poll(
    journal: &Journal,
    load: &WorkloadConfig,
    topic: TopicId,
    process: Process,
    phase: Phase,
    records: Vec<ConsumedRecord>,
) {
    let mut by_partition: BTreeMap<PartitionIndex, Vec<Read>> = BTreeMap::new();
    for record in records {
        let value = payload::decode(load.seed, record.value.as_deref().unwrap_or_default());
        let reads = by_partition.entry(record.partition).or_default();
        reads.push(Read { offset: record.offset, value });
    }
    for (partition, records) in by_partition {
        let partition = TopicPartition { topic, partition };
        journal.append(process, Kind::Ok, Action::Poll { partition, phase, records });
    }
}
