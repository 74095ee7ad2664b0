//! Waits for minutes or days, and reports why without filling the screen.

use std::time::Duration;

use quire_client::Error;
use quire_command::failure::Failure;
use quire_command::progress::Progress;
use quire_command::{output, time};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Reasons contain figures that change with every poll. Without a terminal, each is a line.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Waiting {
    began: Instant,
    limit: Option<Duration>,
    progress: Progress,
    noted: Option<(Instant, String)>,
}

impl Waiting {
    pub(crate) fn new(limit: Option<Duration>) -> Waiting {
        Waiting { began: Instant::now(), limit, progress: Progress::spinner(), noted: None }
    }

    /// Shows the reason, and sleeps until the next attempt. Fails with the reason if the time is up.
    pub(crate) async fn pause(&mut self, reason: &str) -> Result<(), Failure> {
        if let Some(limit) = self.limit.filter(|limit| self.began.elapsed() >= *limit) {
            return Err(Failure::failed(format!(
                "still waiting after {}: {}",
                time::format_exact(limit),
                output::one_line(reason)
            )));
        }
        self.show(reason);
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    pub(crate) fn show(&mut self, reason: &str) {
        let reason = output::one_line(reason);
        self.progress.set_position_with(0, || format!("waiting: {reason}"));
        let is_due =
            self.noted.as_ref().is_none_or(|(at, noted)| *noted != reason && at.elapsed() >= NOTE_INTERVAL);
        if is_due && self.progress.is_hidden() {
            output::note(&format!("waiting: {reason}"));
            self.noted = Some((Instant::now(), reason));
        }
    }

    /// Repeats a request while its error is retriable, as when a broker has stopped.
    pub(crate) async fn retry<T>(
        &mut self,
        request: impl AsyncFn() -> Result<T, Error>,
    ) -> Result<T, Failure> {
        loop {
            match request().await {
                Err(error) if error.is_retriable() && self.pause(&error.to_string()).await.is_ok() => {}
                result => return Ok(result?),
            }
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.progress.clear();
    }
}
