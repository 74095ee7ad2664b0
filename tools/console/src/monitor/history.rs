//! The last 15 minutes of samples: one list of times, and one track of values for each measured quantity.

use std::collections::VecDeque;
use std::time::Duration;

use quire_client::Timestamp;

use super::elapsed;
use crate::view::{Chart, Series, Unit};

const KEPT: Duration = Duration::from_secs(15 * 60);
/// Samples that are further apart have a gap between them, such as after the machine slept.
const STEP_MAX: Duration = Duration::from_secs(90);
/// The number of values in a sparkline, and of those that rank the lines of a chart.
const RECENT_VALUES: usize = 30;
const LINES_MAX: usize = 5;

/// The times of the samples, oldest first. A gap has a time of its own.
#[derive(Clone, Default)]
pub struct Timeline(VecDeque<Timestamp>);

/// A new sample's place in the timeline.
#[derive(Debug, Clone, Copy)]
pub struct Step {
    pub at: Timestamp,
    /// Whether the time before this sample was not watched.
    pub follows_gap: bool,
    timeline_len: usize,
}

/// The values for the last times of the timeline. NaN means unknown, which takes half the memory of an `Option`.
#[derive(Debug, Clone, Default)]
pub struct Track(VecDeque<f32>);

impl Timeline {
    pub fn advance(&mut self, at: Timestamp, follows_previous: bool) -> Step {
        if self.0.back().is_some_and(|last| *last > at) {
            // The clock was set back.
            self.0.clear();
        }
        // Times must differ, and leave room for a gap.
        let at = self.0.back().map_or(at, |last| at.max(Timestamp(last.0 + 2)));
        let last = self.0.back().copied();
        let follows_gap = !follows_previous || last.is_none_or(|last| elapsed(last, at) > STEP_MAX);
        self.0.extend(last.filter(|_| follows_gap).map(|last| Timestamp(last.0 + 1)));
        self.0.push_back(at);
        self.0.retain(|time| elapsed(*time, at) <= KEPT);
        Step { at, follows_gap, timeline_len: self.0.len() }
    }

    /// Returns the track's values since its last unknown one, with their times.
    pub fn unbroken(&self, track: &Track) -> Vec<(Timestamp, f64)> {
        let mut points: Vec<_> = self.0.iter().rev().copied().zip(track.newest_first()).collect();
        points.reverse();
        points
    }

    /// Draws the tracks with the highest recent values. They are ordered by label, so that lines keep their colours.
    pub fn chart<'a>(
        &self,
        name: &'static str,
        unit: Unit,
        tracks: impl Iterator<Item = (&'a str, &'a Track)>,
    ) -> Chart {
        let rank = |(label, track): (&'a str, &'a Track)| {
            (std::cmp::Reverse((track.sum(RECENT_VALUES), track.sum(usize::MAX))), label, track)
        };
        let mut ranked: Vec<_> = tracks.map(rank).collect();
        ranked.sort_by_key(|(sums, label, _)| (*sums, *label));
        ranked.truncate(LINES_MAX);
        ranked.sort_by_key(|(_, label, _)| *label);
        let line = |(_, label, track): (_, &str, &Track)| {
            let known = track
                .0
                .iter()
                .map(|value| (!value.is_nan()).then(|| (f64::from(*value) * 10.0).round() / 10.0));
            let values =
                std::iter::repeat_n(None, self.0.len().saturating_sub(track.0.len())).chain(known).collect();
            Series { label: label.replace(crate::view::is_invisible, "\u{fffd}"), values }
        };
        Chart {
            name,
            unit,
            times: self.0.iter().copied().collect(),
            series: ranked.into_iter().map(line).collect(),
        }
    }
}

impl Track {
    /// Must be called once for each step.
    pub fn push(&mut self, step: Step, value: Option<f64>) {
        self.0.extend(step.follows_gap.then_some(f32::NAN));
        self.0.push_back(value.map_or(f32::NAN, |value| value as f32));
        self.0.drain(..self.0.len().saturating_sub(step.timeline_len));
    }

    /// Returns the values for a sparkline, oldest first.
    pub fn recent(&self) -> Vec<f64> {
        let mut values: Vec<_> = self.newest_first().take(RECENT_VALUES).collect();
        values.reverse();
        values
    }

    fn newest_first(&self) -> impl Iterator<Item = f64> {
        self.0.iter().rev().take_while(|value| !value.is_nan()).map(|value| f64::from(*value))
    }

    fn sum(&self, last: usize) -> u64 {
        self.0.iter().rev().take(last).filter(|value| !value.is_nan()).sum::<f32>().ceil() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the value 1 at each of the seconds, and returns the line of the chart.
    fn line_of(samples: &[(i64, bool)]) -> Vec<Option<f64>> {
        let (mut timeline, mut track) = (Timeline::default(), Track::default());
        for (second, follows_previous) in samples {
            track.push(timeline.advance(Timestamp(second * 1000), *follows_previous), Some(1.0));
        }
        let mut chart = timeline.chart("c", Unit::Count, [("t", &track)].into_iter());
        assert!(chart.times.is_sorted() && chart.times.len() == chart.series[0].values.len());
        chart.series.remove(0).values
    }

    #[test]
    fn unwatched_time_is_a_gap() {
        let one = Some(1.0);
        assert_eq!(line_of(&[(0, false), (2, true), (9, false)]), [one, one, None, one]);
        assert_eq!(line_of(&[(0, false), (600, true)]), [one, None, one], "the machine slept");
        assert_eq!(line_of(&[(50, false), (52, true), (10, true)]), [one], "the clock was set back");
    }

    #[test]
    fn the_history_is_limited() {
        assert_eq!(line_of(&Vec::from_iter((0..1000).map(|round| (2 * round, true)))).len(), 451);
    }

    #[test]
    fn a_chart_has_the_five_highest_lines_by_name() {
        let mut timeline = Timeline::default();
        timeline.advance(Timestamp(0), false);
        let step = timeline.advance(Timestamp(2000), true);
        let tracks =
            [("f", 9.0), ("a", 1.0), ("b", 5.0), ("c", 6.0), ("d", 7.0), ("e", 8.0)].map(|(label, value)| {
                let mut track = Track::default();
                track.push(step, Some(value));
                (label, track)
            });
        let chart = timeline.chart("c", Unit::Count, tracks.iter().map(|(label, track)| (*label, track)));
        assert_eq!(String::from_iter(chart.series.iter().map(|line| line.label.as_str())), "bcdef");
        assert_eq!(chart.series[0].values, [None, Some(5.0)]);
    }
}
