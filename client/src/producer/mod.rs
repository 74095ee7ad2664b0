//! The producer: records accumulate in batches, and one worker per partition sends them in order.
//!
//! ```text
//! enqueue ─► partitioner ─► accumulator ─► worker (pipeline) ─► produce stream
//!    │ memory                                  │
//!    └─ Delivery ◄──────── completion ◄────────┘
//! ```

mod accumulator;
mod admission;
mod caller;
mod conditional;
mod deadline;
mod deleted;
mod delivery;
mod error;
mod failures;
mod flush;
mod ids;
mod key_hash;
mod linger;
mod load;
mod obstacle;
mod partitioner;
mod pipeline;
mod scope;
mod send_if;
mod send_once;
mod sequences;
#[doc(hidden)]
pub mod simulated;
mod stats;
mod transactional;
mod worker;

pub(crate) use caller::Caller;
pub use conditional::{Condition, SendIfError};
pub use delivery::{Delivery, RecordMetadata};
pub use error::SendError;
pub use obstacle::Obstacle;
pub use partitioner::{PartitionFunction, Partitioner};
pub use scope::ProducerScope;
pub use send_once::{OnceDelivery, SentOnce};
pub use stats::ProducerStats;
pub(crate) use transactional::TransactionalIdentity;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use quire_protocol::batch::{Compression, HEADER_LEN, Record};
use quire_protocol::stream::Acks;
use quire_protocol::sync::lock;
use quire_protocol::{PartitionIndex, limits};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::AbortHandle;
use tracing::Span;

use crate::client::Client;
use crate::error::Error;
use crate::metadata::TopicMetadata;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::LastError;
use crate::telemetry::traces::{self, Injector};
use accumulator::{Accumulator, BatchPolicy, OpenBatch};
use admission::{Backpressure, look_up_topic};
use conditional::{ConditionalAppends, IdLanes};
use delivery::BatchCompletion;
use failures::CloneReports;
use ids::ProducerIds;
use key_hash::{ChosenHash, ChosenHashes};
use linger::SharedLinger;
use load::{HealthCheck, PartitionLoad, SendDelay};
use partitioner::PartitionChoice;
use pipeline::{DeliveryPolicy, Pipeline};
use worker::{DeliveryState, PartitionQueue, Worker};

/// Smallest batch size that can be asked for (bytes).
const BATCH_BYTES_MIN: usize = 1024;

/// A batch that is not full and has waited for this long gets no more records without a key while another partition could send at once.
const BATCH_STUCK_AFTER: Duration = Duration::from_millis(10);
/// A partition without a leader in the topic's metadata counts as leaderless for this long. After that, its worker finds out.
const LEADERLESS_MARK_TTL: Duration = Duration::from_secs(5);
/// How long a refresh in the background is retried, and so how long it can outlive its producer.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(30);

/// A producer's settings.
#[derive(Debug, Clone)]
pub struct ProducerBuilder {
    client: Client,
    options: ProducerOptions,
}

#[derive(Debug, Clone)]
pub(crate) struct ProducerOptions {
    pub linger: Duration,
    pub batch_bytes: usize,
    pub compression: Compression,
    pub acks: Acks,
    pub memory_bytes: usize,
    pub delivery_timeout: Duration,
    pub partitioner: Partitioner,
    pub is_idempotent: bool,
    pub injector: Option<Injector>,
    /// Set if every batch belongs to a transaction.
    pub transactional: Option<Arc<TransactionalIdentity>>,
}

impl Client {
    /// Returns a builder for a producer.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.clone())
    }
}

impl ProducerBuilder {
    pub(crate) fn new(client: Client) -> ProducerBuilder {
        let options = ProducerOptions {
            linger: Duration::ZERO,
            batch_bytes: limits::BATCH_BYTES_TARGET,
            compression: Compression::None,
            acks: Acks::All,
            memory_bytes: limits::PRODUCER_MEMORY_BYTES_DEFAULT,
            delivery_timeout: Duration::from_secs(30),
            partitioner: Partitioner::KeyHash,
            is_idempotent: true,
            injector: None,
            transactional: None,
        };
        ProducerBuilder { client, options }
    }

    /// The longest time that a partial batch waits for more records; capped at half the delivery timeout. The batches of all
    /// partitions leave with the oldest. Default 0: a batch is sent once its partition has fewer than two batches in flight.
    #[must_use]
    pub fn linger(mut self, linger: Duration) -> ProducerBuilder {
        self.options.linger = linger;
        self
    }

    /// Encoded size at which a batch is full. Default 256 KiB; clamped between 1 KiB and the topic's
    /// `max.message.bytes`. Larger batches cost latency, smaller ones throughput.
    #[must_use]
    pub fn batch_bytes(mut self, bytes: usize) -> ProducerBuilder {
        self.options.batch_bytes = bytes;
        self
    }

    /// How batches are compressed. Default not at all.
    #[must_use]
    pub fn compression(mut self, compression: Compression) -> ProducerBuilder {
        self.options.compression = compression;
        self
    }

    /// When a record counts as delivered. Default [`Acks::All`].
    #[must_use]
    pub fn acks(mut self, acks: Acks) -> ProducerBuilder {
        self.options.acks = acks;
        self
    }

    /// Bytes of records that may be buffered or in flight before sending waits. Default 64 MiB.
    #[must_use]
    pub fn memory_bytes(mut self, bytes: usize) -> ProducerBuilder {
        self.options.memory_bytes = bytes;
        self
    }

    /// Longest time from the call that sends a record to its acknowledgement, including the topic's lookup, the wait for memory and
    /// retries. Default 30 s; [`Duration::MAX`] never gives up. A batch fails as a whole, so a record can fail earlier by a tenth of
    /// this time, or by the linger time.
    ///
    /// While the partition's leader holds the client back because of a quota, the time starts again, except for [`Producer::send_if`].
    #[must_use]
    pub fn delivery_timeout(mut self, timeout: Duration) -> ProducerBuilder {
        self.options.delivery_timeout = crate::time::clock::bounded(timeout);
        self
    }

    /// The partitioner. Default [`Partitioner::KeyHash`].
    #[must_use]
    pub fn partitioner(mut self, partitioner: Partitioner) -> ProducerBuilder {
        self.options.partitioner = partitioner;
        self
    }

    /// Whether batches carry sequence numbers, so that a retry is not appended twice. Default yes; it costs
    /// one request before the first record. A producer with [`Acks::None`] never retries, so it needs no numbers.
    #[must_use]
    pub fn idempotent(mut self, is_idempotent: bool) -> ProducerBuilder {
        self.options.is_idempotent = is_idempotent;
        self
    }

    /// Gives each record a `send` span, which ends when the record is acknowledged or has failed. `inject` writes the span's context
    /// into headers for the record, unless that has a `traceparent` already. With `tracing-opentelemetry` it is
    /// `|span, headers| propagator.inject_context(&span.context(), headers)`. Default: no spans, and no added headers.
    #[must_use]
    pub fn traced(
        mut self,
        inject: impl Fn(&Span, &mut HashMap<String, String>) + Send + Sync + 'static,
    ) -> ProducerBuilder {
        self.options.injector = Some(Injector(Arc::new(inject)));
        self
    }

    /// Builds the producer.
    pub fn build(mut self) -> Producer {
        let options = &mut self.options;
        options.batch_bytes = options.batch_bytes.clamp(BATCH_BYTES_MIN, limits::BATCH_BYTES_MAX);
        options.linger = options.linger.min(options.delivery_timeout / 2);
        options.memory_bytes = options.memory_bytes.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let delivered = DeliveryState::new(self.options.memory_bytes);
        let shared = ProducerInner {
            client: self.client,
            options: self.options,
            topics: ArcSwap::default(),
            updating: Mutex::default(),
            lookup_turn: tokio::sync::Mutex::default(),
            lookup_error: LastError::default(),
            ids: ArcSwap::default(),
            hashes: ChosenHashes::default(),
            sweeper: OnceLock::new(),
            delivered: Arc::new(delivered),
            linger: Arc::default(),
            conditional: ConditionalAppends::default(),
            id_lanes: IdLanes::default(),
            is_closed: AtomicBool::new(false),
            removed_batches: Mutex::default(),
        };
        Producer { shared: Arc::new(shared), reports: CloneReports::default() }
    }
}

/// Sends records. Cheap to clone; clones share memory and batches. Needs a tokio runtime.
///
/// Records of one partition are appended in the order enqueued. Retriable errors are retried until the
/// delivery timeout, across leader changes, without duplicates ([`ProducerBuilder::idempotent`]). A record
/// that failed was appended once or not at all: see [`SendError::is_outcome_unknown`].
/// Later batches of its partition fail too if the producer cannot find out whether they were appended, because sending them again
/// could create duplicates.
///
/// Dropping the last clone fails unacknowledged records, logs a warning, and counts them in
/// [`Client::discarded_records`]. Await [`Producer::flush`] or [`Producer::close`] first.
#[derive(Debug)]
pub struct Producer {
    shared: Arc<ProducerInner>,
    reports: CloneReports,
}

impl Clone for Producer {
    fn clone(&self) -> Producer {
        Producer { shared: Arc::clone(&self.shared), reports: self.shared.delivered.failures.new_clone() }
    }
}

#[derive(Debug)]
struct ProducerInner {
    client: Client,
    options: ProducerOptions,
    /// Sorted by name. Read for every record, and replaced only while `updating` is held.
    topics: ArcSwap<Vec<Arc<TopicQueues>>>,
    /// One update at a time, so that a topic has one set of queues.
    updating: Mutex<()>,
    /// Held by the call that retries a lookup. The calls behind it report its `lookup_error` if they time out.
    lookup_turn: tokio::sync::Mutex<()>,
    lookup_error: LastError,
    /// The id for partitions that are started from now on.
    ids: ArcSwap<ProducerIds>,
    hashes: ChosenHashes,
    /// The task that looks for deleted topics; it starts with the first topic.
    sweeper: OnceLock<AbortHandle>,
    delivered: Arc<DeliveryState>,
    linger: Arc<SharedLinger>,
    conditional: ConditionalAppends,
    id_lanes: IdLanes,
    is_closed: AtomicBool,
    /// The last batches of partitions that a re-created topic no longer has. A flush must wait until they have failed.
    removed_batches: Mutex<Vec<Arc<BatchCompletion>>>,
}

/// A topic's partitions, as this producer knows them.
#[derive(Debug)]
struct TopicQueues {
    metadata: Arc<TopicMetadata>,
    queues: Vec<Arc<PartitionQueue>>,
    hash: Arc<ChosenHash>,
    known_since: Instant,
    is_refreshing: AtomicBool,
    /// Whether a refresh failed permanently, or a worker found the metadata wrong. The next record then waits for a new lookup.
    needs_lookup: Arc<AtomicBool>,
    /// The partition that records without a key go to at the moment.
    sticky: AtomicU32,
}

impl Producer {
    /// Sends a record and waits for its acknowledgement.
    ///
    /// # Errors
    /// If it could not be delivered; see [`SendError`].
    pub async fn send(&self, topic: &str, record: Record) -> Result<RecordMetadata, SendError> {
        self.enqueue(topic, record).await?.await
    }

    /// Sends a record to this partition and waits for its acknowledgement.
    ///
    /// # Errors
    /// If it could not be delivered; see [`SendError`].
    pub async fn send_to(
        &self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<RecordMetadata, SendError> {
        self.enqueue_to(topic, partition, record).await?.await
    }

    /// Enqueues a record, and waits only for room in the producer's memory (and for the topic to be looked up the
    /// first time). A record without a timestamp gets the time of this call. A call that is cancelled has enqueued nothing.
    ///
    /// A call that finds room does not yield, because concurrent calls could then change their order. On a runtime with one thread, a
    /// loop with long synchronous work must call [`tokio::task::yield_now`], so that its records are sent meanwhile.
    ///
    /// # Errors
    /// If the topic is not known, the record cannot be sent as it is, or no room came within the delivery timeout.
    pub async fn enqueue(&self, topic: &str, record: Record) -> Result<Delivery, SendError> {
        self.shared.enqueue(topic, None, record, Backpressure::Wait).await
    }

    /// As [`Producer::enqueue`], to this partition.
    ///
    /// # Errors
    /// As [`Producer::enqueue`], and if the topic has no such partition.
    pub async fn enqueue_to(
        &self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<Delivery, SendError> {
        self.shared.enqueue(topic, Some(partition), record, Backpressure::Wait).await
    }

    /// As [`Producer::enqueue`], but refuses the record instead of waiting for memory or for the end of an outage.
    ///
    /// Only a topic's lookup can make it wait, as for the topic's first record: for one attempt of at most a second, and not at
    /// all while [`Client::health`] reaches no broker. In an outage, records for known topics are accepted until the memory is full.
    /// Their deliveries then wait for the delivery timeout. To answer a caller in time, use [`Producer::send_within`].
    ///
    /// # Errors
    /// [`SendError::BufferFull`], the lookup's error, or as [`Producer::enqueue`]. The record was not sent.
    pub async fn try_enqueue(&self, topic: &str, record: Record) -> Result<Delivery, SendError> {
        self.shared.enqueue(topic, None, record, Backpressure::Refuse).await
    }

    /// As [`Producer::try_enqueue`], to this partition.
    ///
    /// # Errors
    /// As [`Producer::try_enqueue`], and if the topic has no such partition.
    pub async fn try_enqueue_to(
        &self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<Delivery, SendError> {
        self.shared.enqueue(topic, Some(partition), record, Backpressure::Refuse).await
    }

    /// Returns the partition to which this producer sends the records of this key. Adding partitions to the topic changes the
    /// result: like a send, a call refreshes metadata in the background once it is older than
    /// [`ClientConfig::metadata_age_max`](crate::ClientConfig::metadata_age_max). A [`Partitioner::Custom`]
    /// gets a record that has only the key.
    ///
    /// # Errors
    /// If the topic cannot be looked up, or the partitioner is [`Partitioner::RoundRobin`].
    pub async fn partition_for(
        &self,
        topic: &str,
        key: impl AsRef<[u8]>,
    ) -> Result<PartitionIndex, SendError> {
        let record = Record::tombstone(key.as_ref().to_vec());
        let topic = self.shared.topic(topic, Instant::now(), Backpressure::Wait).await?;
        self.shared.refresh_if_old(&topic);
        let hash = self.shared.choose_hash(&topic.hash, &topic.metadata, Backpressure::Wait).await;
        match self.shared.options.partitioner.choose(&record, topic.metadata.partitions(), hash) {
            PartitionChoice::Partition(partition) => Ok(PartitionIndex(partition)),
            PartitionChoice::Sticky | PartitionChoice::Next => {
                let why = "this producer's partitioner ignores keys: build it with Partitioner::KeyHash";
                Err(Error::InvalidRequest(why.into()).into())
            }
        }
    }

    /// Returns the partitions whose records wait because of a retriable error, such as a full disk, too few
    /// in-sync replicas or no reachable leader.
    ///
    /// This shows trouble before the delivery timeout fails a record. It takes one lock per partition, so
    /// call it at most a few times a second.
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let topics = self.shared.topics.load();
        let queues = topics.iter().flat_map(|topic| &topic.queues);
        queues.filter_map(|queue| lock(&queue.obstacle).clone()).collect()
    }
}

impl ProducerInner {
    async fn enqueue(
        self: &Arc<Self>,
        topic: &str,
        partition: Option<PartitionIndex>,
        mut record: Record,
        backpressure: Backpressure,
    ) -> Result<Delivery, SendError> {
        let span = self.options.injector.as_ref().map(|injector| injector.send_span(topic, &mut record));
        let memory = accumulator::record_bytes_max(&record);
        let enqueued = match self.try_add_to_batch(topic, partition, &record, memory) {
            Some(placed) => placed,
            // Boxed, because callers move this future for each record, and one that can look up a topic has kilobytes.
            None => Box::pin(self.add_to_batch(topic, partition, &record, memory, backpressure)).await,
        };

        if enqueued.is_err() {
            self.delivered.counters.add_failed(1);
            // A loop that repeats a refused record must let the workers free memory.
            tokio::task::coop::consume_budget().await;
        }
        match (span, &enqueued) {
            (None, _) => {}
            (Some(span), Ok(delivery)) => delivery.attach_span(span),
            (Some(span), Err(error)) => traces::record_error(&span, error),
        }
        enqueued
    }

    /// The fast path of [`ProducerInner::add_to_batch`], for a known topic and free memory.
    fn try_add_to_batch(
        self: &Arc<Self>,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: &Record,
        memory: usize,
    ) -> Option<Result<Delivery, SendError>> {
        let topics = self.topics.load();
        let topic = find_topic(&topics, topic).filter(|topic| topic.is_usable())?;
        if self.is_closed.load(Ordering::Acquire) || self.check_record(topic, partition, memory).is_err() {
            return None;
        }
        if partition.is_none() && record.key.is_some() {
            topic.hash.get(&topic.metadata)?;
        }
        let permit = self.delivered.memory.try_acquire_many(memory as u32).ok()?;
        Some(self.append(topic, partition, record, permit, None))
    }

    fn usable_topic(&self, name: &str) -> Option<Arc<TopicQueues>> {
        self.known_topic(name).filter(|known| known.is_usable())
    }

    /// Refreshes old metadata in the background, so that an outage blocks neither sending nor closing.
    fn refresh_if_old(self: &Arc<Self>, known: &Arc<TopicQueues>) {
        if known.known_since.elapsed() >= self.client.brokers().config().metadata_age_max {
            self.refresh(known);
        }
    }

    /// Starts a metadata refresh, unless one is running.
    fn refresh(self: &Arc<Self>, known: &Arc<TopicQueues>) {
        if known.is_refreshing.swap(true, Ordering::AcqRel) {
            return;
        }
        let producer = Arc::downgrade(self);
        let client = self.client.clone();
        let known = Arc::clone(known);
        tokio::spawn(async move {
            let last_error = LastError::default();
            let lookup = look_up_topic(&client, &known.metadata.name, None, &last_error);
            let looked_up = tokio::time::timeout(REFRESH_TIME_MAX, lookup).await;
            let Some(producer) = producer.upgrade() else { return };
            match looked_up {
                Ok(Ok(metadata)) => drop(producer.update_topic(metadata)),
                Err(_) => known.is_refreshing.store(false, Ordering::Release),
                Ok(Err(_)) => {
                    known.needs_lookup.store(true, Ordering::Release);
                    known.is_refreshing.store(false, Ordering::Release);
                }
            }
        });
    }

    fn known_topic(&self, name: &str) -> Option<Arc<TopicQueues>> {
        find_topic(&self.topics.load(), name).cloned()
    }

    /// Stores the topic's metadata, and creates queues for new partitions.
    fn update_topic(&self, mut metadata: Arc<TopicMetadata>) -> Arc<TopicQueues> {
        let _updating = lock(&self.updating);
        let known = self.known_topic(&metadata.name);
        // A topic never loses partitions, so such metadata is stale. Their workers must stay, because they hold the sequence numbers.
        if let Some(known) = &known
            && known.metadata.id == metadata.id
            && known.metadata.partitions() > metadata.partitions()
        {
            metadata = Arc::clone(&known.metadata);
        }
        let needs_lookup = known.as_ref().map(|known| Arc::clone(&known.needs_lookup)).unwrap_or_default();

        let policy = self.batch_policy(&metadata);
        let mut queues: Vec<_> = known.map(|known| known.queues.clone()).unwrap_or_default();
        // A topic created again under the same name may have fewer partitions.
        let superfluous = queues.split_off(queues.len().min(metadata.leaders.len()));
        superfluous.iter().for_each(|queue| self.remove_partition(queue));
        if !superfluous.is_empty() {
            // An undeletion can bring these partitions back. Their new workers start at sequence 0, so they need a new producer id.
            self.ids.store(Arc::default());
        }
        queues.iter().for_each(|queue| lock(&queue.accumulator).set_policy(policy));
        for partition in queues.len() as u32..metadata.partitions() {
            queues.push(self.start_partition(&metadata, PartitionIndex(partition), policy, &needs_lookup));
        }

        // Producers that start together do not all begin with partition 0.
        let sticky = (Jitter::from_entropy().next_u64() % u64::from(metadata.partitions())) as u32;
        let known_since = Instant::now();
        let topic = Arc::new(TopicQueues {
            hash: self.hashes.of(&metadata),
            metadata,
            queues,
            known_since,
            is_refreshing: AtomicBool::new(false),
            needs_lookup,
            sticky: AtomicU32::new(sticky),
        });
        let mut topics = self.topics.load().to_vec();
        match topics.binary_search_by(|other| other.metadata.name.cmp(&topic.metadata.name)) {
            Ok(at) => topics[at] = Arc::clone(&topic),
            Err(at) => topics.insert(at, Arc::clone(&topic)),
        }
        self.topics.store(Arc::new(topics));
        topic.needs_lookup.store(false, Ordering::Release);
        topic
    }

    fn batch_policy(&self, metadata: &TopicMetadata) -> BatchPolicy {
        BatchPolicy {
            linger: self.options.linger,
            open_time_max: self.options.linger.max(self.options.delivery_timeout / 10),
            full_bytes: self.options.batch_bytes.min(metadata.message_bytes_max),
            compression: self.options.compression,
            timestamp_type: metadata.timestamp_type,
        }
    }

    fn start_partition(
        &self,
        metadata: &TopicMetadata,
        partition: PartitionIndex,
        policy: BatchPolicy,
        needs_lookup: &Arc<AtomicBool>,
    ) -> Arc<PartitionQueue> {
        let accumulator =
            Accumulator::new(Arc::clone(&metadata.name), partition, policy, Arc::clone(&self.linger));
        let queue = Arc::new(PartitionQueue {
            accumulator: Mutex::new(accumulator),
            changed: Notify::new(),
            is_aborted: AtomicBool::new(false),
            obstacle: Mutex::default(),
            load: PartitionLoad::default(),
            completed_records: AtomicU64::new(0),
            last_transaction: Mutex::default(),
        });
        let acks = self.options.acks;
        let delivery_timeout = self.options.delivery_timeout;
        let retry = Retry::new(self.client.brokers().config().backoff, Jitter::from_entropy());
        let is_idempotent = self.options.is_idempotent;
        let policy = DeliveryPolicy { acks, timeout: delivery_timeout, is_idempotent };
        let pipeline = match self.options.transactional {
            Some(_) => Pipeline::transactional(policy, retry),
            None => Pipeline::new(policy, retry),
        };
        let worker = Worker {
            client: self.client.clone(),
            topic: Arc::clone(&metadata.name),
            partition,
            acks,
            delivery_timeout,
            queue: Arc::clone(&queue),
            needs_lookup: Arc::clone(needs_lookup),
            delivered: Arc::clone(&self.delivered),
            ids: self.ids.load_full(),
            transactional: self.options.transactional.clone(),
            pipeline,
            is_obstructed: false,
            health: HealthCheck::default(),
        };
        tokio::spawn(worker.run());
        queue
    }

    /// Appends a record to a partition's queue; `permit` holds the producer memory for the record. The delivery timeout
    /// starts at `called_at`, or now.
    fn append(
        self: &Arc<Self>,
        topic: &Arc<TopicQueues>,
        partition: Option<PartitionIndex>,
        record: &Record,
        permit: SemaphorePermit<'_>,
        called_at: Option<Instant>,
    ) -> Result<Delivery, SendError> {
        let choice = match partition {
            None => {
                let hash = topic.hash.get(&topic.metadata).unwrap_or_default();
                self.options.partitioner.choose(record, topic.metadata.partitions(), hash)
            }
            Some(partition) => PartitionChoice::Partition(partition.0),
        };
        let memory = permit.num_permits();
        let (queue, mut accumulator) = topic.lock_queue(choice, memory);
        // The clock is read under the lock, so that timestamps follow the order of the records.
        let timestamp = crate::time::clock::now();
        accumulator.seal_if_old(timestamp, called_at);
        let appended =
            accumulator.append(record, memory, timestamp, || called_at.unwrap_or_else(Instant::now))?;
        drop(accumulator);
        permit.forget();
        // Wake the partition's worker once per batch, not for each record.
        if appended.wake {
            queue.changed.notify_one();
            self.refresh_if_old(topic);
        }
        Ok(appended.delivery)
    }

    /// Checks that the partition exists and the record fits. `record_bytes` is what it takes of a batch, which it must fit alone.
    fn check_record(
        &self,
        topic: &TopicQueues,
        partition: Option<PartitionIndex>,
        record_bytes: usize,
    ) -> Result<(), SendError> {
        let partitions = topic.metadata.partitions();
        if let Some(partition) = partition.filter(|partition| partition.0 >= partitions) {
            let topic = topic.metadata.name.to_string();
            return Err(SendError::UnknownPartition { topic, partition, partitions });
        }
        let bytes = HEADER_LEN + record_bytes;
        let limit = match self.options.compression {
            Compression::None => topic.metadata.message_bytes_max,
            // The size is known only after compression.
            _ => limits::BATCH_BYTES_MAX,
        };
        let limit = limit.min(self.options.memory_bytes);
        if bytes > limit {
            return Err(SendError::RecordTooLarge { bytes, limit });
        }
        Ok(())
    }

    fn abort_workers(&self) {
        if let Some(sweeper) = self.sweeper.get() {
            sweeper.abort();
        }
        let topics = self.topics.load();
        topics.iter().flat_map(|topic| &topic.queues).for_each(|queue| queue.abort());
    }
}

impl Drop for ProducerInner {
    fn drop(&mut self) {
        // The records of a transaction are discarded by its abort.
        if self.options.transactional.is_none()
            && let records @ 1.. = self.buffered_records()
        {
            self.client.report_discarded_records(records);
        }
        self.abort_workers();
    }
}

fn find_topic<'a>(topics: &'a [Arc<TopicQueues>], name: &str) -> Option<&'a Arc<TopicQueues>> {
    topics.binary_search_by(|topic| (*topic.metadata.name).cmp(name)).ok().map(|at| &topics[at])
}

/// A partition's queue, and its accumulator under its lock.
type LockedQueue<'a> = (&'a PartitionQueue, MutexGuard<'a, Accumulator>);

impl TopicQueues {
    fn is_usable(&self) -> bool {
        !self.needs_lookup.load(Ordering::Acquire)
    }

    /// Returns the queue for a record that takes `memory` bytes.
    fn lock_queue(&self, choice: PartitionChoice, memory: usize) -> LockedQueue<'_> {
        match choice {
            PartitionChoice::Partition(partition) => self.lock_partition(partition),
            PartitionChoice::Next => {
                self.lock_partition(self.sticky.fetch_add(1, Ordering::Relaxed) % self.queues.len() as u32)
            }
            PartitionChoice::Sticky => self.sticky_queue(memory),
        }
    }

    fn lock_partition(&self, partition: u32) -> LockedQueue<'_> {
        let queue = &self.queues[partition as usize];
        (queue, lock(&queue.accumulator))
    }

    /// The partition whose batch is being filled. After that batch is full or was sent, the next partition follows; also if this one
    /// does not accept the batch and another one would.
    fn sticky_queue(&self, memory: usize) -> LockedQueue<'_> {
        let partitions = self.queues.len() as u32;
        let current = self.sticky.load(Ordering::Relaxed) % partitions;
        let (queue, mut accumulator) = self.lock_partition(current);
        let must_leave = match accumulator.batch_state_for(memory) {
            OpenBatch::None => true,
            OpenBatch::Full => {
                accumulator.seal();
                queue.changed.notify_one();
                true
            }
            OpenBatch::HasRoom { records, created_at } => match queue.load.send_delay(|| 0) {
                SendDelay::Immediate => return (queue, accumulator),
                // Reading the clock and the other partitions for each record would cost too much.
                SendDelay::Waits(_)
                    if !records.is_power_of_two() || created_at.elapsed() < BATCH_STUCK_AFTER =>
                {
                    return (queue, accumulator);
                }
                // Every other partition may reject as well.
                SendDelay::Refused(_) if !records.is_power_of_two() => return (queue, accumulator),
                SendDelay::Waits(_) | SendDelay::Refused(_) => false,
            },
        };
        drop(accumulator);
        let (next, send_delay) = load::least_loaded_partition(current, partitions, |at| self.send_delay(at));
        if !must_leave && !send_delay.is_much_better_than(self.send_delay(current)) {
            return self.lock_partition(current);
        }
        self.sticky.store(next, Ordering::Relaxed);
        self.lock_partition(next)
    }

    /// Returns how long a new batch of this partition would wait.
    fn send_delay(&self, partition: u32) -> SendDelay {
        let has_leader = self.metadata.leaders.get(partition as usize).is_some_and(|l| l.leader.is_some());
        if !has_leader && self.known_since.elapsed() < LEADERLESS_MARK_TTL {
            return SendDelay::Refused(0);
        }
        let queue = &self.queues[partition as usize];
        queue.load.send_delay(|| lock(&queue.accumulator).sealed_count())
    }
}
