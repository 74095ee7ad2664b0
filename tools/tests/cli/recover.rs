//! `quire cluster recover`: two of three machines are permanently lost.

use quire_test_support::block_until;

use crate::support::{Home, numbered, path, text};
use crate::three::ThreeBrokers;

#[test]
#[ignore = "slow"]
fn cluster_recovers_from_one_surviving_broker() {
    let mut three = ThreeBrokers::start();
    let home = &three.home;
    home.stdout(&["topic", "create", "orders", "--partitions", "4", "--replicas", "3"]);
    home.stdout(&["topic", "create", "thin", "--partitions", "6", "--replicas", "1"]);
    home.run_with_stdin(&["produce", "orders"], numbered(0..2_000));
    home.run_with_stdin(&["produce", "thin"], numbered(0..600));
    let read = home.stdout(&["consume", "orders", "--group", "billing", "-n", "500"]);
    assert_eq!(read.lines().count(), 500);
    home.stdout(&["acl", "add", "billing-service", "consume", "--prefix", "orders"]);
    let partitions_of_thin = home.stdout(&["consume", "thin", "--no-follow", "--format", "%p "]);
    block_until("all of them vote", || home.status(&[])["voters"] == serde_json::json!([1, 2, 3]));
    let cluster = home.status(&[])["cluster_id"].clone();
    let consumed = home.consume_by_partition("orders", 4);

    // Recovery is rejected while other brokers respond or the directory is in use.
    three.kill(3);
    let (home, dir) = (&three.home, three.data(3));
    let recover = ["cluster", "recover", path(&dir)];
    let lost = home.expect_failure(&[&recover[..], &["--yes"]].concat(), 1);
    assert!(lost.contains("answers at") && lost.contains("the cluster is not lost"), "{lost}");
    let used = home.expect_failure(&["cluster", "recover", path(&three.data(1)), "--yes"], 1);
    assert!(used.contains("a broker runs in"), "{used}");
    three.kill(2);
    let output = three.home.quire(&["cluster", "status"]).assert().code(1).get_output().stdout.clone();
    assert!(text(&output).starts_with("no quorum: 1 of 3 controllers answers, "), "{}", text(&output));
    three.kill(1);
    let home = &three.home;
    let exported = home.stdout(&["log", "export", path(&dir), "orders"]);
    assert!(exported == consumed, "a broker's files hold what the cluster served");
    let incomplete = home.output(&["log", "export", path(&dir), "thin"], 1).1;
    assert!(incomplete.contains("no replica in this directory"), "{incomplete}");

    let (page, why) = home.output(&recover, 1);
    assert!(why.contains("nothing changed") && why.contains("--yes"), "{why}");
    assert!(
        page.contains("removed for good: broker 1 at ") && page.contains("its metadata changed last"),
        "{page}"
    );
    assert!(page.contains("orders min.insync.replicas 2 becomes 1"), "{page}");
    assert!(page.contains("! thin partition"), "{page}");
    let report = home.json(&[&recover[..], &["--yes", "--json"]].concat()).remove(0);
    assert_eq!((&report["cluster_id"], &report["broker"]), (&cluster, &3.into()));
    let of = |name: &str| {
        report["topics"].as_array().expect("a list").iter().find(|t| t["topic"] == name).cloned()
    };
    let thin = of("thin").expect("it is named");
    let lost: Vec<_> =
        thin["lost"].as_array().expect("a list").iter().map(|index| index.to_string()).collect();
    let kept = partitions_of_thin.split_whitespace().filter(|index| !lost.iter().any(|l| l == index)).count();
    assert_eq!(of("orders").expect("it is named")["lost"].as_array().map(Vec::len), Some(0));
    assert!(home.expect_failure(&[&recover[..], &["--yes"]].concat(), 1).contains("nothing to recover"));

    three.restart(3);
    let home = &three.home;
    home.stdout(&["cluster", "profile", "--data", path(&dir)]);
    block_until("it leads everything", || {
        let status: Option<serde_json::Value> =
            serde_json::from_str(&home.stdout_unchecked(&["cluster", "status", "--json"])).ok();
        status.is_some_and(|status| {
            status["offline"] == 0 && status["brokers"].as_array().map(Vec::len) == Some(1)
        })
    });
    let status = home.status(&[]);
    assert_eq!((&status["cluster_id"], &status["voters"]), (&cluster, &serde_json::json!([3])));
    let all = |topic: &str| home.stdout(&["consume", topic, "--no-follow"]).lines().count();
    assert_eq!(all("orders"), 2_000);
    assert_eq!(all("thin"), kept, "partitions {lost:?} are lost, and nothing else");
    assert!(home.stdout(&["acl", "list"]).contains("billing-service"));
    home.run_with_stdin(&["produce", "orders"], numbered(0..100));
    home.run_with_stdin(&["produce", "thin"], numbered(0..100));
    let rest = home.stdout(&["consume", "orders", "--group", "billing", "-n", "1600"]);
    assert_eq!(rest.lines().count(), 1_600, "the group goes on where it was");

    // The lost brokers would form a quorum of the old cluster, so both are rejected. A new broker joins.
    for why in three.restart_expecting_failure([1, 2]) {
        assert!(why.contains("join with a new data directory and a new token"), "{why}");
    }
    three.add_broker(3);
    let home = &three.home;
    block_until("the new broker has it too", || {
        home.json(&["topic", "describe", "orders", "--json"])[0]["partitions"][0]["in_sync_replicas"]
            .as_array()
            .is_some_and(|in_sync| in_sync.len() == 2)
    });
    home.run_with_stdin(&["produce", "orders"], numbered(0..100));
}

#[test]
fn recover_rejects_empty_and_standalone_directories() {
    let (home, data) = (Home::new(), Home::new());
    let nothing = home.expect_failure(&["cluster", "recover", path(data.path()), "--yes"], 1);
    assert!(nothing.contains("holds no broker"), "{nothing}");
    assert_eq!(std::fs::read_dir(data.path()).expect("it is there").count(), 0, "it is left as it was");
    let dev = crate::support::Dev::start_in(home, &["--data", path(data.path())]);
    let (home, _) = dev.stop();
    let alone = home.expect_failure(&["cluster", "recover", path(data.path()), "--yes"], 1);
    assert!(alone.contains("the only broker of its cluster"), "{alone}");
}
