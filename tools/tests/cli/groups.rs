//! `quire group` and `quire consume --group`

use std::time::Instant;

use quire_test_support::HANG_TIMEOUT;
use rustix::process::Signal;

use crate::support::{ChildProcess, Dev, ignores_signal, numbered, text, words};

fn fill_topic(dev: &Dev) {
    dev.create_topic("flights", "2");
    let lines: String = (0..100).map(|number| format!("{number}:{number}\n")).collect();
    dev.home.run_with_stdin(&["produce", "flights", "--key-separator", ":"], lines.as_str());
}

#[test]
fn settings_are_set_listed_and_unset() {
    let dev = Dev::with_topic("flights");
    let home = &dev.home;
    let shown = home.json(&words("group config mailers --set share.session.timeout.ms=6s --json")).remove(0);
    assert_eq!(shown["overrides"], serde_json::json!({"share.session.timeout.ms": "6000"}));
    assert_eq!(shown["values"]["share.heartbeat.interval.ms"], "2000");
    assert_eq!(home.stdout(&words("group config")), "mailers\n");
    let error = home.expect_failure(&words("group config mailers --unset share.session.timeout"), 1);
    assert!(error.contains("did you mean share.session.timeout.ms?"), "{error}");
    home.stdout(&words("group config mailers --unset share.session.timeout.ms"));
    assert_eq!(home.stdout(&words("group config")), "");

    let warning = |topic: &str| {
        let line = format!("group config mailers --set errors.deadletterqueue.topic.name={topic}");
        home.output(&words(&line), 0).1
    };
    assert!(warning("flights").contains("starts with \"dlq.\""));
    assert_eq!(warning("dlq.a"), "", "the brokers create a missing topic");
    dev.create_topic("dlq.a", "1");
    assert!(warning("dlq.a").contains("next: quire topic alter dlq.a"));
    home.stdout(&words("topic alter dlq.a --config errors.deadletterqueue.group.enable=true"));
    assert_eq!(warning("dlq.a") + &warning(""), "");
}

#[test]
fn a_member_that_misses_deleted_records_continues_and_exits_with_1() {
    let dev = Dev::with_partitions("orders", "1");
    let home = &dev.home;
    home.run_with_stdin(&["produce", "orders"], numbered(0..10).as_str());
    home.stdout(&words("consume orders --group billing -n 1"));
    home.stdout(&words("topic trim orders --before 8 --yes"));

    for group in ["billing", "new --from 1"] {
        let line = format!("consume orders --no-follow --group {group}");
        let (records, notes) = home.output(&words(&line), 1);
        assert_eq!(records, numbered(8..10));
        assert!(notes.contains("up to 7 records had been deleted"), "{notes}");
        assert_eq!(home.stdout(&words(&line)), "", "the loss is reported once");
    }
}

#[test]
fn members_of_a_share_group_print_each_record_once() {
    let dev = Dev::with_topic("mails");
    let home = &dev.home;
    home.stdout(&words("group config mailers --set share.auto.offset.reset=earliest"));
    home.run_with_stdin(&["produce", "mails"], numbered(0..300).as_str());

    // Each member has locked more records than it prints, and gives those back.
    let consume = |count| home.stdout(&words(&format!("consume mails --share-group mailers -n {count}")));
    let mut printed: Vec<u32> = [70, 70, 70, 70, 20]
        .map(consume)
        .concat()
        .lines()
        .map(|line| line.parse().expect("a number"))
        .collect();
    printed.sort_unstable();
    assert_eq!(printed, Vec::from_iter(0..300));

    let error = home.expect_failure(&words("consume mails --group mailers"), 1);
    assert!(error.contains("share group"), "{error}");
}

#[test]
fn the_lag_of_a_share_group_omits_records_that_are_too_old_for_its_start() {
    let dev = Dev::with_partitions("mails", "2");
    let home = &dev.home;
    let old = "{\"value\": \"old\", \"timestamp\": 1357603200000}\n".repeat(5);
    home.run_with_stdin(&words("produce mails --partition 1 --input ndjson"), old);
    home.run_with_stdin(&words("produce mails --partition 1"), numbered(0..3));
    home.stdout(&words("group reset mailers --share --topic mails --partition 0 --to end"));

    for (duration, lag) in [("P36500D", 8), ("PT1H", 3), ("PT0S", 0)] {
        home.stdout(&words(&format!(
            "group config mailers --set share.auto.offset.reset=by_duration:{duration}"
        )));
        let group = home.json(&words("group describe mailers --json")).remove(0);
        assert_eq!(group["partitions"][1]["lag"], lag, "{duration}");
    }
    let explained = home.stdout(&words("group explain mailers"));
    assert!(explained.contains("makes the group skip 8 records"), "{explained}");
}

#[test]
fn a_share_group_is_created_reset_and_deleted() {
    let dev = Dev::start();
    let home = &dev.home;
    fill_topic(&dev);
    home.stdout(&words("group reset billing --topic flights --to end"));
    assert!(
        home.expect_failure(&words("group reset billing --share --to 0"), 1).contains("is a consumer group")
    );
    home.stdout(&words("group config mailers --set share.auto.offset.reset=latest"));
    home.stdout(&words("group reset mailers --share --topic flights --partition 1 --to end"));
    home.stdout(&words("group reset mailers --shift -10"));
    home.wait_for_coordinators("group");
    let listed = home.json(&words("group list --json"));
    assert_eq!(Vec::from_iter(listed.iter().map(|group| &group["type"])), ["consumer", "share"]);
    // The other partition will start at its end.
    let page = home.stdout(&words("group describe mailers"));
    for shown in ["protocol share", "OLDEST HELD BY", "lag 10 records", "delivery limit 5"] {
        assert!(page.contains(shown), "{page}");
    }
    let explained = home.stdout(&words("group explain mailers"));
    assert!(explained.contains("makes the group skip"), "{explained}");
    let warning = |group: &str| {
        home.output(&words(&format!("group config {group} --set share.auto.offset.reset=earliest")), 0).1
    };
    assert!(warning("mailers").contains("does not apply to 1 partition that the group has started"));
    assert_eq!(warning("new") + &warning("billing"), "");
    home.stdout(&words("group delete mailers --yes"));
    assert_eq!(home.json(&words("group list --json")).len(), 1);
}

#[test]
fn group_resumes_resets_and_is_deleted() {
    let dev = Dev::start();
    let home = &dev.home;
    fill_topic(&dev);
    let first =
        home.stdout(&["consume", "flights", "--group", "billing", "-n", "60", "--format", "%p:%o\\n"]);
    let second = home.stdout(&["consume", "flights", "-g", "billing", "-n", "40", "--format", "%p:%o\\n"]);
    let mut places: Vec<_> = first.lines().chain(second.lines()).collect();
    places.sort_unstable();
    places.dedup();
    assert_eq!(places.len(), 100, "nothing twice, nothing missing");

    home.wait_for_coordinators("group");
    let listed = home.json(&["group", "list", "--json"]);
    assert_eq!(
        (listed.len(), &listed[0]["name"], &listed[0]["state"]),
        (1, &"billing".into(), &"empty".into())
    );
    let described = &home.json(&["group", "describe", "billing", "--json"])[0];
    assert_eq!((&described["lag"], described["partitions"].as_array().map(Vec::len)), (&0.into(), Some(2)));
    let page = home.stdout(&["group", "describe", "billing"]);
    assert!(page.starts_with("billing   empty   generation ") && page.contains("EXPIRES IN"), "{page}");

    let planned = home.stdout(&["group", "reset", "billing", "--shift", "-10", "--dry-run"]);
    assert!(planned.contains("-10"), "{planned}");
    let lag = |home: &crate::support::Home| {
        home.json(&["group", "describe", "billing", "--json"])[0]["lag"].as_u64().expect("a number")
    };
    assert_eq!(lag(home), 0, "a dry run changes nothing");
    home.stdout(&["group", "reset", "billing", "--shift", "-10"]);
    assert_eq!(lag(home), 20);
    let output = home.stdout(&["group", "explain", "billing"]);
    assert!(
        output.contains("no member processes its 20 waiting records") && output.contains("    → start its"),
        "{output}"
    );
    let findings = &home.json(&["group", "explain", "billing", "--json"])[0]["findings"];
    assert_eq!(findings[0]["weight"], "stuck");
    home.stdout(&["group", "reset", "billing", "--to", "beginning", "--partition", "1"]);
    let again = home.stdout(&["consume", "flights", "--group", "billing", "-n", "1", "--format", "%o\\n"]);
    assert!(!again.is_empty());

    assert_eq!(home.stdout(&["group", "delete", "billing", "--yes"]), "deleted group billing\n");
    let gone = home.expect_failure(&["group", "describe", "billing"], 1);
    assert!(gone.contains("(UNKNOWN_GROUP, not retriable)") && gone.contains("quire group list"), "{gone}");
}

#[test]
fn invalid_group_commands_are_rejected() {
    let dev = Dev::start();
    let home = &dev.home;
    let gone = home.expect_failure(&["group", "reset", "nobody", "--to", "end"], 2);
    assert!(gone.contains("--topic TOPIC"), "{gone}");
    let gone = home.expect_failure(&["consume", "nothing", "--group", "g"], 1);
    assert!(gone.contains("quire topic create nothing"), "{gone}");
    for name in ["", "two\nlines", "bell\u{7}"] {
        home.expect_failure(&["consume", "t", "--group", name], 2);
        home.expect_failure(&["group", "reset", name, "--to", "end", "--topic", "t"], 2);
    }
    for line in [
        "consume t --group g --partition 1",
        "consume t --group g --until end",
        "consume t --instance-id a",
        "consume t --group g --session-timeout 10ms",
        "group reset g --to end --shift 1",
        "group reset g",
    ] {
        home.expect_failure(&line.split(' ').collect::<Vec<_>>(), 2);
    }
}

/// Waits until the consumer has partitions, then sends SIGINT.
fn interrupt_once_assigned(mut consumer: ChildProcess) {
    loop {
        let line = consumer.error_line();
        assert!(!line.is_empty(), "it ended: {}", text(&consumer.end().stderr));
        if line.starts_with("reading ") {
            break;
        }
    }
    consumer.signal(Signal::INT);
    consumer.end();
}

#[test]
fn new_group_has_lag_and_shift_needs_committed_offsets() {
    let dev = Dev::with_partitions("t", "2");
    let home = &dev.home;
    interrupt_once_assigned(home.spawn(&["consume", "t", "--group", "sp ace"]));
    let described = &home.json(&["group", "describe", "sp ace", "--json"])[0];
    assert_eq!((&described["lag"], &described["behind_ms"]), (&0.into(), &().into()), "{described}");
    assert_eq!(
        (&described["partitions"][1]["committed"], &described["offsets_retention_ms"]),
        (&0.into(), &().into())
    );
    let page = home.stdout(&["group", "describe", "sp ace"]);
    assert!(page.contains("lag 0 records") && page.contains("quire group explain 'sp ace'"), "{page}");
    assert!(page.contains("committed offsets are kept as long as their topics"), "{page}");

    let refused = home.expect_failure(&["group", "reset", "nobody", "--shift", "10", "--topic", "t"], 1);
    assert!(
        refused.contains("\"nobody\" has committed nothing in t") && refused.contains("--to beginning"),
        "{refused}"
    );
    home.wait_for_coordinators("group");
    assert_eq!(home.json(&["group", "list", "--json"]).len(), 1, "nothing was made");

    // One partition has an offset 5, the other is shorter.
    home.run_with_stdin(&["produce", "t", "--partition", "0"], "0\n1\n2\n3\n4\n5\n6\n");
    let moved = home.stdout(&["group", "reset", "made", "--to", "5", "--topic", "t"]);
    assert!(moved.contains("! 5 is beyond the end"), "{moved}");
    let partitions = home.json(&["group", "describe", "made", "--json"])[0]["partitions"].clone();
    assert_eq!((&partitions[0]["committed"], &partitions[1]["committed"]), (&5.into(), &0.into()));
    let deleted = home.stdout(&["group", "delete", "made", "sp ace", "--yes"]);
    assert_eq!(deleted, "deleted group made\ndeleted group sp ace\n");
}

#[test]
fn departed_static_member_blocks_reset_and_delete() {
    let dev = Dev::start();
    let home = &dev.home;
    fill_topic(&dev);
    interrupt_once_assigned(home.spawn(&["consume", "flights", "--group", "g", "--instance-id", "k"]));
    for args in [&["group", "reset", "g", "--to", "end"][..], &["group", "delete", "g"]] {
        let refused = home.expect_failure(args, 1);
        assert!(refused.contains("static member k left") && refused.contains("\n  wait "), "{refused}");
        assert!(!refused.contains("stop its consumers"), "they are: {refused}");
    }
    let page = home.stdout(&["group", "describe", "g"]);
    assert!(!page.contains("has no partition"), "{page}");
}

/// The test reads a few lines and then lets the pipe fill up.
#[test]
fn member_with_full_stdout_commits_and_stops() {
    let dev = Dev::start();
    let home = &dev.home;
    let lines: String = (0..40_000).map(|number| format!("line-{number:06}\n")).collect();
    home.stdout(&["topic", "create", "slow"]);
    home.run_with_stdin(&["produce", "slow"], lines.as_str());
    let mut consumer = home.spawn(&["consume", "slow", "--group", "g"]);
    for number in 0..10 {
        assert_eq!(consumer.line(), format!("line-{number:06}"));
    }
    let committed =
        || home.json(&["group", "describe", "g", "--json"])[0]["partitions"][0]["committed"].as_u64();
    let end = Instant::now() + HANG_TIMEOUT;
    while committed().is_none_or(|committed| committed == 0) {
        assert!(Instant::now() < end, "nothing is committed while the output is full");
    }
    consumer.signal(Signal::TERM);
    let ended = consumer.wait_without_reading();
    let out = text(&ended.stdout);
    assert!(out.ends_with('\n'), "records are written whole");
    // Bounded by the buffers of the pipe and its reader.
    let read = 10 + out.lines().count() as u64;
    assert!(read < 20_000, "{read}");
    let shown = committed().expect("it was committed");
    assert!(shown > 0 && shown <= read, "{shown} of {read}");
    let rest = home.stdout(&["consume", "slow", "--group", "g", "-n", &(40_000 - shown).to_string()]);
    assert!(rest.starts_with(&format!("line-{shown:06}\n")) && rest.ends_with("line-039999\n"));
}

#[test]
fn no_follow_stops_group_at_log_end() {
    let dev = Dev::start();
    let home = &dev.home;
    fill_topic(&dev);
    let read = home.stdout(&["consume", "flights", "--group", "g", "--no-follow"]);
    assert_eq!(read.lines().count(), 100);
    assert_eq!(home.stdout(&["consume", "flights", "--group", "g", "--no-follow"]), "", "nothing is left");
    let described = &home.json(&["group", "describe", "g", "--json"])[0];
    assert_eq!((&described["lag"], &described["state"]), (&0.into(), &"empty".into()));
}

#[test]
fn member_leaves_on_closed_stdout_or_hangup() {
    let dev = Dev::start();
    let home = &dev.home;
    fill_topic(&dev);
    let members = || home.json(&["group", "describe", "g", "--json"])[0]["members"].as_array().map(Vec::len);
    let mut consumer = home.spawn(&["consume", "flights", "--group", "g"]);
    for _ in 0..100 {
        consumer.line();
    }
    // No records remain, so no failed write can reveal the closed pipe.
    consumer.close_stdout();
    assert!(consumer.end().status.success());
    assert_eq!(members(), Some(0));

    // Under nohup, the member ignores SIGHUP.
    let signal = if ignores_signal(Signal::HUP) { Signal::TERM } else { Signal::HUP };
    let mut consumer = home.spawn(&["consume", "flights", "--group", "g"]);
    while !consumer.error_line().starts_with("reading ") {}
    consumer.signal(signal);
    assert_eq!(consumer.end().status.code(), Some(130));
    assert_eq!(members(), Some(0));
}

#[test]
fn a_topic_that_takes_no_dead_letters_is_explained_before_a_rejection() {
    let dev = Dev::with_topic("jobs");
    let run = |line| dev.home.stdout(&words(line));
    run("group reset g --share --topic jobs --to beginning --yes");
    run("group config g --set errors.deadletterqueue.topic.name=dlq.jobs");
    run("topic create dlq.jobs");
    let allow = "topic alter dlq.jobs --config errors.deadletterqueue.group.enable=true";
    assert!(run("group explain g").contains(allow));
    run(allow);
    assert!(!run("group explain g").contains("will stall"));
}
