//! Rebalancing, and rebuilding the replicas of lost brokers.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::usage::DiskSpace;
use quire_engine::controller::partitions::rebuild::{self, FencedSince, RebuildBlocker};

use super::*;

const GB: u64 = 1_000_000_000;

impl Cluster {
    /// One broker for each letter, on the rack of that name.
    pub(super) fn on_racks(racks: &str) -> Cluster {
        let mut cluster = Cluster::empty(1);
        racks.chars().for_each(|rack| cluster.add_broker(rack));
        cluster
    }

    fn add_broker(&mut self, rack: char) {
        let broker = self.image().brokers().len() as u32;
        let registration = RegisterBroker { rack: rack.into(), ..self.registration(broker) };
        self.request(Request::RegisterBroker(registration));
        self.unfence(broker);
    }

    fn add_topic(&mut self, name: &str, partitions: u32, replicas: u32) -> Vec<TopicPartition> {
        let first =
            self.create_topic(CreateTopic { partitions, replicas: Some(replicas), ..small_topic(name) });
        (0..partitions).map(|index| TopicPartition { partition: PartitionIndex(index), ..first }).collect()
    }

    fn catch_up(&mut self, id: TopicPartition) {
        let live = self.partition(id).replicas.into_iter().filter(|id| self.image().is_active(*id));
        self.change_in_sync(id, &live.map(|id| id.0).collect::<Vec<_>>());
    }

    fn rebalance(&mut self, usage: &Usage) -> rebalance::Plan {
        let plan = rebalance::plan(self.image(), &BTreeSet::new(), usage);
        for planned in &plan.moves {
            let (partition, replicas) = (planned.partition, Some(planned.to.clone()));
            self.request(Request::Reassign(Reassign { partition, replicas }));
            self.catch_up(partition);
        }
        plan
    }

    fn replica_counts(&self, partitions: &[TopicPartition]) -> Vec<usize> {
        let held =
            |broker| partitions.iter().filter(|id| self.partition(**id).replicas.contains(&broker)).count();
        self.image().brokers().map(|broker| held(broker.id)).collect()
    }
}

#[test]
fn rebalance_gives_a_new_broker_its_share_of_each_topic() {
    let mut cluster = Cluster::on_racks("aaa");
    let (empty, orders) = (cluster.add_topic("empty", 16, 3), cluster.add_topic("orders", 4, 3));
    cluster.add_broker('a');
    cluster.rebalance(&Usage::default());
    assert_eq!((cluster.replica_counts(&empty), cluster.replica_counts(&orders)), (vec![12; 4], vec![3; 4]));
}

#[test]
fn rebalance_moves_replicas_off_full_brokers() {
    let mut cluster = Cluster::on_racks("aaa");
    let orders = cluster.add_topic("orders", 8, 3);
    (0..3).for_each(|broker| cluster.demote_broker(broker));
    orders.iter().for_each(|id| cluster.catch_up(*id));

    cluster.add_broker('a');
    cluster.rebalance(&disk_usage(&orders, 0));
    assert_eq!(cluster.replica_counts(&orders), [6; 4]);
}

#[test]
fn large_replicas_are_exchanged_for_small_ones() {
    for (topics, partitions) in [(1, 8), (8, 1)] {
        let mut cluster = Cluster::on_racks("aa");
        let all: Vec<_> =
            (0..topics).flat_map(|it| cluster.add_topic(&format!("t{it}"), partitions, 1)).collect();
        let large: Vec<_> =
            all.iter().filter(|id| cluster.partition(**id).replicas == broker_ids(&[0])).collect();
        let usage =
            |bytes| Usage { partitions: large.iter().map(|id| (**id, bytes)).collect(), ..Usage::default() };
        assert_eq!(cluster.rebalance(&usage(1_000_000)).moves, [], "not worth a copy");
        let plan = cluster.rebalance(&usage(GB));
        let bytes =
            [plan.before, plan.after].map(|loads| loads.values().map(|it| it.bytes / GB).collect::<Vec<_>>());
        assert_eq!((bytes, cluster.replica_counts(&all)), ([vec![4, 0], vec![2, 2]], vec![4, 4]));
    }
}

#[test]
fn rebalance_uses_all_racks_and_converges_in_one_plan() {
    let mut moves = 0;
    for seed in 0..100 {
        let mut random = SplitMix64::new(seed);
        let mut below = |end: u32| random.below(end.into()) as u32;
        let (mut cluster, mut usage) = (Cluster::on_racks("aaa"), Usage::default());
        for number in 0..5 {
            let created = cluster.add_topic(&format!("t{number}"), 1 + below(9), 1 + below(3));
            usage.partitions.extend(created.into_iter().map(|id| (id, u64::from(below(4).pow(3)) * GB)));
            cluster.add_broker(['a', 'b', 'c'][below(1 + seed as u32 % 3) as usize]);
        }
        let (first, second) = (cluster.rebalance(&usage), cluster.rebalance(&usage));
        moves += first.moves.len();
        assert_eq!((second.moves, second.before), (vec![], first.after), "seed {seed}");
        let racks = |is_meant: &dyn Fn(BrokerId) -> bool| {
            let brokers = cluster.image().brokers().filter(|it| is_meant(it.id));
            brokers.map(|it| &it.rack).collect::<BTreeSet<_>>().len()
        };
        for replicas in usage.partitions.keys().map(|id| cluster.partition(*id).replicas) {
            assert_eq!(
                racks(&|id| replicas.contains(&id)),
                racks(&|_| true).min(replicas.len()),
                "seed {seed}"
            );
        }
    }
    assert!(moves > 0, "{moves}");
}

/// Returns a usage with 1 GB partitions, and 100 GB disks with `free_gb` free.
fn disk_usage(partitions: &[TopicPartition], free_gb: u64) -> Usage {
    let disk = DiskSpace { size_bytes: 100 * GB, free_bytes: free_gb * GB + 1 };
    let disks = (0..6).map(|id| (BrokerId(id), disk)).collect();
    Usage { disks, partitions: partitions.iter().map(|id| (*id, GB)).collect() }
}

fn start_rebuild(cluster: &mut Cluster, lost: &[u32], usage: &Usage) -> rebuild::Plan {
    let plan = rebuild::plan(cluster.image(), &broker_ids(lost).into_iter().collect(), usage);
    for reassign in &plan.start {
        cluster.request(Request::Reassign(reassign.clone()));
    }
    plan
}

#[test]
fn replicas_are_rebuilt_a_few_at_a_time_on_the_free_rack() {
    let mut cluster = Cluster::on_racks("abc");
    let orders = cluster.add_topic("orders", 6, 3);
    cluster.add_broker('a');
    cluster.add_broker('c');
    cluster.fence(2);
    // An operator's copies, which never finish.
    for partition in cluster.add_topic("moved", 8, 1) {
        cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&[0, 1])) }));
    }
    for expected in [4, 2, 0] {
        let plan = start_rebuild(&mut cluster, &[2], &disk_usage(&orders, 50));
        assert_eq!((plan.start.len(), plan.blocked.len()), (expected, 0));
        assert_eq!(
            start_rebuild(&mut cluster, &[2], &disk_usage(&orders, 50)).start,
            [],
            "copies are under way"
        );
        plan.start.iter().for_each(|started| cluster.catch_up(started.partition));
    }
    assert_eq!(cluster.replica_counts(&orders), [6, 6, 0, 0, 6]);
}

#[test]
fn a_rebuild_names_its_obstacles_and_survives_the_loss_of_its_target() {
    let mut cluster = Cluster::on_racks("aaa");
    let (orders, single) = (cluster.add_topic("orders", 3, 3), cluster.add_topic("single", 3, 1));
    let blocked =
        |plan: rebuild::Plan| plan.blocked.into_iter().map(|((_, why), n)| (why, n)).collect::<Vec<_>>();
    cluster.fence(2);
    let plan = start_rebuild(&mut cluster, &[2], &disk_usage(&orders, 50));
    assert_eq!(blocked(plan), [(RebuildBlocker::NoLeader, 1), (RebuildBlocker::NoBroker, 3)]);
    cluster.add_broker('a');
    assert_eq!(start_rebuild(&mut cluster, &[2], &Usage::default()).start, [], "its space is not known");
    // The second round counts the copies that the first one started.
    for _ in 0..2 {
        let plan = start_rebuild(&mut cluster, &[2], &disk_usage(&orders, 12));
        assert_eq!(blocked(plan), [(RebuildBlocker::NoLeader, 1), (RebuildBlocker::NoSpace, 1)]);
    }
    cluster.fence(3);
    cluster.add_broker('a');
    start_rebuild(&mut cluster, &[2, 3], &disk_usage(&orders, 50));
    orders.iter().for_each(|id| cluster.catch_up(*id));
    assert_eq!(cluster.replica_counts(&orders), vec![3, 3, 0, 0, 3]);
    assert_eq!(cluster.replica_counts(&single), vec![1, 1, 1, 0, 0]);
}

#[test]
fn absence_timer_resets_when_the_broker_returns() {
    let (mut cluster, mut absences) = (Cluster::on_racks("aa"), FencedSince::default());
    let mut seconds = |cluster: &Cluster, now| {
        let absent = absences.update_downtimes(Time::after_origin(Duration::from_secs(now)), cluster.image());
        absent.get(&BrokerId(1)).map(Duration::as_secs)
    };
    assert_eq!(seconds(&cluster, 0), None);
    cluster.fence(1);
    assert_eq!([seconds(&cluster, 5), seconds(&cluster, 65)], [Some(0), Some(60)]);
    cluster.start_broker(1);
    cluster.fence(1);
    assert_eq!(seconds(&cluster, 70), Some(0));
}
