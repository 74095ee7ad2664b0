//! Unclean elections after damage: what the commands show, and which records are left.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_client::{Client, Offset, Profile};
use quire_storage::disk::OsDisk;
use quire_storage::inspect::inspect;
use quire_storage::{JobOptions, Log, LogOptions};
use quire_test_support::block_until;
use rustix::process::Signal;
use serde_json::json;

use crate::findings::has_finding;
use crate::site::assert_contains;
use crate::support::{Dev, Home, path, text, words};
use crate::three::ThreeBrokers;

const VALUES: [&str; 5] = ["first", "second", "DAMAGED", "fourth", "fifth"];
const INTACT_VALUES: &str = "0 first\n1 second\n3 fourth\n4 fifth\n";

/// Produces each value in its own batch.
fn produce_values(home: &Home, options: &[&str]) {
    home.stdout(&[&["topic", "create", "orders", "--partitions", "1"], options].concat());
    for value in VALUES {
        home.stdout_unchecked(&["produce", "orders", value]);
    }
}

fn locate_third_value(data: &Path) -> (PathBuf, usize) {
    let entries =
        |dir: PathBuf| fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let mut files = entries(data.join("topics")).flat_map(entries).flat_map(entries);
    let found = files.find_map(|file| {
        let bytes = fs::read(&file).expect("a file");
        Some((file, position_of(VALUES[2], &bytes)?))
    });
    found.expect("the record is stored")
}

fn corrupt_third_value(data: &Path) {
    let (file, position) = locate_third_value(data);
    flip_bits(&file, &[position]);
}

fn position_of(value: &str, bytes: &[u8]) -> Option<usize> {
    bytes.windows(value.len()).position(|window| window == value.as_bytes())
}

fn flip_bits(file: &Path, positions: &[usize]) {
    let mut bytes = fs::read(file).expect("a file");
    positions.iter().for_each(|position| bytes[*position] ^= 1);
    fs::write(file, bytes).expect("it is writable");
}

fn consume_values(home: &Home, count: &str) -> String {
    home.stdout_unchecked(&["consume", "orders", "--from", "beginning", "-n", count, "--format", "%o %s\\n"])
}

/// Leaves the segments as each broker's only copy. Recovery would otherwise replace a damaged record with that in the journal.
/// The journals' markers go too, so that only the damage makes a replica suspect.
fn kill_all_and_remove_journals(three: &mut ThreeBrokers) {
    (1..=3).for_each(|broker| three.kill(broker));
    for broker in 1..=3 {
        let files =
            fs::read_dir(three.data(broker)).expect("a directory").map(|entry| entry.expect("an entry"));
        for journal in files.filter(|file| file.file_name().to_string_lossy().contains("journal-")) {
            fs::remove_file(journal.path()).expect("it is writable");
        }
    }
}

/// Corrupts the leader's log and deletes the other two replicas. Returns the leader, which restarts last.
fn lose_two_and_damage_one(three: &mut ThreeBrokers, options: &[&str]) -> u32 {
    produce_values(&three.home, &[&["--replicas", "3"], options].concat());
    let leader =
        three.home.json(&["topic", "describe", "orders", "--json"])[0]["partitions"][0]["leader"].as_u64();
    let leader = leader.expect("it has a leader") as u32;
    kill_all_and_remove_journals(three);
    for broker in (1..=3).filter(|broker| *broker != leader) {
        let (segment, _) = locate_third_value(&three.data(broker));
        fs::remove_dir_all(segment.parent().expect("the log")).expect("it is writable");
    }
    corrupt_third_value(&three.data(leader));
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    others.into_iter().for_each(|broker| three.restart(broker));
    others.into_iter().for_each(|broker| three.wait_responsive(broker));
    three.wait_for_status(others[0], "the leader is fenced", |status| {
        status["brokers"][leader as usize - 1]["state"] == "fenced"
    });
    three.restart(leader);
    three.wait_responsive(leader);
    leader
}

fn check_repaired(three: &ThreeBrokers) {
    block_until("the event names the partition", || {
        three.home.stdout_unchecked(&["cluster", "status"]).contains("have had an unclean election: orders-0")
    });
    three.dismiss_event("unclean-election");
    three.home.stdout_unchecked(&["produce", "orders", "sixth"]);
    assert_eq!(consume_values(&three.home, "5"), format!("{INTACT_VALUES}5 sixth\n"));
}

#[test]
#[ignore = "slow"]
fn the_replica_with_the_most_intact_records_is_shown_and_elected() {
    let mut three = ThreeBrokers::start();
    let leader = lose_two_and_damage_one(&mut three, &[]);
    three.wait_for_status(1, "all serve, and the partition is offline", |status| {
        let brokers = status["brokers"].as_array().into_iter().flatten();
        status["offline"] == 1
            && brokers.filter(|it| it["state"] == "serving" && it["epoch"] == 2).count() == 3
    });
    let home = &three.home;
    let shown = home.stdout_unchecked(&["cluster", "elect", "--dry-run"]);
    let headline =
        format!("orders partition 0: broker {leader} would lead, and 1 record would be lost (offsets 2)");
    assert!(shown.starts_with(&headline) && shown.contains("4  0 to 1, 3 to 4  damaged"), "{shown}");
    assert!(!shown.contains("log export"), "no other replica holds the lost record: {shown}");
    assert!(home.expect_failure(&["cluster", "elect"], 1).contains("--yes"));

    let elected = home.quire(&["cluster", "elect", "--yes", "--json"]).output().expect("it runs");
    let elected: serde_json::Value = serde_json::from_slice(&elected.stdout).expect("one partition");
    assert_eq!((&elected["leader"], &elected["lost"]), (&json!(leader), &json!([{"from": 2, "to": 3}])));
    check_repaired(&three);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_status_explains_an_outage_after_all_replicas_crash_with_interval_syncs() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create orders --partitions 1 --replicas 3 --config sync=interval"));
    three.home.stdout(&words("produce orders first"));
    (1..=3).for_each(|broker| three.kill(broker));
    (1..=3).for_each(|broker| three.restart(broker));
    (1..=3).for_each(|broker| three.wait_responsive(broker));

    let advice = "the topic has sync=interval, or because its log was damaged; see what an election would lose: quire ";
    block_until("each replica names the setting, and no broker to start", || {
        three.home.stdout_unchecked(&words("cluster status")).matches(advice).count() == 3
    });
    let shown = three.home.stdout_unchecked(&words("topic elect orders --unclean 0 --dry-run"));
    assert!(shown.contains("records may be lost: an unknown number from offset 1\n"), "{shown}");
    three.home.stdout_unchecked(&words("cluster elect --yes"));
    three.dismiss_event("unclean-election");
    assert_eq!(three.home.stdout(&words("consume orders --no-follow")), "first\n");
}

#[test]
#[ignore = "slow"]
fn automatic_unclean_election_picks_fullest_replica() {
    let mut three = ThreeBrokers::start();
    let leader = lose_two_and_damage_one(&mut three, &["-c", "unclean.leader.election.enable=true"]);
    three.wait_for_status(leader, "all have started again", |status| {
        status["brokers"].as_array().is_some_and(|brokers| brokers.iter().all(|it| it["epoch"] == 2))
    });
    check_repaired(&three);
}

#[test]
#[ignore = "slow"]
fn plan_lists_brokers_that_may_hold_lost_records() {
    let mut three = ThreeBrokers::start();
    produce_values(&three.home, &["--replicas", "3"]);
    three.home.stdout(&["cluster", "ready", "--wait", "50s"]);
    kill_all_and_remove_journals(&mut three);
    // Brokers 1 and 3 end before the last value. Broker 2 has that one, and cannot confirm the first two without its leader epochs.
    for (broker, damaged) in [(1, &[2, 4][..]), (2, &[0, 1, 2]), (3, &[2, 4])] {
        let (file, _) = locate_third_value(&three.data(broker));
        let derived = ["checkpoint", "epochs"].map(|name| file.with_file_name(name));
        derived.iter().filter(|it| it.exists()).for_each(|it| fs::remove_file(it).expect("it is writable"));
        let bytes = fs::read(&file).expect("a file");
        let positions = damaged.iter().map(|at| position_of(VALUES[*at], &bytes).expect("it is stored"));
        flip_bits(&file, &Vec::from_iter(positions));
    }
    let plan = |three: &ThreeBrokers, expected: &str| {
        let shown = three
            .home
            .stdout_unchecked(&words("--profile broker-1 topic elect orders --unclean 0 --dry-run"));
        assert!(shown.contains(expected), "{shown}");
    };
    let is_offline = |serving: usize| {
        move |status: &serde_json::Value| {
            let brokers = status["brokers"].as_array().into_iter().flatten();
            status["offline"] == 1
                && brokers.filter(|it| it["state"] == "serving" && it["epoch"] == 2).count() == serving
        }
    };

    (1..=3).for_each(|broker| three.restart(broker));
    (1..=3).for_each(|broker| three.wait_responsive(broker));
    three.wait_for_status(1, "all serve, and the partition is offline", is_offline(3));
    plan(&three, "broker 2 holds some of the lost records");
    three.kill(2);
    three.wait_for_status(1, "broker 2 is fenced", is_offline(2));
    plan(&three, "broker 2 will delete the records that the new leader lacks");
}

#[test]
#[ignore = "slow"]
fn a_record_that_is_damaged_everywhere_is_shown_and_costs_only_its_offset() {
    let three = ThreeBrokers::start();
    let home = &three.home;
    produce_values(home, &["--replicas", "3"]);
    home.stdout(&["cluster", "ready", "--wait", "50s"]);
    let elect = words("topic elect orders --unclean 0 --yes");
    assert!(home.expect_failure(&elect, 1).contains("NOT_POSSIBLE"));
    for broker in 1..=3 {
        let (file, position) = locate_third_value(&three.data(broker));
        let file = fs::OpenOptions::new().write(true).open(file).expect("it is writable");
        file.write_all_at(b"X", position as u64).expect("it is written");
    }

    let mut waiting = home.quire(&words("consume orders --from beginning --follow -n 5 --format %o,"));
    let waiting = waiting.timeout(std::time::Duration::from_secs(100));
    std::thread::scope(|scope| {
        let read = scope.spawn(|| waiting.output().expect("it runs"));
        three.wait_for_status(1, "every broker names the lost offset", |status| {
            let advice = "offsets 2 cannot be read there; no replica has them intact. \
                          If an interrupted trim has left them, repeat that trim. To give them up: \
                          quire topic elect orders --unclean 0";
            status["is_well"] == false && status.to_string().matches(advice).count() >= 3
        });
        home.stdout_unchecked(&["produce", "orders", "sixth"]);
        let elected = home.quire(&elect).output().expect("it runs");
        assert!(
            elected.status.success() && text(&elected.stderr).contains("1 record would be lost (offsets 2)"),
            "{elected:?}"
        );
        assert_eq!(text(&read.join().expect("it ends").stdout), "0,1,3,4,5,", "the consumer has waited");
    });
    three.dismiss_event("unclean-election");
    assert_eq!(consume_values(home, "5"), format!("{INTACT_VALUES}5 sixth\n"));
}

#[test]
fn damaged_sole_replica_accepts_writes_after_unclean_election() {
    let home = Home::new();
    let data = home.path().join("data");
    let dev = Dev::start_in(home, &["--data", path(&data)]);
    produce_values(&dev.home, &[]);
    let elect = ["topic", "elect", "orders", "--unclean", "0", "--yes"];
    assert!(dev.home.expect_failure(&elect, 1).contains("no damage has been found"));
    let unknown = dev.home.expect_failure(&["topic", "elect", "orders", "--unclean", "7", "--dry-run"], 1);
    assert!(unknown.contains("UNKNOWN_PARTITION"), "{unknown}");
    let (home, _) = dev.stop();
    corrupt_third_value(&data);

    let dev = Dev::start_in(home, &["--data", path(&data)]);
    let consume = ["consume", "orders", "--from", "beginning", "--no-follow"];
    assert!(dev.home.expect_failure(&consume, 1).contains("damaged"));
    assert!(dev.home.expect_failure(&["produce", "orders", "refused"], 1).contains("--unclean"));

    // Damage that a reader has found is still reported after a restart.
    dev.broker.signal(Signal::INT);
    dev.broker.end();
    let dev = Dev::start_in(dev.home, &["--data", path(&data)]);
    let home = &dev.home;
    assert_eq!(home.status(&[])["is_well"], false);
    assert!(home.expect_failure(&["produce", "orders", "refused"], 1).contains("--unclean"));
    assert!(home.expect_failure(&words("topic elect orders --unclean 0"), 1).contains("--yes"));
    let elected = home.quire(&elect).output().expect("it runs");
    assert!(
        elected.status.success() && text(&elected.stderr).contains("1 record would be lost (offsets 2)"),
        "{elected:?}"
    );
    home.stdout_unchecked(&["produce", "orders", "sixth"]);
    assert_eq!(consume_values(home, "5"), format!("{INTACT_VALUES}5 sixth\n"));
    assert_eq!(home.status(&[])["recovering"], 0, "no follower could ever end the recovery");

    // A restart must not raise a dismissed event again.
    block_until("the event is dismissed", || {
        home.stdout_unchecked(&words("cluster dismiss --all")).contains("elected uncleanly")
    });
    let dev = Dev::start_in(dev.stop().0, &["--data", path(&data)]);
    assert!(!has_finding(&dev.home.status(&[]), "unclean-election"));
    let (home, _) = dev.stop();
    home.stdout_unchecked(&["log", "verify", path(&data)]);
}

#[test]
fn the_plan_and_the_status_say_what_an_unclean_election_does_to_transactions_keys_and_the_archive() {
    let [data, bucket] = [(); 2].map(|()| Home::new());
    let start =
        || Dev::start_in(Home::new(), &["--data", path(data.path()), "--archive", path(bucket.path())]);
    let dev = start();
    dev.home.stdout(&words("topic create orders --partitions 1 -c cleanup.policy=compact"));
    for (key, value) in VALUES.into_iter().enumerate() {
        dev.home.stdout_unchecked(&["produce", "orders", value, "--key", &key.to_string()]);
    }
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let profile = Profile::load_file(Path::new(dev.ready["profile"].as_str().expect("text")));
        let client = Client::connect_with(profile.expect("it exists")).await.expect("it connects");
        client.producer().transactional("bank").start().await.expect("it starts");
    });
    dev.stop();
    corrupt_third_value(data.path());

    let dev = start();
    let run = |line| dev.home.stdout_unchecked(&words(line));
    dev.home.expect_failure(&words("consume orders --from beginning --no-follow"), 1);
    for line in ["topic elect orders --unclean 0 --dry-run", "topic elect orders --unclean 0 --json --yes"] {
        assert_contains(
            &run(line),
            &["also on a standby", "an earlier value, or none", "twice", "not read from the archive"],
        );
    }
    block_until("the election is reported", || run("cluster status").contains("elected uncleanly"));
    assert_contains(
        &run("cluster status"),
        &["also on a standby", "an earlier value of a key", "retry twice"],
    );
}

#[test]
fn export_reads_the_segments_that_a_reset_has_set_aside() {
    let home = Home::new();
    let data = home.path().join("data");
    let dev = Dev::start_in(home, &["--data", path(&data)]);
    produce_values(&dev.home, &[]);
    let (home, _) = dev.stop();
    let dir = locate_third_value(&data).0.parent().expect("the log").to_owned();
    let partition = inspect(&OsDisk, &dir).expect("a log").partition.expect("a manifest");
    corrupt_third_value(&data);
    let (mut log, _) = Log::open(Arc::new(OsDisk), &dir, partition, LogOptions::default()).expect("a log");
    log.restart_at(Offset::ZERO);
    log.run_jobs(JobOptions { sync: true });
    log.close().expect("room");
    assert!(home.stdout_unchecked(&["log", "verify", path(&data)]).contains("set aside"));
    assert_eq!(
        home.stdout_unchecked(&["log", "export", path(&data), "orders", "--format", "%o %s\\n"]),
        INTACT_VALUES
    );
}
