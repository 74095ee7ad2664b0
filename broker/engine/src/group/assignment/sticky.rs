//! The sticky assignor: of the most even assignments, one that moves the fewest partitions.
//!
//! `counts` decides how many partitions of each topic a member gets. Racks then decide which partitions move.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicId, TopicPartition};

use super::counts::{Counts, TopicSupply, plan_counts, take_turns};
use crate::group::subscriber::{Members, SubscriptionGraph};
use crate::group::topics::{Partitions, Topics};

pub(super) struct StickyAssignor<'a> {
    members: &'a Members<'a>,
    graph: &'a SubscriptionGraph,
    topics: &'a Topics,
    assigned: Vec<Vec<TopicPartition>>,
}

/// The partitions of one topic, by their previous owner. `None` has those that need a new one.
type ByOwner = BTreeMap<Option<usize>, Vec<TopicPartition>>;

impl<'a> StickyAssignor<'a> {
    pub(super) fn new(
        members: &'a Members<'a>,
        graph: &'a SubscriptionGraph,
        topics: &'a Topics,
    ) -> StickyAssignor<'a> {
        StickyAssignor { members, graph, topics, assigned: vec![Vec::new(); members.len()] }
    }

    /// Assigns all partitions but `excess`.
    pub(super) fn assign(
        mut self,
        previous: &BTreeMap<Arc<str>, Partitions>,
        excess: &Partitions,
    ) -> Vec<Partitions> {
        let topics = self.previous_owners(previous, excess);
        let supplies = Vec::from_iter(topics.iter().map(|(id, by_owner)| self.supply(*id, by_owner)));
        let read_limit = self.members.iter().map(|(_, member)| member.reads_max).min().unwrap_or(0);
        let counts = plan_counts(self.members, self.graph, &supplies, read_limit);

        for (by_owner, counts) in topics.into_values().zip(counts) {
            let owned = |member: usize| by_owner.get(&Some(member)).map_or(0, Vec::len);
            let gains = counts.iter().map(|(member, count)| (*member, count.saturating_sub(owned(*member))));
            let receivers = Vec::from_iter(take_turns(gains));
            let released = self.release(by_owner, &counts, &receivers);
            self.distribute(released, &receivers);
        }
        self.assigned.into_iter().map(Partitions::from_iter).collect()
    }

    fn previous_owners(
        &self,
        previous: &BTreeMap<Arc<str>, Partitions>,
        excess: &Partitions,
    ) -> BTreeMap<TopicId, ByOwner> {
        let of_topic = |(id, pool): (&TopicId, &usize)| {
            let partitions = self.topics.topic(*id)?.partitions();
            Some((*id, (*pool, Vec::from_iter(partitions.map(|it| (!excess.contains(&it)).then_some(it))))))
        };
        let mut unowned = self.graph.topics.iter().filter_map(of_topic).collect_map();
        let mut topics = BTreeMap::<TopicId, ByOwner>::new();
        for (member, (id, _)) in self.members.iter().enumerate() {
            let had = Vec::from_iter(previous.get(*id).into_iter().flatten());
            for had in had.chunk_by(|one, next| one.topic == next.topic) {
                if let Some((pool, partitions)) = unowned.get_mut(&had[0].topic)
                    && self.graph.pools[*pool].binary_search(&self.graph.class_of[member]).is_ok()
                {
                    let valid =
                        had.iter().filter_map(|it| partitions.get_mut(it.partition.0 as usize)?.take());
                    topics.entry(had[0].topic).or_default().insert(Some(member), valid.collect());
                }
            }
        }
        for (id, (_, partitions)) in unowned {
            topics.entry(id).or_default().insert(None, partitions.into_iter().flatten().collect());
        }
        topics
    }

    fn supply(&self, id: TopicId, by_owner: &ByOwner) -> TopicSupply<'a> {
        TopicSupply {
            pool: self.graph.topics[&id],
            partitions: by_owner.values().map(Vec::len).sum(),
            owned: by_owner.iter().filter_map(|(owner, had)| Some(((*owner)?, had.len()))).collect_map(),
            racks: by_owner.values().flatten().flat_map(|it| self.replica_racks(*it)).collect_set(),
        }
    }

    /// Assigns the partitions that stay, and returns the others. Owners prefer to release those that are nearer to a receiver.
    fn release(&mut self, by_owner: ByOwner, counts: &Counts, receivers: &[usize]) -> Vec<TopicPartition> {
        let receiving = receivers.iter().filter_map(|member| self.rack(*member)).collect_set();
        let mut released = Vec::new();
        for (owner, mut had) in by_owner {
            if let Some((&owner, &count)) = owner.and_then(|owner| counts.get_key_value(&owner)) {
                let kept = count.min(had.len());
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
        assert_eq!(partitions.len(), receivers.len(), "the counts cover all partitions");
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
