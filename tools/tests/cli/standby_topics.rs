//! A standby's topics while its source creates, deletes and undeletes them, in both directions of a failover.

use quire_client::mirror::TopicSelection;
use quire_test_support::block_until;

use crate::site::{Site, assert_contains};

/// Returns a primary with these topics besides `t`, and its standby. Each is the other's source.
fn start_pair(topics: &[&str], flags: &str) -> (Site, Site) {
    let (primary, standby) = Site::pair();
    standby.admit_mirrors();
    for topic in topics {
        create(&primary, topic, "old");
    }
    standby.run(&format!("mirror start old {flags}"));
    standby.run("mirror status --wait");
    primary.configure(Some(&standby.kafka));
    (primary, standby)
}

fn create(site: &Site, topic: &str, value: &str) {
    site.run(&format!("topic create {topic} --partitions 1"));
    site.run(&format!("produce {topic} {value}"));
}

fn has_topic(site: &Site, topic: &str) -> bool {
    site.run("topic list").split_whitespace().any(|word| word == topic)
}

fn fail_over(primary: &mut Site, standby: &Site) {
    let (_, notes) = standby.output("mirror promote --all", 0);
    assert_contains(&notes, &["paused producers, consumers without a group and hidden groups"]);
    primary.broker = None;
    primary.resume();
}

#[test]
fn a_prefix_includes_later_topics_unless_that_is_turned_off() {
    let (primary, standby) = Site::pair();
    assert_contains(&standby.output("mirror start old --prefix typo", 1).1, &["has no topic"]);
    create(&primary, "fixed", "old");
    standby.run("mirror start old --prefix f --no-follow");
    standby.run("mirror start old --prefix t");

    create(&primary, "fresh", "new");
    create(&primary, "tips", "new");
    standby.await_output("consume tips", "new");
    assert!(has_topic(&standby, "fixed") && !has_topic(&standby, "fresh"));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_standby_follows_replacements_and_undeletions_but_no_lost_permission() {
    let (primary, standby) = start_pair(&["replaced", "hidden", "guarded"], "--all");
    primary.run("topic alter guarded --config deletion.protection.enable=true");
    primary.run("acl add anonymous describe --topic hidden --deny --yes");
    primary.run("topic delete replaced --yes");
    create(&primary, "replaced", "new");
    standby.await_output("consume replaced", "new");
    assert_eq!(standby.run("consume hidden"), "old\n");

    primary.run("acl remove anonymous describe --topic hidden --deny --yes");
    primary.run("topic undelete replaced --set-aside");
    primary.run("produce replaced again");
    standby.await_output("consume replaced", "old\nagain\n");

    primary.run("topic alter guarded --config deletion.protection.enable=false");
    primary.run("topic delete guarded --yes");
    create(&primary, "last", "new");
    standby.run("mirror promote --all");
    standby.run("produce last here");
    assert_eq!(standby.run("consume last"), "new\nhere\n");
    assert!(!has_topic(&standby, "guarded"));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn hidden_topics_reach_the_start_the_status_and_both_promotions() {
    let (primary, standby) = Site::pair();
    create(&primary, "secret", "old");
    primary.run("acl add anonymous describe --topic secret --deny --yes");
    assert!(!standby.run("mirror start old --prefix t").contains("hide"));

    let warning = "\"old\" hides selected topics";
    assert_contains(&standby.run("mirror start old --all"), &[warning]);
    standby.await_output("cluster status", "lacks hidden topics");
    assert_contains(&standby.run("mirror status"), &[warning]);
    assert_contains(&standby.output("mirror promote --all --force", 1).1, &[warning]);
    assert_contains(&standby.output("mirror promote --all", 1).1, &[warning, "--accept-loss"]);
    assert_contains(&standby.output("mirror promote --all --accept-loss", 0).1, &[warning]);

    create(&primary, "sales", "old");
    primary.run("acl remove anonymous consume --yes");
    primary.run("acl add anonymous consume --topic sales");
    primary.run("acl add anonymous describe-configs --topic sales");
    assert_contains(&standby.run("mirror start old --prefix s"), &["may hide selected topics"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_purge_names_the_standby_which_can_still_undelete_the_topic() {
    let (primary, mut standby) = start_pair(&["customers"], "--all");
    standby.broker = None;
    let (_, notes) = primary.output("topic trim customers --before end --dry-run", 0);
    assert_contains(&notes, &["warning: cluster ", "has mirrored customers"]);
    let (report, notes) = primary.output("topic delete customers t --purge --yes", 0);
    assert_contains(&(report + &notes), &["the standby cluster", "quire topic delete customers --purge"]);
    standby.resume();
    block_until("both are deleted", || !has_topic(&standby, "customers") && !has_topic(&standby, "t"));

    // The selection has outlived its mirrors, and leaves an operator's undeletion alone.
    standby.run("topic undelete customers");
    create(&primary, "later", "new");
    standby.await_output("consume later", "new");
    standby.run("mirror promote customers --force --yes");
    assert_eq!(standby.run("consume customers"), "old\n");

    standby.run("mirror start old --all --no-follow");
    create(&primary, "ignored", "new");
    standby
        .await_output("mirror status", "quire mirror start old ignored --profile broker/client-profile.toml");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_return_takes_the_selection_over() {
    let (mut primary, standby) = start_pair(&["replaced", "deleted"], "--all");
    fail_over(&mut primary, &standby);
    standby.run("topic delete replaced deleted --yes");
    create(&standby, "replaced", "new");
    create(&primary, "uncopied", "old");
    let (lines, notes) = primary.output("mirror return old --all --save lost --yes --json", 0);
    assert_eq!(lines.matches("\"deleted\":true").count(), 2, "{lines}");
    assert_contains(&notes, &["deleted: deleted, as at old", "uncopied: old does not list it"]);
    assert_eq!(notes.matches("does not list it").count(), 1, "{notes}");

    create(&standby, "invoices", "new");
    primary.await_output("consume invoices", "new");
    primary.run("mirror promote --all");
    assert_eq!(primary.run("consume replaced"), "new\n");
    assert!(!has_topic(&primary, "deleted"));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_purged_topic_and_a_deleted_group_stay_deleted_after_the_failback() {
    let (mut primary, standby) = start_pair(&["orders", "customers"], "--all");
    for group in ["search", "billing"] {
        primary.run(&format!("consume orders --group {group} -n 1"));
    }
    for site in [&primary, &standby] {
        site.run("acl add anonymous describe-configs --all-groups");
    }
    primary.run("group reset workers --share --topic orders --to beginning");
    primary.run("consume orders --share-group workers -n 1");
    fail_over(&mut primary, &standby);
    standby.run("topic delete customers --purge --yes");
    standby.run("group delete search --yes");
    standby.run("group delete workers --yes");

    assert_contains(
        &primary.output("mirror return old --all --save lost --yes", 0).1,
        &["customers: deleted, as at old"],
    );
    assert!(!has_topic(&primary, "customers"));
    block_until("the groups are deleted", || {
        let groups = primary.run("group list");
        !groups.contains("search") && !groups.contains("workers")
    });
    primary.run("mirror promote --all");
    assert_eq!(primary.run("consume orders --group search -n 1"), "old\n");
    assert_contains(&primary.run("group list"), &["billing"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_purge_of_a_trial_promotion_does_not_delete_the_topic_at_a_return() {
    let (mut primary, standby) = start_pair(&["orders"], "--all");
    standby.run("mirror promote orders --force --yes");
    standby.run("topic delete orders --purge --yes");
    fail_over(&mut primary, &standby);
    primary.run("mirror return old --all --save lost --yes");
    assert_eq!(primary.run("consume orders"), "old\n");
}

/// A repeated return overlapped the request of the interrupted one, and failed on a topic that the latter
/// had just deleted (seed 18876089 of `tests/faults/run operating`).
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn overlapping_returns_delete_each_topic_once() {
    let (mut primary, standby) = start_pair(&["a", "b", "c", "replaced"], "--all");
    fail_over(&mut primary, &standby);
    standby.run("topic delete a b c replaced --yes");
    create(&standby, "replaced", "new");

    tokio::runtime::Runtime::new().expect("it starts").block_on(async {
        let clients = [primary.connect().await, primary.connect().await];
        let first = clients[0].admin();
        let second = clients[1].admin();
        let all = TopicSelection::All;
        let (interrupted, repeated) =
            tokio::join!(first.begin_return("old", &all), second.begin_return("old", &all));
        interrupted.expect("the return begins");
        repeated.expect("the return can be repeated");
    });

    primary.run("mirror return old --all --save lost --yes");
    primary.await_output("consume replaced", "new");
    assert_eq!(primary.json("topic list --deleted", 0).len(), 4);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_topic_that_the_standby_has_trimmed_returns_without_a_halt() {
    let (mut primary, standby) = start_pair(&["orders"], "--all --no-follow");
    fail_over(&mut primary, &standby);
    primary.run("produce orders lost");
    standby.produce("orders", 1..5);
    standby.run("topic trim orders --before 3 --yes");

    assert_contains(&primary.run("mirror return old --all --save lost --yes"), &["orders: saved 1 record"]);
    primary.run("mirror status --wait");
    primary.run("mirror promote --all");
    assert_eq!(primary.run("consume orders"), "3\n4\n");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_failback_refuses_to_leave_topics_behind_or_stale() {
    let (mut primary, standby) = start_pair(&["guarded", "purged", "replaced"], "--all --no-follow");
    fail_over(&mut primary, &standby);
    primary.run("topic alter guarded --config deletion.protection.enable=true");
    standby.run("topic delete replaced purged --purge --yes");
    create(&standby, "replaced", "new");
    primary.output("mirror return old --all --save lost --yes", 1);
    create(&standby, "invoices", "new");
    let (_, error) = primary.output("mirror promote --all", 1);
    assert_contains(&error, &["\"guarded\" is stale", "invoices, purged, replaced"]);
    primary.await_output("mirror status", "quire mirror start old invoices");

    primary.run("topic alter guarded --config deletion.protection.enable=false");
    primary.run("topic delete replaced purged --yes");
    primary.run("mirror return old --all --save lost --yes");
    primary.run("mirror promote --all");
    assert_eq!(primary.run("consume invoices"), "new\n");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn the_purge_of_a_returned_topic_does_not_advise_erasing_its_source() {
    let (mut primary, standby) = start_pair(&["orders"], "--all --no-follow");
    fail_over(&mut primary, &standby);
    primary.run("mirror return old --all --save lost --yes");

    let (report, notes) = primary.output("topic delete orders --purge --yes", 0);
    let text = report + &notes;
    assert!(text.contains("was mirrored from") && !text.contains("the standby cluster"), "{text}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_purge_names_the_standbys_user_only_to_administrators() {
    let (primary, _standby) = start_pair(&["orders"], "--all --no-follow");
    primary.run("user create ann --may manage:orders --out ann.toml");
    for (arguments, is_named) in [("orders --profile ./ann.toml", false), ("t", true)] {
        let (report, notes) = primary.output(&format!("topic delete {arguments} --purge --yes"), 0);
        let text = report + &notes;
        assert_contains(&text, &["the standby cluster"]);
        assert_eq!(text.contains("anonymous at"), is_named, "{text}");
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_promoted_topic_stays_deleted_while_others_are_followed() {
    let (primary, standby) = start_pair(&["moved"], "--all");
    standby.run("mirror promote moved");
    standby.run("topic delete moved --yes");

    create(&primary, "later", "new");
    standby.await_output("consume later", "new");
    assert!(!has_topic(&standby, "moved"));

    standby.run("topic delete moved --purge --yes");
    create(&primary, "next", "new");
    standby.await_output("consume next", "new");
    assert!(!has_topic(&standby, "moved"));

    // An operator's new mirror is followed like any other.
    standby.run("mirror start old moved");
    standby.run("topic delete moved --purge --yes");
    standby.await_output("consume moved", "old");
}
