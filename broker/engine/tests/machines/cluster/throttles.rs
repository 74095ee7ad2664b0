//! Throttle rates of brokers, and the shares that replicas get of them.

use quire_engine::controller::image::throttles::{FOLLOWER_RATE, LEADER_RATE};
use quire_engine::controller::partitions::throttles::ChangeThrottles;
use quire_protocol::topic_config::{THROTTLED_FOLLOWERS, THROTTLED_LEADERS};

use super::*;
use crate::fixtures::settings_map;

/// Sets a rate, or removes it. The request passes through the wire encoding.
fn change_rate(broker: Option<u32>, name: &str, rate: Option<u64>) -> Request {
    let set = rate.map(|rate| (name.to_owned(), rate)).into_iter().collect();
    let change = ChangeThrottles { broker: broker.map(BrokerId), set, unset: vec![name.to_owned()] };
    Request::decode(&Request::ChangeThrottles(change).encode()).expect("a request")
}

fn shares(cluster: &Cluster, broker: u32) -> Vec<(u32, u64)> {
    let shares = cluster.image().throttled_replicas(BrokerId(broker));
    shares.into_iter().map(|(id, rate)| (id.partition.0, rate)).collect()
}

#[test]
fn a_rate_is_shared_by_the_listed_replicas_that_catch_up() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    (0..3).for_each(|broker| cluster.unfence(broker));
    let config = settings_map(&[(THROTTLED_LEADERS, "*"), (THROTTLED_FOLLOWERS, "0:1,1:1,2:2,:")]);
    let topic = CreateTopic { partitions: 4, replicas: Some(1), config, ..small_topic("moved") };
    cluster.request(Request::CreateTopicOn { topic, replicas: vec![broker_ids(&[0]); 4] });
    let topic = cluster.image().topic_named("moved").expect("it was created").id;
    let id = |index| TopicPartition { topic, partition: PartitionIndex(index) };
    for (index, target) in [(0, 1), (1, 1), (2, 1), (3, 2)] {
        let replicas = Some(broker_ids(&[0, target]));
        cluster.request(Request::Reassign(Reassign { partition: id(index), replicas }));
    }
    assert_eq!(shares(&cluster, 1), [], "the lists alone limit nothing");

    cluster.request(change_rate(None, FOLLOWER_RATE, Some(100)));
    assert_eq!((shares(&cluster, 1), shares(&cluster, 2)), (vec![(0, 50), (1, 50)], vec![]));
    cluster.request(change_rate(Some(1), FOLLOWER_RATE, Some(400)));
    cluster.request(change_rate(Some(0), LEADER_RATE, Some(1200)));
    assert_eq!(shares(&cluster, 1), [(0, 200), (1, 200), (2, 300)], "the lower share counts");
    assert_eq!(shares(&cluster, 2), [(3, 300)]);
    (0..cluster.log.len() as u64).for_each(|seed| check_replay(&cluster, seed));

    cluster.change_in_sync(id(0), &[0, 1]);
    assert_eq!(shares(&cluster, 1), [(1, 400), (2, 400)], "an in-sync replica is never throttled");
    cluster.fence(2);
    assert_eq!(shares(&cluster, 1), [(1, 400), (2, 600)], "a broker that is down copies nothing");
    cluster.request(change_rate(Some(0), LEADER_RATE, None));
    cluster.request(change_rate(Some(1), FOLLOWER_RATE, None));
    assert_eq!(shares(&cluster, 1), [(1, 100)], "the default applies again");
}

#[test]
fn a_rate_needs_a_known_broker_and_name() {
    let mut cluster = Cluster::with_brokers(3, 1);
    let records = cluster.log.len();
    cluster.request(change_rate(Some(1), LEADER_RATE, None));
    for wrong in [change_rate(Some(9), LEADER_RATE, Some(5)), change_rate(None, "colour", Some(5))] {
        assert!(cluster.try_request(wrong).is_err());
    }
    assert_eq!(cluster.log.len(), records);
}

#[test]
fn a_list_of_throttled_replicas_may_grow_with_its_topic() {
    let mut cluster = Cluster::with_brokers(3, 1);
    let list =
        Vec::from_iter((0..500).flat_map(|index| (0..3).map(move |id| format!("{index}:{id}")))).join(",");
    let config = settings_map(&[(THROTTLED_LEADERS, &list)]);
    let mut create = |partitions| {
        let topic = CreateTopic { partitions, config: config.clone(), ..small_topic("wide") };
        cluster.try_request(Request::CreateTopic(topic)).map(drop).map_err(|refusal| refusal.code())
    };
    assert_eq!([create(1), create(500)], [Err(ErrorCode::InvalidConfig), Ok(())]);
}
