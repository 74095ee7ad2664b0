//! `quire transaction`, and permissions on transactional ids.

use std::fs;

use quire_client::{Client, Profile, Record};
use quire_test_support::{block_until, copy_all};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::dev_console::{Browser, assert_responds, read_all};
use crate::support::{Dev, Home, TRANSACTION_TIMEOUT, path, words};

/// Writes a record to `accounts` in a transaction, and ends like a killed program.
fn leave_open(profile: &str, id: &str) -> Result<(), quire_client::Error> {
    Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect_with(Profile::load_name_or_file(profile)?).await?;
        let mut producer = client.producer().transactional(id).timeout(TRANSACTION_TIMEOUT).start().await?;
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("accounts", Record::from_value("open")).await?;
        std::mem::forget(transaction);
        Ok(())
    })
}

fn admin_profile(dev: &Dev) -> &str {
    dev.ready["profile"].as_str().expect("text")
}

fn partition_abort_form(producer_id: &serde_json::Value, first_offset: u64) -> String {
    format!("topic=accounts&partition=0&producer_id={producer_id}&first_offset={first_offset}&force=false")
}

#[test]
fn an_operator_finds_and_aborts_the_transaction_that_delays_readers() {
    let dev = Dev::with_partitions("accounts", "1");
    let (home, run) = (&dev.home, |line: &str| dev.home.stdout(&words(line)));
    assert_eq!(run("transaction list"), "");
    leave_open(admin_profile(&dev), "bank-1").expect("acknowledged");
    run("produce accounts later");
    assert_eq!(run("consume accounts --no-follow"), "");

    home.wait_for_coordinators("transaction");
    assert!(run("transaction list --state ongoing").contains("bank-1"));
    assert_eq!(run("transaction list --state empty") + &run("transaction list --older-than 1h"), "");
    let text = run("transaction describe bank-1");
    assert!(
        text.starts_with("bank-1   ongoing   open for ")
            && text.ends_with(" topic accounts   partitions 0\n"),
        "{text}"
    );
    let described = &home.json(&words("transaction describe bank-1 --json"))[0];
    assert_eq!(described["partitions"], json!([{"topic": "accounts", "partition": 0}]));
    let open = &home.json(&words("transaction list --topic accounts --json"))[0];
    assert_eq!((&open["transactional_id"], &open["hanging"]), (&json!("bank-1"), &json!(false)));

    let in_partition = format!(
        "transaction abort --topic accounts --partition 0 --force --producer-id {}",
        open["producer_id"]
    );
    let refused = home.expect_failure(&words(&in_partition), 1);
    let advice = format!("transaction abort bank-1 --started-at {}", described["started_at"]);
    assert!(refused.contains(&format!("quire {advice}")), "{refused}");
    let earlier = home.expect_failure(&words("transaction abort bank-1 --started-at 1"), 1);
    assert!(earlier.contains("nothing aborted"), "{earlier}");
    let (browser, form) = (Browser::sign_in(&dev), partition_abort_form(&open["producer_id"], 0));
    assert_responds(browser.confirm("abort-hanging-transaction", &form), "does not hang");
    assert_responds(browser.confirm("abort-transaction", "id=bank-1&started_at=1"), "nothing was aborted");
    let unknown = home.expect_failure(&words("transaction describe bank-1 bank-2"), 1);
    assert!(unknown.contains("\"bank-2\"") && unknown.contains("quire transaction list"), "{unknown}");
    let beyond =
        home.expect_failure(&words("transaction abort --topic accounts --partition 9 --producer-id 1"), 1);
    assert!(beyond.contains("has no partition 9"), "{beyond}");
    assert!(run("transaction list --older-than 1ms").contains("bank-1"));
    dev.create_topic("dead", "1");
    let headers = json!({
        "__dlq.errors.topic": "accounts",
        "__dlq.errors.partition": "0",
        "__dlq.errors.offset": "0",
        "__dlq.errors.group": "billing",
        "__dlq.errors.message": "rejected",
    });
    let letter = json!({ "value": "open", "headers": headers });
    home.run_with_stdin(&words("produce dead --input ndjson"), letter.to_string());
    let assert_letter_fails = || {
        let (out, _) = home.output(&words("replay dead --to-origin --yes"), 1);
        assert!(out.contains("offset 0 is in an aborted transaction, or in or after an open one"), "{out}");
    };
    assert_letter_fails();
    let spared = home.expect_failure(&words("transaction abort bank-1 --older-than 1h"), 1);
    assert!(spared.contains("nothing aborted"), "{spared}");
    home.stdout(&words(&format!("{advice} --older-than 0s")));
    block_until("readers continue", || run("consume accounts --no-follow") == "later\n");
    assert_letter_fails();
    block_until("an ended transaction is not old", || run("transaction list --older-than 1ms").is_empty());

    run("topic alter accounts --config sync=interval");
    leave_open(admin_profile(&dev), "bank-1").expect_err("the topic refuses transactions");
    let (_, log) = dev.stop();
    assert!(log.contains("an operator aborted a transaction") && log.contains("bank-1"), "{log}");
    assert!(log.contains("topic \"accounts\" has sync=interval"), "{log}");
}

#[test]
fn a_transaction_that_its_coordinator_has_lost_is_aborted_in_its_partition() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, backup) = (folder.path().join("data"), folder.path().join("backup"));
    let start = |home| Dev::start_in(home, &["--data", path(&data)]);
    let dev = start(Home::new());
    leave_open(admin_profile(&dev), "first").expect_err("it enables transactions, and its topic is missing");
    dev.create_topic("accounts", "1");
    let state = &dev.home.json(&words("topic describe __transaction_state --json"))[0];
    let state = data.join("topics").join(state["id"].as_str().expect("text").replace('-', ""));
    let (home, _) = dev.stop();
    copy_all(&state, &backup).expect("copied");

    let dev = start(home);
    leave_open(admin_profile(&dev), "bank-1").expect("acknowledged");
    leave_open(admin_profile(&dev), "bank-2").expect("acknowledged");
    dev.home.stdout(&words("produce accounts later"));
    let (home, _) = dev.stop();
    fs::remove_dir_all(&state).expect("removed");
    fs::rename(&backup, &state).expect("restored");

    let dev = start(home);
    dev.home.wait_for_coordinators("transaction");
    let open = || dev.home.json(&words("transaction list --topic accounts --json"));
    block_until("it hangs", || open()[0]["hanging"] == true);
    let (browser, second) = (Browser::sign_in(&dev), &open()[1]["producer_id"]);
    let abort_second =
        |offset| browser.confirm("abort-hanging-transaction", &partition_abort_form(second, offset));
    assert_responds(abort_second(0), "nothing was aborted");
    assert_responds(abort_second(1), &format!("Aborted the transaction of producer {second} "));
    let producer = &open()[0]["producer_id"];
    let abort = format!("transaction abort --topic accounts --partition 0 --producer-id {producer}");
    let named = format!("a transaction of producer {producer} hangs in accounts-0");
    block_until("the status names it", || dev.home.status(&[])["verdict"] == named.as_str());
    let text = dev.home.output(&words("cluster status"), 1).0;
    assert!(
        text.contains(&format!("stop at offset 0; abort it in this partition: quire {abort}\n")),
        "{text}"
    );
    let status = dev.home.status(&[]);
    assert_eq!(status["is_well"], false);
    // A nearly full disk adds a finding of its own.
    let findings = status["findings"].as_array().expect("a list");
    assert!(findings.iter().any(|finding| finding["summary"] == named.as_str()), "{status}");
    block_until("the console names it", || read_all(browser.send("GET", "/cluster", "")).contains(&named));

    let profile = dev.home.file("monitor.toml", "");
    dev.home.stdout(&["user", "create", "monitor", "--out", path(&profile)]);
    dev.home.stdout(&words("acl add monitor describe --cluster"));
    let hidden = dev.home.output(&["cluster", "status", "--profile", path(&profile)], 1).0;
    assert!(hidden.contains("transactions hang") && !hidden.contains("accounts"), "{hidden}");

    dev.home.stdout(&words(&abort));
    block_until("all is well", || dev.home.status(&[])["is_well"] == true);
    assert_eq!(dev.home.stdout(&words("consume accounts --no-follow")), "later\n");
    dev.home.expect_failure(&words(&abort), 1);
}

#[test]
fn a_refused_deletion_leads_to_the_transaction_that_has_the_groups_offsets() {
    let dev = Dev::with_partitions("accounts", "1");
    let (home, run) = (&dev.home, |line: &str| dev.home.stdout(&words(line)));
    run("produce accounts first");
    Runtime::new().expect("a runtime").block_on(async {
        let profile = Profile::load_name_or_file(admin_profile(&dev)).expect("it exists");
        let client = Client::connect_with(profile).await.expect("it connects");
        let group = client.consumer().group("audit").topics(["accounts"]).commit_manually();
        let mut consumer = group.start().await.expect("it joins");
        consumer.next().await.expect("a record");
        let mut producer = client
            .producer()
            .transactional("audit-1")
            .timeout(TRANSACTION_TIMEOUT)
            .start()
            .await
            .expect("it starts");
        let mut transaction = producer.transaction().await.expect("it begins");
        transaction.commit_offsets(&mut consumer).await.expect("they are pending");
        std::mem::forget(transaction);
        consumer.leave().await.expect("it leaves");
    });
    let refused = home.expect_failure(&words("group delete audit --yes"), 1);
    assert!(refused.contains("quire group explain audit") && !refused.contains("consumers"), "{refused}");
    block_until("the transaction is named", || run("group explain audit").contains("audit-1"));
    let mut consumer = home.spawn(&words("consume accounts --group audit --no-follow"));
    let mut notes = std::iter::repeat_with(|| consumer.error_line()).take(4);
    assert!(notes.any(|note| note.contains("an open transaction has an offset of group")));
}

#[test]
fn a_producer_needs_write_on_its_transactional_id() {
    let dev = Dev::with_partitions("accounts", "1");
    let (home, run) = (&dev.home, |line: &str| dev.home.stdout(&words(line)));
    let profile = home.file("bank.toml", "");
    let profile = path(&profile);
    run(&format!("user create bank --may produce:accounts --out {profile}"));
    let refused = leave_open(profile, "bank-1").expect_err("it has no permission").to_string();
    assert!(refused.contains("quire acl add bank write --transactional-id bank-1"), "{refused}");

    let refused = home.expect_failure(&words(&format!("transaction describe bank-1 --profile {profile}")), 4);
    assert!(refused.contains("quire acl add bank describe --transactional-id bank-1"), "{refused}");

    run("acl add bank write --transactional-id bank-*");
    let granted = run("acl check bank write --transactional-id bank-1");
    assert!(
        granted.ends_with("granted by: quire acl add bank write --transactional-id 'bank-*'\n"),
        "{granted}"
    );
    leave_open(profile, "bank-1").expect("acknowledged");
    leave_open(admin_profile(&dev), "other").expect("acknowledged");
    home.expect_failure(&words(&format!("transaction abort other --profile {profile}")), 4);
    home.wait_for_coordinators("transaction");
    let open = home.json(&words(&format!("transaction list --topic accounts --json --profile {profile}")));
    assert_eq!(
        (&open[1]["transactional_id"], &open[1]["hanging"]),
        (&json!(null), &json!(null)),
        "it is hidden"
    );

    run("acl remove bank write --transactional-id bank-*");
    home.output(&words("acl check bank write --transactional-id bank-1"), 1);
    run("acl add bank administer");
    run("acl check bank write --transactional-id bank-1");
}
