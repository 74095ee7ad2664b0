//! Formats a report's settings and machine for display, and finds the differences between reports.

use quire_command::output;
use quire_protocol::limits;

use super::report::{KafkaBrokers, Machine, Network, Report, Scenario, Settings};
use super::{network, quantity};

/// A name and its formatted value.
pub type Row = (&'static str, String);

/// Returns a row for every setting, and for the transport and the path that were used.
pub fn setting_rows(report: &Report) -> Vec<Row> {
    let settings = &report.settings;
    let of_network = |format: fn(&Network) -> String| {
        report.network.as_ref().map_or_else(|| "not known".to_owned(), format)
    };
    let flat_out = || if settings.p99_ms.is_some() { "the highest" } else { "flat out" }.to_owned();
    let of_rate = |rate: f64| format!("{} records/s", quantity::count(rate));
    let bytes = |count: u64| quantity::memory(count as f64);
    vec![
        ("Scenario", scenario_name(settings.scenario).to_owned()),
        ("Broker", settings.broker.clone().unwrap_or_else(|| describe_started_brokers(settings.replicas))),
        ("Brokers", settings.brokers.unwrap_or(settings.replicas).to_string()),
        ("Protocol", describe_protocol(settings).to_owned()),
        ("Transport", of_network(network::format_transports)),
        ("Path", of_network(network::format_path)),
        ("Producers", settings.producers.to_string()),
        ("Consumers", settings.consumers.to_string()),
        ("Groups", if settings.groups == 0 { "none".to_owned() } else { settings.groups.to_string() }),
        ("Topics", settings.topics.to_string()),
        ("Partitions", settings.partitions.to_string()),
        ("Replicas", settings.replicas.to_string()),
        ("Topic settings", topic_settings(settings)),
        ("Sync", settings.sync.clone()),
        ("Cipher", settings.cipher.clone()),
        ("Acks", settings.acks.clone()),
        ("Record size", record_size(settings)),
        ("Values", settings.values.clone().unwrap_or_else(|| "random".to_owned())),
        ("Keys", if settings.keys == 0 { "none".to_owned() } else { output::thousands(settings.keys) }),
        ("Batch at most", bytes(settings.batch_bytes)),
        ("Linger", quantity::latency(settings.linger_ms * 1e3)),
        ("In flight", settings.in_flight.map_or_else(describe_memory_limit, describe_in_flight)),
        ("Compression", settings.compression.clone()),
        ("Rate", settings.rate.map_or_else(flat_out, of_rate)),
        (
            "Limit on the p99",
            settings.p99_ms.map_or_else(|| "none".to_owned(), |limit| quantity::latency(limit * 1e3)),
        ),
        ("Length", describe_run_length(settings)),
        ("Written before", describe_prefill(settings)),
        ("Warm-up", warm_up(settings)),
        ("Verified", if settings.verify { "every record" } else { "no" }.to_owned()),
        ("Repetitions", settings.repeat.to_string()),
        ("Seed", settings.seed.to_string()),
    ]
}

/// Returns the settings that make up the load of a report's repetitions. Figures under different loads are neither better nor worse.
pub fn load_rows(report: &Report) -> Vec<Row> {
    const LOAD: [&str; 10] = [
        "Scenario",
        "Producers",
        "Consumers",
        "Groups",
        "Record size",
        "Values",
        "Keys",
        "In flight",
        "Acks",
        "Limit on the p99",
    ];
    let mut rows = setting_rows(report);
    rows.retain(|(name, _)| LOAD.contains(name));
    let rate = report.settings.rate.or(report.search.as_ref().and_then(|search| search.highest_rate));
    rows.push(("Rate", rate.map(|rate| rate.to_string()).unwrap_or_default()));
    rows
}

fn describe_protocol(settings: &Settings) -> &'static str {
    match settings.kafka {
        None => "Quire's",
        Some(KafkaBrokers::Kafka) => "Kafka's",
        Some(KafkaBrokers::Quire) => "Kafka's, to Quire",
    }
}

fn topic_settings(settings: &Settings) -> String {
    let given = settings.topic_config.iter().map(|(key, value)| format!("{key} {value}"));
    let given: Vec<_> = given.collect();
    if given.is_empty() { "as by default".to_owned() } else { given.join(", ") }
}

fn describe_started_brokers(replicas: u32) -> String {
    match replicas {
        1 => "started for the benchmark".to_owned(),
        brokers => format!("a cluster of {brokers}, started for the benchmark"),
    }
}

/// Returns the rows that describe a machine.
pub fn machine_rows(machine: &Machine) -> Vec<Row> {
    vec![
        ("Processor", machine.cpu.clone()),
        ("Cores in use", machine.cores.to_string()),
        (
            "Memory",
            match machine.memory_bytes {
                0 => "not known".to_owned(),
                bytes => quantity::memory(bytes as f64),
            },
        ),
        ("System", machine.os.clone()),
        ("File system", machine.file_system.clone().unwrap_or_else(|| "not known".to_owned())),
        (
            "Client and broker",
            if machine.is_shared { "share this machine" } else { "on machines of their own" }.to_owned(),
        ),
    ]
}

/// Returns the command line that reproduces these settings.
pub fn repro_command(settings: &Settings) -> String {
    let mut words = vec!["quire bench".to_owned(), scenario_name(settings.scenario).to_owned()];
    let mut flag = |name: &str, value: &dyn std::fmt::Display| {
        words.push(format!("--{name} {}", output::shell_quote(&value.to_string())));
    };
    flag("producers", &settings.producers);
    if settings.scenario != Scenario::Produce {
        flag("consumers", &settings.consumers);
    }
    if settings.groups > 0 {
        flag("groups", &settings.groups);
    }
    if settings.topics > 1 {
        flag("topics", &settings.topics);
    }
    flag("partitions", &settings.partitions);
    flag("replicas", &settings.replicas);
    for (key, value) in &settings.topic_config {
        flag("config", &format!("{key}={value}"));
    }
    match settings.broker.as_ref().filter(|_| settings.kafka.is_some()) {
        Some(bootstrap) => flag("kafka", bootstrap),
        None => {
            flag("sync", &settings.sync);
            flag("cipher", &settings.cipher.to_lowercase().replace('_', "-"));
        }
    }
    if let Some(file) = &settings.command_config {
        flag("command-config", file);
    }
    flag("acks", &settings.acks);
    match &settings.values {
        Some(file) => flag("values", file),
        None => flag("record-size", &settings.record_size),
    }
    flag("keys", &settings.keys);
    flag("batch-bytes", &settings.batch_bytes);
    flag("linger", &format!("{}ms", settings.linger_ms));
    flag("compression", &settings.compression);
    if let Some(records) = settings.in_flight {
        flag("in-flight", &records);
    }
    if let Some(rate) = settings.rate {
        flag("rate", &rate);
    }
    if let Some(limit) = settings.p99_ms {
        flag("p99", &format!("{limit}ms"));
    }
    if let Some(bytes) = settings.store_max_bytes {
        flag("store-max", &bytes);
    }
    match (settings.duration_seconds, settings.count, settings.scenario) {
        (Some(seconds), ..) => flag("duration", &format!("{seconds}s")),
        (None, Some(count), Scenario::Consume) => flag("prefill", &count),
        (None, Some(count), _) => flag("count", &count),
        (None, None, _) => {}
    }
    let has_prefill_flag = settings.scenario == Scenario::Consume && settings.duration_seconds.is_none();
    if settings.prefill > 0 && !has_prefill_flag {
        flag("prefill", &settings.prefill);
    }
    flag("warm-up", &format!("{}s", settings.warm_up_seconds));
    if settings.page_cache_warm_up_bytes > 0 {
        flag("page-cache-warm-up", &settings.page_cache_warm_up_bytes);
    }
    if let Some(transport) = &settings.transport {
        flag("transport", transport);
    }
    if let Some(mtu) = settings.mtu {
        flag("mtu", &mtu);
    }
    flag("repeat", &settings.repeat);
    flag("seed", &settings.seed);
    let is_cold = settings.broker.is_none() && settings.page_cache_warm_up_bytes == 0;
    let switches = [
        (is_cold, "--no-page-cache-warm-up"),
        (settings.searches_headroom, "--headroom"),
        (settings.verify, "--verify"),
        (settings.broker.is_some() && settings.kafka.is_none(), "--cluster"),
    ];
    words.extend(switches.iter().filter(|(is_on, _)| *is_on).map(|(_, switch)| (*switch).to_owned()));
    words.join(" ")
}

fn describe_prefill(settings: &Settings) -> String {
    match settings.prefill {
        0 => "nothing".to_owned(),
        records => output::counted(records, "record"),
    }
}

/// Returns a scenario's subcommand name.
pub fn scenario_name(scenario: Scenario) -> &'static str {
    match scenario {
        Scenario::Produce => "produce",
        Scenario::Consume => "consume",
        Scenario::EndToEnd => "end-to-end",
        Scenario::Mixed => "mixed",
    }
}

/// Returns the settings that differ between reports, each with one value per report.
pub fn differing(reports: &[Report]) -> Vec<(&'static str, Vec<String>)> {
    let columns: Vec<_> = reports.iter().map(setting_rows).collect();
    differing_rows(&columns)
}

/// Returns the reasons why these reports are hard to compare, if any.
pub fn warnings(reports: &[Report]) -> Vec<String> {
    let columns: Vec<_> = reports.iter().map(|report| machine_rows(&report.machine)).collect();
    let machines: Vec<_> =
        differing_rows(&columns).into_iter().map(|(name, _)| name.to_lowercase()).collect();
    let mut warnings = Vec::new();
    if !machines.is_empty() {
        warnings.push(format!("the machines differ: {}", machines.join(", ")));
    }
    let mut versions: Vec<_> = reports.iter().map(|report| report.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        warnings.push(format!("the versions of Quire differ: {}", versions.join(", ")));
    }
    let mut loads = differing_rows(&Vec::from_iter(reports.iter().map(load_rows)));
    // The record size has a warning of its own.
    loads.retain(|(name, _)| *name != "Record size");
    if !loads.is_empty() {
        let names = Vec::from_iter(loads.iter().map(|(name, _)| name.to_lowercase())).join(", ");
        warnings
            .push(format!("the loads differ ({names}), so a figure is not better or worse for being higher"));
    }
    let sizes = reports.windows(2).any(|pair| pair[0].settings.record_size != pair[1].settings.record_size);
    if sizes {
        warnings.push("the record sizes differ: compare bytes a second, not records a second".to_owned());
    }
    let latencies = || reports.iter().flat_map(|report| &report.runs).flat_map(|run| &run.latencies);
    if latencies().any(|latency| latency.is_corrected) && latencies().any(|latency| !latency.is_corrected) {
        warnings.push(
            "latencies begin at different instants: some when the schedule wanted the record sent, some when it was sent"
                .to_owned(),
        );
    }
    warnings
}

fn differing_rows(columns: &[Vec<Row>]) -> Vec<(&'static str, Vec<String>)> {
    let Some(first) = columns.first() else { return Vec::new() };
    let values = |index: usize| columns.iter().filter_map(move |rows| Some(rows.get(index)?.1.clone()));
    let named = first.iter().enumerate().map(|(index, row)| (row.0, values(index).collect::<Vec<_>>()));
    named.filter(|(_, values)| values.iter().any(|value| *value != values[0])).collect()
}

fn record_size(settings: &Settings) -> String {
    match settings.record_size.parse::<u64>() {
        Ok(size) => format!("{} B", output::thousands(size)),
        Err(_) => format!("{} B, mean {} B", settings.record_size, settings.record_size_mean.round()),
    }
}

fn describe_in_flight(records: u32) -> String {
    output::counted(u64::from(records), "record")
}

/// Describes the default in-flight limit, which is the producer's memory.
fn describe_memory_limit() -> String {
    format!("what {} hold", quantity::memory(limits::PRODUCER_MEMORY_BYTES_DEFAULT as f64))
}

fn describe_run_length(settings: &Settings) -> String {
    match (settings.count, settings.duration_seconds) {
        (Some(count), _) => output::counted(count, "record"),
        (None, Some(seconds)) => quantity::latency(seconds * 1e6),
        (None, None) => "until it was stopped".to_owned(),
    }
}

fn warm_up(settings: &Settings) -> String {
    let load = quantity::latency(settings.warm_up_seconds * 1e6);
    match settings.page_cache_warm_up_bytes {
        0 => format!("{load} of load"),
        bytes => format!("{load} of load, {} of memory made ready", quantity::memory(bytes as f64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{Endpoint, RunningCluster};
    use crate::{BenchCommand, sample};

    #[test]
    fn command_lists_every_setting() {
        let settings = Settings { rate: Some(10_000.0), in_flight: Some(64), ..sample::settings() };
        assert_eq!(
            repro_command(&settings),
            "quire bench produce --producers 1 --partitions 8 --replicas 1 --sync always --cipher aes-128-gcm \
             --acks all --record-size 1024 --keys 0 --batch-bytes 262144 --linger 0.5ms --compression none \
             --in-flight 64 --rate 10000 --duration 3s --warm-up 1s --repeat 5 --seed 7 --no-page-cache-warm-up \
             --verify"
        );
        let consume = Settings {
            scenario: Scenario::Consume,
            duration_seconds: None,
            count: Some(500),
            broker: Some("localhost:9440".to_owned()),
            page_cache_warm_up_bytes: 1 << 30,
            transport: Some("quic".to_owned()),
            ..sample::settings()
        };
        let command = repro_command(&consume);
        assert!(
            command.contains("consume --producers 1 --consumers 0") && command.contains("--prefill 500"),
            "{command}"
        );
        assert!(command.contains("--page-cache-warm-up 1073741824 --transport quic"), "{command}");
        assert!(command.ends_with("--verify --cluster"), "{command}");
    }

    #[test]
    fn command_round_trips_to_the_same_settings() {
        for line in [
            "produce --page-cache-warm-up 1GiB",
            "produce --producers 3 --partitions 7 --sync interval --cipher chacha20-poly1305 --acks leader \
             --record-size 100..2000 --keys 50 --batch-bytes 1MiB --linger 500us -z zstd --in-flight 64 \
             --rate 12345.6 --duration 1500ms --warm-up 0.25 --no-page-cache-warm-up --repeat 5 --seed 9",
            "produce --record-size 100:9,10000:1 --count 12345 --page-cache-warm-up 0 --verify",
            "consume --producers 2 --partitions 8 --consumers 8 --no-page-cache-warm-up",
            "consume --count 500 --mtu 1500 --no-page-cache-warm-up",
            "consume --prefill 500 --duration 2m --no-page-cache-warm-up",
            "end-to-end --rate 10000 --verify --cipher aes-256-gcm --no-page-cache-warm-up",
            "end-to-end --topics 9 --groups 2 --consumers 3 --prefill 50 --config retention.bytes=1 --no-page-cache-warm-up",
            "end-to-end --rate 10 --p99 20ms --headroom --no-page-cache-warm-up",
            "mixed --prefill 3000 --count 2000 --no-page-cache-warm-up",
            "mixed --cluster --replicas 3 --config retention.bytes=1000 --duration 7",
        ] {
            let parsed = parse_settings(&format!("quire bench {line}"));
            assert_eq!(parse_settings(&repro_command(&parsed)), parsed, "{line}");
        }
    }

    fn parse_settings(line: &str) -> Settings {
        let (scenario, args) = match sample::parse(line) {
            BenchCommand::Produce(args) => (Scenario::Produce, args),
            BenchCommand::Consume(args) => (Scenario::Consume, args),
            BenchCommand::EndToEnd(args) => (Scenario::EndToEnd, args),
            BenchCommand::Mixed(args) => (Scenario::Mixed, args),
            other => panic!("{line} is read as {other:?}"),
        };
        let endpoint = Endpoint::Native(Box::new(quire_client::Profile::new("localhost:9440")));
        let cluster =
            args.cluster.then_some(RunningCluster { endpoint, brokers: 3, brokers_down: 0, replicas: 3 });
        let mut plans = args.plans(scenario, cluster.as_ref()).expect(line);
        plans.remove(0).settings
    }

    #[test]
    fn a_doubled_rate_is_another_load_and_not_better() {
        let reports = [1000.0, 2000.0].map(|rate| {
            let mut report = sample::report("T", &[rate; 3]);
            report.settings.rate = Some(rate);
            report
        });
        assert!(warnings(&reports)[0].starts_with("the loads differ (rate)"));

        let produced = crate::figure::Figure::by_key("produced_records_per_second").expect("it is a figure");
        let [a, b] = reports.each_ref().map(|report| produced.values_in(report).expect("it was measured"));
        assert_eq!(produced.compare(&a, &b).verdict.label(), "other load");
    }

    #[test]
    fn command_quotes_values_for_the_shell() {
        let settings = Settings { sync: "always; rm -r '$HOME'".to_owned(), ..sample::settings() };
        let command = repro_command(&settings);
        assert!(command.contains(r"--sync 'always; rm -r '\''$HOME'\'''"), "{command}");
    }

    #[test]
    fn differing_returns_only_changed_settings() {
        let a = sample::report("a", &[1.0]);
        let mut b = a.clone();
        assert!(differing(&[a.clone(), b.clone()]).is_empty());
        b.settings.sync = "interval".to_owned();
        b.settings.rate = Some(2_000.0);
        assert_eq!(
            differing(&[a.clone(), b, a]),
            [
                ("Sync", ["always", "interval", "always"].map(str::to_owned).to_vec()),
                ("Rate", ["flat out", "2k records/s", "flat out"].map(str::to_owned).to_vec()),
            ]
        );
    }

    #[test]
    fn differing_includes_transport_and_path() {
        let a = sample::report("a", &[1.0]);
        let network = Network { transports: vec!["quic".to_owned()], is_loopback: true, mtu: Some(1500) };
        let (b, earlier) =
            (Report { network: Some(network), ..a.clone() }, Report { network: None, ..a.clone() });
        assert_eq!(
            differing(&[a, b, earlier]),
            [
                ("Transport", ["TCP", "QUIC", "not known"].map(str::to_owned).to_vec()),
                (
                    "Path",
                    ["to another machine", "on loopback, MTU 1,500", "not known"].map(str::to_owned).to_vec()
                ),
            ]
        );
    }

    #[test]
    fn warns_of_different_machines_versions_sizes_and_latency_starts() {
        let a = sample::report("a", &[1.0]);
        let mut b = a.clone();
        assert!(warnings(&[a.clone(), b.clone()]).is_empty());
        b.machine.cores = 64;
        b.version = "9.9.9".to_owned();
        b.runs[0].latencies[0].is_corrected = true;
        let warnings = warnings(&[a.clone(), b, a]);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        assert_eq!(warnings[0], "the machines differ: cores in use");
        assert_eq!(warnings[1], "the versions of Quire differ: 0.1.0, 9.9.9");
        assert!(warnings[2].starts_with("latencies begin at different instants"));
        let a = sample::report("a", &[1.0]);
        let mut b = a.clone();
        b.settings.record_size = "65536".to_owned();
        assert_eq!(
            super::warnings(&[a, b]),
            ["the record sizes differ: compare bytes a second, not records a second"]
        );
    }
}
