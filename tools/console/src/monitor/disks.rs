//! Forecasts when a broker's disk is full.

use std::time::Duration;

use quire_client::{BrokerId, Timestamp};

use super::elapsed;

/// A forecast needs this much unbroken history.
const SPAN_MIN: Duration = Duration::from_secs(2 * 60);
/// Minutes of history cannot predict a later time.
const FORECAST_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// A forecast needs steady growth: the rates in the three thirds of the history may differ by at most this factor.
const RATE_SPREAD_MAX: f64 = 3.0;

/// The file system of a broker's data directory.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Disk {
    pub broker: BrokerId,
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// `None` unless the disk fills steadily.
    pub full_in: Option<Duration>,
}

/// Returns the used share of a disk, rounded down so that only a full disk has 100.
pub fn used_percent(size_bytes: u64, free_bytes: u64) -> u64 {
    size_bytes.saturating_sub(free_bytes).saturating_mul(100).checked_div(size_bytes).unwrap_or(0)
}

/// Extrapolates the free bytes in `points`, if they fall at a similar rate in each third of the time. A burst, or retention that
/// frees as much as is written, gives no forecast.
pub fn time_until_full(points: &[(Timestamp, f64)]) -> Option<Duration> {
    let (first, last) = (points.first()?, points.last()?);
    if elapsed(first.0, last.0) < SPAN_MIN || points.len() < 4 {
        return None;
    }
    let rate = |from: &(Timestamp, f64), to: &(Timestamp, f64)| {
        (from.1 - to.1) / elapsed(from.0, to.0).as_secs_f64()
    };
    let border = |third: usize| &points[third * (points.len() - 1) / 3];
    let mut rates = [0, 1, 2].map(|third| rate(border(third), border(third + 1)));
    rates.sort_by(f64::total_cmp);
    if rates[0] <= 0.0 || rates[2] > RATE_SPREAD_MAX * rates[0] {
        return None;
    }
    Duration::try_from_secs_f64(last.1 / rate(first, last)).ok().filter(|left| *left <= FORECAST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forecast(until_s: i64, used_at: impl Fn(i64) -> i64) -> Option<u64> {
        let point = |second| (Timestamp(second * 1000), (3_000_000 - used_at(second)) as f64);
        time_until_full(&Vec::from_iter((0..=until_s).step_by(2).map(point))).map(|left| left.as_secs())
    }

    #[test]
    fn only_steady_growth_gives_a_forecast() {
        assert_eq!(forecast(300, |second| 1000 * second), Some(2700));
        assert_eq!(forecast(60, |second| 1000 * second), None, "too short");
        assert_eq!(forecast(300, |_| 0), None, "idle");
        assert_eq!(forecast(300, |second| second), None, "further than a month away");
        assert_eq!(
            forecast(300, |second| 10 * second + if second > 250 { 900_000 } else { 0 }),
            None,
            "a burst"
        );
        assert_eq!(forecast(300, |second| 1000 * (second % 160)), None, "retention frees space");
    }
}
