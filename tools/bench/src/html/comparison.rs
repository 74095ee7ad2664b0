//! The HTML page that compares several reports.

use maud::{Html, html};
use quire_html::{table, text};

use super::{charts, elements, tables};
use crate::compare::report_label;
use crate::figure::{Figure, Unit};
use crate::report::Report;
use crate::setting;

/// Most reports whose lines are overlaid in one chart, because charts have six colours.
const OVERLAID_MAX: usize = 6;

const BAR_FIGURES: [&str; 11] = [
    "produced_records_per_second",
    "produced_bytes_per_second",
    "consumed_records_per_second",
    "consumed_bytes_per_second",
    "acknowledgement_p50_us",
    "acknowledgement_p99_us",
    "end_to_end_p50_us",
    "end_to_end_p99_us",
    "client_cpu_seconds_per_gb",
    "broker_cpu_seconds_per_gb",
    "broker_memory_bytes_max",
];

pub fn title(reports: &[Report]) -> String {
    match reports {
        [a, b] => format!("{} beside {}", a.title, b.title),
        _ => format!("{} benchmarks beside each other", reports.len()),
    }
}

pub fn page(reports: &[Report], warnings: Html) -> Html {
    let (differing, is_overlaid) = (setting::differing(reports), reports.len() <= OVERLAID_MAX);
    let differing_of =
        |index: usize| differing.iter().map(|(name, values)| (*name, values[index].clone())).collect();
    let has_bars =
        |figure: &&Figure| figure.unit != Unit::BytesPerSecond || charts::record_sizes_differ(reports);
    html! {
        h1 {
            @match &differing[..] {
                [(name, values)] if is_overlaid => { (text(&format!("{name}: {}", values.join(" beside ")))) }
                _ => { (reports.len()) " benchmarks beside each other" }
            }
        }
        @for (index, report) in reports.iter().enumerate() {
            div { p { (chip(reports, index)) (text(&report.title)) } (elements::badges(report)) }
        }
        (elements::warning_box("Compare with care", &setting::warnings(reports)))
        (warnings)
        (super::search::section(reports))
        @if differing.is_empty() {
            h2 { "Settings that differ" }
            p.muted { "None: all reports have the same settings." }
        } @else if is_overlaid {
            h2 { "Settings that differ" }
            (tables::side_by_side("Settings", (0..reports.len()).map(differing_of)))
        }
        h2 { "At a glance" }
        p.muted {
            "Bars reach from zero to the median, with a tick for each repetition. "
            "Ratios are to A; ≈ where the spreads overlap, ? where repetitions are too few to tell, in brackets where the loads differ."
        }
        .columns.matrix[!is_overlaid] {
            @for figure in BAR_FIGURES.into_iter().filter_map(Figure::by_key).filter(has_bars) {
                (bars(reports, figure, if is_overlaid { &[] } else { &differing }))
            }
        }
        @if is_overlaid {
            (charts::sections(reports))
            h2 { "Every figure" }
            p.muted {
                "Ratios are to A. A report is better or worse only if all its repetitions lie beyond all those of A, "
                "and each has three or more."
            }
            (tables::comparison(reports))
        }
        h2 { "Every repetition" }
        @for (index, report) in reports.iter().enumerate() {
            h3 { (chip(reports, index)) (text(&report.title)) }
            (tables::repetitions(report))
        }
        h2 { "Settings and machines" }
        (tables::side_by_side("Settings", reports.iter().map(setting::setting_rows)))
        (tables::side_by_side("Machines", reports.iter().map(|report| setting::machine_rows(&report.machine))))
        @for (index, report) in reports.iter().enumerate() { h3 { (chip(reports, index)) "again" } (elements::command(report)) }
    }
}

/// Shows one figure as a bar for each report, labelled with the report's values of `settings`.
fn bars(reports: &[Report], figure: &Figure, settings: &[(&str, Vec<String>)]) -> Html {
    let measured: Vec<_> = reports.iter().map(|report| figure.values_in(report)).collect();
    let Some(largest) = measured.iter().flatten().map(|this| this.spread.max).reduce(f64::max) else {
        return html! {};
    };
    let rows = html! {
        @for (index, this) in measured.iter().enumerate() {
            @let values = Vec::from_iter(settings.iter().map(|(_, values)| values[index].as_str()));
            tr {
                td { (chip(reports, index)) (text(&values.join(", "))) }
                @if let Some(this) = this {
                    td.wide { (elements::spread_bar(figure.unit, this, largest, colour(reports, index))) }
                    td.number { (figure.unit.show(this.spread.median)) }
                    td.number { @if let (Some(first), 1..) = (&measured[0], index) { (figure.compare(first, this).short()) } }
                } @else {
                    td.muted colspan="3" { "not measured" }
                }
            }
        }
    };
    html! {
        figure.panel {
            figcaption { strong { (figure.label) } " " span.muted { (figure.better.word()) " is better" } }
            (table(figure.label, &[], rows))
        }
    }
}

/// A report's letter, with the colour of its lines and bars.
fn chip(reports: &[Report], index: usize) -> Html {
    html! { span.chip style={ "border-color: var(--series-" (colour(reports, index)) ")" } { (report_label(index)) } }
}

fn colour(reports: &[Report], index: usize) -> usize {
    if reports.len() <= OVERLAID_MAX { index } else { 0 }
}
