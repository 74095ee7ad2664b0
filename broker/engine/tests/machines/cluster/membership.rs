//! The choice of voters, and broker removal.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::voters::{self, Node, Role, Voters};
use quire_protocol::OFFSETS_TOPIC;

use super::*;

/// Parses one letter per broker: L(eader), V(oter), S(pare learner). Lower case means dead.
fn parse_nodes(letters: &str) -> Vec<Node> {
    let node = |(letter, id): (char, u32)| {
        let role = match letter.to_ascii_uppercase() {
            'L' => Role::Leader,
            'V' => Role::Voter,
            _ => Role::Learner,
        };
        Node { id: id.into(), broker: BrokerId(id), role, is_alive: letter.is_uppercase() }
    };
    letters.chars().zip(0..).map(node).collect()
}

/// Runs a check at each given second, and returns the voters that the last one requests.
fn next_voters(cluster: &Cluster, looks: &[(u64, &str)]) -> Vec<u64> {
    let (mut voters, mut last) = (Voters::new(Duration::from_secs(10)), None);
    for (second, letters) in looks {
        last = voters.next_voter_set(
            Time::after_origin(Duration::from_secs(*second)),
            cluster.image(),
            &parse_nodes(letters),
        );
    }
    last.into_iter().flatten().collect()
}

#[test]
fn a_voter_that_stays_dead_or_drained_is_replaced_by_a_live_learner() {
    let mut cluster = Cluster::on_racks("aaaaa");
    assert!(next_voters(&cluster, &[(0, "LVvsS"), (9, "LVvsS")]).is_empty());
    assert_eq!(next_voters(&cluster, &[(0, "LVvsS"), (10, "LVvsS")]), [0, 1, 4]);
    assert!(next_voters(&cluster, &[(0, "LVvsS"), (5, "LVVsS"), (10, "LVvsS")]).is_empty(), "it was back");
    assert!(next_voters(&cluster, &[(0, "LVvss"), (99, "LVvss")]).is_empty(), "no learner is alive");
    cluster.drain(1);
    cluster.drain(3);
    assert_eq!(next_voters(&cluster, &[(0, "LVVSS"), (10, "LVVSS")]), [0, 2, 4]);
}

#[test]
fn only_live_learners_get_a_vote_and_voters_spread_over_racks() {
    let cluster = Cluster::on_racks("aabbc");
    assert!(next_voters(&cluster, &[(0, "Ls")]).is_empty(), "nothing could be committed any more");
    assert_eq!(next_voters(&cluster, &[(0, "LSS")]), [0, 2]);
    assert_eq!(next_voters(&cluster, &[(0, "LVVSS")]), [0, 2, 4]);
    assert!(next_voters(&cluster, &[(0, "LSVSV")]).is_empty());
    assert!(next_voters(&cluster, &[(0, "LVVSs")]).is_empty(), "two on another rack are no better");
}

#[test]
fn a_voter_leaves_only_if_the_others_keep_a_majority() {
    let cluster = Cluster::on_racks("aaaa");
    let without = |letters| {
        voters::voters_without(cluster.image(), &parse_nodes(letters), BrokerId(1)).map(Vec::from_iter)
    };
    assert_eq!(without("LV"), Some(vec![0]));
    assert_eq!(without("LvV"), Some(vec![0, 2]));
    assert_eq!(without("LVv"), None);
    assert_eq!(without("LVvS"), Some(vec![0, 2, 3]));
}

#[test]
fn internal_topics_shrink_with_the_cluster() {
    let mut cluster = Cluster::on_racks("aaa");
    let id =
        cluster.create_topic(CreateTopic { partitions: 3, replicas: None, ..small_topic(OFFSETS_TOPIC) });
    let remove = |broker| Request::RemoveBroker { broker: BrokerId(broker) };
    let stuck =
        |cluster: &Cluster| rebalance::plan(cluster.image(), &[BrokerId(2)].into(), &Usage::default()).stuck;
    assert!(stuck(&cluster).is_empty());
    cluster.fence(1);
    assert_eq!(stuck(&cluster), [OFFSETS_TOPIC.into()]);
    let refused = cluster.try_request(remove(2));
    assert_eq!(refused, Err(Refusal::BrokerInUse { broker: BrokerId(2), replicas: 3 }));
    cluster.request(remove(1));
    cluster.request(remove(2));
    let topic = cluster.image().topic(id.topic).expect("it stays");
    assert_eq!((topic.replicas, topic.config.min_insync_replicas), (1, 1));
    assert!(topic.partitions.iter().all(|it| it.replicas == [BrokerId(0)] && it.leader == Some(BrokerId(0))));
    assert!(cluster.try_request(remove(0)).is_err(), "it has the last copy");
}
