//! The settings of a worker pool, and its start.

use std::time::Duration;

use quire_protocol::dead_letter;

use crate::consumer::ConsumeError;
use crate::group::{GroupConsumerBuilder, Member};
use crate::retry::{Backoff, Jitter, with_retries};

use super::driver::Driver;
use super::letter_writer::{DeadLetterWriter, LetterTarget};
use super::scheduler::{Limits, Scheduler};
use super::worker::{JobFactory, job_factory};
use super::{Attempt, HandlerError, PoolError, PoolHandle, PoolStats, WorkerPool};

/// With the 5 s for leaving the group, a shutdown fits the 30 s that Kubernetes allows by default.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(25);
/// With the default back-off, a record fails for about four minutes, as in a share group. That outlasts the restart of a database.
const ATTEMPTS_DEFAULT: u32 = 40;
const RECORDS_IN_HAND_DEFAULT: usize = 4096;
/// Far more than fit in memory, and few enough for an index of 32 bits.
const RECORDS_IN_HAND_MAX: usize = 1 << 30;

/// A worker pool's settings. Created by [`GroupConsumerBuilder::workers`].
#[derive(Debug, Clone)]
pub struct WorkerPoolBuilder {
    group: GroupConsumerBuilder,
    limits: Limits,
    attempt_timeout: Duration,
    dead_letter_topic: Option<String>,
}

impl GroupConsumerBuilder {
    /// Processes the group's records with a handler, up to `workers` at once, and in order for each key. See [`WorkerPool`].
    pub fn workers(self, workers: usize) -> WorkerPoolBuilder {
        let limits = Limits {
            workers,
            records: RECORDS_IN_HAND_DEFAULT.max(workers.saturating_mul(4)),
            bytes: 64 << 20,
            attempts: ATTEMPTS_DEFAULT,
            backoff: Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) },
            drain_timeout: self.capped_drain_timeout().unwrap_or(DRAIN_TIMEOUT_DEFAULT),
        };
        let attempt_timeout = self.configured_poll_interval();
        WorkerPoolBuilder { group: self.reading_retries(), limits, attempt_timeout, dead_letter_topic: None }
    }
}

impl WorkerPoolBuilder {
    /// How many attempts a record gets, including the first, before it becomes a dead letter. Default 40, which takes about
    /// four minutes with the default back-off.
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

    /// The topic for records that cannot be processed. The user must be allowed to produce to it. The brokers create it for the first
    /// letter. Default `dlq.GROUP`, which needs no permission.
    #[must_use]
    pub fn dead_letter_topic(mut self, topic: impl Into<String>) -> WorkerPoolBuilder {
        self.dead_letter_topic = Some(topic.into());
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

    /// Starts the pool, and runs it until `shutdown` completes or its [range](crate::ConsumerBuilder::group) is processed. Then drains it,
    /// leaves the group, and returns the final statistics. If the cluster is down at the start, it waits and logs warnings.
    ///
    /// # Errors
    /// As [`WorkerPoolBuilder::start`], except for an outage, and as [`WorkerPool::run_until`].
    pub async fn run<H, F>(self, handler: H, shutdown: impl Future) -> Result<PoolStats, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, self.group.group_name(), self.attempt_timeout);
        WorkerPool::start_and_run(self.start_within(Duration::MAX, job_factory), shutdown).await
    }

    /// Checks the topics, and starts the pool in the background.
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
        let job_factory = job_factory(handler, self.group.group_name(), self.attempt_timeout);
        let time_max = self.group.request_retry_timeout();
        self.start_within(time_max, job_factory).await
    }

    /// Starts the pool in the background without waiting for a broker, so that a service can start while its cluster is down. Topics
    /// that do not exist yet are consumed as soon as they do, unless the pool has a range. [`WorkerPool::run_until`] returns the
    /// errors of the start.
    ///
    /// # Errors
    /// If a setting is invalid.
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub fn build<H, F>(self, handler: H) -> Result<WorkerPool, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, self.group.group_name(), self.attempt_timeout);
        self.start_in_background(job_factory)
    }

    async fn start_within(
        mut self,
        time_max: Duration,
        job_factory: JobFactory,
    ) -> Result<WorkerPool, PoolError> {
        self.check_settings()?;
        self.group.check_topics(time_max).await?;
        Box::pin(self.prepare(time_max)).await?;

        let handle = PoolHandle::new();
        let driver = self.into_driver(job_factory, handle.clone())?;
        Ok(WorkerPool::new(handle, tokio::spawn(driver.run())))
    }

    fn start_in_background(mut self, job_factory: JobFactory) -> Result<WorkerPool, PoolError> {
        self.check_settings()?;
        let handle = PoolHandle::new();
        let of_task = handle.clone();
        let task = tokio::spawn(async move {
            let prepared = tokio::select! {
                prepared = self.prepare(Duration::MAX) => prepared,
                () = of_task.wait_for_stop() => return Ok(PoolStats::default()),
            };
            let group = self.group.group_name().to_owned();
            let driver = prepared.and_then(|()| self.into_driver(job_factory, of_task));
            driver
                .inspect_err(|error| tracing::error!(group, %error, "the worker pool cannot start"))?
                .run()
                .await
        });
        Ok(WorkerPool::new(handle, task))
    }

    async fn prepare(&mut self, time_max: Duration) -> Result<(), PoolError> {
        self.group.exclude_own_letters(self.dead_letter_topic.clone());
        self.group.resolve_range(time_max).await?;
        self.check_dead_letter_topic(time_max).await?;
        self.group.look_up_backlog().await;
        Ok(())
    }

    fn into_driver(self, job_factory: JobFactory, handle: PoolHandle) -> Result<Driver, PoolError> {
        // This pattern has no `..`, so that a new setting cannot be forgotten here. The job factory has the attempt timeout.
        let WorkerPoolBuilder { group, limits, attempt_timeout: _, dead_letter_topic } = self;
        let group = group.drain_timeout(limits.drain_timeout);
        let limits = Limits {
            records: limits.records.min(RECORDS_IN_HAND_MAX),
            drain_timeout: group.capped_drain_timeout().unwrap_or_default(),
            ..limits
        };
        let dead_letters = DeadLetterWriter::start(letter_target(&group, dead_letter_topic));
        let (member, scheduler) =
            (Member::new(group.build_checked()?), Scheduler::new(limits, Jitter::from_entropy()));
        Ok(Driver::new(member, scheduler, job_factory, dead_letters, handle))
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
        } else if self.group.topic_names().contains(&self.letter_topic_name()) {
            "a worker pool cannot consume its own dead-letter topic; choose another with dead_letter_topic"
        } else {
            return Ok(());
        };
        Err(ConsumeError::InvalidSettings(why.into()))
    }

    fn letter_topic_name(&self) -> String {
        self.dead_letter_topic.clone().unwrap_or_else(|| dead_letter::default_topic(self.group.group_name()))
    }

    /// The default topic needs no check, because the brokers choose one that can take letters.
    async fn check_dead_letter_topic(&self, time_max: Duration) -> Result<(), PoolError> {
        let Some(topic) = &self.dead_letter_topic else { return Ok(()) };
        let target = letter_target(&self.group, Some(topic.clone()));
        let checked =
            with_retries(target.client.backoff(), "the worker pool cannot start yet", time_max, || {
                target.check()
            })
            .await;
        checked.map_err(|cause| PoolError::DeadLetterTopic { topic: topic.clone(), cause })
    }
}

fn letter_target(group: &GroupConsumerBuilder, topic: Option<String>) -> LetterTarget {
    LetterTarget { client: group.client().clone(), group: group.group_name().to_owned(), topic }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::client::Client;
    use crate::retry::Retry;

    #[tokio::test]
    async fn a_record_fails_for_about_four_minutes() {
        let Limits { attempts, backoff, .. } = Client::unconnected().consumer().group("g").workers(1).limits;
        for seed in 0..100 {
            let (start, mut retry) = (Instant::now(), Retry::new(backoff, Jitter::from_seed(seed)));
            let end = (1..attempts).fold(start, |now, _| retry.failed(now));
            assert!((210..300).contains(&(end - start).as_secs()), "{:?}", end - start);
        }
    }
}
