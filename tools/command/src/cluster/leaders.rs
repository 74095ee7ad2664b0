//! Detects that some brokers lead far more partitions than others.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::acl::{Operation, ResourceType};
use quire_client::{Admin, BrokerId, BrokerState, ClusterReport, ClusterStatus, PartitionMove};
use quire_protocol::CollectBTree;

use crate::advice;
use crate::output::{counted, thousands};

/// Smaller differences between two brokers are not reported (partitions).
const DIFFERENCE_MIN: u32 = 3;
const PLAN_TIME_MAX: Duration = Duration::from_secs(3);

/// The number of partitions that each serving broker leads.
struct Leaderships(BTreeMap<BrokerId, u32>);

/// Returns a sentence that names an imbalance of leaders, and the command that ends it.
pub async fn describe_imbalance(admin: &Admin, principal: &str, report: &ClusterReport) -> Option<String> {
    // A rebalance would fill a broker again that was emptied for its removal.
    if report.findings.iter().any(|finding| finding.check == "broker-out-of-service") {
        return None;
    }
    let status = &report.status;
    let leaderships = Leaderships::if_uneven(status)?;
    let returns_leaders =
        report.details.iter().any(|it| Some(it.broker) == status.controller && it.returns_leaders);
    // After a restart, the controller soon evens them out by itself.
    if returns_leaders && !leaderships.after(status, &[]).are_uneven() {
        return None;
    }
    let plan = tokio::time::timeout(PLAN_TIME_MAX, plan_if_allowed(admin, principal)).await;
    leaderships.describe(status, plan.ok().flatten().as_deref())
}

/// Checks the permission first, because a refusal would enter the audit log.
async fn plan_if_allowed(admin: &Admin, principal: &str) -> Option<Vec<PartitionMove>> {
    let check = admin.check_acl(principal, Operation::Alter, ResourceType::Cluster, "").await;
    if check.is_ok_and(|check| !check.is_allowed) {
        return None;
    }
    admin.plan_rebalance(&[]).await.ok()
}

fn has_equal_racks(status: &ClusterStatus) -> bool {
    let mut sizes = BTreeMap::<_, usize>::new();
    for it in &status.brokers {
        *sizes.entry(&it.broker.rack).or_default() += 1;
    }
    sizes.values().min() == sizes.values().max()
}

impl Leaderships {
    /// Returns `None` while brokers are away or replicas catch up, because leaders cannot be even then.
    fn if_uneven(status: &ClusterStatus) -> Option<Leaderships> {
        let is_settled = status.controller.is_some()
            && status.unasked.is_empty()
            && status.under_replicated + status.offline + status.reassigning == 0;
        let serving = status.brokers.iter().filter(|it| it.state == BrokerState::Unfenced);
        let leaderships = Leaderships(serving.map(|it| (it.broker.id, it.leads)).collect_map());
        (is_settled && leaderships.are_uneven()).then_some(leaderships)
    }

    fn are_uneven(&self) -> bool {
        let most = self.0.values().copied().max().unwrap_or(0);
        self.difference() >= DIFFERENCE_MIN && self.difference() > most / 4
    }

    /// Returns `None` if the plan would not help: racks and topics with few replicas can force an imbalance.
    fn describe(&self, status: &ClusterStatus, plan: Option<&[PartitionMove]>) -> Option<String> {
        let helps = |plan: &[PartitionMove]| self.after(status, plan).difference() < self.difference();
        // Without a plan, it is unknown whether racks of different sizes force the imbalance.
        let may_help = plan.map_or_else(|| helps(&[]) || has_equal_racks(status), helps);
        if !may_help {
            return None;
        }
        let (busiest, most) = self.0.iter().max_by_key(|(_, leads)| **leads)?;
        let (idlest, fewest) = self.0.iter().min_by_key(|(_, leads)| **leads)?;
        let cost = match plan.into_iter().flatten().filter(|planned| planned.copies()).count() {
            0 => String::new(),
            copies => format!(", which copies {}", counted(copies as u64, "partition")),
        };
        Some(format!(
            "leaders are uneven: broker {busiest} leads {} and broker {idlest} leads {}; to spread them{cost}: {}",
            counted((*most).into(), "partition"),
            thousands((*fewest).into()),
            advice!("cluster rebalance --execute")
        ))
    }

    /// A rebalancing ends with an election of all preferred leaders.
    fn after(&self, status: &ClusterStatus, plan: &[PartitionMove]) -> Leaderships {
        let serving = status.brokers.iter().filter(|it| self.0.contains_key(&it.broker.id));
        let mut counts = serving.map(|it| (it.broker.id, it.preferred)).collect_map();
        for (from, to) in plan.iter().filter_map(|planned| planned.from.first().zip(planned.to.first())) {
            counts.entry(*from).and_modify(|count| *count = count.saturating_sub(1));
            counts.entry(*to).and_modify(|count| *count += 1);
        }
        Leaderships(counts)
    }

    fn difference(&self) -> u32 {
        self.0.values().max().zip(self.0.values().min()).map_or(0, |(most, fewest)| most - fewest)
    }
}

#[cfg(test)]
mod tests {
    use quire_client::{Broker, BrokerStatus};

    use super::*;

    fn cluster(leads: [u32; 3], preferred: [u32; 3]) -> ClusterStatus {
        let brokers = (1..).zip(leads).zip(preferred).map(|((id, leads), preferred)| {
            let broker = Broker { id: BrokerId(id), host: "h".into(), port: 1, rack: None };
            BrokerStatus {
                broker,
                epoch: 1,
                state: BrokerState::Unfenced,
                leads,
                preferred,
                replicas: 0,
                in_sync: 0,
            }
        });
        ClusterStatus {
            controller: Some(BrokerId(1)),
            brokers: brokers.collect(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn without_a_plan_an_imbalance_that_racks_may_force_is_not_named() {
        let is_named = |leads, preferred, racks: [&str; 3]| {
            let mut status = cluster(leads, preferred);
            status.brokers.iter_mut().zip(racks).for_each(|(it, rack)| it.broker.rack = Some(rack.into()));
            Leaderships::if_uneven(&status).and_then(|it| it.describe(&status, None)).is_some()
        };
        assert!(!is_named([10, 5, 5], [10, 5, 5], ["a", "b", "b"]));
        assert!(is_named([10, 5, 5], [10, 5, 5], ["a", "b", "c"]));
        assert!(is_named([12, 0, 0], [4, 4, 4], ["a", "b", "b"]));
    }

    #[test]
    fn only_a_large_imbalance_that_a_rebalancing_reduces_is_named() {
        let is_named = |status: &ClusterStatus| {
            Leaderships::if_uneven(status).and_then(|it| it.describe(status, Some(&[]))).is_some()
        };
        assert!(is_named(&cluster([3, 0, 0], [1, 1, 1])));
        assert!(!is_named(&cluster([2, 1, 0], [1, 1, 1])));
        assert!(!is_named(&cluster([110, 100, 90], [100, 100, 100])));
        assert!(!is_named(&cluster([10, 5, 5], [10, 5, 5])));
        let mut restarted = cluster([6, 6, 0], [4, 4, 4]);
        assert!(is_named(&restarted));
        assert!(!is_named(&ClusterStatus { under_replicated: 1, ..restarted.clone() }));
        restarted.brokers[2].state = BrokerState::Draining;
        assert!(!is_named(&restarted));
    }
}
