//! Decides whether a benchmark has passed, and words the result of a search.

use quire_command::output::{counted, thousands};

use super::figure::latency_of;
use super::quantity;
use super::report::{Latency, LatencyKind, Machine, Report, Run, Search, Settings};

/// A run below this fraction of its target rate has fallen behind its schedule.
const RATE_SHARE_MIN: f64 = 0.98;
/// The wait for the last records lengthens a run. A wait of up to this long is latency, and not a lack of throughput (seconds).
const LAST_WAIT_SECONDS_MAX: f64 = 0.25;
/// The longest such wait if most records were far quicker. That run has ended during a stall, whereas a backlog delays all records.
const LAST_STALL_SECONDS_MAX: f64 = 2.0;
/// Processors that are this busy are a limit.
const BUSY_SHARE: f64 = 0.85;

/// Returns whether a repetition has carried a schedule of `rate` records per second.
pub fn has_carried(run: &Run, rate: f64) -> bool {
    let last_wait = limited_latency(run).map_or(0.0, |latency| {
        let is_stall = latency.p50_us * 4.0 < latency.max_us;
        (latency.max_us / 1e6).min(if is_stall { LAST_STALL_SECONDS_MAX } else { LAST_WAIT_SECONDS_MAX })
    });
    let scheduled = rate * (run.seconds - last_wait);
    run.unfinished == 0
        && run.produced.is_none_or(|produced| produced.records as f64 >= scheduled * RATE_SHARE_MIN)
}

/// Returns the latency that `--p99` limits: end to end if the run has measured that, and otherwise until the acknowledgement.
pub fn limited_latency(run: &Run) -> Option<&Latency> {
    latency_of(run, LatencyKind::EndToEnd).or_else(|| latency_of(run, LatencyKind::Acknowledgement))
}

/// Returns whether a load generator that has used so many cores may have been the limit. Each of its clients can use about one core.
pub fn is_client_limit(cores: f64, settings: &Settings, machine: &Machine) -> bool {
    let clients = u64::from(settings.producers) + u64::from(settings.consumers) * settings.readers();
    cores >= BUSY_SHARE * clients.min(usable_cores(machine).into()) as f64
}

/// A command has a network thread for every second core.
fn usable_cores(machine: &Machine) -> u32 {
    machine.cores.div_ceil(2)
}

/// Returns why the benchmark has failed; nothing if it has passed.
pub fn faults(report: &Report) -> Vec<String> {
    let mut faults = Vec::new();
    if report.summary.failed > 0 {
        faults.push(format!("{} failed", counted(report.summary.failed, "record")));
    }
    if report.runs.iter().any(|run| run.produced.is_some_and(|produced| produced.records == 0)) {
        faults.push("a repetition had no record acknowledged".to_owned());
    }
    if report.runs.iter().any(|run| run.is_stalled) {
        faults.push("the brokers stopped acknowledging records".to_owned());
    }
    if report.summary.is_clean == Some(false) {
        faults.push("the verification has not passed".to_owned());
    }

    match (&report.search, report.settings.rate) {
        (Some(search), _) if search.is_carried == Some(false) => {
            faults.push("the load is not carried within the limit".to_owned())
        }
        (Some(search), _) if search.highest_rate.is_none() => {
            faults.push("no rate meets the limit".to_owned())
        }
        (None, Some(rate)) if !report.runs.iter().all(|run| has_carried(run, rate)) => {
            faults.push("the rate was missed".to_owned())
        }
        _ => {}
    }
    faults
}

/// Returns the result of a report's search in sentences, the answer first.
pub fn describe_search(report: &Report) -> Vec<String> {
    let (Some(search), Some(limit_ms)) = (&report.search, report.settings.p99_ms) else { return Vec::new() };
    let limit = quantity::latency(limit_ms * 1e3);
    if search.highest_rate.is_none() && search.steps.iter().any(|step| step.is_cut_short) {
        return vec![
            "not decided: the repetitions may write too little to judge a rate; --store-max SIZE allows more"
                .to_owned(),
        ];
    }

    let mut lines = Vec::new();
    if let Some((rate, is_carried)) = report.settings.rate.zip(search.is_carried) {
        lines.push(match search.headroom.filter(|_| is_carried) {
            Some(headroom @ 2.0..) => {
                format!(
                    "yes: the cluster carries {} within a p99 of {limit}, and {headroom:.1} times as much",
                    per_second(rate)
                )
            }
            Some(headroom) => {
                let percent = (headroom - 1.0) * 100.0;
                format!(
                    "yes: the cluster carries {} within a p99 of {limit}, with {percent:.0} % of headroom",
                    per_second(rate)
                )
            }
            None => format!("no: the cluster does not carry {} within a p99 of {limit}", per_second(rate)),
        });
    }
    lines.push(match search.highest_rate {
        Some(rate) => format!("highest rate at a p99 of {limit}: {}", per_second(rate)),
        None => format!("no rate meets a p99 of {limit}"),
    });
    lines.extend(describe_limit(search, &report.machine));
    lines
}

/// Formats a rate: `12,000 records/s`.
pub fn per_second(rate: f64) -> String {
    format!("{} records/s", if rate < 10.0 { rate.to_string() } else { thousands(rate.round() as u64) })
}

fn describe_limit(search: &Search, machine: &Machine) -> Option<String> {
    let beyond =
        search.steps.iter().find(|step| Some(step.rate) > search.highest_rate).or(search.steps.last())?;
    if beyond.is_cut_short {
        return Some("a higher rate could not be tried, because it would write more than it may: --store-max SIZE allows more".to_owned());
    }
    let used = format!(
        "the benchmark used {:.1} of the {} that it can use",
        beyond.client_cores,
        counted(usable_cores(machine).into(), "core")
    );
    match (search.is_client_limit, machine.is_shared) {
        (true, _) => Some(format!(
            "this machine may have been the limit, and not the cluster: {used}. Use more cores and --producers"
        )),
        (false, true) => {
            Some(format!("the brokers share this machine, and {used}, so they carry more on their own"))
        }
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    #[test]
    fn a_failed_record_an_empty_run_or_a_missed_rate_is_a_fault() {
        let faults_after = |change: fn(&mut Report)| {
            let mut report = sample::report("T", &[1000.0, 1000.0]);
            report.settings.rate = Some(1000.0);
            change(&mut report);
            faults(&report).join("; ")
        };
        assert_eq!(faults_after(|_| {}), "");
        assert_eq!(faults_after(|report| report.summary.failed = 1), "1 record failed");
        assert_eq!(
            faults_after(|report| report.summary.is_clean = Some(false)),
            "the verification has not passed"
        );
        assert_eq!(faults_after(|report| report.runs[1] = sample::run(950.0)), "the rate was missed");
        assert_eq!(faults_after(|report| report.runs[1].unfinished = 1), "the rate was missed");
        assert_eq!(
            faults_after(|report| report.runs[1].is_stalled = true),
            "the brokers stopped acknowledging records"
        );
        assert!(
            faults_after(|report| report.runs[1] = sample::run(0.0))
                .starts_with("a repetition had no record")
        );
    }

    #[test]
    fn a_backlog_misses_the_rate_but_a_long_round_trip_or_one_stall_does_not() {
        let is_carried = |p50_seconds: f64, last_seconds: f64| {
            let mut run = sample::run(1000.0);
            run.seconds += last_seconds;
            run.latencies[0].p50_us = p50_seconds * 1e6;
            run.latencies[0].max_us = last_seconds * 1e6;
            has_carried(&run, 1000.0)
        };
        assert_eq!([is_carried(0.2, 0.2), is_carried(0.001, 0.8), is_carried(0.4, 0.8)], [true, true, false]);
    }
}
