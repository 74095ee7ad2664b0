//! [`Producer::send_if`]: makes one batch of the records, and sends it after the records that are enqueued for its partition.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quire_protocol::batch::{BatchBuilder, Compression, HEADER_LEN, Record};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::Placement;
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp, limits};
use tokio::time::{Instant, timeout_at};
use tracing::Span;

use super::admission::Backpressure;
use super::conditional::relied_on;
use super::conditional::{Condition, ConditionalBatch, KeyPlacement, SendIfError};
use super::delivery::BatchCompletion;
use super::partitioner::{PartitionChoice, Partitioner};
use super::{Producer, ProducerInner, RecordMetadata, SendError, accumulator, admission};
use crate::error::Error;
use crate::metadata::TopicMetadata;
use crate::telemetry::slow_warning::LastError;
use crate::telemetry::traces;

type Outcome = Result<RecordMetadata, SendIfError>;

/// One call of [`Producer::send_if`], with its share of the producer's memory.
struct ConditionalSend {
    producer: Arc<ProducerInner>,
    topic: String,
    records: Vec<Record>,
    condition: Condition,
    memory: usize,
    called_at: Instant,
}

impl Producer {
    /// Appends the records to one partition, together or not at all, if the condition holds. Returns the metadata of the last record.
    ///
    /// ```no_run
    /// # async fn run(client: quire_client::Client, producer: quire_client::Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// use quire_client::{Condition, Record, SendIfError};
    ///
    /// let last = client.latest("orders", "order-7").await?;
    /// let unchanged = Condition::last_offset("order-7", last.map(|record| record.offset));
    /// match producer.send_if("orders", [Record::new("order-7", "paid")], unchanged).await {
    ///     Ok(sent) => println!("appended at {}", sent.offset),
    ///     Err(SendIfError::Conflict { current, .. }) => println!("another writer came first: {current:?}"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    /// - The append is idempotent and waits for [`Acks::All`](crate::Acks::All), whatever the producer's settings. It is retried until
    ///   the delivery timeout, for at most 10 minutes, and never conflicts with its own earlier attempt.
    /// - Records that were enqueued for the partition before the call are appended first. Concurrent calls have no order.
    /// - Under a condition on a key, at least one record must have that key, and the partitioner chooses its partition. Other
    ///   records without a key go there too.
    /// - The append is refused if the key has records in another partition, or if the topic's keys follow another partitioner, such as
    ///   librdkafka's. The error names the [`Partitioner`] to build the producer with.
    /// - Dropping the future does not cancel the append. [`Producer::flush`] waits for it, but only this call reports its error.
    ///
    /// # Errors
    /// [`SendIfError::Conflict`] if the condition does not hold, and [`SendIfError::OutcomeUnknown`] if the records may have been
    /// appended. Otherwise as [`Producer::send`]; also if there is no record, the
    /// records exceed the topic's `max.message.bytes` together, or their keys belong to different partitions.
    pub async fn send_if(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = Record>,
        condition: Condition,
    ) -> Result<RecordMetadata, SendIfError> {
        self.shared.send_if(topic, records.into_iter().collect(), condition).await
    }

    /// Names this producer's hash to the brokers, as it does before its first keyed record. Call it if you choose partitions by that
    /// hash yourself, as for [`Condition::end_offset`]: a topic's first keys may fit several hashes, and tools then ask for the hash.
    ///
    /// # Errors
    /// If the topic cannot be looked up.
    pub async fn announce_key_hash(&self, topic: &str) -> Result<(), SendError> {
        let shared = &self.shared;
        let last_error = LastError::default();
        let lookup = admission::look_up_topic(&shared.client, topic, None, &last_error);
        let topic = shared.limit_lookup(Instant::now().into_std(), &last_error, lookup).await?;
        shared.choose_hash(&shared.hashes.of(&topic), &topic, Backpressure::Wait).await;
        Ok(())
    }
}

impl ProducerInner {
    async fn send_if(
        self: &Arc<Self>,
        topic: &str,
        mut records: Vec<Record>,
        condition: Condition,
    ) -> Outcome {
        let called_at = Instant::now();
        let running = self.conditional.start();
        let spans: Vec<_> = match &self.options.injector {
            Some(injector) => records.iter_mut().map(|record| injector.send_span(topic, record)).collect(),
            None => Vec::new(),
        };
        let count = records.len() as u64;
        let memory = match self.admit_conditional(&records, &condition, called_at).await {
            Ok(memory) => memory,
            Err(error) => {
                tokio::task::coop::consume_budget().await;
                return self.report_outcome(count, &spans, Err(error.into()));
            }
        };
        let send = ConditionalSend {
            producer: Arc::clone(self),
            topic: topic.to_owned(),
            records,
            condition,
            memory,
            called_at,
        };
        let task = tokio::spawn(async move {
            let outcome = send.producer.report_outcome(count, &spans, send.deliver().await);
            drop((spans, send, running));
            outcome
        });
        task.await.unwrap_or_else(|error| match error.try_into_panic() {
            // A custom partitioner can panic.
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(SendIfError::OutcomeUnknown { cause: SendError::Closed }),
        })
    }

    /// Checks the call, and takes the producer's memory for its records. Returns the bytes taken.
    async fn admit_conditional(
        &self,
        records: &[Record],
        condition: &Condition,
        called_at: Instant,
    ) -> Result<usize, SendError> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(SendError::Closed);
        }
        if !(1..=limits::BATCH_RECORDS_MAX).contains(&records.len()) {
            let count = records.len();
            let max = limits::BATCH_RECORDS_MAX;
            let message = format!("a conditional append takes 1 to {max} records, not {count}");
            return Err(Error::InvalidRequest(message).into());
        }
        condition.check(records)?;
        let memory =
            records.iter().map(accumulator::record_bytes_max).sum::<usize>().min(self.options.memory_bytes);
        self.wait_for_memory(memory, || called_at.into_std()).await?.forget();
        Ok(memory)
    }

    /// Counts the records and completes their spans. A conflict is an expected result, so it does not count as a failure.
    fn report_outcome(&self, records: u64, spans: &[Span], outcome: Outcome) -> Outcome {
        match &outcome {
            Ok(last) => {
                self.delivered.counters.add_sent(records);
                for (before_last, span) in (0..).zip(spans.iter().rev()) {
                    traces::record_offset(
                        span,
                        last.partition,
                        Offset(last.offset.0.saturating_sub(before_last)),
                    );
                }
            }
            Err(error) => {
                self.delivered.counters.add_failed(if error.is_conflict() { 0 } else { records });
                spans.iter().for_each(|span| traces::record_error(span, error));
            }
        }
        outcome
    }
}

impl ConditionalSend {
    async fn deliver(&self) -> Outcome {
        let now = crate::time::clock::now();
        let bytes = self.encode(now)?;
        let mut topic = self.look_up().await?;
        loop {
            let error = match self.deliver_to(&topic, bytes.clone(), now).await {
                Err(SendIfError::Send(error)) if is_metadata_outdated(&error) => error,
                outcome => return outcome,
            };
            let outdated = std::mem::replace(&mut topic, self.look_up().await?);
            let may_start_again = match topic.id == outdated.id {
                true => {
                    topic.partitions() > outdated.partitions()
                        || !topic.partitioner.hashes().contains(outdated.partitioner.hashes())
                }
                false => !self.condition.expects_records(),
            };
            if !may_start_again {
                return Err(error.into());
            }
        }
    }

    fn encode(&self, now: Timestamp) -> Result<Bytes, SendError> {
        let compression = self.producer.options.compression;
        let limit = match compression {
            Compression::None => limits::BATCH_BYTES_MAX,
            _ => limits::BATCH_DECOMPRESSED_BYTES_MAX,
        };
        let limit = limit.min(self.producer.options.memory_bytes.saturating_add(HEADER_LEN));
        let mut builder = BatchBuilder::new(compression);
        for record in &self.records {
            builder.push(record, now)?;
        }
        if builder.encoded_len() > limit {
            return Err(SendError::RecordTooLarge { bytes: builder.encoded_len(), limit });
        }
        Ok(builder.finish()?)
    }

    async fn look_up(&self) -> Result<Arc<TopicMetadata>, SendError> {
        let client = &self.producer.client;
        let called_at = self.called_at.into_std();
        let last_error = LastError::default();
        let lookup = async {
            let known = admission::look_up_topic(client, &self.topic, None, &last_error).await?;
            if known.has_key_index || !self.condition.needs_key_index() {
                return Ok(known);
            }
            // The index may have been turned on since the topic was cached.
            admission::look_up_topic(client, &self.topic, Some(called_at), &last_error).await
        };
        self.producer.limit_lookup(called_at, &last_error, lookup).await
    }

    async fn deliver_to(&self, topic: &Arc<TopicMetadata>, bytes: Bytes, now: Timestamp) -> Outcome {
        let ProducerInner { client, options, conditional, delivered, .. } = &*self.producer;
        let topic_hash = match self.condition.is_placed_by_key() {
            true => {
                self.producer.choose_hash(&self.producer.hashes.of(topic), topic, Backpressure::Wait).await
            }
            false => KeyHash::default(),
        };
        let own_hash =
            matches!(options.partitioner, Partitioner::KeyHash | Partitioner::Hash(_)).then_some(topic_hash);
        let place = |record: &Record| match options.partitioner.choose(record, topic.partitions(), topic_hash)
        {
            PartitionChoice::Partition(partition) => Some(PartitionIndex(partition)),
            PartitionChoice::Sticky | PartitionChoice::Next => None,
        };
        let partition = self.condition.choose_partition(&self.records, place)?;
        let partition_count = self.encode_placement(topic, own_hash)?;

        let timeout = options.delivery_timeout;
        let deadline = self.called_at + timeout;
        let mut topic = Arc::clone(topic);
        if partition.0 >= topic.partitions() || bytes.len() > topic.message_bytes_max {
            // The topic may have been altered since it was cached.
            let refreshed = timeout_at(deadline, client.metadata().refresh(&topic)).await;
            topic = refreshed.ok().and_then(Result::ok).filter(|new| new.id == topic.id).unwrap_or(topic);
        }
        if partition.0 >= topic.partitions() {
            let (topic, partitions) = (self.topic.clone(), topic.partitions());
            return Err(SendError::UnknownPartition { topic, partition, partitions }.into());
        }
        if bytes.len() > topic.message_bytes_max {
            return Err(
                SendError::RecordTooLarge { bytes: bytes.len(), limit: topic.message_bytes_max }.into()
            );
        }

        if timeout_at(deadline, self.wait_for_enqueued(partition)).await.is_err() {
            return Err(SendError::timed_out(timeout, None).into());
        }

        self.check_placement(&topic, partition, own_hash).await?;

        let completion = BatchCompletion::new(Arc::clone(&topic.name), partition, topic.timestamp_type);
        let condition = &self.condition;
        let records = self.records.len() as u32;
        let batch = ConditionalBatch {
            client,
            topic: Arc::clone(&topic),
            partition,
            partition_count,
            condition,
            bytes,
            records,
            started: self.called_at,
            timeout,
        };
        let delivery = batch.deliver(conditional, || delivered.counters.add_retried(records.into())).await;
        let ack = delivery?;
        let timestamp = self.records.last().and_then(|last| last.timestamp).unwrap_or(now);
        Ok(completion.metadata(&ack, records - 1, timestamp))
    }

    /// Returns the facts behind the choice of the partition, which the leader must confirm.
    fn encode_placement(
        &self,
        topic: &TopicMetadata,
        hash: Option<KeyHash>,
    ) -> Result<Option<NonZeroU32>, Error> {
        let partitions = topic.partitions();
        let expected = self.condition.partition_count;
        if let Some(expected) = expected.filter(|expected| *expected < partitions) {
            let message = format!(
                "\"{}\" has {partitions} partitions, and the condition expects {expected}",
                self.topic
            );
            return Err(Error::broker(ErrorCode::InvalidPartitionCount, message));
        }
        if self.condition.is_placed_by_key() {
            return Ok(relied_on(topic, hash).encode());
        }
        Ok(expected.and_then(|partitions| Placement { partitions, hashes: KeyHashes::NONE }.encode()))
    }

    /// Fails if the partitioner has chosen a partition in which the condition's key does not belong.
    async fn check_placement(
        &self,
        topic: &TopicMetadata,
        partition: PartitionIndex,
        hash: Option<KeyHash>,
    ) -> Result<(), SendError> {
        let ProducerInner { client, options, .. } = &*self.producer;
        // Without an index, the leader refuses the condition with advice.
        let (Some(key), true) = (self.condition.placed_key(), topic.has_key_index) else { return Ok(()) };
        let placement = KeyPlacement { client, topic, key, partition, hash };

        let (after, deadline) = (options.delivery_timeout, self.called_at + options.delivery_timeout);
        let check = Box::pin(placement.check(deadline.saturating_duration_since(Instant::now())));
        match timeout_at(deadline, check).await {
            Ok(Err(cause)) if cause.is_retriable() => Err(SendError::timed_out(after, Some(cause))),
            Ok(checked) => Ok(checked?),
            Err(_) => Err(SendError::timed_out(after, None)),
        }
    }

    /// Sends the partition's enqueued records, and waits until each is acknowledged or has failed.
    async fn wait_for_enqueued(&self, partition: PartitionIndex) {
        let Some(topic) = self.producer.known_topic(&self.topic) else { return };
        let Some(queue) = topic.queues.get(partition.0 as usize) else { return };
        let last = lock(&queue.accumulator).flush();
        if let Some(last) = last {
            queue.changed.notify_one();
            last.wait_until_done().await;
        }
    }
}

/// Returns whether the cached metadata may be that of a deleted topic of the same name, or have too few partitions.
pub(super) fn is_metadata_outdated(error: &SendError) -> bool {
    let SendError::Broker(error) = error else { return false };
    matches!(error.code(), Some(ErrorCode::UnknownTopic | ErrorCode::InvalidPartitionCount))
}

impl Drop for ConditionalSend {
    fn drop(&mut self) {
        self.producer.delivered.memory.add_permits(self.memory);
    }
}
