//! `quire quota`, and the quota on partitions as the command line reports it.

use serde_json::json;

use crate::support::{Dev, Home, path, words};

#[test]
fn quotas_are_set_listed_shown_and_deleted() {
    let dev = Dev::with_topic("flights");
    let home = &dev.home;
    let run = |line: &str| home.stdout(&words(line));
    assert_eq!(run("quota list"), "");
    run("quota set --default-user --produce 1MB --connections 20");
    run("quota set --user billing --produce 10MiB/s");
    assert!(run("quota set --user billing --consume 2KiB").contains("10.0 MiB/s"), "other quotas stay");
    run("quota set --user billing --client-id backfill --consume 1KiB");
    let listed = home.json(&words("quota list --json"));
    let default = json!({
        "entity": {"user": null}, "produce": 1_000_000, "consume": null, "connections": 20, "partitions": null, "without_effect": {}
    });
    assert_eq!((listed.len(), &listed[0]), (3, &default));

    let shown = home.json(&words("quota show --user billing --client-id backfill --json"));
    let shown: Vec<_> = shown.iter().map(|one| json!([one["quota"], one["limit"], one["entity"]])).collect();
    let expected = [
        json!(["produce", 10 << 20, {"user": "billing"}]),
        json!(["consume", 1024, {"user": "billing", "client-id": "backfill"}]),
        json!(["connections", 20, {"user": null}]),
        json!(["partitions", null, null]),
    ];
    assert_eq!(shown, expected);

    assert_eq!(run("quota delete --user billing produce"), "deleted for user \"billing\": produce\n");
    assert!(home.expect_failure(&words("quota delete --user billing produce"), 1).contains("no such quota"));
    assert_eq!(home.json(&words("quota delete --user billing --json"))[0]["deleted"], json!(["consume"]));
    assert_eq!(home.json(&words("quota list --json")).len(), 2);
    assert!(
        home.expect_failure(&words("quota set --user admin --connections 1"), 1).contains("administrator")
    );
}

#[test]
fn a_user_sees_only_its_own_quotas_and_cannot_exceed_its_partitions() {
    let dev = Dev::with_topic("flights");
    let (home, profile) = (&dev.home, dev.home.file("billing.toml", ""));
    home.stdout(&words(&format!("user create billing --may manage:b --out {}", path(&profile))));
    let billing =
        |line: &str, code| home.output(&words(&format!("{line} --profile {}", path(&profile))), code);
    billing("topic create before --partitions 2", 0);
    home.stdout(&words("quota set --default-user --partitions 3"));
    for line in ["topic create big --partitions 2", "topic alter before --partitions 4"] {
        let (_, error) = billing(line, 1);
        assert!(error.contains("quota of 3 partitions, and its topics have 2"), "{error}");
        assert!(
            error.contains("--user billing --partitions N (") && !error.contains("what is not needed"),
            "{error}"
        );
    }
    billing("topic create bit --partitions 1", 0);
    let (shown, _) = billing("quota show", 0);
    assert!(shown.contains("default user") && shown.contains("3 in use"), "{shown}");
    for line in ["quota list", "quota show --user other", "quota set --user billing --partitions 9"] {
        billing(line, 4);
    }
    home.stdout(&words("topic create of-admin --partitions 4"));
}

#[test]
fn set_notes_a_quota_that_may_miss_its_clients() {
    let dev = Dev::with_topic("flights");
    let (home, profile) = (&dev.home, dev.home.file("billing.toml", ""));
    home.stdout(&words(&format!("user create billing --may manage:b --out {}", path(&profile))));
    let notes = |flags: &str| home.output(&words(&format!("quota set {flags}")), 0).1;
    for flags in
        ["--user billing --produce 1MiB", "--user admin --partitions 9", "--client-id app --consume 1MiB"]
    {
        assert_eq!(notes(flags), "", "{flags}");
    }
    for (flags, expected) in [
        ("--user * --produce 1MiB", "the default is --default-user"),
        ("--user <default> --produce 1MiB", "the default is --default-user"),
        ("--client-id * --consume 1MiB", "the default is --default-client-id"),
        ("--user User:billing --produce 1MiB", "needs no prefix"),
        ("--user biling --produce 1MiB", "no user \"biling\" is known"),
        ("--user billing --produce 10", "such as 10MiB"),
        ("--client-id app --produce 1MiB", "does not apply to users that have one"),
    ] {
        let notes = notes(flags);
        assert!(notes.contains(expected), "{flags}: {notes}");
    }
}

#[test]
fn delete_takes_the_flags_of_set_and_points_to_other_entries() {
    let dev = Dev::with_topic("flights");
    let run = |line: &str| dev.home.stdout(&words(line));
    run("quota set --user billing --produce 1MiB --consume 1MiB --partitions 3");
    assert_eq!(run("quota delete --user billing --consume"), "deleted for user \"billing\": consume\n");
    let error = dev.home.expect_failure(&words("quota delete --user billing --connections"), 1);
    assert!(error.contains("of its own") && error.contains("such as a default"), "{error}");
}

#[test]
fn a_quota_needs_an_entity_and_a_limit_above_zero() {
    for line in [
        "quota set --produce 1MiB",
        "quota set --user billing",
        "quota set --user billing --produce 0",
        "quota set --user billing --consume fast",
        "quota set --user billing --default-user --connections 1",
        "quota set --user billing --client-id app --partitions 1",
        "quota delete",
    ] {
        assert!(Home::new().expect_failure(&words(line), 2).contains("--help"), "{line}");
    }
}

#[test]
fn usage_shows_the_client_id_that_is_throttled() {
    let dev = Dev::with_topic("flights");
    let home = &dev.home;
    assert_eq!(home.stdout(&words("quota usage")), "");
    home.stdout(&words("quota set --default-client-id --produce 1"));
    home.quire(&words("produce flights value")).env("QUIRE_CLIENT_ID", "backfill").assert().success();
    let usage = home.json(&words("quota usage --json"));
    let shown: Vec<_> =
        usage.iter().map(|it| json!([it["client_id"], it["quota"], it["limit"], it["throttled"]])).collect();
    assert_eq!(shown, [json!(["backfill", "produce", 1, true])]);
    let table = home.stdout(&words("quota usage"));
    assert!(table.contains("backfill") && table.contains("throttled"), "{table}");
}
