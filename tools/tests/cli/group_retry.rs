//! `quire group retry`

use std::collections::BTreeSet;

use quire_client::{Attempt, HandlerError};
use quire_command::failure::Exit;
use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::site::assert_contains;
use crate::support::{Dev, numbered, path, words};

/// Returns the letter that a pool of this group gets for an offset of `orders`. Its value is that offset.
fn letter(group: &str, offset: u32, error: &str) -> Value {
    let headers = json!({
        "quire.dead.timestamp": "5",
        "quire.dead.unverified": "true",
        "__dlq.errors.topic": "orders",
        "__dlq.errors.partition": "0",
        "__dlq.errors.offset": offset.to_string(),
        "__dlq.errors.group": group,
        "__dlq.errors.message": error,
    });
    json!({ "value": offset.to_string(), "headers": headers })
}

fn produce(dev: &Dev, topic: &str, records: impl IntoIterator<Item = Value>) {
    let lines = Vec::from_iter(records.into_iter().map(|record| record.to_string()));
    dev.home.run_with_stdin(&["produce", topic, "--input", "ndjson"], lines.join("\n"));
}

/// Starts a broker on which the group `billing` reads `orders`, and has these letters.
fn dev_with_letters(letters: impl IntoIterator<Item = Value>) -> Dev {
    let dev = Dev::with_partitions("orders", "1");
    run(&dev, "group reset billing --topic orders --to end");
    let settings = "--config errors.deadletterqueue.group.enable=true --config dead.letter.origins=orders";
    run(&dev, &format!("topic create dlq.billing --partitions 1 {settings}"));
    produce(&dev, "dlq.billing", letters);
    dev
}

#[track_caller]
fn run(dev: &Dev, line: &str) -> String {
    dev.home.stdout(&words(line))
}

#[track_caller]
fn notes(dev: &Dev, line: &str, code: i32) -> String {
    dev.home.output(&words(line), code).1
}

/// Returns the values that the group `billing` gets now.
fn consume(dev: &Dev) -> Vec<u32> {
    let values = run(dev, "consume orders --group billing --no-follow");
    values.lines().map(|value| value.parse().expect("a number")).collect()
}

/// Returns the findings of a group that are no notes.
fn findings(dev: &Dev, group: &str) -> Vec<String> {
    let explained = dev.home.json(&["group", "explain", group, "--json"]).remove(0);
    let serious =
        explained["findings"].as_array().expect("a list").iter().filter(|it| it["weight"] != "note");
    serious.map(|it| it["what"].as_str().expect("text").to_owned()).collect()
}

#[test]
fn a_pools_letters_return_only_to_its_group_with_their_origin() {
    let dev = Dev::with_partitions("orders", "1");
    dev.home.run_with_stdin(&words("produce orders"), numbered(0..3));
    let first = dev.home.json(&words("consume orders --group ledger --no-follow --json"));
    let (runtime, client) = dev.connect();
    runtime.block_on(async {
        let handler = async |record: Attempt| match record.offset.0 {
            1 => Err(HandlerError::dead("the gateway is down")),
            _ => Ok(()),
        };
        let pool = client
            .consumer()
            .group("billing")
            .topics(["orders"])
            .workers(1)
            .build(handler)
            .expect("it is valid");
        let is_done = quire_test_support::wait_until("the group is done", async || {
            // The group exists only once the pool has joined.
            let group = client.admin().describe_group("billing").await.ok();
            Ok(group.filter(|group| group.offsets.iter().any(|it| it.offset.0 == 3)).map(drop))
        });
        pool.run_until(async { is_done.await.expect("it commits") }).await.expect("it stops");
    });
    assert_eq!(findings(&dev, "billing"), ["dlq.billing has 1 outstanding dead letter"]);
    assert!(run(&dev, "group explain billing").contains("quire group retry billing --dry-run"));

    assert!(notes(&dev, "group retry billing --dry-run", 0).starts_with("1 dead letter would be retried"));
    let retried = notes(&dev, "group retry billing --error gateway", 0);
    assert_contains(&retried, &["1 dead letter retried", "has no members, so the retries wait"]);
    assert!(findings(&dev, "billing").concat().contains("no member processes its retries"));

    assert_eq!(dev.home.json(&words("consume orders --group billing --no-follow --json")), first[1..2]);
    assert_eq!(run(&dev, "consume orders --group ledger --no-follow"), "");
    assert_eq!(findings(&dev, "billing"), [""; 0]);
    assert!(notes(&dev, "group retry billing", 0).contains("has no outstanding dead letters"));

    let purged = notes(&dev, "topic delete orders --purge --yes", 0);
    assert_contains(&purged, &["topic dlq.billing had its", "topic dlq.billing.retries had its"]);
}

#[test]
fn letters_in_a_topic_that_a_program_has_chosen_are_retried_and_named_by_a_purge() {
    let dev = Dev::with_partitions("orders", "1");
    run(&dev, "group reset billing --topic orders --to end");
    run(&dev, "topic create failed --partitions 1 --config errors.deadletterqueue.group.enable=true");
    produce(&dev, "failed", [letter("billing", 7, "e")]);

    assert_contains(&notes(&dev, "group retry billing", 0), &["no outstanding dead letters", "--topic"]);
    assert_contains(&notes(&dev, "group retry billing --topic failed", 0), &["1 dead letter retried"]);
    assert_eq!(consume(&dev), [7]);

    let purged = notes(&dev, "topic delete orders --purge --yes", 0);
    assert_contains(
        &purged,
        &["also erases dlq.billing.retries", "may have copies of these records: failed"],
    );
}

#[test]
fn a_retry_takes_its_groups_letters_from_all_its_topics() {
    let dev = dev_with_letters([
        letter("other", 0, "e"),
        letter("billing", 1, "e"),
        json!({ "value": "no letter" }),
    ]);
    let old = [
        "topic=orders",
        "partition=0",
        "offset=2",
        "timestamp=5",
        "group=billing",
        "attempts=3",
        "error=old",
    ];
    dev.create_topic("billing.dead", "1");
    run(&dev, &format!("produce billing.dead 2 --header quire.dead.{}", old.join(" --header quire.dead.")));
    assert!(notes(&dev, "group retry biling", 1).contains("did you mean \"billing\""));
    assert!(notes(&dev, "group retry billing --error old --dry-run", 0).starts_with("1 dead letter would"));

    let summary = dev.home.json(&words("group retry billing --json")).remove(0);
    assert_eq!(summary["retry_topic"], "dlq.billing.retries");
    let topics = summary["topics"].as_array().expect("a list").iter();
    let rows = topics
        .map(|it| json!([it["topic"], it["origins"][0]["acknowledged"], it["sources"][0]["outstanding"]]));
    assert_eq!(Value::from_iter(rows), json!([["dlq.billing", 1, 2], ["billing.dead", 1, 0]]));
    assert_eq!(consume(&dev), [1, 2]);
}

#[test]
fn alternating_letters_are_retried_and_counted_exactly() {
    let dev = dev_with_letters(
        (0..6000).map(|offset| letter("billing", offset, ["even", "odd"][offset as usize % 2])),
    );
    assert!(notes(&dev, "group retry billing --error odd", 0).starts_with("3,000 dead letters retried"));
    assert_eq!(consume(&dev), Vec::from_iter((1..6000).step_by(2)));
    assert_eq!(findings(&dev, "billing"), ["dlq.billing has 3,000 outstanding dead letters"]);

    let end = || {
        dev.home.json(&words("topic describe dlq.billing --json"))[0]["partitions"][0]["high_watermark"]
            .clone()
    };
    let before = end();
    run(&dev, "group retry billing --error odd");
    assert!(before.is_u64() && end() == before, "a run that finishes nothing appends nothing");

    assert!(notes(&dev, "group retry billing --contains 5998 --give-up", 1).contains("--yes"));
    assert!(
        notes(&dev, "group retry billing --contains 5998 --give-up --yes", 0)
            .starts_with("1 dead letter given up")
    );
    run(&dev, "group retry billing");
    assert_eq!(consume(&dev), Vec::from_iter((0..5998).step_by(2)));
    assert_eq!(findings(&dev, "billing"), [""; 0]);
}

/// Ends a run with this signal once it has written, and checks that a second run completes the selection.
fn stop_and_complete(letters: u32, signal: Signal) {
    let is_selected = |offset: &u32| offset.wrapping_mul(2_654_435_761) >> 7 & 3 != 0;
    let error = |offset| if is_selected(&offset) { "fixed" } else { "other" };
    let dev = dev_with_letters((0..letters).map(|offset| letter("billing", offset, error(offset))));
    let (runtime, client) = dev.connect();

    let first = dev.home.spawn_interruptible(&words("group retry billing --error fixed"));
    block_until("the run has written", || {
        let topic = runtime.block_on(client.admin().describe_topic_at_leaders("dlq.billing"));
        topic.is_ok_and(|topic| topic.partitions[0].high_watermark.0 > letters.into())
    });
    first.signal(signal);
    first.end();
    // A commit of the first run can complete while the second starts.
    block_until("a second run completes", || {
        dev.home.quire(&words("group retry billing --error fixed")).ok().is_ok()
    });

    let (selected, others): (Vec<_>, Vec<_>) = (0..letters).partition(is_selected);
    assert_eq!(consume(&dev), selected);
    let outstanding = quire_command::output::counted(others.len() as u64, "outstanding dead letter");
    assert_eq!(findings(&dev, "billing"), [format!("dlq.billing has {outstanding}")]);
    run(&dev, "group retry billing");
    let rest = consume(&dev);
    assert_eq!((rest.len(), BTreeSet::from_iter(rest)), (others.len(), BTreeSet::from_iter(others)));
}

#[test]
fn a_killed_run_neither_loses_nor_repeats_a_letter() {
    stop_and_complete(12_000, Signal::KILL);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_run_of_irregular_matches_is_completed() {
    stop_and_complete(100_000, Signal::INT);
}

#[test]
fn a_retry_in_the_groups_topic_needs_no_origin() {
    let dev = dev_with_letters([letter("billing", 0, "compacted"), letter("billing", 1, "deleted")]);
    run(&dev, "topic alter orders --config cleanup.policy=compact --yes");
    run(&dev, "group retry billing --error compacted");
    run(&dev, "topic delete orders --yes");
    run(&dev, "group retry billing");
    dev.create_topic("orders", "1");
    assert_eq!(consume(&dev), [0, 1]);
}

#[test]
fn a_running_group_gets_retries_only_if_a_member_reads_them() {
    let dev = dev_with_letters([letter("billing", 0, "e")]);
    let (runtime, client) = dev.connect();
    let plain = runtime.block_on(async { client.consumer().group("billing").topics(["orders"]).build() });
    let mut plain = plain.expect("it is valid");
    let polling = runtime.spawn(async move { plain.next().await.map(drop) });
    block_until("the member has joined", || run(&dev, "group list --json").contains(r#""members":1"#));
    assert_contains(
        &notes(&dev, "group retry billing", 1),
        &["nothing was sent", "reads its retry topic", "upgrade"],
    );
    assert_eq!(findings(&dev, "billing"), ["dlq.billing has 1 outstanding dead letter"]);

    let mut member = dev.home.spawn(&words("consume orders --group billing -n 1"));
    run(&dev, "group retry billing");
    assert_eq!(member.line(), "0");
    polling.abort();
}

#[test]
fn a_retry_needs_consent_if_a_member_reads_another_topic() {
    let dev = dev_with_letters([letter("billing", 0, "e")]);
    dev.create_topic("refunds", "1");
    let _member = dev.home.spawn(&words("consume refunds --group billing"));
    block_until("the member has joined", || run(&dev, "group list --json").contains(r#""members":1"#));
    assert_contains(&notes(&dev, "group retry billing", 1), &["does not subscribe to orders", "--yes"]);
}

#[test]
fn finished_letters_become_outstanding_again_only_with_consent() {
    let dev = dev_with_letters([letter("billing", 0, "e")]);
    // This reader keeps the finished letter in its topic.
    run(&dev, "group reset audit --topic dlq.billing --to beginning");
    run(&dev, "group retry billing");
    assert_contains(&notes(&dev, "group delete dlq.billing@sent", 1), &["outstanding again", "--yes"]);
}

#[test]
fn a_share_group_gets_its_retries_at_the_origin_until_a_rust_worker_joins() {
    let dev = Dev::with_partitions("orders", "1");
    dev.home.run_with_stdin(&words("produce orders"), "0\n1\n");
    run(&dev, "group reset mailers --share --topic orders --to end");
    run(&dev, "group reset ledger --topic orders --to end");
    run(&dev, "topic create dlq.mailers --config errors.deadletterqueue.group.enable=true");
    let share_letter = |offset| {
        let mut letter = letter("mailers", offset, "e");
        letter["headers"].as_object_mut().expect("an object").retain(|name, _| name.starts_with("__dlq"));
        letter
    };
    produce(&dev, "dlq.mailers", [0, 1].map(share_letter));

    let refusal = notes(&dev, "group retry mailers --contains 0", 1);
    assert_contains(
        &refusal,
        &["group ledger also reads orders", "Rust members skip", "quire.retry.group", "--yes"],
    );
    run(&dev, "group retry mailers --contains 0 --yes");
    assert_eq!(run(&dev, "consume orders --group ledger --no-follow"), "");
    assert_eq!(run(&dev, "consume orders --share-group mailers -n 1 --format %o:%s"), "0:0");

    run(&dev, "group retry mailers");
    assert_eq!(run(&dev, "consume orders --share-group mailers -n 1 --format %t:%o:%s"), "orders:1:1");
    assert_eq!(run(&dev, "consume orders --no-follow"), "0\n1\n0\n");
}

#[test]
fn one_refusal_has_all_grants_that_a_retry_needs() {
    let dev = dev_with_letters([letter("other", 0, "e"), letter("billing", 1, "e")]);
    let profile = dev.home.file("user.toml", "");
    dev.home
        .stdout(&[&words("user create ann --may join:billing --yes --out")[..], &[path(&profile)]].concat());
    run(&dev, "acl add ann describe --topic orders --yes");
    let retry = ["group", "retry", "billing", "--profile", path(&profile)];

    let refusal = dev.home.expect_failure(&retry, Exit::Refused as i32);
    for line in refusal.lines() {
        if let Some((_, grant)) = line.split_once("quire acl add ") {
            run(
                &dev,
                &format!("acl add {} --yes", grant.split(" --profile").next().expect("it has a start")),
            );
        }
    }
    dev.home.stdout(&retry);
    assert_eq!(consume(&dev), [1]);
}

#[test]
fn retries_are_deleted_or_skipped_only_with_consent() {
    let dev = dev_with_letters([letter("billing", 0, "first"), letter("billing", 1, "second")]);
    let expect_question =
        |line: &str, warning: &str| assert_contains(&notes(&dev, line, 1), &[warning, "--yes"]);
    expect_question(
        "group reset dlq.billing@sent --topic dlq.billing --to end",
        "2 outstanding dead letters",
    );
    run(&dev, "group retry billing --error first");
    expect_question(
        "group reset billing --topic dlq.billing.retries --to end",
        "group billing would lose retries",
    );
    expect_question("topic delete dlq.billing.retries", "warning: group billing would lose retries");
    expect_question("group delete billing", "warning: group billing has not started to read its retries");
    expect_question(
        "topic delete dlq.billing orders --purge",
        "warning: 1 outstanding dead letter of dlq.billing",
    );
    expect_question("topic delete dlq.billing orders --purge", "warning: group billing would lose retries");
    assert_eq!(consume(&dev), [0]);

    run(&dev, "group retry billing");
    expect_question("topic delete dlq.billing.retries", "warning: group billing would lose");
    expect_question(
        "group reset billing --topic dlq.billing.retries --to end",
        "warning: group billing would skip",
    );
    run(&dev, "group reset billing --to end");
    assert_eq!(consume(&dev), [1]);
    run(&dev, "group reset billing --to beginning");
    assert_eq!(consume(&dev), [0; 0]);

    // This test has made the dead-letter topic, so that topic may have other records.
    let refused = notes(&dev, "topic delete orders --purge", 1);
    assert_contains(
        &refused,
        &["will be refused, because dlq.billing", "quire topic delete dlq.billing --purge"],
    );
    assert!(!refused.contains("also erases"), "{refused}");
    run(&dev, "topic delete dlq.billing --purge");
    assert_contains(&notes(&dev, "topic delete orders --purge", 0), &["topic dlq.billing.retries had its"]);
}
