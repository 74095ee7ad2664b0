//! The recent lag of one group, and its outlook. Does no I/O.

use std::time::Duration;

use quire_client::Timestamp;

use crate::monitor::{Timeline, Track, Traffic, Trend};
use crate::view::{Chart, Unit};

/// The monitor's history joins the page's own without a gap if it is at most this old.
const HANDOVER_MS_MAX: i64 = 10_000;

/// The course of the lag. Rates are records per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Outlook {
    /// The latest lag is unknown.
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

/// The samples of the last 15 minutes.
#[derive(Default)]
pub struct History {
    timeline: Timeline,
    lags: Track,
    seconds_behind: Track,
    follows_gap: bool,
}

impl History {
    /// Starts with the monitor's samples of the group, if it has any.
    pub fn from_monitor(traffic: &Traffic, name: &str, now: Timestamp) -> Option<History> {
        let group = traffic.groups.iter().find(|group| group.name == name)?;
        Some(History {
            timeline: traffic.timeline.clone(),
            lags: group.lags.clone(),
            seconds_behind: group.seconds_behind.clone(),
            follows_gap: now.0 - traffic.at.0 > HANDOVER_MS_MAX,
        })
    }

    /// Adds the lag in records and in time. `None` leaves a gap.
    pub fn push(&mut self, at: Timestamp, lag: Option<(u64, Option<Duration>)>) {
        let step = self.timeline.advance(at, !std::mem::take(&mut self.follows_gap));
        self.lags.push(step, lag.map(|(records, _)| records as f64));
        self.seconds_behind.push(step, lag.and_then(|(_, behind)| Some(behind?.as_secs_f64())));
    }

    pub fn outlook(&self, has_members: bool) -> Outlook {
        let points = self.timeline.unbroken(&self.lags);
        let Some(&(_, lag)) = points.last() else { return Outlook::Unknown };
        if lag == 0.0 {
            return Outlook::CaughtUp;
        }
        match (Trend::of(&points), Trend::slope(&points)) {
            (None, _) => Outlook::Measuring,
            (Some(Trend::Rising), rate) if rate > 0.0 => Outlook::FallingBehind { rate },
            // Without members, only retention or a reset lowers the lag.
            (Some(Trend::Falling), slope) if slope < 0.0 && has_members => Outlook::CatchingUp {
                rate: -slope,
                done_in: Duration::from_secs((lag / -slope).round().max(1.0) as u64),
            },
            _ => Outlook::Steady,
        }
    }

    /// Returns the charts of the lag in records and in time.
    pub fn charts(&self) -> [Chart; 2] {
        [
            self.timeline.chart("lag-records", Unit::Count, [("records", &self.lags)].into_iter()),
            self.timeline.chart("lag-time", Unit::Seconds, [("behind", &self.seconds_behind)].into_iter()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples the lag every 2 s.
    fn history(until_s: i64, lag_at: impl Fn(i64) -> Option<i64>) -> History {
        let mut history = History::default();
        for second in (0..=until_s).step_by(2) {
            history.push(Timestamp(second * 1000), lag_at(second).map(|lag| (lag as u64, None)));
        }
        history
    }

    #[test]
    fn the_outlook_has_the_rate_of_the_last_30_seconds_and_an_end() {
        let rising = history(100, |second| Some(5 + 100 * (second - 70).max(0)));
        assert_eq!(rising.outlook(true), Outlook::FallingBehind { rate: 100.0 });
        let falling = history(30, |second| Some(2100 - 50 * second));
        assert_eq!(
            falling.outlook(true),
            Outlook::CatchingUp { rate: 50.0, done_in: Duration::from_secs(12) }
        );
        assert_eq!(falling.outlook(false), Outlook::Steady);
        assert_eq!(history(2, |second| Some(2 - second)).outlook(true), Outlook::CaughtUp);
    }

    #[test]
    fn the_outlook_starts_again_after_a_gap() {
        let with_gap_at = |gap| history(30, |second| (second != gap).then_some(second + 1)).outlook(true);
        assert_eq!((with_gap_at(30), with_gap_at(24)), (Outlook::Unknown, Outlook::Measuring));
    }
}
