//! Drives the engine's [`rebuild`]. Every broker tracks how long others have been fenced, so that a failover
//! does not reset the timers. Only the active controller acts and reports.

mod stalls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::blocking;
use quire_cluster::cluster::ClusterView;
use quire_engine::Time;
use quire_engine::controller::brokers::usage::Usage;
use quire_engine::controller::partitions::rebuild::{self, FencedSince, Plan, RebuildBlocker};
use quire_engine::controller::{Image, Request};
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_peers::usage::{self, ReplicaSizes};
use quire_protocol::advice::Sentence;
use quire_protocol::{BrokerId, CollectBTree, TopicPartition, command, sentence};
use tokio::time::{Instant, sleep};

use stalls::StallTracker;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The check interval after copies were started; small ones finish within it.
const BUSY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A copy has stalled once it makes no progress for the rebuild delay, clamped to these bounds.
const STALL_TIME_MIN: Duration = Duration::from_secs(5);
const STALL_TIME_MAX: Duration = Duration::from_secs(60);
/// A broker's absence is reported after the rebuild delay divided by this: three minutes by default.
const QUIET_SHARE_OF_DELAY: u32 = 10;
/// The most stalled replica copies that one health warning names.
const REPORTED_COPIES_MAX: usize = 5;

/// A partition, and the broker that it is copied to.
type Replica = (TopicPartition, BrokerId);

pub async fn rebuild_lost_replicas(cluster: ClusterView, delay: Duration) {
    let origin = Instant::now();
    let mut absences = FencedSince::default();
    let mut stalls = StallTracker::new(delay.clamp(STALL_TIME_MIN, STALL_TIME_MAX));
    loop {
        let now = Time::after_origin(origin.elapsed());
        let mut absent = absences.update_downtimes(now, &cluster.metadata.image());
        // A restart needs no advice about a rebuild.
        absent.retain(|_, time| *time > delay / QUIET_SHARE_OF_DELAY);
        let is_busy = if !absent.is_empty() && cluster.is_controller() {
            let waits = absent.into_iter().map(|(broker, time)| (broker, delay.saturating_sub(time)));
            start_due_rebuilds(&cluster, waits.collect_map(), &mut stalls, now).await
        } else {
            stalls.find_stalled(now, []);
            cluster.findings.report(Reporter::Rebuild, Vec::new());
            false
        };
        sleep(if is_busy { BUSY_CHECK_INTERVAL } else { CHECK_INTERVAL.min(delay).max(BUSY_CHECK_INTERVAL) })
            .await;
    }
}

/// `waits` is the time until each fenced broker counts as lost. Returns whether copies were started.
async fn start_due_rebuilds(
    cluster: &ClusterView,
    mut waits: BTreeMap<BrokerId, Duration>,
    stalls: &mut StallTracker<Replica>,
    now: Time,
) -> bool {
    let (usage, sizes) = usage::collect_disk_usage(&cluster.peers, &cluster.metadata.image()).await;
    let image = cluster.metadata.image();
    waits.retain(|broker, _| !image.is_active(*broker));
    let planned = Arc::clone(&image);
    let (plan, copies, mut findings) = blocking(move || {
        let lost = waits.keys().copied().filter(|broker| waits[broker].is_zero()).collect_set();
        let outlook = rebuild::plan(&planned, &waits.keys().copied().collect_set(), &usage);
        let counts = planned.replica_counts();
        let held = |broker| counts.get(broker).copied().unwrap_or(0);
        let findings = waits.iter().filter_map(|(broker, wait)| {
            let mut finding = describe_rebuild(*broker, held(broker), *wait, &outlook)?;
            // The table of brokers in the status leaves deleted topics out.
            let partitions = planned.topics().flat_map(|topic| &topic.partitions);
            let live = partitions.filter(|partition| partition.replicas.contains(broker)).count() as u32;
            if let deleted @ 1.. = held(broker) - live {
                finding.detail =
                    sentence!("{}; {deleted} of its replicas belong to deleted topics", finding.detail);
            }
            Some(finding)
        });
        let plan = rebuild::plan(&planned, &lost, &usage);
        let copies = remaining_bytes(pending_copies(&planned, &lost, &plan), &usage, &sizes);
        (plan, copies, Vec::from_iter(findings))
    })
    .await;
    findings.extend(describe_stall(&image, &stalls.find_stalled(now, copies), stalls.stall_time));
    cluster.findings.report(Reporter::Rebuild, findings);
    let mut has_started = false;
    for reassign in plan.start {
        let id = reassign.partition;
        let replicas = reassign.replicas.clone().unwrap_or_default();
        // An operator may have reassigned the partition meanwhile.
        if cluster.metadata.image().partition(id) != image.partition(id) {
            continue;
        }
        let partition = image.partition_name(id);
        let replicas = Vec::from_iter(replicas.iter().map(|id| id.0));
        match cluster.metadata.propose(Request::Reassign(reassign)).await {
            Ok(_) => {
                has_started = true;
                tracing::info!(partition, ?replicas, "rebuilding a replica of a lost broker");
            }
            Err(error) => tracing::info!(partition, %error, "cannot start to rebuild a replica; retrying"),
        }
    }
    has_started
}

/// Returns the replicas a rebuild awaits. Planned ones count, because the controller may keep rejecting them.
fn pending_copies(image: &Image, lost: &BTreeSet<BrokerId>, plan: &Plan) -> Vec<Replica> {
    let mut copies = Vec::new();
    for (topic, partition) in
        image.replicated_topics().flat_map(|topic| topic.partitions.iter().map(|it| (topic.id, it)))
    {
        let id = TopicPartition { topic, partition: partition.index };
        let target = match plan.start.iter().find(|reassign| reassign.partition == id) {
            Some(reassign) => reassign.replicas.clone().unwrap_or_default(),
            None if partition.removing.iter().any(|broker| lost.contains(broker)) => {
                partition.target_replicas().collect()
            }
            None => continue,
        };
        let behind =
            target.into_iter().filter(|broker| !partition.in_sync.contains(broker) && !lost.contains(broker));
        copies.extend(behind.map(|broker| (id, broker)));
    }
    copies
}

fn remaining_bytes(copies: Vec<Replica>, usage: &Usage, sizes: &ReplicaSizes) -> Vec<(Replica, u64)> {
    let bytes =
        |copy: Replica| usage.replica_bytes(copy.0).saturating_sub(sizes.get(&copy).copied().unwrap_or(0));
    // Each replica compacts by itself, so a copy may be the largest while it is behind. Its size then says nothing about progress.
    let is_largest = |copy: &Replica| bytes(*copy) == 0 && usage.replica_bytes(copy.0) > 0;
    copies.into_iter().filter(|copy| !is_largest(copy)).map(|copy| (copy, bytes(copy))).collect()
}

fn describe_stall(image: &Image, stalled: &[Replica], stall_time: Duration) -> Option<Finding> {
    let name = |(id, broker): &Replica| format!("{} on broker {broker}", image.partition_name(*id));
    (!stalled.is_empty()).then(|| Finding {
        summary: "the rebuild of replicas has stalled".to_owned(),
        detail: sentence!(
            "{} made no progress in {}; check the disk and the log there, and the topic's catch.up.bytes.per.second",
            Vec::from_iter(stalled.iter().take(REPORTED_COPIES_MAX).map(name)).join(", "),
            RoundedDuration(stall_time)
        ),
        check: Check::RebuildStalled,
    })
}

fn describe_rebuild(broker: BrokerId, replicas: u32, wait: Duration, outlook: &Plan) -> Option<Finding> {
    let blocked = outlook.blocked.iter().filter(|((lost, _), _)| *lost == broker);
    let possible = replicas.saturating_sub(blocked.clone().map(|(_, count)| count).sum());
    let obstacles: Vec<_> = blocked
        .map(|((_, why), count)| sentence!("for {count} of {replicas}, {}", describe_obstacle(*why)))
        .collect();
    let listed =
        obstacles.iter().cloned().reduce(|before, next| sentence!("{before}; {next}")).unwrap_or_default();
    let needs_action = wait.is_zero() && !obstacles.is_empty();
    let (summary, detail) = match (replicas, wait.is_zero()) {
        (0, false) => return None,
        (0, true) => (
            format!("broker {broker} is lost and holds no replicas"),
            sentence!("start it, or run '{}'", command!("cluster remove {}", broker)),
        ),
        (_, false) if obstacles.is_empty() => (
            format!("the replicas of broker {broker} will be rebuilt on other brokers"),
            sentence!("in {}, unless it returns", RoundedDuration(wait)),
        ),
        (_, false) => (
            format!(
                "{} the replicas of broker {broker}",
                if possible == 0 {
                    "no other broker can take over"
                } else {
                    "other brokers can take over only some of"
                }
            ),
            sentence!(
                "start broker {broker}, or prepare the rebuild: {}; the first attempt is in {}",
                listed,
                RoundedDuration(wait)
            ),
        ),
        _ if needs_action => (format!("replicas of broker {broker} cannot be rebuilt"), listed),
        _ => (format!("the replicas of broker {broker} are being rebuilt"), sentence!("{replicas} left")),
    };
    Some(Finding {
        summary,
        detail,
        check: if needs_action { Check::RebuildBlocked } else { Check::BrokerAbsent },
    })
}

fn describe_obstacle(obstacle: RebuildBlocker) -> Sentence {
    match obstacle {
        RebuildBlocker::NoLeader => {
            "there is no leader to copy from (start the brokers that are down)".into()
        }
        RebuildBlocker::NoWitness => {
            sentence!(
                "no intact replica has confirmed the leader (start the brokers that are down, or accept its log: {})",
                command!("topic elect TOPIC --unclean PARTITION")
            )
        }
        RebuildBlocker::NoBroker => "every serving broker has a replica already (add a broker)".into(),
        RebuildBlocker::NoSpace => "no other broker reports enough space (free some, or add a broker)".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuild_is_promised_only_as_far_as_it_is_possible() {
        let summary = |blocked: Option<u32>| {
            let mut outlook = Plan::default();
            outlook.blocked.extend(blocked.map(|count| ((BrokerId(2), RebuildBlocker::NoBroker), count)));
            describe_rebuild(BrokerId(2), 21, Duration::from_secs(600), &outlook)
                .expect("it has replicas")
                .summary
        };
        assert_eq!(summary(None), "the replicas of broker 2 will be rebuilt on other brokers");
        assert_eq!(summary(Some(20)), "other brokers can take over only some of the replicas of broker 2");
        assert_eq!(summary(Some(21)), "no other broker can take over the replicas of broker 2");
    }
}
