//! Per-broker timeouts for requests that go to several brokers.

use std::time::Duration;

use quire_protocol::BrokerId;
use tokio::time::timeout;

use crate::metadata::{FENCED_BROKER_TIME, Metadata};

pub(super) const EACH_BROKER_TIME: Duration = Duration::from_secs(2);

/// Returns the broker's response, or the time limit that it missed.
pub(super) async fn in_time<T>(
    metadata: &Metadata,
    broker: BrokerId,
    answer: impl Future<Output = T>,
) -> Result<T, Duration> {
    tokio::select! {
        biased;
        answer = timeout(EACH_BROKER_TIME, answer) => answer.map_err(|_| EACH_BROKER_TIME),
        () = metadata.fenced(broker) => Err(FENCED_BROKER_TIME),
    }
}
