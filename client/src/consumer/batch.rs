//! Batches of a consumer's records, and the check that it has caught up.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use quire_protocol::stream::Start;
use quire_protocol::{ErrorCode, Offset, PartitionIndex};

use crate::error::Error;
use crate::lookup::offsets::{self, RetryLimits};
use crate::lookup::position::Position;
use crate::metadata::topic_ids::find_id;

use super::{ConsumeError, ConsumedRecord, Consumer};

/// The offset up to which each partition must still be read.
pub(super) type CatchUpGoals = BTreeMap<PartitionIndex, Offset>;

impl Consumer {
    /// Waits for a record, and returns it with those that have arrived behind it: at least one, and at most `records_max`. Returns `None`
    /// when the consumer has reached its end. [`Consumer::positions`] are those after the batch.
    ///
    /// Cancel-safe: no record is lost when the future is dropped.
    ///
    /// # Errors
    /// If a partition cannot be read. An error behind the first record ends the batch, and is returned by the next request.
    pub async fn next_batch(
        &mut self,
        records_max: usize,
    ) -> Result<Option<Vec<ConsumedRecord>>, ConsumeError> {
        poll_fn(|context| self.poll_batch(context, records_max)).await
    }

    /// As [`Consumer::next_batch`], but returns `None` once the consumer has caught up: it has returned every record that was acknowledged
    /// before the first of these calls. A call after that catches up again.
    ///
    /// The first call asks the brokers for the topic's partitions and their ends. If a transaction is open, a consumer of committed
    /// records waits for its outcome, because the records behind it are not readable before. A consumer with an end catches up there.
    ///
    /// ```no_run
    /// # fn apply(_: Vec<quire_client::ConsumedRecord>) {}
    /// # async fn run(client: quire_client::Client) -> Result<(), quire_client::ConsumeError> {
    /// let mut consumer = client.consumer().topic("prices").follow(true).build().await?;
    /// while let Some(batch) = consumer.catch_up(500).await? {
    ///     apply(batch);
    /// }
    /// println!("ready");
    /// while let Some(batch) = consumer.next_batch(500).await? {
    ///     apply(batch);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Consumer::next_batch`]; if an end is still unknown after the retry timeout; or if a partition has stopped at an earlier
    /// error, and was not [recovered](Consumer::recover).
    pub async fn catch_up(
        &mut self,
        records_max: usize,
    ) -> Result<Option<Vec<ConsumedRecord>>, ConsumeError> {
        if let Some(error) = self.take_waiting_error() {
            return Err(error);
        }
        if self.catch_up_goals.is_none() {
            self.catch_up_goals = Some(Box::pin(self.look_up_goals()).await?);
        }

        poll_fn(|context| {
            if self.has_caught_up()? {
                return Poll::Ready(Ok(None));
            }
            match self.poll_batch(context, records_max) {
                // The poll may have passed markers, aborted records or compacted batches.
                Poll::Pending if self.has_caught_up()? => Poll::Ready(Ok(None)),
                Poll::Ready(Ok(None)) => {
                    self.has_caught_up()?;
                    self.catch_up_goals = None;
                    Poll::Ready(Ok(None))
                }
                polled => polled,
            }
        })
        .await
    }

    fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        records_max: usize,
    ) -> Poll<Result<Option<Vec<ConsumedRecord>>, ConsumeError>> {
        let Some(first) = ready!(Pin::new(&mut *self).poll_next(context)) else {
            return Poll::Ready(Ok(None));
        };
        let mut batch = vec![first?];
        while batch.len() < records_max {
            match self.poll_without_yielding(context) {
                Poll::Ready(Some(Ok(record))) => batch.push(record),
                Poll::Ready(Some(Err(error))) => {
                    self.deferred_error = Some(error);
                    break;
                }
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(Some(batch)))
    }

    /// Returns the confirmed high watermarks of the consumer's partitions, including those that it has not found yet.
    async fn look_up_goals(&mut self) -> Result<CatchUpGoals, ConsumeError> {
        let partitions = match self.growth {
            Some(_) => {
                let topic = offsets::current_topic(&self.client, &self.topic, self.retry_timeout).await?;
                Vec::from_iter((0..topic.partitions()).map(PartitionIndex))
            }
            None => self.cursors.iter().map(|cursor| cursor.partition()).collect(),
        };
        let asked = Vec::from_iter(partitions.into_iter().map(|partition| (partition, Position::End)));
        let waiting = RetryLimits { time_max: self.retry_timeout, partial_after: None };
        let (topic, answers) =
            offsets::list_with_warnings(waiting, &self.client, &self.topic, &asked, self.isolation).await?;
        if find_id(&self.topic).is_some_and(|id| id != topic.id) {
            let message = format!("\"{}\" was deleted while it was read, and created again", self.topic);
            return Err(Error::broker(ErrorCode::UnknownTopic, message).into());
        }

        let mut goals = CatchUpGoals::new();
        for answer in answers {
            let found = answer.map_err(|refused| ConsumeError::of_position(refused, &topic))?;
            if found.log_start < found.high_watermark || self.has_position_in(found.partition) {
                goals.insert(found.partition, found.high_watermark);
            }
        }
        Ok(goals)
    }

    /// Returns `false` if the partition's read starts wherever its log does. In an empty log, no frame would ever move its position.
    fn has_position_in(&self, partition: PartitionIndex) -> bool {
        self.cursors.iter().position(|cursor| cursor.partition() == partition).is_some_and(|slot| {
            let has_read = self.cursors[slot].reached().last_epoch.is_some();
            has_read || self.buffers.request(slot).start != Some(Start::Beginning)
        })
    }

    /// Removes the goals that are reached. After the last one, the next [`Consumer::catch_up`] looks up new ones.
    fn has_caught_up(&mut self) -> Result<bool, ConsumeError> {
        let positions = self.positions();
        let goals = self.catch_up_goals.as_mut().expect("the goals were looked up");
        for (cursor, (partition, position)) in self.cursors.iter().zip(positions) {
            let Some(goal) = goals.get(&partition) else { continue };
            // A merge decodes one record ahead, and keeps errors until their turn.
            let is_returned = position == cursor.position() && self.failures.is_empty();
            if cursor.has_failed() && is_returned {
                return Err(ConsumeError::InvalidSettings(format!(
                    "partition {partition} of \"{}\" has stopped at an error, so the consumer cannot catch up; call recover",
                    self.topic
                )));
            }
            if position >= *goal || (cursor.is_finished() && is_returned) {
                goals.remove(&partition);
            }
        }

        let has_caught_up = goals.is_empty() && self.failures.is_empty();
        if has_caught_up {
            self.catch_up_goals = None;
        }
        Ok(has_caught_up)
    }
}
