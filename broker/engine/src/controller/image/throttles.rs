//! Replication throttles, as Kafka's tools set them: a broker has rates, and a topic lists the replicas that they apply to.
//!
//! A rate is a broker's total. It is split evenly among the replicas that are catching up, and each follower enforces its share.
//! All brokers derive the shares from the same metadata, so a leader's throttle needs no message between them.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::topic_config::{THROTTLED_FOLLOWERS, THROTTLED_LEADERS, values};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, TopicPartition};

use super::{Image, Topic};

/// Limits what a broker receives for its throttled replicas.
pub const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
/// Limits what a broker sends from its throttled replicas.
pub const LEADER_RATE: &str = "leader.replication.throttled.rate";
/// Has no effect, because a broker has one log directory. Kafka's tools set and remove it with the others.
pub const LOG_DIRS_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
/// The names of all rates.
pub const RATE_NAMES: [&str; 3] = [FOLLOWER_RATE, LEADER_RATE, LOG_DIRS_RATE];

/// Bytes per second, by the name of the rate.
pub type Rates = BTreeMap<String, u64>;

/// A replica that is catching up with a leader.
struct CatchUp {
    partition: TopicPartition,
    follower: BrokerId,
    is_follower_throttled: bool,
    /// The leader, if its replica is throttled.
    throttled_leader: Option<BrokerId>,
}

enum ReplicaList {
    All,
    Only(BTreeSet<(PartitionIndex, BrokerId)>),
}

impl Image {
    /// Returns a rate that was set for a broker or, with `None`, as the default for all brokers.
    pub fn throttle_rate(&self, broker: Option<BrokerId>, name: &str) -> Option<u64> {
        self.throttles.get(&broker)?.get(name).copied()
    }

    /// Returns the rate limit of each throttled replica that is catching up on this broker (bytes per second).
    pub fn throttled_replicas(&self, broker: BrokerId) -> BTreeMap<TopicPartition, u64> {
        if self.throttles.is_empty() {
            return BTreeMap::new();
        }
        let mut all = Vec::new();
        self.replicated_topics().for_each(|topic| collect_catch_ups(self, topic, &mut all));
        let mut sent_by = BTreeMap::<BrokerId, u64>::new();
        for leader in all.iter().filter_map(|it| it.throttled_leader) {
            *sent_by.entry(leader).or_default() += 1;
        }
        all.retain(|it| it.follower == broker);
        let received = all.iter().filter(|it| it.is_follower_throttled).count() as u64;
        let rate =
            |broker, name| self.throttle_rate(Some(broker), name).or_else(|| self.throttle_rate(None, name));
        let share = |it: &CatchUp| {
            let own = rate(broker, FOLLOWER_RATE).filter(|_| it.is_follower_throttled);
            let of_leader = it.throttled_leader.and_then(|id| Some(rate(id, LEADER_RATE)? / sent_by[&id]));
            let lowest = own.map(|rate| rate / received).into_iter().chain(of_leader).min()?;
            Some((it.partition, lowest))
        };
        all.iter().filter_map(share).collect_map()
    }

    /// Whether no rate, and no topic with throttled replicas, has changed since `earlier`.
    pub fn has_same_throttles(&self, earlier: &Image) -> bool {
        let has_list = |topic: &Topic| {
            [THROTTLED_LEADERS, THROTTLED_FOLLOWERS].iter().any(|key| topic.notes.inert.contains_key(*key))
        };
        let mut changed =
            self.topic_changes(earlier).flat_map(|change| change.before.into_iter().chain(change.after));
        self.throttles == earlier.throttles
            && (self.throttles.is_empty() || !changed.any(|topic| has_list(topic)))
    }

    pub(crate) fn set_throttles(&mut self, broker: Option<BrokerId>, rates: Rates) {
        match rates.is_empty() {
            true => self.throttles.remove(&broker),
            false => self.throttles.insert(broker, rates),
        };
    }
}

/// Adds the replicas of a topic with throttled replicas that can copy from a leader now, and that no commit waits for.
fn collect_catch_ups(image: &Image, topic: &Topic, all: &mut Vec<CatchUp>) {
    let lists = [THROTTLED_LEADERS, THROTTLED_FOLLOWERS].map(|key| topic.notes.inert.get(key));
    if lists == [None, None] {
        return;
    }
    let [leaders, followers] = lists.map(|list| ReplicaList::parse(list.map_or("", String::as_str)));
    for partition in &topic.partitions {
        let Some(leader) = partition.leader else { continue };
        let is_behind = |id: &BrokerId| image.is_active(*id) && !partition.relies_on_replica(*id);
        all.extend(partition.replicas.iter().copied().filter(is_behind).map(|follower| CatchUp {
            partition: TopicPartition { topic: topic.id, partition: partition.index },
            follower,
            is_follower_throttled: followers.contains(partition.index, follower),
            throttled_leader: leaders.contains(partition.index, leader).then_some(leader),
        }));
    }
}

impl ReplicaList {
    /// Skips items that name no replica: Kafka's check of the list lets `:` and huge numbers pass.
    fn parse(list: &str) -> ReplicaList {
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            Some((PartitionIndex(partition.parse().ok()?), BrokerId(broker.parse().ok()?)))
        };
        match list {
            "*" => ReplicaList::All,
            _ => ReplicaList::Only(values::items(list).filter_map(replica).collect_set()),
        }
    }

    fn contains(&self, partition: PartitionIndex, broker: BrokerId) -> bool {
        match self {
            ReplicaList::All => true,
            ReplicaList::Only(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}
