//! `quire dev --brokers`: a cluster in one process.

use quire_node::kafka_probe::KafkaProbe;
use quire_test_support::block_until;
use serde_json::Value;

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, Home, dev_args, path};

fn brokers(dev: &Dev) -> &[Value] {
    dev.ready["brokers"].as_array().expect("it lists its brokers")
}

fn count_records(home: &Home) -> usize {
    home.stdout(&["consume", "orders", "--from", "beginning", "--until", "end"]).lines().count()
}

/// Checks without waiting that native and Kafka clients see three healthy brokers.
fn assert_three_are_ready(dev: &Dev) {
    let kafka = brokers(dev).iter().map(|broker| broker["kafka"].as_str().expect("an address"));
    let kafka: Vec<_> = kafka.collect();
    assert_eq!(kafka.len(), 3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for address in &kafka {
        let view = runtime.block_on(KafkaProbe::default().look(&address.parse().expect("an address")));
        let mut listed = view.expect("it answers").brokers;
        listed.sort_by_key(|(id, _)| *id);
        assert_eq!(listed.iter().map(|(_, at)| at.to_string()).collect::<Vec<_>>(), kafka);
    }
    let status = dev.home.status(&[]);
    assert_eq!(status["voters"].as_array().map(Vec::len), Some(3), "{status}");
    assert_eq!((&status["offline"], &status["under_replicated"]), (&0.into(), &0.into()), "{status}");
    let profile = std::fs::read_to_string(dev.ready["profile"].as_str().expect("a path")).expect("a profile");
    for broker in brokers(dev) {
        let address = broker["address"].as_str().expect("an address");
        assert!(profile.contains(address.trim_start_matches("quire://")), "the profile lacks {address}");
    }
}

#[test]
fn ephemeral_cluster_starts_ready_and_leaves_no_data() {
    let dev = Dev::start_in(Home::new(), &["--ephemeral", "--brokers", "3"]);
    assert_three_are_ready(&dev);
    dev.home.stdout(&["topic", "create", "orders", "--replicas", "3"]);
    dev.home.run_with_stdin(&["produce", "orders"], "a\nb\n");
    let data = std::path::PathBuf::from(dev.ready["data"].as_str().expect("a path"));
    let (_home, last) = dev.stop();
    assert!(last.contains("synced, clean") && !last.contains("handed over"), "{last}");
    assert!(!data.exists());
}

#[test]
fn topics_without_a_chosen_replica_count_grow_with_the_cluster() {
    let dev = Dev::start_in(Home::new(), &[]);
    dev.home.stdout(&["topic", "create", "created"]);
    dev.home.run_with_stdin(&["produce", "created"], "a\nb\n");
    let file =
        dev.home.file("cluster.toml", "topics = [{ name = 'applied' }, { name = 'chosen', replicas = 1 }]");
    dev.home.stdout(&["apply", path(&file)]);

    let dev = Dev::start_in(dev.stop().0, &["--brokers", "3"]);
    assert_three_are_ready(&dev);
    for (topic, counts) in [
        ("created", "3 replicas   min.insync.replicas 2"),
        ("applied", "3 replicas   min.insync.replicas 2"),
        ("chosen", "1 replica "),
    ] {
        block_until(counts, || dev.home.stdout(&["topic", "describe", topic]).contains(counts));
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_broker_grows_into_a_cluster_that_restarts_on_its_data_and_does_not_shrink() {
    let dev = Dev::start_in(Home::new(), &[]);
    dev.home.stdout(&["topic", "create", "orders", "--partitions", "3", "--replicas", "1"]);
    dev.home.run_with_stdin(&["produce", "orders"], "a\nb\n");

    let dev = Dev::start_in(dev.stop().0, &["--brokers", "3"]);
    assert_three_are_ready(&dev);
    let status = dev.home.stdout(&["cluster", "status"]);
    assert!(status.contains("uneven: broker 1 leads 3 partitions and broker 2 leads 0;"), "{status}");
    assert!(status.lines().next().is_some_and(|verdict| verdict.ends_with("leaders are uneven")), "{status}");
    let browser = Browser::sign_in(&dev);
    let _sampling = browser.send("GET", "/cluster/events", "");
    block_until("the console reports it", || {
        read_all(browser.send("GET", "/cluster", "")).contains("uneven: broker 1 leads 3")
    });
    dev.home.stdout(&["topic", "alter", "orders", "--replicas", "3"]);
    let status = dev.home.status(&[]);
    assert_eq!([0, 1, 2].map(|at| status["brokers"][at]["leads"].clone()), [1, 1, 1], "{status}");
    assert!(status["leader_imbalance"].is_null(), "{status}");
    dev.home.run_with_stdin(&["produce", "orders"], "c\n");
    dev.create_topic("spread", "3");
    let (home, _) = dev.stop();

    let refusal = home.expect_failure(&["dev", "--brokers", "1", "--no-kafka"], 2);
    assert!(refusal.contains("holds a cluster of 3 brokers") && refusal.contains("--brokers 3"), "{refusal}");

    // Every start uses new ports.
    let dev = Dev::start_in(home, &[]);
    assert_three_are_ready(&dev);
    assert_eq!(count_records(&dev.home), 3);
    assert_eq!(dev.home.status(&[])["not_on_preferred_leader"], 0);

    let Dev { home, broker: killed, .. } = dev;
    drop(killed);
    let dev = Dev::start_in(home, &["--brokers", "3"]);
    assert_three_are_ready(&dev);
    dev.home.run_with_stdin(&["produce", "orders"], "d\n");
    assert_eq!(count_records(&dev.home), 4);
    dev.stop();
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_directory_of_a_removed_broker_is_named_and_can_be_deleted() {
    let dev = Dev::start_in(Home::new(), &["--brokers", "3"]);
    let removed = brokers(&dev)[2]["data"].as_str().expect("a path").to_owned();
    dev.home.stdout(&["cluster", "rebalance", "--without", "3", "--execute"]);
    dev.home.stdout(&["cluster", "remove", "3"]);
    let (home, _) = dev.stop();
    let refusal =
        home.expect_failure(&["dev", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--no-kafka"], 1);
    assert!(refusal.contains("broker-3: ") && refusal.contains("move its subdirectory away"), "{refusal}");
    let elsewhere = home.path().join("elsewhere");
    std::fs::create_dir(&elsewhere).expect("it is writable");
    std::os::unix::fs::symlink(&removed, elsewhere.join("broker-2")).expect("it is writable");
    let refusal = home.expect_failure(&dev_args(&elsewhere), 2);
    assert!(refusal.contains("another cluster"), "{refusal}");
    std::fs::remove_dir_all(removed).expect("it is there");
    assert_eq!(brokers(&Dev::start_in(home, &[])).len(), 2);
}
