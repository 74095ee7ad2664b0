//! The page of a single report.

use maud::{Html, html};
use quire_command::output::counted;
use quire_html::text;

use super::{charts, elements, tables};
use crate::figure::{Figure, Unit};
use crate::report::{Report, Verification};
use crate::setting;

/// Each tile's figure, and the label and key of a second figure below it.
const TILES: [(&str, &str, &str); 10] = [
    ("produced_records_per_second", "", "produced_bytes_per_second"),
    ("consumed_records_per_second", "", "consumed_bytes_per_second"),
    ("acknowledgement_p50_us", "", ""),
    ("acknowledgement_p99_us", "p99.9 ", "acknowledgement_p999_us"),
    ("end_to_end_p50_us", "", ""),
    ("end_to_end_p99_us", "p99.9 ", "end_to_end_p999_us"),
    ("compression_ratio", "a record ", "compressed_bytes_per_record"),
    ("broker_cpu_seconds_per_gb", "client ", "client_cpu_seconds_per_gb"),
    ("broker_memory_bytes_max", "without files ", "broker_anonymous_bytes_max"),
    ("syncs_per_batch", "a record ", "syncs_per_record"),
];

pub fn page(report: &Report, warnings: Html) -> Html {
    let verified = |count: fn(&Verification) -> u64| {
        report.runs.iter().filter_map(|run| run.verification.as_ref()).map(count).fold(0, u64::saturating_add)
    };
    let (records, links) = (verified(|found| found.records), verified(|found| found.chain_links));
    html! {
        h1 { (text(&report.title)) }
        (elements::badges(report))
        (warnings)
        (super::search::section(std::slice::from_ref(report)))
        dl.stats { @for figures in TILES { (tile(report, figures).unwrap_or_default()) } }
        (charts::sections(std::slice::from_ref(report)))
        h2 { "Every figure" }
        p.muted { "Over " (counted(report.runs.len() as u64, "repetition")) "." }
        (tables::figures(report))
        h2 { "Every repetition" }
        p.muted { "In the order in which they ran; none is left out." }
        (tables::repetitions(report))
        h2 { "Settings and machine" }
        @if records > 0 {
            p.muted {
                "Verified: " (counted(records, "record")) " read back, content, order, gaps and duplicates; "
                (counted(links, "link")) " of the chain recomputed."
            }
        }
        .columns.start {
            (tables::side_by_side("Settings", [setting::setting_rows(report)]))
            .stack {
                (tables::side_by_side("Machine", [setting::machine_rows(&report.machine)]))
                h3 { "Again" }
                (elements::command(report))
            }
        }
    }
}

fn tile(report: &Report, (key, second_label, second_key): (&str, &str, &str)) -> Option<Html> {
    let figure = Figure::by_key(key)?;
    let measured = figure.values_in(report)?;
    let median = figure.unit.show(measured.spread.median);
    let second = Figure::by_key(second_key)
        .and_then(|other| Some(other.unit.show(other.values_in(report)?.spread.median)));
    Some(html! {
        div {
            dt { (figure.label) }
            dd {
                @if figure.unit == Unit::RecordsPerSecond { (median.replace("/s", " records/s")) } @else { (median) }
                (elements::spread_bar(figure.unit, &measured, measured.spread.max, 0))
                (elements::range(figure.unit, &measured))
                @if let Some(second) = second { small { (second_label) (second) } }
            }
        }
    })
}
