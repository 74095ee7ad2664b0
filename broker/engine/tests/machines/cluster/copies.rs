//! Copied data directories: restored from an older state, or started beside the original.

use std::assert_matches;
use std::time::Duration;

use quire_engine::controller::brokers::presence::LastHeartbeats;
use quire_engine::replication::Handover;

use super::*;
use crate::fixtures::time_ms;

impl Cluster {
    /// Registers a broker with this stored epoch, and returns its new epoch.
    fn start_with_stored_epoch(&mut self, broker: u32, remembered_epoch: Option<u64>) -> u64 {
        let registration = RegisterBroker { remembered_epoch, ..self.registration(broker) };
        self.request(Request::RegisterBroker(registration));
        self.broker_epoch(broker)
    }
}

/// Such a registration looks like one from an older copy, which would make intact replicas suspect.
#[test]
fn late_registration_from_a_dead_process_is_rejected() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let start = |cluster: &mut Cluster| {
        let last = Some(cluster.broker_epoch(1));
        let registration =
            RegisterBroker { remembered_epoch: last, replaces: last, ..cluster.registration(1) };
        let request = Request::RegisterBroker(registration);
        assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
        cluster.request(request.clone());
        cluster.request(request.clone());
        cluster.unfence(1);
        request
    };
    let late = start(&mut cluster);
    start(&mut cluster);
    let refusal = cluster.try_request(late).expect_err("its process has ended");
    assert_eq!(refusal, Refusal::OtherRegistration { broker: BrokerId(1), epoch: 3 });
    assert_eq!(Refusal::decode(&refusal.encode()), Ok(refusal), "a live process learns the epoch");
    assert_eq!((cluster.broker_epoch(1), cluster.partition(id).suspects), (3, vec![]));
}

#[test]
fn stale_stored_epoch_makes_replicas_suspect() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let mut suspects_after = |broker, remembered, serves: bool| {
        let epoch = cluster.start_with_stored_epoch(broker, remembered);
        if serves {
            cluster.unfence(broker);
            let in_sync: Vec<u32> =
                (0..3).filter(|id| cluster.image().is_fully_active(BrokerId(*id))).collect();
            let suspects = cluster.partition(id).suspects;
            if suspects.is_empty() {
                cluster.change_in_sync(id, &in_sync);
            }
            return (epoch, suspects);
        }
        (epoch, cluster.partition(id).suspects)
    };
    assert_eq!(suspects_after(1, Some(0), true), (2, vec![]), "it kept none until now");
    assert_eq!(suspects_after(1, Some(2), false), (3, vec![]));
    assert_eq!(suspects_after(1, Some(2), true), (4, vec![]), "the start before was cut short");
    assert_eq!(suspects_after(1, None, true), (5, vec![]), "an earlier version keeps none");
    assert_eq!(suspects_after(1, Some(4), true), (6, vec![]), "and serving in one does not count");
    assert_eq!(suspects_after(1, Some(4), true), (7, broker_ids(&[1])));
}

#[test]
fn follower_report_replaces_the_leader_only_in_the_same_leader_epoch() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.fence(1);
    cluster.fence(2);
    cluster.unfence(2);
    cluster.assert_state_ends(id, " 0 (2)");
    let report = |cluster: &mut Cluster, leader_epoch: u32| {
        let (broker, epoch, leader_epoch) =
            (BrokerId(0), cluster.broker_epoch(0), Some(LeaderEpoch(leader_epoch)));
        cluster.try_request(Request::ReportSuspect {
            broker,
            epoch,
            partition: id,
            leader_epoch,
            found_in: None,
        })
    };
    let led = cluster.partition(id).leader_epoch.0;
    let late = report(&mut cluster, led - 1);
    assert_matches!(late, Err(Refusal::LeaderEpoch { .. }));
    report(&mut cluster, led).expect("it leads");
    cluster.assert_state_ends(id, " 2 ()");
    let again = report(&mut cluster, led);
    assert_matches!(again, Err(Refusal::NotLeader { .. }));
}

#[test]
fn partition_records_the_epoch_of_an_unclean_election() {
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    assert_eq!(cluster.partition(id).unclean_epoch, None);
    for broker in [0, 1, 2] {
        cluster.fence(broker);
    }
    cluster.unfence(0);
    cluster.request(Request::ElectUnclean { partition: id });
    let elected = cluster.partition(id);
    assert_eq!(elected.unclean_epoch, Some(elected.leader_epoch));
    let partitions = vec![Partition { unclean_epoch: None, ..elected.clone() }];
    let of_older_controller = Record::PartitionsChanged { id: id.topic, partitions };
    let read = Record::decode(&of_older_controller.encode());
    assert_eq!(read, Ok(Record::PartitionsChanged { id: id.topic, partitions: vec![elected.clone()] }));
    cluster.unfence(1);
    cluster.change_in_sync(id, &[0, 1]);
    cluster.fence(0);
    let after = cluster.partition(id);
    assert_eq!((after.unclean_epoch, after.leader), (elected.unclean_epoch, Some(BrokerId(1))));
    assert!(!after.is_recovering);
    let next = Partition { unclean_epoch: None, partition_epoch: after.partition_epoch + 1, ..after.clone() };
    let mut image = cluster.image().clone();
    let of_older_controller = Record::PartitionsChanged { id: id.topic, partitions: vec![next] };
    image.apply(&of_older_controller).expect("it is the next change");
    let kept = image.topic(id.topic).expect("it exists").partitions[0].unclean_epoch;
    assert_eq!(kept, elected.unclean_epoch, "an older controller does not write it");
}

#[test]
fn second_process_is_rejected_while_the_first_is_alive() {
    let (mut cluster, _) = Cluster::with_three_brokers("1");
    let mut presence = LastHeartbeats::new(Duration::from_millis(900));
    let second = RegisterBroker { peer_host: "elsewhere".into(), ..cluster.registration(0) };
    let successor = cluster.registration(0);
    let is_refused = |presence: &LastHeartbeats, ms, request| {
        // Clone the state, so that each call is a first attempt.
        let mut presence = presence.clone();
        let refused = presence.reject_duplicate(time_ms(ms), cluster.image(), request);
        assert!(
            refused.is_none()
                || matches!(&refused, Some(Refusal::ServedElsewhere { address, .. }) if address == "h:9440")
        );
        refused.is_some()
    };
    assert!(!is_refused(&presence, 0, &second), "the first process has sent no heartbeat");
    presence.record_heartbeat(time_ms(0), BrokerId(0), cluster.broker_epoch(0), false);
    assert!(is_refused(&presence, 899, &second) && !is_refused(&presence, 900, &second));
    assert!(is_refused(&presence, 299, &successor) && !is_refused(&presence, 300, &successor));
    let same = RegisterBroker { incarnation: [1; 16], ..second.clone() };
    assert!(!is_refused(&presence, 1, &same), "it asks again");
    presence.record_heartbeat(time_ms(0), BrokerId(0), cluster.broker_epoch(0) - 1, false);
    assert!(!is_refused(&presence, 1, &second), "a process that lost its registration holds none");
    presence.record_heartbeat(time_ms(0), BrokerId(0), cluster.broker_epoch(0), true);
    assert!(!is_refused(&presence, 1, &second), "it is about to stop");
}

#[test]
fn late_heartbeat_does_not_let_a_copy_with_the_same_address_register() {
    let (mut cluster, _) = Cluster::with_three_brokers("1");
    let mut presence = LastHeartbeats::new(Duration::from_millis(900));
    let copy = cluster.registration(0);
    let heartbeat = |presence: &mut LastHeartbeats, ms| {
        presence.record_heartbeat(time_ms(ms), BrokerId(0), cluster.broker_epoch(0), false)
    };
    heartbeat(&mut presence, 0);
    assert!(presence.reject_duplicate(time_ms(100), cluster.image(), &copy).is_some());
    heartbeat(&mut presence, 200);
    assert!(
        presence.reject_duplicate(time_ms(700), cluster.image(), &copy).is_some(),
        "it was alive beside the copy"
    );
    heartbeat(&mut presence, 800);
    // The copy stops, and then the broker restarts.
    heartbeat(&mut presence, 2000);
    assert!(presence.reject_duplicate(time_ms(2100), cluster.image(), &copy).is_some());
    assert!(presence.reject_duplicate(time_ms(2300), cluster.image(), &copy).is_none());
}

/// All brokers stopped. Broker 2 is back and leads, perhaps from an older copy; broker 0 is back with an empty disk.
fn with_unconfirmed_leader() -> (Cluster, TopicPartition) {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    (0..3).for_each(|broker| cluster.fence(broker));
    cluster.start_broker(2);
    assert_eq!(Vec::from_iter(cluster.partition(id).awaited_witnesses()), broker_ids(&[0, 1]));
    let wiped = RegisterBroker { directory: [9; 16], ..cluster.registration(0) };
    cluster.request(Request::RegisterBroker(wiped));
    cluster.unfence(0);
    (cluster, id)
}

fn is_isr_change_rejected(cluster: &mut Cluster, id: TopicPartition, in_sync: &[u32]) -> bool {
    let proposal = cluster.isr_proposal(id, in_sync);
    matches!(cluster.try_request(Request::ChangeInSync(proposal)), Err(Refusal::Ineligible { .. }))
}

/// Together, the two could commit other records at acknowledged offsets.
#[test]
fn an_empty_replica_does_not_confirm_a_leader_that_may_be_an_older_copy() {
    let (mut cluster, id) = with_unconfirmed_leader();
    assert!(is_isr_change_rejected(&mut cluster, id, &[2, 0]));
    cluster.start_broker(3);
    for replicas in [[2, 3, 0], [2, 1, 0]] {
        cluster.request(Request::Reassign(Reassign { partition: id, replicas: Some(broker_ids(&replicas)) }));
        cluster.start_broker(2);
        let is_rejected = is_isr_change_rejected(&mut cluster, id, &[2, 3]);
        assert!(is_rejected, "broker 3 is new in {}", cluster.fmt_partition(id));
    }
    cluster.start_broker(1);
    let needless = cluster.try_request(Request::ElectUnclean { partition: id });
    assert_matches!(needless, Err(Refusal::HasLeader { .. }));
    cluster.change_in_sync(id, &[2, 1]);
    cluster.fence(1);
    cluster.change_in_sync(id, &[2, 0]);
}

#[test]
fn an_unclean_election_ends_the_wait_for_witnesses_that_are_down() {
    let (mut cluster, id) = with_unconfirmed_leader();
    cluster.request(Request::ElectUnclean { partition: id });
    let after = cluster.partition(id);
    assert_eq!((after.leader, after.unclean_epoch), (Some(BrokerId(2)), Some(after.leader_epoch)));
    cluster.change_in_sync(id, &[2, 0]);
}

#[test]
fn the_last_intact_replica_needs_no_witness() {
    let (mut cluster, id) = with_unconfirmed_leader();
    let damaged = RegisterBroker { suspects: vec![id], ..cluster.registration(1) };
    cluster.request(Request::RegisterBroker(damaged));
    cluster.change_in_sync(id, &[2, 0]);
}

#[test]
fn rebuild_is_blocked_while_no_witness_can_confirm_the_leader() {
    use quire_engine::controller::partitions::rebuild::{self, RebuildBlocker};

    let (mut cluster, _) = with_unconfirmed_leader();
    cluster.start_broker(3);
    let plan = rebuild::plan(cluster.image(), &[BrokerId(1)].into(), &Default::default());
    assert_eq!(plan.blocked, [((BrokerId(1), RebuildBlocker::NoWitness), 1)].into());
}

fn handover_request(cluster: &Cluster, id: TopicPartition, leader: u32, successor: u32) -> Request {
    let handover = Some(Handover { successor: BrokerId(successor), log_end: quire_protocol::Offset(8) });
    Request::ChangeInSync(ChangeInSync { handover, ..cluster.isr_proposal(id, &[leader, successor]) })
}

#[test]
fn a_handover_elects_the_longer_log_and_leaves_the_old_leader_eligible() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    (0..3).for_each(|broker| cluster.fence(broker));
    cluster.start_broker(2);
    cluster.start_broker(0);
    let before = cluster.partition(id);
    assert_eq!((before.leader, &before.eligible), (Some(BrokerId(2)), &broker_ids(&[1])));
    let request = handover_request(&cluster, id, 2, 0);
    assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
    cluster.request(request.clone());
    let after = cluster.partition(id);
    assert_eq!((after.leader, &after.in_sync), (Some(BrokerId(0)), &broker_ids(&[0])));
    assert_eq!((&after.eligible, &after.witnesses), (&broker_ids(&[1, 2]), &before.witnesses));
    assert!(after.leader_epoch > before.leader_epoch && after.unclean_epoch.is_none());
    assert!(cluster.try_request(request).is_err(), "a repetition changes nothing");
    cluster.fence(0);
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(2)), "the successor's failure is no outage");
}

#[test]
fn a_suspect_replica_takes_over_only_if_no_witness_is_awaited() {
    let (mut cluster, id) = with_unconfirmed_leader();
    let early = cluster.try_request(handover_request(&cluster, id, 2, 0));
    assert_matches!(early, Err(Refusal::Ineligible { .. }));
    let damaged = RegisterBroker { suspects: vec![id], ..cluster.registration(1) };
    cluster.request(Request::RegisterBroker(damaged));
    cluster.request(handover_request(&cluster, id, 2, 0));
    let after = cluster.partition(id);
    assert_eq!((after.leader, after.suspects), (Some(BrokerId(0)), broker_ids(&[1])));
}
