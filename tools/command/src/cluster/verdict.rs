//! The first line of `quire cluster status`: whether the cluster is healthy, and if not, why.

use quire_client::{BrokerId, BrokerState, ClusterReport, ClusterStatus, Finding, Severity};

use crate::output::{counted, list};

/// The most findings that the verdict names. The status lists all of them below it.
const NAMED_FINDINGS_MAX: usize = 4;

/// The verdict on a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthSummary {
    /// One sentence, without a capital letter or a full stop.
    pub text: String,
    /// The sentence without its advice and its warnings. `None` if all is well.
    pub state: Option<String>,
    /// Whether no operator action is needed. Lagging replicas alone need none.
    pub is_well: bool,
}

/// Says whether the cluster is healthy, and names its problems, worst first.
pub fn summarize_health(report: &ClusterReport) -> HealthSummary {
    summarize_with_imbalance(report, None)
}

/// As [`summarize_health`], with the result of [`describe_imbalance`](super::leaders::describe_imbalance) among the warnings.
pub fn summarize_with_imbalance(report: &ClusterReport, imbalance: Option<&str>) -> HealthSummary {
    let status = &report.status;
    let faults = list_problems(report);
    if let Some(answering) = voters_if_quorum_lost(status).filter(|_| !report.has_quorum_out_of_reach) {
        let (voters, verb) = (status.voters.len(), if answering == 1 { "answers" } else { "answer" });
        let state = format!(
            "no quorum: {answering} of {voters} controllers {verb}, so nothing can be changed, and what follows may be out of date"
        );
        let text = format!("{state}; start the brokers that are down, or check the network");
        return HealthSummary { text, state: Some(state), is_well: false };
    }
    if !faults.is_empty() {
        let text = faults.join(", ");
        return HealthSummary { state: Some(text.clone()), text, is_well: false };
    }
    let behind = status.under_replicated;
    let catch = verb_form(behind, "catches", "catch");
    let state =
        (behind > 0).then(|| format!("all brokers serve, and {} {catch} up", partition_count(behind)));
    let text = state.clone().unwrap_or_else(|| "all well".to_owned());
    let warnings = listed_warnings(report).map(|finding| finding.summary.as_str());
    let drained = describe_drained(status);
    let warnings = warnings.chain(drained.as_deref()).chain(imbalance.and(Some("leaders are uneven")));
    HealthSummary { text: with_warnings(text, warnings), state, is_well: true }
}

/// Returns the findings that the verdict of a healthy cluster mentions.
pub fn listed_warnings(report: &ClusterReport) -> impl Iterator<Item = &Finding> {
    report.findings.iter().filter(|finding| finding.severity != Severity::Info)
}

/// Returns the brokers that run, but take no leaderships.
pub fn drained_brokers(status: &ClusterStatus) -> impl Iterator<Item = BrokerId> {
    let draining = status.brokers.iter().filter(|broker| broker.state == BrokerState::Draining);
    draining.map(|broker| broker.broker.id).filter(|id| !status.unasked.contains(id))
}

/// Returns `broker 2 is drained`, if a broker is.
pub fn describe_drained(status: &ClusterStatus) -> Option<String> {
    match Vec::from_iter(drained_brokers(status)).as_slice() {
        [] => None,
        [broker] => Some(format!("broker {broker} is drained")),
        brokers => Some(format!("brokers {} are drained", list(brokers))),
    }
}

/// Appends findings that need no action yet, so that the first line does not contradict the warnings below it.
fn with_warnings<'a>(text: String, warnings: impl IntoIterator<Item = &'a str>) -> String {
    match Vec::from_iter(warnings).as_slice() {
        [] => text,
        warnings => format!("{text}, but {}", warnings.join(", and ")),
    }
}

/// Returns the number of responding voters if they are not a majority.
fn voters_if_quorum_lost(status: &ClusterStatus) -> Option<usize> {
    let answering = status.voters.iter().filter(|voter| !status.unasked.contains(voter)).count();
    (!status.voters.is_empty() && 2 * answering <= status.voters.len()).then_some(answering)
}

/// Lists the problems that need an operator, worst first.
fn list_problems(report: &ClusterReport) -> Vec<String> {
    let status = &report.status;
    let mut faults = Vec::new();
    if status.controller.is_none() {
        faults.push("there is no controller, so nothing can be changed".to_owned());
    }
    if status.offline > 0 {
        let have = verb_form(status.offline, "has", "have");
        faults.push(format!("{} {have} no leader", partition_count(status.offline)));
    }
    let silent = &status.unasked;
    let fenced = status.brokers.iter().filter(|it| it.state == BrokerState::Fenced).map(|it| it.broker.id);
    let (down, fenced): (Vec<_>, Vec<_>) = fenced.partition(|id| silent.contains(id));
    match silent.as_slice() {
        [] => {}
        _ if report.has_quorum_out_of_reach => {
            // The controller does not reach a fenced broker either, so the client's network is not the cause.
            let running: Vec<_> = silent.iter().copied().filter(|id| !down.contains(id)).collect();
            if !running.is_empty() {
                let noun = if running.len() == 1 { "broker" } else { "brokers" };
                let ids = list(&running);
                faults.push(format!("the cluster has a quorum, but this client does not reach {noun} {ids}"));
            }
            faults.extend(down.iter().map(|id| format!("broker {id} is fenced and does not answer")));
        }
        [broker] => faults.push(format!("broker {broker} does not answer")),
        brokers => faults.push(format!("brokers {} do not answer", list(brokers))),
    }
    faults.extend(fenced.iter().map(|id| format!("broker {id} is starting or cut off from the controller")));
    if status.under_replicated > 0
        && !(silent.is_empty() && fenced.is_empty() && report.unwritable.is_empty())
    {
        let behind = status.under_replicated;
        let are = verb_form(behind, "is", "are");
        faults.push(format!("{} {are} under-replicated", partition_count(behind)));
    }
    faults.extend(report.unwritable.iter().map(|it| format!("broker {} cannot write records", it.broker)));
    faults.extend(report.wrong_clocks.iter().map(|it| format!("the clock of broker {} is wrong", it.broker)));
    if status.suspect_count > 0 {
        faults.push(format!(
            "{} may lack acknowledged records",
            counted(status.suspect_count.into(), "replica")
        ));
    }
    let mut findings = report.findings.iter().filter(|it| it.needs_action);
    faults.extend(findings.by_ref().take(NAMED_FINDINGS_MAX).map(|it| it.summary.clone()));
    if let more @ 1.. = findings.count() {
        faults.push(format!("and {}", counted(more as u64, "more problem")));
    }
    faults
}

fn partition_count(count: u32) -> String {
    counted(count.into(), "partition")
}

fn verb_form(count: u32, one: &'static str, more: &'static str) -> &'static str {
    if count == 1 { one } else { more }
}

#[cfg(test)]
mod tests {
    use quire_client::{Broker, BrokerId, BrokerStatus, WrongClock};

    use super::*;

    fn healthy_cluster() -> ClusterReport {
        let ids = [1, 2, 3].map(BrokerId);
        let broker = |id: BrokerId| BrokerStatus {
            broker: Broker { id, host: "h".into(), port: 1, rack: None },
            epoch: 1,
            state: BrokerState::Unfenced,
            leads: 1,
            preferred: 1,
            replicas: 3,
            in_sync: 3,
        };
        ClusterReport::from(ClusterStatus {
            controller: Some(ids[0]),
            voters: ids.to_vec(),
            brokers: ids.map(broker).to_vec(),
            partitions: 3,
            ..ClusterStatus::default()
        })
    }

    fn verdict_after(change: impl FnOnce(&mut ClusterReport)) -> (String, bool) {
        let mut report = healthy_cluster();
        change(&mut report);
        let HealthSummary { text, is_well, .. } = summarize_health(&report);
        (text, is_well)
    }

    #[test]
    fn a_dead_broker_is_named_through_a_forwarded_port() {
        let mut report = healthy_cluster();
        report.status.unasked = vec![BrokerId(2), BrokerId(3)];
        report.status.brokers[2].state = BrokerState::Fenced;
        report.has_quorum_out_of_reach = true;
        assert_eq!(
            list_problems(&report),
            [
                "the cluster has a quorum, but this client does not reach broker 2",
                "broker 3 is fenced and does not answer"
            ]
        );
    }

    #[test]
    fn cluster_is_healthy_unless_action_is_needed() {
        assert_eq!(verdict_after(|_| {}), ("all well".to_owned(), true));
        assert_eq!(
            verdict_after(|report| report.status.under_replicated = 1),
            ("all brokers serve, and 1 partition catches up".to_owned(), true)
        );
        assert!(verdict_after(|report| report.status.brokers[1].state = BrokerState::Draining).1);
        let alone = verdict_after(|report| report.status.voters = Vec::new());
        assert_eq!(alone, ("all well".to_owned(), true), "a broker that is its own controller");
    }

    #[test]
    fn warnings_follow_the_verdict() {
        let warnings = ["the disk of broker 1 is more than 90% full", "broker 2 cannot export traces"];
        assert_eq!(
            with_warnings("all well".to_owned(), warnings),
            "all well, but the disk of broker 1 is more than 90% full, and broker 2 cannot export traces"
        );
    }

    /// Two of three brokers are down, and the survivor's metadata does not show it yet.
    #[test]
    fn lost_quorum_is_detected_from_responses() {
        let (text, is_well) = verdict_after(|report| report.status.unasked = vec![BrokerId(2), BrokerId(3)]);
        assert!(text.starts_with("no quorum: 1 of 3 controllers answers, ") && !is_well, "{text}");
        let (text, is_well) = verdict_after(|report| report.status.unasked = vec![BrokerId(3)]);
        assert_eq!((text.as_str(), is_well), ("broker 3 does not answer", false));
    }

    #[test]
    fn fenced_broker_is_distinguished_from_unreachable() {
        let (text, is_well) = verdict_after(|report| report.status.brokers[0].state = BrokerState::Fenced);
        assert_eq!((text.as_str(), is_well), ("broker 1 is starting or cut off from the controller", false));
    }

    #[test]
    fn every_fault_is_named_the_worst_first() {
        let (text, is_well) = verdict_after(|report| {
            report.status.brokers[1].state = BrokerState::Fenced;
            report.status.unasked = vec![BrokerId(2)];
            report.status.offline = 1;
            report.status.under_replicated = 2;
            report.status.suspect_count = 2;
            report.wrong_clocks = vec![WrongClock::new(BrokerId(1), 9000)];
        });
        assert_eq!(
            text,
            "1 partition has no leader, broker 2 does not answer, 2 partitions are under-replicated, \
             the clock of broker 1 is wrong, 2 replicas may lack acknowledged records"
        );
        assert!(!is_well);
    }
}
