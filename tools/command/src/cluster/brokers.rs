//! The words for a broker's state, role and faults.

use quire_client::{
    BrokerDetails, BrokerId, BrokerState, BrokerStatus, ClusterReport, ClusterStatus, Finding, WrongClock,
};

use crate::advice;
use crate::failure::Failure;
use crate::output::{list, thousands};

/// A line below the table of brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StatusLine {
    /// A fault of a broker or a replica.
    Warning(String),
    /// Says which faults are not listed.
    Note(String),
}

/// Names a broker's state in the metadata.
pub fn state_name(state: BrokerState) -> &'static str {
    match state {
        BrokerState::Unfenced => "serving",
        BrokerState::Draining => "draining",
        BrokerState::Fenced => "fenced",
    }
}

/// Names a broker's role in the metadata quorum.
pub fn quorum_role(status: &ClusterStatus, broker: BrokerId) -> &'static str {
    if status.controller == Some(broker) {
        "controller"
    } else if status.voters.contains(&broker) {
        "voter"
    } else {
        "learner"
    }
}

/// Returns the version, disk and clock of a broker, if it reported them.
pub fn broker_details(report: &ClusterReport, broker: BrokerId) -> Option<&BrokerDetails> {
    report.details.iter().find(|details| details.broker == broker)
}

/// Says what is wrong with a broker. `is_silent`: the broker did not respond, regardless of its state in the metadata.
pub fn remark(status: &BrokerStatus, is_silent: bool) -> Option<String> {
    if is_silent {
        return Some("does not answer".to_owned());
    }
    if status.state == BrokerState::Fenced {
        return Some("starting or cut off".to_owned());
    }
    let behind = status.replicas.saturating_sub(status.in_sync);
    (behind > 0).then(|| format!("{} behind", thousands(behind.into())))
}

/// Lists the faults of brokers and replicas, without the report's findings.
pub fn status_lines(report: &ClusterReport) -> Vec<StatusLine> {
    let (status, mut lines) = (&report.status, Vec::new());
    for broker in &report.unwritable {
        lines.push(StatusLine::Warning(format!(
            "broker {} cannot write records: {}",
            broker.broker, broker.why
        )));
    }
    for WrongClock { broker, ahead_ms, .. } in &report.wrong_clocks {
        let offset = clock_offset(*ahead_ms);
        lines.push(StatusLine::Warning(format!(
            "broker {broker}: its wall clock is {offset}: check NTP on its machine"
        )));
    }
    for suspect in &status.suspects {
        let (broker, topic, partition) = (suspect.broker, &suspect.topic, suspect.partition);
        let line = format!("broker {broker}: {topic} partition {partition} is suspect: {}", suspect.why);
        lines.push(StatusLine::Warning(line));
    }
    let unshown = (status.suspect_count as usize).saturating_sub(status.suspects.len());
    if unshown > 0 {
        lines.push(StatusLine::Note(format!("and {} more suspect", thousands(unshown as u64))));
    }
    if !status.unasked.is_empty() {
        let noun = if status.unasked.len() == 1 { "broker" } else { "brokers" };
        let silent = list(&status.unasked);
        lines.push(StatusLine::Note(format!(
            "the replicas of {noun} {silent} could not be checked: no answer"
        )));
    }
    let replaced = replaced_brokers(&status.brokers);
    lines
        .extend(replaced.map(|(lost, successor)| StatusLine::Warning(describe_replacement(lost, successor))));
    lines
}

/// Returns a finding's effect and advice, with commands for this invocation's cluster.
pub fn finding_detail(finding: &Finding) -> String {
    let detail = &finding.detail;
    match finding.event_number.zip(finding.event_at) {
        None => detail.clone(),
        Some((number, at)) => format!(
            "{detail}; that was at {}; once you have dealt with it: {}",
            crate::time::show_seconds(at),
            advice!("cluster dismiss {}", number)
        ),
    }
}

/// Returns the events that can be dismissed, with their numbers.
///
/// # Errors
/// If the controller did not answer, so that the report lacks them.
pub fn stored_events(report: &ClusterReport) -> Result<Vec<(u64, &Finding)>, Failure> {
    if !report.details.iter().any(|details| Some(details.broker) == report.status.controller) {
        let why = "nothing dismissed: the controller, which lists the events, does not answer";
        return Err(Failure::failed(why).hint(format!("see: {}", advice!("cluster status"))));
    }
    Ok(report.findings.iter().filter_map(|finding| Some((finding.event_number?, finding))).collect())
}

/// Returns the failure of a drain after which `broker` still leads partitions.
pub fn incomplete_drain(broker: BrokerId) -> Failure {
    Failure::failed(format!(
        "no other in-sync replica can lead: partitions go offline if broker {broker} stops"
    ))
    .hint(format!(
        "add a replica to topics that have only one: {}",
        advice!("topic alter TOPIC --replicas 2")
    ))
    .hint(format!("or move them: {}", advice!("cluster rebalance --without {} --execute", broker)))
    .hint(format!(
        "if replicas are down or behind, drain again once they are in sync: {}",
        advice!("cluster status")
    ))
    .hint(format!("to cancel: {}", advice!("cluster drain {} --undo", broker)))
}

/// Formats a clock offset, such as `2 hours behind`.
fn clock_offset(ahead_ms: i64) -> String {
    const UNITS: [(u64, &str); 4] = [(24 * 3600, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds")];
    let seconds = ahead_ms.unsigned_abs() / 1000;
    let (unit, name) = UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "seconds"));
    format!("{} {name} {}", seconds / unit, if ahead_ms < 0 { "behind" } else { "ahead" })
}

/// Pairs each fenced broker with a live one at the same address. A broker that lost its data directory
/// rejoins under a new id, and the old id keeps its replicas until it is removed.
fn replaced_brokers(brokers: &[BrokerStatus]) -> impl Iterator<Item = (&BrokerStatus, &BrokerStatus)> {
    let at = |status: &BrokerStatus| (status.broker.host.clone(), status.broker.port);
    let is_lost = |status: &&BrokerStatus| status.state == BrokerState::Fenced;
    brokers.iter().filter(is_lost).filter_map(move |lost| {
        let mut serving = brokers.iter().filter(|status| status.state != BrokerState::Fenced);
        serving.find(|status| at(status) == at(lost)).map(|successor| (lost, successor))
    })
}

fn describe_replacement(lost: &BrokerStatus, successor: &BrokerStatus) -> String {
    let (old, new) = (lost.broker.id, successor.broker.id);
    let rebalance = match lost.replicas {
        0 => String::new(),
        _ => format!("{}, then ", advice!("cluster rebalance --without {} --execute", old)),
    };
    format!(
        "broker {new} serves at broker {old}'s address; if {old} is gone for good: {rebalance}{}",
        advice!("cluster remove {}", old)
    )
}
