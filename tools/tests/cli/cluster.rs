//! Creating a cluster from the example in `config/cluster`, and profiles for it.

use std::path::{Path, PathBuf};

use quire_test_support::block_until;
use rustix::process::Signal;

use crate::support::{ChildProcess, Home, numbered, path, text};
use crate::three::ThreeBrokers;

const FREE_PORTS: [&str; 5] = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--no-admin"];

fn data_dir(home: &Home, broker: u32) -> PathBuf {
    home.path().join(format!("broker-{broker}"))
}

fn start(home: &Home, broker: u32, flags: &[&str]) -> ChildProcess {
    let config =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../config/cluster/broker-{broker}.toml"));
    let data = data_dir(home, broker);
    home.spawn(
        &[&["broker", "--config", path(&config), "--data", path(&data)][..], &FREE_PORTS, flags].concat(),
    )
}

fn wait_for_file(file: &Path) {
    block_until(&format!("{} exists", file.display()), || file.exists());
}

/// Waits until a broker serves, and returns its client address.
fn wait_for_address(home: &Home, broker: u32) -> String {
    let profile = data_dir(home, broker).join("client-profile.toml");
    wait_for_file(&profile);
    let text = std::fs::read_to_string(profile).expect("it is whole");
    let line = text.lines().find_map(|line| line.strip_prefix("address = \"quire://")).expect("an address");
    let all = line.trim_end_matches('"');
    all.split(',').next().expect("its own comes first").to_owned()
}

/// Counts the brokers that `quire cluster profile` reports. Skips warnings, which may name addresses too.
fn reported_broker_count(message: &str) -> usize {
    message.split_once(" reaches ").expect(message).1.matches("127.0.0.1:").count()
}

/// Counts the addresses in the profile in a broker's data directory.
fn profile_address_count(home: &Home, broker: u32) -> usize {
    let profile = std::fs::read_to_string(data_dir(home, broker).join("client-profile.toml"));
    profile.expect("it is there").matches("127.0.0.1:").count()
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn profile_lists_all_brokers_for_failover() {
    let mut three = ThreeBrokers::start();
    // Each broker adds later brokers to the profile in its data directory.
    block_until("each profile has all brokers", || {
        (1..=3).all(|broker| profile_address_count(&three.home, broker) >= 3)
    });
    // A profile from when the cluster had one broker is updated.
    let home = &three.home;
    let founder = wait_for_address(home, 1);
    let old = home.path().join("config/quire/profiles/cluster.toml");
    let text_of = |file: &Path| std::fs::read_to_string(file).expect("it is whole");
    let whole = text_of(&old);
    let line = whole.lines().find(|line| line.starts_with("address")).expect("it has one");
    std::fs::write(&old, whole.replace(line, &format!("address = \"quire://{founder}\"")))
        .expect("it is ours");
    let (_, stderr) = home.output(&["--profile", "cluster", "cluster", "profile"], 0);
    assert_eq!(reported_broker_count(&stderr), 3, "{stderr}");
    assert_eq!(text_of(&old).matches("127.0.0.1:").count(), 3);

    three.kill(1);
    let home = &three.home;
    home.stdout(&["--profile", "cluster", "topic", "list"]);
    home.stdout(&["--profile", "again", "cluster", "profile", "--data", path(&data_dir(home, 1))]);
    home.stdout(&["--profile", "again", "topic", "list"]);

    // Listing groups fails if most brokers do not respond.
    three.kill(2);
    let partial = three.home.expect_failure(&["--profile", "broker-3", "group", "list", "--json"], 1);
    assert!(partial.contains("groups may be missing") && !partial.contains("no groups yet"), "{partial}");
}

#[test]
fn init_and_two_joins_form_a_replicated_cluster() {
    let home = Home::new();
    let mut brokers = vec![start(&home, 1, &["--init"])];
    let token_file = data_dir(&home, 1).join("join-token");
    // The broker creates the file before it writes the token.
    block_until("the token is written", || {
        std::fs::read_to_string(&token_file).is_ok_and(|token| token.ends_with('\n'))
    });
    let token = std::fs::read_to_string(&token_file).expect("it is whole");
    let founder = wait_for_address(&home, 1);
    brokers.push(start(&home, 2, &["--join", &founder, "--token-file", path(&token_file)]));
    wait_for_address(&home, 2);

    let ninth = data_dir(&home, 9);
    let join = ["broker", "--data", path(&ninth), "--join", &founder, "--token", token.trim()];
    let used = home.expect_failure(&[&join[..], &FREE_PORTS].concat(), 1);
    assert!(used.contains("used by another broker; make a new one with 'quire cluster token'"), "{used}");

    home.stdout(&["cluster", "profile", "--data", path(&data_dir(&home, 2))]);
    let token = home.stdout(&["cluster", "token", "--hours", "1"]);
    brokers.push(start(&home, 3, &["--join", &founder, "--token", token.trim()]));
    wait_for_address(&home, 3);

    let (_, noted) = home.output(&["cluster", "profile", "--data", path(&data_dir(&home, 3))], 0);
    assert_eq!(reported_broker_count(&noted), 3, "{noted}");

    home.stdout(&["topic", "create", "flights", "--replicas", "3", "--partitions", "3"]);
    home.run_with_stdin(&["produce", "flights"], numbered(0..300));
    let consumed = home.stdout(&["consume", "flights", "--from", "beginning", "--until", "end"]);
    assert_eq!(consumed.lines().count(), 300);

    // The last broker to stop cannot hand over leadership.
    while let Some(broker) = brokers.pop() {
        broker.signal(Signal::TERM);
        let ended = broker.end();
        assert!(ended.status.success(), "{}", text(&ended.stderr));
    }
}

#[test]
fn joining_without_a_token_or_with_half_of_one_is_a_usage_error() {
    let home = Home::new();
    let data = data_dir(&home, 1);
    let join = ["broker", "--data", path(&data), "--join", "127.0.0.1:9440"];
    assert!(home.expect_failure(&join, 2).contains("--token"));
    let half = [&join[..], &["--token", "quire-join-1-00"]].concat();
    assert!(home.expect_failure(&half, 2).contains("incomplete or mistyped"));
    let both = [&join[..], &["--token", "quire-join-1-00", "--init"]].concat();
    home.expect_failure(&both, 2);
    let new = home.expect_failure(&[&["broker", "--data", path(&data)][..], &FREE_PORTS].concat(), 1);
    assert!(new.contains("holds no broker yet") && new.contains("its disk is not in place"), "{new}");
    let profile = home.expect_failure(&["cluster", "profile", "--data", path(&data)], 1);
    assert!(profile.contains("holds no broker\n"), "{profile}");
}
