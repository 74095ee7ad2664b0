//! `quire group reset --live` and `--undo`, `pause` and `resume`, with members of the Rust client.

use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{ChildProcess, Dev, numbered, path, words};

/// Starts a member that has read and committed ten records.
fn running_group(flags: &str) -> (Dev, ChildProcess) {
    let dev = Dev::with_partitions("orders", "1");
    produce(&dev, 0..10);
    let mut member = dev.home.spawn(&words(&format!("consume orders --group billing --follow{flags}")));
    expect_records(&mut member, 0..10);
    block_until("the member has committed", || committed(&dev) == 10);
    (dev, member)
}

fn produce(dev: &Dev, numbers: std::ops::Range<u32>) {
    dev.home.run_with_stdin(&["produce", "orders"], numbered(numbers));
}

fn committed(dev: &Dev) -> serde_json::Value {
    dev.home.json(&words("group describe billing --json"))[0]["partitions"][0]["committed"].clone()
}

#[track_caller]
fn expect_records(member: &mut ChildProcess, numbers: std::ops::Range<u32>) {
    numbers.for_each(|number| assert_eq!(member.line().trim_end(), number.to_string()));
}

#[test]
fn the_partitions_of_a_deleted_topic_are_explained_as_such() {
    let (dev, member) = running_group("");
    member.signal(Signal::STOP);
    dev.home.stdout(&words("topic delete orders"));
    dev.create_topic("orders", "1");
    let explained = dev.home.stdout(&words("group explain billing"));
    assert!(explained.contains("1 partition of a topic that was deleted"), "{explained}");
    assert!(!explained.contains("quire topic describe"), "{explained}");
}

#[test]
fn a_running_member_replays_pauses_skips_and_undoes() {
    let (dev, mut member) = running_group("");
    let run = |line: &str| dev.home.stdout(&words(line));
    assert!(dev.home.expect_failure(&words("group reset billing --to 4"), 1).contains("add --live"));
    assert!(
        dev.home.expect_failure(&words("group reset billing --undo --live"), 1).contains("no reset to undo")
    );
    let typo = dev.home.expect_failure(&words("group reset biling --topic orders --to 4 --live"), 1);
    assert!(typo.contains("did you mean \"billing\"?"), "{typo}");
    let (_, notes) = dev.home.output(&words("group reset billing --to 4 --live"), 0);
    assert!(notes.trim_end().ends_with("offsets outside Quire: change them there too"), "{notes}");
    assert!(!notes.contains("warning"), "{notes}");
    expect_records(&mut member, 4..10);

    run("group pause billing");
    produce(&dev, 10..15);
    dev.home.wait_for_coordinators("group");
    for line in ["group describe billing", "group explain billing"] {
        assert!(run(line).contains("paused by admin"), "{line}: {}", run(line));
    }
    // These views leave the pauses out if the coordinators take seconds, as they can on a busy machine.
    for line in ["group list", "cluster status"] {
        block_until(line, || run(line).contains("paused by admin"));
    }
    let findings = dev.home.json(&words("group explain billing --json")).remove(0)["findings"].clone();
    assert_eq!(findings.as_array().map(Vec::len), Some(1), "a paused group is not stuck: {findings}");
    assert!(
        dev.home
            .output(&words("group reset billing --shift +2 --live --yes"), 0)
            .1
            .contains("when it is resumed")
    );
    assert_eq!(
        dev.home.json(&words("group resume billing --json")),
        [json!({ "name": "billing", "paused": false })]
    );
    expect_records(&mut member, 12..15);
    run("group reset billing --undo --live");
    expect_records(&mut member, 10..15);
    assert!(run("group resume billing").contains("was not paused"));
}

#[test]
fn the_command_names_a_member_that_does_not_respond_and_the_reset_ends_without_it() {
    let (dev, mut member) = running_group(" --instance-id worker --session-timeout 10m");
    member.signal(Signal::STOP);
    let error = dev.home.expect_failure(&words("group reset billing --to 3 --live --timeout 1s"), 1);
    for part in [
        "member worker",
        "has not given up its partitions",
        "the group removes it in",
        "the change continues",
    ] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(committed(&dev), 10);
    assert!(
        dev.home
            .expect_failure(&words("group resume billing --timeout 1s"), 1)
            .contains("reset is cancelled")
    );
    dev.home.expect_failure(&words("group reset billing --to 3 --live --timeout 1s"), 1);
    member.signal(Signal::CONT);
    expect_records(&mut member, 3..10);
}

#[test]
fn explain_shows_the_first_uncommitted_record_and_the_command_that_skips_it() {
    let dev = Dev::with_partitions("orders", "1");
    produce(&dev, 0..10);
    let mut dead = dev.home.spawn(&words("consume orders --group dead --follow --session-timeout 10m"));
    expect_records(&mut dead, 0..10);
    block_until("the member has committed", || {
        dev.home.json(&words("group describe dead --json"))[0]["partitions"][0]["committed"] == 10
    });
    dead.signal(Signal::STOP);

    // This member sends heartbeats, and hangs on its first record.
    dev.home.stdout(&words("group reset billing --topic orders --to 10"));
    produce(&dev, 10..13);
    let (runtime, client) = dev.connect();
    let group = client.consumer().group("billing").topics(["orders"]);
    let mut member = runtime.block_on(group.start()).expect("it starts");
    runtime.block_on(member.next()).expect("a record");

    let explain = || dev.home.stdout(&words("group explain billing"));
    block_until("the partition has stalled", || explain().contains("skip it: quire "));
    let of_dead = dev.home.stdout(&words("group explain dead"));
    assert!(of_dead.contains("has sent no heartbeat") && !of_dead.contains("skip"), "{of_dead}");
    let report = explain();
    assert!(!report.contains("librdkafka"), "{report}");
    for part in ["first uncommitted record has offset 10", "value \"10\"", "may have paused the partition"] {
        assert!(report.contains(part), "{report}");
    }
    let command =
        report.lines().find_map(|line| line.split_once("skip it: quire ")).expect("it has a command").1;
    dev.home.expect_failure(&words(&format!("{command} --timeout 1s")), 1);
    assert!(!explain().contains("skip it"), "the reset is under way");
    assert!(command.ends_with("--partition 0 --to 11 --forward-only --live --yes"), "{command}");
}

#[test]
fn a_topic_that_the_group_has_left_is_no_lag_and_its_offsets_can_be_deleted() {
    for kind in ["--group", "--share-group"] {
        let dev = Dev::with_partitions("orders", "1");
        dev.create_topic("old", "1");
        dev.home.run_with_stdin(&words("produce old"), numbered(0..5));
        dev.home.stdout(&words(&format!("consume old {kind} billing -n 5")));
        dev.home.run_with_stdin(&words("produce old"), numbered(5..8));
        produce(&dev, 0..1);
        let mut member = dev.home.spawn(&words(&format!("consume orders {kind} billing --follow")));
        expect_records(&mut member, 0..1);

        let describe = || dev.home.json(&words("group describe billing --json")).remove(0);
        block_until("the group has no lag", || describe()["lag"] == 0);
        assert_eq!(describe()["partitions"][1]["lag"], 3, "{kind}");
        let explained = dev.home.stdout(&words("group explain billing"));
        assert!(explained.contains("no member subscribes to old"), "{explained}");

        let refusal = dev.home.expect_failure(&words("group delete billing --topic orders --yes"), 1);
        assert!(refusal.contains("subscribes to orders"), "{refusal}");
        let advice =
            explained.lines().find_map(|line| line.split_once("needs: quire ")).expect("a command").1;
        assert!(dev.home.expect_failure(&words(advice), 1).contains("--yes"));
        for topics in [json!(["old"]), json!([])] {
            assert_eq!(dev.home.json(&words(&format!("{advice} --yes --json")))[0]["topics"], topics);
        }
        assert_eq!(describe()["partitions"].as_array().map(Vec::len), Some(1));
        produce(&dev, 1..2);
        expect_records(&mut member, 1..2);
    }
}

#[test]
fn a_forward_reset_can_be_repeated_and_never_rewinds() {
    let dev = Dev::with_partitions("orders", "1");
    produce(&dev, 0..10);
    dev.home.stdout(&words("group reset billing --topic orders --to 5"));
    for flags in ["--to 6 --live --yes", "--to 6 --live", "--to 2"] {
        dev.home.stdout(&words(&format!("group reset billing --forward-only {flags}")));
        assert_eq!(committed(&dev), 6, "{flags}");
    }
    dev.home.stdout(&words("group reset billing --undo"));
    assert_eq!(committed(&dev), 5);
}

#[test]
fn an_undo_cancels_an_unfinished_reset_and_leaves_the_one_before() {
    for is_paused in [false, true] {
        let (dev, mut member) = running_group(" --session-timeout 10m");
        let unfinished = |line: &str| dev.home.expect_failure(&words(&format!("{line} --timeout 1s")), 1);
        dev.home.stdout(&words("group reset billing --to 8 --live"));
        expect_records(&mut member, 8..10);
        produce(&dev, 10..12);
        expect_records(&mut member, 10..12);
        block_until("the member has committed", || committed(&dev) == 12);

        member.signal(Signal::STOP);
        if is_paused {
            unfinished("group pause billing");
        }
        unfinished("group reset billing --to 0 --live");
        assert!(unfinished("group reset billing --undo --live --partition 0").contains("as a whole"));
        assert!(unfinished("group reset billing --undo --live").contains("reset is cancelled"));

        member.signal(Signal::CONT);
        assert_eq!(dev.home.stdout(&words("group resume billing")).contains("continues"), is_paused);
        produce(&dev, 12..13);
        expect_records(&mut member, 12..13);
    }
}

#[test]
fn a_pause_gives_every_partition_an_offset_and_names_those_with_records() {
    let dev = Dev::with_partitions("orders", "4");
    let fill = |index| dev.home.run_with_stdin(&["produce", "orders", "--partition", index], numbered(0..10));
    let offsets = || {
        let group = dev.home.json(&words("group describe billing --json")).remove(0);
        json!([0, 1, 2, 3].map(|index| &group["partitions"][index]["committed"]))
    };
    fill("0");
    fill("1");
    dev.home.stdout(&words("topic trim orders --partition 1 --before 3 --yes"));
    dev.home.stdout(&words("group reset billing --topic orders --partition 0 --to 7"));

    assert!(dev.home.expect_failure(&words("group pause billing"), 1).contains("--yes"));
    let (_, notes) = dev.home.output(&words("group pause billing --yes"), 0);
    assert!(notes.contains("no offset in partition 1 of orders"), "{notes}");
    assert_eq!(offsets(), json!([7, 3, 0, 0]));

    fill("1");
    fill("2");
    let skip = notes
        .lines()
        .find_map(|line| line.split_once("before the pause: quire "))
        .expect("it has a command")
        .1;
    for line in [skip, skip, "topic trim orders --partition 2 --before 4 --yes", "group resume billing"] {
        dev.home.stdout(&words(line));
    }
    assert_eq!(offsets(), json!([7, 10, 4, 0]));
}

#[test]
fn a_topic_that_is_first_subscribed_during_a_pause_keeps_its_records_or_is_named() {
    let dev = Dev::with_partitions("orders", "3");
    let fill = |index| dev.home.run_with_stdin(&["produce", "orders", "--partition", index], numbered(0..10));
    let describe = || dev.home.json(&words("group describe billing --json")).remove(0);
    fill("0");
    dev.create_topic("refunds", "1");
    dev.home.stdout(&words("group reset billing --topic refunds --to 0"));
    dev.home.stdout(&words("group pause billing"));

    // The member is stopped, so that it commits nothing itself.
    let member = dev.home.spawn(&words("consume orders --group billing --follow --session-timeout 10m"));
    block_until("the member has joined", || !describe()["members"][0].is_null());
    member.signal(Signal::STOP);
    fill("1");
    assert!(dev.home.expect_failure(&words("group resume billing"), 1).contains("--yes"));
    let (_, notes) = dev.home.output(&words("group resume billing --timeout 1s --yes"), 1);

    let group = describe();
    assert_eq!(json!([0, 1, 2].map(|index| &group["partitions"][index]["committed"])), json!([null, 0, 0]));
    assert!(notes.contains("warning: the group has no offset in orders"), "{notes}");
}

#[test]
fn an_undo_restores_the_offsets_of_a_stopped_group_and_can_be_undone() {
    let dev = Dev::with_partitions("orders", "2");
    dev.home.run_with_stdin(&words("produce orders --partition 0"), numbered(0..10));
    let offsets = |line: &str| {
        dev.home.stdout(&words(line));
        let group = dev.home.json(&words("group describe billing --json")).remove(0);
        json!([group["partitions"][0]["committed"], group["partitions"][1]["committed"]])
    };
    assert_eq!(offsets("group reset billing --topic orders --partition 0 --to 7"), json!([7, null]));
    assert_eq!(offsets("group reset billing --to beginning"), json!([0, 0]));
    let planned = dev.home.json(&words("group reset billing --undo --dry-run --json"));
    assert_eq!(Vec::from_iter(planned.iter().map(|it| it["to"].as_u64())), [Some(7), None]);
    let refusal = dev.home.expect_failure(&words("group reset billing --undo"), 1);
    assert!(refusal.contains("would skip 7 unread records") && refusal.contains("--yes"), "{refusal}");
    assert_eq!(offsets("group reset billing --undo --yes"), json!([7, null]));
    assert_eq!(offsets("group reset billing --undo"), json!([0, 0]));
    dev.home.stdout(&words("topic trim orders --partition 0 --before 8 --yes"));
    assert_eq!(offsets("group reset billing --undo --partition 0 --yes"), json!([8, 0]));
    assert_eq!(offsets("group reset billing --undo --partition 1"), json!([8, null]));
    let repeated = dev.home.expect_failure(&words("group reset billing --undo --partition 1"), 1);
    assert!(repeated.contains("has no reset left to undo"), "{repeated}");
}

#[test]
fn an_undo_keeps_the_part_of_a_deleted_topic_for_its_undeletion() {
    let dev = Dev::with_partitions("orders", "1");
    let notes = |line: &str| dev.home.output(&words(line), 0).1;
    let planned = |line: &str| {
        let rows = dev.home.json(&words(&format!("{line} --dry-run --json")));
        Vec::from_iter(rows.iter().map(|row| json!([row["topic"], row["from"], row["to"]])))
    };
    notes("topic create refunds --partitions 1");
    notes("produce orders one");
    notes("produce refunds one");
    notes("group reset billing --topic orders --topic refunds --to beginning");
    notes("group reset billing --to end --yes");
    notes("topic delete refunds --yes");

    let undone = notes("group reset billing --undo");
    assert!(undone.contains("also moved 1 partition of topics that are deleted"), "{undone}");
    assert!(undone.contains("leaves 1 partition to a later undo"), "{undone}");
    notes("topic undelete refunds");
    assert_eq!(planned("group reset billing --undo"), [json!(["refunds", 1, 0])]);
    notes("group reset billing --undo");
    let repeated = notes("group reset billing --undo --dry-run");
    assert!(repeated.contains("warning: group billing would skip 1 unread record"), "{repeated}");
}

#[test]
fn a_change_needs_the_permissions_of_a_reset() {
    let dev = Dev::with_partitions("orders", "1");
    dev.home.stdout(&words("group reset billing --topic orders --to 0"));
    let profile = dev.home.path().join("worker.toml");
    dev.home.stdout(&["user", "create", "worker", "--out", path(&profile)]);
    let assert_all_exit_with = |code| {
        for line in ["group pause billing", "group reset billing --to 0 --live", "group resume billing"] {
            dev.home.output(&[&words(line)[..], &["--profile", path(&profile)]].concat(), code);
        }
    };
    dev.home.stdout(&words("acl add worker consume --topic orders"));
    dev.home.stdout(&words("acl add worker member --group billing"));
    assert_all_exit_with(4);
    dev.home.stdout(&words("acl remove worker member --group billing --yes"));
    dev.home.stdout(&words("acl add worker join --group billing"));
    assert_all_exit_with(0);
}

#[test]
fn a_change_of_a_group_without_members_names_the_consumers_that_do_not_follow() {
    let (dev, _member) = running_group("");
    dev.home.stdout(&words("group reset flink --topic orders --to 2 --yes"));
    for command in ["reset --to 1 --live", "pause"] {
        let has_note = |group| {
            let (_, notes) = dev.home.output(&words(&format!("group {command} {group}")), 0);
            notes.contains("assign partitions to themselves")
        };
        assert_eq!(["flink", "billing"].map(has_note), [true, false], "{command}");
    }
}
