//! `quire produce` and `quire consume`

use std::collections::HashMap;
use std::io::Write;

use serde_json::{Value, json};

use crate::support::{Dev, error_text, path, sample_file, text, words};

#[test]
fn keyed_lines_round_trip() {
    let dev = Dev::with_partitions("users", "1");
    let acknowledged =
        dev.home.run_with_stdin(&["produce", "users", "--key-separator", ":"], "ann:1:2\nbob:\n");
    assert!(acknowledged.starts_with("users   2 records acknowledged   "), "{acknowledged}");
    assert!(acknowledged.contains("    0        2  0 to 1   1 replica\n"), "{acknowledged}");
    let consumed = dev.home.stdout(&["consume", "users", "--format", r"%t %p:%o [%k] [%s] %%\n"]);
    assert_eq!(consumed, "users 0:0 [ann] [1:2] %\nusers 0:1 [bob] [] %\n");
}

#[test]
fn ndjson_keeps_the_text_the_time_and_the_headers_of_each_record() {
    let dev = Dev::with_partitions("events", "1");
    let lines = concat!(
        r#"{"key":"k","value":{"b": 1.50, "a":[ ]},"timestamp":5,"headers":{"trace":"x"}}"#,
        "\n\n",
        r#"{"value":null,"timestamp":"1970-01-01T00:00:01Z"}"#,
        "\n",
        r#"{"key_base64":"//4=","value":"plain \"text\""}"#,
    );
    let acknowledged = dev.home.run_with_stdin(&["produce", "events", "--input", "ndjson", "--json"], lines);
    assert_eq!(
        serde_json::from_str::<Value>(&acknowledged).expect("one object"),
        json!({"topic":"events","partition":0,"records":3,"base_offset":0,"last_offset":2,"replicas_on_disk":1})
    );
    let records = dev.home.json(&["consume", "events", "--json"]);
    assert_eq!(
        records[0],
        json!({"topic":"events","partition":0,"offset":0,"timestamp":5,"key":"k","value":"{\"b\": 1.50, \"a\":[ ]}",
               "headers":[{"key":"trace","value":"x"}]})
    );
    assert_eq!(records[1]["value"], Value::Null);
    assert_eq!(records[1]["timestamp"], 1000);
    assert_eq!(records[2]["key_base64"], "//4=");
    assert_eq!(records[2]["value"], "plain \"text\"");
    let parsed = dev.home.stdout(&["consume", "events", "--json", "--parse-json", "-n", "1"]);
    assert!(parsed.contains(r#""value":{"b": 1.50, "a":[ ]}"#), "{parsed}");

    dev.create_topic("copy", "1");
    let written = dev.home.stdout(&["consume", "events", "--json"]);
    dev.home.run_with_stdin(&["produce", "copy", "--input", "ndjson"], written);
    let mut copied = dev.home.json(&["consume", "copy", "--json"]);
    copied.iter_mut().for_each(|record| record["topic"] = json!("events"));
    assert_eq!(copied, records, "what consume writes, produce reads");
}

#[test]
fn files_are_read_plain_gzip_and_zstd() {
    let dev = Dev::with_partitions("t", "1");
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"two\n").expect("memory takes it");
    let files = [
        dev.home.file("a.txt", "one\n"),
        dev.home.file("b.gz", gzip.finish().expect("memory takes it")),
        dev.home.file("c.zst", zstd::encode_all(&b"three\n"[..], 1).expect("memory takes it")),
    ];
    for (file, compression) in files.iter().zip(["none", "zstd", "lz4"]) {
        dev.home.stdout(&["produce", "t", "--file", path(file), "--compression", compression]);
    }
    assert_eq!(dev.home.stdout(&["consume", "t"]), "one\ntwo\nthree\n");
}

#[test]
fn from_and_until_select_records() {
    let dev = Dev::with_partitions("t", "2");
    for (partition, first) in [("0", 0), ("1", 10)] {
        let lines: String = (first..first + 5)
            .map(|n| format!("{{\"value\":\"{n}\",\"timestamp\":\"2013-01-0{}\"}}\n", n % 10 + 1))
            .collect();
        dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson", "--partition", partition], lines);
    }
    let read = |flags: &[&str]| {
        let out = dev.home.stdout(&[&["consume", "t", "--format", "%s "], flags].concat());
        out.trim_end().to_owned()
    };
    assert_eq!(read(&["-p", "0"]), "0 1 2 3 4");
    assert_eq!(read(&["-p", "1", "--from", "3"]), "13 14");
    assert_eq!(read(&["-p", "1", "--from", "-2"]), "13 14");
    assert_eq!(read(&["-p", "0", "--from", "1", "--until", "3"]), "1 2");
    assert_eq!(read(&["-p", "0", "--from", "2013-01-04"]), "3 4");
    assert_eq!(read(&["-p", "0", "--until", "2013-01-02T12:00Z"]), "0 1");
    assert_eq!(
        read(&["--merge-by-time", "--from", "2013-01-02", "--until", "2013-01-04"]).len(),
        "1 11 2 12".len()
    );
    assert_eq!(read(&["-p", "0", "--from", "end"]), "");
    assert_eq!(read(&["--from", "1h"]), "", "all of it is older than an hour");
    assert_eq!(read(&["-p", "1", "-n", "2"]), "10 11");
    let stopped = dev.home.quire(&["consume", "t", "-n", "2"]).assert().success();
    assert_eq!(error_text(stopped.get_output()), "2 records, stopped by -n\n");
}

#[test]
fn the_sample_adds_up_and_every_aircraft_keeps_its_order() {
    let dev = Dev::with_partitions("flights", "8");
    let acknowledged =
        dev.home.json(&["produce", "flights", "--file", path(&sample_file()), "--input", "ndjson", "--json"]);
    let produced: u64 = acknowledged.iter().filter_map(|partition| partition["records"].as_u64()).sum();
    assert_eq!((acknowledged.len(), produced), (8, 11_045));
    assert!(acknowledged.iter().all(|partition| partition["replicas_on_disk"] == 1));

    let consumed =
        dev.home.stdout(&["consume", "flights", "--from", "beginning", "--until", "end", "--json"]);
    let tally = crate::year::tally(consumed.lines());
    assert_eq!((tally.events, tally.delay_min), (11_045, 72_532));
    assert_eq!(tally.keys, crate::year::events_by_key(&sample_file()));
}

#[test]
fn records_spread_by_key_and_keys_stay_together() {
    let dev = Dev::with_partitions("t", "4");
    let lines: String = (0..100).map(|n| format!("key{}:{n}\n", n % 10)).collect();
    dev.home.run_with_stdin(&["produce", "t", "-k", ":"], lines);
    let mut homes: HashMap<Value, Value> = HashMap::new();
    for record in dev.home.json(&["consume", "t", "--json"]) {
        let home = homes.entry(record["key"].clone()).or_insert_with(|| record["partition"].clone());
        assert_eq!(*home, record["partition"]);
    }
    assert_eq!(homes.len(), 10);
}

#[test]
fn consume_exits_quietly_on_closed_stdout() {
    let dev = Dev::with_partitions("t", "1");
    dev.home.run_with_stdin(&["produce", "t"], ("x".repeat(100) + "\n").repeat(20_000));
    let mut consume = dev.home.spawn(&["consume", "t"]);
    assert_eq!(consume.line(), "x".repeat(100));
    consume.close_stdout();
    let ended = consume.end();
    assert_eq!((ended.status.code(), text(&ended.stderr)), (Some(0), String::new()));
}

#[test]
fn produce_sends_lines_before_stdin_closes() {
    let dev = Dev::with_partitions("t", "1");
    let mut produce = dev.home.spawn(&["produce", "t"]);
    produce.write(b"first\n");
    let mut consume = dev.home.spawn(&["consume", "t", "--follow"]);
    assert_eq!(consume.line(), "first", "although more may come");
    produce.write(b"second\n");
    assert_eq!(consume.line(), "second");
}

#[test]
fn one_record_is_produced_from_the_command_line() {
    let dev = Dev::with_partitions("users", "1");
    let flags = ["--key", "ann", "--header", "source=sign=up", "-H", "a="];
    let produced = dev.home.stdout(&[&["produce", "users", "{\"name\": \"Ann\"}"], &flags[..]].concat());
    assert!(produced.starts_with("users   1 record acknowledged"), "{produced}");
    let record = &dev.home.json(&["consume", "users", "--json"])[0];
    assert_eq!((&record["key"], &record["value"]), (&json!("ann"), &json!("{\"name\": \"Ann\"}")));
    let headers = json!([{"key":"source","value":"sign=up"},{"key":"a","value":""}]);
    assert_eq!(record["headers"], headers);
    // `--key` applies to every line, and '-' means stdin.
    dev.home.run_with_stdin(&["produce", "users", "-", "--key", "bob"], "1\n2\n");
    let read = dev.home.stdout(&["consume", "users", "--key", "bob", "--format", "%k=%s "]);
    assert_eq!(read, "bob=1 bob=2 ");
    assert_eq!(dev.home.stdout(&["consume", "users", "-H", "source=sign=up", "--format", "%k"]), "ann");
    let refused = dev.home.expect_failure(&["produce", "users", "x", "--file", "y"], 2);
    assert!(refused.contains("--file"), "{refused}");
}

#[test]
fn an_empty_input_is_no_failure_and_a_carriage_return_can_be_kept() {
    let dev = Dev::with_partitions("t", "1");
    let empty = dev.home.quire(&["produce", "t"]).write_stdin("").assert().success();
    assert_eq!(error_text(empty.get_output()), "no records in the input\n");
    dev.home.run_with_stdin(&["produce", "t"], "a\r\n");
    dev.home.run_with_stdin(&["produce", "t", "--keep-cr"], "b\r\n");
    assert_eq!(dev.home.stdout(&["consume", "t", "--format", "[%s]"]), "[a][b\r]");
}

#[test]
fn a_tombstone_has_a_key_and_no_value() {
    let dev = Dev::with_partitions("t", "1");
    dev.home.run_with_stdin(&words("produce t --key ann --tombstone"), "this input is not read\n");
    for flags in
        ["--tombstone", "v --key ann --tombstone", "-k = --tombstone", "--key ann --tombstone -i ndjson"]
    {
        dev.home.expect_failure(&words(&format!("produce t {flags}")), 2);
    }

    let records = dev.home.json(&words("consume t --json"));
    assert!(records.len() == 1 && records[0]["key"] == "ann" && records[0]["value"].is_null(), "{records:?}");
}
