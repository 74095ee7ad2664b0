//! This machine's wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use quire_protocol::Timestamp;

/// Returns this machine's current time as a record timestamp.
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
