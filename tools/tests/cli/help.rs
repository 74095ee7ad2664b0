//! Help and completions.

use crate::support::{Home, text, words};

const EXPECTED_HELP: &str = "\
Quire: an event log whose acknowledgements are on disk.

Usage: quire <COMMAND>

Start here
  demo         produce, consume and replay 11,045 real departures on a throwaway broker
  dev          run a broker on this machine, everything made for you
  console      open the cluster in a browser

Events
  produce      write one record, or those of standard input or a file
  consume      read from any offset or time
  get          read the last record of one key, or its history
  replay       play history again: as recorded, N times faster, or flat out
  topic        create, list, describe, alter, trim, delete, undelete, reassign, elect
  group        list, describe, explain, dismiss, config, reset, retry, pause, resume, delete
  transaction  list, describe, abort

Operations
  broker       run a broker; found or join a cluster
  cluster      status, ready, dismiss, token, profile, authority, defaults, drain, remove,
               rebalance, elect, recover
  profile      list, use, show, registry, remove
  ping         check that every broker responds
  health       check that the broker on this machine is ready
  user         who may log in
  acl          who may do what
  quota        set, list, show, usage, delete: limit users and client ids
  apply        set up topics, users, permissions, quotas and groups from a file
  audit        who did what: changes, logins and refusals
  kafka        client-config, check: connect Kafka's clients
  mirror       move in from Kafka with the same offsets, or keep a standby
  archive      keep history in object storage, and restore from it
  completions  print completions for a shell
  man-pages    write a manual page for each command

Proof
  drill        kill leaders under load, then account for every record
  bench        measure throughput and latency
  log          inspect, verify or export a data directory, offline

Everywhere: --profile NAME, --broker HOST:PORT, -v, --help; --json where the answer is data
Exit codes: 0 done, 1 failed, 2 usage, 3 unreachable, 4 refused, 130 interrupted

New here?  quire demo
";

#[test]
fn the_help_is_one_page_in_groups() {
    for flag in ["--help", "-h"] {
        assert_eq!(Home::new().stdout(&[flag]), EXPECTED_HELP);
    }
}

#[test]
fn every_command_has_help() {
    for command in [
        "demo",
        "dev",
        "produce",
        "consume",
        "get",
        "audit",
        "replay",
        "topic",
        "broker",
        "drill",
        "bench",
        "log",
        "completions",
    ] {
        let help = Home::new().stdout(&[command, "--help"]);
        assert!(help.contains("Usage: quire") && help.contains("--profile"), "{command}: {help}");
    }
    let topics = Home::new().stdout(&["topic", "create", "--help"]);
    let (own, global) = topics.split_once("\nGlobal options:\n").expect("they have a heading of their own");
    assert!(
        own.contains("--partitions") && !own.contains("--profile") && global.contains("--profile"),
        "{topics}"
    );
    assert!(topics.contains("retention.ms=3600000"), "{topics}");
}

#[test]
fn without_a_command_the_help_is_a_usage_error() {
    let ran = Home::new().quire(&[]).assert().failure().code(2);
    let err = text(&ran.get_output().stderr);
    assert!(err.contains("quire demo"), "{err}");
}

#[test]
fn completions_name_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let script = Home::new().stdout(&["completions", shell]);
        for command in ["demo", "produce", "consume", "replay", "topic", "verify"] {
            assert!(script.contains(command), "{shell}: {command}");
        }
    }
}

#[test]
fn version_matches_package() {
    let version = Home::new().stdout(&["--version"]);
    // A release build also prints its commit.
    assert!(version.starts_with(concat!("quire ", env!("CARGO_PKG_VERSION"))), "{version}");
}

/// Collects the field names of a JSON value recursively.
fn collect_field_names(answer: &serde_json::Value, known: &mut Vec<String>) {
    match answer {
        serde_json::Value::Object(object) => object.iter().for_each(|(name, value)| {
            known.push(name.clone());
            // The keys of these maps are settings, which are not documented as fields.
            if !matches!(name.as_str(), "config" | "overrides") {
                collect_field_names(value, known);
            }
        }),
        serde_json::Value::Array(items) => items.iter().for_each(|item| collect_field_names(item, known)),
        _ => {}
    }
}

#[test]
fn every_json_field_is_in_the_manual() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/json.md"))
        .expect("it is there");
    let data = Home::new();
    let dev = crate::support::Dev::start_in(Home::new(), &["--data", crate::support::path(data.path())]);
    let mut known = Vec::new();
    collect_field_names(&dev.ready, &mut known);
    let home = &dev.home;
    home.run_with_stdin(&["topic", "create", "t"], "");
    let [always, interval] = ["always", "interval"].map(crate::bench_compare::fixture);
    for args in [
        &["bench", "compare", &always, &interval, "--json"][..],
        &words("bench end-to-end --count 50 --repeat 1 --warm-up 0 --no-page-cache-warm-up --verify --json"),
        &["produce", "t", "--json"],
        &["consume", "t", "--json"],
        &["replay", "t", "--flat-out", "--json"],
        &["replay", "t", "--dry-run", "--json"],
        &["replay", "t", "--flat-out", "--into", "t", "--json"],
        &["topic", "list", "--json"],
        &["topic", "trim", "t", "--before", "1", "--yes", "--json"],
        &["profile", "list", "--json"],
        &["ping", "--json"],
        &["topic", "describe", "t", "--json"],
        &["cluster", "status", "--json"],
        &["acl", "add", "billing", "consume", "--json"],
        &["log", "inspect", crate::support::path(data.path()), "--json"],
        &["log", "verify", crate::support::path(data.path()), "--json"],
        &["topic", "delete", "t", "--json"],
        &["demo", "--json"],
    ] {
        let out = home.run_with_stdin(args, "a record\n");
        assert!(!out.is_empty(), "{args:?} answers");
        out.lines()
            .for_each(|line| collect_field_names(&serde_json::from_str(line).expect(line), &mut known));
    }
    known.sort_unstable();
    known.dedup();
    known.retain(|name| !page.contains(&format!("\"{name}\":")) && !page.contains(&format!("`{name}`")));
    assert!(known.is_empty(), "docs/json.md lacks these fields: {known:?}");
}
