//! Changes a topic's replication factor, spreads its leaders over new replicas, and adjusts `min.insync.replicas`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_client::{
    BrokerId, BrokerState, BrokerStatus, Client, Error, PartitionDescription, PartitionIndex,
    TopicAlteration, TopicDescription,
};
use quire_protocol::CollectBTree;

use super::partitions::is_moving;
use super::settings::{MIN_IN_SYNC, setting_of};
use crate::advice;
use crate::connect;
use crate::failure::Failure;

/// From this replication factor on, `min.insync.replicas` becomes 2, as for new topics.
const MIN_IN_SYNC_FROM_REPLICAS: usize = 3;
/// How long a change waits for the controller to raise `min.insync.replicas`.
const RAISE_TIME_MAX: Duration = Duration::from_secs(5);
const RAISE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to check whether new replicas are in sync.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The reassignments that give every partition of a topic the same number of replicas.
#[derive(Debug)]
pub struct ReplicaPlan {
    topic: String,
    wanted: usize,
    changes: Vec<ReplicaChange>,
    lowered_min_in_sync: Option<usize>,
    raised_min_in_sync: Option<usize>,
}

/// The replicas of one partition before and after a [`ReplicaPlan`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ReplicaChange {
    pub partition: PartitionIndex,
    /// Its replicas after any reassignment that is already running.
    pub before: Vec<BrokerId>,
    /// Its new replicas, the preferred leader first.
    pub after: Vec<BrokerId>,
}

impl ReplicaPlan {
    /// Chooses `wanted` replicas for each partition.
    ///
    /// # Errors
    /// If the cluster has too few brokers, or its status cannot be read.
    pub async fn new(
        client: &Client,
        topic: &TopicDescription,
        wanted: usize,
    ) -> Result<ReplicaPlan, Failure> {
        let brokers = client.admin().cluster_status().await?.brokers;
        if wanted > brokers.len() {
            let why =
                format!("{wanted} replicas need {wanted} brokers, and the cluster has {}", brokers.len());
            return Err(
                Failure::failed(why).hint(format!("let more brokers join: {}", advice!("cluster token")))
            );
        }
        let mut placement = Placement::new(&brokers);
        let changes = topic.partitions.iter().map(|partition| ReplicaChange {
            partition: partition.partition,
            before: target_replicas(partition),
            after: placement.choose_replicas(partition, wanted),
        });
        let mut changes: Vec<_> = changes.collect();
        spread_leaders(&mut changes, &brokers);
        changes.retain(|change| change.before != change.after);
        let min_in_sync: usize = setting_of(topic, MIN_IN_SYNC).parse().unwrap_or(1);
        let default = match topic.overrides.contains_key(MIN_IN_SYNC) {
            true => min_in_sync,
            false => default_min_in_sync(client, wanted).await,
        };
        Ok(ReplicaPlan {
            topic: topic.name.clone(),
            wanted,
            changes,
            lowered_min_in_sync: (min_in_sync > wanted).then_some(wanted),
            raised_min_in_sync: (default > min_in_sync
                && (min_in_sync == 1 || wanted > topic.replicas as usize))
                .then_some(default),
        })
    }

    /// Returns the partitions that get other replicas.
    pub fn changes(&self) -> &[ReplicaChange] {
        &self.changes
    }

    /// Returns the new value of `min.insync.replicas`, if the plan changes it.
    pub fn min_in_sync(&self) -> Option<usize> {
        self.lowered_min_in_sync.or(self.raised_min_in_sync)
    }

    /// Reassigns the partitions, waits until the replicas are in sync, and elects the new leaders.
    /// Passes a sentence about each step to `report`.
    ///
    /// # Errors
    /// If a request fails. Reassignments that have started continue.
    pub async fn apply(&self, client: &Client, report: impl Fn(&str)) -> Result<(), Failure> {
        let (admin, about) = (client.admin(), |error| connect::topic_failure(&self.topic, error));
        if let Some(replicas) = self.lowered_min_in_sync {
            report(&self.set_min_in_sync(client, replicas).await?);
        }
        let mut changed = BTreeSet::new();
        for change in &self.changes {
            admin.reassign(&self.topic, change.partition, Some(&change.after)).await.map_err(about)?;
            changed.insert(change.partition);
        }
        if !changed.is_empty() {
            report(
                "waiting until all replicas have all records; if this is interrupted, they are copied anyway",
            );
            wait_in_sync(client, &self.topic, &changed, self.wanted).await.map_err(about)?;
        }
        // Raise the minimum only now, or appends would wait for replicas that are still copying.
        if let Some(replicas) = self.raised_min_in_sync {
            report(&self.raise_min_in_sync(client, replicas).await?);
        }
        if self.changes.iter().any(|change| change.grows() && change.before.first() != change.after.first()) {
            admin.elect_preferred_leaders(Some(&self.topic)).await.map_err(about)?;
            report("the new replicas lead their share of the partitions");
        }
        Ok(())
    }

    /// Waits for the controller, which keeps the value inherited. Sets the value if the controller does not raise it.
    async fn raise_min_in_sync(&self, client: &Client, replicas: usize) -> Result<String, Failure> {
        let deadline = Instant::now() + RAISE_TIME_MAX;
        while !self.changes.is_empty() && Instant::now() < deadline {
            let topic = client.admin().describe_topic_metadata(&self.topic).await?;
            if setting_of(&topic, MIN_IN_SYNC) == replicas.to_string() {
                return Ok(format!("{MIN_IN_SYNC} is {replicas} now"));
            }
            tokio::time::sleep(RAISE_POLL_INTERVAL).await;
        }
        self.set_min_in_sync(client, replicas).await
    }

    /// Returns the sentence that reports the change.
    async fn set_min_in_sync(&self, client: &Client, replicas: usize) -> Result<String, Failure> {
        let alteration = TopicAlteration::new(&self.topic);
        // A value that is unset rises again when replicas are added. With a default of the cluster, it would not become 1.
        let alteration =
            match replicas == 1 && default_min_in_sync(client, MIN_IN_SYNC_FROM_REPLICAS - 1).await == 1 {
                true => alteration.unset(MIN_IN_SYNC),
                false => alteration.set(MIN_IN_SYNC, replicas.to_string()),
            };
        client.admin().alter_topic(alteration).await?;
        Ok(format!("{MIN_IN_SYNC} is {replicas} now"))
    }
}

/// Returns the `min.insync.replicas` of a new topic. A user who may not read the cluster's defaults gets the built-in one.
async fn default_min_in_sync(client: &Client, replicas: usize) -> usize {
    let defaults = client.admin().topic_defaults().await.ok();
    let of_cluster = defaults.and_then(|defaults| defaults.overrides.get(MIN_IN_SYNC)?.parse().ok());
    of_cluster.unwrap_or(if replicas >= MIN_IN_SYNC_FROM_REPLICAS { 2 } else { 1 }).min(replicas)
}

impl ReplicaChange {
    fn grows(&self) -> bool {
        self.after.len() > self.before.len()
    }
}

/// Reorders the replicas of growing partitions, so that serving brokers are the preferred leaders of equal shares: first of this
/// topic, then of all. Every step is a strict improvement, so the loop ends, and even leaders stay.
fn spread_leaders(partitions: &mut [ReplicaChange], brokers: &[BrokerStatus]) {
    let serving = brokers.iter().filter(|status| status.state == BrokerState::Unfenced);
    let mut led: BTreeMap<_, (i64, i64)> =
        serving.map(|status| (status.broker.id, (0, status.preferred.into()))).collect_map();
    for leader in partitions.iter().filter_map(|change| change.after.first()) {
        led.entry(*leader).and_modify(|(of_topic, _)| *of_topic += 1);
    }
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for ReplicaChange { after, .. } in partitions.iter_mut().filter(|change| change.grows()) {
            let idlest = (1..after.len()).filter_map(|at| Some((*led.get(&after[at])?, at))).min();
            let Some((from, (to, at))) = led.get(&after[0]).copied().zip(idlest) else { continue };
            let raised = (to.0 + 1, to.1 + 1);
            if from > raised {
                led.extend([(after[0], (from.0 - 1, from.1 - 1)), (after[at], raised)]);
                after[..=at].rotate_right(1);
                has_changed = true;
            }
        }
    }
}

/// Waits until the reassignments finish. Stale metadata shows none, so this also checks the replica count.
async fn wait_in_sync(
    client: &Client,
    topic: &str,
    changed: &BTreeSet<PartitionIndex>,
    wanted: usize,
) -> Result<(), Error> {
    let is_done = |partition: &PartitionDescription| {
        let is_known = partition.replicas.len() == wanted || !changed.contains(&partition.partition);
        is_known && !is_moving(partition)
    };
    loop {
        match client.admin().describe_topic_metadata(topic).await {
            Ok(topic) if topic.partitions.iter().all(is_done) => return Ok(()),
            Err(error) if !error.is_retriable() => return Err(error),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the replicas that a partition will have after its current reassignment.
fn target_replicas(partition: &PartitionDescription) -> Vec<BrokerId> {
    let stays = |id: &&BrokerId| !partition.removing_replicas.contains(id);
    partition.replicas.iter().filter(stays).copied().collect()
}

/// Places replicas as the controller does: prefers unfenced brokers, then distinct racks, then low load.
struct Placement<'a> {
    brokers: &'a [BrokerStatus],
    loads: BTreeMap<BrokerId, u32>,
}

impl<'a> Placement<'a> {
    fn new(brokers: &'a [BrokerStatus]) -> Placement<'a> {
        let loads = brokers.iter().map(|status| (status.broker.id, status.replicas)).collect_map();
        Placement { brokers, loads }
    }

    /// Chooses `wanted` replicas, keeping the leader and as many current replicas as possible.
    fn choose_replicas(&mut self, partition: &PartitionDescription, wanted: usize) -> Vec<BrokerId> {
        let mut chosen = target_replicas(partition);
        while chosen.len() > wanted {
            let spare = (0..chosen.len()).filter(|at| Some(chosen[*at]) != partition.leader);
            let Some(worst) = spare.max_by_key(|at| self.cost(&chosen, chosen[*at])) else { break };
            self.loads.entry(chosen.remove(worst)).and_modify(|load| *load = load.saturating_sub(1));
        }
        while chosen.len() < wanted {
            let free = self.brokers.iter().map(|status| status.broker.id).filter(|id| !chosen.contains(id));
            let Some(best) = free.min_by_key(|id| self.cost(&chosen, *id)) else { break };
            self.loads.entry(best).and_modify(|load| *load += 1);
            chosen.push(best);
        }
        chosen
    }

    /// Ranks a broker as a host for another replica. Tuples compare in order, and lower is better.
    fn cost(&self, chosen: &[BrokerId], id: BrokerId) -> (u8, usize, u32, BrokerId) {
        let status = |id: BrokerId| self.brokers.iter().find(|status| status.broker.id == id);
        let state = match status(id).map(|status| status.state) {
            Some(BrokerState::Unfenced) => 0,
            Some(BrokerState::Draining) => 1,
            Some(BrokerState::Fenced) | None => 2,
        };
        let rack = |id| status(id).and_then(|status| status.broker.rack.clone());
        let on_rack = chosen.iter().filter(|other| **other != id && rack(**other) == rack(id)).count();
        (state, on_rack, self.loads.get(&id).copied().unwrap_or(0), id)
    }
}

#[cfg(test)]
mod tests {
    use quire_client::{Broker, LeaderEpoch, Offset};

    use super::*;

    fn broker(id: u32, rack: &str, replicas: u32) -> BrokerStatus {
        BrokerStatus {
            broker: Broker { id: BrokerId(id), host: "h".into(), port: 1, rack: Some(rack.into()) },
            epoch: 1,
            state: BrokerState::Unfenced,
            leads: 0,
            preferred: 0,
            replicas,
            in_sync: replicas,
        }
    }

    fn partition_on(replicas: &[u32], leader: u32) -> PartitionDescription {
        let replicas: Vec<_> = replicas.iter().map(|id| BrokerId(*id)).collect();
        PartitionDescription {
            partition: PartitionIndex(0),
            leader: Some(BrokerId(leader)),
            leader_epoch: LeaderEpoch(0),
            in_sync_replicas: replicas.clone(),
            replicas,
            eligible_leader_replicas: Vec::new(),
            partition_epoch: 0,
            adding_replicas: Vec::new(),
            removing_replicas: Vec::new(),
            is_recovering: false,
            log_start: Offset(0),
            high_watermark: Offset(0),
            log_end: Offset(0),
            size_bytes: 0,
            error: None,
            logs: Vec::new(),
        }
    }

    fn chosen_replicas(
        placement: &mut Placement<'_>,
        partition: &PartitionDescription,
        wanted: usize,
    ) -> Vec<u32> {
        placement.choose_replicas(partition, wanted).into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_then_to_the_least_loaded() {
        let brokers = [broker(1, "a", 1), broker(2, "a", 0), broker(3, "b", 5), broker(4, "b", 4)];
        let mut placement = Placement::new(&brokers);
        assert_eq!(chosen_replicas(&mut placement, &partition_on(&[1], 1), 3), [1, 4, 2]);
        // Broker 4 now has as many replicas as broker 3.
        assert_eq!(chosen_replicas(&mut placement, &partition_on(&[1], 1), 2), [1, 3]);
        let fenced = BrokerStatus { state: BrokerState::Fenced, ..broker(2, "b", 0) };
        let down = [broker(1, "a", 1), fenced, broker(3, "a", 9)];
        assert_eq!(chosen_replicas(&mut Placement::new(&down), &partition_on(&[1], 1), 2), [1, 3]);
    }

    #[test]
    fn new_replicas_on_serving_brokers_get_their_share_of_leaders() {
        let leaders = |brokers: &[BrokerStatus], before: &[u32]| {
            let mut placement = Placement::new(brokers);
            let mut changes = Vec::from_iter(before.iter().map(|id| ReplicaChange {
                partition: PartitionIndex(0),
                before: vec![BrokerId(*id)],
                after: placement.choose_replicas(&partition_on(&[*id], *id), 3),
            }));
            spread_leaders(&mut changes, brokers);
            Vec::from_iter(changes.iter().map(|change| change.after[0].0))
        };
        let mut brokers =
            [(1, 6), (2, 2), (3, 1)].map(|(id, preferred)| BrokerStatus { preferred, ..broker(id, "a", 0) });
        assert_eq!(leaders(&brokers, &[1; 6]), [3, 2, 3, 2, 1, 1]);
        assert_eq!(leaders(&brokers, &[1]), [3]);
        assert_eq!(leaders(&brokers, &[1, 2, 3]), [1, 2, 3]);
        brokers[2].state = BrokerState::Draining;
        assert_eq!(leaders(&brokers, &[1; 4]), [2, 2, 1, 1]);
    }

    #[test]
    fn the_leader_stays_when_replicas_go() {
        let brokers = [broker(1, "a", 9), broker(2, "a", 1), broker(3, "b", 2)];
        assert_eq!(chosen_replicas(&mut Placement::new(&brokers), &partition_on(&[1, 2, 3], 1), 2), [1, 3]);
        assert_eq!(chosen_replicas(&mut Placement::new(&brokers), &partition_on(&[1, 2, 3], 1), 1), [1]);
    }
}
