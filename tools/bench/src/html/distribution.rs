//! Charts of latency distributions, on log scales: a percentile plot and a histogram.

use std::collections::BTreeMap;

use quire_html::Unit;

use super::static_chart::{Line, Mark, StaticChart, Stroke};
use super::timeline::{self, Points, drawable};
use crate::compare::report_label;
use crate::figure::{latency_of, median_run};
use crate::report::{Latency, LatencyKind, Report, Run, Spread};
use crate::summary;

const BARS_PER_DECADE: f64 = 20.0;
/// A bucket extends down to the previous one, but by at most this factor. A wider gap held no latencies.
const BUCKET_FACTOR_MAX: f64 = 1.26;

/// Charts a line for each repetition, and the range of each highlighted percentile.
pub fn percentiles(reports: &[Report], kind: LatencyKind) -> StaticChart {
    let curve = |run: &Run| latency_of(run, kind).map(percentile_curve).unwrap_or_default();
    let lines = timeline::lines(reports, "latency", curve);
    let mut chart = StaticChart::new(Unit::Nines, Unit::Microseconds, lines);
    for (colour, report) in reports.iter().enumerate() {
        let median = report.runs.get(median_run(report)).and_then(|run| latency_of(run, kind));
        let count = median.map_or(1.0, |latency| latency.count as f64);
        chart.marks.extend(highlights(report, kind).map(|(name, share, spread)| Mark {
            label: if reports.len() == 1 { name.to_owned() } else { String::new() },
            colour,
            at: (nines(share, count), on_log_axis(spread.median)),
            range: (on_log_axis(spread.min), on_log_axis(spread.max)),
        }));
    }
    chart
}

/// Charts the histogram of each report's repetitions together.
pub fn histogram(reports: &[Report], kind: LatencyKind) -> StaticChart {
    let line = |(colour, report): (usize, &Report)| {
        let points = histogram_bars(report.runs.iter().filter_map(|run| latency_of(run, kind)))?;
        let label = if reports.len() == 1 { "records".to_owned() } else { report_label(colour) };
        Some(Line { label, colour, stroke: Stroke::Strong, points })
    };
    let lines = reports.iter().enumerate().filter_map(line).collect();
    let mut chart = StaticChart::new(Unit::Microseconds, Unit::Percent, lines);
    if let ([report], [line]) = (reports, &chart.lines[..]) {
        let peak = line.points.iter().filter_map(|point| point.1).fold(0.0, f64::max);
        // The marks have different heights, so that the labels of close percentiles do not overlap.
        for ((name, _, spread), height) in highlights(report, kind).zip([1.0, 0.8, 0.6, 0.4]) {
            let at = (on_log_axis(spread.median), peak * height);
            chart.marks.push(Mark { label: name.to_owned(), colour: 4, at, range: (0.0, at.1) });
        }
    }
    chart
}

/// Raises a latency to at least a microsecond, because a logarithmic axis has no zero.
pub fn on_log_axis(microseconds: f64) -> f64 {
    drawable(microseconds).max(1.0)
}

/// Returns the name, the fraction and the spread of each highlighted percentile.
fn highlights(report: &Report, kind: LatencyKind) -> impl Iterator<Item = (&'static str, f64, Spread)> {
    summary::latency_summary(&report.runs, kind).into_iter().flat_map(|of| {
        [
            ("p50", 0.5, of.p50_us),
            ("p99", 0.99, of.p99_us),
            ("p99.9", 0.999, of.p999_us),
            ("max", 1.0, of.max_us),
        ]
    })
}

/// Converts a fraction to its number of nines. 100 % has infinitely many, so the slowest record is at 1 - 1/count.
fn nines(share: f64, count: f64) -> f64 {
    drawable(-(1.0 - share).max(1.0 / count.max(2.0)).log10())
}

/// Returns a point for the minimum, for each bucket's upper bound and for the maximum.
fn percentile_curve(latency: &Latency) -> Points {
    let total: f64 = latency.buckets.iter().map(|bucket| bucket.count as f64).sum();
    if total == 0.0 {
        return Vec::new();
    }
    // A line has one value for each x, so the buckets end just before the maximum.
    let end = drawable(nines(1.0, total) - 0.001);
    let (mut points, mut below) = (vec![(0.0, latency.min_us)], 0.0);
    for bucket in latency.buckets.iter().filter(|bucket| bucket.count > 0) {
        below += bucket.count as f64;
        points.push((nines(below / total, total).min(end), bucket.upper_us.min(latency.max_us)));
    }
    points.dedup_by_key(|point| point.0);
    points.push((nines(1.0, total), latency.max_us));
    points.into_iter().map(|(x, value)| (x, Some(on_log_axis(value)))).collect()
}

/// Returns each bar's upper bound and its percentage of the latencies, with an empty bar at both ends. A bucket's count
/// is spread evenly over the bars that it overlaps.
fn histogram_bars<'a>(latencies: impl Iterator<Item = &'a Latency>) -> Option<Points> {
    let position = |microseconds: f64| on_log_axis(microseconds).log10() * BARS_PER_DECADE;
    let mut counts = BTreeMap::<i32, f64>::new();
    for latency in latencies {
        let mut before = latency.min_us;
        for bucket in &latency.buckets {
            let to = position(bucket.upper_us);
            let from = position(before.max(bucket.upper_us / BUCKET_FACTOR_MAX)).min(to - 1e-6);
            for bar in from.floor() as i32..to.ceil() as i32 {
                let covered = to.min(f64::from(bar + 1)) - from.max(f64::from(bar));
                *counts.entry(bar).or_default() += bucket.count as f64 * covered / (to - from);
            }
            before = bucket.upper_us;
        }
    }
    let total = counts.values().sum::<f64>().max(1.0);
    let point = |bar: i32| {
        let percent = counts.get(&bar).map_or(0.0, |count| count / total * 100.0);
        (drawable(10f64.powf(f64::from(bar + 1) / BARS_PER_DECADE)), Some(percent))
    };
    Some((counts.first_key_value()?.0 - 1..=counts.last_key_value()?.0 + 1).map(point).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Bucket;
    use crate::sample;

    fn filled_bars(latency: &Latency) -> Vec<f64> {
        let bars = histogram_bars([latency].into_iter()).expect("there are buckets");
        assert!((bars.iter().filter_map(|bar| bar.1).sum::<f64>() - 100.0).abs() < 1e-7, "{bars:?}");
        bars.iter().filter(|bar| bar.1 > Some(0.0)).map(|bar| bar.0.round()).collect()
    }

    fn test_latency(buckets: &[(f64, u64)], min_us: f64) -> Latency {
        let max_us = buckets.last().map_or(0.0, |bucket| bucket.0);
        Latency {
            kind: LatencyKind::Acknowledgement,
            is_corrected: false,
            count: buckets.iter().map(|bucket| bucket.1).sum(),
            min_us,
            mean_us: min_us,
            p50_us: min_us,
            p90_us: min_us,
            p99_us: max_us,
            p999_us: max_us,
            p9999_us: max_us,
            max_us,
            buckets: buckets.iter().map(|&(upper_us, count)| Bucket { upper_us, count }).collect(),
        }
    }

    #[test]
    fn curve_ends_at_the_slowest_record() {
        let points = percentile_curve(&test_latency(&[(200.0, 90), (400.0, 9), (5_000.0, 1)], 100.0));
        assert_eq!(
            points,
            [(0.0, Some(100.0)), (1.0, Some(200.0)), (1.999, Some(400.0)), (2.0, Some(5_000.0))]
        );
        assert!(percentile_curve(&test_latency(&[], 0.0)).is_empty());
    }

    #[test]
    fn a_coarse_bucket_is_spread_over_its_bars() {
        assert_eq!(filled_bars(&test_latency(&[(125.0, 100)], 100.0)), [112.0, 126.0]);
    }

    #[test]
    fn gap_between_buckets_stays_empty() {
        let bars = filled_bars(&test_latency(&[(101.0, 9), (9_000.0, 1)], 100.0));
        assert_eq!(bars, [112.0, 7_943.0, 8_913.0, 10_000.0]);
    }

    #[test]
    fn percentile_is_marked_at_its_nines_with_its_range() {
        let mut report = sample::report("T", &[1.0; 3]);
        for (run, slowest) in report.runs.iter_mut().zip([1e3, 1e4, 1e5]) {
            run.latencies = vec![test_latency(&[(slowest, 1_000)], 100.0)];
        }
        let p99 = &percentiles(&[report], LatencyKind::Acknowledgement).marks[1];
        assert_eq!((p99.at, p99.range), ((2.0, 1e4), (1e3, 1e5)));
    }
}
