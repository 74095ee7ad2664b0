//! Relieving brokers that cannot write records, for example because their disks are full.

use quire_engine::controller::brokers::rolling::{RestartBlocker, Voters, find_restart_blocker};

use super::*;

impl Cluster {
    fn leader(&self, id: TopicPartition) -> Option<u32> {
        self.partition(id).leader.map(|leader| leader.0)
    }
}

#[test]
fn relieved_broker_gives_up_leadership_and_leaves_the_isr() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.demote_broker(0);
    assert!(cluster.fmt_partition(id).starts_with("1@"), "{}", cluster.fmt_partition(id));
    cluster.assert_state_ends(id, " 1,2 ()");
    let blocker = find_restart_blocker(cluster.image(), &Voters::new());
    assert_eq!(blocker, Some(RestartBlocker::Relieved(BrokerId(0))));
    let elect = || Request::ElectPreferred { partitions: vec![id] };
    assert_eq!(cluster.request(elect()), Response::Elected { partitions: 0 });
    cluster.change_in_sync(id, &[0, 1, 2]);
    cluster.unfence(0);
    assert_eq!(cluster.request(elect()), Response::Elected { partitions: 1 });
}

#[test]
fn relieved_broker_stays_in_sync_if_min_isr_needs_it() {
    let (mut cluster, id) = Cluster::with_three_brokers("3");
    cluster.demote_broker(0);
    assert!(cluster.fmt_partition(id).starts_with("1@"), "{}", cluster.fmt_partition(id));
    cluster.assert_state_ends(id, " 0,1,2 ()");
}

#[test]
fn full_disks_do_not_hand_a_partition_to_each_other() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    for (full, leader) in [(0, 1), (1, 2), (2, 2)] {
        cluster.demote_broker(full);
        assert_eq!(cluster.leader(id), Some(leader));
        cluster.change_in_sync(id, &[0, 1, 2]);
    }
    let (before, records) = (cluster.fmt_partition(id), cluster.log.len());
    for full in [0, 1, 2, 2, 1, 0] {
        cluster.demote_broker(full);
    }
    assert_eq!(
        (cluster.fmt_partition(id), cluster.log.len()),
        (before, records),
        "no other replica can lead"
    );
    // The first broker with free space takes over from the full one.
    cluster.unfence(1);
    assert_eq!(cluster.leader(id), Some(2));
    cluster.demote_broker(2);
    assert_eq!(cluster.leader(id), Some(1));
}

/// The relieved state survives both the log and a snapshot, although it is stored as draining plus a flag.
#[test]
fn relieved_state_survives_log_and_snapshot() {
    let (mut cluster, _) = Cluster::with_three_brokers("1");
    cluster.demote_broker(0);
    let state = |image: &Image| image.broker(BrokerId(0)).map(|broker| broker.state);
    let snapshot = Image::decode_snapshot(&cluster.image().encode_snapshot()).expect("just written");
    assert_eq!(state(&snapshot), Some(BrokerState::Relieved));
    let mut replayed = Image::default();
    for record in &cluster.log {
        replayed.apply(&Record::decode(&record.encode()).expect("just written")).expect("it fits");
    }
    assert_eq!(replayed, *cluster.image());
}

#[test]
fn unreachable_leader_is_replaced_only_by_a_replica_with_every_committed_record() {
    // With one in-sync replica required, the leader has committed alone since it dropped its followers.
    for (min_in_sync, shrinks, leader) in
        [("2", &[&[0][..]][..], 1), ("2", &[&[0, 2], &[0]], 2), ("1", &[&[0]], 0), ("1", &[], 1)]
    {
        let (mut cluster, id) = Cluster::with_three_brokers(min_in_sync);
        shrinks.iter().for_each(|in_sync| cluster.change_in_sync(id, in_sync));
        cluster.request(Request::ReplaceUnreachable { broker: BrokerId(0), epoch: cluster.broker_epoch(0) });
        assert_eq!(cluster.leader(id), Some(leader), "{min_in_sync} {shrinks:?}");
        assert_eq!(cluster.partition(id).unclean_epoch, None);
    }
}
