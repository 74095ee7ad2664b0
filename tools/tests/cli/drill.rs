//! `quire drill`: killed brokers lose no records, and the drill cleans up after itself.

use std::path::PathBuf;
use std::time::Duration;

use quire_test_support::block_until;
use rustix::process::{Pid, Signal, test_kill_process};
use serde_json::Value;

use crate::support::{Dev, Home, path, text};

fn child_pids(parent: u32) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
    let ids: String =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()).collect();
    ids.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}

fn first_children(parent: u32) -> Vec<Pid> {
    let mut found = Vec::new();
    block_until("a broker starts", || {
        found = child_pids(parent);
        !found.is_empty()
    });
    found
}

fn folders(home: &Home) -> Vec<PathBuf> {
    let files =
        std::fs::read_dir(home.path()).expect("the home is there").map(|file| file.expect("read").path());
    files.filter(|file| file.to_string_lossy().contains("quire-")).collect()
}

#[test]
#[ignore = "slow"]
fn killed_brokers_lose_no_acked_record() {
    let home = Home::new();
    let kept = home.path().join("kept");
    let args = ["drill", "--duration", "6s", "--rate", "500", "--seed", "7", "--json", "--keep", path(&kept)];
    let ran = home.quire(&args).output().expect("it runs");
    let report: Value = serde_json::from_slice(&ran.stdout).expect("one object");
    for count in ["lost", "duplicated", "reordered"] {
        assert_eq!(report[count], 0, "{report}");
    }
    assert_eq!(report["verdict"], "clean", "{report}");
    assert_eq!(report["brokers"], 3, "{report}");
    assert_eq!(report["replicas_read"], 3 * 8, "{report}");
    assert_eq!(report["read_back"], report["acknowledged"], "{report}");
    assert_eq!(report["failures"], Value::Array(Vec::new()), "{report}");
    assert!(report["acknowledged"].as_u64().is_some_and(|count| count > 1000), "{report}");
    let faults = report["faults"].as_array().expect("a list");
    assert!(!faults.is_empty() && faults.iter().all(|fault| fault["resumed"] == true), "{report}");
    assert!(report["unavailable_ms"]["max"].as_u64().is_some_and(|ms| ms > 0), "{report}");
    assert_eq!(report["seed"], 7);
    assert_eq!(ran.status.code(), Some(0), "the exit code is the verdict");
    let history = std::fs::read_to_string(kept.join("history.txt")).expect("it is kept");
    assert!(history.contains("note kill -9 broker "), "the kills stand in the history");
    assert!(history.contains(" epoch "), "acknowledgements say which leadership they are of");
    assert!(history.contains(" ok frame "), "what replicas hold stands there too");
}

#[test]
#[ignore = "slow"]
fn replicas_that_are_all_damaged_repair_each_other() {
    let home = Home::new();
    let args = ["drill", "--damage", "--duration", "9s", "--rate", "150", "--seed", "7", "--json"];
    // Each round waits for full segments, for a restart and for three repairs.
    let ran = home.quire(&args).timeout(Duration::from_secs(300)).output().expect("it runs");
    let (report, shown) = (serde_json::from_slice::<Value>(&ran.stdout), text(&ran.stderr));
    let report = report.unwrap_or_else(|_| panic!("{shown}"));
    assert_eq!((&report["verdict"], &report["replicas_read"]), (&"clean".into(), &24.into()), "{report}");
    assert_eq!(report["read_back"], report["sent"], "{report}");
    assert_eq!(report["damaged_segments"], 9, "three rounds: {report}");
    assert!(report["repairs"].as_u64().is_some_and(|count| count >= 9), "{report}");
    for damage in ["a flipped bit", "a zeroed block", "stopped: a shortened file", "stopped: a missing file"]
    {
        assert!(shown.contains(damage), "{shown}");
    }
    // A segment has 64 KiB, or one larger batch. Each broker holds at least 3 MiB.
    assert!(report["repaired_bytes"].as_u64().is_some_and(|bytes| (1..2 << 20).contains(&bytes)), "{report}");
}

/// The drill fails by itself unless the status names the broker, writes become quick, and the broker returns.
#[test]
#[ignore = "slow"]
fn a_slow_disk_slows_writes_only_for_seconds() {
    let home = Home::new();
    let args = ["drill", "--slow-disk", "--duration", "4s", "--rate", "20", "--seed", "7", "--json"];
    let ran = home.quire(&args).timeout(Duration::from_secs(300)).output().expect("it runs");
    let (report, shown) = (serde_json::from_slice::<Value>(&ran.stdout), text(&ran.stderr));
    let report = report.unwrap_or_else(|_| panic!("{shown}"));
    assert_eq!((&report["verdict"], &report["replicas_read"]), (&"clean".into(), &24.into()), "{report}");
    assert_eq!(report["read_back"], report["sent"], "{report}");
    assert!(report["slow_disk"]["write_ms_slow"].as_u64().is_some_and(|ms| ms >= 300), "{report}");
    assert!(shown.contains(" is slow: its syncs take ") && shown.contains("ms, and its peers' "), "{shown}");
}

#[test]
fn drills_a_standalone_broker() {
    let home = Home::new();
    let args = ["drill", "--kill-all", "--brokers", "1", "--duration", "4s", "--rate", "200", "--json"];
    let report = home.json(&args).remove(0);
    assert_eq!((&report["verdict"], &report["replicas_read"]), (&"clean".into(), &8.into()), "{report}");
    assert_eq!(report["faults"][0]["what"], "kill -9 the broker");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn transfers_stay_whole_when_their_coordinator_is_killed() {
    let home = Home::new();
    let args = ["drill", "--transactions", "--duration", "4s", "--rate", "600", "--seed", "7", "--json"];
    let report = home.json(&args).remove(0);
    assert_eq!((&report["verdict"], &report["balance_sum"]), (&"clean".into(), &0.into()), "{report}");
    assert_eq!(report["replicas_read"], 3 * 8, "{report}");
    for count in ["committed", "aborted", "abandoned"] {
        assert!(report[count].as_u64().is_some_and(|count| count > 0), "{report}");
    }
    let fault = report["faults"][0]["what"].as_str().expect("a broker was killed");
    assert!(fault.starts_with("kill -9 broker ") && fault.contains("(coordinator of "), "{report}");
}

#[test]
#[ignore = "slow"]
fn existing_cluster_gets_load_but_no_faults() {
    let dev = Dev::start();
    let args = ["drill", "--cluster", "--duration", "4s", "--rate", "200", "--json"];
    let report = dev.home.json(&args).remove(0);
    assert_eq!((&report["verdict"], &report["duplicated"]), (&"clean".into(), &0.into()), "{report}");
    assert_eq!(report["faults"], Value::Array(Vec::new()));
    assert_eq!(report["replicas_read"], Value::Null, "its files are not ours");
    assert_eq!(dev.home.stdout(&["topic", "list"]), "", "its topic is gone");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn ctrl_c_leaves_no_process_and_no_file() {
    let home = Home::new();
    let drill = home.spawn(&["drill", "--duration", "60s"]);
    let brokers = first_children(drill.id());
    drill.signal(Signal::INT);
    let ended = drill.end();
    assert_eq!(ended.status.code(), Some(130), "{}", text(&ended.stderr));
    assert!(brokers.iter().all(|broker| test_kill_process(*broker).is_err()), "a broker still runs");
    assert_eq!(folders(&home), Vec::<PathBuf>::new());
}

/// A killed drill cannot clean up, so its brokers exit when their stdin closes.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn no_broker_outlives_a_drill_that_is_killed() {
    let home = Home::new();
    let drill = home.spawn(&["drill", "--duration", "60s"]);
    let brokers = first_children(drill.id());
    drill.signal(Signal::KILL);
    drop(drill.end());
    for broker in brokers {
        // A zombie process has exited too.
        let stat = format!("/proc/{}/stat", broker.as_raw_nonzero());
        let is_zombie = || std::fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") Z "));
        block_until("it ends", || test_kill_process(broker).is_err() || is_zombie());
    }
}

#[test]
fn invalid_flags_are_rejected() {
    let home = Home::new();
    for (args, what) in [
        (&["drill", "--cluster", "--kill-all"][..], "cannot be used with"),
        (&["drill", "--transactions", "--cluster"][..], "would leave its transactional ids"),
        (&["drill", "--damage", "--brokers", "1"][..], "needs three brokers"),
        (&["drill", "--slow-disk", "--brokers", "2"][..], "needs three brokers"),
        (&["drill", "--duration", "1s"][..], "from 4s to 24h"),
        (&["drill", "--seed", "x"][..], "0x5eed1f2a"),
        (&["drill", "--profile", "p"][..], "add --cluster"),
        (&["drill", "--keep", path(home.path().parent().expect("it is in a folder"))][..], "is not empty"),
    ] {
        let failure = home.expect_failure(args, 2);
        assert!(failure.contains(what), "{args:?}: {failure}");
    }
}
