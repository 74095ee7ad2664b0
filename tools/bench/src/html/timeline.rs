//! Turns the seconds of repetitions into the lines of a chart.

use quire_html::Unit;

use super::static_chart::{Line, StaticChart, Stroke};
use crate::compare::report_label;
use crate::figure::median_run;
use crate::report::{Report, Run, Second};

/// A final interval shorter than this (seconds) has an unreliable rate, so it is merged into the previous.
const LAST_SECOND_MIN: f64 = 0.5;

pub type Points = Vec<(f64, Option<f64>)>;

/// Returns a line for every repetition that has values, with the median repetitions in front. The line of a single
/// report is labelled `name`, and those of several reports have their letters.
pub fn lines(reports: &[Report], name: &str, points_of: impl Fn(&Run) -> Points) -> Vec<Line> {
    let mut lines = Vec::new();
    for (colour, report) in reports.iter().enumerate() {
        let label = if reports.len() == 1 { name.to_owned() } else { report_label(colour) };
        let median = median_run(report);
        for (number, run) in report.runs.iter().enumerate() {
            let stroke = if number == median { Stroke::Strong } else { Stroke::Faint };
            lines.push(Line { label: label.clone(), colour, stroke, points: points_of(run) });
        }
    }
    lines.retain(|line| line.points.iter().any(|(_, value)| value.is_some()));
    lines.sort_by_key(|line| line.stroke == Stroke::Strong);
    lines
}

/// Charts a value over time. `value` receives each entry of a timeline and its length in seconds.
pub fn chart(
    reports: &[Report],
    name: &str,
    unit: Unit,
    value: impl Fn(&Second, f64) -> Option<f64>,
) -> StaticChart {
    StaticChart::new(Unit::Seconds, unit, lines(reports, name, |run| points(run, &value)))
}

/// Returns a point at zero, and one at the end of each entry of the timeline.
pub fn points(run: &Run, value: impl Fn(&Second, f64) -> Option<f64>) -> Points {
    let (mut points, mut from) = (vec![(0.0, None)], 0.0);
    for second in &run.timeline {
        if second.at > from {
            points.push((second.at, value(second, second.at - from)));
            from = second.at;
        }
    }
    if let [.., (start, _), (middle, before), (end, last)] = points[..]
        && end - middle < LAST_SECOND_MIN
    {
        let mean = before.zip(last).map(|(a, b)| (a * (middle - start) + b * (end - middle)) / (end - start));
        points.truncate(points.len() - 2);
        points.push((end, mean.or(before).or(last)));
    }
    points[0].1 = points.get(1).and_then(|first| first.1);
    points.into_iter().map(|(at, value)| (drawable(at), value.map(drawable))).collect()
}

/// Rounds a value to keep the page small, and bounds it, because `compare` reads files that may hold any number.
pub fn drawable(value: f64) -> f64 {
    (value.clamp(0.0, 1e15) * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn points_of(values: &[(f64, Option<u64>)]) -> Points {
        let timeline = values.iter().map(|&(at, syncs)| Second { at, syncs, ..Second::default() }).collect();
        points(&Run { timeline, ..sample::run(1.0) }, |second, _| Some(second.syncs? as f64))
    }

    #[test]
    fn short_last_interval_is_merged() {
        let merged = points_of(&[(1.0, Some(100)), (2.0, Some(100)), (2.1, Some(210))]);
        assert_eq!(merged, [(0.0, Some(100.0)), (1.0, Some(100.0)), (2.1, Some(110.0))]);
        assert_eq!(points_of(&[(1.0, Some(1)), (1.6, Some(2))])[1..], [(1.0, Some(1.0)), (1.6, Some(2.0))]);
    }

    #[test]
    fn long_series_keeps_its_gaps_and_stalls() {
        let mut long: Vec<_> = (1..10_000).map(|at| (f64::from(at), Some(5))).collect();
        (long[10].1, long[7_776].1) = (None, Some(0));
        let points = points_of(&long);
        assert!(points.contains(&(11.0, None)) && points.contains(&(7_777.0, Some(0.0))));
    }

    #[test]
    fn timeline_without_values_is_not_drawn() {
        let chart = chart(&[sample::report("T", &[1.0])], "n", Unit::Count, |_, _| None);
        assert_eq!(chart.figure("T", "").into_string(), "");
    }
}
