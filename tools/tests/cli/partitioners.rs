//! Commands and forms find and write a key where the topic's own producers put it.

use std::collections::BTreeSet;

use quire_test_support::block_until;

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, numbered, path, text, words};

const KEYS: u32 = 30;

fn keyed(value: &str) -> String {
    (0..KEYS).map(|number| format!("key-{number}={value}\n")).collect()
}

/// Returns each key with each partition that has it.
fn places(dev: &Dev, topic: &str) -> BTreeSet<String> {
    dev.home.stdout(&["consume", topic, "--format", "%k %p\\n"]).lines().map(str::to_owned).collect()
}

#[test]
fn every_way_to_write_or_find_a_key_follows_the_topic() {
    let dev = Dev::start();
    let browser = Browser::sign_in(&dev);
    for hash in ["crc32", "fnv1a"] {
        let run = |line: &str| dev.home.stdout(&words(&line.replace("TOPIC", hash)));
        run("topic create TOPIC TOPIC-copy --partitions 6 --config key.index.enable=true");
        dev.home.run_with_stdin(
            &["produce", hash, "--key-separator", "=", "--partitioner", hash],
            keyed("first"),
        );
        let original = places(&dev, hash);

        dev.home.run_with_stdin(&["produce", hash, "--key-separator", "="], keyed("second"));
        for key in (0..6).map(|number| format!("key-{number}")) {
            assert_eq!(run(&format!("get TOPIC {key} --history --format %s,")), "first,second,");
            let create = format!("produce {hash} --key {key} again --if-key-offset none");
            dev.home.expect_failure(&words(&create), 6);
        }
        run("replay TOPIC --flat-out --into TOPIC-copy");
        assert_eq!(places(&dev, &format!("{hash}-copy")), original);

        let preview = read_all(browser.send(
            "POST",
            "/changes/produce-record",
            &format!("topic={hash}&key=key-7&value=third"),
        ));
        let partition =
            original.iter().find_map(|place| place.strip_prefix("key-7 ")).expect("it was written");
        assert!(preview.contains(&format!("<dd>{partition} ")), "{preview}");
        assert_eq!(places(&dev, hash), original);
    }
}

#[test]
fn keys_of_an_unknown_partitioner_are_found_and_never_guessed() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t --partitions 6 --config key.index.enable=true"));
    dev.home.run_with_stdin(&words("produce t --key-separator = --partition 4"), keyed("first"));

    assert_eq!(dev.home.stdout(&words("get t key-3 --format %p")), "4");
    let refusal = dev.home.expect_failure(&words("produce t --key key-3 second"), 2);
    assert!(refusal.contains("--partition N"), "{refusal}");
    dev.home.expect_failure(&words("produce t --key key-3 second --if-key-offset none"), 6);
    dev.home.stdout(&words("produce t --key key-3 second --if-key-offset 3"));
    assert_eq!(dev.home.stdout(&words("get t key-3 --format %p:%s")), "4:second");
}

#[test]
fn records_without_keys_do_not_hide_the_partitioner() {
    let dev = Dev::with_partitions("t", "3");
    dev.home.run_with_stdin(&words("produce t --key-separator = --partitioner crc32"), keyed("first"));
    let keyed_places =
        || Vec::from_iter(places(&dev, "t").into_iter().filter(|place| place.starts_with("key")));
    let original = keyed_places();
    for partition in ["0", "1", "2"] {
        dev.home.run_with_stdin(&["produce", "t", "--partition", partition], numbered(0..5000));
    }

    dev.home.run_with_stdin(&words("produce t --key-separator ="), keyed("second"));
    assert_eq!(keyed_places(), original);
}

#[test]
fn a_topic_that_grows_twice_keeps_its_partitioner() {
    let dev = Dev::with_partitions("t", "3");
    for partitions in [5, 8] {
        dev.home.run_with_stdin(&words("produce t --key-separator = --partitioner crc32"), keyed("value"));
        dev.home.stdout(&words(&format!("topic alter t --partitions {partitions}")));
    }
    dev.home.run_with_stdin(&words("produce t --key-separator ="), keyed("value"));

    let described = dev.home.stdout(&words("topic describe t"));
    assert!(described.contains("partitioner crc32"), "{described}");
}

#[test]
fn the_setting_decides_between_two_producers() {
    let dev = Dev::with_partitions("t", "6");
    for hash in ["murmur2", "crc32"] {
        dev.home
            .run_with_stdin(&["produce", "t", "--key-separator", "=", "--partitioner", hash], keyed("value"));
    }
    let original = places(&dev, "t");
    let refusal = dev.home.expect_failure(&words("produce t --key key-3 value"), 2);
    assert!(refusal.contains("key.partitioner=HASH"), "{refusal}");

    dev.home.stdout(&words("topic alter t --config key.partitioner=crc32"));
    dev.home.run_with_stdin(&words("produce t --key-separator ="), keyed("value"));
    assert_eq!(places(&dev, "t"), original);
}

#[test]
fn a_copy_asks_if_its_source_and_destination_disagree() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create source copy --partitions 6"));
    dev.home.run_with_stdin(&words("produce source --key-separator = --partitioner crc32"), keyed("value"));
    dev.home.stdout(&words("produce copy --key test value"));

    let refusal = dev.home.expect_failure(&words("replay source --flat-out --into copy"), 2);
    assert!(refusal.contains("crc32") && refusal.contains("--partitioner"), "{refusal}");
    dev.home.stdout(&words("replay source --flat-out --into copy --partitioner crc32"));
    assert!(places(&dev, "copy").is_superset(&places(&dev, "source")));
}

/// Creates the topic `source`, whose keys follow CRC-32, and returns its dump.
fn dump_of_crc32_keys(dev: &Dev) -> String {
    dev.create_topic("source", "6");
    dev.home.run_with_stdin(&words("produce source --key-separator = --partitioner crc32"), keyed("value"));
    dev.home.stdout(&words("consume source --json"))
}

#[test]
fn a_dump_gives_a_new_topic_its_hash_and_asks_if_the_topic_has_another() {
    let dev = Dev::start();
    let dump = dump_of_crc32_keys(&dev);
    let file = dev.home.file("dump.ndjson", &dump);
    for (way, flags, input) in
        [("pipe", String::new(), dump.as_str()), ("file", format!(" --file {}", path(&file)), "")]
    {
        let load = |topic: &str, more: &str, code: i32| {
            let line = format!("produce {topic} --input ndjson{flags}{more}");
            text(&dev.home.quire(&words(&line)).write_stdin(input).assert().code(code).get_output().stderr)
        };

        for partitions in ["6", "4"] {
            let topic = format!("{way}-{partitions}");
            dev.create_topic(&topic, partitions);
            assert!(load(&topic, "", 0).contains("placed by crc32"));
            assert!(dev.home.stdout(&["topic", "describe", &topic]).contains("partitioner crc32"));
            load(&topic, "", 0);
        }
        assert_eq!(places(&dev, &format!("{way}-6")), places(&dev, "source"));

        dev.create_topic(way, "6");
        dev.home.stdout(&["produce", way, "--key", "test", "value"]);
        let refusal = load(way, "", 2);
        assert!(refusal.contains("crc32") && refusal.contains("--partitioner"), "{refusal}");
        assert_eq!(places(&dev, way).len(), 1);
        load(way, " --partitioner crc32", 0);
        assert!(places(&dev, way).is_superset(&places(&dev, "source")));
    }
}

#[test]
fn an_open_pipe_is_loaded_and_its_later_records_are_checked() {
    let dev = Dev::start();
    let dump = dump_of_crc32_keys(&dev);
    dev.create_topic("copy", "6");
    dev.home.stdout(&words("produce copy --key test value"));

    let mut load = dev.home.spawn(&words("produce copy --input ndjson"));
    load.write(b"{\"partition\":0,\"offset\":0,\"value\":\"first\"}\n");
    block_until("the first record is written", || places(&dev, "copy").len() == 2);
    load.write(dump.as_bytes());
    let ended = load.end();
    assert_eq!(ended.status.code(), Some(2), "{}", text(&ended.stderr));
}

#[test]
fn commands_explain_a_key_in_several_partitions_in_their_own_words() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t one --partitions 6 --config key.index.enable=true"));
    for partition in ["1", "2"] {
        dev.home.stdout(&["produce", "t", "value", "--key", "k", "--partition", partition]);
    }
    let (_, notes) = dev.home.output(&words("get t k --history"), 0);
    assert!(!notes.contains("WARN") && notes.matches("has records in").count() == 1, "{notes}");

    let hashes = [quire_client::KeyHash::Murmur2, quire_client::KeyHash::Crc32];
    let mut keys = (0..KEYS).map(|number| format!("key-{number}"));
    let moved =
        keys.find(|key| hashes[0].partition(key.as_bytes(), 6) != hashes[1].partition(key.as_bytes(), 6));
    dev.home.run_with_stdin(&words("produce one --key-separator ="), keyed("value"));
    for (topic, key) in [("t", "k"), ("one", &moved.expect("the hashes differ"))] {
        let line = format!("produce {topic} value --key {key} --if-key-offset 0 --partitioner crc32");
        let refusal = dev.home.expect_failure(&words(&line), 1);
        assert!(refusal.contains("--partition N") && !refusal.contains("::"), "{refusal}");
    }
}
