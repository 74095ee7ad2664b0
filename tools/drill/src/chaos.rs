//! Executes a plan: injects each fault at its time, waits for writes to resume, and measures the outage.

use std::time::Duration;

use quire_client::{Client, ConsumeError, TransactionFilter};
use quire_protocol::BrokerId;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ClusterError, Node};
use super::damage::{self, FILL_TIME_MAX, REPAIR_TIME_MAX, Repair};
use super::journal::Journal;
use super::plan::{Fault, Step};
use super::slow_disk::{self, Relief, SYNC_DELAY};

/// How long writes may take to resume on every partition after a fault ends.
pub const RESUME_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);

/// The result of an injected fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultOutcome {
    /// When it started, relative to the start of the drill.
    pub at: Duration,
    /// The fault's description.
    pub what: String,
    /// How long writes were unavailable.
    pub unavailable: Duration,
    /// Whether writes resumed on every partition.
    pub has_resumed: bool,
    /// The repair of each replica that the fault damaged.
    pub repairs: Vec<Repair>,
    /// How the cluster dealt with a slow disk.
    pub relief: Option<Relief>,
}

/// Why a fault could not be injected, or did not end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FaultError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Client(#[from] quire_client::Error),
    #[error("the load did not fill enough segments to damage within {FILL_TIME_MAX:?}; raise --rate")]
    TooFewSegments,
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    #[error("{what}: the read failed: {source}")]
    Read { what: String, source: ConsumeError },
    #[error("{0}: not repaired within {REPAIR_TIME_MAX:?}")]
    NotRepaired(String),
    #[error("a timed write failed: {0}")]
    Send(#[from] quire_client::SendError),
    #[error("{what} within {after:?}")]
    Late { what: String, after: Duration },
}

/// The role by which a fault finds its broker.
#[derive(Debug, Clone, Copy)]
pub enum TargetRole<'a> {
    /// The leader of a partition of the load's topic.
    Leader,
    /// The coordinator of one of these transactional ids, which leads a partition of `__transaction_state`.
    Coordinator(&'a [String]),
}

/// Executes one step of a plan. Returns when writes resume, or [`RESUME_TIME_MAX`] after the fault ended.
///
/// # Errors
/// If a broker cannot be signalled, stopped or restarted, or does not repair its replica.
pub(crate) async fn inject(
    step: Step,
    cluster: &mut Cluster,
    client: &Client,
    topic: &str,
    role: TargetRole<'_>,
    journal: &Journal,
    announce: impl Fn(&str),
) -> Result<FaultOutcome, FaultError> {
    sleep(step.at.saturating_sub(journal.elapsed())).await;
    let target = match step.fault {
        Fault::KillLeader { partition, .. }
        | Fault::PauseLeader { partition, .. }
        | Fault::Partition { partition, .. } => {
            Some(pick_target(client, topic, role, partition, cluster).await)
        }
        Fault::KillAll { .. } | Fault::RollingRestart | Fault::Damage(_) => None,
        Fault::SlowDisk => {
            let controller = client.admin().cluster_status().await?.controller;
            Some(FaultTarget { broker: controller.unwrap_or(BrokerId(1)), role: None })
        }
    };
    let what = describe_fault(step.fault, target.as_ref(), cluster.brokers());
    announce(&what);
    if let Fault::Damage(round) = step.fault {
        return damage::inject(round, cluster, client, topic, journal, what).await;
    }
    if let (Fault::SlowDisk, Some(target)) = (step.fault, &target) {
        return slow_disk::inject(target.broker, cluster, client, journal, what).await;
    }
    let at = journal.start_fault(&what);
    match (step.fault, target) {
        (Fault::KillLeader { downtime, .. }, Some(target)) => {
            find_node(cluster, target.broker)?.kill()?;
            sleep(downtime).await;
            find_node(cluster, target.broker)?.start()?;
        }
        (Fault::PauseLeader { downtime, .. }, Some(target)) => {
            find_node(cluster, target.broker)?.pause()?;
            sleep(downtime).await;
            find_node(cluster, target.broker)?.resume()?;
        }
        (Fault::Partition { downtime, .. }, Some(target)) => {
            find_node(cluster, target.broker)?.cut_off_clients();
            sleep(downtime).await;
            find_node(cluster, target.broker)?.reconnect_clients();
        }
        (Fault::KillAll { downtime }, _) => {
            for node in cluster.nodes_mut() {
                node.kill()?;
            }
            sleep(downtime).await;
        }
        (Fault::RollingRestart, _) => {
            for node in cluster.nodes_mut() {
                node.terminate().await?;
                node.start()?;
                node.wait_ready().await?;
            }
        }
        (Fault::KillLeader { .. } | Fault::PauseLeader { .. } | Fault::Partition { .. }, None)
        | (Fault::Damage(_) | Fault::SlowDisk, _) => {}
    }
    cluster.heal().await?;
    journal.note("everything runs again");
    let has_resumed = wait_for_writes(journal).await;
    let unavailable = journal.end_fault().unwrap_or_default();
    Ok(FaultOutcome { at, what, unavailable, has_resumed, repairs: Vec::new(), relief: None })
}

struct FaultTarget {
    broker: BrokerId,
    /// The broker's role, and for how many partitions or transactional ids it has it, if known.
    role: Option<(&'static str, usize)>,
}

async fn pick_target(
    client: &Client,
    topic: &str,
    role: TargetRole<'_>,
    partition: u32,
    cluster: &mut Cluster,
) -> FaultTarget {
    let brokers =
        timeout(LOOKUP_TIME_MAX, find_brokers(client, topic, role)).await.ok().flatten().unwrap_or_default();
    let chosen = brokers.get(partition as usize % brokers.len().max(1)).copied().flatten();
    match chosen.filter(|broker| cluster.node(*broker).is_some()) {
        Some(broker) => {
            let name = if matches!(role, TargetRole::Leader) { "leader" } else { "coordinator" };
            let count = brokers.iter().filter(|found| **found == chosen).count();
            FaultTarget { broker, role: Some((name, count)) }
        }
        // The lookup failed, so any broker will do.
        None => FaultTarget { broker: BrokerId(partition % cluster.brokers() + 1), role: None },
    }
}

/// Returns the leader of each partition, or the coordinator of each transactional id, in order.
async fn find_brokers(client: &Client, topic: &str, role: TargetRole<'_>) -> Option<Vec<Option<BrokerId>>> {
    match role {
        TargetRole::Leader => {
            let topic = client.admin().describe_topic(topic).await.ok()?;
            Some(topic.partitions.iter().map(|partition| partition.leader).collect())
        }
        TargetRole::Coordinator(ids) => {
            let listed = client.admin().list_transactions(&TransactionFilter::default()).await.ok()?;
            let wanted = listed.transactions.iter().filter(|found| ids.contains(&found.transactional_id));
            Some(wanted.map(|found| Some(found.coordinator)).collect())
        }
    }
}

fn find_node(cluster: &mut Cluster, broker: BrokerId) -> Result<&mut Node, ClusterError> {
    cluster.node(broker).ok_or(ClusterError::NotRunning(broker))
}

fn describe_fault(fault: Fault, target: Option<&FaultTarget>, brokers: u32) -> String {
    let who = target.map(|target| {
        let role = target.role.map(|(name, count)| format!(" ({name} of {count})")).unwrap_or_default();
        format!("broker {}{role}", target.broker)
    });
    let who = who
        .unwrap_or_else(|| if brokers == 1 { "the broker".into() } else { format!("all {brokers} brokers") });
    match fault {
        Fault::KillLeader { .. } => format!("kill -9 {who}"),
        Fault::PauseLeader { downtime, .. } => format!("SIGSTOP {who} for {:.1} s", downtime.as_secs_f64()),
        Fault::Partition { downtime, .. } => {
            format!("cut clients off {who} for {:.1} s", downtime.as_secs_f64())
        }
        Fault::KillAll { .. } => format!("kill -9 {who}"),
        Fault::RollingRestart => format!("restart {who}"),
        Fault::Damage(round) => format!("damage every replica of partition {}", round.partition),
        Fault::SlowDisk => format!("delay each sync of {who} by {} ms", SYNC_DELAY.as_millis()),
    }
}

/// Returns whether every partition acknowledges a new record within [`RESUME_TIME_MAX`].
pub async fn wait_for_writes(journal: &Journal) -> bool {
    let since = journal.elapsed();
    let deadline = since + RESUME_TIME_MAX;
    while !journal.all_acked_since(since) {
        if journal.elapsed() > deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
