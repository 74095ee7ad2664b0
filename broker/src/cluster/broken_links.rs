//! Reports brokers that the controller reaches and this broker does not. No broker is fenced then, but replicas cannot catch up.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::image::BrokerState;
use quire_protocol::{BrokerId, CollectBTree, limits};
use quire_shard::metadata_log::Metadata;

use super::view::ClusterView;
use crate::findings::{Finding, HealthCheck};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Spans more time than one failure counts, so that a broker that has just restarted is not reported for its downtime.
const FAILED_CHECKS_MIN: u64 = limits::PEER_FAILURE_AGE_MAX.as_secs() / CHECK_INTERVAL.as_secs() + 3;

pub(super) async fn report_broken_links(view: ClusterView) {
    let mut streaks = FailureStreaks::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let image = view.metadata.image();
        let mut failing = view.peers.unreachable_brokers();
        // Without a controller the metadata is stale, and another finding reports that.
        let is_current = !view.has_lost_controller();
        failing.retain(|other, _| {
            is_current && image.broker(*other).is_some_and(|it| it.state != BrokerState::Fenced)
        });
        view.findings.report(HealthCheck::Links, streaks.observe(view.broker, &failing));
    }
}

/// In how many checks in a row each broker was unreachable.
#[derive(Default)]
struct FailureStreaks(BTreeMap<BrokerId, u64>);

impl FailureStreaks {
    fn observe(&mut self, own: BrokerId, failing: &BTreeMap<BrokerId, String>) -> Vec<Finding> {
        self.0 = failing
            .keys()
            .map(|other| (*other, self.0.get(other).map_or(1, |count| count + 1)))
            .collect_map();
        let lasting = failing.iter().filter(|(other, _)| self.0[*other] >= FAILED_CHECKS_MIN);
        let finding = |(other, why): (&BrokerId, &String)| Finding {
            summary: format!("broker {own} cannot reach broker {other}"),
            detail: format!("{why}; check that the network and firewalls pass UDP between their peer ports"),
            needs_action: true,
        };
        lasting.map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_reported() {
        let failing = BTreeMap::from([(BrokerId(3), "it does not answer".to_owned())]);
        let mut streaks = FailureStreaks::default();
        for _ in 0..2 {
            assert!((1..FAILED_CHECKS_MIN).all(|_| streaks.observe(BrokerId(2), &failing).is_empty()));
            assert_eq!(streaks.observe(BrokerId(2), &failing)[0].summary, "broker 2 cannot reach broker 3");
            assert_eq!(streaks.observe(BrokerId(2), &BTreeMap::new()), []);
        }
    }
}
