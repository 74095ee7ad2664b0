//! The audit log's events, from the moment they happen until the topic `__quire_audit` has them.
//!
//! ```text
//! handlers/src/audit ─► AuditLog::record ─► FloodFilter ─► Queue ─► writer.rs ─► peer.rs ─► the leader's shard
//! ```
//! Recording takes a lock for a moment and never waits, so a request does not depend on the topic.

mod event;
mod flood;
pub mod peer;
mod queue;
#[cfg(test)]
mod tests;
pub mod writer;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use metrics::{Counter, Gauge};
use quire_base::log_throttle::LogThrottle;
use quire_host::clock::{Clock, SystemClock};
use quire_protocol::BrokerId;
use quire_protocol::sync::lock;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::metrics::Metrics;
pub use event::{Event, Kind, Origin, Outcome, Protocol};
use queue::Queue;
pub use queue::QueuedRecord;
pub use writer::AuditWriter;

/// A queue of at most this many records has room for the largest change.
const SHORT_QUEUE_RECORDS: usize = 1024;
/// A large change waits this long for room, so that a stalled topic does not prevent it.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(5);

/// A handle to this broker's queue of audit records. Cheap to clone.
#[derive(Clone)]
pub struct AuditLog(Arc<AuditState>);

struct AuditState {
    queue: Mutex<Queue>,
    changed: Notify,
    confirmed: Notify,
    clock: SystemClock,
    written: Counter,
    dropped: Counter,
    queued: Gauge,
    drop_warnings: LogThrottle,
}

impl AuditLog {
    /// Creates the queue, with the record that auditing has started.
    pub fn start(broker: BrokerId, clock: SystemClock, metrics: &Metrics) -> AuditLog {
        let log = AuditLog(Arc::new(AuditState {
            queue: Mutex::new(Queue::new(broker)),
            changed: Notify::new(),
            confirmed: Notify::new(),
            clock,
            written: metrics.audit_records.clone(),
            dropped: metrics.audit_events_dropped.clone(),
            queued: metrics.audit_queue_records.clone(),
            drop_warnings: LogThrottle::default(),
        }));
        log.record(Event::change("audit.start").with_detail("version", env!("CARGO_PKG_VERSION")));
        log
    }

    pub fn record(&self, event: Event) {
        let now = self.0.clock.now();
        self.update(|queue| queue.record(now.time, now.timestamp, event));
        self.0.changed.notify_one();
    }

    /// Queues the open counts and the record that auditing stops.
    pub fn stop(&self) {
        let now = self.0.clock.now().timestamp;
        self.update(|queue| queue.stop(now));
        self.0.changed.notify_one();
    }

    /// Waits for records, and returns the oldest. They stay queued until [`AuditLog::confirm`]. Returns `None` once auditing has
    /// stopped and the queue is empty.
    pub(crate) async fn next_batch(&self) -> Option<Vec<QueuedRecord>> {
        loop {
            let now = self.0.clock.now().time;
            let (batch, is_stopped, deadline) = self.update(|queue| {
                queue.advance(now);
                (queue.next_batch(), queue.is_stopped(), queue.deadline())
            });
            match deadline {
                _ if !batch.is_empty() => return Some(batch),
                _ if is_stopped => return None,
                Some(deadline) => drop(timeout(deadline.since(now), self.0.changed.notified()).await),
                None => self.0.changed.notified().await,
            }
        }
    }

    /// Removes the oldest records, which the topic has committed.
    pub(crate) fn confirm(&self, records: usize) {
        let now = self.0.clock.now().timestamp;
        self.update(|queue| queue.confirm(now, records));
        self.0.written.increment(records as u64);
        self.0.confirmed.notify_waiters();
    }

    /// Waits until the queue is short, for at most [`ROOM_WAIT_MAX`].
    pub async fn wait_for_room(&self) {
        let draining = async {
            loop {
                let confirmed = self.0.confirmed.notified();
                if self.lock().records().len() <= SHORT_QUEUE_RECORDS {
                    return;
                }
                confirmed.await;
            }
        };
        let _ = timeout(ROOM_WAIT_MAX, draining).await;
    }

    /// Returns the records that are not confirmed, oldest first.
    pub fn unconfirmed(&self) -> Vec<QueuedRecord> {
        self.lock().records().cloned().collect()
    }

    /// Changes the queue, and reports its length and the events that it has dropped.
    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.lock();
        let before = queue.dropped_total();
        let result = change(&mut queue);
        let total = queue.dropped_total();
        self.0.queued.set(queue.records().len() as f64);
        drop(queue);
        if total > before {
            self.0.dropped.increment(total - before);
            if self.0.drop_warnings.try_log().is_some() {
                tracing::error!(
                    total,
                    "audit events are dropped, because their queue is full: check the topic __quire_audit"
                );
            }
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        lock(&self.0.queue)
    }
}
