//! The settings of a worker pool, and its start.

use std::pin::pin;
use std::time::{Duration, Instant};

use crate::client::Client;
use crate::consumer::ConsumeError;
use crate::error::Error;
use crate::group::{GroupConsumerBuilder, Member};
use crate::retry::{Backoff, Jitter, Retry};

use super::dead_letter_topic::{self, DeadLetterWriter};
use super::driver::Driver;
use super::scheduler::{Limits, Scheduler};
use super::worker::{JobFactory, job_factory};
use super::{Attempt, HandlerError, PoolError, PoolHandle, PoolStats, WorkerPool};

/// With the 5 s for leaving the group, a shutdown fits the 30 s that Kubernetes allows by default.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(25);
const RECORDS_IN_HAND_DEFAULT: usize = 4096;
/// Far more than fit in memory, and few enough for an index of 32 bits.
const RECORDS_IN_HAND_MAX: usize = 1 << 30;

/// A worker pool's settings. Created by [`GroupConsumerBuilder::workers`].
#[derive(Debug, Clone)]
pub struct WorkerPoolBuilder {
    group: GroupConsumerBuilder,
    limits: Limits,
    attempt_timeout: Duration,
    dead_letter_topic: String,
}

impl GroupConsumerBuilder {
    /// Processes the group's records with a handler, up to `workers` at once, and in order for each key. See [`WorkerPool`].
    pub fn workers(self, workers: usize) -> WorkerPoolBuilder {
        let limits = Limits {
            workers,
            records: RECORDS_IN_HAND_DEFAULT.max(workers.saturating_mul(4)),
            bytes: 64 << 20,
            attempts: 8,
            backoff: Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) },
            drain_timeout: self.capped_drain_timeout().unwrap_or(DRAIN_TIMEOUT_DEFAULT),
        };
        let dead_letter_topic = dead_letter_topic::default_name(self.group_name());
        let attempt_timeout = self.configured_poll_interval();
        WorkerPoolBuilder { group: self, limits, attempt_timeout, dead_letter_topic }
    }
}

impl WorkerPoolBuilder {
    /// How many attempts a record gets, including the first, before it goes to the dead-letter topic. Default 8.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> WorkerPoolBuilder {
        self.limits.attempts = attempts;
        self
    }

    /// The pauses between the attempts of a record. A pause occupies no worker. Default 100 ms, doubling up to 10 s.
    #[must_use]
    pub fn backoff(mut self, backoff: Backoff) -> WorkerPoolBuilder {
        self.limits.backoff = backoff;
        self
    }

    /// After this time the handler's future is dropped, and the attempt has failed. Work that it has spawned, and requests
    /// that it has sent, continue beside the next attempt. Default: the group's poll interval, 5 min.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> WorkerPoolBuilder {
        self.attempt_timeout = timeout;
        self
    }

    /// How long a partition is drained at a revocation or a shutdown. After that its handlers are cancelled, and the next member
    /// repeats its records from the oldest unfinished one on. Default 25 s; capped at half the rebalance timeout.
    ///
    /// The pool reads only as far ahead as it can drain in this time, so a short one lowers the concurrency of slow handlers.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> WorkerPoolBuilder {
        self.limits.drain_timeout = timeout;
        self
    }

    /// The topic for records that cannot be processed. It is created at the start if it is missing. Default `<group>.dead`.
    #[must_use]
    pub fn dead_letter_topic(mut self, topic: impl Into<String>) -> WorkerPoolBuilder {
        self.dead_letter_topic = topic.into();
        self
    }

    /// The most unfinished records: those that run, or wait for a worker, their key or a retry. The member's partitions have equal
    /// shares of at least one record. A larger limit lets other keys pass a slow one for longer, but drains take longer. Default
    /// 4,096, or four for each worker if that is more.
    #[must_use]
    pub fn records_in_hand(mut self, records: usize) -> WorkerPoolBuilder {
        self.limits.records = records;
        self
    }

    /// As [`WorkerPoolBuilder::records_in_hand`], in bytes. Each partition can exceed its share by one record. The records that
    /// [`GroupConsumerBuilder::memory_bytes`] limits come on top. Default 64 MiB.
    #[must_use]
    pub fn bytes_in_hand(mut self, bytes: usize) -> WorkerPoolBuilder {
        self.limits.bytes = bytes;
        self
    }

    /// Starts the pool, and runs it until `shutdown` completes. Then drains it, leaves the group, and returns the final statistics.
    ///
    /// # Errors
    /// As [`WorkerPoolBuilder::start`] and [`WorkerPool::run_until`].
    pub async fn run<H, F>(self, handler: H, shutdown: impl Future) -> Result<PoolStats, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let mut shutdown = pin!(async { _ = shutdown.await });
        let pool = tokio::select! {
            started = self.start(handler) => started?,
            () = &mut shutdown => return Ok(PoolStats::default()),
        };
        pool.run_until(shutdown).await
    }

    /// Checks the topics, creates the dead-letter topic if it is missing, and starts the pool in the background.
    ///
    /// The handler is cloned for each attempt, so an `async move` closure can use its captures freely. Keep shared state in an
    /// [`Arc`](std::sync::Arc).
    ///
    /// # Errors
    /// If a setting is invalid, a topic does not exist, the dead-letter topic cannot be used, or no broker responds within the retry
    /// timeout.
    pub async fn start<H, F>(self, handler: H) -> Result<WorkerPool, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, self.attempt_timeout);
        self.start_driver(job_factory).await
    }

    async fn start_driver(self, job_factory: JobFactory) -> Result<WorkerPool, PoolError> {
        self.check_settings()?;
        self.prepare_topics().await?;
        let group = self.group.drain_timeout(self.limits.drain_timeout);
        let limits = Limits {
            records: self.limits.records.min(RECORDS_IN_HAND_MAX),
            drain_timeout: group.capped_drain_timeout().unwrap_or_default(),
            ..self.limits
        };
        let dead_letters = DeadLetterWriter::new(group.client(), &self.dead_letter_topic);
        let (member, scheduler) =
            (Member::new(group.build()?), Scheduler::new(limits, Jitter::from_entropy()));
        let handle = PoolHandle::new();
        let task =
            tokio::spawn(Driver::new(member, scheduler, job_factory, dead_letters, handle.clone()).run());
        Ok(WorkerPool { handle, task })
    }

    fn check_settings(&self) -> Result<(), ConsumeError> {
        self.group.check_settings()?;
        let Limits { workers, records, bytes, attempts, .. } = self.limits;
        let why = if [workers, records, bytes].contains(&0) || attempts == 0 || self.attempt_timeout.is_zero()
        {
            "the workers, attempts, attempt timeout, and records and bytes in hand of a worker pool must be more than 0"
        } else if self.group.has_custom_commits() {
            "a worker pool commits by itself; remove commit_manually and commit_acknowledged"
        } else if self.group.has_start_offsets() {
            "a worker pool finishes records out of order, so a stored offset would skip some; remove start_offsets"
        } else if self.group.topic_names().contains(&self.dead_letter_topic) {
            "a worker pool cannot consume its own dead-letter topic; choose another with dead_letter_topic"
        } else {
            return Ok(());
        };
        Err(ConsumeError::InvalidSettings(why.into()))
    }

    async fn prepare_topics(&self) -> Result<(), PoolError> {
        let (client, timeout) = (self.group.client(), self.group.request_retry_timeout());
        let mut source_bytes_max = 0;
        for name in self.group.topic_names() {
            let topic = with_retries(client, timeout, || client.metadata().topic(name)).await;
            source_bytes_max = source_bytes_max.max(topic.map_err(ConsumeError::from)?.message_bytes_max);
        }
        let topic = &self.dead_letter_topic;
        let unusable = |cause| PoolError::DeadLetterTopic { topic: topic.clone(), cause };
        let create = || dead_letter_topic::create_or_check(client, topic, source_bytes_max);
        with_retries(client, timeout, create).await.map_err(unusable)?;
        dead_letter_topic::check_permission(client, topic).await.map_err(unusable)
    }
}

/// Repeats a request after retriable errors, for up to `timeout`.
async fn with_retries<T, F>(client: &Client, timeout: Duration, request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let started = Instant::now();
    let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
    loop {
        match request().await {
            Err(error) if error.is_retriable() && started.elapsed() < timeout => {
                tracing::warn!(%error, "the worker pool cannot start yet");
            }
            result => return result,
        }
        tokio::time::sleep_until(retry.failed(Instant::now()).into()).await;
    }
}
