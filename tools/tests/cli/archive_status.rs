//! `quire dev --archive`, `quire archive enable` and `quire archive status`.

use quire_command::output;
use quire_protocol::topic_config::archive;
use quire_test_support::block_until;
use serde_json::{Value, json};

use crate::support::{Dev, Home, numbered, path, words};

fn status(home: &Home) -> Value {
    serde_json::from_str(&home.stdout_unchecked(&words("archive status t --json"))).expect("one object")
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn status_follows_uploads_an_outage_and_a_trim_without_the_bucket() {
    let home = Home::new();
    let [bucket, away] = ["bucket", "away"].map(|name| home.path().join(name));
    let dev = Dev::start_in(home, &["--ephemeral", "--archive", path(&bucket)]);
    let home = &dev.home;
    let partition = || status(home)["topics"][0]["partitions"][0].take();
    home.stdout(&words(
        "topic create t --partitions 1 --config archive.interval.ms=100 --config local.retention.ms=1h",
    ));
    home.run_with_stdin(&words("produce t"), numbered(0..5));
    block_until("the records are uploaded", || partition()["end"] == 5 && partition()["lag_records"] == 0);
    let described = home.stdout(&words("topic describe t"));
    assert!(described.contains("up to date; on disk: the last 1h"), "{described}");
    let bytes = partition()["bytes"].as_u64().expect("a size");
    let listed = home.json(&words("topic list --json"));
    assert_eq!(Vec::from_iter(listed.iter().filter_map(|it| it["archived_bytes"].as_u64())), [bytes]);
    let table = home.stdout(&words("topic list"));
    assert!(table.contains("ARCHIVED") && table.trim_end().ends_with(&output::bytes(bytes)), "{table}");

    std::fs::rename(&bucket, &away).expect("it is moved");
    home.run_with_stdin(&words("produce t"), numbered(5..8));
    block_until("the outage is reported", || {
        partition()["problem"].is_string() && partition()["lag_records"] == 3
    });
    let (shown, _) = home.output(&words("archive status"), 1);
    assert!(
        shown.contains("3 offsets not uploaded") && shown.contains("broker 1 cannot use the bucket"),
        "{shown}"
    );
    home.stdout(&words("topic trim t --before 2 --yes"));
    assert_eq!((partition()["start"].take(), home.stdout(&words("consume t"))), (json!(2), numbered(2..8)));
    assert!(home.expect_failure(&words("archive enable"), 1).contains("cannot use its archive.url"));

    std::fs::rename(&away, &bucket).expect("nothing was written in its place");
    block_until("uploads continue", || partition()["end"] == 8);
}

#[test]
fn enable_lists_the_topics_and_needs_consent() {
    let (home, bucket) = (Home::new(), Home::new());
    let args =
        words("dev --json --ephemeral --listen 127.0.0.1:0 --admin 127.0.0.1:0 --no-kafka --no-console");
    let mut broker = home.spawn_with(&args, &[("QUIRE_ARCHIVE_URL", bucket.path())]);
    broker.line();
    let warns = |command: &str| home.output(&words(command), 0).1.contains("the cluster's archive is off");
    assert!(warns("topic create t --config remote.storage.enable=true --dry-run"));
    assert!(warns("topic create t --config remote.storage.enable=true"));
    assert!(warns("topic alter t --config local.retention.ms=1h"));
    assert!(warns("topic describe t --settings"));
    assert!(!warns("topic create plain"));
    let (_, refused) = home.output(&words("archive enable"), 1);
    assert!(
        refused.contains("t has remote.storage.enable; on disk: the last 1h") && refused.contains("--yes"),
        "{refused}"
    );
    assert_eq!(std::fs::read_dir(bucket.path()).expect("it exists").count(), 0);
    assert_eq!(home.json(&words("archive enable --yes --per-topic --json"))[0]["topics"], json!(["t"]));
    assert_eq!(status(&home)["is_enabled"], true);
    assert!(!warns("topic create u --config remote.storage.enable=true"));

    assert!(!warns("topic describe t --settings"));
    let (shown, _) = home.output(&words("topic describe t --settings"), 0);
    let rows = Vec::from_iter(
        shown.lines().filter(|row| row.split_whitespace().next().is_some_and(archive::is_setting)),
    );
    assert!(rows.len() >= 2 && rows.iter().all(|row| row.contains("set for this topic")), "{shown}");
}

#[test]
fn the_archive_has_every_present_and_later_topic_that_has_not_opted_out() {
    let (home, bucket) = (Home::new(), Home::new());
    let (_broker, _) = Dev::spawn_with(&home, &["--ephemeral"], &[("QUIRE_ARCHIVE_URL", bucket.path())]);
    let run = |line: &str| home.stdout(&words(line));
    let counts = || {
        let stored = home.json(&words("archive checkpoint --json")).remove(0);
        json!([stored["topics"], stored["unarchived_topics"]])
    };
    run("topic create present");
    run("topic create scratch --config remote.storage.enable=false");
    assert_eq!(home.json(&words("archive enable --yes --json"))[0]["topics"], json!(["present"]));
    run("topic create later");
    assert_eq!(counts(), json!([2, 1]));

    assert!(
        home.expect_failure(&words("archive enable --per-topic"), 1)
            .contains("later topics are not archived")
    );
    run("cluster defaults --unset remote.storage.enable");
    run("topic create forgotten");
    let error = home.expect_failure(&words("archive checkpoint"), 1);
    assert!(error.contains("lacks 1 topic, such as forgotten"), "{error}");
    assert!(home.expect_failure(&words("archive enable"), 1).contains("--yes"));
    run("archive enable --per-topic");
    assert_eq!(counts(), json!([2, 2]));
    assert!(home.output(&words("archive enable"), 0).1.contains("defaults --unset remote.storage.enable"));
}
