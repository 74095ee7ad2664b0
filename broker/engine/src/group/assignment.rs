//! Assigns partitions to members.
//!
//! An assignor deterministically assigns each partition of the subscribed topics to exactly one subscriber.
//!
//! - **range**: each topic separately, in ranges that are as equal as possible, longer ones first. Topics with the same number of
//!   partitions get the same ranges.
//! - **round-robin**: all partitions, to the subscribers in turn.
//! - **sticky**, the default: no partition can move from a member to a less loaded subscriber without making that one the more
//!   loaded of the two. With equal subscriptions, loads differ by at most one, and no more partitions move than that requires.
//!   Among equally loaded members, one in a rack of the partition's replicas is preferred.
//!
//! No member is assigned more partitions than it can read (`capacity`). The rest stay unassigned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{PartitionIndex, TopicId, TopicPartition};

use super::capacity;
pub use super::subscriber::Subscriber;
use super::subscriber::{Members, subscribed_topics};
use super::topics::{Partitions, Topics};

/// How partitions are assigned to members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Assignor {
    /// Each member gets a contiguous range of each topic's partitions.
    Range,
    /// The partitions of all topics are assigned to the members in turn.
    RoundRobin,
    /// Balanced, with as few moves as possible.
    #[default]
    Sticky,
}

impl Assignor {
    /// Every assignor.
    pub const ALL: [Assignor; 3] = [Assignor::Range, Assignor::RoundRobin, Assignor::Sticky];

    /// Returns the name that settings use.
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Range => "range",
            Assignor::RoundRobin => "round-robin",
            Assignor::Sticky => "sticky",
        }
    }

    /// Returns the assignor with this name.
    pub fn from_name(name: &str) -> Option<Assignor> {
        Assignor::ALL.into_iter().find(|assignor| assignor.name() == name)
    }
}

/// Assigns all subscribed partitions, as far as subscribers have capacity. The result has every subscriber.
///
/// `previous` is the previous assignment, or a part of it. It may contain members, topics and partitions that no longer exist.
pub fn assign(
    assignor: Assignor,
    subscribers: &BTreeMap<Arc<str>, Subscriber>,
    topics: &Topics,
    previous: &BTreeMap<Arc<str>, Partitions>,
) -> BTreeMap<Arc<str>, Partitions> {
    let mut members: Vec<(&Arc<str>, &Subscriber)> = subscribers.iter().collect();
    members.sort_by_key(|(id, subscriber)| (&subscriber.order, *id));
    let may_exceed_limits = capacity::may_exceed_read_limits(&members, topics);
    let excess = match may_exceed_limits {
        true => capacity::excess_partitions(&members, topics, previous),
        false => Partitions::new(),
    };
    let assignable = AssignablePartitions { topics, excess: &excess };
    let mut assigned = match assignor {
        Assignor::Range => assign_range(&members, assignable),
        Assignor::RoundRobin => assign_round_robin(&members, assignable),
        Assignor::Sticky => StickyAssignor::new(&members, assignable).assign(previous),
    };
    if may_exceed_limits {
        assigned = capacity::fit_to_read_limits(&members, topics, previous, assigned, excess);
    }
    members.into_iter().map(|(id, _)| id.clone()).zip(assigned).collect()
}

#[derive(Clone, Copy)]
struct AssignablePartitions<'a> {
    topics: &'a Topics,
    /// Partitions that exceed the read limits, and are left out.
    excess: &'a Partitions,
}

impl<'a> AssignablePartitions<'a> {
    fn topic_partitions(self, topic: TopicId) -> impl Iterator<Item = TopicPartition> + use<'a> {
        let all = self.topics.topic(topic).into_iter().flat_map(|topic| topic.partitions());
        all.filter(move |partition| !self.excess.contains(partition))
    }
}

fn assign_range(members: &Members<'_>, assignable: AssignablePartitions<'_>) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::new(); members.len()];
    for id in subscribed_topics(members) {
        let partitions: Vec<TopicPartition> = assignable.topic_partitions(id).collect();
        let subscribers_of: Vec<usize> = subscribers_of(members, id).collect();
        let (share, longer) =
            (partitions.len() / subscribers_of.len(), partitions.len() % subscribers_of.len());
        let mut partitions = partitions.into_iter();
        for (place, assignee) in subscribers_of.into_iter().enumerate() {
            assigned[assignee].extend(partitions.by_ref().take(share + usize::from(place < longer)));
        }
    }
    assigned
}

fn assign_round_robin(members: &Members<'_>, assignable: AssignablePartitions<'_>) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::new(); members.len()];
    let mut next = 0;
    for id in subscribed_topics(members) {
        for partition in assignable.topic_partitions(id) {
            let in_turn = (next..next + members.len()).map(|place| place % members.len());
            let assignee = in_turn.into_iter().find(|assignee| members[*assignee].1.topics.contains(&id));
            let assignee = assignee.expect("the topic has a subscriber");
            assigned[assignee].insert(partition);
            next = (assignee + 1) % members.len();
        }
    }
    assigned
}

fn subscribers_of(members: &Members<'_>, topic: TopicId) -> impl Iterator<Item = usize> {
    members
        .iter()
        .enumerate()
        .filter(move |(_, (_, subscriber))| subscriber.topics.contains(&topic))
        .map(|(index, _)| index)
}

struct StickyAssignor<'a> {
    members: &'a Members<'a>,
    assignable: AssignablePartitions<'a>,
    assigned: Vec<Partitions>,
    /// Those of them that the member had before. Other partitions can move at no cost.
    kept: Vec<Partitions>,
    /// Pairs of partition count and member, lowest count first.
    by_load: BTreeSet<(usize, usize)>,
    has_racks: bool,
}

impl<'a> StickyAssignor<'a> {
    fn new(members: &'a Members<'a>, assignable: AssignablePartitions<'a>) -> StickyAssignor<'a> {
        let none = vec![Partitions::new(); members.len()];
        StickyAssignor {
            members,
            assignable,
            assigned: none.clone(),
            kept: none,
            by_load: (0..members.len()).map(|member| (0, member)).collect(),
            has_racks: members.iter().any(|(_, subscriber)| subscriber.rack.is_some()),
        }
    }

    fn assign(mut self, previous: &BTreeMap<Arc<str>, Partitions>) -> Vec<Partitions> {
        let assignable = self.assignable;
        let mut open: Partitions = subscribed_topics(self.members)
            .into_iter()
            .flat_map(|topic| assignable.topic_partitions(topic))
            .collect();
        let share = open.len() / self.members.len().max(1);
        self.keep_previous(previous, &mut open);
        if self.has_racks {
            self.assign_by_rack(&mut open, share);
        }
        self.assign_to_least_loaded(open);
        let is_alike = self.members.windows(2).all(|pair| pair[0].1.topics == pair[1].1.topics);
        if is_alike {
            self.balance()
        } else {
            self.balance_by_topic()
        }
        self.assigned
    }

    fn keep_previous(&mut self, previous: &BTreeMap<Arc<str>, Partitions>, open: &mut Partitions) {
        for member in 0..self.members.len() {
            let (id, subscriber) = self.members[member];
            for partition in previous.get(id).into_iter().flatten() {
                if subscriber.topics.contains(&partition.topic) && open.remove(partition) {
                    self.kept[member].insert(*partition);
                }
            }
            self.by_load.remove(&(0, member));
            self.by_load.insert((self.kept[member].len(), member));
            self.assigned[member] = self.kept[member].clone();
        }
    }

    /// Assigns partitions with a replica in the rack of a member that has less than an equal share.
    fn assign_by_rack(&mut self, open: &mut Partitions, share: usize) {
        open.retain(|partition| {
            let lacking = self.by_load.iter().take_while(|(load, _)| *load < share);
            let near = lacking.map(|(_, member)| *member).find(|member| {
                self.subscribes(*member, partition.topic) && self.is_in_rack(*member, partition)
            });
            if let Some(member) = near {
                self.add_to_member(member, *partition);
            }
            near.is_none()
        });
    }

    /// Assigns each partition to the member with the fewest.
    fn assign_to_least_loaded(&mut self, open: Partitions) {
        for partition in open {
            let mut candidates =
                self.by_load.iter().filter(|(_, member)| self.subscribes(*member, partition.topic));
            let (load, first) = *candidates.next().expect("the topic has a subscriber");
            let is_in_rack = |(_, member): &&(usize, usize)| self.is_in_rack(*member, &partition);
            let assignee = if !self.has_racks || self.is_in_rack(first, &partition) {
                first
            } else {
                candidates
                    .take_while(|(other, _)| *other == load)
                    .find(is_in_rack)
                    .map_or(first, |(_, member)| *member)
            };
            self.add_to_member(assignee, partition);
        }
    }

    /// Balances members with equal subscriptions: moves partitions from the most to the least loaded, until
    /// they differ by at most one.
    fn balance(&mut self) {
        while let (Some((most, from)), Some((fewest, to))) =
            (self.by_load.last().copied(), self.by_load.first().copied())
            && most >= fewest + 2
        {
            self.move_partition(from, to, None);
        }
    }

    /// Balances each topic's subscribers until nothing moves. It ends, as each move brings two loads closer.
    fn balance_by_topic(&mut self) {
        let subscribed = subscribed_topics(self.members);
        let mut has_moved = true;
        while std::mem::take(&mut has_moved) {
            for topic in &subscribed {
                let subscribers_of: Vec<usize> = subscribers_of(self.members, *topic).collect();
                while let Some((from, to)) = self.find_unbalanced_pair(*topic, &subscribers_of) {
                    self.move_partition(from, to, Some(*topic));
                    has_moved = true;
                }
            }
        }
    }

    fn find_unbalanced_pair(&self, topic: TopicId, subscribers_of: &[usize]) -> Option<(usize, usize)> {
        let has_some =
            |member: &&usize| partitions_of_topic(&self.assigned[**member], topic).next().is_some();
        let load = |member: &&usize| (self.assigned[**member].len(), **member);
        let to = *subscribers_of.iter().min_by_key(load)?;
        let from = *subscribers_of.iter().filter(has_some).max_by_key(load)?;
        (self.assigned[from].len() >= self.assigned[to].len() + 2).then_some((from, to))
    }

    /// Moves one partition. Prefers one that `from` did not own before, then one in the rack of `to`.
    fn move_partition(&mut self, from: usize, to: usize, topic: Option<TopicId>) {
        let worth = |partition: &&TopicPartition| {
            let is_new = !self.kept[from].contains(*partition);
            let nearer =
                i8::from(self.is_in_rack(to, partition)) - i8::from(self.is_in_rack(from, partition));
            (is_new, nearer, **partition)
        };
        let assigned = &self.assigned[from];
        let best = match topic {
            None => assigned.iter().max_by_key(worth),
            Some(topic) => partitions_of_topic(assigned, topic).max_by_key(worth),
        };
        let partition = *best.expect("the more loaded member has a partition");
        self.by_load.remove(&(self.assigned[from].len(), from));
        self.assigned[from].remove(&partition);
        self.by_load.insert((self.assigned[from].len(), from));
        self.add_to_member(to, partition);
    }

    fn add_to_member(&mut self, member: usize, partition: TopicPartition) {
        self.by_load.remove(&(self.assigned[member].len(), member));
        self.assigned[member].insert(partition);
        self.by_load.insert((self.assigned[member].len(), member));
    }

    fn subscribes(&self, member: usize, topic: TopicId) -> bool {
        self.members[member].1.topics.contains(&topic)
    }

    fn is_in_rack(&self, member: usize, partition: &TopicPartition) -> bool {
        let Some(rack) = &self.members[member].1.rack else { return false };
        self.assignable.topics.racks(*partition).is_some_and(|racks| racks.contains(rack))
    }
}

fn partitions_of_topic(
    partitions: &Partitions,
    topic: TopicId,
) -> impl DoubleEndedIterator<Item = &TopicPartition> {
    let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
    partitions.range(at(0)..=at(u32::MAX))
}
