//! Restores of topics that have different times, or that were mirrors.

use quire_client::{Position, Record};
use quire_test_support::block_until;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::archive_restore::{files, restore, start};
use crate::site::{Site, assert_contains};
use crate::standby::transfer;
use crate::support::{Dev, Home, TRANSACTION_TIMEOUT, numbered, path, words};

fn start_archiving(bucket: &Home, source: Option<&Site>) -> Site {
    let mut site = Site { broker: None, home: Home::new(), kafka: String::new() };
    let source =
        source.map(|source| format!("[mirror.sources.old]\nbootstrap = ['{}']\ntls = false\n", source.kafka));
    let archive = format!("[archive]\nurl = '{}'\nmin_interval_ms = 100\n", path(bucket.path()));
    site.home.file("quire.toml", archive + &source.unwrap_or_default());
    site.resume();
    site.run("archive enable --yes");
    site
}

/// The exactly-once group `job` turns one record of `t` into one of `out`.
fn process_one(site: &Site) {
    Runtime::new().expect("a runtime").block_on(async {
        let client = site.connect().await;
        let job = client.consumer().group("job").topics(["t"]).from(Position::Beginning);
        let mut job = job.commit_manually().start().await.expect("it joins");
        let mut producer = client.producer().transactional("job").start().await.expect("it starts");
        job.next().await.expect("it reads");

        let mut transaction = producer.transaction().await.expect("it begins");
        transaction.send("out", Record::new("k", "done")).await.expect("it is sent");
        transaction.commit_offsets(&mut job).await.expect("it is a member");
        transaction.commit().await.expect("it commits");
        job.leave().await.expect("it leaves");
    });
}

fn committed(dev: &Dev, group: &str) -> Value {
    dev.home.json(&["group", "describe", group, "--json"])[0]["partitions"][0]["committed"].clone()
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_job_without_transactions_goes_back_to_the_time_of_the_oldest_topic() {
    let bucket = Home::new();
    let mut lost = start_archiving(&bucket, None);
    for topic in ["t", "out", "slow"] {
        lost.run(&format!("topic create {topic} --partitions 1 -c remote.storage.enable=true"));
    }
    lost.produce("t", 0..10);
    lost.run("group reset plain --topic t --to 3 --yes");
    process_one(&lost);
    lost.await_output("consume out", "done");
    lost.run("archive checkpoint");

    lost.produce("slow", 3..8);
    lost.run("group reset plain --topic t --to 8 --yes");
    lost.run("group reset new --topic t --to 8 --yes");
    process_one(&lost);
    lost.await_output("consume out", "done\ndone");
    lost.run("topic alter t -c archive.interval.ms=100");
    let plan = || bucket.stdout_unchecked(&restore(&bucket, &["--dry-run"]));
    block_until("the input has a newer point", || plan().contains("different times"));
    lost.broker = None;

    let planned = plan();
    let dev = start(&bucket);
    let report = dev.home.stdout(&restore(&bucket, &[]));
    assert_eq!(["plain", "job", "new"].map(|group| committed(&dev, group)), [3, 2, 8]);
    for text in [planned, report] {
        assert_contains(&text, &["\"plain\" goes back by 5", "\"new\" cannot go back"]);
        assert!(!text.contains("\"job\""), "{text}");
    }
}

/// A mirror of a mirror gets no restore points, like a mirror of Kafka.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn without_a_restore_point_a_restore_and_a_forced_promotion_warn_of_torn_transactions() {
    let (first, second) = Site::pair();
    for topic in ["debits", "credits"] {
        first.run(&format!("topic create {topic} --partitions 1"));
    }
    transfer(&first, 0..3);
    second.admit_mirrors();
    second.run("mirror start old --all");
    let bucket = Home::new();
    let third = start_archiving(&bucket, Some(&second));
    third.run("mirror start old --all");
    third.run("topic alter debits -c remote.storage.enable=true");
    third.await_output("consume debits", &numbered(0..3));

    let plan = |code| {
        third.run("archive checkpoint");
        bucket.output(&restore(&bucket, &["--dry-run"]), code).0
    };
    let consequences = "transactions may be torn, and exactly-once jobs may repeat or skip records";
    assert_contains(&plan(1), &["\"debits\" was a mirror without a restore point", consequences]);
    assert_contains(&third.output("mirror promote --all --force", 1).1, &[consequences, "--yes"]);
    assert_contains(&third.run("mirror promote --all --force --yes --json"), &[consequences]);
    assert!(!plan(0).contains(consequences));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_broker_removes_the_objects_of_a_restore_that_its_stop_has_interrupted() {
    let bucket = Home::new();
    let mut site = start_archiving(&bucket, None);
    site.run("topic create t --partitions 1 -c remote.storage.enable=true");
    for number in 0..3 {
        site.produce("t", number..number + 1);
        site.run("archive checkpoint");
    }
    let find = |part: &str| {
        Vec::from_iter(files(bucket.path()).into_iter().filter(|file| path(file).contains(part)))
    };
    let original = find(".frames");

    // The copy blocks when it opens the second object.
    let aside = site.home.path().join("aside");
    std::fs::rename(&original[1], &aside).expect("it is moved");
    assert_cmd::Command::new("mkfifo").arg(&original[1]).assert().success();
    let profile = site.home.path().join("broker/client-profile.toml");
    let command =
        site.home.spawn(&restore(&bucket, &["--topic", "t", "--as", "copy", "--profile", path(&profile)]));
    block_until("an object is copied", || find(".frames").len() > original.len());
    drop(command);
    site.broker = None;
    std::fs::rename(&aside, &original[1]).expect("it is moved back");

    // A stop right after a topic's creation leaves its mark too.
    let marks = find("/copying/");
    let created = original[0].ancestors().nth(2).and_then(|folder| folder.file_name()).expect("a topic id");
    let both = [marks[0].clone(), marks[0].with_file_name(created)];
    std::fs::copy(&both[0], &both[1]).expect("it is copied");

    // Deletions would wait until the killed controller's presence has expired.
    find(".running").iter().for_each(|file| std::fs::remove_file(file).expect("it is removed"));
    site.resume();
    block_until("the marks are removed", || !both[0].parent().is_some_and(|folder| folder.exists()));
    assert_eq!(find(".frames"), original);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_restored_mirror_has_whole_transactions_and_the_offsets_that_belong_to_them() {
    const TOPICS: [&str; 4] = ["debits", "credits", "t", "out"];
    let primary = Site::start(None);
    primary.admit_mirrors();
    for topic in TOPICS {
        primary.run(&format!("topic create {topic} --partitions 1"));
    }
    primary.produce("t", 0..5);
    transfer(&primary, 0..3);
    let bucket = Home::new();
    let mut standby = start_archiving(&bucket, Some(&primary));
    standby.run("mirror start old --all");
    for topic in TOPICS {
        standby.run(&format!("topic alter {topic} -c remote.storage.enable=true"));
    }
    standby.await_output("consume debits", &numbered(0..3));

    // The standby gets only the debits of two transfers.
    primary.run("acl add anonymous read --topic credits --deny --yes");
    standby.await_output("mirror status credits", "lacks a permission");
    transfer(&primary, 3..5);
    standby.await_status("debits", "/0/copied_to", 10);
    process_one(&primary);
    standby.await_output("consume out", "done");
    standby.run("archive checkpoint");
    standby.broker = None;

    let dev = start(&bucket);
    dev.home.stdout(&restore(&bucket, &[]));
    for topic in ["debits", "credits"] {
        assert_eq!(dev.home.stdout(&["consume", topic]), numbered(0..3));
    }
    assert_eq!(dev.home.stdout(&words("consume out")), "done\n");
    assert_eq!(committed(&dev, "job"), 1);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_restored_mirror_aborts_the_transaction_that_was_open_at_its_point() {
    let primary = Site::start(None);
    primary.admit_mirrors();
    primary.run("topic create t --partitions 1");
    primary.produce("t", 0..2);
    let runtime = Runtime::new().expect("a runtime");
    let client = runtime.block_on(primary.connect());
    let mut producer = runtime
        .block_on(async { client.producer().transactional("p").timeout(TRANSACTION_TIMEOUT).start().await })
        .expect("it starts");
    let open = runtime.block_on(async {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", Record::new("k", "open")).await.expect("it is sent");
        transaction
    });

    let bucket = Home::new();
    let mut standby = start_archiving(&bucket, Some(&primary));
    standby.run("archive enable --per-topic --yes");
    standby.run("mirror start old t");
    standby.await_status("t", "/0/copied_to", 3);
    standby.await_output("consume t", &numbered(0..2));
    standby.run("topic alter t -c remote.storage.enable=true");
    // Only a point makes the leader upload before its interval.
    block_until("the point is taken", || {
        files(bucket.path()).iter().any(|file| path(file).ends_with(".frames"))
    });
    runtime.block_on(open.commit()).expect("it commits");
    let has_point = || {
        bucket
            .stdout_unchecked(&restore(&bucket, &["--dry-run", "--json"]))
            .contains("\"open_transactions\":1")
    };
    block_until("the point is stored", has_point);
    standby.broker = None;

    let dev = start(&bucket);
    dev.home.stdout(&restore(&bucket, &[]));
    dev.home.stdout_unchecked(&words("produce t 2"));
    assert_eq!(dev.home.stdout(&words("consume t")), numbered(0..3));
}

/// A restored cluster has its history only in the archive.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_return_saves_only_the_aborted_records_among_the_archived_ones() {
    let bucket = Home::new();
    let mut primary = start_archiving(&bucket, None);
    primary.admit_mirrors();
    primary.run("topic create t --partitions 1 -c remote.storage.enable=true");
    let standby = Site::start(Some(&primary));
    standby.admit_mirrors();
    standby.run("mirror start old t");

    let runtime = Runtime::new().expect("a runtime");
    let client = runtime.block_on(primary.connect());
    let mut producer = runtime
        .block_on(async { client.producer().transactional("p").timeout(TRANSACTION_TIMEOUT).start().await })
        .expect("it starts");
    let open = runtime.block_on(async {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", Record::new("k", "open")).await.expect("it is sent");
        transaction
    });
    standby.await_status("t", "/0/copied_to", 1);
    primary.produce("t", 1..4);
    standby.await_status("t", "/0/copied_to", 4);
    standby.run("mirror promote t --force --keep-all --yes");
    runtime.block_on(open.commit()).expect("it commits");
    primary.await_output("consume t", "open");
    primary.run("archive checkpoint");
    primary.broker = None;

    let restored = start_archiving(&bucket, Some(&standby));
    restored.run(&format!("archive restore {}", path(bucket.path())));
    assert_contains(&restored.run("mirror return old t --save lost --yes"), &["t: saved 1 record in"]);
    restored.run("mirror promote t");
    assert_eq!(restored.run("consume t"), numbered(1..4));
}
