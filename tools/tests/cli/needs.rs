//! A command that deletes or skips records names who still needs them, and a script then needs `--yes`.

use quire_client::{Offset, Record};
use quire_test_support::block_until;
use serde_json::{Value, json};

use crate::site::assert_contains;
use crate::support::{Dev, Home, numbered, path, words};

/// Starts a broker whose topic `orders` has 100 records, of which the group `billing` has read 10.
fn lagging_group() -> Dev {
    let dev = Dev::with_partitions("orders", "1");
    dev.home.run_with_stdin(&words("produce orders"), numbered(0..100));
    dev.home.stdout(&words("group reset billing --topic orders --to 10"));
    dev
}

fn notes(dev: &Dev, line: &str) -> String {
    dev.home.output(&words(line), 0).1
}

/// Expects that a script is refused with this warning.
#[track_caller]
fn expect_question(dev: &Dev, line: &str, warning: &str) {
    let refusal = dev.home.output(&words(line), 1).1;
    assert_contains(&refusal, &[&format!("warning: {warning}"), "--yes"]);
}

fn offsets(dev: &Dev, group: &str) -> Value {
    let described = dev.home.json(&["group", "describe", group, "--json"]).remove(0);
    let partitions = described["partitions"].as_array().expect("a list");
    partitions.iter().map(|it| json!([it["topic"], it["committed"]])).collect()
}

#[test]
fn every_deletion_names_the_groups_with_unread_records() {
    let dev = lagging_group();
    notes(&dev, "group reset mailers --share --topic orders --to 40");
    notes(&dev, "group reset done --topic orders --to end");

    assert!(!notes(&dev, "topic trim orders --before 10 --dry-run").contains("warning"));
    let trim = notes(&dev, "topic trim orders --before 50 --dry-run");
    assert_contains(
        &trim,
        &[
            "group billing would lose 40 unread records of orders",
            "share group mailers would lose 10 unfinished jobs",
        ],
    );
    assert!(!trim.contains("group done"), "{trim}");

    let all = "group billing would lose 90 unread records of orders";
    for line in [
        "topic trim orders --before end",
        "topic delete orders",
        "topic delete orders --purge",
        "topic alter orders --config retention.ms=1",
        "topic alter orders --config cleanup.policy=compact",
    ] {
        expect_question(&dev, line, all);
    }
    for file in ["topics = []", "[[topics]]\nname = \"orders\"\nconfig = { \"retention.ms\" = \"1\" }"] {
        let file = dev.home.file("cluster.toml", file);
        let refusal = dev.home.output(&["apply", path(&file), "--prune", "topics"], 1).1;
        assert_contains(&refusal, &[all, "--allow-data-loss"]);
    }
    expect_question(
        &dev,
        "group delete done billing",
        "group billing would lose its offsets, and could then skip 90",
    );
    assert_eq!(offsets(&dev, "done"), json!([["orders", 100]]));

    notes(&dev, "group delete billing mailers --yes");
    assert!(!notes(&dev, "topic delete orders").contains("warning"));
}

#[test]
fn a_reset_needs_consent_only_if_it_skips_records() {
    let dev = lagging_group();
    // The last hour begins after the group's position in the topic `old`.
    dev.create_topic("old", "1");
    let old = "{\"value\":\"old\",\"timestamp\":1371081600000}\n".repeat(5);
    dev.home.run_with_stdin(&words("produce old --input ndjson"), old);
    notes(&dev, "group reset billing --topic old --to 2");

    expect_question(
        &dev,
        "group reset billing --to 1h --live",
        "group billing would skip 3 unread records of old",
    );
    for target in ["--to end", "--to 100", "--shift +500", "--to 0=100 --forward-only"] {
        let line = format!("group reset billing --topic orders {target}");
        expect_question(&dev, &line, "group billing would skip 90 unread records of orders");
    }
    assert_eq!(offsets(&dev, "billing"), json!([["old", 2], ["orders", 10]]));

    notes(&dev, "group reset billing --topic orders --to 1h");
    notes(&dev, "group reset billing --to 1h --yes");
    assert_eq!(offsets(&dev, "billing"), json!([["old", 5], ["orders", 0]]));
}

#[test]
fn a_transactions_marker_is_no_unread_record() {
    let dev = Dev::with_partitions("orders", "1");
    let (runtime, client) = dev.connect();
    runtime.block_on(async {
        let mut producer = client.producer().transactional("shop").start().await.expect("it starts");
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("orders", Record::from_value("paid")).await.expect("it is acknowledged");
        transaction.commit().await.expect("it commits");
    });
    notes(&dev, "group reset billing --topic orders --to 1");
    block_until("the marker is written", || {
        dev.home.json(&words("group describe billing --json"))[0]["partitions"][0]["end"] == 2
    });

    assert!(!notes(&dev, "topic delete orders").contains("warning"));
}

#[test]
fn outstanding_dead_letters_need_their_topic_and_their_origin() {
    let dev = lagging_group();
    dev.create_topic("billing.dead", "1");
    dev.home.run_with_stdin(&words("produce billing.dead"), numbered(0..5));
    expect_question(&dev, "topic delete billing.dead", "5 outstanding dead letters of billing.dead");

    notes(&dev, "group reset billing.dead@sent --topic billing.dead --to 2 --yes");
    expect_question(&dev, "topic trim billing.dead --before 4", "2 outstanding dead letters");
    expect_question(&dev, "group reset billing.dead@sent --to end", "3 outstanding dead letters");
    notes(&dev, "group reset billing --to end --yes");
    expect_question(
        &dev,
        "topic delete orders",
        "group billing has 3 outstanding dead letters in billing.dead",
    );
    assert!(!notes(&dev, "topic trim orders --before end --dry-run").contains("warning"), "they have copies");

    notes(&dev, "group reset billing.dead@sent --to end --yes");
    notes(&dev, "topic delete orders billing.dead");
}

#[test]
fn a_trim_names_the_records_that_the_archive_lacks() {
    let bucket = Home::new();
    let dev = Dev::start_in(Home::new(), &["--ephemeral", "--archive", path(bucket.path())]);
    notes(&dev, "topic create orders --partitions 1 --config archive.interval.ms=1h");
    dev.home.run_with_stdin(&words("produce orders"), numbered(0..5));
    notes(&dev, "archive checkpoint");
    dev.home.run_with_stdin(&words("produce orders"), numbered(5..8));

    assert!(!notes(&dev, "topic trim orders --before 5 --dry-run").contains("warning"));
    expect_question(&dev, "topic trim orders --before 7", "the archive lacks 2 records of orders");
}

#[test]
fn a_live_reset_is_refused_while_a_member_reads_from_its_own_offsets() {
    let dev = lagging_group();
    let (runtime, client) = dev.connect();
    let group = client.consumer().group("billing").topics(["orders"]);
    let group = group.start_offsets(async |_| Ok::<_, String>(Some(Offset(10))));
    let mut member = runtime.block_on(group.start()).expect("it starts");
    runtime.spawn(async move { while member.next().await.is_ok() {} });
    block_until("the member has read all records", || offsets(&dev, "billing") == json!([["orders", 100]]));

    let refusal = dev.home.expect_failure(&words("group reset billing --to beginning --live --yes"), 1);
    assert_contains(
        &refusal,
        &["nothing changed", "stores its offsets outside Quire", "quire group pause billing"],
    );
    assert_eq!(offsets(&dev, "billing"), json!([["orders", 100]]));

    notes(&dev, "group pause billing");
    expect_question(&dev, "group reset billing --to beginning --live", "member ");
    notes(&dev, "group reset billing --to beginning --live --yes");
}
