//! Waits for all records of a producer.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quire_protocol::sync::lock;

use super::delivery::BatchCompletion;
use super::worker::PartitionQueue;
use super::{Caller, Producer, ProducerInner, SendError};

impl Producer {
    /// Sends the enqueued records of all clones, and waits until each is acknowledged or has failed. If several tasks share the producer,
    /// prefer a [`Producer::scope`], whose result is exact.
    ///
    /// Cancel-safe: the next call reports the same failures.
    ///
    /// # Errors
    /// If a record of the caller has failed, even if its [`Delivery`](super::Delivery) was dropped. The call cannot always tell whose a
    /// record is, so it fails in all these cases:
    ///
    /// - Any record has failed since this clone was made or last flushed, or no flush has reported it yet.
    /// - A record of the calling task has failed, and the task has delivered no record since a flush reported that.
    /// - A record of another task, such as a child task, has failed since this clone was made and the calling task was spawned, and no
    ///   flush has reported that to either task.
    ///
    /// Futures that run in one task and share one clone, as in `join!`, count as one caller. Give each of them a clone or a scope.
    pub async fn flush(&self) -> Result<(), SendError> {
        // Concurrent flushes of this clone must each report a failure that happens during their wait.
        let seen = self.reports.flushed_at();
        self.shared.wait_for_all_records().await;
        // A loop that repeats a failed flush must not block the runtime.
        tokio::task::coop::consume_budget().await;

        self.shared.delivered.failures.report_to_flush(Caller::current(), &self.reports, seen)
    }

    /// Waits for all records as [`Producer::flush`] does, and takes no more records; clones are closed too.
    ///
    /// # Errors
    /// If a record has failed during the call. Also if no flush has reported an earlier failure, or one of the calling task's own
    /// records to that task. The flush of a [scope](Producer::scope) does not count here, because a batch can mix the records of
    /// several callers.
    pub async fn close(&self) -> Result<(), SendError> {
        let failures = &self.shared.delivered.failures;
        let seen = failures.count();
        self.shared.is_closed.store(true, Ordering::Release);
        self.shared.wait_for_all_records().await;

        let result = failures.report_to_close(Caller::current(), seen);
        self.shared.abort_workers();
        result
    }
}

impl ProducerInner {
    pub(super) async fn wait_for_all_records(&self) {
        for last in self.seal_all() {
            last.wait_until_done().await;
        }
        self.conditional.wait_for_started().await;
    }

    /// Seals every open batch, and returns the last batch of each partition.
    pub(super) fn seal_all(&self) -> Vec<Arc<BatchCompletion>> {
        let topics = self.topics.load();
        let queues = topics.iter().flat_map(|topic| &topic.queues);
        let sealed = queues.filter_map(|queue| {
            let last = lock(&queue.accumulator).flush();
            queue.changed.notify_one();
            last
        });
        let mut batches: Vec<_> = sealed.collect();
        batches.extend_from_slice(&lock(&self.removed_batches));
        batches
    }

    /// Ends the worker of a partition that its topic no longer has.
    pub(super) fn remove_partition(&self, queue: &PartitionQueue) {
        let last = lock(&queue.accumulator).flush();
        let mut removed = lock(&self.removed_batches);
        removed.retain(|batch| !batch.is_done());
        removed.extend(last);
        queue.abort();
    }
}
