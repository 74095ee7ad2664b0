//! No copy replaces a key's newer value with an older one, unless the user asks for that.

use quire_test_support::block_until;
use serde_json::json;

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, text, words};

const SETTINGS: [&str; 2] = ["cleanup.policy=compact", "key.index.enable=true"];
/// The destination before a copy. It has a newer value of `a`, a newer tombstone of `b`, and an older value of `c`.
const BEFORE: &str = "a=new,b=,c=stale,";

/// Writes keys, values and seconds since the start of 13 June 2013.
fn write(dev: &Dev, topic: &str, records: &[(&str, Option<&str>, i64)]) {
    let line = |(key, value, seconds): &(&str, Option<&str>, i64)| {
        format!(
            "{}\n",
            json!({ "key": key, "value": value, "timestamp": 1_371_081_600_000 + seconds * 1000 })
        )
    };
    dev.home.run_with_stdin(
        &["produce", topic, "--input", "ndjson"],
        String::from_iter(records.iter().map(line)),
    );
}

fn start_with_source() -> Dev {
    let dev = Dev::with_partitions("t", "1");
    write(&dev, "t", &["a", "b", "c", "d"].map(|key| (key, Some("old"), 2)));
    dev
}

fn create_destination(dev: &Dev, name: &str, setting: &str) {
    dev.home.stdout(&words(&format!("topic create {name} --partitions 1 -c {setting}")));
    write(dev, name, &[("a", Some("new"), 3), ("b", None, 3), ("c", Some("stale"), 1)]);
}

fn contents(dev: &Dev, topic: &str) -> String {
    dev.home.stdout(&["consume", topic, "--format", "%k=%s,"])
}

#[test]
fn a_replay_and_a_loaded_dump_keep_newer_values() {
    let dev = start_with_source();
    // The records of this copy have new timestamps, but their values are as old as before.
    dev.create_topic("scratch", "1");
    dev.home.stdout(&words("replay t --flat-out --into scratch"));
    let dump = dev.home.stdout(&words("consume t --json"));

    let copies = ["replay t --flat-out --into", "replay scratch --flat-out --into", "produce --input ndjson"];
    for (index, (copy, setting)) in copies.iter().flat_map(|copy| SETTINGS.map(|it| (copy, it))).enumerate() {
        let name = format!("copy-{index}");
        create_destination(&dev, &name, setting);
        let run = |flags: &str, code: i32| {
            let line = format!("{copy} {name}{flags}");
            let input = if copy.starts_with("produce") { dump.as_str() } else { "" };
            text(&dev.home.quire(&words(&line)).write_stdin(input).assert().code(code).get_output().stderr)
        };

        let notes = run("", 1);
        assert!(notes.contains("left out 2 records") && notes.contains("--overwrite-keys"), "{notes}");
        assert_eq!(contents(&dev, &name), format!("{BEFORE}c=old,d=old,"), "{copy} {setting}");
        run(" --overwrite-keys", 0);
        assert!(contents(&dev, &name).ends_with("d=old,a=old,b=old,c=old,d=old,"), "{copy} {setting}");
    }
}

#[test]
fn the_order_of_the_source_counts_for_its_own_records() {
    let dev = Dev::with_partitions("t", "1");
    write(&dev, "t", &[("a", Some("1"), 5), ("a", Some("2"), 5), ("a", Some("3"), 4)]);
    dev.home.stdout(&words("topic create copy --partitions 1 -c cleanup.policy=compact"));
    for (range, code) in [("--until 2", 0), ("--until 1", 1), ("--from 2", 0)] {
        dev.home.output(&words(&format!("replay t --flat-out --into copy {range}")), code);
    }
    assert_eq!(contents(&dev, "copy"), "a=1,a=2,a=3,");
}

#[test]
fn a_replay_keeps_a_value_that_is_written_while_it_runs() {
    let dev = Dev::with_partitions("t", "1");
    write(&dev, "t", &[("a", Some("old"), 0), ("b", Some("old"), 5)]);
    dev.home.stdout(&words("topic create copy --partitions 1 -c cleanup.policy=compact"));
    let replay = dev.home.spawn(&words("replay t --into copy"));
    block_until("the first record is copied", || contents(&dev, "copy").starts_with("a=old,"));
    dev.home.stdout(&words("produce copy new --key b"));
    replay.end();
    assert!(contents(&dev, "copy").ends_with("b=new,"));
}

#[test]
fn the_consoles_copy_keeps_newer_values() {
    let dev = start_with_source();
    let browser = Browser::sign_in(&dev);
    for (name, flags, copied) in
        [("kept", "", "c=old,d=old,"), ("replaced", "&overwrite_keys=true", "a=old,b=old,c=old,d=old,")]
    {
        create_destination(&dev, name, SETTINGS[0]);
        let id = |topic: &str| {
            dev.home.json(&["topic", "describe", topic, "--json"])[0]["id"]
                .as_str()
                .expect("an id")
                .to_owned()
        };
        let form = format!(
            "topic=t&from=2013-06-13&length=2d&speed=flat-out&into={name}{flags}&previewed=4.{}.{}",
            id("t"),
            id(name)
        );
        let response = read_all(browser.confirm("replay-into-topic", &form));
        block_until(&response, || contents(&dev, name).ends_with("d=old,"));
        assert_eq!(contents(&dev, name), format!("{BEFORE}{copied}"));
    }
}

#[test]
fn a_dump_of_a_key_in_two_partitions_ends_with_its_newest_value() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t --partitions 1 -c cleanup.policy=compact"));
    let line = |(partition, value, time): (u32, &str, i64)| {
        format!(
            "{}\n",
            json!({ "partition": partition, "offset": 0, "key": "k", "value": value, "timestamp": time })
        )
    };
    let dump = String::from_iter([(0, "new", 2000), (1, "old", 1000)].map(line));
    let file = dev.home.file("dump.json", &dump);
    let (_, notes) =
        dev.home.output(&["produce", "t", "--input", "ndjson", "--file", crate::support::path(&file)], 0);
    assert!(notes.contains("left out 1 record that the dump lists after newer values"), "{notes}");
    assert_eq!(contents(&dev, "t"), "k=new,");
}

#[test]
fn a_different_value_of_the_same_millisecond_counts_as_newer() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create s --partitions 1 -c cleanup.policy=compact"));
    write(&dev, "s", &[("a", Some("2"), 5), ("a", Some("1"), 5), ("a", Some("2"), 5)]);

    let dump = dev.home.stdout(&words("consume s --json -n 2"));
    dev.home.quire(&words("produce s --input ndjson")).write_stdin(dump).assert().code(1);
    dev.home.output(&words("replay s --flat-out --into s --from 1 --until 2"), 1);
    assert_eq!(contents(&dev, "s"), "a=2,a=1,a=2,a=2,");

    // The source's last value is in the destination, so nothing is missing.
    dev.home.stdout(&words("replay s --flat-out --into s --from 1 --until 3"));
    assert_eq!(contents(&dev, "s"), "a=2,a=1,a=2,a=2,a=2,");
}

#[test]
fn a_dump_that_is_loaded_once_keeps_its_ids_and_can_be_repeated() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t copy --partitions 1 -c key.index.enable=true"));
    let lines = String::from_iter(
        ["1", "2", "3"].map(|value| format!("{}\n", json!({ "key": "a", "value": value, "timestamp": 5 }))),
    );
    dev.home.run_with_stdin(&words("produce t --input ndjson --once first"), lines.clone());

    for count in ["2", "3", "3"] {
        let dump = dev.home.stdout(&["consume", "t", "--json", "-n", count]);
        dev.home.run_with_stdin(&words("produce copy --input ndjson --once load"), dump);
    }
    dev.home.run_with_stdin(&words("produce copy --input ndjson --once first"), lines);
    let stored = dev.home.stdout(&["consume", "copy", "--format", "%s %h,"]);
    assert_eq!(stored, "1 quire.id=first:1,2 quire.id=first:2,3 quire.id=first:3,");

    dev.home.expect_failure(&words("produce copy --once load --header quire.id=same"), 2);
}
