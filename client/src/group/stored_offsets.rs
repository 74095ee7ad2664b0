//! Start offsets that the application keeps in its own database.
//!
//! A lookup starts during a poll, so the application has stored every record that it got before. It runs in a task, because a
//! future that only polls drive could hold a lock of the database while the application waits for that lock.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quire_protocol::Offset;
use tokio::task::JoinSet;

use crate::consumer::{ConsumeError, PartitionToRead};
use crate::error::Error;
use crate::retry::{Backoff, Jitter, Retry};

use super::GroupPartition;
use super::builder::group_partition;
use super::membership::Incarnation;
use super::task::Event;

/// The application's function, with its error as text.
pub(super) type OffsetSource =
    Arc<dyn Fn(GroupPartition) -> BoxFuture<'static, Result<Option<Offset>, String>> + Send + Sync>;

pub(super) struct StoredOffsets {
    source: OffsetSource,
    retry_timeout: Duration,
    lookups: JoinSet<Event>,
}

impl StoredOffsets {
    pub(super) fn new(source: OffsetSource, retry_timeout: Duration) -> StoredOffsets {
        StoredOffsets { source, retry_timeout, lookups: JoinSet::new() }
    }

    pub(super) fn look_up(&mut self, incarnation: Incarnation, mut additions: Vec<PartitionToRead>) {
        let source = Arc::clone(&self.source);
        let retry_timeout = self.retry_timeout;
        self.lookups.spawn(async move {
            for addition in &mut additions {
                match read_with_retries(&source, addition, retry_timeout).await {
                    // The committed position also has its leader epoch, which detects a truncated log.
                    Ok(Some(offset)) if offset != addition.reached.offset => {
                        addition.reached = offset.into();
                        addition.is_chosen = true;
                    }
                    Ok(_) => {}
                    Err(error) => return Event::Fail(error),
                }
            }
            Event::Take(incarnation, additions)
        });
    }

    /// Returns an assignment with its start offsets, or the failure of its lookup.
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        match ready!(self.lookups.poll_join_next(context)) {
            Some(Ok(event)) => Poll::Ready(event),
            Some(Err(error)) => Poll::Ready(Event::Fail(lookup_error(error.to_string()))),
            None => Poll::Pending,
        }
    }

    /// Cancels all lookups, and discards the results of finished ones.
    pub(super) fn cancel(&mut self) {
        self.lookups = JoinSet::new();
    }
}

/// Returns a fatal error if the log has lost offsets that the application has stored. Reading must not continue, because the
/// application would skip the new records at those offsets.
pub(super) fn ahead_of_log_error(error: &ConsumeError) -> Option<Error> {
    let end = match error {
        ConsumeError::OffsetOutOfRange { offset, high_watermark, .. } if offset > high_watermark => {
            high_watermark
        }
        ConsumeError::Truncated { end, .. } => end,
        _ => return None,
    };
    Some(Error::InvalidRequest(format!(
        "{error}; set the partition's stored offset to {end} or less, and start again"
    )))
}

async fn read_with_retries(
    source: &OffsetSource,
    addition: &PartitionToRead,
    retry_timeout: Duration,
) -> Result<Option<Offset>, Error> {
    let PartitionToRead { topic, partition, .. } = addition;
    let mut cause = "it did not return".to_owned();
    let mut retry = Retry::new(Backoff::default(), Jitter::from_entropy());
    let attempts = async {
        loop {
            match source(group_partition(addition.id(), &topic.name, false)).await {
                Ok(offset) => return offset,
                Err(error) => cause = error,
            }
            tracing::warn!(topic = %topic.name, %partition, cause, "the start_offsets function failed; trying again");
            tokio::time::sleep_until(retry.failed(Instant::now()).into()).await;
        }
    };

    let result = tokio::time::timeout(retry_timeout, attempts).await;
    result.map_err(|_| {
        lookup_error(format!(
            "no offset for partition {partition} of \"{}\" within {retry_timeout:?}: {cause}",
            topic.name
        ))
    })
}

fn lookup_error(why: String) -> Error {
    Error::System { what: "the start_offsets function failed", why }
}
