//! Counts replicas or leaderships by broker, and finds the moves that even them out.
//!
//! Racks and replica sets can forbid every direct move from a loaded broker to a free one. A chain of moves through other brokers
//! has the same effect. If there is no such chain, the counts are as even as the allowed moves can make them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use quire_protocol::BrokerId;

use crate::controller::image::{Image, Topic};

#[derive(Debug, Default)]
pub(crate) struct BrokerCounts(BTreeMap<BrokerId, u32>);

#[derive(Debug, Clone, Copy)]
pub(crate) struct BrokerPair {
    pub from: BrokerId,
    pub to: BrokerId,
}

/// A sequence of moves, each with its partition's position. Only the counts of the first and the last broker change.
pub(crate) type Chain = Vec<(usize, BrokerPair)>;

/// Searches the chains for one topic. Each chain must be applied before the next search.
#[derive(Debug)]
pub(crate) struct ChainSearch {
    partitions: Range<usize>,
    /// Brokers from which no chain leads to a less loaded broker. Later chains avoid them, so they need no second search.
    settled: BTreeSet<BrokerId>,
}

impl ChainSearch {
    pub fn new(partitions: Range<usize>) -> ChainSearch {
        ChainSearch { partitions, settled: BTreeSet::new() }
    }

    /// Finds a shortest chain between two `brokers` whose counts differ by two or more. At equal counts, later brokers give and
    /// earlier ones take. `can_leave` says whether a broker has something of a partition to give.
    pub fn next_chain(
        &mut self,
        mut brokers: Vec<BrokerId>,
        counts: &BrokerCounts,
        can_leave: impl Fn(usize, BrokerId) -> bool,
        can_move: impl Fn(usize, BrokerPair) -> bool,
    ) -> Option<Chain> {
        brokers.sort_by_key(|id| counts.for_broker(*id));
        loop {
            brokers.retain(|id| !self.settled.contains(id));
            let source = brokers.pop()?;
            let is_light = |id: &BrokerId| counts.for_broker(*id) + 2 <= counts.for_broker(source);
            brokers.first().filter(|id| is_light(id))?;
            let (mut reached, mut queue) = (BTreeMap::new(), VecDeque::from([source]));
            while let Some(from) = queue.pop_front() {
                let held: Vec<_> = self.partitions.clone().filter(|at| can_leave(*at, from)).collect();
                for route in brokers.iter().map(|to| BrokerPair { from, to: *to }) {
                    if reached.contains_key(&route.to) {
                        continue;
                    }
                    let Some(at) = held.iter().copied().find(|at| can_move(*at, route)) else { continue };
                    if is_light(&route.to) {
                        return Some(
                            std::iter::successors(Some((at, route)), |(_, it)| {
                                reached.get(&it.from).copied()
                            })
                            .collect(),
                        );
                    }
                    reached.insert(route.to, (at, route));
                    queue.push_back(route.to);
                }
            }
            self.settled.extend(reached.into_keys().chain([source]));
        }
    }
}

impl BrokerCounts {
    pub fn count(brokers: impl Iterator<Item = BrokerId>) -> BrokerCounts {
        let mut counts = BrokerCounts::default();
        brokers.for_each(|broker| counts.increment(broker));
        counts
    }

    /// Counts a topic's replicas as they are once its reassignments are complete.
    pub fn replicas_of(topic: &Topic) -> BrokerCounts {
        BrokerCounts::count(topic.partitions.iter().flat_map(|it| it.target_replicas()))
    }

    pub fn preferred_leaders_of(topic: &Topic) -> BrokerCounts {
        BrokerCounts::count(topic.partitions.iter().filter_map(|it| it.replicas.first().copied()))
    }

    pub fn for_broker(&self, broker: BrokerId) -> u32 {
        self.0.get(&broker).copied().unwrap_or(0)
    }

    pub fn increment(&mut self, broker: BrokerId) {
        *self.0.entry(broker).or_default() += 1;
    }

    pub fn move_one(&mut self, route: BrokerPair) {
        *self.0.entry(route.from).or_default() -= 1;
        self.increment(route.to);
    }
}

impl BrokerPair {
    pub fn reversed(self) -> BrokerPair {
        BrokerPair { from: self.to, to: self.from }
    }

    /// Whether one of these replicas can move this way without crowding a rack.
    pub fn can_move(self, image: &Image, replicas: &[BrokerId]) -> bool {
        replicas.contains(&self.from) && !replicas.contains(&self.to) && self.rack_cost(image, replicas) <= 0
    }

    /// Returns the change in the number of replicas that share a rack with the moved one.
    pub fn rack_cost(self, image: &Image, replicas: &[BrokerId]) -> i32 {
        let rack = |id: BrokerId| image.broker(id).map(|broker| broker.rack.as_str());
        let (from, to) = (rack(self.from), rack(self.to));
        let others = replicas.iter().filter(|id| **id != self.from).map(|id| rack(*id));
        others.map(|other| i32::from(other == to) - i32::from(other == from)).sum()
    }

    pub fn replace_in(self, replicas: &mut [BrokerId]) {
        replicas.iter_mut().filter(|id| **id == self.from).for_each(|id| *id = self.to);
    }
}
