//! Per-broker timeouts for requests that go to several brokers.

use std::time::Duration;

use quire_protocol::BrokerId;
use tokio::time::timeout;

use crate::metadata::{FENCED_BROKER_WAIT, Metadata};

pub(super) const PER_BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the broker's response, or the time limit that it missed.
pub(super) async fn with_broker_timeout<T>(
    metadata: &Metadata,
    broker: BrokerId,
    answer: impl Future<Output = T>,
) -> Result<T, Duration> {
    metadata.wait_for_lookup(broker).await;
    tokio::select! {
        biased;
        answer = timeout(PER_BROKER_TIMEOUT, answer) => answer.map_err(|_| PER_BROKER_TIMEOUT),
        () = metadata.wait_until_fenced(broker) => Err(FENCED_BROKER_WAIT),
    }
}
