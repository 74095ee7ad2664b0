//! The sections of a page that consist of charts: throughput, latency and cost.

use maud::{Html, html};
use quire_command::output::counted;
use quire_html::Unit;

use super::static_chart::{Line, StaticChart, Stroke};
use super::{distribution, timeline};
use crate::figure::{latency_of, median_run};
use crate::report::{LatencyKind, Report, Run, Second, Throughput};

/// Above this many cores the capacity line is omitted, because it would flatten the usage curve.
const CAPACITY_LINE_CORES_MAX: u32 = 8;

pub fn sections(reports: &[Report]) -> Html {
    let produced =
        throughput(reports, "Produced", |run| run.produced, |at| [at.produced_records, at.produced_bytes]);
    let consumed =
        throughput(reports, "Consumed", |run| run.consumed, |at| [at.consumed_records, at.consumed_bytes]);
    let memory =
        timeline::chart(reports, "memory", Unit::Bytes, |at, _| Some(at.broker_memory_bytes? as f64));
    let syncs = timeline::chart(reports, "syncs", Unit::Count, |at, length| Some(at.syncs? as f64 / length));
    let throughput = html! { (produced) (consumed) };
    html! {
        @if !throughput.clone().into_string().is_empty() { h2 { "Throughput" } (throughput) }
        (latency(reports, "Latency until acknowledged", LatencyKind::Acknowledgement))
        (latency(reports, "Latency end to end", LatencyKind::EndToEnd))
        h2 { "Cost" }
        @if let [only] = reports {
            p.muted {
                @if only.machine.is_shared { "Client and broker share the machine's cores: each would be faster alone." }
                @else { "The broker has a machine of its own." }
            }
        }
        .columns {
            (processor(reports))
            (memory.figure("Broker memory", "resident, files included, at the end of each second"))
            (syncs.figure("Syncs", "of logs, in each second"))
        }
    }
}

/// Returns whether the reports' mean record sizes differ, which makes bytes the better comparison.
pub fn record_sizes_differ(reports: &[Report]) -> bool {
    let sizes = || reports.iter().map(|report| report.settings.record_size_mean);
    sizes().fold(0.0, f64::max) > sizes().fold(f64::INFINITY, f64::min) * 1.01
}

fn throughput(
    reports: &[Report],
    title: &str,
    total: fn(&Run) -> Option<Throughput>,
    records_and_bytes: fn(&Second) -> [u64; 2],
) -> Html {
    let [mut records, bytes] = [(0, Unit::Count), (1, Unit::BytesPerSecond)].map(|(index, unit)| {
        let rates = |run: &Run| {
            timeline::points(run, |at, length| {
                total(run).map(|_| records_and_bytes(at)[index] as f64 / length)
            })
        };
        StaticChart::new(Unit::Seconds, unit, timeline::lines(reports, "records", rates))
    });
    if let [only] = reports {
        let sum = |of: fn(Throughput) -> f64| only.runs.iter().filter_map(total).map(of).sum::<f64>();
        let mean = sum(|total| total.bytes as f64) / sum(|total| total.records as f64);
        records.bytes_per_record = mean.is_normal().then_some(mean);
    }
    html! {
        (records.figure(title, &format!("records in each second; {}", describe_strokes(reports))))
        @if record_sizes_differ(reports) { (bytes.figure(&format!("{title}, bytes"), "because the record sizes differ")) }
    }
}

fn latency(reports: &[Report], heading: &str, kind: LatencyKind) -> Html {
    let percentiles = distribution::percentiles(reports, kind);
    let [p50, mut over_time] = [(0, "p50"), (1, "p99")].map(|(index, name)| {
        timeline::chart(reports, name, Unit::Microseconds, |at, _| {
            let both = match kind {
                LatencyKind::Acknowledgement => [at.acknowledgement_p50_us, at.acknowledgement_p99_us],
                LatencyKind::EndToEnd => [at.end_to_end_p50_us, at.end_to_end_p99_us],
            };
            both[index].map(distribution::on_log_axis)
        })
    });
    if reports.len() == 1 {
        over_time.lines.extend(p50.lines.into_iter().map(|line| Line { colour: 1, ..line }));
    }
    let note = "on an axis of nines, log scale; dots: medians over the repetitions, bars: their spread";
    html! {
        @if !percentiles.lines.is_empty() {
            h2 { (heading) }
            @if let [only] = reports { p.muted { (explain_latency(only, kind)) } }
            (percentiles.figure("Percentiles", &format!("{note}; {}", describe_strokes(reports))))
            .columns {
                (distribution::histogram(reports, kind).figure("Distribution", "share of records a bar, all repetitions together"))
                (over_time.figure(if reports.len() == 1 { "Over time" } else { "p99 over time" }, "of each second, log scale"))
            }
        }
    }
}

/// Explains where the latency starts and ends.
fn explain_latency(report: &Report, kind: LatencyKind) -> Html {
    let end = match kind {
        LatencyKind::Acknowledgement => "until the producer receives the acknowledgement",
        LatencyKind::EndToEnd => "until a consumer receives the record",
    };
    html! {
        @if report.runs.iter().filter_map(|run| latency_of(run, kind)).all(|latency| latency.is_corrected) {
            "From the instant at which the schedule wanted the record sent, however late it was, " (end) ": "
        } @else {
            "From the instant at which the record was sent, " (end) ". "
            @if report.settings.rate.is_some() { "Records that a stall kept from being sent are missing: not " }
            @else { "Load that goes flat out has no schedule that a stall could fall behind: not " }
        }
        "corrected for coordinated omission."
    }
}

/// Charts the sum of client and broker. A single report also shows each of them, and the machine's capacity.
fn processor(reports: &[Report]) -> Html {
    let mut chart = timeline::chart(reports, "total", Unit::Count, |at, length| {
        Some((at.client_cpu_seconds + at.broker_cpu_seconds.unwrap_or(0.0)) / length)
    });
    if let [Report { machine, .. }] = reports {
        let mut add = |name: &str, colour, stroke, value: &dyn Fn(&Second, f64) -> Option<f64>| {
            let median = timeline::chart(reports, name, Unit::Count, value).lines.pop();
            chart.lines.extend(median.map(|line| Line { colour, stroke, ..line }));
        };
        add("broker", 1, Stroke::Strong, &|at, length| Some(at.broker_cpu_seconds? / length));
        add("client", 3, Stroke::Strong, &|at, length| Some(at.client_cpu_seconds / length));
        if machine.is_shared && machine.cores <= CAPACITY_LINE_CORES_MAX {
            let name = counted(machine.cores.into(), "core") + " in all";
            add(&name, 4, Stroke::Dashed, &|_, _| Some(machine.cores.into()));
        }
    }
    let note = match reports.iter().flat_map(|report| &report.runs).all(|run| run.broker.is_some()) {
        true => "cores in use, client and broker",
        false => "cores in use; where the broker's could not be read, the client's alone",
    };
    chart.figure("Processor", note)
}

fn describe_strokes(reports: &[Report]) -> String {
    match reports {
        [only] if only.runs.len() > 1 => {
            let others =
                if only.runs.len() == 2 { String::new() } else { format!(" {}", only.runs.len() - 1) };
            format!("strong line: repetition {}, the median; faint: the other{others}", median_run(only) + 1)
        }
        [_] => "one repetition".to_owned(),
        _ => "strong lines: the median repetitions; faint: the others".to_owned(),
    }
}
