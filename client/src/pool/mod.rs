//! A pool of workers that runs a handler for the records of a group.
//!
//! ```text
//!  group member ── records, revocations ──► driver ── jobs ──► workers (handler)
//!        ▲                                  │ ▲  │
//!        └──────── commits, releases ───────┘ │  └── dead letters ──► producer
//!                                             ▼
//!                              scheduler, with the unfinished records
//! ```
//! The driver is one task and owns all state, so no record takes a lock.

mod builder;
mod dead_letter;
mod dead_letter_topic;
mod driver;
mod error;
mod handler;
mod read_ahead;
mod scheduler;
mod unfinished;
mod worker;

pub use builder::WorkerPoolBuilder;
pub use dead_letter::DeadLetter;
pub use error::PoolError;
pub use handler::{Attempt, HandlerError};

use std::sync::{Arc, Mutex};

use quire_protocol::sync::lock;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::consumer::ConsumeError;
use crate::error::Error;
use crate::producer::SendError;

/// A member of a group that runs a handler for each record. Created by
/// [`GroupConsumerBuilder::workers`](crate::GroupConsumerBuilder::workers).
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
/// - An error, a panic or a timeout fails the attempt; see [`HandlerError`]. After the last attempt the record is written to the
///   dead-letter topic; see [`DeadLetter`].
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

/// Reads the statistics of a [`WorkerPool`] or stops it, from any task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PoolHandle {
    shared: Arc<PoolShared>,
}

#[derive(Debug, Default)]
struct PoolShared {
    stats: Mutex<PoolStats>,
    stop: Notify,
}

/// The statistics of a [`WorkerPool`]. Counters start at 0 with the pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolStats {
    /// Records that the handler has finished.
    pub processed: u64,
    /// Failed attempts for which a retry was scheduled.
    pub retried: u64,
    /// Records whose dead letter was acknowledged.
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
    /// interval.
    pub lag: u64,
    /// Partitions that were given up with a started record unfinished, so that their next member repeats records.
    pub incomplete_drains: u64,
    /// Partitions that were lost without a drain, because the member was fenced. Their next member may repeat records.
    pub lost_partitions: u64,
    /// Errors after which reading continued, such as a retention gap or an unreadable batch.
    pub read_errors: u64,
    /// The last of those errors.
    pub last_read_error: Option<ConsumeError>,
    /// The error of the last attempt to write a dead letter, if it failed.
    pub dead_letter_error: Option<SendError>,
}

impl WorkerPool {
    /// Returns a handle for other tasks.
    pub fn handle(&self) -> PoolHandle {
        self.handle.clone()
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> PoolStats {
        self.handle.stats()
    }

    /// Waits until `shutdown` completes, a handle stops the pool, or the pool fails. Returns the final statistics after the pool has
    /// drained its partitions and left its group.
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

impl PoolHandle {
    fn new() -> PoolHandle {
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

    fn update_stats(&self, update: impl FnOnce(&mut PoolStats)) {
        update(&mut lock(&self.shared.stats));
    }
}
