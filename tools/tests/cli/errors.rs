//! Error messages state the problem, its location and the next step.

use crate::support::{Dev, Home, path, text, words};

#[test]
fn unknown_topic_suggests_nearest_name() {
    let dev = Dev::with_topic("flights");
    let expected = "error: no topic \"fligths\" (UNKNOWN_TOPIC, not retriable)\n  \
                    did you mean \"flights\"?   or: quire topic create fligths\n";
    for command in [["produce", "fligths"], ["consume", "fligths"]] {
        assert_eq!(dev.home.expect_failure(&command, 1), expected);
    }
    assert_eq!(dev.home.expect_failure(&["topic", "describe", "fligths"], 1), expected);
}

#[test]
fn failed_command_closes_its_connection() {
    let mut dev = Dev::logging_disconnections("t", &[]);
    for line in ["consume t --from 99", "consume u", "produce u"] {
        dev.home.expect_failure(&words(&format!("{line} --transport quic")), 1);
        dev.expect_connection_closed();
    }
    let (_, last) = dev.stop();
    assert!(last.contains("stopping: 0 clients told, "), "{last}");
}

#[test]
fn an_offset_out_of_range_names_the_range() {
    let dev = Dev::with_topic("t");
    dev.home.run_with_stdin(&["produce", "t"], "a\nb\n");
    let failure = dev.home.expect_failure(&["consume", "t", "--from", "99"], 1);
    assert!(failure.contains("OFFSET_OUT_OF_RANGE, not retriable"), "{failure}");
    assert!(failure.contains("99") && failure.contains('0') && failure.contains('2'), "{failure}");
}

#[test]
fn unknown_partition_error_lists_valid_range() {
    let dev = Dev::with_partitions("t", "2");
    for command in [["produce", "t", "--partition", "5"], ["consume", "t", "--partition", "5"]] {
        let failure = dev.home.expect_failure(&command, 1);
        assert!(
            failure.contains("\"t\" has partitions 0 to 1, not 5 (UNKNOWN_PARTITION, not retriable)"),
            "{failure}"
        );
    }
}

#[test]
fn bad_input_line_reports_where_to_resume() {
    let dev = Dev::with_topic("t");
    let file = dev.home.file("in.ndjson", "{\"value\":1}\n{\"value\":2}\n{\"valeu\":3}\n{\"value\":4}\n");
    let (out, err) = dev.home.output(&["produce", "t", "-i", "ndjson", "-f", path(&file)], 1);
    assert!(err.starts_with(&format!("error: {}:3: unknown field `valeu`", file.display())), "{err}");
    assert!(err.ends_with("  2 records before it acknowledged; resume with --from-line 3\n"), "{err}");
    assert!(out.contains("2 records acknowledged"), "{out}");

    let file = dev.home.file("in.ndjson", "{\"value\":1}\n{\"value\":2}\n{\"value\":3}\n{\"value\":4}\n");
    dev.home.stdout(&["produce", "t", "-i", "ndjson", "-f", path(&file), "--from-line", "3"]);
    assert_eq!(dev.home.stdout(&["consume", "t"]), "1\n2\n3\n4\n");
}

#[test]
fn a_record_that_is_too_large_is_not_retriable() {
    let dev = Dev::start();
    dev.home.stdout(&["topic", "create", "t", "-c", "max.message.bytes=2000"]);
    let large = [b"small\n".to_vec(), vec![b'x'; 5000], b"\n".to_vec()].concat();
    let failed = dev.home.quire(&["produce", "t"]).write_stdin(large).assert().failure().code(1);
    let err = text(&failed.get_output().stderr);
    assert!(err.starts_with("error: line 2 was not acknowledged: "), "{err}");
    assert!(err.contains("(RECORD_TOO_LARGE, not retriable)"), "{err}");
    assert!(err.contains("--from-line 2"), "{err}");
}

#[test]
fn missing_profile_error_has_hint() {
    let failure = Home::new().expect_failure(&["topic", "list"], 2);
    assert!(failure.starts_with("error: no profile is set up on this machine"), "{failure}");
    assert!(failure.contains("'quire dev'"), "{failure}");
    let failure = Home::new().expect_failure(&["topic", "list", "--profile", "prod"], 2);
    assert!(failure.contains("there is no profile \"prod\""), "{failure}");
}

#[test]
fn unreachable_broker_exits_with_3() {
    // A broker with persistent data keeps its profile after it stops.
    let (home, _) = Dev::start_in(Home::new(), &[]).stop();
    let (gone, _) = Dev::start().stop();
    assert!(gone.expect_failure(&["topic", "list"], 2).contains("no profile is set up"));
    let failure = home.expect_failure(&["topic", "list"], 3);
    assert!(failure.starts_with("error: no broker answers at 127.0.0.1:"), "{failure}");
    assert!(failure.contains("\n  check that the broker runs"), "{failure}");
}

#[test]
fn a_certificate_of_another_cluster_is_refused_with_exit_code_4() {
    let (one, other) = (Dev::start(), Dev::start());
    let profile = one.home.path().join("config/quire/profiles/dev.toml");
    let address = |dev: &Dev| dev.ready["address"].as_str().expect("an address").to_owned();
    let text = std::fs::read_to_string(&profile).expect("dev wrote it");
    std::fs::write(&profile, text.replace(&address(&one), &address(&other))).expect("it can be written");
    let failure = one.home.expect_failure(&["topic", "list"], 4);
    assert!(failure.contains("certificate"), "{failure}");
}

#[test]
fn usage_errors_suggest_what_was_meant() {
    let home = Home::new();
    for (args, expected) in [
        (&["prodce"][..], "produce"),
        (&["consume", "t", "--form", "end"], "--from"),
        (&["consume", "t", "--from", "begining"], "did you mean \"beginning\"?"),
        (&["consume", "t", "--from", "2013-13-01"], "not a time"),
        (&["consume", "t", "--format", "%x"], "%x means nothing"),
        (&["topic", "create", "t", "-c", "sync"], "KEY=VALUE"),
        (&["produce", "t", "-i", "ndjson", "-k", ":"], "--key-separator goes with --input lines only"),
    ] {
        // The command, not clap, detects the last case, before it connects.
        let failure = home.expect_failure(args, 2);
        assert!(failure.contains(expected), "{args:?}: {failure}");
    }
}

/// A silent socket behaves like a firewall that drops UDP.
#[test]
fn dropped_datagrams_are_explained_with_udp_and_the_port() {
    let dev = Dev::start();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let at = silent.local_addr().expect("it is bound");
    let failure = dev.home.expect_failure(&["topic", "list", "--broker", &at.to_string()], 3);
    assert!(failure.contains(&format!("allow TCP or UDP to port {}\n", at.port())), "{failure}");
}
