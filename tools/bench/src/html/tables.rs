//! The tables of the HTML report.

use maud::{Html, html};
use quire_command::output;
use quire_html::{table, text};

use super::elements;
use crate::compare::report_label;
use crate::figure::{Comparison, FIGURES, Figure, Significance, median_run};
use crate::quantity;
use crate::report::{Report, Verification};
use crate::setting::Row;

const EMPTY_CELL: &str = "–";

/// Returns a table with one column per report. Rows whose values differ are highlighted.
pub fn side_by_side(name: &str, columns: impl IntoIterator<Item = Vec<Row>>) -> Html {
    let columns = Vec::from_iter(columns);
    let rows = html! {
        @for (index, (name, first)) in columns[0].iter().enumerate() {
            tr.differs[columns.iter().any(|column| column[index].1 != *first)] {
                th scope="row" { (name) }
                @for column in &columns { td { (text(&column[index].1)) } }
            }
        }
    };
    let titles = (0..columns.len()).filter(|_| columns.len() > 1).map(report_label);
    html! { .wrapped { (panel(name, titles, "", rows)) } }
}

/// Returns a table of every figure's median, minimum and maximum.
pub fn figures(report: &Report) -> Html {
    let rows = html! {
        @for (figure, spread) in FIGURES.iter().filter_map(|figure| Some((figure, figure.values_in(report)?.spread))) {
            tr {
                th scope="row" { (figure.label) }
                @for value in [spread.median, spread.min, spread.max] { td.number { (figure.unit.show(value)) } }
            }
        }
    };
    panel("Figure", ["Median", "Smallest", "Largest"].map(String::from), "number", rows)
}

/// Returns a table with one row per repetition.
pub fn repetitions(report: &Report) -> Html {
    let known: Vec<&Figure> = FIGURES.iter().filter(|figure| has_run_column(figure, report)).collect();
    let median = (report.runs.len() > 1).then(|| median_run(report));
    let rows = html! {
        @for (index, run) in report.runs.iter().enumerate() {
            tr.median[median == Some(index)] {
                th scope="row" { (index + 1) @if median == Some(index) { " median" } }
                @for figure in &known {
                    td.number { @if let Some(value) = (figure.of_run)(run) { (figure.unit.show(value)) } @else { (EMPTY_CELL) } }
                }
                td.number { (output::thousands(run.failed)) }
                td.number { (run.verification.as_ref().map_or("no".to_owned(), describe_verification)) }
            }
        }
    };
    let titles = known.into_iter().map(column_name).chain(["Failed", "Verified"].map(String::from));
    html! { .dense { (panel("Repetition", titles, "number", rows)) } }
}

/// Returns a table of every figure of every report, with its ratio to the first report and its significance.
pub fn comparison(reports: &[Report]) -> Html {
    let cell = |figure: &Figure, index: usize| {
        let Some(this) = figure.values_in(&reports[index]) else { return html! { (EMPTY_CELL) } };
        html! {
            strong { (figure.unit.show(this.spread.median)) }
            (elements::range(figure.unit, &this))
            @if let (Some(first), 1..) = (figure.values_in(&reports[0]), index) { (ratio(figure.compare(&first, &this))) }
        }
    };
    let rows = html! {
        @for figure in FIGURES.iter().filter(|figure| reports.iter().any(|report| figure.values_in(report).is_some())) {
            tr {
                td { (figure.label) small { (figure.better.word()) " is better" } }
                @for index in 0..reports.len() { td.number { (cell(figure, index)) } }
            }
        }
    };
    panel("Figure", (0..reports.len()).map(report_label), "number", rows)
}

fn ratio(Comparison { ratio, verdict }: Comparison) -> Html {
    let class = match verdict {
        Significance::Better => "good",
        Significance::Worse => "bad",
        Significance::WithinSpread | Significance::TooFew | Significance::OtherLoad => "",
    };
    html! { small class=(class) { (ratio.map(quantity::ratio).unwrap_or_default()) " " (verdict.label()) } }
}

/// Puts a table into a box. Its first column is `name`; the others have `titles` and `class`.
fn panel(name: &str, titles: impl IntoIterator<Item = String>, class: &str, rows: Html) -> Html {
    let titles = Vec::from_iter(titles);
    let mut columns = vec![(name, "")];
    columns.extend(titles.iter().map(|title| (title.as_str(), class)));
    html! { .panel { (table(name, &columns, rows)) } }
}

/// Describes the result of a verification.
fn describe_verification(found: &Verification) -> String {
    let of = |count: u64, what: &str| (count > 0).then(|| format!("{} {what}", output::thousands(count)));
    let faults: Vec<_> = [
        of(found.lost, "lost"),
        of(found.duplicated, "duplicated"),
        of(found.reordered, "out of order"),
        of(found.altered, "altered"),
    ]
    .into_iter()
    .flatten()
    .collect();
    match (found.is_clean, faults.is_empty()) {
        (true, true) => "clean".to_owned(),
        (false, true) => "not clean".to_owned(),
        (_, false) => faults.join(", "),
    }
}

/// Returns whether the table of repetitions shows this figure. Derived and minor figures are omitted.
fn has_run_column(figure: &Figure, report: &Report) -> bool {
    let is_left_out =
        ["_bytes_per_second", "_p999_us", "_anonymous_bytes_max", "syncs_per_record", "syncs_per_batch"]
            .iter()
            .any(|end| figure.key.ends_with(end));
    !is_left_out && report.runs.iter().any(|run| (figure.of_run)(run).is_some())
}

fn column_name(figure: &Figure) -> String {
    figure.label.replace("Acknowledgement ", "Ack. ").replace("End to end ", "E2E ").replace(", largest", "")
}
