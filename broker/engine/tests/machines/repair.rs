//! The choice of replicas for a hole's frames, and what follows when none supplies them.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::replication::RepairAction::{Ask, Skip, SkipTo, Wait};
use quire_engine::replication::SourceResponse::{Frames, Lacking, LackingTo, Silent};
use quire_engine::replication::{
    DamageRate, HoleRepair, Membership, RemainingDamage, RepairAction, Replica, RoundEnd, SourceResponse,
};
use quire_protocol::{BrokerId, Offset, limits};

const COMMITTED: RemainingDamage =
    RemainingDamage { is_committed: true, is_uncommitted: false, blocks_role: false };

/// Broker 0 wants the frames from `from` to offset 20. Broker 1 is not in sync, and brokers 2 and 3 are.
fn want(repair: &mut HoleRepair, from: u64) -> RepairAction {
    let replica = |id| (BrokerId(id), Replica { broker_epoch: 1, is_eligible: true, is_slow: false });
    let membership = Membership {
        partition_epoch: 0,
        replicas: (0..4).map(replica).collect(),
        in_sync: [0, 2, 3].map(BrokerId).into(),
    };
    repair.on_wanted(Offset(from)..Offset(20), BrokerId(0), &membership)
}

fn exchange(repair: &mut HoleRepair, from: u64, source: u32, response: SourceResponse) {
    assert_eq!((want(repair, from), want(repair, from)), (Ask(BrokerId(source)), Wait));
    assert!(
        !repair.on_response(BrokerId(source), Offset(from + 1), response),
        "the response to another request"
    );
    assert!(repair.on_response(BrokerId(source), Offset(from), response));
}

#[test]
fn a_hole_is_filled_from_several_replicas_and_in_sync_ones_come_first() {
    let mut repair = HoleRepair::default();
    exchange(&mut repair, 10, 2, Lacking);
    exchange(&mut repair, 10, 3, Frames { is_complete: false });
    exchange(&mut repair, 12, 3, Silent);
    exchange(&mut repair, 12, 2, Lacking);
    exchange(&mut repair, 12, 1, Frames { is_complete: false });
    // Broker 2 lacked only earlier frames, and broker 3 is not asked again in this round.
    exchange(&mut repair, 15, 2, Lacking);
    exchange(&mut repair, 15, 1, Lacking);
    assert_eq!(want(&mut repair, 15), Skip);
    assert_eq!((repair.end_round(Time::ZERO, COMMITTED), repair.is_exhausted()), (RoundEnd::Retry, false));
}

#[test]
fn the_search_continues_at_the_first_offset_that_any_replica_has() {
    let mut repair = HoleRepair::default();
    for (source, intact_from) in [(2, 16), (3, 12), (1, 14)] {
        exchange(&mut repair, 10, source, LackingTo(Offset(intact_from)));
    }
    assert_eq!(want(&mut repair, 10), SkipTo(Offset(12)));
    for (source, intact_from) in [(2, 20), (3, 12), (1, 25)] {
        exchange(&mut repair, 12, source, LackingTo(Offset(intact_from)));
    }
    assert_eq!(want(&mut repair, 12), Skip);
}

#[test]
fn only_other_frames_of_a_complete_replica_cause_a_refetch() {
    for (is_complete, expected) in [(true, RoundEnd::Refetch), (false, RoundEnd::Retry)] {
        let mut repair = HoleRepair::default();
        exchange(&mut repair, 10, 2, Frames { is_complete });
        exchange(&mut repair, 12, 2, Lacking);
        exchange(&mut repair, 12, 3, Frames { is_complete: true });
        repair.on_mismatch();
        // The second attempt of broker 3 ends the same way, and is its last.
        exchange(&mut repair, 10, 3, Lacking);
        exchange(&mut repair, 10, 2, Frames { is_complete });
        exchange(&mut repair, 12, 2, Lacking);
        exchange(&mut repair, 12, 3, Frames { is_complete: true });
        repair.on_mismatch();
        exchange(&mut repair, 10, 2, Lacking);
        exchange(&mut repair, 10, 1, Lacking);
        assert_eq!((want(&mut repair, 10), repair.end_round(Time::ZERO, COMMITTED)), (Skip, expected));
        assert!(repair.has_other_copy());
    }
}

#[test]
fn a_replica_is_not_rejected_for_the_earlier_frames_of_another() {
    let mut repair = HoleRepair::default();
    exchange(&mut repair, 10, 2, Frames { is_complete: false });
    exchange(&mut repair, 12, 2, Lacking);
    exchange(&mut repair, 12, 3, Frames { is_complete: true });
    repair.on_mismatch();
    exchange(&mut repair, 10, 3, Frames { is_complete: true });

    repair.on_mismatch();
    assert_eq!(want(&mut repair, 10), Ask(BrokerId(2)), "broker 3 has sent all frames of that attempt");
}

#[test]
fn a_replica_keeps_a_committed_hole_unless_that_blocks_its_role_for_good() {
    let uncommitted = RemainingDamage { is_uncommitted: true, ..COMMITTED };
    let blocking = RemainingDamage { blocks_role: true, ..COMMITTED };
    for (damage, response, expected) in [
        (COMMITTED, Lacking, RoundEnd::Retry),
        (uncommitted, Silent, RoundEnd::Refetch),
        (blocking, Silent, RoundEnd::Retry),
        (blocking, Lacking, RoundEnd::Refetch),
        (RemainingDamage { is_committed: false, ..blocking }, Silent, RoundEnd::Refetch),
    ] {
        let mut repair = HoleRepair::default();
        [2, 3, 1].into_iter().for_each(|source| exchange(&mut repair, 10, source, response));
        assert_eq!(
            (want(&mut repair, 10), repair.end_round(Time::ZERO, damage)),
            (Skip, expected),
            "{damage:?}"
        );
        assert_eq!((repair.is_exhausted(), repair.has_other_copy()), (response == Lacking, false));
    }
}

#[test]
fn the_pause_between_rounds_grows_and_ends_when_the_replicas_change() {
    let mut repair = HoleRepair::default();
    let pauses = Vec::from_iter((0..40).map(|_| {
        repair.end_round(Time::ZERO, COMMITTED);
        repair.deadline().expect("between two rounds").since(Time::ZERO)
    }));
    assert_eq!(
        [pauses[0], pauses[1] / 2, pauses[39]],
        [limits::REPAIR_PAUSE_MIN, limits::REPAIR_PAUSE_MIN, limits::REPAIR_PAUSE_MAX]
    );
    let soon = Time::ZERO + limits::REPAIR_PAUSE_MIN;
    assert!(!repair.start_round_if_due(soon));
    repair.on_replicas_changed(Time::ZERO);
    assert!(repair.start_round_if_due(soon) && repair.deadline().is_none());
}

#[test]
fn a_disk_fails_by_repeated_damage_and_not_by_one_accident() {
    let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
    let mut rate = DamageRate::default();
    (0..1000).for_each(|_| rate.on_holes_found(at(1)));
    let failing = [300, 600, 900, 1200].map(|seconds| {
        rate.on_holes_found(at(seconds));
        rate.is_failing(at(seconds))
    });
    assert_eq!(failing, [false, false, false, true]);
    assert!(!rate.is_failing(at(1) + limits::DAMAGE_WINDOW));
}
