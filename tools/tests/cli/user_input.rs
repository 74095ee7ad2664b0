//! Common variants and mistakes in user input: each works, or fails with a helpful command.

use serde_json::json;

use crate::support::{Dev, Home, path, text};

#[test]
fn utf16_and_xz_input_is_rejected_with_hint() {
    let dev = Dev::with_topic("t");
    let utf16: Vec<u8> = "\u{feff}INFO start\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let file = dev.home.file("app.log", &utf16);
    let stderr = dev.home.expect_failure(&["produce", "t", "--file", path(&file)], 1);
    let expected = format!(
        "error: {0}: it is text in UTF-16, not UTF-8\n  iconv -f UTF-16 -t UTF-8 {0} | quire produce t\n",
        file.display()
    );
    assert_eq!(stderr, expected);
    let piped = dev.home.quire(&["produce", "t"]).write_stdin(b"\xfd7zXZ\0\0\x04\xe6".to_vec()).assert();
    let stderr = text(&piped.failure().code(1).get_output().stderr);
    assert!(stderr.ends_with("  … | xzcat | quire produce t\n"), "{stderr}");
    assert_eq!(dev.home.stdout(&["consume", "t"]), "", "not one record was written");
}

#[test]
fn accepts_tab_separator_and_blank_last_line() {
    let dev = Dev::with_topic("t");
    dev.home.run_with_stdin(&["produce", "t", "--key-separator", r"\t"], "1001\tAnna\n1002\tBen\n\n");
    let written = dev.home.stdout(&["consume", "t", "--format", "%k=%s\\n"]);
    assert_eq!(written, "1001=Anna\n1002=Ben\n");
}

#[test]
fn seconds_in_place_of_milliseconds_are_noted_once() {
    let dev = Dev::with_topic("t");
    let line = "{\"timestamp\":1357035420,\"value\":1}\n";
    let written = dev.home.quire(&["produce", "t", "-i", "ndjson"]).write_stdin(line.repeat(3)).assert();
    let stderr = text(&written.success().get_output().stderr);
    assert_eq!(stderr.matches("1357035420 is 1970-01-16T16:57:15.42Z").count(), 1, "{stderr}");
    assert!(stderr.contains("jq -c '.timestamp *= 1000' | quire produce t -i ndjson"), "{stderr}");
}

#[test]
fn offset_that_looks_like_a_date_is_rejected() {
    let dev = Dev::with_topic("t");
    dev.home.run_with_stdin(&["produce", "t"], "a\nb\n");
    for command in [
        &["consume", "t", "--until", "1371081600000"][..],
        &["consume", "t", "--from", "1371081600"],
        &["consume", "t", "--group", "g", "--from", "20130613"],
        &["replay", "t", "--flat-out", "--until", "1371081600000"],
        &["group", "reset", "g", "--topic", "t", "--to", "20130613"],
        &["topic", "trim", "t", "--before", "20130613", "--yes"],
    ] {
        let failed = dev.home.quire(command).assert().failure();
        let stderr = text(&failed.get_output().stderr);
        assert!(stderr.contains("2013-06-13T00:00:00Z"), "{command:?}: {stderr}");
        assert_eq!(text(&failed.get_output().stdout), "", "{command:?}");
    }
    assert_eq!(dev.home.stdout(&["consume", "t", "--until", "5000"]), "a\nb\n", "that is no time");
    assert_eq!(dev.home.stdout(&["consume", "t", "--from", "EARLIEST", "--until", "@4102444799"]), "a\nb\n");
}

#[test]
fn format_without_placeholder_is_rejected() {
    let home = Home::new();
    for format in ["json", ""] {
        let stderr = home.expect_failure(&["consume", "t", "--group", "g", "--format", format], 2);
        assert!(stderr.contains("use --json for JSON"), "{stderr}");
    }
}

#[test]
fn text_null_round_trips_through_json() {
    let dev = Dev::with_topic("t");
    dev.home.run_with_stdin(&["produce", "t"], "null\n\"quoted\"\n{\"a\": 1}\n");
    dev.home.stdout(&["topic", "create", "copy"]);
    let parsed = dev.home.stdout(&["consume", "t", "--json", "--parse-json"]);
    dev.home.run_with_stdin(&["produce", "copy", "--input", "ndjson"], parsed);
    assert_eq!(dev.home.stdout(&["consume", "copy"]), "null\n\"quoted\"\n{\"a\": 1}\n");
}

#[test]
fn topic_settings_accept_units_and_suggest_right_key() {
    let dev = Dev::with_topic("t");
    dev.home.stdout(&["topic", "alter", "t", "-c", "retention.ms=7d", "-c", "retention.bytes=1GiB"]);
    let overrides = &dev.home.json(&["topic", "describe", "t", "--json"])[0]["overrides"];
    assert_eq!(*overrides, json!({"retention.bytes": "1073741824", "retention.ms": "604800000"}));
    let stderr = dev.home.expect_failure(&["topic", "alter", "t", "-c", "retention.hours=168"], 1);
    assert!(stderr.contains("write retention.ms=604800000"), "{stderr}");
}

#[test]
fn tilde_expands_to_home() {
    let home = Home::new();
    home.file("in-home.toml", "[network]\nlisten = \"localhost:0\"\n");
    let (_, stderr) = home.output(&["broker", "--check", "--config=~/in-home.toml"], 0);
    assert!(stderr.contains(&format!("{}/in-home.toml: fine", home.path().display())), "{stderr}");
}

#[test]
fn a_reversed_range_and_a_group_that_does_not_exist_are_named() {
    let dev = Dev::with_topic("t");
    for command in [&["consume", "t"][..], &["replay", "t"], &["log", "export", path(dev.home.path()), "t"]] {
        for range in [["--from=5", "--until=2"], ["--from=end", "--until=beginning"]] {
            assert!(
                dev.home.expect_failure(&[command, &range].concat(), 2).contains("ends before it begins")
            );
        }
    }
    let failure = dev.home.expect_failure(&["group", "reset", "biling", "--to", "end"], 2);
    assert!(failure.starts_with("error: no group \"biling\""), "{failure}");
}

#[test]
fn kafkas_flags_work_and_are_not_in_the_help() {
    let dev = Dev::start();
    let (home, at) = (&dev.home, dev.ready["address"].as_str().expect("text"));
    home.stdout(&["topic", "create", "t", "--replication-factor", "1", "--bootstrap-server", at]);
    home.stdout(&["topic", "alter", "t", "--add-config", "retention.ms=7d"]);
    home.stdout(&["topic", "alter", "t", "--delete-config", "retention.ms"]);
    home.run_with_stdin(&["produce", "t", "--compression-codec", "lz4", "--broker-list", at], "a\nb\n");
    for command in ["consume", "replay"] {
        assert_eq!(home.stdout(&[command, "t", "--from-beginning", "--max-messages", "1"]), "a\n");
        home.expect_failure(&[command, "t", "--from-beginning", "--from", "end"], 2);
        let help = home.stdout(&[command, "--help"]);
        assert!(
            ["--from-beginning", "--max-messages", "--bootstrap"].iter().all(|flag| !help.contains(flag))
        );
    }
}

#[test]
fn help_notes_conflicting_short_flags() {
    let (in_produce, in_consume) =
        (["-k is --key-separator)", "-f is --file)"], ["-k is --key)", "-f is --format)"]);
    for (command, notes) in [("produce", in_consume), ("consume", in_produce), ("replay", in_produce)] {
        let help = Home::new().stdout(&[command, "--help"]).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(notes.iter().all(|note| help.contains(note)), "{help}");
    }
}
