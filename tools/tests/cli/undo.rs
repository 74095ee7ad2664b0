//! The ways back after a wrong command: undeletion, protection, warnings and restore points.

use std::fs;
use std::path::{Path, PathBuf};

use quire_client::{Client, Profile};
use quire_test_support::{block_until, copy_all};
use serde_json::{Value, json};

use crate::archive_restore::{cluster_id, files, restore, start};
use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, Home, error_text, numbered, path, words};
use crate::terminal::Terminal;

/// Creates the topic `t` with ten records, of which the group `g` has read four.
fn fill(dev: &Dev) {
    dev.create_topic("t", "1");
    dev.home.run_with_stdin(&words("produce t"), numbered(0..10));
    dev.home.stdout(&words("group reset g --topic t --to 4 --yes"));
}

fn frames(bucket: &Home) -> Vec<PathBuf> {
    files(bucket.path()).into_iter().filter(|file| path(file).ends_with(".frames")).collect()
}

fn catalogs(bucket: &Home) -> Vec<PathBuf> {
    files(bucket.path()).into_iter().filter(|file| path(file).contains("/catalog")).collect()
}

fn checkpoint(dev: &Dev) -> String {
    let time = dev.home.json(&words("archive checkpoint --json"))[0]["cut_time"].as_i64().expect("a time");
    format!("@{time}")
}

fn has_log(data: &Path, id: &str) -> bool {
    files(data).iter().any(|file| path(file).contains(&id[..8]))
}

/// Runs the advised command that contains `part` twice, and returns the last standard error.
fn paste_twice(dev: &Dev, text: &str, part: &str) -> String {
    let line =
        text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("no {part} in: {text}"));
    let command = words(line.rsplit_once("quire ").expect("it has a command").1);
    dev.home.output(&command, 0);
    dev.home.output(&command, 0).1
}

#[test]
fn a_deletion_names_the_consumers_that_keep_their_positions() {
    let dev = Dev::start();
    fill(&dev);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let profile = Profile::load_file(Path::new(dev.ready["profile"].as_str().expect("a path")));
    let client = runtime.block_on(Client::connect_with(profile.expect("it exists"))).expect("it connects");
    let _members = [("sink", "connector-consumer-files-0"), ("plain", "billing")].map(|(group, name)| {
        let builder = client.consumer().group(group).topics(["t"]).client_name(name);
        let mut member = builder.build().expect("it joins");
        runtime.block_on(member.next()).expect("a record");
        member
    });

    // Without unread records, only the sink is a reason to ask.
    dev.home.stdout(&words("topic trim t --before end --yes"));
    let preview = read_all(Browser::sign_in(&dev).send("POST", "/changes/delete-topic", "topic=t"));
    let refusal = dev.home.expect_failure(&words("topic delete t"), 1);
    assert!(refusal.contains("--yes"), "{refusal}");
    for text in [preview, refusal, dev.home.output(&words("topic delete t --yes"), 0).1] {
        assert!(text.contains("assign their own partitions keep their positions"), "{text}");
        assert!(text.contains("group sink cannot be moved") && !text.contains("group plain"), "{text}");
    }
}

#[test]
fn the_advice_for_a_taken_name_brings_back_every_record_once() {
    let dev = Dev::start();
    fill(&dev);
    dev.home.stdout(&words("topic delete t --yes"));
    dev.create_topic("t", "2");
    dev.home.run_with_stdin(&words("produce t --partition 1"), numbered(10..15));

    let refusal = dev.home.expect_failure(&words("topic undelete t"), 1);
    let report = paste_twice(&dev, &refusal, "--set-aside");
    assert!(report.contains("at most 5 records"), "{report}");
    assert!(report.contains("assign their own partitions keep their positions"), "{report}");
    paste_twice(&dev, &report, "quire replay");
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..15));
    assert!(dev.home.output(&words("topic delete t --purge --yes"), 0).1.contains("topic t-set-aside-"));
}

#[test]
fn the_advised_replay_works_if_the_keys_follow_no_partitioner_and_the_partition_counts_differ() {
    let dev = Dev::with_partitions("t", "5");
    let keyed = String::from_iter(
        (0..16).map(|number| format!("{}\n", json!({"key": number.to_string(), "value": "old"}))),
    );
    dev.home.run_with_stdin(&words("produce t --partition 2 --input ndjson"), keyed);
    dev.home.stdout(&words("topic delete t"));
    dev.create_topic("t", "4");
    dev.home
        .run_with_stdin(&words("produce t --input ndjson"), json!({"key": "k", "value": "new"}).to_string());

    let (_, report) = dev.home.output(&words("topic undelete t --set-aside"), 0);
    paste_twice(&dev, &report, "quire replay");
    assert_eq!(dev.home.stdout(&words("consume t")).matches("new").count(), 1);
}

#[test]
fn the_console_judges_a_groups_offsets_after_the_undeletion_has_moved_it() {
    let dev = Dev::start();
    fill(&dev);
    dev.home.stdout(&words("topic delete t --yes"));
    dev.create_topic("t", "1");
    dev.home.stdout(&words("produce t new"));
    let mut member = dev.home.spawn(&words("consume t --follow --group late"));
    assert_eq!(member.line(), "new");

    let deleted = dev.home.json(&words("topic list --deleted --json")).remove(0);
    let form = format!("topic_id={}&sets_aside=true", deleted["id"].as_str().expect("an id"));
    let outcome = read_all(Browser::sign_in(&dev).confirm("undelete-topic", &form));
    assert!(outcome.contains("Undeleted topic t"), "{outcome}");
    assert!(!outcome.contains("no usable offset") && !outcome.contains("still rebalancing"), "{outcome}");
}

#[test]
fn a_deletion_gives_its_size_and_a_purge_that_spares_a_newer_topic() {
    let dev = Dev::start();
    fill(&dev);
    let topics = dev.home.json(&words("topic list --json"));
    let size = topics.iter().find(|topic| topic["name"] == "t").expect("it is listed")["size_bytes"].clone();
    let notes = dev.home.output(&words("topic delete t --yes"), 0).1;
    let listed = dev.home.json(&words("topic list --deleted --json")).remove(0);
    assert_eq!((&listed["records"], &listed["size_bytes"]), (&json!(10), &size));

    dev.create_topic("t", "1");
    paste_twice(&dev, &notes, "--purge");
    assert!(dev.home.json(&words("topic list --deleted --json")).is_empty());
    dev.home.stdout(&words("topic describe t"));
}

#[test]
fn advice_names_the_profile_of_its_command() {
    let dev = Dev::start();
    fill(&dev);
    let flag = format!("--profile {}", dev.ready["profile"].as_str().expect("a path"));
    // This home has no default profile.
    let elsewhere = Dev { home: Home::new(), ..dev };
    for advice in ["topic undelete", "--purge"] {
        let notes = elsewhere.home.output(&words(&format!("topic delete t --yes {flag}")), 0).1;
        paste_twice(&elsewhere, &notes, advice);
    }
    assert!(dev.home.json(&words("topic list --deleted --json")).is_empty());
}

#[test]
fn a_purge_of_a_restored_topic_names_the_lost_clusters_folder_and_a_prune_erases_it() {
    let bucket = Home::new();
    let lost = start(&bucket);
    fill(&lost);
    checkpoint(&lost);
    let lost_id = cluster_id(&lost);
    lost.stop();
    let dev = start(&bucket);
    dev.home.stdout(&restore(&bucket, &[]));

    let notes = dev.home.output(&words("topic delete t --purge --yes"), 0).1;
    paste_twice(&dev, &notes, &lost_id);
    block_until("the records are erased", || {
        bucket.stdout_unchecked(&["archive", "prune", path(bucket.path()), "--cluster", &lost_id, "--yes"]);
        frames(&bucket).is_empty()
    });
}

#[test]
fn a_deleted_topic_returns_after_a_restart_with_its_settings_and_groups() {
    let data = Home::new();
    let start = || Dev::start_in(Home::new(), &["--data", path(data.path())]);
    let dev = start();
    fill(&dev);
    dev.home.stdout(&words("topic alter t --config retention.ms=30d"));
    let id = dev.home.json(&words("topic describe t --json"))[0]["id"].as_str().expect("an id").to_owned();
    assert!(
        dev.home.output(&words("topic delete t --yes"), 0).1.contains("within 1 d: quire topic undelete t")
    );
    assert!(
        dev.home
            .expect_failure(&words("topic describe t"), 1)
            .contains("can bring it back: quire topic undelete t")
    );
    dev.create_topic("t", "1");
    dev.stop();

    let dev = start();
    let home = &dev.home;
    let listed = home.json(&words("topic list --deleted --json")).remove(0);
    let kept_ms =
        listed["expires_at"].as_i64().zip(listed["deleted_at"].as_i64()).map(|(until, from)| until - from);
    assert_eq!((&listed["id"], kept_ms), (&json!(id), Some(86_400_000)));
    assert!(home.expect_failure(&words("topic undelete t"), 1).contains("--as t-undeleted"));
    let (report, notes) = home.output(&words("topic undelete t --as old"), 0);
    assert!(report.contains("retention 30d"), "{report}");
    assert!(notes.contains("only if they subscribe to \"old\""), "{notes}");
    assert!(notes.contains("warning: group g has not read up to 6 records of this topic"), "{notes}");
    assert_eq!(home.stdout(&words("consume old --group g -n 6")), numbered(4..10));
    home.run_with_stdin(&words("produce old"), numbered(10..11));
    assert_eq!(
        (home.stdout(&words("consume old")), home.stdout(&words("consume t"))),
        (numbered(0..11), String::new())
    );

    home.stdout(&words("topic delete old --yes"));
    assert!(has_log(data.path(), &id));
    home.stdout(&words("topic delete old --purge"));
    block_until("the files are erased", || !has_log(data.path(), &id));
    assert!(home.expect_failure(&words("topic undelete old"), 1).contains("no deleted topic \"old\""));
}

#[test]
fn a_protected_topic_keeps_its_records() {
    let dev = Dev::start();
    fill(&dev);
    dev.home.stdout(&words("topic alter t --config deletion.protection.enable=true"));
    for line in [
        "topic delete t",
        "topic delete t --purge",
        "topic alter t --unset deletion.protection.enable",
        "topic trim t --before end --yes",
        "topic alter t --config retention.ms=7",
    ] {
        let output = dev.home.quire(&words(line)).output().expect("it runs");
        let error = error_text(&output);
        assert!(!output.status.success() && error.contains("deletion.protection.enable"), "{line}: {error}");
    }
    let file =
        dev.home.file("topics.toml", "[[topics]]\nname = \"t\"\nconfig = { \"retention.ms\" = \"1h\" }\n");
    let planned =
        dev.home.quire(&["apply", path(&file), "--dry-run", "--allow-data-loss"]).output().expect("it runs");
    assert!(!planned.status.success() && error_text(&planned).contains("it is protected"));
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..10));
}

#[test]
fn a_lower_retention_names_the_records_that_it_deletes_and_asks_at_a_terminal() {
    let dev = Dev::start();
    fill(&dev);
    // Retention counts from the append, whatever time the producer gave a record.
    dev.home.run_with_stdin(
        &words("produce t --input ndjson"),
        "{\"value\":\"old\",\"timestamp\":1371081600000}\n".repeat(2),
    );
    assert_eq!(dev.home.output(&words("topic alter t --config retention.ms=1d"), 0).1, "");
    let mut terminal = Terminal::start(&dev.home, &words("topic alter t --config retention.ms=7"));
    terminal.wait_for_text("set retention.ms to 7ms?");
    terminal.press(b"n\n");
    assert_eq!(terminal.wait_for_exit(), Some(1));
    assert!(dev.home.stdout(&words("topic describe t")).contains("retention 1d"));
    assert!(dev.home.expect_failure(&words("topic alter t --config retention.ms=7"), 1).contains("--yes"));
    let warning = dev.home.output(&words("topic alter t --config retention.ms=7 --yes"), 0).1;
    assert!(warning.contains("deletes about 12 records of t"), "{warning}");
    assert!(warning.contains("group g would lose 8 unread records of t"), "{warning}");
}

#[test]
fn a_topic_is_restored_to_before_a_mistake_in_the_running_cluster_and_in_a_new_one() {
    let bucket = Home::new();
    let dev = start(&bucket);
    let home = &dev.home;
    fill(&dev);
    let before = checkpoint(&dev);
    home.run_with_stdin(&words("produce t"), numbered(90..95));
    home.stdout(&words("topic trim t --before 8 --yes"));
    checkpoint(&dev);
    let points = home.json(&words("archive points --json"));
    assert!(
        points.iter().any(|point| format!("@{}", point["time"]) == before && point["checkpoint"] == true),
        "{points:?}"
    );
    assert!(home.expect_failure(&restore(&bucket, &words("--topic t")), 1).contains("--as"));
    assert!(
        home.expect_failure(&restore(&bucket, &words("--topic t --as u --at 2013-06-13")), 1)
            .contains("no restore point is that old")
    );
    home.stdout(&restore(&bucket, &["--topic", "t", "--as", "before", "--at", &before]));
    assert!(home.stdout(&words("topic describe before")).contains("retention forever"));
    home.run_with_stdin(&words("produce before"), numbered(10..11));
    assert_eq!(home.stdout(&words("consume before")), numbered(0..11));
    home.stdout(&words("topic delete t --yes"));
    checkpoint(&dev);
    home.stdout(&restore(&bucket, &["--topic", "t", "--at", &before]));
    assert_eq!(home.stdout(&words("consume t --group g -n 6")), numbered(4..10));
    checkpoint(&dev);
    home.stdout(&["archive", "verify", path(bucket.path())]);
    dev.stop();

    let dev = start(&bucket);
    dev.home.stdout(&restore(&bucket, &["--at", &before]));
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..10));
}

#[test]
fn a_copy_from_after_the_restore_point_is_no_loss_of_a_restore() {
    let bucket = Home::new();
    let dev = start(&bucket);
    fill(&dev);
    checkpoint(&dev);
    dev.home.stdout(&restore(&bucket, &words("--topic t --as duplicate")));
    // A changed setting causes a new catalog with the same cut.
    dev.home.stdout(&words("topic alter t -c retention.ms=30d"));
    block_until("the catalog has the copy", || {
        dev.home.stdout_unchecked(&restore(&bucket, &["--dry-run"])).contains("duplicate")
    });
    dev.stop();

    let dev = start(&bucket);
    let (report, notes) = dev.home.output(&restore(&bucket, &[]), 0);
    assert!((report + &notes).contains("\"duplicate\" was created after the cut"), "{notes}");
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..10));
}

#[test]
fn an_export_names_the_records_that_are_only_in_the_archive() {
    let bucket = Home::new();
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path()), "--archive", path(bucket.path())]);
    fill(&dev);
    checkpoint(&dev);
    dev.home.stdout(&restore(&bucket, &words("--topic t --as copy")));
    dev.home.run_with_stdin(&words("produce copy"), numbered(10..11));
    let (home, _) = dev.stop();

    let export = |selection: &str, code| {
        let command = ["log", "export", path(data.path()), "--format", "%s\\n"];
        home.output(&[&command[..], &words(selection)].concat(), code)
    };
    assert_eq!(export("copy --from 10", 0).0, numbered(10..11));
    assert_eq!(export("copy --from 2013-01-01", 1).0, numbered(10..11));
    let (_, messages) = export("copy --from 3 --until 7", 1);
    assert!(messages.contains("offsets 3 to 6 are only in the archive"), "{messages}");

    let (records, messages) = export("copy", 1);
    assert_eq!(records, numbered(10..11));
    assert!(messages.contains("offsets 0 to 9 are only in the archive"), "{messages}");

    let (records, messages) = export("t", 0);
    assert_eq!(records, numbered(0..10));
    assert!(!messages.contains("archive"), "{messages}");
}

#[test]
fn a_purge_erases_a_deleted_topic_from_the_bucket() {
    let bucket = Home::new();
    let dev = start(&bucket);
    fill(&dev);
    let before = checkpoint(&dev);
    dev.home.stdout(&words("topic delete t --yes"));
    dev.home.stdout(&words("topic undelete t"));
    dev.home.stdout(&words("topic delete t --yes"));
    assert_eq!(
        dev.home.json(&restore(&bucket, &["--dry-run", "--json", "--at", &before]))[0]["plan"][0]["last_offset"],
        9
    );
    dev.home.stdout(&words("topic delete t --purge"));
    let is_manifest = |file: &PathBuf| path(file).ends_with(".manifest");
    block_until("the objects are erased", || {
        frames(&bucket).is_empty() && !files(bucket.path()).iter().any(is_manifest)
    });
    assert!(
        dev.home
            .expect_failure(&restore(&bucket, &["--topic", "t", "--at", &before]), 1)
            .contains("it was purged")
    );
    let dry_run = restore(&bucket, &["--topic", "t", "--at", &before, "--dry-run"]);
    assert!(dev.home.expect_failure(&dry_run, 1).contains("it was purged"));
}

#[test]
fn a_purge_names_the_earlier_topics_that_it_takes_and_an_id_selects_one() {
    let dev = Dev::start();
    for _ in 0..2 {
        dev.create_topic("t", "1");
        dev.home.stdout(&words("topic delete t"));
    }
    dev.create_topic("t", "1");
    let list = || dev.home.json(&words("topic list --deleted --json"));
    let deleted = list();
    dev.home.stdout(&["topic", "delete", deleted[0]["id"].as_str().expect("an id"), "--purge"]);
    assert_eq!(list(), deleted[1..]);
    assert!(
        dev.home
            .stdout(&words("topic delete t --purge"))
            .contains("purged the earlier t that was deleted at")
    );
    assert!(list().is_empty());
}

#[test]
fn a_checkpoint_uploads_a_lost_object_again_and_a_restore_can_skip_one() {
    let bucket = Home::new();
    let dev = start(&bucket);
    fill(&dev);
    checkpoint(&dev);
    fs::remove_file(&frames(&bucket)[0]).expect("it is removed");
    checkpoint(&dev);
    dev.home.stdout(&["archive", "verify", path(bucket.path())]);
    let older = frames(&bucket);
    dev.home.run_with_stdin(&words("produce t"), numbered(10..20));
    checkpoint(&dev);
    dev.stop();
    frames(&bucket)
        .iter()
        .filter(|file| !older.contains(file))
        .for_each(|file| fs::remove_file(file).expect("it is removed"));

    let dev = start(&bucket);
    assert!(dev.home.output(&restore(&bucket, &[]), 1).0.contains("--skip-damaged"));
    assert!(
        dev.home.stdout(&restore(&bucket, &["--skip-damaged"])).contains("t-0 lacks the offsets 10 to 19")
    );
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..10));
}

#[test]
fn a_copy_of_the_cluster_deletes_nothing_and_both_report_it() {
    let [bucket, original, copy] = [(); 3].map(|()| Home::new());
    let start = |data: &Home| {
        Dev::start_in(Home::new(), &["--data", path(data.path()), "--archive", path(bucket.path())])
    };
    let dev = start(&original);
    fill(&dev);
    checkpoint(&dev);
    dev.stop();
    copy_all(original.path(), copy.path()).expect("it is copied");
    let (production, staging, objects) = (start(&original), start(&copy), frames(&bucket));
    staging.home.stdout(&words("topic delete t --purge --yes"));
    for dev in [&production, &staging] {
        block_until("the other cluster is reported", || {
            dev.home
                .stdout_unchecked(&words("cluster status"))
                .contains("a copy of this cluster uses the archive")
        });
    }
    assert_eq!(frames(&bucket), objects);
}

#[test]
fn a_rehearsal_only_reads_and_a_prune_keeps_what_a_restored_cluster_needs() {
    let [bucket, scratch] = [(); 2].map(|()| Home::new());
    let lost = start(&bucket);
    fill(&lost);
    checkpoint(&lost);
    let lost_id = cluster_id(&lost);
    let prune = |id| vec!["archive", "prune", path(bucket.path()), "--cluster", id, "--yes", "--json"];
    assert!(bucket.expect_failure(&prune(&lost_id), 1).contains("may still run"));
    lost.stop();

    let before = files(bucket.path());
    let (home, flags) = (Home::new(), ["--ephemeral", "--archive", path(bucket.path())]);
    let (broker, ready) = Dev::spawn_with(&home, &flags, &[("QUIRE_ARCHIVE_REHEARSAL_DIR", scratch.path())]);
    let rehearsal = Dev { home, broker, ready };
    rehearsal.home.stdout(&restore(&bucket, &[]));
    assert_eq!(rehearsal.home.stdout(&words("consume t")), numbered(0..10));
    rehearsal.stop();
    assert_eq!(files(bucket.path()), before);

    let restored = start(&bucket);
    restored.home.stdout(&restore(&bucket, &[]));
    let restored_id = cluster_id(&restored);
    let report: Value = bucket.json(&prune(&lost_id)).remove(0);
    assert_eq!(report["needed_by"], json!([restored_id]));
    assert_eq!(restored.home.stdout(&words("consume t")), numbered(0..10));
    restored.home.stdout(&["archive", "verify", path(bucket.path())]);
    restored.stop();
    for id in [&restored_id, &lost_id] {
        bucket.json(&prune(id));
    }
    assert_eq!(files(bucket.path()), [].into());
}

#[test]
fn a_prune_keeps_the_history_of_a_deleted_topic_that_no_restore_point_has() {
    prune_after_a_deletion(true);
}

#[test]
fn a_deleted_topic_does_not_make_a_restore_incomplete() {
    prune_after_a_deletion(false);
}

fn prune_after_a_deletion(was_pruned_before: bool) {
    let bucket = Home::new();
    let lost = start(&bucket);
    fill(&lost);
    lost.create_topic("other", "1");
    checkpoint(&lost);
    lost.home.run_with_stdin(&words("produce t"), numbered(10..20));
    checkpoint(&lost);
    let lost_id = cluster_id(&lost);
    lost.stop();
    let restored = start(&bucket);
    restored.home.stdout(&restore(&bucket, &[]));
    let prune = ["archive", "prune", path(bucket.path()), "--cluster", &lost_id, "--yes"];
    if was_pruned_before {
        bucket.stdout(&prune);
    }
    restored.home.stdout(&words("topic delete t --yes"));
    let mut expired = catalogs(&bucket);
    expired.retain(|file| !path(file).contains(&lost_id));
    checkpoint(&restored);
    // The broker may have thinned one of them out.
    expired.iter().for_each(|file| drop(fs::remove_file(file)));
    let before = frames(&bucket);
    bucket.stdout(&prune);
    assert_eq!(frames(&bucket), before);
    restored.home.stdout(&words("topic undelete t"));
    assert_eq!(restored.home.stdout(&words("consume t")), numbered(0..20));
}

#[test]
fn a_copy_of_a_running_clusters_bucket_restores_its_newest_whole_point_and_names_the_lost_users() {
    let bucket = Home::new();
    let dev = start(&bucket);
    fill(&dev);
    dev.home.stdout(&["user", "create", "billing", "-o", path(&dev.home.path().join("billing.profile"))]);
    checkpoint(&dev);
    let mut copied = files(bucket.path());
    dev.home.run_with_stdin(&words("produce t"), numbered(10..20));
    checkpoint(&dev);
    let lost_id = cluster_id(&dev);
    dev.stop();
    copied.extend(catalogs(&bucket));
    files(bucket.path()).difference(&copied).for_each(|file| fs::remove_file(file).expect("it is removed"));

    let dev = start(&bucket);
    let planned =
        dev.home.json(&restore(&bucket, &["--cluster", &lost_id, "--topic", "t", "--dry-run", "--json"]));
    assert_eq!(planned[0]["plan"][0]["last_offset"], 9);
    let whole = dev.home.stdout(&restore(&bucket, &[]));
    assert!(whole.contains("quire user create billing"), "{whole}");
    let single = dev.home.stdout(&restore(&bucket, &["--cluster", &lost_id, "--topic", "t", "--as", "u"]));
    for (report, topic) in [(whole, "t"), (single, "u")] {
        assert!(report.contains("the newest point that it holds wholly"), "{report}");
        assert_eq!(dev.home.stdout(&["consume", topic]), numbered(0..10));
    }
}

#[test]
fn a_restore_warns_of_expired_records_and_a_change_of_losing_the_restore_points() {
    let bucket = Home::new();
    let dev = start(&bucket);
    let home = &dev.home;
    // With a group that had not read the expired records, the restore would report a loss.
    dev.create_topic("t", "1");
    home.run_with_stdin(&words("produce t"), numbered(0..10));
    home.stdout(&words("topic alter t --config retention.ms=1 --yes"));
    let point = checkpoint(&dev);
    home.stdout(&words("topic delete t"));
    let report = home.stdout(&restore(&bucket, &["--topic", "t", "--at", &point]));
    assert!(report.contains("--topic t --as NAME keeps a copy"), "{report}");
    let turn_off =
        "topic alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true --yes";
    let (_, warning) = home.output(&words(turn_off), 0);
    assert!(warning.contains("also from all restore points"), "{warning}");
}

#[test]
fn a_second_reset_prints_the_way_back_from_the_first() {
    let dev = Dev::start();
    fill(&dev);
    let reset = |flags: &str| dev.home.output(&words(&format!("group reset g {flags}")), 0).1;
    assert!(!reset("--to 8 --yes").contains("an undo no longer"));
    assert!(!reset("--to 8").contains("warning"), "a reset that moves nothing replaces nothing");

    let notes = reset("--to 2");
    assert!(notes.contains("an undo no longer takes back the reset that admin made"), "{notes}");
    let advised =
        notes.lines().find_map(|line| line.split_once("before it: quire group reset g ")).expect("advice").1;
    reset(&format!("{advised} --yes"));
    assert_eq!(dev.home.stdout(&words("consume t --group g -n 6")), numbered(4..10));
}
