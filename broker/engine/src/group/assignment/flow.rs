//! Minimum-cost flow, by the primal-dual method.
//!
//! Each round finds the cheapest paths from the nodes with a surplus, and saturates all of them, as Dinic's algorithm does.
//! Node potentials keep the costs of reverse edges from being negative, so Dijkstra's algorithm finds those paths.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub(super) const UNLIMITED: usize = i32::MAX as usize;

/// A directed graph whose nodes supply or demand units.
pub(super) struct Network {
    nodes: Vec<Node>,
    /// Each edge is followed by its reverse, whose capacity is the edge's flow.
    edges: Vec<Edge>,
}

#[derive(Clone, Copy)]
pub(super) struct EdgeId(u32);

#[derive(Clone, Default)]
struct Node {
    edges: Vec<EdgeId>,
    /// Negative for a demand.
    surplus: i32,
    potential: i64,
    /// The cost and the length of the best path from a surplus, in this round.
    distance: Option<(i64, u32)>,
    /// The number of edges that lead to no more demand in this round.
    exhausted: usize,
}

#[derive(Clone, Copy)]
struct Edge {
    to: u32,
    capacity: i32,
    cost: i64,
}

impl Network {
    pub(super) fn new(nodes: usize) -> Network {
        Network { nodes: vec![Node::default(); nodes], edges: Vec::new() }
    }

    pub(super) fn add_supply(&mut self, node: usize, units: usize) {
        self.nodes[node].surplus += units as i32;
    }

    pub(super) fn add_demand(&mut self, node: usize, units: usize) {
        self.nodes[node].surplus -= units as i32;
    }

    /// Adds an edge with a cost for each unit. Earlier edges win ties.
    pub(super) fn add_edge(&mut self, (from, to): (usize, usize), capacity: usize, cost: i64) -> EdgeId {
        assert!(cost >= 0, "Dijkstra's algorithm needs costs that are not negative");
        let id = EdgeId(self.edges.len() as u32);
        self.edges.push(Edge { to: to as u32, capacity: capacity as i32, cost });
        self.edges.push(Edge { to: from as u32, capacity: 0, cost: -cost });
        self.nodes[from].edges.push(id);
        self.nodes[to].edges.push(id.reverse());
        id
    }

    /// Moves as many units as possible. If that meets all supplies and demands, the cost is minimal.
    pub(super) fn solve(&mut self) {
        while self.find_paths() {
            (0..self.nodes.len()).for_each(|source| self.saturate_paths(source));
        }
    }

    pub(super) fn flow(&self, edge: EdgeId) -> usize {
        self.edge(edge.reverse()).capacity as usize
    }

    /// Returns whether a unit that found no demand can reach this node.
    pub(super) fn is_oversupplied(&self, node: usize) -> bool {
        self.nodes[node].distance.is_some()
    }

    /// Starts a round. Returns whether a surplus can reach a demand.
    fn find_paths(&mut self) -> bool {
        let (mut nearest, mut reaches_demand) = (BinaryHeap::new(), false);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            node.potential += node.distance.map_or(0, |(cost, _)| cost);
            (node.distance, node.exhausted) = ((node.surplus > 0).then_some((0, 0)), 0);
            nearest.extend(node.distance.map(|distance| Reverse((distance, index))));
        }
        while let Some(Reverse((distance, from))) = nearest.pop() {
            if self.nodes[from].distance != Some(distance) {
                continue;
            }
            reaches_demand |= self.nodes[from].surplus < 0;
            for index in 0..self.nodes[from].edges.len() {
                let edge = self.edge(self.nodes[from].edges[index]);
                let to = edge.to as usize;
                if let Some(further) = self.distance_through(from, edge)
                    && self.nodes[to].distance.is_none_or(|known| further < known)
                {
                    self.nodes[to].distance = Some(further);
                    nearest.push(Reverse((further, to)));
                }
            }
        }
        reaches_demand
    }

    /// Sends a node's surplus along the best paths, depth first.
    fn saturate_paths(&mut self, source: usize) {
        let mut path: Vec<EdgeId> = Vec::new();
        while self.nodes[source].surplus > 0 {
            let at = path.last().map_or(source, |last| self.edge(*last).to as usize);
            let node = &self.nodes[at];
            if node.surplus < 0 {
                let wanted = self.nodes[source].surplus.min(-node.surplus);
                let units = path.iter().map(|id| self.edge(*id).capacity).fold(wanted, i32::min);
                for id in path.drain(..) {
                    self.edges[id.0 as usize].capacity -= units;
                    self.edges[id.reverse().0 as usize].capacity += units;
                }
                self.nodes[source].surplus -= units;
                self.nodes[at].surplus += units;
            } else if let Some(&id) = node.edges.get(node.exhausted) {
                let edge = self.edge(id);
                match self.distance_through(at, edge) {
                    Some(distance) if self.nodes[edge.to as usize].distance == Some(distance) => {
                        path.push(id)
                    }
                    _ => self.nodes[at].exhausted += 1,
                }
            } else {
                let Some(last) = path.pop() else { return };
                let previous = self.edge(last.reverse()).to as usize;
                self.nodes[previous].exhausted += 1;
            }
        }
    }

    /// Returns the distance to an edge's end by way of that edge; `None` if it is saturated.
    fn distance_through(&self, from: usize, edge: Edge) -> Option<(i64, u32)> {
        if edge.capacity == 0 {
            return None;
        }
        let (from, to) = (&self.nodes[from], &self.nodes[edge.to as usize]);
        let (cost, length) = from.distance?;
        Some((cost + edge.cost + from.potential - to.potential, length + 1))
    }

    fn edge(&self, id: EdgeId) -> Edge {
        self.edges[id.0 as usize]
    }
}

impl EdgeId {
    fn reverse(self) -> EdgeId {
        EdgeId(self.0 ^ 1)
    }
}
