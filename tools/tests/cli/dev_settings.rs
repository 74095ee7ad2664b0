//! The profiles that `quire dev` writes, and the environment variables that it reads.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::support::{Dev, Home, path, text};

const DEV_ARGS: [&str; 8] =
    ["dev", "--json", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--no-kafka", "--no-console"];

#[test]
fn an_ephemeral_broker_restores_profiles_and_the_default() {
    let dev = Dev::start_in(Home::new(), &[]);
    let work = dev.home.file("work.toml", dev.home.stdout(&["user", "create", "me"]));
    dev.home.stdout(&["profile", "use", path(&work)]);
    let (mut home, _) = dev.stop();
    let state = |home: &Home| {
        let read = |name| fs::read(home.path().join("config/quire/profiles").join(name)).expect("it exists");
        (home.stdout(&["profile", "list"]), read("dev.toml"), read("work.toml"))
    };
    let before = state(&home);
    for named in [&[][..], &["--profile", "work"], &["--profile", "new"]] {
        let dev = Dev::start_in(home, &[&["--ephemeral"], named].concat());
        dev.home.stdout(&["topic", "create", "t"]);
        (home, _) = dev.stop();
        assert!(state(&home) == before, "{named:?}");
    }

    let dev = Dev::start_in(home, &["--ephemeral", "--profile", "new"]);
    dev.home.stdout(&["profile", "use", "dev"]);
    assert_eq!(dev.stop().0.json(&["profile", "show", "--json"])[0]["name"], "dev", "a later choice is kept");
}

#[test]
fn a_restart_keeps_its_profile_if_another_cluster_has_the_old_port() {
    let (home, _) = Dev::start_in(Home::new(), &[]).stop();
    let other = Dev::start();
    let file = home.path().join("config/quire/profiles/dev.toml");
    let stale = quire_client::Profile::load_file(&file).expect("it exists");
    stale.at(other.ready["address"].as_str().expect("an address")).save(&file).expect("it is writable");

    let dev = Dev::start_in(home, &[]);
    assert_eq!((&dev.ready["profile"], &dev.ready["is_default"]), (&path(&file).into(), &true.into()));
    dev.home.stdout(&["topic", "list"]);
}

#[test]
fn a_profile_file_is_written_and_the_default_is_not_changed() {
    let home = Home::new();
    let file = home.path().join("test.toml");
    let named = ["--profile", path(&file)];
    let dev = Dev::start_in(home, &["--ephemeral", "--profile", "~/test.toml"]);
    dev.home.stdout(&["topic", "create", "t", "--profile", path(&file)]);
    assert!(dev.home.expect_failure(&["topic", "list"], 2).contains("no profile is set up"));
    assert!(dev.home.expect_failure(&[&DEV_ARGS[..], &named].concat(), 2).contains("which runs"));
    let (home, _) = dev.stop();
    assert!(!file.exists());

    let (home, _) = Dev::start_in(home, &named).stop();
    let dev = Dev::start_in(home, &named);
    let user = dev.home.stdout(&["user", "create", "billing", "--profile", path(&file)]);
    let billing = dev.home.file("billing.toml", &user);
    let (home, _) = dev.stop();
    let message = home.expect_failure(&[&DEV_ARGS[..], &["--profile", path(&billing)]].concat(), 2);
    assert!(message.contains("has not written"), "{message}");
    assert!(fs::read_to_string(billing).expect("it exists") == user, "a user's only key is kept");
    let kept = fs::read(&file).expect("a broker that keeps its data keeps its profile");
    home.quire(&DEV_ARGS).env("QUIRE_PROFILE", &file).assert().code(2);
    assert!(fs::read(&file).expect("it exists") == kept);

    let other = home.file("Cargo.toml", "[package]\n");
    for (given, why) in [(path(&other), "is not a profile"), ("a b", "cannot be a profile's name")] {
        let message = home.expect_failure(&[&DEV_ARGS[..], &["--ephemeral", "--profile", given]].concat(), 2);
        assert!(message.contains(why) && !message.contains("sync"), "{message}");
    }
    assert_eq!(fs::read_to_string(other).expect("it exists"), "[package]\n");
}

#[test]
fn variables_are_applied_refused_or_named_in_a_warning() {
    let home = Home::new();
    let refused = home.quire(&DEV_ARGS).env("QUIRE_KAFKA_AUTO_CREATE_TOPIC", "false").assert().code(2);
    assert!(text(&refused.get_output().stderr).contains("did you mean \"QUIRE_KAFKA_AUTO_CREATE_TOPICS\""));

    let real = home.path().join("real");
    let variables = [
        ("QUIRE_BROKER_RACK", Path::new("rack-7")),
        ("QUIRE_BROKER_DATA_DIR", &real),
        ("QUIRE_NETWORK_LISTEN", Path::new("127.0.0.1:0")),
    ];
    let mut broker = home.spawn_with(&DEV_ARGS, &variables);
    broker.line();
    assert!(home.status(&[]).to_string().contains("rack-7"));
    broker.signal(Signal::TERM);
    let log = text(&broker.end().stderr);
    assert!(log.contains("ignores QUIRE_BROKER_DATA_DIR: use --data") && !real.exists(), "{log}");
    assert!(!log.contains("QUIRE_NETWORK_LISTEN"), "a flag overrides it: {log}");
}

#[test]
fn kafkas_clients_are_sent_to_the_address_in_a_file_that_arrives_later() {
    let home = Home::new();
    let file = home.path().join("advertise");
    let flags = ["--kafka", "127.0.0.1:0", "--kafka-advertise-file", path(&file)];
    let mut broker = home.spawn(&[&DEV_ARGS[..6], &flags].concat());
    assert!(broker.error_line().starts_with("waiting for HOST:PORT"));
    home.file("advertise", "127.0.0.1:1\n");
    assert!(broker.line().contains(r#""kafka":"127.0.0.1:1""#));

    home.file("advertise", "no port");
    assert!(
        home.expect_failure(&[&DEV_ARGS[..6], &flags].concat(), 2).contains("advertise: expected HOST:PORT")
    );
}

#[test]
fn the_health_check_passes_only_while_the_broker_runs() {
    let dev = Dev::start();
    let admin = dev.ready["admin"].as_str().expect("an address").replace("http://", "");
    dev.home.quire(&["health"]).env("QUIRE_ADMIN_LISTEN", &admin).assert().success().stdout("ready\n");
    let (home, _) = dev.stop();
    assert!(home.expect_failure(&["health", "--admin", &admin], 1).contains(&admin));
}
