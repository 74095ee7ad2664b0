//! A standby that fails over to a restore point, and the return of the failed broker.

use std::ops::Range;

use quire_client::{Position, Record};
use quire_test_support::block_until;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::site::{Site, assert_contains};
use crate::support::{numbered, path};

/// Commits one transaction for each number, with a record in both `debits` and `credits`.
pub fn transfer(site: &Site, numbers: Range<u32>) {
    Runtime::new().expect("a runtime").block_on(async {
        let client = site.connect().await;
        let mut producer = client.producer().transactional("bank").start().await.expect("it starts");
        for number in numbers {
            let transaction = producer.transaction().await.expect("it begins");
            for topic in ["debits", "credits"] {
                transaction.send(topic, Record::new("k", number.to_string())).await.expect("it is sent");
            }
            transaction.commit().await.expect("it commits");
        }
    });
}

/// Returns a stopped primary and its standby. Of the transfers 3 and 4, the standby has only the debits.
fn fail_with_one_topic_behind() -> (Site, Site) {
    let (mut primary, standby) = Site::pair();
    for topic in ["debits", "credits"] {
        primary.run(&format!("topic create {topic} --partitions 1"));
    }
    transfer(&primary, 0..3);
    standby.run("mirror start old --all");
    standby.run("mirror status --wait");
    block_until("the point is copied", || standby.run("consume debits") == numbered(0..3));
    assert_contains(&standby.run("mirror status"), &["a failover now would lose"]);

    primary.run("acl add anonymous read --topic credits --deny --yes");
    standby.await_output("mirror status credits", "lacks a permission");
    transfer(&primary, 3..5);
    primary.produce("t", 0..4);
    standby.await_status("debits", "/0/copied_to", 10);
    standby.await_status("t", "/0/copied_to", 4);
    primary.broker = None;
    (primary, standby)
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_producer_whose_transaction_was_open_at_the_failover_commits_after_the_failback() {
    let (mut primary, standby) = Site::pair();
    for topic in ["debits", "credits"] {
        primary.run(&format!("topic create {topic} --partitions 1"));
    }
    transfer(&primary, 0..1);
    standby.run("mirror start old --all");
    Runtime::new().expect("a runtime").block_on(async {
        let client = primary.connect().await;
        let mut producer = client.producer().transactional("bank").start().await.expect("it starts");
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("debits", Record::new("k", "open")).await.expect("it is sent");
        standby.await_status("debits", "/0/copied_to", 3);
        // Dropping the transaction would abort it.
        std::mem::forget(transaction);
    });
    primary.broker = None;
    standby.run("mirror promote --all --force --yes");

    standby.admit_mirrors();
    primary.configure(Some(&standby.kafka));
    primary.resume();
    primary.run("mirror return old --all --save lost --yes");
    primary.run("mirror promote --all");
    transfer(&primary, 1..2);
    block_until("the marker is written", || primary.run("consume debits") == numbered(0..2));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_failover_right_after_the_wait_has_the_offsets_of_an_idle_group() {
    let (mut primary, standby) = Site::pair();
    primary.produce("t", 0..5);
    primary.run("consume t --group idle --no-follow -n 3");
    standby.run("mirror start old --all");
    let status = standby.run("mirror status --wait");
    primary.broker = None;
    assert!(status.contains(" s old") && !status.contains("not copied"), "{status}");

    let (_, warnings) = standby.output("mirror promote --all --force --yes", 0);
    assert!(!warnings.contains("may not be copied yet"), "{warnings}");
    assert_eq!(standby.json("group describe idle", 0)[0]["partitions"][0]["committed"], 3);
}

#[test]
fn failover_keeps_transactions_whole_and_the_return_saves_the_lost_ones() {
    let (mut primary, mut standby) = fail_with_one_topic_behind();
    standby.broker = None;
    standby.resume();
    assert_eq!(standby.run("consume debits"), numbered(0..3), "committed readers stop at the point");
    let (report, warnings) = standby.output("mirror promote --all --force --yes", 0);
    assert_contains(&report, &["credits, debits went back to 20", "dropped 4 copied records"]);
    assert!(!warnings.contains("may be torn"), "{warnings}");
    assert!(!warnings.contains("compacted"), "{warnings}");
    // The restart has lost the time of the last round of offsets.
    assert_contains(&warnings, &["idle exactly-once jobs may start by auto.offset.reset"]);
    assert_eq!(standby.run("consume t"), numbered(0..4), "a topic without transactions keeps all");
    transfer(&standby, 7..8);
    let expected = numbered(0..3) + "7\n";
    for topic in ["debits", "credits"] {
        block_until("the marker is written", || standby.run(&format!("consume {topic}")) == expected);
    }

    standby.admit_mirrors();
    standby.run("topic create new --partitions 1");
    primary.configure(Some(&standby.kafka));
    primary.resume();
    assert_contains(&primary.output("mirror start old t", 1).1, &["quire mirror return"]);
    assert_contains(&primary.output("mirror return old --all --save lost", 1).1, &["--yes"]);
    let returned = primary.json("mirror return old --all --save lost --yes", 0);
    let facts =
        returned.iter().map(|it| json!([it["topic"], it["created"], it["saved_records"], it["kept_to"]]));
    assert_eq!(
        Value::from_iter(facts),
        json!([
            ["credits", false, 2, [6]],
            ["debits", false, 2, [6]],
            ["new", true, 0, []],
            ["t", false, 0, [4]]
        ])
    );
    crate::leaks::assert_all_private(&primary.home.path().join("lost"));
    let saved =
        std::fs::read_to_string(primary.home.path().join("lost/debits.ndjson")).expect("it was saved");
    let values = saved.lines().map(|line| serde_json::from_str::<Value>(line).expect(line)["value"].clone());
    assert_eq!(Vec::from_iter(values), ["3", "4"]);
    assert_contains(&primary.run("mirror return old --all --save lost --yes"), &["debits: already a mirror"]);
    primary.run("mirror promote --all");
    primary.run("mirror compare -c quire.toml");
    assert_eq!(primary.run("consume credits"), expected);
    primary.run("topic create wide --partitions 8");
    primary.run("produce wide --input ndjson --keep-partitions --file lost/debits.ndjson");
    assert_eq!(primary.run("consume wide --partition 0"), numbered(3..5));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_failover_drops_the_transactions_of_a_topic_that_has_no_mirror_yet() {
    let (mut primary, standby) = Site::pair();
    for topic in ["debits", "credits"] {
        primary.run(&format!("topic create {topic} --partitions 1"));
    }
    transfer(&primary, 0..3);
    primary.run("topic delete credits --yes");
    standby.run("mirror start old --all");
    standby.run("mirror status --wait");
    standby.await_output("consume debits", &numbered(0..3));

    // Without the topic's settings, no round can create its mirror.
    primary.run("acl add anonymous describe-configs --topic credits --deny --yes");
    primary.run("topic create credits --partitions 1");
    transfer(&primary, 3..5);
    standby.await_status("debits", "/0/copied_to", 10);
    standby.await_output("mirror status", "shares transactions with \"credits\"");
    primary.broker = None;

    let (_, warnings) = standby.output("mirror promote --all --force --yes", 0);
    assert_contains(&warnings, &["has created in its last minute may be missing"]);
    assert_eq!(standby.run("consume debits"), numbered(0..3));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_failover_waits_for_a_job_that_already_runs_on_the_standby() {
    let (mut primary, standby) = Site::pair();
    let runtime = Runtime::new().expect("a runtime");
    let join = async |site: &Site| {
        let job = site.connect().await.consumer().group("job").topics(["t"]).from(Position::Beginning);
        job.commit_manually().start().await.expect("it joins")
    };
    let process_one = async || {
        let (mut job, client) = (join(&primary).await, primary.connect().await);
        let mut producer = client.producer().transactional("job").start().await.expect("it starts");
        job.next().await.expect("it reads");
        let mut transaction = producer.transaction().await.expect("it begins");
        transaction.send("out", Record::new("k", "done")).await.expect("it is sent");
        transaction.commit_offsets(&mut job).await.expect("it is a member");
        transaction.commit().await.expect("it commits");
        job.leave().await.expect("it leaves");
    };
    primary.produce("t", 0..3);
    primary.run("topic create out --partitions 1");
    runtime.block_on(process_one());
    standby.run("mirror start old --all");
    standby.await_output("group describe job", "lag 2 records");
    block_until("the first point is copied", || standby.run("consume out") == "done\n");
    let early = runtime.block_on(join(&standby));
    runtime.block_on(process_one());
    block_until("the point is copied", || standby.run("consume out") == "done\ndone\n");
    primary.broker = None;
    let (_, error) = standby.output("mirror promote --all --force --yes --timeout 1s", 1);
    assert_contains(&error, &["stop the consumers of \"job\""]);
    runtime.block_on(early.leave()).expect("it leaves");
    standby.run("mirror promote --all --force --yes");
    assert_eq!(standby.json("group describe job", 0)[0]["partitions"][0]["committed"], 2);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn keep_all_keeps_the_records_after_the_point_and_says_what_may_be_torn() {
    let (_primary, standby) = fail_with_one_topic_behind();
    let (_, warnings) = standby.output("mirror promote --all --force --keep-all --yes", 0);
    assert_contains(&warnings, &["transactions may be torn"]);
    assert_eq!([standby.run("consume debits"), standby.run("consume credits")], [0..5, 0..3].map(numbered));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_forced_promotion_names_the_compacted_topics_that_are_behind() {
    let (primary, standby) = Site::pair();
    primary.run("topic create state --partitions 1 -c cleanup.policy=compact");
    primary.run("produce state value --key k");
    primary.run("acl add anonymous read --topic state --deny --yes");
    standby.run("mirror start old --all");
    let (_, plan) = standby.output("mirror promote --all --force", 1);
    assert_contains(&plan, &["warning: state: a compacted topic that is behind lacks a key"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_share_group_continues_at_its_start_offset_with_its_settings() {
    let (mut primary, standby) = Site::pair();
    primary.run("acl add anonymous describe-configs --all-groups");
    primary.produce("t", 0..10);
    primary.run("group config mailers --set share.delivery.count.limit=3");
    primary.run("group reset mailers --share --topic t --to 4");
    standby.run("mirror start old t");
    standby.await_output("group describe mailers", "delivery limit 3");
    primary.broker = None;
    standby.run("mirror promote t --force --yes");
    assert_contains(&standby.run("group describe mailers"), &["protocol share", "lag 6 records"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_topic_that_the_source_did_not_copy_from_here_cannot_return() {
    let (_source, site) = Site::pair();
    site.run("topic create t --partitions 1");
    site.produce("t", 0..3);
    let (report, error) = site.output("mirror return old t --save lost --yes", 1);
    assert_contains(&(report + &error), &["was not copied from this one"]);
    site.produce("t", 3..4);
    assert_eq!(site.run("consume t"), numbered(0..4));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_return_reports_the_lost_records_that_it_can_no_longer_save() {
    let (mut primary, standby) = Site::pair();
    primary.produce("t", 0..4);
    standby.run("mirror start old t");
    standby.await_status("t", "/0/copied_to", 4);
    primary.broker = None;
    standby.run("mirror promote t --force --yes");
    standby.admit_mirrors();
    primary.configure(Some(&standby.kafka));
    primary.resume();
    primary.produce("t", 4..7);
    primary.run("topic trim t --before end --yes");
    let (report, _) = primary.output("mirror return old t --save lost --yes", 1);
    assert_contains(&report, &["t: 3 offsets that old lacks could not be saved"]);
    assert!(!report.contains("no record was lost"), "{report}");
    standby.produce("t", 20..22);
    primary.await_output("consume t", &numbered(20..22));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_return_saves_only_the_aborted_records_of_a_transaction_that_alternates_with_other_batches() {
    let (mut primary, standby) = Site::pair();
    standby.run("mirror start old t");
    Runtime::new().expect("a runtime").block_on(async {
        let client = primary.connect().await;
        let plain = client.producer().build();
        let mut producer = client.producer().transactional("bank").start().await.expect("it starts");
        let transaction = producer.transaction().await.expect("it begins");
        for _ in 0..300 {
            transaction.send("t", Record::new("k", "lost")).await.expect("it is sent");
            plain.send("t", Record::new("k", "shared")).await.expect("it is sent");
        }
        standby.await_status("t", "/0/copied_to", 600);
        standby.run("mirror promote t --force --keep-all --yes");
        transaction.commit().await.expect("it commits");
    });
    standby.admit_mirrors();
    primary.broker = None;
    primary.configure(Some(&standby.kafka));
    primary.resume();
    assert_contains(&primary.run("mirror return old t --save lost --yes"), &["t: saved 300 records"]);
    let saved = std::fs::read_to_string(primary.home.path().join("lost/t.ndjson")).expect("it was saved");
    assert!(!saved.contains("shared"), "{saved}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_standby_lists_the_origin_of_a_letter_before_it_has_the_letter() {
    let (primary, standby) = Site::pair();
    primary.run("topic create dlq.g --partitions 1");
    standby.run("mirror start old dlq.g");
    let steps = [("a", "a", Some("a,own")), ("a,b", "a,b,own", None)];

    for (index, (at_source, expected, own)) in (0..).zip(steps) {
        // The brokers add an origin in this way before its first letter.
        primary.run(&format!("topic alter dlq.g --config dead.letter.origins={at_source}"));
        primary.produce("dlq.g", index..index + 1);
        standby.await_output("consume dlq.g", &numbered(0..index + 1));
        assert_eq!(standby.json("topic describe dlq.g", 0)[0]["config"]["dead.letter.origins"], expected);
        if let Some(own) = own {
            standby.run(&format!("topic alter dlq.g --config dead.letter.origins={own}"));
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_dead_letter_topic_that_is_made_in_advance_on_a_standby_is_guarded() {
    let (primary, standby) = Site::pair();
    primary.run("acl add anonymous describe-configs --all-groups");
    primary.produce("t", 0..1);
    primary.run("group reset mailers --share --topic t --to 0");
    standby.run("topic create dlq.mailers --partitions 1 --config errors.deadletterqueue.group.enable=true");
    standby.run("mirror start old t");
    standby.await_output("group config mailers", "dlq.mailers");
    assert_eq!(standby.json("group config mailers", 0), primary.json("group config mailers", 0));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_share_group_has_its_settings_as_soon_as_it_exists_on_the_standby() {
    let (primary, standby) = Site::pair();
    primary.run("acl add anonymous describe-configs --all-groups");
    primary.produce("t", 0..1);
    standby.run("mirror start old --all");
    for group in ["first", "second"] {
        primary.run(&format!("group reset {group} --share --topic t --to 0"));
        standby.await_output("group list", group);
        let settings = format!("group config {group}");
        assert_eq!(standby.json(&settings, 0), primary.json(&settings, 0));
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_share_group_loses_a_copied_setting_and_keeps_its_own() {
    let (primary, standby) = Site::pair();
    primary.run("acl add anonymous describe-configs --all-groups");
    standby.run("group config own --set share.record.lock.duration.ms=20000");
    for group in ["copied", "own"] {
        primary.run(&format!("group config {group} --set share.delivery.count.limit=3"));
        primary.run(&format!("group reset {group} --share --topic t --to 0"));
    }
    standby.run("mirror start old t");
    standby.await_output("group describe copied", "delivery limit 3");
    primary.run("group config copied --unset share.delivery.count.limit");
    standby.await_output("group describe copied", "delivery limit 5");
    standby.await_output("mirror status", "share.record.lock.duration.ms is set only here");
}

#[test]
fn a_planned_promotion_leaves_no_hidden_group_behind_unless_that_is_accepted() {
    let (primary, standby) = Site::pair();
    primary.produce("t", 0..3);
    primary.run("consume t --group job --no-follow");
    primary.run("acl add anonymous describe --group job --deny");
    standby.run("mirror start old t");

    assert_contains(&standby.output("mirror promote t --yes", 1).1, &["hides groups", "--accept-loss"]);
    standby.output("produce t early", 1);
    assert_contains(&standby.output("mirror promote t --accept-loss", 0).1, &["hides groups"]);
    standby.run("produce t new");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn hidden_groups_missing_topics_and_other_settings_reach_the_status_and_the_forced_plan() {
    let (mut primary, standby) = Site::pair();
    primary.produce("t", 0..3);
    primary.run("consume t --group job --no-follow");
    primary.run("acl add anonymous describe --group job --deny --yes");
    standby.run("mirror start old --all --no-follow");
    standby.run("topic alter t --config retention.bytes=1GiB");
    primary.run("topic create late --partitions 1");
    for finding in ["lacks groups", "lacks topics", "has other settings"] {
        standby.await_output("cluster status", finding);
    }

    primary.broker = None;
    let warnings = ["hides groups", "\"late\", which is not mirrored", "retention.bytes is -1 at the source"];
    assert_contains(&standby.run("mirror status"), &warnings);
    assert_contains(&standby.output("mirror promote --all --force --yes", 0).1, &warnings);
}

/// The archive has the lost transfers, in one object with the shared ones. Of `t` it has only lost records, so `t` is copied whole.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn an_archived_topic_returns_and_both_histories_can_be_restored() {
    let (mut primary, standby) = fail_with_one_topic_behind();
    standby.run("mirror promote --all --force --yes");
    standby.admit_mirrors();
    let bucket = primary.home.path().join("bucket");
    std::fs::create_dir(&bucket).expect("the home is writable");
    let bucket = path(&bucket);
    let source = format!("[mirror.sources.old]\nbootstrap = ['{}']\ntls = false\n", standby.kafka);
    primary.home.file("quire.toml", format!("{source}[archive]\nurl = '{bucket}'\n"));
    primary.resume();
    primary.run("archive enable --yes");
    primary.produce("t", 4..9);
    primary.run("topic trim t --before 6 --yes");
    for topic in ["debits", "credits", "t"] {
        primary.run(&format!("topic alter {topic} --config remote.storage.enable=true"));
    }
    primary.run("archive checkpoint");
    let restore = |site: &Site, topic: &str, copy: &str| {
        site.run(&format!("archive verify {bucket}"));
        site.run(&format!("archive restore {bucket} --topic {topic} --as {copy}"));
        site.run(&format!("consume {copy}"))
    };

    let (report, _) = primary.output("mirror return old --all --save lost --yes", 1);
    assert_contains(&report, &["debits: saved 2 records", "t: 2 offsets that old lacks could not be saved"]);
    let restored = restore(&primary, "debits", "between");
    assert!([0..5, 0..3].map(numbered).contains(&restored), "{restored}");
    primary.broker = None;
    primary.resume();

    transfer(&standby, 7..8);
    standby.produce("t", 20..21);
    primary.run("mirror promote --all");
    primary.run("archive checkpoint");
    assert_eq!(primary.run("consume debits"), numbered(0..3) + "7\n");
    assert_eq!(restore(&primary, "debits", "after"), numbered(0..3) + "7\n");
    assert_eq!(restore(&primary, "t", "plain"), numbered(0..4) + "20\n");
}
