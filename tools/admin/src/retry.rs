//! Retries that let a command succeed while the controller or a coordinator changes.

use std::time::Duration;

use quire_client::{Error, ErrorCode};
use quire_command::output;
pub(crate) use quire_command::retry::retry_until_complete;
use tokio::time::{Instant, sleep};

const WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// The time that `--wait` allows, shared by all steps of a command.
pub(crate) struct Wait {
    began: Instant,
    limit: Duration,
    last_reason: Option<String>,
}

impl Wait {
    pub(crate) fn new(limit: Option<Duration>) -> Wait {
        Wait { began: Instant::now(), limit: limit.unwrap_or_default(), last_reason: None }
    }

    /// Prints a new reason and sleeps until the next attempt. Returns false at once if the time is up.
    pub(crate) async fn pause(&mut self, reason: &str) -> bool {
        if self.began.elapsed() >= self.limit {
            return false;
        }
        if self.last_reason.as_deref() != Some(reason) {
            output::note(&format!("waiting: {reason}"));
            self.last_reason = Some(reason.to_owned());
        }
        sleep(WAIT_INTERVAL).await;
        true
    }
}

/// Repeats a change once if the broker does not know its outcome, as when the controller has just failed. The broker holds the second
/// request until a new controller is elected. Applying the change twice must be harmless.
pub(crate) async fn retry_if_outcome_unknown<T>(
    change: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    match change().await {
        Err(error) if is_outcome_unknown(&error) => change().await,
        result => result,
    }
}

pub(crate) fn is_outcome_unknown(error: &Error) -> bool {
    error.code() == Some(ErrorCode::TimedOut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_listing_is_repeated_until_it_is_complete_or_the_time_is_up() {
        for (complete_at_ms, returned_at_ms) in [(0, 0), (250, 300), (60_000, 1500)] {
            let start = Instant::now();
            let elapsed_ms = || std::future::ready(Ok(start.elapsed().as_millis()));
            let listed = retry_until_complete(elapsed_ms, |at_ms| *at_ms >= complete_at_ms).await;
            assert_eq!(listed.expect("no request fails"), returned_at_ms);
        }
    }
}
