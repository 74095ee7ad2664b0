//! `quire audit`, and the verification of the audit topic's chain.

use std::path::Path;

use quire_client::quota::{QuotaChange, QuotaEntity, QuotaKind};
use quire_client::{Client, Profile};
use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::dev_console::{Browser, assert_responds, read_all};
use crate::support::{Dev, Home, dev_args, path, text, words};

#[test]
fn without_auditing_the_command_says_how_to_enable_it() {
    let dev = Dev::start();
    assert!(dev.home.expect_failure(&["audit"], 1).contains("QUIRE_AUDIT_ENABLED=true"));
    assert_responds(Browser::sign_in(&dev).send("GET", "/audit", ""), "QUIRE_AUDIT_ENABLED=true");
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

#[test]
fn the_consoles_pages_have_the_records_of_the_command_newest_first() {
    let home = Home::new();
    let start = words(
        "dev --json --ephemeral --listen 127.0.0.1:0 --admin 127.0.0.1:0 --console 127.0.0.1:0 --no-kafka",
    );
    let mut broker = home.spawn_with(&start, &[("QUIRE_AUDIT_ENABLED", Path::new("true"))]);
    let dev = Dev { ready: serde_json::from_str(&broker.line()).expect("JSON"), home, broker };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let profile =
            Profile::load_name_or_file(dev.ready["profile"].as_str().expect("text")).expect("it exists");
        let admin = Client::connect_with(profile).await.expect("it connects").admin();
        for limit in 1..=110 {
            let change = QuotaChange::new(QuotaEntity::user("billing")).set(QuotaKind::Connections, limit);
            admin.alter_quota(&change).await.expect("it is set");
        }
    });
    dev.home.stdout(&words("topic create last"));
    block_until("all is recorded", || dev.home.stdout_unchecked(&["audit"]).contains("topic.create"));
    let browser = Browser::sign_in(&dev);
    for (query, pages) in [
        ("action=quota&from=1h", &[100, 10][..]),
        ("from=5&until=12", &[7]),
        ("resource=last", &[1]),
        ("until=1h", &[0]),
    ] {
        let (mut shown, mut before) = (Vec::new(), vec![u64::MAX]);
        while let Some(offset) = before.pop() {
            let page = read_all(browser.send("GET", &format!("/audit?{query}&before={offset}"), ""));
            shown.push(numbers_after("/records/0/", &page));
            before = numbers_after("&amp;before=", &page);
        }
        let printed = dev.home.json(&words(&format!("audit --json --{}", query.replace('&', " --"))));
        assert_eq!(
            shown.concat(),
            Vec::from_iter(printed.iter().rev().filter_map(|it| it["offset"].as_u64())),
            "{query}"
        );
        assert_eq!(Vec::from_iter(shown.iter().map(Vec::len)), pages, "{query}");
    }
    assert_responds(browser.send("GET", "/audit?from=2026-13-01", ""), "From: not a time");
}

/// Returns the numbers with which links end after `prefix`.
fn numbers_after(prefix: &str, page: &str) -> Vec<u64> {
    page.split(prefix).skip(1).filter_map(|rest| rest.split('"').next()?.parse().ok()).collect()
}

#[test]
fn a_monitors_status_of_uneven_leaders_leaves_no_denial() {
    let dev = Dev::start_in(Home::new(), &[]);
    dev.home.stdout(&words("topic create orders --partitions 12 --replicas 1"));
    let (home, _) = dev.stop();
    let _broker = Dev::spawn_with(&home, &["--brokers", "3"], &[("QUIRE_AUDIT_ENABLED", Path::new("true"))]);
    let profile = home.file("monitor.toml", "");
    home.stdout(&["user", "create", "monitor", "--out", path(&profile)]);
    home.stdout(&words("acl add monitor describe --cluster"));
    let as_monitor = |line| home.stdout_unchecked(&[words(line), vec!["--profile", path(&profile)]].concat());
    block_until("the imbalance is named", || as_monitor("cluster status").contains("leaders are uneven"));

    as_monitor("topic create last");
    let refusals = || home.stdout_unchecked(&words("audit --json --user monitor --result refused"));
    block_until("the later refusal is recorded", || refusals().contains("last"));
    assert!(refusals().lines().all(|line| line.contains("last")), "{}", refusals());
}
