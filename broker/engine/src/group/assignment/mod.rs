//! Assigns partitions to members.
//!
//! An assignor deterministically assigns each partition of the subscribed topics to exactly one subscriber.
//!
//! - **range**: each topic separately, in ranges that are as equal as possible, longer ones first. Topics with the same number of
//!   partitions get the same ranges.
//! - **round-robin**: all partitions, to the subscribers in turn.
//! - **sticky**, the default: the loads are as even as the subscriptions allow, each topic is spread evenly, and no more partitions move
//!   than that requires. A partition that moves prefers a member in a rack of its replicas.
//!
//! No member is assigned more partitions than it can read (`capacity`). The rest stay unassigned.

pub(super) mod counts;
mod flow;
mod sticky;
mod tiers;

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId, TopicPartition};

use super::capacity;
pub use super::subscriber::Subscriber;
use super::subscriber::SubscriptionGraph;
use super::topics::{Partitions, Topics};
use sticky::StickyAssignor;

/// How partitions are assigned to members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Assignor {
    /// Each member gets a contiguous range of each topic's partitions.
    Range,
    /// The partitions of all topics are assigned to the members in turn.
    RoundRobin,
    /// Balanced overall and in each topic, with as few moves as possible.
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
    let graph = SubscriptionGraph::new(&members);
    let may_exceed_limits = capacity::may_exceed_read_limits(&members, &graph, topics);
    let excess = match may_exceed_limits {
        true => capacity::excess_partitions(&members, &graph, topics, previous),
        false => Partitions::new(),
    };
    let assignable = AssignablePartitions { topics, excess: &excess };
    let mut assigned = match assignor {
        Assignor::Range => assign_range(&graph, assignable),
        Assignor::RoundRobin => assign_round_robin(&graph, assignable),
        Assignor::Sticky => StickyAssignor::new(&members, &graph, topics).assign(previous, &excess),
    };
    if may_exceed_limits {
        assigned = capacity::fit_to_read_limits(&members, &graph, topics, previous, assigned, excess);
    }
    members.into_iter().map(|(id, _)| id.clone()).zip(assigned).collect_map()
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

fn assign_range(graph: &SubscriptionGraph, assignable: AssignablePartitions<'_>) -> Vec<Partitions> {
    let (mut assigned, subscribers) = (vec![Partitions::new(); graph.class_of.len()], graph.subscribers());
    for (id, pool) in &graph.topics {
        let partitions: Vec<TopicPartition> = assignable.topic_partitions(*id).collect();
        let (count, subscribers) = (partitions.len(), &subscribers[*pool]);
        let (share, longer) = (count / subscribers.len(), count % subscribers.len());
        let mut partitions = partitions.into_iter();
        for (place, assignee) in subscribers.iter().take(count).enumerate() {
            assigned[*assignee].extend(partitions.by_ref().take(share + usize::from(place < longer)));
        }
    }
    assigned
}

fn assign_round_robin(graph: &SubscriptionGraph, assignable: AssignablePartitions<'_>) -> Vec<Partitions> {
    let (mut assigned, subscribers) = (vec![Partitions::new(); graph.class_of.len()], graph.subscribers());
    let mut next = 0;
    for (id, pool) in &graph.topics {
        let subscribers = &subscribers[*pool];
        for partition in assignable.topic_partitions(*id) {
            let assignee =
                subscribers[subscribers.partition_point(|member| *member < next) % subscribers.len()];
            assigned[assignee].insert(partition);
            next = assignee + 1;
        }
    }
    assigned
}
