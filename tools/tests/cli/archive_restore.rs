//! `quire archive restore`, from a directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quire_test_support::{block_until, copy_all};
use serde_json::{Value, json};

use crate::support::{Dev, Home, numbered, path, words};

pub fn start(bucket: &Home) -> Dev {
    Dev::start_in(Home::new(), &["--ephemeral", "--archive", path(bucket.path())])
}

pub fn restore<'a>(bucket: &'a Home, flags: &[&'a str]) -> Vec<&'a str> {
    [&["archive", "restore", path(bucket.path())], flags].concat()
}

pub fn cluster_id(dev: &Dev) -> String {
    dev.home.status(&[])["cluster_id"].as_str().expect("an id").to_owned()
}

pub fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

#[test]
fn an_older_copy_leaves_the_bucket_alone_until_it_is_recovered() {
    let [bucket, original, copy, spare] = [(); 4].map(|()| Home::new());
    let start = |data: &Home| {
        Dev::start_in(Home::new(), &["--data", path(data.path()), "--archive", path(bucket.path())])
    };
    let archive = |dev: Dev, records| {
        dev.home.run_with_stdin(&words("produce t"), numbered(records));
        dev.home.stdout(&words("archive checkpoint"));
        dev
    };
    let start_outdated = |data| {
        let dev = start(data);
        block_until("the copy is reported", || {
            dev.home.stdout_unchecked(&words("archive status")).contains("older copies")
        });
        dev
    };
    let dev = start(&original);
    dev.create_topic("t", "1");
    archive(dev, 0..3).stop();
    for to in [&copy, &spare] {
        copy_all(original.path(), to.path()).expect("it is copied");
    }
    archive(start(&original), 3..6).stop();
    let before = files(bucket.path());

    let dev = start_outdated(&copy);
    dev.home.stdout(&words("topic alter t --config archive.interval.ms=100"));
    dev.home.run_with_stdin(&words("produce t"), numbered(10..20));
    block_until("the upload is refused", || {
        let status: Value =
            serde_json::from_str(&dev.home.stdout_unchecked(&words("archive status t --json")))
                .expect("one object");
        status["topics"][0]["partitions"][0]["problem"]
            .as_str()
            .is_some_and(|why| why.contains("older copies"))
    });
    dev.home.stdout(&words("topic delete t --yes"));
    dev.stop();
    start_outdated(&copy).stop();
    start_outdated(&spare).stop();
    assert_eq!(files(bucket.path()), before);

    bucket.stdout(&["cluster", "recover", path(spare.path()), "--yes"]);
    let dev = archive(start(&spare), 6..8);
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..8));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_status_reports_damage_that_a_read_has_met() {
    let bucket = Home::new();
    let first = start(&bucket);
    assert!(
        first.home.stdout(&words("topic create t --partitions 1")).contains("remote.storage.enable true")
    );
    let archive = |records| {
        first.home.run_with_stdin(&words("produce t"), numbered(records));
        first.home.stdout(&words("archive checkpoint"));
        files(bucket.path())
    };
    let oldest = archive(0..3).into_iter().find(|file| path(file).ends_with(".frames")).expect("an object");
    archive(3..6);
    first.stop();

    let second = start(&bucket);
    second.home.stdout(&restore(&bucket, &[]));
    fs::remove_file(oldest).expect("it is removed");
    second.home.stdout(&words("archive status"));
    assert!(second.home.expect_failure(&words("consume t"), 1).contains("put the object back"));
    assert!(second.home.output(&words("archive status"), 1).0.contains("a missing or altered object"));
}

#[test]
fn a_restore_can_be_repeated_and_its_cluster_restored_again() {
    let bucket = Home::new();
    assert!(bucket.expect_failure(&restore(&bucket, &["--dry-run"]), 1).contains("no catalog"));
    let first = start(&bucket);
    first.create_topic("t", "1");
    first.home.run_with_stdin(&words("produce t"), numbered(0..5));
    for line in [
        "group reset g --topic t --to 3 --yes",
        "acl add billing consume --topic t",
        "group config g --set share.delivery.count.limit=3",
        "archive checkpoint",
    ] {
        first.home.stdout(&words(line));
    }
    assert!(first.home.expect_failure(&restore(&bucket, &[]), 1).contains("this one has \"t\""));
    let (first_id, permissions) = (cluster_id(&first), first.home.stdout(&words("acl list")));
    first.stop();
    let plan = bucket.json(&restore(&bucket, &["--dry-run", "--json"])).remove(0);
    assert_eq!(plan["plan"][0]["last_offset"], 4);

    let second = start(&bucket);
    let home = &second.home;
    assert!(home.expect_failure(&restore(home, &[]), 1).contains("only from their archive.url"));
    assert!(home.expect_failure(&restore(&bucket, &["--replicas", "2"]), 1).contains("add --replicas 1"));
    let report = home.json(&restore(&bucket, &["--json"])).remove(0);
    assert_eq!([&report["cut_time"], &report["warnings"]], [&plan["cut_time"], &json!([])]);
    assert_eq!(
        home.json(&words("group config g --json"))[0]["overrides"],
        json!({"share.delivery.count.limit": "3"})
    );
    assert_eq!(home.stdout(&words("acl list")), permissions);
    assert_eq!(home.stdout(&words("consume t --group g -n 2")), numbered(3..5));
    home.run_with_stdin(&words("produce t"), numbered(5..7));
    home.stdout(&words("acl remove billing consume --topic t"));
    home.stdout(&restore(&bucket, &[]));
    assert!(!home.stdout(&words("acl list")).contains("billing"));
    let second_id = cluster_id(&second);
    second.stop();

    let third = start(&bucket);
    let home = &third.home;
    let choice = home.expect_failure(&restore(&bucket, &[]), 1);
    for cluster in
        [format!("{second_id} (restored from {first_id}, last"), format!("{first_id} (an original, last")]
    {
        assert!(choice.contains(&cluster), "{choice}");
    }
    home.stdout(&restore(&bucket, &["--cluster", &second_id]));
    assert_eq!(home.stdout(&words("consume t")), numbered(0..7));
    assert_eq!(home.stdout(&words("consume t --group g -n 2")), numbered(5..7));
    assert!(
        home.expect_failure(&restore(&bucket, &["--cluster", &first_id]), 1).contains("needs a new cluster")
    );
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_missing_object_stops_only_its_topic_and_a_deleted_topic_stays_deleted() {
    let bucket = Home::new();
    let lost = start(&bucket);
    for topic in ["a", "b"] {
        lost.create_topic(topic, "1");
        lost.home.run_with_stdin(&["produce", topic], numbered(0..3));
    }
    lost.home.stdout(&words("archive checkpoint"));
    let topic = lost.home.json(&words("topic describe a --json")).remove(0);
    let folder = bucket.path().join(cluster_id(&lost)).join(topic["id"].as_str().expect("an id"));
    lost.stop();

    let dev = start(&bucket);
    let (home, away) = (&dev.home, dev.home.path().join("away"));
    fs::rename(&folder, &away).expect("it is moved");
    let report: Value =
        serde_json::from_str(&home.output(&restore(&bucket, &["--json"]), 1).0).expect("one object");
    let error = report["errors"][0].as_str().expect("an error");
    assert!(
        error.starts_with("topic \"a\" is not restored") && error.contains(".manifest (offsets 0 to 2)"),
        "{error}"
    );
    assert_eq!((&report["topics"], home.stdout(&words("consume b"))), (&json!(1), numbered(0..3)));
    fs::rename(&away, &folder).expect("it is moved");
    assert!(home.stdout(&restore(&bucket, &[])).contains("2 topics"));
    assert_eq!(home.stdout(&words("consume a")), numbered(0..3));

    home.stdout(&words("topic delete a --yes"));
    let report = home.json(&restore(&bucket, &["--json"])).remove(0);
    let warning = "topic \"a\" was deleted after its restore, and stays deleted";
    assert_eq!([&report["topics"], &report["warnings"]], [&json!(1), &json!([warning])]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_restore_names_the_groups_whose_unread_records_were_trimmed() {
    let bucket = Home::new();
    let dev = start(&bucket);
    dev.create_topic("t", "1");
    dev.home.run_with_stdin(&words("produce t"), numbered(0..5));
    for line in
        ["group reset g --topic t --to 1 --yes", "topic trim t --before 3 --yes", "archive checkpoint"]
    {
        dev.home.stdout(&words(line));
    }
    let (plan, _) = bucket.output(&restore(&bucket, &["--dry-run"]), 1);
    assert!(plan.contains("group \"g\" misses records of \"t\""), "{plan}");
}
