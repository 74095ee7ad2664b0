//! `quire acl` with exact names, denials, `view`, `member` and `check`.

use crate::support::{Dev, Home, path, words};

/// Creates the user `billing`, and returns the flag that selects its profile.
fn create_user(home: &Home, flags: &str) -> String {
    let profile = home.file("billing.toml", "");
    home.stdout(&words(format!("user create billing --out {} {flags}", path(&profile)).trim_end()));
    format!("--profile {}", path(&profile))
}

#[test]
fn an_exact_name_opens_one_topic_and_a_denial_wins_and_ends_streams() {
    let dev = Dev::with_topic("flights");
    dev.create_topic("flights-again", "1");
    let (home, billing) = (&dev.home, create_user(&dev.home, ""));
    let run = |line: &str| home.stdout(&words(line));
    run("produce flights one");
    assert_eq!(run("acl add billing consume --topic flights"), "billing may read topic \"flights\"\n");
    home.expect_failure(&words(&format!("consume flights-again --no-follow {billing}")), 4);
    assert_eq!(
        run("acl check billing consume --topic flights"),
        "billing may read topic \"flights\"; granted by: quire acl add billing read --topic flights\n"
    );

    let mut consumer = home.spawn(&words(&format!("consume flights --from beginning --follow {billing}")));
    assert_eq!(consumer.line().trim_end(), "one");
    run("acl add * consume --prefix fl --deny --yes");
    assert_eq!(consumer.end().status.code(), Some(4));
    let (reason, _) = home.output(&words(&format!("acl check billing consume --topic flights {billing}")), 1);
    assert!(reason.ends_with("quire acl remove '*' read --prefix fl --deny\n"), "{reason}");
    home.expect_failure(&words(&format!("acl check other consume --topic flights {billing}")), 4);
    let denial = &home.json(&words("acl list --json"))[0];
    assert!(denial["permission"] == "deny" && denial["topic_prefix"].is_null(), "{denial}");
    assert!(run("acl list").contains("not read"));
    assert!(run("acl remove * read --prefix fl --deny --yes").starts_with("lifted: "));
    assert_eq!(run(&format!("consume flights --no-follow {billing}")), "one\n");

    assert!(run("user list").contains("read:topic:flights"));
    run("user delete billing --yes");
    assert_eq!(run("acl list"), "");
}

#[test]
fn a_member_reads_in_its_group_but_neither_resets_nor_deletes_it() {
    let dev = Dev::with_topic("flights");
    let (home, billing) = (&dev.home, create_user(&dev.home, "--may consume:flights --may member:bill"));
    home.stdout(&words("produce flights one"));
    assert_eq!(home.stdout(&words(&format!("consume flights --group bill --no-follow {billing}"))), "one\n");
    let reset = format!("group reset bill --to beginning {billing}");
    let refused = home.expect_failure(&words(&reset), 4);
    assert!(refused.contains("quire acl remove billing alter --group bill --deny"), "{refused}");
    home.expect_failure(&words(&format!("group delete bill {billing}")), 4);
    for (command, advised) in
        [("group describe", "describe"), ("consume flights --no-follow --group", "member")]
    {
        let refused = home.expect_failure(&words(&format!("{command} other {billing}")), 4);
        assert!(
            refused.contains(&format!("quire acl add billing {advised} --exact-group other")),
            "{refused}"
        );
    }
    home.output(&words("acl check billing reset --group bill"), 1);
    home.stdout(&words("acl remove billing reset --group bill --deny"));
    home.stdout(&words(&reset));
    // The role's name also removes the entries that it stands for.
    home.stdout(&words("acl remove billing join --group bill --yes"));
    assert_eq!(home.json(&words("acl list --json")).len(), 1);
}

#[test]
fn a_viewer_sees_everything_but_records_and_changes_nothing() {
    let dev = Dev::with_topic("flights");
    let (home, billing) = (&dev.home, create_user(&dev.home, "--may view"));
    home.stdout(&words("produce flights one"));
    home.stdout(&words("consume flights --group audit --no-follow"));
    home.wait_for_coordinators("group");
    for (line, shown) in [
        ("topic describe flights", "flights"),
        ("group list", "audit"),
        ("group describe audit", "flights"),
        ("cluster status", "BROKER"),
        ("acl list", "describe"),
    ] {
        assert!(home.stdout(&words(&format!("{line} {billing}"))).contains(shown), "{line}");
    }
    for line in [
        "consume flights --no-follow",
        "produce flights two",
        "topic create other",
        "topic delete flights --yes",
        "group reset audit --to beginning",
        "group delete audit",
        "acl add billing administer",
        "user renew admin",
        "cluster token",
    ] {
        home.expect_failure(&words(&format!("{line} {billing}")), 4);
    }
    home.stdout(&words("acl remove billing view --yes"));
    assert_eq!(home.stdout(&words("acl list")), "");
}

#[test]
fn a_removal_says_revoked_only_if_no_other_grant_gives_the_access() {
    let dev = Dev::with_topic("payroll");
    let home = &dev.home;
    let run = |line: &str| home.stdout(&words(line));
    let (exact, prefix) = ("billing consume --topic payroll", "billing consume --prefix pay");
    for (other, removed, flags, code, advised) in [
        (prefix, exact, "--yes", 1, prefix),
        ("* consume", exact, "--yes", 1, "'*' consume --all-topics"),
        ("billing administer", prefix, "--yes", 1, "billing administer"),
        (exact, prefix, "", 1, "billing read --topic payroll"),
        (exact, prefix, "--yes", 0, "billing read --topic payroll"),
        ("billing consume --host 10.0.0.0/8", exact, "", 1, "billing read --all-topics --host 10.0.0.0/8"),
    ] {
        run(&format!("acl add {other} --yes"));
        run(&format!("acl add {removed}"));
        let removal = format!("acl remove {removed} {flags}");
        home.output(&words(&format!("{} --dry-run", removal.trim_end())), code);
        let (out, error) = home.output(&words(removal.trim_end()), code);
        assert!(out.starts_with("removed: "), "{removal}: {out}");
        assert!(
            error.contains("can still consume") && error.contains(&format!("quire acl remove {advised}")),
            "{error}"
        );
        assert!(run(&format!("acl remove {other} --yes")).starts_with("revoked: "), "{other}");
    }

    // Neither another operation nor a denied grant keeps the access open.
    for added in [exact, prefix, "billing produce", "billing consume --topic payroll --deny"] {
        run(&format!("acl add {added}"));
    }
    assert!(run(&format!("acl remove {exact}")).starts_with("revoked: "));
}

#[test]
fn a_grant_that_opens_more_than_it_names_needs_consent() {
    let dev = Dev::with_topic("orders");
    dev.create_topic("orders-private", "1");
    let home = &dev.home;
    home.stdout(&words("acl add denied consume --topic orders"));
    home.stdout(&words("acl add * consume --topic orders --deny --yes"));
    for line in [
        "user create billing --may consume:orders",
        "acl add reports consume --prefix orders",
        "acl add * consume --topic orders-private",
        "acl remove * consume --topic orders --deny",
    ] {
        let permissions = home.stdout(&words("acl list"));
        let refusal = home.expect_failure(&words(line), 1);
        assert!(
            refusal.contains("can then read these existing topics") && refusal.contains("--yes"),
            "{refusal}"
        );
        assert_eq!(home.stdout(&words("acl list")), permissions, "{line}");
    }
    assert!(home.json(&words("user list --json")).is_empty());

    for line in [
        "user create billing --may consume:orders --yes",
        "user create all --may consume:*",
        "user create operator --may administer",
        "acl add reports consume --prefix orders-",
    ] {
        home.stdout(&words(line));
    }
}

#[test]
fn flags_that_do_not_fit_are_usage_errors() {
    let home = Home::new();
    for (line, message) in [
        ("add billing read", "needs a resource"),
        ("add billing produce --exact-group g", "not a permission on a group"),
        ("add billing administer --topic t", "not a permission on a topic"),
        ("add billing consume --topic *", "one exact name"),
        ("add billing member --group g --deny", "cannot be denied"),
        ("add billing administer --deny", "would deny every operation"),
        ("add billing reset --group g", "not granted by itself"),
        ("add billing read --prefix t --group g", "on topics or on groups"),
        ("add billing write --resource t", "not TYPE:NAME"),
        ("add billing read --topic t --cluster", "cannot be used with"),
        ("add billing consume --host db.example.org", "not an IP address"),
        ("check billing consume", "needs a resource"),
    ] {
        let error = home.expect_failure(&words(&format!("acl {line}")), 2);
        assert!(error.contains(message), "{line}: {error}");
    }
}

#[test]
fn a_permission_for_a_host_applies_only_there_and_a_denial_outlives_its_user() {
    let dev = Dev::with_topic("flights");
    let (home, billing) = (&dev.home, create_user(&dev.home, ""));
    let run = |line: &str| home.stdout(&words(line));
    run("produce flights one");
    assert_eq!(
        run("acl add billing consume --host 127.0.0.2"),
        "billing may read all topics from 127.0.0.2\n"
    );
    let refused = home.expect_failure(&words(&format!("consume flights --no-follow {billing}")), 4);
    assert!(refused.contains("the client's address is 127.0.0.1"), "{refused}");
    assert!(
        run("acl check billing consume --topic flights --host 127.0.0.2")
            .ends_with("read --all-topics --host 127.0.0.2\n")
    );
    assert!(
        home.output(&words("acl check billing consume --topic flights"), 1).0.contains("only with --host")
    );

    run("acl add * consume --host 127.0.0.0/8 --yes");
    run(&format!("acl check billing consume --topic flights {billing}"));
    let mut consumer = home.spawn(&words(&format!("consume flights --from beginning --follow {billing}")));
    assert_eq!(consumer.line().trim_end(), "one");
    run("acl add billing consume --host 127.0.0.1 --deny --yes");
    assert_eq!(consumer.end().status.code(), Some(4));

    run("acl add other consume");
    run("acl add other consume --topic flights --host 127.1.0.0/16 --deny");
    let (reason, _) = home.output(&words("acl check other consume --topic flights"), 1);
    assert!(reason.ends_with("remove other read --topic flights --host 127.1.0.0/16 --deny\n"), "{reason}");
    run("acl check other consume --topic flights --host 127.2.0.1");
    run("acl check other consume --topic trains");

    assert!(home.output(&words("user delete billing --yes"), 0).1.contains("its denials stay"));
    let listed = home.json(&words("acl list --principal billing --json"));
    assert_eq!(
        Vec::from_iter(listed.iter().filter_map(|entry| entry["host"].as_str())),
        ["127.0.0.1", "127.0.0.0/8"]
    );
    assert_eq!(listed.len(), 2);
    home.output(&words("acl check billing consume --topic flights --host 127.0.0.1"), 1);
    run("acl remove billing consume --host 127.0.0.1/32 --deny --yes");
    run("acl check billing consume --topic flights --host 127.0.0.1");
}

#[test]
fn a_check_refuses_a_pattern_of_transactional_ids() {
    let dev = Dev::start();
    let refusal = dev.home.expect_failure(&words("acl check billing write --transactional-id tx-*"), 2);
    assert!(refusal.contains("such as: --transactional-id tx-1"), "{refusal}");
}

#[test]
fn the_advice_to_undelete_keeps_only_a_profile_that_may_do_it() {
    let dev = Dev::with_topic("flights");
    let (home, billing) = (&dev.home, create_user(&dev.home, ""));
    home.stdout(&words("acl add billing consume --topic flights"));
    home.stdout(&words("topic delete flights --yes"));
    let advice = || home.expect_failure(&words(&format!("consume flights --no-follow {billing}")), 1);
    assert!(
        advice().contains("bring it back: quire topic undelete flights --profile ADMINISTRATOR\n"),
        "{}",
        advice()
    );

    home.stdout(&words("acl add billing manage --topic flights"));
    assert!(advice().contains(&format!("undelete flights {billing}")), "{}", advice());
}
