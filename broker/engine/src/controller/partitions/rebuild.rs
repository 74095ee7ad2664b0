//! Rebuilds the replicas of lost brokers on other brokers.
//!
//! A broker is lost once it has been fenced for a configured time. Each of its replicas becomes an ordinary reassignment, so nothing
//! is dropped before the new replica is in sync. A partition without a leader is never touched: the lost broker may have its only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_protocol::{BrokerId, CollectBTree, TopicPartition, limits};

use super::balance::BrokerCounts;
use crate::Time;
use crate::controller::Reassign;
use crate::controller::brokers::usage::Usage;
use crate::controller::image::{Image, Partition};

/// Since when each fenced broker has been fenced.
#[derive(Debug, Default)]
pub struct FencedSince {
    /// By broker and broker epoch: a new registration starts the time again.
    since: BTreeMap<(BrokerId, u64), Time>,
}

/// The next step of a rebuild.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The reassignments to start now.
    pub start: Vec<Reassign>,
    /// How many replicas of each lost broker cannot be rebuilt, by reason.
    pub blocked: BTreeMap<(BrokerId, RebuildBlocker), u32>,
}

/// Why a replica cannot be rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RebuildBlocker {
    /// The partition has no leader to copy from.
    NoLeader,
    /// No witness can confirm the leader, so a new replica could not get in sync.
    NoWitness,
    /// Every serving broker has a replica of the partition already.
    NoBroker,
    /// No other broker reports enough space.
    NoSpace,
}

struct CandidateBroker {
    replicas: u32,
    /// The disk space that the broker can spare; `None` if the broker did not report its disk.
    spare_bytes: Option<u64>,
}

impl FencedSince {
    /// Returns the fenced brokers, and for how long each has been fenced.
    pub fn update_downtimes(&mut self, now: Time, image: &Image) -> BTreeMap<BrokerId, Duration> {
        let fenced = image.brokers().filter(|broker| !broker.is_active()).map(|it| (it.id, it.epoch));
        self.since = fenced.map(|key| (key, self.since.get(&key).copied().unwrap_or(now))).collect_map();
        self.since.iter().map(|((broker, _), since)| (*broker, now.since(*since))).collect_map()
    }
}

/// Plans so that at most [`limits::REBUILD_COPIES_MAX`] partitions are rebuilt at once. Those with the fewest in-sync replicas go first,
/// and those of deleted topics last.
pub fn plan(image: &Image, lost: &BTreeSet<BrokerId>, usage: &Usage) -> Plan {
    let mut destinations = candidate_brokers(image, usage);
    // An operator's moves do not count: they must not hold back a partition that lacks a replica.
    let rebuilding = all_partitions(image).filter(|(_, it)| it.removing.iter().any(|id| lost.contains(id)));
    // Nor do copies that wait for a witness, which may never return.
    let is_copying =
        |it: &Partition| !it.lacks_witness(image) && catching_up_brokers(image, it).next().is_some();
    let copying = rebuilding.filter(|(_, it)| is_copying(it)).count();
    let mut affected: Vec<_> =
        all_partitions(image).filter(|(_, it)| it.target_replicas().any(|id| lost.contains(&id))).collect();
    affected.sort_by_key(|(id, partition)| (image.is_soft_deleted(id.topic), partition.in_sync.len()));
    let mut plan = Plan::default();
    let mut topic_replicas = BTreeMap::new();
    for (id, partition) in affected {
        let count = || {
            image.replicated_topic(id.topic).map(|topic| BrokerCounts::replicas_of(topic)).unwrap_or_default()
        };
        let of_topic = topic_replicas.entry(id.topic).or_insert_with(count);
        let mut target: Vec<_> = partition.target_replicas().collect();
        for (slot, broker) in partition.target_replicas().enumerate().filter(|(_, id)| lost.contains(id)) {
            let taken = match partition.leader {
                Some(_) if partition.lacks_witness(image) => Err(RebuildBlocker::NoWitness),
                Some(_) => {
                    reserve_destination(image, &mut destinations, of_topic, &target, usage.replica_bytes(id))
                }
                None => Err(RebuildBlocker::NoLeader),
            };
            match taken {
                Ok(destination) => target[slot] = destination,
                Err(obstacle) => *plan.blocked.entry((broker, obstacle)).or_default() += 1,
            }
        }
        let is_changed = !partition.target_replicas().eq(target.iter().copied());
        if is_changed && copying + plan.start.len() < limits::REBUILD_COPIES_MAX {
            plan.start.push(Reassign { partition: id, replicas: Some(target) });
        }
    }
    plan
}

fn all_partitions(image: &Image) -> impl Iterator<Item = (TopicPartition, &Partition)> {
    image.replicated_topics().flat_map(|topic| {
        topic.partitions.iter().map(|it| (TopicPartition { topic: topic.id, partition: it.index }, &**it))
    })
}

/// The brokers that are fetching a new replica of this partition.
fn catching_up_brokers<'a>(
    image: &'a Image,
    partition: &'a Partition,
) -> impl Iterator<Item = BrokerId> + 'a {
    let behind = partition.adding.iter().copied().filter(|id| !partition.in_sync.contains(id));
    behind.filter(|id| partition.leader.is_some() && image.is_fully_active(*id))
}

/// Returns the unfenced brokers, with their spare space reduced by the copies in progress.
fn candidate_brokers(image: &Image, usage: &Usage) -> BTreeMap<BrokerId, CandidateBroker> {
    let counts = image.replica_counts();
    let destination = |broker: BrokerId| {
        let arriving =
            all_partitions(image).filter(|(_, it)| catching_up_brokers(image, it).any(|id| id == broker));
        let promised = arriving.map(|(id, _)| usage.replica_bytes(id)).fold(0, u64::saturating_add);
        let spare_bytes = usage.disks.get(&broker).map(|disk| disk.spare_bytes().saturating_sub(promised));
        (broker, CandidateBroker { replicas: counts.get(&broker).copied().unwrap_or(0), spare_bytes })
    };
    image
        .brokers()
        .map(|broker| broker.id)
        .filter(|id| image.takes_replicas(*id))
        .map(destination)
        .collect_map()
}

/// Reserves a replica on a broker with space: on a rack with no live one, then with the fewest of the topic, then of all topics.
fn reserve_destination(
    image: &Image,
    destinations: &mut BTreeMap<BrokerId, CandidateBroker>,
    of_topic: &mut BrokerCounts,
    replicas: &[BrokerId],
    bytes: u64,
) -> Result<BrokerId, RebuildBlocker> {
    let rack = |id: BrokerId| image.broker(id).map(|broker| broker.rack.as_str());
    let on_rack = |id| replicas.iter().filter(|it| image.is_active(**it) && rack(**it) == rack(id)).count();
    let mut free = destinations.iter_mut().filter(|(id, _)| !replicas.contains(id)).peekable();
    free.peek().ok_or(RebuildBlocker::NoBroker)?;
    let fitting =
        free.filter(|(_, it)| it.spare_bytes > Some(bytes) && it.replicas < limits::BROKER_PARTITIONS_MAX);
    let (id, destination) = fitting
        .min_by_key(|(id, it)| (on_rack(**id), of_topic.for_broker(**id), it.replicas))
        .ok_or(RebuildBlocker::NoSpace)?;
    of_topic.increment(*id);
    destination.replicas += 1;
    destination.spare_bytes = destination.spare_bytes.map(|spare| spare - bytes);
    Ok(*id)
}
