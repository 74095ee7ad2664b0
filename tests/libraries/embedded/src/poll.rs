//! Polls for a state that has no event to wait for.

use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow};

/// The deadline of a wait that only guards against a hang. Only a failing test waits this long, even on a busy machine.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of one poll. `true` and `Some` end the wait, and a timeout panics.
/// Inside a `Result`, an error ends the wait too, and a timeout is an error.
pub trait Attempt {
    /// The result of the wait.
    type Output;

    /// Returns the result of the wait, or the reason to poll again.
    fn check(self) -> Result<Self::Output>;

    /// Reports the timeout.
    fn time_out(error: Error) -> Self::Output {
        panic!("{error:#}")
    }
}

/// An attempt whose error is a reason to poll again. A timeout reports the last one.
pub struct Retry<T>(pub Result<T>);

/// Polls for up to [`HANG_TIMEOUT`].
pub async fn wait_until<A: Attempt>(what: &str, attempt: impl AsyncFnMut() -> A) -> A::Output {
    wait_within(HANG_TIMEOUT, what, attempt).await
}

/// Retries every error for up to [`HANG_TIMEOUT`].
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    wait_until("an attempt succeeds", async || Ok(Retry(attempt().await))).await
}

/// Polls for up to `limit`. Use it where a later timer of the product would reach the same state.
pub async fn wait_within<A: Attempt>(
    limit: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> A,
) -> A::Output {
    let (started, mut reason) = (Instant::now(), anyhow!("the first attempt did not end"));
    let polling = async {
        loop {
            match attempt().await.check() {
                Ok(output) => return output,
                Err(error) => reason = error,
            }
            tokio::time::sleep(pause(started)).await;
        }
    };
    let output = tokio::time::timeout(limit, polling).await;
    output.unwrap_or_else(|_| A::time_out(reason.context(format!("timed out: {what}"))))
}

/// Like [`wait_until`], for tests without a runtime.
pub fn block_until<A: Attempt>(what: &str, mut attempt: impl FnMut() -> A) -> A::Output {
    let started = Instant::now();
    loop {
        match attempt().check() {
            Ok(output) => return output,
            Err(_) if started.elapsed() < HANG_TIMEOUT => std::thread::sleep(pause(started)),
            Err(reason) => return A::time_out(reason.context(format!("timed out: {what}"))),
        }
    }
}

/// The pause grows with the wait, because many attempts start a process.
fn pause(started: Instant) -> Duration {
    (started.elapsed() / 20).clamp(Duration::from_millis(20), Duration::from_millis(200))
}

impl Attempt for bool {
    type Output = ();

    fn check(self) -> Result<()> {
        self.then_some(()).check()
    }
}

impl<T> Attempt for Option<T> {
    type Output = T;

    fn check(self) -> Result<T> {
        self.context("the condition is not met")
    }
}

impl<T> Attempt for Retry<T> {
    type Output = T;

    fn check(self) -> Result<T> {
        self.0
    }
}

impl<A: Attempt> Attempt for Result<A> {
    type Output = Result<A::Output>;

    fn check(self) -> Result<Self::Output> {
        self.map_or_else(|error| Ok(Err(error)), |attempt| attempt.check().map(Ok))
    }

    fn time_out(error: Error) -> Self::Output {
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out: it is true")]
    async fn a_false_condition_fails_the_test() {
        wait_until("it is true", async || false).await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_eventually_retries_an_error() {
        let failing = async || Err::<bool, _>(anyhow!("broken"));
        assert_eq!(wait_until("it works", failing).await.expect_err("it fails").to_string(), "broken");
        let error = eventually(failing).await.expect_err("it fails");
        assert_eq!(format!("{error:#}"), "timed out: an attempt succeeds: broken");
    }
}
