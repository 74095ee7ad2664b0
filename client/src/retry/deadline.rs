//! Ends an attempt when the time for its retries is over, because a silent broker sends no error.

use std::time::{Duration, Instant};

use crate::error::Error;
use crate::time::clock::bounded;

/// An attempt just before the deadline can still get the broker's response, which says more than a timeout.
const ATTEMPT_TIME_MIN: Duration = Duration::from_secs(1);

/// The time for all attempts of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    started: Instant,
    limit: Duration,
}

impl Deadline {
    pub(crate) fn after(limit: Duration) -> Deadline {
        Deadline { started: Instant::now(), limit: bounded(limit) }
    }

    pub(crate) fn is_over_at(self, time: Instant) -> bool {
        time.duration_since(self.started) > self.limit
    }

    /// Runs one attempt of the request `what` to `peer`. A limit of zero means one whole attempt.
    pub(crate) async fn run<T>(
        self,
        peer: &str,
        what: &'static str,
        attempt: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.limit.is_zero() {
            return attempt.await;
        }
        let left = self.limit.saturating_sub(self.started.elapsed()).max(ATTEMPT_TIME_MIN);
        let timed_out = |_| Error::TimedOut { address: peer.to_owned(), what, after: self.limit };
        tokio::time::timeout(left, attempt).await.map_err(timed_out)?
    }
}
