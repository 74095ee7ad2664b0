//! `quire bench`: tiny benchmarks of every kind, whose figures must be consistent.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::{Dev, Home, path, text, words};

const TINY_RUN_FLAGS: &[&str] =
    &["--count", "2000", "--repeat", "1", "--warm-up", "0", "--no-page-cache-warm-up", "--json"];

fn bench(home: &Home, flags: &[&str]) -> Value {
    let (report, faults) = report_and_faults(home, &[flags, TINY_RUN_FLAGS].concat());
    // A busy machine may not keep a schedule.
    assert!(faults.is_empty() || faults == "the rate was missed", "{faults}");
    report
}

/// Returns the only report of a benchmark and its faults, with which the exit code must agree.
fn report_and_faults(home: &Home, flags: &[&str]) -> (Value, String) {
    let ended = home.spawn(&[&["bench"], flags].concat()).end();
    let report: Value =
        serde_json::from_slice(&ended.stdout).unwrap_or_else(|_| panic!("{}", text(&ended.stderr)));
    let faults = report["summary"]["faults"].as_array().expect("a list").iter().filter_map(Value::as_str);
    let faults = Vec::from_iter(faults).join("; ");
    assert_eq!(ended.status.code(), Some(i32::from(!faults.is_empty())), "{faults}");
    (report, faults)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("a number, not {value}"))
}

fn sum(items: &Value, field: &str) -> u64 {
    items.as_array().expect("a list").iter().map(|item| item[field].as_u64().expect(field)).sum()
}

/// Checks that the counts, rates and latencies of a run are consistent.
fn assert_run_consistent(run: &Value) {
    let seconds = number(&run["seconds"]);
    for (flow, in_seconds) in [("produced", "produced_records"), ("consumed", "consumed_records")] {
        let records = run[flow]["records"].as_u64().unwrap_or(0);
        assert_eq!(sum(&run["timeline"], in_seconds), records, "{flow}");
        if records > 0 {
            let rate = number(&run[flow]["records_per_second"]);
            assert!((rate * seconds / records as f64 - 1.0).abs() < 1e-6, "{flow}: {rate}");
        }
    }
    for latency in run["latencies"].as_array().expect("a list") {
        let flow = if latency["kind"] == "acknowledgement" { "produced" } else { "consumed" };
        assert_eq!(latency["count"], run[flow]["records"], "{flow}");
        assert_eq!(Some(sum(&latency["buckets"], "count")), latency["count"].as_u64());
        let order = ["min_us", "p50_us", "p90_us", "p99_us", "p999_us", "p9999_us", "max_us"];
        let values = order.map(|field| number(&latency[field]));
        assert!(values[0] > 0.0 && values.is_sorted(), "{values:?}");
    }
}

fn latency_kinds(run: &Value) -> Vec<&str> {
    let latencies = run["latencies"].as_array().expect("a list").iter();
    latencies.map(|latency| latency["kind"].as_str().expect("a word")).collect()
}

fn assert_nothing_left(home: &Home) {
    let left: Vec<_> =
        fs::read_dir(home.path()).expect("it is there").flatten().map(|e| e.file_name()).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn produce_counts_every_record_once() {
    let home = Home::new();
    let report = bench(&home, &["produce", "--verify"]);
    let run = &report["runs"][0];
    assert_run_consistent(run);
    assert_eq!(run["produced"]["records"], 2000);
    assert_eq!(run["produced"]["bytes"], 2000 * 1024);
    assert_eq!((&run["consumed"], &run["failed"]), (&Value::Null, &0.into()));
    assert_eq!(latency_kinds(run), ["acknowledgement"]);
    assert_eq!(run["verification"]["records"], 2000);
    assert_eq!(run["verification"]["is_clean"], true);
    assert_eq!(report["summary"]["is_clean"], true);
    let syncs = run["syncs"].as_u64().expect("the broker's metrics were read");
    assert!((1..=2000).contains(&syncs), "{syncs}");
    // A batch takes at most one sync. The others create the journal and the first segment, and allocate space.
    let batches = syncs as f64 / number(&run["syncs_per_batch"]);
    assert!((1.0..=2000.0).contains(&batches.round()), "{batches}");
    assert!(syncs as f64 <= batches + 40.0, "{syncs} syncs for {batches} batches");
    assert!(number(&run["broker"]["memory_bytes_max"]) > 0.0);
    assert_eq!(report["settings"]["sync"], "always");
    assert_eq!(report["title"].as_str().map(|title| title.contains("1 KiB records")), Some(true));
    assert_nothing_left(&home);
}

#[test]
fn consume_reads_prefill_in_every_repetition() {
    let home = Home::new();
    let flags = ["bench", "consume", "--partitions", "4", "--consumers", "2", "--verify", "--repeat", "2"];
    let tiny = ["--count", "2000", "--warm-up", "0", "--no-page-cache-warm-up", "--json"];
    let answers = home.json(&[&flags[..], &tiny].concat());
    let runs = answers[0]["runs"].as_array().expect("a list");
    assert_eq!(runs.len(), 2);
    for run in runs {
        assert_run_consistent(run);
        assert_eq!((&run["consumed"]["records"], &run["produced"]), (&2000.into(), &Value::Null));
        assert!(latency_kinds(run).is_empty(), "consume measures no latency");
        assert_eq!(run["verification"]["is_clean"], true);
    }
    assert_nothing_left(&home);
}

#[test]
fn end_to_end_times_every_record_until_its_consumer_has_it() {
    let home = Home::new();
    let report =
        bench(&home, &["end-to-end", "--rate", "4000", "--verify", "--partitions", "2", "--keys", "9"]);
    let run = &report["runs"][0];
    assert_run_consistent(run);
    assert_eq!((&run["produced"]["records"], &run["consumed"]["records"]), (&2000.into(), &2000.into()));
    assert_eq!(latency_kinds(run), ["acknowledgement", "end_to_end"]);
    assert!(
        run["latencies"].as_array().expect("a list").iter().all(|latency| latency["is_corrected"] == true)
    );
    let seconds = number(&run["seconds"]);
    assert!(seconds > 0.49, "2,000 records at 4,000 a second took {seconds} s");
    assert!(run["verification"]["chain_links"].as_u64().is_some_and(|links| links > 0));
    assert_eq!(run["verification"]["is_clean"], true);
    assert_nothing_left(&home);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_low_rate_is_measured_over_its_whole_schedule() {
    let home = Home::new();
    let flags = ["bench", "produce", "--duration", "2s", "--rate", "0.5", "--no-page-cache-warm-up"];
    let ended = home.spawn(&[&flags[..], &["--repeat", "1", "--warm-up", "0", "--json"]].concat()).end();

    let report: Value = serde_json::from_slice(&ended.stdout).expect("a report");
    let produced = &report["runs"][0]["produced"];
    assert_eq!(produced["records"], 1);
    assert!(number(&produced["records_per_second"]) <= 0.5, "{produced}");
}

#[test]
fn compression_of_a_users_values_is_measured() {
    let home = Home::new();
    let values = home.file("values", format!("{}\n", "a".repeat(1000)));
    let report = bench(&home, &["produce", "--compression", "lz4", "--values", path(&values)]);
    let compressed = number(&report["runs"][0]["compressed_bytes_per_record"]);
    assert!((1.0..500.0).contains(&compressed), "{compressed}");
}

#[test]
fn mixed_produces_while_reading_prefill() {
    let report = bench(&Home::new(), &["mixed", "--prefill", "3000", "--verify", "--record-size", "100"]);
    let run = &report["runs"][0];
    assert_run_consistent(run);
    assert_eq!(run["produced"]["records"], 2000);
    assert_eq!(run["verification"]["records"], 5000);
    assert_eq!(report["settings"]["prefill"], 3000);
    assert_eq!(latency_kinds(run), ["acknowledgement"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn every_group_reads_every_record_of_many_topics() {
    let layout = ["--topics", "5", "--partitions", "2", "--producers", "2", "--keys", "99"];
    let flags = ["end-to-end", "--groups", "2", "--consumers", "3", "--verify"];
    let report = bench(&Home::new(), &[&flags[..], &layout].concat());
    let run = &report["runs"][0];
    assert_eq!((&run["produced"]["records"], &run["consumed"]["records"]), (&2000.into(), &4000.into()));
    assert_eq!(
        (&run["verification"]["records"], &run["verification"]["is_clean"]),
        (&2000.into(), &true.into())
    );
    assert!(number(&run["disks"][0]["syncs_per_second"]) > 0.0, "{run}");
    assert!(
        report["title"].to_string().contains("3 consumers, in each of 2 groups, 5 topics of 2 partitions")
    );
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn consumers_share_out_topics_and_skip_the_records_that_fill_the_retention() {
    let flags = ["end-to-end", "--topics", "3", "--consumers", "2", "--prefill", "500"];
    let report = bench(&Home::new(), &[&flags[..], &["--config", "retention.bytes=1000000000"]].concat());
    let run = &report["runs"][0];
    assert_eq!((&report["settings"]["prefill"], &run["consumed"]["records"]), (&500.into(), &2000.into()));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn several_producers_keys_sizes_and_a_compression_are_all_checked() {
    for cipher in ["aes-256-gcm", "chacha20-poly1305"] {
        let flags =
            ["produce", "--producers", "3", "--partitions", "4", "--keys", "50", "--record-size", "24..3000"];
        let more =
            ["--compression", "lz4", "--linger", "1ms", "--sync", "interval", "--verify", "--cipher", cipher];
        let report = bench(&Home::new(), &[&flags[..], &more].concat());
        let run = &report["runs"][0];
        assert_run_consistent(run);
        assert_eq!(run["produced"]["records"], 2000);
        assert_eq!(run["verification"]["is_clean"], true, "{run}");
        assert_eq!(report["settings"]["cipher"], cipher.to_uppercase().replace('-', "_"));
    }
}

#[test]
#[ignore = "slow"]
fn a_matrix_is_a_report_for_each_combination_and_one_table() {
    let flags = ["bench", "produce", "--matrix", "--sync", "always,interval", "--record-size", "100,1KiB"];
    let tiny = ["--count", "200", "--repeat", "1", "--warm-up", "0", "--no-page-cache-warm-up"];
    let home = Home::new();
    let reports = home.json(&[&flags[..], &tiny, &["--json"]].concat());
    let of = |report: &Value| {
        let settings = &report["settings"];
        format!(
            "{} {}",
            settings["sync"].as_str().expect("a word"),
            settings["record_size"].as_str().expect("a size")
        )
    };
    let combinations: Vec<_> = reports.iter().map(of).collect();
    assert_eq!(combinations, ["always 100", "always 1024", "interval 100", "interval 1024"]);
    let table = home.stdout(&[&flags[..], &tiny].concat());
    let [_, rows @ .., network, loopback, remark] = &*table.lines().collect::<Vec<_>>() else {
        panic!("{table}")
    };
    assert_eq!(rows.len(), 4, "{table}");
    assert!(rows.iter().all(|line| line.contains("AES-128-GCM")), "{table}");
    assert!(network.starts_with("network: ") && loopback.starts_with("loopback: "), "{table}");
    assert!(remark.starts_with("flat out: "), "{table}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn matrix_continues_after_failed_combination() {
    let dev = Dev::start();
    let page = dev.home.path().join("page.html");
    // One broker cannot hold three replicas.
    let flags = ["bench", "produce", "--cluster", "--matrix", "--replicas", "3,1", "--count", "200"];
    let more = ["--repeat", "1", "--warm-up", "0", "--report", path(&page)];
    let (out, err) = dev.home.output(&[&flags[..], &more].concat(), 1);
    let rows: Vec<_> = out.lines().skip(1).take(2).collect();
    assert!(rows[0].contains(" 1 KiB  ") && !rows[0].contains('!'), "what was measured: {out}");
    assert!(rows[1].contains("! not measured: ") && rows[1].contains("INVALID_REPLICA_COUNT"), "{out}");
    assert!(err.contains("error: "), "{err}");
    assert!(fs::read_to_string(&page).expect("it was written").contains("<strong>Not measured</strong>"));
    assert_eq!(dev.home.stdout(&["topic", "list"]), "");
}

#[test]
#[ignore = "slow"]
fn three_replicas_are_measured_on_a_cluster_of_three_brokers() {
    let home = Home::new();
    let report = bench(&home, &["produce", "--replicas", "3", "--partitions", "3", "--verify"]);
    let run = &report["runs"][0];
    assert_run_consistent(run);
    assert!(report["title"].as_str().expect("a title").contains(", 3 replicas, "), "{report}");
    assert_eq!(run["in_sync_replicas_min"], 3);
    // All three brokers sync acknowledged records.
    assert!(run["syncs"].as_u64() > Some(2), "{run}");
    assert!(number(&run["broker"]["cpu_seconds"]) > 0.0, "{run}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn prints_progress_table_and_html_report() {
    let home = Home::new();
    let page = home.path().join("page.html");
    let flags = ["bench", "produce", "--count", "500", "--repeat", "2", "--warm-up", "0"];
    let more = ["--page-cache-warm-up", "1MiB", "--report", path(&page)];
    let (out, err) = home.output(&[&flags[..], &more].concat(), 0);
    assert!(out.starts_with("produce: 1 producer, 1 partition, 1 KiB records, sync always"), "{out}");
    for row in ["produced", "acknowledged p50", "CPU, client", "CPU, broker", "memory, broker", "syncs"] {
        assert!(out.contains(&format!("\n {row} ")), "{row}: {out}");
    }
    assert!(
        out.contains("\nnetwork: ") && out.contains(" on loopback") && out.contains("\nloopback: "),
        "{out}"
    );
    assert!(err.contains("\n  1/2  produced ") && err.contains("\n  2/2  produced "), "{err}");
    assert_eq!(err.contains("not optimized"), cfg!(debug_assertions), "{err}");
    let compared = home.json(&["bench", "compare", path(&page), "--json"]);
    assert_eq!(compared[0]["reports"][0]["repetitions"], 2);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_running_broker_is_loaded_and_left_as_it_was() {
    let dev = Dev::start();
    let admin = dev.ready["admin"].as_str().expect("it has one").to_owned();
    let report = bench(&dev.home, &["produce", "--cluster", "--admin", &admin, "--verify"]);
    let run = &report["runs"][0];
    assert_run_consistent(run);
    assert_eq!(report["settings"]["broker"], dev.ready["address"]);
    assert_eq!(report["machine"]["is_shared"], true);
    assert!(number(&run["broker"]["memory_bytes_max"]) > 0.0 && run["syncs"].as_u64() > Some(0), "{run}");
    assert_eq!(dev.home.stdout(&["topic", "list"]), "");
    let flags = ["bench", "produce", "--cluster", "--count", "100", "--repeat", "1", "--warm-up", "0"];
    let (out, notes) = dev.home.output(&[&flags[..], &["--page-cache-warm-up", "1MiB"]].concat(), 0);
    assert!(notes.contains("--page-cache-warm-up has no effect"), "{notes}");
    assert!(
        out.contains("are not known: name it with --admin URL\none repetition: no spread is known\n"),
        "{out}"
    );
}

#[test]
fn conflicting_flags_are_rejected_with_hint() {
    let home = Home::new();
    for (flags, hint) in [
        (&["consume", "--consumers", "2"][..], "--partitions 2"),
        (&["produce", "--consumers", "2"], "quire bench end-to-end"),
        (&["consume", "--count", "5", "--prefill", "9"], "--duration"),
        (&["produce", "--acks", "none", "--verify"], "--acks leader"),
        (&["consume", "--acks", "none"], "--acks leader"),
        (&["produce", "--sync", "always,interval"], "add --matrix"),
        (&["produce", "--cluster", "--mtu", "1500"], "leave out --mtu"),
        (&["produce", "--profile", "dev"], "add --cluster"),
        (&["produce", "--verify", "--record-size", "10"], "--record-size 24 or more"),
        (&["consume", "--groups", "2"], "quire bench end-to-end"),
        (&["produce", "--prefill", "9"], "retention.bytes"),
        (&["consume", "--rate", "5"], "quire bench mixed"),
        (&["produce", "--record-size", "many"], "write 100, 64KiB or 2GB"),
        (&["produce", "--linger", "5"], "5ms"),
        (&["consume", "--p99", "5ms"], "quire bench end-to-end"),
        (&["produce", "--p99", "5ms", "--headroom"], "--rate"),
        (&["produce", "--kafka", "localhost"], "HOST:PORT"),
        (&["produce", "--kafka", "localhost:1", "--profile", "dev"], "--command-config"),
    ] {
        let failure = home.expect_failure(&[&["bench"], flags].concat(), 2);
        assert!(failure.contains(hint), "{flags:?}: {failure}");
    }
    assert_nothing_left(&home);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn own_brokers_are_loaded_over_the_chosen_transport() {
    for transport in ["quic", "tcp"] {
        let report = bench(&Home::new(), &["end-to-end", "--transport", transport]);
        assert_eq!(report["settings"]["transport"], transport);
        assert_eq!(report["network"]["transports"], Value::from([transport]));
        assert_eq!(report["network"]["is_loopback"], true);
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs network namespaces"]
fn mtu_applies_in_a_namespace() {
    let home = Home::new();
    let report = bench(&home, &["produce", "--mtu", "1400", "--verify"]);
    assert_eq!((&report["settings"]["mtu"], &report["network"]["mtu"]), (&1400.into(), &1400.into()));
    assert_eq!(report["summary"]["is_clean"], true);
    assert_nothing_left(&home);
}

#[test]
#[cfg(target_os = "linux")]
fn mtu_without_a_namespace_fails_and_names_what_it_needs() {
    let home = Home::new();
    std::os::unix::fs::symlink("/bin/false", home.path().join("unshare")).expect("a link");
    let ran = home.quire(&["bench", "produce", "--mtu", "1500"]).env("PATH", home.path()).assert().code(1);
    let failure = text(&ran.get_output().stderr);
    assert!(failure.contains("cannot create a network namespace for --mtu: unshare: "), "{failure}");
    assert!(failure.contains("util-linux"), "{failure}");
}

#[test]
fn missing_data_folder_is_reported() {
    let failure = Home::new().expect_failure(&["bench", "produce", "--data", "/nowhere/at/all"], 1);
    assert!(failure.contains("/nowhere/at/all") && failure.contains("--data DIR"), "{failure}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn ctrl_c_stops_benchmark_and_cleans_up() {
    let home = Home::new();
    let flags = ["bench", "produce", "--duration", "60s", "--rate", "100", "--no-page-cache-warm-up"];
    let mut running =
        home.spawn(&[&flags[..], &["--repeat", "1", "--warm-up", "0", "--data", path(home.path())]].concat());
    assert!(running.error_line().starts_with("produce: "), "the title comes first");
    assert!(has_data(home.path()), "its broker runs");
    running.signal(Signal::INT);
    assert_eq!(running.end().status.code(), Some(130));
    assert_nothing_left(&home);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn interrupted_matrix_prints_partial_results() {
    let home = Home::new();
    let flags =
        ["bench", "produce", "--matrix", "--sync", "interval,always", "--rate", "100", "--warm-up", "0"];
    let mut running =
        home.spawn(&[&flags[..], &["--duration", "1s", "--repeat", "1", "--no-page-cache-warm-up"]].concat());
    assert!(running.error_line().contains("sync interval"), "the first title");
    assert!(running.error_line().starts_with("  1/1  produced"), "its one repetition");
    assert!(running.error_line().contains("sync always"), "the second title");
    running.signal(Signal::INT);
    let ended = running.end();
    assert_eq!(ended.status.code(), Some(130));
    let out = text(&ended.stdout);
    assert_eq!((out.matches(" interval ").count(), out.matches(" always ").count()), (1, 0), "{out}");
    assert_nothing_left(&home);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn broker_exits_when_benchmark_is_killed() {
    let home = Home::new();
    let flags = ["bench", "produce", "--duration", "60s", "--rate", "100", "--no-page-cache-warm-up"];
    let mut running = home.spawn(&[&flags[..], &["--repeat", "1", "--warm-up", "0"]].concat());
    assert!(running.error_line().starts_with("produce: "), "the title comes first");
    running.signal(Signal::KILL);
    // The broker keeps the output pipe open until it has removed its data.
    running.end();
    assert_nothing_left(&home);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn every_scenario_runs_over_kafkas_protocol() {
    let dev = Dev::start();
    let values = dev.home.file("values", "{\"order\":1}\r\n{\"order\":22}\r\n");
    let kafka = ["--kafka", dev.ready["kafka"].as_str().expect("it has a listener"), "--verify"];
    for (flags, produced, consumed) in [
        (
            words("produce --producers 3 --keys 9 --partitions 4 --compression zstd --batch-bytes 4KiB"),
            Some(2000),
            None,
        ),
        (words("consume --topics 2 --consumers 2 --acks leader"), None, Some(2000)),
        (
            [words("end-to-end --partitions 3 --linger 2ms --values"), vec![path(&values)]].concat(),
            Some(2000),
            Some(2000),
        ),
    ] {
        let report = bench(&dev.home, &[&flags[..], &kafka].concat());
        let run = &report["runs"][0];
        assert_eq!(
            (run["produced"]["records"].as_u64(), run["consumed"]["records"].as_u64()),
            (produced, consumed),
            "{flags:?}"
        );
        assert_eq!(
            (&run["verification"]["records"], &run["verification"]["is_clean"]),
            (&2000.into(), &true.into())
        );
        assert_eq!(run["compressed_bytes_per_record"].is_number(), flags.contains(&"zstd"), "{flags:?}");
        assert!(
            report["title"].to_string().contains("1 Quire broker over Kafka's protocol"),
            "{}",
            report["title"]
        );
    }
    assert_eq!(dev.home.stdout(&["topic", "list"]), "");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn refused_records_fail_the_run_even_in_the_warm_up() {
    let dev = Dev::start();
    let profile = dev.home.path().join("loader.toml");
    dev.home.stdout(
        &[
            &words("user create loader --may manage:quire-bench --may consume:quire-bench --out")[..],
            &[path(&profile)],
        ]
        .concat(),
    );

    let flags = words("end-to-end --cluster --duration 1s --repeat 1 --verify --json --profile");
    let (report, faults) = report_and_faults(&dev.home, &[&flags[..], &[path(&profile)]].concat());
    assert!(faults.contains(" failed; a repetition had no record acknowledged"), "{faults}");
    assert_eq!(report["summary"]["is_clean"], false);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_run_that_a_quota_holds_back_ends_fails_and_names_the_quota() {
    let dev = Dev::start();
    dev.home.stdout(&["quota", "set", "--client-id", "quire bench", "--produce", "64KiB"]);
    let flags = words(
        "produce --cluster --rate 2000 --batch-bytes 16KiB --duration 1s --warm-up 0 --repeat 1 --json",
    );
    let (report, faults) = report_and_faults(&dev.home, &flags);

    let run = &report["runs"][0];
    assert!(
        faults.ends_with("the rate was missed") && run["unfinished"].as_u64() > Some(0),
        "{faults}: {run}"
    );
    assert!(
        number(&run["latencies"][0]["p50_us"]) > 2e6,
        "records that are still on their way have waited longest: {run}"
    );
    assert!(run["throttled_by"].to_string().contains("the produce quota of 64"), "{run}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_run_ends_when_it_has_written_what_it_may() {
    let flags = words(
        "produce --store-max 1184000 --duration 1h --warm-up 0 --repeat 1 --no-page-cache-warm-up --json",
    );
    let (report, faults) = report_and_faults(&Home::new(), &flags);
    let run = &report["runs"][0];
    assert_eq!(
        (&run["produced"]["records"], &run["is_cut_short"], &*faults),
        (&1000.into(), &true.into(), "")
    );
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_search_says_that_a_limit_cannot_be_kept() {
    let home = Home::new();
    let page = home.path().join("page.html");
    let flags = words(
        "produce --p99 0ms --rate 50 --duration 200ms --warm-up 0 --repeat 1 --no-page-cache-warm-up --json --report",
    );
    let (report, faults) = report_and_faults(&home, &[&flags[..], &[path(&page)]].concat());

    assert_eq!(faults, "the load is not carried within the limit");
    assert_eq!(
        (&report["search"]["is_carried"], &report["search"]["highest_rate"]),
        (&false.into(), &Value::Null)
    );
    assert_eq!(report["search"]["flat_out_rate"], Value::Null, "no other load was sent");
    assert!(fs::read_to_string(&page).expect("it was written").contains("Latency against rate"));
    assert!(
        home.stdout(&["bench", "compare", path(&page)])
            .contains("no: the cluster does not carry 50 records/s")
    );
}

fn has_data(home: &Path) -> bool {
    fs::read_dir(home).expect("it is there").next().is_some()
}
