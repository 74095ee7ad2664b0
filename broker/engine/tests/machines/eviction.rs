//! The broker's limit on producer state: who is evicted, and how an evicted producer is treated.

use std::collections::BTreeMap;

use quire_engine::producer::{
    Eviction, ProducerBatch, ProducerLimits, ProducerOwner, ProducerStates, UnknownProducerPolicy,
    plan_evictions,
};
use quire_protocol::{Offset, ProducerId, Timestamp};

use crate::producer::{batch, frame};

/// Returns a state in which producer `n` of user `users[n]` has one batch at offset `n`.
fn states_of(users: &[&str]) -> ProducerStates {
    let mut states = ProducerStates::new(ProducerLimits::default());
    for (id, user) in (0..).zip(users) {
        states.record_for(
            ProducerOwner::of(user),
            &ProducerBatch::Plain(batch(id, 0, 0, 1)),
            &frame(id, 1, 0),
        );
    }
    states
}

fn known_ids(states: &ProducerStates) -> Vec<u64> {
    states.describe(None).iter().map(|known| known.id.0).collect()
}

#[test]
fn the_largest_user_gives_up_memory_first_and_in_its_largest_partitions() {
    let (flood, quiet) = (ProducerOwner::of("flood"), ProducerOwner::of("quiet"));
    let plan = |excess| {
        let held = [
            (0, BTreeMap::from([(flood, 500), (quiet, 10)])),
            (1, BTreeMap::from([(flood, 100)])),
            (2, BTreeMap::from([(quiet, 290)])),
        ];
        let freed = |it: Eviction<u32>| ((it.owner == flood, it.partition), it.bytes);
        plan_evictions(held, excess).into_iter().map(freed).collect::<BTreeMap<_, _>>()
    };
    assert_eq!(plan(0), [].into());
    assert_eq!(plan(300), [((true, 0), 300)].into());
    assert_eq!(plan(600), [((true, 0), 425), ((true, 1), 25), ((false, 2), 150)].into());
    assert_eq!(plan(5000).values().sum::<usize>(), 900);
}

#[test]
fn a_user_loses_its_oldest_producers_and_no_other_users() {
    let mut states = states_of(&["quiet", "flood", "flood", "flood"]);
    let one = states.memory_bytes() / 4;
    assert_eq!(states.evict(ProducerOwner::of("flood"), 2 * one, Offset(4)), 2);
    assert_eq!((known_ids(&states), states.memory_bytes()), (vec![0, 3], 2 * one));
}

#[test]
fn open_transactions_and_uncommitted_batches_are_never_evicted() {
    let mut states = ProducerStates::new(ProducerLimits::default());
    states.record(&ProducerBatch::Transactional(batch(0, 0, 0, 1)), &frame(0, 1, 0));
    (1..3).for_each(|id| states.on_appended(&batch(id, 0, 0, 1), &frame(id, 1, 0)));
    let unknown = ProducerOwner::default();
    assert_eq!(states.evictable_bytes(Offset(2)), [(unknown, states.memory_bytes() / 3)].into());
    assert_eq!(states.evict(unknown, usize::MAX, Offset(2)), 1);
    assert_eq!(known_ids(&states), [0, 2]);
}

/// A busy producer was once forgotten because the older half of the producers had no batches to give up.
#[test]
fn a_busy_producer_keeps_its_last_five_batches_if_that_frees_enough() {
    let mut states = ProducerStates::new(ProducerLimits::default());
    states.on_appended(&batch(0, 0, 0, 1), &frame(0, 1, 0));
    (0..40).for_each(|at| states.on_appended(&batch(1, 0, at, 1), &frame(u64::from(at) + 1, 1, 0)));
    let before = states.memory_bytes();
    assert_eq!(states.evict(ProducerOwner::default(), before / 4, Offset(41)), 1);
    assert!(states.memory_bytes() <= before - before / 4);
    assert_eq!(known_ids(&states), [0, 1]);
    let mut is_known =
        |sequence| states.admit(&batch(1, 0, sequence, 1), UnknownProducerPolicy::Reject).is_ok();
    assert!(is_known(35) && !is_known(34));
}

#[test]
fn an_evicted_producer_is_treated_like_an_expired_one() {
    use UnknownProducerPolicy::{Append, Reject, ReportGap};

    let (mut evicted, mut expired) = (states_of(&["a"]), states_of(&["a"]));
    evicted.evict(ProducerOwner::of("a"), 1, Offset(1));
    expired.expire(Timestamp(i64::MAX));
    assert!(evicted.is_empty() && expired.is_empty());
    for policy in [Reject, Append, ReportGap] {
        for next in [batch(0, 0, 0, 1), batch(0, 0, 1, 1), batch(0, 1, 0, 1)] {
            assert_eq!(evicted.clone().admit(&next, policy), expired.clone().admit(&next, policy));
        }
    }
}

/// Otherwise the retry would be told of a conflict with its own first attempt.
#[test]
fn a_conditional_retry_learns_of_its_eviction_also_after_a_restart() {
    let mut states = states_of(&["quiet", "flood", "flood"]);
    states.evict(ProducerOwner::of("flood"), 1, Offset(3));
    let restarted =
        ProducerStates::decode(&states.encode(), ProducerLimits::default()).expect("just encoded");
    for states in [states, restarted] {
        assert_eq!(known_ids(&states), [0, 2]);
        assert!(states.may_have_forgotten(ProducerId(1), Offset(1), Offset::ZERO));
        assert!(!states.may_have_forgotten(ProducerId(9), Offset(2), Offset::ZERO));
    }
}
