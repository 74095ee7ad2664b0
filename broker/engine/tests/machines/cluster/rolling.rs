//! When the next broker of a rolling restart may stop.

use quire_engine::controller::brokers::rolling::{
    RestartBlocker, Voters, find_lag, find_restart_blocker, restart_warnings,
};
use quire_protocol::OFFSETS_TOPIC;

use super::*;

impl Cluster {
    fn start_with_node_id(&mut self, broker: u32, node: u64) {
        let registration = RegisterBroker { node, ..self.registration(broker) };
        self.request(Request::RegisterBroker(registration));
        self.unfence(broker);
    }

    fn create_topic_on(&mut self, name: &str, replicas: &[u32]) -> TopicPartition {
        let partition =
            self.create_topic(CreateTopic { replicas: Some(replicas.len() as u32), ..small_topic(name) });
        self.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(replicas)) }));
        self.expand_isr_to_all(partition);
        partition
    }

    fn restart_blocker(&self) -> Option<String> {
        find_restart_blocker(self.image(), &voters(3)).map(|it| it.to_string())
    }
}

/// Broker N has node N + 10.
fn cluster_with_brokers(brokers: u32) -> Cluster {
    let mut cluster = Cluster::empty(1);
    (0..brokers).for_each(|broker| cluster.start_with_node_id(broker, u64::from(broker) + 10));
    cluster
}

fn voters(count: u32) -> Voters {
    (0..count).map(|broker| (u64::from(broker) + 10, BrokerId(broker))).collect()
}

#[test]
fn a_restart_is_over_once_the_broker_is_in_sync_again() {
    let mut cluster = cluster_with_brokers(3);
    let id = cluster.create_topic_on("flights", &[0, 1, 2]);
    assert_eq!(cluster.restart_blocker(), None);
    assert_eq!(restart_warnings(cluster.image(), &voters(3)), Vec::<String>::new());
    cluster.fence(2);
    assert_eq!(cluster.restart_blocker().as_deref(), Some("broker 2 is down, cut off or still starting"));
    cluster.start_with_node_id(2, 12);
    assert_eq!(
        cluster.restart_blocker().as_deref(),
        Some("partition flights-0 has replicas that are not in sync")
    );
    let lagging =
        |cluster: &Cluster| [0, 1, 2].map(|broker| find_lag(cluster.image(), BrokerId(broker)).is_some());
    assert_eq!(lagging(&cluster), [false, false, true]);
    cluster.change_in_sync(id, &[0, 1, 2]);
    assert_eq!(lagging(&cluster), [false; 3]);
    assert_eq!(cluster.restart_blocker(), None);
}

#[test]
fn a_broker_that_is_down_matters_if_it_votes_or_holds_replicas() {
    let mut cluster = cluster_with_brokers(5);
    cluster.create_topic_on("flights", &[0, 1, 3]);
    for (broker, matters) in [(4, false), (2, true), (3, true)] {
        cluster.fence(broker);
        let expected = matters.then_some(RestartBlocker::Fenced(BrokerId(broker)));
        assert_eq!(find_restart_blocker(cluster.image(), &voters(3)), expected);
        cluster.unfence(broker);
    }
}

#[test]
fn a_partition_without_a_leader_is_waited_for() {
    let mut cluster = cluster_with_brokers(3);
    let partition = cluster.create_topic_on("flights", &[0, 1]);
    for broker in [0, 1] {
        let registration = RegisterBroker {
            node: u64::from(broker) + 10,
            suspects: vec![partition],
            ..cluster.registration(broker)
        };
        cluster.request(Request::RegisterBroker(registration));
        cluster.unfence(broker);
    }
    assert_eq!(cluster.restart_blocker().as_deref(), Some("partition flights-0 has no leader"));
}

#[test]
fn a_topic_without_a_spare_replica_is_a_warning_and_no_reason_to_wait() {
    let mut cluster = cluster_with_brokers(3);
    cluster.create_topic_on("single", &[1]);
    cluster.create_topic_on("double", &[0, 1]);
    let config = BTreeMap::from([("min.insync.replicas".to_owned(), "3".to_owned())]);
    cluster.create_topic(CreateTopic { replicas: Some(3), config, ..small_topic("strict") });
    assert_eq!(cluster.restart_blocker(), None);
    let warned = restart_warnings(cluster.image(), &voters(3));
    assert!(warned.len() == 1 && warned[0].ends_with("is down: single, strict"), "{warned:?}");
    assert_eq!(restart_warnings(cluster_with_brokers(2).image(), &voters(2)).len(), 1, "two voters");
}

#[test]
fn the_copy_of_a_reassignment_is_waited_for_only_without_a_spare_replica() {
    let mut cluster = cluster_with_brokers(4);
    let partition = cluster.create_topic_on("flights", &[0, 1, 2]);
    cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&[0, 1, 3])) }));
    assert_eq!(cluster.restart_blocker(), None);
    let partition = cluster.create_topic_on("single", &[0]);
    cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&[0, 1])) }));
    assert_eq!(
        cluster.restart_blocker().as_deref(),
        Some("partition single-0 has replicas that are not in sync")
    );
}

#[test]
fn a_cluster_that_has_just_grown_waits_for_its_internal_topic_and_its_voters() {
    let mut cluster = cluster_with_brokers(3);
    assert_eq!(find_restart_blocker(cluster.image(), &voters(2)), Some(RestartBlocker::Learner(BrokerId(2))));
    cluster.start_with_node_id(1, 99);
    let blocker = find_restart_blocker(cluster.image(), &voters(3));
    assert_eq!(blocker, Some(RestartBlocker::Learner(BrokerId(1))), "a new node");

    let mut cluster = cluster_with_brokers(1);
    cluster.request(Request::CreateTopic(small_topic(OFFSETS_TOPIC)));
    assert_eq!(find_restart_blocker(cluster.image(), &voters(1)), None);
    (1..3).for_each(|broker| cluster.start_with_node_id(broker, u64::from(broker) + 10));
    assert_eq!(find_restart_blocker(cluster.image(), &voters(3)), Some(RestartBlocker::GrowingTopic));
}
