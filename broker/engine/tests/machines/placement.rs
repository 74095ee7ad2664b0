//! Each topic is spread evenly, whatever the brokers hold already.

use std::assert_matches;
use std::collections::BTreeSet;
use std::ops::Range;

use quire_engine::controller::brokers::usage::{DiskSpace, Usage};
use quire_engine::controller::partitions::{rebalance, rebuild};
use quire_engine::controller::{AlterTopic, Reassign, Refusal, Request};
use quire_engine::{Random, SplitMix64};
use quire_protocol::{BrokerId, limits};

use crate::fixtures::{TestController, create_request};

const SEEDS: Range<u64> = 0..200;

/// Brokers that joined one by one. Topic `old-N` was created after broker N, so their loads differ.
struct Cluster {
    controller: TestController,
    random: SplitMix64,
    brokers: u32,
    racks: u32,
}

impl Cluster {
    fn new(seed: u64, has_equal_racks: bool) -> Cluster {
        let mut cluster = Cluster {
            controller: TestController::new(seed),
            random: SplitMix64::new(!seed),
            brokers: 0,
            racks: 0,
        };
        cluster.racks = cluster.up_to(4);
        cluster.brokers = cluster.racks * cluster.up_to(9 / cluster.racks) + u32::from(!has_equal_racks);
        for id in 0..cluster.brokers {
            cluster.controller.add_broker(BrokerId(id), &(id % cluster.racks).to_string());
            cluster.create(&format!("old-{id}"), 8, id.max(1));
        }
        cluster
    }

    fn up_to(&mut self, most: u32) -> u32 {
        1 + (self.random.next_u64() % u64::from(most)) as u32
    }

    fn create(&mut self, name: &str, partitions_max: u32, replicas_max: u32) -> u32 {
        let (partitions, replicas) = (self.up_to(partitions_max), self.up_to(replicas_max.min(4)));
        self.controller.commit(create_request(name, partitions, Some(replicas)));
        partitions
    }

    /// Checks the racks, and returns the differences between brokers in the topic's preferred leaders and in its replicas.
    fn gaps(&self, name: &str) -> (usize, usize) {
        let placed = replicas(&self.controller, name);
        for replicas in &placed {
            assert_eq!(BTreeSet::from_iter(replicas).len(), replicas.len());
            let racks = BTreeSet::from_iter(replicas.iter().map(|id| id % self.racks));
            assert_eq!(racks.len(), replicas.len().min(self.racks as usize), "{replicas:?}");
        }
        let led = (0..self.brokers).map(|id| placed.iter().filter(|it| it[0] == id).count());
        (gap(led.collect()), gap(held(&self.controller, name, 0..self.brokers)))
    }
}

fn replicas(controller: &TestController, name: &str) -> Vec<Vec<u32>> {
    let topic = controller.image().topic_named(name).expect("it exists");
    topic.partitions.iter().map(|it| it.target_replicas().map(|id| id.0).collect()).collect()
}

fn held(controller: &TestController, name: &str, brokers: Range<u32>) -> Vec<usize> {
    let placed = replicas(controller, name);
    brokers.map(|id| placed.iter().filter(|it| it.contains(&id)).count()).collect()
}

fn gap(mut counts: Vec<usize>) -> usize {
    counts.sort_unstable();
    counts[counts.len() - 1] - counts[0]
}

#[test]
fn new_topic_and_added_partitions_are_spread_evenly() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, true);
        let mut partitions = cluster.create("t", 30, cluster.brokers);
        let gaps = cluster.gaps("t");
        assert_matches!(gaps, (..=1, ..=1), "seed {seed}: {gaps:?}");
        for _ in 0..4 {
            partitions += cluster.up_to(4);
            let alter =
                AlterTopic { name: "t".into(), partitions: Some(partitions), ..AlterTopic::default() };
            cluster.controller.commit(Request::AlterTopic(alter));
            // Existing replicas stay, and the broker whose turn it is to lead may already hold one more than the others.
            let gaps = cluster.gaps("t");
            assert_matches!(gaps, (..=1, ..=2), "seed {seed}, {partitions} partitions: {gaps:?}");
        }
    }
}

#[test]
fn unequal_racks_have_even_leaders_and_even_replicas_within_each_rack() {
    for seed in SEEDS.take(100) {
        let mut cluster = Cluster::new(seed, false);
        cluster.create("t", 30, cluster.brokers);
        assert!(cluster.gaps("t").0 <= 1, "seed {seed}");
        let held = held(&cluster.controller, "t", 0..cluster.brokers);
        for rack in 0..cluster.racks as usize {
            assert!(
                gap(held[rack..].iter().copied().step_by(cluster.racks as usize).collect()) <= 1,
                "seed {seed}: {held:?}"
            );
        }
    }
}

#[test]
fn rebalance_and_removal_of_a_broker_spread_each_topic_evenly() {
    for seed in SEEDS.take(100) {
        let removes_broker = seed % 2 == 1;
        let mut cluster = Cluster::new(seed, !removes_broker);
        cluster.brokers -= u32::from(removes_broker);
        let without = removes_broker.then_some(BrokerId(cluster.brokers)).into_iter().collect();
        let before = cluster.controller.image().clone();
        for planned in rebalance::plan(&before, &without, &Usage::default()).moves {
            cluster.controller.commit(Request::Reassign(Reassign {
                partition: planned.partition,
                replicas: Some(planned.to),
            }));
        }
        for topic in before.topics() {
            let gaps = cluster.gaps(&topic.name);
            assert_matches!(gaps, (..=1, ..=1), "seed {seed}, {}: {gaps:?}", topic.name);
        }
    }
}

#[test]
fn small_topics_even_out_the_totals() {
    let mut controller = TestController::new(1);
    for id in 0..5 {
        controller.add_broker(BrokerId(id), "");
        controller.commit(create_request(&format!("old-{id}"), 6, None));
    }
    for number in 0..60 {
        controller.commit(create_request(&format!("t{number}"), 1 + number % 2, Some(1 + number % 3)));
    }
    let totals = Vec::from_iter((0..5).map(|id| controller.image().broker_totals(BrokerId(id))));
    assert!(gap(totals.iter().map(|it| it.preferred as usize).collect()) <= 1, "{totals:?}");
    assert!(gap(totals.iter().map(|it| it.replicas as usize).collect()) <= 2, "{totals:?}");
}

#[test]
fn full_and_fenced_brokers_are_avoided() {
    let mut controller = TestController::new(1);
    controller.add_broker(BrokerId(0), "");
    for name in ["a", "b"] {
        controller.commit(create_request(name, limits::BROKER_PARTITIONS_MAX / 2 - 1, None));
    }
    (1..4).for_each(|id| controller.add_broker(BrokerId(id), ""));
    controller.commit(Request::FenceBroker { broker: BrokerId(3), epoch: 1 });
    controller.commit(create_request("t", 12, Some(2)));
    assert_eq!(held(&controller, "t", 0..4), [2, 11, 11, 0]);
    assert_matches!(
        controller.decide(create_request("u", 1, Some(4))),
        Err(Refusal::BrokerPartitions { .. })
    );
}

#[test]
fn rebuild_spreads_a_topic_whatever_the_totals() {
    let mut controller = TestController::new(1);
    controller.add_broker(BrokerId(0), "");
    controller.commit(create_request("idle", 20, None));
    controller.commit(Request::FenceBroker { broker: BrokerId(0), epoch: 1 });
    (2..4).for_each(|id| controller.add_broker(BrokerId(id), ""));
    controller.commit(create_request("t", 4, Some(2)));
    controller.commit(Request::UnfenceBroker { broker: BrokerId(0), epoch: 1 });
    controller.add_broker(BrokerId(1), "");
    controller.commit(Request::FenceBroker { broker: BrokerId(3), epoch: 1 });
    let disks = (0..3).map(|id| (BrokerId(id), DiskSpace { size_bytes: 100, free_bytes: 100 })).collect();
    for reassign in
        rebuild::plan(controller.image(), &[BrokerId(3)].into(), &Usage { disks, ..Usage::default() }).start
    {
        controller.commit(Request::Reassign(reassign));
    }
    assert_eq!(held(&controller, "t", 0..4), [2, 2, 4, 0]);
}
