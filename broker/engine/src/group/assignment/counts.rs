//! Decides how many partitions of each topic each member gets. The goals, in the order of their priority:
//!
//! 1. The members' loads are as even as the subscriptions allow. `tiers` fixes them, to within one.
//! 2. Each topic is spread evenly, because one topic may have most of the records.
//! 3. Few partitions move.
//! 4. A member gets topics that have a replica in its rack.
//!
//! In each tier, a minimum-cost flow decides the last three:
//!
//! ```text
//!    ┌──── gains and releases of a candidate ────┐
//!    ▼                                           ▼
//!  topic ── above the even share ──► pool ──► class ──► member ── at most 1 ──► remainder of the division
//! ```
//! An edge from every topic to every subscriber would cost far more than the partitions do. So a topic has edges only to its owners and
//! to some *candidates*, in proportion to its partitions. In a small group every subscriber is a candidate, and the result is exact. In a
//! large group the candidates include those of a round-robin assignment, so equal subscriptions always reach the first two goals.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quire_protocol::CollectBTree;

use super::flow::{EdgeId, Network, UNLIMITED};
use super::tiers::{Tier, split_into_tiers};
use crate::group::subscriber::{Members, SubscriptionGraph};

/// How many more candidates than partitions a topic takes from each list of members.
const SPARE_CANDIDATES: usize = 16;

/// A number of partitions for each member that has any.
pub(in crate::group) type Counts = BTreeMap<usize, usize>;

/// A subscribed topic.
pub(in crate::group) struct TopicSupply<'a> {
    pub pool: usize,
    pub partitions: usize,
    /// The partitions that its subscribers have now.
    pub owned: Counts,
    /// The racks of its replicas.
    pub racks: BTreeSet<&'a Arc<str>>,
}

/// Returns each topic's counts.
///
/// Topics are spread only among members whose load is at most `read_limit`. A larger load may be cut down afterwards, and each generation
/// would then exchange partitions in vain.
pub(in crate::group) fn plan_counts(
    members: &Members<'_>,
    graph: &SubscriptionGraph,
    topics: &[TopicSupply<'_>],
    read_limit: usize,
) -> Vec<Counts> {
    let (mut sizes, mut pool_topics) = (vec![0; graph.pools.len()], vec![Vec::new(); graph.pools.len()]);
    for (index, topic) in topics.iter().enumerate() {
        sizes[topic.pool] += topic.partitions;
        pool_topics[topic.pool].push(index);
    }

    let mut counts = vec![Counts::new(); topics.len()];
    for tier in split_into_tiers(graph, &sizes) {
        let indexes = Vec::from_iter(tier.pools.iter().flat_map(|pool| &pool_topics[*pool]));
        let of_tier = Vec::from_iter(indexes.iter().map(|index| &topics[**index]));
        let planned = TierFlow::new(members, graph, &tier, &of_tier, read_limit).solve();
        for (index, planned) in indexes.into_iter().zip(planned) {
            assert_eq!(
                planned.values().sum::<usize>(),
                topics[*index].partitions,
                "every partition is counted"
            );
            counts[*index] = planned;
        }
    }
    counts
}

/// Returns each member as often as its count says, one after another.
pub(super) fn take_turns(counts: impl Iterator<Item = (usize, usize)>) -> impl Iterator<Item = usize> {
    let mut turns = VecDeque::from_iter(counts.filter(|(_, count)| *count > 0));
    std::iter::from_fn(move || {
        let (member, count) = turns.pop_front()?;
        if count > 1 {
            turns.push_back((member, count - 1));
        }
        Some(member)
    })
}

/// The network of one tier. Its nodes are the topics, the pools, the classes, the members and the remainder, in this order.
struct TierFlow<'a> {
    members: &'a Members<'a>,
    graph: &'a SubscriptionGraph,
    tier: &'a Tier,
    /// In the order of their pools.
    topics: &'a [&'a TopicSupply<'a>],
    member_nodes: BTreeMap<usize, usize>,
    partitions: usize,
    /// The cost of a partition with a new owner. It outweighs all racks, which cost 1.
    move_cost: i64,
    /// The cost of a partition above a topic's even share. It outweighs all moves.
    uneven_cost: i64,
    network: Network,
}

/// Partitions of one topic that have the same cost for one member.
struct Segment {
    topic: usize,
    member: usize,
    edge: EdgeId,
    /// The number of partitions, if the member has them at the start and the edge releases them.
    initial: Option<usize>,
}

/// Members that become candidates in turn.
struct Rotation {
    members: Vec<usize>,
    next: usize,
}

impl<'a> TierFlow<'a> {
    fn new(
        members: &'a Members<'a>,
        graph: &'a SubscriptionGraph,
        tier: &'a Tier,
        topics: &'a [&'a TopicSupply<'a>],
        read_limit: usize,
    ) -> TierFlow<'a> {
        let first_member = topics.len() + tier.pools.len() + tier.classes.len();
        let of_tier = tier.classes.iter().flat_map(|class| &graph.classes[*class]);
        let member_nodes = of_tier.copied().zip(first_member..).collect_map();
        let partitions: usize = topics.iter().map(|topic| topic.partitions).sum();

        // A cycle has at most two edges at each member.
        let move_cost = 2 * member_nodes.len() as i64 + 1;
        let spreads_topics = partitions.div_ceil(member_nodes.len()) <= read_limit;
        let uneven_cost = if spreads_topics { move_cost * (move_cost + 1) } else { 0 };
        let network = Network::new(first_member + member_nodes.len() + 1);
        TierFlow { members, graph, tier, topics, member_nodes, partitions, move_cost, uneven_cost, network }
    }

    fn solve(mut self) -> Vec<Counts> {
        let (first_pool, first_class) = (self.topics.len(), self.topics.len() + self.tier.pools.len());
        let (graph, member_count) = (self.graph, self.member_nodes.len());
        let remainder = first_class + self.tier.classes.len() + member_count;
        self.network.add_demand(remainder, self.partitions % member_count);

        let mut gains = vec![Vec::new(); self.tier.classes.len()];
        for (class, index) in self.tier.classes.iter().enumerate() {
            for member in &graph.classes[*index] {
                let node = self.member_nodes[member];
                self.network.add_demand(node, self.partitions / member_count);
                self.network.add_edge((node, remainder), 1, 0);
                gains[class]
                    .push((*member, self.network.add_edge((first_class + class, node), UNLIMITED, 0)));
            }
        }
        let (mut subscribers, mut transfers) = (vec![Vec::new(); self.tier.pools.len()], Vec::new());
        for (pool, class) in self.tier.subscriptions(graph) {
            subscribers[pool].extend(&graph.classes[self.tier.classes[class]]);
            let edge = self.network.add_edge((first_pool + pool, first_class + class), UNLIMITED, 0);
            transfers.push((pool, class, edge));
        }
        let segments = self.add_candidates(&subscribers);
        let mut overflows = Vec::new();
        for (node, topic) in self.topics.iter().enumerate() {
            let (pool, cost) = (self.pool_position(topic), self.uneven_cost + self.move_cost);
            self.network.add_supply(node, topic.partitions);
            overflows.push(self.network.add_edge((node, first_pool + pool), UNLIMITED, cost));
        }
        self.network.solve();

        let network = &self.network;
        let mut counts = vec![Counts::new(); self.topics.len()];
        for Segment { topic, member, edge, initial } in segments {
            let count = initial.map_or(network.flow(edge), |initial| initial - network.flow(edge));
            if count > 0 {
                *counts[topic].entry(member).or_default() += count;
            }
        }
        // The members of a class take turns, which spreads the partitions above the even shares too.
        let of_class = |gains: Vec<(usize, EdgeId)>| {
            take_turns(gains.into_iter().map(|(member, edge)| (member, network.flow(edge))))
        };
        let mut turns = Vec::from_iter(gains.into_iter().map(of_class));
        let mut receivers = vec![VecDeque::new(); self.tier.pools.len()];
        for (pool, class, edge) in transfers {
            receivers[pool].extend(turns[class].by_ref().take(network.flow(edge)));
        }
        for ((topic, edge), counts) in self.topics.iter().zip(overflows).zip(&mut counts) {
            for member in receivers[self.pool_position(topic)].drain(..network.flow(edge)) {
                *counts.entry(member).or_default() += 1;
            }
        }
        counts
    }

    /// Connects each topic to its owners and candidates. `subscribers` has the members of each pool.
    fn add_candidates(&mut self, subscribers: &[Vec<usize>]) -> Vec<Segment> {
        let shares = Vec::from_iter(
            self.topics.iter().map(|topic| topic.partitions / subscribers[self.pool_position(topic)].len()),
        );
        // A member's load with the even shares, and with the remainders of topics that it can keep.
        let mut loads = self.member_nodes.keys().map(|member| (*member, 0)).collect_map();
        for (topic, share) in self.topics.iter().zip(&shares) {
            if *share > 0 {
                for member in &subscribers[self.pool_position(topic)] {
                    *loads.entry(*member).or_default() += share;
                }
            }
            for (owner, _) in topic.owned.iter().filter(|(_, owned)| *owned > share) {
                loads.entry(*owner).and_modify(|load| *load += 1);
            }
        }

        // Besides all members, the lists are those that must gain partitions, and those that may.
        let bounds = [usize::MAX, self.partitions / loads.len(), self.partitions.div_ceil(loads.len())];
        let of_pool = |members: &Vec<usize>| {
            bounds.map(|bound| Rotation {
                members: members.iter().copied().filter(|member| loads[member] < bound).collect(),
                next: 0,
            })
        };
        let mut rotations = Vec::from_iter(subscribers.iter().map(of_pool));

        let mut segments = Vec::new();
        for (index, (topic, share)) in self.topics.iter().zip(shares).enumerate() {
            let mut candidates =
                Vec::from_iter(topic.owned.keys().copied().filter(|it| loads.contains_key(it)));
            for rotation in &mut rotations[self.pool_position(topic)] {
                candidates.extend(rotation.next_candidates(topic.partitions));
            }
            candidates.sort_unstable();
            candidates.dedup();
            for member in candidates {
                self.add_segments(index, member, share, &mut segments);
            }
        }
        segments
    }

    /// Adds the edges for a member's partitions of a topic. Their cost rises behind the even share, and behind those that it owns.
    fn add_segments(&mut self, topic: usize, member: usize, share: usize, segments: &mut Vec<Segment>) {
        let TopicSupply { owned, racks, .. } = self.topics[topic];
        let (node, owned) = (self.member_nodes[&member], owned.get(&member).copied().unwrap_or(0));
        let is_near = self.members[member].1.rack.as_ref().is_some_and(|rack| racks.contains(rack));

        let mut start = 0;
        for end in [owned.min(share), share, share + 1, owned] {
            if end <= start {
                continue;
            }
            let length = end - std::mem::replace(&mut start, end);
            let unevenness = end.cmp(&(share + 1)) as i64;
            let cost =
                unevenness * self.uneven_cost + i64::from(end > owned) * self.move_cost - i64::from(is_near);

            // No edge may have a negative cost. So the member starts with such partitions, and pays for releasing them.
            segments.push(if cost <= 0 {
                self.network.add_demand(topic, length);
                self.network.add_supply(node, length);
                let edge = self.network.add_edge((node, topic), length, -cost);
                Segment { topic, member, edge, initial: Some(length) }
            } else {
                Segment {
                    topic,
                    member,
                    edge: self.network.add_edge((topic, node), length, cost),
                    initial: None,
                }
            });
        }
    }

    fn pool_position(&self, topic: &TopicSupply<'_>) -> usize {
        self.tier.pools.binary_search(&topic.pool).expect("the topic belongs to this tier")
    }
}

impl Rotation {
    /// Returns the members that get these partitions in a round robin, and some of their successors.
    fn next_candidates(&mut self, partitions: usize) -> impl Iterator<Item = usize> {
        let (earlier, later) = self.members.split_at(self.next);
        self.next = (self.next + partitions) % self.members.len().max(1);
        later.iter().chain(earlier).copied().take(partitions + SPARE_CANDIDATES)
    }
}
