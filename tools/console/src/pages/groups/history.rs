//! The recent lag of one group, and its trend. Does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use quire_client::Timestamp;

use crate::view::{Chart, Series, Unit};

/// Ten minutes, at one sample in two seconds.
const SAMPLES_MAX: usize = 300;
/// The trend describes this much of the past.
const TREND_WINDOW_MS: i64 = 30_000;
/// Consumers commit every five seconds by default. In a shorter span, the lag of a healthy group only rises.
const TREND_SPAN_MS_MIN: i64 = 5_500;
/// A lag that has not changed for this long is steady, even if it jumped before.
const UNCHANGED_MS: i64 = 10_000;
/// A change counts if it exceeds this multiple of the samples' scatter. Periodic commits alone cause up to 3.5.
const SCATTER_FACTOR: f64 = 4.0;

/// The total lag at one time.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub at: Timestamp,
    /// The lag in records and in time. `None` if the lag of any partition is unknown.
    pub lag: Option<(u64, Duration)>,
}

/// The direction of the lag. Rates are records per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Trend {
    /// The lag of the latest sample is unknown.
    Unknown,
    /// The samples cover too little time.
    Measuring,
    CaughtUp,
    Steady,
    CatchingUp {
        rate: f64,
        done_in: Duration,
    },
    FallingBehind {
        rate: f64,
    },
}

/// The latest samples, oldest first.
#[derive(Default)]
pub struct History(VecDeque<Sample>);

impl History {
    pub fn push(&mut self, sample: Sample) {
        // The time axis must ascend, also after the clock was set back.
        self.0.retain(|earlier| earlier.at.0 < sample.at.0);
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// Fits a line to the samples since the last gap. Without members, only a reset or retention lowers the lag.
    pub fn trend(&self, has_members: bool) -> Trend {
        let Some(&Sample { at: now, lag: Some((lag, _)) }) = self.0.back() else { return Trend::Unknown };
        if lag == 0 {
            return Trend::CaughtUp;
        }
        let known = self.0.iter().rev().map_while(|sample| Some((now.0 - sample.at.0, sample.lag?.0)));
        let recent: Vec<_> = known.take_while(|(age_ms, _)| *age_ms <= TREND_WINDOW_MS).collect();
        let span_ms = recent.last().map_or(0, |(age_ms, _)| *age_ms);
        if span_ms < TREND_SPAN_MS_MIN {
            return Trend::Measuring;
        }
        let is_unchanged = recent
            .iter()
            .take_while(|(_, earlier)| *earlier == lag)
            .any(|(age_ms, _)| *age_ms >= UNCHANGED_MS);
        let points: Vec<_> =
            recent.iter().map(|&(age_ms, lag)| (-age_ms as f64 / 1000.0, lag as f64)).collect();
        let (slope, scatter) = fit_line(&points);
        let change = slope.abs() * span_ms as f64 / 1000.0;
        if is_unchanged || change <= (SCATTER_FACTOR * scatter).max(1.0) || (slope < 0.0 && !has_members) {
            Trend::Steady
        } else if slope > 0.0 {
            Trend::FallingBehind { rate: slope }
        } else {
            let done_in = Duration::from_secs((lag as f64 / -slope).round().max(1.0) as u64);
            Trend::CatchingUp { rate: -slope, done_in }
        }
    }

    /// Returns the charts of the lag in records and in time.
    pub fn charts(&self) -> [Chart; 2] {
        let chart = |name, unit, label: &str, value: fn((u64, Duration)) -> f64| Chart {
            name,
            unit,
            times: self.0.iter().map(|sample| sample.at).collect(),
            series: vec![Series {
                label: label.to_owned(),
                values: self.0.iter().map(|sample| sample.lag.map(value)).collect(),
            }],
        };
        [
            chart("lag-records", Unit::Count, "records", |(records, _)| records as f64),
            chart("lag-time", Unit::Seconds, "age of the oldest unprocessed record", |(_, age)| {
                age.as_secs_f64()
            }),
        ]
    }
}

/// Returns the slope of the least-squares line, and the root mean square of the distances from it.
fn fit_line(points: &[(f64, f64)]) -> (f64, f64) {
    let mean = |term: &dyn Fn(f64, f64) -> f64| {
        points.iter().map(|&(x, y)| term(x, y)).sum::<f64>() / points.len() as f64
    };
    let (mean_x, mean_y) = (mean(&|x, _| x), mean(&|_, y| y));
    let slope = mean(&|x, y| (x - mean_x) * (y - mean_y)) / mean(&|x, _| (x - mean_x).powi(2));
    (slope, mean(&|x, y| (y - mean_y - slope * (x - mean_x)).powi(2)).sqrt())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample in two seconds.
    fn history(lags: impl IntoIterator<Item = Option<u64>>) -> History {
        let mut history = History::default();
        for (index, lag) in lags.into_iter().enumerate() {
            history.push(Sample {
                at: Timestamp(2000 * index as i64),
                lag: lag.map(|lag| (lag, Duration::ZERO)),
            });
        }
        history
    }

    fn trend(lags: &[u64]) -> Trend {
        history(lags.iter().copied().map(Some)).trend(true)
    }

    #[test]
    fn the_trend_has_a_direction_a_rate_and_an_end() {
        assert_eq!(trend(&[100, 300, 500]), Trend::Measuring);
        assert_eq!(trend(&[100, 300, 500, 700]), Trend::FallingBehind { rate: 100.0 });
        assert_eq!(
            trend(&[900, 800, 700, 600]),
            Trend::CatchingUp { rate: 50.0, done_in: Duration::from_secs(12) }
        );
        assert_eq!(trend(&[900, 0]), Trend::CaughtUp);
        assert_eq!(history([900, 800, 700, 600].map(Some)).trend(false), Trend::Steady);
    }

    #[test]
    fn periodic_commits_and_an_earlier_jump_are_no_trend() {
        for phase in 0..5 {
            let lags: Vec<u64> = (0..20).map(|index| 50 + (2 * index + phase) % 5 * 1000).collect();
            (4..20)
                .for_each(|count| assert_eq!(trend(&lags[..count]), Trend::Steady, "{:?}", &lags[..count]));
        }
        assert_eq!(trend(&[[900; 7], [100; 7]].concat()), Trend::Steady);
    }

    #[test]
    fn the_trend_starts_again_after_a_gap() {
        assert_eq!(history([Some(1), Some(2), Some(3), None]).trend(true), Trend::Unknown);
        assert_eq!(history([Some(10), Some(20), None, Some(40), Some(50)]).trend(true), Trend::Measuring);
    }

    #[test]
    fn the_history_is_bounded_and_ascends() {
        let mut history = history((0..1000).map(Some));
        assert_eq!(history.charts()[0].series[0].values[0], Some(700.0));
        history.push(Sample { at: Timestamp(1_404_000), lag: None });
        assert_eq!(history.charts()[0].series[0].values, [Some(700.0), Some(701.0), None]);
    }
}
