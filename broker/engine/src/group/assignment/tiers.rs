//! Finds the most even loads that the subscriptions allow.
//!
//! If members cannot take all partitions at the average load, a maximum flow shows which of them are the bottleneck. Those members
//! get the pools that only they subscribe to, and no others. Both sides are split again, until each has even loads.

use super::flow::{Network, UNLIMITED};
use crate::group::subscriber::SubscriptionGraph;

/// Classes whose members share these pools, with loads that differ by at most one, in every most even assignment. Both lists ascend.
pub(super) struct Tier {
    pub(super) pools: Vec<usize>,
    pub(super) classes: Vec<usize>,
}

/// Returns the tiers that have partitions. `sizes` has each pool's number of partitions.
pub(super) fn split_into_tiers(graph: &SubscriptionGraph, sizes: &[usize]) -> Vec<Tier> {
    let pools = (0..sizes.len()).filter(|pool| sizes[*pool] > 0).collect();
    let mut unchecked = vec![Tier { pools, classes: (0..graph.classes.len()).collect() }];
    let mut tiers = Vec::new();
    while let Some(tier) = unchecked.pop() {
        if tier.pools.is_empty() {
            continue;
        }
        let partitions: usize = tier.pools.iter().map(|pool| sizes[*pool]).sum();
        let load = partitions.div_ceil(tier.classes.iter().map(|class| graph.classes[*class].len()).sum());
        match tier.split_at(graph, sizes, load - 1).or_else(|| tier.split_at(graph, sizes, load)) {
            Some(sides) => unchecked.extend(sides),
            None => tiers.push(tier),
        }
    }
    tiers
}

impl Tier {
    /// Returns each pool with each class that subscribes to it, as positions in this tier's lists.
    pub(super) fn subscriptions(&self, graph: &SubscriptionGraph) -> impl Iterator<Item = (usize, usize)> {
        self.pools.iter().enumerate().flat_map(move |(position, pool)| {
            graph.pools[*pool]
                .iter()
                .filter_map(move |class| Some((position, self.classes.binary_search(class).ok()?)))
        })
    }

    /// Separates the classes that need more than `load` partitions for each member; `None` if all or none do.
    fn split_at(&self, graph: &SubscriptionGraph, sizes: &[usize], load: usize) -> Option<[Tier; 2]> {
        let first_class = self.pools.len();
        let mut network = Network::new(first_class + self.classes.len());
        for (node, pool) in self.pools.iter().enumerate() {
            network.add_supply(node, sizes[*pool]);
        }
        for (node, class) in (first_class..).zip(&self.classes) {
            network.add_demand(node, load * graph.classes[*class].len());
        }
        for (pool, class) in self.subscriptions(graph) {
            network.add_edge((pool, first_class + class), UNLIMITED, 0);
        }
        network.solve();
        let sides = [true, false].map(|side| {
            let select = |first: usize, all: &[usize]| {
                (first..)
                    .zip(all)
                    .filter(|(node, _)| network.is_oversupplied(*node) == side)
                    .map(|(_, it)| *it)
                    .collect()
            };
            Tier { pools: select(0, &self.pools), classes: select(first_class, &self.classes) }
        });
        sides.iter().all(|side| !side.classes.is_empty()).then_some(sides)
    }
}
