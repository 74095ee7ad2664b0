//! Commands report on stderr what they wait for, long before they time out.

use std::net::UdpSocket;

use crate::support::{Dev, text};
use crate::terminal::Terminal;

#[test]
fn waiting_for_silent_broker_is_reported() {
    let dev = Dev::start();
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("bound").to_string();
    let profile = dev.home.path().join("config/quire/profiles/dev.toml");
    let address = dev.ready["address"].as_str().expect("an address");
    let known = std::fs::read_to_string(&profile).expect("dev wrote it");
    let swallowed = known.replace(address.trim_start_matches("quire://"), &silent);
    std::fs::write(&profile, swallowed).expect("it can be written");
    let mut consume = dev.home.spawn(&["consume", "t"]);
    let line = consume.unfiltered_error_line();
    assert!(line.contains(&format!("waiting for a broker at {silent}: no answer yet")), "{line}");
    let ended = consume.end();
    assert_eq!(ended.status.code(), Some(3), "{}", text(&ended.stderr));
}

#[test]
fn blocked_produce_reports_cause_and_hint() {
    let dev = Dev::with_topic("t");
    let mut produce = dev.home.spawn(&["produce", "t"]);
    produce.write(b"one\n");
    assert_eq!(dev.home.stdout(&["consume", "t", "-n", "1", "--follow"]), "one\n");
    let (_home, _) = dev.stop();
    produce.write(b"two\n");
    let what = produce.error_line();
    let advice = produce.error_line();
    assert!(what.starts_with("waiting to write to partition 0 of \"t\": "), "{what}");
    assert!(advice.starts_with("  check that the broker"), "{advice}");
}

#[test]
fn a_member_of_a_group_reports_an_outage() {
    let dev = Dev::with_topic("t");
    let mut member = dev.home.spawn(&["consume", "t", "--group", "g"]);
    // The first join creates the offsets topic. On a slow disk, the client warns about that wait.
    let first = std::iter::repeat_with(|| member.error_line())
        .find(|line| !line.contains("joining group"))
        .expect("the iterator is endless");
    assert!(first.starts_with("reading partition"), "{first}");
    let (_home, _) = dev.stop();
    let line = member.error_line();
    assert!(line.starts_with("waiting: "), "{line}");
}

/// Without this note, a consumer at the log end seems to hang.
#[test]
fn reaching_log_end_is_reported_on_terminal() {
    let dev = Dev::with_topic("t");
    dev.home.stdout(&["produce", "t", "one"]);
    for args in [&["consume", "t", "--follow"][..], &["consume", "t", "--group", "g"]] {
        let mut terminal = Terminal::start(&dev.home, args);
        terminal.wait_for_text("reached the end: waiting for new records, Ctrl-C stops");
        terminal.press(b"\x03");
        assert_eq!(terminal.wait_for_exit(), Some(130), "{args:?}");
        terminal.wait_for_text("1 record, interrupted");
    }
}
