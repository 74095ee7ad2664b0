//! Planned work and ordinary incidents, which the cluster must get through without a loss, and without a command that hangs.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::anyhow;
use quire::drill::relay::Conditions;
use quire_client::{Acks, Client, Profile, Record};
use quire_test_support::{Retry, block_until};
use serde_json::Value;

use crate::advice::{find_advice, paste};
use crate::findings::{has_finding, scrape};
use crate::support::{numbered, path, words};
use crate::three::ThreeBrokers;

fn controller(three: &ThreeBrokers) -> u32 {
    three.wait_for_status(1, "there is a controller", |status| status["controller"].is_u64())["controller"]
        .as_u64()
        .expect("it has one") as u32
}

fn broker(status: &Value, id: u32) -> &Value {
    &status["brokers"][id as usize - 1]
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn planned_changes_of_leader_lose_no_record_with_acks_1() {
    // A busy machine must not fence a broker, because that is no planned change.
    let mut three = ThreeBrokers::start_with_relays_and(&["QUIRE_CLUSTER_SESSION_MS=10000"]);
    three.home.stdout(&words("topic create t --partitions 3"));
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        three.set_link(one, other, Conditions { delay: Duration::from_millis(10), ..Conditions::default() });
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let profile = Profile::load_file(&three.data(1).join("client-profile.toml")).expect("it exists");
    let client = runtime.block_on(Client::connect_with(profile)).expect("it connects");
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let writer = runtime.spawn(async move {
        let producer = client.producer().acks(Acks::Leader).build();
        let mut acknowledged = BTreeSet::new();
        for value in (0u64..).map(|number| number.to_string()).take_while(|_| !*stopped.borrow()) {
            if producer.send("t", Record::new(value.clone(), value.clone())).await.is_ok() {
                acknowledged.insert(value);
            }
        }
        acknowledged
    });

    for id in 1..=3 {
        for line in
            [format!("cluster drain {id}"), format!("cluster drain {id} --undo"), "topic elect t".to_owned()]
        {
            three.home.stdout(&words(&line));
        }
    }
    three.home.stdout(&words("topic reassign t 0 --replicas 3,2"));
    three.home.stdout(&words("cluster ready --wait 2m"));
    three.home.stdout(&words("topic reassign t 0 --replicas 1,2,3"));
    three.home.stdout(&words("cluster rebalance --execute"));
    three.home.stdout(&words("cluster ready --wait 2m"));
    three.terminate(2);
    stop.send_replace(true);

    let acknowledged = runtime.block_on(writer).expect("the writer ends");
    assert!(!acknowledged.is_empty());
    block_until("every acknowledged record is read", || {
        let read = three.home.stdout(&words("consume t --no-follow"));
        let lost = &acknowledged - &read.lines().map(str::to_owned).collect();
        let logs = || (1..=3).map(|broker| three.log(broker)).collect::<String>();
        Retry(if lost.is_empty() {
            Ok(())
        } else {
            Err(anyhow!("{lost:?} of {} are lost:\n{}", acknowledged.len(), logs()))
        })
    });
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_broker_with_a_closed_peer_port_hands_over_its_partitions() {
    let three = ThreeBrokers::start_with_relays();
    three.home.stdout(&words("topic create t --partitions 3"));
    for is_controller in [false, true] {
        three.home.stdout(&words("cluster ready --wait 2m"));
        three.home.stdout(&words("topic elect t"));
        let closed = if is_controller { controller(&three) } else { controller(&three) % 3 + 1 };
        let other = closed % 3 + 1;
        three.set_peer_port_closed(closed, true);

        three.wait_for_status(other, "the others lead, and the broker reports why", |status| {
            broker(status, closed)["leads"] == 0
                && status["offline"] == 0
                && has_finding(status, "broker-unreachable")
        });
        assert_eq!(scrape(three.admin(closed))["broker-unreachable"].1, 1);
        for partition in 0..3 {
            three
                .home
                .stdout(&words(&format!("produce t x --partition {partition} --profile broker-{other}")));
        }

        three.set_peer_port_closed(closed, false);
        three.wait_for_status(other, "all is well", |status| {
            status["is_well"] == true && broker(status, closed)["state"] == "serving"
        });
    }
    assert_eq!(three.home.stdout(&words("consume t --no-follow")), "x\n".repeat(6));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_former_controller_rejoins_from_another_address() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --partitions 3"));
    let moved = controller(&three);
    let other = moved % 3 + 1;
    three.kill(moved);
    three.wait_for_status(other, "it is fenced", |status| broker(status, moved)["state"] == "fenced");

    let data = three.data(moved);
    let flags = words("broker --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --no-admin --data");
    let _moved = three.home.spawn(&[flags, vec![path(&data)]].concat());
    three.wait_for_status(other, "it is back in sync", |status| {
        status["is_well"] == true && status["under_replicated"] == 0
    });
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_drain_lasts_only_if_it_is_kept() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create t --partitions 3"));
    let state_after_restart = |three: &mut ThreeBrokers| {
        three.terminate(3);
        three.restart(3);
        three.home.stdout(&words("cluster ready --wait 2m"));
        broker(&three.status(1), 3)["state"].clone()
    };
    let (_, notes) = three.home.output(&words("cluster drain 3"), 0);
    assert_eq!(state_after_restart(&mut three), "serving");

    paste(&three.home, find_advice(&notes, "quire cluster drain 3 --keep"));
    assert_eq!(state_after_restart(&mut three), "draining");
    let status = three.home.stdout(&words("cluster status"));
    paste(&three.home, find_advice(&status, "quire cluster drain 3 --undo"));
    assert_eq!(state_after_restart(&mut three), "serving");
    assert!(!has_finding(&three.status(1), "broker-out-of-service"));
}

/// A rebalance must not wait for partitions whose only replica is lost.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_lost_disk_is_replaced_by_following_the_advice() {
    let mut three = ThreeBrokers::start();
    three.home.stdout(&words("topic create logs --partitions 15 --replicas 1"));
    three.home.stdout(&words("topic create orders --partitions 3"));
    three.home.run_with_stdin(&words("produce orders"), numbered(0..100));
    three.kill(3);
    three.wait_for_status(1, "it is fenced", |status| broker(status, 3)["state"] == "fenced");
    three.add_broker(1);

    let failure = three.home.expect_failure(&words("cluster rebalance --without 3 --execute"), 1);
    assert!(failure.contains("have no leader to copy from: logs-"), "{failure}");
    assert_eq!(broker(&three.status(1), 3)["replicas"], 5, "only the lost partitions are left");
    three.home.stdout(&words("topic create later --partitions 8"));

    // The status advises the rebalance again, which then must not report a success.
    let failure = three.home.expect_failure(&words("cluster rebalance --without 3 --execute"), 1);
    let elected =
        paste(&three.home, &format!("{} --yes", find_advice(&failure, "quire cluster elect --without 3")));
    assert!(elected.contains("would lead with an empty log"), "{elected}");
    three.wait_for_status(1, "the broker is empty", |status| broker(status, 3)["replicas"] == 0);
    three.home.stdout(&words("cluster remove 3"));
    assert_eq!(three.home.stdout(&words("consume orders --no-follow")).lines().count(), 100);

    let status =
        three.wait_for_status(1, "the loss is an event", |status| has_finding(status, "unclean-election"));
    assert_eq!(status["is_well"], false);
    three.dismiss_event("unclean-election");
}
