//! Batches of a group's records.

use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quire_protocol::TopicPartition;

use crate::consumer::{ConsumeError, ConsumedRecord};

use super::GroupConsumer;
use super::task::Event;

/// Records that the application has not received yet. Dropping them makes the consumer read them again.
struct OpenBatch<'a> {
    consumer: &'a mut GroupConsumer,
    records: Vec<ConsumedRecord>,
}

impl GroupConsumer {
    /// Waits for a record, and returns it with those that have arrived behind it: at least one, and at most `records_max`. They can
    /// be from several partitions. The whole batch is the current record: it counts as processed at the next request.
    ///
    /// Cancel-safe: no record is lost when the future is dropped.
    ///
    /// # Errors
    /// See [`GroupConsumer`]. An error behind the first record ends the batch, and is returned by the next request.
    pub async fn next_batch(&mut self, records_max: usize) -> Result<Vec<ConsumedRecord>, ConsumeError> {
        std::future::poll_fn(|context| self.poll_batch(context, records_max)).await
    }

    /// As [`GroupConsumer::next_batch`], but waits for more records until the batch has `records_max`, or until `wait_max` has passed
    /// since its first record. A rebalance ends the batch early.
    ///
    /// No record is lost when the future is dropped, but the next call starts the batch and its time again.
    ///
    /// # Errors
    /// As [`GroupConsumer::next_batch`].
    pub async fn next_batch_within(
        &mut self,
        records_max: usize,
        wait_max: Duration,
    ) -> Result<Vec<ConsumedRecord>, ConsumeError> {
        loop {
            let records = self.next_batch(records_max).await?;
            let mut batch = OpenBatch { consumer: self, records };
            let mut due = pin!(tokio::time::sleep(crate::clock::bounded(wait_max)));
            std::future::poll_fn(|context| match batch.poll_end(context, records_max) {
                Poll::Ready(()) => Poll::Ready(()),
                Poll::Pending => due.as_mut().poll(context),
            })
            .await;

            // Other members may be reading the records of a fenced member.
            if !batch.consumer.session.has_ended(batch.consumer.transactional.incarnation, Instant::now()) {
                return Ok(std::mem::take(&mut batch.records));
            }
        }
    }

    /// Handles no event after the first record, because a revocation would release records that are not processed yet.
    pub(super) fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        records_max: usize,
    ) -> Poll<Result<Vec<ConsumedRecord>, ConsumeError>> {
        let mut batch = vec![ready!(self.poll_record(context))?];
        self.extend_batch(context, &mut batch, records_max);
        Poll::Ready(Ok(batch))
    }

    fn extend_batch(
        &mut self,
        context: &mut Context<'_>,
        batch: &mut Vec<ConsumedRecord>,
        records_max: usize,
    ) {
        while batch.len() < records_max && self.deferred_error.is_none() {
            match self.assigned.poll_next(context) {
                Poll::Ready(Ok((id, reached, record))) => {
                    self.track_delivery(id, reached, &record);
                    batch.push(record);
                }
                Poll::Ready(Err(error)) => self.deferred_error = Some(error),
                Poll::Pending => break,
            }
        }
    }
}

impl OpenBatch<'_> {
    /// Adds the records that have arrived. Is ready if the batch is full, or an error or an event must be handled behind it.
    fn poll_end(&mut self, context: &mut Context<'_>, records_max: usize) -> Poll<()> {
        let consumer = &mut *self.consumer;
        consumer.polls.record_poll(Instant::now());
        consumer.poll_timer.poll(context);
        while let Poll::Ready(event) = consumer.poll_event(context) {
            if !matches!(event, Event::SessionDeadline(_) | Event::Take(..)) {
                consumer.deferred_event = Some(event);
                return Poll::Ready(());
            }
            consumer.on_event(event);
        }

        consumer.extend_batch(context, &mut self.records, records_max);
        // Revoked partitions that wait for acknowledgements are released between batches.
        let must_end = consumer.deferred_error.is_some() || !consumer.drains.is_empty();
        if must_end || self.records.len() >= records_max { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for OpenBatch<'_> {
    fn drop(&mut self) {
        let mut rewound = BTreeSet::new();
        for record in &self.records {
            let id = record.topic_id().map(|topic| TopicPartition { topic, partition: record.partition });
            let Some(id) = id.filter(|id| rewound.insert(*id)) else { continue };

            // The partition's next read finds its error again.
            let partition = Some((&*record.topic, record.partition));
            self.consumer.deferred_error.take_if(|error| super::partition_to_reposition(error) == partition);
            let position = self.consumer.assigned.position_at(id, record.offset);
            self.consumer.forget_records_from(id, position);
            self.consumer.assigned.rewind_to_divergence(id, position);
        }
    }
}
