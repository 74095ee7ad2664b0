//! Replica placement for new partitions: the least loaded brokers, spread over as many racks as possible.
//! Fenced and draining brokers are chosen only if there are too few others.

use std::collections::BTreeMap;

use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex};

use super::image::{BrokerState, Image, Partition};
use crate::{Random, SplitMix64};

/// The load of each registered broker, counted up as partitions are placed.
#[derive(Debug)]
pub(super) struct Placement<'a> {
    candidates: Vec<CandidateBroker<'a>>,
    /// Partitions placed since the tie-breakers were last randomized.
    placed: usize,
}

#[derive(Debug)]
struct CandidateBroker<'a> {
    broker: BrokerId,
    rack: &'a str,
    state: BrokerState,
    replicas: u32,
    /// Partitions whose preferred leader it is. The current leader changes with each restart.
    leaderships: u32,
    /// The subset placed by this instance, which all belong to one topic.
    new_leaderships: u32,
    /// A random value, so that small topics do not all land on the broker with the lowest id.
    tie_breaker: u64,
}

impl<'a> Placement<'a> {
    /// Starts from the load in `image`.
    pub fn new(image: &'a Image, random: &mut dyn Random) -> Placement<'a> {
        let replicas = image.replica_counts();
        let mut leaderships: BTreeMap<BrokerId, u32> = BTreeMap::new();
        let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
        for leader in partitions.filter_map(|partition| partition.replicas.first()) {
            *leaderships.entry(*leader).or_default() += 1;
        }
        let candidate = |broker: &'a super::image::Broker| CandidateBroker {
            broker: broker.id,
            rack: &broker.rack,
            state: broker.state,
            replicas: replicas.get(&broker.id).copied().unwrap_or(0),
            leaderships: leaderships.get(&broker.id).copied().unwrap_or(0),
            new_leaderships: 0,
            tie_breaker: random.next_u64(),
        };
        Placement { candidates: image.brokers().map(candidate).collect(), placed: 0 }
    }

    /// The most replicas any broker would hold after what was placed so far.
    pub fn max_replicas(&self) -> u32 {
        self.candidates.iter().map(|candidate| candidate.replicas).max().unwrap_or(0)
    }

    /// Places one partition. Returns fewer replicas than requested only if there are too few brokers.
    pub fn place_partition(&mut self, partition: PartitionIndex, replicas: u32) -> Option<Partition> {
        // Randomize again after one partition per broker. Otherwise brokers would form fixed groups, and the
        // leaderships of a stopped broker could move only within its group.
        if self.placed == self.candidates.len() {
            self.placed = 0;
            self.candidates
                .iter_mut()
                .for_each(|it| it.tie_breaker = SplitMix64::new(it.tie_breaker).next_u64());
        }
        self.placed += 1;
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < replicas as usize {
            let Some(next) = self.next_replica(&chosen) else { break };
            chosen.push(next);
        }
        let leader = *chosen.iter().min_by_key(|at| {
            let candidate = &self.candidates[**at];
            (candidate.state, candidate.new_leaderships, candidate.leaderships, candidate.tie_breaker)
        })?;
        chosen.retain(|at| *at != leader);
        chosen.insert(0, leader);
        self.commit_placement(partition, &chosen)
    }

    /// Places one partition on these brokers, the preferred leader first.
    pub fn place_on(&mut self, partition: PartitionIndex, brokers: &[BrokerId]) -> Option<Partition> {
        let at = |id: &BrokerId| self.candidates.iter().position(|candidate| candidate.broker == *id);
        let chosen: Vec<usize> = brokers.iter().map(at).collect::<Option<_>>()?;
        self.commit_placement(partition, &chosen)
    }

    fn commit_placement(&mut self, partition: PartitionIndex, chosen: &[usize]) -> Option<Partition> {
        let leader = *chosen.first()?;
        for at in chosen {
            self.candidates[*at].replicas += 1;
        }
        self.candidates[leader].leaderships += 1;
        self.candidates[leader].new_leaderships += 1;
        let of = |is_fit: &dyn Fn(&CandidateBroker<'_>) -> bool| -> Vec<BrokerId> {
            let candidates = chosen.iter().map(|at| &self.candidates[*at]);
            candidates.filter(|candidate| is_fit(candidate)).map(|candidate| candidate.broker).collect()
        };
        let in_sync = of(&|candidate| candidate.state != BrokerState::Fenced);
        Some(Partition {
            index: partition,
            replicas: of(&|_| true),
            leader: in_sync.first().copied(),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: 1,
            in_sync,
            // No replica has records yet, and fenced brokers catch up before they may lead.
            eligible: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            original: Vec::new(),
            is_recovering: false,
            suspects: Vec::new(),
            unclean_epoch: None,
            witnesses: Vec::new(),
        })
    }

    /// The best broker not chosen yet: one that can lead, on a rack that holds the fewest of those chosen, then the least loaded.
    fn next_replica(&self, chosen: &[usize]) -> Option<usize> {
        let on_rack = |rack: &str| chosen.iter().filter(|at| self.candidates[**at].rack == rack).count();
        (0..self.candidates.len()).filter(|at| !chosen.contains(at)).min_by_key(|at| {
            let candidate = &self.candidates[*at];
            (candidate.state, on_rack(candidate.rack), candidate.replicas, candidate.tie_breaker)
        })
    }
}
