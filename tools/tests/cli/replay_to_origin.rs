//! `quire replay --to-origin`

use std::hash::{BuildHasher, RandomState};

use quire_client::{Offset, PartitionIndex};
use quire_command::failure::Exit;
use quire_protocol::sent_letters::SentLetters;
use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::site::assert_contains;
use crate::support::{Dev, path, text, words};

/// Returns a dead letter whose key and value are `name`, and whose original has the timestamp 5 and the header `region`.
fn dead_letter(name: &str, topic: &str, partition: u32, error: &str) -> Value {
    let headers = json!({
        "region": "eu",
        "quire.dead.topic": topic,
        "quire.dead.partition": partition.to_string(),
        "quire.dead.offset": "7",
        "quire.dead.timestamp": "5",
        "quire.dead.group": "billing",
        "quire.dead.attempts": "3",
        "quire.dead.error": error,
    });
    json!({ "key": name, "value": name, "headers": headers })
}

/// Returns 4,000 random hexadecimal digits. Compression leaves at least half of them.
fn incompressible_text() -> String {
    let hasher = RandomState::new();
    (0..250).map(|number| format!("{:016x}", hasher.hash_one(number))).collect()
}

fn produce_dead(dev: &Dev, records: &[Value]) {
    let lines: Vec<_> = records.iter().map(Value::to_string).collect();
    dev.home.run_with_stdin(&words("produce dead --input ndjson"), lines.join("\n"));
}

/// Starts a broker with `orders` of three partitions, and these records in `dead`.
fn dev_with_dead(records: &[Value]) -> Dev {
    let dev = Dev::with_partitions("orders", "3");
    dev.create_topic("dead", "1");
    produce_dead(&dev, records);
    dev
}

/// Returns the notes before the warning that these tests' letters have no originals.
fn totals(stderr: &str) -> String {
    stderr.split_inclusive('\n').take_while(|line| !line.contains("matched no original")).collect()
}

/// Returns the records of `orders` without their marks, in the order of its partitions and offsets.
fn orders(dev: &Dev) -> Vec<String> {
    let out = dev.home.stdout(&["replay", "orders", "--flat-out", "--format", "%p %k %s %T %h\\n"]);
    let unmarked = out.lines().flat_map(|line| line.split("quire.retry.").next());
    let mut lines = Vec::from_iter(unmarked.map(|line| line.trim_end_matches(',').to_owned()));
    lines.sort_by_key(|line| line.chars().next());
    lines
}

#[test]
fn dead_letters_go_back_as_they_were() {
    let dev = dev_with_dead(&[
        dead_letter("a", "orders", 2, "bank: timeout after 5 s"),
        dead_letter("b", "orders", 0, "card declined"),
        dead_letter("c", "orders", 2, "timeout"),
    ]);
    let (out, stderr) = dev.home.output(&words("replay dead --to-origin --dry-run"), 0);
    let rows: Vec<Vec<_>> = out.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows, [["orders", "0", "1", "0"], ["orders", "2", "2", "0"]]);
    assert_eq!(totals(&stderr), "3 dead letters would be sent back, reached the end\n");
    assert!(orders(&dev).is_empty());

    let (_, stderr) = dev.home.output(&words("replay dead --to-origin --error timeout"), 0);
    assert_eq!(totals(&stderr), "2 dead letters sent back, reached the end\n");
    assert_eq!(orders(&dev), ["2 a a 5 region=eu", "2 c c 5 region=eu"]);
    dev.home.stdout(&words("replay dead --to-origin --key b --header quire.dead.group=billing"));
    assert_eq!(orders(&dev), ["0 b b 5 region=eu", "2 a a 5 region=eu", "2 c c 5 region=eu"]);

    let headers = [
        ("region", "eu"),
        ("quire.retry.group", "billing"),
        ("quire.retry.topic", "orders"),
        ("quire.retry.partition", "0"),
        ("quire.retry.offset", "7"),
        ("quire.retry.timestamp", "5"),
    ];
    assert_eq!(
        dev.home.json(&words("consume orders --partition 0 --no-follow --json"))[0]["headers"],
        json!(headers.map(|(key, value)| json!({ "key": key, "value": value })))
    );
}

#[test]
fn letters_need_consent_if_another_group_reads_their_origin() {
    let dev = dev_with_dead(&["a", "b"].map(|name| dead_letter(name, "orders", 0, "e")));
    dev.home.stdout(&words("group reset billing --topic orders --to end"));
    dev.home.stdout(&words("replay dead --to-origin --key a"));

    dev.home.stdout(&words("group reset ledger --topic orders --to end"));
    let refusal = dev.home.output(&words("replay dead --to-origin"), 1).1;
    assert_contains(
        &refusal,
        &["warning: group ledger also reads orders", "quire group retry billing", "--yes"],
    );
    assert_eq!(values(&dev), "a");
    dev.home.stdout(&words("replay dead --to-origin --yes"));
    assert_eq!(values(&dev), "a b");
}

#[test]
fn only_the_last_error_of_a_record_that_died_twice_is_matched() {
    let dev = dev_with_dead(&[dead_letter("a", "orders", 0, "other")]);
    let mut line = "produce dead twice".to_owned();
    for error in ["timeout", "declined"] {
        for (name, value) in dead_letter("", "orders", 1, error)["headers"].as_object().expect("an object") {
            line += &format!(" --header {name}={}", value.as_str().expect("text"));
        }
    }
    dev.home.stdout(&words(&line));
    let replay =
        |error: &str| dev.home.output(&words(&format!("replay dead --to-origin --error {error}")), 0).1;
    assert!(replay("timeout").starts_with("0 dead letters sent back"));
    assert!(replay("declined").starts_with("1 dead letter sent back"));
}

#[test]
fn records_that_cannot_go_back_are_reported_and_the_others_sent() {
    let mut malformed = dead_letter("malformed", "orders", 0, "e");
    malformed["headers"]["quire.dead.partition"] = "-1".into();
    let dev = dev_with_dead(&[
        json!({ "value": "ordinary" }),
        malformed,
        dead_letter("deleted", "gone", 0, "e"),
        dead_letter("shrunk", "orders", 3, "e"),
        dead_letter(&incompressible_text(), "small", 0, "e"),
        dead_letter("fine", "orders", 1, "e"),
    ]);
    dev.home.stdout(&words("topic create small --config max.message.bytes=1536"));
    let (out, stderr) = dev.home.output(&words("replay dead --to-origin --dry-run"), 1);
    assert!(out.contains("the topic does not exist (first: partition 0, offset 2)"), "{out}");
    assert!(out.contains("the topic has only 3 partitions"), "{out}");
    assert!(stderr.contains("skipped 2 records without valid dead-letter headers"), "{stderr}");

    let (out, stderr) = dev.home.output(&words("replay dead --to-origin --json"), 1);
    assert!(totals(&stderr).ends_with("1 dead letter sent back, 3 failed, reached the end\n"), "{stderr}");
    let summary: Value = serde_json::from_str(&out).expect("one object");
    let fields =
        |origin: &Value| ["topic", "partition", "acknowledged", "failed"].map(|name| origin[name].clone());
    let origins: Vec<_> = summary["origins"].as_array().expect("a list").iter().map(fields).collect();
    let expected = json!([["gone", 0, 0, 1], ["orders", 1, 1, 0], ["orders", 3, 0, 1], ["small", 0, 0, 1]]);
    assert_eq!((json!(origins), &summary["not_dead_letters"]), (expected, &json!(2)));
    assert_eq!(summary["origins"][3]["first_failed"], json!({ "partition": 0, "offset": 10 }));
    assert_eq!(
        summary["sources"],
        json!([{ "partition": 0, "next_offset": 6, "outstanding": 5, "is_safe_to_trim": true }])
    );
    assert_eq!(orders(&dev), ["1 fine fine 5 region=eu"]);
}

#[test]
fn records_that_die_again_during_the_replay_are_left_for_the_next() {
    let dead_at = |name, timestamp: i64| {
        let mut letter = dead_letter(name, "orders", 0, "e");
        letter["timestamp"] = timestamp.into();
        letter
    };
    let dev = dev_with_dead(&[dead_at("a", 0), dead_at("b", 3_600_000)]);
    let replay = dev.home.spawn(&words("replay dead --to-origin --speed 1 --max-gap 2s"));
    block_until("the first is back", || !orders(&dev).is_empty());
    produce_dead(&dev, &[dead_at("a", 3_600_000)]);
    assert_eq!(totals(&text(&replay.end().stderr)), "2 dead letters sent back, reached the end\n");
    assert_eq!(orders(&dev).len(), 2);
}

#[test]
fn records_that_fit_only_compressed_go_back_in_order() {
    let names =
        ["a".to_owned(), "b".repeat(5000), "c".into(), incompressible_text(), "d".repeat(5000), "e".into()];
    let dev = dev_with_dead(&names.each_ref().map(|name| dead_letter(name, "small", 0, "e")));
    dev.home.stdout(&words("topic create small --partitions 1 --config max.message.bytes=1536"));
    let (out, stderr) = dev.home.output(&words("replay dead --to-origin"), 1);
    assert_eq!(totals(&stderr), "5 dead letters sent back, 1 failed, reached the end\n");
    assert!(out.contains("(first: partition 0, offset 6)"), "{out}");
    let values = dev.home.stdout(&words("replay small --flat-out"));
    assert_eq!(values.lines().collect::<Vec<_>>(), [0, 1, 2, 4, 5].map(|index| names[index].as_str()));
}

#[test]
fn letters_that_are_passed_over_stay_outstanding_after_the_next_offset() {
    let dev = dev_with_dead(&["a", "b", "c", "d", "e"].map(|name| dead_letter(name, "orders", 0, "e")));
    let sources = |flags: &str| {
        let out = dev.home.stdout(&words(&format!("replay dead --to-origin --json {flags}")));
        serde_json::from_str::<Value>(&out).expect("one object")["sources"].clone()
    };
    let source = |next: u64, outstanding: u64| {
        let row = json!({ "partition": 0, "next_offset": next, "outstanding": outstanding, "is_safe_to_trim": true });
        json!([row])
    };
    assert_eq!(sources("--dry-run"), json!([]));
    assert_eq!(sources("-p 0 --from 4"), source(5, 4));
    assert_eq!(sources("--key b"), source(7, 3));
    assert_eq!(sources("-n 2"), source(9, 1));
    let out = dev.home.stdout(&words("replay dead --to-origin"));
    let last_row: Vec<_> = out.lines().last().expect("a table").split_whitespace().collect();
    assert_eq!(last_row, ["dead", "0", "11", "0"]);
    assert_eq!(values(&dev), "e b c d a");
}

/// Returns the values of `orders`, in the order of its partitions and offsets.
fn values(dev: &Dev) -> String {
    Vec::from_iter(orders(dev).iter().flat_map(|line| line.split(' ').nth(2))).join(" ")
}

#[test]
fn a_letter_is_sent_once_unless_its_group_is_reset() {
    let dev = dev_with_dead(&["a", "b"].map(|name| dead_letter(name, "orders", 0, "e")));
    let replay = |flags: &str| dev.home.output(&words(&format!("replay dead --to-origin {flags}")), 0).1;
    replay("--key a");
    let (_, notes) = dev.home.output(&words("group reset dead@sent --topic dead --to beginning"), 0);
    assert!(notes.contains("becomes outstanding, even if it was finished"), "{notes}");
    replay("--flat-out");
    produce_dead(&dev, &[dead_letter("c", "orders", 0, "e")]);
    assert!(replay("--dry-run").starts_with("1 dead letter would be sent back"));
    replay("--flat-out");
    let notes = replay("--from 0");
    assert!(notes.starts_with("0 dead letters sent back") && notes.contains("quire group reset"), "{notes}");
    assert_eq!(values(&dev), "a a b c");

    dev.home.stdout(&words("topic delete dead --yes"));
    dev.create_topic("dead", "1");
    produce_dead(&dev, &[dead_letter("d", "orders", 0, "e")]);
    replay("--flat-out");
    assert_eq!(values(&dev), "a a b c d");
}

#[test]
fn sent_letters_stay_sent_when_an_undeletion_renames_their_topic() {
    let dev = dev_with_dead(&["a", "b"].map(|name| dead_letter(name, "orders", 0, "e")));
    let run = |line: &str| dev.home.stdout(&words(line));
    run("replay dead --to-origin --key b");
    run("topic delete dead --yes");
    dev.create_topic("dead", "1");
    produce_dead(&dev, &["c", "d"].map(|name| dead_letter(name, "orders", 0, "e")));
    run("replay dead --to-origin --key c");

    let undeleted = dev.home.json(&words("topic undelete dead --set-aside --json"));
    let newer = undeleted[0]["set_aside"]["name"].as_str().expect("the newer topic has another name");
    run(&format!("replay {newer} --to-origin"));
    assert_eq!(values(&dev), "b c d");

    run("topic delete dead --yes");
    run("topic undelete dead --as older");
    run("replay older --to-origin");
    assert_eq!(values(&dev), "b c d a");

    run("topic delete older --yes");
    run("topic undelete older --as dead");
    run("replay dead --to-origin");
    assert_eq!(values(&dev), "b c d a", "the progress under both names counts");
}

#[test]
fn a_range_of_time_leaves_the_letters_between_its_records_outstanding() {
    let letters = [("a", 1000), ("b", 1_900_000_000), ("c", 2000)].map(|(name, timestamp)| {
        let mut letter = dead_letter(name, "orders", 0, "e");
        letter["timestamp"] = timestamp.into();
        letter
    });
    let dev = dev_with_dead(&letters);
    dev.home.stdout(&words("replay dead --to-origin --until 1970-01-02"));
    dev.home.stdout(&words("replay dead --to-origin"));
    assert_eq!(values(&dev), "a c b");
}

#[test]
fn a_failed_letter_stays_outstanding_until_it_is_sent_or_marked() {
    let letters = [("a", "later"), ("b", "orders"), ("c", "never"), ("d", "orders")];
    let dev = dev_with_dead(&letters.map(|(name, topic)| dead_letter(name, topic, 0, topic)));
    let replay =
        |flags: &str, code| dev.home.output(&words(&format!("replay dead --to-origin {flags}")), code).1;
    let notes = replay("--flat-out", 1);
    assert!(
        notes.starts_with("2 dead letters sent back, 2 failed") && notes.contains("--mark-sent"),
        "{notes}"
    );
    assert!(replay("--mark-sent --dry-run", 0).starts_with("2 dead letters would be marked as sent"));
    let advised = notes
        .lines()
        .find_map(|line| line.split_once("quire replay dead --to-origin "))
        .expect("it has a command")
        .1;
    assert!(replay(&format!("{advised} --dry-run"), 0).starts_with("1 dead letter would be marked as sent"));
    assert!(replay("--mark-sent --error never", 0).starts_with("1 dead letter marked as sent"));
    dev.create_topic("later", "1");
    assert!(replay("--flat-out", 0).starts_with("1 dead letter sent back, reached"));
    assert_eq!(values(&dev), "b d");
    assert_eq!(dev.home.stdout(&words("replay later --flat-out")), "a\n");
}

#[test]
fn the_ranges_of_release_0_2_count_as_finished() {
    let dev = dev_with_dead(&["a", "b", "c", "d", "e", "f"].map(|name| dead_letter(name, "orders", 0, "e")));
    let (runtime, client) = dev.connect();
    runtime.block_on(async {
        let topic = client.admin().describe_topic_metadata("dead").await.expect("it exists");
        let sent = SentLetters::from_commit(Offset(0), "sent 1+1 2+1");
        client.admin().commit_sent_letters(&topic, PartitionIndex(0), &sent).await.expect("it commits");
    });

    let summary = dev.home.json(&words("replay dead --to-origin --key c --json")).remove(0);
    assert_eq!(summary["sources"][0]["outstanding"], 3);
    dev.home.stdout(&words("replay dead --to-origin"));
    assert_eq!(values(&dev), "c d f a");
}

#[test]
fn an_operator_gets_all_missing_permissions_before_anything_is_sent() {
    let dev = dev_with_dead(&[dead_letter("a", "orders", 0, "e")]);
    let profile = dev.home.file("user.toml", "");
    let create = "user create ann --may consume:dead --may produce:orders --yes --out";
    dev.home.stdout(&[&words(create)[..], &[path(&profile)]].concat());
    let replay = ["replay", "dead", "--to-origin", "--trust-letters", "--profile", path(&profile)];
    let grants = [
        "acl add ann read --exact-group dead@sent",
        "acl add ann produce --topic dead",
        "acl add ann write --transactional-id dead@sent",
    ];
    assert_contains(&dev.home.expect_failure(&replay, Exit::Refused as i32), &grants);
    assert_eq!(values(&dev), "");
    for grant in grants {
        dev.home.stdout(&words(&format!("{grant} --yes")));
    }
    // A group that the user cannot see may read the origin.
    assert_contains(&dev.home.expect_failure(&replay, 1), &["you may not describe every group", "--yes"]);
    dev.home.stdout(&[&replay[..], &["--yes"]].concat());
    assert_eq!(values(&dev), "a");
}

/// Starts a broker with the letters `a` and `b`, which are an hour apart.
fn dev_with_distant_letters() -> Dev {
    dev_with_dead(&[("a", 0), ("b", 3_600_000)].map(|(name, timestamp)| {
        let mut letter = dead_letter(name, "orders", 0, "e");
        letter["timestamp"] = timestamp.into();
        letter
    }))
}

#[test]
fn a_paced_run_commits_while_it_waits_and_reports_when_it_is_interrupted() {
    let dev = dev_with_distant_letters();
    let mut replay = dev.home.spawn_interruptible(&words("replay dead --to-origin --speed 1"));
    block_until("the first is back", || !orders(&dev).is_empty());
    replay.signal(Signal::INT);
    let lines: Vec<_> = (0..5).map(|_| replay.line()).collect();
    assert_eq!(lines[4].split_whitespace().collect::<Vec<_>>(), ["dead", "0", "1", "1"], "{lines:?}");
    assert_eq!(replay.end().status.code(), Some(130));
    dev.home.stdout(&words("replay dead --to-origin"));
    assert_eq!(values(&dev), "a b");
}

#[test]
fn a_second_run_takes_over_and_the_first_repeats_no_letter() {
    let dev = dev_with_distant_letters();
    let first = dev.home.spawn(&words("replay dead --to-origin --speed 1 --max-gap 3s"));
    block_until("the first is back", || !orders(&dev).is_empty());
    first.signal(Signal::STOP);
    let second = dev.home.stdout_unchecked(&words("replay dead --to-origin"));
    first.signal(Signal::CONT);

    // On a slow machine, the first run may have been quicker.
    let notes = text(&first.end().stderr);
    assert!(second.is_empty() || notes.contains("another run has taken over"), "{notes}");
    assert_eq!(values(&dev), "a b");
}

#[test]
fn origins_that_keep_a_latest_record_per_key_need_a_flag() {
    let dev = dev_with_dead(&["compacted", "indexed", "orders"].map(|topic| dead_letter("a", topic, 0, "e")));
    dev.home.stdout(&words("topic create compacted --config cleanup.policy=compact,delete"));
    dev.home.stdout(&words("topic create indexed --config key.index.enable=true"));
    let values = || ["compacted", "indexed"].map(|topic| dev.home.stdout(&["replay", topic, "--flat-out"]));
    for line in ["replay dead --to-origin --dry-run", "replay dead --to-origin"] {
        let (out, stderr) = dev.home.output(&words(line), 1);
        assert!(out.contains("is compacted") && out.contains("has a key index"), "{out}");
        assert!(out.contains("--overwrite-keys"), "{out}");
        assert!(totals(&stderr).ends_with("sent back, 2 failed, reached the end\n"), "{stderr}");
    }
    assert_eq!(values(), ["", ""]);
    dev.home.stdout(&words("replay dead --to-origin --overwrite-keys"));
    assert_eq!(values(), ["a\n", "a\n"]);
}

/// Returns a share group's dead letter for an offset of partition 1 of `orders`.
fn share_letter(offset: u64, copy: Option<&str>, cause: &str) -> Value {
    let headers = json!({
        "__dlq.errors.topic": "orders",
        "__dlq.errors.partition": "1",
        "__dlq.errors.offset": offset.to_string(),
        "__dlq.errors.group": "billing",
        "__dlq.errors.message": cause,
    });
    json!({ "key": copy, "value": copy, "headers": headers })
}

#[test]
fn a_share_groups_letter_sends_its_original_or_its_copy_and_no_other_record() {
    let mut before_the_topic = share_letter(0, None, "lost");
    before_the_topic["timestamp"] = 9.into();
    let mut letters = Vec::from(["a", "b", "c"].map(|name| dead_letter(name, "orders", 1, "pool")));
    letters.extend(
        [(0, None), (2, Some("c")), (1, None)].map(|(offset, copy)| share_letter(offset, copy, "kept")),
    );
    letters.extend(
        [(70, None), (71, Some("x")), (1, Some("y"))]
            .map(|(offset, copy)| share_letter(offset, copy, "lost")),
    );
    letters.push(before_the_topic);
    let dev = dev_with_dead(&letters);
    dev.home.stdout(&words("replay dead --to-origin --error pool"));
    dev.home.stdout(&words("replay dead --to-origin --error kept"));
    let (out, stderr) = dev.home.output(&words("replay dead --to-origin --error lost"), 1);
    assert!(out.contains("the record at offset 70 was deleted, and its dead letter has no copy"), "{out}");
    assert!(
        stderr.starts_with("2 dead letters sent back (2 as a copy, because the original was deleted)")
            && stderr.contains(", 2 failed"),
        "{stderr}"
    );
    assert!(stderr.contains("warning: 2 dead letters matched no original"), "{stderr}");
    let orders = orders(&dev);
    assert_eq!(orders[3..6], ["1 a a 5 region=eu", "1 c c 5 region=eu", "1 b b 5 region=eu"]);
    assert_eq!(Vec::from_iter(orders[6..].iter().map(|line| &line[..5])), ["1 x x", "1 y y"]);
    assert!(!orders.concat().contains("__dlq"));

    dev.home.stdout(&words("topic alter orders --config max.message.bytes=1536"));
    produce_dead(&dev, &[share_letter(72, Some(&incompressible_text()), "large")]);
    let (_, stderr) = dev.home.output(&words("replay dead --to-origin --error large"), 1);
    assert!(stderr.contains("0 dead letters sent back, 1 failed"), "{stderr}");
}

/// A user who could write only to a dead-letter topic got records into other topics through an operator's replay.
#[test]
fn letters_are_checked_if_a_writer_of_their_topic_may_not_write_to_the_origin() {
    let dev = Dev::with_partitions("orders", "3");
    let home = &dev.home;
    dev.create_topic("billing.dead", "1");
    let profile = home.file("user.toml", "");
    home.stdout(&["user", "create", "biller", "--may", "produce:billing.dead", "--out", path(&profile)]);
    let originals =
        ["old", "kept"].map(|name| json!({ "key": name, "value": name, "timestamp": 5 }).to_string());
    home.run_with_stdin(&words("produce orders --partition 1 --input ndjson"), originals.join("\n"));
    home.stdout(&words("topic trim orders --partition 1 --before 1 --yes"));
    let at = |offset: u64, name: &str, error: &str| {
        let mut letter = dead_letter(name, "orders", 1, error);
        letter["headers"]["quire.dead.offset"] = offset.to_string().into();
        letter.to_string()
    };
    let letters = [
        at(1, "kept", "genuine"),
        at(1, "changed", "forged"),
        at(70, "invented", "forged"),
        share_letter(1, Some("changed"), "forged").to_string(),
        share_letter(1, None, "forged").to_string(),
        at(0, "old", "deleted"),
    ];
    home.run_with_stdin(&words("produce billing.dead --input ndjson"), letters.join("\n"));
    let replay =
        |flags: &str, code| home.output(&words(&format!("replay billing.dead --to-origin {flags}")), code);
    let (out, _) = replay("--error deleted", 1);
    assert!(out.contains("offset 0 cannot be compared") && out.contains("--trust-letters"), "{out}");
    home.stdout(&words("group reset billing --topic orders --to end"));
    let warning = "warning: 1 dead letter matched no original (partition:offset 0:5)";
    let (_, notes) = replay("--error genuine --dry-run", 0);
    assert!(
        !notes.contains("warning") && notes.contains("note: 1 dead letter matched an original"),
        "{notes}"
    );
    assert!(replay("--error deleted --dry-run", 0).1.contains(warning));
    let (_, stderr) = replay("--flat-out", 1);
    assert!(stderr.starts_with("2 dead letters sent back, 4 failed") && stderr.contains(warning), "{stderr}");
    // The letter's own header is not the original's.
    assert_eq!(orders(&dev)[1..], ["1 kept kept 5 ", "1 old old 5 region=eu"]);
    assert!(replay("--error forged --trust-letters", 0).1.starts_with("4 dead letters sent back"));
}

#[test]
fn the_copy_of_a_deleted_record_of_a_transaction_needs_trust() {
    let mut letter = share_letter(70, Some("x"), "rejected");
    letter["headers"]["quire.dead.transactional"] = "true".into();
    let dev = dev_with_dead(&[letter]);
    let (out, _) = dev.home.output(&words("replay dead --to-origin"), 1);
    assert!(out.contains("its transaction may have been aborted"), "{out}");
    let summary = dev.home.stdout(&words("replay dead --to-origin --trust-letters --json"));
    assert!(summary.contains(r#""unconfirmed":1"#), "{summary}");
    assert!(
        dev.home.stdout(&words("replay orders --flat-out --format %s:%h")).starts_with("x:quire.retry.group")
    );
}

/// The replay trusted all letters of a worker pool once their writer had lost its permission.
#[test]
fn a_letter_of_a_former_writer_is_compared_with_its_original() {
    let dev = Dev::with_partitions("orders", "1");
    let home = &dev.home;
    dev.create_topic("dead", "1");
    let original = json!({ "key": "kept", "value": "kept", "timestamp": 5, "headers": { "region": "eu" } });
    home.run_with_stdin(&words("produce orders --input ndjson"), format!("{original}\n").repeat(8));
    let profile = home.file("user.toml", "");
    home.stdout(&["user", "create", "biller", "--may", "produce:dead", "--out", path(&profile)]);
    let letters = ["kept", "changed"].map(|name| dead_letter(name, "orders", 0, "e").to_string());
    home.run_with_stdin(
        &["produce", "dead", "--input", "ndjson", "--profile", path(&profile)],
        letters.join("\n"),
    );
    home.stdout(&words("acl remove biller produce --prefix dead"));

    for line in ["replay dead --to-origin --dry-run", "replay dead --to-origin"] {
        let (_, stderr) = home.output(&words(line), 0);
        assert!(stderr.contains("1 dead letter matched no original (partition:offset 0:1)"), "{stderr}");
    }
    assert_eq!(orders(&dev)[8], "0 kept kept 5 region=eu");
}

#[test]
fn a_groups_explanation_counts_its_outstanding_letters() {
    let dev = Dev::with_partitions("orders", "1");
    let home = &dev.home;
    home.stdout(&words("group reset billing --topic orders --to end"));
    home.stdout(&words("group reset mailers --share --topic orders --to end"));
    home.stdout(&words("group config mailers --set errors.deadletterqueue.topic.name=dlq.mailers"));
    for (group, topic) in [("billing", "billing.dead"), ("mailers", "dlq.mailers")] {
        let failed = |group: &str| {
            let explained = home.json(&["group", "explain", group, "--json"]).remove(0);
            let findings = explained["findings"].as_array().expect("a list").iter();
            Vec::from_iter(findings.filter(|it| it["weight"] == "failed").map(|it| it["what"].clone()))
        };
        assert!(failed(group).is_empty());
        home.stdout(&words(&format!(
            "topic create {topic} --config errors.deadletterqueue.group.enable=true"
        )));
        let letters = ["a", "b", "c"].map(|name| dead_letter(name, "orders", 0, name).to_string());
        home.run_with_stdin(&["produce", topic, "--input", "ndjson"], letters.join("\n"));
        assert_eq!(failed(group), [format!("{topic} has 3 outstanding dead letters")]);

        home.stdout(&["replay", topic, "--to-origin", "--error", "b", "--yes"]);
        assert_eq!(failed(group), [format!("{topic} has 2 outstanding dead letters")]);
        let bookkeeping = home.json(&["group", "explain", &format!("{topic}@sent"), "--json"]).remove(0);
        assert_eq!(bookkeeping["findings"][0]["weight"], "note", "{bookkeeping}");
        home.stdout(&["replay", topic, "--to-origin", "--yes"]);
        assert!(failed(group).is_empty());
    }
}

/// Any member of a pool can choose the content of its letter.
#[test]
fn an_unverified_letter_is_compared_with_its_original() {
    let mut letter = share_letter(0, Some("changed"), "e");
    letter["headers"]["quire.dead.unverified"] = "true".into();
    letter["headers"]["quire.dead.timestamp"] = "5".into();
    let dev = dev_with_dead(&[letter]);
    let original = json!({ "key": "kept", "value": "kept", "timestamp": 5 });
    dev.home.run_with_stdin(&words("produce orders --partition 1 --input ndjson"), original.to_string());

    let (out, _) = dev.home.output(&words("replay dead --to-origin"), 1);
    assert!(out.contains("differs from its dead letter"), "{out}");
    dev.home.stdout(&words("replay dead --to-origin --trust-letters"));
    assert_eq!(values(&dev), "kept changed");
}
