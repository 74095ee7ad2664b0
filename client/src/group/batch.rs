//! Batches of a group's records.

use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quire_protocol::{Offset, TopicPartition};
use tokio::time::Sleep;

use crate::consumer::{ConsumeError, ConsumedRecord};
use crate::time::clock::bounded;

use super::task::Event;
use super::{FetchedRecord, GroupConsumer};

/// The records that [`GroupConsumer::next_batch_within`] has collected, and that the application has not received yet.
///
/// The batch belongs to the consumer and not to the call, because a `select!` can drop every call before the batch is due. The
/// partitions are read beyond these records, so a partition's first record here is its position for commits and for the lag.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    records: VecDeque<FetchedRecord>,
    /// When the first record was collected.
    opened_at: Option<tokio::time::Instant>,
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
    /// since its first record. A rebalance, or the end of a range, ends the batch early.
    ///
    /// Cancel-safe: if the future is dropped, the next call continues the batch and its time. Every other way to receive returns the
    /// batch's records first. No commit includes them before they are returned.
    ///
    /// # Errors
    /// As [`GroupConsumer::next_batch`].
    pub async fn next_batch_within(
        &mut self,
        records_max: usize,
        wait_max: Duration,
    ) -> Result<Vec<ConsumedRecord>, ConsumeError> {
        let (records_max, wait_max) = (records_max.max(1), bounded(wait_max));
        let mut timer = pin!(tokio::time::sleep(wait_max));
        std::future::poll_fn(|context| self.poll_batch_within(context, records_max, wait_max, timer.as_mut()))
            .await
    }

    /// Stops reading a partition until it is resumed, which continues at its first record that was not returned.
    pub(super) fn pause_partition(&mut self, id: TopicPartition) -> bool {
        let is_assigned = self.assigned.pause(id);
        self.rewind_open_batch(id);
        is_assigned
    }

    /// Handles no event after the first record, because a revocation would release records that are not processed yet.
    fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        records_max: usize,
    ) -> Poll<Result<Vec<ConsumedRecord>, ConsumeError>> {
        let mut batch = vec![ready!(self.poll_record(context))?];
        while batch.len() < records_max
            && let Some(fetched) = self.open_batch.pop().or_else(|| self.take_arrived(context))
        {
            batch.push(self.deliver(fetched));
        }
        Poll::Ready(Ok(batch))
    }

    fn poll_batch_within(
        &mut self,
        context: &mut Context<'_>,
        records_max: usize,
        wait_max: Duration,
        mut timer: Pin<&mut Sleep>,
    ) -> Poll<Result<Vec<ConsumedRecord>, ConsumeError>> {
        loop {
            // A paused member keeps its open batch, and follows rebalances meanwhile.
            if self.open_batch.records.is_empty() || self.is_paused {
                let first = ready!(self.poll_undelivered(context))?;
                self.open_batch.open(first);
            }

            let due = self.open_batch.opened_at.expect("the batch is open") + wait_max;
            if self.poll_batch_end(context, records_max).is_pending() && tokio::time::Instant::now() < due {
                if timer.deadline() != due {
                    timer.as_mut().reset(due);
                }
                self.start_waiting(context);
                ready!(timer.as_mut().poll(context));
            }

            if !self.session.has_ended(self.transactional.incarnation, Instant::now()) {
                let count = self.open_batch.records.len().min(records_max);
                let mut batch = Vec::with_capacity(count);
                while batch.len() < count
                    && let Some(fetched) = self.open_batch.pop()
                {
                    batch.push(self.deliver(fetched));
                }
                return Poll::Ready(Ok(batch));
            }

            // Other members may be reading the records of a fenced member.
            for id in self.open_batch.first_offsets().into_keys() {
                self.rewind_open_batch(id);
            }
        }
    }

    /// Adds the records that have arrived. Is ready if the batch is full, or an error or an event must be handled behind it.
    fn poll_batch_end(&mut self, context: &mut Context<'_>, records_max: usize) -> Poll<()> {
        self.begin_request(Instant::now());
        while let Poll::Ready(event) = self.poll_event(context) {
            if !matches!(event, Event::SessionDeadline(_) | Event::Lapse | Event::Take(..)) {
                self.deferred_event = Some(event);
                return Poll::Ready(());
            }
            self.on_event(event);
        }
        if !self.may_be_fenced(Instant::now()) {
            self.poll_commit(context);
        }

        while self.open_batch.records.len() < records_max
            && let Some(fetched) = self.take_arrived(context)
        {
            self.open_batch.records.push_back(fetched);
        }
        // Revoked partitions that wait for acknowledgements are released between batches.
        let must_end = self.deferred_error.is_some()
            || !self.drains.is_empty()
            || self.failure.is_some()
            || self.has_read_range();
        if must_end || self.open_batch.records.len() >= records_max { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns a further record for a batch. An error is deferred to the next request.
    fn take_arrived(&mut self, context: &mut Context<'_>) -> Option<FetchedRecord> {
        if self.deferred_error.is_some() {
            return None;
        }
        let Poll::Ready(next) = self.assigned.poll_next(context) else { return None };
        next.map_err(|error| self.deferred_error = Some(error)).ok()
    }

    /// Removes a partition's records from the open batch, and reads them again.
    fn rewind_open_batch(&mut self, id: TopicPartition) {
        let Some(first) = self.open_batch.remove_partition(id) else { return };

        // The partition's next read finds its error again.
        let partition = Some((&*first.topic, first.partition));
        self.deferred_error.take_if(|error| error.partition_to_reposition() == partition);
        let position = self.assigned.position_at(id, first.offset);
        self.assigned.rewind_to_divergence(id, position);
    }
}

impl OpenBatch {
    /// Returns the offset of each partition's first record.
    pub(super) fn first_offsets(&self) -> BTreeMap<TopicPartition, Offset> {
        let mut offsets = BTreeMap::new();
        for (id, _, record) in &self.records {
            offsets.entry(*id).or_insert(record.offset);
        }
        offsets
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<FetchedRecord> {
        self.records.pop_front()
    }

    /// Removes a partition's records, and returns the first.
    pub(super) fn remove_partition(&mut self, id: TopicPartition) -> Option<ConsumedRecord> {
        let index = self.records.iter().position(|(of_record, ..)| *of_record == id)?;
        let (_, _, first) = self.records.remove(index)?;
        self.records.retain(|(of_record, ..)| *of_record != id);
        Some(first)
    }

    fn open(&mut self, first: FetchedRecord) {
        debug_assert!(self.records.is_empty(), "a paused member fetches no record");
        self.opened_at = Some(tokio::time::Instant::now());
        self.records.push_back(first);
    }
}
