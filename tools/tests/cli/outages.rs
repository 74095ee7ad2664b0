//! Commands while a broker restarts, is paused or is partitioned away.

use std::io::Write;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{ChildProcess, Dev, text, words};
use crate::three::ThreeBrokers;

/// Fetches an admin page. Returns whether the status is 200, and the body.
pub fn fetch_admin_page(admin: impl ToSocketAddrs, path: &str) -> Option<(bool, String)> {
    let mut stream = TcpStream::connect(admin).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").ok()?;
    let answer = std::io::read_to_string(stream).ok()?;
    Some((answer.starts_with("HTTP/1.1 200"), answer.split_once("\r\n\r\n")?.1.to_owned()))
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_next_broker_may_stop_only_once_the_last_one_is_in_sync() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&["topic", "create", "single", "--replicas", "1"]);
    three.home.stdout(&words("topic create t --replicas 3 --config catch.up.bytes.per.second=65536"));
    let ready = three.home.json(&["cluster", "ready", "--wait", "50s", "--json"]).remove(0);
    assert!(ready["warnings"][0].as_str().is_some_and(|it| it.ends_with(": single")), "{ready}");
    let probe = |three: &ThreeBrokers, broker| {
        fetch_admin_page(three.admin(broker), "/readyz?in_sync&scope=broker").is_some_and(|it| it.0)
    };
    three.wait_for_status(1, "the probe of broker 1 passes", |_| probe(&three, 1));

    three.kill(3);
    // Checked before the controller fences the broker.
    let (is_ok, why) = fetch_admin_page(three.admin(1), "/readyz?in_sync").expect("it runs");
    assert!(!is_ok, "{why}");
    three.wait_for_status(1, "broker 3 is fenced", |status| status["brokers"][2]["state"] == "fenced");
    three.wait_for_status(1, "broker 1 is ready without broker 3", |_| probe(&three, 1));
    assert!(!probe(&three, 2), "a broker's first success needs the whole cluster");
    three.home.run_with_stdin(&["produce", "t"], format!("{}\n", "x".repeat(1000)).repeat(20_000));
    three.restart(3);
    three.wait_for_status(1, "broker 3 is ready", |_| {
        fetch_admin_page(three.admin(3), "/readyz").is_some_and(|it| it.0)
    });
    three.wait_for_status(1, "broker 3 serves", |status| status["brokers"][2]["state"] == "serving");
    let behind = "partition t-0 has replicas that are not in sync\n";
    for path in ["/readyz?in_sync", "/readyz?verbose&in_sync=true", "/readyz?in_sync&scope=broker"] {
        assert_eq!(fetch_admin_page(three.admin(3), path), Some((false, behind.to_owned())));
    }
    let refused = three.home.quire(&["cluster", "ready", "--wait", "300ms"]).assert().code(1);
    refused.stdout(format!("no broker may stop yet: {behind}"));

    three.home.stdout(&["topic", "alter", "t", "--unset", "catch.up.bytes.per.second"]);
    assert_eq!(three.home.stdout(&["cluster", "ready", "--wait", "50s"]), "the next broker may stop\n");
    three.wait_for_status(1, "in sync", |_| {
        fetch_admin_page(three.admin(3), "/readyz?in_sync").is_some_and(|it| it.0)
    });
    three.kill(2);
    three.home.stdout(&["produce", "t", "written"]);
}

#[test]
fn cluster_ready_waits_for_brokers_that_do_not_listen_yet() {
    let mut three = ThreeBrokers::start();
    (1..=3).for_each(|broker| three.kill(broker));
    three.home.expect_failure(&words("cluster ready --wait 300ms"), 3);
    let mut ready = three.home.spawn(&words("cluster ready --wait 50s"));
    let line = ready.error_line();
    assert!(line.starts_with("waiting: no broker answers"), "{line}");
    (1..=3).for_each(|broker| three.restart(broker));
    let ended = ready.end();
    assert!(ended.status.success(), "{}", text(&ended.stderr));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn repeatable_topic_changes_survive_the_loss_of_the_controller() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --replicas 3"));
    three.home.stdout(&words("cluster ready --wait 50s"));
    let controller = three.status(1)["controller"].as_u64().expect("there is one") as u32;
    three.pause(controller);
    let profile = format!("--profile broker-{}", controller % 3 + 1);
    // If the paused broker leads the topic, the command cannot count the records that the retention would delete, and asks.
    let changes = ["create u --replicas 2 --if-not-exists", "alter t --config retention.ms=3600000 --yes"];
    for running in changes.map(|change| three.home.spawn(&words(&format!("{profile} topic {change}")))) {
        let ended = running.end();
        assert!(ended.status.success(), "{}", text(&ended.stderr));
    }
    three.home.stdout(&words(&format!("{profile} topic describe u")));
    let altered = three.home.json(&words(&format!("{profile} topic describe t --json"))).remove(0);
    assert_eq!(altered["config"]["retention.ms"], "3600000", "{altered}");
}

#[test]
#[ignore = "slow"]
fn end_offsets_of_a_broker_that_is_cut_off_come_with_a_warning() {
    let mut three = ThreeBrokers::start_with_relays();
    three.home.stdout(&["topic", "create", "t", "--partitions", "1", "--replicas", "3"]);
    three.home.stdout(&["cluster", "ready", "--wait", "50s"]);
    let topic = three.home.json(&["topic", "describe", "t", "--json"]).remove(0);
    let leader = topic["partitions"][0]["leader"].as_u64().expect("an id") as u32;
    let warns = |three: &ThreeBrokers| {
        let ran = three
            .home
            .quire(&["consume", "t", "--from", "beginning", "--until", "end"])
            .output()
            .expect("it runs");
        String::from_utf8_lossy(&ran.stderr).contains("end offsets of \"t\" may be outdated")
    };
    assert!(!warns(&three));

    three.cut_off(leader);
    (1..=3).filter(|broker| *broker != leader).for_each(|broker| three.kill(broker));
    quire_test_support::block_until("the consumer warns", || warns(&three));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn commands_are_not_misled_by_a_broker_that_is_cut_off() {
    let three = ThreeBrokers::start_with_relays();
    three.home.stdout(&["topic", "create", "t", "--partitions", "3", "--replicas", "3"]);
    three.home.stdout(&["cluster", "ready", "--wait", "50s"]);
    three.cut_off(1);
    let only = three.address(1).to_string();
    three.wait_for_status(2, "it misses the controller", |status| {
        status["findings"].to_string().contains("broker 1 reaches no quorum")
    });
    // Broker 1 reports that on its own timer, even if the other two are still electing a controller.
    three.wait_for_status(2, "broker 1 is fenced", |status| status["brokers"][0]["state"] == "fenced");
    let status = three.home.status(&["--broker", &only]);
    let first = &status["brokers"][0];
    assert!(first["state"] == "fenced" && first["leads"] == 0 && status["controller"] != 1, "{status}");
    let verdict = status["verdict"].as_str().expect("a sentence");
    assert!(verdict.starts_with("broker 1 is starting or cut off from the controller"), "{verdict}");
    three.home.stdout(&["--profile", "broker-1", "topic", "create", "newer", "--replicas", "2"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn commands_name_a_lost_quorum_and_count_the_partitions_of_silent_leaders() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --partitions 3 --replicas 1"));
    three.home.stdout(&words("cluster ready --wait 50s"));
    assert_eq!(three.home.output(&words("topic list"), 0).1, "");
    three.kill(2);
    three.kill(3);
    let status = three.wait_for_status(1, "broker 1 misses the controller", |status| {
        status["findings"].to_string().contains("broker 1 reaches no quorum")
    });
    assert_eq!(status["offline"], 2, "{status}");
    let (_, notes) = three.home.output(&words("topic describe t"), 0);
    assert!(notes.starts_with("warning: broker 1 reaches no quorum; most brokers may be down"), "{notes}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn no_command_waits_for_a_fenced_broker() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&["topic", "create", "t", "--partitions", "3", "--replicas", "3"]);
    three.home.stdout(&["cluster", "ready", "--wait", "50s"]);
    three.pause(1);
    three.wait_for_status(2, "broker 1 is fenced", |status| status["brokers"][0]["state"] == "fenced");
    for (command, code) in [
        (&["produce", "t", "one"][..], 0),
        (&["topic", "list"], 0),
        (&["topic", "describe", "t"], 0),
        (&["group", "list"], 0),
        (&["cluster", "status"], 1),
    ] {
        let took = || {
            let began = Instant::now();
            three.home.quire(&[&["--profile", "broker-1"], command].concat()).assert().code(code);
            began.elapsed()
        };
        // Uses the fastest run, to tolerate a busy machine.
        assert!((0..5).any(|_| took() < Duration::from_secs(2)), "{command:?}");
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_client_stops_connecting_to_a_broker_that_is_fenced_meanwhile() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&["topic", "create", "t", "--replicas", "3"]);
    three.home.stdout(&["produce", "t", "one"]);
    // Enough groups for each broker to coordinate one.
    let groups = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for group in groups {
        three.home.stdout(&["consume", "t", "--group", group, "-n", "1"]);
    }
    three.home.stdout(&["cluster", "ready", "--wait", "50s"]);
    let controller = three.status(1)["controller"].as_u64().expect("there is one") as u32;
    three.pause(controller % 3 + 1);
    let (profile, logging) = (format!("broker-{controller}"), [("RUST_LOG", "quire_client=debug".as_ref())]);
    let describe =
        |group| three.home.spawn_with(&["--profile", &profile, "group", "describe", group], &logging);
    for output in groups.map(describe).map(ChildProcess::end) {
        let log = text(&output.stderr);
        assert!(output.status.success() && log.contains("connected"), "{log}");
        assert!(!log.contains("no answer within"), "a handshake timed out: {log}");
    }
}

/// QUIC drains a connection for a multiple of its round trip, and the first round trip included the broker's pause.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_command_ends_at_once_after_a_slow_handshake_and_the_broker_notices() {
    let mut dev = Dev::logging_disconnections("t", &[]);
    let mut time_to_exit = || {
        dev.broker.signal(Signal::STOP);
        let mut list = dev.home.spawn(&["topic", "list", "--json", "--transport", "quic"]);
        assert!(list.unfiltered_error_line().contains("waiting for a broker"));
        dev.broker.signal(Signal::CONT);
        assert!(list.line().contains("\"t\""));
        let answered = Instant::now();
        assert!(list.end().status.success());
        let took = answered.elapsed();
        dev.expect_connection_closed();
        took
    };
    // The drain would delay every run, and a busy machine delays only some.
    assert!((0..5).any(|_| time_to_exit() < Duration::from_millis(1500)));
}
