//! Limits a log line that clients or peers can trigger to one per minute.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quire_protocol::sync::lock;

const THROTTLE_INTERVAL: Duration = Duration::from_secs(60);

/// When the line was last logged, and how often it was suppressed since.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<(Option<Instant>, u64)>);

impl LogThrottle {
    /// If the line may be logged now, returns how many were suppressed before it.
    pub fn try_log(&self) -> Option<u64> {
        self.try_log_at(Instant::now())
    }

    fn try_log_at(&self, now: Instant) -> Option<u64> {
        let (logged_at, left_out) = &mut *lock(&self.0);
        if logged_at.is_some_and(|at| now < at + THROTTLE_INTERVAL) {
            *left_out += 1;
            return None;
        }
        *logged_at = Some(now);
        Some(std::mem::take(left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_once_a_minute_and_counts_suppressed_lines() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        let admitted =
            [0, 1, 59, 60, 200].map(|second| throttle.try_log_at(start + Duration::from_secs(second)));
        assert_eq!(admitted, [Some(0), None, None, Some(2), Some(0)]);
    }
}
