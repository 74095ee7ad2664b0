//! Access changes only on purpose: new names, restores, copies, revocations, and the warnings before a change.

use quire_test_support::block_until;
use serde_json::Value;

use crate::support::{ChildProcess, Dev, Home, path, words};

/// Runs a command that must succeed, and returns its standard error.
fn run(home: &Home, line: &str) -> String {
    home.output(&words(line), 0).1
}

/// Creates a user, and returns the flag that selects its profile.
fn create_user(home: &Home, name: &str, flags: &str) -> String {
    let file = home.path().join(format!("{name}.toml"));
    run(home, &format!("user create {name} {flags} --out {}", path(&file)));
    format!("--profile {}", path(&file))
}

fn describe(home: &Home, name: &str) -> Value {
    home.json(&["user", "describe", name, "--json"]).remove(0)
}

/// Starts a consumer of `flights`, and waits until it is connected.
fn start_consumer(home: &Home, profile: &str) -> ChildProcess {
    run(home, "produce flights one");
    let mut consumer = home.spawn(&words(&format!("consume flights --from beginning --follow {profile}")));
    assert_eq!(consumer.line().trim(), "one");
    consumer
}

#[test]
fn a_new_name_opens_no_records_without_a_warning() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("salaries");
    let analyst = create_user(&home, "analyst", "--may consume:*");
    let neighbour = create_user(&home, "neighbour", "--may consume:salaries-");
    run(&home, "acl add analyst all --topic salaries --deny");
    run(&home, "topic delete salaries --yes");

    let warned = run(&home, "topic undelete salaries --as old-salaries --dry-run");
    assert!(warned.contains("\"analyst\" gains access") && !warned.contains("neighbour"), "{warned}");
    assert_eq!(home.json(&words("topic list --deleted --json")).len(), 1);

    run(&home, "topic create salaries");
    run(&home, "produce salaries bob:200");
    assert!(run(&home, "topic undelete salaries --dry-run").contains("needs --set-aside"));
    assert!(
        !home.expect_failure(&words("topic undelete salaries --as salaries --dry-run"), 1).contains("--deny")
    );
    let undeleted = home.json(&words("topic undelete salaries --set-aside --json"));
    let aside = undeleted[0]["set_aside"]["name"].as_str().expect("it was set aside");
    for profile in [analyst, neighbour] {
        home.expect_failure(&words(&format!("consume {aside} --no-follow {profile}")), 4);
        assert!(!home.stdout(&words(&format!("topic list {profile}"))).contains(aside));
    }
    run(&home, "topic create open");
    assert!(
        run(&home, &format!("replay {aside} --into open --dry-run")).contains("\"analyst\" gains access")
    );
    let copy = format!("replay {aside} --into open --flat-out");
    assert!(home.expect_failure(&words(&copy), 1).contains("nothing was copied"));
    run(&home, &format!("{copy} --yes"));
}

#[test]
fn a_change_that_cuts_off_a_running_client_says_so_first() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("flights");
    run(&home, "topic create flights-internal");
    let created = run(&home, "user create idle --may consume:flights --dry-run");
    assert!(created.contains("can then read these existing topics: flights-internal"), "{created}");
    let billing = create_user(&home, "billing", "--may consume:flights --yes");
    create_user(&home, "idle", "--may consume:flights --yes");
    let mut consumer = start_consumer(&home, &billing);

    let file = home.file(
        "cluster.toml",
        "[[permissions]]\nprincipal = 'idle'\noperation = 'consume'\nprefix = 'flights'\n",
    );
    let prune = format!("apply {} --prune permissions --allow-access-loss", path(&file));
    for change in [
        "acl remove billing consume --prefix flights",
        "acl add * read --topic flights --deny",
        "acl add billing read --topic flights --deny --host 127.0.0.0/8",
        &prune,
    ] {
        let warned = run(&home, &format!("{change} --dry-run"));
        assert!(
            warned.contains("warning: \"billing\" has ")
                && warned.contains("no longer consume topic \"flights\""),
            "{warned}"
        );
        assert!(!warned.contains("\"idle\""), "{warned}");
    }
    assert!(home.expect_failure(&words("acl add * read --topic flights --deny"), 1).contains("--yes"));
    for change in ["user revoke billing", "user delete billing"] {
        let warned = run(&home, &format!("{change} --dry-run"));
        assert!(warned.contains("warning: \"billing\" loses ") && warned.contains("127.0.0.1"), "{warned}");
    }
    for harmless in ["acl remove idle consume --prefix flights", "user password billing", "user revoke idle"]
    {
        assert!(run(&home, &format!("{harmless} --dry-run")).contains("no warnings"), "{harmless}");
    }
    assert!(run(&home, "acl add * consume --topic flights --dry-run").contains("every client can then read"));
    run(&home, "acl add billing member --group bill");
    let warned = run(&home, "acl add * read --all-groups --deny --dry-run");
    assert!(warned.contains("no longer join the groups that begin with \"bill\""), "{warned}");
    run(&home, "acl add * read --topic flights-internal --deny --yes");
    let lifted = run(&home, "acl remove * read --topic flights-internal --deny --yes");
    assert!(lifted.contains("\"idle\" can then read these existing topics: flights-internal"), "{lifted}");
    run(&home, "acl add idle describe --topic flights --deny");
    assert!(home.output(&words("acl check idle consume --topic flights"), 1).0.contains("describe"));
    let lifted = run(&home, "acl remove idle describe --topic flights --deny --yes");
    assert!(lifted.contains("\"idle\" can then read these existing topics: flights"), "{lifted}");
    let warned =
        run(&home, "acl add other alter --cluster --deny") + &run(&home, "acl add other all --cluster");
    assert!(!warned.contains("is then an administrator"), "{warned}");
    assert!(
        run(&home, "acl remove other alter --cluster --deny").contains("\"other\" is then an administrator")
    );
    assert!(run(&home, "acl add idle alter --cluster --dry-run").contains("is then an administrator"));
    for impossible in [
        "user delete bob",
        "user password bob",
        "user create billing",
        "acl remove billing produce --topic flights",
    ] {
        home.expect_failure(&words(&format!("{impossible} --dry-run")), 1);
    }

    run(&home, "produce flights two");
    assert_eq!(consumer.line().trim(), "two", "no dry run has changed anything");

    // A script's removal takes effect, because a refusal would leave the access open.
    let (removed, warned) = home.output(&words("acl remove billing consume --prefix flights"), 0);
    assert!(
        removed.starts_with("revoked: ") && warned.contains("can then no longer consume"),
        "{removed}{warned}"
    );
}

#[test]
fn the_status_warns_while_dead_letters_get_no_copies() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("jobs");
    run(&home, "topic create dlq.jobs --config errors.deadletterqueue.group.enable=true");
    let tuner = create_user(&home, "tuner", "--may produce:dlq.");
    run(&home, "acl add tuner consume --topic jobs");
    run(&home, "acl add tuner alter-configs --group workers");
    run(&home, "group reset workers --share --topic jobs --to end");
    let letters = "--set errors.deadletterqueue.topic.name=dlq.jobs --set errors.deadletterqueue.copy.record.enable=true";
    run(&home, &format!("group config workers {letters} {tuner}"));
    let status = || home.stdout(&words("cluster status"));
    assert!(!status().contains("no copies"), "{}", status());

    run(&home, "acl remove tuner consume --topic jobs --yes");
    let warned = status();
    assert!(warned.contains("group \"workers\" get no copies of the records of jobs"), "{warned}");
    let advice = warned.lines().find_map(|line| line.split_once("may read jobs: quire "));
    run(&home, advice.expect("it has a command").1);
    assert!(!status().contains("no copies"), "{}", status());
}

#[test]
fn a_principal_is_described_with_all_that_ends_with_it() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("flights");
    run(&home, "topic create dlq.jobs --config errors.deadletterqueue.group.enable=true");
    let carl = create_user(&home, "carl", "--may administer --password");
    let token = home.json(&words(&format!("cluster token --json {carl}"))).remove(0);
    let letters = "--set errors.deadletterqueue.topic.name=dlq.jobs --set errors.deadletterqueue.copy.record.enable=true";
    run(&home, &format!("group config jobs {letters} {carl}"));
    run(&home, "user password carl --keep-old-password 1h");
    let _consumer = start_consumer(&home, &carl);

    let described = describe(&home, "carl");
    assert_eq!(
        (&described["status"], &described["dead_letter_groups"][0]),
        (&"active".into(), &"jobs".into())
    );
    assert_eq!(
        (&described["join_tokens"][0]["id"], &described["connections"][0]["credential"]),
        (&token["id"], &"profile".into())
    );
    assert!(
        described["old_password_until"].is_i64() && described["permissions"][0]["operation"] == "administer"
    );

    let warned = run(&home, "user delete carl --yes");
    let id = token["id"].as_str().expect("it has an id");
    assert!(warned.contains(id) && warned.contains("dead letters of group \"jobs\""), "{warned}");
    assert!(!home.stdout(&words("cluster token --list")).contains(id));
    block_until("the connection ends", || describe(&home, "carl")["connections"] == Value::Array(Vec::new()));

    let own = home.stdout(&words("cluster token"));
    assert!(home.stdout(&words("cluster token --list")).contains("admin"));
    run(&home, &format!("cluster token --withdraw {}", own.trim()));
    assert!(home.json(&words("cluster token --list --json")).is_empty());
}

#[test]
fn a_user_describes_only_itself_and_learns_no_hidden_name() {
    let Dev { home, broker: _broker, .. } = Dev::start();
    let analyst = create_user(&home, "analyst", "--may consume:*");
    run(&home, "acl add analyst all --topic salaries --deny");

    let (out, err) = home.output(&words(&format!("user describe {analyst}")), 0);
    assert!(
        out.contains("all topics") && !out.contains("salaries") && err.contains("1 more permission"),
        "{out}{err}"
    );
    home.expect_failure(&words(&format!("user describe admin {analyst}")), 4);
    assert!(home.stdout(&words("user describe analyst")).contains("salaries"));

    run(&home, "acl add * consume --prefix salaries");
    assert!(!home.stdout(&words(&format!("user describe {analyst}"))).contains("salaries"));
}

#[test]
fn a_principal_without_a_user_is_revoked_unless_its_name_looks_mistyped() {
    let Dev { home, broker: _broker, .. } = Dev::start();
    run(&home, "acl add spiffe://shop/billing consume");
    run(&home, "user revoke spiffe://shop/billing --yes");
    assert!(home.expect_failure(&words("user revoke bobb --yes"), 1).contains("--unknown"));
    run(&home, "user revoke bob --unknown --yes");

    let listed = home.json(&words("user list --json"));
    assert_eq!(
        Vec::from_iter(listed.iter().map(|user| (user["name"].as_str(), &user["is_revoked"]))),
        [(Some("bob"), &true.into()), (Some("spiffe://shop/billing"), &true.into())]
    );
    assert!(home.stdout(&words("user list")).contains("revoked"));
    assert!(
        home.expect_failure(&words("acl add CN=bob,O=shop consume"), 2).contains("write the name alone: bob")
    );
}

#[test]
fn a_withdrawn_topic_locks_a_group_only_for_other_teams() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("pay.tx");
    run(&home, "topic create shop.orders");
    let pay = create_user(&home, "pay", "--may consume:pay. --may join:pay. --may consume:shop.");
    let other = create_user(&home, "other", "--may consume:pay. --may join:*");
    for topic in ["pay.tx", "shop.orders"] {
        run(&home, &format!("produce {topic} one"));
        run(&home, &format!("consume {topic} --group pay.ledger --no-follow {pay}"));
    }
    for change in ["pause pay.ledger", "delete pay.ledger --yes"] {
        assert!(!home.expect_failure(&words(&format!("group {change} {other}")), 4).contains("shop.orders"));
    }

    run(&home, "acl remove pay consume --prefix shop.");
    home.expect_failure(&words(&format!("group delete pay.ledger --yes {other}")), 4);
    let described = home.stdout(&words(&format!("group describe pay.ledger {pay}")));
    assert!(described.contains("pay.tx") && !described.contains("shop.orders"), "{described}");
    for change in
        ["reset pay.ledger --to 0 --yes", "pause pay.ledger", "resume pay.ledger", "delete pay.ledger --yes"]
    {
        run(&home, &format!("group {change} {pay}"));
    }
}

#[test]
fn a_restore_keeps_revocations_and_warns_of_a_new_name() {
    let bucket = tempfile::tempdir().expect("a folder");
    let start = || {
        let home = Home::new();
        let environment = [("QUIRE_ARCHIVE_URL", bucket.path()), ("QUIRE_AUDIT_ENABLED", "true".as_ref())];
        let (broker, _) = Dev::spawn_with(&home, &[], &environment);
        (home, broker)
    };
    let (home, broker) = start();
    run(&home, "archive enable --yes");
    run(&home, "topic create salaries --partitions 1 -c remote.storage.enable=true");
    run(&home, "produce salaries ann:100");
    create_user(&home, "bob", "--may consume:salaries");
    create_user(&home, "ann", "--may consume:copy");
    run(&home, "user revoke bob --yes");
    run(&home, "archive checkpoint");

    let restore = format!("archive restore {}", path(bucket.path()));
    for flag in ["--dry-run", "--yes"] {
        assert!(
            run(&home, format!("{restore} --topic salaries --as copy {flag}").trim())
                .contains("\"ann\" gains access")
        );
    }
    for name in ["salaries", "copy"] {
        block_until("the restore is audited", || {
            home.stdout(&["audit", "--resource", name]).contains("archive.restore")
        });
    }
    drop(broker);

    let (home, _broker) = start();
    assert!(home.stdout(&words(&restore)).contains("user \"bob\" stays revoked"));
    assert_eq!(["bob", "ann"].map(|name| describe(&home, name)["status"].clone()), ["revoked", "reserved"]);
    create_user(&home, "ann", "--password");
}

#[test]
fn a_restore_to_an_earlier_point_gives_back_no_access_that_was_taken_away() {
    let bucket = tempfile::tempdir().expect("a folder");
    let start = || {
        let home = Home::new();
        let (broker, _) = Dev::spawn_with(&home, &[], &[("QUIRE_ARCHIVE_URL", bucket.path())]);
        (home, broker)
    };
    let (home, broker) = start();
    run(&home, "archive enable --yes");
    run(&home, "topic create orders --partitions 1");
    run(&home, "produce orders one");
    for name in ["kept", "removed", "denied"] {
        create_user(&home, name, "--may consume:orders");
    }
    run(&home, "archive checkpoint");
    let at = quire_command::time::show(quire_command::time::now());
    run(&home, "acl remove removed consume --prefix orders --yes");
    run(&home, "acl add denied consume --topic orders --deny --yes");
    run(&home, "produce orders two");
    run(&home, "archive checkpoint");
    drop(broker);

    let (home, _broker) = start();
    let report = home.stdout(&["archive", "restore", path(bucket.path()), "--at", &at]);
    assert_eq!(home.stdout(&words("consume orders --no-follow")), "one\n");
    for (name, exit) in [("kept", 0), ("removed", 1), ("denied", 1)] {
        assert_eq!(report.contains(&format!("permissions of \"{name}\" changed")), exit == 1, "{report}");
        create_user(&home, name, "--password");
        home.output(&words(&format!("acl check {name} consume --topic orders")), exit);
    }
}

#[test]
fn copied_permissions_open_no_deleted_topic_and_make_no_administrator_unasked() {
    let source = Dev::start();
    let standby = Dev::with_topic("secret");
    run(&standby.home, "produce secret one");
    run(&standby.home, "topic delete secret");
    let bootstrap = source.ready["kafka"].as_str().expect("it serves Kafka's clients");
    let config = standby
        .home
        .file("quire.toml", format!("[mirror.sources.old]\nbootstrap = ['{bootstrap}']\ntls = false\n"));
    run(&source.home, "acl add fay consume --prefix sec");
    run(&source.home, "acl add ops alter --cluster --yes");

    let refusal = standby
        .home
        .expect_failure(&words(&format!("mirror acls old --execute --config {}", path(&config))), 1);
    assert!(refusal.contains("own topics, such as \"secret\""), "{refusal}");
    assert!(refusal.contains("ops becomes an administrator"), "{refusal}");
}

#[test]
fn copied_permissions_come_with_their_revocations() {
    let source = Dev::start();
    let standby = Dev::with_topic("own");
    for name in ["ann", "bob", "cy"] {
        create_user(&source.home, name, "--may consume:*");
    }
    run(&source.home, "user revoke bob --yes");
    run(&source.home, "user revoke cy --yes");
    create_user(&standby.home, "cy", "--may join:cy");
    run(&standby.home, "consume own --group g --no-follow");

    let bootstrap = source.ready["kafka"].as_str().expect("it serves Kafka's clients");
    let config = standby
        .home
        .file("quire.toml", format!("[mirror.sources.old]\nbootstrap = ['{bootstrap}']\ntls = false\n"));
    let copy = format!("mirror acls old --execute --config {}", path(&config));
    let refusal = standby.home.expect_failure(&words(&copy), 1);
    assert!(refusal.contains("is left out") && refusal.contains("--yes"), "{refusal}");
    let (out, err) = standby.home.output(&words(&format!("{copy} --yes")), 0);
    assert!(
        err.contains("cy is revoked in the source, but can log in here")
            && !out.contains("__consumer_offsets"),
        "{out}{err}"
    );
    assert_eq!(
        ["ann", "bob"].map(|name| describe(&standby.home, name)["status"].clone()),
        ["reserved", "revoked"]
    );
    standby.home.output(&words("acl check cy consume --topic own"), 1);
    standby.home.output(&words("acl check ann consume --topic own"), 1);
}

#[test]
fn dead_letters_show_no_record_to_a_user_who_may_not_read_their_origins() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("flights");
    let operator =
        create_user(&home, "operator", "--may consume:flights --may manage:flights --may consume:mails");
    run(&home, "topic alter flights --config dead.letter.origins=mails");
    let consumer = start_consumer(&home, &operator);

    // The brokers add an origin in this way before its first letter.
    run(&home, "topic alter flights --config dead.letter.origins=mails,salaries");
    assert_eq!(consumer.end().status.code(), Some(4));
    let refusal = home.expect_failure(&words(&format!("consume flights --no-follow {operator}")), 4);
    assert!(refusal.contains("records of \"salaries\""), "{refusal}");
    home.expect_failure(
        &words(&format!("topic alter flights --config dead.letter.origins=mails {operator}")),
        1,
    );

    run(&home, "topic create flights-copy");
    let warned = home.expect_failure(&words("replay flights --into flights-copy --flat-out"), 1);
    assert!(warned.contains("\"operator\" gains access to the records of \"salaries\""), "{warned}");

    run(&home, "acl add operator consume --topic salaries");
    assert_eq!(home.stdout(&words(&format!("consume flights --no-follow {operator}"))).trim(), "one");
}
