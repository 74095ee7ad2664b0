//! Warnings that are shown with results which could otherwise be misread.

use quire_protocol::limits;

use super::figure::{latency_of, median_run};
use super::report::{KafkaBrokers, LatencyKind, Report, Run, Scenario, Settings};
use super::{quantity, verdict};

/// Shortest run whose two halves are compared (seconds).
const STEADINESS_SECONDS_MIN: usize = 4;
/// Throughput is unsteady if one half of a run reaches less than this fraction of the other.
const HALF_SHARE_MIN: f64 = 0.75;
/// A rate that was kept needs an explanation if the report shows less than this fraction of it.
const SHOWN_RATE_SHARE_MIN: f64 = 0.9;
/// The largest MTU that is common between machines: that of jumbo frames.
const NETWORK_MTU_MAX: u32 = 9216;

/// Returns the warnings for these reports, one sentence each.
pub fn warnings_for(reports: &[Report]) -> Vec<String> {
    let warnings = [
        memory_warning(reports),
        kafka_sync_warning(reports),
        quota_warning(reports),
        space_warning(reports),
        loopback_warning(reports),
        acks_none_warning(reports),
        missed_rate_warning(reports),
        late_end_warning(reports),
        client_warning(reports),
        unsteady_rate_warning(reports),
        queueing_warning(reports),
        backlog_warning(reports),
    ];
    warnings.into_iter().flatten().collect()
}

/// Returns whether any repetition missed the target rate.
pub fn missed_target_rate(report: &Report) -> bool {
    report.settings.rate.is_some_and(|rate| !report.runs.iter().all(|run| verdict::has_carried(run, rate)))
}

/// Whether latencies include queueing in the producer, because only its memory limits the records in flight.
pub fn includes_queueing(settings: &Settings) -> bool {
    settings.scenario != Scenario::Consume
        && settings.rate.is_none()
        && settings.p99_ms.is_none()
        && settings.in_flight.is_none()
}

fn memory_warning(reports: &[Report]) -> Option<String> {
    let warning = "the data was in memory, where a sync does nothing, so no disk was measured: choose a disk with --data DIR";
    reports.iter().any(|report| report.machine.has_data_in_memory()).then(|| warning.to_owned())
}

fn kafka_sync_warning(reports: &[Report]) -> Option<String> {
    let is_unsynced = |settings: &Settings| {
        settings.kafka == Some(KafkaBrokers::Kafka)
            && settings.topic_config.get("flush.messages").is_none_or(|count| count != "1")
    };
    let warning = "Kafka does not sync by default: it acknowledges records that are only in memory, and Quire waits for the disk; \
                   --config flush.messages=1 makes Kafka sync too";
    reports.iter().any(|report| is_unsynced(&report.settings)).then(|| warning.to_owned())
}

fn quota_warning(reports: &[Report]) -> Option<String> {
    let quota = reports.iter().flat_map(|report| &report.runs).find_map(|run| run.throttled_by.as_deref())?;
    Some(format!("{quota}, so the figures show the quota and not the cluster"))
}

fn late_end_warning(reports: &[Report]) -> Option<String> {
    let explain = |report: &Report| {
        let rate = report.settings.rate.filter(|_| !missed_target_rate(report))?;
        let produced = report.runs.iter().filter_map(|run| run.produced);
        let shown = produced.map(|produced| produced.records_per_second).reduce(f64::min)?;
        (shown < rate * SHOWN_RATE_SHARE_MIN).then(|| {
            format!(
                "a repetition kept its schedule, but shows only {} because its time includes a long wait for the last records: \
                 a longer --duration shows how often the cluster stalls",
                verdict::per_second(shown)
            )
        })
    };
    reports.iter().find_map(explain)
}

fn space_warning(reports: &[Report]) -> Option<String> {
    let shortest = reports
        .iter()
        .flat_map(|report| &report.runs)
        .filter(|run| run.is_cut_short)
        .map(|run| run.seconds)
        .reduce(f64::min)?;
    Some(format!(
        "a repetition ended after {shortest:.1} s, because it had written as much as it may: --store-max SIZE allows more"
    ))
}

/// A search has its own sentence about this.
fn client_warning(reports: &[Report]) -> Option<String> {
    let mut late = reports.iter().filter(|report| report.search.is_none() && missed_target_rate(report));
    let is_busy = |report: &Report| {
        report.runs.iter().any(|run| {
            verdict::is_client_limit(run.client.cpu_seconds / run.seconds, &report.settings, &report.machine)
        })
    };
    late.any(is_busy).then(|| {
        "the benchmark itself was busy, and may have been the limit: use more cores and --producers"
            .to_owned()
    })
}

fn loopback_warning(reports: &[Report]) -> Option<String> {
    let networks = reports.iter().filter_map(|report| report.network.as_ref());
    let mtus = networks.filter(|network| network.is_loopback).map(|network| network.mtu.unwrap_or(u32::MAX));
    let warning = match mtus.max()? {
        _ if reports.iter().any(|report| report.settings.broker.is_some()) => {
            "loopback: the broker's address is local; unless it is a tunnel, figures between machines are worse"
        }
        ..=NETWORK_MTU_MAX => {
            "loopback: packets have a network's size, but no delay, no loss and no limit on bandwidth"
        }
        _ => {
            "loopback: packets are larger than on a network and have no delay, so figures between machines are worse; \
             on Linux, --mtu 1500 measures with packets of Ethernet's size"
        }
    };
    Some(warning.to_owned())
}

fn backlog_warning(reports: &[Report]) -> Option<String> {
    let mixed = reports.iter().filter(|report| report.settings.scenario == Scenario::Mixed);
    // Reports of earlier releases have neither disks nor this figure.
    let is_left = |run: &Run| !run.disks.is_empty() && run.backlog_drained_seconds.is_none();
    let warning = "the consumers had not read the backlog when the load ended: raise --duration, or lower --prefill or --rate";
    mixed.flat_map(|report| &report.runs).any(is_left).then(|| warning.to_owned())
}

fn acks_none_warning(reports: &[Report]) -> Option<String> {
    let is_any = reports.iter().any(|report| report.settings.acks == "none");
    is_any.then(|| {
        "acks none: no broker answers, and a record counts as produced when its connection took it".to_owned()
    })
}

fn missed_rate_warning(reports: &[Report]) -> Option<String> {
    let late: Vec<_> = reports.iter().filter(|report| missed_target_rate(report)).collect();
    let per_second = |value: f64| quantity::format_padded(value, quantity::COUNT_UNITS);
    let which = match (late.as_slice(), reports.len()) {
        ([], _) => return None,
        ([report], 1) => format!(
            "{} of {} records/s came through in the slowest repetition",
            per_second(lowest_rate(report)),
            per_second(report.settings.rate.unwrap_or(0.0))
        ),
        (late, all) => format!("{} of {all} benchmarks fell behind", late.len()),
    };
    Some(format!(
        "the schedule was not kept: {which}; the latencies show how far it fell behind, and grow with time"
    ))
}

/// Warns if throughput changed during the run: the mean is then neither the burst nor the sustained rate.
fn unsteady_rate_warning(reports: &[Report]) -> Option<String> {
    let halves: Vec<_> = reports.iter().filter_map(rates_per_half).collect();
    let is_unsteady =
        |(first, second): &&(f64, f64)| first.min(*second) < HALF_SHARE_MIN * first.max(*second);
    let changed: Vec<_> = halves.iter().filter(is_unsteady).collect();
    let per_second = |value: f64| quantity::format_padded(value, quantity::COUNT_UNITS);
    let which = match (changed.as_slice(), reports.len()) {
        ([], _) => return None,
        ([(first, second)], 1) => format!(
            "{} records/s in the first half of the median repetition, {} in the second",
            per_second(*first),
            per_second(*second)
        ),
        (changed, all) => {
            format!("in {} of {all} benchmarks one half has far more than the other", changed.len())
        }
    };
    Some(format!("the throughput was not steady: {which}; a longer --duration shows the sustained rate"))
}

/// Returns the records per second in each half of the median repetition, split at a whole second.
fn rates_per_half(report: &Report) -> Option<(f64, f64)> {
    let timeline = &report.runs.get(median_run(report))?.timeline;
    let half = (timeline.len() >= STEADINESS_SECONDS_MIN).then_some(timeline.len() / 2)?;
    let before = |index: usize| index.checked_sub(1).map_or(0.0, |index| timeline[index].at);
    let rate = |from: usize, to: usize| {
        let records = timeline[from..to].iter().map(|second| match report.settings.scenario {
            Scenario::Consume => second.consumed_records as f64,
            _ => second.produced_records as f64,
        });
        records.sum::<f64>() / (before(to) - before(from)).max(f64::MIN_POSITIVE)
    };
    Some((rate(0, half), rate(half, timeline.len())))
}

/// Estimates the bytes in flight by Little's law: throughput times mean latency.
fn queueing_warning(reports: &[Report]) -> Option<String> {
    let queued = reports.iter().filter(|report| includes_queueing(&report.settings));
    let mut bytes: Vec<f64> =
        queued.flat_map(|report| report.runs.iter().filter_map(bytes_in_flight)).collect();
    bytes.sort_by(f64::total_cmp);
    let (least, most) = (bytes.first()?, bytes.last()?);
    let [least, most] = [least, most].map(|bytes| quantity::memory(*bytes));
    let amount = if least == most { least } else { format!("{least} to {most}") };
    let memory = quantity::memory(limits::PRODUCER_MEMORY_BYTES_DEFAULT as f64);
    Some(format!(
        "flat out: {amount} of records were in flight on average (a producer's memory holds {memory}): the more, \
         the more of a latency is the wait for those before; for the latency of one record use --rate, or \
         --in-flight 1"
    ))
}

fn bytes_in_flight(run: &Run) -> Option<f64> {
    let latency = latency_of(run, LatencyKind::Acknowledgement)?;
    Some(run.produced?.bytes_per_second * latency.mean_us / 1e6)
}

fn lowest_rate(report: &Report) -> f64 {
    let rates = report.runs.iter().filter_map(|run| Some(run.produced?.records_per_second));
    rates.fold(f64::INFINITY, f64::min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Network, Second};
    use crate::sample;

    #[test]
    fn a_kept_rate_that_shows_far_lower_is_explained() {
        let mut report = sample::report("T", &[100.0]);
        report.settings.rate = Some(100.0);
        assert_eq!(late_end_warning(std::slice::from_ref(&report)), None);

        let run = &mut report.runs[0];
        run.seconds += 2.0;
        run.latencies[0].max_us = 2.6e6;
        run.produced.as_mut().expect("the sample produces").records_per_second = 60.0;
        let warning = late_end_warning(&[report]).expect("the rate is explained");
        assert!(
            warning.starts_with("a repetition kept its schedule, but shows only 60 records/s"),
            "{warning}"
        );
    }

    #[test]
    fn records_in_flight_are_throughput_times_latency() {
        // 100,000 records/s of 1 KiB, 600 µs each.
        let report = sample::report("T", &[100_000.0]);
        let [warnings] =
            <[String; 1]>::try_from(warnings_for(std::slice::from_ref(&report))).expect("one sentence");
        assert!(warnings.starts_with("flat out: 60 KiB of records were in flight on average"), "{warnings}");
        let warnings = warnings_for(&[report.clone(), sample::report("T", &[200_000.0])]);
        assert!(warnings[0].starts_with("flat out: 60 KiB to 120 KiB of records"), "{warnings:?}");
        let mut bounded = report.clone();
        bounded.settings.in_flight = Some(64);
        let mut reading = report;
        reading.settings.scenario = Scenario::Consume;
        assert!(warnings_for(&[bounded, reading]).is_empty());
    }

    #[test]
    fn warns_of_a_missed_rate() {
        let mut kept = sample::report("T", &[10_000.0, 9_900.0]);
        kept.settings.rate = Some(10_000.0);
        assert!(warnings_for(&[kept.clone()]).is_empty());
        let mut late = sample::report("T", &[9_990.0, 9_500.0]);
        late.settings.rate = Some(10_000.0);
        let warnings = warnings_for(&[late.clone()]);
        assert!(warnings[0].contains("not kept: 9.50k of 10.0k records/s came through"), "{warnings:?}");
        let warnings = warnings_for(&[late, kept]);
        assert!(warnings[0].contains("1 of 2 benchmarks fell behind"), "{warnings:?}");
    }

    #[test]
    fn warns_of_unsteady_throughput() {
        let mut report = sample::report("T", &[100.0]);
        report.settings.rate = Some(100.0);
        let seconds = |records: [u64; 5]| {
            let each = records.iter().zip(1..);
            each.map(|(records, at)| Second {
                at: f64::from(at),
                produced_records: *records,
                ..Second::default()
            })
            .collect()
        };
        report.runs[0].timeline = seconds([100, 90, 80, 80, 90]);
        assert!(warnings_for(std::slice::from_ref(&report)).is_empty());
        report.runs[0].timeline = seconds([400, 200, 100, 100, 100]);
        let warnings = warnings_for(std::slice::from_ref(&report));
        assert!(warnings[0].contains("not steady: 300 records/s in the first half"), "{warnings:?}");
        assert!(warnings[0].contains(", 100 in the second"), "{warnings:?}");
        assert!(warnings_for(&[report.clone(), report])[0].contains("in 2 of 2 benchmarks"));
    }

    #[test]
    fn warns_of_loopback_and_suggests_an_mtu_only_for_large_packets() {
        let warnings = |is_loopback, mtu| {
            let mut report = sample::report("T", &[1.0]);
            report.settings.rate = Some(1.0);
            report.network = Some(Network { transports: Vec::new(), is_loopback, mtu });
            warnings_for(&[report]).concat()
        };
        assert_eq!(warnings(false, None), "");
        assert!(warnings(true, Some(1500)).starts_with("loopback: packets have a network's size"));
        assert!(warnings(true, Some(65_536)).contains("--mtu 1500"));
        assert!(warnings(true, None).contains("--mtu 1500"));
    }

    #[test]
    fn a_running_broker_on_loopback_may_be_behind_a_tunnel() {
        let mut report = sample::report("T", &[1.0]);
        report.settings.broker = Some("127.0.0.1:19440".to_owned());
        report.network = Some(Network { transports: Vec::new(), is_loopback: true, mtu: Some(65_536) });
        let warning = loopback_warning(&[report]).expect("the address is local");
        assert!(warning.contains("tunnel") && !warning.contains("--mtu"), "{warning}");
    }

    #[test]
    fn warns_of_acks_none() {
        let mut report = sample::report("T", &[1.0]);
        report.settings.acks = "none".to_owned();
        report.settings.rate = Some(1.0);
        let warnings = warnings_for(&[report]);
        assert!(
            warnings.len() == 1 && warnings[0].starts_with("acks none: no broker answers"),
            "{warnings:?}"
        );
    }
}
