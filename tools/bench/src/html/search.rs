//! The section on a search: its answer, and the latency at each rate.

use maud::{Html, html};
use quire_html::{Unit, text};

use super::distribution::on_log_axis;
use super::static_chart::{Line, Mark, StaticChart, Stroke};
use super::timeline::drawable;
use crate::compare::report_label;
use crate::report::{Report, Step};
use crate::verdict;

/// The number of colours that a chart has.
const COLOURS: usize = 6;

/// Renders nothing if no report has a search.
pub fn section(reports: &[Report]) -> Html {
    let prefix =
        |index: usize| if reports.len() > 1 { format!("{} ", report_label(index)) } else { String::new() };
    let mut chart = StaticChart::new(Unit::Count, Unit::Microseconds, Vec::new());
    for (index, report) in reports.iter().enumerate() {
        let (Some(search), Some(limit_ms)) = (&report.search, report.settings.p99_ms) else { continue };
        let colour = index % COLOURS;
        let line = |name: &str, stroke, latency: &dyn Fn(&Step) -> Option<f64>| {
            let points =
                search.steps.iter().map(|step| (drawable(step.rate), latency(step).map(on_log_axis)));
            Line { label: prefix(index) + name, colour, stroke, points: points.collect() }
        };
        chart.lines.push(line("p50", Stroke::Faint, &|step| step.p50_us));
        chart.lines.push(line("p99", Stroke::Strong, &|step| step.p99_us));
        chart.lines.push(line("limit", Stroke::Dashed, &|_| Some(limit_ms * 1e3)));
        chart.marks.extend(search.steps.iter().filter_map(|step| {
            let label = if Some(step.rate) == search.highest_rate {
                prefix(index) + "highest"
            } else {
                String::new()
            };
            let (p50, p99) = (on_log_axis(step.p50_us?), on_log_axis(step.p99_us?));
            Some(Mark { label, colour, at: (drawable(step.rate), p99), range: (p50, p99) })
        }));
    }

    html! {
        @if !chart.lines.is_empty() {
            h2 { "The verdict" }
            @for (index, report) in reports.iter().enumerate() {
                @for line in verdict::describe_search(report) { p { strong { (prefix(index)) } (text(&line)) } }
            }
            (chart.figure("Latency against rate", "at each rate in records a second, a bar from the p50 to the worst p99"))
        }
    }
}
