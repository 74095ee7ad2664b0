//! Decides whether a lag rises or falls.

use std::time::Duration;

use quire_client::Timestamp;

use super::elapsed;

const WINDOW: Duration = Duration::from_secs(30);
/// A trend needs at least this time, which spans several commits of a consumer with default settings.
const SPAN_MIN: Duration = Duration::from_secs(15);
const POINTS_MIN: usize = 6;

/// The direction of a lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trend {
    Falling,
    Steady,
    Rising,
}

impl Trend {
    /// Compares the thirds of the last 30 seconds of `points`, which are ordered by time. The sawtooth of periodic commits is steady,
    /// and so is a single step, such as a trim. Returns `None` if the points are too few.
    pub fn of(points: &[(Timestamp, f64)]) -> Option<Trend> {
        let points = recent(points)?;
        let rises = |sign: f64| {
            let mut values: Vec<_> = points.iter().map(|(_, value)| sign * value).collect();
            let (first, rest) = values.split_at_mut(points.len() / 3);
            let (middle, last) = rest.split_at_mut(rest.len() - first.len());
            let [first, middle, last] = [first, middle, last].map(|third| {
                third.sort_by(f64::total_cmp);
                (third[0], third[third.len() / 2], third[third.len() - 1])
            });
            first.2 < last.0 && first.1 < middle.1 && middle.1 < last.1
        };
        Some(match (rises(1.0), rises(-1.0)) {
            (true, _) => Trend::Rising,
            (_, true) => Trend::Falling,
            _ => Trend::Steady,
        })
    }

    /// Returns the change per second: the slope of the least-squares line through the points that [`Trend::of`] compares.
    pub fn slope(points: &[(Timestamp, f64)]) -> f64 {
        let Some(points) = recent(points) else { return 0.0 };
        let seconds = |at| elapsed(points[0].0, at).as_secs_f64();
        let middle = points.iter().map(|(at, _)| seconds(*at)).sum::<f64>() / points.len() as f64;
        let covariance: f64 =
            points.iter().map(|(at, value)| (seconds(*at) - middle) * (value - points[0].1)).sum();
        covariance / points.iter().map(|(at, _)| (seconds(*at) - middle).powi(2)).sum::<f64>()
    }

    pub fn phrase(self) -> &'static str {
        match self {
            Trend::Falling => "catching up",
            Trend::Steady => "steady",
            Trend::Rising => "falling further behind",
        }
    }
}

/// Returns the points of the last 30 seconds, or `None` if they are too few.
fn recent(points: &[(Timestamp, f64)]) -> Option<&[(Timestamp, f64)]> {
    let (now, _) = *points.last()?;
    let old = points.partition_point(|(at, _)| elapsed(*at, now) > WINDOW);
    let points = &points[old.min(points.len().checked_sub(POINTS_MIN)?)..];
    (elapsed(points[0].0, now) >= SPAN_MIN).then_some(points)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(until_s: i64, lag_at: impl Fn(i64) -> i64) -> Option<Trend> {
        Trend::of(&Vec::from_iter(
            (0..=until_s).step_by(2).map(|second| (Timestamp(second * 1000), lag_at(second) as f64)),
        ))
    }

    #[test]
    fn a_trend_is_found_under_the_sawtooth_of_commits() {
        for until in (30..60).step_by(2) {
            assert_eq!(trend(until, |second| 100 * (second % 5)), Some(Trend::Steady));
            assert_eq!(trend(until, |second| 100 * (second % 5) + 60 * second), Some(Trend::Rising));
            assert_eq!(trend(until, |second| 9000 + 100 * (second % 5) - 60 * second), Some(Trend::Falling));
        }
    }

    #[test]
    fn a_single_step_is_no_trend() {
        for step_at in 0..30 {
            assert_eq!(trend(30, |second| if second < step_at { 9000 } else { 10 }), Some(Trend::Steady));
        }
    }

    #[test]
    fn only_enough_recent_points_count() {
        assert_eq!(trend(12, |second| second), None);
        assert_eq!(trend(300, |second| second.min(260)), Some(Trend::Steady));
    }
}
