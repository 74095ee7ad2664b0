//! Brokers that start from copies of their data directories.

use std::fs;
use std::path::{Path, PathBuf};

use quire_test_support::{block_until, copy_all};

use crate::archive_restore::{files, restore};
use crate::findings::has_finding;
use crate::site::Site;
use crate::standby::transfer;
use crate::support::{Dev, Home, numbered, path, words};
use crate::three::ThreeBrokers;

const TRUNCATION: &str = "truncating uncommitted records";

fn start(data: &Home, bucket: &Home, brokers: &str) -> Dev {
    Dev::start_in(
        Home::new(),
        &["--data", path(data.path()), "--archive", path(bucket.path()), "--brokers", brokers],
    )
}

fn await_output(dev: &Dev, line: &str, part: &str, count: usize) {
    block_until(part, || dev.home.stdout_unchecked(&words(line)).matches(part).count() >= count);
}

fn replace_with_copy(dir: &Path) {
    let original = dir.with_file_name("original");
    fs::rename(dir, &original).expect("it is moved");
    copy_all(&original, dir).expect("it is copied");
    fs::remove_dir_all(original).expect("it is removed");
}

fn file_with_prefix(data: &Home, prefix: &str) -> PathBuf {
    let mut entries =
        fs::read_dir(data.path()).expect("it is there").map(|entry| entry.expect("it is listed"));
    entries
        .find(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .expect("a broker leaves it")
        .path()
}

#[test]
#[cfg(target_os = "linux")]
fn a_power_loss_and_a_snapshot_are_reported_and_a_killed_process_is_not() {
    let [bucket, data, snapshot] = [(); 3].map(|()| Home::new());
    let warns = |dev: &Dev| {
        dev.home.stdout_unchecked(&words("cluster status")).contains("after a power loss or from a copy")
    };
    let kill = |dev: Dev| {
        dev.broker.signal(rustix::process::Signal::KILL);
        dev.broker.end();
    };
    let dev = start(&data, &bucket, "1");
    dev.create_topic("t", "1");
    kill(dev);
    let dev = start(&data, &bucket, "1");
    assert!(!warns(&dev));
    kill(dev);

    copy_all(data.path(), snapshot.path()).expect("it is copied");
    fs::remove_file(file_with_prefix(&snapshot, "created-")).expect("it is removed");
    fs::rename(file_with_prefix(&data, "running-"), data.path().join("running-in-another-boot"))
        .expect("it is renamed");
    for dir in [&data, &snapshot] {
        let dev = start(dir, &bucket, "1");
        assert!(warns(&dev));
        block_until("the event is dismissed", || {
            dev.home.stdout_unchecked(&words("cluster dismiss --all"));
            !warns(&dev)
        });
        dev.stop();
    }
    assert!(!warns(&start(&data, &bucket, "1")));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_copy_leaves_the_archive_of_a_stopped_original_alone_until_it_is_enabled() {
    let [bucket, original, copy] = [(); 3].map(|()| Home::new());
    let dev = start(&original, &bucket, "1");
    for topic in ["t", "purged"] {
        dev.create_topic(topic, "1");
        dev.home.run_with_stdin(&["produce", topic], numbered(0..3));
    }
    dev.home.stdout(&words("archive checkpoint"));
    dev.stop();
    copy_all(original.path(), copy.path()).expect("it is copied");
    let before = files(bucket.path());

    let dev = start(&copy, &bucket, "1");
    dev.home.stdout(&words("topic delete purged --purge"));
    dev.home.run_with_stdin(&words("produce t"), numbered(3..6));
    dev.home.expect_failure(&words("archive checkpoint --timeout 2s"), 1);
    assert!(
        dev.home
            .expect_failure(&restore(&bucket, &words("--topic t --as u")), 1)
            .contains("copied data directory")
    );
    dev.stop();
    assert_eq!(files(bucket.path()), before);

    let dev = start(&copy, &bucket, "1");
    await_output(&dev, "cluster status", "take its archive over: quire archive enable", 1);
    dev.home.output(&words("archive enable"), 1);
    assert!(dev.home.stdout(&words("archive enable --yes")).contains("is taken over"));
    dev.home.stdout(&words("archive checkpoint"));
    dev.stop();
    start(&copy, &bucket, "1").home.stdout(&words("archive checkpoint"));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_original_reports_that_a_snapshot_has_changed_its_archive() {
    for (command, report) in
        [("topic delete t --purge", "has changed the archive"), ("produce t", "has taken its archive over")]
    {
        let [bucket, original, snapshot] = [(); 3].map(|()| Home::new());
        let dev = start(&original, &bucket, "1");
        for topic in ["kept", "t"] {
            dev.create_topic(topic, "1");
            dev.home.run_with_stdin(&["produce", topic], numbered(0..3));
        }
        dev.home.stdout(&words("archive checkpoint"));
        dev.stop();
        copy_all(original.path(), snapshot.path()).expect("it is copied");
        fs::remove_file(file_with_prefix(&snapshot, "created-")).expect("it is removed");

        let dev = start(&snapshot, &bucket, "1");
        dev.home.run_with_stdin(&words(command), numbered(3..6));
        dev.home.stdout(&words("archive checkpoint"));
        assert!(
            !dev.home.stdout_unchecked(&words("cluster status")).contains(report),
            "this looks like a restart"
        );
        dev.stop();
        await_output(&start(&original, &bucket, "1"), "cluster status", report, 1);
    }
}

#[test]
#[ignore = "slow"]
fn one_copy_among_original_brokers_uploads_and_three_copies_do_not() {
    let [bucket, data] = [(); 2].map(|()| Home::new());
    let dev = start(&data, &bucket, "3");
    dev.create_topic("t", "3");
    dev.stop();
    let brokers =
        Vec::from_iter(files(data.path()).into_iter().filter(|file| file.ends_with("registration")));
    let restore_broker = |index: usize| replace_with_copy(brokers[index].parent().expect("its directory"));

    restore_broker(0);
    let dev = start(&data, &bucket, "3");
    block_until("no broker has a problem", || {
        dev.home.quire(&words("archive status")).output().is_ok_and(|ran| ran.status.success())
    });
    dev.home.stdout(&words("archive checkpoint"));
    dev.stop();

    (0..3).for_each(restore_broker);
    let dev = start(&data, &bucket, "3");
    dev.home.expect_failure(&words("archive checkpoint --timeout 2s"), 1);
    await_output(&dev, "archive status", "only reads the archive", 3);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_copy_reports_that_transactions_may_be_partial_and_a_restart_does_not() {
    const WARNING: &str = "transactions that ran during the backup may be partial";
    let mut site = Site::start(None);
    for topic in ["debits", "credits"] {
        site.run(&format!("topic create {topic} --partitions 1"));
    }
    transfer(&site, 0..1);
    site.broker = None;
    site.resume();
    assert!(!site.run("cluster status").contains(WARNING));

    site.broker = None;
    replace_with_copy(&site.home.path().join("broker"));
    site.resume();
    site.await_output("cluster status", WARNING);
}

/// Creates the topic `t` with two replicas and one record. Returns its leader, its follower and the third broker.
fn create_pair(three: &ThreeBrokers, min_in_sync: u32) -> [u32; 3] {
    let create = format!("topic create t --partitions 1 --replicas 2 -c min.insync.replicas={min_in_sync}");
    three.home.stdout(&words(&create));
    three.home.run_with_stdin(&words("produce t"), numbered(0..1));
    three.home.stdout(&words("cluster ready --wait 50s"));

    let topic = three.home.json(&words("topic describe t --json")).remove(0);
    let [leader, follower] =
        [0, 1].map(|index| topic["partitions"][0]["replicas"][index].as_u64().expect("an id") as u32);
    let third = (1..=3).find(|id| ![leader, follower].contains(id)).expect("one broker has no replica");
    [leader, follower, third]
}

fn kill_and_await_fencing(three: &mut ThreeBrokers, broker: u32, asked: u32) {
    three.kill(broker);
    three.wait_for_status(asked, "the broker is fenced", |status| {
        status["brokers"][broker as usize - 1]["state"] == "fenced"
    });
}

/// Appends a record that is not committed, because the leader has no follower.
#[cfg(target_os = "linux")]
fn append_to_leader(three: &ThreeBrokers, leader: u32, value: &'static str) {
    use quire_client::{Acks, Client, Profile, Record};

    let profile = Profile::load_file(&three.data(leader).join("client-profile.toml")).expect("it exists");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect_with(profile).await.expect("it connects");
        let producer = client.producer().acks(Acks::Leader).build();
        producer.send("t", Record::from_value(value)).await.expect("the leader appends it");
    });
}

/// The leader commits alone, so the other replica cannot know whether its last record was acknowledged.
fn check_loss_is_reported(restore_copy: impl Fn(&Path, &Path)) {
    let mut three = ThreeBrokers::start();
    let [leader, follower, third] = create_pair(&three, 1);
    let copy = Home::new();
    copy_all(&three.data(leader), copy.path()).expect("it is copied");
    three.home.run_with_stdin(&words("produce t"), numbered(1..2));

    kill_and_await_fencing(&mut three, follower, leader);
    three.kill(leader);
    // An active controller would recognize the copy, which would then wait for both other brokers.
    three.wait_for_status(third, "no controller is active", |status| status["controller"].is_null());
    restore_copy(copy.path(), &three.data(leader));
    three.restart(leader);
    three.wait_responsive(leader);
    three.home.run_with_stdin(&words("produce t"), numbered(2..3));

    // Neither a crash before the drop nor one right after it hides the loss.
    three.kill(leader);
    three.restart(leader);
    three.restart(follower);
    block_until("the follower drops its record", || three.log(follower).contains(TRUNCATION));
    (1..=3).for_each(|broker| three.kill(broker));
    (1..=3).for_each(|broker| three.restart(broker));
    three.wait_responsive(leader);
    three.wait_for_status(leader, "it reports the loss", |status| has_finding(status, "records-dropped"));
}

#[test]
#[ignore = "slow"]
fn records_that_are_dropped_for_an_older_copy_are_reported() {
    check_loss_is_reported(|copy, data| {
        fs::remove_dir_all(data).expect("it is removed");
        copy_all(copy, data).expect("it is copied");
    });
}

/// The directory and its mark of creation stay the same files, so the start looks like one after a kill.
#[test]
#[ignore = "slow"]
fn records_that_are_dropped_for_a_volume_that_was_rolled_back_in_place_are_reported() {
    check_loss_is_reported(|copy, data| {
        let is_mark = |file: &PathBuf| {
            file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("created-"))
        };
        for file in files(data).into_iter().filter(|file| !is_mark(file)) {
            fs::remove_file(file).expect("it is removed");
        }
        copy_all(copy, data).expect("it is copied");
    });
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn uncommitted_records_that_are_dropped_after_a_crash_of_all_brokers_are_no_event() {
    let mut three = ThreeBrokers::start();
    let [leader, follower, third] = create_pair(&three, 2);
    kill_and_await_fencing(&mut three, follower, leader);
    append_to_leader(&three, leader, "1");
    three.kill(leader);
    three.kill(third);

    three.restart(follower);
    three.restart(third);
    three.wait_responsive(follower);
    append_to_leader(&three, follower, "2");
    three.restart(leader);

    let status = three.wait_for_status(follower, "all is well", |status| status["is_well"] == true);
    assert!(three.log(leader).contains(TRUNCATION) && !has_finding(&status, "records-dropped"), "{status}");
    assert_eq!(three.home.stdout(&words("consume t")), numbered(0..1) + &numbered(2..3));
}
