//! `quire audit`, and the verification of the audit topic's chain.

use std::path::Path;

use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Dev, Home, dev_args, path, text, words};

#[test]
fn without_auditing_the_command_says_how_to_enable_it() {
    let dev = Dev::start();
    assert!(dev.home.expect_failure(&["audit"], 1).contains("QUIRE_AUDIT_ENABLED=true"));
    assert!(dev.home.json(&words("topic list --json")).is_empty());
}

#[test]
fn audit_log_is_filtered_followed_and_verified() {
    let home = Home::new();
    let (data, profile) = (home.path().join("data"), home.path().join("billing.toml"));
    let mut broker = home.spawn_with(&dev_args(&data), &[("QUIRE_AUDIT_ENABLED", Path::new("true"))]);
    block_until("the broker audits", || home.stdout_unchecked(&["audit"]).contains("audit.start"));
    let mut follower = home.spawn(&words("audit --follow --action topic.create,topic.delete --result ok"));
    home.stdout(&words("topic create flights"));
    assert!(follower.line().starts_with("TIME "));
    let line = follower.line();
    let cells: Vec<_> = line.split_whitespace().skip(1).collect();
    assert_eq!(cells, words("1 admin 127.0.0.1 native topic.create ok flights partitions=1"));
    home.stdout(&words("topic delete flights --yes"));
    assert!(follower.line().contains("topic.delete"));
    follower.signal(Signal::TERM);
    assert!(text(&follower.end().stderr).contains("2 records"));

    home.stdout(&["user", "create", "billing", "--out", path(&profile)]);
    home.stdout(&words("acl add billing consume --all-topics"));
    for permission in ["produce", "delete"] {
        home.output(&words(&format!("acl check admin {permission} --topic __quire_audit")), 1);
    }
    let as_billing =
        ["audit", "--json", "--profile", path(&profile), "--user", "billing", "--result", "refused"];
    assert!(
        home.expect_failure(&as_billing, 4).contains("quire acl add billing consume --topic __quire_audit")
    );
    home.stdout(&words("acl add billing consume --topic __quire_audit"));
    block_until("the refusal is recorded", || !home.json(&as_billing).is_empty());
    let refusal = &home.json(&as_billing)[0];
    assert_eq!(
        [&refusal["action"], &refusal["resource"]],
        [&json!("topic.describe"), &json!("__quire_audit")]
    );
    let actions = |flags: &str| -> Vec<Value> {
        let line = format!("audit --json --action audit,topic --result ok {flags}");
        home.json(&words(&line)).iter().map(|record| record["action"].clone()).collect()
    };
    assert_eq!(actions("--from 1h"), ["audit.start", "topic.create", "topic.delete"]);
    assert_eq!(actions("--until 1"), ["audit.start"]);
    assert!(actions("--until 1h").is_empty());

    broker.close_stdout();
    broker.signal(Signal::INT);
    assert!(broker.wait_without_reading().status.success());
    let verified = home.json(&["log", "verify", path(&data), "--json"]);
    let log = verified.iter().find(|log| log["topic"] == "__quire_audit").expect("the topic is verified");
    assert!(log["chain"].as_str().is_some_and(|chain| chain.contains(|digit| digit != '0')), "{log}");
}
