//! When markers are sent and repeated, and which responses wait for an append or for them.

use std::assert_matches;

use quire_engine::transaction::request::TransactionProtocol::{V1, V2};
use quire_engine::transaction::request::{
    Enlistment, MarkerStatus, Markers, Participant, Request, Response, TransactionState,
    TransactionalProducer,
};
use quire_engine::transaction::{TransactionError, TransactionSettings};
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::transaction::TransactionOutcome::Commit;
use quire_protocol::{ProducerEpoch, ProducerId, limits};

use super::rig::{ID, Rig, SPARE, add, end, identity, init, partition, producer, verify};

fn open() -> Rig {
    let mut rig = Rig::initialized();
    rig.call(add(identity(1, 0), &[0, 1])).expect("it begins");
    rig
}

fn take_markers(rig: &mut Rig) -> Markers {
    assert_eq!(rig.markers.len(), 1);
    rig.markers.remove(0)
}

#[test]
fn a_transaction_costs_two_appends_and_no_timer() {
    let mut rig = Rig::initialized();
    for epoch in 0..3 {
        let (before, current) = (rig.log.len(), identity(1, epoch));
        rig.call(add(current, &[0, 1])).expect("it begins");
        for request in [verify(current, &[0]), add(current, &[1])] {
            let id = rig.send(request);
            assert_eq!(rig.replies[&id], Ok(Response::Enlisted(TransactionNumber(u32::from(epoch) + 1))));
        }
        let commit = rig.send(end(current, Commit, V2));
        assert!(rig.markers.is_empty(), "the decision is not committed");
        rig.commit_all();
        assert!(!rig.replies.contains_key(&commit), "the markers are not committed");
        let markers = take_markers(&mut rig);
        rig.report(markers, true);
        assert_eq!(rig.replies[&commit], producer(1, epoch + 1));
        assert_eq!((rig.log.len() - before, rig.in_flight.len()), (2, 0));
    }
    assert_eq!(rig.notices.len(), 3);
    rig.pass(limits::TRANSACTION_COMPLETION_DELAY);
    rig.commit_all();
    rig.fail_over();
    assert!(rig.markers.is_empty() && rig.records()[ID].state == TransactionState::CompleteCommit);
}

#[test]
fn a_verification_waits_for_the_append_that_added_its_partition() {
    let mut rig = Rig::initialized();
    rig.send(add(identity(1, 0), &[0]));
    let verification = rig.send(verify(identity(1, 0), &[0]));
    rig.fail_appends(0);
    assert_matches!(rig.replies[&verification], Err(TransactionError::Rejected(_)));
    assert_matches!(rig.call(verify(identity(1, 0), &[0])), Err(TransactionError::InvalidState(_)));
}

/// In protocol 1 the request may belong to a later transaction, which only the next coordinator has seen.
#[test]
fn a_deposed_coordinator_confirms_no_repeated_commit() {
    let mut rig = open();
    rig.call(end(identity(1, 0), Commit, V1)).expect("it commits");
    let repeated = rig.send(end(identity(1, 0), Commit, V1));
    rig.fail_appends(0);
    assert_matches!(rig.replies[&repeated], Err(TransactionError::Rejected(_)));
}

/// The next coordinator may have ended the transaction. A group that has reloaded since that marker would keep the offsets pending forever.
#[test]
fn a_deposed_coordinator_confirms_no_group() {
    let enlist = |enlistment| Request::Enlist {
        sender: TransactionalProducer { transactional_id: ID.into(), producer: identity(1, 0) },
        participants: vec![Participant::Group("billing".into())],
        enlistment,
    };
    for enlistment in [Enlistment::Add, Enlistment::Verify] {
        let mut rig = Rig::initialized();
        rig.call(enlist(Enlistment::Add)).expect("it begins");
        assert_eq!(rig.call(enlist(enlistment)), Ok(Response::Enlisted(TransactionNumber(1))));
        let repeated = rig.send(enlist(enlistment));
        rig.fail_appends(0);
        assert_matches!(rig.replies[&repeated], Err(TransactionError::Rejected(_)));
    }
}

/// redpanda#17827.
#[test]
fn missing_markers_are_repeated_until_they_are_written() {
    let mut rig = open();
    let commit = rig.send(end(identity(1, 0), Commit, V2));
    rig.commit_all();
    let all = take_markers(&mut rig);
    let only = |index| Markers { participants: vec![partition(index)], ..all.clone() };
    let next = rig.send(add(identity(1, 1), &[0]));
    rig.report(only(0), true);
    rig.report(only(1), false);
    for _ in 0..100 {
        rig.pass(limits::MARKER_RETRY_PAUSE_MAX);
        assert_eq!(take_markers(&mut rig), only(1));
        rig.report(only(1), false);
    }
    rig.commit_all();
    assert_eq!(
        (&rig.replies[&commit], &rig.replies[&next]),
        (&producer(1, 1), &Err(TransactionError::Concurrent))
    );
    // The result of the first of these rounds is lost.
    for pause in [limits::MARKER_RETRY_PAUSE_MAX, limits::MARKER_RESULT_TIME_MAX] {
        rig.pass(pause);
        assert_eq!(take_markers(&mut rig), only(1));
    }
    rig.fail_over();
    assert_eq!(rig.markers, [all]);
    assert_eq!(rig.call(add(identity(1, 1), &[0])), Ok(Response::Enlisted(TransactionNumber(2))));
}

#[test]
fn a_late_result_does_not_complete_the_next_transaction() {
    let mut rig = open();
    rig.send(end(identity(1, 0), Commit, V1));
    rig.commit_all();
    let first = rig.markers[0].clone();
    rig.call(add(identity(1, 0), &[0, 1])).expect("it begins after the markers");
    rig.send(end(identity(1, 0), Commit, V1));
    rig.commit_all();
    rig.report(first, true);
    assert_eq!(rig.records()[ID].state, TransactionState::PrepareCommit);
}

#[test]
fn a_coordinator_that_is_behind_a_partition_replaces_the_producer_id() {
    for is_late in [false, true] {
        let mut rig = open();
        rig.send(end(identity(1, 0), Commit, V1));
        rig.commit_all();
        let markers = rig.markers[0].clone();
        if is_late {
            rig.call(add(identity(1, 0), &[0, 1])).expect("it begins after the markers");
            rig.send(end(identity(1, 0), Commit, V1));
        }
        rig.report_outcome(markers, Ok(MarkerStatus::Superseded));
        rig.settle();
        rig.pass(limits::TRANSACTION_COMPLETION_DELAY);
        rig.commit_all();
        rig.fail_over();
        assert_eq!(rig.call(init(ID, None, 2)), if is_late { producer(1, 1) } else { producer(2, 0) });
    }
}

#[test]
fn a_group_is_listed_for_its_open_transaction() {
    let (mut rig, group) = (Rig::initialized(), Participant::Group("billing".into()));
    let sender = TransactionalProducer { transactional_id: ID.into(), producer: identity(1, 0) };
    let request = Request::Enlist { sender, participants: vec![group.clone()], enlistment: Enlistment::Add };
    rig.call(request).expect("it begins");
    let wanted = [(ProducerId(1), group.clone()), (ProducerId(1), Participant::Group("other".into()))];
    assert_eq!(rig.machine().find_participants(&wanted.into()), [(ProducerId(1), group)]);
}

/// The last epoch changes the producer id while the markers of the old one are written.
#[test]
fn a_partition_is_listed_for_its_producer_until_the_markers_are_written() {
    let mut rig =
        Rig::new(TransactionSettings { epoch_max: ProducerEpoch(1), ..TransactionSettings::default() });
    let pair = |id, index| (ProducerId(id), partition(index));
    let wanted = [pair(1, 0), pair(1, 1), pair(2, 0), pair(SPARE, 0)].into();
    assert_eq!(rig.call(init(ID, None, 1)), producer(1, 0));
    assert_eq!(rig.machine().find_participants(&wanted), []);
    rig.call(add(identity(1, 0), &[0, 2])).expect("it begins a transaction");
    assert_eq!(rig.machine().find_participants(&wanted), [pair(1, 0)]);
    rig.send(end(identity(1, 0), Commit, V2));
    rig.commit_all();
    assert_eq!(rig.records()[ID].producer, identity(SPARE, 0));
    assert_eq!(rig.machine().find_participants(&wanted), [pair(1, 0)]);
    rig.settle();
    assert_eq!(rig.machine().find_participants(&wanted), []);
}

#[test]
fn a_description_has_the_last_failure_of_each_missing_marker() {
    let missing = |rig: &mut Rig| match rig.call(Request::Describe { transactional_id: ID.into() }) {
        Ok(Response::Transactions(mut found)) => Vec::from_iter(found.remove(0).missing_markers),
        other => panic!("{other:?}"),
    };
    let mut rig = open();
    assert_eq!(missing(&mut rig), []);
    rig.send(end(identity(1, 0), Commit, V2));
    rig.commit_all();
    let markers = take_markers(&mut rig);
    let [first, second] = [0, 1].map(|index| markers.participants[index].clone());
    let only = |one: &Participant| Markers { participants: vec![one.clone()], ..markers.clone() };
    rig.report_outcome(only(&first), Err("no leader".into()));
    assert_eq!(missing(&mut rig), [(first.clone(), Some("no leader".into())), (second.clone(), None)]);

    rig.report_outcome(only(&second), Ok(MarkerStatus::Written));
    rig.report_outcome(markers.clone(), Err("too few replicas".into()));
    assert_eq!(missing(&mut rig), [(first.clone(), Some("too few replicas".into()))]);
    rig.report_outcome(only(&first), Ok(MarkerStatus::Written));
    assert_eq!(missing(&mut rig), []);
}
