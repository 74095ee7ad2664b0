//! Reassignments whose target changes before they end, and their cancellation.

use quire_engine::controller::brokers::usage::DiskSpace;
use quire_engine::controller::partitions::rebuild;

use super::*;

const BROKERS: u32 = 6;

impl Cluster {
    /// Brokers 0 to 5, and a partition on 0, 1 and 2.
    fn with_spare_brokers() -> (Cluster, TopicPartition) {
        let (mut cluster, id) = Cluster::with_three_brokers("1");
        (3..BROKERS).for_each(|broker| cluster.start_broker(broker));
        (cluster, id)
    }

    fn reassign(&mut self, partition: TopicPartition, replicas: Option<&[u32]>) {
        self.request(Request::Reassign(Reassign { partition, replicas: replicas.map(broker_ids) }));
    }

    /// Starts a reassignment with the records of 0.1.2, which lack the original replicas.
    pub(super) fn reassign_on_older_controller(&mut self, partition: TopicPartition, replicas: &[u32]) {
        let request = Request::Reassign(Reassign { partition, replicas: Some(broker_ids(replicas)) });
        let mut older = Controller::with_image(self.controller.image().clone());
        let decision = older.decide(NOW, &mut self.random, request).expect("it can be done");
        for mut record in decision.records {
            if let Record::PartitionsChanged { partitions, .. } = &mut record {
                partitions.iter_mut().for_each(|partition| partition.original.clear());
            }
            self.controller.apply(&record).expect("decided records apply");
            self.log.push(record);
        }
    }
}

#[test]
fn a_cancellation_restores_the_replicas_from_before_the_first_target() {
    for targets in [
        &[&[3, 2, 1][..]][..],
        &[&[3, 1, 2], &[3, 1, 2]],
        &[&[3, 1, 2], &[4, 1, 2]],
        &[&[3], &[4], &[3]],
        &[&[3, 4], &[5, 0], &[2, 1, 0, 3, 4, 5]],
    ] {
        let (mut cluster, id) = Cluster::with_spare_brokers();
        targets.iter().for_each(|target| cluster.reassign(id, Some(target)));
        cluster.reassign(id, None);
        assert_eq!(cluster.partition(id).replicas, broker_ids(&[0, 1, 2]), "{targets:?}");
        cluster.assert_state_ends(id, " 0,1,2 ()");
    }
}

#[test]
fn a_replica_that_a_later_target_names_again_counts_as_added() {
    let (mut cluster, id) = Cluster::with_spare_brokers();
    for target in [[3, 1, 2], [4, 1, 2], [3, 1, 2]] {
        cluster.reassign(id, Some(&target));
    }
    cluster.assert_state_ends(id, " of 3,1,2,4,0 +3 -4,0");
}

#[test]
fn a_reassignment_of_an_older_controller_is_corrected_and_cancelled() {
    let (mut cluster, id) = Cluster::with_spare_brokers();
    cluster.reassign_on_older_controller(id, &[0, 1, 3]);
    cluster.reassign(id, Some(&[4, 1, 0]));
    cluster.reassign(id, None);
    assert_eq!(cluster.partition(id).replicas, broker_ids(&[0, 1, 2]));
}

#[test]
fn a_move_does_not_wait_for_a_replica_that_stays_on_a_full_disk() {
    for (min_in_sync, target, in_sync, has_ended) in [
        ("2", &[0, 1, 3][..], &[0, 3][..], true),
        ("2", &[3, 1, 2], &[0, 3], false),
        ("1", &[0, 1, 4], &[0, 2], false),
        ("1", &[0, 1], &[0, 2], false),
    ] {
        let (mut cluster, id) = Cluster::with_three_brokers(min_in_sync);
        (3..5).for_each(|broker| cluster.start_broker(broker));
        [1, 2, 4].into_iter().for_each(|broker| cluster.demote_broker(broker));
        cluster.change_in_sync(id, &[0, 2]);

        cluster.reassign(id, Some(target));
        cluster.change_in_sync(id, in_sync);
        assert_eq!(!cluster.partition(id).is_reassigning(), has_ended, "{target:?}");
    }
}

fn random_target(random: &mut SplitMix64) -> Vec<BrokerId> {
    let mut free = Vec::from_iter((0..BROKERS).map(BrokerId));
    (0..=random.below(4)).map(|_| free.swap_remove(random.below(free.len() as u64) as usize)).collect()
}

/// Returns the requests of an operator, a rebalance, a rebuild, a broker or the partition's leader.
fn random_requests(cluster: &Cluster, partition: TopicPartition, random: &mut SplitMix64) -> Vec<Request> {
    let (image, broker) = (cluster.image(), BrokerId(random.below(BROKERS.into()) as u32));
    let epoch = cluster.broker_epoch(broker.0);
    let disk = DiskSpace { size_bytes: 1000, free_bytes: 1000 };
    let usage = Usage { disks: image.brokers().map(|it| (it.id, disk)).collect(), ..Usage::default() };
    let reassign = |replicas| Request::Reassign(Reassign { partition, replicas });
    match random.below(20) {
        0..6 => vec![reassign(Some(random_target(random)))],
        6..9 => vec![reassign(None)],
        9 => {
            let moves = rebalance::plan(image, &[broker].into(), &usage).moves;
            moves.into_iter().map(|planned| reassign(Some(planned.to))).collect()
        }
        10 => {
            let lost = image.brokers().filter(|it| !it.is_active()).map(|it| it.id).collect();
            rebuild::plan(image, &lost, &usage).start.into_iter().map(Request::Reassign).collect()
        }
        11 => vec![Request::RemoveBroker { broker }],
        12 => vec![Request::FenceBroker { broker, epoch }],
        13..17 => vec![Request::UnfenceBroker { broker, epoch }],
        17 => vec![Request::ElectPreferred { partitions: Vec::new() }],
        _ => {
            let Partition { replicas, leader, .. } = cluster.partition(partition);
            let in_sync = replicas.into_iter().filter(|id| Some(*id) == leader || random.below(3) > 0);
            let in_sync = Vec::from_iter(in_sync.map(|id| id.0));
            vec![Request::ChangeInSync(cluster.isr_proposal(partition, &in_sync))]
        }
    }
}

#[test]
fn a_cancellation_restores_the_last_settled_replicas_after_any_requests() {
    let mut corrected_cancellations = 0;
    for seed in 0..300 {
        let ((mut cluster, id), mut random) = (Cluster::with_spare_brokers(), SplitMix64::new(seed));
        let (mut settled, mut targets) = (cluster.partition(id).replicas, 0);
        for _ in 0..60 {
            for request in random_requests(&cluster, id, &mut random) {
                let reassignment = match &request {
                    Request::Reassign(Reassign { replicas, .. }) => Some(replicas.clone()),
                    _ => None,
                };
                match (cluster.try_request(request), reassignment) {
                    (Ok(_), Some(Some(_))) => targets += 1,
                    (Ok(_), Some(None)) => {
                        assert_eq!(cluster.partition(id).replicas, settled, "seed {seed}");
                        corrected_cancellations += u32::from(targets > 1);
                    }
                    _ => {}
                }
                let partition = cluster.partition(id);
                check_partition(cluster.image(), 1, &partition);
                if !partition.is_reassigning() {
                    (settled, targets) = (partition.replicas, 0);
                }
            }
            // Another controller continues from a snapshot.
            if random.below(10) == 0 {
                let restored = Image::decode_snapshot(&cluster.image().encode_snapshot());
                cluster.controller = Controller::with_image(restored.expect("it was encoded here").into());
            }
        }
        check_replay(&cluster, seed);
    }
    assert!(corrected_cancellations > 300, "{corrected_cancellations}");
}
