//! Staggered attempts: each starts when an earlier one has failed or is slow to respond.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::error::Error;

/// A dead machine sends no rejection, so the next attempt does not wait for a timeout.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for other brokers after one returned a retriable error: a retry is more promising.
const WAIT_AFTER_ERROR_MAX: Duration = Duration::from_secs(1);

/// The first success or final error; if there is neither, the most informative error. `None` without attempts.
pub(super) async fn first_success<T>(
    attempts: Vec<impl Future<Output = Result<T, Error>>>,
    is_final: fn(&Error) -> bool,
) -> Option<Result<T, Error>> {
    race_staggered(attempts, is_final, |_| false).await
}

/// As [`first_success`], for a request that its caller retries. A broker's rejection is final.
pub(super) async fn first_response<T>(
    attempts: Vec<impl Future<Output = Result<T, Error>>>,
) -> Option<Result<T, Error>> {
    let is_final = |error: &Error| error.code().is_some() && !error.is_retriable();
    race_staggered(attempts, is_final, |error| error.code().is_some()).await
}

async fn race_staggered<T>(
    attempts: Vec<impl Future<Output = Result<T, Error>>>,
    is_final: fn(&Error) -> bool,
    is_answer: fn(&Error) -> bool,
) -> Option<Result<T, Error>> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = None;
    loop {
        running.extend(waiting.next());
        let ended = match waiting.len() {
            0 if failure.as_ref().is_some_and(is_answer) => {
                timeout(WAIT_AFTER_ERROR_MAX, running.next()).await.unwrap_or(None)
            }
            0 => running.next().await,
            _ => match timeout(NEXT_ATTEMPT_DELAY, running.next()).await {
                Ok(ended) => ended,
                Err(_) => continue,
            },
        };
        match ended {
            Some(Err(error)) if !is_final(&error) => failure = Some(more_informative_error(failure, error)),
            Some(outcome) => return Some(outcome),
            None => return failure.map(Err),
        }
    }
}

/// Picks the more informative error: an unreachable broker must not hide another's rejection.
fn more_informative_error(earlier: Option<Error>, later: Error) -> Error {
    match earlier {
        Some(earlier) if !earlier.is_unreachable() || later.is_unreachable() => earlier,
        _ => later,
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::ErrorCode;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the outcome of attempts that each end after this many milliseconds, and when it came.
    async fn timed_race(attempts: &[(u64, Result<u8, Error>)]) -> (u128, Option<Result<u8, Error>>) {
        let started = Instant::now();
        let attempts = attempts.iter().cloned().map(|(ms, outcome)| async move {
            sleep(Duration::from_millis(ms)).await;
            outcome
        });
        let outcome = first_success(attempts.collect(), |_| false).await;
        (started.elapsed().as_millis(), outcome)
    }

    /// A producer waited five seconds for its id, because the brokers that responded had just lost the controller.
    #[tokio::test(start_paused = true)]
    async fn unresponsive_broker_does_not_delay_a_retry() {
        let busy = Error::broker(ErrorCode::Unavailable, "later");
        for (second_ms, expected) in [(5000, (1010, Err(busy.clone()))), (900, (910, Ok(2)))] {
            let attempts = [(10, Err(busy.clone())), (second_ms, Ok(2))].map(|(ms, outcome)| async move {
                sleep(Duration::from_millis(ms)).await;
                outcome
            });
            let started = Instant::now();
            let outcome = first_response(attempts.into()).await.expect("there are attempts");
            assert_eq!((started.elapsed().as_millis(), outcome), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_attempt_starts_after_a_failure_or_250_ms() {
        let dead = || Err(Error::Unreachable { address: "a".into(), why: "no answer".into() });
        let refused = || Err(Error::CertificateRefused { address: "b".into(), why: "expired".into() });
        assert_eq!(timed_race(&[(5000, dead()), (5000, dead()), (10, Ok(3))]).await, (510, Some(Ok(3))));
        assert_eq!(timed_race(&[(1, dead()), (10, Ok(2))]).await, (11, Some(Ok(2))));
        assert_eq!(timed_race(&[(300, Ok(1)), (300, Ok(2))]).await, (300, Some(Ok(1))), "a slow one goes on");
        assert_eq!(timed_race(&[(5000, dead()), (10, refused())]).await, (5000, Some(refused())));
        assert_eq!(timed_race(&[]).await, (0, None));
    }
}
