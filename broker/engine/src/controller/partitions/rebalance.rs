//! Plans reassignments that balance replicas, bytes and leaders.
//!
//! The goals, in this order; no step gives up an earlier goal for a later one:
//!
//! 1. A partition's replicas are on as many racks as possible.
//! 2. Brokers hold the same number of replicas of each topic, within one.
//! 3. They hold the same number of replicas in total, within one.
//! 4. They hold the same number of bytes, within a tenth.
//!
//! Preferred leaders are then balanced like replicas. Every step is a strict improvement, so planning
//! terminates, and a balanced cluster has an empty plan.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{BrokerId, CollectBTree, TopicPartition, is_internal_topic};

use super::balance::{BrokerCounts, BrokerPair, ChainSearch};
use crate::controller::brokers::usage::Usage;
use crate::controller::image::{BrokerState, Image};

/// A smaller difference between two brokers is not worth a copy.
const GAP_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The planned moves and the resulting load.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The reassignments.
    pub moves: Vec<Move>,
    /// Each broker's load now.
    pub before: BTreeMap<BrokerId, BrokerLoad>,
    /// Each broker's load after the moves.
    pub after: BTreeMap<BrokerId, BrokerLoad>,
    /// Topics with replicas that must leave a broker, and that no other broker can take.
    pub stuck: Vec<Arc<str>>,
}

/// One partition's move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The partition to reassign.
    pub partition: TopicPartition,
    /// The partition's replicas now, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// The partition's replicas afterwards.
    pub to: Vec<BrokerId>,
}

/// The replicas on one broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerLoad {
    /// The number of replicas on the broker.
    pub replicas: u32,
    /// The total size of the broker's replicas.
    pub bytes: u64,
}

impl Move {
    /// Whether records have to be copied; if not, only the preferred leader changes.
    pub fn needs_data_copy(&self) -> bool {
        self.to.iter().any(|id| !self.from.contains(id))
    }
}

/// Plans a balanced cluster with no replicas on the brokers in `without`. Skips partitions being reassigned.
pub fn plan(image: &Image, without: &BTreeSet<BrokerId>, usage: &Usage) -> Plan {
    let mut draft = DraftPlan::new(image, without, usage);
    let before = draft.loads.clone();
    draft.evacuate_brokers(without);
    while draft.balance_replicas() | draft.balance_bytes() {}
    while draft.balance_leaders() || draft.balance_leaders_by_chains() {}
    Plan { moves: draft.moves(), stuck: draft.unmovable_topics(without), before, after: draft.loads }
}

/// Returns the reassignments that are taking a replica off a broker in `without`. That broker is empty only when they have finished.
pub fn unfinished_moves(image: &Image, without: &BTreeSet<BrokerId>) -> Vec<Move> {
    let mut moves = Vec::new();
    for topic in image.topics() {
        for partition in topic
            .partitions
            .iter()
            .filter(|partition| partition.removing.iter().any(|id| without.contains(id)))
        {
            moves.push(Move {
                partition: TopicPartition { topic: topic.id, partition: partition.index },
                from: partition
                    .replicas
                    .iter()
                    .copied()
                    .filter(|id| !partition.adding.contains(id))
                    .collect(),
                to: partition.target_replicas().collect(),
            });
        }
    }
    moves
}

struct DraftPlan<'a> {
    image: &'a Image,
    /// The brokers that can take replicas.
    destinations: Vec<BrokerId>,
    /// The brokers with full disks. They give up replicas, and take none.
    full: Vec<BrokerId>,
    /// The partitions that can move, topic by topic.
    partitions: Vec<PartitionDraft>,
    topics: Vec<TopicDraft>,
    loads: BTreeMap<BrokerId, BrokerLoad>,
}

struct PartitionDraft {
    id: TopicPartition,
    /// The position of the partition's topic in `DraftPlan::topics`.
    topic: usize,
    replicas: Vec<BrokerId>,
    bytes: u64,
}

struct TopicDraft {
    name: Arc<str>,
    /// The positions of the topic's partitions in `DraftPlan::partitions`.
    partitions: Range<usize>,
    replicas: BrokerCounts,
}

impl<'a> DraftPlan<'a> {
    fn new(image: &'a Image, without: &BTreeSet<BrokerId>, usage: &Usage) -> DraftPlan<'a> {
        let mut loads = image.brokers().map(|broker| (broker.id, BrokerLoad::default())).collect_map();
        let destinations =
            loads.keys().copied().filter(|id| image.is_fully_active(*id) && !without.contains(id)).collect();
        let relieved =
            image.brokers().filter(|broker| broker.state == BrokerState::Relieved).map(|broker| broker.id);
        let full =
            relieved.filter(|id| usage.disks.get(id).is_some_and(|disk| disk.spare_bytes() == 0)).collect();
        let (mut partitions, mut topics) = (Vec::new(), Vec::new());
        for topic in image.topics() {
            let first = partitions.len();
            for partition in &topic.partitions {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                let bytes = usage.replica_bytes(id);
                for broker in partition.target_replicas() {
                    let load = loads.entry(broker).or_default();
                    *load = BrokerLoad { replicas: load.replicas + 1, bytes: load.bytes + bytes };
                }
                if !partition.is_reassigning() {
                    partitions.push(PartitionDraft {
                        id,
                        topic: topics.len(),
                        replicas: partition.replicas.clone(),
                        bytes,
                    });
                }
            }
            let replicas = BrokerCounts::replicas_of(topic);
            topics.push(TopicDraft {
                name: Arc::clone(&topic.name),
                partitions: first..partitions.len(),
                replicas,
            });
        }
        DraftPlan { image, destinations, full, partitions, topics, loads }
    }

    /// Moves replicas off the brokers that leave, and off racks that hold more of their partition than necessary.
    fn evacuate_brokers(&mut self, without: &BTreeSet<BrokerId>) {
        for at in 0..self.partitions.len() {
            let mut holders = self.partitions[at].replicas.clone();
            holders.sort_by_key(|id| !without.contains(id));
            for from in holders {
                let PartitionDraft { replicas, topic, .. } = &self.partitions[at];
                let free = self.destinations.iter().filter(|id| !replicas.contains(id));
                let best = free.map(|to| BrokerPair { from, to: *to }).min_by_key(|route| {
                    let of_topic = self.topics[*topic].replicas.for_broker(route.to);
                    (route.rack_cost(self.image, replicas), of_topic, self.loads[&route.to].replicas)
                });
                if let Some(route) =
                    best.filter(|it| without.contains(&from) || it.rack_cost(self.image, replicas) < 0)
                {
                    self.move_replica(at, route);
                }
            }
        }
    }

    /// Returns whether anything moved.
    fn balance_replicas(&mut self) -> bool {
        let mut has_moved = false;
        for topic in 0..self.topics.len() {
            let count = |draft: &Self, id| draft.topics[topic].replicas.for_broker(id);
            has_moved |= self.move_directly(self.topics[topic].partitions.clone(), count);
            has_moved |= self.move_by_chains(topic);
        }
        has_moved | self.move_directly(0..self.partitions.len(), |draft, id| draft.loads[&id].replicas)
    }

    /// Moves replicas to brokers with a lower `count`. Each pair of brokers visits each partition once.
    fn move_directly(&mut self, partitions: Range<usize>, count: impl Fn(&Self, BrokerId) -> u32) -> bool {
        let (mut unvisited, mut has_moved) = (BTreeMap::new(), false);
        loop {
            let next = |route: BrokerPair| {
                let rest: &mut Range<usize> =
                    unvisited.entry((route.from, route.to)).or_insert_with(|| partitions.clone());
                rest.find(|at| self.can_move(*at, route) && self.keeps_topic_balanced(*at, route))
            };
            let Some((at, route)) = self.find_balancing_move(|id| count(self, id).into(), next) else {
                return has_moved;
            };
            self.move_replica(at, route);
            has_moved = true;
        }
    }

    fn move_by_chains(&mut self, topic: usize) -> bool {
        let (mut search, mut has_moved) = (ChainSearch::new(self.topics[topic].partitions.clone()), false);
        while let Some(chain) = search.next_chain(
            self.destinations.clone(),
            &self.topics[topic].replicas,
            |at, id| self.partitions[at].replicas.contains(&id),
            |at, route| self.can_move(at, route),
        ) {
            chain.into_iter().for_each(|(at, route)| self.move_replica(at, route));
            has_moved = true;
        }
        has_moved
    }

    /// Exchanges large replicas for small ones, which keeps the counts. Returns whether anything moved.
    fn balance_bytes(&mut self) -> bool {
        let mut has_moved = false;
        while let Some(((large, small), route)) =
            self.find_balancing_move(|id| self.loads[&id].bytes, |it| self.find_best_swap(it))
        {
            self.move_replica(large, route);
            self.move_replica(small, route.reversed());
            has_moved = true;
        }
        has_moved
    }

    /// Returns the swap that best narrows two brokers' gap, if the gain exceeds half the bytes copied.
    fn find_best_swap(&self, route: BrokerPair) -> Option<(usize, usize)> {
        let fuller = self.loads[&route.from].bytes;
        let gap = fuller - self.loads[&route.to].bytes;
        if gap < GAP_BYTES_MIN.max(fuller / 10) {
            return None;
        }
        let bytes = |at: &usize| self.partitions[*at].bytes;
        let returned = |topic: &TopicDraft| {
            topic.partitions.clone().filter(|at| self.can_move(*at, route.reversed())).min_by_key(bytes)
        };
        let smallest: Vec<_> = self.topics.iter().map(returned).collect();
        let surplus =
            smallest.iter().flatten().copied().filter(|at| self.keeps_topic_balanced(*at, route.reversed()));
        let smallest_surplus = surplus.min_by_key(bytes);
        let pairs = self.movable_partitions(route).flat_map(|large| {
            let of_other_topic = smallest_surplus.filter(|_| self.keeps_topic_balanced(large, route));
            [smallest[self.partitions[large].topic], of_other_topic]
                .into_iter()
                .flatten()
                .map(move |it| (large, it))
        });
        let gains = pairs.filter_map(|(large, small)| {
            let moved = bytes(&large).checked_sub(bytes(&small))?;
            let gain = 2 * moved.min(gap.checked_sub(moved)?);
            (gain > (bytes(&large) + bytes(&small)) / 2).then_some((gain, (large, small)))
        });
        gains.max().map(|(_, pair)| pair)
    }

    /// Changes preferred leaders among the replicas that partitions have. Returns whether any changed.
    fn balance_leaders(&mut self) -> bool {
        let leaders =
            |partitions: &[PartitionDraft]| BrokerCounts::count(partitions.iter().map(|it| it.replicas[0]));
        let (mut all, mut has_changed) = (leaders(&self.partitions), false);
        for topic in &self.topics {
            let partitions = &mut self.partitions[topic.partitions.clone()];
            let mut own = leaders(partitions);
            for PartitionDraft { replicas, .. } in partitions {
                let able = (1..replicas.len()).filter(|slot| self.destinations.contains(&replicas[*slot]));
                let Some(slot) =
                    able.min_by_key(|it| (own.for_broker(replicas[*it]), all.for_broker(replicas[*it])))
                else {
                    continue;
                };
                let (from, to) = (replicas[0], replicas[slot]);
                let is_better = (own.for_broker(from), all.for_broker(from))
                    > (own.for_broker(to) + 1, all.for_broker(to) + 1);
                if is_better || !self.destinations.contains(&from) {
                    replicas.swap(0, slot);
                    own.move_one(BrokerPair { from, to });
                    all.move_one(BrokerPair { from, to });
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Balances each topic's preferred leaders between brokers that share no suitable partition. Returns whether any changed.
    fn balance_leaders_by_chains(&mut self) -> bool {
        let mut has_changed = false;
        for topic in &self.topics {
            let partitions = &mut self.partitions[topic.partitions.clone()];
            let mut leaders = BrokerCounts::count(partitions.iter().map(|it| it.replicas[0]));
            let mut search = ChainSearch::new(0..partitions.len());
            while let Some(chain) = search.next_chain(
                self.destinations.clone(),
                &leaders,
                |at, id| partitions[at].replicas[0] == id,
                |at, route| partitions[at].replicas.contains(&route.to),
            ) {
                for (at, route) in chain {
                    partitions[at].replicas.sort_by_key(|id| *id != route.to);
                    leaders.move_one(route);
                }
                has_changed = true;
            }
        }
        has_changed
    }

    /// Finds the first possible step between brokers whose weights differ by two or more, heaviest first.
    fn find_balancing_move<T>(
        &self,
        weight: impl Fn(BrokerId) -> u64,
        mut step: impl FnMut(BrokerPair) -> Option<T>,
    ) -> Option<(T, BrokerPair)> {
        let mut sorted: Vec<_> = self
            .destinations
            .iter()
            .chain(&self.full)
            .map(|id| (weight(*id), self.loads[id].replicas, *id))
            .collect();
        sorted.sort_unstable();
        sorted.iter().rev().find_map(|(most, _, from)| {
            let lighter = sorted.iter().take_while(|(least, ..)| least + 2 <= *most);
            lighter
                .map(|(.., to)| BrokerPair { from: *from, to: *to })
                .find_map(|route| Some((step(route)?, route)))
        })
    }

    fn movable_partitions(&self, route: BrokerPair) -> impl Iterator<Item = usize> {
        (0..self.partitions.len()).filter(move |at| self.can_move(*at, route))
    }

    fn can_move(&self, at: usize, route: BrokerPair) -> bool {
        let draft = &self.partitions[at];
        if self.full.contains(&route.to)
            || (self.full.contains(&route.from) && self.is_needed_in_sync(draft.id, route.from))
        {
            return false;
        }
        route.can_move(self.image, &draft.replicas)
    }

    /// Whether the replica is one of too few in-sync ones. Its move would not end while the others lack the space to catch up.
    fn is_needed_in_sync(&self, id: TopicPartition, broker: BrokerId) -> bool {
        self.image.topic(id.topic).zip(self.image.partition(id)).is_some_and(|(topic, partition)| {
            partition.in_sync.contains(&broker)
                && partition.in_sync.len() < topic.config.min_insync_replicas as usize
        })
    }

    fn keeps_topic_balanced(&self, at: usize, route: BrokerPair) -> bool {
        let replicas = &self.topics[self.partitions[at].topic].replicas;
        replicas.for_broker(route.from) > replicas.for_broker(route.to)
    }

    fn move_replica(&mut self, at: usize, route: BrokerPair) {
        let PartitionDraft { replicas, topic, bytes, .. } = &mut self.partitions[at];
        route.replace_in(replicas);
        self.topics[*topic].replicas.move_one(route);
        let from = self.loads.entry(route.from).or_default();
        *from = BrokerLoad { replicas: from.replicas - 1, bytes: from.bytes - *bytes };
        let to = self.loads.entry(route.to).or_default();
        *to = BrokerLoad { replicas: to.replicas + 1, bytes: to.bytes + *bytes };
    }

    fn moves(&self) -> Vec<Move> {
        let moved = |placed: &PartitionDraft| {
            let from = &self.image.partition(placed.id)?.replicas;
            (*from != placed.replicas).then(|| Move {
                partition: placed.id,
                from: from.clone(),
                to: placed.replicas.clone(),
            })
        };
        self.partitions.iter().filter_map(moved).collect()
    }

    /// Internal topics shrink when a broker is removed, if all remaining brokers serve: see [`super::removal`].
    fn unmovable_topics(&self, without: &BTreeSet<BrokerId>) -> Vec<Arc<str>> {
        let can_shrink =
            !self.destinations.is_empty() && self.destinations.len() + without.len() == self.loads.len();
        let is_left = |placed: &PartitionDraft| placed.replicas.iter().any(|id| without.contains(id));
        let left = self.topics.iter().filter(|it| self.partitions[it.partitions.clone()].iter().any(is_left));
        left.map(|topic| Arc::clone(&topic.name))
            .filter(|name| !(can_shrink && is_internal_topic(name)))
            .collect()
    }
}
