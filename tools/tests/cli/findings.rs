//! The status, the metrics, the shipped rules and the manual agree about findings.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, ToSocketAddrs};

use quire::drill::ports::ReservedPort;
use quire_test_support::block_until;
use serde_json::Value;

use crate::advice::{find_advice, paste};
use crate::outages::fetch_admin_page;
use crate::support::{Dev, Home, words};
use crate::three::ThreeBrokers;

const MANUAL: &str = include_str!("../../../docs/monitoring.md");
const RULES: &str = include_str!("../../../config/monitoring/rules.yml");

/// Returns each check's severity and count from the metric `quire_findings`.
pub fn scrape(admin: impl ToSocketAddrs) -> BTreeMap<String, (String, u32)> {
    let (_, page) = fetch_admin_page(admin, "/metrics").expect("the broker runs");
    let series = page.lines().filter(|line| line.starts_with("quire_findings{")).map(|line| {
        let parts = Vec::from_iter(line.split('"'));
        let count = line.rsplit(' ').next().and_then(|count| count.parse().ok()).expect("a count");
        (parts[1].to_owned(), (parts[3].to_owned(), count))
    });
    series.collect()
}

pub fn has_finding(status: &Value, check: &str) -> bool {
    status["findings"]
        .as_array()
        .is_some_and(|findings| findings.iter().any(|finding| finding["check"] == check))
}

fn admin_of(dev: &Dev) -> &str {
    dev.ready["admin"].as_str().expect("it has an admin server").trim_start_matches("http://")
}

#[test]
fn every_check_has_an_entry_and_every_error_an_alert() {
    let dev = Dev::start();
    let checks = scrape(admin_of(&dev));
    let excluded = RULES
        .split("check!~\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("the general rule has exceptions");
    let excluded = Vec::from_iter(excluded.split('|'));
    assert!(excluded.iter().all(|check| checks.contains_key(*check)), "{excluded:?}");

    for (check, (severity, count)) in &checks {
        assert_eq!(*count, 0, "a new cluster has the finding {check}");
        let mention = format!("`{check}` ({severity})");
        let (before, _) =
            MANUAL.split_once(&mention).unwrap_or_else(|| panic!("the runbook lacks {mention}"));

        // The general alert leaves out only checks that stand under an alert of their own.
        let heading = before.lines().rfind(|line| line.starts_with('#')).expect("a heading");
        let has_own_alert = heading.starts_with("### Quire") && heading != "### QuireNeedsAction";
        assert!(!excluded.contains(&check.as_str()) || has_own_alert, "{check} reaches no alert");
    }
    let status = dev.home.stdout(&words("cluster status"));
    assert!(status.starts_with("all well\n") && !status.contains("rollback"), "{status}");
}

#[test]
#[cfg(target_os = "linux")]
fn an_event_fails_the_status_and_outlasts_restarts_until_it_is_dismissed() {
    let data = Home::new();
    let flags = ["--data", crate::support::path(data.path())];
    let dev = Dev::start_in(Home::new(), &flags);
    dev.create_topic("t", "1");
    let (home, _) = dev.stop();
    data.file("running-in-an-earlier-boot", "");

    let dev = Dev::start_in(home, &flags);
    block_until("it is stored", || dev.home.status(&[])["findings"][0]["event"] == 1);
    let dev = Dev::start_in(dev.stop().0, &flags);
    let (status, _) = dev.home.output(&words("cluster status"), 1);
    assert!(status.starts_with("broker 1 has started after a power loss or from a copy\n"), "{status}");
    assert_eq!(scrape(admin_of(&dev))["power-loss-or-copy"], ("event".to_owned(), 1));
    dev.home.stdout(&words("cluster ready"));

    let advice = find_advice(&status, "quire cluster dismiss");
    assert!(paste(&dev.home, advice).starts_with("dismissed event 1: "));
    assert!(paste(&dev.home, advice).starts_with("there is no event 1"));
    assert!(dev.home.stdout(&words("cluster status")).starts_with("all well\n"));
    assert_eq!(scrape(admin_of(&dev))["power-loss-or-copy"].1, 0);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_topic_that_keeps_one_replica_in_a_grown_cluster_is_named_until_it_has_more() {
    let dev = Dev::start_in(Home::new(), &[]);
    dev.home.stdout(&words("topic create old --replicas 1"));
    let dev = Dev::start_in(dev.stop().0, &["--brokers", "3"]);
    let status = dev.home.stdout(&words("cluster status"));
    assert!(status.starts_with("all well\n") && status.contains("only one replica: old: "), "{status}");

    paste(&dev.home, find_advice(&status, "quire topic alter"));
    block_until("the finding ends", || !has_finding(&dev.home.status(&[]), "single-replica"));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_wrong_address_fails_the_status_and_stops_a_rolling_restart() {
    let listen = "QUIRE_KAFKA_LISTEN=clients=127.0.0.1:0";
    let mut three = ThreeBrokers::start_with(&[listen]);
    let wait_until_ready = |three: &ThreeBrokers, flag| {
        three.home.stdout(&words(format!("cluster ready --wait 2m {flag}").trim()))
    };
    wait_until_ready(&three, "");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let profile =
        quire_client::Profile::load_file(&three.data(1).join("client-profile.toml")).expect("it exists");
    let first = runtime.block_on(async {
        let client = quire_client::Client::connect_with(profile).await.expect("it connects");
        client.admin().cluster_report().await.expect("it answers").kafka_addresses[0].port
    });
    let reserved = ReservedPort::on(Ipv4Addr::LOCALHOST).expect("a free port");
    let closed = reserved.address();
    let copied = format!("QUIRE_KAFKA_ADVERTISE=clients=127.0.0.1:{first}");
    let misspelt = format!("QUIRE_KAFKA_ADVERTISE=clients={closed}");
    let native = format!("QUIRE_NETWORK_ADVERTISE={closed}");
    let other_cluster = Dev::start();
    let foreign = format!(
        "QUIRE_KAFKA_ADVERTISE=clients={}",
        other_cluster.ready["kafka"].as_str().expect("an address")
    );

    for (environment, check, reason) in [
        (&[][..], Some("kafka-listener-missing"), "broker 3 lacks the Kafka listener"),
        (&[listen, &copied], Some("duplicate-address"), "broker 3 has the kafka.advertise of broker 1"),
        (&[listen, &misspelt], Some("address-unreachable"), "cannot reach broker 3 at"),
        (&[listen, &foreign], Some("address-unreachable"), "belongs to another cluster"),
        (&[listen, &native], None, "check its network.advertise"),
    ] {
        three.terminate(3);
        three.set_environment(3, environment);
        three.restart(3);
        wait_until_ready(&three, "--ignore-addresses");
        let refusal = three.home.stdout_unchecked(&words("cluster ready"));
        assert!(refusal.starts_with("no broker may stop") && refusal.contains(reason), "{reason}: {refusal}");
        let status = three.status(1);
        assert!(
            status["is_well"] == false && check.is_none_or(|check| has_finding(&status, check)),
            "{status}"
        );
    }

    three.terminate(3);
    three.set_environment(3, &[listen]);
    three.restart(3);
    wait_until_ready(&three, "");
    three.wait_for_status(1, "all is well", |status| status["is_well"] == true);
}
