//! The metrics that reports are compared by, and the rule for when a difference is significant.

use super::quantity;
use super::report::{Latency, LatencyKind, Report, Run, Spread};
use super::setting::{self, Row};
use super::summary;

/// Fewest repetitions for a comparison. With three each, the ranges of two equal systems are disjoint by
/// chance in one comparison of ten; with two each, in one of three.
pub const REPETITIONS_MIN: usize = 3;

/// The direction in which a figure improves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Better {
    /// A higher value is better, as for throughput.
    Higher,
    /// A lower value is better, as for latency and cost.
    Lower,
}

impl Better {
    /// Returns `higher` or `lower`.
    pub fn word(self) -> &'static str {
        match self {
            Better::Higher => "higher",
            Better::Lower => "lower",
        }
    }
}

/// The unit of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Records per second.
    RecordsPerSecond,
    /// Bytes per second.
    BytesPerSecond,
    /// Microseconds.
    Microseconds,
    /// CPU seconds per 10⁹ bytes.
    SecondsPerGb,
    /// Bytes of memory.
    Bytes,
    /// A plain number.
    Count,
}

impl Unit {
    /// Formats a value, rounded and with its unit.
    pub fn show(self, value: f64) -> String {
        let measured = |units| quantity::format_padded(value, units);
        match self {
            Unit::RecordsPerSecond => format!("{}/s", measured(quantity::COUNT_UNITS)),
            Unit::BytesPerSecond => measured(quantity::BYTES_PER_SECOND),
            Unit::Microseconds => measured(quantity::LATENCY_UNITS),
            Unit::SecondsPerGb => format!("{} s/GB", measured(quantity::COUNT_UNITS)),
            Unit::Bytes => measured(quantity::MEMORY_UNITS),
            Unit::Count => measured(quantity::COUNT_UNITS),
        }
    }

    /// Returns the unit's name in `--json`.
    pub fn name(self) -> &'static str {
        match self {
            Unit::RecordsPerSecond => "records_per_second",
            Unit::BytesPerSecond => "bytes_per_second",
            Unit::Microseconds => "microseconds",
            Unit::SecondsPerGb => "cpu_seconds_per_gb",
            Unit::Bytes => "bytes",
            Unit::Count => "count",
        }
    }
}

/// The definition of a reported metric, such as throughput or a latency percentile.
#[derive(Debug)]
pub struct Figure {
    /// The figure's name in `--json`.
    pub key: &'static str,
    /// The figure's display name.
    pub label: &'static str,
    /// The figure's unit.
    pub unit: Unit,
    /// The direction in which the figure improves.
    pub better: Better,
    /// Extracts the figure's value from a repetition.
    pub of_run: fn(&Run) -> Option<f64>,
}

impl Figure {
    /// Returns the figure with this name in `--json`.
    pub fn by_key(key: &str) -> Option<&'static Figure> {
        FIGURES.iter().find(|figure| figure.key == key)
    }

    /// Returns the values of all repetitions of a report; `None` if any repetition lacks one.
    pub fn values_in(&self, report: &Report) -> Option<FigureValues> {
        let values = FigureValues::new(report.runs.iter().map(self.of_run).collect::<Option<Vec<f64>>>()?)?;
        Some(FigureValues { load: setting::load_rows(report), ..values })
    }

    /// Compares `b` with the baseline `a`.
    pub fn compare(&self, a: &FigureValues, b: &FigureValues) -> Comparison {
        Comparison { ratio: ratio(a.spread.median, b.spread.median), verdict: self.significance(a, b) }
    }

    fn significance(&self, a: &FigureValues, b: &FigureValues) -> Significance {
        let is_apart = a.spread.max < b.spread.min || b.spread.max < a.spread.min;
        if a.load != b.load {
            return Significance::OtherLoad;
        }
        if a.values.len().min(b.values.len()) < REPETITIONS_MIN {
            return Significance::TooFew;
        }
        if !is_apart {
            return Significance::WithinSpread;
        }
        let is_higher = b.spread.median > a.spread.median;
        if is_higher == (self.better == Better::Higher) { Significance::Better } else { Significance::Worse }
    }
}

/// A figure's values over all repetitions.
#[derive(Debug, Clone, PartialEq)]
pub struct FigureValues {
    /// One value per repetition, in order.
    pub values: Vec<f64>,
    /// The median and range of the values.
    pub spread: Spread,
    /// The load under which they were measured.
    load: Vec<Row>,
}

impl FigureValues {
    fn new(values: Vec<f64>) -> Option<FigureValues> {
        Some(FigureValues { spread: summary::spread(&values)?, values, load: Vec::new() })
    }
}

/// The comparison of one figure between two reports.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Comparison {
    /// The second median divided by the first; `None` if the first is zero.
    pub ratio: Option<f64>,
    /// Whether the difference is significant.
    pub verdict: Significance,
}

impl Comparison {
    /// Formats the ratio, with a mark if the difference is not significant.
    pub fn short(&self) -> String {
        let ratio = self.ratio.map(quantity::ratio).unwrap_or_default();
        match self.verdict {
            Significance::Better | Significance::Worse => ratio,
            Significance::WithinSpread => format!("≈ {ratio}"),
            Significance::TooFew => format!("{ratio} ?"),
            Significance::OtherLoad => format!("({ratio})"),
        }
    }
}

/// Whether a difference between two reports is significant, and in which direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Significance {
    /// Every repetition was better than every repetition of the baseline.
    Better,
    /// Every repetition was worse than every repetition of the baseline.
    Worse,
    /// The ranges overlap, so the repetitions show no difference.
    WithinSpread,
    /// A report has fewer than [`REPETITIONS_MIN`] repetitions.
    TooFew,
    /// The reports had different loads, so neither is better.
    OtherLoad,
}

impl Significance {
    /// Returns the display text.
    pub fn label(self) -> &'static str {
        match self {
            Significance::Better => "better",
            Significance::Worse => "worse",
            Significance::WithinSpread => "within spread",
            Significance::TooFew => "too few runs",
            Significance::OtherLoad => "other load",
        }
    }

    /// Returns the name in `--json`.
    pub fn json_name(self) -> &'static str {
        match self {
            Significance::Better => "better",
            Significance::Worse => "worse",
            Significance::WithinSpread => "within_spread",
            Significance::TooFew => "too_few_repetitions",
            Significance::OtherLoad => "other_load",
        }
    }
}

/// Every figure, the most important first.
pub const FIGURES: &[Figure] = &[
    Figure {
        key: "produced_records_per_second",
        label: "Produced",
        unit: Unit::RecordsPerSecond,
        better: Better::Higher,
        of_run: |run| Some(run.produced?.records_per_second),
    },
    Figure {
        key: "produced_bytes_per_second",
        label: "Produced, bytes",
        unit: Unit::BytesPerSecond,
        better: Better::Higher,
        of_run: |run| Some(run.produced?.bytes_per_second),
    },
    Figure {
        key: "consumed_records_per_second",
        label: "Consumed",
        unit: Unit::RecordsPerSecond,
        better: Better::Higher,
        of_run: |run| Some(run.consumed?.records_per_second),
    },
    Figure {
        key: "consumed_bytes_per_second",
        label: "Consumed, bytes",
        unit: Unit::BytesPerSecond,
        better: Better::Higher,
        of_run: |run| Some(run.consumed?.bytes_per_second),
    },
    latency_figure("acknowledgement_p50_us", "Acknowledgement p50", |run| Some(ack_latency(run)?.p50_us)),
    latency_figure("acknowledgement_p99_us", "Acknowledgement p99", |run| Some(ack_latency(run)?.p99_us)),
    latency_figure("acknowledgement_p999_us", "Acknowledgement p99.9", |run| Some(ack_latency(run)?.p999_us)),
    latency_figure("acknowledgement_max_us", "Acknowledgement max", |run| Some(ack_latency(run)?.max_us)),
    latency_figure("end_to_end_p50_us", "End to end p50", |run| Some(end_to_end_latency(run)?.p50_us)),
    latency_figure("end_to_end_p99_us", "End to end p99", |run| Some(end_to_end_latency(run)?.p99_us)),
    latency_figure("end_to_end_p999_us", "End to end p99.9", |run| Some(end_to_end_latency(run)?.p999_us)),
    latency_figure("end_to_end_max_us", "End to end max", |run| Some(end_to_end_latency(run)?.max_us)),
    Figure {
        key: "compression_ratio",
        label: "Compression ratio",
        unit: Unit::Count,
        better: Better::Higher,
        of_run: Run::compression_ratio,
    },
    Figure {
        key: "compressed_bytes_per_record",
        label: "A record, compressed",
        unit: Unit::Bytes,
        better: Better::Lower,
        of_run: |run| run.compressed_bytes_per_record,
    },
    Figure {
        key: "client_cpu_seconds_per_gb",
        label: "Client CPU",
        unit: Unit::SecondsPerGb,
        better: Better::Lower,
        of_run: |run| run.client.cpu_seconds_per_gb,
    },
    Figure {
        key: "broker_cpu_seconds_per_gb",
        label: "Broker CPU",
        unit: Unit::SecondsPerGb,
        better: Better::Lower,
        of_run: |run| run.broker?.cpu_seconds_per_gb,
    },
    Figure {
        key: "broker_memory_bytes_max",
        label: "Broker memory, largest",
        unit: Unit::Bytes,
        better: Better::Lower,
        of_run: |run| Some(run.broker?.memory_bytes_max as f64),
    },
    Figure {
        key: "broker_anonymous_bytes_max",
        label: "Broker memory without files",
        unit: Unit::Bytes,
        better: Better::Lower,
        of_run: |run| Some(run.broker?.anonymous_bytes_max? as f64),
    },
    Figure {
        key: "syncs_per_record",
        label: "Syncs a record",
        unit: Unit::Count,
        better: Better::Lower,
        of_run: |run| run.syncs_per_record,
    },
    Figure {
        key: "syncs_per_batch",
        label: "Syncs a batch",
        unit: Unit::Count,
        better: Better::Lower,
        of_run: |run| run.syncs_per_batch,
    },
    Figure {
        key: "disk_syncs_per_second",
        label: "Syncs a second, busiest broker",
        unit: Unit::Count,
        better: Better::Lower,
        of_run: |run| run.disks.iter().filter_map(|disk| disk.syncs_per_second).reduce(f64::max),
    },
    Figure {
        key: "disk_written_bytes_per_second",
        label: "Written to the disk, busiest broker",
        unit: Unit::BytesPerSecond,
        better: Better::Lower,
        of_run: |run| run.disks.iter().filter_map(|disk| disk.written_bytes_per_second).reduce(f64::max),
    },
];

const fn latency_figure(key: &'static str, label: &'static str, of_run: fn(&Run) -> Option<f64>) -> Figure {
    Figure { key, label, unit: Unit::Microseconds, better: Better::Lower, of_run }
}

fn ack_latency(run: &Run) -> Option<&Latency> {
    latency_of(run, LatencyKind::Acknowledgement)
}

fn end_to_end_latency(run: &Run) -> Option<&Latency> {
    latency_of(run, LatencyKind::EndToEnd)
}

/// Returns a repetition's latency distribution of this kind.
pub fn latency_of(run: &Run, kind: LatencyKind) -> Option<&Latency> {
    run.latencies.iter().find(|latency| latency.kind == kind)
}

/// Returns a report's main figure: records produced per second, or consumed if there were no producers.
pub fn headline_figure(report: &Report) -> Option<&'static Figure> {
    FIGURES.iter().find(|figure| figure.unit == Unit::RecordsPerSecond && figure.values_in(report).is_some())
}

/// Returns the index of the median repetition by throughput, or by p99 at a fixed rate. The first wins a tie.
pub fn median_run(report: &Report) -> usize {
    let is_tail = |figure: &&Figure| ["end_to_end_p99_us", "acknowledgement_p99_us"].contains(&figure.key);
    // At a fixed rate all repetitions have the same throughput. The search is reversed to prefer the end-to-end latency.
    let tail = FIGURES.iter().rev().filter(|_| report.settings.rate.is_some()).filter(is_tail);
    let tail = tail.into_iter().find(|figure| figure.values_in(report).is_some());
    let Some(figure) = tail.or_else(|| headline_figure(report)) else { return 0 };
    let Some(measured) = figure.values_in(report) else { return 0 };
    let distance = |run: &Run| {
        (figure.of_run)(run).map_or(f64::INFINITY, |value| (value - measured.spread.median).abs())
    };
    let nearest = report.runs.iter().enumerate().min_by(|(_, a), (_, b)| distance(a).total_cmp(&distance(b)));
    nearest.map_or(0, |(index, _)| index)
}

fn ratio(a: f64, b: f64) -> Option<f64> {
    Some(b / a).filter(|ratio| ratio.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn figure_values(values: &[f64]) -> FigureValues {
        FigureValues::new(values.to_vec()).expect("there are values")
    }

    fn significance(better: Better, a: &[f64], b: &[f64]) -> Significance {
        let figure = Figure { better, ..latency_figure("", "", |_| None) };
        figure.compare(&figure_values(a), &figure_values(b)).verdict
    }

    #[test]
    fn the_median_of_an_even_number_lies_between_the_middle_two() {
        let spread = |values: &[f64]| figure_values(values).spread;
        assert_eq!(spread(&[4.0, 1.0, 3.0, 2.0]), Spread { median: 2.5, min: 1.0, max: 4.0 });
        assert_eq!(spread(&[9.0, 1.0, 3.0]), Spread { median: 3.0, min: 1.0, max: 9.0 });
        assert_eq!(FigureValues::new(Vec::new()), None);
    }

    #[test]
    fn difference_is_significant_only_if_ranges_are_disjoint() {
        let [low, high, wide] = [[1.0, 2.0, 3.0], [4.0, 5.0, 6.0], [3.0, 5.0, 9.0]];
        assert_eq!(significance(Better::Higher, &low, &high), Significance::Better);
        assert_eq!(significance(Better::Lower, &low, &high), Significance::Worse);
        assert_eq!(significance(Better::Higher, &high, &low), Significance::Worse);
        assert_eq!(significance(Better::Lower, &high, &low), Significance::Better);
        // Ranges that share one value overlap.
        assert_eq!(significance(Better::Higher, &low, &wide), Significance::WithinSpread);
        assert_eq!(significance(Better::Lower, &low, &low), Significance::WithinSpread);
    }

    #[test]
    fn fewer_than_three_repetitions_are_too_few() {
        assert_eq!(significance(Better::Higher, &[1.0, 1.0, 1.0], &[5.0, 5.0]), Significance::TooFew);
        assert_eq!(significance(Better::Higher, &[1.0], &[1.0, 2.0, 3.0]), Significance::TooFew);
    }

    #[test]
    fn ratio_to_zero_is_none() {
        let figure = &FIGURES[0];
        assert_eq!(figure.compare(&figure_values(&[2.0]), &figure_values(&[3.0])).ratio, Some(1.5));
        assert_eq!(figure.compare(&figure_values(&[0.0]), &figure_values(&[3.0])).ratio, None);
        assert_eq!(figure.compare(&figure_values(&[0.0]), &figure_values(&[0.0])).ratio, None);
    }

    #[test]
    fn median_run_uses_throughput_or_latency_at_a_fixed_rate() {
        let mut report = sample::report("T", &[100.0, 300.0, 200.0]);
        for (run, p99_us) in report.runs.iter_mut().zip([5.0, 9.0, 1.0]) {
            run.latencies[0].p99_us = p99_us;
        }
        assert_eq!(median_run(&report), 2, "by throughput");
        report.settings.rate = Some(300.0);
        assert_eq!(median_run(&report), 0, "by latency, on schedule");
        report.runs.iter_mut().for_each(|run| run.latencies.clear());
        assert_eq!(median_run(&report), 2);
    }

    #[test]
    fn figure_keys_are_unique() {
        let mut keys: Vec<_> = FIGURES.iter().map(|figure| figure.key).collect();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), FIGURES.len());
    }
}
