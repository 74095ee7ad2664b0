//! Spreads the partitions of a share group over its members.
//!
//! A client fetches from all its brokers at once, so a member with many partitions holds records that it is too busy to process.
//! Each member therefore gets as few as possible, on few brokers. As in Kafka, with equal subscriptions each partition has the
//! same number of members: members divided by partitions, rounded up. All assignments together have at most as many entries as the
//! group has partitions, and two more for each member.
//!
//! A partition thus has *places* for members. They are divided as the sticky assignor divides partitions: evenly overall and in each topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId, TopicPartition};

use crate::group::assignment::Subscriber;
use crate::group::assignment::counts::{Counts, TopicSupply, plan_counts};
use crate::group::subscriber::{Members, SubscriptionGraph};
use crate::group::topics::{Partitions, Topic, Topics};

/// The unit of fractions. The sum of the rounding errors stays far below it.
const ONE: u64 = 1 << 32;

/// The members that subscribe to the same topics.
struct Subscription<'a> {
    topics: &'a BTreeSet<TopicId>,
    members: Vec<usize>,
}

/// A subscribed topic that has partitions.
struct SharedTopic<'a> {
    topic: &'a Topic,
    subscriptions: Vec<&'a Subscription<'a>>,
    /// The sum over the subscribers, each divided evenly among the partitions of its topics, in units of [`ONE`].
    members_per_partition: u64,
}

/// The assignment that is being built. Members are numbered in the order of their ids.
struct Spread<'a> {
    topics: BTreeMap<TopicId, SharedTopic<'a>>,
    assigned: Vec<Partitions>,
    member_counts: BTreeMap<TopicPartition, u64>,
}

/// Returns each member's partitions. A member keeps its `previous` ones as far as the balance allows.
pub(in crate::group) fn assign(
    members: &BTreeMap<Arc<str>, Subscriber>,
    topics: &Topics,
    previous: &BTreeMap<Arc<str>, Partitions>,
) -> BTreeMap<Arc<str>, Partitions> {
    let subscriptions = distinct_subscriptions(members);
    let mut spread = Spread {
        topics: shared_topics(&subscriptions, topics),
        assigned: vec![Partitions::new(); members.len()],
        member_counts: BTreeMap::new(),
    };
    let still_valid = members.iter().map(|(id, member)| {
        let before = previous.get(id).into_iter().flatten().copied();
        let mut valid = Vec::from_iter(
            before.filter(|it| member.topics.contains(&it.topic) && topics.has_partition(*it)),
        );
        valid.sort_by_key(|it| topics.leader(*it));
        valid
    });
    let still_valid = Vec::from_iter(still_valid);

    let mut missing = spread.plan(&Vec::from_iter(members), &still_valid);
    spread.keep(&still_valid, &mut missing);
    for (id, missing) in missing {
        spread.fill(id, missing, topics);
    }
    subscriptions.iter().for_each(|subscription| spread.serve_idle(subscription));
    members.keys().cloned().zip(spread.assigned).collect_map()
}

impl SharedTopic<'_> {
    /// How many members each partition should have.
    fn sharing(&self) -> u64 {
        self.members_per_partition.div_ceil(ONE)
    }

    fn places(&self) -> u64 {
        self.sharing() * u64::from(self.topic.partitions)
    }
}

impl Spread<'_> {
    /// Returns how many places of each topic each member should have.
    fn plan(&self, members: &Members<'_>, previous: &[Vec<TopicPartition>]) -> BTreeMap<TopicId, Counts> {
        let mut owned = BTreeMap::<TopicId, Counts>::new();
        for (member, partitions) in previous.iter().enumerate() {
            for partition in partitions {
                *owned.entry(partition.topic).or_default().entry(member).or_default() += 1;
            }
        }

        let graph = SubscriptionGraph::new(members);
        let supplies = Vec::from_iter(self.topics.iter().map(|(id, shared)| TopicSupply {
            pool: graph.topics[id],
            partitions: shared.places() as usize,
            owned: owned.remove(id).unwrap_or_default(),
            racks: BTreeSet::new(),
        }));
        self.topics.keys().copied().zip(plan_counts(members, &graph, &supplies, usize::MAX)).collect_map()
    }

    /// Lets each member keep its previous partitions, up to the places that it is `missing`.
    fn keep(&mut self, previous: &[Vec<TopicPartition>], missing: &mut BTreeMap<TopicId, Counts>) {
        // Members with few partitions choose first.
        let mut order = Vec::from_iter(0..previous.len());
        order.sort_by_key(|member| previous[*member].len());
        for member in order {
            for &partition in &previous[member] {
                if let Some(count) =
                    missing.get_mut(&partition.topic).and_then(|counts| counts.get_mut(&member))
                    && *count > 0
                    && self.vacancies(partition) > 0
                {
                    *count -= 1;
                    self.add(member, partition);
                }
            }
        }
    }

    /// Gives a topic's vacant places to the members that are `missing` some.
    fn fill(&mut self, id: TopicId, mut missing: Counts, topics: &Topics) {
        let shared = &self.topics[&id];
        let mut vacant = Vec::from_iter(shared.topic.partitions().filter(|it| self.vacancies(*it) > 0));
        if vacant.is_empty() {
            return;
        }
        if shared.sharing() == 1 {
            // Each member takes a run of the partitions in the order of their leaders.
            let takers = missing.into_iter().flat_map(|(member, count)| std::iter::repeat_n(member, count));
            vacant.sort_by_key(|it| topics.leader(*it));
            return takers.zip(vacant).for_each(|(member, partition)| self.add(member, partition));
        }

        // If the members that are missing places have a partition already, those with the fewest partitions take it.
        let subscribers = shared.subscriptions.iter().flat_map(|subscription| &subscription.members);
        let mut by_need = BinaryHeap::from_iter(subscribers.map(|member| self.rank(*member, &missing)));
        for partition in vacant {
            let mut visited = Vec::new();
            while self.vacancies(partition) > 0
                && let Some((_, Reverse((_, member)))) = by_need.pop()
            {
                if !self.assigned[member].contains(&partition) {
                    missing.entry(member).and_modify(|count| *count = count.saturating_sub(1));
                    self.add(member, partition);
                }
                visited.push(member);
            }
            by_need.extend(visited.into_iter().map(|member| self.rank(member, &missing)));
        }
    }

    /// With different subscriptions, other members can have all places of a member's topics. It then gets an additional one.
    fn serve_idle(&mut self, subscription: &Subscription) {
        let idle = Vec::from_iter(subscription.members.iter().filter(|it| self.assigned[**it].is_empty()));
        let topics = subscription.topics.iter().filter_map(|id| self.topics.get(id));
        let partitions = Vec::from_iter(topics.flat_map(|shared| shared.topic.partitions()).take(idle.len()));
        for (member, partition) in idle.into_iter().zip(partitions.into_iter().cycle()) {
            self.add(*member, partition);
        }
    }

    fn rank(&self, member: usize, missing: &Counts) -> (usize, Reverse<(usize, usize)>) {
        (missing.get(&member).copied().unwrap_or(0), Reverse((self.assigned[member].len(), member)))
    }

    fn vacancies(&self, partition: TopicPartition) -> u64 {
        let members = self.member_counts.get(&partition).copied().unwrap_or(0);
        self.topics[&partition.topic].sharing().saturating_sub(members)
    }

    /// Does nothing if the member has the partition.
    fn add(&mut self, member: usize, partition: TopicPartition) {
        if self.assigned[member].insert(partition) {
            *self.member_counts.entry(partition).or_default() += 1;
        }
    }
}

/// Members with equal subscriptions share one set of topics, so its address identifies it.
fn distinct_subscriptions(members: &BTreeMap<Arc<str>, Subscriber>) -> Vec<Subscription<'_>> {
    let mut subscriptions = Vec::new();
    let mut indexes = BTreeMap::new();
    for (number, member) in members.values().enumerate() {
        let index = *indexes.entry(Arc::as_ptr(&member.topics)).or_insert_with(|| {
            subscriptions.push(Subscription { topics: &member.topics, members: Vec::new() });
            subscriptions.len() - 1
        });
        subscriptions[index].members.push(number);
    }
    subscriptions
}

fn shared_topics<'a>(
    subscriptions: &'a [Subscription<'a>],
    topics: &'a Topics,
) -> BTreeMap<TopicId, SharedTopic<'a>> {
    let mut shared = BTreeMap::new();
    for subscription in subscriptions {
        let existing = subscription.topics.iter().filter_map(|id| topics.topic(*id));
        let existing = Vec::from_iter(existing.filter(|topic| topic.partitions > 0));
        let partitions: u64 = existing.iter().map(|topic| u64::from(topic.partitions)).sum();
        let members = subscription.members.len() as u64;
        for topic in existing {
            let entry = shared.entry(topic.id).or_insert_with(|| SharedTopic {
                topic,
                subscriptions: Vec::new(),
                members_per_partition: 0,
            });
            entry.subscriptions.push(subscription);
            entry.members_per_partition += members * ONE / partitions;
        }
    }
    shared
}

#[cfg(test)]
mod tests {
    use quire_protocol::BrokerId;

    use super::*;

    #[test]
    fn two_members_each_fetch_from_two_of_three_brokers() {
        let (id, leaders) = (TopicId([1; 16]), [1, 2, 3, 1, 2, 3].map(BrokerId).into());
        let topic = Topic {
            id,
            name: "jobs".into(),
            partitions: 6,
            racks: Vec::new(),
            leaders,
            is_copying: false,
            awaits_offsets: false,
            returned_at: None,
            origin: crate::controller::image::origin::Origin::New,
            created_at: quire_protocol::Timestamp(0),
            undeletion: None,
        };
        let everything = BTreeMap::from([(Arc::from("a"), topic.partitions().collect())]);
        let (topics, subscribed) = (Topics::new([topic], []), Arc::new(BTreeSet::from([id])));
        let members = ["a", "b"]
            .map(|name| {
                (
                    Arc::from(name),
                    Subscriber { order: name.into(), rack: None, topics: subscribed.clone(), reads_max: 1 },
                )
            })
            .into();
        for previous in [BTreeMap::new(), everything] {
            for assigned in assign(&members, &topics, &previous).values() {
                let brokers = BTreeSet::from_iter(assigned.iter().map(|it| topics.leader(*it)));
                assert_eq!((assigned.len(), brokers.len()), (3, 2));
            }
        }
    }
}
