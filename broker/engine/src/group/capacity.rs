//! How many partitions members can read. A consumer needs one stream for each partition, and a broker limits the streams of a
//! client. A member with more partitions than that fails, the next member gets the same partitions, and fails as well.
//!
//! ```text
//!  all partitions ── beyond ──► assignor ── fit ──► targets
//!                      └─ more than all members together can read ─┘ (assigned if a member has room after all)
//! ```
//! A partition counts for its preferred leader. A failover therefore moves no partition between members.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{BrokerId, TopicPartition};

use super::subscriber::{Members, subscribed};
use super::topics::{Partitions, Topics};
use crate::mutant::{self, Mutant};

type Targets = BTreeMap<Arc<str>, Partitions>;

/// Whether a member could be assigned more partitions than it can read. Most groups have fewer partitions than that.
pub(super) fn is_scarce(members: &Members<'_>, topics: &Topics) -> bool {
    if mutant::is_on(Mutant::ReadableAssignment) {
        return false;
    }
    let all: usize = subscribed(members).into_iter().map(|id| topics.count(id)).sum();
    members.iter().any(|(_, subscriber)| {
        let own = || subscriber.topics.iter().map(|id| topics.count(*id)).sum::<usize>();
        all > subscriber.reads_max && own() > subscriber.reads_max
    })
}

/// Partitions that exceed what all members together can read. Partitions that a member had before are left out as far as possible.
pub(super) fn beyond(members: &Members<'_>, topics: &Topics, previous: &Targets) -> Partitions {
    let capacity = members.iter().map(|(_, subscriber)| subscriber.reads_max).sum::<usize>();
    let mut by_broker: BTreeMap<Option<BrokerId>, Vec<TopicPartition>> = BTreeMap::new();
    for partition in
        subscribed(members).into_iter().filter_map(|id| topics.topic(id)).flat_map(|topic| topic.all())
    {
        by_broker.entry(topics.leader(partition)).or_default().push(partition);
    }
    by_broker.retain(|_, partitions| partitions.len() > capacity);
    if by_broker.is_empty() {
        return Partitions::new();
    }
    let had: Partitions = members.iter().filter_map(|(id, _)| previous.get(*id)).flatten().copied().collect();
    let beyond = by_broker.into_values().flat_map(|mut partitions| {
        partitions.sort_by_key(|partition| (!had.contains(partition), *partition));
        partitions.split_off(capacity)
    });
    beyond.collect()
}

/// Takes partitions from members that cannot read them, and assigns these and `beyond` to members that can. The rest stay
/// unassigned.
pub(super) fn fit(
    members: &Members<'_>,
    topics: &Topics,
    previous: &Targets,
    mut given: Vec<Partitions>,
    beyond: Partitions,
) -> Vec<Partitions> {
    let mut rooms = Rooms::new(members, topics);
    let mut over = Vec::new();
    for (member, given) in given.iter_mut().enumerate() {
        let had = previous.get(members[member].0);
        // Partitions that it had before come first.
        let (kept, new): (Vec<_>, Vec<_>) =
            given.iter().copied().partition(|partition| had.is_some_and(|had| had.contains(partition)));
        for partition in kept.into_iter().chain(new) {
            if !rooms.take(member, partition) {
                given.remove(&partition);
                over.push(partition);
            }
        }
    }
    over.sort_unstable();
    let owner_of = |partition: &TopicPartition| {
        let had = |(id, _): &(&Arc<str>, _)| previous.get(*id).is_some_and(|had| had.contains(partition));
        members.iter().position(had)
    };
    for partition in over.into_iter().chain(beyond) {
        let able = rooms.able(partition);
        if able.is_empty() {
            continue;
        }
        let owner = owner_of(&partition).filter(|owner| able.contains(owner));
        let taker = owner.or_else(|| able.into_iter().min_by_key(|member| (given[*member].len(), *member)));
        let taker = taker.expect("a member has room");
        rooms.take(taker, partition);
        given[taker].insert(partition);
    }
    given
}

/// Whether no member has more partitions than it can read, and no unassigned partition could be read by a member.
pub(super) fn is_used(members: &Members<'_>, topics: &Topics, targets: &Targets) -> bool {
    let mut rooms = Rooms::new(members, topics);
    let mut given = Partitions::new();
    for (member, (id, _)) in members.iter().enumerate() {
        for partition in targets.get(*id).into_iter().flatten() {
            if !rooms.take(member, *partition) {
                return false;
            }
            given.insert(*partition);
        }
    }
    let all = subscribed(members).into_iter().filter_map(|id| topics.topic(id)).flat_map(|topic| topic.all());
    all.filter(|partition| !given.contains(partition)).all(|partition| rooms.able(partition).is_empty())
}

/// How many more partitions of each broker the members can read.
struct Rooms<'a> {
    members: &'a Members<'a>,
    topics: &'a Topics,
    /// Partitions by broker and member. Members without a partition of a broker have no entry.
    taken: BTreeMap<Option<BrokerId>, BTreeMap<usize, usize>>,
    /// How many members can read no more partitions of a broker.
    full: BTreeMap<Option<BrokerId>, usize>,
}

impl<'a> Rooms<'a> {
    fn new(members: &'a Members<'a>, topics: &'a Topics) -> Rooms<'a> {
        Rooms { members, topics, taken: BTreeMap::new(), full: BTreeMap::new() }
    }

    /// Assigns a partition to this member, if the member has room for it.
    fn take(&mut self, member: usize, partition: TopicPartition) -> bool {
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

    /// The members that subscribe to the partition's topic and have room for it.
    fn able(&self, partition: TopicPartition) -> Vec<usize> {
        let broker = self.topics.leader(partition);
        if self.full.get(&broker) == Some(&self.members.len()) {
            return Vec::new();
        }
        let taken = self.taken.get(&broker);
        let has_room = |member: &usize| {
            let (_, subscriber) = self.members[*member];
            let taken = taken.and_then(|taken| taken.get(member)).copied().unwrap_or(0);
            taken < subscriber.reads_max && subscriber.topics.contains(&partition.topic)
        };
        (0..self.members.len()).filter(has_room).collect()
    }
}
