//! Unclean elections: no replica has every committed record.

use std::assert_matches;

use quire_engine::controller::partitions::election;

use super::*;

#[test]
fn unclean_election_needs_a_request_or_the_topic_setting() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    for broker in [0, 1, 2] {
        cluster.fence(broker);
    }
    cluster.unfence(0);
    assert!(cluster.fmt_partition(id).starts_with("-@"), "{}", cluster.fmt_partition(id));
    cluster.request(Request::ElectUnclean { partition: id });
    cluster.assert_state_ends(id, " 0 () recovering");
    cluster.unfence(1);
    cluster.change_in_sync(id, &[0, 1]);
    let shown = cluster.fmt_partition(id);
    assert!(shown.ends_with(" 0,1 ()"), "a follower has caught up: {shown}");
    let again = cluster.try_request(Request::ElectUnclean { partition: id });
    assert_matches!(again, Err(Refusal::HasLeader { .. }));

    cluster.fence(0);
    cluster.fence(1);
    cluster.unfence(2);
    assert_eq!(election::partitions_to_elect(cluster.image()), []);
    cluster.set_topic_config("unclean.leader.election.enable", "true");
    assert_eq!(election::partitions_to_elect(cluster.image()), [id]);
}

/// The elected broker can crash before it reports anything.
#[test]
fn the_controller_stores_an_event_with_an_unclean_election() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    let events = |cluster: &Cluster| {
        Vec::from_iter(cluster.image().events().iter().map(|event| (event.number, event.summary.clone())))
    };
    for broker in [0, 1, 2] {
        cluster.fence(broker);
    }
    cluster.unfence(0);
    assert_eq!(events(&cluster), []);

    cluster.request(Request::ElectUnclean { partition: id });
    let expected = [(1, "broker 0 was elected uncleanly".to_owned())];
    assert_eq!(events(&cluster), expected);

    cluster.unfence(1);
    cluster.change_in_sync(id, &[0, 1]);
    cluster.fence(0);
    assert_eq!(events(&cluster), expected);
}

/// A damaged replica stays suspect after it has left the ISR, or it would be elected again and again.
#[test]
fn unclean_election_prefers_intact_replicas_then_rotates_through_suspects() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    for broker in [2, 1, 0] {
        cluster.fence(broker);
    }
    for broker in [0, 1, 2] {
        let registration = RegisterBroker { suspects: vec![id], ..cluster.registration(broker) };
        let suspect = if broker < 2 { registration } else { cluster.registration(broker) };
        cluster.request(Request::RegisterBroker(suspect));
    }
    assert_eq!(cluster.partition(id).suspects, broker_ids(&[0, 1]));
    let elect = |cluster: &mut Cluster| cluster.request(Request::ElectUnclean { partition: id });
    let report = |cluster: &mut Cluster, broker| {
        let (broker, epoch) = (BrokerId(broker), cluster.broker_epoch(broker));
        cluster.request(Request::ReportSuspect {
            broker,
            epoch,
            partition: id,
            leader_epoch: None,
            found_in: None,
        });
    };
    for broker in [0, 1, 2] {
        cluster.unfence(broker);
    }
    elect(&mut cluster);
    let shown = cluster.fmt_partition(id);
    assert!(shown.ends_with(" 2 () recovering"), "nothing is held against it: {shown}");

    cluster.fence(2);
    report(&mut cluster, 2);
    assert_eq!(cluster.partition(id).suspects, broker_ids(&[0, 1, 2]));
    for leader in [0, 1, 0] {
        elect(&mut cluster);
        cluster.assert_state_ends(id, &format!(" {leader} () recovering"));
        report(&mut cluster, leader);
        assert!(cluster.fmt_partition(id).starts_with("-@"), "it is damaged: {}", cluster.fmt_partition(id));
    }
    // The new leader's log is authoritative, so neither it nor a follower that has caught up is suspect.
    elect(&mut cluster);
    cluster.change_in_sync(id, &[0, 1]);
    assert_eq!(cluster.partition(id).suspects, broker_ids(&[2]));
}

#[test]
fn a_cancellation_without_a_leader_must_keep_an_eligible_replica() {
    for (last, is_suspect, is_accepted) in [(3, false, false), (3, true, false), (0, false, true)] {
        let (mut cluster, id) = Cluster::with_three_brokers("1");
        [3, 4].into_iter().for_each(|broker| cluster.start_broker(broker));
        cluster.request(Request::Reassign(Reassign { partition: id, replicas: Some(broker_ids(&[3, 4])) }));
        cluster.change_in_sync(id, &[0, 3]);
        [1, 2, 3 - last, last].into_iter().for_each(|broker| cluster.fence(broker));
        if is_suspect {
            let registration = RegisterBroker { suspects: vec![id], ..cluster.registration(last) };
            cluster.request(Request::RegisterBroker(registration));
        }
        assert_eq!(cluster.partition(id).leader, None);
        match cluster.try_request(Request::Reassign(Reassign { partition: id, replicas: None })) {
            Ok(_) => assert!(is_accepted, "{}", cluster.fmt_partition(id)),
            Err(refusal) => assert!(!is_accepted && matches!(refusal, Refusal::NobodyToLead { .. })),
        }
        assert!(cluster.partition(id).replicas.contains(&BrokerId(last)));
    }
}

/// The first broker of a cluster that starts again must not cost the records that only the others have.
#[test]
fn an_automatic_election_waits_for_the_other_replicas_when_a_broker_returns() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    cluster.set_topic_config("unclean.leader.election.enable", "true");
    for broker in [0, 1, 2] {
        cluster.fence(broker);
    }

    for broker in [0, 1, 2] {
        assert_eq!(cluster.partition(id).leader, None, "before broker {broker} returns");
        let registration = cluster.registration(broker);
        cluster.request(Request::RegisterBroker(registration));
        cluster.unfence(broker);
    }
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(2)));
    assert_eq!(cluster.partition(id).unclean_epoch, None);

    cluster.fence(2);
    cluster.assert_state_ends(id, " () recovering");
}

/// The last broker of a stopped cluster still counts as the leader, and its session expires while the others start.
#[test]
fn an_automatic_election_waits_for_an_eligible_replica_when_the_leader_is_fenced() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.set_topic_config("unclean.leader.election.enable", "true");
    cluster.fence(0);
    cluster.fence(1);

    cluster.unfence(0);
    cluster.fence(2);
    assert_eq!(election::partitions_to_elect(cluster.image()), [id]);
    cluster.unfence(1);
    assert_eq!(
        (cluster.partition(id).leader, cluster.partition(id).unclean_epoch),
        (Some(BrokerId(1)), None)
    );
}
