//! The schedule of pauses between attempts. It reads no clock, and callers add their own jitter.

use std::time::Duration;

/// Pauses that start at `first`, and double up to `longest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExponentialBackoff {
    /// The pause before the first retry.
    pub first: Duration,
    /// The longest pause.
    pub longest: Duration,
}

impl ExponentialBackoff {
    /// Returns the pause that follows `earlier` pauses.
    pub fn nth(self, earlier: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(earlier)).min(self.longest)
    }

    /// Returns the pause that follows one of this length.
    pub fn after(self, pause: Duration) -> Duration {
        pause.saturating_mul(2).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: ExponentialBackoff =
        ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_millis(300) };

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pauses = [0, 1, 2, 3, 4].map(|earlier| BACKOFF.nth(earlier));
        assert_eq!(pauses.map(|pause| pause.as_millis()), [50, 100, 200, 300, 300]);
        assert_eq!(pauses.map(|pause| BACKOFF.after(pause).as_millis()), [100, 200, 300, 300, 300]);
    }

    #[test]
    fn long_outages_do_not_overflow() {
        assert_eq!(BACKOFF.nth(u32::MAX), BACKOFF.longest);
        assert_eq!(BACKOFF.after(Duration::MAX), BACKOFF.longest);
    }
}
