//! Retriable errors that delay a partition's records.

use std::sync::Arc;
use std::time::Instant;

use quire_protocol::PartitionIndex;

use crate::error::Error;

/// A retriable error that delays a partition's records; see
/// [`Producer::obstacles`](super::Producer::obstacles).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Obstacle {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition whose records wait.
    pub partition: PartitionIndex,
    /// The last error. The producer retries until the delivery timeout.
    pub error: Error,
    /// Since when the records have been delayed.
    pub since: Instant,
}

impl Obstacle {
    /// Creates an error that delays a partition's records, for testing code that reports such errors.
    pub fn new(topic: &str, partition: PartitionIndex, error: Error, since: Instant) -> Obstacle {
        Obstacle { topic: topic.into(), partition, error, since }
    }
}
