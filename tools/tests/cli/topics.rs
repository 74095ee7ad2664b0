//! `quire topic`

use crate::support::{Dev, words};

#[test]
fn topic_is_created_altered_and_deleted() {
    let dev = Dev::start();
    let home = &dev.home;
    assert_eq!(home.stdout(&["topic", "list"]), "");

    let created =
        home.stdout(&["topic", "create", "flights", "--partitions", "3", "--config", "retention.ms=3600000"]);
    assert_eq!(created, "created flights   3 partitions   1 replica   sync always   retention 1h\n");
    home.stdout(&["topic", "create", "events"]);

    let listed = home.stdout(&["topic", "list"]);
    assert!(listed.contains(" events            1         1        0   0 B\n"), "{listed}");
    assert!(listed.contains(" flights           3         1        0   0 B\n"), "{listed}");
    let names: Vec<_> = home.json(&["topic", "list", "--json"]).iter().map(|t| t["name"].clone()).collect();
    assert_eq!(names, ["events", "flights"]);

    home.run_with_stdin(&["produce", "flights", "--partition", "1"], "a\nb\n");
    let described = home.stdout(&["topic", "describe", "flights"]);
    assert!(
        described.starts_with("flights   3 partitions   1 replica   sync always   retention 1h\n"),
        "{described}"
    );
    assert!(described.contains("LEADER") && described.contains("HIGH WATERMARK"), "{described}");
    assert!(described.ends_with(" 2 records   0 under-replicated   0 offline\n"), "{described}");
    let settings = home.stdout(&["topic", "describe", "flights", "--settings"]);
    assert!(settings.contains("3600000") && settings.contains("set for this topic"), "{settings}");
    let described = &home.json(&["topic", "describe", "flights", "--json"])[0];
    assert_eq!(described["partitions"][1]["high_watermark"], 2);
    assert_eq!(described["partitions"][1]["log_start"], 0);
    assert!(described["partitions"][1]["size_bytes"].as_u64() > Some(0), "{described}");
    assert_eq!(described["overrides"]["retention.ms"], "3600000");

    let altered = home.stdout(&words("topic alter flights -p 4 -c sync=interval --unset retention.ms"));
    assert_eq!(altered, "altered flights   4 partitions   1 replica   sync interval   retention 7d\n");

    assert_eq!(home.stdout(&["topic", "delete", "flights"]), "deleted flights\n");
    let gone = home.expect_failure(&["topic", "describe", "flights"], 1);
    assert!(gone.contains("(UNKNOWN_TOPIC, not retriable)"), "{gone}");
}

#[test]
fn topic_errors_have_code_and_hint() {
    let dev = Dev::with_topic("flights");
    let home = &dev.home;
    let twice = home.expect_failure(&["topic", "create", "flights"], 1);
    assert!(twice.contains("(TOPIC_ALREADY_EXISTS, not retriable)\n  use the existing topic"), "{twice}");
    let name = home.expect_failure(&["topic", "create", "a/b"], 1);
    assert!(name.contains("INVALID_TOPIC_NAME"), "{name}");
    let config = home.expect_failure(&["topic", "create", "t", "-c", "retention.mss=5"], 1);
    assert!(
        config.contains("INVALID_CONFIG") && config.contains("did you mean \"retention.ms\"?"),
        "{config}"
    );
    let shrunk =
        home.expect_failure(&["topic", "alter", "flights", "--partitions", "1", "-c", "sync=never"], 1);
    assert!(shrunk.contains("always or interval"), "{shrunk}");
    let nothing = home.expect_failure(&["topic", "alter", "flights"], 2);
    assert!(nothing.contains("--partitions"), "{nothing}");
}

#[test]
fn a_dry_run_creates_nothing() {
    let dev = Dev::start();
    let answer = dev.home.stdout(&["topic", "create", "later", "--dry-run"]);
    assert!(answer.starts_with("could create later"), "{answer}");
    assert_eq!(dev.home.json(&["topic", "list", "--json"]).len(), 0);
}

#[test]
fn a_script_that_sets_up_topics_can_run_twice() {
    let dev = Dev::start();
    let home = &dev.home;
    let set_up = ["topic", "create", "a", "b", "--partitions", "2", "--if-not-exists"];
    assert_eq!(home.stdout(&set_up).matches("created ").count(), 2);
    assert_eq!(home.stdout(&set_up).matches("there is ").count(), 2);
    let (_, stderr) = home.output(&["topic", "create", "a", "-p", "1", "--if-not-exists"], 0);
    assert_eq!(stderr, "a stays as it is: it has 2 partitions, not 1\n");

    let slip = home.expect_failure(&["topic", "delete", "a", "bb"], 1);
    assert!(slip.contains("no topic \"bb\""), "{slip}");
    assert_eq!(home.json(&["topic", "list", "--json"]).len(), 2, "a slip deletes nothing");
    let tear_down = ["topic", "delete", "a", "b", "--if-exists"];
    assert_eq!(home.stdout(&tear_down), "deleted a\ndeleted b\n");
    assert_eq!(home.stdout(&tear_down), "");
    home.stdout(&["topic", "create", "flights"]);
    let slip = home.expect_failure(&["topic", "delete", "fligths"], 1);
    assert!(slip.contains("did you mean \"flights\"?"), "{slip}");
}

#[test]
fn list_shows_sizes_and_hides_internal_topics() {
    let dev = Dev::with_partitions("t", "2");
    let home = &dev.home;
    home.run_with_stdin(&["produce", "t"], "a\nb\nc\n");
    home.stdout(&["consume", "t", "--group", "g", "--no-follow"]);
    let listed = home.json(&["topic", "list", "--json"]);
    let t = listed.iter().find(|topic| topic["name"] == "t").expect("it is there");
    assert_eq!((&t["records"], &t["internal"]), (&3.into(), &false.into()), "{t}");
    assert!(t["size_bytes"].as_u64() > Some(0), "{t}");
    let brief = home.stdout(&["topic", "list"]);
    assert!(brief.contains(" t ") && !brief.contains("__consumer_offsets"), "{brief}");
    assert!(home.stdout(&["topic", "list", "--all"]).contains("__consumer_offsets"));
}

#[test]
fn trim_needs_confirmation() {
    let dev = Dev::with_topic("t");
    let home = &dev.home;
    for value in ["a", "b", "c"] {
        home.stdout(&["produce", "t", value]);
    }
    let planned = home.json(&["topic", "trim", "t", "--before", "-1", "--dry-run", "--json"]);
    assert_eq!((&planned[0]["from"], &planned[0]["to"]), (&0.into(), &2.into()));
    let refused = home.expect_failure(&["topic", "trim", "t", "--before", "2"], 1);
    assert!(refused.contains("--yes"), "{refused}");
    assert_eq!(home.stdout(&["consume", "t"]), "a\nb\nc\n");
    let trimmed = home.stdout(&["topic", "trim", "t", "--before", "2", "--yes"]);
    assert!(trimmed.contains("    0          0   2        2\n"), "{trimmed}");
    assert_eq!(home.stdout(&["consume", "t"]), "c\n");
    home.stdout(&["topic", "trim", "t", "--before", "end", "--yes"]);
    assert_eq!(home.stdout(&["consume", "t"]), "");
}

#[test]
fn trimmed_topic_is_read_from_log_start() {
    let dev = Dev::with_topic("t");
    let home = &dev.home;
    home.run_with_stdin(&["produce", "t"], "0\n1\n2\n");
    home.run_with_stdin(&["produce", "t"], "3\n4\n");
    let (table, notes) = home.output(&["topic", "trim", "t", "--before", "2", "--dry-run"], 0);
    assert!(table.ends_with("    0          0   2        2\n"), "{table}");
    assert!(!notes.contains("stay"), "{notes}");
    home.stdout(&["topic", "trim", "t", "--before", "3", "--yes"]);

    for command in [&["consume", "t", "--from", "0"][..], &["replay", "t", "--from", "0", "--flat-out"]] {
        let (records, notes) = home.output(command, 0);
        assert_eq!(records, "3\n4\n", "{command:?}");
        assert!(
            notes.starts_with("the oldest records were deleted: partition 0 begins at offset 3\n"),
            "{notes}"
        );
    }
    for (expected, is_new) in [("3\n4\n", true), ("", false)] {
        let (records, notes) =
            home.output(&["consume", "t", "--group", "g", "--from", "1h", "--no-follow"], 0);
        assert_eq!(
            (&*records, notes.contains("were deleted from 1 partition")),
            (expected, is_new),
            "{notes}"
        );
    }
    for (to, is_warned) in [("1h", true), ("beginning", false)] {
        let (_, notes) = home.output(&["group", "reset", "g", "--to", to, "--dry-run"], 0);
        assert_eq!(notes.contains("were deleted from 1 partition of t"), is_warned, "{notes}");
    }
    let gone = home.expect_failure(&["consume", "t", "--from", "1"], 1);
    assert!(gone.contains("--from beginning reads what there is; partition 0 begins at 3"), "{gone}");
    let beyond = home.expect_failure(&["consume", "t", "--from", "9"], 1);
    assert!(beyond.contains("the next record will have offset 5"), "{beyond}");
}

#[test]
fn nothing_is_suggested_where_no_setting_is_near() {
    let dev = Dev::start();
    let stderr = |setting| dev.home.expect_failure(&["topic", "create", "t", "--config", setting], 1);
    assert!(!stderr("foo=1").contains("did you mean"), "{}", stderr("foo=1"));
    assert!(stderr("snyc=always").contains("did you mean \"sync\"?"), "{}", stderr("snyc=always"));
}
