//! Expiry, and the limits on memory and participants.

use std::time::Duration;

use quire_engine::transaction::request::{Enlistment, Request, TransactionalProducer};
use quire_engine::transaction::{TransactionError, TransactionSettings};
use quire_protocol::limits;

use super::rig::{ID, Reply, Rig, add, identity, init, partition, producer};

const BYTES_MAX: usize = 256 * 1024;

fn small_rig() -> Rig {
    Rig::new(TransactionSettings { bytes_max: BYTES_MAX, ..TransactionSettings::default() })
}

fn init_as(rig: &mut Rig, user: &str, index: u64) -> Reply {
    let mut request = init(&format!("{user}-{index}"), None, index);
    let Request::Init { principal, .. } = &mut request else { unreachable!() };
    *principal = user.into();
    rig.pass(Duration::from_millis(1));
    rig.call(request)
}

fn count_of(rig: &Rig, user: &str) -> usize {
    rig.records().values().filter(|record| *record.principal == *user).count()
}

#[test]
fn a_user_evicts_only_its_own_longest_unused_ids() {
    let mut rig = small_rig();
    let mut counts = Vec::new();
    for user in ["a", "b", "c", "d", "e"] {
        for index in 0..200 {
            assert_eq!(init_as(&mut rig, user, index), producer(index, 0));
        }
        assert!(rig.records().contains_key(&*format!("{user}-199")));
        assert!(!rig.records().contains_key(&*format!("{user}-0")));
        counts.push((user, count_of(&rig, user)));
    }
    let before = rig.records().clone();
    rig.fail_over();
    assert_eq!(*rig.records(), before);
    assert!(counts.iter().all(|(user, count)| count_of(&rig, user) == *count));
    assert!(counts[0].1 > 100 && counts[4].1 < 3, "the last user has only the reserve: {counts:?}");
}

#[test]
fn an_id_with_an_open_transaction_is_not_evicted() {
    let mut rig = small_rig();
    let refused = (0..200).find_map(|index| {
        let sender = TransactionalProducer {
            transactional_id: format!("a-{index}").into(),
            producer: identity(index, 0),
        };
        let add = Request::Enlist { sender, participants: vec![partition(0)], enlistment: Enlistment::Add };
        init_as(&mut rig, "a", index).and_then(|_| rig.call(add)).err()
    });
    assert_eq!(refused, Some(TransactionError::Full));
    assert!(rig.records().contains_key("a-0") && init_as(&mut rig, "b", 0).is_ok());
}

#[test]
fn a_transaction_has_a_limit_on_participants() {
    let mut rig = Rig::initialized();
    let most: Vec<u32> = (0..limits::TRANSACTION_PARTICIPANTS_MAX as u32).collect();
    rig.call(add(identity(1, 0), &most)).expect("they fit");
    assert_eq!(rig.call(add(identity(1, 0), &[u32::MAX])), Err(TransactionError::TooManyParticipants));
}

/// In redpanda#31483 an expiry made memory and log differ.
#[test]
fn an_idle_id_expires_by_a_trusted_clock_and_stays_expired() {
    let mut rig = Rig::initialized();
    rig.pass(limits::TRANSACTIONAL_ID_RETENTION - limits::OFFSETS_EXPIRY_INTERVAL);
    rig.call(init("younger", None, 2)).expect("it is initialized");
    for is_trusted in [false, true] {
        rig.now.is_trusted = is_trusted;
        rig.pass(limits::OFFSETS_EXPIRY_INTERVAL);
        assert_eq!(rig.records().contains_key(ID), !is_trusted);
    }
    rig.commit_all();
    rig.fail_over();
    assert_eq!(rig.call(add(identity(1, 0), &[0])), Err(TransactionError::ProducerIdMismatch));
    assert!(rig.records().contains_key("younger"));
}
