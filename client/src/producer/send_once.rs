//! [`Producer::send_once`]: gives a record its id, chooses its partition, and queues it there.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::batch::{HEADER_LEN, Record};
use quire_protocol::condition::ID_HEADER;
use quire_protocol::key_hash::KeyHash;
use quire_protocol::{Offset, PartitionIndex, limits};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::caller::Callers;
use super::conditional::{ID_HASH, IdCall, IdCallReply};
use super::partitioner::{PartitionChoice, Partitioner};
use super::send_if::is_metadata_outdated;
use super::{Caller, Producer, ProducerInner, RecordMetadata, SendError, accumulator, admission};
use crate::error::Error;
use crate::metadata::TopicMetadata;
use crate::telemetry::slow_warning::LastError;
use crate::telemetry::traces;

/// Where the only record with an id is.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SentOnce {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset of the first record with the id. It is committed.
    pub offset: Offset,
    /// The acknowledgement of the record; `None` for a repeat.
    pub appended: Option<RecordMetadata>,
}

/// The future result of [`Producer::enqueue_once`]. Dropping it does not cancel the send.
#[derive(Debug)]
#[must_use = "a failure is seen only by awaiting this, or by flush"]
pub struct OnceDelivery(oneshot::Receiver<Result<SentOnce, SendError>>);

/// The start of a call, and the time that it may take.
#[derive(Debug, Clone, Copy)]
struct CallTime {
    called_at: Instant,
    timeout: Duration,
}

impl SentOnce {
    /// Whether the topic had the id already: from another call, or from an attempt of this call whose response was lost.
    pub fn is_repeat(&self) -> bool {
        self.appended.is_none()
    }
}

impl Future for OnceDelivery {
    type Output = Result<SentOnce, SendError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = Pin::new(&mut self.get_mut().0).poll(context);
        received.map(|outcome| outcome.unwrap_or_else(|_| Err(SendError::Closed.with_unknown_outcome())))
    }
}

impl Producer {
    /// Stores the record, unless the topic has it already under this id. Returns the offset of the record that has the id, so the
    /// call can be repeated after any error, by any program. The topic needs `key.index.enable=true`.
    ///
    /// ```no_run
    /// # async fn run(producer: quire_client::Producer) -> Result<(), quire_client::SendError> {
    /// let payment = quire_client::Record::new("account-7", "30 EUR");
    /// let first = producer.send_once("payments", "payment-41", payment.clone()).await?;
    /// let again = producer.send_once("payments", "payment-41", payment).await?;
    /// assert!(again.is_repeat() && again.offset == first.offset);
    /// # Ok(())
    /// # }
    /// ```
    /// - The id becomes the header `quire.id`, and is remembered as long as its record.
    /// - A repeat needs the same key. A record without a key is placed by its id.
    /// - If the topic has grown, or its keys follow another partitioner, the producer first looks for the id in the
    ///   [other partitions that can have the record](crate::TopicPartitioner::partitions_of).
    /// - The append waits for [`Acks::All`](crate::Acks::All), whatever the producer's settings. Concurrent calls share batches.
    /// - Records with ids keep their order in a partition. They have no order with those of [`Producer::enqueue`].
    /// - Dropping the future does not cancel the send. [`Producer::flush`] waits for it, but only this call reports its error.
    ///
    /// # Errors
    /// As [`Producer::send`]. Also if the id is empty or longer than 4,096 bytes, the topic has no key index or is compacted without a
    /// `min.compaction.lag.ms`, or the partition's leader runs release 0.2.0.
    pub async fn send_once(
        &self,
        topic: &str,
        id: impl AsRef<[u8]>,
        record: Record,
    ) -> Result<SentOnce, SendError> {
        self.send_once_within(topic, id, record, self.shared.options.delivery_timeout).await
    }

    /// As [`Producer::send_once`], but gives up after `timeout`. The producer does not send the record afterwards.
    ///
    /// # Errors
    /// As [`Producer::send_once`].
    pub async fn send_once_within(
        &self,
        topic: &str,
        id: impl AsRef<[u8]>,
        record: Record,
        timeout: Duration,
    ) -> Result<SentOnce, SendError> {
        let id = Bytes::copy_from_slice(id.as_ref());
        let time = CallTime { called_at: Instant::now(), timeout: crate::time::clock::bounded(timeout) };
        match self.shared.enqueue_once(topic, id.clone(), record.clone(), time, None).await?.await {
            // The failed attempt has refreshed the metadata.
            Err(error) if is_metadata_outdated(&error) => {
                self.shared.enqueue_once(topic, id, record, time, None).await?.await
            }
            outcome => outcome,
        }
    }

    /// As [`Producer::send_once`], but waits only for memory and the topic's lookup, like [`Producer::enqueue`].
    ///
    /// # Errors
    /// As [`Producer::enqueue`], and if the id is empty or too long.
    pub async fn enqueue_once(
        &self,
        topic: &str,
        id: impl AsRef<[u8]>,
        record: Record,
    ) -> Result<OnceDelivery, SendError> {
        let time = CallTime { called_at: Instant::now(), timeout: self.shared.options.delivery_timeout };
        let id = Bytes::copy_from_slice(id.as_ref());
        let mut callers = Callers::default();
        callers.add(Caller::current());
        self.shared.enqueue_once(topic, id, record, time, Some(callers)).await
    }
}

impl ProducerInner {
    async fn enqueue_once(
        self: &Arc<Self>,
        topic: &str,
        id: Bytes,
        record: Record,
        time: CallTime,
        callers: Option<Callers>,
    ) -> Result<OnceDelivery, SendError> {
        let running = self.conditional.start();
        let mut record = record.without_header(ID_HEADER).with_header(ID_HEADER, id.clone());
        record.timestamp.get_or_insert_with(crate::time::clock::now);
        let span = self.options.injector.as_ref().map(|injector| injector.send_span(topic, &mut record));
        let memory = accumulator::record_bytes_max(&record);

        let (timeout, deadline) = (time.timeout, time.called_at + time.timeout);
        let last_error = LastError::default();
        let admitting = async {
            self.check_id_call(&id, memory)?;
            let topic = self.indexed_topic(topic, time.called_at, &last_error).await?;
            let (partition, hash) = self.partition_of_id(&topic, &id, &record).await?;
            self.wait_for_memory(memory, || time.called_at.into_std()).await?.forget();
            Ok::<_, SendError>((topic, partition, hash))
        };
        let admitted = timeout_at(deadline, admitting).await.unwrap_or_else(|_| {
            // The probes connect in the background, which may take longer than any call waits.
            self.client.start_probing();
            Err(SendError::timed_out(timeout, last_error.latest().or_else(|| self.client.outage())))
        });
        let (topic, partition, hash) = match admitted {
            Ok(placed) => placed,
            Err(error) => {
                self.delivered.counters.add_failed(1);
                span.iter().for_each(|span| traces::record_error(span, &error));
                // A loop that repeats a refused record must not block the runtime.
                tokio::task::coop::consume_budget().await;
                return Err(error);
            }
        };

        let (sender, receiver) = oneshot::channel();
        let reply =
            IdCallReply { sender, span, callers, memory, delivered: Arc::clone(&self.delivered), running };
        self.id_lanes.push(
            self,
            topic,
            partition,
            IdCall { id, record, hash, timeout, deadline, is_in_doubt: false, reply },
        );
        Ok(OnceDelivery(receiver))
    }

    fn check_id_call(&self, id: &[u8], memory: usize) -> Result<(), SendError> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(SendError::Closed);
        }
        let (length, length_max) = (id.len(), limits::LOOKUP_KEY_BYTES_MAX);
        if !(1..=length_max).contains(&length) {
            return Err(
                Error::InvalidRequest(format!("an id has 1 to {length_max} bytes, not {length}")).into()
            );
        }
        let (bytes, limit) = (HEADER_LEN + memory, self.options.memory_bytes.min(limits::BATCH_BYTES_MAX));
        if bytes > limit {
            return Err(SendError::RecordTooLarge { bytes, limit });
        }
        Ok(())
    }

    /// Returns the topic's metadata. If that has no key index, it is newer than the call, and the leader refuses the record with advice.
    async fn indexed_topic(
        &self,
        name: &str,
        called_at: Instant,
        last_error: &LastError,
    ) -> Result<Arc<TopicMetadata>, SendError> {
        match self.client.metadata().cached_topic(name) {
            Some(topic) if topic.has_key_index => Ok(topic),
            // Boxed, because few calls need this large future.
            _ => {
                Box::pin(admission::look_up_topic(&self.client, name, Some(called_at.into_std()), last_error))
                    .await
            }
        }
    }

    /// Returns the key's partition, and the hash if one has placed the key. Without a key, the id decides.
    async fn partition_of_id(
        &self,
        topic: &TopicMetadata,
        id: &[u8],
        record: &Record,
    ) -> Result<(PartitionIndex, Option<KeyHash>), SendError> {
        let (partitioner, partitions) = (&self.options.partitioner, topic.partitions());
        if record.key.is_none() {
            return Ok((ID_HASH.partition(id, partitions), None));
        }

        let hash = self.choose_checked_hash(topic).await?;
        let partition = match partitioner.choose(record, partitions, hash) {
            PartitionChoice::Partition(partition) => PartitionIndex(partition),
            PartitionChoice::Sticky | PartitionChoice::Next => ID_HASH.partition(id, partitions),
        };
        assert!(partition.0 < partitions, "a partitioner chooses among the topic's partitions");
        Ok((partition, matches!(partitioner, Partitioner::KeyHash | Partitioner::Hash(_)).then_some(hash)))
    }
}
