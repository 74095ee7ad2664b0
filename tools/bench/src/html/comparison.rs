//! The HTML page that compares several reports.

use super::bars::{self, Bar};
use super::charts;
use super::plot::Size;
use super::single;
use super::svg::escape;
use super::tables;
use crate::compare::report_label;
use crate::figure::{Comparison, FIGURES, Figure, Significance, Unit};
use crate::quantity;
use crate::report::{LatencyKind, Report};
use crate::{FailedCombination, remark, setting};

/// Most reports whose lines are overlaid in one chart.
pub const OVERLAID_MAX: usize = 6;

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

/// Returns the page's body.
pub fn page(reports: &[Report], missing: &[FailedCombination]) -> String {
    let differing = setting::differing(reports);
    let mut page =
        format!("<p class=\"over\">quire bench compare</p>\n<h1>{}</h1>\n", heading(reports, &differing));
    page.push_str(&list_reports(reports));
    page.push_str(&super::failures_callout(missing));
    page.push_str(&super::warning_box("Compare with care", &setting::warnings(reports)));
    page.push_str(&super::warning_box("Read with care", &remark::warnings_for(reports)));
    page.push_str(&settings_that_differ(reports, &differing));
    page.push_str(&overview(reports, &differing));
    if reports.len() <= OVERLAID_MAX {
        page.push_str(&overlaid_charts(reports));
        page.push_str(&format!("<h2>Every figure</h2>\n<p>{RATIOS_NOTE}</p>\n"));
        page.push_str(&tables::comparison(reports));
    }
    page.push_str("<h2>Every repetition</h2>\n");
    for (index, report) in reports.iter().enumerate() {
        page.push_str(&format!("<h3>{} {}</h3>\n", report_badge(reports, index), escape(&report.title)));
        page.push_str(&tables::repetitions(report));
    }
    page.push_str(&format!(
        "<h2>Settings and machines</h2>\n{}<h3>Machines</h3>\n{}",
        tables::side_by_side(reports, setting::setting_rows),
        tables::side_by_side(reports, |report| setting::machine_rows(&report.machine))
    ));
    let commands = reports.iter().enumerate();
    let commands =
        commands.map(|(index, report)| format!("# {}\n{}", report_label(index), single::command(report)));
    let commands = commands.collect::<Vec<_>>().join("\n\n");
    page.push_str(&format!("<h3>Again</h3>\n<pre>{commands}</pre>\n{}", single::glossary()));
    page
}

const RATIOS_NOTE: &str = "Ratios are to A. Better or worse is said only where every repetition of one lies beyond every \
                      repetition of the other, and each has three or more.";

/// Formats the ratio to the first report, and whether it is significant.
pub fn format_ratio(comparison: &Comparison) -> String {
    let class = match comparison.verdict {
        Significance::Better => "good",
        Significance::Worse => "bad",
        Significance::WithinSpread | Significance::TooFew => "",
    };
    let ratio = comparison.ratio.map(quantity::ratio).unwrap_or_default();
    format!("<small class=\"{class}\">{ratio} {}</small>", comparison.verdict.label())
}

fn heading(reports: &[Report], differing: &[(&'static str, Vec<String>)]) -> String {
    match differing {
        [(name, values)] if reports.len() <= OVERLAID_MAX => {
            format!("{name}: {}", escape(&values.join(" beside ")))
        }
        _ => format!("{} benchmarks beside each other", reports.len()),
    }
}

fn list_reports(reports: &[Report]) -> String {
    let item = |(index, report): (usize, &Report)| {
        format!(
            "<li>{}<div>{}<p>{}; {}</p></div></li>\n",
            report_badge(reports, index),
            escape(&report.title),
            single::byline(report).trim_start_matches("quire bench · "),
            reliability_summary(report)
        )
    };
    format!("<ul class=\"contents\">\n{}</ul>\n", reports.iter().enumerate().map(item).collect::<String>())
}

fn reliability_summary(report: &Report) -> String {
    let repetitions = quire_command::output::counted(report.runs.len() as u64, "repetition");
    let verified = match report.summary.is_clean {
        Some(true) => "every record verified",
        Some(false) => "<b class=\"bad\">verification found faults</b>",
        None => "not verified",
    };
    let failed = match report.summary.failed {
        0 => String::new(),
        failed => {
            format!(", <b class=\"bad\">{} failed</b>", quire_command::output::counted(failed, "record"))
        }
    };
    format!("{repetitions}, {verified}{failed}")
}

fn settings_that_differ(reports: &[Report], differing: &[(&'static str, Vec<String>)]) -> String {
    match differing {
        [] => "<h2>Settings that differ</h2>\n<p>None: the same was asked of all.</p>\n".to_owned(),
        rows if reports.len() <= OVERLAID_MAX => format!(
            "<h2>Settings that differ</h2>\n<p>Everything else is the same; all of it is below.</p>\n{}",
            tables::differing_settings(reports, rows)
        ),
        _ => String::new(),
    }
}

fn overview(reports: &[Report], differing: &[(&'static str, Vec<String>)]) -> String {
    let is_matrix = reports.len() > OVERLAID_MAX;
    let mut drawn = String::new();
    for figure in BAR_FIGURES.iter().filter_map(|key| FIGURES.iter().find(|figure| figure.key == *key)) {
        let measured: Vec<_> = reports.iter().map(|report| figure.values_in(report)).collect();
        let is_redundant = figure.unit == Unit::BytesPerSecond && !charts::record_sizes_differ(reports);
        if is_redundant || measured.iter().all(Option::is_none) {
            continue;
        }
        let bars = |size: Size| -> Vec<Bar<'_>> {
            let each = measured.iter().enumerate();
            each.map(|(index, this)| Bar {
                class: if is_matrix { charts::colour(0) } else { charts::colour(index) },
                label: match (is_matrix, size) {
                    (true, Size::Full) => {
                        format!("{}  {}", report_label(index), differing_values(differing, index))
                    }
                    _ => report_label(index),
                },
                measured: this.as_ref(),
                remark: measured[0]
                    .as_ref()
                    .filter(|_| index > 0)
                    .zip(this.as_ref())
                    .map_or(String::new(), |(first, this)| figure.compare(first, this).short()),
            })
            .collect()
        };
        let note = format!("{} is better", figure.better.word());
        let wide = if is_matrix { Size::Full } else { Size::Half };
        drawn.push_str(&charts::captioned_chart(wide, figure.label, &note, |size| {
            draw_bars(figure, &bars(size), size)
        }));
    }
    let class = if is_matrix { "" } else { " class=\"pair\"" };
    format!(
        "<h2>At a glance</h2>\n<p>Bars from zero to the median, thin lines from the smallest to the largest repetition. \
         Ratios are to A; ≈ where the spreads overlap, ? where repetitions are too few to tell.</p>\n<div{class}>{drawn}</div>\n"
    )
}

fn draw_bars(figure: &Figure, bars: &[Bar<'_>], size: Size) -> String {
    let (width, label_width) = match size {
        Size::Full => (920.0, 330.0),
        Size::Half => (448.0, 26.0),
        Size::Narrow => (360.0, 30.0),
    };
    bars::draw(figure.label, figure.unit, bars, size.class(), width, label_width)
}

/// Returns this report's values of the settings that differ.
fn differing_values(differing: &[(&'static str, Vec<String>)], index: usize) -> String {
    differing.iter().filter_map(|(_, values)| values.get(index).cloned()).collect::<Vec<_>>().join(", ")
}

fn overlaid_charts(reports: &[Report]) -> String {
    let mut page = String::new();
    let throughput = charts::throughput_charts(reports);
    if !throughput.is_empty() {
        page.push_str(&format!("<h2>Throughput</h2>\n{throughput}"));
    }
    for kind in [LatencyKind::Acknowledgement, LatencyKind::EndToEnd] {
        let drawn = charts::latency(reports, kind);
        if !drawn.is_empty() {
            page.push_str(&format!("<h2>{}</h2>\n{drawn}", charts::kind_name(kind)));
        }
    }
    page.push_str(&format!("<h2>Cost</h2>\n{}", charts::resource_charts(reports)));
    page
}

fn report_badge(reports: &[Report], index: usize) -> String {
    format!("<span class=\"chip {}\">{}</span>", tables::colour_class(reports, index), report_label(index))
}
