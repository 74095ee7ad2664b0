//! Limits the rate at which a stream shows rows.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(1);

/// Admits at most [`RowLimiter::ROWS_PER_SECOND`] rows within any second.
#[derive(Debug, Default)]
pub struct RowLimiter {
    /// The times of the rows of the last second, oldest first.
    admitted: VecDeque<Instant>,
}

impl RowLimiter {
    pub const ROWS_PER_SECOND: usize = 50;

    /// Returns how many rows may be shown at `now`.
    pub fn available(&mut self, now: Instant) -> usize {
        while self.admitted.front().is_some_and(|at| now.saturating_duration_since(*at) >= WINDOW) {
            self.admitted.pop_front();
        }
        Self::ROWS_PER_SECOND - self.admitted.len()
    }

    /// Returns how many of `rows` may be shown at `now`, and counts those as shown. The caller leaves out the others.
    pub fn admit(&mut self, rows: usize, now: Instant) -> usize {
        let admitted = rows.min(self.available(now));
        self.admitted.extend(std::iter::repeat_n(now, admitted));
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_has_more_than_fifty_rows() {
        let (mut limiter, start) = (RowLimiter::default(), Instant::now());
        let offers = [(0, 20), (900, 100), (999, 1), (1000, 100), (1899, 1), (1900, 100), (60_000, 100)];
        let admitted = offers.map(|(ms, rows)| limiter.admit(rows, start + Duration::from_millis(ms)));
        assert_eq!(admitted, [20, 30, 0, 20, 0, 30, 50]);
    }
}
