//! The responses of both protocols, with the traps that other brokers fell into.

use std::assert_matches;
use std::time::Duration;

use quire_engine::transaction::TransactionError::{self, Fenced, InvalidState, ProducerIdMismatch};
use quire_engine::transaction::record::{TransactionRecord, encode_key};
use quire_engine::transaction::request::TransactionProtocol::{V1, V2};
use quire_engine::transaction::request::{
    Request, Response, TransactionFilter, TransactionState, TransactionalProducer,
};
use quire_protocol::ProducerId;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::transaction::TransactionOutcome::{Abort, Commit};

use super::rig::{ID, Reply, Rig, SPARE, TIMEOUT, add, end, identity, init, partition, producer, verify};

const LAST_EPOCH: u16 = 32_766;

fn number(number: u32) -> Reply {
    Ok(Response::Enlisted(TransactionNumber(number)))
}

/// Returns a coordinator at which producer 1 has an open transaction in this epoch.
fn open_at(epoch: u16) -> Rig {
    let mut rig = Rig::initialized();
    let record = TransactionRecord { producer: identity(1, epoch), ..rig.records()[ID].clone() };
    rig.log.push((encode_key(ID), Some(record.encode())));
    rig.fail_over();
    assert_eq!(rig.call(add(identity(1, epoch), &[0, 1])), number(1));
    rig
}

fn times_out(rig: &mut Rig) {
    rig.pass(TIMEOUT);
    rig.settle();
    assert_eq!(rig.records()[ID].state, TransactionState::CompleteAbort);
}

#[test]
fn protocol_1_keeps_the_epoch_and_counts_transactions() {
    let (mut rig, first) = (Rig::initialized(), identity(1, 0));
    for outcome in [Commit, Abort] {
        assert_matches!(rig.call(end(first, outcome, V1)), Err(InvalidState(_)));
    }
    for (expected, outcome, other) in [(1, Commit, Abort), (2, Abort, Commit)] {
        assert_matches!(rig.call(verify(first, &[0])), Err(InvalidState(_)));
        assert_eq!(rig.call(add(first, &[0])), number(expected));
        assert_matches!(rig.call(verify(first, &[0, 1])), Err(InvalidState(_)));
        assert_eq!(rig.call(add(first, &[1])), number(expected));
        assert_eq!(rig.call(verify(first, &[0, 1])), number(expected));
        assert_eq!(rig.call(end(first, outcome, V1)), producer(1, 0));
        assert_eq!(rig.call(end(first, outcome, V1)), producer(1, 0));
        assert_matches!(rig.call(end(first, other, V1)), Err(InvalidState(_)));
    }
    assert_eq!(rig.call(add(identity(1, 1), &[0])), Err(Fenced));
    assert_eq!(rig.call(add(identity(2, 0), &[0])), Err(ProducerIdMismatch));
}

#[test]
fn protocol_2_ends_an_epoch_with_each_transaction_and_each_abort() {
    let mut rig = open_at(0);
    assert_eq!(rig.call(end(identity(1, 0), Commit, V2)), producer(1, 1));
    assert_eq!(rig.call(add(identity(1, 0), &[0])), Err(Fenced));
    assert_matches!(rig.call(end(identity(1, 0), Abort, V2)), Err(InvalidState(_)));
    assert_matches!(rig.call(end(identity(1, 1), Commit, V2)), Err(InvalidState(_)));
    for _ in 0..2 {
        assert_eq!(rig.call(end(identity(1, 1), Abort, V2)), producer(1, 2));
    }
    assert_eq!(rig.call(end(identity(1, 0), Commit, V2)), Err(Fenced));
}

/// KAFKA-17754.
#[test]
fn a_delayed_end_of_protocol_2_leaves_the_next_transaction_open() {
    for outcome in [Commit, Abort] {
        let mut rig = open_at(0);
        rig.call(end(identity(1, 0), outcome, V2)).expect("it ends");
        assert_eq!(rig.call(add(identity(1, 1), &[2])), number(2));
        let open = rig.records().clone();
        for delayed in [Commit, Abort] {
            assert_eq!(
                rig.call(end(identity(1, 0), delayed, V2)).err(),
                (delayed != outcome).then_some(Fenced)
            );
            assert_eq!(*rig.records(), open);
        }
    }
}

/// redpanda#3616.
#[test]
fn a_repeated_commit_succeeds_at_a_new_coordinator_until_the_next_init() {
    for (protocol, next) in [(V1, 0), (V2, 1)] {
        let (mut rig, commit) = (open_at(0), end(identity(1, 0), Commit, protocol));
        let lost = rig.send(commit.clone());
        rig.fail_appends(1);
        assert_matches!(rig.replies[&lost], Err(TransactionError::Rejected(_)));
        for _ in 0..2 {
            assert_eq!(rig.call(commit.clone()), producer(1, next));
            rig.fail_over();
        }
        rig.call(init(ID, None, 2)).expect("it is initialized");
        assert_eq!(rig.call(commit), Err(Fenced));
    }
}

/// KAFKA-20785.
#[test]
fn a_commit_that_races_the_timeout_is_fenced() {
    for protocol in [V1, V2] {
        let mut rig = open_at(0);
        rig.pass(TIMEOUT - Duration::from_millis(1));
        assert!(rig.in_flight.is_empty());
        rig.pass(Duration::from_millis(1));
        // The first commit arrives before the markers, the second after them.
        for _ in 0..2 {
            assert_eq!(rig.call(end(identity(1, 0), Commit, protocol)), Err(Fenced));
        }
        assert_eq!(rig.call(end(identity(1, 0), Abort, protocol)), producer(1, 1));
        assert_eq!(rig.call(init(ID, Some(identity(1, 0)), 2)), producer(1, 2));
    }
}

#[test]
fn an_init_aborts_the_open_transaction_and_fences_its_producer() {
    let mut rig = open_at(0);
    let successor = rig.send(init(ID, None, 2));
    let stale = [rig.send(end(identity(1, 0), Abort, V2)), rig.send(init(ID, Some(identity(1, 0)), 3))];
    rig.commit_all();
    assert_eq!((rig.markers[0].marker.producer, rig.markers[0].marker.outcome), (identity(1, 1), Abort));
    assert!(stale.iter().all(|id| rig.replies[id] == Err(Fenced)) && !rig.replies.contains_key(&successor));
    rig.settle();
    assert_eq!(rig.replies[&successor], producer(1, 2));
}

#[test]
fn a_repeated_init_with_the_previous_identity_gets_the_same_response() {
    let mut rig = open_at(0);
    for _ in 0..2 {
        assert_eq!(rig.call(init(ID, Some(identity(1, 0)), 2)), producer(1, 2));
        rig.fail_over();
    }
    assert_eq!(rig.call(init(ID, None, 2)), producer(1, 3));
    assert_eq!(rig.call(init(ID, Some(identity(1, 0)), 2)), Err(Fenced));
}

#[test]
fn an_operator_aborts_only_an_open_transaction() {
    let (mut rig, abort) = (open_at(0), Request::Abort { transactional_id: ID.into() });
    assert_eq!(rig.call(abort.clone()), Ok(Response::Done));
    assert_eq!(rig.call(end(identity(1, 0), Abort, V2)), Err(Fenced));
    assert_matches!(rig.call(abort), Err(InvalidState(_)));
    assert_eq!(
        rig.call(Request::Abort { transactional_id: "other".into() }),
        Err(TransactionError::UnknownId)
    );
}

#[test]
fn a_dead_members_transaction_times_out_at_once_and_that_of_its_restart_does_not() {
    let abandon = |rig: &mut Rig, epoch| {
        let sender = TransactionalProducer { transactional_id: ID.into(), producer: identity(1, epoch) };
        assert_eq!(rig.call(Request::Abandon(sender)), Ok(Response::Done));
        rig.settle();
        rig.records()[ID].state
    };
    assert_eq!(abandon(&mut open_at(0), 0), TransactionState::CompleteAbort);

    let mut rig = open_at(0);
    assert_eq!(rig.call(end(identity(1, 0), Commit, V2)), producer(1, 1));
    assert_eq!(abandon(&mut rig, 0), TransactionState::CompleteCommit);
    assert_eq!(rig.call(add(identity(1, 1), &[0])), number(2));
    assert_eq!(abandon(&mut rig, 0), TransactionState::CompleteAbort, "the next one of the same producer");
    assert_eq!(rig.call(end(identity(1, 1), Abort, V2)), producer(1, 2), "a live producer continues");

    let mut rig = open_at(0);
    assert_eq!(rig.call(end(identity(1, 0), Commit, V2)), producer(1, 1));
    assert_eq!(rig.call(init(ID, None, 2)), producer(1, 2));
    assert_eq!(rig.call(add(identity(1, 2), &[0])), number(2));
    assert_eq!(abandon(&mut rig, 0), TransactionState::Ongoing);
}

/// KAFKA-18660; FLINK-40689, where a restarted sink commits in the old protocol.
#[test]
fn a_commit_in_the_last_epoch_marks_the_old_producer_id_and_returns_a_new_one() {
    let (mut rig, last) = (open_at(LAST_EPOCH), identity(1, LAST_EPOCH));
    rig.send(end(last, Commit, V2));
    rig.commit_all();
    rig.fail_over();
    assert_eq!(rig.markers.len(), 2);
    assert!(rig.markers.iter().all(|markers| markers.marker.producer == identity(1, LAST_EPOCH + 1)));
    for protocol in [V2, V1] {
        assert_eq!(rig.call(end(last, Commit, protocol)), producer(SPARE, 0));
    }
    assert_eq!(rig.call(add(last, &[0])), Err(Fenced));
    assert_eq!(rig.call(add(identity(SPARE, 0), &[0])), number(2));
}

/// KAFKA-19367 and KAFKA-20090.
#[test]
fn a_timeout_or_init_in_the_last_epoch_raises_it_once() {
    let last = identity(1, LAST_EPOCH);
    for request in [end(last, Abort, V2), init(ID, Some(last), SPARE)] {
        for has_timed_out in [false, true] {
            let mut rig = open_at(LAST_EPOCH);
            if has_timed_out {
                times_out(&mut rig);
                assert_eq!(rig.records()[ID].producer, identity(1, LAST_EPOCH + 1));
                assert_eq!(rig.call(add(identity(1, LAST_EPOCH + 1), &[0])), Err(Fenced));
            }
            for _ in 0..2 {
                assert_eq!(rig.call(request.clone()), producer(SPARE, 0));
            }
        }
    }
    let mut rig = open_at(LAST_EPOCH);
    assert_eq!(rig.call(end(last, Commit, V1)), producer(1, LAST_EPOCH));
    assert_eq!(rig.call(init(ID, None, 2)), producer(2, 0));
}

/// Flink's default of one hour exceeds Kafka's default limit.
#[test]
fn timeouts_up_to_an_hour_are_accepted() {
    let mut rig = Rig::initialized();
    for (millis, is_valid) in [(0, false), (1, true), (3_600_000, true), (3_600_001, false)] {
        let mut request = init(ID, None, 2);
        let Request::Init { timeout, .. } = &mut request else { unreachable!() };
        *timeout = Duration::from_millis(millis);
        assert_eq!(rig.call(request).err(), (!is_valid).then_some(TransactionError::InvalidTimeout));
    }
}

#[test]
fn a_new_coordinator_continues_the_timeout_if_its_clock_is_trusted() {
    for (is_trusted, left) in [(true, TIMEOUT / 2), (false, TIMEOUT)] {
        let mut rig = open_at(0);
        rig.pass(TIMEOUT / 2);
        rig.now.is_trusted = is_trusted;
        rig.fail_over();
        rig.pass(left - Duration::from_millis(1));
        assert_eq!(rig.records()[ID].state, TransactionState::Ongoing);
        rig.pass(Duration::from_millis(1));
        assert_eq!(rig.records()[ID].state, TransactionState::PrepareAbort);
    }
}

#[test]
fn ids_are_described_and_listed_by_filter() {
    let mut rig = open_at(0);
    rig.call(init("idle", None, 2)).expect("it is initialized");
    rig.pass(Duration::from_secs(2));
    let mut describe = |request| match rig.call(request) {
        Ok(Response::Transactions(found)) => found,
        other => panic!("{other:?}"),
    };
    let described = describe(Request::Describe { transactional_id: ID.into() });
    assert_eq!(described[0].participants, [partition(0), partition(1)]);
    let all = TransactionFilter::default;
    for (filter, expected) in [
        (all(), &["idle", ID][..]),
        (TransactionFilter { states: vec![TransactionState::Ongoing], ..all() }, &[ID]),
        (TransactionFilter { producers: [ProducerId(2)].into(), ..all() }, &["idle"]),
        (TransactionFilter { older_than: Some(Duration::from_secs(1)), ..all() }, &[ID]),
        (TransactionFilter { older_than: Some(Duration::from_secs(2)), ..all() }, &[]),
    ] {
        let listed = describe(Request::List(filter));
        assert_eq!(listed.iter().map(|it| &*it.transactional_id).collect::<Vec<_>>(), expected);
    }
}
