//! Terminal output: a line per repetition, a table of medians, and a row per combination of a matrix.

use quire_command::output::{Align, Palette, Table, bytes, counted, thousands};
use quire_protocol::CollectBTree;

use super::quantity::{self, LATENCY_UNITS};
use super::report::{KafkaBrokers, LatencyKind, Report, Run, Settings, Spread, Step, Summary, Verification};
use super::summary::spread;
use super::{FailedCombination, network, remark, title, verdict};

/// Formats a repetition as one line.
pub fn format_repetition(number: usize, repeat: u32, run: &Run) -> String {
    let is_wide = run.produced.is_some() && run.consumed.is_some();
    let flow = |name: &str, flow: super::report::Throughput| {
        let (records, megabytes) = (flow.records_per_second.round() as u64, flow.bytes_per_second / 1e6);
        let bytes = if is_wide { String::new() } else { format!(" {megabytes:>8.1} MB/s") };
        format!("{name} {:>9} records/s{bytes}", thousands(records))
    };
    let mut parts = Vec::new();
    parts.extend(run.produced.map(|produced| flow("produced", produced)));
    parts.extend(run.consumed.map(|consumed| flow("consumed", consumed)));
    parts.extend(run.latencies.iter().map(|latency| {
        let kind = match latency.kind {
            LatencyKind::Acknowledgement => "acknowledged",
            LatencyKind::EndToEnd => "end to end",
        };
        format!("{kind} p50 {} p99 {}", micros(latency.p50_us), micros(latency.p99_us))
    }));
    parts.extend((run.failed > 0).then(|| format!("{} failed", counted(run.failed, "record"))));
    parts.extend((run.unfinished > 0).then(|| format!("{} still on the way", thousands(run.unfinished))));
    let measured = run.produced.map(|produced| produced.records);
    parts.extend(run.verification.as_ref().map(|found| format_verification(found, measured)));
    format!("{number:>3}/{repeat}  {}", parts.join("   "))
}

/// Formats the result of one rate of a search, below its repetitions.
pub fn format_step(step: &Step, limit_us: f64) -> String {
    let result = match step.p99_us {
        _ if step.meets_limit => "within the limit",
        _ if step.is_cut_short => "too short to judge",
        Some(p99) if p99 > limit_us => "beyond the limit",
        _ => "not carried in every repetition",
    };
    format!(
        "       {result}{}",
        step.p99_us.map(|p99| format!(": worst p99 {}", micros(p99))).unwrap_or_default()
    )
}

/// Formats a verification. It covers the whole topic, including records from before the `measured` ones.
fn format_verification(found: &Verification, measured: Option<u64>) -> String {
    let Verification { records, lost, duplicated, reordered, altered, chain_links, is_clean } = found;
    let links = counted(*chain_links, "chain link");
    if *is_clean {
        let before = measured.map_or(0, |measured| records.saturating_sub(measured));
        let before = match before {
            0 => String::new(),
            before => format!(" ({} from before the measurement)", thousands(before)),
        };
        return format!("verified {}{before}, {links}", counted(*records, "record"));
    }
    format!("NOT CLEAN: lost {lost} duplicated {duplicated} reordered {reordered} altered {altered}")
}

/// Formats a report's medians and ranges, followed by its warnings.
pub fn summary(report: &Report, palette: Palette) -> String {
    let mut table = Table::new(&[
        ("", Align::Left),
        ("median", Align::Right),
        ("min", Align::Right),
        ("max", Align::Right),
        ("", Align::Left),
    ]);
    let mut row = |name: &str, unit: &str, spread: Option<Spread>, show: &dyn Fn(f64) -> String| {
        if let Some(Spread { median, min, max }) = spread {
            table.row(vec![name.into(), show(median), show(min), show(max), unit.into()]);
        }
    };
    let Summary { acknowledgement, end_to_end, .. } = &report.summary;
    let summary = &report.summary;
    let (whole, megabytes) =
        (|value: f64| thousands(value.round() as u64), |value: f64| format!("{:.1}", value / 1e6));
    row("produced", "records/s", summary.produced_records_per_second, &whole);
    row("", "MB/s", summary.produced_bytes_per_second, &megabytes);
    row("consumed", "records/s", summary.consumed_records_per_second, &whole);
    row("", "MB/s", summary.consumed_bytes_per_second, &megabytes);
    for (name, latency) in [("acknowledged", acknowledgement), ("end to end", end_to_end)] {
        let Some(latency) = latency else { continue };
        row(&format!("{name} p50"), "", Some(latency.p50_us), &micros);
        row("  p99", "", Some(latency.p99_us), &micros);
        row("  p99.9", "", Some(latency.p999_us), &micros);
        row("  max", "", Some(latency.max_us), &micros);
    }
    row("CPU, client", "s/GB", summary.client_cpu_seconds_per_gb, &two_decimals);
    row("CPU, broker", "s/GB", summary.broker_cpu_seconds_per_gb, &two_decimals);
    row("memory, broker", "", summary.broker_memory_bytes_max, &|value| bytes(value.round() as u64));
    row("syncs", "per batch", summary.syncs_per_batch, &format_small_value);
    row("", "per record", summary.syncs_per_record, &format_small_value);
    let every = |figure: &dyn Fn(&Run) -> Option<f64>| {
        spread(&report.runs.iter().map(figure).collect::<Option<Vec<_>>>()?)
    };
    row("compressed", "B/record", every(&|run| run.compressed_bytes_per_record), &|bytes| {
        format!("{bytes:.1}")
    });
    row("  ratio", "to 1", every(&Run::compression_ratio), &two_decimals);
    for index in 0..report.runs.first().map_or(0, |run| run.disks.len()) {
        let syncs = every(&|run| run.disks.get(index)?.syncs_per_second);
        row(&format!("disk of broker {}", index + 1), "syncs/s", syncs, &whole);
        row("", "MB/s", every(&|run| run.disks.get(index)?.written_bytes_per_second), &megabytes);
    }
    row("backlog read within", "s", every(&|run| run.backlog_drained_seconds), &|seconds| {
        format!("{seconds:.1}")
    });
    let answer =
        String::from_iter(verdict::describe_search(report).iter().map(|line| palette.bold(line) + "\n"));
    format!("{}{}{answer}", table.render(palette), format_warnings(report, palette))
}

/// Formats the failures and warnings below the table.
fn format_warnings(report: &Report, palette: Palette) -> String {
    let mut remarks = format_networks(std::slice::from_ref(report));
    for fault in verdict::faults(report) {
        remarks.push_str(&palette.bad(&format!("FAILED: {fault}\n")));
    }
    match report.summary.is_clean {
        Some(true) if report.settings.kafka.is_some() => {
            remarks.push_str(&palette.good("verified: every record read back as sent\n"))
        }
        Some(true) => {
            let records =
                report.runs.iter().filter_map(|run| run.verification.as_ref()).map(|found| found.records);
            let every = counted(records.sum(), "record");
            remarks.push_str(
                &palette.good(&format!("verified: {every} read back, all as sent, the chain holds\n")),
            );
        }
        Some(false) => remarks.push_str(&palette.bad("NOT CLEAN: see the repetitions above\n")),
        None => {}
    }
    let has_admin_server = report.settings.kafka != Some(KafkaBrokers::Kafka);
    if has_admin_server && report.runs.iter().any(|run| run.broker.is_none() || run.syncs.is_none()) {
        remarks.push_str(
            "the broker's processor time, memory and syncs are not known: name it with --admin URL\n",
        );
    }
    if report.runs.len() == 1 {
        remarks.push_str("one repetition: no spread is known\n");
    }
    remarks.extend(remark::warnings_for(std::slice::from_ref(report)).iter().map(|text| format!("{text}\n")));
    remarks
}

/// Formats a matrix with one row per combination, followed by the warnings.
pub fn matrix(reports: &[Report], missing: &[FailedCombination], palette: Palette) -> String {
    let mut table = Table::new(&[
        ("sync", Align::Left),
        ("cipher", Align::Left),
        ("replicas", Align::Right),
        ("record", Align::Right),
        ("records/s", Align::Right),
        ("MB/s", Align::Right),
        ("min-max", Align::Right),
        ("p50", Align::Right),
        ("p99", Align::Right),
        ("p99.9", Align::Right),
        ("client s/GB", Align::Right),
        ("broker s/GB", Align::Right),
        ("syncs/batch", Align::Right),
    ]);
    reports.iter().for_each(|report| table.row(combination_row(report)));
    for FailedCombination { settings, why } in missing {
        let figures = std::iter::repeat_n("-".to_owned(), FIGURES_OF_COMBINATION);
        let text = std::iter::once(format!("! not measured: {why}"));
        table.row(combination_cells(settings).into_iter().chain(figures).chain(text).collect());
    }
    let remarks = remark::warnings_for(reports).into_iter().map(|text| format!("{text}\n"));
    format!("{}{}{}", table.render(palette), format_networks(reports), remarks.collect::<String>())
}

/// Formats a line for each distinct network of these reports.
fn format_networks(reports: &[Report]) -> String {
    let networks = reports.iter().filter_map(|report| report.network.as_ref());
    let lines =
        networks.map(|network| format!("network: {}\n", network::format_network(network))).collect_set();
    lines.into_iter().collect()
}

fn combination_cells(settings: &Settings) -> [String; 4] {
    let size = title::format_size(&settings.record_size);
    [settings.sync.clone(), settings.cipher.replace('_', "-"), settings.replicas.to_string(), size]
}

const FIGURES_OF_COMBINATION: usize = 9;

fn combination_row(report: &Report) -> Vec<String> {
    let summary = &report.summary;
    let records = summary.produced_records_per_second.or(summary.consumed_records_per_second);
    let rate = summary.produced_bytes_per_second.or(summary.consumed_bytes_per_second);
    let latency = summary.end_to_end.or(summary.acknowledgement);
    let shown = |spread: Option<Spread>, show: &dyn Fn(f64) -> String| {
        spread.map_or_else(|| "-".to_owned(), |spread| show(spread.median))
    };
    let megabytes = |value: f64| format!("{:.1}", value / 1e6);
    let ends = |rate: Spread| format!("{}-{}", megabytes(rate.min), megabytes(rate.max));
    let figures: [String; FIGURES_OF_COMBINATION] = [
        shown(records, &|value| thousands(value.round() as u64)),
        shown(rate, &megabytes),
        rate.map_or_else(|| "-".to_owned(), ends),
        shown(latency.map(|latency| latency.p50_us), &micros),
        shown(latency.map(|latency| latency.p99_us), &micros),
        shown(latency.map(|latency| latency.p999_us), &micros),
        shown(summary.client_cpu_seconds_per_gb, &two_decimals),
        shown(summary.broker_cpu_seconds_per_gb, &two_decimals),
        shown(summary.syncs_per_batch, &format_small_value),
    ];
    let wrong = [
        (summary.failed > 0).then(|| format!("! {} failed", counted(summary.failed, "record"))),
        (summary.is_clean == Some(false)).then(|| "! NOT CLEAN".to_owned()),
        report.runs.iter().any(|run| run.is_stalled).then(|| "! stalled".to_owned()),
        report
            .runs
            .iter()
            .any(|run| run.is_degraded(&report.settings))
            .then(|| "! replicas out of sync".to_owned()),
        remark::missed_target_rate(report).then(|| "! behind its schedule".to_owned()),
    ];
    let settings = combination_cells(&report.settings);
    settings.into_iter().chain(figures).chain(wrong.into_iter().flatten()).collect()
}

/// Formats a latency in microseconds with three digits.
fn micros(value: f64) -> String {
    quantity::format_padded(value, LATENCY_UNITS)
}

fn two_decimals(value: f64) -> String {
    format!("{value:.2}")
}

/// Formats a value that may be far below 1.
fn format_small_value(value: f64) -> String {
    if value >= 0.1 { format!("{value:.2}") } else { format!("{value:.5}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{sample, summary as medians};

    fn test_report() -> Report {
        let mut report = sample::report("produce: as it was asked for", &[1000.0, 3000.0, 2000.0]);
        report.summary = medians::summarize(&report.runs);
        report
    }

    #[test]
    fn summary_shows_median_min_and_max() {
        let shown = summary(&test_report(), Palette::PLAIN);
        let lines: Vec<&str> = shown.lines().collect();
        let produced: Vec<&str> = lines[1].split_whitespace().collect();
        assert_eq!(produced, ["produced", "2,000", "1,000", "3,000", "records/s"]);
        assert!(lines.iter().any(|line| line.trim_start().starts_with("acknowledged p50")), "{shown}");
    }

    #[test]
    fn summary_shows_what_compression_gains() {
        let mut report = test_report();
        assert!(!summary(&report, Palette::PLAIN).contains("compressed"));

        report.runs.iter_mut().for_each(|run| run.compressed_bytes_per_record = Some(256.0));
        let words =
            Vec::from_iter(summary(&report, Palette::PLAIN).split_whitespace().map(str::to_owned)).join(" ");
        assert!(words.contains("compressed 256.0 256.0 256.0 B/record ratio 4.00 4.00 4.00 to 1"), "{words}");
    }

    #[test]
    fn failures_and_missing_broker_metrics_are_shown() {
        let mut report = test_report();
        report.summary.failed = 2;
        report.summary.is_clean = Some(false);
        report.runs[0].syncs = None;
        let shown = summary(&report, Palette::PLAIN);
        for part in ["2 records failed", "NOT CLEAN", "name it with --admin URL"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let table = matrix(&[report], &[], Palette::PLAIN);
        let row = table.lines().nth(1).expect("a combination");
        assert!(row.ends_with("! 2 records failed  ! NOT CLEAN"), "{table}");
    }

    #[test]
    fn failed_combination_has_a_row_with_its_error() {
        let missing = FailedCombination { settings: sample::settings(), why: "the disk is full".to_owned() };
        let table = matrix(&[test_report()], &[missing], Palette::PLAIN);
        let row: Vec<_> = table.lines().nth(2).expect("it has a row").split_whitespace().collect();
        assert_eq!(row[..6], ["always", "AES-128-GCM", "1", "1", "KiB", "-"], "{table}");
        assert!(row.join(" ").ends_with("- ! not measured: the disk is full"), "{table}");
        assert!(table.lines().last().expect("a remark").starts_with("flat out: "), "{table}");
    }

    #[test]
    fn repetition_line_shows_failures() {
        let mut run = test_report().runs.remove(1);
        assert!(format_repetition(2, 3, &run).starts_with("  2/3  produced     3,000 records/s"));
        run.failed = 1;
        run.verification = Some(Verification { lost: 4, ..Verification::default() });
        let line = format_repetition(2, 3, &run);
        assert!(
            line.ends_with("1 record failed   NOT CLEAN: lost 4 duplicated 0 reordered 0 altered 0"),
            "{line}"
        );
    }

    #[test]
    fn figures_far_below_one_keep_their_digits() {
        assert_eq!([0.0004, 0.25, 1.0].map(format_small_value), ["0.00040", "0.25", "1.00"]);
    }
}
