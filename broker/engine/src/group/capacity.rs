//! Applies read limits to assignments. A consumer needs one stream for each partition, and a broker limits the streams of a
//! client. A member with more partitions than that fails, the next member gets the same partitions, and fails as well.
//!
//! ```text
//!  all partitions ── excess ──► assignor ── fit ──► targets
//!                      └─ more than all members together can read ─┘ (assigned if a member has capacity)
//! ```
//! A partition counts for its preferred leader. A failover therefore moves no partition between members.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{BrokerId, TopicPartition};

use super::subscriber::{Members, subscribed_topics};
use super::topics::{Partitions, Topics};
use crate::mutant::{self, Mutant};

type TargetAssignments = BTreeMap<Arc<str>, Partitions>;

fn subscribed_partitions(members: &Members<'_>, topics: &Topics) -> impl Iterator<Item = TopicPartition> {
    subscribed_topics(members).into_iter().filter_map(|id| topics.topic(id)).flat_map(|it| it.partitions())
}

/// Returns whether an assignor could exceed a member's read limit. Most groups have too few partitions.
pub(super) fn may_exceed_read_limits(members: &Members<'_>, topics: &Topics) -> bool {
    if mutant::is_on(Mutant::ReadableAssignment) {
        return false;
    }
    let all: usize = subscribed_topics(members).into_iter().map(|id| topics.partition_count(id)).sum();
    members.iter().any(|(_, subscriber)| {
        let own = || subscriber.topics.iter().map(|id| topics.partition_count(*id)).sum::<usize>();
        all > subscriber.reads_max && own() > subscriber.reads_max
    })
}

/// Returns the partitions beyond the members' combined read limit, previously unassigned ones first.
pub(super) fn excess_partitions(
    members: &Members<'_>,
    topics: &Topics,
    previous: &TargetAssignments,
) -> Partitions {
    let capacity = members.iter().map(|(_, subscriber)| subscriber.reads_max).sum::<usize>();
    let mut by_broker: BTreeMap<Option<BrokerId>, Vec<TopicPartition>> = BTreeMap::new();
    for partition in subscribed_partitions(members, topics) {
        by_broker.entry(topics.leader(partition)).or_default().push(partition);
    }
    by_broker.retain(|_, partitions| partitions.len() > capacity);
    if by_broker.is_empty() {
        return Partitions::new();
    }
    let had: Partitions = members.iter().filter_map(|(id, _)| previous.get(*id)).flatten().copied().collect();
    let excess = by_broker.into_values().flat_map(|mut partitions| {
        partitions.sort_by_key(|partition| (!had.contains(partition), *partition));
        partitions.split_off(capacity)
    });
    excess.collect()
}

/// Takes partitions from members that exceed their read limit, and assigns these and `excess` to members with
/// spare capacity. The rest stay unassigned.
pub(super) fn fit_to_read_limits(
    members: &Members<'_>,
    topics: &Topics,
    previous: &TargetAssignments,
    mut assigned: Vec<Partitions>,
    excess: Partitions,
) -> Vec<Partitions> {
    let mut capacities = Capacities::new(members, topics);
    let mut over = Vec::new();
    for (member, assigned) in assigned.iter_mut().enumerate() {
        let had = previous.get(members[member].0);
        // The member keeps its previous partitions first.
        let (kept, new): (Vec<_>, Vec<_>) =
            assigned.iter().copied().partition(|partition| had.is_some_and(|had| had.contains(partition)));
        for partition in kept.into_iter().chain(new) {
            if !capacities.try_reserve(member, partition) {
                assigned.remove(&partition);
                over.push(partition);
            }
        }
    }
    over.sort_unstable();
    let owner_of = |partition: &TopicPartition| {
        let had = |(id, _): &(&Arc<str>, _)| previous.get(*id).is_some_and(|had| had.contains(partition));
        members.iter().position(had)
    };
    for partition in over.into_iter().chain(excess) {
        let candidates = capacities.members_with_capacity(partition);
        if candidates.is_empty() {
            continue;
        }
        let owner = owner_of(&partition).filter(|owner| candidates.contains(owner));
        let assignee =
            owner.or_else(|| candidates.into_iter().min_by_key(|member| (assigned[*member].len(), *member)));
        let assignee = assignee.expect("a member has capacity");
        capacities.try_reserve(assignee, partition);
        assigned[assignee].insert(partition);
    }
    assigned
}

/// Returns whether no member exceeds its read limit, and no member has capacity for an unassigned partition.
pub(super) fn is_capacity_optimal(
    members: &Members<'_>,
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
    subscribed_partitions(members, topics)
        .filter(|partition| !assigned.contains(partition))
        .all(|partition| capacities.members_with_capacity(partition).is_empty())
}

/// Tracks how many more partitions of each broker the members can read.
struct Capacities<'a> {
    members: &'a Members<'a>,
    topics: &'a Topics,
    /// The number of assigned partitions, by broker and member.
    taken: BTreeMap<Option<BrokerId>, BTreeMap<usize, usize>>,
    /// The number of members at their read limit, by broker.
    full: BTreeMap<Option<BrokerId>, usize>,
}

impl<'a> Capacities<'a> {
    fn new(members: &'a Members<'a>, topics: &'a Topics) -> Capacities<'a> {
        Capacities { members, topics, taken: BTreeMap::new(), full: BTreeMap::new() }
    }

    /// Counts a partition against a member's limit. Returns `false` if the member is at its limit.
    fn try_reserve(&mut self, member: usize, partition: TopicPartition) -> bool {
        let broker = self.topics.leader(partition);
        let reads_max = self.members[member].1.reads_max;
        let taken = self.taken.entry(broker).or_default().entry(member).or_default();
        if *taken >= reads_max {
            return false;
        }
        *taken += 1;
        if *taken == reads_max {
            *self.full.entry(broker).or_default() += 1;
        }
        true
    }

    fn members_with_capacity(&self, partition: TopicPartition) -> Vec<usize> {
        let broker = self.topics.leader(partition);
        if self.full.get(&broker) == Some(&self.members.len()) {
            return Vec::new();
        }
        let taken = self.taken.get(&broker);
        let has_capacity = |member: &usize| {
            let (_, subscriber) = self.members[*member];
            let taken = taken.and_then(|taken| taken.get(member)).copied().unwrap_or(0);
            taken < subscriber.reads_max && subscriber.topics.contains(&partition.topic)
        };
        (0..self.members.len()).filter(has_capacity).collect()
    }
}
