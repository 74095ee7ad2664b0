//! Choosing a cluster, and the names and secrets that go with it.

use rustix::process::Signal;

use crate::support::{Dev, Home, path, text};

#[test]
fn profiles_are_listed_chosen_shown_and_removed() {
    let dev = Dev::start();
    let home = &dev.home;
    let (_second, ready) = Dev::spawn(home, &["--ephemeral", "--profile", "staging"]);
    home.stdout(&["topic", "create", "orders", "--profile", "staging"]);
    let unknown = home.expect_failure(&["consume", "orders"], 1);
    assert!(
        unknown.ends_with("profile in use: dev (the default); choose another: quire profile use NAME\n"),
        "{unknown}"
    );
    assert!(home.expect_failure(&["group", "describe", "billing"], 1).contains("profile in use: dev"));
    assert!(home.expect_failure(&["profile", "use", "stagign"], 2).contains("choose one of dev, staging"));

    home.stdout(&["profile", "use", "staging"]);
    home.quire(&["consume", "orders"]).env("QUIRE_PROFILE", "").assert().success();
    let overridden = home.quire(&["consume", "orders"]).env("QUIRE_PROFILE", "dev").assert().code(1);
    assert!(text(&overridden.get_output().stderr).contains("dev (named by QUIRE_PROFILE)"));
    home.file("config/quire/profiles/broken.toml", "key = \"SECRET");
    let listed = home.json(&["profile", "list", "--json"]);
    let row =
        |one: &serde_json::Value| format!("{} {} {}", one["name"], one["is_in_use"], one["error"].is_null());
    let rows: Vec<_> = listed.iter().map(row).collect();
    assert_eq!(rows, ["\"broken\" false false", "\"dev\" false true", "\"staging\" true true"]);
    let shown = home.stdout(&["profile", "show"]);
    assert!(shown.contains(ready["address"].as_str().expect("text")) && !shown.contains("BEGIN"), "{shown}");
    let broken = home.expect_failure(&["profile", "use", "broken"], 2);
    assert!(broken.contains("line 1: a quote is not closed") && !broken.contains("SECRET"), "{broken}");

    assert!(home.expect_failure(&["profile", "remove", "staging"], 1).contains("--yes"));
    home.stdout(&["profile", "remove", "staging", "--yes"]);
    let none = home.expect_failure(&["topic", "list"], 2);
    assert!(none.contains("no profile is the default\n  choose one of broken, dev:"), "{none}");
}

#[test]
fn a_profile_is_also_a_file_and_its_address_can_be_replaced() {
    let (dev, home) = (Dev::start(), Home::new());
    let address = dev.ready["address"].as_str().expect("text");
    let profile = std::fs::read_to_string(dev.ready["profile"].as_str().expect("text")).expect("written");
    let file = home.file("billing.toml", profile.replace('\n', "\r\n    "));
    for chosen in ["./billing.toml", "billing.toml", "~/billing.toml"] {
        home.quire(&["topic", "list", "--profile", chosen]).current_dir(home.path()).assert().success();
    }
    home.quire(&["ping"]).env("QUIRE_PROFILE", &file).assert().success();
    home.stdout(&["profile", "use", path(&file)]);
    assert_eq!(home.json(&["profile", "show", "--json"])[0]["name"], "billing");

    let other = Dev::start();
    home.file("billing.toml", profile.replace(address, other.ready["address"].as_str().expect("text")));
    assert!(home.expect_failure(&["profile", "use", path(&file)], 1).contains("exists already"));
    let list = ["topic", "list", "--profile", path(&file)];
    assert!(home.expect_failure(&list, 4).contains(&format!("profile in use: {}", file.display())));
    home.stdout(&[&list[..], &["--broker", address.trim_start_matches("quire://")]].concat());
    home.expect_failure(&list, 4);
    home.stdout(&["cluster", "profile", "--profile", path(&file), "--broker", address]);
    home.stdout(&list);
    assert!(home.expect_failure(&["demo", "--broker", address], 2).contains("leave out --broker"));
    assert!(home.expect_failure(&["profile", "list", "--broker", "2"], 2).contains("host and port"));
}

#[test]
fn a_join_token_is_in_no_log_and_no_error() {
    let home = Home::new();
    let data = home.path().join("one");
    let listen = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--no-admin"];
    let mut founder = home.spawn(&[&["broker", "--init", "--data", path(&data)][..], &listen].concat());
    let lines = std::iter::repeat_with(|| founder.error_line());
    let log: String = lines.take_while(|line| !line.is_empty() && !line.starts_with("clients:")).collect();
    founder.signal(Signal::TERM);
    let token = std::fs::read_to_string(data.join("join-token")).expect("written");
    let (token, secret) = (token.trim(), &token[token.len() - 20..token.len() - 4]);
    assert!(log.contains("--token-file") && !log.contains(secret), "{log}");

    let check = |flags: &[&str], variable: &str, code: i32| {
        let args = [&["broker", "--check", "--data", path(&data)], flags].concat();
        let message = text(
            &home.quire(&args).env("QUIRE_JOIN_TOKEN", variable).assert().code(code).get_output().stderr,
        );
        assert!(!message.contains(secret), "{message}");
        message
    };
    let (join, cut) = ("--join=127.0.0.1:1", &token[..token.len() - 1]);
    check(&[], "", 0);
    check(&["--members=127.0.0.1:1", "--secret-file", token], "", 2);
    check(&[join], token, 0);
    for (_, saved) in quire_test_support::saved_variants(token) {
        check(&[join, "--token-file", path(&home.file("token", saved))], "", 0);
    }
    let two_lines = home.file("secret", format!("{0}\n{0}\n", "s".repeat(20)));
    check(&["--listen=127.0.0.1:1", "--members=127.0.0.1:1", "--secret-file", path(&two_lines)], "", 0);
    assert!(check(&[join], "", 2).contains("needs a token"));
    assert!(check(&[join], cut, 2).contains("incomplete"));
    assert!(check(&[join, "--token", cut], "", 2).contains("incomplete"));
    assert!(check(&[join, "--token-file", token], "", 2).contains("use --token"));
}

#[test]
fn acl_principals_and_prefixes_are_validated() {
    let dev = Dev::start();
    let home = &dev.home;
    assert!(home.expect_failure(&["acl", "add", "User:alice", "consume"], 2).ends_with(": alice\n"));
    for (prefix, message) in [("", "--all-topics"), ("*", "--all-topics"), ("*.eu", "not a pattern")] {
        assert!(
            home.expect_failure(&["acl", "add", "alice", "consume", "--prefix", prefix], 2).contains(message)
        );
    }
    for flag in ["--group=", "--all-topics"] {
        assert!(home.expect_failure(&["acl", "add", "alice", "join", flag], 2).contains("--all-groups"));
    }
    for (flag, prefix) in [("--prefix=orders*", "orders"), ("--all-topics", "")] {
        home.stdout(&["acl", "add", "alice", "consume", flag]);
        assert_eq!(home.json(&["acl", "list", "--json"])[0]["topic_prefix"], prefix);
        home.stdout(&["acl", "remove", "alice", "consume", flag]);
    }

    // The first release accepted this spelling.
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        use quire_client::{Acl, AclOperation, Client, Profile};
        let profile =
            Profile::load_name_or_file(dev.ready["profile"].as_str().expect("text")).expect("written");
        let old = Acl { principal: "User:bob".into(), operation: AclOperation::Join, prefix: "bill*".into() };
        Client::connect_with(profile).await.expect("connected").admin().add_acl(old).await.expect("added");
    });
    home.stdout(&["acl", "remove", "User:bob", "join", "--group", "bill*"]);
    assert_eq!(home.stdout(&["acl", "list", "--json"]), "");
}
