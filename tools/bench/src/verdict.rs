//! Decides whether a benchmark has passed, and words the result of a search.

use quire_command::output::{counted, thousands};

use super::figure::latency_of;
use super::report::{Latency, LatencyKind, Machine, Report, Run, Search, Settings};
use super::{quantity, title};

/// A run below this fraction of its target rate has fallen behind its schedule.
const RATE_SHARE_MIN: f64 = 0.98;
/// The wait for the last records lengthens a run. A wait of up to this long is latency, and not a lack of throughput (seconds).
const LAST_WAIT_SECONDS_MAX: f64 = 0.25;
/// The longest such wait if most records were far quicker. That run has ended during a stall, whereas a backlog delays all records.
const LAST_STALL_SECONDS_MAX: f64 = 2.0;
/// A repetition that the limit on its bytes has ended must have lasted this long (seconds).
const SECONDS_MIN: f64 = 2.5;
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

/// Returns why a repetition does not show that the cluster carries `rate` within the limit, worded to follow "repetition 2".
pub fn miss(run: &Run, settings: &Settings, rate: f64, limit_us: f64) -> Option<String> {
    let p99_us = limited_latency(run).map(|latency| latency.p99_us);
    Some(match p99_us {
        _ if run.failed > 0 => format!("had {}", counted(run.failed, "failed record")),
        _ if run.is_degraded(settings) => "had a replica out of sync".to_owned(),
        _ if run.is_unclean() => "did not pass the verification".to_owned(),
        _ if is_too_short(run) => "was too short".to_owned(),
        None => "measured no latency".to_owned(),
        Some(p99_us) if p99_us > limit_us => format!("had a p99 of {}", quantity::latency(p99_us)),
        Some(_) if !has_carried(run, rate) => "fell behind its schedule".to_owned(),
        Some(_) => return None,
    })
}

/// A short burst builds up no backlog, and so would meet the limit at too high a rate.
pub fn is_too_short(run: &Run) -> bool {
    run.is_cut_short && run.seconds < SECONDS_MIN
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
    faults.extend(load_faults(report));
    if report.summary.is_clean == Some(false) || report.runs.iter().any(Run::is_unclean) {
        faults.push("the verification has not passed".to_owned());
    }
    faults
}

/// Returns the faults other than failed records and a failed verification.
pub fn load_faults(report: &Report) -> Vec<String> {
    let mut faults = Vec::new();
    if report.runs.iter().any(|run| run.produced.is_some_and(|produced| produced.records == 0)) {
        faults.push("a repetition had no record acknowledged".to_owned());
    }
    if let Some(stalled) = report.runs.iter().find(|run| run.is_stalled) {
        faults.push(match &stalled.throttled_by {
            Some(quota) => format!("the acknowledgements paused, and {quota}"),
            None => "the brokers stopped acknowledging records".to_owned(),
        });
    }
    faults.extend(describe_degradation(report));

    let has_other_cause = why_undecided(report).is_some_and(|undecided| undecided.is_fault);
    match (&report.search, report.settings.rate) {
        (Some(_), _) if has_other_cause => {}
        (Some(search), Some(_)) if search.is_carried != Some(true) || first_miss(report).is_some() => {
            faults.push("the load is not carried within the limit".to_owned())
        }
        (Some(search), None) if search.highest_rate.is_none() => {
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
    let settings = &report.settings;
    let (Some(search), Some(limit_ms)) = (&report.search, settings.p99_ms) else { return Vec::new() };
    if let Some(undecided) = why_undecided(report) {
        return vec![format!("not decided: {}", undecided.why)];
    }

    let limit = quantity::latency(limit_ms * 1e3);
    let mut lines = Vec::from_iter(settings.rate.map(|rate| answer(report, search, rate, &limit)));
    match search.highest_rate {
        Some(rate) => lines.push(format!("highest rate at a p99 of {limit}: {}", per_second(rate))),
        None if settings.rate.is_none() || search.steps.len() > 1 => {
            lines.push(format!("no rate meets a p99 of {limit}"))
        }
        None => {}
    }
    if !search.cold_rates.is_empty() {
        let missed = counted(search.cold_rates.len() as u64, "rate");
        lines.push(format!("the cluster missed {missed} before it met the first, and the search counts that time as a warm-up"));
    }

    lines.push(format!("the load: {}", title::format_shape(settings)));
    if settings.producers == 1 && settings.keys == 0 {
        lines.push(
            "one producer without keys is the easiest load: give your service's --producers, --keys and --partitions".to_owned(),
        );
    }
    lines.extend(describe_limit(search, &report.machine));
    lines
}

/// The reason why a search says nothing about the cluster that its report names.
struct Undecided {
    why: String,
    /// Whether the reason is among the report's faults.
    is_fault: bool,
}

fn why_undecided(report: &Report) -> Option<Undecided> {
    if let Some(why) = describe_degradation(report) {
        return Some(Undecided { why, is_fault: true });
    }
    if report.runs.iter().any(Run::is_unclean) {
        return Some(Undecided { why: "the verification has not passed".to_owned(), is_fault: true });
    }

    let search = report.search.as_ref()?;
    let is_cut_short = match report.settings.rate {
        Some(_) => report.runs.iter().any(is_too_short),
        None => search.highest_rate.is_none() && search.steps.iter().any(|step| step.is_cut_short),
    };
    let why = "the repetitions may write too little to judge a rate; --store-max SIZE allows more";
    is_cut_short.then(|| Undecided { why: why.to_owned(), is_fault: false })
}

fn describe_degradation(report: &Report) -> Option<String> {
    let degraded = report.runs.iter().filter(|run| run.is_degraded(&report.settings));
    let in_sync = degraded.filter_map(|run| run.in_sync_replicas_min).min()?;
    Some(format!("a partition had only {in_sync} of its {} replicas in sync", report.settings.replicas))
}

/// Names the first repetition that has missed the rate or the limit. A report of an earlier release may call such a rate carried.
fn first_miss(report: &Report) -> Option<String> {
    let (rate, limit_ms) = report.settings.rate.zip(report.settings.p99_ms)?;
    report.runs.iter().zip(1u32..).find_map(|(run, number)| {
        Some(format!("repetition {number} {}", miss(run, &report.settings, rate, limit_ms * 1e3)?))
    })
}

fn answer(report: &Report, search: &Search, rate: f64, limit: &str) -> String {
    let load = format!("{} within a p99 of {limit}", per_second(rate));
    match (first_miss(report), search.headroom) {
        (Some(miss), _) => format!("no: the cluster does not carry {load}: {miss}"),
        _ if search.is_carried != Some(true) => format!("no: the cluster does not carry {load}"),
        (None, Some(headroom @ 2.0..)) => {
            format!("yes: the cluster carries {load}, and {headroom:.1} times as much")
        }
        (None, Some(headroom)) => {
            format!("yes: the cluster carries {load}, with {:.0} % of headroom", (headroom - 1.0) * 100.0)
        }
        (None, None) => format!("yes: the cluster carries {load}"),
    }
}

/// Formats a rate: `12,000 records/s`.
pub fn per_second(rate: f64) -> String {
    format!("{} records/s", if rate < 10.0 { rate.to_string() } else { thousands(rate.round() as u64) })
}

fn describe_limit(search: &Search, machine: &Machine) -> Option<String> {
    let beyond =
        search.steps.iter().find(|step| !step.meets_limit && Some(step.rate) > search.highest_rate)?;
    if beyond.is_cut_short {
        return Some("a higher rate could not be tried, because it would write more than it may: --store-max SIZE allows more".to_owned());
    }
    if beyond.is_throttled {
        return Some(format!(
            "a quota applied at {}, so the limit may be the quota's and not the cluster's",
            per_second(beyond.rate)
        ));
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

    /// Returns the report of a search whose three repetitions have carried 1,000 records/s within 20 ms.
    fn carried() -> Report {
        let mut report = sample::report("T", &[1000.0; 3]);
        report.settings = Settings {
            rate: Some(1000.0),
            p99_ms: Some(20.0),
            replicas: 3,
            brokers: Some(3),
            ..report.settings
        };
        report.search = Some(Search {
            flat_out_rate: None,
            highest_rate: None,
            is_carried: Some(true),
            headroom: None,
            is_client_limit: false,
            steps: Vec::new(),
            cold_rates: Vec::new(),
        });
        report
    }

    #[test]
    fn a_yes_names_the_load() {
        let mut report = carried();
        assert!(describe_search(&report)[2].starts_with("one producer without keys"));

        report.settings = Settings { producers: 16, keys: 10_000, partitions: 24, ..report.settings };
        assert!(faults(&report).is_empty());
        assert_eq!(
            describe_search(&report),
            [
                "yes: the cluster carries 1,000 records/s within a p99 of 20 ms",
                "the load: 3 brokers, 16 producers, 24 partitions, 3 replicas, 1 KiB records, 10,000 keys, linger 0.5 ms, acks all",
            ]
        );
    }

    #[test]
    fn one_slow_repetition_is_a_no() {
        let mut report = carried();
        report.runs[1].latencies[0].p99_us = 1.2e6;
        assert_eq!(faults(&report), ["the load is not carried within the limit"]);
        let answer = &describe_search(&report)[0];
        assert!(
            answer.starts_with("no: ") && answer.ends_with("repetition 2 had a p99 of 1.2 s"),
            "{answer}"
        );
    }

    #[test]
    fn a_replica_out_of_sync_is_a_fault_and_decides_nothing() {
        let mut report = carried();
        report.runs[0].in_sync_replicas_min = Some(3);
        report.runs[2].in_sync_replicas_min = Some(2);
        let fault = "a partition had only 2 of its 3 replicas in sync";
        assert_eq!(faults(&report), [fault]);
        assert_eq!(describe_search(&report), [format!("not decided: {fault}")]);

        report.search = None;
        assert_eq!(faults(&report), [fault]);
    }

    #[test]
    fn the_verdict_names_the_brokers_that_were_down() {
        let mut report = carried();
        report.settings = Settings { brokers: Some(4), brokers_down: 1, ..report.settings };
        let verdict = describe_search(&report).join("\n");
        assert!(verdict.contains("the load: 4 brokers, 1 more down, "), "{verdict}");
    }

    #[test]
    fn a_stall_under_a_quota_does_not_blame_the_brokers() {
        let mut report = sample::report("T", &[1000.0]);
        report.runs[0].is_stalled = true;
        report.runs[0].throttled_by = Some("a quota throttled the load".to_owned());
        assert_eq!(faults(&report), ["the acknowledgements paused, and a quota throttled the load"]);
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
