//! A pool of workers that runs a handler for the records of a group.
//!
//! ```text
//!  group member ── records, revocations ──► driver ── jobs ──► workers (handler)
//!        ▲                                  │ ▲  │
//!        └──────── commits, releases ───────┘ │  └── dead letters ──► any broker
//!                                             ▼
//!                              scheduler, with the unfinished records
//! ```
//! The driver is one task and owns all state, so no record takes a lock.

mod builder;
mod dead_letter;
mod driver;
mod error;
mod handler;
mod idle_workers;
mod letter_writer;
mod read_ahead;
mod scheduler;
mod unfinished;
mod worker;

pub use builder::WorkerPoolBuilder;
pub use dead_letter::DeadLetter;
pub use error::PoolError;
pub use handler::{Attempt, HandlerError};
pub(crate) use handler::{JobRecords, NextStep};
pub(crate) use unfinished::record_bytes;
pub(crate) use worker::{
    JOB_RECORDS_MAX, JOB_TIME_TARGET, JobEnd, JobFactory, JobReport, bulk_job_factory, job_factory,
};

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use quire_protocol::sync::lock;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::consumer::{ConsumeError, ConsumedRecord};
use crate::error::Error;
use crate::producer::SendError;
use crate::telemetry::warning_limit::WarningLimit;

/// A member of a group that runs a handler for each record. Created by
/// [`GroupConsumerBuilder::workers`](crate::GroupConsumerBuilder::workers), which this page describes, or by a
/// [`ShareGroupBuilder`](crate::ShareGroupBuilder).
///
/// ```no_run
/// # async fn bill(_: &quire_client::ConsumedRecord) -> std::io::Result<()> { Ok(()) }
/// # async fn run(client: quire_client::Client) -> Result<(), quire_client::PoolError> {
/// let pool = client.consumer().group("billing").topics(["orders"]).workers(32);
/// pool.run(async move |record| Ok(bill(&record).await?), tokio::signal::ctrl_c()).await?;
/// # Ok(())
/// # }
/// ```
///
/// - Records of a partition with the same key are processed one after another, also across retries. Other records run concurrently,
///   on all threads of the runtime. Records without a key have no order.
/// - An error, a panic or a timeout fails the attempt; see [`HandlerError`]. After the last attempt the record becomes a
///   [`DeadLetter`]. `quire group retry` gives such records to the handler again, with their first position.
/// - A partition is committed up to its oldest unfinished record.
/// - At a revocation or a shutdown, a partition is drained before it is released. If the drain ends in time, no record is repeated.
/// - If the member is fenced, the futures of its handlers are dropped. As after a crash, the records since the last commit are then
///   processed again.
///
/// Dropping the pool shuts it down in the background, as long as the runtime keeps running.
#[derive(Debug)]
#[must_use = "dropping a worker pool shuts it down"]
pub struct WorkerPool {
    handle: PoolHandle,
    task: JoinHandle<Result<PoolStats, PoolError>>,
}

/// Reads the statistics of a [`WorkerPool`], pauses it or stops it, from any task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PoolHandle {
    shared: Arc<PoolShared>,
}

#[derive(Debug, Default)]
struct PoolShared {
    stats: Mutex<PoolStats>,
    stop: Notify,
    is_paused: AtomicBool,
    /// Woken when the pool is paused or resumed.
    driver: AtomicWaker,
    retry_warnings: WarningLimit,
}

/// The statistics of a [`WorkerPool`]. Counters start at 0 with the pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolStats {
    /// Records that the handler has finished. In a share group they count once the broker has confirmed that.
    pub processed: u64,
    /// Failed attempts for which a retry was scheduled.
    pub retried: u64,
    /// Records whose dead letter was acknowledged. In a share group: records that were rejected, or failed at their last delivery.
    pub dead: u64,
    /// Unfinished records: those that run, or wait for a worker, their key, a retry or their dead letter.
    pub in_hand: usize,
    /// The size of the unfinished records.
    pub in_hand_bytes: usize,
    /// Busy workers.
    pub running: usize,
    /// Partitions that the member processes.
    pub partitions: usize,
    /// Offsets from the oldest unfinished record to the last known high watermark, over those partitions. Updated every commit
    /// interval. A pool that has just started has [its group's lag](crate::GroupConsumer::lag). A member of a share group counts the
    /// unfinished records of its partitions, also those of other members. Offsets beyond a pool's range do not count.
    pub lag: u64,
    /// Partitions that were given up with a started record unfinished, so that their next member repeats records. A member of a share
    /// group counts the handlers that its shutdown cancelled.
    pub incomplete_drains: u64,
    /// Partitions that were lost without a drain, because the member was fenced. Their next member may repeat records.
    pub lost_partitions: u64,
    /// Errors after which reading continued, such as a retention gap or an unreadable batch.
    pub read_errors: u64,
    /// The last of those errors.
    pub last_read_error: Option<ConsumeError>,
    /// The error of the last attempt to write a dead letter, if it failed.
    pub dead_letter_error: Option<SendError>,
    /// The text of the handler's last error.
    pub last_handler_error: Option<String>,
    /// How long workers were idle beside a backlog, because a limit kept the pool from reading more. A warning names the limit.
    pub limited_time: Duration,
    /// How often the group has changed this member's assignment, including the first time.
    pub rebalances: u64,
    /// Commits that have failed, including those that were repeated afterwards.
    pub failed_commits: u64,
    /// Records whose lock a member of a share group lost before its acknowledgement was confirmed. They may be delivered again.
    pub lost_records: u64,
    /// Whether the group has committed the pool's whole [range](crate::ConsumerBuilder::group). A shutdown can end the pool before that.
    pub has_finished_range: bool,
}

impl WorkerPool {
    pub(crate) fn new(handle: PoolHandle, task: JoinHandle<Result<PoolStats, PoolError>>) -> WorkerPool {
        WorkerPool { handle, task }
    }

    /// Starts a pool, and runs it until `shutdown` completes, which also ends the wait for its start.
    pub(crate) async fn start_and_run(
        start: impl Future<Output = Result<WorkerPool, PoolError>>,
        shutdown: impl Future,
    ) -> Result<PoolStats, PoolError> {
        let mut shutdown = std::pin::pin!(async { _ = shutdown.await });
        let pool = tokio::select! {
            started = start => started?,
            () = &mut shutdown => return Ok(PoolStats::default()),
        };
        pool.run_until(shutdown).await
    }

    /// Returns a handle for other tasks.
    pub fn handle(&self) -> PoolHandle {
        self.handle.clone()
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> PoolStats {
        self.handle.stats()
    }

    /// Waits until `shutdown` completes, a handle stops the pool, its range is processed, or the pool fails. Returns the final statistics
    /// after the pool has drained its partitions and left its group.
    ///
    /// # Errors
    /// If reading failed with a fatal error, a dead letter was rejected, or the last commit failed.
    pub async fn run_until(mut self, shutdown: impl Future) -> Result<PoolStats, PoolError> {
        let ended = tokio::select! {
            ended = &mut self.task => ended,
            () = async { _ = shutdown.await } => {
                self.handle.stop();
                (&mut self.task).await
            }
        };
        ended.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(PoolError::Leave(Error::InvalidRequest("its runtime was shut down".into()))),
        })
    }

    /// Drains the partitions, leaves the group, and returns the final statistics.
    ///
    /// # Errors
    /// As [`WorkerPool::run_until`].
    pub async fn shutdown(self) -> Result<PoolStats, PoolError> {
        self.run_until(std::future::ready(())).await
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.handle.stop();
    }
}

// Released programs may rely on these. No panic can leave the handle's flags or its waker half changed.
impl std::panic::UnwindSafe for PoolHandle {}
impl std::panic::RefUnwindSafe for PoolHandle {}

impl PoolHandle {
    pub(crate) fn new() -> PoolHandle {
        PoolHandle { shared: Arc::default() }
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> PoolStats {
        lock(&self.shared.stats).clone()
    }

    /// Starts the shutdown, without waiting for it. [`WorkerPool::run_until`] returns when it is complete.
    pub fn stop(&self) {
        self.shared.stop.notify_one();
    }

    /// Starts no further attempt until [`PoolHandle::resume`], also in partitions that are assigned later. Running handlers finish. The
    /// member stays in its group, so its partitions wait too.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Continues after [`PoolHandle::pause`].
    pub fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Ordering::Release);
        self.shared.driver.wake();
    }

    /// Returns whether the pool is paused, and wakes the caller when that changes.
    pub(crate) fn poll_paused(&self, context: &Context<'_>) -> bool {
        self.shared.driver.register(context.waker());
        self.shared.is_paused.load(Ordering::Acquire)
    }

    pub(crate) async fn wait_for_stop(&self) {
        self.shared.stop.notified().await;
    }

    /// Reports a failed attempt in the log and in the statistics.
    pub(crate) fn report_failure(
        &self,
        group: &str,
        (record, attempt): &(ConsumedRecord, u32),
        error: &HandlerError,
    ) {
        let (topic, partition, offset) = (&record.topic, record.partition, record.offset);
        let message = error.message();
        // A dead letter has a warning of its own.
        let allowed = if error.is_dead() { None } else { self.shared.retry_warnings.allow(Instant::now()) };
        match allowed {
            Some(suppressed) => {
                tracing::warn!(group, %topic, %partition, %offset, attempt, suppressed, error = message, "an attempt failed")
            }
            None => {
                tracing::debug!(group, %topic, %partition, %offset, attempt, error = message, "an attempt failed")
            }
        }
        self.update_stats(|stats| stats.last_handler_error = Some(message.to_owned()));
    }

    pub(crate) fn update_stats(&self, update: impl FnOnce(&mut PoolStats)) {
        update(&mut lock(&self.shared.stats));
    }
}
