//! `cluster status` reports two brokers that reach the controller but not each other.

use quire::drill::relay::Conditions;
use serde_json::Value;

use crate::support::text;
use crate::three::ThreeBrokers;

#[test]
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
