//! Tools purge the topics that they create in a running cluster. Deleted ones kept their disk space for a day.

use quire_test_support::block_until;
use rustix::process::Signal;

use crate::support::{Dev, text, words};

const BENCH: &str = "bench end-to-end --cluster --topics 2 --groups 2 --rate 100 --warm-up 0";

fn assert_nothing_remains(dev: &Dev, stderr: &str) {
    dev.home.wait_for_coordinators("group");
    for listing in ["topic list", "topic list --deleted", "group list"] {
        let listed = dev.home.stdout(&words(listing));
        assert!(!listed.contains("quire-bench") && !listed.contains("drill-"), "{listing}: {listed}");
    }
    assert!(!stderr.to_lowercase().contains("warn"), "{stderr}");
}

#[test]
fn finished_tools_leave_nothing() {
    let dev = Dev::start();
    // With a rate, the benchmark would fail if a busy machine delayed it.
    let bench = BENCH.replace("--rate 100", "--count 20 --repeat 2 --no-page-cache-warm-up");
    for line in [&bench, "drill --cluster --rate 100 --duration 5s"] {
        let (_, stderr) = dev.home.output(&words(line), 0);
        assert_nothing_remains(&dev, &stderr);
    }
}

#[test]
fn interrupted_tools_leave_nothing() {
    let dev = Dev::start();
    for (line, listing, sign) in [
        (BENCH, "topic list", "quire-bench"),
        (BENCH, "group list", "group-1"),
        ("drill --cluster --rate 100", "topic list", "drill-"),
    ] {
        let tool = dev.home.spawn(&words(&format!("{line} --duration 5m")));
        block_until("the tool has started", || dev.home.stdout_unchecked(&words(listing)).contains(sign));
        tool.signal(Signal::INT);
        let ended = tool.end();
        assert_eq!(ended.status.code(), Some(130));
        assert_nothing_remains(&dev, &text(&ended.stderr));
    }
}

#[test]
fn drill_keeps_a_topic_that_it_did_not_create() {
    let dev = Dev::with_topic("drill-00000007");
    dev.home.expect_failure(&words("drill --cluster --seed 0x7"), 1);
    dev.home.stdout(&words("topic describe drill-00000007"));
}
