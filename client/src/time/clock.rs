//! This machine's wall clock, and the longest wait.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quire_protocol::Timestamp;

/// Returns this machine's current time as a record timestamp.
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Caps `duration` at 30 years. A setting may be [`Duration::MAX`] to mean "never", but adding that to an instant panics.
pub(crate) fn bounded(duration: Duration) -> Duration {
    const WAIT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);
    duration.min(WAIT_MAX)
}
