//! The effects of Ctrl-C and SIGTERM.

use std::assert_matches;
use std::time::Duration;

use quire_test_support::block_until;
use rustix::process::Signal;

use crate::support::{Dev, Home, dev_args, path, text};

#[test]
fn ctrl_c_stops_dev_cleanly_and_its_data_stays() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    assert_eq!(dev.ready["ephemeral"], false);
    dev.create_topic("t", "2");
    dev.home.run_with_stdin(&["produce", "t"], "kept\n");
    let (home, last) = dev.stop();
    let first = last.lines().next().unwrap_or_default();
    assert!(first.starts_with("stopping: ") && first.contains("2 partitions synced, clean ("), "{last}");

    let again = Dev::start_in(home, &["--data", path(data.path())]);
    assert_eq!(again.home.stdout(&["consume", "t"]), "kept\n");
}

#[test]
fn sigterm_stops_dev_as_well_and_hangup_does_not() {
    let dev = Dev::start();
    dev.broker.signal(Signal::HUP);
    assert_eq!(dev.home.stdout(&["topic", "list"]), "");
    dev.broker.signal(Signal::TERM);
    let ended = dev.broker.end();
    assert!(ended.status.success() && text(&ended.stderr).contains("clean ("), "{}", text(&ended.stderr));
}

#[test]
fn a_data_folder_belongs_to_one_broker() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    let failure = dev.home.expect_failure(&dev_args(data.path()), 1);
    assert!(failure.contains("is in use by another broker"), "{failure}");
    assert!(failure.contains("--data DIR"), "{failure}");
}

#[test]
fn ctrl_c_ends_a_following_consume_with_its_count() {
    let dev = Dev::with_topic("t");
    dev.home.run_with_stdin(&["produce", "t"], "one\ntwo\n");
    let mut consume = dev.home.spawn(&["consume", "t", "--follow"]);
    assert_eq!((consume.line(), consume.line()), ("one".to_owned(), "two".to_owned()));
    consume.signal(Signal::INT);
    let ended = consume.end();
    assert_eq!(ended.status.code(), Some(130));
    assert_eq!(text(&ended.stderr), "2 records, interrupted\n");
}

#[test]
fn ctrl_c_ends_a_produce_with_its_count() {
    let dev = Dev::with_topic("t");
    let mut produce = dev.home.spawn(&["produce", "t"]);
    produce.write(b"one\n");
    let mut consume = dev.home.spawn(&["consume", "t", "--follow"]);
    assert_eq!(consume.line(), "one");
    produce.signal(Signal::INT);
    let ended = produce.end();
    assert_eq!(ended.status.code(), Some(130));
    assert!(text(&ended.stdout).contains("1 record acknowledged"), "{}", text(&ended.stdout));
    assert_eq!(text(&ended.stderr), "interrupted\n");
}

#[test]
fn ctrl_c_ends_a_produce_that_waits_for_its_first_line() {
    let dev = Dev::with_topic("t");
    let produce = dev.home.spawn_interruptible(&["produce", "t"]);
    // Usually long enough to reach the read. An earlier signal has the same effect.
    std::thread::sleep(Duration::from_millis(500));
    produce.signal(Signal::INT);
    let status = produce.end().status;
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(2), "{status}");
}

#[test]
fn sigterm_ends_a_broker_that_is_still_starting() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    let (home, _) = dev.stop();
    // The start blocks forever on reading this FIFO.
    let authority = data.path().join("tls/authority.pem");
    std::fs::remove_file(&authority).expect("the first start made it");
    let made = std::process::Command::new("mkfifo").arg(&authority).status().expect("it is installed");
    assert!(made.success());
    let starting = home.spawn(&dev_args(data.path()));
    let inspect = || home.output(&["log", "inspect", path(data.path())], 0).1;
    block_until("it takes its data folder", || inspect().contains("a broker has this directory open"));
    starting.signal(Signal::TERM);
    let ended = starting.end();
    assert!(ended.status.success(), "{}", ended.status);
    assert_eq!(text(&ended.stderr), "stopped before it was ready\n");
}

#[test]
fn interrupted_produce_reports_in_flight_records() {
    // Nothing shows when the producer has read the line, so the test retries with longer pauses.
    let mut pauses = [500, 2_000, 8_000].map(Duration::from_millis).into_iter();
    assert!(pauses.any(interrupt_in_flight), "the line is never taken");
}

/// Produces one line, pauses the broker, produces another, and interrupts after `pause`. Checks the output,
/// or returns false if the second line was not read yet.
fn interrupt_in_flight(pause: Duration) -> bool {
    let dev = Dev::with_topic("t");
    let mut produce = dev.home.spawn(&["produce", "t"]);
    let mut consume = dev.home.spawn(&["consume", "t", "--follow"]);
    produce.write(b"one\n");
    assert_eq!(consume.line(), "one");
    dev.broker.signal(Signal::STOP);
    produce.write(b"two\n");
    std::thread::sleep(pause);
    produce.signal(Signal::INT);
    let note = produce.error_line();
    let on_the_way =
        match note.strip_prefix("waiting up to 30s for ").and_then(|rest| rest.split_once(" on the way")) {
            Some((on_the_way, "; Ctrl-C again gives up")) => on_the_way,
            _ if note == "interrupted" => return false,
            _ => panic!("{note}"),
        };
    produce.signal(Signal::INT);
    let ended = produce.end();
    assert_eq!(ended.status.code(), Some(130));
    let (out, err) = (text(&ended.stdout), text(&ended.stderr));
    let last = format!("interrupted; {on_the_way} in flight, with unknown outcome\n");
    match on_the_way {
        "1 record" => assert!(out.contains("1 record acknowledged") && err == last, "{out}{err}"),
        // The consumer received the first line, but the producer had no acknowledgement yet.
        "2 records" => {
            assert!(out.is_empty() && err == format!("nothing acknowledged\n{last}"), "{out}{err}")
        }
        other => panic!("{other}"),
    }
    true
}

/// A killed client confirms nothing, so the broker must end its connection, and not wait for a timeout.
#[test]
fn shutdown_does_not_wait_for_killed_client() {
    // With this much time for the stop, only the connection's idle timeout could end a wait for the client.
    let mut dev = Dev::logging_disconnections("t", &[("QUIRE_BROKER_DRAIN_MS", "600000".as_ref())]);
    dev.home.stdout(&["produce", "t", "one", "--transport", "quic"]);
    dev.expect_connection_closed();
    let mut consume = dev.home.spawn(&["consume", "t", "--follow", "--transport", "quic"]);
    assert_eq!(consume.line(), "one");
    consume.signal(Signal::KILL);
    consume.end();

    let (_, last) = dev.stop();
    assert!(last.contains("clean (") && !last.contains("did not receive all their answers"), "{last}");
    let ends = Vec::from_iter(last.lines().filter(|line| line.contains("client disconnected")));
    assert_matches!(ends[..], [end] if end.ends_with("reason=closed"), "{last}");
}
