//! The waits before a record enters a batch: for its topic's metadata, and for memory. They count against the delivery timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quire_protocol::PartitionIndex;
use quire_protocol::batch::Record;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep_until, timeout_at};

use super::{Delivery, ProducerInner, SendError, TopicQueues, deleted};
use crate::client::Client;
use crate::error::Error;
use crate::metadata::TopicMetadata;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::{self, LastError};

/// The longest wait for a lookup that is not retried.
const SINGLE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How a call reacts to full memory or an unreachable cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backpressure {
    Wait,
    Refuse,
}

impl ProducerInner {
    /// Puts a record into a batch of this partition, or of the one that the partitioner chooses. It takes `memory` bytes.
    pub(super) async fn add_to_batch(
        self: &Arc<Self>,
        name: &str,
        partition: Option<PartitionIndex>,
        record: &Record,
        memory: usize,
        backpressure: Backpressure,
    ) -> Result<Delivery, SendError> {
        let called_at = Instant::now();
        let mut topic = self.topic(name, called_at, backpressure).await?;

        if let Err(refusal) = self.check_record(&topic, partition, memory) {
            // The topic may have been altered since it was cached.
            topic = match self.look_up_once(name, called_at).await {
                Err(error) if error.is_retriable() => return Err(refusal),
                refreshed => refreshed?,
            };
            self.check_record(&topic, partition, memory)?;
        }

        if partition.is_none() && record.key.is_some() {
            self.choose_hash(&topic.hash, &topic.metadata, backpressure).await;
        }

        let permit = match backpressure {
            Backpressure::Wait => self.wait_for_memory(memory, || self.timeout_start(called_at)).await?,
            Backpressure::Refuse => {
                self.try_take_memory(memory).ok_or_else(|| self.buffer_full_error(Duration::ZERO))?
            }
        };
        self.append(
            &topic,
            partition,
            record,
            permit,
            Some(self.timeout_start(called_at).min(Instant::now())),
        )
    }

    /// Returns the topic's queues, and looks the topic up the first time.
    pub(super) async fn topic(
        self: &Arc<Self>,
        name: &str,
        called_at: Instant,
        backpressure: Backpressure,
    ) -> Result<Arc<TopicQueues>, SendError> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(SendError::Closed);
        }
        if let Some(known) = self.usable_topic(name) {
            return Ok(known);
        }
        if backpressure == Backpressure::Refuse {
            return self.look_up_once(name, called_at).await;
        }

        let looking_up = async {
            // The lock is fair, so waiting records keep their order.
            let _turn = self.lookup_turn.lock().await;
            if let Some(known) = self.usable_topic(name) {
                return Ok(known);
            }
            // A topic that is known but not usable may be outdated in the client's cache too.
            let since = self.known_topic(name).and(Some(called_at));
            let looked_up = look_up_topic(&self.client, name, since, &self.lookup_error).await;
            self.lookup_error.clear();
            self.adopt_topic(looked_up?)
        };
        self.limit_lookup(called_at, &self.lookup_error, looking_up).await
    }

    /// Gives up a lookup at the delivery timeout of a call.
    pub(super) async fn limit_lookup<T>(
        &self,
        called_at: Instant,
        last_error: &LastError,
        lookup: impl Future<Output = Result<T, SendError>>,
    ) -> Result<T, SendError> {
        let after = self.options.delivery_timeout;
        timeout_at((called_at + after).into(), lookup).await.unwrap_or_else(|_| {
            let cause = last_error.latest().unwrap_or_else(|| self.on_unanswered_lookup(after));
            Err(SendError::timed_out(after, Some(cause)))
        })
    }

    /// Takes memory, and waits for it for most of the delivery timeout. `timeout_start` may move during the wait.
    pub(super) async fn wait_for_memory(
        &self,
        bytes: usize,
        timeout_start: impl Fn() -> Instant,
    ) -> Result<SemaphorePermit<'_>, SendError> {
        if let Some(permit) = self.try_take_memory(bytes) {
            return Ok(permit);
        }

        // A record that got memory at the last moment would time out in flight, with an unknown outcome.
        let after = self.options.delivery_timeout * 9 / 10;
        let mut room = std::pin::pin!(self.delivered.memory.acquire_many(bytes as u32));
        loop {
            let start = timeout_start();
            match timeout_at((start + after).into(), &mut room).await {
                Ok(room) => return room.map_err(|_| SendError::Closed),
                Err(_) if timeout_start() == start => return Err(self.buffer_full_error(after)),
                Err(_) => {}
            }
        }
    }

    /// Fetches metadata that is newer than the call, without retries. Fails at once in a known outage.
    async fn look_up_once(
        self: &Arc<Self>,
        name: &str,
        called_at: Instant,
    ) -> Result<Arc<TopicQueues>, SendError> {
        if let Some(error) = self.client.outage() {
            return Err(error.into());
        }
        let after = SINGLE_LOOKUP_TIMEOUT.min(self.options.delivery_timeout);
        let lookup = self.client.metadata().topic_since(name, called_at);
        match timeout_at((called_at + after).into(), lookup).await {
            Ok(metadata) => self.adopt_topic(metadata?),
            Err(_) => Err(self.on_unanswered_lookup(after).into()),
        }
    }

    /// Returns the error for a lookup that was given up. The client connects in the background from now on, because that may take
    /// longer than any call waits.
    fn on_unanswered_lookup(&self, after: Duration) -> Error {
        self.client.start_probing();
        let address = self.client.brokers().profile().address().to_owned();
        Error::TimedOut { address, what: "describe topics", after }
    }

    fn adopt_topic(self: &Arc<Self>, metadata: Arc<TopicMetadata>) -> Result<Arc<TopicQueues>, SendError> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(SendError::Closed);
        }
        let sweep = || deleted::sweep_deleted_topics(Arc::downgrade(self), self.client.clone());
        self.sweeper.get_or_init(|| tokio::spawn(sweep()).abort_handle());
        Ok(self.update_topic(metadata))
    }

    /// Returns when a call's delivery timeout starts: at the call, or at the end of a quota's hold.
    fn timeout_start(&self, called_at: Instant) -> Instant {
        self.delivered.held_until.get().map_or(called_at, |until| until.max(called_at))
    }

    fn try_take_memory(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let permit = self.delivered.memory.try_acquire_many(bytes as u32).ok();
        // Lingering batches would hold the memory that the caller needs.
        if permit.is_none() && !self.options.linger.is_zero() {
            self.seal_all();
        }
        permit
    }

    fn buffer_full_error(&self, after: Duration) -> SendError {
        SendError::BufferFull { memory_bytes: self.options.memory_bytes, after }
    }
}

/// Looks up the topic until it succeeds or fails permanently, with warnings in the log. The result is newer than `since`.
pub(super) async fn look_up_topic(
    client: &Client,
    name: &str,
    since: Option<Instant>,
    last_error: &LastError,
) -> Result<Arc<TopicMetadata>, SendError> {
    let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
    let retrying = async {
        loop {
            let looked_up = match since {
                Some(since) => client.metadata().topic_since(name, since).await,
                None => client.metadata().topic(name).await,
            };
            match looked_up {
                Err(error) if error.is_retriable() => last_error.set(&error),
                result => return result.map_err(SendError::from),
            }
            sleep_until(retry.failed(Instant::now()).into()).await;
        }
    };

    let what = format!("\"{name}\" cannot be looked up yet, and records for it wait");
    slow_warning::with_warnings(&what, last_error, retrying).await
}
