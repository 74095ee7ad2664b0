//! `quire user`, and an administrator who is locked out.

use std::assert_matches;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quire_test_support::block_until;

use crate::support::{Dev, Home, path, text};
use crate::terminal::Terminal;

/// The broker records a login in the background, so the record can arrive after the client has exited.
fn wait_until_login_is_recorded(home: &Home) {
    block_until("the login is recorded", || home.json(&["user", "list", "--json"])[0]["seen_at"].is_i64());
}

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().expect("it exists").permissions().mode() & 0o077, 0, "{}", path.display());
    fs::read_dir(path).into_iter().flatten().flatten().for_each(|entry| assert_private(&entry.path()));
}

#[test]
fn new_user_gets_private_profile_with_granted_permissions() {
    let Dev { home, broker: _broker, .. } = Dev::with_topic("flights");
    home.stdout(&["produce", "flights", "one"]);
    let file = home.file("billing.toml", "");
    let mut create = home.command(env!("CARGO_BIN_EXE_quire"));
    create.args(["user", "create", "billing", "--may", "consume:flights", "--password"]);
    let created = create.stdout(File::create(&file).expect("created")).output().expect("it runs");
    assert!(text(&created.stderr).contains("password of billing, shown only now: "), "{created:?}");
    assert_private(&file);

    assert_eq!(home.stdout(&["consume", "flights", "--no-follow", "--profile", path(&file)]), "one\n");
    assert!(
        home.expect_failure(&["produce", "flights", "two", "--profile", path(&file)], 4)
            .contains("may not produce")
    );
    wait_until_login_is_recorded(&home);
    assert_eq!(home.json(&["user", "list", "--json"])[0]["has_password"], true);
    assert!(home.stdout(&["user", "list"]).contains("in 364 days"));
    for (name, why) in
        [("billing", "exists"), ("admin", "exists"), ("broker-7", "reserved"), ("a/b", "letters")]
    {
        assert!(home.expect_failure(&["user", "create", name], 1).contains(why), "{name}");
    }
    assert!(home.expect_failure(&["user", "revoke", "billing"], 1).contains("--yes"));
    home.stdout(&["user", "revoke", "billing", "--yes"]);
    assert_eq!(home.json(&["user", "list", "--json"])[0]["has_password"], false);
}

#[test]
fn a_revoked_administrator_gets_in_again_with_the_data_directory() {
    let home = Home::new();
    let data = home.path().join("broker");
    let dev = Dev::start_in(home, &["--data", path(&data)]);
    dev.home.stdout(&["user", "revoke", "admin", "--yes"]);
    assert!(dev.home.expect_failure(&["topic", "list"], 4).contains("revoked"));
    dev.home.stdout(&["cluster", "profile", "--data", path(&data)]);
    dev.home.stdout(&["topic", "create", "flights"]);
    dev.home.stdout(&["produce", "flights", "one"]);
    let (_home, _) = dev.stop();
    assert_private(&data);
}

/// A second `user create billing > billing.toml` would empty the valid profile.
#[test]
fn out_writes_a_profile_and_a_failure_destroys_nothing() {
    let Dev { home, broker: _broker, .. } = Dev::start();
    let file = home.path().join("billing.toml");
    let out = path(&file);
    assert_eq!(home.stdout(&["user", "create", "billing", "--out", out]), "");
    assert_private(&file);
    let first = fs::read(&file).expect("written");
    let (notes, missing) = (home.file("notes", "mine"), home.path().join("missing/b.toml"));
    home.expect_failure(&["user", "create", "billing", "--out", out], 1);
    home.expect_failure(&["user", "create", "other", "--out", out], 1);
    home.expect_failure(&["user", "create", "other", "--out", path(&missing)], 1);
    home.expect_failure(&["user", "renew", "nobody", "--out", out], 1);
    home.expect_failure(&["user", "renew", "billing", "--out", path(&notes)], 1);
    assert!(fs::read(&file).expect("kept") == first && fs::read(notes).expect("kept") == b"mine");
    assert!(!home.stdout(&["user", "list"]).contains("other"));

    home.stdout(&["user", "renew", "billing", "--out", out]);
    assert!(fs::read(&file).expect("replaced") != first);
    home.file("billing.toml", "");
    let empty = home.expect_failure(&["topic", "list", "--profile", out], 2);
    assert!(empty.contains("the file is empty") && empty.contains("user renew NAME --out"), "{empty}");
    home.stdout(&["user", "renew", "billing", "--out", out]);
    home.stdout(&["topic", "list", "--profile", out]);
    wait_until_login_is_recorded(&home);
    let listed = home.stdout(&["user", "list"]);
    assert!(listed.lines().any(|line| line.split_whitespace().take(2).eq(["billing", "now"])), "{listed}");
}

#[test]
fn the_password_prompt_hides_the_input_and_restores_echo_after_ctrl_c() {
    let dev = Dev::start();
    let mut typed = Terminal::start(&dev.home, &["user", "create", "billing", "--password"]);
    for prompt in ["password (leave empty to generate one): ", "again: "] {
        typed.wait_for_text(prompt);
        assert!(!typed.is_canonical(), "echo is off");
        typed.press(b"correct horse battery\n");
    }
    assert_eq!((typed.wait_for_exit(), typed.is_canonical()), (Some(0), true));

    let mut interrupted = Terminal::start(&dev.home, &["user", "password", "billing"]);
    interrupted.wait_for_text("generate one): ");
    interrupted.press(b"half\x03");
    // A test run in the background passes an ignored SIGINT on. The command then fails instead of dying.
    assert_matches!(interrupted.wait_for_exit(), None | Some(1));
    assert!(interrupted.is_canonical(), "echo is on again");
}

#[test]
fn a_weak_password_is_set_with_a_warning() {
    let dev = Dev::start();
    for (command, password, is_weak) in
        [("create", "abc", true), ("password", "abc", true), ("password", "correct horse battery", false)]
    {
        let mut set = dev.home.quire(&["user", command, "billing", "--password-file", "-"]);
        let message = text(&set.write_stdin(password).assert().success().get_output().stderr);
        assert!(message.contains("is set") && message.contains("easy to guess") == is_weak, "{message}");
    }
}
