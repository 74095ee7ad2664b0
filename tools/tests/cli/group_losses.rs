//! A group's losses, in every command that shows them.

use quire_test_support::block_until;
use serde_json::{Value, json};

use crate::support::{Dev, Home, numbered, words};

/// Returns the cause and the offsets of each loss.
fn losses(home: &Home, group: &str) -> Vec<Value> {
    let described = home.json(&["group", "describe", group, "--json"]).remove(0);
    let losses = described["losses"].as_array().expect("it is a list");
    losses.iter().map(|loss| json!([loss["cause"], loss["from"], loss["to"]])).collect()
}

#[test]
fn a_loss_is_shown_until_it_is_dismissed() {
    let dev = Dev::start_in(Home::new(), &[]);
    dev.create_topic("orders", "1");
    dev.home.run_with_stdin(&["produce", "orders"], numbered(0..10).as_str());
    for reader in ["--group billing", "--share-group mailers", "--group retired"] {
        dev.home.stdout(&words(&format!("consume orders {reader} -n 1")));
    }
    // A share partition that is still loaded would store its loss at the trim.
    let dev = Dev::start_in(dev.stop().0, &[]);
    dev.home.wait_for_coordinators("group");
    dev.home.stdout(&words("topic trim orders --before 8 --yes"));
    dev.home.stdout(&words("cluster status"));

    for reader in ["--group billing", "--share-group mailers"] {
        let (records, notes) = dev.home.output(&words(&format!("consume orders {reader} -n 2")), 1);
        assert_eq!(records.lines().count(), 2);
        assert!(notes.contains("the group skipped 7 records (offsets 1 to 7)"), "{notes}");
    }

    let dev = Dev::start_in(dev.stop().0, &[]);
    let home = &dev.home;
    home.wait_for_coordinators("group");
    assert_eq!(losses(home, "retired"), [] as [Value; 0], "a group that does not return raises nothing");
    for group in ["billing", "mailers"] {
        assert_eq!(losses(home, group), [json!(["deleted", 1, 8])]);
        let explained = home.stdout(&["group", "explain", group]);
        assert!(
            explained.contains("skipped 7 records") && !explained.contains("processed all"),
            "{explained}"
        );
        let (status, _) = home.output(&words("cluster status"), 1);
        assert!(status.contains(&format!("quire group dismiss {group}")), "{status}");
        let listed = home.stdout(&words("group list"));
        assert!(listed.contains(&format!("group {group} has lost records")), "{listed}");
    }

    let refusal = home.expect_failure(&words("group delete billing"), 1);
    assert!(refusal.contains("has lost records"), "{refusal}");
    let refusal = home.expect_failure(&words("group reset retired --to beginning"), 1);
    assert!(refusal.contains("7 unread records that retention or a trim has deleted"), "{refusal}");

    home.stdout(&words("group dismiss billing"));
    home.stdout(&words("group dismiss billing"));
    home.output(&words("cluster status"), 1);
    home.stdout(&words("cluster dismiss --all"));
    home.stdout(&words("cluster status"));
    assert!(losses(home, "billing").is_empty() && losses(home, "mailers").is_empty());
}

#[test]
fn removed_tombstones_are_a_loss_only_for_a_group_that_was_reading() {
    let dev = Dev::start();
    let home = &dev.home;
    let settings =
        "-c cleanup.policy=compact -c delete.retention.ms=1 -c segment.ms=1s -c min.cleanable.dirty.ratio=0";
    home.stdout(&words(&format!("topic create users --partitions 1 {settings}")));
    home.run_with_stdin(&words("produce users -k ="), "ann=active\nbob=active\ncy=active\n");
    home.stdout(&words("consume users --group cache --no-follow"));
    home.run_with_stdin(&words("produce users --input ndjson"), "{\"key\":\"ann\",\"value\":null}\n");
    block_until("compaction removes the tombstone", || {
        home.stdout(&words("produce users tick --key clock"));
        !home.stdout(&words("consume users --no-follow --json")).contains("\"value\":null")
    });

    let (_, notes) = home.output(&words("consume users --group cache --no-follow"), 1);
    assert!(notes.contains("compaction removed tombstones"), "{notes}");
    assert_eq!(losses(home, "cache"), [json!(["tombstones", 3, 4])]);

    // A new group stops before the removed tombstone, and a reset moves a group there.
    home.stdout(&words("consume users --group new -n 1"));
    home.stdout(&words("group reset moved --topic users --to 2"));
    for group in ["new", "moved"] {
        home.stdout(&["consume", "users", "--no-follow", "--group", group]);
        assert!(losses(home, group).is_empty());
    }
}
