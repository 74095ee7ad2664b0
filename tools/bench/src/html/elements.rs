//! The elements that both kinds of page use.

use maud::{Html, html};
use quire_command::output::counted;
use quire_command::time;
use quire_html::text;
use quire_protocol::Timestamp;

use crate::figure::{FigureValues, REPETITIONS_MIN, Unit};
use crate::report::Report;
use crate::{network, setting, verdict};

/// Shows when a report was measured, and how far its figures can be trusted.
pub fn badges(report: &Report) -> Html {
    let repetitions = report.runs.len();
    html! {
        .actions {
            span.muted { (time::show(Timestamp(report.started_at))) " · Quire " (text(&report.version)) }
            span.badge.neutral.warning[repetitions < REPETITIONS_MIN] {
                @if repetitions == 1 { "one repetition: no spread is known" } @else { "medians of " (repetitions) " repetitions" }
            }
            @match report.summary.is_clean {
                Some(true) => { span.badge.good { "✓ every record verified" } }
                Some(false) => { span.badge.bad { "✗ verification found faults" } }
                None => { span.badge.neutral { "records were not verified" } }
            }
            @match report.summary.failed {
                0 => { span.badge.neutral { "no record failed" } }
                failed => { span.badge.bad { "✗ " (counted(failed, "record")) " failed" } }
            }
            @for fault in verdict::load_faults(report) { span.badge.bad { "✗ " (text(&fault)) } }
            @if let Some(path) = &report.network { span.badge.neutral { (text(&network::format_network(path))) } }
        }
    }
}

pub fn warning_box(heading: &str, lines: &[String]) -> Html {
    html! { @if !lines.is_empty() { .notice.warning { strong { (heading) } @for line in lines { p { (text(line)) } } } } }
}

/// A bar from zero to the median, with a tick for each repetition. The full width stands for `largest`.
pub fn spread_bar(unit: Unit, measured: &FigureValues, largest: f64, colour: usize) -> Html {
    let x = |value: f64| format!("{:.1}%", (value / largest.max(f64::MIN_POSITIVE)).clamp(0.0, 1.0) * 100.0);
    let values = Vec::from_iter(measured.values.iter().map(|value| unit.show(*value))).join(", ");
    html! {
        svg.spread role="img" fill={ "var(--series-" (colour) ")" } {
            title { "Each repetition: " (values) }
            rect y="3" height="8" width=(x(measured.spread.median)) {}
            @for value in &measured.values { line x1=(x(*value)) x2=(x(*value)) y2="14" {} }
        }
    }
}

pub fn range(unit: Unit, FigureValues { values, spread, .. }: &FigureValues) -> Html {
    html! { small { @if values.len() > 1 { (unit.show(spread.min)) " – " (unit.show(spread.max)) } @else { "one repetition" } } }
}

/// The command line that reproduces the report, marked up to wrap between flags.
pub fn command(report: &Report) -> Html {
    let command = setting::repro_command(&report.settings);
    html! {
        .notice.neutral {
            pre {
                @for (index, part) in command.split(" --").enumerate() {
                    @if index == 0 { span { (text(part)) } } @else { " " span { "--" (text(part)) } }
                }
            }
        }
    }
}

pub fn glossary() -> Html {
    html! {
        h2 { "How to read this" }
        dl {
            dt { "Medians and spreads" }
            dd {
                "Every figure is the median of its repetitions, with the smallest and the largest beside it. "
                "Two figures whose spreads overlap are not different as far as these runs can tell."
            }
            dt { "p99" }
            dd {
                "99 % of the records were at least as fast. On the axis of nines 90 %, 99 % and 99.9 % stand at equal distances, "
                "so that the slowest records are not pressed into the last pixel."
            }
            dt { "Log scale" }
            dd { "Latencies span from microseconds to seconds; each step up the axis is a factor, not a sum." }
            dt { "CPU" }
            dd {
                "Seconds of one processor, user and system together, for each 10⁹ bytes of keys and values moved. "
                "On shared cores this decides the throughput."
            }
            dt { "Memory" }
            dd { "Resident memory counts the cached pages of mapped log files. The figure without files is the process's own memory." }
            dt { "Units" }
            dd {
                "kB, MB and GB are powers of ten, KiB, MiB and GiB powers of two. "
                "Bytes are those of keys and values: protocol, encryption and replicas come on top."
            }
        }
    }
}
