//! When the next broker of a rolling restart may stop.

use quire_engine::controller::rolling::{Obstacle, Voters, obstacle, warnings};
use quire_protocol::OFFSETS_TOPIC;

use super::*;

impl Cluster {
    /// Starts a broker with this Raft node id.
    fn start_as(&mut self, broker: u32, node: u64) {
        let registration = RegisterBroker { node, ..self.registration(broker) };
        self.request(Request::RegisterBroker(registration));
        self.unfence(broker);
    }

    fn create_on(&mut self, name: &str, replicas: &[u32]) -> TopicPartition {
        let partition =
            self.create(CreateTopic { replicas: Some(replicas.len() as u32), ..one_partition(name) });
        self.request(Request::Reassign(Reassign { partition, replicas: Some(ids(replicas)) }));
        self.change_in_sync_all(partition);
        partition
    }

    fn waits_for(&self) -> Option<String> {
        obstacle(self.image(), &voters(3)).map(|it| it.to_string())
    }
}

/// Broker N has node N + 10.
fn of(brokers: u32) -> Cluster {
    let mut cluster = Cluster::empty(1);
    (0..brokers).for_each(|broker| cluster.start_as(broker, u64::from(broker) + 10));
    cluster
}

fn voters(count: u32) -> Voters {
    (0..count).map(|broker| (u64::from(broker) + 10, BrokerId(broker))).collect()
}

#[test]
fn a_restart_is_over_once_the_broker_is_in_sync_again() {
    let mut cluster = of(3);
    let id = cluster.create_on("flights", &[0, 1, 2]);
    assert_eq!((cluster.waits_for(), warnings(cluster.image(), &voters(3))), (None, Vec::new()));
    cluster.fence(2);
    assert_eq!(cluster.waits_for().as_deref(), Some("broker 2 is down, cut off or still starting"));
    cluster.start_as(2, 12);
    assert_eq!(cluster.waits_for().as_deref(), Some("partition flights-0 has replicas that are not in sync"));
    cluster.change_in_sync(id, &[0, 1, 2]);
    assert_eq!(cluster.waits_for(), None);
}

#[test]
fn a_broker_that_is_down_matters_if_it_votes_or_holds_replicas() {
    let mut cluster = of(5);
    cluster.create_on("flights", &[0, 1, 3]);
    for (broker, matters) in [(4, false), (2, true), (3, true)] {
        cluster.fence(broker);
        let expected = matters.then_some(Obstacle::Fenced(BrokerId(broker)));
        assert_eq!(obstacle(cluster.image(), &voters(3)), expected);
        cluster.unfence(broker);
    }
}

#[test]
fn a_partition_without_a_leader_is_waited_for() {
    let mut cluster = of(3);
    let partition = cluster.create_on("flights", &[0, 1]);
    for broker in [0, 1] {
        let registration = RegisterBroker {
            node: u64::from(broker) + 10,
            suspects: vec![partition],
            ..cluster.registration(broker)
        };
        cluster.request(Request::RegisterBroker(registration));
        cluster.unfence(broker);
    }
    assert_eq!(cluster.waits_for().as_deref(), Some("partition flights-0 has no leader"));
}

#[test]
fn a_topic_without_a_spare_replica_is_a_warning_and_no_reason_to_wait() {
    let mut cluster = of(3);
    cluster.create_on("single", &[1]);
    cluster.create_on("double", &[0, 1]);
    let config = BTreeMap::from([("min.insync.replicas".to_owned(), "3".to_owned())]);
    cluster.create(CreateTopic { replicas: Some(3), config, ..one_partition("strict") });
    assert_eq!(cluster.waits_for(), None);
    let warned = warnings(cluster.image(), &voters(3));
    assert!(warned.len() == 1 && warned[0].ends_with("is down: single, strict"), "{warned:?}");
    assert_eq!(warnings(of(2).image(), &voters(2)).len(), 1, "two voters");
}

#[test]
fn the_copy_of_a_reassignment_is_waited_for_only_without_a_spare_replica() {
    let mut cluster = of(4);
    let partition = cluster.create_on("flights", &[0, 1, 2]);
    cluster.request(Request::Reassign(Reassign { partition, replicas: Some(ids(&[0, 1, 3])) }));
    assert_eq!(cluster.waits_for(), None);
    let partition = cluster.create_on("single", &[0]);
    cluster.request(Request::Reassign(Reassign { partition, replicas: Some(ids(&[0, 1])) }));
    assert_eq!(cluster.waits_for().as_deref(), Some("partition single-0 has replicas that are not in sync"));
}

#[test]
fn a_cluster_that_has_just_grown_waits_for_its_internal_topic_and_its_voters() {
    let mut cluster = of(3);
    assert_eq!(obstacle(cluster.image(), &voters(2)), Some(Obstacle::Learner(BrokerId(2))));
    cluster.start_as(1, 99);
    assert_eq!(obstacle(cluster.image(), &voters(3)), Some(Obstacle::Learner(BrokerId(1))), "a new node");

    let mut cluster = of(1);
    cluster.request(Request::CreateTopic(one_partition(OFFSETS_TOPIC)));
    assert_eq!(obstacle(cluster.image(), &voters(1)), None);
    (1..3).for_each(|broker| cluster.start_as(broker, u64::from(broker) + 10));
    assert_eq!(obstacle(cluster.image(), &voters(3)), Some(Obstacle::InternalTopic));
}
