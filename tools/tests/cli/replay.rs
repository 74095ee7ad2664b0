//! `quire replay`

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Dev, Home, path, sample_file, text, words};

/// Starts a broker with ten records in two partitions: timestamp n s + 7 ms, key n % 2, and a `half` header.
fn dev_with_ten_records() -> Dev {
    let dev = Dev::with_partitions("t", "2");
    for partition in [0, 1] {
        let line = |n: u64| {
            let half = if n < 5 { "first" } else { "second" };
            let at = 1000 * n + 7;
            format!(r#"{{"key":"{}","value":"{n}","timestamp":{at},"headers":{{"half":"{half}"}}}}"#, n % 2)
        };
        let lines: Vec<_> = (0..10).filter(|n| n % 2 == partition).map(line).collect();
        let to = partition.to_string();
        dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson", "--partition", &to], lines.join("\n"));
    }
    dev
}

#[test]
fn replay_merges_partitions_by_timestamp() {
    let dev = Dev::with_partitions("flights", "8");
    dev.home.stdout(&["produce", "flights", "--file", path(&sample_file()), "--input", "ndjson"]);
    let day = ["replay", "flights", "--from", "2013-01-08", "--until", "2013-01-09"];
    let (out, stderr) = dev.home.output(&[&day[..], &["--speed", "86400", "--format", "%T\\n"]].concat(), 0);
    let times: Vec<i64> = out.lines().map(|line| line.parse().expect(line)).collect();
    assert_eq!(times.len(), 908);
    assert!(times.is_sorted());
    assert!(stderr.starts_with("908 records, stopped by --until; 23 h 5"), "{stderr}");
    let everything = dev.home.json(&["replay", "flights", "--flat-out", "--json"]);
    assert_eq!(everything.len(), 11_045);
    assert!(everything.is_sorted_by_key(|record| record["timestamp"].as_i64()));
}

#[test]
fn filters_and_bounds_select_records() {
    let dev = dev_with_ten_records();
    let replay = |flags: &[&str]| {
        let out = dev.home.stdout(&[&["replay", "t", "--flat-out", "--format", "%s "], flags].concat());
        out.trim_end().to_owned()
    };
    assert_eq!(replay(&[]), "0 1 2 3 4 5 6 7 8 9");
    assert_eq!(replay(&["-n", "3"]), "0 1 2");
    assert_eq!(replay(&["--partition", "1"]), "1 3 5 7 9");
    assert_eq!(replay(&["--from", "1970-01-01T00:00:02Z", "--until", "1970-01-01T00:00:06Z"]), "2 3 4 5");
    assert_eq!(replay(&["--from", "-1"]), "8 9");
    assert_eq!(replay(&["--from", "2h ago"]), "");
    assert_eq!(replay(&["--key", "0"]), "0 2 4 6 8");
    assert_eq!(replay(&["--key", "0", "--key", "1", "-n", "2"]), "0 1");
    assert_eq!(replay(&["--header", "half=second", "--key", "1"]), "5 7 9");
    assert_eq!(replay(&["--header", "half=second", "--header", "half=first"]), "");
    let (_, stderr) = dev.home.output(&["replay", "t", "--flat-out", "-n", "2"], 0);
    assert!(stderr.starts_with("2 records, stopped by -n; 1 s in "), "{stderr}");
}

#[test]
fn pace_follows_timestamps_speed_and_max_gap() {
    let dev = Dev::with_partitions("t", "1");
    // A replay that ignores its flag waits an hour for the last record, and times out.
    let lines = [7, 2007, 3_600_007].map(|at| json!({ "value": "v", "timestamp": at }).to_string());
    dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson"], lines.join("\n"));
    for (flags, records, least_ms) in
        [("--flat-out", 3, 0), ("-n 2", 2, 2000), ("--speed 7200", 3, 500), ("--max-gap 150ms", 3, 300)]
    {
        let excess = || {
            let start = Instant::now();
            assert_eq!(dev.home.stdout(&words(&format!("replay t {flags}"))), "v\n".repeat(records));
            start.elapsed().checked_sub(Duration::from_millis(least_ms)).expect(flags)
        };
        // Uses the fastest run, to tolerate a busy machine.
        assert!((0..5).any(|_| excess() < Duration::from_secs(2)), "{flags}");
    }
}

#[test]
fn dry_run_estimates_records_and_duration() {
    let dev = dev_with_ten_records();
    let dry_run = |flags: &[&str]| dev.home.stdout(&[&["replay", "t", "--dry-run"], flags].concat());
    assert_eq!(
        dry_run(&["--speed", "2"]),
        "t   at most 10 records   1970-01-01T00:00:00.007Z to 1970-01-01T00:00:09.007Z, 9 s\n\
         at 2×: about 4.50 s   (from offsets and the ends of partitions; some offsets may have no record)\n"
    );
    assert_eq!(
        dry_run(&["--max-gap", "100ms", "--key", "0"]),
        "t   5 records   1970-01-01T00:00:00.007Z to 1970-01-01T00:00:08.007Z, 8 s\n\
         at 1×: 0.40 s   (every record was read for this)\n"
    );
    assert!(dry_run(&["--flat-out"]).contains("\nflat out: as fast as it can be read and written "));
    assert_eq!(dry_run(&["--from", "end"]), "t   nothing to replay\n");
    assert_eq!(
        serde_json::from_str::<Value>(&dry_run(&["-n", "4", "--json"])).expect("one object"),
        json!({"topic":"t","records":4,"is_exact":true,"first":7,"last":3007,"takes_ms":3000})
    );
    assert_eq!(
        serde_json::from_str::<Value>(&dry_run(&["--flat-out", "--json"])).expect("one object"),
        json!({"topic":"t","records":10,"is_exact":false,"first":7,"last":9007,"takes_ms":null})
    );
}

#[test]
fn records_without_a_key_are_spread_over_all_partitions() {
    const RECORDS: u64 = 12_000;
    let dev = Dev::with_partitions("source", "4");
    dev.create_topic("copy", "4");
    let lines: String = (0..RECORDS).map(|number| format!("{number:0500}\n")).collect();
    dev.home.run_with_stdin(&["produce", "source"], lines);
    dev.home.json(&["replay", "source", "--flat-out", "--into", "copy", "--json"]);
    for name in ["source", "copy"] {
        let described = dev.home.json(&["topic", "describe", name, "--json"]);
        let partitions = described[0]["partitions"].as_array().expect("a list");
        let records = partitions.iter().map(|partition| partition["high_watermark"].as_u64().expect("led"));
        let records: Vec<_> = records.collect();
        assert_eq!(records.iter().sum::<u64>(), RECORDS);
        assert!(records.iter().all(|count| *count > RECORDS / 20), "{name}: {records:?}");
    }
}

#[test]
fn a_copy_chooses_partitions_by_its_partitioner() {
    let dev = Dev::with_partitions("t", "3");
    dev.home.run_with_stdin(&words("produce t --partition 2 -k :"), "123456789:x\nabc:x\n21:x");
    // The CRC-32 of these keys is 0xcbf43926, 0x352441c2 and 0xfd7746b4.
    for (name, expected) in
        [("crc32", ["123456789=5", "21=6", "abc=5"]), ("keep", ["123456789=2", "21=2", "abc=2"])]
    {
        dev.create_topic(name, "7");
        dev.home.stdout(&words(&format!("replay t --flat-out --into {name} --partitioner {name}")));
        let copied = dev.home.stdout(&["consume", name, "--no-follow", "--format", "%k=%p\\n"]);
        let mut copied = Vec::from_iter(copied.lines());
        copied.sort_unstable();
        assert_eq!(copied, expected, "{name}");
    }

    dev.create_topic("small", "2");
    for flag in ["--flat-out", "--dry-run"] {
        let refused =
            dev.home.expect_failure(&words(&format!("replay t {flag} --into small --partitioner keep")), 2);
        assert!(refused.contains("\"small\" has no partition 2"), "{refused}");
    }
}

#[test]
fn replay_into_topic_adds_origin_headers() {
    let dev = dev_with_ten_records();
    dev.create_topic("copy", "1");
    let started = quire::time::now().0;
    let answer = dev.home.json(&["replay", "t", "--flat-out", "--from", "-2", "--into", "copy", "--json"]);
    assert_eq!((answer[0]["records"].clone(), answer[0]["acknowledged"].clone()), (json!(4), json!(4)));
    assert_eq!((answer[0]["first"].clone(), answer[0]["last"].clone()), (json!(6007), json!(9007)));
    let copied = dev.home.json(&["consume", "copy", "--json"]);
    let values: Vec<_> = copied.iter().map(|record| record["value"].as_str().expect("text")).collect();
    assert_eq!(values, ["6", "7", "8", "9"], "in the order of time");
    assert_eq!(copied[1]["key"], "1");
    assert!(
        copied[1]["timestamp"].as_i64().expect("a number") >= started,
        "its own timestamp is that of the replay"
    );
    assert_eq!(
        copied[1]["headers"],
        json!([
            {"key":"half","value":"second"},
            {"key":"quire.replay.topic","value":"t"},
            {"key":"quire.replay.partition","value":"1"},
            {"key":"quire.replay.offset","value":"3"},
            {"key":"quire.replay.timestamp","value":"7007"},
        ])
    );

    let again = dev.home.quire(&["replay", "copy", "--into", "copy", "--flat-out"]).assert().success();
    let stderr = text(&again.get_output().stderr);
    assert!(
        stderr.contains("\"copy\" is replayed into itself: at most the 4 records that it has now\n"),
        "{stderr}"
    );
    assert!(stderr.contains("4 records acknowledged by \"copy\", reached the end; "), "{stderr}");
    assert_eq!(text(&again.get_output().stdout), "");
    assert_eq!(dev.home.json(&["consume", "copy", "--json"]).len(), 8);
}

#[test]
fn a_topic_is_replayed_into_another_cluster() {
    let dev = dev_with_ten_records();
    let (other, _) = Dev::spawn(&dev.home, &["--ephemeral", "--profile", "other"]);
    // Explicit, because the profile written last may be the default.
    let first = ["--profile", "dev"];
    let failure = dev.home.expect_failure(
        &[&["replay", "t", "--into", "t", "--into-profile", "other"], &first[..]].concat(),
        1,
    );
    assert!(failure.contains("no topic \"t\""), "{failure}");
    dev.home.stdout(&["topic", "create", "t", "--profile", "other"]);
    let flat_out = ["replay", "t", "--into", "t", "--into-profile", "other", "--flat-out"];
    let (_, stderr) = dev.home.output(&[&flat_out[..], &first].concat(), 0);
    assert!(stderr.starts_with("10 records acknowledged by \"t\", reached the end"), "{stderr}");
    assert_eq!(dev.home.json(&["consume", "t", "--json", "--profile", "other"]).len(), 10);
    assert_eq!(dev.home.json(&["consume", "t", "--json", "--profile", "dev"]).len(), 10);
    drop(other);
}

#[test]
fn unacknowledged_records_fail_the_replay() {
    let dev = Dev::with_partitions("t", "1");
    dev.home.stdout(&["topic", "create", "small", "--config", "max.message.bytes=1024"]);
    for length in [10, 5000] {
        dev.home.run_with_stdin(&["produce", "t"], "x".repeat(length));
    }
    let failure = dev.home.expect_failure(&["replay", "t", "--into", "small", "--flat-out"], 1);
    assert!(failure.starts_with("error: "), "{failure}");
    assert!(failure.contains("before it, 1 record acknowledged by \"small\", 1 failed\n"), "{failure}");
}

#[test]
fn invalid_arguments_fail_before_replay() {
    let dev = dev_with_ten_records();
    let failure = |args: &[&str], code: i32| dev.home.expect_failure(&[&["replay"], args].concat(), code);
    for speed in ["0", "-1", "nan", "inf", "fast"] {
        let stderr = failure(&["t", "--speed", speed], 2);
        assert!(stderr.contains("a number above 0"), "{stderr}");
    }
    failure(&["t", "--speed", "2", "--flat-out"], 2);
    assert!(failure(&["t", "--header", "half"], 2).contains("carrier=UA"));
    assert!(failure(&["tt"], 1).contains("no topic \"tt\" (UNKNOWN_TOPIC"));
    assert!(failure(&["t", "--into", "tt"], 1).contains("no topic \"tt\" (UNKNOWN_TOPIC"));
    assert!(failure(&["t", "--partition", "7"], 1).contains("has partitions 0 to 1, not 7"));
    failure(&["t", "--into", "t", "--into-profile", "none"], 2);
    let nobody = Home::new();
    nobody.expect_failure(&["replay", "t"], 2);
}

#[test]
fn ctrl_c_ends_a_replay_with_its_count() {
    let dev = dev_with_ten_records();
    let mut replay = dev.home.spawn(&["replay", "t", "--speed", "0.001"]);
    assert_eq!(replay.line(), "0");
    replay.signal(Signal::INT);
    let ended = replay.end();
    assert_eq!(ended.status.code(), Some(130));
    let stderr = text(&ended.stderr);
    assert!(stderr.starts_with("1 record, interrupted; 0 ms in "), "{stderr}");
}

#[test]
fn idle_replay_exits_on_closed_stdout() {
    let dev = dev_with_ten_records();
    let mut replay = dev.home.spawn(&["replay", "t", "--speed", "0.00001"]);
    assert_eq!(replay.line(), "0");
    replay.close_stdout();
    let ended = replay.end();
    assert_eq!((ended.status.code(), text(&ended.stderr)), (Some(0), String::new()));
}

#[test]
fn a_continuation_whose_copies_were_deleted_needs_later_offsets() {
    let dev = Dev::with_partitions("orders", "1");
    let home = &dev.home;
    dev.create_topic("copy", "1");
    home.run_with_stdin(&["produce", "orders"], "a\nb\nc\n");
    let replay = ["replay", "orders", "--flat-out", "--into", "copy", "--skip-copied"];
    home.stdout(&[&replay[..], &["0=0"]].concat());
    home.stdout(&["topic", "trim", "copy", "--before", "2", "--yes"]);

    let error = home.expect_failure(&[&replay[..], &["0=0"]].concat(), 1);
    assert!(error.contains("to accept that: --skip-copied 0=2"), "{error}");
    assert_eq!(home.stdout(&["consume", "copy", "--no-follow"]), "c\n");
    home.stdout(&[&replay[..], &["0=2"]].concat());
    assert_eq!(home.stdout(&["consume", "copy", "--no-follow"]), "c\na\nb\n");
}
