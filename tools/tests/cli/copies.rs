//! A copy has all records, with their bytes.

use std::time::{Duration, Instant};

use quire_client::{Client, Profile, Record, Timestamp};
use serde_json::Value;

use crate::dev_console::Browser;
use crate::downloads::download_from;
use crate::support::{Dev, numbered, words};

fn stored_bytes(dev: &Dev, topic: &str) -> u64 {
    let topics = dev.home.json(&words("topic list --json"));
    topics.iter().find(|it| it["name"] == topic).and_then(|it| it["size_bytes"].as_u64()).expect("a size")
}

#[test]
fn a_copy_keeps_the_compression_and_has_room_for_the_largest_record() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create packed packed-copy --partitions 1"));
    let line = "in stock, ".repeat(200_000) + "\n";
    dev.home.run_with_stdin(&words("produce packed -z zstd"), line.clone());
    dev.home.stdout(&words("replay packed --flat-out --into packed-copy"));
    assert!(dev.home.stdout(&words("consume packed-copy")) == line);
    assert!(stored_bytes(&dev, "packed-copy") < 100_000);

    dev.home.stdout(&words("topic create full full-copy --partitions 1 --config max.message.bytes=10000"));
    let line = "x".repeat(9900) + "\n";
    dev.home.run_with_stdin(&words("produce full"), line.clone());
    dev.home.stdout(&words("replay full --flat-out --into full-copy"));
    assert!(dev.home.stdout(&words("consume full-copy")) == line);
}

#[test]
fn a_copy_can_keep_its_timestamps_and_a_rate() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t copy --partitions 1"));
    let lines = (0..21).map(|day| {
        format!("{{\"value\":\"{day}\",\"timestamp\":{}}}\n", 1_371_081_600_000i64 + day * 86_400_000)
    });
    dev.home.run_with_stdin(&words("produce t -i ndjson"), String::from_iter(lines));

    let start = Instant::now();
    dev.home.stdout(&words("replay t --rate 40 --into copy --keep-timestamps"));
    assert!(start.elapsed() >= Duration::from_millis(500));
    assert_eq!(dev.home.stdout(&words("consume copy --from 2013-06-15 --until 2013-06-18")), numbered(2..5));

    dev.home.stdout(&words("replay t --flat-out --into copy --keep-timestamps --skip-copied 2h"));
    assert_eq!(dev.home.stdout(&words("consume copy")), numbered(0..21));
    dev.home.stdout(&words("topic create stamped --config message.timestamp.type=LogAppendTime"));
    dev.home.expect_failure(&words("replay t --flat-out --into stamped --keep-timestamps"), 2);
}

#[test]
fn copies_of_an_earlier_topic_with_the_same_name_hide_no_record() {
    let dev = Dev::with_partitions("copy", "1");
    for numbers in [0..3, 3..6] {
        dev.create_topic("t", "1");
        dev.home.run_with_stdin(&words("produce t"), numbered(numbers));
        dev.home.stdout(&words("replay t --flat-out --into copy --skip-copied 0=0"));
        dev.home.stdout(&words("topic delete t --purge --yes"));
    }
    assert_eq!(dev.home.stdout(&words("consume copy")), numbered(0..6));
}

#[test]
fn the_replay_after_an_undeletion_keeps_newer_values() {
    check_replay_after_undeletion("cleanup.policy=compact", 0);
    // A key index keeps each key's history, which now lacks a record.
    check_replay_after_undeletion("key.index.enable=true", 1);
}

fn check_replay_after_undeletion(setting: &str, exit_code: i32) {
    let dev = Dev::start();
    let create = || dev.home.stdout(&["topic", "create", "t", "--partitions", "1", "--config", setting]);
    let send = |lines: &str| dev.home.run_with_stdin(&words("produce t --key-separator ="), lines);
    create();
    send("tea=1\n");
    dev.home.stdout(&words("topic delete t --yes"));
    create();
    send("tea=2\nrum=5\n");
    let report = dev.home.output(&words("topic undelete t --set-aside --yes"), 0).1;
    send("tea=3\n");

    let advice = report.lines().find_map(|line| line.trim().strip_prefix("quire replay ")).expect(&report);
    for _ in 0..2 {
        dev.home.output(&words(&format!("replay {advice}")), exit_code);
        assert_eq!(dev.home.stdout(&words("consume t --format %k=%s,")), "tea=1,tea=3,rum=5,");
    }
}

#[test]
fn every_ndjson_output_loads_with_the_same_bytes() {
    let values: [&[u8]; 12] = [
        b"",
        b"text",
        b"\xff\x00",
        b"null",
        b"\"quoted\"",
        b"1.50",
        b"{\"a\": [1,  2]}",
        b"{\n\"a\":1}",
        b" {}",
        b"{} ",
        b"{\"a\":\"line\nbreak\"}",
        b"{\"a\":1,\"a\":2}",
    ];
    let mut records = Vec::new();
    for value in values {
        for key in [None, Some(&b""[..]), Some(b"k"), Some(b"\xff")] {
            let mut record = Record::new("", value).with_timestamp(Timestamp(1_371_081_600_000));
            record.key = key.map(Into::into);
            records.push(
                record.clone().with_header("h", value).with_header("h", "twice").with_timestamp(Timestamp(0)),
            );
            records.push(Record { value: None, ..record.clone() });
            records.push(record);
        }
    }
    let dev = Dev::with_partitions("t", "1");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let profile = Profile::load_file(&dev.home.path().join("config/quire/profiles/dev.toml"));
        let producer =
            Client::connect_with(profile.expect("it exists")).await.expect("it connects").producer().build();
        for record in records {
            drop(producer.enqueue("t", record).await.expect("it is enqueued"));
        }
        producer.close().await.expect("it is acknowledged");
    });
    let contents = |topic: &str| {
        let mut records = dev.home.json(&["consume", topic, "--json"]);
        records.iter_mut().for_each(|record| record["topic"] = Value::Null);
        records
    };

    let commands =
        ["consume t --json", "consume t --json --parse-json", "replay t --flat-out --json --parse-json"];
    let outputs = commands.map(|line| dev.home.stdout(&words(line)));
    let download = download_from(&Browser::sign_in(&dev), "t", "ndjson");
    for (index, ndjson) in outputs.into_iter().chain([download]).enumerate() {
        let topic = format!("loaded-{index}");
        dev.create_topic(&topic, "1");
        dev.home.run_with_stdin(&["produce", &topic, "-i", "ndjson"], ndjson);
        assert_eq!(contents(&topic), contents("t"), "{topic}");
    }
}
