//! The argument and the error of a handler.

use std::error::Error as StdError;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::Record;
use quire_protocol::{Offset, PartitionIndex};

use crate::consumer::ConsumedRecord;

type BoxError = Box<dyn StdError + Send + Sync>;

/// The records of one job, each with the number of its attempt. One allocation serves them all.
pub(crate) type JobRecords = Arc<Vec<(ConsumedRecord, u32)>>;

/// One attempt to process a record. Dereferences to the [`ConsumedRecord`].
#[derive(Clone)]
pub struct Attempt {
    records: JobRecords,
    index: usize,
}

impl Attempt {
    /// Creates a first attempt at offset 0 of partition 0, to call a handler in a test. For another position, convert a
    /// [`ConsumedRecord`].
    ///
    /// ```
    /// use quire_client::{Attempt, HandlerError, Record};
    ///
    /// async fn bill(order: Attempt) -> Result<(), HandlerError> {
    ///     order.value_str().unwrap_or_default().parse::<u64>().map_err(HandlerError::dead)?;
    ///     Ok(())
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let attempt = Attempt::new("orders", Record::new("customer-7", "no number")).with_number(3);
    /// assert_eq!((attempt.key_str(), attempt.number()), (Some("customer-7"), 3));
    /// assert!(bill(attempt).await.is_err_and(|error| error.is_dead()));
    /// # }
    /// ```
    pub fn new(topic: &str, record: Record) -> Attempt {
        let Record { key, value, headers, timestamp } = record;
        Attempt::from(ConsumedRecord {
            topic: topic.into(),
            partition: PartitionIndex(0),
            offset: Offset(0),
            timestamp: timestamp.unwrap_or_else(crate::time::clock::now),
            key,
            value,
            headers,
        })
    }

    /// Sets the [number](Attempt::number) of the attempt, to test how a handler treats a retry.
    #[must_use]
    pub fn with_number(self, number: u32) -> Attempt {
        Attempt { records: Arc::new(vec![(self.record().clone(), number)]), index: 0 }
    }

    /// Returns `None` for a record that the group skips.
    pub(super) fn in_job(group: &str, records: &JobRecords, index: usize) -> Option<Attempt> {
        let (record, number) = &records[index];
        match record.retry_mark() {
            Some(mark) if mark.group == group => Some(Attempt {
                records: Arc::new(vec![(record.clone().into_origin(group), *number)]),
                index: 0,
            }),
            Some(mark) if mark.is_exclusive => None,
            _ => Some(Attempt { records: Arc::clone(records), index }),
        }
    }

    /// Returns the record. The retry of a dead letter has the topic, partition, offset and timestamp of the first record.
    pub fn record(&self) -> &ConsumedRecord {
        &self.records[self.index].0
    }

    /// Returns the number of this attempt, from 1. In a pool, the count starts again when the partition is assigned again. In a
    /// share group it is the record's delivery count, over all members. That includes deliveries that a crash has ended, although
    /// those do not use up the record's attempts.
    pub fn number(&self) -> u32 {
        self.records[self.index].1
    }
}

impl From<ConsumedRecord> for Attempt {
    /// Creates a first attempt, to call a handler in a test.
    fn from(record: ConsumedRecord) -> Attempt {
        Attempt { records: Arc::new(vec![(record, 1)]), index: 0 }
    }
}

impl Deref for Attempt {
    type Target = ConsumedRecord;

    fn deref(&self) -> &ConsumedRecord {
        self.record()
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").field("number", &self.number()).field("record", self.record()).finish()
    }
}

/// A failed attempt. The operator `?` turns any error into [`HandlerError::retry`].
///
/// The type does not implement [`std::error::Error`], because that would conflict with this conversion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerError {
    pub(super) message: String,
    pub(crate) next_step: NextStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextStep {
    Retry,
    RetryAfter(Duration),
    DeadLetter,
    /// A share group takes the record back without counting its delivery. For a pool it is a retry.
    Return,
}

impl HandlerError {
    /// The record is tried again after the pool's back-off. After the last attempt it goes to the dead-letter topic.
    pub fn retry(error: impl Into<BoxError>) -> HandlerError {
        HandlerError::new(&*error.into(), NextStep::Retry)
    }

    /// As [`HandlerError::retry`], with this pause instead of the back-off.
    pub fn retry_after(pause: Duration, error: impl Into<BoxError>) -> HandlerError {
        HandlerError::new(&*error.into(), NextStep::RetryAfter(pause))
    }

    /// The record goes to the dead-letter topic without another attempt.
    pub fn dead(error: impl Into<BoxError>) -> HandlerError {
        HandlerError::new(&*error.into(), NextStep::DeadLetter)
    }

    /// A share group gets the record back as it was.
    pub(super) fn not_started() -> HandlerError {
        HandlerError { message: "the handler did not start".into(), next_step: NextStep::Return }
    }

    /// Returns the text of the error and of its sources.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether it was created by [`HandlerError::dead`].
    pub fn is_dead(&self) -> bool {
        self.next_step == NextStep::DeadLetter
    }

    fn new(error: &dyn StdError, next_step: NextStep) -> HandlerError {
        const SOURCES_MAX: usize = 16;
        let mut message = error.to_string();
        for source in std::iter::successors(error.source(), |&source| source.source()).take(SOURCES_MAX) {
            let text = source.to_string();
            // Many errors include the text of their source.
            if !message.ends_with(&text) {
                message = format!("{message}: {text}");
            }
        }
        HandlerError { message, next_step }
    }
}

impl<E: Into<BoxError>> From<E> for HandlerError {
    fn from(error: E) -> HandlerError {
        HandlerError::retry(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_includes_the_sources() {
        let error = HandlerError::from(anyhow::anyhow!("connection reset").context("cannot bill"));
        assert_eq!((error.message(), error.is_dead()), ("cannot bill: connection reset", false));
    }
}
