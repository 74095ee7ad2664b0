//! The comparison on a terminal: the settings that differ, then every figure.

use std::path::Path;

use quire_command::output::{Align, Palette, Table, counted};

use super::report_label;
use crate::figure::{Comparison, FIGURES, FigureValues, Unit};
use crate::quantity;
use crate::report::Report;
use crate::{network, remark, setting, verdict};

/// Up to this many reports are shown as columns; more are shown as rows.
const COLUMNS_MAX: usize = 4;
/// The figures shown when reports are rows.
const ROW_FIGURES: [(&str, &str, &str); 10] = [
    ("produced_records_per_second", "PRODUCED", "÷ A"),
    ("produced_bytes_per_second", "BYTES", "÷ A"),
    ("consumed_records_per_second", "CONSUMED", "÷ A"),
    ("consumed_bytes_per_second", "BYTES", "÷ A"),
    ("acknowledgement_p50_us", "ACK P50", "÷ A"),
    ("acknowledgement_p99_us", "ACK P99", "÷ A"),
    ("end_to_end_p50_us", "E2E P50", "÷ A"),
    ("end_to_end_p99_us", "E2E P99", "÷ A"),
    ("client_cpu_seconds_per_gb", "CLIENT CPU", "÷ A"),
    ("broker_cpu_seconds_per_gb", "BROKER CPU", "÷ A"),
];
const COLUMN_HEADINGS: [(&str, &str); COLUMNS_MAX] =
    [("A", ""), ("B", "B ÷ A"), ("C", "C ÷ A"), ("D", "D ÷ A")];

pub(super) fn format_comparison(files: &[&Path], reports: &[Report], palette: Palette) -> String {
    let mut page = String::new();
    for (index, (file, report)) in files.iter().zip(reports).enumerate() {
        page.push_str(&format_report_entry(index, file, report, palette));
    }
    for warning in setting::warnings(reports).into_iter().chain(remark::warnings_for(reports)) {
        page.push_str(&format!("{} {}\n", palette.warning("!"), printable(&warning)));
    }
    let is_wide = reports.len() > COLUMNS_MAX;
    let differing = setting::differing(reports);
    if !differing.is_empty() && !is_wide {
        page.push_str(&format!("\n{}", format_settings(&differing, palette)));
    }
    page.push('\n');
    page.push_str(&if is_wide {
        format_as_rows(reports, &differing, palette)
    } else {
        format_as_columns(reports, palette)
    });
    if reports.len() > 1 {
        page.push_str(&format!("\n{}\n", palette.dim(LEGEND)));
    }
    page + &format_searches(reports, palette)
}

/// The highest rates come last, because they are the answer.
fn format_searches(reports: &[Report], palette: Palette) -> String {
    let mut lines = String::new();
    for (index, (report, ratio)) in reports.iter().zip(super::highest_rate_ratios(reports)).enumerate() {
        for line in verdict::describe_search(report) {
            lines.push_str(&format!("{}  {}\n", palette.bold(&report_label(index)), printable(&line)));
        }
        if let Some(ratio) = ratio {
            lines.push_str(&format!(
                "{}  {} the highest rate of A\n",
                palette.bold(&report_label(index)),
                quantity::ratio(ratio)
            ));
        }
    }
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

const LEGEND: &str = "medians, and the smallest to the largest repetition; ≈ the spreads overlap: no difference shown; \
                       ? fewer than three repetitions";

fn format_report_entry(index: usize, file: &Path, report: &Report, palette: Palette) -> String {
    let verified = match report.summary.is_clean {
        Some(true) => ", verified".to_owned(),
        Some(false) => format!(", {}", palette.bad("verification found faults")),
        None => String::new(),
    };
    let failed = match report.summary.failed {
        0 => String::new(),
        failed => format!(", {}", palette.bad(&format!("{} failed", counted(failed, "record")))),
    };
    let repetitions = counted(report.runs.len() as u64, "repetition");
    let mut about = format!("{}, Quire {}, {repetitions}", file.display(), printable(&report.version));
    if let Some(network) = &report.network {
        about.push_str(&format!(", {}", printable(&network::format_network(network))));
    }
    let title = printable(&report.title);
    let faults = report
        .summary
        .faults
        .iter()
        .map(|fault| format!("   {}\n", palette.bad(&format!("FAILED: {}", printable(fault)))));
    let faults = String::from_iter(faults);
    format!(
        "{}  {title}\n   {}{verified}{failed}\n{faults}",
        palette.bold(&report_label(index)),
        palette.dim(&about)
    )
}

fn format_settings(differing: &[(&'static str, Vec<String>)], palette: Palette) -> String {
    let mut columns = vec![("SETTINGS THAT DIFFER", Align::Left)];
    let count = differing.first().map_or(0, |(_, values)| values.len());
    columns.extend(COLUMN_HEADINGS.iter().take(count).map(|(name, _)| (*name, Align::Left)));
    let mut table = Table::new(&columns);
    for (name, values) in differing {
        table.row(
            [(*name).to_owned()].into_iter().chain(values.iter().map(|value| printable(value))).collect(),
        );
    }
    table.render(palette)
}

/// Figures as rows, reports as columns.
fn format_as_columns(reports: &[Report], palette: Palette) -> String {
    let mut columns = vec![("FIGURE", Align::Left)];
    for (name, ratio) in COLUMN_HEADINGS.iter().take(reports.len()) {
        columns.extend([(*name, Align::Right), ("", Align::Left)]);
        if !ratio.is_empty() {
            columns.extend([(*ratio, Align::Right), ("", Align::Left)]);
        }
    }
    let mut table = Table::new(&columns);
    for figure in FIGURES {
        let measured: Vec<_> = reports.iter().map(|report| figure.values_in(report)).collect();
        if measured.iter().all(Option::is_none) {
            continue;
        }
        let mut row = vec![figure.label.to_owned()];
        for (index, this) in measured.iter().enumerate() {
            row.extend(value_cells(figure.unit, this.as_ref()));
            if index > 0 {
                let compared = measured[0].as_ref().zip(this.as_ref());
                row.extend(comparison_cells(compared.map(|(first, this)| figure.compare(first, this))));
            }
        }
        table.row(row);
    }
    table.render(palette)
}

/// Reports as rows, with only the main figures.
fn format_as_rows(reports: &[Report], differing: &[(&'static str, Vec<String>)], palette: Palette) -> String {
    let known: Vec<_> = ROW_FIGURES
        .iter()
        .filter_map(|(key, heading, ratio)| {
            let figure = FIGURES.iter().find(|figure| figure.key == *key)?;
            let is_measured = reports.iter().any(|report| figure.values_in(report).is_some());
            is_measured.then_some((figure, *heading, *ratio))
        })
        .collect();
    let mut columns = vec![("", Align::Left)];
    columns.extend(differing.iter().map(|(name, _)| (*name, Align::Left)));
    for (_, heading, ratio) in &known {
        columns.extend([(*heading, Align::Right), (*ratio, Align::Right)]);
    }
    let mut table = Table::new(&columns);
    for (index, report) in reports.iter().enumerate() {
        let mut row = vec![report_label(index)];
        row.extend(
            differing.iter().filter_map(|(_, values)| values.get(index)).map(|value| printable(value)),
        );
        for (figure, _, _) in &known {
            let this = figure.values_in(report);
            let compared = figure.values_in(&reports[0]).filter(|_| index > 0).zip(this.as_ref());
            row.push(this.as_ref().map_or("-".to_owned(), |this| figure.unit.show(this.spread.median)));
            row.push(compared.map_or(String::new(), |(first, this)| figure.compare(&first, this).short()));
        }
        table.row(row);
    }
    table.render(palette)
}

fn value_cells(unit: Unit, measured: Option<&FigureValues>) -> [String; 2] {
    let Some(measured) = measured else { return ["-".to_owned(), String::new()] };
    let range = match measured.values.len() {
        1 => String::new(),
        _ => format!("{} – {}", unit.show(measured.spread.min), unit.show(measured.spread.max)),
    };
    [unit.show(measured.spread.median), range]
}

fn comparison_cells(comparison: Option<Comparison>) -> [String; 2] {
    let Some(comparison) = comparison else { return [String::new(), String::new()] };
    let ratio = comparison.ratio.map(quantity::ratio).unwrap_or_default();
    [ratio, comparison.verdict.label().to_owned()]
}

/// Replaces control characters in text from a report file, so that it cannot control the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn render(reports: &[Report]) -> String {
        let files: Vec<_> = (0..reports.len()).map(|_| Path::new("x.json")).collect();
        format_comparison(&files, reports, Palette::PLAIN)
    }

    #[test]
    fn differing_settings_precede_the_figures() {
        let a = sample::report("first", &[100.0, 110.0, 120.0]);
        let mut b = sample::report("second", &[200.0, 220.0, 240.0]);
        b.settings.sync = "interval".to_owned();
        let page = render(&[a, b]);
        let remark =
            page.lines().find(|line| line.starts_with("! flat out: ")).expect("the queueing warning");
        let page = page.replace(&format!("{remark}\n"), "");
        assert!(
            page.starts_with(
                "A  first\n   x.json, Quire 0.1.0, 3 repetitions, TCP to another machine, verified\n\
                 B  second\n   x.json, Quire 0.1.0, 3 repetitions, TCP to another machine, verified\n\n \
                 SETTINGS THAT DIFFER  A       B\n \
                 Sync                  always  interval\n\n \
                 FIGURE "
            ),
            "{page}"
        );
        let line =
            |name: &str| page.lines().find(|line| line.starts_with(&format!(" {name}  "))).expect("a line");
        let words: Vec<_> = line("Produced").split_whitespace().collect();
        assert_eq!(
            words,
            ["Produced", "110/s", "100/s", "–", "120/s", "220/s", "200/s", "–", "240/s", "2.00×", "better"]
        );
        assert!(line("Acknowledgement p99").ends_with("1.00×  within spread"), "{page}");
    }

    #[test]
    fn many_reports_are_shown_as_rows() {
        let reports: Vec<_> = (0..6)
            .map(|index| {
                let mut report =
                    sample::report("T", &[100.0, 110.0, 120.0].map(|rate| rate + f64::from(index) * 15.0));
                report.settings.partitions = index + 1;
                report
            })
            .collect();
        let page = render(&reports);
        let last: Vec<_> =
            page.lines().find(|line| line.starts_with(" F")).expect("the last").split_whitespace().collect();
        assert_eq!(last[..4], ["F", "6", "185/s", "1.68×"], "{page}");
        let second = page.lines().find(|line| line.starts_with(" B")).expect("the second");
        assert!(second.contains("≈ 1.14×"), "{page}");
    }

    #[test]
    fn a_failed_benchmark_is_named_as_failed() {
        let mut report = sample::report("T", &[1.0]);
        report.summary.faults = vec!["the rate was missed".to_owned()];
        assert!(render(&[report]).contains("\n   FAILED: the rate was missed\n"));
    }

    #[test]
    fn control_characters_in_reports_are_removed() {
        let mut report = sample::report("\u{1b}[2Jgone\u{7}", &[1.0]);
        report.version = "\u{9b}31m".to_owned();
        assert!(!render(&[report]).chars().any(|c| c.is_control() && c != '\n'));
    }
}
