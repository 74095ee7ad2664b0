//! `quire apply`.

use serde_json::json;

use crate::chains::company_ca_chain;
use crate::site::{Site, assert_contains};
use crate::support::{Dev, Home, path, text, words};
use crate::three::ThreeBrokers;

/// Applies a file, expects the exit code, and returns stdout and stderr.
fn apply(home: &Home, file: &str, flags: &str, code: i32) -> (String, String) {
    let file = home.file("cluster.toml", file);
    let (out, error) = home.output(&words(format!("apply {} {flags}", path(&file)).trim_end()), code);
    assert!(!out.contains("pencil") && !error.contains("pencil"), "{out}{error}");
    (out, error)
}

fn names(home: &Home, kind: &str) -> Vec<String> {
    home.json(&[kind, "list", "--json"])
        .iter()
        .filter_map(|it| it["name"].as_str().map(str::to_owned))
        .collect()
}

fn profile_of(home: &Home, user: &str, may: &str) -> String {
    let profile = home.file("user.toml", "");
    home.stdout(&["user", "create", user, "--may", may, "--out", path(&profile)]);
    format!("--profile {}", path(&profile))
}

#[test]
fn the_example_applies_once_and_then_only_a_changed_password() {
    let dev = Dev::start();
    let home = &dev.home;
    let run = |password: &str, flags: &[&str]| {
        let mut command =
            home.quire(&["apply", concat!(env!("CARGO_MANIFEST_DIR"), "/../config/apply.toml")]);
        command.args(flags).env("BILLING_PASSWORD", password).env("SUPPORT_PASSWORD", "another");
        text(&command.assert().success().get_output().stdout)
    };
    let planned = run("pen", &["--dry-run"]);
    assert_eq!((planned.lines().count(), names(home, "user").len()), (11, 0), "{planned}");
    assert_eq!(run("pen", &[]), planned);
    assert_eq!(run("pen", &["--prune", "topics,settings,users,permissions,quotas"]), "");
    assert!(
        home.stdout(&words("topic describe orders"))
            .starts_with("orders   6 partitions   1 replica   sync always   retention 30d")
    );
    home.output(&words("acl check support consume --topic orders"), 0);
    home.output(&words("acl check support consume --topic orders-eu"), 1);
    assert_eq!(home.json(&words("quota show --user billing --json"))[0]["limit"], 10 << 20);

    assert_eq!(run("pencil", &[]), "~ user billing: new password\n");
    home.file("secret", "\u{feff}pencil\r\n");
    let from_file = "\u{feff}users = [{ name = 'billing', password_file = 'secret' }]";
    let removed = apply(home, from_file, "", 0).0;
    assert!(removed.lines().all(|line| line.starts_with("- permission: billing may")), "{removed}");
    // A viewer must not be able to test guesses.
    apply(home, from_file, &format!("--dry-run {}", profile_of(home, "viewer", "view")), 4);
    home.stdout(&words("user revoke billing --yes"));
    let (changes, warning) = apply(home, from_file, "", 0);
    assert!(changes.is_empty() && warning.contains("billing stays revoked"), "{changes}{warning}");
    assert!(warning.contains("quire user password billing --password-file FILE"), "{warning}");
    let pruned = apply(home, "users = [{ name = 'support' }]", "--prune users", 0).0;
    assert_eq!(Vec::from_iter(pruned.lines().filter(|line| line.starts_with("- user"))), ["- user viewer"]);
}

#[test]
fn a_declared_principal_has_exactly_the_grants_of_the_file() {
    let dev = Dev::with_topic("payroll");
    let home = &dev.home;
    let file = |may: &str, topic: &str| {
        format!(
            "topics = [{{ name = 'payroll' }}]
            users = [{{ name = 'support'{may} }}]
            permissions = [{{ principal = 'token', operation = 'read', topic = '{topic}' }}]"
        )
    };
    let reads = |principal: &str, topic: &str| {
        home.quire(&["acl", "check", principal, "consume", "--topic", topic]).ok().is_ok()
    };
    apply(home, &file(", may = ['consume:orders', 'consume:payroll']", "payroll"), "", 0);
    home.stdout(&words("acl add other consume --topic payroll"));
    home.stdout(&words("acl add support read --topic orders-eu --deny"));

    let profile = home.file("support.toml", "");
    home.stdout(&["user", "renew", "support", "--out", path(&profile)]);
    home.stdout(&words("produce payroll one"));
    let mut consumer =
        home.spawn(&["consume", "payroll", "--follow", "--from", "0", "--profile", path(&profile)]);
    assert_eq!(consumer.line(), "one");
    let narrow = file(", may = ['consume:orders']", "orders");
    let (_, refusal) = apply(home, &narrow, "", 1);
    assert!(refusal.contains("--allow-access-loss") && reads("support", "payroll"), "{refusal}");

    apply(home, &narrow, "--allow-access-loss", 0);
    assert_eq!(
        ["support", "token", "other"].map(|principal| reads(principal, "payroll")),
        [false, false, true]
    );
    assert_eq!(["orders", "orders-eu"].map(|topic| reads("support", topic)), [true, false]);
    apply(home, "users = [{ name = 'support' }]", "--allow-access-loss", 0);
    assert!(!reads("support", "orders"));
}

#[test]
fn a_file_owns_the_grants_of_an_undeclared_principal_only_on_its_own_resources() {
    let dev = Dev::start();
    let home = &dev.home;
    let file = |topic: &str, operation: &str| {
        format!(
            "topics = [{{ name = '{topic}' }}]
            permissions = [
                {{ principal = 'reports', operation = '{operation}', topic = '{topic}' }},
                {{ principal = 'for-{topic}', operation = 'describe', topic = 'orders' }},
            ]"
        )
    };
    let reads =
        |topic: &str| home.quire(&["acl", "check", "reports", "consume", "--topic", topic]).ok().is_ok();
    apply(home, &file("orders", "consume"), "", 0);
    let (_, note) = apply(home, &file("payments", "consume"), "", 0);
    assert!(note.contains("\"reports\" is not a declared user"), "{note}");
    assert_eq!(apply(home, &file("orders", "consume"), "", 0).0, "");
    assert_eq!(["orders", "payments"].map(reads), [true, true]);

    let (_, warnings) = apply(home, &file("orders", "describe"), "", 0);
    assert!(!warnings.contains("can still"), "{warnings}");
    assert_eq!(["orders", "payments"].map(reads), [false, true]);

    home.stdout(&words("acl add reports consume --prefix pay"));
    let (_, warnings) = apply(home, &file("payments", "describe"), "", 0);
    assert!(warnings.contains("\"reports\" can still consume topic \"payments\""), "{warnings}");
}

#[test]
fn a_prefix_that_opens_another_existing_topic_needs_its_own_flag() {
    let dev = Dev::with_topic("orders-private");
    let file = "topics = [{ name = 'orders' }]\nusers = [{ name = 'billing', may = 'consume:orders' }]";
    let (_, refusal) = apply(&dev.home, file, "--allow-access-loss", 1);
    assert!(
        refusal.contains("topics: orders-private") && refusal.contains("--allow-wider-access"),
        "{refusal}"
    );
    assert_eq!(names(&dev.home, "topic"), ["orders-private"]);

    apply(&dev.home, file, "--allow-wider-access", 0);
    assert_eq!(apply(&dev.home, file, "", 0).0, "");
}

#[test]
fn a_new_user_does_not_take_the_name_of_an_outside_certificate() {
    let mut site = Site { broker: None, home: Home::new(), kafka: String::new() };
    let authority = site.home.file("company.pem", company_ca_chain().0);
    site.home.file("quire.toml", format!("[tls]\nclient_authorities = {authority:?}"));
    site.resume();
    site.run("acl add billing consume --prefix orders");

    site.home.file("cluster.toml", "users = [{ name = 'billing', may = 'consume:orders' }]");
    assert_contains(
        &site.output("apply cluster.toml", 1).1,
        &["outside certificates", "--allow-access-loss"],
    );
    assert_contains(&site.output("user create billing", 1).1, &["outside certificates", "--yes"]);
    assert_eq!(site.run("apply cluster.toml --allow-access-loss"), "+ user billing\n");
}

#[test]
fn pruning_removes_a_setting_that_equals_the_default() {
    let dev = Dev::start();
    let home = &dev.home;
    home.stdout(&words("cluster defaults --set retention.ms=3d"));
    home.stdout(&words("topic create t -c retention.ms=3d"));
    let prune = || apply(home, "topics = [{ name = 't' }]", "--prune settings", 0).0;
    assert_eq!(prune(), "~ topic t: retention.ms 3d -> the same by default\n");

    home.stdout(&words("cluster defaults --set retention.ms=5d"));
    assert_eq!(prune(), "");
}

#[test]
fn the_settings_of_groups_are_applied_once_and_pruned() {
    let dev = Dev::with_topic("mails");
    let home = &dev.home;
    let file = |settings: &str| format!("groups = [{{ name = 'mailers', config = {{ {settings} }} }}]");
    let lock = file("share.record.lock.duration.ms = '2m', share.delivery.count.limit = 3");
    assert!(apply(home, &lock, "", 0).0.starts_with("+ group mailers: share.delivery.count.limit 3, "));
    assert_eq!(apply(home, &lock, "--prune settings", 0).0, "");
    let (_, error) = apply(home, &file("auto.offset.reset = 'earliest'"), "", 2);
    assert!(error.contains("did you mean share.auto.offset.reset?"), "{error}");
    let (_, error) = apply(home, &file("share.heartbeat.interval.ms = '1m'"), "--dry-run", 1);
    assert!(error.contains("must be greater than"), "{error}");

    home.stdout(&words("group reset mailers --share --topic mails --to end"));
    let (_, warning) =
        apply(home, &file("share.auto.offset.reset = 'by_duration:P1D'"), "--prune settings", 0);
    assert!(warning.contains("skipped records stay skipped"), "{warning}");
    let shown = home.json(&words("group config mailers --json")).remove(0);
    // The other settings are those that the group got at its creation.
    let expected = json!({
        "share.auto.offset.reset": "by_duration:P1D",
        "share.isolation.level": "read_committed",
        "errors.deadletterqueue.topic.name": "dlq.mailers",
        "errors.deadletterqueue.copy.record.enable": "true",
    });
    assert_eq!(shown["overrides"], expected);
}

#[test]
fn one_refused_entry_prevents_every_change() {
    let dev = Dev::with_partitions("old", "2");
    let home = &dev.home;
    let manager = profile_of(home, "manager", "manage:new");
    let shorter = "[[topics]]\nname = 'old'\nconfig.retention.ms = '1h'";
    for (entry, flags, code, expected) in [
        (
            "[[users]]\nname = 'u'\npassword_file = 'pencil'",
            "",
            2,
            "line 5: users[0].password_file: for u, the file cannot",
        ),
        ("[[users]]\nname = 'u'\npassword_env = 'pencil'", "", 2, "the variable is not set"),
        (
            "[[topics]]\nname = 'old'\npartitions = 1",
            "--allow-data-loss --wait 1h",
            1,
            "line 3: topic old: it has 2 partitions",
        ),
        ("[[topics]]\nname = 'wide'\nreplicas = 3", "", 1, "the cluster has 1 broker"),
        ("[[topics]]\nname = 'other'", &manager, 4, "manager may not create topic \"other\""),
        (shorter, "", 1, "retention.ms 7d -> 1h   ! may lose records"),
        ("", "--prune topics", 1, "--allow-data-loss"),
        ("", "--prune users", 2, "the file has no users"),
    ] {
        let (_, error) = apply(home, &format!("[[topics]]\nname = 'new'\n{entry}"), flags, code);
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(names(home, "topic"), ["old"]);
    assert_eq!(
        apply(home, "topics = [{ name = 'new' }]", &manager, 0).0,
        "+ topic new: partitions 1, replicas 1\n"
    );
    let changed: serde_json::Value =
        apply(home, shorter, "--allow-data-loss --json", 0).0.parse().expect("JSON");
    let expected = json!({
        "action": "alter", "kind": "topic", "name": "old", "fields": [{ "key": "retention.ms", "from": "604800000", "to": "3600000" }],
        "description": "topic old: retention.ms 7d -> 1h", "may_lose_data": true, "dry_run": false,
    });
    assert_eq!(changed, expected);
}

#[test]
fn pruning_spares_the_caller_tools_topics_and_the_denials_of_others() {
    let dev = Dev::start();
    let home = &dev.home;
    let before = "topics = [{ name = '_schemas' }, { name = 'gone' }, { name = 't', config = { sync = 'interval', flush.ms = 5 } }]
        users = [{ name = 'gone', may = 'member:g' }, { name = 'u', may = ['member:g', 'consume:t'] }]
        permissions = [{ principal = 'u', operation = 'write', topic = 't', host = '::1' }]
        quotas = [{ user = 'gone', connections = 1 }, { user = 'u', connections = 2, partitions = 3 }]";
    let after = "topics = [{ name = 't' }]\nusers = []\nquotas = [{ user = 'u', connections = 2 }]
        permissions = [{ principal = 'u', operation = 'write', topic = 't', host = '0::1/128' }]";
    apply(home, before, "", 0);
    // The file no longer declares the user, and does not name its groups.
    let narrowed = "- permission: u may consume topics that begin with \"t\"\n";
    assert_eq!(apply(home, after, "--allow-data-loss --dry-run", 0).0, narrowed);
    let pipeline = profile_of(home, "pipeline", "administer");
    let flags = format!("--prune topics,settings,users,permissions,quotas --allow-data-loss {pipeline}");
    let expected = "~ quota for user \"u\": partitions 3 -> none\n\
        - quota for user \"gone\": connections 1 -> none\n\
        - permission: u may consume topics that begin with \"t\"\n\
        - permission: gone may read in groups that begin with \"g\"\n\
        - permission: u may read in groups that begin with \"g\"\n\
        - permission: u may not reset groups that begin with \"g\"\n\
        - user gone\n\
        ~ topic t: flush.ms 5 -> none, sync interval -> always\n\
        - topic gone   ! may lose records\n";
    assert_eq!(apply(home, after, &flags, 0).0, expected);
    assert_eq!(apply(home, after, &flags, 0).0, "");
    assert_eq!([names(home, "topic"), names(home, "user")], [["_schemas", "t"], ["pipeline", "u"]]);
}

#[test]
#[ignore = "slow"]
fn a_run_waits_for_a_broker_and_adds_replicas_before_their_minimum() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --replicas 1"));
    let wide = "topics = [{ name = 't', partitions = 2, replicas = 4, config.min.insync.replicas = 3 }]";
    let mut waiting = three.home.spawn(&["apply", path(&three.home.file("wide.toml", wide)), "--wait", "1m"]);
    let reason = waiting.error_line();
    assert!(reason.starts_with("waiting: ") && reason.contains("it needs 4 replicas"), "{reason}");
    three.add_broker(1);
    let ended = waiting.end();
    let expected = "~ topic t: replicas 1 -> 4\n~ topic t: partitions 1 -> 2, min.insync.replicas 1 -> 3\n";
    assert_eq!(text(&ended.stdout), expected, "{}", text(&ended.stderr));
    assert_eq!(apply(&three.home, wide, "", 0).0, "");
    let (_, error) = apply(&three.home, "topics = [{ name = 't', replicas = 3 }]", "", 1);
    assert!(error.contains("replicas 4 -> 3   ! may lose records"), "{error}");
}

#[test]
fn a_user_whose_role_changes_from_member_to_join_may_reset_the_group() {
    let dev = Dev::with_topic("orders");
    let home = &dev.home;
    let give = |role: &str| {
        let file = format!("users = [{{ name = 'billing', may = ['consume:orders', '{role}:billing'] }}]");
        apply(home, &file, "", 0);
    };
    give("member");
    let profile = home.file("billing.toml", "");
    home.stdout(&["user", "renew", "billing", "--out", path(&profile)]);
    let reset = format!("group reset billing --topic orders --to 0 --yes --profile {}", path(&profile));
    let may_reset = || home.quire(&words(&reset)).ok().is_ok();
    assert!(!may_reset());

    give("join");
    assert!(may_reset());
    give("member");
    assert!(!may_reset());
}
