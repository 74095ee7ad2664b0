//! Limits the catch-up rate of an out-of-sync replica with a token bucket that holds one second's worth (the
//! committed rate and burst size of RFC 2697).

use std::time::Duration;

use quire_engine::Time;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// Roughly how often per second the leader is granted credit.
const STEPS_PER_SECOND: u64 = 10;

/// Limits the rate at which a follower allows its leader to send bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenBucket {
    bytes_per_second: u64,
    earned: u64,
    /// The time up to which `earned` is counted.
    at: Time,
}

impl TokenBucket {
    pub(crate) fn new(bytes_per_second: u64, now: Time) -> TokenBucket {
        TokenBucket { bytes_per_second: bytes_per_second.max(1), earned: 0, at: now }
    }

    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    /// Adds the bytes earned up to `now`.
    pub(crate) fn refill(&mut self, now: Time) {
        let earned = now.since(self.at).as_nanos() * u128::from(self.bytes_per_second) / NANOS_PER_SECOND;
        // Leaving `at` unchanged keeps a fraction of a byte.
        if earned > 0 {
            let earned = u64::try_from(earned).unwrap_or(u64::MAX);
            self.earned = self.earned.saturating_add(earned).min(self.bytes_per_second);
            self.at = now;
        }
    }

    /// Returns the fewest bytes, at most `bytes`, that justify a flow-control message to the leader.
    pub(crate) fn credit_step(&self, bytes: u32) -> u32 {
        bytes.min(u32::try_from(self.bytes_per_second / STEPS_PER_SECOND).unwrap_or(u32::MAX).max(1))
    }

    pub(crate) fn affords(&self, bytes: u32) -> bool {
        self.earned >= u64::from(bytes)
    }

    /// Returns when the token bucket will hold `bytes`.
    pub(crate) fn affords_at(&self, bytes: u32) -> Time {
        let lacking = u128::from(u64::from(bytes).saturating_sub(self.earned));
        let nanos = (lacking * NANOS_PER_SECOND).div_ceil(u128::from(self.bytes_per_second));
        self.at + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Takes up to `bytes` from the token bucket, and returns the amount taken.
    pub(crate) fn spend(&mut self, bytes: u32) -> u32 {
        let spent = u64::from(bytes).min(self.earned);
        self.earned -= spent;
        spent as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_ms(millis: u64) -> Time {
        Time::after_origin(Duration::from_millis(millis))
    }

    #[test]
    fn no_more_is_spent_than_a_seconds_worth_and_the_rate() {
        let mut pace = TokenBucket::new(1000, Time::ZERO);
        assert_eq!((pace.spend(500), pace.affords(1), pace.credit_step(500)), (0, false, 100));
        let mut spent = 0;
        for millis in 1..=10_000 {
            pace.refill(after_ms(millis));
            spent += pace.spend(7);
        }
        assert_eq!(spent, 10_000);
        pace.refill(after_ms(60_000));
        assert_eq!((pace.spend(u32::MAX), pace.spend(1)), (1000, 0));
    }

    #[test]
    fn affords_at_is_exact() {
        for bytes_per_second in [1, 3, 65_536, 1 << 40, u64::MAX] {
            for bytes in [1, 2, 65_537] {
                let mut pace = TokenBucket::new(bytes_per_second, after_ms(5));
                let due = pace.affords_at(bytes);
                let mut early = pace;
                early.refill(pace.at + due.since(pace.at).saturating_sub(Duration::from_nanos(1)));
                assert!(!early.affords(bytes));
                pace.refill(due);
                let is_more_than_a_second = u64::from(bytes) > bytes_per_second;
                assert!(pace.affords(bytes) || is_more_than_a_second, "{bytes} at {bytes_per_second}");
            }
        }
    }

    #[test]
    fn fractions_of_a_byte_add_up() {
        let mut pace = TokenBucket::new(1, Time::ZERO);
        for nanos in 0..=10 {
            pace.refill(Time::ZERO + Duration::from_millis(nanos * 100));
        }
        assert!(pace.affords(1));
    }
}
