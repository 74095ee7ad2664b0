//! Replica placement for new partitions. The goals, in this order:
//!
//! 1. Fenced and draining brokers are chosen only if there are too few others, and brokers that are being emptied last of all.
//! 2. A partition's replicas are on as many racks as possible.
//! 3. Brokers at their limit of replicas are avoided.
//! 4. Brokers are the preferred leaders of the same number of the topic's partitions.
//! 5. They hold the same number of the topic's replicas.
//!
//! The brokers' totals only break ties. Topics differ in load, so an empty broker must not get all of a new one.

use quire_protocol::{BrokerId, LeaderEpoch, PartitionIndex, limits};

use super::balance::{BrokerCounts, BrokerPair, ChainSearch};
use crate::controller::image::doubtful_epochs::DoubtfulEpochs;
use crate::controller::image::{Broker, Image, Partition, Topic};
use crate::{Random, SplitMix64};

/// The load of each registered broker, counted up as one topic's partitions are placed.
#[derive(Debug)]
pub(crate) struct Placement<'a> {
    image: &'a Image,
    candidates: Vec<CandidateBroker<'a>>,
    topic_replicas: BrokerCounts,
    topic_leaders: BrokerCounts,
}

#[derive(Debug)]
struct CandidateBroker<'a> {
    broker: &'a Broker,
    is_emptied: bool,
    replicas: u32,
    /// Partitions whose preferred leader it is. The current leader changes with each restart.
    leaderships: u32,
    seed: u64,
    /// A random value, so that small topics do not all land on the broker with the lowest id.
    tie_breaker: u64,
}

impl<'a> Placement<'a> {
    /// Starts from the load in `image`. `topic` is the topic that gets the partitions, unless it is new.
    pub fn new(image: &'a Image, topic: Option<&Topic>, random: &mut dyn Random) -> Placement<'a> {
        let candidate = |broker: &'a Broker| {
            let (totals, seed) = (image.broker_totals(broker.id), random.next_u64());
            CandidateBroker {
                broker,
                is_emptied: image.marks().emptied.contains(&broker.id),
                replicas: totals.replicas,
                leaderships: totals.preferred,
                seed,
                tie_breaker: seed,
            }
        };
        Placement {
            image,
            candidates: image.brokers().map(candidate).collect(),
            topic_replicas: topic.map(BrokerCounts::replicas_of).unwrap_or_default(),
            topic_leaders: topic.map(BrokerCounts::preferred_leaders_of).unwrap_or_default(),
        }
    }

    /// Returns each partition's replicas, the preferred leader first; `None` if there are too few brokers.
    pub fn place(mut self, partitions: usize, replicas: u32) -> Option<Vec<Vec<BrokerId>>> {
        let leaders: Vec<_> = (0..partitions).map(|at| self.place_leader(at)).collect::<Option<_>>()?;
        let placed =
            leaders.into_iter().enumerate().map(|(at, leader)| self.place_followers(at, leader, replicas));
        let mut placed: Vec<_> = placed.collect::<Option<_>>()?;
        self.balance_followers(&mut placed);
        Some(placed)
    }

    fn place_leader(&mut self, partition: usize) -> Option<&'a Broker> {
        self.draw_tie_breakers(partition);
        let best = self.candidates.iter_mut().min_by_key(|it| {
            let of_topic =
                (self.topic_leaders.for_broker(it.broker.id), self.topic_replicas.for_broker(it.broker.id));
            (
                it.is_emptied,
                it.broker.state,
                it.is_full(),
                of_topic,
                it.leaderships,
                it.replicas,
                it.tie_breaker,
            )
        })?;
        best.leaderships += 1;
        best.replicas += 1;
        self.topic_leaders.increment(best.broker.id);
        self.topic_replicas.increment(best.broker.id);
        Some(best.broker)
    }

    fn place_followers(
        &mut self,
        partition: usize,
        leader: &'a Broker,
        replicas: u32,
    ) -> Option<Vec<BrokerId>> {
        self.draw_tie_breakers(partition);
        let mut chosen = vec![(leader, 0)];
        for _ in 1..replicas {
            let free = self
                .candidates
                .iter_mut()
                .filter(|it| chosen.iter().all(|(other, _)| other.id != it.broker.id));
            let best = free.min_by_key(|it| {
                let on_rack = chosen.iter().filter(|(other, _)| other.rack == it.broker.rack).count();
                (
                    it.is_emptied,
                    it.broker.state,
                    on_rack,
                    it.is_full(),
                    self.topic_replicas.for_broker(it.broker.id),
                    it.replicas,
                    it.tie_breaker,
                )
            })?;
            best.replicas += 1;
            self.topic_replicas.increment(best.broker.id);
            chosen.push((best.broker, best.tie_breaker));
        }
        // Elections break ties by the order of the followers. A random order spreads a failed leader's partitions over the brokers.
        chosen[1..].sort_by_key(|(broker, tie_breaker)| (broker.state, *tie_breaker));
        Some(chosen.iter().map(|(broker, _)| broker.id).collect())
    }

    /// Corrects the choices for the last partitions, whose leaders and racks can exclude the least loaded brokers.
    fn balance_followers(&mut self, placed: &mut [Vec<BrokerId>]) {
        let mut search = ChainSearch::new(0..placed.len());
        loop {
            self.candidates.sort_by_key(|it| (it.replicas, it.tie_breaker));
            let able =
                self.candidates.iter().filter(|it| self.image.takes_replicas(it.broker.id) && !it.is_full());
            let brokers = able.map(|it| it.broker.id).collect();
            let follows = |at: usize, id| placed[at][1..].contains(&id);
            let can_move = |at: usize, route: BrokerPair| route.can_move(self.image, &placed[at]);
            let Some(chain) = search.next_chain(brokers, &self.topic_replicas, follows, can_move) else {
                return;
            };
            for (at, route) in chain {
                route.replace_in(&mut placed[at]);
                self.topic_replicas.move_one(route);
                for candidate in &mut self.candidates {
                    candidate.replicas += u32::from(candidate.broker.id == route.to);
                    candidate.replicas -= u32::from(candidate.broker.id == route.from);
                }
            }
        }
    }

    /// Draws again after one partition per broker. Otherwise brokers would form fixed groups, and the leaderships of a stopped
    /// broker could move only within its group.
    fn draw_tie_breakers(&mut self, partition: usize) {
        if partition.is_multiple_of(self.candidates.len()) {
            for it in &mut self.candidates {
                it.tie_breaker =
                    if partition == 0 { it.seed } else { SplitMix64::new(it.tie_breaker).next_u64() };
            }
        }
    }
}

impl CandidateBroker<'_> {
    fn is_full(&self) -> bool {
        self.replicas >= limits::BROKER_PARTITIONS_MAX
    }
}

pub(crate) fn new_partition(image: &Image, index: PartitionIndex, replicas: Vec<BrokerId>) -> Partition {
    let in_sync: Vec<_> = replicas.iter().copied().filter(|id| image.is_active(*id)).collect();
    Partition {
        index,
        replicas,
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
        doubtful: DoubtfulEpochs::default(),
    }
}
