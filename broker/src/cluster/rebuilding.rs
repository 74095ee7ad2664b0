//! Drives the engine's [`rebuild`]. Every broker times the absences, so that a new controller does not start again; only the active
//! controller acts and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::Request;
use quire_engine::controller::rebuild::{self, Absences, Obstacle, Plan};
use quire_protocol::BrokerId;
use tokio::time::{Instant, sleep};

use super::ClusterView;
use crate::findings::{Check, Finding, Roughly};
use crate::metadata_log::Metadata;
use crate::threads::blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// After copies were started: small ones are done by then.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);

/// Rebuilds the replicas of brokers that are fenced for `delay`.
pub(super) async fn run(cluster: ClusterView, delay: Duration) {
    let (origin, mut absences) = (Instant::now(), Absences::default());
    loop {
        let mut absent = absences.observe(Time::after_origin(origin.elapsed()), &cluster.metadata.image());
        // A broker that restarts is seen once at most, and is not worth a report.
        absent.retain(|_, time| !time.is_zero());
        let is_busy = if !absent.is_empty() && cluster.is_controller() {
            let waits = absent.into_iter().map(|(broker, time)| (broker, delay.saturating_sub(time)));
            step(&cluster, waits.collect()).await
        } else {
            cluster.findings.report(Check::Rebuild, Vec::new());
            false
        };
        sleep(if is_busy { BUSY_INTERVAL } else { CHECK_INTERVAL.min(delay).max(BUSY_INTERVAL) }).await;
    }
}

/// `waits` is the time until each fenced broker counts as lost. Returns whether copies were started.
async fn step(cluster: &ClusterView, mut waits: BTreeMap<BrokerId, Duration>) -> bool {
    let usage = cluster.usage().await;
    let image = cluster.metadata.image();
    waits.retain(|broker, _| !image.is_active(*broker));
    let planned = Arc::clone(&image);
    let (plan, findings) = blocking(move || {
        let lost: BTreeSet<_> = waits.keys().copied().filter(|broker| waits[broker].is_zero()).collect();
        let outlook = rebuild::plan(&planned, &waits.keys().copied().collect(), &usage);
        let counts = planned.replica_counts();
        let held = |broker| counts.get(broker).copied().unwrap_or(0);
        let findings =
            waits.iter().filter_map(|(broker, wait)| describe(*broker, held(broker), *wait, &outlook));
        (rebuild::plan(&planned, &lost, &usage), findings.collect())
    })
    .await;
    cluster.findings.report(Check::Rebuild, findings);
    let mut has_started = false;
    for reassign in plan.start {
        let (id, replicas) = (reassign.partition, reassign.replicas.clone().unwrap_or_default());
        // An operator may have reassigned it meanwhile.
        if cluster.metadata.image().partition(id) != image.partition(id) {
            continue;
        }
        let (partition, replicas) =
            (image.partition_name(id), Vec::from_iter(replicas.iter().map(|id| id.0)));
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

fn describe(broker: BrokerId, replicas: u32, wait: Duration, outlook: &Plan) -> Option<Finding> {
    let blocked = outlook.blocked.iter().filter(|((lost, _), _)| *lost == broker);
    let obstacles: Vec<_> =
        blocked.map(|((_, why), count)| format!("for {count} of {replicas}, {}", explain(*why))).collect();
    let needs_action = wait.is_zero() && !obstacles.is_empty();
    let (summary, detail) = match (replicas, wait.is_zero()) {
        (0, false) => return None,
        (0, true) => (
            format!("broker {broker} is lost and holds no replicas"),
            format!("start it, or run 'quire cluster remove {broker}'"),
        ),
        (_, false) => {
            let but = if obstacles.is_empty() { "" } else { "; but " };
            let detail = format!("in {}, unless it returns{but}{}", Roughly(wait), obstacles.join("; "));
            (format!("the replicas of broker {broker} will be rebuilt on other brokers"), detail)
        }
        _ if needs_action => (format!("replicas of broker {broker} cannot be rebuilt"), obstacles.join("; ")),
        _ => (format!("the replicas of broker {broker} are being rebuilt"), format!("{replicas} left")),
    };
    Some(Finding { summary, detail, needs_action })
}

fn explain(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NoLeader => "there is no leader to copy from (start the brokers that are down)",
        Obstacle::NoBroker => "every serving broker has a replica already (add a broker)",
        Obstacle::NoSpace => {
            "no other broker reports enough space (free some, add a broker, or finish the upgrade)"
        }
    }
}
