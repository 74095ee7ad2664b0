//! Monotonic time, which callers pass to the state machines.

use std::ops::Add;
use std::time::Duration;

/// An instant on a monotonic clock, in nanoseconds since an arbitrary origin.
///
/// Wall-clock time, which users see and which may jump, is [`quire_protocol::Timestamp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(u64);

impl Time {
    /// The clock's origin.
    pub const ZERO: Time = Time(0);

    /// The moment this long after the origin; the last representable one (584 years) if it lies beyond.
    pub fn after_origin(elapsed: Duration) -> Time {
        Time(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
    }

    /// How long after `earlier` this is; zero if it is not after it.
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the earliest of the given deadlines. Every round asks for several, and `flatten().min()` compiles to a much slower loop.
    pub fn earliest<const N: usize>(deadlines: [Option<Time>; N]) -> Option<Time> {
        deadlines.iter().fold(None, |earliest, deadline| match (earliest, *deadline) {
            (Some(earliest), Some(deadline)) => Some(Time::min(earliest, deadline)),
            (earliest, deadline) => earliest.or(deadline),
        })
    }

    /// Returns the latest time, up to this one, that is a whole number of steps after the origin.
    #[must_use]
    pub fn round_down(self, step: Duration) -> Time {
        let Time(step) = Time::after_origin(step);
        Time(self.0 - self.0.checked_rem(step).unwrap_or(0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, duration: Duration) -> Time {
        Time(self.0.saturating_add(Time::after_origin(duration).0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_deadline_ignores_absent_ones() {
        assert_eq!(Time::earliest([None, Some(Time(7)), Some(Time(3)), None, Some(Time(5))]), Some(Time(3)));
        assert_eq!(Time::earliest([None, None]), None);
    }

    #[test]
    fn time_saturates_at_both_ends() {
        let start = Time::after_origin(Duration::from_secs(5));
        assert_eq!((start + Duration::from_millis(250)).since(start), Duration::from_millis(250));
        assert_eq!(Time::ZERO.since(start), Duration::ZERO);
        assert!(start + Duration::MAX > start);
    }
}
