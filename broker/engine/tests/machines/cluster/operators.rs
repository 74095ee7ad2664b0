//! The state that the metadata keep for operators: events, and brokers that are out of service. Also planned changes of leader.

use quire_engine::controller::brokers::recovery::recover_from_survivor;
use quire_engine::controller::image::events::Event;
use quire_engine::controller::partitions::handover::{departing_leaders, leaving_partitions};
use quire_protocol::limits;

use super::*;

fn store(cluster: &mut Cluster, summary: &str) {
    cluster.request(Request::StoreEvent(Event { summary: summary.to_owned(), ..Event::default() }));
}

fn numbers(cluster: &Cluster) -> Vec<u64> {
    cluster.image().events().iter().map(|event| event.number).collect()
}

#[test]
fn a_repeated_event_is_not_dismissed_by_its_earlier_number() {
    let mut cluster = Cluster::with_brokers(3, 1);
    ["a", "b", "a"].into_iter().for_each(|summary| store(&mut cluster, summary));
    cluster.request(Request::DismissEvents([1, 2].into()));
    assert_eq!(numbers(&cluster), [3]);

    (0..limits::STORED_EVENTS_MAX).for_each(|number| store(&mut cluster, &number.to_string()));
    assert_eq!(numbers(&cluster), Vec::from_iter((4..).take(limits::STORED_EVENTS_MAX)));
}

#[test]
fn many_events_of_one_check_do_not_push_out_another() {
    let mut cluster = Cluster::with_brokers(3, 1);
    cluster.request(Request::StoreEvent(Event { check: "rare".to_owned(), ..Event::default() }));
    (0..limits::STORED_EVENTS_MAX).for_each(|number| store(&mut cluster, &number.to_string()));
    assert_eq!(numbers(&cluster)[..2], [1, 3]);
}

#[test]
fn a_dismissed_events_number_is_not_used_again() {
    let mut cluster = Cluster::with_brokers(3, 1);
    ["a", "b", "c"].into_iter().for_each(|summary| store(&mut cluster, summary));
    cluster.request(Request::DismissEvents([3].into()));

    store(&mut cluster, "d");
    assert_eq!(numbers(&cluster), [1, 2, 4]);
}

#[test]
fn a_recovery_clears_the_marks() {
    let mut cluster = Cluster::with_brokers(3, 1);
    cluster.request(Request::KeepDrained { broker: BrokerId(2), is_kept: true });
    let recovery = recover_from_survivor(cluster.image(), BrokerId(0)).expect("it is a broker");
    assert!(recovery.image.marks().drained.is_empty());
}

#[test]
fn events_and_marks_are_stored_whole() {
    let mut cluster = Cluster::with_brokers(3, 1);
    ["a", "b"].into_iter().for_each(|summary| store(&mut cluster, summary));
    cluster.request(Request::DismissEvents([2].into()));
    cluster.request(Request::KeepDrained { broker: BrokerId(1), is_kept: true });
    cluster.request(Request::MarkEmptied([BrokerId(2)].into()));

    assert_eq!(Image::decode_snapshot(&cluster.image().encode_snapshot()).as_ref(), Ok(cluster.image()));
    cluster.log.iter().for_each(|record| assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record)));
}

#[test]
fn a_kept_drain_outlasts_a_restart_and_still_leads_what_no_other_broker_can() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.request(Request::KeepDrained { broker: BrokerId(0), is_kept: true });
    [1, 2, 0].into_iter().for_each(|broker| cluster.fence(broker));
    cluster.start_broker(0);
    assert_eq!(cluster.image().broker(BrokerId(0)).map(|broker| broker.state), Some(BrokerState::Draining));
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(0)));

    cluster.unfence(1);
    cluster.request(Request::ChangeInSync(cluster.isr_proposal(id, &[0, 1])));
    cluster.request(Request::RelieveBroker { broker: BrokerId(0), epoch: cluster.broker_epoch(0) });
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(1)), "another replica has caught up");

    cluster.request(Request::KeepDrained { broker: BrokerId(0), is_kept: false });
    cluster.unfence(0);
    assert!(cluster.image().is_fully_active(BrokerId(0)));
}

#[test]
fn an_emptied_broker_gets_no_new_replicas() {
    for brokers in [3, 4] {
        let mut cluster = Cluster::with_brokers(brokers, 1);
        cluster.request(Request::MarkEmptied([BrokerId(0)].into()));
        cluster.create_topic(CreateTopic { name: "t".into(), partitions: 12, ..CreateTopic::default() });
        assert_eq!(cluster.image().broker_totals(BrokerId(0)).replicas, 0);
        cluster.request(Request::RemoveBroker { broker: BrokerId(0) });
        assert!(cluster.image().marks().emptied.is_empty());
    }
}

#[test]
fn every_planned_change_of_leader_is_announced_to_the_leader() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    let mut check = |request: &dyn Fn(&Cluster) -> Request| {
        let (request, before) = (request(&cluster), cluster.partition(id).leader.expect("it has one"));
        let announced = departing_leaders(cluster.image(), &request);
        let leaving = leaving_partitions(cluster.image(), &request).remove(&before).unwrap_or_default();
        let leader_epoch = cluster.partition(id).leader_epoch;
        cluster.request(request.clone());
        let has_moved = cluster.partition(id).leader != Some(before);
        assert!(!has_moved || announced.contains(&before), "{request:?}");
        assert_eq!(leaving.get(&id), has_moved.then_some(&leader_epoch), "{request:?}");
        has_moved
    };
    let reassign = |to: &[u32]| Request::Reassign(Reassign { partition: id, replicas: Some(broker_ids(to)) });
    let broker = BrokerId(0);
    let unfence = |cluster: &Cluster| Request::UnfenceBroker { broker, epoch: cluster.broker_epoch(0) };

    assert!(check(&|cluster| Request::DrainBroker { broker, epoch: cluster.broker_epoch(0) }));
    assert!(!check(&unfence));
    assert!(check(&|_| Request::ElectPreferred { partitions: Vec::new() }));
    assert!(check(&|_| reassign(&[1])));
    assert!(!check(&|_| reassign(&[0])));
    assert!(check(&|cluster| Request::ChangeInSync(cluster.isr_proposal(id, &[0, 1]))));
}
