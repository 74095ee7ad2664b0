//! An offset for each partition, and the command that continues a `replay --into` with them.

use quire_test_support::block_until;
use rustix::process::Signal;

use crate::support::{Dev, Home, text, words};
use crate::three::ThreeBrokers;

/// Starts a broker whose topic `t` has the keys 0 to 11 in three partitions in turn. An hour passes after key 4, and key 7 has a
/// large value. The topic `copy` is empty.
fn dev_with_twelve_records() -> Dev {
    let dev = Dev::with_partitions("t", "3");
    dev.create_topic("copy", "2");
    for partition in 0..3 {
        let line = |n: u64| {
            let at = if n < 5 { 1000 + n } else { 3_600_000 + n };
            let value = "it's a value".repeat(if n == 7 { 1000 } else { 1 });
            format!(r#"{{"key":"{n}","value":"{value}","timestamp":{at}}}"#)
        };
        let lines: Vec<_> = (partition..12).step_by(3).map(line).collect();
        dev.home.run_with_stdin(
            &words(&format!("produce t --input ndjson --partition {partition}")),
            lines.join("\n"),
        );
    }
    dev
}

fn sorted_keys(dev: &Dev, line: &str) -> Vec<u32> {
    let out = dev.home.stdout(&words(&format!("{line} --format %k\\n")));
    let mut keys: Vec<u32> = out.lines().map(|key| key.parse().expect(key)).collect();
    keys.sort_unstable();
    keys
}

/// Runs the last line of `stderr` in a shell, expects the exit code, and returns the new standard error.
fn paste(home: &Home, stderr: &str, code: i32) -> String {
    let arguments = stderr.lines().last().and_then(|line| line.strip_prefix("  quire ")).expect(stderr);
    let script = format!("exec \"$0\" {arguments}");
    let ran =
        home.command("sh").args(["-c", &script, env!("CARGO_BIN_EXE_quire")]).output().expect("a shell");
    assert_eq!(ran.status.code(), Some(code), "{arguments}: {}", text(&ran.stderr));
    text(&ran.stderr)
}

#[test]
fn consume_and_replay_read_the_listed_partitions() {
    let dev = dev_with_twelve_records();
    for command in ["consume t", "replay t --flat-out"] {
        let keys = |flags| sorted_keys(&dev, &format!("{command} {flags}"));
        assert_eq!(keys("--from 0=3,2=2"), [8, 9, 11]);
        assert_eq!(keys("--from 0=3,2=2 -p 0"), [9]);
        assert_eq!(keys("--from 0=1,1=0 --until 0=3,1=1"), [1, 3, 6]);
        assert_eq!(keys("--until 1=2"), [1, 4]);

        for (flags, code, message) in [
            ("--from 0=1,0=2", 2, "listed twice"),
            ("--from 0=1,000", 2, "plain digits"),
            ("--from 0=1 -p 1", 2, "--from has no offset for partition 1"),
            ("--from 0=1,1=1 --until 0=2", 2, "--until has no offset for partition 1"),
            ("--from 0=2 --until 0=1", 2, "ends before it begins"),
            ("--from 0=5", 1, "out of range"),
            ("--from 3=0", 1, "partitions 0 to 2"),
        ] {
            let failure = dev.home.expect_failure(&words(&format!("{command} {flags}")), code);
            assert!(failure.contains(message), "{failure}");
        }
    }
}

#[test]
fn reset_moves_the_listed_partitions_of_one_topic() {
    let dev = dev_with_twelve_records();
    let failure = dev.home.expect_failure(&words("consume t --group g --from 0=3"), 2);
    assert!(failure.contains("quire group reset g --topic t --to 0=3"), "{failure}");

    dev.home.stdout(&words("group reset g -t t -t copy --to end"));
    assert!(dev.home.expect_failure(&words("group reset g --to 0=3"), 2).contains("one topic"));
    dev.home.expect_failure(&words("group reset g -t t --to 0=0,3=0"), 1);
    dev.home.stdout(&words("group reset g -t t --to 0=3,2=2"));
    assert_eq!(sorted_keys(&dev, "consume t --group g --no-follow"), [8, 9, 11]);
}

/// An interrupted replay did not say where it was, so a second run doubled records.
#[test]
fn interrupted_copy_continues_with_its_range_and_flags() {
    let dev = dev_with_twelve_records();
    let line = words("--transport tcp replay t --into copy -p0,1 --from=-4 --contains");
    let replay = dev.home.spawn(&[&line[..], &["it's a"]].concat());
    block_until("the first hour is copied", || sorted_keys(&dev, "consume copy") == [0, 1, 3, 4]);
    replay.signal(Signal::INT);
    let ended = replay.end();
    let stderr = text(&ended.stderr);
    assert_eq!(ended.status.code(), Some(130));
    assert!(stderr.contains("--transport tcp") && stderr.contains(r"--contains 'it'\''s a'"), "{stderr}");

    dev.home.run_with_stdin(&words("produce t --partition 0 -k :"), "12:it's a later record");
    for _ in 0..2 {
        assert!(!paste(&dev.home, &stderr, 0).contains("to continue"));
        assert_eq!(sorted_keys(&dev, "consume copy"), [0, 1, 3, 4, 6, 7, 9, 10]);
    }
}

#[test]
fn failed_copy_continues_around_the_records_that_arrived() {
    let dev = dev_with_twelve_records();
    dev.home.stdout(&words("topic alter copy --config max.message.bytes=4096"));
    let first = dev.home.expect_failure(&words("replay t --into copy --flat-out -n11"), 1);
    // Key 9 arrives after the failure, as a record that has timed out can.
    dev.home.stdout(&words("replay t --into copy --key 9"));
    let second = paste(&dev.home, &first, 1);

    dev.home.stdout(&words("topic alter copy --config max.message.bytes=100000"));
    let last = paste(&dev.home, &second, 0);
    assert!(last.contains("3 records acknowledged by \"copy\", 1 copied before, stopped by -n"), "{last}");
    assert_eq!(sorted_keys(&dev, "consume copy"), Vec::from_iter(0..11));
}

#[test]
fn failed_copy_into_a_compacted_topic_repeats_no_record() {
    let dev = dev_with_twelve_records();
    dev.home.stdout(&words(
        "topic create latest --config cleanup.policy=compact --config max.message.bytes=4096",
    ));
    let stderr = dev.home.expect_failure(&words("replay t --into latest --flat-out"), 1);
    dev.home.stdout(&words("replay t --into latest --key 9"));

    dev.home.stdout(&words("topic alter latest --config max.message.bytes=100000"));
    for _ in 0..2 {
        paste(&dev.home, &stderr, 0);
        assert_eq!(sorted_keys(&dev, "consume latest"), Vec::from_iter(0..12));
    }
}

/// After compaction, `--skip-copied` sent a key's old value again, and skipped the newest.
#[test]
fn skipping_copies_leaves_each_key_of_a_compacted_topic_at_its_newest_value() {
    let dev = Dev::with_partitions("t", "2");
    dev.home.stdout(&words("topic create latest --partitions 1 --config cleanup.policy=compact"));
    let line =
        |(key, value): (&str, u8)| format!(r#"{{"key":"{key}","value":"{value}","timestamp":{value}}}"#);
    for (partition, records) in [(0, [("a", 1), ("b", 2), ("a", 3)]), (1, [("b", 4), ("c", 5), ("c", 6)])] {
        let produce = format!("produce t --input ndjson --partition {partition}");
        dev.home.run_with_stdin(&words(&produce), records.map(line).join("\n"));
    }
    // Compaction would leave these copies of the first five records.
    dev.home.stdout(&words("replay t --into latest --flat-out --from 0=2,1=0 --until 0=3,1=2"));

    dev.home.stdout(&words("replay t --into latest --flat-out --skip-copied 0=0"));
    // Offsets cannot order the values of "b", which are in two partitions, so the newer one is sent again.
    assert_eq!(dev.home.stdout(&words("consume latest --format %k%s,")), "a3,b4,c5,b4,c6,");
}

#[test]
fn copy_that_began_without_a_leader_repeats_no_record() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --partitions 1 --replicas 3"));
    three.home.stdout(&words("topic create copy --partitions 3 --replicas 1 -c max.message.bytes=4096"));
    three.home.run_with_stdin(&words("produce t -k :"), format!("0:x\n1:{}\n2:x\n3:x", "x".repeat(10_000)));
    let replay = "replay t --into copy --flat-out --partitioner keep";
    // An earlier replay's copy must not count as one of the failed replay.
    three.home.stdout(&words(&format!("{replay} --key 3")));

    let described = three.home.json(&words("topic describe copy --json"));
    let leader =
        |partition: usize| described[0]["partitions"][partition]["leader"].as_u64().expect("led") as u32;
    let stopped =
        [leader(1), leader(2)].into_iter().find(|broker| *broker != leader(0)).expect("they are spread");
    three.terminate(stopped);
    let stderr = three.home.expect_failure(&words(&format!("--profile broker-{} {replay}", leader(0))), 1);
    three.restart(stopped);
    three.wait_for_status(leader(0), "every partition has a leader", |status| status["is_well"] == true);

    // Key 2 arrives after the failure, as a record that has timed out can.
    three.home.stdout(&words(&format!("{replay} --key 2")));
    three.home.stdout(&words("topic alter copy -c max.message.bytes=100000"));
    for _ in 0..2 {
        paste(&three.home, &stderr, 0);
        assert_eq!(three.home.stdout(&words("consume copy --format %k")), "30213");
    }
}
