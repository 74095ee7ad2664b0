//! One caller's records on a shared producer.

use std::collections::HashMap;
use std::sync::Arc;

use quire_protocol::PartitionIndex;
use quire_protocol::batch::Record;

use super::delivery::BatchCompletion;
use super::{Delivery, Producer, SendError};

/// Finished batches are not removed before a scope has this many.
const PRUNED_BATCHES_MIN: usize = 64;

/// Enqueues records, and waits for exactly those. Created by [`Producer::scope`].
///
/// Give each request or handler a scope of its own if they share a producer. Its [`flush`](ProducerScope::flush) neither waits for
/// other callers' records, nor fails because of them.
///
/// ```no_run
/// # use quire_client::{Producer, Record, SendError};
/// async fn place(producer: &Producer, lines: Vec<Record>) -> Result<(), SendError> {
///     let mut order = producer.scope();
///     for line in lines {
///         order.enqueue("orders", line).await?;
///     }
///     order.flush().await
/// }
/// ```
#[derive(Debug)]
#[must_use = "only flush reports whether the records were delivered"]
pub struct ProducerScope {
    producer: Producer,
    /// The batches that have records of this scope, by their addresses.
    batches: HashMap<usize, Arc<BatchCompletion>>,
    /// Finished batches are removed when there are this many batches, so that a scope of many records takes little memory.
    prune_at: usize,
    /// The error of a batch that was removed.
    failure: Option<SendError>,
}

impl Producer {
    /// Returns a scope for one caller's records. It shares the producer's memory and batches.
    pub fn scope(&self) -> ProducerScope {
        ProducerScope {
            producer: self.clone(),
            batches: HashMap::new(),
            prune_at: PRUNED_BATCHES_MIN,
            failure: None,
        }
    }
}

impl ProducerScope {
    /// As [`Producer::enqueue`].
    ///
    /// # Errors
    /// As [`Producer::enqueue`]. The record is then not part of the scope.
    pub async fn enqueue(&mut self, topic: &str, record: Record) -> Result<(), SendError> {
        self.producer.enqueue(topic, record).await.map(|delivery| self.add(delivery))
    }

    /// As [`Producer::enqueue_to`].
    ///
    /// # Errors
    /// As [`Producer::enqueue_to`]. The record is then not part of the scope.
    pub async fn enqueue_to(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<(), SendError> {
        self.producer.enqueue_to(topic, partition, record).await.map(|delivery| self.add(delivery))
    }

    /// Sends the scope's records without lingering, and waits until each is acknowledged or has failed. The scope is then empty.
    ///
    /// Cancel-safe: the next call waits for the same records.
    ///
    /// # Errors
    /// If one of the records has failed. The others may have been delivered. If any outcome is unknown, the error says so.
    pub async fn flush(&mut self) -> Result<(), SendError> {
        if !self.producer.shared.options.linger.is_zero() {
            self.producer.shared.seal_all();
        }
        for batch in self.batches.values() {
            batch.wait_until_done().await;
        }

        self.remove_finished_batches();
        assert!(self.batches.is_empty(), "every batch has ended");
        self.failure.take().map_or(Ok(()), Err)
    }

    fn add(&mut self, delivery: Delivery) {
        if self.batches.len() >= self.prune_at {
            self.remove_finished_batches();
        }
        let batch = delivery.into_batch();
        self.batches.insert(Arc::as_ptr(&batch).addr(), batch);
    }

    fn remove_finished_batches(&mut self) {
        self.batches.retain(|_, batch| {
            let Some(result) = batch.result() else { return true };
            if let Err(error) = result
                && self.failure.as_ref().is_none_or(|earlier| error.outranks(earlier))
            {
                self.failure = Some(error);
            }
            false
        });
        self.prune_at = PRUNED_BATCHES_MIN.max(2 * self.batches.len());
    }
}
