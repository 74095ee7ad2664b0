//! Limits the rate of a warning that every record or partition could cause.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quire_protocol::sync::lock;

/// The target of warnings about retried and failed requests. A program that reports those by itself can turn the target off.
pub(crate) const RETRIES_TARGET: &str = "quire_client::retries";

const INTERVAL: Duration = Duration::from_secs(60);

/// Allows the first warning at once, and then one a minute.
#[derive(Debug, Default)]
pub(crate) struct WarningLimit(Mutex<LimitState>);

#[derive(Debug, Default)]
struct LimitState {
    logged_at: Option<Instant>,
    suppressed: u64,
}

/// The limits of the warnings that all producers and consumers of a client share.
#[derive(Debug, Default)]
pub(crate) struct ClientWarnings {
    pub discarded_records: WarningLimit,
    pub failed_records: WarningLimit,
    pub delayed_records: WarningLimit,
    pub delayed_reads: WarningLimit,
}

impl WarningLimit {
    /// Returns how many warnings were suppressed since the last one, or `None` if this one must be suppressed too.
    pub(crate) fn allow(&self, now: Instant) -> Option<u64> {
        let mut state = lock(&self.0);
        if state.logged_at.is_some_and(|at| now < at + INTERVAL) {
            state.suppressed += 1;
            return None;
        }
        state.logged_at = Some(now);
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_warning_a_minute_and_counts_the_others() {
        let (limit, start) = (WarningLimit::default(), Instant::now());
        let allowed = [0, 1, 59, 60, 61].map(|seconds| limit.allow(start + Duration::from_secs(seconds)));
        assert_eq!(allowed, [Some(0), None, None, Some(2), None]);
    }
}
