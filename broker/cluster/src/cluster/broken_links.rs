//! Reports brokers that the controller reaches and this broker does not. No broker is fenced then, but replicas cannot catch up.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::image::BrokerState;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter};
use quire_node::health_checks::Check;
use quire_protocol::{BrokerId, CollectBTree, limits, sentence};

use super::view::ClusterView;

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
        let mut findings = Vec::new();
        for other in streaks.observe(&failing) {
            let unresolved = view.peers.find_unresolved_name(other);
            findings.push(describe(view.broker, other, &failing[&other], unresolved));
        }
        view.findings.report(Reporter::Links, findings);
    }
}

/// `unresolved` is the other broker's host name, if that is the cause.
fn describe(own: BrokerId, other: BrokerId, why: &str, unresolved: Option<String>) -> Finding {
    let summary = format!("broker {own} cannot reach broker {other}");
    match unresolved {
        Some(host) => Finding {
            summary,
            detail: sentence!(
                "the name {host} is not resolved; check the DNS of broker {own}, and the spelling of that name"
            ),
            check: Check::PeerNameUnresolved,
        },
        None => Finding {
            summary,
            detail: sentence!(
                "{why}; check that the network and firewalls pass UDP between their peer ports"
            ),
            check: Check::LinkBroken,
        },
    }
}

/// In how many checks in a row each broker was unreachable.
#[derive(Default)]
struct FailureStreaks(BTreeMap<BrokerId, u64>);

impl FailureStreaks {
    /// Returns the brokers whose failure has lasted.
    fn observe(&mut self, failing: &BTreeMap<BrokerId, String>) -> Vec<BrokerId> {
        self.0 = failing
            .keys()
            .map(|other| (*other, self.0.get(other).map_or(1, |count| count + 1)))
            .collect_map();
        failing.keys().copied().filter(|other| self.0[other] >= FAILED_CHECKS_MIN).collect()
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
            assert!((1..FAILED_CHECKS_MIN).all(|_| streaks.observe(&failing).is_empty()));
            assert_eq!(streaks.observe(&failing), [BrokerId(3)]);
            assert_eq!(streaks.observe(&BTreeMap::new()), []);
        }
    }

    #[test]
    fn a_name_that_is_not_resolved_is_not_blamed_on_a_firewall() {
        let detail = |unresolved| describe(BrokerId(2), BrokerId(3), "it does not answer", unresolved).detail;
        assert!(detail(None).contains("firewalls"));
        assert!(
            detail(Some("log-3".to_owned()))
                .starts_with("the name log-3 is not resolved; check the DNS of broker 2")
        );
    }
}
