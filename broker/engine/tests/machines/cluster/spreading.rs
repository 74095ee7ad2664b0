//! A stopping broker's leaderships spread over all other brokers, instead of going to the next replica.

use super::*;

/// Each way in which a broker loses its leaderships.
const STOP_REQUESTS: [fn(&mut Cluster, u32); 4] = [
    Cluster::fence,
    |cluster, broker| _ = cluster.drain(broker),
    Cluster::demote_broker,
    // It is killed, and registers again before it is fenced.
    Cluster::start_broker,
];

fn topic_request(name: &str, partitions: u32, replicas: u32) -> CreateTopic {
    CreateTopic { partitions, replicas: Some(replicas), ..small_topic(name) }
}

/// How many partitions of the topics with this prefix each broker leads.
fn leader_counts(cluster: &Cluster, prefix: &str) -> Vec<usize> {
    let topics = || cluster.image().topics().filter(|topic| topic.name.starts_with(prefix));
    let led = |id| topics().flat_map(|it| &it.partitions).filter(|it| it.leader == Some(id)).count();
    cluster.image().brokers().map(|broker| led(broker.id)).collect()
}

#[test]
fn leaderships_of_a_stopped_broker_spread_evenly() {
    for stop in STOP_REQUESTS {
        let mut cluster = Cluster::with_brokers(3, 1);
        cluster.create_topic(topic_request("busy", 48, 3));
        cluster.create_topic(topic_request("idle", 12, 3));
        for number in 0..30 {
            // Broker 0 is always the next in order.
            let partition = cluster.create_topic(topic_request(&format!("small-{number}"), 1, 3));
            let replicas = [[0, 1, 2], [1, 0, 2], [2, 0, 1]][number % 3];
            cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&replicas)) }));
        }
        cluster.request(Request::ElectPreferred { partitions: Vec::new() });
        stop(&mut cluster, 2);
        assert_eq!(leader_counts(&cluster, "busy"), vec![24, 24, 0]);
        assert_eq!(leader_counts(&cluster, "idle"), vec![6, 6, 0]);
        let small = leader_counts(&cluster, "small");
        assert!(small[0].abs_diff(small[1]) <= 2 && small[2] == 0, "{small:?}");
    }
}

#[test]
fn lagging_or_draining_replica_is_not_elected_for_balance() {
    for stop in STOP_REQUESTS {
        let (mut cluster, id) = Cluster::with_three_brokers("1");
        let other = cluster.create_topic(topic_request("other", 1, 1));
        cluster.request(Request::Reassign(Reassign { partition: other, replicas: Some(broker_ids(&[1])) }));
        cluster.change_in_sync(id, &[0, 1]);
        stop(&mut cluster, 0);
        assert_eq!(cluster.partition(id).leader, Some(BrokerId(1)));

        let mut cluster = Cluster::with_brokers(3, 1);
        cluster.create_topic(topic_request("t", 12, 3));
        cluster.drain(1);
        stop(&mut cluster, 2);
        assert_eq!(leader_counts(&cluster, "t"), [12, 0, 0]);
    }
}

/// With four brokers and two replicas, the brokers formed two pairs, and one broker took all of its partner's leaderships.
#[test]
fn a_broker_shares_its_partitions_with_all_others() {
    for (brokers, replicas) in [(4, 2), (5, 2), (6, 2), (6, 3)] {
        for stopped in 0..brokers {
            let mut cluster = Cluster::with_brokers(brokers, stopped.into());
            cluster.create_topic(topic_request("t", 60 * brokers, replicas));
            assert_eq!(leader_counts(&cluster, "t"), vec![60; brokers as usize]);
            cluster.fence(stopped);
            let mut leads = leader_counts(&cluster, "t");
            leads.remove(stopped as usize);
            assert!(leads.iter().all(|led| (61..=90).contains(led)), "{replicas} replicas: {leads:?}");
        }
    }
}
