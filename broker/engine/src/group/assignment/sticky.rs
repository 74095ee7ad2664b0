//! The sticky assignor: of the most even assignments, one that moves the fewest partitions.
//!
//! `tiers` fixes each member's load, to within one. In each tier, a minimum-cost flow then decides how many partitions move:
//!
//! ```text
//!   ┌────────── releases ──────────┐
//!   ▼                              │
//!  pool ── costs 1 ──► class ──► member ── at most 1 ──► remainder of the division
//! ```
//! The network counts partitions, so its size depends on the subscriptions alone. Racks then decide which partitions move.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId, TopicPartition};

use super::flow::{Network, UNLIMITED};
use super::tiers::{Tier, split_into_tiers};
use crate::group::subscriber::{Members, SubscriptionGraph};
use crate::group::topics::{Partitions, Topics};

pub(super) struct StickyAssignor<'a> {
    members: &'a Members<'a>,
    graph: &'a SubscriptionGraph,
    topics: &'a Topics,
    /// The partitions of each pool, by their previous owner. `None` has those that need a new one.
    pools: Vec<BTreeMap<Option<usize>, Vec<TopicPartition>>>,
    assigned: Vec<Vec<TopicPartition>>,
}

/// The changes of ownership in one pool.
#[derive(Clone, Default)]
struct Moves {
    /// How many partitions each previous owner keeps. Owners in other tiers keep none.
    kept: BTreeMap<usize, usize>,
    /// A member for each other partition.
    receivers: Vec<usize>,
}

impl<'a> StickyAssignor<'a> {
    pub(super) fn new(
        members: &'a Members<'a>,
        graph: &'a SubscriptionGraph,
        topics: &'a Topics,
    ) -> StickyAssignor<'a> {
        let (pools, assigned) = (vec![BTreeMap::new(); graph.pools.len()], vec![Vec::new(); members.len()]);
        StickyAssignor { members, graph, topics, pools, assigned }
    }

    /// Assigns all partitions but `excess`.
    pub(super) fn assign(
        mut self,
        previous: &BTreeMap<Arc<str>, Partitions>,
        excess: &Partitions,
    ) -> Vec<Partitions> {
        self.fill_pools(previous, excess);
        let sizes: Vec<usize> = self.pools.iter().map(|pool| pool.values().map(Vec::len).sum()).collect();
        for tier in split_into_tiers(self.graph, &sizes) {
            let moves = self.plan_moves(&tier, tier.pools.iter().map(|pool| sizes[*pool]).sum());
            for (pool, moves) in tier.pools.into_iter().zip(moves) {
                let released = self.release(pool, &moves);
                self.distribute(released, &moves.receivers);
            }
        }
        self.assigned.into_iter().map(Partitions::from_iter).collect()
    }

    fn fill_pools(&mut self, previous: &BTreeMap<Arc<str>, Partitions>, excess: &Partitions) {
        let of_topic = |(id, pool): (&TopicId, &usize)| {
            let partitions = self.topics.topic(*id)?.partitions();
            Some((*id, (*pool, Vec::from_iter(partitions.map(|it| (!excess.contains(&it)).then_some(it))))))
        };
        let mut unowned = self.graph.topics.iter().filter_map(of_topic).collect_map();
        for (member, (id, _)) in self.members.iter().enumerate() {
            let had = Vec::from_iter(previous.get(*id).into_iter().flatten());
            for had in had.chunk_by(|one, next| one.topic == next.topic) {
                if let Some((pool, partitions)) = unowned.get_mut(&had[0].topic)
                    && self.graph.pools[*pool].binary_search(&self.graph.class_of[member]).is_ok()
                {
                    let valid =
                        had.iter().filter_map(|it| partitions.get_mut(it.partition.0 as usize)?.take());
                    self.pools[*pool].entry(Some(member)).or_default().extend(valid);
                }
            }
        }
        for (pool, partitions) in unowned.into_values() {
            self.pools[pool].entry(None).or_default().extend(partitions.into_iter().flatten());
        }
    }

    /// Returns the moves for each pool of a tier.
    fn plan_moves(&self, tier: &Tier, partitions: usize) -> Vec<Moves> {
        let classes = tier.classes.iter().map(|class| &self.graph.classes[*class]);
        let (first_class, first_member) = (tier.pools.len(), tier.pools.len() + tier.classes.len());
        let nodes: BTreeMap<usize, usize> =
            classes.clone().flatten().copied().zip(first_member..).collect_map();
        let remainder = first_member + nodes.len();
        let mut network = Network::new(remainder + 1);
        network.add_demand(remainder, partitions % nodes.len());
        let (mut gains, mut releases) = (Vec::new(), Vec::new());
        for (class, members) in classes.enumerate() {
            for member in members {
                let node = nodes[member];
                network.add_demand(node, partitions / nodes.len());
                network.add_edge((node, remainder), 1, 0);
                gains.push((class, *member, network.add_edge((first_class + class, node), UNLIMITED, 0)));
            }
        }
        for (pool, index) in tier.pools.iter().enumerate() {
            for (owner, had) in &self.pools[*index] {
                match owner.and_then(|owner| nodes.get_key_value(&owner)) {
                    Some((owner, node)) => {
                        network.add_supply(*node, had.len());
                        releases.push((
                            pool,
                            *owner,
                            had.len(),
                            network.add_edge((*node, pool), had.len(), 0),
                        ));
                    }
                    None => network.add_supply(pool, had.len()),
                }
            }
        }
        let add_transfer = |(pool, class)| network.add_edge((pool, first_class + class), UNLIMITED, 1);
        let transfers: Vec<_> = tier.subscriptions(self.graph).map(add_transfer).collect();
        network.solve();

        let mut moves = vec![Moves::default(); tier.pools.len()];
        for (pool, owner, had, edge) in releases {
            moves[pool].kept.insert(owner, had - network.flow(edge));
        }
        // The members of a class take turns, which spreads each topic over them.
        let mut turns = vec![VecDeque::new(); tier.classes.len()];
        for (class, member, edge) in gains.into_iter().filter(|(.., edge)| network.flow(*edge) > 0) {
            turns[class].push_back((member, network.flow(edge)));
        }
        for ((pool, class), edge) in tier.subscriptions(self.graph).zip(transfers) {
            for _ in 0..network.flow(edge) {
                let (member, count) =
                    turns[class].pop_front().expect("a class passes on all that it receives");
                moves[pool].receivers.push(member);
                turns[class].extend((count > 1).then_some((member, count - 1)));
            }
        }
        moves
    }

    /// Assigns the partitions that stay, and returns the others. Owners prefer to release those that are nearer to a receiver.
    fn release(&mut self, pool: usize, moves: &Moves) -> Vec<TopicPartition> {
        let receiving = moves.receivers.iter().filter_map(|member| self.rack(*member)).collect_set();
        let mut released = Vec::new();
        for (owner, mut had) in std::mem::take(&mut self.pools[pool]) {
            if let Some((&owner, &kept)) = owner.and_then(|owner| moves.kept.get_key_value(&owner)) {
                if kept < had.len() && (self.rack(owner).is_some() || !receiving.is_empty()) {
                    had.sort_by_cached_key(|partition| {
                        i8::from(self.replica_racks(*partition).any(|rack| receiving.contains(rack)))
                            - i8::from(
                                self.replica_racks(*partition).any(|rack| Some(rack) == self.rack(owner)),
                            )
                    });
                }
                self.assigned[owner].extend(had.drain(..kept));
            }
            released.append(&mut had);
        }
        released.sort_unstable();
        released
    }

    /// Gives each receiver one partition, if possible with a replica in its rack.
    fn distribute(&mut self, mut partitions: Vec<TopicPartition>, receivers: &[usize]) {
        assert_eq!(partitions.len(), receivers.len(), "a tier's members can take all its partitions");
        let mut by_rack = BTreeMap::<_, VecDeque<usize>>::new();
        for member in receivers {
            by_rack.entry(self.rack(*member)).or_default().push_back(*member);
        }
        partitions.retain(|partition| {
            let rack = self
                .replica_racks(*partition)
                .max_by_key(|rack| by_rack.get(&Some(*rack)).map(VecDeque::len));
            let Some(near) = rack.and_then(|rack| by_rack.get_mut(&Some(rack))?.pop_front()) else {
                return true;
            };
            self.assigned[near].push(*partition);
            false
        });
        for (partition, member) in partitions.into_iter().zip(by_rack.into_values().flatten()) {
            self.assigned[member].push(partition);
        }
    }

    fn rack(&self, member: usize) -> Option<&'a Arc<str>> {
        self.members[member].1.rack.as_ref()
    }

    fn replica_racks(&self, partition: TopicPartition) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        self.topics.racks(partition).into_iter().flatten()
    }
}
