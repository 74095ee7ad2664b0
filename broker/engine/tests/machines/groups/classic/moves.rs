//! Coordinator failover: no request waits forever, and no generation is used twice.

use std::time::Duration;

use quire_engine::group::classic::request::JoinGroup;
use quire_engine::group::coordinator::Input;
use quire_engine::group::{CoordinatorError, Generation, GroupSettings, Groups};
use quire_protocol::{ErrorCode, limits};

use super::rig::{
    ClassicRig, REBALANCE, SESSION, again, consumer, leaver, rebalancing, stable_group, static_consumer,
};
use crate::groups::rig::{apply, compacted, join, topics};

#[test]
fn stable_group_survives_failover() {
    let (mut classic, members, generation) = stable_group(2);
    classic.wait(SESSION - Duration::from_secs(1));
    classic.rig.lead();
    classic.wait(SESSION - Duration::from_secs(1));
    assert!(classic.beat(&members[0], generation).is_ok(), "every member has a full session");
    assert_eq!(classic.sync_now(&members[1], generation, &[]), *members[1], "and its assignment");
}

#[test]
fn parked_requests_are_rejected_on_failover() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = classic.join(again(&members[0]));
    classic.handle(Input::BecameFollower);
    assert_eq!(classic.take(joins), Some(Err(CoordinatorError::NotCoordinator)));
    classic.rig.lead();
    assert_eq!(classic.beat(&members[1], generation), rebalancing(), "the rebalance goes on");
    let rejoins = [&members[0], &members[1]].map(|member| classic.join(again(member)));
    assert_eq!(rejoins.map(|id| classic.joined(id).generation.0), [generation + 1; 2]);
    let waits = classic.sync(&members[1], generation + 1, &[]);
    classic.handle(Input::Replicas { are_enough: false });
    let Some(Err(refusal)) = classic.take(waits) else { panic!("the request is rejected") };
    assert_eq!(refusal.code(), ErrorCode::NotEnoughReplicas);
    classic.handle(Input::Replicas { are_enough: true });
    let waits = classic.sync(&members[1], generation + 1, &[]);
    classic.sync(&members[0], generation + 1, &[(&members[1], "a1")]);
    assert_eq!(classic.synced(waits), "a1", "no member has to rejoin");
}

/// Otherwise two coordinators could each name another leader for the same generation.
#[test]
fn generation_and_leader_survive_failover() {
    let (mut classic, members, generation) = stable_group(1);
    let joins = classic.join(consumer("c1"));
    let rejoins = classic.join(again(&members[0]));
    let (new, leads) = (classic.joined(joins), classic.joined(rejoins));
    assert_eq!((new.generation.0, leads.generation.0), (generation + 1, generation + 1));
    classic.rig.lead();
    let waits = classic.sync(&new.member, generation + 1, &[]);
    let lost = classic.join_now(again(&members[0]));
    assert_eq!(
        (lost.generation.0, lost.members.len()),
        (generation + 1, 2),
        "its response may have been lost"
    );
    classic.sync(&members[0], generation + 1, &[(&new.member, "a1")]);
    assert_eq!(classic.synced(waits), "a1");
}

#[test]
fn leader_that_does_not_sync_after_failover_is_removed() {
    let (mut classic, members, generation) = stable_group(2);
    let joins = [&members[0], &members[1]].map(|member| classic.join(again(member)));
    joins.into_iter().for_each(|id| drop(classic.joined(id)));
    classic.rig.lead();
    let waits = classic.sync(&members[1], generation + 1, &[]);
    for _ in 0..REBALANCE.as_secs() / 5 {
        assert!(classic.take(waits).is_none());
        let _ = classic.beat(&members[0], generation + 1);
        classic.wait(Duration::from_secs(5));
    }
    assert_eq!(classic.take(waits), Some(rebalancing()));
}

#[test]
fn members_without_assignment_are_removed_on_failover() {
    let mut classic = ClassicRig::of(GroupSettings::default(), topics(&[("a", 2)]));
    let joins = classic.join(consumer("c0"));
    classic.handle(Input::BecameFollower);
    assert_eq!(classic.take(joins), Some(Err(CoordinatorError::NotCoordinator)));
    classic.rig.lead();
    let group = classic.rig.describe();
    assert_eq!((group.members.len(), group.empty_since), (0, Some(classic.rig.now.wall)));
    let next = classic.join(consumer("c0"));
    classic.wait(limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT);
    assert_eq!(classic.joined(next).generation.0, 1);
}

#[test]
fn classic_group_replays_from_compacted_and_full_log() {
    let all = topics(&[("a", 2)]);
    let settings = GroupSettings { first_rebalance_delay: Duration::ZERO, ..GroupSettings::default() };
    let mut classic = ClassicRig::of(settings.clone(), all.clone());
    let (members, _) = classic.stable(2);
    classic.join(static_consumer("i0"));
    classic.join(again(&members[0]));
    classic.join(again(&members[1]));
    classic.join(JoinGroup { session: 2 * SESSION, ..static_consumer("i0") });
    classic.wait(SESSION);
    let rebuilt = |log: &[_]| {
        let mut groups = Groups::new(settings.clone(), all.clone());
        apply(&mut groups, log);
        groups
    };
    assert_eq!(rebuilt(&classic.rig.log), *classic.rig.coordinator().groups());
    assert_eq!(rebuilt(&compacted(&classic.rig.log)), *classic.rig.coordinator().groups());
}

/// A replica that was offline for longer than tombstones are kept has members of both protocols in its log.
#[test]
fn members_of_the_other_protocol_with_missed_tombstones_are_dropped() {
    let mut classic = ClassicRig::with(topics(&[("a", 2)]));
    classic.rig.joins(join("m1", &["a"]));
    classic.rig.leaves("m1", Generation::LEAVES).expect("it leaves");
    let (members, _) = classic.stable(1);
    let reload = |classic: &mut ClassicRig| {
        classic.rig.log.retain(|(_, value)| value.is_some());
        classic.rig.lead();
        classic.rig.describe().members.into_iter().map(|it| it.member).collect::<Vec<_>>()
    };
    assert_eq!(reload(&mut classic), members);
    classic.leave(vec![leaver(&members[0])]);
    classic.rig.joins(join("m1", &["a"]));
    assert_eq!(reload(&mut classic), ["m1".into()]);
}
