//! Commands while the link between two brokers is broken or slow.

use std::time::Duration;

use quire::drill::relay::Conditions;
use serde_json::Value;

use crate::outages::fetch_admin_page;
use crate::support::{text, words};
use crate::three::ThreeBrokers;

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn status_names_a_broken_link_until_it_is_repaired() {
    let three = ThreeBrokers::start_with_relays();
    three.home.stdout(&["topic", "create", "t", "--partitions", "6", "--replicas", "3"]);
    let controller = three.status(1)["controller"].as_u64().expect("a controller") as u32;
    let (one, other) = (controller % 3 + 1, (controller + 1) % 3 + 1);
    three.set_link(one, other, Conditions::CUT);
    let summary = format!("broker {one} cannot reach broker {other}");
    three.wait_for_status(controller, "the link is named", |status| status.to_string().contains(&summary));
    let page = text(&three.home.quire(&["cluster", "status"]).assert().code(1).get_output().stdout);
    assert!(page.lines().next().is_some_and(|verdict| verdict.contains(&summary)), "{page}");
    three.set_link(one, other, Conditions::default());
    let is_repaired = |status: &Value| !status.to_string().contains("cannot reach");
    three.wait_for_status(controller, "the link works", is_repaired);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn new_partitions_are_open_on_a_distant_replica() {
    let three = ThreeBrokers::start_with_relays();
    let controller = three.status(1)["controller"].as_u64().expect("there is one") as u32;
    let distant = controller % 3 + 1;
    let delayed = Conditions { delay: Duration::from_millis(100), ..Conditions::default() };
    three.set_link(controller, distant, delayed);
    for (change, open) in [("create t --partitions 2 --replicas 3", 2), ("alter t --partitions 5", 5)] {
        three.home.stdout(&words(&format!("--profile broker-{controller} topic {change}")));
        let (_, metrics) = fetch_admin_page(three.admin(distant), "/metrics").expect("it runs");
        let count = metrics.lines().find_map(|line| line.strip_prefix("quire_partitions "));
        assert_eq!(count, Some(open.to_string().as_str()), "{change}");
    }
}
