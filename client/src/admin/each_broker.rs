//! Per-broker timeouts and retries for requests that go to several brokers.

use std::time::Duration;

use quire_protocol::BrokerId;
use tokio::time::{Instant, sleep, timeout};

use crate::metadata::{FENCED_BROKER_WAIT, Metadata};

pub(super) const PER_BROKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, because a coordinator that lacks replicas also reports that it is loading, for as long as they are down.
const LOADING_WAIT_MAX: Duration = Duration::from_millis(1500);
const LOADING_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the broker's response, or the time limit that it missed.
pub(super) async fn with_broker_timeout<T>(
    metadata: &Metadata,
    broker: BrokerId,
    answer: impl Future<Output = T>,
) -> Result<T, Duration> {
    tokio::select! {
        biased;
        answer = timeout(PER_BROKER_TIMEOUT, answer) => answer.map_err(|_| PER_BROKER_TIMEOUT),
        () = metadata.wait_until_fenced(broker) => Err(FENCED_BROKER_WAIT),
    }
}

/// Repeats a request while the broker's coordinators are loading, as they do after their first use or a change of leader. Returns the
/// last response.
pub(super) async fn retry_while_loading<F: Future>(
    request: impl Fn() -> F,
    is_loading: impl Fn(&F::Output) -> bool,
) -> F::Output {
    let deadline = Instant::now() + LOADING_WAIT_MAX;
    loop {
        let response = request().await;
        if !is_loading(&response) || Instant::now() >= deadline {
            return response;
        }
        sleep(LOADING_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_until_the_load_or_the_wait_ends() {
        for (load_ms, response_ms) in [(0, 0), (250, 300), (60_000, 1500)] {
            let start = Instant::now();
            let elapsed_ms = || std::future::ready(start.elapsed().as_millis());
            assert_eq!(retry_while_loading(elapsed_ms, |at_ms| *at_ms < load_ms).await, response_ms);
        }
    }
}
