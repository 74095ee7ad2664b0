//! Applies read limits to assignments. A consumer needs one stream for each partition, and a broker limits the streams of a
//! client. A member with more partitions than that fails, the next member gets the same partitions, and fails as well.
//!
//! ```text
//!  all partitions ── excess ──► assignor ── fit ──► targets
//!                      └─ more than all members together can read ─┘ (assigned if a member has capacity)
//! ```
//! A partition counts for its preferred leader. A failover therefore moves no partition between members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use quire_protocol::{BrokerId, CollectBTree, TopicPartition};

use super::subscriber::{Members, SubscriptionGraph};
use super::topics::{Partitions, Topics};
use crate::mutant::{self, Mutant};

type TargetAssignments = BTreeMap<Arc<str>, Partitions>;

fn subscribed_partitions(graph: &SubscriptionGraph, topics: &Topics) -> impl Iterator<Item = TopicPartition> {
    graph.topics.keys().filter_map(|id| topics.topic(*id)).flat_map(|it| it.partitions())
}

/// Returns whether an assignor could exceed a member's read limit. Most groups have too few partitions.
pub(super) fn may_exceed_read_limits(
    members: &Members<'_>,
    graph: &SubscriptionGraph,
    topics: &Topics,
) -> bool {
    if mutant::is_on(Mutant::ReadableAssignment) {
        return false;
    }
    let (mut of_pool, mut of_class) = (vec![0; graph.pools.len()], vec![0; graph.classes.len()]);
    for (id, pool) in &graph.topics {
        of_pool[*pool] += topics.partition_count(*id);
    }
    for (classes, count) in graph.pools.iter().zip(of_pool) {
        classes.iter().for_each(|class| of_class[*class] += count);
    }
    members
        .iter()
        .zip(&graph.class_of)
        .any(|((_, subscriber), class)| of_class[*class] > subscriber.reads_max)
}

/// Returns the partitions beyond the members' combined read limit, previously unassigned ones first.
pub(super) fn excess_partitions(
    members: &Members<'_>,
    graph: &SubscriptionGraph,
    topics: &Topics,
    previous: &TargetAssignments,
) -> Partitions {
    let capacity = members.iter().map(|(_, subscriber)| subscriber.reads_max).sum::<usize>();
    let mut by_broker: BTreeMap<Option<BrokerId>, Vec<TopicPartition>> = BTreeMap::new();
    for partition in subscribed_partitions(graph, topics) {
        by_broker.entry(topics.leader(partition)).or_default().push(partition);
    }
    by_broker.retain(|_, partitions| partitions.len() > capacity);
    if by_broker.is_empty() {
        return Partitions::new();
    }
    let had: Partitions =
        members.iter().filter_map(|(id, _)| previous.get(*id)).flatten().copied().collect_set();
    let excess = by_broker.into_values().flat_map(|mut partitions| {
        partitions.sort_by_key(|partition| (!had.contains(partition), *partition));
        partitions.split_off(capacity)
    });
    excess.collect_set()
}

/// Takes partitions from members that exceed their read limit, and assigns these and `excess` to members with
/// spare capacity. The rest stay unassigned.
pub(super) fn fit_to_read_limits(
    members: &Members<'_>,
    graph: &SubscriptionGraph,
    topics: &Topics,
    previous: &TargetAssignments,
    mut assigned: Vec<Partitions>,
    excess: Partitions,
) -> Vec<Partitions> {
    let is_within_limit = |member: usize| assigned[member].len() <= members[member].1.reads_max;
    if excess.is_empty() && (0..members.len()).all(is_within_limit) {
        return assigned;
    }
    let mut capacities = Capacities::new(members, topics);
    let mut over = excess;
    for (member, assigned) in assigned.iter_mut().enumerate() {
        let had = previous.get(members[member].0);
        // The member keeps its previous partitions first.
        let (kept, new): (Vec<_>, Vec<_>) =
            assigned.iter().copied().partition(|partition| had.is_some_and(|had| had.contains(partition)));
        for partition in kept.into_iter().chain(new) {
            if !capacities.try_reserve(member, partition) {
                assigned.remove(&partition);
                over.insert(partition);
            }
        }
    }
    for (member, (id, subscriber)) in members.iter().enumerate() {
        for partition in previous.get(*id).into_iter().flatten() {
            if over.contains(partition)
                && subscriber.topics.contains(&partition.topic)
                && capacities.try_reserve(member, *partition)
            {
                over.remove(partition);
                assigned[member].insert(*partition);
            }
        }
    }
    let mut alike = BTreeMap::<_, Vec<TopicPartition>>::new();
    for partition in over {
        alike.entry((graph.topics[&partition.topic], topics.leader(partition))).or_default().push(partition);
    }
    let subscribers = graph.subscribers();
    for ((pool, broker), partitions) in alike {
        let candidates = capacities.with_capacity(broker, &subscribers[pool]);
        let mut by_load: BinaryHeap<_> =
            candidates.map(|member| Reverse((assigned[member].len(), member))).collect();
        for partition in partitions {
            while let Some(Reverse((load, member))) = by_load.pop() {
                if capacities.try_reserve(member, partition) {
                    assigned[member].insert(partition);
                    by_load.push(Reverse((load + 1, member)));
                    break;
                }
            }
        }
    }
    assigned
}

/// Returns whether no member exceeds its read limit, and no member has capacity for an unassigned partition.
pub(super) fn is_capacity_optimal(
    members: &Members<'_>,
    graph: &SubscriptionGraph,
    topics: &Topics,
    targets: &TargetAssignments,
) -> bool {
    let mut capacities = Capacities::new(members, topics);
    let mut assigned = Partitions::new();
    for (member, (id, _)) in members.iter().enumerate() {
        for partition in targets.get(*id).into_iter().flatten() {
            if !capacities.try_reserve(member, *partition) {
                return false;
            }
            assigned.insert(*partition);
        }
    }
    let unassigned = subscribed_partitions(graph, topics).filter(|partition| !assigned.contains(partition));
    let kinds = unassigned.map(|it| (graph.topics[&it.topic], topics.leader(it))).collect_set();
    let subscribers = graph.subscribers();
    kinds
        .into_iter()
        .all(|(pool, broker)| capacities.with_capacity(broker, &subscribers[pool]).next().is_none())
}

/// Tracks how many more partitions of each broker the members can read.
struct Capacities<'a> {
    members: &'a Members<'a>,
    topics: &'a Topics,
    /// The number of assigned partitions, by broker and member.
    taken: BTreeMap<Option<BrokerId>, Vec<usize>>,
}

impl<'a> Capacities<'a> {
    fn new(members: &'a Members<'a>, topics: &'a Topics) -> Capacities<'a> {
        Capacities { members, topics, taken: BTreeMap::new() }
    }

    /// Counts a partition against a member's limit. Returns `false` if the member is at its limit.
    fn try_reserve(&mut self, member: usize, partition: TopicPartition) -> bool {
        let broker = self.topics.leader(partition);
        let reads_max = self.members[member].1.reads_max;
        let taken = &mut self.taken.entry(broker).or_insert_with(|| vec![0; self.members.len()])[member];
        if *taken >= reads_max {
            return false;
        }
        *taken += 1;
        true
    }

    /// Returns those of `members` that can read another partition of a broker.
    fn with_capacity(&self, broker: Option<BrokerId>, members: &[usize]) -> impl Iterator<Item = usize> {
        let taken = self.taken.get(&broker);
        members
            .iter()
            .copied()
            .filter(move |member| taken.map_or(0, |taken| taken[*member]) < self.members[*member].1.reads_max)
    }
}
